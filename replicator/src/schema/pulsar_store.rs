//! Reads the schemas that Pulsar's brokers store: an index in the metadata store, and one ledger entry per version.

use std::error::Error;

use bytes::Bytes;
use georepl_storage::{EntryId, LedgerClient, LedgerId, MetadataStore, Password};
use prost::Message;

use super::Schema;
use crate::message::Property;
use crate::partition::root;

pub(super) async fn read(
    store: &dyn MetadataStore,
    ledgers: &LedgerClient,
    topic: &str,
    version: u64,
) -> Result<Option<Schema>, Box<dyn Error + Send + Sync>> {
    let Some(key) = index_key(topic) else { return Ok(None) };
    let Some(index) = store.get(&key).await? else { return Ok(None) };
    let Index { latest, versions } = Index::decode(index.value)?;
    let Some(IndexEntry { position, .. }) =
        versions.into_iter().chain(latest).find(|entry| entry.version == version)
    else {
        return Ok(None);
    };
    let ledger = ledgers.open(LedgerId(position.ledger), &Password::default()).await?;
    let entry = ledger.read(EntryId(position.entry), EntryId(position.entry)).await?.pop();
    let entry = LedgerEntry::decode(entry.ok_or("the schema's ledger is empty")?.payload)?;
    let StoredSchema { name, kind, data, is_deleted, properties } = entry.schema;
    // The store counts types from 1 and the protocol from 0, except for the last type.
    let kind = if kind == EXTERNAL { kind } else { kind - 1 };
    Ok((!is_deleted).then_some(Schema { name, data, kind, properties }))
}

/// `tenant/namespace/topic` with the last part encoded as in the managed ledger's key.
fn index_key(topic: &str) -> Option<String> {
    let topic = georepl_cursor::full_name(root(topic)).ok()?;
    let (tenant, rest) = topic.strip_prefix("persistent://")?.split_once('/')?;
    let (namespace, name) = rest.split_once('/')?;
    Some(format!("pulsar-schemas/{tenant}/{namespace}/{}", georepl_cursor::key_name(name).ok()?))
}

#[derive(Message)]
struct Index {
    #[prost(message, optional, tag = 1)]
    latest: Option<IndexEntry>,
    #[prost(message, repeated, tag = 2)]
    versions: Vec<IndexEntry>,
}

#[derive(Message)]
struct IndexEntry {
    #[prost(uint64, required, tag = 1)]
    version: u64,
    #[prost(message, required, tag = 2)]
    position: EntryPosition,
}

#[derive(Message)]
struct EntryPosition {
    #[prost(uint64, required, tag = 1)]
    ledger: u64,
    #[prost(uint64, required, tag = 2)]
    entry: u64,
}

#[derive(Message)]
struct LedgerEntry {
    #[prost(message, required, tag = 2)]
    schema: StoredSchema,
}

#[derive(Message)]
struct StoredSchema {
    #[prost(string, required, tag = 1)]
    name: String,
    #[prost(int32, required, tag = 3)]
    kind: i32,
    #[prost(bytes = "bytes", required, tag = 4)]
    data: Bytes,
    #[prost(bool, required, tag = 6)]
    is_deleted: bool,
    #[prost(message, repeated, tag = 7)]
    properties: Vec<Property>,
}

const EXTERNAL: i32 = 22;
