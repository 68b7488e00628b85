//! Finds holes below the origin watermarks of a restore.
//!
//! The restorer may never have received some messages, because of a start at `latest`, a skip or a
//! TTL. The restored topic therefore counts its messages in ranges of each origin's log, and every
//! sender counts its own in the same ranges before it skips them.

use std::collections::BTreeMap;
use std::sync::Arc;

use georepl_cursor::Position;

use super::Properties;

/// Per origin and log. A range has consecutive entries until there are more than this.
const RANGES_MAX: usize = 16;

/// By origin and log: the first position of each range, and its number of entries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Tallies(BTreeMap<(Arc<str>, u64), Ranges>);

type Ranges = Vec<(Position, u64)>;

/// A sender's count of the entries that it would skip.
#[derive(Debug)]
pub(super) struct Recount {
    /// The entries of each range that have not been matched yet.
    left: Tallies,
    last: BTreeMap<(Arc<str>, u64), Position>,
}

/// The index of the range that `position` lies in.
fn range_of(ranges: &Ranges, position: Position) -> Option<usize> {
    ranges.partition_point(|(first, _)| *first <= position).checked_sub(1)
}

impl Tallies {
    pub(super) fn count(&mut self, origin: &Arc<str>, log: u64, position: Position) {
        let ranges = self.0.entry((origin.clone(), log)).or_default();
        let continues = |(first, entries): (Position, u64)| {
            first.ledger == position.ledger && position.entry.get() - first.entry.get() <= entries
        };
        match range_of(ranges, position) {
            Some(index) if continues(ranges[index]) || index + 1 < ranges.len() => {
                ranges[index].1 += 1
            }
            before => ranges.insert(before.map_or(0, |index| index + 1), (position, 1)),
        }
        if ranges.len() > RANGES_MAX {
            // Trimming deletes whole ledgers, so their bounds go last. The last range is still growing.
            let merged = |index: &usize| {
                let [(first, entries), (next, more)] = [ranges[*index], ranges[index + 1]];
                (first.ledger != next.ledger, entries + more)
            };
            let index = (0..RANGES_MAX - 1).min_by_key(merged).expect("there are several ranges");
            ranges[index].1 += ranges.remove(index + 1).1;
        }
    }

    pub(super) fn recount(&self) -> Recount {
        Recount { left: self.clone(), last: BTreeMap::new() }
    }

    /// Each range is named `PREFIX LOG/POSITION/ORIGIN`.
    pub(super) fn to_properties(&self, prefix: &str) -> impl Iterator<Item = (String, i64)> {
        self.0.iter().flat_map(move |((origin, log), ranges)| {
            ranges.iter().map(move |(first, entries)| {
                (format!("{prefix}{log}/{first}/{origin}"), entries.cast_signed())
            })
        })
    }

    /// The error is the name of an invalid property.
    pub(super) fn from_properties(prefix: &str, properties: &Properties) -> Result<Self, String> {
        let parse = |name: &str, entries: i64| {
            let mut parts = name.splitn(3, '/');
            let (log, first) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
            Some(((parts.next()?.into(), log), (first, u64::try_from(entries).ok()?)))
        };
        let mut tallies = Self::default();
        for (name, entries) in properties {
            if let Some(rest) = name.strip_prefix(prefix) {
                let (key, range) = parse(rest, *entries).ok_or_else(|| name.clone())?;
                tallies.0.entry(key).or_default().push(range);
            }
        }
        tallies.0.values_mut().for_each(|ranges| ranges.sort_unstable());
        Ok(tallies)
    }
}

impl Recount {
    /// Counts an entry. Returns false if the restore has fewer entries in its range, and `None`
    /// if it lies before the first range.
    pub(super) fn matches(&mut self, origin: &str, log: u64, position: Position) -> Option<bool> {
        let key = (Arc::from(origin), log);
        // A repeated entry counts once.
        if self.last.get(&key).is_some_and(|last| *last >= position) {
            return Some(true);
        }
        let ranges = self.left.0.get_mut(&key);
        let left = ranges.and_then(|ranges| range_of(ranges, position).map(|it| &mut ranges[it].1));
        self.last.insert(key, position);
        left.map(|left| left.checked_sub(1).map(|fewer| *left = fewer).is_some())
    }
}

#[cfg(test)]
mod tests {
    use georepl_storage::{EntryId, LedgerId};

    use super::*;

    #[test]
    fn any_missing_entry_is_found_also_in_merged_ranges() {
        let all: Vec<_> =
            (0..150).map(|n| Position::new(LedgerId(n / 3), EntryId(n % 3))).collect();
        for missing in all.iter().copied().map(Some).chain([None]) {
            let mut tallies = Tallies::default();
            let held = all.iter().filter(|it| Some(**it) != missing);
            held.for_each(|position| tallies.count(&"north".into(), 0, *position));
            let stored: Properties = tallies.to_properties("t/").collect();
            assert_eq!(stored.len(), RANGES_MAX);
            let mut recount = Tallies::from_properties("t/", &stored).unwrap().recount();
            let twice = all.iter().flat_map(|it| [it, it]);
            assert_eq!(
                twice.clone().all(|it| recount.matches("north", 0, *it) == Some(true)),
                missing.is_none()
            );
        }
    }
}
