//! Replicates the rest of one partition, or waits for the process that does.

use std::collections::BTreeMap;
use std::time::Duration;

use georepl_replicator::pulsar::__private::{Reading, Readings};
use georepl_replicator::pulsar::Grade;
use georepl_replicator::pulsar::source::AnchorState;
use tokio::time::{Instant, sleep, timeout};
use wildmatch::WildMatch;

use super::super::facts::{Facts, RemoteTopic};
use super::super::mode::Scope;
use super::super::report::CutoverOptions;
use super::run::{Run, Started};
use crate::error::{Cause, Error, ErrorKind};
use crate::finding::{Finding, root};
use crate::manager::assess::{Reason, paused, variant_of};
use crate::manager::pulsar::Pair;
use crate::manager::{Options, Replication};
use crate::source::pulsar::{Anchor, Obstacle};
use crate::source::{Carry, RunOptions};

/// A replication that has made no progress for so long does not get to the end.
const STALL_TIME: Duration = Duration::from_secs(30);
const STALLED: &str = "the replication has stalled";
const POLL_INTERVAL: Duration = Duration::from_millis(250);

impl Run<'_> {
    /// Replicates the surveyed entries, or waits for the process that does. Returns the anchor,
    /// and why that has failed.
    pub(super) async fn catch_up(
        &self,
        facts: &Facts,
        mut anchor: Option<AnchorState>,
        readings: &mut Readings,
    ) -> Result<(Option<AnchorState>, Option<Finding>), Error> {
        let topic = &facts.topic;
        let mut moved = (None, Instant::now());
        let flags = self.flags_of(topic);
        let has_flags = anchor.as_ref().is_some_and(|anchor| has_stored(anchor, &flags));
        // A replication would only open a producer, which a released policy may refuse.
        let is_finished = anchor.as_ref().is_some_and(|it| {
            let stored = Anchor::stored(it);
            it.owner.is_none()
                && it.is_recorded
                && stored.is_settled()
                && !stored.notes.will_compact
        }) && facts.remote_survey().topic != RemoteTopic::Missing
            && has_flags;
        // A replication that starts in the last pass would read the whole backlog for its sync.
        let keeps_up = facts.is_live()
            && self.request.scope == Scope::All
            && facts.remote_survey().topic != RemoteTopic::TerminatedLikeSource;
        if is_finished && keeps_up && !self.has_started(topic) {
            self.start(facts, anchor.as_ref(), Options::new())?;
        }
        while let Some(it) = anchor
            .as_ref()
            .filter(|it| it.owner.is_some() || is_finished || self.has_started(topic))
        {
            let stored = Anchor::stored(it);
            if facts.survey().state.is_replicated(it.place, it.backlog)
                && !stored.notes.will_compact
            {
                // An idle replication does not notice that the remote has deleted an inactive topic.
                if facts.remote_survey().topic == RemoteTopic::Missing {
                    let count = self.partition_count(topic).await?;
                    match self.client.revive(&facts.remote_topic, count).await {
                        // One that has just started may still be creating the namespace.
                        Err(error) if it.owner.is_some() => {
                            return Err(Error::new(ErrorKind::Unreachable, error));
                        }
                        revived => revived?,
                    }
                }
                let copied = self.client.copy_schemas(&self.remote.topic_name(topic)).await;
                return match copied {
                    Ok(()) => Ok((anchor, None)),
                    Err(error) if error.is_transient() => Err(error.into()),
                    Err(error) => Ok((
                        anchor,
                        Some(
                            Finding::new("failed", error)
                                .context("cannot copy the topic's schemas"),
                        ),
                    )),
                };
            }
            if moved.0 != Some(it.place) {
                moved = (Some(it.place), Instant::now());
            }
            if stored.obstacle(&facts.remote_topic).is_some() || moved.1.elapsed() > STALL_TIME {
                return Ok((anchor, stall(facts, &stored)));
            }
            sleep(POLL_INTERVAL).await;
            anchor = self.later_anchor(topic, readings).await?;
        }
        let replication = self.start(facts, anchor.as_ref(), Options::new().until_drained())?;
        let end = drain(&replication, self.options).await;
        self.replications.lock().remove(topic);
        let anchor = self.later_anchor(topic, readings).await?;
        match end {
            End::Finished { failure } => {
                if keeps_up && failure.is_none() {
                    self.start(facts, anchor.as_ref(), Options::new())?;
                }
                Ok((anchor, failure))
            }
            End::Displaced if anchor.as_ref().is_some_and(|it| it.owner.is_some()) => {
                Box::pin(self.catch_up(facts, anchor, readings)).await
            }
            End::Displaced => {
                Err(Error::new(ErrorKind::Unreachable, "another process has used the anchor"))
            }
        }
    }

    /// Why the first replication of a partition would fail.
    pub(super) async fn rehearse_start(
        &self,
        facts: &Facts,
        reading: &Reading,
    ) -> Result<Option<Finding>, Error> {
        let (topic, there) = (&*facts.topic, &*facts.remote_topic);
        let count = self.partition_count(topic).await?;
        if self.client.partitions(root(there)).await?.is_some_and(|it| (it == 0) != (count == 0)) {
            let detail = "it is partitioned in only one cluster; choose another name with --map";
            return Ok(Some(Finding::new("failed", detail)));
        }
        if facts.remote_survey().topic != RemoteTopic::Missing {
            let pair = Pair {
                source: self.source,
                client: self.client,
                link: (topic, self.remote.name()),
                there,
            };
            return match Box::pin(pair.rehearse(&reading.inspect(self.source, topic).await?)).await
            {
                Err(error) if error.kind() == ErrorKind::Unreachable => Err(error),
                rehearsed => Ok(rehearsed.err().map(|error| error.finding())),
            };
        }
        // The policies bring a missing namespace, and need the same permission.
        if facts.carries_policies {
            return Ok(None);
        }
        let creation = self.client.check_creation(there, count, &BTreeMap::new()).await;
        Ok((creation.grade == Grade::Failed).then(|| Finding::new("failed", creation.detail)))
    }

    /// For a rehearsal. Waits until a running replication shows that it works.
    pub(super) async fn await_progress(
        &self,
        facts: &Facts,
        mut anchor: Option<AnchorState>,
        readings: &mut Readings,
    ) -> Result<(Option<AnchorState>, Option<Finding>), Error> {
        let (first, start) = (anchor.as_ref().map(|it| it.place), Instant::now());
        while let Some(it) = &anchor {
            let stored = Anchor::stored(it);
            if stored.obstacle(&facts.remote_topic).is_some() || it.owner.is_none() {
                return Ok((anchor, stall(facts, &stored)));
            }
            if Some(it.place) != first
                || facts.survey().state.is_replicated(it.place, it.backlog)
                || facts.survey().clients.transactions > 0
            {
                break;
            }
            if start.elapsed() > STALL_TIME {
                let cause = stall(facts, &stored).unwrap_or_else(|| {
                    Finding::new("failed", "the running replication makes no progress")
                });
                return Ok((anchor, Some(cause)));
            }
            sleep(POLL_INTERVAL).await;
            anchor = self.later_anchor(&facts.topic, readings).await?;
        }
        Ok((anchor, None))
    }

    /// Whether a healthy replication outlasts the cut-over.
    pub(super) fn is_running(&self, facts: &Facts, anchor: &AnchorState) -> bool {
        let stored = Anchor::stored(anchor);
        anchor.owner.is_some()
            && !self.has_started(&facts.topic)
            && stored.obstacle(&facts.remote_topic).is_none()
            && stored.notes.stall().is_none()
    }

    pub(super) async fn stop_replications(&self) {
        let started = std::mem::take(&mut *self.replications.lock());
        for replication in Vec::from_iter(started.into_values().map(|it| it.0.clone())) {
            replication.finished().await;
        }
    }

    /// The remote has to be read after the anchor, or the latest copies would look lost.
    async fn later_anchor(
        &self,
        topic: &str,
        readings: &mut Readings,
    ) -> Result<Option<AnchorState>, Error> {
        *readings = Readings::default();
        self.anchor(topic, &readings.source).await
    }

    fn has_started(&self, topic: &str) -> bool {
        self.replications.lock().get(topic).is_some_and(|it| !it.0.has_finished())
    }

    fn start(
        &self,
        facts: &Facts,
        anchor: Option<&AnchorState>,
        options: Options,
    ) -> Result<Replication, Error> {
        let flags = self.flags_of(&facts.topic);
        // The retention comes before any message. Without one, the policies are a later step.
        let prepares =
            anchor.is_none_or(|anchor| !has_stored(anchor, &flags) || anchor.backlog > 0);
        // One that follows replaces the stored options, which the next cut-over needs.
        let follows = !options.until_drained;
        let remote = &self
            .remote
            .clone()
            .subscriptions(self.selection_to_store(facts))
            .policies(flags.policies && (prepares || follows))
            .permissions(flags.permissions)
            .shared_namespaces(flags.shared_namespaces);
        let forwards =
            self.options.forward || anchor.is_some_and(|it| RunOptions::of(&it.progress).forwards);
        let options = if forwards { options.forward() } else { options };
        let replication = self.admin.manager.start(&facts.topic, remote, options)?;
        self.replications.lock().insert(facts.topic.clone(), Started(replication.clone()));
        Ok(replication)
    }

    /// A replication stores its subscription globs, so it must not get a mistyped one.
    fn selection_to_store(&self, facts: &Facts) -> Vec<String> {
        let mut globs = self.remote.carry.subscriptions.clone();
        globs.retain(|glob| {
            let pattern = WildMatch::new(glob);
            glob == "*" || facts.survey().state.subscriptions().any(|name| pattern.matches(name))
        });
        if globs != self.remote.carry.subscriptions
            && facts.earlier_selection.done().is_some_and(|it| !it.is_empty())
        {
            globs.clear();
        }
        globs
    }
}

/// Whether an earlier run had the same options for the policies.
fn has_stored(anchor: &AnchorState, carry: &Carry) -> bool {
    let stored = RunOptions::of(&anchor.progress).carry;
    Carry { subscriptions: carry.subscriptions.clone(), ..stored } == *carry
}

fn stall(facts: &Facts, anchor: &Anchor) -> Option<Finding> {
    let cause = match anchor.obstacle(&facts.remote_topic) {
        Some(Obstacle::Paused) => paused(),
        _ => anchor
            .notes
            .stall()
            .map(|it| Finding::new("failed", &it.why).variant(variant_of(&it)))?,
    };
    Some(cause.context(STALLED))
}

enum End {
    Finished {
        failure: Option<Finding>,
    },
    /// Another process has connected to the anchor.
    Displaced,
}

/// Waits for a replication's end. It stops one that has stalled.
async fn drain(replication: &Replication, options: &CutoverOptions) -> End {
    let (mut moved, mut reported) = ((None, Instant::now()), 0);
    loop {
        let drained = timeout(POLL_INTERVAL, replication.drained()).await;
        let progress = replication.progress();
        let new =
            progress.published.saturating_sub(std::mem::replace(&mut reported, progress.published));
        options.progress.send_modify(|it| it.copied += new);
        if let Ok(drained) = drained {
            let last = replication.finished().await;
            let failure = last.failed.and(last.finding).map(|it| *it);
            return match replication.failure_cause() {
                Some(Cause::Standby) => End::Displaced,
                _ => End::Finished {
                    failure: failure.or_else(|| drained.err().map(|it| it.finding())),
                },
            };
        }
        // After an unload, a replication waits for the anchor instead of failing.
        if progress.waiting.as_deref() == Some(Reason::Standby.name()) {
            replication.stop();
            replication.finished().await;
            return End::Displaced;
        }
        // The last sync of a long backlog sends nothing, and is no stall.
        let counts = Some((progress.published, progress.duplicate, progress.filtered));
        if counts != moved.0
            || (progress.backlog == 0 && !progress.backlog_unknown && !progress.retrying)
        {
            moved = (counts, Instant::now());
        } else if moved.1.elapsed() > STALL_TIME {
            replication.stop();
            replication.finished().await;
            let cause = progress
                .finding
                .map_or_else(|| Finding::with_figures("stalled", progress.why), |it| *it);
            return End::Finished { failure: Some(cause.context(STALLED)) };
        }
    }
}
