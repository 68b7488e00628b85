//! From a region to Pulsar, without `--restore`. That is a mistake if the topic is a backup of Pulsar.

use async_trait::async_trait;
use georepl_cursor::ManagedCursor;
use georepl_replicator::filter::Scope;
use georepl_replicator::pulsar::PulsarRemote;
use georepl_replicator::source::LogSource;

use crate::error::Error;
use crate::manager::Retries;
use crate::manager::job::Job;
use crate::manager::pulsar::backup::SubscriptionPositions;
use crate::manager::pulsar::transfer::parts::target;
use crate::manager::transfer::RegionTransfer;
use crate::region::Region;
use crate::source::RunOptions;

pub(crate) struct Publication<'a> {
    pub(crate) job: &'a Job,
    pub(crate) region: &'a Region,
    pub(crate) client: &'a PulsarRemote,
}

#[async_trait]
impl RegionTransfer for Publication<'_> {
    async fn prepare_remote(&self) -> Result<(), Error> {
        target::prepare(self.job).await
    }

    async fn prepare(&mut self, cursor: &ManagedCursor) -> Result<(), Error> {
        let options = &self.job.options;
        // A run that drains the backlog fails for this at its end.
        if !options.forward
            && !options.until_drained
            && let Err(error) = self.require_sent(cursor).await
        {
            self.job.log_notice(&error);
        }
        if let Some(omission) = self.omission(cursor).await? {
            let error = Error::other(format!("this is a backup of Pulsar, and {omission}"));
            if options.until_drained {
                return Err(error);
            }
            self.job.log_notice(&error);
        }
        Ok(())
    }

    async fn finish(&self, cursor: &ManagedCursor) -> Result<(), Error> {
        let mut retries = Retries::default();
        while let Err(error) = self.require_sent(cursor).await {
            retries.wait_or_fail(error).await?;
        }
        Ok(())
    }
}

impl Publication<'_> {
    /// What this run would leave out of a backup, with the remedy.
    async fn omission(&self, cursor: &ManagedCursor) -> Result<Option<&'static str>, Error> {
        let progress = cursor.progress();
        let is_unfinished = RunOptions::of(&progress).restores;
        let is_restored = Scope::of(&progress, false).restore_before.is_some();
        if !is_unfinished && (is_restored || !self.job.options.forward) {
            return Ok(None);
        }
        for positions in SubscriptionPositions::load(self.region, self.job.topic()).await? {
            if is_unfinished {
                return Ok(Some(
                    "its restore has not moved the subscriptions yet; finish it with --restore",
                ));
            }
            if positions.has_subscriptions() || progress.last_published.is_none() {
                return Ok(Some(
                    "--forward would leave out its subscriptions; use --restore instead",
                ));
            }
        }
        Ok(None)
    }

    /// Fails if a backup of Pulsar has sent nothing to a topic that cannot have had its messages.
    async fn require_sent(&self, cursor: &ManagedCursor) -> Result<(), Error> {
        let backup = cursor.ledger();
        if cursor.progress().last_published.is_some()
            || backup.start() == backup.end()
            || SubscriptionPositions::load(self.region, self.job.topic()).await?.is_empty()
        {
            return Ok(());
        }
        let first_ms = cursor.timestamp_ms(backup.start()).await.unwrap_or(0);
        match self.client.is_unused_since(&self.job.remote_topic(), first_ms).await? {
            true => Err(Error::other(
                "this is a backup of Pulsar, and none of its messages were sent; add --restore",
            )),
            false => Ok(()),
        }
    }
}
