//! Applies the policies that have waited for the end of a migration or a restore.

use std::collections::BTreeSet;

use futures::{StreamExt, TryStreamExt, stream};
use georepl_replicator::pulsar::failover::{SubscriptionSync, Subscriptions};
use georepl_replicator::pulsar::partition_of;
use georepl_replicator::pulsar::policies::{
    EXPIRY, Exposure, HISTORY, Policies, PolicyFinding, PolicyOutcome, Resource, Settings,
};

use super::source::PolicySource;
use super::switched::partitions;
use super::{Pair, PolicySync};
use crate::error::Error;
use crate::pattern::Pattern;

const CONCURRENT_RESOURCES: usize = 16;

fn is_waiting(finding: &PolicyFinding) -> bool {
    finding.outcome == PolicyOutcome::Waiting
}

impl PolicySync<'_> {
    /// Marks the waiting policies that would do harm now. `selected` are the topics that are done.
    pub(crate) async fn hold(&self, selected: &[String]) {
        let selected = &BTreeSet::from_iter(selected.iter().map(|it| self.remote.topic_name(it)));
        let hold = async |(pair, mut findings): (Pair, Vec<PolicyFinding>)| {
            let judged = async {
                let other = self.unfinished(&pair.0, selected).await?;
                for finding in findings.iter_mut().filter(|it| is_waiting(it)) {
                    let harm = match &other {
                        Some(other) if self.source.running().is_none() => Some(format!(
                            "it would also apply to the copies of {other}, which has not failed over"
                        )),
                        Some(other) => Some(format!(
                            "it would also apply to the copies of {other}, which is not selected; if that \
                             has had its cut-over, end its replication with georepl remote remove, \
                             and otherwise select it too"
                        )),
                        None if let Some(why) = self.lacks_override(&pair.1, finding) => Some(why),
                        None => self.endangered(&pair, finding, selected).await?,
                    };
                    if let Some(harm) = harm {
                        *finding = finding.clone().held(&harm);
                    }
                }
                Ok(())
            };
            match judged.await {
                Ok(()) => self.log.record(&pair, self.remote.name(), findings),
                Err(error) => self.note(&pair, &error),
            }
        };
        self.for_waiting(hold).await;
    }

    /// Applies those that [`hold`](Self::hold) has left waiting.
    pub(crate) async fn release(&self, selected: &[String]) {
        let selected = &BTreeSet::from_iter(selected.iter().map(|it| self.remote.topic_name(it)));
        let release = async |(pair, mut findings): (Pair, Vec<PolicyFinding>)| {
            for finding in findings.iter_mut().filter(|it| is_waiting(it)) {
                if let Some(why) = self.lacks_override(&pair.1, finding) {
                    *finding = finding.clone().held(&why);
                }
            }
            let waiting = findings.iter().filter(|it| is_waiting(it));
            let judged = waiting.filter_map(|it| Some((it.setting.clone(), it.source.clone()?)));
            let judged = Settings::from_iter(judged);
            let copy = async {
                if judged.contains_key(EXPIRY) {
                    self.mark_active(selected.iter().filter(|it| covers(&pair.1, it)).collect())
                        .await?;
                }
                self.copy(&pair, &judged).await
            };
            if let Err(error) = copy.await {
                return self.note(&pair, &error);
            }
            let mut now = self.log.of(&pair);
            for it in now.iter_mut().filter(|it| is_waiting(it)) {
                *it = match findings.iter().find(|old| old.setting == it.setting) {
                    Some(held) if !is_waiting(held) => held.clone(),
                    Some(_) => it.clone().held("it has to follow a backlog quota that is held"),
                    None => it.clone().held("the source has got it during the run; run this again"),
                };
            }
            self.log.record(&pair, self.remote.name(), now);
        };
        self.for_waiting(release).await;
    }

    /// Topics come first, because their policies override the namespace's.
    async fn for_waiting<F: Future<Output = ()>>(
        &self,
        visit: impl Fn((Pair, Vec<PolicyFinding>)) -> F,
    ) {
        let (mut topics, mut namespaces) = (Vec::new(), Vec::new());
        for resource in self.log.by_resource() {
            match resource.0.0 {
                _ if !resource.1.iter().any(is_waiting) => {}
                Resource::Topic(_) => topics.push(visit(resource)),
                Resource::Namespace(_) => namespaces.push(visit(resource)),
                // A termination does not wait for the cut-over.
                Resource::Partition(_) => {}
            }
        }
        for visits in [topics, namespaces] {
            stream::iter(visits)
                .for_each_concurrent(CONCURRENT_RESOURCES, std::convert::identity)
                .await;
        }
    }

    /// A subscription at the remote has been idle since it was created, and would expire at once.
    async fn mark_active(&self, partitions: Vec<&String>) -> Result<(), Error> {
        let Some(client) = self.remote.pulsar() else { return Ok(()) };
        let mark = async |it: &String| {
            SubscriptionSync::new(client, it, self.source.name()).mark_active().await
        };
        let marks = Vec::from_iter(partitions.into_iter().map(mark));
        Ok(stream::iter(marks).buffered(CONCURRENT_RESOURCES).try_collect().await?)
    }

    /// Why a namespace's policy would reach a topic that has its own at the source.
    fn lacks_override(&self, namespace: &Resource, finding: &PolicyFinding) -> Option<String> {
        let Resource::Namespace(_) = namespace else { return None };
        let is_missing = |it: &PolicyFinding| {
            [&finding.setting, "policies"].contains(&&*it.setting)
                && it.remote.is_none()
                && [PolicyOutcome::Held, PolicyOutcome::Failed, PolicyOutcome::Kept]
                    .contains(&it.outcome)
        };
        let mut all = self.log.by_resource().into_iter();
        let ((topic, _), _) = all.find(|((_, there), findings)| {
            matches!(there, Resource::Topic(name) if covers(namespace, name))
                && findings.iter().any(is_missing)
        })?;
        Some(format!("{} lacks its own value at the remote", topic.name()))
    }

    /// A topic that the resource applies to, and whose migration or restore goes on.
    async fn unfinished(
        &self,
        resource: &Resource,
        selected: &BTreeSet<String>,
    ) -> Result<Option<String>, Error> {
        let source = match self.source {
            PolicySource::Running(source) => source,
            PolicySource::Lost { standbys, .. } => {
                return Ok(standbys.iter().find(|it| covers(resource, it)).cloned());
            }
        };
        let namespace = [Pattern::new(&format!("persistent://{}/*", resource.namespace()?))?];
        let topics = match (resource, self.source.pulsar()) {
            (Resource::Topic(root), Some(_)) => source.partitions_of(root.clone()).await,
            _ => source.topics(&namespace, &|_| false).await?,
        };
        for topic in topics.into_iter().filter(|it| covers(resource, it)) {
            let is_unfinished = match self.source.pulsar() {
                _ if selected.contains(&self.remote.topic_name(&topic)) => false,
                Some(_) => self.replication(&topic).await?.is_some(),
                None => !self.is_replicated(&topic).await?,
            };
            if is_unfinished {
                return Ok(Some(topic));
            }
        }
        Ok(None)
    }

    /// Why a policy of the remote's resource would drop a backlog there, or block its producers.
    async fn endangered(
        &self,
        (here, resource): &Pair,
        finding: &PolicyFinding,
        selected: &BTreeSet<String>,
    ) -> Result<Option<String>, Error> {
        let (Some(client), Some(value)) = (self.remote.pulsar(), &finding.source) else {
            return Ok(None);
        };
        if !Policies::limits_backlog(&finding.setting) {
            return Ok(None);
        }
        let policies = &Policies::of_remote(client);
        let partitions = partitions(client, resource).await?;
        let endangered = async |partition: String| {
            let original = self.remote.names.revert(&partition);
            let setting = (&*finding.setting, value);
            let mut exposure =
                if selected.contains(&partition) { Exposure::Aged } else { Exposure::Foreign };
            let reading = self.backlogs.get(&partition).cloned().unwrap_or_default();
            let backlogs = reading.policies(Policies::of_remote(client));
            let mut harm = backlogs.endangered(&partition, setting, (&exposure, true)).await?;
            // The source may treat the originals no better.
            if harm.is_some() && exposure != Exposure::Foreign {
                if let Some(source) = self.source.pulsar().filter(|_| covers(here, &original)) {
                    let clients = Subscriptions::of(source, &original).clients().await?;
                    exposure = Exposure::Live(clients.unwrap_or_default().subscriptions);
                }
                let pair = (Resource::Partition(original), Resource::Partition(partition.clone()));
                let (record, _) = self.read_pair(&pair, self.since).await?;
                let has_history = record.settings.contains_key(HISTORY);
                harm = backlogs.endangered(&partition, setting, (&exposure, has_history)).await?;
            }
            let Some(harm) = harm else { return Ok(None) };
            let topic = Resource::Topic(root(&partition).into());
            let is_overridden =
                topic != *resource && self.overrides(policies, &topic, &finding.setting).await?;
            Ok::<_, Error>((!is_overridden).then_some(harm))
        };
        let checks = Vec::from_iter(partitions.into_iter().map(endangered));
        let found: Vec<_> =
            stream::iter(checks).buffered(CONCURRENT_RESOURCES).try_collect().await?;
        Ok(found.into_iter().flatten().next())
    }

    /// Whether a topic of the remote has its own value, or is about to get one.
    async fn overrides(
        &self,
        remote: &Policies,
        topic: &Resource,
        setting: &str,
    ) -> Result<bool, Error> {
        let pair = (Resource::Topic(self.remote.names.revert(topic.name())), topic.clone());
        let is_coming = self.log.of(&pair).iter().any(|it| it.setting == setting && is_waiting(it));
        Ok(is_coming
            || remote
                .read(topic, (false, None), self.since)
                .await?
                .is_some_and(|it| it.0.contains_key(setting)))
    }
}

fn root(topic: &str) -> &str {
    partition_of(topic).map_or(topic, |it| it.0)
}

fn covers(resource: &Resource, topic: &str) -> bool {
    match resource {
        Resource::Namespace(name) => {
            Resource::Topic(topic.into()).namespace().is_ok_and(|it| it == *name)
        }
        _ => root(topic) == resource.name(),
    }
}
