//! One attempt to replicate a topic of a region.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use georepl_cursor::{ManagedCursor, ManagedLedger, Offset, StartAt};
use georepl_replicator::__private::{Fallback, has_conflict};
use georepl_replicator::metrics::ReplicationState;
use georepl_replicator::{EmbeddedTopic, Reason, Replicator, failback};
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedMutexGuard, watch};
use tokio::time::{sleep, timeout};

use super::evidence::{Evidence, Known};
use super::predecessor::{continue_removed, is_recreated, predecessor_found};
use crate::error::{Error, ErrorKind};
use crate::finding::{Finding, Remedy};
use crate::manager::assess::{self, mapped_elsewhere, paused};
use crate::manager::attempt::options::{compare_options, refuse_forwardable};
use crate::manager::attempt::recheck;
use crate::manager::attempt::{Next, Outcome, STOPPED, drain, in_turn, missing, run_replicator};
use crate::manager::job::Job;
use crate::manager::options::Options;
use crate::manager::replication::{Finish, Phase, STOP_TIMEOUT};
use crate::manager::restore::Probe;
use crate::manager::transfer::RegionTransfer;
use crate::manager::{Cause, Retries, Start, monitor, pulsar, restore, stall};
use crate::region::{Hold, Region};
use crate::source::RunOptions;
use crate::source::region::restores::Restores;
use crate::source::region::{lookup, loss, pause, search, stops};

/// How long a remote that does not respond delays the first trim.
const FIRST_CONTACT_TIMEOUT: Duration = Duration::from_secs(10);

/// What a supervisor knows of its topic between two attempts.
pub(super) struct TopicWatch {
    /// Subscribed before each replicator starts. See [`EmbeddedTopic::watch_restores`].
    restores: Mutex<Option<watch::Receiver<(u64, bool, u64)>>>,
    /// Delays the first trim until the remote has had the chance to show a loss.
    until_contact: Mutex<Option<Hold>>,
    /// Where the topic ended at the first attempt.
    first_end: OnceLock<Offset>,
}

impl TopicWatch {
    pub(super) fn new(job: &Job) -> Self {
        let region = job.source.region().filter(|_| job.watch.is_some());
        let hold = region.map(|region| region.holds().hold(&job.topic().into(), None));
        Self { restores: None.into(), until_contact: hold.into(), first_end: OnceLock::new() }
    }

    pub(super) fn allow_trimming(&self) {
        self.until_contact.lock().take();
    }

    /// Waits for a restore on either side. Cancel-safe.
    pub(super) async fn handshake_outdated(&self, job: &Job) {
        let restores = self.restores.lock().clone().filter(|_| !job.options.until_drained);
        if let Some(mut restores) = restores
            && restores.changed().await.is_ok()
        {
            return;
        }
        std::future::pending().await
    }
}

/// How the previous attempt has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Previous {
    /// It has failed, or there was none.
    NotStarted,
    /// It was idle, paused or reloaded.
    Parked,
    /// It has found that a restore can begin.
    RemoteIsEmpty,
}

pub(super) struct RegionAttempt<'a> {
    pub(super) job: &'a Job,
    pub(super) region: &'a Arc<Region>,
    pub(super) watch: &'a TopicWatch,
    pub(super) previous: Previous,
}

enum Started<'a> {
    Running(Running<'a>, Evidence<'a>),
    Paused(ManagedLedger),
}

struct Running<'a> {
    cursor: Arc<ManagedCursor>,
    replicator: Replicator,
    transfer: Box<dyn RegionTransfer + 'a>,
    probe: Option<Arc<Probe>>,
    /// The cursor knew of a loss at the remote before.
    knew_loss: bool,
}

impl<'a> RegionAttempt<'a> {
    pub(super) async fn run(self) -> Next {
        let Job { options, replication, .. } = self.job;
        let started = tokio::select! {
            started = Box::pin(self.start_with_retries()) => started,
            // The region completes the opening by itself.
            () = replication.stop_requested() => {
                if self.previous != Previous::Parked && !options.until_deleted {
                    let cause = "stopped while the topic was being opened; start it again";
                    self.job.fail(Error::other(cause));
                }
                return STOPPED;
            }
        };
        let error = match started {
            Ok(Started::Running(running, evidence)) => {
                return self.replicate(running, evidence).await;
            }
            Ok(Started::Paused(topic)) => {
                self.ask_before_first_trim(&topic).await;
                return Next::Paused(topic);
            }
            Err(error) if error.kind() == ErrorKind::NotFound => return missing(self.job, error),
            Err(error) => error,
        };
        let owner = tokio::select! {
            owner = self.region.replicating_owner(replication.topic()) => owner,
            () = replication.stop_requested() => None,
        };
        if let Some(owner) = owner {
            let reason = assess::Reason::OwnedElsewhere;
            let finding =
                reason.finding(&owner).variant(format!("{} {}", owner.host, owner.process));
            replication.started(Phase::Waiting(reason, Box::new(finding)));
            return Next::OwnedElsewhere(self.region.clone());
        }
        self.job.fail(error);
        Next::Retry
    }

    /// A paused replication has no handshake.
    async fn ask_before_first_trim(&self, topic: &ManagedLedger) {
        let is_held = self.watch.until_contact.lock().is_some();
        if let Some(watch) = &self.job.watch
            && is_held
            && topic.expired_by_cursors(&topic.retention()).ledgers > 0
        {
            let topics = [self.job.topic().to_owned()];
            let ask = Box::pin(watch.ask_about(&topics, Fallback::Handshakes));
            // The watch repeats a question that fails.
            let _ = timeout(FIRST_CONTACT_TIMEOUT, ask).await;
        }
    }

    /// A restore reads the remote before it has a replicator, which would retry.
    async fn start_with_retries(&self) -> Result<Started<'a>, Error> {
        let is_only_attempt = self.job.options.restore && self.job.options.until_drained;
        let mut retries = Retries::default();
        loop {
            let started = in_turn(self.job, self.start()).await;
            if !is_only_attempt || !retries.follow(started.as_ref().err()).await {
                return started;
            }
        }
    }

    async fn start(&self) -> Result<Started<'a>, Error> {
        let Job { remote, options, replication, .. } = self.job;
        let embedded = self.open_topic().await?;
        let topic = embedded.ledger();
        let _turn = replication.turn().await;
        let first_end = *self.watch.first_end.get_or_init(|| topic.end());
        let mut transfer = pulsar::from_region(self.job, self.region, first_end).await?;
        if pause::paused_for(&topic.properties().await, remote.name()).is_some() {
            return self.stay_paused(topic).await;
        }
        if let Err(error) = transfer.prepare_remote().await {
            stops::record(topic, remote.name(), Some(&error.to_string())).await;
            return Err(error);
        }

        let cursor = self.open_cursor(topic).await?;
        let left_out = self.left_out(&embedded, &cursor, first_end).await?;
        let begins_restore = options.restore
            && (restore::must_begin(&cursor)
                || left_out.is_some()
                || transfer.has_lost_restore().await?);
        transfer.prepare(&cursor).await?;
        let mut producer = remote.producer.clone();
        let mut probe = None;
        if begins_restore && producer.keeps_watermark() && self.previous != Previous::RemoteIsEmpty
        {
            producer = probe.insert(Probe::new(producer, left_out)).clone();
        } else if begins_restore {
            self.begin_restore(&embedded, &cursor).await?;
        } else if !options.restore {
            embedded.upgrade_cursor(&cursor, remote.name()).await.map_err(Error::other)?;
        }

        // A refused restore changes nothing.
        if probe.is_none() {
            self.check_options(&cursor).await?;
        }
        let evidence = Evidence {
            job: self.job,
            region: self.region,
            topic: embedded.clone(),
            cursor: cursor.clone(),

            known: Known::of(&cursor.progress()),
        };
        let instance = self.region.instance().await.map_err(Error::other)?;
        let knew_loss = cursor.progress().loss.is_some();
        let producer = pulsar::guard(self.job, cursor.clone(), producer);
        let replicator =
            run_replicator(self.job, cursor.clone(), Some((embedded, instance)), producer).await?;
        Ok(Started::Running(Running { cursor, replicator, transfer, probe, knew_loss }, evidence))
    }

    /// What this restore would leave out if it only completed an earlier one.
    async fn left_out(
        &self,
        topic: &EmbeddedTopic,
        cursor: &ManagedCursor,
        end: Offset,
    ) -> Result<Option<String>, Error> {
        let Job { remote, options, .. } = self.job;
        if !options.restore {
            return Ok(None);
        }
        let state = &topic.restore_state();
        let restores = Restores { state, cursor, local: self.region.name(), remote: remote.name() };
        Box::pin(restores.left_out(end, options.forward)).await
    }

    async fn open_topic(&self) -> Result<EmbeddedTopic, Error> {
        let Job { remote, replication, .. } = self.job;
        // A topic that does not open must not end every retry delay at once.
        *self.watch.restores.lock() = None;
        let topic = lookup::open_topic(self.region, replication.topic()).await?;

        *self.watch.restores.lock() = Some(topic.watch_restores());
        replication.metrics().watch_cursor(topic.ledger(), &lookup::cursor_name(remote.name()));
        if let Some(name) = &remote.provisional_name {
            stops::record(topic.ledger(), name, None).await;
        }
        Ok(topic)
    }

    async fn open_cursor(&self, topic: &ManagedLedger) -> Result<Arc<ManagedCursor>, Error> {
        let remote = self.job.remote.name();
        let start = match lookup::has_cursor(topic, remote) {
            true => StartAt::Earliest,
            false => self.first_start().await?.resolve(topic).await?,
        };
        let end = search::position_at(topic, topic.end());
        let start = match start {
            StartAt::Latest if self.continues_lost_topic(topic).await => StartAt::Earliest,
            // Entries may have been published while the remote was asked.
            StartAt::Latest => end,
            start => start,
        };
        lookup::open_cursor(topic, remote, start).await
    }

    /// Whether the remote has this region's copies of an earlier topic of this name. That replication has started long
    /// ago, so `latest` must not skip the messages of the new topic.
    async fn continues_lost_topic(&self, topic: &ManagedLedger) -> bool {
        let is_whole = topic.end() > topic.start() && topic.trimmed_entries().await == 0;
        let Some(watch) = self.job.watch.as_ref().filter(|_| is_whole) else { return false };
        let received = timeout(FIRST_CONTACT_TIMEOUT, watch.received(self.job.topic())).await;
        let (Ok(Some(received)), Ok(instance)) = (received, self.region.instance().await) else {
            return false;
        };
        received.watermark.is_some_and(|last| topic.is_trimmed(last.position))
            && !received.is_of_other_region(self.region.name(), instance)
    }

    /// What the rules have held for the remote counts as a cursor, which no later start moves.
    async fn first_start(&self) -> Result<Start, Error> {
        let Options { start, until_deleted, .. } = self.job.options;
        let own = match start {
            Start::Latest => SystemTime::now(),
            Start::Time(time) if time <= SystemTime::now() => time,
            _ => return Ok(start),
        };
        let link = self.job.link();
        let since = self.region.covered_since(link, until_deleted).await.map_err(Error::other)?;
        Ok(since.filter(|since| *since < own).map_or(start, Start::Time))
    }

    async fn stay_paused(&self, topic: &ManagedLedger) -> Result<Started<'a>, Error> {
        let Job { remote, options, replication, .. } = self.job;
        let cursor = self.open_cursor(topic).await?;
        cursor.close().await.map_err(Error::other)?;
        replication.set_quarantine(cursor.progress().kept.len());
        replication.set_loss(loss::summary(self.region, &cursor, remote.name()).await);
        replication.started(Phase::Paused(topic.clone(), cursor.mark_delete_offset()));
        match options.until_drained {
            true => Err(Error::found(paused())),
            false => Ok(Started::Paused(topic.clone())),
        }
    }

    async fn check_options(&self, cursor: &ManagedCursor) -> Result<(), Error> {
        let remote_topic = self.job.remote_topic();
        if !self.job.options.restore
            && let Some(earlier) = RunOptions::other_topic(&cursor.progress(), &remote_topic)
        {
            let refusal = mapped_elsewhere(&earlier, &remote_topic);
            // Other processes report only what is stored. A single run leaves no trace, unless the
            // earlier mapping may have been the mistake.
            let is_lasting = match self.job.options.until_drained {
                true => earlier != self.job.topic(),
                false => self.region.is_shared(),
            };
            if is_lasting {
                stops::record_retry(cursor.ledger(), self.job.remote.name(), &refusal.detail).await;
            }
            return Err(Error::found(refusal));
        }
        if compare_options(self.job, cursor).await? {
            Box::pin(refuse_forwardable(self.job, cursor)).await?;
        }
        Ok(())
    }

    async fn begin_restore(
        &self,
        topic: &EmbeddedTopic,
        cursor: &ManagedCursor,
    ) -> Result<(), Error> {
        let Job { remote, replication, .. } = self.job;
        let plan = topic.plan_restore(self.region.name(), remote.name()).await;
        let mut plan = plan.map_err(|it| Error::other(format!("cannot plan the restore: {it}")))?;
        if !remote.producer.keeps_watermark() {
            plan = plan.without_handshake();
        }
        let gone = loss::unrecoverable(cursor.ledger(), &cursor.progress()).await;
        restore::begin(cursor, &plan, remote.diagnostics.is_some()).await?;
        if let Some((what, entries)) = gone {
            tracing::warn!(topic = replication.topic(), remote = remote.name(), "{what}");
            replication.report_dropped(Cause::Skip, entries);
        }
        Ok(())
    }

    /// Runs one replicator, closes its cursor, and records why it stopped.
    async fn replicate(&self, running: Running<'_>, mut evidence: Evidence<'_>) -> Next {
        let (log, stall) = (evidence.topic.log_id(), Notify::new());
        let first_contact = async {
            if running.cursor.progress().last_published.is_some() {
                let _ = timeout(FIRST_CONTACT_TIMEOUT, stall::handshake(&running.replicator)).await;
            }
            self.watch.allow_trimming();
            std::future::pending().await
        };
        let mut outcome = tokio::select! {
            biased;
            never = evidence.follow(&running.replicator, &stall) => match never {},
            never = first_contact => never,
            outcome = self.outcome(&running, log, &stall) => outcome,
        };
        let _ = timeout(STOP_TIMEOUT, evidence.pass_on(&running.replicator)).await;
        let Running { ref cursor, replicator, probe, knew_loss, .. } = running;
        let (topic, remote) = (cursor.ledger(), self.job.remote.name());
        if !self.job.options.restore && is_recreated(cursor, &replicator).await {
            let _turn = self.job.replication.turn().await;
            let next = search::position_at(topic, cursor.mark_delete_offset());
            if let Ok(Ok(_)) = timeout(STOP_TIMEOUT, replicator.seek(next)).await {
                outcome = Outcome::Outdated;
            }
        }
        // After the shutdown, the reason is only "stopped".
        let mut why = replicator.diagnose();
        replicator.shutdown(self.job.replication.stop_timeout()).await;
        if continue_removed(cursor, log, &why.why.reason).await {
            outcome = Outcome::Outdated;
        }
        let closed = cursor.close().await;
        why.why.backlog = cursor.backlog();
        let acknowledged = cursor.mark_delete_offset();
        let unfinished = why.why.backlog > 0 || cursor.progress().releases();
        let reason = Some(&why.why.reason);
        let (reason, phase, next) = match (&outcome, closed) {
            (Outcome::RemoteIsEmpty, Ok(())) => (None, Phase::Starting, Next::Restore),
            // The handshake has found that the remote lost everything.
            (Outcome::Blocked(_), Ok(()))
                if self.job.options.restore
                    && probe.is_none()
                    && restore::is_empty(&cursor.progress()) =>
            {
                (None, Phase::Starting, Next::Restore)
            }
            // A replicator stops when it has stored a loss after a failback. The next one reports it.
            (Outcome::Crashed(_) | Outcome::Blocked(_), Ok(()))
                if stall::has_crashed(&why.why)
                    && !knew_loss
                    && cursor.progress().loss.is_some() =>
            {
                (reason, Phase::Starting, Next::Reload)
            }
            (Outcome::Outdated, _) => (reason, Phase::Starting, Next::Reload),
            (Outcome::Blocked(cause), _) => {
                let lost = loss::unresolved(self.region, cursor, remote).await;
                let remedies = lost
                    .filter(|_| !self.job.options.restore)
                    .map(|it| it.remedies)
                    .unwrap_or_default();
                let found = Finding { remedies, ..Finding::new("failed", cause) };
                let found = loss::notes(self.region, cursor, remote)
                    .await
                    .into_iter()
                    .fold(found, Finding::and);
                (reason, Phase::Failed(Error::found(found)), STOPPED)
            }
            // It is retried, because a change at the remote can resolve it too.
            (Outcome::Crashed(cause), _) if failback::explain(&cursor.progress()).is_some() => {
                (reason, Phase::Failed(Error::refusal(cause)), Next::Retry)
            }
            (Outcome::Crashed(cause), _) => {
                let rejoin = has_conflict(&cursor.progress()).then_some(Remedy::Rejoin);
                let found = Finding::new("failed", cause).remedy(rejoin);
                (reason, Phase::Failed(Error::other(cause).with_finding(found)), Next::Retry)
            }
            (Outcome::Parked { .. } | Outcome::RemoteIsEmpty, Err(error)) => {
                (None, Phase::Failed(Error::other(error)), Next::Retry)
            }
            (Outcome::Drained | Outcome::Stopped, Err(error)) => {
                stops::record(topic, remote, Some(&error.to_string())).await;
                self.job.warn(&error);
                self.job.replication.detach(&why, Phase::Failed(Error::other(error)));
                return STOPPED;
            }
            (Outcome::Drained, Ok(())) => {
                let quarantined = self.job.replication.snapshot().counters.quarantined;
                if cursor.progress().kept.len() as u64 > quarantined {
                    self.job.replication.add_notice(
                        "the remote lacks entries that are in quarantine; see georepl quarantine list",
                    );
                }
                (reason.filter(|_| unfinished), Phase::Stopped, Next::Finish(Finish::Drained))
            }
            (Outcome::Stopped, Ok(())) => (reason.filter(|_| unfinished), Phase::Stopped, STOPPED),
            // A pause does not resolve it.
            (Outcome::Parked { .. }, Ok(())) if stall::is_conflict(&why.why) => {
                (reason, Phase::Starting, Next::Reload)
            }
            (Outcome::Parked { .. }, Ok(())) if unfinished => (None, Phase::Starting, Next::Reload),
            // After a pause, the reload that it has requested ends the wait at once.
            (Outcome::Parked { .. }, Ok(())) => {
                let phase = Phase::Idle(topic.clone(), acknowledged);
                (None, phase, Next::Idle(topic.clone(), acknowledged))
            }
        };
        match (&outcome, &phase) {
            // The replicator has succeeded, and the rest of a restore has failed or was refused.
            (Outcome::Blocked(_), Phase::Failed(cause))
                if why.state() == ReplicationState::Replicating || probe.is_some() =>
            {
                let option = if self.job.options.restore { "; the run had --restore" } else { "" };
                stops::record(topic, remote, Some(&format!("{cause}{option}"))).await;
            }
            _ => stops::record_reason(topic, remote, reason).await,
        }
        if let Phase::Failed(cause) = &phase {
            self.job.warn(cause);
        }
        self.job.replication.detach(&why, phase);
        next
    }

    async fn outcome(&self, running: &Running<'_>, log: u64, stall: &Notify) -> Outcome {
        let Job { remote, options, replication, .. } = self.job;
        let Running { cursor, replicator, transfer, probe, .. } = running;
        let record = |reason: Option<Reason>| async move {
            stops::record_reason(cursor.ledger(), remote.name(), reason.as_ref()).await;
            stall.notify_one();
        };
        let monitor = monitor::run(
            record,
            (replicator, replication),
            options.stop_when_blocked,
            !options.until_drained,
        );
        let work = async {
            let outcome = tokio::select! {
                outcome = drain(replicator), if options.until_drained => outcome,
                cause = transfer.follow(cursor, replicator) => Outcome::Blocked(cause.to_string()),
            };
            if matches!(outcome, Outcome::Drained)
                && let Err(error) = transfer.finish(cursor).await
            {
                return Outcome::Blocked(error.to_string());
            }
            outcome
        };
        tokio::select! {
            biased;
            verdict = restore::verdict(cursor, replicator, probe.as_deref(), remote), if options.restore => {
                verdict.map_or_else(Outcome::Blocked, |()| Outcome::RemoteIsEmpty)
            }
            outcome = work => outcome,
            () = replication.stop_requested() => Outcome::at_stop(replicator),
            why = monitor => Outcome::of(&why),
            () = recheck::loss_outdated(self.job, replicator) => Outcome::Outdated,
            never = recheck::while_quiet(self.job, replicator) => match never {},
            () = predecessor_found(cursor, replicator, log), if !options.restore => Outcome::Outdated,
            turn = self.park(replicator) => Outcome::Parked { _turn: turn },
        }
    }

    /// Waits until the replicator is idle or has to be replaced, and no operation is using it.
    async fn park(&self, replicator: &Replicator) -> OwnedMutexGuard<()> {
        let is_done = || replicator.is_idle() || stall::is_complete(&replicator.why());
        // The replicator of a terminated topic stops instead of becoming idle.
        let terminated = async || {
            let mut state = replicator.watch();
            while !is_done() {
                state.changed().await.expect("the replicator owns the sender");
            }
            sleep(self.job.idle_timeout).await;
        };
        loop {
            tokio::select! {
                () = self.job.replication.reload_requested() => return self.job.replication.turn().await,
                () = self.watch.handshake_outdated(self.job) => return self.job.replication.turn().await,
                () = replicator.idle() => {}
                () = terminated(), if !self.job.options.idle_timeout.is_zero() => {}
            }
            let turn = self.job.replication.turn().await;
            if is_done() {
                return turn;
            }
        }
    }
}
