//! Compares everything that reports on a daemon's replications.

use std::process::Command;

use serde_json::{Value, json};

use crate::daemon::{Daemon, until};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// The series of a scrape and their values.
pub fn samples(scrape: &str) -> impl Iterator<Item = (&str, &str)> {
    scrape.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.rsplit_once(' '))
}

/// The sum of the series that contain all these parts, if there is one.
pub fn metric(scrape: &str, parts: &[&str]) -> Option<f64> {
    let found = samples(scrape).filter(|(series, _)| parts.iter().all(|it| series.contains(it)));
    found.filter_map(|(_, value)| value.parse().ok()).reduce(|a, b| a + b)
}

/// Waits until every output gives the replication to the remote named `reason` that reason and this
/// state of the page. `command` returns the JSON of `why`, `status` or `remote list`.
///
/// # Panics
/// If they do not agree in time.
pub fn assert_agree(daemon: &Daemon, command: impl Fn(&str) -> Value, reason: &str, state: &str) {
    let (is_stuck, http, mut last) = (state == "stuck", daemon.http(), Value::Null);
    let gauge = match state {
        "stuck" => "blocked",
        "ok" => "replicating",
        same => same,
    };
    let expected = json!({
        "page": [reason, state],
        "gauges": [1.0, 1.0],
        "logged": is_stuck || state == "retrying",
        "http why": [reason, is_stuck],
        "why": is_stuck,
        "http status": is_stuck,
        "status": is_stuck,
        "remote list": is_stuck,
    });
    let row = |rows: &Value| {
        let is_it = |it: &&Value| {
            it["remote"] == reason || it["topic"].as_str().is_some_and(|it| it.ends_with(reason))
        };
        rows.as_array().into_iter().flatten().find(is_it).cloned().unwrap_or_default()
    };
    let is_unhealthy = |status: Value| {
        let topic = row(&status["topics"]);
        topic["state"] == "Unopened"
            || topic["cursors"]
                .as_array()
                .is_some_and(|it| it.iter().any(|it| it["reason"].is_string()))
            || status["warnings"].to_string().contains(&format!("remote {reason}:"))
    };
    until(&format!("all outputs to report {reason}"), || {
        let (page, why) =
            (row(&daemon.replications().into()), row(&http.send("GET /v1/why").json()));
        let (scrape, remote) = (http.send("GET /metrics").body, format!("remote=\"{reason}\""));
        let gauges = [format!("state=\"{gauge}\""), format!("reason=\"{reason}\"")];
        let stall = format!("is stalled {remote} stuck={}", u8::from(is_stuck));
        let remotes = command("remote list");
        let found = json!({
            "page": [page["reason"], page["state"]],
            "gauges": gauges.map(|label| metric(&scrape, &["georepl_replication_", &remote, &label])),
            "logged": daemon.log().iter().any(|line| line.contains(&stall)),
            "http why": [why["reason"], why["stuck"]],
            "why": row(&command("why"))["stuck"],
            "http status": is_unhealthy(http.send("GET /v1/status").json()),
            "status": is_unhealthy(command("status")),
            "remote list": row(&remotes["remotes"])["stuck"] == 1
                || remotes["unopened"].to_string().contains(reason),
        });
        if found != last && found != expected {
            println!("{reason}: {found}");
        }
        last = found;
        (last == expected).then_some(())
    });
}

/// Runs promtool in the project's root.
///
/// # Panics
/// If it fails.
pub fn promtool(args: &[&str]) {
    let output = Command::new("promtool").args(args).current_dir(ROOT).output();
    let output = output.expect("promtool is installed");
    let text = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&text));
}

/// The input of a promtool test, in which each scrape repeats for half an hour.
pub fn recorded(scrapes: &[String]) -> Vec<Value> {
    let of_instance = |(instance, scrape): (usize, &String)| {
        Vec::from_iter(samples(scrape).map(|(series, value)| {
            let (name, labels) = series.split_once('{').unwrap_or((series, "}"));
            // promtool's clock starts at 0.
            let value = if name == "georepl_start_timestamp_seconds" { "0" } else { value };
            let series = format!(r#"{name}{{instance="{instance}",{labels}"#);
            json!({ "series": series, "values": format!("{value}x30") })
        }))
    };
    scrapes.iter().enumerate().flat_map(of_instance).collect()
}

/// Runs the shipped rules on the daemon's metrics. After this many minutes, each alert must fire for
/// exactly these values of the label.
///
/// # Panics
/// If it does not.
pub fn assert_alerts(daemon: &Daemon, expected: &[(&str, u32, &str, &[&str])]) {
    let test = |(alert, minutes, label, values): &(&str, u32, &str, &[&str])| {
        let sample = |value| json!({ "labels": format!("{{{label}=\"{value}\"}}"), "value": 1 });
        json!({
            "expr": format!("group by ({label}) (ALERTS{{alertname='Georepl{alert}',alertstate='firing'}})"),
            "eval_time": format!("{minutes}m"),
            "exp_samples": Value::from_iter(values.iter().map(sample)),
        })
    };
    let tests = json!({
        "rule_files": [format!("{ROOT}/examples/deploy/alerts.yml")],
        "tests": [{
            "interval": "1m",
            "input_series": recorded(&[daemon.http().send("GET /metrics").body]),
            "promql_expr_test": Value::from_iter(expected.iter().map(test)),
        }],
    });
    let file = tempfile::NamedTempFile::new().expect("there is space");
    std::fs::write(&file, tests.to_string()).expect("there is space");
    promtool(&["test", "rules", file.path().to_str().expect("UTF-8")]);
}
