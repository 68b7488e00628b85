//! Where a remote takes what a topic has beside its messages: subscription positions and schemas.

use std::sync::Arc;

use georepl_replicator::SchemaSource;
use georepl_replicator::pulsar::{PulsarError, PulsarRemote, Schema, SchemaError};

use super::backup::{SchemaHistory, SubscriptionStore};
use crate::error::{Error, ErrorKind};

#[derive(Clone)]
pub(crate) enum Destination {
    /// The subscriptions of a cluster.
    Pulsar(Arc<PulsarRemote>),
    /// A backup.
    Store(Arc<dyn SubscriptionStore>),
}

impl Destination {
    /// Copies the schemas that the remote lacks, unless `copied` is still the source's latest version.
    /// `source` takes the topic's name at the remote.
    pub(crate) async fn copy_schemas(
        &self,
        source: &(dyn SchemaSource + 'static),
        topic: &str,
        copied: &mut Option<u64>,
    ) -> Result<(), Error> {
        let unreadable = |error: SchemaError| {
            Error::new(
                ErrorKind::of_failure(PulsarError::of_schemas(error.clone()).is_transient()),
                error,
            )
        };
        let latest = source.latest_version(topic).await.map_err(unreadable)?;
        let Some(last) = latest.filter(|_| latest != *copied) else { return Ok(()) };
        let stored = match self {
            Self::Pulsar(client) => client.copy_schemas(topic).await.map_err(Error::from),
            Self::Store(store) => {
                let history = source.history(topic, last).await.map_err(unreadable)?;
                let history = SchemaHistory(history.iter().map(Schema::to_bytes).collect());
                store.store_schemas(topic, history).await
            }
        };
        stored.map_err(|it| {
            Error::new(it.kind(), format!("cannot copy the topic's schemas: {it}"))
        })?;
        *copied = latest;
        Ok(())
    }

    /// Whether the remote's topic cannot be the origin of a message that was published since `unix_ms`.
    pub(crate) async fn is_unused(&self, topic: &str, unix_ms: u64) -> Result<bool, Error> {
        match self {
            Self::Pulsar(client) => Ok(client.is_unused_since(topic, unix_ms).await?),
            Self::Store(store) => store.is_unused(topic).await,
        }
    }
}
