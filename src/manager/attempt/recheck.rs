//! When a replication that sends nothing repeats its handshake. It needs none while the remote
//! reports its watermarks on request.

use std::convert::Infallible;
use std::time::Duration;

use georepl_replicator::{Reason, Replicator, StopReason};
use tokio::time::sleep;

use crate::manager::job::Job;
use crate::manager::options::Options;

/// An idle replication repeats its handshake after so many idle timeouts, and the last one for ever.
/// Each handshake writes metadata on both sides, so topics that stay quiet get fewer.
const RECHECK_AFTER_TIMEOUTS: [u32; 3] = [5, 25, 120];
const RECHECK_SPACING: Duration = Duration::from_millis(200);

/// The handshake reveals that the remote has lost the topic or was restored.
pub(crate) async fn due(job: &Job, rechecks: usize) {
    wait(job, rechecks).await;
    turn(job).await;
}

async fn wait(job: &Job, rechecks: usize) {
    loop {
        sleep(delay(job, rechecks)).await;
        if !job.watch.as_ref().is_some_and(|watch| watch.is_answering()) {
            return;
        }
    }
}

/// Restarts a replicator that sends nothing, for a new handshake. Filtered entries may keep it
/// from becoming idle.
pub(crate) async fn while_quiet(job: &Job, replicator: &Replicator) -> Infallible {
    let mut rechecks = 0;
    loop {
        let sends = replicator.accounting().sends;
        let is_quiet = || !job.options.until_drained && replicator.accounting().sends == sends;
        wait(job, rechecks).await;
        if !is_quiet() {
            rechecks = 0;
            continue;
        }
        turn(job).await;
        let waits = matches!(replicator.why().reason, Reason::WaitingForEntries | Reason::Reading);
        if is_quiet() && (waits || replicator.is_idle()) {
            // The monitor starts it.
            replicator.stop();
            rechecks += 1;
        }
    }
}

/// A replicator whose remote has lost data or is terminated makes no further handshake by itself.
pub(crate) async fn loss_outdated(job: &Job, replicator: &Replicator) {
    let is_behind = || match replicator.why() {
        why if matches!(why.reason, Reason::Stopped(StopReason::RemoteTerminated(_))) => {
            why.backlog > 0
        }
        why => matches!(why.reason, Reason::RemoteBehind { .. }),
    };
    loop {
        sleep(delay(job, 0)).await;
        let _turn = job.replication.turn().await;
        if is_behind() {
            return;
        }
    }
}

async fn turn(job: &Job) {
    let _turn = job.quota.rechecks.acquire().await;
    sleep(RECHECK_SPACING).await;
}

fn delay(job: &Job, rechecks: usize) -> Duration {
    let timeouts = RECHECK_AFTER_TIMEOUTS[rechecks.min(RECHECK_AFTER_TIMEOUTS.len() - 1)];
    let delay = unit(job).saturating_mul(timeouts);
    let can_tell = job.remote.producer.keeps_watermark() || job.remote.diagnostics.is_some();
    if can_tell { delay } else { Duration::MAX }
}

/// The idle timeout, or its default if it is turned off.
pub(crate) fn unit(job: &Job) -> Duration {
    let timeout = Some(job.options.idle_timeout).filter(|it| !it.is_zero());
    timeout.unwrap_or_else(|| Options::new().idle_timeout)
}
