//! A bookie's entry file: a header block, then [extents](super::extents) that each hold entries of one ledger.
//!
//! | Bytes | Header field, big-endian |
//! |---|---|
//! | 16 | `georepl entries` and a line feed |
//! | 4 | CRC32C of the bookie's ID |
//! | 8 | The bookie's instance ID |
//! | 8 | The number of the last opening |
//! | 4 | CRC32C of the bytes above |
//!
//! The index has the format version of both files.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{Mutex, RwLock};
use redb::WriteTransaction;

use super::extents::{BLOCK_BYTES, FreeList};
use super::layout::Layout;
use super::locations::Location;
use super::tails::{self, Tails};
use super::turn::Turn;
use crate::bookie::rules::Mode;
use crate::disk::{
    Changed, Companion, CompanionFile, DatabaseFile, OpenFileError, Presence, Remedy,
};
use crate::entry::Entry;
use crate::id::{BookieId, Instance, LedgerId};

const MAGIC: &[u8; 16] = b"georepl entries\n";
const HEADER_BYTES: usize = 40;

/// Adjacent entries are gathered into writes of this size, which stay in the processor's cache.
const WRITE_BYTES: usize = 256 << 10;

/// The entry file, and what is known about its space.
#[derive(Debug)]
pub(super) struct EntryFile {
    pub(super) file: CompanionFile,
    owner: u32,
    instance: Instance,
    /// An entry file with a lower opening number is an older copy.
    opening: AtomicU64,
    /// Locked for a whole turn. Reloaded after every failure, so a failed turn need not undo its changes.
    pub(super) space: Mutex<Space>,
    /// Ledgers whose tail could not be replayed. The bookie denies none of their entries.
    pub(super) limbo: RwLock<BTreeSet<LedgerId>>,
}

/// Where new entries go.
#[derive(Debug, Default)]
pub(super) struct Space {
    pub(super) free: FreeList,
    pub(super) tails: Tails,
    pub(super) output: Output,
}

impl EntryFile {
    pub(super) fn new(index: &DatabaseFile, bookie: &BookieId, instance: Instance) -> Self {
        Self {
            file: index.companion_file(format!("bookie-{bookie}.entries")),
            owner: crc32c::crc32c(bookie.as_str().as_bytes()),
            instance,
            opening: AtomicU64::new(0),
            space: Mutex::default(),
            limbo: RwLock::default(),
        }
    }

    /// Creates the file. One that has entries of a lost index is set aside first.
    pub(super) fn create(&self, opening: u64) -> Result<(), OpenFileError> {
        self.file.open(Presence::MayBeNew)?;
        if self.file.len().map_err(|error| self.unusable(&error))? > BLOCK_BYTES {
            self.file.set_aside().map_err(|error| self.unusable(&error))?;
            self.file.open(Presence::MayBeNew)?;
        }
        let sized = self.file.set_len(0).and_then(|()| self.file.set_len(BLOCK_BYTES));
        sized.map_err(|error| self.unusable(&error))?;
        self.record_opening(opening)
    }

    /// Opens the file if it is this instance's and has seen that opening.
    pub(super) fn open(&self, opening: u64) -> Result<(), OpenFileError> {
        self.file.open(Presence::MustExist)?;
        if self.file.len().map_err(|error| self.unusable(&error))? < BLOCK_BYTES {
            return Err(self.damaged("it is truncated"));
        }
        let header = self.file.read(0, HEADER_BYTES).map_err(|error| self.unusable(&error))?;
        let found = u64::from_be_bytes(*header[28..].first_chunk().expect("it is in the header"));
        let (content, checksum) = header.split_at(HEADER_BYTES - 4);
        if !header.starts_with(MAGIC) || crc32c::crc32c(content).to_be_bytes() != checksum {
            Err(self.damaged("its header is invalid"))
        } else if header != self.header(found) {
            Err(self.mismatched("it belongs to another bookie or instance ID"))
        } else if found < opening {
            Err(self.mismatched("it is an older copy"))
        } else {
            Ok(())
        }
    }

    /// Rewrites the header, which is within one sector.
    pub(super) fn record_opening(&self, opening: u64) -> Result<(), OpenFileError> {
        self.opening.store(opening, Ordering::Relaxed);
        let written = self.file.write(0, &self.header(opening)).and_then(|()| self.file.sync());
        written.map_err(|error| self.unusable(&error))
    }

    fn header(&self, opening: u64) -> Vec<u8> {
        let (owner, instance) = (self.owner.to_be_bytes(), self.instance.0.to_be_bytes());
        let mut header = [&MAGIC[..], &owner, &instance, &opening.to_be_bytes()].concat();
        header.extend(crc32c::crc32c(&header).to_be_bytes());
        header
    }

    fn damaged(&self, reason: &str) -> OpenFileError {
        let (file, reason) = (self.file.path(), reason.to_owned());
        OpenFileError::Damaged { file, reason, remedy: Remedy::Replicas }
    }

    fn mismatched(&self, reason: &'static str) -> OpenFileError {
        OpenFileError::Mismatched { file: self.file.path(), reason }
    }

    fn unusable(&self, error: &io::Error) -> OpenFileError {
        OpenFileError::Disk { file: self.file.path(), reason: error.to_string() }
    }

    /// Closes all tails, so that the next opening has nothing to replay.
    pub(super) fn checkpoint(&self, index: &WriteTransaction) -> Result<Changed, redb::Error> {
        let mut space = self.space.lock();
        if space.tails.is_empty() {
            return Ok(Changed::Nothing);
        }
        space.tails.clear(index)?;
        self.store_layout(index, &mut space)?;
        Ok(Changed::Something)
    }

    /// Every commit that changes the free list, the stored tails or the limbo ends with this.
    pub(super) fn store_layout(
        &self,
        index: &WriteTransaction,
        space: &mut Space,
    ) -> Result<(), redb::Error> {
        space.tails.store(index)?;
        let limbo = self.limbo.read().clone();
        Layout { free: space.free.digest(), tails: space.tails.digest(), limbo }.store(index)
    }

    /// Writes and syncs an extent that stays free, and returns it.
    pub(super) fn probe(
        &self,
        index: &WriteTransaction,
        bytes: usize,
    ) -> Result<Range<u64>, redb::Error> {
        let mut space = self.space.lock();
        let extent = space.free.allocate(index, &self.file, bytes as u64)?;
        self.file.write(extent.start, &vec![1; bytes])?;
        self.file.sync()?;
        space.free.release(index, extent.clone())?;
        self.store_layout(index, &mut space)?;
        Ok(extent)
    }

    /// Returns free extents to the file system. Their release must be durable.
    pub(super) fn discard(&self, extents: &[Range<u64>]) -> io::Result<()> {
        let end = self.space.lock().free.end();
        self.file.set_len(end)?;
        let inner: Vec<_> = extents.iter().filter(|extent| extent.start < end).cloned().collect();
        self.file.discard(&inner);
        Ok(())
    }
}

impl Companion for EntryFile {
    fn file(&self) -> &CompanionFile {
        &self.file
    }

    fn reopen(&self) -> Result<(), OpenFileError> {
        self.open(self.opening.load(Ordering::Relaxed))
    }

    fn recover(&self, index: &WriteTransaction) -> Result<Changed, redb::Error> {
        let Layout { free, tails, limbo } = Layout::load(index)?;
        let length = self.file.len()?;
        let free = FreeList::load(index, free, length)?;
        if length < free.end() {
            let (name, end) = (self.file.name(), free.end());
            let reason = format!("{name} is truncated to {length} of {end} bytes");
            return Err(redb::Error::Corrupted(reason));
        }
        let unreplayed = Tails::stored(index, tails)?;
        let holes = free.holes();
        *self.space.lock() = Space { free, ..Space::default() };
        *self.limbo.write() = limbo;
        // A crash may have interrupted a write or a discard.
        self.discard(&holes)?;

        let mut turn = Turn::open(index, self, Mode::ReadOnly)?;
        for (ledger, unread) in unreplayed {
            let replay = tails::replay(&self.file, ledger, unread)?;
            if !(turn.restore(ledger, &replay.entries)? && replay.is_complete) {
                let file = self.file.path();
                tracing::error!(%ledger, file = %file.display(), "the ledger's latest entries are damaged");
                self.limbo.write().insert(ledger);
            }
        }
        turn.finish()?;
        let mut space = self.space.lock();
        // What follows a torn frame is no longer filler, so no tail is used again.
        space.tails.clear(index)?;
        self.store_layout(index, &mut space)?;
        Ok(Changed::Replayable)
    }
}

/// Gathers adjacent writes.
#[derive(Debug, Default)]
pub(super) struct Output {
    buffer: Vec<u8>,
    /// Where the buffer starts in the file.
    offset: u64,
}

impl Output {
    pub(super) fn put(
        &mut self,
        file: &CompanionFile,
        offset: u64,
        bytes: &[u8],
    ) -> io::Result<()> {
        let is_adjacent = offset == self.offset + self.buffer.len() as u64;
        let is_large = bytes.len() >= WRITE_BYTES / 4;
        if !is_adjacent || is_large || self.buffer.len() + bytes.len() > WRITE_BYTES {
            self.flush(file)?;
            self.offset = offset;
        }
        if is_large {
            return file.write(offset, bytes);
        }
        self.buffer.extend_from_slice(bytes);
        Ok(())
    }

    pub(super) fn put_entry(
        &mut self,
        file: &CompanionFile,
        offset: u64,
        entry: &Entry,
    ) -> io::Result<Location> {
        self.put(file, offset, entry.head())?;
        self.put(file, offset + entry.head().len() as u64, entry.body())?;
        let bytes = u32::try_from(entry.size_bytes()).expect("a larger entry is refused");
        Ok(Location { offset, bytes })
    }

    pub(super) fn flush(&mut self, file: &CompanionFile) -> io::Result<()> {
        if !self.buffer.is_empty() {
            file.write(self.offset, &self.buffer)?;
            self.buffer.clear();
        }
        Ok(())
    }
}
