//! From a region to a region. If the topic is a backup of Pulsar, the remote gets its records too.

use std::time::Duration;

use async_trait::async_trait;
use georepl_cursor::{ManagedCursor, ManagedLedger, Offset, Position};
use georepl_replicator::Replicator;
use georepl_replicator::filter::Scope;
use georepl_replicator::source::LogSource;
use georepl_storage::{EntryId, LedgerId};
use tokio::time::sleep;

use super::run_log::RunLog;
use crate::error::Error;
use crate::manager::job::Job;
use crate::manager::pulsar::backup::{
    BackupId, Records, Step, SubscriptionPositions, SubscriptionStore, resources,
};
use crate::manager::pulsar::transfer::parts::schemas::Schemas;
use crate::manager::transfer::RegionTransfer;
use crate::manager::{Snapshot, State};
use crate::region::Region;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const POSITIONS_INTERVAL: Duration = Duration::from_secs(2);

pub(crate) struct BackupCopy<'a> {
    job: &'a Job,
    region: &'a Region,
    log: RunLog<'a>,
    first_end: Offset,
    /// As they were before the replicator started.
    records: Records,
}

#[async_trait]
impl RegionTransfer for BackupCopy<'_> {
    async fn carries_records(&self) -> Result<bool, Error> {
        Ok(self.job.options.forward
            && !Records::load(self.region, self.job.topic()).await?.is_empty())
    }

    async fn prepare(&mut self, cursor: &ManagedCursor) -> Result<(), Error> {
        let sends_copies = self.job.options.restore || self.job.options.forward;
        if !sends_copies && cursor.backlog() == 0 {
            return Ok(());
        }
        self.log.announce().await?;
        let records = Records::load(self.region, self.job.topic()).await?;
        if !sends_copies && !records.positions.is_empty() {
            return Err(Error::other(
                "this is a backup of Pulsar, and its messages are sent only with --forward; add that",
            ));
        }
        if sends_copies && !records.is_empty() {
            Box::pin(self.begin(&records, cursor)).await?;
            self.records = records;
        }
        Ok(())
    }

    async fn follow(&self, cursor: &ManagedCursor, _: &Replicator) -> Error {
        if self.job.options.until_drained {
            // The records follow at the end.
        } else if self.job.options.forward {
            Box::pin(self.follow_records(cursor.ledger(), Some(cursor))).await;
        } else if Box::pin(self.omits_backup(cursor.ledger())).await {
            return Error::other(
                "this is a backup of Pulsar, and its messages were filtered; make a new copy with --forward",
            );
        }
        std::future::pending().await
    }

    async fn finish(&self, cursor: &ManagedCursor) -> Result<(), Error> {
        self.relay(self.records.clone(), cursor.ledger(), self.first_end).await
    }
}

impl<'a> BackupCopy<'a> {
    pub(crate) fn new(
        job: &'a Job,
        region: &'a Region,
        store: &'a dyn SubscriptionStore,
        first_end: Offset,
    ) -> Self {
        Self { job, region, log: RunLog { job, store }, first_end, records: Records::default() }
    }

    async fn begin(&self, records: &Records, cursor: &ManagedCursor) -> Result<(), Error> {
        let backup = cursor.ledger();
        let is_whole = backup.start() < backup.end() && backup.trimmed_entries().await == 0;
        let first = backup.position_of(backup.start()).filter(|_| is_whole);
        let id = BackupId {
            origins: records.origins(),
            instance: self.region.instance().await.map_err(Error::other)?,
            first_ledger: first.map(|position| position.ledger.get()),
        };
        self.log.record(Step::Relaying(id)).await?;
        let Some(last) = records.positions.last() else { return Ok(()) };
        // An existing copy keeps its positions until it has accepted the entries.
        if self.log.store.is_unused(&self.job.remote_topic()).await? {
            self.relay_positions(records.positions.clone(), backup, backup.end()).await?;
            pass_loop_guard(cursor, last.is_of_copy()).await?;
        }
        Schemas::new(self.job).copy().await
    }

    /// Passes changed records on, once the remote has the entries that the backup had with them. An
    /// idle replication has no cursor, and returns if the topic is no backup.
    pub(crate) async fn follow_records(
        &self,
        backup: &ManagedLedger,
        cursor: Option<&ManagedCursor>,
    ) {
        let mut schemas = Schemas::new(self.job);
        let mut sent = Records::default();
        let mut has_failed = false;
        loop {
            let relayed = self.relay_changes(backup, cursor, &mut sent, &mut schemas).await;
            match &relayed {
                Ok(()) if cursor.is_none() && sent.is_empty() => return,
                Err(error) if !has_failed => {
                    self.job.warn(&error.context("cannot copy the backup's subscription positions"))
                }
                _ => {}
            }
            has_failed = relayed.is_err();
            sleep(POSITIONS_INTERVAL).await;
        }
    }

    async fn relay_changes(
        &self,
        backup: &ManagedLedger,
        cursor: Option<&ManagedCursor>,
        sent: &mut Records,
        schemas: &mut Schemas<'_>,
    ) -> Result<(), Error> {
        let records = Records::load(self.region, self.job.topic()).await?;
        let end = backup.end();
        if !records.positions.is_empty() {
            schemas.copy().await?;
        }
        if records == *sent {
            return Ok(());
        }
        while cursor.is_some_and(|cursor| !self.has_reached(cursor, end)) {
            sleep(POLL_INTERVAL).await;
        }
        self.relay(records.clone(), backup, end).await?;
        *sent = records;
        Ok(())
    }

    /// Only a handshake shows that the remote is not ahead of the backup.
    fn has_reached(&self, cursor: &ManagedCursor, end: Offset) -> bool {
        let Snapshot { connected, state, .. } = self.job.replication.snapshot();
        cursor.mark_delete_offset() >= end && connected && state == State::Replicating
    }

    /// Call it once the remote has the entries before `end`, which came with these records.
    async fn relay(
        &self,
        records: Records,
        backup: &ManagedLedger,
        end: Offset,
    ) -> Result<(), Error> {
        if records.is_empty() {
            return Ok(());
        }
        if !records.policies.is_empty() {
            let names = resources(&self.job.remote_topic())?.into_iter().rev();
            for (mut record, name) in records.policies.into_iter().rev().zip(names) {
                record.resource = name;
                self.log.store.store_policies(record).await?;
            }
        }
        self.relay_positions(records.positions, backup, end).await?;
        self.log.record(Step::Relayed(records.runs)).await
    }

    async fn relay_positions(
        &self,
        all: Vec<SubscriptionPositions>,
        backup: &ManagedLedger,
        end: Offset,
    ) -> Result<(), Error> {
        let there = self.job.remote_topic();
        for positions in all {
            self.log
                .store
                .store_subscriptions(&there, positions.relayed(backup, end).await)
                .await?;
        }
        Ok(())
    }

    /// Waits until a replication without `--forward` has filtered entries, and returns whether they are
    /// a backup's. A restore from the remote then finds that it is incomplete.
    async fn omits_backup(&self, backup: &ManagedLedger) -> bool {
        let filtered = || self.job.replication.snapshot().counters.filtered;
        let before = filtered();
        while filtered() == before {
            sleep(POSITIONS_INTERVAL).await;
        }
        // A backup stores its positions before its first entry.
        let all = loop {
            match SubscriptionPositions::load(self.region, self.job.topic()).await {
                Ok(all) => break all,
                Err(error) => self.job.warn(&error),
            }
            sleep(POSITIONS_INTERVAL).await;
        };
        let is_backup = !all.is_empty();
        if let Err(error) = self.relay_positions(all, backup, backup.end()).await {
            self.job.warn(&error);
        }
        is_backup
    }
}

/// A backup's entries may have been restored from the remote, or from an earlier copy of its name.
/// If the source `is_copy`, only its present entries pass, so that two directories form no loop.
async fn pass_loop_guard(cursor: &ManagedCursor, is_copy: bool) -> Result<(), Error> {
    let last = match is_copy {
        true => cursor.last_position().await.map_err(Error::other)?,
        false => Some(Position::new(LedgerId(i64::MAX.cast_unsigned()), EntryId(0))),
    };
    cursor.store(&|it| Scope::note_new_remote(it, last)).await.map_err(Error::other)
}
