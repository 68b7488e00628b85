//! An unmodified Apache Pulsar cluster, 4.0.4 or later, as a remote or as a [`source`].
//!
//! Entries arrive as Pulsar's own replicator would send them. An entry is confirmed when a broker
//! reports its stored position, or when it is read back from the topic. A broker's "duplicate"
//! response is never enough. The role needs the `produce` permission. Without `consume`, entries
//! can be stored twice after a lost connection.
//!
//! ```no_run
//! use std::sync::Arc;
//!
//! use georepl_cursor::{ManagedCursor, ManagedLedger, StartAt};
//! use georepl_replicator::pulsar::{PulsarConfig, PulsarRemote, Secret};
//! use georepl_replicator::{Replicator, ReplicatorConfig};
//!
//! # async fn replicate(orders: ManagedLedger) -> Result<(), Box<dyn std::error::Error>> {
//! let mut config = PulsarConfig::new("pulsar://pulsar.east.example:6650");
//! config.cluster = Some("east".into());
//! config.token = Some(Secret::File("/etc/georepl/token".into()));
//! let east = Arc::new(PulsarRemote::connect(config).await?);
//!
//! let cursor = ManagedCursor::open(&orders, "pulsar.repl.east", StartAt::Earliest).await?;
//! let config = ReplicatorConfig::new("west", "east", "persistent://public/default/orders");
//! let replicator = Replicator::builder(config).build(cursor, east).await?;
//! replicator.start();
//! replicator.drained().await?;
//! # Ok(())
//! # }
//! ```

#[doc(hidden)]
pub mod wire;

mod error;

mod address;
mod machine;
mod pool;

mod config;
mod http;
mod oauth2;
mod options;
mod recent;
mod settings;

mod admin;
mod connection;
mod consumer;
mod copies;
mod scalable;

mod cluster;
mod name;
mod schemas;

mod producer;
mod progress;
mod reader;
mod subscription;
mod trims;

mod check;
mod read_back;

mod keeping;
mod lane;
mod replaced;
mod session;

pub mod source;

pub mod failover;
#[doc(hidden)]
pub mod policies;

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use georepl_storage::Backoff;
use parking_lot::Mutex;
use tokio::sync::watch;

use self::admin::Admin;
#[doc(hidden)]
pub use self::admin::NOT_LOGGED_IN;
pub use self::check::{Aspect, Finding, Grade};
use self::cluster::{Cluster, partitions, shape};
pub use self::config::{PulsarConfig, Tls};
use self::connection::Connection;
pub use self::error::{PulsarError, Remedy};
#[doc(hidden)]
pub use self::keeping::Doomed;
use self::lane::Lane;
pub use self::machine::Order;
pub use self::oauth2::OAuth2;
pub use self::options::PulsarOptions;
use self::session::Session;
pub use self::source::PulsarSource;
use self::subscription::Subscriber;
#[doc(no_inline)]
pub use self::wire::Schema;
pub use self::wire::ServerError;
pub use crate::endpoint::Secret;
use crate::limits::Limits;
use crate::producer::{OpenedSession, Opening, RemoteProducer, SessionEvents};
#[doc(no_inline)]
pub use crate::schema::{SchemaError, SchemaSource};

// Public for the other crates, the tests and released programs, but not in the reference.
#[doc(hidden)]
pub use self::check::Needs;
#[doc(hidden)]
pub use self::reader::Reader;
#[doc(hidden)]
pub use self::source::PulsarCursor;
#[doc(hidden)]
pub use self::wire::MessageId;
#[doc(hidden)]
pub use crate::partition::partition_of;
#[doc(hidden)]
pub use crate::schema::EmbeddedSchemas;
use crate::session::{OpenError, SessionId, Source};

const OTHER_ADMIN: &str = "the admin API has the topic, and the brokers do not; check that admin=URL belongs to the same cluster";
const CREATION: Backoff =
    Backoff { first: Duration::from_millis(20), longest: Duration::from_secs(1) };
const CREATION_POLLS: usize = 8;
const PARTITION: &str = "-partition-";
const RESERVED_NAME: &str = "the admin API refuses a name that contains -partition-; rename the topic with --map, or let a client create it there automatically";

/// An Apache Pulsar cluster as a remote. One value serves all topics, over a limited number of
/// connections per broker.
///
/// All its calls are cancel-safe, and need a runtime with I/O and timers.
pub struct PulsarRemote {
    cluster: Arc<Cluster>,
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
        matches!(*self.cluster.config.admin_contact.lock(), settings::Contact::Failed(..))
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

    /// Why the clients of Pulsar 5 would not find the copies in this topic.
    #[doc(hidden)]
    pub async fn hiding(&self, topic: &str) -> Result<Option<String>, PulsarError> {
        let name = self.cluster.scalable.find(&self.cluster.config, topic).await?;
        Ok(name.map(|name| {
            format!(
                "the remote has the scalable topic {name}, whose consumers would not get the copies; \
                 delete it there, or choose another name with --map"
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
        let (admin, entrance) = (Admin::of(&self.cluster.config)?, self.entrance().await?);
        let _turn = self.cluster.preparing(topic).await;
        if partitions(&entrance, topic).await?.is_some() {
            return Ok(());
        }
        let reply = admin.create(topic, count).await?;
        // A broker that creates topics automatically gives a replicator a non-partitioned one.
        if (reply.is_denied() || topic.contains(PARTITION))
            && count == 0
            && !reply.status.is_success()
        {
            let (broker, prefix) =
                (self.broker(topic).await?, &self.cluster.options.replicator_prefix);
            match producer::try_replicator(&broker, prefix, topic).await {
                Err(error) if error.is_transient() => return Err(error),
                _ => {}
            }
        }
        let is_conflict = reply.status == hyper::StatusCode::CONFLICT;
        let Err(refused) = reply.ok() else { return Ok(()) };
        let refused = match refused {
            PulsarError::Unfit(why) if why.contains("artition") && topic.contains(PARTITION) => {
                PulsarError::Unfit(format!("cannot create {topic} at the remote: {RESERVED_NAME}"))
            }
            PulsarError::Unfit(why) if why.contains("already exists") => {
                PulsarError::Unfit(format!("cannot create {topic} at the remote: {OTHER_ADMIN}"))
            }
            PulsarError::Unfit(why) if why.contains("maximum number of topics") => {
                PulsarError::Unfit(format!(
                    "cannot create {topic} at the remote: {why}; raise maxTopicsPerNamespace"
                ))
            }
            PulsarError::Unfit(why) => PulsarError::Unfit(format!(
                "cannot create {topic} at the remote: {why}; its namespace must exist there, and the role must be allowed to produce and to create topics"
            )),
            other => other,
        };
        // Another process may be creating it.
        for delay in CREATION.delays().take(if is_conflict { CREATION_POLLS } else { 0 }) {
            if partitions(&entrance, topic).await?.is_some() {
                break;
            }
            tokio::time::sleep(delay).await;
        }
        partitions(&entrance, topic).await?.map(drop).ok_or(refused)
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
        let admin = Admin::of(&self.cluster.config)?;
        let is_short = async || {
            let now = self.partitions(topic).await?;
            Ok::<_, PulsarError>(now.is_some_and(|now| (1..count).contains(&now)))
        };
        let _turn = self.cluster.preparing(topic).await;
        if !is_short().await? {
            return Ok(());
        }
        match admin.grow(topic, count).await {
            // Another partition's replication may have been faster.
            Err(refused) if is_short().await? => Err(refused),
            _ => Ok(()),
        }
    }

    /// What would fail if these topics were replicated. It sends no message, and creates no topic and no schema.
    #[doc(hidden)]
    pub async fn check(&self, topics: &[Needs]) -> Vec<Finding> {
        check::run(&self.cluster, topics).await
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

    async fn entrance(&self) -> Result<Arc<Connection>, PulsarError> {
        self.cluster.entrance(&self.cluster.service).await
    }

    async fn broker(&self, topic: &str) -> Result<Arc<Connection>, PulsarError> {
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
