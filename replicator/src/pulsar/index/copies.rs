//! Where a topic's copies are at the remote. It has no I/O.
//!
//! A rebuilt cluster reuses ledger IDs. A run from a checkpoint or an earlier session therefore counts
//! only after a receipt or a read has confirmed it, and only as far as the remote lists its ledger.

use std::collections::BTreeMap;

use georepl_cursor::{Place, Position};

use super::checkpoint::Checkpoint;
use super::run::{RUNS_MAX, Run};
use crate::pulsar::client::ledgers::{Ledgers, ORIGIN};

/// A reader fetches a shorter run as quickly as one of its entries.
pub(crate) const LONG_RUN: u64 = 32;
/// Of the runs that every subscription has seen. They serve a new one, a reset and the checkpoint.
const SCANNED_RUNS_MAX: usize = 2_048;
/// Each checkpoint is a write to the source's metadata store.
const ENTRIES_PER_CHECKPOINT: u64 = 100;

/// The copies that receipts, reads and a checkpoint have shown.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct CopyIndex {
    /// By their starts. They do not overlap.
    runs: BTreeMap<Place, Known>,
    pub(crate) last_batch: Option<Position>,
    /// The entries that were added since the last checkpoint.
    unsaved: u64,
    /// The remote has had two different entries at one position.
    pub(crate) was_contradicted: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Known {
    run: Run,
    is_confirmed: bool,
}

impl CopyIndex {
    /// Takes a receipt, or an entry that was read and may be no copy. Returns whether it was a known copy.
    pub fn record(&mut self, at: Position, origin: Option<Position>, is_chunk: bool) -> bool {
        let (start, copy) = (Place::before(at), origin.map(|it| Run::single(at, it, is_chunk)));
        if let Some((&key, known)) = self.runs.range_mut(..=start).next_back() {
            match known.run.within(start, Place::after(at)) {
                Some(expected) if Some(expected) == copy => {
                    known.is_confirmed = true;
                    return true;
                }
                Some(_) => {
                    self.runs.remove(&key);
                    self.was_contradicted = true;
                    self.doubt();
                }
                None if copy.is_some_and(|copy| known.run.append(copy)) => {
                    known.is_confirmed = true;
                    self.unsaved += 1;
                    return false;
                }
                None => {}
            }
        }
        if let Some(run) = copy.filter(|_| self.runs.len() < RUNS_MAX) {
            self.runs.insert(start, Known { run, is_confirmed: true });
            self.unsaved += 1;
        }
        false
    }

    /// The remote may have been replaced.
    pub fn doubt(&mut self) {
        self.runs.values_mut().for_each(|known| known.is_confirmed = false);
    }

    /// The copies that directly follow a place, unless the next entry has to be read.
    pub(crate) fn next(&self, from: Place, remote: &Ledgers) -> Option<Run> {
        let start = Place::before(remote.next(from)?);
        let (_, known) = self.runs.range(..=start).next_back().filter(|it| it.1.is_confirmed)?;
        known.run.retained(remote)?.within(start, remote.end())
    }

    /// Forgets the runs before `scanned` that are trimmed, or not worth their memory.
    pub(crate) fn prune(&mut self, scanned: Place, remote: &Ledgers) {
        self.runs.retain(|_, Known { run, .. }| {
            // Without the start of a ledger, a checkpoint could not join its neighbours.
            let is_useful =
                run.entries >= LONG_RUN || run.at.entries == 0 || run.origin.entries == 0;
            run.end() >= scanned || (is_useful && remote.retains(run.at))
        });
        for _ in SCANNED_RUNS_MAX..self.runs.range(..scanned).count() {
            self.runs.pop_first();
        }
    }

    pub(crate) fn is_checkpoint_due(&self) -> bool {
        self.unsaved >= ENTRIES_PER_CHECKPOINT
    }

    /// What the next process gives to [`restore`](Self::restore).
    pub fn checkpoint(&mut self, source: &Ledgers, remote: &Ledgers) -> Checkpoint {
        self.unsaved = 0;
        let batches_end = self.last_batch.map_or(ORIGIN, Place::after);
        Checkpoint::new(self.runs.values().map(|known| known.run), batches_end, source, remote)
    }

    /// Adds the runs that overlap none of this process.
    pub fn restore(&mut self, checkpoint: &Checkpoint, source: &Ledgers, remote: &Ledgers) {
        self.last_batch = self.last_batch.max(checkpoint.batches_end().entry_before());
        for run in checkpoint.runs(source, remote) {
            if self.runs.range(..run.end()).next_back().is_none_or(|it| it.1.run.end() <= run.at) {
                self.runs.insert(run.at, Known { run, is_confirmed: false });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ledger: u64, entry: u64) -> Position {
        format!("{ledger}:{entry}").parse().unwrap()
    }

    #[test]
    fn run_counts_only_while_it_is_confirmed_and_listed() {
        let mut index = CopyIndex::default();
        for entry in 0..5 {
            index.record(at(7, entry), Some(at(3, entry)), false);
        }
        let entries = |index: &CopyIndex, last| {
            index.next(ORIGIN, &Ledgers::new(vec![Place::after(last)])).map(|run| run.entries)
        };
        assert_eq!(
            [at(7, 9), at(7, 2), at(8, 9)].map(|last| entries(&index, last)),
            [Some(5), Some(3), None]
        );

        index.doubt();
        assert_eq!(entries(&index, at(7, 9)), None);
        for (read, expected) in [(Some(at(3, 0)), Some(5)), (Some(at(3, 1)), Some(1)), (None, None)]
        {
            let mut index = index.clone();
            index.record(at(7, 0), read, false);
            assert_eq!(entries(&index, at(7, 9)), expected);
            assert_eq!(index.was_contradicted, expected != Some(5));
        }
    }
}
