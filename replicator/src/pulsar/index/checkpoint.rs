//! The stored form of an index of copies. Its size does not depend on the backlog.

use std::cmp::Reverse;

use georepl_cursor::Place;
use georepl_storage::LedgerId;
use serde::{Deserialize, Serialize};

use super::run::Run;
use crate::pulsar::client::ledgers::Ledgers;

const SPANS_MAX: usize = 8;

/// A ledger ID, and a number of its entries.
pub(super) type StoredPlace = (u64, u64);

/// Where the longest unbroken sequences of copies are.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Checkpoint {
    spans: Vec<Span>,
    /// The remote has no known batch after this place.
    batches_end: StoredPlace,
}

/// Consecutive copies of consecutive entries, across ledgers. It counts from its end, because a broker
/// forgets the sizes of the ledgers that it trims.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct Span {
    remote_end: StoredPlace,
    source_end: StoredPlace,
    entries: u64,
}

impl Checkpoint {
    /// The `runs` are in the remote's order.
    pub(super) fn new(
        runs: impl Iterator<Item = Run>,
        batches_end: Place,
        source: &Ledgers,
        remote: &Ledgers,
    ) -> Self {
        let retained =
            |run: Run| Some(run.retained(remote)?.reversed().retained(source)?.reversed());
        let mut spans = Vec::<Span>::new();
        for run in runs.filter(|run| !run.is_chunked).filter_map(retained) {
            let earlier = spans.pop_if(|last| {
                remote.next(place(last.remote_end)).map(Place::before) == Some(run.at)
                    && source.next(place(last.source_end)).map(Place::before) == Some(run.origin)
            });
            spans.push(Span {
                remote_end: stored(run.end()),
                source_end: stored(run.origin_end()),
                entries: earlier.map_or(0, |it| it.entries) + run.entries,
            });
        }
        spans.sort_by_key(|span| Reverse(span.entries));
        spans.truncate(SPANS_MAX);
        Self { spans, batches_end: stored(batches_end) }
    }

    pub(super) fn batches_end(&self) -> Place {
        place(self.batches_end)
    }

    /// Those that both clusters still have.
    pub(super) fn runs(&self, source: &Ledgers, remote: &Ledgers) -> Vec<Run> {
        let mut runs = Vec::new();
        for span in &self.spans {
            let (mut at, mut origin) = (place(span.remote_end), place(span.source_end));
            let mut left = span.entries;
            while left > 0
                && let Some(ends) = last_end(remote, at).zip(last_end(source, origin))
            {
                let entries = left.min(ends.0.entries).min(ends.1.entries);
                at = Place { entries: ends.0.entries - entries, ..ends.0 };
                origin = Place { entries: ends.1.entries - entries, ..ends.1 };
                left -= entries;
                runs.push(Run { at, origin, entries, is_chunked: false });
            }
        }
        runs
    }
}

/// The place after the entry that precedes `place`, in that entry's ledger.
fn last_end(ledgers: &Ledgers, place: Place) -> Option<Place> {
    match place.entries {
        0 => ledgers.end_before(place),
        _ => ledgers.has(place).then_some(place),
    }
}

pub(super) fn place((ledger, entries): StoredPlace) -> Place {
    Place { ledger: LedgerId(ledger), entries }
}

pub(super) fn stored(place: Place) -> StoredPlace {
    (place.ledger.get(), place.entries)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every later release must read it.
    const STORED: &str =
        r#"{"spans":[{"remote_end":[9,6],"source_end":[5,2],"entries":9}],"batches_end":[9,1]}"#;

    #[test]
    fn span_crosses_ledgers_and_yields_only_what_both_clusters_retain() {
        let ledgers =
            |ends: &[StoredPlace]| Ledgers::new(ends.iter().copied().map(place).collect());
        let run = |at, origin, entries| Run {
            at: place(at),
            origin: place(origin),
            entries,
            is_chunked: false,
        };
        let (source, remote) = (ledgers(&[(3, 7), (4, 0), (5, 2)]), ledgers(&[(8, 4), (9, 6)]));
        let runs = [run((9, 4), (5, 0), 2), run((9, 0), (3, 3), 4), run((8, 1), (3, 0), 3)];
        let checkpoint = Checkpoint::new(runs.into_iter().rev(), place((9, 1)), &source, &remote);
        assert_eq!(checkpoint, serde_json::from_str(STORED).unwrap());
        assert_eq!(checkpoint.runs(&source, &remote), runs);
        assert_eq!(checkpoint.runs(&ledgers(&[(5, 9)]), &remote), runs[..1]);
        assert_eq!(checkpoint.runs(&source, &ledgers(&[(8, 4), (9, 5)])), []);
    }
}
