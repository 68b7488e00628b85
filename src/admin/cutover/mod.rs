//! Finishes a migration between Pulsar clusters, and decides whether the applications can move.

mod partition;
mod report;

use std::collections::BTreeSet;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::sync::Semaphore;
use wildmatch::WildMatch;

use self::partition::{Partition, Run};
pub use self::report::{
    Blocker, BlockerReason, Cutover, CutoverOptions, PartitionEvidence, SubscriptionEvidence,
};
use super::Admin;
use crate::error::{Error, ErrorKind};
use crate::manager::Remote;

/// Each comparison has its own window of entries in memory.
const CONCURRENT_COMPARISONS: usize = 4;
const NOT_CARRIED: [&str; 6] = [
    "message IDs",
    "producers' sequence IDs",
    "acknowledgements of a part of a batch",
    "redelivery counts",
    "non-persistent topics, functions and connectors",
    "policies and permissions",
];

impl Admin {
    /// Copies the rest of these topics, or of [all](Self::matching) if none is given, from a Pulsar
    /// source to a Pulsar remote. It carries the remote's [subscriptions](Remote::subscriptions), or
    /// all of them, with their individual acknowledgements, and compares both sides.
    ///
    /// Another process may be replicating the topics. If the future is dropped, call it again.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidInput`] unless both sides are Pulsar clusters with an admin API and
    /// different names. Any other failure is a [`Blocker`].
    pub fn cutover<'a>(
        &'a self,
        remote: &'a Remote,
        topics: &'a [String],
        options: &'a CutoverOptions,
    ) -> BoxFuture<'a, Result<Cutover, Error>> {
        async move {
            let client = remote.pulsar().filter(|it| it.has_admin());
            let (source, client) = self.source().pulsar().zip(client).ok_or_else(|| {
                Error::invalid(
                    "cutover needs two Pulsar clusters, each with admin=URL in its address",
                )
            })?;
            self.manager.check_remote_name(remote.name())?;
            let remote = &match remote.subscriptions.is_empty() {
                true => remote.clone().subscriptions(vec!["*".into()]),
                false => remote.clone(),
            };
            let comparisons = Semaphore::new(CONCURRENT_COMPARISONS);
            let run = Run { admin: self, source, client, remote, options, comparisons };
            let (mut partitions, mut blockers) = (Vec::new(), Vec::new());
            if let Err(error) = self.switch(&run, topics, &mut partitions).await {
                let reason = match error.kind() {
                    ErrorKind::NotFound => BlockerReason::NoMatch,
                    ErrorKind::Busy => BlockerReason::SourceMoved,
                    _ => BlockerReason::Unchecked,
                };
                blockers.push(Blocker::new(reason, None, error));
            }
            blockers.extend(partitions.iter_mut().flat_map(|it| it.blockers.drain(..)));
            // Accepting a reason excuses the topics that have it, and never an empty run.
            for blocker in blockers.iter_mut().filter(|_| !partitions.is_empty()) {
                blocker.accepted = options.accept.contains(&blocker.reason);
            }
            Ok(Cutover {
                go: blockers.iter().all(|it| it.accepted),
                dry_run: options.dry_run,
                from: source.name().to_string(),
                to: remote.name().to_owned(),
                accepted: options.accept.clone(),
                blockers,
                partitions: partitions.into_iter().map(|it| it.evidence).collect(),
                not_carried: NOT_CARRIED.map(String::from).into(),
            })
        }
        .boxed()
    }

    /// Fails with [`ErrorKind::Busy`] if the source has gained a partition meanwhile.
    async fn switch(
        &self,
        run: &Run<'_>,
        topics: &[String],
        partitions: &mut Vec<Partition>,
    ) -> Result<(), Error> {
        let names = self.selected(topics).await?;
        let unreachable = |it| Error::other(format!("remote cluster: {it}"));
        run.client.log_in().await.map_err(unreachable)?;
        let all = Vec::from_iter(names.iter().cloned());
        *partitions = self.for_topics(&all, |topic| run.examine(topic).boxed()).await?;
        let carried = || partitions.iter().flat_map(|it| &it.evidence.subscriptions);
        let is_unmatched = |glob: &&String| {
            let pattern = WildMatch::new(glob);
            *glob != "*" && !carried().any(|it| pattern.matches(&it.subscription))
        };
        if let Some(glob) = run.remote.subscriptions.iter().find(is_unmatched) {
            let detail = format!("--subscription {glob:?} matches no examined subscription");
            partitions[0].blockers.push(Blocker::new(BlockerReason::NoMatch, None, detail));
        }
        let mut blockers = partitions.iter().flat_map(|it| &it.blockers);
        let CutoverOptions { terminate, dry_run, accept, .. } = run.options;
        let terminates = *terminate && !dry_run && blockers.all(|it| accept.contains(&it.reason));
        // A termination cannot be undone, so a new topic has to be noticed before it.
        let terminates = terminates
            && (accept.contains(&BlockerReason::SourceMoved)
                || self.selected(topics).await?.is_subset(&names));
        let confirm = |topic: String| {
            let index = all.binary_search(&topic).expect("it is one of them");
            run.confirm(partitions[index].clone(), terminates).boxed()
        };
        *partitions = self.for_topics(&all, confirm).await?;
        match self.selected(topics).await?.difference(&names).next() {
            Some(new) => {
                Err(Error::new(ErrorKind::Busy, format!("{new} was created during the run")))
            }
            None => Ok(()),
        }
    }

    async fn selected(&self, topics: &[String]) -> Result<BTreeSet<String>, Error> {
        match if topics.is_empty() {
            self.topics().await?
        } else {
            self.partitions_of(topics).await?
        } {
            names if names.is_empty() => {
                Err(Error::new(ErrorKind::NotFound, "the source has no topic"))
            }
            names => Ok(names.into_iter().collect()),
        }
    }
}
