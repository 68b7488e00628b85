//! A broker cluster of two nodes on append-only logs in memory, with faults and with the mistakes that an adapter might make.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use georepl_replicator::message::Message;
use georepl_replicator::source::{AppendLog, BatchLimit, Log, Logs};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tokio::time::sleep;

/// The payload of a message that the logs refuse starts with this.
pub const POISON: &str = "poison";
/// The origin of a record that takes an index, and that no read returns.
const MARKER: &str = "marker";
/// The most messages that the logs take in one append.
pub const APPEND_MESSAGES_MAX: usize = 40;

/// The storage that the nodes share. Clones share it too.
#[derive(Clone, Default)]
pub struct LogCluster(Arc<Mutex<State>>);

/// What the cluster has, and how it fails.
#[derive(Default)]
pub struct State {
    /// By name.
    pub topics: BTreeMap<String, Topic>,
    /// The node that leads a topic, or none. Other topics belong to `default_leader`.
    pub leaders: BTreeMap<String, Option<usize>>,
    /// See `leaders`.
    pub default_leader: usize,
    /// Each of the next appends stores at most so many messages, and fails. They apply from the last one backwards.
    pub torn_appends: Vec<usize>,
    /// Whether the logs store a poison message.
    pub accepts_poison: bool,
    /// Whether an append stores the messages before a poison one. Otherwise it stores nothing.
    pub stores_until_poison: bool,
    /// How many markers follow each append and each publish.
    pub markers: usize,
    /// Whether appends and checkpoints fail for lack of space.
    pub is_full: bool,
    /// Whether reads of messages fail.
    pub is_unreadable: bool,
    /// The calls that would sync a disk.
    pub syncs: u64,
    /// The messages that reads have returned.
    pub messages_read: u64,
    /// A violation of the traits' rules.
    pub defect: Option<Defect>,
    /// Each kill of a node raises its number.
    kills: [u64; 2],
    lives: u64,
}

/// One life of a topic. A deletion or a restore ends it, and its handles fail.
pub struct Topic {
    /// The stored data.
    pub content: Content,
    life: u64,
    end: watch::Sender<u64>,
}

/// What a backup of a topic has.
#[derive(Clone, Default)]
pub struct Content {
    /// All messages, including those before `start`.
    pub messages: Vec<Message>,
    /// The first message that retention has not deleted.
    pub start: u64,
    /// By name.
    pub checkpoints: BTreeMap<String, Vec<u8>>,
}

/// A mistake in an implementation of [`Logs`] or [`AppendLog`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Defect {
    /// Each node has its own checkpoints.
    LocalCheckpoints,
    /// A checkpoint's name ends at its first dot, as after `Path::with_extension`.
    CutsCheckpointNames,
    /// A deleted topic leaves its checkpoints to the next one.
    KeepsCheckpoints,
    /// A refusal looks like a failure of the disk.
    RefusesAsFailure,
    /// A poison message is dropped without an error.
    DropsPoison,
    /// The limit of an append is not declared.
    HidesLimit,
    /// An append returns the index after its last message.
    ReturnsEnd,
}

/// A node, until it is killed.
#[derive(Clone)]
pub struct Node {
    cluster: LogCluster,
    index: usize,
    kills: u64,
}

struct Handle {
    node: Node,
    name: String,
    life: u64,
    end: watch::Receiver<u64>,
}

impl LogCluster {
    /// The contents and the faults.
    pub fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Node 0 or 1, as it runs now.
    #[must_use]
    pub fn node(&self, index: usize) -> Node {
        Node { cluster: self.clone(), index, kills: self.state().kills[index] }
    }

    /// From now on, every call of the node and of its logs fails. An append in progress is torn.
    pub fn kill(&self, index: usize) {
        self.state().kills[index] += 1;
    }

    /// Appends local messages, and creates the topic if necessary.
    pub fn publish(&self, topic: &str, messages: impl IntoIterator<Item = Message>) {
        let mut state = self.state();
        state.topic(topic).push(messages);
        state.push_markers(topic);
    }

    /// Deletes the topic, or replaces it with a backup.
    pub fn replace(&self, topic: &str, backup: Option<Content>) {
        let mut state = self.state();
        let old = state.topics.remove(topic);
        let kept = old.filter(|_| state.defect == Some(Defect::KeepsCheckpoints));
        let kept =
            kept.map(|old| Content { checkpoints: old.content.checkpoints, ..Content::default() });
        if let Some(content) = backup.or(kept) {
            let topic = state.topic(topic);
            topic.content = content;
            topic.push([]);
        }
    }

    /// A copy of the topic. It is empty if there is no such topic.
    #[must_use]
    pub fn content(&self, topic: &str) -> Content {
        self.state().topics.get(topic).map(|topic| topic.content.clone()).unwrap_or_default()
    }

    /// The payloads of the topic's messages of one origin, including the deleted ones.
    #[must_use]
    pub fn payloads(&self, topic: &str, origin: Option<&str>) -> Vec<String> {
        let messages = self.content(topic).messages.into_iter();
        let of_origin = messages.filter(|message| message.origin.as_deref() == origin);
        of_origin.map(|message| String::from_utf8_lossy(&message.payload).into_owned()).collect()
    }
}

impl State {
    /// The node that leads the topic.
    #[must_use]
    pub fn leader(&self, topic: &str) -> Option<usize> {
        self.leaders.get(topic).copied().unwrap_or(Some(self.default_leader))
    }

    /// Creates the topic if necessary.
    pub fn topic(&mut self, name: &str) -> &mut Topic {
        self.lives += 1;
        let new =
            || Topic { content: Content::default(), life: self.lives, end: watch::Sender::new(0) };
        self.topics.entry(name.to_owned()).or_insert_with(new)
    }

    fn push_markers(&mut self, topic: &str) {
        let mut marker = Message::new("", 1);
        marker.origin = Some(MARKER.into());
        let markers = vec![marker; self.markers];
        self.topic(topic).push(markers);
    }

    fn sync(&mut self) -> io::Result<()> {
        self.syncs += 1;
        if self.is_full { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }
}

impl Topic {
    fn push(&mut self, messages: impl IntoIterator<Item = Message>) -> u64 {
        self.content.messages.extend(messages);
        let end = self.content.messages.len() as u64;
        self.end.send_replace(end);
        end
    }
}

impl Node {
    /// Whether it was not killed.
    #[must_use]
    pub fn is_alive(&self) -> bool {
        self.cluster.state().kills[self.index] == self.kills
    }

    fn enter(&self, topic: Option<&str>) -> io::Result<MutexGuard<'_, State>> {
        let state = self.cluster.state();
        if state.kills[self.index] != self.kills {
            return Err(io::Error::other("the node was killed"));
        }
        if topic.is_some_and(|topic| state.leader(topic) != Some(self.index)) {
            return Err(io::Error::new(
                io::ErrorKind::NotFound,
                "this node does not lead the topic",
            ));
        }
        Ok(state)
    }

    fn handle(&self, name: &str, topic: &Topic) -> Arc<Handle> {
        let (life, end) = (topic.life, topic.end.subscribe());
        Arc::new(Handle { node: self.clone(), name: name.to_owned(), life, end })
    }
}

#[async_trait]
impl Logs for Node {
    async fn topics(&self) -> io::Result<Vec<String>> {
        let state = self.enter(None)?;
        let led = state.topics.keys().filter(|topic| state.leader(topic) == Some(self.index));
        Ok(led.cloned().collect())
    }

    async fn open(&self, topic: &str) -> io::Result<Arc<dyn Log>> {
        let state = self.enter(Some(topic))?;
        Ok(self.handle(topic, state.topics.get(topic).ok_or(io::ErrorKind::NotFound)?))
    }

    async fn open_for_append(&self, topic: &str) -> io::Result<Arc<dyn AppendLog>> {
        Ok(self.handle(topic, self.enter(Some(topic))?.topic(topic)))
    }
}

impl Handle {
    fn enter(&self) -> io::Result<MutexGuard<'_, State>> {
        let state = self.node.enter(Some(&self.name)).map_err(io::Error::other)?;
        match state.topics.get(&self.name).is_some_and(|topic| topic.life == self.life) {
            true => Ok(state),
            false => Err(io::Error::other("the topic was deleted or restored")),
        }
    }

    fn checkpoint_name(&self, state: &State, name: &str) -> String {
        match state.defect {
            Some(Defect::LocalCheckpoints) => format!("{name} of node {}", self.node.index),
            Some(Defect::CutsCheckpointNames) => name.split('.').take(1).collect(),
            _ => name.to_owned(),
        }
    }

    /// How many of the messages an append stores, and its error.
    fn admit(&self, messages: &mut Vec<Message>) -> io::Result<(usize, Option<io::Error>)> {
        let mut state = self.enter()?;
        state.sync()?;
        let is_poison = |message: &Message| message.payload.starts_with(POISON.as_bytes());
        if state.defect == Some(Defect::DropsPoison) {
            messages.retain(|message| !is_poison(message));
        }
        if messages.len() > APPEND_MESSAGES_MAX {
            return Err(io::Error::other("the append exceeds the limit"));
        }
        if let Some(index) = messages.iter().position(is_poison).filter(|_| !state.accepts_poison) {
            let kind = match state.defect {
                Some(Defect::RefusesAsFailure) => io::ErrorKind::Other,
                _ => io::ErrorKind::InvalidData,
            };
            let stored = if state.stores_until_poison { index } else { 0 };
            return Ok((stored, Some(io::Error::new(kind, "the log takes no poison"))));
        }
        Ok(match state.torn_appends.pop() {
            Some(stored) => (stored, Some(io::Error::other("the disk failed"))),
            None => (messages.len(), None),
        })
    }
}

#[async_trait]
impl Log for Handle {
    fn end(&self) -> watch::Receiver<u64> {
        self.end.clone()
    }

    fn start(&self) -> u64 {
        let state = self.node.cluster.state();
        let topic = state.topics.get(&self.name).filter(|topic| topic.life == self.life);
        topic.map_or(0, |topic| topic.content.start)
    }

    fn bytes_from(&self, index: u64) -> u64 {
        self.end.borrow().saturating_sub(index) * 10
    }

    async fn read_sparse(&self, indexes: Range<u64>, _: u64) -> io::Result<Vec<(u64, Message)>> {
        sleep(Duration::from_millis(1)).await;
        let mut state = self.enter()?;
        if state.is_unreadable {
            return Err(io::Error::other("the disk does not respond"));
        }
        state.messages_read += indexes.end - indexes.start;
        let Content { messages, start, .. } = &state.topics[&self.name].content;
        let read = messages.get(indexes.start as usize..indexes.end as usize);
        let read = read.filter(|_| indexes.start >= *start);
        let read = read.ok_or_else(|| io::Error::other("the log has no such message"))?;
        let records = indexes.zip(read.iter().cloned());
        Ok(records.filter(|(_, record)| record.origin.as_deref() != Some(MARKER)).collect())
    }

    async fn load_checkpoint(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        let state = self.enter()?;
        let name = self.checkpoint_name(&state, name);
        Ok(state.topics[&self.name].content.checkpoints.get(&name).cloned())
    }

    async fn store_checkpoint(&self, name: &str, checkpoint: Vec<u8>) -> io::Result<()> {
        sleep(Duration::from_millis(2)).await;
        let mut state = self.enter()?;
        let name = self.checkpoint_name(&state, name);
        state.sync()?;
        state.topic(&self.name).content.checkpoints.insert(name, checkpoint);
        Ok(())
    }
}

#[async_trait]
impl AppendLog for Handle {
    /// Local producers can append between its parts.
    async fn append(&self, mut messages: Vec<Message>) -> io::Result<u64> {
        let (stored, error) = self.admit(&mut messages)?;
        messages.truncate(stored);
        let mut end = 0;
        for part in messages.chunks(APPEND_MESSAGES_MAX / 8) {
            sleep(Duration::from_millis(1)).await;
            end = self.enter()?.topic(&self.name).push(part.to_vec());
        }
        self.enter()?.push_markers(&self.name);
        let returns_end = self.enter()?.defect == Some(Defect::ReturnsEnd);
        error.map_or_else(|| Ok(end.saturating_sub((!returns_end).into())), Err)
    }

    fn batch_limit(&self) -> BatchLimit {
        match self.node.cluster.state().defect {
            Some(Defect::HidesLimit) => BatchLimit::default(),
            _ => BatchLimit::new(APPEND_MESSAGES_MAX, usize::MAX),
        }
    }
}
