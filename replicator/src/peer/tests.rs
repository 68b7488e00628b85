//! Client and listener over loopback, with a destination that stores nothing.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::join_all;
use futures::{FutureExt, StreamExt};
use georepl_cursor::Position;
use georepl_storage::{EntryId, LedgerId};
use h2::client::SendRequest;
use parking_lot::Mutex;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;

use super::stream::{Reader, Writer};
use super::wire::{self, Hello, Message, Open, PATH, RESPONSE_BYTES_MAX};
use super::*;
use crate::verify::{Copied, CopyReader, Scan, VerifyError};
use crate::{
    EventSink, OpenError, OpenedSession, Opening, Outgoing, Prepared, Receipt, RemoteProducer,
    RemoteSession, SessionEvent, SessionEvents, SessionId, Source,
};

const TIMEOUT: Duration = Duration::from_secs(120);
const BUFFER_BYTES: usize = 4 << 20;

/// Confirms every entry at once, except in topics whose names start with `stalled` or `full`.
#[derive(Default)]
struct Fake {
    /// The payload bytes that stalled sessions hold.
    held: Arc<AtomicUsize>,
    is_writing: AtomicBool,
}

struct FakeSession {
    topic: Arc<str>,
    events: SessionEvents,
    held: Arc<AtomicUsize>,
}

impl Destination for Fake {
    fn name(&self) -> &str {
        "east"
    }

    fn since_last_write(&self) -> Option<Duration> {
        self.is_writing.load(SeqCst).then_some(Duration::ZERO)
    }
}

#[async_trait]
impl RemoteProducer for Fake {
    async fn open(&self, it: Opening, events: SessionEvents) -> Result<OpenedSession, OpenError> {
        let session = FakeSession { topic: it.source.topic, events, held: self.held.clone() };
        Ok(OpenedSession { watermark: None, session: Box::new(session) })
    }
}

#[async_trait]
impl CopyReader for Fake {
    async fn copies(&self, _: &Source) -> Result<Scan<Copied>, VerifyError> {
        Ok(futures::stream::empty().boxed())
    }
}

impl RemoteSession for FakeSession {
    fn submit(&mut self, batch: Vec<Outgoing<Prepared>>) {
        if self.topic.starts_with("full") {
            self.events.not_writable("over quota");
        } else if self.topic.starts_with("stalled") {
            self.held.fetch_add(batch.iter().map(|sent| sent.entry.payload.len()).sum(), SeqCst);
        } else {
            self.events.receipts(batch.iter().map(|it| Receipt::Published(it.position)).collect());
        }
    }
}

/// What a session has reported.
#[derive(Default)]
struct Seen {
    receipts: Mutex<Vec<Receipt>>,
    others: Mutex<Vec<SessionEvent>>,
    progress: AtomicUsize,
}

impl EventSink for Seen {
    fn session_event(&self, _: SessionId, event: SessionEvent) {
        match event {
            SessionEvent::Receipts(receipts) => self.receipts.lock().extend(receipts),
            other => self.others.lock().push(other),
        }
    }

    fn session_progress(&self, _: SessionId) {
        self.progress.fetch_add(1, SeqCst);
    }
}

struct Setup {
    fake: Arc<Fake>,
    listener: PeerListener,
    client: PeerRemote,
}

impl Setup {
    async fn new(change: impl FnOnce(&mut ListenerLimits)) -> Self {
        let (fake, mut config) = (Arc::new(Fake::default()), loopback());
        (config.limits.frame_bytes, config.limits.buffer_bytes) = (256 << 10, BUFFER_BYTES as u32);
        change(&mut config.limits);
        let listener = PeerListener::bind(fake.clone(), config).await.unwrap();
        Self { fake, client: client(&listener), listener }
    }

    async fn open(&self, topic: &str) -> Result<(Box<dyn RemoteSession>, Arc<Seen>), OpenError> {
        let seen = Arc::new(Seen::default());
        let events = SessionEvents::new(SessionId::default(), seen.clone());
        Ok((self.client.open(opening(topic), events).await?.session, seen))
    }

    /// A connection that follows no rule of the client, and the response to its hello.
    async fn raw(&self, version: u32) -> (SendRequest<Bytes>, Message, (Reader, Writer)) {
        let stream = TcpStream::connect(self.listener.local_addr()).await.unwrap();
        let (requests, driver) = h2::client::handshake(stream).await.unwrap();
        tokio::spawn(driver);
        let (cluster, keep_alive_ms) = ("west".into(), 300_000);
        let hello = Hello { version_min: version, version_max: 9, cluster, keep_alive_ms };
        let (response, stream) = request(&requests, Message::Hello(hello)).await;
        (requests, response, stream)
    }
}

fn loopback() -> ListenerConfig {
    let mut config = ListenerConfig::new("127.0.0.1:0".parse().unwrap());
    (config.allow_plaintext, config.access) = (true, Some(Access::default().allow("*", ["*"])));
    config
}

fn client(listener: &PeerListener) -> PeerRemote {
    let config = PeerConfig::new(format!("georepl://{}", listener.local_addr()));
    let config = PeerConfig { request_timeout: TIMEOUT, keep_alive: TIMEOUT, ..config };
    PeerRemote::new(config).unwrap()
}

fn opening(topic: &str) -> Opening {
    let mut opening = Open::default().into_opening("west");
    opening.source.topic = topic.into();
    opening
}

fn entries(count: u64, bytes: usize) -> Vec<Outgoing<Prepared>> {
    let entry = Prepared { head: Bytes::new(), payload: vec![0; bytes].into(), checksum: 0 };
    let position = |number| Position::new(LedgerId(1), EntryId(number));
    let send =
        |number| Outgoing { previous: None, position: position(number), entry: entry.clone() };
    (0..count).map(send).collect()
}

async fn request(requests: &SendRequest<Bytes>, first: Message) -> (Message, (Reader, Writer)) {
    let request = http::Request::post(format!("http://test{PATH}")).body(()).unwrap();
    let (response, stream) =
        requests.clone().ready().await.unwrap().send_request(request, false).unwrap();
    let mut writer = Writer(stream);
    writer.message(&first).await.unwrap();
    let mut reader = Reader::new(response.await.unwrap().into_body());
    (reader.message(RESPONSE_BYTES_MAX).await.unwrap(), (reader, writer))
}

#[track_caller]
fn until(condition: impl Fn() -> bool) -> impl Future<Output = ()> {
    let caller = std::panic::Location::caller();
    let wait = async move {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, wait).map(move |met| assert!(met.is_ok(), "{caller}"))
}

#[track_caller]
fn assert_says(error: impl ToString, expected: &str) {
    let error = error.to_string();
    assert!(error.contains(expected), "{error}");
}

#[tokio::test]
async fn stalled_topics_hold_a_bounded_buffer_and_delay_no_other() {
    let (setup, mut stalled) = (Setup::new(|_| {}).await, Vec::new());
    for number in 0..20 {
        let held = setup.fake.held.load(SeqCst);
        let (mut session, _) = setup.open(&format!("stalled-{number}")).await.unwrap();
        session.submit(entries(1000, 10_000));
        stalled.push(session);
        until(|| setup.fake.held.load(SeqCst) > held).await;
    }
    let (mut session, seen) = setup.open("healthy").await.unwrap();
    session.submit(entries(1000, 10_000));
    session.submit(entries(10, 250 << 10));
    until(|| seen.receipts.lock().len() == 1010).await;
    assert!(setup.fake.held.load(SeqCst) <= BUFFER_BYTES);
    assert_eq!(setup.listener.peers().len(), 1);
}

#[tokio::test]
async fn ended_sessions_return_their_share_of_the_buffer() {
    let setup = Setup::new(|_| {}).await;
    for round in 1..=10 {
        let (mut session, _) = setup.open("stalled").await.unwrap();
        session.submit(entries(100, 10_000));
        until(|| setup.fake.held.load(SeqCst) == round * 1_000_000).await;
    }
}

#[tokio::test]
async fn listener_stops_reading_from_a_client_that_ignores_the_buffer() {
    let setup = Setup::new(|_| {}).await;
    let (requests, _, (mut heartbeats, _control)) = setup.raw(1).await;
    let (_, (_reader, mut writer)) =
        request(&requests, Message::Open(Open::new(&opening("stalled")))).await;
    // All of it fits the HTTP/2 window, and expands to five times the buffer.
    for _ in 0..100 {
        writer
            .frame(wire::encode_entries(&entries(1, 200_000), wire::Encoding::Lz4))
            .await
            .unwrap();
    }
    until(|| setup.fake.held.load(SeqCst) >= 4_000_000).await;
    while heartbeats.message(RESPONSE_BYTES_MAX).await.unwrap() != Message::Heartbeat(false) {}
    assert_eq!(setup.fake.held.load(SeqCst), 4_000_000);
    drop((writer, _reader));
    until(|| setup.listener.peers()[0].sessions == 0).await;
}

#[tokio::test]
async fn slow_storage_reports_progress_to_the_sessions_that_wait_for_it() {
    let setup = Setup::new(|_| {}).await;
    let (mut waiting, at_waiting) = setup.open("stalled").await.unwrap();
    let (mut full, at_full) = setup.open("full").await.unwrap();
    let (_idle, at_idle) = setup.open("idle").await.unwrap();
    waiting.submit(entries(1, 1));
    full.submit(entries(1, 1));
    until(|| *at_full.others.lock() == [SessionEvent::NotWritable("over quota".into())]).await;
    let count = || [&at_waiting, &at_full, &at_idle].map(|seen| seen.progress.load(SeqCst));
    let before = count();
    setup.fake.is_writing.store(true, SeqCst);
    until(|| count()[0] >= before[0] + 3).await;
    assert_eq!(count()[1..], before[1..]);
}

#[tokio::test]
async fn thousands_of_sessions_open_and_end_together_on_one_connection() {
    let setup = Setup::new(|_| {}).await;
    let (mut kept, seen) = setup.open("kept").await.unwrap();
    let topics: Vec<_> = (0..2000).map(|number| number.to_string()).collect();
    let opened = join_all(topics.iter().map(|topic| setup.open(topic))).await;
    assert_eq!(setup.listener.peers()[0].sessions, 2001);
    for (mut session, _) in opened.into_iter().map(Result::unwrap) {
        session.submit(entries(1, 10));
        tokio::task::yield_now().await;
    }
    until(|| setup.listener.peers()[0].sessions == 1).await;
    kept.submit(entries(1, 10));
    until(|| seen.receipts.lock().len() == 1).await;
}

#[tokio::test]
async fn connections_and_topics_beyond_the_limits_are_refused_until_there_is_room() {
    let setup = Setup::new(|limits| (limits.connections, limits.topics) = (1, 1)).await;
    let first = setup.open("first").await.unwrap();
    assert_says(setup.open("second").await.err().unwrap(), "limit of 1 topics");
    let other = client(&setup.listener);
    assert_says(other.name("north").await.unwrap_err(), "limit of 1 connections");
    drop(first);
    until(|| setup.listener.peers()[0].sessions == 0).await;
    drop((setup.open("second").await.unwrap(), setup.client));
    until(|| setup.listener.peers().is_empty()).await;
    assert_eq!(&*other.name("north").await.unwrap(), "east");
}

#[tokio::test]
async fn entry_above_the_frame_limit_is_refused_on_both_sides() {
    let setup = Setup::new(|_| {}).await;
    let (mut session, seen) = setup.open("large").await.unwrap();
    session.submit(entries(1, 256 << 10));
    until(|| !seen.receipts.lock().is_empty()).await;
    let Receipt::Refused(_, refusal) = seen.receipts.lock()[0].clone() else { panic!("accepted") };
    assert_says(refusal, "frame limit of 262144");

    let (requests, _, _control) = setup.raw(1).await;
    let (_, (mut reader, mut writer)) =
        request(&requests, Message::Open(Open::new(&opening("large")))).await;
    let frame = wire::encode_entries(&entries(1, 256 << 10), wire::Encoding::Plain);
    writer.frame(frame.slice(..wire::HEADER_BYTES)).await.unwrap();
    let response = reader.message(RESPONSE_BYTES_MAX).await.unwrap();
    assert_says(response.into_error(), "exceeds the limit of 262144");
}

#[tokio::test]
async fn newer_client_is_served_only_if_it_still_speaks_this_version() {
    let setup = Setup::new(|_| {}).await;
    let (requests, Message::Welcome(welcome), _control) = setup.raw(1).await else { panic!() };
    assert_eq!((welcome.version, &*welcome.cluster), (1, "east"));
    assert_says(request(&requests, Message::End(())).await.0.into_error(), "unexpected request");
    assert_says(setup.raw(2).await.1.into_error(), "versions 2 to 9, and the listener 1 to 1");
}

#[tokio::test]
async fn silent_connection_is_closed_after_the_handshake_timeout() {
    let setup = Setup::new(|limits| limits.handshake_timeout = Duration::from_millis(50)).await;
    let mut stream = TcpStream::connect(setup.listener.local_addr()).await.unwrap();
    let mut received = Vec::new();
    tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut received)).await.unwrap().unwrap();
}

#[tokio::test]
async fn invalid_names_and_the_listeners_own_are_refused() {
    let setup = Setup::new(|_| {}).await;
    assert_says(setup.client.name("east").await.unwrap_err(), "both regions are named east");
    assert_says(setup.client.name("a\nb").await.unwrap_err(), "invalid cluster name");
}

#[test]
fn listener_without_tls_needs_the_flag_and_an_allow_list_also_on_loopback() {
    for address in ["0.0.0.0:7650", "127.0.0.1:7650", "[::1]:7650"] {
        let mut config = ListenerConfig::new(address.parse().unwrap());
        assert_says(config.validate().unwrap_err(), "allow_plaintext = true (--allow-plaintext)");
        config.allow_plaintext = true;
        assert_says(config.validate().unwrap_err(), "needs an allow list");
        config.access = Some(Access::default());
        assert_eq!(config.validate(), Ok(()));
        config.limits.buffer_bytes = 8 << 20;
        assert_says(config.validate().unwrap_err(), "four times the maximum frame size");
    }
}
