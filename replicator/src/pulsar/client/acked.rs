//! What a subscription has acknowledged.

use std::ops::Range;

use georepl_cursor::{Place, Position};

use super::ledgers::{Ledgers, ORIGIN};

/// A mark-delete position, and the ranges that were acknowledged individually after it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Acked {
    pub(crate) mark_delete: Place,
    pub(crate) ranges: Vec<Range<Place>>,
}

impl Acked {
    /// The ranges must be sorted and must not overlap.
    pub fn new(mark_delete: Place, ranges: Vec<Range<Place>>) -> Self {
        Self { mark_delete, ranges }
    }

    /// The end of the acknowledged entries that directly follow `place`; `place` if there are none.
    pub(crate) fn skip(&self, place: Place) -> Place {
        let mut place = place.max(self.mark_delete);
        for range in &self.ranges[self.ranges.partition_point(|range| range.end <= place)..] {
            if range.start > place {
                break;
            }
            place = range.end;
        }
        place
    }

    /// Divides the `entries` after `start`, in one ledger, into ranges of their indexes. Each comes
    /// with whether it is acknowledged.
    pub(crate) fn divide(&self, start: Place, entries: u64) -> Vec<(Range<u64>, bool)> {
        let index = |place: Place| match place.ledger == start.ledger {
            true => place.entries.saturating_sub(start.entries).min(entries),
            false if place < start => 0,
            false => entries,
        };
        let later = &self.ranges[self.ranges.partition_point(|range| range.end <= start)..];
        let later = later.iter().map(|it| index(it.start)..index(it.end));
        let acked = std::iter::once(0..index(self.mark_delete)).chain(later);
        let (mut parts, mut at) = (Vec::new(), 0);
        for range in acked.take_while(|range| range.start < entries) {
            let (from, to) = (range.start.max(at), range.end.max(at));
            parts.extend([(at..from, false), (from..to, true)]);
            at = to;
        }
        parts.push((at..entries, false));
        parts.retain(|(range, _)| !range.is_empty());
        parts
    }

    /// The parts of a range within one ledger that are not acknowledged.
    pub(crate) fn open_parts(&self, range: Range<Place>) -> Vec<Range<Place>> {
        let start = range.start;
        let at = |index| Place { entries: start.entries + index, ..start };
        let parts = self.divide(start, range.end.entries - start.entries).into_iter();
        parts
            .filter(|(_, is_acked)| !is_acked)
            .map(|(part, _)| at(part.start)..at(part.end))
            .collect()
    }

    pub(crate) fn contains(&self, entry: Position) -> bool {
        self.skip(Place::before(entry)) > Place::before(entry)
    }

    /// The acknowledged entries between two places.
    pub(crate) fn count(&self, ledgers: &Ledgers, from: Place, to: Place) -> u64 {
        let after = self.ranges.iter().map(|it| it.start.max(self.mark_delete)..it.end);
        let ranges = after.chain([ORIGIN..self.mark_delete]);
        ranges.map(|it| ledgers.count(it.start.max(from), it.end.min(to))).sum()
    }

    /// The entries before `end`, less all that are acknowledged. A producer does not change it.
    pub(crate) fn backlog_as_of(&self, ledgers: &Ledgers, end: Place) -> i64 {
        ledgers.count(ORIGIN, end).cast_signed()
            - self.count(ledgers, ORIGIN, ledgers.end()).cast_signed()
    }

    pub(crate) fn includes(&self, other: &Self) -> bool {
        self.mark_delete >= other.mark_delete
            && other.ranges.iter().all(|range| self.skip(range.start) >= range.end)
    }
}
