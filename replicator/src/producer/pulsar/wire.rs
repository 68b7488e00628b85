//! Pulsar's binary protocol, as far as a replicator speaks it; both directions, so that tests can be a broker.
//!
//! ```text
//!  ┌────────────┬──────────────┬─────────┬────────────────────────────────────┐
//!  │ size of    │ size of the  │ command │ behind SEND and MESSAGE: a message │
//!  │ the rest   │ command, u32 │         │ frame, see [`crate::message`]      │
//!  └────────────┴──────────────┴─────────┴────────────────────────────────────┘
//! ```

mod commands;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message as _;

use self::commands::Envelope;
pub use self::commands::*;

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
    #[error("a frame of {bytes} bytes, where {bytes_max} are the most")]
    TooLong {
        /// What it says of itself.
        bytes: usize,
        /// The limit.
        bytes_max: usize,
    },
    /// The sizes contradict each other.
    #[error("a frame that is shorter than its command")]
    TooShort,
    /// The command is none.
    #[error("a command that cannot be decoded: {0}")]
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

/// Appends a command and the pieces of its message to `out`.
///
/// # Panics
/// If they have 4 GiB or more.
pub fn put(out: &mut BytesMut, command: impl Into<Command>, message: &[&[u8]]) {
    let command = command.into();
    let envelope = Envelope { kind: command.kind(), command: Some(command) };
    let command_bytes = envelope.encoded_len();
    let bytes = SIZE_BYTES + command_bytes + message.iter().map(|piece| piece.len()).sum::<usize>();
    out.reserve(SIZE_BYTES + bytes);
    for size in [bytes, command_bytes] {
        out.put_u32(u32::try_from(size).expect("no broker's limit lets so much through"));
    }
    envelope.encode_raw(out);
    message.iter().for_each(|piece| out.put_slice(piece));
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
