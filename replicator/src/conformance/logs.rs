//! The rules of [`Logs`] and [`AppendLog`].

use std::collections::HashMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use futures::TryStreamExt;
use futures::future::BoxFuture;
use georepl_cursor::StartAt;
use tokio::sync::watch;

use super::harness::{
    Check, Checked, DEFAULT_TIMEOUT, Failures, checks, ensure, expect, expect_messages, messages,
    run,
};
use super::remote::{RemoteFixture, check_remote};
use super::source::{SourceFixture, check_source};
use crate::message::Message;
use crate::producer::{LogsReceiver, OpenedSession, Opening, RemoteProducer, SessionEvents};
use crate::session::OpenError;
use crate::source::{AppendLog, Log, LogCursor, LogSource, Logs, TopicLog};
use crate::verify::Item;

/// Gives [`check_logs`] access to a cluster of your broker. A method may panic to report a failure.
#[async_trait]
pub trait LogsFixture: Send + Sync {
    /// Makes node 0 or node 1 the leader of all topics, and returns its logs. The node must create topics on demand.
    ///
    /// A broker with one node ignores the number. It opens its files again instead, as after a crash.
    async fn lead(&self, node: usize) -> Arc<dyn Logs>;

    /// Deletes a topic at the leader, as an operator would.
    async fn delete(&self, topic: &str);

    /// A message that the log cannot store, for example one above its size limit. `None` if it stores every message.
    fn unstorable(&self) -> Option<Message>;

    /// How long one check may take.
    fn timeout(&self) -> Duration {
        DEFAULT_TIMEOUT
    }
}

/// Checks a broker's logs as a source and as a remote, across restarts, moves and deletions.
///
/// Once the basic rules hold, it runs [`check_source`] and [`check_remote`]. The topics have names such as
/// `conformance-owners_increase`.
///
/// # Errors
/// [`Failures`] names each violated rule.
pub fn check_logs(fixture: &dyn LogsFixture) -> BoxFuture<'_, Result<(), Failures>> {
    Box::pin(async move {
        let cluster = &Cluster::new(fixture).await;
        let subject = move |topic: String| async move {
            Checked::Ok(Subject { cluster, topic: plain(&topic).into() })
        };
        let checks = checks![subject;
            topics_are_listed_until_they_are_deleted,
            append_returns_the_last_index,
            each_name_has_its_own_checkpoint,
            checkpoints_move_with_their_topic,
            checkpoints_are_deleted_with_their_topic,
        ];
        // The other suites rely on these rules, and would only wait for their timeouts.
        run(checks, fixture.timeout()).await?;
        let results = [check_source(cluster).await, check_remote(cluster).await];
        let checks = Vec::from_iter(
            results.into_iter().filter_map(Result::err).flat_map(|failed| failed.checks),
        );
        if checks.is_empty() { Ok(()) } else { Err(Failures { checks }) }
    })
}

async fn topics_are_listed_until_they_are_deleted(
    Subject { cluster, topic }: Subject<'_>,
) -> Checked {
    let logs = cluster.leader();
    let is_missing = async || {
        let is_not_found = |error: io::Error| error.kind() == io::ErrorKind::NotFound;
        Checked::Ok(
            logs.open(&topic).await.is_err_and(is_not_found)
                && !logs.topics().await?.contains(&topic),
        )
    };
    ensure(is_missing().await?, || {
        "a new topic is listed, or `open` does not fail with NotFound".into()
    })?;
    logs.open_for_append(&topic).await?;
    ensure(logs.topics().await?.contains(&topic), || "the created topic is not listed".into())?;
    cluster.fixture.delete(&topic).await;
    ensure(is_missing().await?, || {
        "the deleted topic is listed, or `open` does not fail with NotFound".into()
    })
}

async fn append_returns_the_last_index(Subject { cluster, topic }: Subject<'_>) -> Checked {
    let logs = cluster.leader();
    let log = logs.open_for_append(&topic).await?;
    let mut end = logs.open(&topic).await?.end();
    for numbers in [0..1, 1..4] {
        let last = numbers.end - 1;
        end.mark_unchanged();
        let index = append(&*log, messages(numbers)).await?;
        ensure(*log.end().borrow() > index, || {
            format!("end() is not above the returned index {index}")
        })?;
        // An earlier receiver has to see the append too, or a replicator would never wake up.
        end.changed().await?;
        end.wait_for(|end| *end > index).await?;
        let found = log.read_sparse(index..index + 1, u64::MAX).await?;
        expect_messages(
            &Vec::from_iter(found.into_iter().map(|(_, message)| message)),
            [last],
            None,
        )?;
    }
    Ok(())
}

async fn each_name_has_its_own_checkpoint(Subject { cluster, topic }: Subject<'_>) -> Checked {
    let log = cluster.leader().open_for_append(&topic).await?;
    let names = ["georepl.remotes", "georepl.received", "east", "east.2"];
    for name in names {
        log.store_checkpoint(name, name.into()).await?;
    }
    for name in names {
        let loaded = log.load_checkpoint(name).await?.map(String::from_utf8).transpose()?;
        expect(&format!("the checkpoint {name}"), loaded.as_deref(), Some(name))?;
    }
    Ok(())
}

async fn checkpoints_move_with_their_topic(Subject { cluster, topic }: Subject<'_>) -> Checked {
    let mut stored = None;
    for round in 0..3 {
        let log = cluster.fail_over().await.open_for_append(&topic).await?;
        expect("the checkpoint at the next leader", log.load_checkpoint("east").await?, stored)?;
        log.store_checkpoint("east", vec![round; 3]).await?;
        stored = Some(vec![round; 3]);
    }
    Ok(())
}

async fn checkpoints_are_deleted_with_their_topic(
    Subject { cluster, topic }: Subject<'_>,
) -> Checked {
    let log = cluster.leader().open_for_append(&topic).await?;
    log.append(messages(0..1)).await?;
    log.store_checkpoint("east", vec![1]).await?;
    cluster.fixture.delete(&topic).await;
    let log = cluster.leader().open_for_append(&topic).await?;
    expect("the checkpoint of a new topic", log.load_checkpoint("east").await?, None)?;
    expect("the number of its messages", read_all(TopicLog(log)).await?.len(), 0)
}

struct Subject<'a> {
    cluster: &'a Cluster<'a>,
    topic: String,
}

/// Runs the other suites. Each of their restarts moves the topics to the other node.
struct Cluster<'a> {
    fixture: &'a dyn LogsFixture,
    node: AtomicUsize,
    leader: parking_lot::Mutex<Arc<dyn Logs>>,
    /// By topic of the source's suite, the index after the last message.
    ends: parking_lot::Mutex<HashMap<String, watch::Sender<u64>>>,
}

impl<'a> Cluster<'a> {
    async fn new(fixture: &'a dyn LogsFixture) -> Self {
        let leader = fixture.lead(0).await.into();
        Self { fixture, node: AtomicUsize::new(0), leader, ends: parking_lot::Mutex::default() }
    }

    fn leader(&self) -> Arc<dyn Logs> {
        self.leader.lock().clone()
    }

    async fn move_to(&self, node: usize) -> Arc<dyn Logs> {
        let logs = self.fixture.lead(node).await;
        self.node.store(node, Ordering::Relaxed);
        *self.leader.lock() = logs.clone();
        logs
    }

    async fn fail_over(&self) -> Arc<dyn Logs> {
        self.move_to(1 - self.node.load(Ordering::Relaxed)).await
    }

    /// The other suites have checks of the same name, and so would share topics.
    fn source_topic(topic: &str) -> String {
        format!("{}-source", plain(topic))
    }
}

#[async_trait]
impl SourceFixture for Cluster<'_> {
    async fn open(&self, topic: &str) -> Arc<dyn LogSource> {
        let (logs, topic) = (self.fail_over().await, Self::source_topic(topic));
        logs.open_for_append(&topic).await.expect("the leader creates the topic");
        let log = logs.open(&topic).await.expect("the leader opens the topic");
        let log_end = *log.end().borrow();
        let end = self
            .ends
            .lock()
            .entry(topic)
            .or_insert_with(|| watch::Sender::new(log_end))
            .subscribe();
        assert!(log_end >= *end.borrow(), "end() is {log_end}, below a message that was appended");
        let log = Arc::new(UpToLastMessage { log, end });
        LogCursor::open(log, "east", StartAt::Earliest).await.expect("the cursor opens")
    }

    async fn append(&self, topic: &str, messages: Vec<Message>) {
        let topic = Self::source_topic(topic);
        let log = self.leader().open_for_append(&topic).await.expect("the leader opens the topic");
        let last = append(&*log, messages).await.expect("the log appends");
        self.ends.lock()[&topic].send_replace(last + 1);
    }

    fn timeout(&self) -> Duration {
        self.fixture.timeout()
    }
}

#[async_trait]
impl RemoteFixture for Cluster<'_> {
    async fn open(&self) -> Arc<dyn RemoteProducer> {
        Arc::new(PlainNames(LogsReceiver::new(self.fail_over().await)))
    }

    async fn stored(&self, topic: &str) -> Vec<Message> {
        let log = TopicLog::open(&*self.leader(), plain(topic))
            .await
            .expect("the leader opens the topic");
        read_all(log).await.expect("the log is readable")
    }

    async fn move_topics(&self, node: usize) -> Option<Arc<dyn RemoteProducer>> {
        Some(Arc::new(PlainNames(LogsReceiver::new(self.move_to(node).await))))
    }

    async fn delete_topic(&self, topic: &str) -> bool {
        self.fixture.delete(plain(topic)).await;
        true
    }

    fn unstorable(&self) -> Option<Message> {
        self.fixture.unstorable()
    }

    fn timeout(&self) -> Duration {
        self.fixture.timeout()
    }
}

/// The source's suite expects a message at the last index, where a log may have a record of its own, such as a commit marker.
struct UpToLastMessage {
    log: Arc<dyn Log>,
    end: watch::Receiver<u64>,
}

#[async_trait]
impl Log for UpToLastMessage {
    fn end(&self) -> watch::Receiver<u64> {
        self.end.clone()
    }

    fn start(&self) -> u64 {
        self.log.start()
    }

    fn bytes_from(&self, index: u64) -> u64 {
        self.log.bytes_from(index)
    }

    async fn read_sparse(
        &self,
        indexes: Range<u64>,
        max_bytes: u64,
    ) -> io::Result<Vec<(u64, Message)>> {
        self.log.read_sparse(indexes, max_bytes).await
    }

    async fn load_checkpoint(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        self.log.load_checkpoint(name).await
    }

    async fn store_checkpoint(&self, name: &str, checkpoint: Vec<u8>) -> io::Result<()> {
        self.log.store_checkpoint(name, checkpoint).await
    }
}

/// The other suites use Pulsar's names, which few brokers accept.
fn plain(topic: &str) -> &str {
    topic.rsplit_once('/').map_or(topic, |(_, name)| name)
}

struct PlainNames(LogsReceiver);

#[async_trait]
impl RemoteProducer for PlainNames {
    async fn open(
        &self,
        mut opening: Opening,
        events: SessionEvents,
    ) -> Result<OpenedSession, OpenError> {
        opening.source.topic = plain(&opening.source.topic).into();
        self.0.0.open(opening, events).await
    }
}

/// Appends within the log's limit, and returns the last index.
async fn append(log: &dyn AppendLog, mut messages: Vec<Message>) -> io::Result<u64> {
    loop {
        let rest = messages.split_off(log.batch_limit().count_fitting(&messages).max(1));
        let index = log.append(std::mem::replace(&mut messages, rest)).await?;
        if messages.is_empty() {
            return Ok(index);
        }
    }
}

async fn read_all(log: TopicLog) -> Checked<Vec<Message>> {
    let message = |item| match item {
        Item::Entry((_, message)) => Some(message),
        _ => None,
    };
    Ok(log.scan()?.try_concat().await?.into_iter().filter_map(message).collect())
}
