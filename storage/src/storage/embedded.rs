//! Storage in a directory: four bookies and their metadata, in this process.

mod store;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

pub use self::store::{CollectError, EmbeddedStore};
use super::{Kind, Storage};
use crate::bookie::{DurableConfig, OpenBookieError};
use crate::disk::{DirectoryDisk, OpenFileError};
use crate::id::BookieId;
use crate::metadata::LocalMetadataStore;

/// The error of opening storage in a directory.
#[derive(Debug, thiserror::Error)]
pub enum EmbeddedError {
    /// The directory cannot be created or listed.
    #[error("{}: {error}", .directory.display())]
    Directory {
        /// The directory.
        directory: PathBuf,
        /// The operating system's error.
        error: io::Error,
    },
    /// The metadata is in use, or both of its files are missing or corrupt.
    #[error(transparent)]
    Metadata(#[from] OpenFileError),
    /// More than one bookie cannot be opened.
    #[error(
        "too few bookies are available: {}",
        .0.iter().map(|(id, error)| format!("{id}: {error}")).collect::<Vec<_>>().join("; ")
    )]
    Bookies(Vec<(BookieId, OpenBookieError)>),
}

impl Storage {
    /// Opens or creates four bookies and their metadata in a directory. Writes are synced before they are acknowledged.
    /// If one bookie cannot be opened, the others run without it and a warning is logged. The files stay locked until the
    /// last clone and client are dropped. If the future is dropped, call it again.
    ///
    /// The bookies drop a ledger when it is deleted. If a crash or a missing bookie prevents that, they drop it the
    /// next time the directory is opened. Do not use this on the directory of a `georepl::Region`.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let directory = tempfile::tempdir()?;
    /// use georepl_storage::{ClientConfig, Storage};
    ///
    /// let storage = Storage::embedded(directory.path()).await?;
    /// # assert_eq!(storage.registry().bookies().borrow().len(), 4);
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
        let disk = Arc::new(DirectoryDisk::new(&directory));
        let prepare = {
            let disk = disk.clone();
            move || {
                disk.create()?;
                disk.make_private_once(&[]);
                disk.bookie_file()
            }
        };
        let prepared =
            tokio::task::spawn_blocking(prepare).await.expect("file operations do not panic");
        let metadata =
            match prepared.map_err(|error| EmbeddedError::Directory { directory, error })? {
                None => LocalMetadataStore::open(disk.clone()).await?,
                Some(_) => LocalMetadataStore::open_existing(disk.clone()).await?,
            };
        let (ids, config) = (BOOKIES.map(BookieId::from), DurableConfig::default());
        let (mut store, failed) = EmbeddedStore::open(disk, ids, Arc::new(metadata), &config).await;
        match &failed[..] {
            [] => {}
            [(bookie, error)] => tracing::warn!(%bookie, "running without a bookie: {error}"),
            _ => return Err(EmbeddedError::Bookies(failed)),
        }
        // A background task could keep the files locked after the last handle is dropped.
        store.collect_inline = true;
        if let Err(error) = store.collect().await {
            tracing::warn!("garbage collection failed: {error}");
        }
        let (transport, registry) = (store.transport(), store.registry());
        Ok(Self { transport, store: Arc::new(store), registry, kind: Kind::Embedded })
    }
}

/// An ensemble of three, and a spare.
const BOOKIES: [&str; 4] = ["b1", "b2", "b3", "b4"];
