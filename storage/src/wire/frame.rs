//! Frames on a stream of bytes: four bytes of length, and as many of content.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, Bytes, BytesMut};

/// The longest frame, without its four bytes of length: what bookies take by default. A bookie hangs up on a longer one.
pub const FRAME_BYTES_MAX: usize = 5 << 20;

const LENGTH_BYTES: usize = 4;

/// A payload at least this long is sent from where it is. A shorter one is copied behind the head of its frame: one
/// more piece in a vectored write costs more than the copy.
const SHARED_BYTES_MIN: usize = 512;

/// Bytes that are no frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// Longer than allowed, or not a frame at all.
    #[error("a frame of {bytes} bytes exceeds the frame size limit")]
    TooLong {
        /// How long it says it is.
        bytes: usize,
    },
}

/// What came from a stream and is not yet a whole frame.
#[derive(Debug, Default)]
pub struct Incoming {
    bytes: BytesMut,
    /// Bytes of a skipped frame that have not arrived yet.
    skipping: usize,
}

impl Incoming {
    /// Where to put what arrives.
    #[must_use]
    pub const fn buffer(&mut self) -> &mut BytesMut {
        &mut self.bytes
    }

    /// Takes whole frames off the front, where they lie, for as long as `take` does.
    #[inline]
    pub(super) fn take_while(&mut self, mut take: impl FnMut(&[u8]) -> bool) {
        let mut left = &self.bytes[..];
        while let Some((length, rest)) = left.split_first_chunk::<LENGTH_BYTES>()
            && let Some((frame, rest)) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)
            && take(frame)
        {
            left = rest;
        }
        self.bytes.advance(self.bytes.len() - left.len());
    }

    /// The next whole frame, without its length. It shares the memory that it arrived in.
    ///
    /// # Errors
    /// [`FrameError`]; nothing that follows can be made sense of.
    pub fn next_frame(&mut self) -> Result<Option<Bytes>, FrameError> {
        self.next_frame_within(FRAME_BYTES_MAX)
    }

    /// The first bytes of the next frame, once they have arrived.
    pub(super) fn peek(&self, bytes: usize) -> Option<&[u8]> {
        self.bytes.get(LENGTH_BYTES..LENGTH_BYTES + bytes)
    }

    /// Starts to discard the next frame, which has this length.
    pub(super) fn skip_frame(&mut self, length: usize) {
        self.skipping = LENGTH_BYTES + length;
        self.discard_skipped();
    }

    /// Discards what has arrived of a skipped frame. Returns whether there was anything.
    pub(super) fn discard_skipped(&mut self) -> bool {
        let bytes = self.skipping.min(self.bytes.len());
        self.bytes.advance(bytes);
        self.skipping -= bytes;
        bytes > 0
    }

    #[inline]
    pub(super) fn next_frame_within(&mut self, limit: usize) -> Result<Option<Bytes>, FrameError> {
        let Some(length) = self.bytes.first_chunk::<LENGTH_BYTES>() else {
            return Ok(None);
        };
        let length = u32::from_be_bytes(*length) as usize;
        if length > limit {
            return Err(FrameError::TooLong { bytes: length });
        }
        let whole = LENGTH_BYTES + length;
        if self.bytes.len() < whole {
            self.bytes.reserve(whole - self.bytes.len());
            return Ok(None);
        }
        let mut frame = self.bytes.split_to(whole);
        frame.advance(LENGTH_BYTES);
        Ok(Some(frame.freeze()))
    }
}

/// Frames on their way out, as pieces for a vectored write. Long payloads are shared with whoever else sends them.
#[derive(Debug, Default)]
pub struct Outgoing {
    /// Heads of frames and short payloads.
    copied: Vec<u8>,
    /// How much of that has left.
    written: usize,
    /// Long payloads, each with the place in `copied` before which it belongs.
    shared: VecDeque<(usize, Bytes)>,
    shared_bytes: usize,
}

impl Outgoing {
    /// Begins a frame of this length, which must be what is put next.
    #[inline]
    pub(super) fn begin(&mut self, length: usize) {
        let length = u32::try_from(length).expect("whoever sends keeps to the limit of frames");
        self.put(&length.to_be_bytes());
    }

    #[inline(always)]
    pub(super) fn put(&mut self, bytes: &[u8]) {
        self.copied.extend_from_slice(bytes);
    }

    /// Puts as many bytes as `write` says it has written.
    #[inline(always)]
    pub(super) fn put_within<const N: usize>(&mut self, write: impl FnOnce(&mut [u8; N]) -> usize) {
        let before = self.copied.len();
        self.put(&[0; N]);
        let used = write(self.copied.last_chunk_mut().expect("it was just put"));
        self.copied.truncate(before + used);
    }

    #[inline]
    pub(super) fn put_shared(&mut self, payload: &Bytes) {
        if payload.len() < SHARED_BYTES_MIN {
            return self.put(payload);
        }
        self.shared.push_back((self.copied.len(), payload.clone()));
        self.shared_bytes += payload.len();
    }
}

impl Buf for Outgoing {
    #[inline]
    fn remaining(&self) -> usize {
        self.copied.len() - self.written + self.shared_bytes
    }

    fn chunk(&self) -> &[u8] {
        match self.shared.front() {
            Some((at, payload)) if *at == self.written => payload,
            Some((at, _)) => &self.copied[self.written..*at],
            None => &self.copied[self.written..],
        }
    }

    fn chunks_vectored<'a>(&'a self, out: &mut [IoSlice<'a>]) -> usize {
        let (mut from, mut filled) = (self.written, 0);
        let payloads = self.shared.iter().map(|(at, payload)| (*at, &payload[..]));
        for (at, payload) in payloads.chain([(self.copied.len(), &[][..])]) {
            for piece in [&self.copied[from..at], payload] {
                let Some(slot) = out.get_mut(filled) else { return filled };
                *slot = IoSlice::new(piece);
                filled += usize::from(!piece.is_empty());
            }
            from = at;
        }
        filled
    }

    fn advance(&mut self, mut count: usize) {
        assert!(count <= self.remaining(), "no more can leave than there is");
        while let Some((at, payload)) = self.shared.front_mut()
            && count > *at - self.written
        {
            count -= *at - self.written;
            self.written = *at;
            let gone = count.min(payload.len());
            (count, self.shared_bytes) = (count - gone, self.shared_bytes - gone);
            if gone < payload.len() {
                payload.advance(gone);
            } else {
                self.shared.pop_front();
            }
        }
        self.written += count;
        // A connection that is kept busy is never empty.
        if self.written > self.copied.len() / 2 {
            self.copied.drain(..self.written);
            self.shared.iter_mut().for_each(|(at, _)| *at -= self.written);
            self.written = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frames(stream: &[u8], step: usize) -> Vec<Bytes> {
        let (mut incoming, mut frames) = (Incoming::default(), Vec::new());
        for part in stream.chunks(step) {
            incoming.buffer().extend_from_slice(part);
            while let Some(frame) = incoming.next_frame().expect("good frames") {
                frames.push(frame);
            }
        }
        frames
    }

    #[test]
    fn frames_are_found_wherever_the_stream_is_cut() {
        let mut out = Outgoing::default();
        let long = Bytes::from(vec![7; SHARED_BYTES_MIN]);
        for payload in [&b""[..], b"a", b"bcd"] {
            out.begin(payload.len());
            out.put(payload);
        }
        out.begin(long.len() + 1);
        out.put(b"x");
        out.put_shared(&long);
        let stream = out.copy_to_bytes(out.remaining());
        for step in (1..20).chain([stream.len()]) {
            let found = frames(&stream, step);
            assert_eq!(found[..3], [&b""[..], b"a", b"bcd"]);
            assert_eq!((found[3][0], &found[3][1..]), (b'x', &long[..]));
            assert_eq!(found.len(), 4);
        }
    }

    #[test]
    fn a_long_payload_leaves_from_where_it_is_and_in_one_vectored_write_with_the_rest() {
        let payload = Bytes::from(vec![1; SHARED_BYTES_MIN]);
        let mut out = Outgoing::default();
        for _ in 0..2 {
            out.put(b"head");
            out.put_shared(&payload);
        }
        out.put(b"tail");
        let mut slices = [IoSlice::new(&[]); 8];
        assert_eq!(out.chunks_vectored(&mut slices), 5);
        for at in [1, 3] {
            assert_eq!(slices[at].as_ptr(), payload.as_ptr(), "it is not copied");
        }
        assert_eq!(out.remaining(), slices.iter().map(|slice| slice.len()).sum::<usize>());
    }

    #[test]
    fn what_was_written_in_part_goes_on_where_it_stopped() {
        let payload = Bytes::from((0..SHARED_BYTES_MIN).map(|i| i as u8).collect::<Vec<_>>());
        let whole = [b"head", &payload[..], b"tail"].concat();
        for step in [1, 3, 4, 5, 1000, whole.len()] {
            let (mut out, mut written) = (Outgoing::default(), Vec::new());
            out.put(b"head");
            out.put_shared(&payload);
            out.put(b"tail");
            while out.has_remaining() {
                let chunk = out.chunk();
                let count = chunk.len().min(step);
                written.extend_from_slice(&chunk[..count]);
                out.advance(count);
            }
            assert!(written == whole, "in steps of {step}");
        }
    }

    #[test]
    fn a_stream_that_is_never_empty_keeps_its_order_and_does_not_grow() {
        let mut rng = fastrand::Rng::with_seed(1);
        let (mut out, mut expected) = (Outgoing::default(), Vec::new());
        for _ in 0..5_000 {
            while out.remaining() < 4 * SHARED_BYTES_MIN {
                let piece: Bytes =
                    (0..rng.usize(..2 * SHARED_BYTES_MIN)).map(|_| rng.u8(..)).collect();
                out.put_shared(&piece);
                expected.extend(piece);
            }
            let mut slices = [IoSlice::new(&[]); 3];
            let count = out.chunks_vectored(&mut slices);
            let offered: Vec<_> = slices[..count].iter().flat_map(|it| it.to_vec()).collect();
            assert!(expected.starts_with(&offered) && *slices[0] == *out.chunk());
            let taken = rng.usize(..=2 * offered.len()).min(offered.len());
            out.advance(taken);
            expected.drain(..taken);
            assert_eq!(out.remaining(), expected.len());
            assert!(out.copied.len() < 12 * SHARED_BYTES_MIN);
        }
    }

    #[test]
    fn a_frame_beyond_the_limit_is_refused_before_its_content_comes() {
        let mut incoming = Incoming::default();
        incoming.buffer().extend_from_slice(b"HTTP/1.1 400");
        assert_eq!(incoming.next_frame(), Err(FrameError::TooLong { bytes: 0x4854_5450 }));
    }
}
