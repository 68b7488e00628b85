//! A look at the metadata's fields without decoding them into a record.

use super::frame::{Frame, FrameError, checksum_and_metadata, undecodable};
#[cfg(feature = "io")]
use super::metadata::OriginTag;
use super::metadata::SOURCE_POSITION_PROPERTY;

/// What filtering, publishing and counting need of a frame's metadata. Made without allocation.
#[derive(Clone, Copy, Debug)]
pub struct Facts<'a> {
    frame: &'a Frame,
    replicated_from: Option<&'a str>,
    has_replicate_to: bool,
    in_transaction: bool,
    has_marker_type: bool,
    has_properties: bool,
    has_extensions: bool,
    outline: Outline<'a>,
}

/// What a producer says of a message beside it, or has to settle before.
#[derive(Clone, Copy, Debug)]
pub struct Outline<'a> {
    /// The frame's checksum, if it has one.
    pub checksum: Option<u32>,
    /// The messages in it, at least 1.
    pub messages: u32,
    /// Which marker it is, if it is one.
    pub marker: Option<Marker>,
    /// Whether it is one of several parts of a message.
    pub is_chunk: bool,
    /// The version of its schema in the cluster that stores it; empty if it has no schema.
    pub schema_version: &'a [u8],
}

impl<'a> Outline<'a> {
    /// Of a frame or its head. Other fields are passed over unchecked.
    ///
    /// # Errors
    /// [`FrameError`], if the metadata is cut off or is no sequence of protobuf fields.
    #[inline(always)]
    pub fn of(head: &'a [u8]) -> Result<Self, FrameError> {
        let (checksum, metadata) = checksum_and_metadata(head)?;
        let (mut outline, mut fields) = (Self::plain(checksum), Fields(metadata));
        while !fields.0.is_empty() {
            outline.take(&fields.read().map_err(bad)?);
        }
        Ok(outline)
    }

    fn plain(checksum: Option<u32>) -> Self {
        Self { checksum, messages: 1, marker: None, is_chunk: false, schema_version: &[] }
    }

    #[inline(always)]
    fn take(&mut self, field: &Field<'a>) {
        match (field.number, &field.value) {
            (MARKER_TYPE, Value::Varint(value)) => self.marker = Marker::of(*value),
            (NUM_CHUNKS_FROM_MSG, Value::Varint(value)) => self.is_chunk = *value > 1,
            (SCHEMA_VERSION, Value::Bytes(value)) => self.schema_version = value,
            (NUM_MESSAGES_IN_BATCH, Value::Varint(value)) => {
                self.messages = u32::try_from(*value).unwrap_or(1).max(1);
            }
            _ => {}
        }
    }
}

/// Whether a frame or its head has the sequence ID 0, as the first message of most producers has.
#[cfg(feature = "io")]
pub(crate) fn starts_sequence(head: &[u8]) -> bool {
    let Ok((_, metadata)) = checksum_and_metadata(head) else { return false };
    let id = Fields(metadata).map_while(Result::ok).find(|field| field.number == SEQUENCE_ID);
    id.is_some_and(|field| matches!(field.value, Value::Varint(0)))
}

/// An entry that a broker wrote for brokers, and that no consumer is given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Marker {
    /// Of replicated subscriptions: asks the other clusters where they are.
    SnapshotRequest,
    /// Their answer.
    SnapshotResponse,
    /// All answers together. It stays in its cluster.
    Snapshot,
    /// Where a subscription is, in the positions of the other clusters.
    SubscriptionUpdate,
    /// The end of a transaction, which means nothing in another cluster.
    Transaction,
}

/// Names a transaction in its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TransactionId([u64; 2]);

/// How a transaction has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// Consumers see its messages.
    Committed,
    /// Nobody does.
    Aborted,
}

impl Marker {
    /// By the numbers of Pulsar's `MarkerType`.
    fn of(number: u64) -> Option<Self> {
        match number {
            10 => Some(Self::SnapshotRequest),
            11 => Some(Self::SnapshotResponse),
            12 => Some(Self::Snapshot),
            13 => Some(Self::SubscriptionUpdate),
            TXN_COMMITTING | TXN_COMMIT | TXN_ABORT => Some(Self::Transaction),
            _ => None,
        }
    }
}

impl<'a> Facts<'a> {
    #[inline(always)]
    pub(super) fn scan(frame: &'a Frame) -> Result<Self, FrameError> {
        let mut facts = Self {
            frame,
            replicated_from: None,
            has_replicate_to: false,
            in_transaction: false,
            has_marker_type: false,
            has_properties: false,
            has_extensions: false,
            outline: Outline::plain(frame.checksum()),
        };
        let mut missing = REQUIRED;
        let mut fields = Fields(frame.metadata_bytes());
        while !fields.0.is_empty() {
            let field = fields.read().map_err(bad)?;
            missing &= !(1_u64.checked_shl(field.number).unwrap_or(0));
            facts.take(&field)?;
        }
        match missing {
            0 => Ok(facts),
            _ => Err(bad(format!("required field {} is missing", missing.trailing_zeros()))),
        }
    }

    /// Of a field that occurs more than once the last counts, as protobuf has it.
    #[inline(always)]
    fn take(&mut self, field: &Field<'a>) -> Result<(), FrameError> {
        match (field.number, &field.value) {
            (PUBLISH_TIME, Value::Varint(_)) => {}
            (PROPERTIES, _) => self.has_properties = true,
            (VIA..=ORIGIN_TAG, _) => self.has_extensions = true,
            (MARKER_TYPE, Value::Varint(_)) => {
                self.has_marker_type = true;
                self.outline.take(field);
            }
            (NUM_MESSAGES_IN_BATCH, Value::Varint(_))
            | (NUM_CHUNKS_FROM_MSG | SCHEMA_VERSION, _) => self.outline.take(field),
            (REPLICATED_FROM, Value::Bytes(value)) => {
                let cluster = std::str::from_utf8(value);
                self.replicated_from = Some(cluster.map_err(|e| bad(e.to_string()))?);
            }
            (REPLICATE_TO, Value::Bytes(_)) => self.has_replicate_to = true,
            (TXNID_LEAST_BITS | TXNID_MOST_BITS, Value::Varint(_)) => self.in_transaction = true,
            (
                PUBLISH_TIME
                | REPLICATED_FROM
                | REPLICATE_TO
                | NUM_MESSAGES_IN_BATCH
                | MARKER_TYPE
                | TXNID_LEAST_BITS
                | TXNID_MOST_BITS,
                _,
            ) => return Err(bad(format!("field {} has the wrong wire type", field.number))),
            _ => {}
        }
        Ok(())
    }

    /// The frame they were read off.
    pub fn frame(&self) -> &'a Frame {
        self.frame
    }

    /// The cluster it was replicated from; none where it was published.
    pub fn replicated_from(&self) -> Option<&'a str> {
        self.replicated_from
    }

    /// The clusters that forwarded or restored it, in order.
    pub fn via(&self) -> impl Iterator<Item = &'a str> + use<'a> {
        self.extensions(VIA).filter_map(|name| std::str::from_utf8(name).ok())
    }

    /// The cluster that sent it here. It differs from [`replicated_from`](Self::replicated_from)
    /// if the message was forwarded or restored.
    #[inline]
    pub fn sender(&self) -> Option<&'a str> {
        let origin = self.replicated_from?;
        Some(if self.has_extensions { self.via().last().unwrap_or(origin) } else { origin })
    }

    /// Whether a restore sent it here.
    #[inline]
    pub fn is_restored(&self) -> bool {
        self.has_extensions && self.extensions(RESTORED).next().is_some()
    }

    /// The encoded schema that its sender has attached.
    #[cfg(feature = "io")]
    pub(crate) fn attached_schema(&self) -> Option<&'a [u8]> {
        self.extensions(SCHEMA).last()
    }

    /// Whether it has any of georepl's own fields.
    #[cfg(feature = "io")]
    #[inline]
    pub(crate) fn has_extensions(&self) -> bool {
        self.has_extensions
    }

    /// What identifies it in the cluster where it was published.
    #[cfg(feature = "io")]
    pub(crate) fn origin_tag(&self) -> OriginTag {
        let decode = |bytes| prost::Message::decode(bytes).unwrap_or(OriginTag::UNKNOWN);
        self.extensions(ORIGIN_TAG).last().map(decode).unwrap_or_default()
    }

    /// A checksum of its `replicate_to` list, or 0 without one.
    #[cfg(feature = "io")]
    pub(crate) fn audience(&self) -> u32 {
        if !self.has_replicate_to {
            return 0;
        }
        let names = self.fields().filter(|field| field.number == REPLICATE_TO);
        names.fold(0, |checksum, name| crc32c::crc32c_append(checksum, name.encoded))
    }

    fn extensions(&self, number: u32) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let metadata = if self.has_extensions { self.frame.metadata_bytes() } else { &[] };
        Fields(metadata).flatten().filter_map(move |field| match field.value {
            Value::Bytes(value) if field.number == number => Some(value),
            _ => None,
        })
    }

    /// Whether it is meant for `cluster`: it names it, or names no cluster at all.
    pub fn is_meant_for(&self, cluster: &str) -> bool {
        !self.has_replicate_to
            || self.fields().any(|field| {
                field.number == REPLICATE_TO
                    && matches!(field.value, Value::Bytes(name) if name == cluster.as_bytes())
            })
    }

    /// When its producer published it, in milliseconds since 1970.
    pub fn publish_time(&self) -> u64 {
        self.number(PUBLISH_TIME)
    }

    /// The messages in it, at least 1.
    pub fn messages(&self) -> u32 {
        self.outline.messages
    }

    /// Whether it belongs to a transaction of its cluster.
    pub fn is_in_transaction(&self) -> bool {
        self.in_transaction
    }

    /// That transaction.
    pub fn transaction(&self) -> Option<TransactionId> {
        let halves = || [TXNID_MOST_BITS, TXNID_LEAST_BITS].map(|half| self.number(half));
        self.in_transaction.then(|| TransactionId(halves()))
    }

    /// How that has ended, if this is the marker that says so.
    pub fn outcome(&self) -> Option<Outcome> {
        match self.outline.marker.map(|_| self.number(MARKER_TYPE))? {
            TXN_COMMIT => Some(Outcome::Committed),
            TXN_ABORT => Some(Outcome::Aborted),
            _ => None,
        }
    }

    /// Which marker it is, if it is one.
    pub fn marker(&self) -> Option<Marker> {
        self.outline.marker
    }

    /// Whether it is a marker of any type, also of an unknown one.
    #[cfg_attr(not(feature = "pulsar"), expect(dead_code, reason = "it is for a Pulsar source"))]
    pub(crate) const fn has_marker_type(&self) -> bool {
        self.has_marker_type
    }

    /// Whether it is one of several parts of a message.
    pub fn is_chunk(&self) -> bool {
        self.outline.is_chunk
    }

    /// The version of its schema in the cluster that stores it; empty if it has no schema.
    pub fn schema_version(&self) -> &'a [u8] {
        self.outline.schema_version
    }

    /// Whether all of the metadata is sent.
    pub(super) fn travels_whole(&self) -> bool {
        let names_position =
            self.has_properties && self.fields().any(|field| field.is_source_position());
        !self.in_transaction && !self.has_extensions && !names_position
    }

    /// The metadata without the schema's version and an attached schema, in pieces.
    #[cfg(feature = "io")]
    pub(super) fn without_schema(&self) -> impl Iterator<Item = &'a [u8]> {
        self.fields()
            .filter(|field| !matches!(field.number, SCHEMA_VERSION | SCHEMA))
            .map(|field| field.encoded)
    }

    /// The metadata without a transaction's id, a source position and our extensions, in pieces.
    pub(super) fn travelling(&self) -> impl Iterator<Item = &'a [u8]> {
        self.fields()
            .filter(|field| {
                !matches!(field.number, TXNID_LEAST_BITS | TXNID_MOST_BITS | VIA..=ORIGIN_TAG)
            })
            .filter(|field| !field.is_source_position())
            .map(|field| field.encoded)
    }

    /// The metadata fields that are the same at the source and at every remote.
    #[cfg(feature = "io")]
    pub(crate) fn invariant_fields(&self) -> impl Iterator<Item = &'a [u8]> {
        self.travelling().filter(|encoded| {
            let field = Fields(encoded).read();
            field.is_ok_and(|field| !matches!(field.number, REPLICATED_FROM | SCHEMA_VERSION))
        })
    }

    /// The position that a replicated entry had in the cluster that sent it.
    pub fn source_position(&self) -> Option<georepl_cursor::Position> {
        let property = self.fields().filter(Field::is_source_position).last()?;
        let Value::Bytes(property) = property.value else { return None };
        match Fields(property).flatten().find(|part| part.number == 2)?.value {
            Value::Bytes(value) => std::str::from_utf8(value).ok()?.parse().ok(),
            Value::Varint(_) | Value::Fixed => None,
        }
    }

    /// The value of a field that few entries have; 0 without it.
    fn number(&self, number: u32) -> u64 {
        self.fields().fold(0, |before, field| match field.value {
            Value::Varint(value) if field.number == number => value,
            _ => before,
        })
    }

    pub(super) fn fields(&self) -> impl Iterator<Item = Field<'a>> {
        Fields(self.frame.metadata_bytes())
            .map(|field| field.expect("the scan went through all fields"))
    }
}

/// One field as it stands in the metadata.
pub(super) struct Field<'a> {
    pub(super) number: u32,
    pub(super) value: Value<'a>,
    /// Tag and value.
    encoded: &'a [u8],
}

impl Field<'_> {
    fn is_source_position(&self) -> bool {
        let (PROPERTIES, &Value::Bytes(property)) = (self.number, &self.value) else {
            return false;
        };
        let name = SOURCE_POSITION_PROPERTY.as_bytes();
        let is_key = |part: Field<'_>| {
            part.number == 1 && matches!(part.value, Value::Bytes(key) if key == name)
        };
        property.len() > name.len() && Fields(property).flatten().any(is_key)
    }
}

pub(super) enum Value<'a> {
    Varint(u64),
    Bytes(&'a [u8]),
    /// Eight or four bytes; Pulsar's metadata has none, a later one may.
    Fixed,
}

/// Small, so that a field is read in registers.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(super) enum NoField {
    #[error("a field number is 0 or too high")]
    Number,
    #[error("a field has an unknown wire type")]
    WireType,
    #[error("a field extends past the end")]
    Length,
    #[error("a varint is not terminated")]
    Varint,
}

/// The fields of a protobuf message. Ends after the first error.
pub(super) struct Fields<'a>(pub(super) &'a [u8]);

impl<'a> Iterator for Fields<'a> {
    type Item = Result<Field<'a>, NoField>;

    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        if self.0.is_empty() {
            return None;
        }
        let field = self.read();
        if field.is_err() {
            self.0 = &[];
        }
        Some(field)
    }
}

impl<'a> Fields<'a> {
    #[inline(always)]
    fn read(&mut self) -> Result<Field<'a>, NoField> {
        let start = self.0;
        let tag = u32::try_from(self.varint()?).map_err(|_| NoField::Number)?;
        let (number, wire_type) = (tag >> 3, tag & 7);
        if number == 0 {
            return Err(NoField::Number);
        }
        let value = match wire_type {
            0 => Value::Varint(self.varint()?),
            1 => self.take(8).map(|_| Value::Fixed)?,
            2 => {
                let length = self.varint()?;
                Value::Bytes(self.take(usize::try_from(length).unwrap_or(usize::MAX))?)
            }
            5 => self.take(4).map(|_| Value::Fixed)?,
            _ => return Err(NoField::WireType),
        };
        Ok(Field { number, value, encoded: &start[..start.len() - self.0.len()] })
    }

    #[inline(always)]
    fn varint(&mut self) -> Result<u64, NoField> {
        // Nearly all are of one byte: tags, and the lengths of names.
        if let [byte @ ..0x80, rest @ ..] = self.0 {
            self.0 = rest;
            return Ok(u64::from(*byte));
        }
        let mut rest = self.0;
        let value = prost::encoding::decode_varint(&mut rest).map_err(|_| NoField::Varint)?;
        self.0 = rest;
        Ok(value)
    }

    #[inline]
    fn take(&mut self, length: usize) -> Result<&'a [u8], NoField> {
        let (taken, rest) = self.0.split_at_checked(length).ok_or(NoField::Length)?;
        self.0 = rest;
        Ok(taken)
    }
}

#[cold]
pub(super) fn bad(reason: impl std::fmt::Display) -> FrameError {
    undecodable("message metadata", reason)
}

const TXN_COMMITTING: u64 = 20;
const TXN_COMMIT: u64 = 21;
const TXN_ABORT: u64 = 22;

pub(super) const PRODUCER_NAME: u32 = 1;
pub(super) const SEQUENCE_ID: u32 = 2;
pub(super) const PUBLISH_TIME: u32 = 3;
pub(super) const PROPERTIES: u32 = 4;
pub(super) const REPLICATED_FROM: u32 = 5;
pub(super) const PARTITION_KEY: u32 = 6;
const REPLICATE_TO: u32 = 7;
pub(super) const COMPRESSION: u32 = 8;
pub(super) const NUM_MESSAGES_IN_BATCH: u32 = 11;
pub(super) const EVENT_TIME: u32 = 12;
pub(super) const ENCRYPTION_KEYS: u32 = 13;
pub(super) const SCHEMA_VERSION: u32 = 16;
pub(super) const PARTITION_KEY_B64_ENCODED: u32 = 17;
const MARKER_TYPE: u32 = 20;
const TXNID_LEAST_BITS: u32 = 22;
const TXNID_MOST_BITS: u32 = 23;
const NUM_CHUNKS_FROM_MSG: u32 = 27;
// Our extensions, which Pulsar stores and ignores. They are not properties, because applications
// copy those into new messages.
pub(super) const VIA: u32 = 1000;
/// Has an empty value.
pub(super) const RESTORED: u32 = 1001;
pub(super) const SCHEMA: u32 = 1002;
pub(super) const ORIGIN_TAG: u32 = 1003;
/// Producer name, sequence id and publish time, as bits.
const REQUIRED: u64 = 1 << 1 | 1 << 2 | 1 << PUBLISH_TIME;
