//! What the attempts on all kinds of source have in common.

pub(super) mod options;
pub(super) mod recheck;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use georepl_cursor::{ManagedLedger, Offset};
use georepl_replicator::source::LogSource;
use georepl_replicator::{Diagnosis, EmbeddedTopic, RemoteProducer, Replicator, WithSchemas};
use georepl_storage::Backoff;
use tokio::sync::OwnedMutexGuard;
use tokio::time::{Instant, sleep, timeout};

use crate::error::Error;
use crate::manager::assess::describe;
use crate::manager::job::Job;
use crate::manager::replication::{Finish, Phase};
use crate::manager::stall;
use crate::region::Region;

pub(super) const RESTART: Backoff =
    Backoff { first: Duration::from_secs(1), longest: Duration::from_secs(15) };
/// The delay after a transient failure doubles only so often.
const RECONNECTS: u32 = 3;
/// A start that takes longer no longer counts as concurrent, so that topics whose storage hangs do
/// not keep the others from starting.
const SLOW_START: Duration = Duration::from_secs(2);
pub(super) const STOPPED: Next = Next::Finish(Finish::StoppedOrFailed);

/// What follows an attempt to replicate.
pub(crate) enum Next {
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

impl Next {
    /// The count of consecutive failures after this attempt. It sets the retry delay.
    pub(super) fn failures(&self, before: u32) -> u32 {
        match self {
            Self::Retry => before.saturating_add(1),
            Self::Reconnect => RECONNECTS.min(before.saturating_add(1)),
            _ => 0,
        }
    }
}

/// Why one replicator ended.
pub(super) enum Outcome {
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
    pub(super) fn at_stop(replicator: &Replicator) -> Self {
        match replicator.diagnose() {
            it if stall::is_blocked(&it.why) => Self::Blocked(describe(&it)),
            _ => Self::Stopped,
        }
    }

    /// From the reason for which the monitor has returned.
    pub(super) fn of(diagnosis: &Diagnosis) -> Self {
        match stall::has_crashed(&diagnosis.why) {
            true => Self::Crashed(diagnosis.why.to_string()),
            false => Self::Blocked(describe(diagnosis)),
        }
    }
}

pub(super) async fn wait_to_retry(job: &Job, failures: u32) {
    *job.attempt_start.lock() = Instant::now();
    sleep(with_jitter(RESTART.delay(failures.max(1)))).await;
    job.replication.count_restart();
}

/// Spreads the restarts after a common failure.
pub(super) fn with_jitter(delay: Duration) -> Duration {
    delay.mul_f64(1.0 - fastrand::f64() / 4.0)
}

pub(super) fn missing(job: &Job, cause: Error) -> Next {
    if job.options.until_deleted {
        job.replication.started(Phase::Stopped);
        return STOPPED;
    }
    job.fail(cause);
    Next::Missing
}

/// Limits the concurrent starts to one remote.
pub(super) async fn in_turn<T>(job: &Job, start: impl Future<Output = T>) -> T {
    let is_directory = job.source.region().is_some_and(|it| !it.is_shared());
    let permit = job.quota.start_turn(is_directory && job.remote.is_region).await;
    let mut start = pin!(start);
    if let Ok(started) = timeout(SLOW_START, &mut start).await {
        return started;
    }
    drop(permit);
    start.await
}

/// A region's `topic` comes with the region's instance ID.
pub(super) async fn run_replicator(
    job: &Job,
    cursor: Arc<dyn LogSource>,
    topic: Option<(EmbeddedTopic, u64)>,
    mut producer: Arc<dyn RemoteProducer>,
) -> Result<Replicator, Error> {
    let Job { source, remote, quota, options, replication, .. } = job;
    // Nothing else asks the remote of a broker's log whether it still has the topic.
    let keeps_session = source.logs().is_some() && producer.keeps_watermark();
    let mut builder =
        Replicator::builder(remote.config(source.name(), replication.topic(), options))
            .forward(options.forward)
            .message_ttl(options.ttl)
            .idle_timeout(if keeps_session { Duration::ZERO } else { job.idle_timeout })
            .rate_limiter(replication.limiter())
            .rate_limiter(quota.limiter.clone())
            .memory(quota.memory.clone())
            .metrics(replication.metrics());
    if let Some((topic, instance)) = topic {
        let lacks_bookies = source.region().is_some_and(|it| !it.missing().is_empty());
        builder = builder.region_topic(topic, instance, lacks_bookies);
    }
    // Pulsar, which keeps no watermark, registers schemas through its own protocol.
    if producer.keeps_watermark() && source.logs().is_none() {
        producer = Arc::new(WithSchemas::new(producer, remote.names.schemas(source.schemas())));
    }

    let replicator = builder.build(cursor, producer).await.map_err(Error::other)?;
    replicator.start();
    replication.started(Phase::Running(replicator.clone(), remote.diagnostics.clone()));
    Ok(replicator)
}

pub(super) async fn drain(replicator: &Replicator) -> Outcome {
    let drained = tokio::select! {
        drained = stall::drained(replicator) => drained,
        cause = stall::refused_for_long(replicator) => return Outcome::Blocked(cause),
    };
    match drained {
        Ok(verified) => verified.map_or_else(Outcome::Blocked, |()| Outcome::Drained),
        Err(ended) => Outcome::Crashed(ended.reason.to_string()),
    }
}
