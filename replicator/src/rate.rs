//! Rates, and the token bucket that enforces every rate limit.

#[cfg(feature = "io")]
mod limiter;

use std::time::Duration;

use georepl_storage::Time;

#[cfg(feature = "io")]
pub(crate) use limiter::Cost;
#[cfg(feature = "io")]
pub use limiter::{Rate, RateLimiter};

/// The bucket holds the tokens of this much time.
const BURST: Duration = Duration::from_millis(100);

/// A token bucket, stored as the time at which it is full again. Any charge is accepted, so an
/// entry larger than the bucket passes and delays the entries after it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Bucket {
    full_at: Time,
}

impl Bucket {
    /// When to try again, if the bucket is empty. It is half full then, so a late timer does not
    /// lower the rate.
    pub(crate) fn empty_until(self, now: Time) -> Option<Time> {
        let used = self.full_at.saturating_since(now);
        (used > BURST).then(|| now + (used - BURST / 2))
    }

    /// Takes `amount` tokens. `per_second` must not be 0.
    pub(crate) fn charge(&mut self, now: Time, amount: u64, per_second: u64) {
        let nanos = u128::from(amount) * 1_000_000_000 / u128::from(per_second);
        let refill = Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX));
        self.full_at = self.full_at.max(now) + refill;
    }
}
