//! A whole region in this process: its topics, and what they are stored in, which is bookies and metadata in memory or
//! in a directory, or a cluster of Apache BookKeeper.

mod binding;
mod builder;
mod cluster;
mod directory;
mod error;
mod identity;
mod inspect;
mod orphans;
mod owners;
mod quorums;
mod renewal;
mod topics;

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use async_trait::async_trait;
use futures::{StreamExt, stream};
use georepl_cursor::{
    ChangeError, CloseError, DeleteError, ManagedLedger, ManagedLedgerConfig, ROLLOVER_AGE,
    Refusal, Retention, topic_exists, topics,
};
use georepl_replicator::{EmbeddedTopic, EmbeddedTopicConfig, EmbeddedTopics};
use georepl_storage::fault::FaultTransport;
use georepl_storage::{
    BookieRegistry, ClientConfig, EmbeddedStore, LedgerClient, MemoryBookieRegistry, MemoryBookies,
    MetadataError, MetadataStore, QuorumSizes, RegisteredBookie,
};
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;

pub use builder::RegionBuilder;
pub use cluster::ClusterError;
use directory::HeldDisk;
pub use directory::{Absent, Misplaced};
pub use error::{
    CloseRegionError, FailedBookie, MissingBookie, OpenRegionError, RenewRegionBookieError,
};
pub use owners::TopicHeld;
use owners::{ClaimError, Claimed, Owners};
pub use quorums::SetQuorumsError;
use topics::Topics;

/// A region. Its topics are made when they are first asked for, and kept. After a storage outage a topic
/// resumes by itself, and its handles and cursors stay valid. On a cluster, a topic that another process has had while
/// this one was without a session is closed within some 5 s, which ends its cursors' waits.
///
/// What is acknowledged in a region on disk survives the process and a loss of power. Dropping the region without
/// [`Region::close`] is safe, but the next opening has to recover the last ledger of each topic; the drop may block for
/// as long as the disk takes over what was accepted.
///
/// Entries of deleted ledgers are dropped by its bookies after deletions and at its opening. Ledgers that a process left
/// which ended while it created them are deleted some seconds later. If the retention of an open
/// topic has a time, open topics are trimmed from time to time.
///
/// ```
/// # use georepl::{Region, replicator::EmbeddedTopics};
/// # use georepl::replicator::message::{MessageMetadata, compose};
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let temporary = tempfile::tempdir()?;
/// # let directory = temporary.path().join("west");
/// let west = Region::open(directory).await?;
/// let topic = west.topic("persistent://public/default/orders").await.map_err(|e| e.to_string())?;
/// topic.publish(compose(&MessageMetadata::default(), b"first")).await?;
/// west.close().await?;
/// # Ok(())
/// # }
/// ```
pub struct Region {
    name: Arc<str>,
    settings: Settings,
    /// None on a cluster.
    embedded: Option<Arc<EmbeddedStore>>,
    memory: Option<Memory>,
    /// Starts the cleanup after earlier processes.
    cleanup: Arc<Notify>,
    registry: Arc<dyn BookieRegistry>,
    transport: Arc<FaultTransport>,
    store: Arc<dyn MetadataStore>,
    client: LedgerClient,
    topics: Arc<Topics>,
    missing: Vec<MissingBookie>,
    aging: Aging,
    quorums: parking_lot::Mutex<QuorumSizes>,
    /// The binding of a region that names no cluster yet. It is stored before the first write.
    unsaved_binding: tokio::sync::Mutex<Option<binding::Binding>>,
    topic_opened: Notify,
    tasks: parking_lot::Mutex<JoinSet<()>>,
    tenure: Tenure,
}

/// What makes this process the one that has the region's topics.
#[derive(Clone)]
enum Tenure {
    /// Nobody else knows of it.
    Memory,
    /// It holds the directory, and with it all of them.
    Directory(Arc<HeldDisk>),
    /// It claims each topic that it opens.
    Claims(Arc<Owners>),
}

/// What a region is made of.
struct Ground {
    registry: Arc<dyn BookieRegistry>,
    transport: Arc<FaultTransport>,
    store: Arc<dyn MetadataStore>,
    client: LedgerClient,
    tenure: Tenure,
}

/// The shortest time after which entries of an open topic go; none if time alone lets none go.
type Aging = Arc<watch::Sender<Option<Duration>>>;

/// Of everything that a region opens.
#[derive(Clone, Debug, Default)]
struct Settings {
    client: ClientConfig,
    ledgers: ManagedLedgerConfig,
    topics: EmbeddedTopicConfig,
    defer_cleanup: bool,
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
    /// Opens the region in a directory, or begins one there, with default settings.
    ///
    /// # Errors
    /// As [`RegionBuilder::open`], which says more.
    pub async fn open(directory: impl Into<PathBuf>) -> Result<Self, OpenRegionError> {
        Self::builder().open(directory).await
    }

    /// Settings, and with them a region in memory or in a directory.
    pub fn builder() -> RegionBuilder {
        RegionBuilder::default()
    }

    /// A region whose bookies run in this process.
    fn embedded(name: Arc<str>, settings: Settings, store: EmbeddedStore, tenure: Tenure) -> Self {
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

    fn start(name: Arc<str>, settings: Settings, ground: Ground, mut tasks: JoinSet<()>) -> Self {
        let Ground { registry, transport, store, client, tenure } = ground;
        let topics = Arc::<Topics>::default();
        let aging = Aging::default();
        tasks.spawn(trim_from_time_to_time(Arc::downgrade(&topics), aging.clone()));
        if let Tenure::Claims(owners) = &tenure {
            tasks.spawn(owners.clone().keep(Arc::downgrade(&topics)));
        }
        Self {
            name,
            quorums: settings.ledgers.sizes.into(),
            unsaved_binding: None.into(),
            topic_opened: Notify::new(),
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
            tasks: parking_lot::Mutex::new(tasks),
            tenure,
        }
    }

    /// Does the writes that the opening left out for the sake of inspections.
    async fn before_write(&self) -> Result<(), Arc<str>> {
        self.cleanup.notify_one();
        let mut unsaved = self.unsaved_binding.lock().await;
        if let Some(binding) = &*unsaved {
            cluster::bind(&*self.store, binding).await.map_err(words)?;
            *unsaved = None;
        }
        Ok(())
    }

    /// The region's name, which is its cluster's.
    pub fn name(&self) -> &Arc<str> {
        &self.name
    }

    /// Where the process that holds the region may serve others; none without a directory.
    pub fn socket(&self) -> Option<PathBuf> {
        self.disk().map(|disk| directory::socket_in(disk.directory()))
    }

    /// Where the region of this directory is served, if it is.
    pub fn socket_in(directory: &Path) -> PathBuf {
        directory::socket_in(directory)
    }

    /// The file in this directory that is locked while its region is held. It is the same one as long as the directory
    /// is neither renamed nor replaced.
    pub fn lock_in(directory: &Path) -> PathBuf {
        directory::lock_in(directory)
    }

    /// What of the region is no longer where it was opened. While something is, its bookies acknowledge nothing.
    pub fn misplaced(&self) -> Option<Misplaced> {
        self.disk().and_then(HeldDisk::gone)
    }

    fn disk(&self) -> Option<&HeldDisk> {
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
    pub fn registered(&self) -> Arc<[RegisteredBookie]> {
        self.registry.bookies().borrow().clone()
    }

    /// The region's own bookies that were opened and serve no more, because their disk failed or their files do not lie
    /// where they were opened, for which this looks. They are tried again every few seconds.
    pub fn failed(&self) -> Vec<FailedBookie> {
        let failed = |(bookie, reason)| FailedBookie { bookie, reason };
        self.embedded.iter().flat_map(|store| store.failed()).map(failed).collect()
    }

    /// The bookies of a region in memory; none of any other.
    pub fn memory(&self) -> Option<&Memory> {
        self.memory.as_ref()
    }

    /// The way to the bookies, for faults on it.
    pub fn transport(&self) -> &FaultTransport {
        &self.transport
    }

    /// Opens read handles on the region's ledgers.
    pub fn client(&self) -> &LedgerClient {
        &self.client
    }

    /// Where the records of the region's topics, cursors and ledgers are.
    pub fn store(&self) -> Arc<dyn MetadataStore> {
        self.store.clone()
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

    /// The topic of that full name, if there is one. Unlike [`EmbeddedTopics::topic`] it makes none.
    ///
    /// # Errors
    /// What is wrong, for people.
    pub async fn existing_topic(&self, name: &str) -> Result<Option<EmbeddedTopic>, Arc<str>> {
        match topic_exists(&*self.store, name).await.map_err(words)? {
            true => self.topic(name).await.map(Some),
            false => Ok(None),
        }
    }

    /// Deletes a topic that is open, with its cursors. It may be made again.
    ///
    /// If the future is dropped, it goes on.
    ///
    /// # Errors
    /// [`DeleteError`]; ask for the topic and delete it again.
    pub async fn delete_topic(&self, topic: &EmbeddedTopic) -> Result<(), DeleteError> {
        let place = self.topics.hold(topic.ledger().name()).await;
        let mut place = place.expect("a topic that was opened has a name");
        let (log, tenure) = (topic.ledger().clone(), self.tenure.clone());
        // A task of its own, so that a caller who goes leaves no closed handle behind that keeps the topic from being
        // opened again.
        let deleting = tokio::spawn(async move {
            let deleted = log.delete().await;
            // Deleted or not, this handle is closed. Another one may be open by now.
            if place.as_ref().is_some_and(|open| open.ledger().is_same(&log)) {
                *place = None;
                tenure.release(log.name()).await;
            }
            deleted
        });
        match deleting.await {
            Ok(deleted) => deleted,
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            // Its runtime is being shut down.
            Err(_) => std::future::pending().await,
        }
    }

    /// Deletes a topic that does not open, with its cursors. Nothing that it holds is recovered or read. It may be made
    /// again.
    ///
    /// If the future is dropped, it goes on.
    ///
    /// # Errors
    /// What is wrong, for people; delete it again.
    pub async fn delete_unopened_topic(&self, name: &str) -> Result<(), Arc<str>> {
        let mut place = self.topics.hold(name).await.map_err(words)?;
        self.before_write().await?;
        let (client, store, config) =
            (self.client.clone(), self.store(), self.settings.ledgers.clone());
        let (tenure, name) = (self.tenure.clone(), name.to_owned());
        // A task of its own, so that a caller who goes leaves no claim behind.
        let deleting = tokio::spawn(async move {
            if let Some(refusing) = place.take()
                && let Err(error) = refusing.ledger().close().await
            {
                tracing::debug!(topic = name, "is deleted without its end: {error}");
            }
            let deleted = match tenure.claim(&name).await {
                Ok(Claimed::Before | Claimed::Anew) => {
                    let deleted = ManagedLedger::delete_unopened(&name, client, store, config);
                    deleted.await.map_err(words)
                }
                Err(error) => Err(error),
            };
            tenure.release(&name).await;
            deleted
        });
        deleting.await.unwrap_or_else(|error| Err(words(error)))
    }

    /// Gives an open topic a retention of its own, which is stored with it. What that lets go is deleted.
    ///
    /// If the future is dropped, it may be changed or not.
    ///
    /// # Errors
    /// [`ChangeError`]; call it again if its advice is to.
    pub async fn set_retention(
        &self,
        topic: &EmbeddedTopic,
        retention: Retention,
    ) -> Result<(), ChangeError> {
        topic.ledger().set_retention(retention).await?;
        note_time(&self.aging, aged_after(retention));
        topic.ledger().trim().await.map(drop)
    }

    /// Waits until the region's own bookies have dropped what was deleted so far. They do that by themselves while the region
    /// is open, so this is for who closes it next. What fails is logged, and tried again later. Cancel-safe.
    pub async fn return_space(&self) {
        if let Some(store) = &self.embedded
            && let Err(error) = store.collect().await
        {
            tracing::warn!("garbage collection failed and will be retried: {error}");
        }
    }

    /// Closes every topic: its appends are decided, its end is recorded, and what its cursors acknowledged is stored.
    /// May be called again.
    ///
    /// # Errors
    /// [`CloseRegionError`] of the first topic that was not closed; all were tried.
    pub async fn close(&self) -> Result<(), CloseRegionError> {
        let mut tasks = std::mem::take(&mut *self.tasks.lock());
        tasks.shutdown().await;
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
    }
}

#[async_trait]
impl EmbeddedTopics for Region {
    async fn topic(&self, name: &str) -> Result<EmbeddedTopic, Arc<str>> {
        let mut place = self.topics.hold(name).await.map_err(words)?;
        let failed = match &*place {
            None => None,
            Some(topic) => match topic.ledger().lasting_refusal() {
                // The claim may have ended with its session. Whoever has one now is fencing this owner off.
                None | Some(Refusal::Terminated { .. }) => {
                    if self.tenure.has_kept(name).await? {
                        return Ok(topic.clone());
                    }
                    // Somebody may have had the topic meanwhile, and what this handle knows of it is old.
                    place.take()
                }
                Some(Refusal::Fenced { .. }) if matches!(self.tenure, Tenure::Claims(_)) => {
                    place.take()
                }
                Some(refusal) if !self.tenure.opens_again(&refusal) => return Err(words(refusal)),
                Some(_) => Some(topic.clone()),
            },
        };
        self.before_write().await?;
        // Followers then wait for the place, which is held until the topic is open.
        self.topic_opened.notify_waiters();
        let (client, store, mut settings) =
            (self.client.clone(), self.store(), self.settings.clone());
        settings.ledgers.sizes = self.quorums();
        let (aging, tenure) = (self.aging.clone(), self.tenure.clone());
        let name = name.to_owned();
        // A task of its own, so that a caller who goes leaves no log behind that is open and not
        // known to anybody.
        let opening = tokio::spawn(async move {
            if let Some(failed) = &failed {
                match failed.ledger().close().await {
                    // Its end is what the recovery found.
                    Ok(()) | Err(CloseError::Fenced { .. }) => {}
                    Err(error @ CloseError::Lost { .. }) => {
                        *place = Some(failed.clone());
                        return Err(words(error));
                    }
                    // Given up for a later owner, who may have deleted the ledgers that it would close.
                    Err(error) if place.is_none() => {
                        tracing::debug!(topic = name, "is given up without its end: {error}");
                    }
                    Err(error) => return Err(words(error)),
                }
            }
            let opened = match tenure.claim(&name).await {
                Ok(Claimed::Before | Claimed::Anew) => {
                    open_topic(&name, client, store, settings).await
                }
                Err(error) => Err(error),
            };
            match &opened {
                Ok(topic) => {
                    note_time(&aging, aged_after(topic.ledger().retention()));
                    *place = Some(topic.clone());
                }
                // Others may have more luck. A claim without an answer may have landed; somebody else's is left alone.
                Err(_) => tenure.release(&name).await,
            }
            opened
        });
        opening.await.unwrap_or_else(|error| Err(words(error)))
    }
}

async fn open_topic(
    name: &str,
    client: LedgerClient,
    store: Arc<dyn MetadataStore>,
    settings: Settings,
) -> Result<EmbeddedTopic, Arc<str>> {
    let log = ManagedLedger::open(name, client, store, settings.ledgers).await.map_err(words)?;
    let opened = EmbeddedTopic::open(log.clone(), settings.topics).await.map_err(words);
    if let Err(error) = &opened {
        // What is to be mended is why it was not opened.
        if let Err(unclosed) = log.close().await {
            return Err(words(format!("{error}; nor was its log closed: {unclosed}")));
        }
    }
    opened
}

impl Tenure {
    /// Sees to it that nobody else has the topic.
    async fn claim(&self, topic: &str) -> Result<Claimed, Arc<str>> {
        match self {
            Self::Memory | Self::Directory(_) => Ok(Claimed::Before),
            Self::Claims(owners) => owners.claim(topic).await.map_err(words),
        }
    }

    /// Whether nobody else can have had the topic since it was claimed. One that is free is claimed again.
    async fn has_kept(&self, topic: &str) -> Result<bool, Arc<str>> {
        let Self::Claims(owners) = self else { return Ok(true) };
        match owners.claim(topic).await {
            Ok(Claimed::Before) => Ok(true),
            Ok(Claimed::Anew) | Err(ClaimError::Held(_)) => Ok(false),
            Err(error) => Err(words(error)),
        }
    }

    /// Lets others have the topic, if they may have it at all.
    async fn release(&self, topic: &str) {
        match self {
            Self::Memory | Self::Directory(_) => {}
            Self::Claims(owners) => owners.release(topic).await,
        }
    }

    /// Whether a topic that refuses to be written to is opened again by whoever has it.
    fn opens_again(&self, refusal: &Refusal) -> bool {
        match (refusal, self) {
            (Refusal::WriteFailed { .. }, _) => true,
            // Nobody else has the topic by now: whoever took it has let it go, or only recovered its last ledger.
            (Refusal::Fenced { .. }, Self::Directory(_) | Self::Claims(_)) => true,
            // Whoever closed or took it has decided that it ends here.
            (
                Refusal::Fenced { .. }
                | Refusal::Lost { .. }
                | Refusal::Closed { .. }
                | Refusal::Terminated { .. },
                _,
            ) => false,
        }
    }
}

impl fmt::Debug for Tenure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Memory => f.write_str("Memory"),
            Self::Directory(disk) => f.debug_tuple("Directory").field(&disk.directory()).finish(),
            Self::Claims(_) => f.debug_tuple("Claims").finish_non_exhaustive(),
        }
    }
}

impl fmt::Debug for Region {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Region")
            .field("name", &self.name)
            .field("tenure", &self.tenure)
            .finish_non_exhaustive()
    }
}

/// The time after which entries go for which somebody has to look. With a time of 0 they go when they are acknowledged,
/// but for those in the last ledger.
fn aged_after(retention: Retention) -> Option<Duration> {
    retention.time.map(|time| if time.is_zero() { ROLLOVER_AGE } else { time })
}

fn note_time(aging: &Aging, time: Option<Duration>) {
    aging.send_if_modified(|shortest| {
        let known = std::mem::replace(shortest, shorter(*shortest, time));
        *shortest != known
    });
}

fn shorter(one: Option<Duration>, other: Option<Duration>) -> Option<Duration> {
    one.into_iter().chain(other).min()
}

/// Time alone makes ledgers old enough to go, so somebody has to look.
async fn trim_from_time_to_time(topics: Weak<Topics>, aging: Aging) {
    let mut noted = aging.subscribe();
    loop {
        let shortest = *noted.borrow_and_update();
        let pause = async {
            match shortest {
                Some(time) => {
                    tokio::time::sleep((time / 4).clamp(TRIM_PAUSE_MIN, TRIM_PAUSE_MAX)).await;
                }
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = pause => {}
            changed = noted.changed() => {
                changed.expect("this task has a sender");
                continue;
            }
        }
        let Some(topics) = topics.upgrade() else { return };
        trim_aged(&topics, &aging).await;
    }
}

/// Trims the open topics that have something to let go, several at once, and finds out again which time is the shortest.
/// A topic whose last ledger is old begins another, so that the old one goes when its time comes.
async fn trim_aged(topics: &Topics, aging: &Aging) {
    // Before the topics are looked at: what is noted from now on is not lost.
    let before = aging.send_replace(None);
    let (mut shortest, mut due) = (None, Vec::new());
    for place in topics.places() {
        let Ok(topic) = place.try_lock() else {
            // What is just being opened or deleted has its turn next time.
            shortest = shorter(shortest, before);
            continue;
        };
        let Some(topic) = &*topic else { continue };
        let retention = topic.ledger().retention();
        shortest = shorter(shortest, aged_after(retention));
        topic.ledger().roll_over_aged();
        if topic.ledger().expired(&retention).ledgers > 0 {
            due.push(topic.clone());
        }
    }
    note_time(aging, shortest);
    let trimmed = stream::iter(due).for_each_concurrent(TRIM_AT_ONCE, async |topic| {
        if let Err(error) = topic.ledger().trim().await {
            tracing::debug!(topic = topic.ledger().name(), "is not trimmed: {error}");
        }
    });
    trimmed.await;
}

/// Topics that are trimmed at once, so that few that take long hold up no others.
const TRIM_AT_ONCE: usize = 32;
/// Entries stay for up to a quarter longer than they must, unless that is shorter or longer than these.
const TRIM_PAUSE_MIN: Duration = Duration::from_secs(1);
const TRIM_PAUSE_MAX: Duration = Duration::from_secs(600);

fn words(error: impl ToString) -> Arc<str> {
    error.to_string().into()
}

#[cfg(test)]
mod tests;
