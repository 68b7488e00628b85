//! What a failover means for a cluster that is rebuilt empty, and for a new standby.
//!
//! The new primary has the old one's messages only as copies. A standby that lacked those would lack the backlogs and
//! the tables from before the failover.

use super::arrival::Arrival;
use super::custody::recorded_switch;
use super::records::Records;
use super::standby::{TAIL_ENTRIES, newest_copy};
use super::subscriptions::Positions;
use crate::message::Facts;
use crate::pulsar::client::admin::{listed_clusters, namespace_path};
use crate::pulsar::{PulsarError, PulsarRemote};
use crate::verify::Provenance;

impl Records {
    /// The cluster from which the applications have last moved to the source.
    pub async fn predecessor(&self) -> Result<Option<String>, PulsarError> {
        let arrivals = self.source.arrivals(&self.source.internal_stats().await?).await?;
        let switches = arrivals.into_iter().filter_map(|(cluster, record)| {
            Some((recorded_switch(&record)?.remote?.time_ms(), cluster))
        });
        Ok(switches.max().map(|(_, cluster)| cluster))
    }

    /// Whether the applications have failed over from the remote, and that has returned without its topic that was
    /// created at this time.
    pub async fn has_empty_standby(
        &self,
        remote: &PulsarRemote,
        created_ms: u64,
    ) -> Result<bool, PulsarError> {
        match self.source.arrival(&self.remote_name).await?.as_ref().and_then(failover_ms) {
            Some(failover_ms) if created_ms < failover_ms => {
                remote.is_unused_since(&self.remote.name, failover_ms).await
            }
            _ => Ok(false),
        }
    }

    /// Whether the source has been rebuilt under another name since a failover. Only a superuser may read a cluster's
    /// name, but a namespace lists the cluster that serves it.
    pub async fn is_source_renamed(&self) -> Result<bool, PulsarError> {
        if self.source.cluster.options.trust_name {
            return Ok(false);
        }
        let policies = self.source.admin().get(&namespace_path(&self.source.name)).await?;
        let clusters = listed_clusters(&policies);
        if clusters.is_empty() || clusters.contains(&&*self.sender) {
            return Ok(false);
        }
        match self.remote.arrival(&self.sender).await?.as_ref().and_then(failover_ms) {
            Some(failover_ms) => Ok(self.source.created_ms().await? > failover_ms),
            None => Ok(false),
        }
    }

    /// Returns whether the remote's copies are from a topic that was lost in a failover, and records where they end.
    /// Call it before the anchor sends an entry.
    pub async fn record_rebuild(&self) -> Result<bool, PulsarError> {
        let Some(record) = self.remote.arrival(&self.sender).await? else { return Ok(false) };
        // The remote's side has the time of the first run, if the failover was repeated.
        let failover = record.switch.filter(|switch| switch.is_failover());
        let Some(first) = failover.and_then(|switch| switch.remote) else { return Ok(false) };
        let (failover_ms, created_ms) = (first.time_ms(), self.source.created_ms().await?);
        if created_ms <= failover_ms {
            return Ok(false);
        }
        let ledgers = self.remote.internal_stats().await?.ledgers;
        let is_sent = |facts: &Facts<'_>| Provenance::of(facts, &self.sender).is_sent();
        let newest_ms =
            Box::pin(newest_copy(&self.remote, &ledgers, &is_sent, &TAIL_ENTRIES)).await?;
        // A later copy has come through an anchor that is lost.
        if newest_ms > Some(failover_ms) {
            return Ok(false);
        }
        let rebuilt = record.clone().of_rebuilt(&self.source.name, created_ms, ledgers.end());
        Ok(self.replace(Some(&record), &rebuilt).await?)
    }
}

/// When the applications have failed over to the source from a cluster, unless they have moved back.
pub fn failover_from(positions: &Positions, cluster: &str) -> Option<u64> {
    positions.arrivals.get(cluster).and_then(failover_ms)
}

fn failover_ms(record: &Arrival) -> Option<u64> {
    recorded_switch(record)
        .filter(|switch| switch.is_failover())
        .map(|switch| switch.usage.time_ms())
}
