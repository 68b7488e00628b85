//! A region whose storage is a cluster of Apache BookKeeper.
//!
//! What the region says of itself is a record beside the ledgers. Others may use the cluster as well, so
//! nothing is deleted there that this region has not made: the bookies drop deleted ledgers by themselves, and a ledger
//! that a process left which ended while it created it stays.

use georepl_cursor::sample_ledgers;
use georepl_storage::{Advice, Expected, MetadataError, MetadataStore};
use serde::{Deserialize, Serialize};

use super::binding::{self, Binding};
use super::directory::{Absent, is_name};

/// The error of opening a region on BookKeeper. Nothing changed, unless the write that creates the
/// region was in flight.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClusterError {
    /// The region does not exist, and [`Absent::Refuse`](crate::Absent::Refuse) is set.
    #[error("the cluster has no region yet; run publish or serve to create one")]
    NotThere,
    /// The region does not exist, and a new one needs a name.
    #[error(
        "the cluster has no region yet, and a new one needs a name (#NAME at the end of the address)"
    )]
    NoName,
    /// The name is invalid.
    #[error("invalid region name `{name}`; use letters, digits, '.', '_' and '-'")]
    InvalidName {
        /// The name.
        name: String,
    },
    /// The region has another name.
    #[error("the region on this cluster is {found}, not {expected}")]
    OtherName {
        /// Its name.
        found: String,
        /// The requested name.
        expected: String,
    },
    /// Pulsar brokers use this cluster. Opening a topic would take it from its broker.
    #[error(
        "Pulsar brokers serve the topics of this cluster and would be fenced: {}; use another cluster, \
         or stop them; the ledger and autorecovery commands work beside brokers",
        .brokers.join(", ")
    )]
    Brokers {
        /// The brokers' registered names.
        brokers: Vec<String>,
    },
    /// The region's metadata cannot be decoded, or belongs to another BookKeeper cluster.
    #[error("the region at this address cannot be used: {reason}")]
    Record {
        /// The cause.
        reason: String,
    },
    /// The region has a format that this version cannot read.
    #[error(
        "the region on this cluster has format {found}, but this version reads format {FORMAT}; use the \
         georepl version that wrote it"
    )]
    OtherFormat {
        /// The region's format.
        found: u64,
    },
    /// The metadata store failed.
    #[error(transparent)]
    Metadata(#[from] MetadataError),
}

impl ClusterError {
    /// Whether to retry, reopen or give up.
    pub const fn advice(&self) -> Advice {
        match self {
            Self::Metadata(_) => Advice::Retry,
            Self::NotThere
            | Self::NoName
            | Self::InvalidName { .. }
            | Self::OtherName { .. }
            | Self::Brokers { .. }
            | Self::Record { .. }
            | Self::OtherFormat { .. } => Advice::GiveUp,
        }
    }
}

/// What a region on a cluster says of itself.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Record {
    format: u64,
    name: String,
    /// Version 0.1.0 neither writes nor reads it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cluster: Option<Binding>,
}

/// What every version of the record has.
#[derive(Deserialize)]
struct Versioned {
    format: u64,
}

/// The version of the record. Another one is refused by name.
const FORMAT: u64 = 1;

/// The record's key.
const KEY: &str = "region";
/// Where brokers of Apache Pulsar register themselves for as long as they run.
const BROKERS: &str = "loadbalance/brokers";

pub(super) async fn refuse_brokers(store: &dyn MetadataStore) -> Result<(), ClusterError> {
    let brokers = store.children(BROKERS).await?;
    if brokers.is_empty() { Ok(()) } else { Err(ClusterError::Brokers { brokers }) }
}

/// Reads or creates the region's record, and checks its cluster. Returns its name, and the binding to store if it has none.
pub(super) async fn open_record(
    store: &dyn MetadataStore,
    wanted: Option<String>,
    absent: Absent,
) -> Result<(String, Option<Binding>), ClusterError> {
    if let Some(name) = wanted.as_deref().filter(|name| !is_name(name)) {
        return Err(ClusterError::InvalidName { name: name.to_owned() });
    }
    let found = match (store.get(KEY).await?, absent) {
        (Some(stored), _) => read(&stored.value)?,
        (None, Absent::Refuse) => return Err(ClusterError::NotThere),
        (None, Absent::Create) => begin(store, wanted.clone().ok_or(ClusterError::NoName)?).await?,
    };
    let unsaved = check_cluster(store, found.cluster.as_ref()).await?;
    match wanted {
        Some(expected) if expected != found.name => {
            Err(ClusterError::OtherName { found: found.name, expected })
        }
        Some(_) | None => Ok((found.name, unsaved)),
    }
}

/// Refuses a cluster that is not the region's. Returns the binding that an unbound region should get.
async fn check_cluster(
    store: &dyn MetadataStore,
    bound: Option<&Binding>,
) -> Result<Option<Binding>, ClusterError> {
    let Some(cluster) = store.cluster_identity().await? else { return Ok(None) };
    let checked = match bound {
        Some(bound) => bound.check(&cluster).map(|()| None),
        None => binding::migrate(&cluster, sample_ledgers(store).await?),
    };
    checked.map_err(|reason| ClusterError::Record { reason })
}

/// Adds the binding to the region's record, unless another process was first.
pub(super) async fn bind(store: &dyn MetadataStore, binding: &Binding) -> Result<(), ClusterError> {
    loop {
        let stored = store.get_latest(KEY).await?.ok_or(ClusterError::NotThere)?;
        let record = read(&stored.value)?;
        if record.cluster.is_some() {
            return check_cluster(store, record.cluster.as_ref()).await.map(drop);
        }
        let record = Record { cluster: Some(binding.clone()), ..record };
        match store.put(KEY, encode(&record), Expected::Version(stored.version)).await {
            Err(MetadataError::VersionConflict { .. }) => {}
            put => return Ok(put.map(drop)?),
        }
    }
}

/// Makes the record. Somebody else may be first: then theirs counts.
async fn begin(store: &dyn MetadataStore, name: String) -> Result<Record, ClusterError> {
    // Topics that Pulsar wrote may exist before the region does.
    let record = Record { format: FORMAT, name, cluster: check_cluster(store, None).await? };
    let Err(error) = store.put(KEY, encode(&record), Expected::Absent).await else {
        return Ok(record);
    };
    match store.get(KEY).await? {
        Some(stored) => read(&stored.value),
        None => Err(error.into()),
    }
}

fn encode(record: &Record) -> bytes::Bytes {
    serde_json::to_vec(record).expect("a record is made of text and numbers").into()
}

fn read(record: &[u8]) -> Result<Record, ClusterError> {
    let unreadable = |error: serde_json::Error| ClusterError::Record {
        reason: format!("its metadata is invalid: {error}"),
    };
    let Versioned { format: found } = serde_json::from_slice(record).map_err(unreadable)?;
    if found != FORMAT {
        return Err(ClusterError::OtherFormat { found });
    }
    let record: Record = serde_json::from_slice(record).map_err(unreadable)?;
    match is_name(&record.name) {
        true => Ok(record),
        false => Err(ClusterError::InvalidName { name: record.name }),
    }
}

#[cfg(test)]
mod tests {
    use georepl_storage::MemoryMetadataStore;

    use super::*;

    #[tokio::test]
    async fn region_keeps_the_name_that_it_was_begun_with() {
        let store = MemoryMetadataStore::new();
        let name = async |wanted: Option<&str>, absent| {
            open_record(&store, wanted.map(str::to_owned), absent).await.map(|(name, _)| name)
        };
        assert_eq!(name(Some("west"), Absent::Refuse).await, Err(ClusterError::NotThere));
        assert_eq!(name(None, Absent::Create).await, Err(ClusterError::NoName));
        let bad = ClusterError::InvalidName { name: "a/b".into() };
        assert_eq!(name(Some("a/b"), Absent::Create).await, Err(bad));
        assert_eq!(store.get(KEY).await.unwrap(), None, "nothing was begun");
        assert_eq!(name(Some("west"), Absent::Create).await, Ok("west".into()));
        assert_eq!(name(None, Absent::Refuse).await, Ok("west".into()));
        let other = ClusterError::OtherName { found: "west".into(), expected: "east".into() };
        assert_eq!(name(Some("east"), Absent::Create).await, Err(other));
    }

    #[tokio::test]
    async fn cluster_is_refused_while_brokers_of_pulsar_are_there() {
        let store = MemoryMetadataStore::new();
        assert_eq!(refuse_brokers(&store).await, Ok(()));
        let key = format!("{BROKERS}/broker-1:8080");
        let version = store.create_ephemeral(&key, "{}".into()).await.unwrap();
        let refused = refuse_brokers(&store).await.unwrap_err().to_string();
        assert!(refused.contains("would be fenced: broker-1:8080"), "{refused}");
        store.delete(&key, version).await.unwrap();
        assert_eq!(refuse_brokers(&store).await, Ok(()));
    }

    #[test]
    fn stored_form_of_a_bound_region_is_stable() {
        let stored =
            br#"{"format":1,"name":"west","cluster":{"root":"ledgers","instance_id":"7f"}}"#;
        assert_eq!(encode(&read(stored).unwrap()), &stored[..]);
    }

    #[test]
    fn records_of_other_versions_and_damaged_ones_are_refused() {
        let later = ClusterError::OtherFormat { found: 2 };
        assert_eq!(read(br#"{"format":2,"titles":[]}"#), Err(later));
        assert!(matches!(read(b"{"), Err(ClusterError::Record { .. })));
        assert!(matches!(read(br#"{"format":1}"#), Err(ClusterError::Record { .. })));
        let bad = ClusterError::InvalidName { name: String::new() };
        assert_eq!(read(br#"{"format":1,"name":""}"#), Err(bad));
    }
}
