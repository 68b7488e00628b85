//! Restores and migrations into a topic that has the messages already.

use super::Route;
use crate::real::SHARED;

impl Route<'_> {
    /// A topic whose subscription `app` has consumed 2 of 5 messages, and its backup.
    fn backed_up(&self, name: &str) -> String {
        let topic = self.topic(name);
        self.admin(format!("subscribe {topic} app"));
        self.produce(&topic, 0..5);
        self.consume(&topic, "app --count 2");
        let from = &self.west;
        self.shell.run(&format!("replicate --from {from} --to backup {topic} --subscriptions"), 0);
        topic
    }

    /// The failure of a command on one topic.
    pub(super) fn failure(&self, line: &str) -> String {
        self.shell.run(line, 1).concat()
    }
}

#[test]
fn restore_is_refused_where_the_originals_or_a_migration_are() {
    let route = Route::new(&SHARED);
    let topic = route.backed_up("live");
    route.shell.run(&route.line("replicate", &format!("{topic} --subscriptions")), 0);
    for to in [&route.west, &route.east] {
        let refusal = route.failure(&format!("replicate --from backup --to {to} --all --restore"));
        assert!(refusal.contains("a restore would repeat them"), "{refusal}");
    }
    assert_eq!(route.backlog_in_east(&topic, "app"), [2, 3, 4]);
    assert_eq!(SHARED.numbers("west", &topic), [0, 1, 2, 3, 4]);
}

#[test]
fn backup_needs_the_restore_flag_and_a_migration_continues_after_it() {
    let route = Route::new(&SHARED);
    let topic = route.backed_up("seeded");
    let send = format!("replicate --from backup --to {} --all", route.east);
    assert!(route.failure(&format!("{send} --create-topics")).contains("add --restore"));
    route.shell.run(&format!("{send} --restore"), 0);
    route.produce(&topic, 5..7);
    let migrate = route.line("replicate", &format!("{topic} --subscriptions"));
    assert!(route.failure(&route.line("check", &topic)).contains("from a restore"));
    let refusal = route.failure(&migrate);
    let (_, advice) = refusal.split_once("georepl seek ").expect("it has a remedy");
    let (advice, _) = advice.split_once(',').expect("a sentence follows");
    route.shell.run(&format!("seek {advice} --region {}", route.west), 0);
    route.consume(&topic, "app --count 2");
    route.shell.run(&migrate, 0);
    assert_eq!(route.backlog_in_east(&topic, "app"), [4, 5, 6]);
}

#[test]
fn restore_fails_if_the_backup_lacks_a_part_of_a_backlog() {
    let route = Route::new(&SHARED);
    let topic = route.topic("late");
    route.admin(format!("subscribe {topic} app"));
    route.produce(&topic, 0..3);
    let back_up = format!("replicate --from {} --to backup {topic} --subscriptions", route.west);
    route.shell.run(&format!("{back_up} --start latest"), 1);
    route.produce(&topic, 3..4);
    route.shell.run(&back_up, 1);
    let refusal =
        route.failure(&format!("replicate --from backup --to {} --all --restore", route.east));
    assert!(refusal.contains("the backup lacks up to 3 entries"), "{refusal}");
    assert_eq!(route.backlog_in_east(&topic, "app"), [3]);
}

#[test]
fn restore_is_refused_for_the_trimmed_original() {
    let route = Route::new(&SHARED);
    let topic = route.backed_up("__transaction_audit");
    route.consume(&topic, "app --count 3");
    route.trim(&topic);
    let restore = |to| format!("replicate --from backup --to {to} --all --restore");
    assert!(
        route.failure(&restore(&route.west)).contains("still has the topic that was backed up")
    );
    let listed =
        route.shell.json(&route.line("verify", &format!("--match {}/*", route.namespace)), 1);
    assert_eq!(listed["topics"][0]["topic"], topic);
}

#[test]
fn restore_of_an_interrupted_backup_fails_and_keeps_the_partition_count() {
    let route = Route::new(&SHARED);
    let root = format!("persistent://{}/t", route.namespace);
    let [first, second] = [0, 1].map(|index| format!("{root}-partition-{index}"));
    route.admin(format!("partitioned {root} 3"));
    route.admin(format!("subscribe {root} app"));
    route.produce(&first, 0..300);
    let back_up = format!("replicate --from {} --to backup --subscriptions", route.west);
    route.shell.run(&format!("{back_up} {second}"), 0);
    let mut slow = route.shell.spawn(&format!("{back_up} {first} --rate 1"));
    let consume = format!("consume --region backup {first}");
    slow.until(|| !route.shell.command(&consume).output().unwrap().stdout.is_empty());
    drop(slow);
    let said =
        route.failure(&format!("replicate --from backup --to {} --all --restore", route.east));
    assert!(
        said.contains("was interrupted") && said.contains(&format!("lacks {root}-partition-2")),
        "{said}"
    );
    assert_eq!(SHARED.java(format!("admin east partitions-of {root}")), 3);
}

#[test]
fn forwarding_can_begin_after_the_remotes_own_messages_were_filtered() {
    let route = Route::new(&SHARED);
    let topic = route.topic("both");
    route.admin(format!("subscribe {topic} app"));
    SHARED.java(format!("admin east topic {topic}"));
    SHARED.java(format!("produce east {topic} --count 3"));
    route.shell.run(&format!("replicate --from {} --to {} {topic}", route.east, route.west), 0);
    route.replicate(&topic, 0);
    route.replicate(&format!("{topic} --forward"), 0);
    assert_eq!(SHARED.numbers("east", &topic), [0, 1, 2]);
}
