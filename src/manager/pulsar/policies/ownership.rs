//! Decides which topics and namespaces of a Pulsar remote belong to the plan.
//!
//! Another team may use the same namespace there. The source's TTL would delete that team's backlog, and
//! the source's grants would give its messages new readers. A name proves nothing, because `shop/*` also
//! matches the other team's topic. Nothing here is cached, because such a topic can appear at any time.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt, TryStreamExt, future, stream};
use georepl_replicator::pulsar::__private::{NAMED_MAX, Origins, Trace, topics_in};
use georepl_replicator::pulsar::PulsarRemote;
use georepl_replicator::pulsar::policies::{Origin, Policies, Resource};

use super::source::PolicySource;
use super::switched::partitions;
use super::{Pair, any_topic};
use crate::error::{Cause, Error, ErrorKind};
use crate::finding::root;
use crate::manager::pulsar::retry_topics;
use crate::manager::remote::Remote;
use crate::pattern::Pattern;

const CONCURRENT_TOPICS: usize = 8;

/// One plan at its remote.
pub(crate) struct Ownership<'a> {
    pub(super) source: PolicySource<'a>,
    /// The cluster that the policies come from. For a restore, that is not the source.
    pub(super) cluster: &'a str,
    pub(super) remote: &'a Remote,
    pub(super) client: &'a PulsarRemote,
    /// Other namespaces show that the replication marks its topics.
    pub(crate) expects_marks: bool,
}

/// The topics of one namespace at the remote.
#[derive(Default)]
pub(crate) struct Occupants {
    /// Those that do not belong to the plan, sorted.
    pub(crate) others: Vec<String>,
    /// No replication of an earlier release can have left one of the `others` unmarked.
    pub(crate) is_certain: bool,
    /// The plan has synced the namespace's policies.
    pub(crate) is_known: bool,
    /// At least one topic belongs to the plan.
    pub(crate) has_own: bool,
}

/// One namespace's topics are judged with this.
struct Survey<'a> {
    /// The namespace's name at the source.
    original: &'a str,
    /// The source's topics that can have a copy there, each with its partitions.
    at_source: BTreeMap<String, Vec<String>>,
    /// Each topic of the plan has a mark, so the entries need not be read.
    is_marked: bool,
    /// The plan has had the namespace to itself, so it has checked the selected topics.
    is_known: bool,
}

impl<'a> Ownership<'a> {
    /// For a failover, which has only the remote.
    pub(crate) fn without_source(
        name: &'a str,
        remote: &'a Remote,
        client: &'a PulsarRemote,
    ) -> Self {
        Self {
            source: PolicySource::Lost { name, standbys: &[] },
            cluster: name,
            remote,
            client,
            expects_marks: false,
        }
    }

    /// Asks the remote who uses a namespace, until it has found `limit` other topics.
    pub(crate) async fn occupants(&self, pair: &Pair, limit: usize) -> Result<Occupants, Error> {
        let (here, there) = pair;
        let policies = Policies::of_remote(self.client);
        let topics = topics_in(&policies, there.name()).await?;
        let origins = Origins::read(&policies, there).await?;
        let is_known = origins.knows(Origin::new(self.cluster, here, there));
        let mut survey = Survey {
            original: here.name(),
            at_source: self
                .at_source(topics.keys().map(|topic| self.remote.names.revert(topic)))
                .await?,
            is_marked: !is_known || origins.originals(self.cluster).contains(&here.name()),
            is_known,
        };
        if !(is_known || self.expects_marks) && self.source.running().is_none() {
            // An earlier release may have replicated the topics without their policies.
            let marks = Vec::from_iter(topics.keys().map(|topic| self.mark(topic, &survey)));
            let marks = stream::iter(marks).buffer_unordered(CONCURRENT_TOPICS);
            survey.is_marked = marks.try_any(|mark| future::ready(mark == Some(true))).await?;
        }

        // An application creates its retry topics at the remote, so they follow their parents.
        let (children, parents): (Vec<_>, Vec<_>) =
            topics.iter().partition(|(topic, _)| retry_topics::stem(topic).is_some());
        let judge = async |(topic, partitions): (&'_ String, &'_ BTreeSet<String>)| {
            Ok::<_, Error>((topic.clone(), Box::pin(self.has(topic, partitions, &survey)).await?))
        };
        let judged = Vec::from_iter(parents.into_iter().chain(children).map(judge));
        let mut judged = stream::iter(judged).buffered(CONCURRENT_TOPICS);
        let (mut own, mut others) = (Vec::<String>::new(), Vec::new());
        while others.len() < limit
            && let Some((topic, is_own)) = judged.try_next().await?
        {
            let is_child = || own.iter().any(|parent| retry_topics::may_belong_to(&topic, parent));
            if is_own || is_child() { own.push(topic) } else { others.push(topic) }
        }
        others.sort();
        Ok(Occupants { others, is_certain: survey.is_marked, is_known, has_own: !own.is_empty() })
    }

    /// The topics that keep the plan from changing a namespace.
    pub(super) async fn other_topics(&self, pair: &Pair) -> Result<Vec<String>, Error> {
        match pair.1 {
            Resource::Namespace(_) if !self.is_allowed(&pair.1) => {
                Ok(self.occupants(pair, NAMED_MAX).await?.others)
            }
            _ => Ok(Vec::new()),
        }
    }

    /// The namespaces that keep the plan from changing the admin roles of this namespace's tenant.
    pub(super) async fn other_namespaces(&self, own: &Resource) -> Result<Vec<String>, Error> {
        let tenant = own.name().split('/').next().unwrap_or_default();
        let mut others = Vec::new();
        for name in Policies::of_remote(self.client).namespaces(tenant).await? {
            if name != own.name() && others.len() < NAMED_MAX && !self.has_namespace(&name).await? {
                others.push(name);
            }
        }
        others.sort();
        Ok(others)
    }

    /// Fails if the remote has another team's topic of a selected topic's name. It would get the copies and
    /// the grants.
    pub(super) async fn refuse_namesake(&self, namespace: &Pair, topic: &str) -> Result<(), Error> {
        let ((here, there), copy) = (namespace, self.remote.topic_name(topic));
        let origins = Origins::read(&Policies::of_remote(self.client), there).await?;
        if self.is_allowed(there) || origins.knows(Origin::new(self.cluster, here, there)) {
            return Ok(());
        }
        let partitions = partitions(self.client, &Resource::Topic(copy.clone())).await?;
        if !self.is_namesake(topic, &partitions.into_iter().collect()).await? {
            return Ok(());
        }
        Err(Error::other(format!(
            "the remote's {copy} has messages or clients of its own, and may be another team's; give {topic} another \
             name with --map, or merge the two topics with --shared-namespace {} (in a configuration: \
             shared_namespaces)",
            there.name()
        )).with_cause(Cause::RemoteNamesake))
    }

    /// Whether the remote's topic is in use, and neither cluster shows any link to the selected `original`.
    async fn is_namesake(
        &self,
        original: &str,
        partitions: &BTreeSet<String>,
    ) -> Result<bool, Error> {
        // A restore into the backed-up cluster finds the originals themselves.
        if partitions.is_empty() || self.cluster == self.remote.name() {
            return Ok(false);
        }
        let copy = Resource::Topic(self.remote.topic_name(original));
        if Origins::read(&Policies::of_remote(self.client), &copy)
            .await?
            .counterpart(self.cluster)
            .is_some()
        {
            return Ok(false);
        }
        let mut is_used = false;
        for partition in partitions {
            let (trace, here) =
                (Trace::at_remote(self.client, partition), self.remote.names.revert(partition));
            match trace.has_copies(self.cluster, true).await? {
                Some(true) => return Ok(false),
                None if !self.has_own_clients(&trace, &here).await? => continue,
                _ => is_used = true,
            }
            if trace.moved_from(self.cluster).await?.is_some_and(|moved| !moved.is_failover)
                || trace.has_anchor(self.cluster).await?
                || self.has_come_from_remote(&here).await?
            {
                return Ok(false);
            }
        }
        Ok(is_used)
    }

    /// Whether an empty partition has a producer, or a consumer whose subscription the `original` lacks.
    async fn has_own_clients(&self, copy: &Trace, original: &str) -> Result<bool, Error> {
        let clients = copy.clients().await?.unwrap_or_default();
        let Some(source) = self
            .source
            .pulsar()
            .filter(|_| clients.producers.is_empty() && !clients.consumers.is_empty())
        else {
            return Ok(!clients.producers.is_empty());
        };
        let known =
            Trace::at_source(source, original).clients().await?.unwrap_or_default().subscriptions;
        Ok(clients.consumers.iter().any(|(subscription, _)| !known.contains(subscription)))
    }

    async fn has_come_from_remote(&self, partition: &str) -> Result<bool, Error> {
        let Some((running, source)) = self.source.running().zip(self.source.pulsar()) else {
            return Ok(false);
        };
        let remote = self.remote.name();
        Ok(running.original((partition, remote)).await?.is_some()
            || Trace::at_source(source, partition).has_copies(remote, true).await? == Some(true))
    }

    /// Whether the operator has let the plan change a namespace that has other topics.
    pub(super) fn is_allowed(&self, namespace: &Resource) -> bool {
        self.remote.carry.shared_namespaces.contains(namespace.name())
    }

    async fn has_namespace(&self, name: &str) -> Result<bool, Error> {
        let member = self.remote.names.revert(&any_topic(name));
        let here = Resource::Namespace(Resource::Topic(member.clone()).namespace()?);
        let pair = (here, Resource::Namespace(name.into()));
        let Occupants { others, is_known, has_own, .. } = self.occupants(&pair, 1).await?;
        if !others.is_empty() || is_known || has_own {
            return Ok(others.is_empty());
        }
        // The plan may be about to fill an empty namespace.
        let is_planned = |topic: &str| {
            self.remote.selected.contains(topic)
                && Resource::Topic(self.remote.topic_name(topic)).namespace().as_deref() == Ok(name)
        };
        let at_source = self.at_source([member.clone()].into_iter()).await?;
        if at_source.values().flatten().any(|partition| is_planned(partition)) {
            return Ok(true);
        }
        let Some(source) = self.source.pulsar().filter(|_| is_planned(&member)) else {
            return Ok(false);
        };
        let tenant = pair.0.name().split('/').next().unwrap_or_default();
        let namespaces = Policies::of_source(source).namespaces(tenant).await?;
        Ok(namespaces.iter().any(|namespace| namespace == pair.0.name()))
    }

    /// Whether a topic of the remote belongs to the plan. It does if the plan selects its original, or
    /// if either cluster has a record that links the two.
    async fn has(
        &self,
        topic: &str,
        partitions: &BTreeSet<String>,
        survey: &Survey<'_>,
    ) -> Result<bool, Error> {
        let original = self.remote.names.revert(topic);
        let originals =
            survey.at_source.get(&original).filter(|_| self.remote.topic_name(&original) == topic);
        if originals.into_iter().flatten().any(|partition| self.remote.selected.contains(partition))
        {
            return Ok(survey.is_known || !self.is_namesake(&original, partitions).await?);
        }
        if !topic.starts_with("persistent://") {
            return Ok(false);
        }
        if let Some(is_own) = self.mark(topic, survey).await? {
            return Ok(is_own);
        }
        // A failover of an earlier release has left its record on every topic that its pattern matched.
        if let Some(partition) = partitions.first()
            && let Some(moved) =
                Trace::at_remote(self.client, partition).moved_from(self.cluster).await?
            && !moved.is_failover
        {
            return Ok(self.is_original(root(&moved.topic), topic, survey));
        }
        if let Some(partition) = originals.and_then(|partitions| partitions.first())
            && self.is_linked_at_source(partition).await?
        {
            return Ok(true);
        }
        // Before a move back, the source may have deleted its copy.
        if let Some(partition) = partitions.first()
            && self.remote.selected.contains(&original)
            && Trace::at_remote(self.client, partition).has_anchor(self.cluster).await?
        {
            return Ok(true);
        }
        if survey.is_marked {
            return Ok(false);
        }
        for partition in partitions {
            let (trace, is_failover) =
                (Trace::at_remote(self.client, partition), self.source.running().is_none());
            if trace.has_copies(self.cluster, is_failover).await? == Some(false) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// `None` unless a replication from the cluster, or a GO to it, has marked the topic. That may be another plan's.
    async fn mark(&self, topic: &str, survey: &Survey<'_>) -> Result<Option<bool>, Error> {
        if !topic.starts_with("persistent://") {
            return Ok(None);
        }
        let origins =
            Origins::read(&Policies::of_remote(self.client), &Resource::Topic(topic.into()))
                .await?;
        Ok(origins
            .counterpart(self.cluster)
            .map(|original| self.is_original(original, topic, survey)))
    }

    /// An earlier stage may have renamed the topic within its namespace.
    fn is_original(&self, original: &str, topic: &str, survey: &Survey<'_>) -> bool {
        self.remote.topic_name(original) == topic
            || Resource::Topic(original.into()).namespace().as_deref() == Ok(survey.original)
    }

    /// Whether an unselected partition is replicated to the remote, or has come from there.
    async fn is_linked_at_source(&self, partition: &str) -> Result<bool, Error> {
        let Some(source) = self.source.running() else { return Ok(false) };
        let (remote, there) = (self.remote.name(), self.remote.topic_name(partition));
        let stored = match source.run_options((partition, remote)).await {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
            stored => stored?,
        };
        Ok(match stored {
            Some(options) => options.topic.is_none_or(|name| name == there),
            None => source
                .original((partition, remote))
                .await?
                .is_some_and(|original| original.topic == there),
        })
    }

    /// The source's topics in the namespaces of these, each with its partitions.
    async fn at_source(
        &self,
        topics: impl Iterator<Item = String>,
    ) -> Result<BTreeMap<String, Vec<String>>, Error> {
        let mut found = BTreeMap::<String, Vec<String>>::new();
        let Some(source) = self.source.running() else { return Ok(found) };
        let namespaces =
            BTreeSet::from_iter(topics.filter_map(|topic| Resource::Topic(topic).namespace().ok()));
        for namespace in namespaces {
            let pattern = [Pattern::unchecked(&format!("persistent://{namespace}/*"))];
            let listed = match source.topics(&pattern, &|_| true).await {
                Err(error) if error.kind() == ErrorKind::Unreachable => return Err(error),
                // The plan has no topic in a namespace that its role may not list.
                listed => listed.unwrap_or_default(),
            };
            for partition in listed.into_iter().filter(|partition| pattern[0].matches(partition)) {
                found.entry(root(&partition).into()).or_default().push(partition);
            }
        }
        Ok(found)
    }
}
