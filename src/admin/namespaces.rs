//! Where a remote may have the copies of topics that the source has deleted.

use std::collections::BTreeSet;

use georepl_replicator::pulsar::__private::visible_namespaces;
use georepl_replicator::pulsar::policies::{Policies, Resource};
use georepl_replicator::pulsar::{PulsarRemote, PulsarSource};

use crate::error::Error;
use crate::manager::Remote;
use crate::pattern::Pattern;
use crate::source::pulsar::namespaces;

/// The remote's namespaces that the patterns may lead to. `copies` are its partitions whose originals exist.
pub(super) async fn remote_namespaces(
    source: &PulsarSource,
    client: &PulsarRemote,
    remote: &Remote,
    patterns: &[Pattern],
    copies: &BTreeSet<String>,
) -> Result<BTreeSet<String>, Error> {
    let any_topic = |namespace| format!("persistent://{namespace}/topic");
    // A role that may not list namespaces has named them in its patterns.
    let at_source = match namespaces(source, patterns).await {
        Err(refusal) if refusal.is_permanent() => BTreeSet::new(),
        listed => listed?,
    };
    let topics =
        at_source.into_iter().map(|name| remote.topic_name(&any_topic(name))).chain(copies.clone());
    let mut found =
        BTreeSet::from_iter(topics.filter_map(|topic| Resource::Topic(topic).namespace().ok()));
    let is_selected = |namespace: &String| {
        let topic = remote.names.revert(&any_topic(namespace.clone()));
        patterns.is_empty() || patterns.iter().any(|pattern| pattern.widened().matches(&topic))
    };
    let tenants = found.iter().filter_map(|name| Some(name.split_once('/')?.0.to_owned()));
    for tenant in BTreeSet::from_iter(tenants) {
        let listed = visible_namespaces(&Policies::of_remote(client), &tenant).await?;
        found.extend(listed.into_iter().filter(is_selected));
    }
    Ok(found)
}
