//! The standbys and backups of a source whose topic was restored in place.

use super::Route;
use crate::real::SHARED;

#[test]
fn restore_in_place_is_not_repeated_in_a_standby_or_in_the_backup() {
    let route = Route::new(&SHARED);
    let (Route { shell, west, .. }, topic) = (&route, route.backed_up("t"));
    let migrate = route.line("replicate", &format!("{topic} --subscriptions --forward"));
    shell.run(&migrate, 0);
    route.admin(format!("delete {topic}"));
    shell.run(&format!("replicate --from backup --to {west} --all --restore"), 0);
    route.produce(&topic, 5..7);
    shell.run(&migrate, 1);
    route.back_up(west, "backup", 1);
    for remote in ["east", "backup"] {
        shell.run(&format!("skip {topic} --region {west} --remote {remote} --gap --yes"), 0);
    }
    assert!(route.back_up(west, "backup", 1).contains("would get its messages twice"));
    route.run_advice(&route.failure(&migrate), "seek");
    route.consume(&topic, "app --count 1");
    shell.run(&migrate, 0);
    let compared = shell.report(&route.line("verify", &topic));
    assert_eq!(compared["topics"][0]["matched"], 7);
    assert_eq!(route.backlog_in_east(&topic, "app"), [3, 4, 5, 6]);
}

#[test]
fn standby_without_forwarding_follows_the_consumers_of_a_restored_topic() {
    let route = Route::new(&SHARED);
    let (Route { shell, west, .. }, topic) = (&route, route.backed_up("t"));
    let migrate = route.line("replicate", &format!("{topic} --subscriptions"));
    shell.run(&migrate, 0);
    route.admin(format!("delete {topic}"));
    shell.run(&format!("replicate --from backup --to {west} --all --restore"), 0);
    shell.run(&migrate, 1);
    route.operate(&format!("skip {topic} --gap --yes"), 0);
    route.consume(&topic, "app --count 2");
    shell.run(&migrate, 0);
    assert_eq!(route.backlog_in_east(&topic, "app"), [4]);
}

#[test]
fn standby_that_is_restored_after_its_source_follows_the_consumers() {
    let route = Route::new(&SHARED);
    let (Route { shell, west, .. }, topic) = (&route, route.backed_up("t"));
    route.admin(format!("delete {topic}"));
    shell.run(&format!("replicate --from backup --to {west} --all --restore"), 0);
    route.restore_backup();
    let migrate = route.line("replicate", &format!("{topic} --subscriptions --forward"));
    route.run_advice(&route.failure(&migrate), "seek");
    route.consume(&topic, "app --count 2");
    shell.run(&migrate, 0);
    assert_eq!(route.backlog_in_east(&topic, "app"), [4]);
}

#[test]
fn restore_in_place_succeeds_although_the_running_backup_reports_a_gap() {
    let route = Route::new(&SHARED);
    let (Route { shell, west, east, .. }, topic) = (&route, route.backed_up("t"));
    route.admin(format!("delete {topic}"));
    // A consumer creates it again, and it stays empty.
    route.admin(format!("subscribe {} app", route.topic("t")));
    route.back_up(west, "backup", 1);
    route.admin(format!("delete {topic}"));
    let restore = |to| format!("replicate --from backup --to {to} --all --restore");
    shell.run(&restore(west), 0);
    assert!(route.back_up(west, "backup", 1).contains("recreated"));
    shell.run(&restore(west), 0);
    assert!(route.failure(&restore(east)).contains("the last backup failed"));

    std::fs::rename(shell.0.path().join("backup"), shell.0.path().join("old")).unwrap();
    shell.run(&format!("skip {topic} --region {west} --remote backup --gap --yes"), 0);
    route.back_up(west, "backup", 0);
    let compared = shell.report(&format!("verify --from {west} --to backup {topic}"));
    assert_eq!(compared["topics"][0]["matched"], 5);
}

#[test]
fn restored_messages_that_the_source_has_trimmed_count_as_repeats() {
    let route = Route::new(&SHARED);
    let (Route { shell, west, .. }, topic) = (&route, route.backed_up("t"));
    let migrate = route.line("replicate", &format!("{topic} --subscriptions"));
    shell.run(&migrate, 0);
    route.admin(format!("delete {topic}"));
    shell.run(&format!("replicate --from backup --to {west} --all --restore"), 0);
    shell.run(&migrate, 1);
    route.operate(&format!("skip {topic} --gap --yes"), 0);
    route.replicate(&topic, 0);
    route.consume(&topic, "app --count 3");
    route.trim(&topic);
    let [_, warnings] = shell.run(&migrate, 0);
    assert!(warnings.contains("match no entry"), "{warnings}");
    assert_eq!(route.failover(&topic), [0, 3, 0].map(Some));
    assert_eq!(route.backlog_in_east(&topic, "app"), [2, 3, 4]);
}

#[test]
fn standby_of_a_source_that_was_restored_under_another_name_is_verified() {
    let route = Route::new(&SHARED);
    let (Route { shell, west, east, .. }, topic) = (&route, route.topic("t"));
    route.admin(format!("subscribe {topic} app"));
    route.produce(&topic, 0..5);
    let lost = west.replace("#west", "&trust-name=true#lost");
    route.back_up(&lost, "backup", 0);
    shell.run(&format!("replicate --from {lost} --to {east} {topic} --subscriptions"), 0);
    route.admin(format!("delete {topic}"));
    shell.run(&format!("replicate --from backup --to {west} --all --restore"), 0);
    route.produce(&topic, 5..7);
    let migrate = route.line("replicate", &format!("{topic} --subscriptions --forward"));
    route.run_advice(&route.failure(&migrate), "seek");
    shell.run(&migrate, 0);
    assert_eq!(shell.report(&route.line("verify", &topic))["topics"][0]["matched"], 7);
    assert_eq!(route.backlog_in_east(&topic, "app"), [0, 1, 2, 3, 4, 5, 6]);
}

#[test]
fn standby_that_is_ahead_of_the_restored_source_has_to_be_reset() {
    let route = Route::new(&SHARED);
    let (Route { shell, west, .. }, topic) = (&route, route.backed_up("t"));
    route.consume(&topic, "app --count 3");
    let migrate = route.line("replicate", &format!("{topic} --subscriptions --forward"));
    shell.run(&migrate, 0);
    route.admin(format!("delete {topic}"));
    shell.run(&format!("replicate --from backup --to {west} --all --restore"), 0);
    shell.run(&migrate, 1);
    route.operate(&format!("skip {topic} --gap --yes"), 0);
    route.run_advice(&route.failure(&migrate), "seek");
    let failure = route.failure(&migrate);
    assert!(failure.contains("reset it at the remote"), "{failure}");
}
