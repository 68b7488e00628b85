//! `Manager` and `Admin`, used as an embedder would.
//!
//! Most tests pause the clock, so a timeout fires only when nothing else can happen.

use std::sync::Arc;
use std::time::Duration;

use georepl::admin::{Mode, QuarantineState, ReplicationStatus};
use georepl::cursor::{Position, StartAt};
use georepl::manager::{Options, Remote, Replication};
use georepl::replicator::message::{MessageMetadata, compose};
use georepl::replicator::{EmbeddedRemote, EmbeddedTopics, FaultyRemote, Poison, RemoteFaults};
use georepl::{Admin, Error, ErrorKind, Manager, Region};
use tokio::time::{sleep, timeout};

const ORDERS: &str = "persistent://public/default/orders";
const HOUR: Duration = Duration::from_secs(3_600);

struct Pair {
    admin: Admin,
    east: Arc<Region>,
    remote: Remote,
    faults: RemoteFaults,
}

impl Pair {
    fn new() -> Self {
        Self::with(Region::builder().name("west").in_memory())
    }

    fn with(west: Region) -> Self {
        let east = Arc::new(Region::builder().name("east").in_memory());
        let faults = RemoteFaults::new();
        let producer = FaultyRemote::new(EmbeddedRemote::new(east.clone()), faults.clone());
        let remote = Remote::new("east", Arc::new(producer));
        Self { admin: Admin::new(Manager::new(Arc::new(west))), east, remote, faults }
    }

    fn west(&self) -> &Arc<Region> {
        self.admin.try_region().expect("the source is a region")
    }

    fn start(&self, options: Options) -> Replication {
        self.admin.manager().start(ORDERS, &self.remote, options).expect("it starts")
    }

    async fn publish(&self) -> Position {
        let topic = self.west().topic(ORDERS).await.expect("the topic opens");
        topic.publish(compose(&MessageMetadata::default(), b"order")).await.expect("it is stored")
    }

    /// Appends an entry that is not a valid message.
    async fn poison(&self) -> Position {
        let topic = self.west().topic(ORDERS).await.expect("the topic opens");
        topic.ledger().append("garbage".into()).await.expect("it is stored")
    }

    async fn copied(&self) -> u64 {
        self.east.topic(ORDERS).await.expect("the topic opens").ledger().end().get()
    }

    async fn why(&self) -> ReplicationStatus {
        self.admin.why(&[]).await.expect("a report").pop().unwrap_or_default()
    }
}

async fn until(condition: impl AsyncFn() -> bool) {
    let wait = async {
        while !condition().await {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(Duration::from_secs(300), wait).await.expect("the condition becomes true");
}

async fn drained(replication: &Replication) {
    timeout(Duration::from_secs(300), replication.drained())
        .await
        .expect("it drains")
        .expect("it runs");
}

fn kind<T>(result: Result<T, Error>) -> Option<ErrorKind> {
    result.err().map(|error| error.kind())
}

#[tokio::test(start_paused = true)]
async fn replication_outlives_its_caller_and_waits_for_its_topic() {
    let pair = Pair::new();
    let (manager, remote) = (pair.admin.manager().clone(), pair.remote.clone());
    let caller = async move { drop(manager.start(ORDERS, &remote, Options::new()).unwrap()) };
    tokio::spawn(caller).await.unwrap();
    let replication = pair.admin.manager().replication(ORDERS, "east").unwrap();
    until(async || replication.progress().failed.is_some_and(|it| it.contains("no topic"))).await;
    pair.publish().await;
    drained(&replication).await;
    assert_eq!((pair.copied().await, replication.progress().failed), (1, None));
    pair.admin.manager().shutdown().await;
    assert!(pair.admin.manager().replications().is_empty());
    assert_eq!(kind(replication.drained().await), Some(ErrorKind::Other));
}

#[tokio::test(start_paused = true)]
async fn dropping_the_last_manager_stops_its_replications_and_frees_the_region() {
    let pair = Pair::new();
    pair.publish().await;
    let (replication, west) = (pair.start(Options::new()), Arc::downgrade(pair.west()));
    drained(&replication).await;
    drop(pair);
    let last = timeout(HOUR, replication.finished()).await.unwrap();
    assert_eq!((last.published, last.failed, west.strong_count()), (1, None, 0));
}

#[tokio::test(start_paused = true)]
async fn invalid_and_conflicting_starts_are_refused() {
    let pair = Pair::new();
    pair.publish().await;
    let start = |topic, remote| kind(pair.admin.manager().start(topic, remote, Options::new()));
    let itself = Remote::region(pair.west().clone());
    let unnamed = Remote::new("", Arc::new(EmbeddedRemote::new(pair.east.clone())));
    for (topic, remote) in [(ORDERS, &itself), (ORDERS, &unnamed), ("two\nlines", &pair.remote)] {
        assert_eq!(start(topic, remote), Some(ErrorKind::InvalidInput), "{topic} {remote:?}");
    }
    let first = pair.start(Options::new().until_drained());
    assert_eq!(start(ORDERS, &pair.remote), Some(ErrorKind::Busy));
    assert_eq!(kind(pair.admin.delete(ORDERS, Mode::Force).await), Some(ErrorKind::Busy));
    assert_eq!(first.finished().await.published, 1);
    assert_eq!(start(ORDERS, &pair.remote), None, "a finished replication frees its slot");
}

#[tokio::test]
async fn fenced_topic_is_reopened_and_the_counters_continue() {
    let directory = tempfile::tempdir().unwrap();
    let pair = Pair::with(Region::open(directory.path().join("west")).await.unwrap());
    let ledger = pair.publish().await.ledger;
    let replication = pair.start(Options::new());
    drained(&replication).await;
    let west = pair.west();
    let (ledgers, progress) = (pair.admin.ledgers().unwrap(), Default::default());
    let recover = |mode| ledgers.recover(ledger, &west.ledgers().password, &[], &progress, mode);
    assert_eq!(kind(recover(Mode::Guarded).await), Some(ErrorKind::Unconfirmed));
    let fenced = west.topic(ORDERS).await.unwrap();
    assert_eq!(recover(Mode::Force).await, Ok(1));
    assert!(fenced.publish(compose(&MessageMetadata::default(), b"late")).await.is_err());
    pair.publish().await;
    drained(&replication).await;
    until(async || replication.progress().published == 2).await;
    assert_eq!(pair.copied().await, 2);
    pair.admin.manager().shutdown().await;
    west.close().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn idle_replication_does_not_wake_up() {
    let wakeups_in_an_hour = async || {
        let parks = || tokio::runtime::Handle::current().metrics().worker_park_count(0);
        sleep(HOUR).await;
        let before = parks();
        sleep(HOUR).await;
        parks() - before
    };
    let pair = Pair::new();
    pair.publish().await;
    let baseline = wakeups_in_an_hour().await;
    drained(&pair.start(Options::new())).await;
    let replicating = wakeups_in_an_hour().await;
    assert!(replicating <= baseline + 10, "{replicating} wake-ups, {baseline} without replication");
}

#[tokio::test(start_paused = true)]
async fn long_outage_is_recorded_while_it_lasts_and_cleared_afterwards() {
    let pair = Pair::new();
    pair.publish().await;
    let topic = pair.admin.inspect_topic(ORDERS).await.unwrap();
    let recorded = async || topic.properties().await.contains_key("georepl.stopped@east");
    pair.faults.fail_opens(u32::MAX);
    let replication = pair.start(Options::new());
    until(recorded).await;
    assert!(replication.progress().retrying);
    let why = pair.why().await;
    assert_eq!((why.reason.as_str(), why.backlog, why.stuck), ("connecting", Some(1), false));
    pair.faults.fail_opens(0);
    drained(&replication).await;
    until(async || !recorded().await).await;
}

#[tokio::test(start_paused = true)]
async fn skip_is_guarded_and_unblocks_a_running_or_a_finished_replication() {
    for (options, reason) in
        [(Options::new(), "unreadable"), (Options::new().stop_when_blocked(), "not-running")]
    {
        let pair = Pair::new();
        pair.poison().await;
        pair.publish().await;
        let replication = pair.start(options);
        let running = reason == "unreadable";
        if !running {
            assert!(replication.finished().await.failed.is_some());
        }
        until(async || pair.why().await.reason == reason).await;
        assert!(pair.why().await.stuck && !pair.admin.status(&[]).await.unwrap().healthy);
        let skip = |mode| pair.admin.skip(ORDERS, "east", 1, mode);
        let plan = skip(Mode::DryRun).await.unwrap();
        assert_eq!((plan.done, plan.skipped, plan.backlog), (false, 1, 1));
        assert_eq!(kind(skip(Mode::Guarded).await), Some(ErrorKind::Unconfirmed));
        assert_eq!(pair.why().await.backlog, Some(2), "neither has moved the cursor");
        assert!(skip(Mode::Force).await.unwrap().done);
        drained(&if running { replication } else { pair.start(options) }).await;
        assert_eq!(pair.copied().await, 1);
        assert!(pair.admin.status(&[]).await.unwrap().healthy);
    }
}

#[tokio::test(start_paused = true)]
async fn seek_resends_only_when_forced() {
    let pair = Pair::new();
    pair.publish().await;
    let seek = |remote, mode| pair.admin.seek(ORDERS, remote, StartAt::Earliest, mode);
    let replication = pair.start(Options::new());
    drained(&replication).await;
    assert_eq!(kind(seek("north", Mode::Force).await), Some(ErrorKind::NotFound));
    assert_eq!(kind(seek("east", Mode::Guarded).await), Some(ErrorKind::Unconfirmed));
    assert_eq!(seek("east", Mode::Force).await.unwrap().sent_again, 1);
    drained(&replication).await;
    assert_eq!(pair.copied().await, 2);
}

#[tokio::test(start_paused = true)]
async fn quarantined_entry_is_listed_and_discarded_only_when_forced() {
    let pair = Pair::new();
    let poison = pair.poison().await;
    drained(&pair.start(Options::new().poison(Poison::Quarantine { after: 1 }))).await;
    assert_eq!(pair.why().await.quarantine.map(|it| (it.entries, it.first)), Some((1, poison)));
    let discard = |mode| pair.admin.discard(ORDERS, "east", poison, mode);
    assert_eq!(discard(Mode::DryRun).await, Ok(()));
    assert_eq!(kind(discard(Mode::Guarded).await), Some(ErrorKind::Unconfirmed));
    let listed = pair.admin.quarantined(ORDERS, "east").await.unwrap();
    assert_eq!((listed[0].position, listed[0].state), (poison, QuarantineState::Quarantined));
    assert_eq!(discard(Mode::Force).await, Ok(()));
    assert_eq!(kind(discard(Mode::Force).await), Some(ErrorKind::NotFound));
}

#[tokio::test(start_paused = true)]
async fn topic_changes_only_when_forced() {
    let pair = Pair::new();
    let (admin, first) = (&pair.admin, pair.publish().await);
    let retention = |mode| admin.update_retention(ORDERS, |it| it.bytes = Some(7), mode);
    let stored = async || admin.inspect_topic(ORDERS).await.unwrap().retention().bytes;
    assert_eq!(retention(Mode::DryRun).await.unwrap().retention.bytes, Some(7));
    assert_eq!(stored().await, None);
    retention(Mode::Guarded).await.expect("it deletes nothing");
    assert_eq!(stored().await, Some(7));
    assert_eq!(admin.terminate(ORDERS, Mode::DryRun).await, Ok(Some(first)));
    assert_eq!(admin.delete(ORDERS, Mode::DryRun).await, Ok(Some(1)));
    assert_eq!(kind(admin.terminate(ORDERS, Mode::Guarded).await), Some(ErrorKind::Unconfirmed));
    assert_eq!(kind(admin.delete(ORDERS, Mode::Guarded).await), Some(ErrorKind::Unconfirmed));
    let second = pair.publish().await;
    assert_eq!(admin.terminate(ORDERS, Mode::Force).await, Ok(Some(second)));
    assert_eq!(admin.delete(ORDERS, Mode::Force).await, Ok(Some(2)));
    assert_eq!(kind(admin.delete(ORDERS, Mode::Force).await), Some(ErrorKind::NotFound));
}

#[tokio::test(start_paused = true)]
async fn guarded_move_skips_nothing_that_is_published_meanwhile() {
    let pair = Pair::new();
    pair.publish().await;
    let replication = pair.start(Options::new());
    let mut published = 1;
    for (delay, kind) in (0..8).flat_map(|delay| (0..3).map(move |kind| (delay, kind))) {
        drained(&replication).await;
        let guarded = async {
            for _ in 0..delay {
                tokio::task::yield_now().await;
            }
            match kind {
                0 => pair.admin.clear_backlog(ORDERS, "east", Mode::Guarded).await,
                1 => pair.admin.skip(ORDERS, "east", 5, Mode::Guarded).await,
                _ => pair.admin.seek(ORDERS, "east", StartAt::Latest, Mode::Guarded).await,
            }
        };
        let (_, moved) = tokio::join!(pair.publish(), guarded);
        assert_eq!(moved.map_or(0, |moved| moved.skipped), 0);
        published += 1;
        drained(&replication).await;
        assert!(pair.copied().await >= published, "move {kind} after {delay} yields");
        published = pair.copied().await;
    }
}

#[tokio::test(start_paused = true)]
async fn drained_fails_when_the_remote_has_lost_what_it_confirmed() {
    let pair = Pair::new();
    pair.publish().await;
    pair.start(Options::new().until_drained()).finished().await;
    let empty = Remote::region(Arc::new(Region::builder().name("east").in_memory()));
    let replication = pair.admin.manager().start(ORDERS, &empty, Options::new()).unwrap();
    assert!(timeout(HOUR, replication.drained()).await.unwrap().is_err());
}
