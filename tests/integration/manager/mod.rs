//! Rules, discovery, pauses and idle replications, used as an embedder would.
//!
//! The clock is paused, so a timeout fires only when nothing else can happen.

mod idle;
mod operators;
mod rules;
mod trimming;

use std::sync::Arc;
use std::time::Duration;

use georepl::manager::{Options, Remote, Replication, Rule, Rules, Snapshot, State};
use georepl::replicator::message::{Frame, MessageMetadata, compose};
use georepl::replicator::{EmbeddedRemote, EmbeddedTopics, FaultyRemote, RemoteFaults};
use georepl::{Admin, Manager, Region};
use tokio::time::{sleep, timeout};

const ORDERS: &str = "persistent://shop/eu/orders";
const PAYMENTS: &str = "persistent://shop/eu/payments";
const HOUR: Duration = Duration::from_secs(3_600);

/// A source region and two remotes.
struct World {
    admin: Admin,
    manager: Manager,
    east: Far,
    north: Far,
}

struct Far {
    region: Arc<Region>,
    remote: Remote,
    faults: RemoteFaults,
}

impl World {
    fn new() -> Self {
        Self::with(Region::builder().name("west").in_memory())
    }

    fn with(west: Region) -> Self {
        let manager = Manager::new(Arc::new(west));
        let (east, north) = (Far::new("east"), Far::new("north"));
        Self { admin: Admin::new(manager.clone()), manager, east, north }
    }

    fn west(&self) -> &Arc<Region> {
        self.manager.source_region().expect("the source is a region")
    }

    fn remotes(&self) -> Rules {
        Rules::new().remote(self.east.remote.clone()).remote(self.north.remote.clone())
    }

    /// Replicates all topics to east.
    async fn replicate_all(&self, options: Options) {
        let rules = self.remotes().rule(Rule::new("*").to("east").options(options));
        assert_eq!(self.manager.apply(rules).await.expect("valid rules").errors, []);
    }

    async fn publish(&self, topic: &str, payload: &str) {
        let topic = self.west().topic(topic).await.expect("the topic opens");
        let message = compose(&MessageMetadata::default(), payload.as_bytes());
        topic.publish(message).await.expect("it is stored");
    }

    fn replication(&self, topic: &str) -> Replication {
        self.manager.replication(topic, "east").expect("it is running")
    }

    /// Waits until the replication to east is in this state, without a replicator if it is idle.
    async fn reaches(&self, topic: &str, state: State) -> Snapshot {
        let has_state = |it: Replication| {
            it.snapshot().state == state && (state != State::Idle || it.why().is_none())
        };
        until(async || self.manager.replication(topic, "east").is_some_and(has_state)).await;
        self.replication(topic).snapshot()
    }

    /// The replications, as `orders>east`.
    fn running(&self) -> Vec<String> {
        let name = |it: &Snapshot| {
            format!("{}>{}", it.topic.replace("persistent://shop/eu/", ""), it.remote)
        };
        self.manager.snapshot().iter().map(name).collect()
    }
}

impl Far {
    fn new(name: &str) -> Self {
        let (region, faults) =
            (Arc::new(Region::builder().name(name).in_memory()), RemoteFaults::new());
        let producer = FaultyRemote::new(EmbeddedRemote::new(region.clone()), faults.clone());
        Self { region, remote: Remote::new(name, Arc::new(producer)), faults }
    }

    async fn has(&self, topic: &str) -> Vec<String> {
        let topic = self.region.inspect(topic).await.expect("the topic opens");
        let Some(topic) = topic.filter(|it| it.start() < it.end()) else { return Vec::new() };
        let entries = topic.read(topic.start(), topic.end(), u64::MAX).await.expect("readable");
        let payloads =
            entries.into_iter().map(|it| Frame::parse(it.payload).expect("a message").payload());
        payloads.map(|payload| String::from_utf8_lossy(&payload).into_owned()).collect()
    }

    async fn receives(&self, topic: &str, payloads: &[&str]) {
        until(async || self.has(topic).await.len() >= payloads.len()).await;
        assert_eq!(self.has(topic).await, payloads);
    }
}

async fn until(condition: impl AsyncFn() -> bool) {
    let wait = async {
        while !condition().await {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(Duration::from_secs(300), wait).await.expect("the condition becomes true");
}
