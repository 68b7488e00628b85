//! A failing or slow topic does not stop the others, and `--follow` retries every step.

use std::num::NonZeroU16;
use std::time::Duration;

use georepl::replicator::pulsar::wire::{self, Command, ServerError};
use georepl_tests::broker::{Broker, Deed};

use crate::protocol::{failure, heard};
use crate::shell::Shell;
use crate::west::{PATIENCE, TOPIC, West, drained, stored, until};

fn fail_lookups_of(broker: &Broker, topic: &'static str) {
    broker.misbehave(move |command, _, honest| match command {
        Command::Lookup(asked) if asked.topic.ends_with(topic) => {
            failure(asked.request_id, ServerError::TopicNotFound)
        }
        _ => honest(),
    });
}

/// The broker pauses the connection after each message of more than 1,000 bytes.
fn throttle(broker: &Broker, pause: Duration) {
    broker.misbehave(move |_, message, honest| {
        honest().into_iter().chain((message.len() > 1_000).then_some(Deed::Pause(pause))).collect()
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_topic_fails_alone_in_replicate_and_in_check() {
    for name in ["", "#east"] {
        let (shell, broker) = (Shell::new(), Broker::start().await);
        shell.publish("bad");
        shell.publish("orders");
        fail_lookups_of(&broker, "bad");
        let route = format!("--from west --to {}?timeout=60{name} bad absent orders", broker.url());
        assert_eq!(shell.check(&route, 1, "failed"), ["name", "produce"]);
        let report = shell.json(&format!("replicate {route}"), 1);
        assert_eq!(
            [0, 1, 2].map(|at| report["topics"][at]["failed"].is_string()),
            [true, true, false]
        );
        assert_eq!(stored(&broker).len(), 5);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn follow_retries_asking_for_the_name_and_a_busy_topic_fails_alone() {
    let (shell, broker) = (Shell::new(), Broker::start().await);
    shell.publish("orders");
    shell.publish("payments");
    fail_lookups_of(&broker, "orders");
    let replicate = format!("replicate --from west --to {}?timeout=60 orders", broker.url());
    let mut following = shell.spawn(&format!("{replicate} --follow"));
    following.says("TopicNotFound");
    broker.behave();
    following.until(|| stored(&broker).len() == 5);
    assert!(!shell.run("why --region west", 0)[0].contains("TopicNotFound"));

    let topics = &shell.json(&format!("{replicate} payments"), 1)["topics"];
    assert!(topics[0]["failed"].as_str().unwrap().contains("already"), "{topics}");
    assert_eq!(topics[1]["published"], 5);
}

#[test]
fn follow_waits_for_a_directory_that_does_not_open_at_first() {
    let shell = Shell::new();
    shell.publish("orders");
    shell.run("replicate --from west --to east orders", 0);
    shell.publish("orders");
    let [metadata, away] = ["east/metadata.redb", "away"].map(|name| shell.0.path().join(name));
    std::fs::rename(&metadata, &away).unwrap();
    std::fs::remove_file(shell.0.path().join("east/metadata-mirror.redb")).unwrap();
    let mut following = shell.spawn("replicate --from west --to east orders --follow");
    following.says("metadata");
    assert!(shell.run("why --region west", 1)[0].contains("metadata"));
    std::fs::rename(away, metadata).unwrap();
    following.until(|| shell.0.path().join("east/socket").exists());
    following.until(|| shell.run("consume --region east orders", 0)[0].lines().count() == 10);
}

#[tokio::test]
async fn paused_connection_holds_up_neither_lookups_nor_other_topics() {
    let (slow, broker) = West::with_broker().await;
    throttle(&broker, 10 * PATIENCE);
    slow.publish(2, 2_000).await;
    let remote = slow.remote();
    let held = slow.start_to(remote.clone()).await;
    until(&held, || slow.acknowledged() == 1).await;
    let other = West::new(&format!("{TOPIC}-other"), broker.url()).await;
    other.publish(10, 50).await;
    let replicator = other.start_to(remote).await;
    drained(&replicator).await;
    assert_eq!((replicator.accounting().sessions, slow.acknowledged()), (1, 1));
}

#[tokio::test]
async fn slow_topic_leaves_a_shared_connection_within_its_session() {
    let (mut slow, broker) = West::with_broker().await;
    slow.options.connections = NonZeroU16::new(4).unwrap();
    let (remote, other) = (slow.remote(), West::new(&format!("{TOPIC}-other"), broker.url()).await);
    other.publish(1, 50).await;
    let neighbour = other.start_to(remote.clone()).await;
    drained(&neighbour).await;
    throttle(&broker, Duration::from_millis(500));
    slow.publish(10, 2_000).await;
    let replicator = slow.start_to(remote).await;
    until(&replicator, || heard::<wire::Connect>(&broker).len() == 3).await;

    throttle(&broker, 10 * PATIENCE);
    slow.publish(1, 2_000).await;
    drained(&replicator).await;
    other.publish(1, 50).await;
    drained(&neighbour).await;
    assert_eq!((replicator.accounting().sessions, stored(&broker)), (1, Vec::from_iter(0..11)));
}

#[tokio::test]
async fn request_behind_entries_waits_while_their_receipts_arrive() {
    let (mut slow, broker) = West::with_broker().await;
    (slow.options.connections, slow.east.request_timeout) =
        (NonZeroU16::MIN, Duration::from_secs(3));
    throttle(&broker, Duration::from_millis(100));
    slow.publish(60, 1_000).await;
    let remote = slow.remote();
    let replicator = slow.start_to(remote.clone()).await;
    until(&replicator, || slow.acknowledged() > 1).await;
    let mut other = West::new(&format!("{TOPIC}-other"), broker.url()).await;
    other.config.limits.open_timeout = Duration::from_secs(4);
    other.publish(1, 50).await;
    let queued = other.start_to(remote).await;
    drained(&queued).await;
    assert_eq!([replicator, queued].map(|one| one.accounting().sessions), [1, 1]);
}
