//! The coarse state of a replication.

use crate::why::{Diagnosis, Reason, StopReason, Wait, Wake, Why};

/// An entry that was rejected this often will not pass by itself. The attempts take about three seconds.
const REFUSALS_UNTIL_BLOCKED: u32 = 5;

/// What a replication is doing. The wait reason has the detail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum ReplicationState {
    /// It is opening its topic or its session.
    Starting,
    /// It is connected, and sends entries or waits for them.
    Replicating,
    /// It has no backlog and has released its session. The next entry restarts it.
    Idle,
    /// An operation failed and will be retried.
    Retrying,
    /// An operator has to act, at the source or at the remote.
    Blocked,
    /// An operator paused it.
    Paused,
    /// Another process owns the topic.
    OwnedElsewhere,
    /// It was stopped, or its topic is terminated and fully replicated.
    Stopped,
}

impl ReplicationState {
    /// Every state.
    pub const ALL: &[Self] = &[
        Self::Starting,
        Self::Replicating,
        Self::Idle,
        Self::Retrying,
        Self::Blocked,
        Self::Paused,
        Self::OwnedElsewhere,
        Self::Stopped,
    ];

    /// The state of a replicator with this wait reason. [`Diagnosis::state`] is more exact.
    pub fn of(why: &Why) -> Self {
        use StopReason::{Drained, NotStarted, RemoteTerminated, Requested};
        match why.reason {
            Reason::Stopped(NotStarted | Requested | Drained) | Reason::Stopping => Self::Stopped,
            Reason::Stopped(RemoteTerminated(_)) if why.backlog == 0 => Self::Stopped,
            _ if why.wake == Wake::Operator => Self::Blocked,
            Reason::Unexplained => Self::Blocked,
            Reason::RemoteNotWritable { ref message }
                if message.starts_with(crate::why::READ_BACK) =>
            {
                Self::Retrying
            }
            Reason::RemoteNotWritable { .. }
            | Reason::Refused { times: REFUSALS_UNTIL_BLOCKED.., .. } => Self::Blocked,
            Reason::Connecting { failures: 0, .. } => Self::Starting,
            Reason::Connecting { .. }
            | Reason::Refused { .. }
            | Reason::ReadFailed { .. }
            | Reason::Storing { failed: Some(_) } => Self::Retrying,
            _ => Self::Replicating,
        }
    }

    /// The name in metrics and JSON.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Replicating => "replicating",
            Self::Idle => "idle",
            Self::Retrying => "retrying",
            Self::Blocked => "blocked",
            Self::Paused => "paused",
            Self::OwnedElsewhere => "owned-elsewhere",
            Self::Stopped => "stopped",
        }
    }
}

impl Diagnosis {
    /// The replicator's state. It is [`Blocked`](ReplicationState::Blocked) if an operator has to act.
    pub fn state(&self) -> ReplicationState {
        match self.why.reason {
            _ if self.loss.is_some() || self.lacks_bookies => ReplicationState::Blocked,
            Reason::Stopped(StopReason::RemoteTerminated(_)) if self.has_released => {
                ReplicationState::Blocked
            }
            _ if self.wait == Some(Wait::Idle) => ReplicationState::Idle,
            Reason::Refused { .. } if self.quarantines => ReplicationState::Retrying,
            _ => ReplicationState::of(&self.why),
        }
    }
}

/// What the gauges show of one replication, apart from its backlog.
#[derive(Clone, Copy)]
pub(crate) struct Status {
    pub(crate) state: ReplicationState,
    pub(crate) reason: &'static str,
    pub(crate) connected: bool,
    pub(crate) window_bytes: u64,
    pub(crate) quarantined: u64,
}
