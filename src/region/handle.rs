//! `Region`: opens, deletes and closes topics.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use futures::future::BoxFuture;
use georepl_cursor::{
    ChangeError, CloseError, DeleteError, EntryCache, ManagedLedger, ManagedLedgerConfig, Refusal,
    Retention, is_nested, topic_exists, topics,
};
use georepl_replicator::__private::Received;
use georepl_replicator::{
    EmbeddedSchemas, EmbeddedTopic, EmbeddedTopicConfig, EmbeddedTopics, OpenError, Source,
};
use georepl_storage::autorecovery::{self, AutoRecovery};
use georepl_storage::fault::FaultTransport;
use georepl_storage::{
    Advice, BookieRegistry, ClientConfig, EmbeddedStore, LedgerClient, MemoryBookieRegistry,
    MemoryBookies, MetadataError, MetadataStore, QuorumSizes, RegisteredBookie,
};
use tokio::sync::{Notify, Semaphore, watch};
use tokio::task::JoinSet;

use super::directory::{self, Absent, HeldDisk, Misplaced};
use super::error::{CloseRegionError, FailedBookie, MissingBookie, message};
use super::events::Events;
use super::holds::Holds;
use super::owners::Claimed;
use super::replica_health::ReplicaHealth;
use super::tenure::Tenure;
use super::topics::Topics;
use super::trimming::{Aging, note_time, trim_periodically};
use super::{binding, cluster, orphans, repair};
use crate::error::Error;

/// A named set of topics, stored in memory, in a directory or on BookKeeper. Its name is its
/// cluster name in replication.
///
/// ```
/// # use georepl::{Message, Region};
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let temporary = tempfile::tempdir()?;
/// # let directory = temporary.path().join("west");
/// let west = Region::open(directory).await?;
/// west.publish("persistent://public/default/orders", Message::now("first")).await?;
/// west.close().await?;
/// # Ok(())
/// # }
/// ```
///
/// A message that a region on disk has acknowledged survives a crash and a power loss. Dropping the
/// region without [`close`](Self::close) is safe, but the next open has to recover each topic's
/// last ledger. The drop may block until the disk has written the accepted entries.
///
/// A topic is created when it is first opened, and then stays open. After a storage outage it
/// resumes by itself, and its handles and cursors stay valid. On BookKeeper, another process may
/// take a topic over while this one has no session. The topic is then closed here within about 5 s,
/// which ends its cursors' waits.
///
/// The bookies drop the entries of deleted ledgers after each deletion and when the region opens.
/// Ledgers that a crash has orphaned during their creation are deleted some seconds later. Open
/// topics with a retention time are trimmed periodically, and
/// [`enforce_retention`](Self::enforce_retention) also trims the others.
pub struct Region {
    pub(super) name: Arc<str>,
    pub(super) settings: Settings,
    /// None on a cluster.
    pub(super) embedded: Option<Arc<EmbeddedStore>>,
    pub(super) memory: Option<Memory>,
    /// Starts the cleanup after earlier processes.
    pub(super) cleanup: Arc<Notify>,
    /// Starts the background repair.
    pub(super) writing: watch::Sender<bool>,
    pub(super) recovery: Arc<AutoRecovery>,
    pub(super) registry: Arc<dyn BookieRegistry>,
    pub(super) transport: Arc<FaultTransport>,
    pub(super) store: Arc<dyn MetadataStore>,
    pub(super) client: LedgerClient,
    pub(super) topics: Arc<Topics>,
    pub(super) missing: Vec<MissingBookie>,
    pub(super) aging: Aging,
    pub(super) default_retention: watch::Sender<Vec<(crate::pattern::Pattern, Retention)>>,
    pub(super) quorums: parking_lot::Mutex<QuorumSizes>,
    /// The binding of a region that names no cluster yet. It is stored before the first write.
    pub(super) unsaved_binding: tokio::sync::Mutex<Option<binding::Binding>>,
    pub(super) topic_opened: Notify,
    pub(super) closed: Notify,
    pub(super) events: Events,
    pub(super) holds: Holds,

    pub(super) replica_health: parking_lot::Mutex<Arc<ReplicaHealth>>,
    /// Bounds the storage reads of all clients, and so the memory of those in progress.
    pub(super) client_reads: Arc<Semaphore>,
    pub(super) instance: tokio::sync::OnceCell<u64>,
    pub(super) tasks: parking_lot::Mutex<JoinSet<()>>,
    pub(super) tenure: Tenure,
    pub(super) replicating_owners: std::sync::OnceLock<OwnerFilter>,
    /// Held while a topic with a plain name is checked and created.
    pub(super) plain_names: tokio::sync::Mutex<()>,
}

const CLIENT_READS_MAX: usize = 16;

type OwnerFilter = Box<dyn Fn(&super::owners::TopicHeld) -> bool + Send + Sync>;

/// The storage that a region runs on.
pub(super) struct Ground {
    pub(super) registry: Arc<dyn BookieRegistry>,
    pub(super) transport: Arc<FaultTransport>,
    pub(super) store: Arc<dyn MetadataStore>,
    pub(super) client: LedgerClient,
    pub(super) tenure: Tenure,
}

/// The settings for everything that a region opens.
#[derive(Clone, Debug, Default)]
pub(super) struct Settings {
    pub(super) client: ClientConfig,
    pub(super) ledgers: ManagedLedgerConfig,
    pub(super) topics: EmbeddedTopicConfig,
    pub(super) defer_cleanup: bool,
    pub(super) repair: Repair,
    pub(super) cache: Cache,
}

/// The entry cache that a region's topics share.
#[derive(Clone, Debug)]
pub(super) struct Cache(pub(super) EntryCache);

impl Default for Cache {
    fn default() -> Self {
        Self(EntryCache::new(32 << 20))
    }
}

/// Whether a region runs AutoRecovery.
#[derive(Clone, Debug, Default)]
pub(super) enum Repair {
    #[default]
    OnlyInDirectory,
    Off,
    On(Box<autorecovery::Options>),
}

/// The bookies of a region in memory, for audits, planted damage and faults.
#[derive(Debug)]
pub struct Memory {
    /// What they hold.
    pub bookies: Arc<MemoryBookies>,
    /// Which of them the region counts on.
    pub registry: Arc<MemoryBookieRegistry>,
}

impl Region {
    /// A region whose bookies run in this process.
    pub(super) fn embedded(
        name: Arc<str>,
        settings: Settings,
        store: EmbeddedStore,
        tenure: Tenure,
    ) -> Self {
        let (store, cleanup) = (Arc::new(store), Arc::new(Notify::new()));
        if !settings.defer_cleanup {
            cleanup.notify_one();
        }
        let (transport, registry) =
            (Arc::new(FaultTransport::new(store.transport())), store.registry());
        let config = settings.client.clone();
        let client =
            LedgerClient::new(transport.clone(), store.clone(), registry.clone(), config.clone());
        let mut tasks = JoinSet::new();
        tasks.spawn(store.maintain());
        let (due, orphans) = (cleanup.clone(), orphans::clean_up(Arc::downgrade(&store), config));
        tasks.spawn(async move {
            due.notified().await;
            orphans.await;
        });
        let ground = Ground { registry, transport, store: store.clone(), client, tenure };
        Self { embedded: Some(store), cleanup, ..Self::start(name, settings, ground, tasks) }
    }

    pub(super) fn start(
        name: Arc<str>,
        settings: Settings,
        ground: Ground,
        mut tasks: JoinSet<()>,
    ) -> Self {
        let Ground { registry, transport, store, client, tenure } = ground;
        let topics = Arc::<Topics>::default();
        let (aging, holds) = (Aging::default(), Holds::default());
        tasks.spawn(trim_periodically(Arc::downgrade(&topics), aging.clone()));
        if let Tenure::Claims(owners) = &tenure {
            tasks.spawn(owners.clone().keep(Arc::downgrade(&topics)));
            tasks.spawn(holds.clone().follow(store.clone()));
        }
        let options = match (&settings.repair, &tenure) {
            (Repair::On(options), _) => Some((**options).clone()),
            (Repair::OnlyInDirectory, Tenure::Directory(_)) => Some(repair::directory_options()),
            (Repair::OnlyInDirectory | Repair::Off, _) => None,
        };
        let recovery =
            Arc::new(AutoRecovery::new(client.clone(), options.clone().unwrap_or_default()));
        if matches!(tenure, Tenure::Claims(_)) {
            tasks.spawn(repair::roll_over_damaged(
                Arc::downgrade(&topics),
                Arc::downgrade(&recovery),
                registry.clone(),
            ));
        }
        let writing = watch::Sender::new(!settings.defer_cleanup);
        if options.is_some() {
            tasks.spawn(repair::run(Arc::downgrade(&recovery), writing.subscribe()));
        }
        Self {
            name,
            writing,
            recovery,
            quorums: settings.ledgers.sizes.into(),
            unsaved_binding: None.into(),
            topic_opened: Notify::new(),
            closed: Notify::new(),
            replicating_owners: std::sync::OnceLock::new(),
            plain_names: tokio::sync::Mutex::default(),
            events: Events::default(),

            replica_health: parking_lot::Mutex::default(),
            client_reads: Arc::new(Semaphore::new(CLIENT_READS_MAX)),
            holds,
            instance: tokio::sync::OnceCell::new(),
            settings,
            embedded: None,
            memory: None,
            cleanup: Arc::default(),
            registry,
            transport,
            store,
            client,
            topics,
            missing: Vec::new(),
            aging,
            default_retention: watch::Sender::default(),
            tasks: parking_lot::Mutex::new(tasks),
            tenure,
        }
    }

    /// Does the writes that the opening left out for the sake of inspections.
    pub(super) async fn before_write(&self) -> Result<(), Arc<str>> {
        self.cleanup.notify_one();
        self.writing.send_replace(true);
        let mut unsaved = self.unsaved_binding.lock().await;
        if let Some(binding) = &*unsaved {
            cluster::bind(&*self.store, binding).await.map_err(message)?;
            *unsaved = None;
        }
        Ok(())
    }

    /// Bounds a series of metadata requests by the metadata timeout.
    pub(super) async fn in_time<T>(
        &self,
        requests: impl Future<Output = Result<T, MetadataError>>,
    ) -> Result<T, Arc<str>> {
        let result = tokio::time::timeout(self.settings.client.metadata_timeout, requests).await;
        result.map_err(|_| "the metadata store did not respond")?.map_err(message)
    }

    /// The region's name, which is its cluster name.
    pub fn name(&self) -> &Arc<str> {
        &self.name
    }

    /// Where the process that holds the region may serve others; none without a directory.
    #[doc(hidden)]
    pub fn socket(&self) -> Option<PathBuf> {
        self.disk().map(|disk| directory::socket_in(disk.directory()))
    }

    /// Where the region of this directory is served, if it is.
    #[doc(hidden)]
    pub fn socket_in(directory: &Path) -> PathBuf {
        directory::socket_in(directory)
    }

    /// The file in this directory that is locked while its region is held. It is the same one as long as the directory
    /// is neither renamed nor replaced.
    #[doc(hidden)]
    pub fn lock_in(directory: &Path) -> PathBuf {
        directory::lock_in(directory)
    }

    /// The name of the region in this directory, which need not be open. `None` if it has no readable region. Blocks.
    #[doc(hidden)]
    pub fn name_in(directory: &Path) -> Option<String> {
        Some(directory::read_manifest(directory).ok()??.name)
    }

    /// Checks the name for a new region.
    ///
    /// # Errors
    /// [`OpenRegionError::InvalidName`](super::OpenRegionError::InvalidName).
    #[doc(hidden)]
    pub fn check_name(name: &str) -> Result<(), super::OpenRegionError> {
        directory::Manifest::new(name, 0).map(drop)
    }

    /// What of the region is no longer where it was opened. While something is, its bookies acknowledge nothing.
    #[doc(hidden)]
    pub fn misplaced(&self) -> Option<Misplaced> {
        self.disk().and_then(HeldDisk::gone)
    }

    pub(super) fn disk(&self) -> Option<&HeldDisk> {
        match &self.tenure {
            Tenure::Directory(disk) => Some(disk),
            Tenure::Memory | Tenure::Claims(_) => None,
        }
    }

    /// The bookies that could not be opened, and why.
    pub fn missing(&self) -> &[MissingBookie] {
        &self.missing
    }

    /// The bookies that serve now.
    #[doc(hidden)]
    pub fn registered(&self) -> Arc<[RegisteredBookie]> {
        self.registry.bookies().borrow().clone()
    }

    /// The region's own bookies that were opened and serve no more, because their disk failed or their files do not lie
    /// where they were opened, for which this looks. They are tried again every few seconds.
    #[doc(hidden)]
    pub fn failed(&self) -> Vec<FailedBookie> {
        let failed = |(bookie, reason)| FailedBookie { bookie, reason };
        self.embedded.iter().flat_map(|store| store.failed()).map(failed).collect()
    }

    /// The bookies of a region in memory; none of any other.
    #[doc(hidden)]
    pub fn memory(&self) -> Option<&Memory> {
        self.memory.as_ref()
    }

    /// The way to the bookies, for faults on it.
    #[doc(hidden)]
    pub fn transport(&self) -> &FaultTransport {
        &self.transport
    }

    /// Lists and repairs under-replicated ledgers. A region in a directory also runs it in the background; see
    /// [`RegionBuilder::auto_recovery`](super::RegionBuilder::auto_recovery).
    pub fn auto_recovery(&self) -> &AutoRecovery {
        &self.recovery
    }

    /// The AutoRecovery settings that suit this region's storage.
    pub fn auto_recovery_defaults(&self) -> autorecovery::Options {
        self.disk().map(|_| repair::directory_options()).unwrap_or_default()
    }

    /// The client for the region's ledgers.
    pub fn client(&self) -> &LedgerClient {
        &self.client
    }

    /// The metadata store with the region's topics, cursors and ledgers.
    pub fn store(&self) -> Arc<dyn MetadataStore> {
        self.store.clone()
    }

    /// The schemas of its topics. On BookKeeper they include those that Pulsar stored.
    #[doc(hidden)]
    pub fn schema_store(&self) -> EmbeddedSchemas {
        let schemas = EmbeddedSchemas::new(self.store());
        match self.embedded {
            Some(_) => schemas,
            None => schemas.with_pulsar_store(self.client.clone()),
        }
    }

    /// The settings of every topic's ledgers when the region was opened. [`Region::quorums`] has the current quorums.
    pub fn ledgers(&self) -> &ManagedLedgerConfig {
        &self.settings.ledgers
    }

    /// The full names of the region's topics, sorted.
    ///
    /// # Errors
    /// [`MetadataError`].
    pub async fn topics(&self) -> Result<Vec<String>, MetadataError> {
        topics(&*self.store).await
    }

    /// As [`open_topic`](Self::open_topic), but returns `None` instead of creating the topic.
    ///
    /// # Errors
    /// The name is invalid, the storage fails, or another process owns the topic.
    pub async fn open_existing(&self, name: &str) -> Result<Option<EmbeddedTopic>, Error> {
        match topic_exists(&*self.store, name).await.map_err(Error::other)? {
            true => self.topic_or(name, Absent::Refuse).await,
            false => Ok(None),
        }
    }

    /// Deletes an open topic with its cursors. The name can be used again.
    ///
    /// If the future is dropped, the deletion continues.
    ///
    /// # Errors
    /// [`DeleteError`]. Open the topic and delete it again.
    pub async fn delete_topic(&self, topic: &EmbeddedTopic) -> Result<(), DeleteError> {
        self.delete_topic_boxed(topic).await
    }

    fn delete_topic_boxed<'a>(
        &'a self,
        topic: &'a EmbeddedTopic,
    ) -> BoxFuture<'a, Result<(), DeleteError>> {
        Box::pin(async move {
            let place = self.topics.hold(topic.ledger().name()).await;
            let mut place = place.expect("a topic that was opened has a name");
            let (log, tenure) = (topic.ledger().clone(), self.tenure.clone());
            let events = self.events.clone();
            // A task of its own, so that a caller who goes leaves no closed handle behind that keeps the topic from being
            // opened again.
            let deleting = tokio::spawn(async move {
                let deleted = log.delete().await;
                // Deleted or not, this handle is closed. Another one may be open by now.
                if place.as_ref().is_some_and(|open| open.ledger().is_same(&log)) {
                    *place = None;
                    tenure.release(log.name()).await;
                    deleted.iter().for_each(|()| events.deleted(log.name()));
                }
                deleted
            });
            match deleting.await {
                Ok(deleted) => deleted,
                Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
                // Its runtime is being shut down.
                Err(_) => std::future::pending().await,
            }
        })
    }

    /// Deletes a topic that does not open, with its cursors, without recovering or reading its ledgers. It completes even
    /// if the future is dropped.
    ///
    /// # Errors
    /// The storage fails, or another process owns the topic. Call it again.
    pub async fn delete_unopened(&self, name: &str) -> Result<(), Error> {
        let mut place = self.topics.hold(name).await.map_err(Error::other)?;
        self.before_write().await.map_err(Error::other)?;
        let (client, store, config) =
            (self.client.clone(), self.store(), self.settings.ledgers.clone());
        let (tenure, events, name) = (self.tenure.clone(), self.events.clone(), name.to_owned());
        // A task of its own, so that a caller who goes leaves no claim behind.
        let deleting = tokio::spawn(async move {
            if let Some(refusing) = place.take()
                && let Err(error) = refusing.ledger().close().await
            {
                tracing::debug!(topic = name, "deleting a topic that failed to close: {error}");
            }
            let deleted = match tenure.claim(&name).await {
                Ok(Claimed::Before | Claimed::Anew) => {
                    let deleted = ManagedLedger::delete_unopened(&name, client, store, config);
                    deleted.await.map_err(message)
                }
                Err(error) => Err(error),
            };
            tenure.release(&name).await;
            deleted.inspect(|()| events.deleted(&name))
        });
        deleting.await.map_err(Error::other)?.map_err(Error::other)
    }

    /// Stores a retention for an open topic, and deletes what has expired.
    ///
    /// If the future is dropped, the change may still be made.
    ///
    /// # Errors
    /// [`ChangeError`]. Call it again if the error advises a retry.
    pub async fn set_retention(
        &self,
        topic: &EmbeddedTopic,
        retention: Retention,
    ) -> Result<(), ChangeError> {
        self.replace_retention(topic, Some(retention), None).await
    }

    /// Waits until the embedded bookies have dropped the ledgers that were deleted so far. They do
    /// that in the background, so call it only before closing the region. Failures are logged and
    /// retried later. Cancel-safe.
    pub async fn return_space(&self) {
        if let Some(store) = &self.embedded
            && let Err(error) = store.collect().await
        {
            tracing::warn!("garbage collection failed and will be retried: {error}");
        }
    }

    /// Closes every topic: it waits for pending appends, records the end, and persists the cursors.
    /// It ends the streams of [`follow`](Self::follow). It may be repeated.
    ///
    /// # Errors
    /// [`CloseRegionError`] for the first topic that failed. The others are still closed.
    pub async fn close(&self) -> Result<(), CloseRegionError> {
        self.close_boxed().await
    }

    fn close_boxed(&self) -> BoxFuture<'_, Result<(), CloseRegionError>> {
        Box::pin(async move {
            self.closed.notify_waiters();
            let mut tasks = std::mem::take(&mut *self.tasks.lock());
            let was_repairing = *self.writing.borrow() && self.writing.receiver_count() > 0;
            tasks.shutdown().await;
            // A repair that was aborted has left its lock behind.
            if was_repairing && let Err(error) = self.recovery.sweep_locks().await {
                tracing::debug!("cannot release the repair locks: {error}");
            }
            let closing = self.topics.places().into_iter().map(async |place| {
                // One that is being opened is waited for.
                let open = place.lock().await.clone();
                let Some(open) = open else { return Ok(()) };
                let closed = open.ledger().close().await;
                let topic = open.ledger().name().to_owned();
                self.tenure.release(&topic).await;
                closed.map_err(|error| CloseRegionError { region: self.name.clone(), topic, error })
            });
            futures::future::join_all(closing).await.into_iter().collect()
        })
    }
}

#[async_trait]
impl EmbeddedTopics for Region {
    fn schemas(&self) -> Option<EmbeddedSchemas> {
        Some(self.schema_store())
    }

    async fn topic(&self, name: &str) -> Result<EmbeddedTopic, Arc<str>> {
        let topic = self.topic_or(name, Absent::Create).await.map_err(message)?;
        Ok(topic.expect("a missing topic is created"))
    }

    async fn received_from(&self, source: Source) -> Option<Result<Received, String>> {
        Some(self.received(&source).await.map_err(|error| error.to_string()))
    }

    async fn topic_names(&self) -> Option<Result<Vec<String>, String>> {
        Some(self.topics().await.map_err(|error| error.to_string()))
    }

    async fn topic_to_receive(&self, name: &str) -> Result<EmbeddedTopic, OpenError> {
        match self.create_to_receive(name).await {
            Ok(topic) => Ok(topic.expect("a missing topic is created")),
            Err(error)
                // A directory has no servers that could come back by themselves.
                if error.is_permanent()
                    || self.embedded.is_some()
                    || !self.missing.is_empty()
                    || georepl_storage::NotEnoughBookies::is_in(&error.to_string()) =>
            {
                Err(OpenError::NotWritable(message(error)))
            }
            Err(error) => Err(OpenError::Unreachable(message(error))),
        }
    }
}

impl Region {
    /// Only another broker sends plain names, such as `orders` and `orders/3`. Pulsar's layout cannot store both.
    async fn create_to_receive(&self, name: &str) -> Result<Option<EmbeddedTopic>, Error> {
        if name.starts_with("persistent://") {
            return self.topic_or(name, Absent::Create).await;
        }
        let _turn = self.plain_names.lock().await;
        let is_nested = is_nested(&*self.store, name).await;
        if is_nested.map_err(|error| Error::advised(error.advice(), error))? {
            return Err(Error::invalid(format!(
                "a region cannot store {name} beside a topic whose name differs only by further parts \
                 after a `/`; let the source name its topics persistent://tenant/namespace/topic"
            )));
        }
        self.topic_or(name, Absent::Create).await
    }

    pub(super) async fn topic_or(
        &self,
        name: &str,
        absent: Absent,
    ) -> Result<Option<EmbeddedTopic>, Error> {
        let mut place = self.topics.hold(name).await.map_err(Error::other)?;
        let failed = match &*place {
            None => None,
            Some(topic) => match topic.ledger().lasting_refusal() {
                // The ownership lease may have expired with its session. A new owner then fences this one.
                None | Some(Refusal::Terminated { .. }) => {
                    if self.tenure.has_kept(name).await.map_err(Error::other)? {
                        return Ok(Some(topic.clone()));
                    }
                    // Another process may have owned the topic meanwhile, so this handle may be stale.
                    place.take()
                }
                Some(Refusal::Fenced { .. }) if matches!(self.tenure, Tenure::Claims(_)) => {
                    place.take()
                }
                Some(refusal) if !self.tenure.opens_again(&refusal) => {
                    return Err(Error::advised(Advice::GiveUp, refusal));
                }
                Some(_) => Some(topic.clone()),
            },
        };
        self.before_write().await.map_err(Error::other)?;
        self.in_time(self.holds.load(&*self.store)).await.map_err(Error::other)?;
        // Followers then wait for the place, which is held until the topic is open.
        self.topic_opened.notify_waiters();
        let (client, store, mut settings) =
            (self.client.clone(), self.store(), self.settings.clone());
        settings.ledgers.sizes = self.quorums();
        settings.ledgers.retention = self.retention_of(name);
        let (aging, tenure) = (self.aging.clone(), self.tenure.clone());
        let (events, holds, name) = (self.events.clone(), self.holds.clone(), name.to_owned());
        // A task of its own, so that a caller who goes leaves no log behind that is open and not
        // known to anybody.
        let opening = tokio::spawn(async move {
            if let Some(failed) = &failed {
                match failed.ledger().close().await {
                    // Its end is what the recovery found.
                    Ok(()) | Err(CloseError::Fenced { .. }) => {}
                    Err(error @ CloseError::Lost { .. }) => {
                        *place = Some(failed.clone());
                        return Err(Error::advised(Advice::GiveUp, error));
                    }
                    // Given up for a later owner, who may have deleted the ledgers that it would close.
                    Err(error) if place.is_none() => {
                        tracing::debug!(
                            topic = name,
                            "giving up a topic that failed to close: {error}"
                        );
                    }
                    Err(error) => return Err(Error::other(error)),
                }
            }
            let opened = match tenure.claim(&name).await {
                Ok(Claimed::Before | Claimed::Anew) => {
                    open_topic(&name, absent, client, store, settings, &holds).await
                }
                Err(error) => Err(Error::other(error)),
            };
            match &opened {
                Ok(Some(topic)) => {
                    events.opened(&name, &holds);
                    note_time(&aging, topic.ledger().retention().rollover_age());
                    *place = Some(topic.clone());
                }
                // Lets other processes try. A request that timed out may have created the lease; another owner's stays.
                Ok(None) | Err(_) => tenure.release(&name).await,
            }
            opened
        });
        opening.await.unwrap_or_else(|error| Err(Error::other(error)))
    }
}

async fn open_topic(
    name: &str,
    absent: Absent,
    client: LedgerClient,
    store: Arc<dyn MetadataStore>,
    settings: Settings,
    holds: &Holds,
) -> Result<Option<EmbeddedTopic>, Error> {
    // It may have been deleted while the caller waited for its lock or its ownership.
    if absent == Absent::Refuse && !topic_exists(&*store, name).await.map_err(Error::other)? {
        return Ok(None);
    }
    let log = ManagedLedger::open(name, client, store, settings.ledgers).await;
    let log = log.map_err(|error| Error::advised(error.advice(), error))?;
    holds.guard(&log);
    log.set_entry_cache(&settings.cache.0);
    let opened = EmbeddedTopic::open(log.clone(), settings.topics).await;
    let opened = opened.map_err(|error| Error::advised(error.advice(), error));
    if let Err(error) = &opened {
        // The caller gets the error of the open, because that is the cause.
        if let Err(unclosed) = log.close().await {
            return Err(Error::other(format!(
                "{error}; closing its managed ledger also failed: {unclosed}"
            )));
        }
    }
    opened.map(Some)
}

impl fmt::Debug for Region {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Region")
            .field("name", &self.name)
            .field("tenure", &self.tenure)
            .finish_non_exhaustive()
    }
}
