//! Real bookies behind slow links, with the default timeouts.

use std::collections::HashMap;
use std::sync::Arc;

use georepl_storage::wire::{BookieAddress, Limits, Protocol, TcpBookies, TcpConfig};
use georepl_storage::{BookieId, ClientConfig, EntryId, LedgerClient, MemoryBookieRegistry};
use georepl_tests::throttle::slow_link;

use super::{World, create, password, payloads};

const ENTRIES: u64 = 1_200;
const BYTES: usize = 10_000;

/// Writes 12 MB at once and reads it back. The slowest link needs longer than either request timeout.
async fn write_and_read(world: &World, protocol: Protocol, rates: [u64; 3]) {
    let mut links = HashMap::new();
    for (bookie, rate) in world.rig.bookies().iter().zip(rates) {
        links.insert(
            BookieId::from(bookie.as_str()),
            Arc::<str>::from(slow_link(bookie, rate).await),
        );
    }
    let registry = Arc::new(MemoryBookieRegistry::new(links.keys().cloned()));
    let resolve =
        move |id: &BookieId| Some(BookieAddress { host_port: links[id].clone(), instance: None });
    let config =
        TcpConfig { limits: Limits { protocol, ..Limits::default() }, ..TcpConfig::default() };
    let bookies = Arc::new(TcpBookies::new(Arc::new(resolve), config));
    let client = LedgerClient::new(bookies, world.store.clone(), registry, ClientConfig::default());

    let (writer, _told) = create(&client).await;
    writer.append(payloads(3, 0..ENTRIES, BYTES)).expect("it is open");
    assert_eq!(writer.close().await.expect("no add fails").last_entry, Some(EntryId(ENTRIES - 1)));
    assert_eq!((writer.stats(), writer.shortfalls()), Default::default(), "{protocol:?} {rates:?}");
    let reader = client.open(writer.id(), &password()).await.expect("it is closed");
    let read = reader.read(EntryId::FIRST, EntryId(ENTRIES - 1)).await.expect("no read fails");
    assert!(read.into_iter().map(|entry| entry.payload).eq(payloads(3, 0..ENTRIES, BYTES)));
}

#[tokio::test(flavor = "multi_thread")]
async fn throttled_bookies_stay_in_the_ensemble_and_get_every_entry() {
    let world = World::new(3).await;
    // A bookie's first add is slow, because its JVM is cold.
    let (warm_up, _told) = world.create().await;
    warm_up.append(payloads(3, 0..100, BYTES)).expect("it is open");
    warm_up.close().await.expect("no add fails");
    let (all, one) = ([1_000_000; 3], [1_000_000, 60_000_000, 60_000_000]);
    tokio::join!(
        write_and_read(&world, Protocol::V2, all),
        write_and_read(&world, Protocol::V3, all),
        write_and_read(&world, Protocol::V2, one),
        write_and_read(&world, Protocol::V3, one),
    );
}
