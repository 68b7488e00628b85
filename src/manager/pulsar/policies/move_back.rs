//! Finds what other teams have at the source of a move back.
//!
//! The plan may have moved into their tenant or their namespace. Their roles are then among the source's, and
//! must not become administrators or readers in the cluster to which the applications return.

use futures::{StreamExt, TryStreamExt, stream};
use georepl_replicator::pulsar::__private::{NAMED_MAX, Origins, topics_in};
use georepl_replicator::pulsar::PulsarSource;
use georepl_replicator::pulsar::policies::{Origin, Policies, Resource};

use super::any_topic;
use super::ownership::Ownership;
use crate::error::Error;

const CONCURRENT_TOPICS: usize = 8;

impl Ownership<'_> {
    /// The topics of a namespace that have not come from the remote and are not selected. It finds none
    /// unless another topic has come from there.
    pub(super) async fn others_in_source(
        &self,
        namespace: &Resource,
    ) -> Result<Vec<String>, Error> {
        let (Some(source), Resource::Namespace(name)) = (self.source.pulsar(), namespace) else {
            return Ok(Vec::new());
        };
        let (arrived, mut others) = self.divide(source, name).await?;
        others.retain(|topic| arrived > 0 && !self.remote.selected.contains(topic));
        others.truncate(NAMED_MAX);
        Ok(others)
    }

    /// The same for the other namespaces of its tenant.
    pub(super) async fn others_beside_source(
        &self,
        namespace: &Resource,
    ) -> Result<Vec<String>, Error> {
        let Some(source) = self.source.pulsar() else { return Ok(Vec::new()) };
        let mut others = Vec::new();
        if !self.has_arrived(source, namespace.name()).await? {
            return Ok(others);
        }
        let tenant = namespace.name().split('/').next().unwrap_or_default();
        for name in Policies::of_source(source).namespaces(tenant).await? {
            if others.len() < NAMED_MAX
                && name != namespace.name()
                && !self.remote.selected.contains(&any_topic(&name))
                && !self.has_arrived(source, &name).await?
            {
                others.push(name);
            }
        }
        others.sort();
        others.extend(self.others_in_source(namespace).await?);
        others.truncate(NAMED_MAX);
        Ok(others)
    }

    /// Whether the namespace has got policies or topics from the remote.
    async fn has_arrived(&self, source: &PulsarSource, name: &str) -> Result<bool, Error> {
        let (here, remote) = (Resource::Namespace(name.into()), self.remote.name());
        let there = Resource::Namespace(
            Resource::Topic(self.remote.topic_name(&any_topic(name))).namespace()?,
        );
        let origins = Origins::read(&Policies::of_source(source), &here).await?;
        Ok(origins.knows(Origin::new(remote, &there, &here))
            || !origins.originals(remote).is_empty()
            || self.divide(source, name).await?.0 > 0)
    }

    /// How many of a namespace's topics have come from the remote, and the names of the others.
    async fn divide(
        &self,
        source: &PulsarSource,
        namespace: &str,
    ) -> Result<(usize, Vec<String>), Error> {
        let Some(running) = self.source.running() else { return Ok((0, Vec::new())) };
        let mut topics = topics_in(&Policies::of_source(source), namespace).await?;
        topics.retain(|topic, _| topic.starts_with("persistent://"));
        let total = topics.len();
        let unless_arrived = topics.into_iter().map(|(topic, partitions)| async move {
            let original = running
                .original((partitions.first().unwrap_or(&topic), self.remote.name()))
                .await?;
            Ok::<_, Error>(original.is_none().then_some(topic))
        });
        let others: Vec<_> = stream::iter(Vec::from_iter(unless_arrived))
            .buffered(CONCURRENT_TOPICS)
            .try_collect()
            .await?;
        let others = Vec::from_iter(others.into_iter().flatten());
        Ok((total - others.len(), others))
    }
}
