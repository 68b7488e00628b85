//! A closed ledger has its write quorum of replicas, or a marker.

use super::*;
use crate::autorecovery::{AutoRecovery, Options};

/// 101 acknowledged entries. The returned member never got the last one, and stays silent.
async fn short_of_entry_100(cluster: &Cluster) -> (LedgerWriter, BookieId) {
    let (writer, mut told) = cluster.create().await;
    writer.append(payloads(100)).unwrap();
    while told.recv().await != Some(Told::Confirmed(99)) {}
    let third = writer.metadata().last_ensemble().1[2].clone();
    cluster.transport.inject(&third, Fault::LoseRequests);
    writer.append(payloads(1)).unwrap();
    assert_eq!(told.recv().await, Some(Told::Confirmed(100)), "the ack quorum is enough");
    (writer, third)
}

/// Looks at the bookies directly.
async fn assert_whole(cluster: &Cluster, ledger: LedgerId) {
    let metadata = cluster.client.metadata(ledger).await.unwrap();
    let LedgerState::Closed(end) = metadata.state() else { panic!("{metadata:?}") };
    assert!(end.last_entry >= Some(EntryId(100)));
    for entry in (0..=end.last_entry.unwrap().get()).map(EntryId) {
        for bookie in metadata.ensemble_of(entry) {
            let held = cluster.bookies.entries(bookie, ledger);
            assert!(held.iter().any(|held| held.entry() == entry), "{bookie} lacks {entry}");
        }
    }
    assert_eq!(cluster.client.marked().await.unwrap(), []);
}

#[tokio::test(start_paused = true)]
async fn seed_001_close_restores_the_third_replica_before_and_after_the_timeout() {
    for after_timeout in [false, true] {
        let cluster = Cluster::with_spares(1);
        let (writer, _) = short_of_entry_100(&cluster).await;
        until(async || !after_timeout || writer.stats().ensemble_changes == 1).await;
        writer.close().await.unwrap();
        assert_whole(&cluster, writer.id()).await;
    }
}

#[tokio::test(start_paused = true)]
async fn seed_001_without_a_spare_the_ledger_is_marked_and_repaired_later() {
    let cluster = Cluster::new();
    let (writer, third) = short_of_entry_100(&cluster).await;
    writer.close().await.unwrap();
    assert_eq!(cluster.client.marked().await.unwrap(), [writer.id()]);
    cluster.transport.heal(&third);
    let recovery = AutoRecovery::new(cluster.client.clone(), Options::default());
    assert_eq!(recovery.run_once(|_| {}).await.unwrap().repaired, [writer.id()]);
    assert_whole(&cluster, writer.id()).await;
}

#[tokio::test(start_paused = true)]
async fn seed_001_recovery_restores_what_the_dead_writer_had_in_flight() {
    for (healed, entries_after) in [(false, 0), (true, 0), (false, 2), (true, 2)] {
        let cluster = Cluster::with_spares(1);
        let (writer, third) = short_of_entry_100(&cluster).await;
        // Later entries carry a LAC of at least 100, so the recovery does not write entry 100 back.
        for _ in 0..entries_after {
            let entry = writer.append(payloads(1)).unwrap();
            until(async || writer.last_add_confirmed() == Some(entry)).await;
        }
        let ledger = writer.id();
        drop(writer);
        if healed {
            cluster.transport.heal(&third);
        }
        let reader = cluster.recover(ledger).await.unwrap();
        assert_whole(&cluster, ledger).await;
        assert_eq!(reader.metadata().last_ensemble().1.contains(&third), healed);
    }
}

#[tokio::test(start_paused = true)]
async fn gap_on_a_member_that_came_back_is_marked_while_the_writer_lives() {
    let cluster = Cluster::new();
    let (writer, third) = short_of_entry_100(&cluster).await;
    until(async || writer.stats().lost_members == 1).await;
    cluster.transport.heal(&third);
    until(async || writer.stats().lost_members == 0).await;
    assert_eq!(cluster.client.marked().await.unwrap(), [writer.id()]);
}

#[tokio::test(start_paused = true)]
async fn close_only_marks_while_autorecovery_is_disabled() {
    let cluster = Cluster::with_spares(1);
    let recovery = AutoRecovery::new(cluster.client.clone(), Options::default());
    recovery.set_enabled(false).await.unwrap();
    let (writer, third) = short_of_entry_100(&cluster).await;
    writer.close().await.unwrap();
    assert_eq!(cluster.client.marked().await.unwrap(), [writer.id()]);
    assert!(cluster.client.metadata(writer.id()).await.unwrap().last_ensemble().1.contains(&third));
}
