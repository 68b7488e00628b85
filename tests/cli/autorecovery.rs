//! AutoRecovery in a directory, whose bookies are on disk.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::Stdio;

use georepl::Region;
use georepl::storage::{Expected, LedgerId};
use georepl_tests::http::Client;
use serde_json::{Value, json};

use super::site::{Server, Site, assert_ok, eventually, inside};
use super::{assert_refused, report, run_with_input, spawn, words};

fn json_of(site: &Site, args: &[&str]) -> (i32, Value) {
    let output = site.on_west(&[args, &["--json"]].concat());
    (output.status.code().expect("it exits"), report(&output))
}

fn write_ledger(site: &Site, quorums: &str) -> u64 {
    let args = ["ledger", "write", "--region", &site.west, "--quorums", quorums, "--json"];
    let written = report(&run_with_input(&args, b"a\nb\nc\nd\ne\n"));
    let first = written["first"].as_str().and_then(|position| position.split_once(':'));
    first.and_then(|(ledger, _)| ledger.parse().ok()).expect("a position")
}

/// Deletes the file of a bookie that has replicas of `ledger`, and returns the bookie's ID.
fn lose_a_bookie_of(site: &Site, ledger: u64) -> String {
    let mut bookie = String::new();
    inside(&site.west, async |region: &Region| {
        let metadata = region.client().metadata(LedgerId(ledger)).await.expect("it exists");
        bookie = metadata.last_ensemble().1[0].to_string();
    });
    fs::remove_file(site.file(&format!("bookie-{bookie}.redb"))).expect("the bookie has a file");
    bookie
}

#[test]
fn a_served_region_refills_a_renewed_bookie_by_itself() {
    let site = Site::new();
    site.publish(&["one", "two"]);
    let bookie = lose_a_bookie_of(&site, 0);
    assert_ok(&site.on_west(&["bookie", "renew", &bookie, "--yes"]));
    assert_eq!(site.on_west(&["ledger", "check"]).status.code(), Some(1));

    let _server = Server::start(&site.west);
    assert!(eventually(|| json_of(&site, &["autorecovery", "list"]) == (0, json!([]))));
    assert_ok(&site.on_west(&["ledger", "check"]));
    assert!(json_of(&site, &["autorecovery", "status"]).1["auditor"].is_string());
    assert_ok(&site.on_west(&["autorecovery", "trigger", "--check"]));
    assert!(eventually(|| json_of(&site, &["autorecovery", "status"]).1["last_check"].is_u64()));
}

#[test]
fn one_run_replaces_a_lost_bookie_unless_it_is_disabled() {
    let site = Site::new();
    site.publish(&["one", "two"]);
    let bookie = lose_a_bookie_of(&site, 0);
    let (code, listed) = json_of(&site, &["autorecovery", "list"]);
    assert_eq!(
        (code, &listed[0]["ledger"], &listed[0]["missing"]),
        (1, &json!(0), &json!([bookie]))
    );
    assert!(words(&site.on_west(&["autorecovery", "list"])).0.contains("waiting for the auditor"));

    assert_eq!(json_of(&site, &["autorecovery", "disable"]).1["enabled"], false);
    let refused = site.on_west(&["autorecovery", "run", "--once"]);
    assert!(refused.status.code() == Some(1) && words(&refused).1.contains("autorecovery enable"));
    assert_eq!(json_of(&site, &["autorecovery", "enable"]).1["enabled"], true);
    let (_, status) = json_of(&site, &["autorecovery", "delay", "10m"]);
    assert_eq!(status["lost_bookie_delay_seconds"], 600);

    let (code, run) =
        json_of(&site, &["autorecovery", "run", "--once", "--check", "--rate", "1MiB"]);
    assert_eq!((code, &run["repaired"][0], &run["blocked"]), (0, &json!(0), &json!([])));
    assert_ok(&site.on_west(&["ledger", "check"]));
    assert_eq!(Site::consumed(&site.west), ["one", "two"]);
}

#[test]
fn seed_002_single_replica_ledgers_block_a_decommission_as_possible_data_loss() {
    let site = Site::new();
    site.publish(&["one"]);
    let (repairable, single) = (write_ledger(&site, "2,2,2"), write_ledger(&site, "4,1,1"));
    let bookie = lose_a_bookie_of(&site, repairable);
    inside(&site.west, async |region: &Region| {
        let key = format!("underreplication/ledgers/urL{single:010}");
        let marker = format!("replica: \"{bookie}\"\n");
        region.store().put(&key, marker.into(), Expected::Absent).await.expect("the disk works");
    });

    let decommission = |flag| json_of(&site, &["bookie", "decommission", &bookie, flag]);
    for (flag, marked) in [("--dry-run", 1), ("--yes", 0)] {
        let (code, outcome) = decommission(flag);
        assert!(outcome["repaired"].as_array().expect("a list").contains(&json!(repairable)));
        let [blocked] = &outcome["blocked"].as_array().expect("a list")[..] else {
            panic!("{outcome}")
        };
        assert_eq!(
            (code, &blocked["ledger"], &blocked["reason"]),
            (1, &json!(single), &json!("single-replica"))
        );
        let (_, status) = json_of(&site, &["autorecovery", "status"]);
        assert_eq!((&status["marked"], &status["locked"]), (&json!(marked), &json!(0)));
    }
    let once = site.on_west(&["autorecovery", "run", "--once"]);
    assert!(once.status.code() == Some(1) && words(&once).0.contains("possible data loss"));

    assert_ok(&site.on_west(&["ledger", "delete", &single.to_string(), "--yes"]));
    assert_eq!(decommission("--yes").0, 0);
    let (_, bookies) = json_of(&site, &["bookie", "list"]);
    let lost = json!({ "bookie": bookie, "state": "down", "ledgers": 0 });
    assert!(bookies.as_array().expect("a list").contains(&lost), "{bookies}");
}

#[test]
fn mistakes_are_refused_with_a_remedy() {
    let site = Site::new();
    site.publish(&["one"]);
    for (args, code, remedy) in [
        (&["bookie", "decommission", "west-bookie-1"][..], 4, "--dry-run"),
        (&["bookie", "decommission", "west-bookie-1", "--yes"], 4, "georepl bookie move"),
        (&["bookie", "decommission", "nobody", "--yes"], 1, "georepl bookie list"),
        (&["autorecovery", "trigger"], 1, "--once"),
        (&["autorecovery", "delay", "soon"], 2, "such as 10m"),
        (&["autorecovery", "run", "--rate", "0"], 2, "a positive size"),
    ] {
        assert_refused(&site.on_west(args), code, remedy);
    }
}

#[test]
fn http_serves_the_single_replica_ledgers_at_risk_to_the_holder_of_the_token() {
    let site = Site::new();
    site.publish(&["one"]);
    lose_a_bookie_of(&site, write_ledger(&site, "1,1,1"));
    let run = |flags: &[&str]| site.on_west(&[&["autorecovery", "run", "--http"], flags].concat());
    assert_refused(&run(&["0.0.0.0:0"]), 2, "--http-token: an address beyond loopback");
    assert_refused(&run(&["127.0.0.1:0", "--once"]), 2, "cannot be used with");

    let long = format!("file:{}", super::file("long-http-token", b"sixteen-letters.").display());
    assert_refused(&run(&["0.0.0.0:0", "--http-token", &long]), 2, "or --allow-plaintext");

    let token = format!("file:{}", super::file("http-token", b"s3cret").display());
    let args = ["autorecovery", "run", "--region", &site.west, "--http", "localhost:0"];
    let mut child = spawn(&[&args[..], &["--http-token", &token]].concat(), Stdio::null());
    let mut server = Server { stderr: BufReader::new(child.stderr.take().unwrap()), child };
    let mut line = String::new();
    server.stderr.read_line(&mut line).unwrap();
    let client = Client::new(line.split_whitespace().last().unwrap().parse().expect(&line));
    assert!(client.send("GET /metrics").error(401, "unauthorized").contains("--http-token"));
    assert!(eventually(|| client.send("GET /readyz").status == 200));
    let at_risk = "\ngeorepl_auditor_single_replica_ledgers_at_risk 1\n";
    assert!(eventually(|| client.token("s3cret").send("GET /metrics").body.contains(at_risk)));
    assert_eq!(server.terminate().0, Some(0));
    assert_eq!(json_of(&site, &["autorecovery", "status"]).1["auditor"], Value::Null);
}

#[test]
fn ledger_write_reports_replicas_that_its_close_could_not_restore() {
    let site = Site::new();
    site.publish(&["one"]);
    let write = ["ledger", "write", "--region", &site.west, "--quorums", "4,4,2", "--json"];
    assert_eq!(report(&run_with_input(&write, b"a\n"))["under_replicated"], false);

    let _server = Server::start(&site.west);
    let mut writers = [&write[..], &write[..6]].map(|args| spawn(args, Stdio::piped()));
    let is_open = |it: &&Value| it["state"] == "open" && it["quorums"]["ensemble"] == 4;
    assert!(eventually(|| {
        json_of(&site, &["ledger", "list"]).1.as_array().unwrap().iter().filter(is_open).count()
            == 2
    }));
    fs::remove_file(site.file("bookie-west-bookie-4.redb")).unwrap();
    for writer in &mut writers {
        std::io::Write::write_all(&mut writer.stdin.take().unwrap(), b"a\nb\n").unwrap();
    }
    let [json, text] = writers.map(|writer| writer.wait_with_output().unwrap());
    [&json, &text].into_iter().for_each(assert_ok);
    assert_eq!(
        (&report(&json)["messages"], &report(&json)["under_replicated"]),
        (&json!(2), &json!(true))
    );
    assert!(words(&text).0.contains("is closed under-replicated"), "{text:?}");
}

#[test]
fn advice_after_two_renewals_recovers_what_the_third_bookie_has() {
    let site = Site::new();
    let server = Server::start(&site.west);
    site.publish(&["one", "two", "three"]);
    assert!(eventually(|| site.on_west(&["ledger", "check"]).status.success()));
    let members = json_of(&site, &["ledger", "show", "0"]).1["ensembles"][0]["bookies"].take();
    let [first, second, third] = [0, 1, 2].map(|at| members[at].as_str().unwrap());
    drop(server);
    let index = |bookie| site.file(&format!("bookie-{bookie}.redb"));
    for bookie in [first, second] {
        fs::remove_file(index(bookie)).unwrap();
        assert_ok(&site.on_west(&["bookie", "renew", bookie, "--yes"]));
    }
    let advice = words(&site.on_west(&["consume", "orders"])).1;
    let command = advice.split_once("run georepl ").expect(&advice).1;
    let mut command: Vec<_> = command.split(' ').take(5).collect();
    assert!(words(&site.on_west(&command)).1.contains("can lose acknowledged entries"));
    command.push("--yes");

    fs::rename(index(third), site.file("away")).unwrap();
    let refused = site.on_west(&command);
    assert!(words(&refused).1.contains("may have the only replicas"), "{refused:?}");
    fs::rename(site.file("away"), index(third)).unwrap();
    assert_ok(&site.on_west(&command));
    assert_eq!(Site::consumed(&site.west), ["one", "two", "three"]);
}
