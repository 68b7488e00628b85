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
        let window = self.window();
        if buffered > window / 2 {
            return None;
        }
        if self.since_growth >= window && window < WINDOW_BYTES_MAX {
            self.since_growth = 0;
            self.borrowed.extend(self.pool.clone().try_acquire_many_owned(window as u32).ok());
        }
        if self.sample.entries > 0 {
            self.typical = Some(std::mem::take(&mut self.sample));
        }
        let wanted = self.typical.map_or(1, |Sample { entries, messages, bytes }| {
            let fitting = ((self.window() - buffered) * entries / bytes.max(1)).max(1);
            let in_earlier_reads = fitting.saturating_sub(READ_ENTRIES) * messages / entries;
            (fitting.min(READ_ENTRIES) + in_earlier_reads).min(PERMITS_MAX) as i64
        });
        let more = u32::try_from(wanted - self.permits).unwrap_or(u32::MAX);
        (self.permits <= wanted / 2).then(|| {
            self.permits += i64::from(more);
            more
        })
    }

    /// Whether the entries have become so much larger that the reader must be closed. Permits
    /// cannot be taken back.
    pub(super) fn overflows(&self, buffered: usize) -> bool {
        buffered > self.window() + OVERFLOW_BYTES
    }

    /// Shrinks a window that was not used since the last call. Returns whether nothing arrived.
    pub(super) fn review(&mut self) -> bool {
        let received = std::mem::take(&mut self.since_review);
        if received < self.window() {
            self.borrowed.clear();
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
            let pool = Arc::new(Semaphore::new(1 << 20));
            let mut prefetch = Prefetch::new(pool.clone());
            let sent: Vec<_> =
                (0..20).map(|_| round_trip(&mut prefetch, batch, entry_bytes)).collect();
            assert!((900 << 10..=1100 << 10).contains(&sent[19]), "{batch}: {sent:?}");
            assert_eq!(prefetch.grant(1 << 20), None);
            assert_eq!([prefetch.review(), prefetch.review()], [false, true]);
            assert_eq!(pool.available_permits(), 1 << 20);
        }
    }
}
