//! Lets a single run finish a topic without opening it, if a replicator would change nothing.

use georepl_cursor::{ManagedCursor, ManagedLedger};
use georepl_replicator::__private::{CursorState, checksum_of};

use crate::error::Error;
use crate::manager::attempt::in_turn;
use crate::manager::job::Job;
use crate::manager::pulsar;
use crate::region::Region;
use crate::source::region::restores::{self, Restores};
use crate::source::region::{lookup, pause, stops};
use crate::source::{Mode, RunOptions};

/// Whether the cursor is at the topic's end, and the remote confirms that it has the same last entry.
/// After any failure it returns false, and the replicator reports the cause.
pub(super) async fn is_unchanged(job: &Job, region: &Region) -> bool {
    let is_plain_run = job.options.until_drained && !job.options.restore;
    let Some(watch) = job.watch.as_ref().filter(|_| is_plain_run) else { return false };
    let Ok(Some((cursor, checksum))) = in_turn(job, drained(job, region)).await else {
        return false;
    };
    watch.received(job.topic()).await.is_some_and(|received| {
        cursor.compare(&received).is_settled
            && checksum.is_none_or(|own| received.checksum == Some(own))
    })
}

/// The cursor, if the source has nothing to send, store or report. With it comes the checksum of its last
/// published entry, unless that is trimmed or of an earlier incarnation.
async fn drained(job: &Job, region: &Region) -> Result<Option<(CursorState, Option<u32>)>, Error> {
    let remote = job.remote.name();
    let topic = Box::pin(lookup::topic_for(region, job.topic(), Mode::DryRun)).await?;
    if topic.stored_mark_delete(&lookup::cursor_name(remote)) != Some(topic.end())
        || topic.expired(&topic.retention()).ledgers > 0
        || has_records(job, &topic).await
    {
        return Ok(None);
    }
    let cursor = Box::pin(lookup::cursor_for(&topic, remote, Mode::DryRun)).await?;
    let state = Box::pin(lookup::cursor_state(region, &cursor, remote)).await?;
    let stored = RunOptions::of(&state.progress);
    if state.next.is_some()
        || state.progress.noted() > 0
        || stored.was_restore
        || stored.forwards != job.options.forward
        || stored.topic.is_some_and(|earlier| earlier != job.remote_topic())
        || (state.log != 0 && Box::pin(is_incomplete(region, &cursor, remote)).await?)
        || pulsar::from_region(job, region, topic.end()).await?.carries_records().await?
    {
        return Ok(None);
    }
    let checksum = match state.progress.published() {
        Some(last) if !topic.is_trimmed(last) => {
            Some(checksum_of(&Box::pin(topic.read_at(last)).await?.payload))
        }
        _ => None,
    };
    Ok(Some((state, checksum)))
}

/// Whether it is paused, or has a stop record that a replicator would remove.
async fn has_records(job: &Job, topic: &ManagedLedger) -> bool {
    let properties = topic.properties().await;
    let mut names = job.remote.provisional_name.iter().chain([&job.remote.name]);
    pause::paused_for(&properties, job.remote.name()).is_some()
        || names.any(|name| stops::last(&properties, name).is_some())
}

/// Whether the topic's restore has not finished, or has left a gap.
async fn is_incomplete(
    region: &Region,
    cursor: &ManagedCursor,
    remote: &str,
) -> Result<bool, Error> {
    let state = &restores::state(region, cursor.ledger()).await?;
    let restores = Restores { state, cursor, local: region.name(), remote };
    Ok(state.unfinished_from().is_some() || restores.gap().is_some())
}
