//! Compares a standby with its source, for `status`. It changes nothing, and trusts no result of the replication's sync.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::{StreamExt, stream};
use georepl_replicator::pulsar::__private::{
    Comparison, Lockout, PartitionSync, Purpose, Standby as RemoteCopy, Unshared, lockouts,
    visible_partitions,
};
use georepl_replicator::pulsar::failover::{Compaction, Subscriptions};
use georepl_replicator::pulsar::policies::{Policies, Resource};
use georepl_replicator::pulsar::source::{AnchorState, Begin, CursorError};
use georepl_replicator::pulsar::{PulsarRemote, PulsarSource};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

use super::Admin;
use super::namespaces::remote_namespaces;
use crate::error::{Error, ErrorKind};
use crate::finding::{Finding, Readiness, Remedy, Standby, Verdict, root};
use crate::manager::Remote;
use crate::manager::assess::paused;
use crate::manager::pulsar::restrict;
use crate::pattern::Pattern;
use crate::source::RunOptions;
use crate::source::pulsar::readiness::{Evidence, Lag, Pursuit, Survey, judge, judge_deleted};
use crate::source::pulsar::{Anchor, ORIGIN, SwitchAdvice};

/// Most of them wait for their next sync.
const CONCURRENT_PARTITIONS: usize = 256;
const CONCURRENT_TABLES: usize = 4;
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// A sync between the reads of both clusters looks like a difference, so each is read again after this time.
const CONFIRMATION_DELAY: Duration = Duration::from_millis(500);

struct Check<'a> {
    source: &'a PulsarSource,
    client: &'a PulsarRemote,
    remote: &'a Remote,
    lag_max: Duration,
    /// A process replicates some of the partitions, so it may be about to start the others.
    is_running: bool,
    tables: Semaphore,
}

/// One partition, from its first comparison to its answer.
struct Partition<'a> {
    check: &'a Check<'a>,
    topic: &'a str,
    remote_topic: &'a str,
    subscriptions: Subscriptions,
    /// `None` before the first comparison.
    sync: Option<PartitionSync>,
    pursuit: Pursuit,
    /// The partition had no anchor at some poll, or could not be compared before its first copy.
    is_new: bool,
    /// Until then a new partition's replication may start.
    deadline: Instant,
}

/// A partition as the comparison finds it.
struct Listed {
    /// At the source and at the remote.
    names: [String; 2],
    /// The options of the process that replicates it.
    running: Option<RunOptions>,
}

/// Waits up to `lag_max` for the standby to reach the state that these partitions have at the start. A topic that only the
/// standby has is reported if the admin's patterns match it, and it `is_planned`.
pub async fn standby(
    admin: &Admin,
    remote: &Remote,
    topics: &[String],
    is_planned: &(dyn Fn(&str) -> bool + Sync),
    lag_max: Duration,
) -> Result<Standby, Error> {
    let (source, client) =
        (admin.source().pulsar(), remote.pulsar().filter(|client| client.has_admin()));
    let (Some(source), Some(client)) = (source, client) else {
        return Err(Error::invalid(
            "a standby and its source must be Pulsar clusters, each with admin=URL in its address",
        ));
    };
    admin.manager.check_remote_name(remote.name())?;
    let tables = Semaphore::new(CONCURRENT_TABLES);
    let mut check = Check { source, client, remote, lag_max, is_running: false, tables };
    let listed = match topics.is_empty() {
        true => Vec::new(),
        false => admin.for_topics(topics, |topic| check.list(topic)).await?,
    };
    check.is_running = listed.iter().any(|partition| partition.running.is_some());
    let lockouts = &Box::pin(check.lockouts(&listed)).await;
    let answers = Vec::from_iter(listed.iter().map(|Listed { names: [topic, there], .. }| {
        Box::pin(check.partition(topic, there, lockouts))
    }));
    let mut verdicts: Vec<_> =
        stream::iter(answers).buffered(CONCURRENT_PARTITIONS).collect().await;
    // The partitions' answers have the cause of an outage, or say that the remote is no standby.
    if verdicts.iter().any(|verdict| verdict.readiness == Readiness::Ready) {
        let deleted = check.deleted_topics(&listed, &admin.patterns, is_planned);
        verdicts.extend(Box::pin(deleted).await?);
    }
    Ok(Standby::of(remote.name(), verdicts))
}

impl Check<'_> {
    /// A replication's own mapping outranks the given one.
    async fn list(&self, topic: String) -> Listed {
        // The comparison reports a source that fails.
        let anchor = self.anchor(&topic).await.ok().flatten();
        let options = anchor.as_ref().map(|anchor| RunOptions::of(&anchor.progress));
        let stored = options.as_ref().and_then(|options| options.topic.clone());
        let there = stored.unwrap_or_else(|| self.remote.topic_name(&topic));
        let is_running = anchor.is_some_and(|anchor| anchor.owner.is_some());
        Listed { names: [topic, there], running: options.filter(|_| is_running) }
    }

    /// Waits up to the lag for a replication that copies the grants.
    async fn lockouts(&self, listed: &[Listed]) -> Result<Vec<Lockout>, Error> {
        let names = Vec::from_iter(listed.iter().map(|partition| partition.names.clone()));
        let mut running = listed.iter().filter_map(|partition| partition.running.as_ref());
        let are_copied = running.any(|options| options.carry.permissions);
        let deadline = Instant::now() + self.lag_max;
        loop {
            let found = Box::pin(lockouts(self.source, self.client, &names, |_| false)).await?;
            let is_pending = are_copied && found.iter().any(|lockout| lockout.is_certain);
            if !is_pending || Instant::now() >= deadline {
                return Ok(found);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// The partitions that the source no longer has, and whose backlogs a failover would bring back.
    async fn deleted_topics(
        &self,
        listed: &[Listed],
        patterns: &[Pattern],
        is_planned: &(dyn Fn(&str) -> bool + Sync),
    ) -> Result<Vec<Verdict>, Error> {
        let Self { source, client, remote, lag_max, .. } = *self;
        if patterns.is_empty() {
            return Ok(Vec::new());
        }
        let is_selected = |topic: &str| {
            is_planned(topic) && patterns.iter().any(|pattern| pattern.matches(topic))
        };
        let known = BTreeSet::from_iter(listed.iter().map(|partition| partition.names[1].clone()));
        let mut verdicts = Vec::new();
        for namespace in remote_namespaces(source, client, remote, patterns, &known).await? {
            // A role that may not list a namespace cannot compare its grants either, which is reported.
            let partitions = visible_partitions(&Policies::of_remote(client), &namespace).await?;
            for there in partitions.into_iter().filter(|there| !known.contains(there)) {
                let topic = remote.names.revert(&there);
                if remote.topic_name(&topic) != there
                    || !is_selected(&topic)
                    || source.partitions(root(&topic)).await?.is_some()
                {
                    continue;
                }
                let copy = Box::pin(RemoteCopy::read(client, &there, source.name())).await?;
                let Some(copy) = copy.filter(|copy| copy.knows_sender() && !copy.is_switched())
                else {
                    continue;
                };
                let options = RunOptions { topic: Some(there), ..RunOptions::default() };
                let advice = SwitchAdvice::new((&topic, remote.name()), &options);
                verdicts.extend(judge_deleted(&advice, &copy.backlogs(), lag_max));
            }
        }
        Ok(verdicts)
    }

    async fn anchor(&self, topic: &str) -> Result<Option<AnchorState>, Error> {
        Ok(self.source.inspect(topic).await?.anchors.remove(self.remote.name()))
    }

    async fn partition(
        &self,
        topic: &str,
        remote_topic: &str,
        lockouts: &Result<Vec<Lockout>, Error>,
    ) -> Verdict {
        let subscriptions = Subscriptions::beside(self.source, topic, self.remote.name());
        let pursuit = Pursuit::new(Instant::now());
        let mut partition = Partition {
            check: self,
            topic,
            remote_topic,
            subscriptions,
            sync: None,
            pursuit,
            is_new: false,
            deadline: Instant::now() + self.lag_max,
        };
        let mut has_doubted = false;
        loop {
            let (verdict, is_pending) = Box::pin(partition.poll(lockouts)).await;
            if is_pending {
                has_doubted = false;
                sleep(POLL_INTERVAL).await;
            } else if verdict.readiness.is_healthy() || std::mem::replace(&mut has_doubted, true) {
                return verdict;
            } else {
                sleep(CONFIRMATION_DELAY).await;
            }
        }
    }
}

impl Partition<'_> {
    /// Also returns whether only time is missing for an answer.
    async fn poll(&mut self, lockouts: &Result<Vec<Lockout>, Error>) -> (Verdict, bool) {
        let Check { source, remote, lag_max, .. } = *self.check;
        let (state, comparison) = match self.check.anchor(self.topic).await {
            Ok(state) => {
                let comparison = Box::pin(self.compare(state.as_ref())).await;
                (state, comparison)
            }
            Err(error) => (None, Err(error)),
        };
        let lag = self.pursuit.lag(Instant::now(), lag_max);
        let survey = match (&comparison, &state) {
            (Ok(comparison), Some(state)) if lag == Lag::Within => {
                Some(Box::pin(self.survey(comparison, state, lockouts)).await)
            }
            _ => None,
        };
        let stored =
            state.as_ref().map(|state| RunOptions::of(&state.progress)).unwrap_or_default();
        let options = RunOptions { topic: Some(self.remote_topic.into()), ..stored };
        let replication = match (&state, &comparison) {
            (None, Err(error)) if error.kind() == ErrorKind::Unreachable => None,
            (None, _)
                if let Err(CursorError::Refused(cause)) =
                    Box::pin(source.admit(self.topic, remote.name(), &Begin::Earliest)).await =>
            {
                Some(Finding::new("not-running", format!("no replication can start: {cause}")))
            }
            _ => self.stoppage(state.as_ref(), &options, comparison.as_ref().ok()),
        };
        let evidence = Evidence {
            source: source.name(),
            replication,
            comparison: comparison.as_ref(),
            lag,
            lag_max,
            survey: survey.as_ref(),
        };
        let verdict = judge(&SwitchAdvice::new((self.topic, remote.name()), &options), &evidence);
        self.is_new |= match (&state, &comparison) {
            (_, Err(error)) if error.kind() == ErrorKind::Unreachable => false,
            (Some(state), _) => comparison.is_err() && !Anchor::stored(state).has_sent(),
            (None, _) => true,
        };
        let is_starting = self.is_new && self.check.is_running && Instant::now() < self.deadline;
        let is_catching_up =
            verdict.readiness == Readiness::Unknown && lag == Lag::Unproven && comparison.is_ok();
        let is_pending = is_catching_up || (is_starting && !verdict.readiness.is_healthy());
        (verdict, is_pending)
    }

    async fn compare(&mut self, state: Option<&AnchorState>) -> Result<Comparison, Error> {
        let Check { source, client, remote, .. } = *self.check;
        let anchor = state.map_or_else(|| Anchor::planned(ORIGIN), Anchor::stored);
        let sync = self.sync.get_or_insert_with(|| {
            let sync = Purpose::READINESS.sync(client, self.remote_topic, source.name());
            let mut sync = PartitionSync(sync.two_way(source, self.topic, remote.name()));
            sync.start_from(anchor.notes.copies.clone());
            *sync.first_sync() = anchor.first_sync();
            sync
        });
        let (read, mut positions) = (Instant::now(), self.subscriptions.positions().await?);
        let stored = RunOptions::of(&anchor.progress).carry.subscriptions;
        let all = vec!["*".to_owned()];
        let globs =
            [&remote.carry.subscriptions, &stored].into_iter().find(|globs| !globs.is_empty());
        restrict(&mut positions, globs.unwrap_or(&all), &anchor);
        // Only their positions count, as the places where a search for the remote's own messages starts.
        let mut results = BTreeMap::clone(&anchor.notes.subscriptions);
        sync.renew();
        sync.advance(&positions, &mut results).await;
        let comparison = sync.compare(&positions, &results, &mut self.pursuit.mark).await?;
        self.pursuit.on_comparison(&comparison, read);
        Ok(comparison)
    }

    async fn survey(
        &self,
        comparison: &Comparison,
        anchor: &AnchorState,
        lockouts: &Result<Vec<Lockout>, Error>,
    ) -> Result<Survey, Error> {
        let (Check { source, client, tables, .. }, mut survey) = (self.check, Survey::default());
        let namespace = Resource::Topic(self.topic.into()).namespace()?;
        survey.lockouts = lockouts.clone()?;
        survey.lockouts.retain(|lockout| lockout.namespace == namespace);
        if comparison.has_table {
            let _turn = tables.acquire().await;
            let unshared =
                Unshared { sender: source.name(), source: Some(anchor.place), remote: None };
            let topics = Compaction::new(source, self.topic, client, self.remote_topic);
            survey.table = unshared.compare(&topics, None).await?;
        }
        Ok(survey)
    }

    /// Why no replication keeps the standby current.
    fn stoppage(
        &self,
        state: Option<&AnchorState>,
        options: &RunOptions,
        comparison: Option<&Comparison>,
    ) -> Option<Finding> {
        let replicate = |detail| {
            let sync = options.carry.subscriptions.is_empty().then_some("--subscriptions");
            let mut options = options.arguments(self.topic);
            options.extend(sync.into_iter().chain(["--follow"]).map(String::from));
            Some(
                Finding::new("not-running", detail).remedy(Remedy::Replicate { to: None, options }),
            )
        };
        let Some(anchor) = state.filter(|state| state.owner.is_some()).map(Anchor::stored) else {
            return replicate(
                "no replication is running; start the daemon, or read its log if it runs",
            );
        };
        let notes = &anchor.notes;
        let has_problem = notes.stall().is_some()
            || notes.policy_problem.is_some()
            || notes.schema_problem.is_some();
        let has_subscriptions =
            comparison.is_some_and(|comparison| !comparison.subscriptions.is_empty());
        if notes.paused_for().is_some() {
            Some(paused())
        } else if has_problem || anchor.gap.is_some() || anchor.progress.loss.is_some() {
            Some(Finding::new("stalled", "the replication has a problem").remedy(Remedy::Why))
        } else if has_subscriptions && options.carry.subscriptions.is_empty() {
            replicate("the running replication syncs no subscriptions; restart it with them")
        } else {
            None
        }
    }
}
