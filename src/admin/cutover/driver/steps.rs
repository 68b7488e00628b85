//! Performs the steps that [`next_step`] chooses for one partition.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use georepl_replicator::pulsar::__private::{
    Activity, Histories, History, Origins, PartitionSync, Purpose, Reading, Readings, Tables, Tail,
};
use georepl_replicator::pulsar::failover::{Compaction, Positions, Subscriptions};
use georepl_replicator::pulsar::policies::Policies;
use georepl_replicator::pulsar::source::{AnchorState, Begin, CursorError};
use georepl_replicator::pulsar::{Threat, partition_of};

use super::super::facts::{Anchor, Exclusion, Facts, RemoteSurvey, Replication, Risks, Survey};
use super::super::mode::{Mode, Phase, Scope};
use super::super::partition::{
    Next, applications, compacts, next_step, on_correction, on_failure, on_retry, unshared,
};
use super::super::step::Check::Done;
use super::super::step::Step;
use super::run::{Progress, Run};
use crate::error::{Error, ErrorKind};
use crate::finding::root;
use crate::manager::Retries;
use crate::manager::pulsar::{Handover, HandoverPlan, PolicySync};
use crate::source::RunOptions;
use crate::source::pulsar::{NOTICES, Notes, describe_gap, note_go};

/// One partition during one phase, with what its steps pass on to each other.
struct Partition<'a, 'run> {
    run: &'a Run<'run>,
    facts: Facts,
    progress: &'a mut Progress,
    subscriptions: Subscriptions,
    readings: Readings,
    /// `None` for a partition that no client has used.
    positions: Option<Positions>,
    anchor: Option<AnchorState>,
    /// What the handover has read of the remote's entries.
    tail: Tail,
}

impl Run<'_> {
    /// Cancel-safe.
    pub(super) async fn advance(&self, facts: Facts, phase: Phase) -> Facts {
        let progress = match self.request.mode.waits() {
            true => self.progress.lock().entry(facts.topic.clone()).or_default().clone(),
            false => Arc::default(),
        };
        let partition = Partition {
            run: self,
            subscriptions: self.subscriptions(&facts.topic),
            facts,
            progress: &mut *progress.lock().await,
            readings: Readings::default(),
            positions: None,
            anchor: None,
            tail: Tail::default(),
        };
        Box::pin(partition.advance(phase)).await
    }

    fn sync(&self, facts: &Facts) -> PartitionSync {
        let purpose = match self.request.mode {
            Mode::Rehearse => Purpose::REHEARSAL,
            Mode::DryRun => Purpose::DRY_RUN,
            Mode::Switch { .. } => Purpose::SWITCH,
        };
        let sync = purpose.sync(self.client, &facts.remote_topic, self.source.name());
        PartitionSync(sync.two_way(self.source, &facts.topic, self.remote.name()))
    }
}

impl Partition<'_, '_> {
    async fn advance(mut self, phase: Phase) -> Facts {
        let mut retries = Retries::default();
        while let Some(next) = next_step(&mut self.facts, self.run.request, phase) {
            let Next::Perform(step) = next else {
                self.progress.start_over();
                continue;
            };
            let Err(mut error) = Box::pin(self.perform(step)).await else { continue };
            if step.is_examination() && Box::pin(self.has_vanished()).await {
                error = Error::new(ErrorKind::Unreachable, error);
            }
            self.run.show_problem(Some(error.to_string()));
            match retries.wait_or_fail(error).await {
                Ok(()) => on_retry(&mut self.facts, step),
                Err(error) => on_failure(&mut self.facts, step, error),
            }
        }
        self.facts
    }

    async fn perform(&mut self, step: Step) -> Result<(), Error> {
        match step {
            Step::Survey => self.survey().await?,
            Step::Admit => self.admit().await?,
            Step::SurveyRemote => self.facts.remote = Done(self.survey_remote().await?),
            Step::Replicate => self.facts.replication = Done(Box::pin(self.replicate()).await?),
            Step::HandOver => self.facts.handover = Done(Box::pin(self.hand_over()).await?),
            Step::Correct => self.correct().await?,
            Step::Compare => {
                let comparison = self.run.compare(
                    &self.facts,
                    &mut self.progress.compared,
                    &self.readings.source,
                    std::mem::take(&mut self.tail),
                );
                self.facts.comparison = Done(Box::pin(comparison).await?);
            }
            Step::CompareTable => self.facts.table = Done(Box::pin(self.compare_table()).await?),
            Step::FindRisks => self.facts.risks = Done(self.find_risks().await?),
            Step::CompareSettings => {
                self.facts.has_equal_settings = Done(Box::pin(self.has_equal_settings()).await);
            }
            Step::Recheck => self.facts.recheck = Done(self.recheck().await?),
            Step::CheckBeforeTermination => {
                self.facts.before_termination = Done(self.recheck().await?)
            }
            Step::Terminate => self.facts.termination = self.terminate().await.map(Done)?,
            Step::CheckAfterTermination => {
                self.facts.after_termination = Done(self.recheck().await?)
            }
            Step::Record => self.facts.record = Done(self.record_go().await.map(Ok)?),
        }
        Ok(())
    }

    /// Whether a step has failed because the remote has deleted an inactive topic meanwhile.
    async fn has_vanished(&self) -> bool {
        self.facts.is_copied()
            && matches!(
                self.run.sync(&self.facts).remote_state(None, &mut Readings::default()).await,
                Ok(None)
            )
    }

    async fn survey(&mut self) -> Result<(), Error> {
        let Self { run, facts, subscriptions, .. } = self;
        match run.source.refuse_scalable(&facts.topic).await {
            Err(CursorError::Refused(refusal)) => {
                facts.exclusion = Some(Exclusion::Unsupported(refusal));
                return Ok(());
            }
            checked => checked?,
        }
        (self.readings, self.tail) = Default::default();
        let (reading, baseline) = (&self.readings.source, facts.baseline.as_ref());
        let (survey, positions) =
            run.survey(&facts.topic, subscriptions, reading, baseline).await?;
        facts.source = Done(survey);
        self.positions = positions;
        Ok(())
    }

    async fn admit(&mut self) -> Result<(), Error> {
        // In this order, the anchor's backlog includes each entry of the survey.
        self.anchor = self.run.anchor(&self.facts.topic, &self.readings.source).await?;
        let earlier =
            self.anchor.as_ref().map(|anchor| RunOptions::of(&anchor.progress).carry.subscriptions);
        self.facts.on_admission(earlier.unwrap_or_default());
        self.adopt_flags();
        self.facts.exclusion = self.exclusion().await?;
        Ok(())
    }

    /// A replication may have stored its options since the run began.
    fn adopt_flags(&mut self) {
        let mut all = self.run.flags.lock();
        let flags = all.entry(self.facts.topic.clone()).or_default();
        if let Some(anchor) = &self.anchor {
            *flags = flags.clone().with_policies_of(&RunOptions::of(&anchor.progress).carry);
        }
        self.facts.carries_policies = flags.policies;
    }

    async fn exclusion(&self) -> Result<Option<Exclusion>, Error> {
        let Self { run, facts, .. } = self;
        if let Some(anchor) = &self.anchor {
            let earlier = RunOptions::of(&anchor.progress).topic;
            return Ok(earlier.filter(|name| *name != facts.remote_topic).map(Exclusion::MappedTo));
        }
        match Box::pin(run.source.admit(&facts.topic, run.remote.name(), &Begin::Latest)).await {
            Err(CursorError::Refused(refusal)) => return Ok(Some(Exclusion::Unsupported(refusal))),
            admitted => admitted?,
        }
        if run.has_other_map.load(Ordering::Relaxed) {
            return Ok(Some(Exclusion::NewUnderOtherMap));
        }
        let reverse_anchor = format!("georepl.{}", run.source.name());
        let clients = run.sync(facts).clients(&Reading::default()).await?;
        let is_reversed = clients.others.iter().any(|name| name.ends_with(&reverse_anchor));
        Ok(is_reversed.then_some(Exclusion::Reversed))
    }

    async fn survey_remote(&mut self) -> Result<RemoteSurvey, Error> {
        let Self { run, facts, progress, .. } = self;
        let sync = progress.sync.get_or_insert_with(|| run.sync(facts));
        if let Some((positions, anchor)) = self.positions.as_mut().zip(self.anchor.as_ref()) {
            positions.published = anchor.progress.last_published.map(|last| last.position);
        }
        let survey = run
            .survey_remote(
                facts,
                sync,
                &mut progress.own_acks,
                &mut self.readings,
                self.positions.as_ref(),
                self.anchor.as_ref(),
            )
            .await?;
        if run.request.is_full && progress.remote_start != survey.start {
            progress.compared = None;
        }
        progress.history.take_if(|_| progress.remote_start != survey.start);
        progress.remote_start = survey.start;
        Ok(survey)
    }

    async fn replicate(&mut self) -> Result<Replication, Error> {
        let (run, facts) = (self.run, &self.facts);
        if let Some(anchor) = &self.anchor {
            run.source.check_sender(&anchor.notes, &anchor.progress)?;
        }
        let (anchor, failure) = match (run.request.mode, self.anchor.take()) {
            (Mode::Rehearse, None) => {
                (None, run.rehearse_start(facts, &self.readings.source).await?)
            }
            (Mode::Rehearse, anchor) => {
                run.await_progress(facts, anchor, &mut self.readings).await?
            }
            (Mode::DryRun, anchor) => (anchor, None),
            (Mode::Switch { .. }, anchor) => {
                run.catch_up(facts, anchor, &mut self.readings).await?
            }
        };
        self.anchor = anchor;
        let anchor = self.anchor.as_ref().map(|anchor| {
            let Notes { has_filtered, senders, .. } = Notes::parse(&anchor.notes);
            Anchor {
                place: anchor.place,
                backlog: anchor.backlog,
                gap: anchor.gap.map(|gap| *describe_gap(gap).finding),
                has_filtered,
                senders,
                is_running: run.is_running(facts, anchor),
            }
        });
        self.adopt_flags();
        Ok(Replication { anchor, failure, lost_copies: self.lost_copies().await? })
    }

    async fn lost_copies(&self) -> Result<Option<String>, Error> {
        let Self { run, facts, anchor: Some(anchor), .. } = self else { return Ok(None) };
        if !facts.is_live() && !facts.survey().state.is_replicated(anchor.place, anchor.backlog) {
            return Ok(None);
        }
        let (there, reading) = (&facts.remote_topic, &self.readings.remote);
        let check =
            reading.require_copies(run.client, there, run.source, &facts.topic, &anchor.progress);
        match check.await {
            Err(error) if error.is_transient() => Err(error.into()),
            checked => Ok(checked.err().map(|error| error.to_string())),
        }
    }

    async fn hand_over(&mut self) -> Result<Handover, Error> {
        let Self { run, facts, .. } = self;
        let sync = self.progress.sync.get_or_insert_with(|| run.sync(facts));
        let plan = HandoverPlan {
            globs: run.request.selection,
            left_out: facts.remote_survey().departures.keys().collect(),
            anchor: self.anchor.as_ref(),
            at_source: &facts.survey().clients,
            at_remote: sync.clients(&self.readings.remote).await?,
            readings: &self.readings,
            is_dry: !run.request.mode.writes(),
            applications: applications(facts.pass, run.request.mode),
        };
        let handover = plan.run(sync, &mut self.subscriptions).await;
        self.tail = sync.take_tail();
        for subscription in sync.take_acknowledged() {
            self.progress.own_acks.on_moved(&subscription);
        }
        handover
    }

    async fn correct(&mut self) -> Result<(), Error> {
        let has_compacted =
            compacts(&self.facts, self.run.request) && self.compact_evenly().await?;
        let has_changed = self.has_dropped_markers().await? || has_compacted;
        if has_changed {
            self.readings = Readings::default();
        }
        on_correction(&mut self.facts, has_changed);
        Ok(())
    }

    /// Compacts both sides up to their ends. Returns false if only an operator may compact the source.
    async fn compact_evenly(&self) -> Result<bool, Error> {
        let compaction = self.compaction();
        let has_uncompacted = self.facts.settlement().is_some_and(|it| it.has_uncompacted);
        if has_uncompacted && !compaction.hasten_source().await? {
            return Ok(false);
        }
        compaction.compact_remote().await?;
        Ok(true)
    }

    /// A broker acknowledges the markers and aborted messages in a backlog that georepl receives. Returns
    /// whether a backlog has changed, and makes the new state the one that the next handover must match.
    async fn has_dropped_markers(&mut self) -> Result<bool, Error> {
        if !self.facts.settlement().is_some_and(|it| it.has_received) {
            return Ok(false);
        }
        let positions = self.readings.source.renewing().positions(&mut self.subscriptions).await?;
        let now = self.run.state(&positions, self.facts.baseline.as_ref());
        Ok(self.facts.adopt_backlogs(now))
    }

    async fn compare_table(&self) -> Result<Tables, Error> {
        let compaction = self.compaction();
        if self.run.request.mode.writes() {
            compaction.keep_keys().await?;
        }
        let _turn = self.run.comparisons.acquire().await;
        let backlog = self.facts.settlement().and_then(|it| it.oldest_compacted);
        Ok(unshared(&self.facts, self.run.request).compare(&compaction, backlog).await?)
    }

    fn compaction(&self) -> Compaction {
        let Self { run, facts, .. } = self;
        Compaction::new(run.source, &facts.topic, run.client, &facts.remote_topic)
    }

    /// A last pass reads nothing for this, unless the remote has trimmed.
    async fn compare_history(&mut self) -> Result<History, Error> {
        let Self { run, facts, progress, readings, .. } = self;
        let Some(anchor) = facts.anchor().filter(|_| run.request.scope == Scope::All) else {
            return Ok(History::NotRetained);
        };
        let histories = Histories {
            source: (run.source, &facts.topic),
            remote: (run.client, &facts.remote_topic),
            remote_name: run.remote.name(),
            replicated: anchor.place,
            readings,
        };
        let history = match progress.history.clone() {
            Some(known)
                if matches!(known, History::Complete | History::Capped) || !facts.is_live() =>
            {
                known
            }
            None if !facts.is_live() && histories.have_as_many().await? => {
                return Ok(History::NotRetained);
            }
            _ => histories.compare().await?,
        };
        Ok(progress.history.insert(history).clone())
    }

    async fn find_risks(&mut self) -> Result<Risks, Error> {
        let history = Box::pin(self.compare_history()).await?;
        let Self { run, facts, .. } = self;
        let writes = run.request.mode.writes();
        let mut names = Vec::new();
        if let Some(Handover { costs, clients, .. }) = facts.handover.done() {
            let carried = costs.iter().map(|(_, cost)| &cost.subscription);
            // Only a real run creates those that the remote lacks.
            let existing = carried.filter(|name| writes || clients.subscriptions.contains(name));
            names.extend(existing.map(String::as_str));
        }
        let reading = &self.readings.remote;
        let threats = reading.threats(run.client, &facts.remote_topic, &names).await?;
        let inactive_lifetime = reading.inactive_lifetime(run.client, &facts.remote_topic).await?;
        run.backlogs.lock().insert(facts.remote_topic.clone(), reading.backlogs());
        // The subscriptions have been idle at the remote since the copy began.
        if writes && threats.contains(&Threat::IdleExpiry) {
            run.sync(facts).mark_active().await?;
        }
        Ok(Risks { threats, history, inactive_lifetime })
    }

    /// Confirms the sync of the partition's own settings that an earlier pass has made.
    async fn has_equal_settings(&self) -> bool {
        let (run, topic) = (self.run, &self.facts.topic);
        let remote = run.remote.clone().permissions(run.flags_of(topic).permissions);
        let sync = PolicySync::new(run.admin.source(), remote, false);
        sync.finds_partition_equal(topic, &self.readings).await
    }

    async fn recheck(&self) -> Result<Survey, Error> {
        self.run.survey_now(&self.facts.topic, self.facts.baseline.as_ref()).await
    }

    async fn terminate(&self) -> Result<(), Error> {
        Policies::of_source(self.run.source).note_cut_over(&self.facts.topic).await?;
        Ok(self.subscriptions.terminate().await?)
    }

    /// Ends the sync of the subscriptions that have moved.
    async fn record_go(&self) -> Result<(), Error> {
        let Self { run, facts, .. } = self;
        let settlement = facts.settlement().expect("only a handover is recorded");
        let last = facts.rechecks().last().expect("the source was checked again");
        let is_early = run.request.scope == Scope::Consumers;
        run.sync(facts).record_go(settlement, &last.usage, is_early).await?;
        let (topic, there) = (root(&facts.topic), root(&facts.remote_topic));
        if partition_of(&facts.topic).is_none_or(|(_, index)| index == 0)
            && let Err(error) = Box::pin(Origins::store_moved_to(
                &Policies::of_source(run.source),
                topic,
                run.remote.name(),
                there,
            ))
            .await
            && topic != there
        {
            tracing::warn!(target: NOTICES, topic, "after the clean-up, commands need --map again: {error}");
        }
        let go = Activity::at_go(last.usage.values().copied());
        let is_unattended = facts.anchor().is_some_and(|it| !it.is_running);
        if is_unattended
            && !is_early
            && !run.request.mode.terminates()
            && let Err(error) =
                Box::pin(note_go(run.source, &facts.topic, run.remote.name(), go)).await
        {
            tracing::warn!(target: NOTICES, topic = facts.topic, "status will not know of GO until a replication runs: {error}");
        }
        Ok(())
    }
}
