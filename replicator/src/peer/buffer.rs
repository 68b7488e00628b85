//! The accounting of a connection's receive buffer.
//!
//! An entry occupies the buffer until it has a receipt. The listener stops reading when the buffer
//! is full. The client keeps the same account and divides the buffer among its sessions, so a
//! stalled topic never fills it.

use std::collections::VecDeque;
use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A session with nothing in flight may always ask for this much, or for one entry.
const FIRST_FRAME_BYTES: usize = 16 << 10;

pub(super) struct Buffer {
    size: usize,
    free: Arc<Semaphore>,
}

/// One session's frames that await receipts. Dropping it frees their space.
#[derive(Default)]
pub(super) struct InFlight {
    /// The entries without a receipt, and the space, of each frame.
    frames: VecDeque<(usize, OwnedSemaphorePermit)>,
    bytes: usize,
}

impl Buffer {
    /// Checks that the largest frame fits into the quarter that [`allowance`] reserves.
    pub(super) fn check(frame_bytes: u32, buffer_bytes: u32) -> Result<(), String> {
        if frame_bytes < 64 << 10 {
            return Err(format!(
                "the maximum frame size is {frame_bytes}; set it to at least 64 KiB"
            ));
        }
        if !(4 << 20..=1 << 30).contains(&buffer_bytes) || buffer_bytes / 4 < frame_bytes {
            return Err(format!(
                "the buffer size is {buffer_bytes}; set it to between 4 MiB and 1 GiB, and to at \
                 least four times the maximum frame size"
            ));
        }
        Ok(())
    }

    pub(super) fn new(bytes: u32) -> Self {
        Self { size: bytes as usize, free: Arc::new(Semaphore::new(bytes as usize)) }
    }

    /// How many more bytes a session may send now.
    pub(super) fn allowance(&self, session: &InFlight) -> usize {
        allowance(self.size, self.free.available_permits(), session.bytes)
    }

    /// Waits for space, in order of arrival.
    pub(super) async fn reserve(&self, bytes: usize) -> OwnedSemaphorePermit {
        let bytes = u32::try_from(bytes).expect("a frame is smaller than the buffer");
        self.free.clone().acquire_many_owned(bytes).await.expect("the semaphore is never closed")
    }
}

/// A session may hold as much as it leaves to the others. A quarter of the buffer is reserved for
/// sessions with nothing in flight.
fn allowance(size: usize, free: usize, held: usize) -> usize {
    let share = free.saturating_sub(size / 4 + held) / 2;
    if held == 0 { share.max(FIRST_FRAME_BYTES) } else { share }
}

impl InFlight {
    pub(super) fn is_empty(&self) -> bool {
        self.frames.is_empty()
    }

    pub(super) fn push(&mut self, entries: usize, space: OwnedSemaphorePermit) {
        self.bytes += space.num_permits();
        self.frames.push_back((entries, space));
    }

    /// Frees the frames that this many receipts complete.
    pub(super) fn confirm(&mut self, mut receipts: usize) {
        while let Some((entries, space)) = self.frames.front_mut() {
            if receipts < *entries {
                *entries -= receipts;
                return;
            }
            receipts -= *entries;
            self.bytes -= space.num_permits();
            self.frames.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn five_hundred_stalled_sessions_leave_room_for_the_largest_frame() {
        let (size, mut free) = (128 << 20, 128 << 20);
        for session in 0..500 {
            let mut held = 0;
            while let bytes @ 1.. = allowance(size, free, held) {
                (free, held) = (free - bytes, held + bytes);
            }
            assert!(session > 0 || held == 48 << 20, "one session alone holds {held}");
        }
        assert!(free >= 20 << 20, "{free}");
    }

    #[tokio::test]
    async fn space_is_freed_by_a_frames_last_receipt_or_by_the_end_of_the_session() {
        let (buffer, mut session) = (Buffer::new(100), InFlight::default());
        for (entries, bytes) in [(3, 10), (1, 20), (2, 40)] {
            session.push(entries, buffer.reserve(bytes).await);
        }
        for (receipts, free) in [(2, 30), (3, 60)] {
            session.confirm(receipts);
            assert_eq!((buffer.free.available_permits(), session.bytes), (free, 100 - free));
        }
        drop(session);
        assert_eq!(buffer.free.available_permits(), 100);
    }
}
