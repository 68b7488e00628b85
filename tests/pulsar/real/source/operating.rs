//! The daemon, takeover, and the operator's commands from another process.

use georepl_tests::daemon::{Daemon, HTTP, until};

use super::Route;
use crate::real::{Clusters, SHARED};
use crate::shell::Shell;

#[test]
fn second_daemon_stands_by_and_takes_over_without_a_repeat() {
    let route = Route::new(&SHARED);
    let (topic, Route { west, east, namespace, .. }) = (route.topic("t"), &route);
    let config = format!(
        "source = '{west}'\n{HTTP}[remote.east]\nurl = '{east}'\n[[rule]]\nmatch = '{namespace}/*'\nto = 'east'\n"
    );
    let start = |name| {
        Daemon::start(env!("CARGO_BIN_EXE_georepl"), &route.shell.0.path().join(name), &config)
    };
    let first = start("first");
    route.produce(&topic, 0..3);
    route.arrive(&topic, 0..3);
    let second = start("second");
    let http = second.http();
    until("the standby", || {
        (http.send("GET /v1/overview").json()["replications"][0]["reason"] == "standby")
            .then_some(())
    });
    assert_eq!(http.send("GET /v1/why").json()[0]["reason"], "owned-elsewhere");
    until("readiness", || (http.send("GET /readyz").status == 200).then_some(()));
    let publish = http.send_body(&format!("POST /v1/topics/{namespace}/t/messages"), "{}");
    assert!(publish.body.contains("not a region"), "{}", publish.body);

    drop(first);
    route.produce(&topic, 3..6);
    route.arrive(&topic, 0..6);
    until("the metrics", || {
        let metrics = http.send("GET /metrics").body;
        let is_set =
            |name, value| metrics.lines().any(|it| it.starts_with(name) && it.ends_with(value));
        (is_set("georepl_replication_connected{", " 1")
            && is_set("georepl_replication_backlog{", " 0"))
        .then_some(())
    });
    assert_eq!(http.send("GET /v1/status").json()["healthy"], true);

    route.operate(&format!("pause {topic}"), 0);
    route.produce(&topic, 6..8);
    let published = std::time::Instant::now();
    route.until_reason(&topic, "paused");
    until("the owner's backlog", || {
        (http.send("GET /v1/overview").json()["replications"][0]["backlog"] == 2).then_some(())
    });
    let (age, third) = (published.elapsed().as_secs_f64(), start("third"));
    until("the standby's report of it", || {
        let row = &third.http().send("GET /v1/overview").json()["replications"][0];
        (row["state"] == "paused" && row["backlog"] == 2 && row["lag_seconds"].as_f64()? > age)
            .then_some(())
    });
}

#[test]
fn pause_skip_and_seek_reach_a_running_process() {
    let route = Route::new(&SHARED);
    let (topic, west) = (route.topic("t"), &route.west);
    route.produce(&topic, 0..2);
    route.replicate(&topic, 0);
    let mut following = route.shell.spawn(&route.line("replicate", &format!("{topic} --follow")));
    route.until_reason(&topic, "owned-elsewhere");
    let [_, said] = route.shell.run(&route.line("replicate", &topic), 1);
    assert!(said.contains("another process is connected"), "{said}");

    route.operate(&format!("pause {topic}"), 0);
    following.says("paused");
    route.produce(&topic, 2..5);
    assert_eq!(route.until_reason(&topic, "paused")["backlog"], 3);
    assert_eq!(route.operate(&format!("skip {topic} 1 --yes"), 0)["passed_over"], 1);
    route.operate(&format!("resume {topic}"), 0);
    route.arrive(&topic, [0, 1, 3, 4]);
    until("the acknowledgement", || (route.why(&topic)["backlog"] == 0).then_some(()));
    assert_eq!(route.shell.json(&route.line("verify", &topic), 1)["topics"][0]["missing"], 1);

    assert_eq!(route.operate(&format!("seek {topic} --to 1h --dry-run"), 0)["sent_again"], 5);
    route.operate(&format!("seek {topic} --to earliest --yes"), 0);
    route.arrive(&topic, [0, 1, 3, 4, 0, 1, 2, 3, 4]);

    drop(following);
    route.until_reason(&topic, "not-running");
    route.shell.run(&format!("remote remove --region {west} east {topic} --yes"), 0);
    assert!(route.why(&topic).is_null());
}

#[test]
fn check_warns_of_policies_and_what_needs_a_region_is_refused() {
    let route = Route::new(&SHARED);
    let (topic, Route { shell, west, east, namespace, .. }) = (route.topic("t"), &route);
    let both = format!("--from {west} --to {east} {topic}");
    // What replicate is about to create and copy is no warning.
    let planned = format!("{both} --policies --map {namespace}={namespace}-new");
    assert_eq!(shell.check(&planned, 0, "warning"), ["seek-by-time", "message-size"]);
    assert_eq!(shell.check(&both, 0, "warning"), ["seek-by-time", "message-size"]);
    route.replicate(&topic, 0);
    let warnings = || {
        let mut aspects = shell.check(&both, 0, "warning");
        // The other tests decide which cluster has the higher ledger IDs.
        aspects.retain(|aspect| aspect != "message-ids");
        aspects
    };
    assert_eq!(warnings(), ["seek-by-time", "message-size"]);
    route.admin(format!("ttl {namespace} 600"));
    route.admin(format!("quota {namespace} 1000000"));
    route.post("west", &format!("namespaces/{namespace}/subscriptionExpirationTime"), "60");
    let inactive = r#"{"inactiveTopicDeleteMode":"delete_when_no_subscriptions","maxInactiveDurationSeconds":600,"deleteWhileInactive":true}"#;
    route.post("east", &format!("namespaces/{namespace}/inactiveTopicPolicies"), inactive);
    let delay = r#"{"active":true,"tickTime":1000,"maxDeliveryDelayInMillis":5000}"#;
    route.post("east", &format!("namespaces/{namespace}/delayedDelivery"), delay);
    SHARED.java(format!("admin east message-bytes {topic} 1000"));
    let expected = [
        "seek-by-time",
        "message-size",
        "source-ttl",
        "source-backlog-quota",
        "source-subscription-expiry",
        "message-size",
        "delivery-delay",
        "inactive-topics",
    ];
    until("the policies", || (warnings() == expected).then_some(()));
    assert_eq!(shell.check(&format!("--from {west} {topic}-none"), 1, "failed"), ["source-access"]);

    let [west_admin, east_admin] =
        ["WEST_ADMIN", "EAST_ADMIN"].map(|it| SHARED.servers.variable(it));
    let mixed = format!("--from {} {topic}", west.replace(&west_admin, &east_admin));
    assert_eq!(shell.check(&mixed, 1, "failed"), ["source-name", "source-access"]);
    let unreplicated = route.topic("u");
    shell.run(&route.line("replicate", &format!("{unreplicated} --start replicator")), 1);
    assert!(route.why(&unreplicated).is_null(), "it leaves no anchor");

    for (line, status, words) in [
        (format!("replicate {mixed} --to {east}"), 1, "admin=URL"),
        (route.line("replicate", &format!("{topic} --quarantine-after 1")), 2, "no quarantine"),
        (route.line("replicate", &format!("{topic}-none")), 1, "there is no topic"),
        (format!("publish --region {west} {topic} --input lines"), 2, "not a region"),
        (format!("serve --region {west}"), 2, "not a region"),
    ] {
        let [_, said] = shell.run(&line, status);
        assert!(said.contains(words), "{line}: {said}");
    }
}

#[test]
#[ignore = "slow: .ci/full servers"]
fn role_with_consume_can_replicate_and_operate_within_its_namespace() {
    let clusters = Clusters::up("--only west --token");
    let (shell, namespace) = (Shell::new(), clusters.namespace("west"));
    let topic = format!("persistent://{namespace}/t");
    clusters.java(format!("admin west topic {topic}"));
    clusters.java(format!("produce west {topic} --count 3 --schema avro"));
    let token = clusters.java("token reader");
    std::fs::write(shell.0.path().join("token"), token.as_str().unwrap()).unwrap();
    let [broker, admin] = ["WEST_BROKER", "WEST_ADMIN"].map(|it| clusters.servers.variable(it));
    let west = format!("{broker}?admin={admin}&token=file:token&timeout=60#west");
    assert_eq!(shell.check(&format!("--from {west} {topic}"), 1, "failed"), ["source-access"]);

    clusters.java(format!("admin west grant {namespace} reader consume"));
    shell.check(&format!("--from {west} {topic}"), 0, "warning");
    let replicate = format!("replicate --from {west} --to backup --match {namespace}/* --start 1h");
    assert_eq!(shell.json(&replicate, 0)["topics"][0]["published"], 3);
    shell.run(&format!("seek --region {west} {topic} --remote backup --to earliest --yes"), 0);
    assert_eq!(shell.json(&replicate, 0)["topics"][0]["published"], 3);
    shell.run(&format!("status --region {west} {topic}"), 0);
    shell.run(&format!("remote remove --region {west} backup {topic} --yes"), 0);
    let [_, said] = shell.run(&format!("status --region {west}"), 1);
    assert!(said.contains("select them by name or with --match"), "{said}");
}

#[test]
#[ignore = "slow: .ci/full servers"]
fn role_without_the_policies_notices_a_deleted_remote_topic_and_a_missing_prefix() {
    let clusters = Clusters::up("--only east --token");
    let (shell, namespace) = (Shell::new(), clusters.namespace("east"));
    let topic = format!("persistent://{namespace}/t");
    clusters.java(format!("admin east grant {namespace} mover consume produce"));
    std::fs::write(shell.0.path().join("token"), clusters.java("token mover").as_str().unwrap())
        .unwrap();
    let [broker, admin] = ["EAST_BROKER", "EAST_ADMIN"].map(|it| clusters.servers.variable(it));
    let east = format!("{broker}?admin={admin}&token=file:token&timeout=60#east");
    let replicate = format!("replicate --from west --to {east} {topic}");
    shell.publish(&topic);
    shell.run(&replicate, 0);
    let ended = std::time::Instant::now();
    clusters.java(format!("admin east delete {topic}"));
    until("the shortest time after which a broker deletes a topic", || {
        (ended.elapsed().as_secs() > 1).then_some(())
    });
    shell.publish(&topic);
    let said = shell.run(&replicate, 1).concat();
    assert!(said.contains("was deleted or truncated"), "{said}");

    clusters.java(format!("admin east topic {topic}"));
    clusters.java(format!("admin east role-prefix {namespace}"));
    until("the policy", || {
        let findings = shell.report(&format!("check --from {east} {topic}"));
        findings[0]["detail"].as_str()?.find("subscription-prefix=mover")
    });
    let source = east.replace("#east", "&subscription-prefix=mover#west");
    let findings = shell.report(&format!("check --from {source} --to {east} {topic}")).to_string();
    assert!(findings.contains("may not use the subscription keep"), "{findings}");
}

#[test]
fn idle_replication_notices_a_deleted_remote_topic_and_a_seek_refills_it() {
    let route = Route::new(&SHARED);
    let topic = route.topic("t");
    route.produce(&topic, 0..3);
    // The source keeps what was replicated.
    route.admin(format!("subscribe {topic} app"));
    let follow = route.line("replicate", &format!("{topic} --follow --idle-timeout 500ms"));
    let following = route.shell.spawn(&follow);
    route.arrive(&topic, 0..3);
    SHARED.java(format!("admin east delete {topic}"));
    let why = route.until_reason(&topic, "remote-not-writable");
    assert!(why["stuck"] == true && why["why"].to_string().contains("was deleted"), "{why}");
    route.operate(&format!("seek {topic} --to earliest --yes"), 0);
    route.arrive(&topic, 0..3);
    drop(following);
}
