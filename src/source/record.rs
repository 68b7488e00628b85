//! What a source has stored about a topic and its replications.

use std::collections::BTreeMap;
use std::time::Duration;

use georepl_cursor::{Kept, ManagedLedger, Position, Progress};
use georepl_replicator::Reason;
use serde::{Deserialize, Serialize};

use crate::error::{Error, ErrorKind};
use crate::finding::{Finding, Remedy};
pub(crate) use crate::region::now_ms;

/// A stop's text quotes the remote, and a topic's metadata must stay small.
const WHY_BYTES_MAX: usize = 1_000;

#[derive(Default)]
pub(crate) struct TopicRecord {
    /// Pulsar's name for the managed ledger's state.
    pub(crate) state: String,
    /// Why it rejects appends.
    pub(crate) refusal: Option<String>,
    pub(crate) warning: Option<String>,
    pub(crate) entries: u64,
    pub(crate) bytes: u64,
    /// By remote.
    pub(crate) replications: BTreeMap<String, ReplicationRecord>,
    /// The cursors that belong to no replication.
    pub(crate) cursors: Vec<CursorRecord>,
    pub(crate) arrivals: Vec<Arrival>,
    pub(crate) senders: Vec<georepl_replicator::failback::Sender>,
    /// A region's topic, or a read-only view of it.
    pub(crate) ledger: Option<ManagedLedger>,
}

#[derive(Clone, Default)]
pub(crate) struct CursorRecord {
    pub(crate) name: String,
    pub(crate) mark_delete: Option<Position>,
    /// Why it does not open.
    pub(crate) error: Option<Error>,
    pub(crate) backlog: Option<u64>,
}

#[derive(Clone, Default)]
pub(crate) struct ReplicationRecord {
    pub(crate) cursor: CursorRecord,
    /// The cursor's mark-delete offset in a region.
    pub(crate) reached: Option<georepl_cursor::Offset>,
    /// The remote was never reached, or an anchor has lost its record.
    pub(crate) lacks_position: bool,
    /// The last run was a complete backup, so the backlog waits for the next one and needs no rule.
    pub(crate) is_backed_up: bool,
    /// It needed no operator before its source became unreachable.
    pub(crate) was_healthy: bool,
    /// An operator's change is in no daemon's log or counter yet.
    pub(crate) has_unreported: bool,
    pub(crate) options: super::RunOptions,
    /// Where a region has last reached the remote.
    pub(crate) remote_address: Option<String>,
    pub(crate) paused_for: Option<Duration>,
    pub(crate) stop: Option<Stop>,
    /// Why no replication with this source address can open the anchor. It cannot store that there.
    pub(crate) refusal: Option<Finding>,
    /// The process that is connected to a Pulsar source's anchor, or the region's other daemon.
    pub(crate) owner: Option<String>,
    /// The anchor's note `shard`.
    pub(crate) shard: Option<String>,
    pub(crate) read_path: Option<String>,
    pub(crate) gap: Option<Gap>,
    /// Why the subscriptions, the schemas or the policies were not copied. Those of kind `Unreachable` may pass.
    pub(crate) sync_problems: Vec<Error>,
    /// These fail `status`, although the replication works.
    pub(crate) warnings: Vec<Finding>,
    /// The entries that the remote or the source has lost, until an operator resolves that.
    pub(crate) loss: Option<Finding>,
    /// Another topic has shown that the remote has lost data, and this process is still asking about the others.
    pub(crate) is_unchecked: bool,
    /// The cursor has not reached the end of its restore.
    pub(crate) is_restoring: bool,
    /// The last run has restored a region that replaces none.
    pub(crate) is_spare: bool,

    /// How many the remote has lost.
    pub(crate) lost_entries: u64,
    /// The entries of the backlog that the remote has already, after a seek back.
    pub(crate) resent: u64,
    /// Which lost entries cannot be resent, and why a failback blocks.
    pub(crate) notes: Vec<Finding>,
    pub(crate) quarantine: BTreeMap<Position, Kept>,
    #[cfg(feature = "pulsar")]
    pub(crate) subscriptions: Vec<georepl_replicator::pulsar::failover::Failover>,
}

impl ReplicationRecord {
    /// The shard of the last process, such as `2/4`.
    pub(crate) fn shard(&self) -> Option<&str> {
        self.shard.as_ref()?.split(' ').next()
    }

    /// The entries that the remote would never get if the cursor were deleted now.
    pub(crate) fn undelivered(&self) -> u64 {
        self.cursor.backlog.unwrap_or(0).saturating_sub(self.resent)
            + self.lost_entries
            + self.quarantine.len() as u64
    }
}

/// Why the last replicator stopped or stalled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Stop {
    pub(crate) ago: Duration,
    /// The name of the replicator's reason, if one was running.
    pub(crate) reason: Option<String>,
    pub(crate) why: String,
}

/// Entries that a Pulsar source has deleted, or may have deleted, before they were replicated. In a
/// region, messages that its restore lacked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Gap {
    pub(crate) finding: Box<Finding>,
    pub(crate) blocks: bool,
}

impl Gap {
    pub(crate) fn new(finding: Finding, blocks: bool) -> Self {
        Self { finding: Box::new(finding.remedy(Remedy::AcceptGap)), blocks }
    }
}

/// A cluster that replicates to one of a region's topics.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Arrival {
    /// The sending cluster.
    pub peer: String,
    /// When its last entry was stored, in Unix milliseconds. `None` if the cluster has sent none, or if the topic has
    /// no record of that time.
    pub last_arrival: Option<u64>,
}

/// The entries that the remote has lost, until an operator seeks.
pub(crate) fn remote_loss(progress: &Progress) -> Option<Finding> {
    let (loss, last_published) = progress.loss.zip(progress.last_published)?;
    let reason = Reason::RemoteBehind { watermark: loss.left, last_published };
    Some(Finding::with_figures(reason.name(), reason))
}

pub(crate) fn never_replicated(topic: &str, remote: &str) -> Error {
    let message = format!(
        "{topic} was never replicated to {remote}, or that replication was removed; see georepl status"
    );
    Error::new(ErrorKind::NotFound, message)
}

/// The time since a stored timestamp. Zero if it is invalid, or the clock was set back.
pub(crate) fn age(unix_ms: &str) -> Duration {
    Duration::from_millis(unix_ms.parse().map_or(0, |ms| now_ms().saturating_sub(ms)))
}

pub(crate) fn cut(why: &str) -> &str {
    &why[..why.floor_char_boundary(WHY_BYTES_MAX)]
}
