//! The trait of a plain log, and the checked calls of it.

use std::io;
use std::ops::Range;
use std::time::Duration;

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use tokio::sync::watch;

use crate::callback;
use crate::message::{Message, encode};

/// An append-only log whose messages have ascending indexes. A [`LogCursor`](super::LogCursor) makes it a source.
/// See the [example](super#example).
///
/// Implement [`read`](Self::read) if the indexes are consecutive, or [`read_sparse`](Self::read_sparse) if some are
/// missing, as in a compacted log. A panic in a method counts as a failed call.
#[async_trait]
pub trait Log: Send + Sync + 'static {
    /// The index after the last durable message. It never decreases. Send the new value after each append.
    /// The channel is tokio's [`watch`].
    fn end(&self) -> watch::Receiver<u64>;

    /// The first index that retention has not deleted. Compaction must not move it. See
    /// [`LogCursor::retain_from`](super::LogCursor::retain_from).
    fn start(&self) -> u64 {
        0
    }

    /// The size in bytes of the messages from `index` to the end, for metrics. It may be an estimate, and must not block.
    fn bytes_from(&self, index: u64) -> u64;

    /// Reads the messages at `indexes`, or at least the first. It should stop after about `max_bytes`. The cursor cancels and
    /// retries a read that takes more than 20 s.
    ///
    /// An index must always give the same message, including its publish time and origin.
    ///
    /// # Errors
    /// Errors are retried. Use [`io::ErrorKind::InvalidData`] only for a message that is permanently corrupt: the
    /// replicator then blocks at it, or quarantines it.
    async fn read(&self, indexes: Range<u64>, max_bytes: u64) -> io::Result<Vec<Message>> {
        let _ = (indexes, max_bytes);
        Err(io::Error::other("implement Log::read or Log::read_sparse"))
    }

    /// As [`read`](Self::read), for a log in which some indexes have no message. It returns each message with its index,
    /// in ascending order.
    ///
    /// The cursor skips every index before the last one returned that is not in the result. An empty result skips all
    /// `indexes`, so return it only if none of them has a message.
    async fn read_sparse(
        &self,
        indexes: Range<u64>,
        max_bytes: u64,
    ) -> io::Result<Vec<(u64, Message)>> {
        match self.read(indexes.clone(), max_bytes).await? {
            none if none.is_empty() => Err(io::Error::other("Log::read returned no message")),
            messages => Ok(indexes.zip(messages).collect()),
        }
    }

    /// The checkpoint that was last stored under this name.
    async fn load_checkpoint(&self, name: &str) -> io::Result<Option<Vec<u8>>>;

    /// Replaces a checkpoint, atomically and durably. Calls for one name do not overlap.
    async fn store_checkpoint(&self, name: &str, checkpoint: Vec<u8>) -> io::Result<()>;
}

/// Part of every entry's checksum, so it must never change.
const PRODUCER: &str = "georepl-log";
const READ_TIMEOUT: Duration = Duration::from_secs(20);
/// The factor by which a search widens its range while it finds no message.
const WIDENING: u64 = 4;
/// A stalled replicator keeps one entry, and with it this much.
const SHARED_BYTES_MAX: usize = 32 << 10;

pub(super) fn encode(index: u64, message: &Message) -> Bytes {
    message.encode(PRODUCER, index)
}

/// As [`encode`] for each message. Neighbouring frames share an allocation.
pub(super) fn encode_all(messages: &[(u64, Message)]) -> impl Iterator<Item = (u64, Bytes)> {
    let mut buffer = BytesMut::new();
    messages.iter().zip((1..=messages.len()).rev()).map(move |((index, message), left)| {
        let bytes = encode::bytes_max(message, PRODUCER);
        if buffer.capacity() < bytes {
            buffer = BytesMut::with_capacity(bytes * left.min(SHARED_BYTES_MAX / bytes).max(1));
        }
        encode::write(message, PRODUCER, *index, &mut buffer);
        (*index, buffer.split().freeze())
    })
}

pub(super) fn start(log: &dyn Log) -> io::Result<u64> {
    Ok(callback::call("Log::start", || log.start())?)
}

/// Always completes. The replicator has no timeout for a read that an append has woken.
pub(super) async fn read(
    log: &dyn Log,
    indexes: Range<u64>,
    max_bytes: u64,
) -> io::Result<Vec<(u64, Message)>> {
    let read = callback::run("Log::read", || log.read_sparse(indexes.clone(), max_bytes));
    let timed_out = |_| io::Error::other(format!("Log::read timed out after {READ_TIMEOUT:?}"));
    let messages = tokio::time::timeout(READ_TIMEOUT, read).await.map_err(timed_out)???;
    if !messages.is_sorted_by(|a, b| a.0 < b.0)
        || messages.iter().any(|it| !indexes.contains(&it.0))
    {
        let why = format!("Log::read_sparse must return ascending indexes within {indexes:?}");
        return Err(io::Error::other(why));
    }
    Ok(messages)
}

/// The result of a [`search`].
pub(super) struct Found {
    /// The indexes before it have no message.
    pub(super) from: u64,
    /// Empty if there is no message up to the end.
    pub(super) messages: io::Result<Vec<(u64, Message)>>,
    /// The message at `from` is corrupt.
    pub(super) is_lost: bool,
}

/// Reads the first messages within `indexes`. It asks for `width` indexes at first, and for more while it finds none.
pub(super) async fn search(
    log: &dyn Log,
    Range { start: mut from, end }: Range<u64>,
    mut width: u64,
    max_bytes: u64,
) -> Found {
    // The replicator retries a failed read with a single entry, which identifies the corrupt one.
    let is_single = width == 1;
    while from < end {
        let to = end.min(from.saturating_add(width));
        let messages = read(log, from..to, max_bytes).await;
        let is_corrupt = messages.as_ref().is_err_and(|it| it.kind() == io::ErrorKind::InvalidData);
        if messages.as_ref().is_ok_and(Vec::is_empty) {
            (from, width) = (to, width.saturating_mul(WIDENING));
        } else if is_corrupt && is_single && to > from + 1 {
            width = 1;
        } else {
            return Found { from, messages, is_lost: is_corrupt && to == from + 1 };
        }
    }
    Found { from, messages: Ok(Vec::new()), is_lost: false }
}
