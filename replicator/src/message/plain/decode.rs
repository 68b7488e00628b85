//! Reads the messages of a frame. Their payloads share its bytes, and only the fields that a message has are copied.

use std::collections::BTreeMap;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::{Buf, Bytes};

use super::{DecodeError, Message};
use crate::message::facts::{
    COMPRESSION, ENCRYPTION_KEYS, EVENT_TIME, Field, Fields, NUM_MESSAGES_IN_BATCH, PARTITION_KEY,
    PARTITION_KEY_B64_ENCODED, PROPERTIES, PUBLISH_TIME, Value, bad,
};
use crate::message::frame::{Frame, FrameError, undecodable};
use crate::message::metadata::{Property, SOURCE_POSITION_PROPERTY};

/// Pulsar's header of one message in a batch.
#[derive(prost::Message)]
struct BatchHeader {
    #[prost(message, repeated, tag = "1")]
    properties: Vec<Property>,
    #[prost(string, optional, tag = "2")]
    key: Option<String>,
    #[prost(uint32, required, tag = "3")]
    payload_size: u32,
    #[prost(bool, tag = "4")]
    compacted_out: bool,
    #[prost(uint64, optional, tag = "5")]
    event_time: Option<u64>,
    #[prost(bool, tag = "6")]
    key_is_base64: bool,
}

/// The fields of a frame's metadata that plain messages depend on.
#[derive(Default)]
struct Metadata<'a> {
    publish_time_ms: u64,
    properties: BTreeMap<String, String>,
    key: Option<&'a str>,
    key_is_base64: bool,
    event_time_ms: Option<u64>,
    batch_size: Option<i32>,
    is_compressed: bool,
    is_encrypted: bool,
}

/// Appends the messages of an entry. After an error, some of them may have been appended.
pub(super) fn whole(entry: Bytes, messages: &mut Vec<Message>) -> Result<(), DecodeError> {
    let frame = Frame::parse(entry)?;
    frame.verify()?;
    verified(&frame, frame.payload(), messages)
}

/// As [`whole`], for an entry in two pieces.
#[cfg_attr(not(any(test, feature = "io")), expect(dead_code, reason = "it is for a remote"))]
pub(crate) fn pieces(
    head: &Bytes,
    payload: &Bytes,
    messages: &mut Vec<Message>,
) -> Result<(), DecodeError> {
    match Frame::parse(head.clone()) {
        Ok(frame) if frame.head().len() == head.len() => {
            frame.verify_with(payload)?;
            verified(&frame, payload.clone(), messages)
        }
        _ => whole([&head[..], payload].concat().into(), messages),
    }
}

fn verified(
    frame: &Frame,
    mut payload: Bytes,
    messages: &mut Vec<Message>,
) -> Result<(), DecodeError> {
    let (facts, mut metadata) = (frame.facts()?, Metadata::default());
    facts.fields().try_for_each(|field| metadata.take(&field))?;
    if facts.marker().is_some() {
        return Ok(());
    }
    let unsupported = [
        (metadata.is_encrypted, "encrypted"),
        (metadata.is_compressed, "compressed"),
        (facts.is_chunk(), "chunked"),
    ];
    if let Some((_, what)) = unsupported.into_iter().find(|(applies, _)| *applies) {
        return Err(DecodeError::Unsupported(what));
    }
    let (publish_time_ms, origin) = (metadata.publish_time_ms, facts.replicated_from());
    let Some(count) = metadata.batch_size else {
        messages.push(Message {
            key: decode_key(metadata.key.map(String::from), metadata.key_is_base64)?,
            properties: metadata.properties,
            payload,
            publish_time_ms,
            event_time_ms: metadata.event_time_ms,
            origin: origin.map(String::from),
        });
        return Ok(());
    };
    for _ in 0..count {
        let size = take(&mut payload, 4)?.get_u32();
        let header: BatchHeader = prost::Message::decode(take(&mut payload, size)?)
            .map_err(|error| undecodable("batch header", error))?;
        let payload = take(&mut payload, header.payload_size)?;
        if !header.compacted_out {
            messages.push(Message {
                key: decode_key(header.key, header.key_is_base64)?,
                properties: (header.properties.into_iter())
                    .filter(|property| property.key != SOURCE_POSITION_PROPERTY)
                    .map(|property| (property.key, property.value))
                    .collect(),
                payload,
                publish_time_ms,
                event_time_ms: header.event_time,
                origin: origin.map(String::from),
            });
        }
    }
    if !payload.is_empty() {
        let reason = format!("{} bytes follow its {count} messages", payload.len());
        return Err(undecodable("batch", reason).into());
    }
    Ok(())
}

impl<'a> Metadata<'a> {
    #[inline]
    fn take(&mut self, field: &Field<'a>) -> Result<(), FrameError> {
        match field.number {
            PUBLISH_TIME => self.publish_time_ms = number(field)?,
            PROPERTIES => self.take_property(bytes(field)?)?,
            PARTITION_KEY => self.key = Some(text(bytes(field)?)?),
            PARTITION_KEY_B64_ENCODED => self.key_is_base64 = number(field)? != 0,
            EVENT_TIME => self.event_time_ms = Some(number(field)?),
            NUM_MESSAGES_IN_BATCH => self.batch_size = Some(number(field)? as i32),
            COMPRESSION => self.is_compressed = number(field)? != 0,
            ENCRYPTION_KEYS => self.is_encrypted = true,
            _ => {}
        }
        Ok(())
    }

    fn take_property(&mut self, encoded: &[u8]) -> Result<(), FrameError> {
        let (mut name, mut value): (&[u8], &[u8]) = (&[], &[]);
        for field in Fields(encoded) {
            let field = field.map_err(bad)?;
            match field.number {
                1 => name = bytes(&field)?,
                2 => value = bytes(&field)?,
                _ => {}
            }
        }
        if name != SOURCE_POSITION_PROPERTY.as_bytes() {
            self.properties.insert(text(name)?.into(), text(value)?.into());
        }
        Ok(())
    }
}

fn number(field: &Field<'_>) -> Result<u64, FrameError> {
    match field.value {
        Value::Varint(value) => Ok(value),
        _ => Err(bad(format_args!("field {} is no number", field.number))),
    }
}

fn bytes<'a>(field: &Field<'a>) -> Result<&'a [u8], FrameError> {
    match field.value {
        Value::Bytes(value) => Ok(value),
        _ => Err(bad(format_args!("field {} is no string", field.number))),
    }
}

fn text(bytes: &[u8]) -> Result<&str, FrameError> {
    std::str::from_utf8(bytes).map_err(bad)
}

fn decode_key(key: Option<String>, is_base64: bool) -> Result<Option<Bytes>, FrameError> {
    match key {
        Some(key) if is_base64 => match BASE64_STANDARD.decode(key) {
            Ok(key) => Ok(Some(key.into())),
            Err(error) => Err(undecodable("key", error)),
        },
        key => Ok(key.map(Bytes::from)),
    }
}

fn take(batch: &mut Bytes, needed: u32) -> Result<Bytes, FrameError> {
    let (needed, available) = (needed as usize, batch.len());
    if needed > available {
        return Err(FrameError::Truncated { part: "batch", needed, available });
    }
    Ok(batch.split_to(needed))
}
