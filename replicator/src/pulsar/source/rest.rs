//! The source's calls to the admin API.

use std::collections::BTreeMap;
use std::time::Duration;

use georepl_cursor::{Place, Position};
use georepl_storage::LedgerId;
use hyper::Method;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde_json::{Value, json};

use super::PulsarSource;
use super::bookies::ClosedLedger;
use super::check::namespace_path;
use super::error::CursorError;
use super::ledgers::{Ledgers, ORIGIN};
use super::machine::Survey;
use super::record::{PROPERTY, Record, Stamp};
use crate::message::{Frame, unix_time_ms};
use crate::partition::root;
use crate::pulsar::admin::{Admin, Reply, topic_path};
use crate::pulsar::wire::MessageId;

/// Applies if the role may not read the TTL.
const ASSUMED_TTL: Duration = Duration::from_secs(300);

/// A topic's `internalStats`.
pub(crate) struct Internals {
    pub(crate) ledgers: Ledgers,
    /// The closed ledgers that have entries.
    pub(in crate::pulsar) closed: Vec<ClosedLedger>,
    last_confirmed: Option<Position>,
    pub(super) cursors: BTreeMap<String, Cursor>,
    pub(super) bytes: u64,
    pub(crate) is_compacted: bool,
    /// The entries of the compacted ledger. The retained ledgers may have some of them too.
    pub(super) compacted: u64,
    /// The size of the response, which other subscriptions' acknowledgements can inflate.
    pub(super) response_bytes: usize,
}

#[derive(Clone, Copy)]
pub(super) struct Cursor {
    pub(super) mark_delete: Place,
    /// The place after the last entry that it has read.
    pub(super) read: Option<Place>,
    pub(super) stamp: Option<Stamp>,
}

/// One subscription in a topic's `stats`.
pub(super) struct Subscription {
    record: Option<String>,
    pub(super) expired: u64,
    /// When the topic was created, in Unix milliseconds. 0 on brokers that do not report it.
    created_ms: u64,
    /// The address of the connected consumer.
    pub(super) consumer: Option<String>,
}

/// The place after a message ID. Entry -1 is the start of its ledger.
pub(crate) fn place_after(id: MessageId) -> Place {
    let (ledger, entries) = (id.ledger_id.try_into(), id.entry_id.saturating_add(1).try_into());
    ledger.map_or(ORIGIN, |id| Place { ledger: LedgerId(id), entries: entries.unwrap_or(0) })
}

/// The inverse of [`place_after`].
pub(crate) fn id_before(Place { ledger, entries }: Place) -> MessageId {
    MessageId { ledger_id: ledger.get().cast_signed(), entry_id: entries.cast_signed() - 1 }
}

pub(crate) fn parse_place(text: &Value) -> Option<Place> {
    let (ledger, entry) = text.as_str()?.split_once(':')?;
    Some(place_after(MessageId { ledger_id: ledger.parse().ok()?, entry_id: entry.parse().ok()? }))
}

impl Internals {
    pub(crate) fn parse(stats: &Value) -> Option<Self> {
        let confirmed = parse_place(&stats["lastConfirmedEntry"])?;
        let (mut ends, mut closed) = (Vec::new(), Vec::new());
        for ledger in stats["ledgers"].as_array()? {
            let (id, entries) = (ledger["ledgerId"].as_u64()?, ledger["entries"].as_u64()?);
            let end = Place { ledger: LedgerId(id), entries };
            let (bytes, is_offloaded) = (ledger["size"].as_u64(), ledger["offloaded"] == true);
            if let Some(bytes) = bytes.filter(|bytes| *bytes > 0 && entries > 0) {
                closed.push(ClosedLedger { end, bytes, is_offloaded });
            }
            // An open ledger is listed with no entries.
            ends.push(if end.ledger == confirmed.ledger { end.max(confirmed) } else { end });
        }
        // Some versions list the size of the open ledger.
        closed.pop_if(|it| ends.last().is_some_and(|last| last.ledger == it.end.ledger));
        // A terminated topic without entries has no ledger.
        if ends.last().is_none_or(|end| *end < confirmed) {
            ends.push(confirmed);
        }
        let cursors = stats["cursors"].as_object()?.iter().filter_map(|(name, cursor)| {
            let mark_delete = parse_place(&cursor["markDeletePosition"])?;
            let stamp = Stamp::read(|key| cursor["properties"][key].as_u64());
            let name = percent_decode_str(name).decode_utf8_lossy().into_owned();
            let next = parse_place(&cursor["readPosition"]).and_then(Place::entry_before);
            Some((name, Cursor { mark_delete, read: next.map(Place::before), stamp }))
        });
        let compacted = stats["compactedLedger"]["entries"].as_u64().unwrap_or(0);
        Some(Self {
            ledgers: Ledgers::new(ends),
            closed,
            last_confirmed: confirmed.entry_before(),
            cursors: cursors.collect(),
            bytes: stats["totalSize"].as_u64().unwrap_or(0),
            is_compacted: compacted > 0,
            compacted,
            response_bytes: 0,
        })
    }

    pub(super) fn cursor(&self, name: &str) -> Result<Cursor, CursorError> {
        let missing = || CursorError::Unavailable(format!("the subscription {name} was deleted"));
        self.cursors.get(name).copied().ok_or_else(missing)
    }

    pub(super) fn survey(&self, anchor: Cursor, is_stamped: bool) -> Survey {
        let named = self.last_confirmed.into_iter().chain(anchor.mark_delete.entry_before());
        Survey::new(self.ledgers.clone(), named.collect(), is_stamped)
    }

    pub(super) fn entries(&self) -> u64 {
        self.ledgers.count(ORIGIN, self.ledgers.end())
    }
}

impl Subscription {
    /// The record of a partition that has inherited its anchor from partition 0, and whether only
    /// expiry can have moved that anchor. It starts before every ledger, so the gap rules apply.
    pub(super) fn inherit(
        &self,
        parent: &Record,
        topic: &str,
        internals: &Internals,
        anchor: Cursor,
    ) -> (Record, bool) {
        let mut record = Record {
            history_end: internals.is_compacted.then(|| internals.ledgers.start()),
            caught_up_ms: parent.caught_up_ms.max(self.created_ms),
            ttl: parent.ttl,
            ..Record::new(topic, ORIGIN)
        };
        // The options of the earlier runs apply to it too. One ends with the partition's name.
        let [theirs, ours] = [&*parent.topic, topic].map(|it| &it[root(it).len()..]);
        for (name, value) in parent.progress.others.iter().filter(|it| it.0.starts_with("run.")) {
            let name =
                name.strip_suffix(theirs).map_or_else(|| name.clone(), |it| format!("{it}{ours}"));
            record.progress.others.insert(name, *value);
        }
        (record, anchor.mark_delete.entries == 0)
    }

    /// The stored record. It may be that of another partition.
    pub(super) fn record(&self, name: &str) -> Result<Option<Record>, CursorError> {
        self.record.as_deref().map(Record::decode).transpose().map_err(|why| {
            CursorError::Refused(format!(
                "cannot read the property {PROPERTY} of subscription {name}: {why}"
            ))
        })
    }
}

impl PulsarSource {
    pub(super) async fn internals(&self, topic: &str) -> Result<Internals, CursorError> {
        Ok(self.internal_stats(topic).await?.0)
    }

    /// Also returns the response.
    pub(super) async fn internal_stats(
        &self,
        topic: &str,
    ) -> Result<(Internals, Value), CursorError> {
        let path = topic_resource(topic, "internalStats")?;
        let reply = self.request(Method::GET, &path, Value::Null).await?;
        let (status, response_bytes) = (reply.status, reply.bytes);
        let stats = reply.ok().map_err(|error| CursorError::of_response(status, &path, &error))?;
        let invalid = || CursorError::Unavailable(format!("{topic} has incomplete internal stats"));
        Ok((Internals { response_bytes, ..Internals::parse(&stats).ok_or_else(invalid)? }, stats))
    }

    pub(super) async fn subscriptions(
        &self,
        topic: &str,
    ) -> Result<BTreeMap<String, Subscription>, CursorError> {
        let path = topic_resource(topic, "stats?subscriptionBacklogSize=false")?;
        let stats = self.get(&path).await?;
        let subscriptions = stats["subscriptions"].as_object().into_iter().flatten();
        let subscriptions = subscriptions.map(|(name, it)| {
            let address = |consumer: &Value| {
                consumer["address"].as_str().unwrap_or("?").trim_start_matches('/').to_owned()
            };
            let subscription = Subscription {
                record: it["subscriptionProperties"][PROPERTY].as_str().map(Into::into),
                expired: it["totalMsgExpired"].as_u64().unwrap_or(0),
                created_ms: stats["topicCreationTimeStamp"].as_u64().unwrap_or(0),
                consumer: it["consumers"].get(0).map(address),
            };
            (name.clone(), subscription)
        });
        Ok(subscriptions.collect())
    }

    pub(super) async fn subscription(
        &self,
        topic: &str,
        name: &str,
    ) -> Result<Subscription, CursorError> {
        self.subscriptions(topic).await?.remove(name).ok_or_else(|| not_shown(name))
    }

    pub(super) async fn write_record(
        &self,
        name: &str,
        record: &Record,
    ) -> Result<(), CursorError> {
        let path = topic_resource(&record.topic, &format!("{}/properties", subscription(name)))?;
        self.call(Method::PUT, &path, json!({ PROPERTY: record.encode() })).await.map(drop)
    }

    /// Moves a subscription, and disconnects its consumer.
    pub(super) async fn reset(
        &self,
        topic: &str,
        name: &str,
        to: Place,
    ) -> Result<(), CursorError> {
        let path = topic_resource(topic, &format!("{}/resetcursor", subscription(name)))?;
        let next = json!({ "ledgerId": to.ledger.get(), "entryId": to.entries });
        self.call(Method::POST, &path, next).await.map(drop)
    }

    /// For a namespace that allows no automatic subscriptions. The broker creates it at the topic's
    /// end and then moves it, so the caller must check where it is.
    pub(super) async fn create_subscription(
        &self,
        topic: &str,
        name: &str,
    ) -> Result<(), CursorError> {
        let earliest = json!({ "ledgerId": -1, "entryId": -1 });
        self.call(Method::PUT, &topic_resource(topic, &subscription(name))?, earliest)
            .await
            .map(drop)
    }

    pub(super) async fn unsubscribe(&self, topic: &str, name: &str) -> Result<(), CursorError> {
        let path = topic_resource(topic, &subscription(name))?;
        self.call(Method::DELETE, &path, Value::Null).await.map(drop)
    }

    /// The place before the first entry that was published at or after this time.
    pub(super) async fn place_at(&self, topic: &str, unix_ms: u64) -> Result<Place, CursorError> {
        let id = self.get(&topic_resource(topic, &format!("messageid/{unix_ms}"))?).await?;
        let [ledger_id, entry] = ["ledgerId", "entryId"].map(|key| id[key].as_i64().unwrap_or(-1));
        let answer = place_after(MessageId { ledger_id, entry_id: entry - 1 });
        let Internals { ledgers, is_compacted, .. } = self.internals(topic).await?;
        // On a compacted topic the broker finds only the entries that have survived compaction.
        let candidates = if is_compacted { ledgers.count(ORIGIN, answer) } else { 0 };
        let (mut low, mut high) = (0, candidates);
        while low < high {
            let middle = low + (high - low) / 2;
            let entry = self.first_entry(topic, ledgers.advance(ledgers.start(), middle)).await?;
            let time = entry.and_then(|(_, entry)| Frame::parse(entry).ok()?.timestamp_ms());
            match time.is_some_and(|time| time < unix_ms) {
                true => low = middle + 1,
                false => high = middle,
            }
        }
        Ok(if low < candidates { ledgers.advance(ledgers.start(), low) } else { answer })
    }

    /// The age from which the broker drops a backlog and keeps the ack properties: by the TTL, or by
    /// a `message_age` quota. `None` if it has neither.
    pub(super) async fn ttl(&self, topic: &str) -> Result<Option<Duration>, CursorError> {
        let policies = tokio::try_join!(
            self.policy(topic, "messageTTL"),
            self.policy(topic, "backlogQuotaMap")
        );
        let (ttl, quotas) = match policies {
            Err(CursorError::Refused(_)) => Box::pin(self.likely_policies(topic)).await?,
            policies => policies?,
        };
        let quota =
            Some(&quotas["message_age"]).filter(|it| it["policy"] == "consumer_backlog_eviction");
        let positive = |seconds: &Value| seconds.as_u64().filter(|seconds| *seconds > 0);
        // The broker evicts down to 90 % of the limit.
        let evicted =
            quota.and_then(|it| positive(&it["limitTime"])).map(|it| it - it.div_ceil(10));
        Ok(positive(&ttl).into_iter().chain(evicted).min().map(Duration::from_secs))
    }

    /// The TTL and the backlog quotas, if topic policies are disabled or the role may not read them.
    async fn likely_policies(&self, topic: &str) -> Result<(Value, Value), CursorError> {
        let read = async |path: String| match self.get(&path).await {
            Err(CursorError::Refused(_)) => Ok(Value::Null),
            found => found,
        };
        let mut ttl = read(format!("{}/messageTTL", namespace_path(topic))).await?;
        if ttl.is_null() {
            let default =
                Admin::of(&self.cluster.config)?.default_policy("messageTTL").await?.as_u64();
            ttl = default.unwrap_or(ASSUMED_TTL.as_secs()).into();
        }
        let mut quotas = read(format!("{}/backlogQuotaMap", namespace_path(topic))).await?;
        if quotas["message_age"].is_null() {
            // Any consumer may read the limit, but not what happens at it.
            let stats = read(topic_resource(topic, "stats?subscriptionBacklogSize=false")?).await?;
            let limit = stats.get("backlogQuotaLimitTime").cloned();
            let limit = limit.unwrap_or_else(|| ASSUMED_TTL.as_secs().into());
            let quota = json!({ "policy": "consumer_backlog_eviction", "limitTime": limit });
            quotas = json!({ "message_age": quota });
        }
        Ok((ttl, quotas))
    }

    /// A topic policy, or the namespace's or the broker's if the topic has none.
    pub(super) async fn policy(&self, topic: &str, name: &str) -> Result<Value, CursorError> {
        let get = |path: String| async move { self.get(&path).await };
        Admin::of(&self.cluster.config)?.applied_policy((topic, name), get).await
    }

    /// Whether Pulsar may have expired entries after the record's place. `expired` is the
    /// subscription's counter, which also counts an administrator's expiry.
    pub(super) async fn may_have_expired(
        &self,
        record: &Record,
        expired: u64,
    ) -> Result<bool, CursorError> {
        // The counter restarts at zero when a broker loads the topic.
        if expired > 0 && expired != record.expired {
            return Ok(true);
        }
        let ttl = self.ttl(&record.topic).await?.into_iter().chain(record.ttl).min();
        let behind = Duration::from_millis(unix_time_ms().saturating_sub(record.caught_up_ms));
        Ok(ttl.is_some_and(|ttl| ttl <= behind))
    }

    pub(super) async fn names(&self, path: &str) -> Result<Vec<String>, CursorError> {
        serde_json::from_value(self.get(path).await?).map_err(|_| {
            CursorError::Refused(format!(
                "the admin API returned no list for {path}; check its URL"
            ))
        })
    }

    pub(super) async fn get(&self, path: &str) -> Result<Value, CursorError> {
        self.call(Method::GET, path, Value::Null).await
    }

    async fn call(&self, method: Method, path: &str, body: Value) -> Result<Value, CursorError> {
        let reply = self.request(method, path, body).await?;
        let status = reply.status;
        reply.ok().map_err(|error| CursorError::of_response(status, path, &error))
    }

    pub(super) async fn request(
        &self,
        method: Method,
        path: &str,
        body: Value,
    ) -> Result<Reply, CursorError> {
        let _turn = self.requests.acquire().await;
        let body = if body.is_null() { String::new() } else { body.to_string() };
        Ok(Admin::of(&self.cluster.config)?.request(method, path, body).await?)
    }
}

/// For a subscription to which we are connected.
pub(super) fn not_shown(name: &str) -> CursorError {
    CursorError::Refused(format!(
        "the source's admin API does not show the subscription {name}; check that admin=URL \
         belongs to the same cluster as the brokers"
    ))
}

/// For a durable cursor that the topic's stats do not show.
pub(crate) fn not_loaded(name: &str) -> String {
    format!(
        "the broker has the cursor {name} but has not loaded its subscription, as happens with \
         lazyCursorRecovery=true; turn that setting off, and unload the topic"
    )
}

fn topic_resource(topic: &str, resource: &str) -> Result<String, CursorError> {
    Ok(format!("persistent/{}/{resource}", topic_path(topic)?))
}

pub(crate) fn subscription(name: &str) -> String {
    format!("subscription/{}", utf8_percent_encode(name, NON_ALPHANUMERIC))
}
