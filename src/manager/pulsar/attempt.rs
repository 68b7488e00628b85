//! One attempt to replicate a topic of a Pulsar source.
//!
//! The supervisor stays connected to the anchor while it is idle, paused or blocked. An operator's
//! change, from any process, disconnects it, and the next attempt reads the changed record.

use std::sync::Arc;
use std::time::Duration;

use georepl_replicator::metrics::ReplicationState;
use georepl_replicator::pulsar::__private::Ages;
use georepl_replicator::pulsar::source::{Begin, CursorError, CursorOptions};
use georepl_replicator::pulsar::{PulsarCursor, PulsarSource};
use georepl_replicator::source::LogSource;
use georepl_replicator::{OpenError, RemoteProducer, Replicator};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::anchor_watch::{AnchorWatch, BACKLOG_INTERVAL};
use super::transfer::{self, Failure, Following, PulsarTransfer};
use crate::error::{self, Error, ErrorKind};
use crate::finding::Finding;
use crate::manager::assess::{Assessment, Reason, mapped_elsewhere, paused};
use crate::manager::attempt::options::compare_options;
use crate::manager::attempt::recheck;
use crate::manager::attempt::{
    Next, Outcome, STOPPED, drain, in_turn, missing, run_replicator, wait_to_retry,
};
use crate::manager::job::Job;
use crate::manager::replication::{Finish, Phase};
use crate::manager::{Cause, Snapshot, Start, monitor, stall};
use crate::source::pulsar::{
    Anchor, Notes, ORIGIN, Obstacle, RestoreWatch, clear_stall, describe_gap, record_stall,
    take_unreported,
};
use crate::source::{RunOptions, cut, remote_loss};

const STANDBY_DELAY: Duration = Duration::from_secs(2);
const STANDBY_DELAY_PER_TOPIC: Duration = Duration::from_millis(8);
/// A broker also fails to load topics while its bookies restart.
const LOAD_TIME_MAX: Duration = Duration::from_secs(20);
const REMOTE_LOAD_TIME_MAX: Duration = Duration::from_secs(10);
const UNLOADS_MAX: u64 = 4;

struct PulsarAttempt<'a> {
    job: &'a Job,
    source: &'a Arc<PulsarSource>,
    transfer: Box<dyn PulsarTransfer + 'a>,
    unloadable_since: &'a Mutex<Option<Instant>>,
}

struct Running<'a> {
    replicator: Replicator,
    following: Box<dyn Following + 'a>,
}

pub(crate) async fn attempt(job: &Job, unloadable_since: &Mutex<Option<Instant>>) -> Next {
    let source = job.source.pulsar().expect("a source is Pulsar or a region");
    let transfer = transfer::from_pulsar(job, source);
    Box::pin(PulsarAttempt { job, source, transfer, unloadable_since }.run()).await
}

/// Lets the producer of a Pulsar remote notice that its topic was lost.
pub(crate) fn guard(
    job: &Job,
    cursor: Arc<dyn LogSource>,
    producer: Arc<dyn RemoteProducer>,
) -> Arc<dyn RemoteProducer> {
    let Some(client) = job.remote.pulsar() else { return producer };
    let origin = job.source.pulsar().map(|it| (it.clone(), job.topic().to_owned()));
    client.guard(producer, cursor, origin, job.options.until_drained)
}

impl PulsarAttempt<'_> {
    async fn run(self) -> Next {
        let replication = &self.job.replication;
        let ages = Ages(replication.metrics());
        ages.expect_source();
        if !self.job.remote.carry.subscriptions.is_empty() {
            ages.expect_sync();
        }
        let has_seen_anchor = !replication.progress().backlog_unknown;
        let open = async {
            self.transfer.verify_source().await?;
            if !has_seen_anchor {
                self.transfer.admit().await?;
            }
            Ok::<_, Error>(self.open().await)
        };
        let opened = tokio::select! {
            admitted = Box::pin(in_turn(self.job, open)) => match admitted {
                Ok(opened) => opened,
                Err(refusal) => {
                    self.keep_standby(true);
                    return self.remote_failed(&refusal);
                }
            },
            () = replication.stop_requested() => return STOPPED,
        };
        if !opened.as_ref().is_err_and(CursorError::is_storage_failure) {
            *self.unloadable_since.lock() = None;
        }
        self.keep_standby(!matches!(
            opened,
            Err(CursorError::Standby(_) | CursorError::NotFound(_))
        ));
        match &opened {
            Ok(cursor) => ages.follow(cursor),
            Err(CursorError::Standby(_) | CursorError::NotFound(_)) => ages.forget(),
            Err(_) => {}
        }
        let cursor = match opened {
            Ok(cursor) => cursor,
            Err(error) if error.is_storage_failure() && self.unloadable_for() > LOAD_TIME_MAX => {
                let detail = format!("the brokers respond, but cannot load the topic: {error}");
                self.wait_for(Reason::NOT_OPENED, Reason::NOT_OPENED.finding(detail));
                return Next::Retry;
            }
            Err(error) => return self.source_failed(error),
        };
        tokio::select! {
            next = Box::pin(self.own(cursor.clone())) => next,
            never = self.watch(&cursor).quota(self.source) => match never {},
        }
    }

    /// `is_owner` is false if another process has the topic, or if that is deleted.
    fn keep_standby(&self, is_owner: bool) {
        let Job { remote, options, replication, .. } = self.job;
        let is_standby = remote.pulsar().is_some()
            && !remote.carry.subscriptions.is_empty()
            && !options.until_drained;
        replication.update_pulsar(|state| state.keeps_standby = is_standby && is_owner);
    }

    async fn own(&self, cursor: Arc<PulsarCursor>) -> Next {
        let replication = &self.job.replication;
        let started = tokio::select! {
            biased;
            () = replication.stop_requested() => Err(STOPPED),
            error = cursor.closed() => Err(self.source_failed(error)),
            started = Box::pin(self.keep_starting(&cursor)) => started,
        };
        match started {
            Ok(running) => Box::pin(self.replicate(&cursor, running)).await,
            // It has replicated nothing, so a failed close loses no position.
            Err(next) => match (cursor.close().await, next) {
                // An unload at the source has caused the failure.
                (Err(error @ CursorError::Unavailable(_)), Next::Retry)
                    if self.may_blame_unload() =>
                {
                    self.source_failed(error)
                }
                (_, next) => next,
            },
        }
    }

    async fn open(&self) -> Result<Arc<PulsarCursor>, CursorError> {
        let (topic, remote) = self.job.link();
        let mut options = CursorOptions::default();
        options.start = match self.job.options.start {
            Start::Earliest => Begin::Earliest,
            Start::Latest => Begin::Latest,
            Start::Time(time) => Begin::Time(time),
            Start::Replicator => Begin::Subscription(self.source.replicator_cursor(remote)),
        };
        let opened = self.source.open(topic, remote, &options).await;
        if let Err(error) = &opened {
            if matches!(error, CursorError::Unavailable(_) | CursorError::Refused(_)) {
                self.note_stored_backlog().await;
            }
            self.transfer.fail(Failure::NotOpened(error)).await;
        }
        opened
    }

    fn unloadable_for(&self) -> Duration {
        self.unloadable_since.lock().get_or_insert_with(Instant::now).elapsed()
    }

    /// A refusal can also make the broker close the topic, and that recurs with every attempt.
    fn may_blame_unload(&self) -> bool {
        self.job.replication.snapshot().counters.restarts < UNLOADS_MAX
    }

    /// The admin API may respond although the anchor does not open.
    async fn note_stored_backlog(&self) {
        let (topic, remote) = self.job.link();
        if let Ok(state) = self.source.inspect(topic).await
            && let Some(anchor) = state.anchors.get(remote)
        {
            let gap = anchor.gap.map(describe_gap);
            self.job.replication.set_anchor(gap, anchor.backlog);
        }
    }

    /// Keeps the anchor while the remote fails, so that other processes see the owner and the cause.
    async fn keep_starting(&self, cursor: &Arc<PulsarCursor>) -> Result<Running<'_>, Next> {
        let mut failures = 0;
        loop {
            let next = match Box::pin(self.start(cursor)).await {
                Err(next @ (Next::Retry | Next::Reconnect)) => next,
                started => return started,
            };
            let is_outage = matches!(next, Next::Reconnect);
            let Snapshot { reason, detail, .. } = self.job.replication.snapshot();
            let detail = detail.unwrap_or_default();
            // The text of an outage changes with each attempt.
            let is_recorded = Notes::of(cursor).await.stall().is_some_and(|stall| {
                stall.reason.as_deref() == Some(reason) && (is_outage || stall.why == cut(&detail))
            });
            if failures == 0 || !is_recorded {
                record_stall(cursor, reason, &detail).await;
            }
            if self.job.options.until_drained && !is_outage {
                return Err(next);
            }
            failures = next.failures(failures);
            self.job.replication.metrics().measure_stored(&**cursor).await;
            wait_to_retry(self.job, failures).await;
        }
    }

    /// It does not return while the replication waits for an operator.
    async fn start(&self, cursor: &Arc<PulsarCursor>) -> Result<Running<'_>, Next> {
        let job = self.job;
        let has_seen_gap = job.replication.progress().gap.is_some();
        self.watch(cursor).report();
        self.transfer.announce().await.map_err(|error| self.remote_failed(&error))?;
        self.take_over(cursor, has_seen_gap).await.map_err(|error| self.source_failed(error))?;
        self.pass_obstacles(cursor).await?;
        self.prepare_remote(cursor).await?;
        self.check_remote(cursor).await?;
        // The remote's copies may have shown that an earlier anchor was lost.
        self.pass_obstacles(cursor).await?;

        let following = match in_turn(job, self.transfer.prepare(cursor)).await {
            Ok(following) => following,
            Err(error) if error.kind() == ErrorKind::Other && error.is_permanent() => {
                return Err(self.source_failed(CursorError::Refused(error.to_string())));
            }
            Err(error) => return Err(self.remote_failed(&error)),
        };
        let searched = Notes::update(cursor, |notes| {
            if notes.has_restored() {
                notes.restore = RestoreWatch::Off;
            }
        });
        searched.await.map_err(|error| self.source_failed(error))?;
        self.clear_stall(cursor).await;
        let producer = following.producer(guard(job, cursor.clone(), job.remote.producer.clone()));
        match run_replicator(job, cursor.clone(), None, producer).await {
            Ok(replicator) => Ok(Running { replicator, following }),
            Err(error) => Err(self.source_failed(CursorError::Unavailable(error.to_string()))),
        }
    }

    /// Replaces the previous owner's notes, and reports what operators have done since.
    async fn take_over(
        &self,
        cursor: &PulsarCursor,
        has_seen_gap: bool,
    ) -> Result<(), CursorError> {
        let (topic, remote) = self.job.link();
        Notes::update(cursor, |notes| {
            notes.evicted = 0;
            notes.shard = self.job.sharding.as_ref().map(|it| it.note(topic, remote));
        })
        .await?;
        // A command that ends soon leaves the count to a process that is monitored.
        if !self.job.options.until_drained {
            let skipped = take_unreported(cursor, self.job.link(), has_seen_gap).await?;
            self.job.replication.report_dropped(Cause::Skip, skipped);
        }
        Ok(())
    }

    async fn pass_obstacles(&self, cursor: &PulsarCursor) -> Result<(), Next> {
        let remote_topic = self.job.remote_topic();
        let Some(obstacle) = Anchor::of(cursor).await.obstacle(&remote_topic) else {
            return Ok(());
        };
        Err(match obstacle {
            Obstacle::Paused => {
                self.job.replication.set_loss(remote_loss(&cursor.progress()));
                self.hold(cursor, Reason::Paused, paused()).await
            }
            Obstacle::MappedTo(earlier) => {
                self.remote_refused(&Error::found(mapped_elsewhere(&earlier, &remote_topic))).await
            }
            Obstacle::Gap(gap) => {
                let closed = self.transfer.close_gap(cursor, gap).await;
                if closed.map_err(|error| self.remote_failed(&error))? {
                    return Err(Next::Reload);
                }
                // An operator may accept the gap and cut over without another run.
                self.prepare_remote(cursor).await?;
                self.hold(cursor, Reason::Gap, *describe_gap(gap).finding).await
            }
        })
    }

    /// Stores this run's options, and creates what the remote lacks.
    async fn prepare_remote(&self, cursor: &PulsarCursor) -> Result<(), Next> {
        match compare_options(self.job, cursor).await {
            Ok(true) => cursor.refuse_forwardable(self.job.remote.name.clone()).await,
            Ok(false) => {}
            Err(error) => return Err(self.remote_refused(&error).await),
        }
        match self.transfer.prepare_remote(cursor).await {
            Ok(()) => Ok(()),
            Err(error) if self.job.options.until_drained => {
                self.job.fail(error);
                Err(Next::Retry)
            }
            Err(error) => Err(self.remote_failed(&error)),
        }
    }

    /// Compares the anchor with what the remote has, and confirms a new one.
    async fn check_remote(&self, cursor: &PulsarCursor) -> Result<(), Next> {
        let anchor = Anchor::of(cursor).await;
        if anchor.gap.is_some_and(|gap| gap.blocks()) {
            return Ok(());
        }
        let has_copies = match in_turn(self.job, self.transfer.check(cursor, &anchor)).await {
            Ok(has_copies) => has_copies,
            Err(error) if error.known_cause() == Some(error::Cause::UnreadableNamesake) => {
                return Err(self.source_failed(CursorError::Refused(error.to_string())));
            }
            Err(error) => return Err(self.remote_refused(&error).await),
        };
        if !anchor.is_new {
            return Ok(());
        }
        if self.job.options.start != Start::Earliest {
            let noted = Notes::update(cursor, |notes| notes.add_move(ORIGIN..cursor.place(), 1));
            noted.await.map_err(|error| self.source_failed(error))?;
        }
        cursor.confirm(has_copies).await.map_err(|error| self.source_failed(error))
    }

    /// A run that leaves the subscriptions out has not resolved their failure.
    async fn clear_stall(&self, cursor: &PulsarCursor) {
        let omits_sync = self.job.remote.carry.subscriptions.is_empty()
            && !RunOptions::of(&cursor.progress()).carry.subscriptions.is_empty();
        if !(omits_sync && Notes::of(cursor).await.is_stalled_by(Reason::SyncFailed.name())) {
            clear_stall(cursor).await;
        }
    }

    async fn remote_refused(&self, error: &Error) -> Next {
        if error.is_permanent() {
            self.transfer.fail(Failure::Refused).await;
        }
        self.remote_failed(error)
    }

    fn remote_failed(&self, error: &Error) -> Next {
        let lacks_admin = self.job.options.until_drained
            && self.job.remote.pulsar().is_some_and(|client| client.admin_has_only_failed());
        let may_pass = if OpenError::names_storage_failure(&error.to_string()) {
            self.unloadable_for() < REMOTE_LOAD_TIME_MAX
        } else {
            error.kind() == ErrorKind::Unreachable && !lacks_admin
        };
        if may_pass {
            self.wait_for(Reason::CONNECTING, error.finding().context("connecting to the remote"));
            return Next::Reconnect;
        }
        let finding = error.finding().context("cannot write to the remote");
        self.wait_for(Reason::REMOTE_NOT_WRITABLE, finding);
        Next::Retry
    }

    /// Runs one replicator until it has an outcome. `None` if the anchor has to be opened again.
    async fn outcome(&self, cursor: &PulsarCursor, running: &mut Running<'_>) -> Option<Outcome> {
        let Job { options, replication, .. } = self.job;
        let Running { replicator, following } = running;
        let record = |reason: Option<georepl_replicator::Reason>| async move {
            replication.set_loss(remote_loss(&cursor.progress()));
            match reason {
                Some(reason) => record_stall(cursor, reason.name(), &reason.to_string()).await,
                None => clear_stall(cursor).await,
            }
        };
        let monitor =
            monitor::run(record, (replicator, replication), options.stop_when_blocked, false);
        let watch = self.watch(cursor);
        tokio::select! {
            biased;
            _ = cursor.closed() => None,
            _ = cursor.blocked() => None,
            outcome = drain(replicator), if options.until_drained => Some(outcome),
            () = replication.stop_requested() => Some(Outcome::at_stop(replicator)),
            why = monitor => Some(Outcome::of(&why)),
            () = self.loss_outdated_without_evicted(replicator, cursor) => None,
            () = self.until_scalable() => None,
            never = watch.losses() => match never {},
            never = watch.shard() => match never {},
            never = recheck::while_quiet(self.job, replicator) => match never {},
            cause = watch.transactions() => Some(Outcome::Blocked(cause)),
            () = following.follow(cursor) => None,
        }
    }

    async fn finish(
        &self,
        cursor: &PulsarCursor,
        following: &mut dyn Following,
    ) -> Result<(), Error> {
        tokio::select! {
            finished = following.finish(cursor) => finished,
            error = cursor.closed() => Err(error.into()),
            () = self.job.replication.stop_requested() => Err(Error::other(
                "stopped before the subscriptions and the schemas were copied; run it again",
            )),
        }
    }

    /// Runs one replicator, closes the cursor, and records why it stopped.
    async fn replicate(&self, cursor: &PulsarCursor, mut running: Running<'_>) -> Next {
        let replication = &self.job.replication;
        let mut outcome = Box::pin(self.outcome(cursor, &mut running)).await;
        let Running { replicator, mut following } = running;
        let mut unfinished = None;
        if matches!(outcome, Some(Outcome::Drained))
            && let Err(error) = self.finish(cursor, &mut *following).await
        {
            outcome = Some(Outcome::Blocked(error.to_string()));
            unfinished = Some(error.finding());
        }
        let is_unfinished = unfinished.is_some();
        following.stop(cursor).await;
        let mut why = replicator.diagnose();
        replicator.shutdown(replication.stop_timeout()).await;
        match &outcome {
            Some(Outcome::Drained) => self.clear_stall(cursor).await,
            Some(_) if stall::is_blocked(&why.why) => {
                record_stall(cursor, why.why.reason.name(), &why.why.reason.to_string()).await;
            }
            Some(Outcome::Blocked(cause)) if is_unfinished => {
                record_stall(cursor, Reason::SyncFailed.name(), cause).await;
            }
            _ => {}
        }
        let closed = cursor.close().await;
        why.why.backlog = cursor.backlog();
        self.watch(cursor).report();
        // An unload at the source has caused the failure.
        let is_unloaded = matches!(closed, Err(CursorError::Unavailable(_)));
        outcome.take_if(|_| is_unfinished && is_unloaded && self.may_blame_unload());
        let (phase, next) = match (outcome, closed) {
            (Some(Outcome::Blocked(cause)), _) => (
                Phase::Failed(unfinished.map_or_else(|| Error::other(cause), Error::found)),
                STOPPED,
            ),
            (Some(Outcome::Stopped), Err(error)) => (
                Phase::Failed(Error::other(format!("cannot store the position: {error}"))),
                STOPPED,
            ),
            (Some(Outcome::Stopped), Ok(())) if cursor.evicted() > 0 => {
                let cause = "stopped with entries that the source has deleted; the next start reports a gap";
                (Phase::Failed(Error::other(cause)), STOPPED)
            }
            (Some(Outcome::Stopped), Ok(())) => (Phase::Stopped, STOPPED),
            (_, Err(error)) => {
                replication.detach(&why, Phase::Starting);
                return self.source_failed(error);
            }
            // It stays stuck while the next attempt asks the remote again.
            (None, Ok(())) if let Some(loss) = remote_loss(&cursor.progress()) => {
                (Phase::Waiting(Reason::REMOTE_BEHIND, Box::new(loss)), Next::Reload)
            }
            // The next attempt reports the gap.
            (None, Ok(())) => (Phase::Starting, Next::Reload),
            (Some(Outcome::Drained), Ok(())) if cursor.gap().is_some_and(|gap| gap.blocks()) => {
                (Phase::Starting, Next::Reload)
            }
            (Some(Outcome::Drained), Ok(())) => (Phase::Stopped, Next::Finish(Finish::Drained)),
            (Some(_), Ok(())) => (Phase::Failed(Error::other(&why)), Next::Retry),
        };
        if let Phase::Failed(cause) = &phase {
            self.job.warn(cause);
        }
        replication.detach(&why, phase);
        next
    }

    /// A new replicator would not have the entries that the source has deleted.
    async fn loss_outdated_without_evicted(&self, replicator: &Replicator, cursor: &PulsarCursor) {
        recheck::loss_outdated(self.job, replicator).await;
        while cursor.evicted() > 0 {
            recheck::loss_outdated(self.job, replicator).await;
        }
    }

    /// Returns once the topic has been migrated to a scalable one. The next attempt refuses it.
    async fn until_scalable(&self) {
        let topic = self.job.topic();
        while !matches!(self.source.refuse_scalable(topic).await, Err(CursorError::Refused(_))) {
            tokio::time::sleep(self.source.survey_interval()).await;
        }
    }

    /// Keeps the anchor until an operator's change closes the cursor.
    async fn hold(&self, cursor: &PulsarCursor, reason: Reason, finding: Finding) -> Next {
        self.watch(cursor).report();
        self.wait_for(reason, finding.clone());
        let mut was_empty = cursor.backlog() == 0;
        self.transfer.fail(Failure::Held { cause: &finding.detail, cursor }).await;
        if self.job.options.until_drained
            || (reason == Reason::Gap && self.job.options.stop_when_blocked)
        {
            self.job.replication.started(Phase::Failed(Error::found(finding)));
            return STOPPED;
        }
        // The backlog keeps growing.
        loop {
            self.job.replication.metrics().measure_stored(cursor).await;
            let _ = tokio::time::timeout(BACKLOG_INTERVAL, self.watch(cursor).shard()).await;
            self.watch(cursor).report();
            if was_empty && cursor.backlog() > 0 {
                self.transfer.fail(Failure::Held { cause: &finding.detail, cursor }).await;
                was_empty = false;
            }
        }
    }

    fn source_failed(&self, error: CursorError) -> Next {
        let detail = error.to_string();
        match error {
            CursorError::NotFound(_) => {
                self.job.replication.report_deleted();
                missing(self.job, error.into())
            }
            CursorError::Standby(_)
                if self.job.options.until_drained
                    && self.job.replication.snapshot().counters.restarts == 0 =>
            {
                let message =
                    format!("{detail}; stop it, or use --follow to take over when it exits");
                self.job.fail(
                    Error::found(Finding::with_figures("standby", message))
                        .with_cause(error::Cause::Standby),
                );
                STOPPED
            }
            CursorError::Standby(_) => {
                self.wait_for(
                    Reason::Standby,
                    Finding::with_figures(
                        "standby",
                        format!("{detail} in cluster {}", self.source.name()),
                    ),
                );
                // Each replication to the remote holds its quota.
                let topics = u32::try_from(Arc::strong_count(&self.job.quota)).unwrap_or(u32::MAX);
                Next::Standby(STANDBY_DELAY.max(STANDBY_DELAY_PER_TOPIC * topics))
            }
            CursorError::Unavailable(_) => {
                self.wait_for(Reason::SourceUnavailable, Reason::SourceUnavailable.finding(detail));
                Next::Reconnect
            }
            _ => {
                self.wait_for(Reason::SourceRefused, Reason::SourceRefused.finding(detail));
                Next::Retry
            }
        }
    }

    const fn watch<'b>(&'b self, cursor: &'b PulsarCursor) -> AnchorWatch<'b> {
        AnchorWatch { job: self.job, cursor }
    }

    fn wait_for(&self, reason: Reason, finding: Finding) {
        let (topic, remote) = self.job.link();
        let is_new = self.job.replication.progress().waiting.as_deref() != Some(reason.name());
        // Every unload causes it. The daemon and `replicate` log a stall that lasts.
        let is_routine = reason == Reason::SourceUnavailable;
        self.job.replication.started(Phase::Waiting(reason, Box::new(finding)));
        let Assessment { state, detail, .. } = self.job.replication.assessment();
        match state {
            _ if !is_new => {}
            ReplicationState::Blocked | ReplicationState::Retrying if !is_routine => {
                self.job.warn(&detail)
            }
            _ => tracing::info!(topic, remote, "{detail}"),
        }
    }
}
