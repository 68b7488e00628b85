//! Topic and cursor names in ZooKeeper.

use georepl::cursor::{ManagedCursor, ManagedLedger, OpenCursorError, StartAt};
use georepl::storage::{BookKeeperConfig, Storage};

use super::{User, address, assert_refused, lines, rig};

#[test]
fn unusual_topic_names_round_trip() {
    let (user, region) = (User::new(), address());
    for topic in ["a:b/c:d/t:u", "names/é/...", "names/n/../😀"] {
        let topic = format!("persistent://{topic}");
        user.publish(&region, &topic, &lines(0, 2));
        assert_eq!(user.consumed(&region, &topic), lines(0, 2));
        assert!(user.answer(&["topic", "list", "--region", &region]).contains(&topic));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn topic_name_that_no_znode_can_have_is_refused_and_creates_nothing() {
    let (user, region) = (User::new(), address());
    let input = user.directory("input");
    std::fs::write(&input, "message\n").unwrap();
    for topic in ["n/.", "n/..", "./t", "../t", "😀/t", "\u{e000}/t", "\u{fffd}/t"] {
        let topic = format!("badname/{topic}");
        for command in [&["publish", "--input", &input][..], &["consume"]] {
            let refused = user.run(&[command, &["--region", &region, &topic]].concat());
            assert_refused(&refused, 1, "on ZooKeeper, no part may be");
        }
    }
    let ledgers = user.report(&["ledger", "list", "--metadata", &region]);
    assert!(!ledgers.to_string().contains("badname"), "{ledgers}");
    assert_eq!(rig().client().await.check_stat("/managed-ledgers/badname").await, Ok(None));
}

#[tokio::test(flavor = "multi_thread")]
async fn cursor_name_that_no_znode_can_have_is_refused() {
    let storage = Storage::bookkeeper(BookKeeperConfig::new(rig().uri())).await.unwrap();
    let (client, store) = (storage.client(Default::default()), storage.store().clone());
    let topic = ManagedLedger::open("names/cursors", client, store, Default::default());
    let topic = topic.await.unwrap();
    for name in [".", ".."] {
        let refused = ManagedCursor::open(&topic, name, StartAt::Earliest).await;
        assert!(matches!(refused, Err(OpenCursorError::Name(_))), "{name}");
    }
    for name in ["pulsar.repl...", "pulsar.repl.a:b/😀"] {
        ManagedCursor::open(&topic, name, StartAt::Earliest).await.unwrap();
    }
    topic.close().await.unwrap();
}
