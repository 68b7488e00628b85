//! A daemon restarts while other processes use its region.

use std::io::{BufRead, BufReader, Write};
use std::process::Stdio;

use georepl_tests::daemon::until;
use georepl_tests::signal;

use crate::{Site, assert_ok, georepl, lines, on, publish, stdout, text};

#[test]
fn commands_that_took_the_region_over_hand_it_back_and_continue() {
    let site = Site::new();
    let mut west = site.daemon("west", "");
    west.publish("orders", &lines(0..1));
    let start = |args: &[&str]| {
        let mut command = georepl(&[args, &["--region", &site.region_of("west")]].concat());
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap()
    };
    let mut consumer = start(&["consume", "orders", "--follow", "--count", "5"]);
    let mut publisher = start(&["publish", "orders"]);
    // They compete with the daemon for the region.
    let others = [(); 4].map(|()| start(&["consume", "orders", "--follow", "--count", "5"]));
    let mut consumed = BufReader::new(consumer.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert_eq!(consumed.next(), lines(0..1).pop());
    let mut pass = |n| {
        publisher.stdin.as_mut().unwrap().write_all(text(&lines(n..n + 1)).as_bytes()).unwrap();
        assert_eq!(consumed.next(), lines(n..n + 1).pop());
    };
    for n in [1, 3] {
        west.stop("TERM");
        pass(n);
        west = site.daemon("west", "");
        pass(n + 1);
    }
    assert!(publisher.wait().unwrap().success() && consumer.wait().unwrap().success());
    assert_eq!(west.read("orders", 5), lines(0..5));
    for other in others {
        assert_eq!(stdout(&other.wait_with_output().unwrap()), text(&lines(0..5)));
    }
}

#[test]
fn replication_from_latest_sends_what_was_published_between_two_owners() {
    let site = Site::new();
    let mut west = site.daemon("west", "");
    west.publish("old", &lines(0..1));
    let (from, to) = (site.region_of("west"), site.east.as_str());
    let args = ["replicate", "--from", &from, "--to", to, "--all", "--follow", "--start", "latest"];
    let mut follower = georepl(&args).spawn().unwrap();
    until("the replication", || west.replications().pop().filter(|it| it["state"] == "ok"));
    signal(follower.id(), "STOP");
    west.stop("TERM");
    assert_ok(&publish(&from, &lines(0..3)));
    signal(follower.id(), "CONT");
    until("the new topic", || {
        let copies = on(to, &["consume", "orders"]);
        (stdout(&copies) == text(&lines(0..3))).then_some(())
    });
    follower.kill().and_then(|()| follower.wait()).unwrap();
}

#[test]
fn daemon_that_opened_a_remote_directory_hands_it_to_that_regions_daemon() {
    let site = Site::new();
    let mut east = site.daemon("east", "");
    let url = site.region_of("east");
    let rule = format!("[remote.east]\nurl = '{url}'\n[[rule]]\nmatch = '*'\nto = 'east'\n");
    let west = site.daemon("west", &rule);
    for n in [0, 20] {
        east.stop("TERM");
        west.publish("orders", &lines(n..n + 10));
        until("west to open east", || {
            let found = west.replications();
            found.first().is_some_and(|it| it["backlog"] == 0).then_some(())
        });
        east = site.daemon("east", "");
        west.publish("orders", &lines(n + 10..n + 20));
        assert_eq!(east.read("orders", n + 20), lines(0..n + 20));
    }
}

#[test]
fn topic_is_kept_for_a_follower_that_has_not_reached_its_peer_yet() {
    let (site, retention) = (Site::new(), "retention.time = '1s'");
    let mut east = site.east();
    let address = east.listener();
    east.stop("TERM");
    let mut west = site.daemon("west", "");
    west.publish("orders", &lines(0..5));
    let (from, to) = (site.region_of("west"), format!("georepl://{address}"));
    let mut follower = georepl(&["replicate", "--from", &from, "--to", &to, "orders", "--follow"])
        .spawn()
        .unwrap();
    until("the wait", || stdout(&on(&from, &["why"])).contains("127.0.0.1").then_some(()));
    west.stop("TERM");
    let west = site.daemon("west", retention);
    west.publish("twin", &lines(0..5));
    until("the expiry of another topic", || west.read("twin", 0).is_empty().then_some(()));
    assert_eq!(west.read("orders", 0), lines(0..5));
    signal(follower.id(), "TERM");
    follower.wait().unwrap();
    until("the end of the hold", || west.read("orders", 0).is_empty().then_some(()));
}
