//! A plain log whose indexes have holes, on a paused clock.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use georepl::async_trait;
use georepl::cursor::{Position, StartAt};
use georepl::replicator::conformance::{SourceFixture, check_source};
use georepl::replicator::message::Message;
use georepl::replicator::source::{Log, LogCursor, LogSource};
use georepl::replicator::{LogRemote, Reason, Replicator, ReplicatorConfig};
use georepl_tests::memory_log::MemoryLog;
use georepl_tests::seed;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

const HOUR: Duration = Duration::from_secs(3_600);

#[derive(Default)]
struct Compacted {
    /// `None` is a corrupt message.
    messages: Mutex<BTreeMap<u64, Option<Message>>>,
    end: watch::Sender<u64>,
    checkpoints: MemoryLog,
}

impl Compacted {
    /// Appends a message after so many unused indexes, and returns its index.
    fn append(&self, hole: u64, message: impl FnOnce(u64) -> Option<Message>) -> u64 {
        let index = *self.end.borrow() + hole;
        self.messages.lock().insert(index, message(index));
        self.end.send_replace(index + 1);
        index
    }

    async fn replicate(self: &Arc<Self>, east: &Arc<MemoryLog>) -> (Arc<LogCursor>, Replicator) {
        let cursor =
            LogCursor::open(self.clone(), "east", StartAt::Earliest).await.expect("it opens");
        let mut config = ReplicatorConfig::new("west", "east", "orders");
        config.limits.read_entries = 4;
        let built = Replicator::builder(config)
            .build(cursor.clone(), Arc::new(LogRemote::new(east.clone())));
        (cursor, built.await.inspect(Replicator::start).expect("it starts"))
    }
}

#[async_trait]
impl Log for Compacted {
    fn end(&self) -> watch::Receiver<u64> {
        self.end.subscribe()
    }

    fn bytes_from(&self, index: u64) -> u64 {
        self.messages.lock().range(index..).count() as u64
    }

    async fn read_sparse(&self, indexes: Range<u64>, _: u64) -> io::Result<Vec<(u64, Message)>> {
        // Concurrent reads complete out of order.
        sleep(Duration::from_millis(indexes.start % 7)).await;
        let read = |(index, it): (&u64, &Option<Message>)| {
            it.clone().map(|it| (*index, it)).ok_or_else(|| io::ErrorKind::InvalidData.into())
        };
        self.messages.lock().range(indexes).map(read).collect()
    }

    async fn load_checkpoint(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        self.checkpoints.load_checkpoint(name).await
    }

    async fn store_checkpoint(&self, name: &str, checkpoint: Vec<u8>) -> io::Result<()> {
        self.checkpoints.store_checkpoint(name, checkpoint).await
    }
}

fn numbered(index: u64) -> Option<Message> {
    Some(Message::new("", index + 1))
}

fn received(east: &MemoryLog) -> Vec<u64> {
    east.state().messages.iter().map(|it| it.publish_time_ms - 1).collect()
}

async fn drained(replicator: &Replicator) {
    let drained = timeout(HOUR, replicator.drained()).await;
    drained.unwrap_or_else(|_| panic!("{}", replicator.why())).expect("it runs");
}

#[tokio::test(start_paused = true)]
async fn compaction_restarts_and_failed_sends_lose_and_repeat_nothing() {
    for seed in (seed()..).take(40) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let (west, east) = (Arc::new(Compacted::default()), Arc::new(MemoryLog::default()));
        for round in 0..8 {
            let (cursor, replicator) = west.replicate(&east).await;
            for _ in 0..6 {
                for _ in 0..rng.u8(..30) {
                    let holes = if round == 0 { [0; 6] } else { [0, 0, 0, 1, 5, 1 << 33] };
                    west.append(holes[rng.usize(..6)], numbered);
                }
                sleep(Duration::from_millis(rng.u64(..150))).await;
                west.messages.lock().retain(|_, _| rng.u8(..20) > 0);
                east.state().failing_writes.extend((rng.u8(..4) == 0).then(|| rng.bool()));
            }
            replicator.shutdown(Duration::ZERO).await;
            cursor.close().await.unwrap();
        }
        west.end.send_modify(|end| *end += rng.u64(..3) << 20);
        let (cursor, replicator) = west.replicate(&east).await;
        drained(&replicator).await;
        let received = received(&east);
        assert!(received.is_sorted_by(|a, b| a < b), "seed {seed}");
        assert!(west.messages.lock().keys().all(|it| received.contains(it)), "seed {seed}");
        sleep(HOUR).await;
        assert_eq!((cursor.backlog(), replicator.why().reason), (0, Reason::WaitingForEntries));
    }
}

#[tokio::test(start_paused = true)]
async fn corrupt_message_after_a_hole_is_named_and_can_be_skipped_and_sought() {
    let (west, east) = (Arc::new(Compacted::default()), Arc::new(MemoryLog::default()));
    let first = west.append(3, numbered);
    let corrupt = west.append(1_000_000, |_| None);
    let last = west.append(9, numbered);
    let (_cursor, replicator) = west.replicate(&east).await;
    sleep(HOUR).await;
    let at: Position = format!("0:{corrupt}").parse().unwrap();
    let why = replicator.why();
    assert!(matches!(why.reason, Reason::Unreadable { position, .. } if position == at), "{why}");
    assert_eq!(replicator.skip(1).await, Ok(1));
    drained(&replicator).await;
    assert_eq!(received(&east), [first, last]);

    west.messages.lock().remove(&corrupt);
    replicator.seek(StartAt::Earliest).await.unwrap();
    drained(&replicator).await;
    assert_eq!(received(&east), [first, last, first, last]);
}

#[derive(Default)]
struct Logs(Mutex<BTreeMap<String, Arc<Compacted>>>);

impl Logs {
    fn log(&self, topic: &str) -> Arc<Compacted> {
        self.0.lock().entry(topic.into()).or_default().clone()
    }
}

#[async_trait]
impl SourceFixture for Logs {
    async fn open(&self, topic: &str) -> Arc<dyn LogSource> {
        LogCursor::open(self.log(topic), "east", StartAt::Earliest).await.expect("it opens")
    }

    async fn append(&self, topic: &str, messages: Vec<Message>) {
        for message in messages {
            self.log(topic).append(2, |_| Some(message));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn compacted_log_is_a_source() {
    check_source(&Logs::default()).await.unwrap();
}
