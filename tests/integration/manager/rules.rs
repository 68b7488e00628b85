//! Rules, policies and the discovery of topics.

use std::sync::Mutex;

use async_trait::async_trait;
use georepl::admin::Mode;
use georepl::manager::{Applied, Policy, Rate, Route, Start};
use georepl::replicator::Poison;
use georepl::storage::Expected;
use georepl::{Error, ErrorKind};
use tokio::time::Instant;

use super::*;

/// Started, stopped, restarted and unchanged.
fn counts(applied: &Applied) -> [usize; 4] {
    [applied.started, applied.stopped, applied.restarted, applied.unchanged]
}

#[tokio::test(start_paused = true)]
async fn namespace_goes_to_two_remotes_with_its_later_topics_and_partitions() {
    let world = World::new();
    let other = "persistent://shop/us/orders";
    for topic in [ORDERS, other, "persistent://shop/eu/tmp-1", "persistent://shop/us/stock"] {
        world.publish(topic, "old").await;
    }
    let rules = world
        .remotes()
        .rule(Rule::new("persistent://shop/eu/*").except("*/tmp-?").to("east").to("north"))
        .rule(Rule::new("*/orders").to("east"));
    assert_eq!(counts(&world.manager.apply(rules).await.unwrap()), [3, 0, 0, 0]);
    let partition = format!("{other}-partition-7");
    world.publish(&partition, "new").await;
    // Another spelling of the same topic.
    world.publish("shop/eu/persistent/payments", "new").await;
    let created = Instant::now();
    for far in [&world.east, &world.north] {
        far.receives(ORDERS, &["old"]).await;
        far.receives(PAYMENTS, &["new"]).await;
    }
    world.east.receives(&partition, &["new"]).await;
    assert!(created.elapsed() < Duration::from_secs(1), "no periodic listing is needed");
    let (other, partition) = (format!("{other}>east"), format!("{partition}>east"));
    let expected =
        ["orders>east", "orders>north", "payments>east", "payments>north", &other, &partition];
    assert_eq!(world.running(), expected);
}

#[tokio::test(start_paused = true)]
async fn manager_is_drained_only_when_new_topics_have_arrived() {
    let world = World::new();
    let rule = Rule::new("shop/eu/*").to("east").to("north");
    world.manager.apply(world.remotes().rule(rule)).await.unwrap();
    assert_eq!(world.manager.drained().await.unwrap_err().kind(), ErrorKind::NotFound);
    for topic in [ORDERS, PAYMENTS] {
        world.publish(topic, "one").await;
    }
    tokio::spawn({
        let manager = world.manager.clone();
        async move { manager.drained().await }
    })
    .await
    .unwrap()
    .unwrap();
    let published = world.manager.snapshot().into_iter().map(|it| it.counters.published);
    assert_eq!(Vec::from_iter(published), [1; 4]);
}

#[tokio::test(start_paused = true)]
async fn manager_is_not_drained_after_a_replication_has_failed() {
    let world = World::new();
    world.east.region.topic(ORDERS).await.unwrap().ledger().terminate().await.unwrap();
    let start = async |topic| {
        world.publish(topic, "one").await;
        world.manager.start(topic, &world.east.remote, Options::new().stop_when_blocked()).unwrap()
    };
    start(PAYMENTS).await;
    let failed = start(ORDERS).await;
    failed.finished().await;
    let error = world.manager.drained().await.unwrap_err().to_string();
    assert!(error.starts_with(&format!("{ORDERS} to east: ")), "{error}");
    failed.stop();
    world.manager.drained().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn manager_waits_through_a_restart_by_new_rules() {
    let world = World::new();
    world.publish(ORDERS, "one").await;
    world.replicate_all(Options::new()).await;
    world.manager.drained().await.unwrap();
    world.admin.pause(ORDERS, "east").await.unwrap();
    world.publish(ORDERS, "two").await;
    let restart = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        world.replicate_all(Options::new().window_entries(5)).await;
        world.admin.resume(ORDERS, "east").await.unwrap();
    };
    tokio::join!(world.manager.drained(), restart).0.unwrap();
    assert_eq!(world.east.has(ORDERS).await, ["one", "two"]);
}

#[tokio::test(start_paused = true)]
async fn panic_in_the_retention_filter_does_not_end_the_enforcement() {
    let world = World::new();
    world.publish(ORDERS, "one").await;
    let enforce = world.west().enforce_retention(|_| panic!("a bug"));
    assert!(tokio::time::timeout(Duration::from_secs(200), enforce).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn invalid_rules_are_named_and_change_nothing() {
    let world = World::new();
    world.publish(ORDERS, "one").await;
    world.replicate_all(Options::new()).await;
    let replication = world.replication(ORDERS);
    let valid = || world.remotes().rule(Rule::new("*").to("north"));
    let to_east = |options| valid().rule(Rule::new("*").to("east").options(options));
    for (rules, message) in [
        (valid().rule(Rule::new("a*").to("south")), "rule 2 (a*): there is no remote south"),
        (valid().rule(Rule::new("*")), "rule 2 (*): it names no remote"),
        (valid().rule(Rule::new("").to("east")), "rule 2 (): invalid topic pattern"),
        (valid().rule(Rule::new("*").to("west")), "rule 2 (*): the source and the remote are both"),
        (
            valid().remote(Far::new("west").remote),
            "remote west: the source and the remote are both",
        ),
        (valid().remote(Far::new("east").remote), "remote east: it is defined twice"),
        (to_east(Options::new().window_bytes(0)), "rule 2 (*): window_bytes is 0"),
        (to_east(Options::new().until_drained()), "use Manager::start"),
    ] {
        let error = world.manager.apply(rules).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidInput);
        assert!(error.to_string().contains(message), "{error}");
    }
    assert_eq!(counts(&world.manager.refresh().await), [0, 0, 0, 1]);
    assert!(!replication.has_finished() && world.running() == ["orders>east"]);
}

#[tokio::test(start_paused = true)]
async fn new_rules_restart_only_what_has_changed_and_keep_all_cursors() {
    let mut world = World::new();
    world.publish(ORDERS, "one").await;
    world.publish(PAYMENTS, "one").await;
    world.replicate_all(Options::new()).await;
    let (orders, payments) = (world.replication(ORDERS), world.replication(PAYMENTS));
    payments.drained().await.unwrap();
    let quarantine = Options::new().poison(Poison::Quarantine { after: 1 });
    let rules = world
        .remotes()
        .rule(Rule::new(PAYMENTS).to("east").to("north").options(quarantine))
        .rule(Rule::new("*").to("east").options(Options::new().rate(Rate::UNLIMITED.messages(9))));
    assert_eq!(counts(&world.manager.apply(rules).await.unwrap()), [1, 0, 1, 1]);
    assert!(!orders.has_finished() && payments.has_finished());

    assert_eq!(counts(&world.manager.apply(world.remotes()).await.unwrap()), [0, 3, 0, 0]);
    world.publish(ORDERS, "two").await;
    sleep(HOUR).await;
    assert_eq!((world.running().len(), world.east.has(ORDERS).await.len()), (0, 1));
    world.replicate_all(Options::new().start(Start::Latest)).await;
    world.east.receives(ORDERS, &["one", "two"]).await;

    // The remote has a new address.
    world.east.remote = Remote::region(world.east.region.clone());
    let rules = world.remotes().rule(Rule::new("*").to("east"));
    assert_eq!(counts(&world.manager.apply(rules).await.unwrap()), [0, 0, 2, 0]);
    world.manager.shutdown().await;
    world.publish("persistent://shop/eu/late", "one").await;
    sleep(HOUR).await;
    assert_eq!(world.running(), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn rates_of_a_topic_and_of_a_remote_change_without_a_restart() {
    let slow = Rate::UNLIMITED.messages(2);
    for (of_topic, of_remote, allowed) in
        [(slow, Rate::UNLIMITED, 30..50), (Rate::UNLIMITED, slow, 15..26)]
    {
        let world = World::new();
        for _ in 0..200 {
            world.publish(ORDERS, "order").await;
            world.publish(PAYMENTS, "payment").await;
        }
        let rules = |of_topic, of_remote| {
            let rule = Rule::new("*").to("east").options(Options::new().rate(of_topic));
            Rules::new().remote(world.east.remote.clone().rate(of_remote)).rule(rule)
        };
        let published =
            || world.manager.snapshot().iter().map(|it| it.counters.published).sum::<u64>();
        world.manager.apply(rules(of_topic, of_remote)).await.unwrap();
        sleep(Duration::from_secs(10)).await;
        assert!(allowed.contains(&published()), "{} messages", published());
        let applied = world.manager.apply(rules(Rate::UNLIMITED, Rate::UNLIMITED)).await.unwrap();
        sleep(Duration::from_secs(2)).await;
        assert_eq!((counts(&applied), published()), ([0, 0, 0, 2], 400));
    }
}

#[tokio::test(start_paused = true)]
async fn latest_skips_the_old_entries_and_none_of_a_new_topic() {
    let world = World::new();
    world.publish(ORDERS, "old").await;
    let latest = Options::new().start(Start::Latest);
    world.replicate_all(latest).await;
    let waiting = world.manager.start(PAYMENTS, &world.north.remote, latest).unwrap();
    until(async || waiting.progress().failed.is_some()).await;
    world.replication(ORDERS).drained().await.unwrap();
    for topic in [ORDERS, PAYMENTS] {
        world.publish(topic, "new").await;
        world.east.receives(topic, &["new"]).await;
    }
    world.north.receives(PAYMENTS, &["new"]).await;
}

#[tokio::test(start_paused = true)]
async fn deleted_topic_leaves_and_is_not_created_again() {
    for (through_admin, state) in
        [(true, State::Replicating), (false, State::Replicating), (false, State::Idle)]
    {
        let (world, west) = (World::new(), |world: &World| world.west().clone());
        world.replicate_all(Options::new()).await;
        let topic = west(&world).topic(ORDERS).await.unwrap();
        world.reaches(ORDERS, state).await;
        match through_admin {
            true => drop(world.admin.delete(ORDERS, Mode::Force).await.unwrap()),
            false => west(&world).delete_topic(&topic).await.unwrap(),
        }
        sleep(HOUR).await;
        assert_eq!((world.running(), west(&world).topics().await.unwrap()), (vec![], vec![]));
        world.publish(ORDERS, "again").await;
        world.east.receives(ORDERS, &["again"]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn topic_that_does_not_open_is_retried_with_backoff_and_delays_no_other() {
    let world = World::new();
    let (store, key) = (world.west().store(), "managed-ledgers/shop/eu/persistent/orders");
    let version = store.put(key, vec![0xff; 8].into(), Expected::Absent).await.unwrap();
    world.publish(PAYMENTS, "one").await;
    world.replicate_all(Options::new()).await;
    world.east.receives(PAYMENTS, &["one"]).await;
    sleep(Duration::from_secs(600)).await;
    let broken = world.reaches(ORDERS, State::Blocked).await;
    assert!(broken.reason == "not-opened" && broken.detail.is_some(), "{broken:?}");
    assert!(broken.needs_operator && !broken.backlog_known, "{broken:?}");
    assert!((40..60).contains(&broken.counters.restarts), "{broken:?}");
    store.delete(key, version).await.unwrap();
    world.publish(ORDERS, "one").await;
    world.east.receives(ORDERS, &["one"]).await;
}

#[tokio::test(start_paused = true)]
async fn rule_takes_over_when_another_replication_ends_and_restarts_a_stopped_one() {
    let world = World::new();
    world.publish(ORDERS, "one").await;
    let manual = world.manager.start(ORDERS, &world.east.remote, Options::new()).unwrap();
    let applied = world.manager.apply(world.remotes().rule(Rule::new("*").to("east"))).await;
    assert_eq!(applied.unwrap().errors[0].1.kind(), ErrorKind::Busy);
    manual.stop();
    manual.finished().await;
    world.reaches(ORDERS, State::Idle).await;
    world.replication(ORDERS).stop();
    world.publish(ORDERS, "two").await;
    world.east.receives(ORDERS, &["one", "two"]).await;
}

#[tokio::test(start_paused = true)]
async fn topic_filter_applies_at_once() {
    let world = World::new();
    world.manager.set_topic_filter(|topic| topic == ORDERS);
    world.publish(ORDERS, "one").await;
    world.publish(PAYMENTS, "one").await;
    world.replicate_all(Options::new()).await;
    assert_eq!(world.running(), ["orders>east"]);
    world.manager.set_topic_filter(|topic| topic == PAYMENTS);
    until(async || world.running() == ["payments>east"]).await;
}

#[tokio::test(start_paused = true)]
async fn panic_in_the_topic_filter_affects_only_that_lookup() {
    let world = World::new();
    world.publish(ORDERS, "one").await;
    world.replicate_all(Options::new()).await;
    world.manager.set_topic_filter(|topic| topic != ORDERS || panic!("a bug"));
    let errors = world.manager.refresh().await.errors;
    assert!(
        matches!(&errors[..], [(topic, it)] if topic == ORDERS && it.to_string().contains("filter panicked"))
    );
    for topic in [ORDERS, PAYMENTS] {
        world.publish(topic, "two").await;
    }
    world.east.receives(ORDERS, &["one", "two"]).await;
    world.east.receives(PAYMENTS, &["two"]).await;
}

#[tokio::test(start_paused = true)]
async fn short_patterns_match_full_and_literal_names() {
    let (world, default) = (World::new(), "persistent://public/default/audit");
    for topic in [ORDERS, PAYMENTS, default, "audit", "other"] {
        world.publish(topic, "one").await;
    }
    let shop = Rule::new("shop/eu/*").except("shop/eu/payments").to("east");
    let rules = world.remotes().rule(shop).rule(Rule::new("audit").to("east"));
    world.manager.apply(rules).await.unwrap();
    assert_eq!(world.running(), ["audit>east", &format!("{default}>east"), "orders>east"]);
    assert_eq!(world.manager.unmatched(), [""; 0]);
}

enum Answer {
    Remotes(&'static [&'static str]),
    Error,
    Hang,
    Panic,
}

struct Scripted(Mutex<Arc<Answer>>);

#[async_trait]
impl Policy for Scripted {
    async fn routes(&self, topic: &str) -> Result<Vec<Route>, Error> {
        let answer = self.0.lock().expect("no panic under the lock").clone();
        let remotes = match *answer {
            _ if topic == PAYMENTS => &["east"],
            Answer::Remotes(remotes) => remotes,
            Answer::Error => return Err(Error::other("the policy store is down")),
            Answer::Hang => std::future::pending().await,
            Answer::Panic => panic!("a bug in the policy"),
        };
        Ok(remotes.iter().map(|remote| Route::new(remote, Options::new())).collect())
    }
}

#[tokio::test(start_paused = true)]
async fn failed_policy_lookup_is_not_an_empty_policy() {
    let world = World::new();
    let policy = Arc::new(Scripted(Mutex::new(Arc::new(Answer::Remotes(&["east"])))));
    let answer = |answer| *policy.0.lock().unwrap() = Arc::new(answer);
    world.publish(ORDERS, "one").await;
    world.manager.apply(world.remotes().policy(policy.clone())).await.unwrap();
    let orders = world.replication(ORDERS);
    for (failure, message) in [
        (Answer::Error, "the policy store is down"),
        (Answer::Panic, "panicked"),
        (Answer::Remotes(&["north", "south"]), "there is no remote south"),
        (Answer::Remotes(&["west"]), "both named west"),
        (Answer::Hang, "no response"),
    ] {
        answer(failure);
        let applied = world.manager.refresh().await;
        assert!(applied.errors[0].1.to_string().contains(message), "{applied:?}");
        assert!(!orders.has_finished() && world.running() == ["orders>east"], "{message}");
    }
    sleep(HOUR).await;
    let created = Instant::now();
    world.publish(PAYMENTS, "one").await;
    world.east.receives(PAYMENTS, &["one"]).await;
    assert!(created.elapsed() < Duration::from_secs(1), "a hanging lookup delays no other topic");
    answer(Answer::Remotes(&["north"]));
    until(async || world.running() == ["orders>north", "payments>east"]).await;
    answer(Answer::Remotes(&[]));
    assert_eq!(counts(&world.manager.refresh().await), [0, 1, 0, 1]);
}

#[tokio::test(start_paused = true)]
async fn dropping_the_manager_ends_its_rules_and_frees_the_region() {
    let world = World::new();
    world.publish(ORDERS, "one").await;
    world.replicate_all(Options::new()).await;
    world.reaches(ORDERS, State::Idle).await;
    let (replication, west) = (world.replication(ORDERS), Arc::downgrade(world.west()));
    drop(world);
    assert_eq!(replication.finished().await.failed, None);
    until(async || west.strong_count() == 0).await;
}
