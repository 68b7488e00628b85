//! The applications that are using a topic.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::pulsar::error::one_line;

/// A topic's clients other than georepl and the broker itself. Each has its name and its address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Clients {
    /// The connected producers.
    pub producers: Vec<String>,
    /// The connected consumers and readers, each after its subscription.
    pub consumers: Vec<(String, String)>,
    /// The durable subscriptions, with or without a consumer.
    pub subscriptions: Vec<String>,
    /// The open transactions that have published to it.
    pub transactions: u64,
    /// The clusters whose replicator is connected, each with its address.
    pub inbound: Vec<(String, String)>,
    /// The subscriptions that are anchors, or are not durable.
    pub others: Vec<String>,
}

impl Clients {
    /// From a topic's `stats`, and whether each subscription is durable and no anchor.
    pub(super) fn of(stats: &Value, durable: BTreeMap<String, bool>) -> Self {
        let applications = |clients: &Value, name: &str| {
            let text = |it: &Value| one_line(it.as_str().unwrap_or("?"));
            let all = clients.as_array().into_iter().flatten();
            let others = all.filter(|it| !text(&it["clientVersion"]).contains("georepl"));
            Vec::from_iter(others.map(|it| {
                format!("{} at {}", text(&it[name]), text(&it["address"]).trim_start_matches('/'))
            }))
        };
        let subscriptions = stats["subscriptions"].as_object().into_iter().flatten();
        let consumers = subscriptions.filter(|it| it.0 != "__compaction").flat_map(|(name, it)| {
            applications(&it["consumers"], "consumerName").into_iter().map(|it| (name.clone(), it))
        });
        let replication = stats["replication"].as_object().into_iter().flatten();
        let inbound = replication.filter_map(|(cluster, it)| {
            Some((
                one_line(cluster),
                one_line(it["inboundConnection"].as_str()?.trim_start_matches('/')),
            ))
        });
        Self {
            inbound: inbound.collect(),
            others: durable.iter().filter(|it| !it.1).map(|it| it.0.clone()).collect(),
            producers: applications(&stats["publishers"], "producerName"),
            consumers: consumers.collect(),
            subscriptions: durable
                .into_iter()
                .filter(|it| it.1 && it.0 != "__compaction")
                .map(|it| it.0)
                .collect(),
            transactions: stats["ongoingTxnCount"].as_u64().unwrap_or(0),
        }
    }
}
