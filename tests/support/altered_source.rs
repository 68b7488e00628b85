//! A source that behaves like another one, with one difference.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use georepl_cursor::{
    MarkDeleteRefused, Offset, Position, Progress, ReadLimits, ReadRefused, ReadSink, ReadStart,
    Rewound, StartAt,
};
use georepl_replicator::source::{Fetched, LogSource, ProgressUpdate, SourceError};

/// Wraps a source. Like a subscription on another server, it claims to deliver only committed messages.
pub struct AlteredSource {
    inner: Arc<dyn LogSource>,
    change: Change,
    has_failed: AtomicBool,
}

/// How it differs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// The first `last_position` fails. This is allowed.
    EndIsUnavailableOnce,
    /// A read may return any number of bytes.
    IgnoresByteLimit,
    /// A waiting read cannot be cancelled.
    IgnoresCancel,
    /// A rewind acknowledges the first unacknowledged entry.
    RewindSkipsAnEntry,
    /// An acknowledgement does not record the published position.
    DropsPublished,
    /// A seek does not change the progress.
    SeekDropsProgress,
    /// The backlog is always 0.
    HidesBacklog,
    /// `skip` panics.
    SkipPanics,
}

impl AlteredSource {
    /// Applies `change` to `inner`.
    pub fn new(inner: Arc<dyn LogSource>, change: Change) -> Self {
        Self { inner, change, has_failed: AtomicBool::new(false) }
    }
}

#[async_trait]
impl LogSource for AlteredSource {
    async fn acquire(&self) -> Result<u64, SourceError> {
        self.inner.acquire().await
    }

    async fn reacquire(&self, owner: u64) -> Result<Option<u64>, SourceError> {
        self.inner.reacquire(owner).await
    }

    fn read(&self, limits: ReadLimits, sink: Arc<dyn ReadSink>) -> Result<ReadStart, ReadRefused> {
        let bytes = if self.change == Change::IgnoresByteLimit { u64::MAX } else { limits.bytes };
        self.inner.read(ReadLimits { bytes, ..limits }, sink)
    }

    fn cancel_read(&self) -> bool {
        self.change != Change::IgnoresCancel && self.inner.cancel_read()
    }

    fn rewind(&self) -> Rewound {
        if self.change == Change::RewindSkipsAnEntry {
            // Refused if there is no such entry.
            let _ = self.inner.acknowledge(self.acknowledged().plus(1), None);
        }
        self.inner.rewind()
    }

    fn acknowledge(&self, to: Offset, last: Option<Position>) -> Result<(), MarkDeleteRefused> {
        self.inner.acknowledge(to, last.filter(|_| self.change != Change::DropsPublished))
    }

    fn acknowledged(&self) -> Offset {
        self.inner.acknowledged()
    }

    fn is_acknowledged(&self, position: Position) -> bool {
        self.inner.is_acknowledged(position)
    }

    fn progress(&self) -> Progress {
        self.inner.progress()
    }

    async fn store(&self, update: ProgressUpdate<'_>) -> Result<(), SourceError> {
        self.inner.store(update).await
    }

    async fn seek(&self, to: StartAt, update: ProgressUpdate<'_>) -> Result<(), SourceError> {
        match self.change {
            Change::SeekDropsProgress => self.inner.seek(to, &|_| {}).await,
            _ => self.inner.seek(to, update).await,
        }
    }

    async fn skip(&self, entries: u64) -> Result<(), SourceError> {
        assert_ne!(self.change, Change::SkipPanics);
        self.inner.skip(entries).await
    }

    async fn fetch(&self, position: Position) -> Result<Fetched, SourceError> {
        self.inner.fetch(position).await
    }

    async fn last_position(&self) -> Result<Option<Position>, SourceError> {
        let fails = self.change == Change::EndIsUnavailableOnce;
        if fails && !self.has_failed.swap(true, Ordering::Relaxed) {
            return Err(SourceError::Unavailable("the server is restarting".into()));
        }
        self.inner.last_position().await
    }

    fn backlog(&self) -> u64 {
        if self.change == Change::HidesBacklog { 0 } else { self.inner.backlog() }
    }

    fn backlog_bytes(&self) -> u64 {
        self.inner.backlog_bytes()
    }

    async fn timestamp_ms(&self, offset: Offset) -> Option<u64> {
        self.inner.timestamp_ms(offset).await
    }
}
