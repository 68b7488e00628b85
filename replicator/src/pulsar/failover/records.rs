//! Reads and writes the records of a partition's moves in both clusters.

use std::sync::Arc;

use super::arrival::Arrival;
use super::custody::{Custody, Subject};
use super::topic::Topic;
use crate::pulsar::client::admin::{AdminError, found};
use crate::pulsar::{PulsarError, PulsarRemote, PulsarSource};

/// A partition and its copy.
#[derive(Clone)]
pub struct Records {
    pub(super) source: Topic,
    pub(super) remote: Topic,
    /// The clusters' names.
    pub(super) sender: Arc<str>,
    pub(super) remote_name: Arc<str>,
}

impl Records {
    /// Sends no request.
    pub fn new(
        source: &PulsarSource,
        topic: &str,
        remote: &PulsarRemote,
        remote_topic: &str,
        remote_name: &str,
    ) -> Self {
        Self {
            source: Topic::at_source(source, topic),
            remote: Topic::at_remote(remote, remote_topic),
            sender: source.name().clone(),
            remote_name: remote_name.into(),
        }
    }

    /// Whether its producers and its policies live at the remote.
    pub async fn is_switched(&self) -> Result<bool, PulsarError> {
        Ok(self.read().await?.moved(Subject::Producers).is_some())
    }

    /// It does not ask the source if the remote has no record.
    pub(super) async fn read(&self) -> Result<Custody, PulsarError> {
        let Some(forth) = self.remote.arrival(&self.sender).await? else {
            return Ok(Custody::default());
        };
        let created_ms = found(self.source.created_ms().await)?;
        let applies = created_ms.is_none_or(|it| forth.applies_to(&self.source.name, it));
        Ok(Custody {
            forth: applies.then_some(forth),
            back: self.source.arrival(&self.remote_name).await?,
        })
    }

    pub(super) async fn store(&self, before: &Custody, after: &Custody) -> Result<(), PulsarError> {
        if after.forth != before.forth {
            self.remote.store_arrival(&self.sender, after.forth.as_ref()).await?;
        }
        // Without this write, an undo of the next failover only finds the cluster used.
        if after.back != before.back
            && let Err(error) =
                self.source.store_arrival(&self.remote_name, after.back.as_ref()).await
        {
            tracing::warn!(
                topic = self.source.name,
                "cannot mark the earlier move at the source: {error}"
            );
        }
        Ok(())
    }

    /// Stores the remote's record, unless it has changed since it was `read`.
    pub(super) async fn replace(
        &self,
        read: Option<&Arrival>,
        record: &Arrival,
    ) -> Result<(), AdminError> {
        if self.remote.arrival(&self.sender).await?.as_ref() == read {
            self.remote.store_arrival(&self.sender, Some(record)).await?;
        }
        Ok(())
    }

    /// `None` unless this is a later partition.
    pub(super) fn first_partition(self) -> Option<Self> {
        Some(Self {
            source: self.source.first_partition()?,
            remote: self.remote.first_partition()?,
            ..self
        })
    }
}
