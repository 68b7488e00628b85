//! Counts the entries of a source subscription's backlog that a consumer at the remote would not get.
//!
//! It does not ask why. The remote may have trimmed or lost the copy, the replication may have
//! started later, or the entry may not have been meant for the remote.
//!
//! A backlog that the unacknowledged copies cover costs no request. Any other entry is read at the
//! source, which withholds markers. It is then looked for among the remote's other messages.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};

use georepl_cursor::{Place, Position};

use super::machine::{Machine, Scanned, Side};
use super::origin::TopicStart;
use super::subscriptions::Positions;
use super::topic::Topic;
use crate::message::Facts;
use crate::pulsar::PulsarError;
use crate::pulsar::client::ledgers::Ledgers;
use crate::verify::{ContentIndex, Digest, ENTRIES_MAX, Search};

/// The result for one subscription.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Audit {
    /// Nothing is missing between these places of the source.
    complete: Range<Place>,
    pub(super) missing: u64,
    pub(super) first: Option<Position>,
    /// The remote still has the message of `first`, and its subscription has acknowledged that.
    pub(super) is_acked: bool,
    /// In two-way replication, the place after the last echo whose original the remote has acknowledged.
    pub(super) ahead: Option<Place>,
    /// The same for the originals before the remote's mark-delete position.
    pub(super) ahead_in_order: Option<Place>,
    /// The entries that the latest run has found by content.
    pub(super) matched: u64,
}

/// The two topics, and their cluster names.
pub(super) struct Sides<'a> {
    pub(super) source: &'a Topic,
    pub(super) remote: &'a Topic,
    pub(super) sender: &'a str,
    pub(super) remote_name: &'a str,
    pub(super) ledgers: &'a Ledgers,
    /// An open transaction hides the remote's last entries.
    pub(super) is_partial: bool,
    pub(super) is_two_way: bool,
}

struct Subject<'a> {
    machine: &'a Machine,
    uncovered: Vec<Range<Place>>,
    audit: Audit,
    /// The content of the first missing entry. Its copy may name another position, or none.
    digest: Option<Digest>,
}

impl Subject<'_> {
    fn has_consumed_original(&self, echo: Scanned) -> bool {
        echo.origin.is_some_and(|original| self.machine.acked().contains(original))
    }

    fn needs(&self, entry: Position) -> bool {
        let at = Place::before(entry);
        let range = self.uncovered.get(self.uncovered.partition_point(|range| range.end <= at));
        range.is_some_and(|range| range.contains(&at))
    }
}

/// Updates `audits`. It reads again only what follows the part that was complete.
pub(super) async fn run(
    sides: Sides<'_>,
    positions: &Positions,
    machines: &BTreeMap<String, Machine>,
    audits: &mut BTreeMap<String, Audit>,
) -> Result<(), PulsarError> {
    let (mut subjects, history_end) = (BTreeMap::new(), positions.history_end());
    for (name, machine) in machines {
        let Some(acked) = positions.acked.get(name) else { continue };
        let start = first_to_compare(machine, acked.mark_delete);
        let earlier = audits.get(name).map(|it| &it.complete).filter(|it| it.start <= start);
        let from = earlier.map_or(start, |earlier| earlier.end.max(start));
        let is_paused = sides.is_partial || machine.scan_from(Side::Remote).is_none();
        let scanned = machine.deliverable().map(|range| range.end).max().filter(|_| is_paused);
        let scanned = if sides.is_partial { scanned.or(Some(from)) } else { scanned };
        let to = scanned.map_or(positions.replicated, |it| it.min(positions.replicated)).max(from);
        let covered =
            machine.deliverable().chain(machine.passed()).chain(acked.ranges.iter().cloned());
        let uncovered = uncovered(from..to, covered, (history_end, &positions.ledgers));
        let still_ahead = |place: Option<Place>| place.filter(|place| *place > acked.mark_delete);
        let previous = audits.get(name);
        let audit = Audit {
            complete: start..to,
            missing: 0,
            first: None,
            is_acked: false,
            ahead: still_ahead(previous.and_then(|audit| audit.ahead)),
            ahead_in_order: still_ahead(previous.and_then(|audit| audit.ahead_in_order)),
            matched: 0,
        };
        subjects.insert(name, Subject { machine, uncovered, audit, digest: None });
    }
    let ranges = || subjects.values().flat_map(|it| &it.uncovered);
    if let Some(span) = ranges().map(|it| it.start).min().zip(ranges().map(|it| it.end).max()) {
        search(&sides, span, positions, &mut Vec::from_iter(subjects.values_mut())).await?;
    }
    let is_unexplained = |audit: &Audit| audit.missing > 0 && !audit.is_acked;
    for subject in subjects.values_mut().filter(|subject| is_unexplained(&subject.audit)) {
        let Subject { machine, audit, digest, .. } = subject;
        let visit = |copy: Scanned, facts: &Facts<'_>| {
            audit.is_acked =
                copy.origin == audit.first || digest.is_some_and(|it| it == Digest::of(facts));
            if copy.origin < audit.first && !audit.is_acked {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        };
        let acked = (sides.ledgers.start(), machine.acked().mark_delete);
        if sides.ledgers.count(acked.0, acked.1) > 0 {
            Box::pin(sides.remote.scan(acked, (sides.sender, positions.start), visit)).await?;
        }
    }
    let finish = |(name, Subject { mut audit, .. }): (&String, _)| {
        audit.first.take_if(|_| audit.missing == 0);
        audit.complete.end = audit.first.map_or(audit.complete.end, Place::before);
        (name.clone(), audit)
    };
    *audits = subjects.into_iter().map(finish).collect();
    Ok(())
}

/// `Synced::ahead` reports what the remote has acknowledged. Its ack holes are compared, because a return accepts that report.
fn first_to_compare(machine: &Machine, consumed: Place) -> Place {
    let Some(ahead) = machine.ahead_of(consumed) else { return consumed };
    machine.deliverable().map(|range| range.start).fold(ahead, Place::min).max(consumed)
}

async fn search(
    Sides { source, remote, remote_name, ledgers, is_two_way, .. }: &Sides<'_>,
    (from, to): (Place, Place),
    positions: &Positions,
    subjects: &mut [&mut Subject<'_>],
) -> Result<(), PulsarError> {
    let has_others = subjects.iter().any(|it| it.machine.has_local_messages());
    let mut sought = ContentIndex::new(ENTRIES_MAX);
    let history_end = positions.history_end();
    let mut visited = from.max(history_end);
    let mut at_source = |entry: Scanned, facts: &Facts<'_>| {
        visited = visited.max(Place::after(entry.at));
        let mut is_missing = false;
        for it in subjects.iter_mut() {
            if !it.needs(entry.at) || it.machine.delivers_original(entry, ledgers) {
                continue;
            }
            if *is_two_way && it.has_consumed_original(entry) {
                let end = Some(Place::after(entry.at));
                it.audit.ahead = it.audit.ahead.max(end);
                if entry.origin.map(Place::after) <= Some(it.machine.acked().mark_delete) {
                    it.audit.ahead_in_order = it.audit.ahead_in_order.max(end);
                }
            } else {
                (it.audit.missing, is_missing) = (it.audit.missing + 1, true);
                if *it.audit.first.get_or_insert(entry.at) == entry.at {
                    it.digest = Some(Digest::of(facts));
                    it.audit.is_acked = it.has_consumed_original(entry)
                        && entry
                            .origin
                            .is_some_and(|at| ledgers.next(Place::before(at)) == Some(at));
                }
            }
        }
        if is_missing && has_others {
            // An entry that does not fit stays missing.
            let _ = sought.insert(Digest::of(facts), entry);
        }
        ControlFlow::Continue(())
    };
    let parts = [(true, (from, to.min(history_end))), (false, (from.max(history_end), to))];
    for (is_history, span) in parts.into_iter().filter(|(_, (from, to))| from < to) {
        let other = (*remote_name, TopicStart::default());
        Box::pin(source.read(is_history, span, other, &mut at_source)).await?;
    }
    if let Some(hidden) = Box::pin(source.hidden(&positions.ledgers, (visited, to))).await? {
        for Subject { uncovered, audit, .. } in subjects.iter_mut() {
            for range in uncovered.iter().filter(|it| it.end > Place::before(hidden)) {
                let start = range.start.max(Place::before(hidden));
                audit.missing += positions.ledgers.count(start, range.end);
                audit.first = audit.first.or_else(|| positions.ledgers.next(start));
            }
        }
    }
    let from = subjects.iter().map(|it| it.machine.acked().mark_delete).min();
    let Some(from) = from.filter(|_| !sought.is_empty()) else { return Ok(()) };
    // A third cluster or an old broker's replicator may have sent the same message.
    let at_remote = |copy: Scanned, facts: &Facts<'_>| {
        let Search::Found(entry) = sought.take(&Digest::of(facts)) else {
            return ControlFlow::Continue(());
        };
        for it in subjects.iter_mut().filter(|it| it.needs(entry.at)) {
            let is_ahead = *is_two_way && it.has_consumed_original(entry);
            let was_counted = !is_ahead && !it.machine.delivers_original(entry, ledgers);
            if was_counted && !it.machine.acked().contains(copy.at) {
                it.audit.missing -= 1;
                it.audit.matched += 1;
            }
        }
        if sought.is_empty() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    };
    Box::pin(remote.scan((from, ledgers.end()), ("", TopicStart::default()), at_remote)).await
}

/// The parts of `wanted` that may have entries and that no range covers, in order.
fn uncovered(
    wanted: Range<Place>,
    covered: impl Iterator<Item = Range<Place>>,
    (history_end, ledgers): (Place, &Ledgers),
) -> Vec<Range<Place>> {
    let mut covered: Vec<_> = covered.chain([wanted.end..wanted.end]).collect();
    covered.sort_by_key(|range| range.start);
    let (mut from, mut parts) = (wanted.start, Vec::new());
    for range in covered {
        let to = range.start.min(wanted.end);
        if from < to.min(history_end) || ledgers.next(from).is_some_and(|it| Place::before(it) < to)
        {
            parts.push(from..to);
        }
        from = from.max(range.end);
    }
    parts
}

#[cfg(test)]
mod tests {
    use georepl_storage::{EntryId, LedgerId};

    use super::super::machine::Acked;
    use super::*;

    #[test]
    fn remote_that_is_ahead_is_compared_from_its_first_ack_hole() {
        let at = |ledger, entries| Place { ledger: LedgerId(ledger), entries };
        let entry = |ledger, id| Position::new(LedgerId(ledger), EntryId(id));
        for ranges in [vec![at(8, 3)..at(8, 4)], Vec::new()] {
            let mut machine = Machine::new(Acked::new(at(8, 2), ranges), None, usize::MAX);
            // The remote lacks the source's entry 3.
            for (copy, original) in [(1, 1), (2, 2), (3, 4)] {
                let origin = Some(entry(3, original));
                let copy = Scanned { at: entry(8, copy), origin, publish_time_ms: 1 };
                machine.on_entry(Side::Remote, copy, &Ledgers::new(vec![at(8, 4)]));
            }
            assert_eq!(first_to_compare(&machine, at(3, 0)), at(3, 2));
        }
    }

    #[test]
    fn ranges_without_a_copy_are_found_in_any_order_and_across_ledgers() {
        let at = |ledger, entries| Place { ledger: LedgerId(ledger), entries };
        let ledgers = Ledgers::new(vec![at(3, 10), at(7, 10)]);
        let parts = |covered: &[Range<Place>]| {
            uncovered(at(3, 2)..at(7, 8), covered.iter().cloned(), (at(0, 0), &ledgers))
        };
        assert_eq!(parts(&[at(7, 0)..at(7, 9), at(3, 0)..at(3, 10)]), []);
        assert_eq!(
            parts(&[
                at(7, 9)..at(7, 10),
                at(3, 4)..at(3, 9),
                at(3, 5)..at(3, 6),
                at(7, 0)..at(7, 6)
            ]),
            [at(3, 2)..at(3, 4), at(3, 9)..at(7, 0), at(7, 6)..at(7, 8)]
        );
    }
}
