//! Each reason of a Pulsar source's replication, on every output. Its topic and its remote have its name.

use georepl_tests::daemon::{Daemon, HTTP, LISTENER, until};
use georepl_tests::link::Link;
use georepl_tests::outputs::{assert_agree, assert_alerts, metric};

use super::Route;
use crate::real::{SHARED, TRANSACTIONAL};

const STUCK: [&str; 6] =
    ["gap", "source-refused", "not-running", "remote-not-writable", "remote-behind", "stopped"];
const OTHERS: [(&str, &str); 3] =
    [("connecting", "retrying"), ("paused", "paused"), ("waiting-for-entries", "ok")];

#[test]
fn all_outputs_and_the_shipped_alerts_agree_on_each_reason() {
    let route = Route::new(&SHARED);
    let Route { shell, west, namespace, .. } = &route;
    let table = Vec::from_iter(STUCK.map(|it| (it, "stuck")).into_iter().chain(OTHERS));
    let topic = |reason: &str| format!("persistent://{namespace}/{reason}");
    let replicate = |reason| format!("replicate --from {west} --to ./{reason} {}", topic(reason));
    let operate = |command: &str, reason: &str| {
        shell.run(
            &format!("{command} --region {west} --remote {reason}")
                .replace("TOPIC", &topic(reason)),
            0,
        );
    };
    let mut config = format!("source = '{west}'\n{HTTP}");
    for (reason, _) in &table {
        route.produce(&route.topic(reason), 0..2);
        if *reason != "source-refused" {
            shell.run(&replicate(reason), 0);
        }
        let (url, option) = match *reason {
            "not-running" => continue,
            "connecting" => ("georepl://127.0.0.1:1".to_owned(), ""),
            // That region has another name.
            "remote-not-writable" => ("./not-running".to_owned(), ""),
            "source-refused" => (format!("./{reason}"), "start = 'replicator'"),
            "remote-behind" => (format!("./{reason}"), "idle_timeout = '1s'"),
            _ => (format!("./{reason}"), "idle_timeout = '1h'"),
        };
        config += &format!(
            "[remote.{reason}]\nurl = '{url}'\n[[rule]]\nmatch = '{namespace}/*{reason}'\nto = '{reason}'\n{option}\n"
        );
    }
    for reason in ["gap", "not-running", "stopped", "paused"] {
        route.produce(&topic(reason), 2..5);
    }
    shell.run(&format!("topic terminate --region ./stopped {} --yes", topic("stopped")), 0);
    operate("pause TOPIC", "paused");
    // This records the backlog with the anchor.
    operate("pause TOPIC", "gap");
    operate("resume TOPIC", "gap");
    route.admin(format!("clear {} georepl.gap", topic("gap")));
    route.trim(&topic("gap"));

    let mut daemon = Daemon::start(env!("CARGO_BIN_EXE_georepl"), shell.0.path(), &config);
    // Only a later handshake of the idle replication can notice this.
    let is_idle =
        |it: &serde_json::Value| it["remote"] == "remote-behind" && it["reason"] == "idle";
    until("the idle timeout", || daemon.replications().into_iter().find(is_idle));
    shell
        .run(&format!("topic delete --region ./remote-behind {} --yes", topic("remote-behind")), 0);
    // A replication that gets no anchor has stored nothing for another process to see.
    for (reason, state) in table.iter().filter(|it| it.0 != "source-refused") {
        let command = |name: &str| match name {
            // Another process does not know of the rules, and to it a backlog may await the next `replicate`.
            "status" if *reason == "not-running" => daemon.http().send("GET /v1/status").json(),
            "remote list" => shell.report(&format!("{name} --region {west}")),
            _ => shell.report(&format!("{name} --region {west} {}", topic(reason))),
        };
        assert_agree(&daemon, command, reason, state);
    }
    operate("skip TOPIC 2 --yes", "paused");
    let dropped =
        || daemon.http().send("GET /v1/overview").json()["dropped"][0]["entries"].as_u64();
    assert_eq!(until("the skip of another process", dropped), 2);
    assert!(daemon.log().concat().contains("an operator moved the cursor, to skip 2 entries"));
    assert_alerts(
        &daemon,
        &[
            ("ReplicationBlocked", 3, "remote", &STUCK),
            ("MessagesDropped", 1, "remote", &["paused"]),
            ("SourceGap", 1, "kind", &["certain"]),
        ],
    );
    assert!(daemon.stop("TERM").success());
    for reason in ["gap", "remote-behind", "stopped", "paused"] {
        shell.run(&replicate(reason), 1);
    }
    shell.run(&format!("{} --start replicator", replicate("source-refused")), 1);
}

#[test]
fn backlog_that_never_reached_its_remote_has_a_cause_an_age_and_a_count_when_it_is_deleted() {
    let route = Route::new(&SHARED);
    let Route { shell, west, namespace, .. } = &route;
    let topic = route.topic("t");
    route.produce(&topic, 0..3);
    let published = std::time::Instant::now();
    let refused = route.topic("refused");
    route.post(
        "west",
        &format!("persistent/{namespace}/refused/subscriptionTypesEnabled"),
        r#"["Shared"]"#,
    );
    until("the refusal", || route.why(&refused)["why"].as_str()?.find("Exclusive"));
    let remote = "[remote.east]\nurl = 'georepl://127.0.0.1:1'\n";
    let config =
        format!("source = '{west}'\n{HTTP}{remote}[[rule]]\nmatch = '{topic}'\nto = 'east'\n");
    let daemon = Daemon::start(env!("CARGO_BIN_EXE_georepl"), shell.0.path(), &config);
    assert_eq!(route.until_reason(&topic, "connecting")["stuck"], false);
    until("the age from before the start", || {
        let age = published.elapsed().as_secs_f64();
        let metrics = daemon.http().send("GET /metrics").body;
        metric(&metrics, &["georepl_replication_oldest_age_seconds"]).filter(|it| *it >= age)
    });
    let admin = SHARED.servers.variable("WEST_ADMIN");
    let url = format!("{admin}/admin/v2/persistent/{namespace}/t?force=true");
    super::rest("DELETE", &url, &serde_json::Value::Null).unwrap();
    let dropped =
        || daemon.http().send("GET /v1/overview").json()["dropped"][0]["entries"].as_u64();
    assert_eq!(until("the count", dropped), 3);
}

#[test]
fn topic_that_the_brokers_cannot_load_is_stuck_and_a_restored_remote_is_noticed() {
    let route = Route::new(&SHARED);
    let (Route { shell, west, namespace, .. }, topic) = (&route, route.topic("t"));
    let path = |name| shell.0.path().join(name);
    route.produce(&topic, 0..2);
    shell.run(&format!("replicate --from {west} --to east {topic}"), 0);
    std::fs::rename(path("east"), path("saved")).unwrap();
    let start =
        |name, config: &str| Daemon::start(env!("CARGO_BIN_EXE_georepl"), &path(name), config);
    let link = Link::open();
    let receive = || {
        let east = start("receiver", &format!("region = '../east'\n{LISTENER}"));
        link.lead_to(Some(east.listener()));
        east
    };
    let (mut east, address) = (receive(), link.address);
    let daemon = start(
        ".",
        &format!(
            "source = '{west}'\n{HTTP}[remote.east]\nurl = 'georepl://{address}'\n\
             [[rule]]\nmatch = '{topic}'\nto = 'east'\nidle_timeout = '1s'\n"
        ),
    );
    let shows = |field: &str, value: &str| {
        until(value, || daemon.replications().into_iter().find(|it| it[field] == value))
    };
    shows("reason", "remote-behind");
    assert!(east.stop("TERM").success());
    std::fs::remove_dir_all(path("east")).unwrap();
    std::fs::rename(path("saved"), path("east")).unwrap();
    let _east = receive();
    route.produce(&topic, 2..3);
    until("the new entry", || (route.why(&topic)["backlog"] == 0).then_some(()));

    let ensemble = r#"{"bookkeeperEnsemble":5,"bookkeeperWriteQuorum":5,"bookkeeperAckQuorum":5}"#;
    route.post("west", &format!("namespaces/{namespace}/persistence"), ensemble);
    route.admin(format!("unload {topic}"));
    assert_eq!(shows("reason", "not-opened")["state"], "stuck");
    route.post("west", &format!("namespaces/{namespace}/persistence"), &ensemble.replace('5', "1"));
    shows("state", "ok");
}

#[test]
fn unload_is_not_logged_as_a_failure() {
    let route = Route::new(&SHARED);
    let (Route { shell, west, east, .. }, topic) = (&route, route.topic("t"));
    route.produce(&topic, 0..2);
    let config = format!(
        "source = '{west}'\n{HTTP}[remote.east]\nurl = '{east}'\n\
         [[rule]]\nmatch = '{topic}'\nto = 'east'\n"
    );
    let daemon = Daemon::start(env!("CARGO_BIN_EXE_georepl"), shell.0.path(), &config);
    route.arrive(&topic, 0..2);
    route.admin(format!("unload {topic}"));
    route.produce(&topic, 2..4);
    route.arrive(&topic, 0..4);
    let log = daemon.log().concat();
    assert!(!log.contains("replication failed: the source broker closed"), "{log}");
}

#[test]
fn remote_with_too_few_bookies_ends_a_run_with_the_cause() {
    let route = Route::new(&SHARED);
    let (Route { shell, east, namespace, .. }, topic) = (&route, route.topic("t"));
    SHARED.java(format!("produce east {topic} --count 1"));
    let ensemble = r#"{"bookkeeperEnsemble":5,"bookkeeperWriteQuorum":5,"bookkeeperAckQuorum":5}"#;
    route.post("east", &format!("namespaces/{namespace}/persistence"), ensemble);
    SHARED.java(format!("admin east unload {topic}"));
    shell.run(&format!("publish --region north {topic} --input lines"), 0);
    let (brokers, _) = east.split_once('?').unwrap();
    let failure = route.failure(&format!("replicate --from north --to {brokers}#east {topic}"));
    assert!(failure.contains("non-faulty bookies"), "{failure}");

    // A shortage that has only just begun may be a restart.
    route.produce(&topic, 0..1);
    let _following = shell.spawn(&route.line("replicate", &format!("{topic} --follow")));
    let first = until("the cause", || {
        Some(route.why(&topic)).filter(|it| it["why"].to_string().contains("non-faulty"))
    });
    assert_eq!(first["reason"], "connecting");
    until("the end of the grace", || (route.why(&topic)["stuck"] == true).then_some(()));
}

#[test]
fn trouble_that_a_running_replicator_does_not_notice_is_in_every_report() {
    let route = Route::new(&SHARED);
    let Route { shell, west, east, namespace, .. } = &route;
    let [lacking, terminated] = ["lacking", "terminated"].map(|name| route.topic(name));
    route.admin(format!("subscribe {lacking} app"));
    route.produce(&terminated, 0..1);
    let start = |source: &str| {
        let config = format!(
            "source = '{source}'\n{HTTP}[remote.east]\nurl = '{east}'\nsubscriptions = '*'\n\
             [[rule]]\nmatch = '{namespace}/*'\nto = 'east'\n"
        );
        Daemon::start(env!("CARGO_BIN_EXE_georepl"), shell.0.path(), &config)
    };
    let mut daemon = start(west);
    route.arrive(&terminated, 0..1);
    route.post("east", &format!("persistent/{namespace}/terminated/terminate"), "");
    let has_stopped = |it: &serde_json::Value| it["reason"] == "stopped";
    until("the stop", || daemon.replications().into_iter().find(has_stopped));
    route.produce(&terminated, 1..4);
    SHARED.java(format!("produce west {lacking} --replicate-to none"));
    until("both topics to be stuck everywhere", || {
        let metrics = daemon.http().send("GET /metrics").body;
        let is_stuck = |topic: &String| {
            let is_row = |it: &serde_json::Value| it["topic"] == *topic && it["state"] == "stuck";
            route.why(topic)["stuck"] == true
                && daemon.replications().iter().any(is_row)
                && metric(&metrics, &[topic, "state=\"blocked\""]) == Some(1.0)
        };
        [&lacking, &terminated].into_iter().all(is_stuck).then_some(())
    });
    assert!(daemon.stop("TERM").success());

    let daemon = start(&format!("pulsar://127.0.0.1:1?{}", west.split_once('?').unwrap().1));
    let has_backlog =
        |it: &serde_json::Value| it["reason"] == "source-unavailable" && it["backlog"] == 3;
    until("the backlog without a broker", || daemon.replications().into_iter().find(has_backlog));
}

#[test]
fn daemon_warns_of_a_subscription_that_is_ahead_and_reports_the_stuck_owner_that_it_stands_by_for()
{
    let route = Route::new(&SHARED);
    let Route { shell, west, east, namespace, .. } = &route;
    let [ahead, owned] = ["ahead", "owned"].map(|name| route.topic(name));
    route.admin(format!("subscribe {ahead} app"));
    route.admin(format!("subscribe {owned} app"));
    route.produce(&ahead, 0..2);
    SHARED.java(format!("produce west {owned} --replicate-to none"));
    let _owner =
        shell.spawn(&route.line("replicate", &format!("{owned} --subscriptions --follow")));
    until("the owner's problem", || route.why(&owned)["why"].as_str()?.find("subscription app"));
    let config = format!(
        "source = '{west}'\n{HTTP}[remote.east]\nurl = '{east}'\nsubscriptions = '*'\n\
         [[rule]]\nmatch = '{namespace}/*'\nto = 'east'\n"
    );
    let daemon = Daemon::start(env!("CARGO_BIN_EXE_georepl"), shell.0.path(), &config);
    route.arrive(&ahead, 0..2);
    SHARED.java(format!("consume east {ahead} app --count 2"));
    // A sync follows each change at the source.
    route.produce(&ahead, 2..3);
    until("the warning", || {
        daemon.http().send("GET /v1/overview").body.find("subscription app has acknowledged")
    });
    let is_stuck = |it: &serde_json::Value| it["topic"] == owned && it["state"] == "stuck";
    until("the owner's state", || daemon.replications().into_iter().find(is_stuck));
}

#[test]
fn daemon_reports_no_periodic_backup_as_stuck_and_forgets_a_subscription_that_it_does_not_select() {
    let route = Route::new(&SHARED);
    let Route { shell, west, east, namespace, .. } = &route;
    let topic = route.topic("t");
    route.admin(format!("subscribe {topic} app"));
    route.produce(&topic, 0..2);
    shell.run(&route.line("replicate", &format!("{topic} --subscriptions --start latest")), 1);
    assert_eq!(route.why(&topic)["stuck"], true);
    shell.run(&format!("replicate --from {west} --to backup {topic} --subscriptions"), 0);
    shell.run(&format!("replicate --from {west} --to forgotten {topic}"), 0);
    route.produce(&topic, 2..4);
    let config = format!(
        "source = '{west}'\n{HTTP}[remote.east]\nurl = '{east}'\n[[rule]]\nmatch = '{namespace}/*'\nto = 'east'\n"
    );
    let daemon = Daemon::start(env!("CARGO_BIN_EXE_georepl"), shell.0.path(), &config);
    for (remote, backlog, is_stuck) in
        [("east", 0, false), ("backup", 2, false), ("forgotten", 2, true)]
    {
        until(remote, || {
            daemon.replications().into_iter().find(|it| {
                it["remote"] == remote
                    && it["backlog"] == backlog
                    && (it["state"] == "stuck") == is_stuck
            })
        });
    }
}

#[test]
fn daemon_counts_what_is_dropped_from_a_backlog_without_a_rule_and_knows_its_age() {
    let route = Route::new(&SHARED);
    let Route { shell, west, east, namespace, .. } = &route;
    let [cleared, removed] = ["cleared", "removed"].map(|name| route.topic(name));
    shell.run(&format!("replicate --from {west} --to old --match {namespace}/*"), 0);
    route.produce(&cleared, 0..2);
    route.produce(&removed, 0..3);
    let published = std::time::Instant::now();
    let config = format!(
        "source = '{west}'\n{HTTP}[remote.east]\nurl = '{east}'\n[[rule]]\nmatch = '{namespace}/*'\nto = 'east'\n"
    );
    let daemon = Daemon::start(env!("CARGO_BIN_EXE_georepl"), shell.0.path(), &config);
    let value = |labels: &[&str]| metric(&daemon.http().send("GET /metrics").body, labels);
    for topic in [&cleared, &removed] {
        until("the age from before the start", || {
            let age = published.elapsed().as_secs_f64();
            value(&["oldest_age_seconds", "remote=\"old\"", topic]).filter(|it| *it >= age)
        });
    }
    shell.run(&format!("clear --region {west} {cleared} --remote old --yes"), 0);
    shell.run(&format!("remote remove --region {west} old {removed} --yes"), 0);
    for (cause, entries) in [("cause=\"skip\"", 2.0), ("cause=\"removal\"", 3.0)] {
        let dropped = || value(&["dropped_total", "remote=\"old\"", cause]).filter(|it| *it > 0.0);
        assert_eq!(until(cause, dropped), entries);
    }
}

#[test]
fn refusal_of_the_reader_reaches_other_processes() {
    let route = Route::new(&SHARED);
    route.post("west", &format!("namespaces/{}/maxConsumersPerTopic", route.namespace), "1");
    let topic = route.topic("t");
    route.produce(&topic, 0..2);
    route.shell.run(&route.line("replicate", &topic), 1);
    assert!(route.why(&topic)["why"].to_string().contains("maxConsumersPerTopic"));
    route.shell.run(&format!("status --region {} {topic}", route.west), 1);
}

#[test]
fn rejected_schema_that_no_message_uses_is_stuck_until_the_remote_accepts_it() {
    let route = Route::new(&SHARED);
    let Route { shell, west, east, namespace, .. } = &route;
    let (topic, policy) =
        (route.topic("t"), format!("namespaces/{namespace}/isAllowAutoUpdateSchema"));
    route.post("east", &policy, "false");
    SHARED.java(format!("produce west {topic} --count 0 --schema avro"));
    let config = format!(
        "source = '{west}'\n{HTTP}[remote.east]\nurl = '{east}'\n[[rule]]\nmatch = '{namespace}/*'\nto = 'east'\n"
    );
    let daemon = Daemon::start(env!("CARGO_BIN_EXE_georepl"), shell.0.path(), &config);
    let until_stuck = |is_stuck: bool| {
        until("every report to agree", || {
            let why = route.why(&topic);
            let gauge = metric(&daemon.http().send("GET /metrics").body, &["state=\"blocked\""]);
            let is_on_page = daemon.replications().iter().any(|it| it["state"] == "stuck");
            ([why["stuck"] == true, gauge == Some(1.0), is_on_page] == [is_stuck; 3]).then_some(why)
        })
    };
    assert!(until_stuck(true).to_string().contains("isAllowAutoUpdateSchema"));
    route.post("east", &policy, "true");
    until_stuck(false);
}

#[test]
fn gap_that_was_accepted_while_no_daemon_ran_is_counted_by_the_next_one() {
    let route = Route::new(&SHARED);
    let (Route { shell, west, east, .. }, topic) = (&route, route.topic("t"));
    route.produce(&topic, 0..2);
    route.replicate(&topic, 0);
    route.produce(&topic, 2..5);
    route.operate(&format!("pause {topic}"), 0);
    route.operate(&format!("resume {topic}"), 0);
    route.admin(format!("clear {topic} georepl.east"));
    route.trim(&topic);
    route.operate(&format!("skip {topic} --gap --yes"), 0);
    let config = format!(
        "source = '{west}'\n{HTTP}[remote.east]\nurl = '{east}'\n[[rule]]\nmatch = '{topic}'\nto = 'east'\n"
    );
    let daemon = Daemon::start(env!("CARGO_BIN_EXE_georepl"), shell.0.path(), &config);
    let gaps = || metric(&daemon.http().send("GET /metrics").body, &["gaps_total", "certain"]);
    assert_eq!(until("the count", || gaps().filter(|it| *it > 0.0)), 1.0);
}

#[test]
fn lag_includes_what_an_open_transaction_has_hidden_since_before_the_start() {
    let route = Route::new(&TRANSACTIONAL);
    let (topic, Route { west, east, shell, .. }) = (route.topic("t"), &route);
    route.produce(&topic, 0..1);
    route.replicate(&topic, 0);
    TRANSACTIONAL.java(format!("begin west {topic} --from 1"));
    let published = std::time::Instant::now();
    let config = format!(
        "source = '{west}'\n{HTTP}[remote.east]\nurl = '{east}'\n[[rule]]\nmatch = '{topic}'\nto = 'east'\n"
    );
    let daemon = Daemon::start(env!("CARGO_BIN_EXE_georepl"), shell.0.path(), &config);
    until("the age from before the start", || {
        let age = published.elapsed().as_secs_f64();
        let metrics = daemon.http().send("GET /metrics").body;
        metric(&metrics, &["georepl_replication_oldest_age_seconds"]).filter(|it| *it >= age)
    });
    TRANSACTIONAL.java(format!("abort west {topic}"));
}

#[test]
fn released_entry_that_waits_for_a_terminated_remote_is_stuck() {
    let route = Route::new(&SHARED);
    let Route { shell, east, namespace, .. } = &route;
    let topic = SHARED.topic(namespace, "t");
    SHARED.limit(&topic, 1000);
    std::fs::write(shell.0.path().join("large"), "x".repeat(3000)).unwrap();
    shell.run(&format!("publish --region west {topic} --input large"), 0);
    shell.report(&format!("replicate --from west --to {east} {topic} --quarantine-after 2"));
    route.post("east", &format!("persistent/{namespace}/t/terminate"), "");
    shell.run(&format!("quarantine release --region west {topic} 0:0 --remote east"), 0);
    let config = format!(
        "region = 'west'\n{HTTP}[remote.east]\nurl = '{east}'\n[[rule]]\nmatch = '{topic}'\nto = 'east'\n"
    );
    let daemon = Daemon::start(env!("CARGO_BIN_EXE_georepl"), shell.0.path(), &config);
    until("the stuck row", || daemon.replications().into_iter().find(|it| it["state"] == "stuck"));
    shell.run(&format!("why --region west {topic}"), 1);
}
