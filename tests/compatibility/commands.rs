//! The flags, exit codes and JSON reports of the last release.

use georepl_tests::compare::differences;
use georepl_tests::released::rows;
use serde_json::{Deserializer, Value};
use tokio::net::TcpSocket;

use super::{Regions, in_last_release};

#[test]
fn exit_codes_and_reports_are_unchanged() {
    // A bound socket that does not listen refuses connections.
    let refusing = TcpSocket::new_v4().unwrap();
    refusing.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let broker = format!("pulsar://{}", refusing.local_addr().unwrap());
    let mut changes = Vec::new();
    for row in rows(&in_last_release("commands.jsonl")) {
        let (regions, line) = (Regions::last(), row["command"].as_str().unwrap());
        if line.starts_with("bookie renew") {
            std::fs::remove_file(regions.0.path().join("west/bookie-west-bookie-2.redb")).unwrap();
        }
        let output = regions.command(&line.replace("BROKER", &broker)).output().unwrap();
        assert_eq!(row["exit"], output.status.code().unwrap(), "{line}: {output:?}");
        let reports = Deserializer::from_slice(&output.stdout).into_iter::<Value>();
        let found =
            differences(&row["stdout"], &reports.map(Result::unwrap).collect(), varying(line));
        changes.extend(found.iter().map(|change| format!("{line}: {change}")));
    }
    assert!(changes.is_empty(), "{changes:#?}");
}

/// The fields of a command that contain measurements, a path or the ID of a new ledger.
fn varying(line: &str) -> &'static [&'static str] {
    match line.split(' ').collect::<Vec<_>>()[..] {
        ["publish", ..] => &[".first", ".last"],
        ["ledger", "write", ..] => &[".first", ".last", ".topic"],
        ["bookie", "move", ..] => &[".files"],
        ["demo", ..] => &[
            ".throughput",
            ".lag_p50_ms",
            ".lag_p99_ms",
            ".ledgers",
            ".refused",
            ".sent_again",
            ".faults",
        ],
        _ => &[],
    }
}

#[test]
fn every_released_flag_exists() {
    let regions = Regions::last();
    for row in rows(&in_last_release("flags.jsonl")) {
        let command = row["command"].as_str().unwrap();
        let help = regions.stdout(&format!("{command} -h"));
        let options = help.lines().filter(|line| line.trim_start().starts_with('-'));
        let options: Vec<_> = options.filter_map(|line| line.get(line.find("--")?..)).collect();
        for (flag, takes_value) in row["flags"].as_object().unwrap() {
            let line = options.iter().find(|line| line.split(' ').next() == Some(flag));
            let found = line.map(|line| line[flag.len()..].starts_with(" <"));
            assert_eq!(found, takes_value.as_bool(), "{command} {flag}");
        }
        for value in row["values"].as_array().unwrap() {
            let listed = |end| help.contains(&format!(" {}{end}", value.as_str().unwrap()));
            assert!(listed(',') || listed(']'), "{command}: {value}");
        }
    }
}
