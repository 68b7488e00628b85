//! The source of these tests: a region with one topic, whose messages have numbers.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::OptionFuture;
use georepl::Region;
use georepl::cursor::{ManagedCursor, StartAt};
use georepl::replicator::message::{Frame, MessageMetadata, compose};
use georepl::replicator::pulsar::{
    EmbeddedSchemas, PulsarConfig, PulsarOptions, PulsarRemote, Schema,
};
use georepl::replicator::{
    Backoff, EmbeddedTopic, EmbeddedTopics, Reason, Replicator, ReplicatorConfig,
};
use georepl_tests::broker::Broker;

pub(crate) const TOPIC: &str = "persistent://public/default/orders";
/// Nothing that works takes so long, on however busy a machine.
pub(crate) const PATIENCE: Duration = Duration::from_secs(180);

pub(crate) struct West {
    pub(crate) region: Region,
    pub(crate) topic: EmbeddedTopic,
    pub(crate) cursor: Arc<ManagedCursor>,
    pub(crate) config: ReplicatorConfig,
    pub(crate) east: PulsarConfig,
    pub(crate) options: PulsarOptions,
    pub(crate) published: AtomicU64,
}

impl West {
    pub(crate) async fn new(topic: &str, url: &str) -> Self {
        Self::of(Region::builder().name("west").in_memory(), topic, url).await
    }

    pub(crate) async fn with_broker() -> (Self, Broker) {
        let broker = Broker::start().await;
        (Self::new(TOPIC, broker.url()).await, broker)
    }

    pub(crate) async fn of(region: Region, name: &str, url: &str) -> Self {
        let topic = region.topic(name).await.unwrap();
        let cursor = ManagedCursor::open(topic.ledger(), "pulsar.repl.east", StartAt::Earliest);
        let cursor = cursor.await.unwrap();
        let mut config = ReplicatorConfig::new(region.name().clone(), "east", name);
        let quick =
            Backoff { first: Duration::from_millis(10), longest: Duration::from_millis(300) };
        (config.limits.open_backoff, config.limits.refused_backoff) = (quick, quick);
        (config.limits.open_timeout, config.limits.receipt_timeout) = (PATIENCE / 3, PATIENCE);
        let east = PulsarConfig {
            cluster: Some("east".into()),
            schemas: Some(Arc::new(EmbeddedSchemas::new(region.store()))),
            // What the tests count must not depend on how busy the machine is.
            request_timeout: PATIENCE / 6,
            read_back_timeout: PATIENCE,
            ..PulsarConfig::new(url)
        };
        Self {
            region,
            topic,
            cursor,
            config,
            east,
            options: PulsarOptions::default(),
            published: AtomicU64::new(0),
        }
    }

    /// A running replicator that knows nothing but the cursor, as in a new process.
    pub(crate) async fn start(&self) -> Replicator {
        self.start_to(self.remote()).await
    }

    pub(crate) fn remote(&self) -> Arc<PulsarRemote> {
        Arc::new(PulsarRemote::with_options(self.east.clone(), self.options.clone()).unwrap())
    }

    pub(crate) async fn start_to(&self, remote: Arc<PulsarRemote>) -> Replicator {
        let replicator =
            Replicator::builder(self.config.clone()).build(self.cursor.clone(), remote).await;
        replicator.inspect(Replicator::start).unwrap()
    }

    /// Publishes so many more messages, with payloads of this size.
    pub(crate) async fn publish(&self, count: u64, bytes: usize) {
        self.publish_with(count, bytes, None).await;
    }

    pub(crate) async fn publish_with(&self, count: u64, bytes: usize, schema: Option<&Schema>) {
        let version = OptionFuture::from(schema.map(|schema| self.register(schema))).await;
        self.publish_sizes(&vec![bytes; count as usize], version).await;
    }

    /// Publishes in one batch, which is read and sent as one.
    pub(crate) async fn publish_sizes(&self, sizes: &[usize], schema_version: Option<Bytes>) {
        let first = self.published.fetch_add(sizes.len() as u64, Ordering::Relaxed);
        let frames = (first..)
            .zip(sizes)
            .map(|(number, bytes)| message(number, *bytes, schema_version.clone()));
        self.topic.publish_batch(frames.collect()).await.unwrap();
    }

    pub(crate) async fn register(&self, schema: &Schema) -> Bytes {
        EmbeddedSchemas::new(self.region.store())
            .register(&self.config.topic, schema)
            .await
            .unwrap()
    }

    /// Puts entries into the topic as another broker has stored them.
    pub(crate) async fn store(&self, entries: &[Bytes]) {
        for entry in entries {
            self.topic.ledger().append(entry.clone()).await.unwrap();
        }
    }

    pub(crate) fn all(&self) -> std::ops::Range<u64> {
        0..self.published.load(Ordering::Relaxed)
    }

    pub(crate) fn acknowledged(&self) -> u64 {
        self.cursor.mark_delete_offset().get()
    }
}

/// A message for one cluster only.
pub(crate) fn restricted(number: u64, cluster: &str) -> Bytes {
    let replicate_to = vec![cluster.into()];
    compose(
        &MessageMetadata { replicate_to, ..metadata(&message(number, 50, None)) },
        format!("m-{number}-").as_bytes(),
    )
}

pub(crate) fn message(number: u64, bytes: usize, schema_version: Option<Bytes>) -> Bytes {
    let mut payload = format!("m-{number}-").into_bytes();
    payload.resize(bytes, b'x');
    let metadata = MessageMetadata { sequence_id: number, schema_version, ..Default::default() };
    compose(&MessageMetadata { producer_name: "p".into(), ..metadata }, &payload)
}

/// A schema of JSON records with one field.
pub(crate) fn schema(field: &str) -> Schema {
    let data =
        format!(r#"{{"type":"record","name":"R","fields":[{{"name":"{field}","type":"long"}}]}}"#);
    Schema { name: "r".into(), data: data.into(), kind: 2, properties: Vec::new() }
}

pub(crate) fn metadata(entry: &Bytes) -> MessageMetadata {
    Frame::parse(entry.clone()).unwrap().metadata().unwrap()
}

/// The numbers of the messages that a broker has stored.
pub(crate) fn stored(broker: &Broker) -> Vec<u64> {
    let state = broker.state();
    state.topics.get(TOPIC).into_iter().flatten().map(|entry| metadata(entry).sequence_id).collect()
}

pub(crate) async fn drained(replicator: &Replicator) {
    let drained = tokio::time::timeout(PATIENCE, replicator.drained()).await;
    drained.unwrap_or_else(|_| panic!("{}", replicator.why())).unwrap();
}

/// Waits for what nobody announces. Meanwhile the replicator always has a reason.
pub(crate) async fn until(replicator: &Replicator, mut condition: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !condition() {
        let why = replicator.why();
        assert!(begun.elapsed() < PATIENCE && why.reason != Reason::Unexplained, "{why}");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

/// Waits until `why` has these words, or one of several between `|`, whose cause has just come about. `GEOREPL_WHY_MS`
/// limits that, on a machine with nothing else to do.
pub(crate) async fn names(replicator: &Replicator, words: &str) {
    let begun = Instant::now();
    until(replicator, || words.split('|').any(|one| replicator.why().to_string().contains(one)))
        .await;
    let taken = begun.elapsed().as_millis();
    println!("why named {words:?} after {taken} ms");
    if let Ok(limit) = std::env::var("GEOREPL_WHY_MS") {
        assert!(taken <= limit.parse().unwrap(), "{words:?} after {taken} ms");
    }
}
