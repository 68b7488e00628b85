//! The sending side.

mod config;
mod connection;
mod session;
mod watermarks;

use std::collections::HashMap;
use std::fmt;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use futures::future::{BoxFuture, Shared, join_all};
use futures::{FutureExt, StreamExt, stream};
use georepl_storage::net::{LastUsable, TlsClient};
use parking_lot::Mutex;

pub use self::config::PeerConfig;
use self::connection::Connection;
use super::error::PeerError;
use super::stream::Reader;
use super::wire::{Message, RESPONSE_BYTES_MAX};
use crate::endpoint::{Address, printable};
use crate::failback::received::Received;
use crate::limits::Limits;
use crate::producer::watermarks::{Fallback, read_watermark};
use crate::producer::{OpenedSession, Opening, RemoteProducer, SessionEvents, Watermarks};
use crate::session::{OpenError, SessionId, Source};
use crate::verify::{Copied, CopyReader, Item, Scan, VerifyError, decode_copies};

/// A region behind a [`PeerListener`](super::PeerListener). Clones share their connections.
///
/// It connects on first use, and again after a failure. All calls are cancel-safe.
#[derive(Clone)]
pub struct PeerRemote(Arc<Client>);

struct Client {
    config: Arc<PeerConfig>,
    tls: Arc<LastUsable<TlsClient>>,
    hosts: Vec<Address>,
    /// The index of the host that succeeded last. It is tried first.
    preferred: AtomicUsize,
    name: OnceLock<Arc<str>>,
    connections: Mutex<HashMap<Slot, Dial>>,
}

/// The source cluster, the host's index and the connection's number.
type Slot = (Arc<str>, usize, u32);
/// One attempt to connect. All sessions that wait for it share its result.
type Dial = Shared<BoxFuture<'static, Result<Arc<Connection>, PeerError>>>;

impl PeerRemote {
    /// Checks the settings and the certificate files. Does not connect.
    ///
    /// # Errors
    /// [`PeerError::Config`].
    pub fn new(config: PeerConfig) -> Result<Self, PeerError> {
        let hosts = config.hosts()?;
        let tls = config.tls.as_ref().map(|tls| tls.client(config.server_name.as_deref()));
        Ok(Self(Arc::new(Client {
            name: config.cluster.clone().map(OnceLock::from).unwrap_or_default(),
            tls: Arc::new(LastUsable::new("certificates", tls.transpose()?)),
            config: Arc::new(config),
            hosts,
            preferred: AtomicUsize::new(0),
            connections: Mutex::default(),
        })))
    }

    /// Connects as the cluster `local`, and returns the remote region's name.
    ///
    /// # Errors
    /// [`PeerError`], if no host accepts the connection.
    pub async fn name(&self, local: &str) -> Result<Arc<str>, PeerError> {
        let source = Source { cluster: local.into(), topic: "".into() };
        self.on_any_host(&source, |connection| async move { Ok(connection.cluster.clone()) }).await
    }

    /// The default limits of a replicator, with an open timeout that lets it try every host.
    pub fn limits(&self) -> Limits {
        let attempts = u32::try_from(self.0.hosts.len() + 1).unwrap_or(u32::MAX);
        let (all_hosts, default) =
            (self.0.config.request_timeout.saturating_mul(attempts), Limits::default());
        Limits { open_timeout: all_hosts.max(default.open_timeout), ..default }
    }

    /// Tries each host until `request` succeeds. The error has the reason of every host.
    async fn on_any_host<T, F: Future<Output = Result<T, PeerError>>>(
        &self,
        source: &Source,
        mut request: impl FnMut(Arc<Connection>) -> F,
    ) -> Result<T, PeerError> {
        let Client { hosts, preferred, .. } = &*self.0;
        let (first, mut errors) = (preferred.load(Ordering::Relaxed), Vec::new());
        for host in (first..hosts.len()).chain(0..first) {
            let result = match self.connection(source, host).await {
                Ok(connection) => request(connection).await,
                Err(error) => Err(error),
            };
            match result {
                Ok(value) => {
                    preferred.store(host, Ordering::Relaxed);
                    return Ok(value);
                }
                Err(error) => errors.push(error.at(&hosts[host])),
            }
        }
        Err(PeerError::of_all(&errors))
    }

    /// A connection to each host that accepts one. It fails if none does.
    async fn reachable_hosts(&self, cluster: &Arc<str>) -> Result<Vec<Arc<Connection>>, PeerError> {
        let (source, hosts) =
            (Source { cluster: cluster.clone(), topic: "".into() }, &self.0.hosts);
        let results = join_all((0..hosts.len()).map(|host| self.connection(&source, host))).await;
        let (mut connections, mut errors) = (Vec::new(), Vec::new());
        for (host, result) in hosts.iter().zip(results) {
            match result {
                Ok(connection) => connections.push(connection),
                Err(error) => errors.push(error.at(host)),
            }
        }
        if connections.is_empty() { Err(PeerError::of_all(&errors)) } else { Ok(connections) }
    }

    async fn connection(&self, source: &Source, host: usize) -> Result<Arc<Connection>, PeerError> {
        let connection = self.dial(source, host).await?;
        let (expected, found) =
            (self.0.name.get_or_init(|| connection.cluster.clone()), &connection.cluster);
        if found != expected {
            return Err(PeerError::Refused(format!(
                "the region there is {found}, not {expected}; correct the address"
            )));
        }
        Ok(connection)
    }

    /// The slot's open connection or pending attempt, or else a new attempt.
    fn dial(&self, source: &Source, host: usize) -> Dial {
        let Client { config, tls, hosts, connections, .. } = &*self.0;
        let number = crc32c::crc32c(source.topic.as_bytes()) % u32::from(config.connections.get());
        let slot = (source.cluster.clone(), host, number);
        let is_usable = |dial: &&Dial| {
            let result = (*dial).clone().now_or_never();
            result.is_none_or(|result| result.is_ok_and(|connection| connection.is_open()))
        };
        let mut connections = connections.lock();
        if let Some(dial) = connections.get(&slot).filter(is_usable) {
            return dial.clone();
        }
        // A task, so that the attempt goes on if its first caller gives up.
        let (address, local) = (hosts[host].clone(), source.cluster.clone());
        let attempt = Connection::open(config.clone(), tls.clone(), address, local);
        let attempt = tokio::spawn(attempt).map(|joined| {
            joined.unwrap_or_else(|error| Err(PeerError::Unreachable(error.to_string())))
        });
        let dial = attempt.boxed().shared();
        connections.insert(slot, dial.clone());
        dial
    }
}

#[async_trait]
impl RemoteProducer for PeerRemote {
    async fn open(
        &self,
        opening: Opening,
        events: SessionEvents,
    ) -> Result<OpenedSession, OpenError> {
        let (opening, events, mut attempts) = (&opening, &events, 0);
        let open = |connection| {
            attempts += 1;
            session::open(connection, opening, events.clone())
        };
        match self.on_any_host(&opening.source, open).await? {
            // An earlier host of the same region recorded this session ID before it failed.
            Err(OpenError::LaterOwner { asked, newest })
                if asked == newest && asked != SessionId::default() && attempts > 1 =>
            {
                Err(OpenError::Unreachable("the topic moved to another host".into()))
            }
            result => result,
        }
    }

    async fn list_watermarks(
        &self,
        cluster: &Arc<str>,
        topics: &[Arc<str>],
    ) -> Result<Option<Watermarks>, OpenError> {
        Ok(watermarks::list(&self.reachable_hosts(cluster).await?, topics).await?)
    }

    async fn list_topics(
        &self,
        cluster: &Arc<str>,
        except: &[Arc<str>],
    ) -> Result<Option<Vec<Arc<str>>>, OpenError> {
        Ok(watermarks::list_topics(&self.reachable_hosts(cluster).await?, except).await?)
    }

    async fn connection_id(&self, cluster: &Arc<str>) -> Result<Option<u64>, OpenError> {
        Ok(self
            .reachable_hosts(cluster)
            .await?
            .iter()
            .map(|host| host.id)
            .reduce(u64::wrapping_add))
    }
}

#[async_trait]
impl CopyReader for PeerRemote {
    async fn copies(&self, source: &Source) -> Result<Scan<Copied>, VerifyError> {
        let without_copies = &AtomicUsize::new(0);
        let list = |connection: Arc<Connection>| async move {
            let request = Message::ListCopies(source.topic.to_string());
            let (mut reader, writer) = connection.request(&request).await?;
            // The first batch is empty. It shows that the listener has fixed the topic's end.
            let mut first = next_copies(&connection, &mut reader).await?;
            // A node of a broker lists only the topics that it leads.
            if connection.stores_messages {
                first = next_copies(&connection, &mut reader).await?;
                if first.is_none() {
                    without_copies.fetch_add(1, Ordering::Relaxed);
                    return Err(PeerError::Unreachable("no message of the topic is here".into()));
                }
            }
            Ok((first, (connection, reader, writer)))
        };
        let (first, state) = match self.on_any_host(source, list).await {
            Err(_) if without_copies.load(Ordering::Relaxed) == self.0.hosts.len() => {
                return Ok(stream::empty().boxed());
            }
            listed => listed?,
        };
        let batches = stream::try_unfold(state, |(connection, mut reader, writer)| async {
            let batch = next_copies(&connection, &mut reader).await?;
            Ok(batch.map(|batch| (batch, (connection, reader, writer))))
        });
        Ok(stream::iter(first.map(Ok)).chain(batches).boxed())
    }

    async fn stores_messages(&self, cluster: &Arc<str>) -> Result<bool, VerifyError> {
        let source = Source { cluster: cluster.clone(), topic: "".into() };
        let announced = |connection: Arc<Connection>| async move { Ok(connection.stores_messages) };
        Ok(self.on_any_host(&source, announced).await?)
    }

    async fn read_watermark(
        &self,
        source: &Source,
        fallback: Fallback,
    ) -> Option<Result<Received, String>> {
        read_watermark(self, source, fallback).await
    }
}

async fn next_copies(
    connection: &Connection,
    reader: &mut Reader,
) -> Result<Option<Vec<Item<Copied>>>, PeerError> {
    let message = reader.message(RESPONSE_BYTES_MAX).await;
    match message.map_err(|error| connection.explain(error))? {
        Message::Copies(bytes) => {
            let mut items = decode_copies(&bytes).map_err(PeerError::protocol)?;
            for item in &mut items {
                if let Item::Unreadable { reason, .. } = item {
                    *reason = printable(reason);
                }
            }
            Ok(Some(items))
        }
        Message::End(()) => Ok(None),
        other => Err(other.into_error()),
    }
}

impl fmt::Debug for PeerRemote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerRemote").field("config", &self.0.config).finish_non_exhaustive()
    }
}
