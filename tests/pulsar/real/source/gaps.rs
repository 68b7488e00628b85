//! Pulsar moves or deletes georepl's subscription.

use georepl_tests::daemon::{Daemon, HTTP, until};

use super::Route;
use crate::real::{Clusters, SHARED};

pub(super) fn moved_anchor_loses_nothing(clusters: &Clusters) {
    let route = Route::new(clusters);
    let topic = route.topic("t");
    route.replicate(&topic, 0);
    for (round, command) in (0..).zip(["skip TOPIC 2", "clear TOPIC", "rewind TOPIC"]) {
        route.produce(&topic, 3 * round..3 * round + 3);
        route.admin(command.replace("TOPIC", &format!("{topic} georepl.east")));
        assert_eq!(route.replicate(&topic, 0)["published"], 3, "{command}");
    }
    // Pulsar deletes a ledger that is fully replicated, and then an empty one.
    for _ in 0..2 {
        route.trim(&topic);
        route.replicate(&topic, 0);
    }
    route.produce(&topic, 9..10);
    route.replicate(&topic, 0);
    route.arrive(&topic, 0..10);
}

#[test]
fn replication_resumes_at_its_own_position_while_the_entries_exist() {
    moved_anchor_loses_nothing(&SHARED);
}

#[test]
fn deleted_backlog_that_was_seen_blocks_until_the_gap_is_accepted() {
    let route = Route::new(&SHARED);
    let topic = route.topic("t");
    route.produce(&topic, 0..2);
    route.replicate(&topic, 0);
    route.produce(&topic, 2..5);
    // This records the backlog with the anchor.
    route.operate(&format!("pause {topic}"), 0);
    route.operate(&format!("resume {topic}"), 0);
    route.admin(format!("clear {topic} georepl.east"));
    route.trim(&topic);
    route.produce(&topic, 5..7);
    assert_eq!(route.why(&topic)["reason"], "gap");

    let mut following = route.shell.spawn(&route.line("replicate", &format!("{topic} --follow")));
    following.says("--gap --yes");
    route.shell.run(&format!("status --region {} {topic}", route.west), 1);
    route.shell.run(&format!("skip --region {} --remote east {topic} --gap", route.west), 4);
    assert_eq!(SHARED.numbers("east", &topic), [0, 1]);
    assert_eq!(route.operate(&format!("skip {topic} --gap --yes"), 0)["passed_over"], 0);
    route.arrive(&topic, [0, 1, 5, 6]);
    assert_eq!(route.why(&topic)["stuck"], false);
}

#[test]
#[ignore = "slow: .ci/full servers"]
fn expired_backlog_that_was_never_seen_is_reported_until_it_is_dismissed() {
    let route = Route::new(&SHARED);
    let topic = route.topic("t");
    route.admin(format!("ttl {} 1", route.namespace));
    route.produce(&topic, 0..2);
    route.replicate(&topic, 0);
    route.produce(&topic, 2..5);
    let is_empty = |it: &serde_json::Value| it["subscriptions"]["georepl.east"]["msgBacklog"] == 0;
    georepl_tests::daemon::until("the expiry", || {
        SHARED.java.lock().ask(&[&format!("admin west expire {topic} georepl.east 1")]);
        is_empty(&route.admin(format!("stats {topic}"))).then_some(())
    });
    route.trim(&topic);
    // Until then, an older broker still names the deleted last entry.
    route.admin(format!("unload {topic}"));
    // An operator's first reaction must not erase the evidence.
    route.admin(format!("ttl {} 86400", route.namespace));
    route.produce(&topic, 5..7);
    let [report, error] = route.shell.run(&route.line("replicate --json", &topic), 1);
    // A 3.0 broker proves that entries were deleted, and such a gap blocks.
    if std::env::var("GEOREPL_RIG").is_ok_and(|it| it.contains("--west-version 3.0")) {
        assert!(error.contains("gap: entries after"), "{report}{error}");
    } else {
        let report =
            &serde_json::from_str::<serde_json::Value>(&report).expect(&error)["topics"][0];
        assert!(report["gap"].as_str().unwrap().starts_with("possible gap"), "{report}");
        route.arrive(&topic, [0, 1, 5, 6]);
    }
    assert_eq!(route.why(&topic)["stuck"], true);
    route.operate(&format!("skip {topic} --gap --yes"), 0);
    route.replicate(&topic, 0);
    route.arrive(&topic, [0, 1, 5, 6]);
}

#[test]
#[ignore = "slow: .ci/full servers"]
fn recreated_topic_blocks_a_running_and_a_new_process() {
    let route = Route::new(&SHARED);
    let topic = route.topic("t");
    route.produce(&topic, 0..2);
    let recreate = |numbers| {
        route.admin(format!("delete {topic}"));
        route.produce(&topic, numbers);
    };
    let mut following = route.shell.spawn(&route.line("replicate", &format!("{topic} --follow")));
    route.arrive(&topic, 0..2);
    recreate(2..4);
    following.says("recreated");
    route.operate(&format!("skip {topic} --gap --yes"), 0);
    route.arrive(&topic, 0..4);

    drop(following);
    recreate(4..6);
    let [_, said] = route.shell.run(&route.line("replicate", &topic), 1);
    assert!(said.contains("recreated"), "{said}");
    route.operate(&format!("skip {topic} --gap --yes"), 0);
    route.replicate(&topic, 0);
    route.arrive(&topic, 0..6);
}

#[test]
fn entries_that_only_the_replicator_has_are_reported_until_the_remote_has_them() {
    let route = Route::new(&SHARED);
    let topic = route.topic("t");
    let (daemon, config) = route.evict_from_running_daemon(&topic);
    let why = route.why(&topic);
    assert!(why["stuck"] == true && why["backlog"] != 0, "{why}");
    for (command, status) in [("pause TOPIC", 1), ("skip TOPIC 1 --yes", 4)] {
        let line = format!("{command} --region {} --remote east", route.west);
        assert!(
            route.shell.run(&line.replace("TOPIC", &topic), status).concat().contains("would lose")
        );
    }
    assert!(daemon.reload(&format!("{config}ttl = '1h'")).contains("has the only copy"));
    assert!(daemon.reload(&config.replace("second = 1", "second = 1000")).contains("reloaded"));
    route.arrive(&topic, 0..100);
    until("the end of the report", || (route.why(&topic)["stuck"] == false).then_some(()));
}

#[test]
fn daemon_that_stops_with_the_only_copy_of_entries_fails() {
    let route = Route::new(&SHARED);
    let (mut daemon, _) = route.evict_from_running_daemon(&route.topic("t"));
    assert_eq!(daemon.stop("TERM").code(), Some(1));
}

impl Route<'_> {
    /// Pulsar deletes 99 of 100 entries, of which a daemon sends one per second. Returns its configuration too.
    fn evict_from_running_daemon(&self, topic: &str) -> (Daemon, String) {
        let Self { shell, west, east, .. } = self;
        self.admin(format!("subscribe {topic} keep"));
        self.produce(topic, 0..99);
        self.admin(format!("unload {topic}"));
        // Pulsar 2 trims a ledger only once the cursors are in a later one.
        self.produce(topic, 99..100);
        let config = format!(
            "source = '{west}'\nshutdown_timeout = '20s'\n{HTTP}[remote.east]\nurl = '{east}'\n\
             [[rule]]\nmatch = '{topic}'\nto = 'east'\nmessages_per_second = 1\n"
        );
        let daemon = Daemon::start(env!("CARGO_BIN_EXE_georepl"), shell.0.path(), &config);
        until("the first copies", || {
            (1..99).contains(&daemon.replications().first()?["backlog"].as_u64()?).then_some(())
        });
        self.admin(format!("unsubscribe {topic} keep"));
        until("the report", || {
            self.admin(format!("clear {topic} georepl.east"));
            // Pulsar 2 lacks this request, and trims at its next retention check.
            self.clusters.java.lock().ask(&[&format!("admin west trim {topic}")]);
            self.why(topic)["why"].as_str()?.find("only in memory")
        });
        (daemon, config)
    }
}

#[test]
fn added_partition_has_the_options_of_the_first_and_a_larger_remote_is_a_warning() {
    let route = Route::new(&SHARED);
    let [root, mapped] = ["t", "mapped"].map(|it| format!("persistent://{}/{it}", route.namespace));
    route.admin(format!("partitioned {root} 1"));
    SHARED.java(format!("admin east partitioned {mapped} 2"));
    let copy = route.line("replicate", &format!("{root} --map {root}={mapped} --subscriptions"));
    assert!(route.shell.run(&copy, 0)[1].contains("more partitions"));
    route.admin(format!("grow {root} 2"));
    let added = format!("{root}-partition-1");
    route.produce(&added, 0..2);
    let why = route.why(&added)["why"].to_string();
    assert!(why.contains(&format!("{root}={mapped}' --subscriptions")), "{why}");
}

#[test]
fn partition_that_was_added_and_skipped_while_stopped_reports_a_gap() {
    let route = Route::new(&SHARED);
    let root = format!("persistent://{}/t", route.namespace);
    route.admin(format!("partitioned {root} 1"));
    route.replicate(&root, 0);
    route.admin(format!("grow {root} 3"));
    let [skipped, intact] = [1, 2].map(|index| format!("{root}-partition-{index}"));
    route.produce(&intact, 0..2);
    route.produce(&skipped, 0..2);
    route.admin(format!("clear {skipped} georepl.east"));
    route.trim(&skipped);
    route.produce(&skipped, 2..4);
    route.admin(format!("skip {skipped} georepl.east 1"));
    assert!(route.replicate(&skipped, 1)["gap"].is_string());
    route.arrive(&skipped, 2..4);
    assert_eq!(route.replicate(&intact, 0)["published"], 2);
}
