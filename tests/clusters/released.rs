//! A region that a release created on BookKeeper.

use std::sync::Arc;

use georepl::storage::{
    AddKind, BookKeeperConfig, CompletionSink, Digester, Entry, EntryId, LedgerId, Mailbox,
    MasterKey, Password, Request, RequestBody, RequestId, Response, ResponseBody, Storage,
};
use georepl_tests::released::{bytes, rows, unpack};
use georepl_tests::rig::{Rig, text, zk};

use super::User;

/// Loads the released znodes into ZooKeeper and the released entries into the bookies.
async fn restore(rig: &Rig, release: &str) -> Result<(), Box<dyn std::error::Error>> {
    let client = rig.client().await;
    let open = zk::CreateMode::Persistent.with_acls(zk::Acls::anyone_all());
    for znode in rows(&format!("{release}znodes.jsonl")) {
        client.create(&text(&znode["path"]), &bytes(&znode["data"]), &open).await?;
    }
    let storage = Storage::bookkeeper(BookKeeperConfig::new(rig.uri())).await?;
    // Moves the ID generator past every ledger that the records mention.
    while storage.store().allocate_ledger_id().await? < LedgerId(20) {}
    let responses = Arc::new(Mailbox::<Response>::new());
    let sink: Arc<dyn CompletionSink> = responses.clone();
    for row in rows(&format!("{release}ledgers.jsonl")) {
        let (ledger, mut length) = (LedgerId(row["ledger"].as_u64().ok_or("no ID")?), 0);
        for (id, payload) in (0..).zip(row["entries"].as_array().ok_or("no entries")?) {
            let payload = bytes(payload);
            length += payload.len() as u64;
            let entry =
                Entry::seal(&Digester::Crc32c, ledger, EntryId(id), None, length, payload.into());
            let key = MasterKey::of(&Password::default());
            let body = RequestBody::Add { entry, key, kind: AddKind::Normal };
            for bookie in rig.bookies() {
                let request = Request { id: RequestId(id), ledger, body: body.clone() };
                storage.transport().submit(&bookie.as_str().into(), &mut vec![request], &sink);
                let mut received = Vec::new();
                responses.recv_into(&mut received).await?;
                assert_eq!(received[0].result, Ok(ResponseBody::Added));
            }
        }
    }
    Ok(())
}

#[test]
fn released_region_opens_and_resumes_its_replication() {
    open_and_resume("");
}

#[test]
#[ignore = "slow: .ci/full servers"]
fn released_region_of_the_last_version_opens_and_resumes_its_replication() {
    open_and_resume("0.1.5/");
}

/// `release` is the directory of its fixtures.
fn open_and_resume(release: &str) {
    // The ledger IDs of the fixture would collide on the shared cluster.
    let rig = Rig::up(&["--ids", "bk", "--no-autorecovery"]);
    tokio::runtime::Runtime::new().unwrap().block_on(restore(&rig, release)).unwrap();
    let (user, west) = (User::new(), rig.uri().to_string());
    unpack(&format!("{release}cluster-remote.tar.gz"), user.home.path());

    // A bookie counts as wiped until a repair, unless its cookie happens to get the fixture's zxid.
    let status = user.run(&["status", "--region", &west, "--json"]).stdout;
    let status: serde_json::Value = serde_json::from_slice(&status).unwrap();
    for warning in status["warnings"].as_array().unwrap() {
        assert!(text(warning).contains("wiped bookies"), "{status}");
    }
    assert_eq!(status["region"], "west");
    assert_eq!(status["topics"][0]["cursors"][0]["backlog"], 3);
    user.publish(&west, "orders", &["six".to_owned()]);
    let east = user.directory("east");
    user.answer(&["replicate", "--from", &west, "--to", &east, "orders"]);
    for region in [&west, &east] {
        assert_eq!(user.consumed(region, "orders"), ["one", "two", "three", "four", "five", "six"]);
    }
    user.answer(&["autorecovery", "run", "--once", "--metadata", &west]);
    user.answer(&["status", "--region", &west]);
}
