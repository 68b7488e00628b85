//! The receiving side.

mod config;
mod connection;
mod session;
mod state;

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use futures::future::BoxFuture;
use georepl_storage::net::{Admission, Clients};
use tokio::net::TcpListener;
use tokio::sync::{Mutex, watch};
use tokio::task::{JoinHandle, JoinSet};

use self::config::Policy;
pub use self::config::{ListenerConfig, ListenerLimits};
use self::state::Listener;
pub use self::state::{Destination, PeerStatus};
use super::error::PeerError;

/// The number of connections that may be in their handshake at once.
const HANDSHAKES_MAX: usize = 256;

/// Accepts replication from [`PeerRemote`](super::PeerRemote)s. Dropping it stops it.
pub struct PeerListener {
    listener: Arc<Listener>,
    configured_addr: SocketAddr,
    local_addr: SocketAddr,
    task: Mutex<Option<JoinHandle<()>>>,
}

impl PeerListener {
    /// Starts listening.
    ///
    /// # Errors
    /// [`PeerError::Config`] if a setting is invalid, and [`PeerError::Refused`] if the address cannot be bound.
    #[doc(hidden)]
    pub async fn bind(
        destination: Arc<dyn Destination>,
        config: ListenerConfig,
    ) -> Result<Self, PeerError> {
        let (policy, address) = (Policy::new(&config)?, config.address);
        let failed = |error| PeerError::Refused(format!("cannot listen on {address}: {error}"));
        let socket = TcpListener::bind(address).await.map_err(failed)?;
        let local_addr = socket.local_addr().map_err(failed)?;
        let listener = Arc::new(Listener::new(destination, config.limits, policy));
        let task = Mutex::new(Some(tokio::spawn(accept(socket, listener.clone()))));
        Ok(Self { listener, configured_addr: address, local_addr, task })
    }

    /// The bound address.
    pub fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    /// Replaces the TLS settings and the allow list. Ends the connections and sessions that they no
    /// longer allow; the others continue.
    ///
    /// # Errors
    /// [`PeerError::Config`] if a setting is invalid, or the address or a limit differs. Nothing changes then.
    pub fn reload(&self, config: ListenerConfig) -> Result<(), PeerError> {
        if config.address != self.configured_addr || config.limits != self.listener.limits {
            let message = "changing the listener's address or limits needs a restart";
            return Err(PeerError::Config(message.into()));
        }
        self.listener.policy.send_replace(Arc::new(Policy::new(&config)?));
        Ok(())
    }

    /// One status per established connection.
    pub fn peers(&self) -> Vec<PeerStatus> {
        self.listener.peers()
    }

    /// When and why it has last refused a peer or one of its topics.
    #[doc(hidden)]
    pub fn last_refusal(&self) -> watch::Receiver<Option<(Instant, String)>> {
        self.listener.last_refusal.subscribe()
    }

    /// Stops listening and ends every session. Senders repeat what has no receipt, and the
    /// destination recognises the duplicates.
    pub async fn close(&self) {
        self.listener.closing.cancel();
        let mut task = self.task.lock().await;
        if let Some(running) = task.as_mut() {
            let _ = running.await;
            *task = None;
        }
    }
}

impl Drop for PeerListener {
    fn drop(&mut self) {
        self.listener.closing.cancel();
    }
}

impl fmt::Debug for PeerListener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerListener").field("address", &self.local_addr).finish_non_exhaustive()
    }
}

fn accept(socket: TcpListener, listener: Arc<Listener>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let handshakes = Admission::new(Clients::PeerHandshakes, HANDSHAKES_MAX);
        let (mut connections, closing) = (JoinSet::new(), &listener.closing);
        let next = || handshakes.accept(|| socket.accept());
        while let Some(((stream, address), turn)) = closing.run_until_cancelled(next()).await {
            while connections.try_join_next().is_some() {}
            connections.spawn(connection::serve(listener.clone(), stream, address, turn));
        }
        drop(socket);
        while connections.join_next().await.is_some() {}
    })
}
