use georepl_replicator::verify::Report;
use georepl_storage::LedgerId;
use serde_json::json;

use super::super::facts::{Anchor, Pass, SourceState};
use super::*;
use crate::error::Error;

/// A change to a healthy partition, and the reasons and warnings that it must cause.
type Case = (fn(&mut Facts), &'static str);

fn place(entries: u64) -> Place {
    Place { ledger: LedgerId(3), entries }
}

/// All 9 entries are copied, and the subscription `app` has a backlog of 4 on both sides.
fn healthy() -> Facts {
    let state = SourceState { end: Some(place(9)), backlogs: Some([("app".into(), 4)].into()) };
    let source = Survey { state: state.clone(), ..Survey::default() };
    let anchor =
        Anchor { place: place(9), backlog: 0, gap: None, has_filtered: false, is_running: false };
    let cost = json!({"subscription": "app", "would_lose": 0, "would_repeat": 0, "would_skip": 0});
    let costs = vec![(4, serde_json::from_value(cost).unwrap())];
    Facts {
        baseline: Some(state),
        remote: RemoteTopic::Open,
        replication: Some(Replication { anchor: Some(anchor), failure: None }),
        handover: Some(Handover { costs, ..Handover::default() }),
        comparison: Some(Report::default()),
        rechecks: vec![Ok(source.clone())],
        source,
        ..Facts::default()
    }
}

impl Facts {
    fn run(&mut self) -> &mut Replication {
        self.replication.as_mut().unwrap()
    }

    fn anchor(&mut self) -> &mut Anchor {
        self.run().anchor.as_mut().unwrap()
    }

    fn handover(&mut self) -> &mut Handover {
        self.handover.as_mut().unwrap()
    }

    fn cost(&mut self) -> &mut Failover {
        &mut self.handover().costs[0].1
    }

    fn settled(&mut self) -> &mut Settled {
        self.handover().settlement.subscriptions.entry("app".into()).or_default()
    }

    fn report(&mut self) -> &mut Report {
        self.comparison.as_mut().unwrap()
    }

    fn recheck(&mut self) -> &mut Survey {
        self.rechecks[0].as_mut().unwrap()
    }
}

fn client(of: &str) -> (String, String) {
    (of.into(), "c at host".into())
}

fn verdict(options: fn(&mut Request<'_>), change: fn(&mut Facts)) -> Verdict {
    let mut request = Request {
        source: "west",
        remote: "east",
        selection: &["*".into()],
        is_selection_explicit: false,
        accepted: &[],
        is_dry: false,
        is_full: false,
        is_consumers_only: false,
        carries_policies: false,
    };
    let mut facts = healthy();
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
fn each_fact_has_its_blocker_or_warning() {
    let cases: &[Case] = &[
        (|_| {}, ""),
        (|it| it.source.clients.producers.push("p".into()), "producer-connected"),
        (|it| it.source.clients.inbound.push(client("north")), "producer-connected"),
        (|it| it.source.clients.inbound.push(client("east")), ""),
        (|it| it.source.clients.consumers.push(client("app")), "consumer-connected"),
        (|it| it.source.clients.transactions = 1, "open-transaction"),
        (|it| it.source.pending_acks.push("app".into()), "open-transaction"),
        (|it| it.exclusion = Some(Exclusion::Unsupported("x".into())), "unsupported-topic"),
        (|it| it.exclusion = Some(Exclusion::Reversed), "not-copied"),
        (|it| it.remote_clients.consumers.push(client("app")), "consumer-connected"),
        (|it| it.remote_clients.consumers.push(client("other")), ""),
        (|it| it.remote = RemoteTopic::Terminated, "differs"),
        (|it| it.remote = RemoteTopic::TerminatedLikeSource, "warning"),
        (|it| it.run().anchor = None, "not-copied"),
        (|it| it.run().failure = Some(Finding::new("test", "schemas")), "not-copied"),
        (|it| (it.anchor().place, it.anchor().backlog) = (place(8), 1), "not-copied"),
        (|it| it.anchor().gap = Some(Finding::new("test", "gap")), "gap"),
        (|it| it.anchor().has_filtered = true, "warning"),
        (|it| it.lost_copies = Some("deleted".into()), "differs"),
        (|it| it.is_compacted = true, "warning"),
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
        (|it| it.compacted_view.keys = 1, "differs"),
        (|it| it.compacted_view.keyless = 1, "differs"),
        (|it| it.inactive_lifetime = Some(60), "warning"),
        (|it| it.report().missing = 1, "differs"),
        (|it| it.report().trimmed_at_remote = 1, ""),
        (|it| it.differences.push("partitions".into()), "differs"),
        (|it| it.threats.push(Threat::Backlog("TTL".into())), "would-lose"),
        (|it| it.threats.push(Threat::UnknownTtl), "unchecked"),
        (|it| it.threats.push(Threat::IdleExpiry), "warning"),
        (|it| it.failure = Some(Error::other("timeout")), "unchecked"),
        (|it| it.failure = Some(Error::new(ErrorKind::NotFound, "deleted")), "no-match"),
        (|it| it.recheck().state.end = Some(place(10)), "source-moved"),
        (|it| it.recheck().state.end = None, ""),
        (|it| it.recheck().state.backlogs = Some([("app".into(), 3)].into()), "source-moved"),
        (|it| it.recheck().clients.producers.push("p".into()), "producer-connected"),
        (|it| it.rechecks.push(Err(Error::other("timeout"))), "unchecked"),
    ];
    check(|_| {}, cases);
}

#[test]
fn full_comparison_also_needs_the_history() {
    let cases: &[Case] = &[
        (|it| it.anchor().has_filtered = true, "differs"),
        (|it| it.report().trimmed_at_remote = 1, "trimmed"),
    ];
    check(|request| request.is_full = true, cases);
}

#[test]
fn dry_run_reports_what_a_real_one_would_create() {
    let cases: &[Case] = &[
        (|it| it.remote = RemoteTopic::Missing, "not-copied"),
        (|it| it.cost().problem = Some("missing".into()), "not-copied"),
    ];
    check(|request| request.is_dry = true, cases);
}

#[test]
fn accepting_a_gap_covers_the_failure_and_the_difference_that_it_causes() {
    let gap = |facts: &mut Facts| {
        facts.anchor().gap = Some(Finding::new("test", "gap"));
        facts.run().failure = Some(Finding::new("test", "stalled"));
        facts.differences.push(OPEN_GAP.into());
    };
    check(|_| {}, &[(gap, "gap")]);
}

#[test]
fn remotes_own_subscription_moves_only_if_the_operator_says_so() {
    let own = |facts: &mut Facts| {
        facts.earlier_selection.push("other".into());
        facts.remote_clients.subscriptions.push("app".into());
    };
    assert!(verdict(|_| {}, own).must_not_move);
    assert!(!verdict(|request| request.is_selection_explicit = true, own).must_not_move);
    assert!(!verdict(|request| request.accepted = &[Reason::Unchecked], own).must_not_move);
    assert!(!verdict(|_| {}, |facts| facts.source.clients.transactions = 1).must_not_move);
}

#[test]
fn evidence_has_the_positions_and_the_counts() {
    let evidence = json!(verdict(|_| {}, |facts| facts.cost().would_repeat = 2).evidence);
    assert_eq!([&evidence["last_entry"], &evidence["replicated"]], ["3:8"; 2]);
    let app = json!({"subscription": "app", "backlog": 4, "would_lose": 0, "would_repeat": 2});
    assert_eq!(evidence["subscriptions"], json!([app]));
}

fn with_traffic(facts: &mut Facts) -> &mut Facts {
    facts.source.clients.producers.push("p".into());
    facts.source.clients.consumers.push(client("other"));
    facts.anchor().is_running = true;
    facts.cost().would_lose = 2;
    facts.settled().in_flight = 2;
    facts
}

fn live(facts: &mut Facts) -> &mut Facts {
    facts.pass = Pass::Live;
    facts.anchor().place = place(7);
    facts.anchor().backlog = 2;
    with_traffic(facts)
}

#[test]
fn rehearsal_blocks_only_for_what_a_stop_will_not_cure() {
    let cases: &[Case] = &[
        (|it| live(it).source.clients.transactions = 1, ""),
        (|it| live(it).anchor().is_running = false, "warning"),
        (|it| live(it).source.clients.inbound.push(client("north")), "warning"),
        (|it| live(it).cost().would_lose = 3, "would-lose"),
        (|it| live(it).run().failure = Some(Finding::new("test", "paused")), "not-copied"),
        (|it| live(it).remote_clients.consumers.push(client("app")), "consumer-connected"),
        (|it| live(it).report().missing = 1, "differs"),
    ];
    check(|request| request.is_dry = true, cases);
    check(|_| {}, &[(|it| live(it).source.clients.transactions = 0, "not-copied")]);
}

#[test]
fn consumers_move_first_only_beside_a_healthy_replication() {
    static APP: std::sync::LazyLock<[String; 1]> = std::sync::LazyLock::new(|| ["app".into()]);
    let cases: &[Case] = &[
        (|it| with_traffic(it).source.clients.transactions = 1, ""),
        (|it| with_traffic(it).cost().would_lose = 3, "would-lose"),
        (|it| with_traffic(it).anchor().is_running = false, "not-copied would-lose"),
        (|it| with_traffic(it).source.clients.consumers.push(client("app")), "consumer-connected"),
    ];
    check(|request| (request.is_consumers_only, request.selection) = (true, &*APP), cases);
}
