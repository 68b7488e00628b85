//! Whole replicators between plain logs, on a paused clock.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use georepl::Region;
use georepl::cursor::{ManagedCursor, StartAt};
use georepl::replicator::message::{Message, MessageMetadata, compose};
use georepl::replicator::source::{LogCursor, LogSource};
use georepl::replicator::{
    EmbeddedRemote, EmbeddedTopics, LogRemote, Poison, Reason, RemoteProducer, Replicator,
    ReplicatorConfig,
};
use georepl_tests::altered_source::{AlteredSource, Change};
use georepl_tests::memory_log::MemoryLog;
use georepl_tests::{entries, seed};
use tokio::time::{sleep, timeout};

const ORDERS: &str = "persistent://public/default/orders";
const HOUR: Duration = Duration::from_secs(3_600);

#[derive(Default)]
struct Pair {
    west: Arc<MemoryLog>,
    east: Arc<MemoryLog>,
    poison: Poison,
}

impl Pair {
    fn publish(&self, numbers: Range<u64>) {
        self.west.publish(numbers.map(|number| Message::new(number.to_string(), 1)).collect());
    }

    async fn cursor(&self) -> Arc<LogCursor> {
        LogCursor::open(self.west.clone(), "east", StartAt::Earliest).await.expect("it opens")
    }

    /// A replicator that knows only what both logs have stored.
    async fn start(&self) -> (Arc<LogCursor>, Replicator) {
        let cursor = self.cursor().await;
        let remote = Arc::new(LogRemote::new(self.east.clone()));
        (cursor.clone(), start(["west", "east"], self.poison, cursor, remote).await)
    }

    fn replicated(&self) -> Vec<u64> {
        let number = |it: &Message| String::from_utf8_lossy(&it.payload).parse().expect("a number");
        self.east.state().messages.iter().map(number).collect()
    }
}

async fn start(
    [local, remote_name]: [&str; 2],
    poison: Poison,
    source: Arc<dyn LogSource>,
    remote: Arc<dyn RemoteProducer>,
) -> Replicator {
    let config = ReplicatorConfig { poison, ..ReplicatorConfig::new(local, remote_name, ORDERS) };
    let replicator = Replicator::builder(config).build(source, remote).await;
    replicator.inspect(Replicator::start).expect("it starts")
}

async fn drained(replicator: &Replicator) {
    let drained = timeout(HOUR, replicator.drained()).await;
    drained.unwrap_or_else(|_| panic!("{}", replicator.why())).expect("it runs");
}

async fn stalled(replicator: &Replicator) -> Reason {
    sleep(HOUR).await;
    replicator.why().reason
}

#[tokio::test(start_paused = true)]
async fn failed_writes_on_both_sides_lose_and_repeat_nothing() {
    let (pair, mut rng) = (Pair::default(), fastrand::Rng::with_seed(seed()));
    for round in 0..40 {
        let (cursor, replicator) = pair.start().await;
        for log in [&pair.west, &pair.east] {
            log.state().failing_writes = (0..rng.usize(..3)).map(|_| rng.bool()).collect();
        }
        for batch in round * 4..round * 4 + 4 {
            pair.publish(batch * 5..batch * 5 + 5);
            sleep(Duration::from_millis(rng.u64(..200))).await;
            pair.east.state().failing_writes.extend(rng.bool().then(|| rng.bool()));
        }
        replicator.shutdown(Duration::ZERO).await;
        // The checkpoint may stay behind, as after a crash.
        let _ = cursor.close().await;
        pair.west.state().failing_writes.clear();
    }
    drained(&pair.start().await.1).await;
    assert_eq!(pair.replicated(), (0..800).collect::<Vec<_>>());
}

#[tokio::test(start_paused = true)]
async fn acknowledgements_are_persisted_after_a_failure_and_only_then_release_the_log() {
    let pair = Pair::default();
    let (cursor, replicator) = pair.start().await;
    pair.west.state().failing_writes = vec![false; 3];
    pair.publish(0..5);
    drained(&replicator).await;
    assert_eq!(cursor.retain_from(), 0);
    sleep(HOUR).await;
    assert_eq!((cursor.retain_from(), pair.cursor().await.backlog()), (5, 0));
}

#[tokio::test(start_paused = true)]
async fn read_that_hangs_after_an_idle_period_is_retried() {
    let pair = Pair::default();
    let (_cursor, replicator) = pair.start().await;
    assert_eq!(stalled(&replicator).await, Reason::WaitingForEntries);
    pair.west.state().read_hangs = true;
    pair.publish(0..2);
    drained(&replicator).await;
    assert_eq!(pair.replicated(), [0, 1]);
}

#[tokio::test(start_paused = true)]
async fn corrupt_message_blocks_or_is_quarantined_and_released() {
    let mut pair = Pair::default();
    pair.publish(0..5);
    pair.west.state().corrupt = Some(2);
    let (cursor, replicator) = pair.start().await;
    let corrupt = "0:2".parse().unwrap();
    let unreadable = Reason::Unreadable { position: corrupt, message: "bad checksum".into() };
    assert_eq!((stalled(&replicator).await, pair.replicated()), (unreadable, vec![0, 1]));
    replicator.shutdown(HOUR).await;
    cursor.close().await.unwrap();

    pair.poison = Poison::Quarantine { after: 1 };
    let (cursor, replicator) = pair.start().await;
    assert_eq!(stalled(&replicator).await, Reason::WaitingForEntries);
    assert_eq!((pair.replicated(), cursor.retain_from()), (vec![0, 1, 3, 4], 2));
    pair.west.state().corrupt = None;
    replicator.release(corrupt).await.unwrap();
    drained(&replicator).await;
    assert_eq!((pair.replicated(), cursor.retain_from()), (vec![0, 1, 3, 4, 2], 5));
}

#[tokio::test(start_paused = true)]
async fn messages_that_retention_deleted_too_early_block_until_a_seek() {
    let pair = Pair::default();
    let (_cursor, replicator) = pair.start().await;
    pair.publish(0..6);
    pair.west.state().start = 4;
    let reason = stalled(&replicator).await.to_string();
    assert!(reason.contains("deleted messages 0 to 3 before they were replicated"), "{reason}");
    assert_eq!(replicator.why().wake, georepl::replicator::Wake::Operator);
    assert_eq!(replicator.diagnose().state(), georepl::manager::State::Blocked);
    assert_eq!(replicator.seek(StartAt::Earliest).await, Ok(4));
    drained(&replicator).await;
    assert_eq!(pair.replicated(), [4, 5]);
}

#[tokio::test(start_paused = true)]
async fn log_that_lost_its_tail_or_reused_an_index_is_noticed() {
    for rewritten in [3..3, 7..12] {
        let mut pair = Pair::default();
        let (cursor, replicator) = pair.start().await;
        pair.publish(0..5);
        drained(&replicator).await;
        cursor.close().await.unwrap();
        let checkpoints = pair.west.state().checkpoints.clone();
        pair.west = Arc::default();
        pair.west.state().checkpoints = checkpoints;
        pair.publish(0..3);
        pair.publish(rewritten);
        let ahead = Reason::RemoteAhead { watermark: "0:4".parse().unwrap() };
        assert_eq!(stalled(&pair.start().await.1).await, ahead);
    }
}

#[tokio::test(start_paused = true)]
async fn new_messages_at_the_indexes_of_a_lost_filtered_tail_are_replicated() {
    for end in [3, 4, 5, 9] {
        let mut pair = Pair::default();
        let (cursor, replicator) = pair.start().await;
        pair.publish(0..2);
        let mut copy = Message::new("from east", 1);
        copy.origin = Some("east".into());
        pair.west.publish(vec![copy; 3]);
        drained(&replicator).await;
        cursor.close().await.unwrap();
        let checkpoints = pair.west.state().checkpoints.clone();
        pair.west = Arc::default();
        pair.west.state().checkpoints = checkpoints;
        pair.publish(0..end);
        drained(&pair.start().await.1).await;
        assert_eq!(pair.replicated(), Vec::from_iter(0..end));
    }
}

#[tokio::test(start_paused = true)]
async fn checkpoint_with_a_fingerprint_detects_another_message() {
    for (third, backlog) in [(2, 0), (7, 2)] {
        let pair = Pair::default();
        let stored = include_bytes!("../fixtures/plain-log/source-fingerprint.bin");
        pair.west.state().checkpoints.insert("east".into(), stored.into());
        pair.publish(0..2);
        pair.publish(third..third + 1);
        assert_eq!(pair.cursor().await.backlog(), backlog);
    }
}

#[tokio::test(start_paused = true)]
async fn panic_in_a_log_is_reported_and_retried() {
    for method in ["start", "read", "append", "bytes_from", "store_checkpoint"] {
        let pair = Pair::default();
        let (cursor, replicator) = pair.start().await;
        pair.publish(0..1);
        drained(&replicator).await;
        [&pair.west, &pair.east].iter().for_each(|log| log.state().panics = Some(method));
        pair.publish(1..3);
        assert!(cursor.backlog_bytes() > 0);
        sleep(Duration::from_secs(5)).await;
        let why = replicator.why().to_string();
        let stalls = ["start", "read", "append"].contains(&method);
        assert_eq!(why.contains(&format!("::{method} panicked")), stalls, "{why}");
        [&pair.west, &pair.east].iter().for_each(|log| log.state().panics = None);
        drained(&replicator).await;
        sleep(HOUR).await;
        assert_eq!((pair.replicated(), cursor.retain_from()), (vec![0, 1, 2], 3), "{method}");
    }
}

#[tokio::test(start_paused = true)]
async fn panic_in_a_source_stops_its_replicator() {
    let pair = Pair::default();
    let source = Arc::new(AlteredSource::new(pair.cursor().await, Change::SkipPanics));
    let remote = Arc::new(LogRemote::new(pair.east.clone()));
    let replicator = start(["west", "east"], Poison::Block, source, remote).await;
    pair.west.state().corrupt = Some(0);
    pair.publish(0..2);
    assert!(timeout(HOUR, replicator.skip(1)).await.expect("it is answered").is_err());
    assert!(replicator.why().to_string().contains("the source panicked"), "{}", replicator.why());
}

#[tokio::test(start_paused = true)]
async fn lost_checkpoint_repeats_nothing_and_a_damaged_one_is_refused() {
    let pair = Pair::default();
    for round in 0..3 {
        pair.west.state().checkpoints.clear();
        let (cursor, replicator) = pair.start().await;
        pair.publish(round * 3..round * 3 + 3);
        drained(&replicator).await;
        cursor.close().await.unwrap();
    }
    assert_eq!(pair.replicated(), (0..9).collect::<Vec<_>>());
    pair.west.state().checkpoints.get_mut("east").unwrap()[6] ^= 1;
    let error = LogCursor::open(pair.west.clone(), "east", StartAt::Earliest).await.unwrap_err();
    assert!(error.to_string().starts_with("cannot open cursor east: the checkpoint is damaged"));
}

#[tokio::test(start_paused = true)]
async fn checkpoints_of_format_1_resume_both_sides() {
    let pair = Pair::default();
    let source = include_bytes!("../fixtures/plain-log/source.bin");
    let remote = include_bytes!("../fixtures/plain-log/remote.bin");
    pair.west.state().checkpoints.insert("east".into(), source.into());
    pair.east.state().checkpoints.insert("from west".into(), remote.into());
    pair.publish(0..5);
    let (cursor, replicator) = pair.start().await;
    assert_eq!(cursor.backlog(), 2);
    drained(&replicator).await;
    assert_eq!(pair.replicated(), [3, 4]);
}

#[tokio::test(start_paused = true)]
async fn plain_log_and_region_replicate_both_ways_without_an_echo() {
    let (pair, east) = (Pair::default(), Arc::new(Region::builder().name("east").in_memory()));
    let topic = east.topic(ORDERS).await.unwrap();
    let cursor = ManagedCursor::open(topic.ledger(), "west", StartAt::Earliest).await.unwrap();
    let to_east = Arc::new(EmbeddedRemote::new(east));
    let _to_east = start(["west", "east"], Poison::Block, pair.cursor().await, to_east).await;
    let to_west = Arc::new(LogRemote::new(pair.west.clone()));
    let to_west = start(["east", "west"], Poison::Block, cursor, to_west).await;
    let [mut a, mut b] = ["a", "b"].map(|it| Message::now(it).with_key(it).with_property("p", it));
    pair.west.publish(vec![a.clone()]);
    sleep(HOUR).await;
    topic.publish(b.encode("test", 0)).await.unwrap();
    sleep(HOUR).await;
    let at_east = entries(topic.ledger()).await.into_iter();
    let at_east: Vec<_> = at_east.flat_map(|it| Message::decode(it.payload).unwrap()).collect();
    let (own_a, own_b) = (a.clone(), b.clone());
    (a.origin, b.origin) = (Some("west".into()), Some("east".into()));
    assert_eq!((at_east, pair.west.state().messages.clone()), (vec![a, own_b], vec![own_a, b]));

    let compressed = MessageMetadata { compression: Some(1), ..MessageMetadata::default() };
    topic.publish(compose(&compressed, b"x")).await.unwrap();
    let reason = stalled(&to_west).await.to_string();
    assert!(reason.contains("the message is compressed"), "{reason}");
}

/// A Pulsar subscription withholds markers, and asking for its end is a request that can fail.
#[tokio::test(start_paused = true)]
async fn source_of_committed_messages_needs_no_markers_and_may_be_unavailable() {
    let (pair, west) = (Pair::default(), Region::builder().name("west").in_memory());
    let topic = west.topic(ORDERS).await.unwrap();
    let committed = MessageMetadata { txnid_least_bits: Some(1), ..MessageMetadata::default() };
    topic.publish(compose(&committed, b"7")).await.unwrap();
    let cursor = ManagedCursor::open(topic.ledger(), "east", StartAt::Earliest).await.unwrap();
    let source = Arc::new(AlteredSource::new(cursor, Change::EndIsUnavailableOnce));
    let remote = Arc::new(LogRemote::new(pair.east.clone()));
    drained(&start(["west", "east"], Poison::Block, source, remote).await).await;
    assert_eq!(pair.replicated(), [7]);
}

#[test]
fn batch_of_a_real_pulsar_client_is_unpacked() {
    let entry = include_bytes!("../fixtures/pulsar/broker-metadata-batched/00.bin");
    let messages = Message::decode(entry[..].into()).unwrap();
    let prefixes: Vec<_> = messages.iter().map(|message| &message.payload[..4]).collect();
    assert_eq!(prefixes, [b"m-0-", b"m-1-", b"m-2-"]);
}

#[tokio::test(start_paused = true)]
async fn forwarding_is_refused() {
    let pair = Pair::default();
    let builder =
        Replicator::builder(ReplicatorConfig::new("west", "east", "orders")).forward(true);
    let built = builder.build(pair.cursor().await, Arc::new(LogRemote::new(pair.east))).await;
    assert!(built.unwrap_err().to_string().starts_with("a plain log cannot forward"));
}

/// The three calls take the cursor's lock and the lock of the log's end.
#[tokio::test]
async fn backlog_rewinds_and_appends_on_several_threads_do_not_deadlock() {
    let pair = Arc::new(Pair::default());
    let cursor = pair.cursor().await;
    let calls: [fn(&Pair, &LogCursor); 3] = [
        |pair, _| pair.publish(0..1),
        |_, cursor| _ = cursor.backlog(),
        |_, cursor| _ = cursor.rewind(),
    ];
    let (finished, results) = std::sync::mpsc::channel();
    for call in calls {
        let (pair, cursor, finished) = (pair.clone(), cursor.clone(), finished.clone());
        std::thread::spawn(move || {
            (0..100_000).for_each(|_| call(&pair, &cursor));
            finished.send(())
        });
    }
    for _ in calls {
        results.recv_timeout(Duration::from_secs(60)).expect("the threads are deadlocked");
    }
    assert_eq!(cursor.backlog(), 100_000);
}
