//! The contents of frames, in both protocols.

use bytes::{Buf, Bytes};
use georepl_storage::wire::{Incoming, Outgoing, Protocol};

/// Takes the bytes for a request and for an answer in protocol 2.
///
/// # Panics
/// If what could be decoded is another message after it was encoded, as in all of these.
pub fn v2_frames(bytes: &[u8]) {
    frames(Protocol::V2, bytes);
}

/// As [`v2_frames`], in protocol 3.
///
/// # Panics
/// As there.
pub fn v3_frames(bytes: &[u8]) {
    frames(Protocol::V3, bytes);
}

fn frames(protocol: Protocol, bytes: &[u8]) {
    let bytes = Bytes::copy_from_slice(bytes);
    if let Ok(frame) = protocol.decode_request(bytes.clone()) {
        let again = content(|out| protocol.encode_request(&frame, out));
        assert_eq!(protocol.decode_request(again), Ok(frame));
    }
    if let Some(added) = protocol.added(&bytes) {
        assert_eq!(protocol.decode_response(bytes.clone()), Ok(added.into()));
    }
    if let Some(found) = protocol.found(&bytes) {
        assert_eq!(protocol.decode_response(bytes.clone()), Ok(found.into()));
    }
    if let Ok(frame) = protocol.decode_response(bytes) {
        let again = content(|out| protocol.encode_response(&frame, out));
        assert_eq!(protocol.decode_response(again), Ok(frame));
    }
}

/// The content of the one frame that is encoded.
fn content(encode: impl FnOnce(&mut Outgoing)) -> Bytes {
    let (mut out, mut incoming) = (Outgoing::default(), Incoming::default());
    encode(&mut out);
    incoming.buffer().extend_from_slice(&out.copy_to_bytes(out.remaining()));
    let frame = incoming.next_frame().expect("what is encoded is within the limit");
    let frame = frame.expect("what is encoded is as long as it says");
    assert!(incoming.buffer().is_empty(), "something follows the frame");
    frame
}
