//! Tells from a replication's reports how far the copy is, and how long it will take. It does no I/O.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use georepl::__private::{counted, finding_of_progress};
use georepl::manager::Progress;

/// The time left follows from how the backlog has fallen in about this time.
const WINDOW: Duration = Duration::from_secs(30);
/// A shorter time measures mostly how the topics open.
const WINDOW_MIN: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct Copying {
    /// By topic, how many entries the replication has handled once it has passed its first known backlog.
    targets: BTreeMap<String, u64>,
    /// The topics that another process replicates.
    standing_by: BTreeSet<String>,
    /// The total backlog at recent times.
    samples: VecDeque<(Instant, u64)>,
    is_done: bool,
    topics: usize,
    handled: u64,
    /// `None` until each topic has opened.
    backlog: Option<u64>,
    /// Why the first stalled topic is, and how many are.
    stall: Option<(String, usize)>,
}

pub(super) fn is_standby(topic: &Progress) -> bool {
    topic.waiting.as_deref() == Some("standby")
}

impl Copying {
    pub(super) fn update(&mut self, topics: &[Progress], now: Instant) {
        let handled =
            |topic: &Progress| topic.published + topic.duplicate + topic.filtered + topic.expired;
        let mut is_done = !topics.is_empty();
        for topic in topics {
            let has_passed = !topic.backlog_unknown && {
                let target = self
                    .targets
                    .entry(topic.topic.clone())
                    .or_insert_with(|| handled(topic) + topic.backlog);
                topic.backlog == 0 || handled(topic) >= *target
            };
            is_done &= has_passed || topic.needs_operator;
        }
        (self.is_done, self.topics, self.handled) =
            (is_done, topics.len(), topics.iter().map(handled).sum());
        self.standing_by = topics
            .iter()
            .filter(|topic| is_standby(topic))
            .map(|topic| topic.topic.clone())
            .collect();
        self.backlog =
            topics.iter().map(|topic| (!topic.backlog_unknown).then_some(topic.backlog)).sum();

        let is_stalled =
            |topic: &&Progress| !is_standby(topic) && (topic.retrying || topic.failed.is_some());
        let mut stalled = topics.iter().filter(is_stalled);
        self.stall = stalled.next().map(|first| {
            let cause = finding_of_progress(first)
                .map_or_else(|| first.why.clone(), |finding| finding.detail);
            (format!("{}: {cause}", first.topic), 1 + stalled.count())
        });
        self.samples.retain(|(time, _)| now - *time <= WINDOW);
        self.samples.extend(self.backlog.map(|backlog| (now, backlog)));
    }

    /// The partitions that this process has opened, and that no other one replicates.
    pub(super) fn own_partitions(&self) -> Vec<String> {
        self.targets.keys().filter(|topic| !self.standing_by.contains(*topic)).cloned().collect()
    }

    /// Whether each topic has passed its history, or needs an operator.
    pub(super) const fn is_done(&self) -> bool {
        self.is_done
    }

    pub(super) fn has_other_owner(&self, topic: &str) -> bool {
        self.standing_by.contains(topic)
    }

    /// From 0 to 1.
    pub(super) fn fraction(&self) -> f64 {
        self.backlog
            .map_or(0.0, |backlog| self.handled as f64 / (self.handled + backlog).max(1) as f64)
    }

    /// `None` unless the backlog falls.
    pub(super) fn time_left(&self) -> Option<Duration> {
        let ((earlier, before), (now, backlog)) = (self.samples.front()?, self.samples.back()?);
        let fallen = before
            .checked_sub(*backlog)
            .filter(|fallen| *fallen > 0 && *now - *earlier >= WINDOW_MIN)?;
        Duration::try_from_secs_f64(
            (*now - *earlier).as_secs_f64() * *backlog as f64 / fallen as f64,
        )
        .ok()
    }

    pub(super) fn describe(&self) -> String {
        let behind = self
            .backlog
            .map_or_else(|| "backlog unknown".into(), |backlog| format!("{backlog} behind"));
        let elsewhere = match self.standing_by.len() {
            0 => String::new(),
            count => format!("; another process replicates {count}"),
        };
        format!(
            "{}: {} copied, {behind}{elsewhere}",
            counted(self.topics, "partition"),
            counted(self.handled, "entry")
        )
    }

    pub(super) fn describe_stall(&self) -> Option<String> {
        self.stall.as_ref().map(|(cause, count)| format!("{count} stalled, such as {cause}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topic(name: &str, published: u64, backlog: Option<u64>) -> Progress {
        let mut topic = Progress::default();
        (topic.topic, topic.published) = (name.into(), published);
        (topic.backlog, topic.backlog_unknown) = (backlog.unwrap_or(0), backlog.is_none());
        topic
    }

    #[test]
    fn copy_is_done_once_each_topic_has_passed_its_history_under_traffic() {
        let (mut copying, start) = (Copying::default(), Instant::now());
        let mut update = |second, topics: &[Progress]| {
            copying.update(topics, start + Duration::from_secs(second));
            (copying.is_done(), copying.time_left().map(|time| time.as_secs()))
        };
        assert_eq!(update(0, &[]), (false, None));
        assert_eq!(update(40, &[topic("a", 0, Some(1_000)), topic("b", 0, None)]), (false, None));
        assert_eq!(
            update(41, &[topic("a", 100, Some(950)), topic("b", 0, Some(50))]),
            (false, None)
        );
        assert_eq!(
            update(51, &[topic("a", 400, Some(750)), topic("b", 50, Some(0))]),
            (false, Some(30))
        );
        assert!(update(70, &[topic("a", 1_000, Some(200)), topic("b", 50, Some(0))]).0);
    }

    #[test]
    fn outage_is_waited_for_and_a_blocked_topic_is_left_to_the_cut_over() {
        let (mut copying, mut stalled) = (Copying::default(), topic("a", 0, Some(10)));
        stalled.retrying = true;
        copying.update(std::slice::from_ref(&stalled), Instant::now());
        assert!(!copying.is_done() && copying.describe_stall().is_some());
        stalled.needs_operator = true;
        copying.update(&[stalled], Instant::now());
        assert!(copying.is_done());
    }
}
