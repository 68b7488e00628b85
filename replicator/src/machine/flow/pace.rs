//! The limit of the rate at which entries are sent.

use std::num::NonZeroU32;
use std::time::Duration;

use georepl_storage::Time;

/// A token bucket, kept as the time until which what was sent has used the rate up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Pace {
    used_until: Time,
    resumes_at: Option<Time>,
}

impl Pace {
    /// Whether an entry may go now; it is charged if so.
    pub(super) fn admit(&mut self, now: Time, per_second: Option<NonZeroU32>) -> bool {
        let Some(per_second) = per_second else { return true };
        let ahead = self.used_until.saturating_since(now);
        if ahead > BURST {
            // Before the bucket is full again, so that a timer which is late costs nothing of the rate.
            self.resumes_at = Some(now + (ahead - BURST / 2));
            return false;
        }
        self.used_until = now + (ahead + Duration::from_secs(1) / per_second.get());
        self.resumes_at = None;
        true
    }

    pub(super) fn expire(&mut self, now: Time) {
        self.resumes_at.take_if(|at| *at <= now);
    }

    /// When to ask again for the entry that was not admitted.
    pub(super) fn resumes_at(&self) -> Option<Time> {
        self.resumes_at
    }
}

/// What may be sent in this time may be sent at once.
const BURST: Duration = Duration::from_millis(100);
