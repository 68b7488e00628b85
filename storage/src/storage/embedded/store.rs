//! Bookies and their metadata store in one process, with garbage collection.
//!
//! 1. A tombstone is written before a ledger's metadata is deleted.
//! 2. The bookies drop every ledger that has a tombstone and no metadata. Its ID is never reused.
//! 3. The tombstone is removed once all bookies have dropped the ledger.
//!
//! Missing metadata alone proves nothing: a damaged store may hide it, and the store can be restored
//! while dropped entries cannot. A tombstone beside existing metadata marks an interrupted deletion,
//! and takes effect when the deletion is repeated.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, stream};
use tokio::sync::Notify;

use crate::bookie::rules::Mode;
use crate::bookie::{
    DeleteLedgersError, DurableBookies, DurableConfig, MemoryBookies, OpenBookieError,
};
use crate::disk::Disk;
use crate::id::{BookieId, LedgerId};
use crate::metadata::{
    Expected, MetadataError, MetadataStore, Version, Versioned, WriterLeases, ledger_key,
};
use crate::registry::{BookieRegistry, MemoryBookieRegistry, RegisteredBookie};
use crate::transport::BookieTransport;

const LEDGERS: &str = "ledgers";
const TOMBSTONES: &str = "deleted";
/// Concurrent removals share one commit of the metadata store.
const REMOVALS_IN_FLIGHT: usize = 64;
/// The delay before a failed collection, or a full or failed bookie, is retried.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Embedded bookies and their metadata. Use it as the [`MetadataStore`] of their clients, so that the
/// bookies drop deleted ledgers, even after a crash.
///
/// This is the building block of [`Storage::embedded`](crate::Storage::embedded) and of `georepl::Region`.
pub struct EmbeddedStore {
    bookies: Bookies,
    registry: Arc<dyn BookieRegistry>,
    metadata: Arc<dyn MetadataStore>,
    /// False if a bookie failed to open. It may return with deleted ledgers, so tombstones stay.
    all_open: bool,
    /// Makes a deletion wait for the bookies, for an owner that does not run `maintain`.
    pub(super) collect_inline: bool,
    collection_due: Arc<Notify>,
    /// The first ledger ID allocated through this handle; `u64::MAX` until then.
    first_allocated: AtomicU64,
}

enum Bookies {
    Memory(Arc<MemoryBookies>),
    Disk(Arc<DurableBookies>),
}

/// Why garbage collection failed. It may be repeated.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CollectError {
    /// A bookie did not drop the ledgers.
    #[error(transparent)]
    Bookie(#[from] DeleteLedgersError),
    /// The metadata store failed.
    #[error(transparent)]
    Metadata(#[from] MetadataError),
    /// The metadata store has a key that should name a ledger and does not.
    #[error("metadata key {0} is not a valid ledger name; restore the metadata from a backup")]
    InvalidKey(String),
}

impl EmbeddedStore {
    /// Combines bookies in memory with their metadata store.
    #[must_use]
    pub fn in_memory(
        bookies: Arc<MemoryBookies>,
        registry: Arc<MemoryBookieRegistry>,
        metadata: Arc<dyn MetadataStore>,
    ) -> Self {
        Self::new(Bookies::Memory(bookies), registry, metadata, true)
    }

    /// Opens bookies as [`DurableBookies::open`] does, and replaces a single one whose file is damaged. Also returns
    /// the bookies that failed to open.
    pub async fn open(
        disk: Arc<dyn Disk>,
        ids: impl IntoIterator<Item = BookieId>,
        metadata: Arc<dyn MetadataStore>,
        config: &DurableConfig,
    ) -> (Self, Vec<(BookieId, OpenBookieError)>) {
        let (mut bookies, failed) =
            DurableBookies::open(disk.clone(), ids, &*metadata, config).await;
        let failed = bookies.replace_damaged(failed, disk, &*metadata, config).await;
        let registry = bookies.registry();
        (Self::new(Bookies::Disk(Arc::new(bookies)), registry, metadata, failed.is_empty()), failed)
    }

    fn new(
        bookies: Bookies,
        registry: Arc<dyn BookieRegistry>,
        metadata: Arc<dyn MetadataStore>,
        all_open: bool,
    ) -> Self {
        Self {
            bookies,
            registry,
            metadata,
            all_open,
            collect_inline: false,
            collection_due: Arc::default(),
            first_allocated: AtomicU64::new(u64::MAX),
        }
    }

    /// The transport to the bookies.
    #[must_use]
    pub fn transport(&self) -> Arc<dyn BookieTransport> {
        match &self.bookies {
            Bookies::Memory(bookies) => bookies.clone(),
            Bookies::Disk(bookies) => bookies.clone(),
        }
    }

    /// The bookies that are available.
    #[must_use]
    pub fn registry(&self) -> Arc<dyn BookieRegistry> {
        self.registry.clone()
    }

    fn opened(&self) -> Vec<BookieId> {
        match &self.bookies {
            Bookies::Memory(bookies) => bookies.ids().collect(),
            Bookies::Disk(bookies) => bookies.ids().collect(),
        }
    }

    /// The bookies that were opened and have since failed, each with the reason.
    #[must_use]
    pub fn failed(&self) -> Vec<(BookieId, String)> {
        if let Bookies::Disk(bookies) = &self.bookies {
            return bookies.failed();
        }
        let registered = self.registry.bookies().borrow().clone();
        let mut opened = self.opened();
        opened.retain(|id| registered.iter().all(|bookie| bookie.id != *id));
        opened.into_iter().map(|id| (id, "it is not registered".to_owned())).collect()
    }

    /// The ledgers that at least one bookie stores.
    pub async fn stored_ledgers(&self) -> BTreeSet<LedgerId> {
        match &self.bookies {
            Bookies::Memory(bookies) => bookies.ledgers(),
            Bookies::Disk(bookies) => bookies.ledgers().await,
        }
    }

    /// The existing ledgers that were created before this store was opened. May use up a ledger ID.
    ///
    /// # Errors
    /// [`CollectError`].
    pub async fn earlier_ledgers(&self) -> Result<Vec<LedgerId>, CollectError> {
        if self.first_allocated.load(Ordering::Acquire) == u64::MAX {
            self.allocate_ledger_id().await?;
        }
        let first = LedgerId(self.first_allocated.load(Ordering::Acquire));
        Ok(self.list(LEDGERS).await?.into_iter().filter(|ledger| *ledger < first).collect())
    }

    /// Makes the bookies drop all deleted ledgers, and returns their number. Cancel-safe.
    ///
    /// # Errors
    /// [`CollectError`].
    pub async fn collect(&self) -> Result<usize, CollectError> {
        self.drop_if_deleted(self.list(TOMBSTONES).await?).await
    }

    /// Makes [`maintain`](Self::maintain) collect without waiting for a deletion.
    pub fn request_collection(&self) {
        self.collection_due.notify_one();
    }

    /// Returns the background work, which runs until the future is dropped: it collects after each
    /// deletion, and retries full and failed bookies. The future does not keep the store alive.
    pub fn maintain(self: &Arc<Self>) -> impl Future<Output = ()> + Send + use<> {
        let collecting = collect_when_due(Arc::downgrade(self), self.collection_due.clone());
        let retrying = retry_bookies(Arc::downgrade(self));
        async {
            tokio::join!(collecting, retrying);
        }
    }

    async fn drop_if_deleted(&self, ledgers: Vec<LedgerId>) -> Result<usize, CollectError> {
        let mut deleted = Vec::new();
        for ledger in ledgers {
            let Some(tombstone) = self.get(&tombstone_key(ledger)).await? else { continue };
            if self.get(&ledger_key(ledger)).await?.is_none() {
                deleted.push((ledger, tombstone.version));
            }
        }
        let count = deleted.len();
        if count == 0 {
            return Ok(0);
        }
        self.drop_ledgers(deleted.iter().map(|(ledger, _)| *ledger).collect()).await?;
        if self.all_open {
            let remove = |(ledger, version)| async move {
                // The next collection finds a tombstone that stays.
                let _ = self.metadata.delete(&tombstone_key(ledger), version).await;
            };
            stream::iter(deleted).for_each_concurrent(REMOVALS_IN_FLIGHT, remove).await;
        }
        Ok(count)
    }

    /// Asks every bookie, because a failed one cannot report what it stores.
    async fn drop_ledgers(&self, ledgers: Vec<LedgerId>) -> Result<(), DeleteLedgersError> {
        match &self.bookies {
            Bookies::Memory(bookies) => bookies.delete_ledgers(ledgers),
            Bookies::Disk(bookies) => bookies.delete_ledgers(ledgers).await?,
        }
        Ok(())
    }

    /// One invalid name fails the whole listing, because the store may be damaged.
    async fn list(&self, folder: &str) -> Result<Vec<LedgerId>, CollectError> {
        let invalid = |name| CollectError::InvalidKey(format!("{folder}/{name}"));
        let names = self.children(folder).await?.into_iter();
        names.map(|name| LedgerId::of_name(&name).ok_or_else(|| invalid(name))).collect()
    }
}

fn tombstone_key(ledger: LedgerId) -> String {
    format!("{TOMBSTONES}/{}", ledger.name())
}

async fn collect_when_due(store: Weak<EmbeddedStore>, due: Arc<Notify>) {
    loop {
        due.notified().await;
        let Some(store) = store.upgrade() else { return };
        match store.collect().await {
            Ok(0) => {}
            Ok(ledgers) => tracing::info!(ledgers, "garbage collection dropped deleted ledgers"),
            Err(error) => {
                tracing::warn!("garbage collection failed and will be retried: {error}");
                drop(store);
                // On a full disk no further deletion may come, and this one frees the space.
                let _ = tokio::time::timeout(RETRY_DELAY, due.notified()).await;
                due.notify_one();
            }
        }
    }
}

/// New ledgers avoid read-only and failed bookies, so no request would notice that a disk has
/// recovered. No timer runs while all bookies are writable.
async fn retry_bookies(store: Weak<EmbeddedStore>) {
    let watch = |store: Arc<EmbeddedStore>| (store.registry.bookies(), store.opened().len());
    let Some((mut registered, opened)) = store.upgrade().map(watch) else { return };
    let degraded = |registered: &Arc<[RegisteredBookie]>| {
        registered.len() < opened || registered.iter().any(|bookie| bookie.mode == Mode::ReadOnly)
    };
    while registered.wait_for(degraded).await.is_ok() {
        tokio::time::sleep(RETRY_DELAY).await;
        let Some(store) = store.upgrade() else { return };
        // A listing makes a failed bookie reopen its file.
        store.stored_ledgers().await;
        // Any deletion, even an empty one, makes a read-only bookie check for free space.
        if let Err(error) = store.drop_ledgers(Vec::new()).await {
            tracing::debug!("a bookie is still not writable: {error}");
        }
    }
}

#[async_trait]
impl MetadataStore for EmbeddedStore {
    fn writer_leases(&self) -> WriterLeases {
        self.metadata.writer_leases()
    }

    fn last_disk_failure(&self) -> Option<(std::time::Instant, String)> {
        self.metadata.last_disk_failure()
    }

    fn disk_warning(&self) -> Option<String> {
        self.metadata.disk_warning()
    }

    async fn get(&self, key: &str) -> Result<Option<Versioned>, MetadataError> {
        self.metadata.get(key).await
    }

    async fn put(
        &self,
        key: &str,
        value: Bytes,
        expected: Expected,
    ) -> Result<Version, MetadataError> {
        self.metadata.put(key, value, expected).await
    }

    async fn create_ephemeral(&self, key: &str, value: Bytes) -> Result<Version, MetadataError> {
        self.metadata.create_ephemeral(key, value).await
    }

    async fn delete(&self, key: &str, version: Version) -> Result<(), MetadataError> {
        let name = key.strip_prefix(LEDGERS).and_then(|name| name.strip_prefix('/'));
        let Some(ledger) = name.and_then(LedgerId::of_name) else {
            return self.metadata.delete(key, version).await;
        };
        match self.put(&tombstone_key(ledger), Bytes::new(), Expected::Absent).await {
            // A conflict means that an earlier attempt wrote the tombstone.
            Ok(_) | Err(MetadataError::VersionConflict { .. }) => {}
            Err(error) => return Err(error),
        }
        self.metadata.delete(key, version).await?;
        if !self.collect_inline {
            self.request_collection();
        } else if let Err(error) = self.drop_if_deleted(vec![ledger]).await {
            tracing::warn!(%ledger, "the deleted ledger uses disk space until a restart: {error}");
        }
        Ok(())
    }

    async fn children(&self, key: &str) -> Result<Vec<String>, MetadataError> {
        self.metadata.children(key).await
    }

    async fn allocate_ledger_id(&self) -> Result<LedgerId, MetadataError> {
        let id = self.metadata.allocate_ledger_id().await?;
        self.first_allocated.fetch_min(id.get(), Ordering::AcqRel);
        Ok(id)
    }
}

impl fmt::Debug for EmbeddedStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EmbeddedStore").field("bookies", &self.opened()).finish_non_exhaustive()
    }
}
