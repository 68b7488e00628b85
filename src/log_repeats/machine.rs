//! Counts the repeats of each cause, and decides when a summary is due. This module has no clock and does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::cause::Occurrence;

/// The first summary comes early, to show how many topics a cause affects.
const FIRST_SUMMARY_DELAY: Duration = Duration::from_secs(5);
const SUMMARY_INTERVAL: Duration = Duration::from_secs(60);
/// A cause has ended after this time without a repeat. The longest retry delay is a minute by default.
pub(super) const QUIET_TIME: Duration = Duration::from_secs(120);
/// The further causes of one statement count as one, because a client can vary the text of its refusal.
pub(super) const CAUSES_PER_SITE_MAX: usize = 16;
/// A summary counts at most this many topics.
const TOPICS_MAX: usize = 100_000;
const EXAMPLES_MAX: usize = 3;

/// The current causes, by the statement that logs them. `None` stands for those beyond its limit.
#[derive(Default)]
pub(super) struct Causes(BTreeMap<&'static str, BTreeMap<Option<String>, Cause>>);

struct Cause {
    is_error: bool,
    last_text: String,
    last_time: Instant,
    next_summary: Instant,
    total: u64,
    /// The repeats since the last line about this cause, and their topics.
    unreported: u64,
    topics: BTreeSet<String>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Summary {
    /// The repeats since the last line about a cause.
    Repeated { last: String, is_error: bool, times: u64, topics: usize, examples: Vec<String> },
    /// A cause that had repeats has stopped. `times` counts all its lines.
    Ended { last: String, times: u64 },
}

impl Causes {
    /// Whether to log the line. Otherwise a summary will count it.
    pub(super) fn admit(&mut self, occurrence: Occurrence, now: Instant) -> bool {
        let Occurrence { site, cause, text, topic, is_error } = occurrence;
        let causes = self.0.entry(site).or_default();
        let mut key = Some(cause);
        if causes.len() >= CAUSES_PER_SITE_MAX && !causes.contains_key(&key) {
            key = None;
        }
        let cause = causes.entry(key).or_insert_with(|| Cause {
            is_error,
            last_text: String::new(),
            last_time: now,
            next_summary: now + FIRST_SUMMARY_DELAY,
            total: 0,
            unreported: 0,
            topics: BTreeSet::new(),
        });
        (cause.last_text, cause.last_time) = (text, now);
        cause.total += 1;
        if cause.topics.len() < TOPICS_MAX {
            cause.topics.extend(topic);
        }
        cause.unreported += u64::from(cause.total > 1);
        cause.total == 1
    }

    /// The summaries to log now. An ended cause is forgotten, so its next line is logged.
    pub(super) fn due(&mut self, now: Instant) -> Vec<Summary> {
        let mut summaries = Vec::new();
        for causes in self.0.values_mut() {
            causes.retain(|_, cause| {
                if cause.unreported > 0 && now >= cause.next_summary {
                    summaries.push(cause.summarize(now));
                }
                let has_ended = now >= cause.last_time + QUIET_TIME;
                if has_ended && cause.total > 1 {
                    let last = cause.last_text.clone();
                    summaries.push(Summary::Ended { last, times: cause.total });
                }
                !has_ended
            });
        }
        summaries
    }
}

impl Cause {
    fn summarize(&mut self, now: Instant) -> Summary {
        self.next_summary = now + SUMMARY_INTERVAL;
        let topics = std::mem::take(&mut self.topics);
        Summary::Repeated {
            last: self.last_text.clone(),
            is_error: self.is_error,
            times: std::mem::take(&mut self.unreported),
            topics: topics.len(),
            examples: topics.into_iter().take(EXAMPLES_MAX).collect(),
        }
    }
}
