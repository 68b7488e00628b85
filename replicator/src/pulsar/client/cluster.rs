//! The connections to a cluster, and topic lookup. Lookups never share a connection with entries.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::{OnceCell, Semaphore};

use super::address::{Address, BROKER, topic_parts};
use super::admin::Admin;
use super::config::PulsarConfig;
use super::connection::{Connection, Route};
use super::error::PulsarError;
use super::options::PulsarOptions;
use super::pool::Pool;
use super::settings::Settings;
use crate::partition::{partition_of, root};
use crate::pulsar::wire::{self, LookupKind, Packets, ServerError};

pub(crate) struct Cluster {
    pub(crate) config: Arc<Settings>,
    pub(crate) options: PulsarOptions,
    /// Why the latest incomplete read-back of each topic was incomplete.
    pub(crate) read_back_problems: Mutex<HashMap<Arc<str>, String>>,
    pub(crate) service: Vec<Address>,
    /// What the cluster has said that it is called.
    pub(crate) own_name: OnceLock<Arc<str>>,
    /// Set once the admin API has shown one of our readers, or cannot be asked about one.
    pub(crate) admin_verified: OnceCell<()>,
    /// Thousands of topics come back at once after an outage; a broker that is asked for all would answer none in time.
    pub(crate) openings: Semaphore,
    pub(crate) read_backs: Semaphore,
    /// The scans of subscription syncs. They can be long, so they must not hold up a read-back.
    pub(crate) scans: Semaphore,
    pub(crate) policy_requests: Semaphore,
    /// Striped by topic. Its partitions create it, and register its schemas, one at a time.
    preparations: [tokio::sync::Mutex<()>; 32],
    /// Which host of a service is tried first.
    turn: AtomicUsize,
    connections: Mutex<HashMap<(Route, Purpose), Attempt>>,
    pools: Mutex<HashMap<Route, Pool>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Purpose {
    Lookups,
    /// By slot in the broker's [`Pool`].
    Entries(usize),
}

/// All who ask while a connection is being made share it, or its failure.
type Attempt = Arc<OnceCell<Result<Arc<Connection>, PulsarError>>>;

impl Cluster {
    pub(crate) fn new(config: PulsarConfig, options: PulsarOptions) -> Result<Self, PulsarError> {
        config.validate()?;
        options.validate()?;
        let service = BROKER.read(&config.service_url)?;
        let (own_name, turn, connections) = Default::default();
        let [openings, read_backs] = [OPENINGS_MAX, READ_BACKS_MAX].map(Semaphore::new);
        Ok(Self {
            config: Arc::new(Settings::new(config, &options)?),
            options,
            read_back_problems: Mutex::default(),
            pools: Mutex::default(),
            service,
            own_name,
            admin_verified: OnceCell::new(),
            openings,
            read_backs,
            scans: Semaphore::new(READ_BACKS_MAX),
            policy_requests: Semaphore::new(POLICY_REQUESTS_MAX),
            preparations: Default::default(),
            turn,
            connections,
        })
    }

    pub(crate) fn admin(&self) -> Admin<'_> {
        Admin::of(&self.config)
    }

    /// For the requests that each of many topics makes.
    pub(crate) fn limited_admin(&self) -> Admin<'_> {
        self.admin().limited_by(&self.openings)
    }

    /// The connection for the producers and readers of `topic`.
    pub(crate) async fn topic_connection(
        &self,
        route: Route,
        topic: &str,
    ) -> Result<Arc<Connection>, PulsarError> {
        let new = || Pool::new(self.options.connections);
        let slot = self.pools.lock().entry(route.clone()).or_insert_with(new).slot(topic);
        self.connection(route, Purpose::Entries(slot)).await
    }

    pub(crate) async fn preparing(&self, topic: &str) -> tokio::sync::MutexGuard<'_, ()> {
        let stripe = crc32c::crc32c(root(topic).as_bytes()) as usize % self.preparations.len();
        self.preparations[stripe].lock().await
    }

    /// See [`Pool::isolate`].
    pub(crate) fn isolate(&self, route: &Route, topic: &str) -> bool {
        self.pools.lock().get_mut(route).is_some_and(|pool| pool.isolate(topic))
    }

    fn connection(
        &self,
        route: Route,
        purpose: Purpose,
    ) -> BoxFuture<'_, Result<Arc<Connection>, PulsarError>> {
        Box::pin(async move {
            let attempt = {
                let mut connections = self.connections.lock();
                connections.retain(|_, attempt| match attempt.get() {
                    Some(made) => made.as_ref().is_ok_and(|connection| connection.is_open()),
                    None => Arc::strong_count(attempt) > 1,
                });
                connections.entry((route.clone(), purpose)).or_default().clone()
            };
            let open = async || Connection::open(self.config.clone(), route).await.map(Arc::new);
            attempt.get_or_init(open).await.clone()
        })
    }

    /// A connection to the first host of `service` that lets one be made.
    pub(crate) async fn entrance(
        &self,
        service: &[Address],
    ) -> Result<Arc<Connection>, PulsarError> {
        let first = self.turn.load(Ordering::Relaxed);
        let mut turn = first;
        loop {
            let address = service[turn % service.len()].clone();
            let made = self.connection(Route { address, behind: None }, Purpose::Lookups).await;
            turn += 1;
            if made.is_ok() || turn == first + service.len() {
                return made;
            }
            // Kept at once: whoever asks may not have the patience for another silent host.
            self.turn.store(turn, Ordering::Relaxed);
        }
    }

    /// A connection to the broker that has `topic`, if the topic has the right shape there.
    pub(crate) async fn broker(
        &self,
        service: &[Address],
        topic: &str,
    ) -> Result<Arc<Connection>, PulsarError> {
        let entrance = self.entrance(service).await?;
        shape(&entrance, topic).await?;
        self.owner(&entrance, topic).await
    }

    /// Follows the answers to lookups.
    pub(crate) async fn owner(
        &self,
        entrance: &Arc<Connection>,
        topic: &str,
    ) -> Result<Arc<Connection>, PulsarError> {
        let (mut asked, mut authoritative) = (entrance.clone(), Some(false));
        let door = &entrance.route().address;
        for _ in 0..REDIRECTS_MAX {
            let lookup = |request_id| {
                let lookup = wire::Lookup { topic: topic.into(), request_id, authoritative };
                Packets::lookup(&lookup, self.options.listener.as_ref())
            };
            let found: wire::LookupResponse = asked.request(lookup).await?.0;
            let _ = asked.is_proxy.set(found.proxy_through_service_url());
            let urls = [&found.broker_service_url, &found.broker_service_url_tls];
            let broker = self.named(urls)?.swap_remove(0);
            let route = if found.proxy_through_service_url() {
                Route { address: door.clone(), behind: Some(broker) }
            } else {
                Route { address: broker, behind: None }
            };
            if found.response() == LookupKind::Connect as i32 {
                return self.topic_connection(route, topic).await;
            }
            asked = self.connection(route, Purpose::Lookups).await?;
            authoritative = found.authoritative;
        }
        Err(PulsarError::link(
            door,
            format!("lookup of {topic} failed after {REDIRECTS_MAX} redirects"),
        ))
    }

    /// The hosts that a broker names, of its URLs without TLS and with it. Nobody talks this client out of TLS.
    pub(crate) fn named(&self, urls: [&Option<String>; 2]) -> Result<Vec<Address>, PulsarError> {
        let tls = self.service[0].tls;
        let url = urls[usize::from(tls)].as_ref().ok_or_else(|| {
            let kind = if tls { "with" } else { "without" };
            PulsarError::Unfit(format!("the lookup returned no broker URL {kind} TLS; check the brokers' advertised listeners"))
        })?;
        Ok(BROKER.read(url)?.into_iter().map(|host| Address { tls, ..host }).collect())
    }
}

/// The partitions of a topic, 0 if it is not partitioned; none if it is not there. Asking does not create it.
///
/// A proxy forgets that flag if it first has to connect to a broker. Behind one, the admin API is asked, or a lookup makes
/// that connection. A broker before 3.0.6 ignores the flag, so its admin API is asked too.
pub(crate) async fn partitions(at: &Connection, topic: &str) -> Result<Option<u32>, PulsarError> {
    let admin = Admin::of(at.config());
    if at.is_proxy.get().is_none_or(|is_proxy| *is_proxy && !admin.is_configured()) {
        let lookup = |request_id| wire::Lookup {
            topic: topic.into(),
            request_id,
            authoritative: Some(false),
        };
        match at.ask::<_, wire::LookupResponse>(lookup).await {
            Ok(found) => drop(at.is_proxy.set(found.proxy_through_service_url())),
            Err(error @ PulsarError::Link { .. }) => return Err(error),
            Err(_) => {}
        }
    }
    if admin.is_configured() && (at.is_proxy.get() == Some(&true) || !at.reports_missing_topics) {
        return Ok(admin.partitions(topic).await?);
    }
    let request = |request_id| wire::PartitionedMetadata {
        topic: topic.into(),
        request_id,
        metadata_auto_creation_enabled: Some(false),
    };
    match at.ask::<_, wire::PartitionedMetadataResponse>(request).await {
        Ok(answer) => Ok(Some(answer.partitions())),
        Err(error) if error.is(ServerError::TopicNotFound) => Ok(None),
        Err(error) => Err(error),
    }
}

/// As [`partitions`], of the topic that `topic` is or is a partition of; fails if its consumers would not see what is sent.
pub(crate) async fn shape(at: &Connection, topic: &str) -> Result<Option<u32>, PulsarError> {
    const REPLACE: &str = "a client may have created it there; choose another name with --map, or \
        recreate it like the source's if it has no messages";
    topic_parts(topic)?;
    let partition = partition_of(topic);
    let there = partitions(at, root(topic)).await?;
    Err(PulsarError::Unfit(match (partition, there) {
        (None, None | Some(0)) => return Ok(there),
        (Some((_, index)), Some(count)) if index < count => return Ok(there),
        (None, Some(count)) => format!(
            "{topic} has {count} partitions at the remote, but is non-partitioned at the source; {REPLACE}"
        ),
        (Some((root, _)), None) => {
            format!(
                "{root} does not exist at the remote; create it with the same number of partitions as at the source"
            )
        }
        (Some((root, _)), Some(0)) => format!(
            "{root} is non-partitioned at the remote, but has partitions at the source; {REPLACE}"
        ),
        (Some((root, index)), Some(count)) => format!(
            "{root} has {count} partitions at the remote, so partition {index} does not exist; raise the count to match the source"
        ),
    }))
}

const OPENINGS_MAX: usize = 32;
const POLICY_REQUESTS_MAX: usize = 8;
/// Each may hold some 60 MB.
const READ_BACKS_MAX: usize = 16;
/// As many as Pulsar's own clients follow.
const REDIRECTS_MAX: usize = 20;
