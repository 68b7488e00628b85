//! `cutover` while the applications run.

use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, ChildStdout, Command, Stdio};

use georepl_tests::daemon::until;

use super::Route;
use crate::real::SHARED;
use crate::shell::Background;

/// A `cutover --wait` that is ready, or has ended before that.
pub(super) struct Waiting {
    child: Child,
    output: BufReader<ChildStdout>,
    said: String,
}

impl Waiting {
    pub(super) fn start(mut command: Command) -> Self {
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let (mut output, mut said) = (BufReader::new(child.stdout.take().unwrap()), String::new());
        output.read_line(&mut said).unwrap();
        Self { child, output, said }
    }

    pub(super) fn is_ready(&self) -> bool {
        self.said == "ready: stop the applications\n"
    }

    /// Presses Enter, unless it has ended.
    pub(super) fn confirm(mut self) -> Self {
        let _ = writeln!(self.child.stdin.take().unwrap());
        self
    }

    /// Ends the input. Returns whether it is GO, and the output.
    pub(super) fn answer(mut self) -> (bool, String) {
        drop(self.child.stdin.take());
        self.output.read_to_string(&mut self.said).unwrap();
        let status = self.child.wait().unwrap();
        assert!(matches!(status.code(), Some(0 | 1)), "it hung or crashed: {}", self.said);
        (status.success(), std::mem::take(&mut self.said))
    }

    #[track_caller]
    pub(super) fn go(self) -> String {
        let (is_go, said) = self.answer();
        assert!(is_go && said.starts_with("ready"), "{said}");
        said
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        if self.child.try_wait().unwrap().is_none() {
            // A failed test may have left the process stopped.
            ["CONT", "TERM"].iter().for_each(|name| georepl_tests::signal(self.child.id(), name));
            self.child.wait().unwrap();
        }
    }
}

impl Route<'_> {
    pub(super) fn wait(&self, arguments: &str) -> Waiting {
        Waiting::start(self.shell.command(&self.line("cutover --wait", arguments)))
    }

    pub(super) fn follow_subscriptions(&self, topic: &str) -> Background {
        let mut following =
            self.shell.spawn(&self.line("replicate", &format!("{topic} --subscriptions --follow")));
        following.says("replicating from west to east");
        self.until_noted(topic, "through");
        following
    }

    fn until_noted(&self, topic: &str, word: &str) {
        until(word, || {
            self.show("west", topic, "stats")["subscriptions"]["georepl.east"]
                .to_string()
                .contains(word)
                .then_some(())
        });
    }
}

fn finish_load(cluster: &str, topic: &str) -> u64 {
    SHARED.java(format!("finish {cluster} {topic}")).as_u64().unwrap()
}

#[test]
fn waiting_reads_an_idle_backlog_once_and_carries_what_is_acknowledged_after_ready() {
    let route = Route::new(&SHARED);
    let topic = route.topic("t");
    for name in ["idle", "late"] {
        route.admin(format!("subscribe {topic} {name}"));
    }
    SHARED.java(format!("produce west {topic} --count 100 --batch 2"));
    SHARED.java(format!("load west {topic} --from 100 --rate 20"));
    let waiting = route.wait(&topic);
    let delivered =
        || route.show("west", &topic, "stats")["subscriptions"]["idle"]["msgOutCounter"].take();
    let before = delivered();
    route.consume(&topic, "late --count 99 --leave 4");
    let end = finish_load("west", &topic);
    let said = waiting.go();
    assert!(
        said.contains(&format!(" {} entries compared", end - 50))
            && said.contains("1. make sure that the applications have stopped")
            && said.contains("last disconnection"),
        "{said}"
    );
    assert_eq!(delivered(), before);
    assert_eq!(route.deliveries("east", &topic, "idle"), Vec::from_iter(0..end));
    assert_eq!(
        route.deliveries("east", &topic, "late"),
        Vec::from_iter([4].into_iter().chain(99..end))
    );
}

#[test]
fn loss_after_ready_is_no_go_and_ends_the_next_run_before_ready() {
    let route = Route::new(&SHARED);
    let topic = route.with_holes();
    SHARED.java(format!("connect west {topic}"));
    let (is_go, said) = route.wait(&format!("{topic} --timeout 1s")).answer();
    assert!(!is_go && said.contains("timeout"), "{said}");

    let waiting = route.wait(&topic);
    assert!(waiting.is_ready(), "{:?}", waiting.answer());
    SHARED.java(format!("admin east clear {topic} app"));
    SHARED.java(format!("detach west {topic}"));
    let (is_go, said) = waiting.answer();
    assert!(!is_go && said.contains("would-lose"), "{said}");
    assert!(!route.wait(&topic).is_ready());
    assert_eq!(route.blocked(" --rehearse"), ["would-lose"]);
}

#[test]
fn waiting_does_not_take_its_own_acknowledgements_for_a_consumer_at_the_remote() {
    let route = Route::new(&SHARED);
    let topic = route.topic("t");
    route.admin(format!("subscribe {topic} app"));
    route.produce(&topic, 0..6);
    let following = route.follow_subscriptions(&topic);
    route.arrive(&topic, 0..6);
    // A rehearsal reads batches in the same way.
    SHARED.java(format!("consume east {topic} app --count 1 --no-ack"));
    let line = route.line("cutover --wait --confirm --timeout 300s", &topic);
    let waiting = Waiting::start(route.shell.direct_command(&line));
    assert!(waiting.is_ready(), "{:?}", waiting.answer());

    // The cut-over carries the first advance before the replication's sync does.
    following.signal("STOP");
    route.consume(&topic, "app --count 2");
    until("the first advance", || (route.backlog("east", &topic) == 4).then_some(()));
    // The sync finds the second advance first, after an unload has reset the counters.
    georepl_tests::signal(waiting.child.id(), "STOP");
    route.consume(&topic, "app --count 2");
    route.admin(format!("unload {topic}"));
    following.signal("CONT");
    // A hold blocks the cut-over only if the sync reports a consumer.
    ["remote_use", "consumed"].iter().for_each(|word| route.until_noted(&topic, word));
    georepl_tests::signal(waiting.child.id(), "CONT");

    waiting.confirm().go();
    assert_eq!(route.deliveries("east", &topic, "app"), [4, 5]);
}

#[test]
fn waiting_heeds_a_consumer_at_the_remote_that_its_passes_have_missed() {
    let route = Route::new(&SHARED);
    let topic = route.topic("t");
    route.admin(format!("subscribe {topic} app"));
    route.produce(&topic, 0..6);
    let _following = route.follow_subscriptions(&topic);
    route.arrive(&topic, 0..6);
    let line = route.line("cutover --wait --confirm --timeout 300s", &topic);
    let waiting = Waiting::start(route.shell.direct_command(&line));
    assert!(waiting.is_ready(), "{:?}", waiting.answer());

    georepl_tests::signal(waiting.child.id(), "STOP");
    SHARED.java(format!("consume east {topic} app --count 2"));
    route.admin(format!("clear {topic} app"));
    ["remote_use", "consumed"].iter().for_each(|word| route.until_noted(&topic, word));
    georepl_tests::signal(waiting.child.id(), "CONT");

    let (is_go, said) = waiting.confirm().answer();
    assert!(!is_go && said.contains("has had a consumer at the remote"), "{said}");
    assert_eq!(route.deliveries("east", &topic, "app"), [2, 3, 4, 5]);
}

#[test]
fn one_consumer_moves_first_and_the_rest_follows() {
    let route = Route::new(&SHARED);
    let topic = route.with_holes();
    route.admin(format!("subscribe {topic} other"));
    let first = " --consumers-only --subscription app";
    let _following = route.follow_subscriptions(&topic);
    SHARED.java(format!("load west {topic} --from 6 --rate 50"));
    SHARED.java(format!("attach west {topic} other"));
    let rehearsal = route.cutover(" --rehearse", 0);
    assert_eq!([&rehearsal["ready"], &rehearsal["go"]], [true, false]);
    assert!(!route.show("east", &topic, "internalStats").to_string().contains("moved-from"));

    route.cutover(first, 0);
    SHARED.java(format!("consume east {topic} app --count 2"));
    let mut interrupted = route.wait(&topic);
    assert!(interrupted.is_ready());
    georepl_tests::signal(interrupted.child.id(), "TERM");
    assert!(!interrupted.child.wait().unwrap().success());
    let waiting = route.wait(&topic);
    SHARED.java(format!("detach west {topic}"));
    let end = finish_load("west", &topic);
    waiting.go();
    assert_eq!(route.deliveries("east", &topic, "app"), Vec::from_iter(5..end));
    assert_eq!(route.deliveries("east", &topic, "other"), Vec::from_iter(0..end));
}

#[test]
fn producers_move_first() {
    let route = Route::new(&SHARED);
    let topic = route.with_holes();
    let _following = route.follow_subscriptions(&topic);
    route.arrive(&topic, 0..6);
    let back = route
        .shell
        .spawn(&format!("replicate --from {} --to {} {topic} --follow", route.east, route.west));
    SHARED.java(format!("load east {topic} --from 6 --rate 50"));
    route.consume(&topic, "app --count 8 --leave 7");
    route.wait(&format!("{topic} --consumers-only")).go();
    let end = finish_load("east", &topic);
    drop(back);
    route.wait(&topic).go();
    assert_eq!(
        route.deliveries("east", &topic, "app"),
        Vec::from_iter([7].into_iter().chain(11..end))
    );
}

#[test]
fn go_ends_the_sync_and_a_consumer_that_stays_is_reported() {
    let route = Route::new(&SHARED);
    let topic = route.with_holes();
    let sync = || {
        route.shell.run(&route.line("replicate", &format!("{topic} --subscriptions")), 0).concat()
    };
    route.cutover("", 0);
    route.consume(&topic, "app --count 1");
    assert!(sync().contains("has stayed"));
    assert!(
        route
            .shell
            .report(&format!("status --region {} {topic}", route.west))
            .to_string()
            .contains("has stayed")
    );
    route.cutover("", 0);

    route.admin(format!("clear {topic} app"));
    assert!(sync().contains("no longer synced"));
    assert_eq!(route.blocked(""), ["unchecked"]);
    assert_eq!(route.deliveries("east", &topic, "app"), [4, 5]);
}

#[test]
fn full_comparison_notices_a_trim_after_ready() {
    let route = Route::new(&SHARED);
    let topic = format!("persistent://{}/t", route.namespace);
    route.admin(format!("retain {}", route.namespace));
    route.produce(&topic, 0..6);
    SHARED.java(format!("connect west {topic}"));
    let waiting = route.wait(&format!("{topic} --full"));
    assert!(waiting.is_ready(), "{:?}", waiting.answer());
    route.post(
        "east",
        &format!("namespaces/{}/retention", route.namespace),
        r#"{"retentionTimeInMinutes":0,"retentionSizeInMB":0}"#,
    );
    route.trim_in("east", &topic);
    SHARED.java(format!("detach west {topic}"));
    let (is_go, said) = waiting.answer();
    assert!(!is_go && said.contains("blocked (trimmed)"), "{said}");
}

#[test]
fn topics_move_one_by_one_and_the_last_brings_the_namespaces_ttl() {
    let route = Route::new(&SHARED);
    let (first, last, namespace) = (route.with_holes(), route.topic("last"), &route.namespace);
    route.admin(format!("subscribe {last} app"));
    route.admin(format!("ttl {namespace} 86400"));
    route.shell.run(
        &route.line("replicate", &format!("--match {namespace}/* --policies --subscriptions")),
        0,
    );
    route.wait(&format!("{first} --accept policies")).go();
    route.shell.run(&format!("remote remove --region {} east {first} --yes", route.west), 0);

    SHARED.java(format!("connect west {last}"));
    let waiting = route.wait(&format!("--match {namespace}/* --except {first}"));
    let admin = SHARED.servers.variable("WEST_ADMIN");
    let properties = serde_json::json!({ "team": "billing" });
    super::rest(
        "PUT",
        &format!("{admin}/admin/v2/persistent/{namespace}/last/subscription/app/properties"),
        &properties,
    )
    .unwrap();
    SHARED.java(format!("detach west {last}"));
    waiting.go();
    assert_eq!(route.show("east", &last, "messageTTL?applied=true"), 86400);
    assert_eq!(route.show("east", &last, "subscription/app/properties"), properties);
    assert_eq!(route.deliveries("east", &first, "app"), [1, 4, 5]);
}

#[test]
fn last_stage_leaves_moved_subscriptions_alone_after_a_clean_up_and_a_new_partition() {
    let route = Route::new(&SHARED);
    let topic = format!("persistent://{}/t", route.namespace);
    let [old, new] = [0, 1].map(|index| format!("{topic}-partition-{index}"));
    route.create_partitions("t", 1);
    for name in ["cleared", "deleted"] {
        route.admin(format!("subscribe {topic} {name}"));
    }
    route.produce(&old, 0..2);
    let following = route.follow_subscriptions(&old);
    route.cutover(" --consumers-only", 0);
    drop(following);

    route.admin(format!("grow {topic} 2"));
    route.produce(&old, 2..4);
    route.produce(&new, 4..6);
    let said =
        route.shell.run(&route.line("replicate", &format!("{topic} --subscriptions")), 0).concat();
    assert!(said.contains("delete the subscription there"), "{said}");
    let status = |flag, code| {
        route.shell.run(&format!("status --region {} {topic}{flag}", route.west), code).concat()
    };
    assert!(status("", 1).contains("delete the subscription there"));
    SHARED.java(format!("consume east {new} cleared --count 1"));
    route.admin(format!("clear {topic} cleared"));
    route.admin(format!("unsubscribe {topic} deleted"));
    route.shell.run(&route.line("replicate", &format!("{topic} --subscriptions")), 0);
    let said = route.wait(&format!("{topic} --subscription *")).go();
    assert!(!said.contains("only the remote has"), "{said}");

    // A forgotten consumer creates the subscription again, past the remote's backlog.
    route.admin(format!("subscribe {old} deleted"));
    route.admin(format!("clear {old} deleted"));
    route.produce(&old, 6..7);
    route.consume(&old, "deleted --count 1");
    assert_eq!(route.blocked(""), ["would-repeat"]);
    route.cutover(" --accept would-repeat", 0);
    assert_eq!(route.show("east", &old, "stats")["subscriptions"]["cleared"]["msgBacklog"], 5);
    assert_eq!(route.deliveries("east", &old, "deleted"), [0, 1, 2, 3, 6]);

    route.shell.run(&format!("remote remove --region {} east {topic} --yes", route.west), 0);
    assert!(status("", 0).contains("t (2 partitions)") && status(" --verbose", 0).contains(&new));

    assert_eq!(route.deliveries("east", &new, "cleared"), [5]);
}

#[test]
fn rehearsal_is_ready_for_what_the_switch_would_copy_and_copies_none_of_it() {
    let route = Route::new(&SHARED);
    let old = route.with_holes();
    let grown = format!("persistent://{}/grown", route.namespace);
    route.create_partitions("grown", 1);
    route.admin(format!("subscribe {grown} app"));
    route.shell.run(&route.line("replicate --subscriptions", &format!("{old} {grown}")), 0);

    let new = route.topic("new");
    route.admin(format!("subscribe {new} app"));
    route.produce(&new, 0..2);
    route.admin(format!("subscribe {old} late"));
    route.admin(format!("grow {grown} 2"));
    SHARED.java(format!("produce west {grown} --schema json"));
    route.cutover(" --rehearse", 0);
    assert!(route.show("east", &old, "stats")["subscriptions"]["late"].is_null());
    assert!(route.show("west", &new, "stats")["subscriptions"]["georepl.east"].is_null());
    route.cutover("", 0);
}

#[test]
fn rehearsal_is_not_ready_for_a_topic_that_the_switch_could_not_create() {
    let route = Route::west_only(&SHARED);
    route.with_backlog("t");
    assert!(route.blocked(" --rehearse").contains(&"not-copied".into()));
    route.cutover(" --rehearse --policies", 0);

    let route = Route::new(&SHARED);
    route.create_partitions("t", 2);
    SHARED.java(format!("produce east persistent://{}/t", route.namespace));
    assert_eq!(route.blocked(" --rehearse"), ["not-copied"]);
}

#[test]
fn cutover_can_start_as_soon_as_replicate_has_an_anchor() {
    for options in ["", " --rehearse", " --consumers-only"] {
        let route = Route::west_only(&SHARED);
        let topic = route.with_holes();
        route.topic("empty");
        let _following = route
            .shell
            .spawn(&route.line("replicate", &route.all("--policies --subscriptions --follow")));
        route.until_noted(&topic, "consumers");
        let report = route.cutover(options, 0);
        assert!(!report["not_carried"].to_string().contains("policies"), "{report}");
    }
}
