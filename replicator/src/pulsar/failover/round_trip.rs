//! A migration to a cluster that the applications have left before.

use std::fmt;

use georepl_cursor::Place;

use super::arrival::Arrival;
use super::custody::recorded_switch;
use super::topic::Topic;
use crate::pulsar::client::admin::{AdminError, Quota, found, permitted};
use crate::pulsar::client::ledgers::ORIGIN;
use crate::pulsar::{PulsarError, PulsarRemote, PulsarSource};

/// So many entries before a cut-over show the copies from producers that have moved first.
const SEARCHED_HISTORY: u64 = 100;

/// A partition that a cut-over has moved from the remote to the source.
pub struct RoundTrip {
    source: Topic,
    remote: Topic,
    sender: String,
    has_anchor: bool,
    /// The source's record of that cut-over.
    arrival: Arrival,
}

impl RoundTrip {
    /// `None` if the source's topic records no cut-over from the cluster `remote_name`.
    pub async fn find(
        source: &PulsarSource,
        topic: &str,
        remote: &PulsarRemote,
        remote_topic: &str,
        remote_name: &str,
    ) -> Result<Option<Self>, PulsarError> {
        let (here, there) =
            (Topic::at_source(source, topic), Topic::at_remote(remote, remote_topic));
        if !there.admin().is_configured() {
            return Ok(None);
        }
        let Some(stats) = found(here.internal_stats().await)? else { return Ok(None) };
        let Some(arrival) = here.arrivals(&stats).await?.remove(remote_name) else {
            return Ok(None);
        };
        let has_anchor = stats.cursors.contains_key(&source.anchor_name(remote_name));
        Ok(Some(Self {
            source: here,
            remote: there,
            sender: source.name().to_string(),
            has_anchor,
            arrival,
        }))
    }

    /// Whether the replication is new, and the remote has an unused anchor and a quota that blocks
    /// producers. That anchor would retain every copy, and the new one would then fill the source's quota.
    pub async fn would_fill_quota(&self) -> Result<bool, PulsarError> {
        if self.has_anchor {
            return Ok(false);
        }
        let Some(stats) = found(self.remote.stats().await)? else { return Ok(false) };
        let anchor = format!("georepl.{}", self.sender);
        if !stats.durable().any(|(name, it)| name.ends_with(&anchor) && it.consumers.is_empty()) {
            return Ok(false);
        }
        let policies = self.remote.admin().policies(&self.remote.name);
        let quotas = policies.quotas().await?.if_set().unwrap_or_default();
        Ok(Quota::blocking_limit(quotas.by_size, stats.quota_bytes).is_some()
            || Quota::blocking_limit(quotas.by_age, stats.quota_seconds).is_some())
    }

    /// Where the remote's copies of the source's messages are looked for. Unless the source has replicated
    /// in this direction before, the remote's history is its own.
    pub(crate) async fn search_start(&self) -> Result<Place, AdminError> {
        let stats = self.remote.internal_stats().await?;
        if self.arrival.is_two_way
            || self.remote.arrivals(&stats).await?.contains_key(&self.sender)
            || !self.arrival.is_from(&self.remote.name, self.remote.created_ms().await?)
        {
            return Ok(ORIGIN);
        }
        let history = stats.ledgers.count(ORIGIN, self.arrival.end.place());
        Ok(match history.saturating_sub(SEARCHED_HISTORY) {
            0 => ORIGIN,
            skipped => stats.ledgers.advance(ORIGIN, skipped),
        })
    }

    /// Where the source's topic ended at an earlier cut-over in this direction.
    pub async fn earlier_end(&self) -> Result<Option<Place>, PulsarError> {
        let Some(stats) = permitted(self.remote.internal_stats().await)? else { return Ok(None) };
        let created_ms = self.source.created_ms().await?;
        let arrival = self.remote.arrivals(&stats).await?.remove(&self.sender);
        // Without a move back, a copy after the switch came from an anchor that is missing now.
        let end = |record: Arrival| {
            recorded_switch(&record).map_or(record.end, |switch| switch.usage.end).place()
        };
        Ok(arrival.filter(|it| it.is_from(&self.source.name, created_ms)).map(end))
    }
}

impl fmt::Debug for RoundTrip {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RoundTrip").field("topic", &self.source.name).finish_non_exhaustive()
    }
}
