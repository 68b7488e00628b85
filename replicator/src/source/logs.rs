//! The traits through which a broker gives georepl the logs of all its topics.

use std::io;
use std::sync::Arc;

use async_trait::async_trait;

use super::log::Log;
use crate::message::Message;

/// The topics of one broker node. `georepl::Manager::for_logs` replicates from and into them.
///
/// Keep each topic's [checkpoints](Log::store_checkpoint) with the topic: move, restore and delete them together. A panic
/// in a method counts as a failed call.
#[async_trait]
pub trait Logs: Send + Sync + 'static {
    /// The names of the topics that this node leads now.
    ///
    /// # Errors
    /// The topics are unknown. An empty list stops all replications, so never return one for a failed lookup.
    async fn topics(&self) -> io::Result<Vec<String>>;

    /// The log of an existing topic. georepl calls this often, so return a handle that the broker already has.
    ///
    /// # Errors
    /// [`io::ErrorKind::NotFound`] if this node does not lead the topic. Other errors are retried.
    async fn open(&self, topic: &str) -> io::Result<Arc<dyn Log>>;

    /// The log that stores a topic's replicated messages. Create the topic if the cluster does not have it.
    ///
    /// The name comes from another cluster, so check it before you use it as a path.
    ///
    /// # Errors
    /// If another node leads the topic, return any error, and the sender tries its next host. With
    /// [`PermissionDenied`](io::ErrorKind::PermissionDenied) or [`InvalidInput`](io::ErrorKind::InvalidInput), the sender
    /// reports that an operator has to act. By default the broker accepts no replicated messages.
    async fn open_for_append(&self, topic: &str) -> io::Result<Arc<dyn AppendLog>> {
        let cause = format!("this broker only sends; implement Logs::open_for_append for {topic}");
        Err(io::Error::new(io::ErrorKind::Unsupported, cause))
    }
}

/// A log that stores replicated messages exactly once, although its appends are not atomic.
///
/// Each stored message has the property `georepl.source`, which [`Message::source_position`] reads. After a crash, georepl
/// finds its last message by that property. Local producers may append to the same log at any time.
#[async_trait]
pub trait AppendLog: Log {
    /// Durably appends the messages in order, with all their fields. Returns the index of the last one.
    /// [`end`](Log::end) must then be above that index.
    ///
    /// There is at least one message. Calls for one topic do not overlap and are never cancelled.
    ///
    /// # Errors
    /// After an error or a crash, any prefix of the messages may be stored. [`end`](Log::end) must include that prefix
    /// before [`Logs`] opens the topic again.
    ///
    /// Return [`io::ErrorKind::InvalidData`] for messages that the log can never store. georepl then appends fewer at a
    /// time, until it has found the refused one. The source blocks at that message or quarantines it.
    async fn append(&self, messages: Vec<Message>) -> io::Result<u64>;

    /// The most that one append may have.
    fn batch_limit(&self) -> BatchLimit {
        BatchLimit::default()
    }
}

/// The most that one append may have. The default is 1 MiB in any number of messages.
///
/// A message that exceeds the limit by itself is appended alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchLimit {
    messages: usize,
    bytes: usize,
}

impl BatchLimit {
    /// `bytes` counts the payloads, keys, properties and origins. Leave room for your own framing.
    pub const fn new(messages: usize, bytes: usize) -> Self {
        Self { messages, bytes }
    }

    /// What is left of the limit after `messages`. `None` if they exceed it.
    pub(crate) fn after(self, messages: &[Message]) -> Option<Self> {
        let bytes = messages.iter().map(size_of_fields).sum();
        Some(Self {
            messages: self.messages.checked_sub(messages.len())?,
            bytes: self.bytes.checked_sub(bytes)?,
        })
    }

    /// How many of the first `messages` are within the limit.
    pub(crate) fn count_fitting(self, messages: &[Message]) -> usize {
        let take = |left: &mut Self, message: &[Message]| {
            *left = left.after(message)?;
            Some(())
        };
        messages.chunks(1).scan(self, take).count()
    }
}

impl Default for BatchLimit {
    fn default() -> Self {
        Self::new(usize::MAX, 1 << 20)
    }
}

fn size_of_fields(message: &Message) -> usize {
    let properties = message.properties.iter().map(|(name, value)| name.len() + value.len());
    message.payload.len()
        + message.key.as_ref().map_or(0, |key| key.len())
        + message.origin.as_ref().map_or(0, String::len)
        + properties.sum::<usize>()
}
