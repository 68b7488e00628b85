//! Superseded owners, and ledgers that belong to another topic.

use super::*;
use crate::{ManagedCursor, StartAt};

/// Opens the topic through a new client, which cannot revoke the first client's leases.
async fn in_other_process(region: &Region, config: ManagedLedgerConfig) -> ManagedLedger {
    let (bookies, store) = (region.memory.clone(), region.store.clone());
    let client =
        LedgerClient::new(bookies, store.clone(), region.registry.clone(), Default::default());
    ManagedLedger::open(NAME, client, store, config).await.unwrap()
}

async fn exists(region: &Region, ledger: LedgerId) -> bool {
    region.store.get(&ledger_key(ledger)).await.unwrap().is_some()
}

/// Waits for a ledger's deletion, and lets the bookies forget it at once.
async fn collected(region: &Region, ledger: LedgerId) {
    let deleted = async {
        while exists(region, ledger).await {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), deleted).await.expect("it is deleted");
    region.memory.delete_ledgers([ledger]);
}

#[tokio::test(start_paused = true)]
async fn superseded_owner_gets_no_ack_after_bookies_forget_the_fence() {
    for same_process in [true, false] {
        for (entries, delete_topic) in [(0, false), (2, false), (2, true)] {
            let region = Region::new();
            let old = region.topic().await;
            append(&old, entries).await;
            let config = ManagedLedgerConfig { retention: Retention::NONE, ..Default::default() };
            let new = match same_process {
                true => region.topic_with(config).await,
                false => in_other_process(&region, config).await,
            };
            match delete_topic {
                true => new.delete().await.unwrap(),
                false => drop(new.trim().await.unwrap()),
            }
            collected(&region, LedgerId(0)).await;
            let late = old.append("late".into()).await;
            assert!(late.is_err(), "{same_process} {entries} {delete_topic}: {late:?}");
            assert_eq!(old.refusal(), Some(Refusal::Fenced { topic: NAME.into() }));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn superseded_cursor_gets_no_ack_after_bookies_forget_the_fence() {
    let region = Region::new();
    let old = region.topic().await;
    let positions = append(&old, 3).await;
    let cursor = ManagedCursor::open(&old, "c", StartAt::Earliest).await.unwrap();
    cursor.mark_delete(positions[0]).await.unwrap();
    let new = in_other_process(&region, Default::default()).await;
    let _taken = ManagedCursor::open(&new, "c", StartAt::Earliest).await.unwrap();
    collected(&region, LedgerId(1)).await;
    assert_eq!(cursor.mark_delete(positions[2]).await.unwrap_err().advice(), Advice::Reopen);
}

#[tokio::test(start_paused = true)]
async fn only_explicit_deletion_of_an_unclosed_ledger_waits_for_the_lease() {
    let region = Region::new();
    let first = region.topic().await;
    append(&first, 4).await;
    append(&first, 1).await;
    let config = ManagedLedgerConfig { retention: Retention::NONE, ..Default::default() };
    let started = tokio::time::Instant::now();
    let second = in_other_process(&region, config.clone()).await;
    second.0.let_go();
    collected(&region, LedgerId(0)).await;
    second.close().await.unwrap();
    assert!(started.elapsed() < Duration::from_secs(1));
    assert!(exists(&region, LedgerId(1)).await, "its writer may still hold the lease");
    in_other_process(&region, config).await.trim().await.unwrap();
    assert!(!exists(&region, LedgerId(1)).await);
}

#[tokio::test(start_paused = true)]
async fn expired_lease_holds_acks_until_the_metadata_store_responds() {
    let region = Region::new();
    let topic = region.topic().await;
    tokio::time::advance(Duration::from_secs(60)).await;
    region.ledger_store.inject(StoreFault::Unavailable, 1_000);
    let mut batch = topic.append_batch(topic.reserve(100).await.unwrap(), payloads(1));
    assert!(tokio::time::timeout(Duration::from_secs(12), &mut batch).await.is_err());
    region.ledger_store.heal();
    assert_eq!(batch.await.unwrap()[0].ledger, LedgerId(0), "no bookie counts as failed");
}

#[tokio::test(start_paused = true)]
async fn ledger_of_another_topic_is_not_read_fenced_or_deleted() {
    let closed = |entries| Some(ListedEnd { entries, bytes: entries, closed_at_ms: 1 });
    for end in [None, closed(0), closed(1)] {
        let region = Region::new();
        let (client, store) = (region.client.clone(), region.store.clone());
        let open =
            |name| ManagedLedger::open(name, client.clone(), store.clone(), Default::default());
        let victim = open("acme/victim").await.unwrap();
        let ledger = append(&victim, 2).await[0].ledger;
        let record =
            TopicRecord { ledgers: vec![ListedLedger { ledger, end }], ..Default::default() };
        store.put(&key(), record.encode(), Expected::Absent).await.unwrap();
        let error = match open(NAME).await {
            Err(error) => error.to_string(),
            Ok(topic) => {
                let error = topic.read(Offset::ZERO, topic.end(), 100).await.unwrap_err();
                assert_eq!(error.lost(), None, "it must block, not be skipped");
                topic.close().await.unwrap();
                error.to_string()
            }
        };
        assert!(end == closed(0) || error.contains("belongs to topic acme/victim"), "{error}");
        ManagedLedger::delete_unopened(NAME, client, store, Default::default()).await.unwrap();
        assert!(exists(&region, ledger).await);
        assert_eq!(append(&victim, 1).await[0].ledger, ledger);
    }
}

#[tokio::test(start_paused = true)]
async fn data_ledger_that_a_cursor_lists_is_not_fenced_or_deleted() {
    let region = Region::new();
    let topic = region.topic().await;
    let ledger = append(&topic, 1).await[0].ledger;
    let record = crate::CursorRecord { cursor_ledger: Some(ledger), ..Default::default() };
    let key = topic.cursor_key("c").unwrap();
    region.store.put(&key, record.encode(), Expected::Absent).await.unwrap();
    let error = ManagedCursor::open(&topic, "c", StartAt::Earliest).await.unwrap_err();
    assert!(error.to_string().contains("not to cursor c"), "{error}");
    ManagedCursor::remove(&topic, "c").await.unwrap();
    assert_eq!(append(&topic, 1).await[0].ledger, ledger);
}

#[tokio::test(start_paused = true)]
async fn superseded_owner_cannot_seek_back_to_what_the_new_owner_may_trim() {
    let region = Region::new();
    let old = region.topic().await;
    append(&old, 2).await;
    let cursor = ManagedCursor::open(&old, "east", StartAt::Latest).await.unwrap();
    let _new = in_other_process(&region, ManagedLedgerConfig::default()).await;
    let error = cursor.reset(StartAt::Earliest, |_| {}).await.unwrap_err();
    assert!(
        matches!(error, crate::MarkDeleteError::NotStored(crate::PersistError::Fenced { .. })),
        "{error}"
    );
}
