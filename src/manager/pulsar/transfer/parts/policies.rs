//! When a transfer syncs policies.

use std::convert::Infallible;
use std::time::Duration;

use georepl_replicator::pulsar::{PulsarCursor, PulsarSource};
use georepl_replicator::source::LogSource;
use tokio::time::{Instant, sleep};

use crate::error::{Error, ErrorKind};
use crate::manager::job::Job;
use crate::manager::pulsar::backup::PolicyRecord;
use crate::manager::pulsar::policies::PolicySync;
use crate::region::Region;
use crate::source::pulsar::Notes;
use crate::source::{RunOptions, cut};

const SURVEYS_PER_SYNC: u32 = 3;
/// The topics that finish within this time share a sync of their namespace.
const SHARED_SYNC_TIME: Duration = Duration::from_secs(5);

/// Gives a Pulsar remote what it needs before the first message.
pub(super) async fn prepare(job: &Job) -> Result<(), Error> {
    let since = *job.attempt_start.lock();
    let Some(sync) = policy_sync(job, since) else {
        return Ok(());
    };
    if job.source.region().is_some() && !job.options.restore {
        return Err(Error::invalid("policies need a Pulsar source, or a restore"));
    }
    Box::pin(sync.prepare(job.topic())).await
}

pub(super) async fn follow(job: &Job, source: &PulsarSource, cursor: &PulsarCursor) -> Infallible {
    let (mut since, mut logged) = (*job.attempt_start.lock(), None);
    // An interrupted backup then has its policies too.
    let mut is_due = !job.options.until_drained || job.remote.pulsar().is_none();
    while is_due {
        let failure = sync(job, cursor, since).await.err();
        if let Some(error) = &failure
            && failure != logged
        {
            job.warn(error);
        }
        let stored = Notes::of(cursor).await.policy_problem.map(Error::other);
        job.replication.update_pulsar(|it| it.policy_problem = stored.or_else(|| failure.clone()));
        (since, logged) = (Instant::now(), failure);
        is_due = job.remote.carry.policies && !job.options.until_drained;
        sleep(source.survey_interval() * SURVEYS_PER_SYNC).await;
    }
    std::future::pending().await
}

/// Call it after the backlog is drained and the subscriptions exist.
pub(super) async fn finish(job: &Job, cursor: &PulsarCursor) -> Result<(), Error> {
    let (stored, given) = (RunOptions::of(&cursor.progress()).carry, &job.remote.carry);
    if stored.policies && !given.policies {
        job.replication.add_notice(
            "an earlier run had --policies, and this one has not updated them; run it again with that option",
        );
    } else if stored.permissions && !given.permissions {
        job.replication.add_notice(
            "an earlier run had --permissions, and this one has not updated the grants; run it again with that option",
        );
    }
    sync(job, cursor, recently(job)).await
}

pub(crate) async fn restore(job: &Job, region: &Region) -> Result<(), Error> {
    let topic = job.topic();
    if let Some(sync) = policy_sync(job, recently(job)) {
        return Box::pin(sync.require(topic)).await;
    }
    if !PolicyRecord::load_all(region, topic).await?.is_empty() {
        job.replication.add_notice("the backup has policies; only --policies restores them");
    }
    Ok(())
}

/// Records a refusal with the anchor, because the entries keep flowing.
async fn sync(job: &Job, cursor: &PulsarCursor, since: Instant) -> Result<(), Error> {
    let (result, shared) = match policy_sync(job, since) {
        Some(sync) => {
            (Box::pin(sync.require(job.topic())).await, sync.shared_namespace(job.topic()))
        }
        // A run that leaves the policies out has not resolved their failure.
        None if job.options.until_drained => return Ok(()),
        None => (Ok(()), None),
    };
    let failure = result.as_ref().err();
    if failure.is_none_or(|it| it.kind() != ErrorKind::Unreachable) {
        // A standby without its grants is not ready. A single run has its report for that.
        let shared = shared.filter(|_| !job.options.until_drained);
        let problem = failure.map(Error::to_string).or(shared).map(|why| cut(&why).to_owned());
        Notes::update(cursor, |notes| notes.policy_problem = problem).await?;
    }
    result
}

fn policy_sync(job: &Job, since: Instant) -> Option<PolicySync<'_>> {
    job.remote.carry.policies.then(|| PolicySync::shared(&*job.source, &job.remote, since))
}

fn recently(job: &Job) -> Instant {
    let start = *job.attempt_start.lock();
    Instant::now().checked_sub(SHARED_SYNC_TIME).map_or(start, |it| it.max(start))
}
