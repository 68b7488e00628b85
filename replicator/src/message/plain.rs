//! Messages as an application sees them, without Pulsar's framing.

pub(crate) mod decode;
pub(crate) mod encode;

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::{Bytes, BytesMut};

use super::frame::FrameError;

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
    /// The payload. That of a replicated message shares a buffer of up to 256 KiB with its neighbours, so copy it to keep
    /// only a few of them.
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
        let mut frame = BytesMut::with_capacity(encode::bytes_max(self, producer));
        encode::write(self, producer, sequence_id, &mut frame);
        frame.freeze()
    }

    /// Verifies a stored entry and returns its messages: several for a batch, and none for a broker's marker. The
    /// property [`SOURCE_POSITION_PROPERTY`](super::SOURCE_POSITION_PROPERTY) is left out.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn decode(entry: Bytes) -> Result<Vec<Self>, DecodeError> {
        let mut messages = Vec::with_capacity(1);
        decode::whole(entry, &mut messages)?;
        Ok(messages)
    }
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
    use crate::message::{Frame, MessageMetadata, Property, Splicer, compose};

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
            let whole = Bytes::from([sent.head.clone(), sent.payload].concat());
            let expected = [Message { origin: Some("west".into()), ..message }];
            prop_assert_eq!(&Message::decode(whole.clone()).unwrap(), &expected);
            // A sender may cut the frame anywhere.
            for cut in [0, 7, sent.head.len(), whole.len()] {
                let mut received = Vec::new();
                decode::pieces(&whole.slice(..cut), &whole.slice(cut..), &mut received).unwrap();
                prop_assert_eq!(&received, &expected);
            }
        }

        #[test]
        fn encoding_equals_that_of_the_metadata_record(
            key in proptest::option::of(".{0,200}"),
            properties in btree_map(".{0,200}", ".{0,200}", 0..3),
            origin in proptest::option::of(".{0,8}"),
            numbers: (u64, u64, Option<u64>),
        ) {
            let (sequence_id, publish_time, event_time) = numbers;
            let property = |(key, value)| Property { key, value };
            let metadata = MessageMetadata {
                producer_name: "p".into(),
                sequence_id,
                publish_time,
                properties: properties.clone().into_iter().map(property).collect(),
                replicated_from: origin.clone(),
                partition_key: key.clone(),
                event_time,
                ..MessageMetadata::default()
            };
            let (key, message) = (key.map(Bytes::from), Message::new("x", publish_time));
            let message = Message { key, properties, event_time_ms: event_time, origin, ..message };
            let frame = message.encode("p", sequence_id);
            prop_assert!(frame.len() <= encode::bytes_max(&message, "p"));
            prop_assert_eq!(frame, compose(&metadata, b"x"));
        }

        #[test]
        fn malformed_batch_is_an_error(count in -1..3, size in 4_u32.., tail: [u8; 3]) {
            let metadata =
                MessageMetadata { num_messages_in_batch: Some(count), ..Default::default() };
            let frame = compose(&metadata, &[&size.to_be_bytes()[..], &tail].concat());
            prop_assert!(Message::decode(frame).is_err());
        }
    }

    #[test]
    fn damaged_payload_beside_its_head_is_refused() {
        let frame = Message::new("hi", 3).encode("p", 1);
        let decoded =
            decode::pieces(&frame.slice(..frame.len() - 2), &"ho".into(), &mut Vec::new());
        assert!(matches!(decoded, Err(DecodeError::Frame(FrameError::ChecksumMismatch { .. }))));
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
