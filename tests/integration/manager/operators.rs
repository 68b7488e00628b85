//! Pausing and removing remotes, positions by time, and limits.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use georepl::ErrorKind;
use georepl::admin::Mode;
use georepl::cursor::{ManagedLedgerConfig, Retention};
use georepl::manager::Start;
use georepl::replicator::{EmbeddedTopicConfig, ReleaseOrder};

use super::*;

fn at(seconds: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(seconds)
}

/// A topic with the messages `10`, `20` and `30`, published at those seconds since 1970.
async fn old_messages() -> World {
    let now = Arc::new(AtomicU64::new(0));
    let read = now.clone();
    let clock = Arc::new(move || at(read.load(Ordering::Relaxed)));
    let topics = EmbeddedTopicConfig { clock, ..Default::default() };
    let world = World::with(Region::builder().name("west").topics(topics).in_memory());
    for seconds in [10, 20, 30] {
        now.store(seconds, Ordering::Relaxed);
        world.publish(ORDERS, &seconds.to_string()).await;
    }
    world
}

#[tokio::test(start_paused = true)]
async fn replication_starts_and_seeks_by_time() {
    let world = old_messages().await;
    world.replicate_all(Options::new().start(Start::Time(at(21)))).await;
    world.east.receives(ORDERS, &["30"]).await;
    world.replication(ORDERS).drained().await.unwrap();
    let seek = |seconds, mode| world.admin.seek_to_time(ORDERS, "east", at(seconds), mode);
    for (seconds, resent) in [(0, 3), (10, 3), (11, 2), (30, 1), (31, 0)] {
        assert_eq!(seek(seconds, Mode::DryRun).await.unwrap().sent_again, resent, "{seconds}");
    }
    assert_eq!(seek(20, Mode::Guarded).await.unwrap_err().kind(), ErrorKind::Unconfirmed);
    seek(20, Mode::Force).await.unwrap();
    world.east.receives(ORDERS, &["30", "20", "30"]).await;
}

#[tokio::test(start_paused = true)]
async fn messages_older_than_the_ttl_are_counted_as_expired() {
    let world = old_messages().await;
    world.replicate_all(Options::new().ttl(HOUR)).await;
    let idle = world.reaches(ORDERS, State::Idle).await;
    assert_eq!((idle.counters.expired, idle.counters.published), (3, 0));
}

#[tokio::test(start_paused = true)]
async fn silent_remote_stays_within_its_share_of_the_budget() {
    let world = World::new();
    let (budget, payload) = (1 << 20, "x".repeat(10_000));
    world.manager.set_memory_budget(budget);
    world.east.faults.hold_receipts();
    for topic in [ORDERS, PAYMENTS] {
        for _ in 0..200 {
            world.publish(topic, &payload).await;
        }
    }
    world.manager.apply(world.remotes().rule(Rule::new("*").to("east").to("north"))).await.unwrap();
    for topic in [ORDERS, PAYMENTS] {
        world.manager.replication(topic, "north").unwrap().drained().await.unwrap();
    }
    let (usage, stalled) = (world.manager.memory_usage(), world.replication(ORDERS).snapshot());
    assert!(usage.used > 0 && usage.used <= budget, "{usage:?}");
    assert!(stalled.backlog == 200 && stalled.backlog_bytes > 2_000_000, "{stalled:?}");
    world.manager.shutdown_within(Duration::ZERO).await;
    until(async || world.manager.memory_usage().used == 0).await;
}

#[tokio::test(start_paused = true)]
async fn pause_settles_what_is_in_flight_and_survives_the_manager() {
    let mut world = World::new();
    world.east.faults.hold_receipts();
    world.publish(ORDERS, "one").await;
    world.replicate_all(Options::new()).await;
    world.east.receives(ORDERS, &["one"]).await;
    let unknown = world.admin.pause(ORDERS, "eats").await.unwrap_err();
    assert_eq!(unknown.kind(), ErrorKind::NotFound);
    let (paused, ()) = tokio::join!(world.admin.pause(ORDERS, "east"), async {
        sleep(Duration::from_secs(1)).await;
        world.east.faults.release_receipts(ReleaseOrder::Given);
    });
    let snapshot = world.replication(ORDERS).snapshot();
    assert_eq!((paused, snapshot.state, snapshot.backlog), (Ok(true), State::Paused, 0));
    world.publish(ORDERS, "two").await;
    for restarted in [false, true] {
        sleep(HOUR).await;
        assert_eq!(world.replication(ORDERS).snapshot().backlog, 1, "restarted: {restarted}");
        world.manager.shutdown().await;
        let why = world.admin.why(&[]).await.unwrap().remove(0);
        assert_eq!((why.reason.as_str(), why.backlog, why.stuck), ("paused", Some(1), false));
        let status = world.admin.status(&[]).await.unwrap();
        assert!(status.healthy && status.topics[0].cursors[0].paused, "{status:?}");
        world.manager = Manager::new(world.west().clone());
        world.admin = Admin::new(world.manager.clone());
        world.replicate_all(Options::new()).await;
    }
    world.publish(ORDERS, "three").await;
    world.admin.skip(ORDERS, "east", 1, Mode::Force).await.unwrap();
    assert_eq!(world.admin.pause(ORDERS, "east").await, Ok(false));
    assert_eq!(world.reaches(ORDERS, State::Paused).await.backlog, 1);
    assert_eq!(world.admin.resume(ORDERS, "east").await, Ok(true));
    world.east.receives(ORDERS, &["one", "three"]).await;
    assert_eq!(world.admin.resume(ORDERS, "east").await, Ok(false));
}

#[tokio::test(start_paused = true)]
async fn stored_pause_record_is_honoured() {
    let world = World::new();
    world.publish(ORDERS, "one").await;
    let record = ("georepl.paused@east".to_owned(), Some("1772366400000".to_owned()));
    world.admin.open_topic(ORDERS).await.unwrap().ledger().set_properties([record]).await.unwrap();
    let once = world.manager.start(ORDERS, &world.east.remote, Options::new().until_drained());
    assert!(once.unwrap().finished().await.failed.unwrap().contains("georepl resume"));
    world.replicate_all(Options::new()).await;
    assert_eq!(world.reaches(ORDERS, State::Paused).await.backlog, 1);
}

#[tokio::test(start_paused = true)]
async fn removing_a_remote_is_guarded_and_lets_retention_delete_its_backlog() {
    let ledgers = ManagedLedgerConfig {
        retention: Retention::NONE,
        ledger_entries_max: 1,
        ..Default::default()
    };
    let world = World::with(Region::builder().name("west").ledgers(ledgers).in_memory());
    let topic = world.west().topic(ORDERS).await.unwrap().ledger().clone();
    world.north.faults.fail_opens(u32::MAX);
    world.manager.apply(world.remotes().rule(Rule::new("*").to("east").to("north"))).await.unwrap();
    until(async || topic.cursors().len() == 2).await;
    world.publish(ORDERS, "one").await;
    world.replication(ORDERS).drained().await.unwrap();
    let listed = async || {
        let remotes = world.admin.remotes().await.unwrap().remotes.into_iter();
        remotes
            .map(|it| format!("{} {} {}", it.remote, it.replicating, it.backlog))
            .collect::<Vec<_>>()
    };
    assert_eq!(listed().await, ["east 1 0", "north 1 1"]);
    let remove = async |remote, mode| {
        world.admin.remove_remote(remote, &[], mode).await.map_err(|error| error.kind())
    };
    assert_eq!(remove("north", Mode::Force).await.err(), Some(ErrorKind::Busy));
    world.replicate_all(Options::new()).await;
    world.admin.pause(ORDERS, "north").await.unwrap();
    assert_eq!(remove("south", Mode::Force).await.err(), Some(ErrorKind::NotFound));
    assert_eq!(remove("north", Mode::Guarded).await.err(), Some(ErrorKind::Unconfirmed));
    let plan = remove("north", Mode::DryRun).await.unwrap();
    assert_eq!((plan.done, plan.backlog, plan.changed), (false, 1, vec![ORDERS.to_owned()]));
    sleep(HOUR).await;
    assert_eq!((listed().await.len(), topic.start().get()), (2, 0));
    assert!(remove("north", Mode::Force).await.unwrap().done);
    until(async || topic.start().get() == 1).await;
    assert_eq!(listed().await, ["east 1 0"]);
    assert!(topic.properties().await.keys().all(|name| !name.contains("north")));
}

#[tokio::test(start_paused = true)]
async fn removed_remote_is_added_again_without_repeats() {
    let world = World::new();
    world.publish(ORDERS, "one").await;
    world.replicate_all(Options::new()).await;
    world.reaches(ORDERS, State::Idle).await;
    world.manager.shutdown().await;
    world.admin.remove_remote("east", &[], Mode::Force).await.unwrap();
    world.publish(ORDERS, "two").await;
    world.replicate_all(Options::new()).await;
    world.east.receives(ORDERS, &["one", "two"]).await;
}

#[tokio::test(start_paused = true)]
async fn topic_that_is_created_again_continues_the_remote_topic() {
    let world = World::new();
    world.publish(ORDERS, "one").await;
    world.replicate_all(Options::new()).await;
    world.reaches(ORDERS, State::Idle).await;
    world.admin.delete(ORDERS, Mode::Force).await.unwrap();
    world.publish(ORDERS, "two").await;
    world.east.receives(ORDERS, &["one", "two"]).await;
}

#[tokio::test(start_paused = true)]
async fn progress_removes_an_earlier_stop_reason_before_a_kill_could_leave_it() {
    let world = World::new();
    world.publish(ORDERS, "one").await;
    let topic = world.west().topic(ORDERS).await.unwrap();
    let record = ("georepl.stopped@east".to_owned(), Some("1 the peer is down".to_owned()));
    topic.ledger().set_properties([record]).await.unwrap();
    world.replicate_all(Options::new().idle_timeout(None)).await;
    let removed = async {
        while topic.ledger().properties().await.contains_key("georepl.stopped@east") {
            sleep(Duration::from_secs(1)).await;
        }
    };
    timeout(HOUR, removed).await.expect("the running replicator removes it");
}
