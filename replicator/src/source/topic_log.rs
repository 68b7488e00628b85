//! One topic of a broker's [`Logs`], as the manager and the receiving side read it. Every call of the broker is checked.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::{fmt, io};

use futures::{StreamExt, TryStreamExt, stream};
use georepl_cursor::{Position, Progress, StartAt};

use super::interface::LogSource;
use super::log::{self, Found, Log};
use super::log_cursor::{LogCursor, position};
use super::logs::Logs;
use crate::failback::Record;
use crate::message::Message;
use crate::verify::{Item, Scan, Stored, VerifyError};
use crate::{callback, checkpoint};

/// The checkpoint that lists the remotes. A log cannot list its checkpoints.
const REMOTES: &str = "georepl.remotes";
const READ_MESSAGES: u64 = 1_000;
const READ_BYTES: u64 = 1 << 20;

/// A topic's log.
#[derive(Clone)]
pub struct TopicLog(pub(crate) Arc<dyn Log>);

#[derive(prost::Message)]
struct Remotes {
    #[prost(string, repeated, tag = "1")]
    names: Vec<String>,
}

impl TopicLog {
    /// The topics that the node leads, sorted.
    pub async fn list(logs: &dyn Logs) -> io::Result<Vec<String>> {
        let topics = callback::run("Logs::topics", || logs.topics()).await??;
        Ok(BTreeSet::from_iter(topics).into_iter().collect())
    }

    /// Opens an existing topic.
    pub async fn open(logs: &dyn Logs, topic: &str) -> io::Result<Self> {
        callback::run("Logs::open", || logs.open(topic)).await?.map(Self)
    }

    /// The position of the message at `index`.
    pub const fn position(index: u64) -> Position {
        position(index)
    }

    /// The index of a cursor's first unacknowledged message.
    pub fn next_index(cursor: &LogCursor) -> u64 {
        cursor.acknowledged_index()
    }

    /// As [`LogCursor::retain_from`]. While the cursor cannot store its checkpoint, as on a full disk, the messages before
    /// the remote's last one are released too. After a crash, the remote's watermark has to confirm that.
    pub fn retain_from(cursor: &LogCursor) -> u64 {
        cursor.retain_from().max(cursor.unstored_floor().unwrap_or(0))
    }

    /// From the log's start to its end.
    pub fn indexes(&self) -> io::Result<Range<u64>> {
        let start = log::start(&*self.0)?;
        let end = *self.watch_end()?.borrow();
        Ok(start.min(end)..end)
    }

    /// See [`Log::end`].
    pub fn watch_end(&self) -> io::Result<tokio::sync::watch::Receiver<u64>> {
        Ok(callback::call("Log::end", || self.0.end())?)
    }

    /// The estimated size of all messages.
    pub fn bytes(&self) -> io::Result<u64> {
        match self.indexes()? {
            indexes if indexes.is_empty() => Ok(0),
            indexes => Ok(callback::call("Log::bytes_from", || self.0.bytes_from(indexes.start))?),
        }
    }

    /// The remotes for which the topic has a cursor, or is about to get one.
    pub async fn remotes(&self) -> io::Result<BTreeSet<String>> {
        let stored = self.load_checkpoint(REMOTES).await?;
        let remotes: Option<Remotes> = stored.as_deref().map(checkpoint::decode).transpose()?;
        Ok(remotes.unwrap_or_default().names.into_iter().collect())
    }

    /// Replaces the [`remotes`](Self::remotes).
    pub async fn set_remotes(&self, remotes: BTreeSet<String>) -> io::Result<()> {
        let remotes = Remotes { names: remotes.into_iter().collect() };
        self.store_checkpoint(REMOTES, checkpoint::encode(&remotes)).await
    }

    /// A cursor that is only for reading. `None` if the log has no such cursor.
    pub async fn inspect_cursor(&self, name: &str) -> io::Result<Option<Arc<LogCursor>>> {
        Ok(LogCursor::inspect(self.0.clone(), name).await?.map(LogCursor::bound_compaction))
    }

    /// Opens a cursor for the first time. The cursor records a late start, so that a resend sends no earlier message.
    pub async fn create_cursor(&self, name: &str, start: StartAt) -> io::Result<Arc<LogCursor>> {
        let cursor = LogCursor::open(self.0.clone(), name, start).await?.bound_compaction();
        let previous = cursor.acknowledged_index().checked_sub(1).map(position);
        let note = |progress: &mut Progress| Record::note_start(progress, previous, false);
        cursor.store(&note).await.map_err(io::Error::other)?;
        Ok(cursor)
    }

    /// Opens an existing cursor.
    pub async fn open_cursor(&self, name: &str) -> io::Result<Arc<LogCursor>> {
        Ok(LogCursor::open(self.0.clone(), name, StartAt::Earliest).await?.bound_compaction())
    }

    /// Removes a cursor that is not open.
    pub async fn remove_cursor(&self, name: &str) -> io::Result<()> {
        match self.inspect_cursor(name).await? {
            Some(cursor) => self.store_checkpoint(name, cursor.tombstone()).await,
            None => Ok(()),
        }
    }

    /// The index of the first local message that was published at or after `time_ms`, or the log's end. Producers may set
    /// the times, so a binary search could pass such a message.
    pub async fn index_at(&self, time_ms: u64) -> io::Result<u64> {
        let mut indexes = self.indexes()?;
        let find = |item: &Item<(u64, Message)>| match item {
            Item::Entry((index, message)) if message.origin.is_none() => {
                (message.publish_time_ms >= time_ms).then_some(*index)
            }
            _ => None,
        };
        while !indexes.is_empty() {
            let (items, next) = self.read_items(indexes.clone()).await?;
            if let Some(index) = items.iter().find_map(find) {
                return Ok(index);
            }
            indexes.start = next;
            // A log in memory never waits, and the caller may want to cancel.
            tokio::task::yield_now().await;
        }
        Ok(indexes.end)
    }

    /// The entries that a cursor reads, up to the log's current end.
    pub fn entries(&self) -> io::Result<Scan<Stored>> {
        let encode = |item| match item {
            Item::Entry((index, message)) | Item::Other(_, (index, message)) => {
                Item::Entry((position(index), log::encode(index, &message)))
            }
            Item::Trimmed => Item::Trimmed,
            Item::Unreadable { first, last, reason } => Item::Unreadable { first, last, reason },
        };
        Ok(self.scan()?.map_ok(move |batch| batch.into_iter().map(encode).collect()).boxed())
    }

    /// The messages up to the log's current end, with their indexes. What compaction has removed counts as trimmed.
    pub(crate) fn scan(&self) -> io::Result<Scan<(u64, Message)>> {
        let (log, end) = (self.clone(), self.indexes()?.end);
        let batches = stream::try_unfold(0, move |from| {
            let log = log.clone();
            async move {
                match from < end {
                    true => log.read_items(from..end).await.map(Some).map_err(VerifyError::failed),
                    false => Ok(None),
                }
            }
        });
        Ok(batches.boxed())
    }

    /// Reads the first items within `indexes`, and returns the index after them.
    pub(crate) async fn read_items(
        &self,
        indexes: Range<u64>,
    ) -> io::Result<(Vec<Item<(u64, Message)>>, u64)> {
        let start = log::start(&*self.0)?;
        if indexes.start < start {
            return Ok((vec![Item::Trimmed], start.min(indexes.end)));
        }
        let mut found = log::search(&*self.0, indexes.clone(), READ_MESSAGES, READ_BYTES).await;
        if found.messages.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::InvalidData) {
            found = log::search(&*self.0, indexes.clone(), 1, READ_BYTES).await;
        }
        let Found { from, messages, is_lost } = found;
        let messages = match messages {
            Ok(messages) if messages.is_empty() => return Ok((vec![Item::Trimmed], indexes.end)),
            Ok(messages) => messages,
            // Retention has deleted the messages during the read.
            Err(_) if log::start(&*self.0)? > from => return Ok((vec![Item::Trimmed], from + 1)),
            Err(error) if is_lost => {
                let (first, last, reason) = (position(from), position(from), error.to_string());
                return Ok((vec![Item::Unreadable { first, last, reason }], from + 1));
            }
            Err(error) => return Err(error),
        };
        let (mut items, mut next) = (Vec::with_capacity(messages.len()), indexes.start);
        for (index, message) in messages {
            items.extend((index > next).then_some(Item::Trimmed));
            items.push(Item::Entry((index, message)));
            next = index + 1;
        }
        Ok((items, next))
    }

    pub(crate) async fn load_checkpoint(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        callback::run("Log::load_checkpoint", || self.0.load_checkpoint(name)).await?
    }

    pub(crate) async fn store_checkpoint(&self, name: &str, checkpoint: Vec<u8>) -> io::Result<()> {
        callback::run("Log::store_checkpoint", || self.0.store_checkpoint(name, checkpoint)).await?
    }
}

impl fmt::Debug for TopicLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TopicLog").finish_non_exhaustive()
    }
}
