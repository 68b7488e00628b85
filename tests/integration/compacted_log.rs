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
use georepl::replicator::{LogRemote, Poison, Reason, Replicator, ReplicatorConfig};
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
    checkpoints: Arc<MemoryLog>,
    /// The mistake of reading on after a message that exceeds the byte limit.
    omits_large: bool,
    quarantines: bool,
}

impl Compacted {
    /// Appends a message after so many unused indexes, and returns its index.
    fn append(&self, hole: u64, message: impl FnOnce(u64) -> Option<Message>) -> u64 {
        let index = *self.end.borrow() + hole;
        self.messages.lock().insert(index, message(index));
        self.end.send_replace(index + 1);
        index
    }

    /// The log after a crash that has lost the indexes from `end` on.
    fn crash(&self, end: u64) -> Arc<Self> {
        let mut messages = self.messages.lock().clone();
        messages.split_off(&end);
        let (end, checkpoints) = (watch::Sender::new(end), self.checkpoints.clone());
        Arc::new(Self { messages: messages.into(), end, checkpoints, ..*self })
    }

    /// Appends the number of each message, or a message from the remote for 0.
    fn publish(&self, numbers: &[u64]) {
        for &number in numbers {
            let mut message = numbered(number).expect("a message");
            message.origin = (number == 0).then(|| "east".into());
            self.append(0, |_| Some(message));
        }
    }

    /// Replicates everything, after a seek if there is one.
    async fn catch_up(self: &Arc<Self>, east: &Arc<MemoryLog>, seek: Option<StartAt>) {
        let (cursor, replicator) = self.replicate(east).await;
        if let Some(to) = seek {
            replicator.seek(to).await.expect("it seeks");
        }
        drained(&replicator).await;
        replicator.shutdown(HOUR).await;
        cursor.close().await.expect("it closes");
    }

    async fn replicate(self: &Arc<Self>, east: &Arc<MemoryLog>) -> (Arc<LogCursor>, Replicator) {
        let cursor =
            LogCursor::open(self.clone(), "east", StartAt::Earliest).await.expect("it opens");
        let mut config = ReplicatorConfig::new("west", "east", "orders");
        config.limits.read_entries = 4;
        if self.quarantines {
            config.poison = Poison::Quarantine { after: 1 };
        }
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

    async fn read_sparse(
        &self,
        indexes: Range<u64>,
        max_bytes: u64,
    ) -> io::Result<Vec<(u64, Message)>> {
        // Concurrent reads complete out of order.
        sleep(Duration::from_millis(indexes.start % 7)).await;
        let read = |(index, it): (&u64, &Option<Message>)| {
            it.clone().map(|it| (*index, it)).ok_or_else(|| io::ErrorKind::InvalidData.into())
        };
        let mut found: Vec<_> =
            self.messages.lock().range(indexes).map(read).collect::<io::Result<_>>()?;
        let first = found.first().map(|it| it.0);
        found.retain(|(index, it)| {
            !self.omits_large || Some(*index) == first || it.payload.len() as u64 <= max_bytes
        });
        Ok(found)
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
    compact_and_restart(5).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "thorough: .ci/run"]
async fn thorough_compaction_restarts_and_failed_sends_lose_and_repeat_nothing() {
    compact_and_restart(40).await;
}

async fn compact_and_restart(seeds: usize) {
    for seed in (seed()..).take(seeds) {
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

#[tokio::test(start_paused = true)]
async fn lost_tail_of_filtered_messages_or_holes_hides_no_new_message() {
    for (tail, holes) in [(&[0, 0, 0][..], 0), (&[], 3)] {
        let (west, east) = (Arc::new(Compacted::default()), Arc::default());
        west.publish(&[1]);
        west.publish(tail);
        west.end.send_modify(|end| *end += holes);
        west.catch_up(&east, None).await;
        let west = west.crash(1);
        west.publish(&[2, 3, 4, 5]);
        west.catch_up(&east, None).await;
        assert_eq!(received(&east), [1, 2, 3, 4, 5]);
    }
}

#[tokio::test(start_paused = true)]
async fn lost_tail_does_not_undo_a_start_position_and_needs_a_seek_if_that_is_lost_too() {
    for end in [2, 1] {
        let (west, east) = (Arc::new(Compacted::default()), Arc::default());
        west.publish(&[1, 2]);
        let cursor = LogCursor::open(west.clone(), "east", StartAt::Latest).await.unwrap();
        cursor.close().await.unwrap();
        west.publish(&[0]);
        west.catch_up(&east, None).await;
        let west = west.crash(end);
        west.publish(&[3, 4]);
        if end == 1 {
            let (cursor, replicator) = west.replicate(&east).await;
            assert!(timeout(HOUR, replicator.drained()).await.is_err());
            assert!(replicator.why().to_string().contains("lost its tail"), "{}", replicator.why());
            cursor.close().await.unwrap();
        }
        west.catch_up(&east, (end == 1).then(|| StartAt::Position("0:1".parse().unwrap()))).await;
        assert_eq!(received(&east), [3, 4]);
    }
}

#[tokio::test(start_paused = true)]
async fn lost_replicated_tail_is_not_drained_and_retains_the_log_until_a_seek() {
    let (mut west, east) = (Arc::new(Compacted::default()), Arc::default());
    west.publish(&[1, 2, 3]);
    west.catch_up(&east, None).await;
    west = west.crash(1);
    west.publish(&[4, 5]);
    for _restart in 0..2 {
        let (cursor, replicator) = west.replicate(&east).await;
        assert!(timeout(HOUR, replicator.drained()).await.is_err());
        assert_eq!((replicator.diagnose().name(), cursor.retain_from()), ("remote-ahead", 0));
        cursor.close().await.unwrap();
        // Compaction removes the message at the remote's last position.
        west.messages.lock().remove(&2);
    }
    west.catch_up(&east, Some(StartAt::Position("0:1".parse().unwrap()))).await;
    assert_eq!(west.replicate(&east).await.0.retain_from(), 3);
    assert_eq!(received(&east), [1, 2, 3, 4]);
}

#[tokio::test(start_paused = true)]
async fn tail_that_is_lost_again_after_a_seek_hides_no_new_message() {
    let (mut west, east) = (Arc::new(Compacted::default()), Arc::default());
    west.publish(&[1, 2]);
    west.catch_up(&east, None).await;
    west = west.crash(1);
    west.catch_up(&east, Some(StartAt::Latest)).await;
    west.publish(&[0]);
    west.catch_up(&east, None).await;
    west = west.crash(1);
    west.publish(&[3]);
    west.catch_up(&east, None).await;
    assert_eq!(received(&east), [1, 2, 3]);
}

#[tokio::test(start_paused = true)]
async fn lost_message_stays_in_quarantine_until_a_seek_and_then_hides_no_new_message() {
    let west = Arc::new(Compacted { quarantines: true, ..Compacted::default() });
    let east = Arc::default();
    west.publish(&[1]);
    west.append(0, |_| None);
    west.catch_up(&east, None).await;
    let west = west.crash(1);
    let (cursor, replicator) = west.replicate(&east).await;
    assert!(timeout(HOUR, replicator.drained()).await.is_err());
    let refused = cursor.seek(StartAt::Latest, &|_| {}).await.unwrap_err();
    assert!(refused.to_string().contains("Replicator::seek"), "{refused}");
    let lost = *replicator.quarantine().keys().next().expect("it is still listed");
    assert!(cursor.fetch(lost).await.is_err(), "a release must wait for the seek");
    replicator.seek(StartAt::Latest).await.unwrap();
    assert!(replicator.quarantine().is_empty());
    west.publish(&[2, 3]);
    drained(&replicator).await;
    assert_eq!(received(&east), [1, 2, 3]);
}

#[derive(Default)]
struct Logs {
    logs: Mutex<BTreeMap<String, Arc<Compacted>>>,
    omits_large: bool,
}

impl Logs {
    fn log(&self, topic: &str) -> Arc<Compacted> {
        let new = || Arc::new(Compacted { omits_large: self.omits_large, ..Compacted::default() });
        self.logs.lock().entry(topic.into()).or_insert_with(new).clone()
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

#[tokio::test(start_paused = true)]
async fn log_that_omits_messages_above_the_byte_limit_is_not_a_source() {
    let failures = check_source(&Logs { omits_large: true, ..Logs::default() }).await.unwrap_err();
    assert_eq!(failures.checks[0].name, "entry_above_the_byte_limit_is_not_skipped");
}
