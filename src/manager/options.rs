//! The settings of one replication.

use std::num::NonZeroU32;

use georepl_replicator::Poison;

/// The settings of one replication. By default it follows the topic until it is stopped, and
/// restarts one second after a failure.
#[derive(Clone, Copy, Debug)]
#[must_use]
pub struct Options {
    pub(super) until_drained: bool,
    pub(super) stop_when_blocked: bool,
    pub(super) poison: Poison,
    pub(super) rate: Option<NonZeroU32>,
}

impl Options {
    /// The default settings.
    pub fn new() -> Self {
        Self { until_drained: false, stop_when_blocked: false, poison: Poison::Block, rate: None }
    }

    /// Finishes when the current backlog is replicated, or at the first failure that needs a
    /// restart or an operator. An unreachable remote is still retried.
    pub fn until_drained(self) -> Self {
        Self { until_drained: true, stop_when_blocked: true, ..self }
    }

    /// Fails when the replication needs an operator. By default it waits for one.
    pub fn stop_when_blocked(self) -> Self {
        Self { stop_when_blocked: true, ..self }
    }

    /// What to do with an entry that cannot be published. By default it blocks the topic.
    pub fn poison(self, poison: Poison) -> Self {
        Self { poison, ..self }
    }

    /// Limits the entries sent per second.
    pub fn rate(self, entries_per_second: NonZeroU32) -> Self {
        Self { rate: Some(entries_per_second), ..self }
    }
}

impl Default for Options {
    fn default() -> Self {
        Self::new()
    }
}
