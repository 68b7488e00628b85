//! Whether the last run into a backup was complete. It does no I/O.

use georepl_cursor::Place;
use georepl_replicator::message::Facts;
use georepl_replicator::pulsar::failover::TopicStart;

/// One cluster's last run. A run with subscriptions records it with their positions.
pub(crate) struct LastRun<'a> {
    pub(crate) cluster: &'a str,
    pub(super) topic: TopicStart,
    /// It has selected the topic, and has not read it.
    pub(super) is_unread: bool,
    /// The end that it had yet to reach.
    pub(super) awaited: Option<Place>,
    pub(super) failure: Option<&'a str>,
    /// The topic that had replaced the backed-up one, if the failure is only about that.
    pub(super) failed_in: Option<TopicStart>,
}

impl<'a> LastRun<'a> {
    /// Takes an entry of the backup. The run may have reached its end after its last record.
    pub(crate) fn on_entry(&mut self, facts: &Facts<'_>) {
        if self.topic.origin(facts, self.cluster).map(Place::after) >= self.awaited {
            self.awaited = None;
        }
    }

    pub(crate) const fn is_unfinished(&self) -> bool {
        self.is_unread || self.awaited.is_some()
    }

    /// Why it has failed, unless it did so in the topic that was created at `restored_ms`. A backup
    /// that is still running takes a restored topic for a gap.
    pub(crate) fn failure(&self, restored_ms: u64) -> Option<&'a str> {
        let is_restored = self.failed_in.is_some_and(|topic| topic.was_created_at(restored_ms));
        self.failure.filter(|_| !is_restored)
    }

    /// `None` if it has recorded its end.
    pub(crate) fn describe_incomplete(&self) -> Option<String> {
        let cluster = self.cluster;
        match self.failure {
            Some(cause) => Some(format!("the last backup from {cluster} failed: {cause}")),
            None => self.is_unfinished().then(|| {
                format!(
                    "the backup from {cluster} is unfinished; run it again unless it is running"
                )
            }),
        }
    }

    /// Whether it has failed in a topic that is known to be newer than the backed-up one.
    pub(crate) fn has_failed_in_successor(&self) -> bool {
        self.failed_in.is_some_and(|topic| topic.is_later_than(&self.topic))
    }
}
