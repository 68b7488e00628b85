//! Opens topics, and publishes and reads their messages, with [`Error`] as the only error type.

use std::collections::VecDeque;
use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, Stream, StreamExt};
use georepl_cursor::{Entry, Position, ReadLimits, StartAt, check_topic_name};
use georepl_replicator::EmbeddedTopic;
use georepl_replicator::message::Message;

use super::cluster::ClusterError;
use super::directory::Absent;
use super::error::{CloseRegionError, OpenRegionError};
use super::handle::Region;
use super::quorums::SetQuorumsError;
use super::reader::TopicReader;
use crate::error::{Error, ErrorKind, convert};
use crate::pattern::Pattern;

const PRODUCER: &str = "georepl";
const LIMITS: ReadLimits = ReadLimits { entries: 500, bytes: 1 << 20 };

impl Region {
    /// Opens a topic by its full name, such as `persistent://shop/eu/orders`, and creates it if it does not exist. On
    /// BookKeeper, this process becomes its owner. Cancel-safe.
    ///
    /// # Errors
    /// [`InvalidInput`](ErrorKind::InvalidInput) for an invalid name or a new topic with a short name, and
    /// [`Busy`](ErrorKind::Busy) if another process owns the topic.
    pub async fn open_topic(&self, name: &str) -> Result<EmbeddedTopic, Error> {
        check_topic_name(name).map_err(Error::invalid)?;
        let absent =
            if name.starts_with("persistent://") { Absent::Create } else { Absent::Refuse };
        match self.topic_or(name, absent).await {
            Ok(Some(topic)) => Ok(topic),
            Ok(None) => {
                let full = Pattern::expand(name.rsplit("://").next().unwrap_or(name));
                let full = match check_topic_name(&full) {
                    Ok(()) => &full,
                    Err(_) => "persistent://tenant/namespace/topic",
                };
                Err(Error::invalid(format!("{name} is not a full topic name; use {full}")))
            }
            Err(error) if self.other_owner(name).await.is_some() => {
                Err(Error::new(ErrorKind::Busy, error))
            }
            Err(error) => Err(error),
        }
    }

    /// Publishes a message to a topic, and returns its position once it is durable. It opens the topic as
    /// [`open_topic`](Self::open_topic) does. For throughput, use that topic's
    /// [`publish_batch`](EmbeddedTopic::publish_batch).
    ///
    /// # Errors
    /// As for `open_topic`, and [`InvalidInput`](ErrorKind::InvalidInput) if the message is too large. After another
    /// error, or if the future is dropped, the message may still be stored.
    pub async fn publish(&self, topic: &str, message: Message) -> Result<Position, Error> {
        Ok(self.open_topic(topic).await?.publish(message.encode(PRODUCER, 0)).await?)
    }

    /// Reads the messages that a topic has now, from `from` to its end. Reading stores no cursor and retains nothing; for
    /// a durable subscription, use a [`ManagedCursor`](georepl_cursor::ManagedCursor).
    ///
    /// # Errors
    /// [`NotFound`](ErrorKind::NotFound) if the topic does not exist. A remote region creates a topic when a replication
    /// first connects. [`InvalidInput`](ErrorKind::InvalidInput) if it never had the position.
    pub async fn read(&self, topic: &str, from: StartAt) -> Result<Messages<'_>, Error> {
        Ok(Messages::new(
            TopicReader::open(self, topic, from).await?,
            std::future::pending().boxed(),
        ))
    }

    /// As [`read`](Self::read), but the stream waits for new messages. It ends only with a terminated topic or an
    /// error, such as [`close`](Self::close).
    ///
    /// # Errors
    /// As for `read`.
    pub async fn follow(&self, topic: &str, from: StartAt) -> Result<Messages<'_>, Error> {
        let closed = self.closed.notified().boxed();
        Ok(Messages::new(TopicReader::open(self, topic, from).await?.following(), closed))
    }
}

/// A `futures::Stream` of a topic's messages with their positions. See [`Region::read`] and [`Region::follow`].
///
/// The messages of a batch share one position. To resume after a whole batch at `position`, start at
/// `Position::new(position.ledger, position.entry.next())`.
///
/// | Error item | The stream then |
/// |---|---|
/// | An entry cannot be [decoded](Message::decode) | Continues with the next entry |
/// | Retention may have deleted unread messages ([`NotFound`](ErrorKind::NotFound)) | Continues with the oldest message |
/// | The topic was deleted or cannot be read, or the region of a follower was closed | Ends |
#[must_use = "a stream does nothing unless it is polled"]
pub struct Messages<'a>(BoxStream<'a, Item>);

type Item = Result<(Position, Message), Error>;

impl<'a> Messages<'a> {
    fn new(reader: TopicReader<'a>, closed: BoxFuture<'a, ()>) -> Self {
        let batches = stream::unfold((Some(reader), closed), async |(reader, mut closed)| {
            let mut reader = reader?;
            let mut items = VecDeque::new();
            let read = match reader.has_missed() {
                true => Ok(Some(Vec::new())),
                false => tokio::select! {
                    biased;
                    () = &mut closed => Err(Error::other("the region was closed")),
                    read = reader.next(LIMITS) => read,
                },
            };
            items.extend(reader.take_missed().then(|| {
                let why = "retention may have deleted messages before they were read";
                Err(Error::new(ErrorKind::NotFound, format!("{}: {why}", reader.topic())))
            }));
            let (entries, reader) = match read {
                Ok(Some(entries)) => (entries, Some(reader)),
                Ok(None) => (Vec::new(), None),
                Err(error) => {
                    items.push_back(Err(error));
                    (Vec::new(), None)
                }
            };
            items.extend(entries.into_iter().flat_map(decode));
            Some((stream::iter(items), (reader, closed)))
        });
        Self(batches.flatten().fuse().boxed())
    }

    /// The next message, or `None` at the end. Cancel-safe.
    pub async fn next(&mut self) -> Option<Result<(Position, Message), Error>> {
        self.0.next().await
    }
}

fn decode(Entry { position, payload, .. }: Entry) -> Vec<Item> {
    match Message::decode(payload) {
        Ok(messages) => messages.into_iter().map(|it| Ok((position, it))).collect(),
        Err(error) => vec![Err(Error::other(format!("cannot decode entry {position}: {error}")))],
    }
}

impl Stream for Messages<'_> {
    type Item = Result<(Position, Message), Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Item>> {
        self.0.poll_next_unpin(context)
    }
}

impl fmt::Debug for Messages<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Messages").finish_non_exhaustive()
    }
}

convert![CloseRegionError, ClusterError, SetQuorumsError];

impl From<OpenRegionError> for Error {
    fn from(error: OpenRegionError) -> Self {
        match error {
            OpenRegionError::InUse { .. } => Self::new(ErrorKind::Busy, error),
            OpenRegionError::NotThere { .. } => Self::new(ErrorKind::NotFound, error),
            error => Self::other(error),
        }
    }
}
