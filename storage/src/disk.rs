//! The files of embedded storage: redb databases and their companion files, on a disk that tests replace.

mod closed;
mod companion;
mod database;
mod error;
mod file_id;
mod private;
mod queue;
mod watched;
#[cfg(target_os = "linux")]
mod writeback;

use std::collections::BTreeMap;
use std::fmt;
use std::fs::{DirBuilder, File, OpenOptions, TryLockError};
use std::io;
use std::ops::Range;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use redb::backends::FileBackend;
use redb::{DatabaseError, StorageBackend};

pub(crate) use closed::{length_of, set_aside, truncate};
pub(crate) use companion::{Companion, CompanionFile};
pub(crate) use database::{Changed, DatabaseFile, FileSpec, Verify};
pub(crate) use error::FileError;
pub use error::{OpenFileError, Remedy};
pub use file_id::FileId;
pub use private::open_private;
pub(crate) use queue::{Door, Patience, Refused, WorkQueue};

/// The two files of the metadata store. Each has all of its content.
pub const METADATA_FILES: [&str; 2] = ["metadata.redb", "metadata-mirror.redb"];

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

    /// Like [`free_bytes`](Self::free_bytes), for the file system that stores this file.
    fn free_bytes_for(&self, name: &str) -> Option<u64> {
        let _ = name;
        self.free_bytes()
    }

    /// Returns ranges of an open file to the file system. Their content is undefined afterwards, and the file keeps
    /// its length. The default does nothing; the bookie then reuses the ranges.
    ///
    /// # Errors
    /// The file system's error.
    fn discard(&self, name: &str, ranges: &[Range<u64>]) -> io::Result<()> {
        let _ = (name, ranges);
        Ok(())
    }

    /// Durably renames a closed file that is about to be replaced, so that an operator can still use it. The default
    /// does nothing; the file is then emptied.
    ///
    /// # Errors
    /// The file system's error.
    fn set_aside(&self, name: &str) -> io::Result<()> {
        let _ = name;
        Ok(())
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

    /// Creates the directory with mode 0700, and any missing parents, so that they survive a power loss. Blocks.
    ///
    /// # Errors
    /// The file system's error.
    pub fn create(&self) -> io::Result<()> {
        let directory = std::path::absolute(&self.directory)?;
        let missing = directory.ancestors().take_while(|path| !path.exists()).count();
        // A user who could write to a parent could replace the directory.
        let parents = |parent| DirBuilder::new().recursive(true).mode(0o755).create(parent);
        directory.parent().map_or(Ok(()), parents)?;
        DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
        directory
            .ancestors()
            .skip(1)
            .take(missing)
            .try_for_each(|parent| File::open(parent)?.sync_all())
    }

    /// Makes the stored files and the paths in `others` private, if the metadata has no mirror yet. Such a directory is
    /// new, or its files were created by the umask. Permissions that an operator grants later stay. Blocks.
    pub fn make_private_once(&self, others: &[&str]) {
        if self.locate(METADATA_FILES[1]).symlink_metadata().is_ok() {
            return;
        }
        let names = self.directory.read_dir().into_iter().flatten().flatten();
        let names = names.filter_map(|entry| entry.file_name().into_string().ok());
        let stored = names.filter(|name| name.starts_with("bookie-") || name == METADATA_FILES[0]);
        for path in
            stored.chain(others.iter().map(|name| (*name).into())).map(|name| self.locate(&name))
        {
            match private::restrict(&path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    tracing::warn!("cannot make {} private: {error}", path.display());
                }
                _ => {}
            }
        }
    }

    /// Whether the file was opened, and is still at its path.
    #[must_use]
    pub fn is_in_place(&self, name: &str) -> bool {
        let opened = self.opened.lock().get(name).copied();
        opened.is_some() && FileId::at(&self.locate(name)) == opened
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
                && (name.ends_with(".redb") || name.ends_with(".entries"))
                && std::fs::metadata(entry.path()).is_ok_and(|file| file.len() > 0)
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
        let file = match presence {
            Presence::MayBeNew => open_private(&self.locate(name)),
            Presence::MustExist => {
                OpenOptions::new().read(true).write(true).open(self.locate(name))
            }
        }?;
        // The database asks its backend for locks, and gets none from the one that wraps this one.
        file.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => DatabaseError::DatabaseAlreadyOpen,
            TryLockError::Error(error) => error.into(),
        })?;
        if file.metadata()?.len() == 0 {
            // Or a loss of power could take the name of a file away whose content is safe.
            // A symbolic link may have put it in another directory.
            let path = self.locate(name).canonicalize()?;
            File::open(path.parent().unwrap_or(&self.directory))?.sync_all()?;
        }
        self.opened.lock().insert(name.to_owned(), FileId::of(&file)?);
        #[cfg(target_os = "linux")]
        if name.ends_with(".entries") {
            let backend = FileBackend::new(file.try_clone()?);
            return Ok(Box::new(writeback::EarlyWriteback { backend, file }));
        }
        Ok(Box::new(FileBackend::new(file)))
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
        free_bytes_at(&self.directory)
    }

    fn free_bytes_for(&self, name: &str) -> Option<u64> {
        free_bytes_at(&self.locate(name))
    }

    /// Appends `.old-N` to the name. A symbolic link stays, and its target is renamed.
    fn set_aside(&self, name: &str) -> io::Result<()> {
        let path = self.locate(name).canonicalize()?;
        let mut names = (1..).map(|number| path.with_added_extension(format!("old-{number}")));
        let aside = names.find(|aside| !aside.exists()).expect("some name is unused");
        std::fs::rename(&path, &aside)?;
        tracing::warn!(
            "{} is no longer used; delete it when the region is healthy",
            aside.display()
        );
        File::open(path.parent().unwrap_or(&self.directory))?.sync_all()
    }

    #[cfg(target_os = "linux")]
    fn discard(&self, name: &str, ranges: &[Range<u64>]) -> io::Result<()> {
        use rustix::fs::{FallocateFlags, fallocate};

        let file = OpenOptions::new().write(true).open(self.locate(name))?;
        if self.opened.lock().get(name) != Some(&FileId::of(&file)?) {
            return Err(io::Error::other("the file was replaced"));
        }
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        for range in ranges {
            fallocate(&file, flags, range.start, range.end - range.start)?;
        }
        Ok(())
    }
}

fn free_bytes_at(path: &Path) -> Option<u64> {
    // A file system without a size, such as ramfs, has no free blocks either.
    let space = rustix::fs::statvfs(path).ok().filter(|space| space.f_blocks > 0)?;
    Some(space.f_bavail.saturating_mul(space.f_frsize))
}
