//! A topic without retention keeps its messages until the manager has decided about it.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use georepl::admin::Mode;
use georepl::cursor::{ManagedLedger, ManagedLedgerConfig, Retention};
use georepl::manager::{Policy, Route};
use georepl::{Error, ErrorKind, RegionBuilder};

use super::*;

const MESSAGES: usize = 35;

/// Replicates `orders` to east, after a lookup of 50 ms.
#[derive(Default)]
struct SlowPolicy {
    fails: AtomicBool,
}

#[async_trait]
impl Policy for SlowPolicy {
    async fn routes(&self, topic: &str) -> Result<Vec<Route>, Error> {
        sleep(Duration::from_millis(50)).await;
        if self.fails.load(Ordering::Relaxed) {
            return Err(Error::new(ErrorKind::Unreachable, "the policy store is down"));
        }
        Ok(Vec::from_iter((topic == ORDERS).then(|| Route::new("east", Options::new()))))
    }
}

fn builder() -> RegionBuilder {
    let (retention, ledger_entries_max) = (Retention::NONE, 10);
    let ledgers = ManagedLedgerConfig { retention, ledger_entries_max, ..Default::default() };
    Region::builder().name("west").ledgers(ledgers)
}

async fn open(directory: &Path) -> World {
    let deadline = tokio::time::Instant::now() + Duration::from_secs(300);
    loop {
        // The files are in use until the last task of the closed region has ended.
        match builder().open(directory.join("west")).await {
            Ok(region) => return World::with(region),
            Err(error) => assert!(tokio::time::Instant::now() < deadline, "{error}"),
        }
        sleep(Duration::from_millis(10)).await;
    }
}

impl World {
    async fn close(self) {
        self.manager.shutdown().await;
        self.west().close().await.expect("it closes");
    }

    /// Fills several ledgers, and asks for a trim.
    async fn fill(&self, topic: &str) -> ManagedLedger {
        let topic = self.west().topic(topic).await.expect("the topic opens");
        let message = |n| compose(&MessageMetadata::default(), format!("{n}").as_bytes());
        topic.publish_batch((0..MESSAGES).map(message).collect()).await.expect("they are stored");
        topic.ledger().trim().await.expect("the store works");
        topic.ledger().clone()
    }

    async fn receives_all(&self, topic: &str) {
        let expected: Vec<_> = (0..MESSAGES).map(|n| n.to_string()).collect();
        self.east.receives(topic, &Vec::from_iter(expected.iter().map(String::as_str))).await;
    }

    fn rules(&self, policy: Option<Arc<SlowPolicy>>) -> Rules {
        match policy {
            Some(policy) => self.remotes().policy(policy),
            None => self.remotes().rule(Rule::new(ORDERS).to("east")),
        }
    }
}

async fn is_trimmed(topic: &ManagedLedger) {
    until(async || topic.end().since(topic.start()) <= 10).await;
}

#[tokio::test(start_paused = true)]
async fn new_topic_is_replicated_whole_and_trimmed_afterwards() {
    for policy in [Some(Arc::default()), None] {
        let world = World::with(builder().in_memory());
        world.manager.apply(world.rules(policy)).await.unwrap();
        let (orders, payments) = (world.fill(ORDERS).await, world.fill(PAYMENTS).await);
        world.receives_all(ORDERS).await;
        is_trimmed(&orders).await;
        is_trimmed(&payments).await;
    }
}

#[tokio::test(start_paused = true)]
async fn failed_lookup_holds_the_topic_until_the_policy_answers() {
    let (world, policy) = (World::with(builder().in_memory()), Arc::<SlowPolicy>::default());
    world.west().topic(PAYMENTS).await.unwrap();
    world.manager.apply(world.rules(Some(policy.clone()))).await.unwrap();
    policy.fails.store(true, Ordering::Relaxed);
    assert_eq!(world.manager.refresh().await.errors.len(), 1);
    let topics = [world.fill(ORDERS).await, world.fill(PAYMENTS).await];
    sleep(HOUR).await;
    assert_eq!(topics.each_ref().map(|it| it.start().get()), [0, 0]);

    policy.fails.store(false, Ordering::Relaxed);
    world.receives_all(ORDERS).await;
    is_trimmed(&topics[1]).await;
}

#[tokio::test(start_paused = true)]
async fn replication_that_waits_for_its_topic_gets_every_message() {
    let world = World::with(builder().in_memory());
    let waiting = [ORDERS, PAYMENTS]
        .map(|topic| world.manager.start(topic, &world.east.remote, Options::new()).unwrap());
    waiting[1].stop();
    waiting[1].finished().await;
    world.fill(ORDERS).await;
    world.receives_all(ORDERS).await;
    is_trimmed(&world.fill(PAYMENTS).await).await;
}

#[tokio::test(start_paused = true)]
async fn topic_that_another_process_should_replicate_is_held() {
    for policy in [Some(Arc::default()), None] {
        let world = World::with(builder().in_memory());
        world.manager.set_topic_filter(|_| false);
        world.manager.apply(world.rules(policy)).await.unwrap();
        let orders = world.fill(ORDERS).await;
        sleep(HOUR).await;
        world.west().release(ORDERS).await.unwrap();
        assert_eq!(orders.start().get(), 0);
        world.manager.set_topic_filter(|_| true);
        world.receives_all(ORDERS).await;
    }
}

#[tokio::test(start_paused = true)]
async fn watch_holds_a_new_topic_until_its_caller_returns() {
    let world = World::with(builder().in_memory());
    let mut watch = world.manager.watch_topics();
    assert_eq!(watch.changed().await.unwrap(), []);
    let payments = world.fill(PAYMENTS).await;
    world.fill(ORDERS).await;
    assert_eq!(watch.changed().await.unwrap(), [PAYMENTS.into()]);
    assert_eq!(payments.trim().await.unwrap(), 0);
    assert_eq!(watch.changed().await.unwrap(), [ORDERS.into()]);
    is_trimmed(&payments).await;
    world.manager.start(ORDERS, &world.east.remote, Options::new()).unwrap();
    drop(watch);
    world.receives_all(ORDERS).await;
}

#[tokio::test]
async fn stored_rules_hold_a_topic_that_is_created_before_the_manager_starts_again() {
    for policy in [Some(Arc::default()), None] {
        let directory = tempfile::tempdir().unwrap();
        let world = open(directory.path()).await;
        world.manager.apply(world.rules(policy.clone())).await.unwrap();
        world.close().await;

        let world = open(directory.path()).await;
        world.fill(ORDERS).await;
        world.close().await;

        let world = open(directory.path()).await;
        assert_eq!(world.admin.trim(ORDERS).await.unwrap(), 0);
        world.manager.apply(world.rules(policy)).await.unwrap();
        world.receives_all(ORDERS).await;
        world.close().await;
    }
}

#[tokio::test]
async fn held_topic_is_reported_and_removing_the_remote_releases_it() {
    let directory = tempfile::tempdir().unwrap();
    let world = open(directory.path()).await;
    world.replicate_all(Options::new()).await;
    world.close().await;

    let world = open(directory.path()).await;
    let (orders, payments) = (world.fill(ORDERS).await, world.fill(PAYMENTS).await);
    let why = world.admin.why(&[]).await.unwrap();
    let backlogs: Vec<_> = why.iter().map(|it| (it.stuck, it.backlog)).collect();
    assert_eq!(backlogs, [(true, Some(MESSAGES as u64)); 2]);
    assert!(why[0].why.contains(&format!("remote remove east {ORDERS}")), "{why:?}");
    world.admin.remove_remote("east", &[ORDERS.to_owned()], Mode::Force).await.unwrap();
    is_trimmed(&orders).await;
    assert_eq!(payments.trim().await.unwrap(), 0);
    world.admin.remove_remote("east", &[], Mode::Force).await.unwrap();
    is_trimmed(&payments).await;
    assert!(world.admin.why(&[]).await.unwrap().is_empty());
    world.close().await;
}

#[tokio::test(start_paused = true)]
async fn receiver_without_writable_bookies_is_trimmed_and_stores_nothing_twice() {
    use georepl::storage::{BookieRegistry, RegisteredBookie, bookie_rules};

    let (world, east) = (World::new(), Arc::new(builder().name("east").in_memory()));
    let registry = &east.memory().unwrap().registry;
    let set_mode = |mode| {
        let bookies = registry.bookies().borrow().clone();
        bookies.iter().for_each(|it| registry.register(RegisteredBookie { mode, ..it.clone() }));
    };
    let received = east.topic(ORDERS).await.unwrap();
    let ledger = received.ledger();
    set_mode(bookie_rules::Mode::ReadOnly);
    world.fill(ORDERS).await;
    let replication =
        world.manager.start(ORDERS, &Remote::region(east.clone()), Options::new()).unwrap();
    let admin = Admin::new(Manager::new(east.clone()));
    until(async || {
        admin.trim(ORDERS).await.unwrap();
        ledger.end().get() > 0 && ledger.start() == ledger.end()
    })
    .await;
    set_mode(bookie_rules::Mode::Writable);
    replication.drained().await.unwrap();
    assert_eq!(ledger.end().get(), MESSAGES as u64);
}

#[tokio::test(start_paused = true)]
async fn removal_keeps_the_hold_of_a_topic_that_it_does_not_change() {
    let world = World::with(builder().in_memory());
    world.publish(ORDERS, "one").await;
    let once = Options::new().until_drained();
    world.manager.start(ORDERS, &world.east.remote, once).unwrap().finished().await;
    let wait = (&["*".to_owned()][..], "east", None);
    world.west().hold_except(wait, &[], HOUR).await.unwrap();
    let payments = world.fill(PAYMENTS).await;
    let named = [ORDERS, PAYMENTS].map(String::from);
    let removed = world.admin.remove_remote("east", &named, Mode::Force).await.unwrap();
    assert_eq!(removed.changed, [ORDERS]);
    payments.trim().await.unwrap();
    assert_eq!(payments.start().get(), 0);
}
