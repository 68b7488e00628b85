//! How `cutover --wait` learns that the applications have stopped, and what it does until then.

use std::process::Output;
use std::sync::atomic::{AtomicBool, Ordering};

use georepl_tests::daemon::until;
use serde_json::Value;

use super::Route;
use crate::real::SHARED;

impl Route<'_> {
    fn stop_with(&self, arguments: &str, command: &str) -> Output {
        let line = self.line("cutover --wait --json", arguments);
        self.shell.command(&line).args(["--stop", command]).output().unwrap()
    }
}

#[test]
fn only_enter_or_a_successful_command_declares_the_stop() {
    let route = Route::new(&SHARED);
    let topic = route.with_holes();
    let (is_go, said) = route.wait(&format!("{topic} --confirm")).answer();
    assert!(!is_go && said.contains("was not confirmed"), "{said}");

    assert_eq!(route.stop_with(&topic, " ").status.code(), Some(2));
    let failed = route.stop_with(&topic, "exit 3");
    assert_eq!(failed.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&failed.stderr).contains("exit status: 3"), "{failed:?}");
    assert!(!route.show("east", &topic, "properties").to_string().contains("georepl"));

    let stopped = route.stop_with(&topic, "echo stopping | tee stopped");
    let report: Value = serde_json::from_slice(&stopped.stdout).unwrap();
    assert_eq!([&report["go"], &report["stop_inferred"]], [true, false]);
    assert!(route.shell.0.path().join("stopped").exists());
    assert!(route.show("east", &topic, "properties").to_string().contains("georepl"));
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
            until("the job to be named", || {
                route.produce(&topic, 6..7);
                is_named.load(Ordering::Relaxed).then_some(())
            });
        });
        waiting.says("it grows without a connected producer");
        is_named.store(true, Ordering::Relaxed);
    });
    SHARED.java(format!("detach west {other}"));
}
