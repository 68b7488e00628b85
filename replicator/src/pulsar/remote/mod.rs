//! A Pulsar cluster as a remote: its topics, sessions, schemas and read-back.

mod copies;
mod lane;
mod machine;
pub(super) mod name;
pub(super) mod producer;
pub(super) mod progress;
pub(super) mod read_back;
pub(super) mod schemas;
mod session;

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use georepl_storage::Backoff;
use parking_lot::Mutex;
use tokio::sync::watch;

use self::lane::Lane;
use self::session::Session;
use super::client::admin::AdminError;
use super::client::broker_text::Phrase;
use super::client::cluster::{Cluster, partitions, shape};
use super::client::config::PulsarConfig;
use super::client::connection::Connection;
use super::client::error::PulsarError;
use super::client::options::PulsarOptions;
use super::read::reader::Reader;
use super::read::subscription::Subscriber;
use super::wire::MessageId;
use crate::limits::Limits;
use crate::partition::root;
use crate::producer::{OpenedSession, Opening, RemoteProducer, SessionEvents};
use crate::session::{OpenError, SessionId, Source};

pub(super) const OTHER_ADMIN: &str = "the admin API has the topic, and the brokers do not; check that admin=URL belongs to the same cluster";
const CREATION: Backoff =
    Backoff { first: Duration::from_millis(20), longest: Duration::from_secs(1) };
const CREATION_POLLS: usize = 8;
pub(super) const PARTITION: &str = "-partition-";
pub(super) const RESERVED_NAME: &str = "the admin API refuses a name that contains -partition-; rename the topic with --map, or let a client create it there automatically";

/// An Apache Pulsar cluster as a remote. One value serves all topics, over a limited number of
/// connections per broker.
///
/// All its calls are cancel-safe, and need a runtime with I/O and timers.
pub struct PulsarRemote {
    pub(super) cluster: Arc<Cluster>,
    /// One for each topic that was ever replicated.
    sources: Mutex<HashMap<Source, Sessions>>,
    /// By topic, from a scan of its copies until its differences are asked for.
    scanned_schemas: Mutex<HashMap<Arc<str>, copies::SchemaVersions>>,
}

struct Sessions {
    newest: SessionId,
    /// Every session that is open or being opened listens, and ends when it is told.
    supersede: watch::Sender<()>,
    lane: Arc<tokio::sync::Mutex<Lane>>,
}

impl PulsarRemote {
    /// Connects and authenticates. Further connections are opened on demand.
    ///
    /// # Errors
    /// [`PulsarError`].
    pub async fn connect(config: PulsarConfig) -> Result<Self, PulsarError> {
        let remote = Self::new(config)?;
        remote.log_in().await?;
        Ok(remote)
    }

    /// As [`connect`](Self::connect), but connects on first use. Use it to start while the cluster
    /// is down; the replicators report the outage and retry.
    ///
    /// # Errors
    /// [`PulsarError::Config`].
    pub fn new(config: PulsarConfig) -> Result<Self, PulsarError> {
        Self::with_options(config, PulsarOptions::default())
    }

    /// As [`PulsarRemote::new`], with further settings.
    ///
    /// # Errors
    /// [`PulsarError::Config`].
    pub fn with_options(config: PulsarConfig, options: PulsarOptions) -> Result<Self, PulsarError> {
        let (sources, scanned_schemas) = Default::default();
        Ok(Self { cluster: Arc::new(Cluster::new(config, options)?), sources, scanned_schemas })
    }

    /// Connects and logs in now, instead of on first use.
    ///
    /// # Errors
    /// [`PulsarError`].
    pub async fn log_in(&self) -> Result<(), PulsarError> {
        self.entrance().await.map(drop)
    }

    /// Whether the configuration has the admin API's URL.
    #[doc(hidden)]
    pub fn has_admin(&self) -> bool {
        self.cluster.config.admin_url.is_some()
    }

    /// Whether requests to the admin API have failed, and none has had a response.
    #[doc(hidden)]
    pub fn admin_has_only_failed(&self) -> bool {
        self.cluster.admin().has_only_failed()
    }

    /// Looks a topic up without creating it. Returns whether it exists.
    ///
    /// # Errors
    /// [`PulsarError`], also if its namespace is missing or its partitions do not fit its name.
    pub async fn look_up(&self, topic: &str) -> Result<bool, PulsarError> {
        let entrance = self.entrance().await?;
        let exists = shape(&entrance, topic).await?.is_some();
        self.cluster.owner(&entrance, topic).await.map(|_| exists)
    }

    /// Creates a topic, or one of so many partitions, that a broker has deleted as inactive.
    #[doc(hidden)]
    pub async fn revive(&self, topic: &str, partitions: u32) -> Result<(), PulsarError> {
        self.create_topic(root(topic), partitions).await?;
        let prefix = &self.cluster.options.replicator_prefix;
        producer::try_replicator(&self.broker(topic).await?, prefix, topic).await.map(drop)
    }

    /// Why the clients of Pulsar 5 would not find the copies in this topic.
    #[doc(hidden)]
    pub async fn hiding(&self, topic: &str) -> Result<Option<String>, PulsarError> {
        let name = self.cluster.admin().scalable_namesake(topic).await?;
        Ok(name.map(|name| {
            format!(
                "the remote has the scalable topic {name}, whose consumers would not get the copies; \
                 choose another name with --map, or delete it there if it is empty"
            )
        }))
    }

    /// The cause of the topic's latest incomplete read-back, if there was one. Entries may then have arrived twice.
    pub fn read_back_problem(&self, topic: &str) -> Option<String> {
        self.cluster.read_back_problems.lock().get(topic).cloned()
    }

    /// The default limits of a replicator, with timeouts that are longer than this remote's own.
    pub fn limits(&self) -> Limits {
        let PulsarConfig { request_timeout, read_back_timeout, .. } = **self.cluster.config;
        let [open_timeout, receipt_timeout] =
            [request_timeout, read_back_timeout].map(|span| span.saturating_mul(2));
        Limits { open_timeout, receipt_timeout, ..Limits::default() }
    }

    /// The cluster's name. Unless it is configured, the client finds it once by creating a producer
    /// on `topic`. The broker may create the topic for that.
    ///
    /// # Errors
    /// [`PulsarError`].
    pub async fn name(&self, topic: &str) -> Result<Arc<str>, PulsarError> {
        let Cluster { config, own_name, .. } = &*self.cluster;
        if let Some(name) = config.cluster.as_ref().or_else(|| own_name.get()) {
            return Ok(name.clone());
        }
        let name =
            Box::pin(async { producer::probe(&self.broker(topic).await?, topic).await }).await?;
        Ok(own_name.get_or_init(|| name).clone())
    }

    /// Creates a topic with `count` partitions through the admin API, or a non-partitioned one for
    /// 0. An existing topic is left as it is, whatever its partition count.
    ///
    /// # Errors
    /// [`PulsarError`].
    pub async fn create_topic(&self, topic: &str, count: u32) -> Result<(), PulsarError> {
        let admin = self.cluster.admin().required()?;
        let entrance = self.entrance().await?;
        let _turn = self.cluster.preparing(topic).await;
        if partitions(&entrance, topic).await?.is_some() {
            return Ok(());
        }
        let refused = match admin.create(topic, count).await {
            Err(error @ AdminError::Rejected(_)) => error,
            created => return Ok(created?),
        };
        // A broker that creates topics automatically gives a replicator a non-partitioned one.
        if count == 0 && (refused.is_denial() || topic.contains(PARTITION)) {
            let (broker, prefix) =
                (self.broker(topic).await?, &self.cluster.options.replicator_prefix);
            match producer::try_replicator(&broker, prefix, topic).await {
                Err(error) if error.is_transient() => return Err(error),
                _ => {}
            }
        }
        let is_conflict = refused.has_status(hyper::StatusCode::CONFLICT);
        // Another process may be creating it.
        for delay in CREATION.delays().take(if is_conflict { CREATION_POLLS } else { 0 }) {
            if partitions(&entrance, topic).await?.is_some() {
                break;
            }
            tokio::time::sleep(delay).await;
        }
        partitions(&entrance, topic).await?.map(drop).ok_or_else(|| not_created(topic, refused))
    }

    /// A topic's partition count, or 0 if it is not partitioned. `None` if it does not exist.
    ///
    /// # Errors
    /// [`PulsarError`].
    pub async fn partitions(&self, topic: &str) -> Result<Option<u32>, PulsarError> {
        partitions(&*self.entrance().await?, topic).await
    }

    /// Raises the partition count of a partitioned topic to `count`, through the admin API.
    ///
    /// # Errors
    /// [`PulsarError`].
    pub async fn grow_topic(&self, topic: &str, count: u32) -> Result<(), PulsarError> {
        let admin = self.cluster.admin().required()?;
        let is_short = async || {
            let now = self.partitions(topic).await?;
            Ok::<_, PulsarError>(now.is_some_and(|now| (1..count).contains(&now)))
        };
        // The partitions of a topic that is large enough do not wait for each other.
        if !is_short().await? {
            return Ok(());
        }
        let _turn = self.cluster.preparing(topic).await;
        if !is_short().await? {
            return Ok(());
        }
        match admin.grow(topic, count).await {
            // Another partition's replication may have been faster.
            Err(refused) if is_short().await? => Err(refused.into()),
            _ => Ok(()),
        }
    }

    /// Reads a topic from its beginning.
    ///
    /// # Errors
    /// [`PulsarError`].
    #[doc(hidden)]
    pub async fn reader(&self, topic: &str) -> Result<Reader, PulsarError> {
        let broker = self.broker(topic).await?;
        Reader::open(&mut Subscriber::new(&self.cluster, &broker, topic).await?, MessageId::NONE)
            .await
    }

    pub(super) async fn entrance(&self) -> Result<Arc<Connection>, PulsarError> {
        self.cluster.entrance(&self.cluster.service).await
    }

    pub(super) async fn broker(&self, topic: &str) -> Result<Arc<Connection>, PulsarError> {
        self.cluster.broker(&self.cluster.service, topic).await
    }

    /// Ends the older sessions of a source, and returns what they will leave.
    fn supersede(
        &self,
        opening: &Opening,
    ) -> Result<(Arc<tokio::sync::Mutex<Lane>>, watch::Receiver<()>), OpenError> {
        let mut sources = self.sources.lock();
        let sessions = sources.entry(opening.source.clone()).or_insert_with(|| Sessions {
            newest: opening.session,
            supersede: watch::Sender::new(()),
            lane: Arc::new(Lane::new(&self.cluster, opening.clone()).into()),
        });
        if opening.session < sessions.newest {
            return Err(OpenError::LaterOwner { asked: opening.session, newest: sessions.newest });
        }
        sessions.newest = opening.session;
        sessions.supersede.send_replace(());
        Ok((sessions.lane.clone(), sessions.supersede.subscribe()))
    }
}

fn not_created(topic: &str, error: AdminError) -> PulsarError {
    if error.is_transient() {
        return error.into();
    }
    let cause = if error.says(Phrase::Partition) && topic.contains(PARTITION) {
        RESERVED_NAME.to_owned()
    } else if error.says(Phrase::AlreadyExists) {
        OTHER_ADMIN.to_owned()
    } else if error.says(Phrase::TopicLimit) {
        format!("{error}; raise maxTopicsPerNamespace")
    } else {
        format!(
            "{error}; its namespace must exist there, and the role must be allowed to produce and \
             to create topics"
        )
    };
    PulsarError::Unfit(format!("cannot create {topic} at the remote: {cause}"))
}

#[async_trait]
impl RemoteProducer for PulsarRemote {
    async fn open(
        &self,
        opening: Opening,
        events: SessionEvents,
    ) -> Result<OpenedSession, OpenError> {
        let (lane, superseded) = self.supersede(&opening)?;
        let mut lane = lane.lock_owned().await;
        if let Some(why) = lane.fatal.take() {
            return Err(OpenError::Terminated(why));
        }
        let _turn = progress::behind_topics(&events, self.cluster.openings.acquire()).await;
        let name = self.name(&opening.source.topic).await?;
        lane.hand_to(&self.cluster, opening);
        Ok(Session::open(self.cluster.clone(), &name, lane, superseded, events).await?)
    }

    fn keeps_watermark(&self) -> bool {
        false
    }
}

impl fmt::Debug for PulsarRemote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PulsarRemote")
            .field("config", &**self.cluster.config)
            .finish_non_exhaustive()
    }
}
