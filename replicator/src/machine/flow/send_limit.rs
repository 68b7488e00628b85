//! Sizes what is in flight to the remote by the rate of its receipts.
//!
//! One batch at a time is timed. The entries in flight when it was sent, divided by its latency,
//! give the receipt rate. The limit is what that rate completes in one round trip plus
//! [`QUEUE_DELAY`]. Entries and bytes have separate limits, because a broker may throttle either.

use std::time::Duration;

use georepl_cursor::Position;
use georepl_storage::Time;

use crate::window::Window;

/// How long an entry should queue at a slow remote, and so delay others on its connection.
const QUEUE_DELAY: Duration = Duration::from_secs(1);
const INITIAL_ENTRIES: u64 = 256;
const INITIAL_BYTES: u64 = 256 << 10;
/// This many entries may always be in flight. Their latency counts as the round trip.
const ENTRIES_MIN: u64 = 2;
/// The limit grows by at most this factor per round trip.
const GROWTH_MAX: u64 = 8;
/// The growth factor is the latency in these units, and at least 2. Short round trips make slow
/// growth cheap, and slow growth keeps a rate limiter's first burst from opening the whole window.
const GROWTH_UNIT: Duration = Duration::from_millis(15);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct SendLimit {
    entries: u64,
    bytes: u64,
    /// The latency without a queue.
    round_trip: Option<Duration>,
    sample: Option<Sample>,
}

/// The batch that is being timed, and all that was in flight with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Sample {
    last: Position,
    sent_at: Time,
    entries: u64,
    bytes: u64,
}

impl Default for SendLimit {
    fn default() -> Self {
        Self { entries: INITIAL_ENTRIES, bytes: INITIAL_BYTES, round_trip: None, sample: None }
    }
}

impl SendLimit {
    /// Whether another entry may be sent.
    pub(super) fn admits<E>(&self, window: &Window<E>) -> bool {
        let entries = window.unanswered() as u64;
        (entries < self.entries && window.unanswered_bytes() < self.bytes) || entries < ENTRIES_MIN
    }

    pub(super) fn free_entries<E>(&self, window: &Window<E>) -> usize {
        usize::try_from(self.entries).unwrap_or(usize::MAX).saturating_sub(window.unanswered())
    }

    /// Whether the window already holds all that the next round trip can send.
    pub(super) fn pauses_reads<E>(&self, window: &Window<E>) -> bool {
        let unsent = window.bytes() - window.unanswered_bytes();
        !self.admits(window) && unsent / GROWTH_MAX > self.bytes
    }

    /// A batch that ends at `last` was sent.
    pub(super) fn on_sent<E>(&mut self, now: Time, last: Position, window: &Window<E>) {
        let (entries, bytes) = (window.unanswered() as u64, window.unanswered_bytes());
        self.sample.get_or_insert(Sample { last, sent_at: now, entries, bytes });
    }

    /// Receipts were applied to the window.
    pub(super) fn on_receipts<E>(&mut self, now: Time, window: &Window<E>) {
        let Some(sample) = self.sample else { return };
        let latency = now.saturating_since(sample.sent_at);
        // The very first receipt has not queued behind entries of this topic.
        let round_trip = self.round_trip.get_or_insert(latency);
        if window.is_unanswered(sample.last) {
            return;
        }
        self.sample = None;
        if latency < *round_trip || sample.entries <= ENTRIES_MIN {
            *round_trip = latency;
        }
        let growth = latency.div_duration_f64(GROWTH_UNIT).clamp(2.0, GROWTH_MAX as f64);
        let factor = (*round_trip + QUEUE_DELAY).div_duration_f64(latency).min(growth);
        let resize = |limit: u64, in_flight: u64| {
            let fitting = in_flight as f64 * factor;
            // A fast sample never lowers the limit: the source may have had little to send.
            if factor < 1.0 { limit.min(fitting as u64) } else { limit.max(fitting.ceil() as u64) }
        };
        self.entries = resize(self.entries, sample.entries);
        self.bytes = resize(self.bytes, sample.bytes);
    }

    /// The session of the timed batch has ended.
    pub(super) fn cancel_sample(&mut self) {
        self.sample = None;
    }
}
