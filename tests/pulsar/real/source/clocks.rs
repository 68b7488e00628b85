//! georepl on a machine whose clock is five minutes ahead of the brokers', or behind them. It needs `faketime`.

use std::process::Command;
use std::time::Instant;

use georepl_tests::daemon::until;

use super::Route;
use crate::real::SHARED;

const OFFSETS: [&str; 2] = ["+5m", "-5m"];

impl Route<'_> {
    /// Runs a command for the namespace with a shifted clock, and returns its output.
    fn shifted(&self, offset: &str, command: &str, status: i32) -> String {
        let mut faketime = Command::new("faketime");
        let library = faketime.args(["-m", "-f", offset, "printenv", "LD_PRELOAD"]).output();
        let library = String::from_utf8(library.expect("faketime is installed").stdout).unwrap();
        let line = self.line(command, &format!("--match {}/*", self.namespace));
        let mut command = self.shell.command(&line);
        command.envs([("LD_PRELOAD", library.trim()), ("FAKETIME", offset)]);
        let output = command.env("FAKETIME_DONT_FAKE_MONOTONIC", "1").output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert_eq!(output.status.code(), Some(status), "{offset} {line}\n{text}");
        text
    }
}

#[test]
fn undo_counts_only_the_consumers_since_the_switch_whatever_the_clock_says() {
    for (offset, switch) in
        OFFSETS.into_iter().flat_map(|offset| [(offset, "cutover"), (offset, "failover")])
    {
        let route = Route::new(&SHARED);
        let topic = route.with_backlog("t");
        let receive_in_east = || {
            SHARED.java(format!("attach east {topic} app"));
            SHARED.java_until(format!("admin east stats {topic}"), |stats| {
                stats["subscriptions"]["app"]["consumers"][0]["msgOutCounter"] == 3
            });
            SHARED.java(format!("detach east {topic}"));
        };
        route.shifted(offset, "replicate --subscriptions", 0);
        receive_in_east();
        route.shifted(offset, switch, 0);
        route.shifted(offset, "cutover --undo --dry-run", 0);
        receive_in_east();
        let refusal = route.shifted(offset, "cutover --undo", 1);
        assert!(
            refusal.contains("has received messages at the remote"),
            "{offset} {switch}: {refusal}"
        );
    }
}

#[test]
fn only_a_message_after_a_failover_is_reported_whatever_the_clock_says() {
    const REPORT: &str = "has got messages since the switch";
    for offset in OFFSETS {
        let route = Route::new(&SHARED);
        let topic = route.with_backlog("t");
        let published = Instant::now();
        route.shifted(offset, "replicate --subscriptions", 0);
        // A broker tells its time in whole seconds.
        until("the next second", || (published.elapsed().as_secs() > 0).then_some(()));
        route.shifted(offset, "failover", 0);
        assert!(
            !route.shifted(offset, "replicate --subscriptions", 0).contains(REPORT),
            "{offset}"
        );
        let mut numbers = 3..;
        until("the report of a new message", || {
            let number = numbers.next().unwrap();
            assert!(number < 30, "{offset}");
            route.produce(&topic, number..number + 1);
            route.shifted(offset, "replicate --subscriptions", 0).contains(REPORT).then_some(())
        });
    }
}
