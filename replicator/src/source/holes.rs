//! Translates between a cursor's offsets, which are consecutive, and the indexes of a log with holes.

use std::collections::BTreeMap;

use georepl_cursor::Offset;

/// The holes that reads have found. The rest of the log is assumed to have none.
#[derive(Default)]
pub(super) struct Holes {
    /// From each of these offsets on, the index exceeds the offset by so much.
    shifts: BTreeMap<u64, u64>,
}

impl Holes {
    pub(super) fn index(&self, offset: Offset) -> u64 {
        offset.get() + self.shift(offset.get())
    }

    /// An upper bound of the offset at which a log ends.
    pub(super) fn end(&self, log_end: u64) -> Offset {
        Offset::new(log_end.saturating_sub(self.shift(u64::MAX)))
    }

    /// Gives the offsets from `from` on these indexes. Later offsets lose theirs, because the log may have been compacted
    /// since they were read.
    pub(super) fn assign(&mut self, from: Offset, indexes: impl IntoIterator<Item = u64>) {
        self.shifts.split_off(&(from.get() + 1));
        for (offset, index) in (from.get()..).zip(indexes) {
            if index - offset != self.shift(offset) {
                self.shifts.insert(offset, index - offset);
            }
        }
    }

    /// Forgets the holes before `offset`.
    pub(super) fn forget_before(&mut self, offset: u64) {
        while self.shifts.keys().nth(1).is_some_and(|next| *next <= offset) {
            self.shifts.pop_first();
        }
    }

    /// Forgets all holes for a seek from `current`, and returns the offset that `index` then has.
    pub(super) fn seek(&mut self, current: Offset, index: u64) -> Offset {
        let shift = self.shift(current.get()).min(index);
        self.shifts = [(0, shift)].into();
        Offset::new(index - shift)
    }

    fn shift(&self, offset: u64) -> u64 {
        self.shifts.range(..=offset).next_back().map_or(0, |(_, shift)| *shift)
    }
}
