//! Decides which replicator gets memory. It has no lock, clock or I/O.
//!
//! A member reports all that it holds with every update, so no path can forget to release bytes.
//!
//! 1. A grant is at most an eighth of the limit, or one entry if that is larger. It is made only if
//!    that eighth fits. Use therefore exceeds the limit by less than one large entry.
//! 2. The last quarter of the limit is for members that hold nothing or less than an equal part.
//! 3. Requests are served by fair queuing. Small requests of small holders go first, and every
//!    grant brings the older requests closer to the front.

use std::collections::{BTreeSet, HashMap};

use super::MemoryUsage;
use crate::machine::MemoryDemand;

pub(super) type MemberId = u64;

#[derive(Debug, Default)]
pub(super) struct Allocator {
    limit: u64,
    /// Held and granted bytes of all members.
    used: u64,
    /// Members that hold or want something.
    active: HashMap<MemberId, Account>,
    /// Requests by rank.
    queue: BTreeSet<(u64, MemberId)>,
    /// Virtual time: the bytes that a member would have received if every grant were split equally.
    served: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Account {
    demand: MemoryDemand,
    /// Granted, and not yet collected by an update.
    granted: u64,
    /// Its place in the queue.
    rank: Option<u64>,
}

impl Allocator {
    pub(super) fn usage(&self) -> MemoryUsage {
        MemoryUsage { limit: self.limit, used: self.used, waiting: self.queue.len() as u64 }
    }

    /// Changes the limit, and calls `wake` for each member that gets a grant.
    pub(super) fn resize(&mut self, limit: u64, wake: impl FnMut(MemberId)) {
        self.limit = limit;
        self.serve(wake);
    }

    /// Records what a member holds and wants. Returns its grant, which counts as held from now on.
    /// Calls `wake` for each other member that gets a grant.
    ///
    /// A member above its part (rule 2) is not queued. It holds entries, so it will report again.
    pub(super) fn update(
        &mut self,
        id: MemberId,
        demand: MemoryDemand,
        mut wake: impl FnMut(MemberId),
    ) -> Option<u64> {
        let before = *self.active.entry(id).or_default();
        let granted = before.granted.min(demand.wanted);
        self.used = self.used - before.demand.held - before.granted + demand.held + granted;
        let size = self.size(demand);
        let queues = size > 0 && granted == 0 && self.may_grow(demand.held, size);
        let rank = queues.then(|| before.rank.unwrap_or_else(|| self.rank(demand.held, size)));
        if rank != before.rank {
            if let Some(old) = before.rank {
                self.queue.remove(&(old, id));
            }
            self.queue.extend(rank.map(|new| (new, id)));
        }
        if demand == MemoryDemand::default() {
            self.active.remove(&id);
        } else {
            self.active.insert(id, Account { demand, granted, rank });
        }
        self.serve(|other| {
            if other != id {
                wake(other);
            }
        });
        let account = self.active.get_mut(&id).filter(|account| account.granted > 0)?;
        account.demand.held += account.granted;
        Some(std::mem::take(&mut account.granted))
    }

    /// Adds `bytes` to what a member holds, if a request for them would be granted at once.
    pub(super) fn try_add(&mut self, id: MemberId, bytes: u64) -> bool {
        let held = self.active.get(&id).map_or(0, |account| account.demand.held);
        let is_first = self.queue.first().is_none_or(|first| self.rank(held, bytes) <= first.0);
        let allowed = is_first && self.may_grow(held, bytes) && self.fits(bytes);
        if allowed {
            self.active.entry(id).or_default().demand.held += bytes;
            self.take(bytes);
        }
        allowed
    }

    fn serve(&mut self, mut wake: impl FnMut(MemberId)) {
        while let Some(&(_, id)) = self.queue.first() {
            let account = self.active[&id];
            let size = self.size(account.demand);
            if !self.fits(size) {
                return;
            }
            self.queue.pop_first();
            self.active.insert(id, Account { granted: size, rank: None, ..account });
            self.take(size);
            wake(id);
        }
    }

    fn take(&mut self, bytes: u64) {
        self.used += bytes;
        self.served += bytes.div_ceil(self.active.len() as u64);
    }

    fn rank(&self, held: u64, size: u64) -> u64 {
        self.served + held + size
    }

    fn grant_max(&self) -> u64 {
        (self.limit / 8).max(1)
    }

    fn size(&self, demand: MemoryDemand) -> u64 {
        demand.wanted.min(self.grant_max().max(demand.entry_bytes))
    }

    fn fits(&self, size: u64) -> bool {
        self.used + size.min(self.grant_max()) <= self.limit.max(1)
    }

    fn may_grow(&self, held: u64, size: u64) -> bool {
        let equal_part = self.limit / (self.active.len() as u64 + 1);
        held == 0 || held + size <= equal_part || self.used + size <= self.limit / 4 * 3
    }
}

#[cfg(test)]
mod tests;
