//! Warns of the topics that a cut-over concerns although it has not selected them.

use std::collections::BTreeSet;

use georepl_replicator::pulsar::policies::{Policies, PolicyFinding, PolicyOutcome, Resource};

use super::run::Run;
use crate::error::Error;
use crate::manager::Remote;
use crate::manager::pulsar::split_applications;
use crate::manager::selection::review;
use crate::source::pulsar::namespaces;

fn is_system(topic: &str) -> bool {
    topic.contains("/__")
}

/// The exceptions and mappings without an effect, and the retry topics that stay behind.
pub(super) async fn of_selection(run: &Run<'_>, names: &BTreeSet<String>) -> Vec<String> {
    let (selected, Remote { names, carry, .. }) =
        (Vec::from_iter(names.iter().cloned()), run.remote);
    // A subscription glob that matches nothing is a blocker.
    let findings = review(run.admin.source(), &run.admin.patterns, names, &[], &selected).await;
    let split =
        split_applications(run.source, names, Some(run.remote), &carry.subscriptions, &selected);
    findings.into_iter().map(|finding| finding.detail).chain(split.await).collect()
}

/// The copies of topics that the source may have deleted. `names` are the partitions that it has.
///
/// A copy does not name its topic, so another `--map` may have put it there.
pub(super) async fn deleted(run: &Run<'_>, names: &BTreeSet<String>) -> Vec<String> {
    let copies = BTreeSet::from_iter(names.iter().map(|it| run.remote.topic_name(it)));
    let (mut found, source, patterns) = (Vec::new(), run.source.name(), &run.admin.patterns);
    let unknown = |what: &str, error: &Error| {
        format!("cannot look for copies of deleted topics in {what} at the remote: {error}")
    };
    let is_candidate = |there: &String| {
        let topic = run.remote.names.revert(there);
        !(copies.contains(there) || is_system(there))
            && (patterns.is_empty() || patterns.iter().any(|it| it.matches(&topic)))
    };
    for namespace in remote_namespaces(run, &copies).await {
        let listed = Policies::of_remote(run.client).partitions(&namespace).await;
        let listed = listed.map_err(|it| found.push(unknown(&namespace, &it.into())));
        for there in listed.into_iter().flatten().filter(is_candidate) {
            match run.client.has_waiting_copies(&there, source).await {
                Ok(false) => {}
                Ok(true) => found.push(format!(
                    "{there} at the remote has a backlog of copies, and no selected topic of \
                     {source} leads there; if its original was consumed and deleted, they are repeated"
                )),
                Err(error) => found.push(unknown(&there, &error.into())),
            }
        }
    }
    found
}

/// Those that the patterns may lead to. A role that may not list namespaces has named them.
async fn remote_namespaces(run: &Run<'_>, copies: &BTreeSet<String>) -> BTreeSet<String> {
    let (patterns, any_topic) = (&run.admin.patterns, |it| format!("persistent://{it}/topic"));
    let at_source = namespaces(run.source, patterns).await.unwrap_or_default().into_iter();
    let topics = at_source.map(|it| run.remote.topic_name(&any_topic(it))).chain(copies.clone());
    let mut found =
        BTreeSet::from_iter(topics.filter_map(|it| Resource::Topic(it).namespace().ok()));
    let is_selected = |namespace: &String| {
        let topic = run.remote.names.revert(&any_topic(namespace.clone()));
        patterns.is_empty() || patterns.iter().any(|it| it.widened().matches(&topic))
    };
    let tenants = found.iter().filter_map(|it| Some(it.split_once('/')?.0.to_owned()));
    for tenant in BTreeSet::from_iter(tenants) {
        let listed = Policies::of_remote(run.client).namespaces(&tenant).await;
        found.extend(listed.into_iter().flatten().filter(is_selected));
    }
    found
}

/// The namespaces whose waiting policies could refuse the copies of a later migration.
pub(super) async fn left_behind(
    run: &Run<'_>,
    names: &BTreeSet<String>,
    policies: &[PolicyFinding],
) -> Result<Vec<String>, Error> {
    let waits =
        |it: &&PolicyFinding| it.outcome == PolicyOutcome::Waiting && !it.resource.contains("://");
    let mut found = Vec::new();
    for namespace in BTreeSet::from_iter(policies.iter().filter(waits).map(|it| &it.resource)) {
        let topics = Policies::of_source(run.source).partitions(namespace).await?;
        let other = topics.iter().find(|it| !(names.contains(*it) || is_system(it)));
        found.extend(other.map(|topic| {
            format!(
                "GO applies the waiting policies of {namespace}, which can refuse or delete later \
                 copies of topics that are not selected, such as {topic}"
            )
        }));
    }
    Ok(found)
}
