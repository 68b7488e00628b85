//! The retry and dead-letter topics that Pulsar's clients name after a subscription.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::BoxFuture;
use georepl_replicator::pulsar::__private::Records;
use georepl_replicator::pulsar::PulsarSource;
use georepl_replicator::pulsar::failover::Subscriptions;
use georepl_replicator::pulsar::policies::{Policies, Resource};
use wildmatch::WildMatch;

use crate::error::{Error, ErrorKind};
use crate::finding::root;
use crate::manager::Retries;
use crate::manager::names::NameMap;
use crate::manager::remote::Remote;

const SUFFIXES: [&str; 2] = ["-RETRY", "-DLQ"];

/// `TOPIC-SUBSCRIPTION` of a retry or dead-letter topic. Older clients leave the topic's own name out.
pub(super) fn stem(topic: &str) -> Option<&str> {
    SUFFIXES.iter().find_map(|suffix| topic.strip_suffix(suffix))
}

/// Whether the name can be that of a retry or dead-letter topic for a subscription of `parent`.
pub(super) fn may_belong_to(topic: &str, parent: &str) -> bool {
    stem(topic).and_then(|stem| stem.strip_prefix(parent)).is_some_and(|rest| rest.starts_with('-'))
}

/// A warning for each retry or dead-letter topic of a selected subscription that the application would not
/// find at the remote. No globs select every subscription. With the `remote`, it skips a topic that has
/// moved in an earlier stage.
pub fn split_applications<'a>(
    source: &'a PulsarSource,
    names: &'a NameMap,
    remote: Option<&'a Remote>,
    subscriptions: &'a [String],
    selected: &'a [String],
) -> BoxFuture<'a, Vec<String>> {
    let mut by_namespace = BTreeMap::<String, Vec<&str>>::new();
    for partition in selected {
        let namespace = Resource::Partition(partition.clone()).namespace().unwrap_or_default();
        by_namespace.entry(namespace).or_default().push(partition);
    }
    Box::pin(async move {
        let mut warnings = Vec::new();
        for (namespace, partitions) in &by_namespace {
            let search = Search { source, names, remote, subscriptions, namespace, partitions };
            match Retries::run(|| search.run()).await {
                Ok(found) => warnings.extend(found),
                Err(error) => warnings.push(format!(
                    "cannot look for retry and dead-letter topics in {namespace}: {error}"
                )),
            }
        }
        warnings
    })
}

/// Of one namespace.
struct Search<'a> {
    source: &'a PulsarSource,
    names: &'a NameMap,
    remote: Option<&'a Remote>,
    subscriptions: &'a [String],
    namespace: &'a str,
    /// The selected ones.
    partitions: &'a [&'a str],
}

impl Search<'_> {
    async fn run(&self) -> Result<Vec<String>, Error> {
        let listed = Policies::of_source(self.source).partitions(self.namespace).await?;
        let candidates =
            BTreeMap::from_iter(listed.iter().map(|partition| (root(partition), partition)));
        let selected = BTreeSet::from_iter(self.partitions.iter().map(|partition| root(partition)));
        let is_renamed = |topic: &&str| local_name(&self.names.apply(topic)) != local_name(topic);
        let has_renamed = selected.iter().any(is_renamed);
        let (mut known, mut warnings) = (BTreeMap::new(), Vec::new());
        for (topic, partition) in candidates {
            let is_selected = selected.contains(topic);
            let Some(stem) = stem(topic).filter(|_| !is_selected || has_renamed) else { continue };
            let Some((parent, subscription)) = self.find_parent(stem, &mut known).await? else {
                continue;
            };
            let subject = format!(
                "{topic}, a retry or dead-letter topic of the subscription {subscription} of {parent},"
            );
            if !is_selected {
                if !self.has_moved(partition).await? {
                    warnings.push(format!(
                        "{subject} is not selected, and its messages stay behind; select it too"
                    ));
                }
            } else if let Some(rest) = topic.strip_prefix(parent)
                && let expected = self.names.apply(parent) + rest
                && expected != self.names.apply(topic)
            {
                warnings.push(format!(
                    "{subject} keeps its name, but a client looks for {expected}; map it too"
                ));
            }
        }
        Ok(warnings)
    }

    /// The selected topic and subscription after which a client would choose this name. `known` has the
    /// subscriptions that were read so far.
    async fn find_parent<'a>(
        &'a self,
        stem: &str,
        known: &mut BTreeMap<&'a str, Vec<String>>,
    ) -> Result<Option<(&'a str, String)>, Error> {
        let mut seen = BTreeSet::new();
        for &partition in self.partitions {
            let (parent, is_first) = (root(partition), seen.insert(root(partition)));
            let after = |name: &str| stem.strip_prefix(name)?.strip_prefix('-');
            let of_topic =
                [after(parent), Some(local_name(stem))].map(|name| name.filter(|_| is_first));
            let names = Vec::from_iter(of_topic.into_iter().chain([after(partition)]).flatten());
            if !names.is_empty() && !known.contains_key(partition) {
                known.insert(partition, self.subscriptions_of(partition).await?);
            }
            if let Some(name) =
                names.into_iter().find(|name| known[partition].iter().any(|other| other == name))
            {
                return Ok(Some((parent, name.into())));
            }
        }
        Ok(None)
    }

    async fn subscriptions_of(&self, partition: &str) -> Result<Vec<String>, Error> {
        let clients =
            match Subscriptions::of(self.source, partition).clients().await.map_err(Error::from) {
                Err(error) if error.kind() == ErrorKind::NotFound => None,
                clients => clients?,
            };
        let is_selected = |name: &String| {
            self.subscriptions.is_empty()
                || self.subscriptions.iter().any(|glob| WildMatch::new(glob).matches(name))
        };
        Ok(clients.unwrap_or_default().subscriptions.into_iter().filter(is_selected).collect())
    }

    async fn has_moved(&self, partition: &str) -> Result<bool, Error> {
        let Some((remote, client)) =
            self.remote.and_then(|remote| Some((remote, remote.pulsar()?)))
        else {
            return Ok(false);
        };
        let records = Records::new(
            self.source,
            partition,
            client,
            &self.names.apply(partition),
            remote.name(),
        );
        Ok(records.is_switched().await?)
    }
}

fn local_name(topic: &str) -> &str {
    topic.rsplit('/').next().unwrap_or(topic)
}
