//! Sizes what is in flight to the remote by the rate of its receipts.

use georepl_cursor::Position;
use georepl_storage::Time;
use georepl_storage::send_limit::{self, GROWTH_MAX, InFlight};

use crate::window::Window;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct SendLimit(send_limit::SendLimit<Position>);

impl Default for SendLimit {
    fn default() -> Self {
        Self(send_limit::SendLimit::new(InFlight { entries: 256, bytes: 256 << 10 }))
    }
}

impl SendLimit {
    /// Whether another entry may be sent.
    pub(super) fn admits<E>(&self, window: &Window<E>) -> bool {
        self.0.admits(in_flight(window))
    }

    pub(super) fn free_entries<E>(&self, window: &Window<E>) -> usize {
        let limit = usize::try_from(self.0.get().entries).unwrap_or(usize::MAX);
        limit.saturating_sub(window.unanswered())
    }

    /// Whether the window already holds all that the next round trip can send.
    pub(super) fn pauses_reads<E>(&self, window: &Window<E>) -> bool {
        let unsent = window.bytes() - window.unanswered_bytes();
        !self.admits(window) && unsent / GROWTH_MAX > self.0.get().bytes
    }

    /// A batch that ends at `last` was sent.
    pub(super) fn on_sent<E>(&mut self, now: Time, last: Position, window: &Window<E>) {
        self.0.on_sent(now, last, in_flight(window));
    }

    /// Receipts were applied to the window.
    pub(super) fn on_receipts<E>(&mut self, now: Time, window: &Window<E>) {
        self.0.on_completed(now, |last| window.is_unanswered(last));
    }

    /// The session of the timed batch has ended.
    pub(super) fn cancel_sample(&mut self) {
        self.0.cancel_sample();
    }
}

fn in_flight<E>(window: &Window<E>) -> InFlight {
    InFlight { entries: window.unanswered() as u64, bytes: window.unanswered_bytes() }
}
