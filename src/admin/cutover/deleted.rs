//! Finds the copies of topics that the source may have deleted since they were replicated.
//!
//! A copy does not name its topic, so another `--map` may have put it there. It is therefore a warning.

use std::collections::BTreeSet;

use georepl_replicator::pulsar::policies::Policies;

use super::partition::Run;
use crate::error::Error;

/// `names` are the selected partitions that the source has.
pub(super) async fn warnings(run: &Run<'_>, names: &BTreeSet<String>) -> Vec<String> {
    let copies = BTreeSet::from_iter(names.iter().map(|it| run.remote.topic_name(it)));
    let (mut found, source) = (Vec::new(), run.source.name());
    let unknown = |what: &str, error: &Error| {
        format!("cannot look for copies of deleted topics in {what} at the remote: {error}")
    };
    for tenant in BTreeSet::from_iter(copies.iter().filter_map(|it| it.split('/').nth(2))) {
        let listed = selected(run, tenant).await.inspect_err(|it| found.push(unknown(tenant, it)));
        for there in listed.into_iter().flatten().filter(|it| !copies.contains(it)) {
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

/// The partitions of a tenant of the remote whose names at the source would match the patterns.
async fn selected(run: &Run<'_>, tenant: &str) -> Result<Vec<String>, Error> {
    let (patterns, names, remote) =
        (&run.admin.patterns, &run.remote.names, Policies::of_remote(run.client));
    let mut found = Vec::new();
    for namespace in remote.namespaces(tenant).await? {
        let any_topic = names.revert(&format!("persistent://{namespace}/topic"));
        if patterns.is_empty() || patterns.iter().any(|it| it.widened().matches(&any_topic)) {
            found.extend(remote.partitions(&namespace).await?);
        }
    }
    let matches = |topic: &str| patterns.is_empty() || patterns.iter().any(|it| it.matches(topic));
    found.retain(|it| !it.contains("/__") && matches(&names.revert(it)));
    Ok(found)
}
