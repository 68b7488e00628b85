//! What a daemon reports beside its replications: dropped entries, patterns, arrivals, disks and certificates.

use std::fs;
use std::time::UNIX_EPOCH;

use georepl_tests::certificates::Authority;
use georepl_tests::daemon::{Daemon, HTTP, LISTENER, topic_path, until};
use georepl_tests::outputs::{assert_alerts, metric};
use serde_json::Value;

use super::{config, to_east};
use crate::{BINARY, Site, assert_ok, fed, georepl, lines, on, publish, run, stderr, stdout};

fn overview(daemon: &Daemon) -> Value {
    daemon.http().send("GET /v1/overview").json()
}

fn gauge(daemon: &Daemon, parts: &[&str]) -> Option<f64> {
    metric(&daemon.http().send("GET /metrics").body, parts)
}

fn logged(daemon: &Daemon, text: &str) {
    until(text, || daemon.log().into_iter().find(|line| line.contains(text)));
}

fn warned(daemon: &Daemon, text: &str) {
    until(text, || overview(daemon)["warnings"].to_string().contains(text).then_some(()));
    logged(daemon, text);
}

/// Three entries have expired, one was skipped, and two were deleted with their topic.
fn with_dropped_entries(site: &Site) -> Daemon {
    let to_east = |pattern| to_east(([127, 0, 0, 1], 1).into(), pattern);
    let rules = format!("{}[[rule]]\nmatch = 'old'\nto = 'east'\nttl = '1s'\n", to_east("orders"));
    let west = site.daemon("west", &rules);
    west.publish("orders", &lines(0..3));
    let dropped = |cause: &str| gauge(&west, &["georepl_replication_dropped_total", cause]);
    until("the cursor", || (west.replications().first()?["backlog"] == 3).then_some(()));
    assert_eq!(dropped("skip"), Some(0.));
    west.publish("old", &lines(0..3));
    let orders = topic_path("orders");
    west.http().send(&format!("POST {orders}/remotes/east/skip?entries=1&force=true")).json();
    west.http().send(&format!("POST {orders}/remotes/east/pause")).json();
    west.http().send(&format!("DELETE {orders}?force=true")).json();
    for (cause, entries) in [("ttl", 3.), ("skip", 1.), ("removal", 2.)] {
        until(cause, || (dropped(cause) == Some(entries)).then_some(()));
    }
    west
}

#[test]
fn dropped_entries_are_in_the_log_and_on_the_page() {
    let site = Site::new();
    let west = with_dropped_entries(&site);
    for text in
        ["expired under the TTL", "an operator skipped them", "an operator deleted the topic"]
    {
        logged(&west, text);
    }
    warned(&west, "expired under the TTL");
    let dropped = overview(&west)["dropped"].take();
    let rows =
        dropped.as_array().unwrap().iter().map(|it| format!("{} {}", it["cause"], it["entries"]));
    assert_eq!(Vec::from_iter(rows), [r#""ttl" 3"#, r#""skip" 1"#, r#""removal" 2"#]);
}

#[test]
#[ignore = "needs tools: .ci/run"]
fn entries_that_were_dropped_before_the_first_scrape_alert_with_tools() {
    let site = Site::new();
    assert_alerts(
        &with_dropped_entries(&site),
        &[
            ("MessagesExpired", 1, "remote", &["east"]),
            ("MessagesDropped", 1, "cause", &["skip", "removal"]),
            ("MessagesDropped", 20, "cause", &[]),
        ],
    );
}

#[test]
fn topic_that_a_mapping_refuses_is_stuck() {
    let site = Site::new();
    let remote =
        "[remote.east]\nurl = 'georepl://127.0.0.1:1'\nmap = ['public/us=public/default']\n";
    let west = site.daemon("west", &format!("{remote}[[rule]]\nmatch = '*'\nto = 'east'\n"));
    west.publish("orders", &lines(0..1));
    let row =
        until("the row", || west.replications().into_iter().find(|it| it["state"] == "stuck"));
    assert!(row.to_string().contains("change the mapping"), "{row}");
}

#[test]
fn copy_that_a_mapping_gives_to_another_topic_is_not_taken_for_a_loss_of_the_source() {
    let site = Site::new();
    let (east, rule) = (&site.east, "[[rule]]\nmatch = '*'\nto = 'east'\n");
    let mut unmapped = site.daemon("sender", &format!("[remote.east]\nurl = '{east}'\n{rule}"));
    let has_copies = |count: usize| {
        let copies = || stdout(&on(east, &["consume", "orders"])).lines().count();
        until("the copies", || (copies() == count).then_some(()));
    };
    unmapped.publish("orders", &lines(0..3));
    has_copies(3);
    unmapped.stop("TERM");

    let remote = format!("[remote.east]\nurl = '{east}'\nmap = 'public/us=public/default'\n{rule}");
    let region = format!("{}/data/sender", site.beside("sender").display());
    assert_ok(&fed(georepl(&["publish", "--region", &region, "public/us/orders"]), &lines(3..5)));
    let mut mapped = site.daemon("sender", &remote);
    has_copies(5);
    mapped.stop("TERM");
    // The daemon asks the remote when it starts, and `why` waits for that question.
    let restarted = site.daemon("sender", &remote);
    until("the row", || restarted.replications().into_iter().find(|row| row["state"] == "stuck"));
    let why = stdout(&on(&region, &["why"]));
    assert!(why.contains("change the mapping") && !why.contains("lost data"), "{why}");
}

#[test]
#[ignore = "needs tools: .ci/run"]
fn source_that_cannot_be_listed_alerts_with_tools() {
    let home = tempfile::tempdir().unwrap();
    let source = "source = 'pulsar://127.0.0.1:1?admin=http://127.0.0.1:1#west'";
    let rules = to_east(([127, 0, 0, 1], 1).into(), "shop/eu/*");
    let west = Daemon::start(BINARY, home.path(), &format!("{source}\n{HTTP}{rules}"));
    until("the warning", || overview(&west)["warnings"].to_string().find("the listing fails"));
    assert_alerts(&west, &[("RulesNotApplied", 6, "severity", &["critical"])]);
}

#[test]
fn pattern_that_matches_nothing_gets_a_warning_until_it_matches() {
    let site = Site::new();
    let rules = |pattern| to_east(([127, 0, 0, 1], 1).into(), pattern);
    let west = site.daemon("west", &rules("orders"));
    warned(&west, "matches no topic");
    west.publish("orders", &lines(0..1));
    until("the match", || {
        (!overview(&west)["warnings"].to_string().contains("matches no")).then_some(())
    });
    for (pattern, mistake) in
        [("shop/eu", "end it with `/*`"), (".*", "not a regular expression"), ("a,b", "a comma")]
    {
        west.reload(&config("west", &rules(pattern)));
        warned(&west, mistake);
        let file = site.beside("check.toml");
        fs::write(&file, format!("region = './west'\n{}", rules(pattern))).unwrap();
        let checked = run(&["run", "--check", "--config", file.to_str().unwrap()]);
        assert_ok(&checked);
        assert!(stderr(&checked).contains(mistake), "{checked:?}");
    }
    west.reload(&config("west", &format!("{}except = 'public/*'\n", rules("orders"))));
    warned(&west, "excludes every topic");
}

#[test]
fn receiver_lists_its_peers_and_topics_also_after_a_restart() {
    let site = Site::new();
    let started = UNIX_EPOCH.elapsed().unwrap().as_millis() as f64;
    let mut east = site.east();
    let mut west = site.daemon("west", &to_east(east.listener(), "*"));
    west.publish("orders", &lines(0..3));
    east.read("orders", 3);
    let arrival = |east: &Daemon| {
        let page =
            until("the arrival", || Some(overview(east)).filter(|it| it["received_matching"] == 1));
        assert_eq!(
            (&page["peers"][0]["peer"], &page["peers"][0]["topics"]),
            (&"west".into(), &1.into())
        );
        assert_eq!(page["received"][0]["topic"], "persistent://public/default/orders");
        let unix_ms = page["received"][0]["last_arrival"].as_f64().unwrap();
        let name = ["georepl_last_arrival_timestamp_seconds", r#"peer="west""#, "orders"];
        assert_eq!(gauge(east, &name), Some(unix_ms / 1000.));
        unix_ms
    };
    let first = arrival(&east);
    assert!(west.stop("TERM").success() && east.stop("TERM").success());
    let status = stdout(&on(&site.region_of("east"), &["status"]));
    assert!(status.contains("last arrival") && status.contains(" west  "), "{status}");
    assert!((started..=first).contains(&arrival(&site.east())));
}

#[test]
fn certificates_and_disks_are_watched() {
    let (site, authority) = (Site::new(), Authority::new());
    let install = |(cert, key): (String, String)| {
        for (name, text) in [("ca", authority.pem()), ("cert", cert), ("key", key)] {
            fs::write(site.beside(name), text).unwrap();
        }
    };
    install(authority.issue(&["east"]));
    let files =
        ["ca", "cert", "key"].map(|it| format!("{it} = 'file:{}'\n", site.beside(it).display()));
    let east =
        site.daemon("east", &format!("[listener]\nlisten = '127.0.0.1:0'\n{}", files.concat()));
    let expiry =
        || gauge(&east, &["georepl_certificate_expiry_timestamp_seconds", "listener.cert"]);
    assert!(until("the gauge", expiry) > 4e9);
    let [free, size] =
        ["georepl_disk_free_bytes", "georepl_disk_size_bytes"].map(|it| gauge(&east, &[it]));
    assert!(Some(0.) < free && free < size, "{free:?} of {size:?}");

    fs::write(site.beside("cert"), authority.issue(&["east"]).0).unwrap();
    warned(&east, "belongs to another certificate");
    install(authority.issue(&["east"]));
    until("the new pair", || {
        (!overview(&east)["warnings"].to_string().contains("certificate")).then_some(())
    });
    logged(&east, "The warning about the certificate listener.cert has ended");

    install(authority.issue_expired(&["east"]));
    warned(&east, "listener.cert expired at 2001-01-01");
    assert_eq!(expiry(), Some(978_307_200.));
    fs::remove_file(site.beside("cert")).unwrap();
    until("an unreadable certificate", || (expiry() == Some(0.)).then_some(()));
}

#[test]
fn reader_is_told_of_trimming_only_if_it_has_missed_something_and_of_a_deletion() {
    let (site, path) = (Site::new(), topic_path("orders"));
    let (mut west, mut next) = (site.daemon("west", ""), "earliest".to_owned());
    west.publish("orders", &lines(0..3));
    let first = west.http().send(&format!("GET {path}/messages?limit=1")).json()["next"].take();
    west.read_from("orders", &mut next);
    west.stop("TERM");
    let west = site.daemon("west", "");
    west.http().send(&format!("PUT {path}/retention?bytes=0&force=true")).json();
    let read = |from: &str| west.http().send(&format!("GET {path}/messages?from={from}")).json();
    assert_eq!([&read(first.as_str().unwrap())["trimmed"], &read(&next)["trimmed"]], [true, false]);

    std::thread::scope(|scope| {
        let waiting =
            scope.spawn(|| west.http().send(&format!("GET {path}/messages?from=latest&wait=30s")));
        read("latest");
        west.http().send(&format!("DELETE {path}?force=true")).json();
        waiting.join().unwrap().error(404, "not-found");
    });
}

#[test]
fn idle_replication_notices_that_its_directory_was_deleted() {
    let site = Site::new();
    let rules =
        "[remote.east]\nurl = './east'\n[[rule]]\nmatch = '*'\nto = 'east'\nidle_timeout = '1s'\n";
    let west = site.daemon("west", rules);
    west.publish("orders", &lines(0..3));
    let reaches = |reason| {
        until(reason, || west.replications().into_iter().find(|it| it["reason"] == reason))
    };
    reaches("idle");
    fs::remove_dir_all(site.beside("west/east")).unwrap();
    assert_eq!(reaches("remote-not-writable")["state"], "stuck");
}

#[test]
fn replication_that_never_becomes_idle_notices_that_its_remote_topic_was_deleted() {
    let site = Site::new();
    let east = site.east();
    let rules = to_east(east.listener(), "*");
    let west = site.daemon("west", &format!("{LISTENER}{rules}idle_timeout = '1s'\n"));
    let north = site.daemon("north", &to_east(west.listener(), "*").replace("east", "west"));
    west.publish("orders", &lines(0..3));
    east.read("orders", 3);
    east.http().send(&format!("DELETE {}?force=true", topic_path("orders"))).json();
    until("the loss", || {
        // West filters the messages of north.
        north.publish("orders", &lines(0..1));
        west.replications().into_iter().find(|it| it["reason"] == "remote-behind")
    });
}

#[test]
fn failed_start_of_a_command_is_on_the_page() {
    let site = Site::new();
    let west = site.daemon("west", "");
    west.publish("orders", &lines(0..3));
    let (from, to) = (site.region_of("west"), "georepl://127.0.0.1:1#north");
    assert_eq!(run(&["replicate", "--from", &from, "--to", to, "orders"]).status.code(), Some(3));
    until("the row", || west.replications().into_iter().find(|it| it["state"] == "stuck"));
}

#[test]
fn loss_at_the_remote_outlasts_a_pause_and_counts_when_its_topic_is_deleted() {
    let site = Site::new();
    assert_ok(&publish(&site.west, &lines(0..3)));
    assert_ok(&site.replicate());
    fs::remove_dir_all(&site.east).unwrap();
    assert_eq!(site.replicate().status.code(), Some(1));
    assert_ok(&site.on_west(&["pause", "--remote", "east"]));
    let config =
        format!("region = '{}'\n{HTTP}{}", site.west, to_east(([127, 0, 0, 1], 1).into(), "*"));
    let west = Daemon::start(BINARY, &site.beside("daemon"), &config);
    let row =
        until("the pause", || west.replications().into_iter().find(|it| it["reason"] == "paused"));
    assert_eq!(row["state"], "stuck");
    logged(&west, "replication is stalled");
    west.http().send(&format!("DELETE {}?force=true", topic_path("orders"))).json();
    assert_eq!(overview(&west)["dropped"][0]["entries"], 3);
    logged(&west, "no longer stalled");
}

#[test]
fn replicate_warns_of_each_pattern_that_matches_nothing() {
    let site = Site::new();
    assert_ok(&publish(&site.west, &lines(0..1)));
    let patterns = ["--match", "orders", "--match", "shop/eu"];
    let output =
        run(&[&["replicate", "--from", &site.west, "--to", &site.east][..], &patterns].concat());
    assert_ok(&output);
    let said = stderr(&output);
    assert!(said.contains("end it with `/*`") && !said.contains("orders"), "{said}");
}
