//! A cache of recently appended entries, shared by topics.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use georepl_storage::EntryId;
use metrics::{Counter, Gauge};
use parking_lot::Mutex;

use crate::position::{Offset, Position};

/// What an entry counts beyond its payload: its handle, and the padding in its batch's buffer.
const ENTRY_OVERHEAD: u64 = 96;
/// What a run counts for its place in the two maps.
const RUN_OVERHEAD: u64 = 256;

/// Keeps recently appended entries in memory, so that tailing cursors do not read from bookies.
/// Clones are the same cache; give one to each topic with
/// [`ManagedLedger::set_entry_cache`](crate::ManagedLedger::set_entry_cache).
///
/// An entry leaves when all cursors have durably acknowledged it. When the cache is full, the oldest
/// entries of all topics leave first. The cache shares a payload's buffer and counts only the
/// payload's length.
#[derive(Clone)]
pub struct EntryCache(Arc<Shared>);

struct Shared {
    capacity: u64,
    topics: AtomicU64,
    runs: Mutex<Runs>,
    size: Gauge,
    hits: Counter,
    misses: Counter,
}

/// A topic's number, and the offset of a run's first entry.
type Key = (u64, Offset);

#[derive(Default)]
struct Runs {
    by_key: BTreeMap<Key, Run>,
    by_age: BTreeMap<u64, Key>,
    inserted: u64,
    bytes: u64,
}

/// Consecutive entries of one ledger that were confirmed together.
struct Run {
    first: Position,
    payloads: Vec<Bytes>,
    bytes: u64,
    age: u64,
}

impl EntryCache {
    /// A cache of at most `capacity` bytes.
    pub fn new(capacity: u64) -> Self {
        Self(Arc::new(Shared {
            capacity,
            topics: AtomicU64::new(0),
            runs: Mutex::default(),
            size: metrics::gauge!("georepl_entry_cache_bytes"),
            hits: metrics::counter!("georepl_entry_cache_hits_total"),
            misses: metrics::counter!("georepl_entry_cache_misses_total"),
        }))
    }

    /// The bytes in use.
    pub fn bytes(&self) -> u64 {
        self.0.runs.lock().bytes
    }

    pub(crate) fn for_topic(&self) -> TopicCache {
        TopicCache { cache: self.clone(), topic: self.0.topics.fetch_add(1, Ordering::Relaxed) }
    }

    /// Frees the removed payloads after the lock is released.
    fn change(&self, change: impl FnOnce(&mut Runs) -> Vec<Run>) {
        let mut runs = self.0.runs.lock();
        let before = runs.bytes;
        let removed = change(&mut runs);
        // The gauge sums all caches of the process.
        self.0.size.increment(runs.bytes as f64 - before as f64);
        drop(runs);
        drop(removed);
    }
}

impl fmt::Debug for EntryCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EntryCache").field("capacity", &self.0.capacity).finish_non_exhaustive()
    }
}

/// One open topic's part of the cache. Dropping it removes the topic's entries.
pub(crate) struct TopicCache {
    cache: EntryCache,
    topic: u64,
}

impl TopicCache {
    pub(crate) fn insert(&self, offset: Offset, first: Position, payloads: Vec<Bytes>) {
        let sizes = payloads.iter().map(|payload| payload.len() as u64 + ENTRY_OVERHEAD);
        let (bytes, capacity) = (RUN_OVERHEAD + sizes.sum::<u64>(), self.cache.0.capacity);
        if payloads.is_empty() || bytes > capacity {
            return;
        }
        self.cache.change(|runs| {
            let mut evicted = Vec::new();
            while runs.bytes + bytes > capacity
                && let Some((_, &oldest)) = runs.by_age.first_key_value()
            {
                evicted.extend(runs.remove(oldest));
            }
            let (key, age) = ((self.topic, offset), runs.inserted);
            runs.by_age.insert(age, key);
            runs.by_key.insert(key, Run { first, payloads, bytes, age });
            runs.inserted += 1;
            runs.bytes += bytes;
            evicted
        });
    }

    /// The cached entries at the start of `from..to`, within `bytes_max` or one larger entry.
    pub(crate) fn read<E>(
        &self,
        (from, to): (Offset, Offset),
        bytes_max: u64,
        entry: impl Fn(Position, Offset, Bytes) -> E,
    ) -> Vec<E> {
        let runs = self.cache.0.runs.lock();
        let (mut entries, mut at, mut bytes) = (Vec::new(), from, 0);
        let first = runs.by_key.range((self.topic, Offset::ZERO)..=(self.topic, from)).next_back();
        let range = first.map(|(key, _)| runs.by_key.range(*key..(self.topic, to.max(from))));
        'runs: for (&(_, start), run) in range.into_iter().flatten() {
            if start > at {
                break;
            }
            let skipped = at.since(start);
            let rest = run.payloads.get(skipped as usize..).unwrap_or_default();
            entries.reserve(rest.len().min(to.since(at) as usize));
            for (id, payload) in (run.first.entry.get() + skipped..).zip(rest) {
                bytes += payload.len() as u64;
                if at >= to || (bytes > bytes_max && !entries.is_empty()) {
                    break 'runs;
                }
                entries.push(entry(
                    Position::new(run.first.ledger, EntryId(id)),
                    at,
                    payload.clone(),
                ));
                at = at.plus(1);
            }
        }
        self.cache.0.hits.increment(entries.len() as u64);
        entries
    }

    pub(crate) fn count_misses(&self, entries: usize) {
        self.cache.0.misses.increment(entries as u64);
    }

    /// Removes the runs that end at or before `offset`.
    pub(crate) fn remove_before(&self, offset: Offset) {
        self.cache.change(|runs| {
            let keys: Vec<_> =
                (runs.by_key.range((self.topic, Offset::ZERO)..(self.topic, offset)))
                    .filter(|((_, start), run)| start.plus(run.payloads.len() as u64) <= offset)
                    .map(|(key, _)| *key)
                    .collect();
            keys.into_iter().filter_map(|key| runs.remove(key)).collect()
        });
    }

    pub(crate) fn clear(&self) {
        self.remove_before(Offset::new(u64::MAX));
    }
}

impl Drop for TopicCache {
    fn drop(&mut self) {
        self.clear();
    }
}

impl Runs {
    fn remove(&mut self, key: Key) -> Option<Run> {
        let run = self.by_key.remove(&key)?;
        self.by_age.remove(&run.age);
        self.bytes -= run.bytes;
        Some(run)
    }
}
