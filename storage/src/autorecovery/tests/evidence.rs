//! Closing, fencing, unmarking and "healthy" each need positive evidence.

use super::*;
use crate::metadata::underreplication::{encode_owner, lock_key, marker_key};
use crate::transport::{BookieTransport, CompletionSink, Request, Response};
use crate::{BookieId, ClientConfig, encode_metadata, ledger_key};

fn open(ensemble: &[usize]) -> Spec {
    Spec { entries: 10, closed: false, ..Spec::on(ensemble) }
}

fn entries(cluster: &Cluster, ledger: LedgerId) -> Option<u64> {
    let LedgerState::Closed(end) = cluster.metadata(ledger).state() else { return None };
    Some(EntryId::following(end.last_entry).get())
}

#[tokio::test(start_paused = true)]
async fn a_wiped_bookie_does_not_end_a_java_ledger() {
    for cluster in [Cluster::new(3), Cluster::new(3).without_creation_order()] {
        let ledger = cluster.ledger(&open(&[1, 2]));
        let daemon = cluster.daemon();
        sleep(MINUTE).await;
        cluster.kill(2);
        cluster.wipe(1);
        sleep(10 * MINUTE).await;
        assert_eq!(cluster.metadata(ledger).state(), LedgerState::Open);
        let [row] = &daemon.recovery.list(|_| {}).await.unwrap()[..] else { panic!("one row") };
        assert_eq!(row.code, "recovery-failed");
        assert!(row.reason.contains("--assume-intact b1 with"), "{row:?}");

        cluster.start(2);
        cluster.repaired(ledger).await;
        assert_eq!(cluster.bookies.entries(&b(1), ledger).len(), 10);
        assert_eq!(cluster.add(ledger, &cluster.metadata(ledger), 10, 16), Ok(()));
        daemon.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn java_workers_get_no_marker_for_an_open_ledger() {
    for (instances, is_other_lost) in [(false, false), (false, true), (true, false)] {
        let cluster = Cluster::new(4);
        let closed = cluster.ledger(&Spec { instances, ..Spec::on(&[1, 2, 3]) });
        let ledger = cluster.ledger(&Spec { instances, ..open(&[1, 2, 3]) });
        let daemon = cluster.daemon();
        sleep(MINUTE).await;
        let published = Arc::new(parking_lot::Mutex::new(Vec::new()));
        let log = published.clone();
        daemon.session.script(move |operation, key| {
            log.lock().extend((operation == Operation::Write).then(|| key.to_owned()));
            None
        });
        cluster.wipe(1);
        if is_other_lost {
            cluster.kill(2);
        }
        cluster.repaired(closed).await;
        cluster.start(2);
        cluster.repaired(ledger).await;
        daemon.stop().await;
        let was_marked = |ledger| published.lock().contains(&marker_key(ledger));
        assert!(was_marked(closed) && !was_marked(ledger));
    }
}

#[tokio::test(start_paused = true)]
async fn a_refilled_member_of_an_empty_ledger_is_believed_until_it_is_wiped_again() {
    for is_wiped_again in [false, true] {
        let cluster = Cluster::new(4);
        let ledger = cluster.ledger(&Spec { entries: 0, ..open(&[1, 2, 3]) });
        cluster.wipe(3);
        cluster.recovery().run_once(|_| {}).await.unwrap();
        // This is a stored format.
        let key = format!("refilled/L{:010}", ledger.get());
        assert_eq!(cluster.get(&key).unwrap().value, "2 b3\n");
        if is_wiped_again {
            cluster.wipe(3);
        }
        cluster.kill(1);
        for _ in 0..2 {
            cluster.recovery().run_once(|_| {}).await.unwrap();
        }
        assert_eq!(entries(&cluster, ledger), (!is_wiped_again).then_some(0));
        assert_eq!(cluster.get(&key).is_some(), is_wiped_again);
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_with_a_new_cookie_is_not_believed_for_its_first_entry() {
    let cluster = Cluster::new(3);
    let ledger = cluster.ledger(&open(&[1, 2]));
    cluster.wipe(1);
    (0..9).for_each(|entry| cluster.add(ledger, &cluster.metadata(ledger), entry, 16).unwrap());
    cluster.kill(2);
    let report = cluster.recovery().run_once(|_| {}).await.unwrap();
    assert_eq!(codes(&report), [(ledger, "recovery-failed")]);
    cluster.start(2);
    assert_eq!(cluster.recovery().run_once(|_| {}).await.unwrap().repaired, [ledger]);
    cluster.kill(2);
    cluster.recovery().run_once(|_| {}).await.unwrap();
    assert_eq!(entries(&cluster, ledger), Some(10));
}

#[tokio::test(start_paused = true)]
async fn repairing_an_earlier_fragment_does_not_end_the_doubt() {
    let cluster = Cluster::new(4);
    let ensembles = vec![(0, vec![3, 2]), (4, vec![1, 2])];
    let ledger = cluster.ledger(&Spec { ensembles, ..open(&[1, 2]) });
    cluster.wipe(1);
    (4..9).for_each(|entry| cluster.add(ledger, &cluster.metadata(ledger), entry, 16).unwrap());
    cluster.kill(2);
    let report = cluster.recovery().run_once(|_| {}).await.unwrap();
    assert_eq!(codes(&report), [(ledger, "recovery-failed")]);
    assert_ne!(cluster.ensembles(ledger)[0], [3, 2]);
    // This is a stored format.
    let record = cluster.get(&format!("refilled/{}", ledger.name())).unwrap();
    assert_eq!(record.value, "doubted 2 b1\n");
    cluster.start(2);
    cluster.recovery().run_once(|_| {}).await.unwrap();
    cluster.kill(2);
    cluster.recovery().run_once(|_| {}).await.unwrap();
    assert_eq!(entries(&cluster, ledger), Some(10));
}

#[tokio::test(start_paused = true)]
async fn a_wiped_bookie_is_refilled_although_a_java_worker_keeps_the_lock() {
    let cluster = Cluster::new(3);
    let ledger = cluster.ledger(&Spec::on(&[1, 2, 3]));
    cluster.wipe(3);
    cluster.set(&lock_key(ledger), encode_owner("bookie-1.example"));
    let report = cluster.recovery().run_once(|_| {}).await.unwrap();
    assert_eq!(codes(&report), [(ledger, "locked")]);
    assert!(cluster.is_whole(ledger) && cluster.is_marked(ledger));

    cluster.kill(3);
    let daemon = cluster.daemon();
    sleep(10 * MINUTE).await;
    cluster.wipe(3);
    sleep(MINUTE).await;
    assert!(cluster.is_whole(ledger), "the replacement came late");
    daemon.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_full_check_repairs_a_replica_above_the_lac() {
    let cluster = Cluster::new(2);
    let ledger = cluster.ledger(&open(&[1, 2]));
    cluster.corrupt(1, ledger, 9);
    let (recovery, _session) =
        cluster.session(Options { check_every_entry: true, ..Options::default() });
    assert_eq!(recovery.check_and_run_once(|_| {}).await.unwrap().repaired, [ledger]);
    assert!(cluster.is_whole(ledger));
}

#[tokio::test(start_paused = true)]
async fn a_record_or_marker_that_may_not_be_read_is_listed() {
    for folder in ["possible-data-loss", "unverified", "underreplicated"] {
        let cluster = Cluster::new(1);
        let ledger = cluster.ledger(&Spec::on(&[1]));
        let key = format!("{folder}/{}", ledger.name());
        cluster.set(&key, "b1".into());
        let (recovery, session) = cluster.session(Options::default());
        session.script(move |_, asked| (asked == key).then_some(Trouble::Refuse));
        assert_eq!(recovery.list(|_| {}).await.unwrap()[0].code, "metadata-store", "{folder}");
        let report = recovery.run_once(|_| {}).await;
        assert!(!report.is_ok_and(|it| it.blocked.is_empty()), "{folder}");
    }
}

#[tokio::test(start_paused = true)]
async fn no_command_believes_a_bookie_that_was_wiped_while_no_daemon_ran() {
    let cluster = Cluster::new(3);
    let ledger = cluster.ledger(&open(&[1, 2]));
    cluster.wipe(1);
    cluster.kill(2);
    let (client, password) = (cluster.other_client(ClientConfig::default()), "secret".into());
    assert!(client.open(ledger, &password).await.is_err());
    assert!(client.check(ledger, |_| {}).await.is_err());
    let report = cluster.recovery().decommission(&b(2), Decommission::default(), |_| {}).await;
    assert_eq!(codes(&report.unwrap()), [(ledger, "recovery-failed")]);
    assert_eq!(cluster.metadata(ledger).state(), LedgerState::Open);
    let error = client.recover(ledger, &password).await.unwrap_err();
    assert!(error.to_string().contains("b1 has a new instance ID"), "{error}");

    cluster.start(2);
    client.recover(ledger, &password).await.unwrap();
    assert_eq!(entries(&cluster, ledger), Some(10));
}

#[tokio::test(start_paused = true)]
async fn a_wipe_that_no_daemon_saw_is_listed_and_repaired() {
    for once in [true, false] {
        let cluster = Cluster::new(3);
        let ledgers = [Spec::on(&[1, 2]), open(&[1, 2]), Spec::on(&[1]), open(&[1])];
        let [closed, open, single, open_single] = ledgers.map(|spec| cluster.ledger(&spec));
        cluster.wipe(1);
        cluster.ledger(&Spec::on(&[1, 2]));
        let lost = [(single, "single-replica"), (open_single, "single-replica")];
        cluster.assert_listed(&[[(closed, "unmarked"), (open, "unmarked")], lost].concat()).await;
        if once {
            let report = cluster.recovery().run_once(|_| {}).await.unwrap();
            assert_eq!((codes(&report), report.repaired), (lost.to_vec(), vec![closed, open]));
        } else {
            let daemon = cluster.daemon();
            sleep(MINUTE).await;
            daemon.stop().await;
        }
        assert!(cluster.is_whole(closed) && cluster.is_whole(open));
        cluster.assert_listed(&lost).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_bookie_that_joined_later_and_has_its_entries_is_believed() {
    let cluster = Cluster::new(2);
    let ledger = cluster.ledger(&open(&[1, 2]));
    cluster.join(3);
    let changed = cluster.metadata(ledger).ensemble_changed(EntryId(10), vec![b(3), b(2)]).unwrap();
    cluster.set(&ledger_key(ledger), encode_metadata(&changed));
    cluster.add(ledger, &changed, 10, 16).unwrap();
    cluster.assert_listed(&[]).await;
    cluster.kill(2);
    cluster.join(4);
    assert_eq!(codes(&cluster.recovery().run_once(|_| {}).await.unwrap()), []);
    assert_eq!(entries(&cluster, ledger), Some(11));
    cluster.assert_listed(&[]).await;
}

#[tokio::test(start_paused = true)]
async fn a_partly_refilled_bookie_is_not_believed_and_a_refilled_one_is() {
    let cluster = Cluster::new(3);
    let ledger = cluster.ledger(&open(&[1, 2]));
    cluster.wipe(1);
    cluster.mark(ledger, &[1]);
    cluster.corrupt(2, ledger, 5);
    assert_eq!(cluster.recovery().repair(ledger).await.unwrap_err().code(), "unreadable-entry");
    cluster.kill(2);
    let report = cluster.recovery().run_once(|_| {}).await.unwrap();
    assert_eq!((report.blocked.len(), entries(&cluster, ledger)), (1, None));

    cluster.start(2);
    cluster.bookies.remove_entry(&b(2), ledger, EntryId(5));
    cluster.add(ledger, &cluster.metadata(ledger), 5, 16).unwrap();
    assert_eq!(cluster.recovery().repair(ledger).await, Ok(Repaired::Restored));
    cluster.kill(2);
    assert_eq!(codes(&cluster.recovery().run_once(|_| {}).await.unwrap()), []);
    assert_eq!(entries(&cluster, ledger), Some(10));
}

#[tokio::test(start_paused = true)]
async fn a_bookie_that_lost_its_data_but_not_its_cookie_cuts_no_confirmed_entry() {
    let cluster = Cluster::new(4);
    let ledger = cluster.ledger(&Spec { write_quorum: 2, ..open(&[1, 2, 3]) });
    cluster.bookies.wipe(&b(1), cluster.bookies.instance(&b(1)).unwrap());
    cluster.kill(2);
    let recovery_start = crate::RecoveryStart::LastKey;
    let client = cluster.other_client(ClientConfig { recovery_start, ..ClientConfig::default() });
    assert!(client.recover(ledger, &"secret".into()).await.is_err());
    assert_eq!(entries(&cluster, ledger), None);
}

#[tokio::test(start_paused = true)]
async fn a_marker_stays_while_the_source_is_silent() {
    let faults = [Fault::LoseRequests, Fault::Answer(BookieError::Unreachable)];
    for (fault, entries) in faults.into_iter().flat_map(|fault| [(fault, 1), (fault, 10)]) {
        let cluster = Cluster::new(2);
        let ledger = cluster.ledger(&Spec { entries, ..open(&[1, 2]) });
        cluster.wipe(1);
        cluster.mark(ledger, &[1]);
        cluster.transport.inject(&b(2), fault);
        assert_eq!(cluster.recovery().repair(ledger).await.unwrap_err().code(), "recovery-failed");
        assert!(cluster.is_marked(ledger));
        cluster.transport.heal(&b(2));
        assert_eq!(cluster.recovery().repair(ledger).await, Ok(Repaired::Restored));
        assert!(cluster.is_whole(ledger));
    }
}

#[tokio::test(start_paused = true)]
async fn no_other_or_older_marker_fences_a_writer_within_the_delay() {
    for marker in ["replica: \"b1\"", "replica: \"b2\"", "\u{1}garbage"] {
        let cluster = Cluster::new(4);
        let ledger = cluster.ledger(&open(&[1, 2, 3]));
        cluster.recovery().set_lost_bookie_delay(10 * MINUTE).await.unwrap();
        let daemons = [cluster.daemon(), cluster.daemon()];
        sleep(MINUTE).await;
        cluster.kill(2);
        cluster.set(&marker_key(ledger), marker.into());
        sleep(9 * MINUTE).await;
        assert_eq!(cluster.metadata(ledger).state(), LedgerState::Open, "{marker}");
        cluster.repaired(ledger).await;
        assert_eq!(entries(&cluster, ledger), Some(10));
        for daemon in daemons {
            daemon.stop().await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_bookie_that_stops_during_an_audit_gets_its_delay() {
    let cluster = Cluster::new(4);
    let ledger = cluster.ledger(&Spec::on(&[1, 2, 3]));
    cluster.recovery().set_lost_bookie_delay(10 * MINUTE).await.unwrap();
    let (daemon, mut operator) = (cluster.daemon(), Some(cluster.clone()));
    daemon.session.script(move |_, key| {
        operator.take_if(|_| key == ledger_key(ledger))?.kill(3);
        None
    });
    sleep(9 * MINUTE).await;
    assert!(!cluster.is_registered(&b(3)) && cluster.ensembles(ledger) == [[1, 2, 3]]);
    cluster.repaired(ledger).await;
    daemon.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_check_that_could_not_read_is_listed_repeated_and_not_recorded() {
    let cluster = Cluster::new(2);
    let (closed, open) = (cluster.ledger(&Spec::on(&[1, 2])), cluster.ledger(&open(&[1, 2])));
    cluster.corrupt(2, closed, 19);
    [1, 2].into_iter().for_each(|bookie| cluster.transport.inject(&b(bookie), Fault::LoseRequests));
    let daemon = cluster.daemon_with(Options::default());
    let is_recorded = async || daemon.recovery.status().await.unwrap().last_check.is_some();
    sleep(30 * MINUTE).await;
    assert!(!is_recorded().await);
    cluster.assert_listed(&[(closed, "unverified"), (open, "unverified")]).await;
    // This is a stored format.
    let record = cluster.get(&format!("unverified/L{:010}", closed.get())).unwrap();
    assert!(record.value.starts_with(b"cannot verify the replicas on b1: it timed out"));
    assert_eq!(cluster.recovery().run_once(|_| {}).await.unwrap().blocked.len(), 2);

    [1, 2].into_iter().for_each(|bookie| cluster.transport.heal(&b(bookie)));
    until("the check is recorded", is_recorded).await;
    cluster.repaired(closed).await;
    cluster.assert_listed(&[]).await;
    daemon.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_sample_does_not_clear_a_full_check_that_failed() {
    let cluster = Cluster::new(2);
    let ledger = cluster.ledger(&Spec::on(&[1, 2]));
    cluster.corrupt(2, ledger, 9);
    cluster.transport.inject(&b(2), Fault::LoseRequests);
    for check_every_entry in [false, true, false] {
        let (recovery, _session) =
            cluster.session(Options { check_every_entry, ..Options::default() });
        assert_eq!(recovery.check_and_run_once(|_| {}).await.unwrap().blocked.len(), 1);
    }
    // This is a stored format.
    let record = cluster.get(&format!("unverified/L{:010}", ledger.get())).unwrap();
    assert!(record.value.starts_with(b"full check: cannot verify"));

    cluster.transport.heal(&b(2));
    assert_eq!(cluster.recovery().run_once(|_| {}).await.unwrap().repaired, [ledger]);
    assert!(cluster.is_whole(ledger));
}

#[tokio::test(start_paused = true)]
async fn a_gap_is_repaired_although_a_java_worker_deletes_its_marker() {
    let cluster = Cluster::new(2);
    let ledger = cluster.ledger(&Spec::on(&[1, 2]));
    cluster.corrupt(2, ledger, 9);
    let (recovery, _session) =
        cluster.session(Options { check_every_entry: true, ..Options::default() });
    recovery.check([ledger].into(), &mut |_| {}).await.unwrap();
    cluster.delete(&marker_key(ledger));

    assert_eq!(cluster.recovery().run_once(|_| {}).await.unwrap().repaired, [ledger]);
    assert!(cluster.is_whole(ledger));
}

#[tokio::test(start_paused = true)]
async fn an_entry_that_may_be_intact_gets_no_destructive_advice() {
    for (error, advice) in [
        (BookieError::BadRequest, "may be intact, so add ?bookie-frame-size=BYTES"),
        (BookieError::NotAuthenticated, "may be intact, so check the credentials"),
        (BookieError::Unreachable, "may be intact, so bring these bookies back"),
    ] {
        let cluster = Cluster::new(3);
        let ledger = cluster.ledger(&Spec::on(&[1, 2]));
        cluster.kill(2);
        cluster.transport.inject(&b(1), Fault::Answer(error));
        let said = cluster.recovery().repair(ledger).await.unwrap_err().to_string();
        assert!(said.contains(advice), "{said}");
        assert!(!said.contains("delete") && !said.contains("backup"), "{said}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_bookie_is_not_called_decommissioned_while_a_ledger_cannot_be_read() {
    let cluster = Cluster::new(2);
    let ledger = cluster.ledger(&Spec::on(&[1, 7]));
    let (recovery, session) = cluster.session(Options::default());
    session.script(move |_, key| (key == ledger_key(ledger)).then_some(Trouble::Fail));
    let refused = recovery.decommission(&b(7), Decommission::default(), |_| {}).await;
    assert!(matches!(refused, Err(Error::Metadata(_))), "{refused:?}");
}

#[tokio::test(start_paused = true)]
async fn a_failed_recovery_keeps_the_proof_of_a_bookie_that_joined_later() {
    for is_wiped_afterwards in [false, true] {
        let cluster = Cluster::new(2);
        let ledger = cluster.ledger(&open(&[1, 2]));
        cluster.join(3);
        let changed = cluster.metadata(ledger).ensemble_changed(EntryId(10), vec![b(3), b(2)]);
        cluster.set(&ledger_key(ledger), encode_metadata(&changed.unwrap()));
        cluster.add(ledger, &cluster.metadata(ledger), 10, 16).unwrap();
        [1, 2].into_iter().for_each(|bookie| cluster.kill(bookie));
        let (client, password) = (cluster.other_client(ClientConfig::default()), "secret".into());
        let error = client.recover(ledger, &password).await.unwrap_err();
        assert!(matches!(error, crate::recover::Error::WriteBack { .. }), "{error}");
        // This is a stored format.
        assert_eq!(cluster.metadata(ledger).custom()["georepl/witness/b3"], b"2");

        cluster.start(1);
        if is_wiped_afterwards {
            cluster.wipe(3);
        }
        let recovered = client.recover(ledger, &password).await;
        assert_eq!(
            entries(&cluster, ledger),
            (!is_wiped_afterwards).then_some(11),
            "{recovered:?}"
        );
        assert_eq!(cluster.metadata(ledger).witnesses().len(), usize::from(is_wiped_afterwards));
    }
}

#[tokio::test(start_paused = true)]
async fn a_ledger_check_finds_a_lost_replica_above_the_lac() {
    let damages: [fn(&Cluster, LedgerId); 3] = [
        |cluster, _| cluster.wipe(1),
        |cluster, _| cluster.kill(1),
        |cluster, ledger| cluster.corrupt(1, ledger, 0),
    ];
    for (damage, instances) in damages.into_iter().flat_map(|it| [(it, false), (it, true)]) {
        let cluster = Cluster::new(2);
        let ledger = cluster.ledger(&Spec { entries: 1, instances, ..open(&[1, 2]) });
        let client = cluster.other_client(ClientConfig::default());
        let found = async || {
            let report = client.check(ledger, |_| {}).await.unwrap();
            (report.last_add_confirmed, report.fragments[0].entries_under_replicated)
        };
        assert_eq!(found().await, (None, 0));
        damage(&cluster, ledger);
        assert_eq!(found().await, (None, 1), "instances: {instances}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_ledger_check_reads_a_long_tail_above_the_lac() {
    let cluster = Cluster::new(2);
    let ledger = cluster.ledger(&Spec { entries: 0, ..open(&[1, 2]) });
    for entry in 0..200 {
        cluster.add_with_lac(ledger, &cluster.metadata(ledger), (entry, None), 16).unwrap();
    }
    cluster.corrupt(1, ledger, 150);
    let report = cluster.other_client(ClientConfig::default()).check(ledger, |_| {}).await.unwrap();
    assert_eq!((report.stored_lac, report.under_replicated().count()), (None, 1));
}

#[tokio::test(start_paused = true)]
async fn a_ledger_check_does_not_report_an_add_in_flight() {
    for ensemble in [&[1, 2][..], &[1, 2, 3]] {
        let cluster = Cluster::new(3);
        let ledger = cluster.ledger(&open(ensemble));
        cluster.bookies.remove_entry(&b(1), ledger, EntryId(9));
        let report = cluster.other_client(ClientConfig::default()).check(ledger, |_| {}).await;
        assert_eq!(report.unwrap().under_replicated().count(), 0);
    }
}

/// Like TCP to an address that no registration vouches for.
struct Anonymous<T: ?Sized>(Arc<T>);

impl BookieTransport for Anonymous<crate::MemoryBookies> {
    fn submit(&self, bookie: &BookieId, batch: &mut Vec<Request>, sink: &Arc<dyn CompletionSink>) {
        let sink: Arc<dyn CompletionSink> = Arc::new(Anonymous(sink.clone()));
        self.0.submit(bookie, batch, &sink);
    }
}

impl CompletionSink for Anonymous<dyn CompletionSink> {
    fn complete(&self, batch: &mut Vec<Response>) {
        batch.iter_mut().for_each(|response| response.instance = None);
        self.0.complete(batch);
    }
}

#[tokio::test(start_paused = true)]
async fn an_unknown_bookie_at_the_address_of_a_member_ends_no_ledger() {
    let cluster = Cluster::new(3);
    let ledger = cluster.ledger(&Spec { instances: true, ..open(&[1, 2]) });
    cluster.wipe(1);
    cluster.registry.unregister(&b(1));
    cluster.kill(2);
    let (store, registry) = (cluster.store.clone(), cluster.registry.clone());
    let transport = Arc::new(Anonymous(cluster.bookies.clone()));
    let client = LedgerClient::new(transport, store, registry, ClientConfig::default());
    let error = client.recover(ledger, &"secret".into()).await.unwrap_err().to_string();
    // Without --yes, the advised command first says what it can lose.
    assert!(error.contains("if b1 kept all data") && !error.contains("--yes"), "{error}");
    cluster.start(2);
    client.recover(ledger, &"secret".into()).await.unwrap();
    assert_eq!(entries(&cluster, ledger), Some(10));
}

#[tokio::test(start_paused = true)]
async fn a_ledger_check_does_not_believe_an_unknown_bookie() {
    let cluster = Cluster::new(2);
    let ledger = cluster.ledger(&Spec { entries: 1, ..open(&[1, 2]) });
    cluster.wipe(1);
    cluster.registry.unregister(&b(1));
    let store = Arc::new(super::session::Session::new(cluster.clone()));
    let transport = Arc::new(Anonymous(cluster.bookies.clone()));
    let client =
        LedgerClient::new(transport, store, cluster.registry.clone(), ClientConfig::default());
    assert_eq!(client.check(ledger, |_| {}).await.unwrap().under_replicated().count(), 1);
}

#[tokio::test(start_paused = true)]
async fn list_does_not_repeat_a_cause_that_is_gone() {
    let cluster = Cluster::new(2);
    let (ledger, recovery) = (cluster.ledger(&Spec::on(&[1, 2])), cluster.recovery());
    cluster.transport.inject(&b(2), Fault::Answer(BookieError::Unreachable));
    recovery.check_and_run_once(|_| {}).await.unwrap();
    let reason = async || recovery.list(|_| {}).await.unwrap().remove(0).reason;
    assert!(reason().await.contains("b2: it is unreachable"));
    cluster.transport.heal(&b(2));
    assert!(reason().await.starts_with("its bookies respond"));
    cluster.corrupt(2, ledger, 0);
    cluster.assert_listed(&[(ledger, "unmarked")]).await;
    recovery.check_and_run_once(|_| {}).await.unwrap();
    cluster.assert_listed(&[]).await;
}
