//! Retention of quiet, received and unopened topics.

use std::io::Read;
use std::process::Stdio;

use georepl_tests::daemon::{Daemon, LISTENER, topic_path, until};
use serde_json::{Value, json};

use super::{config, to_east};
use crate::{Site, assert_ok, georepl, lines, on, publish, refusal, report, run, stderr};

const SHORT: &str =
    "[retention]\ntime = '1s'\n[[retention.rule]]\nmatch = '*/default/audit'\ntime = 'unlimited'\n";

fn wait_until_empty(daemon: &Daemon, topic: &str) {
    until(topic, || daemon.read(topic, 0).is_empty().then_some(()));
}

#[test]
fn receiver_trims_a_quiet_topic_and_still_knows_what_it_has_received() {
    let site = Site::new();
    let mut east = site.east();
    let mut west = site.daemon("west", &to_east(east.listener(), "*"));
    for topic in ["audit", "orders"] {
        west.publish(topic, &lines(0..50));
        east.read(topic, 50);
    }
    east.reload(&config("east", &format!("{LISTENER}{SHORT}")));
    wait_until_empty(&east, "orders");
    assert_eq!(east.read("audit", 0), lines(0..50));

    let (from, to) = (site.region_of("west"), format!("georepl://{}", east.listener()));
    let verified = run(&["verify", "--json", "--from", &from, "--to", &to, "orders"]);
    let report: Value = serde_json::from_slice(&verified.stdout).unwrap();
    assert_eq!(report["topics"][0]["trimmed_at_remote"], 50, "{report}");

    west.stop("KILL");
    east.stop("KILL");
    let east = site.east();
    let west = site.daemon("west", &to_east(east.listener(), "*"));
    west.publish("orders", &lines(50..53));
    assert_eq!(east.read("orders", 3), lines(50..53));
}

#[test]
fn unopened_topic_is_trimmed_unless_it_has_its_own_retention_or_a_rule_needs_it() {
    let site = Site::new();
    let mut west = site.daemon("west", "");
    for topic in ["needed", "own", "unopened"] {
        west.publish(topic, &lines(0..5));
    }
    assert_ok(&run(&[
        "topic",
        "retention",
        "--region",
        &site.region_of("west"),
        "own",
        "--time",
        "7d",
    ]));
    west.stop("TERM");

    let absent = to_east("127.0.0.1:1".parse().unwrap(), "needed");
    let west = site.daemon("west", &format!("{SHORT}{absent}"));
    wait_until_empty(&west, "unopened");
    assert_eq!([west.read("needed", 0), west.read("own", 0)], [lines(0..5), lines(0..5)]);
}

#[test]
fn own_retention_takes_no_limit_from_the_default() {
    let site = Site::new();
    let west = site.daemon("west", "retention.time = '1h'");
    west.publish("orders", &lines(0..1));
    let retention = |limits: &[&str]| {
        let command =
            ["topic", "retention", "--json", "--region", &site.region_of("west"), "orders"];
        let report: Value =
            serde_json::from_slice(&run(&[&command, limits].concat()).stdout).unwrap();
        json!(["seconds", "bytes", "default"].map(|it| &report[it]))
    };
    assert_eq!(retention(&[]), json!([3600, null, true]));
    retention(&["--size", "1KiB"]);
    assert_eq!(retention(&[]), json!([null, 1024, false]));
}

#[test]
fn topic_returns_to_the_default_only_with_consent() {
    let site = Site::new();
    let mut west = site.daemon("west", "");
    west.publish("orders", &lines(0..5));
    let retention = |flags: &[&str]| {
        on(&site.region_of("west"), &[&["topic", "retention", "orders"], flags].concat())
    };
    assert_ok(&retention(&["--time", "7d"]));
    west.stop("TERM");
    let west = site.daemon("west", SHORT);
    west.publish("orders", &lines(5..6));
    until("entries that the default deletes", || {
        let found = report(&retention(&["--default", "--dry-run", "--json"]));
        (found["deleted_entries"] == 5).then_some(())
    });
    assert!(!retention(&["--default"]).status.success());
    assert_eq!(west.read("orders", 6), lines(0..6));
    assert_ok(&retention(&["--default", "--yes"]));
    wait_until_empty(&west, "orders");
    assert_eq!(report(&retention(&["--json"]))["default"], true);
    assert!(west.log().concat().contains("audit matches no topic"));
}

#[test]
fn terminated_topic_expires_at_both_ends_and_stays_healthy() {
    let site = Site::new();
    let mut east = site.east();
    let mut west = site.daemon("west", &to_east(east.listener(), "*"));
    west.publish("orders", &lines(0..5));
    east.read("orders", 5);
    until("the acknowledgement", || west.replications().pop().filter(|it| it["backlog"] == 0));
    west.stop("TERM");
    let regions = ["west", "east"].map(|it| site.region_of(it));
    for region in &regions {
        assert_ok(&on(region, &["topic", "terminate", "orders", "--yes"]));
    }
    // The second round opens the topics without a ledger.
    for _ in 0..2 {
        east.stop("KILL");
        east = site.daemon("east", &format!("{LISTENER}{SHORT}"));
        west = site.daemon("west", &format!("{SHORT}{}", to_east(east.listener(), "*")));
        wait_until_empty(&west, "orders");
        wait_until_empty(&east, "orders");
        for region in &regions {
            assert_ok(&on(region, &["status"]));
            assert_ok(&on(region, &["why"]));
        }
        assert!(!west.log().concat().contains("lost"), "{:?}", west.log());
        west.stop("KILL");
    }
    let to = format!("georepl://{}", east.listener());
    assert_ok(&run(&["replicate", "--from", &regions[0], "--to", &to, "orders"]));
    assert!(!publish(&regions[0], &lines(5..6)).status.success());
}

#[test]
fn shorter_retention_needs_consent_for_a_topic_that_the_daemon_has_not_opened() {
    let (site, topics) = (Site::new(), ["a", "b", "c", "d", "e", "f"]);
    let mut west = site.daemon("west", "");
    topics.iter().for_each(|topic| west.publish(topic, &lines(0..5)));
    west.stop("TERM");
    let _west = site.daemon("west", "");
    for topic in topics {
        let refused = on(&site.region_of("west"), &["topic", "retention", topic, "--time", "0"]);
        assert!(refusal(&refused, 4).contains("5 entries"));
    }
}

#[test]
fn topic_that_is_terminated_while_it_is_open_expires() {
    let site = Site::new();
    let west = site.daemon("west", "");
    west.publish("orders", &lines(0..5));
    assert_ok(&on(&site.region_of("west"), &["topic", "terminate", "orders", "--yes"]));
    west.reload(&config("west", SHORT));
    wait_until_empty(&west, "orders");
}

#[test]
fn consume_fails_if_retention_deletes_the_rest_of_its_range() {
    let site = Site::new();
    let mut west = site.daemon("west", "");
    let padded = Vec::from_iter(lines(0..4_000).into_iter().map(|it| it.repeat(100)));
    west.publish("orders", &padded);
    west.stop("TERM");
    let west = site.daemon("west", "");
    let mut consumer = georepl(&["consume", "orders", "--region", &site.region_of("west")]);
    let mut consumer = consumer.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    consumer.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    west.reload(&config("west", SHORT));
    wait_until_empty(&west, "orders");
    let output = consumer.wait_with_output().unwrap();
    assert!(
        output.status.code() == Some(1) && stderr(&output).contains("incomplete"),
        "{}",
        stderr(&output)
    );
}

#[test]
fn reader_at_the_end_of_an_expired_topic_has_missed_nothing_after_a_restart() {
    let site = Site::new();
    let mut west = site.daemon("west", "");
    west.publish("orders", &lines(0..5));
    let read = |daemon: &Daemon, query: &str| {
        daemon.http().send(&format!("GET {}/messages?{query}", topic_path("orders"))).json()
    };
    let next = ["limit=4", "limit=5"].map(|it| read(&west, it)["next"].clone());
    west.reload(&config("west", SHORT));
    wait_until_empty(&west, "orders");
    for signal in ["TERM", "KILL"] {
        west.stop(signal);
        west = site.daemon("west", "");
        west.publish("orders", &lines(5..6));
        let trimmed =
            |it: &Value| read(&west, &format!("from={}", it.as_str().unwrap()))["trimmed"] == true;
        assert_eq!(next.each_ref().map(trimmed), [true, false]);
    }
}

#[test]
fn receiver_returns_to_its_retention_size_after_a_burst() {
    let site = Site::new();
    let large = Vec::from_iter((0..300).map(|n| format!("{n} {}", "x".repeat(100_000))));
    assert_ok(&publish(&site.west, &large));
    let _east = site.daemon("east", "[retention]\nsize = '1MiB'\n");
    let east = site.region_of("east");
    assert_ok(&run(&["replicate", "--from", &site.west, "--to", &east, "orders"]));
    // The watermarks' checkpoint retains up to 4 MiB more.
    until("a trim of the receiver", || {
        let status = report(&on(&east, &["status", "--json"]));
        status["topics"][0]["entries"].as_u64().filter(|entries| (10..70).contains(entries))
    });
}
