//! The idle timeout, the message TTL and the memory budget, as the replicator's driver applies them.

use georepl_cursor::{ReadId, ReadOutcome};
use georepl_replicator::{Input, MemoryDemand, Wait};

use super::{ENTRY_BYTES, Fault, LONG, Replicator, SHORT, World, place, position};

/// Which of them are on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct FlowControl {
    /// The idle timeout may strike whenever the replicator waits for entries.
    pub idle: bool,
    /// Entries (bits) that expire at some step.
    pub expiring: u8,
    pub budget: bool,
}

impl FlowControl {
    pub const OFF: Self = Self { idle: false, expiring: 0, budget: false };

    pub(super) fn configure(self, mut replicator: Replicator) -> Replicator {
        if self.idle {
            replicator = replicator.with_idle_timeout(SHORT);
        }
        if self.expiring != 0 {
            replicator = replicator.with_expiry_interval(LONG * 3 / 4);
        }
        if self.budget { replicator.with_memory_budget() } else { replicator }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Control {
    /// The TTL of the expiring entries ends.
    Expire,
    /// The budget grants the next read.
    Grant,
    /// The oldest completion arrives, and the budget has no room for it.
    Deny,
}

impl World {
    pub(super) fn control_actions(&self) -> impl Iterator<Item = Control> {
        let exceeds_grant = self.mailbox.front().is_some_and(|(id, outcome)| {
            let ReadOutcome::Entries(entries) = outcome else { return false };
            self.replicator.bytes_beyond_grant(*id, ENTRY_BYTES * entries.len() as u64) > 0
        });
        [
            (self.expired != self.bounds.flow.expiring, Control::Expire),
            (self.wants_memory(), Control::Grant),
            (exceeds_grant && self.may(Fault::NoMemory), Control::Deny),
        ]
        .into_iter()
        .filter_map(|(enabled, action)| enabled.then_some(action))
    }

    pub(super) fn control(&mut self, action: Control) -> Result<(), String> {
        match action {
            Control::Expire => self.expired = self.bounds.flow.expiring,
            Control::Grant => {
                self.replicator.grant_memory(self.replicator.memory_demand().wanted);
                self.input(Input::Tick);
            }
            Control::Deny => {
                self.fault().failed = true;
                self.replicator.deny_memory();
                return self.take_completion();
            }
        }
        Ok(())
    }

    /// Tells the replicator which entries of a completion have expired.
    pub(super) fn before_completion(&mut self, id: ReadId, outcome: &ReadOutcome<u8>) {
        let counts = self.replicator.outstanding_reads().any(|read| read == id);
        // Resuming takes one rewind, as a failure does.
        self.failed |= counts && self.is_idle();
        if let ReadOutcome::Entries(entries) = outcome
            && counts
        {
            let expired = entries.iter().filter(|entry| self.expired >> place(**entry) & 1 == 1);
            self.replicator.mark_expired(expired.map(|entry| position(*entry)).collect());
        }
    }

    pub fn is_idle(&self) -> bool {
        self.replicator.diagnose(self.now, 0).wait == Some(Wait::Idle)
    }

    pub(super) fn wants_memory(&self) -> bool {
        self.replicator.memory_demand().wanted > 0
    }

    /// Whether a read or a rewind in this step can belong to a sweep for expired entries.
    pub(super) fn may_have_swept(&self) -> bool {
        self.bounds.flow.expiring != 0 && !self.replicator.connected() && self.is_rewinding()
    }

    pub(super) fn check_flow_control(&self) -> Result<(), String> {
        if self.is_idle() && (self.replicator.session().is_some() || self.in_window() > 0) {
            return Err("S17: an idle replicator has a session or entries".into());
        }
        let is_done = georepl_tests::explore::World::is_goal(self);
        if is_done && self.replicator.memory_demand() != MemoryDemand::default() {
            return Err("S10: memory is held although nothing is in flight".into());
        }
        Ok(())
    }
}
