//! `resend` replaces a spoiled copy of a Pulsar topic, and never one that has anything else.

use serde_json::Value;

use super::Route;
use super::migrate::NO_RETENTION;
use crate::real::SHARED;

impl Route<'_> {
    fn resend_line(&self, arguments: &str) -> String {
        format!("resend --region {} --remote east --to {} {arguments}", self.west, self.east)
    }

    fn creation_in_east(&self, topic: &str) -> Value {
        Some(self.show("east", topic, "internal-info")["creationDate"].take())
            .filter(Value::is_string)
            .unwrap()
    }
}

#[test]
fn all_partitions_are_copied_again_by_a_running_replication_and_only_with_yes() {
    let route = Route::new(&SHARED);
    route.admin(format!("retain {}", route.namespace));
    let topic = format!("persistent://{}/orders", route.namespace);
    route.create_partitions("orders", 2);
    route.admin(format!("subscribe {topic} app"));
    let partitions = [0, 1].map(|index| format!("{topic}-partition-{index}"));
    partitions.iter().for_each(|partition| route.produce(partition, 0..4));
    route.consume(&partitions[0], "app --count 4");
    route.shell.run(&route.line("replicate", &format!("{topic} --subscriptions")), 0);
    route.lose_history_in_east(&partitions[0]);
    let _following =
        route.shell.spawn(&route.line("replicate", &format!("{topic} --subscriptions --follow")));

    let created = route.creation_in_east(&partitions[1]);
    assert_eq!(
        route.shell.json(&route.resend_line(&format!("{topic} --dry-run")), 0)["backlog"],
        8
    );
    assert!(!route.shell.command(&route.resend_line(&topic)).output().unwrap().status.success());
    assert_eq!(route.creation_in_east(&partitions[1]), created);

    route.shell.run(&route.resend_line(&format!("{topic} --yes")), 0);
    partitions.iter().for_each(|partition| route.arrive(partition, 0..4));
    route.cutover(" --full", 0);
    assert_eq!(route.deliveries("east", &partitions[0], "app"), [0; 0]);
    assert_eq!(route.deliveries("east", &partitions[1], "app"), [0, 1, 2, 3]);
}

#[test]
fn copy_stays_if_it_has_anything_that_the_source_lacks_or_an_application_has_used_it() {
    let route = Route::new(&SHARED);
    let names = ["published", "consumed", "subscribed", "connected", "trimmed", "unused"];
    let [published, consumed, subscribed, connected, trimmed, unused] =
        names.map(|name| route.with_backlog(name));
    let all = format!("--match {}/*", route.namespace);
    route.shell.run(&route.line("replicate", &format!("{all} --subscriptions")), 0);
    SHARED.java(format!("produce east {published} --from 7"));
    SHARED.java(format!("consume east {consumed} app --count 1"));
    SHARED.java(format!("admin east subscribe {subscribed} other"));
    SHARED.java(format!("connect east {connected}"));
    route.set("west", &route.space(), NO_RETENTION);
    route.consume(&trimmed, "app --count 3");
    route.trim(&trimmed);

    let kept = [&published, &consumed, &subscribed, &connected, &trimmed];
    let created = kept.map(|topic| route.creation_in_east(topic));
    let report = route.shell.json(&route.resend_line(&format!("{all} --yes")), 1);
    assert_eq!(report["changed"], serde_json::json!([unused]), "{report}");
    assert_eq!(kept.map(|topic| route.creation_in_east(topic)), created, "{report}");
    SHARED.java(format!("detach east {connected}"));
    for topic in kept {
        assert!(report["failed"][topic].as_str().unwrap().contains("has to stay"), "{report}");
        assert_ne!(route.why(topic)["reason"], "paused");
    }
}
