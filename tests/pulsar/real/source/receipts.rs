//! A replication does not read again what its replicator has seen.

use std::process::Command;

use super::super::{Clusters, SHARED};
use super::{Route, fail_after_expiry};

#[test]
fn sync_reads_no_backlog_at_the_remote_also_after_a_restart() {
    let route = Route::new(&SHARED);
    let topic = route.topic("t");
    route.admin(format!("subscribe {topic} app"));
    for round in 0..3 {
        route.produce(&topic, round * 1_000..(round + 1) * 1_000);
        route.consume(&topic, "app --count 100");
        route.replicate(&format!("{topic} --subscriptions"), 0);
        route.admin(format!("unload {topic}"));
    }
    let stats = SHARED.java(format!("admin east stats {topic}"));
    assert!((1..500).contains(&stats["msgOutCounter"].as_u64().unwrap()), "{stats}");
    assert_eq!(route.backlog_in_east(&topic, "app"), Vec::from_iter(300..3_000));
}

#[test]
fn replication_back_reads_only_the_end_of_the_old_clusters_history() {
    const HISTORY: u64 = 2_000;
    let mut route = Route::new(&SHARED);
    route.admin(format!("retain {}", route.namespace));
    let [busy, idle] = ["busy", "idle"].map(|name| route.topic(name));
    for topic in [&busy, &idle] {
        route.produce(topic, 0..HISTORY);
    }
    route.sync("");
    route.cutover("", 0);
    for topic in [&busy, &idle] {
        route.admin(format!("unload {topic}"));
    }

    // The next process has only the anchor's record to find this copy, whose receipt is lost.
    let proxy = SHARED.java("proxy open west");
    let options = route.west.split_once('?').unwrap().1;
    let proxied = format!("{}?{options}", proxy["broker"].as_str().unwrap());
    let direct = std::mem::replace(&mut route.west, proxied);
    SHARED.java(format!("proxy {} swallow 1000", proxy["id"]));
    SHARED.java(format!("produce east {busy} --from {HISTORY}"));
    let mut first = route.shell.spawn(&route.back("replicate --follow"));
    first.until(|| route.admin(format!("stats {busy}"))["msgInCounter"] == 1);
    first.signal("KILL");
    route.west = direct;
    route.shell.run(&route.back("replicate"), 0);

    // This process reads no copy of west's messages.
    SHARED.java(format!("produce east {idle} --from {HISTORY}"));
    route.shell.run(&route.back("replicate"), 0);
    for topic in [&busy, &idle] {
        let read = route.admin(format!("stats {topic}"))["msgOutCounter"].as_u64().unwrap();
        assert!((1..HISTORY / 2).contains(&read), "{topic}: {read}");
        assert_eq!(SHARED.numbers("west", topic), Vec::from_iter(0..=HISTORY));
    }
}

#[test]
fn echoes_that_the_source_trims_between_two_runs_are_acknowledged() {
    let route = Route::new(&SHARED);
    let topic = route.topic("t");
    route.admin(format!("subscribe {topic} app"));
    route.produce(&topic, 0..1);
    route.sync("");
    SHARED.java(format!("produce east {topic} --from 1 --count 4"));
    route.shell.run(&route.back("replicate"), 0);
    route.sync("");
    route.consume(&topic, "app --count 5");
    route.trim(&topic);
    SHARED.java(format!("produce east {topic} --from 5"));
    route.sync("");
    assert_eq!(route.backlog_in_east(&topic, "app"), [5]);
}

#[test]
fn lost_anchor_is_noticed_if_its_copies_are_long_before_the_cutover() {
    let route = Route::new(&SHARED);
    route.admin(format!("retain {}", route.namespace));
    // A new anchor inspects the other tests' topics of the same name.
    let topic = route.topic("early-copies");
    route.produce(&topic, 0..1);
    route.sync("");
    SHARED.java(format!("produce east {topic} --from 1"));
    route.shell.run(&route.back("replicate"), 0);
    route.produce(&topic, 2..200);
    route.sync("");
    route.cutover("", 0);

    SHARED.java(format!("admin east unsubscribe {topic} georepl.west"));
    let said = route.shell.run(&route.back("replicate"), 1).concat();
    assert!(said.contains("gap"), "{said}");
}

#[test]
#[ignore = "slow: .ci/full servers"]
fn sync_waits_for_a_remote_that_is_busy_with_an_expiry() {
    let mut route = Route::new(&SHARED);
    let topic = route.topic("t");
    route.admin(format!("subscribe {topic} app"));
    route.produce(&topic, 0..4);
    route.consume(&topic, "app --count 2");
    let mut rejections = std::iter::repeat_n(409, 7);
    let link = route.east_admin_link();
    link.intercept(move |request| {
        request.contains("/expireMessages").then(|| rejections.next())?
    });
    route.replicate(&format!("{topic} --subscriptions"), 0);
    assert_eq!(route.backlog_in_east(&topic, "app"), [2, 3]);
}

#[test]
fn interrupted_sync_is_not_taken_for_a_consumer_after_unloads() {
    let mut route = Route::new(&SHARED);
    let link = route.east_admin_link();
    let topic = route.topic("t");
    route.admin(format!("subscribe {topic} app"));
    route.produce(&topic, 0..8);
    route.consume(&topic, "app --count 2");
    route.sync("");
    route.consume(&topic, "app --count 2");
    link.intercept(fail_after_expiry());
    let mut following =
        route.shell.spawn(&route.line("replicate", &format!("{topic} --subscriptions --follow")));
    following.until(|| {
        SHARED.java(format!("admin east stats {topic}"))["subscriptions"]["app"]["msgBacklog"] == 4
    });
    drop(following);
    link.intercept(|_| None);

    route.consume(&topic, "app --count 2");
    for cluster in ["west", "east"] {
        SHARED.java(format!("admin {cluster} unload {topic}"));
    }
    route.sync("");
    assert_eq!(route.backlog_in_east(&topic, "app"), [6, 7]);
}

#[test]
fn cutover_reads_the_stats_and_the_entries_of_a_short_backlog_once() {
    const PARTITIONS: usize = 4;
    let route = Route::west_only(&SHARED);
    let topic = format!("persistent://{}/t", route.namespace);
    route.admin(format!("ttl {} 86400", route.namespace));
    route.admin(format!("partitioned {topic} {PARTITIONS}"));
    route.admin(format!("subscribe {topic} app"));
    route.produce(&topic, 0..20);
    route.shell.run(&route.line("replicate", &route.all("--policies --subscriptions")), 0);

    let mut cutover = route.shell.command(&route.line("cutover", &route.all("--dry-run")));
    let output = cutover.env("RUST_LOG", "georepl_replicator::pulsar::client=trace").output();
    let output = output.unwrap();
    assert!(output.status.success(), "{output:?}");
    let log = String::from_utf8(output.stderr).unwrap();
    // A slow read is sent again.
    let reads = log.matches("getEarliestTimeInBacklog").count();
    assert!((PARTITIONS..2 * PARTITIONS).contains(&reads), "{log}");
    let east = route.east.trim_start_matches("pulsar://").split_once('?').unwrap().0;
    let readers = log.lines().filter(|it| it.contains(east) && it.contains("georepl-reader"));
    assert!((PARTITIONS..2 * PARTITIONS).contains(&readers.count()), "{log}");
}

#[test]
#[ignore = "slow: .ci/full servers"]
fn remote_from_a_snapshot_keeps_the_copies_at_its_reused_positions() {
    let clusters = Clusters::up("");
    let route = Route::new(&clusters);
    let topic = route.topic("t");
    let restart_east_after = |script: &str| {
        clusters.servers.run(&["stop", "east"]);
        let mut shell = Command::new("sh");
        shell.args(["-ec", script]).current_dir(clusters.servers.path("cluster/east"));
        assert!(shell.status().unwrap().success());
        clusters.servers.run(&["start", "east"]);
    };
    let until_east_has = |wanted: fn(u64) -> bool| {
        clusters.java_until(format!("admin east stats {topic}"), |it| {
            it["subscriptions"]["app"]["msgBacklog"].as_u64().is_some_and(wanted)
        });
    };
    route.admin(format!("subscribe {topic} app"));
    route.produce(&topic, 0..10);
    let follow = route.line("replicate", &format!("{topic} --subscriptions --follow"));
    let _following = route.shell.spawn(&follow);
    until_east_has(|backlog| backlog == 10);

    restart_east_after("mkdir snapshot; cp -a bookie zookeeper snapshot");
    route.produce(&topic, 10..30);
    until_east_has(|backlog| backlog == 30);
    // This shows that a sync has seen the copies, and moves no cursor.
    route.admin(format!("subscribe {topic} later"));
    clusters.java_until(format!("admin east stats {topic}"), |it| {
        it["subscriptions"]["later"].is_object()
    });

    restart_east_after("rm -r bookie zookeeper; mv snapshot/* .");
    route.produce(&topic, 30..60);
    until_east_has(|backlog| backlog == 40);
    route.consume(&topic, "app --count 30");
    until_east_has(|backlog| backlog < 40);
    assert_eq!(route.backlog_in_east(&topic, "app"), Vec::from_iter(30..60));
}
