//! A replicator's stats in the format of Pulsar's `topics stats`.

use std::time::Duration;

use georepl_storage::Time;

use crate::machine::Accounting;
use crate::metrics::Backlog;

/// A replicator's statistics, with the JSON names of Pulsar's `topics stats`.
#[derive(Clone, Copy, Debug, PartialEq, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ReplicatorStats {
    /// Entries acknowledged by the remote per second, since the previous sample and over at least
    /// one second.
    pub msg_rate_out: f64,
    /// Their stored bytes per second.
    pub msg_throughput_out: f64,
    /// Entries acknowledged by the remote.
    pub msg_out_count: u64,
    /// Their stored bytes.
    pub bytes_out_count: u64,
    /// Entries that are not acknowledged.
    pub replication_backlog: u64,
    /// Whether a session is open.
    pub connected: bool,
    /// The age of the oldest unacknowledged entry; 0 without a backlog. It is a lower bound until that entry has been
    /// read. [`Replicator::backlog`](crate::Replicator::backlog) waits for the read.
    pub replication_delay_in_seconds: u64,
}

/// Derives rates from the counters.
#[derive(Default)]
pub(crate) struct Rates {
    sample: (Time, u64, u64),
    rates: (f64, f64),
}

/// Rates are taken over at least this long.
const RATE_INTERVAL: Duration = Duration::from_secs(1);

impl Rates {
    pub(crate) fn stats(
        &mut self,
        now: Time,
        accounting: &Accounting,
        backlog: Backlog,
        connected: bool,
    ) -> ReplicatorStats {
        let Accounting { published, published_bytes, .. } = *accounting;
        let (then, entries, bytes) = self.sample;
        let interval = now.saturating_since(then);
        if interval >= RATE_INTERVAL {
            let per_second =
                |now: u64, then: u64| now.saturating_sub(then) as f64 / interval.as_secs_f64();
            self.rates = (per_second(published, entries), per_second(published_bytes, bytes));
            self.sample = (now, published, published_bytes);
        }
        ReplicatorStats {
            msg_rate_out: self.rates.0,
            msg_throughput_out: self.rates.1,
            msg_out_count: published,
            bytes_out_count: published_bytes,
            replication_backlog: backlog.entries,
            connected,
            replication_delay_in_seconds: backlog.oldest_age.as_secs(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_are_taken_over_a_second_at_least() {
        let mut rates = Rates::default();
        let mut rate = |millis: u64, entries: u64| {
            let now = Time::ZERO + Duration::from_millis(millis);
            let mut accounting = Accounting::default();
            accounting.published = entries;
            rates.stats(now, &accounting, Backlog::default(), true).msg_rate_out
        };
        assert_eq!((rate(999, 50), rate(2_000, 100), rate(2_500, 900)), (0.0, 50.0, 50.0));
    }
}
