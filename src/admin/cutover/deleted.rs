//! Finds the copies of topics that the source has deleted since they were replicated.

use std::collections::BTreeSet;

use georepl_replicator::pulsar::policies::{Policies, Resource};

use super::partition::Run;
use super::report::{Blocker, BlockerReason};
use crate::error::Error;
use crate::source::pulsar::namespaces;

/// `names` are the selected partitions that the source has.
pub(super) async fn blockers(
    run: &Run<'_>,
    names: &BTreeSet<String>,
) -> Result<Vec<Blocker>, Error> {
    let (patterns, remote) = (&run.admin.patterns, run.remote);
    let at_source = namespaces(run.source, patterns).await?;
    let any_topics = at_source.iter().map(|it| format!("persistent://{it}/topic"));
    let namespace = |it: String| Resource::Topic(remote.topic_name(&it)).namespace();
    let mapped: BTreeSet<_> =
        any_topics.chain(names.clone()).map(namespace).collect::<Result<_, _>>()?;
    let mut found = Vec::new();
    for namespace in mapped {
        for there in Policies::of_remote(run.client).partitions(&namespace).await? {
            let topic = remote.names.revert(&there);
            let is_selected = patterns.is_empty() || patterns.iter().any(|it| it.matches(&topic));
            if is_selected
                && !names.contains(&topic)
                && !topic.contains("/__")
                && run.client.has_waiting_copies(&there, run.source.name()).await?
            {
                let detail =
                    "the source has deleted it, and its copies are still a backlog at the remote";
                let mut blocker = Blocker::new(BlockerReason::WouldRepeat, Some(&topic), detail);
                blocker.remedy =
                    "clear that backlog if it was consumed at the source, or else accept this"
                        .into();
                found.push(blocker);
            }
        }
    }
    Ok(found)
}
