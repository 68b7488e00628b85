//! Each reason of a region's replication, on every output. Its topic and its remote have its name.

use std::process::Output;

use georepl::Region;
use georepl::replicator::EmbeddedTopics;
use georepl::storage::Expected;
use georepl_tests::daemon::{Daemon, until};
use georepl_tests::outputs::{assert_agree, assert_alerts};

use crate::{Site, assert_ok, copy, fed, georepl, lines, on, report, run};

const STUCK: [&str; 10] = [
    "not-opened",
    "not-running",
    "refused",
    "remote-not-writable",
    "remote-behind",
    "remote-ahead",
    "cursor-behind",
    "unreadable",
    "quarantine-full",
    "stopped",
];
const OTHERS: [(&str, &str); 3] =
    [("connecting", "retrying"), ("paused", "paused"), ("waiting-for-entries", "ok")];

struct Trouble {
    peers: [Daemon; 2],
    west: String,
    site: Site,
}

impl Trouble {
    fn new() -> Self {
        let site = Site::new();
        let listener = "[listener]\nlisten = '127.0.0.1:0'\nallow_plaintext = true\n";
        let peers = [
            site.daemon(
                "refused",
                &format!("{listener}allow.west = '*'\nmax_frame_size = '64KiB'\n"),
            ),
            site.daemon("remote-not-writable", &format!("{listener}allow.west = 'other'\n")),
        ];
        let trouble = Self { peers, west: site.region_of("west"), site };
        trouble.cause();
        trouble
    }

    fn url(&self, reason: &str) -> String {
        match reason {
            "refused" => format!("georepl://{}", self.peers[0].listener()),
            "remote-not-writable" => format!("georepl://{}", self.peers[1].listener()),
            "connecting" => "georepl://127.0.0.1:1".to_owned(),
            _ => self.site.beside(reason).to_str().expect("UTF-8").to_owned(),
        }
    }

    fn publish(&self, topic: &str, lines: &[String]) {
        assert_ok(&fed(georepl(&["publish", "--region", &self.west, topic]), lines));
    }

    fn replicate(&self, reason: &str, options: &[&str]) -> Output {
        let to = self.url(reason);
        run(&[&["replicate", "--from", &self.west, "--to", &to, reason], options].concat())
    }

    fn cause(&self) {
        for reason in reasons().filter(|it| *it != "not-opened") {
            self.publish(reason, &lines(0..2));
            if !self.url(reason).starts_with("georepl:") {
                assert_ok(&self.replicate(reason, &[]));
            }
        }
        assert_ok(&on(&self.west, &["pause", "paused", "--remote", "paused"]));
        assert_ok(&on(&self.url("stopped"), &["topic", "terminate", "stopped", "--yes"]));
        assert_ok(&on(&self.url("remote-behind"), &["topic", "delete", "remote-behind", "--yes"]));
        self.publish("refused", &["x".repeat(1 << 20)]);
        tokio::runtime::Runtime::new().expect("there are threads").block_on(async {
            let region = Region::open(&self.west).await.expect("it has no owner");
            for (topic, count) in
                [("unreadable", 1), ("cursor-behind", 1), ("quarantine-full", 1_001)]
            {
                let topic = region.topic(&format!("persistent://public/default/{topic}")).await;
                let topic = topic.expect("it opens");
                let appends = (0..count).map(|_| topic.ledger().append("no message".into()));
                futures::future::try_join_all(appends).await.expect("its disk works");
            }
            let key = "managed-ledgers/public/default/persistent/not-opened";
            let put = region.store().put(key, vec![0xff; 8].into(), Expected::Absent).await;
            put.expect("its disk works");
            region.close().await.expect("its disk works");
        });
        for topic in ["not-running", "remote-ahead", "cursor-behind", "stopped", "paused"] {
            self.publish(topic, &lines(2..3));
        }
        let backup = self.site.beside("backup");
        copy(self.west.as_ref(), &backup);
        assert_ok(&self.replicate("cursor-behind", &["--quarantine-after", "1"]));
        self.publish("remote-ahead", &lines(3..4));
        assert_ok(&self.replicate("remote-ahead", &[]));
        copy(&backup, self.west.as_ref());
    }

    fn daemon(&self) -> Daemon {
        let tables = |reason: &str| {
            let quarantine = if reason == "quarantine-full" { "quarantine_after = 1" } else { "" };
            format!(
                "[remote.{reason}]\nurl = '{}'\nmax_retry_delay = '200ms'\n\
                 [[rule]]\nmatch = '{reason}'\nto = '{reason}'\nidle_timeout = '1h'\n{quarantine}\n",
                self.url(reason)
            )
        };
        let tables: String = reasons().filter(|it| *it != "not-running").map(tables).collect();
        let daemon = self.site.daemon("west", &tables);
        let command = |name: &str| {
            report(&on(&self.west, &Vec::from_iter(name.split(' ').chain(["--json"]))))
        };
        // Each entry takes a disk sync, so all of them can outlast one deadline.
        for count in (100..=1_000).step_by(100) {
            until("the quarantine to grow", || {
                (command("why quarantine-full")[0]["quarantine"]["entries"].as_u64() >= Some(count))
                    .then_some(())
            });
        }
        for (reason, state) in STUCK.map(|it| (it, "stuck")).into_iter().chain(OTHERS) {
            assert_agree(&daemon, command, reason, state);
        }
        until("status to report only the unreachable remote as retrying", || {
            let status = command("status");
            let topics = status["topics"].as_array().unwrap();
            let cursors = topics.iter().flat_map(|topic| topic["cursors"].as_array().unwrap());
            let retrying = cursors.filter(|it| it["retrying"] == true).map(|it| &it["cursor"]);
            (Vec::from_iter(retrying) == ["pulsar.repl.connecting"]).then_some(())
        });
        daemon
    }
}

fn reasons() -> impl Iterator<Item = &'static str> {
    STUCK.into_iter().chain(OTHERS.map(|(reason, _)| reason))
}

#[test]
fn all_outputs_agree_on_each_reason_and_replicate_fails_where_an_operator_must_act() {
    let trouble = Trouble::new();
    assert!(trouble.daemon().stop("TERM").success());
    for reason in reasons() {
        let quarantine = ["--quarantine-after", "1"];
        let output =
            trouble.replicate(reason, if reason == "quarantine-full" { &quarantine } else { &[] });
        let code = match reason {
            "not-running" | "waiting-for-entries" => 0,
            "connecting" => 3,
            _ => 1,
        };
        assert_eq!(output.status.code(), Some(code), "{reason}: {output:?}");
    }
}

#[test]
#[ignore = "needs tools: .ci/run"]
fn shipped_alerts_fire_for_each_reason_that_needs_an_operator_with_tools() {
    let trouble = Trouble::new();
    assert_alerts(
        &trouble.daemon(),
        &[
            ("ReplicationBlocked", 3, "remote", &STUCK),
            ("ReplicationNotRunning", 16, "remote", &["connecting"]),
            ("QuarantineNotEmpty", 11, "remote", &["quarantine-full"]),
        ],
    );
}
