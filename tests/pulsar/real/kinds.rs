//! What consumers see, beside what they see of Pulsar's own replication.

use std::collections::HashSet;

use bytes::Bytes;
use georepl::Region;
use georepl::replicator::message::SOURCE_POSITION_PROPERTY;
use georepl::replicator::pulsar::Schema;
use georepl_tests::broker::Broker;
use georepl_tests::rig::text;
use serde_json::Value;

use super::{SHARED, null_broker};
use crate::recorded::{comparable, from_west, recorded};
use crate::west::{TOPIC, West, drained, stored};

/// Options of `rig tool produce`, each for three messages.
pub(super) const KINDS: [&str; 25] = [
    "--name plain",
    "--batch 2",
    "--batch 1",
    "--compression lz4 --size 9000",
    "--compression zlib --size 9000",
    "--compression zstd --size 9000",
    "--compression snappy --size 9000",
    "--compression lz4 --size 9000 --batch 3",
    "--compression zlib --size 9000 --batch 3",
    "--compression zstd --size 9000 --batch 3",
    "--compression snappy --size 9000 --batch 3",
    "--key k%",
    "--key k% --batch 3",
    "--key k% --batch 3 --by-key",
    "--ordering-key o",
    "--event-time 1700000000000",
    "--properties a=1,b=2",
    "--properties a=1,b=2 --batch 3",
    "--encrypt",
    "--encrypt --batch 3 --compression lz4 --size 9000",
    "--size 500 --chunk 200",
    "--delay 3600000",
    "--null",
    "--replicate-to east",
    "--name high --sequence-from 5000000000",
];

pub(super) fn unhex(value: &Value) -> Bytes {
    let digits = text(value);
    (0..digits.len())
        .step_by(2)
        .map(|at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap())
        .collect()
}

fn entries(cluster: &str, topic: &str) -> Vec<Bytes> {
    SHARED.java(format!("stored {cluster} {topic}")).as_array().unwrap().iter().map(unhex).collect()
}

/// Every field of so many messages, but the value of the source position.
fn consumed(topic: &str, messages: usize) -> Value {
    let is_whole = |read: &Value| read.as_array().is_some_and(|read| read.len() >= messages);
    let mut read = SHARED.java_until(format!("read east {topic}"), is_whole);
    for message in read.as_array_mut().unwrap() {
        assert_eq!(message["replicatedFrom"], "west");
        message["properties"].get_mut(SOURCE_POSITION_PROPERTY).map(Value::take);
    }
    read
}

/// Publishes at Pulsar's west, and lets both Pulsar and a region with the same stored bytes bring it to east.
async fn both_ways(namespace: &str, name: &str, kinds: &[&str]) -> [String; 2] {
    let theirs = SHARED.topic(namespace, name);
    for kind in kinds {
        SHARED.java(format!("produce west {theirs} --count 3 {kind}"));
        // Pulsar's replicator rewinds when it meets a new schema, and repeats what is on its way then.
        let is_drained = |links: &Value| links["east"]["replicationBacklog"] == 0;
        SHARED.java_until(format!("admin west replication {theirs}"), is_drained);
    }
    let ours = SHARED.topic(&SHARED.namespace("east"), name);
    let west = West::new(&ours, &SHARED.servers.variable("EAST_BROKER")).await;
    for schema in SHARED.java(format!("admin west schemas-of {theirs}")).as_array().unwrap() {
        let kind = schema["kind"].as_i64().unwrap() as i32;
        west.register(&Schema { kind, data: unhex(&schema["data"]), ..Schema::default() }).await;
    }
    west.store(&entries("west", &theirs)).await;
    drained(&west.start().await).await;
    [ours, theirs]
}

#[tokio::test(flavor = "multi_thread")]
async fn every_kind_of_message_is_consumed_as_if_pulsar_had_replicated_it() {
    let namespace = SHARED.namespace("west,east");
    let plain = [&["--replicate-to none"][..], &KINDS].concat();
    for (name, kinds, messages) in [
        ("plain", &plain[..], 3 * KINDS.len()),
        ("string", &["--schema string"], 3),
        ("avro", &["--schema avro", "--schema avro --batch 3"], 6),
        // The first version stays at home, so that the second has another number in east.
        ("json", &["--schema json --replicate-to none", "--schema json2", "--schema json"], 6),
    ] {
        let [ours, theirs] = both_ways(&namespace, name, kinds).await;
        // Repeats of Pulsar's are not what ours is to be like.
        let (mut expected, mut seen) = (consumed(&theirs, messages), HashSet::new());
        expected.as_array_mut().unwrap().retain(|message| seen.insert(message.to_string()));
        assert_eq!(consumed(&ours, messages), expected, "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn recorded_entries_and_markers_are_stored_as_pulsar_stored_them() {
    let namespace = SHARED.namespace("east");
    let kinds =
        "batched chunked delayed encrypted keyed plain properties replicate-to-east zstd-batched";
    let cases = kinds.split(' ').map(|kind| format!("replicated-source-{kind}"));
    let cases: Vec<_> = cases.chain(["markers-source".into()]).collect();
    let topic = SHARED.topic(&namespace, "recorded");
    let west = West::new(&topic, &SHARED.servers.variable("EAST_BROKER")).await;
    west.store(&Vec::from_iter(cases.iter().flat_map(|case| recorded(case)))).await;
    drained(&west.start().await).await;
    let expected = cases.iter().flat_map(|case| from_west(&case.replace("source", "target")));
    assert_eq!(
        Vec::from_iter(entries("east", &topic).iter().map(comparable)),
        Vec::from_iter(expected)
    );
}

/// Pulsar sends on nothing that came by replication, so a region replicates to each cluster that is to have its messages.
#[tokio::test(flavor = "multi_thread")]
async fn clusters_that_replicate_to_each_other_neither_loop_nor_double() {
    let topic = SHARED.topic(&SHARED.namespace("west,east"), "chain");
    let send_to = async |cluster: &str| {
        let url = SHARED.servers.variable(&format!("{}_BROKER", cluster.to_uppercase()));
        let mut north = West::of(Region::builder().name("north").in_memory(), &topic, &url).await;
        north.east.cluster = None;
        north.publish(3, 50).await;
        drained(&north.start().await).await;
    };
    // What is published behind them shows when Pulsar's replicator has passed them.
    let publish = |from: &str, number: u64, to: &str| {
        SHARED.java(format!("produce {from} {topic} --from {number}"));
        let has_come =
            |read: &Value| read.as_array().is_some_and(|read| read.contains(&number.into()));
        SHARED.java_until(format!("numbers {to} {topic}"), has_come);
    };
    send_to("west").await;
    publish("west", 100, "east");
    send_to("east").await;
    publish("east", 200, "west");
    assert_eq!(SHARED.numbers("west", &topic), [0, 1, 2, 100, 200]);
    assert_eq!(SHARED.numbers("east", &topic), [100, 0, 1, 2, 200]);
}

#[tokio::test(flavor = "multi_thread")]
async fn java_client_takes_the_brokers_of_tests_and_benches_for_real_ones() {
    let (broker, null) = (Broker::start().await, null_broker::start().await.unwrap());
    assert_eq!(SHARED.java(format!("produce {null} {TOPIC} --count 5 --batch 2")), 5);
    assert_eq!(SHARED.java(format!("produce {} {TOPIC} --count 5", broker.url())), 5);
    assert_eq!(stored(&broker), [0, 1, 2, 3, 4]);
    assert_eq!(SHARED.numbers(broker.url(), TOPIC), [0, 1, 2, 3, 4]);
}
