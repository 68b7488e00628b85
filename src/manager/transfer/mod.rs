//! What a replication carries beside the entries: subscriptions, schemas, policies and a backup's records.
//!
//! A supervisor chooses a transfer once per attempt.
//!
//! | Source | To Pulsar | To a region | To any other remote |
//! |---|---|---|---|
//! | Pulsar | `Migration` | `Backup` | `Export` |
//! | A region | `Restore` or `Publication` | `BackupCopy` | `Plain` |

#![cfg_attr(not(feature = "pulsar"), expect(unused_variables))]

#[cfg(feature = "pulsar")]
mod backup;
#[cfg(feature = "pulsar")]
mod migration;
#[cfg(feature = "pulsar")]
mod parts;
#[cfg(feature = "pulsar")]
mod restore;

use std::convert::Infallible;

use async_trait::async_trait;
use georepl_cursor::{ManagedCursor, ManagedLedger, Offset};
use georepl_replicator::Replicator;

#[cfg(feature = "pulsar")]
pub(crate) use self::{migration::Handover, migration::HandoverPlan, parts::shortfall::Shortfall};
#[cfg(feature = "pulsar")]
pub(super) use self::{
    migration::Pair,
    parts::anchored::{Failure, Following, PulsarTransfer},
};
#[cfg(feature = "pulsar")]
use super::destination::Destination;
use super::job::Job;
use crate::error::Error;
use crate::region::Region;

/// A transfer from a region. The supervisor calls the methods in this order.
#[async_trait]
pub(super) trait RegionTransfer: Send + Sync {
    /// Creates what the remote lacks. The topic may have no cursor yet.
    async fn prepare_remote(&self) -> Result<(), Error> {
        Ok(())
    }

    /// Whether a remote without a watermark has lost an earlier restore.
    async fn has_lost_restore(&mut self) -> Result<bool, Error> {
        Ok(false)
    }

    /// Runs before the first entry is sent.
    async fn prepare(&mut self, _cursor: &ManagedCursor) -> Result<(), Error> {
        Ok(())
    }

    /// Runs beside the replicator. It returns only if that has to stop.
    async fn follow(&self, _cursor: &ManagedCursor, _replicator: &Replicator) -> Error {
        std::future::pending().await
    }

    /// Runs once the backlog is drained, in a run that ends then.
    async fn finish(&self, _cursor: &ManagedCursor) -> Result<(), Error> {
        Ok(())
    }
}

/// Only entries.
struct Plain;

impl RegionTransfer for Plain {}

/// The topic ended at `first_end` when the replication started.
pub(super) async fn from_region<'a>(
    job: &'a Job,
    region: &'a Region,
    first_end: Offset,
) -> Result<Box<dyn RegionTransfer + 'a>, Error> {
    #[cfg(feature = "pulsar")]
    if let Some(destination) = &job.remote.destination {
        return Ok(match destination {
            Destination::Pulsar(client) if job.options.restore => {
                Box::new(Box::pin(restore::Restore::new(job, region, client, first_end)).await?)
            }
            Destination::Pulsar(client) => Box::new(restore::Publication { job, region, client }),
            Destination::Store(store) => {
                Box::new(backup::BackupCopy::new(job, region, &**store, first_end))
            }
        });
    }
    Ok(Box::new(Plain))
}

#[cfg(feature = "pulsar")]
pub(super) fn from_pulsar<'a>(
    job: &'a Job,
    source: &'a std::sync::Arc<georepl_replicator::pulsar::PulsarSource>,
) -> Box<dyn PulsarTransfer + 'a> {
    match &job.remote.destination {
        Some(Destination::Pulsar(client)) => Box::new(migration::Migration { job, source, client }),
        Some(Destination::Store(store)) => Box::new(backup::Backup::new(job, source, &**store)),
        None => Box::new(backup::Export { job, source }),
    }
}

/// Keeps a copy of a backup current while its replication has no cursor.
pub(super) async fn follow_idle(job: &Job, topic: &ManagedLedger) -> Infallible {
    #[cfg(feature = "pulsar")]
    if let (Some(region), Some(Destination::Store(store))) =
        (job.source.region(), &job.remote.destination)
        && job.options.forward
        && !job.options.until_drained
    {
        let follow = async {
            backup::BackupCopy::new(job, region, &**store, topic.end())
                .follow_records(topic, None)
                .await
        };
        Box::pin(follow).await;
    }
    std::future::pending().await
}

/// Adds the topic to a backup's run. Call it before the task starts, so that the first topic of a run
/// announces all of them.
pub(super) fn select(job: &Job) {
    #[cfg(feature = "pulsar")]
    if let Some(log) = backup::RunLog::of(job) {
        log.select();
    }
}

/// Takes a refused topic out of a backup's run.
pub(super) async fn deselect(job: &Job) {
    #[cfg(feature = "pulsar")]
    if let Some(log) = backup::RunLog::of(job) {
        log.deselect().await;
    }
}

/// Call it when the task ends. What it has announced stays in the backup.
pub(super) fn forget(job: &Job) {
    #[cfg(feature = "pulsar")]
    job.remote.selection.forget(job.topic());
}
