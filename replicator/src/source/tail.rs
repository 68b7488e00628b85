//! Notices that a plain log has lost acknowledged messages, and decides where its cursor resumes.
//!
//! New messages may have taken the lost indexes. After a loss the cursor goes back over the messages
//! that it has only filtered. If replicated ones are lost too, the next handshake blocks. If going back
//! could repeat or skip a message, an operator has to seek.

use std::io;

use georepl_cursor::Progress;

use super::log::{self, Log};

/// The evidence that a checkpoint stores.
#[derive(Clone, Copy, prost::Message)]
pub(super) struct Tail {
    /// The last acknowledged message, unless it could not be read.
    #[prost(message, optional, tag = "1")]
    last: Option<Fingerprint>,
    /// Where the cursor was put on purpose. Reading the messages before it could send or repeat them.
    #[prost(uint64, tag = "2")]
    floor: u64,
    #[prost(message, optional, tag = "3")]
    before_floor: Option<Fingerprint>,
    /// After a loss, the log's start. An operator may have to seek back, so retention must wait.
    #[prost(uint64, optional, tag = "4")]
    retain_from: Option<u64>,
    #[prost(bool, tag = "5")]
    needs_seek: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
struct Fingerprint {
    #[prost(uint64, tag = "1")]
    index: u64,
    #[prost(fixed32, tag = "2")]
    checksum: u32,
}

impl Tail {
    pub(super) fn at(floor: u64) -> Self {
        Self { floor, ..Self::default() }
    }

    /// Keeps a later opening from going back before `floor`.
    pub(super) const fn set_floor(&mut self, floor: u64) {
        self.floor = floor;
    }

    /// Set from a loss until it is [resolved](Self::resolve).
    pub(super) const fn retained(&self) -> Option<u64> {
        self.retain_from
    }

    pub(super) const fn needs_seek(&self) -> bool {
        self.needs_seek
    }

    /// The remote has agreed, or an operator has sought.
    pub(super) const fn resolve(&mut self) {
        (self.retain_from, self.needs_seek) = (None, false);
    }

    /// Fingerprints the last acknowledged message, and the one before the floor.
    pub(super) async fn update(&mut self, log: &dyn Log, last: Option<u64>) {
        self.last = Fingerprint::update(self.last, log, last).await;
        self.before_floor =
            Fingerprint::update(self.before_floor, log, self.floor.checked_sub(1)).await;
    }

    /// Reuses the fingerprints of an earlier [`update`](Self::update).
    pub(super) const fn take_fingerprints(&mut self, updated: &Self) {
        (self.last, self.before_floor) = (updated.last, updated.before_floor);
    }

    /// The index at which a cursor resumes that had acknowledged everything before `acknowledged`.
    pub(super) async fn resume(
        &mut self,
        log: &dyn Log,
        progress: &Progress,
        acknowledged: u64,
        log_end: u64,
    ) -> io::Result<u64> {
        let noted = progress.kept.keys().chain(&progress.discarded);
        let noted_end = noted.map(|it| it.entry.get() + 1).max().unwrap_or(0);
        if acknowledged.max(noted_end) <= log_end
            && !Fingerprint::is_replaced(self.last, log, acknowledged).await?
        {
            return Ok(acknowledged);
        }
        let start = log::start(log)?.min(log_end);
        let published = progress.published().map_or(0, |it| it.entry.get() + 1);
        let index = self.floor.max(published).max(start).min(acknowledged).min(log_end);
        // The handshake confirms the published position, but only its fingerprint confirms the floor.
        let has_floor = match self.before_floor {
            _ if self.floor > log_end => false,
            _ if self.floor <= published.max(start) => true,
            Some(it) => Fingerprint::first(log, it.index, it.index + 1).await? == Some(it),
            None => false,
        };
        let needs_seek = self.needs_seek || !has_floor || noted_end > index;
        let index = if needs_seek { start } else { index };
        tracing::warn!("the log has lost its tail; going back to {index}");
        *self = Self { retain_from: Some(start), needs_seek, ..Self::at(self.floor.min(index)) };
        Ok(index)
    }
}

impl Fingerprint {
    async fn update(known: Option<Self>, log: &dyn Log, index: Option<u64>) -> Option<Self> {
        let index = index?;
        match known.filter(|it| it.index == index) {
            Some(known) => Some(known),
            None => Self::first(log, index, index + 1).await.ok().flatten(),
        }
    }

    /// Whether this is no longer the last message before `end`, and retention or compaction does not explain that.
    async fn is_replaced(known: Option<Self>, log: &dyn Log, end: u64) -> io::Result<bool> {
        let Some(known) = known else { return Ok(false) };
        Ok(Self::first(log, known.index, known.index + 1).await?.is_some_and(|it| it != known)
            || Self::first(log, known.index + 1, end).await?.is_some())
    }

    /// The first message from `from` to before `end`, unless it is corrupt.
    async fn first(log: &dyn Log, from: u64, end: u64) -> io::Result<Option<Self>> {
        let found = log::search(log, from.max(log::start(log)?)..end, 1, 1).await;
        let first = if found.is_lost { None } else { found.messages?.into_iter().next() };
        Ok(first
            .map(|(index, it)| Self { index, checksum: crc32c::crc32c(&log::encode(index, &it)) }))
    }
}
