//! Acts on the waiting policies that the remote has stored.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::{StreamExt, stream};
use georepl_replicator::pulsar::__private::{Origins, Waiting, hold_shared};
use georepl_replicator::pulsar::PulsarRemote;
use georepl_replicator::pulsar::policies::{
    Origin, Policies, PolicyFinding, PolicyOutcome, Resource, Settings,
};

use super::source::PolicySource;
use super::{Pair, PolicySync, any_topic};
use crate::error::Error;
use crate::manager::Retries;
use crate::manager::remote::Remote;

const CONCURRENT_RESOURCES: usize = 16;
const NOT_STORED: &str = "unknown, so set the TTL, the backlog quotas and the rate limits at the remote yourself; \
    the replication has not stored them, for example because it lacks --policies";
const SHARED: &str = "never copied, because the remote's namespace also has other topics; the applications \
    lack the grants and the policies of the source's namespace, so set those on each of their topics";

impl<'a> PolicySync<'a> {
    /// For a source that is gone. The `standbys` are its partitions that stay there.
    pub(crate) fn without_source(
        name: &'a str,
        standbys: &'a [String],
        remote: Remote,
        writes: bool,
    ) -> Self {
        Self::of(PolicySource::Lost { name, standbys }, remote, writes)
    }

    /// Whether the remote has got the policies of a topic's namespace from this source.
    pub(crate) async fn has_reached(&self, topic: &str) -> Result<bool, Error> {
        Ok(self.stored(&self.pairs(topic)?[0]).await?.knows_source())
    }

    /// Applies the stored policies of these partitions, and of further namespaces, as a cut-over does.
    pub(crate) async fn release_stored(
        &mut self,
        partitions: &[String],
        namespaces: &[String],
    ) -> Result<Vec<PolicyFinding>, Error> {
        self.adopt_consent(partitions, namespaces).await?;
        let in_use = &self.resources(partitions, &[])?;
        let examine = async |pair: Pair| {
            let examined = self.examine_stored(&pair, in_use.contains(&pair)).await;
            let settings =
                examined.inspect_err(|error| self.note(&pair, error)).unwrap_or_default();
            (pair, settings)
        };
        let all = Vec::from_iter(self.resources(partitions, namespaces)?.into_iter().map(examine));
        let stored: Vec<_> = stream::iter(all).buffered(CONCURRENT_RESOURCES).collect().await;
        self.hold(partitions).await;
        if self.writes {
            self.release(partitions).await;
        }

        // The source's other values are unknown, so a difference in them means nothing.
        let mut findings = Vec::new();
        for (pair, settings) in stored {
            let is_known = |it: &PolicyFinding| {
                it.outcome != PolicyOutcome::Kept || settings.contains_key(&it.setting)
            };
            findings.extend(self.log.of(&pair).into_iter().filter(is_known));
        }
        for it in findings.iter_mut().filter(|it| it.outcome == PolicyOutcome::Waiting) {
            it.detail = "would be applied".into();
        }
        Ok(findings)
    }

    /// Makes the policies wait again that a switch has released for these partitions and namespaces.
    pub(crate) async fn take_back(
        &mut self,
        partitions: &[String],
        namespaces: &[String],
    ) -> Result<Vec<PolicyFinding>, Error> {
        self.adopt_consent(partitions, namespaces).await?;
        let (mut findings, mut with_list) = (Vec::new(), BTreeSet::new());
        // A namespace comes first, because its topics' values may protect them from it.
        for pair in self.resources(partitions, namespaces)? {
            let (stored, namespace) =
                (Retries::run(|| self.stored(&pair)).await?, pair.0.namespace()?);
            if stored.values().is_some() && matches!(pair.0, Resource::Namespace(_)) {
                with_list.insert(namespace.clone());
            }
            let names = stored.released(with_list.contains(&namespace));
            let others = match names.is_empty() {
                true => Vec::new(),
                false => {
                    let ownership = self.ownership(self.client()?, self.source.name());
                    Retries::run(|| ownership.other_topics(&pair)).await?
                }
            };
            if self.writes && !names.is_empty() && others.is_empty() {
                let taken = Retries::run(|| stored.take_back(&names)).await;
                taken.map_err(|it| {
                    it.context(&format!("cannot take back the policies of {}", pair.1.name()))
                })?;
                // One that keeps more than the remote's default does not wait.
                self.copy(&pair, &Settings::new()).await?;
            }
            for name in names {
                let mut finding = PolicyFinding::new(&pair.0, &name, PolicyOutcome::Waiting);
                finding.detail =
                    if self.writes { "waits again" } else { "would wait again" }.into();
                if !others.is_empty() {
                    hold_shared(&mut finding, pair.1.name(), &others);
                }
                let is_back =
                    |it: &PolicyFinding| it.setting == name && it.outcome == PolicyOutcome::Copied;
                findings.push(self.log.of(&pair).into_iter().find(is_back).unwrap_or(finding));
            }
        }
        Ok(findings)
    }

    /// Allows the shared namespaces that the last sync was allowed to change.
    async fn adopt_consent(
        &mut self,
        partitions: &[String],
        namespaces: &[String],
    ) -> Result<(), Error> {
        let policies = Policies::of_remote(self.client()?);
        for (here, there) in self.resources(partitions, namespaces)? {
            // The release or the undo reports a namespace that cannot be read.
            if let Resource::Namespace(name) = &there
                && let Ok(origins) = Retries::run(|| Origins::read(&policies, &there)).await
                && origins.is_shared(Origin::new(self.source.name(), &here, &there))
            {
                self.remote.carry.shared_namespaces.insert(name.clone());
            }
        }
        Ok(())
    }

    fn client(&self) -> Result<&PulsarRemote, Error> {
        let client = self.remote.pulsar().map(Arc::as_ref);
        client.ok_or_else(|| Error::invalid("the remote is no Pulsar cluster"))
    }

    async fn examine_stored(&self, pair: &Pair, has_topics: bool) -> Result<Settings, Error> {
        let values = self.stored(pair).await?.values();
        match (&values, &pair.0) {
            (Some(values), _) if !values.is_empty() => self.copy(pair, &Settings::new()).await?,
            (None, Resource::Namespace(_)) if has_topics => {
                let mut unknown =
                    PolicyFinding::new(&pair.0, "policies", PolicyOutcome::Unsupported);
                let ownership = self.ownership(self.client()?, self.source.name());
                let occupants = Retries::run(|| ownership.occupants(pair, 1)).await?;
                let is_shared = occupants.is_certain && !occupants.others.is_empty();
                unknown.detail = if is_shared { SHARED } else { NOT_STORED }.into();
                self.log.record(pair, self.remote.name(), vec![unknown]);
            }
            _ => {}
        }
        Ok(values.unwrap_or_default())
    }

    /// The namespaces, and then the topics.
    fn resources(
        &self,
        partitions: &[String],
        namespaces: &[String],
    ) -> Result<BTreeSet<Pair>, Error> {
        let mut pairs = BTreeSet::new();
        for partition in partitions {
            pairs.extend(self.pairs(partition)?.into_iter().take(2));
        }
        for namespace in namespaces {
            pairs.extend(self.pairs(&any_topic(namespace))?.into_iter().take(1));
        }
        Ok(pairs)
    }

    pub(super) async fn stored(&self, pair: &Pair) -> Result<Waiting, Error> {
        let (here, there) = pair;
        let origin = Origin::new(self.source.name(), here, there);
        Ok(Waiting::read(&Policies::of_remote(self.client()?), there, origin, self.since).await?)
    }
}
