//! Every bench with little to do: it ends well, and prints a report that has figures.

use std::process::Command;

use serde_json::Value;

/// The report of a bench.
fn report(program: &str, arguments: &[&str]) -> Value {
    let mut command = Command::new(program);
    let output = command.args(arguments).arg("--json").output().expect("the bench runs");
    let told = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{program} {arguments:?}: {told}");
    let report: Value = serde_json::from_slice(&output.stdout).expect("the report is JSON");
    let limits = report["limits"].as_array().expect("limits");
    assert!(limits.len() >= 4, "{limits:?}");
    let above_zero = |limit: &Value| limit["value"]["min"].as_f64() > Some(0.0);
    assert!(limits.iter().all(above_zero), "{limits:?}");
    report
}

/// Each rate is one, and so are its ratios; but for so little work the kernel may count no processor time of a peer.
fn rates(report: &Value) -> Vec<&str> {
    let rows = report["rows"].as_array().expect("rates");
    for row in rows {
        for ratio in [&row["rate"], &row["of_raw"], &row["of_peer"]] {
            let median = ratio["median"].as_f64();
            assert!(ratio.is_null() || median.is_some_and(|median| median > 0.0), "{row}");
        }
    }
    rows.iter().map(|row| row["what"].as_str().expect("a name")).collect()
}

/// The median of a figure.
fn figure(report: &Value, what: &str) -> f64 {
    let figures = report["figures"].as_array().expect("figures");
    let figure = figures.iter().find(|figure| figure["what"] == what);
    let figure = figure.unwrap_or_else(|| panic!("{what} is in {figures:?}"));
    figure["value"]["median"].as_f64().expect("a number")
}

#[test]
fn replicate_measures_memory_and_disk_with_one_copy_and_three() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path().to_str().unwrap();
    for more in [&["--copies", "3"][..], &["--copies", "1", "--directory", directory]] {
        let arguments = ["--sizes", "100", "--topics", "1,2", "--rounds", "2", "--entries", "50"];
        let report = report(env!("CARGO_BIN_EXE_replicate"), &[&arguments, more].concat());
        let expected = [
            "100 B, live, RAW",
            "100 B, live, 1 topics",
            "100 B, live, 2 topics",
            "100 B, backlog, RAW",
            "100 B, backlog, 1 topics",
            "100 B, backlog, 2 topics",
        ];
        assert_eq!(rates(&report), expected);
    }
}

#[test]
fn nats_compares_with_the_peer_if_there_is_one() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path().to_str().unwrap();
    let arguments =
        ["--sizes", "100", "--rounds", "2", "--entries", "50", "--directory", directory];
    let report_with = report(env!("CARGO_BIN_EXE_nats"), &arguments);
    let ours = "100 B, georepl";
    assert!(rates(&report_with).contains(&ours));
    let absent = ["--server", "/nonexistent/nats-server"];
    let without = report(env!("CARGO_BIN_EXE_nats"), &[&arguments[..], &absent].concat());
    let expected = ["100 B, RAW", ours];
    assert_eq!(rates(&without), expected);
}

#[test]
fn storage_measures_appends_reads_and_recoveries() {
    let arguments = ["--sizes", "1024", "--entries", "50", "--alone", "5", "--rounds", "1"];
    let more = ["--unconfirmed", "10"];
    let report = report(env!("CARGO_BIN_EXE_storage"), &[&arguments[..], &more].concat());
    let expected = ["1 KiB, append, RAW", "1 KiB, append", "1 KiB, read, RAW", "1 KiB, read"];
    assert_eq!(rates(&report), expected);
    assert!(figure(&report, "append of 1 KiB, one in flight, p99") > 0.0);
    // The entries, and what lies behind them, are read; each entry is written back.
    assert!(figure(&report, "recovery, 10 unconfirmed, requests") >= 11.0);
    assert!(figure(&report, "recovery, 10 unconfirmed, round trips") >= 3.0);
}

#[test]
fn append_measures_a_disk() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path().to_str().unwrap();
    let arguments = ["--directory", directory, "--in-flight", "8", "--rounds", "1"];
    let report =
        report(env!("CARGO_BIN_EXE_append"), &[&arguments[..], &["--seconds", "1"]].concat());
    assert_eq!(rates(&report), [format!("{directory}, 8 in flight")]);
}

#[test]
fn disk_measures_the_binary() {
    let directory = tempfile::tempdir().unwrap();
    let arguments = ["--directory", directory.path().to_str().unwrap(), "--entries", "500"];
    let report = report(env!("CARGO_BIN_EXE_disk"), &[&arguments[..], &["--rounds", "1"]].concat());
    assert_eq!(rates(&report), ["RAW", "publish", "replicate"]);
    assert!(figure(&report, "replicate, peak memory") > 0.0);
    assert!(figure(&report, "ledger list after kill -9") > 0.0);
}

#[test]
fn unchanged_compares_a_run_with_status() {
    let directory = tempfile::tempdir().unwrap();
    let arguments = ["--directory", directory.path().to_str().unwrap(), "--topics", "50"];
    let report = report(env!("CARGO_BIN_EXE_unchanged"), &arguments);
    assert_eq!(rates(&report), ["first replicate", "status", "replicate"]);
}

#[test]
fn cursor_measures_acknowledgements_and_wakes() {
    let arguments = ["--holes", "100", "--outstanding", "10", "--wakes", "5", "--asleep", "2"];
    let report =
        report(env!("CARGO_BIN_EXE_cursor"), &[&arguments[..], &["--rounds", "1"]].concat());
    for what in [
        "mark-delete in order",
        "single entries at random",
        "backlog count, 100 holes",
        "rewind, 10 outstanding, 100 holes, p50",
        "append until its reader has it, asleep, p99",
        "limit: a task woken and back, asleep, p99",
    ] {
        assert!(figure(&report, what) > 0.0, "{what}");
    }
}

#[test]
fn idle_finds_what_replicators_keep() {
    let arguments = ["--replicators", "20", "--settle", "1", "--idle", "1"];
    let report = report(env!("CARGO_BIN_EXE_idle"), &arguments);
    assert!(figure(&report, "an idle replicator in all") >= 0.0);
    assert!(figure(&report, "processor time of all of them in 1 s") < 1e9);
}

#[test]
fn manager_measures_memory_fairness_and_lag() {
    let run = |scenario| {
        let arguments = [scenario, "--topics", "200", "--rounds", "1", "--backlog", "4"];
        report(env!("CARGO_BIN_EXE_manager"), &arguments)
    };
    // It detects cursors that stay open. The target is 12 KB.
    assert!(figure(&run("idle"), "allocated per idle replication") < 16_000.0);
    assert!(figure(&run("dead"), "peak use of the budget") > 0.0);
    assert!(figure(&run("quiet"), "lag p99") > 0.0);
}

#[test]
fn link_measures_the_same_each_time() {
    let of = || report(env!("CARGO_BIN_EXE_link"), &["--sizes", "1024", "--mebibytes", "2"]);
    let first = of();
    let share = figure(&first, "1 KiB, share of the link");
    assert!((0.01..1.0).contains(&share), "{share}");
    // Two round trips at least: the opening, and what is sent.
    assert!(figure(&first, "1 KiB, time to drain") >= 3e8);
    assert_eq!(first["figures"], of()["figures"]);
}

#[test]
fn topics_opens_and_idles() {
    let arguments = ["--topics", "5", "--idle", "1"];
    let report = report(env!("CARGO_BIN_EXE_topics"), &arguments);
    assert_eq!(figure(&report, "topics"), 5.0);
    assert!(figure(&report, "all topics opened in") > 0.0);
}

#[test]
fn peer_measures_two_processes_beside_a_bare_socket() {
    let directory = tempfile::tempdir().unwrap();
    let arguments =
        ["--rounds", "1", "--entries", "500", "--topics", "1,3", "--tls", "--directory"];
    let arguments = [&arguments[..], &[directory.path().to_str().unwrap()]].concat();
    let report = report(env!("CARGO_BIN_EXE_peer"), &arguments);
    assert_eq!(rates(&report).len(), 21);
    assert!(rates(&report).contains(&"files, topics: 3, georepl with TLS"));
    assert!(figure(&report, "lag p50, georepl") > 0.0);
    assert!((0.0..1.0).contains(&figure(&report, "share of the link, whole run, RAW")));
}
