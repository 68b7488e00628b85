//! Faults of east and of the link, each with deduplication on and off.

use std::num::NonZeroU32;
use std::time::{Duration, Instant};

use georepl::replicator::pulsar::Order;
use georepl::replicator::{Backoff, Replicator, StopReason};
use georepl::{OpenRegionError, Region};
use georepl_tests::rig::text;
use serde_json::Value;

use super::{Clusters, SHARED};
use crate::west::{PATIENCE, West, drained, message, names, schema, until};

/// A topic on its way to east, through a link that can be made to fail.
pub(super) struct Scene<'a> {
    clusters: &'a Clusters,
    namespace: String,
    topic: String,
    link: Value,
    pub(super) west: West,
}

impl<'a> Scene<'a> {
    /// One without deduplication, and one with.
    pub(super) async fn both(clusters: &'a Clusters) -> [Self; 2] {
        let namespaces = [(); 2].map(|()| clusters.namespace("east"));
        clusters.java(format!("admin east deduplicate {}", namespaces[1]));
        let [off, on] = namespaces.map(async |namespace| {
            let (topic, link) = (clusters.topic(&namespace, "t"), clusters.java("proxy open east"));
            let west = West::new(&topic, &text(&link["broker"])).await;
            Self { clusters, namespace, topic, link, west }
        });
        let (off, on) = (off.await, on.await);
        let deduplicates = |topic: &Value| topic["cursors"]["pulsar.dedup"].is_object();
        clusters.java_until(format!("admin east internals {}", on.topic), deduplicates);
        [off, on]
    }

    /// A replicator that has brought three messages of this size over.
    pub(super) async fn begin(&self, bytes: usize) -> Replicator {
        self.west.publish(3, bytes).await;
        let replicator = self.west.start().await;
        drained(&replicator).await;
        replicator
    }

    pub(super) fn link(&self, command: &str) -> Value {
        self.clusters.java(format!("proxy {} {command}", self.link["id"]))
    }

    pub(super) fn admin(&self, command: &str) {
        let command = command.replace("TOPIC", &self.topic).replace("NAMESPACE", &self.namespace);
        self.clusters.java(format!("admin east {command}"));
    }

    fn east(&self) -> Vec<u64> {
        self.clusters.numbers("east", &self.topic)
    }

    /// It stands at this entry and says why; east has all before it.
    async fn stands_at(&self, replicator: &Replicator, entry: u64, why: &str) {
        names(replicator, why).await;
        let sessions = replicator.accounting().sessions;
        until(replicator, || replicator.accounting().sessions > sessions + 1).await;
        let east = self.east();
        assert_eq!(self.west.acknowledged(), entry);
        assert!(east.starts_with(&Vec::from_iter(0..entry)) && !east.contains(&entry), "{east:?}");
    }

    /// Everything arrives by itself. Returns how many entries came twice; as many came late as are counted, and as are given.
    async fn arrives(&self, replicator: &Replicator, late: u64) -> u64 {
        drained(replicator).await;
        let (mut east, accounting) = (self.east(), replicator.accounting());
        let (stored, mut seen) = (east.len(), std::collections::BTreeSet::new());
        east.retain(|number| seen.insert(*number));
        assert!(seen.into_iter().eq(self.west.all()), "{} of {:?}", east.len(), self.west.all());
        let overtaken = east.windows(2).filter(|pair| pair[0] > pair[1]).count() as u64;
        assert_eq!((overtaken, accounting.out_of_order), (late, late));
        let repeated = (stored - east.len()) as u64;
        println!(
            "{}: {} entries, {repeated} repeated, {} sessions",
            self.topic,
            east.len(),
            accounting.sessions
        );
        repeated
    }

    pub(super) async fn arrives_once(&self, replicator: &Replicator, late: u64) {
        assert_eq!(self.arrives(replicator, late).await, 0);
    }

    /// Without deduplication, what the broker was still writing when its topic was read back comes twice.
    pub(super) async fn arrives_over_lost_links(&self, replicator: &Replicator) {
        let repeated = self.arrives(replicator, 0).await;
        let internals = self.clusters.java(format!("admin east internals {}", self.topic));
        let deduplicates = internals["cursors"]["pulsar.dedup"].is_object();
        assert!(repeated <= if deduplicates { 0 } else { replicator.accounting().sent_again });
    }

    /// Publishes 20 messages, which the broker stores and whose receipts are lost.
    pub(super) async fn lose_receipts(&self, replicator: &Replicator) {
        let receipts = || self.link("seen")["SEND_RECEIPT"].as_u64().unwrap();
        let before = receipts();
        self.link("swallow 20");
        self.west.publish(20, 50).await;
        until(replicator, || receipts() == before + 20).await;
    }

    /// Publishes, and waits until the first of that is acknowledged.
    pub(super) async fn set_in_motion(&self, replicator: &Replicator, count: u64) {
        let before = self.west.topic.ledger().end().get();
        self.west.publish(count, 100).await;
        until(replicator, || self.west.acknowledged() > before).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn too_long_for_topic() {
    // Where entries of its size were taken before, its successors do not wait for it.
    for (taken, order, late) in
        [(50, Order::Pipelined, 0), (1_000, Order::Pipelined, 1), (1_000, Order::Strict, 0)]
    {
        for mut scene in Scene::both(&SHARED).await {
            scene.west.east.order = order;
            let replicator = scene.begin(taken).await;
            SHARED.limit(&scene.topic, 400);
            scene.west.publish_sizes(&[&[50, 1_000][..], &[50; 20]].concat(), None).await;
            scene.stands_at(&replicator, 4, "maximum message size").await;
            scene.admin("no-message-bytes TOPIC");
            scene.west.publish(2, 50).await;
            scene.arrives_once(&replicator, late).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn too_long_for_broker() {
    for scene in Scene::both(&SHARED).await {
        let replicator = scene.begin(50).await;
        scene.west.publish_sizes(&[200_000, 50, 50], None).await;
        scene.stands_at(&replicator, 3, "maxMessageSize is 100000").await;
        assert_eq!(scene.link("seen")["SEND"], 3);
        replicator.skip(1).await.unwrap();
        drained(&replicator).await;
        assert_eq!(scene.east(), [0, 1, 2, 4, 5]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn spoiled() {
    for (order, late) in [(Order::Pipelined, 1), (Order::Strict, 0)] {
        for mut scene in Scene::both(&SHARED).await {
            scene.west.east.order = order;
            let replicator = scene.begin(50).await;
            scene.link("spoil 1");
            scene.west.publish(30, 50).await;
            scene.arrives_once(&replicator, late).await;
            assert_eq!(scene.link("seen")["SEND"], 3 + 30 + 1);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_in_memory() {
    let [scene, _] = Scene::both(&SHARED).await;
    let replicator = scene.begin(50).await;
    let mut entry = message(3, 50, None).to_vec();
    *entry.last_mut().unwrap() ^= 1;
    scene.west.store(&[entry.into()]).await;
    scene.stands_at(&replicator, 3, "ChecksumError").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn quota() {
    for scene in Scene::both(&SHARED).await {
        let replicator = scene.begin(10_000).await;
        scene.admin("quota NAMESPACE 20000");
        // The broker looks at its quotas in its own time, and closes the producer then.
        until(&replicator, || replicator.accounting().links_lost > 0).await;
        names(&replicator, "quota").await;
        scene.west.publish(160, 1_000).await;
        scene.stands_at(&replicator, 3, "the remote is not accepting writes").await;
        scene.admin("no-quota NAMESPACE");
        scene.arrives_once(&replicator, 0).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn schema_is_refused_and_then_allowed() {
    for scene in Scene::both(&SHARED).await {
        scene.west.publish_with(2, 50, Some(&schema("a"))).await;
        let replicator = scene.west.start().await;
        drained(&replicator).await;
        // By the default strategy too, should the broker be late with this.
        scene.admin("schemas NAMESPACE refused");
        scene.west.publish_with(2, 50, Some(&schema("b"))).await;
        scene.west.publish_with(2, 50, Some(&schema("a"))).await;
        scene.stands_at(&replicator, 2, "rejected its schema").await;
        scene.admin("schemas NAMESPACE taken");
        scene.arrives_once(&replicator, 0).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn topic_that_enforces_schemas_gets_only_messages_that_have_one() {
    let [scene, _] = Scene::both(&SHARED).await;
    scene.west.publish_with(1, 50, Some(&schema("a"))).await;
    let replicator = scene.west.start().await;
    drained(&replicator).await;
    scene.admin("enforce-schemas NAMESPACE");
    SHARED.java_until(format!("produce east {} --count 0", scene.topic), Value::is_object);
    scene.link("cut");
    scene.west.publish_with(1, 50, Some(&schema("a"))).await;
    scene.west.publish(1, 50).await;
    names(&replicator, "the topic enforces schema validation").await;
    assert_eq!(scene.west.acknowledged(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn cuts() {
    let mut rng = fastrand::Rng::with_seed(georepl_tests::seed());
    for scene in Scene::both(&SHARED).await {
        let replicator = scene.begin(100).await;
        for _ in 0..15 {
            scene.link(&format!("cut-at {}", rng.u32(1..1_300)));
            scene.west.publish(1_334, 100).await;
            drained(&replicator).await;
        }
        assert!(replicator.accounting().links_lost >= 15);
        scene.arrives_over_lost_links(&replicator).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_cuts() {
    for scene in Scene::both(&SHARED).await {
        let replicator = scene.begin(50).await;
        for cut in ["cut", "refuse"].repeat(6) {
            scene.link(cut);
            scene.west.publish(5, 50).await;
            scene.link("mend");
            drained(&replicator).await;
        }
        scene.arrives_once(&replicator, 0).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_receipts() {
    for scene in Scene::both(&SHARED).await {
        let replicator = scene.begin(50).await;
        scene.link("swallow 7");
        scene.west.publish(30, 50).await;
        until(&replicator, || scene.link("seen")["SEND_RECEIPT"] == 33).await;
        names(&replicator, "waiting for receipts for 7 entries").await;
        assert_eq!(scene.west.acknowledged(), 3);
        scene.link("cut");
        scene.arrives_once(&replicator, 0).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn east_unloads() {
    for scene in Scene::both(&SHARED).await {
        let replicator = scene.begin(100).await;
        for _ in 0..6 {
            scene.set_in_motion(&replicator, 3_334).await;
            scene.admin("unload TOPIC");
        }
        scene.arrives_once(&replicator, 0).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn strict_order_is_kept_under_cuts_and_unloads() {
    let mut rng = fastrand::Rng::with_seed(georepl_tests::seed());
    for mut scene in Scene::both(&SHARED).await {
        scene.west.east.order = Order::Strict;
        let replicator = scene.begin(100).await;
        for _ in 0..3 {
            // Successors in flight would overtake this one.
            scene.link("spoil 3");
            scene.link(&format!("cut-at {}", rng.u32(10..50)));
            scene.west.publish(60, 100).await;
            drained(&replicator).await;
            scene.set_in_motion(&replicator, 100).await;
            scene.admin("unload TOPIC");
            drained(&replicator).await;
        }
        scene.arrives_over_lost_links(&replicator).await;
        // With one entry in flight, the end of a session costs one send at most.
        let (sends, accounting) =
            (scene.link("seen")["SEND"].as_u64().unwrap(), replicator.accounting());
        assert!(accounting.links_lost >= 3, "{accounting:?}");
        assert!(sends < scene.west.all().end + accounting.sessions, "{sends}: {accounting:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn why_names_a_spoiled_entry_a_cut_an_unload_and_the_rate() {
    // The next attempt would end these causes before anybody has looked.
    let never = Backoff { first: 10 * PATIENCE, longest: 10 * PATIENCE };
    for mut scene in Scene::both(&SHARED).await {
        scene.west.config.limits.refused_backoff = never;
        let replicator = scene.begin(50).await;
        scene.link("spoil 1");
        scene.west.publish(1, 50).await;
        names(&replicator, "ChecksumError").await;
    }
    let cut: fn(&Scene<'_>) = |scene| drop(scene.link("cut"));
    for (fault, why) in [
        (cut, "closed the connection|Connection reset"),
        (|scene| scene.admin("unload TOPIC"), "closed the producer"),
    ] {
        for mut scene in Scene::both(&SHARED).await {
            scene.west.config.limits.open_backoff = never;
            let replicator = scene.begin(50).await;
            fault(&scene);
            names(&replicator, why).await;
        }
    }
    for mut scene in Scene::both(&SHARED).await {
        scene.west.config.limits.entries_per_second = NonZeroU32::new(5);
        let replicator = scene.begin(50).await;
        scene.west.publish(10 * PATIENCE.as_secs(), 50).await;
        names(&replicator, "rate limit").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn west_unloads() {
    for mut scene in Scene::both(&SHARED).await {
        let directory = tempfile::tempdir().unwrap();
        let url = text(&scene.link["broker"]);
        let open = async |old: West| {
            let (topic, published, begun) =
                (old.config.topic.clone(), old.all().end.into(), Instant::now());
            drop(old);
            // The directory is free when the last task has let go of its files.
            let region = loop {
                match Region::builder().name("west").open(directory.path()).await {
                    Err(OpenRegionError::InUse { .. }) if begun.elapsed() < PATIENCE => {
                        tokio::task::yield_now().await
                    }
                    opened => break opened.unwrap(),
                }
            };
            West { published, ..West::of(region, &topic, &url).await }
        };
        for _ in 0..6 {
            scene.west = open(scene.west).await;
            let replicator = scene.west.start().await;
            scene.set_in_motion(&replicator, 3_334).await;
            replicator.shutdown(Duration::ZERO).await;
            scene.west.region.close().await.unwrap();
        }
        scene.west = open(scene.west).await;
        scene.arrives_once(&scene.west.start().await, 0).await;
    }
}

/// Then the broker has forgotten what it deduplicates by, and what is in doubt lies some ledgers back among those of others.
#[tokio::test(flavor = "multi_thread")]
async fn both_sides_begin_anew_with_entries_in_doubt() {
    for scene in Scene::both(&SHARED).await {
        let replicator = scene.begin(50).await;
        // Without receipts, the send limit stays at its initial 256 entries.
        scene.link("swallow 250");
        scene.west.publish(250, 50).await;
        until(&replicator, || scene.link("seen")["SEND_RECEIPT"] == 253).await;
        replicator.shutdown(Duration::ZERO).await;
        for from in [1_000, 1_040] {
            scene.admin("unload TOPIC");
            SHARED.java(format!("produce east {} --from {from} --count 40 --batch 2", scene.topic));
        }
        scene.admin("unload TOPIC");
        scene.west.publish(1, 50).await;
        drained(&scene.west.start().await).await;
        assert_eq!(scene.east(), Vec::from_iter((0..253).chain(1_000..1_080).chain([253])));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rate() {
    let runs = Scene::both(&SHARED).await.map(async |mut scene| {
        scene.west.config.limits.entries_per_second = NonZeroU32::new(50);
        scene.west.publish(300, 100).await;
        let (begun, replicator) = (Instant::now(), scene.west.start().await);
        drained(&replicator).await;
        println!("300 entries at 50 a second: {:?}", begun.elapsed());
        assert!(begun.elapsed() > Duration::from_millis(5_800));
        scene.arrives_once(&replicator, 0).await;
    });
    futures::future::join_all(runs).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn first_use_while_down() {
    for scene in Scene::both(&SHARED).await {
        scene.link("refuse");
        let replicator = scene.west.start().await;
        scene.west.publish(2, 100).await;
        scene.stands_at(&replicator, 0, "cannot connect after").await;
        scene.link("mend");
        scene.arrives_once(&replicator, 0).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn second_process_waits_for_the_first_and_a_terminated_topic_ends_it() {
    let [scene, _] = Scene::both(&SHARED).await;
    let first = scene.begin(50).await;
    let other = West::new(&scene.topic, &text(&scene.link["broker"])).await;
    let second = other.start().await;
    names(&second, "ProducerBusy").await;
    drop(first);
    names(&second, "waiting for new entries").await;
    scene.admin("terminate TOPIC");
    other.publish(1, 60).await;
    names(&second, "operator action needed").await;
    assert!(matches!(second.drained().await.unwrap_err().reason, StopReason::RemoteTerminated(_)));
    assert_eq!(other.acknowledged(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn broker_stands_still_is_killed_and_comes_back_with_a_higher_limit() {
    let clusters = Clusters::up("--only east --conf maxMessageSize=100000");
    // That limit is raised by a restart alone.
    let mut held = Vec::new();
    for scene in Scene::both(&clusters).await {
        let replicator = scene.begin(50).await;
        scene.west.publish_sizes(&[200_000, 50, 50], None).await;
        scene.stands_at(&replicator, 3, "maxMessageSize is 100000").await;
        held.push((replicator, scene));
    }
    let mut running = Vec::new();
    for mut scene in Scene::both(&clusters).await {
        scene.west.config.limits.receipt_timeout = Duration::from_secs(5);
        scene.west.config.limits.open_timeout = Duration::from_secs(10);
        running.push((scene.begin(100).await, scene));
    }
    for (fault, relief, why) in [
        ("pause", &["resume", "east"][..], "waiting for receipts|cannot connect"),
        ("kill", &["start", "east", "maxMessageSize=300000"], "cannot connect"),
    ] {
        for (replicator, scene) in &running {
            scene.set_in_motion(replicator, 5_000).await;
        }
        clusters.servers.run(&[fault, "east"]);
        for (replicator, scene) in &running {
            scene.west.publish(100, 100).await;
            names(replicator, why).await;
        }
        let last = &running[1].0;
        until(last, || last.why().to_string().contains("cannot connect after")).await;
        clusters.servers.run(relief);
        for (replicator, scene) in &running {
            scene.arrives_over_lost_links(replicator).await;
        }
    }
    for (replicator, scene) in &held {
        scene.arrives_once(replicator, 0).await;
    }
}
