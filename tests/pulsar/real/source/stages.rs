//! The staged routes of `docs/operations/cutover.md`, for a compacted topic.

use super::Route;
use crate::real::SHARED;

impl Route<'_> {
    /// Its three keys are compacted, and `view` has read them.
    fn compacted(&self, name: &str) -> String {
        let topic = self.topic(name);
        self.admin(format!("subscribe {topic} view"));
        update("west", &topic, 0..6);
        self.admin(format!("compact {topic}"));
        self.consume(&topic, "view --count 3 --compacted --cumulative");
        topic
    }

    fn stage(&self, arguments: &str) -> String {
        self.wait(&format!("{arguments} --confirm")).confirm().go()
    }
}

fn update(cluster: &str, topic: &str, numbers: std::ops::Range<u64>) {
    let (from, count) = (numbers.start, numbers.end - numbers.start);
    SHARED.java(format!("produce {cluster} {topic} --from {from} --count {count} --key k%"));
}

fn assert_same_tables(topic: &str) {
    let [west, east] = ["west", "east"].map(|it| SHARED.java(format!("table {it} {topic}")));
    assert_eq!(west, east);
}

#[test]
fn consumer_of_a_table_moves_first_although_only_the_source_has_compacted_its_backlog() {
    let route = Route::new(&SHARED);
    let topic = route.compacted("t");
    let _following = route.follow_subscriptions(&topic);
    SHARED.java(format!("connect west {topic}"));
    update("west", &topic, 6..12);
    route.admin(format!("compact {topic}"));
    let said = route.stage(&format!("{topic} --consumers-only --subscription view"));
    assert!(said.contains("superseded values"), "{said}");

    route.admin(format!("unsubscribe {topic} view"));
    update("west", &topic, 12..13);
    SHARED.java(format!("detach west {topic}"));
    route.stage(&topic);
    assert_same_tables(&topic);
    assert_eq!(route.deliveries("east", &topic, "view --compacted"), Vec::from_iter(6..13));
}

#[test]
fn producers_of_a_table_move_first_and_keep_changing_its_keys() {
    let route = Route::new(&SHARED);
    let topic = route.compacted("t");
    let _following = route.follow_subscriptions(&topic);
    let back = format!("replicate --from {} --to {} {topic} --follow", route.east, route.west);
    let back = route.shell.spawn(&back);
    update("east", &topic, 6..9);
    route.consume(&topic, "view --count 2 --compacted");
    route.stage(&format!("{topic} --consumers-only"));

    back.stop();
    update("east", &topic, 9..10);
    SHARED.java(format!("produce east {topic} --null --key k1"));
    SHARED.java(format!("admin east compact {topic}"));
    assert!(route.cutover("", 0).to_string().contains("have changed keys"));
    assert_eq!(route.deliveries("east", &topic, "view --compacted"), [8, 9]);
}

#[test]
fn tables_move_one_by_one() {
    let route = Route::new(&SHARED);
    let [first, last] = ["first", "last"].map(|name| route.compacted(name));
    let all = format!("--match {}/*", route.namespace);
    route.shell.run(&route.line("replicate --policies --subscriptions", &all), 0);
    route.stage(&format!("{first} --accept policies"));
    route.shell.run(&format!("remote remove --region {} east {first} --yes", route.west), 0);
    update("east", &first, 6..8);
    update("west", &last, 6..8);
    route.stage(&format!("{all} --except {first}"));
    assert_same_tables(&last);
    for topic in [first, last] {
        assert_eq!(route.deliveries("east", &topic, "view --compacted"), [6, 7]);
    }
}
