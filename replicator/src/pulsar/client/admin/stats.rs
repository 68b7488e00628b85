//! A topic's `stats`: its clients, subscriptions and backlogs.
//!
//! A field that a supported release lacks is an `Option`, which [`capabilities`](super::capabilities)
//! resolves. A response without any other field is an error.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer};

use crate::pulsar::client::address::Address;
use crate::pulsar::client::consumer::{EXCLUSIVE, FAILOVER, KEY_SHARED, SHARED};
use crate::pulsar::client::error::one_line;
use crate::pulsar::wire::is_own_consumer_name;

#[derive(Deserialize)]
pub(crate) struct TopicStats {
    #[serde(rename = "topicCreationTimeStamp", default)]
    pub(crate) creation: Creation,
    #[serde(rename = "storageSize", deserialize_with = "count")]
    pub(crate) storage_bytes: u64,
    /// It includes the backlog of the broker's own cursors.
    #[serde(rename = "backlogSize", deserialize_with = "count")]
    pub(crate) backlog_bytes: u64,
    /// The limits of the backlog quotas, or 0 without one. Any consumer may read them, but not
    /// what happens at them. Pulsar 2 does not report them.
    #[serde(rename = "backlogQuotaLimitSize", default, deserialize_with = "optional_count")]
    pub(crate) quota_bytes: Option<u64>,
    #[serde(rename = "backlogQuotaLimitTime", default, deserialize_with = "optional_count")]
    pub(crate) quota_seconds: Option<u64>,
    #[serde(rename = "ongoingTxnCount")]
    pub(super) open_transactions: Option<u64>,
    #[serde(rename = "publishers")]
    pub(crate) producers: Vec<Client>,
    /// The address of each cluster's replicator that is connected.
    #[serde(rename = "replication", deserialize_with = "inbound")]
    pub(crate) inbound: BTreeMap<String, String>,
    pub(crate) subscriptions: BTreeMap<String, SubscriptionStats>,
    #[serde(rename = "ownerBroker")]
    pub(super) owner: Option<String>,
    /// The owner's admin API, if another broker has redirected the request.
    #[serde(skip)]
    pub(super) owner_address: Option<Address>,
}

/// A topic's creation time, as far as it is known. [`Admin::created_ms`](super::Admin::created_ms) completes it.
#[derive(Clone, Copy, Default, Deserialize)]
pub(crate) struct Creation(pub(super) Option<u64>);

#[derive(Deserialize)]
pub(crate) struct SubscriptionStats {
    #[serde(rename = "durable")]
    pub(crate) is_durable: bool,
    /// Its last consumer's type. An unload resets it.
    #[serde(rename = "type", deserialize_with = "sub_type")]
    pub(crate) sub_type: Option<i32>,
    #[serde(rename = "keySharedMode")]
    key_shared_mode: Option<String>,
    #[serde(rename = "allowOutOfOrderDelivery")]
    is_unordered: Option<bool>,
    /// The messages that the broker withholds from shared consumers until their delivery time.
    #[serde(rename = "msgDelayed")]
    pub(crate) delayed: Option<u64>,
    #[serde(rename = "msgBacklog", deserialize_with = "is_not_zero")]
    pub(crate) has_backlog: bool,
    /// Only [`backlog_stats`](super::Admin::backlog_stats) has this and `oldest_ms`.
    #[serde(rename = "backlogSize", deserialize_with = "count")]
    pub(crate) backlog_bytes: u64,
    /// The publish time of the backlog's first entry, in Unix milliseconds.
    #[serde(rename = "earliestMsgPublishTimeInBacklog", deserialize_with = "time")]
    pub(crate) oldest_ms: Option<u64>,
    /// The messages that have expired since the broker loaded the topic.
    #[serde(rename = "totalMsgExpired", deserialize_with = "count")]
    pub(crate) expired: u64,
    #[serde(rename = "blockedSubscriptionOnUnackedMsgs")]
    pub(crate) is_at_limit: bool,
    /// When a consumer last asked for messages, in Unix milliseconds. An unload resets it to 0.
    #[serde(rename = "lastConsumedFlowTimestamp")]
    pub(crate) flow_ms: u64,
    /// When an acknowledgement or an expiry has last moved the mark-delete position. A skip does not count.
    #[serde(rename = "lastMarkDeleteAdvancedTimestamp")]
    pub(crate) advanced_ms: u64,
    /// The messages that were delivered since the broker loaded the topic.
    #[serde(rename = "msgOutCounter", deserialize_with = "count")]
    pub(crate) delivered: u64,
    #[serde(flatten)]
    pub(super) filtered: Option<Filtered>,
    pub(crate) consumers: Vec<Client>,
    /// A broker leaves out a map that is null.
    #[serde(rename = "subscriptionProperties", default)]
    pub(crate) properties: BTreeMap<String, String>,
}

/// What entry filters have done with a subscription's messages.
#[derive(Clone, Copy, Default, Deserialize)]
pub(crate) struct Filtered {
    #[serde(rename = "filterProcessedMsgCount")]
    pub(crate) examined: u64,
    #[serde(rename = "filterRejectedMsgCount")]
    pub(crate) rejected: u64,
    #[serde(rename = "filterRescheduledMsgCount")]
    pub(crate) rescheduled: u64,
}

/// A producer or a consumer.
#[derive(Deserialize)]
#[serde(from = "ListedClient")]
pub(crate) struct Client {
    pub(crate) name: String,
    pub(crate) address: String,
    pub(crate) is_georepl: bool,
    pub(crate) is_at_limit: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ListedClient {
    #[serde(alias = "producerName", alias = "consumerName")]
    name: Option<String>,
    address: Option<String>,
    client_version: Option<String>,
    /// A producer lacks it.
    blocked_consumer_on_unacked_msgs: Option<bool>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Replicator {
    inbound_connection: Option<String>,
}

impl TopicStats {
    pub(crate) const fn is_empty(&self) -> bool {
        self.storage_bytes == 0
    }

    pub(crate) fn durable(&self) -> impl Iterator<Item = (&String, &SubscriptionStats)> {
        self.subscriptions.iter().filter(|(_, subscription)| subscription.is_durable)
    }
}

impl Creation {
    pub(crate) const fn at(unix_ms: u64) -> Self {
        Self(Some(unix_ms))
    }
}

impl SubscriptionStats {
    pub(crate) const fn is_shared(&self) -> bool {
        matches!(self.sub_type, Some(SHARED | KEY_SHARED))
    }

    pub(crate) fn has_application(&self) -> bool {
        self.consumers.iter().any(|consumer| !consumer.is_georepl)
    }

    /// The type that georepl can take without keeping its last consumer from returning.
    pub(crate) fn joinable_type(&self) -> Option<i32> {
        let has_default_policy = self.key_shared_mode.as_deref() == Some("AUTO_SPLIT")
            && self.is_unordered != Some(true);
        self.sub_type.filter(|&it| it != EXCLUSIVE && (it != KEY_SHARED || has_default_policy))
    }

    /// Whether it has reached its own limit of unacknowledged messages, or its first consumer's.
    pub(crate) fn is_blocked(&self) -> bool {
        self.is_at_limit || self.consumers.first().is_some_and(|it| it.is_at_limit)
    }
}

impl Filtered {
    pub(crate) const fn has_withheld(self) -> bool {
        self.rejected > 0 || self.rescheduled > 0
    }
}

impl From<ListedClient> for Client {
    fn from(listed: ListedClient) -> Self {
        // The proxy of Pulsar 2.10.3 and 2.11.0 hides the version, but not a consumer's name.
        let is_georepl = listed.client_version.is_some_and(|version| version.contains("georepl"))
            || listed.name.as_deref().is_some_and(is_own_consumer_name);
        Self {
            name: one_line(listed.name.as_deref().unwrap_or("?")),
            address: address(listed.address.as_deref().unwrap_or("?")),
            is_georepl,
            is_at_limit: listed.blocked_consumer_on_unacked_msgs == Some(true),
        }
    }
}

fn address(text: &str) -> String {
    one_line(text.trim_start_matches('/'))
}

fn inbound<'de, D: Deserializer<'de>>(field: D) -> Result<BTreeMap<String, String>, D::Error> {
    let replicators = BTreeMap::<String, Replicator>::deserialize(field)?.into_iter();
    let connected = replicators
        .filter_map(|(cluster, it)| Some((one_line(&cluster), address(&it.inbound_connection?))));
    Ok(connected.collect())
}

/// Pulsar reports -1 for a limit that is off, and for a size that was not requested.
pub(super) fn count<'de, D: Deserializer<'de>>(field: D) -> Result<u64, D::Error> {
    Ok(i64::deserialize(field)?.max(0).cast_unsigned())
}

fn optional_count<'de, D: Deserializer<'de>>(field: D) -> Result<Option<u64>, D::Error> {
    count(field).map(Some)
}

fn time<'de, D: Deserializer<'de>>(field: D) -> Result<Option<u64>, D::Error> {
    Ok(Some(count(field)?).filter(|time| *time > 0))
}

fn is_not_zero<'de, D: Deserializer<'de>>(field: D) -> Result<bool, D::Error> {
    Ok(i64::deserialize(field)? != 0)
}

fn sub_type<'de, D: Deserializer<'de>>(field: D) -> Result<Option<i32>, D::Error> {
    Ok(match &*String::deserialize(field)? {
        "Exclusive" => Some(EXCLUSIVE),
        "Shared" => Some(SHARED),
        "Failover" => Some(FAILOVER),
        "Key_Shared" => Some(KEY_SHARED),
        _ => None,
    })
}
