//! What a partition shows of having come from another cluster.

use super::clients::Clients;
use super::standby::{TAIL_ENTRIES, newest_copy};
use super::topic::Topic;
use crate::message::Facts;
use crate::pulsar::client::admin::found;
use crate::pulsar::client::ledgers::ORIGIN;
use crate::pulsar::{PulsarError, PulsarRemote, PulsarSource};
use crate::verify::Provenance;

/// One partition of a source or a remote.
pub struct Trace(Topic);

/// The record of a GO or a failover.
pub struct MovedFrom {
    /// The partition's name in the old cluster.
    pub topic: String,
    /// A failover has not seen that partition.
    pub is_failover: bool,
}

impl Trace {
    /// Sends no request.
    pub fn at_source(source: &PulsarSource, partition: &str) -> Self {
        Self(Topic::at_source(source, partition))
    }

    /// Sends no request.
    pub fn at_remote(remote: &PulsarRemote, partition: &str) -> Self {
        Self(Topic::at_remote(remote, partition))
    }

    /// `None` if no application has moved here from that cluster.
    pub async fn moved_from(&self, cluster: &str) -> Result<Option<MovedFrom>, PulsarError> {
        Ok(self.0.arrival(cluster).await?.map(|arrival| MovedFrom {
            is_failover: arrival.switch.is_some_and(|switch| switch.is_failover()),
            topic: arrival.topic,
        }))
    }

    /// `None` for a partition that no client has used.
    pub async fn clients(&self) -> Result<Option<Clients>, PulsarError> {
        Ok(found(self.0.stats().await)?.map(|stats| Clients::of(&stats, 0)))
    }

    /// Whether georepl replicates the partition to that cluster, or has done so without a clean-up.
    pub async fn has_anchor(&self, cluster: &str) -> Result<bool, PulsarError> {
        let name = format!("georepl.{cluster}");
        Ok(self
            .clients()
            .await?
            .is_some_and(|clients| clients.others.iter().any(|other| other.ends_with(&name))))
    }

    /// In Unix milliseconds, by the broker's clock. `None` for a partition that no client has used.
    pub async fn created_ms(&self) -> Result<Option<u64>, PulsarError> {
        Ok(found(self.0.created_ms().await)?)
    }

    /// Whether the last entries include one that may have come from the cluster. `None` if the partition
    /// retains no entry. If it `may_be_used` by its applications, more entries are searched.
    pub async fn has_copies(
        &self,
        cluster: &str,
        may_be_used: bool,
    ) -> Result<Option<bool>, PulsarError> {
        let stats = found(self.0.internal_stats().await)?;
        let Some(stats) =
            stats.filter(|stats| stats.ledgers.count(ORIGIN, stats.ledgers.end()) > 0)
        else {
            return Ok(None);
        };
        let tails = if may_be_used { &TAIL_ENTRIES[..] } else { &TAIL_ENTRIES[..2] };
        let is_copy = |facts: &Facts<'_>| Provenance::of(facts, cluster).may_have_passed();
        Ok(Some(Box::pin(newest_copy(&self.0, &stats.ledgers, &is_copy, tails)).await?.is_some()))
    }
}
