//! Warns of the topics that a cut-over concerns although it has not selected them.

use std::collections::BTreeSet;

use georepl_replicator::pulsar::policies::{Policies, PolicyFinding, PolicyOutcome};

use super::run::Run;
use crate::admin::namespaces::remote_namespaces;
use crate::error::Error;
use crate::manager::Remote;
use crate::manager::pulsar::split_applications;
use crate::manager::selection::review;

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
    let namespaces = remote_namespaces(run.source, run.client, run.remote, patterns, &copies).await;
    let namespaces = namespaces.map_err(|error| found.push(unknown("the namespaces", &error)));
    for namespace in namespaces.into_iter().flatten() {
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
