//! Notices that a plain log has lost acknowledged messages, and decides where its cursor resumes.
//!
//! New messages may have taken the lost indexes. A cursor therefore resumes at the highest index for which it has
//! evidence. Reading filtered messages again is harmless. If replicated ones are lost, the next handshake blocks.

use std::io;

use georepl_cursor::Progress;

use super::log::{self, Log};

/// The evidence that a checkpoint stores.
#[derive(Clone, Copy, prost::Message)]
pub(super) struct Tail {
    /// The last acknowledged message, or an earlier one if that could not be read.
    #[prost(message, optional, tag = "1")]
    last: Option<Fingerprint>,
    /// Where the cursor was put on purpose. Reading the messages before it could send or repeat them.
    #[prost(uint64, tag = "2")]
    floor: u64,
    #[prost(message, optional, tag = "3")]
    before_floor: Option<Fingerprint>,
    /// After a loss, the log's start. An operator may have to seek back, so retention must wait.
    #[prost(uint64, optional, tag = "4")]
    pub(super) retain_from: Option<u64>,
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
        let last = Fingerprint::matches(self.last, log, log_end).await?;
        let has_lost_floor = self.floor > log_end
            || Fingerprint::matches(self.before_floor, log, log_end).await? == Some(false);
        let start = log::start(log)?;
        let evidence = [
            Some(self.floor).filter(|_| !has_lost_floor),
            self.last.filter(|_| last == Some(true)).map(|it| it.index + 1),
            progress.published().map(|it| it.entry.get() + 1),
        ];
        let index = evidence.into_iter().flatten().fold(start, u64::max);
        let index = index.min(acknowledged).min(log_end);
        if has_lost_floor || last == Some(false) || acknowledged > log_end {
            tracing::warn!("the log has lost its tail; reading again from {index}");
            *self = Self {
                retain_from: Some(start),
                ..Self::at(if has_lost_floor { index } else { self.floor.min(index) })
            };
        }
        Ok(index)
    }
}

impl Fingerprint {
    /// The fingerprint of the message at `index`, or the `known` one of an earlier message if that cannot be read.
    async fn update(known: Option<Self>, log: &dyn Log, index: Option<u64>) -> Option<Self> {
        let index = index?;
        match known.filter(|it| it.index <= index) {
            Some(known) if known.index == index => Some(known),
            earlier => Self::read(log, index).await.ok().flatten().or(earlier),
        }
    }

    /// Whether the log still has this message. `None` if it is deleted, compacted or corrupt.
    async fn matches(known: Option<Self>, log: &dyn Log, log_end: u64) -> io::Result<Option<bool>> {
        Ok(match known {
            None => None,
            Some(known) if known.index >= log_end => Some(false),
            Some(known) => Self::read(log, known.index).await?.map(|found| found == known),
        })
    }

    async fn read(log: &dyn Log, index: u64) -> io::Result<Option<Self>> {
        if index < log::start(log)? {
            return Ok(None);
        }
        let found = log::search(log, index..index + 1, 1, u64::MAX).await;
        let message = if found.is_lost { None } else { found.messages?.pop() };
        let checksum = |message| crc32c::crc32c(&log::encode(index, &message));
        Ok(message.map(|(_, message)| Self { index, checksum: checksum(message) }))
    }
}
