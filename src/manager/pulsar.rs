//! An Apache Pulsar cluster as a remote.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use georepl_replicator::pulsar::{PulsarError, PulsarRemote, Remedy, partition_of};
use georepl_replicator::{OpenError, OpenedSession, Opening, RemoteProducer, SessionEvents};

use super::remote::{Diagnostics, Remote};
use crate::error::{Error, ErrorKind};
use crate::region::Region;

/// Builds a [`Remote`] for a Pulsar cluster.
#[derive(Debug)]
pub struct PulsarTarget {
    client: PulsarRemote,
    /// Set if missing topics are created: the source, and topics that it may not have yet.
    create_from: Option<(Arc<Region>, Vec<String>)>,
}

impl PulsarTarget {
    /// A target that uses this client and creates no topics.
    pub fn new(client: PulsarRemote) -> Self {
        Self { client, create_from: None }
    }

    /// Creates missing topics through the admin API. A partitioned topic gets as many partitions as
    /// the topics of `source` and the `expected` topics indicate.
    #[must_use]
    pub fn create_topics(self, source: Arc<Region>, expected: Vec<String>) -> Self {
        Self { create_from: Some((source, expected)), ..self }
    }

    /// Asks the broker that serves `topic` for the cluster's name. This may create the topic.
    ///
    /// # Errors
    /// The broker is unreachable or rejects the request.
    pub async fn cluster_name(&self, topic: &str) -> Result<Arc<str>, Error> {
        self.create(topic).await?;
        Ok(self.client.name(topic).await?)
    }

    /// The remote, with the cluster's name.
    pub fn named(self, name: impl Into<Arc<str>>) -> Remote {
        let (limits, target) = (self.client.limits(), Arc::new(self));
        let mut remote = Remote::new(name, target.clone()).limits(limits);
        remote.diagnostics = Some(target);
        remote
    }

    async fn create(&self, topic: &str) -> Result<(), PulsarError> {
        let Some((source, expected)) = &self.create_from else { return Ok(()) };
        let Some((root, _)) = partition_of(topic) else {
            return self.client.create_topic(topic, 0).await;
        };
        if self.client.look_up(topic).await == Ok(true) {
            return Ok(());
        }
        let unlisted =
            |error| PulsarError::Unfit(format!("cannot count the source's partitions: {error}"));
        let mut topics = source.topics().await.map_err(unlisted)?;
        topics.extend_from_slice(expected);
        topics.push(topic.to_owned());
        self.client.create_topic(root, partition_counts(&topics)[root]).await
    }
}

#[async_trait]
impl Diagnostics for PulsarTarget {
    async fn preflight(&self, topic: &str) -> Result<(), Error> {
        let ready = async {
            self.create(topic).await?;
            self.client.look_up(topic).await
        };
        match ready.await {
            // The replicator retries transient errors.
            Err(error) if error.remedy() != Remedy::Reconnect => Err(error.into()),
            _ => Ok(()),
        }
    }

    fn read_back_problem(&self, topic: &str) -> Option<String> {
        self.client.read_back_problem(topic)
    }
}

#[async_trait]
impl RemoteProducer for PulsarTarget {
    async fn open(
        &self,
        opening: Opening,
        events: SessionEvents,
    ) -> Result<OpenedSession, OpenError> {
        self.create(&opening.source.topic).await?;
        self.client.open(opening, events).await
    }

    fn keeps_watermark(&self) -> bool {
        self.client.keeps_watermark()
    }
}

impl From<PulsarError> for Error {
    fn from(error: PulsarError) -> Self {
        match error {
            PulsarError::Config(_) => Self::invalid(error),
            PulsarError::Link { .. } => {
                Self::new(ErrorKind::Unreachable, format!("Pulsar at {error}"))
            }
            PulsarError::Server { .. } => Self::other(format!("Pulsar returned an error: {error}")),
            PulsarError::Tls { .. } | PulsarError::Unfit(_) => Self::other(error),
        }
    }
}

/// A region stores no partition count, so the highest partition index determines it.
pub(crate) fn partition_counts(topics: &[String]) -> BTreeMap<&str, u32> {
    let mut counts = BTreeMap::new();
    for (root, index) in topics.iter().filter_map(|topic| partition_of(topic)) {
        let count = counts.entry(root).or_insert(0);
        *count = index.saturating_add(1).max(*count);
    }
    counts
}
