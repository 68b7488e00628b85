//! Restores from a backup whose last run has failed or was interrupted.

use georepl_tests::daemon::until;

use super::Route;
use crate::real::SHARED;

impl Route<'_> {
    fn restore_of(&self, directory: &str) -> String {
        let (east, namespace) = (&self.east, &self.namespace);
        let there = format!("{namespace}-{directory}");
        SHARED.java(format!("admin east namespace {there} east"));
        SHARED.java(format!("admin east retain {there}"));
        format!(
            "replicate --from {directory} --to {east} --all --restore --map {namespace}={there}"
        )
    }

    fn has_text(&self, line: &str) -> bool {
        !self.shell.command(line).output().unwrap().stdout.is_empty()
    }
}

#[test]
#[ignore = "slow: .ci/full servers"]
fn backup_that_is_killed_during_its_start_fails_a_restore_for_all_its_topics() {
    let route = Route::new(&SHARED);
    let Route { shell, west, namespace, .. } = &route;
    let topics = Vec::from_iter((0..40).map(|index| route.topic(&format!("t{index:02}"))));
    route.produce(&topics[39], 0..300);
    let back_up =
        format!("replicate --from {west} --to backup --match {namespace}/* --subscriptions");
    let mut slow = shell.spawn(&format!("{back_up} --rate 1"));
    slow.until(|| {
        let listed = shell.command("topic list --region backup").output().unwrap();
        String::from_utf8_lossy(&listed.stdout).contains(namespace)
    });
    drop(slow);
    shell.run("replicate --from backup --to offsite --all --forward", 0);
    for directory in ["backup", "offsite"] {
        let report = shell.json(&route.restore_of(directory), 1);
        assert_eq!(report["topics"].as_array().unwrap().len(), 40);
        let failure = report["topics"][39]["failed"].as_str().unwrap();
        assert!(failure.contains("was interrupted"), "{failure}");
    }

    shell.run(&back_up, 0);
    shell.run("replicate --from backup --to offsite --all --forward", 0);
    shell.run("replicate --from offsite --to third --all --forward", 0);
    shell.run(&route.restore_of("third"), 0);
}

#[test]
fn status_and_consume_show_what_a_backup_of_batches_has() {
    let route = Route::new(&SHARED);
    let (Route { shell, west, .. }, topic) = (&route, route.topic("t"));
    SHARED.java(format!("produce west {topic} --count 600 --batch 3"));
    let back_up = format!("replicate --from {west} --to backup --subscriptions {topic}");
    let consume = format!("consume --region backup {topic}");
    let is_unfinished = || shell.run("status --region backup", 0)[0].contains("is unfinished");

    let mut slow = shell.spawn(&format!("{back_up} --rate 1 --follow"));
    slow.until(|| route.has_text(&consume));
    slow.stop();
    assert!(is_unfinished());

    shell.run(&back_up, 0);
    assert!(!is_unfinished());
    assert_eq!(shell.run(&consume, 0)[0].lines().count(), 600);
}

#[test]
fn failed_run_without_subscriptions_fails_a_restore() {
    let route = Route::new(&SHARED);
    let (Route { shell, west, .. }, topic) = (&route, route.topic("t"));
    let copy = format!("replicate --from {west} --to copy {topic}");
    route.produce(&topic, 0..3);
    shell.run(&copy, 0);
    route.produce(&topic, 3..5);
    shell.run(&format!("pause {topic} --region {west} --remote copy"), 0);
    shell.run(&copy, 1);
    assert!(shell.run("status --region copy", 0)[0].contains("the last backup from west failed"));
    shell.run("replicate --from copy --to offsite --all --forward", 0);
    for directory in ["copy", "offsite"] {
        let failure = route.failure(&route.restore_of(directory));
        assert!(failure.contains("the last backup failed in west"), "{failure}");
    }
}

#[test]
fn followed_copy_that_ends_with_a_filtered_entry_is_complete_once_it_has_caught_up() {
    let route = Route::new(&SHARED);
    let (Route { shell, west, .. }, topic) = (&route, route.topic("t"));
    route.produce(&topic, 0..3);
    SHARED.java(format!("produce west {topic} --from 3 --count 1 --replicate-to west"));
    let mut running = shell.spawn(&format!("replicate --from {west} --to copy {topic} --follow"));
    running.until(|| route.has_text(&format!("consume --region copy {topic}")));
    until("the end", || (route.why(&topic)["backlog"] == 0).then_some(()));
    running.stop();
    shell.run(&route.restore_of("copy"), 0);
}

#[test]
fn restore_fails_for_a_directory_that_has_lost_its_copies() {
    let route = Route::new(&SHARED);
    let (Route { shell, west, .. }, topic) = (&route, route.topic("t"));
    let copy = format!("replicate --from {west} --to copy {topic}");
    route.produce(&topic, 0..3);
    shell.run(&copy, 0);
    std::fs::remove_dir_all(shell.0.path().join("copy")).unwrap();
    shell.run(&copy, 1);
    assert!(route.failure(&route.restore_of("copy")).contains("the last backup failed"));
}

#[test]
fn topic_whose_anchor_another_directory_has_fails_a_restore_until_it_is_deleted() {
    let route = Route::new(&SHARED);
    let (Route { shell, west, .. }, [taken, free]) = (&route, ["t", "u"].map(|it| route.topic(it)));
    route.produce(&taken, 0..3);
    let to =
        |directory| format!("replicate --from {west} --to {directory} --subscriptions {taken}");
    let mut running = shell.spawn(&format!("{} --follow", to("a/backup")));
    running.until(|| route.has_text(&format!("consume --region a/backup {taken}")));
    shell.run(&format!("{} {free}", to("backup")), 1);
    let restore = route.restore_of("backup");
    assert!(route.failure(&restore).contains("standing by"));
    shell.run(&format!("topic delete --region backup {taken} --yes"), 0);
    shell.run(&restore, 0);
}
