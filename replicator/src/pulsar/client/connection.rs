//! One connection to a broker, for lookups or for the producers and readers of some topics.
//!
//! It decides nothing about entries. It matches answers to requests, hands what is for a producer or a reader to that one's
//! mailbox, and writes everything that is ready in one write. When it ends everybody hears why, and it is never used again.

use std::collections::HashMap;
use std::convert::Infallible;
use std::io::IoSlice;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;

use bytes::{Buf, Bytes, BytesMut};
use georepl_storage::Mailbox;
use georepl_storage::net::Stream;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot};

use super::address::Address;
use super::config::silent;
use super::error::{PulsarError, one_line};
use super::settings::Settings;
use crate::pulsar::wire::{self, Command, MESSAGE_BYTES_DEFAULT, PADDING_BYTES, Packet, Packets};

/// The way to a broker.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Route {
    pub(crate) address: Address,
    /// The broker, if `address` is a proxy in front of it.
    pub(crate) behind: Option<Address>,
}

/// What a producer or a reader hears.
pub(crate) enum Heard {
    Receipt(wire::SendReceipt),
    /// With the open messages of a partly acknowledged batch.
    Message(wire::MessageId, Bytes, Option<Box<wire::AckSet>>),
    Other(Box<Command>),
    Ended(Box<PulsarError>),
}

/// A connection. It is closed when this is dropped.
pub(crate) struct Connection {
    shared: Arc<Shared>,
    /// The largest message that the broker takes.
    pub(crate) message_bytes_max: usize,
    pub(crate) server_version: String,
    /// Behind a proxy, it is the broker's.
    pub(crate) protocol_version: i32,
    /// Whether it can be asked for a topic's partitions without creating the topic.
    pub(crate) reports_missing_topics: bool,
    /// Whether its receipts name source positions.
    pub(crate) knows_positions: bool,
    /// Whether the other end is a proxy, once a lookup has shown that.
    pub(crate) is_proxy: std::sync::OnceLock<bool>,
    /// For requests, producers and readers alike.
    next_id: AtomicU64,
    /// Bytes of messages that may wait to be written.
    room: Arc<Semaphore>,
}

struct Shared {
    config: Arc<Settings>,
    /// The token of the latest login.
    token: Mutex<Bytes>,
    route: Route,
    outbox: Mailbox<(Packets, Option<OwnedSemaphorePermit>)>,
    /// Commands that may wait to be written because the broker asked for them.
    replies: Arc<Semaphore>,
    waiting: Mutex<Result<Waiting, PulsarError>>,
    bytes_read: AtomicU64,
    /// Writes that completed after waiting for the socket. Unlike other writes, they show that the peer receives data.
    uploads: AtomicU64,
    pings: AtomicU64,
    pongs: AtomicU64,
    ended: Notify,
}

/// A response, with the reader's mark-delete position if it carries one.
pub(crate) type Response<A> = (A, Option<wire::MessageId>);

#[derive(Default)]
struct Waiting {
    requests: HashMap<u64, oneshot::Sender<Result<Response<Command>, PulsarError>>>,
    listeners: HashMap<u64, Arc<Mailbox<Heard>>>,
}

/// A producer or a reader at the broker. It is closed there when this is dropped.
pub(crate) struct Seat {
    pub(crate) connection: Arc<Connection>,
    pub(crate) id: u64,
    close: Close,
}

/// The command that closes a seat, by the seat's id and the request's.
pub(crate) type Close = fn(u64, u64) -> Command;

pub(crate) const PRODUCER: Close = |producer_id, request_id| {
    wire::CloseProducer { producer_id, request_id, ..Default::default() }.into()
};
pub(crate) const READER: Close =
    |consumer_id, request_id| wire::CloseConsumer { consumer_id, request_id }.into();

impl Connection {
    /// Connects and logs in. A dropped call leaves nothing behind.
    pub(crate) async fn open(config: Arc<Settings>, route: Route) -> Result<Self, PulsarError> {
        let login = credentials(&config).await?;
        let token = login.auth_data.clone().unwrap_or_default();
        let greeted = config.in_time(&route.address, Box::pin(greet(&config, &route, login))).await;
        if greeted.as_ref().is_err_and(|error| error.is(wire::ServerError::AuthenticationError)) {
            config.discard_token(&token);
        }
        let (stream, buffer, connected) = greeted?;
        let limit = connected.max_message_size.and_then(|bytes| usize::try_from(bytes).ok());
        let message_bytes_max = limit.unwrap_or(MESSAGE_BYTES_DEFAULT).min(MESSAGE_BYTES_MAX);
        let shared = Arc::new(Shared {
            config,
            token: Mutex::new(token),
            route,
            outbox: Mailbox::new(),
            replies: Arc::new(Semaphore::new(REPLIES_MAX)),
            waiting: Mutex::new(Ok(Waiting::default())),
            bytes_read: AtomicU64::new(0),
            uploads: AtomicU64::new(0),
            pings: AtomicU64::new(0),
            pongs: AtomicU64::new(0),
            ended: Notify::new(),
        });
        // What is read back may be older than the limit.
        let frame_bytes_max = message_bytes_max.max(MESSAGE_BYTES_DEFAULT) + 2 * PADDING_BYTES;
        tokio::spawn(shared.clone().run(stream, buffer, frame_bytes_max));
        Ok(Self {
            shared,
            message_bytes_max,
            server_version: one_line(&connected.server_version),
            protocol_version: connected.protocol_version(),
            reports_missing_topics: connected
                .feature_flags
                .as_ref()
                .is_some_and(|f| f.partitioned_metadata_without_auto_creation()),
            knows_positions: connected.feature_flags.is_some_and(|f| f.repl_dedup_by_lid_and_eid()),
            is_proxy: std::sync::OnceLock::new(),
            next_id: AtomicU64::new(UNASKED + 1),
            room: Arc::new(Semaphore::new(ROOM_BYTES)),
        })
    }

    pub(crate) fn route(&self) -> &Route {
        &self.shared.route
    }

    pub(crate) fn config(&self) -> &Settings {
        &self.shared.config
    }

    /// Whether its last message ID may ignore an open transaction, or be that of the compacted ledger for
    /// a consumer that does not read that.
    pub(crate) const fn may_report_wrong_end(&self) -> bool {
        // A proxy announces its own features, but the broker's protocol version.
        !self.knows_positions || self.protocol_version < PROTOCOL_VERSION
    }

    pub(crate) fn is_open(&self) -> bool {
        self.shared.waiting.lock().is_ok()
    }

    /// The id for a producer or a reader, whose news go to `mailbox`.
    pub(crate) fn seat(self: &Arc<Self>, mailbox: Arc<Mailbox<Heard>>, close: Close) -> Seat {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        if let Ok(waiting) = &mut *self.shared.waiting.lock() {
            waiting.listeners.insert(id, mailbox);
        }
        Seat { connection: self.clone(), id, close }
    }

    /// The answer to the request that is made of an id. Cancel-safe.
    pub(crate) async fn ask<Q: Into<Command>, A: TryFrom<Command>>(
        &self,
        request: impl FnOnce(u64) -> Q,
    ) -> Result<A, PulsarError> {
        Ok(self.request(|id| Packets::of(request(id))).await?.0)
    }

    /// As [`Connection::ask`], for commands with fields that their structs lack.
    pub(crate) async fn request<A: TryFrom<Command>>(
        &self,
        request: impl FnOnce(u64) -> Packets,
    ) -> Result<Response<A>, PulsarError> {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        self.shared.ask(id, request(id)).await
    }

    /// Sends a ping, and returns the value of [`Connection::pongs`] at which it is answered.
    pub(crate) fn ping(&self) -> u64 {
        self.shared.ping()
    }

    pub(crate) fn pongs(&self) -> u64 {
        self.shared.pongs.load(Ordering::Relaxed)
    }

    /// A number that grows while the peer sends or receives data.
    pub(crate) fn traffic(&self) -> u64 {
        self.shared.traffic()
    }

    pub(crate) fn bytes_read(&self) -> u64 {
        self.shared.bytes_read.load(Ordering::Relaxed)
    }

    /// Sends a command that has no answer.
    pub(crate) fn tell(&self, command: impl Into<Command>) {
        self.post(Packets::of(command));
    }

    /// As [`Connection::tell`], for an encoded command.
    pub(crate) fn post(&self, command: Packets) {
        self.shared.outbox.push((command, None));
    }

    /// Takes `frames` when there is room for them, so that little is left to be written when a session stops sending.
    /// Cancel-safe: until then they stay where they are.
    pub(crate) async fn send(&self, frames: &mut Packets) {
        let bytes = frames.len().min(ROOM_BYTES) as u32;
        let room = self.room.clone().acquire_many_owned(bytes).await.ok();
        self.shared.outbox.push((std::mem::take(frames), room));
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.shared.end(self.shared.failure("the client closed the connection"));
    }
}

impl Seat {
    /// Makes the producer or the reader, by a request whose id is the seat's.
    pub(crate) async fn take<A: TryFrom<Command>>(
        &self,
        request: impl Into<Command>,
    ) -> Result<A, PulsarError> {
        self.take_with(Packets::of(request)).await
    }

    /// As [`Seat::take`], for an encoded command.
    pub(crate) async fn take_with<A: TryFrom<Command>>(
        &self,
        request: Packets,
    ) -> Result<A, PulsarError> {
        Ok(self.connection.shared.ask(self.id, request).await?.0)
    }

    /// Closes it. A broker answers when it has answered for all that it was sent.
    pub(crate) async fn leave(self) -> Result<(), PulsarError> {
        self.close().await
    }

    /// As [`Seat::leave`], for a seat that is about to be replaced.
    pub(crate) async fn close(&self) -> Result<(), PulsarError> {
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
    async fn ask<A: TryFrom<Command>>(
        &self,
        id: u64,
        request: Packets,
    ) -> Result<Response<A>, PulsarError> {
        let (reply, answer) = oneshot::channel();
        self.waiting.lock().as_mut().map_err(|ended| ended.clone())?.requests.insert(id, reply);
        let _asked = Asked(self, id);
        self.outbox.push((request, None));
        let (answer, mark_delete) = tokio::select! {
            biased;
            Ok(answer) = answer => answer?,
            error = self.request_timeout() => return Err(error),
        };
        let unexpected = |_| self.failure("the broker sent an unexpected response");
        Ok((answer.try_into().map_err(unexpected)?, mark_delete))
    }

    /// Completes when the request that was just queued has timed out.
    ///
    /// The request may wait behind entries. A ping follows it, and until the pong arrives any traffic extends the timeout. A
    /// connection without any traffic is closed; one that only leaves this request unanswered is kept for its other users.
    async fn request_timeout(&self) -> PulsarError {
        let half = self.config.request_timeout / 2;
        let error = || silent(&self.route.address, self.config.request_timeout);
        let mut was_silent = self.is_silent_for(half).await;
        let (ping, mut was_queued) = (self.ping(), false);
        loop {
            let is_silent = self.is_silent_for(half).await;
            if self.pongs.load(Ordering::Relaxed) >= ping {
                break;
            }
            if was_silent && is_silent {
                self.end(error());
                return error();
            }
            (was_silent, was_queued) = (is_silent, true);
        }
        if was_queued {
            tokio::time::sleep(self.config.request_timeout).await;
        }
        error()
    }

    async fn is_silent_for(&self, span: std::time::Duration) -> bool {
        let before = self.traffic();
        tokio::time::sleep(span).await;
        self.traffic() == before
    }

    fn traffic(&self) -> u64 {
        self.bytes_read.load(Ordering::Relaxed) + self.uploads.load(Ordering::Relaxed)
    }

    fn ping(&self) -> u64 {
        self.outbox.push((Packets::of(wire::Ping {}), None));
        self.pings.fetch_add(1, Ordering::Relaxed) + 1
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
                match self.upload(to.write_vectored(left)).await? {
                    0 => return Err(std::io::ErrorKind::WriteZero.into()),
                    written => IoSlice::advance_slices(&mut left, written),
                }
            }
            to.flush().await?;
            ready.clear();
        }
    }

    async fn upload<T>(&self, write: impl Future<Output = T>) -> T {
        let mut write = pin!(write);
        // A task that yields to the scheduler has not waited for the socket.
        let first = std::future::poll_fn(|context| Poll::Ready(write.as_mut().poll(context)));
        if let Poll::Ready(written) = tokio::task::coop::unconstrained(first).await {
            return written;
        }
        let written = write.await;
        self.uploads.fetch_add(1, Ordering::Relaxed);
        written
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
            let before = buffer.len();
            fill(&mut from, &mut buffer, &self.route.address).await?;
            self.bytes_read.fetch_add((buffer.len() - before) as u64, Ordering::Relaxed);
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
            let mark_delete = wire::leading_mark_delete(buffer);
            let ack_set = wire::leading_ack_set(buffer);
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
                    news.push((consumer_id, Heard::Message(message_id, message, ack_set)));
                }
                Command::SendError(wire::SendError { producer_id: id, .. })
                | Command::CloseProducer(wire::CloseProducer { producer_id: id, .. })
                | Command::CloseConsumer(wire::CloseConsumer { consumer_id: id, .. })
                | Command::TopicMigrated(wire::TopicMigrated { resource_id: id, .. }) => {
                    news.push((id, Heard::Other(Box::new(command))));
                }
                Command::Ping(_) => self.reply(wire::Pong {}),
                Command::Pong(_) => {
                    self.pongs.fetch_add(1, Ordering::Relaxed);
                }
                Command::AuthChallenge(_) => self.reply(wire::AuthResponse {
                    client_version: Some(CLIENT_VERSION.into()),
                    response: Some(self.renew_login().await?),
                    protocol_version: Some(PROTOCOL_VERSION),
                }),
                Command::Error(wire::Error { request_id: u64::MAX, error, message }) => {
                    return Err(PulsarError::server(error, &message));
                }
                answer => {
                    // Whoever hears that its producer is closed has all of its receipts by then.
                    self.deliver(news);
                    self.answer(answer, mark_delete);
                }
            }
        }
    }

    async fn renew_login(&self) -> Result<wire::AuthData, PulsarError> {
        let expired = self.token.lock().clone();
        self.config.discard_token(&expired);
        let login = credentials(&self.config).await?;
        *self.token.lock() = login.auth_data.clone().unwrap_or_default();
        Ok(login)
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

    fn answer(&self, answer: Command, mark_delete: Option<wire::MessageId>) {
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
            (Some(reply), answer) => drop(reply.send(error.map_or(Ok((answer, mark_delete)), Err))),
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
        loop {
            if self.is_silent_for(span).await {
                self.ping();
                if self.is_silent_for(span).await {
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
        tracing::debug!("Pulsar connection closed: {error}");
        *state = Err(error);
        self.outbox.close();
        self.ended.notify_one();
    }

    fn failure(&self, reason: impl ToString) -> PulsarError {
        PulsarError::link(&self.route.address, reason)
    }
}

async fn greet(
    config: &Settings,
    Route { address, behind }: &Route,
    wire::AuthData { auth_method_name, auth_data }: wire::AuthData,
) -> Result<(Box<dyn Stream>, BytesMut, wire::Connected), PulsarError> {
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
        match take(&mut buffer, HANDSHAKE_BYTES_MAX, address)?.map(|packet| packet.command) {
            Some(Some(Command::Connected(connected))) => return Ok((stream, buffer, connected)),
            Some(Some(Command::Error(no))) => {
                return Err(PulsarError::server(no.error, &no.message));
            }
            Some(_) => {}
            None => fill(&mut stream, &mut buffer, address).await?,
        }
    }
}

async fn credentials(config: &Settings) -> Result<wire::AuthData, PulsarError> {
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
        PulsarError::link(
            from,
            format_args!("the server does not speak the Pulsar protocol: {error}"),
        )
    })
}

async fn fill(
    stream: &mut (impl AsyncRead + Unpin),
    buffer: &mut BytesMut,
    address: &Address,
) -> Result<(), PulsarError> {
    wire::make_room(buffer);
    match stream.read_buf(buffer).await {
        Ok(0) => Err(PulsarError::link(address, "the broker closed the connection")),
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
const HANDSHAKE_BYTES_MAX: usize = 64 << 10;
/// More than the producers that are given up at once on one connection.
const REPLIES_MAX: usize = 16_384;
/// No broker is believed that names a higher limit: a frame is held in memory as a whole.
const MESSAGE_BYTES_MAX: usize = 256 << 20;
