//! Storage that writes a batch and its checkpoint in one transaction.

use std::io;
use std::sync::Arc;

use async_trait::async_trait;

use super::store::{Decoded, Record, Store};
use crate::message::Message;
use crate::session::Source;
use crate::source::BatchLimit;
use crate::{callback, checkpoint};

/// Stores replicated messages in transactions. A [`LogRemote`](super::LogRemote) makes it a remote. See the
/// [example](crate::source#example). A log without transactions implements [`AppendLog`](crate::source::AppendLog) instead.
///
/// Calls for one topic do not overlap and are never cancelled. A panic counts as a failed call.
#[async_trait]
pub trait LogWriter: Send + Sync + 'static {
    /// Appends `messages` to the topic `source.topic`, and replaces the source's checkpoint. `messages` may be empty.
    ///
    /// The write must be durable and atomic: after a crash or an error, either all messages and the checkpoint are stored,
    /// or none of them. The checkpoint is what prevents duplicates.
    ///
    /// # Errors
    /// Errors are retried. Return [`io::ErrorKind::InvalidData`] for messages that the log can never store. The remote then
    /// appends fewer at a time, until it has found the refused one. The source blocks at that message or quarantines it.
    async fn append(
        &self,
        source: &Source,
        messages: Vec<Message>,
        checkpoint: Vec<u8>,
    ) -> io::Result<()>;

    /// The checkpoint of the source's last stored append. The remote reads it at each handshake and before each append.
    ///
    /// After a failed append, it must fail until that append can no longer take effect. After the topic was deleted or
    /// restored, it must be that of the topic as it is now.
    async fn last_checkpoint(&self, source: &Source) -> io::Result<Option<Vec<u8>>>;

    /// The most that one append to `topic` may have. The messages of one batched Pulsar entry always share an append.
    fn batch_limit(&self, _topic: &str) -> BatchLimit {
        BatchLimit::default()
    }
}

pub(super) struct WriterStore {
    writer: Arc<dyn LogWriter>,
    topic: Arc<str>,
    /// A writer that only forwards or discards its messages keeps no checkpoint, so none can be missing.
    keeps_checkpoints: bool,
}

impl WriterStore {
    pub(super) fn new(writer: Arc<dyn LogWriter>, topic: Arc<str>) -> Self {
        Self { writer, topic, keeps_checkpoints: false }
    }

    fn source(&self, cluster: &str) -> Source {
        Source { cluster: cluster.into(), topic: self.topic.clone() }
    }
}

#[async_trait]
impl Store for WriterStore {
    async fn load(&mut self, cluster: &str) -> io::Result<Record> {
        let source = self.source(cluster);
        let load = || self.writer.last_checkpoint(&source);
        let stored = callback::run("LogWriter::last_checkpoint", load).await??;
        self.keeps_checkpoints |= stored.is_some();
        stored.as_deref().map_or_else(|| Ok(Record::default()), checkpoint::decode)
    }

    async fn begin(&mut self, cluster: &str, record: Record) -> io::Result<()> {
        self.append(cluster, Decoded::default(), record).await
    }

    async fn has(&mut self, cluster: &str, record: Record) -> io::Result<bool> {
        Ok(self.load(cluster).await? == record || !self.keeps_checkpoints)
    }

    fn batch_limit(&self) -> io::Result<BatchLimit> {
        Ok(callback::call("LogWriter::batch_limit", || self.writer.batch_limit(&self.topic))?)
    }

    async fn append(&mut self, cluster: &str, entries: Decoded, record: Record) -> io::Result<()> {
        let source = self.source(cluster);
        let append = || self.writer.append(&source, entries.messages, checkpoint::encode(&record));
        callback::run("LogWriter::append", append).await?
    }
}
