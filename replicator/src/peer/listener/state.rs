//! What a listener's connections and sessions share.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use georepl_storage::net::Clients;
use metrics::{Counter, Gauge, counter, gauge};
use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio_util::sync::CancellationToken;

use super::config::{ListenerLimits, Policy};
use crate::peer::buffer::Buffer;
use crate::peer::error::PeerError;
use crate::peer::heartbeat::Flag;
use crate::producer::RemoteProducer;
use crate::verify::CopyReader;

/// The region behind a listener. It must keep a watermark.
pub trait Destination: RemoteProducer + CopyReader {
    /// The region's name.
    fn name(&self) -> &str;

    /// The time since its storage last completed a write for any topic, if it is known. While that
    /// is short, senders wait for their receipts instead of timing out.
    fn since_last_write(&self) -> Option<Duration> {
        None
    }
}

/// The state of one connection to a listener.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct PeerStatus {
    /// The sending cluster.
    pub cluster: String,
    /// Its socket address.
    pub address: SocketAddr,
    /// Whether a certificate has proved the cluster's name.
    pub tls: bool,
    /// Open sessions.
    pub sessions: u64,
    /// Entries received.
    pub entries: u64,
    /// Their bytes on the wire, after compression.
    pub bytes: u64,
}

pub(super) struct Listener {
    pub(super) destination: Arc<dyn Destination>,
    pub(super) limits: ListenerLimits,
    pub(super) policy: watch::Sender<Arc<Policy>>,
    pub(super) closing: CancellationToken,
    /// Counts the work that the destination has completed for any peer.
    pub(super) completions: AtomicU64,
    pub(super) last_refusal: watch::Sender<Option<(Instant, String)>>,
    /// The configured limit, or less under a low limit on open files.
    connections_max: usize,
    connections: Arc<Semaphore>,
    topics: Semaphore,
    peers: Mutex<Vec<Weak<Peer>>>,
}

/// An established connection.
pub(super) struct Peer {
    pub(super) listener: Arc<Listener>,
    pub(super) cluster: Arc<str>,
    pub(super) buffer: Buffer,
    /// Raised when bytes of entries arrive.
    pub(super) arrivals: Arc<Flag>,
    pub(super) watermark_turn: tokio::sync::Mutex<()>,
    status: Mutex<PeerStatus>,
    connections: Gauge,
    sessions: Gauge,
    entries: Counter,
    bytes: Counter,
    _permit: OwnedSemaphorePermit,
}

/// Counts a session against the topic limit until it is dropped.
pub(super) struct SessionPermit<'a> {
    peer: &'a Peer,
    _permit: tokio::sync::SemaphorePermit<'a>,
}

impl Listener {
    pub(super) fn new(
        destination: Arc<dyn Destination>,
        limits: ListenerLimits,
        policy: Policy,
    ) -> Self {
        REFUSALS.into_iter().for_each(|reason| refusals(reason).increment(0));
        let connections_max = Clients::Peers.limit(limits.connections as usize);
        Self {
            destination,
            policy: watch::Sender::new(Arc::new(policy)),
            closing: CancellationToken::new(),
            completions: AtomicU64::new(0),
            last_refusal: watch::Sender::new(None),
            connections_max,
            connections: Arc::new(Semaphore::new(connections_max)),
            topics: Semaphore::new(limits.topics as usize),
            peers: Mutex::default(),
            limits,
        }
    }

    pub(super) fn policy(&self) -> Arc<Policy> {
        self.policy.borrow().clone()
    }

    pub(super) fn peers(&self) -> Vec<PeerStatus> {
        let peers = self.peers.lock();
        peers.iter().filter_map(Weak::upgrade).map(|peer| peer.status.lock().clone()).collect()
    }

    /// Keeps a refusal for the status page. Other errors need not come from a peer.
    pub(super) fn note(&self, error: &PeerError) {
        if let PeerError::Refused(why) = error {
            self.last_refusal.send_replace(Some((Instant::now(), why.clone())));
        }
    }

    pub(super) fn completed(&self) {
        self.completions.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn admit(
        self: &Arc<Self>,
        cluster: String,
        address: SocketAddr,
        tls: bool,
    ) -> Result<Arc<Peer>, PeerError> {
        let permit = self.connections.clone().try_acquire_owned().map_err(|_| {
            let limit = self.connections_max;
            let mut message = format!("the listener is at its limit of {limit} connections");
            if limit < self.limits.connections as usize {
                message += "; raise its process's limit on open files (ulimit -n)";
            }
            refusal("connections", message)
        })?;
        let labels = [("peer", cluster.clone())];
        let peer = Arc::new(Peer {
            listener: self.clone(),
            cluster: cluster.as_str().into(),
            buffer: Buffer::new(self.limits.buffer_bytes),
            arrivals: Arc::default(),
            watermark_turn: <_>::default(),
            status: PeerStatus { cluster, address, tls, sessions: 0, entries: 0, bytes: 0 }.into(),
            connections: gauge!("georepl_peer_connections", &labels),
            sessions: gauge!("georepl_peer_sessions", &labels),
            entries: counter!("georepl_peer_received_entries_total", &labels),
            bytes: counter!("georepl_peer_received_bytes_total", &labels),
            _permit: permit,
        });
        peer.connections.increment(1);
        let mut peers = self.peers.lock();
        peers.retain(|peer| peer.strong_count() > 0);
        peers.push(Arc::downgrade(&peer));
        Ok(peer)
    }
}

impl Peer {
    pub(super) fn admit_session(&self) -> Result<SessionPermit<'_>, PeerError> {
        let permit = self.listener.topics.try_acquire().map_err(|_| {
            let limit = self.listener.limits.topics;
            refusal("topics", format!("the listener is at its limit of {limit} topics"))
        })?;
        self.status.lock().sessions += 1;
        self.sessions.increment(1);
        Ok(SessionPermit { peer: self, _permit: permit })
    }

    pub(super) fn count_received(&self, entries: u64, bytes: u64) {
        self.entries.increment(entries);
        self.bytes.increment(bytes);
        let mut status = self.status.lock();
        status.entries += entries;
        status.bytes += bytes;
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        self.connections.decrement(1);
    }
}

impl Drop for SessionPermit<'_> {
    fn drop(&mut self) {
        self.peer.status.lock().sessions -= 1;
        self.peer.sessions.decrement(1);
    }
}

/// Counts a refusal and returns it as an error.
pub(super) fn refusal(reason: &'static str, message: impl ToString) -> PeerError {
    count_refusal(reason);
    PeerError::Refused(message.to_string())
}

pub(super) fn count_refusal(reason: &'static str) {
    debug_assert!(REFUSALS.contains(&reason), "{reason}");
    refusals(reason).increment(1);
}

/// Their counters exist from the start, because Prometheus sees no increase in a series' first sample.
const REFUSALS: [&str; 8] =
    ["certificate", "access", "name", "version", "connections", "topics", "handshakes", "timeout"];

fn refusals(reason: &'static str) -> Counter {
    counter!("georepl_peer_refusals_total", "reason" => reason)
}
