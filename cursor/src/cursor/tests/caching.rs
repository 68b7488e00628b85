//! Cursors that read from the entry cache.

use super::*;
use crate::EntryCache;

async fn read_all(cursor: &ManagedCursor, limits: ReadLimits) -> Vec<Entry> {
    let mut entries = Vec::new();
    loop {
        match cursor.read_entries(limits).await.unwrap() {
            read if read.is_empty() => return entries,
            read => entries.extend(read),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn five_tailing_cursors_read_without_bookies_and_within_their_limits() {
    let (region, cache) = (Region::new(), EntryCache::new(1 << 20));
    let topic = region.topic().await;
    topic.set_entry_cache(&cache);
    let mut cursors = Vec::new();
    for name in ["a", "b", "c", "d", "e"] {
        cursors.push(ManagedCursor::open(&topic, name, StartAt::Earliest).await.unwrap());
    }
    append(&topic, 7).await;
    append(&topic, 3).await;
    let stored = topic.read(Offset::ZERO, topic.end(), u64::MAX).await.unwrap();
    region.bookies.iter().for_each(|bookie| region.memory.down(bookie));

    // Each payload has 7 bytes.
    let limits = [(100, 1 << 20, 10), (3, 1 << 20, 3), (100, 20, 2), (100, 1, 1), (5, 35, 5)];
    for (cursor, (entries, bytes, expected)) in cursors.iter().zip(limits) {
        let limits = ReadLimits { entries, bytes };
        let first = cursor.read_entries(limits).await.unwrap();
        assert_eq!(first.len(), expected, "{limits:?}");
        assert_eq!([first, read_all(cursor, limits).await].concat(), stored);
    }
}

#[tokio::test(start_paused = true)]
async fn a_full_cache_evicts_the_oldest_entries_and_cursors_read_those_from_bookies() {
    let (region, cache) = (Region::new(), EntryCache::new(2_000));
    let topic = region.topic().await;
    topic.set_entry_cache(&cache);
    let cursor = cursor(&topic).await;
    for _ in 0..20 {
        append(&topic, 3).await;
        assert!((1..=2_000).contains(&cache.bytes()));
    }
    let stored = topic.read(Offset::ZERO, topic.end(), u64::MAX).await.unwrap();
    assert_eq!(read_all(&cursor, ReadLimits { entries: 7, ..LIMITS }).await, stored);
}

#[tokio::test(start_paused = true)]
async fn entries_are_cached_only_while_a_cursor_may_need_them() {
    let (region, cache) = (Region::new(), EntryCache::new(1 << 20));
    let topic = region.topic().await;
    topic.set_entry_cache(&cache);
    append(&topic, 3).await;
    assert_eq!(cache.bytes(), 0, "no cursor is open");

    let cursor = cursor(&topic).await;
    append(&topic, 6).await;
    assert_ne!(cache.bytes(), 0);
    cursor.acknowledge(topic.end(), None).unwrap();
    cursor.persist().await.unwrap();
    assert_eq!(cache.bytes(), 0, "all are acknowledged");

    append(&topic, 1).await;
    topic.close().await.unwrap();
    assert_eq!(cache.bytes(), 0, "the topic is closed");
}
