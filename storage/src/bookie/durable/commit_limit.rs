//! Sizes a bookie's commits by the speed of its disk.
//!
//! A bookie responds only after a commit. Without a limit, a slow disk would make it silent for longer than a request
//! timeout.

use std::time::Duration;

const COMMIT_TIME: Duration = Duration::from_secs(1);
/// Smaller commits would spend most of their time in syncs.
const BYTES_MIN: usize = 1 << 20;
/// Bounds the first commit after a disk has slowed down.
const BYTES_MAX: usize = 8 << 20;

/// A commit counts as progress for as long as it would take at this rate, because one large entry cannot be split.
const BYTES_PER_SECOND_MIN: f64 = 512.0 * 1024.0;

/// How long a commit of this size may take before its bookie is silent.
pub(super) fn allowance(bytes: usize) -> Duration {
    Duration::from_secs_f64(bytes as f64 / BYTES_PER_SECOND_MIN)
}

/// The bytes of requests after which a commit takes no more.
#[derive(Clone, Copy, Debug)]
pub(super) struct CommitLimit(usize);

impl Default for CommitLimit {
    fn default() -> Self {
        Self(BYTES_MIN)
    }
}

impl CommitLimit {
    /// The number and the total size of the requests that the next commit takes.
    pub(super) fn take(self, sizes: impl Iterator<Item = usize>) -> (usize, usize) {
        let (mut count, mut bytes) = (0, 0);
        for size in sizes {
            if self.is_reached(bytes) {
                break;
            }
            (count, bytes) = (count + 1, bytes + size);
        }
        (count, bytes)
    }

    pub(super) const fn is_reached(self, bytes: usize) -> bool {
        bytes >= self.0
    }

    pub(super) fn on_commit(&mut self, bytes: usize, took: Duration) {
        let factor = COMMIT_TIME.div_duration_f64(took).min(4.0);
        let fitting = (bytes as f64 * factor) as usize;
        // A fast commit never lowers the limit: the bookie may have had little to do.
        let limit = if factor < 1.0 { self.0.min(fitting) } else { self.0.max(fitting) };
        self.0 = limit.clamp(BYTES_MIN, BYTES_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The size of the tenth commit of 64 KiB entries at this speed.
    fn settle(limit: &mut CommitLimit, mib_per_second: f64) -> usize {
        let mut commit = || {
            let (_, bytes) = limit.take(std::iter::repeat(64 << 10));
            let seconds = bytes as f64 / mib_per_second / f64::from(1 << 20);
            limit.on_commit(bytes, Duration::from_secs_f64(seconds));
            bytes
        };
        (0..10).map(|_| commit()).fold(0, |_, last| last)
    }

    #[test]
    fn commit_takes_about_a_second_within_its_bounds() {
        let mut limit = CommitLimit::default();
        assert_eq!(settle(&mut limit, 500.0), BYTES_MAX);
        assert_eq!(settle(&mut limit, 2.0), 2 << 20);
        assert_eq!(settle(&mut limit, 0.1), BYTES_MIN);
        assert_eq!(settle(&mut limit, 4.0), 4 << 20);
        assert_eq!(limit.take([100 << 20, 1].into_iter()), (1, 100 << 20));
    }
}
