//! A bookie and the space of its disk: it stops before the last of it, and gives back what it needs no more.
//!
//! Deleting writes too, so a disk that is full to its last block could not be emptied.

use std::ops::Range;

use super::inline::{self, FREED_BYTES_MIN};
use super::serving::{Ask, Bookie, RESERVE_BYTES, Standing};
use super::tables;
use crate::bookie::rules::Mode;
use crate::disk::{Changed, FileError};
use crate::transport::RequestBody;

/// Bytes of the index that were deleted since it was opened or compacted.
#[derive(Default)]
pub(super) struct Freed {
    pub(super) bytes: u64,
    /// The value of `bytes` when a compaction was last found not to be worth it.
    looked_at: u64,
}

impl Bookie {
    /// The first of the requests, as many as leave the reserve free; at least one.
    pub(super) fn with_room<'a>(&self, asks: &'a [Ask]) -> Result<&'a [Ask], FileError> {
        let mut room = self.room_bytes();
        let fitting = asks.iter().take_while(|ask| {
            let RequestBody::Add { entry, .. } = &ask.request.body else { return true };
            let left = room.saturating_sub(GROWTH * entry.size_bytes() as u64);
            std::mem::replace(&mut room, left) > 0
        });
        match fitting.count() {
            0 => Err(FileError::Full { file: self.file.path() }),
            count => Ok(&asks[..count]),
        }
    }

    /// Returns extents to the file system once the index no longer refers to them.
    pub(super) fn discard(&self, extents: &[Range<u64>]) -> Result<(), FileError> {
        if extents.is_empty() {
            return Ok(());
        }
        // Waits for a read whose snapshot is older than the deletion.
        drop(self.reading.write());
        self.file.read(|_| Ok(self.entries.discard(extents)?))
    }

    /// Compacts the index after deletions if that is quick. Otherwise its free pages are reused.
    ///
    /// A compaction blocks the bookie. A long one runs only to return entries of format 3: on a full disk, or when the
    /// last of them is deleted.
    pub(super) fn return_space(&self, freed: &mut Freed) {
        let inline = self.file.read(inline::freed_and_left).unwrap_or_default();
        let is_due = if inline.is_some_and(|(_, left)| left == 0 || self.room_bytes() == 0) {
            Ok(true)
        } else if freed.bytes - freed.looked_at >= FREED_BYTES_MIN {
            // No more than was deleted, so that all this costs no more than a share of the deleting.
            let worth = (freed.bytes - freed.looked_at).min(MOVED_BYTES_MAX);
            freed.looked_at = freed.bytes;
            self.file.read(|transaction| tables::holds_less_than(transaction, worth))
        } else {
            Ok(false)
        };
        if !matches!(is_due, Ok(false)) {
            // A failure is logged, and the deletion stands. It is not tried again before more is deleted.
            *freed = Freed::default();
            let _ = self.settle(is_due.and_then(|_| inline::compact(&self.file)));
        }
    }

    /// Makes the bookie writable again if it finds that there is space.
    pub(super) fn look_for_space(&self) {
        if self.room_bytes() == 0 {
            return;
        }
        self.file.limit(self.limit(Mode::Writable));
        match self.probe() {
            Ok(()) => {
                let [writable, read_only] = [Mode::Writable, Mode::ReadOnly].map(Standing::Serving);
                self.change_standing(read_only, writable);
            }
            Err(error) => {
                self.file.limit(self.limit(Mode::ReadOnly));
                tracing::warn!(bookie = %self.id, %error, "the bookie stays read-only");
            }
        }
    }

    /// Writes to both files and frees the space again.
    fn probe(&self) -> Result<(), FileError> {
        let extent = self.file.change(|transaction| {
            let extent = self.entries.probe(transaction, PROBE_BYTES)?;
            tables::take_space(transaction, PROBE_BYTES)?;
            Ok((extent, Changed::Something))
        })?;
        self.discard(&[extent])?;
        self.file.change(tables::free_space)
    }

    pub(super) fn room_bytes(&self) -> u64 {
        self.file.free_bytes().unwrap_or(u64::MAX).saturating_sub(RESERVE_BYTES)
    }
}

/// How much space a read-only bookie must find to become writable.
const PROBE_BYTES: usize = 1 << 19;
/// Bytes of the disk for a byte of an entry: a tail doubles, and the other bookies of a region write at the same time.
const GROWTH: u64 = 8;
/// What a bookie that serves may hold while its file is compacted, since requests wait for that.
const MOVED_BYTES_MAX: u64 = 16 << 20;
