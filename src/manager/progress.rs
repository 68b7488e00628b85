//! The reports of a replication.

use std::sync::Arc;
use std::time::Duration;

use georepl_replicator::Accounting;
use georepl_replicator::metrics::{Backlog, ReplicationState};
use serde::{Deserialize, Serialize};

use super::assess::Assessment;
use crate::finding::Finding;

/// The summary of a replication that [`Replication::finished`](super::Replication::finished)
/// returns and `georepl replicate` prints. The counters include earlier restarts. For monitoring,
/// use [`Snapshot`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Progress {
    /// The topic's full name.
    pub topic: String,
    /// Entries that the remote stored.
    pub published: u64,
    /// Entries that the remote already had.
    pub duplicate: u64,
    /// Entries that were not meant for this remote.
    pub filtered: u64,
    /// Entries that were older than the TTL.
    pub expired: u64,
    /// Entries that were set aside in quarantine.
    pub quarantined: u64,
    /// Entries that the remote stored after later ones.
    pub out_of_order: u64,
    /// How often entries were resent although the remote may already have had them.
    pub unresolved_doubts: u64,
    /// Whether the remote may have stored some entries twice.
    pub repeats_possible: bool,
    /// Why read-back was incomplete or unavailable.
    pub read_back_problem: Option<String>,
    /// Entries that were sent more than once.
    pub sent_again: u64,
    /// How often the cursor was rewound.
    pub rewinds: u64,
    /// Entries that are not acknowledged.
    pub backlog: u64,
    /// Whether the topic has not opened, so that `backlog` is 0 without having been counted.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub backlog_unknown: bool,
    /// What the replication is doing or waiting for.
    pub why: String,
    /// Whether it has been retrying for several seconds.
    pub retrying: bool,
    /// Whether an operator has to act, at the source or at the remote.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub needs_operator: bool,
    /// The last failure. A successful restart clears it.
    pub failed: Option<String>,
    /// For a Pulsar source, the [`Snapshot::reason`] for which no replicator runs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waiting: Option<String>,
    /// Entries that a Pulsar source deleted, or may have deleted, before they were replicated.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gap: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) finding: Option<Box<Finding>>,
}

impl Progress {
    /// Adds the counters of an earlier run.
    #[doc(hidden)]
    pub fn include(&mut self, earlier: &Self) {
        self.published += earlier.published;
        self.duplicate += earlier.duplicate;
        self.filtered += earlier.filtered;
        self.expired += earlier.expired;
        self.quarantined += earlier.quarantined;
        self.out_of_order += earlier.out_of_order;
        self.unresolved_doubts += earlier.unresolved_doubts;
        self.repeats_possible |= earlier.repeats_possible;
        if self.read_back_problem.is_none() {
            self.read_back_problem.clone_from(&earlier.read_back_problem);
        }
        self.sent_again += earlier.sent_again;
        self.rewinds += earlier.rewinds;
    }
}

/// The state of a replication, for monitoring. Taking one does no I/O.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Snapshot {
    /// The topic's full name.
    #[serde(serialize_with = "as_str")]
    pub topic: Arc<str>,
    /// The remote's name.
    #[serde(serialize_with = "as_str")]
    pub remote: Arc<str>,
    /// The state.
    pub state: ReplicationState,
    /// A stable name: a [`Diagnosis::name`](crate::replicator::Diagnosis::name), `starting`,
    /// `paused`, `owned-elsewhere`, `not-opened` or `not-running`. A Pulsar source adds `gap`,
    /// `standby`, `source-unavailable`, `source-refused` and `sync-failed`.
    pub reason: &'static str,
    /// How long the reason has applied.
    pub since: Duration,
    /// Whether an operator has to act, at the source or at the remote.
    pub needs_operator: bool,
    /// The cause and the remedy. `None` while the replication is starting, replicating or idle.
    pub detail: Option<String>,
    /// Whether a session is open.
    pub connected: bool,
    /// Entries that are not acknowledged.
    pub backlog: u64,
    /// False while the topic has not opened. `backlog` is then 0 or out of date.
    pub backlog_known: bool,
    /// Their stored bytes.
    pub backlog_bytes: u64,
    /// The age of the oldest of them.
    pub lag: Duration,
    /// Entries that are in quarantine now.
    pub quarantine: usize,
    /// What the replication has done.
    pub counters: Counters,
    #[serde(skip)]
    pub(crate) finding: Option<Box<Finding>>,
}

impl Snapshot {
    pub(super) fn of(
        (topic, remote): (Arc<str>, Arc<str>),
        found: Assessment,
        size: Backlog,
    ) -> Self {
        use ReplicationState::{Idle, Replicating, Starting};
        let Assessment { state, reason, needs_operator, since, backlog, detail, finding, .. } =
            found;
        let is_notable = !matches!(state, Starting | Replicating | Idle);
        Self {
            topic,
            remote,
            state,
            reason: reason.name(),
            since,
            needs_operator,
            detail: is_notable.then_some(detail),
            finding: is_notable.then(|| Box::new(finding)),
            connected: false,
            backlog: backlog.unwrap_or(size.entries),
            backlog_known: backlog.is_some(),
            backlog_bytes: size.bytes,
            lag: size.oldest_age,
            quarantine: 0,
            counters: Counters::default(),
        }
    }
}

/// What a replication has done since it was started, across failures and idle periods.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Counters {
    /// Entries that the remote stored.
    pub published: u64,
    /// Their stored bytes.
    pub published_bytes: u64,
    /// Entries that the remote already had.
    pub duplicate: u64,
    /// Entries that were not meant for this remote.
    pub filtered: u64,
    /// Entries that were older than the TTL.
    pub expired: u64,
    /// Entries that were set aside in quarantine.
    pub quarantined: u64,
    /// Entries that the remote stored after later ones.
    pub out_of_order: u64,
    /// How often entries were resent although the remote may already have had them.
    pub unresolved_doubts: u64,
    /// Entries that were sent more than once.
    pub sent_again: u64,
    /// How often the cursor was rewound.
    pub rewinds: u64,
    /// How often the replication was retried after a failure.
    pub restarts: u64,
}

impl Counters {
    pub(super) fn plus(self, more: &Accounting) -> Self {
        Self {
            published: self.published + more.published,
            published_bytes: self.published_bytes + more.published_bytes,
            duplicate: self.duplicate + more.duplicate,
            filtered: self.filtered + more.filtered(),
            expired: self.expired + more.expired,
            quarantined: self.quarantined + more.quarantined,
            out_of_order: self.out_of_order + more.out_of_order,
            unresolved_doubts: self.unresolved_doubts + more.unresolved_doubts,
            sent_again: self.sent_again + more.sent_again,
            rewinds: self.rewinds + more.rewinds,
            restarts: self.restarts,
        }
    }

    pub(super) fn progress(&self, topic: &str) -> Progress {
        Progress {
            topic: topic.to_owned(),
            published: self.published,
            duplicate: self.duplicate,
            filtered: self.filtered,
            expired: self.expired,
            quarantined: self.quarantined,
            out_of_order: self.out_of_order,
            unresolved_doubts: self.unresolved_doubts,
            repeats_possible: self.unresolved_doubts > 0,
            sent_again: self.sent_again,
            rewinds: self.rewinds,
            ..Progress::default()
        }
    }
}

fn as_str<S: serde::Serializer>(text: &str, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_str(text)
}
