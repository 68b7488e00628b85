//! The task behind a replication. It runs one replicator after another.
//!
//! Between two replicators it holds no cursor and no session. It then waits for a retry delay, for
//! the next publish, for an operator, or for another process to release the topic.

#[cfg(feature = "pulsar")]
mod backup;
#[cfg(feature = "pulsar")]
mod migration;
mod options;
#[cfg(feature = "pulsar")]
mod policies;
#[cfg(feature = "pulsar")]
mod pulsar;
#[cfg(feature = "pulsar")]
mod runs;

use std::convert::Infallible;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use georepl_cursor::{ManagedCursor, ManagedLedger, Offset, StartAt};
use georepl_replicator::failback;
use georepl_replicator::metrics::ReplicationState;
use georepl_replicator::source::LogSource;
use georepl_replicator::{
    Diagnosis, EmbeddedTopic, Reason, RemoteProducer, Replicator, StopReason, WithSchemas,
};
use georepl_storage::{Advice, Backoff};
use parking_lot::Mutex;
use tokio::sync::{OwnedMutexGuard, watch};
use tokio::time::{Instant, sleep, timeout};

use super::assess::{self, describe, describe_pause};
use super::options::Options;
use super::remote::{Quota, Remote};
use super::replication::{Finish, Phase, Replication, STOP_TIMEOUT};
use super::restore::Probe;
use super::slots::Slot;
use super::{Cause, Retries, Start, monitor, repeats, restore, stall};
use crate::error::{Error, ErrorKind};
use crate::region::{Hold, Region};
use crate::source::TopicSource;
use crate::source::region::{lookup, loss, pause, search, stops};

const RESTART: Backoff =
    Backoff { first: Duration::from_secs(1), longest: Duration::from_secs(15) };
/// The delay after a transient failure doubles only so often.
const RECONNECTS: u32 = 3;
/// A start that takes longer no longer counts as concurrent, so that topics whose storage hangs do
/// not keep the others from starting.
const SLOW_START: Duration = Duration::from_secs(2);
/// An idle replication repeats its handshake after so many idle timeouts, and the last one for ever.
/// Each handshake writes metadata on both sides, so topics that stay quiet get fewer.
const RECHECK_AFTER_TIMEOUTS: [u32; 3] = [5, 25, 120];
const RECHECK_SPACING: Duration = Duration::from_millis(200);
/// The idle timeout of a replicator that was started only for its handshake.
const RECHECK_IDLE_TIMEOUT: Duration = Duration::from_millis(500);

pub(super) struct Supervisor {
    #[cfg(feature = "pulsar")]
    pub(super) sharding: Option<super::shard::Sharding>,
    pub(super) source: Arc<dyn TopicSource>,
    pub(super) remote: Remote,
    pub(super) quota: Arc<Quota>,
    pub(super) options: Options,
    /// That of the next replicator.
    pub(super) idle_timeout: Duration,
    pub(super) replication: Replication,
    /// Keeps a region's topic from being trimmed until the remote has its cursor.
    pub(super) hold: Option<Hold>,
    /// Subscribed before each replicator starts. See [`EmbeddedTopic::watch_restores`].
    pub(super) restores: Mutex<Option<watch::Receiver<(u64, bool, u64)>>>,
    /// Where a region's topic ended at the first attempt.
    pub(super) first_end: OnceLock<Offset>,
    /// Since when failed storage has kept the topic from opening, at a Pulsar source or its remote.
    #[cfg(feature = "pulsar")]
    pub(super) unloadable_since: Mutex<Option<tokio::time::Instant>>,
    /// When the wait before this attempt began. Policies that were synced since then are current.
    #[cfg(feature = "pulsar")]
    pub(super) attempt_start: Mutex<Instant>,
}

/// What follows an attempt to replicate.
#[cfg_attr(not(feature = "pulsar"), expect(dead_code, reason = "some are for a Pulsar source"))]
enum Next {
    Finish(Finish),
    /// The topic does not exist.
    Missing,
    Retry,
    /// A retry after a transient failure, also for a replication that only drains the backlog.
    Reconnect,
    /// Another process owns the anchor. Try again after this time.
    Standby(Duration),
    /// Wait for entries after the offset.
    Idle(ManagedLedger, Offset),
    Paused(ManagedLedger),
    OwnedElsewhere(Arc<Region>),
    Reload,
    /// The remote has nothing of this source, so the restore can begin.
    Restore,
}

/// Why one replicator ended.
enum Outcome {
    Drained,
    Stopped,
    /// It is idle, or an operator has paused it. No operation runs until its cursor is closed.
    Parked {
        _turn: OwnedMutexGuard<()>,
    },
    /// Another handshake may succeed. For example, the remote may have been restored.
    Outdated,
    /// The probe has found no watermark.
    RemoteIsEmpty,
    /// An operator has to act.
    Blocked(String),
    /// It lost its cursor. A new replicator may succeed.
    Crashed(String),
}

impl Outcome {
    fn at_stop(replicator: &Replicator) -> Self {
        match replicator.diagnose() {
            it if stall::is_blocked(&it.why) => Self::Blocked(describe(&it)),
            _ => Self::Stopped,
        }
    }

    /// From the reason for which the monitor has returned.
    fn of(diagnosis: &Diagnosis) -> Self {
        match stall::has_crashed(&diagnosis.why) {
            true => Self::Crashed(diagnosis.why.to_string()),
            false => Self::Blocked(describe(diagnosis)),
        }
    }
}

enum Started {
    /// With whether the cursor knew of a loss at the remote before.
    Running(Arc<ManagedCursor>, Replicator, Option<Arc<Probe>>, bool),
    Paused(ManagedLedger),
}

/// Finishes the replication when its task ends, also by a panic or a runtime shutdown.
struct FinishOnDrop {
    replication: Replication,
    slot: Option<Slot>,
    finish: Option<Finish>,
}

impl Drop for FinishOnDrop {
    fn drop(&mut self) {
        let failure = || "the replication task panicked or was cancelled".to_owned();
        let failure = self.finish.is_none().then(failure);
        // A caller that has seen the end can start the replication again at once.
        if let Some(slot) = self.slot.take() {
            let has_failed = failure.is_some() || self.replication.progress().failed.is_some();
            slot.free(&self.replication, has_failed);
        }
        self.replication.finish(self.finish.unwrap_or(Finish::StoppedOrFailed), failure);
    }
}

impl Supervisor {
    pub(super) fn spawn(self, slot: Slot) {
        let replication = self.replication.clone();
        let guard = FinishOnDrop { replication, slot: Some(slot), finish: None };
        #[cfg(feature = "pulsar")]
        self.select();
        let mut supervisor = Box::new(self);
        tokio::spawn(async move {
            let mut guard = guard;
            let finish = supervisor.run().await;
            #[cfg(feature = "pulsar")]
            supervisor.remote.selection.forget(supervisor.replication.topic());
            // An operation on the cursor relies on the slot.
            let _turn = timeout(STOP_TIMEOUT, supervisor.replication.turn()).await;
            guard.finish = Some(finish);
            drop((supervisor, guard));
        });
    }

    async fn run(&mut self) -> Finish {
        let (mut failures, mut was_parked, mut remote_is_empty) = (0_u32, false, false);
        let mut rechecks = 0;
        loop {
            let start = Instant::now();
            // Boxed, so that a waiting supervisor is small.
            let next = match Box::pin(self.attempt(was_parked, remote_is_empty)).await {
                Next::Finish(finish) => return finish,
                Next::Missing | Next::Retry | Next::OwnedElsewhere(_)
                    if self.options.until_drained =>
                {
                    return Finish::StoppedOrFailed;
                }
                next => next,
            };
            failures = match next {
                Next::Retry if start.elapsed() < RESTART.longest => failures.saturating_add(1),
                Next::Reconnect if start.elapsed() < RESTART.longest => {
                    RECONNECTS.min(failures + 1)
                }
                _ => 0,
            };
            was_parked = matches!(next, Next::Idle(..) | Next::Paused(_) | Next::Reload);
            remote_is_empty = matches!(next, Next::Restore);
            if matches!(next, Next::Missing) {
                self.options = self.options.for_new_topic();
            }
            self.idle_timeout = self.options.idle_timeout;
            tokio::select! {
                biased;
                () = self.replication.stop_requested() => return Finish::StoppedOrFailed,
                () = self.replication.reload_requested() => {}
                () = self.restore_noticed(), if matches!(next, Next::Idle(..) | Next::Retry) => {}
                () = self.wait(&next, failures) => rechecks = 0,
                () = self.recheck_due(rechecks), if matches!(next, Next::Idle(..)) => {
                    rechecks += 1;
                    self.idle_timeout = self.idle_timeout.min(RECHECK_IDLE_TIMEOUT);
                }
            }
            if matches!(next, Next::Idle(..)) {
                self.replication.wake();
            }
        }
    }

    /// Waits until a restore on either side makes the last handshake out of date. Cancel-safe.
    async fn restore_noticed(&self) {
        let restores = self.restores.lock().clone().filter(|_| !self.options.until_drained);
        if let Some(mut restores) = restores
            && restores.changed().await.is_ok()
        {
            return;
        }
        std::future::pending().await
    }

    /// Only a handshake reveals that the remote has lost the topic or was restored.
    async fn recheck_due(&self, rechecks: usize) {
        sleep(self.recheck_delay(rechecks)).await;
        self.recheck_turn().await;
    }

    async fn recheck_turn(&self) {
        let _turn = self.quota.rechecks.acquire().await;
        sleep(RECHECK_SPACING).await;
    }

    /// Restarts a replicator that sends nothing, for a new handshake. Filtered entries may keep it
    /// from becoming idle.
    async fn recheck_while_quiet(&self, replicator: &Replicator) -> Infallible {
        let mut rechecks = 0;
        loop {
            let sends = replicator.accounting().sends;
            let is_quiet = || !self.options.until_drained && replicator.accounting().sends == sends;
            sleep(self.recheck_delay(rechecks)).await;
            if !is_quiet() {
                rechecks = 0;
                continue;
            }
            self.recheck_turn().await;
            let waits =
                matches!(replicator.why().reason, Reason::WaitingForEntries | Reason::Reading);
            if is_quiet() && (waits || replicator.is_idle()) {
                // The monitor starts it.
                replicator.stop();
                rechecks += 1;
            }
        }
    }

    fn recheck_delay(&self, rechecks: usize) -> Duration {
        let timeouts = RECHECK_AFTER_TIMEOUTS[rechecks.min(RECHECK_AFTER_TIMEOUTS.len() - 1)];
        let unit = Some(self.options.idle_timeout).filter(|it| !it.is_zero());
        let delay = unit.unwrap_or_else(|| Options::new().idle_timeout).saturating_mul(timeouts);
        let can_tell = self.remote.producer.keeps_watermark() || self.remote.diagnostics.is_some();
        if can_tell { delay } else { Duration::MAX }
    }

    async fn wait(&self, next: &Next, failures: u32) {
        #[cfg(feature = "pulsar")]
        self.attempt_start.lock().clone_from(&Instant::now());
        match next {
            Next::Finish(_) | Next::Reload | Next::Restore => {}
            Next::Idle(topic, acknowledged) => tokio::select! {
                () = topic.wait_while_quiet(*acknowledged) => {}
                _ = self.keep_forwarding(topic, None) => {}
            },
            // No topic grows that far, so this waits until the topic is closed.
            Next::Paused(topic) => topic.wait_while_quiet(Offset::new(u64::MAX)).await,
            Next::OwnedElsewhere(region) => {
                Box::pin(region.wait_for_release(self.replication.topic())).await;
            }
            Next::Missing => match &self.hold {
                Some(hold) => drop(timeout(RESTART.first, hold.topic_opened()).await),
                None => sleep(RESTART.first).await,
            },
            Next::Standby(delay) => sleep(delay.mul_f64(1.0 - fastrand::f64() / 4.0)).await,
            Next::Retry | Next::Reconnect => {
                // The jitter spreads the restarts after a common failure.
                sleep(RESTART.delay(failures.max(1)).mul_f64(1.0 - fastrand::f64() / 4.0)).await;
                self.replication.count_restart();
            }
        }
    }

    async fn attempt(&self, was_parked: bool, remote_is_empty: bool) -> Next {
        if let Err(collision) = self.remote.names.check(self.replication.topic()) {
            self.fail(collision);
            #[cfg(feature = "pulsar")]
            self.deselect().await;
            return Next::Retry;
        }
        #[cfg(feature = "pulsar")]
        if let Some(source) = self.source.pulsar() {
            return Box::pin(self.attempt_pulsar(source)).await;
        }
        let Self { source, options, replication, .. } = self;
        let region = source.region().expect("a source is Pulsar or a region");
        let started = tokio::select! {
            started = Box::pin(self.start_with_retries(region, remote_is_empty)) => started,
            // The region completes the opening by itself.
            () = replication.stop_requested() => {
                if !was_parked && !options.until_deleted {
                    self.fail(Error::other("stopped while the topic was being opened; start it again"));
                }
                return Next::Finish(Finish::StoppedOrFailed);
            }
        };
        let error = match started {
            Ok(Started::Running(cursor, replicator, probe, knew_loss)) => {
                return self.replicate(&cursor, replicator, probe.as_deref(), knew_loss).await;
            }
            Ok(Started::Paused(topic)) => return Next::Paused(topic),
            Err(error) => error,
        };
        if error.kind() == ErrorKind::NotFound {
            return self.missing(error);
        }
        let owner = tokio::select! {
            owner = region.replicating_owner(replication.topic()) => owner,
            () = replication.stop_requested() => None,
        };
        if let Some(owner) = owner {
            replication.started(Phase::Waiting(assess::Reason::OwnedElsewhere, owner.to_string()));
            return Next::OwnedElsewhere(region.clone());
        }
        self.fail(error);
        Next::Retry
    }

    fn missing(&self, cause: Error) -> Next {
        if self.options.until_deleted {
            self.replication.started(Phase::Stopped);
            return Next::Finish(Finish::StoppedOrFailed);
        }
        self.fail(cause);
        Next::Missing
    }

    fn fail(&self, cause: Error) {
        if self.replication.progress().failed != Some(cause.to_string()) {
            self.warn(&cause);
        }
        self.replication.started(Phase::Failed(cause));
    }

    fn warn(&self, cause: &dyn std::fmt::Display) {
        let (topic, remote) = (self.replication.topic(), self.remote.name());
        tracing::warn!(topic, remote, "replication failed: {cause}");
    }

    /// Limits the concurrent starts to one remote.
    async fn in_turn<T>(&self, start: impl Future<Output = T>) -> T {
        let is_directory = self.source.region().is_some_and(|it| !it.is_shared());
        let permit = self.quota.start_turn(is_directory && self.remote.is_region).await;
        let mut start = pin!(start);
        if let Ok(started) = timeout(SLOW_START, &mut start).await {
            return started;
        }
        drop(permit);
        start.await
    }

    /// A restore reads the remote before it has a replicator, which would retry.
    async fn start_with_retries(
        &self,
        region: &Region,
        remote_is_empty: bool,
    ) -> Result<Started, Error> {
        let (is_last, mut retries) =
            (self.options.restore && self.options.until_drained, Retries::default());
        loop {
            let started = self.in_turn(self.start(region, remote_is_empty)).await;
            if !is_last || !retries.follow(started.as_ref().err()).await {
                return started;
            }
        }
    }

    async fn start(&self, region: &Region, remote_is_empty: bool) -> Result<Started, Error> {
        let Self { remote, options, replication, .. } = self;
        // A topic that does not open must not end every retry delay at once.
        *self.restores.lock() = None;
        let embedded = lookup::open_topic(region, replication.topic()).await?;
        let topic = embedded.ledger().clone();
        *self.restores.lock() = Some(embedded.watch_restores());
        replication.metrics().watch_cursor(&topic, &lookup::cursor_name(remote.name()));
        if let Some(name) = &remote.provisional_name {
            stops::record(&topic, name, None).await;
        }
        let _turn = replication.turn().await;
        let paused = pause::paused_for(&topic.properties().await, remote.name()).is_some();
        self.first_end.get_or_init(|| topic.end());
        #[cfg(feature = "pulsar")]
        if options.restore && remote.diagnostics.is_some() {
            Box::pin(super::subscriptions::Restore::check_shape(region, replication.topic()))
                .await?;
        }
        if !paused && let Err(error) = self.prepare_remote().await {
            stops::record(&topic, remote.name(), Some(&error.to_string())).await;
            return Err(error);
        }
        let start = match lookup::has_cursor(&topic, remote.name()) {
            true => StartAt::Earliest,
            false => self.first_start(region).await?.resolve(&topic).await?,
        };
        let cursor = lookup::open_cursor(&topic, remote.name(), start).await?;
        if paused {
            cursor.close().await.map_err(Error::other)?;
            replication.set_quarantine(cursor.progress().kept.len());
            replication.set_loss(loss::unresolved(&cursor, remote.name()).await);
            replication.started(Phase::Paused(topic.clone(), cursor.mark_delete_offset()));
            return match options.until_drained {
                true => {
                    Err(Error::other(describe_pause((self.replication.topic(), remote.name()))))
                }
                false => Ok(Started::Paused(topic)),
            };
        }
        let begins_restore = options.restore && Box::pin(self.begins_restore(&cursor)).await?;
        #[cfg(feature = "pulsar")]
        if options.restore {
            Box::pin(self.begin_restore(region, begins_restore || cursor.backlog() > 0)).await?;
        }
        #[cfg(feature = "pulsar")]
        Box::pin(self.forward_backup(region, &cursor)).await?;
        if self.compare_options(&*cursor).await? {
            Box::pin(self.refuse_forwardable(&cursor)).await?;
        }
        let (mut producer, mut probe) = (remote.producer.clone(), None);
        if !options.restore {
            if embedded.log_id() == 0 {
                restore::resume_after(&cursor, remote.name()).await?;
            }
        } else if begins_restore {
            match remote_is_empty || !producer.keeps_watermark() {
                true => {
                    let plan = embedded.plan_restore(region.name(), remote.name()).await;
                    let plan =
                        plan.map_err(|it| Error::other(format!("cannot plan the restore: {it}")))?;
                    let plan =
                        if producer.keeps_watermark() { plan } else { plan.without_handshake() };
                    let gone = loss::unrecoverable(&cursor).await;
                    restore::begin(&cursor, &plan, remote.diagnostics.is_some()).await?;
                    if let Some((what, entries)) = gone {
                        tracing::warn!(
                            topic = replication.topic(),
                            remote = remote.name(),
                            "{what}"
                        );
                        replication.report_dropped(Cause::Skip, entries);
                    }
                }
                false => producer = probe.insert(Probe::new(producer)).clone(),
            }
        }
        let own = (embedded, region.instance().await.map_err(Error::other)?);
        let knew_loss = cursor.progress().loss.is_some();
        let replicator = self.run_replicator(cursor.clone(), Some(own), producer).await?;
        Ok(Started::Running(cursor, replicator, probe, knew_loss))
    }

    /// A replication that follows its topic leaves the creation to the replicator, which retries.
    async fn prepare_remote(&self) -> Result<(), Error> {
        #[cfg(feature = "pulsar")]
        self.prepare_policies().await?;
        match self.remote.diagnostics.as_ref().filter(|_| self.options.until_drained) {
            Some(remote) => remote.preflight(self.replication.topic()).await,
            None => Ok(()),
        }
    }

    /// Fails if the restore would repeat messages at a Pulsar remote.
    async fn begins_restore(&self, cursor: &ManagedCursor) -> Result<bool, Error> {
        let (remote, topic) = (&self.remote, self.replication.topic());
        match restore::must_begin(cursor) {
            true => repeats::check_restore(remote, (self.source.name(), topic), cursor.ledger())
                .await
                .map(|()| true),
            false => repeats::is_emptied(remote, self.source.name(), topic).await,
        }
    }

    /// What the rules have held for the remote counts as a cursor, which no later start moves.
    async fn first_start(&self, region: &Region) -> Result<Start, Error> {
        let Options { start, until_deleted, .. } = self.options;
        let own = match start {
            Start::Latest => SystemTime::now(),
            Start::Time(time) if time <= SystemTime::now() => time,
            _ => return Ok(start),
        };
        let link = (self.replication.topic(), self.remote.name());
        let since = region.covered_since(link, until_deleted).await.map_err(Error::other)?;
        Ok(since.filter(|since| *since < own).map_or(start, Start::Time))
    }

    /// A region's `topic` comes with the region's instance ID.
    async fn run_replicator(
        &self,
        cursor: Arc<dyn LogSource>,
        topic: Option<(EmbeddedTopic, u64)>,
        mut producer: Arc<dyn RemoteProducer>,
    ) -> Result<Replicator, Error> {
        let Self { source, remote, quota, options, replication, .. } = self;
        let mut builder =
            Replicator::builder(remote.config(source.name(), replication.topic(), options))
                .forward(options.forward)
                .message_ttl(options.ttl)
                .idle_timeout(self.idle_timeout)
                .rate_limiter(replication.limiter())
                .rate_limiter(quota.limiter.clone())
                .memory(quota.memory.clone())
                .metrics(replication.metrics());
        if let Some((topic, instance)) = topic {
            let lacks_bookies = source.region().is_some_and(|it| !it.missing().is_empty());
            builder = builder.region_topic(topic, instance, lacks_bookies);
        }
        // Pulsar, which keeps no watermark, registers schemas through its own protocol.
        if producer.keeps_watermark() {
            producer = Arc::new(WithSchemas::new(producer, remote.names.schemas(source.schemas())));
        }
        #[cfg(feature = "pulsar")]
        if let Some(super::subscriptions::Destination::Pulsar(client)) = &remote.destination {
            let origin = source.pulsar().map(|it| (it.clone(), replication.topic().to_owned()));
            producer = client.guard(producer, cursor.clone(), origin, self.options.until_drained);
        }
        let replicator = builder.build(cursor, producer).await.map_err(Error::other)?;
        replicator.start();
        replication.started(Phase::Running(replicator.clone(), remote.diagnostics.clone()));
        Ok(replicator)
    }

    /// Runs one replicator, closes its cursor, and records why it stopped.
    async fn replicate(
        &self,
        cursor: &ManagedCursor,
        replicator: Replicator,
        probe: Option<&Probe>,
        knew_loss: bool,
    ) -> Next {
        let (topic, remote) = (cursor.ledger(), self.remote.name());
        let mut outcome = self.outcome(cursor, &replicator, probe).await;
        if !self.options.restore && is_recreated(cursor, &replicator).await {
            let _turn = self.replication.turn().await;
            let next = search::position_at(topic, cursor.mark_delete_offset());
            if let Ok(Ok(_)) = timeout(STOP_TIMEOUT, replicator.seek(next)).await {
                outcome = Outcome::Outdated;
            }
        }
        // After the shutdown, the reason is only "stopped".
        let mut why = replicator.diagnose();
        replicator.shutdown(self.replication.stop_timeout()).await;
        let closed = cursor.close().await;
        why.why.backlog = cursor.backlog();
        let acknowledged = cursor.mark_delete_offset();
        let unfinished = why.why.backlog > 0 || cursor.progress().releases();
        let (reason, stopped) = (Some(&why.why.reason), Next::Finish(Finish::StoppedOrFailed));
        let (reason, phase, next) = match (&outcome, closed) {
            (Outcome::RemoteIsEmpty, Ok(())) => (None, Phase::Starting, Next::Restore),
            // The handshake has found that the remote lost everything.
            (Outcome::Blocked(_), Ok(()))
                if self.options.restore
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
                let notes =
                    loss::notes(cursor).await.into_iter().filter(|note| !cause.contains(note));
                let cause = notes.fold(cause.clone(), |text, note| format!("{text}; {note}"));
                (reason, Phase::Failed(Error::advised(Advice::GiveUp, cause)), stopped)
            }
            // It is retried, because a change at the remote can resolve it too.
            (Outcome::Crashed(cause), _) if failback::explain(&cursor.progress()).is_some() => {
                (reason, Phase::Failed(Error::advised(Advice::GiveUp, cause)), Next::Retry)
            }
            (Outcome::Crashed(cause), _) => {
                (reason, Phase::Failed(Error::other(cause)), Next::Retry)
            }
            (Outcome::Parked { .. } | Outcome::RemoteIsEmpty, Err(error)) => {
                (None, Phase::Failed(Error::other(error)), Next::Retry)
            }
            (Outcome::Drained | Outcome::Stopped, Err(error)) => {
                stops::record(topic, remote, Some(&error.to_string())).await;
                self.warn(&error);
                self.replication.detach(&why, Phase::Failed(Error::other(error)));
                return stopped;
            }
            (Outcome::Drained, Ok(())) => {
                let quarantined = self.replication.snapshot().counters.quarantined;
                if cursor.progress().kept.len() as u64 > quarantined {
                    self.replication.add_notice(
                        "the remote lacks entries that are in quarantine; see georepl quarantine list",
                    );
                }
                (reason.filter(|_| unfinished), Phase::Stopped, Next::Finish(Finish::Drained))
            }
            (Outcome::Stopped, Ok(())) => (reason.filter(|_| unfinished), Phase::Stopped, stopped),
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
            // The replicator has succeeded, and the rest of a restore has failed.
            (Outcome::Blocked(_), Phase::Failed(cause))
                if why.state() == ReplicationState::Replicating =>
            {
                let option = if self.options.restore { "; the run had --restore" } else { "" };
                stops::record(topic, remote, Some(&format!("{cause}{option}"))).await;
            }
            _ => stops::record_reason(topic, remote, reason).await,
        }
        if let Phase::Failed(cause) = &phase {
            self.warn(cause);
        }
        self.replication.detach(&why, phase);
        next
    }

    async fn outcome(
        &self,
        cursor: &ManagedCursor,
        replicator: &Replicator,
        probe: Option<&Probe>,
    ) -> Outcome {
        let (Self { remote, options, replication, .. }, topic) = (self, cursor.ledger());
        let record = |reason: Option<Reason>| async move {
            stops::record_reason(topic, remote.name(), reason.as_ref()).await;
        };
        tokio::select! {
            biased;
            verdict = restore::verdict(cursor, replicator, probe, remote), if options.restore => {
                verdict.map_or_else(Outcome::Blocked, |()| Outcome::RemoteIsEmpty)
            }
            outcome = self.drain_region(cursor, replicator), if options.until_drained => outcome,
            () = replication.stop_requested() => Outcome::at_stop(replicator),
            why = monitor::run(record, (replicator, replication), options.stop_when_blocked, !options.until_drained) => {
                Outcome::of(&why)
            }
            () = self.loss_outdated(replicator) => Outcome::Outdated,
            never = self.recheck_while_quiet(replicator) => match never {},
            cause = self.keep_forwarding(topic, Some(cursor)) => Outcome::Blocked(cause.into()),
            () = recreation(cursor, replicator), if !options.restore => Outcome::Outdated,
            turn = self.park(replicator) => Outcome::Parked { _turn: turn },
        }
    }

    /// A replicator whose remote has lost data or is terminated makes no further handshake by itself.
    async fn loss_outdated(&self, replicator: &Replicator) {
        let is_behind = || match replicator.why() {
            why if matches!(why.reason, Reason::Stopped(StopReason::RemoteTerminated(_))) => {
                why.backlog > 0
            }
            why => matches!(why.reason, Reason::RemoteBehind { .. }),
        };
        loop {
            sleep(self.recheck_delay(0)).await;
            let _turn = self.replication.turn().await;
            if is_behind() {
                return;
            }
        }
    }

    /// Keeps a copy of a backup current, or returns why it cannot. An idle replication has no cursor.
    #[cfg_attr(not(feature = "pulsar"), expect(unused_variables))]
    async fn keep_forwarding(
        &self,
        topic: &ManagedLedger,
        cursor: Option<&ManagedCursor>,
    ) -> &'static str {
        #[cfg(feature = "pulsar")]
        if !self.options.until_drained {
            if self.options.forward {
                Box::pin(self.follow_backup(topic, cursor)).await;
            } else if cursor.is_some() && Box::pin(self.omits_backup(topic)).await {
                return "this is a backup of Pulsar, and its messages were filtered; make a new copy with --forward";
            }
        }
        std::future::pending().await
    }

    /// A restore ends with the subscriptions in the backup.
    #[cfg_attr(not(feature = "pulsar"), expect(unused_variables))]
    async fn drain_region(&self, cursor: &ManagedCursor, replicator: &Replicator) -> Outcome {
        #[cfg(feature = "pulsar")]
        return Box::pin(self.drain_backup(cursor, replicator)).await;
        #[cfg(not(feature = "pulsar"))]
        drain(replicator).await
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
            sleep(self.idle_timeout).await;
        };
        loop {
            tokio::select! {
                () = self.replication.reload_requested() => return self.replication.turn().await,
                () = self.restore_noticed() => return self.replication.turn().await,
                () = replicator.idle() => {}
                () = terminated(), if !self.options.idle_timeout.is_zero() => {}
            }
            let turn = self.replication.turn().await;
            if is_done() {
                return turn;
            }
        }
    }
}

/// Whether the remote objects only because of a seek or a quarantine in a deleted topic of the same
/// name. A new incarnation then repeats and skips nothing.
async fn is_recreated(cursor: &ManagedCursor, replicator: &Replicator) -> bool {
    let watermark = match replicator.why().reason {
        Reason::CursorBehind { watermark, .. } => watermark,
        Reason::Stopped(StopReason::LaterIncarnation { watermark, .. }) => {
            watermark.map(|it| it.position)
        }
        _ => None,
    };
    let (topic, progress) = (cursor.ledger(), cursor.progress());
    watermark.is_some_and(|it| topic.is_trimmed(it))
        && progress.last_published.is_none()
        && progress.noted() == 0
        && topic.trimmed_entries().await == 0
}

/// Returns only if the first handshake shows that the topic [`is_recreated`].
async fn recreation(cursor: &ManagedCursor, replicator: &Replicator) {
    if stall::handshake(replicator).await.is_ok() || !is_recreated(cursor, replicator).await {
        std::future::pending().await
    }
}

async fn drain(replicator: &Replicator) -> Outcome {
    let drained = tokio::select! {
        drained = stall::drained(replicator) => drained,
        cause = stall::refused_for_long(replicator) => return Outcome::Blocked(cause),
    };
    match drained {
        Ok(verified) => verified.map_or_else(Outcome::Blocked, |()| Outcome::Drained),
        Err(ended) => Outcome::Crashed(ended.reason.to_string()),
    }
}
