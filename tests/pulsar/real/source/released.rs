//! Checks this build against the Pulsar fixtures of the releases.

use georepl_tests::compare::differences;
use georepl_tests::released::{rows, unpack};
use serde_json::Value;

use super::super::SHARED;
use super::{Route, rest};

/// The fields that contain wording or a time, or depend on a ledger ID, and the size, which includes producer names.
const VARYING: &[&str] = &[
    ".partitions.warnings",
    ".remedy",
    ".not_carried",
    ".mark_delete",
    ".last_entry",
    ".findings.first",
    ".findings.last",
    ".replicated",
    ".bytes",
    ".estimate",
    ".newest_copy_ms",
    // The warnings of an undo, which are listed by topic.
    "/orders",
];

#[test]
fn reports_of_a_migration_are_unchanged() {
    let route = Route::new(&SHARED);
    for mut row in rows("0.1.5/migration.jsonl") {
        remove_ledger_order_warnings(&mut row["report"]);
        let Some(command) = row["command"].as_str() else {
            SHARED.java(row["tool"].as_str().unwrap());
            continue;
        };
        let line = command.replace("WEST", &route.west).replace("EAST", &route.east);
        let found = route.shell.json(&line, row["exit"].as_i64().unwrap() as i32);
        if command.starts_with("check") {
            assert_has_findings(&row["report"], &found);
        } else {
            assert_eq!(differences(&row["report"], &found, VARYING), [""; 0], "{command}");
        }
    }
}

/// The tests that ran earlier decide which cluster has the lower ledger IDs.
fn remove_ledger_order_warnings(report: &mut Value) {
    let partitions = report.get_mut("partitions").and_then(Value::as_array_mut);
    for partition in partitions.into_iter().flatten() {
        // An undo lists only the names.
        let Some(warnings) = partition.get_mut("warnings").and_then(Value::as_array_mut) else {
            continue;
        };
        warnings.retain(|it| !it.as_str().unwrap().contains("ledger IDs are lower"));
    }
}

/// A later `check` may have more findings.
fn assert_has_findings(released: &Value, found: &Value) {
    for finding in released.as_array().unwrap() {
        let is_same = |other| differences(finding, other, VARYING).is_empty();
        assert!(found.as_array().unwrap().iter().any(is_same), "{finding} is not in {found}");
    }
}

#[test]
fn backup_restores_policies_and_subscriptions_and_reports_its_killed_run() {
    let route = Route::new(&SHARED);
    let Route { shell, east, namespace, .. } = &route;
    unpack("0.1.2/backup.tar.gz", shell.0.path());
    let restore = |arguments: &str, status| {
        let options = format!("--to {east} --restore --map public/released={namespace}");
        shell.run(&format!("replicate --from backup {options} public/released/{arguments}"), status)
    };

    restore("orders --policies", 0);
    let stats = SHARED.java(format!("admin east stats persistent://{namespace}/orders"));
    assert_eq!(stats["subscriptions"]["billing"]["msgBacklog"], 4);
    assert_eq!(stats["subscriptions"]["keep"]["msgBacklog"], 6);
    let admin = SHARED.servers.variable("EAST_ADMIN");
    let policy = format!("{admin}/admin/v2/namespaces/{namespace}/maxProducersPerTopic");
    assert_eq!(rest("GET", &policy, &Value::Null).unwrap(), "7");

    restore("complete", 0);
    route.arrive(&format!("persistent://{namespace}/complete"), 0..3);
    let output = restore("killed", 1).concat();
    assert!(output.contains("interrupted"), "{output}");
}

#[test]
fn backup_restores_individual_acknowledgements() {
    let route = Route::new(&SHARED);
    let Route { shell, east, namespace, .. } = &route;
    unpack("0.1.3/backup.tar.gz", shell.0.path());
    let options =
        format!("--to {east} --restore --policies --map public/released-0-1-3={namespace}");
    shell.run(&format!("replicate --from backup {options} public/released-0-1-3/orders"), 0);
    let topic = format!("persistent://{namespace}/orders");
    assert_eq!(route.deliveries("east", &topic, "audit"), [1, 3, 5]);
}
