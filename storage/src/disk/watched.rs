//! A file of the disk under a database: watched for what its disk says, and held to a limit.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use redb::{BackendError, StorageBackend};

use super::Presence;

/// What is said after a sync that failed.
pub(super) const AFTER_A_FAILED_SYNC: &str = "after a failed fsync, the page cache may hold data that is not on disk; reboot or remount the file \
     system before reopening the file";

/// What the disk said to the database, and the limit the database is held to.
#[derive(Debug)]
pub(super) struct Watch {
    pub(super) bytes_max: AtomicU64,
    pub(super) full: AtomicBool,
    pub(super) sync_failed: AtomicBool,
    /// Lifts the limit while a companion recovers, so that a file at its limit can be reopened.
    pub(super) is_recovering: AtomicBool,
}

/// A file of the disk that keeps a watch and a limit.
#[derive(Debug)]
pub(super) struct WatchedFile {
    pub(super) backend: Box<dyn StorageBackend>,
    pub(super) watch: Arc<Watch>,
}

impl WatchedFile {
    fn watched<R>(&self, result: Result<R, BackendError>) -> Result<R, BackendError> {
        // No more space, or no more for this user, or in a file of this process.
        let full = [ErrorKind::StorageFull, ErrorKind::QuotaExceeded, ErrorKind::FileTooLarge];
        if matches!(&result, Err(BackendError::Io(error)) if full.contains(&error.kind())) {
            self.watch.full.store(true, Ordering::Relaxed);
        }
        result
    }
}

impl StorageBackend for WatchedFile {
    fn len(&self) -> Result<u64, BackendError> {
        self.backend.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.backend.read(offset, out)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        // Not limited: what is not written takes no space.
        self.watched(self.backend.set_len(len))
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        let result = self.backend.sync_data();
        if result.is_err() {
            self.watch.sync_failed.store(true, Ordering::Relaxed);
        }
        self.watched(result)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        if offset + data.len() as u64 > self.watch.bytes_max.load(Ordering::Relaxed)
            && !self.watch.is_recovering.load(Ordering::Relaxed)
        {
            return self.watched(Err(io::Error::from(ErrorKind::StorageFull).into()));
        }
        self.watched(self.backend.write(offset, data))
    }

    fn close(&self) -> Result<(), BackendError> {
        self.backend.close()
    }
}

/// Makes sure that what is read of the file is on the disk, and that an empty one is only taken for a new one.
pub(super) fn prepare(file: &WatchedFile, presence: Presence) -> io::Result<()> {
    if file.len()? > 0 {
        // Another process may have died with changes that the system has not written, or could not write.
        file.sync_data().map_err(io::Error::from).map_err(|error| {
            io::Error::other(format!("fsync failed ({error}): {AFTER_A_FAILED_SYNC}"))
        })?;
    }
    match presence {
        Presence::MayBeNew => clear_unfinished(file),
        Presence::MustExist if file.len()? == 0 => Err(ErrorKind::NotFound.into()),
        Presence::MustExist => Ok(()),
    }
}

/// Empties a file that a crash left before it had become a database: it has a length but, except for the first page,
/// holds nothing, and its first bytes, which are written last, are missing.
fn clear_unfinished(file: &WatchedFile) -> io::Result<()> {
    const PAGE_BYTES: usize = 4096;
    const MAGIC_BYTES: usize = 9;
    let length = file.len()?;
    let mut page = [0; PAGE_BYTES];
    let mut offset = 0;
    while offset < length {
        let bytes =
            usize::try_from(length - offset).map_or(PAGE_BYTES, |left| left.min(PAGE_BYTES));
        file.read(offset, &mut page[..bytes])?;
        let looked_at = if offset == 0 { bytes.min(MAGIC_BYTES) } else { bytes };
        if page[..looked_at].iter().any(|byte| *byte != 0) {
            return Ok(());
        }
        offset += bytes as u64;
    }
    if length > 0 { Ok(file.set_len(0)?) } else { Ok(()) }
}
