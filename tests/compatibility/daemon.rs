//! The configuration keys, HTTP responses and metrics of the last release.

use std::fs;

use georepl_tests::certificates::Authority;
use georepl_tests::compare::differences;
use georepl_tests::daemon::{Daemon, TOKEN, until};
use georepl_tests::released::{path, rows};
use serde_json::{Value, json};

use super::{Regions, in_last_release};

#[test]
fn every_released_key_is_accepted() {
    let (regions, authority) = (Regions::last(), Authority::new());
    let ((cert, key), ca) = (authority.issue(&["west"]), authority.pem());
    let secrets = [("ca.pem", &*ca), ("west.pem", &cert), ("west.key", &key), ("token", TOKEN)];
    for (name, content) in secrets {
        fs::write(regions.0.path().join(name), content).unwrap();
    }
    for file in ["region.toml", "source.toml"].map(in_last_release) {
        let mut check = regions.command("run --check --config");
        let output = check.arg(path(&file)).env("GEOREPL_TEST_TOKEN", TOKEN).output().unwrap();
        assert!(output.status.success(), "{file}: {output:?}");
    }
}

/// The fields of a response that contain wording, measurements or the ID of a new ledger.
fn varying(request: &str) -> &'static [&'static str] {
    match request {
        "GET /v1/overview" => &[".time", ".uptime_seconds", ".version", ".remotes", ".repairs"],
        _ if request.ends_with("/messages") => {
            &[".error", ".position", ".positions", ".publish_time"]
        }
        _ => &[".error", ".readPosition"],
    }
}

#[test]
fn http_responses_and_metrics_are_unchanged() {
    let regions = Regions::last();
    let config = fs::read_to_string(path(&in_last_release("daemon.toml"))).unwrap();
    let daemon = Daemon::start(env!("CARGO_BIN_EXE_georepl"), regions.0.path(), &config);
    for row in rows(&in_last_release("http.jsonl")) {
        let request = row["request"].as_str().unwrap();
        let released = json!({ "status": row["status"], "response": row["response"] });
        let mut last = Vec::new();
        // A read is repeated until the replication has reached the recorded state.
        until(request, || {
            let response = daemon.http().send_body(request, row["body"].as_str().unwrap());
            let mut body: Value =
                serde_json::from_str(&response.body).unwrap_or_else(|_| json!(response.body));
            // The machine's disk may be almost full.
            if let Some(Value::Array(warnings)) = body.get_mut("warnings") {
                warnings.retain(|it| !it.to_string().contains("The disk of"));
            }
            let found = json!({ "status": response.status, "response": body });
            let changes = differences(&released, &found, varying(request));
            assert!(changes.is_empty() || request.starts_with("GET"), "{request}: {changes:#?}");
            if changes != last {
                println!("{request}: {changes:#?}");
            }
            last = changes;
            last.is_empty().then_some(())
        });
    }

    for metric in rows(&in_last_release("metrics.jsonl")) {
        // Some metrics appear after the first audit.
        let is_exported = || has_metric(&daemon.http().send("GET /metrics").body, &metric);
        until(&metric.to_string(), || is_exported().then_some(()));
    }
}

/// A metric without a type is one that this daemon does not record. It must stay in the reference.
fn has_metric(scrape: &str, metric: &Value) -> bool {
    let name = metric["name"].as_str().expect("a name");
    let Some(kind) = metric["type"].as_str() else {
        return include_str!("../../docs/reference/metrics.md").contains(&format!("`{name}`"));
    };
    let labels = metric["labels"].as_array().expect("a list").iter().filter_map(Value::as_str);
    let has_labels = |line: &str| labels.clone().all(|label| line.contains(&format!("{label}=\"")));
    scrape.contains(&format!("# TYPE {name} {kind}\n"))
        && scrape.lines().any(|line| line.starts_with(name) && has_labels(line))
}
