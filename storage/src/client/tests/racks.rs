//! Creation, ensemble changes and recovery follow the registry's racks.

use super::*;
use crate::placement::Placement;

/// b1 and b2 are in one rack, and b3 to b10 in another.
fn two_racks() -> (Cluster, Placement) {
    let cluster = Cluster::with_spares(7);
    let rack =
        |number| (format!("b{number}"), if number <= 2 { "small" } else { "large" }.to_owned());
    let placement = Placement::new((1..=10).map(rack));
    cluster.registry.set_placement(placement.clone());
    (cluster, placement)
}

fn member_in_small_rack(metadata: &LedgerMetadata, placement: &Placement) -> BookieId {
    let (_, ensemble) = metadata.last_ensemble();
    assert!(placement.adheres(metadata.sizes(), ensemble), "{ensemble:?}");
    ensemble.iter().find(|id| placement.rack_of(id) == Some("/small")).unwrap().clone()
}

#[tokio::test(start_paused = true)]
async fn writer_replaces_a_bookie_within_its_rack() {
    for _ in 0..10 {
        let (cluster, placement) = two_racks();
        let (writer, mut told) = cluster.create_with((2, 2, 2)).await;
        let lost = member_in_small_rack(&writer.metadata(), &placement);
        cluster.bookies.down(&lost);
        writer.append(payloads(1)).unwrap();
        assert_eq!(told.recv().await, Some(Told::Confirmed(0)));
        assert_ne!(member_in_small_rack(&writer.metadata(), &placement), lost);
    }
}

#[tokio::test(start_paused = true)]
async fn recovery_replaces_a_bookie_within_its_rack() {
    for _ in 0..10 {
        let (cluster, placement) = two_racks();
        let (writer, mut told) = cluster.create_with((2, 2, 2)).await;
        writer.append(payloads(1)).unwrap();
        assert_eq!(told.recv().await, Some(Told::Confirmed(0)));
        let (ledger, lost) = (writer.id(), member_in_small_rack(&writer.metadata(), &placement));
        drop(writer);
        cluster.bookies.down(&lost);
        let reader = cluster.recover(ledger).await.unwrap();
        assert_ne!(member_in_small_rack(&reader.metadata(), &placement), lost);
    }
}
