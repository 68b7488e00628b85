//! Seeded histories of two clusters on their own logs. The logs' own contents judge every report.
//!
//! | Fails the test | When |
//! |---|---|
//! | A repeated or reordered message | After every step |
//! | A healthy status without a backlog, although a message is missing | After every step |
//! | A reported loss in a topic that was never deleted or restored | Whenever the operator looks |
//! | A replication that does not recover, or a `verify` that disagrees | At the end |

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use georepl::admin::Mode;
use georepl::manager::Options;
use georepl::replicator::Poison;
use georepl::{Admin, Message, StartAt};
use georepl_tests::log_cluster::{Content, POISON};
use georepl_tests::seed;
use tokio::time::sleep;

use super::world::{NAMES, World};

const TOPICS: [&str; 3] = ["orders", "clicks/0", "clicks/1"];
const STEPS: usize = 200;

struct History {
    world: World,
    rng: fastrand::Rng,
    published: u64,
    /// By side and topic.
    backups: BTreeMap<(usize, &'static str), Content>,
    /// The topics that either side has deleted or restored.
    replaced: BTreeSet<&'static str>,
    /// The messages that a remote has lost after their source had deleted them, and those that a seek has skipped.
    given_up: BTreeSet<String>,
    /// How often a status has claimed that the remote has everything.
    claims: u64,
}

/// One direction of one topic, from the side `from`.
#[derive(Clone, Copy, Debug)]
struct Link {
    from: usize,
    topic: &'static str,
}

fn links() -> impl Iterator<Item = Link> {
    TOPICS.into_iter().flat_map(|topic| [0, 1].map(|from| Link { from, topic }))
}

impl Link {
    const fn remote(self) -> &'static str {
        NAMES[1 - self.from]
    }
}

impl History {
    async fn new(seed: u64) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed);
        let poison = if rng.bool() { Poison::Block } else { Poison::Quarantine { after: 2 } };
        let world = World::new(Options::new().poison(poison)).await;
        for cluster in &world.clusters {
            let mut state = cluster.state();
            (state.stores_until_poison, state.markers) =
                (rng.bool(), [0, 0, 1, 20][rng.usize(..4)]);
        }
        let (backups, replaced, given_up) = Default::default();
        Self { world, rng, published: 0, backups, replaced, given_up, claims: 0 }
    }

    async fn step(&mut self) {
        let (side, node) = (self.rng.usize(..2), self.rng.usize(..2));
        let topic = TOPICS[self.rng.usize(..TOPICS.len())];
        let cluster = self.world.clusters[side].clone();
        let action = match self.rng.usize(..100) {
            0..35 => self.publish(side, topic),
            35..40 => {
                self.world.kill(side, node);
                "kill"
            }
            40..56 => {
                self.world.start(side, node).await;
                "start"
            }
            56..61 => {
                cluster.state().torn_appends.push(self.rng.usize(..12));
                "tear an append"
            }
            61..71 => self.trim(side, topic).await,
            71..78 => self.move_topic(side, topic).await,
            78..81 => {
                self.backups.insert((side, topic), cluster.content(topic));
                "back up"
            }
            81..83 => self.replace(side, topic).await,
            83..86 => self.pause_or_resume(Link { from: side, topic }).await,
            86..88 => self.fill_disk(side, topic).await,
            88..90 => self.look_for_loss(Link { from: side, topic }).await,
            _ => {
                self.operate().await;
                "operate"
            }
        };
        eprintln!("{action}: {} {node} {topic}", NAMES[side]);
        let longest = if self.rng.u8(..6) == 0 { 8_000 } else { 25 };
        sleep(Duration::from_millis(self.rng.u64(1..longest))).await;
        self.judge().await;
    }

    fn publish(&mut self, side: usize, topic: &str) -> &'static str {
        let first = self.published;
        self.published += self.rng.u64(1..60);
        let poison = self.rng.u64(first..first + 400);
        let message = |number| match number == poison {
            true => Message::new(format!("{POISON} {number}"), 1),
            false => Message::new(format!("{number}"), 1),
        };
        self.world.clusters[side].publish(topic, (first..self.published).map(message));
        "publish"
    }

    async fn trim(&self, side: usize, topic: &str) -> &'static str {
        if let Some(manager) = self.world.leader(side, topic)
            && let Ok(first) = manager.retain_from(topic).await
        {
            self.world.clusters[side].state().topic(topic).content.start = first;
        }
        "trim"
    }

    /// Retention runs while no write succeeds. The leader may crash before it can write again.
    async fn fill_disk(&mut self, side: usize, topic: &str) -> &'static str {
        self.world.clusters[side].state().is_full = true;
        self.publish(1 - side, topic);
        self.publish(side, topic);
        sleep(Duration::from_millis(self.rng.u64(..3_000))).await;
        self.trim(side, topic).await;
        let leader = self.world.clusters[side].state().leader(topic);
        if let Some(node) = leader.filter(|_| self.rng.bool()) {
            self.world.kill(side, node);
        }
        self.world.clusters[side].state().is_full = false;
        "fill the disk"
    }

    /// Retention has to keep what a report has found to be lost, also during a pause.
    async fn look_for_loss(&self, link: Link) -> &'static str {
        let Some(manager) = self.world.leader(link.from, link.topic) else { return "nothing" };
        let (admin, topics) = (Admin::new(manager.clone()), [link.topic.into()]);
        let planned = admin.resend(link.remote(), &topics, Mode::DryRun).await;
        let start = self.world.clusters[link.from].content(link.topic).start;
        let lost =
            self.missing(link).into_iter().map(|(index, _)| index).find(|index| *index >= start);
        if let Some(lost) = lost.filter(|_| planned.is_ok_and(|plan| !plan.changed.is_empty())) {
            assert!(
                manager.retain_from(link.topic).await.unwrap() <= lost,
                "{link:?} loses {lost}"
            );
        }
        "look for a loss"
    }

    /// After a failover, the old leader learns only later that it has lost the topic.
    async fn move_topic(&mut self, side: usize, topic: &str) -> &'static str {
        let cluster = self.world.clusters[side].clone();
        let old = cluster.state().leader(topic).expect("each step leaves a leader");
        let is_failover = self.rng.bool();
        cluster.state().leaders.insert(topic.into(), is_failover.then_some(1 - old));
        if is_failover {
            self.publish(1 - side, topic);
            sleep(Duration::from_millis(self.rng.u64(..7_000))).await;
        }
        if let Some(manager) = self.world.manager(side, old) {
            manager.release_topic(topic).await.unwrap();
        }
        cluster.state().leaders.insert(topic.into(), Some(1 - old));
        if is_failover { "fail over" } else { "move" }
    }

    /// Deletes the topic, or restores its backup. A restore may leave the newer checkpoints in place.
    async fn replace(&mut self, side: usize, topic: &'static str) -> &'static str {
        let (cluster, manager) =
            (self.world.clusters[side].clone(), self.world.leader(side, topic));
        let leader = cluster.state().leader(topic);
        cluster.state().leaders.insert(topic.into(), None);
        if let Some(manager) = manager {
            manager.release_topic(topic).await.unwrap();
        }
        let mut backup = self.backups.remove(&(side, topic));
        let mut action = if backup.is_some() { "restore" } else { "delete" };
        // Only its own checkpoint tells which copies a backup's retention had deleted.
        if let Some(backup) = backup.as_mut().filter(|backup| backup.start == 0 && self.rng.bool())
        {
            backup.checkpoints = cluster.content(topic).checkpoints;
            action = "restore the log only";
        }
        cluster.replace(topic, backup);
        cluster.state().leaders.insert(topic.into(), leader);
        self.replaced.insert(topic);
        action
    }

    async fn pause_or_resume(&mut self, link: Link) -> &'static str {
        let Some(admin) = self.admin(link) else { return "nothing" };
        // The topic may have no cursor yet.
        match self.rng.bool() {
            true => admin.pause(link.topic, link.remote()).await.map_or("nothing", |_| "pause"),
            false => admin.resume(link.topic, link.remote()).await.map_or("nothing", |_| "resume"),
        }
    }

    fn admin(&self, link: Link) -> Option<Admin> {
        self.world.leader(link.from, link.topic).map(Admin::new)
    }

    /// Follows the remedy of each replication that needs an operator.
    async fn operate(&mut self) {
        for link in links() {
            let Some(admin) = self.admin(link) else { continue };
            let Some(status) = admin.why(&[link.topic.into()]).await.unwrap().pop() else {
                continue;
            };
            if !status.stuck || ["not-opened", "not-running"].contains(&&*status.reason) {
                continue;
            }
            eprintln!("  {link:?}: {}: {}", status.reason, status.why);
            if status.reason == "refused" {
                self.skip_poison(&admin, link).await;
                continue;
            }
            assert!(self.replaced.contains(link.topic), "a false alarm: {status:?}");
            self.repair(&admin, link, &status.reason).await;
        }
    }

    async fn skip_poison(&self, admin: &Admin, link: Link) {
        let status = admin.status(&[link.topic.into()]).await.unwrap();
        let next = status.topics[0].cursors[0].mark_delete.map_or(0, |last| last.entry.get() + 1);
        let content = self.world.clusters[link.from].content(link.topic);
        let is_local = |message: &&Message| message.origin.is_none();
        let refused = content.messages[next as usize..].iter().find(is_local).unwrap();
        assert!(refused.payload.starts_with(POISON.as_bytes()));
        admin.skip(link.topic, link.remote(), 1, Mode::Force).await.unwrap();
    }

    /// `resend` repairs a loss at the remote. After a loss at the source, the operator finds the position.
    async fn repair(&mut self, admin: &Admin, link: Link, reason: &str) {
        let (missing, start) =
            (self.missing(link), self.world.clusters[link.from].content(link.topic).start);
        let deleted = missing.iter().filter(|(index, _)| *index < start);
        let deleted = Vec::from_iter(deleted.map(|(_, payload)| payload.clone()));
        if reason == "remote-behind" {
            let resent =
                admin.resend(link.remote(), &[link.topic.into()], Mode::Force).await.unwrap();
            eprintln!("  {resent:?}");
            if !resent.changed.is_empty() {
                assert!(resent.lost >= deleted.len() as u64, "the report hides {deleted:?}");
                return self.given_up.extend(deleted);
            }
            if !resent.failed.values().any(|cause| cause.contains("restor")) {
                return;
            }
        }
        // Sends that are still in flight would change what the remote lacks.
        admin.pause(link.topic, link.remote()).await.unwrap();
        sleep(Duration::from_secs(1)).await;
        let first =
            self.missing(link).into_iter().map(|(index, _)| index).find(|index| *index >= start);
        let to = first.map_or(StartAt::Latest, |index| {
            StartAt::Position(format!("0:{index}").parse().unwrap())
        });
        eprintln!("  seek to {to:?}");
        let moved = admin.seek(link.topic, link.remote(), to, Mode::Force).await.unwrap();
        // The report has told the operator that georepl no longer answers for the skipped messages.
        let messages = self.world.clusters[link.from].content(link.topic).messages;
        let end = first.map_or(messages.len(), |index| index as usize);
        let skipped = messages[..end].iter().rev().take(moved.skipped as usize);
        self.given_up
            .extend(skipped.map(|message| String::from_utf8_lossy(&message.payload).into_owned()));
        admin.resume(link.topic, link.remote()).await.unwrap();
        self.given_up.extend(deleted);
    }

    fn copies(&self, link: Link) -> Vec<String> {
        self.world.clusters[1 - link.from].payloads(link.topic, Some(NAMES[link.from]))
    }

    /// The source's messages that the remote should have and lacks, with their indexes.
    fn missing(&self, link: Link) -> Vec<(u64, String)> {
        let copies = BTreeSet::from_iter(self.copies(link));
        let messages = (0..).zip(self.world.clusters[link.from].content(link.topic).messages);
        let own = messages.filter(|(_, message)| message.origin.is_none());
        let own =
            own.map(|(index, message)| (index, String::from_utf8(message.payload.into()).unwrap()));
        own.filter(|(_, payload)| !copies.contains(payload) && !self.is_excused(payload)).collect()
    }

    fn is_excused(&self, payload: &str) -> bool {
        payload.starts_with(POISON) || self.given_up.contains(payload)
    }

    /// Returns whether every replication claims that its remote has everything.
    async fn judge(&mut self) -> bool {
        let mut is_complete = true;
        for link in links() {
            let copies =
                self.copies(link).into_iter().map(|payload| payload.parse::<u64>().unwrap());
            let copies = Vec::from_iter(copies);
            let distinct = BTreeSet::from_iter(&copies).len();
            assert_eq!(distinct, copies.len(), "{link:?} has repeats: {copies:?}");
            assert!(
                self.replaced.contains(link.topic) || copies.is_sorted(),
                "{link:?}: {copies:?}"
            );
            if self.claims_complete(link).await {
                self.claims += 1;
                assert_eq!(self.missing(link), [], "{link:?} is reported as healthy");
            } else {
                is_complete = false;
            }
        }
        is_complete
    }

    async fn claims_complete(&self, link: Link) -> bool {
        let Some(admin) = self.admin(link) else { return false };
        let status = admin.status(&[link.topic.into()]).await.unwrap();
        let Some(cursor) = status.topics[0].cursors.first() else { return status.healthy };
        status.healthy && !cursor.paused && cursor.backlog == Some(0)
    }

    async fn finish(&mut self) {
        self.world.start_all().await;
        for link in links() {
            self.publish(link.from, link.topic);
        }
        for round in 0.. {
            sleep(Duration::from_secs(10)).await;
            if self.judge().await {
                break;
            }
            let managers = [0, 1]
                .map(|side| [0, 1].map(|node| self.world.manager(side, node).unwrap().snapshot()));
            assert!(round < 60, "replication does not recover: {managers:#?}");
            for link in links() {
                // The topic may have no cursor yet.
                let _ = self.admin(link).unwrap().resume(link.topic, link.remote()).await;
            }
            self.operate().await;
        }
        for link in links() {
            self.verify(link).await;
        }
    }

    /// Only the poison messages and those that were given up may be missing.
    async fn verify(&self, link: Link) {
        let reader = self.world.leader(1 - link.from, link.topic).unwrap().log_remote().unwrap();
        let admin = self.admin(link).unwrap();
        let report = admin.verify(link.topic, link.remote(), &*reader, || {}).await.unwrap();
        let own = self.world.clusters[link.from].payloads(link.topic, None);
        let excused = own.iter().filter(|payload| self.is_excused(payload)).count() as u64;
        assert!(report.missing <= excused, "{link:?}: {report:?}");
        let others = [
            report.repeated,
            report.different,
            report.unexpected,
            report.reordered,
            report.backlog,
        ];
        assert_eq!((others, &*report.problems), ([0; 5], &[][..]), "{link:?}: {report:?}");
    }
}

fn run(count: u64) {
    let (first, mut claims) = (seed(), 0);
    for seed in first..first + count {
        eprintln!("history of GEOREPL_SEED={seed}");
        fastrand::seed(seed);
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_time().start_paused(true).build().unwrap().block_on(async {
            let mut history = History::new(seed).await;
            for _ in 0..STEPS {
                history.step().await;
            }
            history.finish().await;
            claims += history.claims;
        });
    }
    assert!(claims > 100 * count, "only {claims} reports were judged");
}

#[test]
fn brokers_lose_and_repeat_nothing_and_report_the_truth() {
    run(12);
}

#[test]
#[ignore = "it takes minutes; .ci/full runs it"]
fn many_histories_of_own_logs() {
    run(500);
}
