//! A managed cursor as a source.

use std::sync::Arc;

use async_trait::async_trait;
use georepl_cursor::{
    Entry, ManagedCursor, ManagedLedger, MarkDeleteError, MarkDeleteRefused, Offset, PersistError,
    Position, Progress, ReadEntriesError, ReadError, ReadFailed, ReadId, ReadLimits, ReadRefused,
    ReadSink, ReadStart, Rewound, StartAt,
};
use georepl_storage::MetadataError;

use super::interface::{Fetched, LogSource, ProgressUpdate, Scan, SourceError};
use crate::message::Frame;

/// What a topic has at a position.
///
/// # Errors
/// The topic is closed, or its storage does not respond.
pub async fn fetch_entry(
    topic: &ManagedLedger,
    position: Position,
) -> Result<Fetched, SourceError> {
    match topic.read_at(position).await {
        Ok(entry) => Ok(Fetched::Entry(entry.payload)),
        Err(ReadError::NoSuchEntry { .. }) if topic.may_have_trimmed(position) => {
            Ok(Fetched::Trimmed)
        }
        Err(ReadError::NoSuchEntry { .. }) => Ok(Fetched::Absent),
        Err(error @ ReadError::Closed { .. }) => Err(SourceError::closed(error)),
        Err(error) if error.lost().is_some() => Ok(Fetched::Lost(error.to_string().into())),
        Err(error) => Err(SourceError::unavailable(error)),
    }
}

#[async_trait]
impl LogSource for ManagedCursor {
    async fn acquire(&self) -> Result<u64, SourceError> {
        self.take_ownership().await.map_err(ownership_error)
    }

    async fn reacquire(&self, owner: u64) -> Result<Option<u64>, SourceError> {
        match self.keep_ownership(owner).await.map_err(ownership_error) {
            Err(SourceError::Closed(_)) => Ok(None),
            other => other,
        }
    }

    fn read(&self, limits: ReadLimits, sink: Arc<dyn ReadSink>) -> Result<ReadStart, ReadRefused> {
        self.submit_read(limits, sink)
    }

    fn cancel_read(&self) -> bool {
        self.cancel_pending_read()
    }

    fn rewind(&self) -> Rewound {
        Self::rewind(self)
    }

    fn pass_lost(&self, failed: ReadId) -> bool {
        self.pass_over(failed)
    }

    fn acknowledge(
        &self,
        through: Offset,
        published: Option<Position>,
    ) -> Result<(), MarkDeleteRefused> {
        Self::acknowledge(self, through, published)
    }

    fn acknowledged(&self) -> Offset {
        self.mark_delete_offset()
    }

    fn is_acknowledged(&self, position: Position) -> bool {
        match self.ledger().offset_of(position) {
            Some(offset) => offset < self.mark_delete_offset(),
            None => self.ledger().is_trimmed(position),
        }
    }

    fn progress(&self) -> Progress {
        Self::progress(self)
    }

    async fn store(&self, update: ProgressUpdate<'_>) -> Result<(), SourceError> {
        self.store_progress(update).await.map_err(|error| persist_error(error.into()))
    }

    async fn seek(&self, to: StartAt, update: ProgressUpdate<'_>) -> Result<(), SourceError> {
        self.reset(to, update).await.map(drop).map_err(persist_error)
    }

    async fn skip(&self, entries: u64) -> Result<(), SourceError> {
        Self::skip(self, entries).await.map(drop).map_err(persist_error)
    }

    async fn fetch(&self, position: Position) -> Result<Fetched, SourceError> {
        fetch_entry(self.ledger(), position).await
    }

    async fn last_position(&self) -> Result<Option<Position>, SourceError> {
        Ok(self.ledger().last_confirmed())
    }

    fn backlog(&self) -> u64 {
        Self::backlog(self)
    }

    fn backlog_bytes(&self) -> u64 {
        self.ledger().bytes_from(self.mark_delete_offset())
    }

    async fn timestamp_ms(&self, offset: Offset) -> Option<u64> {
        timestamp_ms(self.ledger(), offset).await
    }

    fn reads_uncommitted(&self) -> bool {
        true
    }

    fn scan(&self, from: Position) -> Option<Arc<dyn Scan>> {
        let reader = Self::reader(self.ledger(), StartAt::Position(from)).ok()?;
        Some(Arc::new(TopicScan(reader)))
    }
}

/// The timestamp of a topic's entry. Reading it also makes [`ManagedLedger::bytes_from`] exact for that offset.
pub(crate) async fn timestamp_ms(topic: &ManagedLedger, offset: Offset) -> Option<u64> {
    Frame::parse(topic.measure(offset).await.ok()?).ok()?.timestamp_ms()
}

struct TopicScan(Arc<ManagedCursor>);

#[async_trait]
impl Scan for TopicScan {
    async fn next(&self, limits: ReadLimits) -> Result<Vec<Entry>, ReadEntriesError> {
        let reader: &ManagedCursor = &self.0;
        let read = reader.read_entries_or_wait(limits).await;
        if let Err(ReadEntriesError::Failed(ReadFailed { lost: Some(lost), .. })) = &read {
            reader.seek(StartAt::Position(Position::new(lost.ledger, lost.entry.next())));
        }
        read
    }

    fn is_at_end(&self) -> bool {
        self.0.read_position() >= self.0.ledger().end()
    }
}

fn ownership_error(error: MetadataError) -> SourceError {
    match error {
        MetadataError::VersionConflict { .. } | MetadataError::NotFound { .. } => {
            SourceError::closed(error)
        }
        _ => SourceError::unavailable(error),
    }
}

fn persist_error(error: MarkDeleteError) -> SourceError {
    match error {
        MarkDeleteError::NotStored(PersistError::Unavailable { .. }) => {
            SourceError::unavailable(error)
        }
        _ => SourceError::closed(error),
    }
}
