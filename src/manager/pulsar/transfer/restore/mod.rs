//! From a region to Pulsar, with `--restore`.

mod audit;
mod preconditions;
mod publication;
mod subscriptions;

use std::collections::BTreeMap;
use std::time::Duration;

use async_trait::async_trait;
use georepl_cursor::{ManagedCursor, Offset};
use georepl_replicator::pulsar::__private::Purpose;
use georepl_replicator::pulsar::PulsarRemote;
use georepl_replicator::source::LogSource;
use georepl_replicator::verify::Unsearched;
use georepl_replicator::{Reason, Replicator};
use tokio::time::sleep;

use self::audit::Audit;
pub(super) use self::publication::Publication;
use self::subscriptions::Subscriptions;
use super::parts::repeats::{Reading, warn_unsearched};
use super::parts::schemas::Schemas;
use super::parts::{policies, target};
use crate::error::Error;
use crate::manager::Retries;
use crate::manager::job::Job;
use crate::manager::pulsar::backup::{SubscriptionPositions, retention};
use crate::manager::restore::must_begin;
use crate::manager::transfer::RegionTransfer;
use crate::region::Region;
use crate::source::{RESTORES, RunOptions};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const UNPLACED: &str = "the backup does not show whether some messages were consumed, so all \
    subscriptions deliver them; a copy of a backup lacks that for messages of other clusters";
const SEVERAL_CLUSTERS: &str = "the backup has this topic from several clusters, so a subscription \
    gets its backlog in each as of that one's last run; after a migration, it has consumed the old \
    cluster's";
const NO_POSITIONS: &str = "no subscriptions were restored, and the backup may lack messages; only \
    one that was made with --subscriptions has the positions, and fails if it filters a message";

pub(super) struct Restore<'a> {
    job: &'a Job,
    region: &'a Region,
    client: &'a PulsarRemote,
    first_end: Offset,
    /// The remote has lost an earlier restore.
    is_emptied: bool,
}

#[async_trait]
impl RegionTransfer for Restore<'_> {
    async fn prepare_remote(&self) -> Result<(), Error> {
        target::prepare(self.job).await
    }

    async fn has_lost_restore(&mut self) -> Result<bool, Error> {
        self.is_emptied = match self.read_remote().await? {
            Reading::Open(scan) => preconditions::is_emptied(self.job, scan).await?,
            Reading::NoTopic => true,
            Reading::Refused => false,
        };
        Ok(self.is_emptied)
    }

    async fn prepare(&mut self, cursor: &ManagedCursor) -> Result<(), Error> {
        let begins = must_begin(cursor);
        if begins && let Reading::Open(scan) = self.read_remote().await? {
            preconditions::check_repeats(self.job, cursor.ledger(), scan).await?;
        }
        let stored = self.stored().await?;
        if begins || self.is_emptied || cursor.backlog() > 0 {
            preconditions::check_unused(self.job, &stored, self.client).await?;
        }
        preconditions::check_partitions(self.job, self.region, &stored, self.client).await?;
        match self.subscriptions(stored) {
            Some(subscriptions) => subscriptions.create().await,
            None => Ok(()),
        }
    }

    /// Acknowledges the consumed messages while the remote blocks the producer, because they count
    /// against the backlog quota. The end of the restore reports any failure.
    async fn follow(&self, cursor: &ManagedCursor, replicator: &Replicator) -> Error {
        if !self.job.options.until_drained {
            return std::future::pending().await;
        }
        let mut subscriptions = None;
        loop {
            sleep(POLL_INTERVAL).await;
            if !matches!(replicator.why().reason, Reason::RemoteNotWritable { .. }) {
                continue;
            }
            if subscriptions.is_none()
                && let Ok(stored) = self.stored().await
            {
                subscriptions = self.subscriptions(stored);
            }
            if let Some(subscriptions) = &mut subscriptions {
                let _ = Box::pin(subscriptions.catch_up(cursor)).await;
            }
        }
    }

    async fn finish(&self, cursor: &ManagedCursor) -> Result<(), Error> {
        let mut retries = Retries::default();
        while let Err(error) = Box::pin(self.restore_metadata(cursor)).await {
            retries.wait_or_fail(error).await?;
        }
        Ok(())
    }
}

impl<'a> Restore<'a> {
    pub(super) async fn new(
        job: &'a Job,
        region: &'a Region,
        client: &'a PulsarRemote,
        first_end: Offset,
    ) -> Result<Self, Error> {
        preconditions::check_shape(region, job.topic()).await?;
        Ok(Self { job, region, client, first_end, is_emptied: false })
    }

    /// It warns if the remote allows no reader.
    async fn read_remote(&self) -> Result<Reading, Error> {
        let reading = Reading::of(Box::pin(self.client.scan(&self.job.remote_topic())).await)?;
        if matches!(reading, Reading::Refused) {
            warn_unsearched(self.job, Unsearched::Refused);
        }
        Ok(reading)
    }

    async fn stored(&self) -> Result<Vec<SubscriptionPositions>, Error> {
        SubscriptionPositions::load(self.region, self.job.topic()).await
    }

    fn subscriptions(&self, stored: Vec<SubscriptionPositions>) -> Option<Subscriptions> {
        let sync = Purpose::RESTORE.sync(self.client, &self.job.remote_topic(), self.region.name());
        Subscriptions::new(sync, stored)
    }

    /// Gives the remote the rest of the backup after its messages.
    async fn restore_metadata(&self, cursor: &ManagedCursor) -> Result<(), Error> {
        let Self { job, region, client, first_end, .. } = *self;
        let there = job.remote_topic();
        Schemas::new(job).copy().await?;
        let stored = self.stored().await?;
        preconditions::check_partitions(job, region, &stored, client).await?;

        // The subscriptions move even if the restore has left entries out, which is the first cause.
        let moved = self.move_subscriptions(cursor, stored.clone()).await;
        let created_ms = if client.has_admin() { client.usage(&there).await?.0 } else { 0 };
        Audit { job, region, cursor, first_end, created_ms }.run().await?;
        let subscriptions = moved?;

        if retention::may_lack_keys(cursor.ledger(), &stored).await {
            job.replication.add_notice(retention::LACKS_KEYS);
        }
        if stored.len() > 1 {
            job.replication.add_notice(SEVERAL_CLUSTERS);
        }
        if stored.is_empty() {
            job.replication.add_notice(NO_POSITIONS);
        } else if let Some(difference) = client.schema_difference(&there, &BTreeMap::new()).await? {
            return Err(Error::other(difference));
        }
        policies::restore(job, region).await?;
        target::check_kept(job, client, &subscriptions).await
    }

    /// Returns their names.
    async fn move_subscriptions(
        &self,
        cursor: &ManagedCursor,
        stored: Vec<SubscriptionPositions>,
    ) -> Result<Vec<String>, Error> {
        let mut names = Vec::new();
        if let Some(mut subscriptions) = self.subscriptions(stored) {
            names.extend(subscriptions.names().cloned());
            let has_unplaced = subscriptions.advance(cursor).await?;
            self.job.replication.update_pulsar(|it| it.repeats = subscriptions.repeats());
            if has_unplaced {
                self.job.replication.add_notice(UNPLACED);
            }
        }
        if RunOptions::of(&cursor.progress()).restores {
            cursor
                .store(&|progress| _ = progress.others.remove(RESTORES))
                .await
                .map_err(Error::other)?;
        }
        Ok(names)
    }
}
