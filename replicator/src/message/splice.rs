//! A stored entry becomes the message that is sent to a remote.

use std::cell::RefCell;

use bytes::{BufMut, Bytes, BytesMut};
use georepl_cursor::Position;
use prost::Message;
use prost::encoding::{self, encoded_len_varint, message, string};

use super::checksum::joined;
use super::facts::{Facts, PROPERTIES, REPLICATED_FROM, SCHEMA_VERSION};
use super::frame::{Frame, HEADER_BYTES, begin_message, seal};
use super::metadata::{Property, SOURCE_POSITION_PROPERTY};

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
    /// The property of the entry at hand; kept for its memory.
    property: Property,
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
        let mut encoded = Vec::new();
        string::encode(REPLICATED_FROM, &origin.to_owned(), &mut encoded);
        let property = Property { key: SOURCE_POSITION_PROPERTY.to_owned(), value: String::new() };
        Self { origin: encoded, property }
    }

    /// The message to send for the entry at `source`.
    ///
    /// # Panics
    /// If the entry was itself replicated from elsewhere. Sending it would hide where it came from,
    /// and it would go round in circles; [`filter::decide`](crate::filter::decide) passes it.
    pub fn splice(&mut self, facts: &Facts<'_>, source: Position) -> Spliced {
        assert!(facts.replicated_from().is_none(), "the filter passes entries from elsewhere");
        let payload = facts.frame().payload();
        self.name_position(source);
        let property_bytes = self.property.encoded_len();
        let kept_bytes = if facts.travels_whole() {
            facts.frame().metadata_bytes().len()
        } else {
            facts.travelling().map(<[u8]>::len).sum()
        };
        // The key of the property's field is one byte.
        let metadata_bytes = kept_bytes
            + (1 + encoded_len_varint(property_bytes as u64) + property_bytes)
            + self.origin.len();

        let (checksum, bytes) = (payload_checksum(facts.frame(), &payload), payload.len());
        let head_bytes = HEADER_BYTES + metadata_bytes;
        let mut buffer = head_buffer(head_bytes);
        begin_message(&mut buffer, metadata_bytes);
        self.put_metadata(facts, &mut buffer);
        assert_eq!(buffer.len(), head_bytes, "the metadata has the size written before it");
        seal(&mut buffer, checksum, bytes);
        let head = carve(buffer);
        let stored_checksum = joined(crc32c::crc32c(facts.frame().head()), checksum, bytes);
        Spliced { head, payload, stored_checksum }
    }

    fn put_metadata(&self, facts: &Facts<'_>, head: &mut BytesMut) {
        if facts.travels_whole() {
            head.put_slice(facts.frame().metadata_bytes());
        } else {
            facts.travelling().for_each(|field| head.put_slice(field));
        }
        message::encode(PROPERTIES, &self.property, head);
        head.put_slice(&self.origin);
    }

    /// As it is shown, without the machinery of formatting: every entry has another.
    fn name_position(&mut self, source: Position) {
        let name = &mut self.property.value;
        name.clear();
        push_number(name, source.ledger.get());
        name.push(':');
        push_number(name, source.entry.get());
    }
}

/// The head of a spliced message with the version that its schema has at the remote.
pub fn with_schema_version(head: &Frame, payload: &[u8], version: &Bytes) -> Bytes {
    let metadata = head.metadata_bytes();
    let metadata_bytes = metadata.len() + encoding::bytes::encoded_len(SCHEMA_VERSION, version);
    let mut buffer = head_buffer(HEADER_BYTES + metadata_bytes);
    begin_message(&mut buffer, metadata_bytes);
    buffer.put_slice(metadata);
    encoding::bytes::encode(SCHEMA_VERSION, version, &mut buffer);
    seal(&mut buffer, payload_checksum(head, payload), payload.len());
    carve(buffer)
}

/// Taken from the producer's checksum where there is one. Computed from the bytes, it would vouch for whatever has happened
/// to them in this process, and the remote would store the damage.
fn payload_checksum(frame: &Frame, payload: &[u8]) -> u32 {
    frame.sealed_payload_checksum(payload.len()).unwrap_or_else(|| crc32c::crc32c(payload))
}

/// The thread's buffer. It is taken, so that nothing half-written stays for others after a panic.
fn head_buffer(head_bytes: usize) -> BytesMut {
    let buffer = HEADS.take();
    if buffer.capacity() >= head_bytes {
        return buffer;
    }
    BytesMut::with_capacity(head_bytes.max(Splicer::BUFFER_BYTES))
}

fn carve(mut buffer: BytesMut) -> Bytes {
    let head = buffer.split().freeze();
    HEADS.set(buffer);
    head
}

fn push_number(text: &mut String, number: u64) {
    if number >= 10 {
        push_number(text, number / 10);
    }
    text.push(char::from(b'0' + (number % 10) as u8));
}
