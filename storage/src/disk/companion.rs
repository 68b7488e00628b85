//! A plain file that belongs to a database.

use std::fmt;
use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::RwLock;
use redb::{BackendError, StorageBackend, WriteTransaction};

use super::error::{OpenFileError, Remedy, refusal};
use super::watched::{Watch, WatchedFile, prepare};
use super::{Changed, Disk, Presence};

/// State that is reopened together with a database. No transaction runs meanwhile.
pub(crate) trait Companion: fmt::Debug + Send + Sync {
    fn file(&self) -> &CompanionFile;

    /// Opens the file again and checks that it is the same one.
    fn reopen(&self) -> Result<(), OpenFileError>;

    /// Reloads the state, and replays the changes that the database has not synced.
    fn recover(&self, transaction: &WriteTransaction) -> Result<Changed, redb::Error>;
}

/// The file of a [`Companion`]. All methods block, and their errors name the file.
#[derive(Debug)]
pub(crate) struct CompanionFile {
    disk: Arc<dyn Disk>,
    name: String,
    watch: Arc<Watch>,
    file: RwLock<Option<WatchedFile>>,
}

impl CompanionFile {
    pub(super) fn new(disk: Arc<dyn Disk>, name: String, watch: Arc<Watch>) -> Self {
        Self { disk, name, watch, file: RwLock::default() }
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn path(&self) -> PathBuf {
        self.disk.locate(&self.name)
    }

    /// Closes the file if it is open, and opens it.
    pub(crate) fn open(&self, presence: Presence) -> Result<(), OpenFileError> {
        self.close();
        let failed = |error| refusal(self.path(), Remedy::Replicas, error);
        let backend = self.disk.open(&self.name, presence).map_err(|error| failed(error.into()))?;
        let file = WatchedFile { backend, watch: self.watch.clone() };
        prepare(&file, presence).map_err(|error| failed(error.into()))?;
        *self.file.write() = Some(file);
        Ok(())
    }

    pub(crate) fn close(&self) {
        if let Some(Err(error)) = self.file.write().take().map(|file| file.close()) {
            tracing::warn!(file = %self.path().display(), %error, "cannot close the file");
        }
    }

    /// Closes the file. See [`Disk::set_aside`].
    pub(crate) fn set_aside(&self) -> io::Result<()> {
        self.close();
        self.disk.set_aside(&self.name)
    }

    pub(crate) fn len(&self) -> io::Result<u64> {
        self.with(WatchedFile::len)
    }

    pub(crate) fn set_len(&self, len: u64) -> io::Result<()> {
        self.with(|file| file.set_len(len))
    }

    pub(crate) fn read(&self, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; len];
        self.read_into(offset, &mut bytes)?;
        Ok(bytes)
    }

    pub(crate) fn read_into(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.with(|file| file.read(offset, bytes))
    }

    /// Writes within the file's length.
    pub(crate) fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.with(|file| file.write(offset, bytes))
    }

    pub(crate) fn sync(&self) -> io::Result<()> {
        self.with(WatchedFile::sync_data)
    }

    /// See [`Disk::discard`]. A failure only leaves the space allocated.
    pub(crate) fn discard(&self, ranges: &[Range<u64>]) {
        if !ranges.is_empty()
            && let Err(error) = self.disk.discard(&self.name, ranges)
        {
            tracing::debug!(file = %self.path().display(), %error, "freed space stays in the file");
        }
    }

    fn with<R>(&self, run: impl FnOnce(&WatchedFile) -> Result<R, BackendError>) -> io::Result<R> {
        let result = match &*self.file.read() {
            Some(file) => run(file).map_err(io::Error::from),
            None => Err(io::Error::other("the file is closed")),
        };
        result.map_err(|error| io::Error::other(format!("{}: {error}", self.name)))
    }
}
