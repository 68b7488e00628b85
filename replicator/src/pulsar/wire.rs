//! Pulsar's binary protocol, as far as a replicator speaks it; both directions, so that tests can be a broker.
//!
//! ```text
//!  ┌────────────┬──────────────┬─────────┬────────────────────────────────────┐
//!  │ size of    │ size of the  │ command │ behind SEND and MESSAGE: a message │
//!  │ the rest   │ command, u32 │         │ frame, see [`crate::message`]      │
//!  └────────────┴──────────────┴─────────┴────────────────────────────────────┘
//! ```

mod commands;
mod extensions;
mod frequent;

use std::io::IoSlice;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message as _;

use self::commands::Envelope;
pub use self::commands::*;
pub(crate) use self::extensions::is_own_consumer_name;
pub(super) use self::extensions::{AckSet, leading_ack_set, leading_mark_delete};

/// What a broker takes beyond its largest message, for the command and the metadata.
pub const PADDING_BYTES: usize = 10 << 10;
/// The largest message of a broker that names none.
pub const MESSAGE_BYTES_DEFAULT: usize = 5 << 20;

/// A command, and the message behind it.
#[derive(Clone, Debug, PartialEq)]
pub struct Packet {
    /// None if it is one that a replicator has no use for.
    pub command: Option<Command>,
    /// Empty unless the command carries one.
    pub message: Bytes,
}

/// Bytes that are no packet. Nothing behind them can be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    /// It is longer than any that is expected.
    #[error("a frame of {bytes} bytes exceeds the limit of {bytes_max}")]
    TooLong {
        /// What it says of itself.
        bytes: usize,
        /// The limit.
        bytes_max: usize,
    },
    /// The sizes contradict each other.
    #[error("a frame is shorter than its command")]
    TooShort,
    /// The command is none.
    #[error("cannot decode a command: {0}")]
    Undecodable(#[from] prost::DecodeError),
}

impl Packet {
    /// Takes the first packet off `buffer`, if all of it is there.
    ///
    /// # Errors
    /// [`WireError`]; of one that is longer than `bytes_max` as soon as its size is there.
    pub fn take(buffer: &mut BytesMut, bytes_max: usize) -> Result<Option<Self>, WireError> {
        let Some((bytes, rest)) = size(buffer) else { return Ok(None) };
        if bytes > bytes_max {
            return Err(WireError::TooLong { bytes, bytes_max });
        }
        let Some(frame) = rest.get(..bytes) else { return Ok(None) };
        let parts = size(frame).and_then(|(bytes, rest)| rest.split_at_checked(bytes));
        let (command, message) = parts.ok_or(WireError::TooShort)?;
        let Envelope { kind, command } = Envelope::decode(command)?;
        let command = command.filter(|command| command.kind() == kind);
        let message_bytes = message.len();
        buffer.advance(SIZE_BYTES + bytes - message_bytes);
        let message =
            if message_bytes == 0 { Bytes::new() } else { buffer.split_to(message_bytes).freeze() };
        Ok(Some(Self { command, message }))
    }
}

/// Prepares `buffer` for the next read, after [`Packet::take`] has accepted its incomplete packet.
///
/// A message keeps its whole buffer alive, and the memory budget counts only the message. So small
/// reads share a buffer, and a large packet gets one of its own size instead of one that doubles.
pub(crate) fn make_room(buffer: &mut BytesMut) {
    let packet_bytes = size(buffer).map_or(0, |(bytes, _)| SIZE_BYTES + bytes);
    if packet_bytes <= READ_BYTES {
        if buffer.capacity() - buffer.len() < READ_BYTES / 8 {
            buffer.reserve(READ_BYTES);
        }
    } else if buffer.capacity() < packet_bytes {
        let mut exact = BytesMut::with_capacity(packet_bytes);
        exact.extend_from_slice(buffer);
        *buffer = exact;
    }
}

/// Appends a command and the pieces of its message to `out`.
///
/// # Panics
/// If they have 4 GiB or more.
pub fn put(out: &mut BytesMut, command: impl Into<Command>, message: &[&[u8]]) {
    put_command(out, command.into(), message.iter().map(|piece| piece.len()).sum());
    message.iter().for_each(|piece| out.put_slice(piece));
}

fn put_command(out: &mut impl BufMut, command: Command, message_bytes: usize) {
    let envelope = Envelope { kind: command.kind(), command: Some(command) };
    let command_bytes = envelope.encoded_len();
    for size in [SIZE_BYTES + command_bytes + message_bytes, command_bytes] {
        out.put_u32(u32::try_from(size).expect("no broker's limit lets so much through"));
    }
    envelope.encode_raw(out);
}

/// Packets for one vectored write. Long payloads leave from where they are stored.
#[derive(Default)]
pub(crate) struct Packets {
    copied: Vec<u8>,
    /// Each with the place in `copied` before which it belongs.
    shared: Vec<(usize, Bytes)>,
    shared_bytes: usize,
}

impl Packets {
    pub(super) fn of(command: impl Into<Command>) -> Self {
        let mut packets = Self::default();
        put_command(&mut packets.copied, command.into(), 0);
        packets
    }

    /// With room for so many sends, each of which has so many bytes before a payload of this size.
    pub(super) fn for_sends(count: usize, before: usize, payload: usize) -> Self {
        let (each, shared) =
            if payload < SHARED_BYTES_MIN { (before + payload, 0) } else { (before, count) };
        Self {
            copied: Vec::with_capacity(count * each),
            shared: Vec::with_capacity(shared),
            shared_bytes: 0,
        }
    }

    #[inline(always)]
    pub(super) fn put(&mut self, send: &Send, head: &[u8], payload: Bytes) {
        send.put(head.len() + payload.len(), &mut self.copied);
        self.copied.extend_from_slice(head);
        if payload.len() < SHARED_BYTES_MIN {
            return self.copied.extend_from_slice(&payload);
        }
        self.shared_bytes += payload.len();
        self.shared.push((self.copied.len(), payload));
    }

    pub(super) fn len(&self) -> usize {
        self.copied.len() + self.shared_bytes
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Appends its bytes to `pieces`, in order.
    pub(super) fn gather<'a>(&'a self, pieces: &mut Vec<IoSlice<'a>>) {
        let mut from = 0;
        pieces.reserve(2 * self.shared.len() + 1);
        for (at, payload) in &self.shared {
            pieces.extend([&self.copied[from..*at], payload].map(IoSlice::new));
            from = *at;
        }
        pieces.extend((from < self.copied.len()).then(|| IoSlice::new(&self.copied[from..])));
    }
}

/// A command without a message, as it is sent.
pub fn encoded(command: impl Into<Command>) -> Bytes {
    let mut out = BytesMut::new();
    put(&mut out, command, &[]);
    out.freeze()
}

fn size(bytes: &[u8]) -> Option<(usize, &[u8])> {
    let (size, rest) = bytes.split_first_chunk::<SIZE_BYTES>()?;
    Some((u32::from_be_bytes(*size) as usize, rest))
}

const SIZE_BYTES: usize = 4;
const READ_BYTES: usize = 64 << 10;
/// For a shorter payload, two more pieces in a write cost more than the copy.
const SHARED_BYTES_MIN: usize = 512;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_messages_of_a_backlog_keep_no_larger_buffer_alive() {
        for bytes in [100 << 10, 512 << 10, 5 << 20] {
            let (mut stream, payload) = (BytesMut::new(), vec![7; bytes]);
            (0..4).for_each(|_| put(&mut stream, Ping {}, &[&payload]));
            let (mut buffer, mut messages) = (BytesMut::new(), Vec::new());
            while !stream.is_empty() {
                make_room(&mut buffer);
                let room = buffer.capacity() - buffer.len();
                assert!(room > 0);
                buffer.extend_from_slice(&stream.split_to(room.min(stream.len())));
                while let Some(packet) = Packet::take(&mut buffer, usize::MAX).unwrap() {
                    assert_eq!(buffer.capacity(), 0, "the rest of a buffer for {bytes} bytes");
                    messages.push(packet.message);
                }
            }
            assert!(messages.len() == 4 && messages.iter().all(|it| *it == payload));
        }
    }
}
