//! A listener's connection: the handshake, the heartbeats and the identity checks.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use georepl_storage::net::{Stream, Ticket};
use h2::RecvStream;
use h2::server::SendResponse;
use http::{Method, Request, Response, StatusCode};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::session;
use super::state::{Listener, Peer, count_refusal, refusal};
use crate::peer::error::PeerError;
use crate::peer::heartbeat::{self, Flag, KEEP_ALIVE_RANGE, Monitored};
use crate::peer::stream::{CHUNK_BYTES, HTTP_HEADER_BYTES_MAX, Reader, Writer};
use crate::peer::tls::Chain;
use crate::peer::wire::{self, Hello, Message, PATH, REQUEST_BYTES_MAX, VERSIONS, Welcome};

/// How often a connection's certificate is verified again.
const RECHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The first byte that a TLS client sends.
const TLS_HANDSHAKE: u8 = 0x16;
/// How long a refused client has to read the reason and disconnect.
const LINGER: Duration = Duration::from_secs(2);
/// Streams beyond the topic limit, so that a session gets a refusal instead of waiting in a queue.
const SPARE_STREAMS: u32 = 128;

type Driver = h2::server::Connection<Box<dyn Stream>, Bytes>;

/// A connection whose client has sent its [`Hello`].
struct Connection {
    driver: Driver,
    reader: Reader,
    writer: Writer,
    received: Arc<Flag>,
    /// Empty without TLS.
    chain: Chain,
    hello: Hello,
}

/// `turn` counts the connection as a handshake until it is established.
pub(super) async fn serve(
    listener: Arc<Listener>,
    stream: TcpStream,
    address: SocketAddr,
    turn: Ticket,
) {
    let established = tokio::select! {
        established = Box::pin(establish(&listener, stream, address)) => established,
        () = turn.evicted() => return count_refusal("handshakes"),
    };
    drop(turn);
    let Some((mut connection, peer)) = established else { return };
    tracing::info!(peer = &*peer.cluster, %address, "a peer connected");
    let error = Box::pin(connection.run(&peer)).await;
    tracing::info!(peer = &*peer.cluster, %address, "a peer disconnected: {error}");
    drop(peer);
    connection.close(&listener, error).await;
}

async fn establish(
    listener: &Arc<Listener>,
    stream: TcpStream,
    address: SocketAddr,
) -> Option<(Connection, Arc<Peer>)> {
    let limit = listener.limits.handshake_timeout;
    let handshake = timeout(limit, Box::pin(Connection::accept(listener, stream)));
    let handshake = listener.closing.run_until_cancelled(handshake).await?;
    let timed_out = |_| Err(refusal("timeout", format!("no handshake within {limit:?}")));
    let handshake = handshake.map(|it| it.inspect_err(|error| listener.note(error)));
    let mut connection = match handshake.unwrap_or_else(timed_out) {
        Ok(connection) => connection,
        // Port scans and TCP health checks end here.
        Err(PeerError::Unreachable(error)) => {
            tracing::debug!(%address, "a peer handshake failed: {error}");
            return None;
        }
        Err(error) => {
            tracing::warn!(%address, "refused a peer: {error}");
            return None;
        }
    };
    match connection.admit(listener, address).await {
        Ok(peer) => Some((connection, peer)),
        Err(error) => {
            tracing::warn!(%address, "refused a peer: {error}");
            listener.note(&error);
            connection.close(listener, error).await;
            None
        }
    }
}

impl Connection {
    /// Gives a refused client the reason.
    async fn close(mut self, listener: &Listener, error: PeerError) {
        if matches!(error, PeerError::Refused(_)) {
            self.writer.finish(&error.into());
            let closed = async { while let Some(Ok(_)) = self.driver.accept().await {} };
            listener.closing.run_until_cancelled(timeout(LINGER, closed)).await;
        }
    }

    async fn accept(listener: &Listener, stream: TcpStream) -> Result<Self, PeerError> {
        stream.set_nodelay(true)?;
        let received = Arc::new(Flag::default());
        let (stream, chain) =
            secure(listener, Monitored { stream, received: received.clone() }).await?;
        let streams = listener.limits.topics + SPARE_STREAMS;
        let mut driver = h2::server::Builder::new()
            .initial_window_size(listener.limits.buffer_bytes)
            .max_frame_size(CHUNK_BYTES)
            .max_header_list_size(HTTP_HEADER_BYTES_MAX)
            .max_concurrent_streams(streams)
            // A client that stops all its topics resets all its streams at once.
            .max_pending_accept_reset_streams(streams as usize)
            .max_local_error_reset_streams(None)
            .handshake(stream)
            .await?;
        let (request, response) = driver.accept().await.ok_or_else(PeerError::closed)??;
        let (mut reader, writer) = respond(request, response)?;
        let first = tokio::select! {
            first = reader.message(REQUEST_BYTES_MAX) => first?,
            _ = driver.accept() => return Err(PeerError::protocol("the handshake is incomplete")),
        };
        let Message::Hello(hello) = first else { return Err(PeerError::protocol("no hello")) };
        Ok(Self { driver, reader, writer, received, chain, hello })
    }

    async fn admit(
        &mut self,
        listener: &Arc<Listener>,
        address: SocketAddr,
    ) -> Result<Arc<Peer>, PeerError> {
        let version = self.hello.negotiate(VERSIONS).map_err(|why| refusal("version", why))?;
        let (cluster, own) = (&self.hello.cluster, listener.destination.name());
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-:._".contains(c);
        if !(1..=255).contains(&cluster.len()) || !cluster.chars().all(is_allowed) {
            return Err(refusal("name", "invalid cluster name; use letters, digits and `-:._`"));
        }
        authorize(listener, &self.chain, cluster).await?;
        if cluster == own {
            let message = format!("both regions are named {own}; they need different names");
            return Err(refusal("name", message));
        }
        let peer = listener.admit(cluster.clone(), address, !self.chain.is_empty())?;
        let (frame_bytes, buffer_bytes) =
            (listener.limits.frame_bytes, listener.limits.buffer_bytes);
        self.driver.set_target_window_size(buffer_bytes);
        let listed = listener.destination.list_watermarks(&peer.cluster, &[]).await;
        let lists_watermarks = !matches!(listed, Ok(None));
        let stores_messages = listener.destination.stores_messages(&peer.cluster).await == Ok(true);
        let welcome = Welcome {
            version,
            cluster: own.to_owned(),
            frame_bytes,
            buffer_bytes,
            lists_watermarks,
            stores_messages,
            unpacks_entries: true,
            lists_topics: lists_watermarks,
        };
        self.writer.0.send_data(wire::encode_message(&Message::Welcome(welcome)), false)?;
        Ok(peer)
    }

    /// Serves the connection's streams, and returns why it ended.
    async fn run(&mut self, peer: &Arc<Peer>) -> PeerError {
        let (listener, mut streams) = (&peer.listener, JoinSet::new());
        let accept = async {
            while let Some(next) = self.driver.accept().await {
                let (request, response) = next?;
                while streams.try_join_next().is_some() {}
                if let Ok((reader, writer)) = respond(request, response) {
                    streams.spawn(session::serve(peer.clone(), reader, writer));
                }
            }
            Ok(())
        };
        let keep_alive = Duration::from_millis(self.hello.keep_alive_ms.into())
            .clamp(KEEP_ALIVE_RANGE.0, KEEP_ALIVE_RANGE.1);
        let (stream, progress) = ((&mut self.reader, &mut self.writer), progress(peer, keep_alive));
        let error = tokio::select! {
            ended = accept => ended.err().unwrap_or_else(PeerError::closed),
            error = heartbeat::run(stream, &self.received, keep_alive, progress, || {}) => error,
            error = revoked(peer, &self.chain) => error,
            () = listener.closing.cancelled() => PeerError::Unreachable("the listener stopped".into()),
        };
        streams.shutdown().await;
        error
    }
}

/// Completes the TLS handshake if the listener has certificates.
async fn secure(
    listener: &Listener,
    mut stream: Monitored,
) -> Result<(Box<dyn Stream>, Chain), PeerError> {
    let Some(tls) = listener.policy().tls().await else {
        let mut first = [0];
        if stream.stream.peek(&mut first).await? == 1 && first == [TLS_HANDSHAKE] {
            let message = "the peer uses TLS, and this listener has no certificate; give it one, or \
                           use georepl:// at the peer";
            // Any reply that is not TLS tells the client that no retry helps.
            stream.write_all(message.as_bytes()).await?;
            linger(stream).await;
            return Err(refusal("certificate", message));
        }
        return Ok((Box::new(stream), Chain::new()));
    };
    match tls.acceptor.accept(stream).into_fallible().await {
        Ok(stream) => {
            let chain = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
            Ok((Box::new(stream), chain))
        }
        Err((error, stream)) => {
            linger(stream).await;
            Err(match error.into() {
                PeerError::Refused(message) => refusal("certificate", message),
                error => error,
            })
        }
    }
}

/// Closing a socket with unread data resets it, and the client would lose the reply.
async fn linger(mut stream: Monitored) {
    let _ = stream.shutdown().await;
    let _ = timeout(LINGER, tokio::io::copy(&mut stream, &mut tokio::io::sink())).await;
}

fn respond(
    request: Request<RecvStream>,
    mut response: SendResponse<Bytes>,
) -> Result<(Reader, Writer), PeerError> {
    if request.method() != Method::POST || request.uri().path() != PATH {
        let mut not_found = Response::new(());
        *not_found.status_mut() = StatusCode::NOT_FOUND;
        response.send_response(not_found, true)?;
        return Err(PeerError::protocol("unknown request"));
    }
    let writer = Writer(response.send_response(Response::new(()), false)?);
    Ok((Reader::new(request.into_body()), writer))
}

/// Checks a peer against the current certificate files and allow list.
async fn authorize(listener: &Listener, chain: &Chain, cluster: &str) -> Result<(), PeerError> {
    let policy = listener.policy();
    if let Some(tls) = policy.tls().await {
        tls.verify(chain, cluster).map_err(|why| refusal("certificate", why))?;
    }
    if !policy.allows_peer(cluster) {
        let own = listener.destination.name();
        return Err(refusal("access", format!("{cluster} is not on the allow list of {own}")));
    }
    Ok(())
}

/// Resolves when a reload, a replaced CA file or an expired certificate rules the peer out.
async fn revoked(peer: &Peer, chain: &Chain) -> PeerError {
    let mut reloads = peer.listener.policy.subscribe();
    loop {
        if let Err(error) = authorize(&peer.listener, chain, &peer.cluster).await {
            return error;
        }
        let _ = timeout(RECHECK_INTERVAL, reloads.changed()).await;
    }
}

/// Tells at each heartbeat whether the link or the destination has made progress since the last.
fn progress(peer: &Peer, keep_alive: Duration) -> impl FnMut() -> bool {
    let Listener { destination, completions, .. } = &*peer.listener;
    let (interval, mut seen) =
        (heartbeat::interval(keep_alive), completions.load(Ordering::Relaxed));
    move || {
        let before = std::mem::replace(&mut seen, completions.load(Ordering::Relaxed));
        peer.arrivals.take()
            || seen != before
            || destination.since_last_write().is_some_and(|age| age < 2 * interval)
    }
}
