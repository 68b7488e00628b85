//! `Admin::verify` against a region in this process and behind a listener.

use futures::TryStreamExt;
use georepl::admin::Mode;
use georepl::cursor::Retention;
use georepl::replicator::Source;
use georepl::replicator::message::{Property, Splicer};
use georepl::replicator::verify::{CopyReader, Item, Report};

use super::*;

impl Pair {
    async fn verify(&self) -> Report {
        let peer = PeerRemote::new(self.client()).expect("it is valid");
        let report = self.west.verify(ORDERS, "east", &peer, || {}).await.expect("it completes");
        assert_eq!(self.west.verify(ORDERS, "east", &*self.east, || {}).await, Ok(report.clone()));
        report
    }

    async fn replicate(&self, numbers: Range<u64>) -> Vec<Position> {
        let positions = self.publish(ORDERS, numbers).await;
        let replication = self.start(ORDERS, self.client());
        replication.drained().await.expect("it runs");
        replication.stop();
        replication.finished().await;
        positions
    }

    /// Stores a message in east as if `cluster` had sent it from `position`.
    async fn forge(
        &self,
        cluster: &str,
        position: Position,
        metadata: &MessageMetadata,
        number: u64,
    ) {
        let frame = Frame::parse(compose(metadata, payload(number).as_bytes())).expect("a frame");
        let sent = Splicer::new(cluster).splice(&frame.facts().expect("it is valid"), position);
        let topic = self.east.topic(ORDERS).await.expect("it opens");
        topic.publish([sent.head, sent.payload].concat().into()).await.expect("it is stored");
    }
}

#[tokio::test]
async fn equal_topics_match_although_both_have_other_entries() {
    let pair = Pair::new(loopback()).await;
    publish(&pair.east, ORDERS, 0..3).await;
    let local = MessageMetadata { replicate_to: vec!["north".into()], ..Default::default() };
    let topic =
        pair.west.try_region().expect("the source is a region").topic(ORDERS).await.unwrap();
    let position = topic.publish(compose(&local, b"not for east")).await.unwrap();
    pair.forge("north", position, &local, 0).await;
    pair.replicate(0..2500).await;
    let report = pair.verify().await;
    assert_eq!((report.matched, report.findings), (2500, Vec::new()));
}

#[tokio::test]
async fn skipped_and_unsent_entries_are_told_apart() {
    let pair = Pair::new(loopback()).await;
    pair.publish(ORDERS, 0..2).await;
    assert_eq!(pair.verify().await.backlog, 2);
    assert_eq!(pair.east.topics().await.unwrap(), [""; 0], "verify creates nothing");
    pair.replicate(2..3).await;
    let later = pair.publish(ORDERS, 3..6).await;
    pair.west.skip(ORDERS, "east", 1, Mode::Force).await.unwrap();
    let report = pair.verify().await;
    assert_eq!((report.matched, report.missing, report.backlog), (3, 1, 2));
    assert_eq!((report.findings[0].first, report.findings[1].last), (later[0], later[2]));
}

#[tokio::test]
async fn changed_payload_and_changed_property_are_different() {
    let pair = Pair::new(loopback()).await;
    let at = pair.publish(ORDERS, 0..4).await;
    let plain = MessageMetadata::default();
    let properties = vec![Property { key: "k".into(), value: "v".into() }];
    let tagged = MessageMetadata { properties, ..plain.clone() };
    for (index, metadata, number) in
        [(0, &plain, 9), (1, &tagged, 1), (3, &plain, 3), (2, &plain, 2), (3, &plain, 3)]
    {
        pair.forge("west", at[index], metadata, number).await;
    }
    let Report { matched, different, reordered, repeated, .. } = pair.verify().await;
    assert_eq!([matched, different, reordered, repeated], [1, 2, 1, 1]);
}

#[tokio::test]
async fn trimmed_ranges_are_not_comparable() {
    for at_source in [true, false] {
        let pair = Pair::new(loopback()).await;
        // The remote trims only what its last checkpoint covers.
        pair.replicate(0..250).await;
        pair.replicate(250..251).await;
        let region = if at_source {
            pair.west.try_region().expect("the source is a region")
        } else {
            &pair.east
        };
        let admin = Admin::new(Manager::new(region.clone()));
        admin.update_retention(ORDERS, |it| *it = Retention::NONE, Mode::Force).await.unwrap();
        let report = pair.verify().await;
        let trimmed = [report.trimmed_at_remote, report.trimmed_at_source][usize::from(at_source)];
        assert_eq!((trimmed, report.matched, report.faults()), (200, 51, 0), "{report:?}");
    }
}

#[tokio::test]
async fn peer_gets_only_its_own_entries_of_its_allowed_topics() {
    let mut config = loopback();
    config.access = Some(Access::default().allow("*", ["orders"]));
    let pair = Pair::new(config).await;
    let positions = pair.replicate(0..5).await;
    pair.forge("north", positions[0], &MessageMetadata::default(), 0).await;
    publish(&pair.east, PAYMENTS, 0..1).await;
    let peer = PeerRemote::new(pair.client()).unwrap();
    let source = |topic: &str| Source { cluster: "north".into(), topic: topic.into() };
    let items = peer.copies(&source(ORDERS)).await.unwrap().try_concat().await.unwrap();
    assert!(matches!(items[..], [Item::Entry(_)]), "{items:?}");
    assert_says(peer.copies(&source(PAYMENTS)).await.err().unwrap(), "north may not write");
}
