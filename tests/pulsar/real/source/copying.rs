//! What arrives at the remote.

use georepl::replicator::message::{Frame, SOURCE_POSITION_PROPERTY};
use georepl_tests::daemon::until;
use serde_json::Value;

use super::Route;
use crate::real::kinds::{KINDS, unhex};
use crate::real::{Clusters, SHARED};

/// Every field that consumers see, without those that replication adds.
fn consumed(clusters: &Clusters, cluster: &str, topic: &str) -> Value {
    let mut read = clusters.java(format!("read {cluster} {topic}"));
    for message in read.as_array_mut().unwrap() {
        assert_eq!(message["replicatedFrom"].take() == "west", cluster == "east");
        message["properties"].as_object_mut().unwrap().remove(SOURCE_POSITION_PROPERTY);
    }
    read
}

pub(super) fn every_kind_arrives(clusters: &Clusters) {
    let route = Route::new(clusters);
    let renamed = clusters.namespace("east");
    let topics = [
        ("plain", &KINDS[..]),
        ("string", &["--schema string"]),
        ("avro", &["--schema avro", "--schema avro --batch 3"]),
        ("json", &["--schema json", "--schema json2", "--schema json"]),
    ];
    for (name, kinds) in topics {
        let topic = route.topic(name);
        kinds
            .iter()
            .for_each(|it| drop(clusters.java(format!("produce west {topic} --count 3 {it}"))));
    }
    let (namespace, map) = (&route.namespace, format!("--map {}={renamed}", route.namespace));
    route.shell.run(&route.line("replicate", &format!("--match {namespace}/* {map}")), 0);
    for (name, kinds) in topics {
        let [original, copy] = [namespace, &renamed].map(|it| format!("persistent://{it}/{name}"));
        let expected = consumed(clusters, "west", &original);
        assert_eq!(expected.as_array().unwrap().len(), 3 * kinds.len());
        assert_eq!(consumed(clusters, "east", &copy), expected, "{name}");
        let payloads = |cluster: &str, topic: &str| {
            let stored = clusters.java(format!("stored {cluster} {topic}"));
            let entries = stored.as_array().unwrap().iter().map(unhex);
            Vec::from_iter(entries.map(|entry| Frame::parse(entry).unwrap().payload()))
        };
        assert_eq!(payloads("east", &copy), payloads("west", &original), "{name}");
    }
    let verified = route.shell.json(&route.line("verify", &format!("{namespace}/json {map}")), 0);
    assert_eq!(verified["topics"][0]["matched"], 9);
}

#[test]
fn every_kind_of_message_arrives_byte_for_byte_in_a_renamed_namespace() {
    every_kind_arrives(&SHARED);
}

pub(super) fn compacted_history_arrives(clusters: &Clusters) {
    let route = Route::new(clusters);
    let topic = route.topic("table");
    clusters.java(format!("produce west {topic} --count 9 --key k%"));
    route.admin(format!("compact {topic}"));
    route.trim(&topic);
    assert_eq!(route.replicate(&topic, 0)["published"], 3);
    // Superseded messages that still exist are history too.
    clusters.java(format!("produce west {topic} --from 9 --count 4 --key k%"));
    route.admin(format!("compact {topic}"));
    route.replicate(&topic, 0);
    route.arrive(&topic, 6..13);
}

#[test]
fn backlog_and_cursor_moves_count_the_compacted_history() {
    let route = Route::new(&SHARED);
    let topic = route.topic("table");
    SHARED.java(format!("produce west {topic} --count 9 --key k%"));
    route.admin(format!("compact {topic}"));
    route.trim(&topic);
    route.replicate(&topic, 0);
    let seek = format!("seek {topic} --to earliest");
    route.shell.run(&format!("{seek} --region {} --remote east", route.west), 4);
    let moved = route.operate(&format!("{seek} --yes"), 0);
    assert_eq!([&moved["sent_again"], &moved["backlog"], &route.why(&topic)["backlog"]], [3; 3]);
    assert_eq!(route.operate(&format!("clear {topic} --yes"), 0)["passed_over"], 3);
    assert_eq!(route.why(&topic)["backlog"], 0);
}

#[test]
fn compacted_history_is_copied_before_the_retained_entries() {
    compacted_history_arrives(&SHARED);
}

#[test]
#[ignore = "slow: .ci/full servers"]
fn two_way_replication_follows_new_topics_and_partitions_and_does_not_loop() {
    let route = Route::new(&SHARED);
    let (namespace, west, east) = (&route.namespace, &route.west, &route.east);
    let root = format!("persistent://{namespace}/orders");
    route.admin(format!("partitioned {root} 2"));
    let _forth = route.shell.spawn(&route.line("replicate", &format!("{root} --follow")));
    let back = format!("replicate --from {east} --to {west} --match {namespace}/* --follow");
    let _back = route.shell.spawn(&back);
    let [first, added] = [0, 2].map(|index| format!("{root}-partition-{index}"));
    route.produce(&first, 0..3);
    route.arrive(&first, 0..3);
    route.admin(format!("grow {root} 3"));
    route.produce(&added, 0..2);
    route.arrive(&added, 0..2);
    assert_eq!(SHARED.java(format!("admin east partitions-of {root}")), 3);

    SHARED.java(format!("produce east {first} --from 3"));
    until("the reply", || (SHARED.numbers("west", &first) == [0, 1, 2, 3]).then_some(()));
    route.produce(&first, 4..5);
    route.arrive(&first, 0..5);
    assert_eq!(SHARED.numbers("west", &first), [0, 1, 2, 3, 4]);
}

#[test]
fn directory_gets_each_message_once_across_runs() {
    let route = Route::new(&SHARED);
    let topic = route.topic("t");
    let between = format!("--from {} --to backup {topic}", route.west);
    for numbers in [0..3, 3..5] {
        route.produce(&topic, numbers.clone());
        let report = route.shell.json(&format!("replicate {between}"), 0);
        assert_eq!(report["topics"][0]["published"], numbers.count());
    }
    assert_eq!(route.shell.json(&format!("verify {between}"), 0)["topics"][0]["matched"], 5);
    // The directory's watermark shows that this is no first replication.
    route.admin(format!("unsubscribe {topic} georepl.backup"));
    let [_, said] = route.shell.run(&format!("replicate {between}"), 1);
    assert!(said.contains("subscription was deleted"), "{said}");
    route
        .shell
        .run(&format!("skip --region {} {topic} --remote backup --gap --yes", route.west), 0);
    assert_eq!(route.shell.json(&format!("replicate {between}"), 0)["topics"][0]["duplicate"], 5);
}

#[test]
fn georepl_peer_gets_each_message_once_across_runs() {
    let route = Route::new(&SHARED);
    let topic = route.topic("t");
    let mut server = route
        .shell
        .spawn("serve --region backup --listen 127.0.0.1:0 --allow-plaintext --allow west=*");
    let said = server.says("listening for peers on ");
    let address = said.rsplit(' ').next().unwrap();
    let between = format!("--from {} --to georepl://{address}#backup {topic}", route.west);
    for numbers in [0..3, 3..5] {
        route.produce(&topic, numbers.clone());
        let report = route.shell.json(&format!("replicate {between}"), 0);
        assert_eq!(report["topics"][0]["published"], numbers.count());
    }
    assert_eq!(route.shell.json(&format!("verify {between}"), 0)["topics"][0]["matched"], 5);
}
