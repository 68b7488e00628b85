//! Where the schemas of a source's messages come from.

mod pulsar_store;

use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use georepl_cursor::key_name;
use georepl_storage::{Expected, LedgerClient, MetadataError, MetadataStore};
use prost::Message;

use crate::message::Property;
use crate::partition::root;

/// A schema in the form of Pulsar's protocol.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Schema {
    /// Its name.
    #[prost(string, required, tag = 1)]
    pub name: String,
    /// Its definition.
    #[prost(bytes = "bytes", required, tag = 3)]
    pub data: Bytes,
    /// The number of its type, such as 2 for JSON and 4 for Avro.
    #[prost(int32, required, tag = 4)]
    pub kind: i32,
    /// Its properties.
    #[prost(message, repeated, tag = 5)]
    pub properties: Vec<Property>,
}

/// The schema registry of the source cluster.
#[async_trait]
pub trait SchemaSource: fmt::Debug + Send + Sync {
    /// The schema that `version` identifies in messages of `topic`, or `None` if there is none. It
    /// is requested once per session, and the future may be dropped.
    ///
    /// # Errors
    /// [`SchemaError`] if the lookup failed. The next session repeats it.
    async fn schema(&self, topic: &str, version: &[u8]) -> Result<Option<Schema>, SchemaError>;

    /// The topic's newest version, if versions are consecutive 64-bit big-endian numbers. A Pulsar
    /// remote then gets the earlier ones first, because it compares each schema with the one before.
    async fn latest_version(&self, _topic: &str) -> Result<Option<u64>, SchemaError> {
        Ok(None)
    }

    /// The schema of an entry. `None` if it has none, or if the entry or its schema is gone.
    #[doc(hidden)]
    async fn schema_of_entry(
        &self,
        _topic: &str,
        _at: georepl_cursor::Position,
    ) -> Result<Option<Schema>, SchemaError> {
        Ok(None)
    }

    /// Whether an unknown version was deleted, so that its messages are sent without a version.
    fn deletes_versions(&self) -> bool {
        false
    }
}

/// Looks a schema up in a task that must outlast a panic of the source.
pub(crate) async fn look_up(
    source: &dyn SchemaSource,
    topic: &str,
    version: &[u8],
) -> Result<Option<Schema>, SchemaError> {
    let found = crate::callback::run("SchemaSource::schema", || source.schema(topic, version));
    found.await.map_err(|it| SchemaError { topic: topic.into(), reason: it.to_string() })?
}

/// A schema could not be read or stored.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot read or store the schemas of {topic}: {reason}")]
pub struct SchemaError {
    /// The topic.
    pub topic: String,
    /// The cause.
    pub reason: String,
}

/// Schemas in the metadata store of a region. Versions are as Pulsar's: eight bytes, counted from 0, and shared by the
/// partitions of a topic. Whether one schema may follow another is the remote's to say.
#[derive(Clone)]
pub struct EmbeddedSchemas {
    store: Arc<dyn MetadataStore>,
    pulsar_ledgers: Option<LedgerClient>,
}

impl EmbeddedSchemas {
    /// Those that are in `store`.
    pub fn new(store: Arc<dyn MetadataStore>) -> Self {
        Self { store, pulsar_ledgers: None }
    }

    /// Also reads the schemas that Pulsar's brokers stored on this BookKeeper cluster. New schemas get later versions.
    #[must_use]
    pub fn with_pulsar_store(self, ledgers: LedgerClient) -> Self {
        Self { pulsar_ledgers: Some(ledgers), ..self }
    }

    /// The version by which messages name `schema`; the next one, durably, if the topic does not have it yet.
    ///
    /// # Errors
    /// [`SchemaError`]. Then, and after a dropped call, it may be stored or not: call again.
    pub async fn register(&self, topic: &str, schema: &Schema) -> Result<Bytes, SchemaError> {
        let mut version = 0;
        loop {
            match self.get(topic, version).await? {
                Some(known) if known == *schema => break,
                Some(_) => version += 1,
                None => {
                    let (key, value) = (key(topic, version)?, schema.encode_to_vec().into());
                    match self.store.put(&key, value, Expected::Absent).await {
                        Ok(_) => break,
                        Err(MetadataError::VersionConflict { .. }) => {}
                        Err(error) => return Err(failed(topic, error)),
                    }
                }
            }
        }
        Ok(Bytes::copy_from_slice(&version.to_be_bytes()))
    }

    /// Removes the versions that this store has registered, newest first.
    #[doc(hidden)]
    pub async fn forget(&self, topic: &str) -> Result<(), SchemaError> {
        let Some(latest) = self.latest_version(topic).await? else { return Ok(()) };
        for version in (0..=latest).rev() {
            let key = key(topic, version)?;
            if let Some(stored) = self.store.get(&key).await.map_err(|it| failed(topic, it))? {
                self.store.delete(&key, stored.version).await.map_err(|it| failed(topic, it))?;
            }
        }
        Ok(())
    }

    async fn get(&self, topic: &str, version: u64) -> Result<Option<Schema>, SchemaError> {
        let stored = self.store.get(&key(topic, version)?).await;
        match (stored.map_err(|error| failed(topic, error))?, &self.pulsar_ledgers) {
            (Some(stored), _) => {
                Schema::decode(stored.value).map(Some).map_err(|error| failed(topic, error))
            }
            (None, Some(ledgers)) => pulsar_store::read(&*self.store, ledgers, topic, version)
                .await
                .map_err(|error| failed(topic, format!("Pulsar's schema store: {error}"))),
            (None, None) => Ok(None),
        }
    }
}

#[async_trait]
impl SchemaSource for EmbeddedSchemas {
    async fn schema(&self, topic: &str, version: &[u8]) -> Result<Option<Schema>, SchemaError> {
        let Ok(version) = version.try_into() else { return Ok(None) };
        self.get(topic, u64::from_be_bytes(version)).await
    }

    async fn latest_version(&self, topic: &str) -> Result<Option<u64>, SchemaError> {
        let mut count = 0;
        while self.get(topic, count).await?.is_some() {
            count += 1;
        }
        Ok(count.checked_sub(1))
    }
}

#[doc(hidden)]
impl Schema {
    pub fn to_bytes(&self) -> Vec<u8> {
        self.encode_to_vec()
    }

    pub fn from_bytes(encoded: &[u8]) -> Option<Self> {
        Self::decode(encoded).ok()
    }
}

impl dyn SchemaSource {
    /// The topic's versions up to `last`, oldest first. It starts after the latest deleted one.
    #[doc(hidden)]
    pub async fn history(&self, topic: &str, last: u64) -> Result<Vec<Schema>, SchemaError> {
        let mut history = Vec::new();
        for version in (0..=last).rev() {
            let Some(schema) = self.schema(topic, &version.to_be_bytes()).await? else { break };
            history.push(schema);
        }
        history.reverse();
        Ok(history)
    }
}

impl fmt::Debug for EmbeddedSchemas {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("EmbeddedSchemas(..)")
    }
}

fn key(topic: &str, version: u64) -> Result<String, SchemaError> {
    let name = key_name(root(topic)).map_err(|error| failed(topic, error))?;
    Ok(format!("schemas/{name}/{version}"))
}

pub(crate) fn warn_of_deleted(topic: &str, version: &[u8]) {
    let version = version.try_into().map(u64::from_be_bytes).ok();
    tracing::warn!(
        topic,
        version,
        "the source has deleted a schema, so its messages are sent without a version"
    );
}

fn failed(topic: &str, reason: impl ToString) -> SchemaError {
    SchemaError { topic: topic.to_owned(), reason: reason.to_string() }
}
