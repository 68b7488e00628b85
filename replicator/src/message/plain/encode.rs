//! Writes a message's frame field by field. A [`MessageMetadata`](crate::message::MessageMetadata) would need a copy
//! of each text.

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::{BufMut, BytesMut};
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint};

use super::Message;
use crate::message::facts::{
    EVENT_TIME, PARTITION_KEY, PARTITION_KEY_B64_ENCODED, PRODUCER_NAME, PROPERTIES, PUBLISH_TIME,
    REPLICATED_FROM, SEQUENCE_ID,
};
use crate::message::frame::{HEADER_BYTES, begin_message, end_message};

/// A key and a varint.
const NUMBER_BYTES_MAX: usize = 11;
/// A key and a length.
const TEXT_OVERHEAD_MAX: usize = 6;

/// At least the size of the message's frame.
pub(crate) fn bytes_max(message: &Message, producer: &str) -> usize {
    let Message { key, properties, payload, origin, .. } = message;
    let property =
        |(name, value): (&String, &String)| 3 * TEXT_OVERHEAD_MAX + name.len() + value.len();
    // With the field that marks Base64.
    let key = key.as_ref().map_or(0, |key| 4 * key.len().div_ceil(3) + 3);
    let texts = producer.len() + key + origin.as_ref().map_or(0, String::len);
    HEADER_BYTES
        + 3 * (NUMBER_BYTES_MAX + TEXT_OVERHEAD_MAX)
        + texts
        + properties.iter().map(property).sum::<usize>()
        + payload.len()
}

/// `frame` must be empty.
pub(crate) fn write(message: &Message, producer: &str, sequence_id: u64, frame: &mut BytesMut) {
    begin_message(frame);
    put_text(PRODUCER_NAME, producer, frame);
    put_number(SEQUENCE_ID, sequence_id, frame);
    put_number(PUBLISH_TIME, message.publish_time_ms, frame);
    for (name, value) in &message.properties {
        let bytes = |text: &str| 1 + encoded_len_varint(text.len() as u64) + text.len();
        put_length(PROPERTIES, bytes(name) + bytes(value), frame);
        put_text(1, name, frame);
        put_text(2, value, frame);
    }
    if let Some(origin) = &message.origin {
        put_text(REPLICATED_FROM, origin, frame);
    }
    let mut is_base64 = false;
    if let Some(key) = &message.key {
        let text = std::str::from_utf8(key);
        is_base64 = text.is_err();
        match text {
            Ok(text) => put_text(PARTITION_KEY, text, frame),
            Err(_) => put_text(PARTITION_KEY, &BASE64_STANDARD.encode(key), frame),
        }
    }
    if let Some(time_ms) = message.event_time_ms {
        put_number(EVENT_TIME, time_ms, frame);
    }
    if is_base64 {
        put_number(PARTITION_KEY_B64_ENCODED, 1, frame);
    }
    end_message(frame, &message.payload);
}

#[inline]
fn put_number(field: u32, value: u64, frame: &mut BytesMut) {
    encode_key(field, WireType::Varint, frame);
    encode_varint(value, frame);
}

#[inline]
fn put_length(field: u32, bytes: usize, frame: &mut BytesMut) {
    encode_key(field, WireType::LengthDelimited, frame);
    encode_varint(bytes as u64, frame);
}

#[inline]
fn put_text(field: u32, text: &str, frame: &mut BytesMut) {
    put_length(field, text.len(), frame);
    frame.put_slice(text.as_bytes());
}
