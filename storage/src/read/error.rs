//! Why a read can fail.

use super::record::RecordError;
use crate::error::Advice;
use crate::id::{EntryId, LedgerId, Shown};
use crate::replica::Answers;

/// The error of reading a ledger's entries.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// The range is empty or runs backwards.
    #[error("there are no entries from {first} to {last}")]
    EmptyRange {
        /// The first requested entry.
        first: EntryId,
        /// The last requested entry.
        last: EntryId,
    },
    /// The range ends beyond the LAC, even after reading the metadata again. No bookie was
    /// contacted.
    #[error("entry {last} of ledger {ledger} is past the last add confirmed (LAC), {}", Shown(*last_add_confirmed))]
    BeyondLac {
        /// The ledger.
        ledger: LedgerId,
        /// The last requested entry.
        last: EntryId,
        /// The LAC that the reader knows.
        last_add_confirmed: Option<EntryId>,
    },
    /// Every bookie of a confirmed entry's write set responded that it never had it, and the
    /// current metadata names no other bookie.
    #[error("no bookie has the confirmed entry {entry} of ledger {ledger}: {answers}")]
    NoSuchEntry {
        /// The ledger.
        ledger: LedgerId,
        /// The entry.
        entry: EntryId,
        /// Each bookie's response.
        answers: Answers,
    },
    /// No replica could be read, but one may exist.
    #[error("cannot read any replica of entry {entry} of ledger {ledger}: {answers}")]
    Unreadable {
        /// The ledger.
        ledger: LedgerId,
        /// The entry.
        entry: EntryId,
        /// Each bookie's response.
        answers: Answers,
    },
    /// The ledger's metadata was needed to classify a failure, and could not be read.
    #[error(transparent)]
    Record(#[from] RecordError),
}

impl ReadError {
    /// The lost entry, if every replica was checked and none is valid. `None` if a bookie did not
    /// respond, because a retry may then succeed.
    #[must_use]
    pub fn lost(&self) -> Option<EntryId> {
        match self {
            Self::NoSuchEntry { entry, answers, .. } | Self::Unreadable { entry, answers, .. } => {
                answers.0.iter().all(|(_, error)| error.is_definite()).then_some(*entry)
            }
            Self::EmptyRange { .. } | Self::BeyondLac { .. } | Self::Record(_) => None,
        }
    }

    /// Whether to retry, reopen or give up.
    #[must_use]
    pub const fn advice(&self) -> Advice {
        match self {
            Self::EmptyRange { .. } | Self::NoSuchEntry { .. } => Advice::GiveUp,
            Self::BeyondLac { .. } | Self::Unreadable { .. } => Advice::Retry,
            Self::Record(error) => error.advice(),
        }
    }
}

/// Too few bookies responded to determine a ledger's LAC.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "cannot read the last add confirmed (LAC) of ledger {ledger}, because too few bookies responded: {answers}"
)]
pub struct LacUnknown {
    /// The ledger.
    pub ledger: LedgerId,
    /// The errors of the bookies that failed.
    pub answers: Answers,
}

/// The error of reading a ledger's LAC. The LAC is then unknown, which does not mean that the
/// ledger is empty.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LacError {
    /// Too few bookies responded.
    #[error(transparent)]
    Unknown(#[from] LacUnknown),
    /// The ledger's metadata could not be read.
    #[error(transparent)]
    Record(#[from] RecordError),
}

impl LacError {
    /// Whether to retry, reopen or give up.
    #[must_use]
    pub const fn advice(&self) -> Advice {
        match self {
            Self::Unknown(_) => Advice::Retry,
            Self::Record(error) => error.advice(),
        }
    }
}
