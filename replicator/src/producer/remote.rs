//! The seam between a replicator and a remote cluster.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;

use crate::failback::Properties;
use crate::failback::received::Received;
use crate::message::{DecodeError, Message, Spliced, decode};
use crate::session::{
    Incarnation, Irregularities, OpenError, Outgoing, Receipt, Revision, SessionId, Source,
    Watermark,
};

/// A remote cluster that a replicator publishes to.
///
/// For a log of plain messages, implement [`LogWriter`](crate::LogWriter) instead, and wrap it in a
/// [`LogRemote`](crate::LogRemote). [`check_remote`](crate::conformance::check_remote) tests an
/// implementation.
///
/// An implementation keeps one [`Target`](crate::target::Target) per source, which fences old
/// sessions and detects duplicates. This example stores entries in memory, so an append is durable
/// at once.
///
/// ```
/// use std::sync::{Arc, Mutex};
///
/// use async_trait::async_trait;
/// # use georepl_cursor::{ManagedCursor, ManagedLedger, ManagedLedgerConfig, StartAt};
/// # use georepl_replicator::message::Message;
/// # use georepl_replicator::{Replicator, ReplicatorConfig};
/// use georepl_replicator::target::{self, Target, Verdict};
/// use georepl_replicator::{
///     Incarnation, OpenError, OpenedSession, Opening, Outgoing, Prepared, Receipt,
///     RemoteProducer, RemoteSession, Revision, SessionEvents, SessionId,
/// };
/// # use georepl_storage::{
/// #     BookieId, ClientConfig, LedgerClient, MemoryBookieRegistry, MemoryBookies,
/// #     MemoryMetadataStore,
/// # };
///
/// /// A remote for one source. Clones share its state.
/// #[derive(Clone)]
/// struct Shelf(Arc<Mutex<Kept>>);
///
/// struct Kept {
///     target: Target,
///     frames: Vec<Vec<u8>>,
/// }
///
/// struct ShelfSession {
///     shelf: Shelf,
///     events: SessionEvents,
/// }
///
/// #[async_trait]
/// impl RemoteProducer for Shelf {
///     async fn open(
///         &self,
///         Opening { session, incarnation, revision, .. }: Opening,
///         events: SessionEvents,
///     ) -> Result<OpenedSession, OpenError> {
///         let opening = self.0.lock().unwrap().target.open(session, incarnation, revision);
///         let watermark = match opening {
///             target::Opening::Answered(watermark) => watermark,
///             target::Opening::Refused(error) => return Err(error),
///             target::Opening::Waits => unreachable!("no append is in progress"),
///         };
///         let session = Box::new(ShelfSession { shelf: self.clone(), events });
///         Ok(OpenedSession { watermark, session })
///     }
/// }
///
/// impl RemoteSession for ShelfSession {
///     fn submit(&mut self, batch: Vec<Outgoing<Prepared>>) {
///         let mut receipts = Vec::new();
///         // The verdict and the append must be one step, under one lock.
///         let mut kept = self.shelf.0.lock().unwrap();
///         for Outgoing { previous, position, entry } in batch {
///             let session = self.events.session();
///             match kept.target.offer(session, previous, position, entry.checksum) {
///                 Verdict::Take => {
///                     kept.frames.push([entry.head, entry.payload].concat());
///                     kept.target.durable(1);
///                     receipts.push(Receipt::Published(position));
///                 }
///                 Verdict::Duplicate => receipts.push(Receipt::Duplicate(position)),
///                 Verdict::InProgress => unreachable!("an append is durable at once"),
///                 Verdict::Gap => receipts.push(Receipt::Gap(position)),
///                 Verdict::Stale => return self.events.lost("a newer session was opened"),
///             }
///         }
///         self.events.receipts(receipts);
///     }
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let ids = ["b1", "b2", "b3"].map(BookieId::from);
/// # let bookies = Arc::new(MemoryBookies::new(ids.clone()));
/// # let store = Arc::new(MemoryMetadataStore::new());
/// # let registry = Arc::new(MemoryBookieRegistry::new(ids));
/// # let client = LedgerClient::new(bookies, store.clone(), registry, ClientConfig::default());
/// # let name = "persistent://acme/eu/orders";
/// # let topic = ManagedLedger::open(name, client, store, ManagedLedgerConfig::default()).await?;
/// let nothing = (SessionId::default(), Incarnation::default(), Revision::default());
/// let target = Target::new(nothing.0, nothing.1, nothing.2, None);
/// let shelf = Shelf(Arc::new(Mutex::new(Kept { target, frames: Vec::new() })));
/// let cursor = ManagedCursor::open(&topic, "pulsar.repl.shelf", StartAt::Earliest).await?;
/// let config = ReplicatorConfig::new("west", "shelf", name);
/// let replicator = Replicator::builder(config).build(cursor, Arc::new(shelf.clone())).await?;
/// replicator.start();
///
/// topic.append(Message::now("first").encode("example", 0)).await?;
/// topic.append(Message::now("second").encode("example", 0)).await?;
/// replicator.drained().await?;
///
/// let frames = std::mem::take(&mut shelf.0.lock().unwrap().frames);
/// let payload = |frame: Vec<u8>| Message::decode(frame.into()).map(|it| it[0].payload.clone());
/// let payloads = frames.into_iter().map(payload).collect::<Result<Vec<_>, _>>()?;
/// assert_eq!(payloads, ["first", "second"]);
/// # Ok(())
/// # }
/// ```
#[async_trait]
pub trait RemoteProducer: Send + Sync {
    /// Opens a session for a source.
    ///
    /// It must return only when no send of the source's older sessions can still take effect, and
    /// then reports what the remote has. It may end older sessions as soon as it is called.
    ///
    /// Cancel-safe: a dropped call may still end older sessions, and nothing is sent in its own.
    /// The replicator opens again with a higher ID.
    ///
    /// # Errors
    /// [`OpenError`]. Return [`OpenError::Terminated`] for a topic that will never accept an entry,
    /// because the replicator retries temporary errors indefinitely.
    async fn open(
        &self,
        opening: Opening,
        events: SessionEvents,
    ) -> Result<OpenedSession, OpenError>;

    /// Whether the handshake's watermark covers everything that the remote has. If not, the
    /// watermark is a lower bound. The replicator then assumes that the remote also has what it has
    /// confirmed, and cannot detect data loss there.
    fn keeps_watermark(&self) -> bool {
        true
    }

    /// What the remote has of these topics of `cluster`. It opens no session and creates nothing.
    /// `None` if the remote does not support that. Not part of the stable API.
    #[doc(hidden)]
    async fn list_watermarks(
        &self,
        _cluster: &Arc<str>,
        _topics: &[Arc<str>],
    ) -> Result<Option<Watermarks>, OpenError> {
        Ok(None)
    }

    /// The remote's topics that may have entries of `cluster`, other than those in `except`. `None` if the remote
    /// does not support that. Not part of the stable API.
    #[doc(hidden)]
    async fn list_topics(
        &self,
        _cluster: &Arc<str>,
        _except: &[Arc<str>],
    ) -> Result<Option<Vec<Arc<str>>>, OpenError> {
        Ok(None)
    }

    /// Connects if necessary, and returns a number that changes with each new connection. `None` if
    /// the remote has no connections. Not part of the stable API.
    #[doc(hidden)]
    async fn connection_id(&self, _cluster: &Arc<str>) -> Result<Option<u64>, OpenError> {
        Ok(None)
    }
}

/// For each requested topic, what the remote has, or why it cannot say.
pub type Watermarks = Vec<Result<Received, String>>;

/// An open session to a remote. Dropping it closes it. Entries that were already submitted may
/// still be stored until a newer session has opened.
///
/// The replicator's task calls and drops it, so it must not block.
pub trait RemoteSession: Send {
    /// Publishes entries in order, without blocking. The replicator's window limits how many are
    /// outstanding. Report a receipt for each entry, or report the session as lost.
    fn submit(&mut self, batch: Vec<Outgoing<Prepared>>);
}

/// The request to open a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Opening {
    /// The cluster and topic that will send.
    pub source: Source,
    /// The session's ID, which is higher than all earlier ones.
    pub session: SessionId,
    /// The source's incarnation.
    pub incarnation: Incarnation,
    /// The source's revision in that incarnation.
    pub revision: Revision,
}

/// The result of a successful handshake.
pub struct OpenedSession {
    /// The source's last entry that the remote durably has. If it has none of the current
    /// incarnation, this is from the newest earlier one.
    pub watermark: Option<Watermark>,
    /// The session.
    pub session: Box<dyn RemoteSession>,
}

impl fmt::Debug for OpenedSession {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OpenedSession").field("watermark", &self.watermark).finish_non_exhaustive()
    }
}

/// An entry, ready to be published.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Prepared {
    /// The frame before the payload.
    pub head: Bytes,
    /// The payload, shared with the stored entry.
    pub payload: Bytes,
    /// CRC32C of the source entry's stored bytes, which the remote keeps with its watermark.
    pub checksum: u32,
}

impl Prepared {
    /// A spliced entry.
    #[doc(hidden)]
    pub fn new(spliced: Spliced) -> Self {
        let Spliced { head, payload, stored_checksum } = spliced;
        Self { head, payload, checksum: stored_checksum }
    }

    /// Verifies the entry and decodes it into plain messages.
    ///
    /// # Errors
    /// [`DecodeError`]. Report it with [`Receipt::Refused`].
    pub fn messages(&self) -> Result<Vec<Message>, DecodeError> {
        let mut messages = Vec::with_capacity(1);
        decode::pieces(&self.head, &self.payload, &mut messages)?;
        Ok(messages)
    }

    /// The frame's size in bytes.
    pub fn frame_bytes(&self) -> usize {
        self.head.len() + self.payload.len()
    }
}

/// What a remote says in a session, unasked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SessionEvent {
    /// Answers to sends, in any order.
    Receipts(Vec<Receipt>),
    /// What was sent waits, and nothing is wrong with it: why the remote takes no more for now, and
    /// what to do about it. Only for people; it is over with the next receipts.
    NotWritable(Arc<str>),
    /// Entries came late, or may have come twice.
    Irregular(Irregularities),
    /// The session is over; the reason is for people. What has no receipt may have landed or not.
    Lost(Arc<str>),
}

/// Where the events of sessions go.
pub trait EventSink: Send + Sync {
    /// Takes an event. It must only enqueue: it is called from the remote's tasks.
    fn session_event(&self, session: SessionId, event: SessionEvent);

    /// Takes a report of [`SessionEvents::progress`]. Must not block. Ignores it by default.
    fn session_progress(&self, _session: SessionId) {}
}

/// Reports the events of one session to the replicator.
#[derive(Clone)]
pub struct SessionEvents {
    session: SessionId,
    sink: Arc<dyn EventSink>,
    /// None unless the sink is a replicator.
    pub(crate) routing: Option<Arc<Routing>>,
    pub(crate) failback: Arc<FailbackFields>,
}

/// The fields that [failback](crate::failback) adds to a handshake. They travel with the events, so
/// that a producer that wraps another one passes them on.
#[derive(Default)]
pub(crate) struct FailbackFields {
    request: Properties,
    response: Mutex<Properties>,
}

/// The name that a replicator looks for in `replicate_to`, shared with a remote that can verify it.
pub(crate) struct Routing {
    pub(crate) remote: Arc<str>,
    may_skip: AtomicBool,
}

impl Routing {
    pub(crate) fn new(remote: Arc<str>) -> Self {
        Self { remote, may_skip: AtomicBool::new(true) }
    }

    /// Set during a handshake. If false, the replicator submits entries for other clusters, and the session stops at the first.
    #[cfg(feature = "pulsar")]
    pub(crate) fn allow_skipping(&self, allowed: bool) {
        self.may_skip.store(allowed, Ordering::Release);
    }

    pub(crate) fn may_skip(&self) -> bool {
        self.may_skip.load(Ordering::Acquire)
    }
}

impl SessionEvents {
    /// The events of `session` go to `sink`.
    #[doc(hidden)]
    pub fn new(session: SessionId, sink: Arc<dyn EventSink>) -> Self {
        Self { session, sink, routing: None, failback: Arc::default() }
    }

    /// Sets the failback fields of the handshake's request. For transports.
    #[doc(hidden)]
    #[must_use]
    pub fn with_failback_request(self, request: Properties) -> Self {
        Self { failback: Arc::new(FailbackFields { request, response: Mutex::default() }), ..self }
    }

    /// The failback fields of the handshake's request. For transports.
    #[doc(hidden)]
    pub fn failback_request(&self) -> &Properties {
        &self.failback.request
    }

    /// Sets the failback fields of the handshake's response. For transports.
    #[doc(hidden)]
    pub fn set_failback_response(&self, response: Properties) {
        *self.failback.response.lock() = response;
    }

    /// Takes the failback fields of the handshake's response. For transports.
    #[doc(hidden)]
    pub fn take_failback_response(&self) -> Properties {
        std::mem::take(&mut self.failback.response.lock())
    }

    /// The session's ID.
    pub fn session(&self) -> SessionId {
        self.session
    }

    /// Reports the remote's receipts.
    pub fn receipts(&self, receipts: Vec<Receipt>) {
        if !receipts.is_empty() {
            self.sink.session_event(self.session, SessionEvent::Receipts(receipts));
        }
    }

    /// Reports that the remote is slow but has completed work that this session waits for.
    /// The replicator restarts its open or receipt timeout. One report per second is enough.
    pub fn progress(&self) {
        self.sink.session_progress(self.session);
    }

    /// Withdraws [`SessionEvents::not_writable`].
    #[cfg(feature = "pulsar")]
    pub(crate) fn writable(&self) {
        self.sink.session_event(self.session, SessionEvent::Receipts(Vec::new()));
    }

    /// Reports that the remote accepts no entries for now, and why. Submitted entries keep waiting.
    pub fn not_writable(&self, message: impl Into<Arc<str>>) {
        self.sink.session_event(self.session, SessionEvent::NotWritable(message.into()));
    }

    /// Entries came late, or may have come twice.
    #[doc(hidden)]
    pub fn irregular(&self, counts: Irregularities) {
        if counts != Irregularities::default() {
            self.sink.session_event(self.session, SessionEvent::Irregular(counts));
        }
    }

    /// Reports that the session has ended, and why.
    pub fn lost(&self, message: impl Into<Arc<str>>) {
        self.sink.session_event(self.session, SessionEvent::Lost(message.into()));
    }
}

impl fmt::Debug for SessionEvents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SessionEvents").field("session", &self.session).finish_non_exhaustive()
    }
}
