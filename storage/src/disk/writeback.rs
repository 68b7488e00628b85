//! Starts the writeback of large writes at once, so that the disk works while a commit is still being copied.

use std::fs::File;
use std::num::NonZeroU64;

use redb::backends::FileBackend;
use redb::{BackendError, StorageBackend};
use rustix::fs::{Advice, fadvise};

/// A smaller write is the end of a commit, or all of it, so its sync follows at once.
const WRITE_BYTES_MIN: u64 = 64 << 10;

#[derive(Debug)]
pub(super) struct EarlyWriteback {
    pub(super) backend: FileBackend,
    /// The same open file.
    pub(super) file: File,
}

impl StorageBackend for EarlyWriteback {
    fn len(&self) -> Result<u64, BackendError> {
        self.backend.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.backend.read(offset, out)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.backend.set_len(len)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.backend.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.backend.write(offset, data)?;
        if let Some(len) =
            NonZeroU64::new(data.len() as u64).filter(|it| it.get() >= WRITE_BYTES_MIN)
        {
            // Linux starts to write dirty pages at this advice, and keeps those that it is writing.
            // `sync_file_range` has no safe binding. The next sync reports a failed writeback.
            let _ = fadvise(&self.file, offset, Some(len), Advice::DontNeed);
        }
        Ok(())
    }

    fn close(&self) -> Result<(), BackendError> {
        self.backend.close()
    }
}
