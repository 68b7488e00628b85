//! How `cutover --wait` learns that the applications have stopped, and what it does until then.

use std::process::Output;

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
