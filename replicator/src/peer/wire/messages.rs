//! The protobuf messages, and their conversions to the replicator's types.

use bytes::Bytes;
use georepl_cursor::{Position, Published};
use prost::Message as _;

use super::{REQUEST_BYTES_MAX, position};
use crate::endpoint::printable;
use crate::failback::Properties;
use crate::failback::received::Received;
use crate::peer::error::PeerError;
use crate::producer::Opening;
use crate::session::{
    Incarnation, OpenError, Receipt, Refusal, Revision, SessionId, Source, Watermark,
};

#[derive(prost::Message)]
struct Envelope {
    #[prost(oneof = "Message", tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17")]
    message: Option<Message>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
pub(in crate::peer) enum Message {
    #[prost(message, tag = "1")]
    Hello(Hello),
    #[prost(message, tag = "2")]
    Welcome(Welcome),
    /// True if the listener has made progress since its last heartbeat.
    #[prost(bool, tag = "3")]
    Heartbeat(bool),
    /// The listener's settings do not allow the request. Ends the stream.
    #[prost(string, tag = "4")]
    Refused(String),
    /// The request or the session failed, and a retry may succeed. Ends the stream.
    #[prost(string, tag = "5")]
    Failed(String),
    #[prost(message, tag = "6")]
    Open(Open),
    #[prost(message, tag = "7")]
    Opened(Opened),
    /// The topic's state rules the session out. Ends the stream.
    #[prost(message, tag = "8")]
    Rejection(Rejection),
    #[prost(message, tag = "9")]
    Receipts(Receipts),
    #[prost(string, tag = "10")]
    NotWritable(String),
    /// Asks for the digests of the client's entries in this topic.
    #[prost(string, tag = "11")]
    ListCopies(String),
    #[prost(bytes = "bytes", tag = "12")]
    Copies(Bytes),
    /// Follows the last [`Message::Copies`], [`Message::Watermark`] or [`Message::Names`].
    #[prost(message, tag = "13")]
    End(()),
    /// Asks what these topics have of the client's entries.
    #[prost(message, tag = "14")]
    ListWatermarks(Topics),
    /// One follows for each topic, in their order.
    #[prost(message, tag = "15")]
    Watermark(TopicWatermark),
    /// Asks which topics have entries of the client. The client then sends the names that it knows.
    #[prost(message, tag = "16")]
    ListTopics(()),
    #[prost(message, tag = "17")]
    Names(Topics),
}

#[derive(Clone, PartialEq, prost::Message)]
pub(in crate::peer) struct Topics {
    #[prost(string, repeated, tag = "1")]
    pub(in crate::peer) names: Vec<String>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(in crate::peer) struct TopicWatermark {
    #[prost(btree_map = "string, int64", tag = "1")]
    fields: Properties,
    #[prost(string, optional, tag = "2")]
    error: Option<String>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(in crate::peer) struct Hello {
    #[prost(uint32, tag = "1")]
    pub(in crate::peer) version_min: u32,
    #[prost(uint32, tag = "2")]
    pub(in crate::peer) version_max: u32,
    #[prost(string, tag = "3")]
    pub(in crate::peer) cluster: String,
    #[prost(uint32, tag = "4")]
    pub(in crate::peer) keep_alive_ms: u32,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(in crate::peer) struct Welcome {
    #[prost(uint32, tag = "1")]
    pub(in crate::peer) version: u32,
    #[prost(string, tag = "2")]
    pub(in crate::peer) cluster: String,
    #[prost(uint32, tag = "3")]
    pub(in crate::peer) frame_bytes: u32,
    #[prost(uint32, tag = "4")]
    pub(in crate::peer) buffer_bytes: u32,
    /// Whether the listener knows [`Message::ListWatermarks`].
    #[prost(bool, tag = "5")]
    pub(in crate::peer) lists_watermarks: bool,
    /// Whether the digests in [`Message::Copies`] cover only the fields of a plain message.
    #[prost(bool, tag = "6")]
    pub(in crate::peer) stores_messages: bool,
    /// Whether the listener knows packed frames.
    #[prost(bool, tag = "7")]
    pub(in crate::peer) unpacks_entries: bool,
    /// Whether the listener knows [`Message::ListTopics`].
    #[prost(bool, tag = "8")]
    pub(in crate::peer) lists_topics: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(in crate::peer) struct Open {
    #[prost(string, tag = "1")]
    topic: String,
    #[prost(uint64, tag = "2")]
    owner: u64,
    #[prost(uint64, tag = "3")]
    counter: u64,
    #[prost(uint64, tag = "4")]
    incarnation: u64,
    #[prost(uint64, tag = "5")]
    revision: u64,
    #[prost(btree_map = "string, int64", tag = "6")]
    pub(in crate::peer) failback: Properties,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(in crate::peer) struct Opened {
    #[prost(message, optional, tag = "1")]
    watermark: Option<Mark>,
    #[prost(btree_map = "string, int64", tag = "2")]
    pub(in crate::peer) failback: Properties,
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
struct Mark {
    #[prost(uint64, tag = "1")]
    incarnation: u64,
    #[prost(uint64, tag = "2")]
    ledger: u64,
    #[prost(uint64, tag = "3")]
    entry: u64,
    #[prost(uint32, tag = "4")]
    checksum: u32,
}

/// Exactly one of the first four fields is set.
#[derive(Clone, PartialEq, prost::Message)]
pub(in crate::peer) struct Rejection {
    #[prost(string, optional, tag = "1")]
    terminated: Option<String>,
    #[prost(uint64, optional, tag = "2")]
    newest_owner: Option<u64>,
    #[prost(uint64, optional, tag = "3")]
    newest_incarnation: Option<u64>,
    #[prost(uint64, optional, tag = "4")]
    newest_revision: Option<u64>,
    #[prost(uint64, tag = "5")]
    newest_counter: u64,
    #[prost(message, optional, tag = "6")]
    watermark: Option<Mark>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(in crate::peer) struct Receipts {
    /// The kind, ledger ID and entry ID of each receipt.
    #[prost(uint64, repeated, tag = "1")]
    numbers: Vec<u64>,
    /// One for each refusal.
    #[prost(string, repeated, tag = "2")]
    reasons: Vec<String>,
}

const PUBLISHED: u64 = 0;
const DUPLICATE: u64 = 1;
const GAP: u64 = 2;
const REFUSED: u64 = 3;

impl Message {
    pub(in crate::peer) fn decode(body: Bytes) -> Result<Self, PeerError> {
        let envelope = Envelope::decode(body).map_err(PeerError::protocol)?;
        envelope.message.ok_or_else(|| PeerError::protocol("unknown message"))
    }

    /// The error for a message other than the expected one.
    pub(in crate::peer) fn into_error(self) -> PeerError {
        match self {
            Self::Refused(reason) => PeerError::Refused(printable(&reason)),
            Self::Failed(reason) => PeerError::Unreachable(printable(&reason)),
            _ => PeerError::protocol("unexpected message"),
        }
    }
}

impl From<PeerError> for Message {
    fn from(error: PeerError) -> Self {
        match error {
            PeerError::Unreachable(reason) => Self::Failed(reason),
            PeerError::Config(reason) | PeerError::Refused(reason) => Self::Refused(reason),
        }
    }
}

impl From<OpenError> for Message {
    fn from(error: OpenError) -> Self {
        let none = Rejection::default();
        Self::Rejection(match error {
            OpenError::Unreachable(reason) => return Self::Failed(reason.to_string()),
            OpenError::NotWritable(reason) => return Self::Refused(reason.to_string()),
            OpenError::Terminated(reason) => {
                Rejection { terminated: Some(reason.to_string()), ..none }
            }
            OpenError::LaterOwner { newest, .. } => Rejection {
                newest_owner: Some(newest.owner),
                newest_counter: newest.counter,
                ..none
            },
            OpenError::LaterIncarnation { newest, watermark, .. } => Rejection {
                newest_incarnation: Some(newest.0),
                watermark: watermark.map(|held| Mark::new(held.incarnation, held.position, 0)),
                ..none
            },
            OpenError::LaterRevision { newest, watermark, .. } => Rejection {
                newest_revision: Some(newest.0),
                watermark: watermark.map(|position| Mark::new(0, position, 0)),
                ..none
            },
        })
    }
}

impl Rejection {
    pub(in crate::peer) fn into_error(self, asked: &Opening) -> OpenError {
        if let Some(reason) = self.terminated {
            OpenError::Terminated(printable(&reason).into())
        } else if let Some(owner) = self.newest_owner {
            let newest = SessionId { owner, counter: self.newest_counter };
            OpenError::LaterOwner { asked: asked.session, newest }
        } else if let Some(newest) = self.newest_incarnation.map(Incarnation) {
            let watermark = self.watermark.map(|mark| Published::from(mark.watermark()));
            OpenError::LaterIncarnation { asked: asked.incarnation, newest, watermark }
        } else if let Some(newest) = self.newest_revision.map(Revision) {
            let watermark = self.watermark.map(|mark| mark.watermark().position);
            OpenError::LaterRevision { asked: asked.revision, newest, watermark }
        } else {
            PeerError::protocol("a rejection without a reason").into()
        }
    }
}

impl Hello {
    /// The newest version in both the client's range and `supported`.
    pub(in crate::peer) fn negotiate(&self, (oldest, newest): (u32, u32)) -> Result<u32, String> {
        let Self { version_min, version_max, .. } = *self;
        let version = version_max.min(newest);
        (version >= version_min.max(oldest)).then_some(version).ok_or_else(|| {
            format!(
                "the client supports peer protocol versions {version_min} to {version_max}, and the \
                 listener {oldest} to {newest}; upgrade the older one"
            )
        })
    }
}

impl Open {
    pub(in crate::peer) fn new(opening: &Opening) -> Self {
        Self {
            topic: opening.source.topic.to_string(),
            owner: opening.session.owner,
            counter: opening.session.counter,
            incarnation: opening.incarnation.0,
            revision: opening.revision.0,
            failback: Properties::new(),
        }
    }

    /// The cluster comes from the connection, so a session cannot claim another one.
    pub(in crate::peer) fn into_opening(self, cluster: &str) -> Opening {
        Opening {
            source: Source { cluster: cluster.into(), topic: self.topic.into() },
            session: SessionId { owner: self.owner, counter: self.counter },
            incarnation: Incarnation(self.incarnation),
            revision: Revision(self.revision),
        }
    }
}

impl Opened {
    pub(in crate::peer) fn new(watermark: Option<Watermark>) -> Self {
        let mark = |held: Watermark| Mark::new(held.incarnation.0, held.position, held.checksum);
        Self { watermark: watermark.map(mark), failback: Properties::new() }
    }

    pub(in crate::peer) fn watermark(&self) -> Option<Watermark> {
        self.watermark.map(Mark::watermark)
    }
}

impl Topics {
    /// Divides the names so that each page fits a request.
    pub(in crate::peer) fn pages<'a>(topics: impl Iterator<Item = &'a str>) -> Vec<Self> {
        /// The tag and the length of a protobuf field.
        const FIELD_BYTES: usize = 3;
        let (mut pages, mut bytes) = (Vec::<Self>::new(), 0);
        for topic in topics {
            bytes += FIELD_BYTES + topic.len();
            match pages.last_mut() {
                // A tag above 15 takes a second byte.
                Some(page) if FIELD_BYTES + 1 + bytes <= REQUEST_BYTES_MAX as usize => {
                    page.names.push(topic.into());
                }
                _ => {
                    bytes = FIELD_BYTES + topic.len();
                    pages.push(Self { names: vec![topic.into()] });
                }
            }
        }
        pages
    }
}

impl TopicWatermark {
    pub(in crate::peer) fn new(result: Result<Received, String>) -> Self {
        match result {
            Ok(received) => Self { fields: received.into(), error: None },
            Err(error) => Self { fields: Properties::new(), error: Some(error) },
        }
    }

    pub(in crate::peer) fn into_result(self) -> Result<Received, String> {
        self.error.map_or_else(|| self.fields.try_into(), |error| Err(printable(&error)))
    }
}

impl Mark {
    fn new(incarnation: u64, position: Position, checksum: u32) -> Self {
        Self { incarnation, ledger: position.ledger.get(), entry: position.entry.get(), checksum }
    }

    fn watermark(self) -> Watermark {
        let Self { incarnation, ledger, entry, checksum } = self;
        Watermark {
            incarnation: Incarnation(incarnation),
            position: position(ledger, entry),
            checksum,
        }
    }
}

impl Receipts {
    /// This many fit a message even if each is a refusal with the longest reason.
    pub(in crate::peer) const COUNT_MAX: usize = 500;

    pub(in crate::peer) fn new(receipts: &[Receipt]) -> Self {
        let (mut numbers, mut reasons) = (Vec::with_capacity(3 * receipts.len()), Vec::new());
        for receipt in receipts {
            let (kind, position) = match receipt {
                Receipt::Published(position) => (PUBLISHED, position),
                Receipt::Duplicate(position) => (DUPLICATE, position),
                Receipt::Gap(position) => (GAP, position),
                Receipt::Refused(position, refusal) => {
                    reasons.push(printable(&refusal.message));
                    (REFUSED, position)
                }
            };
            numbers.extend([kind, position.ledger.get(), position.entry.get()]);
        }
        Self { numbers, reasons }
    }

    pub(in crate::peer) fn into_receipts(self) -> Result<Vec<Receipt>, PeerError> {
        let mut reasons = self.reasons.iter();
        let receipt = |numbers: &[u64]| match *numbers {
            [PUBLISHED, ledger, entry] => Some(Receipt::Published(position(ledger, entry))),
            [DUPLICATE, ledger, entry] => Some(Receipt::Duplicate(position(ledger, entry))),
            [GAP, ledger, entry] => Some(Receipt::Gap(position(ledger, entry))),
            [REFUSED, ledger, entry] => {
                let message = printable(reasons.next()?).into();
                Some(Receipt::Refused(position(ledger, entry), Refusal { message }))
            }
            _ => None,
        };
        let receipts: Option<_> = self.numbers.chunks(3).map(receipt).collect();
        receipts.ok_or_else(|| PeerError::protocol("invalid receipt"))
    }
}
