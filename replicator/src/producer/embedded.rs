//! A remote in this process: a topic of an embedded region that takes entries of other clusters.
//!
//! Local publishers and sessions of sources meet in [`EmbeddedTopic`]. One short lock is held while
//! entries get their index, are tested against the source's watermark and are handed to the managed
//! ledger, so that the order of the decisions is the order of the log.
//!
//! What is known of the sources outlives the topic: each entry carries its origin in its stamp, and
//! a cursor of the topic keeps the rest (see [`keeping`]). A failed append ends every session. When
//! the log resumes, the topic reads its end again to learn which entries were stored.

mod keeping;
mod opening;
mod reporting;
mod restore;
mod serving;
mod upgrade;

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use futures::{StreamExt, stream};
use georepl_cursor::{AppendError, ManagedLedger, Offset, Position, Refusal};
use georepl_storage::Advice;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot, watch};

pub use keeping::{CHECKPOINT_BYTES, CHECKPOINT_ENTRIES, InvalidSource, KEEPER};
pub use opening::OpenTopicError;
pub use reporting::{received_by, received_by_view};
#[cfg(test)]
pub(super) use serving::{BATCH_BYTES_MAX, next_batch};

use super::remote::{OpenedSession, Opening, RemoteProducer, SessionEvents, Watermarks};
use super::target::{self, Target};
use super::watermarks::{CONCURRENT_TOPICS, without};
use crate::failback::received::Received;
use crate::failback::{History, Request, Returns};
use crate::message::{BrokerEntryMetadata, Frame, FrameError, Origin, Unstamped};
use crate::schema::EmbeddedSchemas;
use crate::session::{Incarnation, OpenError, Revision, SessionId, Source, Watermark};
use keeping::Keeper;

/// Tells the time of day.
pub type WallClock = Arc<dyn Fn() -> SystemTime + Send + Sync>;

/// The settings of an [`EmbeddedTopic`].
#[derive(Clone)]
pub struct EmbeddedTopicConfig {
    /// The size of the largest frame that a local producer may publish, in bytes. It must be at
    /// least [`EmbeddedTopic::ROOM_BYTES`] below the managed ledger's largest entry. Only that
    /// entry size limits replicated frames, so regions with equal settings accept each other's
    /// messages. Default: 5 MiB - 32 KiB.
    pub frame_bytes_max: usize,
    /// Where the timestamps of stored entries come from. Default the system's clock.
    #[doc(hidden)]
    pub clock: WallClock,
}

impl Default for EmbeddedTopicConfig {
    fn default() -> Self {
        Self { frame_bytes_max: (5 << 20) - (32 << 10), clock: Arc::new(SystemTime::now) }
    }
}

impl fmt::Debug for EmbeddedTopicConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EmbeddedTopicConfig")
            .field("frame_bytes_max", &self.frame_bytes_max)
            .finish_non_exhaustive()
    }
}

/// An open topic of a region. It accepts messages from local producers and from other clusters.
/// Clones share the topic.
#[derive(Clone, Debug)]
pub struct EmbeddedTopic(Arc<Inner>);

/// The error of publishing messages.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PublishError {
    /// A message is not a valid frame. Nothing was written.
    #[error("message {index} of the batch is not a valid Pulsar message: {error}")]
    Frame {
        /// The message's index in the batch.
        index: usize,
        /// The cause.
        error: FrameError,
    },
    /// A message is too large. Nothing was written.
    #[error("message {index} of the batch has {bytes} bytes and exceeds the limit of {bytes_max}")]
    TooLarge {
        /// The message's index in the batch.
        index: usize,
        /// Its size.
        bytes: usize,
        /// The limit, `frame_bytes_max`.
        bytes_max: usize,
    },
    /// The append failed. Its error says whether the outcome is known.
    #[error(transparent)]
    Append(#[from] AppendError),
}

impl PublishError {
    /// Whether to retry, reopen or give up.
    pub const fn advice(&self) -> Advice {
        match self {
            Self::Frame { .. } | Self::TooLarge { .. } => Advice::GiveUp,
            Self::Append(error) => error.advice(),
        }
    }
}

struct Inner {
    ledger: ManagedLedger,
    config: EmbeddedTopicConfig,
    state: Mutex<State>,
    keeper: Keeper,
    /// The last [`History::restore_state`] that was durable.
    restores: watch::Sender<(u64, bool, u64)>,
}

#[derive(Default)]
struct State {
    /// Of the next message.
    index: u64,
    /// By cluster: a topic takes entries of its namesakes.
    /// Boxed, because the map allocates eleven values at once.
    sources: BTreeMap<Arc<str>, Box<Inbound>>,
    history: History,
    /// When each source's last entry was stored, in Unix milliseconds.
    arrived: BTreeMap<Arc<str>, u64>,
    returns: Returns,
    /// Entries and bytes since the last checkpoint.
    unkept: (u64, u64),
    /// The ledger takes no appends any more. The first reason stays.
    failed: Option<OpenError>,
    /// The log's write epoch that the index and the watermarks are valid for. Sessions of earlier epochs are over.
    epoch: u64,
    /// An epoch without appends, for which the watermarks cover the whole log although the topic has failed.
    settled_epoch: Option<u64>,
}

/// What comes in from one source.
struct Inbound {
    target: Target,
    /// Where the accepted entries that are not known to be durable are in the log if their appends
    /// succeed. Bounded by the topic's byte budget and the replicator's window.
    in_doubt: VecDeque<Offset>,
    waiting: Option<(SessionId, oneshot::Sender<OpenAnswer>)>,
    /// A newer session was asked for: an older one that waits to append gives up.
    newer: Arc<Notify>,
}

type OpenAnswer = Result<Option<Watermark>, OpenError>;

/// A frame that may be stored.
struct Checked {
    frame: Unstamped,
    messages: u32,
}

impl EmbeddedTopic {
    /// The bytes that replication may add to a frame: the origin, the source position and the
    /// broker timestamp. It covers cluster names of up to 900 bytes.
    pub const ROOM_BYTES: usize = SPLICE_BYTES_MAX + Unstamped::ROOM_BYTES;

    /// The topic's managed ledger.
    pub fn ledger(&self) -> &ManagedLedger {
        &self.0.ledger
    }

    /// Publishes one frame from [`Message::encode`](crate::message::Message::encode), and waits
    /// until it is durable.
    ///
    /// # Errors
    /// As for [`publish_batch`](Self::publish_batch).
    pub async fn publish(&self, frame: Bytes) -> Result<Position, PublishError> {
        let positions = self.publish_batch(vec![frame]).await?;
        Ok(*positions.first().expect("a batch of one entry has one position"))
    }

    /// Publishes frames in order, and waits until all are durable.
    ///
    /// It waits while the topic is at its limit of bytes in flight. If the future is dropped or the
    /// outcome is unknown, any prefix of the batch may be stored.
    ///
    /// # Errors
    /// [`PublishError`]. If one frame is invalid or too large, none is stored.
    pub async fn publish_batch(&self, frames: Vec<Bytes>) -> Result<Vec<Position>, PublishError> {
        self.enqueue_batch(frames).await?.await
    }

    /// The first half of [`publish_batch`](Self::publish_batch): it returns once the messages have
    /// their place in the topic's order. The returned future waits until they are durable.
    ///
    /// Use it to keep several batches in flight. After a failed batch, the topic stores nothing
    /// until that batch's future has returned the error or was dropped. So poll the earlier
    /// futures while this call waits. Cancel-safe.
    ///
    /// # Errors
    /// [`PublishError`]; no message of the batch was stored.
    pub async fn enqueue_batch(
        &self,
        frames: Vec<Bytes>,
    ) -> Result<impl Future<Output = Result<Vec<Position>, PublishError>> + use<>, PublishError>
    {
        let inner = &*self.0;
        let bytes = frames.iter().map(|frame| frame.len() + Unstamped::ROOM_BYTES).sum();
        let mut buffer = BytesMut::with_capacity(bytes);
        let mut checked = Vec::with_capacity(frames.len());
        for (index, frame) in frames.into_iter().enumerate() {
            let (bytes, bytes_max) = (frame.len(), inner.config.frame_bytes_max);
            if bytes > bytes_max {
                return Err(PublishError::TooLarge { index, bytes, bytes_max });
            }
            let frame = Checked::local(&mut buffer, frame);
            checked.push(frame.map_err(|error| PublishError::Frame { index, error })?);
        }
        // Safe to drop while waiting: nothing was promised to anybody yet.
        let permit = inner.ledger.reserve(bytes as u64).await?;
        let epoch = permit.epoch();
        if inner.state.lock().epoch < epoch {
            Box::pin(inner.catch_up(epoch)).await.map_err(AppendError::Refused)?;
        }
        let append = {
            let mut state = inner.state.lock();
            if state.epoch != epoch {
                return Err(AppendError::Refused(inner.interrupted()).into());
            }
            let broker_timestamp = inner.timestamp_ms();
            let stamp = |checked: Checked| state.stamp(checked, broker_timestamp, None);
            let entries = checked.into_iter().map(stamp).collect();
            inner.ledger.append_batch(permit, entries)
        };
        if self.take_due_checkpoint() {
            self.start_checkpoint();
        }
        let inner = self.0.clone();
        Ok(async move {
            append.await.map_err(|error| {
                inner.append_failed(epoch, &error);
                error.into()
            })
        })
    }

    /// Opens a session of a source, by the rules of [`Target`].
    async fn open_session(
        &self,
        opening: Opening,
        events: SessionEvents,
        schemas: Option<EmbeddedSchemas>,
    ) -> Result<OpenedSession, OpenError> {
        let Opening { source, session, incarnation, revision } = opening;
        let unreachable =
            |error: &dyn fmt::Display| OpenError::Unreachable(error.to_string().into());
        let unstored = |error: &dyn fmt::Display| OpenError::NotWritable(error.to_string().into());
        let invalid =
            |name| unreachable(&format_args!("the handshake has the invalid field {name}"));
        let request = Request::from_properties(events.failback_request()).map_err(invalid)?;
        let known = self.0.state.lock().epoch;
        let epoch = self.0.ledger.resumed().await.map_err(|refusal| {
            self.0.append_failed(known, &refusal.clone().into());
            match open_error(&refusal) {
                OpenError::Terminated(refusal) => {
                    let refusal = self.0.state.lock().history.describe_terminated(&refusal);
                    OpenError::Terminated(refusal.into())
                }
                error => error,
            }
        })?;
        self.0.catch_up(epoch).await.map_err(|refusal| open_error(&refusal))?;
        self.0.begin_keeping().await.map_err(|error| unstored(&error))?;
        let now_us = self.0.timestamp_us();
        let answer = {
            let mut state = self.0.state.lock();
            state.admit(&source.cluster)?;
            let answer = state.ask(&source.cluster, session, incarnation, revision)?;
            state.note_request(&source.cluster, &request, now_us);
            answer
        };
        // A lower id, and an earlier incarnation, are refused from the answer on, also after a
        // crash: without this two owners of the source could both be current.
        self.0.keep().await.map_err(|error| unstored(&error))?;
        self.0.report_restores();
        // Safe to drop while waiting: the session opens without anybody to send in it.
        let watermark = match answer {
            Asked::Answered(watermark) => watermark,
            Asked::Waits(receiver) => receiver.await.expect("every waiting opening is answered")?,
        };
        events.set_failback_response(self.0.state.lock().response(&source.cluster)?);
        let session = serving::start(self, source.cluster, incarnation, epoch, events, schemas);
        Ok(OpenedSession { watermark, session })
    }

    /// Whether enough was appended for the next checkpoint. The caller of a `true` result starts it.
    fn take_due_checkpoint(&self) -> bool {
        let mut state = self.0.state.lock();
        let (entries, bytes) = state.unkept;
        let is_due =
            self.0.keeper.begun() && (entries >= CHECKPOINT_ENTRIES || bytes >= CHECKPOINT_BYTES);
        if is_due {
            state.unkept = (0, 0);
        }
        is_due
    }

    /// Checkpoints the watermarks in the background.
    fn start_checkpoint(&self) {
        let topic = self.clone();
        tokio::spawn(async move {
            if let Err(error) = topic.0.keep().await {
                tracing::warn!(
                    topic = topic.ledger().name(),
                    "cannot checkpoint the watermarks; will retry: {error}"
                );
            }
        });
    }
}

/// What became of an opening that was not refused.
enum Asked {
    Answered(Option<Watermark>),
    Waits(oneshot::Receiver<OpenAnswer>),
}

impl Inner {
    fn timestamp_ms(&self) -> u64 {
        self.timestamp_us() / 1_000
    }

    fn timestamp_us(&self) -> u64 {
        let since = (self.config.clock)().duration_since(UNIX_EPOCH).unwrap_or_default();
        u64::try_from(since.as_micros()).unwrap_or(u64::MAX)
    }

    fn interrupted(&self) -> Refusal {
        let reason = "an earlier append failed".into();
        Refusal::WriteFailed { topic: self.ledger.name().into(), reason }
    }

    fn append_failed(&self, epoch: u64, error: &AppendError) {
        match error {
            AppendError::Refused(refusal) | AppendError::OutcomeUnknown(refusal) => {
                let mut state = self.state.lock();
                if state.epoch == epoch {
                    state.fail(open_error(refusal));
                }
            }
            // The log is well, and takes more when its cursors have moved on.
            AppendError::BacklogFull(_) => {}
            AppendError::EntryTooLarge { .. } | AppendError::BeyondPermit { .. } => {
                unreachable!("frames are checked so that they fit entries and permits: {error}")
            }
        }
    }
}

fn open_error(refusal: &Refusal) -> OpenError {
    let message: Arc<str> = refusal.to_string().into();
    match refusal {
        Refusal::Terminated { .. } => OpenError::Terminated(message),
        _ if georepl_storage::NotEnoughBookies::is_in(&message) => OpenError::NotWritable(message),
        _ => OpenError::Unreachable(message),
    }
}

/// The encoded origin and source position, with the names of their fields.
const SPLICE_BYTES_MAX: usize = 1 << 10;

impl State {
    /// Ends every session. Only the log can tell which appends in flight were stored.
    fn fail(&mut self, error: OpenError) {
        for inbound in self.sources.values_mut() {
            inbound.target.failed();
            if let Some((_, waiting)) = inbound.waiting.take() {
                let _ = waiting.send(Err(error.clone()));
            }
        }
        self.failed.get_or_insert(error);
    }

    /// A source asks for a session.
    fn ask(
        &mut self,
        cluster: &Arc<str>,
        session: SessionId,
        incarnation: Incarnation,
        revision: Revision,
    ) -> Result<Asked, OpenError> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        let nothing = SessionId::default();
        let unknown = || Box::new(Inbound::new(Target::new(nothing, incarnation, revision, None)));
        let inbound = self.sources.entry(cluster.clone()).or_insert_with(unknown);
        let opening = inbound.target.open(session, incarnation, revision);
        inbound.newer.notify_waiters();
        match opening {
            target::Opening::Answered(watermark) => Ok(Asked::Answered(watermark)),
            target::Opening::Refused(error) => Err(error),
            target::Opening::Waits => {
                let (sender, receiver) = oneshot::channel();
                if let Some((asked, older)) = inbound.waiting.replace((session, sender)) {
                    let superseded = OpenError::LaterOwner { asked, newest: session };
                    let _ = older.send(Err(superseded));
                }
                Ok(Asked::Waits(receiver))
            }
        }
    }

    /// Gives an entry its place among the topic's messages.
    fn stamp(&mut self, checked: Checked, broker_timestamp: u64, origin: Option<Origin>) -> Bytes {
        self.index += u64::from(checked.messages);
        let entry = checked.frame.stamp(BrokerEntryMetadata {
            broker_timestamp: Some(broker_timestamp),
            index: Some(self.index - 1),
            origin,
        });
        self.unkept.0 += 1;
        self.unkept.1 += entry.len() as u64;
        entry
    }
}

impl Inbound {
    fn new(target: Target) -> Self {
        Self { target, in_doubt: VecDeque::new(), waiting: None, newer: Arc::default() }
    }
}

impl Checked {
    fn local(buffer: &mut BytesMut, frame: Bytes) -> Result<Self, FrameError> {
        let (frame, message) = check(buffer, frame, b"")?;
        Ok(Self { frame, messages: message.facts()?.messages() })
    }
}

/// Copies a frame to where it can be stamped, and looks at it as its later readers will.
fn check(
    buffer: &mut BytesMut,
    head: Bytes,
    payload: &[u8],
) -> Result<(Unstamped, Frame), FrameError> {
    let frame = Unstamped::carve(buffer, &head, payload);
    frame.verify()?;
    // The metadata lies in the head, and what follows it is payload, however much is there.
    Ok((frame, Frame::parse(head)?))
}

/// Opens the topics of an [`EmbeddedRemote`]. `georepl::Region` implements it; to open a region's
/// topic yourself, call `Region::open_topic`.
#[async_trait]
pub trait EmbeddedTopics: Send + Sync {
    /// Opens or creates the topic with this full name. If the future is dropped, the topic may have
    /// been created.
    ///
    /// # Errors
    /// A message with the cause.
    async fn topic(&self, name: &str) -> Result<EmbeddedTopic, Arc<str>>;

    /// As [`topic`](Self::topic), for a session. [`OpenError::NotWritable`] means that an operator has to act.
    #[doc(hidden)]
    async fn topic_to_receive(&self, name: &str) -> Result<EmbeddedTopic, OpenError> {
        self.topic(name).await.map_err(OpenError::Unreachable)
    }

    /// Where the schemas that other regions send are registered. By default they are not.
    #[doc(hidden)]
    fn schemas(&self) -> Option<EmbeddedSchemas> {
        None
    }

    /// What a topic has from a cluster, without opening it. `None` if that is not supported. Not part
    /// of the stable API.
    #[doc(hidden)]
    async fn received_from(&self, _source: Source) -> Option<Result<Received, String>> {
        None
    }

    /// The full names of all topics. `None` if that is not supported. Not part of the stable API.
    #[doc(hidden)]
    async fn topic_names(&self) -> Option<Result<Vec<String>, String>> {
        None
    }
}

/// A region in this process, as a remote.
#[derive(Clone)]
pub struct EmbeddedRemote {
    topics: Arc<dyn EmbeddedTopics>,
}

impl EmbeddedRemote {
    /// A remote that publishes each source topic to the topic of the same name in `topics`.
    pub fn new(topics: Arc<dyn EmbeddedTopics>) -> Self {
        Self { topics }
    }
}

impl fmt::Debug for EmbeddedRemote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EmbeddedRemote").finish_non_exhaustive()
    }
}

#[async_trait]
impl RemoteProducer for EmbeddedRemote {
    async fn open(
        &self,
        opening: Opening,
        events: SessionEvents,
    ) -> Result<OpenedSession, OpenError> {
        let topic = self.topics.topic_to_receive(&opening.source.topic).await?;
        topic.open_session(opening, events, self.topics.schemas()).await
    }

    async fn list_watermarks(
        &self,
        cluster: &Arc<str>,
        topics: &[Arc<str>],
    ) -> Result<Option<Watermarks>, OpenError> {
        let read = |index: usize| {
            self.topics
                .received_from(Source { cluster: cluster.clone(), topic: topics[index].clone() })
        };
        let reads = stream::iter(0..topics.len()).map(read).buffered(CONCURRENT_TOPICS);
        Ok(reads.collect::<Vec<_>>().await.into_iter().collect())
    }

    async fn list_topics(
        &self,
        _: &Arc<str>,
        except: &[Arc<str>],
    ) -> Result<Option<Vec<Arc<str>>>, OpenError> {
        let names = self.topics.topic_names().await.transpose();
        let names = names.map_err(|cause| OpenError::Unreachable(cause.into()))?;
        Ok(names.map(|names| without(names, except)))
    }
}

impl fmt::Debug for Inner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Inner").field("topic", &self.ledger.name()).finish_non_exhaustive()
    }
}
