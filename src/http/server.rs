//! Accepts connections, and bounds their number and their idle time.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use futures::FutureExt;
use georepl::Error;
use georepl::storage::autorecovery::AutoRecovery;
use georepl::storage::net::{Admission, Clients, Stream, Ticket, is_loopback_ip};
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::client_user::ClientUser;
use super::host::Host;
use super::monitor::Monitor;
use super::routes;
use super::state::{Role, Settings, State};

/// A further client takes the place of an idle one. A low limit on open files lowers the number.
pub(super) const CONNECTIONS_MAX: usize = 512;
/// How long a connection may be idle, or take to send a request's headers.
const HEADER_TIMEOUT: Duration = Duration::from_secs(30);
const HEADER_BYTES_MAX: usize = 64 << 10;
/// How long a client may take to read a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// A running HTTP server. Dropping it closes its connections.
pub(crate) struct Server {
    address: SocketAddr,
    state: Arc<State>,
    closing: watch::Sender<bool>,
    listener: JoinSet<()>,
    sampler: JoinSet<()>,
}

impl Server {
    /// Starts serving the health checks. The other endpoints wait for [`attach`](Self::attach).
    pub(crate) async fn bind(address: SocketAddr, settings: Settings) -> Result<Self, Error> {
        Self::bind_as(Role::Region, address, settings).await
    }

    /// Like [`bind`](Self::bind), with the endpoints of a role.
    pub(crate) async fn bind_as(
        role: Role,
        address: SocketAddr,
        settings: Settings,
    ) -> Result<Self, Error> {
        let failed = |error| Error::other(format!("cannot listen for HTTP on {address}: {error}"));
        let socket = TcpListener::bind(address).await.map_err(failed)?;
        let address = socket.local_addr().map_err(failed)?;
        let state = Arc::new(State::new(role, is_loopback_ip(address.ip()), settings));
        let (closing, mut listener) = (watch::Sender::new(false), JoinSet::new());
        listener.spawn(accept(socket, state.clone(), closing.subscribe()));
        Ok(Self { address, state, closing, listener, sampler: JoinSet::new() })
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Starts serving the host's region.
    pub(crate) fn attach(&mut self, host: Arc<dyn Host>) {
        let monitor = self.state.monitor.get_or_init(|| Arc::new(Monitor::new(host)));
        self.sampler.spawn(monitor.clone().run(self.state.probe.clone()));
    }

    /// Starts checking that AutoRecovery can read its settings and markers.
    pub(crate) fn attach_recovery(&mut self, recovery: AutoRecovery) {
        let probe = self.state.probe.clone();
        self.sampler.spawn(async move {
            let read = || async {
                let status = recovery.status().await.map_err(|error| error.to_string())?;
                Ok(Some(status.into()))
            };
            probe.run(read).await;
        });
    }

    /// Applies to the next request.
    pub(crate) fn configure(&self, settings: Settings) {
        *self.state.settings.lock() = Arc::new(settings);
    }

    /// Fails the readiness check, refuses changes, and ends waiting reads. Monitoring continues.
    pub(crate) fn drain(&self) {
        self.state.draining.send_replace(true);
    }

    /// Stops accepting connections, and waits up to `timeout` for the requests in progress.
    pub(crate) async fn close(mut self, timeout: Duration) {
        self.drain();
        self.closing.send_replace(true);
        let _ = self::timeout(timeout, self.listener.join_next()).await;
    }
}

async fn accept(socket: TcpListener, state: Arc<State>, mut closing: watch::Receiver<bool>) {
    let (router, mut connections) = (routes::router(&state), JoinSet::new());
    let admission = Admission::new(Clients::Http, CONNECTIONS_MAX);
    loop {
        let ((stream, _), ticket) = tokio::select! {
            accepted = admission.accept(|| socket.accept()) => accepted,
            _ = closing.changed() => break,
        };
        while connections.try_join_next().is_some() {}
        let ticket = Arc::new(ticket);
        let served =
            serve(stream, (router.clone(), ticket.clone()), state.clone(), closing.clone());
        connections.spawn(async move {
            tokio::select! {
                () = Box::pin(served) => {}
                () = ticket.evicted() => {}
            }
        });
    }
    drop(socket);
    while connections.join_next().await.is_some() {}
}

async fn serve(
    stream: TcpStream,
    (router, ticket): (Router, Arc<Ticket>),
    state: Arc<State>,
    mut closing: watch::Receiver<bool>,
) {
    // Only latency depends on it.
    let _ = stream.set_nodelay(true);
    let user = Arc::new(ClientUser::of(&stream));
    let stream: Box<dyn Stream> = match state.settings().tls.clone() {
        None => Box::new(stream),
        Some(tls) => tokio::select! {
            accepted = timeout(HEADER_TIMEOUT, tls.accept(stream)) => match accepted {
                Ok(Ok(stream)) => stream,
                _ => return,
            },
            _ = closing.changed() => return,
        },
    };
    let (router, requested) = (TowerToHyperService::new(router), Notify::new());
    let service = service_fn(|mut request: hyper::Request<_>| {
        requested.notify_one();
        ticket.set_busy();
        request.extensions_mut().insert(ticket.clone());
        request.extensions_mut().insert(user.clone());
        router.call(request).inspect(|_| ticket.set_idle())
    });
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT);
    builder.max_buf_size(HEADER_BYTES_MAX);
    // Otherwise it may copy a response, which ends its reservation.
    builder.writev(true);
    let mut connection = std::pin::pin!(builder.serve_connection(TokioIo::new(stream), service));
    let mut is_closing = false;
    loop {
        let stalled = sleep(state.settings().request_timeout + RESPONSE_TIMEOUT);
        tokio::select! {
            _ = &mut connection => return,
            () = stalled => return,
            () = requested.notified() => {}
            _ = closing.changed(), if !is_closing => {
                is_closing = true;
                connection.as_mut().graceful_shutdown();
            }
        }
    }
}
