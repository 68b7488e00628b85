//! Why the operations of a topic fail, and what to do about it.

use std::sync::Arc;
use std::time::Duration;

use georepl_storage as storage;
use georepl_storage::{Advice, MetadataError};

use crate::chain::LedgerOutOfOrder;
use crate::names::InvalidName;
use crate::position::{Offset, Position};
use crate::records::RecordError;

/// The error of opening a topic.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// The name is invalid.
    #[error(transparent)]
    Name(#[from] InvalidName),
    /// The topic's metadata could not be decoded.
    #[error("invalid metadata for topic {topic}: {error}")]
    Record {
        /// The topic.
        topic: Arc<str>,
        /// The cause.
        #[source]
        error: RecordError,
    },
    /// The topic's metadata lists its ledgers out of order.
    #[error("invalid metadata for topic {topic}: {error}")]
    OutOfOrder {
        /// The topic.
        topic: Arc<str>,
        /// The ledgers.
        #[source]
        error: LedgerOutOfOrder,
    },
    /// Another process opened the topic at the same time, and owns it.
    #[error("topic {topic} was opened by another owner; reopen it only to take ownership")]
    Fenced {
        /// The topic.
        topic: Arc<str>,
    },
    /// A ledger that the previous owner left open could not be recovered.
    #[error(transparent)]
    Ledger(#[from] storage::recover::Error),
    /// The last ledger no longer exists, so its number of entries is unknown.
    #[error(
        "ledger {ledger} of topic {topic} does not exist; it may have been deleted. The topic cannot be opened, only deleted"
    )]
    LedgerGone {
        /// The topic.
        topic: Arc<str>,
        /// The ledger.
        ledger: storage::LedgerId,
    },
    /// No ledger could be created.
    #[error(transparent)]
    Create(#[from] storage::CreateError),
    /// The metadata store failed.
    #[error(transparent)]
    Metadata(#[from] MetadataError),
}

impl OpenError {
    /// Why the last ledger of a topic has no end.
    pub(super) fn of_last_ledger(topic: &Arc<str>, error: storage::recover::Error) -> Self {
        match error {
            storage::recover::Error::NoSuchLedger { ledger } => {
                Self::LedgerGone { topic: topic.clone(), ledger }
            }
            other => Self::Ledger(other),
        }
    }

    /// Whether to retry, reopen or give up.
    pub const fn advice(&self) -> Advice {
        match self {
            Self::Name(_)
            | Self::Record { .. }
            | Self::OutOfOrder { .. }
            | Self::LedgerGone { .. } => Advice::GiveUp,
            Self::Fenced { .. } => Advice::Reopen,
            Self::Ledger(error) => error.advice(),
            Self::Create(error) => error.advice(),
            // Opening decides afresh from what is stored.
            Self::Metadata(_) => Advice::Retry,
        }
    }
}

/// The reason that a topic refuses appends. The topic reports the most serious one until it is
/// reopened: lost entries, then another owner, then a failed write, then a close or termination.
/// Among equal reasons it keeps the first.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// Another process has taken the topic over.
    #[error("topic {topic} is fenced by another owner; reopen it to take ownership back")]
    Fenced {
        /// The topic.
        topic: Arc<str>,
    },
    /// Another process has taken the topic over, and has closed its last ledger without some
    /// entries that this process had acknowledged.
    #[error(
        "topic {topic} has lost entries: {elsewhere}; check for bookies that were wiped or rolled back"
    )]
    Lost {
        /// The topic.
        topic: Arc<str>,
        /// The ledger, with its actual and its expected end.
        elsewhere: storage::ClosedElsewhere,
    },
    /// A write failed, or the next ledger could not be created or added to the metadata. The topic
    /// retries by itself. Reopening it also works.
    #[error("topic {topic} is temporarily not writable: {reason}")]
    WriteFailed {
        /// The topic.
        topic: Arc<str>,
        /// The cause.
        reason: Arc<str>,
    },
    /// The topic is closed.
    #[error("topic {topic} is closed; reopen it")]
    Closed {
        /// The topic.
        topic: Arc<str>,
    },
    /// The topic is terminated.
    #[error("topic {topic} is terminated and accepts no more entries")]
    Terminated {
        /// The topic.
        topic: Arc<str>,
    },
}

impl Refusal {
    /// Which of two reasons is to be said.
    pub(super) const fn gravity(&self) -> u8 {
        match self {
            Self::Closed { .. } | Self::Terminated { .. } => 1,
            Self::WriteFailed { .. } => 2,
            Self::Fenced { .. } => 3,
            Self::Lost { .. } => 4,
        }
    }

    /// Whether to retry, reopen or give up.
    pub const fn advice(&self) -> Advice {
        match self {
            Self::Fenced { .. }
            | Self::Lost { .. }
            | Self::WriteFailed { .. }
            | Self::Closed { .. } => Advice::Reopen,
            Self::Terminated { .. } => Advice::GiveUp,
        }
    }
}

/// The error of changing a topic's metadata.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// The topic is closed, or has another owner. Nothing changed.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The property name is reserved for georepl. Nothing changed.
    #[error("property {name} is reserved; choose another name")]
    ReservedProperty {
        /// The name.
        name: String,
    },
    /// The retention time in milliseconds does not fit in 64 bits. Nothing changed.
    #[error("a retention time of {} s is too long to store; use unlimited retention instead", .time.as_secs())]
    RetentionTooLong {
        /// The time.
        time: Duration,
    },
    /// The metadata store failed.
    #[error(transparent)]
    Metadata(#[from] MetadataError),
}

impl ChangeError {
    /// Whether to retry, reopen or give up.
    pub const fn advice(&self) -> Advice {
        match self {
            Self::Refused(refusal) => refusal.advice(),
            Self::ReservedProperty { .. } | Self::RetentionTooLong { .. } => Advice::GiveUp,
            // Doing it twice changes nothing more.
            Self::Metadata(_) => Advice::Retry,
        }
    }
}

/// A topic is at its backlog quota, so publishers wait or are refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "backlog quota exceeded on topic {topic}: the backlog is {backlog} bytes and the quota is {bytes_max}; \
     let the slowest cursor catch up, delete that cursor, or raise the quota"
)]
pub struct BacklogFull {
    /// The topic.
    pub topic: Arc<str>,
    /// The slowest cursor's backlog, in payload bytes.
    pub backlog: u64,
    /// The quota.
    pub bytes_max: u64,
}

/// The error of an append.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AppendError {
    /// The topic refuses appends. Nothing was written.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The append was in flight when the topic stopped. Each entry may or may not be stored.
    #[error(
        "the outcome of the append is unknown: {0}; check the end of the topic before you retry"
    )]
    OutcomeUnknown(#[source] Refusal),
    /// An entry is too large. Nothing was written.
    #[error("an entry of {bytes} bytes exceeds the limit of {bytes_max}; split it")]
    EntryTooLarge {
        /// Its size.
        bytes: usize,
        /// The limit, `entry_bytes_max`.
        bytes_max: usize,
    },
    /// The topic is at a backlog quota that refuses publishers. Nothing was written.
    #[error(transparent)]
    BacklogFull(#[from] BacklogFull),
    /// The batch is larger than what was reserved for it. Nothing was written.
    #[error("a batch of {bytes} bytes exceeds its permit of {reserved}; reserve the whole size")]
    BeyondPermit {
        /// Its size.
        bytes: u64,
        /// The reserved size.
        reserved: u64,
    },
}

impl AppendError {
    /// True if nothing was written. False if each entry may or may not be stored.
    pub const fn outcome_known(&self) -> bool {
        !matches!(self, Self::OutcomeUnknown(_))
    }

    /// Whether to retry, reopen or give up.
    pub const fn advice(&self) -> Advice {
        match self {
            Self::Refused(refusal) | Self::OutcomeUnknown(refusal) => refusal.advice(),
            Self::BacklogFull(_) => Advice::Retry,
            Self::EntryTooLarge { .. } | Self::BeyondPermit { .. } => Advice::GiveUp,
        }
    }
}

/// The error of reading a topic's entries.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// The topic is closed.
    #[error("topic {topic} is closed; reopen it")]
    Closed {
        /// The topic.
        topic: Arc<str>,
    },
    /// The topic has no confirmed entry at the position.
    #[error("topic {topic} has no entry {position}")]
    NoSuchEntry {
        /// The topic.
        topic: Arc<str>,
        /// The requested position.
        position: Position,
    },
    /// The entry at the offset was trimmed.
    #[error("offset {from} of topic {topic} was trimmed; the earliest offset is {start}")]
    Trimmed {
        /// The topic.
        topic: Arc<str>,
        /// The requested offset.
        from: Offset,
        /// The offset of the topic's first entry.
        start: Offset,
    },
    /// The offset is at or beyond the topic's end.
    #[error("offset {from} is past the end of topic {topic}, which is at {end}")]
    BeyondEnd {
        /// The topic.
        topic: Arc<str>,
        /// The requested offset.
        from: Offset,
        /// The topic's end.
        end: Offset,
    },
    /// A closed ledger no longer exists, so all its entries are lost.
    #[error(
        "ledger {} does not exist; it may have been deleted. Entries {}:0 to {last} of topic {topic} are \
         lost; read from {}, or seek to that position",
        .at.ledger, .at.ledger, behind(last)
    )]
    LedgerGone {
        /// The topic.
        topic: Arc<str>,
        /// The requested position.
        at: Position,
        /// The ledger's last entry.
        last: Position,
    },
    /// A closed ledger could not be opened.
    #[error(transparent)]
    Open(#[from] storage::OpenError),
    /// Storage could not read an entry.
    #[error(transparent)]
    Storage(#[from] storage::ReadError),
}

/// A range of lost entries in one ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lost {
    /// The entry that was requested.
    pub at: Position,
    /// The first entry of the range. If the ledger no longer exists, the range has all its entries.
    pub first: storage::EntryId,
    /// The last entry of the range.
    pub last: storage::EntryId,
}

fn behind(last: &Position) -> Position {
    Position::new(last.ledger, last.entry.next())
}

impl ReadError {
    /// The lost entries, if the cause is data loss: every replica was checked and none is valid, or
    /// the ledger no longer exists.
    pub fn lost(&self) -> Option<Lost> {
        match self {
            Self::LedgerGone { at, last, .. } => {
                Some(Lost { at: *at, first: storage::EntryId(0), last: last.entry })
            }
            Self::Storage(
                error @ (storage::ReadError::NoSuchEntry { ledger, .. }
                | storage::ReadError::Unreadable { ledger, .. }),
            ) => error.lost().map(|entry| {
                let at = Position::new(*ledger, entry);
                Lost { at, first: entry, last: entry }
            }),
            _ => None,
        }
    }

    /// Whether to retry, reopen or give up.
    pub const fn advice(&self) -> Advice {
        match self {
            Self::Closed { .. } => Advice::Reopen,
            Self::NoSuchEntry { .. }
            | Self::Trimmed { .. }
            | Self::BeyondEnd { .. }
            | Self::LedgerGone { .. } => Advice::GiveUp,
            Self::Open(error) => error.advice(),
            Self::Storage(error) => error.advice(),
        }
    }
}

/// The error of closing or terminating a topic: its end was not recorded. The topic is closed for
/// appends and reads.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CloseError {
    /// Another process has taken the topic over, and determines its end.
    #[error("topic {topic} is fenced by another owner, which will recover its last ledger")]
    Fenced {
        /// The topic.
        topic: Arc<str>,
    },
    /// Another process has taken the topic over, and has closed its last ledger without some
    /// entries that this process had acknowledged.
    #[error(
        "topic {topic} has lost entries: {elsewhere}; check for bookies that were wiped or rolled back"
    )]
    Lost {
        /// The topic.
        topic: Arc<str>,
        /// The ledger, with its actual and its expected end.
        elsewhere: storage::ClosedElsewhere,
    },
    /// The topic stopped for another reason before it could be terminated.
    #[error("cannot terminate the topic: {0}")]
    Refused(#[source] Refusal),
    /// The last ledger could not be closed.
    #[error(transparent)]
    Ledger(#[from] storage::CloseError),
    /// The last ledger's writer did not know its end, and the recovery of that ledger has not
    /// succeeded yet.
    #[error("cannot close the topic because recovery of its last ledger failed: {0}")]
    Recovery(#[from] storage::recover::Error),
    /// The end could not be written to the topic's metadata.
    #[error(transparent)]
    Metadata(#[from] MetadataError),
}

impl CloseError {
    /// Whether to retry, reopen or give up.
    pub const fn advice(&self) -> Advice {
        match self {
            Self::Fenced { .. } => Advice::Reopen,
            Self::Lost { .. } => Advice::GiveUp,
            Self::Refused(refusal) => refusal.advice(),
            Self::Ledger(error) => error.advice(),
            Self::Recovery(error) => error.advice(),
            // Closing again writes the same end.
            Self::Metadata(_) => Advice::Retry,
        }
    }
}
