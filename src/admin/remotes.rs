//! Lists, pauses, resumes and removes the remotes of topics.

use std::collections::BTreeMap;

use futures::future::BoxFuture;

use serde::{Deserialize, Serialize};

use super::Admin;
use super::why::{Assessed, Unopened};
use crate::error::{Error, ErrorKind};
use crate::finding::counted;
use crate::manager::Cause;
use crate::region::{Action, Request};

use crate::source::{Depth, Mode, never_replicated};

/// The remotes that a region's topics are replicated to.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Remotes {
    /// The remotes, sorted by name.
    pub remotes: Vec<RemoteSummary>,
    /// Topics that do not open in this process, with the cause. Their remotes are unknown.
    pub unopened: BTreeMap<String, String>,
    /// The number of topics that other daemons own and report.
    pub owned_elsewhere: usize,
}

/// One remote, summed over the topics.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct RemoteSummary {
    /// The remote's name.
    pub remote: String,
    /// Topics that have a cursor or a recorded failure for it.
    pub topics: usize,
    /// Those of them that are being replicated, including idle ones.
    pub replicating: usize,
    /// Those of them that are paused.
    pub paused: usize,
    /// Those of them that need an operator.
    pub stuck: usize,
    /// Entries that are not replicated. Retention cannot delete them.
    pub backlog: u64,
}

/// The effect of pausing, resuming, removing or resending to a remote.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct RemoteChange {
    /// The remote's name.
    pub remote: String,
    /// False for a dry run.
    pub done: bool,
    /// Topics that were changed, or that a dry run would change.
    pub changed: Vec<String>,
    /// Topics that were in the requested state already.
    pub unchanged: Vec<String>,
    /// Topics that could not be changed or inspected, with the cause.
    pub failed: BTreeMap<String, String>,
    /// The remote's backlog before the change.
    pub backlog: u64,
    /// Its quarantined entries before the change.
    pub quarantined: usize,
    /// An estimate of the entries that the remote has lost, and that a removal or a resend gives up.
    #[serde(skip_serializing_if = "is_zero")]
    pub lost: u64,
    /// The topics in which a resend leaves a hole at the remote, each with the entries that the source has deleted.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub holes: BTreeMap<String, String>,
    /// After a resend has found a loss: the topics outside its selection that also need an operator, with the cause.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub unselected: BTreeMap<String, String>,
}

/// One topic's part of the counts in a [`RemoteChange`].
#[derive(Default)]
pub(super) struct Share {
    backlog: u64,
    quarantined: usize,
    lost: u64,
}

const fn is_zero(count: &u64) -> bool {
    *count == 0
}

impl Admin {
    /// The remotes of all topics.
    ///
    /// # Errors
    /// The topics cannot be listed.
    pub async fn remotes(&self) -> Result<Remotes, Error> {
        self.remotes_boxed().await
    }

    fn remotes_boxed(&self) -> BoxFuture<'_, Result<Remotes, Error>> {
        Box::pin(async move {
            let (mut remotes, mut unopened, mut owned_elsewhere) =
                (BTreeMap::new(), BTreeMap::new(), 0);
            let assess = async |topic: String| {
                let assessed = self.assess(&topic, Depth::Replications, false).await;
                (topic, assessed)
            };
            for (topic, assessed) in self.for_topics(&[], assess).await? {
                let replications = match assessed {
                    Ok(Assessed { is_owned_elsewhere: true, .. })
                    | Err(Unopened { is_owned_elsewhere: true, .. })
                        if self.manager.has_rules() =>
                    {
                        owned_elsewhere += 1;
                        continue;
                    }
                    Ok(assessed) => assessed.replications,
                    Err(Unopened { error, .. }) => {
                        unopened.insert(topic, error.to_string());
                        continue;
                    }
                };
                for (remote, stored, found) in replications {
                    let new = RemoteSummary { remote: remote.clone(), ..RemoteSummary::default() };
                    let summary = remotes.entry(remote).or_insert(new);
                    summary.topics += 1;
                    summary.replicating += usize::from(found.is_replicating);
                    summary.paused += usize::from(stored.paused_for.is_some());
                    summary.stuck += usize::from(found.needs_operator);
                    summary.backlog += found.backlog.unwrap_or(0);
                }
            }
            Ok(Remotes { remotes: remotes.into_values().collect(), unopened, owned_elsewhere })
        })
    }

    /// Pauses a replication until [`resume`](Self::resume), also across restarts. The topic keeps
    /// the backlog. It returns when nothing more is sent, and says whether the replication was not
    /// paused before. If the future is dropped, call it again.
    ///
    /// # Errors
    /// [`ErrorKind::NotFound`] if the topic was never replicated to the remote.
    pub async fn pause(&self, topic: &str, remote: &str) -> Result<bool, Error> {
        self.set_paused(topic, remote, true).await
    }

    /// Ends a pause, and says whether there was one. It starts no replication.
    ///
    /// # Errors
    /// As for [`pause`](Self::pause).
    pub async fn resume(&self, topic: &str, remote: &str) -> Result<bool, Error> {
        self.set_paused(topic, remote, false).await
    }

    /// Pauses these topics, or all that the remote has now if none is given.
    ///
    /// # Errors
    /// [`ErrorKind::NotFound`] if none of them was replicated to the remote.
    pub async fn pause_remote(
        &self,
        remote: &str,
        topics: &[String],
    ) -> Result<RemoteChange, Error> {
        let (plan, _) = self.plan_change(remote, topics).await?;
        self.carry_out(plan, async |topic| self.pause(&topic, remote).await).await
    }

    /// Resumes these topics, or all if none is given.
    ///
    /// # Errors
    /// As for [`pause_remote`](Self::pause_remote).
    pub async fn resume_remote(
        &self,
        remote: &str,
        topics: &[String],
    ) -> Result<RemoteChange, Error> {
        let (plan, _) = self.plan_change(remote, topics).await?;
        self.carry_out(plan, async |topic| self.resume(&topic, remote).await).await
    }

    /// Deletes a remote's cursor from these topics, or from all if none is given. Retention can then
    /// delete the entries that the cursor held back. Nothing is deleted at the remote.
    ///
    /// # Errors
    /// [`ErrorKind::Unconfirmed`], [`ErrorKind::Busy`] while one of the topics is replicated to the
    /// remote, or [`ErrorKind::NotFound`]. Nothing is changed in these cases.
    pub async fn remove_remote(
        &self,
        remote: &str,
        topics: &[String],
        mode: Mode,
    ) -> Result<RemoteChange, Error> {
        self.remove_remote_boxed(remote, topics, mode).await
    }

    /// As [`remove_remote`](Self::remove_remote), if that gives no message up.
    pub(crate) async fn remove_drained(
        &self,
        remote: &str,
        topics: &[String],
        mode: Mode,
    ) -> Result<RemoteChange, Error> {
        let (plan, _) = self.plan_change(remote, topics).await?;
        if let Some((topic, cause)) = plan.failed.first_key_value() {
            return Err(Error::other(format!(
                "nothing was removed, because {topic} cannot be checked: {cause}"
            )));
        }
        let find = |topic: String| {
            Box::pin(async move { self.source().find_undelivered(&topic, remote).await })
        };
        let mut undelivered = self.find_lost(remote, &plan.changed, mode).await?;
        for (topic, found) in plan.changed.iter().zip(self.for_topics(&plan.changed, find).await?) {
            undelivered.extend(found?.map(|cause| (topic.clone(), cause)));
        }
        if let Some((topic, cause)) = undelivered.first_key_value() {
            let count = counted(undelivered.len(), "topic");
            return Err(Error::new(
                ErrorKind::Busy,
                format!(
                    "nothing was removed, because {count} would lose messages; {topic}: {cause}"
                ),
            ));
        }
        let mode = if mode.applies() { Mode::Force } else { mode };
        let removed = self.remove_remote(remote, topics, mode).await?;
        // The backlog that was checked has nothing for this remote.
        Ok(RemoteChange { backlog: removed.backlog.saturating_sub(plan.backlog), ..removed })
    }

    fn remove_remote_boxed<'a>(
        &'a self,
        remote: &'a str,
        topics: &'a [String],
        mode: Mode,
    ) -> BoxFuture<'a, Result<RemoteChange, Error>> {
        Box::pin(async move {
            let (mut plan, mut shares) = self.plan_change(remote, topics).await?;
            self.leave_to_owners(&mut plan, &mut shares).await?;
            let slots = plan.changed.iter().map(|topic| self.manager.slots().lock(topic, remote));
            let _slots: Vec<_> = slots.collect::<Result<_, _>>()?;
            for topic in &plan.changed {
                // The removal reports a topic that fails.
                let record =
                    self.source().inspect(topic, Depth::Replications).await.unwrap_or_default();
                let lost = record.replications.get(remote).map_or(0, |it| it.lost_entries);
                shares.entry(topic.clone()).or_default().lost = lost;
                plan.lost += lost;
            }
            let lost = (plan.lost > 0).then(|| format!("; {remote} has lost {} more", plan.lost));
            mode.guard(format!(
                "{} would lose the position for {remote}, with {} in the backlog and {} \
                 in quarantine{}",
                counted(plan.changed.len(), "topic"),
                counted(plan.backlog, "entry"),
                plan.quarantined,
                lost.unwrap_or_default()
            ))?;
            if !mode.applies() {
                return Ok(plan);
            }
            let region = self.source().region();
            if let Some(region) = region {
                // A named topic that is not changed keeps its hold.
                let is_whole = topics.is_empty() && self.patterns.is_empty();
                let topics = if is_whole { topics } else { &plan.changed };
                region.remove_from_rules(remote, topics).await.map_err(Error::other)?;
            }
            let removed = self.carry_out(plan, |topic| self.remove_cursor(topic, remote)).await;
            if let Some(region) = region {
                region.return_space().await;
            }
            let mut removed = removed?;
            for kept in removed.failed.keys().filter_map(|topic| shares.get(topic)) {
                removed.backlog -= kept.backlog;
                removed.quarantined -= kept.quarantined;
                removed.lost -= kept.lost;
            }
            Ok(removed)
        })
    }

    /// Takes the topics of other processes out of a removal.
    async fn leave_to_owners(
        &self,
        plan: &mut RemoteChange,
        shares: &mut BTreeMap<String, Share>,
    ) -> Result<(), Error> {
        let Some(region) = self.source().region() else { return Ok(()) };
        for topic in std::mem::take(&mut plan.changed) {
            let Some(owner) = region.other_owner(&topic).await else {
                plan.changed.push(topic);
                continue;
            };
            let share = shares.remove(&topic).unwrap_or_default();
            plan.backlog -= share.backlog;
            plan.quarantined -= share.quarantined;
            plan.failed.insert(topic, owner.to_string());
        }
        match plan.failed.values().next() {
            Some(cause) if plan.changed.is_empty() => Err(Error::new(ErrorKind::NotFound, cause)),
            _ => Ok(()),
        }
    }

    async fn set_paused(&self, topic: &str, remote: &str, paused: bool) -> Result<bool, Error> {
        self.manager.await_contact(&[topic.to_owned()]).await;
        let action = if paused { Action::Pause } else { Action::Resume };
        self.at_owner(Request::new(action, topic, remote)).await
    }

    pub(super) async fn set_paused_here(
        &self,
        topic: &str,
        remote: &str,
        paused: bool,
    ) -> Result<bool, Error> {
        let access = self.manager.slots().access(topic, remote).await?;
        let replication = access.replication().cloned();
        let changed =
            self.source().set_paused((topic, remote), paused, replication.is_some()).await?;
        if paused || access.replicator().is_none() {
            self.announce_change(&access);
        }
        drop(access);
        if let Some(replication) = replication {
            replication.reloaded().await;
        }
        if changed {
            let verb = if paused { "paused" } else { "resumed" };
            tracing::warn!(topic, remote, "an operator {verb} the replication");
        }
        Ok(changed)
    }

    async fn remove_cursor(&self, topic: String, remote: &str) -> Result<bool, Error> {
        let mut record = self.source().inspect(&topic, Depth::Replications).await?;
        let stored = match (record.replications.remove(remote), &record.ledger) {
            // Only a rule has named the remote.
            (None, Some(ledger)) => {
                Some(crate::source::region::replication(self.try_region()?, ledger, remote).await)
            }
            (stored, _) => stored,
        };
        self.manager.expect_removal((&topic, remote));
        self.source().remove((&topic, remote)).await?;
        tracing::warn!(topic, remote, "an operator removed the cursor");
        let entries = stored.map_or(0, |it| it.undelivered());
        self.manager.report_dropped((&topic, remote), Cause::Removal, entries).await;
        Ok(true)
    }

    /// Lists the topics that have the remote as `changed`. It also returns each one's counts.
    pub(super) async fn plan_change(
        &self,
        remote: &str,
        topics: &[String],
    ) -> Result<(RemoteChange, BTreeMap<String, Share>), Error> {
        let mut shares = BTreeMap::new();
        let mut plan = RemoteChange { remote: remote.to_owned(), ..RemoteChange::default() };
        let topics = &self.partitions_of(topics).await?;
        let unknown = |topic: &String| never_replicated(topic, remote).to_string();
        plan.failed = topics.iter().map(|topic| (topic.clone(), unknown(topic))).collect();
        let topics: Vec<_> = plan.failed.keys().cloned().collect();
        for status in self.why(&topics).await? {
            match status.remote {
                None => drop(plan.failed.insert(status.topic, status.why)),
                Some(found) if found == remote => {
                    plan.failed.remove(&status.topic);
                    let backlog = status.backlog.unwrap_or(0);
                    let quarantined = status.quarantine.map_or(0, |it| it.entries);
                    plan.backlog += backlog;
                    plan.quarantined += quarantined;
                    shares.insert(status.topic.clone(), Share { backlog, quarantined, lost: 0 });
                    plan.changed.push(status.topic);
                }
                Some(_) => {}
            }
        }
        if plan.changed.is_empty() {
            let none = || format!("no topic is replicated to {remote}; see georepl remote list");
            let message = plan.failed.into_values().next().unwrap_or_else(none);
            return Err(Error::new(ErrorKind::NotFound, message));
        }
        Ok((plan, shares))
    }

    pub(super) async fn carry_out<F: Future<Output = Result<bool, Error>>>(
        &self,
        mut plan: RemoteChange,
        change: impl Fn(String) -> F,
    ) -> Result<RemoteChange, Error> {
        let topics = std::mem::take(&mut plan.changed);
        let results = self.for_topics(&topics, change).await?;
        for (topic, result) in topics.into_iter().zip(results) {
            match result {
                Ok(true) => plan.changed.push(topic),
                Ok(false) => plan.unchanged.push(topic),
                Err(error) => drop(plan.failed.insert(topic, error.to_string())),
            }
        }
        Ok(RemoteChange { done: true, ..plan })
    }
}
