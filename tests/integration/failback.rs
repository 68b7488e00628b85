//! Restores, forwarding, and the schemas that travel with them.

mod backups;
mod directories;
mod history;
mod mesh;
mod rejoined;
mod reports;
mod standby;
mod watermarks;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use georepl::admin::Mode;
use georepl::cursor::StartAt;
use georepl::manager::{Options, Progress, Remote, Start};
use georepl::replicator::message::{Frame, MessageMetadata, compose};
use georepl::replicator::{
    EmbeddedRemote, EmbeddedSchemas, EmbeddedTopics, FaultyRemote, RemoteFaults, Schema,
    SchemaSource,
};
use georepl::{Admin, Manager, Region};
use georepl_tests::entries;

const ORDERS: &str = "persistent://public/default/orders";
const TIMEOUT: Duration = Duration::from_secs(300);

fn region(name: &str) -> Arc<Region> {
    Arc::new(Region::builder().name(name).in_memory())
}

async fn publish(region: &Region, payload: &str) {
    publish_with(region, payload, None).await;
}

async fn publish_with(region: &Region, payload: &str, schema_version: Option<Bytes>) {
    let frame =
        compose(&MessageMetadata { schema_version, ..Default::default() }, payload.as_bytes());
    region.topic(ORDERS).await.expect("it opens").publish(frame).await.expect("it is stored");
}

async fn frames(region: &Region) -> Vec<Frame> {
    let topic = region.topic(ORDERS).await.expect("it opens");
    let frame = |entry: georepl::cursor::Entry| Frame::parse(entry.payload).expect("a message");
    entries(topic.ledger()).await.into_iter().map(frame).collect()
}

/// The payloads, each with its origin if it was replicated.
async fn contents(region: &Region) -> Vec<String> {
    let show = |frame: &Frame| {
        frame.verify().expect("it is intact");
        let origin = frame.metadata().expect("it decodes").replicated_from;
        let origin = origin.map(|origin| format!("@{origin}")).unwrap_or_default();
        format!("{}{origin}", String::from_utf8_lossy(&frame.payload()))
    };
    frames(region).await.iter().map(show).collect()
}

async fn until(condition: impl Fn() -> bool) {
    let wait = async {
        let start = tokio::time::Instant::now();
        while !condition() {
            // A wait of many virtual minutes needs few checks.
            tokio::time::sleep(Duration::from_millis(10).max(start.elapsed() / 50)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, wait).await.expect("the condition becomes true");
}

async fn run(from: &Arc<Region>, to: &Arc<Region>, options: Options) -> Progress {
    let manager = Manager::new(from.clone());
    let replication = manager.start(ORDERS, &Remote::region(to.clone()), options.until_drained());
    tokio::time::timeout(TIMEOUT, replication.expect("it starts").finished())
        .await
        .expect("it finishes")
}

/// Returns how many entries the remote stored.
async fn copy(from: &Arc<Region>, to: &Arc<Region>, options: Options) -> u64 {
    let progress = run(from, to, options).await;
    assert_eq!(progress.failed, None);
    progress.published
}

#[tokio::test(start_paused = true)]
async fn a_lost_region_is_refilled_with_its_origins_and_both_directions_resume_without_an_echo() {
    for east_has_own_messages in [false, true] {
        let (west, east, normal) = (region("west"), region("east"), Options::new());
        publish(&west, "w1").await;
        copy(&west, &east, normal).await;
        let mut expected = vec!["w1@west"];
        if east_has_own_messages {
            publish(&east, "e1").await;
            expected.push("e1@east");
        }
        copy(&east, &west, normal).await;

        let west = region("west");
        assert_eq!(copy(&east, &west, normal.restore()).await, expected.len() as u64);
        assert_eq!(contents(&west).await, expected);
        assert_eq!(copy(&east, &west, normal.restore()).await, 0, "a second run repeats nothing");

        publish(&west, "w2").await;
        publish(&east, "e2").await;
        for published in [1, 0] {
            assert_eq!(copy(&west, &east, normal).await, published);
            assert_eq!(copy(&east, &west, normal).await, published);
        }
        assert_eq!(contents(&west).await, [&expected[..], &["w2", "e2@east"]].concat());

        let west = region("west");
        assert_eq!(copy(&east, &west, normal.restore()).await, expected.len() as u64 + 2);
    }
}

#[tokio::test]
async fn an_interrupted_restore_is_completed_once_by_any_replication_after_both_sides_restart() {
    let (west, east) = (region("west"), region("east"));
    let expected: Vec<_> = (0..2000).map(|n| format!("w{n}@west")).collect();
    for n in 0..2000 {
        publish(&west, &format!("w{n}")).await;
    }
    copy(&west, &east, Options::new()).await;

    let directory = tempfile::tempdir().unwrap();
    // The files are in use until the last task of the closed region has ended.
    let open = async || {
        let deadline = tokio::time::Instant::now() + TIMEOUT;
        loop {
            match Region::open(directory.path().join("west")).await {
                Ok(region) => return Arc::new(region),
                Err(error) => assert!(tokio::time::Instant::now() < deadline, "{error}"),
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let (west, faults) = (open().await, RemoteFaults::new());
    let producer = FaultyRemote::new(EmbeddedRemote::new(west.clone()), faults.clone());
    let slowly = Options::new().restore().entry_rate(10.try_into().unwrap());
    let manager = Manager::new(east.clone());
    let restore = manager.start(ORDERS, &Remote::new("west", Arc::new(producer)), slowly).unwrap();
    let stored = west.topic(ORDERS).await.unwrap();
    until(|| restore.progress().published >= 10).await;
    // The next entry arrives, but east never learns of it.
    faults.hold_receipts();
    let confirmed = stored.ledger().end();
    until(|| stored.ledger().end() > confirmed).await;
    manager.shutdown_within(Duration::ZERO).await;
    assert!(stored.ledger().end().get() < 2000);
    west.close().await.unwrap();
    drop((restore, manager, stored, west));

    let west = open().await;
    copy(&east, &west, Options::new()).await;
    assert_eq!(contents(&west).await, expected);
}

#[tokio::test(start_paused = true)]
async fn restored_region_notices_that_its_restorer_was_wiped() {
    let (lost, east, west) = (region("west"), region("east"), region("west"));
    publish(&lost, "old").await;
    copy(&lost, &east, Options::new()).await;
    copy(&east, &west, Options::new().restore()).await;
    assert_eq!(copy(&west, &east, Options::new()).await, 0);
    let wiped = region("east");
    for _ in 0..2 {
        let failed = run(&west, &wiped, Options::new()).await.failed;
        assert!(failed.as_ref().is_some_and(|it| it.contains("lost")), "{failed:?}");
    }
    assert_eq!(copy(&west, &wiped, Options::new().restore()).await, 1);
}

#[tokio::test(start_paused = true)]
async fn seek_refills_a_remote_that_loses_the_messages_from_before_a_restore() {
    for (left, is_continued) in [(0, false), (0, true), (1, false), (1, true)] {
        let [lost, west, east, backup] = ["west", "west", "east", "east"].map(region);
        for (index, payload) in ["a", "b", "c"].into_iter().enumerate() {
            publish(&lost, payload).await;
            if index < left {
                // The same cursor fills both, as if `backup` were a copy of east's directory.
                copy(&lost, &backup, Options::new()).await;
                let admin = Admin::new(Manager::new(lost.clone()));
                admin.remove_remote("east", &[], Mode::Force).await.expect("it is removed");
            }
        }
        copy(&lost, &east, Options::new()).await;
        copy(&east, &west, Options::new().restore()).await;
        let mut expected = vec!["a@west", "b@west", "c@west"];
        if is_continued {
            publish(&west, "d").await;
            expected.push("d@west");
        }
        assert_eq!(copy(&west, &east, Options::new()).await, u64::from(is_continued));
        for _ in 0..2 {
            let failed = run(&west, &backup, Options::new()).await.failed;
            assert!(failed.is_some_and(|it| it.contains("seek")), "{left} {is_continued}");
        }
        let admin = Admin::new(Manager::new(west.clone()));
        let why = admin.why(&[]).await.expect("it lists").remove(0);
        assert!(why.stuck && (left == 0 || why.why.contains("seek to earliest")), "{why:?}");
        admin.seek(ORDERS, "east", StartAt::Earliest, Mode::Force).await.expect("it seeks");
        copy(&west, &backup, Options::new()).await;
        assert_eq!(copy(&west, &backup, Options::new()).await, 0);
        assert_eq!(contents(&backup).await, expected);
        if !is_continued {
            assert!(run(&west, &east, Options::new()).await.failed.is_some());
            admin.seek(ORDERS, "east", StartAt::Earliest, Mode::Force).await.expect("it seeks");
            assert_eq!(copy(&west, &east, Options::new()).await, 0, "it has all from before");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_restore_into_a_region_that_has_its_data_is_refused() {
    let (west, east) = (region("west"), region("east"));
    publish(&west, "w1").await;
    copy(&west, &east, Options::new()).await;
    publish(&east, "e0").await;
    copy(&east, &west, Options::new().start(Start::Latest)).await;
    let failed = run(&east, &west, Options::new().restore()).await.failed.unwrap();
    assert!(failed.contains("needs an empty topic"), "{failed}");
    let failed = run(&west, &east, Options::new().restore()).await.failed.unwrap();
    assert!(failed.contains("would repeat"), "{failed}");

    // The refused restore leaves the cursor where it was.
    publish(&east, "e1").await;
    assert_eq!(copy(&east, &west, Options::new()).await, 1);
    assert_eq!(contents(&west).await, ["w1", "e1@east"]);
    assert_eq!(contents(&east).await, ["w1@west", "e0", "e1"]);
}

#[tokio::test(start_paused = true)]
async fn a_ring_that_forwards_stores_each_message_once_in_each_region() {
    let ring = ["a", "b", "c"].map(region);
    for region in &ring {
        publish(region, region.name()).await;
    }
    let mut published = Vec::new();
    for from in (0..3).cycle().take(9) {
        published.push(copy(&ring[from], &ring[(from + 1) % 3], Options::new().forward()).await);
    }
    assert_eq!(published, [1, 2, 2, 1, 0, 0, 0, 0, 0]);
    assert_eq!(contents(&ring[0]).await, ["a", "c@c", "b@b"]);
    assert_eq!(contents(&ring[2]).await, ["c", "b@b", "a@a"]);
}

#[tokio::test(start_paused = true)]
async fn messages_keep_their_schemas_through_replication_and_a_restore() {
    let schema = |name: &str| Schema { name: name.into(), kind: 2, ..Schema::default() };
    let (west, east) = (region("west"), region("east"));
    // The regions number these schemas differently.
    for (region, names) in [(&east, &["b"][..]), (&west, &["a", "b", "a", "b"])] {
        for name in names {
            let version =
                EmbeddedSchemas::new(region.store()).register(ORDERS, &schema(name)).await;
            publish_with(region, name, Some(version.unwrap())).await;
        }
    }
    copy(&west, &east, Options::new()).await;
    let west = region("west");
    copy(&east, &west, Options::new().restore()).await;

    for region in [east, west] {
        assert_eq!(contents(&region).await.len(), 5);
        for frame in frames(&region).await {
            let version = frame.metadata().unwrap().schema_version.unwrap();
            let found = EmbeddedSchemas::new(region.store()).schema(ORDERS, &version).await;
            assert_eq!(found.unwrap().unwrap().name.as_bytes(), frame.payload());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_finished_restore_affects_neither_a_later_restore_nor_a_seek() {
    let (west, east) = (region("west"), region("east"));
    east.topic(ORDERS).await.unwrap();
    assert_eq!(copy(&east, &west, Options::new().restore()).await, 0);
    publish(&west, "w1").await;
    copy(&west, &east, Options::new()).await;
    copy(&east, &west, Options::new()).await;

    let west = region("west");
    assert_eq!(copy(&east, &west, Options::new().restore()).await, 1);
    let admin = Admin::new(Manager::new(east.clone()));
    admin.seek(ORDERS, "west", StartAt::Earliest, Mode::Force).await.unwrap();
    assert_eq!(copy(&east, &west, Options::new()).await, 0, "no echo");
}

#[tokio::test(start_paused = true)]
async fn a_restored_region_still_respects_the_watermarks_of_its_remotes() {
    let (west, east, north) = (region("west"), region("east"), region("north"));
    publish(&west, "w1").await;
    copy(&west, &north, Options::new()).await;
    publish(&west, "w2").await;
    copy(&west, &east, Options::new()).await;
    let west = region("west");
    copy(&east, &west, Options::new().restore()).await;
    publish(&west, "w3").await;

    let admin = Admin::new(Manager::new(west.clone()));
    assert_eq!(copy(&west, &east, Options::new()).await, 1);
    admin.remove_remote("east", &[], Mode::Force).await.unwrap();
    assert_eq!(copy(&west, &east, Options::new()).await, 0, "a new cursor repeats nothing");

    assert_eq!(copy(&west, &north, Options::new()).await, 2, "north lacks w2");
    assert_eq!(contents(&north).await, ["w1@west", "w2@west", "w3@west"]);
}

#[tokio::test(start_paused = true)]
async fn a_restore_from_a_new_cursor_is_refused_while_the_remote_has_the_old_watermark() {
    let (west, east) = (region("west"), region("east"));
    publish(&east, "e1").await;
    copy(&east, &west, Options::new()).await;
    publish(&west, "w1").await;
    copy(&west, &east, Options::new()).await;
    let admin = Admin::new(Manager::new(east.clone()));
    admin.remove_remote("west", &[], Mode::Force).await.unwrap();

    let failed = run(&east, &west, Options::new().restore()).await.failed.unwrap();
    assert!(failed.contains("would repeat"), "{failed}");
    assert_eq!(copy(&east, &west, Options::new()).await, 0);
    assert_eq!(contents(&west).await, ["e1@east", "w1"]);
}

#[tokio::test(start_paused = true)]
async fn a_restore_is_refused_once_the_lost_remote_is_back() {
    let (west, east) = (region("west"), region("east"));
    publish(&east, "e1").await;
    copy(&east, &west, Options::new()).await;
    let failed = run(&east, &region("west"), Options::new()).await.failed.unwrap();
    assert!(failed.contains("replicate --restore refills"), "{failed}");

    let failed = run(&east, &west, Options::new().restore()).await.failed.unwrap();
    assert!(failed.contains("would repeat"), "{failed}");
    assert_eq!(contents(&west).await, ["e1@east"]);
}
