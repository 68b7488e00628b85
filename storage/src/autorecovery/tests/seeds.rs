//! Failures that were reported from production clusters.

use std::sync::atomic::{AtomicU64, Ordering};

use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};

use super::*;

/// Entry 14 is confirmed, because the next ensemble starts at 15, but the bookies report LAC 13.
#[tokio::test(start_paused = true)]
async fn seed_000_an_entry_above_the_bookies_lac_is_copied_and_the_writer_is_not_fenced() {
    let cluster = Cluster::new(4);
    let ensembles = vec![(0, vec![1, 2, 3]), (15, vec![1, 2, 4])];
    let ledger =
        cluster.ledger(&Spec { ensembles, entries: 15, closed: false, ..Spec::on(&[1, 2, 3]) });
    let writers_view = cluster.metadata(ledger);
    cluster.kill(3);
    let reader = cluster.client().open(ledger, &"secret".into()).await.unwrap();
    assert_eq!(reader.stored_lac(), Some(EntryId(13)));

    let how = Decommission { delete_cookie: true, ..Decommission::default() };
    let report = cluster.recovery().decommission(&b(3), how, |_| {}).await.unwrap();

    assert_eq!(
        (codes(&report), report.repaired, report.cookie_deleted),
        (vec![], vec![ledger], true)
    );
    assert_eq!(cluster.ensembles(ledger), [[1, 2, 4], [1, 2, 4]]);
    assert_eq!(cluster.bookies.entries(&b(4), ledger), cluster.bookies.entries(&b(1), ledger));
    assert_eq!(cluster.bookies.entries(&b(4), ledger).len(), 15);
    assert_eq!(cluster.metadata(ledger).state(), LedgerState::Open);
    assert_eq!(cluster.add(ledger, &writers_view, 15, 16), Ok(()), "no bookie is fenced");
}

#[tokio::test(start_paused = true)]
async fn seed_000_a_live_writer_continues_through_the_repair_and_closes_its_ledger() {
    let cluster = Cluster::new(4);
    let (writer, acknowledged) = cluster.writer(3).await;
    let (ledger, daemon) = (writer.id(), cluster.daemon());
    writer.append(vec!["entry".into(); 15]).unwrap();
    until("15 entries are acknowledged", async || acknowledged.count() == 15).await;
    let victim = cluster.ensembles(ledger)[0][2];
    cluster.kill(victim);
    cluster.repaired(ledger).await;
    sleep(10 * MINUTE).await;

    writer.append(vec!["entry".into(); 5]).unwrap();
    assert_eq!(writer.close().await.unwrap().last_entry, Some(EntryId(19)));
    assert!(cluster.is_whole(ledger), "the close keeps the repair");
    daemon.stop().await;
}

#[derive(Default)]
struct Metrics(Mutex<std::collections::BTreeMap<String, Arc<AtomicU64>>>);

impl Metrics {
    fn cell(&self, name: &str) -> Arc<AtomicU64> {
        self.0.lock().entry(name.to_owned()).or_default().clone()
    }

    fn get(&self, name: &str) -> u64 {
        self.cell(&format!("georepl_{name}")).load(Ordering::Relaxed)
    }
}

impl Recorder for Metrics {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        Counter::from_arc(self.cell(key.name()))
    }

    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::from_arc(self.cell(key.name()))
    }

    fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::noop()
    }
}

#[tokio::test(start_paused = true)]
async fn seed_002_ledgers_with_one_replica_are_reported_as_possible_loss_and_not_retried() {
    let cluster = Cluster::new(4);
    let unmarked = cluster.ledger(&Spec::on(&[1]));
    let striped = cluster.ledger(&Spec { write_quorum: 1, ..Spec::on(&[1, 2, 3]) });
    let open = cluster.ledger(&Spec { closed: false, ..Spec::on(&[1]) });
    let placement = cluster.ledger(&Spec::on(&[1]));
    let repairable = cluster.ledger(&Spec::on(&[1, 2]));
    cluster.kill(1);
    cluster.mark(striped, &[1]);
    cluster.mark(open, &[1]);
    cluster.mark(placement, &[]);
    let placement_marker = cluster.get(&crate::metadata::underreplication::marker_key(placement));
    let metrics = Metrics::default();
    let started = tokio::time::Instant::now();
    let daemon = metrics::with_local_recorder(&metrics, || cluster.daemon());

    cluster.repaired(repairable).await;
    assert!(started.elapsed() < Duration::from_secs(1), "it does not wait behind the others");
    sleep(10 * MINUTE).await;

    // The auditor publishes nothing for them, and the worker removes the old markers.
    assert_eq!(metrics.get("auditor_markers_published_total"), 1);
    assert_eq!(cluster.leftovers(), ["underreplication/ledgers/urL0000000003"]);
    assert_eq!(cluster.get(&cluster.leftovers()[0]), placement_marker);
    assert_eq!(metrics.get("auditor_single_replica_skipped_total"), 4);
    assert_eq!(f64::from_bits(metrics.get("auditor_single_replica_ledgers_at_risk")), 4.0);
    assert_eq!(metrics.get("repair_single_replica_removed_total"), 2);
    assert_eq!(metrics.get("repair_ledgers_repaired_total"), 1);
    assert_eq!(metrics.get("repair_ledgers_fenced_total"), 0);
    let listed = daemon.recovery.list(|_| {}).await.unwrap();
    let at_risk = [unmarked, striped, open, placement];
    assert_eq!(listed.iter().map(|row| row.ledger).collect::<Vec<_>>(), at_risk);
    for row in listed {
        assert_eq!((row.code.as_str(), row.missing), ("single-replica", vec![b(1)]));
        assert!(row.reason.starts_with("possible data loss"));
    }
    let report =
        daemon.recovery.decommission(&b(1), Decommission::default(), |_| {}).await.unwrap();
    assert_eq!((report.blocked.len(), report.repaired), (4, vec![]));
    daemon.stop().await;
}

#[tokio::test(start_paused = true)]
async fn seed_002_the_lock_is_released_when_the_marker_cannot_be_removed() {
    let cluster = Cluster::new(2);
    let ledger = cluster.ledger(&Spec::on(&[1]));
    cluster.kill(1);
    cluster.mark(ledger, &[1]);
    let metrics = Metrics::default();
    let (recovery, session) =
        metrics::with_local_recorder(&metrics, || cluster.session(Options::default()));
    session.script(|operation, key| {
        (operation == Operation::Delete && key.contains("/ledgers/")).then_some(Trouble::Fail)
    });

    assert_eq!(recovery.repair(ledger).await.unwrap_err().code(), "metadata-store");
    assert_eq!(cluster.leftovers(), ["underreplication/ledgers/urL0000000000"]);
    assert_eq!(metrics.get("repair_single_replica_cleanup_failures_total"), 1);

    session.script(|_, _| None);
    assert_eq!(recovery.repair(ledger).await, Err(Blocker::SingleReplica { bookie: b(1) }));
    assert_eq!(cluster.leftovers(), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn seed_002_a_single_replica_whose_bookie_is_back_is_verified() {
    let cluster = Cluster::new(2);
    let ledger = cluster.ledger(&Spec::on(&[1]));
    cluster.mark(ledger, &[1]);
    assert_eq!(cluster.recovery().repair(ledger).await, Ok(Repaired::Healthy));
    assert_eq!(cluster.leftovers(), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn seed_002_a_corrupt_or_wiped_single_replica_is_listed_until_it_is_restored_or_deleted() {
    let cluster = Cluster::new(3);
    let corrupt = cluster.ledger(&Spec::on(&[1]));
    let wiped = cluster.ledger(&Spec::on(&[2]));
    let open = cluster.ledger(&Spec { closed: false, ..Spec::on(&[2]) });
    cluster.ledger(&Spec::on(&[3]));
    let listed = async || {
        let rows = cluster.recovery().list(|_| {}).await.unwrap();
        assert!(rows.iter().all(|row| row.code == "single-replica"), "{rows:?}");
        rows.into_iter().map(|row| (row.ledger, row.missing)).collect::<Vec<_>>()
    };
    cluster.corrupt(1, corrupt, 9);
    let daemon = cluster.daemon_with(Options { check_every_entry: true, ..Options::default() });
    until("the corruption is listed", async || listed().await.len() == 1).await;
    cluster.wipe(2);
    until("the wipe is listed", async || listed().await.len() == 3).await;
    daemon.stop().await;

    // A check of the first and last entries alone would miss entry 9.
    let report = cluster.recovery().check_and_run_once(|_| {}).await.unwrap();
    assert_eq!(codes(&report), [corrupt, wiped, open].map(|ledger| (ledger, "single-replica")));
    assert_eq!(cluster.recovery().run_once(|_| {}).await.unwrap().blocked, report.blocked);
    assert_eq!(listed().await, [(corrupt, vec![b(1)]), (wiped, vec![b(2)]), (open, vec![b(2)])]);

    (0..20).for_each(|entry| cluster.add(wiped, &cluster.metadata(wiped), entry, 16).unwrap());
    cluster.client().delete(corrupt).await.unwrap();
    let report = cluster.recovery().check_and_run_once(|_| {}).await.unwrap();
    assert_eq!(codes(&report), [(open, "single-replica")]);
    assert_eq!(cluster.children("possible-data-loss"), [open.name()]);
    // This is a stored format.
    let record = cluster.get(&format!("possible-data-loss/L{:010}", open.get())).unwrap();
    assert_eq!(record.value, b(2).to_string());
}

#[tokio::test(start_paused = true)]
async fn seed_002_the_gauges_fall_when_their_cause_is_gone() {
    let cluster = Cluster::new(3);
    let [_, deleted, damaged] = [1, 2, 3].map(|bookie| cluster.ledger(&Spec::on(&[bookie])));
    let stored = cluster.get(&crate::ledger_key(damaged)).unwrap().value;
    cluster.set(&crate::ledger_key(damaged), "garbage".into());
    let metrics = Metrics::default();
    let daemon = metrics::with_local_recorder(&metrics, || cluster.daemon());
    let gauges_soon = async || {
        sleep(Duration::from_secs(20)).await;
        ["auditor_single_replica_ledgers_at_risk", "auditor_failed_ledgers"]
            .map(|name| f64::from_bits(metrics.get(name)))
    };
    [1, 2].into_iter().for_each(|bookie| cluster.kill(bookie));
    assert_eq!(gauges_soon().await, [2.0, 1.0]);
    cluster.start(1);
    assert_eq!(gauges_soon().await, [1.0, 1.0]);
    cluster.client().delete(deleted).await.unwrap();
    cluster.set(&crate::ledger_key(damaged), stored);
    assert_eq!(gauges_soon().await, [0.0, 0.0]);

    // A wiped bookie restarts with its files restored.
    cluster.wipe(3);
    assert_eq!(gauges_soon().await, [1.0, 0.0]);
    (0..20).for_each(|entry| cluster.add(damaged, &cluster.metadata(damaged), entry, 16).unwrap());
    cluster.start(3);
    assert_eq!(gauges_soon().await, [0.0, 0.0]);

    cluster.kill(3);
    assert_eq!(gauges_soon().await, [1.0, 0.0]);
    cluster.set("underreplication/leader", "\"another\"".into());
    assert_eq!(gauges_soon().await, [0.0, 0.0], "only the auditor counts");
    daemon.stop().await;
}

/// Bookie 3 timed out on entry 14, and the writer replaced it from entry 15 on.
#[tokio::test(start_paused = true)]
async fn seed_001_a_java_writers_ledger_is_checked_soon_after_it_closes_or_changes_its_ensemble() {
    let cluster = Cluster::new(4);
    let lacking = |spec: &Spec, entry| {
        let ledger = cluster.ledger(spec);
        cluster.bookies.remove_entry(&b(3), ledger, EntryId(entry));
        ledger
    };
    let plain = Spec::on(&[1, 2, 3]);
    let changed =
        Spec { ensembles: vec![(0, vec![1, 2, 3]), (15, vec![1, 2, 4])], ..plain.clone() };
    cluster.recovery().set_last_check(std::time::SystemTime::now()).await.unwrap();
    let before_start = lacking(&changed, 14);
    let closing = lacking(&Spec { closed: false, ..plain.clone() }, 19);
    let metrics = Metrics::default();
    let daemon = metrics::with_local_recorder(&metrics, || cluster.daemon_with(Options::default()));
    sleep(MINUTE).await;
    assert!(cluster.is_whole(before_start) && !cluster.is_whole(closing));

    let closed = cluster.metadata(closing).closed(Some(EntryId(19)), 320).unwrap();
    cluster.set(&crate::ledger_key(closing), crate::encode_metadata(&closed));
    for _ in 0..500 {
        cluster.ledger(&Spec { entries: 1, ..plain.clone() });
    }
    let urgent = [lacking(&changed, 14), lacking(&Spec { closed: false, ..changed }, 14)];
    let (started, checked) =
        (tokio::time::Instant::now(), || metrics.get("auditor_ledgers_checked_total"));
    until("they are repaired", async || urgent.iter().all(|it| cluster.is_whole(*it))).await;
    assert!(checked() < 250, "ensemble changes come first, and {} checks are too fast", checked());
    cluster.repaired(closing).await;
    assert!(started.elapsed() < MINUTE);
    sleep(10 * MINUTE).await;
    assert_eq!(checked(), 504, "each is checked once");
    daemon.stop().await;
}

/// With `delayEnsembleChange`, a Java writer keeps a failed member until it has a replacement.
#[tokio::test(start_paused = true)]
async fn seed_001_a_gap_on_a_member_that_failed_is_found_after_the_close() {
    for failure in ["restart", "crash", "restart across the close", "read-only", "replaced", "none"]
    {
        let cluster = Cluster::new(4);
        cluster.recovery().set_last_check(std::time::SystemTime::now()).await.unwrap();
        cluster.recovery().set_lost_bookie_delay(10 * MINUTE).await.unwrap();
        let daemon = cluster.daemon_with(Options::default());
        sleep(MINUTE).await;
        let mut spec = Spec { closed: false, ..Spec::on(&[1, 2, 3]) };
        spec.ensembles.extend((failure == "replaced").then(|| (15, vec![1, 2, 4])));
        let ledger = cluster.ledger(&spec);
        cluster.bookies.remove_entry(&b(3), ledger, EntryId(7));
        match failure {
            "restart" | "restart across the close" => cluster.kill(3),
            // Its new registration follows the old one at once.
            "crash" => drop(cluster.history.lock().registered.remove(&b(3))),
            "read-only" => cluster.start_in(3, crate::bookie::rules::Mode::ReadOnly),
            _ => {}
        }
        sleep(Duration::from_secs(2)).await;
        if failure != "restart across the close" {
            cluster.start(3);
        }
        let closed = cluster.metadata(ledger).closed(Some(EntryId(19)), 320).unwrap();
        cluster.set(&crate::ledger_key(ledger), crate::encode_metadata(&closed));
        sleep(MINUTE).await;
        cluster.start(3);
        sleep(MINUTE).await;
        // The members that did not fail are only sampled.
        assert_eq!(cluster.is_whole(ledger), failure != "none", "{failure}");
        daemon.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn seed_001_a_ledger_that_closed_while_nobody_audited_is_checked() {
    let cluster = Cluster::new(3);
    let lacking = |entry| {
        let ledger = cluster.ledger(&Spec::on(&[1, 2, 3]));
        cluster.bookies.remove_entry(&b(3), ledger, EntryId(entry));
        ledger
    };
    cluster.recovery().set_last_check(std::time::SystemTime::now()).await.unwrap();
    let before_start = lacking(19);
    let daemon = cluster.daemon_with(Options::default());
    cluster.repaired(before_start).await;

    daemon.recovery.set_enabled(false).await.unwrap();
    daemon.stop().await;
    let daemon = cluster.daemon_with(Options::default());
    sleep(MINUTE).await;
    let while_disabled = lacking(7);
    cluster.kill(3);
    sleep(MINUTE).await;
    cluster.start(3);
    daemon.recovery.set_enabled(true).await.unwrap();
    cluster.repaired(while_disabled).await;
    daemon.stop().await;
}

#[tokio::test(start_paused = true)]
async fn seed_001_a_single_run_restores_the_tail_of_a_replaced_member_and_of_a_closed_ledger() {
    let cluster = Cluster::new(4);
    let ensembles = vec![(0, vec![1, 2, 3]), (15, vec![1, 2, 4])];
    let replaced = Spec { ensembles, ..Spec::on(&[1, 2, 3]) };
    for (spec, last) in [(replaced, 14), (Spec::on(&[1, 2, 3]), 19)] {
        let ledger = cluster.ledger(&spec);
        cluster.bookies.remove_entry(&b(3), ledger, EntryId(last));
        assert_eq!(cluster.recovery().run_once(|_| {}).await.unwrap().repaired, [ledger]);
        assert!(cluster.is_whole(ledger));
    }
}

#[tokio::test(start_paused = true)]
async fn closing_an_open_ledger_keeps_to_the_rate_limit_and_is_counted() {
    let cluster = Cluster::new(4);
    let spec = Spec { entries: 100, entry_bytes: 1000, closed: false, ..Spec::on(&[1, 2, 3]) };
    let ledger = cluster.ledger(&Spec { write_quorum: 2, ..spec });
    cluster.kill(1);
    let recovery_start = crate::RecoveryStart::LastKey;
    let config = crate::ClientConfig { recovery_start, ..Default::default() };
    let (bytes_per_second, open_ledger_grace) = (NonZeroU64::new(1000), Duration::ZERO);
    let options = Options { bytes_per_second, open_ledger_grace, ..Options::default() };
    let (metrics, started) = (Metrics::default(), tokio::time::Instant::now());
    let recovery =
        metrics::with_local_recorder(&metrics, || cluster.recovery_with(config, options));
    assert_eq!(recovery.run_once(|_| {}).await.unwrap().repaired, [ledger]);
    assert!(cluster.is_whole(ledger));
    assert!((100..130).contains(&started.elapsed().as_secs()), "{:?}", started.elapsed());
    assert!((100..110).contains(&metrics.get("repair_entries_copied_total")));
}
