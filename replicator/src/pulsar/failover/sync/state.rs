//! What a sync knows of the remote's subscriptions, from one round to the next. It does no I/O.
//!
//! A remote that was restored from a snapshot gives the positions of its lost copies to other messages. A sync that kept
//! its knowledge of those copies would acknowledge messages that no consumer has had.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use georepl_cursor::{Place, Position};
use tokio::time::Instant;

use super::super::audit::Audit;
use super::super::custody::{Custody, Subject};
use super::super::machine::{Acked, Machine};
use super::super::origin::TopicStart;
use super::super::place_text::End;
use super::super::remote_view::RemoteView;
use super::super::report::Synced;
use super::super::runs::entries_in;
use super::super::scans::{Census, Findings, Others};
use super::super::subscriptions::Positions;
use crate::pulsar::client::ledgers::ORIGIN;

/// One partition's state.
#[derive(Default)]
#[cfg_attr(test, derive(Clone))]
pub(super) struct State {
    /// By subscription.
    pub(super) machines: BTreeMap<String, Machine>,
    pub(super) audits: BTreeMap<String, Audit>,
    /// The audits get at most a tenth of the time.
    pub(super) next_audit: Option<Instant>,
    pub(super) found: Findings,
    /// The first entry that an open transaction at the remote has kept from the last scan.
    pub(super) hidden: Option<Position>,
    /// The remote's end when everything was first examined. All copies are before it.
    pub(super) copied_end: Option<Place>,
    /// When the remote's topic was created, in Unix milliseconds.
    pub(super) created_ms: Option<u64>,
    /// The remote's topic when it was last read.
    pub(super) latest: Option<RemoteView>,
    /// A cursor is new or has moved back since the last scan, as that of a rebuilt cluster would.
    pub(super) doubts_copies: bool,
    /// The last round had an advance to carry, so the next one probably has one too.
    pub(super) has_advanced: bool,
    /// The source's cursors, as of the last round that has found no reset.
    pub(super) source_cursors: BTreeMap<String, Acked>,
    /// For the subscriptions with more individual acknowledgements than the remote stores.
    pub(super) overflows: BTreeMap<String, Overflow>,
    /// Whether each of the subscriptions that only the remote has is an application's, and has no consumer.
    pub(super) is_abandoned: BTreeMap<String, bool>,
    /// The subscriptions to which a cut-over's rounds have sent acknowledgements, whatever the response was.
    pub(super) acknowledged: BTreeSet<String>,
}

#[cfg_attr(test, derive(Clone))]
pub(super) struct Overflow {
    /// How many of the first ranges the remote stores.
    pub(super) storable: usize,
    /// The broker setting, and its remedy.
    pub(super) cause: String,
}

/// Why the scans have to start again.
#[derive(Clone, Copy, Debug)]
pub(super) enum Invalidation {
    /// The remote's topic was deleted and created again.
    Recreated,
    /// The remote has lost entries, or has reused a position.
    LostEntries,
    /// A cut-over has not read the topics since they were compacted up to these places, of the source and of the remote.
    Compacted((Place, Place)),
}

impl State {
    pub(super) fn invalidate(&mut self, cause: Invalidation) {
        self.machines.clear();
        match cause {
            Invalidation::Recreated => self.found = Findings::default(),
            Invalidation::LostEntries => self.found.others = Others::default(),
            Invalidation::Compacted(horizons) => self.found.census = Some(Census::new(horizons)),
        }
    }

    /// The source's topic, for finding its copies at the remote.
    pub(super) fn start_at_remote(&self, positions: &Positions) -> TopicStart {
        let lost_end = self.latest.as_ref().and_then(|view| view.arrival.as_ref()?.lost_end);
        positions.start.at_remote(self.created_ms.unwrap_or(0), lost_end.map(End::place))
    }

    /// Returns whether the remote's cursor has moved back. `synced` is where an earlier round has ended.
    pub(super) fn on_cursor(
        &mut self,
        name: &str,
        cursor: Acked,
        positions: &Positions,
        synced: Option<Place>,
        runs_max: usize,
    ) -> bool {
        let is_new = !self.machines.contains_key(name);
        // After a reset, the backlog starts before that place.
        let synced =
            synced.min(positions.acked.get(name).map(|acked| acked.mark_delete).or(synced));
        let machine = self
            .machines
            .entry(name.into())
            .or_insert_with(|| Machine::new(cursor.clone(), synced, runs_max));
        machine.on_individual(positions.individual_acks(name).to_vec(), Vec::new());
        let has_moved_back = !is_new && machine.on_cursor(cursor);
        if is_new || has_moved_back {
            self.doubts_copies |= self.found.last_copy.is_some();
            self.audits.remove(name);
        }
        self.next_audit.take_if(|_| is_new);
        has_moved_back
    }

    /// Tells the machines what a switch in the other direction has handed over.
    pub(super) fn take_back(
        &mut self,
        positions: &Positions,
        remote_name: &str,
        remote_topic: &str,
        back: &Custody,
    ) {
        let (others, Some(arrival)) = (&self.found.others, positions.arrivals.get(remote_name))
        else {
            return;
        };
        let is_possible = !others.has_unplaced_echo
            && arrival.is_from(remote_topic, self.created_ms.unwrap_or(0));
        for (name, machine) in &mut self.machines {
            // A replication must not drop the backlog of a subscription that still lives at the remote.
            let has_left = self.found.census.is_some()
                || back
                    .moved(Subject::Producers)
                    .or_else(|| back.moved(Subject::Subscription(name)))
                    .is_some();
            let end = if is_possible && has_left { arrival.handed_over(name) } else { ORIGIN };
            machine.on_handed_over(others.replicable.before(end), arrival.copies_end.place());
        }
    }

    /// Whether the source's subscription has lost acknowledgements that a sync may have carried.
    pub(super) fn has_moved_back(
        &self,
        name: &str,
        positions: &Positions,
        result: &Synced,
    ) -> bool {
        let Some(now) = positions.acked.get(name).filter(|_| self.machines.contains_key(name))
        else {
            return false;
        };
        let carried = result.through.max(result.watch.unconfirmed()).unwrap_or(ORIGIN);
        let earlier_ranges =
            self.source_cursors.get(name).into_iter().flat_map(|then| &then.ranges);
        let has_open_entry = |range: Range<Place>| {
            let open = now.skip(range.start);
            open < range.end && positions.ledgers.count(open, range.end) > 0
        };
        earlier_ranges.cloned().chain([now.mark_delete..carried]).any(has_open_entry)
    }

    /// The time of the failover from the remote, if the acknowledgements that its cursor had by then are finished work.
    ///
    /// A reset cancels that work. A broker stores a reset together with the earlier individual acknowledgements, until the
    /// next acknowledgement. A crash restores the earlier ones, although the source is replaying their messages. Individual
    /// acknowledgements therefore count only with a sign of a later acknowledgement.
    pub(super) fn finished_work_ms(
        &self,
        name: &str,
        positions: &Positions,
        back: &Custody,
    ) -> Option<u64> {
        let here = &positions.acked[name];
        let moved = back.moved(Subject::Subscription(name))?;
        let (failover_ms, acked_since) = moved.since_failover(here, &positions.ledgers)?;
        let has_no_holes = self.machines.get(name)?.acked().ranges.is_empty();
        let has_advanced =
            self.audits.get(name).is_some_and(|audit| audit.ahead_in_order.is_some());
        let has_synced_holes = acked_since == 0 && !here.ranges.is_empty();
        (acked_since >= 0 && (has_no_holes || has_advanced || has_synced_holes))
            .then_some(failover_ms)
    }

    /// The acknowledgements of chunks are always carried, because Pulsar's Shared dispatcher stops
    /// at a chunk whose first chunk is acknowledged.
    pub(super) fn choose_carried(&mut self, positions: &Positions, carries_individual: bool) {
        let chunks = &mut self.found.chunks;
        let consumed = positions.mark_deletes.values().min();
        chunks.retain(|chunk| consumed.is_some_and(|end| Place::after(*chunk) > *end));
        for (name, machine) in &mut self.machines {
            let Some(acked) = positions.acked.get(name) else { continue };
            let later = chunks.iter().filter(|chunk| Place::before(**chunk) >= acked.mark_delete);
            let consumed = later.filter(|chunk| acked.contains(**chunk));
            let storable =
                self.overflows.get(name).map_or(usize::MAX, |overflow| overflow.storable);
            let carried = match carries_individual {
                true => acked.ranges.iter().take(storable).cloned().collect(),
                false => {
                    consumed.map(|chunk| Place::before(*chunk)..Place::after(*chunk)).collect()
                }
            };
            machine.on_individual(acked.ranges.clone(), carried);
        }
    }

    /// The end of the compacted history, if a subscription is before it and both clusters have it only
    /// in their compacted ledgers. A cut-over compares those.
    pub(super) fn shared_history(&self, name: &str, positions: &Positions) -> Option<Place> {
        let (machine, end) = (self.machines.get(name)?, positions.history_end());
        let is_shared = positions.mark_deletes[name] == ORIGIN
            && positions.skipped.is_none()
            && positions.replicated >= end
            && self.latest.as_ref()?.replays_to(machine)
            && machine.deliverable().all(|run| run.start >= end);
        is_shared.then_some(end)
    }

    /// For a subscription that needs no further acknowledgement. `earlier` is the previous sync's result.
    pub(super) fn result(&self, name: &str, consumed: Place, earlier: &Synced) -> Synced {
        let machine = &self.machines[name];
        let through = match self.hidden {
            _ if earlier.watch.hold.is_some() => earlier.through.unwrap_or(ORIGIN).min(consumed),
            Some(_) => self.found.last_copy.max(earlier.through).unwrap_or(ORIGIN).min(consumed),
            None => consumed,
        };
        let mut result = Synced { watch: earlier.watch.clone(), ..Synced::through(through) };
        result.watch.on_synced();
        result.ahead = machine.ahead_of(consumed);
        result.carried = machine.count_carried(through);
        let unmatched = Vec::from_iter(self.found.unmatched.ranges());
        result.unmatched = entries_in(machine.without_echo(&unmatched));
        result
    }
}
