//! Sends signals to the processes that a test started.

use std::fs;
use std::process::Command;

use crate::daemon::until;

/// Sends a signal such as `TERM`. After `STOP` on Linux, waits until every thread has stopped.
///
/// `kill` only queues the signal. On a busy machine, the process can still answer a request after it.
///
/// # Panics
/// If the process does not exist.
pub fn signal(pid: u32, name: &str) {
    let sent = Command::new("kill").args([format!("-{name}"), pid.to_string()]).status();
    assert!(sent.expect("kill is installed").success());
    if name == "STOP" && cfg!(target_os = "linux") {
        until("the process to stop", || (!has_running_thread(pid)).then_some(()));
    }
}

fn has_running_thread(pid: u32) -> bool {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).expect("the process exists");
    threads
        .flatten()
        .filter_map(|thread| fs::read_to_string(thread.path().join("status")).ok())
        .any(|status| ["State:\tR", "State:\tS", "State:\tD"].iter().any(|it| status.contains(it)))
}
