//! Takeover, outages and reopening, as an embedder meets them.

use super::*;

#[tokio::test]
async fn superseded_handle_gets_no_ack_after_its_ledger_is_collected() {
    let folder = tempfile::tempdir().unwrap();
    let on_disk = Region::open(folder.path().join("west")).await.unwrap();
    for region in [Region::builder().in_memory(), on_disk] {
        let (client, config) = (region.client().clone(), ManagedLedgerConfig::default());
        let old = ManagedLedger::open(TOPIC, client, region.store(), config).await.unwrap();
        region.topic(TOPIC).await.unwrap().ledger().trim().await.unwrap();
        region.return_space().await;
        assert_eq!(region.store.get(&ledger_key(LedgerId(0))).await, Ok(None));
        old.append(message(0)).await.unwrap_err();
        assert!(matches!(old.refusal(), Some(Refusal::Fenced { .. })));
    }
}

#[tokio::test]
async fn region_reopens_right_after_close_on_a_current_thread_runtime() {
    let folder = tempfile::tempdir().unwrap();
    for round in 0..3 {
        let east = Arc::new(Region::open(folder.path().join("east")).await.unwrap());
        let topic = east.topic(TOPIC).await.unwrap();
        assert_eq!(topic.ledger().end().get(), round);
        let position = topic.publish(message(0)).await.unwrap();
        let cursor = ManagedCursor::open(topic.ledger(), "c", StartAt::Earliest).await.unwrap();
        cursor.mark_delete(position).await.unwrap();
        east.close().await.unwrap();
        // Stands for any task that releases its handle when it is next polled.
        tokio::spawn(async move { drop(topic) });
    }
}

#[tokio::test]
async fn directory_with_one_of_three_bookies_missing_is_read_and_takes_smaller_quorums() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("west");
    let west = Region::builder().bookies(3).open(&path).await.unwrap();
    west.topic(TOPIC).await.unwrap().publish(message(0)).await.unwrap();
    west.close().await.unwrap();
    drop(west);
    std::fs::remove_file(path.join("bookie-west-bookie-2.redb")).unwrap();
    let west = Region::open(&path).await.unwrap();
    let topic = west.topic(TOPIC).await.unwrap();
    topic.publish(message(1)).await.unwrap_err();
    west.set_quorums(QuorumSizes::new(2, 2, 2).unwrap()).await.unwrap();
    topic.publish(message(1)).await.unwrap();
    assert_eq!(payloads(&topic).await, [payload(0), payload(1)]);
}

/// A local publisher may resume the remote's topic while the source's session has not noticed the failure.
#[tokio::test(start_paused = true)]
async fn repeated_outages_at_the_remote_lose_and_repeat_nothing() {
    let (west, east) = (region("west"), region("east"));
    let (source, target) = (west.topic(TOPIC).await.unwrap(), east.topic(TOPIC).await.unwrap());
    let cursor = ManagedCursor::open(source.ledger(), "pulsar.repl.east", StartAt::Earliest);
    let remote = Arc::new(EmbeddedRemote::new(east.clone()));
    let config = ReplicatorConfig::new("west", "east", TOPIC);
    let replicator =
        Replicator::builder(config).build(cursor.await.unwrap(), remote).await.unwrap();
    replicator.start();
    let mut random = fastrand::Rng::with_seed(1);
    for n in 0..200 {
        let down = if random.u8(..4) == 0 { fail_writes(&east) } else { Vec::new() };
        source.publish(message(n)).await.unwrap();
        let local = target.publish(message(1_000)).await;
        assert_eq!(local.is_ok(), down.is_empty(), "{local:?}");
        tokio::time::advance(Duration::from_millis(random.u64(..300))).await;
        down.iter().for_each(|bookie| memory(&east).up(bookie));
    }
    replicator.drained().await.unwrap();
    let mut replicated = payloads(&target).await;
    replicated.retain(|found| *found != payload(1_000));
    assert_eq!(replicated, (0..200).map(payload).collect::<Vec<_>>());
    let last = target.ledger().read_at(target.ledger().last_confirmed().unwrap()).await.unwrap();
    let stamp = Frame::parse(last.payload).unwrap().broker_entry_metadata().unwrap().unwrap();
    assert_eq!(stamp.index, Some(last.offset.get()), "failed appends leave no gap in the index");
}
