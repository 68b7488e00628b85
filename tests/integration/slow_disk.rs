//! A slow disk slows its writers down. It fails no write and changes no ensemble.

use std::sync::Arc;

use async_trait::async_trait;
use futures::future::join_all;
use georepl::Region;
use georepl_cursor::{ManagedCursor, ManagedLedger, ManagedLedgerConfig, StartAt};
use georepl_replicator::message::{MessageMetadata, compose};
use georepl_replicator::{
    EmbeddedRemote, EmbeddedTopic, EmbeddedTopicConfig, EmbeddedTopics, Replicator,
    ReplicatorConfig,
};
use georepl_storage::{
    BookieId, BookieTransport, ClientConfig, Disk, DurableBookies, DurableConfig, LedgerClient,
    LedgerId, LocalMetadataStore, MetadataStore,
};
use georepl_tests::throttle::SlowDisk;
use tempfile::TempDir;

/// Four bookies and their metadata on one slow disk.
struct Slow {
    client: LedgerClient,
    store: Arc<dyn MetadataStore>,
    _directory: TempDir,
}

impl Slow {
    async fn new(megabytes_per_second: u64) -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let disk: Arc<dyn Disk> =
            Arc::new(SlowDisk::new(directory.path(), megabytes_per_second * 1_000_000));
        let store = Arc::new(LocalMetadataStore::open(disk.clone()).await.expect("it opens"));
        let ids = ["b1", "b2", "b3", "b4"].map(BookieId::from);
        let (bookies, _) =
            DurableBookies::open(disk, ids, &*store, &DurableConfig::default()).await;
        let registry = bookies.registry();
        let client =
            LedgerClient::new(Arc::new(bookies), store.clone(), registry, ClientConfig::default());
        Self { client, store, _directory: directory }
    }

    async fn topic(&self, name: &str) -> EmbeddedTopic {
        let config = ManagedLedgerConfig::default();
        let ledger =
            ManagedLedger::open(name, self.client.clone(), self.store.clone(), config).await;
        let topic = EmbeddedTopic::open(ledger.expect("it opens"), EmbeddedTopicConfig::default());
        topic.await.expect("it opens")
    }

    /// Closes a topic, and checks that it has `ledgers` ledgers with one ensemble and all replicas.
    async fn assert_whole(&self, topic: &EmbeddedTopic, entries: usize, ledgers: usize) {
        let stored = georepl_tests::entries(topic.ledger()).await;
        topic.ledger().close().await.expect("it closes");
        let mut ids: Vec<LedgerId> = stored.iter().map(|entry| entry.position.ledger).collect();
        ids.dedup();
        assert_eq!((stored.len(), ids.len()), (entries, ledgers));
        for id in ids {
            assert_eq!(self.client.metadata(id).await.expect("it exists").ensembles().len(), 1);
        }
        assert_eq!(self.client.marked().await.expect("the store responds"), []);
    }
}

struct Single(EmbeddedTopic);

#[async_trait]
impl EmbeddedTopics for Single {
    async fn topic(&self, _: &str) -> Result<EmbeddedTopic, Arc<str>> {
        Ok(self.0.clone())
    }
}

async fn publish(topic: &EmbeddedTopic, entries: usize, bytes: usize) {
    let frame = compose(&MessageMetadata::default(), &vec![b'x'; bytes]);
    let frames = vec![frame; entries];
    for published in
        join_all(frames.chunks(500).map(|batch| topic.publish_batch(batch.to_vec()))).await
    {
        published.expect("no append fails");
    }
}

async fn replicate(megabytes_per_second: u64, entries: usize, bytes: usize) {
    let name = "persistent://public/default/orders";
    let (west, east) =
        (Region::builder().name("west").in_memory(), Slow::new(megabytes_per_second).await);
    let (source, copy) = (west.topic(name).await.expect("it opens"), east.topic(name).await);
    publish(&source, entries, bytes).await;
    let cursor = ManagedCursor::open(source.ledger(), "pulsar.repl.east", StartAt::Earliest).await;
    let remote = Arc::new(EmbeddedRemote::new(Arc::new(Single(copy.clone()))));
    let config = ReplicatorConfig::new("west", "east", name);
    let replicator = Replicator::builder(config)
        .build(cursor.expect("it opens"), remote)
        .await
        .expect("it is valid");
    replicator.start();
    replicator.drained().await.expect("it keeps running");
    assert_eq!(replicator.accounting().sessions, 1);
    east.assert_whole(&copy, entries, entries.div_ceil(50_000)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replication_slows_down_to_the_disk() {
    replicate(10, 2_000, 15_000).await;
}

/// One commit takes longer than the request timeout.
#[tokio::test(flavor = "multi_thread")]
async fn large_messages_fail_no_bookie() {
    replicate(5, 2, 5_000_000).await;
}

/// Together the topics queue much more than a request timeout of work.
#[tokio::test(flavor = "multi_thread")]
async fn burst_of_many_topics_fails_no_bookie() {
    let slow = Slow::new(10).await;
    let names: Vec<_> = (0..30).map(|n| format!("persistent://public/default/t{n}")).collect();
    let topics = join_all(names.iter().map(|name| slow.topic(name))).await;
    join_all(topics.iter().map(|topic| publish(topic, 70, 15_000))).await;
    join_all(topics.iter().map(|topic| slow.assert_whole(topic, 70, 1))).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/full soak"]
async fn large_backlog_is_replicated_at_10_25_and_60_megabytes_per_second() {
    for rate in [10, 25, 60] {
        replicate(rate, 100_000, 1_024).await;
    }
}

#[tokio::test]
async fn region_sees_the_progress_of_its_bookies() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let region = Region::open(directory.path().join("west")).await.expect("it is new");
    let topic = region.topic("persistent://public/default/orders").await.expect("it opens");
    publish(&topic, 1, 10).await;
    let ledger = georepl_tests::entries(topic.ledger()).await[0].position.ledger;
    let metadata = region.client().metadata(ledger).await.expect("it exists");
    let (transport, bookies) = (region.transport(), metadata.last_ensemble().1);
    assert!(bookies.iter().filter_map(|bookie| transport.since_last_add(bookie)).count() >= 2);
    assert!(bookies.iter().any(|bookie| transport.since_last_read(bookie).is_some()));
}
