//! Commands that only read, and a region's quorums.

use std::collections::BTreeMap;

use georepl::Region;
use georepl::storage::Version;
use georepl_tests::dump_metadata;
use serde_json::json;

use super::site::{Publisher, Server, Site, assert_ok, eventually};
use super::{report, run, words};

#[tokio::main(flavor = "current_thread")]
async fn metadata(site: &Site) -> BTreeMap<String, Version> {
    let region = Region::builder().defer_cleanup().open(&site.west).await.expect("it has no owner");
    dump_metadata(&*region.store()).await
}

fn inspect(site: &Site) {
    for (command, exit) in [
        ("status", 0),
        ("why", 1),
        ("consume orders", 0),
        ("stats-internal", 0),
        ("topic list", 0),
        ("ledger list", 0),
        ("quorums", 0),
        ("quarantine list orders --remote east", 0),
        ("quarantine discard orders --remote east 0:0 --dry-run", 1),
        ("topic retention orders", 0),
        ("topic retention orders --size 0 --dry-run", 0),
        ("seek orders --remote east --to earliest --dry-run", 0),
        ("clear orders --remote east --dry-run", 0),
    ] {
        let output = site.on_west(&Vec::from_iter(command.split(' ')));
        assert_eq!(output.status.code(), Some(exit), "{command}: {output:?}");
    }
    // The source is read before the broker, which never responds, is contacted.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let to = format!("pulsar://{}?timeout=1#east", silent.local_addr().expect("it is bound"));
    assert_eq!(run(&["check", "--from", &site.west, "--to", &to]).status.code(), Some(3));
}

#[test]
fn inspection_changes_no_metadata_with_or_without_a_server() {
    let site = Site::new();
    site.publish(&["one"]);
    site.replicate();
    site.publish(&["two"]);
    let before = metadata(&site);
    inspect(&site);
    let server = Server::start(&site.west);
    inspect(&site);
    server.terminate();
    let mut after = metadata(&site);
    // The server itself finishes earlier deletions.
    after.extend(before.clone().into_iter().filter(|(key, _)| key.starts_with("deleted/")));
    assert_eq!(after, before);
}

#[test]
fn inspection_recovers_a_dead_writers_ledger_and_changes_nothing_else() {
    let site = Site::new();
    site.publish(&["one"]);
    site.replicate();
    let mut publisher = Publisher::hold(&site.west, "orders");
    publisher.write("two");
    assert!(eventually(|| Site::consumed(&site.west).len() == 2));
    publisher.kill();
    let before = metadata(&site);
    inspect(&site);
    assert_eq!(Site::consumed(&site.west), ["one", "two"]);
    let after = metadata(&site);
    assert!(after.keys().eq(before.keys()));
    let changed: Vec<_> = after.keys().filter(|key| after[*key] != before[*key]).collect();
    assert!(matches!(changed[..], [key] if key.starts_with("ledgers/")), "{changed:?}");
}

#[test]
fn quorums_are_stored_with_the_region_and_apply_to_new_ledgers() {
    let site = Site::new();
    assert_ok(&site.on_west(&["quorums", "--set", "4,2,2"]));
    assert_eq!(site.on_west(&["quorums", "--set", "2,3,1"]).status.code(), Some(2));
    assert!(words(&site.on_west(&["quorums", "--set", "5,2,2"])).1.contains("4 bookies"));
    site.publish(&["one"]);
    let expected = json!({ "ensemble": 4, "write": 2, "ack": 2 });
    assert_eq!(report(&site.on_west(&["quorums", "--json"])), expected);
    assert_eq!(report(&site.on_west(&["ledger", "list", "--json"]))[0]["quorums"], expected);
}

#[test]
fn following_a_topic_that_is_already_terminated_prints_it_and_succeeds() {
    let site = Site::new();
    site.publish(&["a", "b"]);
    assert_ok(&site.on_west(&["topic", "terminate", "orders", "--yes"]));
    let output = site.on_west(&["consume", "orders", "--follow"]);
    assert_ok(&output);
    assert_eq!(output.stdout, b"a\nb\n");
}
