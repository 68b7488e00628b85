//! The binary with an address of Pulsar.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use georepl::replicator::pulsar::wire;
use georepl_tests::broker::{Broker, say};
use serde_json::Value;
use tempfile::TempDir;

use crate::hostile::unearned;
use crate::protocol::refuse;
use crate::west::{PATIENCE, stored};

/// A directory in which commands are run, with a file of five lines.
pub(crate) struct Shell(pub(crate) TempDir);

pub(crate) struct Background(std::process::Child);

impl Background {
    pub(crate) fn says(&mut self, words: &str) -> String {
        let lines = BufReader::new(self.0.stderr.as_mut().unwrap()).lines();
        let line = lines.map(Result::unwrap).find(|line| line.contains(words));
        line.unwrap_or_else(|| panic!("it exited without {words:?}"))
    }

    #[cfg(feature = "interop")]
    pub(crate) fn signal(&self, name: &str) {
        let sent =
            Command::new("kill").args([format!("-{name}"), self.0.id().to_string()]).status();
        assert!(sent.unwrap().success());
    }

    #[cfg(feature = "interop")]
    pub(crate) fn stop(mut self) {
        self.signal("TERM");
        self.0.wait().unwrap();
    }

    pub(crate) fn until(&mut self, condition: impl Fn() -> bool) {
        let begun = std::time::Instant::now();
        while !condition() {
            assert!(begun.elapsed() < PATIENCE && self.0.try_wait().unwrap().is_none());
            std::thread::sleep(std::time::Duration::from_millis(20));
        }
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

impl Shell {
    pub(crate) fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("lines"), "m-0-\nm-1-\nm-2-\nm-3-\nm-4-\n").unwrap();
        Self(directory)
    }

    pub(crate) fn command(&self, line: &str) -> Command {
        let mut command = Command::new("timeout");
        command.args(["300", env!("CARGO_BIN_EXE_georepl")]).args(line.split(' '));
        command.current_dir(self.0.path());
        command
    }

    /// Starts a command that runs until the result is dropped.
    pub(crate) fn spawn(&self, line: &str) -> Background {
        let mut command = Command::new(env!("CARGO_BIN_EXE_georepl"));
        Self::background(command.args(line.split(' ')).current_dir(self.0.path()))
    }

    pub(crate) fn background(command: &mut Command) -> Background {
        Background(command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap())
    }

    /// What a command prints and what it complains of, which has to end with this status.
    pub(crate) fn run(&self, line: &str, status: i32) -> [String; 2] {
        let output = self.command(line).output().unwrap();
        let [out, err] =
            [output.stdout, output.stderr].map(|text| String::from_utf8(text).unwrap());
        assert_eq!(output.status.code(), Some(status), "{line}\n{out}{err}");
        [out, err]
    }

    pub(crate) fn json(&self, line: &str, status: i32) -> Value {
        serde_json::from_str(&self.run(&format!("{line} --json"), status)[0]).unwrap()
    }

    /// A command's report, whether or not it is healthy.
    #[cfg(feature = "interop")]
    pub(crate) fn report(&self, line: &str) -> Value {
        let output = self.command(&format!("{line} --json")).output().unwrap();
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{line}: {output:?}"))
    }

    pub(crate) fn publish(&self, topic: &str) {
        self.run(&format!("publish --region west {topic} --input lines"), 0);
    }

    /// The aspects that a check finds to have this grade.
    pub(crate) fn check(&self, arguments: &str, status: i32, grade: &str) -> Vec<String> {
        let findings = self.json(&format!("check {arguments}"), status);
        println!("{findings}");
        let graded =
            findings.as_array().unwrap().iter().filter(|finding| finding["grade"] == grade);
        graded.map(|finding| finding["aspect"].as_str().unwrap().to_owned()).collect()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn replicate_says_what_holds_it_up_and_what_came_late() {
    let (shell, broker) = (Shell::new(), Broker::start().await);
    shell.publish("orders");
    refuse(&broker, 2..3);
    let mut command = shell.command(&format!("replicate --from west --to {} orders", broker.url()));
    let mut running = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut said = BufReader::new(running.stderr.as_mut().unwrap()).lines().map(Result::unwrap);
    assert!(
        said.any(|line| line.contains("the remote rejected") && line.contains("NotAllowedError"))
    );

    broker.behave();
    let output = running.wait_with_output().unwrap();
    let report = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success() && report.starts_with("from west to east"), "{report}");
    assert!(report.contains("out of order: 1"), "{report}");
    assert_eq!(stored(&broker), [0, 1, 3, 4, 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn demo_audits_what_the_broker_holds() {
    let (shell, broker) = (Shell::new(), Broker::start().await);
    let demo = format!("demo --east {} --messages 500", broker.url());
    assert_eq!(shell.json(&demo, 0)["topics"][0]["audit"]["entries"], 500);

    let mut sends = 0..;
    broker.misbehave(move |command, message, honest| match command {
        wire::Command::Send(send) if sends.next() == Some(7) => {
            vec![say(unearned(send, message))]
        }
        _ => honest(),
    });
    assert_eq!(shell.json(&format!("{demo} --no-faults"), 1)["topics"][0]["audit"]["missing"], 1);
}

#[test]
fn cluster_that_is_not_there_or_not_meant_is_one_error() {
    let shell = Shell::new();
    shell.publish("orders");
    assert_eq!(shell.check("--to pulsar://127.0.0.1:1", 3, "failed"), ["connection"]);
    for (line, status, words) in [
        ("replicate --from west --to pulsar://127.0.0.1:1 orders", 3, "Connection refused"),
        ("replicate --from west --to pulsar://127.0.0.1:1 orders --follow", 3, "#east"),
        ("replicate --from west --to pulsar://a:b orders", 2, "invalid address"),
        ("replicate --from west --to pulsar://a?token=file:none orders", 2, "the token from"),
        ("replicate --from west --to pulsar://a?token=s3cret orders", 2, "file:PATH"),
        ("replicate --from west --to east orders --create-topics", 2, "?admin="),
        ("replicate --from pulsar://a --to east orders", 2, "is not a region"),
        (
            "check --to pulsar+ssl://a?ca=file:lines&token=file:lines&admin=http://a",
            2,
            "without TLS",
        ),
        ("check --to east", 2, "use pulsar://"),
    ] {
        let [_, said] = shell.run(line, status);
        assert!(said.contains(words) && said.lines().count() == 1, "{line}: {said}");
        assert!(!said.contains("s3cret"), "{said}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn verify_compares_a_region_with_the_broker() {
    let (shell, broker) = (Shell::new(), Broker::start().await);
    let route = format!("--from west --to {}?timeout=60#east orders", broker.url());
    let verify = |status| shell.json(&format!("verify {route}"), status)["topics"][0].clone();
    shell.publish("orders");
    assert_eq!(verify(1)["backlog"], 5);
    shell.run(&format!("replicate {route}"), 0);
    assert_eq!(verify(0)["matched"], 5);
    broker.state().topics.get_mut("persistent://public/default/orders").unwrap().swap(1, 2);
    assert_eq!(verify(1)["reordered"], 1);
}

#[test]
fn policies_are_refused_where_they_cannot_be_carried() {
    let (shell, url) = (Shell::new(), "pulsar://127.0.0.1:1?admin=http://127.0.0.1:1");
    for (line, cause) in [
        (format!("replicate --from west --to {url}#east t --policies"), "need a Pulsar source"),
        (format!("replicate --from {url}#west --to {url} t --policies"), "its cluster name"),
        (
            format!("replicate --from {url}#west --to georepl://127.0.0.1:1#east t --policies"),
            "a peer",
        ),
        (format!("replicate --from {url}#west --to {url}#east t --permissions"), "--policies"),
        (format!("check --from {url}#west t --policies"), "--from and --to"),
    ] {
        let [_, error] = shell.run(&line, 2);
        assert!(error.contains(cause), "{error}");
    }
}

#[tokio::test]
async fn subscriptions_are_refused_where_they_cannot_be_carried() {
    let (shell, broker) = (Shell::new(), Broker::start().await);
    let (url, host) = (broker.url(), broker.url().trim_start_matches("pulsar://"));
    let west = format!("{url}?admin=http://{host}#west");
    for (from, to, cause) in [
        ("west", "east".into(), "need a Pulsar source"),
        (&*west, format!("{url}#east"), "?admin="),
        (&*west, format!("georepl://{host}#east"), "a peer takes no subscriptions"),
    ] {
        let [_, error] =
            shell.run(&format!("replicate --from {from} --to {to} t --subscriptions"), 2);
        assert!(error.contains(cause), "{error}");
    }
}

#[tokio::test]
async fn first_admin_request_is_tried_twice() {
    use georepl::replicator::pulsar::{PulsarConfig, PulsarOptions, PulsarSource};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let admin = listener.local_addr().unwrap();
    let mut config = PulsarConfig::new("pulsar://127.0.0.1:1");
    config.cluster = Some("west".into());
    config.admin_url = Some(format!("http://{admin}"));
    let source = PulsarSource::new(config, PulsarOptions::default()).unwrap();
    tokio::spawn(async move {
        drop(listener.accept().await);
        let (mut client, _) = listener.accept().await.unwrap();
        assert!(client.read(&mut [0; 1024]).await.unwrap() > 0);
        client.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 8\r\n\r\n[\"shop\"]").await.unwrap();
    });
    assert_eq!(source.tenants().await.unwrap(), ["shop"]);
}
