//! Protocol fields and commands that the public types lack. Those types are exhaustive and cannot grow.

use std::sync::LazyLock;

use bytes::BufMut;
use prost::Message;
use prost::encoding::{bool as bool_field, bytes as bytes_field, int32, int64, string};

use super::{GetOrCreateSchema, Lookup, MessageId, Packets, SIZE_BYTES, Schema, Subscribe, size};

/// The protocol version of Pulsar 3.0. An older broker closes the connection at that schema type.
const AUTO_CONSUME_SINCE: i32 = 21;

const CONSUMER_PREFIX: &str = "georepl-";

/// Whether a georepl process has given a consumer this name.
pub(crate) fn is_own_consumer_name(name: &str) -> bool {
    let number = name.strip_prefix(CONSUMER_PREFIX).unwrap_or_default();
    number.len() == 8 && number.bytes().all(|digit| digit.is_ascii_hexdigit())
}

impl Packets {
    /// A lookup with its `advertised_listener_name`.
    pub(in super::super) fn lookup(lookup: &Lookup, listener: Option<&String>) -> Self {
        let mut command = lookup.encode_to_vec();
        if let Some(listener) = listener {
            string::encode(LISTENER_FIELD, listener, &mut command);
        }
        Self::of_encoded(LOOKUP, command)
    }

    /// A subscribe with its `read_compacted`. With `from_earliest`, a new durable subscription starts at the earliest entry.
    pub(in super::super) fn subscribe(
        subscribe: &Subscribe,
        read_compacted: bool,
        from_earliest: bool,
        protocol_version: i32,
    ) -> Self {
        let mut command = subscribe.encode_to_vec();
        // Any other consumer keeps an application's consumer from registering the topic's first schema.
        if protocol_version >= AUTO_CONSUME_SINCE {
            let schema = Schema { kind: AUTO_CONSUME, ..Schema::default() };
            prost::encoding::message::encode(SCHEMA_FIELD, &schema, &mut command);
        }
        // A broker tells consumers apart by host, name and ID, and each process starts with the same IDs.
        static NAME: LazyLock<String> =
            LazyLock::new(|| format!("{CONSUMER_PREFIX}{:08x}", fastrand::u32(..)));
        string::encode(CONSUMER_NAME_FIELD, &NAME, &mut command);
        if read_compacted {
            bool_field::encode(READ_COMPACTED_FIELD, &true, &mut command);
        }
        if from_earliest && subscribe.durable == Some(true) {
            int32::encode(INITIAL_POSITION_FIELD, &EARLIEST, &mut command);
        }
        Self::of_encoded(SUBSCRIBE, command)
    }

    /// A registration with its `producerName`.
    pub(in super::super) fn get_or_create_schema(
        request: &GetOrCreateSchema,
        producer: &str,
    ) -> Self {
        let mut command = request.encode_to_vec();
        string::encode(PRODUCER_NAME_FIELD, &producer.to_owned(), &mut command);
        Self::of_encoded(GET_OR_CREATE_SCHEMA, command)
    }

    pub(in super::super) fn ack(
        consumer_id: u64,
        is_cumulative: bool,
        ids: &[MessageId],
        properties: &[(&str, u64)],
    ) -> Self {
        let properties =
            properties.iter().map(|&(key, value)| AckProperty { key: key.into(), value }).collect();
        let ack = Ack { consumer_id, kind: is_cumulative.into(), ids: ids.into(), properties };
        Self::of_encoded(ACK, ack.encode_to_vec())
    }

    /// Acknowledges the messages of a batch that are not in `open`.
    pub(in super::super) fn ack_part(consumer_id: u64, batch: MessageId, open: &AckSet) -> Self {
        let mut id = batch.encode_to_vec();
        int64::encode_repeated(ACK_SET_FIELD, &open.0, &mut id);
        let mut command = Ack { consumer_id, ..Ack::default() }.encode_to_vec();
        bytes_field::encode(ACKED_ID_FIELD, &id, &mut command);
        Self::of_encoded(ACK, command)
    }

    fn of_encoded(kind: u8, command: Vec<u8>) -> Self {
        let mut envelope = Vec::new();
        int32::encode(1, &kind.into(), &mut envelope);
        bytes_field::encode(kind.into(), &command, &mut envelope);
        let mut packets = Self::default();
        packets.copied.put_u32((SIZE_BYTES + envelope.len()) as u32);
        packets.copied.put_u32(envelope.len() as u32);
        packets.copied.extend(envelope);
        packets
    }
}

/// The `consumer_mark_delete_position` of the first packet in `bytes`, if that is a `GetLastMessageIdResponse`.
pub(in super::super) fn leading_mark_delete(bytes: &[u8]) -> Option<MessageId> {
    let (command_bytes, rest) = size(size(bytes)?.1)?;
    // Spares each delivered message a second decoding.
    let command = rest.get(..command_bytes).filter(|it| !it.starts_with(&[0x08, MESSAGE]))?;
    Envelope::decode(command).ok()?.response?.mark_delete
}

/// The messages of a batch that a subscription has not acknowledged, one bit for each.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AckSet(pub(crate) Vec<i64>);

/// `None` unless the first packet in `bytes` delivers a partly acknowledged batch.
pub(in super::super) fn leading_ack_set(bytes: &[u8]) -> Option<Box<AckSet>> {
    let command = size(bytes).and_then(|(_, rest)| size(rest)).and_then(|(n, rest)| rest.get(..n));
    // Without either tag of the field, no second decoding is needed.
    let command = command.filter(|it| it.iter().any(|byte| matches!(byte, 0x20 | 0x22)));
    let delivery = command.and_then(|it| Envelope::decode(it).ok()?.delivery);
    delivery.filter(|it| !it.ack_set.is_empty()).map(|it| Box::new(AckSet(it.ack_set)))
}

#[derive(Message)]
struct Ack {
    #[prost(uint64, required, tag = 1)]
    consumer_id: u64,
    #[prost(int32, required, tag = 2)]
    kind: i32,
    #[prost(message, repeated, tag = 3)]
    ids: Vec<MessageId>,
    #[prost(message, repeated, tag = 5)]
    properties: Vec<AckProperty>,
}

#[derive(Message)]
struct AckProperty {
    #[prost(string, required, tag = 1)]
    key: String,
    #[prost(uint64, required, tag = 2)]
    value: u64,
}

#[derive(Message)]
struct Envelope {
    #[prost(message, optional, tag = 9)]
    delivery: Option<Delivery>,
    #[prost(message, optional, tag = 30)]
    response: Option<LastMessageId>,
}

#[derive(Message)]
struct Delivery {
    #[prost(int64, repeated, tag = 4)]
    ack_set: Vec<i64>,
}

#[derive(Message)]
struct LastMessageId {
    #[prost(message, optional, tag = 3)]
    mark_delete: Option<MessageId>,
}

const SUBSCRIBE: u8 = 4;
const MESSAGE: u8 = 9;
const ACK: u8 = 10;
const LOOKUP: u8 = 23;
const GET_OR_CREATE_SCHEMA: u8 = 39;
const PRODUCER_NAME_FIELD: u32 = 4;
const ACKED_ID_FIELD: u32 = 3;
const ACK_SET_FIELD: u32 = 5;
const LISTENER_FIELD: u32 = 7;
const CONSUMER_NAME_FIELD: u32 = 6;
const READ_COMPACTED_FIELD: u32 = 11;
const INITIAL_POSITION_FIELD: u32 = 13;
const EARLIEST: i32 = 1;
const SCHEMA_FIELD: u32 = 12;
const AUTO_CONSUME: i32 = 21;
