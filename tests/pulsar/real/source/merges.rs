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
