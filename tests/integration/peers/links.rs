//! Cut, half-open and slow links.

use georepl::replicator::Limits;
use georepl_tests::link::Link;
use georepl_tests::throttle::slow_link;

use super::*;

async fn linked() -> (Pair, Link, PeerConfig) {
    let (pair, link) = (Pair::new(loopback()).await, Link::open());
    link.lead_to(Some(pair.listener.local_addr()));
    let config = client("georepl", link.address);
    (pair, link, config)
}

#[tokio::test]
async fn cuts_with_entries_in_flight_lose_and_repeat_nothing() {
    let (pair, link, config) = linked().await;
    pair.publish(ORDERS, 0..0).await;
    let replication = pair.start(ORDERS, config);
    let received = || pair.listener.peers().iter().map(|peer| peer.entries).sum::<u64>();
    for round in 0..5 {
        link.slow_down();
        for first in (round * 50..(round + 1) * 50).step_by(5) {
            pair.publish(ORDERS, first..first + 5).await;
        }
        until(|| received() > 0).await;
        link.cut();
        until(|| received() == 0).await;
        link.restore();
    }
    pair.expect(ORDERS, 250).await;
    assert!(replication.progress().rewinds >= 5);
}

#[tokio::test]
async fn both_sides_give_up_a_half_open_connection() {
    let (pair, link, mut config) = linked().await;
    config.keep_alive = Duration::from_millis(500);
    pair.publish(ORDERS, 0..10).await;
    // Only the keepalive can end the session.
    let limits = Limits { receipt_timeout: 10 * TIMEOUT, ..Limits::default() };
    let remote = Remote::new("east", Arc::new(PeerRemote::new(config).unwrap())).limits(limits);
    pair.west.manager().start(ORDERS, &remote, Options::new()).unwrap();
    pair.expect(ORDERS, 10).await;
    let before = pair.listener.peers();
    link.silence();
    pair.publish(ORDERS, 10..20).await;
    pair.expect(ORDERS, 20).await;
    let is_old = |address| before.iter().any(|old| old.address == address);
    until(|| !pair.listener.peers().iter().any(|peer| is_old(peer.address))).await;
}

#[tokio::test]
async fn entry_that_takes_longer_than_every_timeout_crosses_a_slow_link() {
    let pair = Pair::new(loopback()).await;
    let link = slow_link(&pair.listener.local_addr().to_string(), 100_000).await;
    let mut config = client("georepl", link.parse().unwrap());
    config.keep_alive = Duration::from_secs(2);
    // The entry takes 10 s. Repeated expiries would raise this timeout to 8 s at most.
    let limits = Limits { receipt_timeout: Duration::from_secs(2), ..Limits::default() };
    let remote = Remote::new("east", Arc::new(PeerRemote::new(config).unwrap())).limits(limits);
    let topic =
        pair.west.try_region().expect("the source is a region").topic(ORDERS).await.unwrap();
    topic.publish(compose(&MessageMetadata::default(), &vec![7; 1_000_000])).await.unwrap();
    let replication = pair.west.manager().start(ORDERS, &remote, Options::new()).unwrap();
    until(|| replication.progress().published + replication.progress().duplicate == 1).await;
    // The start is one rewind, and a busy machine may add two.
    assert!(replication.progress().rewinds <= 3, "{:?}", replication.progress());
}

#[tokio::test]
async fn replication_resumes_with_a_new_listener() {
    let (pair, link, config) = linked().await;
    pair.publish(ORDERS, 0..10).await;
    pair.start(ORDERS, config);
    pair.expect(ORDERS, 10).await;
    link.lead_to(None);
    pair.listener.close().await;
    assert_eq!(pair.listener.peers(), []);
    pair.publish(ORDERS, 10..20).await;
    let listener = peer::listen(pair.east.clone(), loopback()).await.unwrap();
    link.lead_to(Some(listener.local_addr()));
    pair.expect(ORDERS, 20).await;
}
