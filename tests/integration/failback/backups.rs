//! A seeded history of two regions in directories that are backed up and restored. Either may be a source, a remote
//! or both.
//!
//! The operator runs one command on one topic. If that finds a loss, the operator then follows only `why`. The
//! messages in both regions judge every report.

use std::collections::{BTreeMap, BTreeSet};

use georepl::__private::{prepare_for_recreation, remove_drained};
use georepl::Message;
use georepl::admin::{Rejoin, ReplicationStatus};
use georepl::cursor::Retention;

use super::directories::{Directories, Link, text_of};
use super::*;

const EVENTS: usize = 4;
const ADVICE_ROUNDS_MAX: usize = 8;
const WEST: &str = "west";
const EAST: &str = "east";

struct World {
    random: fastrand::Rng,
    links: &'static [Link],
    regions: Directories,
    topics: Vec<String>,
    published: u64,
    /// By region, `published` at its last backup.
    backed_up: BTreeMap<&'static str, u64>,
    /// The messages that their origin has lost in a restore.
    lost: BTreeSet<String>,
    /// Those of them that were lost before the last restore, or that a rejoin has counted since.
    lost_earlier: BTreeSet<String>,
    /// The messages that an operator has skipped.
    skipped: BTreeSet<String>,
    /// Those of them that their origin's backup still has to send.
    skipped_since_backup: BTreeSet<String>,
    /// The topics that a seek has continued.
    sought: BTreeSet<String>,
}

#[tokio::test]
async fn advice_after_restored_backups_delivers_every_kept_message_once() {
    live_through(georepl_tests::seed(), 1).await;
}

#[tokio::test]
#[ignore = "thorough: .ci/run"]
async fn thorough_advice_after_restored_backups_delivers_every_kept_message_once() {
    let histories = std::env::var("GEOREPL_SEEDS").map_or(4, |count| count.parse().unwrap());
    live_through(georepl_tests::seed().wrapping_add(1), histories).await;
}

async fn live_through(first: u64, histories: u64) {
    for seed in (0..histories).map(|n| first.wrapping_add(n)) {
        let mut world = World::new(seed).await;
        for _ in 0..EVENTS {
            for name in [EAST, WEST] {
                world.traffic().await;
                if world.random.u8(..3) > 0 {
                    world.back_up(name).await;
                }
            }
            world.traffic().await;
            world.traffic().await;
            world.lost_earlier.clone_from(&world.lost);
            let restored = [&[WEST][..], &[WEST], &[EAST], &[WEST, EAST]];
            for name in world.random.choice(restored).unwrap() {
                world.restore(name).await;
            }
            world.recover().await;
        }
        world.regions.close_all().await;
    }
}

impl World {
    async fn new(seed: u64) -> Self {
        let links = [&[(WEST, EAST)][..], &[(WEST, EAST), (EAST, WEST)]][seed as usize % 2];
        println!("GEOREPL_SEED={seed}: {links:?}");
        let mut world = Self {
            random: fastrand::Rng::with_seed(seed),
            links,
            regions: Directories::new(&[WEST, EAST]).await,
            topics: Vec::new(),
            published: 0,
            backed_up: BTreeMap::new(),
            lost: BTreeSet::new(),
            lost_earlier: BTreeSet::new(),
            skipped: BTreeSet::new(),
            skipped_since_backup: BTreeSet::new(),
            sought: BTreeSet::new(),
        };
        for _ in 0..3 {
            let topic = world.new_topic();
            for (from, _) in links {
                world.publish(from, &topic).await;
            }
        }
        for name in [WEST, EAST] {
            world.back_up(name).await;
        }
        for link in links {
            assert!(world.replicate_all(*link).await);
        }
        world
    }

    /// Leaves backlogs, and topics without a cursor.
    async fn traffic(&mut self) {
        for _ in 0..self.random.usize(1..4) {
            let link @ (from, to) = *self.random.choice(self.links).unwrap();
            let topic = match self.random.u8(..8) {
                0 => self.new_topic(),
                _ => self.any_topic(),
            };
            self.publish(from, &topic).await;
            if self.random.bool() {
                let topic = self.random.choice(self.topics_of(from).await).unwrap();
                if self.random.u8(..4) == 0 {
                    self.skip(link, &topic).await;
                }
                assert_eq!(self.replicate(link, &topic).await, None, "{from} to {to}");
            }
        }
        if self.random.bool() {
            let link = *self.random.choice(self.links).unwrap();
            assert!(self.replicate_all(link).await);
        }
    }

    /// Lets retention delete what west has replicated. A two-way pair would need those entries for a refill.
    async fn trim(&mut self) {
        let topic = self.random.choice(self.topics_of(WEST).await).unwrap();
        let admin = self.admin((WEST, EAST));
        if self.links.len() == 1
            && admin.why(std::slice::from_ref(&topic)).await.is_ok_and(|rows| !rows.is_empty())
        {
            let expire = |retention: &mut Retention| *retention = Retention::NONE;
            let change = admin.update_retention(&topic, expire, Mode::Force).await.unwrap();
            println!("west trims {topic}: {:?}", change.deleted);
            admin.remove_retention(&topic, Mode::Force).await.unwrap();
        }
    }

    /// Skips the first message of the backlog. Only in a one-way pair does the test know which that is.
    async fn skip(&mut self, link @ (from, to): Link, topic: &str) {
        let lacking = self.lacking(link, topic).await;
        let first = lacking.into_iter().find(|message| !self.skipped.contains(message));
        if let Some(message) = first.filter(|_| self.links.len() == 1)
            && let Ok(report) = self.admin(link).skip(topic, to, 1, Mode::DryRun).await
            && report.backlog as usize + 1 == self.undelivered(link, topic).await
        {
            println!("{from} skips {message}");
            self.admin(link).skip(topic, to, 1, Mode::Force).await.unwrap();
            self.skipped.insert(message.clone());
            self.skipped_since_backup.insert(message);
        }
    }

    /// The guide's steps after a restore.
    async fn recover(&mut self) {
        if self.random.bool() {
            self.trim().await;
        }
        if self.random.bool() {
            let (from, _) = *self.random.choice(self.links).unwrap();
            let topic = self.any_topic();
            self.publish(from, &topic).await;
        }
        for link in self.links.iter().copied() {
            let topic = self.random.choice(self.topics_of(link.0).await).unwrap();
            if !self.finds_loss(link, &topic).await {
                self.replicate_all(link).await;
            }
        }
        self.follow_advice().await;
        self.judge().await;
        // The producers create the topics again that only the remote has.
        for link @ (from, _) in self.links.iter().copied() {
            let kept = self.topics_of(from).await;
            let mut lost =
                Vec::from_iter(self.topics.iter().filter(|topic| !kept.contains(topic)).cloned());
            self.random.shuffle(&mut lost);
            self.replicate_all(link).await;
            for topic in lost {
                self.publish(from, &topic).await;
                assert_eq!(self.replicate(link, &topic).await, None);
            }
        }
    }

    /// Runs a command on one topic.
    async fn finds_loss(&mut self, link @ (from, to): Link, topic: &str) -> bool {
        let (admin, topics) = (self.admin(link), [topic.to_owned()]);
        let command = self.random.u8(..4);
        println!("{from} runs command {command} on {topic}");
        match command {
            0 => self.replicate(link, topic).await.is_some(),
            1 => admin
                .resend(to, &topics, Mode::Force)
                .await
                .is_ok_and(|report| report.unchanged.is_empty()),
            2 => {
                let report = self.rejoin(link, &topics).await;
                !report.changed.is_empty() || !report.unselected.is_empty()
            }
            _ => {
                let refusal = remove_drained(&admin, to, &topics, Mode::DryRun).await.err();
                let is_lost =
                    refusal.is_some_and(|error| error.to_string().contains("has lost entries"));
                is_lost && remove_drained(&admin, to, &topics, Mode::Force).await.is_err()
            }
        }
    }

    /// Only a replication gives a topic its cursor, and a report says nothing of a topic without one. Returns whether
    /// there was such a topic.
    async fn start_new_topics(&self, link @ (from, _): Link) -> bool {
        let known = self.admin(link).why(&[]).await.unwrap();
        let mut topics = self.topics_of(from).await;
        topics.retain(|topic| known.iter().all(|status| status.topic != *topic));
        for topic in &topics {
            self.replicate(link, topic).await;
        }
        !topics.is_empty()
    }

    async fn follow_advice(&mut self) {
        for _ in 0..ADVICE_ROUNDS_MAX {
            let mut is_green = true;
            for link in self.links.iter().copied() {
                is_green &= !self.start_new_topics(link).await;
                for status in self.admin(link).why(&[]).await.unwrap() {
                    // The remedy of an earlier topic may have covered this one.
                    let now = self.admin(link).why(&[status.topic]).await.unwrap().remove(0);
                    if now.stuck {
                        is_green = false;
                        self.obey(link, &now).await;
                    }
                }
            }
            if is_green {
                return;
            }
        }
        panic!("the advice does not end green");
    }

    async fn obey(&mut self, link @ (from, to): Link, stuck: &ReplicationStatus) {
        let (admin, ReplicationStatus { topic, why, .. }) = (self.admin(link), stuck);
        println!("why, {from} to {to}, {topic}: {why}");
        if why.contains("georepl rejoin") {
            if self.random.bool() {
                let failure = self.replicate(link, topic).await.unwrap();
                assert!(failure.contains("georepl rejoin"), "{failure}");
            }
            let lacks_nothing = self.lacking(link, topic).await.is_empty();
            if lacks_nothing && self.random.u8(..3) == 0 {
                println!("{from} seeks to latest");
                admin.seek(topic, to, StartAt::Latest, Mode::Force).await.unwrap();
                self.sought.insert(topic.clone());
                return;
            }
            self.rejoin(link, &[]).await;
        } else if why.contains("georepl resend") {
            let report = admin.resend(to, &[], Mode::Force).await.unwrap();
            println!("{from} resends: {report:?}");
            // A manual seek may have passed the entries that reuse the positions of the lost ones.
            if self.sought.contains(topic)
                && report.failed.get(topic).is_some_and(|cause| cause.contains("and seek to it"))
            {
                let first_missing = self.first_missing(link, topic).await;
                admin.seek(topic, to, first_missing, Mode::Force).await.unwrap();
            }
        } else if why.contains("refill it") && !self.own(to, to, topic).await.is_empty() {
            println!("{to} has created the topic again, so {from} resends it");
            let report = admin.resend(to, std::slice::from_ref(topic), Mode::Force).await.unwrap();
            assert_eq!(report.changed, [&**topic], "{report:?}");
        } else if why.contains("refill it") {
            admin.seek(topic, to, StartAt::Earliest, Mode::Force).await.unwrap();
        }
        self.replicate(link, topic).await;
    }

    /// Compares the dry run with the messages, and with the real run.
    async fn rejoin(&mut self, link @ (from, to): Link, topics: &[String]) -> Rejoin {
        let (admin, remote) = (self.admin(link), self.regions.remote(to));
        let rejoin = |mode| admin.rejoin(&remote, &*self.regions[to], topics, mode);
        let plan = rejoin(Mode::DryRun).await.unwrap();
        println!("{from} rejoins {to}: {plan:?}");
        if !plan.changed.is_empty() {
            assert_eq!(
                rejoin(Mode::Guarded).await.unwrap_err().kind(),
                georepl::ErrorKind::Unconfirmed
            );
        }
        let done = rejoin(Mode::Force).await.unwrap();
        assert!(done.failed.values().all(|cause| !cause.contains("another region")), "{done:?}");
        assert_eq!(format!("{:?}", done.changed), format!("{:?}", plan.changed));
        for topic in &plan.unchanged {
            let (kept, copies) =
                (self.own(from, from, topic).await, self.own(to, from, topic).await);
            let earlier = copies.iter().take_while(|copy| !kept.contains(copy)).count() as u64;
            let counted = plan.recreated.get(topic).copied().unwrap_or(0);
            let is_new = copies.first().is_some_and(|copy| !self.lost_earlier.contains(copy));
            let ledger = self.regions[from].inspect(topic).await.unwrap().unwrap();
            let is_exact = is_new && ledger.trimmed_entries().await == 0;
            assert!(counted <= earlier && (counted == earlier || !is_exact), "{topic}: {copies:?}");
        }
        for found in &plan.changed {
            assert_eq!(self.replicate(link, &found.topic).await, None);
            let lacking = self.lacking(link, &found.topic).await;
            let lost =
                lacking.iter().filter(|message| self.skipped_since_backup.contains(*message));
            assert_eq!((found.lost, found.may_repeat), (lost.count() as u64, 0), "{lacking:?}");
            let copies = self.own(to, from, &found.topic).await;
            let among = |lost: &BTreeSet<String>| {
                copies.iter().filter(|copy| lost.contains(*copy)).count() as u64
            };
            // The backup may be older than the rejoin that has counted the earlier ones.
            let only_there = among(&self.lost) - among(&self.lost_earlier)..=among(&self.lost);
            assert!(only_there.contains(&found.only_at_remote), "{found:?}: {copies:?}");
            self.lost_earlier.extend(copies.into_iter().filter(|copy| self.lost.contains(copy)));
        }
        done
    }

    async fn judge(&self) {
        for link @ (from, to) in self.links.iter().copied() {
            for topic in self.topics_of(from).await {
                let copies = self.own(to, from, &topic).await;
                assert_eq!(BTreeSet::from_iter(&copies).len(), copies.len(), "{topic}: {copies:?}");
                let kept = self.own(from, from, &topic).await;
                let places =
                    copies.iter().filter_map(|copy| kept.iter().position(|own| own == copy));
                assert!(
                    places.is_sorted(),
                    "{topic}: {from} has {kept:?}, and {to} has {copies:?}"
                );
                let lacking = self.lacking(link, &topic).await;
                assert_eq!(
                    self.undelivered(link, &topic).await,
                    0,
                    "{to} lacks {lacking:?} of {topic}"
                );
                let admin = self.admin(link);
                let report = admin.verify(&topic, to, &*self.regions[to], || ()).await.unwrap();
                assert!(
                    report.faults() == lacking.len() as u64 && report.problems.is_empty(),
                    "{from}, {topic}: {lacking:?}, {report:?}"
                );
            }
        }
    }

    async fn back_up(&mut self, name: &'static str) {
        self.regions.back_up(name, "backup").await;
        self.backed_up.insert(name, self.published);
        self.skipped_since_backup.retain(|message| !message.starts_with(name));
    }

    async fn restore(&mut self, name: &'static str) {
        self.regions.restore(name, "backup").await;
        let newer = self.backed_up[name] + 1..=self.published;
        self.lost.extend(newer.map(|number| format!("{name} {number}")));
    }

    fn admin(&self, link: Link) -> Admin {
        self.regions.admin(link)
    }

    fn new_topic(&mut self) -> String {
        let topic = format!("persistent://public/default/t{}", self.topics.len());
        self.topics.push(topic.clone());
        topic
    }

    fn any_topic(&mut self) -> String {
        self.random.choice(&self.topics).unwrap().clone()
    }

    async fn topics_of(&self, name: &str) -> Vec<String> {
        self.regions[name].topics().await.unwrap()
    }

    async fn publish(&mut self, name: &str, topic: &str) {
        for _ in 0..self.random.u8(1..5) {
            self.published += 1;
            let message = Message::now(format!("{name} {}", self.published));
            self.regions[name].publish(topic, message).await.unwrap();
        }
        println!("{name} publishes up to {} to {topic}", self.published);
    }

    /// The messages in the region `name` that were published in `origin`.
    async fn own(&self, name: &str, origin: &str, topic: &str) -> Vec<String> {
        let mut messages = self.regions.messages(name, topic).await;
        messages.retain(|message| message.starts_with(origin));
        messages
    }

    async fn lacking(&self, (from, to): Link, topic: &str) -> Vec<String> {
        let (mut kept, copies) =
            (self.own(from, from, topic).await, self.own(to, from, topic).await);
        kept.retain(|message| !copies.contains(message));
        kept
    }

    async fn first_missing(&self, link @ (from, _): Link, topic: &str) -> StartAt {
        let lacking = self.lacking(link, topic).await;
        let is_missing = |entry: &georepl::cursor::Entry| {
            let text = text_of(entry);
            lacking.contains(&text) && !self.skipped.contains(&text)
        };
        let ledger = self.regions[from].inspect(topic).await.unwrap().unwrap();
        let first = entries(&ledger).await.into_iter().find(is_missing);
        first.map_or(StartAt::Latest, |entry| StartAt::Position(entry.position))
    }

    /// How many the remote lacks although no operator has skipped them.
    async fn undelivered(&self, link: Link, topic: &str) -> usize {
        let lacking = self.lacking(link, topic).await;
        lacking.iter().filter(|message| !self.skipped.contains(*message)).count()
    }

    /// As `replicate --all`. Returns whether all topics have succeeded.
    async fn replicate_all(&self, link @ (from, to): Link) -> bool {
        prepare_for_recreation(self.admin(link).manager(), &self.regions.remote(to)).await.unwrap();
        let mut has_succeeded = true;
        for topic in self.topics_of(from).await {
            has_succeeded &= self.replicate(link, &topic).await.is_none();
        }
        has_succeeded
    }

    /// Returns the failure.
    async fn replicate(&self, link: Link, topic: &str) -> Option<String> {
        self.regions.replicate(link, topic, Options::new()).await
    }
}
