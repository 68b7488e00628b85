//! How often a topic is surveyed. The broker prints every cursor for each survey, under its lock.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use tokio::time::Instant;

use crate::pulsar::client::admin::InternalStats;

/// Each of these bytes in a response adds one interval.
const BYTES_PER_INTERVAL: usize = 256 << 10;
const INTERVALS_MAX: usize = 24;
/// A topic is idle after so many surveys without a change.
const IDLE_AFTER: u32 = 24;
const IDLE_INTERVALS: usize = 3;
/// Entries count as flowing for so long after each one.
const FLOWING_TIME: Duration = Duration::from_secs(2);
/// The record is rewritten at most once in so many reviews.
const REVIEWS_PER_CHECKPOINT: u32 = 6;
/// While a replication keeps up with flowing entries, a survey would show nothing new.
/// It costs the broker as much as a hundred entries.
const REVIEWS_PER_UNNEEDED_SURVEY: u32 = 3;

/// What a session does when an interval has passed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Review {
    Skip,
    Survey,
    /// A survey, and then a write of the record.
    Checkpoint,
}

#[derive(Default)]
pub(super) struct Pace {
    /// Of the topic's end and its mark-delete positions.
    digest: u64,
    unchanged: u32,
    response_bytes: usize,
    last_delivery: Option<Instant>,
    finished_reviews: u32,
}

impl Pace {
    pub(super) fn note(&mut self, internals: &InternalStats) {
        let mut hasher = DefaultHasher::new();
        internals.ledgers.end().hash(&mut hasher);
        internals.cursors.values().for_each(|cursor| cursor.acked.mark_delete.hash(&mut hasher));
        let is_same = std::mem::replace(&mut self.digest, hasher.finish()) == self.digest;
        self.unchanged = if is_same { self.unchanged.saturating_add(1) } else { 0 };
        self.response_bytes = internals.response_bytes;
    }

    pub(super) fn note_delivery(&mut self) {
        self.last_delivery = Some(Instant::now());
    }

    pub(super) fn is_flowing(&self) -> bool {
        self.last_delivery.is_some_and(|time| time.elapsed() < FLOWING_TIME)
    }

    pub(super) fn review(&self, needs_survey: bool) -> Review {
        let is_due = |period| (self.finished_reviews + 1).is_multiple_of(period);
        if is_due(REVIEWS_PER_CHECKPOINT) {
            Review::Checkpoint
        } else if needs_survey || !self.is_flowing() || is_due(REVIEWS_PER_UNNEEDED_SURVEY) {
            Review::Survey
        } else {
            Review::Skip
        }
    }

    /// A review that has failed is repeated after the next interval.
    pub(super) fn finish_review(&mut self) {
        self.finished_reviews += 1;
    }

    /// The jitter spreads the topics that were opened together.
    pub(super) fn interval(&self, usual: Duration) -> Duration {
        let least = if self.unchanged >= IDLE_AFTER { IDLE_INTERVALS } else { 1 };
        let intervals = (1 + self.response_bytes / BYTES_PER_INTERVAL).clamp(least, INTERVALS_MAX);
        usual.mul_f64(intervals as f64 * (1.0 - fastrand::f64() / 4.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pulsar::client::admin::samples;

    fn six_reviews(pace: &mut Pace, needs_survey: bool) -> [Review; 6] {
        std::array::from_fn(|_| {
            let review = pace.review(needs_survey);
            pace.finish_review();
            review
        })
    }

    #[tokio::test(start_paused = true)]
    async fn surveys_are_skipped_only_while_a_replication_keeps_up_with_flowing_entries() {
        use Review::{Checkpoint, Skip, Survey};
        let none_skipped = [Survey, Survey, Survey, Survey, Survey, Checkpoint];
        let mut pace = Pace::default();
        assert_eq!(six_reviews(&mut pace, false), none_skipped);

        pace.note_delivery();
        assert_eq!(six_reviews(&mut pace, false), [Skip, Skip, Survey, Skip, Skip, Checkpoint]);
        assert_eq!(six_reviews(&mut pace, true), none_skipped);

        tokio::time::advance(FLOWING_TIME).await;
        assert_eq!(six_reviews(&mut pace, false), none_skipped);
    }

    #[test]
    fn idle_topics_and_large_responses_are_surveyed_less_often() {
        let mut pace = Pace::default();
        let mut survey = |mark_delete: &str, response_bytes| {
            let stats = samples::internal_stats(mark_delete, "[]");
            let mut internals: InternalStats = serde_json::from_value(stats).unwrap();
            internals.response_bytes = response_bytes;
            pace.note(&internals);
            pace.interval(Duration::from_secs(4)).as_secs_f64()
        };
        assert!((0..IDLE_AFTER).all(|_| survey("3:1", 2_000) <= 4.0));
        assert!(survey("3:1", 2_000) >= 9.0);
        assert!(survey("3:2", 2_000) <= 4.0);
        assert!((27.0..=36.0).contains(&survey("3:3", 2_100_000)));
    }
}
