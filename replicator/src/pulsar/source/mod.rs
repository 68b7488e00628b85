//! An unmodified Pulsar cluster as the source of a replication.
//!
//! Each topic or partition has two subscriptions per remote:
//!
//! - The *anchor* is durable and exclusive. It retains the backlog, elects one owner among several
//!   processes, and stores the position.
//! - The *reader* is non-durable and delivers the entries. A rewind opens a new one, because
//!   Pulsar's redelivery can skip entries.
//!
//! TTL, backlog eviction and administrators move both without notice. The source detects that, and reports a gap.

mod compacted;
mod echoes;
pub(super) mod error;
mod machine;
mod prefetch;
mod queue;
mod record;

mod admission;
mod anchor;
mod bookies;
mod holes;
pub(super) mod listing;
mod pace;
mod rest;

mod cursor;
mod inspect;
mod senders;
mod session;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryFutureExt, TryStreamExt};
use georepl_cursor::{Place, Position};
use georepl_storage::Storage;
use parking_lot::Mutex;
use tokio::sync::{OnceCell, Semaphore};

use self::anchor::Anchor;
#[doc(hidden)]
pub use self::bookies::READ_PATH;
pub(super) use self::bookies::{Bookies, Scanner};
pub(super) use self::compacted::Batch;
pub use self::error::CursorError;
pub(super) use self::error::NEEDS_EXCLUSIVE;
pub(super) use self::holes::Content;
#[doc(hidden)]
pub use self::machine::Inspection;
pub(super) use self::record::PROPERTY as RECORD_PROPERTY;
use self::record::Stamp;
pub(super) use self::rest::{not_loaded, not_shown, subscription};
#[doc(hidden)]
pub use self::senders::SENDERS;
#[doc(hidden)]
pub use self::session::Omissions;
use super::client::admin::{Admin, InternalStats};
use super::client::broker_text::Phrase;
pub use super::client::finding::Checked;
use super::client::ledgers::{ORIGIN, id_before, id_or_earliest, place_after};
use crate::pulsar::read::subscription::UNREADABLE_HISTORY;
use crate::text_cause::TextCause;

// Public for the other crates and the tests, but not in the reference.
#[doc(hidden)]
pub use self::anchor::Begin;
#[doc(hidden)]
pub use self::cursor::PulsarCursor;
#[doc(hidden)]
pub use self::inspect::{AnchorState, TopicState};
#[doc(hidden)]
pub use self::machine::{Gap, GapKind, Machine, Question, Step, Survey};
use self::session::Session;
use super::client::cluster::{Cluster, partitions};
use super::client::config::PulsarConfig;
use super::client::connection::Connection;
use super::client::error::{PulsarError, one_line};
#[doc(hidden)]
pub use super::client::ledgers::Ledgers;
use super::client::options::PulsarOptions;
use super::read::reader::{Reader, without_broker_metadata};
use super::read::subscription::Subscriber;
use super::read::trims::with_trims;
use super::remote::schemas::{latest_version, schema_at};
use super::wire::{MessageId, ServerError};
use crate::message::Frame;
use crate::rate::Rate;
use crate::schema::{Schema, SchemaError, SchemaSource};
use crate::verify::{Item, Scan, Stored};

const FILTERED: &str = "georepl_source_filtered_total";
const CONCURRENT_REQUESTS: usize = 16;
const SURVEY_INTERVAL_MIN: Duration = Duration::from_secs(5);
/// Limits the surveys of all topics together to about 50 per second.
const SURVEY_INTERVAL_PER_CURSOR: Duration = Duration::from_millis(20);
/// A topic's share of a limited admin rate in each interval. Its polls use about half, so that they delay no other request.
const REQUESTS_PER_SURVEY: u32 = 8;

/// A Pulsar cluster to replicate from. One value serves all its topics.
pub struct PulsarSource {
    pub(super) cluster: Arc<Cluster>,
    pub(super) bookies: OnceLock<Arc<Bookies>>,
    name: Arc<str>,
    requests: Semaphore,
    /// One permit per byte.
    prefetch: Arc<Semaphore>,
    /// Each open cursor holds a clone.
    open_cursors: Arc<()>,
    /// The last position that this process had in each anchor.
    anchors: Mutex<HashMap<AnchorKey, Stamp>>,
    /// By namespace and topic, as of the last listing.
    partition_counts: Mutex<HashMap<String, BTreeMap<String, u32>>>,
    tenant_listings: tokio::sync::Mutex<HashMap<String, listing::TenantListing>>,
    namesakes: Mutex<HashMap<String, listing::Namesake>>,
    /// The topics that had a ledger when an anchor was first opened.
    with_ledger: Mutex<BTreeSet<String>>,
    /// The anchors that had another owner at the last attempt, and so exist.
    owned_elsewhere: Mutex<BTreeSet<AnchorKey>>,
    /// The messages that entry filters have withheld.
    filtered: AtomicU64,
    /// The name that the cluster reports. `None` if the role may not ask.
    own_name: OnceCell<Option<String>>,
}

/// The topic and the subscription.
type AnchorKey = (String, String);

/// How [`PulsarSource::open`] opens a cursor. Start from the default and assign fields.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
#[doc(hidden)]
pub struct CursorOptions {
    /// Where a new anchor starts.
    pub start: Begin,
    /// Disconnects the anchor's owner instead of standing by.
    pub evict: bool,
}

/// The key of the note that says why a replication has stalled.
#[doc(hidden)]
pub const STALLED: &str = "stalled";

/// The key of a note that makes a cursor close before a restored entry, while the note is empty. The
/// cursor then sets it to that entry's position.
#[doc(hidden)]
pub const RESTORED: &str = "restored";

/// The value of the note [`STALLED`].
#[doc(hidden)]
pub fn stall_note(reason: &str, why: &str) -> String {
    format!("{} {reason} {why}", crate::message::unix_time_ms())
}

/// The counter of gaps.
#[doc(hidden)]
pub fn gaps_found(is_certain: bool) -> metrics::Counter {
    let kind = if is_certain { "certain" } else { "possible" };
    metrics::counter!("georepl_source_gaps_total", "kind" => kind)
}

impl PulsarSource {
    /// A source that connects on first use.
    ///
    /// # Errors
    /// [`PulsarError::Config`], also without [`PulsarConfig::cluster`] or [`PulsarConfig::admin_url`].
    pub fn new(config: PulsarConfig, options: PulsarOptions) -> Result<Arc<Self>, PulsarError> {
        [true, false].into_iter().for_each(|is_certain| gaps_found(is_certain).increment(0));
        metrics::counter!(FILTERED).increment(0);
        let (Some(name), Some(_)) = (config.cluster.clone(), &config.admin_url) else {
            return Err(PulsarError::Config(
                "a Pulsar source needs its admin API and its cluster name, as in \
                 pulsar://host:6650?admin=http://host:8080#west"
                    .into(),
            ));
        };
        Ok(Arc::new(Self {
            cluster: Arc::new(Cluster::new(config, options)?),
            bookies: OnceLock::new(),
            name,
            requests: Semaphore::new(CONCURRENT_REQUESTS),
            prefetch: Arc::new(Semaphore::new(prefetch::POOL_BYTES)),
            open_cursors: Arc::default(),
            anchors: Mutex::default(),
            partition_counts: Mutex::default(),
            tenant_listings: <_>::default(),
            namesakes: Mutex::default(),
            with_ledger: Mutex::default(),
            owned_elsewhere: Mutex::default(),
            filtered: AtomicU64::new(0),
            own_name: OnceCell::new(),
        }))
    }

    /// Reads closed ledgers directly from the cluster's bookies, at most at `rate` for all topics
    /// together. Call it once, before any topic is opened.
    ///
    /// `connect` is called on first use, and again after it has failed. The source only reads from that
    /// [`Storage`]. The broker serves the open ledger, offloaded ledgers, compacted history,
    /// transactions, and whatever the bookies cannot. A role other than a superuser needs
    /// [`PulsarOptions::assume_no_payload_processors`].
    pub fn read_from_bookies<F, E>(
        &self,
        connect: impl Fn() -> F + Send + Sync + 'static,
        rate: Rate,
    ) where
        F: Future<Output = Result<Storage, E>> + Send + 'static,
        E: fmt::Display,
    {
        let connect = move |()| connect().map_err(|error| error.to_string()).boxed();
        let config = self.cluster.config.clone();
        let assumed = self.cluster.options.assume_no_payload_processors.then_some(false);
        let requests = Arc::new(Semaphore::new(CONCURRENT_REQUESTS));
        let has_processors = move |topic: String| {
            let (config, requests) = (config.clone(), requests.clone());
            let request = async move {
                let _turn = requests.acquire().await;
                Admin::of(&config).has_payload_processors(&topic).await
            };
            request.map_ok(move |it| it.or(assumed)).map_err(|error| error.to_string()).boxed()
        };
        let bookies = Bookies::new(Box::new(connect), Box::new(has_processors), rate);
        let _ = self.bookies.set(Arc::new(bookies));
    }

    /// The cluster's name.
    pub fn name(&self) -> &Arc<str> {
        &self.name
    }

    /// The name of a remote's anchor subscription.
    pub fn anchor_name(&self, remote: &str) -> String {
        match &self.cluster.options.subscription_prefix {
            Some(prefix) => format!("{prefix}-georepl.{remote}"),
            None => format!("georepl.{remote}"),
        }
    }

    /// The name of the cursor that Pulsar's own replicator has for a remote.
    pub fn replicator_cursor(&self, remote: &str) -> String {
        format!("{}.{remote}", self.cluster.options.replicator_prefix)
    }

    /// Connects and logs in now, instead of on first use.
    ///
    /// # Errors
    /// [`PulsarError`].
    pub async fn log_in(&self) -> Result<(), PulsarError> {
        self.entrance().await.map(drop)
    }

    /// Takes ownership of a remote's anchor in a topic or a partition, and creates the anchor if
    /// needed. It never creates a topic, only an unused partition of one.
    ///
    /// # Errors
    /// [`CursorError::Standby`] while another process owns the anchor, or another [`CursorError`].
    #[doc(hidden)]
    pub async fn open(
        self: &Arc<Self>,
        topic: &str,
        remote: &str,
        options: &CursorOptions,
    ) -> Result<Arc<PulsarCursor>, CursorError> {
        self.open_boxed(topic, remote, options).await
    }

    fn open_boxed<'a>(
        self: &'a Arc<Self>,
        topic: &'a str,
        remote: &'a str,
        options: &'a CursorOptions,
    ) -> BoxFuture<'a, Result<Arc<PulsarCursor>, CursorError>> {
        Box::pin(async move {
            let key = (topic.to_owned(), self.anchor_name(remote));
            let remembered = self.anchors.lock().get(&key).copied();
            let open = async {
                self.refuse_scalable(topic).await?;
                self.verify_name(Some(remote)).await?;
                if !self.owned_elsewhere.lock().remove(&key) {
                    Box::pin(self.admit(topic, remote, &options.start)).await?;
                }
                let uncopied = self.uncopied_record(topic, &key.1).await?;
                let (anchor, erased) =
                    Anchor::connect(self.clone(), topic, remote, options.evict).await?;
                let loaded = anchor.load(&options.start, remembered, erased, uncopied).await?;
                Session::open(anchor, loaded).await
            };
            match Box::pin(open).await {
                Err(error)
                    if Phrase::TransactionBufferFailed.is_in(&error.to_string())
                        && self.internals(topic).await.is_ok_and(|it| it.is_terminated) =>
                {
                    Err(CursorError::Refused(format!(
                        "the broker does not report the last message ID of {topic}, as Pulsar 3.0 does once it \
                         has reloaded a terminated topic; upgrade the source, or leave the topic out"
                    )))
                }
                Err(error @ CursorError::Standby(_)) => {
                    self.owned_elsewhere.lock().insert(key);
                    Err(error)
                }
                opened => Ok(PulsarCursor::spawn(opened?)),
            }
        })
    }

    /// Deletes a remote's anchor, so that Pulsar can delete its backlog.
    ///
    /// # Errors
    /// [`CursorError`], also while a process is connected to it.
    pub async fn remove(&self, topic: &str, remote: &str) -> Result<(), CursorError> {
        let name = self.anchor_name(remote);
        match self.unsubscribe(topic, &name).await {
            Err(error) if error.says(Phrase::HasConsumers) => {
                return Err(CursorError::Standby(format!(
                    "a process is replicating the topic to {remote}; stop it, or remove its rule, first"
                )));
            }
            removed => removed?,
        }
        self.anchors.lock().remove(&(topic.to_owned(), name));
        Ok(())
    }

    /// A topic's partition count, or 0 if it is not partitioned. `None` if it does not exist.
    ///
    /// # Errors
    /// [`PulsarError`].
    pub async fn partitions(&self, topic: &str) -> Result<Option<u32>, PulsarError> {
        partitions(&*self.entrance().await?, topic).await
    }

    /// Scans the deliverable entries of a topic up to its current end, and returns that end.
    ///
    /// # Errors
    /// [`PulsarError`].
    #[doc(hidden)]
    pub async fn scan(&self, topic: &str) -> Result<(Scan<Stored>, Option<Position>), PulsarError> {
        self.scan_from(topic, ORIGIN).await
    }

    /// As [`scan`](Self::scan), of the entries after a place.
    #[doc(hidden)]
    pub async fn scan_from(
        &self,
        topic: &str,
        from: Place,
    ) -> Result<(Scan<Stored>, Option<Position>), PulsarError> {
        let reader = match self.reader(topic, id_or_earliest(from)).await {
            Err(error)
                if error.is(ServerError::TopicNotFound) && self.is_partition(topic).await? =>
            {
                return Ok((futures::stream::empty().boxed(), None));
            }
            reader => reader?,
        };
        let end = place_after(reader.end()).entry_before();
        let scan = Scanner::new(&self.cluster, self.bookies.get(), topic, reader).into_scan();
        Ok((with_trims((&self.cluster, topic), scan, end), end))
    }

    /// Scans what an anchor at `place` would read: the compacted history, and then the ledgers. It may
    /// begin one entry early.
    #[doc(hidden)]
    pub async fn scan_backlog(
        &self,
        topic: &str,
        place: Place,
    ) -> Result<Scan<Stored>, CursorError> {
        let InternalStats { ledgers, is_compacted, .. } = self.internals(topic).await?;
        let (start, after) = (ledgers.start(), id_or_earliest(place));
        let scan =
            |reader| Scanner::new(&self.cluster, self.bookies.get(), topic, reader).into_scan();
        if !is_compacted || start <= place {
            return Ok(scan(self.reader(topic, after).await?));
        }
        let is_history = move |it: &Item<Stored>| matches!(it, Item::Entry((at, _)) if Place::before(*at) < start);
        let unreadable = || PulsarError::Unfit(UNREADABLE_HISTORY.into());
        let history = self.history_reader(topic, place).await?.ok_or_else(unreadable)?.into_scan();
        let history = history
            .map_ok(move |batch| Vec::from_iter(batch.into_iter().filter(is_history)))
            .try_take_while(|batch| std::future::ready(Ok(!batch.is_empty())));
        Ok(history.chain(scan(self.reader(topic, MessageId::NONE).await?)).boxed())
    }

    /// The time of the first entry after an anchor's `place`, also if an open transaction hides it.
    #[doc(hidden)]
    pub async fn oldest_ms(&self, topic: &str, anchor: &str, place: Place) -> Option<u64> {
        if let Some((_, entry)) = self.first_entry(topic, place).await.ok()? {
            return Frame::parse(entry).ok()?.timestamp_ms();
        }
        let stats = self.admin().backlog_stats(topic).await.ok()?;
        let open = self.admin().open_transactions(topic, &stats).await.ok()?;
        stats.subscriptions.get(anchor)?.oldest_ms.filter(|_| open > 0)
    }

    /// The first deliverable entry after `place`.
    #[doc(hidden)]
    pub async fn first_entry(
        &self,
        topic: &str,
        place: Place,
    ) -> Result<Option<(Position, Bytes)>, PulsarError> {
        let first = self.reader(topic, id_before(place)).await?.first_entry().await?;
        Ok(first.and_then(|(id, entry)| {
            Some((place_after(id).entry_before()?, without_broker_metadata(entry)))
        }))
    }

    /// Whether a ledger has the entry, or the compacted history may have it or earlier ones.
    pub(super) async fn retains(&self, topic: &str, entry: Position) -> Result<bool, CursorError> {
        let InternalStats { ledgers, is_compacted, .. } = self.internals(topic).await?;
        Ok(is_compacted || ledgers.retains(Place::before(entry)))
    }

    /// The entries in `range` that only the compacted ledger still has. It reads them.
    #[doc(hidden)]
    pub async fn count_history(
        &self,
        topic: &str,
        range: Range<Place>,
    ) -> Result<u64, CursorError> {
        let InternalStats { ledgers, is_compacted, compacted, .. } = self.internals(topic).await?;
        let end = range.end.min(ledgers.start());
        if !is_compacted || end <= range.start {
            return Ok(0);
        }
        let Some(mut reader) = self.history_reader(topic, range.start).await? else {
            return Ok(compacted);
        };
        let mut count = 0;
        loop {
            let entries = reader.read().await?;
            count += entries.iter().filter(|(id, _)| place_after(*id) <= end).count() as u64;
            if entries.last().is_none_or(|(id, _)| place_after(*id) > end) {
                return Ok(reader.close().await.map(|()| count)?);
            }
        }
    }

    /// `None` if the broker lets no client read the compacted history.
    async fn history_reader(
        &self,
        topic: &str,
        from: Place,
    ) -> Result<Option<Reader>, PulsarError> {
        let connection = self.connection(topic).await?;
        let mut subscriber = Subscriber::new(&self.cluster, &connection, topic).await?;
        subscriber.read_compacted = true;
        match Reader::open(&mut subscriber, id_or_earliest(from)).await {
            Err(_) if subscriber.is_history_unreadable => Ok(None),
            reader => reader.map(Some),
        }
    }

    async fn reader(&self, topic: &str, after: MessageId) -> Result<Reader, PulsarError> {
        let connection = self.connection(topic).await?;
        let mut subscriber = Subscriber::new(&self.cluster, &connection, topic).await?;
        let mut reader = Reader::open(&mut subscriber, after).await?;
        reader.correct_end(topic).await?;
        Ok(reader)
    }

    pub(super) async fn entrance(&self) -> Result<Arc<Connection>, PulsarError> {
        self.cluster.entrance(&self.cluster.service).await
    }

    pub(super) async fn connection(&self, topic: &str) -> Result<Arc<Connection>, PulsarError> {
        super::client::address::topic_parts(topic)?;
        self.cluster.owner(&self.entrance().await?, topic).await
    }

    /// The time between two polls of one topic.
    #[doc(hidden)]
    pub fn survey_interval(&self) -> Duration {
        let cursors = u32::try_from(Arc::strong_count(&self.open_cursors)).unwrap_or(u32::MAX);
        let limited = self.cluster.config.pace.spacing() * REQUESTS_PER_SURVEY;
        SURVEY_INTERVAL_MIN.max(SURVEY_INTERVAL_PER_CURSOR.max(limited) * cursors)
    }

    /// Fails if the cluster has another name, unless that is the remote's, which needs an alias.
    pub(super) async fn verify_name(&self, remote: Option<&str>) -> Result<(), CursorError> {
        if self.cluster.options.trust_name {
            return Ok(());
        }
        let ask = async || match self.admin().broker_settings().await.map_err(CursorError::from) {
            Ok(settings) => Ok(settings.text("clusterName").map(one_line)),
            Err(error @ CursorError::Unavailable(_)) => Err(error),
            Err(_) => Ok(None),
        };
        match self.own_name.get_or_try_init(ask).await?.as_deref() {
            Some(name) if name != &*self.name && Some(name) != remote => {
                Err(CursorError::Refused(format!(
                    "the source's cluster name is {name}, not {}; check its admin=URL and end its \
                     address with #{name}, or add {} to keep the other name in the copies",
                    self.name,
                    TextCause::WrongName
                )))
            }
            _ => Ok(()),
        }
    }

    fn count_filtered(&self, topic: &str, entry: Position) {
        metrics::counter!(FILTERED).increment(1);
        let total = self.filtered.fetch_add(1, Ordering::Relaxed) + 1;
        if total.is_power_of_two() {
            tracing::warn!(topic, %entry, total, "entries were not replicated: an entry filter withheld them");
        }
    }

    fn remember(&self, topic: &str, anchor: &str, stamp: Stamp) {
        self.anchors.lock().insert((topic.to_owned(), anchor.to_owned()), stamp);
    }

    fn no_such_topic(&self, topic: &str) -> CursorError {
        CursorError::NotFound(format!("there is no topic {topic} in cluster {}", self.name))
    }
}

#[async_trait]
impl SchemaSource for PulsarSource {
    async fn schema(&self, topic: &str, version: &[u8]) -> Result<Option<Schema>, SchemaError> {
        let version = Some(Bytes::copy_from_slice(version));
        let schema = async { schema_at(&*self.connection(topic).await?, topic, version).await };
        Box::pin(schema).await.map_err(|error| error.for_schemas_of(topic))
    }

    async fn latest_version(&self, topic: &str) -> Result<Option<u64>, SchemaError> {
        let latest = async { latest_version(&*self.connection(topic).await?, topic).await };
        Box::pin(latest).await.map_err(|error| error.for_schemas_of(topic))
    }

    async fn schema_of_entry(
        &self,
        topic: &str,
        at: Position,
    ) -> Result<Option<Schema>, SchemaError> {
        let found = Box::pin(self.first_entry(topic, Place::before(at)))
            .await
            .map_err(|error| error.for_schemas_of(topic))?;
        let frame = found.filter(|it| it.0 == at).and_then(|it| Frame::parse(it.1).ok());
        let version = frame.and_then(|it| Some(it.facts().ok()?.schema_version().to_vec()));
        match version.filter(|version| !version.is_empty()) {
            Some(version) => self.schema(topic, &version).await,
            None => Ok(None),
        }
    }

    fn deletes_versions(&self) -> bool {
        true
    }
}

impl fmt::Debug for PulsarSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PulsarSource").field("name", &self.name).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;

    use super::*;

    #[test]
    fn limited_admin_rate_lengthens_the_interval_between_polls() {
        let seconds = |admin_rate: u32, topics: usize| {
            let mut config = PulsarConfig::new("pulsar://west:6650");
            (config.admin_url, config.cluster) =
                (Some("http://west:8080".into()), Some("west".into()));
            let options =
                PulsarOptions { admin_rate: NonZeroU32::new(admin_rate), ..<_>::default() };
            let source = PulsarSource::new(config, options).unwrap();
            let _cursors = vec![source.open_cursors.clone(); topics - 1];
            source.survey_interval().as_secs()
        };
        assert_eq!([seconds(0, 60), seconds(20, 10), seconds(20, 60)], [5, 5, 24]);
    }
}
