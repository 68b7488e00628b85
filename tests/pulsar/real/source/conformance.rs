//! The rules of `LogSource`, and what the source's own applications may expect.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::BytesMut;
use georepl::replicator::conformance::{SourceFixture, check_source};
use georepl::replicator::message::Message;
use georepl::replicator::pulsar::source::CursorOptions;
use georepl::replicator::pulsar::wire::{self, Command, Packet};
use georepl::replicator::pulsar::{PulsarConfig, PulsarOptions, PulsarSource};
use georepl::replicator::source::LogSource;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::Route;
use crate::real::SHARED;
use crate::west::PATIENCE;

struct Fixture {
    route: Route<'static>,
    config: PulsarConfig,
    created: Mutex<HashSet<String>>,
}

impl Fixture {
    fn topic(&self, name: &str) -> String {
        let own = name.rsplit('/').next().unwrap();
        if self.created.lock().insert(own.to_owned()) {
            self.route.admin(format!("topic persistent://{}/{own}", self.route.namespace));
        }
        format!("persistent://{}/{own}", self.route.namespace)
    }
}

async fn exchange(stream: &mut TcpStream, command: impl Into<Command>, message: &[u8]) -> Command {
    let mut buffer = BytesMut::new();
    wire::put(&mut buffer, command, &[message]);
    send(stream, buffer).await
}

async fn send(stream: &mut TcpStream, mut buffer: BytesMut) -> Command {
    stream.write_all_buf(&mut buffer).await.unwrap();
    loop {
        match Packet::take(&mut buffer, 1 << 20).unwrap() {
            Some(packet) => return packet.command.unwrap(),
            None => assert_ne!(stream.read_buf(&mut buffer).await.unwrap(), 0),
        }
    }
}

#[async_trait]
impl SourceFixture for Fixture {
    async fn open(&self, topic: &str) -> Arc<dyn LogSource> {
        let source = PulsarSource::new(self.config.clone(), PulsarOptions::default()).unwrap();
        // The suite leaves the earlier cursor connected.
        let mut options = CursorOptions::default();
        options.evict = true;
        source.open(&self.topic(topic), "east", &options).await.unwrap()
    }

    /// The official client cannot set a message's origin.
    async fn append(&self, topic: &str, messages: Vec<Message>) {
        let address = self.config.service_url.trim_start_matches("pulsar://");
        let stream = &mut TcpStream::connect(address).await.unwrap();
        exchange(stream, wire::Connect { protocol_version: Some(21), ..Default::default() }, &[])
            .await;
        exchange(stream, wire::Producer { topic: self.topic(topic), ..Default::default() }, &[])
            .await;
        for (sequence_id, message) in (0..).zip(messages) {
            let command = wire::Send { sequence_id, ..Default::default() };
            let response = exchange(stream, command, &message.encode("test", sequence_id)).await;
            assert!(matches!(response, Command::SendReceipt(_)), "{response:?}");
        }
    }

    fn timeout(&self) -> Duration {
        PATIENCE
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cursor_follows_the_rules_of_a_log_source() {
    let config = PulsarConfig {
        admin_url: Some(SHARED.servers.variable("WEST_ADMIN")),
        cluster: Some("west".into()),
        request_timeout: PATIENCE / 3,
        ..PulsarConfig::new(SHARED.servers.variable("WEST_BROKER"))
    };
    let fixture = Fixture { route: Route::new(&SHARED), config, created: Mutex::default() };
    check_source(&fixture).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn application_can_register_the_first_schema_while_georepl_follows() {
    let route = Route::new(&SHARED);
    let topic = route.topic("t");
    let _following = route.shell.spawn(&route.line("replicate", &format!("{topic} --follow")));
    SHARED.java_until(format!("admin west stats {topic}"), |stats| {
        stats["subscriptions"]
            .as_object()
            .is_some_and(|anchor_and_reader| anchor_and_reader.len() == 2)
    });
    let broker = SHARED.servers.variable("WEST_BROKER");
    let stream = &mut TcpStream::connect(broker.trim_start_matches("pulsar://")).await.unwrap();
    exchange(stream, wire::Connect { protocol_version: Some(21), ..Default::default() }, &[]).await;
    // `wire::Subscribe` has no field 12, which here is the schema STRING.
    let field = |tag: u8, bytes: &[u8]| [&[tag << 3 | 2, bytes.len() as u8], bytes].concat();
    let (numbers, schema) =
        (vec![0x18, 0, 0x20, 1, 0x28, 1], field(12, &[0x0a, 0, 0x1a, 0, 0x20, 1]));
    let subscribe = [field(1, topic.as_bytes()), field(2, b"app"), numbers, schema].concat();
    let command = [vec![0x08, 4], field(4, &subscribe)].concat();
    let [whole, own] = [4, 0].map(|more| (command.len() as u32 + more).to_be_bytes());
    let response = send(stream, BytesMut::from(&[&whole, &own, &command[..]].concat()[..])).await;
    assert!(matches!(response, Command::Success(_)), "{response:?}");
}
