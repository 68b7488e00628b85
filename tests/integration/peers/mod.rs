//! Replication between regions through the peer protocol, on loopback.

mod links;
mod tls;
mod verify;

use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use georepl::cursor::{ManagedLedgerConfig, Offset, Position};
use georepl::manager::{Options, Remote, Replication};
use georepl::peer::{
    self, Access, Compression, ListenerConfig, PeerConfig, PeerListener, PeerRemote,
};
use georepl::replicator::EmbeddedTopics;
use georepl::replicator::message::{Frame, MessageMetadata, compose};
use georepl::{Admin, Manager, Region};

const ORDERS: &str = "persistent://public/default/orders";
const PAYMENTS: &str = "persistent://public/default/payments";
const TIMEOUT: Duration = Duration::from_secs(120);

struct Pair {
    west: Admin,
    east: Arc<Region>,
    listener: PeerListener,
}

impl Pair {
    async fn new(config: ListenerConfig) -> Self {
        let east = region("east");
        let listener = peer::listen(east.clone(), config).await.expect("it listens");
        Self { west: Admin::new(Manager::new(region("west"))), east, listener }
    }

    fn client(&self) -> PeerConfig {
        client("georepl", self.listener.local_addr())
    }

    fn start(&self, topic: &str, config: PeerConfig) -> Replication {
        let remote = Remote::new("east", Arc::new(PeerRemote::new(config).expect("it is valid")));
        self.west.manager().start(topic, &remote, Options::new()).expect("it starts")
    }

    async fn publish(&self, topic: &str, numbers: Range<u64>) -> Vec<Position> {
        publish(self.west.try_region().expect("the source is a region"), topic, numbers).await
    }

    /// Waits until east has exactly the messages before `end`, in order.
    fn expect<'a>(&'a self, topic: &'a str, end: u64) -> BoxFuture<'a, ()> {
        async move {
            let topic = self.east.topic(topic).await.expect("it opens");
            let (ledger, mut found) = (topic.ledger(), Vec::new());
            until(|| ledger.end().get() >= end).await;
            while found.len() < ledger.end().get() as usize {
                let from = Offset::new(found.len() as u64);
                let entries = ledger.read(from, ledger.end(), 1 << 20).await.expect("it reads");
                let frames = entries.into_iter().flat_map(|entry| Frame::parse(entry.payload));
                found.extend(frames.map(|frame| frame.payload()));
            }
            assert!(found.into_iter().eq((0..end).map(payload)));
        }
        .boxed()
    }
}

fn region(name: &str) -> Arc<Region> {
    let ledgers = ManagedLedgerConfig { ledger_entries_max: 100, ..Default::default() };
    Arc::new(Region::builder().name(name).ledgers(ledgers).in_memory())
}

fn loopback() -> ListenerConfig {
    let mut config = ListenerConfig::new(([127, 0, 0, 1], 0).into());
    (config.allow_plaintext, config.access) = (true, Some(Access::default().allow("*", ["*"])));
    config.limits.handshake_timeout = TIMEOUT;
    config
}

fn client(scheme: &str, address: SocketAddr) -> PeerConfig {
    let mut config = PeerConfig::new(format!("{scheme}://{address}"));
    (config.request_timeout, config.keep_alive) = (TIMEOUT, TIMEOUT);
    config
}

fn payload(number: u64) -> String {
    format!("{number:0200}")
}

fn publish<'a>(
    region: &'a Region,
    topic: &'a str,
    numbers: Range<u64>,
) -> BoxFuture<'a, Vec<Position>> {
    let frame = |number| compose(&MessageMetadata::default(), payload(number).as_bytes());
    let frames = numbers.map(frame).collect();
    async move {
        let topic = region.topic(topic).await.expect("it opens");
        topic.publish_batch(frames).await.expect("they are stored")
    }
    .boxed()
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
async fn compression_sends_fewer_bytes_and_the_same_messages() {
    let mut bytes = Vec::new();
    for compression in [Compression::None, Compression::Lz4] {
        let pair = Pair::new(loopback()).await;
        let mut config = pair.client();
        config.compression = compression;
        pair.publish(ORDERS, 0..500).await;
        pair.start(ORDERS, config);
        pair.expect(ORDERS, 500).await;
        bytes.push(pair.listener.peers()[0].bytes);
    }
    assert!(bytes[1] < bytes[0] / 3, "{bytes:?}");
}

#[tokio::test]
async fn reload_ends_only_the_sessions_that_are_no_longer_allowed() {
    let allowing = |topics: &[&str]| {
        let mut config = loopback();
        config.access = Some(Access::default().allow("west", topics));
        config
    };
    let pair = Pair::new(allowing(&["orders", "payments"])).await;
    let mut replications = Vec::new();
    for topic in [ORDERS, PAYMENTS] {
        pair.publish(topic, 0..1).await;
        replications.push(pair.start(topic, pair.client()));
        pair.expect(topic, 1).await;
    }
    let rewinds = replications[0].progress().rewinds;
    pair.listener.reload(allowing(&["orders"])).unwrap();
    until(|| pair.listener.peers().iter().map(|peer| peer.sessions).sum::<u64>() == 1).await;
    for topic in [ORDERS, PAYMENTS] {
        pair.publish(topic, 1..2).await;
    }
    until(|| replications[1].progress().why.contains("west may not write")).await;
    pair.expect(ORDERS, 2).await;
    pair.expect(PAYMENTS, 1).await;
    assert_eq!(replications[0].progress().rewinds, rewinds);

    let mut moved = allowing(&["*"]);
    moved.address.set_port(1);
    assert_says(pair.listener.reload(moved).unwrap_err(), "needs a restart");
    pair.listener.reload(allowing(&["*"])).unwrap();
    pair.expect(PAYMENTS, 2).await;
    let stranger = PeerRemote::new(pair.client()).unwrap().name("north").await;
    assert_says(stranger.unwrap_err(), "north is not on the allow list of east");
}

#[tokio::test]
async fn region_with_another_name_gets_nothing() {
    let pair = Pair::new(loopback()).await;
    let mut config = pair.client();
    config.cluster = Some("north".into());
    pair.publish(ORDERS, 0..1).await;
    let replication = pair.start(ORDERS, config);
    until(|| replication.progress().why.contains("is east, not north")).await;
    assert_eq!(pair.east.topics().await.unwrap(), [""; 0]);
}

#[tokio::test]
async fn session_tries_the_next_host_if_one_cannot_open_the_topic() {
    let mut only_payments = loopback();
    only_payments.access = Some(Access::default().allow("west", ["payments"]));
    let (pair, other) = (Pair::new(loopback()).await, Pair::new(only_payments).await);
    let mut config = other.client();
    config.url += &format!(",{}", pair.listener.local_addr());
    pair.publish(ORDERS, 0..10).await;
    pair.start(ORDERS, config);
    pair.expect(ORDERS, 10).await;
    assert_eq!(other.listener.peers().len(), 1, "it was tried first");
}
