//! The status page and its data.

use std::time::Duration;

use georepl::__private::{Finding, Remedy};
use georepl_tests::daemon::until;
use serde_json::{Value, json};

use super::super::history::History;
use super::*;

const MARKUP: &str = r#"<img src=x onerror="document.title='injected'"><b id="injected">"#;

fn sample(topic: &str, remote: &str, condition: Condition, lag_seconds: u64) -> Sample {
    let topic = format!("persistent://shop/eu/{topic}").into();
    let (lag, backlog) = (Duration::from_secs(lag_seconds), 10 * lag_seconds);
    Sample {
        topic,
        remote: remote.into(),
        condition,
        reason: "idle",
        lag,
        backlog,
        ..Sample::default()
    }
}

#[test]
fn topic_that_is_still_opening_is_not_ok() {
    let fixture = Fixture::starting();
    *fixture.host.samples.lock() =
        vec![sample("a", "east", Condition::Ok, 0), sample("b", "east", Condition::Opening, 0)];
    let Fixture { anonymous, .. } = &fixture.attached();
    let get = || anonymous.send("GET /v1/overview").json();
    let page = until("the first sample", || Some(get()).filter(|it| it["matching"] == 2));
    let east = ["state", "opening", "retrying"].map(|it| &page["remotes"][0][it]);
    assert_eq!(json!(east), json!(["retrying", 1, 0]));
    assert!(page["warnings"].to_string().contains("still opening"), "{page}");
}

/// 10,000 topics, of which the last four need attention.
fn crowded() -> Fixture {
    let fixture = Fixture::starting();
    let healthy = (0..9_996).map(|n| sample(&format!("t{n:04}"), "east", Condition::Ok, 0));
    let others = [
        sample("behind", "east", Condition::Ok, 500),
        sample("held", "east", Condition::Paused, 9),
        sample("slow", "north", Condition::Retrying, 30),
        Sample {
            reason: "refused",
            why: format!("the remote says {MARKUP}"),
            finding: Some(Box::new(
                Finding::new("refused", MARKUP).topic("<b>").remote("north").remedy(Remedy::Resume),
            )),
            ..sample(MARKUP, "north", Condition::Stuck, 2)
        },
    ];
    *fixture.host.samples.lock() = healthy.chain(others).collect();
    fixture.attached()
}

#[test]
fn overview_is_small_and_has_the_worst_first() {
    let Fixture { anonymous, .. } = &crowded();
    let get = |query: &str| anonymous.send(&format!("GET /v1/overview?{query}"));
    until("the first sample", || (get("").json()["matching"] == 10_000).then_some(()));
    assert!(get("").body.len() < 50_000);
    let topics = |query| {
        let rows = get(query).json()["replications"].as_array().unwrap().clone();
        Vec::from_iter(rows.iter().map(|row| row["topic"].as_str().unwrap()[21..].to_owned()))
    };
    assert_eq!(topics("limit=5"), [MARKUP, "slow", "held", "behind", "t0000"]);
    assert_eq!(topics("filter=T999&offset=4"), ["t9994", "t9995"]);
    assert_eq!(topics("limit=99999").len(), 1_000);
    let north = &get("").json()["remotes"][0];
    let totals = ["remote", "state", "topics", "stuck", "retrying", "backlog", "lag_seconds"];
    assert_eq!(
        Value::from_iter(totals.map(|it| north[it].clone())),
        json!(["north", "stuck", 2, 1, 1, 320, 30.0])
    );
}

#[test]
fn rates_survive_a_restart_and_old_points_are_dropped() {
    let mut history = History::default();
    let mut step = |seconds: u64, entries: u64| {
        let samples = vec![Sample { published: [entries, 10 * entries], ..Sample::default() }];
        history = history.next(seconds * 1000, Duration::from_secs(2), samples);
        let remote = json!(history.remotes[0]);
        json!([
            remote["entries_per_second"],
            remote["bytes_per_second"],
            remote["history"].as_array().unwrap().len()
        ])
    };
    step(0, 100);
    assert_eq!(step(2, 160), json!([30.0, 300.0, 2]));
    assert_eq!(step(4, 8), json!([4.0, 40.0, 3]));
    assert_eq!(step(303, 8), json!([0.0, 0.0, 2]));
}

#[test]
#[ignore = "needs tools: .ci/run"]
fn page_works_in_chromium_with_tools() {
    let fixture = crowded();
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/browser/page.js");
    let mut node = std::process::Command::new("node");
    let output =
        node.args([script, &fixture.server.address().port().to_string(), MARKUP]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
