//! One connection to a broker, shared by all producers and readers there.
//!
//! It decides nothing about entries. It matches answers to requests, hands what is for a producer or a reader to that one's
//! mailbox, and writes everything that is ready in one write. When it ends everybody hears why, and it is never used again.

use std::collections::HashMap;
use std::convert::Infallible;
use std::io::IoSlice;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::{Buf, Bytes, BytesMut};
use georepl_storage::Mailbox;
use georepl_storage::wire::Stream;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot};

use super::address::Address;
use super::config::{PulsarConfig, silent};
use super::error::{PulsarError, one_line};
use super::wire::{self, Command, MESSAGE_BYTES_DEFAULT, PADDING_BYTES, Packet, Packets};

/// The way to a broker.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Route {
    pub(super) address: Address,
    /// The broker, if `address` is a proxy in front of it.
    pub(super) behind: Option<Address>,
}

/// What a producer or a reader hears.
pub(super) enum Heard {
    Receipt(wire::SendReceipt),
    Message(wire::MessageId, Bytes),
    Other(Box<Command>),
    Ended(Box<PulsarError>),
}

/// A connection. It is closed when this is dropped.
pub(super) struct Connection {
    shared: Arc<Shared>,
    /// The largest message that the broker takes.
    pub(super) message_bytes_max: usize,
    pub(super) server_version: String,
    /// Whether its receipts name source positions.
    pub(super) knows_positions: bool,
    /// For requests, producers and readers alike.
    next_id: AtomicU64,
    /// Bytes of messages that may wait to be written.
    room: Arc<Semaphore>,
}

struct Shared {
    config: Arc<PulsarConfig>,
    route: Route,
    outbox: Mailbox<(Packets, Option<OwnedSemaphorePermit>)>,
    /// Commands that may wait to be written because the broker asked for them.
    replies: Arc<Semaphore>,
    waiting: Mutex<Result<Waiting, PulsarError>>,
    /// Reads so far: whether it has grown says whether the broker lives.
    reads: AtomicU64,
    ended: Notify,
}

#[derive(Default)]
struct Waiting {
    requests: HashMap<u64, oneshot::Sender<Result<Command, PulsarError>>>,
    listeners: HashMap<u64, Arc<Mailbox<Heard>>>,
}

/// A producer or a reader at the broker. It is closed there when this is dropped.
pub(super) struct Seat {
    pub(super) connection: Arc<Connection>,
    pub(super) id: u64,
    close: Close,
}

/// The command that closes a seat, by the seat's id and the request's.
pub(super) type Close = fn(u64, u64) -> Command;

pub(super) const PRODUCER: Close = |producer_id, request_id| {
    wire::CloseProducer { producer_id, request_id, ..Default::default() }.into()
};
pub(super) const READER: Close =
    |consumer_id, request_id| wire::CloseConsumer { consumer_id, request_id }.into();

impl Connection {
    /// Connects and logs in. A dropped call leaves nothing behind.
    pub(super) async fn open(config: Arc<PulsarConfig>, route: Route) -> Result<Self, PulsarError> {
        let greeted = config.in_time(&route.address, Box::pin(greet(&config, &route)));
        let (stream, buffer, connected) = greeted.await?;
        let limit = connected.max_message_size.and_then(|bytes| usize::try_from(bytes).ok());
        let message_bytes_max = limit.unwrap_or(MESSAGE_BYTES_DEFAULT).min(MESSAGE_BYTES_MAX);
        let shared = Arc::new(Shared {
            config,
            route,
            outbox: Mailbox::new(),
            replies: Arc::new(Semaphore::new(REPLIES_MAX)),
            waiting: Mutex::new(Ok(Waiting::default())),
            reads: AtomicU64::new(0),
            ended: Notify::new(),
        });
        // What is read back may be older than the limit.
        let frame_bytes_max = message_bytes_max.max(MESSAGE_BYTES_DEFAULT) + 2 * PADDING_BYTES;
        tokio::spawn(shared.clone().run(stream, buffer, frame_bytes_max));
        Ok(Self {
            shared,
            message_bytes_max,
            server_version: one_line(&connected.server_version),
            knows_positions: connected.feature_flags.is_some_and(|f| f.repl_dedup_by_lid_and_eid()),
            next_id: AtomicU64::new(UNASKED + 1),
            room: Arc::new(Semaphore::new(ROOM_BYTES)),
        })
    }

    pub(super) fn route(&self) -> &Route {
        &self.shared.route
    }

    pub(super) fn config(&self) -> &PulsarConfig {
        &self.shared.config
    }

    pub(super) fn is_open(&self) -> bool {
        self.shared.waiting.lock().is_ok()
    }

    /// The id for a producer or a reader, whose news go to `mailbox`.
    pub(super) fn seat(self: &Arc<Self>, mailbox: Arc<Mailbox<Heard>>, close: Close) -> Seat {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        if let Ok(waiting) = &mut *self.shared.waiting.lock() {
            waiting.listeners.insert(id, mailbox);
        }
        Seat { connection: self.clone(), id, close }
    }

    /// The answer to the request that is made of an id. Cancel-safe.
    pub(super) async fn ask<Q: Into<Command>, A: TryFrom<Command>>(
        &self,
        request: impl FnOnce(u64) -> Q,
    ) -> Result<A, PulsarError> {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        self.shared.ask(id, Packets::of(request(id))).await
    }

    /// Sends a command that has no answer.
    pub(super) fn tell(&self, command: impl Into<Command>) {
        self.shared.outbox.push((Packets::of(command), None));
    }

    /// Takes `frames` when there is room for them, so that little is left to be written when a session stops sending.
    /// Cancel-safe: until then they stay where they are.
    pub(super) async fn send(&self, frames: &mut Packets) {
        let bytes = frames.len().min(ROOM_BYTES) as u32;
        let room = self.room.clone().acquire_many_owned(bytes).await.ok();
        self.shared.outbox.push((std::mem::take(frames), room));
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.shared.end(self.shared.failure("the connection was given up"));
    }
}

impl Seat {
    /// Makes the producer or the reader, by a request whose id is the seat's.
    pub(super) async fn take<A: TryFrom<Command>>(
        &self,
        request: impl Into<Command>,
    ) -> Result<A, PulsarError> {
        self.connection.shared.ask(self.id, Packets::of(request)).await
    }

    /// Closes it. A broker answers when it has answered for all that it was sent.
    pub(super) async fn leave(self) -> Result<(), PulsarError> {
        let wire::Success { .. } = self.connection.ask(|id| (self.close)(self.id, id)).await?;
        self.forget();
        Ok(())
    }

    fn forget(&self) -> bool {
        let mut waiting = self.connection.shared.waiting.lock();
        waiting.as_mut().is_ok_and(|waiting| waiting.listeners.remove(&self.id).is_some())
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        if self.forget() {
            self.connection.tell((self.close)(self.id, UNASKED));
        }
    }
}

/// A request that somebody waits for.
struct Asked<'a>(&'a Shared, u64);

impl Drop for Asked<'_> {
    fn drop(&mut self) {
        if let Ok(waiting) = &mut *self.0.waiting.lock() {
            waiting.requests.remove(&self.1);
        }
    }
}

impl Shared {
    async fn ask<A: TryFrom<Command>>(&self, id: u64, request: Packets) -> Result<A, PulsarError> {
        let (reply, mut answer) = oneshot::channel();
        self.waiting.lock().as_mut().map_err(|ended| ended.clone())?.requests.insert(id, reply);
        let _asked = Asked(self, id);
        let (reads, patience) = (self.reads.load(Ordering::Relaxed), self.config.request_timeout);
        self.outbox.push((request, None));
        let mut answered = tokio::time::timeout(patience / 2, &mut answer).await;
        if answered.is_err() {
            // A slow topic must not cost the others their connection, and a dead link must not be kept.
            self.reply(wire::Ping {});
            answered = tokio::time::timeout(patience / 2, answer).await;
        }
        let Ok(Ok(answer)) = answered else {
            let error = silent(&self.route.address, patience);
            if self.reads.load(Ordering::Relaxed) == reads {
                self.end(error.clone());
            }
            return Err(error);
        };
        answer?.try_into().map_err(|_| self.failure("it answers something else than it was asked"))
    }

    async fn run(self: Arc<Self>, stream: Box<dyn Stream>, buffer: BytesMut, bytes_max: usize) {
        let (from, to) = tokio::io::split(stream);
        let Err(error) = tokio::select! {
            failed = self.read(from, buffer, bytes_max) => failed,
            failed = self.write(to) => failed.map_err(|error| self.failure(error)),
            failed = self.keep_alive() => failed,
            () = self.ended.notified() => return,
        };
        self.end(error);
    }

    async fn write(&self, mut to: impl AsyncWrite + Unpin) -> std::io::Result<Infallible> {
        let mut ready = Vec::new();
        loop {
            self.outbox.recv_into(&mut ready).await.map_err(std::io::Error::other)?;
            let mut slices = Vec::new();
            ready.iter().for_each(|(packets, _)| packets.gather(&mut slices));
            let mut left = &mut slices[..];
            while !left.is_empty() {
                match to.write_vectored(left).await? {
                    0 => return Err(std::io::ErrorKind::WriteZero.into()),
                    written => IoSlice::advance_slices(&mut left, written),
                }
            }
            to.flush().await?;
            ready.clear();
        }
    }

    async fn read(
        &self,
        mut from: impl AsyncRead + Unpin,
        mut buffer: BytesMut,
        bytes_max: usize,
    ) -> Result<Infallible, PulsarError> {
        let mut news = Vec::new();
        loop {
            let taken = self.take_all(&mut buffer, bytes_max, &mut news).await;
            self.deliver(&mut news);
            taken?;
            fill(&mut from, &mut buffer, &self.route.address).await?;
            self.reads.fetch_add(1, Ordering::Relaxed);
        }
    }

    async fn take_all(
        &self,
        buffer: &mut BytesMut,
        bytes_max: usize,
        news: &mut Vec<(u64, Heard)>,
    ) -> Result<(), PulsarError> {
        loop {
            let mut left = &buffer[..];
            while let Some((receipt, rest)) = wire::SendReceipt::leading(left) {
                news.push((receipt.producer_id, Heard::Receipt(receipt)));
                left = rest;
            }
            buffer.advance(buffer.len() - left.len());
            let Some(Packet { command, message }) = take(buffer, bytes_max, &self.route.address)?
            else {
                return Ok(());
            };
            let Some(command) = command else { continue };
            match command {
                Command::SendReceipt(receipt) => {
                    news.push((receipt.producer_id, Heard::Receipt(receipt)));
                }
                Command::Message(wire::Message { consumer_id, message_id }) => {
                    news.push((consumer_id, Heard::Message(message_id, message)));
                }
                Command::SendError(wire::SendError { producer_id: id, .. })
                | Command::CloseProducer(wire::CloseProducer { producer_id: id, .. })
                | Command::CloseConsumer(wire::CloseConsumer { consumer_id: id, .. })
                | Command::TopicMigrated(wire::TopicMigrated { resource_id: id, .. }) => {
                    news.push((id, Heard::Other(Box::new(command))));
                }
                Command::Ping(_) => self.reply(wire::Pong {}),
                Command::AuthChallenge(_) => self.reply(wire::AuthResponse {
                    client_version: Some(CLIENT_VERSION.into()),
                    response: Some(credentials(&self.config).await?),
                    protocol_version: Some(PROTOCOL_VERSION),
                }),
                Command::Error(wire::Error { request_id: u64::MAX, error, message }) => {
                    return Err(PulsarError::server(error, &message));
                }
                answer => {
                    // Whoever hears that its producer is closed has all of its receipts by then.
                    self.deliver(news);
                    self.answer(answer);
                }
            }
        }
    }

    fn deliver(&self, news: &mut Vec<(u64, Heard)>) {
        let mut news = news.drain(..).peekable();
        let Ok(waiting) = &*self.waiting.lock() else { return };
        while let Some(&(id, _)) = news.peek() {
            let mut run = std::iter::from_fn(|| Some(news.next_if(|(next, _)| *next == id)?.1));
            if let Some(mailbox) = waiting.listeners.get(&id) {
                mailbox.extend(&mut run);
            }
            run.for_each(drop);
        }
    }

    fn answer(&self, answer: Command) {
        let (id, error, message) = match &answer {
            Command::Error(e) => (e.request_id, Some(e.error), &*e.message),
            Command::LookupResponse(a) => (a.request_id, a.error, a.message()),
            Command::PartitionedMetadataResponse(a) => (a.request_id, a.error, a.message()),
            Command::GetSchemaResponse(a) => (a.request_id, a.error, a.message()),
            Command::GetOrCreateSchemaResponse(a) => (a.request_id, a.error, a.message()),
            Command::GetLastMessageIdResponse(a) => (a.request_id, None, ""),
            Command::ProducerSuccess(a) => (a.request_id, None, ""),
            Command::Success(a) => (a.request_id, None, ""),
            _ => return,
        };
        let error = error.map(|code| PulsarError::server(code, message));
        let Ok(waiting) = &mut *self.waiting.lock() else { return };
        match (waiting.requests.remove(&id), answer) {
            // Whoever has just given up closes its seat behind this answer.
            (Some(reply), answer) => drop(reply.send(error.map_or(Ok(answer), Err))),
            _ if id == UNASKED || waiting.listeners.contains_key(&id) => {}
            // The closing of a seat that was given up may have overtaken its making. A producer that nobody has would keep its
            // name for as long as the connection lasts.
            (None, Command::ProducerSuccess(_)) => self.reply(PRODUCER(id, UNASKED)),
            (None, Command::Success(_)) => self.reply(READER(id, UNASKED)),
            (None, _) => {}
        }
    }

    /// Not to a broker that asks and does not read.
    fn reply(&self, command: impl Into<Command>) {
        if let Ok(room) = self.replies.clone().try_acquire_owned() {
            self.outbox.push((Packets::of(command), Some(room)));
        }
    }

    async fn keep_alive(&self) -> Result<Infallible, PulsarError> {
        let span = self.config.keep_alive;
        let is_silent = async || {
            let reads = self.reads.load(Ordering::Relaxed);
            tokio::time::sleep(span).await;
            self.reads.load(Ordering::Relaxed) == reads
        };
        loop {
            if is_silent().await {
                self.reply(wire::Ping {});
                if is_silent().await {
                    return Err(silent(&self.route.address, span));
                }
            }
        }
    }

    fn end(&self, error: PulsarError) {
        let mut state = self.waiting.lock();
        let Ok(waiting) = &mut *state else { return };
        for (_, reply) in waiting.requests.drain() {
            let _ = reply.send(Err(error.clone()));
        }
        for mailbox in waiting.listeners.values() {
            mailbox.push(Heard::Ended(Box::new(error.clone())));
        }
        tracing::debug!("a connection to Pulsar has ended: {error}");
        *state = Err(error);
        self.outbox.close();
        self.ended.notify_one();
    }

    fn failure(&self, reason: impl ToString) -> PulsarError {
        PulsarError::link(&self.route.address, reason)
    }
}

async fn greet(
    config: &PulsarConfig,
    Route { address, behind }: &Route,
) -> Result<(Box<dyn Stream>, BytesMut, wire::Connected), PulsarError> {
    let wire::AuthData { auth_method_name, auth_data } = credentials(config).await?;
    let connect = wire::encoded(wire::Connect {
        client_version: CLIENT_VERSION.into(),
        auth_method: auth_method_name.map(wire::AuthMethod::Name),
        auth_data,
        protocol_version: Some(PROTOCOL_VERSION),
        proxy_to_broker_url: behind.as_ref().map(Address::to_string),
        feature_flags: Some(wire::FeatureFlags {
            auth_refresh: Some(true),
            broker_entry_metadata: Some(true),
            partitioned_metadata_without_auto_creation: Some(true),
            repl_dedup_by_lid_and_eid: Some(true),
            ..Default::default()
        }),
    });
    let mut stream = config.dial(address).await?;
    let failed = |error| PulsarError::link(address, error);
    stream.write_all(&connect).await.map_err(failed)?;
    stream.flush().await.map_err(failed)?;
    let mut buffer = BytesMut::new();
    loop {
        match take(&mut buffer, READ_BYTES, address)?.map(|packet| packet.command) {
            Some(Some(Command::Connected(connected))) => return Ok((stream, buffer, connected)),
            Some(Some(Command::Error(no))) => {
                return Err(PulsarError::server(no.error, &no.message));
            }
            Some(_) => {}
            None => fill(&mut stream, &mut buffer, address).await?,
        }
    }
}

async fn credentials(config: &PulsarConfig) -> Result<wire::AuthData, PulsarError> {
    let certificate = config.tls.as_ref().and_then(|tls| tls.identity.as_ref());
    let (method, data) = match (config.token().await?, certificate) {
        (Some(token), _) => ("token", token.into()),
        (None, Some(_)) => ("tls", Bytes::new()),
        (None, None) => ("none", Bytes::new()),
    };
    Ok(wire::AuthData { auth_method_name: Some(method.into()), auth_data: Some(data) })
}

fn take(buffer: &mut BytesMut, max: usize, from: &Address) -> Result<Option<Packet>, PulsarError> {
    Packet::take(buffer, max).map_err(|error| {
        PulsarError::link(from, format_args!("it does not speak Pulsar's protocol: {error}"))
    })
}

async fn fill(
    stream: &mut (impl AsyncRead + Unpin),
    buffer: &mut BytesMut,
    address: &Address,
) -> Result<(), PulsarError> {
    buffer.reserve(READ_BYTES);
    match stream.read_buf(buffer).await {
        Ok(0) => Err(PulsarError::link(address, "it has closed the connection")),
        Ok(_) => Ok(()),
        // In TLS 1.3 a client learns only now that its certificate is refused.
        Err(error) if address.tls && error.kind() == std::io::ErrorKind::InvalidData => {
            Err(PulsarError::Tls { address: address.to_string(), reason: error.to_string() })
        }
        Err(error) => Err(PulsarError::link(address, error)),
    }
}

const CLIENT_VERSION: &str = concat!("georepl-v", env!("CARGO_PKG_VERSION"));
const PROTOCOL_VERSION: i32 = 21;
/// The id of requests for whose answer nobody waits.
const UNASKED: u64 = 0;
/// Enough to keep the socket's own buffer full.
const ROOM_BYTES: usize = 512 << 10;
const READ_BYTES: usize = 64 << 10;
/// More than the producers that are given up at once on one connection.
const REPLIES_MAX: usize = 16_384;
/// No broker is believed that names a higher limit: a frame is held in memory as a whole.
const MESSAGE_BYTES_MAX: usize = 256 << 20;
