//! How `cutover --wait` learns that the applications have stopped, and what it does until then.

use std::process::Output;
use std::sync::atomic::{AtomicBool, Ordering};

use georepl_tests::daemon::until;
use serde_json::{Value, json};

use super::Route;
use crate::real::SHARED;

impl Route<'_> {
    fn app(&self, topic: &str) -> Value {
        self.show("west", topic, "stats")["subscriptions"]["app"].take()
    }

    fn throttle(&self, resource: &str, policy: &str, rate: u32) {
        let rate = json!({ "dispatchThrottlingRateInMsg": rate, "dispatchThrottlingRateInByte": -1, "ratePeriodInSecond": 1 });
        self.set("west", resource, &format!("POST {policy} {rate}"));
    }

    fn stop_with(&self, arguments: &str, command: &str) -> Output {
        let line = self.line("cutover --wait --json", arguments);
        self.shell.command(&line).args(["--stop", command]).output().unwrap()
    }
}

#[test]
fn only_enter_or_a_successful_command_declares_the_stop() {
    let route = Route::new(&SHARED);
    let topic = route.with_holes();
    route.shell.run(&route.line("replicate --policies --subscriptions", &topic), 0);
    let (is_go, said) = route.wait(&format!("{topic} --confirm")).answer();
    assert!(!is_go && said.contains("was not confirmed"), "{said}");

    assert_eq!(route.stop_with(&topic, " ").status.code(), Some(2));
    let failed = route.stop_with(&topic, "exit 3");
    assert_eq!(failed.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&failed.stderr).contains("exit status: 3"), "{failed:?}");
    assert!(
        !route.show("east", &topic, "internalStats").to_string().contains("georepl.moved-from")
    );

    let stopped = route.stop_with(&topic, "echo stopping | tee stopped");
    let report: Value = serde_json::from_slice(&stopped.stdout).unwrap();
    assert_eq!([&report["go"], &report["stop_inferred"]], [true, false]);
    assert!(!report["not_carried"].to_string().contains("policies"), "{report}");
    assert!(route.shell.0.path().join("stopped").exists());
    assert!(route.show("east", &topic, "internalStats").to_string().contains("georepl.moved-from"));
    assert_eq!(route.deliveries("east", &topic, "app"), [1, 4, 5]);
}

#[test]
fn topic_that_grows_without_a_connected_producer_is_in_use() {
    let route = Route::new(&SHARED);
    let (topic, other) = (route.with_holes(), route.topic("other"));
    SHARED.java(format!("connect west {other}"));
    let mut waiting = route.shell.spawn(&route.line("cutover --wait", &format!("{topic} {other}")));
    let is_named = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut end = 6;
            until("the job to be named", || {
                route.produce(&topic, end..end + 1);
                end += 1;
                route.arrive(&topic, 0..end);
                is_named.load(Ordering::Relaxed).then_some(())
            });
        });
        waiting.says("it grows without a connected producer");
        is_named.store(true, Ordering::Relaxed);
    });
    SHARED.java(format!("detach west {other}"));
}

#[test]
fn only_the_last_pass_receives_the_backlog_of_an_exclusive_consumer() {
    let route = Route::new(&SHARED);
    let topic = route.topic("t");
    SHARED.java(format!("attach west {topic} app"));
    SHARED.java(format!("detach west {topic}"));
    SHARED.java(format!("produce west {topic} --count 100 --batch 2"));
    let waiting = route.wait(&format!("{topic} --confirm"));
    assert_eq!(route.app(&topic)["msgOutCounter"], 0);
    waiting.confirm().go();
    assert_ne!(route.app(&topic)["msgOutCounter"], 0);
}

#[test]
fn shared_consumer_can_return_while_georepl_receives_its_backlog() {
    let route = Route::new(&SHARED);
    let topic = route.topic("t");
    let listen = || SHARED.java(format!("listen west {topic} app --shared"));
    let leave = || SHARED.java(format!("leave west {topic} app"));
    listen();
    leave();
    SHARED.java(format!("produce west {topic} --count 2000 --batch 2"));
    route.replicate(&topic, 0);
    route.throttle(&format!("{topic}/app"), "dispatchRate", 10);
    let _waiting = route.shell.spawn(&route.line("cutover --wait", &topic));
    until("georepl's consumer", || route.app(&topic)["consumers"].get(0).map(drop));
    listen();
    until("georepl to leave", || {
        (route.app(&topic)["consumers"].as_array()?.len() == 1).then_some(())
    });
    leave();
}

#[test]
fn rehearsal_names_a_dispatch_rate_that_prolongs_the_downtime() {
    let route = Route::new(&SHARED);
    let topic = route.topic("t");
    route.admin(format!("subscribe {topic} app"));
    SHARED.java(format!("produce west {topic} --count 3000 --batch 100"));
    route.consume(&topic, "app --count 1");
    route.shell.run(&route.line("replicate --subscriptions", &topic), 0);
    assert_eq!(route.cutover(" --rehearse", 0)["estimate"]["largest_part"], "checking 1 partition");

    // The rehearsal's own reads fit into one period.
    let rate = json!({ "dispatchThrottlingRateInMsg": 30_000, "dispatchThrottlingRateInByte": -1, "ratePeriodInSecond": 6000 });
    route.set("west", &route.space(), &format!("POST subscriptionDispatchRate {rate}"));
    let estimate = route.cutover(" --rehearse", 0)["estimate"].take();
    assert!(estimate["largest_part"].to_string().contains("dispatch rate"), "{estimate}");
    assert_eq!(estimate["largest_part_seconds"].as_f64().unwrap().round(), 600.0);
}
