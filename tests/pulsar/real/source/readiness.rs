//! What the seeded history of a standby leaves out: live traffic, a daemon's own answer, and a cleared old primary.

use georepl_tests::daemon::{Daemon, HTTP, until};

use super::Route;
use super::monitoring::gauge;
use super::roles::{LTS, Role, with_tokens};
use crate::real::{Clusters, SHARED};

impl Route<'_> {
    fn readiness(&self, topic: &str, status: i32) -> String {
        let line = format!("status --region {} --to {} {topic}", self.west, self.east);
        self.shell.run(&line, status).concat()
    }
}

#[test]
fn standby_is_ready_under_traffic_and_the_daemon_reports_a_subscription_that_only_it_has() {
    let route = Route::new(&SHARED);
    let topic = route.with_backlog("t");
    route.admin(format!("subscribe {topic} retired"));
    assert!(route.readiness(&topic, 1).contains("no replication is running"));
    let config = format!(
        "source = '{}'\n{HTTP}[remote.east]\nurl = '{}'\nsubscriptions = '*'\n[[rule]]\nmatch = '{topic}'\nto = 'east'\n",
        route.west, route.east
    );
    let daemon = Daemon::start(env!("CARGO_BIN_EXE_georepl"), route.shell.0.path(), &config);
    let reaches = |readiness: &str| {
        let name = format!(r#"standby_partitions{{remote="east",readiness="{readiness}"}}"#);
        until(&name, || gauge(&daemon, &name).filter(|count| *count > 0.0));
    };
    SHARED.java(format!("listen west {topic} app --shared"));
    SHARED.java(format!("load west {topic} --from 3 --rate 50"));
    reaches("ready");
    assert!(route.readiness(&topic, 0).contains("\nREADY: east can take over 1 partition"));
    SHARED.java(format!("finish west {topic}"));
    SHARED.java(format!("leave west {topic} app"));

    route.admin(format!("unsubscribe {topic} retired"));
    reaches("not-ready");
    let standby = daemon.http().send("GET /v1/overview").json()["standbys"][0].to_string();
    for said in [standby, route.readiness(&topic, 1)] {
        assert!(said.contains(&format!("unsubscribe {topic} --subscription retired")), "{said}");
    }
}

#[test]
fn reset_is_followed_to_its_position_unless_the_standby_was_used() {
    let route = Route::new(&SHARED);
    let [unused, used] = ["unused", "used"].map(|name| route.topic(name));
    for topic in [&unused, &used] {
        route.admin(format!("subscribe {topic} app"));
        route.produce(topic, 0..40);
        route.consume(topic, "app --count 38");
    }
    route.sync("");
    SHARED.java(format!("consume east {used} app --count 1"));
    for topic in [&unused, &used] {
        route.admin(format!("rewind {topic} app"));
        route.consume(topic, "app --count 31 --leave 29");
    }
    route.replicate(&format!("{unused} --subscriptions"), 0);
    let said =
        route.shell.run(&route.line("replicate", &format!("{used} --subscriptions")), 1).concat();
    assert!(said.contains(&format!("reset-cursor {used} --subscription app")), "{said}");
    assert_eq!(
        route.deliveries("east", &unused, "app"),
        Vec::from_iter([29].into_iter().chain(31..40))
    );
    assert_eq!(route.deliveries("east", &used, "app"), [39]);
}

#[test]
fn return_takes_only_the_work_from_before_the_failover_for_done() {
    let route = Route::new(&SHARED);
    let topics = ["worked", "advanced", "carried", "doubtful", "cleared"];
    let [worked, advanced, carried, doubtful, cleared] = topics.map(|name| {
        let topic = route.with_backlog(name);
        route.produce(&topic, 3..5);
        topic
    });
    route.consume(&carried, "app --count 2 --leave 0");
    route.sync("");
    route.consume(&worked, "app --count 2");
    route.consume(&advanced, "app --count 3 --leave 1");
    route.consume(&carried, "app --count 2 --leave 0");
    // A crash leaves the same cursor after a reset that the sync has followed.
    route.consume(&doubtful, "app --count 3 --leave 0");
    for topic in [&worked, &advanced, &carried, &doubtful] {
        route.admin(format!("unload {topic}"));
    }
    // The failover's time has a resolution of one second.
    let unloaded = std::time::Instant::now();
    until("a later time", || (unloaded.elapsed().as_secs() >= 2).then_some(()));
    route.fail_over("");
    route.admin(format!("clear {cleared} app"));
    route.admin(format!("unload {cleared}"));
    route.sync("");

    let back = |command: &str, topics: &str, status| {
        let line = format!("{command} --from {} --to {} {topics}", route.east, route.west);
        route.shell.run(&line, status).concat()
    };
    let finished = format!("{worked} {advanced} {carried}");
    back("replicate --subscriptions", &finished, 0);
    back("cutover", &finished, 0);
    for (topic, backlog) in [(worked, [2, 3, 4]), (advanced, [1, 3, 4]), (carried, [0, 3, 4])] {
        assert_eq!(route.deliveries("west", &topic, "app"), backlog);
    }
    for topic in [doubtful, cleared] {
        back("replicate --subscriptions", &topic, 1);
        assert!(back("cutover", &topic, 1).contains("would-lose"));
    }
}

#[test]
fn reset_behind_an_ack_hole_is_followed_for_the_standbys_own_messages() {
    let route = Route::new(&SHARED);
    let topic = route.topic("t");
    route.admin(format!("subscribe {topic} app"));
    route.sync("");
    SHARED.java(format!("produce east {topic} --count 4"));
    let (west, east) = (&route.west, &route.east);
    route.shell.run(&format!("replicate --from {east} --to {west} {topic}"), 0);
    route.shell.run(&format!("remote remove west {topic} --region {east} --if-drained"), 0);
    route.consume(&topic, "app --count 4 --leave 0");
    let backlog_reaches = |entries: u64| {
        let backlog =
            || route.show("east", &topic, "stats")["subscriptions"]["app"]["msgBacklog"].take();
        until("the standby's backlog", || (backlog() == entries).then_some(()));
    };
    let following = route.follow_subscriptions(&topic);
    backlog_reaches(1);
    route.admin(format!("rewind {topic} app"));
    backlog_reaches(4);

    // A new process does not know of the earlier acknowledgements.
    route.consume(&topic, "app --count 4 --leave 0");
    backlog_reaches(1);
    drop(following);
    route.admin(format!("rewind {topic} app"));
    let said = route.readiness(&topic, 1);
    assert!(said.contains(&format!("reset-cursor {topic} --subscription app")), "{said}");
}

#[test]
fn status_waits_for_a_new_topic_and_reports_the_backlog_of_a_deleted_one() {
    let route = Route::new(&SHARED);
    let [_, retired] = ["kept", "retired"].map(|name| route.with_backlog(name));
    let selection = format!("--match {}/*", route.namespace);
    let line = route.line("replicate", &format!("{selection} --subscriptions --follow"));
    let _following = route.shell.spawn(&line);
    SHARED.java_until(format!("admin east stats {retired}"), |stats| {
        stats["subscriptions"]["app"]["msgBacklog"] == 3
    });
    route.with_backlog("new");
    assert!(route.readiness(&selection, 0).contains("take over 3 partitions"));

    route.set("west", &retired.replace("://", "/"), "DELETE ?force=true null");
    let said = route.readiness(&selection, 1);
    assert!(said.contains(&format!("unsubscribe {retired} --subscription app")), "{said}");
}

#[test]
fn topic_that_is_deleted_after_a_failover_stays_deleted() {
    let route = Route::new(&SHARED);
    let [retired, _] = ["a", "b"].map(|name| route.with_backlog(name));
    route.sync("");
    route.fail_over("");
    route.set("east", &retired.replace("://", "/"), "DELETE ?force=true null");
    let line = route.line("replicate", &format!("{retired} --subscriptions"));
    let said = route.shell.run(&line, 1).concat() + &route.readiness(&retired, 1);
    assert!(said.contains("deleted in east after the failover"), "{said}");
    assert!(!said.contains("georepl resend") && !said.contains("georepl seek"), "{said}");
    assert!(route.show("east", &retired, "stats").is_null());
}

#[test]
fn running_replication_creates_no_topic_again_that_the_new_primary_has_deleted() {
    let route = Route::new(&SHARED);
    let [sent, _] = ["sent", "kept"].map(|name| route.with_backlog(name));
    let [born, unseen] = ["born", "unseen"].map(|name| route.topic(name));
    route.sync("");
    route.fail_over("");
    let (west, east) = (&route.west, &route.east);
    for topic in [&born, &unseen] {
        SHARED.java(format!("admin east subscribe {topic} app"));
        SHARED.java(format!("produce east {topic} --count 2"));
    }
    route
        .shell
        .run(&format!("replicate --from {east} --to {west} {born} {unseen} --subscriptions"), 0);
    let delete =
        |topic: &str| route.set("east", &topic.replace("://", "/"), "DELETE ?force=true null");
    delete(&unseen);
    let config = format!(
        "source = '{west}'\n{HTTP}[remote.east]\nurl = '{east}'\nsubscriptions = '*'\n[[rule]]\nmatch = '{}/*'\nto = 'east'\n",
        route.namespace
    );
    let daemon = Daemon::start(env!("CARGO_BIN_EXE_georepl"), route.shell.0.path(), &config);
    let switched = r#"standby_partitions{remote="east",readiness="switched"}"#;
    until(switched, || gauge(&daemon, switched).filter(|count| *count == 3.0));
    delete(&sent);
    delete(&born);
    for topic in [&sent, &born, &unseen] {
        let is_refused = || {
            route
                .readiness(&format!("{topic} --max-lag 2s"), 1)
                .contains("deleted in east after the failover")
        };
        until("the refusal", || is_refused().then_some(()));
        assert!(route.show("east", topic, "stats").is_null(), "{topic}");
    }
}

#[test]
fn topic_that_is_created_after_a_failover_belongs_to_the_new_primary() {
    let route = Route::with_role(&LTS, Role::TenantAdmin);
    let [named, _] = ["a", "b"].map(|name| route.with_backlog(name));
    let (west, east, selection) =
        (&route.west, &route.east, format!("--match {}/*", route.tenant()));
    let replicate = |from: &str, to: &str| {
        route.shell.run(
            &format!("replicate --from {from} --to {to} {selection} --policies --subscriptions"),
            0,
        );
    };
    replicate(west, east);
    route.shell.run(&format!("failover --from west --to {east} {selection} --yes"), 0);
    // The namespace's property names this topic.
    for cluster in ["west", "east"] {
        route.set(cluster, &named.replace("://", "/"), "DELETE ?force=true null");
    }
    let namespace = format!("{}/new", route.tenant());
    LTS.java(format!("admin east namespace {namespace} east"));
    let born = [&namespace, &route.namespace].map(|name| format!("persistent://{name}/born"));
    for topic in &born {
        LTS.java(format!("admin east subscribe {topic} app"));
        LTS.java(format!("produce east {topic} --count 2"));
    }
    replicate(east, west);
    replicate(west, east);
    for topic in &born {
        assert!(route.readiness(topic, 0).contains("\nSWITCHED"));
    }
    route.set("east", &born[0].replace("://", "/"), "DELETE ?force=true null");
    let line = format!("replicate --from {west} --to {east} {selection} --subscriptions");
    assert!(route.shell.run(&line, 1).concat().contains("deleted in east after the failover"));
}

#[test]
fn subscription_from_after_a_failover_is_caught_up_although_it_reaches_the_old_primary_first() {
    let route = Route::new(&SHARED);
    let topic = route.with_backlog("t");
    route.sync("");
    route.fail_over("");
    let failed_over = std::time::Instant::now();
    SHARED.java(format!("admin east subscribe {topic} new"));
    SHARED.java(format!("admin east clear {topic} new"));
    SHARED.java(format!("produce east {topic} --from 3 --count 2"));
    // The failover's time has a resolution of one second.
    until("a later time", || (failed_over.elapsed().as_secs() >= 2).then_some(()));
    let back =
        format!("replicate --from {} --to {} {topic} --subscriptions", route.east, route.west);
    route.shell.run(&back, 0);
    route.sync("");
    route.shell.run(&back, 0);
    assert_eq!(route.deliveries("west", &topic, "new"), [3, 4]);
}

#[test]
#[ignore = "slow: .ci/full servers"]
fn old_primary_whose_subscription_has_expired_is_refilled_after_the_topic_is_deleted_there() {
    let route = Route::new(&SHARED);
    let [idle, busy] = ["idle", "busy"].map(|name| route.with_backlog(name));
    route.sync("");
    route.fail_over("");
    route.sync("");
    for topic in [&idle, &busy] {
        route.admin(format!("unsubscribe {topic} app"));
        route.trim(topic);
    }
    SHARED.java(format!("produce east {busy} --from 3"));
    let forth = route.line("replicate", &format!("{idle} {busy} --subscriptions --follow"));
    let _following = [forth, route.back("replicate --subscriptions --follow")]
        .map(|line| route.shell.spawn(&line));
    let (west, east) = (&route.west, &route.east);
    let status = |topic: &str| format!("status --region {east} --to {west} {topic} --max-lag 30s");
    for topic in [&idle, &busy] {
        let said = route.failure(&status(topic));
        assert!(said.contains("delete the topic at the standby"), "{said}");
    }
    until("the copy", || (SHARED.numbers("west", &busy) == [3]).then_some(()));
    for topic in [&idle, &busy] {
        route.set("west", &topic.replace("://", "/"), "DELETE ?force=true null");
    }
    for (topic, backlog) in [(idle, 0..3), (busy, 0..4)] {
        until("ready", || {
            let output = route.shell.command(&status(&topic)).output().unwrap();
            let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
            if let Some(seek) = said.lines().find(|line| line.trim().starts_with("georepl seek ")) {
                route.run_advice(seek, "seek");
            }
            output.status.success().then_some(())
        });
        assert_eq!(route.deliveries("west", &topic, "app"), Vec::from_iter(backlog));
    }
}

#[test]
fn fetching_the_standbys_own_messages_keeps_a_replay_at_the_source() {
    let route = Route::new(&SHARED);
    route.admin(format!("retain {}", route.namespace));
    let topic = route.with_backlog("t");
    route.produce(&topic, 3..5);
    route.consume(&topic, "app --count 3 --leave 0");
    route.sync("");
    SHARED.java(format!("produce east {topic} --from 5"));
    route.admin(format!("rewind {topic} app"));
    SHARED.java(format!("consume east {topic} app --count 2 --leave 0"));
    let said = route.readiness(&topic, 1);
    let (_, advice) = said.split_once("to replicate once from east").expect(&said);
    route.run_advice(advice, "replicate");
    assert_eq!(route.deliveries("west", &topic, "app"), [0, 1, 2, 3, 4, 5]);
}

#[test]
fn status_names_the_quota_that_keeps_a_replication_from_starting() {
    let route = Route::new(&SHARED);
    let topic = route.topic("t");
    route.admin(format!("subscribe {topic} app"));
    SHARED.java(format!("produce west {topic} --count 20 --size 1000"));
    route.consume(&topic, "app --count 20");
    route.set(
        "west",
        &route.space(),
        r#"POST backlogQuota {"limitSize":10000,"policy":"producer_exception"}"#,
    );
    let said = route.readiness(&topic, 1);
    assert!(said.contains("accept-quota=true"), "{said}");
}

#[test]
#[ignore = "slow: .ci/full servers"]
fn daemon_refuses_a_source_that_was_rebuilt_under_another_name() {
    let clusters = with_tokens("4.2.4", "4.2.4", "");
    let route = Route::with_role(&clusters, Role::TenantAdmin);
    let topic = route.with_backlog("t");
    route.sync(" --policies");
    route.fail_over("");
    clusters.servers.run(&["kill", "west"]);
    for data in ["bookie", "zookeeper"] {
        std::fs::remove_dir_all(clusters.servers.path(&format!("cluster/west/{data}"))).unwrap();
    }
    clusters.servers.run(&["start", "west", "clusterName=north"]);
    route.set("west", "clusters/north", r#"PUT  {"serviceUrl":"http://127.0.0.1:1"}"#);
    let tenant = format!("tenants/{}", route.tenant());
    route.set("west", &tenant, r#"PUT  {"allowedClusters":["north"],"adminRoles":["mover"]}"#);
    let north = route.west.replace("#west", "#north");
    let replicate = |from: &str, to: &str, status| {
        let line = format!("replicate --from {from} --to {to} {topic} --policies --subscriptions");
        route.shell.run(&line, status).concat()
    };
    replicate(&route.east, &north, 0);
    assert!(replicate(&route.west, &route.east, 1).contains("is not named west any more"));

    // The check needs east, so it cannot run when this replication starts.
    clusters.servers.run(&["kill", "east"]);
    let line = route.line("replicate", &format!("{topic} --subscriptions --follow"));
    let mut following = route.shell.spawn(&line);
    following.says("connecting to the remote");
    clusters.servers.run(&["start", "east"]);
    following.says("is not named west any more");
    drop(following);
    replicate(&north, &route.east, 0);
}

#[test]
#[ignore = "slow: .ci/full servers"]
fn sync_carries_no_more_ack_holes_than_the_standby_stores() {
    let clusters = Clusters::up("--east-conf managedLedgerMaxUnackedRangesToPersist=2");
    let route = Route::new(&clusters);
    let topic = route.with_backlog("t");
    route.produce(&topic, 3..8);
    route.consume(&topic, "app --count 8 --leave 0,2,4,6");
    let _following = route.follow_subscriptions(&topic);
    let said = route.readiness(&format!("{topic} --max-lag 10s"), 1);
    assert!(
        said.contains("repeat 2 acknowledged entries") && said.contains("RangesToPersist is 2"),
        "{said}"
    );
    assert_eq!(route.deliveries("east", &topic, "app"), [0, 2, 4, 5, 6, 7]);
}
