//! Two clusters of two nodes each, which replicate all topics both ways over a network with a delay.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use georepl::Manager;
use georepl::manager::{Options, Remote, Rule, Rules};
use georepl::replicator::{
    LogRemote, OpenError, OpenedSession, Opening, Outgoing, Prepared, RemoteProducer,
    RemoteSession, SessionEvents,
};
use georepl_tests::log_cluster::{LogCluster, Node};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::sleep;

pub(super) const NAMES: [&str; 2] = ["west", "east"];
const DELAY: Duration = Duration::from_millis(3);

pub(super) struct World {
    pub(super) clusters: [LogCluster; 2],
    /// By cluster and node.
    managers: [[Option<Manager>; 2]; 2],
    listeners: [Listeners; 2],
    options: Options,
}

/// The running nodes of one cluster, as the other one reaches them.
type Listeners = Arc<Mutex<[Option<Listener>; 2]>>;

struct Listener {
    remote: Arc<LogRemote>,
    sessions: Vec<SessionEvents>,
}

/// Tries each node in turn, as a `PeerRemote` with two hosts does.
struct Network {
    sender: Node,
    listeners: Listeners,
}

struct Connection(mpsc::UnboundedSender<Vec<Outgoing<Prepared>>>);

impl World {
    pub(super) async fn new(options: Options) -> Self {
        let (clusters, managers, listeners) = Default::default();
        let mut world = Self { clusters, managers, listeners, options };
        world.start_all().await;
        world
    }

    pub(super) async fn start_all(&mut self) {
        for (side, node) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
            self.start(side, node).await;
        }
    }

    /// Does nothing if the node runs.
    pub(super) async fn start(&mut self, side: usize, node: usize) {
        if self.managers[side][node].is_some() {
            return;
        }
        let (logs, other) = (self.clusters[side].node(node), NAMES[1 - side]);
        let manager = Manager::for_logs(NAMES[side], Arc::new(logs.clone()));
        let listener = Listener { remote: manager.log_remote().unwrap(), sessions: Vec::new() };
        self.listeners[side].lock()[node] = Some(listener);
        let network = Network { sender: logs, listeners: self.listeners[1 - side].clone() };
        let rules = Rules::new().remote(Remote::new(other, Arc::new(network)));
        manager.apply(rules.rule(Rule::new("*").to(other).options(self.options))).await.unwrap();
        self.managers[side][node] = Some(manager);
    }

    /// The node's tasks go on for a moment, but reach neither its storage nor the network.
    pub(super) fn kill(&mut self, side: usize, node: usize) {
        self.clusters[side].kill(node);
        self.managers[side][node] = None;
        let listener = self.listeners[side].lock()[node].take();
        listener.iter().flat_map(|killed| &killed.sessions).for_each(|events| events.lost("reset"));
    }

    pub(super) fn manager(&self, side: usize, node: usize) -> Option<Manager> {
        self.managers[side][node].clone()
    }

    /// The manager of the topic's leader, unless that is down.
    pub(super) fn leader(&self, side: usize, topic: &str) -> Option<Manager> {
        let node = self.clusters[side].state().leader(topic)?;
        self.manager(side, node)
    }
}

#[async_trait]
impl RemoteProducer for Network {
    async fn open(
        &self,
        opening: Opening,
        events: SessionEvents,
    ) -> Result<OpenedSession, OpenError> {
        let mut last = OpenError::Unreachable("no node runs".into());
        for node in 0..2 {
            sleep(DELAY).await;
            let connect = |listener: &mut Listener| {
                listener.sessions.push(events.clone());
                listener.remote.clone()
            };
            let remote = self.listeners.lock()[node].as_mut().map(connect);
            let Some(remote) = remote.filter(|_| self.sender.is_alive()) else { continue };
            match remote.open(opening.clone(), events.clone()).await {
                Ok(OpenedSession { watermark, session }) => {
                    let session = Box::new(Connection::new(self.sender.clone(), session));
                    return Ok(OpenedSession { watermark, session });
                }
                Err(error @ OpenError::Unreachable(_)) => last = error,
                Err(error) => return Err(error),
            }
        }
        Err(last)
    }
}

impl Connection {
    /// A batch that has left its sender arrives even if the sender is killed.
    fn new(sender: Node, mut session: Box<dyn RemoteSession>) -> Self {
        let (batches, mut received) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            while let Some(batch) = received.recv().await.filter(|_| sender.is_alive()) {
                sleep(DELAY).await;
                session.submit(batch);
            }
        });
        Self(batches)
    }
}

impl RemoteSession for Connection {
    fn submit(&mut self, batch: Vec<Outgoing<Prepared>>) {
        // The sender may have been killed.
        let _ = self.0.send(batch);
    }
}
