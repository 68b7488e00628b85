//! Brokers with restrictive policies or unusual settings, and slow links.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use georepl::replicator::pulsar::PulsarConfig;

use super::commands::east;
use super::scenarios::Scene;
use super::{Clusters, SHARED};
use crate::shell::Shell;
use crate::west::{West, drained, names, restricted, until};

static CUSTOM: LazyLock<Clusters> = LazyLock::new(|| {
    Clusters::up(
        "--only east --conf replicatorPrefix=geo.repl --conf transactionCoordinatorEnabled=true",
    )
});

async fn custom_scenes() -> [Scene<'static>; 2] {
    Scene::both(&CUSTOM).await.map(|mut scene| {
        scene.west.options.replicator_prefix = "geo.repl".into();
        scene
    })
}

async fn to_shared(topic: &str) -> West {
    West::new(topic, &SHARED.servers.variable("EAST_BROKER")).await
}

#[test]
fn another_replicator_prefix_fails_check_and_replicate_until_it_is_set() {
    let (shell, topic) = (Shell::new(), CUSTOM.topic(&CUSTOM.namespace("east"), "t"));
    shell.publish(&topic);
    let route =
        format!("{topic} --from west --to {}?timeout=60", CUSTOM.servers.variable("EAST_BROKER"));
    assert_eq!(shell.check(&route, 1, "failed"), ["produce"]);
    let [_, said] = shell.run(&format!("replicate {route}"), 1);
    assert!(said.contains("replicatorPrefix"), "{said}");
    assert_eq!(shell.json("why --region west", 1)[0]["backlog"], 5);
    for command in ["check", "replicate"] {
        shell.run(&format!("{command} {route}&replicator-prefix=geo.repl"), 0);
    }
    assert_eq!(CUSTOM.numbers("east", &topic), [0, 1, 2, 3, 4]);
}

#[tokio::test(flavor = "multi_thread")]
async fn read_back_waits_for_an_open_transaction_and_not_for_its_marker() {
    for scene in custom_scenes().await {
        let transaction = |step| CUSTOM.java(format!("{step} east {}", scene.west.config.topic));
        let killed = scene.begin(50).await;
        transaction("begin");
        scene.lose_receipts(&killed).await;
        killed.shutdown(Duration::ZERO).await;
        let replicator = scene.west.start().await;
        names(&replicator, "an open transaction").await;
        transaction("abort");
        scene.arrives_once(&replicator, 0).await;
        assert_eq!(replicator.accounting().unresolved_doubts, 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn transaction_that_stays_open_is_counted_and_found_by_check() {
    let [mut scene, _] = custom_scenes().await;
    scene.west.east.read_back_timeout = Duration::from_secs(2);
    let topic = &scene.west.config.topic;
    CUSTOM.java(format!("begin east {topic}"));
    assert_eq!(scene.begin(50).await.accounting().unresolved_doubts, 1);
    let to =
        format!("{}?replicator-prefix=geo.repl&timeout=10", CUSTOM.servers.variable("EAST_BROKER"));
    assert_eq!(Shell::new().check(&format!("--to {to} {topic}"), 0, "warning"), ["read-back"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn link_of_one_megabyte_per_second_needs_one_session() {
    let [mut scene, _] = custom_scenes().await;
    scene.link("limit 1000000");
    scene.west.east = PulsarConfig::new(&scene.west.east.service_url);
    scene.west.config.limits = scene.west.remote().limits();
    let replicator = scene.begin(50).await;
    let (begun, sessions) = (Instant::now(), replicator.accounting().sessions);
    scene.west.publish(1_000, 10_000).await;
    scene.west.publish(1, 5_200_000).await;
    drained(&replicator).await;
    println!("15.2 MB took {:?}", begun.elapsed());
    assert_eq!(replicator.accounting().sessions, sessions);
    scene.arrives_once(&replicator, 0).await;
    // Reading the last entry takes longer than a request may.
    let topic = scene.west.config.topic.to_string();
    let needs = georepl::replicator::pulsar::Needs { topic, ..Default::default() };
    let findings = scene.west.remote().check(&[needs]).await;
    assert!(
        findings.iter().any(|found| found.detail.contains("latest entries are readable")),
        "{findings:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn producer_limit_does_not_hide_a_wrong_name() {
    let namespace = SHARED.namespace("east");
    SHARED.java(format!("admin east max-producers {namespace} 1"));
    let topic = SHARED.topic(&namespace, "t");
    SHARED.java(format!("connect east {topic}"));
    assert_eq!(
        Shell::new().check(&format!("--to {}#east {topic}", east()), 0, "warning"),
        ["name"]
    );
    let mut west = to_shared(&topic).await;
    (west.config.remote_cluster, west.east.cluster) = ("eats".into(), Some("eats".into()));
    west.store(&[restricted(0, "east")]).await;
    let replicator = west.start().await;
    names(&replicator, "eats is not verified").await;
    SHARED.java(format!("admin east max-producers {namespace} 2"));
    names(&replicator, "name is east, not eats").await;
    assert_eq!(west.acknowledged(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn read_back_needs_one_consumer_of_any_type() {
    for (kind, doubts) in [("Exclusive", 0), ("Failover", 0), ("Shared", 1), ("Key_Shared", 1)] {
        let [scene, _] = Scene::both(&SHARED).await;
        scene.admin("max-consumers NAMESPACE 1");
        scene.admin(&format!("subscription-type NAMESPACE {kind}"));
        let killed = scene.begin(50).await;
        scene.lose_receipts(&killed).await;
        killed.shutdown(Duration::ZERO).await;
        let replicator = scene.west.start().await;
        drained(&replicator).await;
        assert_eq!(scene.link("seen")["SEND"], 23, "{kind}");
        assert_eq!(replicator.accounting().unresolved_doubts, doubts, "{kind}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn topic_that_was_trimmed_to_nothing_is_not_taken_for_an_open_transaction() {
    let topic = format!("persistent://{}/t", SHARED.namespace("east"));
    SHARED.java(format!("produce east {topic} --count 3"));
    SHARED.java(format!("admin east unload {topic}"));
    SHARED.java_until(format!("admin east internals {topic}"), |stats| {
        SHARED.java(format!("admin east trim {topic}"));
        stats["numberOfEntries"] == 0
    });
    let mut west = to_shared(&topic).await;
    west.east.read_back_timeout = Duration::from_secs(60);
    west.publish(1, 50).await;
    let replicator = west.start().await;
    drained(&replicator).await;
    assert_eq!(replicator.accounting().unresolved_doubts, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn publish_rate_of_one_topic_does_not_hold_up_another() {
    let [limited, free] = [(); 2].map(|()| SHARED.namespace("east"));
    SHARED.java(format!("admin east publish-rate {limited} 100"));
    let slow = to_shared(&SHARED.topic(&limited, "t")).await;
    let fast = to_shared(&SHARED.topic(&free, "t")).await;
    slow.publish(20_000, 50).await;
    fast.publish(20_000, 50).await;
    let remote = slow.remote();
    let throttled = slow.start_to(remote.clone()).await;
    until(&throttled, || slow.acknowledged() > 500).await;
    let replicator = fast.start_to(remote).await;
    drained(&replicator).await;
    assert!(slow.acknowledged() < 20_000);
    assert_eq!([throttled, replicator].map(|one| one.accounting().sessions), [1, 1]);
}

#[test]
fn lookups_name_the_listener() {
    let topic = SHARED.topic(&SHARED.namespace("east"), "t");
    let [said, _] = Shell::new().run(&format!("check --to {}&listener=outside {topic}", east()), 1);
    assert!(said.contains("outside") && said.contains("listener"), "{said}");
}
