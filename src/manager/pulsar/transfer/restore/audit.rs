//! Checks after a restore that the remote has each message of the topic that was backed up, once.

use georepl_cursor::{ManagedCursor, Offset};
use georepl_replicator::filter::Scope;
use georepl_replicator::message::Frame;
use georepl_replicator::pulsar::partition_of;

use super::subscriptions::READ_BYTES;
use crate::error::Error;
use crate::manager::job::Job;
use crate::manager::pulsar::backup::{
    LastRun, Records, SubscriptionPositions, overlap, partition_count,
};
use crate::region::Region;

pub(super) struct Audit<'a> {
    pub(super) job: &'a Job,
    pub(super) region: &'a Region,
    pub(super) cursor: &'a ManagedCursor,
    /// The backup's end when the command started.
    pub(super) first_end: Offset,
    /// When the remote's topic was created, or 0.
    pub(super) created_ms: u64,
}

/// The backup's entries that the restore has passed without sending them.
#[derive(Default)]
struct Unsent {
    /// By their `replicate_to`.
    restricted: u64,
    /// They came after the restore had begun.
    newer: u64,
}

impl Audit<'_> {
    pub(super) async fn run(&self) -> Result<(), Error> {
        let (topic, remote) = self.job.link();
        let backup = self.cursor.ledger();
        let records = Records::load(self.region, topic).await?;
        let mut runs = records.last_runs();
        let Unsent { restricted, newer } = self.scan(&mut runs).await?;
        if newer > 0 {
            return Err(Error::other(format!(
                "{newer} entries are newer than the restore that {remote} has, and were not sent; \
                 delete the topic there, and restore again"
            )));
        }
        // In any other region, `replicate_to` may rightly keep a message from this remote.
        if restricted > 0 && !records.positions.is_empty() {
            return Err(Error::other(format!(
                "{restricted} entries were not restored, because their replicate_to does not name {remote}"
            )));
        }
        for run in &runs {
            self.require_success(run)?;
        }
        let entries = backup.end().since(backup.start()) + backup.trimmed_entries().await;
        if let Some(all) =
            records.positions.iter().filter_map(|it| it.entries).find(|all| *all > entries)
        {
            return Err(Error::other(format!(
                "this copy of a backup has {entries} of its {all} entries, because a run was \
                 interrupted or lacked --forward; the remote has those"
            )));
        }
        if runs.iter().any(LastRun::is_unfinished) {
            return Err(Error::other(
                "the last backup failed or was interrupted before it had all messages; the remote \
                 has those that the backup has",
            ));
        }
        let clusters = Vec::from_iter(records.origins());
        if !clusters.is_empty() && overlap::has_repeats(backup, clusters).await? {
            return Err(Error::other(
                "the remote has all messages, but some of them twice, because the backup got them \
                 from two clusters, or again after a restore or a seek",
            ));
        }
        check_neighbours(self.region, topic, partition_count(&records.positions)).await
    }

    async fn scan(&self, runs: &mut [LastRun<'_>]) -> Result<Unsent, Error> {
        let backup = self.cursor.ledger();
        let scope = Scope::of(&self.cursor.progress(), false);
        let end = self.cursor.mark_delete_offset();
        let mut unsent = Unsent::default();
        let mut at = backup.start();
        while at < end {
            for entry in backup.read(at, end, READ_BYTES).await.map_err(Error::other)? {
                at = entry.offset.plus(1);
                let Ok(frame) = Frame::parse(entry.payload) else { continue };
                let Some(facts) = frame.facts().ok().filter(|it| it.marker().is_none()) else {
                    continue;
                };
                for run in runs.iter_mut() {
                    run.on_entry(&facts);
                }
                if scope.restore_before.is_some_and(|end| entry.position < end) {
                    let relay = scope.relay(
                        &facts,
                        entry.position,
                        self.region.name(),
                        self.job.remote.name(),
                    );
                    unsent.restricted += u64::from(relay.is_none());
                } else if facts.replicated_from().is_some() && entry.offset < self.first_end {
                    unsent.newer += 1;
                }
            }
        }
        Ok(unsent)
    }

    fn require_success(&self, run: &LastRun<'_>) -> Result<(), Error> {
        let Some(cause) = run.failure(self.created_ms) else { return Ok(()) };
        let cluster = run.cluster;
        Err(Error::other(match run.has_failed_in_successor() {
            true => format!(
                "the remote has the whole topic that was backed up, but the last backup failed in \
                 {cluster}, which had replaced that topic; the backup has no messages of the newer one"
            ),
            false => format!(
                "the remote has what the backup has, but the last backup failed in {cluster}: {cause}"
            ),
        }))
    }
}

/// Fails if the backup lacks the partition before or after this one.
async fn check_neighbours(region: &Region, topic: &str, count: u32) -> Result<(), Error> {
    let Some((root, index)) = partition_of(topic) else { return Ok(()) };
    for other in index.checked_sub(1).into_iter().chain([index + 1]).filter(|it| *it < count) {
        let name = format!("{root}-partition-{other}");
        if SubscriptionPositions::load(region, &name).await?.is_empty() {
            return Err(Error::other(format!(
                "this partition is restored, but the backup lacks {name}, which stays empty"
            )));
        }
    }
    Ok(())
}
