//! The ledgers that a topic had at one moment, and the places in them.

use georepl_cursor::{Place, Position};
use georepl_storage::{EntryId, LedgerId};

use crate::pulsar::wire::MessageId;

/// The place before every ledger.
pub(crate) const ORIGIN: Place = Place { ledger: LedgerId(0), entries: 0 };

/// A topic's ledgers and their entry counts. Only the last ledger can grow, and Pulsar trims only
/// from the front.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Ledgers(Vec<Place>);

impl Ledgers {
    /// From the end of each ledger, in order.
    pub fn new(ends: Vec<Place>) -> Self {
        Self(ends)
    }

    /// The place before the first retained entry.
    pub fn start(&self) -> Place {
        self.0.first().map_or(ORIGIN, |first| Place { entries: 0, ..*first })
    }

    /// The place after the last entry.
    pub fn end(&self) -> Place {
        self.0.last().copied().unwrap_or(ORIGIN)
    }

    /// The last listed entry.
    pub(crate) fn last(&self) -> Option<Position> {
        self.0.iter().rev().find_map(|end| end.entry_before())
    }

    /// Whether no entry after `place` was trimmed.
    pub fn retains(&self, place: Place) -> bool {
        !self.0.is_empty() && place >= self.start()
    }

    /// Whether `place` is inside a listed ledger, or at its end.
    pub fn has(&self, place: Place) -> bool {
        self.0.iter().any(|end| end.ledger == place.ledger && place <= *end)
    }

    /// Whether the last entry of an `earlier` list is gone, although it was not trimmed.
    pub(crate) fn has_lost_end_of(&self, earlier: &Self) -> bool {
        earlier.last().map(Place::after).is_some_and(|end| self.retains(end) && !self.has(end))
    }

    /// The place after a listed ledger's last entry.
    pub(crate) fn end_of(&self, ledger: LedgerId) -> Option<Place> {
        self.0.binary_search_by_key(&ledger, |end| end.ledger).ok().map(|index| self.0[index])
    }

    /// The first listed entry after `place`.
    pub fn next(&self, place: Place) -> Option<Position> {
        let (ledger, entries) = self.after(place).next()?;
        Some(Position::new(ledger, EntryId(entries.start)))
    }

    /// The number of listed entries between two places. Markers count as entries.
    pub fn count(&self, from: Place, to: Place) -> u64 {
        let after = |place| self.after(place).map(|(_, it)| it.end - it.start).sum::<u64>();
        after(from).saturating_sub(after(to))
    }

    /// The place `count` listed entries after `place`, or the end.
    pub fn advance(&self, place: Place, mut count: u64) -> Place {
        for (ledger, entries) in self.after(place) {
            if count < entries.end - entries.start {
                return Place { ledger, entries: entries.start + count };
            }
            count -= entries.end - entries.start;
        }
        place.max(self.end())
    }

    /// The end of the last ledger with entries before the ledger of `place`.
    pub fn end_before(&self, place: Place) -> Option<Place> {
        self.0.iter().rfind(|end| end.ledger < place.ledger && end.entries > 0).copied()
    }

    fn after(&self, place: Place) -> impl Iterator<Item = (LedgerId, std::ops::Range<u64>)> {
        let later = &self.0[self.0.partition_point(|end| *end <= place)..];
        later.iter().filter(|end| end.entries > 0).map(move |end| {
            let first = if end.ledger == place.ledger { place.entries } else { 0 };
            (end.ledger, first..end.entries)
        })
    }
}

/// The place after a message ID. Entry -1 is the start of its ledger.
pub(crate) fn place_after(id: MessageId) -> Place {
    let (ledger, entries) = (id.ledger_id.try_into(), id.entry_id.saturating_add(1).try_into());
    ledger.map_or(ORIGIN, |id| Place { ledger: LedgerId(id), entries: entries.unwrap_or(0) })
}

/// The inverse of [`place_after`].
pub(crate) fn id_before(Place { ledger, entries }: Place) -> MessageId {
    MessageId { ledger_id: ledger.get().cast_signed(), entry_id: entries.cast_signed() - 1 }
}

pub(crate) fn id_or_earliest(place: Place) -> MessageId {
    if place == ORIGIN { MessageId::NONE } else { id_before(place) }
}

/// The place after a position in Pulsar's notation, such as `3:-1`.
pub(crate) fn parse_place(text: &str) -> Option<Place> {
    let (ledger, entry) = text.split_once(':')?;
    Some(place_after(MessageId { ledger_id: ledger.parse().ok()?, entry_id: entry.parse().ok()? }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place(ledger: u64, entries: u64) -> Place {
        Place { ledger: LedgerId(ledger), entries }
    }

    #[test]
    fn shorter_or_missing_ledger_is_a_loss_and_a_trimmed_or_empty_one_is_not() {
        let earlier = Ledgers::new(vec![place(3, 2), place(5, 4), place(6, 0)]);
        let has_lost = |ends: &[Place]| Ledgers::new(ends.into()).has_lost_end_of(&earlier);
        assert!(has_lost(&[place(3, 2), place(5, 3)]));
        assert!(has_lost(&[place(3, 2), place(7, 9)]));
        assert!(!has_lost(&[place(5, 4), place(7, 1)]));
        assert!(!has_lost(&[place(7, 0)]));
    }

    #[test]
    fn entries_are_counted_across_ledgers_and_empty_ledgers_are_skipped() {
        let ledgers = Ledgers::new(vec![place(3, 2), place(5, 0), place(8, 3), place(9, 0)]);
        assert_eq!(ledgers.next(place(3, 2)), "8:0".parse().ok());
        assert_eq!(ledgers.next(place(8, 3)), None);
        assert_eq!(ledgers.count(place(3, 1), place(8, 2)), 3);
        assert_eq!(ledgers.count(place(8, 2), place(3, 1)), 0);
        let advanced = [0, 1, 3, 4, u64::MAX].map(|count| ledgers.advance(place(3, 1), count));
        assert_eq!(advanced, [place(3, 1), place(8, 0), place(8, 2), place(9, 0), place(9, 0)]);
        assert_eq!([2, 3, 4].map(|ledger| ledgers.retains(place(ledger, 0))), [false, true, true]);
        assert_eq!(ledgers.end_before(place(8, 0)), Some(place(3, 2)));
    }
}
