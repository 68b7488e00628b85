//! One-off commands while the brokers unload their topics, as a load balancer does.

use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::{Value, json};

use super::{Route, rest};
use crate::real::SHARED;

/// Runs the command, and unloads the namespace in one cluster as soon as georepl uses the topic there.
fn with_unload(route: &Route<'_>, (side, name): (&str, &str), line: &str) {
    let admin = format!("{}/admin/v2", SHARED.servers.variable(side));
    let (namespace, has_ended) = (&route.namespace, AtomicBool::new(false));
    let stats = format!("{admin}/persistent/{namespace}/{name}/stats");
    let output = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !has_ended.load(Ordering::Relaxed) {
                if rest("GET", &stats, &Value::Null).is_ok_and(|it| it.contains("georepl")) {
                    rest("PUT", &format!("{admin}/namespaces/{namespace}/unload"), &Value::Null)
                        .unwrap();
                    return;
                }
            }
        });
        let output = route.shell.command(line).output();
        has_ended.store(true, Ordering::Relaxed);
        output.unwrap()
    });
    assert!(output.status.success(), "{side}: {line}: {output:?}");
}

#[test]
fn unload_fails_no_migration_backup_restore_or_comparison() {
    for side in ["WEST_ADMIN", "EAST_ADMIN"] {
        let route = Route::new(&SHARED);
        let Route { west, east, .. } = &route;
        let [migrated, restored] = ["migrated", "restored"].map(|name| {
            let topic = route.topic(name);
            route.admin(format!("subscribe {topic} app"));
            SHARED.java(format!("produce west {topic} --count 5 --schema avro"));
            SHARED.java(format!("consume west {topic} app --count 2"));
            topic
        });
        for (name, line) in [
            ("migrated", route.line("replicate", &format!("{migrated} --subscriptions"))),
            ("migrated", route.line("verify", &migrated)),
            ("restored", format!("replicate --from {west} --to backup {restored} --subscriptions")),
            ("restored", format!("replicate --from backup --to {east} --all --restore")),
            ("restored", format!("verify --from backup --to {east}")),
            ("migrated", route.line("check", &migrated)),
        ] {
            with_unload(&route, (side, name), &line);
        }
        for topic in [migrated, restored] {
            let backlog = SHARED.java_until(format!("backlog east {topic} app"), Value::is_array);
            assert_eq!(backlog, json!([2, 3, 4]));
        }
    }
}
