//! Entries above BookKeeper's default frame size.

use georepl::Region;
use georepl::cursor::ManagedLedgerConfig;
use georepl::replicator::EmbeddedTopics;
use georepl::replicator::message::{MessageMetadata, compose};
use georepl_tests::rig::Rig;

use super::{Process, User, assert_refused};

#[test]
fn pulsar_sized_entries_work_by_default_and_larger_ones_with_the_option() {
    let setting = "nettyMaxFrameSizeBytes=8388608";
    let (user, rig) = (User::new(), Rig::up(&["--no-autorecovery", "--set", setting]));
    let (default, raised) =
        (rig.uri().to_string(), format!("{}?bookie-frame-size=8388608", rig.uri()));
    for (size, address) in [(5_253_000, &default), (7 << 20, &raised)] {
        let write = format!("write --entries 1 --no-close --size {size} --conf {setting}");
        let ledger = rig.tool(&write.split(' ').collect::<Vec<_>>())["ledger"].to_string();
        let recover =
            |address| user.run(&["ledger", "recover", &ledger, "--yes", "--metadata", address]);
        let read =
            |address| user.run(&["ledger", "read", &ledger, "--as", "raw", "--metadata", address]);
        if address == &raised {
            assert_refused(&read(&default), 1, "frame size limit");
            assert_refused(&recover(&default), 1, "frame size limit");
        }
        let recovered = recover(address);
        assert!(recovered.status.success(), "{recovered:?}");
        assert_eq!(read(address).stdout.len(), size);
        if address == &raised {
            assert_refused(&read(&default), 1, "bookie-frame-size");
        }
    }
    assert_large_message_is_replicated(&user, &format!("{raised}#middle"));
}

/// Replicates from a directory to the cluster, and through a socket to a directory.
fn assert_large_message_is_replicated(user: &User, cluster: &str) {
    let (west, east, payload) =
        (user.directory("west"), user.directory("east"), "x".repeat(7 << 20));
    let config = ManagedLedgerConfig { entry_bytes_max: 8 << 20, ..ManagedLedgerConfig::default() };
    tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
        let region = Region::builder().ledgers(config).open(&west).await.expect("a new region");
        let topic = region.topic("persistent://public/default/large").await.expect("a new topic");
        let message = compose(&MessageMetadata::default(), payload.as_bytes());
        topic.ledger().append(message).await.expect("it fits");
        region.close().await.expect("the disk works");
    });
    let mut server = Process::start(&mut user.georepl(&["serve", "--region", &east]));
    server.says("serving the region");
    for target in [cluster, &east] {
        user.answer(&["replicate", "--from", &west, "--to", target, "large"]);
        assert!(user.consumed(target, "large") == [payload.as_str()], "{target}");
    }
}
