//! Sizes what is in flight by the rate at which it completes. Ledger writers and replicators use it.
//!
//! One batch at a time is timed. The entries in flight when it was sent, divided by its latency,
//! give the completion rate. The limit is what that rate completes in one round trip plus one second.
//! Entries and bytes have separate limits, because a server may throttle either.

use std::time::Duration;

use crate::time::Time;

/// How long an entry should queue at a slow server, and so delay its other clients.
const QUEUE_DELAY: Duration = Duration::from_secs(1);
/// This many entries may always be in flight. Their latency counts as the round trip.
const ENTRIES_MIN: u64 = 2;
/// The limit grows by at most this factor per round trip.
pub const GROWTH_MAX: u64 = 8;
/// The growth factor is the latency in these units, and at least 2. Short round trips make slow
/// growth cheap, and slow growth keeps a rate limiter's first burst from opening the whole window.
const GROWTH_UNIT: Duration = Duration::from_millis(15);

/// An amount of entries that were sent and have not completed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct InFlight {
    /// Their number.
    pub entries: u64,
    /// Their size.
    pub bytes: u64,
}

/// The limit of one sender. `P` identifies an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct SendLimit<P> {
    limit: InFlight,
    /// The latency without a queue.
    round_trip: Option<Duration>,
    sample: Option<Sample<P>>,
}

/// The batch that is being timed, and all that was in flight with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Sample<P> {
    last: P,
    sent_at: Time,
    in_flight: InFlight,
}

impl<P: Copy> SendLimit<P> {
    /// A limit that starts at `initial`.
    #[must_use]
    pub const fn new(initial: InFlight) -> Self {
        Self { limit: initial, round_trip: None, sample: None }
    }

    /// The current limit.
    #[must_use]
    pub const fn get(&self) -> InFlight {
        self.limit
    }

    /// Whether another entry may be sent.
    #[must_use]
    pub const fn admits(&self, InFlight { entries, bytes }: InFlight) -> bool {
        (entries < self.limit.entries && bytes < self.limit.bytes) || entries < ENTRIES_MIN
    }

    /// A batch that ends at `last` was sent. `in_flight` includes it.
    pub fn on_sent(&mut self, now: Time, last: P, in_flight: InFlight) {
        self.sample.get_or_insert(Sample { last, sent_at: now, in_flight });
    }

    /// At least one entry has completed.
    pub fn on_completed(&mut self, now: Time, is_in_flight: impl FnOnce(P) -> bool) {
        let Some(Sample { last, sent_at, in_flight }) = self.sample else { return };
        let latency = now.saturating_since(sent_at);
        // The very first completion has not queued behind entries of this sender.
        let round_trip = self.round_trip.get_or_insert(latency);
        if is_in_flight(last) {
            return;
        }
        self.sample = None;
        if latency < *round_trip || in_flight.entries <= ENTRIES_MIN {
            *round_trip = latency;
        }
        let growth = latency.div_duration_f64(GROWTH_UNIT).clamp(2.0, GROWTH_MAX as f64);
        let factor = (*round_trip + QUEUE_DELAY).div_duration_f64(latency).min(growth);
        let resize = |limit: u64, in_flight: u64| {
            let fitting = in_flight as f64 * factor;
            // A fast sample never lowers the limit: the sender may have had little to send.
            if factor < 1.0 { limit.min(fitting as u64) } else { limit.max(fitting.ceil() as u64) }
        };
        self.limit.entries = resize(self.limit.entries, in_flight.entries);
        self.limit.bytes = resize(self.limit.bytes, in_flight.bytes);
    }

    /// The timed batch will not complete.
    pub const fn cancel_sample(&mut self) {
        self.sample = None;
    }
}
