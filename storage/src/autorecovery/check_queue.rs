//! Decides which ledgers are checked before the next periodic check, and in which order.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::id::LedgerId;
use crate::metadata::{LedgerMetadata, LedgerState};
use crate::time::Time;

/// Why a ledger is checked. The first reason is the most urgent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reason {
    /// A member may have been wiped, or a recorded loss may be over.
    Suspect,
    /// The writer has replaced a member, which may lack its last entries.
    EnsembleChange,
    /// The ledger was closed, or a recovery has started.
    Closed,
    /// An earlier check could not read a replica.
    Unverified,
    /// The ledger had an ensemble change before this auditor started.
    Backlog,
    /// The ledger closed before this auditor started, possibly while nobody audited.
    Preexisting,
}

#[derive(Debug, Default)]
pub(super) struct CheckQueue {
    /// Newer ledgers come first, because a former auditor has probably checked the older ones.
    waiting: BTreeSet<(Reason, Reverse<LedgerId>)>,
    /// The ledgers whose last check could not read a replica.
    pub(super) unverified: BTreeSet<LedgerId>,
    /// When a ledger's close or ensemble change was noticed, until a check has read every entry of the
    /// members that failed meanwhile.
    changed: BTreeMap<LedgerId, Time>,
}

impl CheckQueue {
    pub(super) fn push(&mut self, reason: Reason, ledgers: impl IntoIterator<Item = LedgerId>) {
        self.waiting.extend(ledgers.into_iter().map(|ledger| (reason, Reverse(ledger))));
    }

    pub(super) fn on_noticed(&mut self, now: Time, ledger: LedgerId, reason: Reason) {
        if matches!(reason, Reason::EnsembleChange | Reason::Closed) {
            self.changed.insert(ledger, now);
        }
        self.push(reason, [ledger]);
    }

    pub(super) fn changed(&self, ledgers: &BTreeSet<LedgerId>) -> BTreeMap<LedgerId, Time> {
        ledgers.iter().filter_map(|id| Some((*id, *self.changed.get(id)?))).collect()
    }

    /// A check that knew of this change has read every replica that it had to.
    pub(super) fn on_verified(&mut self, ledger: LedgerId, changed: Option<&Time>) {
        self.unverified.remove(&ledger);
        if self.changed.get(&ledger) == changed {
            self.changed.remove(&ledger);
        }
    }

    pub(super) fn retry_unverified(&mut self) {
        self.push(Reason::Unverified, self.unverified.clone());
    }

    /// Takes the most urgent ledgers. They count as unverified until their check reports otherwise.
    pub(super) fn take(&mut self, count: usize) -> BTreeSet<LedgerId> {
        let taken = std::iter::from_fn(|| self.waiting.pop_first()).take(count);
        let taken: BTreeSet<_> = taken.map(|(_, Reverse(ledger))| ledger).collect();
        self.unverified.extend(&taken);
        taken
    }
}

/// Whether another client may have stopped writing to a member that lacked entries.
pub(super) fn may_lack_tail(metadata: &LedgerMetadata) -> bool {
    let has_changed = metadata.state() != LedgerState::Open || metadata.ensembles().len() > 1;
    has_changed && !metadata.records_instances()
}

/// Notices when another client's ledger closes or changes its ensemble. georepl's own writers mark
/// their missing replicas, so their ledgers are left out.
#[derive(Debug, Default)]
pub(super) struct Closes {
    /// The ledgers that existed when this auditor started, until their metadata is read.
    preexisting: Option<BTreeSet<LedgerId>>,
    /// The ledgers that are not known to be closed, with their last state and number of fragments.
    open: BTreeMap<LedgerId, (LedgerState, usize)>,
    /// The ledgers that need no further reads.
    settled: BTreeSet<LedgerId>,
}

impl Closes {
    /// Takes all ledgers. Returns those whose metadata has to be read, newest first.
    pub(super) fn on_listed(&mut self, ledgers: &BTreeSet<LedgerId>) -> Vec<LedgerId> {
        self.preexisting.get_or_insert_with(|| ledgers.clone());
        self.open.retain(|ledger, _| ledgers.contains(ledger));
        self.settled.retain(|ledger| ledgers.contains(ledger));
        ledgers.iter().rev().filter(|ledger| !self.settled.contains(ledger)).copied().collect()
    }

    /// Returns why to check the ledger.
    pub(super) fn on_metadata(
        &mut self,
        id: LedgerId,
        metadata: &LedgerMetadata,
    ) -> Option<Reason> {
        let is_old = self.preexisting.as_mut().is_some_and(|ledgers| ledgers.remove(&id));
        let (state, fragments) = (metadata.state(), metadata.ensembles().len());
        let before = self.open.remove(&id).unwrap_or((LedgerState::Open, 1));
        let is_own = metadata.records_instances();
        if is_own || matches!(state, LedgerState::Closed(_)) {
            self.settled.insert(id);
        } else {
            self.open.insert(id, (state, fragments));
        }
        match (is_old, fragments > 1) {
            _ if !may_lack_tail(metadata) || (state, fragments) == before => None,
            (true, true) => Some(Reason::Backlog),
            (true, false) => Some(Reason::Preexisting),
            (false, true) => Some(Reason::EnsembleChange),
            (false, false) => Some(Reason::Closed),
        }
    }
}
