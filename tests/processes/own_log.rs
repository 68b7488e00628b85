//! `kill -9` on the brokers of `examples/own_log`, which run as children of this test binary.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use georepl::replicator::conformance::{LogsFixture, check_logs};
use georepl::replicator::source::{AppendLog, Logs};
use georepl::{Manager, Message, async_trait};
use georepl_tests::seed;
use parking_lot::Mutex;

use self::example::launcher::{self, Process};
use self::example::store::Store;
use self::example::{node, replication};

#[expect(dead_code, reason = "the tests do not call `main`")]
#[path = "../../examples/own_log/main.rs"]
mod example;

const NAME: &str = "own_log::killed_brokers_lose_and_repeat_nothing";
const TOPICS: u64 = 5;
const KILLS: usize = 12;

fn command() -> Command {
    let mut command = Command::new(std::env::current_exe().expect("the test binary has a path"));
    command.args([NAME, "--exact", "--nocapture"]);
    command
}

/// The most messages that a topic has of either broker.
fn published(directory: &Path) -> u64 {
    let stores = launcher::NAMES.map(|name| Store::open(&directory.join(name)).expect("it opens"));
    let topics =
        stores.iter().flat_map(|store| store.names().into_iter().map(|name| store.get(&name)));
    let own = topics.map(|topic| node::numbers(&topic.expect("it is listed"), None));
    own.map(|numbers| numbers.expect("it is readable").len() as u64).max().unwrap_or(0)
}

#[test]
fn killed_brokers_lose_and_repeat_nothing() {
    if let Some(settings) = node::Settings::from_environment() {
        return node::run(settings).unwrap();
    }
    let (directory, mut rng) = (tempfile::tempdir().unwrap(), fastrand::Rng::with_seed(seed()));
    let directory = directory.path();
    // The topics exist from now on, so each broker replicates as soon as it starts.
    launcher::run(directory, TOPICS, 10, &command).unwrap();
    let settings = launcher::settings(directory, TOPICS, u64::MAX);
    let mut brokers = [0, 1].map(|index| Process::start(&settings[index], command()).unwrap());
    let mut confirmed = 0;
    for _ in 0..KILLS {
        for index in [0, 1] {
            let address = brokers[1 - index].address.clone();
            brokers[index].tell(&address).unwrap();
        }
        let victim = rng.usize(..2);
        // Each kill interrupts a replication that has sent something.
        let (mut rounds_left, start) = (rng.usize(1..12), Instant::now());
        while rounds_left > 0 {
            let line = brokers[victim].wait_for(" has published ").unwrap();
            confirmed = confirmed.max(line.split(' ').next().unwrap().parse().unwrap());
            rounds_left -= usize::from(!line.ends_with(": 0"));
            assert!(start.elapsed() < Duration::from_secs(120), "nothing is replicated");
        }
        brokers[victim].child.kill().unwrap();
        assert_eq!(brokers[victim].child.wait().unwrap().code(), None, "it ran until the signal");
        brokers[victim] = Process::start(&settings[victim], command()).unwrap();
    }
    for broker in &mut brokers {
        broker.child.kill().and_then(|()| broker.child.wait()).unwrap();
    }

    let messages = published(directory);
    assert!(messages >= confirmed, "a confirmed message is lost");
    launcher::run(directory, TOPICS, messages, &command).unwrap();
    assert_eq!(launcher::count(directory).unwrap(), TOPICS * messages);
}

#[test]
fn brokers_continue_from_the_checkpoints_of_the_last_release() {
    let directory = tempfile::tempdir().unwrap();
    georepl_tests::released::unpack("0.1.5/own-log.tar.gz", directory.path());
    assert_eq!(launcher::count(directory.path()).unwrap(), 2 * 10);
    launcher::run(directory.path(), 2, 15, &command).unwrap();
    assert_eq!(launcher::count(directory.path()).unwrap(), 2 * 15);
}

struct Fixture {
    directory: PathBuf,
    store: Mutex<Option<Arc<Store>>>,
}

#[async_trait]
impl LogsFixture for Fixture {
    async fn lead(&self, _: usize) -> Arc<dyn Logs> {
        let store = Arc::new(Store::open(&self.directory).expect("the store opens"));
        self.store.lock().insert(store).clone()
    }

    async fn delete(&self, topic: &str) {
        let store = self.store.lock().clone().expect("a node leads");
        let manager = Manager::for_logs("west", store.clone());
        replication::delete(&manager, &store, topic).await.expect("the topic is deleted");
    }

    fn unstorable(&self) -> Option<Message> {
        Some(Message::now(vec![0; 2 << 20]))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn example_passes_the_conformance_suite() {
    let directory = tempfile::tempdir().unwrap();
    check_logs(&Fixture { directory: directory.path().into(), store: Mutex::default() })
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn example_trims_only_what_replication_allows() {
    let directory = tempfile::tempdir().unwrap();
    let store = Arc::new(Store::open(directory.path()).unwrap());
    let (manager, topic) =
        (Manager::for_logs("west", store.clone()), store.get_or_create("a").unwrap());
    for _ in 0..10 {
        topic.append(vec![Message::now(vec![b'1'; 900_000])]).await.unwrap();
    }
    replication::trim(&manager, "a", &topic, 9).await.unwrap();
    assert_eq!(topic.first_offset(), 0, "no rules are applied yet");
    manager.apply(georepl::manager::Rules::new()).await.unwrap();
    replication::trim(&manager, "a", &topic, 9).await.unwrap();
    assert_eq!(Store::open(directory.path()).unwrap().get("a").unwrap().first_offset(), 8);
    assert_eq!(topic.append(vec![Message::now("next")]).await.unwrap(), 10);
}
