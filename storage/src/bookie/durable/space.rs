//! A bookie and the space of its disk: it stops before the last of it, and gives back what it needs no more.
//!
//! Deleting writes too, so a disk that is full to its last block could not be emptied.

use super::serving::{Ask, Bookie, RESERVE_BYTES, Standing};
use super::tables::{self, Snapshot};
use crate::bookie::rules::Mode;
use crate::disk::FileError;
use crate::transport::RequestBody;

/// Entries that were deleted since the file was opened or compacted.
#[derive(Default)]
pub(super) struct Freed {
    pub(super) bytes: u64,
    /// What that was when a compaction was last found not to be worth it.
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

    /// Lets the file shrink after deletions, if that is quick or the disk is full. Otherwise the pages stay in the file, and
    /// are used for new entries.
    pub(super) fn return_space(&self, freed: &mut Freed) {
        let is_due = if self.room_bytes() == 0 {
            Ok(freed.bytes >= FREED_BYTES_MIN)
        } else if freed.bytes - freed.looked_at >= FREED_BYTES_MIN {
            // No more than was deleted, so that all this costs no more than a share of the deleting.
            let worth = (freed.bytes - freed.looked_at).min(MOVED_BYTES_MAX);
            freed.looked_at = freed.bytes;
            self.file.read(|transaction| Snapshot::open(transaction)?.holds_less_than(worth))
        } else {
            Ok(false)
        };
        if !matches!(is_due, Ok(false)) {
            // A failure is logged, and the deletion stands. It is not tried again before more is deleted.
            *freed = Freed::default();
            let _ = self.settle(is_due.and_then(|_| self.file.compact()));
        }
    }

    /// Makes the bookie writable again if it finds that there is space.
    pub(super) fn look_for_space(&self) {
        if self.room_bytes() == 0 {
            return;
        }
        self.file.limit(self.limit(Mode::Writable));
        let found = self.file.change(tables::take_space);
        match found.and_then(|()| self.file.change(tables::free_space)) {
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

    fn room_bytes(&self) -> u64 {
        self.file.free_bytes().unwrap_or(u64::MAX).saturating_sub(RESERVE_BYTES)
    }
}

/// Bytes of the disk for a byte of an entry: pages may be half empty, and the other bookies of a region write at the same time.
const GROWTH: u64 = 8;
/// Less is not worth the syncs.
const FREED_BYTES_MIN: u64 = 1 << 20;
/// What a bookie that serves may hold while its file is compacted, since requests wait for that.
const MOVED_BYTES_MAX: u64 = 16 << 20;
