//! Outcomes, progress and errors of AutoRecovery.

use std::collections::BTreeMap;

use crate::id::{BookieId, EntryId, LedgerId};
use crate::metadata::MetadataError;
use crate::replica::{Answers, ReplicaError};
use crate::transport::BookieError;

/// Why a ledger is still under-replicated.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Blocker {
    /// The write quorum is 1, and the bookie with the only replica is lost. Not retried.
    #[error(
        "possible data loss: the write quorum is 1 and {bookie} had the only replica; bring that bookie back with its data, or restore its files from a backup"
    )]
    SingleReplica {
        /// The lost bookie.
        bookie: BookieId,
    },
    /// Every writable bookie is already in the ensemble.
    #[error("no writable bookie can replace {bookie}; add a bookie or bring that one back")]
    NoSpareBookie {
        /// The bookie to replace.
        bookie: BookieId,
    },
    /// The ledger's isolation groups, as Pulsar recorded them, have no spare.
    #[error(
        "no writable bookie in the ledger's isolation groups can replace {bookie}; add one with `pulsar-admin bookies set-bookie-rack --group`, or bring that one back; georepl must be able to read the znode /bookies"
    )]
    NoSpareInGroup {
        /// The bookie to replace.
        bookie: BookieId,
    },
    /// The last ensemble of an open ledger names a lost bookie.
    #[error(
        "the ledger is open; its writer is fenced unless it replaces {bookie} within the grace period"
    )]
    GracePeriod {
        /// The lost bookie.
        bookie: BookieId,
    },
    /// The missing replicas belong to entries that a writer may still be adding.
    #[error("the ledger is open; the rest is repaired when its writer moves on or closes it")]
    StillOpen,
    /// No bookie returned a valid replica of an entry.
    #[error("cannot read a replica of entry {entry} ({answers}); {}", unreadable_remedy(answers))]
    UnreadableEntry {
        /// The first such entry.
        entry: EntryId,
        /// Each bookie's response.
        answers: Answers,
    },
    /// A registered bookie did not respond, so the state of its replicas is unknown.
    #[error("cannot verify the replicas on {bookie}: it {error}; {}", remedy(*error).unwrap_or("check that bookie and the connection to it"))]
    Unverified {
        /// The bookie.
        bookie: BookieId,
        /// Its failure.
        error: ReplicaError,
    },
    /// A bookie did not store a replica.
    #[error("cannot write replicas to {bookie}: it {error}; {}", remedy(*error).unwrap_or("repair it or add a bookie"))]
    WriteFailed {
        /// The bookie.
        bookie: BookieId,
        /// Its failure.
        error: ReplicaError,
    },
    /// The marker asks for a better placement, and the known racks allow none.
    #[error(
        "the ledger is marked for placement repair, but the known racks allow no valid ensemble; configure racks or add a bookie in another rack"
    )]
    Placement,
    /// The open ledger could not be read or closed.
    #[error("{0}")]
    Recovery(String),
    /// The ledger's metadata is damaged or has an unknown format.
    #[error(
        "the ledger's metadata cannot be decoded: {0}; if BookKeeper's shell can read it, use BookKeeper's AutoRecovery for this ledger, and otherwise restore the metadata from a backup"
    )]
    UnreadableMetadata(String),
    /// Another worker holds the ledger's lock.
    #[error("another worker holds the ledger's lock")]
    Locked,
    /// The attempt was stopped, or the ledger, its marker or the bookies kept changing.
    #[error("the repair was interrupted and will be retried")]
    Interrupted,
    /// The metadata store failed.
    #[error(transparent)]
    Metadata(#[from] MetadataError),
}

impl Blocker {
    pub(super) const CODES: [&str; 13] = [
        "single-replica",
        "no-spare-bookie",
        "grace-period",
        "still-open",
        "unreadable-entry",
        "unverified",
        "write-failed",
        "placement",
        "recovery-failed",
        "unreadable-metadata",
        "locked",
        "interrupted",
        "metadata-store",
    ];

    /// A stable name for scripts and metric labels.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::SingleReplica { .. } => "single-replica",
            Self::NoSpareBookie { .. } | Self::NoSpareInGroup { .. } => "no-spare-bookie",
            Self::GracePeriod { .. } => "grace-period",
            Self::StillOpen => "still-open",
            Self::UnreadableEntry { .. } => "unreadable-entry",
            Self::Unverified { .. } => "unverified",
            Self::WriteFailed { .. } => "write-failed",
            Self::Placement => "placement",
            Self::Recovery(_) => "recovery-failed",
            Self::UnreadableMetadata(_) => "unreadable-metadata",
            Self::Locked => "locked",
            Self::Interrupted => "interrupted",
            Self::Metadata(_) => "metadata-store",
        }
    }

    /// Too few members that kept their data have responded to prove where an open ledger ends.
    pub(super) fn unknown_end(ledger: LedgerId, answers: &Answers) -> Self {
        let usual = answers.0.iter().find_map(|(_, error)| remedy(*error));
        let usual = usual.unwrap_or("bring the other bookies back, or let the writer close it");
        let remedy = crate::recover::remedy(ledger, answers, usual);
        Self::Recovery(format!(
            "the ledger stays open, because its end is unknown ({answers}); {remedy}"
        ))
    }

    /// Whether another attempt may succeed within seconds, without an operator.
    pub(super) const fn is_transient(&self) -> bool {
        matches!(
            self,
            Self::Unverified { .. }
                | Self::WriteFailed { .. }
                | Self::Recovery(_)
                | Self::Interrupted
                | Self::Metadata(_)
        )
    }
}

/// The remedy for an error that this client's settings cause.
const fn remedy(error: ReplicaError) -> Option<&'static str> {
    match error {
        ReplicaError::Bookie(BookieError::BadRequest) => {
            Some("add ?bookie-frame-size=BYTES to the cluster's address and try again")
        }
        ReplicaError::Bookie(BookieError::NotAuthenticated | BookieError::Unauthorized) => {
            Some("check the credentials for the bookies")
        }
        ReplicaError::Bookie(BookieError::BadVersion) => {
            Some("use another bookie protocol version")
        }
        _ => None,
    }
}

/// An entry is lost only if every bookie has looked for it.
fn unreadable_remedy(answers: &Answers) -> String {
    let errors = || answers.0.iter().map(|(_, error)| *error);
    if errors().all(|error| error.is_definite()) {
        return "possible data loss: restore the files of one of these bookies from a backup; the \
                ledger's other entries may still be readable"
            .into();
    }
    let remedy = errors().find_map(remedy).unwrap_or("bring these bookies back");
    format!("the entry may be intact, so {remedy}")
}

/// How the repair of one ledger succeeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Repaired {
    /// Replicas were written or bookies were replaced.
    Restored,
    /// No replica was missing.
    Healthy,
    /// The ledger no longer exists.
    Deleted,
}

/// The result of a single run or a decommission.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Report {
    /// The ledgers that were repaired. In a dry run, those that would be.
    pub repaired: Vec<LedgerId>,
    /// The ledgers that remain under-replicated. The run is complete only if this is empty.
    pub blocked: BTreeMap<LedgerId, Blocker>,
    /// The bytes of the replicas that were written.
    pub bytes_copied: u64,
    /// Whether a decommission deleted the bookie's cookie.
    pub cookie_deleted: bool,
}

/// How far a single run or a decommission has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Progress {
    /// The current phase.
    pub phase: Phase,
    /// The ledgers that this phase has finished.
    pub done: u64,
    /// All ledgers of this phase.
    pub total: u64,
}

/// A phase of a single run or a decommission.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Phase {
    /// Reading the metadata of all ledgers.
    Audit,
    /// Reading replicas.
    Check,
    /// Copying entries.
    Repair,
}

/// Why an AutoRecovery operation could not run. A ledger that cannot be repaired is a [`Blocker`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// An operator has disabled AutoRecovery for the cluster.
    #[error("AutoRecovery is disabled; run `georepl autorecovery enable` first")]
    Disabled,
    /// No bookie is registered, so every ledger would look lost.
    #[error("no bookie is registered; start the bookies and check the metadata address")]
    NoBookies,
    /// Neither the registry, a cookie nor a ledger names the bookie.
    #[error(
        "bookie {0} is unknown or already decommissioned; `georepl bookie list` shows the bookies"
    )]
    UnknownBookie(BookieId),
    /// The bookie to decommission accepts new entries.
    #[error("bookie {0} is running and writable; stop it, or make it read-only and use --drain")]
    BookieWritable(BookieId),
    /// The bookie to decommission is read-only, and no drain was requested.
    #[error("bookie {0} is running read-only; stop it, or use --drain to copy from it")]
    BookieRunning(BookieId),
    /// The cluster stores its markers in an unknown layout.
    #[error("the under-replication layout is not BASIC version 1; use BookKeeper's AutoRecovery")]
    UnknownLayout,
    /// The metadata store failed.
    #[error(transparent)]
    Metadata(#[from] MetadataError),
}
