//! What a cluster's namespaces and topics have recorded of their originals in another cluster.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::provenance::Provenance;
use super::table::entries;
use super::{Origin, Policies, Resource};
use crate::partition::root;
use crate::pulsar::PulsarError;
use crate::pulsar::client::admin::{offered, permitted};
use crate::pulsar::source::listing::is_system_topic;

/// The remote's name follows it.
const MOVED_TO: &str = "georepl.moved-to.";

/// The records in the properties of one namespace or topic.
pub struct Origins {
    resource: Resource,
    /// By the property's key.
    records: BTreeMap<String, Provenance>,
    properties: Value,
}

impl Origins {
    /// A resource that does not exist has none.
    pub async fn read(policies: &Policies, resource: &Resource) -> Result<Self, PulsarError> {
        let properties = policies.admin().find(&format!("{}/properties", resource.path()?)).await?;
        let parse = |(key, value): (&String, &Value)| {
            Some((key.clone(), Provenance::decode(value.as_str()?)?))
        };
        let properties = properties.unwrap_or_default();
        let records = entries(&properties).filter_map(parse).collect();
        Ok(Self { resource: resource.clone(), records, properties })
    }

    fn record(&self, origin: Origin<'_>) -> Option<&Provenance> {
        self.records.get(&origin.key(&self.resource))
    }

    /// Whether a replication has synced the resource from this origin.
    pub fn knows(&self, origin: Origin<'_>) -> bool {
        self.record(origin).is_some()
    }

    /// Whether the last sync from this origin was allowed to change a shared namespace.
    pub fn is_shared(&self, origin: Origin<'_>) -> bool {
        self.record(origin).is_some_and(|record| record.is_shared)
    }

    /// The names that the resource has in the cluster. A record may lack its original.
    pub fn originals(&self, cluster: &str) -> Vec<&str> {
        let is_from_cluster = |key: &str, original: &str| {
            let original = match self.resource {
                Resource::Namespace(_) => Resource::Namespace(original.into()),
                _ => Resource::Topic(original.into()),
            };
            key == Origin::new(cluster, &original, &self.resource).key(&self.resource)
        };
        let named = self.records.iter().filter_map(|(key, record)| {
            record.original.as_deref().filter(|original| is_from_cluster(key, original))
        });
        named.collect()
    }

    /// The name that a topic has had in the other cluster since its GO.
    pub fn moved_to(&self, remote: &str) -> Option<&str> {
        self.properties[format!("{MOVED_TO}{remote}")].as_str()
    }

    /// The name of the topic in the cluster from which it has come, or to which it has moved.
    pub fn counterpart(&self, cluster: &str) -> Option<&str> {
        self.originals(cluster).pop().or_else(|| self.moved_to(cluster))
    }

    /// Stores [`moved_to`](Self::moved_to), because the clean-up deletes the anchor. Nothing else then
    /// has the mapping, or shows a move back that the topic is its own.
    pub async fn store_moved_to(
        policies: &Policies,
        topic: &str,
        remote: &str,
        name: &str,
    ) -> Result<(), PulsarError> {
        let admin = policies.admin();
        if admin.sets_topic_properties().await? {
            admin.set_property(topic, &format!("{MOVED_TO}{remote}"), name).await?;
        }
        Ok(())
    }

    /// Records a topic's original, for a replication that copies no policies. It does nothing if the
    /// role or the release cannot set the topic's properties.
    pub async fn mark(
        policies: &Policies,
        topic: &Resource,
        origin: Origin<'_>,
    ) -> Result<(), PulsarError> {
        let marked = async {
            let stored = Self::read(policies, topic).await?;
            let mut record = stored.record(origin).cloned().unwrap_or_default();
            let earlier = record.original.replace(origin.name.into());
            if earlier != record.original && policies.admin().sets_topic_properties().await? {
                policies.store(topic, &origin.key(topic), &record).await?;
            }
            Ok::<_, PulsarError>(())
        };
        marked.await.or_else(|error| if error.is_transient() { Err(error) } else { Ok(()) })
    }
}

/// The used partitions of a namespace, without system topics. Empty if the namespace is missing or another role's.
pub async fn visible_partitions(
    policies: &Policies,
    namespace: &str,
) -> Result<Vec<String>, PulsarError> {
    let listed = offered(policies.admin().names(&format!("persistent/{namespace}")).await)?;
    Ok(listed.into_iter().flatten().filter(|topic| !is_system_topic(topic)).collect())
}

/// Each topic of a namespace that is no system topic, with its partitions that a client has used. A
/// non-partitioned topic is its own partition.
pub async fn topics_in(
    policies: &Policies,
    namespace: &str,
) -> Result<BTreeMap<String, BTreeSet<String>>, PulsarError> {
    let mut topics = BTreeMap::<String, BTreeSet<String>>::new();
    for partition in policies.list(&format!("namespaces/{namespace}/topics?mode=ALL")).await? {
        topics.entry(root(&partition).into()).or_default().insert(partition);
    }
    let partitioned = policies.list(&format!("persistent/{namespace}/partitioned")).await?;
    let scalable = permitted(policies.admin().scalable_topics(namespace).await)?;
    for topic in partitioned.into_iter().chain(scalable.flatten().into_iter().flatten()) {
        topics.entry(topic).or_default();
    }
    topics.retain(|topic, _| !is_system_topic(topic));
    Ok(topics)
}
