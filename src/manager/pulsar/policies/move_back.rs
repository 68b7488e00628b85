//! Finds what other teams have at the source of a move back.
//!
//! The plan may have moved into their tenant or their namespace. Their roles are then among the source's, and
//! must not become administrators or readers in the cluster to which the applications return.

use futures::{StreamExt, TryStreamExt, future, stream};
use georepl_replicator::pulsar::__private::{NAMED_MAX, Origins, Trace, topics_in};
use georepl_replicator::pulsar::PulsarSource;
use georepl_replicator::pulsar::policies::{Origin, Policies, Resource};

use super::ownership::Ownership;
use super::{Pair, any_topic};
use crate::error::Error;

const CONCURRENT_PARTITIONS: usize = 8;

impl Ownership<'_> {
    /// The unselected topics of a namespace that an operator has shared with the plan on its way there.
    pub(super) async fn others_in_source(
        &self,
        (here, there): &Pair,
    ) -> Result<Vec<String>, Error> {
        let (Some(source), Resource::Namespace(name)) = (self.source.pulsar(), here) else {
            return Ok(Vec::new());
        };
        let policies = Policies::of_source(source);
        if !Origins::read(&policies, here).await?.is_shared(Origin::new(
            self.remote.name(),
            there,
            here,
        )) {
            return Ok(Vec::new());
        }
        let topics = topics_in(&policies, name).await?.into_keys();
        Ok(topics.filter(|topic| !self.remote.selected.contains(topic)).take(NAMED_MAX).collect())
    }

    /// If a namespace has come from the remote: the unselected ones of its tenant that have not, and its
    /// own [other topics](Self::others_in_source).
    pub(super) async fn others_beside_source(&self, pair: &Pair) -> Result<Vec<String>, Error> {
        let (Some(source), own) = (self.source.pulsar(), pair.0.name()) else {
            return Ok(Vec::new());
        };
        let mut others = self.others_in_source(pair).await?;
        let tenant = own.split('/').next().unwrap_or_default();
        let mut unselected = Policies::of_source(source).namespaces(tenant).await?;
        unselected.retain(|name| name != own && !self.remote.selected.contains(&any_topic(name)));
        if unselected.is_empty() || !self.has_arrived(source, own).await? {
            return Ok(others);
        }
        unselected.sort();
        for name in unselected {
            if others.len() < NAMED_MAX && !self.has_arrived(source, &name).await? {
                others.push(name);
            }
        }
        Ok(others)
    }

    /// Whether the namespace has got its policies, or one of its selected topics, from the remote.
    async fn has_arrived(&self, source: &PulsarSource, name: &str) -> Result<bool, Error> {
        let (here, remote, policies) =
            (Resource::Namespace(name.into()), self.remote.name(), Policies::of_source(source));
        let there = Resource::Namespace(
            Resource::Topic(self.remote.topic_name(&any_topic(name))).namespace()?,
        );
        let origins = Origins::read(&policies, &here).await?;
        if origins.knows(Origin::new(remote, &there, &here))
            || !origins.originals(remote).is_empty()
        {
            return Ok(true);
        }
        let mut partitions = policies.partitions(name).await?;
        partitions.retain(|partition| self.remote.selected.contains(partition));
        let moves = Vec::from_iter(partitions.into_iter().map(|partition| async move {
            Trace::at_source(source, &partition).moved_from(remote).await
        }));
        let moves = stream::iter(moves).buffer_unordered(CONCURRENT_PARTITIONS);
        Ok(moves.try_any(|moved| future::ready(moved.is_some())).await?)
    }
}
