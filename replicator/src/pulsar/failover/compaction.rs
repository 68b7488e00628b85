//! A compacted topic in both clusters.

use std::collections::HashMap;
use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::ops::ControlFlow;

use super::machine::Scanned;
use super::origin::TopicStart;
use super::topic::Topic;
use crate::message::Facts;
use crate::pulsar::client::admin::Policy;
use crate::pulsar::client::ledgers::ORIGIN;
use crate::pulsar::source::Batch;
use crate::pulsar::{PulsarError, PulsarRemote, PulsarSource};

/// One partition of a compacted topic, and its copy.
pub struct Compaction {
    source: Topic,
    remote: Topic,
}

/// What a table view has, as the hashes of its keys and values. A key takes about 30 bytes.
type Table = HashMap<u64, u64>;

impl Compaction {
    /// For a migration without the policies.
    pub const NEEDS_THRESHOLD: &str = "it is compacted, so the remote retains each message until a \
        compaction; add --policies, or set a compactionThreshold there";

    /// Sends no request.
    pub fn new(
        source: &PulsarSource,
        topic: &str,
        remote: &PulsarRemote,
        remote_topic: &str,
    ) -> Self {
        Self {
            source: Topic::at_source(source, topic),
            remote: Topic::at_remote(remote, remote_topic),
        }
    }

    /// Makes the remote retain each key's latest value.
    pub async fn keep_keys(&self) -> Result<(), PulsarError> {
        Ok(self.remote.admin().keep_for_compaction(&self.remote.name).await?)
    }

    /// Returns the entries of the remote's compacted ledger.
    pub async fn compact_remote(&self) -> Result<u64, PulsarError> {
        self.keep_keys().await?;
        self.remote.admin().compact(&self.remote.name).await?;
        Ok(self.remote.internal_stats().await?.compacted)
    }

    /// Compacts the source only if its broker may do that at any time, and returns whether it has.
    pub async fn hasten_source(&self) -> Result<bool, PulsarError> {
        let (admin, topic) = (self.source.admin(), &self.source.name);
        let Policy::Set(_) = admin.policies(topic).compaction_threshold().await? else {
            return Ok(false);
        };
        admin.compact(topic).await?;
        Ok(true)
    }

    /// Starts a new ledger at the remote. The subscriptions without a backlog move to its start.
    pub async fn roll_over_remote(&self) -> Result<(), PulsarError> {
        self.remote.admin().unload(&self.remote.name).await?;
        self.remote.stats().await?;
        Ok(())
    }

    /// The keys that a table view at the remote lacks, has in addition, or has with another value.
    pub async fn differing_keys(&self) -> Result<u64, PulsarError> {
        let hasher = RandomState::new();
        let (source, mut remote) =
            tokio::try_join!(table(&self.source, &hasher), table(&self.remote, &hasher))?;
        let differing =
            source.into_iter().filter(|(key, value)| remote.remove(key) != Some(*value));
        Ok((differing.count() + remote.len()) as u64)
    }
}

async fn table(topic: &Topic, hasher: &RandomState) -> Result<Table, PulsarError> {
    let mut table = Table::new();
    let mut put = |key: Option<String>, value: &[u8]| {
        let Some(key) = key else { return };
        match value.is_empty() {
            true => table.remove(&hasher.hash_one(key)),
            false => table.insert(hasher.hash_one(key), hasher.hash_one(value)),
        };
    };
    let visit = |_: Scanned, facts: &Facts<'_>| {
        let payload = facts.frame().payload();
        let metadata = facts.frame().metadata().unwrap_or_default();
        match Batch::parse(&metadata, &payload) {
            Some(Batch(messages)) => messages.into_iter().for_each(|it| put(it.key, &it.value)),
            None if metadata.uncompressed_size == Some(0) => put(metadata.partition_key, &[]),
            None => put(metadata.partition_key, &payload),
        }
        ControlFlow::Continue(())
    };
    let end = topic.internal_stats().await?.ledgers.end();
    Box::pin(topic.read(true, (ORIGIN, end), ("", TopicStart::default()), visit)).await?;
    Ok(table)
}

impl fmt::Debug for Compaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Compaction").field("topic", &self.source.name).finish_non_exhaustive()
    }
}
