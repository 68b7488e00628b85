//! A rate limit that replicators share.

use std::sync::Arc;

use georepl_storage::{Clock, Time};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Bucket;

/// A limit in messages and in bytes per second. The default is no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Rate {
    messages: u64,
    bytes: u64,
}

impl Rate {
    /// No limit.
    pub const UNLIMITED: Self = Self { messages: 0, bytes: 0 };

    /// Limits messages per second; 0 removes that limit. A batch counts as its messages.
    #[must_use]
    pub const fn messages(self, per_second: u64) -> Self {
        Self { messages: per_second, ..self }
    }

    /// Limits stored bytes per second; 0 removes that limit.
    #[must_use]
    pub const fn bytes(self, per_second: u64) -> Self {
        Self { bytes: per_second, ..self }
    }

    /// The limit in messages, if any.
    pub const fn messages_per_second(self) -> Option<u64> {
        if self.messages == 0 { None } else { Some(self.messages) }
    }

    /// The limit in bytes, if any.
    pub const fn bytes_per_second(self) -> Option<u64> {
        if self.bytes == 0 { None } else { Some(self.bytes) }
    }
}

/// An amount to send.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Cost {
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
}

impl Cost {
    pub(crate) const UNLIMITED: Self = Self { messages: u64::MAX, bytes: u64::MAX };

    /// The smaller amount in each unit.
    pub(crate) fn min(self, other: Self) -> Self {
        Self { messages: self.messages.min(other.messages), bytes: self.bytes.min(other.bytes) }
    }

    pub(crate) fn plus(self, other: Self) -> Self {
        Self { messages: self.messages + other.messages, bytes: self.bytes + other.bytes }
    }
}

/// How often per second each waiting replicator gets a turn, unless single entries take longer.
const TURNS_PER_SECOND: u64 = 20;

/// A rate limit that can change while replicators run. Clones share one limit.
///
/// Replicators that share a limiter take equal turns, and one with nothing to send leaves its part
/// to the others.
///
/// ```
/// use georepl_replicator::{Rate, RateLimiter, Replicator, ReplicatorConfig};
///
/// let link = RateLimiter::new(Rate::UNLIMITED.bytes(50 << 20));
/// let topic = RateLimiter::new(Rate::UNLIMITED.messages(1_000));
/// let config = ReplicatorConfig::new("west", "east", "orders");
/// let builder = Replicator::builder(config).rate_limiter(topic).rate_limiter(link.clone());
/// // Later, while it runs:
/// link.set(Rate::UNLIMITED);
/// ```
#[derive(Clone, Debug)]
pub struct RateLimiter(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    clock: Clock,
    state: Mutex<State>,
    /// A fair lock, and thus the queue. Its holder waits for tokens.
    queue: tokio::sync::Mutex<()>,
    rate_changed: Notify,
}

#[derive(Debug, Default)]
struct State {
    rate: Rate,
    messages: Bucket,
    bytes: Bucket,
    waiting: u64,
}

impl State {
    /// Takes the tokens, or returns when to try again.
    fn take(&mut self, now: Time, cost: Cost) -> Result<(), Time> {
        if let Some(retry) = self.messages.empty_until(now).max(self.bytes.empty_until(now)) {
            return Err(retry);
        }
        if let Some(per_second) = self.rate.messages_per_second() {
            self.messages.charge(now, cost.messages, per_second);
        }
        if let Some(per_second) = self.rate.bytes_per_second() {
            self.bytes.charge(now, cost.bytes, per_second);
        }
        Ok(())
    }
}

impl Default for RateLimiter {
    fn default() -> Self {
        Self::new(Rate::UNLIMITED)
    }
}

impl RateLimiter {
    /// A limiter that starts at `rate`.
    pub fn new(rate: Rate) -> Self {
        Self(Arc::new(Shared {
            clock: Clock::new(),
            state: Mutex::new(State { rate, ..State::default() }),
            queue: tokio::sync::Mutex::new(()),
            rate_changed: Notify::new(),
        }))
    }

    /// The current rate.
    pub fn rate(&self) -> Rate {
        self.0.state.lock().rate
    }

    /// Changes the rate at once, also for replicators that are waiting.
    pub fn set(&self, rate: Rate) {
        let mut state = self.0.state.lock();
        if state.rate != rate {
            // A delay that was computed at the old rate no longer applies.
            *state = State { rate, waiting: state.waiting, ..State::default() };
            self.0.rate_changed.notify_waiters();
        }
    }

    /// How much one replicator should request at a time.
    pub(crate) fn turn(&self) -> Cost {
        let state = self.0.state.lock();
        let turns = TURNS_PER_SECOND * (state.waiting + 1);
        let part = |per_second: Option<u64>| per_second.map_or(u64::MAX, |rate| rate / turns);
        Cost {
            messages: part(state.rate.messages_per_second()),
            bytes: part(state.rate.bytes_per_second()),
        }
    }

    /// Waits until `cost` may be sent. Dropping the future leaves the queue and takes no tokens.
    pub(crate) async fn acquire(&self, cost: Cost) {
        let Shared { clock, state, queue, rate_changed } = &*self.0;
        let _waiting = Waiting::new(state);
        let _first = queue.lock().await;
        loop {
            let changed = rate_changed.notified();
            let Err(retry) = state.lock().take(clock.now(), cost) else { return };
            tokio::select! {
                () = changed => {}
                () = clock.sleep_until(retry) => {}
            }
        }
    }
}

/// Counts a replicator as waiting until it is dropped.
struct Waiting<'a>(&'a Mutex<State>);

impl<'a> Waiting<'a> {
    fn new(state: &'a Mutex<State>) -> Self {
        state.lock().waiting += 1;
        Self(state)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.lock().waiting -= 1;
    }
}
