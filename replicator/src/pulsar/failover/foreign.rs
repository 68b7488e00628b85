//! Finds the copies that another topic of the source has sent to the remote's topic. It has no I/O.
//!
//! A copy names a cluster and a position, but no topic. A ledger belongs to one topic, though.

use std::collections::BTreeMap;
use std::ops::Range;

use georepl_cursor::{Place, Position};
use georepl_storage::LedgerId;
use serde::{Deserialize, Serialize};

use super::subscriptions::Positions;

/// The two topics at an anchor's first sync, as ledger IDs and entry counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FirstSync {
    /// The later copies of this topic came through the anchor.
    remote_end: (u64, u64),
    /// The anchor cannot send an entry of an earlier ledger.
    source_ledger: u64,
}

impl FirstSync {
    pub(super) const fn remote_end(self) -> Place {
        Place { ledger: LedgerId(self.remote_end.0), entries: self.remote_end.1 }
    }
}

#[derive(Debug, Default)]
#[cfg_attr(test, derive(Clone))]
pub(super) struct Foreign {
    pub(super) first: Option<FirstSync>,
    /// The ledgers that are not known to be the topic's, and whether a copy has followed the first sync.
    suspects: BTreeMap<LedgerId, bool>,
}

impl Foreign {
    /// Call it before each scan.
    pub(super) fn begin(&mut self, source: &Positions, remote_end: Place) {
        self.first.get_or_insert_with(|| FirstSync {
            remote_end: (remote_end.ledger.get(), remote_end.entries),
            source_ledger: match source.is_compacted {
                true => 0,
                false => source.replicated.min(source.ledgers.start()).ledger.get(),
            },
        });
    }

    /// Takes a copy that the source cluster has sent directly.
    pub(super) fn on_copy(
        &mut self,
        (at, original): (Position, Position),
        publish_time_ms: u64,
        source: &Positions,
    ) {
        let place = (at.ledger.get(), at.entry.get());
        let is_new = self.first.is_some_and(|it| place >= it.remote_end);
        // An older message may be from before the cluster was rebuilt.
        if is_new || (1..=publish_time_ms).contains(&source.start.created_ms) {
            *self.suspects.entry(original.ledger).or_default() |= is_new;
        }
    }

    /// A ledger that the anchor has passed, and that cannot have been the topic's. Call it before
    /// any acknowledgement.
    pub(super) fn find(&mut self, source: &Positions) -> Option<LedgerId> {
        let (ledgers, first) = (&source.ledgers, self.first?);
        let passed = source.replicated.min(ledgers.end()).ledger;
        let is_skipped = |it: &Range<Place>, id| (it.start.ledger..=it.end.ledger).contains(&id);
        self.suspects.retain(|&ledger, is_new| {
            let may_be_own = !*is_new
                || source.skipped.as_ref().is_some_and(|it| is_skipped(it, ledger))
                || (ledger.get() >= first.source_ledger
                    && source.published.is_some_and(|last| ledger <= last.ledger));
            let is_trimmed = ledger < ledgers.start().ledger.min(passed);
            !(ledgers.has(Place { ledger, entries: 0 }) || (is_trimmed && may_be_own))
        });
        self.suspects.keys().next().copied().filter(|it| *it < passed)
    }
}

#[cfg(test)]
mod tests {
    use georepl_storage::EntryId;

    use super::*;
    use crate::pulsar::source::Ledgers;

    fn place(ledger: u64, entries: u64) -> Place {
        Place { ledger: LedgerId(ledger), entries }
    }

    fn entry(ledger: u64) -> Position {
        Position::new(LedgerId(ledger), EntryId(0))
    }

    /// A topic that was created at 100 ms, and whose anchor is at its end.
    fn source(ledgers: &[u64], published: Option<u64>) -> Positions {
        let mut it = Positions::of(BTreeMap::new());
        it.ledgers = Ledgers::new(ledgers.iter().map(|id| place(*id, 1)).collect());
        (it.replicated, it.published) = (it.ledgers.end(), published.map(entry));
        it.start.created_ms = 100;
        it
    }

    /// The first sync has seen the ledger 10 at the source, and 50 at the remote.
    fn is_found(now: &Positions, (at, original): (u64, u64), publish_time_ms: u64) -> bool {
        let mut foreign = Foreign::default();
        foreign.begin(&source(&[10], None), place(50, 0));
        foreign.on_copy((entry(at), entry(original)), publish_time_ms, now);
        foreign.find(now) == Some(LedgerId(original))
    }

    #[test]
    fn copy_is_foreign_only_if_its_ledger_cannot_have_been_the_topics() {
        let busy = source(&[20, 30], Some(30));
        assert!(is_found(&busy, (50, 25), 0), "between the topic's ledgers");
        assert!(is_found(&busy, (49, 25), 100), "also before the first sync");
        assert!(!is_found(&busy, (49, 25), 99), "the cluster may have been rebuilt");
        assert!(is_found(&busy, (50, 9), 0), "before the anchor's start");
        assert!(!is_found(&busy, (49, 9), 100), "an earlier anchor may have sent it");
        assert!(!is_found(&busy, (50, 15), 100), "it may have been trimmed");
        assert!(!is_found(&busy, (50, 20), 100));
        let mut idle = source(&[20], None);
        assert!(is_found(&idle, (50, 15), 100), "the anchor has sent nothing");
        idle.skipped = Some(place(0, 0)..place(20, 0));
        assert!(!is_found(&idle, (50, 15), 100), "Pulsar's replicator may have sent it");
    }

    #[test]
    fn later_ledger_is_judged_once_the_anchor_has_passed_it() {
        for (ledgers, expected) in [([10, 15], None), ([10, 16], Some(LedgerId(15)))] {
            let (mut foreign, before) = (Foreign::default(), source(&[10], None));
            foreign.begin(&before, place(50, 0));
            foreign.on_copy((entry(50), entry(15)), 0, &before);
            assert_eq!(foreign.find(&before), None);
            assert_eq!(foreign.find(&source(&ledgers, Some(10))), expected);
        }
    }

    #[test]
    fn stored_form_is_stable() {
        let stored = r#"{"remote_end":[50,2],"source_ledger":10}"#;
        let mut foreign = Foreign::default();
        foreign.begin(&source(&[10, 11], None), place(50, 2));
        assert_eq!(foreign.first, serde_json::from_str(stored).unwrap());
    }
}
