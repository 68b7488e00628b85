//! The files in examples/deploy, against a real daemon.

use std::collections::BTreeSet;
use std::fs;

use georepl_tests::certificates::Authority;
use georepl_tests::daemon::until;
use georepl_tests::outputs::{promtool, recorded, samples};
use serde_json::{Value, json};

use super::{config, to_east};
use crate::{Site, assert_ok, lines, run};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

fn example(name: &str) -> String {
    fs::read_to_string(format!("{ROOT}/examples/deploy/{name}")).expect("the example exists")
}

/// The metrics of a sender and of its receiver. The topics differ only in characters that need escapes.
fn scrape(site: &Site) -> [String; 2] {
    let east = site.east();
    let west = site.daemon("west", &to_east(east.listener(), "*"));
    for topic in ["a%22%7D", "a%5C%22%7D", "a%5C%5C%22%7D"] {
        west.publish(topic, &lines(0..200));
        east.read(topic, 200);
    }
    until("receipts", || {
        west.replications().iter().filter(|it| it["backlog"] == 0).nth(2).cloned()
    });
    [west, east].map(|daemon| daemon.http().send("GET /metrics").body)
}

fn metric_names(text: &str) -> BTreeSet<&str> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words.filter(|word| word.starts_with("georepl_")).collect()
}

#[test]
fn dashboard_and_alerts_use_exported_metrics_and_labels_are_escaped() {
    let [west, east] = scrape(&Site::new());
    let exported = &metric_names(&west) | &metric_names(&east);
    for file in ["dashboard.json", "alerts.yml"].map(example) {
        assert!(metric_names(&file).len() > 10);
        // The tests of certificates and of a Pulsar source see these.
        let elsewhere = metric_names(
            "georepl_certificate_expiry_timestamp_seconds georepl_source_gaps_total georepl_source_filtered_total \
             georepl_source_anchors_near_quota georepl_source_used_after_switch georepl_source_unowned_partitions \
             georepl_replication_subscription_sync_age_seconds georepl_standby_partitions",
        );
        assert_eq!(&(&metric_names(&file) - &exported) - &elsewhere, BTreeSet::new());
    }
    for name in [&west, &east].into_iter().flat_map(|it| it.split("# TYPE ").skip(1)) {
        let help = format!("# HELP {} ", name.split(' ').next().unwrap());
        assert!(west.contains(&help) || east.contains(&help), "the reference lacks {help}");
    }
    assert!(west.contains("_filtered_total Entries not meant for this remote\n"), "{west}");
    let series: Vec<_> = samples(&west).map(|(series, _)| series).collect();
    assert_eq!(series.len(), BTreeSet::from_iter(&series).len(), "a series is repeated");
    for escaped in [r#"a\"}"#, r#"a\\\"}"#, r#"a\\\\\"}"#] {
        let label = format!(r#"topic="persistent://public/default/{escaped}""#);
        assert!(series.iter().any(|it| it.contains(&label)), "{label} in {west}");
    }
}

#[test]
fn metrics_and_log_follow_a_replication_that_is_refused_and_recovers() {
    let site = Site::new();
    let listener = "[listener]\nlisten = '127.0.0.1:0'\nallow_plaintext = true\n";
    let allow = |topic| format!("{listener}allow.west = ['{topic}']\n");
    let east = site.daemon("east", &allow("other"));
    let west = site
        .daemon("west", &format!("limits.metric_topics = 0\n{}", to_east(east.listener(), "*")));
    let gauge = |name: &str, label: &str| {
        until(&format!("{name} {label}"), || {
            let scrape = west.http().send("GET /metrics").body;
            let parts = [name, label, r#"topic="_other""#];
            let is_it = |series: &str| parts.iter().all(|part| series.contains(part));
            samples(&scrape).any(|(series, value)| is_it(series) && value == "1").then_some(())
        });
    };
    let logged = |text| until(text, || west.log().into_iter().find(|it| it.contains(text)));

    west.publish("orders", &lines(0..3));
    gauge("georepl_replication_state", r#"state="blocked""#);
    let warning = logged("replication is stalled");
    assert!(warning.contains("stuck=1") && warning.contains("allow list"), "{warning}");
    assert!(!warning.contains("backlog"), "{warning}");
    let warnings = east.http().send("GET /v1/overview").json()["warnings"].to_string();
    assert!(warnings.contains("west may not write"), "{warnings}");

    east.reload(&config("east", &allow("orders")));
    logged("no longer stalled");
    // Each message keeps the session from its idle timeout.
    west.publish("orders", &lines(3..4));
    gauge("georepl_replication_connected", "");
}

#[test]
#[ignore = "needs tools: .ci/run"]
fn alerts_fire_and_every_dashboard_query_has_data_with_tools() {
    let site = Site::new();
    promtool(&["check", "rules", "--lint-fatal", "examples/deploy/alerts.yml"]);
    promtool(&["test", "rules", "tests/fixtures/alerts/cases.yml"]);

    let input = recorded(&scrape(&site));
    let dashboard: Value = serde_json::from_str(&example("dashboard.json")).unwrap();
    let panels = dashboard["panels"].as_array().unwrap();
    let targets = panels.iter().flat_map(|panel| panel["targets"].as_array().unwrap());
    let queries = targets.map(|target| {
        let query = target["expr"].as_str().unwrap().replace("$__rate_interval", "5m");
        let query = query.replace("$region", "west").replace("$remote", "east");
        // Grouping by a label that does not exist is no error, so each label of the legend must have a value.
        let legend = target["legendFormat"].as_str().unwrap().split("{{").skip(1);
        let labels = legend.map(|part| part.split_once("}}").unwrap().0);
        let query = labels.fold(query, |query, label| format!("({query}) unless on ({label}) vector(1)"));
        json!({ "expr": format!("group({query})"), "eval_time": "10m", "exp_samples": [{ "value": 1 }] })
    });
    let healthy = json!({ "expr": "ALERTS{alertname!='GeoreplDiskLow'}", "eval_time": "10m", "exp_samples": [] });
    let tests = json!({
        "rule_files": [format!("{ROOT}/examples/deploy/alerts.yml")],
        "tests": [{
            "interval": "1m",
            "input_series": input,
            "promql_expr_test": Value::from_iter(queries.chain([healthy])),
        }],
    });
    fs::write(site.beside("queries.yml"), tests.to_string()).unwrap();
    promtool(&["test", "rules", site.beside("queries.yml").to_str().unwrap()]);
}

#[test]
fn example_configuration_is_valid_with_and_without_its_commented_keys() {
    let (site, authority) = (Site::new(), Authority::new());
    let (cert, key) = authority.issue(&["west"]);
    for (name, text) in [("ca.pem", &*authority.pem()), ("west.pem", &cert), ("west.key", &key)] {
        fs::write(site.beside(name), text).unwrap();
    }
    for name in ["token", "message-token", "monitor-token"] {
        fs::write(site.beside(name), name).unwrap();
    }
    let text = example("georepl.toml").replace("/etc/georepl/", site.beside("").to_str().unwrap());
    let uncomment = |line: &str| {
        let key = line.strip_prefix('#').filter(|rest| rest.starts_with(char::is_alphabetic));
        format!("{}\n", key.unwrap_or(line))
    };
    for text in [text.lines().map(uncomment).collect(), text] {
        fs::write(site.beside("georepl.toml"), text).unwrap();
        assert_ok(&run(&[
            "run",
            "--check",
            "--config",
            site.beside("georepl.toml").to_str().unwrap(),
        ]));
    }
}
