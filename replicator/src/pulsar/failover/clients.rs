//! The applications that are using a topic.

use crate::pulsar::client::admin::{Client, SubscriptionStats, TopicStats};
use crate::pulsar::source::RECORD_PROPERTY;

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
    pub(crate) fn of(stats: &TopicStats, transactions: u64) -> Self {
        let mut clients = Self {
            producers: applications(stats.producers.iter().filter(|it| !is_replicator(it, stats)))
                .collect(),
            transactions,
            inbound: stats.inbound.clone().into_iter().collect(),
            ..Self::default()
        };
        for (name, subscription) in &stats.subscriptions {
            if name == "__compaction" {
                continue;
            }
            let consumers = applications(subscription.consumers.iter());
            clients.consumers.extend(consumers.map(|consumer| (name.clone(), consumer)));
            match is_carried(name, subscription) {
                true => clients.subscriptions.push(name.clone()),
                false => clients.others.push(name.clone()),
            }
        }
        clients
    }
}

fn applications<'a>(clients: impl Iterator<Item = &'a Client>) -> impl Iterator<Item = String> {
    clients.filter(|it| !it.is_georepl).map(|it| format!("{} at {}", it.name, it.address))
}

/// Whether a subscription is durable, and is no anchor.
pub(super) fn is_carried(name: &str, subscription: &SubscriptionStats) -> bool {
    // A new anchor has its consumer before its record.
    let has_our_consumer = subscription.consumers.first().is_some_and(|it| it.is_georepl);
    let is_new_anchor = is_named_like_anchor(name) && has_our_consumer;
    let is_anchor = is_new_anchor || subscription.properties.contains_key(RECORD_PROPERTY);
    subscription.is_durable && !is_anchor
}

/// An anchor's name can have a prefix.
pub(super) fn is_named_like_anchor(name: &str) -> bool {
    name.contains("georepl.")
}

/// A broker lists the feeder of a shadow topic as a publisher. Pulsar 3.0 also lists an inbound replicator.
fn is_replicator(producer: &Client, stats: &TopicStats) -> bool {
    let is_inbound = stats.inbound.values().any(|address| *address == producer.address);
    is_inbound || producer.name.contains("-->persistent://")
}
