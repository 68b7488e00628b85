//! The search by content, for the copies that name no usable position. It does no I/O.
//!
//! A caller puts one side's entries into a [`ContentIndex`], and looks up those of the other side.

use std::collections::HashMap;
use std::hash::Hash;
use std::ops::ControlFlow;

use super::record::Digest;

/// The limit of a search that may cover a whole topic. An entry takes about 100 bytes.
pub(crate) const ENTRIES_MAX: usize = 1 << 20;
/// The entries that applications may have published before a restore.
const BEFORE_RESTORE_MAX: usize = 100_000;

/// The result of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub enum Search<T> {
    /// There is a match.
    Found(T),
    /// Every entry was compared.
    Absent,
    /// The entries that were compared have no match.
    Unknown(Unsearched),
}

/// Why a search has left entries out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unsearched {
    /// The role or a policy allows no reader.
    Refused,
    /// The topic exceeds the search's memory or time.
    TooLarge,
}

/// Entries by a key of their content, each with a value.
///
/// The key is [`Digest::of`], or [`Digest::of_send`] if compaction may have changed a batch. A
/// producer's retry has the key of its first attempt, so a key can have several entries.
#[derive(Debug)]
#[cfg_attr(test, derive(Clone))]
pub struct ContentIndex<T, K = Digest> {
    entries: HashMap<K, Vec<T>>,
    /// How many more it takes.
    capacity: usize,
    unsearched: Option<Unsearched>,
}

impl<T, K: Eq + Hash> ContentIndex<T, K> {
    /// An index of at most `limit` entries.
    pub fn new(limit: usize) -> Self {
        Self { entries: HashMap::new(), capacity: limit, unsearched: None }
    }

    /// Adds an entry. Breaks if the index is full, and has left it out.
    pub fn insert(&mut self, key: K, value: T) -> ControlFlow<()> {
        if self.capacity == 0 {
            self.unsearched = Some(Unsearched::TooLarge);
            return ControlFlow::Break(());
        }
        self.capacity -= 1;
        self.entries.entry(key).or_insert_with(|| Vec::with_capacity(1)).push(value);
        ControlFlow::Continue(())
    }

    /// The entries with this key, in the order of their insertion.
    pub fn find(&self, key: &K) -> Search<&[T]> {
        match self.entries.get(key) {
            Some(values) => Search::Found(values),
            None => self.miss(),
        }
    }

    /// Whether a lookup can find nothing.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Removes the first entry with this key, so that a copy stands for only one original.
    pub(crate) fn take(&mut self, key: &K) -> Search<T> {
        let Some(values) = self.entries.get_mut(key) else { return self.miss() };
        let first = values.remove(0);
        if values.is_empty() {
            self.entries.remove(key);
        }
        Search::Found(first)
    }

    fn miss<V>(&self) -> Search<V> {
        self.unsearched.map_or(Search::Absent, Search::Unknown)
    }
}

/// Collects the restored entries at the start of a topic. A remote has them as copies of their
/// originals, which name another position or another cluster.
pub(crate) struct RestoredEntries<T> {
    pub(crate) index: ContentIndex<T>,
    others: usize,
}

impl<T> RestoredEntries<T> {
    pub(crate) fn new() -> Self {
        Self { index: ContentIndex::new(ENTRIES_MAX), others: 0 }
    }

    /// Takes the topic's next entry, as `None` if it was not restored. Breaks when the scan can end.
    pub(crate) fn on_entry(&mut self, restored: Option<(Digest, T)>) -> ControlFlow<()> {
        if let Some((digest, value)) = restored {
            return self.index.insert(digest, value);
        }
        self.others += 1;
        match self.others < BEFORE_RESTORE_MAX {
            true => ControlFlow::Continue(()),
            false => ControlFlow::Break(()),
        }
    }

    #[cfg(feature = "pulsar")]
    pub(crate) fn on_refusal(&mut self) {
        self.index.unsearched = Some(Unsearched::Refused);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_is_absent_only_from_an_index_that_has_left_none_out() {
        let mut index = ContentIndex::new(1);
        assert!(index.insert("a", 1).is_continue());
        assert_eq!(index.find(&"b"), Search::Absent);
        assert!(index.insert("b", 2).is_break());
        assert_eq!(index.find(&"a"), Search::Found(&[1][..]));
        assert_eq!(index.find(&"b"), Search::Unknown(Unsearched::TooLarge));
    }

    #[test]
    fn each_copy_stands_for_one_of_several_equal_entries() {
        let mut index = ContentIndex::new(9);
        assert!(index.insert("a", 1).is_continue() && index.insert("a", 2).is_continue());
        let taken = [(); 3].map(|()| index.take(&"a"));
        assert_eq!(taken, [Search::Found(1), Search::Found(2), Search::Absent]);
    }
}
