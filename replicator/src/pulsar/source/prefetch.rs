//! Sizes a reader's permits in bytes, which Pulsar's flow control does not count.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// What all topics of a source may prefetch beyond their minimum.
pub(super) const POOL_BYTES: usize = 32 << 20;
const WINDOW_BYTES_MIN: usize = 16 << 10;
const WINDOW_BYTES_MAX: usize = 8 << 20;
/// The most entries of one broker read. It reads one entry per permit, whatever the batch size.
const READ_ENTRIES: usize = 100;
const PERMITS_MAX: usize = 100_000;
/// More than one broker read.
const OVERFLOW_BYTES: usize = 16 << 20;

/// The window of one reader. It doubles while the replicator keeps up, and shrinks when idle.
pub(super) struct Prefetch {
    pool: Arc<Semaphore>,
    borrowed: Vec<OwnedSemaphorePermit>,
    /// Messages that the broker may still send. Batches can make it negative.
    permits: i64,
    /// What has arrived since the last grant.
    sample: Sample,
    /// The last sample that was not empty.
    typical: Option<Sample>,
    since_growth: usize,
    since_review: usize,
}

#[derive(Clone, Copy, Default)]
struct Sample {
    entries: usize,
    messages: usize,
    bytes: usize,
}

impl Sample {
    fn entries_in(self, bytes: usize) -> usize {
        (bytes * self.entries / self.bytes.max(1)).max(1)
    }

    fn messages_in(self, entries: usize) -> usize {
        (entries * self.messages / self.entries).max(entries)
    }
}

impl Prefetch {
    pub(super) fn new(pool: Arc<Semaphore>) -> Self {
        let (borrowed, permits, sample, typical, since_growth, since_review) = Default::default();
        Self { pool, borrowed, permits, sample, typical, since_growth, since_review }
    }

    pub(super) fn received(&mut self, messages: u32, bytes: usize) {
        self.permits -= i64::from(messages);
        self.sample.entries += 1;
        self.sample.messages += messages as usize;
        self.sample.bytes += bytes;
        self.since_growth += bytes;
        self.since_review += bytes;
    }

    /// The permits to send while `buffered` bytes wait for the replicator.
    pub(super) fn grant(&mut self, buffered: usize) -> Option<u32> {
        if buffered > self.window() / 2 {
            return None;
        }
        self.resize();
        if self.sample.entries > 0 {
            self.typical = Some(std::mem::take(&mut self.sample));
        }
        let wanted = self.typical.map_or(1, |typical| {
            let fitting = typical.entries_in(self.window() - buffered);
            fitting.min(READ_ENTRIES) + typical.messages_in(fitting.saturating_sub(READ_ENTRIES))
        });
        self.refill(wanted, 2)
    }

    /// The permits to send while there is no backlog.
    ///
    /// The broker then has no stored entries to read beyond its permits, so each message of the window
    /// gets one. With one per entry, every few batches of a burst would wait for a round trip.
    pub(super) fn grant_at_tail(&mut self) -> Option<u32> {
        // A broker that has used all its permits may have a backlog that no survey has seen.
        let Some(typical) = self.typical.filter(|_| self.permits > 0) else { return self.grant(0) };
        self.refill(typical.messages_in(typical.entries_in(self.window())), 4)
    }

    /// Raises the permits to `wanted`, if at least one of its `parts` is used.
    fn refill(&mut self, wanted: usize, parts: usize) -> Option<u32> {
        let wanted = wanted.min(PERMITS_MAX);
        let more = u32::try_from(wanted as i64 - self.permits).ok()?;
        if (more as usize) < wanted.div_ceil(parts) {
            return None;
        }
        self.permits += i64::from(more);
        Some(more)
    }

    /// No window is much larger than what is left in the pool, so a few backlogs cannot starve the
    /// other topics.
    fn resize(&mut self) {
        let (window, free) = (self.window(), self.pool.available_permits());
        if free < window / 2 {
            self.borrowed.pop();
        } else if self.since_growth >= window && window < WINDOW_BYTES_MAX && free >= 2 * window {
            self.since_growth = 0;
            self.borrowed.extend(self.pool.clone().try_acquire_many_owned(window as u32).ok());
        }
    }

    /// Whether the entries have become so much larger that the reader must be closed. Permits
    /// cannot be taken back.
    pub(super) fn overflows(&self, buffered: usize) -> bool {
        buffered > self.window() + OVERFLOW_BYTES
    }

    /// Shrinks the window to what has arrived since the last call. Returns whether nothing arrived.
    pub(super) fn review(&mut self) -> bool {
        let received = std::mem::take(&mut self.since_review);
        while received < self.window() && !self.borrowed.is_empty() {
            self.borrowed.pop();
        }
        received == 0
    }

    fn window(&self) -> usize {
        WINDOW_BYTES_MIN << self.borrowed.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Plays the broker for one grant, and returns the bytes that it sends.
    fn round_trip(prefetch: &mut Prefetch, batch: u32, entry_bytes: usize) -> usize {
        prefetch.grant(0);
        let mut sent = 0;
        while prefetch.permits > 0 {
            for _ in 0..prefetch.permits.min(READ_ENTRIES as i64) {
                prefetch.received(batch, entry_bytes);
                sent += entry_bytes;
            }
        }
        sent
    }

    #[test]
    fn window_grows_within_the_pool_whatever_the_batch_size_and_returns_when_idle() {
        for (batch, entry_bytes) in [(1, 1 << 10), (10, 1 << 10), (500, 1 << 19)] {
            let pool = Arc::new(Semaphore::new(2 << 20));
            let mut prefetch = Prefetch::new(pool.clone());
            let sent: Vec<_> =
                (0..20).map(|_| round_trip(&mut prefetch, batch, entry_bytes)).collect();
            assert!((900 << 10..=1100 << 10).contains(&sent[19]), "{batch}: {sent:?}");
            assert_eq!(prefetch.grant(1 << 20), None);
            assert_eq!([prefetch.review(), prefetch.review()], [false, true]);
            assert_eq!(pool.available_permits(), 2 << 20);
        }
    }

    #[test]
    fn topics_that_start_later_get_a_share_of_the_pool() {
        let pool = Arc::new(Semaphore::new(POOL_BYTES));
        let mut readers = Vec::from_iter((0..100).map(|_| Prefetch::new(pool.clone())));
        for busy in [8, 100] {
            for _ in 0..100 {
                for reader in &mut readers[..busy] {
                    round_trip(reader, 1, 16 << 10);
                }
            }
        }
        let windows = Vec::from_iter(readers.iter().map(Prefetch::window));
        assert!(windows.iter().all(|window| *window >= 256 << 10), "{windows:?}");
    }

    #[test]
    fn burst_of_batches_at_the_tail_waits_for_no_permits() {
        let mut prefetch = Prefetch::new(Arc::new(Semaphore::new(POOL_BYTES)));
        for second in 0..60 {
            prefetch.grant_at_tail();
            let permits = prefetch.permits;
            assert!(second < 3 || permits >= 120, "{permits} permits after {second} s");
            for _ in 0..10 {
                prefetch.received(12, 12 << 10);
                prefetch.grant(0);
            }
            if second % 5 == 4 {
                prefetch.review();
            }
        }
    }

    #[test]
    fn reader_without_permits_does_not_count_as_at_the_tail() {
        let mut prefetch = Prefetch::new(Arc::new(Semaphore::new(0)));
        round_trip(&mut prefetch, 100, 16 << 10);
        round_trip(&mut prefetch, 100, 16 << 10);
        prefetch.grant_at_tail();
        assert_eq!(prefetch.permits, 1);
    }
}
