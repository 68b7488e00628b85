//! Decides when appends and the close reach the writer's machine. Pure.
//!
//! - Unconfirmed entries are limited by the rate of confirmations, so a slow disk has about one second of work queued.
//! - Appends pause while a member that makes progress is as far behind as the backlog limit allows.
//! - The close waits for the acks beyond the ack quorum, so the closed ledger has all its replicas.
//!
//! The last two stop waiting for a member that has been silent for half the request timeout.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;

use super::{Input, Machine};
use crate::id::{BookieId, EntryId};
use crate::send_limit::{InFlight, SendLimit};
use crate::time::Time;

pub(super) const INITIAL: InFlight = InFlight { entries: 4_096, bytes: 1 << 20 };
/// At least the size of an entry's header and digest.
const OVERHEAD_BYTES: u64 = 64;

#[derive(Debug)]
pub(super) struct Pacer {
    /// Appends that the machine does not have yet. The caller of `append` bounds them.
    queue: VecDeque<Bytes>,
    /// The ID of the first queued entry.
    next: EntryId,
    limit: SendLimit<EntryId>,
    lac: Option<EntryId>,
    close: Close,
    wake_at: Option<Time>,
}

#[derive(Clone, Copy, Debug)]
enum Close {
    NotRequested,
    /// Waits until all entries are confirmed.
    Requested,
    /// Waits for the remaining acks.
    Draining {
        since: Time,
    },
}

impl Pacer {
    pub(super) const fn new() -> Self {
        Self {
            queue: VecDeque::new(),
            next: EntryId::FIRST,
            limit: SendLimit::new(INITIAL),
            lac: None,
            close: Close::NotRequested,
            wake_at: None,
        }
    }

    pub(super) const fn limit(&self) -> InFlight {
        self.limit.get()
    }

    /// Continues from a limit that another writer has measured.
    pub(super) const fn inherit(&mut self, limit: InFlight) {
        self.limit = SendLimit::new(limit);
    }

    /// Frees the queue's memory if it is empty.
    pub(super) fn shrink(&mut self) {
        if self.queue.is_empty() {
            self.queue = VecDeque::new();
        }
    }

    pub(super) const fn request_close(&mut self) {
        if let Close::NotRequested = self.close {
            self.close = Close::Requested;
        }
    }

    /// When to call [`feed`](Self::feed) even if nothing has happened.
    pub(super) const fn wake_at(&self) -> Option<Time> {
        self.wake_at
    }

    /// Takes new appends, and gives the machine what may be sent now. Call it after every other input.
    pub(super) fn feed(
        &mut self,
        now: Time,
        machine: &mut Machine,
        appends: &mut Vec<Bytes>,
        since_last_add: impl Fn(&BookieId) -> Option<Duration>,
    ) {
        let grace = machine.limits.request_timeout / 2;
        // Until when a member counts as making progress.
        let active_until = |bookie: &BookieId| {
            let left = grace.checked_sub(since_last_add(bookie)?)?;
            (!left.is_zero()).then(|| now + left)
        };
        self.wake_at = None;
        if machine.is_writing() {
            self.send(now, machine, appends, active_until);
        } else {
            self.queue = VecDeque::new();
            appends.clear();
        }
        if self.may_close(now, machine, grace, active_until) {
            self.close = Close::NotRequested;
            machine.handle(now, Input::Close);
        }
    }

    fn send(
        &mut self,
        now: Time,
        machine: &mut Machine,
        appends: &mut Vec<Bytes>,
        active_until: impl Fn(&BookieId) -> Option<Time>,
    ) {
        let lac = machine.last_add_confirmed();
        if self.lac != lac {
            self.lac = lac;
            self.limit.on_completed(now, |last| Some(last) > lac);
        }
        let before = machine.adds.unconfirmed();
        let mut after = self.admit(appends, before, 0, u64::MAX);
        let backlog_max = machine.limits.bookie_backlog_bytes_max;
        for (_, member) in machine.adds.members().filter(|(_, member)| member.failure().is_none()) {
            if member.behind_bytes + stored_bytes(after) > backlog_max
                && let Some(until) = active_until(&member.bookie)
            {
                let fitting = self.admit(appends, before, member.behind_bytes, backlog_max);
                after = std::cmp::min_by_key(after, fitting, |in_flight| in_flight.entries);
                self.wake_at = Some(self.wake_at.map_or(until, |other| other.min(until)));
            }
        }
        let count = (after.entries - before.entries) as usize;
        if !self.queue.is_empty() || count < appends.len() {
            self.queue.extend(appends.drain(..));
            appends.extend(self.queue.drain(..count));
        }
        if count > 0 {
            let first = self.next;
            self.next = EntryId(first.get() + count as u64);
            machine.handle(now, Input::Append { first, payloads: appends });
            self.limit.on_sent(now, EntryId(self.next.get() - 1), after);
        }
    }

    /// What is unconfirmed after sending as much as the limit allows, and as fits a member's backlog. An entry that is
    /// larger than `backlog_max` is sent alone.
    fn admit(
        &self,
        appends: &[Bytes],
        mut in_flight: InFlight,
        behind: u64,
        backlog_max: u64,
    ) -> InFlight {
        for payload in self.queue.iter().chain(appends) {
            let InFlight { entries, bytes } = in_flight;
            let next = InFlight { entries: entries + 1, bytes: bytes + payload.len() as u64 };
            let fits = behind + stored_bytes(next) <= backlog_max || behind + entries == 0;
            if !self.limit.admits(in_flight) || !fits {
                break;
            }
            in_flight = next;
        }
        in_flight
    }

    fn may_close(
        &mut self,
        now: Time,
        machine: &Machine,
        grace: Duration,
        active_until: impl Fn(&BookieId) -> Option<Time>,
    ) -> bool {
        let since = match self.close {
            Close::NotRequested => return false,
            _ if !machine.is_writing() => return true,
            _ if !self.queue.is_empty() || machine.adds.oldest_unconfirmed().is_some() => {
                return false;
            }
            Close::Requested => now,
            Close::Draining { since } => since,
        };
        self.close = Close::Draining { since };
        let behind = machine.adds.members().filter(|(_, member)| member.behind_bytes > 0);
        let until = behind.map(|(_, member)| active_until(&member.bookie).unwrap_or(since + grace));
        self.wake_at = until.max().filter(|until| *until > now);
        self.wake_at.is_none()
    }
}

const fn stored_bytes(InFlight { entries, bytes }: InFlight) -> u64 {
    bytes + entries * OVERHEAD_BYTES
}

#[cfg(test)]
#[path = "pacer_tests.rs"]
mod tests;
