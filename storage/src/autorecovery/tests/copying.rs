//! What a worker does with one marked ledger.

use tokio::time::Instant;

use super::*;
use crate::entry::DigestType;
use crate::metadata::underreplication::{lock_key, marker_key};
use crate::metadata::{MetadataStore, ledger_key};
use crate::shortfall::Shortfall;

#[tokio::test(start_paused = true)]
async fn a_replacement_gets_exactly_its_stripe_and_other_metadata_is_unchanged() {
    for digest in [DigestType::Crc32, DigestType::Crc32c, DigestType::Hmac, DigestType::Dummy] {
        let cluster = Cluster::new(6);
        let ledger = cluster.ledger(&Spec {
            write_quorum: 2,
            entries: 2000,
            digest,
            ..Spec::on(&[1, 2, 3, 4, 5])
        });
        let (before, lost) = (cluster.metadata(ledger), cluster.bookies.entries(&b(3), ledger));
        cluster.kill(3);
        assert_eq!(cluster.recovery().repair(ledger).await, Ok(Repaired::Restored));
        assert_eq!(cluster.bookies.entries(&b(6), ledger), lost);
        assert_eq!(
            cluster.metadata(ledger),
            before.with_ensemble(EntryId(0), [1, 2, 6, 4, 5].map(b).into())
        );
    }
}

#[tokio::test(start_paused = true)]
async fn two_lost_members_and_empty_fragments_get_distinct_replacements() {
    let cluster = Cluster::new(5);
    let ensembles = vec![(0, vec![1, 2, 3]), (5, vec![1, 2, 4]), (20, vec![1, 2, 3])];
    let empty_tail = cluster.ledger(&Spec { ensembles, ..Spec::on(&[1, 2, 3]) });
    let empty = cluster.ledger(&Spec { entries: 0, ..Spec::on(&[1, 2, 3]) });
    cluster.kill(2);
    cluster.kill(3);
    let report = cluster.recovery().run_once(|_| {}).await.unwrap();
    assert_eq!((codes(&report), report.repaired), (vec![], vec![empty_tail, empty]));
    assert!(cluster.is_whole(empty_tail) && cluster.is_whole(empty));
}

#[tokio::test(start_paused = true)]
async fn a_wiped_bookie_is_refilled_in_place_without_a_spare() {
    let cluster = Cluster::new(3);
    let ensembles = vec![(0, vec![1, 2, 3]), (5, vec![2, 1, 3])];
    let ours = cluster.ledger(&Spec { ensembles, instances: true, ..Spec::on(&[1, 2, 3]) });
    let javas = cluster.ledger(&Spec::on(&[1, 2, 3]));
    let daemon = cluster.daemon();
    sleep(MINUTE).await;
    cluster.wipe(2);
    cluster.repaired(ours).await;
    cluster.repaired(javas).await;
    assert_eq!(cluster.metadata(ours).instance_of(&b(2)), cluster.bookies.instance(&b(2)));
    assert_eq!(daemon.recovery.list(|_| {}).await, Ok(vec![]));
    daemon.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_bookie_that_came_back_keeps_its_place() {
    let cluster = Cluster::new(4);
    let closed = cluster.ledger(&Spec::on(&[1, 2, 3]));
    let open = cluster.ledger(&Spec { closed: false, ..Spec::on(&[1, 2, 3]) });
    for ledger in [closed, open] {
        cluster.mark(ledger, &[3]);
        assert_eq!(cluster.recovery().repair(ledger).await, Ok(Repaired::Healthy));
        assert_eq!(cluster.ensembles(ledger), [[1, 2, 3]]);
    }
    assert_eq!(cluster.leftovers(), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_writers_marker_is_repaired_up_to_the_lac_and_never_leads_to_fencing() {
    let cluster = Cluster::new(4);
    let ledger = cluster.ledger(&Spec { closed: false, instances: true, ..Spec::on(&[1, 2, 3]) });
    (7..20).for_each(|entry| drop(cluster.bookies.remove_entry(&b(2), ledger, EntryId(entry))));
    let shortfall = Shortfall { bookie: b(2), first: EntryId(7), last: EntryId(19) };
    crate::marks::add(cluster.client().core(), ledger, &[shortfall]).await.unwrap();
    let daemon = cluster.daemon();
    sleep(10 * MINUTE).await;
    assert_eq!(cluster.bookies.entries(&b(2), ledger).len(), 19, "the LAC is 18");
    assert_eq!(daemon.recovery.list(|_| {}).await.unwrap()[0].code, "still-open");

    cluster.add(ledger, &cluster.metadata(ledger), 20, 16).unwrap();
    until("the marker is removed", async || cluster.leftovers().is_empty()).await;
    assert_eq!(cluster.bookies.entries(&b(2), ledger).len(), 21);
    assert_eq!(cluster.metadata(ledger).state(), LedgerState::Open);
    daemon.stop().await;
}

#[tokio::test(start_paused = true)]
async fn damage_on_a_source_is_bypassed_and_then_repaired_too() {
    let cluster = Cluster::new(4);
    let ledger = cluster.ledger(&Spec::on(&[1, 2, 3]));
    cluster.corrupt(1, ledger, 7);
    cluster.kill(3);
    assert_eq!(cluster.recovery().repair(ledger).await, Ok(Repaired::Restored));
    assert!(cluster.is_whole(ledger));
    assert_eq!(cluster.leftovers(), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn an_entry_without_a_replica_blocks_only_its_fragment_and_retries_copy_nothing() {
    let cluster = Cluster::new(6);
    let ensembles = vec![(0, vec![1, 2]), (3000, vec![3, 2])];
    let ledger = cluster.ledger(&Spec { ensembles, entries: 3010, ..Spec::on(&[1, 2]) });
    cluster.corrupt(1, ledger, 2999);
    cluster.kill(2);
    let daemon = cluster.daemon();
    sleep(MINUTE).await;
    let [row] = &daemon.recovery.list(|_| {}).await.unwrap()[..] else { panic!("one row") };
    assert_eq!(row.code, "unreadable-entry");
    assert!(row.reason.contains("entry 2999") && row.next_attempt.is_some(), "{row:?}");
    let ensembles = cluster.ensembles(ledger);
    assert!(ensembles[0] == [1, 2] && ensembles[1][1] != 2, "{ensembles:?}");

    let has_first = |n: &usize| cluster.bookies.remove_entry(&b(*n), ledger, EntryId(0)).is_some();
    assert_eq!((3..=6).filter(has_first).count(), 1, "all attempts chose one target");
    let before = daemon.session.requests();
    sleep(60 * MINUTE).await;
    assert_eq!((3..=6).filter(has_first).count(), 0, "retries try the unreadable entry first");
    assert!(daemon.session.requests() - before < 3600 * 11, "polls and a few retries");

    cluster.start(2);
    cluster.repaired(ledger).await;
    daemon.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_marker_stays_until_a_spare_joins() {
    let cluster = Cluster::new(3);
    let ledger = cluster.ledger(&Spec::on(&[1, 2, 3]));
    cluster.kill(3);
    let daemon = cluster.daemon();
    sleep(30 * MINUTE).await;
    assert_eq!(daemon.recovery.list(|_| {}).await.unwrap()[0].code, "no-spare-bookie");
    let joined = Instant::now();
    cluster.start(4);
    cluster.repaired(ledger).await;
    assert!(joined.elapsed() < Duration::from_secs(1), "a new bookie ends the backoff");
    daemon.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_target_that_fails_is_exchanged_and_a_source_that_hangs_is_skipped() {
    for (broken, fault) in [(4, Fault::Answer(BookieError::Io)), (5, Fault::LoseResponses)] {
        let cluster = Cluster::new(5);
        let ledgers = [(); 8].map(|()| cluster.ledger(&Spec::on(&[1, 2, 3])));
        cluster.kill(3);
        cluster.transport.inject(&b(broken), fault);
        cluster.transport.inject(&b(1), Fault::LoseRequests);
        // The silent member may lack its tail.
        let unverified = ledgers.map(|ledger| (ledger, "unverified"));
        assert_eq!(codes(&cluster.recovery().run_once(|_| {}).await.unwrap()), unverified);
        assert!(ledgers.iter().all(|ledger| cluster.ensembles(*ledger) == [[1, 2, 9 - broken]]));
    }
}

#[tokio::test(start_paused = true)]
async fn an_overloaded_bookie_is_retried_and_a_silent_one_is_not_replaced() {
    let cluster = Cluster::new(4);
    let ledger = cluster.ledger(&Spec::on(&[1, 2, 3]));
    cluster.mark(ledger, &[3]);
    let recovery = cluster.recovery();
    for fault in [Fault::LoseRequests, Fault::Answer(BookieError::TooManyRequests)] {
        cluster.transport.inject(&b(3), fault);
        assert_eq!(recovery.repair(ledger).await.unwrap_err().code(), "unverified");
    }
    let relieve = async {
        sleep(Duration::from_secs(1)).await;
        cluster.transport.heal(&b(3));
    };
    assert_eq!(tokio::join!(recovery.repair(ledger), relieve).0, Ok(Repaired::Healthy));
    assert_eq!(cluster.ensembles(ledger), [[1, 2, 3]]);
}

#[tokio::test(start_paused = true)]
async fn an_abandoned_writer_is_fenced_after_the_grace_period_and_only_if_a_spare_exists() {
    let cluster = Cluster::new(3);
    let ledger = cluster.ledger(&Spec { closed: false, ..Spec::on(&[1, 2, 3]) });
    cluster.kill(3);
    let daemon = cluster.daemon();
    sleep(30 * MINUTE).await;
    cluster.start(4);
    sleep(Duration::from_secs(29)).await;
    assert_eq!(cluster.metadata(ledger).state(), LedgerState::Open);
    assert_eq!(daemon.recovery.list(|_| {}).await.unwrap()[0].code, "grace-period");
    cluster.repaired(ledger).await;
    let LedgerState::Closed(end) = cluster.metadata(ledger).state() else { panic!("it is closed") };
    assert_eq!(end.last_entry, Some(EntryId(19)));
    daemon.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_writer_in_the_same_process_is_never_fenced() {
    let cluster = Cluster::new(3);
    let (writer, _) = cluster.writer(3).await;
    // The writer cannot use the wiped bookie, but a repair could after closing the ledger.
    cluster.wipe(3);
    let recovery = AutoRecovery::new(cluster.client(), Options::default());
    assert_eq!(codes(&recovery.run_once(|_| {}).await.unwrap()), [(writer.id(), "still-open")]);
    writer.append(["entry".into()]).unwrap();
    assert_eq!(writer.close().await.unwrap().last_entry, Some(EntryId(0)));
    assert_eq!(codes(&recovery.run_once(|_| {}).await.unwrap()), []);
    assert!(cluster.is_whole(writer.id()));
}

#[tokio::test(start_paused = true)]
async fn a_bookie_that_returns_within_the_grace_period_saves_the_writer() {
    let cluster = Cluster::new(4);
    let ledger = cluster.ledger(&Spec { closed: false, ..Spec::on(&[1, 2, 3]) });
    let daemon = cluster.daemon();
    for _ in 0..3 {
        cluster.kill(3);
        sleep(Duration::from_secs(25)).await;
        cluster.start(3);
        sleep(Duration::from_secs(2)).await;
    }
    sleep(10 * MINUTE).await;
    assert_eq!(
        (cluster.metadata(ledger).state(), cluster.leftovers()),
        (LedgerState::Open, vec![])
    );
    daemon.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_loss_that_is_published_during_the_repair_is_not_dropped() {
    let cluster = Cluster::new(4);
    let ledger = cluster.ledger(&Spec::on(&[1, 2, 3]));
    cluster.mark(ledger, &[3]);
    let (recovery, session) = cluster.session(Options::default());
    let mut auditor = Some(cluster.clone());
    session.script(move |operation, key| {
        let is_unmarking = operation == Operation::Delete && key == marker_key(ledger);
        let cluster = auditor.take_if(|_| is_unmarking)?;
        cluster.corrupt(2, ledger, 5);
        cluster.mark(ledger, &[3, 2]);
        None
    });
    assert_eq!(recovery.repair(ledger).await, Ok(Repaired::Restored));
    assert!(cluster.is_whole(ledger));
}

#[tokio::test(start_paused = true)]
async fn a_worker_that_lost_its_lock_neither_commits_nor_releases_the_next_owners() {
    let cluster = Cluster::new(4);
    let ledger = cluster.ledger(&Spec::on(&[1, 2, 3]));
    cluster.kill(3);
    let (recovery, session) = cluster.session(Options::default());
    cluster.transport.inject(&b(4), Fault::HoldResponses);
    let take_over = async {
        until("the copy runs", async || cluster.transport.held(&b(4)) > 0).await;
        session.expire();
        cluster.store.create_ephemeral(&lock_key(ledger), "other".into()).await.unwrap();
        cluster.transport.release(&b(4), crate::fault::ReleaseOrder::Newest);
    };
    assert_eq!(tokio::join!(recovery.repair(ledger), take_over).0, Err(Blocker::Interrupted));
    assert_eq!(cluster.ensembles(ledger), [[1, 2, 3]]);
    assert_eq!(recovery.repair(ledger).await, Err(Blocker::Locked));
}

#[tokio::test(start_paused = true)]
async fn unreadable_markers_and_metadata_and_deleted_ledgers_do_not_stop_the_others() {
    let cluster = Cluster::new(4);
    let [damaged, garbled, deleted, plain] =
        [(); 4].map(|()| cluster.ledger(&Spec::on(&[1, 2, 3])));
    cluster.set(&ledger_key(damaged), "garbage".into());
    cluster.set(&marker_key(garbled), "\u{1}garbage".into());
    cluster.corrupt(1, garbled, 3);
    cluster.mark(deleted, &[3]);
    cluster.client().delete(deleted).await.unwrap();
    cluster.kill(3);
    let report = cluster.recovery().run_once(|_| {}).await.unwrap();
    assert_eq!(codes(&report), [(damaged, "unreadable-metadata")]);
    assert!(cluster.is_whole(garbled) && cluster.is_whole(plain));
    assert_eq!(cluster.leftovers(), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_worker_without_access_to_the_regions_keys_still_repairs() {
    let cluster = Cluster::new(4);
    let ledger = cluster.ledger(&Spec::on(&[1, 2, 3]));
    cluster.corrupt(1, ledger, 7);
    cluster.kill(3);
    let daemon = cluster.daemon();
    daemon.session.script(|_, key| key.starts_with("underreplicated").then_some(Trouble::Refuse));
    cluster.repaired(ledger).await;
    daemon.stop().await;
}

#[tokio::test(start_paused = true)]
async fn no_report_is_empty_while_markers_or_records_are_hidden() {
    for folder in ["underreplicated", "unverified", "possible-data-loss"] {
        let cluster = Cluster::new(2);
        cluster.ledger(&Spec::on(&[1, 2]));
        let (recovery, session) =
            cluster.session(Options { check_every_entry: true, ..Options::default() });
        session.script(move |_, key| key.starts_with(folder).then_some(Trouble::Refuse));
        assert!(recovery.list(|_| {}).await.unwrap_err().to_string().contains(folder));
        assert!(recovery.run_once(|_| {}).await.is_err());
        assert_eq!(codes(&recovery.check_and_run_once(|_| {}).await.unwrap()), []);
        cluster.kill(2);
        assert_eq!(recovery.list(|_| {}).await.unwrap().len(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn the_rate_limit_covers_all_ledgers_together() {
    let cluster = Cluster::new(4);
    for _ in 0..4 {
        cluster.ledger(&Spec { entries: 2500, entry_bytes: 964, ..Spec::on(&[1, 2, 3]) });
    }
    cluster.kill(3);
    let options = Options { bytes_per_second: NonZeroU64::new(100_000), ..Options::default() };
    let started = Instant::now();
    let report = cluster.session(options).0.run_once(|_| {}).await.unwrap();
    assert_eq!(report.bytes_copied, 10_000_000);
    // The last window of each ledger is charged after it was read.
    assert!((79..=100).contains(&started.elapsed().as_secs()), "{:?}", started.elapsed());
}

#[tokio::test(start_paused = true)]
async fn large_entries_shrink_the_window_and_a_stop_releases_the_lock() {
    let cluster = Cluster::new(3);
    let ledger = cluster.ledger(&Spec { entries: 40, entry_bytes: 500_000, ..Spec::on(&[1, 2]) });
    cluster.kill(2);
    cluster.transport.inject(&b(3), Fault::HoldRequests);
    let daemon = cluster.daemon();
    sleep(Duration::from_secs(2)).await;
    assert_eq!(cluster.transport.held(&b(3)), 4, "2 MiB");
    assert_eq!(daemon.recovery.list(|_| {}).await.unwrap()[0].code, "repairing");
    let recovery = daemon.recovery.clone();
    daemon.stop().await;
    assert_eq!(cluster.leftovers(), [marker_key(ledger)]);
    assert_eq!(recovery.status().await.unwrap().auditor, None);
}

#[tokio::test(start_paused = true)]
async fn a_wiped_bookie_in_an_open_java_ledger_also_gets_the_entries_above_the_lac() {
    for (entries, write_quorum) in [(1, 3), (20, 3), (20, 2)] {
        let cluster = Cluster::new(3);
        let ledger =
            cluster.ledger(&Spec { entries, write_quorum, closed: false, ..Spec::on(&[1, 2, 3]) });
        let before = cluster.bookies.entries(&b(2), ledger);
        let (daemon, admin) = (cluster.daemon(), cluster.recovery());
        sleep(MINUTE).await;
        // The auditor remembers the instance through a maintenance window.
        admin.set_enabled(false).await.unwrap();
        sleep(MINUTE).await;
        cluster.wipe(2);
        admin.set_enabled(true).await.unwrap();
        sleep(MINUTE).await;
        assert_eq!(cluster.bookies.entries(&b(2), ledger), before);
        assert_eq!(
            (cluster.metadata(ledger).state(), cluster.is_marked(ledger)),
            (LedgerState::Open, false)
        );
        daemon.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_bookie_within_a_delay_that_was_just_set_causes_no_fencing() {
    let cluster = Cluster::new(5);
    let ensembles = vec![(0, vec![1, 2, 3]), (5, vec![1, 2, 4])];
    let ledger = cluster.ledger(&Spec { ensembles, closed: false, ..Spec::on(&[1, 2, 3]) });
    let daemon = cluster.daemon();
    sleep(MINUTE + Duration::from_millis(300)).await;
    cluster.recovery().set_lost_bookie_delay(10 * MINUTE).await.unwrap();
    cluster.kill(4);
    cluster.mark(ledger, &[3]);
    sleep(9 * MINUTE).await;
    assert_eq!(cluster.metadata(ledger).state(), LedgerState::Open);
    daemon.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_single_run_fences_no_writer_after_autorecovery_was_disabled() {
    let cluster = Cluster::new(4);
    let ledger = cluster.ledger(&Spec { closed: false, ..Spec::on(&[1, 2, 3]) });
    cluster.kill(3);
    let (recovery, admin) = (cluster.recovery(), cluster.recovery());
    let disable = async {
        sleep(Duration::from_secs(10)).await;
        admin.set_enabled(false).await.unwrap();
    };
    let (report, ()) = tokio::join!(recovery.run_once(|_| {}), disable);
    assert_eq!(codes(&report.unwrap()), [(ledger, "interrupted")]);
    assert_eq!(cluster.metadata(ledger).state(), LedgerState::Open);
}
