//! Why a ledger takes no more entries, and why it could not be closed.

use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;

use crate::error::Advice;
use crate::id::{BookieId, EntryId, LedgerId, Shown};
use crate::metadata::{InvalidTransition, LedgerEnd};
use crate::transport::BookieError;

/// The reason that a ledger accepts no more entries. The writer keeps the first one.
///
/// Each entry after the last confirmed one may or may not end up in the ledger. The client that
/// closes the ledger decides that.
#[derive(Clone, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum Error {
    /// Another client is recovering or has closed the ledger. This writer did not change the
    /// metadata.
    #[error("ledger {ledger} is fenced: another client is recovering it; continue in a new ledger")]
    Fenced {
        /// The ledger.
        ledger: LedgerId,
    },
    /// The ledger's owner has closed it.
    #[error("ledger {ledger} is closed; continue in a new ledger")]
    Closed {
        /// The ledger.
        ledger: LedgerId,
    },
    /// Another client has closed the ledger at a different end than the writer's.
    #[error(transparent)]
    ClosedElsewhere(#[from] ClosedElsewhere),
    /// A bookie has another master key for the ledger. In protocol v2 it may instead require
    /// authentication.
    #[error(
        "bookie {bookie} denied access to ledger {ledger}; check the ledger password, and whether the \
         bookies require authentication"
    )]
    Unauthorized {
        /// The ledger.
        ledger: LedgerId,
        /// The bookie that refused.
        bookie: BookieId,
    },
    /// Too many bookies failed without a replacement, so a further entry might not be recoverable.
    #[error("entry {entry} of ledger {ledger} cannot reach its ack quorum: {}", Failures(failures))]
    QuorumLost {
        /// The ledger.
        ledger: LedgerId,
        /// The first entry that was not confirmed.
        entry: EntryId,
        /// The failed bookies of the ensemble, with their errors.
        failures: Vec<(BookieId, Failure)>,
    },
    /// An entry was not acknowledged within the add quorum timeout.
    #[error(
        "entry {entry} of ledger {ledger} timed out before reaching its ack quorum; check for slow bookies"
    )]
    AddQuorumTimeout {
        /// The ledger.
        ledger: LedgerId,
        /// The oldest entry without its ack quorum.
        entry: EntryId,
    },
    /// The ledger has reached its limit of ensemble changes.
    #[error(
        "ledger {ledger} needed too many ensemble changes ({changes}); check for flapping bookies"
    )]
    TooManyChanges {
        /// The ledger.
        ledger: LedgerId,
        /// The number of changes.
        changes: u64,
    },
    /// A bookie has garbage-collected the ledger, which it does only after the metadata was
    /// deleted.
    #[error(
        "bookie {bookie} has dropped ledger {ledger}; the ledger was deleted while it was being written"
    )]
    Dropped {
        /// The ledger.
        ledger: LedgerId,
        /// The bookie.
        bookie: BookieId,
    },
    /// The metadata is missing or corrupt, or does not allow the writer's change. The writer did
    /// not change it.
    #[error("the writer cannot use the metadata of ledger {ledger}: {reason}")]
    Record {
        /// The ledger.
        ledger: LedgerId,
        /// The cause.
        reason: Arc<str>,
    },
    /// The ledger's task has ended, because its runtime shut down or the sink panicked.
    #[error(
        "the writer of ledger {ledger} stopped because its runtime shut down; recover the ledger"
    )]
    Stopped {
        /// The ledger.
        ledger: LedgerId,
    },
}

impl Error {
    /// Whether to retry, reopen or give up.
    #[must_use]
    pub const fn advice(&self) -> Advice {
        match self {
            Self::Unauthorized { .. } | Self::Record { .. } => Advice::GiveUp,
            Self::Fenced { .. }
            | Self::Dropped { .. }
            | Self::Closed { .. }
            | Self::ClosedElsewhere(_)
            | Self::QuorumLost { .. }
            | Self::AddQuorumTimeout { .. }
            | Self::TooManyChanges { .. }
            | Self::Stopped { .. } => Advice::Reopen,
        }
    }
}

/// The reason that a bookie of the ensemble counts as failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum Failure {
    /// It refused an entry, or did not respond.
    #[error(transparent)]
    Bookie(#[from] BookieError),
    /// It was so slow that the writer had to keep too many bytes for it.
    #[error("lags too far behind the other bookies")]
    Behind,
    /// It was wiped, and has a new instance ID.
    #[error("has a new instance ID since it joined the ensemble")]
    OtherInstance,
}

/// `b1 is read-only, b2 cannot be reached`.
struct Failures<'a>(&'a [(BookieId, Failure)]);

impl fmt::Display for Failures<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, (bookie, error)) in self.0.iter().enumerate() {
            let comma = if i == 0 { "" } else { ", " };
            write!(f, "{comma}{bookie} {error}")?;
        }
        Ok(())
    }
}

/// Another client has closed a ledger at a different end than its writer's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ClosedElsewhere {
    /// The ledger.
    pub ledger: LedgerId,
    /// The end in the metadata, which is final.
    pub found: LedgerEnd,
    /// The writer's end. Every entry up to it was acknowledged.
    pub confirmed: LedgerEnd,
}

impl ClosedElsewhere {
    /// The acknowledged entries that are not in the ledger. This is data loss. It requires more
    /// lost bookies than the quorums tolerate, or a bookie that has lost acknowledged writes.
    #[must_use]
    pub fn lost(&self) -> Option<RangeInclusive<EntryId>> {
        let last = self.confirmed.last_entry?;
        let first = EntryId::following(self.found.last_entry);
        (first <= last).then_some(first..=last)
    }
}

impl std::error::Error for ClosedElsewhere {}

impl fmt::Display for ClosedElsewhere {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { ledger, found, confirmed } = self;
        let (found, confirmed) = (Shown(found.last_entry), Shown(confirmed.last_entry));
        write!(
            f,
            "another client closed ledger {ledger} at entry {found}, and this writer had confirmed up to {confirmed}"
        )?;
        match self.lost() {
            Some(lost) if lost.start() == lost.end() => {
                write!(f, "; entry {}, which was acknowledged, is lost", lost.start())
            }
            Some(lost) => {
                let (first, last) = (lost.start(), lost.end());
                write!(f, "; entries {first} to {last}, which were acknowledged, are lost")
            }
            None => Ok(()),
        }
    }
}

/// The error of closing a ledger.
#[derive(Clone, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum CloseError {
    /// Another client is recovering or has closed the ledger. This writer did not change the
    /// metadata.
    #[error(
        "ledger {ledger} is fenced, so recovery decides its last entry; open the ledger to find that entry"
    )]
    Fenced {
        /// The ledger.
        ledger: LedgerId,
    },
    /// The ledger's task has ended, so the writer no longer knows the ledger's end.
    #[error(
        "the writer of ledger {ledger} stopped because its runtime shut down; recover the ledger"
    )]
    Stopped {
        /// The ledger.
        ledger: LedgerId,
    },
    /// Another client has closed the ledger at a different end than the writer's.
    #[error(transparent)]
    ClosedElsewhere(#[from] ClosedElsewhere),
    /// The metadata does not allow this end.
    #[error("cannot close ledger {ledger} at the writer's last entry: {reason}")]
    Refused {
        /// The ledger.
        ledger: LedgerId,
        /// The cause.
        #[source]
        reason: InvalidTransition,
    },
    /// The metadata is missing or corrupt.
    #[error("the writer cannot use the metadata of ledger {ledger}: {reason}")]
    Record {
        /// The ledger.
        ledger: LedgerId,
        /// The cause.
        reason: Arc<str>,
    },
    /// The metadata store did not respond. The ledger may or may not be closed; close it again.
    #[error("the outcome of closing ledger {ledger} is unknown; close it again: {reason}")]
    Unknown {
        /// The ledger.
        ledger: LedgerId,
        /// The cause.
        reason: Arc<str>,
    },
}

impl CloseError {
    /// Whether to retry, reopen or give up.
    #[must_use]
    pub const fn advice(&self) -> Advice {
        match self {
            Self::Unknown { .. } => Advice::Retry,
            Self::Fenced { .. } | Self::Stopped { .. } => Advice::Reopen,
            Self::ClosedElsewhere(_) | Self::Refused { .. } | Self::Record { .. } => Advice::GiveUp,
        }
    }
}
