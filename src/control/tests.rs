//! The `replicate` command, through an in-memory connection.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use georepl::cursor::{
    BacklogQuota, BeyondQuota, ManagedCursor, ManagedLedger, ManagedLedgerConfig, StartAt,
};
use georepl::replicator::EmbeddedTopics;
use georepl::replicator::message::{MessageMetadata, compose};
use georepl::storage::fault::Fault;
use georepl::{Absent, Region};
use tempfile::TempDir;
use tokio::task::JoinHandle;

use super::framing::{self, Outbox};
use super::protocol::{Command, Purpose, ReplicateRequest, Replicated, Reply, Request, Until};
use super::{ATTACH_TIMEOUT, Attached, Exit, Owner, attach, dispatch};
use crate::config::{Location, Remote};

const TOPICS: [&str; 2] =
    ["persistent://public/default/orders", "persistent://public/default/payments"];

async fn own(path: &Path) -> Arc<Owner> {
    match Box::pin(attach(
        &Location::Directory(path.to_owned()),
        Absent::Create,
        ATTACH_TIMEOUT,
        Purpose::Command,
    ))
    .await
    .unwrap()
    {
        Attached::Local(owner) => owner,
        Attached::Remote(_) => panic!("nobody else holds it"),
    }
}

async fn publish(region: &Region, topic: &str, payload: &str) {
    let topic = region.topic(topic).await.unwrap();
    let message = compose(&MessageMetadata::default(), payload.as_bytes());
    topic.publish(message).await.unwrap();
}

async fn until<T>(look: impl AsyncFn() -> Option<T>) -> T {
    let wait = async {
        loop {
            match look().await {
                Some(found) => break found,
                None => tokio::task::yield_now().await,
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(60), wait).await.expect("it comes about")
}

async fn arrive(owner: &Owner, topic: &str, entries: u64) {
    let log = owner.region().unwrap().topic(topic).await.unwrap();
    until(async || (log.ledger().end().get() >= entries).then_some(())).await;
}

async fn stop_reason(topic: &ManagedLedger) -> Option<String> {
    topic.properties().await.get("georepl.stopped@east").cloned()
}

/// A `replicate` command in progress.
struct Client {
    outbox: Outbox,
    replies: JoinHandle<Vec<Reply>>,
}

impl Client {
    async fn replicate(west: &Arc<Owner>, to: &Path, topics: &[&str], until: Until) -> Self {
        let (here, there) = tokio::io::duplex(64 << 10);
        west.serve(Box::new(there));
        let topics = topics.iter().map(|topic| (*topic).to_owned()).collect();
        let command = Command::Replicate(ReplicateRequest {
            to: Remote::Region(Location::Directory(to.to_owned())),
            topics,
            until,
            quarantine_after: None,
            rate: None,
            create_topics: false,
            settings: Default::default(),
        });
        let request = Request::new(command);
        let (mut inbox, outbox) = framing::send_request(Box::new(here), &request).await.unwrap();
        let replies = tokio::spawn(async move {
            let mut replies = Vec::new();
            while let Some(framing::Frame::Json(message)) = inbox.next().await.unwrap() {
                replies.push(framing::parse::<Reply>(&message).unwrap());
            }
            replies
        });
        Self { outbox, replies }
    }

    async fn interrupt(&mut self) {
        self.outbox.feed(framing::Frame::End).await.unwrap();
        self.outbox.flush().await.unwrap();
    }

    /// All replies, to the end of the connection.
    async fn replies(self) -> Vec<Reply> {
        let ended = tokio::time::timeout(Duration::from_secs(60), self.replies);
        ended.await.expect("it ends").unwrap()
    }

    async fn answer(self) -> Reply {
        self.replies().await.pop().expect("it answers")
    }

    async fn report(self) -> Replicated {
        match self.answer().await {
            Reply::Done(report) => serde_json::from_value(report).unwrap(),
            other => panic!("{other:?}"),
        }
    }
}

fn directories() -> (TempDir, [std::path::PathBuf; 2]) {
    let directory = tempfile::tempdir().unwrap();
    let directories = ["west", "east"].map(|name| directory.path().join(name));
    (directory, directories)
}

#[tokio::test]
async fn topic_whose_cursor_was_closed_under_it_is_followed_by_another_replicator() {
    let (_directory, [west, east]) = directories();
    let (west, to, east) = (own(&west).await, east.clone(), own(&east).await);
    for topic in TOPICS {
        publish(west.region().unwrap(), topic, "one").await;
    }
    let mut client = Client::replicate(&west, &to, &TOPICS, Until::Stopped).await;
    for topic in TOPICS {
        arrive(&east, topic, 1).await;
    }
    // Without its receipt, the next replicator would count the entry as a duplicate.
    west.admin.manager().replication(TOPICS[0], "east").unwrap().drained().await.unwrap();
    let log = west.admin.open_topic(TOPICS[0]).await.unwrap();
    let cursor = ManagedCursor::open(log.ledger(), "pulsar.repl.east", StartAt::Earliest);
    // As when its topic is opened again after a failed write.
    cursor.await.unwrap().close().await.unwrap();
    for topic in TOPICS {
        publish(west.region().unwrap(), topic, "two").await;
        arrive(&east, topic, 2).await;
    }
    client.interrupt().await;
    let report = client.report().await;
    let topics = report.topics.iter().map(|topic| (topic.published, topic.failed.clone()));
    assert_eq!(topics.collect::<Vec<_>>(), [(2, None), (2, None)], "counted over both");
    west.close().await.unwrap();
    east.close().await.unwrap();
}

#[tokio::test]
async fn owner_that_shuts_down_reports_what_it_has_replicated() {
    let (_directory, [west, east]) = directories();
    let (west, to, east) = (own(&west).await, east.clone(), own(&east).await);
    let topic = TOPICS[0];
    publish(west.region().unwrap(), topic, "one").await;
    let client = Client::replicate(&west, &to, &[topic], Until::Stopped).await;
    arrive(&east, topic, 1).await;
    publish(west.region().unwrap(), topic, "two").await;
    arrive(&east, topic, 2).await;
    west.close().await.unwrap();
    let mut replies = client.replies().await;
    let ended = replies.pop();
    assert!(matches!(&ended, Some(Reply::Failed(failure)) if failure.exit == Exit::Ended));
    let Some(Reply::Progress(last)) = replies.pop() else { panic!("it tells how far it has come") };
    assert_eq!(last["topics"][0]["published"], 2, "{last}");
    east.close().await.unwrap();
}

#[tokio::test]
async fn topic_that_blocks_is_recorded_while_the_others_are_followed() {
    let (_directory, [west, east]) = directories();
    let (west, to, east) = (own(&west).await, east.clone(), own(&east).await);
    let orders = west.region().unwrap().topic(TOPICS[0]).await.unwrap();
    orders.ledger().append("no message".into()).await.unwrap();
    publish(west.region().unwrap(), TOPICS[1], "one").await;
    let mut client = Client::replicate(&west, &to, &TOPICS, Until::Stopped).await;
    // The reason survives a kill from here on.
    let recorded = until(async || stop_reason(orders.ledger()).await).await;
    assert!(recorded.contains("is unreadable"), "{recorded:?}");
    arrive(&east, TOPICS[1], 1).await;
    client.interrupt().await;
    let topics = client.report().await.topics;
    assert!(topics[0].failed.as_ref().unwrap().contains("is unreadable"), "{topics:?}");
    assert_eq!((&topics[1].failed, topics[1].backlog), (&None, 0));
    let payments = west.region().unwrap().topic(TOPICS[1]).await.unwrap();
    assert_eq!(stop_reason(payments.ledger()).await, None);
    west.close().await.unwrap();
    east.close().await.unwrap();
}

#[tokio::test]
async fn topic_that_is_being_opened_does_not_hold_up_an_interruption() {
    let (_directory, [west, east]) = directories();
    // Not closed, so that the next opening asks the bookies where the topic ends.
    publish(&Region::open(&west).await.unwrap(), TOPICS[0], "one").await;
    let west = own(&west).await;
    let bookies: Vec<_> =
        west.region().unwrap().registered().iter().map(|found| found.id.clone()).collect();
    let transport = west.region().unwrap().transport();
    bookies.iter().for_each(|bookie| transport.inject(bookie, Fault::HoldRequests));
    let mut client = Client::replicate(&west, &east, &TOPICS[..1], Until::End).await;
    client.interrupt().await;
    let Reply::Failed(failure) = client.answer().await else { panic!("it cannot be done") };
    assert_eq!((failure.exit, failure.is_interruption), (Exit::Failed, true));
    assert!(failure.message.starts_with("interrupted before anything was replicated"), "{failure}");
    assert!(!east.exists(), "the other region is not touched");
    bookies.iter().for_each(|bookie| transport.heal(bookie));
    assert!(west.admin.open_topic(TOPICS[0]).await.is_ok(), "it was opened all the same");
    west.close().await.unwrap();
}

#[tokio::test]
async fn remote_at_its_quota_is_named_with_the_quota_and_what_to_do() {
    for beyond in [BeyondQuota::Hold, BeyondQuota::Refuse] {
        let (_directory, [west, to]) = directories();
        let west = own(&west).await;
        let quota = Some(BacklogQuota { bytes: 1, beyond });
        let ledgers = ManagedLedgerConfig { backlog_quota: quota, ..Default::default() };
        let east = Region::builder().ledgers(ledgers).open(&to).await.unwrap();
        let full = east.topic(TOPICS[0]).await.unwrap();
        let reader = ManagedCursor::open(full.ledger(), "reader", StartAt::Earliest).await.unwrap();
        publish(&east, TOPICS[0], "its own").await;
        let location = Location::Directory(to.clone());
        let east = Owner::listen(east, &location, None, Purpose::Command, dispatch::serve).unwrap();
        publish(west.region().unwrap(), TOPICS[0], "one").await;
        let client = Client::replicate(&west, &to, &TOPICS[..1], Until::End).await;
        let status = until(async || {
            let statuses = west.admin.why(&[TOPICS[0].to_owned()]).await.unwrap();
            statuses.into_iter().find(|status| status.why.contains("the quota is 1"))
        })
        .await;
        for part in ["1 entry behind: ", TOPICS[0], "let the slowest cursor catch up"] {
            assert!(status.why.contains(part), "{status:?}");
        }
        if beyond == BeyondQuota::Hold {
            assert_eq!((status.reason.as_str(), status.stuck), ("remote-not-writable", true));
            assert!(status.why.contains("georepl status"), "{status:?}");
        }
        reader.clear_backlog().await.unwrap();
        let topics = client.report().await.topics;
        assert_eq!((topics[0].published, &topics[0].failed), (1, &None));
        west.close().await.unwrap();
        east.close().await.unwrap();
    }
}
