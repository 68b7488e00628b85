//! The election, the lost-bookie delay, the switch and the periodic check.

use super::*;
use crate::bookie::rules::Mode;
use crate::metadata::MetadataStore;

#[tokio::test(start_paused = true)]
async fn one_daemon_is_elected_and_the_next_takes_over_when_its_session_ends() {
    let cluster = Cluster::new(4);
    let ledger = cluster.ledger(&Spec::on(&[1, 2, 3]));
    let first = cluster.daemon();
    sleep(MINUTE).await;
    let second = cluster.daemon();
    sleep(MINUTE).await;
    let auditor = async || cluster.recovery().status().await.unwrap().auditor;
    assert_eq!(auditor().await.as_ref(), Some(&first.recovery.shared.identity));
    first.session.expire();
    sleep(MINUTE).await;
    assert_eq!(auditor().await.as_ref(), Some(&second.recovery.shared.identity));
    assert_eq!(cluster.children("underreplication/auditorelection").len(), 2, "the first rejoined");

    second.crash().await;
    cluster.kill(3);
    cluster.repaired(ledger).await;
    first.stop().await;
}

/// A cluster with a delay of ten minutes, whose bookie 3 has been absent for five.
async fn delayed() -> (Cluster, LedgerId, cluster::Daemon) {
    let cluster = Cluster::new(6);
    let ledger = cluster.ledger(&Spec::on(&[1, 2, 3]));
    cluster.recovery().set_lost_bookie_delay(10 * MINUTE).await.unwrap();
    cluster.kill(3);
    let daemon = cluster.daemon_with(Options::default());
    sleep(5 * MINUTE).await;
    assert_eq!((cluster.ensembles(ledger), cluster.leftovers()), (vec![vec![1, 2, 3]], vec![]));
    (cluster, ledger, daemon)
}

#[tokio::test(start_paused = true)]
async fn a_rolling_restart_within_the_delay_moves_nothing() {
    let (cluster, ledger, daemon) = delayed().await;
    for (back, next) in [(3, 2), (2, 1)] {
        cluster.start(back);
        cluster.kill(next);
        sleep(Duration::from_secs(5)).await;
        cluster.recovery().set_lost_bookie_delay(10 * MINUTE).await.unwrap();
        sleep(9 * MINUTE).await;
    }
    assert_eq!(cluster.ensembles(ledger), [[1, 2, 3]]);
    sleep(2 * MINUTE).await;
    assert!(cluster.is_whole(ledger), "bookie 1 did not come back");
    daemon.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_trigger_a_shorter_delay_or_a_second_loss_ends_the_delay() {
    for cause in 0..3 {
        let (cluster, ledger, daemon) = delayed().await;
        match cause {
            0 => cluster.recovery().trigger_audit().await.unwrap(),
            1 => cluster.recovery().set_lost_bookie_delay(MINUTE).await.unwrap(),
            _ => cluster.kill(6),
        }
        sleep(Duration::from_secs(3)).await;
        assert!(cluster.is_whole(ledger), "cause {cause}");
        daemon.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn bookie_that_returns_and_is_lost_again_while_the_auditor_waits_is_audited_again() {
    // Without a spare bookie, the ledger keeps naming the lost one.
    let cluster = Cluster::new(3);
    let ledger = cluster.ledger(&Spec::on(&[1, 2, 3]));
    // Only the audit may mark the ledger here, so the periodic check is off.
    let daemon = cluster.daemon_with(Options { check_interval: None, ..Options::default() });
    cluster.kill(3);
    until("the first loss is marked", async || cluster.is_marked(ledger)).await;

    daemon.session.script(|_, key| (key == "cookies").then_some(Trouble::Fail));
    cluster.start(3);
    cluster.repaired(ledger).await;
    cluster.kill(3);
    daemon.session.script(|_, _| None);
    until("the second loss is marked", async || cluster.is_marked(ledger)).await;
    daemon.stop().await;
}

#[tokio::test(start_paused = true)]
async fn nothing_is_marked_or_repaired_while_disabled() {
    let cluster = Cluster::new(4);
    let [marked, unmarked] = [(); 2].map(|()| cluster.ledger(&Spec::on(&[1, 2, 3])));
    let (daemon, admin) = (cluster.daemon(), cluster.recovery());
    admin.set_enabled(false).await.unwrap();
    sleep(MINUTE).await;
    cluster.kill(3);
    cluster.mark(marked, &[3]);
    sleep(10 * MINUTE).await;
    let codes: Vec<_> = admin.list(|_| {}).await.unwrap().into_iter().map(|row| row.code).collect();
    assert_eq!(codes, ["queued", "unmarked"]);
    assert_eq!(admin.run_once(|_| {}).await, Err(Error::Disabled));
    admin.set_enabled(true).await.unwrap();
    cluster.repaired(marked).await;
    cluster.repaired(unmarked).await;
    daemon.stop().await;
}

#[tokio::test(start_paused = true)]
async fn read_only_bookies_and_an_empty_registry_mark_nothing() {
    let cluster = Cluster::new(4);
    let ledger = cluster.ledger(&Spec::on(&[1, 2, 3]));
    cluster.start_in(3, Mode::ReadOnly);
    assert_eq!(cluster.recovery().check_and_run_once(|_| {}).await, Ok(Report::default()));
    cluster.registry.set([]);
    assert_eq!(cluster.recovery().run_once(|_| {}).await, Err(Error::NoBookies));
    assert!(!cluster.is_marked(ledger));
}

#[tokio::test(start_paused = true)]
async fn a_check_samples_the_ends_of_each_replica_or_reads_every_entry() {
    let cluster = Cluster::new(3);
    let [end, middle] =
        [(); 2].map(|()| cluster.ledger(&Spec { write_quorum: 2, ..Spec::on(&[1, 2, 3]) }));
    cluster.corrupt(1, end, 18);
    cluster.corrupt(1, middle, 9);
    assert_eq!(cluster.recovery().check_and_run_once(|_| {}).await.unwrap().repaired, [end]);

    let daemon = cluster.daemon_with(Options { check_every_entry: true, ..Options::default() });
    cluster.repaired(middle).await;
    sleep(MINUTE).await;
    assert!(daemon.recovery.status().await.unwrap().last_check.is_some());
    cluster.corrupt(2, middle, 9);
    sleep(10 * MINUTE).await;
    assert!(!cluster.is_whole(middle), "the next check is due in a week");
    cluster.recovery().trigger_check().await.unwrap();
    cluster.repaired(middle).await;
    daemon.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_audit_that_could_not_read_a_ledger_is_repeated() {
    let cluster = Cluster::new(4);
    let [failing, other] = [(); 2].map(|()| cluster.ledger(&Spec::on(&[1, 2, 3])));
    cluster.kill(3);
    let daemon = cluster.daemon();
    daemon
        .session
        .script(move |_, key| (key == crate::ledger_key(failing)).then_some(Trouble::Fail));
    cluster.repaired(other).await;
    daemon.session.script(|_, _| None);
    cluster.repaired(failing).await;
    daemon.stop().await;
}

#[tokio::test(start_paused = true)]
async fn inspection_and_a_dry_run_write_nothing() {
    let cluster = Cluster::new(4);
    let ledger = cluster.ledger(&Spec::on(&[1, 2, 3]));
    cluster.kill(3);
    let (recovery, session) = cluster.session(Options::default());
    session.script(|operation, key| {
        assert_eq!(operation, Operation::Read, "{key}");
        None
    });
    assert_eq!(recovery.status().await.unwrap().marked, 0);
    assert_eq!(recovery.list(|_| {}).await.unwrap()[0].missing, [b(3)]);
    let bookies = recovery.bookies(|_| {}).await.unwrap();
    let found: Vec<_> =
        bookies.iter().map(|bookie| (bookie.mode.is_some(), bookie.ledgers)).collect();
    assert_eq!(found, [(true, 1), (true, 1), (false, 1), (true, 0)]);
    let how = Decommission { dry_run: true, delete_cookie: true, ..Decommission::default() };
    assert_eq!(recovery.decommission(&b(3), how, |_| {}).await.unwrap().repaired, [ledger]);
}

#[tokio::test(start_paused = true)]
async fn the_leader_of_pulsars_metadata_driver_is_the_auditor() {
    let cluster = Cluster::new(4);
    let ledger = cluster.ledger(&Spec::on(&[1, 2, 3]));
    let java = cluster.store.session();
    java.create_ephemeral("underreplication/leader", "\"b4:3181\"".into()).await.unwrap();
    cluster.kill(3);
    let daemon = cluster.daemon_with(Options::default());
    sleep(10 * MINUTE).await;
    let status = daemon.recovery.status().await.unwrap();
    assert_eq!((status.auditor.as_deref(), status.last_check), (Some("b4:3181"), None));
    cluster.assert_listed(&[(ledger, "unmarked")]).await;
    drop(java);
    cluster.repaired(ledger).await;
    daemon.stop().await;
}

#[tokio::test(start_paused = true)]
async fn only_an_operator_stores_the_delay_so_java_can_apply_its_own() {
    const DELAY: &str = "underreplication/lostBookieRecoveryDelay";
    let (cluster, spec) = (Cluster::new(4), Spec::on(&[1, 7]));
    let daemon = cluster.daemon();
    sleep(MINUTE).await;
    // No event reveals a bookie that has no cookie and never registered.
    let ledger = cluster.ledger(&spec);
    cluster.recovery().trigger_audit().await.unwrap();
    cluster.repaired(ledger).await;
    assert_eq!(cluster.get(DELAY), None);
    // This is a stored format.
    assert_eq!(cluster.get("audit-trigger").unwrap().value, "0");
    cluster.recovery().set_lost_bookie_delay(Duration::ZERO).await.unwrap();
    assert_eq!(cluster.get(DELAY).unwrap().value, "0");
    daemon.stop().await;
}

#[tokio::test(start_paused = true)]
async fn leftover_cookies_do_not_shorten_the_delay_of_another_bookie() {
    let cluster = Cluster::new(6);
    let ledger = cluster.ledger(&Spec::on(&[1, 2, 3]));
    cluster.recovery().set_lost_bookie_delay(10 * MINUTE).await.unwrap();
    cluster.kill(6);
    let daemon = cluster.daemon();
    sleep(5 * MINUTE).await;
    cluster.kill(3);
    sleep(9 * MINUTE).await;
    assert_eq!((cluster.ensembles(ledger), cluster.leftovers()), (vec![vec![1, 2, 3]], vec![]));
    cluster.repaired(ledger).await;
    daemon.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_bookie_without_a_cookie_ends_the_delay_only_if_a_ledger_names_it() {
    for (retired, is_spared) in [(6, true), (2, false)] {
        let cluster = Cluster::new(6);
        let ledger = cluster.ledger(&Spec::on(&[1, 2, 3]));
        cluster.recovery().set_lost_bookie_delay(10 * MINUTE).await.unwrap();
        let daemon = cluster.daemon();
        sleep(MINUTE).await;
        cluster.kill(retired);
        sleep(MINUTE).await;
        cluster.delete(&format!("cookies/b{retired}"));
        cluster.kill(3);
        sleep(MINUTE).await;
        assert_eq!(cluster.ensembles(ledger) == [[1, 2, 3]], is_spared);
        daemon.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_daemon_gives_a_bookie_without_a_cookie_its_delay() {
    let cluster = Cluster::new(4);
    let ledger = cluster.ledger(&Spec::on(&[1, 2, 3]));
    cluster.recovery().set_lost_bookie_delay(10 * MINUTE).await.unwrap();
    cluster.kill(3);
    cluster.delete("cookies/b3");
    let daemon = cluster.daemon();
    sleep(9 * MINUTE).await;
    assert_eq!(cluster.ensembles(ledger), [[1, 2, 3]]);
    cluster.repaired(ledger).await;
    daemon.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_bookie_that_no_ledger_names_any_more_does_not_end_the_delay() {
    let cluster = Cluster::new(6);
    let ledger = cluster.ledger(&Spec::on(&[1, 2, 3]));
    cluster.recovery().set_lost_bookie_delay(10 * MINUTE).await.unwrap();
    cluster.kill(3);
    cluster.delete("cookies/b3");
    let daemon = cluster.daemon();
    sleep(MINUTE).await;
    assert_eq!(cluster.recovery().run_once(|_| {}).await.unwrap().repaired, [ledger]);
    cluster.kill(1);
    sleep(5 * MINUTE).await;
    assert!(cluster.ensembles(ledger)[0].contains(&1));
    daemon.stop().await;
}
