//! Reads and changes a source's anchors through the admin API.

use std::collections::BTreeMap;
use std::time::Duration;

use georepl_cursor::Place;
use hyper::Method;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use super::PulsarSource;
use super::error::CursorError;
use super::machine::Survey;
use super::record::{PROPERTY, Record, Stamp};
use crate::message::{Frame, unix_time_ms};
use crate::partition::{partition_of, root};
use crate::pulsar::client::admin::{
    Admin, AdminError, Creation, CursorStats, EffectivePolicies, InternalStats, Policy, Quota,
    Reading, found, permitted, topic_resource,
};
use crate::pulsar::client::ledgers::{ORIGIN, place_after};
use crate::pulsar::wire::MessageId;

/// Applies if the role may not read the TTL.
const ASSUMED_TTL_SECONDS: u64 = 300;

/// The cursor of an anchor.
#[derive(Clone, Copy)]
pub(super) struct Cursor {
    pub(super) mark_delete: Place,
    pub(super) stamp: Option<Stamp>,
}

/// One subscription in a topic's `stats`.
pub(super) struct Subscription {
    record: Option<String>,
    pub(super) expired: u64,
    creation: Creation,
    /// The address of the connected consumer.
    pub(super) consumer: Option<String>,
}

impl InternalStats {
    pub(super) fn cursor(&self, name: &str) -> Result<Cursor, CursorError> {
        let Some(CursorStats { acked, properties, .. }) = self.cursors.get(name) else {
            return Err(CursorError::Unavailable(format!("the subscription {name} was deleted")));
        };
        Ok(Cursor {
            mark_delete: acked.mark_delete,
            stamp: Stamp::read(|key| properties.get(key).copied()),
        })
    }

    pub(super) fn survey(&self, anchor: Cursor, is_stamped: bool) -> Survey {
        let named =
            [self.confirmed, anchor.mark_delete].into_iter().filter_map(Place::entry_before);
        Survey::new(self.ledgers.clone(), named.collect(), is_stamped)
    }
}

impl Subscription {
    /// The record of a partition that has inherited its anchor from partition 0, and whether only
    /// expiry can have moved that anchor. It starts before every ledger, so the gap rules apply.
    pub(super) async fn inherit(
        &self,
        source: &PulsarSource,
        parent: &Record,
        topic: &str,
        internals: &InternalStats,
        anchor: Cursor,
    ) -> Result<(Record, bool), CursorError> {
        let created_ms = source.admin().created_ms(topic, self.creation).await?;
        let mut record = Record {
            history_end: internals.is_compacted.then(|| internals.ledgers.start()),
            caught_up_ms: parent.caught_up_ms.max(created_ms),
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
        Ok((record, anchor.mark_delete.entries == 0))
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
    pub(crate) fn admin(&self) -> Admin<'_> {
        self.cluster.admin().limited_by(&self.requests)
    }

    pub(super) async fn internals(&self, topic: &str) -> Result<InternalStats, CursorError> {
        Ok(self.admin().internal_stats(topic).await?)
    }

    pub(super) async fn subscriptions(
        &self,
        topic: &str,
    ) -> Result<BTreeMap<String, Subscription>, CursorError> {
        self.subscriptions_in(topic, &Reading::default()).await
    }

    pub(super) async fn subscriptions_in(
        &self,
        topic: &str,
        reading: &Reading,
    ) -> Result<BTreeMap<String, Subscription>, CursorError> {
        let stats = self.admin().using(reading).stats(topic).await?;
        let mut subscriptions = BTreeMap::new();
        for (name, mut it) in stats.subscriptions {
            let subscription = Subscription {
                record: it.properties.remove(PROPERTY),
                expired: it.expired,
                creation: stats.creation,
                consumer: it.consumers.first().map(|consumer| consumer.address.clone()),
            };
            subscriptions.insert(name, subscription);
        }
        Ok(subscriptions)
    }

    pub(super) async fn subscription(
        &self,
        topic: &str,
        name: &str,
    ) -> Result<Subscription, CursorError> {
        self.subscriptions(topic).await?.remove(name).ok_or_else(|| not_shown(name))
    }

    /// The record of partition 0, for an unused anchor that the broker has added to a new partition without it.
    pub(super) async fn uncopied_record(
        &self,
        topic: &str,
        name: &str,
    ) -> Result<Option<Record>, CursorError> {
        let Some((root, 1..)) = partition_of(topic) else { return Ok(None) };
        if self.admin().copies_subscription_properties().await? {
            return Ok(None);
        }
        let own = found(self.admin().stats(topic).await)?
            .and_then(|mut it| it.subscriptions.remove(name));
        if own.is_none_or(|it| it.properties.contains_key(PROPERTY) || !it.consumers.is_empty()) {
            return Ok(None);
        }
        match self.subscriptions(&format!("{root}-partition-0")).await {
            Err(CursorError::NotFound(_)) => Ok(None),
            first => first?.get(name).map_or(Ok(None), |it| it.record(name)),
        }
    }

    pub(super) async fn write_record(&self, name: &str, record: &Record) -> Result<(), AdminError> {
        let path = topic_resource(&record.topic, &format!("{}/properties", subscription(name)))?;
        self.admin().call(Method::PUT, &path, &json!({ PROPERTY: record.encode() })).await?;
        Ok(())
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
        self.admin().call(Method::POST, &path, &next).await?;
        Ok(())
    }

    /// For a namespace that allows no automatic subscriptions. The broker creates it at the topic's
    /// end and then moves it, so the caller must check where it is.
    pub(super) async fn create_subscription(
        &self,
        topic: &str,
        name: &str,
    ) -> Result<(), CursorError> {
        let earliest = json!({ "ledgerId": -1, "entryId": -1 });
        self.admin()
            .call(Method::PUT, &topic_resource(topic, &subscription(name))?, &earliest)
            .await?;
        Ok(())
    }

    pub(super) async fn unsubscribe(&self, topic: &str, name: &str) -> Result<(), AdminError> {
        let path = topic_resource(topic, &subscription(name))?;
        self.admin().call(Method::DELETE, &path, &Value::Null).await.map(drop)
    }

    /// The place before the first entry that was published at or after this time.
    pub(super) async fn place_at(&self, topic: &str, unix_ms: u64) -> Result<Place, CursorError> {
        let id = self.admin().get(&topic_resource(topic, &format!("messageid/{unix_ms}"))?).await?;
        let [ledger_id, entry] = ["ledgerId", "entryId"].map(|key| id[key].as_i64().unwrap_or(-1));
        let answer = place_after(MessageId { ledger_id, entry_id: entry - 1 });
        let InternalStats { ledgers, is_compacted, .. } = self.internals(topic).await?;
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
        self.ttl_by(self.admin().policies(topic).latest(), topic).await
    }

    /// As [`ttl`](Self::ttl). The partitions of a topic share a recent response.
    pub(super) async fn recent_ttl(&self, topic: &str) -> Result<Option<Duration>, CursorError> {
        self.ttl_by(self.admin().policies(topic), topic).await
    }

    async fn ttl_by(
        &self,
        policies: EffectivePolicies<'_>,
        topic: &str,
    ) -> Result<Option<Duration>, CursorError> {
        let (ttl, quotas) = tokio::try_join!(policies.ttl_seconds(), policies.quotas())?;
        let ttl = match ttl {
            Policy::Set(seconds) => Some(seconds),
            Policy::Unset => None,
            Policy::HiddenDefault | Policy::Denied(_) => Some(ASSUMED_TTL_SECONDS),
        };
        let quota = quotas.if_set().unwrap_or_default().by_age;
        let mut in_stats = None;
        if quota.is_none() {
            let stats = permitted(self.admin().stats(topic).await)?;
            in_stats = stats.and_then(|it| it.quota_seconds).or(Some(ASSUMED_TTL_SECONDS));
        }
        // The broker evicts down to 90 % of the limit.
        let evicted = Quota::eviction_limit(quota, in_stats).map(|it| it - it.div_ceil(10));
        Ok(ttl.into_iter().chain(evicted).min().map(Duration::from_secs))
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
}

/// For a subscription to which we are connected.
pub(crate) fn not_shown(name: &str) -> CursorError {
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

pub(crate) fn subscription(name: &str) -> String {
    format!("subscription/{}", utf8_percent_encode(name, NON_ALPHANUMERIC))
}
