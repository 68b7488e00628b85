//! The message TTL, the idle timeout, shared rate limits and the memory budget.

use tokio::time::{Instant, sleep};

use super::*;
use crate::{MemoryBudget, MemoryShare, Rate, RateLimiter, ReplicatorBuilder};

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3_600);
/// A publish time in 1970.
const OLD: u64 = 1;

impl Pair {
    /// Started, with a link that `faults` controls.
    async fn start_with(
        faults: RemoteFaults,
        configure: impl FnOnce(ReplicatorBuilder) -> ReplicatorBuilder,
    ) -> Self {
        let large = async || topic_with(ManagedLedgerConfig::default()).await;
        let ((west, reads), (east, _)) = (large().await, large().await);
        let cursor = ManagedCursor::open(west.ledger(), "east", StartAt::Earliest).await.unwrap();
        let remote = EmbeddedRemote::new(Arc::new(OneTopic(east.clone())));
        let remote = Arc::new(FaultyRemote::new(remote, faults.clone()));
        let builder = configure(Replicator::builder(ReplicatorConfig::new("west", "east", TOPIC)));
        let replicator = builder.build(cursor.clone(), remote).await.unwrap();
        replicator.start();
        Self { west, reads, east, cursor, faults, replicator }
    }

    async fn start(configure: impl FnOnce(ReplicatorBuilder) -> ReplicatorBuilder) -> Self {
        Self::start_with(RemoteFaults::new(), configure).await
    }

    async fn using(share: &MemoryShare) -> Self {
        Self::start(|builder| builder.memory(share.clone())).await
    }

    async fn limited_by(limiter: &RateLimiter) -> Self {
        Self::start(|builder| builder.rate_limiter(limiter.clone())).await
    }

    /// Publishes numbers, padded with zeros to `bytes`.
    async fn publish(&self, numbers: std::ops::Range<u64>, bytes: usize, like: &MessageMetadata) {
        let frame = |n| compose(like, format!("{n:0bytes$}").as_bytes());
        self.west.publish_batch(numbers.map(frame).collect()).await.unwrap();
    }

    async fn publish_large(&self, numbers: std::ops::Range<u64>) {
        self.publish(numbers, 800, &MessageMetadata::default()).await;
    }

    /// Appends without a broker timestamp.
    async fn publish_at(&self, numbers: std::ops::Range<u64>, publish_time: u64) {
        let metadata = MessageMetadata { publish_time, ..Default::default() };
        for n in numbers {
            self.west.ledger().append(compose(&metadata, n.to_string().as_bytes())).await.unwrap();
        }
    }

    async fn reaches(&self, reason: &str) {
        until(reason, || self.replicator.diagnose().name() == reason).await;
    }

    fn published(&self) -> u64 {
        self.replicator.accounting().published
    }
}

fn now_ms() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis().try_into().unwrap()
}

mod ttl {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn old_messages_are_acknowledged_and_counted_only_with_a_ttl() {
        for (ttl, arrive) in [(Duration::ZERO, &[0, 1, 2, 3, 4][..]), (24 * HOUR, &[2, 4])] {
            let pair = Pair::start(|builder| builder.message_ttl(ttl)).await;
            pair.publish_at(0..2, OLD).await;
            pair.publish_at(2..3, now_ms() - 3_600_000).await;
            pair.publish_at(3..4, now_ms() - 25 * 3_600_000).await;
            pair.publish_at(4..5, 0).await;
            pair.drained().await;
            assert_eq!(payloads(&pair.east).await, arrive);
            assert_eq!(pair.replicator.accounting().expired, 5 - arrive.len() as u64);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn broker_timestamp_overrides_the_producers_clock() {
        let pair = Pair::start(|builder| builder.message_ttl(HOUR)).await;
        pair.publish(0..1, 1, &MessageMetadata { publish_time: OLD, ..Default::default() }).await;
        pair.assert_complete(1).await;
    }

    #[tokio::test(start_paused = true)]
    async fn backlog_expires_while_the_remote_is_down() {
        let faults = RemoteFaults::new();
        faults.fail_opens(u32::MAX);
        let share = MemoryBudget::new(64 << 10).share();
        let configure =
            |builder: ReplicatorBuilder| builder.message_ttl(HOUR).memory(share.clone());
        let pair = Pair::start_with(faults, configure).await;
        pair.publish_at(0..600, OLD).await;
        pair.publish_at(600..602, now_ms()).await;
        until("the expiry", || pair.cursor.backlog() == 2).await;
        sleep(HOUR).await;
        assert_eq!((pair.cursor.backlog(), pair.replicator.accounting().expired), (2, 600));
        assert_eq!(pair.replicator.diagnose().name(), "connecting");

        pair.faults.fail_opens(0);
        pair.drained().await;
        assert_eq!(payloads(&pair.east).await, [600, 601]);
        assert_eq!(share.usage().used, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn damaged_entry_does_not_expire() {
        let pair = Pair::start(|builder| builder.message_ttl(HOUR)).await;
        let metadata = MessageMetadata { publish_time: OLD, ..Default::default() };
        let mut frame = compose(&metadata, b"7").to_vec();
        *frame.last_mut().unwrap() ^= 1;
        pair.west.ledger().append(frame.into()).await.unwrap();
        pair.reaches("refused").await;
        assert_eq!((pair.cursor.backlog(), pair.replicator.accounting().expired), (1, 0));
    }
}

mod idle {
    use super::*;

    /// The story of Pulsar's pull request 20931: a topic gets a burst of messages once a day.
    #[tokio::test(start_paused = true)]
    async fn daily_burst_after_an_idle_close_leaves_no_hole() {
        let pair = Pair::start(|builder| builder.idle_timeout(60 * SECOND)).await;
        for day in 0..3 {
            pair.within(pair.replicator.idle()).await;
            sleep(24 * HOUR).await;
            assert!(!pair.replicator.stats().connected);
            assert_eq!(pair.replicator.shared().wake(), None);
            assert_eq!(pair.replicator.accounting().sessions, 1 + 3 * day);

            // The first message wakes the old read. More arrive while that read is in storage, and
            // while the session is being opened.
            let first = day * 1_000;
            pair.reads.hold(true);
            pair.faults.fail_opens(2);
            publish(&pair.west, first..first + 1).await;
            assert!(!pair.replicator.is_idle());
            publish(&pair.west, first + 1..first + 60).await;
            pair.reads.release();
            pair.reaches("connecting").await;
            publish(&pair.west, first + 60..first + 1_000).await;
            pair.assert_complete(first + 1_000).await;
        }
        let accounting = pair.replicator.accounting();
        assert_eq!((accounting.sent_again, accounting.links_lost), (0, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn session_stays_open_by_default() {
        let pair = Pair::start(|builder| builder).await;
        sleep(24 * HOUR).await;
        assert!(pair.replicator.stats().connected && !pair.replicator.is_idle());
    }
}

mod rate {
    use super::*;

    #[track_caller]
    fn assert_seconds(begun: Instant, seconds: u32) {
        let elapsed = begun.elapsed();
        assert!(elapsed.abs_diff(seconds * SECOND) < SECOND / 4, "{elapsed:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn batch_counts_as_its_messages() {
        let pair = Pair::limited_by(&RateLimiter::new(Rate::UNLIMITED.messages(100))).await;
        sleep(HOUR).await;
        let begun = Instant::now();
        let batch = MessageMetadata { num_messages_in_batch: Some(10), ..Default::default() };
        pair.publish(0..51, 1, &batch).await;
        pair.reaches("rate-limited").await;
        assert_eq!(pair.replicator.why().reason, Reason::RateLimited);
        pair.assert_complete(51).await;
        assert_seconds(begun, 5);
    }

    #[tokio::test(start_paused = true)]
    async fn strictest_limiter_applies_also_to_entries_larger_than_its_rate() {
        let topic = RateLimiter::new(Rate::UNLIMITED.messages(1_000));
        let remote = RateLimiter::default();
        let both = |it: ReplicatorBuilder| it.rate_limiter(topic).rate_limiter(remote.clone());
        let pair = Pair::start(both).await;
        pair.publish_large(0..1).await;
        pair.drained().await;
        remote.set(Rate::UNLIMITED.bytes(pair.replicator.accounting().published_bytes / 2));
        let begun = Instant::now();
        pair.publish_large(1..7).await;
        pair.assert_complete(7).await;
        assert_seconds(begun, 10);
    }

    #[tokio::test(start_paused = true)]
    async fn new_rate_applies_to_replicators_that_wait() {
        for faster in [Rate::UNLIMITED, Rate::UNLIMITED.bytes(1 << 30)] {
            let limiter = RateLimiter::new(Rate::UNLIMITED.bytes(1));
            let pairs = [Pair::limited_by(&limiter).await, Pair::limited_by(&limiter).await];
            for pair in &pairs {
                pair.publish_large(0..50).await;
                pair.reaches("rate-limited").await;
            }
            let begun = Instant::now();
            limiter.set(faster);
            for pair in &pairs {
                pair.assert_complete(50).await;
            }
            assert_seconds(begun, 0);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn topics_share_a_limiter_equally_and_a_stopped_one_leaves_its_part() {
        let limiter = RateLimiter::new(Rate::UNLIMITED.messages(300));
        let mut pairs = Vec::new();
        for _ in 0..3 {
            let pair = Pair::limited_by(&limiter).await;
            publish(&pair.west, 0..1_500).await;
            pairs.push(pair);
        }
        let quiet = Pair::limited_by(&limiter).await;
        sleep(5 * SECOND).await;
        let before: Vec<_> = pairs.iter().map(Pair::published).collect();
        assert!(before.iter().all(|sent| (470..560).contains(sent)), "{before:?}");

        let begun = Instant::now();
        publish(&quiet.west, 0..1).await;
        quiet.drained().await;
        assert_seconds(begun, 0);

        pairs[0].replicator.stop();
        sleep(4 * SECOND).await;
        let sent = pairs[1].published() - before[1];
        assert!((570..650).contains(&sent), "{sent}");
    }
}

mod memory {
    use super::*;

    const LIMIT: u64 = 64 << 10;

    /// A replicator whose remote confirms nothing, and which holds memory.
    async fn silent(share: &MemoryShare) -> Pair {
        let pair = Pair::using(share).await;
        pair.faults.hold_receipts();
        pair.publish_large(0..200).await;
        sleep(SECOND).await;
        assert!(share.usage().used > 0);
        pair
    }

    #[tokio::test(start_paused = true)]
    async fn silent_remote_fills_only_its_share() {
        let budget = MemoryBudget::new(2 * LIMIT);
        let (dead, live) = (budget.share(), budget.share());
        let mut stalled = Vec::new();
        for _ in 0..12 {
            stalled.push(silent(&dead).await);
            assert!(dead.usage().used <= LIMIT, "{:?}", dead.usage());
        }
        let windows = stalled.iter().map(|pair| {
            pair.replicator.shared().machine.lock().window().map_or(0, |window| window.bytes())
        });
        assert_eq!(windows.sum::<u64>(), budget.usage().used);
        let last = stalled.last().unwrap();
        assert_eq!(last.replicator.diagnose().name(), "memory-budget");
        assert!(budget.usage().waiting > 0);

        let (pair, begun) = (Pair::using(&live).await, Instant::now());
        pair.publish_large(0..500).await;
        pair.assert_complete(500).await;
        assert_eq!(begun.elapsed(), Duration::ZERO);

        for pair in &stalled {
            pair.faults.release_receipts(ReleaseOrder::Given);
        }
        for pair in &stalled {
            pair.assert_complete(200).await;
            assert_eq!(pair.replicator.accounting().sent_again, 0);
        }
        assert_eq!(budget.usage().used, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn quiet_topic_does_not_wait_for_a_backlog() {
        let share = MemoryBudget::new(LIMIT).share();
        let _backlog = silent(&share).await;
        let (quiet, begun) = (Pair::using(&share).await, Instant::now());
        for n in 0..20 {
            quiet.publish_large(n..n + 1).await;
            quiet.drained().await;
        }
        assert_eq!(begun.elapsed(), Duration::ZERO);
        assert_eq!(quiet.replicator.accounting().rewinds, 1);
    }

    #[tokio::test(start_paused = true)]
    async fn entries_larger_than_the_budget_pass() {
        let share = MemoryBudget::new(0).share();
        let pairs = [Pair::using(&share).await, Pair::using(&share).await];
        for pair in &pairs {
            pair.publish_large(0..20).await;
        }
        for pair in &pairs {
            pair.assert_complete(20).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn larger_budget_wakes_a_waiting_replicator() {
        let budget = MemoryBudget::new(200);
        let (share, other) = (budget.share(), budget.share());
        let _holder = silent(&share).await;
        let waiting = Pair::using(&share).await;
        waiting.publish_large(0..5).await;
        waiting.reaches("memory-budget").await;
        let begun = Instant::now();
        budget.resize(16 * LIMIT);
        waiting.assert_complete(5).await;
        assert_eq!((begun.elapsed(), share.usage().limit), (Duration::ZERO, 8 * LIMIT));
        drop(other);
        assert_eq!(share.usage().limit, 16 * LIMIT);
    }

    #[tokio::test(start_paused = true)]
    async fn stop_drop_disconnect_and_timeouts_return_every_byte() {
        let share = MemoryBudget::new(LIMIT).share();
        let returned = async |path| until(path, || share.usage().used == 0).await;

        let stopped = silent(&share).await;
        stopped.replicator.stop();
        returned("stop").await;

        let closed = silent(&share).await;
        closed.replicator.shutdown(SECOND).await;
        assert_eq!(share.usage().used, 0);

        let Pair { replicator, west: _open, .. } = silent(&share).await;
        drop(replicator);
        returned("drop").await;

        let cut = silent(&share).await;
        cut.faults.fail_opens(u32::MAX);
        cut.faults.cut_link();
        returned("disconnect").await;

        let timed_out = silent(&share).await;
        timed_out.faults.fail_opens(u32::MAX);
        returned("receipt timeout").await;

        let skipped = silent(&share).await;
        skipped.replicator.clear().await.unwrap();
        returned("clear").await;
    }

    #[tokio::test(start_paused = true)]
    async fn panic_of_the_remote_returns_every_byte() {
        struct Panics;

        #[async_trait]
        impl RemoteProducer for Panics {
            async fn open(&self, _: Opening, _: SessionEvents) -> Result<OpenedSession, OpenError> {
                Ok(OpenedSession { watermark: None, session: Box::new(Self) })
            }
        }

        impl RemoteSession for Panics {
            fn submit(&mut self, _: Vec<Outgoing<Prepared>>) {
                panic!("expected by the test");
            }
        }

        let (west, share) = (topic().await, MemoryBudget::new(LIMIT).share());
        publish(&west, 0..5).await;
        let cursor = ManagedCursor::open(west.ledger(), "east", StartAt::Earliest).await.unwrap();
        let builder = Replicator::builder(ReplicatorConfig::new("west", "east", TOPIC));
        let built = builder.memory(share.clone()).build(cursor, Arc::new(Panics));
        let replicator = built.await.unwrap();
        replicator.start();
        assert!(matches!(replicator.drained().await.unwrap_err().reason, StopReason::Failed(_)));
        assert_eq!(share.usage().used, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn topic_that_cannot_send_keeps_one_entry() {
        let share = MemoryBudget::new(LIMIT).share();
        let pair = Pair::using(&share).await;
        pair.west.ledger().append(Bytes::from_static(b"no frame")).await.unwrap();
        pair.publish_large(0..200).await;
        until("a full window", || share.usage().used > LIMIT / 2).await;
        until("a dropped window", || share.usage().used == 8).await;
        pair.reaches("unreadable").await;
        assert_eq!(pair.replicator.shared().wake(), None);
        pair.replicator.skip(1).await.unwrap();
        pair.assert_complete(200).await;
    }

    #[tokio::test(start_paused = true)]
    async fn throttled_topic_reads_about_a_second_ahead() {
        let share = MemoryBudget::default().share();
        let limiter = RateLimiter::new(Rate::UNLIMITED.messages(100));
        let pair = Pair::start(|it| it.memory(share.clone()).rate_limiter(limiter)).await;
        pair.publish_large(0..1_000).await;
        sleep(5 * SECOND).await;
        assert!(pair.replicator.accounting().open <= 100, "{:?}", pair.replicator.accounting());
        assert!((480..540).contains(&pair.published()), "{}", pair.published());
    }
}
