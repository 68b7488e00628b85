//! A ledger whose writer died right after an ensemble change: the entry before the last key is acknowledged, and lies
//! above the LAC that any bookie knows.

use std::time::Duration;

use georepl::storage::wire::Protocol;
use georepl::storage::{
    AddKind, BookKeeperConfig, ClientConfig, EntryId, LedgerId, Password, Storage,
};
use georepl_tests::conformance::bookies::{ADDED, Asker};
use georepl_tests::rig::{Rig, text};
use serde_json::Value;

use super::User;

/// Entries 0 to 14 are acknowledged, the header of the last one says LAC 13, and the record has a second ensemble that
/// begins at 15 and holds nothing.
async fn left_by_its_writer(rig: &Rig) -> String {
    let go = rig.path("go");
    let go_on = go.to_str().expect("a plain path");
    let sizes = ["--ensemble", "3", "--write-quorum", "3", "--ack-quorum", "2"];
    let entries = ["--entries", "15", "--size", "10", "--no-close"];
    // It gives nothing up, and so closes nothing, before it is killed.
    let more = ["--extra-on", go_on, "--linger", "60000"];
    let mut writer = rig.start_tool(&[&["write", "--v2"][..], &sizes, &entries, &more].concat());
    let ledger = writer.line()["ledger"].to_string();
    let record = rig.tool(&["metadata", "--ledger", &ledger]);
    let members = record["ensembles"]["0"].as_array().expect("an ensemble");
    let number = |id: &Value| text(id).trim_start_matches("bk").to_owned();
    let lost = number(members.last().expect("it has members"));
    let others = (1..=4).map(|n| n.to_string()).filter(|n| *n != lost);
    let others: Vec<_> = others.collect();
    let on_others = |command: &str| {
        for other in &others {
            rig.run(&[command, other]);
        }
    };
    rig.run(&["kill-bookie", &lost]);
    on_others("pause-bookie");
    // One more is sent: the lost bookie is replaced in the record, and nobody reads the entry from its socket.
    std::fs::write(go, "").expect("there is room");
    let znode = format!("/ledgers/00/0000/L{ledger:0>4}");
    let zookeeper = rig.client().await;
    let replaced = async {
        while zookeeper.get_data(&znode).await.expect("it is there").1.version != 1 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), replaced).await.expect("the bookie is replaced");
    drop(writer);
    on_others("kill-bookie");
    on_others("start-bookie");
    ledger
}

#[tokio::test]
async fn entry_above_the_lac_is_read_without_recovery_and_its_fragment_is_closed() {
    is_read_and_closed("4.18.0").await;
}

/// The last release that takes the fragment for open, and waits for ever.
#[tokio::test]
#[ignore = "slow: .ci/full servers"]
async fn entry_above_the_lac_is_read_and_its_fragment_closed_on_the_release_that_does_not() {
    is_read_and_closed("4.14.7").await;
}

async fn is_read_and_closed(release: &str) {
    let up = ["--version", release, "--bookies", "4", "--no-autorecovery", "--ids", "bk"];
    let rig = Rig::up(&up);
    let ledger = left_by_its_writer(&rig).await;
    let (user, uri) = (User::new(), rig.uri().to_string());
    let known = || {
        let open = ["open-norecovery", "--ledger", &ledger, "--v2"];
        [&open[..], &open[..3]].map(|command| rig.tool(command)["lac"].clone())
    };
    assert_eq!(known(), [13, 13], "what the bookies know, in v2 and in v3");

    let read = user.answer(&["ledger", "read", &ledger, "--metadata", &uri]);
    assert_eq!(read.lines().count(), 15);
    // A copy of each is on the bookie that is lost.
    let check = user.run(&["ledger", "check", &ledger, "--metadata", &uri, "--json"]);
    let check: Value = serde_json::from_slice(&check.stdout).expect("it is JSON");
    let check = &check[0];
    assert_eq!((&check["state"], &check["entries"]), (&"open".into(), &15.into()), "{check}");
    assert_eq!(check["under_replicated"], 15);
    let [first, last] = &check["fragments"].as_array().expect("a list")[..] else {
        panic!("there are two ensembles: {check}");
    };
    assert_eq!((&first["closed"], &first["last_entry"]), (&true.into(), &14.into()));
    assert_eq!((&last["closed"], &last["first_entry"]), (&false.into(), &15.into()));
    assert!(last["last_entry"].is_null(), "{last}");

    // Nothing was recovered or fenced: its record is as it was, and the bookies know no more.
    let shown = user.report(&["ledger", "show", &ledger, "--metadata", &uri]);
    assert_eq!(shown["state"], "open");
    assert_eq!(known(), [13, 13]);
    is_read_in_v2_and_not_fenced(&rig, LedgerId(ledger.parse().expect("a number"))).await;
}

/// The command line speaks v3.
async fn is_read_in_v2_and_not_fenced(rig: &Rig, ledger: LedgerId) {
    let mut config = BookKeeperConfig::new(rig.uri());
    config.bookies.limits.protocol = Protocol::V2;
    let storage = Storage::bookkeeper(config).await.expect("the cluster is there");
    let reader = storage.client(ClientConfig::default()).open(ledger, &Password::default()).await;
    let reader = reader.expect("the bookies tell the LAC");
    let last = EntryId(14);
    assert_eq!((reader.stored_lac(), reader.last_add_confirmed()), (Some(EntryId(13)), Some(last)));
    assert_eq!(reader.read(EntryId::FIRST, last).await.expect("two copies of each").len(), 15);
    for member in reader.metadata().last_ensemble().1 {
        let bookie = Asker::new(storage.transport().clone(), member.clone()).about(ledger);
        assert_eq!(bookie.ask(bookie.add(15, AddKind::Normal)).await, ADDED, "{member}");
    }
}
