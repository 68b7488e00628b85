//! Finds out what deleting a remote's topic would destroy, and deletes it.
//!
//! A consumer that has worked at the remote would get its messages again, and a producer's messages would be lost.

use std::collections::HashSet;
use std::ops::ControlFlow;
use std::time::Duration;

use georepl_cursor::Place;
use hyper::{Method, StatusCode};
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::clients::Clients;
use super::machine::Scanned;
use super::origin::TopicStart;
use super::topic::Topic;
use super::usage::Sample;
use crate::message::Facts;
use crate::pulsar::client::admin::{found, topic_path};
use crate::pulsar::client::ledgers::ORIGIN;
use crate::pulsar::{PulsarError, PulsarRemote};
use crate::verify::{Digest, Provenance};

/// The most entries of one partition that are looked for by content.
const UNPLACED_MAX: usize = 1 << 20;
/// A paused replication closes its producer within this time.
const CLOSING_TIME: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A partition of the remote, or a non-partitioned topic.
pub struct Replacement {
    topic: Topic,
    sender: String,
}

/// What a partition has, unless an application has used it.
#[derive(Debug, Default)]
pub struct Contents {
    /// The partition's end.
    pub end: Option<Place>,
    /// Its durable subscriptions.
    pub subscriptions: Vec<String>,
    /// By [`Digest::of_send`], the entries that name no position which the source retains.
    pub unplaced: HashSet<Digest>,
}

impl Replacement {
    /// `sender` is the source's name.
    pub fn new(remote: &PulsarRemote, partition: &str, sender: &str) -> Self {
        Self { topic: Topic::at_remote(remote, partition), sender: sender.into() }
    }

    /// Reads the entries after `from`. The source's ledgers begin at `source_start`. The inner error says why the
    /// partition has to stay.
    pub async fn examine(
        &self,
        from: Option<Place>,
        source_start: Option<Place>,
    ) -> Result<Result<Contents, String>, PulsarError> {
        let Some(stats) = found(self.topic.stats().await)? else {
            return Ok(Ok(Contents::default()));
        };
        let internals = self.topic.internal_stats().await?;
        let clients = Clients::of(&stats, self.topic.open_transactions(&stats).await?);
        let delivering = clients
            .subscriptions
            .iter()
            .find(|name| Sample::with_deliveries(&stats.subscriptions[*name]).is_used());
        let has_anchor = stats.durable().any(|(name, _)| clients.others.contains(name));
        let replicator =
            clients.inbound.iter().map(|(cluster, _)| cluster).find(|name| **name != self.sender);
        let uses = [
            clients
                .producers
                .first()
                .map(|producer| format!("the producer {producer} is connected")),
            clients
                .consumers
                .first()
                .map(|(_, consumer)| format!("the consumer {consumer} is connected")),
            replicator.map(|cluster| format!("{cluster} replicates into it")),
            (clients.transactions > 0).then(|| "a transaction is open".into()),
            (!self.topic.arrivals(&internals).await?.is_empty()).then(|| {
                "the applications have moved there; if they have not, run cutover --undo first"
                    .into()
            }),
            delivering.map(|name| format!("its subscription {name} has delivered messages")),
            has_anchor.then(|| "georepl replicates from it".into()),
        ];
        if let Some(cause) = uses.into_iter().flatten().next() {
            return Ok(Err(cause));
        }

        let span = (from.unwrap_or(ORIGIN), internals.ledgers.end());
        let (mut unplaced, mut refusal) = (HashSet::new(), None);
        let mut visit = |_: Scanned, facts: &Facts<'_>| {
            let copy = Provenance::of(facts, &self.sender);
            let original = copy.sent_from().filter(|_| copy.is_replicated()).map(Place::before);
            if facts.marker().is_some()
                || original.zip(source_start).is_some_and(|(at, start)| at >= start)
            {
                return ControlFlow::Continue(());
            }
            unplaced.insert(Digest::of_send(facts));
            if facts.replicated_from().is_none() {
                refusal = Some("an application has published to it");
            } else if unplaced.len() > UNPLACED_MAX {
                refusal = Some("it has too many messages that the source may lack");
            }
            if refusal.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        };
        let other = ("", TopicStart::default());
        if internals.is_compacted && from.is_none() {
            Box::pin(self.topic.read(true, span, other, &mut visit)).await?;
        }
        if internals.ledgers.next(span.0).is_some() {
            Box::pin(self.topic.scan(span, other, &mut visit)).await?;
        }
        let contents =
            Contents { end: Some(span.1), subscriptions: clients.subscriptions, unplaced };
        Ok(refusal.map_or(Ok(contents), |cause| Err(cause.into())))
    }
}

/// Deletes a topic with all its partitions. Pulsar refuses that while a client is connected.
pub async fn delete_topic(remote: &PulsarRemote, topic: &str) -> Result<(), PulsarError> {
    let Some(partitions) = remote.partitions(topic).await? else { return Ok(()) };
    let resource = if partitions > 0 { "/partitions" } else { "" };
    let (path, start) = (format!("persistent/{}{resource}", topic_path(topic)?), Instant::now());
    loop {
        match found(remote.cluster.admin().call(Method::DELETE, &path, &Value::Null).await) {
            Err(error)
                if (error.has_status(StatusCode::PRECONDITION_FAILED) || error.is_transient())
                    && start.elapsed() < CLOSING_TIME =>
            {
                sleep(POLL_INTERVAL).await;
            }
            deleted => return Ok(deleted.map(drop)?),
        }
    }
}
