//! Rack-aware replacement, and the repair of ledgers that violate the placement policy.

use super::*;
use crate::placement::Placement;

/// Bookie 6 is alone in its rack.
fn racked() -> Cluster {
    let cluster = Cluster::new(6);
    let rack = |number| (b(number).to_string(), if number == 6 { "/b" } else { "/a" }.to_owned());
    cluster.registry.set_placement(Placement::new((1..=6).map(rack)));
    cluster
}

#[tokio::test(start_paused = true)]
async fn a_replacement_is_in_another_rack_than_the_survivor() {
    let cluster = racked();
    let ledgers = [(); 8].map(|()| cluster.ledger(&Spec::on(&[1, 2])));
    cluster.kill(2);
    cluster.recovery().run_once(|_| {}).await.unwrap();
    assert!(ledgers.iter().all(|ledger| cluster.ensembles(*ledger) == [[1, 6]]));
}

#[tokio::test(start_paused = true)]
async fn misplaced_ledgers_are_moved_only_on_request_and_only_if_that_helps() {
    let cluster = racked();
    let misplaced = cluster.ledger(&Spec::on(&[1, 2, 3]));
    let open = cluster.ledger(&Spec { closed: false, ..Spec::on(&[1, 2]) });
    // Four write sets of two bookies would need two bookies in the second rack.
    let hopeless = cluster.ledger(&Spec { write_quorum: 2, ..Spec::on(&[1, 2, 3, 4]) });
    assert_eq!(cluster.recovery().run_once(|_| {}).await, Ok(Report::default()));

    let (recovery, _) = cluster.session(Options { repair_placement: true, ..Options::default() });
    let report = recovery.run_once(|_| {}).await.unwrap();
    assert_eq!((codes(&report), report.repaired), (vec![], vec![misplaced]));
    assert!(cluster.ensembles(misplaced)[0].contains(&6) && cluster.is_whole(misplaced));
    assert_eq!(cluster.ensembles(open), [[1, 2]]);
    assert_eq!(cluster.ensembles(hopeless), [[1, 2, 3, 4]]);
    assert_eq!(cluster.leftovers(), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn another_auditors_placement_marker_stays_until_the_racks_are_known() {
    let cluster = Cluster::new(6);
    let ledger = cluster.ledger(&Spec::on(&[1, 2]));
    cluster.mark(ledger, &[]);
    let daemon = cluster.daemon();
    sleep(MINUTE).await;
    assert_eq!(daemon.recovery.list(|_| {}).await.unwrap()[0].code, "placement");
    cluster.registry.set_placement(racked().client().registry().placement());
    cluster.repaired(ledger).await;
    assert!(cluster.ensembles(ledger)[0].contains(&6));
    daemon.stop().await;
}
