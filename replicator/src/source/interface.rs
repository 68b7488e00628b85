//! The trait between a replicator and the log that it reads.

use std::sync::Arc;

use async_trait::async_trait;
use georepl_cursor::{
    Entry, MarkDeleteRefused, Offset, Position, Progress, ReadEntriesError, ReadId, ReadLimits,
    ReadRefused, ReadSink, ReadStart, Rewound, StartAt,
};
use georepl_storage::Advice;

/// A durable subscription to one log, for one remote.
///
/// An entry has two addresses:
///
/// - Its [`Position`] is permanent. Positions increase and may have holes. Both parts are below 2^62.
/// - Its [`Offset`] numbers the entries without holes. It is valid only for this object, so a source may assign offsets
///   as it delivers entries.
///
/// An entry's bytes are a [Pulsar message](crate::message) and never change: the replicator compares their checksum with
/// the remote's after a restart.
///
/// The synchronous methods must not block or call the replicator, which holds its lock during some of them. Each call
/// covers a batch of entries. [`georepl_cursor::Machine`] implements the rules for reads, rewinds and acknowledgements
/// without I/O, so a source can delegate to it.
#[async_trait]
pub trait LogSource: Send + Sync + 'static {
    /// Takes ownership, and returns a number above that of every earlier owner, also after a crash. The remote uses it to
    /// fence earlier owners.
    async fn acquire(&self) -> Result<u64, SourceError>;

    /// Durably confirms that `owner` is still the latest owner, and returns its number, which may have increased. `None` if
    /// there is a later owner.
    async fn reacquire(&self, owner: u64) -> Result<Option<u64>, SourceError>;

    /// Starts a read after the reads in flight, or waits there for the next entry.
    ///
    /// Unless the read is refused, `sink` gets exactly one outcome for it, possibly before this call returns. Entries are
    /// delivered in order. A read that fails or returns fewer entries than it reserved supersedes the reads after it.
    ///
    /// # Errors
    /// [`ReadRefused`]; the sink is not called.
    fn read(&self, limits: ReadLimits, sink: Arc<dyn ReadSink>) -> Result<ReadStart, ReadRefused>;

    /// Completes the waiting read as cancelled. Returns false if no read is waiting.
    fn cancel_read(&self) -> bool;

    /// Moves the read position back to the first unacknowledged entry, under a new generation. Outstanding reads complete
    /// as superseded and must not move the read position afterwards.
    fn rewind(&self) -> Rewound;

    /// Moves the read position past the lost entry that the read `failed` has just reported in
    /// [`ReadFailed::lost`](georepl_cursor::ReadFailed::lost). Returns whether it moved.
    ///
    /// The replicator then blocks at that entry or quarantines it. Report a gap in the log in the same way.
    fn pass_lost(&self, _failed: ReadId) -> bool {
        false
    }

    /// Acknowledges the entries before `through`, and passes `published` to [`Progress::note_published`].
    ///
    /// Persist both together, soon. A crash may roll them back together.
    ///
    /// # Errors
    /// [`MarkDeleteRefused`]; nothing has changed.
    fn acknowledge(
        &self,
        through: Offset,
        published: Option<Position>,
    ) -> Result<(), MarkDeleteRefused>;

    /// Precedes each [`acknowledge`](Self::acknowledge) of a replicator. `total` counts the entries that it has not sent
    /// because of their origin, their `replicate_to` or its TTL, those of that call included.
    #[doc(hidden)]
    fn filtered(&self, _total: u64) {}

    /// The offset of the first unacknowledged entry.
    fn acknowledged(&self) -> Offset;

    /// Whether the entry at `position` and all entries before it are acknowledged.
    fn is_acknowledged(&self, position: Position) -> bool;

    /// The replicator's state, which the source persists with the acknowledgements. See [`Progress::to_properties`].
    fn progress(&self) -> Progress;

    /// Changes the progress, and returns when it and all earlier changes are durable.
    ///
    /// After [`SourceError::Unavailable`] the change stays in effect, and a later call persists it. The same holds for
    /// [`seek`](Self::seek) and [`skip`](Self::skip).
    async fn store(&self, update: ProgressUpdate<'_>) -> Result<(), SourceError>;

    /// Acknowledges exactly the entries before `to` and changes the progress, atomically and durably. Reads continue there.
    async fn seek(&self, to: StartAt, update: ProgressUpdate<'_>) -> Result<(), SourceError>;

    /// Durably acknowledges the next `entries` entries, or all if there are fewer.
    async fn skip(&self, entries: u64) -> Result<(), SourceError>;

    /// Reads one entry without moving the read position. Entries in [`Progress::kept`] must stay readable.
    async fn fetch(&self, position: Position) -> Result<Fetched, SourceError>;

    /// The position of the log's last deliverable entry.
    async fn last_position(&self) -> Result<Option<Position>, SourceError>;

    /// The number of unacknowledged entries. A source without a local log may estimate it.
    fn backlog(&self) -> u64;

    /// Their size in bytes, for metrics. It may be an estimate.
    fn backlog_bytes(&self) -> u64;

    /// When the unacknowledged entry at `offset` was written, in milliseconds since 1970, for metrics. `None` if that is
    /// unknown. Use the broker timestamp, or else the publish time.
    async fn timestamp_ms(&self, offset: Offset) -> Option<u64>;

    /// Whether retention has deleted the first unacknowledged entry, so that reads fail until an operator seeks.
    fn is_overtaken(&self) -> bool {
        false
    }

    /// Whether the log has lost acknowledged entries, so that only a handshake can tell what the remote has.
    #[doc(hidden)]
    fn needs_handshake(&self) -> bool {
        false
    }

    /// Whether entries keep the clusters that have forwarded them. Forwarding needs that path to prevent loops.
    fn keeps_paths(&self) -> bool {
        true
    }

    /// Whether reads include messages of open and aborted transactions. If so, the replicator holds each transactional
    /// message back until a [`scan`](Self::scan) finds its commit or abort marker.
    fn reads_uncommitted(&self) -> bool {
        false
    }

    /// Opens an independent reader at `from`. `None` if the source is closed. Needed only with
    /// [`reads_uncommitted`](Self::reads_uncommitted).
    fn scan(&self, _from: Position) -> Option<Arc<dyn Scan>> {
        None
    }
}

/// A change of the [`Progress`]. It does not call the source.
pub type ProgressUpdate<'a> = &'a (dyn Fn(&mut Progress) + Sync);

/// A reader that searches the log for transaction markers and acknowledges nothing.
#[async_trait]
pub trait Scan: Send + Sync {
    /// Reads the next entries, or waits for one. After reporting a lost entry, it continues after that entry.
    async fn next(&self, limits: ReadLimits) -> Result<Vec<Entry>, ReadEntriesError>;

    /// Whether it has read every entry that the log has now.
    fn is_at_end(&self) -> bool;
}

/// What a log has at a position.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Fetched {
    /// The entry's bytes.
    Entry(bytes::Bytes),
    /// Retention deleted that part of the log.
    Trimmed,
    /// The log has no such entry.
    Absent,
    /// The entry exists, but it is permanently unreadable for this reason.
    Lost(Arc<str>),
}

/// Why a source operation failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SourceError {
    /// A retry may succeed. A write may still take effect.
    #[error("{0}")]
    Unavailable(Arc<str>),
    /// The source was closed, or another owner fenced it. The replicator stops.
    #[error("{0}")]
    Closed(Arc<str>),
}

impl SourceError {
    /// Whether to retry or to reopen the source.
    pub const fn advice(&self) -> Advice {
        match self {
            Self::Unavailable(_) => Advice::Retry,
            Self::Closed(_) => Advice::Reopen,
        }
    }

    pub(crate) fn unavailable(error: impl ToString) -> Self {
        Self::Unavailable(error.to_string().into())
    }

    pub(crate) fn closed(error: impl ToString) -> Self {
        Self::Closed(error.to_string().into())
    }
}
