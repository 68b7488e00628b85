//! Compares and copies policies outside a replication.

use std::collections::BTreeSet;

use futures::FutureExt;
use futures::future::BoxFuture;
pub use georepl_replicator::pulsar::policies::{PolicyFinding, PolicyOutcome};

use super::Admin;
use crate::error::Error;
use crate::finding::root;
use crate::manager::Remote;
use crate::manager::pulsar::{PolicySync, copy_namespaces};
use crate::pattern::Pattern;

impl Admin {
    /// How the [policies](Remote::policies) of these topics, or of [all](Self::matching) if none is
    /// given, differ between the source and a Pulsar remote. It changes nothing.
    ///
    /// # Errors
    /// The topics cannot be listed. A resource that cannot be read is [`PolicyOutcome::Failed`].
    pub fn compare_policies<'a>(
        &'a self,
        remote: &'a Remote,
        topics: &'a [String],
    ) -> BoxFuture<'a, Result<Vec<PolicyFinding>, Error>> {
        async move {
            let sync = PolicySync::new(self.source(), self.for_selection(remote, topics), false);
            self.examine_policies(&sync, &self.selection(topics).await?, Some(topics)).await?;
            Ok(sync.findings())
        }
        .boxed()
    }

    /// Copies the policies, also those that wait for the last message. Call it after a restore.
    /// [`cutover`](Self::cutover) does this by itself.
    ///
    /// # Errors
    /// As for [`compare_policies`](Self::compare_policies).
    pub fn release_policies<'a>(
        &'a self,
        remote: &'a Remote,
        topics: &'a [String],
    ) -> BoxFuture<'a, Result<Vec<PolicyFinding>, Error>> {
        async move {
            let sync = PolicySync::new(self.source(), self.for_selection(remote, topics), true);
            let partitions = self.selection(topics).await?;
            self.examine_policies(&sync, &partitions, Some(topics)).await?;
            sync.hold(&partitions).await;
            sync.release(&partitions).await;
            Ok(sync.findings())
        }
        .boxed()
    }

    /// Copies the namespaces that the [patterns](Self::matching) select, also those without a topic.
    #[doc(hidden)]
    pub fn copy_namespaces<'a>(&'a self, remote: &'a Remote) -> BoxFuture<'a, Result<(), Error>> {
        copy_namespaces(self.source(), remote, &self.patterns).boxed()
    }

    /// With the `named` topics of the command, it also examines the namespaces that have none.
    pub(super) async fn examine_policies(
        &self,
        sync: &PolicySync<'_>,
        partitions: &[String],
        named: Option<&[String]>,
    ) -> Result<(), Error> {
        self.refuse_logs()?;
        if !partitions.is_empty() {
            self.for_topics(partitions, |topic| async move { sync.examine(&topic).await }.boxed())
                .await?;
        }
        match named {
            Some([]) if self.patterns.is_empty() => {
                sync.examine_namespaces(&[Pattern::new("*")?]).await
            }
            Some(_) => sync.examine_namespaces(&self.patterns).await,
            None => Ok(()),
        }
    }

    /// The remote of an operation on these topics, or on all if none is given.
    pub(super) fn for_selection(&self, remote: &Remote, topics: &[String]) -> Remote {
        let is_all = topics.is_empty() && self.patterns.is_empty();
        let all = is_all.then(|| Pattern::unchecked("*"));
        remote.selecting(self.patterns.iter().cloned().chain(all).collect(), topics)
    }

    /// The partitions of these topics, or of all if none is given.
    pub(super) async fn selection(&self, topics: &[String]) -> Result<Vec<String>, Error> {
        if topics.is_empty() { self.topics().await } else { self.partitions_of(topics).await }
    }
}

/// Makes one finding of all the settings that a shared namespace does not get. It has no values.
pub fn merge_shared<'a>(findings: impl Iterator<Item = &'a PolicyFinding>) -> Vec<PolicyFinding> {
    let mut merged = Vec::<PolicyFinding>::new();
    for finding in findings {
        let is_alike = |other: &&mut PolicyFinding| {
            !other.shared_with.is_empty()
                && (&other.resource, &other.detail) == (&finding.resource, &finding.detail)
        };
        match merged.iter_mut().find(is_alike) {
            Some(first) => {
                first.setting += &format!(", {}", finding.setting);
                (first.source, first.remote) = (None, None);
            }
            None => merged.push(finding.clone()),
        }
    }
    merged
}

/// The selected topics whose names the remote uses for topics of its own.
pub fn find_namesakes<'a>(
    admin: &'a Admin,
    remote: &'a Remote,
    partitions: &'a [String],
) -> BoxFuture<'a, Vec<String>> {
    async move {
        let sync = &PolicySync::new(admin.source(), remote.clone(), false);
        let roots = Vec::from_iter(BTreeSet::from_iter(
            partitions.iter().map(|partition| root(partition).to_owned()),
        ));
        let find =
            |topic: String| async move { sync.find_namesake(&topic).await.map(|_| topic) }.boxed();
        let found =
            if roots.is_empty() { Ok(Vec::new()) } else { admin.for_topics(&roots, find).await };
        found.into_iter().flatten().flatten().collect()
    }
    .boxed()
}
