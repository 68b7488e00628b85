//! Ledger recovery: fencing a ledger, finding its last entry and closing it there. See
//! [`LedgerClient::recover`](crate::LedgerClient::recover).

#[cfg(feature = "io")]
mod driver;
mod existence;
mod fencing;
mod machine;
mod request;
#[cfg(feature = "io")]
mod unacknowledged;
mod write_back;

use std::sync::Arc;

use crate::error::Advice;
use crate::id::{BookieId, EntryId, LedgerId};
use crate::metadata::{LedgerMetadata, LengthIs, Version};
use crate::replica::{Answers, ReplicaError};

#[cfg(feature = "io")]
pub(crate) use self::{
    driver::{Abandoned, run},
    unacknowledged::WriteBacks,
};

// Public for the other crates and the tests, but not in the reference.
#[doc(hidden)]
pub use machine::{Config, Input, Machine, Output};

/// How far a recovery has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[doc(hidden)]
pub struct Progress {
    /// The last entry known to be part of the ledger; none before the bookies were asked, or if there is none.
    pub last_entry: Option<EntryId>,
    /// How many entries were found behind the last confirmed one and written back.
    pub entries_written_back: u64,
    /// How many entries behind the last confirmed one were found to be lost: no good copy of them is left, and they may
    /// have been acknowledged. They are part of the ledger, and cannot be read.
    pub entries_lost: u64,
}

/// A ledger that is closed now.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[doc(hidden)]
pub struct Recovered {
    /// Its record.
    pub record: Arc<LedgerMetadata>,
    /// The version of the record.
    pub version: Version,
    /// Who decided where it ends.
    pub closed_by: ClosedBy,
}

/// Who decided where a ledger ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[doc(hidden)]
pub enum ClosedBy {
    /// Its writer or another recovery, before this one or during it. Also this one, if the answer of the store was
    /// lost.
    Another,
    /// This recovery.
    ThisRecovery {
        /// Whether the length in the record is exact.
        length: LengthIs,
    },
}

/// The error of recovering a ledger. The ledger stays in recovery, and any client may try again.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Hash)]
pub enum Error {
    /// There is no such ledger, or it was deleted.
    #[error("ledger {ledger} does not exist; it may have been deleted")]
    NoSuchLedger {
        /// The ledger.
        ledger: LedgerId,
    },
    /// The metadata is corrupt or has an unknown format.
    #[error("the metadata of ledger {ledger} is unusable: {reason}")]
    Unusable {
        /// The ledger.
        ledger: LedgerId,
        /// The cause.
        reason: Arc<str>,
    },
    /// The password is wrong.
    #[error("wrong password for ledger {ledger}")]
    WrongPassword {
        /// The ledger.
        ledger: LedgerId,
    },
    /// A bookie has another master key for the ledger than the metadata.
    #[error(
        "bookie {bookie} rejected the master key of ledger {ledger}; check the ledger's metadata and that bookie"
    )]
    Unauthorized {
        /// The ledger.
        ledger: LedgerId,
        /// The bookie that refused.
        bookie: BookieId,
    },
    /// Too few bookies were fenced, so the writer could still reach an ack quorum.
    #[error(
        "cannot fence enough bookies of ledger {ledger}: {answers}; {}",
        remedy(*ledger, answers, "retry the recovery when the bookies are back")
    )]
    Fencing {
        /// The ledger.
        ledger: LedgerId,
        /// The other bookies' responses.
        answers: Answers,
    },
    /// An entry may exist on bookies that gave no definite response. The recovery does not truncate
    /// the ledger there.
    #[error(
        "cannot determine whether entry {entry} of ledger {ledger} exists: {answers}; {}",
        remedy(*ledger, answers, "retry the recovery when the bookies are back")
    )]
    Doubt {
        /// The ledger.
        ledger: LedgerId,
        /// The entry.
        entry: EntryId,
        /// Those bookies' responses.
        answers: Answers,
    },
    /// An entry was found, but too few bookies accepted its write-back.
    #[error(
        "entry {entry} of ledger {ledger} was found but cannot be written back to its ack quorum: {answers}; {}",
        remedy(*ledger, answers, "start more bookies and retry the recovery")
    )]
    WriteBack {
        /// The ledger.
        ledger: LedgerId,
        /// The entry.
        entry: EntryId,
        /// The errors of the bookies that failed.
        answers: Answers,
    },
    /// Another client has made an illegal change: the ledger left recovery without being closed, or
    /// its ensembles changed.
    #[error(
        "another client changed the metadata of ledger {ledger} during recovery, in violation of the protocol: {reason}"
    )]
    Tampered {
        /// The ledger.
        ledger: LedgerId,
        /// The change.
        reason: Arc<str>,
    },
    /// The metadata store did not respond, or the metadata kept changing. The ledger may or may not
    /// be closed.
    #[error("cannot read or write the metadata of ledger {ledger}: {reason}; retry the recovery")]
    Metadata {
        /// The ledger.
        ledger: LedgerId,
        /// The last failure.
        reason: Arc<str>,
    },
}

impl Error {
    /// Whether to retry, reopen or give up.
    #[must_use]
    pub const fn advice(&self) -> Advice {
        match self {
            Self::Fencing { .. }
            | Self::Doubt { .. }
            | Self::WriteBack { .. }
            | Self::Metadata { .. } => Advice::Retry,
            Self::NoSuchLedger { .. }
            | Self::Unusable { .. }
            | Self::WrongPassword { .. }
            | Self::Unauthorized { .. }
            | Self::Tampered { .. } => Advice::GiveUp,
        }
    }
}

/// Adds the remedy for bookies whose instance has changed, because waiting does not help there.
pub(crate) fn remedy(ledger: LedgerId, answers: &Answers, usual: &str) -> String {
    let changed = answers.0.iter().filter(|(_, error)| *error == ReplicaError::OtherInstance);
    let changed: Vec<_> = changed.map(|(bookie, _)| bookie.to_string()).collect();
    if changed.is_empty() {
        return usual.to_owned();
    }
    let changed = changed.join(",");
    format!(
        "{usual}; if {changed} kept all data, run georepl ledger recover {ledger} --assume-intact \
         {changed} with this --region or --metadata"
    )
}
