//! When a supervisor syncs policies.

use std::convert::Infallible;
use std::time::Duration;

use georepl_replicator::pulsar::{PulsarCursor, PulsarSource};
use georepl_replicator::source::LogSource;
use tokio::time::{Instant, sleep};

use super::Supervisor;
use crate::error::{Error, ErrorKind};
use crate::manager::policies::PolicySync;
use crate::manager::subscriptions::PolicyRecord;
use crate::region::Region;
use crate::source::pulsar::{POLICIES, policy_problem};
use crate::source::{RunOptions, cut};

const SURVEYS_PER_SYNC: u32 = 3;
/// The topics that finish within this time share a sync of their namespace.
const SHARED_SYNC_TIME: Duration = Duration::from_secs(5);

impl Supervisor {
    fn policy_sync(&self, since: Instant) -> Option<PolicySync<'_>> {
        self.remote.policies.then(|| PolicySync::shared(&*self.source, &self.remote, since))
    }

    /// Gives a Pulsar remote what it needs before the first message.
    pub(super) async fn prepare_policies(&self) -> Result<(), Error> {
        let since = *self.attempt_start.lock();
        let Some(sync) = self.policy_sync(since).filter(|_| self.remote.pulsar().is_some()) else {
            return Ok(());
        };
        if self.source.region().is_some() && !self.options.restore {
            return Err(Error::invalid("policies need a Pulsar source, or a restore"));
        }
        Box::pin(sync.prepare(self.replication.topic())).await
    }

    pub(super) async fn follow_policies(
        &self,
        source: &PulsarSource,
        cursor: &PulsarCursor,
    ) -> Infallible {
        let (mut since, mut logged) = (*self.attempt_start.lock(), None);
        // An interrupted backup then has its policies too.
        let mut is_due = !self.options.until_drained || self.remote.pulsar().is_none();
        while is_due {
            let failure = self.sync_policies(cursor, since).await.err();
            failure.iter().filter(|_| failure != logged).for_each(|it| self.warn(it));
            self.replication.set_policy_problem(
                policy_problem(&cursor.notes().await).or_else(|| failure.clone()),
            );
            (since, logged) = (Instant::now(), failure);
            is_due = self.remote.policies && !self.options.until_drained;
            sleep(source.survey_interval() * SURVEYS_PER_SYNC).await;
        }
        std::future::pending().await
    }

    /// Call it after the backlog is drained and the subscriptions exist.
    pub(super) async fn finish_policies(&self, cursor: &PulsarCursor) -> Result<(), Error> {
        if !self.remote.policies && RunOptions::of(&cursor.progress()).policies {
            self.replication.add_notice(
                "an earlier run had --policies, and this one has not updated them; run it again with that option",
            );
        }
        self.sync_policies(cursor, self.recently()).await
    }

    pub(super) async fn restore_policies(&self, region: &Region) -> Result<(), Error> {
        let topic = self.replication.topic();
        if let Some(sync) = self.policy_sync(self.recently()) {
            return Box::pin(sync.require(topic)).await;
        }
        if !PolicyRecord::load_all(region, topic).await?.is_empty() {
            self.replication.add_notice("the backup has policies; only --policies restores them");
        }
        Ok(())
    }

    fn recently(&self) -> Instant {
        let start = *self.attempt_start.lock();
        Instant::now().checked_sub(SHARED_SYNC_TIME).map_or(start, |it| it.max(start))
    }

    /// Records a refusal with the anchor, because the entries keep flowing.
    async fn sync_policies(&self, cursor: &PulsarCursor, since: Instant) -> Result<(), Error> {
        let result = match self.policy_sync(since) {
            Some(sync) => Box::pin(sync.require(self.replication.topic())).await,
            // A run that leaves the policies out has not resolved their failure.
            None if self.options.until_drained => return Ok(()),
            None => Ok(()),
        };
        let failure = result.as_ref().err();
        if failure.is_none_or(|it| it.kind() != ErrorKind::Unreachable) {
            cursor.set_note(POLICIES, failure.map(|it| cut(&it.to_string()).to_owned())).await?;
        }
        result
    }
}
