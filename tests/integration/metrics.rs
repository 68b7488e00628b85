//! What a recorder sees. The clock is paused, so an hour costs nothing.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use georepl::cursor::{ManagedCursor, StartAt};
use georepl::manager::{Remote, Rule, Rules};
use georepl::replicator::message::Message;
use georepl::replicator::metrics::{Metrics, ReplicationMetrics, ReplicationState};
use georepl::replicator::{
    EmbeddedRemote, EmbeddedTopic, EmbeddedTopicConfig, EmbeddedTopics, FaultyRemote, MemoryBudget,
    ReleaseOrder, RemoteFaults, Replicator, ReplicatorConfig,
};
use georepl::{Admin, Manager, Region};
use georepl_tests::entries;
use georepl_tests::recorder::Recorder;
use metrics::set_default_local_recorder;
use parking_lot::Mutex;
use tokio::time::sleep;

const ORDERS: &str = "persistent://public/default/orders";
const CURSOR: &str = "pulsar.repl.east";
const HOUR: Duration = Duration::from_secs(3_600);
/// Longer than the interval at which gauges are refreshed.
const TICK: Duration = Duration::from_secs(6);

struct West {
    config: ReplicatorConfig,
    region: Region,
    topic: EmbeddedTopic,
    faults: RemoteFaults,
    remote: Arc<FaultyRemote<EmbeddedRemote>>,
    /// How far the timestamps of new entries lie in the past.
    backdated: Arc<Mutex<Duration>>,
}

impl West {
    async fn new() -> Self {
        let backdated = Arc::new(Mutex::new(Duration::ZERO));
        let by = backdated.clone();
        let clock = Arc::new(move || SystemTime::now() - *by.lock());
        let topics = EmbeddedTopicConfig { clock, ..EmbeddedTopicConfig::default() };
        let region = Region::builder().name("west").topics(topics).in_memory();
        let topic = region.topic(ORDERS).await.expect("it opens");
        let east = EmbeddedRemote::new(Arc::new(Region::builder().name("east").in_memory()));
        let faults = RemoteFaults::new();
        let remote = Arc::new(FaultyRemote::new(east, faults.clone()));
        let config = ReplicatorConfig::new("west", "east", ORDERS);
        Self { config, region, topic, faults, remote, backdated }
    }

    async fn cursor(&self) -> Arc<ManagedCursor> {
        ManagedCursor::open(self.topic.ledger(), CURSOR, StartAt::Earliest).await.expect("it opens")
    }

    async fn start(&self, metrics: Option<&ReplicationMetrics>) -> Replicator {
        let mut builder = Replicator::builder(self.config.clone());
        if let Some(metrics) = metrics {
            builder = builder.metrics(metrics.clone());
        }
        let replicator = builder.build(self.cursor().await, self.remote.clone()).await;
        replicator.inspect(Replicator::start).expect("it starts")
    }

    async fn publish(&self, count: usize, bytes: usize) {
        let frames = vec![Message::now(vec![0; bytes]).encode("test", 0); count];
        self.topic.publish_batch(frames).await.expect("it is stored");
    }

    async fn stored_bytes(&self, from: usize) -> f64 {
        let entries = entries(self.topic.ledger()).await;
        entries[from..].iter().map(|entry| entry.payload.len() as f64).sum()
    }
}

fn value(recorder: &Recorder, name: &str, label: &str) -> f64 {
    let key = format!("georepl_replication_{name} local=west remote=east topic={ORDERS} {label}");
    recorder.value(key.trim_end()).unwrap_or_else(|| panic!("{key} in {:#?}", recorder.keys()))
}

/// The wall clock still runs, so an age may include the time that a busy machine needs for the test.
#[track_caller]
fn assert_age(seconds: f64, expected: Duration) {
    let range = expected.as_secs_f64() - 6.0..expected.as_secs_f64() + 300.0;
    assert!(range.contains(&seconds), "{seconds} is not in {range:?}");
}

#[tokio::test(start_paused = true)]
async fn stopped_replicator_reports_its_exact_backlog_without_being_asked() {
    let recorder = Recorder::default();
    let _installed = set_default_local_recorder(&recorder);
    let west = West::new().await;
    let replicator = west.start(None).await;
    // The ledger's average entry size says nothing about the backlog.
    west.publish(300, 1).await;
    replicator.drained().await.unwrap();
    replicator.shutdown(HOUR).await;
    west.publish(500, 1_000).await;
    sleep(HOUR).await;
    assert_eq!(value(&recorder, "backlog", ""), 500.0);
    assert_eq!(value(&recorder, "backlog_bytes", ""), west.stored_bytes(300).await);
    assert_age(value(&recorder, "oldest_age_seconds", ""), HOUR - TICK);
    assert_eq!(value(&recorder, "state", "state=stopped"), 1.0);

    replicator.start();
    sleep(TICK).await;
    for gauge in ["backlog", "backlog_bytes", "oldest_age_seconds", "in_flight_bytes"] {
        assert_eq!(value(&recorder, gauge, ""), 0.0, "{gauge}");
    }
    assert_eq!(value(&recorder, "state", "state=stopped"), 0.0);
    assert_eq!(value(&recorder, "state", "state=replicating"), 1.0);
    assert_eq!(value(&recorder, "wait_reason", "reason=waiting-for-entries"), 1.0);
    assert_eq!(value(&recorder, "connected", ""), 1.0);
}

#[tokio::test(start_paused = true)]
async fn backlog_is_seen_by_asking_when_no_turn_reports_it() {
    let recorder = Recorder::default();
    let _installed = set_default_local_recorder(&recorder);
    let west = West::new().await;
    let replicator = west.start(None).await;
    replicator.shutdown(HOUR).await;
    west.publish(12, 1).await;
    assert_eq!(replicator.stats().replication_backlog, 12);
    assert_eq!(value(&recorder, "backlog", ""), 12.0);
}

#[tokio::test(start_paused = true)]
async fn age_includes_the_time_before_the_start_while_the_remote_is_down() {
    let west = West::new().await;
    *west.backdated.lock() = 5 * HOUR;
    west.publish(3, 10).await;
    west.faults.fail_opens(u32::MAX);
    let replicator = west.start(None).await;
    // The first call starts the read that later calls use.
    replicator.stats();
    sleep(TICK).await;
    assert_age(replicator.stats().replication_delay_in_seconds as f64, 5 * HOUR);
    let backlog = replicator.backlog().await;
    assert_eq!((backlog.entries, backlog.bytes as f64), (3, west.stored_bytes(0).await));
    assert_age(backlog.oldest_age.as_secs_f64(), 5 * HOUR);
    assert_eq!(ReplicationState::of(&replicator.why()), ReplicationState::Retrying);
}

#[tokio::test(start_paused = true)]
async fn steady_lag_is_reported_as_the_lag_and_not_as_its_duration() {
    let recorder = Recorder::default();
    let _installed = set_default_local_recorder(&recorder);
    let mut west = West::new().await;
    west.config.limits.entries_per_second = NonZeroU32::new(1);
    let replicator = west.start(None).await;
    let lag = Duration::from_secs(20);
    west.publish(20, 10).await;
    for _ in 0..1_200 {
        west.publish(1, 10).await;
        sleep(Duration::from_secs(1)).await;
        assert!(replicator.stats().replication_backlog > 10);
    }
    assert_age(replicator.stats().replication_delay_in_seconds as f64, lag);
    assert_age(value(&recorder, "oldest_age_seconds", ""), lag);
    assert!(value(&recorder, "in_flight_bytes", "") > 0.0);
    let lags = recorder.samples("georepl_replication_lag_seconds local=west remote=east");
    assert!(lags.len() > 500, "{lags:?}");
    lags[30..].iter().for_each(|seconds| assert_age(*seconds, lag));
}

#[tokio::test(start_paused = true)]
async fn send_latency_is_the_time_until_the_receipt() {
    let recorder = Recorder::default();
    let _installed = set_default_local_recorder(&recorder);
    let west = West::new().await;
    let replicator = west.start(None).await;
    sleep(TICK).await;
    for seconds in [3, 7] {
        west.faults.hold_receipts();
        west.publish(2, 10).await;
        sleep(Duration::from_secs(seconds)).await;
        west.faults.release_receipts(ReleaseOrder::Given);
        replicator.drained().await.unwrap();
    }
    let key = "georepl_replication_send_latency_seconds local=west remote=east";
    assert_eq!(recorder.samples(key), [3.0, 7.0]);
}

#[tokio::test(start_paused = true)]
async fn counters_go_on_when_another_replicator_takes_over() {
    let recorder = Recorder::default();
    let _installed = set_default_local_recorder(&recorder);
    let west = West::new().await;
    for count in [5, 2] {
        let replicator = west.start(None).await;
        west.publish(count, 10).await;
        replicator.drained().await.unwrap();
        west.faults.cut_link();
        sleep(TICK).await;
        replicator.shutdown(HOUR).await;
    }
    assert_eq!(value(&recorder, "published_total", ""), 7.0);
    assert_eq!(value(&recorder, "published_bytes_total", ""), west.stored_bytes(0).await);
    assert_eq!(value(&recorder, "reconnects_total", ""), 2.0);
    assert_eq!(value(&recorder, "connect_attempts_total", ""), 4.0);
}

#[tokio::test(start_paused = true)]
async fn expiry_budget_and_idleness_are_reported() {
    let recorder = Recorder::default();
    let _installed = set_default_local_recorder(&recorder);
    let (west, metrics, budget) = (West::new().await, Metrics::new(), MemoryBudget::new(1 << 20));
    metrics.watch_budget("west", budget.clone());
    *west.backdated.lock() = 2 * HOUR;
    west.publish(3, 10).await;
    *west.backdated.lock() = Duration::ZERO;
    west.publish(2, 5_000).await;
    west.faults.hold_receipts();
    let builder = Replicator::builder(west.config.clone())
        .metrics(metrics.replication("west", "east", ORDERS))
        .memory(budget.share())
        .message_ttl(HOUR)
        .idle_timeout(TICK);
    let replicator = builder.build(west.cursor().await, west.remote.clone()).await.unwrap();
    replicator.start();
    sleep(TICK).await;
    let bytes = |name| recorder.value(&format!("georepl_memory_budget_{name}_bytes local=west"));
    assert_eq!(value(&recorder, "expired_total", ""), 3.0);
    assert_eq!(bytes("limit"), Some(1_048_576.0));
    assert!(bytes("used") > Some(10_000.0), "{:?}", bytes("used"));

    west.faults.release_receipts(ReleaseOrder::Given);
    replicator.idle().await;
    metrics.refresh().await;
    assert_eq!(bytes("used"), Some(0.0));
    assert_eq!(value(&recorder, "state", "state=idle"), 1.0);
    assert_eq!(value(&recorder, "wait_reason", "reason=idle"), 1.0);
    assert_eq!(value(&recorder, "connected", ""), 0.0);
}

#[tokio::test(start_paused = true)]
async fn backlog_follows_the_cursor_without_a_replicator() {
    let recorder = Recorder::default();
    let _installed = set_default_local_recorder(&recorder);
    let (west, metrics) = (West::new().await, Metrics::new());
    let replication = metrics.replication("west", "east", ORDERS);
    replication.watch_cursor(west.topic.ledger(), CURSOR);
    let replicator = west.start(Some(&replication)).await;
    west.publish(4, 1).await;
    replicator.drained().await.unwrap();
    replicator.shutdown(HOUR).await;
    west.cursor().await.close().await.unwrap();
    replication.set_state(ReplicationState::Paused, "paused");
    drop(replicator);
    *west.backdated.lock() = HOUR;
    west.publish(2, 100).await;
    *west.backdated.lock() = Duration::ZERO;
    west.publish(3, 900).await;
    let gauges = async || {
        metrics.refresh().await;
        ["backlog", "backlog_bytes", "oldest_age_seconds"].map(|name| value(&recorder, name, ""))
    };
    let [backlog, bytes, age] = gauges().await;
    assert_eq!((backlog, bytes), (5.0, west.stored_bytes(4).await));
    assert_age(age, HOUR);
    assert_eq!(value(&recorder, "state", "state=paused"), 1.0);

    drop(replication);
    let cursor = west.cursor().await;
    cursor.skip(2).await.unwrap();
    cursor.close().await.unwrap();
    let [backlog, bytes, age] = gauges().await;
    assert_eq!((backlog, bytes), (3.0, west.stored_bytes(6).await));
    assert_age(age, Duration::ZERO);
    assert_eq!(value(&recorder, "state", "state=stopped"), 1.0);

    ManagedCursor::remove(west.topic.ledger(), CURSOR).await.unwrap();
    assert_eq!(gauges().await, [0.0; 3]);
    assert_eq!(value(&recorder, "state", "state=stopped"), 0.0);
}

#[tokio::test(start_paused = true)]
async fn manager_reports_idle_paused_and_stopped_replications() {
    let recorder = Recorder::default();
    let _installed = set_default_local_recorder(&recorder);
    let [west, east] = ["west", "east"].map(|it| Arc::new(Region::builder().name(it).in_memory()));
    let (topic, manager) = (west.topic(ORDERS).await.unwrap(), Manager::new(west.clone()));
    let rules = Rules::new().remote(Remote::region(east));
    manager.apply(rules.clone().rule(Rule::new("*").to("east"))).await.unwrap();
    let publish = async |count| {
        topic.publish_batch(vec![Message::now("x").encode("test", 0); count]).await.unwrap();
        sleep(HOUR).await;
    };
    let reported = |state: &str| {
        (value(&recorder, "state", &format!("state={state}")), value(&recorder, "backlog", ""))
    };
    publish(3).await;
    assert_eq!(reported("idle"), (1.0, 0.0));
    let limit = recorder.value("georepl_memory_budget_limit_bytes local=west");
    assert_eq!(limit, Some(MemoryBudget::DEFAULT_BYTES as f64));

    Admin::new(manager.clone()).pause(ORDERS, "east").await.unwrap();
    publish(500).await;
    assert_eq!(reported("paused"), (1.0, 500.0));
    assert_age(value(&recorder, "oldest_age_seconds", ""), HOUR - TICK);

    manager.apply(rules).await.unwrap();
    publish(7).await;
    assert_eq!(reported("paused"), (1.0, 507.0));
    assert_age(value(&recorder, "oldest_age_seconds", ""), 2 * HOUR - TICK);

    Admin::new(manager.clone()).resume(ORDERS, "east").await.unwrap();
    publish(1).await;
    assert_eq!(reported("blocked"), (1.0, 508.0));
}

#[tokio::test(start_paused = true)]
async fn replications_over_the_topic_limit_share_one_label() {
    let recorder = Recorder::default();
    let _installed = set_default_local_recorder(&recorder);
    let (west, metrics) = (West::new().await, Metrics::with_topic_limit(2));
    for number in 1..=6 {
        let name = format!("{ORDERS}-{number}");
        let topic = west.region.topic(&name).await.unwrap();
        ManagedCursor::open(topic.ledger(), CURSOR, StartAt::Earliest).await.unwrap();
        *west.backdated.lock() = number * HOUR;
        topic.publish_batch(vec![Message::now("x").encode("test", 0); 10]).await.unwrap();
        metrics.replication("west", "east", &name).watch_cursor(topic.ledger(), CURSOR);
    }
    metrics.refresh().await;
    let mut keys = recorder.keys();
    keys.retain(|key| key.starts_with("georepl_replication_backlog "));
    let backlogs: Vec<_> = keys.iter().filter_map(|key| recorder.value(key)).collect();
    assert_eq!(backlogs, [40.0, 10.0, 10.0], "{keys:?}");
    let other = |name: &str, label: &str| {
        let key = format!("georepl_replication_{name} local=west remote=east topic=_other{label}");
        recorder.value(&key).unwrap()
    };
    assert_age(other("oldest_age_seconds", ""), 6 * HOUR);
    assert_eq!(other("state", " state=stopped"), 4.0);
}

#[tokio::test(start_paused = true)]
async fn storage_and_cursors_are_counted_and_every_metric_is_documented() {
    let recorder = Recorder::default();
    let _installed = set_default_local_recorder(&recorder);
    let west = West::new().await;
    let total = |name: &str| recorder.value(&format!("georepl_{name}_total")).unwrap();
    west.publish(9, 100).await;
    assert_eq!(total("storage_appended_entries"), 9.0);
    assert_eq!(total("storage_ledgers_created"), 1.0);
    let ledger = west.topic.ledger().last_confirmed().unwrap();
    let reader = west.region.client().open(ledger.ledger, &west.region.ledgers().password).await;
    west.topic.ledger().close().await.unwrap();
    let read = reader.unwrap().read(georepl::storage::EntryId(0), ledger.entry).await.unwrap();
    let bytes: f64 = read.iter().map(|entry| entry.payload.len() as f64).sum();
    assert_eq!((total("storage_read_entries"), total("storage_read_bytes")), (9.0, bytes));
    assert_eq!(total("storage_appended_bytes"), bytes);

    let west = West::new().await;
    let replicator = west.start(None).await;
    sleep(TICK).await;
    drop(replicator);
    assert!(total("cursor_persists") > 0.0 && total("cursor_persist_failures") == 0.0);
    for name in ["storage_append", "storage_read", "cursor_persist"] {
        assert!(!recorder.samples(&format!("georepl_{name}_latency_seconds")).is_empty(), "{name}");
    }
    let reference = include_str!("../../docs/reference/metrics.md");
    for key in recorder.keys() {
        let name = key.split(' ').next().unwrap();
        assert!(reference.contains(&format!("`{name}`")), "{name} is not documented");
    }
}
