//! An unmodified Pulsar cluster as the source of a replication.
//!
//! Each topic or partition has two subscriptions per remote:
//!
//! - The *anchor* is durable and exclusive. It retains the backlog, elects one owner among several
//!   processes, and stores the position.
//! - The *reader* is non-durable and delivers the entries. A rewind opens a new one, because
//!   Pulsar's redelivery can skip entries.
//!
//! TTL, backlog eviction and administrators move both without notice. The [`Machine`] finds that out.

mod error;
mod ledgers;
mod machine;
mod prefetch;
mod queue;
mod record;

mod anchor;
mod rest;

mod check;
mod cursor;
mod inspect;
mod session;

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use georepl_cursor::{Place, Position};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use self::anchor::Anchor;
pub use self::anchor::Begin;
pub use self::check::Checked;
pub use self::cursor::PulsarCursor;
pub use self::error::CursorError;
pub use self::inspect::{AnchorState, TopicState};
pub use self::ledgers::Ledgers;
pub(super) use self::ledgers::ORIGIN;
pub use self::machine::{Gap, GapKind, Machine, Question, Step, Survey};
use self::record::Stamp;
pub(super) use self::rest::{Internals, id_before, parse_place, place_after, subscription};
use self::session::{Session, without_broker_metadata};
use super::cluster::{Cluster, partitions};
use super::config::PulsarConfig;
use super::connection::Connection;
use super::error::PulsarError;
use super::options::PulsarOptions;
use super::producer::schema_at;
use super::reader::Reader;
use super::subscription::Subscriber;
use super::wire::MessageId;
use crate::schema::{Schema, SchemaError, SchemaSource};
use crate::verify::{Item, Scan, Stored};

const CONCURRENT_REQUESTS: usize = 16;
const SURVEY_INTERVAL_MIN: Duration = Duration::from_secs(5);
/// Limits the surveys of all topics together to about 50 per second.
const SURVEY_INTERVAL_PER_CURSOR: Duration = Duration::from_millis(20);

/// A Pulsar cluster to replicate from. One value serves all its topics.
pub struct PulsarSource {
    pub(super) cluster: Arc<Cluster>,
    name: Arc<str>,
    requests: Semaphore,
    /// One permit per byte.
    prefetch: Arc<Semaphore>,
    /// Each open cursor holds a clone.
    open_cursors: Arc<()>,
    /// The last position that this process had in each anchor.
    anchors: Mutex<HashMap<AnchorKey, Stamp>>,
}

/// The topic and the subscription.
type AnchorKey = (String, String);

/// How [`PulsarSource::open`] opens a cursor. Start from the default and assign fields.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct CursorOptions {
    /// Where a new anchor starts.
    pub start: Begin,
    /// Disconnects the anchor's owner instead of standing by.
    pub evict: bool,
}

fn gaps_found(is_certain: bool) -> metrics::Counter {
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
        let (Some(name), Some(_)) = (config.cluster.clone(), &config.admin_url) else {
            return Err(PulsarError::Config(
                "a Pulsar source needs its admin API and its cluster name, as in \
                 pulsar://host:6650?admin=http://host:8080#west"
                    .into(),
            ));
        };
        Ok(Arc::new(Self {
            cluster: Arc::new(Cluster::new(config, options)?),
            name,
            requests: Semaphore::new(CONCURRENT_REQUESTS),
            prefetch: Arc::new(Semaphore::new(prefetch::POOL_BYTES)),
            open_cursors: Arc::default(),
            anchors: Mutex::default(),
        }))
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
    /// needed. It never creates the topic.
    ///
    /// # Errors
    /// [`CursorError::Standby`] while another process owns the anchor, or another [`CursorError`].
    pub async fn open(
        self: &Arc<Self>,
        topic: &str,
        remote: &str,
        options: &CursorOptions,
    ) -> Result<Arc<PulsarCursor>, CursorError> {
        let key = (topic.to_owned(), self.anchor_name(remote));
        let remembered = self.anchors.lock().get(&key).copied();
        let open = async {
            let (anchor, erased) =
                Anchor::connect(self.clone(), topic, remote, options.evict).await?;
            let loaded = anchor.load(&options.start, remembered, erased).await?;
            Session::open(anchor, loaded).await
        };
        Ok(PulsarCursor::spawn(Box::pin(open).await?))
    }

    /// Deletes a remote's anchor, so that Pulsar can delete its backlog.
    ///
    /// # Errors
    /// [`CursorError`], also while a process is connected to it.
    pub async fn remove(&self, topic: &str, remote: &str) -> Result<(), CursorError> {
        let name = self.anchor_name(remote);
        self.unsubscribe(topic, &name).await?;
        self.anchors.lock().remove(&(topic.to_owned(), name));
        Ok(())
    }

    /// The tenants. It needs a superuser.
    ///
    /// # Errors
    /// [`CursorError`].
    pub async fn tenants(&self) -> Result<Vec<String>, CursorError> {
        self.names("tenants").await
    }

    /// A tenant's namespaces, as `tenant/namespace`. It needs an administrator of the tenant.
    ///
    /// # Errors
    /// [`CursorError`].
    pub async fn namespaces(&self, tenant: &str) -> Result<Vec<String>, CursorError> {
        let mut namespaces = self.names(&format!("namespaces/{tenant}")).await?;
        namespaces.retain(|namespace| namespace != "pulsar/system");
        Ok(namespaces)
    }

    /// The persistent topics and partitions of `tenant/namespace`, without system topics.
    ///
    /// # Errors
    /// [`CursorError`].
    pub async fn topics(&self, namespace: &str) -> Result<Vec<String>, CursorError> {
        let mut topics =
            self.names(&format!("namespaces/{namespace}/topics?mode=PERSISTENT")).await?;
        topics.retain(|topic| !is_system_topic(topic));
        Ok(topics)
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
    pub async fn scan(&self, topic: &str) -> Result<(Scan<Stored>, Option<Position>), PulsarError> {
        let reader = self.reader(topic, MessageId::NONE).await?;
        let end = place_after(reader.end()).entry_before();
        let strip = |item| match item {
            Item::Entry((position, entry)) => {
                Item::Entry((position, without_broker_metadata(entry)))
            }
            item => item,
        };
        let scan = reader.into_scan();
        Ok((scan.map_ok(move |batch| batch.into_iter().map(strip).collect()).boxed(), end))
    }

    /// The first deliverable entry after `place`.
    async fn first_entry(
        &self,
        topic: &str,
        place: Place,
    ) -> Result<Option<(Position, Bytes)>, PulsarError> {
        let first = self.reader(topic, id_before(place)).await?.read().await?.into_iter().next();
        Ok(first.and_then(|(id, entry)| {
            Some((place_after(id).entry_before()?, without_broker_metadata(entry)))
        }))
    }

    async fn reader(&self, topic: &str, after: MessageId) -> Result<Reader, PulsarError> {
        let connection = self.connection(topic).await?;
        Reader::open(&mut Subscriber::new(&self.cluster, &connection, topic).await?, after).await
    }

    async fn entrance(&self) -> Result<Arc<Connection>, PulsarError> {
        self.cluster.entrance(&self.cluster.service).await
    }

    async fn connection(&self, topic: &str) -> Result<Arc<Connection>, PulsarError> {
        super::address::topic_parts(topic)?;
        self.cluster.owner(&self.entrance().await?, topic).await
    }

    /// The time between two polls of one topic.
    pub fn survey_interval(&self) -> Duration {
        let cursors = u32::try_from(Arc::strong_count(&self.open_cursors)).unwrap_or(u32::MAX);
        SURVEY_INTERVAL_MIN.max(SURVEY_INTERVAL_PER_CURSOR * cursors)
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
        let failed =
            |error: PulsarError| SchemaError { topic: topic.into(), reason: error.to_string() };
        Box::pin(schema).await.map_err(failed)
    }
}

impl fmt::Debug for PulsarSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PulsarSource").field("name", &self.name).finish_non_exhaustive()
    }
}

fn is_system_topic(topic: &str) -> bool {
    let own = crate::partition::root(topic).rsplit('/').next().unwrap_or_default();
    own == "__change_events"
        || own.starts_with("__transaction_")
        || own.ends_with("__transaction_pending_ack")
}
