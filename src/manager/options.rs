//! The settings of one replication.

use std::num::NonZeroU32;
use std::time::Duration;

use georepl_replicator::{Limits, Poison, Rate};

use super::start::Start;
use crate::error::Error;
use crate::source::TopicSource;

/// The settings of one replication. By default it follows the topic until it is stopped, and
/// restarts after a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub struct Options {
    pub(crate) until_drained: bool,
    pub(super) until_deleted: bool,
    pub(super) stop_when_blocked: bool,
    pub(super) restore: bool,
    pub(super) forward: bool,
    pub(super) start: Start,
    pub(super) poison: Poison,
    pub(super) rate: Rate,
    /// Zero turns it off.
    pub(super) ttl: Duration,
    /// Zero turns it off.
    pub(super) idle_timeout: Duration,
    entry_rate: Option<NonZeroU32>,
    window_bytes: Option<u64>,
    window_entries: Option<u32>,
}

impl Options {
    /// The default settings.
    pub fn new() -> Self {
        Self {
            until_drained: false,
            until_deleted: false,
            stop_when_blocked: false,
            restore: false,
            forward: false,
            start: Start::Earliest,
            poison: Poison::Block,
            rate: Rate::UNLIMITED,
            ttl: Duration::ZERO,
            idle_timeout: Duration::from_secs(60),
            entry_rate: None,
            window_bytes: None,
            window_entries: None,
        }
    }

    /// Finishes when the current backlog is replicated, or at the first failure that needs a
    /// restart or an operator. An unreachable remote is still retried.
    pub fn until_drained(self) -> Self {
        Self { until_drained: true, stop_when_blocked: true, ..self }
    }

    /// Finishes when the topic does not exist, and lets [`Admin::delete`](crate::Admin::delete)
    /// delete it. By default the replication waits for a missing topic and prevents its deletion.
    pub fn until_deleted(self) -> Self {
        Self { until_deleted: true, ..self }
    }

    /// Fails when the replication needs an operator. By default it waits for one.
    pub fn stop_when_blocked(self) -> Self {
        Self { stop_when_blocked: true, ..self }
    }

    /// Refills the remote's empty topic with all entries, also those of other clusters, and then
    /// finishes like [`until_drained`](Self::until_drained). Messages keep their origin.
    pub fn restore(self) -> Self {
        Self { restore: true, ..self.until_drained() }
    }

    /// Also sends the messages of other clusters, unless they have passed the remote. This cannot
    /// loop, but a remote stores one copy for each route that reaches it.
    pub fn forward(self) -> Self {
        Self { forward: true, ..self }
    }

    /// Where to start if the topic has no cursor for the remote yet.
    pub fn start(self, start: Start) -> Self {
        Self { start, ..self }
    }

    /// These options for a topic that was created after its replication was requested. All its
    /// entries are new, so [`Start::Latest`] becomes [`Start::Earliest`].
    #[doc(hidden)]
    pub fn for_new_topic(self) -> Self {
        match self.start {
            Start::Latest | Start::Replicator => self.start(Start::Earliest),
            _ => self,
        }
    }

    /// What to do with an entry that cannot be published. By default it blocks the topic.
    pub fn poison(self, poison: Poison) -> Self {
        Self { poison, ..self }
    }

    /// Skips messages that are older than this, and counts them as expired. Off by default.
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { ttl, ..self }
    }

    /// Limits this topic's messages and bytes per second. A change needs no restart.
    pub fn rate(self, rate: Rate) -> Self {
        Self { rate, ..self }
    }

    /// Limits the entries sent per second. A batch of messages is one entry.
    pub fn entry_rate(self, entries_per_second: NonZeroU32) -> Self {
        Self { entry_rate: Some(entries_per_second), ..self }
    }

    /// After this time without a backlog, the replication closes its session and its cursor until
    /// the next publish. The default is 60 s. `None` or zero keeps them open.
    ///
    /// A [broker's log](super::Manager::for_logs) closes only its sessions to Pulsar.
    pub fn idle_timeout(self, timeout: Option<Duration>) -> Self {
        Self { idle_timeout: timeout.unwrap_or_default(), ..self }
    }

    /// Overrides the remote's [`Limits::window_bytes`].
    pub fn window_bytes(self, bytes: u64) -> Self {
        Self { window_bytes: Some(bytes), ..self }
    }

    /// Overrides the remote's [`Limits::window_entries`].
    pub fn window_entries(self, entries: u32) -> Self {
        Self { window_entries: Some(entries), ..self }
    }

    /// Checks that a region, or else a Pulsar source, supports these settings.
    ///
    /// # Errors
    /// [`InvalidInput`](crate::ErrorKind::InvalidInput), with the remedy.
    #[doc(hidden)]
    pub fn check(&self, is_pulsar: bool) -> Result<(), Error> {
        Err(Error::invalid(match self {
            Self { start: Start::Replicator, .. } if !is_pulsar => Start::NEEDS_PULSAR,
            Self { poison: Poison::Quarantine { .. }, .. } if is_pulsar => {
                "a Pulsar source has no quarantine, because Pulsar deletes acknowledged entries; let \
                 a rejected entry block its topic, and use georepl skip"
            }
            Self { restore: true, .. } if is_pulsar => {
                "a restore needs a region as its source; use --forward to include the messages of \
                 other clusters"
            }
            _ => return Ok(()),
        }))
    }

    pub(super) fn check_for(&self, source: &dyn TopicSource) -> Result<(), Error> {
        if source.logs().is_some() && (self.forward || self.restore) {
            return Err(Error::invalid(
                "a broker's log cannot forward or restore the messages of other clusters, because they \
                 could loop; replicate directly between the clusters, and refill a remote with resend",
            ));
        }
        if source.logs().is_some() && self.start == Start::Latest {
            return Err(Error::invalid(
                "a broker's logs cannot record when the start `latest` began, so a topic would lose the \
                 messages before its cursor; use Start::Time, with the same time on every node and at \
                 every restart",
            ));
        }
        self.check(source.is_pulsar())
    }

    /// Quarantine would set aside every entry of a restore that the remote refuses.
    pub(super) fn effective_poison(&self) -> Poison {
        if self.restore { Poison::Block } else { self.poison }
    }

    pub(super) fn limits(&self, of_remote: &Limits) -> Limits {
        Limits {
            entries_per_second: self.entry_rate.or(of_remote.entries_per_second),
            window_bytes: self.window_bytes.unwrap_or(of_remote.window_bytes),
            window_entries: self.window_entries.unwrap_or(of_remote.window_entries),
            ..of_remote.clone()
        }
    }

    /// The rate changes live, and the start does not apply to an existing cursor.
    pub(super) fn needs_restart(&self, running: &Self) -> bool {
        *running != Self { rate: running.rate, start: running.start, ..*self }
    }
}

impl Default for Options {
    fn default() -> Self {
        Self::new()
    }
}
