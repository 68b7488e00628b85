//! The recorded ledgers of a Java writer that went back and forth between a dead bookie and another: more than forty
//! ensembles, most of them one entry long, and neighbours with the same members.

use std::path::Path;

use georepl::storage::{
    AddKind, BookKeeperConfig, Digester, Entry, EntryId, Expected, LedgerId, LedgerMetadata,
    MasterKey, RequestBody, Storage, decode_metadata, ledger_key,
};
use georepl_tests::conformance::bookies::{ADDED, Asker};
use georepl_tests::rig::Rig;
use serde_json::Value;

use super::User;

/// The bookie that was dead, and so has nothing.
const DEAD: &str = "bookie-1";

/// Only the records were recorded. Their entries are put where these say, but for the dead bookie.
async fn put_back(storage: &Storage, ledger: LedgerId, name: &str) -> (LedgerMetadata, u64) {
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/bookkeeper/metadata");
    let bytes = std::fs::read(fixtures.join(name)).expect("it is a fixture");
    let record = decode_metadata(&bytes).expect("Java has written it");
    let key = ledger_key(ledger);
    storage.store().put(&key, bytes.into(), Expected::Absent).await.expect("it is new");
    let entries = 220;
    assert!(record.last_ensemble().0.get() < entries - 1);
    for id in (0..entries).map(EntryId) {
        let (payload, length) = (text_of(id.get()).into(), 10 * (id.get() + 1));
        let entry = Entry::seal(&Digester::Crc32c, ledger, id, id.checked_prev(), length, payload);
        let key = MasterKey::of(record.password());
        for member in record.ensemble_of(id).iter().filter(|id| id.as_str() != DEAD) {
            let bookie = Asker::new(storage.transport().clone(), member.clone()).about(ledger);
            let add = RequestBody::Add { entry: entry.clone(), key, kind: AddKind::Normal };
            assert_eq!(bookie.ask(add).await, ADDED, "{member}");
        }
    }
    (record, entries)
}

fn text_of(entry: u64) -> String {
    format!("entry {entry:04}")
}

#[tokio::test(flavor = "multi_thread")]
async fn ledgers_of_a_writer_that_flapped_are_read_and_checked() {
    let rig = Rig::up(&["--bookies", "4", "--no-autorecovery", "--no-sync", "--ids", "bookie-"]);
    let storage = Storage::bookkeeper(BookKeeperConfig::new(rig.uri())).await.unwrap();
    let (user, uri) = (User::new(), rig.uri().to_string());
    let mut equal_neighbours = 0;
    for (ledger, name, ensembles, is_open) in
        [(170_001, "many-ensembles.bin", 42, false), (170_002, "many-ensembles-open.bin", 44, true)]
    {
        let (record, entries) = put_back(&storage, LedgerId(ledger), name).await;
        let members: Vec<_> = record.ensembles().values().collect();
        equal_neighbours += members.windows(2).filter(|two| two[0] == two[1]).count();
        // Nothing confirms the last entry of the open one.
        let (ledger, confirmed) = (ledger.to_string(), entries - u64::from(is_open));
        let read = user.answer(&["ledger", "read", &ledger, "--metadata", &uri, "--as", "raw"]);
        assert_eq!(read, (0..confirmed).map(text_of).collect::<String>());

        let check = user.run(&["ledger", "check", &ledger, "--metadata", &uri, "--json"]);
        let check: Value = serde_json::from_slice(&check.stdout).unwrap();
        let lacks = |id: &u64| record.ensemble_of(EntryId(*id)).contains(&DEAD.into());
        let lacking = (0..confirmed).filter(lacks).count();
        assert!(lacking > 0);
        assert_eq!(check[0]["under_replicated"], lacking, "{check}");
        let fragments = check[0]["fragments"].as_array().unwrap();
        assert_eq!(fragments.len(), ensembles);
        for (fragment, first) in fragments.iter().zip(record.ensembles().keys()) {
            assert_eq!(fragment["first_entry"], first.get());
            let is_written = is_open && *first == record.last_ensemble().0;
            assert_eq!(fragment["closed"], !is_written, "{fragment}");
        }
    }
    assert!(equal_neighbours > 0);
}
