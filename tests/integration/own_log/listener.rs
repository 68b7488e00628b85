//! A broker's logs behind peer listeners, over TCP.

use std::sync::Arc;

use futures::StreamExt;
use georepl::manager::{Options, Remote};
use georepl::peer::{self, Access, ListenerConfig, PeerConfig, PeerListener, PeerRemote};
use georepl::replicator::Source;
use georepl::replicator::verify::CopyReader;
use georepl::{Admin, Manager, Message, Region, StartAt};

use super::{Broker, TOPIC, eventually, numbers};

fn config(pattern: &str) -> ListenerConfig {
    let mut config = ListenerConfig::new(([127, 0, 0, 1], 0).into());
    config.allow_plaintext = true;
    config.access = Some(Access::default().allow("west", [pattern]));
    config
}

async fn listen(manager: &Manager, pattern: &str) -> PeerListener {
    peer::listen_for("east", manager.log_remote().unwrap(), config(pattern)).await.unwrap()
}

fn client(listeners: &[&PeerListener]) -> Arc<PeerRemote> {
    let hosts = Vec::from_iter(listeners.iter().map(|listener| listener.local_addr().to_string()));
    Arc::new(PeerRemote::new(PeerConfig::new(format!("georepl://{}", hosts.join(",")))).unwrap())
}

#[tokio::test]
async fn sender_follows_a_topic_between_two_nodes() {
    let (west, east) = (Broker::new("west"), Broker::new("east"));
    let nodes = [east.manager.clone(), Manager::for_logs("east", Arc::new(east.cluster.node(1)))];
    let listeners = [listen(&nodes[0], TOPIC).await, listen(&nodes[1], TOPIC).await];
    let client = client(&[&listeners[0], &listeners[1]]);
    west.publish(0..0);
    west.send_to(Remote::new("east", client.clone()), Options::new()).await;
    for round in 0..3 {
        west.publish(round * 10..round * 10 + 10);
        west.drain().await;
        let old = east.cluster.state().default_leader;
        east.cluster.state().default_leader = 1 - old;
        nodes[old].release_topic(TOPIC).await.unwrap();
    }
    assert_eq!(east.copies(), numbers(0..30));
    let admin = Admin::new(west.manager.clone());
    let report = admin.verify(TOPIC, "east", &*client, || {}).await.unwrap();
    assert_eq!((report.matched, report.missing, report.different), (30, 0, 0), "{report:?}");

    east.cluster.state().default_leader = 0;
    nodes[1].release_topic(TOPIC).await.unwrap();
    east.replace(None).await;
    west.wait_for("remote-behind").await;
    assert_eq!(admin.verify(TOPIC, "east", &*client, || {}).await.unwrap().missing, 30);
}

#[tokio::test]
async fn allow_list_names_plain_topics() {
    let (west, east) = (Broker::new("west"), Broker::new("east"));
    let listener = listen(&east.manager, TOPIC).await;
    west.publish(0..10);
    west.cluster.publish("secrets", [Message::now("private")]);
    west.send_to(Remote::new("east", client(&[&listener])), Options::new()).await;
    let is_refused = || {
        let detail = west.manager.replication("secrets", "east").unwrap().snapshot().detail;
        detail.is_some_and(|detail| detail.contains("may not write secrets"))
    };
    assert!(eventually(|| is_refused() && east.copies() == numbers(0..10)).await);
    assert_eq!(Vec::from_iter(east.cluster.state().topics.keys()), [TOPIC]);
}

#[tokio::test]
async fn log_replicates_to_a_region() {
    let (west, east) = (Broker::new("west"), Arc::new(Region::builder().name("east").in_memory()));
    let listener = peer::listen(east.clone(), config(TOPIC)).await.unwrap();
    let client = client(&[&listener]);
    west.publish(0..10);
    west.send_to(Remote::new("east", client.clone()), Options::new()).await;
    west.drain().await;
    let mut messages = east.read(TOPIC, StartAt::Earliest).await.unwrap();
    for number in numbers(0..10) {
        assert_eq!(messages.next().await.unwrap().unwrap().1.payload, number);
    }
    let admin = Admin::new(west.manager.clone());
    assert_eq!(admin.verify(TOPIC, "east", &*client, || {}).await.unwrap().matched, 10);
}

#[tokio::test]
async fn region_refuses_a_name_that_its_listing_would_omit() {
    for topics in [[TOPIC, "orders/3"], ["orders/3", TOPIC]] {
        let (west, east) =
            (Broker::new("west"), Arc::new(Region::builder().name("east").in_memory()));
        let listener = peer::listen(east.clone(), config("*")).await.unwrap();
        west.cluster.publish(topics[0], [Message::now("first")]);
        west.send_to(Remote::new("east", client(&[&listener])), Options::new()).await;
        west.drain().await;
        west.cluster.publish(topics[1], [Message::now("second")]);
        west.manager.refresh().await;
        let is_refused = || {
            let detail = west.manager.replication(topics[1], "east").unwrap().snapshot().detail;
            detail.is_some_and(|detail| detail.contains("a region cannot store"))
        };
        assert!(eventually(is_refused).await, "{:#?}", west.manager.snapshot());
        assert_eq!(east.topics().await.unwrap(), [topics[0]]);
    }
}

#[tokio::test]
async fn listing_the_copies_creates_no_topic() {
    let east = Broker::new("east");
    let other = Manager::for_logs("east", Arc::new(east.cluster.node(1)));
    let listeners = [listen(&east.manager, TOPIC).await, listen(&other, TOPIC).await];
    let source = Source { cluster: "west".into(), topic: TOPIC.into() };
    let copies = client(&[&listeners[0], &listeners[1]]).copies(&source).await.unwrap();
    assert_eq!((copies.count().await, east.cluster.state().topics.len()), (0, 0));
}
