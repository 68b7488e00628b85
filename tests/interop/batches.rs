//! Reads of several entries at once, which bookies know since 4.17.

use std::time::Duration;

use georepl_storage::wire::{Limits, Protocol, TcpConfig};
use georepl_storage::{BookKeeperConfig, ClientConfig, EntryId, LedgerClient, LedgerId, Storage};
use georepl_tests::rig::Rig;

use super::{password, payloads};

const ENTRIES: u64 = 1_000;

async fn client(rig: &Rig, batch_entries_max: u32) -> LedgerClient {
    let limits = Limits { protocol: Protocol::V2, batch_entries_max, ..Limits::default() };
    let bookies = TcpConfig { limits, ..TcpConfig::default() };
    let config = BookKeeperConfig { bookies, ..BookKeeperConfig::new(rig.uri()) };
    let storage = Storage::bookkeeper(config).await.expect("the cluster is there");
    storage.client(ClientConfig::default())
}

fn written(rig: &Rig, ensemble: &str, bytes: &str) -> LedgerId {
    let (sizes, entries) = (["--write-quorum", "2", "--ack-quorum", "2"], ENTRIES.to_string());
    let what = ["--entries", &entries, "--size", bytes, "--seed", "5", "--window", "100"];
    let write = ["write", "--ensemble", ensemble, "--password", "secret"];
    let answer = rig.tool(&[&write[..], &sizes, &what].concat());
    LedgerId(answer["ledger"].as_u64().unwrap_or_else(|| panic!("{answer}")))
}

#[tokio::test(flavor = "multi_thread")]
async fn entries_are_read_in_batches_where_each_bookie_has_all_of_them() {
    let rig = Rig::up(&["--no-autorecovery", "--bookies", "3"]);
    // In answers of 100 entries, in answers that are full before that, and one by one.
    for (ensemble, bytes) in [("2", 100), ("2", 30_000), ("3", 100)] {
        let ledger = written(&rig, ensemble, &bytes.to_string());
        // A new one: the last one leaves the bookie that was killed alone for a while.
        let client = client(&rig, 100).await;
        let reader = client.open(ledger, &password()).await.expect("it is closed");
        let read = async || {
            let mut read = Vec::new();
            for first in (0..ENTRIES).step_by(250) {
                let some = reader.read(EntryId(first), EntryId(first + 249)).await;
                read.extend(some.expect("its copies are good").into_iter().map(|e| e.payload));
            }
            assert!(read == payloads(5, 0..ENTRIES, bytes), "{ensemble} {bytes}");
        };
        read().await;
        // A bookie that does not answer is passed over, and so is one that is gone.
        let lost = reader.metadata().last_ensemble().1[0].clone();
        let number = rig.bookies().iter().position(|id| id == lost.as_str());
        let number = (1 + number.expect("it is one of the rig's")).to_string();
        rig.run(&["pause-bookie", &number]);
        tokio::time::timeout(Duration::from_secs(60), read()).await.expect("the others answer");
        rig.run(&["resume-bookie", &number]);
        rig.run(&["kill-bookie", &number]);
        tokio::time::timeout(Duration::from_secs(60), read()).await.expect("the others answer");
        rig.run(&["start-bookie", &number]);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/full servers"]
async fn bookies_before_4_17_are_read_from_as_long_as_no_batches_are_asked_for() {
    let rig = Rig::up(&["--version", "4.14.7", "--no-autorecovery", "--bookies", "3"]);
    let ledger = written(&rig, "2", "100");
    let all = EntryId(ENTRIES - 1);
    let reader = client(&rig, 1).await.open(ledger, &password()).await.expect("it is closed");
    let read = reader.read(EntryId::FIRST, all).await.expect("its copies are good");
    let read: Vec<_> = read.into_iter().map(|entry| entry.payload).collect();
    assert!(read == payloads(5, 0..ENTRIES, 100));
    // They close the connection, which is why there is a setting.
    let reader = client(&rig, 100).await.open(ledger, &password()).await.expect("it is closed");
    let refused = reader.read(EntryId::FIRST, all).await.expect_err("nobody answers").to_string();
    assert!(refused.contains("is unreachable"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn detected_batch_reads_do_not_deadlock_a_bookie_that_limits_its_reads() {
    let limit = "maxReadsInProgressLimit=16";
    let rig = Rig::up(&["--no-autorecovery", "--bookies", "2", "--set", limit]);
    let ledger = written(&rig, "2", "3000");
    let storage = Storage::bookkeeper(BookKeeperConfig::new(rig.uri())).await.unwrap();
    let reader = storage.client(ClientConfig::default()).open(ledger, &password()).await.unwrap();
    let reads = (0..20).map(|_| reader.read(EntryId(0), EntryId(ENTRIES - 1)));
    for read in futures::future::join_all(reads).await {
        let read = read.expect("the bookies respond").into_iter().map(|it| it.payload);
        assert!(read.eq(payloads(5, 0..ENTRIES, 3_000)));
    }
}
