//! The requests that a subscription sync makes about one topic.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use georepl_cursor::{Place, Position};
use hyper::{Method, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde_json::{Value, json};

use super::acked::Acked;
use super::machine::Scanned;
use super::origin::TopicStart;
use crate::message::Frame;
use crate::partition::partition_of;
use crate::pulsar::admin::{Admin, topic_path};
use crate::pulsar::cluster::Cluster;
use crate::pulsar::consumer::{EXCLUSIVE, FAILOVER, KEY_SHARED, SHARED, Subscribe};
use crate::pulsar::error::PulsarError;
use crate::pulsar::reader::Reader;
use crate::pulsar::source::{
    Internals, Ledgers, id_before, parse_place, place_after, subscription,
};
use crate::pulsar::subscription::Subscriber;
use crate::pulsar::wire::{MessageId, ServerError};

pub(super) struct Topic {
    pub(super) cluster: Arc<Cluster>,
    pub(super) name: String,
}

/// A topic's ledgers, and its cursors by name.
pub(super) struct Cursors {
    pub(super) ledgers: Ledgers,
    pub(super) acked: BTreeMap<String, Acked>,
}

impl Topic {
    pub(super) async fn cursors(&self) -> Result<Cursors, PulsarError> {
        let stats = self.request(Method::GET, "internalStats", Value::Null).await?;
        let incomplete =
            || PulsarError::Unfit(format!("{} has incomplete internal stats", self.name));
        let ledgers = Internals::parse(&stats).ok_or_else(incomplete)?.ledgers;
        let cursors = stats["cursors"].as_object().into_iter().flatten();
        let acked = cursors.filter_map(|(name, cursor)| {
            let name = percent_decode_str(&name.replace('+', " ")).decode_utf8_lossy().into_owned();
            Some((name, parse_acked(cursor)?))
        });
        Ok(Cursors { ledgers, acked: acked.collect() })
    }

    /// The subscriptions, whether each is durable, and the topic's creation time in Unix milliseconds.
    pub(super) async fn subscriptions(&self) -> Result<(BTreeMap<String, bool>, u64), PulsarError> {
        let stats =
            self.request(Method::GET, "stats?subscriptionBacklogSize=false", Value::Null).await?;
        let all = stats["subscriptions"].as_object().into_iter().flatten();
        let all =
            all.map(|(name, it)| (name.clone(), it["isDurable"] == true || it["durable"] == true));
        Ok((all.collect(), stats["topicCreationTimeStamp"].as_u64().unwrap_or(0)))
    }

    /// Creates a subscription at the earliest entry, unless it exists.
    pub(super) async fn subscribe(&self, name: &str) -> Result<(), PulsarError> {
        let earliest = json!({ "ledgerId": -1, "entryId": -1 });
        self.request(Method::PUT, &resource_of(name), earliest).await.map(drop)
    }

    /// Starts a cumulative acknowledgement. Unlike a reset, an expiry never moves a subscription
    /// back and keeps its consumers connected.
    pub(super) async fn ack_through(&self, name: &str, last: Position) -> Result<(), PulsarError> {
        let partition = partition_of(&self.name).map_or(-1, |(_, index)| i64::from(index));
        let id = json!({ "ledgerId": last.ledger.get(), "entryId": last.entry.get(), "partitionIndex": partition });
        let resource = format!("{}/expireMessages", resource_of(name));
        self.request(Method::POST, &resource, id).await.map(drop)
    }

    /// Sends individual acknowledgements as a consumer that receives nothing.
    pub(super) async fn ack_each(
        &self,
        name: &str,
        entries: &[Position],
    ) -> Result<(), PulsarError> {
        let broker = self.cluster.broker(&self.cluster.service, &self.name).await?;
        let mut types = [SHARED, FAILOVER, KEY_SHARED].into_iter();
        let seat = loop {
            let sub_type = types.next().unwrap_or(EXCLUSIVE);
            let subscribe = Subscribe { sub_type, ..Subscribe::durable(&self.name, name) };
            match subscribe.send(&broker, Arc::default()).await {
                Err(error) if error.is(ServerError::NotAllowedError) && sub_type != EXCLUSIVE => {}
                seat => break seat?,
            }
        };
        for entries in entries.chunks(ACKS_PER_COMMAND) {
            seat.ack_each(&Vec::from_iter(entries.iter().map(|at| id_before(Place::after(*at)))));
        }
        seat.leave().await
    }

    /// Visits the entries between two places. `other` is the cluster whose positions are wanted.
    pub(super) async fn scan(
        &self,
        (from, to): (Place, Place),
        other: (&str, TopicStart),
        mut visit: impl FnMut(Scanned) -> ControlFlow<()>,
    ) -> Result<(), PulsarError> {
        let _turn = self.cluster.scans.acquire().await;
        let broker = self.cluster.broker(&self.cluster.service, &self.name).await?;
        let mut subscriber = Subscriber::new(&self.cluster, &broker, &self.name).await?;
        let mut reader = Reader::open(&mut subscriber, id_before(from)).await?;
        loop {
            let entries = reader.read().await?;
            let is_last = entries.last().is_none_or(|(id, _)| place_after(*id) >= to);
            let wanted = entries.into_iter().take_while(|(id, _)| place_after(*id) <= to);
            let mut scanned = wanted.filter_map(|(id, entry)| parse_entry(id, entry, other));
            if scanned.try_for_each(&mut visit).is_break() || is_last {
                return reader.close().await;
            }
        }
    }

    /// A conflict means that a subscription exists or an expiry is in progress. The caller checks the cursor.
    async fn request(
        &self,
        method: Method,
        resource: &str,
        body: Value,
    ) -> Result<Value, PulsarError> {
        let _turn = self.cluster.openings.acquire().await;
        let path = format!("persistent/{}/{resource}", topic_path(&self.name)?);
        let (is_change, body) =
            (method != Method::GET, if body.is_null() { String::new() } else { body.to_string() });
        let reply = Box::pin(Admin::of(&self.cluster.config)?.request(method, &path, body)).await?;
        if is_change && reply.status == StatusCode::CONFLICT { Ok(Value::Null) } else { reply.ok() }
    }
}

/// The admin API decodes a subscription's name twice.
fn resource_of(name: &str) -> String {
    subscription(&utf8_percent_encode(name, NON_ALPHANUMERIC).to_string())
}

fn parse_entry(id: MessageId, entry: Bytes, (other, start): (&str, TopicStart)) -> Option<Scanned> {
    let frame = Frame::parse(entry).ok()?;
    let facts = frame.facts().ok()?;
    Some(Scanned {
        at: place_after(id).entry_before()?,
        origin: start.origin(&facts, other),
        publish_time_ms: facts.publish_time(),
    })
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
