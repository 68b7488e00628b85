//! The cut-over of one topic or partition.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use georepl_cursor::Place;
use georepl_replicator::pulsar::failover::{Failover, Positions, SubscriptionSync, Subscriptions};
use georepl_replicator::pulsar::policies::{Policies, Resource, TERMINATED};
use georepl_replicator::pulsar::source::{AnchorState, CursorError, Omissions};
use georepl_replicator::pulsar::{Doomed, PulsarRemote, PulsarSource, partition_of};
use tokio::sync::Semaphore;
use tokio::time::Instant;
use wildmatch::WildMatch;

use super::comparison;
use super::implied::Flags;
use super::report::{
    Blocker, BlockerReason as Reason, CutoverOptions, PartitionEvidence, SubscriptionEvidence,
};
use crate::admin::Admin;
use crate::error::{Error, ErrorKind};
use crate::manager::{Handover, Remote, Retries};
use crate::source::RunOptions;
use crate::source::pulsar::describe_gap;

/// What the partitions of one cut-over share.
pub(super) struct Run<'a> {
    pub(super) admin: &'a Admin,
    pub(super) source: &'a Arc<PulsarSource>,
    pub(super) client: &'a Arc<PulsarRemote>,
    pub(super) remote: &'a Remote,
    pub(super) options: &'a CutoverOptions,
    pub(super) comparisons: Semaphore,
    /// The caller has selected subscriptions.
    pub(super) has_selection: bool,
    /// A partition was replicated under another name than this run gives it.
    pub(super) has_other_map: AtomicBool,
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
                "{lost}, and has acknowledged {would_skip} of them. If its consumer has moved and has \
                 processed them, accept this. If they are past the TTL, expire them at the source too. \
                 Otherwise reset it there to the earliest message, and unload the topic"
            )),
            Some(problem) if would_lose > 0 => self.block(Reason::WouldLose, name, problem),
            Some(problem) if is_dry => self.block(Reason::NotCopied, name, problem),
            Some(problem) => self.block(Reason::Unchecked, name, problem),
            None if would_lose > 0 => self.block(Reason::WouldLose, name, lost),
            None => {}
        }
        if would_repeat > 0 {
            let hint =
                if is_dry { "; a run without --dry-run carries most acknowledgements" } else { "" };
            let detail = format!(
                "the remote would deliver {would_repeat} entries that it may have acknowledged{hint}"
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
                let anchor = anchor.ok()??;
                // An interrupted run may have left an anchor without its options.
                let differs =
                    RunOptions::of(&anchor.progress).topic? != self.remote.topic_name(&topic);
                self.has_other_map.fetch_or(differs, Ordering::Relaxed);
                return Some(recorded_flags(&anchor));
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
                found.is_excluded |= is_missing && first.is_none();
                found.block(
                    if is_missing { Reason::NoMatch } else { Reason::Unchecked },
                    None,
                    error,
                );
            }
            return Partition { examined: first, ..found };
        }
    }

    /// Checks that the source is still as it was examined. If it `terminates`, it does so before and after that.
    pub(super) async fn confirm(&self, mut found: Partition, terminates: bool) -> Partition {
        let topic = found.evidence.topic.clone();
        let Some(examined) = found.examined.clone() else { return found };
        let mut retries = Retries::default();
        let now = loop {
            let now = async {
                let mut subscriptions =
                    Subscriptions::beside(self.source, &topic, self.remote.name());
                let now = Box::pin(survey(&mut subscriptions, self.remote, &mut found)).await?;
                // A transaction that is open at the termination can never end.
                let is_accepted = |reason| self.options.accept.contains(&reason);
                let is_quiet = State::of(now.as_ref()).change_since(&examined).is_none()
                    || is_accepted(Reason::SourceMoved);
                if !(terminates
                    && is_quiet
                    && found.blockers.iter().all(|it| is_accepted(it.reason)))
                {
                    return Ok(now);
                }
                Policies::of_source(self.source).note_cut_over(&topic).await?;
                subscriptions.terminate().await?;
                found.evidence.terminated = true;
                Box::pin(survey(&mut subscriptions, self.remote, &mut found)).await
            };
            let now = now.await;
            if !retries.follow(now.as_ref().err()).await {
                break now;
            }
        };
        match now.map(|it| State::of(it.as_ref()).change_since(&examined)) {
            Ok(None) => {}
            // No further message can follow, so a second examination is final.
            Ok(Some(_)) if terminates && found.evidence.terminated => {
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
        let mut subscriptions = Subscriptions::beside(self.source, topic, self.remote.name());
        let state = State::of(survey(&mut subscriptions, self.remote, found).await?.as_ref());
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
        if anchor.is_none() && self.has_other_map.load(Ordering::Relaxed) {
            found.is_excluded = true;
            found.block(
                Reason::NotCopied,
                None,
                "it is new, and other topics were replicated with another --map",
            );
            return Ok(());
        }
        if anchor.is_none() && self.is_reversed(there).await? {
            found.is_excluded = true;
            let detail = "it was replicated only in the other direction; swap --from and --to, or run \
                          replicate first if you are moving back";
            found.block(Reason::NotCopied, None, detail);
            return Ok(());
        }
        if !is_dry && !self.may_move(anchor.as_ref(), found).await? {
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
            let partition = Resource::Partition(topic.into());
            let settings = Policies::of_source(self.source)
                .read(&partition, (false, None), Instant::now())
                .await?;
            match settings.map(|it| it.0.contains_key(TERMINATED)) {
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
            let at_source = found.examined.as_ref().and_then(|it| it.backlogs.as_ref());
            // The replication stores its selection, so it must not get a mistyped one.
            let mut globs = self.remote.subscriptions.clone();
            globs.retain(|glob| {
                let mut names = at_source.into_iter().flat_map(BTreeMap::keys);
                glob == "*" || names.any(|it| WildMatch::new(glob).matches(it))
            });
            let earlier = anchor.as_ref().map(|it| RunOptions::of(&it.progress).subscriptions);
            if globs != self.remote.subscriptions && earlier.is_some_and(|it| !it.is_empty()) {
                globs.clear();
            }
            (anchor, failure) =
                Box::pin(self.catch_up((topic, is_closed.is_some()), anchor, (end, globs))).await?;
        }
        if anchor.as_ref().is_some_and(|it| it.notes.contains_key(Omissions::NOTE)) {
            let omitted = "the entries that came from other clusters were not copied; only a copy that has had --forward from its start has them";
            match self.options.full {
                true => found.block(Reason::Differs, None, omitted),
                false => found.evidence.warnings.push(omitted.into()),
            }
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
        if is_copied && is_dry && is_closed.is_none() {
            let detail = "the remote lacks the topic; a run without --dry-run creates it again";
            found.block(Reason::NotCopied, None, detail);
        } else if is_copied {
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

    /// Whether the remote's topic has an anchor for the source.
    async fn is_reversed(&self, there: &str) -> Result<bool, Error> {
        let clients =
            SubscriptionSync::new(self.client, there, self.source.name()).clients().await?;
        let anchor = format!("georepl.{}", self.source.name());
        Ok(clients.others.iter().any(|it| it.ends_with(&anchor)))
    }

    /// Whether no subscription that this run would move belongs to a consumer at the remote.
    async fn may_move(
        &self,
        anchor: Option<&AnchorState>,
        found: &mut Partition,
    ) -> Result<bool, Error> {
        let mut sync =
            SubscriptionSync::new(self.client, &found.evidence.remote_topic, self.source.name());
        let (there, before) = (sync.clients().await?, found.blockers.len());
        let selects =
            |globs: &[String], name: &str| globs.iter().any(|it| WildMatch::new(it).matches(name));
        let earlier =
            anchor.map(|it| RunOptions::of(&it.progress).subscriptions).unwrap_or_default();
        let at_source =
            found.examined.as_ref().and_then(|it| it.backlogs.clone()).unwrap_or_default();
        for name in at_source.keys().filter(|it| selects(&self.remote.subscriptions, it)) {
            for (_, consumer) in there.consumers.iter().filter(|it| it.0 == *name) {
                found.block(
                    Reason::ConsumerConnected,
                    Some(name),
                    format!("{consumer} is connected to the remote"),
                );
            }
            if !(self.has_selection || earlier.is_empty() || selects(&earlier, name))
                && there.subscriptions.contains(name)
            {
                found.block(Reason::Unchecked, Some(name), "replicate has left it out, and the remote has its own; say with --subscription whether to move that");
            }
        }
        Ok(found.blockers[before..].iter().all(|it| self.options.accept.contains(&it.reason)))
    }

    pub(super) async fn anchor(&self, topic: &str) -> Result<Option<AnchorState>, Error> {
        Ok(self.source.inspect(topic).await?.anchors.remove(self.remote.name()))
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
                Doomed::Risk(risk @ Doomed::UNSEEN_TTL) => {
                    let detail = format!(
                        "{risk}; give the remote's namespace the source's TTL, which is 0 if it has none"
                    );
                    found.block(Reason::Unchecked, None, detail);
                }
                Doomed::Risk(risk) | Doomed::Expiry(risk) | Doomed::History(risk) => {
                    // The subscriptions have been idle at the remote since the copy began.
                    if risk == Doomed::IDLE && !self.options.dry_run {
                        let there = &found.evidence.remote_topic;
                        SubscriptionSync::new(self.client, there, self.source.name())
                            .mark_active()
                            .await?;
                    }
                    found.evidence.warnings.push(risk.into())
                }
            }
        }
        Ok(())
    }
}

pub(super) fn recorded_flags(anchor: &AnchorState) -> Flags {
    let RunOptions { policies, permissions, .. } = RunOptions::of(&anchor.progress);
    Flags { policies, permissions }
}

/// Reports the applications at the source, and returns its subscriptions unless it is unused.
async fn survey(
    subscriptions: &mut Subscriptions,
    remote: &Remote,
    found: &mut Partition,
) -> Result<Option<Positions>, Error> {
    let Some(clients) = subscriptions.clients().await? else { return Ok(None) };
    let inbound = clients.inbound.into_iter().filter(|it| it.0 != remote.name());
    let replicators = inbound.map(|(cluster, at)| format!("the replicator of {cluster} at {at}"));
    for producer in clients.producers.into_iter().chain(replicators) {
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
