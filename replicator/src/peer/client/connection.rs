//! A client's connection: the handshake, the heartbeats and the progress reports.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use georepl_storage::net::{self, LastUsable, Stream, TlsClient};
use h2::client::SendRequest;
use http::{Request, StatusCode};
use parking_lot::Mutex;
use tokio::task::JoinSet;

use super::config::PeerConfig;
use crate::endpoint::{Address, printable};
use crate::peer::buffer::Buffer;
use crate::peer::error::PeerError;
use crate::peer::heartbeat::{self, Flag, Monitored};
use crate::peer::stream::{CHUNK_BYTES, HTTP_HEADER_BYTES_MAX, Reader, Writer};
use crate::peer::tls;
use crate::peer::wire::{Encoding, Hello, Message, PATH, REQUEST_BYTES_MAX, VERSIONS, Welcome};
use crate::producer::SessionEvents;

/// The HTTP/2 windows for receipts and digests.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 256 << 20;

/// Dropping it closes the connection.
pub(super) struct Connection {
    /// A random number.
    pub(super) id: u64,
    pub(super) address: Address,
    /// The remote region's name.
    pub(super) cluster: Arc<str>,
    pub(super) frame_bytes: usize,
    pub(super) lists_watermarks: bool,
    pub(super) lists_topics: bool,
    pub(super) stores_messages: bool,
    pub(super) encoding: Encoding,
    pub(super) buffer: Buffer,
    requests: SendRequest<Bytes>,
    state: Arc<State>,
    _task: JoinSet<()>,
}

/// What a connection shares with its task.
#[derive(Default)]
struct State {
    failure: OnceLock<PeerError>,
    waiters: Mutex<Vec<Weak<Waiter>>>,
}

/// A session, as the target of the listener's progress reports.
pub(super) struct Waiter {
    pub(super) events: SessionEvents,
    /// The number of responses that the session waits for.
    pub(super) pending: AtomicUsize,
    /// The listener has said that the topic is not writable, so its progress does not help.
    pub(super) blocked: AtomicBool,
}

impl Connection {
    pub(super) async fn open(
        config: Arc<PeerConfig>,
        tls: Arc<LastUsable<TlsClient>>,
        address: Address,
        local: Arc<str>,
    ) -> Result<Arc<Self>, PeerError> {
        let timeout = config.request_timeout;
        let handshake = Box::pin(Self::handshake(config, tls, address, &local));
        let opened = tokio::time::timeout(timeout, handshake).await;
        let timed_out = |_| PeerError::Unreachable(format!("no handshake within {timeout:?}"));
        opened.map_err(timed_out)?.map(Arc::new)
    }

    async fn handshake(
        config: Arc<PeerConfig>,
        tls: Arc<LastUsable<TlsClient>>,
        address: Address,
        local: &str,
    ) -> Result<Self, PeerError> {
        let received = Arc::new(Flag::default());
        let (requests, mut driver) = h2::client::Builder::new()
            .initial_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .max_frame_size(CHUNK_BYTES)
            .max_header_list_size(HTTP_HEADER_BYTES_MAX)
            .max_local_error_reset_streams(None)
            .enable_push(false)
            .handshake(connect(&config, &tls, &address, received.clone()).await?)
            .await?;
        let keep_alive = config.keep_alive;
        let (welcome, mut reader, mut writer) = tokio::select! {
            biased;
            greeted = greet(&requests, local, &config) => greeted,
            ended = &mut driver => Err(ended.map_or_else(PeerError::from, |()| PeerError::closed())),
        }
        .map_err(|error| match error {
            PeerError::Unreachable(reason) if !address.tls => PeerError::Unreachable(format!(
                "the handshake failed: {reason}; if the listener uses TLS, use georepl+tls://"
            )),
            error => error,
        })?;

        let (state, mut task) = (Arc::new(State::default()), JoinSet::new());
        let shared = state.clone();
        task.spawn(async move {
            let (stream, on_progress) = ((&mut reader, &mut writer), || shared.report_progress());
            let failure = tokio::select! {
                biased;
                error = heartbeat::run(stream, &received, keep_alive, || false, on_progress) => error,
                ended = &mut driver => ended.map_or_else(PeerError::from, |()| PeerError::closed()),
            };
            // The sessions fail when the driver is dropped, and then look for this reason.
            let _ = shared.failure.set(failure);
            drop(driver);
        });
        Ok(Self {
            id: fastrand::u64(..),
            address,
            cluster: printable(&welcome.cluster).into(),
            frame_bytes: welcome.frame_bytes as usize,
            lists_watermarks: welcome.lists_watermarks,
            lists_topics: welcome.lists_topics,
            stores_messages: welcome.stores_messages,
            encoding: Encoding::negotiate(config.compression, &welcome),
            buffer: Buffer::new(welcome.buffer_bytes),
            requests,
            state,
            _task: task,
        })
    }

    pub(super) fn is_open(&self) -> bool {
        self.state.failure.get().is_none()
    }

    /// Replaces a stream's error with that of the connection, if it has failed.
    pub(super) fn explain(&self, error: PeerError) -> PeerError {
        self.state.failure.get().cloned().unwrap_or(error)
    }

    /// Starts a stream with its first message.
    pub(super) async fn request(&self, first: &Message) -> Result<(Reader, Writer), PeerError> {
        request(&self.requests, first).await.map_err(|error| self.explain(error))
    }

    /// Registers a session that waits for the response to its opening.
    pub(super) fn register(&self, events: SessionEvents) -> Arc<Waiter> {
        let waiter = Arc::new(Waiter { events, pending: 1.into(), blocked: false.into() });
        let mut waiters = self.state.waiters.lock();
        if waiters.len() == waiters.capacity() {
            waiters.retain(|waiter| waiter.strong_count() > 0);
        }
        waiters.push(Arc::downgrade(&waiter));
        waiter
    }
}

impl State {
    /// A session may queue behind the others, on the link or at the listener's storage. Their
    /// progress therefore restarts its timeout.
    fn report_progress(&self) {
        let is_waiting = |waiter: &Arc<Waiter>| {
            waiter.pending.load(Ordering::Relaxed) > 0 && !waiter.blocked.load(Ordering::Relaxed)
        };
        let waiting: Vec<_> =
            self.waiters.lock().iter().filter_map(Weak::upgrade).filter(is_waiting).collect();
        waiting.iter().for_each(|waiter| waiter.events.progress());
    }
}

async fn connect(
    config: &Arc<PeerConfig>,
    last_usable: &LastUsable<TlsClient>,
    address: &Address,
    received: Arc<Flag>,
) -> Result<Box<dyn Stream>, PeerError> {
    let stream = net::connect((&*address.host, address.port)).await?;
    let stream = Box::new(Monitored { stream, received });
    let Some(files) = config.tls.clone() else { return Ok(stream) };
    let server_name = config.server_name.clone();
    let client = tls::load(move || files.client(server_name.as_deref())).await;
    let client = last_usable.update(&config.url, client)?;
    Ok(client.connect(address.host.clone(), stream).await?)
}

async fn greet(
    requests: &SendRequest<Bytes>,
    local: &str,
    config: &PeerConfig,
) -> Result<(Welcome, Reader, Writer), PeerError> {
    let (version_min, version_max) = VERSIONS;
    let keep_alive_ms = u32::try_from(config.keep_alive.as_millis()).unwrap_or(u32::MAX);
    let hello = Hello { version_min, version_max, cluster: local.into(), keep_alive_ms };
    let (mut reader, writer) = request(requests, &Message::Hello(hello)).await?;
    let welcome = match reader.message(REQUEST_BYTES_MAX).await? {
        Message::Welcome(welcome) => welcome,
        other => return Err(other.into_error()),
    };
    if !(version_min..=version_max).contains(&welcome.version) {
        return Err(PeerError::protocol("the listener chose an unsupported version"));
    }
    Buffer::check(welcome.frame_bytes, welcome.buffer_bytes).map_err(PeerError::protocol)?;
    Ok((welcome, reader, writer))
}

async fn request(
    requests: &SendRequest<Bytes>,
    first: &Message,
) -> Result<(Reader, Writer), PeerError> {
    let request = Request::post(format!("http://georepl{PATH}")).body(());
    let request = request.expect("the URI is valid");
    let (response, stream) = requests.clone().ready().await?.send_request(request, false)?;
    let mut writer = Writer(stream);
    // If the stream has failed, the response has the reason.
    let _ = writer.message(first).await;
    let response = response.await?;
    match response.status() {
        StatusCode::OK => Ok((Reader::new(response.into_body()), writer)),
        status => Err(PeerError::Refused(format!("not a georepl listener (HTTP status {status})"))),
    }
}
