//! Drives the cut-over of one partition. It moves what remains, and collects the [`Facts`] that
//! [`decide`] judges.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use georepl_replicator::pulsar::failover::{Compaction, SubscriptionSync, Subscriptions};
use georepl_replicator::pulsar::policies::{Policies, Resource, TERMINATED};
use georepl_replicator::pulsar::source::{AnchorState, Begin, CursorError};
use georepl_replicator::pulsar::{PulsarRemote, PulsarSource, Threat, partition_of};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::comparison;
use super::facts::{Anchor, Exclusion, Facts, RemoteTopic, Replication, SourceState, Survey};
use super::implied::Flags;
use super::report::{BlockerReason, CutoverOptions};
use super::verdict::{Request, Verdict, decide};
use crate::admin::Admin;
use crate::error::{Error, ErrorKind};
use crate::manager::{Handover, Remote, Retries};
use crate::source::RunOptions;
use crate::source::pulsar::{Notes, describe_gap};

/// How often a handover is repeated after the cut-over itself has changed a topic.
const CORRECTIONS_MAX: usize = 2;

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

#[derive(Clone)]
pub(super) struct Partition {
    facts: Facts,
    pub(super) verdict: Verdict,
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
        let mut retries = Retries::default();
        let mut baseline = None;
        loop {
            let remote_topic = self.remote.topic_name(&topic);
            let mut facts =
                Facts { topic: topic.clone(), remote_topic, baseline, ..Facts::default() };
            facts.failure = Box::pin(self.collect(&mut facts)).await.err();
            if self.has_vanished(&facts).await {
                facts.failure =
                    facts.failure.map(|error| Error::new(ErrorKind::Unreachable, error));
            }
            if !retries.follow(facts.failure.as_ref()).await {
                return Partition { verdict: self.decide(&facts), facts };
            }
            baseline = facts.baseline;
        }
    }

    /// Whether the examination has failed because the remote has deleted an inactive topic meanwhile.
    async fn has_vanished(&self, facts: &Facts) -> bool {
        facts.failure.is_some()
            && facts.is_copied()
            && self.remote_topic(facts).await == Ok(RemoteTopic::Missing)
    }

    /// Checks that the source is still as it was examined. If it `terminates`, it does so before and after that.
    pub(super) async fn confirm(&self, partition: Partition, terminates: bool) -> Partition {
        let Some(baseline) = partition.facts.baseline.clone() else { return partition };
        let mut facts = partition.facts;
        let mut retries = Retries::default();
        while let Err(error) = Box::pin(self.recheck(&mut facts, terminates)).await {
            if !retries.follow(Some(&error)).await {
                facts.rechecks.push(Err(error));
                break;
            }
        }
        // No further message can follow, so a second examination is final.
        if terminates
            && facts.is_terminated
            && let Some(Ok(last)) = facts.rechecks.last()
            && last.state.change_since(&baseline).is_some()
        {
            let mut again = self.examine(facts.topic).await;
            again.facts.is_terminated = true;
            again.verdict = self.decide(&again.facts);
            return Box::pin(self.confirm(again, false)).await;
        }
        Partition { verdict: self.decide(&facts), facts }
    }

    async fn recheck(&self, facts: &mut Facts, terminates: bool) -> Result<(), Error> {
        let mut subscriptions =
            Subscriptions::beside(self.source, &facts.topic, self.remote.name());
        facts.rechecks.push(Ok(survey(&mut subscriptions).await?));
        // A transaction that is open at the termination can never end.
        let blockers = self.decide(facts).blockers;
        if terminates && blockers.iter().all(|it| self.options.accept.contains(&it.reason)) {
            Policies::of_source(self.source).note_cut_over(&facts.topic).await?;
            subscriptions.terminate().await?;
            facts.is_terminated = true;
            facts.rechecks.push(Ok(survey(&mut subscriptions).await?));
        }
        Ok(())
    }

    fn decide(&self, facts: &Facts) -> Verdict {
        let request = Request {
            source: self.source.name(),
            remote: self.remote.name(),
            selection: &self.remote.subscriptions,
            is_selection_explicit: self.has_selection,
            accepted: &self.options.accept,
            is_dry: self.options.dry_run,
            is_full: self.options.full,
            carries_policies: self.flags_of(&facts.topic).policies,
        };
        decide(facts, request)
    }

    async fn collect(&self, facts: &mut Facts) -> Result<(), Error> {
        match self.source.refuse_scalable(&facts.topic).await {
            Err(CursorError::Refused(refusal)) => {
                facts.exclusion = Some(Exclusion::Unsupported(refusal));
                return Ok(());
            }
            checked => checked?,
        }
        let mut subscriptions =
            Subscriptions::beside(self.source, &facts.topic, self.remote.name());
        facts.source = survey(&mut subscriptions).await?;
        // In this order, the anchor's backlog includes each entry of the survey.
        let anchor = self.anchor(&facts.topic).await?;
        facts.baseline.get_or_insert_with(|| facts.source.state.clone());
        facts.exclusion = self.exclusion(facts, anchor.as_ref()).await?;
        if facts.exclusion.is_some() {
            return Ok(());
        }

        if let Some(anchor) = &anchor {
            facts.earlier_selection = RunOptions::of(&anchor.progress).subscriptions;
        }
        if !self.options.dry_run {
            facts.remote_clients = self.sync(facts).clients().await?;
            if self.decide(facts).must_not_move {
                return Ok(());
            }
        }
        if let Some(anchor) = &anchor {
            self.require_same_options(&facts.topic, anchor)?;
        }

        facts.remote = self.remote_topic(facts).await?;
        let anchor = Box::pin(self.replicate(facts, anchor)).await?;
        Box::pin(self.hand_over(facts, &mut subscriptions, anchor.as_ref())).await?;
        for _ in 0..CORRECTIONS_MAX {
            let has_compacted = self.compact_evenly(facts).await?;
            if !self.has_dropped_markers(facts, &mut subscriptions).await? && !has_compacted {
                break;
            }
            Box::pin(self.hand_over(facts, &mut subscriptions, anchor.as_ref())).await?;
        }
        // Only a replication creates a missing topic.
        let has_topic = facts.remote != RemoteTopic::Missing || !self.options.dry_run;
        if facts.is_copied() && has_topic {
            Box::pin(self.compare(facts)).await?;
            Box::pin(self.compare_table(facts)).await?;
            self.find_threats(facts).await?;
        }
        Ok(())
    }

    pub(super) async fn anchor(&self, topic: &str) -> Result<Option<AnchorState>, Error> {
        Ok(self.source.inspect(topic).await?.anchors.remove(self.remote.name()))
    }

    fn sync(&self, facts: &Facts) -> SubscriptionSync {
        SubscriptionSync::new(self.client, &facts.remote_topic, self.source.name())
    }

    async fn exclusion(
        &self,
        facts: &Facts,
        anchor: Option<&AnchorState>,
    ) -> Result<Option<Exclusion>, Error> {
        if let Some(anchor) = anchor {
            let earlier = RunOptions::of(&anchor.progress).topic;
            return Ok(earlier.filter(|name| *name != facts.remote_topic).map(Exclusion::MappedTo));
        }
        match Box::pin(self.source.admit(&facts.topic, self.remote.name(), &Begin::Latest)).await {
            Err(CursorError::Refused(refusal)) => return Ok(Some(Exclusion::Unsupported(refusal))),
            admitted => admitted?,
        }
        if self.has_other_map.load(Ordering::Relaxed) {
            return Ok(Some(Exclusion::NewUnderOtherMap));
        }
        let reverse_anchor = format!("georepl.{}", self.source.name());
        let clients = self.sync(facts).clients().await?;
        let is_reversed = clients.others.iter().any(|name| name.ends_with(&reverse_anchor));
        Ok(is_reversed.then_some(Exclusion::Reversed))
    }

    fn require_same_options(&self, topic: &str, anchor: &AnchorState) -> Result<(), Error> {
        self.source.check_sender(&anchor.notes, &anchor.progress)?;
        let flags = self.flags_of(topic);
        if flags.or(recorded_flags(anchor)) != flags {
            return Err(Error::other(
                "the options of its replication were not readable at the start",
            ));
        }
        Ok(())
    }

    async fn remote_topic(&self, facts: &Facts) -> Result<RemoteTopic, Error> {
        match Policies::of_remote(self.client).is_terminated(&facts.remote_topic).await? {
            None => return Ok(RemoteTopic::Missing),
            Some(false) => return Ok(RemoteTopic::Open),
            Some(true) => {}
        }
        // The settings leave out a termination by an earlier cut-over.
        let partition = Resource::Partition(facts.topic.clone());
        let source = Policies::of_source(self.source);
        Ok(match source.read(&partition, (false, None), Instant::now()).await? {
            Some((settings, _)) if settings.contains_key(TERMINATED) => {
                RemoteTopic::TerminatedLikeSource
            }
            _ => RemoteTopic::Terminated,
        })
    }

    /// Returns the anchor as it is afterwards.
    async fn replicate(
        &self,
        facts: &mut Facts,
        anchor: Option<AnchorState>,
    ) -> Result<Option<AnchorState>, Error> {
        let (anchor, failure) = match self.options.dry_run {
            true => (anchor, None),
            false => self.catch_up(facts, anchor).await?,
        };
        let link = (&*facts.topic, self.remote.name());
        let summary = anchor.as_ref().map(|anchor| Anchor {
            place: anchor.place,
            backlog: anchor.backlog,
            gap: anchor.gap.map(|gap| describe_gap(gap, link).text),
            has_filtered: Notes::parse(&anchor.notes).has_filtered,
        });
        facts.replication = Some(Replication { anchor: summary, failure });
        if let Some(anchor) = &anchor
            && facts.is_copied()
        {
            let source = (&**self.source, &*facts.topic);
            match self.client.require_copies(&facts.remote_topic, source, &anchor.progress).await {
                Err(error) if !error.is_transient() => facts.lost_copies = Some(error.to_string()),
                checked => checked?,
            }
        }
        Ok(anchor)
    }

    async fn hand_over(
        &self,
        facts: &mut Facts,
        subscriptions: &mut Subscriptions,
        anchor: Option<&AnchorState>,
    ) -> Result<(), Error> {
        // Only a replication creates an unused partition.
        if anchor.is_none() && subscriptions.clients().await?.is_none() {
            return Ok(());
        }
        let positions = subscriptions.positions().await?;
        facts.is_compacted = positions.has_compactor;
        let sync = self.sync(facts).two_way(self.source, &facts.topic, self.remote.name());
        let globs = &self.remote.subscriptions;
        facts.handover = Some(
            Handover::run(
                sync,
                positions,
                globs,
                anchor,
                &facts.source.clients,
                self.options.dry_run,
            )
            .await?,
        );
        Ok(())
    }

    /// Compacts both sides up to their ends, if a backlog needs that. Returns whether it has.
    async fn compact_evenly(&self, facts: &Facts) -> Result<bool, Error> {
        let Some(Handover { settlement, .. }) = &facts.handover else { return Ok(false) };
        let is_needed = settlement.subscriptions.values().any(|it| it.is_compacted_unevenly);
        if !is_needed || self.options.dry_run || !self.is_at_rest(facts) {
            return Ok(false);
        }
        let compaction = self.compaction(facts);
        if settlement.has_uncompacted && !compaction.hasten_source().await? {
            return Ok(false);
        }
        compaction.compact_remote().await?;
        Ok(true)
    }

    /// A broker acknowledges the markers and aborted messages in a backlog that georepl receives. Returns
    /// whether a backlog has changed, and makes the new state the one that the next handover must match.
    async fn has_dropped_markers(
        &self,
        facts: &mut Facts,
        subscriptions: &mut Subscriptions,
    ) -> Result<bool, Error> {
        if !facts.handover.as_ref().is_some_and(|it| it.settlement.has_received) {
            return Ok(false);
        }
        let now = SourceState::of(&subscriptions.positions().await?).backlogs;
        let Some(baseline) = facts.baseline.as_mut().filter(|it| it.backlogs != now) else {
            return Ok(false);
        };
        baseline.backlogs = now;
        Ok(true)
    }

    async fn compare_table(&self, facts: &mut Facts) -> Result<(), Error> {
        if !facts.is_compacted || !self.is_at_rest(facts) {
            return Ok(());
        }
        let compaction = self.compaction(facts);
        if !self.options.dry_run {
            compaction.keep_keys().await?;
        }
        let _turn = self.comparisons.acquire().await;
        let backlog = facts.handover.as_ref().and_then(|it| it.settlement.oldest_compacted);
        facts.compacted_view = compaction.compare(backlog).await?;
        Ok(())
    }

    /// Whether the remote has everything, and no producer blocks the switch.
    fn is_at_rest(&self, facts: &Facts) -> bool {
        let is_accepted = self.options.accept.contains(&BlockerReason::ProducerConnected);
        facts.is_copied() && (facts.source.clients.producers.is_empty() || is_accepted)
    }

    fn compaction(&self, facts: &Facts) -> Compaction {
        Compaction::new(self.source, &facts.topic, self.client, &facts.remote_topic)
    }

    /// Of the source's topic that has this partition, or 0.
    pub(super) async fn partition_count(&self, topic: &str) -> Result<u32, Error> {
        let root = partition_of(topic).map_or(topic, |(root, _)| root);
        Ok(self.source.partitions(root).await?.unwrap_or(0))
    }

    async fn compare(&self, facts: &mut Facts) -> Result<(), Error> {
        let topic = &*facts.topic;
        let root = partition_of(topic).map_or(topic, |it| it.0);
        let count = self.partition_count(topic).await?;
        // The replication of a new partition may not have raised it yet.
        if count > 0 && !self.options.dry_run {
            self.client.grow_topic(&self.remote.topic_name(root), count).await?;
        }
        let oldest = facts.handover.as_ref().and_then(|it| it.oldest);
        if oldest.is_none() && !self.options.full {
            let reader = self.remote.names.copies(self.client.clone());
            facts.differences = reader.differences(topic, count).await?;
            return Ok(());
        }
        let _turn = self.comparisons.acquire().await;
        let sides = (self.admin, self.remote, self.client);
        let starts = if self.options.full { None } else { oldest };
        let on_entry = || self.options.progress.send_modify(|it| it.compared += 1);
        let report = comparison::compare(sides, topic, starts, on_entry).await?;
        facts.differences = report.problems.clone();
        facts.comparison = Some(report);
        Ok(())
    }

    async fn find_threats(&self, facts: &mut Facts) -> Result<(), Error> {
        let verdict = self.decide(facts);
        // A subscription that the remote lacks is reported already.
        let names = match verdict.lacks_subscription {
            true => Vec::new(),
            false => verdict.evidence.subscriptions.iter().map(|it| &*it.subscription).collect(),
        };
        facts.threats = self.client.threats(&facts.remote_topic, &names).await?;
        facts.inactive_lifetime = self.client.inactive_lifetime(&facts.remote_topic).await?;
        // The subscriptions have been idle at the remote since the copy began.
        if facts.threats.contains(&Threat::IdleExpiry) && !self.options.dry_run {
            self.sync(facts).mark_active().await?;
        }
        Ok(())
    }
}

pub(super) fn recorded_flags(anchor: &AnchorState) -> Flags {
    let RunOptions { policies, permissions, .. } = RunOptions::of(&anchor.progress);
    Flags { policies, permissions }
}

async fn survey(subscriptions: &mut Subscriptions) -> Result<Survey, Error> {
    let Some(clients) = subscriptions.clients().await? else { return Ok(Survey::default()) };
    let positions = subscriptions.positions().await?;
    let mut pending_acks = Vec::new();
    for name in positions.mark_deletes.keys() {
        if positions.backlog(name) > 0 && subscriptions.has_pending_acks(name).await? {
            pending_acks.push(name.clone());
        }
    }
    Ok(Survey { clients, pending_acks, state: SourceState::of(&positions) })
}
