//! Two topics that get one name at the remote, where no check at the start can see the other.

use super::Route;
use crate::real::SHARED;

impl Route<'_> {
    /// The arguments for a topic with three unconsumed messages, and for a newer, empty one. Both
    /// are mapped to the third topic.
    fn merging(&self) -> [String; 3] {
        let there = format!("persistent://{}/merged", self.namespace);
        let arguments = |name, count| {
            let topic = self.topic(name);
            self.admin(format!("subscribe {topic} app"));
            self.produce(&topic, 0..count);
            format!("{topic} --map {topic}={there}")
        };
        [arguments("busy", 3), arguments("idle", 0), there]
    }
}

#[test]
fn sync_of_an_empty_topic_does_not_acknowledge_the_copies_of_another() {
    let route = Route::new(&SHARED);
    let [busy, idle, there] = route.merging();
    let [busy, idle] = [busy, idle].map(|it| format!("{it} --subscriptions"));
    route.replicate(&idle, 0);
    route.replicate(&busy, 0);
    let refusal = route.failure(&route.line("replicate", &idle));
    assert!(refusal.contains("of another topic of west"), "{refusal}");
    assert_eq!(route.backlog_in_east(&there, "app"), [0, 1, 2]);
}

#[test]
#[ignore = "slow: .ci/full servers"]
fn backup_takes_a_name_for_one_topic_until_that_is_deleted() {
    for option in ["--subscriptions", "--forward"] {
        let route = Route::new(&SHARED);
        let (Route { shell, west, east, .. }, [busy, idle, there]) = (&route, route.merging());
        let back_up = |topic| format!("replicate --from {west} --to backup {topic} {option}");
        shell.run(&back_up(&idle), 0);
        let refusal = route.failure(&back_up(&busy));
        assert!(refusal.contains("a second topic"), "{refusal}");
        shell.run(&format!("topic delete --region backup {there} --yes"), 0);
        shell.run(&back_up(&busy), 0);
        shell.run(&format!("replicate --from backup --to {east} --all --restore"), 0);
        route.arrive(&there, 0..3);
    }
}

#[test]
fn topic_whose_anchor_was_removed_keeps_its_name_at_the_remote_and_in_the_backup() {
    let [first, second] = [(); 2].map(|()| Route::new(&SHARED));
    let (Route { shell, west, .. }, topic) = (&first, first.backed_up("t"));
    let other = second.topic("t");
    second.produce(&other, 7..8);
    first.replicate(&format!("{topic} --subscriptions"), 0);
    for (name, to) in [("east", &*first.east), ("backup", "backup")] {
        shell.run(&format!("remote remove --region {west} {name} {topic} --yes"), 0);
        let merge = format!("replicate --from {west} --to {to} {other} --map {other}={topic}");
        let refusal = first.failure(&format!("{merge} --subscriptions"));
        assert!(refusal.contains("a second topic"), "{refusal}");
    }
    SHARED.java(format!("admin east delete {topic}"));
    first.restore_backup();
    let merge = first.line("replicate", &format!("{other} --map {other}={topic} --subscriptions"));
    assert!(first.failure(&merge).contains("a second topic"));
    assert_eq!(first.backlog_in_east(&topic, "app"), [2, 3, 4]);
}

#[test]
fn copy_of_a_backup_takes_no_second_backup_of_the_cluster() {
    let route = Route::new(&SHARED);
    let (Route { shell, west, east, .. }, topic) = (&route, route.topic("t"));
    route.admin(format!("subscribe {topic} app"));
    route.produce(&topic, 0..3);
    for (name, status) in [("old", 0), ("new", 1), ("old", 0)] {
        route.back_up(west, name, 0);
        shell.run(&format!("replicate --from {name} --to offsite --all --forward"), status);
    }
    let delete_topic = || drop(shell.run(&format!("topic delete --region old {topic} --yes"), 0));
    let delete_all = || std::fs::remove_dir_all(shell.0.path().join("old")).unwrap();
    for delete in [&delete_topic as &dyn Fn(), &delete_all] {
        delete();
        shell.run(&format!("remote remove --region {west} old {topic} --yes"), 0);
        route.back_up(west, "old", 0);
        let refusal = route.failure("replicate --from old --to offsite --all --forward");
        assert!(refusal.contains("a second backup"), "{refusal}");
    }
    shell.run(&format!("replicate --from offsite --to {east} --all --restore"), 0);
    assert_eq!(route.backlog_in_east(&topic, "app"), [0, 1, 2]);
}

#[test]
#[ignore = "slow: .ci/full servers"]
fn restore_fails_if_a_seek_has_sent_the_messages_to_the_backup_again() {
    let route = Route::new(&SHARED);
    let (Route { shell, west, east, .. }, topic) = (&route, route.backed_up("t"));
    route.produce(&topic, 5..400);
    let last = route.admin(format!("internals {topic}"))["lastConfirmedEntry"].take();
    route.back_up(west, "backup", 0);
    let to = last.as_str().unwrap();
    shell.run(&format!("seek --region {west} {topic} --remote backup --to {to} --yes"), 0);
    route.back_up(west, "backup", 0);
    let failure = route.failure(&format!("replicate --from backup --to {east} --all --restore"));
    assert!(failure.contains("some of them twice"), "{failure}");
}

#[test]
fn restore_fails_if_a_seek_into_skipped_entries_has_repeated_the_later_ones() {
    let route = Route::new(&SHARED);
    let (Route { shell, west, east, .. }, topic) = (&route, route.backed_up("t"));
    route.produce(&topic, 5..300);
    route.back_up(west, "backup", 0);
    route.produce(&topic, 300..301);
    let first = route.admin(format!("internals {topic}"))["lastConfirmedEntry"].take();
    route.produce(&topic, 301..600);
    let replication = format!("--region {west} {topic} --remote backup --yes");
    shell.run(&format!("clear {replication}"), 0);
    route.produce(&topic, 600..610);
    route.back_up(west, "backup", 1);
    shell.run(&format!("seek {replication} --to {}", first.as_str().unwrap()), 0);
    route.back_up(west, "backup", 0);
    let failure = route.failure(&format!("replicate --from backup --to {east} --all --restore"));
    assert!(failure.contains("some of them twice"), "{failure}");
}
