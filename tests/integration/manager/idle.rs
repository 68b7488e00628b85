//! Replications that have released their cursor and their session.

use georepl::admin::Mode;
use georepl::cursor::{ManagedLedgerConfig, Retention, StartAt};
use georepl::replicator::Poison;

use super::*;

async fn cursor_ledgers(region: &Arc<Region>) -> usize {
    let ledgers = Admin::new(Manager::new(region.clone()))
        .ledgers()
        .expect("the source is a region")
        .list()
        .await;
    ledgers.expect("a listing").iter().filter(|it| it.custom.contains_key("pulsar/cursor")).count()
}

#[tokio::test(start_paused = true)]
async fn idle_replication_releases_both_sides_and_resumes_with_the_next_publish() {
    let world = World::new();
    world.replicate_all(Options::new()).await;
    let regions = [world.west(), &world.east.region];
    let ledgers = async || [cursor_ledgers(regions[0]).await, cursor_ledgers(regions[1]).await];
    let payloads = ["one", "two", "three"];
    for count in 1..=payloads.len() {
        world.publish(ORDERS, payloads[count - 1]).await;
        world.east.receives(ORDERS, &payloads[..count]).await;
        until(async || ledgers().await == [1, 1]).await;
        let idle = world.reaches(ORDERS, State::Idle).await;
        until(async || ledgers().await == [0, 0]).await;
        assert_eq!((idle.reason, idle.connected, idle.detail), ("idle", false, None));
        assert_eq!((idle.counters.published, idle.counters.restarts), (count as u64, 0));
        world.replication(ORDERS).drained().await.unwrap();
        let why = world.admin.why(&[]).await.unwrap().remove(0);
        assert_eq!((why.reason.as_str(), why.backlog, why.stuck), ("idle", Some(0), false));
        let status = world.admin.status(&[]).await.unwrap();
        assert!(status.healthy && status.topics[0].cursors[0].replicating, "{status:?}");
    }
    let parks = || tokio::runtime::Handle::current().metrics().worker_park_count(0);
    let mut wakeups = Vec::new();
    for _ in 0..2 {
        sleep(HOUR).await;
        let before = parks();
        sleep(HOUR).await;
        wakeups.push(parks() - before);
        world.manager.shutdown().await;
    }
    assert!(wakeups[0] <= wakeups[1] + 10, "wake-ups with and without the manager: {wakeups:?}");
}

#[tokio::test(start_paused = true)]
async fn publish_at_any_step_of_parking_is_replicated_once() {
    let (world, idle_timeout) = (World::new(), Duration::from_secs(1));
    world.publish(ORDERS, "order").await;
    world.replicate_all(Options::new().idle_timeout(Some(idle_timeout))).await;
    let replication = world.replication(ORDERS);
    for yields in 0..40 {
        replication.drained().await.unwrap();
        while replication.snapshot().connected {
            tokio::time::advance(Duration::from_millis(50)).await;
        }
        for _ in 0..yields {
            tokio::task::yield_now().await;
        }
        world.publish(ORDERS, "order").await;
        timeout(idle_timeout / 2, replication.drained()).await.unwrap().unwrap();
        assert_eq!(world.east.has(ORDERS).await.len(), yields + 2);
    }
    assert_eq!(replication.snapshot().counters.restarts, 0);
}

#[tokio::test(start_paused = true)]
async fn operator_changes_wake_an_idle_replication() {
    let world = World::new();
    world.publish(ORDERS, "one").await;
    let first = world.admin.inspect_topic(ORDERS).await.unwrap().last_confirmed().unwrap();
    world.east.faults.refuse_position(first);
    world.replicate_all(Options::new().poison(Poison::Quarantine { after: 1 })).await;
    assert_eq!(world.reaches(ORDERS, State::Idle).await.quarantine, 1);
    world.east.faults.allow_position(first);
    world.admin.release(ORDERS, "east", first, Mode::Guarded).await.unwrap();
    world.replication(ORDERS).drained().await.unwrap();
    assert_eq!(world.east.has(ORDERS).await, ["one"]);

    assert_eq!(world.reaches(ORDERS, State::Idle).await.quarantine, 0);
    let moved = world.admin.seek(ORDERS, "east", StartAt::Earliest, Mode::Force).await.unwrap();
    world.replication(ORDERS).drained().await.unwrap();
    assert_eq!((moved.sent_again, world.east.has(ORDERS).await.len()), (1, 2));
}

#[tokio::test(start_paused = true)]
async fn retention_respects_a_closed_cursor() {
    let ledgers = ManagedLedgerConfig {
        retention: Retention::NONE,
        ledger_entries_max: 1,
        ..Default::default()
    };
    let world = World::with(Region::builder().name("west").ledgers(ledgers).in_memory());
    world.west().topic(ORDERS).await.unwrap();
    world.replicate_all(Options::new()).await;
    world.reaches(ORDERS, State::Idle).await;
    // It stays closed.
    world.admin.pause(ORDERS, "east").await.unwrap();
    for payload in ["one", "two", "three"] {
        world.publish(ORDERS, payload).await;
    }
    world.admin.trim(ORDERS).await.unwrap();
    world.admin.resume(ORDERS, "east").await.unwrap();
    world.east.receives(ORDERS, &["one", "two", "three"]).await;
    world.reaches(ORDERS, State::Idle).await;
    let topic = world.admin.inspect_topic(ORDERS).await.unwrap();
    assert_eq!(topic.start(), topic.end(), "what is replicated is deleted");
}

#[tokio::test(start_paused = true)]
async fn terminated_topic_becomes_idle_and_no_timeout_keeps_the_session() {
    let world = World::new();
    world.publish(ORDERS, "one").await;
    world.admin.terminate(ORDERS, Mode::Force).await.unwrap();
    world.replicate_all(Options::new()).await;
    world.reaches(ORDERS, State::Idle).await;
    world.east.receives(ORDERS, &["one"]).await;
    world.publish(PAYMENTS, "one").await;
    world.replicate_all(Options::new().idle_timeout(None)).await;
    sleep(HOUR).await;
    assert!(world.replication(PAYMENTS).snapshot().connected);
}
