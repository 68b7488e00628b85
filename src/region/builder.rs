//! What a region is to be like, and how it comes to be.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use georepl_cursor::{EntryCache, LEDGER_BYTES_MIN, ManagedLedgerConfig};
use georepl_replicator::EmbeddedTopicConfig;
use georepl_storage::autorecovery;
use georepl_storage::fault::FaultTransport;
use georepl_storage::{
    BookieId, ClientConfig, DurableConfig, EmbeddedStore, LocalMetadataStore, MemoryBookieRegistry,
    MemoryBookies, MemoryMetadataStore, OpenBookieError, OpenFileError, Storage,
};
use tokio::task::{JoinSet, spawn_blocking};

use super::cluster::{self, ClusterError};
use super::directory::{Absent, Directory, HeldDisk, Manifest, Wanted};
use super::error::{MissingBookie, OpenRegionError};
use super::handle::{Cache, Ground, Memory, Region, Repair, Settings};
use super::owners::Owners;
use super::tenure::Tenure;
use super::{identity, quorums};

/// The settings for opening a [`Region`]. See [`Region::builder`].
#[derive(Clone, Debug)]
pub struct RegionBuilder {
    name: Option<String>,
    bookies: usize,
    absent: Absent,
    disk: DurableConfig,
    settings: Settings,
}

impl Default for RegionBuilder {
    fn default() -> Self {
        Self {
            name: None,
            bookies: 4,
            absent: Absent::Create,
            disk: DurableConfig::default(),
            settings: Settings::default(),
        }
    }
}

impl Region {
    /// Opens or creates the region in a directory, with the default settings.
    ///
    /// # Errors
    /// As for [`RegionBuilder::open`].
    pub async fn open(directory: impl Into<PathBuf>) -> Result<Self, OpenRegionError> {
        Self::builder().open(directory).await
    }

    /// A builder for other settings, and for a region in memory or on BookKeeper.
    pub fn builder() -> RegionBuilder {
        RegionBuilder::default()
    }
}

impl RegionBuilder {
    /// Sets the region's name, which is its cluster name. An existing region with another name is
    /// refused. The default is the directory's name. A new region on BookKeeper needs a name.
    #[must_use]
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = Some(name.into());
        self
    }

    /// Sets a new region's number of bookies, which must be at least the ensemble size. Each
    /// further one lets writes continue on a full ensemble after the loss of a bookie. The default
    /// is 4.
    #[must_use]
    pub fn bookies(mut self, bookies: usize) -> Self {
        self.bookies = bookies;
        self
    }

    /// Sets what happens if the region does not exist. By default it is created.
    #[must_use]
    pub fn absent(mut self, absent: Absent) -> Self {
        self.absent = absent;
        self
    }

    /// Sets the file size limit, the cache and the queues of the bookies in a directory.
    #[must_use]
    pub fn disk(mut self, disk: DurableConfig) -> Self {
        self.disk = disk;
        self
    }

    /// Sets the ledger client's settings. In a directory, the default `read_run_entries` of 1 reads
    /// a whole ledger from one bookie.
    #[must_use]
    pub fn client(mut self, client: ClientConfig) -> Self {
        self.settings.client = client;
        self
    }

    /// Sets every topic's quorums, rollover, retention and backlog quota.
    #[must_use]
    pub fn ledgers(mut self, ledgers: ManagedLedgerConfig) -> Self {
        self.settings.ledgers = ledgers;
        self
    }

    /// Sets every topic's message size limit.
    #[must_use]
    pub fn topics(mut self, topics: EmbeddedTopicConfig) -> Self {
        self.settings.topics = topics;
        self
    }

    /// The cache from which tailing cursors read. Regions can share one, and a capacity of 0 turns it off. By default the
    /// regions of one builder share 32 MiB.
    #[must_use]
    pub fn entry_cache(mut self, cache: EntryCache) -> Self {
        self.settings.cache = Cache(cache);
        self
    }

    /// Starts garbage collection only when the first topic is opened for writing or a ledger is
    /// deleted. A process that only [reads](Region::read) the region then deletes nothing. By
    /// default it starts at once.
    #[must_use]
    pub fn defer_cleanup(mut self) -> Self {
        self.settings.defer_cleanup = true;
        self
    }

    /// Runs [AutoRecovery](autorecovery) in the background with these settings, or with `None` not at all. It starts
    /// 5 s after the garbage collection.
    ///
    /// By default only a region in a directory runs it, at up to 32 MiB/s and with a daily check of every entry. On a
    /// cluster it repairs the ledgers of all clients.
    #[must_use]
    pub fn auto_recovery(mut self, options: Option<autorecovery::Options>) -> Self {
        self.settings.repair = options.map(Box::new).map_or(Repair::Off, Repair::On);
        self
    }

    /// Creates an empty region in memory. Its data ends with its last handle.
    ///
    /// # Panics
    /// Outside a tokio runtime, or if the name is invalid.
    #[must_use]
    pub fn in_memory(self) -> Region {
        let name = self.name.as_deref().unwrap_or("memory");
        let manifest = Manifest::new(name, self.bookies)
            .expect("the name of a region in memory has letters, digits, '.', '_' and '-' alone");
        let ids = ids(&manifest);
        let memory = Memory {
            bookies: Arc::new(MemoryBookies::new(ids.clone())),
            registry: Arc::new(MemoryBookieRegistry::new(ids)),
        };
        let store = Arc::new(MemoryMetadataStore::new());
        let store =
            EmbeddedStore::in_memory(memory.bookies.clone(), memory.registry.clone(), store);
        let region = Region::embedded(manifest.name.into(), self.settings, store, Tenure::Memory);
        Region { memory: Some(memory), ..region }
    }

    /// Opens or creates the region in a directory. The directory stays locked until the last handle
    /// to the region, its topics and their ledgers is dropped.
    ///
    /// The opening repairs the damage of any one file. The region opens without bookies whose files are unusable, if enough remain for an ensemble,
    /// or if fewer than an ack quorum are missing, so that every entry has a replica.
    /// [`Region::missing`] lists them.
    ///
    /// If the future is dropped, the region may have been created.
    ///
    /// # Errors
    /// [`OpenRegionError`].
    ///
    /// # Panics
    /// Outside a tokio runtime, or if threads cannot be started.
    pub async fn open(self, directory: impl Into<PathBuf>) -> Result<Region, OpenRegionError> {
        self.open_boxed(directory.into()).await
    }

    fn open_boxed(mut self, path: PathBuf) -> BoxFuture<'static, Result<Region, OpenRegionError>> {
        Box::pin(async move {
            let wanted = Wanted { name: self.name, bookies: self.bookies, absent: self.absent };
            let Held { name, ids, disk, store } = hold(&path, wanted).await?;
            let bookies = ids.len();
            let (store, failed) =
                EmbeddedStore::open(disk.clone(), ids, Arc::new(store), &self.disk).await;
            let missing: Vec<_> =
                failed.into_iter().map(|(bookie, error)| MissingBookie { bookie, error }).collect();
            // A process that ignores the lock file is writing to this bookie, so it is not missing.
            if missing.iter().any(|missing| {
                matches!(missing.error, OpenBookieError::File(OpenFileError::InUse { .. }))
            }) {
                return Err(in_use(&path));
            }
            let sizes = quorums::stored(&store, self.settings.ledgers.sizes).await?;
            self.settings.ledgers.sizes = sizes;
            self.settings.ledgers.ledger_bytes_min.get_or_insert(LEDGER_BYTES_MIN);
            // If reads took turns, the kernel's read-ahead would fetch every replica from the disk.
            if self.settings.client.read_run_entries == 1 {
                self.settings.client.read_run_entries = u32::MAX;
            }
            let (opened, needed) = (bookies - missing.len(), sizes.ensemble());
            if opened < needed && !(1..sizes.ack()).contains(&missing.len()) {
                return Err(OpenRegionError::TooFewBookies {
                    region: name,
                    opened,
                    needed,
                    missing,
                });
            }
            // Every backup needs the ID, or its restore looks like another region of this name. A region on a full
            // disk still opens, and its first replication reports the failure.
            let _ = super::instance::load_or_create(&store).await;
            Ok(Region {
                missing,
                ..Region::embedded(name, self.settings, store, Tenure::Directory(disk))
            })
        })
    }

    /// Opens or creates the region on a BookKeeper cluster. Several processes can have it open. The
    /// first to open a topic owns it, until it closes the topic or its ZooKeeper session ends. The
    /// others get an error that names the owner.
    ///
    /// Topics are stored where Apache Pulsar would store them, so a cluster with Pulsar brokers is
    /// refused. Do not start a broker while the region is open, because they would fence each
    /// other's topics.
    ///
    /// The settings for embedded bookies have no effect. If the future is dropped, the region may
    /// have been created.
    ///
    /// ```no_run
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// use georepl::storage::{BookKeeperConfig, Storage};
    /// use georepl::{Message, Region};
    ///
    /// let uri = "zk://zk1:2181,zk2:2181,zk3:2181/ledgers".parse()?;
    /// let storage = Storage::bookkeeper(BookKeeperConfig::new(uri)).await?;
    /// let west = Region::builder().name("west").on(&storage).await?;
    /// west.publish("persistent://public/default/orders", Message::now("first")).await?;
    /// west.close().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`ClusterError`].
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub async fn on(self, storage: &Storage) -> Result<Region, ClusterError> {
        self.on_boxed(storage).await
    }

    fn on_boxed(mut self, storage: &Storage) -> BoxFuture<'_, Result<Region, ClusterError>> {
        Box::pin(async move {
            cluster::refuse_brokers(&**storage.store()).await?;
            let (name, unsaved) =
                cluster::open_record(&**storage.store(), self.name, self.absent).await?;
            let sizes = &mut self.settings.ledgers.sizes;
            *sizes = quorums::stored(&**storage.store(), *sizes).await?;
            let transport = Arc::new(FaultTransport::new(storage.transport().clone()));
            let client = storage.client_through(transport.clone(), self.settings.client.clone());
            let (store, registry) = (storage.store().clone(), storage.registry().clone());
            let tenure = Tenure::Claims(Arc::new(Owners::new(store.clone())));
            let ground = Ground { registry, transport, store, client, tenure };
            let region = Region::start(name.into(), self.settings, ground, JoinSet::new());
            *region.unsaved_binding.lock().await = unsaved;
            Ok(region)
        })
    }
}

/// A region's directory that this process holds, and the metadata in it.
pub(super) struct Held {
    pub(super) name: Arc<str>,
    pub(super) ids: Vec<BookieId>,
    pub(super) disk: Arc<HeldDisk>,
    pub(super) store: LocalMetadataStore,
}

/// Takes hold of a directory, and opens the metadata in it.
pub(super) async fn hold(path: &Path, wanted: Wanted) -> Result<Held, OpenRegionError> {
    let lock = async || {
        let (path, wanted) = (path.to_owned(), wanted.clone());
        let opening = spawn_blocking(move || {
            let held = lock_directory(&path, &wanted)?;
            held.check_links()?;
            held.make_private_once();
            held.record_links();
            Ok::<_, OpenRegionError>(held)
        });
        opening.await.expect("opening a directory does not panic")
    };
    let held = match lock().await {
        Err(damage @ (OpenRegionError::Damaged { .. } | OpenRegionError::ManifestGone { .. })) => {
            identity::repair_manifest(path, damage).await?;
            lock().await?
        }
        held => held?,
    };
    let manifest = held.manifest.clone();
    let disk = Arc::new(HeldDisk::new(held));
    let store = match disk.bookie_file()? {
        None => LocalMetadataStore::open(disk.clone()).await.map_err(OpenRegionError::from),
        Some(found) => {
            let opened = LocalMetadataStore::open_existing(disk.clone()).await;
            opened.map_err(|error| match error {
                OpenFileError::Gone { file: metadata } => {
                    OpenRegionError::MetadataGone { metadata, found }
                }
                error => error.into(),
            })
        }
    };
    let store = store.map_err(|error| match error {
        OpenRegionError::Metadata(OpenFileError::InUse { .. }) => in_use(path),
        error => error,
    })?;
    identity::settle(&store, &manifest, disk.directory()).await?;
    Ok(Held { name: manifest.name.as_str().into(), ids: ids(&manifest), disk, store })
}

/// How long an opening waits for a lock that this process holds.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(3);

/// The tasks of a region that was just dropped keep its files open until the runtime next polls them.
pub(super) fn lock_directory(path: &Path, wanted: &Wanted) -> Result<Directory, OpenRegionError> {
    let started = Instant::now();
    loop {
        match Directory::open(path, wanted) {
            Err(OpenRegionError::InUse { pid: Some(pid), .. })
                if pid == std::process::id() && started.elapsed() < RELEASE_TIMEOUT =>
            {
                std::thread::sleep(Duration::from_millis(5));
            }
            opened => return opened,
        }
    }
}

fn in_use(directory: &Path) -> OpenRegionError {
    OpenRegionError::InUse { directory: directory.to_owned(), pid: None }
}

fn ids(manifest: &Manifest) -> Vec<BookieId> {
    manifest.bookies.iter().map(|id| BookieId::from(id.as_str())).collect()
}
