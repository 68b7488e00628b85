//! The cut-over of one topic or partition.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use georepl_cursor::Place;
use georepl_replicator::pulsar::failover::{Failover, Positions, SubscriptionSync, Subscriptions};
use georepl_replicator::pulsar::policies::Policies;
use georepl_replicator::pulsar::source::{AnchorState, CursorError};
use georepl_replicator::pulsar::{Doomed, PulsarRemote, PulsarSource, partition_of};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

use super::comparison;
use super::implied::Flags;
use super::report::{
    Blocker, BlockerReason as Reason, CutoverOptions, PartitionEvidence, SubscriptionEvidence,
};
use crate::admin::Admin;
use crate::error::{Error, ErrorKind};
use crate::manager::{Handover, Options, Remote, Replication, Retries};
use crate::source::RunOptions;
use crate::source::pulsar::{describe_gap, is_settled, paused_for, stall};

/// A replication that has made no progress for so long does not get to the end.
const STALL_TIME: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// What the partitions of one cut-over share.
pub(super) struct Run<'a> {
    pub(super) admin: &'a Admin,
    pub(super) source: &'a Arc<PulsarSource>,
    pub(super) client: &'a Arc<PulsarRemote>,
    pub(super) remote: &'a Remote,
    pub(super) options: &'a CutoverOptions,
    pub(super) comparisons: Semaphore,
    /// By partition.
    pub(super) flags: OnceLock<BTreeMap<String, Flags>>,
}

#[derive(Clone, Default)]
pub(super) struct Partition {
    pub(super) evidence: PartitionEvidence,
    pub(super) blockers: Vec<Blocker>,
    /// The remote gets nothing of it.
    pub(super) is_excluded: bool,
    /// The state that the evidence is for. `None` if it could not be read.
    examined: Option<State>,
}

/// What an application can change at the source.
#[derive(Clone, Default)]
struct State {
    end: Option<Place>,
    /// By subscription. `None` for a partition that no client has used.
    backlogs: Option<BTreeMap<String, u64>>,
}

/// Stops a replication if the cut-over is cancelled.
struct Started(Replication);

impl Drop for Started {
    fn drop(&mut self) {
        self.0.stop();
    }
}

impl State {
    fn of(positions: Option<&Positions>) -> Self {
        let Some(positions) = positions else { return Self::default() };
        let backlogs = positions.mark_deletes.keys().map(|it| (it.clone(), positions.backlog(it)));
        // The end of a compacted history moves with each trim.
        let end = positions.retained_end().filter(|it| it.entries > 0);
        Self { end, backlogs: Some(backlogs.collect()) }
    }

    /// Trimming and a new ledger are no change.
    fn change_since(&self, earlier: &Self) -> Option<&'static str> {
        if self.end > earlier.end {
            return Some("it has got messages during the run");
        }
        (earlier.backlogs.is_some() && self.backlogs != earlier.backlogs)
            .then_some("its subscriptions have changed during the run")
    }
}

impl Partition {
    fn block(&mut self, reason: Reason, subscription: Option<&str>, detail: impl ToString) {
        let blocker = Blocker::new(reason, Some(&self.evidence.topic), detail);
        let blocker = Blocker { subscription: subscription.map(Into::into), ..blocker };
        if !self.blockers.contains(&blocker) {
            self.blockers.push(blocker);
        }
    }

    fn judge(&mut self, backlog: u64, cost: Failover, is_dry: bool) {
        let Failover { subscription, would_lose, would_repeat, would_skip, problem, .. } = cost;
        let name = Some(&*subscription);
        let lost = format!("the remote would not deliver {would_lose} entries of its backlog");
        match problem {
            _ if would_skip > 0 => self.block(Reason::WouldLose, name, format!(
                "{lost}, and has acknowledged {would_skip} of them; reset it there to the earliest \
                 message, and unload the topic"
            )),
            Some(problem) if would_lose > 0 => self.block(Reason::WouldLose, name, problem),
            Some(problem) if is_dry => self.block(Reason::NotCopied, name, problem),
            Some(problem) => self.block(Reason::Unchecked, name, problem),
            None if would_lose > 0 => self.block(Reason::WouldLose, name, lost),
            None => {}
        }
        if would_repeat > 0 {
            let detail = format!(
                "the remote would deliver {would_repeat} entries that it may have acknowledged"
            );
            self.block(Reason::WouldRepeat, name, detail);
        }
        let evidence = SubscriptionEvidence { subscription, backlog, would_lose, would_repeat };
        self.evidence.subscriptions.push(evidence);
    }
}

impl Run<'_> {
    /// The flags of the earlier runs. The examination reports an anchor that cannot be read.
    pub(super) async fn earlier(&self, topic: String) -> Option<Flags> {
        let mut retries = Retries::default();
        loop {
            let anchor = self.anchor(&topic).await;
            if !retries.follow(anchor.as_ref().err()).await {
                return anchor.ok()?.as_ref().map(recorded_flags);
            }
        }
    }

    pub(super) fn flags_of(&self, topic: &str) -> Flags {
        self.flags.get().and_then(|it| it.get(topic)).copied().unwrap_or_default()
    }

    /// Copies the rest, carries the subscriptions and compares both sides.
    pub(super) async fn examine(&self, topic: String) -> Partition {
        let (mut retries, mut first) = (Retries::default(), None);
        loop {
            let mut found = Partition::default();
            (found.evidence.remote_topic, found.evidence.topic) =
                (self.remote.topic_name(&topic), topic.clone());
            let failure = Box::pin(self.try_examine(&topic, &mut found)).await.err();
            // A retry must not hide a change.
            first = first.or_else(|| found.examined.take());
            if retries.follow(failure.as_ref()).await {
                continue;
            }
            if let Some(error) = failure {
                let is_missing = error.kind() == ErrorKind::NotFound;
                found.block(
                    if is_missing { Reason::NoMatch } else { Reason::Unchecked },
                    None,
                    error,
                );
            }
            return Partition { examined: first, ..found };
        }
    }

    /// Checks that the source is still as it was examined, after terminating it if that is wanted.
    pub(super) async fn confirm(&self, mut found: Partition, terminates: bool) -> Partition {
        let topic = found.evidence.topic.clone();
        let Some(examined) = found.examined.clone() else { return found };
        let mut retries = Retries::default();
        let now = loop {
            let now = async {
                if terminates {
                    Policies::of_source(self.source).note_cut_over(&topic).await?;
                    Subscriptions::of(self.source, &topic).terminate().await?;
                    found.evidence.terminated = true;
                }
                Box::pin(survey(&mut Subscriptions::of(self.source, &topic), &mut found)).await
            };
            let now = now.await;
            if !retries.follow(now.as_ref().err()).await {
                break now;
            }
        };
        match now.map(|it| State::of(it.as_ref()).change_since(&examined)) {
            Ok(None) => {}
            // No further message can follow, so a second examination is final.
            Ok(Some(_)) if terminates => {
                let mut again = self.examine(topic).await;
                again.evidence.terminated = true;
                return Box::pin(self.confirm(again, false)).await;
            }
            Ok(Some(change)) => found.block(Reason::SourceMoved, None, change),
            Err(error) => found.block(Reason::Unchecked, None, error),
        }
        found
    }

    async fn try_examine(&self, topic: &str, found: &mut Partition) -> Result<(), Error> {
        let (there, is_dry) = (&self.remote.topic_name(topic), self.options.dry_run);
        match self.source.refuse_scalable(topic).await {
            Err(CursorError::Refused(why)) => {
                found.block(Reason::UnsupportedTopic, None, why);
                found.is_excluded = true;
                return Ok(());
            }
            checked => checked?,
        }
        let mut subscriptions = Subscriptions::of(self.source, topic);
        let state = State::of(survey(&mut subscriptions, found).await?.as_ref());
        // Its backlog has to include each entry of that state.
        let mut anchor = self.anchor(topic).await?;
        found.evidence.last_entry =
            state.end.and_then(Place::entry_before).map(|it| it.to_string());
        let end = found.examined.insert(state).end;
        let earlier = anchor.as_ref().and_then(|it| RunOptions::of(&it.progress).topic);
        if let Some(name) = earlier.filter(|it| it != there) {
            found.is_excluded = true;
            let detail =
                format!("it was replicated to {name}, not to {there}; give cutover the same --map");
            found.block(Reason::NotCopied, None, detail);
            return Ok(());
        }
        if let Some(it) = &anchor {
            self.source.check_sender(&it.notes, &it.progress)?;
            if self.flags_of(topic).or(recorded_flags(it)) != self.flags_of(topic) {
                return Err(Error::other(
                    "the options of its replication were not readable at the start",
                ));
            }
        }
        let is_closed = Policies::of_remote(self.client).is_terminated(there).await?;
        if is_closed == Some(true) {
            match Policies::of_source(self.source).is_terminated(topic).await? {
                Some(true) => {
                    found.evidence.warnings.push("it is terminated in both clusters".into())
                }
                _ => found.block(
                    Reason::Differs,
                    None,
                    "it is terminated at the remote, so no producer can move there",
                ),
            }
        }
        let mut failure = None;
        if !is_dry {
            (anchor, failure) =
                Box::pin(self.catch_up((topic, is_closed.is_some()), anchor, end)).await?;
        }
        let is_copied = anchor
            .as_ref()
            .is_some_and(|it| it.backlog == 0 || (end.is_some() && Some(it.place) >= end));
        if let Some(gap) = anchor.as_ref().and_then(|it| it.gap) {
            found.block(Reason::Gap, None, describe_gap(gap, (topic, self.remote.name())).text);
        }
        match (&anchor, &failure) {
            _ if is_copied => {}
            (_, Some(failure)) => found.block(Reason::NotCopied, None, failure),
            (Some(it), _) => found.block(
                Reason::NotCopied,
                None,
                format!("{} entries are not replicated", it.backlog),
            ),
            (None, _) => found.block(Reason::NotCopied, None, "it was never replicated"),
        }
        found.evidence.replicated = anchor.as_ref().map(|it| it.place.to_string());
        if let Some(anchor) = anchor.as_ref().filter(|_| is_copied) {
            match self.client.require_copies(there, (self.source, topic), &anchor.progress).await {
                Err(error) if !error.is_transient() => found.block(Reason::Differs, None, error),
                checked => checked?,
            }
        }
        let oldest =
            Box::pin(self.hand_over((topic, subscriptions), anchor.as_ref(), found)).await?;
        if is_copied {
            Box::pin(self.compare(topic, oldest, found)).await?;
        }
        // These name the cause of a failed run more precisely. Accepting any other must not hide it.
        let causes = [Reason::Gap, Reason::NotCopied, Reason::WouldLose];
        let is_named = found.blockers.iter().any(|it| causes.contains(&it.reason));
        if let Some(failure) = failure.filter(|_| !is_named) {
            found.block(Reason::NotCopied, None, failure);
        }
        Ok(())
    }

    async fn anchor(&self, topic: &str) -> Result<Option<AnchorState>, Error> {
        Ok(Box::pin(self.source.inspect(topic)).await?.anchors.remove(self.remote.name()))
    }

    /// Replicates the entries before `end`, or waits for the process that does. Returns the anchor,
    /// and why that has failed.
    async fn catch_up(
        &self,
        (topic, is_at_remote): (&str, bool),
        mut anchor: Option<AnchorState>,
        end: Option<Place>,
    ) -> Result<(Option<AnchorState>, Option<String>), Error> {
        let mut moved = (None, Instant::now());
        let flags = self.flags_of(topic);
        let has_flags = anchor.as_ref().is_some_and(|it| recorded_flags(it) == flags);
        // A replication would only open a producer, which a released policy may refuse.
        let is_finished = anchor.as_ref().is_some_and(|it| it.owner.is_none() && is_settled(it))
            && is_at_remote
            && has_flags;
        while let Some(it) = anchor.as_ref().filter(|it| it.owner.is_some() || is_finished) {
            if it.backlog == 0 || (end.is_some() && Some(it.place) >= end) {
                let copied = self.client.copy_schemas(&self.remote.topic_name(topic)).await;
                let failure =
                    copied.err().map(|it| format!("cannot copy the topic's schemas: {it}"));
                return Ok((anchor, failure));
            }
            if moved.0 != Some(it.place) {
                moved = (Some(it.place), Instant::now());
            }
            let is_paused = paused_for(&it.notes).is_some();
            if is_paused || it.gap.is_some_and(|it| it.blocks()) || moved.1.elapsed() > STALL_TIME {
                let paused = is_paused.then(|| "it is paused".to_owned());
                let cause = paused.or_else(|| stall(&it.notes).map(|it| it.why));
                return Ok((
                    anchor,
                    cause.map(|it| format!("the running replication has stalled: {it}")),
                ));
            }
            sleep(POLL_INTERVAL).await;
            anchor = self.anchor(topic).await?;
        }
        // A topic's first run with policies prepares the remote. Later they follow the entries.
        let remote = &self
            .remote
            .clone()
            .policies(flags.policies && !has_flags)
            .permissions(flags.permissions);
        let forwards =
            self.options.forward || anchor.is_some_and(|it| RunOptions::of(&it.progress).forwards);
        let options = if forwards { Options::new().forward() } else { Options::new() };
        let started = Started(self.admin.manager.start(topic, remote, options.until_drained())?);
        let failure = drain(&started.0, self.options).await;
        Ok((self.anchor(topic).await?, failure))
    }

    /// Returns where the oldest backlog starts on both sides.
    async fn hand_over(
        &self,
        (topic, mut subscriptions): (&str, Subscriptions),
        anchor: Option<&AnchorState>,
        found: &mut Partition,
    ) -> Result<Option<(Place, Place)>, Error> {
        // Only a replication creates an unused partition.
        if anchor.is_none() && subscriptions.clients().await?.is_none() {
            return Ok(None);
        }
        let selected = (subscriptions.positions().await?, &*self.remote.subscriptions);
        if selected.0.is_compacted && !self.flags_of(topic).policies {
            let risk = "it is compacted; without --policies, compact it at the remote too, or its keys vanish there";
            found.evidence.warnings.push(risk.into());
        }
        let sync =
            SubscriptionSync::new(self.client, &found.evidence.remote_topic, self.source.name());
        let sync = sync.two_way(self.source, topic, self.remote.name());
        let Handover { costs, warnings, oldest, clients } =
            Handover::run(sync, selected, anchor, self.options.dry_run).await?;
        for (name, consumer) in clients.consumers {
            if costs.iter().any(|it| it.1.subscription == name) {
                found.block(
                    Reason::ConsumerConnected,
                    Some(&name),
                    format!("{consumer} is connected to the remote"),
                );
            }
        }
        costs
            .into_iter()
            .for_each(|(backlog, cost)| found.judge(backlog, cost, self.options.dry_run));
        found.evidence.warnings.extend(warnings);
        Ok(oldest)
    }

    async fn compare(
        &self,
        topic: &str,
        oldest: Option<(Place, Place)>,
        found: &mut Partition,
    ) -> Result<(), Error> {
        let (reader, remote) = (self.remote.names.copies(self.client.clone()), self.remote.name());
        let subscriptions = found.evidence.subscriptions.clone();
        let root = partition_of(topic).map_or(topic, |it| it.0);
        let count = self.source.partitions(root).await?.unwrap_or(0);
        // The replication of a new partition may not have raised it yet.
        if count > 0 && !self.options.dry_run {
            self.client.grow_topic(&self.remote.topic_name(root), count).await?;
        }
        let problems = if self.options.full || oldest.is_some() {
            let _turn = self.comparisons.acquire().await;
            let (ends, starts) =
                ((self.admin, self.remote, self.client), oldest.filter(|_| !self.options.full));
            let on_entry = || self.options.progress.send_modify(|it| it.compared += 1);
            let report = comparison::compare(ends, topic, starts, on_entry).await?;
            if let faults @ 1.. = report.faults() {
                let first =
                    report.findings.first().map(|it| it.describe(self.source.name(), remote));
                found.block(
                    Reason::Differs,
                    None,
                    format!("{faults} entries differ: {}", first.unwrap_or_default()),
                );
            }
            if self.options.full && report.trimmed_at_remote > 0 {
                let detail =
                    format!("the remote no longer has {} entries", report.trimmed_at_remote);
                found.block(Reason::Trimmed, None, detail);
            }
            found.evidence.comparison.insert(report).problems.clone()
        } else {
            reader.differences(topic, count).await?
        };
        // The report of a gap is one of them.
        for problem in problems {
            if found.blockers.iter().all(|it| it.detail != problem) {
                found.block(Reason::Differs, None, problem);
            }
        }
        // A subscription that the remote lacks is reported already.
        let has_all = found
            .blockers
            .iter()
            .all(|it| it.reason != Reason::NotCopied || it.subscription.is_none());
        let names =
            Vec::from_iter(subscriptions.iter().map(|it| &*it.subscription).filter(|_| has_all));
        for doomed in self.client.doomed(&found.evidence.remote_topic, &names).await? {
            match doomed {
                Doomed::Backlog(cause) => found.block(Reason::WouldLose, None, cause),
                Doomed::Risk(risk) | Doomed::Expiry(risk) => {
                    found.evidence.warnings.push(risk.into())
                }
            }
        }
        Ok(())
    }
}

fn recorded_flags(anchor: &AnchorState) -> Flags {
    let RunOptions { policies, permissions, .. } = RunOptions::of(&anchor.progress);
    Flags { policies, permissions }
}

/// Reports the applications at the source, and returns its subscriptions unless it is unused.
async fn survey(
    subscriptions: &mut Subscriptions,
    found: &mut Partition,
) -> Result<Option<Positions>, Error> {
    let Some(clients) = subscriptions.clients().await? else { return Ok(None) };
    for producer in clients.producers {
        found.block(
            Reason::ProducerConnected,
            None,
            format!("{producer} is connected to the source"),
        );
    }
    for (name, consumer) in clients.consumers {
        found.block(
            Reason::ConsumerConnected,
            Some(&name),
            format!("{consumer} is connected to the source"),
        );
    }
    if clients.transactions > 0 {
        found.block(Reason::OpenTransaction, None, "an open transaction has published to it");
    }
    let positions = subscriptions.positions().await?;
    for name in positions.mark_deletes.keys() {
        if positions.backlog(name) > 0 && subscriptions.has_pending_acks(name).await? {
            found.block(
                Reason::OpenTransaction,
                Some(name),
                "an open transaction has acknowledged entries",
            );
        }
    }
    Ok(Some(positions))
}

/// Waits for a replication's end, and returns why it has failed. It stops one that has stalled.
async fn drain(replication: &Replication, options: &CutoverOptions) -> Option<String> {
    let (mut moved, mut reported) = ((None, Instant::now()), 0);
    loop {
        let drained = timeout(POLL_INTERVAL, replication.drained()).await;
        let progress = replication.progress();
        let new =
            progress.published.saturating_sub(std::mem::replace(&mut reported, progress.published));
        options.progress.send_modify(|it| it.copied += new);
        if let Ok(drained) = drained {
            return replication
                .finished()
                .await
                .failed
                .or_else(|| drained.err().map(|it| it.to_string()));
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
            return Some(format!("the replication has stalled: {}", progress.why));
        }
    }
}
