//! Starting, reloading and stopping the daemon, and operating it.

use std::fs;

use georepl_tests::daemon::{Daemon, LISTENER, TOKEN, topic_path, until};
use georepl_tests::http::Client;
use georepl_tests::link::Link;
use serde_json::{Value, json};

use super::{config, to_east};
use crate::{
    BINARY, Site, assert_ok, consumed, georepl, lines, on, publish, refusal, report, stdout,
};

#[test]
fn minimal_file_replicates_and_the_commands_reach_the_daemon() {
    let site = Site::new();
    let east = site.east();
    let minimal = format!(
        "\u{feff}region = \"data/west\"\r\n[http]\r\nlisten = \"127.0.0.1:0\"\r\n[remote.east]\r\n\
         url = \"georepl://{}\"\r\n[[rule]]\r\nmatch = \"persistent://public/default/*\"\r\n\
         to = [\"east\"]\r\n",
        east.listener()
    );
    let mut west = Daemon::start(BINARY, &site.beside("west"), &minimal);
    let (region, http) = (site.region_of("west"), Client::new(west.http().address));
    assert_ok(&publish(&region, &lines(0..100)));
    assert_eq!(east.read("orders", 100), lines(0..100));
    for path in ["/", "/healthz", "/readyz", "/metrics", "/v1/status", "/v1/why"] {
        assert_eq!(http.send(&format!("GET {path}")).status, 200, "{path}");
    }
    let read = http.send(&format!("GET {}/messages", topic_path("orders")));
    assert!(read.error(401, "unauthorized").contains("none is configured"));

    assert_eq!(report(&on(&region, &["status", "--json"]))["process"], west.id());
    assert_ok(&on(&region, &["pause", "orders", "--remote", "east"]));
    assert_ok(&publish(&region, &lines(100..110)));
    let why = &report(&on(&region, &["why", "--json"]))[0];
    assert_eq!((&why["reason"], &why["backlog"]), (&json!("paused"), &json!(10)));
    assert_ok(&on(&region, &["seek", "orders", "--remote", "east", "--to", "latest", "--yes"]));
    assert_ok(&on(&region, &["resume", "orders", "--remote", "east"]));
    assert_ok(&publish(&region, &lines(110..120)));
    assert_eq!(east.read("orders", 110), [lines(0..100), lines(110..120)].concat());

    let second =
        georepl(&["run", "--config", "georepl.toml"]).current_dir(site.beside("west")).output();
    let second = second.unwrap();
    assert_eq!(second.status.code(), Some(1));
    assert!(crate::stderr(&second).contains(&format!("already served by process {}", west.id())));
    assert!(west.stop("TERM").success());
}

#[test]
fn check_validates_and_creates_nothing() {
    let site = Site::new();
    let run = |text: &str, flags: &[&str]| {
        fs::write(site.beside("g.toml"), text).unwrap();
        let mut command = georepl(&[&["run", "--config", "g.toml"], flags].concat());
        command.current_dir(site.beside("")).output().unwrap()
    };
    let valid = run("region = 'west'\n[remote.east]\nurl = 'east'\n", &["--check"]);
    assert_ok(&valid);
    assert_eq!(stdout(&valid), "g.toml is valid: region west, 1 remote, 0 rules\n");
    for flags in [&["--check"][..], &[]] {
        let refused = refusal(&run("region = 'west'\n[log]\nlevle = 1\n", flags), 2);
        assert_eq!(refused, "g.toml, line 3: log.levle: unknown key; expected `level` or `format`");
    }
    assert_eq!(fs::read_dir(site.beside("")).unwrap().count(), 1);
}

#[test]
fn reload_applies_a_valid_file_and_ignores_an_invalid_one() {
    let site = Site::new();
    let east = site.east();
    let orders = to_east(east.listener(), "orders");
    let west = site.daemon("west", &orders);
    let reload_metric = || {
        let metrics = west.http().send("GET /metrics").body;
        metrics
            .lines()
            .find_map(|it| it.strip_prefix("georepl_config_last_reload_successful ")?.parse().ok())
    };
    west.publish("payments", &lines(0..5));
    let both = format!("{orders}[[rule]]\nmatch = 'pay*'\nto = 'east'\n");
    for (round, (invalid, cause)) in [
        (config("west", &format!("{both}typo = 1")), "line 11: rule[2].typo: unknown key"),
        (config("north", &both), "line 1: region: a reload cannot change it"),
        (config("west", &format!("{both}[remote.west]\nurl = 'x'")), "line 11: remote.west: "),
        (String::new(), "missing key `region`"),
    ]
    .into_iter()
    .enumerate()
    {
        let result = west.reload(&invalid);
        assert!(result.contains("changed nothing") && result.contains(cause), "{result}");
        assert!(west.http().send("POST /v1/reload").error(400, "invalid").contains(cause));
        assert!(
            west.http().send("GET /v1/overview").json()["warnings"].to_string().contains(cause)
        );
        west.publish("orders", &lines(round..round + 1));
        assert_eq!(east.read("orders", round + 1), lines(0..round + 1));
        assert_eq!((east.read("payments", 0), reload_metric()), (vec![], Some(0)));
    }

    let result = west.reload(&config("west", &both));
    assert!(result.contains("started=1 stopped=0 restarted=0"), "{result}");
    assert_eq!(east.read("payments", 5), lines(0..5));
    until("the metric", || (reload_metric() == Some(1)).then_some(()));

    // A new address restarts the replications, and a removed rule stops its own.
    let link = Link::open();
    link.lead_to(Some(east.listener()));
    let result = west.reload(&config("west", &to_east(link.address, "orders")));
    assert!(result.contains("started=0 stopped=1 restarted=1"), "{result}");
    west.publish("orders", &lines(4..6));
    assert_eq!(east.read("orders", 6), lines(0..6));
}

#[test]
fn reload_replaces_tokens_and_the_listeners_access_list() {
    let site = Site::new();
    let allow = |topics| {
        format!(
            "[listener]\nlisten = '127.0.0.1:0'\nallow_plaintext = true\nallow = {{ west = {topics} }}\n"
        )
    };
    let east = site.daemon("east", &allow("'payments'"));
    let west = site.daemon("west", &to_east(east.listener(), "*"));
    west.publish("orders", &lines(0..3));
    until("the refusal", || west.replications().into_iter().find(|it| it["state"] != "ok"));
    assert_eq!(east.read("orders", 0), [""; 0]);
    east.reload(&config("east", &allow("['payments', 'ord*']")));
    assert_eq!(east.read("orders", 3), lines(0..3));

    fs::write(site.beside("east").join("token"), "\u{feff}first\r\nsecond\r\n").unwrap();
    east.reload(&config("east", &allow("'*'")).replace("env:GEOREPL_TEST_TOKEN", "file:token"));
    let status = |token| east.http().token(token).send("POST /v1/reload").status;
    assert_eq!([TOKEN, "first", "second"].map(status), [401, 200, 200]);
}

#[test]
fn replicate_outlasts_the_daemon_through_which_it_runs() {
    let site = Site::new();
    let (east, mut west) = (site.east(), site.daemon("west", "shutdown_timeout = '8s'"));
    west.publish("orders", &lines(0..160));
    let (from, to) = (site.region_of("west"), format!("georepl://{}#east", east.listener()));
    std::thread::scope(|scope| {
        let command = ["replicate", "--from", &from, "--to", &to, "orders", "--rate", "20"];
        let copy = scope.spawn(move || crate::run(&command));
        east.read("orders", 1);
        west.stop("TERM");
        crate::assert_ok(&copy.join().unwrap());
    });
    assert_eq!(east.read("orders", 0), lines(0..160));
}

#[test]
fn sigterm_sends_the_backlog_and_every_log_line_is_json() {
    let site = Site::new();
    let east = site.east();
    let rules = to_east(east.listener(), "*") + "messages_per_second = 100\n";
    let mut west =
        site.daemon("west", &format!("shutdown_timeout = '10m'\n[log]\nformat = 'json'\n{rules}"));
    west.publish("orders", &lines(0..1));
    east.read("orders", 1);
    west.publish("orders", &lines(1..300));
    assert!(west.stop("TERM").success());
    assert_eq!(east.read("orders", 0), lines(0..300));
    let log: Vec<Value> =
        west.log().iter().map(|line| serde_json::from_str(line).expect(line)).collect();
    let last = log.iter().rfind(|line| line["target"] == "georepl::daemon::service").unwrap();
    assert_eq!(
        (&last["message"], &last["level"], &last["backlog"]),
        (&json!("stopped"), &json!("INFO"), &json!(0))
    );
    assert!(!west.log().concat().contains(TOKEN));
}

#[test]
fn sigterm_gives_up_on_a_frozen_remote_and_the_next_start_continues() {
    let site = Site::new();
    let east = site.east();
    // Without the deadline it would wait an hour for the receipts.
    let rules = to_east(east.listener(), "*")
        .replace("'\nmax_retry", "?timeout=3600&keepalive=300'\nreceipt_timeout = '1h'\nmax_retry");
    let tables = format!("shutdown_timeout = '12s'\n{rules}");
    let mut west = site.daemon("west", &tables);
    west.publish("orders", &lines(0..1));
    east.read("orders", 1);
    east.signal("STOP");
    west.publish("orders", &lines(1..50));
    // On a very busy machine the deadline itself may end it.
    let status = west.stop("TERM");
    assert!(status.success() || west.log().concat().contains("within shutdown_timeout"));
    east.signal("CONT");
    let west = site.daemon("west", &tables);
    west.publish("orders", &lines(50..51));
    assert_eq!(east.read("orders", 51), lines(0..51));
}

#[test]
fn unreachable_remote_is_explained_and_does_not_affect_readiness() {
    let site = Site::new();
    let link = Link::open();
    let west = site.daemon("west", &to_east(link.address, "*"));
    west.publish("orders", &lines(0..7));
    let is_explained = |it: &Value| {
        it["reason"] == "connecting" && it["state"] == "retrying" && it["backlog"] == 7
    };
    let row = until("the reason", || west.replications().into_iter().find(is_explained));
    assert!(row["why"].as_str().unwrap().contains(&link.address.to_string()), "{row}");
    assert_eq!(west.http().send("GET /readyz").status, 200);
    let east = site.east();
    link.lead_to(Some(east.listener()));
    assert_eq!(east.read("orders", 7), lines(0..7));
}

#[test]
fn rule_forwards_the_messages_of_other_clusters() {
    let site = Site::new();
    let east = site.east();
    let rules = to_east(east.listener(), "*");
    let north = site.daemon("north", &format!("{rules}forward = true\n{LISTENER}"));
    let west = site.daemon("west", &to_east(north.listener(), "*").replace("east", "north"));
    west.publish("orders", &lines(0..5));
    assert_eq!(east.read("orders", 5), lines(0..5));
    let page = north.http().send(&format!("GET {}/messages", topic_path("orders"))).json();
    assert_eq!(page["messages"][0]["replicated_from"], "west");
}

#[test]
fn directory_remote_is_created_and_closed() {
    let site = Site::new();
    let tables =
        format!("[remote.east]\nurl = '{}'\n[[rule]]\nmatch = '*'\nto = 'east'\n", site.east);
    let west = site.daemon("west", &tables);
    west.publish("orders", &lines(0..5));
    let process = || report(&on(&site.east, &["status", "--json"]))["process"].clone();
    until("the messages", || {
        (stdout(&on(&site.east, &["consume", "orders"])).lines().count() == 5).then_some(())
    });
    assert_eq!(process(), west.id());
    west.reload(&config("west", ""));
    until("east to close", || process().is_null().then_some(()));
    assert_eq!(consumed(&site.east), Ok(lines(0..5)));
}

#[test]
fn reload_starts_and_stops_autorecovery() {
    let site = Site::new();
    let west = site.daemon("west", "");
    let auditor = || {
        let status = on(&site.region_of("west"), &["autorecovery", "status", "--json"]);
        report(&status)["auditor"].as_str().map(str::to_owned)
    };
    assert!(until("an auditor", auditor).contains(&west.id().to_string()));
    west.reload(&config("west", "[autorecovery]\nenabled = false"));
    assert_eq!(auditor(), None);
    west.reload(&config("west", "[autorecovery]\nconcurrency = 2"));
    until("an auditor", auditor);
}

#[test]
fn demo_serves_its_status_page() {
    use std::io::{BufRead, BufReader};
    let args = ["demo", "--messages", "90", "--http", "127.0.0.1:0"];
    let piped = std::process::Stdio::piped;
    let mut demo = georepl(&args).stdout(piped()).stderr(piped()).spawn().unwrap();
    let mut log = BufReader::new(demo.stderr.take().unwrap()).lines().map_while(Result::ok);
    let address =
        log.find_map(|line| line.split_once("http://")?.1.trim_end_matches('/').parse().ok());
    let http = Client::new(address.unwrap());
    until("a backlog", || {
        let overview = http.send("GET /v1/overview").json();
        (overview["replications"][0]["backlog"].as_u64() > Some(0)).then_some(())
    });
    assert!(http.send("GET /metrics").body.contains("georepl_replication_published_total{"));
    assert_ok(&demo.wait_with_output().unwrap());
    let exposed = crate::run(&["demo", "--messages", "1", "--http", "0.0.0.0:0"]);
    assert!(refusal(&exposed, 2).contains("expected a loopback address"));
}
