//! Consecutive copies of consecutive entries.

use georepl_cursor::{Place, Position};

use crate::pulsar::client::ledgers::Ledgers;

/// Per topic and side. A run takes about 64 bytes.
pub(crate) const RUNS_MAX: usize = 16_384;

/// It lies within one ledger in each cluster, and has at least one entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Run {
    /// The place before the first copy.
    pub(crate) at: Place,
    /// The place before its original, in the other cluster.
    pub(crate) origin: Place,
    pub(crate) entries: u64,
    pub(crate) is_chunked: bool,
}

pub(crate) fn plus(place: Place, entries: u64) -> Place {
    Place { entries: place.entries + entries, ..place }
}

impl Run {
    pub(crate) fn single(at: Position, origin: Position, is_chunked: bool) -> Self {
        Self { at: Place::before(at), origin: Place::before(origin), entries: 1, is_chunked }
    }

    pub(crate) fn end(self) -> Place {
        plus(self.at, self.entries)
    }

    pub(crate) fn origin_end(self) -> Place {
        plus(self.origin, self.entries)
    }

    /// Each copy with its original.
    pub(crate) fn pairs(self) -> impl Iterator<Item = (Position, Position)> {
        (1..=self.entries).filter_map(move |count| {
            plus(self.at, count).entry_before().zip(plus(self.origin, count).entry_before())
        })
    }

    /// The copies between two places.
    pub(crate) fn within(self, from: Place, to: Place) -> Option<Self> {
        let (at, end) = (self.at.max(from), self.end().min(to));
        (at < end).then(|| Self {
            at,
            origin: plus(self.origin, at.entries - self.at.entries),
            entries: end.entries - at.entries,
            ..self
        })
    }

    /// The same entries, as the other cluster has them.
    pub(crate) fn reversed(self) -> Self {
        Self { at: self.origin, origin: self.at, ..self }
    }

    /// Returns false unless `next` continues it in both clusters.
    pub(crate) fn append(&mut self, next: Self) -> bool {
        let continues = (self.end(), self.origin_end(), self.is_chunked)
            == (next.at, next.origin, next.is_chunked);
        if continues {
            self.entries += next.entries;
        }
        continues
    }

    /// The copies that the topic still has.
    pub(crate) fn retained(self, ledgers: &Ledgers) -> Option<Self> {
        self.within(self.at, ledgers.end_of(self.at.ledger)?)
    }
}
