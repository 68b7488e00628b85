//! A topic's `stats`: its clients, subscriptions and backlogs.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::pulsar::client::address::Address;
use crate::pulsar::client::error::one_line;

pub(crate) struct TopicStats {
    /// In Unix milliseconds. 0 on brokers that do not report it.
    pub(crate) created_ms: u64,
    pub(crate) storage_bytes: Option<u64>,
    /// It includes the backlog of the broker's own cursors.
    pub(crate) backlog_bytes: u64,
    /// The limits of the backlog quotas, or 0 without one. Any consumer may read them, but not
    /// what happens at them. Older brokers do not report them.
    pub(crate) quota_bytes: Option<u64>,
    pub(crate) quota_seconds: Option<u64>,
    /// Those that have published to the topic.
    pub(crate) open_transactions: u64,
    pub(crate) producers: Vec<Client>,
    /// The address of each cluster's replicator that is connected.
    pub(crate) inbound: BTreeMap<String, String>,
    pub(crate) subscriptions: BTreeMap<String, SubscriptionStats>,
    pub(super) owner: String,
    /// The owner's admin API, if another broker has redirected the request.
    pub(super) owner_address: Option<Address>,
}

pub(crate) struct SubscriptionStats {
    pub(crate) is_durable: bool,
    /// Its last consumer was Shared or Key_Shared. An unload resets this.
    pub(crate) is_shared: bool,
    pub(crate) has_backlog: bool,
    pub(crate) backlog_bytes: u64,
    /// The publish time of the backlog's first entry, in Unix milliseconds.
    pub(crate) oldest_ms: Option<u64>,
    /// The messages that have expired since the broker loaded the topic.
    pub(crate) expired: u64,
    /// It has reached its own limit of unacknowledged messages, or its first consumer's.
    pub(crate) is_blocked: bool,
    /// An entry filter has examined messages for it.
    pub(crate) is_filtered: bool,
    /// When a consumer last asked for messages, in Unix milliseconds. An unload resets it to 0.
    pub(crate) flow_ms: u64,
    /// An entry filter has rejected or rescheduled some.
    pub(crate) has_withheld: bool,
    pub(crate) consumers: Vec<Client>,
    pub(crate) properties: BTreeMap<String, String>,
}

/// A producer or a consumer.
pub(crate) struct Client {
    pub(crate) name: String,
    pub(crate) address: String,
    pub(crate) is_georepl: bool,
}

impl TopicStats {
    pub(crate) fn parse(stats: &Value) -> Self {
        let mut inbound = BTreeMap::new();
        for (cluster, replicator) in entries(&stats["replication"]) {
            if replicator["inboundConnection"].is_string() {
                inbound.insert(one_line(cluster), address(&replicator["inboundConnection"]));
            }
        }
        let subscriptions = entries(&stats["subscriptions"])
            .map(|(name, stats)| (name.clone(), SubscriptionStats::parse(stats)));
        Self {
            created_ms: count(&stats["topicCreationTimeStamp"]),
            storage_bytes: stats["storageSize"].as_u64(),
            backlog_bytes: count(&stats["backlogSize"]),
            quota_bytes: stats.get("backlogQuotaLimitSize").map(count),
            quota_seconds: stats.get("backlogQuotaLimitTime").map(count),
            open_transactions: count(&stats["ongoingTxnCount"]),
            producers: clients(&stats["publishers"], "producerName"),
            inbound,
            subscriptions: subscriptions.collect(),
            owner: text(&stats["ownerBroker"]),
            owner_address: None,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.storage_bytes == Some(0)
    }

    pub(crate) fn durable(&self) -> impl Iterator<Item = (&String, &SubscriptionStats)> {
        self.subscriptions.iter().filter(|(_, subscription)| subscription.is_durable)
    }
}

impl SubscriptionStats {
    fn parse(stats: &Value) -> Self {
        let properties = entries(&stats["subscriptionProperties"])
            .filter_map(|(key, value)| Some((key.clone(), value.as_str()?.to_owned())));
        Self {
            is_durable: stats["isDurable"] == true || stats["durable"] == true,
            is_shared: stats["type"] == "Shared" || stats["type"] == "Key_Shared",
            has_backlog: stats["msgBacklog"] != 0,
            backlog_bytes: count(&stats["backlogSize"]),
            oldest_ms: positive(&stats["earliestMsgPublishTimeInBacklog"]),
            expired: count(&stats["totalMsgExpired"]),
            is_blocked: stats["blockedSubscriptionOnUnackedMsgs"] == true
                || stats["consumers"][0]["blockedConsumerOnUnackedMsgs"] == true,
            flow_ms: count(&stats["lastConsumedFlowTimestamp"]),
            is_filtered: count(&stats["filterProcessedMsgCount"]) > 0,
            has_withheld: count(&stats["filterRejectedMsgCount"]) > 0
                || count(&stats["filterRescheduledMsgCount"]) > 0,
            consumers: clients(&stats["consumers"], "consumerName"),
            properties: properties.collect(),
        }
    }
}

fn clients(list: &Value, name_field: &str) -> Vec<Client> {
    let parse = |client: &Value| Client {
        name: text(&client[name_field]),
        address: address(&client["address"]),
        is_georepl: text(&client["clientVersion"]).contains("georepl"),
    };
    list.as_array().into_iter().flatten().map(parse).collect()
}

fn text(value: &Value) -> String {
    one_line(value.as_str().unwrap_or("?"))
}

fn address(value: &Value) -> String {
    text(value).trim_start_matches('/').to_owned()
}

/// Pulsar reports -1 for a number that it has not computed.
pub(super) fn count(value: &Value) -> u64 {
    value.as_u64().unwrap_or(0)
}

/// `None` for 0 and -1, which turn a limit off.
pub(super) fn positive(value: &Value) -> Option<u64> {
    value.as_u64().filter(|number| *number > 0)
}

pub(super) fn entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}
