//! A seeded history of an operator, who knows only what `status` and `why` say and follows their advice.
//!
//! The advice must end green. Each surviving message must then be in every region once.

mod daemon;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;
use std::time::SystemTime;

use georepl::Message;
use georepl::admin::ReplicationStatus;
use georepl::cursor::{ManagedLedgerConfig, Retention};
use georepl::replicator::EmbeddedTopicConfig;

use super::*;

const BUSY: &str = "persistent://public/default/busy";
const TOPICS: [&str; 2] = [BUSY, "persistent://public/default/quiet"];
const EVENTS: usize = 7;
const ADVICE_ROUNDS_MAX: usize = 12;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Topology {
    Pair,
    FanOut,
    Chain,
    Mesh,
}

impl Topology {
    fn links(self) -> &'static [(&'static str, &'static str)] {
        match self {
            Self::Pair => &[("a", "b")],
            Self::FanOut => &[("a", "b"), ("a", "c")],
            Self::Chain => &[("a", "b"), ("b", "c")],
            Self::Mesh => &[("a", "b"), ("a", "c"), ("b", "a"), ("b", "c"), ("c", "a"), ("c", "b")],
        }
    }

    fn members(self) -> &'static [&'static str] {
        if self == Self::Pair { &["a", "b"] } else { &["a", "b", "c"] }
    }

    fn producers(self) -> &'static [&'static str] {
        if self == Self::Mesh { self.members() } else { &["a"] }
    }

    fn options(self, from: &str, to: &str) -> Options {
        if (self, from, to) == (Self::Chain, "b", "c") {
            Options::new().forward()
        } else {
            Options::new()
        }
    }
}

struct World {
    topology: Topology,
    random: fastrand::Rng,
    regions: BTreeMap<String, Arc<Region>>,
    published: u64,
    /// How far the clock of the newest region is ahead.
    elapsed: Duration,
    /// The topics of which the operator does without expired messages that a source still has. `verify` reports those.
    accepted_holes: RefCell<BTreeSet<String>>,
    /// By topic, the messages that no loss has destroyed and no retention may have deleted.
    surviving: BTreeMap<&'static str, BTreeSet<u64>>,
}

#[tokio::test(start_paused = true)]
async fn green_reports_mean_that_every_surviving_message_is_everywhere_once() {
    live_through(8).await;
}

#[tokio::test(start_paused = true)]
async fn forwarder_notices_the_loss_of_a_topic_that_it_has_only_skipped() {
    for restored in ["b", "c"] {
        let mut world = World::new(2).await;
        assert_eq!(world.topology, Topology::Chain);
        world.replace(restored);
        assert_eq!(world.run("a", restored, BUSY, Options::new().restore()).await, None);
        assert_eq!(world.replicate("b", "c", BUSY).await, None);
        world.replace("c");
        assert!(world.replicate("b", "c", BUSY).await.unwrap().contains("the remote lost data"));
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "thorough: .ci/run"]
async fn thorough_green_reports_mean_that_every_surviving_message_is_everywhere_once() {
    live_through(28).await;
}

async fn live_through(histories: u64) {
    let first = georepl_tests::seed();
    for seed in (0..histories).map(|n| first.wrapping_add(n)) {
        let mut world = World::new(seed).await;
        for _ in 0..EVENTS {
            world.traffic().await;
            match world.random.u8(..10) {
                0 => world.expire().await,
                1 | 2 => world.drill().await,
                3..6 => world.restore_standby().await,
                _ => world.disaster().await,
            }
            world.follow_advice().await;
            if world.topology == Topology::Pair && world.random.bool() {
                world.fail_over().await;
            }
        }
    }
}

impl World {
    async fn new(seed: u64) -> Self {
        let topology =
            [Topology::Pair, Topology::FanOut, Topology::Chain, Topology::Mesh][seed as usize % 4];
        println!("GEOREPL_SEED={seed}: {topology:?}");
        let random = fastrand::Rng::with_seed(seed);
        let mut world = Self {
            topology,
            random,
            regions: BTreeMap::new(),
            published: 0,
            elapsed: Duration::ZERO,
            accepted_holes: RefCell::default(),
            surviving: BTreeMap::new(),
        };
        for name in topology.members() {
            world.replace(name);
        }
        for topic in TOPICS {
            for producer in topology.producers() {
                world.publish(producer, topic).await;
            }
            for (from, to) in topology.links() {
                world.replicate(from, to, topic).await;
            }
        }
        world
    }

    /// Leaves some links behind.
    async fn traffic(&mut self) {
        for _ in 0..self.random.usize(1..5) {
            let producer = self.random.choice(self.topology.producers()).unwrap();
            self.publish(producer, BUSY).await;
            let (from, to) = self.random.choice(self.topology.links()).unwrap();
            self.replicate(from, to, BUSY).await;
        }
    }

    async fn expire(&mut self) {
        self.follow_advice().await;
        let name = self.random.choice(self.topology.members()).unwrap();
        self.trim(name).await;
    }

    async fn trim(&mut self, name: &str) {
        println!("{name} trims");
        let region = &self.regions[name];
        let topic = region.topic(BUSY).await.unwrap();
        for retention in [Retention::NONE, Retention::FOREVER] {
            region.set_retention(&topic, retention).await.unwrap();
        }
        let kept = self.stored(name, BUSY).await;
        self.surviving.entry(BUSY).or_default().retain(|number| kept.contains(number));
    }

    /// Restores a spare, and later runs the same restore again.
    async fn drill(&mut self) {
        self.replace("spare");
        self.restore("b", "spare", BUSY).await;
        self.traffic().await;
        let restore = Options::new().restore();
        if let Some(advice) = self.run("b", "spare", BUSY, restore).await {
            assert!(advice.contains("add --forward"), "{advice}");
            assert!(!self.is_verified("b", "spare", BUSY).await);
            assert_eq!(self.run("b", "spare", BUSY, restore.forward()).await, None);
        }
        assert_eq!(self.stored("spare", BUSY).await, self.stored("b", BUSY).await);
        assert!(self.is_verified("b", "spare", BUSY).await);
        self.admin("b").remove_remote("spare", &[], Mode::Force).await.unwrap();
    }

    async fn disaster(&mut self) {
        let (members, links) = (self.topology.members(), self.topology.links());
        let lost = *self.random.choice(members).unwrap();
        self.replace(lost);
        let mut left = Vec::new();
        for name in members {
            left.extend(self.stored(name, BUSY).await);
        }
        self.surviving.entry(BUSY).or_default().retain(|number| left.contains(number));

        // A region that only receives may come back empty, and nobody tells the operator.
        if links.iter().any(|(from, _)| *from == lost) || self.random.bool() {
            let others = Vec::from_iter(members.iter().filter(|name| **name != lost));
            let restorer = self.random.choice(others).unwrap();
            for topic in TOPICS {
                self.restore(restorer, lost, topic).await;
            }
        }
        for (from, to) in links {
            let topics = if *from == lost { &TOPICS[..] } else { &[BUSY] };
            for topic in topics {
                self.replicate(from, to, topic).await;
            }
        }
    }

    /// The producers use the standby during a maintenance.
    async fn fail_over(&mut self) {
        self.publish("b", BUSY).await;
        assert_eq!(self.replicate("b", "a", BUSY).await, None);
        self.follow_advice().await;
    }

    async fn follow_advice(&self) {
        for _ in 0..ADVICE_ROUNDS_MAX {
            let mut is_green = true;
            for name in self.topology.members() {
                let admin = self.admin(name);
                is_green &= admin.status(&[]).await.unwrap().healthy;
                for stuck in admin.why(&[]).await.unwrap().iter().filter(|it| it.stuck) {
                    is_green = false;
                    self.obey(name, stuck).await;
                }
            }
            if is_green {
                self.remove_temporary_cursors().await;
                return self.judge().await;
            }
        }
        panic!("the advice does not end green");
    }

    async fn obey(&self, from: &str, stuck: &ReplicationStatus) {
        let ReplicationStatus { topic, why, .. } = stuck;
        let (admin, to) = (self.admin(from), stuck.remote.as_deref().unwrap());
        println!("why, {from} to {to}, {topic}: {why}");
        let mut options = self.topology.options(from, to);
        // That section's last resort for each of these causes is the same seek.
        if why.contains("When a failback blocks") {
            if why.contains("never received some messages") {
                self.accepted_holes.borrow_mut().insert(topic.clone());
            }
            admin.seek(topic, to, StartAt::Earliest, Mode::Force).await.unwrap();
        } else if why.contains("replicate this topic from") {
            self.replicate(to, from, topic).await;
        } else if why.contains("georepl resend") {
            let failed = admin.resend(to, &[], Mode::Force).await.unwrap().failed;
            if failed.get(topic).is_some_and(|advice| advice.contains("replicate --restore")) {
                options = options.restore();
            }
        } else if why.contains(" --restore") && !why.contains("replicate without --restore") {
            options = options.restore();
        }
        self.run(from, to, topic, options).await;
    }

    /// The last step of the failback guide.
    async fn remove_temporary_cursors(&self) {
        for from in self.topology.members() {
            let admin = self.admin(from);
            for summary in admin.remotes().await.unwrap().remotes {
                if !self.topology.links().iter().any(|link| *link == (*from, &*summary.remote)) {
                    admin.remove_remote(&summary.remote, &[], Mode::Force).await.unwrap();
                }
            }
        }
    }

    async fn judge(&self) {
        for (topic, surviving) in &self.surviving {
            for name in self.topology.members() {
                let stored = self.stored(name, topic).await;
                let distinct = BTreeSet::from_iter(stored.iter().copied());
                assert_eq!(surviving - &distinct, BTreeSet::new(), "{name} lacks these of {topic}");
                assert_eq!(
                    distinct.len(),
                    stored.len(),
                    "{name} has repeats in {topic}: {stored:?}"
                );
            }
            for (from, to) in self.topology.links() {
                assert!(
                    self.is_verified(from, to, topic).await
                        || self.accepted_holes.borrow().contains(*topic),
                    "{from} to {to}, {topic}"
                );
            }
        }
    }

    fn replace(&mut self, name: &str) {
        println!("{name} is empty");
        let ledgers = ManagedLedgerConfig { ledger_entries_max: 4, ..Default::default() };
        // A log ID is the time of a restore, and no real region is lost twice within a second.
        self.elapsed += Duration::from_secs(10);
        let elapsed = self.elapsed;
        let clock = Arc::new(move || SystemTime::now() + elapsed);
        let topics = EmbeddedTopicConfig { clock, ..Default::default() };
        let region = Region::builder().name(name).ledgers(ledgers).topics(topics).in_memory();
        self.regions.insert(name.into(), Arc::new(region));
    }

    fn admin(&self, name: &str) -> Admin {
        Admin::new(Manager::new(self.regions[name].clone()))
    }

    async fn publish(&mut self, name: &str, topic: &'static str) {
        for _ in 0..3 {
            self.published += 1;
            self.regions[name]
                .publish(topic, Message::now(self.published.to_string()))
                .await
                .unwrap();
            self.surviving.entry(topic).or_default().insert(self.published);
        }
        println!("{name} publishes up to {}", self.published);
    }

    async fn stored(&self, name: &str, topic: &str) -> Vec<u64> {
        let Some(ledger) = self.regions[name].inspect(topic).await.unwrap() else {
            return Vec::new();
        };
        let payloads = entries(&ledger)
            .await
            .into_iter()
            .map(|it| Frame::parse(it.payload).unwrap().payload());
        payloads.map(|payload| str::from_utf8(&payload).unwrap().parse().unwrap()).collect()
    }

    async fn is_verified(&self, from: &str, to: &str, topic: &str) -> bool {
        let report = self.admin(from).verify(topic, to, &*self.regions[to], || ()).await.unwrap();
        let is_verified = report.faults() + report.backlog == 0 && report.problems.is_empty();
        if !is_verified {
            println!("{report:?}");
        }
        is_verified
    }

    /// It may be interrupted.
    async fn restore(&mut self, from: &str, to: &str, topic: &str) {
        let options = self.topology.options(from, to).restore();
        if self.random.u8(..3) > 0 {
            return assert_eq!(self.run(from, to, topic, options).await, None);
        }
        let manager = Manager::new(self.regions[from].clone());
        let slow = options.until_drained().entry_rate(NonZeroU32::MIN);
        let restore =
            manager.start(topic, &Remote::region(self.regions[to].clone()), slow).unwrap();
        until(|| restore.progress().published > 0 || restore.has_finished()).await;
        manager.shutdown().await;
        println!("the restore of {topic} from {from} to {to} is interrupted");
        if restore.progress().backlog > 0 {
            assert!(!self.admin(to).status(&[]).await.unwrap().healthy);
        }
    }

    async fn replicate(&self, from: &str, to: &str, topic: &str) -> Option<String> {
        self.run(from, to, topic, self.topology.options(from, to)).await
    }

    /// Returns the failure.
    async fn run(&self, from: &str, to: &str, topic: &str, options: Options) -> Option<String> {
        let manager = Manager::new(self.regions[from].clone());
        let remote = Remote::region(self.regions[to].clone());
        let replication = manager.start(topic, &remote, options.until_drained()).unwrap();
        let Progress { published, failed, .. } =
            tokio::time::timeout(TIMEOUT, replication.finished()).await.unwrap();
        let verb = if options == options.restore() { "restores" } else { "sends" };
        println!("{from} {verb} {published} of {topic} to {to}: {failed:?}");
        failed
    }
}
