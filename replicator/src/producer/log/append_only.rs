//! Storage that can only append. A batch costs one append, and the [checkpoint](super::recovery) follows lazily.

use std::io;
use std::sync::Arc;

use async_trait::async_trait;
use futures::future::BoxFuture;

use super::mark::Mark;
use super::recovery::{Checkpoint, Sender};
use super::store::{Decoded, Record, Store};
use crate::message::Message;
use crate::session::Watermark;
use crate::source::{AppendLog, BatchLimit, Logs, TopicLog};
use crate::{callback, checkpoint};

const CHECKPOINT: &str = "georepl.received";
/// A checkpoint is due when the log has grown by so many indexes. This bounds what a recovery reads.
const UNRECORDED_MAX: u64 = 32_768;

pub(super) struct AppendStore {
    logs: Arc<dyn Logs>,
    topic: Arc<str>,
    /// `None` before the first handshake, and after a write whose outcome is unknown.
    open: Option<Open>,
}

struct Open {
    appender: Arc<dyn AppendLog>,
    state: State,
}

struct State {
    log: TopicLog,
    /// It includes the appends since `stored` was written.
    checkpoint: Checkpoint,
    stored: Option<Vec<u8>>,
}

impl AppendStore {
    pub(super) const fn new(logs: Arc<dyn Logs>, topic: Arc<str>) -> Self {
        Self { logs, topic, open: None }
    }

    /// The caller puts it back after its write has succeeded.
    fn take_open(&mut self) -> io::Result<Open> {
        self.open.take().ok_or_else(|| io::Error::other("an earlier write to the topic has failed"))
    }
}

#[async_trait]
impl Store for AppendStore {
    async fn load(&mut self, cluster: &str) -> io::Result<Record> {
        self.open = None;
        let open = || self.logs.open_for_append(&self.topic);
        let appender = callback::run("Logs::open_for_append", open).await??;
        let mut state = State::read(TopicLog(appender.clone())).await?;
        state.sender(cluster);
        state.checkpoint.recover(&state.log).await?;
        let record = state.sender(cluster).record;
        self.open = Some(Open { appender, state });
        Ok(record)
    }

    async fn begin(&mut self, cluster: &str, record: Record) -> io::Result<()> {
        let mut open = self.take_open()?;
        open.state.sender(cluster).record = record;
        open.state.store(true).await?;
        self.open = Some(open);
        Ok(())
    }

    async fn has(&mut self, cluster: &str, record: Record) -> io::Result<bool> {
        let Some(Open { state, .. }) = &self.open else { return Ok(false) };
        let stored = state.checkpoint.senders.get(cluster).map(|sender| sender.record);
        Ok(stored == Some(record)
            && state.checkpoint.unrecorded_from.is_some()
            && state.is_current().await?)
    }

    fn prepare(&self, cluster: &str, entry: Watermark, messages: &mut [Message]) -> usize {
        let count = messages.len();
        for (number, message) in (1..).zip(messages) {
            Mark { entry, number, count }.add_to(message, cluster);
        }
        let open = self.open.as_ref().filter(|_| count > 1);
        let sender = open.and_then(|open| open.state.checkpoint.senders.get(cluster));
        sender.map_or(0, |sender| sender.stored_part_of(entry).min(count))
    }

    fn batch_limit(&self) -> io::Result<BatchLimit> {
        self.open.as_ref().map_or_else(|| Ok(BatchLimit::default()), Open::batch_limit)
    }

    async fn append(&mut self, cluster: &str, entries: Decoded, record: Record) -> io::Result<()> {
        let mut open = self.take_open()?;
        let Decoded { messages: mut rest, ends_without_message } = entries;
        // Only a batched entry of Pulsar that exceeds the limit needs several appends.
        while !rest.is_empty() {
            let later = rest.split_off(open.batch_limit()?.count_fitting(&rest).max(1));
            let messages = std::mem::replace(&mut rest, later);
            let mark = messages.last().and_then(|last| Mark::of(last, cluster));
            let append = || open.appender.append(messages);
            let index = callback::run("AppendLog::append", append).await??;
            open.state.sender(cluster).set_last_copy(index, mark.expect("`prepare` adds a mark"));
        }
        open.state.sender(cluster).record = record;
        // No mark shows such an entry.
        if ends_without_message {
            open.state.store(true).await?;
        }
        self.open = Some(open);
        Ok(())
    }

    fn is_loaded(&self) -> bool {
        self.open.is_some()
    }

    fn checkpoint_due(&self) -> BoxFuture<'static, ()> {
        let watched = self.open.as_ref().and_then(|Open { state, .. }| {
            Some((state.log.watch_end().ok()?, state.checkpoint.unrecorded_from?))
        });
        Box::pin(async move {
            if let Some((mut end, from)) = watched
                && end.wait_for(|end| end.saturating_sub(from) >= UNRECORDED_MAX).await.is_ok()
            {
                return;
            }
            std::future::pending().await
        })
    }

    async fn checkpoint(&mut self, has_sessions: bool) -> io::Result<u64> {
        if let Some(mut open) = self.open.take()
            && open.state.is_current().await?
        {
            let end = open.state.store(has_sessions).await?;
            self.open = Some(open);
            return Ok(end);
        }
        let mut state = State::read(TopicLog::open(&*self.logs, &self.topic).await?).await?;
        // Retention is about to delete the last copies, and with them the evidence of a restore.
        if state.checkpoint.unrecorded_from.is_none() && state.checkpoint.is_in(&state.log).await? {
            return Ok(state.log.indexes()?.end);
        }
        state.checkpoint.recover(&state.log).await?;
        state.store(false).await
    }

    async fn first_unrecorded(&self) -> io::Result<Option<u64>> {
        let State { log, checkpoint, .. } =
            State::read(TopicLog::open(&*self.logs, &self.topic).await?).await?;
        let is_valid = checkpoint.is_in(&log).await?;
        Ok(checkpoint.unrecorded_from.filter(|_| is_valid))
    }
}

impl Open {
    fn batch_limit(&self) -> io::Result<BatchLimit> {
        Ok(callback::call("AppendLog::batch_limit", || self.appender.batch_limit())?)
    }
}

impl State {
    async fn read(log: TopicLog) -> io::Result<Self> {
        let stored = log.load_checkpoint(CHECKPOINT).await?;
        let checkpoint = stored.as_deref().map(checkpoint::decode).transpose()?.unwrap_or_default();
        Ok(Self { log, checkpoint, stored })
    }

    fn sender(&mut self, cluster: &str) -> &mut Sender {
        self.checkpoint.senders.entry(cluster.to_owned()).or_default()
    }

    /// Whether the log still has this checkpoint and its last copies, and has not shrunk below it.
    async fn is_current(&self) -> io::Result<bool> {
        Ok(self.checkpoint.unrecorded_from <= Some(self.log.indexes()?.end)
            && self.log.load_checkpoint(CHECKPOINT).await? == self.stored
            && self.checkpoint.is_in(&self.log).await?)
    }

    /// Writes only a change. Returns the index up to which the checkpoint covers the log.
    async fn store(&mut self, has_sessions: bool) -> io::Result<u64> {
        let end = self.log.indexes()?.end;
        self.checkpoint.unrecorded_from = has_sessions.then_some(end);
        let encoded = checkpoint::encode(&self.checkpoint);
        if self.stored.as_ref() != Some(&encoded) {
            self.log.store_checkpoint(CHECKPOINT, encoded.clone()).await?;
            self.stored = Some(encoded);
        }
        Ok(end)
    }
}
