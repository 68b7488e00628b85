use georepl_replicator::verify::Report;
use georepl_storage::LedgerId;
use serde_json::json;

use super::super::facts::{Anchor, Pass, RemoteSurvey, SourceState};
use super::super::found::Found;
use super::super::mode::Stop;
use super::super::step::Check::{self, Done, NotReached};
use super::*;
use crate::error::Error;

/// A change to a healthy partition, and the reasons and warnings that it must cause.
type Case = (fn(&mut Facts), &'static str);

fn place(entries: u64) -> Place {
    Place { ledger: LedgerId(3), entries }
}

/// All 9 entries are copied, and the subscription `app` has a backlog of 4 on both sides.
fn healthy() -> Facts {
    let state = SourceState {
        is_compacted: false,
        end: Some(place(9)),
        backlogs: Some([("app".into(), 4)].into()),
    };
    let source = Survey { state: state.clone(), ..Survey::default() };
    let anchor = Anchor {
        place: place(9),
        backlog: 0,
        gap: None,
        has_filtered: false,
        senders: Vec::new(),
        is_running: false,
    };
    let cost = json!({"subscription": "app", "would_lose": 0, "would_repeat": 0, "would_skip": 0});
    let costs = vec![(4, serde_json::from_value(cost).unwrap())];
    let mut facts = Facts::default();
    Step::through(Phase::Recording).for_each(|step| facts.skip(step, "test"));
    Facts {
        baseline: Some(state),
        source: Done(source.clone()),
        earlier_selection: Done(Vec::new()),
        remote: Done(RemoteSurvey { topic: RemoteTopic::Open, ..RemoteSurvey::default() }),
        replication: Done(Replication { anchor: Some(anchor), ..Replication::default() }),
        handover: Done(Handover { costs, ..Handover::default() }),
        comparison: Done(Comparison { entries: Some(Report::default()), differences: Vec::new() }),
        table: Done(Default::default()),
        risks: Done(Risks::default()),
        recheck: Done(source),
        ..facts
    }
}

impl<T> Check<T> {
    fn edit(&mut self) -> &mut T {
        let Done(result) = self else { panic!("it is not done") };
        result
    }
}

impl Facts {
    fn run(&mut self) -> &mut Replication {
        self.replication.edit()
    }

    fn cursor(&mut self) -> &mut Anchor {
        self.run().anchor.as_mut().unwrap()
    }

    fn handover(&mut self) -> &mut Handover {
        self.handover.edit()
    }

    fn cost(&mut self) -> &mut Failover {
        &mut self.handover().costs[0].1
    }

    fn settled(&mut self) -> &mut Settled {
        self.handover().settlement.subscriptions.entry("app".into()).or_default()
    }

    fn report(&mut self) -> &mut Report {
        self.comparison.edit().entries.as_mut().unwrap()
    }

    fn recheck(&mut self) -> &mut Survey {
        self.recheck.edit()
    }
}

fn client(of: &str) -> (String, String) {
    (of.into(), "c at host".into())
}

fn request() -> Request<'static> {
    static ALL: std::sync::LazyLock<[String; 1]> = std::sync::LazyLock::new(|| ["*".into()]);
    Request {
        mode: Mode::Switch { stop: Stop::Earlier, terminate: false },
        scope: Scope::All,
        source: "west",
        remote: "east",
        selection: &*ALL,
        is_selection_explicit: false,
        accepted: &[],
        is_full: false,
        needs_history: false,
    }
}

fn verdict(options: fn(&mut Request<'_>), change: fn(&mut Facts)) -> Verdict {
    let (mut request, mut facts) = (request(), healthy());
    options(&mut request);
    change(&mut facts);
    decide(&facts, request)
}

#[track_caller]
fn check(options: fn(&mut Request<'_>), cases: &[Case]) {
    for (row, (change, expected)) in cases.iter().enumerate() {
        let Verdict { blockers, evidence, .. } = verdict(options, *change);
        let reasons = blockers.iter().map(|it| it.reason.name());
        let found = Vec::from_iter(reasons.chain(evidence.warnings.iter().map(|_| "warning")));
        assert_eq!(found.join(" "), *expected, "row {row}: {blockers:?}");
    }
}

#[test]
fn empty_facts_and_each_unreached_check_are_no_go_whatever_is_accepted() {
    let is_go = |change: fn(&mut Found)| {
        let mut found = Found {
            partitions: vec![healthy()],
            policies: Done(Vec::new()),
            grants: Done(()),
            new_topic: Done(None),
            release: Done(()),
            ..Found::default()
        };
        change(&mut found);
        found.is_clear(Request { accepted: Reason::ALL, ..request() }, Phase::Recording)
    };
    assert!(is_go(|_| {}));
    let omissions: &[fn(&mut Found)] = &[
        |it| *it = Found::default(),
        |it| it.partitions.clear(),
        |it| it.partitions.push(Facts::default()),
        |it| it.policies = NotReached,
        |it| it.grants = NotReached,
        |it| it.new_topic = NotReached,
        |it| it.release = NotReached,
        |it| it.partitions[0].source = NotReached,
        |it| it.partitions[0].earlier_selection = NotReached,
        |it| it.partitions[0].remote = NotReached,
        |it| it.partitions[0].replication = NotReached,
        |it| it.partitions[0].handover = NotReached,
        |it| it.partitions[0].correction = NotReached,
        |it| it.partitions[0].comparison = NotReached,
        |it| it.partitions[0].table = NotReached,
        |it| it.partitions[0].risks = NotReached,
        |it| it.partitions[0].has_equal_settings = NotReached,
        |it| it.partitions[0].recheck = NotReached,
        |it| it.partitions[0].before_termination = NotReached,
        |it| it.partitions[0].termination = NotReached,
        |it| it.partitions[0].after_termination = NotReached,
        |it| it.partitions[0].record = NotReached,
    ];
    for (row, omission) in omissions.iter().enumerate() {
        assert!(!is_go(*omission), "row {row}");
    }
}

#[test]
fn each_fact_has_its_blocker_or_warning() {
    let cases: &[Case] = &[
        (|_| {}, ""),
        (|it| it.source.edit().clients.producers.push("p".into()), "producer-connected"),
        (|it| it.source.edit().clients.inbound.push(client("north")), "producer-connected"),
        (|it| it.source.edit().clients.inbound.push(client("east")), ""),
        (|it| it.source.edit().clients.consumers.push(client("app")), "consumer-connected"),
        (|it| it.source.edit().clients.transactions = 1, "open-transaction"),
        (|it| it.source.edit().pending_acks.push("app".into()), "open-transaction"),
        (|it| it.exclusion = Some(Exclusion::Unsupported("x".into())), "unsupported-topic"),
        (|it| it.exclusion = Some(Exclusion::Reversed), "not-copied"),
        (|it| it.remote.edit().clients.consumers.push(client("app")), "consumer-connected"),
        (|it| it.remote.edit().clients.consumers.push(client("other")), ""),
        (|it| it.remote.edit().topic = RemoteTopic::Terminated, "differs"),
        (|it| it.remote.edit().topic = RemoteTopic::TerminatedLikeSource, "warning"),
        (|it| it.run().anchor = None, "not-copied"),
        (|it| it.run().failure = Some(Finding::new("test", "schemas")), "not-copied"),
        (|it| (it.cursor().place, it.cursor().backlog) = (place(8), 1), "not-copied"),
        (|it| it.cursor().gap = Some(Finding::new("test", "gap")), "gap"),
        (|it| it.cursor().has_filtered = true, "warning"),
        (|case| case.cursor().senders = vec!["lisbon".into()], "warning"),
        (|it| it.run().lost_copies = Some("deleted".into()), "differs"),
        (|it| it.handover().is_compacted = true, "warning"),
        (|it| it.cost().would_lose = 1, "would-lose"),
        (|it| it.cost().would_skip = 1, "would-lose"),
        (|it| it.cost().would_repeat = 1, "would-repeat"),
        (|it| it.cost().problem = Some("denied".into()), "unchecked"),
        (|it| it.handover().clients.consumers.push(client("app")), "consumer-connected"),
        (|it| it.handover().clients.subscriptions.push("app".into()), ""),
        (|it| it.handover().clients.subscriptions.push("other".into()), "warning"),
        (|it| it.settled().partial_batches = 1, "warning"),
        (|it| it.settled().repeated_batches = 1, "would-repeat"),
        (|it| it.settled().unread_batches = Some("filter".into()), "unchecked"),
        (|it| it.settled().history = 1, "would-repeat"),
        (|it| it.settled().is_compacted_unevenly = true, "would-repeat"),
        (|it| it.settled().replays_unevenly = true, "warning"),
        (|it| it.settled().has_read_history = true, ""),
        (
            |it| (it.settled().replays_unevenly, it.settled().has_read_history) = (true, true),
            "would-repeat",
        ),
        (|it| it.settled().strays = 1, "would-repeat"),
        (|it| it.settled().exceeded_limit = Some("ranges".into()), "would-repeat"),
        (|it| it.handover().settlement.has_lower_ids = true, "warning"),
        (|it| it.table.edit().difference.keys = 1, "differs"),
        (|it| it.table.edit().difference.keyless = 1, "differs"),
        (|it| it.table.edit().moved_keys = 1, "warning"),
        (|it| it.risks.edit().inactive_lifetime = Some(60), "warning"),
        (|it| it.report().missing = 1, "differs"),
        (|it| it.report().trimmed_at_remote = 1, ""),
        (|it| it.comparison.edit().differences.push("partitions".into()), "differs"),
        (|it| it.risks.edit().threats.push(Threat::Backlog("TTL".into())), "would-lose"),
        (|it| it.risks.edit().threats.push(Threat::UnknownTtl), "unchecked"),
        (|it| it.risks.edit().threats.push(Threat::IdleExpiry), "warning"),
        (|it| it.failure = Some(Error::other("timeout")), "unchecked"),
        (|it| it.failure = Some(Error::new(ErrorKind::NotFound, "deleted")), "no-match"),
        (|it| it.recheck().state.end = Some(place(10)), "source-moved"),
        (|it| it.recheck().state.end = None, ""),
        (|it| it.recheck().state.backlogs = Some([("app".into(), 3)].into()), "source-moved"),
        (|it| it.recheck().clients.producers.push("p".into()), "producer-connected"),
        (|it| it.late_failure = Some(Error::other("timeout")), "unchecked"),
    ];
    check(|_| {}, cases);
}

#[test]
fn full_comparison_also_needs_the_history() {
    let cases: &[Case] = &[
        (|it| it.cursor().has_filtered = true, "differs"),
        (|it| it.report().trimmed_at_remote = 1, "trimmed"),
    ];
    check(|request| request.is_full = true, cases);
}

#[test]
fn missing_history_is_a_warning_unless_readers_are_covered() {
    let missing: fn(&mut Facts) = |facts| facts.risks.edit().history = History::Missing;
    let unknown: fn(&mut Facts) =
        |facts| facts.risks.edit().history = History::Unknown("no reader".into());
    let filtered: fn(&mut Facts) = |facts| {
        facts.risks.edit().history = History::Complete;
        facts.cursor().has_filtered = true;
    };
    check(|_| {}, &[(missing, "warning"), (unknown, "warning"), (filtered, "warning")]);
    let cases: &[Case] = &[
        (missing, "trimmed"),
        (unknown, "unchecked"),
        (filtered, "trimmed warning"),
        (|facts| facts.cursor().has_filtered = true, "warning"),
        (|facts| facts.risks.edit().history = History::Complete, ""),
        (|facts| facts.risks.edit().history = History::Capped, "warning"),
    ];
    check(|request| request.needs_history = true, cases);
}

#[test]
fn dry_run_reports_what_a_real_one_would_create() {
    let cases: &[Case] = &[
        (|it| it.remote.edit().topic = RemoteTopic::Missing, "not-copied"),
        (|it| it.cost().problem = Some("missing".into()), "not-copied"),
    ];
    check(|request| request.mode = Mode::DryRun, cases);
}

#[test]
fn accepting_a_gap_covers_the_failure_and_the_difference_that_it_causes() {
    let gap = |facts: &mut Facts| {
        facts.cursor().gap = Some(Finding::new("test", "gap"));
        facts.run().failure = Some(Finding::new("test", "stalled"));
        facts.comparison.edit().differences.push(OPEN_GAP.into());
    };
    check(|_| {}, &[(gap, "gap")]);
}

#[test]
fn remotes_own_subscription_moves_only_if_the_operator_says_so() {
    let own = |facts: &mut Facts| {
        facts.earlier_selection.edit().push("other".into());
        facts.remote.edit().clients.subscriptions.push("app".into());
    };
    assert!(verdict(|_| {}, own).must_not_move);
    assert!(!verdict(|request| request.is_selection_explicit = true, own).must_not_move);
    assert!(!verdict(|request| request.accepted = &[Reason::Unchecked], own).must_not_move);
    assert!(!verdict(|_| {}, |facts| facts.source.edit().clients.transactions = 1).must_not_move);
}

#[test]
fn evidence_has_the_positions_and_the_counts() {
    let evidence = json!(verdict(|_| {}, |facts| facts.cost().would_repeat = 2).evidence);
    assert_eq!([&evidence["last_entry"], &evidence["replicated"]], ["3:8"; 2]);
    let app = json!({"subscription": "app", "backlog": 4, "would_lose": 0, "would_repeat": 2});
    assert_eq!(evidence["subscriptions"], json!([app]));
}

fn with_traffic(facts: &mut Facts) -> &mut Facts {
    facts.source.edit().clients.producers.push("p".into());
    facts.source.edit().clients.consumers.push(client("other"));
    facts.cursor().is_running = true;
    facts.cost().would_lose = 2;
    facts.settled().in_flight = 2;
    facts
}

fn live(facts: &mut Facts) -> &mut Facts {
    facts.pass = Pass::Live;
    facts.cursor().place = place(7);
    facts.cursor().backlog = 2;
    with_traffic(facts)
}

#[test]
fn rehearsal_blocks_only_for_what_a_stop_will_not_cure() {
    let cases: &[Case] = &[
        (|it| live(it).source.edit().clients.transactions = 1, ""),
        (|it| live(it).cursor().is_running = false, "warning"),
        (|it| live(it).source.edit().clients.inbound.push(client("north")), "warning"),
        (|it| live(it).run().anchor = None, "warning"),
        (|it| live(it).cost().would_lose = 3, "would-lose"),
        (|it| live(it).run().failure = Some(Finding::new("test", "paused")), "not-copied"),
        (|it| live(it).remote.edit().clients.consumers.push(client("app")), "consumer-connected"),
        (|it| live(it).report().missing = 1, "differs"),
    ];
    check(|request| request.mode = Mode::Rehearse, cases);
    check(|_| {}, &[(|it| live(it).source.edit().clients.transactions = 0, "not-copied")]);
}

#[test]
fn consumers_move_first_only_beside_a_healthy_replication() {
    static APP: std::sync::LazyLock<[String; 1]> = std::sync::LazyLock::new(|| ["app".into()]);
    let cases: &[Case] = &[
        (|it| with_traffic(it).source.edit().clients.transactions = 1, ""),
        (|it| with_traffic(it).settled().is_compacted_unevenly = true, "warning"),
        (|it| with_traffic(it).cost().would_lose = 3, "would-lose"),
        (|it| with_traffic(it).cursor().is_running = false, "not-copied would-lose"),
        (
            |it| with_traffic(it).source.edit().clients.consumers.push(client("app")),
            "consumer-connected",
        ),
    ];
    check(|request| (request.scope, request.selection) = (Scope::Consumers, &*APP), cases);
}

#[test]
fn empty_partition_is_copied_although_its_first_message_has_arrived_since() {
    let mut facts = healthy();
    live(&mut facts).source.edit().state.end = None;
    assert!(facts.is_copied());
    facts.source.edit().state.is_compacted = true;
    assert!(!facts.is_copied());
}
