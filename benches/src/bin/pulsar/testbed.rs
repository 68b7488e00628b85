//! Two Pulsar clusters, between which georepl and Pulsar's replicator take turns.

use std::fmt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use georepl_benches::binary::Process;
use georepl_benches::{Failed, count, cpu_of};
use georepl_tests::daemon::until;
use serde_json::Value;

use super::server::Server;
use super::{Clusters, long_link};

/// Pulsar's `replicationProducerQueueSize`.
const DEFAULT_QUEUE: u32 = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Link {
    /// Loopback
    Near,
    /// A round trip of 150 ms
    Far,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Replicator<'a> {
    Pulsar,
    TunedPulsar {
        queue: u32,
    },
    /// Pulsar replicates in both directions, as that needs.
    ReplicatedSubscriptions,
    ThroughBroker,
    FromBookies,
    WithSubscriptions,
    /// georepl sends a copy of the backlog from this region, so west is idle.
    RemoteLimit(&'a Path),
}

pub(crate) struct Testbed<'a> {
    pub(crate) clusters: Clusters,
    binary: &'a Path,
    /// The long links to east's broker and admin API.
    far: [Server; 2],
    /// The one to west's broker.
    back: Option<Server>,
}

/// One replicator at work on one topic.
pub(crate) struct Replication<'a> {
    testbed: &'a Testbed<'a>,
    topic: &'a str,
    /// `None` for Pulsar's replicator.
    pub(crate) process: Option<Process>,
}

/// A JVM has a cluster's broker, bookie and ZooKeeper.
#[derive(Clone, Copy)]
pub(crate) struct Cpu {
    pub(crate) west: Duration,
    pub(crate) east: Duration,
    pub(crate) georepl: Duration,
}

impl<'a> Testbed<'a> {
    pub(crate) fn up(binary: &'a Path) -> Result<Self, Failed> {
        run(Command::new(binary).arg("--version"))?;
        let clusters = Clusters::up();
        let start = |name| Server::start(&clusters.servers.variable(name));
        let far = [start("EAST_BROKER")?, start("EAST_ADMIN")?];
        clusters.java(format!("admin west cluster far {} {}", far[0].url, far[1].url));
        Ok(Self { clusters, binary, far, back: None })
    }

    /// Puts long links between the clusters under their own names, which replicated subscriptions use. A
    /// broker keeps its client, so this precedes the first replication.
    pub(crate) fn separate_clusters(&mut self) -> Result<(), Failed> {
        let Self { clusters, far: [broker, admin], .. } = &*self;
        clusters.java(format!("admin west reroute east {} {}", broker.url, admin.url));
        let back = Server::start(&clusters.servers.variable("WEST_BROKER"))?;
        let admin = clusters.servers.variable("WEST_ADMIN");
        clusters.java(format!("admin east reroute west {} {admin}", back.url));
        self.back = Some(back);
        Ok(())
    }

    /// The bytes that the long links have carried from west to east, and from east to west.
    pub(crate) fn carried(&self) -> Result<[u64; 2], Failed> {
        let [broker, admin] = [self.far[0].carried()?, self.far[1].carried()?];
        let back = self.back.as_ref().map(Server::carried).transpose()?.unwrap_or_default();
        Ok([broker[0] + admin[0] + back[1], broker[1] + admin[1] + back[0]])
    }

    pub(crate) fn start(
        &'a self,
        replicator: Replicator<'_>,
        link: Link,
        topic: &'a str,
    ) -> Result<Replication<'a>, Failed> {
        Ok(match replicator {
            Replicator::Pulsar => self.start_pulsar(DEFAULT_QUEUE, link, topic),
            Replicator::TunedPulsar { queue } => self.start_pulsar(queue, link, topic),
            Replicator::ReplicatedSubscriptions => {
                self.clusters.java(format!("admin east replicate {} west,east", namespace(topic)));
                self.start_pulsar(DEFAULT_QUEUE, Link::Near, topic)
            }
            _ => {
                let process = self.replicate(replicator, link, topic).arg("--follow").spawn()?;
                Replication { testbed: self, topic, process: Some(Process(process)) }
            }
        })
    }

    /// The command of one of georepl's replicators.
    pub(crate) fn replicate(&self, replicator: Replicator<'_>, link: Link, topic: &str) -> Command {
        let mut command = self.georepl(&["replicate", topic, "--to", &self.east(link), "--from"]);
        match replicator {
            Replicator::FromBookies => command.arg(self.west()).arg(self.bookies_flag()),
            Replicator::WithSubscriptions => command.arg(self.west()).arg("--subscriptions"),
            Replicator::RemoteLimit(region) => command.arg(region).arg("--forward"),
            _ => command.arg(self.west()),
        };
        command
    }

    fn start_pulsar(&'a self, queue: u32, link: Link, topic: &'a str) -> Replication<'a> {
        let remote = if link == Link::Far { "far" } else { "east" };
        self.clusters.java(format!("admin west configure replicationProducerQueueSize {queue}"));
        self.clusters.java(format!("admin west replicate {} west,{remote}", namespace(topic)));
        Replication { testbed: self, topic, process: None }
    }

    pub(crate) fn georepl(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(self.binary);
        command.args(arguments).stdout(Stdio::null());
        command
    }

    pub(crate) fn west(&self) -> String {
        let [broker, admin] =
            ["WEST_BROKER", "WEST_ADMIN"].map(|name| self.clusters.servers.variable(name));
        format!("{broker}?admin={admin}&timeout=30#west")
    }

    pub(crate) fn bookies_flag(&self) -> String {
        format!("--from-bookies=zk://{}/ledgers", self.clusters.servers.variable("WEST_ZOOKEEPER"))
    }

    fn east(&self, link: Link) -> String {
        let [broker, admin] = match link {
            Link::Near => {
                ["EAST_BROKER", "EAST_ADMIN"].map(|name| self.clusters.servers.variable(name))
            }
            Link::Far => self.far.each_ref().map(|it| it.url.clone()),
        };
        format!("{broker}?admin={admin}&timeout=30#east")
    }
}

impl Replication<'_> {
    pub(crate) fn cpu(&self) -> Result<Cpu, Failed> {
        let georepl = match &self.process {
            Some(process) => cpu_of(process.0.id())?,
            None => Duration::ZERO,
        };
        let clusters = &self.testbed.clusters;
        Ok(Cpu { west: clusters.cpu("WEST_PID")?, east: clusters.cpu("EAST_PID")?, georepl })
    }

    pub(crate) fn wait_until_connected(&self, partitions: &[String]) {
        for partition in partitions {
            until("the replicator to connect", || self.is_connected(partition).then_some(()));
        }
    }

    /// Waits until the replicator has left these partitions at east.
    pub(crate) fn stop(mut self, partitions: &[String]) {
        if self.process.take().is_none() {
            for cluster in ["west", "east"] {
                let line = format!("admin {cluster} replicate {} {cluster}", namespace(self.topic));
                self.testbed.clusters.java(line);
            }
        }
        for partition in partitions {
            until("the replicator to disconnect", || (!self.is_connected(partition)).then_some(()));
        }
    }

    fn is_connected(&self, partition: &str) -> bool {
        let stats = self.testbed.clusters.java(format!("admin east stats {partition}"));
        stats["replication"].as_object().is_some_and(|senders| !senders.is_empty())
    }
}

impl Cpu {
    pub(crate) fn since(self, earlier: Self) -> Self {
        Self {
            west: self.west - earlier.west,
            east: self.east - earlier.east,
            georepl: self.georepl - earlier.georepl,
        }
    }
}

impl fmt::Display for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let round_trip = if *self == Self::Far { long_link::ROUND_TRIP } else { Duration::ZERO };
        write!(f, "{} ms", round_trip.as_millis())
    }
}

impl fmt::Display for Replicator<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Pulsar => f.write_str("Pulsar"),
            Self::TunedPulsar { queue } => write!(f, "Pulsar, queue of {}", count((*queue).into())),
            Self::ReplicatedSubscriptions => f.write_str("Pulsar with replicated subscriptions"),
            Self::ThroughBroker => f.write_str("through the broker"),
            Self::FromBookies => f.write_str("from the bookies"),
            Self::WithSubscriptions => f.write_str("with --subscriptions"),
            Self::RemoteLimit(_) => f.write_str("RAW, the remote's limit"),
        }
    }
}

/// Each replicator's result in each round. Every second round runs in reverse order.
pub(crate) fn take_turns<'a, T>(
    replicators: &[Replicator<'a>],
    rounds: usize,
    mut measure: impl FnMut(Replicator<'a>) -> Result<T, Failed>,
) -> Result<Vec<Vec<T>>, Failed> {
    let progress = georepl_benches::progress(rounds * replicators.len());
    let mut results = Vec::from_iter(replicators.iter().map(|_| Vec::new()));
    let mut order = Vec::from_iter(0..replicators.len());
    for _ in 0..rounds {
        for &index in &order {
            progress.set_message(replicators[index].to_string());
            results[index].push(measure(replicators[index])?);
            progress.inc(1);
        }
        order.reverse();
    }
    progress.finish_and_clear();
    Ok(results)
}

pub(crate) fn run(command: &mut Command) -> Result<(), Failed> {
    let output = command.output().map_err(|error| format!("{command:?}: {error}"))?;
    if !output.status.success() {
        return Err(format!("{command:?}: {}", String::from_utf8_lossy(&output.stderr)).into());
    }
    Ok(())
}

/// A field of the Java tool's response.
pub(crate) fn number(response: &Value, name: &str) -> Result<u64, Failed> {
    Ok(response[name].as_u64().ok_or_else(|| format!("{response} has no {name}"))?)
}

pub(crate) fn namespace(topic: &str) -> &str {
    topic
        .trim_start_matches("persistent://")
        .rsplit_once('/')
        .map_or(topic, |(namespace, _)| namespace)
}
