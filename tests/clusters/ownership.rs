//! A region's binding to its cluster, writer leases, and a cluster with too few bookies.

use georepl::cursor::{ManagedLedger, Refusal};
use georepl::storage::{BookKeeperConfig, Expected, Storage};
use georepl_tests::dump_metadata;
use zookeeper_client as zk;

use super::*;

async fn connect(rig: &Rig) -> Storage {
    Storage::bookkeeper(BookKeeperConfig::new(rig.uri())).await.expect("the cluster is up")
}

#[tokio::test(flavor = "multi_thread")]
async fn region_refuses_a_second_root_and_replicates_with_a_bookie_down() {
    let rig = Rig::up(&["--bookies", "3", "--no-autorecovery", "--no-sync"]);
    let (user, west, other) =
        (User::new(), format!("{}#west", rig.uri()), format!("{}-b", rig.uri()));
    let (zookeeper, store) = (rig.client().await, connect(&rig).await.store().clone());
    let open = zk::CreateMode::Persistent.with_acls(zk::Acls::anyone_all());
    let (layout, _) = zookeeper.get_data("/ledgers/LAYOUT").await.unwrap();
    zookeeper.mkdir("/ledgers-b/available/readonly", &open).await.unwrap();
    zookeeper.create("/ledgers-b/LAYOUT", &layout, &open).await.unwrap();
    user.publish(&west, "orders", &lines(0, 50));
    assert_refused(&user.run(&["status", "--region", &other]), 1, "not to /ledgers-b");

    // As version 0.1.0 wrote it.
    let bound = store.get_latest("region").await.unwrap().unwrap();
    let unbound = r#"{"format":1,"name":"west"}"#;
    store.put("region", unbound.into(), Expected::Version(bound.version)).await.unwrap();
    let before = dump_metadata(&*store).await;
    let delete = ["topic", "delete", "orders", "--yes", "--region", &other];
    assert_refused(&user.run(&delete), 1, "its ledgers are not in");
    user.answer(&["status", "--region", &west]);
    assert_eq!(user.consumed(&west, "orders"), lines(0, 50));
    assert_eq!(dump_metadata(&*store).await, before);
    user.publish(&west, "orders", &lines(50, 100));
    assert_eq!(store.get_latest("region").await.unwrap().unwrap().value, bound.value);

    rig.run(&["stop-bookie", "3"]);
    let east = user.directory("east");
    for published in [100, 0] {
        let report = user.report(&["replicate", "--from", &west, "--to", &east, "orders"]);
        assert_eq!(report["topics"][0]["published"], published);
    }
    assert_eq!(user.consumed(&east, "orders"), lines(0, 100));
    let status = user.run(&["status", "--region", &west]);
    assert_eq!(status.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&status.stdout).contains("georepl quorums"));
    let trim = ["topic", "retention", "orders", "--size", "0", "--yes", "--region", &west];
    assert_eq!(user.report(&trim)["deleted_entries"], 100);
    assert_eq!(user.consumed(&west, "orders"), lines(0, 0));
    user.answer(&["quorums", "--set", "2,2,2", "--region", &west]);
    user.publish(&west, "orders", &lines(100, 101));
}

/// No bookie is ever fenced here, which is the state after garbage collection.
#[tokio::test(flavor = "multi_thread")]
async fn owner_of_a_deleted_topic_gets_no_ack_from_real_bookies() {
    let (first, second) = (connect(rig()).await, connect(rig()).await);
    let (name, client) = ("leases/deleted", first.client(Default::default()));
    let old = ManagedLedger::open(name, client, first.store().clone(), Default::default());
    let old = old.await.unwrap();
    old.append("one".into()).await.unwrap();
    let (client, store) = (second.client(Default::default()), second.store().clone());
    ManagedLedger::delete_unopened(name, client, store, Default::default()).await.unwrap();
    old.append("two".into()).await.unwrap_err();
    assert!(matches!(old.refusal(), Some(Refusal::Fenced { .. })));
}

#[test]
fn follower_reads_what_an_owner_on_another_machine_appends() {
    let (reader, writer, region) = (User::new(), User::new(), address());
    writer.publish(&region, "tailed", &lines(0, 1));
    let follow = ["consume", "--region", &region, "tailed", "--follow", "--count", "3"];
    let mut follower = Process::start(&mut reader.georepl(&follow));
    let mut read = BufReader::new(follower.0.stdout.take().unwrap()).lines();
    assert_eq!(read.next().unwrap().unwrap(), "message 0");
    let mut publish = writer.georepl(&["publish", "--region", &region, "tailed"]);
    let mut publisher = Process::start(publish.stdin(Stdio::piped()));
    for line in lines(1, 3) {
        writeln!(publisher.0.stdin.as_mut().unwrap(), "{line}").unwrap();
        assert_eq!(read.next().unwrap().unwrap(), line);
    }
    assert!(publisher.0.wait().unwrap().success(), "the follower fenced nothing");
}
