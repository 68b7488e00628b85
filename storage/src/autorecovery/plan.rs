//! Decides what a repair copies, and how the ledger's metadata changes afterwards.
//!
//! - A member of a closed fragment is replaced if it is lost, and refilled in place if it is alive.
//! - The last fragment of an open ledger never changes members. Its confirmed entries can be
//!   refilled in place; anything else needs the ledger closed first. A member without a recorded
//!   instance may have been wiped, so it is refilled up to the proven end of the ledger.
//! - The metadata names a replacement only after all its entries were written.

use std::collections::BTreeSet;
use std::sync::Arc;

use fastrand::Rng;

use super::report::Blocker;
use crate::bookie::rules::Mode;
use crate::fragments::{Fragment, FragmentEnd, fragments, is_closed};
use crate::id::{BookieId, EntryId, Instance, LedgerId};
use crate::metadata::{LedgerMetadata, LedgerState};
use crate::placement::Placement;
use crate::quorum::{Slot, SlotSet};
use crate::registry::RegisteredBookie;
use crate::shortfall::Shortfall;
use crate::trust::Trust;

/// The first and last entry of a range.
pub(super) type Range = (EntryId, EntryId);

/// A suspect range that ends here covers whatever is confirmed.
pub(super) const UNBOUNDED: EntryId = EntryId(u64::MAX);

/// What a repair has to look at, besides lost bookies.
#[derive(Clone, Debug, Default)]
pub(super) struct Task {
    /// Replicas that may be missing or corrupt.
    pub(super) suspects: Vec<Shortfall>,
    /// A bookie to remove from the ledger even if it is alive.
    pub(super) evacuate: Option<BookieId>,
    /// Bookies that failed a write during this attempt.
    pub(super) failed: BTreeSet<BookieId>,
    /// Members of the last ensemble whose NoSuchEntry proves nothing.
    pub(super) doubted: BTreeSet<BookieId>,
    /// Whether ensembles have to follow the placement policy.
    pub(super) placement: bool,
}

impl Task {
    pub(super) fn suspect_all_of(&mut self, bookie: &BookieId) {
        let (bookie, first) = (bookie.clone(), EntryId::FIRST);
        self.suspects.push(Shortfall { bookie, first, last: UNBOUNDED });
    }

    pub(super) fn suspects_all_of(&self, bookie: &BookieId) -> bool {
        self.covers(&Shortfall { bookie: bookie.clone(), first: EntryId::FIRST, last: UNBOUNDED })
    }

    pub(super) fn covers(&self, other: &Shortfall) -> bool {
        self.suspects.iter().any(|known| {
            known.bookie == other.bookie && known.first <= other.first && other.last <= known.last
        })
    }

    /// The smallest range that holds all suspect entries of `bookie` within `range`.
    fn suspect_range(&self, bookie: &BookieId, (first, last): Range) -> Option<Range> {
        let own = self.suspects.iter().filter(|suspect| suspect.bookie == *bookie);
        own.map(|suspect| (suspect.first.max(first), suspect.last.min(last)))
            .filter(|(first, last)| first <= last)
            .reduce(|one, other| (one.0.min(other.0), one.1.max(other.1)))
    }
}

/// Gives `target` the entries that belong to one slot of one fragment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Job {
    /// The fragment's first entry.
    pub(super) fragment: EntryId,
    end: FragmentEnd,
    pub(super) members: Vec<BookieId>,
    pub(super) slot: Slot,
    /// The slot's own bookie, or its replacement.
    pub(super) target: RegisteredBookie,
    /// `None` if the fragment is empty.
    pub(super) range: Option<Range>,
    /// The other slots whose bookies are registered. They are read first.
    pub(super) live: SlotSet,
    /// Set if the range extends above the LAC. The writer may have acknowledged those entries.
    pub(super) open: Option<OpenEnd>,
}

/// What decides whether an entry above the LAC of an open ledger exists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct OpenEnd {
    pub(super) confirmed: Option<EntryId>,
    /// By slot, the instance whose NoSuchEntry counts.
    pub(super) trusted: Vec<Option<Instance>>,
}

impl Job {
    pub(super) fn member(&self) -> &BookieId {
        &self.members[self.slot.index()]
    }

    pub(super) fn is_in_place(&self) -> bool {
        *self.member() == self.target.id
    }

    pub(super) fn narrowed(&self, entry: EntryId) -> Self {
        self.part((entry, entry))
    }

    pub(super) fn part(&self, range: Range) -> Self {
        Self { range: Some(range), ..self.clone() }
    }
}

/// What to do about one ledger.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Plan {
    pub(super) jobs: Vec<Job>,
    /// The ledger has to be closed because of each of these members of the ensemble at this key.
    pub(super) fence: Vec<(EntryId, BookieId)>,
    /// The first problem that the jobs leave.
    pub(super) blocked: Option<Blocker>,
}

/// The registered bookies and their racks at one moment.
pub(super) struct Bookies {
    pub(super) registered: Arc<[RegisteredBookie]>,
    pub(super) placement: Placement,
}

/// A ledger and the bookies, as a repair or an audit sees them.
#[derive(Clone, Copy)]
pub(super) struct Ledger<'a> {
    pub(super) id: LedgerId,
    pub(super) metadata: &'a LedgerMetadata,
    pub(super) bookies: &'a Bookies,
}

impl<'a> Ledger<'a> {
    /// Every bookie that an ensemble names.
    pub(super) fn members(self) -> BTreeSet<&'a BookieId> {
        self.metadata.ensembles().values().flatten().collect()
    }

    pub(super) fn registered(self, bookie: &BookieId) -> Option<&'a RegisteredBookie> {
        self.bookies.registered.iter().find(|found| found.id == *bookie)
    }

    fn is_wiped(self, bookie: &RegisteredBookie) -> bool {
        self.metadata.instance_of(&bookie.id).is_some_and(|recorded| recorded != bookie.instance)
    }

    /// Whether a bookie is unregistered or was wiped. A read-only bookie is not lost.
    pub(super) fn is_lost(self, bookie: &BookieId) -> bool {
        self.registered(bookie).is_none_or(|found| self.is_wiped(found))
    }

    /// The registered members that may have been wiped, although the metadata does not show it.
    pub(super) fn newer(self, trust: &Trust) -> Vec<&'a BookieId> {
        let registered = self.members().into_iter().filter_map(|bookie| self.registered(bookie));
        let newer =
            registered.filter(|it| trust.is_newer(self.metadata, &it.id, Some(it.instance)));
        newer.map(|bookie| &bookie.id).collect()
    }

    /// The registered members of the last ensemble that may have lost acknowledged entries.
    pub(super) fn doubted(self, trust: &Trust) -> BTreeSet<BookieId> {
        let registered =
            self.metadata.last_ensemble().1.iter().filter_map(|id| self.registered(id));
        let doubted =
            registered.filter(|it| trust.doubts(self.metadata, &it.id, Some(it.instance)));
        doubted.map(|bookie| bookie.id.clone()).collect()
    }

    /// A lost bookie that may have held the only replica of an entry.
    pub(super) fn lost_single_replica(self) -> Option<&'a BookieId> {
        let sizes = self.metadata.sizes();
        if sizes.write() > 1 {
            return None;
        }
        fragments(self.metadata).find_map(|fragment| {
            let last = match fragment.end {
                FragmentEnd::Through(last) => last,
                FragmentEnd::Empty => return None,
                FragmentEnd::Unknown => UNBOUNDED,
            };
            let entries = (fragment.first.get()..=last.get()).take(sizes.ensemble());
            let slots = entries.flat_map(|entry| sizes.write_set(EntryId(entry)));
            slots.map(|slot| &fragment.members[slot.index()]).find(|bookie| self.is_lost(bookie))
        })
    }

    /// Whether the plan for `task` needs the LAC that the bookies report.
    pub(super) fn needs_lac(self, task: &Task) -> bool {
        let (key, members) = self.metadata.last_ensemble();
        let is_suspect = |bookie| task.suspect_range(bookie, (key, UNBOUNDED)).is_some();
        self.metadata.state() == LedgerState::Open
            && members.iter().any(is_suspect)
            && !members.iter().any(|bookie| self.must_leave(task, bookie))
    }

    /// The blocker that the metadata reveals without a request to any bookie.
    pub(super) fn foreseeable_blocker(self, task: &Task) -> Option<Blocker> {
        match self.lost_single_replica() {
            Some(bookie) => Some(Blocker::SingleReplica { bookie: bookie.clone() }),
            None => self.plan(task, None).blocked,
        }
    }

    /// Plans the repair. `stored_lac` is the LAC that the bookies report, if they were asked.
    pub(super) fn plan(self, task: &Task, stored_lac: Option<EntryId>) -> Plan {
        // A writer starts an ensemble at its LAC + 1, so the metadata can prove more than bookies do.
        let lac = stored_lac.max(self.metadata.lac_floor());
        let (last_key, _) = self.metadata.last_ensemble();
        let mut plan = Plan::default();
        for fragment in fragments(self.metadata) {
            if is_closed(self.metadata.state(), fragment.first, last_key, lac) {
                self.plan_closed(task, fragment, &mut plan);
            } else {
                self.plan_open(task, fragment, lac, &mut plan);
            }
        }
        plan
    }

    /// Whether every ensemble follows the placement policy.
    pub(super) fn adheres(self) -> bool {
        let mut ensembles = self.metadata.ensembles().values();
        ensembles.all(|members| self.bookies.placement.adheres(self.metadata.sizes(), members))
    }

    fn plan_closed(self, task: &Task, fragment: Fragment<'_>, plan: &mut Plan) {
        let whole = match fragment.end {
            FragmentEnd::Through(last) => Some((fragment.first, last)),
            FragmentEnd::Empty | FragmentEnd::Unknown => None,
        };
        let mut ensemble = fragment.members.to_vec();
        for (slot, member) in self.metadata.sizes().slots().zip(fragment.members) {
            let suspect = whole.and_then(|whole| task.suspect_range(member, whole));
            let (target, range) = match self.registered(member) {
                Some(own) if !self.must_leave(task, member) => match suspect {
                    None => continue,
                    Some(_) if task.failed.contains(member) => {
                        (self.replacement(task, &ensemble, slot), whole)
                    }
                    Some(_) => (Some(own.clone()), suspect),
                },
                Some(own) if self.is_eligible(task, own) => (Some(own.clone()), whole),
                _ => (self.replacement(task, &ensemble, slot), whole),
            };
            if let Some(target) = target {
                ensemble[slot.index()] = target.id.clone();
                plan.jobs.push(self.job(fragment, slot, target, range));
            } else {
                plan.blocked.get_or_insert_with(|| self.no_spare(member));
            }
        }
        if !task.placement {
            return;
        }
        let (placement, sizes) = (&self.bookies.placement, self.metadata.sizes());
        let mut spares = self.spares(task, fragment.members, Slot::FIRST);
        loop {
            spares.retain(|spare| !ensemble.contains(&spare.id));
            let improved = placement.improvement(sizes, &ensemble, spares.iter().copied());
            let Some((index, target)) = improved else { break };
            ensemble[index] = target.id.clone();
            plan.jobs.retain(|job| (job.fragment, job.slot.index()) != (fragment.first, index));
            plan.jobs.push(self.job(fragment, Slot::new(index), target.clone(), whole));
        }
        // Without racks, the marker stays for a worker that knows them.
        if !placement.has_racks() || !placement.adheres(sizes, &ensemble) {
            plan.blocked.get_or_insert(Blocker::Placement);
        }
    }

    fn plan_open(self, task: &Task, fragment: Fragment<'_>, lac: Option<EntryId>, plan: &mut Plan) {
        let in_recovery = self.metadata.state() == LedgerState::InRecovery;
        for (slot, member) in self.metadata.sizes().slots().zip(fragment.members) {
            let suspect = task.suspect_range(member, (fragment.first, UNBOUNDED));
            let own = self.registered(member);
            if self.must_leave(task, member) || (in_recovery && suspect.is_some()) {
                // Fencing a writer is useless if nothing can be copied afterwards.
                let is_target = |bookie: &RegisteredBookie| {
                    accepts_writes(task, bookie)
                        && (bookie.id == *member || !fragment.members.contains(&bookie.id))
                };
                if self.admitted().into_iter().chain(own).any(is_target) {
                    plan.fence.push((fragment.first, member.clone()));
                } else {
                    plan.blocked.get_or_insert_with(|| self.no_spare(member));
                }
            } else if let (Some((first, last)), Some(own)) = (suspect, own) {
                let failed = task.failed.contains(member);
                if !failed && self.metadata.instance_of(member).is_none() {
                    let job =
                        self.job(fragment, slot, own.clone(), Some((fragment.first, UNBOUNDED)));
                    plan.jobs.push(Job { open: Some(self.open_end(task, lac)), ..job });
                } else if let Some(lac) = lac.filter(|lac| *lac >= first && !failed) {
                    let range = Some((first, last.min(lac)));
                    plan.jobs.push(self.job(fragment, slot, own.clone(), range));
                }
                let is_unconfirmed = |suspect: &Shortfall| {
                    suspect.bookie == *member
                        && suspect.last != UNBOUNDED
                        && Some(suspect.last) > lac
                };
                if failed || task.suspects.iter().any(is_unconfirmed) {
                    plan.blocked.get_or_insert(Blocker::StillOpen);
                }
            }
        }
    }

    fn open_end(self, task: &Task, confirmed: Option<EntryId>) -> OpenEnd {
        let trusted = self.metadata.last_ensemble().1.iter().map(|member| {
            let is_trusted = !self.is_lost(member) && !task.doubted.contains(member);
            self.registered(member).filter(|_| is_trusted).map(|bookie| bookie.instance)
        });
        OpenEnd { confirmed, trusted: trusted.collect() }
    }

    /// The bookies that the ledger's isolation groups allow.
    fn admitted(self) -> Vec<&'a RegisteredBookie> {
        self.bookies.placement.admitted(self.metadata, &self.bookies.registered)
    }

    fn no_spare(self, bookie: &BookieId) -> Blocker {
        match self.admitted().len() < self.bookies.registered.len() {
            true => Blocker::NoSpareInGroup { bookie: bookie.clone() },
            false => Blocker::NoSpareBookie { bookie: bookie.clone() },
        }
    }

    fn must_leave(self, task: &Task, bookie: &BookieId) -> bool {
        self.is_lost(bookie) || task.evacuate.as_ref() == Some(bookie)
    }

    /// A wiped bookie has forgotten its fence, so it can rejoin only a closed ledger.
    fn is_eligible(self, task: &Task, bookie: &RegisteredBookie) -> bool {
        let closed = matches!(self.metadata.state(), LedgerState::Closed(_));
        accepts_writes(task, bookie) && (closed || !self.is_wiped(bookie))
    }

    fn replacement(
        self,
        task: &Task,
        ensemble: &[BookieId],
        slot: Slot,
    ) -> Option<RegisteredBookie> {
        let (sizes, spares) = (self.metadata.sizes(), self.spares(task, ensemble, slot));
        self.bookies.placement.replacement(sizes, ensemble, slot.index(), spares).cloned()
    }

    /// The order is random per ledger and slot but the same in every attempt, so that a retry does
    /// not fill yet another bookie.
    fn spares(self, task: &Task, ensemble: &[BookieId], slot: Slot) -> Vec<&'a RegisteredBookie> {
        let others = self.admitted().into_iter().filter(|bookie| !ensemble.contains(&bookie.id));
        let mut spares: Vec<_> = others.filter(|bookie| self.is_eligible(task, bookie)).collect();
        spares.sort_unstable();
        Rng::with_seed(self.id.get().wrapping_mul(64) + slot.index() as u64).shuffle(&mut spares);
        spares
    }

    fn job(
        self,
        fragment: Fragment<'_>,
        slot: Slot,
        target: RegisteredBookie,
        range: Option<Range>,
    ) -> Job {
        let Fragment { first, end, members } = fragment;
        let is_live = |other: &Slot| *other != slot && !self.is_lost(&members[other.index()]);
        let live = self.metadata.sizes().slots().filter(is_live).collect();
        let (members, open) = (members.to_vec(), None);
        Job { fragment: first, end, members, slot, target, range, live, open }
    }

    /// Whether the job's slot names its target, and the target is still the instance it filled.
    pub(super) fn has(self, job: &Job) -> bool {
        self.metadata.ensemble_of(job.fragment)[job.slot.index()] == job.target.id
            && self
                .registered(&job.target.id)
                .is_some_and(|now| now.instance == job.target.instance)
    }

    /// Whether the job's slot names its target, and the target was wiped after the job began.
    pub(super) fn names_wiped_target(self, job: &Job) -> bool {
        self.metadata.ensemble_of(job.fragment)[job.slot.index()] == job.target.id
            && (self.registered(&job.target.id))
                .is_some_and(|now| now.instance != job.target.instance)
    }

    /// The metadata after the finished jobs, which may have been planned on an older version. A
    /// job is dropped if its slot has changed, or if its target has been lost since.
    pub(super) fn commit(self, finished: &[Job]) -> LedgerMetadata {
        let mut next = self.metadata.clone();
        let mut filled = BTreeSet::new();
        for job in finished {
            let target = &job.target;
            let Some(fragment) = fragments(&next).find(|found| found.first == job.fragment) else {
                continue;
            };
            let member = &fragment.members[job.slot.index()];
            let now = self.registered(&target.id).map(|found| found.instance);
            if fragment.end != job.end || now != Some(target.instance) {
                continue;
            }
            if *member != target.id {
                if member != job.member() || fragment.members.contains(&target.id) {
                    continue;
                }
                // Ledgers of other clients record no instances, and get none.
                let instance =
                    next.instance_of(member).filter(|_| !next.has_unrecorded(&target.id));
                let instance = instance.map(|_| (target.id.clone(), target.instance));
                next =
                    next.with_member(job.fragment, job.slot, &target.id).with_instances(instance);
            }
            filled.insert((job.fragment, job.slot));
        }
        // A wiped bookie counts again once it holds everything that the ledger expects of it.
        for target in finished.iter().map(|job| &job.target) {
            let is_refilled = fragments(&next).all(|fragment| {
                let slots = next.sizes().slots().zip(fragment.members);
                let mut own = slots.filter(|(_, member)| **member == target.id);
                own.all(|(slot, _)| filled.contains(&(fragment.first, slot)))
            });
            if is_refilled && self.is_wiped(target) {
                next = next.with_new_instance(&target.id, target.instance);
            }
        }
        next
    }
}

fn accepts_writes(task: &Task, bookie: &RegisteredBookie) -> bool {
    bookie.mode == Mode::Writable
        && !task.failed.contains(&bookie.id)
        && task.evacuate.as_ref() != Some(&bookie.id)
}
