//! Where the durable half keeps its files: one redb database per bookie and one for the metadata, on a disk that tests
//! replace.

mod database;
mod error;
mod file_id;
mod queue;
mod watched;

use std::collections::BTreeMap;
use std::fmt;
use std::fs::{File, OpenOptions, TryLockError};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use redb::backends::FileBackend;
use redb::{DatabaseError, StorageBackend};

pub(crate) use database::{Changed, DatabaseFile, FileSpec, holds_something};
pub(crate) use error::FileError;
pub use error::{OpenFileError, Remedy};
pub use file_id::FileId;
pub(crate) use queue::{Door, Patience, Refused, WorkQueue};

/// Where database files are. The seam that tests put a disk with faults into.
pub trait Disk: fmt::Debug + Send + Sync {
    /// Opens the file of this name. Once a sync of the file has returned, the file survives a loss of power, its name
    /// included.
    ///
    /// # Errors
    /// [`DatabaseError::DatabaseAlreadyOpen`] if the file is open already, here or in another process;
    /// [`DatabaseError::Storage`] with the disk's error.
    fn open(
        &self,
        name: &str,
        presence: Presence,
    ) -> Result<Box<dyn StorageBackend>, DatabaseError>;

    /// Where the file of this name is, for people.
    fn locate(&self, name: &str) -> PathBuf;

    /// What is no longer where it was when the file of this name was opened, and without which nobody who comes later
    /// finds what is in the file: itself as a rule, removed or with another in its place. None if all is in its place.
    fn misplaced(&self, name: &str) -> Option<PathBuf>;

    /// How many bytes all files together may still grow by; none if that is not known.
    fn free_bytes(&self) -> Option<u64> {
        None
    }
}

/// Whether a file may be made when it is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    /// If there is none, an empty one is made.
    MayBeNew,
    /// If there is none, that is an error.
    MustExist,
}

/// A [`Disk`] that is a directory. Its files are locked while they are open; the lock dies with the process.
#[derive(Clone, Debug)]
pub struct DirectoryDisk {
    directory: PathBuf,
    /// Those that were opened, by their names.
    opened: Arc<Mutex<BTreeMap<String, FileId>>>,
}

impl DirectoryDisk {
    /// Files in this directory, which must exist when the first one is opened.
    #[must_use]
    pub fn new(directory: impl Into<PathBuf>) -> Self {
        Self { directory: directory.into(), opened: Arc::default() }
    }

    /// Creates the directory and any missing parents, so that they survive a power loss. Blocks.
    ///
    /// # Errors
    /// The file system's error.
    pub fn create(&self) -> io::Result<()> {
        let directory = std::path::absolute(&self.directory)?;
        let missing = directory.ancestors().take_while(|path| !path.exists()).count();
        std::fs::create_dir_all(&directory)?;
        directory
            .ancestors()
            .skip(1)
            .take(missing)
            .try_for_each(|parent| File::open(parent)?.sync_all())
    }

    /// Finds a bookie's file that is not empty. If there is one, a missing metadata store was lost and must not be
    /// created again. Blocks.
    ///
    /// # Errors
    /// The file system's error.
    pub fn bookie_file(&self) -> io::Result<Option<PathBuf>> {
        for entry in self.directory.read_dir()? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.starts_with("bookie-")
                && name.ends_with(".redb")
                && entry.metadata().is_ok_and(|file| file.len() > 0)
            {
                return Ok(Some(entry.path()));
            }
        }
        Ok(None)
    }
}

impl Disk for DirectoryDisk {
    fn open(
        &self,
        name: &str,
        presence: Presence,
    ) -> Result<Box<dyn StorageBackend>, DatabaseError> {
        let create = presence == Presence::MayBeNew;
        let mut options = OpenOptions::new();
        let file = options
            .read(true)
            .write(true)
            .create(create)
            .truncate(false)
            .open(self.locate(name))?;
        // The database asks its backend for locks, and gets none from the one that wraps this one.
        file.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => DatabaseError::DatabaseAlreadyOpen,
            TryLockError::Error(error) => error.into(),
        })?;
        if file.metadata()?.len() == 0 {
            // Or a loss of power could take the name of a file away whose content is safe.
            File::open(&self.directory)?.sync_all()?;
        }
        self.opened.lock().insert(name.to_owned(), FileId::of(&file)?);
        Ok(Box::new(FileBackend::new(file)?))
    }

    fn locate(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    fn misplaced(&self, name: &str) -> Option<PathBuf> {
        let opened = self.opened.lock().get(name).copied()?;
        let path = self.locate(name);
        (FileId::at(&path) != Some(opened)).then_some(path)
    }

    fn free_bytes(&self) -> Option<u64> {
        // A file system without a size, such as ramfs, has no free blocks either.
        let space = rustix::fs::statvfs(&self.directory).ok().filter(|space| space.f_blocks > 0)?;
        Some(space.f_bavail.saturating_mul(space.f_frsize))
    }
}
