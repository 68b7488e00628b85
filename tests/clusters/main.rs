//! The binary with regions on real Apache BookKeeper, which `tests/rig/bookkeeper` starts.

mod above_lac;
mod access;
mod autorecovery;
mod cookies;
mod daemons;
mod flapping;
mod large_entries;
mod names;
mod ownership;
mod pulsar;
mod released;

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Output, Stdio};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use georepl_tests::rig::Rig;
use serde_json::Value;
use tempfile::TempDir;

/// Three bookies that no test stops. They end with the process.
fn rig() -> &'static Rig {
    static RIG: OnceLock<Rig> = OnceLock::new();
    RIG.get_or_init(|| Rig::up(&["--bookies", "3", "--no-autorecovery"]))
}

/// A user of the machine, whose processes find each other and nobody else's.
struct User {
    home: TempDir,
}

impl User {
    fn new() -> Self {
        Self { home: tempfile::tempdir().expect("there is room for a directory") }
    }

    fn directory(&self, name: &str) -> String {
        self.home.path().join(name).to_str().expect("a plain path").to_owned()
    }

    fn georepl(&self, args: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_georepl"));
        command.args(args).env_remove("RUST_LOG").env("XDG_RUNTIME_DIR", self.home.path());
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    fn run(&self, args: &[&str]) -> Output {
        self.georepl(args).output().expect("the binary runs")
    }

    /// What a command answers that succeeds.
    #[track_caller]
    fn answer(&self, args: &[&str]) -> String {
        let output = self.run(args);
        assert_eq!(output.status.code(), Some(0), "{args:?}: {output:?}");
        String::from_utf8(output.stdout).expect("it is text")
    }

    #[track_caller]
    fn report(&self, args: &[&str]) -> Value {
        let answer = self.answer(&[args, &["--json"]].concat());
        serde_json::from_str(&answer).expect("it is JSON")
    }

    /// Publishes lines once the topic is free, which it is when the session of whoever had it has ended.
    #[track_caller]
    fn publish(&self, region: &str, topic: &str, lines: &[String]) {
        let begun = Instant::now();
        loop {
            let mut child = self.georepl(&["publish", "--region", region, topic]);
            let mut child = child.stdin(Stdio::piped()).spawn().expect("the binary runs");
            let mut stdin = child.stdin.take().expect("it is piped");
            // It does not read what it cannot publish.
            let _ = stdin.write_all((lines.join("\n") + "\n").as_bytes());
            drop(stdin);
            let output = child.wait_with_output().expect("it ends");
            let said = String::from_utf8_lossy(&output.stderr).into_owned();
            if !said.contains("is owned by process") || begun.elapsed() > SESSION_ENDS_WITHIN {
                assert_eq!(output.status.code(), Some(0), "{said}");
                return;
            }
            std::thread::sleep(Duration::from_millis(200));
        }
    }

    fn consumed(&self, region: &str, topic: &str) -> Vec<String> {
        self.answer(&["consume", "--region", region, topic]).lines().map(Into::into).collect()
    }
}

/// A session lasts 10 s when nothing is heard of it, and the server looks from time to time.
const SESSION_ENDS_WITHIN: Duration = Duration::from_secs(60);

/// A process that is killed when this is dropped.
struct Process(Child);

impl Process {
    fn start(command: &mut Command) -> Self {
        Self(command.spawn().expect("the binary runs"))
    }

    /// Waits for a line on standard error.
    fn says(&mut self, words: &str) {
        let stderr = self.0.stderr.take().expect("it is piped");
        let mut lines = BufReader::new(stderr).lines().map_while(Result::ok);
        assert!(lines.any(|line| line.contains(words)), "it ends without saying {words:?}");
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // It may have ended.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The address of the cluster. Its region is begun as `real` by whoever comes first.
fn address() -> String {
    format!("{}#real", rig().uri())
}

fn lines(from: u64, to: u64) -> Vec<String> {
    (from..to).map(|n| format!("message {n}")).collect()
}

#[track_caller]
fn assert_refused(output: &Output, code: i32, because: &str) {
    let said = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{output:?}");
    assert!(said.contains(because), "{said}");
}

#[test]
fn topics_are_replicated_from_a_cluster_and_to_one() {
    let (user, real) = (User::new(), address());
    let east = user.directory("east");
    user.publish(&real, "out", &lines(0, 500));
    let args = ["replicate", "--from", &real, "--to", &east, "out"];
    let lane = &user.report(&args)["topics"][0];
    assert_eq!((&lane["published"], &lane["backlog"]), (&500.into(), &0.into()));
    assert_eq!(user.consumed(&east, "out"), lines(0, 500));
    // More of it, by another process: it goes on behind what is there.
    user.publish(&real, "out", &lines(500, 600));
    let lane = &user.report(&args)["topics"][0];
    assert_eq!((&lane["published"], &lane["backlog"]), (&100.into(), &0.into()));
    assert_eq!(user.consumed(&east, "out"), lines(0, 600));

    user.publish(&east, "in", &lines(0, 300));
    user.answer(&["replicate", "--from", &east, "--to", &real, "in"]);
    assert_eq!(user.consumed(&real, "in"), lines(0, 300));
    for (from, to, topic, entries) in [(&real, &east, "out", 600), (&east, &real, "in", 300)] {
        let verified = user.report(&["verify", "--from", from, "--to", to, topic]);
        assert_eq!(verified["topics"][0]["matched"], entries);
    }
    let internal = user.answer(&["stats-internal", "--region", &real, "in"]);
    let internal: Value = serde_json::from_str(&internal).expect("it is JSON");
    assert_eq!(internal["numberOfEntries"], 300);
    let topics = user.answer(&["topic", "list", "--region", &real]);
    assert!(topics.contains("persistent://public/default/out"), "{topics}");
}

#[test]
fn cursor_on_a_cluster_is_moved_and_topic_deleted() {
    let (user, real) = (User::new(), address());
    let east = user.directory("east");
    user.publish(&real, "moved", &lines(0, 10));
    user.answer(&["replicate", "--from", &real, "--to", &east, "moved"]);
    user.publish(&real, "moved", &lines(10, 20));
    let on_real = |args: &[&str]| user.report(&[args, &["--region", &real]].concat());
    let skipped = on_real(&["skip", "moved", "--remote", "east", "4", "--yes"]);
    assert_eq!((&skipped["passed_over"], &skipped["backlog"]), (&4.into(), &6.into()));
    let cleared = on_real(&["clear", "moved", "--remote", "east", "--yes"]);
    assert_eq!((&cleared["passed_over"], &cleared["backlog"]), (&6.into(), &0.into()));
    let sought = on_real(&["seek", "moved", "--remote", "east", "--to", "latest", "--yes"]);
    assert_eq!(sought["backlog"], 0);
    let why = on_real(&["why", "moved"]);
    assert_eq!((&why[0]["reason"], &why[0]["stuck"]), (&"not-running".into(), &false.into()));
    let status = on_real(&["status", "moved"]);
    assert_eq!((&status["region"], &status["healthy"]), (&"real".into(), &true.into()));
    assert_eq!(status["bookies"].as_array().map(Vec::len), Some(3));
    on_real(&["topic", "delete", "moved", "--yes"]);
    assert_refused(&user.run(&["consume", "--region", &real, "moved"]), 1, "there is no topic");
}

#[test]
fn process_that_was_killed_leaves_all_that_it_said_was_there() {
    let (user, real) = (User::new(), address());
    let mut publisher = user.georepl(&["publish", "--region", &real, "killed"]);
    let mut publisher = Process::start(publisher.stdin(Stdio::piped()));
    let mut stdin = publisher.0.stdin.take().expect("it is piped");
    let feeder = std::thread::spawn(move || {
        for n in 0..500_000 {
            if stdin.write_all(format!("message {n}\n").as_bytes()).is_err() {
                break;
            }
        }
        // It stays open, so that the publisher is there to be killed.
        stdin
    });
    // Another process of the user asks the one that has it, so what this one reads is there.
    let begun = Instant::now();
    let seen = loop {
        let output = user.run(&["consume", "--region", &real, "killed"]);
        let seen = output.stdout.iter().filter(|byte| **byte == b'\n').count();
        if output.status.success() && seen > 1_000 {
            break seen;
        }
        assert!(begun.elapsed() < SESSION_ENDS_WITHIN, "{seen} messages: {output:?}");
    };
    publisher.0.kill().expect("it runs");
    drop(publisher);
    feeder.join().expect("it ends with the pipe");
    user.publish(&real, "killed", &["after".to_owned()]);
    let found = user.consumed(&real, "killed");
    let (last, before) = found.split_last().expect("there are messages");
    assert_eq!(last, "after");
    assert!(before.len() >= seen, "{} of at least {seen}", before.len());
    assert_eq!(before, lines(0, before.len() as u64));
}

#[test]
fn replication_that_was_killed_goes_on_without_a_gap_or_a_repetition() {
    let (user, real) = (User::new(), address());
    let east = user.directory("east");
    user.publish(&real, "cut", &lines(0, 100));
    let args = ["replicate", "--from", &real, "--to", &east, "cut", "--follow"];
    for round in 1..=2 {
        let mut replication = Process::start(&mut user.georepl(&args));
        let begun = Instant::now();
        // By the process that is killed next, in the middle of what it sends.
        let through = 20_000 * round;
        let from = if round == 1 { 100 } else { through - 20_000 };
        let attached = || user.run(&["consume", "--region", &east, "cut", "--count", "1"]);
        while !attached().status.success() {
            assert!(begun.elapsed() < SESSION_ENDS_WITHIN, "it does not get on");
            std::thread::sleep(Duration::from_millis(100));
        }
        user.publish(&real, "cut", &lines(from, through));
        replication.0.kill().expect("it runs");
    }
    // Until the session of what was killed has ended, its topic is not free.
    let begun = Instant::now();
    let last = loop {
        let output = user.run(&[&args[..6], &["--json"]].concat());
        if output.status.success() || begun.elapsed() > SESSION_ENDS_WITHIN {
            break output;
        }
        std::thread::sleep(Duration::from_millis(200));
    };
    assert_eq!(last.status.code(), Some(0), "{last:?}");
    assert_eq!(user.consumed(&east, "cut"), lines(0, 40_000));
}

#[test]
fn topic_is_on_one_machine_at_a_time_and_its_processes_share_it() {
    let (here, elsewhere, real) = (User::new(), User::new(), address());
    here.publish(&real, "shared", &lines(0, 5));
    let mut server = Process::start(&mut here.georepl(&["serve", "--region", &real]));
    server.says("serving the region");
    here.publish(&real, "shared", &lines(5, 10));
    let held = format!("is owned by process {} on ", server.0.id());
    assert_eq!(elsewhere.consumed(&real, "shared"), lines(0, 10));
    let refused = elsewhere.run(&["topic", "terminate", "--region", &real, "shared", "--yes"]);
    assert_refused(&refused, 1, &held);
    let again = here.run(&["serve", "--region", &real]);
    assert_refused(&again, 1, "is already served");
    assert_eq!(here.consumed(&real, "shared"), lines(0, 10));
    georepl_tests::signal(server.0.id(), "TERM");
    assert!(server.0.wait().expect("it ends").success());
    // It has let go of its topics, so nobody waits for its session.
    assert_eq!(elsewhere.consumed(&real, "shared"), lines(0, 10));
}

#[test]
fn names_of_regions_are_kept_and_a_cluster_without_one_is_left_as_it_is() {
    let (user, real) = (User::new(), address());
    user.publish(&real, "named", &lines(0, 1));
    let uri = rig().uri().to_string();
    assert_eq!(user.consumed(&uri, "named"), lines(0, 1));
    let other = format!("{uri}#other");
    assert_refused(&user.run(&["status", "--region", &other]), 1, "is real, not other");
    let nowhere = uri.replace("/ledgers", "/elsewhere/ledgers");
    assert_refused(
        &user.run(&["status", "--region", &nowhere]),
        1,
        "there is no BookKeeper cluster at",
    );
    let same = ["replicate", "--from", &real, "--to", &real, "named"];
    assert_refused(&user.run(&same), 2, "are both named real");
}

#[test]
fn ledgers_of_a_cluster_are_everybodys() {
    let (user, uri) = (User::new(), rig().uri().to_string());
    let on_cluster = |args: &[&str]| user.report(&[args, &["--metadata", &uri]].concat());
    // Java's are read here.
    let written = rig().tool(&["write", "--entries", "20", "--size", "64", "--password", "s3cret"]);
    let theirs = written["ledger"].to_string();
    let shown = on_cluster(&["ledger", "show", &theirs]);
    let expected = (&"closed".into(), &20.into(), &1_280.into());
    assert_eq!((&shown["state"], &shown["entries"], &shown["bytes"]), expected);
    assert_eq!((&shown["format"], shown["quorums"]["ensemble"].as_u64()), (&"V3".into(), Some(3)));
    let password = user.directory("password");
    std::fs::write(&password, "s3cret\n").expect("there is room");
    let password = format!("file:{password}");
    let read = ["ledger", "read", &theirs, "--metadata", &uri];
    assert_refused(&user.run(&read), 1, "wrong password");
    let read = user.run(&[&read[..], &["--password", &password, "--as", "raw"]].concat());
    assert_eq!((read.status.code(), read.stdout.len()), (Some(0), 1_280));
    let check = &on_cluster(&["ledger", "check", &theirs])[0];
    let fragment = &check["fragments"][0];
    assert_eq!((&check["under_replicated"], &fragment["closed"]), (&0.into(), &true.into()));
    let copies = fragment["copies"].as_array().expect("a list");
    assert!(copies.iter().all(|run| run["state"] == "present" && run["entries"] == 20));

    // Ours are read by Java.
    let mut writer = user.georepl(&["ledger", "write", "--metadata", &uri, "--json"]);
    writer.args(["--password", &password, "--quorums", "3,2,2", "--digest", "hmac"]);
    writer.stdin(Stdio::piped());
    let mut writer = writer.spawn().expect("the binary runs");
    let mut stdin = writer.stdin.take().expect("it is piped");
    stdin.write_all(b"one\n\nthree\n").expect("it reads");
    drop(stdin);
    let written = writer.wait_with_output().expect("it ends");
    let written: Value = serde_json::from_slice(&written.stdout).expect("it is JSON");
    let last = written["last"].as_str().expect("a position");
    let ours = last.strip_suffix(":2").expect("the last one of three");
    let read = rig().tool(&["read", "--ledger", ours, "--password", "s3cret"]);
    assert_eq!(
        (&read["entries"], &read["bytes"], &read["closed"]),
        (&3.into(), &8.into(), &true.into())
    );
    assert_eq!(on_cluster(&["ledger", "show", ours])["digest"], "HMAC");
    let delete = ["ledger", "delete", ours, "--metadata", &uri];
    assert_refused(&user.run(&delete), 4, "would be lost");
    on_cluster(&["ledger", "delete", ours, "--yes"]);
    assert_refused(
        &user.run(&["ledger", "show", ours, "--metadata", &uri]),
        1,
        "there is no ledger",
    );
}

#[test]
fn ledger_that_java_left_open_is_recovered() {
    let (user, uri) = (User::new(), rig().uri().to_string());
    let left = rig().tool(&["write", "--entries", "15", "--password", "s3cret", "--no-close"]);
    let ledger = left["ledger"].to_string();
    let recover = ["ledger", "recover", &ledger, "--metadata", &uri];
    assert_refused(&user.run(&recover), 4, "its writer would be fenced");
    let mut command = user.georepl(&[&recover[..], &["--yes", "--json", "--password"]].concat());
    let output = command.arg("env:LEDGER_PASSWORD").env("LEDGER_PASSWORD", "s3cret").output();
    let output = output.expect("the binary runs");
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    let end: Value = serde_json::from_slice(&output.stdout).expect("it is JSON");
    assert_eq!(end["entries"], 15);
    let opened = rig().tool(&["read", "--ledger", &ledger, "--password", "s3cret"]);
    assert_eq!((&opened["entries"], &opened["closed"]), (&15.into(), &true.into()));
}

#[test]
fn demo_passes_from_a_cluster_and_to_one() {
    let (user, real) = (User::new(), address());
    let topic = "persistent://public/default/earthquakes";
    for sides in [["--west", "--east"], ["--east", "--west"]] {
        let args = ["demo", "--messages", "3000", sides[0], &real, sides[1], "embedded"];
        let report = user.report(&args);
        let topic_report = &report["topics"][0];
        assert_eq!(topic_report["audit"]["entries"], 3_000);
        let faults = topic_report["faults"].as_array().expect("a list").len();
        // Of bookies there are two, of embedded ones.
        assert_eq!(faults, if sides[0] == "--west" { 6 } else { 8 });
        assert_refused(&user.run(&args), 1, "already exists in region real");
        user.answer(&["topic", "delete", "--region", &real, topic, "--yes"]);
    }
}
