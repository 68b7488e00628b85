//! Topics that cannot create a ledger, and how they resume.

use georepl_storage::BookieRegistry;

use super::*;
use crate::{ManagedCursor, StartAt};

fn set_mode(region: &Region, bookies: usize, mode: Mode) {
    let registered = region.registry.bookies().borrow().clone();
    for bookie in &registered[..bookies] {
        region.registry.register(RegisteredBookie { mode, ..bookie.clone() });
    }
}

fn set_down(region: &Region, down: bool) {
    for bookie in &region.bookies {
        match down {
            true => region.faults.inject(bookie, Fault::Answer(BookieError::Unreachable)),
            false => region.faults.heal(bookie),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn topic_without_enough_writable_bookies_is_read_acknowledged_and_trimmed() {
    for read_only in [1, 3] {
        let region = Region::new();
        let positions = append(&region.topic().await, 10).await;
        set_mode(&region, read_only, Mode::ReadOnly);
        let topic = region.topic().await;
        assert_eq!(contents(&topic).await, payloads(10));
        let cursor = ManagedCursor::open(&topic, "c", StartAt::Earliest).await.unwrap();
        cursor.mark_delete(positions[8]).await.unwrap();
        topic.set_retention(Retention::NONE).await.unwrap();
        assert_eq!(topic.trim().await, Ok(2));
        let error = topic.append("x".into()).await.unwrap_err();
        assert!(error.outcome_known() && error.to_string().contains("writable bookies"), "{error}");
        topic.close().await.unwrap();

        let topic = region.topic().await;
        let cursor = ManagedCursor::open(&topic, "c", StartAt::Earliest).await.unwrap();
        assert_eq!(cursor.backlog(), 1);
        set_mode(&region, 3, Mode::Writable);
        append(&topic, 1).await;
        assert_eq!(cursor.backlog(), 2);
    }
}

#[tokio::test(start_paused = true)]
async fn expired_last_ledger_is_deleted_while_no_bookie_is_writable() {
    for reopens in [false, true] {
        let region = Region::new();
        let positions = append(&region.topic().await, 2).await;
        set_mode(&region, 3, Mode::ReadOnly);
        let mut topic = region.topic().await;
        let cursor = ManagedCursor::open(&topic, "c", StartAt::Earliest).await.unwrap();
        topic.set_retention(Retention::NONE).await.unwrap();
        for (position, entries) in positions.into_iter().zip([2, 0]) {
            cursor.mark_delete(position).await.unwrap();
            for _ in 0..2 {
                topic.resumed().await.unwrap_err();
            }
            topic.trim().await.unwrap();
            assert_eq!(topic.end().since(topic.start()), entries);
        }
        if reopens {
            topic.close().await.unwrap();
            topic = region.topic().await;
        }
        set_mode(&region, 3, Mode::Writable);
        append(&topic, 1).await;
        let cursor = ManagedCursor::open(&topic, "c", StartAt::Earliest).await.unwrap();
        assert_eq!((cursor.backlog(), cursor.recovery_notes()), (1, &[][..]));
        let limits = crate::ReadLimits { entries: 9, bytes: 1 << 20 };
        assert_eq!(cursor.read_entries(limits).await.unwrap().len(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn appends_resume_after_an_outage_and_failed_ledgers_do_not_pile_up() {
    let region = Region::new();
    let topic = region.topic().await;
    append(&topic, 1).await;
    set_down(&region, true);
    for _ in 0..20 {
        topic.append("lost".into()).await.unwrap_err();
    }
    set_down(&region, false);
    append(&topic, 2).await;
    assert_eq!(contents(&topic).await, [payloads(1), payloads(2)].concat());
    topic.close().await.unwrap();
    assert_eq!(region.store.children("ledgers").await.unwrap().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn pipelined_append_does_not_overtake_a_failure_that_its_caller_has_not_seen() {
    let region = Region::new();
    let topic = region.topic().await;
    set_down(&region, true);
    let first = topic.append_batch(topic.reserve(100).await.unwrap(), payloads(1));
    let reserved_earlier = topic.reserve(100).await.unwrap();
    topic.append("second".into()).await.unwrap_err();
    set_down(&region, false);
    topic.append("third".into()).await.unwrap_err();
    first.await.unwrap_err();
    topic.resumed().await.unwrap();
    assert!(topic.append_batch(reserved_earlier, payloads(1)).await.unwrap_err().outcome_known());
    append(&topic, 1).await;
    assert_eq!(topic.end(), Offset::new(1));
}

#[tokio::test(start_paused = true)]
async fn resumed_topic_includes_entries_that_its_recovery_found() {
    let region = Region::new();
    let topic = failed_after_its_own_recovery(&region, None).await;
    append(&topic, 2).await;
    let expected = [payloads(1), payloads(1), payloads(2)].concat();
    assert_eq!(contents(&topic).await, expected);
    assert_eq!(contents(&region.topic().await).await, expected);
}

#[tokio::test(start_paused = true)]
async fn superseded_owner_does_not_resume() {
    let region = Region::new();
    set_mode(&region, 1, Mode::ReadOnly);
    let (old, new) = (region.topic().await, region.topic().await);
    set_mode(&region, 3, Mode::Writable);
    assert_eq!(old.resumed().await, Err(Refusal::Fenced { topic: NAME.into() }));
    append(&new, 1).await;
}

#[tokio::test(start_paused = true)]
async fn full_metadata_refuses_appends_and_leaves_room_to_trim() {
    let region = Region::new();
    *region.store.bytes_max.lock() = Some(2_000);
    let topic = region.topic().await;
    let mut warned_while_writable = false;
    let error = loop {
        let warned = topic.metadata_warning().await.is_some();
        match topic.append("x".into()).await {
            Ok(_) => warned_while_writable |= warned,
            Err(error) => break error,
        }
    };
    assert!(warned_while_writable);
    assert!(error.outcome_known() && error.to_string().contains("set a retention"), "{error}");
    let padding = [("padding".to_owned(), Some("x".repeat(190)))];
    topic.set_properties(padding).await.unwrap_err();
    topic.close().await.unwrap();

    let ledgers = region.store.children("ledgers").await.unwrap();
    let again = region.topic().await;
    assert_eq!(contents(&again).await.len() as u64, topic.end().get());
    assert_eq!(region.store.children("ledgers").await.unwrap(), ledgers);
    again.set_retention(Retention::NONE).await.unwrap();
    again.trim().await.unwrap();
    append(&again, 1).await;
    assert_eq!(again.metadata_warning().await, None);
}

#[tokio::test(start_paused = true)]
async fn default_entry_limit_waits_ten_minutes_on_a_store_with_a_size_limit() {
    let region = Region::new();
    *region.store.bytes_max.lock() = Some(2_000);
    let topic = region.topic_with(Default::default()).await;
    assert_eq!(append(&topic, 50_001).await[50_000].ledger, LedgerId(0));
    tokio::time::advance(Duration::from_secs(600)).await;
    assert_eq!(append(&topic, 2).await[1].ledger, LedgerId(1));
}

#[tokio::test(start_paused = true)]
async fn idle_topic_keeps_a_writable_ledger_that_it_cannot_replace() {
    let region = Region::new();
    let topic = region.topic().await;
    topic.set_retention(Retention::NONE).await.unwrap();
    append(&topic, 1).await;
    let bookie = region.registry.bookies().borrow()[0].clone();
    region.registry.unregister(&bookie.id);
    topic.roll_over_expired().await;
    topic.append("x".into()).await.unwrap();
    region.registry.register(RegisteredBookie { mode: Mode::ReadOnly, ..bookie });
    topic.roll_over_expired().await;
    topic.resumed().await.unwrap_err();
    topic.trim().await.unwrap();
    assert_eq!(topic.start(), topic.end());
}
