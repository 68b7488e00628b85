//! A sync learns from the replicator where the messages are.

use super::super::SHARED;
use super::Route;

#[test]
fn sync_reads_no_backlog_at_the_remote_also_after_a_restart() {
    let route = Route::new(&SHARED);
    let topic = route.topic("t");
    route.admin(format!("subscribe {topic} app"));
    for round in 0..3 {
        route.produce(&topic, round * 1_000..(round + 1) * 1_000);
        route.consume(&topic, "app --count 100");
        route.replicate(&format!("{topic} --subscriptions"), 0);
        route.admin(format!("unload {topic}"));
    }
    let stats = SHARED.java(format!("admin east stats {topic}"));
    assert!((1..500).contains(&stats["msgOutCounter"].as_u64().unwrap()), "{stats}");
    assert_eq!(route.backlog_in_east(&topic, "app"), Vec::from_iter(300..3_000));
}
