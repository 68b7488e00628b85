//! The requests that a subscription sync makes about one topic.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use georepl_cursor::{Place, Position};
use georepl_storage::Mailbox;
use hyper::{Method, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde_json::{Value, json};
use tokio::time::{Instant, timeout};

use super::acked::Acked;
use super::machine::Scanned;
use super::origin::TopicStart;
use crate::message::{Facts, Frame};
use crate::partition::partition_of;
use crate::pulsar::admin::{Admin, Reply, topic_path};
use crate::pulsar::cluster::Cluster;
use crate::pulsar::connection::{Heard, Seat};
use crate::pulsar::consumer::{EXCLUSIVE, FAILOVER, KEY_SHARED, SHARED, Subscribe};
use crate::pulsar::error::{PulsarError, Remedy};
use crate::pulsar::reader::{Reader, THROTTLED};
use crate::pulsar::source::{
    Content, Internals, Ledgers, ORIGIN, RECORD_PROPERTY, Scanner, id_before, parse_place,
    place_after, subscription,
};
use crate::pulsar::subscription::{Subscriber, required_role};
use crate::pulsar::wire::{MessageId, ServerError};

pub(super) struct Topic {
    pub(super) cluster: Arc<Cluster>,
    pub(super) name: String,
}

/// A topic's ledgers, and its cursors by name.
pub(super) struct Cursors {
    pub(super) ledgers: Ledgers,
    pub(super) acked: BTreeMap<String, Acked>,
    pub(super) is_compacted: bool,
}

impl Topic {
    pub(super) async fn cursors(&self) -> Result<Cursors, PulsarError> {
        self.cursors_in(&self.get("internalStats").await?)
    }

    /// The cursors by name. A partition that no client has used has none.
    pub(super) async fn existing(&self) -> Result<BTreeMap<String, Acked>, PulsarError> {
        match self.exchange(Method::GET, "internalStats", Value::Null).await? {
            Reply { status: StatusCode::NOT_FOUND, .. } => Ok(BTreeMap::new()),
            reply => Ok(self.cursors_in(&reply.ok()?)?.acked),
        }
    }

    pub(super) fn cursors_in(&self, stats: &Value) -> Result<Cursors, PulsarError> {
        let incomplete =
            || PulsarError::Unfit(format!("{} has incomplete internal stats", self.name));
        let Internals { ledgers, is_compacted, .. } =
            Internals::parse(stats).ok_or_else(incomplete)?;
        let cursors = stats["cursors"].as_object().into_iter().flatten();
        let acked =
            cursors.filter_map(|(name, cursor)| Some((decoded(name), parse_acked(cursor)?)));
        Ok(Cursors { ledgers, acked: acked.collect(), is_compacted })
    }

    /// The subscriptions, whether each is durable and no anchor, and the topic's creation time in Unix milliseconds.
    pub(super) async fn subscriptions(&self) -> Result<(BTreeMap<String, bool>, u64), PulsarError> {
        Ok(Self::subscriptions_in(&self.stats().await?))
    }

    pub(super) fn subscriptions_in(stats: &Value) -> (BTreeMap<String, bool>, u64) {
        let all = stats["subscriptions"].as_object().into_iter().flatten();
        let all = all.map(|(name, it)| {
            // A new anchor has its consumer before its record.
            let client = it["consumers"][0]["clientVersion"].as_str().unwrap_or_default();
            let is_anchor = it["subscriptionProperties"][RECORD_PROPERTY].is_string()
                || (name.contains("georepl.") && client.contains("georepl"));
            (name.clone(), !is_anchor && (it["isDurable"] == true || it["durable"] == true))
        });
        (all.collect(), stats["topicCreationTimeStamp"].as_u64().unwrap_or(0))
    }

    /// `None` if the topic does not exist, or is a partition that no client has used.
    pub(super) async fn stats_if_used(&self) -> Result<Option<Value>, PulsarError> {
        match self.exchange(Method::GET, "stats?subscriptionBacklogSize=false", Value::Null).await?
        {
            Reply { status: StatusCode::NOT_FOUND, .. } => Ok(None),
            reply => reply.ok().map(Some),
        }
    }

    pub(super) async fn terminate(&self) -> Result<(), PulsarError> {
        self.exchange(Method::POST, "terminate", Value::Null).await?.ok().map(drop)
    }

    /// The cursors in the metadata store, which are the durable ones.
    pub(super) async fn stored_cursors(&self) -> Result<Vec<String>, PulsarError> {
        let info = self.get("internal-info").await?;
        let cursors = info["cursors"].as_object().into_iter().flatten();
        Ok(cursors.map(|(name, _)| decoded(name)).collect())
    }

    /// Creates a missing subscription at the earliest entry.
    pub(super) async fn subscribe(&self, name: &str) -> Result<(), PulsarError> {
        match self.attach(name).await {
            Ok(seat) => return seat.leave().await,
            Err(error) if error.remedy() == Remedy::Reconnect && !is_refusal(&error) => {
                return Err(error);
            }
            Err(_) => {}
        }
        // The admin API creates it at the end and then moves it, and leaves it there if that fails.
        let earliest = json!({ "ledgerId": -1, "entryId": -1 });
        let reply = self.exchange(Method::PUT, &resource_of(name), earliest).await;
        reply.iter().try_for_each(|it| require_granted(name, it))?;
        // A conflict means that it exists.
        let created = reply.and_then(|it| {
            if it.status == StatusCode::CONFLICT { Ok(Value::Null) } else { it.ok() }
        });
        if created.is_err() {
            // It does not delete a subscription that has a consumer.
            let _ = self.exchange(Method::DELETE, &resource_of(name), Value::Null).await;
        }
        created.map(drop)
    }

    /// Fails if the role may not use a subscription, which need not exist.
    pub(super) async fn require_granted(&self, name: &str) -> Result<(), PulsarError> {
        let resource = format!("{}/properties", resource_of(name));
        let reply = self.exchange(Method::GET, &resource, Value::Null).await?;
        require_granted(name, &reply)?;
        if reply.status.is_server_error() { reply.ok().map(drop) } else { Ok(()) }
    }

    pub(super) async fn is_withheld(&self, at: Position) -> Result<bool, PulsarError> {
        let reply = self.exchange(Method::GET, &Content::resource(at), Value::Null).await?;
        Ok(Content::of(reply)? == Content::Withheld)
    }

    /// Starts a cumulative acknowledgement. Unlike a reset, an expiry never moves a subscription
    /// back and keeps its consumers connected.
    pub(super) async fn ack_through(&self, name: &str, last: Position) -> Result<(), PulsarError> {
        let partition = partition_of(&self.name).map_or(-1, |(_, index)| i64::from(index));
        let id = json!({ "ledgerId": last.ledger.get(), "entryId": last.entry.get(), "partitionIndex": partition });
        let resource = format!("{}/expireMessages", resource_of(name));
        let reply = self.exchange(Method::POST, &resource, id).await?;
        require_granted(name, &reply)?;
        match reply.status {
            // Another expiry is in progress. The caller checks the cursor.
            StatusCode::CONFLICT => Ok(()),
            // With `lazyCursorRecovery`, only a consumer makes the broker load the subscription.
            StatusCode::NOT_FOUND => self.attach(name).await?.leave().await,
            _ => reply.ok().map(drop),
        }
    }

    /// Sends individual acknowledgements as a consumer that receives nothing.
    pub(super) async fn ack_each(
        &self,
        name: &str,
        entries: &[Position],
    ) -> Result<(), PulsarError> {
        let seat = self.attach(name).await?;
        for entries in entries.chunks(ACKS_PER_COMMAND) {
            seat.ack_each(&Vec::from_iter(entries.iter().map(|at| id_before(Place::after(*at)))));
        }
        seat.leave().await
    }

    pub(super) async fn has_pending_acks(&self, name: &str) -> Result<bool, PulsarError> {
        let _turn = self.cluster.openings.acquire().await;
        Admin::of(&self.cluster.config)?.has_pending_acks(&self.name, name).await
    }

    /// The batches at the start of a backlog of which the subscription has acknowledged a part. Only
    /// a delivery shows that, so it receives what a consumer prefetches, and acknowledges nothing.
    pub(super) async fn partly_acked(
        &self,
        name: &str,
        (acked, end): (&Acked, Place),
    ) -> Result<Vec<Position>, PulsarError> {
        let (mut messages, mut awaited) = (0, BTreeSet::new());
        let visit = |entry: Scanned, facts: &Facts<'_>| {
            if !acked.contains(entry.at) {
                messages += facts.messages();
                awaited.extend((facts.messages() > 1).then_some(entry.at));
            }
            if messages < PREFETCH { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        };
        Box::pin(self.scan((acked.mark_delete, end), ("", TopicStart::default()), visit)).await?;
        let (mailbox, mut found, mut news) = (Arc::new(Mailbox::new()), Vec::new(), Vec::new());
        if awaited.is_empty() {
            return Ok(found);
        }
        let seat =
            self.attach_as(name, [EXCLUSIVE, FAILOVER, SHARED, KEY_SHARED], &mailbox).await?;
        let (address, mut heard_at) = (&seat.connection.route().address, Instant::now());
        seat.flow(messages);
        while !awaited.is_empty() {
            if timeout(QUIET, mailbox.recv_into(&mut news)).await.is_ok() {
                heard_at = Instant::now();
            } else {
                let stats = &self.stats().await?["subscriptions"][name];
                let consumers = &stats["consumers"];
                if !consumers[1].is_null() {
                    let message = "another consumer is connected".into();
                    return Err(PulsarError::Server { code: ServerError::ConsumerBusy, message });
                }
                // No consumer can have received more than its limit of unacknowledged messages.
                if consumers[0]["blockedConsumerOnUnackedMsgs"] == true
                    || stats["blockedSubscriptionOnUnackedMsgs"] == true
                {
                    awaited.clear();
                } else if heard_at.elapsed() >= self.cluster.config.request_timeout {
                    return Err(PulsarError::link(address, THROTTLED));
                }
                mailbox.take_into(&mut news);
            }
            for heard in news.drain(..) {
                let Heard::Message(id, _, has_ack_set) = heard else {
                    return Err(PulsarError::link(address, "the broker closed the consumer"));
                };
                let received = place_after(id).entry_before();
                found.extend(received.filter(|it| awaited.remove(it) && has_ack_set));
            }
        }
        seat.leave().await.map(|()| found)
    }

    /// The first entry between two places that an open transaction has kept from a scan. The scan has
    /// visited none of them.
    pub(super) async fn hidden(
        &self,
        ledgers: &Ledgers,
        (mut from, to): (Place, Place),
    ) -> Result<Option<Position>, PulsarError> {
        let next = |from| ledgers.next(from).filter(|it| Place::after(*it) <= to);
        if next(from).is_none() {
            return Ok(None);
        }
        if self.stats().await?["ongoingTxnCount"].as_u64().unwrap_or(0) == 0 {
            // A transaction may have been committed since the scan.
            let mut first = None;
            let visit = |entry: Scanned, _: &Facts<'_>| {
                first = Some(entry.at);
                ControlFlow::Break(())
            };
            Box::pin(self.scan((from, to), ("", TopicStart::default()), visit)).await?;
            return Ok(first);
        }
        while let Some(entry) = next(from)
            && self.is_withheld(entry).await?
        {
            from = Place::after(entry);
        }
        Ok(next(from))
    }

    async fn stats(&self) -> Result<Value, PulsarError> {
        self.get("stats?subscriptionBacklogSize=false").await
    }

    /// Connects a consumer that receives nothing.
    pub(super) async fn attach(&self, name: &str) -> Result<Seat, PulsarError> {
        self.attach_as(name, [SHARED, FAILOVER, KEY_SHARED, EXCLUSIVE], &Arc::default()).await
    }

    /// Takes the first subscription type that the topic allows.
    async fn attach_as(
        &self,
        name: &str,
        [preferred @ .., last]: [i32; 4],
        mailbox: &Arc<Mailbox<Heard>>,
    ) -> Result<Seat, PulsarError> {
        let broker = self.cluster.broker(&self.cluster.service, &self.name).await?;
        let mut types = preferred.into_iter();
        loop {
            let sub_type = types.next().unwrap_or(last);
            let creates_topic = partition_of(&self.name).is_some();
            let subscribe =
                Subscribe { sub_type, creates_topic, ..Subscribe::durable(&self.name, name) };
            match subscribe.send(&broker, mailbox.clone()).await {
                Err(error) if error.is(ServerError::NotAllowedError) && sub_type != last => {}
                seat => return seat,
            }
        }
    }

    /// Visits the entries between two places. `other` is the cluster whose positions are wanted.
    pub(super) async fn scan(
        &self,
        span: (Place, Place),
        other: (&str, TopicStart),
        visit: impl FnMut(Scanned, &Facts<'_>) -> ControlFlow<()>,
    ) -> Result<(), PulsarError> {
        self.read(false, span, other, visit).await
    }

    /// As [`scan`](Self::scan), of the compacted ledger if `is_compacted`.
    pub(super) async fn read(
        &self,
        is_compacted: bool,
        (from, to): (Place, Place),
        other: (&str, TopicStart),
        mut visit: impl FnMut(Scanned, &Facts<'_>) -> ControlFlow<()>,
    ) -> Result<(), PulsarError> {
        let _turn = self.cluster.scans.acquire().await;
        let broker = self.cluster.broker(&self.cluster.service, &self.name).await?;
        let mut subscriber = Subscriber::new(&self.cluster, &broker, &self.name).await?;
        subscriber.read_compacted = is_compacted;
        let after = if is_compacted && from == ORIGIN { MessageId::NONE } else { id_before(from) };
        let mut reader = Reader::open(&mut subscriber, after).await?;
        Box::pin(reader.correct_end(&self.name)).await?;
        let reader = Scanner::new(&self.cluster, &self.name, reader);
        let mut reader = if is_compacted { reader.without_bookies() } else { reader };
        loop {
            let entries = reader.read().await?;
            let is_last = entries.last().is_none_or(|(id, _)| place_after(*id) >= to);
            let mut wanted = entries.into_iter().take_while(|(id, _)| place_after(*id) <= to);
            let visit = |(id, entry)| {
                visit_entry(id, entry, other, &mut visit).unwrap_or(ControlFlow::Continue(()))
            };
            if wanted.try_for_each(visit).is_break() || is_last {
                return reader.close().await;
            }
        }
    }

    async fn get(&self, resource: &str) -> Result<Value, PulsarError> {
        self.exchange(Method::GET, resource, Value::Null).await?.ok()
    }

    async fn exchange(
        &self,
        method: Method,
        resource: &str,
        body: Value,
    ) -> Result<Reply, PulsarError> {
        let _turn = self.cluster.openings.acquire().await;
        let path = format!("persistent/{}/{resource}", topic_path(&self.name)?);
        let body = if body.is_null() { String::new() } else { body.to_string() };
        Admin::of(&self.cluster.config)?.request(method, &path, body).await
    }
}

fn require_granted(name: &str, reply: &Reply) -> Result<(), PulsarError> {
    let reason = reply.body["reason"].as_str();
    let remedy = match reason.and_then(required_role) {
        Some(_) => {
            "subscription_auth_mode=Prefix allows that only to an administrator of the tenant"
        }
        None if reply.is_denied() && reason.is_some() => {
            "grant it consume, and add it to the subscription's roles if that has any"
        }
        None => return Ok(()),
    };
    Err(PulsarError::Unfit(format!(
        "the remote's role may not use the subscription {name}; {remedy}"
    )))
}

/// Whether a policy keeps a consumer from creating the subscription.
fn is_refusal(error: &PulsarError) -> bool {
    error.is(ServerError::SubscriptionNotFound) || error.is_consumer_limit()
}

fn decoded(cursor: &str) -> String {
    percent_decode_str(&cursor.replace('+', " ")).decode_utf8_lossy().into_owned()
}

/// The admin API decodes a subscription's name twice.
fn resource_of(name: &str) -> String {
    subscription(&utf8_percent_encode(name, NON_ALPHANUMERIC).to_string())
}

fn visit_entry(
    id: MessageId,
    entry: Bytes,
    (other, start): (&str, TopicStart),
    visit: impl FnOnce(Scanned, &Facts<'_>) -> ControlFlow<()>,
) -> Option<ControlFlow<()>> {
    let frame = Frame::parse(entry).ok()?;
    let facts = frame.facts().ok()?;
    let (at, origin) = (place_after(id).entry_before()?, start.origin(&facts, other));
    Some(visit(Scanned { at, origin, publish_time_ms: facts.publish_time() }, &facts))
}

/// Pulsar prints the individual acknowledgements as `[(3:1..3:5],(4:-1..4:2]]`.
fn parse_acked(cursor: &Value) -> Option<Acked> {
    let range = |text: &str| {
        let (start, end) = text.split_once('(')?.1.split_once("..")?;
        Some(parse_place(&start.into())?..parse_place(&end.into())?)
    };
    let ranges = cursor["individuallyDeletedMessages"].as_str().unwrap_or_default();
    let ranges = ranges.split(']').filter_map(range).collect();
    Some(Acked::new(parse_place(&cursor["markDeletePosition"])?, ranges))
}

const ACKS_PER_COMMAND: usize = 1_000;
/// The default receiver queue of Pulsar's clients, in messages.
const PREFETCH: u32 = 1_000;
const QUIET: Duration = Duration::from_secs(1);
