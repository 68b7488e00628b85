//! What a replication carries beside the entries: subscriptions, schemas, policies and a backup's records.
//!
//! A supervisor chooses a transfer once per attempt.
//!
//! | Source | To Pulsar | To a region | To any other remote |
//! |---|---|---|---|
//! | Pulsar | `Migration` | `Backup` | `Export` |
//! | A region | `Restore` or `Publication` | `BackupCopy` | `Plain` |

mod backup;
mod migration;
mod parts;
mod restore;

use std::convert::Infallible;

use georepl_cursor::{ManagedLedger, Offset};
use georepl_replicator::pulsar::__private::Ages;

pub(crate) use self::migration::Pair;
pub(crate) use self::migration::{Handover, HandoverPlan};
pub(super) use self::parts::anchored::{Failure, Following, PulsarTransfer};
pub(crate) use self::parts::follower::restrict;
pub(crate) use self::parts::shortfall::Shortfall;
use super::destination::Destination;
use crate::error::Error;
use crate::manager::job::Job;
use crate::manager::transfer::{Plain, RegionTransfer};
use crate::region::Region;

/// The topic ended at `first_end` when the replication started.
pub(crate) async fn from_region<'a>(
    job: &'a Job,
    region: &'a Region,
    first_end: Offset,
) -> Result<Box<dyn RegionTransfer + 'a>, Error> {
    if let Some(destination) = job.remote.destination() {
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

pub(super) fn from_pulsar<'a>(
    job: &'a Job,
    source: &'a std::sync::Arc<georepl_replicator::pulsar::PulsarSource>,
) -> Box<dyn PulsarTransfer + 'a> {
    match job.remote.destination() {
        Some(Destination::Pulsar(client)) => {
            Box::new(migration::Migration { job, source, client, has_checked_name: false.into() })
        }
        Some(Destination::Store(store)) => Box::new(backup::Backup::new(job, source, &**store)),
        None => Box::new(backup::Export { job, source }),
    }
}

/// Keeps a copy of a backup current while its replication has no cursor.
pub(crate) async fn follow_idle(job: &Job, topic: &ManagedLedger) -> Infallible {
    if let (Some(region), Some(Destination::Store(store))) =
        (job.source.region(), job.remote.destination())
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
pub(crate) fn select(job: &Job) {
    if let Some(log) = backup::RunLog::of(job) {
        log.select();
    }
}

/// Takes a refused topic out of a backup's run.
pub(crate) async fn deselect(job: &Job) {
    if let Some(log) = backup::RunLog::of(job) {
        log.deselect().await;
    }
}

/// Call it when the task ends. What it has announced stays in the backup.
pub(crate) fn forget(job: &Job) {
    job.remote.selection().forget(job.topic());
    Ages(job.replication.metrics()).forget();
}
