//! The policies, properties and grants in a backup.

use georepl_cursor::key_name;
use georepl_replicator::pulsar::partition_of;
use georepl_replicator::pulsar::policies::{Resource, Settings};
use georepl_storage::Expected;
use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::region::Region;

const FORMAT: u64 = 1;
const FOLDER: &str = "policies";

/// The settings of one namespace, topic or partition.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyRecord {
    format: u64,
    /// The cluster that they were read from.
    pub(crate) cluster: String,
    /// By its name in the backup.
    #[serde(flatten)]
    pub(crate) resource: Resource,
    pub(crate) settings: Settings,
}

/// What a topic or a partition gets its settings from, widest first.
pub(crate) fn resources(topic: &str) -> Result<[Resource; 3], Error> {
    let partition = Resource::Partition(topic.into());
    let root = partition_of(topic).map_or(topic, |it| it.0);
    Ok([Resource::Namespace(partition.namespace()?), Resource::Topic(root.into()), partition])
}

fn key(resource: &Resource) -> Result<String, Error> {
    let kind = match resource {
        Resource::Namespace(_) => "namespace",
        Resource::Topic(_) => "topic",
        Resource::Partition(_) => "partition",
    };
    Ok(format!("{FOLDER}/{kind}/{}", key_name(resource.name()).map_err(Error::invalid)?))
}

impl PolicyRecord {
    pub(crate) fn new(cluster: &str, resource: Resource, settings: Settings) -> Self {
        Self { format: FORMAT, cluster: cluster.into(), resource, settings }
    }

    pub(crate) async fn load(region: &Region, resource: &Resource) -> Result<Option<Self>, Error> {
        Self::load_key(region, &key(resource)?).await
    }

    /// Those of a topic's [`resources`]. A topic that was backed up without policies has none.
    pub(crate) async fn load_all(region: &Region, topic: &str) -> Result<Vec<Self>, Error> {
        let mut records = Vec::new();
        for resource in resources(topic).into_iter().flatten().rev() {
            let Some(record) = Self::load(region, &resource).await? else { break };
            records.insert(0, record);
        }
        Ok(records)
    }

    pub(crate) async fn namespaces(region: &Region) -> Result<Vec<String>, Error> {
        let (folder, mut names) = (format!("{FOLDER}/namespace"), Vec::new());
        for child in region.store().children(&folder).await.map_err(Error::other)? {
            let record = Self::load_key(region, &format!("{folder}/{child}")).await?;
            names.extend(record.map(|it| it.resource.name().to_owned()));
        }
        Ok(names)
    }

    async fn load_key(region: &Region, key: &str) -> Result<Option<Self>, Error> {
        let stored = region.store().get(key).await.map_err(Error::other)?;
        let decoded = stored.map(|it| Self::decode(&it.value)).transpose();
        decoded.map_err(|why| Error::other(format!("cannot read the record {key}: {why}")))
    }

    fn decode(bytes: &[u8]) -> Result<Self, String> {
        let value: serde_json::Value =
            serde_json::from_slice(bytes).map_err(|it| it.to_string())?;
        if value["format"] != FORMAT {
            return Err(format!("it has format {}; use a newer georepl", value["format"]));
        }
        serde_json::from_value(value).map_err(|it| it.to_string())
    }

    pub(super) async fn store(&self, region: &Region) -> Result<(), Error> {
        let (key, store) = (key(&self.resource)?, region.store());
        let value = serde_json::to_vec(self).map_err(Error::other)?;
        loop {
            let stored = store.get(&key).await.map_err(Error::other)?;
            if stored.as_ref().is_some_and(|it| it.value == value) {
                return Ok(());
            }
            let version = stored.map(|it| it.version);
            let expected = version.map_or(Expected::Absent, Expected::Version);
            let Err(error) = store.put(&key, value.clone().into(), expected).await else {
                return Ok(());
            };
            // The topics of a namespace may store its record at the same time.
            if store.get(&key).await.map_err(Error::other)?.map(|it| it.version) == version {
                return Err(Error::other(error));
            }
        }
    }

    /// Removes those of a deleted topic or partition. Its namespace stays.
    pub(super) async fn forget(region: &Region, topic: &str) -> Result<(), Error> {
        let Ok([_, root, partition]) = resources(topic) else { return Ok(()) };
        let remove = async |resource| {
            let (key, store) = (key(resource)?, region.store());
            let Some(stored) = store.get(&key).await.map_err(Error::other)? else {
                return Ok(false);
            };
            store.delete(&key, stored.version).await.map(|_| true).map_err(Error::other)
        };
        let is_sibling = |it: &String| partition_of(it).is_some_and(|it| it.0 == root.name());
        if remove(&partition).await?
            && !region.topics().await.map_err(Error::other)?.iter().any(is_sibling)
        {
            remove(&root).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Format 1. Every later release must read it.
    const STORED: [(&str, &str); 3] = [
        (
            "policies/namespace/acme%2Feu",
            r#"{"format":1,"cluster":"west","namespace":"acme/eu","settings":{"messageTTL":60,"permission/app":["consume"]}}"#,
        ),
        (
            "policies/topic/acme%2Feu%2Fpersistent%2Forders",
            r#"{"format":1,"cluster":"west","topic":"persistent://acme/eu/orders","settings":{"property/owner":"shop"}}"#,
        ),
        (
            "policies/partition/acme%2Feu%2Fpersistent%2Forders-partition-0",
            r#"{"format":1,"cluster":"west","partition":"persistent://acme/eu/orders-partition-0","settings":{"terminated":true}}"#,
        ),
    ];
    const TOPIC: &str = "persistent://acme/eu/orders-partition-0";

    #[tokio::test]
    async fn format_1_is_read_and_a_deleted_topic_leaves_only_its_namespace() {
        let region = Region::builder().in_memory();
        for (key, value) in STORED {
            region.store().put(key, value.into(), Expected::Absent).await.unwrap();
        }
        let records = PolicyRecord::load_all(&region, TOPIC).await.unwrap();
        let written = Vec::from_iter(records.iter().map(|it| serde_json::to_string(it).unwrap()));
        assert_eq!(written, STORED.map(|it| it.1));

        PolicyRecord::forget(&region, TOPIC).await.unwrap();
        assert_eq!(PolicyRecord::load(&region, &records[1].resource).await, Ok(None));
        assert_eq!(PolicyRecord::namespaces(&region).await.unwrap(), ["acme/eu"]);
        assert!(PolicyRecord::decode(br#"{"format":2}"#).unwrap_err().contains("newer georepl"));
    }
}
