//! The binary and a real cluster.

use georepl::Region;
use georepl::replicator::EmbeddedTopics;

use super::SHARED;
use crate::shell::Shell;
use crate::west::{PATIENCE, West, drained, schema};

pub(super) fn east() -> String {
    let [broker, admin] = ["EAST_BROKER", "EAST_ADMIN"].map(|name| SHARED.servers.variable(name));
    format!("{broker}?admin={admin}&timeout=60")
}

#[test]
fn demo_passes_its_audit() {
    let report =
        Shell::new().json(&format!("demo --east {} --messages 5000 --topics 2", east()), 0);
    assert_eq!(report["topics"][1]["audit"]["entries"], 2_500);
}

#[test]
fn topics_are_created_with_their_partitions_and_each_run_goes_on_where_the_last_ended() {
    let (shell, root) = (Shell::new(), format!("persistent://{}/t", SHARED.namespace("east")));
    let topics =
        [format!("{root}-partition-0"), format!("{root}-partition-2"), format!("{root}-whole")];
    topics.iter().for_each(|topic| shell.publish(topic));
    let route = format!("--from west --to {}", east());
    assert_eq!(shell.check(&route, 1, "failed"), ["partitions", "partitions"]);

    let replicate = format!("replicate {route} {}", topics.join(" "));
    assert_eq!(shell.json(&format!("{replicate} --create-topics"), 0)["to"], "east");
    assert_eq!(SHARED.java(format!("admin east partitions-of {root}")), 3);
    shell.publish(&topics[1]);
    shell.run(&replicate, 0);
    assert_eq!(topics.map(|topic| SHARED.numbers("east", &topic).len()), [5, 10, 5]);
    assert_eq!(shell.json(&format!("verify {route}"), 0)["topics"][1]["matched"], 10);
    assert_eq!(shell.check(&route, 0, "warning"), [""; 0]);

    shell.publish(&root);
    let [_, said] = shell.run(&format!("replicate {route} {root}"), 1);
    assert!(said.contains("has 3 partitions at the remote, but is non-partitioned"), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_is_restored_with_its_schemas_and_partitions() {
    let (shell, root) = (Shell::new(), format!("persistent://{}/t", SHARED.namespace("east")));
    let [full, empty] = [0, 2].map(|index| format!("{root}-partition-{index}"));
    let region = Region::open(shell.0.path().join("west")).await.unwrap();
    region.topic(&empty).await.unwrap();
    let west = West::of(region, &full, &SHARED.servers.variable("EAST_BROKER")).await;
    west.publish_with(5, 50, Some(&schema("a"))).await;
    west.region.close().await.unwrap();
    drop(west);
    shell.run("replicate --from west --to backup --all", 0);

    let restore = format!("replicate --from backup --to {} --all --restore", east());
    assert_eq!(shell.json(&restore, 0)["topics"][0]["published"], 5);
    assert_eq!(shell.json(&restore, 0)["topics"][0]["published"], 0);
    assert_eq!(SHARED.numbers("east", &full), [0, 1, 2, 3, 4]);
    assert_eq!(SHARED.java(format!("admin east partitions-of {root}")), 3);
    assert_eq!(SHARED.java(format!("admin east schemas-of {root}")).as_array().unwrap().len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn check_names_what_would_fail() {
    let (shell, namespace, east) = (Shell::new(), SHARED.namespace("east"), east());
    let topic = SHARED.topic(&namespace, "t");
    assert_eq!(shell.check(&format!("--to {east}#north {topic}"), 1, "failed"), ["name"]);
    assert_eq!(shell.check(&format!("--to {east} persistent://no/such/t"), 1, "failed"), ["name"]);
    for _ in 0..2 {
        assert_eq!(
            shell.check(&format!("--to {east} {topic}-new"), 0, "warning"),
            ["partitions", "produce"]
        );
    }

    let region = Region::open(shell.0.path().join("west")).await.unwrap();
    let west = West::of(region, &topic, &SHARED.servers.variable("EAST_BROKER")).await;
    west.publish_with(1, 50, Some(&schema("a"))).await;
    let replicator = west.start().await;
    drained(&replicator).await;
    replicator.shutdown(PATIENCE).await;
    west.publish_with(1, 1_000, Some(&schema("a"))).await;
    west.publish_with(1, 50, Some(&schema("b"))).await;
    west.region.close().await.unwrap();
    drop((replicator, west));

    let route = format!("--from west --to {east}#east");
    assert_eq!(shell.check(&route, 1, "failed"), ["schema"]);
    SHARED.java(format!("admin east schemas {namespace} taken"));
    SHARED.limit(&topic, 400);
    assert_eq!(shell.check(&route, 1, "failed"), ["message-size"]);
    assert_eq!(shell.check(&route, 1, "warning"), [""; 0]);
    assert_eq!(SHARED.java(format!("admin east schemas-of {topic}")).as_array().unwrap().len(), 1);
}

#[test]
fn each_topic_is_created_when_it_and_its_namespace_exist() {
    let (shell, namespace) = (Shell::new(), SHARED.namespace("east"));
    let [orphan, early, late] = ["-later/t", "/early", "/late"]
        .map(|name| format!("persistent://{namespace}{name}-partition-0"));
    let has_arrived = |topic: &str| {
        SHARED.java_until(format!("admin east internals {topic}"), |stats| {
            stats["entriesAddedCounter"] == 5
        })
    };
    shell.publish(&orphan);
    shell.publish(&early);
    let replicate =
        format!("replicate --from west --to {} --create-topics {orphan} {early} {late}", east());
    assert_eq!(shell.json(&replicate, 1)["topics"][1]["published"], 5);
    let mut following = shell.spawn(&format!("{replicate} --follow"));
    following.says(&orphan);
    shell.publish(&late);
    SHARED.java(format!("admin east namespace {namespace}-later east"));
    has_arrived(&late);
    has_arrived(&orphan);
}
