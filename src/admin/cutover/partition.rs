//! Drives the cut-over of one partition. It moves what remains, and collects the [`Facts`] that
//! [`decide`](super::verdict::decide) judges.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use georepl_replicator::pulsar::Threat;
use georepl_replicator::pulsar::failover::{Compaction, SubscriptionSync, Subscriptions};
use georepl_replicator::pulsar::policies::Policies;
use georepl_replicator::pulsar::readings::{self, recording, reusing};
use georepl_replicator::pulsar::source::{AnchorState, Begin, CursorError};

use super::facts::{Anchor, Exclusion, Facts, Pass, RemoteTopic, Replication};
use super::report::BlockerReason;
use super::run::{Progress, Run, recorded_flags};
use super::verdict::Verdict;
use crate::error::{Error, ErrorKind};
use crate::manager::Retries;
use crate::manager::pulsar::{Handover, HandoverPlan, PolicySync};
use crate::source::RunOptions;
use crate::source::pulsar::{Notes, describe_gap};

/// How often a handover is repeated after the cut-over itself has changed a topic.
const CORRECTIONS_MAX: usize = 2;

#[derive(Clone)]
pub(super) struct Partition {
    pub(super) facts: Facts,
    pub(super) verdict: Verdict,
}

impl Run<'_> {
    /// Copies the rest, carries the subscriptions and compares both sides. Cancel-safe.
    pub(super) async fn examine(&self, topic: String, pass: Pass) -> Partition {
        use BlockerReason::{Differs, WouldLose};
        let progress = match self.options.wait {
            true => self.progress.lock().entry(topic.clone()).or_default().clone(),
            false => Arc::default(),
        };
        let progress = &mut *progress.lock().await;
        // Traffic between two readings can look like a loss, so such a finding has to appear again from scratch.
        let mut is_provisional = self.options.wait || pass == Pass::Live;
        let mut retries = Retries::default();
        let mut baseline = None;
        loop {
            let remote_topic = self.remote.topic_name(&topic);
            let mut facts =
                Facts { topic: topic.clone(), remote_topic, pass, baseline, ..Facts::default() };
            facts.failure = recording(Box::pin(self.collect(&mut facts, progress))).await.err();
            if self.has_vanished(&facts).await {
                facts.failure =
                    facts.failure.map(|error| Error::new(ErrorKind::Unreachable, error));
            }
            if let Some(error) = &facts.failure {
                self.show_problem(Some(error.to_string()));
            }
            baseline = facts.baseline.clone().filter(|_| pass == Pass::Last);
            if retries.follow(facts.failure.as_ref()).await {
                continue;
            }
            let verdict = self.decide(&facts);
            let mut reasons = verdict.blockers.iter().map(|it| it.reason);
            let has_loss = reasons
                .any(|it| matches!(it, WouldLose | Differs) && !self.options.accept.contains(&it));
            if !has_loss || verdict.is_in_use || !std::mem::take(&mut is_provisional) {
                return Partition { facts, verdict };
            }
            *progress = Progress::default();
        }
    }

    /// Ends the sync of the subscriptions that have moved. A failure is a warning, because the source may be terminated.
    pub(super) async fn record_go(&self, mut facts: Facts) -> Partition {
        if let (Some(handover), Some(Ok(last))) = (&facts.handover, facts.rechecks.last()) {
            let (sync, mut retries) = (self.sync(&facts), Retries::default());
            while let Err(error) =
                sync.record_go(&handover.settlement, &last.usage, self.options.consumers_only).await
            {
                if let Err(error) = retries.wait_or_fail(error.into()).await {
                    facts.unrecorded = Some(error);
                    break;
                }
            }
        }
        Partition { verdict: self.decide(&facts), facts }
    }

    /// Whether the examination has failed because the remote has deleted an inactive topic meanwhile.
    async fn has_vanished(&self, facts: &Facts) -> bool {
        facts.failure.is_some()
            && facts.is_copied()
            && matches!(self.sync(facts).remote_state(None).await, Ok(None))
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
            let mut again = self.examine(facts.topic, Pass::Last).await;
            again.facts.is_terminated = true;
            again.verdict = self.decide(&again.facts);
            return Box::pin(self.confirm(again, false)).await;
        }
        Partition { verdict: self.decide(&facts), facts }
    }

    async fn recheck(&self, facts: &mut Facts, terminates: bool) -> Result<(), Error> {
        let mut subscriptions =
            Subscriptions::beside(self.source, &facts.topic, self.remote.name());
        facts.rechecks.push(Ok(self
            .survey(&facts.topic, &mut subscriptions, facts.baseline.as_ref())
            .await?
            .0));
        // A transaction that is open at the termination can never end.
        let blockers = self.decide(facts).blockers;
        if terminates && blockers.iter().all(|it| self.options.accept.contains(&it.reason)) {
            Policies::of_source(self.source).note_cut_over(&facts.topic).await?;
            subscriptions.terminate().await?;
            facts.is_terminated = true;
            facts.rechecks.push(Ok(self
                .survey(&facts.topic, &mut subscriptions, facts.baseline.as_ref())
                .await?
                .0));
        }
        Ok(())
    }

    async fn collect(&self, facts: &mut Facts, progress: &mut Progress) -> Result<(), Error> {
        match self.source.refuse_scalable(&facts.topic).await {
            Err(CursorError::Refused(refusal)) => {
                facts.exclusion = Some(Exclusion::Unsupported(refusal));
                return Ok(());
            }
            checked => checked?,
        }
        let mut subscriptions =
            Subscriptions::beside(self.source, &facts.topic, self.remote.name());
        let (survey, positions) =
            self.survey(&facts.topic, &mut subscriptions, facts.baseline.as_ref()).await?;
        facts.source = survey;
        // The run returns to waiting.
        if self.options.wait && self.decide(facts).is_in_use {
            return Ok(());
        }
        // In this order, the anchor's backlog includes each entry of the survey.
        let anchor = reusing(self.anchor(&facts.topic)).await?;
        facts.baseline.get_or_insert_with(|| facts.source.state.clone());
        facts.exclusion = self.exclusion(facts, anchor.as_ref()).await?;
        if facts.exclusion.is_some() {
            return Ok(());
        }

        if let Some(anchor) = &anchor {
            facts.earlier_selection = RunOptions::of(&anchor.progress).subscriptions;
        }
        let sync = progress.sync.get_or_insert_with(|| {
            self.sync(facts).two_way(self.source, &facts.topic, self.remote.name())
        });
        self.survey_remote(facts, sync, positions.as_ref()).await?;
        if std::mem::replace(&mut progress.remote_start, facts.remote_start) != facts.remote_start
            && self.options.full
        {
            progress.compared = None;
        }
        if !self.options.dry_run && self.decide(facts).must_not_move {
            return Ok(());
        }
        if let Some(anchor) = &anchor {
            self.require_same_options(&facts.topic, anchor)?;
        }

        let anchor = Box::pin(self.replicate(facts, anchor)).await?;
        Box::pin(self.hand_over(facts, sync, &mut subscriptions, anchor.as_ref())).await?;
        for _ in 0..CORRECTIONS_MAX {
            let has_compacted = self.compact_evenly(facts).await?;
            if !self.has_dropped_markers(facts, &mut subscriptions).await? && !has_compacted {
                break;
            }
            readings::forget();
            Box::pin(self.hand_over(facts, sync, &mut subscriptions, anchor.as_ref())).await?;
        }
        // Only a replication creates a missing topic.
        let has_topic = facts.remote != RemoteTopic::Missing || !self.options.dry_run;
        if (facts.is_copied() || (facts.is_live() && anchor.is_some())) && has_topic {
            Box::pin(self.compare(facts, &mut progress.compared)).await?;
            Box::pin(self.compare_table(facts)).await?;
            self.find_threats(facts).await?;
            facts.has_equal_settings = Box::pin(self.has_equal_settings(facts)).await;
        }
        Ok(())
    }

    /// Confirms the sync of the partition's own settings that an earlier pass has made.
    async fn has_equal_settings(&self, facts: &Facts) -> bool {
        let flags = self.flags_of(&facts.topic);
        if !(flags.policies && self.options.progress.borrow().ready) {
            return false;
        }
        let remote = self.remote.clone().permissions(flags.permissions);
        reusing(
            PolicySync::new(self.admin.source(), remote, false).is_partition_equal(&facts.topic),
        )
        .await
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

    /// Returns the anchor as it is afterwards.
    async fn replicate(
        &self,
        facts: &mut Facts,
        anchor: Option<AnchorState>,
    ) -> Result<Option<AnchorState>, Error> {
        let (anchor, failure) = match self.options.dry_run {
            true if facts.is_live() => self.await_progress(facts, anchor).await?,
            true => (anchor, None),
            false => self.catch_up(facts, anchor).await?,
        };

        let summary = anchor.as_ref().map(|anchor| Anchor {
            place: anchor.place,
            backlog: anchor.backlog,
            gap: anchor.gap.map(|gap| *describe_gap(gap).finding),
            has_filtered: Notes::parse(&anchor.notes).has_filtered,
            is_running: self.is_running(facts, anchor),
        });
        facts.replication = Some(Replication { anchor: summary, failure });
        if let Some(anchor) = &anchor
            && (facts.is_copied() || facts.is_live())
        {
            let source = (&**self.source, &*facts.topic);
            match reusing(self.client.require_copies(&facts.remote_topic, source, &anchor.progress))
                .await
            {
                Err(error) if !error.is_transient() => facts.lost_copies = Some(error.to_string()),
                checked => checked?,
            }
        }
        Ok(anchor)
    }

    async fn hand_over(
        &self,
        facts: &mut Facts,
        sync: &mut SubscriptionSync,
        subscriptions: &mut Subscriptions,
        anchor: Option<&AnchorState>,
    ) -> Result<(), Error> {
        // Only a replication creates an unused partition.
        if anchor.is_none() && subscriptions.clients().await?.is_none() {
            return Ok(());
        }
        let plan = HandoverPlan {
            globs: &self.remote.subscriptions,
            left_out: facts.departures.keys().collect(),
            anchor,
            at_source: &facts.source.clients,
            at_remote: reusing(sync.clients()).await?,
            is_dry: self.options.dry_run,
            is_live: facts.is_live(),
        };
        let handover = plan.run(sync, subscriptions).await?;
        facts.is_compacted = handover.is_compacted;
        facts.handover = Some(handover);
        Ok(())
    }

    /// Compacts both sides up to their ends, if a backlog needs that. Returns whether it has.
    async fn compact_evenly(&self, facts: &Facts) -> Result<bool, Error> {
        let Some(Handover { settlement, .. }) = &facts.handover else { return Ok(false) };
        let is_needed = settlement.subscriptions.values().any(|it| it.is_compacted_unevenly);
        if !is_needed || self.options.dry_run || facts.is_live() || !self.is_at_rest(facts) {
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
        let now = self.state(&subscriptions.positions().await?, facts.baseline.as_ref()).backlogs;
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

    async fn find_threats(&self, facts: &mut Facts) -> Result<(), Error> {
        let verdict = self.decide(facts);
        // A subscription that the remote lacks is reported already.
        let names = match verdict.lacks_subscription {
            true => Vec::new(),
            false => verdict.evidence.subscriptions.iter().map(|it| &*it.subscription).collect(),
        };
        facts.threats = self.client.threats(&facts.remote_topic, &names).await?;
        facts.inactive_lifetime =
            reusing(self.client.inactive_lifetime(&facts.remote_topic)).await?;
        // The subscriptions have been idle at the remote since the copy began.
        if facts.threats.contains(&Threat::IdleExpiry) && !self.options.dry_run {
            self.sync(facts).mark_active().await?;
        }
        Ok(())
    }
}
