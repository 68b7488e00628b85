use std::collections::{BTreeMap, VecDeque};

use proptest::prelude::*;

use super::*;

const MIB: u64 = 1 << 20;

/// An allocator, and members that behave as replicators do.
#[derive(Default)]
struct Members {
    allocator: Allocator,
    demands: BTreeMap<MemberId, MemoryDemand>,
    woken: VecDeque<MemberId>,
    /// Every collected grant, in order.
    grants: Vec<MemberId>,
}

impl Members {
    fn new(limit: u64) -> Self {
        let mut members = Self::default();
        members.resize(limit);
        members
    }

    fn resize(&mut self, limit: u64) {
        self.allocator.resize(limit, |id| self.woken.push_back(id));
    }

    fn change(&mut self, id: MemberId, change: impl FnOnce(&mut MemoryDemand)) {
        let demand = self.demands.entry(id).or_default();
        change(demand);
        while let Some(bytes) = self.allocator.update(id, *demand, |id| self.woken.push_back(id)) {
            assert!(bytes > 0 && bytes <= demand.wanted, "{bytes} for {demand:?}");
            *demand = MemoryDemand { held: demand.held + bytes, ..MemoryDemand::default() };
            self.grants.push(id);
        }
    }

    fn want(&mut self, id: MemberId, wanted: u64, entry_bytes: u64) {
        self.change(id, |it| *it = MemoryDemand { held: it.held, wanted, entry_bytes });
    }

    fn release(&mut self, id: MemberId) {
        self.change(id, |demand| demand.held = 0);
    }

    fn collect(&mut self) {
        while let Some(id) = self.woken.pop_front() {
            self.change(id, |_| {});
        }
    }

    fn held(&self, id: MemberId) -> u64 {
        self.demands[&id].held
    }
}

#[derive(Clone, Debug)]
enum Step {
    Want { id: MemberId, bytes: u64, entry_bytes: u64 },
    Add { id: MemberId, bytes: u64 },
    Release { id: MemberId, bytes: u64 },
    Leave(MemberId),
    Collect,
    Resize(u64),
}

const ENTRY_BYTES_MAX: u64 = 300;

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let (id, entry) = (0..6_u64, 1..=ENTRY_BYTES_MAX);
    let step = prop_oneof![
        6 => (id.clone(), 0..2_000_u64, entry.clone())
            .prop_map(|(id, more, entry_bytes)| Step::Want { id, bytes: entry_bytes + more, entry_bytes }),
        2 => (id.clone(), entry).prop_map(|(id, bytes)| Step::Add { id, bytes }),
        3 => (id.clone(), 0..500_u64).prop_map(|(id, bytes)| Step::Release { id, bytes }),
        1 => id.prop_map(Step::Leave),
        2 => Just(Step::Collect),
        1 => (0..4_000_u64).prop_map(Step::Resize),
    ];
    prop::collection::vec(step, 0..80)
}

proptest! {
    #[test]
    fn use_stays_within_the_limit_and_every_request_is_served(limit in 0..4_000_u64, steps in steps()) {
        let mut members = Members::new(limit);
        for step in steps {
            let before = members.allocator.used;
            match step {
                Step::Want { id, bytes, entry_bytes } => members.want(id, bytes, entry_bytes),
                Step::Add { id, bytes } => {
                    if members.allocator.try_add(id, bytes) {
                        members.change(id, |demand| demand.held += bytes);
                    }
                }
                Step::Release { id, bytes } => {
                    members.change(id, |demand| demand.held = demand.held.saturating_sub(bytes));
                }
                Step::Leave(id) => members.change(id, |demand| *demand = MemoryDemand::default()),
                Step::Collect => members.collect(),
                Step::Resize(limit) => members.resize(limit),
            }
            let Allocator { limit, used, active, .. } = &members.allocator;
            let excess = if limit / 8 < ENTRY_BYTES_MAX { ENTRY_BYTES_MAX } else { 0 };
            prop_assert!(*used <= before.max(limit + excess), "{used} of {limit}");
            let held: u64 = members.demands.values().map(|demand| demand.held).sum();
            let granted: u64 = active.values().map(|account| account.granted).sum();
            prop_assert_eq!(*used, held + granted);
        }
        // A member reports only when it releases bytes or is woken.
        members.collect();
        while let Some((&id, _)) = members.demands.iter().find(|(_, demand)| demand.held > 0) {
            members.release(id);
            members.collect();
        }
        prop_assert!(members.demands.values().all(|demand| demand.wanted == 0));
        prop_assert_eq!((members.allocator.used, members.allocator.active.len()), (0, 0));
    }
}

#[test]
fn one_backlog_leaves_a_quarter_free() {
    let mut members = Members::new(64 * MIB);
    for _ in 0..100 {
        members.want(0, MIB, 1_000);
    }
    assert_eq!(members.held(0), 48 * MIB);
    members.want(1, MIB, 1_000);
    assert_eq!(members.held(1), MIB);
}

#[test]
fn late_backlog_gets_as_much_as_an_early_one() {
    let mut members = Members::new(64 * MIB);
    for step in 0..2_000 {
        for id in 0..if step < 100 { 1 } else { 2 } {
            // Each sends a tenth of its window, and reads as much as it may.
            members.change(id, |demand| demand.held -= demand.held / 10);
            (0..20).for_each(|_| members.want(id, MIB / 4, 1_000));
        }
    }
    assert!(members.held(1) > members.held(0) * 3 / 4, "{:?}", members.demands);
}

#[test]
fn quiet_topic_goes_before_ten_thousand_backlogs_which_all_get_their_turn() {
    let (backlogs, quiet) = (10_000, 10_000);
    let mut members = Members::new(64 * MIB);
    (0..backlogs).for_each(|id| members.want(id, MIB, 1_000));
    let (mut next, mut longest_wait, mut waited) = (0, 0, 0);
    let mut served = BTreeSet::new();
    while served.len() < backlogs as usize {
        let id = members.grants[next];
        next += 1;
        if id != quiet {
            members.want(quiet, 16 << 10, 100);
            members.release(id);
            members.want(id, MIB, 1_000);
            members.collect();
            served.insert(id);
            waited = if members.held(quiet) > 0 { 0 } else { waited + 1 };
            longest_wait = longest_wait.max(waited);
            members.change(quiet, |demand| demand.held = 0);
        }
        assert!(next < 4 * backlogs as usize, "only {} backlogs were served", served.len());
    }
    // It waits only at the end of a round, when the remaining backlogs are overdue. First come,
    // first served would make it wait for all of them every time.
    assert!(longest_wait < backlogs / 20, "{longest_wait}");
}

#[test]
fn entry_larger_than_the_limit_passes_beside_a_stalled_member() {
    let mut members = Members::new(MIB);
    members.want(0, 1_000, 1_000);
    members.want(1, 10 * MIB, 10 * MIB);
    members.want(2, 10 * MIB, 10 * MIB);
    assert_eq!((members.held(1), members.held(2)), (10 * MIB, 0));
    members.release(1);
    members.collect();
    assert_eq!(members.held(2), 10 * MIB);
}

#[test]
fn uncollected_grant_shrinks_with_its_request() {
    let mut members = Members::new(0);
    members.want(0, 1, 1);
    members.want(1, 400, 1);
    members.resize(MIB);
    members.want(1, 1, 1);
    assert_eq!(members.allocator.used, 2);
}
