//! Entries above BookKeeper's default frame size, written by the Java client.

use georepl_tests::rig::Rig;

use super::{User, assert_refused};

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
}
