//! A stored entry becomes the message that is sent to a remote.

use std::cell::RefCell;

use bytes::{Bytes, BytesMut};
use georepl_cursor::Position;
use prost::encoding::{self, WireType, string};

use super::checksum::joined;
use super::facts::{Facts, PROPERTIES, REPLICATED_FROM, RESTORED, SCHEMA_VERSION, VIA};
use super::frame::{Frame, HEADER_BYTES, begin_message, seal};
use super::metadata::SOURCE_POSITION_PROPERTY;

/// A frame in two pieces; the payload is the stored entry's own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Spliced {
    /// Everything before the payload.
    pub head: Bytes,
    /// The payload.
    pub payload: Bytes,
    /// CRC32C of the stored entry.
    pub stored_checksum: u32,
}

/// Why an entry is sent with its origin kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Relay {
    /// It is passed on to the next cluster of a chain.
    Forward,
    /// It refills a cluster that has lost its data.
    Restore,
}

/// Turns the stored entries of one cluster into what is sent.
///
/// The broker entry metadata goes, because it is the source's. The transaction's id goes, because it
/// means another transaction, or none, elsewhere. The origin and the source position are appended to
/// the metadata: of a single field protobuf takes the last one, and properties are a list.
///
/// A source position that is there already goes as well. An application brings one along when it publishes the properties of a
/// message that it has consumed, and a broker of Pulsar would answer for the entry by that one.
///
/// Heads are carved off one buffer for all splicers of a thread, so that an entry costs no allocation, and who has
/// nothing to send keeps no buffer. A head that is kept keeps up to [`Splicer::BUFFER_BYTES`] bytes with it.
#[derive(Debug)]
pub struct Splicer {
    /// `replicated_from`, encoded.
    origin: Vec<u8>,
    /// The same name as a `via` field.
    via: Vec<u8>,
}

thread_local! {
    /// What is left of the buffer that heads are carved off.
    static HEADS: RefCell<BytesMut> = RefCell::new(BytesMut::new());
}

impl Splicer {
    /// The bytes of heads that share one allocation: some hundred heads, and little to keep alive
    /// for the sake of one.
    pub const BUFFER_BYTES: usize = 16 << 10;

    /// For entries that are sent from the cluster `origin`.
    pub fn new(origin: &str) -> Self {
        let field = |number| {
            let mut encoded = Vec::new();
            string::encode(number, &origin.to_owned(), &mut encoded);
            encoded
        };
        Self { origin: field(REPLICATED_FROM), via: field(VIA) }
    }

    /// The message to send for the entry at `source`.
    ///
    /// # Panics
    /// If the entry was itself replicated from elsewhere. Sending it would hide where it came from,
    /// and it would go round in circles; [`filter::decide`](crate::filter::decide) passes it.
    #[inline(always)]
    pub fn splice(&self, facts: &Facts<'_>, source: Position) -> Spliced {
        assert!(facts.replicated_from().is_none(), "the filter passes entries from elsewhere");
        Self::append(facts, source, &self.origin)
    }

    /// Like [`splice`](Self::splice) for any entry. The message keeps its `replicated_from`, and
    /// names this cluster as its [sender](Facts::sender).
    pub fn relay(&self, facts: &Facts<'_>, source: Position, relay: Relay) -> Spliced {
        Self::append(facts, source, &self.route(facts, Some(relay)))
    }

    /// Names the log in every message that [`splice`](Self::splice) returns.
    #[cfg(feature = "io")]
    pub(crate) fn in_log(mut self, log: u64) -> Self {
        if log != 0 {
            let tag = super::OriginTag { log, ..Default::default() };
            encoding::message::encode(super::facts::ORIGIN_TAG, &tag, &mut self.origin);
        }
        self
    }

    /// Like [`relay`](Self::relay), with a tag. Without `relay`, the message's path starts again.
    #[cfg(feature = "io")]
    pub(crate) fn relay_tagged(
        &self,
        facts: &Facts<'_>,
        source: Position,
        relay: Option<Relay>,
        tag: &super::OriginTag,
    ) -> Spliced {
        let mut route = self.route(facts, relay);
        encoding::message::encode(super::facts::ORIGIN_TAG, tag, &mut route);
        Self::append(facts, source, &route)
    }

    fn route(&self, facts: &Facts<'_>, relay: Option<Relay>) -> Vec<u8> {
        let mut route = Vec::new();
        if facts.replicated_from().is_none() {
            route.extend_from_slice(&self.origin);
        }
        match relay {
            Some(Relay::Forward) => {
                facts.via().for_each(|name| string::encode(VIA, &name.to_owned(), &mut route));
            }
            Some(Relay::Restore) => string::encode(RESTORED, &String::new(), &mut route),
            None => {}
        }
        route.extend_from_slice(&self.via);
        route
    }

    /// Appends the source position and the encoded fields `route` to the metadata.
    #[inline(always)]
    fn append(facts: &Facts<'_>, source: Position, route: &[u8]) -> Spliced {
        let payload = facts.frame().payload();
        let (mut ledger, mut entry) = (itoa::Buffer::new(), itoa::Buffer::new());
        let (ledger, entry) =
            (ledger.format(source.ledger.get()), entry.format(source.entry.get()));
        let (checksum, bytes) = (payload_checksum(facts.frame(), &payload), payload.len());
        let metadata = facts.frame().metadata_bytes();
        let room = metadata.len() + POSITION_BYTES_MAX + route.len();
        let head = carve(room, (checksum, bytes), |head| {
            if facts.travels_whole() {
                head.extend_from_slice(metadata);
            } else {
                facts.travelling().for_each(|field| head.extend_from_slice(field));
            }
            put_position(ledger, entry, head);
            head.extend_from_slice(route);
        });
        let stored_checksum = joined(crc32c::crc32c(facts.frame().head()), checksum, bytes);
        Spliced { head, payload, stored_checksum }
    }
}

/// The property that names the source position. Each key and each length in it is one byte.
fn put_position(ledger: &str, entry: &str, head: &mut BytesMut) {
    let key = |field: u32| (field << 3 | WireType::LengthDelimited as u32) as u8;
    let (name, value) =
        (SOURCE_POSITION_PROPERTY.len() as u8, (ledger.len() + 1 + entry.len()) as u8);
    head.extend_from_slice(&[key(PROPERTIES), 2 + name + 2 + value, key(1), name]);
    head.extend_from_slice(SOURCE_POSITION_PROPERTY.as_bytes());
    head.extend_from_slice(&[key(2), value]);
    head.extend_from_slice(ledger.as_bytes());
    head.extend_from_slice(b":");
    head.extend_from_slice(entry.as_bytes());
}

/// Three keys and lengths, the name, and two numbers with a colon.
const POSITION_BYTES_MAX: usize = 6 + SOURCE_POSITION_PROPERTY.len() + 41;
const _: () = assert!(POSITION_BYTES_MAX < 128);

/// The head of a spliced message with the version that its schema has at the remote.
pub fn with_schema_version(head: &Frame, payload: &[u8], version: &Bytes) -> Bytes {
    with_field(head, payload, [head.metadata_bytes()], (SCHEMA_VERSION, version))
}

/// The head of a spliced message without its schema version.
#[cfg(feature = "io")]
pub(crate) fn without_schema_version(facts: &Facts<'_>, payload: &[u8]) -> Bytes {
    let head = facts.frame();
    carve(head.metadata_bytes().len(), (payload_checksum(head, payload), payload.len()), |head| {
        facts.without_schema().for_each(|part| head.extend_from_slice(part));
    })
}

/// The head of a spliced message with its encoded schema attached, for a remote region.
#[cfg(feature = "io")]
pub(crate) fn with_attached_schema(head: &Frame, payload: &[u8], schema: &Bytes) -> Bytes {
    with_field(head, payload, [head.metadata_bytes()], (super::facts::SCHEMA, schema))
}

/// The head of a received message with this region's version of its schema, and nothing attached.
#[cfg(feature = "io")]
pub(crate) fn with_local_schema(facts: &Facts<'_>, payload: &[u8], version: &Bytes) -> Bytes {
    with_field(facts.frame(), payload, facts.without_schema(), (SCHEMA_VERSION, version))
}

/// A head with the `kept` parts of the metadata, and one more field.
fn with_field<'a>(
    head: &Frame,
    payload: &[u8],
    kept: impl IntoIterator<Item = &'a [u8]>,
    (number, value): (u32, &Bytes),
) -> Bytes {
    let room = head.metadata_bytes().len() + encoding::bytes::encoded_len(number, value);
    carve(room, (payload_checksum(head, payload), payload.len()), |head| {
        kept.into_iter().for_each(|part| head.extend_from_slice(part));
        encoding::bytes::encode(number, value, head);
    })
}

/// Taken from the producer's checksum where there is one. Computed from the bytes, it would vouch for whatever has happened
/// to them in this process, and the remote would store the damage.
fn payload_checksum(frame: &Frame, payload: &[u8]) -> u32 {
    frame.sealed_payload_checksum(payload.len()).unwrap_or_else(|| crc32c::crc32c(payload))
}

/// A head off the thread's buffer, with at most `room` bytes of metadata, for a payload of this checksum and size.
#[inline]
fn carve(
    room: usize,
    (checksum, bytes): (u32, usize),
    metadata: impl FnOnce(&mut BytesMut),
) -> Bytes {
    HEADS.with_borrow_mut(|buffer| {
        // A panic may have left half a head.
        buffer.clear();
        if buffer.capacity() < HEADER_BYTES + room {
            *buffer = BytesMut::with_capacity((HEADER_BYTES + room).max(Splicer::BUFFER_BYTES));
        }
        begin_message(buffer);
        metadata(buffer);
        seal(buffer, checksum, bytes);
        buffer.split().freeze()
    })
}
