//! Decides the permits of a [`Reader`](super::reader::Reader). Pulsar's flow control counts messages,
//! so the size of the last entry has to bound them in bytes. It does no I/O.

use std::sync::Arc;

/// The permits that are sent before the size of an entry is known.
const WINDOW_FIRST: i64 = 4;
const WINDOW_MAX: i64 = 100_000;
const GROWTH: i64 = 8;
/// What one reader may request ahead, and what all readers of a cluster share.
const READER_BYTES: i64 = 16 << 20;
const CLUSTER_BYTES: i64 = 32 << 20;

/// The cluster and each of its open readers hold a reference.
#[derive(Default)]
pub(super) struct Readers;

pub(super) struct ReadAhead {
    readers: Arc<Readers>,
    /// Messages that the broker may still send. A batch can make it negative.
    permits: i64,
    /// The permits after the next grant.
    window: i64,
    window_max: i64,
}

impl ReadAhead {
    pub(super) const fn new(readers: Arc<Readers>) -> Self {
        Self { readers, permits: 0, window: WINDOW_FIRST, window_max: WINDOW_MAX }
    }

    /// From now on, the broker sends one entry per grant.
    pub(super) const fn disable(&mut self) {
        (self.window, self.window_max) = (1, 1);
    }

    pub(super) fn received(&mut self, messages: u32, entry_bytes: usize) {
        let readers = (Arc::strong_count(&self.readers) as i64 - 1).max(1);
        let share = READER_BYTES.min(CLUSTER_BYTES / readers);
        let fitting = share * i64::from(messages) / (entry_bytes as i64).max(1);
        self.permits -= i64::from(messages);
        self.window = self.window.min(fitting.max(1));
    }

    /// The permits to send before the reader waits.
    pub(super) fn grant(&mut self) -> Option<u32> {
        if self.permits > self.window / 2 {
            return None;
        }
        let more = u32::try_from(self.window - self.permits).unwrap_or(u32::MAX);
        self.permits += i64::from(more);
        self.window = (GROWTH * self.window).min(self.window_max);
        Some(more)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Plays a broker that uses all permits, and returns the entries that it sends.
    fn round_trip(ahead: &mut ReadAhead, batch: u32, entry_bytes: usize) -> usize {
        ahead.grant();
        let mut entries = 0;
        while ahead.permits > 0 {
            ahead.received(batch, entry_bytes);
            entries += 1;
        }
        entries
    }

    #[test]
    fn readers_of_a_cluster_share_their_bytes_whatever_the_entry_size() {
        for (count, batch, entry_bytes, expected_mib) in [
            (1, 1, 512 << 10, 16),
            (16, 1, 512 << 10, 32),
            (16, 100, 128 << 10, 32),
            (16, 1, 1 << 10, 32),
            (16, 1, 4 << 20, 64),
        ] {
            let cluster = Arc::default();
            let mut readers =
                Vec::from_iter((0..count).map(|_| ReadAhead::new(Arc::clone(&cluster))));
            let mut round = || -> usize {
                readers.iter_mut().map(|it| round_trip(it, batch, entry_bytes) * entry_bytes).sum()
            };
            let later = Vec::from_iter((0..8).map(|_| round()).skip(1));
            assert_eq!(later.iter().max(), Some(&(expected_mib << 20)), "{count} of {entry_bytes}");
        }
    }

    #[test]
    fn disabled_reader_gets_one_entry_at_a_time() {
        for batch in [1, 100] {
            let mut ahead = ReadAhead::new(Arc::default());
            ahead.disable();
            assert_eq!([(); 3].map(|()| round_trip(&mut ahead, batch, 10)), [1; 3]);
        }
    }
}
