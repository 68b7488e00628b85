//! `replicate` with patterns and limits, `pause`, `resume`, `remote` and `seek` by time.

use std::process::{Output, Stdio};

use serde_json::{Value, json};

use super::site::{Publisher, Server, Site, assert_ok, eventually, terminate};
use super::{assert_refused, report, run, run_with_input, spawn, words};

const ORDERS: &str = "persistent://public/default/orders";

fn publish(site: &Site, topic: &str) {
    assert_ok(&run_with_input(&["publish", "--region", &site.west, topic], b"one\n"));
}

fn replicate(site: &Site, args: &[&str]) -> Output {
    run(&[&["replicate", "--from", &site.west, "--to", &site.east], args].concat())
}

/// A `replicate --follow`. It is killed with the test.
fn follow(site: &Site, args: &[&str]) -> Publisher {
    let command = ["replicate", "--from", &site.west, "--to", &site.east, "--follow", "--json"];
    Publisher(spawn(&[&command, args].concat(), Stdio::null()))
}

fn arrives(site: &Site, topic: &str, lines: &str) {
    assert!(eventually(|| words(&run(&["consume", "--region", &site.east, topic])).0 == lines));
}

fn column(output: &Output, field: &str) -> Value {
    assert_ok(output);
    report(output)["topics"]
        .as_array()
        .expect("a list")
        .iter()
        .map(|it| it[field].clone())
        .collect()
}

#[test]
fn all_and_match_select_the_existing_topics() {
    let site = Site::new();
    for topic in ["orders", "orders-partition-0", "other", "shop/eu/stock"] {
        publish(&site, topic);
    }
    assert_refused(&replicate(&site, &[]), 2, "--all");
    assert_refused(&replicate(&site, &["--all", "orders"]), 2, "cannot be used with");
    assert_refused(&replicate(&site, &["--match", ""]), 2, "invalid topic pattern");
    assert_refused(&replicate(&site, &["--match", "pay*"]), 1, "no topic matches");
    let matched = replicate(&site, &["--match", "ord?rs", "--match", "shop/*", "--json"]);
    let expected = [ORDERS, &format!("{ORDERS}-partition-0"), "persistent://shop/eu/stock"];
    assert_eq!(column(&matched, "topic"), json!(expected));
    assert_eq!(column(&replicate(&site, &["--all", "--json"]), "published"), json!([0, 0, 1, 0]));
}

#[test]
fn follow_picks_up_new_topics_and_lets_them_be_deleted() {
    let site = Site::new();
    let _servers = [Server::start(&site.west), Server::start(&site.east)];
    let mut following = follow(&site, &["--match", "new-*", "--idle-timeout", "10ms"]);
    for topic in ["other", "new-1", "new-2"] {
        publish(&site, topic);
    }
    arrives(&site, "new-1", "one\n");
    arrives(&site, "new-2", "one\n");
    assert!(eventually(
        || report(&site.on_west(&["why", "new-1", "--json"]))[0]["reason"] == "idle"
    ));
    publish(&site, "new-1");
    arrives(&site, "new-1", "one\none\n");
    assert_ok(&site.on_west(&["topic", "delete", "new-2", "--yes"]));
    assert_ok(&run(&["topic", "delete", "new-2", "--yes", "--region", &site.east]));
    publish(&site, "new-2");
    arrives(&site, "new-2", "one\n");
    terminate(&following.0);
    assert_eq!(column(&following.outcome(), "published"), json!([2, 2]));
}

#[test]
fn pause_survives_the_process_and_shows_in_status_and_why() {
    let site = Site::new();
    site.publish(&["one"]);
    site.replicate();
    assert_refused(
        &site.on_west(&["pause", "--remote", "eats"]),
        1,
        "no topic is replicated to eats",
    );
    let paused = site.on_west(&["pause", "--remote", "east", "--json"]);
    assert_eq!(report(&paused)["changed"], json!([ORDERS]));
    site.publish(&["two"]);
    assert_refused(&replicate(&site, &["orders"]), 1, "georepl resume --remote east");
    publish(&site, "other");
    let all = report(&replicate(&site, &["--all", "--json"]));
    assert_eq!([&all["topics"][0]["backlog"], &all["topics"][1]["published"]], [1, 1]);
    for (command, text) in
        [("status", "east, paused"), ("why", "1 entry behind: an operator paused")]
    {
        let output = site.on_west(&[command]);
        assert_ok(&output);
        assert!(words(&output).0.contains(text), "{output:?}");
    }
    let _servers = [Server::start(&site.west), Server::start(&site.east)];
    let _following = follow(&site, &["orders"]);
    let resumed = site.on_west(&["resume", "orders", "missing", "--remote", "east"]);
    assert_eq!(resumed.status.code(), Some(1), "{resumed:?}");
    assert!(words(&resumed).0.contains("orders to east: resumed"), "{resumed:?}");
    arrives(&site, "orders", "one\ntwo\n");
}

#[test]
fn remote_is_listed_and_removed_only_with_yes() {
    let site = Site::new();
    site.publish(&["one"]);
    site.replicate();
    site.publish(&["two", "three"]);
    let listed = || report(&site.on_west(&["remote", "list", "--json"]))["remotes"].clone();
    let east = json!([{ "remote": "east", "topics": 1, "replicating": 0, "paused": 0, "stuck": 1, "backlog": 2 }]);
    assert_refused(&site.on_west(&["remote", "remove", "east"]), 4, "2 entries in the backlog");
    assert_refused(&site.on_west(&["remote", "remove", "eats", "--yes"]), 1, "georepl remote list");
    let plan = site.on_west(&["remote", "remove", "east", "--dry-run"]);
    assert!(words(&plan).0.contains("orders to east: would be removed"), "{plan:?}");
    assert_eq!(listed(), east);
    assert_ok(&site.on_west(&["remote", "remove", "east", "--yes"]));
    assert_eq!((listed(), Site::consumed(&site.east)), (json!([]), vec!["one".to_owned()]));
}

#[test]
fn start_and_seek_take_times() {
    let site = Site::new();
    site.publish(&["one", "two"]);
    assert_refused(&replicate(&site, &["orders", "--start", "yesterday"]), 2, "2h ago");
    let future = replicate(&site, &["orders", "--start", "2999-01-01T00:00:00+01:00", "--json"]);
    assert_eq!(column(&future, "published"), json!([0]));
    let seek = |args: &[&str]| {
        site.on_west(&[&["seek", "orders", "--remote", "east", "--to"], args].concat())
    };
    assert_refused(&seek(&["noon"]), 2, "2h ago");
    assert_refused(&seek(&["1day ago"]), 4, "2 entries would be sent again");
    assert_ok(&seek(&["2001-01-01T00:00:00Z", "--yes"]));
    assert_eq!(site.replicate()["published"], 2);
}

#[test]
fn ttl_and_rates_reach_the_replicator() {
    let site = Site::new();
    site.publish(&["one", "two"]);
    assert_refused(&replicate(&site, &["orders", "--byte-rate", "0"]), 2, "a positive size");
    let expired =
        replicate(&site, &["orders", "--ttl", "1ms", "--memory-budget", "1MiB", "--json"]);
    assert_eq!(column(&expired, "expired"), json!([2]));
    let _server = Server::start(&site.west);
    for limit in ["--byte-rate", "--remote-byte-rate", "--remote-rate"] {
        site.publish(&["a message"; 500]);
        let mut following = follow(&site, &["orders", limit, "1"]);
        let why = || report(&site.on_west(&["why", "--json"]))[0].clone();
        assert!(eventually(|| why()["reason"] == "rate-limited"), "{limit}");
        terminate(&following.0);
        assert_ok(&following.outcome());
    }
}

#[test]
fn exception_leaves_a_topic_out_of_each_command_and_of_the_hold() {
    let site = Site::new();
    publish(&site, "orders");
    publish(&site, "audit");
    let _following = follow(&site, &["--all", "--except", "au*"]);
    arrives(&site, "orders", "one\n");
    assert_eq!(report(&run(&["topic", "list", "--region", &site.east, "--json"])), json!([ORDERS]));
    assert_eq!(report(&site.on_west(&["why", "audit", "--json"])), json!([]));
    assert_eq!(
        column(&site.on_west(&["status", "--except", "audit", "--json"]), "topic"),
        json!([ORDERS])
    );
    assert_ok(&run(&["verify", "--from", &site.west, "--to", &site.east, "--except", "audit"]));
    assert_refused(&site.on_west(&["topic", "list", "--except", "*"]), 1, "--except");
}
