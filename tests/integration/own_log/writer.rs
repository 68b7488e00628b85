//! A `LogWriter` that refuses messages, limits its batches, and loses or moves its topic.

use std::io;
use std::sync::Arc;

use async_trait::async_trait;
use georepl::Message;
use georepl::manager::{Options, Remote};
use georepl::replicator::conformance::{RemoteFixture, check_remote};
use georepl::replicator::source::BatchLimit;
use georepl::replicator::{LogRemote, LogWriter, Poison, RemoteProducer, Source};
use parking_lot::Mutex;

use super::{Broker, TOPIC, numbers};

const APPEND_BYTES_MAX: usize = 1_000_000;

#[derive(Default)]
struct Table {
    /// With their topics.
    messages: Vec<(Arc<str>, Message)>,
    checkpoints: std::collections::BTreeMap<Source, Vec<u8>>,
    refused_appends: usize,
}

/// A node of a database that takes 1,000,000 bytes in a transaction.
#[derive(Clone, Default)]
struct Writer {
    table: Arc<Mutex<Table>>,
    limit: BatchLimit,
    mistake: Option<Mistake>,
    cache: Arc<Mutex<std::collections::BTreeMap<Source, Vec<u8>>>>,
}

#[derive(Clone, Copy, PartialEq)]
enum Mistake {
    CachesCheckpoints,
    RefusesAsFailure,
    KeepsNothing,
}

impl Writer {
    fn payloads(&self) -> Vec<String> {
        let messages = self.table.lock().messages.clone().into_iter();
        messages.map(|(_, message)| String::from_utf8(message.payload.into()).unwrap()).collect()
    }

    fn delete(&self, topic: &str) {
        let mut table = self.table.lock();
        table.messages.retain(|(name, _)| **name != *topic);
        table.checkpoints.retain(|source, _| *source.topic != *topic);
    }

    fn remote(&self) -> Arc<LogRemote> {
        Arc::new(LogRemote::new(Arc::new(self.clone())))
    }
}

#[async_trait]
impl LogWriter for Writer {
    async fn append(&self, from: &Source, new: Vec<Message>, state: Vec<u8>) -> io::Result<()> {
        let mut table = self.table.lock();
        if new.iter().map(|message| message.payload.len()).sum::<usize>() > APPEND_BYTES_MAX {
            table.refused_appends += 1;
            return Err(match self.mistake {
                Some(Mistake::RefusesAsFailure) => io::Error::other("too large"),
                _ => io::Error::new(io::ErrorKind::InvalidData, "too large"),
            });
        }
        table.messages.extend(new.into_iter().map(|message| (from.topic.clone(), message)));
        self.cache.lock().insert(from.clone(), state.clone());
        table.checkpoints.insert(from.clone(), state);
        Ok(())
    }

    async fn last_checkpoint(&self, from: &Source) -> io::Result<Option<Vec<u8>>> {
        let stored = self.table.lock().checkpoints.get(from).cloned();
        Ok(match self.mistake {
            Some(Mistake::CachesCheckpoints) => self.cache.lock().get(from).cloned().or(stored),
            Some(Mistake::KeepsNothing) => None,
            _ => stored,
        })
    }

    fn batch_limit(&self, _: &str) -> BatchLimit {
        self.limit
    }
}

/// Two nodes on one table.
struct Nodes(Writer, [Arc<LogRemote>; 2]);

impl Nodes {
    fn new(mistake: Option<Mistake>) -> Self {
        let writer = Writer { mistake, ..Writer::default() };
        let nodes = [(); 2].map(|()| Writer { cache: Arc::default(), ..writer.clone() }.remote());
        Self(writer, nodes)
    }
}

#[async_trait]
impl RemoteFixture for Nodes {
    async fn open(&self) -> Arc<dyn RemoteProducer> {
        Writer { cache: Arc::default(), ..self.0.clone() }.remote()
    }

    async fn stored(&self, topic: &str) -> Vec<Message> {
        let messages = self.0.table.lock().messages.clone().into_iter();
        messages.filter(|(name, _)| **name == *topic).map(|(_, message)| message).collect()
    }

    async fn move_topics(&self, node: usize) -> Option<Arc<dyn RemoteProducer>> {
        Some(self.1[node].clone())
    }

    async fn delete_topic(&self, topic: &str) -> bool {
        self.0.delete(topic);
        true
    }

    fn unstorable(&self) -> Option<Message> {
        Some(Message::now(vec![0; APPEND_BYTES_MAX + 1]))
    }
}

#[tokio::test(start_paused = true)]
async fn suite_passes_a_writer_and_names_each_mistake() {
    check_remote(&Nodes::new(None)).await.unwrap();
    for (mistake, checks) in [
        (
            Mistake::CachesCheckpoints,
            ["deleted_topic_has_no_watermark", "watermark_moves_with_its_topic"],
        ),
        (
            Mistake::RefusesAsFailure,
            ["backlog_is_stored_in_one_session", "unstorable_message_is_refused_alone"],
        ),
    ] {
        let failures = check_remote(&Nodes::new(Some(mistake))).await.unwrap_err();
        assert_eq!(Vec::from_iter(failures.checks.iter().map(|failed| failed.name)), checks);
    }
}

#[tokio::test(start_paused = true)]
async fn backlog_reaches_a_writer_with_or_without_its_limit() {
    for (limit, is_declared) in
        [(BatchLimit::default(), false), (BatchLimit::new(1_000, APPEND_BYTES_MAX), true)]
    {
        let (west, east) = (Broker::new("west"), Writer { limit, ..Writer::default() });
        west.cluster.publish(TOPIC, vec![Message::new(vec![b'x'; 4_000], 1); 2_000]);
        west.send_to(Remote::new("east", east.remote()), Options::new()).await;
        west.drain().await;
        assert_eq!(east.payloads().len(), 2_000);
        assert_eq!(east.table.lock().refused_appends == 0, is_declared);
        assert_eq!(west.manager.snapshot()[0].counters.sent_again, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn refused_message_blocks_or_is_quarantined_without_its_neighbours() {
    for poison in [Poison::Block, Poison::Quarantine { after: 2 }] {
        let (west, east) = (Broker::new("west"), Writer::default());
        west.publish(0..5);
        west.cluster.publish(TOPIC, [Message::new(vec![0; APPEND_BYTES_MAX + 1], 1)]);
        west.publish(5..10);
        west.send_to(Remote::new("east", east.remote()), Options::new().poison(poison)).await;
        if poison == Poison::Block {
            assert!(super::eventually(|| west.manager.snapshot()[0].needs_operator).await);
            let detail = west.manager.snapshot().remove(0).detail.unwrap();
            assert!(detail.contains("0:5") && detail.contains("too large"), "{detail}");
            assert_eq!(east.payloads(), numbers(0..5));
        } else {
            west.drain().await;
            assert_eq!(
                (east.payloads(), west.manager.snapshot()[0].quarantine),
                (numbers(0..10), 1)
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn deleted_topic_is_reported_with_or_without_a_call() {
    for ends_sessions in [true, false] {
        let (west, east) = (Broker::new("west"), Writer::default());
        let remote = east.remote();
        west.publish(0..100);
        west.send_to(Remote::new("east", remote.clone()), Options::new()).await;
        west.drain().await;
        east.delete(TOPIC);
        match ends_sessions {
            true => remote.end_sessions(TOPIC).await,
            false => west.publish(100..110),
        }
        west.wait_for("remote-behind").await;
        assert_eq!(east.payloads(), numbers(0..0));
    }
}

/// Released programs have such writers, for example to measure their source.
#[tokio::test(start_paused = true)]
async fn writer_without_checkpoints_keeps_its_session() {
    let east = Writer { mistake: Some(Mistake::KeepsNothing), ..Writer::default() };
    let west = Broker::new("west");
    west.publish(0..0);
    west.send_to(Remote::new("east", east.remote()), Options::new()).await;
    for first in [0, 5, 10] {
        west.publish(first..first + 5);
        west.drain().await;
    }
    assert_eq!(east.payloads(), numbers(0..15));
}
