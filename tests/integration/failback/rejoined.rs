//! Seeded histories in which a second disaster follows a restore from a backup and its `rejoin`.
//!
//! Producers may start before the rejoin, so new messages reuse the positions of lost ones. Links lag at every step.
//! No replication may block afterwards, and the messages in the regions judge every report.

use std::collections::BTreeSet;

use georepl::Message;

use super::directories::{Directories, Link};
use super::*;

const REGIONS: [&str; 3] = ["west", "east", "north"];
const MESH: [Link; 6] = [
    ("west", "east"),
    ("west", "north"),
    ("east", "west"),
    ("east", "north"),
    ("north", "west"),
    ("north", "east"),
];
const DISASTERS: usize = 2;

#[tokio::test]
async fn failback_after_a_rejoin_leaves_every_surviving_message_everywhere_once() {
    live_in_a_mesh(georepl_tests::seed()).await;
}

#[tokio::test]
async fn job_that_starts_at_latest_sends_exactly_the_messages_since_its_first_run() {
    live_with_a_job(georepl_tests::seed()).await;
}

#[tokio::test]
#[ignore = "thorough: .ci/run"]
async fn thorough_advice_after_restored_backups_survives_a_second_disaster() {
    let histories = std::env::var("GEOREPL_SEEDS").map_or(2, |count| count.parse().unwrap());
    for seed in (1..=histories).map(|number| georepl_tests::seed().wrapping_add(number)) {
        live_in_a_mesh(seed).await;
        live_with_a_job(seed).await;
    }
}

/// East gets no handshake of a replicator after the restore, and then refills west.
#[tokio::test]
async fn messages_at_reused_positions_return_from_the_region_that_was_ahead() {
    let mut world = World::new(0, &REGIONS).await;
    world.publish("west", ORDERS).await;
    world.replicate_from("west").await;
    let backup = world.back_up("west", "backup").await;
    for _ in 0..4 {
        world.publish("west", ORDERS).await;
    }
    world.replicate_from("west").await;
    world.restore(&backup).await;
    world.publish("west", ORDERS).await;
    for remote in ["east", "north"] {
        world.rejoin(("west", remote)).await;
    }
    world.replicate(("west", "north")).await;
    world.refill(("east", "west")).await;
    world.converge().await;
    world.judge_mesh().await;
    world.regions.close_all().await;
}

/// A remote that a forwarder fills does not learn of the rejoin, so its origin watermark stays.
#[tokio::test]
async fn open_topic_continues_above_the_lost_positions() {
    let mut world = World::new(0, &REGIONS[..2]).await;
    world.publish("west", ORDERS).await;
    let backup = world.back_up("west", "backup").await;
    for _ in 0..3 {
        world.back_up("west", "restart").await;
        world.publish("west", ORDERS).await;
    }
    world.replicate(("west", "east")).await;
    let lost = world.last_position("west").await;
    world.restore(&backup).await;
    world.publish("west", ORDERS).await;
    assert!(world.last_position("west").await < lost);
    world.rejoin(("west", "east")).await;
    world.publish("west", ORDERS).await;
    assert!(world.last_position("west").await > lost);
    world.regions.close_all().await;
}

async fn live_in_a_mesh(seed: u64) {
    let mut world = World::new(seed, &REGIONS).await;
    for name in REGIONS {
        world.publish(name, ORDERS).await;
    }
    world.converge().await;
    for _ in 0..DISASTERS {
        let restored = world.random.choice(REGIONS).unwrap();
        let mut backups = Vec::new();
        for backup in ["older", "newer"] {
            world.traffic(restored).await;
            backups.push(world.back_up(restored, backup).await);
        }
        for _ in 0..world.random.u8(1..3) {
            world.traffic(restored).await;
            let backup = world.random.choice(&backups).unwrap();
            world.restore(backup).await;
            world.rejoin_mesh(restored).await;
        }
        world.traffic(restored).await;
        let lost = world.random.choice([&REGIONS[..], &[restored; 3]].concat()).unwrap();
        let others = Vec::from_iter(REGIONS.into_iter().filter(|name| *name != lost));
        let restorer = world.random.choice(others).unwrap();
        world.refill((restorer, lost)).await;
        world.converge().await;
        world.judge_mesh().await;
    }
    world.regions.close_all().await;
}

/// The backup is older than both cursors, and than one of the topics.
async fn live_with_a_job(seed: u64) {
    const LINK: Link = ("west", "east");
    const TOPICS: [&str; 2] = [ORDERS, "persistent://public/default/refunds"];
    let (mut world, latest) =
        (World::new(seed, &REGIONS[..2]).await, Options::new().start(Start::Latest));
    world.publish("west", ORDERS).await;
    world.due.clear();
    let backup = world.back_up("west", "backup").await;
    world.regions["west"].topic(TOPICS[1]).await.unwrap();
    for topic in TOPICS {
        assert_eq!(world.regions.replicate(LINK, topic, latest).await, None);
        world.publish("west", topic).await;
        assert_eq!(world.regions.replicate(LINK, topic, latest).await, None);
    }
    let mut expected = BTreeSet::new();
    for _ in 0..DISASTERS {
        expected.append(&mut world.due);
        world.restore(&backup).await;
        for topic in TOPICS {
            if world.random.bool() {
                world.publish("west", topic).await;
            }
            if world.random.bool() {
                world.regions.replicate(LINK, topic, latest).await;
            }
        }
        world.rejoin(LINK).await;
        let mut arrived = Vec::new();
        for topic in TOPICS {
            world.publish("west", topic).await;
            assert_eq!(world.regions.replicate(LINK, topic, latest).await, None);
            arrived.extend(world.regions.messages("east", topic).await);
        }
        arrived.sort();
        assert_eq!(arrived, Vec::from_iter(expected.union(&world.due).cloned()));
        let history = world.regions.messages("west", ORDERS).await;
        let left_out = history.iter().filter(|message| !arrived.contains(message)).count();
        world.verify(LINK, ORDERS, left_out).await;
        world.verify(LINK, TOPICS[1], 0).await;
    }
    world.regions.close_all().await;
}

struct World {
    random: fastrand::Rng,
    regions: Directories,
    published: u64,
    /// The messages that have to arrive: those that their origin has kept, or that survive its loss.
    due: BTreeSet<String>,
}

struct Backup {
    region: &'static str,
    name: &'static str,
    due: BTreeSet<String>,
}

impl World {
    async fn new(seed: u64, regions: &[&'static str]) -> Self {
        println!("GEOREPL_SEED={seed}: {regions:?}");
        let (random, regions) = (fastrand::Rng::with_seed(seed), Directories::new(regions).await);
        Self { random, regions, published: 0, due: BTreeSet::new() }
    }

    async fn publish(&mut self, name: &str, topic: &str) {
        for _ in 0..self.random.u8(1..4) {
            self.published += 1;
            let text = format!("{name} {}", self.published);
            self.regions[name].publish(topic, Message::now(text.clone())).await.unwrap();
            self.due.insert(text);
        }
        println!("{name} publishes up to {} to {topic}", self.published);
    }

    async fn replicate(&self, link: Link) {
        assert_eq!(self.regions.replicate(link, ORDERS, Options::new()).await, None, "{link:?}");
    }

    async fn replicate_from(&self, name: &str) {
        for link in MESH.into_iter().filter(|link| link.0 == name) {
            self.replicate(link).await;
        }
    }

    async fn last_position(&self, name: &str) -> Option<georepl::cursor::Position> {
        self.regions[name].topic(ORDERS).await.unwrap().ledger().last_confirmed()
    }

    /// Most messages are those of the `busy` region. Each link may lag.
    async fn traffic(&mut self, busy: &'static str) {
        for _ in 0..self.random.u8(..3) {
            let name = self.random.choice([&REGIONS[..], &[busy; 6]].concat()).unwrap();
            self.publish(name, ORDERS).await;
            for link in MESH {
                if link.0 == name && self.random.u8(..3) > 0 {
                    self.replicate(link).await;
                }
            }
        }
    }

    async fn back_up(&mut self, region: &'static str, name: &'static str) -> Backup {
        self.regions.back_up(region, name).await;
        let own = self.due.iter().filter(|message| message.starts_with(region));
        Backup { region, name, due: own.cloned().collect() }
    }

    async fn restore(&mut self, Backup { region, name, due }: &Backup) {
        self.regions.restore(region, name).await;
        self.due.retain(|message| !message.starts_with(region));
        self.due.extend(due.iter().cloned());
    }

    /// The guide's steps for one side of a pair, for both pairs.
    async fn rejoin_mesh(&mut self, restored: &'static str) {
        for other in REGIONS.into_iter().filter(|name| *name != restored) {
            if self.random.bool() {
                self.publish(restored, ORDERS).await;
            }
            if self.random.u8(..3) == 0 {
                self.regions.replicate((restored, other), ORDERS, Options::new()).await;
            }
            self.rejoin((restored, other)).await;
            let admin = self.regions.admin((other, restored));
            let resent = admin.resend(restored, &[], Mode::Force).await.unwrap();
            assert!(resent.failed.is_empty(), "{resent:?}");
        }
    }

    async fn rejoin(&self, link @ (from, to): Link) {
        let (admin, remote) = (self.regions.admin(link), self.regions.remote(to));
        let report = admin.rejoin(&remote, &*self.regions[to], &[], Mode::Force).await.unwrap();
        println!("{from} rejoins {to}: {:?}", report.changed);
        assert!(report.failed.is_empty(), "{report:?}");
        assert!(report.changed.iter().all(|topic| topic.may_repeat == 0), "{report:?}");
    }

    async fn refill(&mut self, link @ (_, lost): Link) {
        self.regions.lose(lost).await;
        let mut surviving = BTreeSet::new();
        for name in REGIONS {
            surviving.extend(self.regions.messages(name, ORDERS).await);
        }
        self.due.retain(|message| surviving.contains(message));
        assert_eq!(self.regions.replicate(link, ORDERS, Options::new().restore()).await, None);
    }

    /// The second round passes on what the first one has returned to a refilled region.
    async fn converge(&mut self) {
        let mut links = MESH;
        for _ in 0..2 {
            self.random.shuffle(&mut links);
            for link in links {
                self.replicate(link).await;
            }
        }
    }

    async fn judge_mesh(&self) {
        for name in REGIONS {
            let stored = self.regions.messages(name, ORDERS).await;
            let distinct = BTreeSet::from_iter(stored.iter().cloned());
            assert_eq!(&self.due - &distinct, BTreeSet::new(), "{name} has only {stored:?}");
            assert_eq!(distinct.len(), stored.len(), "{name} has repeats: {stored:?}");
        }
        for link in MESH {
            self.verify(link, ORDERS, 0).await;
            let status = self.regions.admin(link).status(&[]).await.unwrap();
            assert!(status.healthy, "{link:?}: {status:?}");
        }
    }

    async fn verify(&self, link @ (_, to): Link, topic: &str, missing: usize) {
        let admin = self.regions.admin(link);
        let report = admin.verify(topic, to, &*self.regions[to], || ()).await.unwrap();
        let found = (report.missing, report.faults() + report.backlog, report.problems.len());
        assert_eq!(found, (missing as u64, missing as u64, 0), "{link:?}, {topic}: {report:?}");
    }
}
