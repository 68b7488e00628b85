//! Storage in a directory: four bookies and their metadata, in this process.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;

use super::{Kind, Storage};
use crate::bookie::{DurableBookies, DurableConfig, OpenBookieError};
use crate::disk::{DirectoryDisk, Disk, OpenFileError, Presence};
use crate::id::{BookieId, LedgerId};
use crate::metadata::{
    Expected, LocalMetadataStore, MetadataError, MetadataStore, Version, Versioned, WriterLeases,
};

/// Why the storage in a directory could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum EmbeddedError {
    /// The directory cannot be made or listed.
    #[error("{}: {error}", .directory.display())]
    Directory {
        /// The directory.
        directory: PathBuf,
        /// What the system says.
        error: io::Error,
    },
    /// The file of the metadata is in use, gone or damaged.
    #[error(transparent)]
    Metadata(#[from] OpenFileError),
    /// More than one bookie cannot be opened.
    #[error(
        "too few bookies are left: {}",
        .0.iter().map(|(id, error)| format!("{id}: {error}")).collect::<Vec<_>>().join("; ")
    )]
    Bookies(Vec<(BookieId, OpenBookieError)>),
}

impl Storage {
    /// Four bookies and their metadata in a directory, which is made if there is none. Nothing is answered before it is
    /// synced. One bookie that cannot be opened is done without, with a warning in the log. Nobody else can open the
    /// files until the last clone and client are dropped. If the future is dropped, call it again.
    ///
    /// The bookies drop a ledger when it is deleted. If the process ends just then, or a bookie is away, those entries
    /// keep their room. `Region::open` of the package `georepl` makes up for that, and its directories are the ones that
    /// the command line works on; do not open one of those here.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let directory = tempfile::tempdir()?;
    /// use georepl_storage::{ClientConfig, Storage};
    ///
    /// let storage = Storage::embedded(directory.path()).await?;
    /// assert_eq!(storage.registry().bookies().borrow().len(), 4);
    /// let client = storage.client(ClientConfig::default());
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`EmbeddedError`].
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub async fn embedded(directory: impl Into<PathBuf>) -> Result<Self, EmbeddedError> {
        let directory = directory.into();
        let disk: Arc<dyn Disk> = Arc::new(DirectoryDisk::new(&directory));
        let prepared = tokio::task::spawn_blocking(move || {
            prepare(&directory).map_err(|error| EmbeddedError::Directory { directory, error })
        });
        let store = match prepared.await.expect("making a directory does not panic")? {
            Presence::MayBeNew => LocalMetadataStore::open(disk.clone()).await?,
            Presence::MustExist => LocalMetadataStore::open_existing(disk.clone()).await?,
        };
        let (ids, config) = (BOOKIES.map(BookieId::from), DurableConfig::default());
        let (bookies, failed) = DurableBookies::open(disk, ids, &store, &config).await;
        match &failed[..] {
            [] => {}
            [(bookie, error)] => tracing::warn!(%bookie, "a bookie is done without: {error}"),
            _ => return Err(EmbeddedError::Bookies(failed)),
        }
        let (registry, bookies) = (bookies.registry(), Arc::new(bookies));
        let store = Arc::new(Collecting { store, bookies: bookies.clone() });
        Ok(Self { transport: bookies, store, registry, kind: Kind::Embedded })
    }
}

/// Makes the directory so that it survives a loss of power, and says whether metadata may be begun in it: not beside
/// files of bookies.
fn prepare(directory: &Path) -> io::Result<Presence> {
    let directory = std::path::absolute(directory)?;
    let new = directory.ancestors().take_while(|path| !path.exists()).count();
    std::fs::create_dir_all(&directory)?;
    for parent in directory.ancestors().skip(1).take(new) {
        std::fs::File::open(parent)?.sync_all()?;
    }
    for file in directory.read_dir()? {
        if file?.file_name().to_string_lossy().starts_with("bookie-") {
            return Ok(Presence::MustExist);
        }
    }
    Ok(Presence::MayBeNew)
}

/// A store that has the bookies drop each ledger whose record it has deleted.
struct Collecting {
    store: LocalMetadataStore,
    bookies: Arc<DurableBookies>,
}

#[async_trait]
impl MetadataStore for Collecting {
    fn writer_leases(&self) -> WriterLeases {
        self.store.writer_leases()
    }

    async fn get(&self, key: &str) -> Result<Option<Versioned>, MetadataError> {
        self.store.get(key).await
    }

    async fn put(
        &self,
        key: &str,
        value: Bytes,
        expected: Expected,
    ) -> Result<Version, MetadataError> {
        self.store.put(key, value, expected).await
    }

    async fn create_ephemeral(&self, key: &str, value: Bytes) -> Result<Version, MetadataError> {
        self.store.create_ephemeral(key, value).await
    }

    async fn delete(&self, key: &str, version: Version) -> Result<(), MetadataError> {
        self.store.delete(key, version).await?;
        if let Some(ledger) = key.strip_prefix("ledgers/").and_then(LedgerId::of_name)
            && let Err(error) = self.bookies.delete_ledgers([ledger]).await
        {
            tracing::warn!(%ledger, "a deleted ledger keeps its room: {error}");
        }
        Ok(())
    }

    async fn children(&self, key: &str) -> Result<Vec<String>, MetadataError> {
        self.store.children(key).await
    }

    async fn allocate_ledger_id(&self) -> Result<LedgerId, MetadataError> {
        self.store.allocate_ledger_id().await
    }
}

/// An ensemble of three, and a spare.
const BOOKIES: [&str; 4] = ["b1", "b2", "b3", "b4"];
