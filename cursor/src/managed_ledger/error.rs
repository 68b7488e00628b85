//! Why the operations of a topic fail, and what to do about it.

use std::sync::Arc;
use std::time::Duration;

use georepl_storage as storage;
use georepl_storage::{Advice, MetadataError};

use crate::chain::LedgerOutOfOrder;
use crate::names::InvalidName;
use crate::position::{Offset, Position};
use crate::records::RecordError;

/// Why a topic could not be opened.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// The name is none.
    #[error(transparent)]
    Name(#[from] InvalidName),
    /// The topic's record was not understood.
    #[error("invalid metadata for topic {topic}: {error}")]
    Record {
        /// The topic.
        topic: Arc<str>,
        /// Why.
        #[source]
        error: RecordError,
    },
    /// The record lists ledgers out of order.
    #[error("invalid metadata for topic {topic}: {error}")]
    OutOfOrder {
        /// The topic.
        topic: Arc<str>,
        /// Which.
        #[source]
        error: LedgerOutOfOrder,
    },
    /// Somebody else opened the topic at the same time, and won.
    #[error("topic {topic} was opened by another owner; reopen it only to take ownership")]
    Fenced {
        /// The topic.
        topic: Arc<str>,
    },
    /// A ledger that the last owner did not close could not be recovered.
    #[error(transparent)]
    Ledger(#[from] storage::recover::Error),
    /// The last ledger is gone, and with it what nobody else knows: how many entries it had.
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

    /// What to do about it.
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

/// Why a topic takes no appends. The gravest reason stays until the topic is opened again, and of those alike the first:
/// that entries are lost, that somebody else owns it, that a write failed, that it was ended here.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// Somebody else owns the topic now.
    #[error("topic {topic} is fenced by another owner; reopen it to take ownership back")]
    Fenced {
        /// The topic.
        topic: Arc<str>,
    },
    /// Somebody else owns the topic now, and has closed its last ledger before entries that were acknowledged here.
    #[error(
        "topic {topic} has lost entries: {elsewhere}; check for bookies that were wiped or rolled back"
    )]
    Lost {
        /// The topic.
        topic: Arc<str>,
        /// The ledger, where it ends and where it should have ended.
        elsewhere: storage::ClosedElsewhere,
    },
    /// Ledgers failed, or the next could not be created or listed. The topic retries by itself; reopening it works too.
    #[error("topic {topic} is temporarily not writable: {reason}")]
    WriteFailed {
        /// The topic.
        topic: Arc<str>,
        /// What failed.
        reason: Arc<str>,
    },
    /// It was closed.
    #[error("topic {topic} is closed; reopen it")]
    Closed {
        /// The topic.
        topic: Arc<str>,
    },
    /// It was terminated: it has its last entry.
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

    /// What to do about it.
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

/// Why what is recorded of a topic was not changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// The topic is closed, or somebody else's. Nothing was changed.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The name is for the topic's own use. Nothing was changed.
    #[error("property {name} is reserved; choose another name")]
    ReservedProperty {
        /// The name.
        name: String,
    },
    /// The time of a retention has more milliseconds than 64 bits hold. Nothing was changed.
    #[error("a retention time of {} s is too long to store; use unlimited retention instead", .time.as_secs())]
    RetentionTooLong {
        /// The time.
        time: Duration,
    },
    /// The metadata store did not answer.
    #[error(transparent)]
    Metadata(#[from] MetadataError),
}

impl ChangeError {
    /// What to do about it.
    pub const fn advice(&self) -> Advice {
        match self {
            Self::Refused(refusal) => refusal.advice(),
            Self::ReservedProperty { .. } | Self::RetentionTooLong { .. } => Advice::GiveUp,
            // Doing it twice changes nothing more.
            Self::Metadata(_) => Advice::Retry,
        }
    }
}

/// A topic's slowest cursor is too far behind, and publishers wait or are refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "backlog quota exceeded on topic {topic}: the backlog is {backlog} bytes and the quota is {bytes_max}; \
     let the slowest cursor catch up, delete that cursor, or raise the quota"
)]
pub struct BacklogFull {
    /// The topic.
    pub topic: Arc<str>,
    /// Bytes of payload that some cursor has not acknowledged.
    pub backlog: u64,
    /// The quota.
    pub bytes_max: u64,
}

/// Why an append failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AppendError {
    /// The topic takes no appends. Nothing was written.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The append was under way when the topic stopped: each entry may be in it or not.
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
    /// The slowest cursor is too far behind, and the topic is set to refuse publishers then. Nothing was written.
    #[error(transparent)]
    BacklogFull(#[from] BacklogFull),
    /// The batch is larger than what was reserved for it. Nothing was written.
    #[error("a batch of {bytes} bytes exceeds its permit of {reserved}; reserve the whole size")]
    BeyondPermit {
        /// Its size.
        bytes: u64,
        /// What was reserved.
        reserved: u64,
    },
}

impl AppendError {
    /// True when nothing was written; false when each entry may be in the topic or not.
    pub const fn outcome_known(&self) -> bool {
        !matches!(self, Self::OutcomeUnknown(_))
    }

    /// What to do about it.
    pub const fn advice(&self) -> Advice {
        match self {
            Self::Refused(refusal) | Self::OutcomeUnknown(refusal) => refusal.advice(),
            Self::BacklogFull(_) => Advice::Retry,
            Self::EntryTooLarge { .. } | Self::BeyondPermit { .. } => Advice::GiveUp,
        }
    }
}

/// Why entries could not be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// The topic is closed.
    #[error("topic {topic} is closed; reopen it")]
    Closed {
        /// The topic.
        topic: Arc<str>,
    },
    /// There is no such entry, or not yet.
    #[error("topic {topic} has no entry {position}")]
    NoSuchEntry {
        /// The topic.
        topic: Arc<str>,
        /// What was asked for.
        position: Position,
    },
    /// The entry at the offset was deleted.
    #[error("offset {from} of topic {topic} was trimmed; the earliest offset is {start}")]
    Trimmed {
        /// The topic.
        topic: Arc<str>,
        /// What was asked for.
        from: Offset,
        /// Where the topic begins.
        start: Offset,
    },
    /// There is no entry at the offset, or not yet.
    #[error("offset {from} is past the end of topic {topic}, which is at {end}")]
    BeyondEnd {
        /// The topic.
        topic: Arc<str>,
        /// What was asked for.
        from: Offset,
        /// Where the topic ends.
        end: Offset,
    },
    /// A closed ledger is gone, and with it all its entries.
    #[error(
        "ledger {} does not exist; it may have been deleted. Entries {}:0 to {last} of topic {topic} are \
         lost; read from {}, or seek to that position",
        .at.ledger, .at.ledger, behind(last)
    )]
    LedgerGone {
        /// The topic.
        topic: Arc<str>,
        /// What was asked for.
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

/// Entries of one ledger that are lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lost {
    /// The one that was to be read.
    pub at: Position,
    /// The first that is known to be lost with it: all are, if their ledger is gone.
    pub first: storage::EntryId,
    /// The last of them.
    pub last: storage::EntryId,
}

fn behind(last: &Position) -> Position {
    Position::new(last.ledger, last.entry.next())
}

impl ReadError {
    /// What is lost, if that is why: each replica of the entry was looked at, and none has a good copy, or its ledger is
    /// gone.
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

    /// What to do about it.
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

/// Why closing a topic did not record its end. The topic is closed for appends and reads.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CloseError {
    /// Somebody else owns the topic; its end is for them to decide.
    #[error("topic {topic} is fenced by another owner, which will recover its last ledger")]
    Fenced {
        /// The topic.
        topic: Arc<str>,
    },
    /// Somebody else owns the topic, and has closed its last ledger before entries that were acknowledged here.
    #[error(
        "topic {topic} has lost entries: {elsewhere}; check for bookies that were wiped or rolled back"
    )]
    Lost {
        /// The topic.
        topic: Arc<str>,
        /// The ledger, where it ends and where it should have ended.
        elsewhere: storage::ClosedElsewhere,
    },
    /// It ended for another reason before it could be terminated.
    #[error("cannot terminate the topic: {0}")]
    Refused(#[source] Refusal),
    /// The last ledger could not be closed.
    #[error(transparent)]
    Ledger(#[from] storage::CloseError),
    /// The topic had begun to recover its last ledger, whose writer could not tell where it ends, and that did not
    /// succeed yet.
    #[error("cannot close the topic because recovery of its last ledger failed: {0}")]
    Recovery(#[from] storage::recover::Error),
    /// The end could not be written into the topic's record.
    #[error(transparent)]
    Metadata(#[from] MetadataError),
}

impl CloseError {
    /// What to do about it.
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
