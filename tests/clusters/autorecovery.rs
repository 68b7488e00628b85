//! The AutoRecovery commands on a cluster that has no georepl region.

use std::time::{Duration, Instant};

use georepl_tests::rig::Rig;
use serde_json::json;

use super::{Process, User};

#[test]
#[ignore = "slow: .ci/full servers"]
fn a_read_only_bookie_is_drained_and_the_daemon_replaces_a_stopped_one() {
    let (user, rig) =
        (User::new(), Rig::up(&["--ids", "bk", "--no-autorecovery", "--bookies", "2"]));
    let uri = rig.uri().to_string();
    let report = |args: &[&str]| user.report(&[args, &["--metadata", &uri]].concat());
    let mut java = rig.serve();
    java.must("write --ensemble 2 --write-quorum 1 --entries 30 --seed 7");
    java.must("write --ensemble 2 --entries 30 --seed 7");
    rig.run(&["add-bookie"]);
    rig.run(&["stop-bookie", "1"]);
    rig.run(&["start-bookie", "1", "--readOnly"]);

    let drained = report(&["bookie", "decommission", "bk1", "--drain", "--yes"]);
    assert_eq!((&drained["repaired"], &drained["cookie_deleted"]), (&json!([0, 1]), &json!(false)));
    rig.run(&["stop-bookie", "1"]);
    assert_eq!(report(&["bookie", "decommission", "bk1", "--yes"])["cookie_deleted"], true);
    let read = java.must("read --ledger 0 --verify-seed 7");
    assert!(read["entries"] == 30 && read["wrong"] == 0, "{read}");
    java.must("delete --ledger 0");

    rig.run(&["add-bookie"]);
    let mut daemon =
        Process::start(&mut user.georepl(&["autorecovery", "run", "--metadata", &uri]));
    daemon.says("running AutoRecovery");
    rig.run(&["stop-bookie", "2"]);
    let repaired = json!([
        { "bookie": "bk2", "state": "down", "ledgers": 0 },
        { "bookie": "bk3", "state": "writable", "ledgers": 1 },
        { "bookie": "bk4", "state": "writable", "ledgers": 1 },
    ]);
    let started = Instant::now();
    while report(&["bookie", "list"]) != repaired {
        assert!(started.elapsed() < Duration::from_secs(240), "bk2 was not replaced");
    }
    georepl_tests::signal(daemon.0.id(), "TERM");
    assert_eq!(daemon.0.wait().unwrap().code(), Some(0));
    assert_eq!(report(&["autorecovery", "status"])["auditor"], json!(null));
}
