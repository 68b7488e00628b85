//! Sizes reads under a memory budget, and reports what the replicator holds.
//!
//! A read starts only with a grant. A read that waits at the end of the topic returns its grant,
//! and its entries are charged when they arrive. If the budget has no room then, the machine drops
//! them and reads them again with a grant.

use georepl_cursor::{ReadId, ReadLimits};

use super::{Asking, Flow};
use crate::limits::Limits;
use crate::machine::{Life, Machine};
use crate::window::Delivered;

/// A read requests this many entries, or four times as many as the previous read returned.
const ENTRIES_MIN: u32 = 32;
/// The assumed size of an entry before the first read.
const ENTRY_BYTES_GUESS: u64 = 8 << 10;

/// What a replicator holds and wants of a memory budget, in stored bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct MemoryDemand {
    /// Entries in the window, and grants of reads in flight.
    pub held: u64,
    /// The grant that the next read waits for; 0 if none does.
    pub wanted: u64,
    /// The expected size of the next entry. A smaller grant is of no use.
    pub entry_bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Memory {
    entries: u32,
    entry_bytes: u64,
    wanted: u64,
    granted: u64,
}

impl Default for Memory {
    fn default() -> Self {
        Self { entries: ENTRIES_MIN, entry_bytes: ENTRY_BYTES_GUESS, wanted: 0, granted: 0 }
    }
}

impl Memory {
    /// Withdraws the request, and returns the grant.
    pub(super) fn take_grant(&mut self) -> u64 {
        self.wanted = 0;
        std::mem::take(&mut self.granted)
    }

    /// Expects the next read to resemble `entries`.
    fn learn<E>(&mut self, entries: &[Delivered<E>]) {
        let count = u32::try_from(entries.len()).unwrap_or(u32::MAX).max(1);
        let bytes: u64 = entries.iter().map(|entry| entry.bytes).sum();
        self.entry_bytes = bytes.div_ceil(count.into()).max(1);
        self.entries = count.saturating_mul(4).max(ENTRIES_MIN);
    }
}

impl<E> Flow<E> {
    /// Reduces `read` to `granted` bytes. Without a grant, it requests one and returns no read.
    pub(super) fn within_budget(
        &mut self,
        read: ReadLimits,
        granted: u64,
        limits: &Limits,
    ) -> Option<ReadLimits> {
        let read_ahead = self.read_ahead(limits);
        let unsent = self.window.unsent() as u64 + self.requested_entries();
        if unsent > u64::from(read_ahead / 2) {
            return None;
        }
        let entries = read.entries.min(self.memory.entries).min(read_ahead.div_ceil(2));
        // A read that its byte limit cuts short cancels the reads after it, so leave a margin.
        let per_entry = self.memory.entry_bytes + self.memory.entry_bytes / 2;
        if granted == 0 {
            let bytes = per_entry.saturating_mul(entries.into()).min(read.bytes);
            self.memory.wanted = bytes.max(self.memory.entry_bytes);
            return None;
        }
        let fitting = u32::try_from(granted / per_entry).unwrap_or(u32::MAX);
        Some(ReadLimits { entries: fitting.clamp(1, entries), bytes: granted })
    }

    /// Sizes the next reads by entries that enter the window.
    pub(super) fn expect_more_like(&mut self, entries: &[Delivered<E>]) {
        if self.settings.has_budget && !entries.is_empty() {
            self.memory.learn(entries);
        }
    }

    /// The budget had no room for `entries`. The first of them will be read alone.
    pub(in crate::machine) fn expect_first_of(&mut self, entries: &[Delivered<E>]) {
        self.expect_more_like(&entries[..entries.len().min(1)]);
    }

    /// Whether only the lack of a grant prevents reading.
    pub(super) fn awaits_memory(&self) -> bool {
        self.memory.wanted > 0 && self.asking == Asking::Nothing && self.reads.is_empty()
    }

    /// The reads that hold a grant: all but a waiting one.
    fn granted_reads(&self) -> impl Iterator<Item = (ReadId, u64)> {
        let reads = self.reads.iter().take(self.reads_in_storage());
        reads.map(|read| (read.id, read.limits.bytes))
    }

    fn memory_demand(&self) -> MemoryDemand {
        // A rewind drops the unsent entries, and closing a session drops those in flight.
        let window = match self.wait_for_cursor_rewinding {
            None => self.window.bytes(),
            Some(_) if self.is_rereading() => self.window.unanswered_bytes(),
            Some(_) => 0,
        };
        let reads: u64 = self.granted_reads().map(|(_, bytes)| bytes).sum();
        let Memory { wanted, entry_bytes, .. } = self.memory;
        MemoryDemand { held: window + reads, wanted, entry_bytes: entry_bytes.min(wanted) }
    }
}

/// The memory budget. The driver reports [`Machine::memory_demand`] to it after every input.
impl<E> Machine<E> {
    /// Makes every read wait for [`Machine::grant_memory`]. Call it before the start.
    #[must_use]
    pub fn with_memory_budget(mut self) -> Self {
        self.settings.has_budget = true;
        self
    }

    /// What the replicator holds and wants now.
    pub fn memory_demand(&self) -> MemoryDemand {
        match &self.life {
            Life::Running(flow) => flow.memory_demand(),
            Life::Stopped(_) | Life::Changing(_) => MemoryDemand::default(),
        }
    }

    /// Allows a read of `bytes`. Pass [`Input::Tick`](crate::Input::Tick) next.
    pub fn grant_memory(&mut self, bytes: u64) {
        if let Life::Running(flow) = &mut self.life {
            flow.memory.granted = bytes;
        }
    }

    /// How much more the replicator will hold if the read `id` completes with `bytes`.
    pub fn bytes_beyond_grant(&self, id: ReadId, bytes: u64) -> u64 {
        let Life::Running(flow) = &self.life else { return 0 };
        let is_kept = !flow.is_rewinding()
            && !flow.is_idle()
            && flow.outstanding_reads().any(|read| read == id);
        let grant = flow.granted_reads().find(|(read, _)| *read == id).map_or(0, |read| read.1);
        if is_kept { bytes.saturating_sub(grant) } else { 0 }
    }

    /// The budget has no room for [`Machine::bytes_beyond_grant`]. The machine drops the entries of
    /// the next [`Input::ReadCompleted`](crate::Input::ReadCompleted), and reads them again.
    pub fn deny_memory(&mut self) {
        self.next_read.denied = true;
    }
}
