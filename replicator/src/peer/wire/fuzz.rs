//! Entry points for the fuzz target. Not part of the stable API.

use bytes::Bytes;

use super::{
    Encoding, Expected, HEADER_BYTES, Header, Hello, MESSAGE, Message, Open, Opened, Receipts,
    VERSIONS, Welcome, cost, encode_entries, encode_message, position,
};
use crate::peer::error::PeerError;
use crate::producer::{Opening, Prepared};
use crate::session::{Incarnation, OpenError, Outgoing, Receipt, Refusal, Watermark};
use crate::verify::{Copied, Digest, Item, decode_copies, encode_copies};

const LIMIT: u32 = 64 << 10;

/// Decodes frames as both sides do, up to the first error. Returns how many were valid.
///
/// # Panics
/// If a decoder exceeds its limit, or a decoded frame changes when it is encoded and decoded again.
pub fn decode(mut bytes: &[u8]) -> usize {
    let mut frames = 0;
    while let Ok(frame) = next_frame(&mut bytes) {
        let encoded = match &frame {
            Frame::Message(message) => encode_message(message),
            Frame::Entries(entries) => encode_entries(entries, Encoding::Packed),
        };
        assert_eq!(next_frame(&mut &encoded[..]).as_ref(), Ok(&frame));
        match frame {
            Frame::Message(Message::Hello(hello)) => drop(hello.negotiate(VERSIONS)),
            Frame::Message(Message::Rejection(rejection)) => drop(rejection.into_error(&opening())),
            Frame::Message(Message::Receipts(receipts)) => drop(receipts.into_receipts()),
            Frame::Message(Message::Copies(copies)) => drop(decode_copies(&copies)),
            Frame::Message(Message::Watermark(watermark)) => drop(watermark.into_result()),
            Frame::Message(other) => drop(other.into_error()),
            Frame::Entries(_) => {}
        }
        frames += 1;
    }
    frames
}

/// One valid frame of each kind.
pub fn samples() -> Vec<Bytes> {
    let (first, second, cluster) = (position(7, 0), position(7, 1), "west".to_owned());
    let watermark = Watermark { incarnation: Incarnation(3), position: first, checksum: 9 };
    let refused = Receipt::Refused(second, Refusal { message: "too large".into() });
    let copy = Copied {
        source: first,
        position: second,
        digest: Digest([1; 32]),
        stored_ms: None,
        incarnation: None,
    };
    let (asked, newest) = (Incarnation(1), Incarnation(3));
    let messages = [
        Message::Hello(Hello { version_min: 1, version_max: 2, cluster, keep_alive_ms: 15_000 }),
        Message::Welcome(Welcome {
            version: 1,
            cluster: "east".into(),
            frame_bytes: 8 << 20,
            buffer_bytes: 128 << 20,
            lists_watermarks: false,
            stores_messages: false,
            unpacks_entries: false,
            lists_topics: false,
        }),
        Message::Heartbeat(true),
        Message::Refused("refused".into()),
        Message::Failed("failed".into()),
        Message::Open(Open::new(&opening())),
        Message::Opened(Opened::new(Some(watermark))),
        OpenError::LaterIncarnation { asked, newest, watermark: Some(watermark.into()) }.into(),
        Message::Receipts(Receipts::new(&[Receipt::Published(first), refused])),
        Message::NotWritable("full".into()),
        Message::ListCopies("orders".into()),
        Message::Copies(encode_copies(&[Item::Trimmed, Item::Entry(copy)])),
        Message::End(()),
    ];
    let entry = Prepared { head: "head".into(), payload: "payload".into(), checksum: 9 };
    let entries = [(None, first), (Some(first), second)].map(|(previous, position)| Outgoing {
        previous,
        position,
        entry: entry.clone(),
    });
    let entries =
        [Encoding::Plain, Encoding::Lz4, Encoding::Packed].map(|how| encode_entries(&entries, how));
    messages.iter().map(encode_message).chain(entries).collect()
}

#[derive(Debug, PartialEq)]
pub(super) enum Frame {
    Message(Message),
    Entries(Vec<Outgoing<Prepared>>),
}

pub(super) fn next_frame(bytes: &mut &[u8]) -> Result<Frame, PeerError> {
    let (header, rest) = bytes.split_first_chunk::<HEADER_BYTES>().ok_or_else(PeerError::closed)?;
    let is_message = header[0] == MESSAGE;
    let expected = if is_message { Expected::Message(LIMIT) } else { Expected::Entries(LIMIT) };
    let header = Header::parse(*header, expected)?;
    assert!(header.body_bytes <= LIMIT as usize);
    let (body, rest) = rest.split_at_checked(header.body_bytes).ok_or_else(PeerError::closed)?;
    *bytes = rest;
    let body = Bytes::copy_from_slice(body);
    if is_message {
        return Message::decode(body).map(Frame::Message);
    }
    let entries = header.decode_entries(body)?;
    assert_eq!(entries.iter().map(cost).sum::<usize>(), header.cost());
    Ok(Frame::Entries(entries))
}

pub(super) fn opening() -> Opening {
    let mut opening = Open::default().into_opening("west");
    opening.source.topic = "persistent://public/default/orders".into();
    (opening.session.owner, opening.session.counter) = (4, 5);
    (opening.incarnation.0, opening.revision.0) = (1, 2);
    opening
}
