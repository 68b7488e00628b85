//! Protocol fields that the public command structs lack. Those structs are exhaustive and cannot gain fields.

use bytes::BufMut;
use prost::Message;
use prost::encoding::{bytes as bytes_field, int32, string};

use super::{Lookup, MessageId, Packets, SIZE_BYTES, size};

impl Packets {
    /// A lookup with its `advertised_listener_name`.
    pub(in super::super) fn lookup(lookup: &Lookup, listener: Option<&String>) -> Self {
        let (mut command, mut envelope) = (lookup.encode_to_vec(), Vec::new());
        if let Some(listener) = listener {
            string::encode(LISTENER_FIELD, listener, &mut command);
        }
        int32::encode(1, &LOOKUP.into(), &mut envelope);
        bytes_field::encode(LOOKUP.into(), &command, &mut envelope);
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
    Envelope::decode(rest.get(..command_bytes)?).ok()?.response?.mark_delete
}

#[derive(Message)]
struct Envelope {
    #[prost(message, optional, tag = 30)]
    response: Option<LastMessageId>,
}

#[derive(Message)]
struct LastMessageId {
    #[prost(message, optional, tag = 3)]
    mark_delete: Option<MessageId>,
}

const LOOKUP: u8 = 23;
const LISTENER_FIELD: u32 = 7;
