//! The bounds of one replicator.

use std::num::NonZeroU32;
use std::time::Duration;

use georepl_storage::{Advice, Backoff};

/// The window sizes and timeouts of one replicator. The defaults suit a round trip of up to 200 ms.
///
/// The window is an upper bound. Within it, the replicator keeps in flight what the remote confirms
/// in one round trip plus one second.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Limits {
    /// The limit for entries that are read and not yet acknowledged, at least 1. Throughput is at
    /// most this many entries per round trip. Each costs about 100 bytes, and is sent again after a
    /// lost connection. Default: 131,072, which fills 1 Gb/s at 150 ms with entries of 150 bytes.
    pub window_entries: u32,
    /// The limit for their stored bytes. A larger entry is sent alone. Default: 64 MiB, which fills
    /// 1 Gb/s at 500 ms.
    pub window_bytes: u64,
    /// The limit for entries sent per second. A batch counts as one. Default: no limit.
    pub entries_per_second: Option<NonZeroU32>,
    /// The limit for entries in one read. Default: 500.
    pub read_entries: u32,
    /// The limit for bytes in one read. Default: 5 MiB.
    pub read_bytes: u64,
    /// The number of concurrent reads, from 1 to 16. More reads hide the latency of slow storage.
    /// Default: 2.
    pub reads_in_flight: u32,
    /// The timeout of a read, after which the cursor is rewound. It must exceed the storage's own
    /// timeouts. Default: 30 s.
    pub read_timeout: Duration,
    /// The timeout for the oldest outstanding receipt, after which the session ends. Receipts for
    /// later entries do not restart it, but a progress report of the remote does. Each consecutive
    /// expiry doubles it, up to four times this value. Default: 30 s.
    pub receipt_timeout: Duration,
    /// The timeout of a session's handshake. It restarts and doubles like `receipt_timeout`.
    /// Default: 10 s.
    pub open_timeout: Duration,
    /// The delay between attempts to open a session. Default: 100 ms to 60 s.
    pub open_backoff: Backoff,
    /// The delay before a refused entry is sent again. Default: 100 ms to 60 s.
    pub refused_backoff: Backoff,
    /// The delay after a failed or empty read. The next read requests a single entry. Default: 1 s
    /// to 60 s.
    pub read_backoff: Backoff,
}

impl Default for Limits {
    fn default() -> Self {
        let longest = Duration::from_secs(60);
        let quick = Backoff { first: Duration::from_millis(100), longest };
        Self {
            window_entries: 131_072,
            window_bytes: 64 << 20,
            entries_per_second: None,
            read_entries: 500,
            read_bytes: 5 << 20,
            reads_in_flight: 2,
            read_timeout: Duration::from_secs(30),
            receipt_timeout: Duration::from_secs(30),
            open_timeout: Duration::from_secs(10),
            open_backoff: quick,
            refused_backoff: quick,
            read_backoff: Backoff { first: Duration::from_secs(1), longest },
        }
    }
}

/// A limit is out of range.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{name} is {value}; set it to {range}")]
pub struct LimitsError {
    name: &'static str,
    value: u64,
    range: &'static str,
}

impl LimitsError {
    /// Whether to retry, reopen or give up.
    pub const fn advice(&self) -> Advice {
        Advice::GiveUp
    }
}

impl Limits {
    /// Checks that each limit is in range.
    ///
    /// # Errors
    /// [`LimitsError`] for the first that is not.
    pub fn validate(&self) -> Result<(), LimitsError> {
        let check = |name, value: u64, valid: bool, range| {
            if valid { Ok(()) } else { Err(LimitsError { name, value, range }) }
        };
        let positive = |name, value: u64| check(name, value, value > 0, "at least 1");
        positive("window_entries", self.window_entries.into())?;
        positive("window_bytes", self.window_bytes)?;
        positive("read_entries", self.read_entries.into())?;
        positive("read_bytes", self.read_bytes)?;
        let reads = self.reads_in_flight;
        check("reads_in_flight", reads.into(), (1..=16).contains(&reads), "1 to 16")?;
        // What is over before it has begun is tried again without a pause and never gets anywhere.
        let spans = [
            ("read_timeout", self.read_timeout),
            ("receipt_timeout", self.receipt_timeout),
            ("open_timeout", self.open_timeout),
            ("open_backoff.first", self.open_backoff.first),
            ("open_backoff.longest", self.open_backoff.longest),
            ("refused_backoff.first", self.refused_backoff.first),
            ("refused_backoff.longest", self.refused_backoff.longest),
            ("read_backoff.first", self.read_backoff.first),
            ("read_backoff.longest", self.read_backoff.longest),
        ];
        for (name, span) in spans {
            let millis = u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
            check(name, millis, millis > 0, "at least 1 ms")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spans_that_would_never_let_anything_happen_are_refused_by_name() {
        let zero = |set: fn(&mut Limits) -> &mut Duration| {
            let mut limits = Limits::default();
            *set(&mut limits) = Duration::from_micros(999);
            limits.validate().unwrap_err().to_string()
        };
        assert_eq!(zero(|l| &mut l.read_timeout), "read_timeout is 0; set it to at least 1 ms");
        assert!(zero(|l| &mut l.receipt_timeout).starts_with("receipt_timeout is 0;"));
        assert!(zero(|l| &mut l.open_timeout).starts_with("open_timeout is 0;"));
        assert!(zero(|l| &mut l.open_backoff.first).starts_with("open_backoff.first is 0;"));
        assert!(zero(|l| &mut l.read_backoff.longest).starts_with("read_backoff.longest is 0;"));
        assert_eq!(Limits::default().validate(), Ok(()));
    }
}
