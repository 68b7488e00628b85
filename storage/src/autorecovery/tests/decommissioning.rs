//! Decommission: its preconditions, how it ends, and the drain.

use super::*;
use crate::bookie::rules::Mode;
use crate::metadata::MetadataStore;
use crate::metadata::underreplication::lock_key;

const REMOVE: Decommission = Decommission { dry_run: false, drain: false, delete_cookie: true };

#[tokio::test(start_paused = true)]
async fn a_running_or_unknown_bookie_is_refused() {
    let cluster = Cluster::new(3);
    cluster.start_in(2, Mode::ReadOnly);
    let refusal =
        async |n| cluster.recovery().decommission(&b(n), REMOVE, |_| {}).await.unwrap_err();
    assert_eq!(refusal(1).await, Error::BookieWritable(b(1)));
    assert_eq!(refusal(2).await, Error::BookieRunning(b(2)));
    assert_eq!(refusal(7).await, Error::UnknownBookie(b(7)));
}

#[tokio::test(start_paused = true)]
async fn a_blocked_decommission_ends_with_its_reasons_and_can_be_resumed() {
    let cluster = Cluster::new(3);
    let wide = cluster.ledger(&Spec::on(&[1, 2, 3]));
    let locked = cluster.ledger(&Spec::on(&[1, 3]));
    let open = cluster.ledger(&Spec { closed: false, ..Spec::on(&[1, 3]) });
    let empty = cluster.ledger(&Spec { entries: 0, ..Spec::on(&[3]) });
    let java = cluster.store.session();
    java.create_ephemeral(&lock_key(locked), "java".into()).await.unwrap();
    cluster.kill(3);

    let mut repairs = Vec::new();
    let progress =
        |p: Progress| repairs.extend((p.phase == Phase::Repair).then_some((p.done, p.total)));
    let report = cluster.recovery().decommission(&b(3), REMOVE, progress).await.unwrap();
    assert_eq!(codes(&report), [(wide, "no-spare-bookie"), (locked, "locked")]);
    assert_eq!((report.repaired, report.cookie_deleted), (vec![open, empty], false));
    assert_eq!(repairs, [(0, 4), (1, 4), (2, 4), (3, 4), (4, 4)]);

    drop(java);
    cluster.start(4);
    let report = cluster.recovery().decommission(&b(3), REMOVE, |_| {}).await.unwrap();
    assert_eq!((codes(&report), report.repaired), (vec![], vec![wide, locked]));
    assert_eq!(cluster.children("cookies"), ["b1", "b2", "b4"]);
}

#[tokio::test(start_paused = true)]
async fn a_drain_saves_single_replicas_and_keeps_the_cookie_of_the_running_bookie() {
    let cluster = Cluster::new(2);
    let closed = cluster.ledger(&Spec::on(&[1]));
    let open = cluster.ledger(&Spec { closed: false, ..Spec::on(&[1]) });
    cluster.start_in(1, Mode::ReadOnly);
    let how = Decommission { drain: true, ..REMOVE };
    let report = cluster.recovery().decommission(&b(1), how, |_| {}).await.unwrap();
    assert_eq!((codes(&report), report.cookie_deleted), (vec![], false));
    cluster.kill(1);
    for ledger in [closed, open] {
        assert!(cluster.is_whole(ledger));
        assert_eq!(cluster.bookies.entries(&b(2), ledger).len(), 20);
    }
    assert!(cluster.recovery().decommission(&b(1), REMOVE, |_| {}).await.unwrap().cookie_deleted);
}
