//! Transactions, faults under load, and an older source.

use georepl_tests::daemon::until;
use serde_json::json;

use super::{Route, copying, gaps};
use crate::real::Clusters;

fn only_committed_transactions_arrive(clusters: &Clusters) {
    let route = Route::new(clusters);
    let topic = route.topic("t");
    let begin = |from| clusters.java(format!("begin west {topic} --from {from} --count 2"));
    // No delivered entry precedes these withheld ones, and none follows the last marker.
    begin(100);
    clusters.java(format!("abort west {topic}"));
    begin(0);
    clusters.java(format!("commit west {topic}"));
    route.produce(&topic, 2..3);
    let _following = route.shell.spawn(&route.line("replicate", &format!("{topic} --follow")));
    route.arrive(&topic, 0..3);

    begin(200);
    route.produce(&topic, 3..4);
    clusters.java(format!("abort west {topic}"));
    begin(4);
    route.arrive(&topic, 0..4);
    assert_eq!(route.until_reason(&topic, "transaction-open")["stuck"], false);
    let report = route.failure(&route.line("verify", &topic));
    assert!(report.contains("an open transaction or an entry filter"), "{report}");
    clusters.java(format!("commit west {topic}"));
    route.arrive(&topic, 0..6);
    until("the marker to be acknowledged", || (route.why(&topic)["backlog"] == 0).then_some(()));
}

/// Each fault strikes while messages flow, and replication must resume before the next one.
fn faults_lose_and_repeat_nothing(clusters: &Clusters) {
    let route = Route::new(clusters);
    route.admin(format!("deduplicate {}", route.namespace));
    // The forced expiry must not be followed by a deletion.
    route.admin(format!("retain {}", route.namespace));
    let topic = route.topic("t");
    let follow = route.line("replicate", &format!("{topic} --follow"));
    route.replicate(&topic, 0);
    let mut owner = route.shell.spawn(&follow);
    clusters.java(format!("load west {topic} --rate 100"));
    let ask = |line: String| clusters.java.lock().ask(&[&line]);
    let stored = || ask(format!("admin east internals {topic}"))["numberOfEntries"].as_u64();
    let flows = || {
        let before = until("the copy", stored);
        until("more messages", || stored().filter(|now| *now > before + 50));
    };
    for fault in
        ["takeover", "unload west", "unload east", "move west", "expire", "kill west", "kill east"]
    {
        flows();
        println!("{fault}");
        match fault.split_once(' ').unwrap_or((fault, "")) {
            ("takeover", _) => {
                let mut standby = route.shell.spawn(&follow);
                standby.says("standing by");
                owner = standby;
            }
            ("expire", _) => {
                owner.signal("STOP");
                // The reader too.
                until("the expiry", || {
                    let stats = ask(format!("admin west stats {topic}"));
                    let subscriptions = stats["subscriptions"].as_object()?;
                    subscriptions
                        .keys()
                        .for_each(|it| drop(ask(format!("admin west expire {topic} {it} 1"))));
                    subscriptions.values().all(|it| it["totalMsgExpired"] != 0).then_some(())
                });
                owner.signal("CONT");
            }
            ("kill", cluster) => {
                let second = format!("{cluster}2");
                let url = clusters.servers.variable(&format!("{}_BROKER", second.to_uppercase()));
                if clusters.java(format!("admin {cluster} owner {topic}")) != url {
                    clusters.java(format!("admin {cluster} move {topic}"));
                    flows();
                }
                clusters.servers.run(&["kill", &second]);
            }
            (command, cluster) => drop(clusters.java(format!("admin {cluster} {command} {topic}"))),
        }
    }
    flows();
    let end = clusters.java(format!("finish west {topic}")).as_u64().unwrap();
    let original = clusters.numbers("west", &topic);
    assert!((0..end).all(|number| original.contains(&number)));
    route.arrive(&topic, original);
    assert_eq!(route.why(&topic)["stuck"], false);
}

#[test]
#[ignore = "slow: .ci/full servers"]
fn transactions_and_faults_of_both_clusters_lose_and_repeat_nothing() {
    let clusters = Clusters::up("--second west,east --transactions");
    only_committed_transactions_arrive(&clusters);
    faults_lose_and_repeat_nothing(&clusters);
}

#[test]
#[ignore = "slow: .ci/full servers"]
fn cut_links_to_the_source_and_the_remote_lose_and_repeat_nothing() {
    let clusters = &*crate::real::SHARED;
    let mut route = Route::new(clusters);
    let topic = route.topic("t");
    let proxies =
        [("west", &mut route.west), ("east", &mut route.east)].map(|(cluster, address)| {
            let proxy = clusters.java(format!("proxy open {cluster}"));
            *address = format!(
                "{}?{}",
                proxy["broker"].as_str().unwrap(),
                address.split_once('?').unwrap().1
            );
            proxy["id"].to_string()
        });
    let mut following = route.shell.spawn(&route.line("replicate", &format!("{topic} --follow")));
    // A cut before the first login would end the command with exit code 3.
    following.says("replicating from west to east");
    for (round, proxy) in (0..).zip(proxies.iter().cycle().take(3)) {
        route.produce(&topic, 400 * round..400 * round + 200);
        clusters.java(format!("proxy {proxy} cut"));
        route.produce(&topic, 400 * round + 200..400 * round + 400);
        route.arrive(&topic, 0..400 * round + 400);
    }
}

#[test]
#[ignore = "slow: .ci/full releases"]
fn crashes_of_the_source_and_of_the_replicator_lose_and_repeat_nothing() {
    let clusters = Clusters::up("");
    let route = Route::new(&clusters);
    route.admin(format!("deduplicate {}", route.namespace));
    let topic = route.topic("t");
    route.admin(format!("subscribe {topic} app"));
    let copy = format!("{topic} --subscriptions");
    route.replicate(&copy, 0);
    clusters.java(format!("load west {topic} --rate 50"));
    let flows = || {
        let before = clusters.numbers("east", &topic).len();
        until("more messages", || {
            (clusters.numbers("east", &topic).len() > before + 50).then_some(())
        });
    };
    for kills_broker in [false, true] {
        let _killed = route.shell.spawn(&route.line("replicate", &format!("{copy} --follow")));
        flows();
        if kills_broker {
            clusters.servers.run(&["kill", "west"]);
            clusters.servers.run(&["start", "west"]);
        } else {
            route.admin(format!("unload {topic}"));
        }
        flows();
    }
    let end = clusters.java(format!("finish west {topic}")).as_u64().unwrap();
    route.consume(&topic, "app --count 20");
    route.cutover("", 0);
    assert_eq!(route.deliveries("east", &topic, "app"), Vec::from_iter(20..end));
}

#[test]
#[ignore = "slow: .ci/full releases"]
fn pulsar_2_11_is_a_source_of_transactions() {
    let clusters = Clusters::up("--west-version 2.11.0 --transactions");
    only_committed_transactions_arrive(&clusters);

    // An aborted transaction before an open one is no lost backlog.
    let route = Route::new(&clusters);
    let topic = route.with_backlog("t");
    clusters.java(format!("begin west {topic} --from 100 --count 2"));
    clusters.java(format!("abort west {topic}"));
    route.replicate(&format!("{topic} --subscriptions"), 0);
    clusters.java(format!("begin west {topic} --from 3"));
    route.cutover(" --rehearse", 0);
}

#[test]
#[ignore = "slow: .ci/full releases"]
fn pulsar_3_0_is_a_source() {
    let clusters = Clusters::up("--west-version 3.0.7");
    copying::every_kind_arrives(&clusters);
    copying::compacted_history_arrives(&clusters);
    gaps::moved_anchor_loses_nothing(&clusters);

    // The copies of its own replicator name no position.
    let route = Route { namespace: clusters.namespace("west,east"), ..Route::new(&clusters) };
    clusters.java(format!("admin east retain {}", route.namespace));
    let topic = route.topic("taken-over");
    route.admin(format!("subscribe {topic} app"));
    route.produce(&topic, 0..6);
    route.arrive(&topic, 0..6);
    let copy = format!("{topic} --subscriptions");
    let following = route
        .shell
        .spawn(&route.line("replicate", &format!("{topic} --start replicator --follow")));
    clusters.java_until(format!("admin west stats {topic}"), |stats| {
        stats["subscriptions"]["georepl.east"]["subscriptionProperties"]["georepl"].is_string()
    });
    route.post("west", &format!("namespaces/{}/replication", route.namespace), r#"["west"]"#);
    route.produce(&topic, 6..7);
    route.arrive(&topic, 0..7);
    following.stop();
    route.replicate(&copy, 0);
    assert_eq!(route.shell.json(&route.line("verify", &topic), 0)["topics"][0]["matched"], 7);
    clusters.java(format!("consume east {topic} app --count 3"));
    assert!(route.refusal(&copy).contains("has acknowledged their copies"));

    let admin = format!("{}/admin", clusters.servers.variable("WEST_ADMIN"));
    for (path, body) in [
        ("v2/tenants/old", json!({"allowedClusters": ["west"]})),
        ("namespaces/old/west/n", json!({"numBundles": 1})),
        ("persistent/old/west/n/t", json!(null)),
    ] {
        super::rest("PUT", &format!("{admin}/{path}"), &body).unwrap();
    }
    let said = route.refusal("--match old/*");
    assert!(said.contains("old/west/n/t") && said.contains("the old form"), "{said}");
}
