//! Messages as an application sees them, without Pulsar's framing.

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::{Buf, Bytes};

use super::frame::{Frame, FrameError, compose, undecodable};
use super::metadata::{MessageMetadata, Property, SOURCE_POSITION_PROPERTY};

/// A payload with an optional key and properties.
///
/// ```
/// use georepl_replicator::message::Message;
///
/// let message = Message::now("2 apples").with_key("order-17").with_property("shop", "berlin");
/// let frame = message.encode("checkout", 0);
/// assert_eq!(Message::decode(frame)?, [message]);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Message {
    /// The partition key.
    pub key: Option<Bytes>,
    /// The application's properties.
    pub properties: BTreeMap<String, String>,
    /// The payload.
    pub payload: Bytes,
    /// When it was first published, in milliseconds since 1970. Lag metrics and TTLs use it.
    pub publish_time_ms: u64,
    /// The application's own timestamp, in milliseconds since 1970.
    pub event_time_ms: Option<u64>,
    /// The cluster that it was replicated from. A log must store it, or the message is replicated back.
    pub origin: Option<String>,
}

/// The error of decoding an entry into messages.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DecodeError {
    /// The entry is damaged, or is not a Pulsar message.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// The payload is compressed, encrypted or chunked.
    #[error("the message is {0}; read it with a Pulsar client, or turn that off in its producer")]
    Unsupported(&'static str),
}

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

impl Message {
    /// A message that was published at this time, in milliseconds since 1970.
    pub fn new(payload: impl Into<Bytes>, publish_time_ms: u64) -> Self {
        Self { payload: payload.into(), publish_time_ms, ..Self::default() }
    }

    /// A message that is published now.
    pub fn now(payload: impl Into<Bytes>) -> Self {
        Self::new(payload, unix_time_ms())
    }

    /// Sets the key.
    #[must_use]
    pub fn with_key(self, key: impl Into<Bytes>) -> Self {
        Self { key: Some(key.into()), ..self }
    }

    /// Sets a property.
    #[must_use]
    pub fn with_property(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.properties.insert(name.into(), value.into());
        self
    }

    /// The message as a Pulsar frame. Equal arguments give equal bytes, also in later versions.
    pub fn encode(&self, producer: &str, sequence_id: u64) -> Bytes {
        let (partition_key, partition_key_b64_encoded) = match self.key.as_deref() {
            None => (None, None),
            Some(key) => match std::str::from_utf8(key) {
                Ok(text) => (Some(text.to_owned()), None),
                Err(_) => (Some(BASE64_STANDARD.encode(key)), Some(true)),
            },
        };
        let properties = self.properties.clone().into_iter();
        let metadata = MessageMetadata {
            producer_name: producer.to_owned(),
            sequence_id,
            publish_time: self.publish_time_ms,
            properties: properties.map(|(key, value)| Property { key, value }).collect(),
            replicated_from: self.origin.clone(),
            partition_key,
            partition_key_b64_encoded,
            event_time: self.event_time_ms,
            ..MessageMetadata::default()
        };
        compose(&metadata, &self.payload)
    }

    /// Verifies a stored entry and returns its messages: several for a batch, and none for a broker's marker. The
    /// property [`SOURCE_POSITION_PROPERTY`] is left out.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn decode(entry: Bytes) -> Result<Vec<Self>, DecodeError> {
        let frame = Frame::parse(entry)?;
        frame.verify()?;
        let metadata = frame.metadata()?;
        if frame.facts()?.marker().is_some() {
            return Ok(Vec::new());
        }
        let unsupported = [
            (!metadata.encryption_keys.is_empty(), "encrypted"),
            (metadata.compression.unwrap_or(0) != 0, "compressed"),
            (metadata.num_chunks_from_msg.unwrap_or(0) > 1, "chunked"),
        ];
        if let Some((_, what)) = unsupported.into_iter().find(|(applies, _)| *applies) {
            return Err(DecodeError::Unsupported(what));
        }
        let message = |header: BatchHeader, payload| {
            Ok(Self {
                key: header.key.map(|key| decode_key(key, header.key_is_base64)).transpose()?,
                properties: (header.properties.into_iter())
                    .filter(|property| property.key != SOURCE_POSITION_PROPERTY)
                    .map(|property| (property.key, property.value))
                    .collect(),
                payload,
                publish_time_ms: metadata.publish_time,
                event_time_ms: header.event_time,
                origin: metadata.replicated_from.clone(),
            })
        };
        let mut rest = frame.payload();
        let Some(count) = metadata.num_messages_in_batch else {
            let header = BatchHeader {
                properties: metadata.properties,
                key: metadata.partition_key,
                event_time: metadata.event_time,
                key_is_base64: metadata.partition_key_b64_encoded == Some(true),
                ..BatchHeader::default()
            };
            return message(header, rest).map(|message| vec![message]);
        };
        let mut messages = Vec::new();
        for _ in 0..count {
            let size = take(&mut rest, 4)?.get_u32();
            let header: BatchHeader = prost::Message::decode(take(&mut rest, size)?)
                .map_err(|error| undecodable("batch header", error))?;
            let payload = take(&mut rest, header.payload_size)?;
            if !header.compacted_out {
                messages.push(message(header, payload)?);
            }
        }
        if !rest.is_empty() {
            let reason = format!("{} bytes follow its {count} messages", rest.len());
            return Err(undecodable("batch", reason).into());
        }
        Ok(messages)
    }
}

fn decode_key(key: String, is_base64: bool) -> Result<Bytes, FrameError> {
    match is_base64 {
        true => BASE64_STANDARD.decode(key).map(Bytes::from).map_err(|e| undecodable("key", e)),
        false => Ok(key.into()),
    }
}

fn take(batch: &mut Bytes, needed: u32) -> Result<Bytes, FrameError> {
    let (needed, available) = (needed as usize, batch.len());
    if needed > available {
        return Err(FrameError::Truncated { part: "batch", needed, available });
    }
    Ok(batch.split_to(needed))
}

/// Milliseconds since 1970.
pub(crate) fn unix_time_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}

#[cfg(test)]
mod tests {
    use georepl_cursor::Position;
    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;

    use super::*;
    use crate::message::Splicer;

    proptest! {
        #[test]
        fn replicated_message_decodes_to_the_original_with_its_origin(
            key in proptest::option::of(vec(any::<u8>(), 0..8)),
            properties in btree_map(".{0,8}", ".{0,8}", 0..3),
            payload in vec(any::<u8>(), 0..64),
            publish_time_ms: u64,
            event_time_ms: Option<u64>,
        ) {
            let (key, payload) = (key.map(Bytes::from), payload.into());
            let message =
                Message { key, properties, payload, publish_time_ms, event_time_ms, origin: None };
            let frame = Frame::parse(message.encode("p", 1)).unwrap();
            let position: Position = "1:2".parse().unwrap();
            let sent = Splicer::new("west").splice(&frame.facts().unwrap(), position);
            let received = Message::decode([sent.head, sent.payload].concat().into()).unwrap();
            prop_assert_eq!(received, [Message { origin: Some("west".into()), ..message }]);
        }

        #[test]
        fn malformed_batch_is_an_error(count in -1..3, size in 4_u32.., tail: [u8; 3]) {
            let metadata =
                MessageMetadata { num_messages_in_batch: Some(count), ..Default::default() };
            let frame = compose(&metadata, &[&size.to_be_bytes()[..], &tail].concat());
            prop_assert!(Message::decode(frame).is_err());
        }
    }

    /// A remote stores the checksum of these bytes, so changing them would block every plain log after an upgrade.
    #[test]
    fn encoding_is_stable() {
        let mut message = Message::new("hi", 3).with_key(&b"\xff"[..]).with_property("a", "b");
        (message.event_time_ms, message.origin) = (Some(4), Some("w".into()));
        let frame = Frame::parse(message.encode("p", 2)).unwrap();
        let metadata =
            b"\x0a\x01p\x10\x02\x18\x03\x22\x06\x0a\x01a\x12\x01b\x2a\x01w\x32\x04/w==\x60\x04\x88\x01\x01";
        assert_eq!(frame.metadata_bytes(), metadata);
        assert_eq!(frame.bytes().len(), 10 + metadata.len() + 2);
    }

    #[test]
    fn payloads_that_need_a_pulsar_client_are_refused_by_name() {
        let plain = MessageMetadata::default;
        let table = [
            (MessageMetadata { compression: Some(1), ..plain() }, "compressed"),
            (MessageMetadata { encryption_keys: vec![Default::default()], ..plain() }, "encrypted"),
            (MessageMetadata { num_chunks_from_msg: Some(2), ..plain() }, "chunked"),
        ];
        for (metadata, what) in table {
            let decoded = Message::decode(compose(&metadata, b"x"));
            assert_eq!(decoded, Err(DecodeError::Unsupported(what)));
        }
        let marker = MessageMetadata { marker_type: Some(10), ..plain() };
        assert_eq!(Message::decode(compose(&marker, b"x")), Ok(Vec::new()));
    }
}
