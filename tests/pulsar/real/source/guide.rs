//! Runs the commands of `docs/operations/migrate-in-steps.md` and `take-over.md`. The matrix runs those of `migrate`.

use std::path::Path;
use std::process::Command;

use georepl_tests::daemon::until;

use super::super::DEFAULTS;
use super::Route;
use super::live::Waiting;
use crate::shell::{Background, Shell};

const GUIDE: &str = concat!(
    include_str!("../../../../docs/migrate-pulsar.md"),
    include_str!("../../../../docs/operations/migrate-in-steps.md"),
    include_str!("../../../../docs/operations/take-over.md"),
    include_str!("../../../../docs/operations/pulsar-backup.md"),
    include_str!("../../../../docs/operations/consumer-failover.md")
);

/// The guide's code blocks under a heading.
pub(super) fn blocks<const N: usize>(heading: &str) -> [&'static str; N] {
    let section = GUIDE.split("\n## ").find(|section| section.starts_with(heading)).unwrap();
    let blocks = section.split("```sh\n").skip(1).map(|rest| rest.split_once("```").unwrap().0);
    Vec::from_iter(blocks).try_into().unwrap()
}

impl Route<'_> {
    /// A shell with the guide's variables.
    pub(super) fn bash(&self, script: &str) -> Command {
        let binaries = Path::new(env!("CARGO_BIN_EXE_georepl")).parent().unwrap().display();
        let mut bash = Command::new("bash");
        bash.args(["-euc", script]).current_dir(self.shell.0.path());
        bash.env("PATH", format!("{binaries}:{}", std::env::var("PATH").unwrap()));
        bash.envs(
            ["WEST_ADMIN", "EAST_ADMIN"].map(|name| (name, self.clusters.servers.variable(name))),
        );
        bash.envs([("WEST", &self.west), ("EAST", &self.east), ("NAMESPACE", &self.namespace)]);
        // The other tests' namespaces are in the tenant `public`.
        let scope = Some(self.tenant()).filter(|it| *it != "public").unwrap_or(&self.namespace);
        bash.env_remove("COLUMNS").env("TOPICS", format!("{scope}/*")).env("no_proxy", "*");
        bash
    }

    pub(super) fn run(&self, script: &str) -> String {
        let output = self.bash(script).output().unwrap();
        assert!(output.status.success(), "{script}\n{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    pub(super) fn follow(&self, script: &str) -> Background {
        Shell::background(&mut self.bash(&format!("exec {script}")))
    }

    pub(super) fn until_synced(&self) {
        let [watch] = blocks("Watch");
        until("the first sync", || {
            let output = self.bash(watch).output().unwrap();
            let has_row = String::from_utf8_lossy(&output.stdout).contains("would repeat");
            (output.status.success() && has_row).then_some(())
        });
    }
}

#[test]
fn namespace_is_migrated_and_moved_back() {
    let route = Route::west_only(&DEFAULTS);
    route.admin(format!("retain {}", route.namespace));
    let topic = route.topic("orders");
    route.admin(format!("subscribe {topic} app"));
    route.produce(&topic, 0..5);

    route.run(blocks::<1>("Check")[0]);
    let following = route.follow(blocks::<1>("Copy and follow")[0]);
    route.arrive(&topic, 0..5);
    route.until_synced();
    DEFAULTS.java(format!("connect west {topic}"));
    assert!(route.run(blocks::<1>("Rehearse")[0]).ends_with("\nREADY\n"));
    let waiting =
        Waiting::start(route.bash(&format!("exec {}", blocks::<1>("Switch the applications")[0])));
    DEFAULTS.java(format!("produce west {topic} --from 5 --count 6 --batch 3"));
    route.consume(&topic, "app --count 9 --leave 2,6");
    DEFAULTS.java(format!("detach west {topic}"));
    let said = waiting.confirm().go();
    assert!(
        said.lines().all(|line| line.len() <= 120 || line.starts_with("    georepl ")),
        "{said}"
    );
    following.stop();
    DEFAULTS.java(format!("connect west {topic}"));
    assert!(route.status(1).contains("has used the source since the switch"));
    DEFAULTS.java(format!("detach west {topic}"));
    until("the anchor to be free", || (route.why(&topic)["reason"] == "not-running").then_some(()));
    assert_eq!(DEFAULTS.numbers("east", &topic), Vec::from_iter(0..11));
    assert_eq!(route.deliveries("east", &topic, "app"), [2, 6, 9, 10]);

    route.run(blocks::<1>("Clean up")[0]);
    assert!(route.admin(format!("stats {topic}"))["subscriptions"]["georepl.east"].is_null());

    let ([follow_back, switch_back], [_, clean_up]) = (blocks("Switch back"), blocks("Move back"));
    let following = route.follow(follow_back);
    DEFAULTS.java(format!("produce east {topic} --from 11 --count 2 --batch 2"));
    DEFAULTS.java(format!("consume east {topic} app --count 6 --leave 9"));
    DEFAULTS.java_until(format!("numbers west {topic}"), |read| {
        read.as_array().is_some_and(|it| it.contains(&12.into()))
    });
    Waiting::start(route.bash(&format!("exec {switch_back}"))).confirm().go();
    assert_eq!(route.deliveries("west", &topic, "app"), [9, 12]);

    drop(following);
    let anchor = || {
        DEFAULTS.java(format!("admin east stats {topic}"))["subscriptions"]["georepl.west"].take()
    };
    until("the anchor to be free", || anchor()["consumers"].as_array()?.is_empty().then_some(()));
    route.run(clean_up);
    assert!(anchor().is_null());
}

#[test]
fn pulsars_replicator_is_replaced_under_load() {
    let route = Route { namespace: DEFAULTS.namespace("west,east"), ..Route::new(&DEFAULTS) };
    for cluster in ["west", "east"] {
        DEFAULTS.java(format!("admin {cluster} deduplicate {}", route.namespace));
        DEFAULTS.java(format!("admin {cluster} retain {}", route.namespace));
    }
    let topic = route.topic("orders");
    route.admin(format!("subscribe {topic} app"));
    route.produce(&topic, 0..5);
    route.arrive(&topic, 0..5);

    let mixed = route.topic("mixed");
    DEFAULTS.java(format!("admin west schemas {} taken", route.namespace));
    DEFAULTS.java(format!("admin east schemas {} taken", route.namespace));

    let [start, look, remove, restart] = blocks("Take over");
    DEFAULTS.java(format!("load west {topic} --from 5 --rate 50"));
    let following = route.follow(start);
    until("both anchors", || (route.bash(look).output().unwrap().stdout == b"2\n").then_some(()));
    // Pulsar copies these after georepl's start position.
    let kinds = [
        "--count 4 --batch 2 --compression zstd --key k% --properties a=b --event-time 5",
        "--encrypt --ordering-key o --delay 1",
        "--size 3000 --chunk 1000",
        "--schema json",
        "--schema json2",
    ];
    for kind in kinds {
        DEFAULTS.java(format!("produce west {mixed} {kind}"));
    }
    let entries = |cluster| {
        DEFAULTS.java.lock().ask(&[&format!("admin {cluster} internals {mixed}")])["numberOfEntries"]
            .take()
    };
    until("Pulsar's copies", || (entries("east") == entries("west")).then_some(()));
    route.run(remove);
    DEFAULTS.java_until(format!("admin west internals {topic}"), |stats| {
        stats["cursors"].as_object().is_some_and(|it| !it.contains_key("pulsar.repl.east"))
    });
    let end = DEFAULTS.java(format!("finish west {topic}")).as_u64().unwrap();
    route.produce(&topic, end..end + 3);
    route.arrive(&topic, 0..end + 3);

    drop(following);
    let _following = route.follow(restart);
    let later = route.topic("later");
    route.produce(&later, 0..2);
    route.arrive(&later, 0..2);

    route.produce(&mixed, 0..1);
    DEFAULTS.java_until(format!("admin west internals {mixed}"), |stats| {
        stats["cursors"]["georepl.east"]["markDeletePosition"] == stats["lastConfirmedEntry"]
    });
    assert_eq!(entries("east"), entries("west"));
    route.shell.run(&route.line("verify", &format!("{topic} {mixed}")), 0);

    // Pulsar's own copies are acknowledged too.
    route.consume(&topic, &format!("app --count {}", end + 1));
    DEFAULTS.java_until(format!("admin east stats {topic}"), |stats| {
        stats["subscriptions"]["app"]["msgBacklog"] == 2
    });
    assert_eq!(route.backlog_in_east(&topic, "app"), [end + 1, end + 2]);
}
