//! The words a replicator and a remote exchange: sources, sessions, sends and answers.
//!
//! An entry is sent as `(previous, this)`: the position of the entry sent before it and its own.
//! The remote takes it only if `previous ≤ accepted < this`, so that it can neither store an
//! entry twice nor skip one that was to come before. What it answers is durable at its side.

use std::fmt;
use std::sync::Arc;

use georepl_cursor::{Position, Published};
use georepl_storage::Advice;

/// The sender of replicated entries: a topic of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Source {
    /// The source cluster's name.
    pub cluster: Arc<str>,
    /// The topic's full name.
    pub topic: Arc<str>,
}

/// A counter that rises when a source sends earlier positions again on purpose, as after a seek.
/// The remote then does not take them for duplicates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Incarnation(pub u64);

/// A counter within an incarnation that lets a remote detect a source that was restored from a
/// backup. The source raises it after recording that it has skipped an entry or that a released
/// entry has arrived, and before any send that relies on that.
///
/// It rises only after a session with the previous revision has opened. Of two histories of a
/// source, the one that the remote does not know therefore cannot reach the same number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Revision(pub u64);

/// The ID of one session from a source to a remote. IDs rise with every handshake and are never
/// reused, and a later owner of the cursor has higher ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SessionId {
    /// The owner's number, which is the version of the cursor's metadata when it took ownership.
    pub owner: u64,
    /// The number of the handshake for that owner.
    pub counter: u64,
}

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.owner, self.counter)
    }
}

/// The last entry that a remote has from a source: the highest position of the newest incarnation
/// that it has entries of.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Watermark {
    /// The incarnation in which it was sent.
    pub incarnation: Incarnation,
    /// The source's position.
    pub position: Position,
    /// The CRC32C of the entry's bytes at the source. It detects a source that has lost data and
    /// reused the position for another entry.
    pub checksum: u32,
}

impl From<Watermark> for Published {
    fn from(Watermark { incarnation, position, .. }: Watermark) -> Self {
        Self { incarnation: incarnation.0, position }
    }
}

/// An entry that is being sent.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Outgoing<E> {
    /// The position of the previous send since the last rewind, or the watermark for the first
    /// send.
    pub previous: Option<Position>,
    /// This entry's position.
    pub position: Position,
    /// The entry.
    pub entry: E,
}

/// The reason that a remote refused an entry.
#[derive(Clone, Debug, PartialEq, Eq, Hash, thiserror::Error)]
#[error("{message}")]
pub struct Refusal {
    /// The remote's error message.
    pub message: Arc<str>,
}

/// A remote's response to one send. It reports only durable state.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Receipt {
    /// The entry is stored.
    Published(Position),
    /// The remote's watermark already covers this position. Nothing was stored.
    Duplicate(Position),
    /// The remote has not accepted the entry at `previous`. Nothing was stored.
    Gap(Position),
    /// The remote refuses this entry. Nothing was stored.
    Refused(Position, Refusal),
}

/// Where a remote without a chain has not kept "once and in order". Nothing is lost by either.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Irregularities {
    /// Entries that were stored behind entries that follow them in the topic.
    pub out_of_order: u64,
    /// Times that entries were sent again although the remote may hold them, because that could not be found out.
    pub unresolved_doubts: u64,
}

/// The error of opening a session.
#[derive(Clone, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum OpenError {
    /// The remote is unreachable or did not respond. A retry may succeed.
    #[error("the remote is unreachable: {0}")]
    Unreachable(Arc<str>),
    /// The remote accepts nothing until a quota, a permission or a policy changes there.
    #[error("{0}")]
    NotWritable(Arc<str>),
    /// The remote topic is terminated, as the message explains. A retry cannot succeed.
    #[error("{0}")]
    Terminated(Arc<str>),
    /// A later owner of the cursor has opened a session. A retry cannot succeed.
    #[error("session {asked} was rejected: a later owner opened session {newest}")]
    LaterOwner {
        /// The requested session.
        asked: SessionId,
        /// The newest session the remote knows.
        newest: SessionId,
    },
    /// The remote knows a later incarnation of the source.
    #[error("incarnation {} was rejected: the remote has seen incarnation {}", asked.0, newest.0)]
    LaterIncarnation {
        /// The requested incarnation.
        asked: Incarnation,
        /// The newest incarnation the remote knows.
        newest: Incarnation,
        /// The remote's watermark, from that incarnation or an earlier one.
        watermark: Option<Published>,
    },
    /// The remote knows a later revision of the source's incarnation.
    #[error("revision {} was rejected: the remote has seen revision {}", asked.0, newest.0)]
    LaterRevision {
        /// The requested revision.
        asked: Revision,
        /// The newest revision the remote knows.
        newest: Revision,
        /// The remote's watermark in this incarnation.
        watermark: Option<Position>,
    },
}

impl OpenError {
    /// Whether a remote has responded that it lacks bookies, or that its disk has failed. Brokers and
    /// older peers report both like an outage, although an operator has to act.
    #[doc(hidden)]
    pub fn names_storage_failure(message: &str) -> bool {
        ["non-faulty bookies", "after a failed fsync"].iter().any(|it| message.contains(it))
    }

    /// Whether to retry, reopen or give up. A replicator retries by itself as long as that can
    /// succeed.
    pub const fn advice(&self) -> Advice {
        match self {
            Self::Unreachable(_) | Self::NotWritable(_) => Advice::Retry,
            // Whoever took the cursor over goes on; taking it back is a decision.
            Self::LaterOwner { .. } => Advice::Reopen,
            Self::Terminated(_) | Self::LaterIncarnation { .. } | Self::LaterRevision { .. } => {
                Advice::GiveUp
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn openings_advise_by_who_must_act() {
        let (asked, newest) = (SessionId::default(), SessionId { owner: 2, counter: 1 });
        assert_eq!(OpenError::Unreachable("down".into()).advice(), Advice::Retry);
        assert_eq!(OpenError::LaterOwner { asked, newest }.advice(), Advice::Reopen);
        assert_eq!(OpenError::Terminated("it is at its end".into()).advice(), Advice::GiveUp);
        let (asked, newest) = (Incarnation(1), Incarnation(2));
        assert_eq!(
            OpenError::LaterIncarnation { asked, newest, watermark: None }.advice(),
            Advice::GiveUp
        );
        let (asked, newest) = (Revision(1), Revision(2));
        let error = OpenError::LaterRevision { asked, newest, watermark: None };
        assert_eq!(error.advice(), Advice::GiveUp);
    }
}
