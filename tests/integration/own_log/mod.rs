//! A broker's own logs as a source and as a remote.

mod admin;
mod history;
mod listener;
mod receiving;
mod world;
mod writer;

use std::ops::Range;
use std::time::Duration;

use georepl::manager::{Options, Remote, Rule, Rules};
use georepl::{Manager, Message};
use georepl_tests::log_cluster::LogCluster;
use tokio::time::{sleep, timeout};

const TOPIC: &str = "orders";

/// Node 0 of a cluster.
struct Broker {
    cluster: LogCluster,
    manager: Manager,
}

impl Broker {
    fn new(name: &str) -> Self {
        Self::on(name, &LogCluster::default())
    }

    fn on(name: &str, cluster: &LogCluster) -> Self {
        let manager = Manager::for_logs(name, std::sync::Arc::new(cluster.node(0)));
        Self { cluster: cluster.clone(), manager }
    }

    fn as_remote(&self) -> Remote {
        Remote::new(&**self.manager.name(), self.manager.log_remote().unwrap())
    }

    async fn send_to(&self, remote: Remote, options: Options) {
        let rule = Rule::new("*").to(remote.name()).options(options);
        self.manager.apply(Rules::new().remote(remote).rule(rule)).await.unwrap();
    }

    fn publish(&self, range: Range<u64>) {
        self.cluster
            .publish(TOPIC, numbers(range).into_iter().map(|number| Message::new(number, 1)));
    }

    async fn drain(&self) {
        let drained = timeout(Duration::from_secs(120), self.manager.drained()).await;
        drained.unwrap_or_else(|_| panic!("{:#?}", self.manager.snapshot())).unwrap();
    }

    /// Waits until the first replication has this reason.
    async fn wait_for(&self, reason: &str) {
        let has_reason =
            || self.manager.snapshot().first().is_some_and(|first| first.reason == reason);
        assert!(eventually(has_reason).await, "{reason}: {:#?}", self.manager.snapshot());
    }

    fn copies(&self) -> Vec<String> {
        self.cluster.payloads(TOPIC, Some("west"))
    }

    /// Deletes the topic, or restores it, as the manual says.
    async fn replace(&self, backup: Option<georepl_tests::log_cluster::Content>) {
        self.cluster.state().leaders.insert(TOPIC.into(), None);
        self.manager.release_topic(TOPIC).await.unwrap();
        self.cluster.replace(TOPIC, backup);
        self.cluster.state().leaders.clear();
    }
}

/// West has replicated the numbers up to `count` to east.
async fn replicated(count: u64, options: Options) -> (Broker, Broker) {
    let (west, east) = (Broker::new("west"), Broker::new("east"));
    west.publish(0..count);
    west.send_to(east.as_remote(), options).await;
    west.drain().await;
    (west, east)
}

fn numbers(range: Range<u64>) -> Vec<String> {
    range.map(|number| number.to_string()).collect()
}

/// Whether the condition holds within a minute.
async fn eventually(condition: impl Fn() -> bool) -> bool {
    let holds = async {
        while !condition() {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(Duration::from_secs(60), holds).await.is_ok()
}
