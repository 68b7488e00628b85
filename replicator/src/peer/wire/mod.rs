//! The frames on a stream. Nothing here does I/O.
//!
//! ```text
//! frame:  kind u8 | body length u32 | decoded length u32 | entries u32 | body
//! entry:  has previous u8 | previous 2 × u64 | position 2 × u64 | checksum u32 |
//!         head length u32 | payload length u32 | head | payload
//! packed: payloads' length u32 | all payloads | LZ4 block of all entries without their payloads
//! ```

#[doc(hidden)]
pub mod fuzz;
mod messages;
#[cfg(test)]
mod tests;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use georepl_cursor::Position;
use georepl_storage::{EntryId, LedgerId};

pub(super) use self::messages::{
    Hello, Message, Open, Opened, Receipts, TopicWatermark, Topics, Welcome,
};
use super::error::PeerError;
use crate::producer::Prepared;
use crate::session::Outgoing;

/// The oldest and newest protocol versions that this build speaks.
pub(super) const VERSIONS: (u32, u32) = (1, 1);
/// The path of every request.
pub(super) const PATH: &str = "/georepl.peer";
/// The largest message from a client.
pub(super) const REQUEST_BYTES_MAX: u32 = 8 << 10;
/// The largest message from a listener.
pub(super) const RESPONSE_BYTES_MAX: u32 = 2 << 20;
pub(super) const FRAME_ENTRIES_MAX: usize = 4096;
pub(super) const HEADER_BYTES: usize = 13;
const ENTRY_HEADER_BYTES: usize = 45;
/// What a decoded entry occupies beside its bytes.
const ENTRY_OVERHEAD_BYTES: usize = 128;

const MESSAGE: u8 = 0;
const ENTRIES: u8 = 1;
const LZ4_ENTRIES: u8 = 2;
const PACKED_ENTRIES: u8 = 3;

/// How a client compresses the entries that it sends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Compression {
    /// No compression.
    #[default]
    None,
    /// LZ4, per frame. A frame that does not shrink is sent as it is.
    Lz4,
}

/// How the entries of a connection are written. A frame that does not shrink is always plain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Encoding {
    Plain,
    /// Compresses all but the payloads. That part is about 120 bytes, and nearly the same in each entry.
    Packed,
    Lz4,
}

impl Encoding {
    pub(super) const fn negotiate(compression: Compression, welcome: &Welcome) -> Self {
        match compression {
            Compression::Lz4 => Self::Lz4,
            Compression::None if welcome.unpacks_entries => Self::Packed,
            Compression::None => Self::Plain,
        }
    }
}

/// The start of a frame, within the receiver's limits.
#[derive(Clone, Copy, Debug)]
pub(super) struct Header {
    kind: u8,
    pub(super) body_bytes: usize,
    decoded_bytes: usize,
    pub(super) entries: usize,
}

/// What a stream accepts next.
#[derive(Clone, Copy, Debug)]
pub(super) enum Expected {
    /// A message of at most this size.
    Message(u32),
    /// Entries of at most this size, after decompression.
    Entries(u32),
}

impl Header {
    /// Checks all sizes, so that the receiver can refuse a frame before it allocates anything.
    pub(super) fn parse(bytes: [u8; HEADER_BYTES], expected: Expected) -> Result<Self, PeerError> {
        let mut bytes = &bytes[..];
        let kind = bytes.get_u8();
        let [body_bytes, decoded_bytes, entries] = [(); 3].map(|()| bytes.get_u32() as usize);
        let has_entries = (1..=FRAME_ENTRIES_MAX).contains(&entries);
        let (is_valid, limit) = match (expected, kind) {
            (Expected::Message(limit), MESSAGE) => (body_bytes == decoded_bytes, limit),
            (Expected::Entries(limit), ENTRIES) => {
                (has_entries && body_bytes == decoded_bytes, limit)
            }
            (Expected::Entries(limit), LZ4_ENTRIES | PACKED_ENTRIES) => {
                (has_entries && body_bytes < decoded_bytes, limit)
            }
            _ => return Err(PeerError::protocol(format_args!("unexpected frame of kind {kind}"))),
        };
        if decoded_bytes > limit as usize {
            let violation =
                format!("a frame of {decoded_bytes} bytes exceeds the limit of {limit}");
            return Err(PeerError::protocol(violation));
        }
        let header = Self { kind, body_bytes, decoded_bytes, entries };
        is_valid.then_some(header).ok_or_else(|| PeerError::protocol("invalid frame header"))
    }

    /// The receive buffer that the frame's entries occupy until they have receipts.
    pub(super) fn cost(&self) -> usize {
        self.decoded_bytes + self.entries * ENTRY_OVERHEAD_BYTES
    }

    pub(super) fn decode_entries(
        &self,
        mut body: Bytes,
    ) -> Result<Vec<Outgoing<Prepared>>, PeerError> {
        let invalid = || PeerError::protocol("the entries do not fit their frame");
        let mut payloads = None;
        if self.kind == PACKED_ENTRIES {
            let bytes = body.try_get_u32().ok().filter(|bytes| *bytes as usize <= body.len());
            payloads = Some(body.split_to(bytes.ok_or_else(invalid)? as usize));
        }
        if self.kind != ENTRIES {
            // The body is shorter than the decoded length, and so are its payloads.
            let mut decoded = vec![0; self.decoded_bytes - payloads.as_ref().map_or(0, Bytes::len)];
            let written = lz4_flex::block::decompress_into(&body, &mut decoded);
            if written.ok() != Some(decoded.len()) {
                return Err(PeerError::protocol("invalid LZ4 data"));
            }
            body = decoded.into();
        }
        let mut entries = Vec::with_capacity(self.entries);
        for _ in 0..self.entries {
            entries.push(decode_entry(&mut body, payloads.as_mut()).ok_or_else(invalid)?);
        }
        let is_complete = body.is_empty() && payloads.is_none_or(|rest| rest.is_empty());
        is_complete.then_some(entries).ok_or_else(invalid)
    }

    /// An empty frame with capacity for the body.
    fn begin(self) -> BytesMut {
        let mut frame = BytesMut::with_capacity(HEADER_BYTES + self.body_bytes);
        frame.put_u8(self.kind);
        for number in [self.body_bytes, self.decoded_bytes, self.entries] {
            frame.put_u32(length(number));
        }
        frame
    }
}

/// An entry's share of a frame's decoded length.
pub(super) fn encoded_bytes(entry: &Outgoing<Prepared>) -> usize {
    ENTRY_HEADER_BYTES + entry.entry.frame_bytes()
}

/// An entry's share of [`Header::cost`].
pub(super) fn cost(entry: &Outgoing<Prepared>) -> usize {
    encoded_bytes(entry) + ENTRY_OVERHEAD_BYTES
}

pub(super) fn encode_message(message: &Message) -> Bytes {
    let bytes = message.encoded_len();
    let header = Header { kind: MESSAGE, body_bytes: bytes, decoded_bytes: bytes, entries: 0 };
    let mut frame = header.begin();
    message.encode(&mut frame);
    frame.freeze()
}

pub(super) fn encode_entries(entries: &[Outgoing<Prepared>], encoding: Encoding) -> Bytes {
    let bytes = entries.iter().map(encoded_bytes).sum();
    let header =
        Header { kind: ENTRIES, body_bytes: bytes, decoded_bytes: bytes, entries: entries.len() };
    // A single entry gains too little for the time that it would wait.
    if encoding == Encoding::Packed
        && entries.len() > 1
        && let Some(frame) = pack(entries, header)
    {
        return frame;
    }
    let mut frame = header.begin();
    for entry in entries {
        put_without_payload(entry, &mut frame);
        frame.extend_from_slice(&entry.entry.payload);
    }
    if encoding == Encoding::Lz4 {
        let body = lz4_flex::block::compress(&frame[HEADER_BYTES..]);
        if body.len() < bytes {
            frame = Header { kind: LZ4_ENTRIES, body_bytes: body.len(), ..header }.begin();
            frame.put_slice(&body);
        }
    }
    frame.freeze()
}

/// `None` if the frame would not be shorter than the `plain` one.
fn pack(entries: &[Outgoing<Prepared>], plain: Header) -> Option<Bytes> {
    let payloads = || entries.iter().map(|entry| &entry.entry.payload);
    let payload_bytes: usize = payloads().map(Bytes::len).sum();
    let mut rest = BytesMut::with_capacity(plain.decoded_bytes - payload_bytes);
    entries.iter().for_each(|entry| put_without_payload(entry, &mut rest));
    let block = lz4_flex::block::compress(&rest);
    let body_bytes = size_of::<u32>() + payload_bytes + block.len();
    if body_bytes >= plain.body_bytes {
        return None;
    }
    let mut frame = Header { kind: PACKED_ENTRIES, body_bytes, ..plain }.begin();
    frame.put_u32(length(payload_bytes));
    payloads().for_each(|payload| frame.extend_from_slice(payload));
    frame.extend_from_slice(&block);
    Some(frame.freeze())
}

#[inline]
fn put_without_payload(
    Outgoing { previous, position, entry }: &Outgoing<Prepared>,
    frame: &mut BytesMut,
) {
    let mut header = [0; ENTRY_HEADER_BYTES];
    let mut fields = &mut header[..];
    fields.put_u8(previous.is_some().into());
    for position in [previous.unwrap_or(*position), *position] {
        fields.put_u64(position.ledger.get());
        fields.put_u64(position.entry.get());
    }
    fields.put_u32(entry.checksum);
    fields.put_u32(length(entry.head.len()));
    fields.put_u32(length(entry.payload.len()));
    frame.extend_from_slice(&header);
    frame.extend_from_slice(&entry.head);
}

/// Without separate `payloads`, the payload follows the head.
#[inline]
fn decode_entry(body: &mut Bytes, payloads: Option<&mut Bytes>) -> Option<Outgoing<Prepared>> {
    let take = |from: &mut Bytes, bytes: usize| (bytes <= from.len()).then(|| from.split_to(bytes));
    let mut header = body.get(..ENTRY_HEADER_BYTES)?;
    let has_previous = header.get_u8() != 0;
    let [previous, position] = [(); 2].map(|()| position(header.get_u64(), header.get_u64()));
    let checksum = header.get_u32();
    let [head, payload] = [(); 2].map(|()| header.get_u32() as usize);
    body.advance(ENTRY_HEADER_BYTES);
    let head = take(body, head)?;
    let entry = Prepared { head, payload: take(payloads.unwrap_or(body), payload)?, checksum };
    Some(Outgoing { previous: has_previous.then_some(previous), position, entry })
}

fn position(ledger: u64, entry: u64) -> Position {
    Position::new(LedgerId(ledger), EntryId(entry))
}

fn length(bytes: usize) -> u32 {
    u32::try_from(bytes).expect("the frame limit fits 32 bits")
}
