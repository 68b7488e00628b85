//! Finds the producers that connect only to publish. It does no I/O.

use std::time::Duration;

use georepl_cursor::Place;
use tokio::time::Instant;

/// A partition that has grown without a producer is in use for at least so long.
pub(super) const QUIET_MIN: Duration = Duration::from_secs(5);
pub(super) const QUIET_MAX: Duration = Duration::from_secs(60);

/// One partition, as of its last survey.
#[derive(Clone)]
pub(super) struct Growth {
    end: Option<Place>,
    had_producer: bool,
    /// When it last grew without a producer.
    pub(super) grown: Option<Instant>,
    quiet_time: Duration,
    pub(super) is_in_use: bool,
}

impl Growth {
    pub(super) const fn new(end: Option<Place>) -> Self {
        Self { end, had_producer: false, grown: None, quiet_time: QUIET_MIN, is_in_use: false }
    }

    /// It has to be quiet for twice the time between its last two messages, up to `quiet_max`.
    pub(super) fn on_survey(
        &mut self,
        now: Instant,
        end: Option<Place>,
        has_producer: bool,
        quiet_max: Duration,
    ) {
        // One survey may happen to see such a producer.
        let is_explained = match self.is_in_use {
            true => self.had_producer && has_producer,
            false => self.had_producer || has_producer,
        };
        if end > self.end && !is_explained {
            let interval = now - self.grown.replace(now).unwrap_or(now);
            self.quiet_time = (interval * 2).clamp(QUIET_MIN, quiet_max);
        }
        self.end = self.end.max(end);
        self.had_producer = has_producer;
        self.is_in_use = self.grown.is_some_and(|time| now < time + self.quiet_time);
    }
}

#[cfg(test)]
mod tests {
    use georepl_storage::LedgerId;

    use super::*;

    /// Each survey has its second, the entries, and whether a producer is connected.
    fn is_in_use(surveys: &[(u64, u64, bool)]) -> bool {
        let end = |entries| Some(Place { ledger: LedgerId(1), entries });
        let (mut growth, start) = (Growth::new(end(0)), Instant::now());
        for &(second, entries, has_producer) in surveys {
            growth.on_survey(
                start + Duration::from_secs(second),
                end(entries),
                has_producer,
                QUIET_MAX,
            );
        }
        growth.is_in_use
    }

    #[test]
    fn growth_without_a_producer_is_use_until_the_partition_is_quiet() {
        assert!(!is_in_use(&[(1, 1, true), (2, 2, false)]), "a producer has stopped");
        assert!(is_in_use(&[(1, 1, false), (5, 1, false)]));
        assert!(!is_in_use(&[(1, 1, false), (6, 1, false)]));
        assert!(is_in_use(&[(1, 1, false), (11, 2, false), (30, 2, false)]));
        assert!(!is_in_use(&[(1, 1, false), (11, 2, false), (31, 2, false)]));
        assert!(is_in_use(&[(1, 1, false), (4, 2, true), (7, 2, false)]), "it was seen once");
    }
}
