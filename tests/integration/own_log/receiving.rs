//! Exactly once on a log that can only append.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use georepl::manager::{Options, Remote, Rules};
use georepl::replicator::conformance::{LogsFixture, check_logs};
use georepl::replicator::message::{MessageMetadata, compose};
use georepl::replicator::source::Logs;
use georepl::replicator::{EmbeddedTopics, Rate};
use georepl::{Admin, Manager, Message, Region};
use georepl_tests::log_cluster::{APPEND_MESSAGES_MAX, Defect, LogCluster, POISON};
use tokio::time::sleep;

use super::{Broker, TOPIC, eventually, numbers, replicated};

struct Fixture(LogCluster);

#[async_trait]
impl LogsFixture for Fixture {
    async fn lead(&self, node: usize) -> Arc<dyn Logs> {
        self.0.state().default_leader = node;
        Arc::new(self.0.node(node))
    }

    async fn delete(&self, topic: &str) {
        self.0.replace(topic, None);
    }

    fn unstorable(&self) -> Option<Message> {
        Some(Message::now(POISON))
    }
}

#[tokio::test(start_paused = true)]
async fn append_only_logs_pass_the_suite() {
    for (stores_until_poison, markers) in [(false, 0), (true, 0), (false, 1)] {
        let cluster = LogCluster::default();
        cluster.state().stores_until_poison = stores_until_poison;
        cluster.state().markers = markers;
        check_logs(&Fixture(cluster)).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn wrong_adapters_fail_the_check_of_their_rule() {
    for (defect, check) in [
        (Defect::LocalCheckpoints, "checkpoints_move_with_their_topic"),
        (Defect::CutsCheckpointNames, "each_name_has_its_own_checkpoint"),
        (Defect::KeepsCheckpoints, "checkpoints_are_deleted_with_their_topic"),
        (Defect::RefusesAsFailure, "unstorable_message_is_refused_alone"),
        (Defect::DropsPoison, "unstorable_message_is_refused_alone"),
        (Defect::HidesLimit, "backlog_is_stored_in_one_session"),
        (Defect::ReturnsEnd, "append_returns_the_last_index"),
    ] {
        let cluster = LogCluster::default();
        cluster.state().defect = Some(defect);
        let failures = check_logs(&Fixture(cluster)).await.expect_err(check);
        assert!(failures.checks.iter().any(|failed| failed.name == check), "{check}: {failures}");
    }
}

#[tokio::test(start_paused = true)]
async fn batch_costs_one_sync() {
    let (west, east) = replicated(1, Options::new()).await;
    let before = east.cluster.state().syncs;
    for number in 1..101 {
        west.publish(number..number + 1);
        west.drain().await;
        sleep(Duration::from_secs(1)).await;
    }
    assert_eq!(east.cluster.state().syncs - before, 100);
}

/// Local producers write much more than the source, before the crash and after it.
#[tokio::test(start_paused = true)]
async fn recovery_reads_a_bounded_part_of_the_log() {
    let (west, east) = replicated(100, Options::new()).await;
    let local = |east: &Broker| east.cluster.publish(TOPIC, vec![Message::default(); 50_000]);
    for _ in 0..3 {
        local(&east);
        sleep(Duration::from_secs(1)).await;
    }
    east.cluster.kill(0);
    west.manager.shutdown().await;
    east.cluster.state().messages_read = 0;

    let east = Broker::on("east", &east.cluster);
    east.manager.apply(Rules::new()).await.unwrap();
    local(&east);
    west.publish(100..110);
    west.send_to(east.as_remote(), Options::new()).await;
    west.drain().await;
    assert_eq!(east.copies(), numbers(0..110));
    let read = east.cluster.state().messages_read;
    assert!(read < 1_000, "it has read {read} messages");
}

#[tokio::test(start_paused = true)]
async fn retention_may_delete_every_copy_after_a_crash() {
    let (west, east) = replicated(100, Options::new()).await;
    east.cluster.kill(0);
    west.manager.shutdown().await;
    let east = Broker::on("east", &east.cluster);
    assert_eq!(east.manager.retain_from(TOPIC).await, Ok(0), "no rules are applied");
    east.manager.apply(Rules::new()).await.unwrap();
    assert_eq!(east.manager.retain_from(TOPIC).await, Ok(100));
    east.cluster.state().topic(TOPIC).content.start = 100;
    west.publish(100..110);
    west.send_to(east.as_remote(), Options::new()).await;
    west.drain().await;
    assert_eq!(east.copies(), numbers(0..110));
}

#[tokio::test(start_paused = true)]
async fn copies_name_their_index_at_the_source() {
    let (west, east) = (Broker::new("west"), Broker::new("east"));
    east.publish(0..3);
    west.publish(0..2);
    west.send_to(east.as_remote(), Options::new()).await;
    west.drain().await;
    let index = |message: &Message| message.source_position().map(|position| position.entry.get());
    let indexes = Vec::from_iter(east.cluster.content(TOPIC).messages.iter().map(index));
    assert_eq!(indexes, [None, None, None, Some(0), Some(1)]);
}

/// The broker has not called `release_topic`, and the restore keeps the newer checkpoint.
#[tokio::test(start_paused = true)]
async fn open_session_appends_nothing_after_a_loss() {
    let (west, east) = replicated(100, Options::new()).await;
    {
        let mut state = east.cluster.state();
        state.topic(TOPIC).content.messages.truncate(60);
    }
    east.publish(0..50);
    west.publish(100..110);
    west.wait_for("remote-behind").await;
    assert_eq!(east.copies(), numbers(0..60));
    let admin = Admin::new(west.manager.clone());
    assert_eq!(admin.resend("east", &[], georepl::admin::Mode::Force).await.unwrap().backlog, 40);
    west.drain().await;
    assert_eq!(east.copies(), numbers(0..110));
}

#[tokio::test(start_paused = true)]
async fn retention_does_not_hide_a_restore_without_the_checkpoint() {
    let (west, east) = replicated(100, Options::new()).await;
    west.manager.shutdown().await;
    sleep(Duration::from_secs(1)).await;
    east.cluster.state().topic(TOPIC).content.messages.truncate(60);
    east.publish(0..50);
    east.manager.apply(Rules::new()).await.unwrap();
    let first = east.manager.retain_from(TOPIC).await.unwrap();
    east.cluster.state().topic(TOPIC).content.start = first;
    west.send_to(east.as_remote(), Options::new()).await;
    let admin = Admin::new(west.manager.clone());
    assert!(!admin.status(&[]).await.unwrap().healthy, "status waits for the handshake");
    assert_eq!(admin.resend("east", &[], georepl::admin::Mode::Force).await.unwrap().backlog, 40);
}

/// A batch of Pulsar's format, whose messages have these payloads.
fn batch(payloads: &[String]) -> georepl::Bytes {
    let mut body = Vec::new();
    for payload in payloads {
        body.extend([0, 0, 0, 2, 0x18, payload.len() as u8]);
        body.extend(payload.as_bytes());
    }
    let count = Some(payloads.len() as i32);
    compose(&MessageMetadata { num_messages_in_batch: count, ..Default::default() }, &body)
}

#[tokio::test(start_paused = true)]
async fn batched_entries_of_a_region_survive_torn_appends_and_pass_verify() {
    let (west, east) = (Arc::new(Region::builder().name("west").in_memory()), Broker::new("east"));
    let topic = west.topic(TOPIC).await.unwrap();
    let large = 30 + 3 * APPEND_MESSAGES_MAX as u64;
    for range in [0..10, 10..30, 30..large, large..large + 5] {
        topic.publish(batch(&numbers(range))).await.unwrap();
    }
    east.cluster.state().torn_appends = vec![3, 0, 25, 2, 9, 4];
    let manager = Manager::new(west);
    let replication = manager.start(TOPIC, &east.as_remote(), Options::new()).unwrap();
    replication.drained().await.unwrap();
    assert_eq!(east.copies(), numbers(0..large + 5));

    let (admin, reader) = (Admin::new(manager), east.manager.log_remote().unwrap());
    let report = admin.verify(TOPIC, "east", &*reader, || {}).await.unwrap();
    assert_eq!((report.matched, report.different), (4, 0), "{report:?}");
    east.cluster.state().topic(TOPIC).content.messages[12].payload = "changed".into();
    let report = admin.verify(TOPIC, "east", &*reader, || {}).await.unwrap();
    assert_eq!((report.matched, report.different), (3, 1), "{report:?}");
}

#[tokio::test(start_paused = true)]
async fn verify_compares_the_messages_that_a_region_has_forwarded() {
    let [west, hub] =
        ["west", "hub"].map(|name| Arc::new(Region::builder().name(name).in_memory()));
    let (east, first, second) =
        (Broker::new("east"), Manager::new(west.clone()), Manager::new(hub.clone()));
    let to_hub = georepl::manager::Remote::region(hub.clone());
    west.topic(TOPIC).await.unwrap().publish(Message::now("west").encode("p", 0)).await.unwrap();
    first.start(TOPIC, &to_hub, Options::new()).unwrap().drained().await.unwrap();
    hub.topic(TOPIC).await.unwrap().publish(Message::now("hub").encode("p", 0)).await.unwrap();
    second
        .start(TOPIC, &east.as_remote(), Options::new().forward())
        .unwrap()
        .drained()
        .await
        .unwrap();

    let (admin, reader) = (Admin::new(second), east.manager.log_remote().unwrap());
    let report = admin.verify(TOPIC, "east", &*reader, || {}).await.unwrap();
    assert_eq!((report.matched, report.faults()), (2, 0), "{report:?}");
    east.cluster.state().topic(TOPIC).content.messages[0].payload = "changed".into();
    let report = admin.verify(TOPIC, "east", &*reader, || {}).await.unwrap();
    assert_eq!((report.matched, report.different), (1, 1), "{report:?}");
}

#[tokio::test(start_paused = true)]
async fn two_clusters_share_a_topic_through_a_crash() {
    let (west, north, east) = (Broker::new("west"), Broker::new("north"), Broker::new("east"));
    let slow = Options::new().rate(Rate::UNLIMITED.messages(100));
    for source in [&west, &north] {
        source.publish(0..1_000);
        source.send_to(east.as_remote(), slow).await;
    }
    assert!(eventually(|| east.copies().len() > 300).await);
    east.cluster.kill(0);
    let east = Broker::on("east", &east.cluster);
    for source in [&west, &north] {
        source.send_to(Remote::new("east", east.manager.log_remote().unwrap()), slow).await;
        source.drain().await;
        assert_eq!(east.cluster.payloads(TOPIC, Some(source.manager.name())), numbers(0..1_000));
    }
}

#[tokio::test(start_paused = true)]
async fn full_disk_does_not_stop_retention() {
    let (west, east) = replicated(10, Options::new()).await;
    east.manager.apply(Rules::new()).await.unwrap();
    assert_eq!(east.manager.retain_from(TOPIC).await, Ok(10));
    west.publish(10..20);
    west.drain().await;
    east.cluster.state().is_full = true;
    assert_eq!(east.manager.retain_from(TOPIC).await, Ok(10));
}
