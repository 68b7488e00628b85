//! What a daemon makes of the changes that happened while it was stopped.

use std::fs;

use georepl_tests::daemon::{Daemon, until};
use georepl_tests::outputs::metric;

use crate::{Site, assert_ok, copy, fed, georepl, lines, on, stdout};

struct West {
    site: Site,
    region: String,
    east: String,
}

impl West {
    /// A region whose daemon has stored its rules and stopped.
    fn new(rule: &str) -> Self {
        let site = Site::new();
        let east = site.beside("east").to_str().expect("UTF-8").to_owned();
        let west = Self { region: site.region_of("west"), east, site };
        let mut daemon = west.start(rule);
        daemon.publish("orders", &lines(0..3));
        drained(&daemon, 1);
        assert!(daemon.stop("TERM").success());
        west
    }

    fn start(&self, rule: &str) -> Daemon {
        let remote = format!("[remote.east]\nurl = '{}'\n", self.east);
        self.site.daemon("west", &format!("{remote}[[rule]]\nmatch = '*'\nto = 'east'\n{rule}\n"))
    }

    fn publish(&self, topic: &str, lines: &[String]) {
        assert_ok(&fed(georepl(&["publish", "--region", &self.region, topic]), lines));
    }

    fn run(&self, command: &str) {
        assert_ok(&on(&self.region, &Vec::from_iter(command.split(' '))));
    }

    /// Runs the daemon until it has drained its topics, and returns a topic of the remote.
    fn replicated(&self, rule: &str, topics: usize, topic: &str) -> Vec<String> {
        let mut daemon = self.start(rule);
        drained(&daemon, topics);
        assert!(daemon.stop("TERM").success());
        stdout(&on(&self.east, &["consume", topic])).lines().map(str::to_owned).collect()
    }
}

fn drained(daemon: &Daemon, topics: usize) {
    until("the backlog", || {
        let all = daemon.replications();
        let done =
            all.iter().filter(|it| it["backlog"] == 0 && it["reason"] == "waiting-for-entries");
        (done.count() == topics).then_some(())
    });
}

fn dropped(daemon: &Daemon, cause: &str) -> Option<f64> {
    metric(&daemon.http().send("GET /metrics").body, &["georepl_replication_dropped_total", cause])
}

fn blocked(daemon: &Daemon, reason: &str) {
    until(reason, || daemon.replications().into_iter().find(|it| it["reason"] == reason));
}

#[test]
fn skipped_entries_are_reported_once_and_resent_ones_do_not_count() {
    let west = West::new("");
    west.publish("orders", &lines(3..8));
    west.run("seek orders --remote east --to earliest --yes");
    west.run("clear orders --remote east --yes");
    let mut daemon = west.start("");
    until("the count", || (dropped(&daemon, "skip") == Some(5.)).then_some(()));
    daemon.stop("TERM");
    west.publish("orders", &lines(8..9));
    west.run("clear orders --remote east --yes");
    let daemon = west.start("");
    assert_eq!(until("the count", || dropped(&daemon, "skip").filter(|it| *it > 0.)), 1.);
}

#[test]
fn entries_that_a_daemon_drops_after_its_last_scrape_are_counted_after_its_restart() {
    let west = West::new("");
    west.run("pause --remote east");
    west.publish("orders", &lines(3..8));
    let mut daemon = west.start("");
    blocked(&daemon, "paused");
    west.run("skip orders --remote east 2 --yes");
    assert_eq!(dropped(&daemon, "skip"), Some(2.));
    west.run("clear orders --remote east --yes");
    assert!(daemon.stop("TERM").success());
    let daemon = west.start("");
    assert_eq!(until("the count", || dropped(&daemon, "skip").filter(|it| *it > 0.)), 3.);
}

#[test]
fn backlog_on_a_missing_bookie_needs_an_operator() {
    let west = West::new("");
    west.run("quorums --set 1,1,1");
    let holds = |topic: &str| {
        west.publish(topic, &lines(0..1));
        let stats = stdout(&on(&west.region, &["stats-internal", topic]));
        let stats: serde_json::Value = serde_json::from_str(&stats).unwrap();
        let ledger = stats["ledgers"][0]["ledgerId"].to_string();
        stdout(&on(&west.region, &["ledger", "show", &ledger])).contains("west-bookie-1")
    };
    let topic = (0..100).map(|n| format!("t{n}")).find(|it| holds(it)).unwrap();
    // The last ledger has to be readable, or the topic would not open.
    until("a ledger on another bookie", || {
        west.publish(&topic, &lines(1..2));
        let stats = stdout(&on(&west.region, &["stats-internal", &topic]));
        let stats: serde_json::Value = serde_json::from_str(&stats).unwrap();
        let last = stats["ledgers"].as_array()?.iter().rfind(|it| it["entries"] != 0)?["ledgerId"]
            .to_string();
        (!stdout(&on(&west.region, &["ledger", "show", &last])).contains("west-bookie-1"))
            .then_some(())
    });
    fs::remove_file(format!("{}/bookie-west-bookie-1.redb", west.region)).unwrap();
    let daemon = west.start("");
    let is_failing = |it: &serde_json::Value| it["reason"] == "read-failed";
    let row = until("the failure", || daemon.replications().into_iter().find(is_failing));
    assert!(row["state"] == "stuck" && row.to_string().contains("restart"), "{row}");
}

#[test]
fn new_topic_is_listed_and_sent_whole_by_a_rule_that_starts_at_latest() {
    const LATEST: &str = "start = 'latest'";
    let west = West::new(LATEST);
    west.publish("new", &lines(0..7));
    let why = on(&west.region, &["why"]);
    assert!(stdout(&why).contains("new to east: 7 entries behind"), "{why:?}");
    assert_eq!(west.replicated(LATEST, 2, "new"), lines(0..7));

    west.publish("other", &lines(0..4));
    let (from, to) = (&west.region, &west.east);
    let start = ["replicate", "--from", from, "--to", to, "--start", "latest", "other"];
    assert_ok(&georepl(&start).output().unwrap());
    assert_eq!(stdout(&on(to, &["consume", "other"])).lines().count(), 4);
}

#[test]
fn held_topic_can_be_paused_and_history_before_a_late_start_counts_when_it_is_cleared() {
    let west = West::new("");
    west.publish("new", &lines(0..4));
    west.run("pause new --remote east");
    let why = stdout(&on(&west.region, &["why", "new"]));
    assert!(why.contains("paused"), "{why}");
    let mut daemon = west.start("");
    until("the pause", || daemon.replications().into_iter().find(|it| it["reason"] == "paused"));
    assert!(daemon.stop("TERM").success());

    let north = west.site.beside("north");
    let copy = ["replicate", "--from", &west.region, "--to", north.to_str().unwrap(), "orders"];
    assert_ok(&georepl(&copy).args(["--start", "latest"]).output().unwrap());
    west.publish("orders", &lines(3..4));
    assert_ok(&georepl(&copy).output().unwrap());
    west.run("seek orders --remote north --to earliest --yes");
    west.run("clear orders --remote north --yes");
    let daemon = west.start("");
    let skipped = ["georepl_replication_dropped_total", "north", "skip"];
    let count = until("the count", || metric(&daemon.http().send("GET /metrics").body, &skipped));
    assert!(count >= 3., "{count}");
}

#[test]
fn recreated_topic_follows_the_old_one_although_that_had_a_seek() {
    let west = West::new("");
    west.run("seek orders --remote east --to earliest --yes");
    assert_eq!(west.replicated("", 1, "orders").len(), 6);
    west.run("topic delete orders --yes");
    west.publish("orders", &lines(3..5));
    assert_eq!(west.replicated("", 1, "orders")[6..], lines(3..5));
}

#[test]
fn lost_entries_that_the_source_has_trimmed_are_named_and_counted() {
    let west = West::new("");
    west.publish("orders", &lines(3..5));
    west.run("topic retention orders --time 0s --size 0 --yes");
    west.run("topic retention orders --time 1h --size 1GiB --yes");
    assert_eq!(west.replicated("", 1, "orders"), lines(0..5));
    assert_eq!(stdout(&on(&west.region, &["consume", "orders"])).lines().count(), 2);
    fs::remove_dir_all(&west.east).unwrap();
    let daemon = west.start("");
    blocked(&daemon, "remote-behind");
    let why = on(&west.region, &["why"]);
    assert!(stdout(&why).contains("lost up to 3 entries before"), "{why:?}");
    west.run("seek orders --remote east --to earliest --yes");
    assert_eq!(dropped(&daemon, "skip"), Some(3.));
}

#[test]
fn pause_does_not_hide_a_restored_source() {
    let west = West::new("");
    let backup = west.site.beside("backup");
    copy(west.region.as_ref(), &backup);
    west.publish("orders", &lines(3..5));
    assert_eq!(west.replicated("", 1, "orders"), lines(0..5));
    copy(&backup, west.region.as_ref());
    let daemon = west.start("");
    blocked(&daemon, "remote-ahead");
    west.run("pause --remote east");
    blocked(&daemon, "paused");
    assert_eq!(daemon.replications()[0]["state"], "stuck");
    assert_eq!(on(&west.region, &["why"]).status.code(), Some(1));
}

#[test]
fn kill_brings_back_no_replicated_backlog() {
    let west = West::new("");
    let mut daemon = west.start("");
    // The cursor's ledger gets a position about once per second, and the topic's metadata none.
    for round in 1..30 {
        daemon.publish("orders", &lines(round * 3..round * 3 + 3));
        drained(&daemon, 1);
    }
    daemon.stop("KILL");

    let daemon = west.site.daemon("west", &format!("[remote.east]\nurl = '{}'\n", west.east));
    blocked(&daemon, "not-running");
    let why = daemon.http().send("GET /v1/why").body;
    let backlog = serde_json::from_str::<serde_json::Value>(&why).unwrap()[0]["backlog"].clone();
    let gauge = metric(&daemon.http().send("GET /metrics").body, &["georepl_replication_backlog{"]);
    assert_eq!(gauge, backlog.as_f64());
    assert_eq!(daemon.replications()[0]["backlog"], backlog);
}
