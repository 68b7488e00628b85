//! Reports the applications that use the source after a switch, also without a subscription sync.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use georepl_replicator::pulsar::__private::{Activity, Records};
use georepl_replicator::pulsar::{PulsarCursor, PulsarRemote, PulsarSource};
use georepl_replicator::source::LogSource;
use tokio::time::{sleep, timeout};

use crate::error::Error;
use crate::finding::Finding;
use crate::manager::job::Job;
use crate::manager::pulsar::alarm::Alarm;
use crate::source::RunOptions;
use crate::source::pulsar::{Notes, SwitchAdvice};

/// Every so many polls the remote is asked although no entry was sent.
const POLLS_PER_CHECK: u32 = 6;
const LAST_CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// Whether the subscription sync has found the remote without a cut-over's record since the last poll.
#[derive(Clone, Default)]
pub(super) struct Unswitched(Arc<AtomicBool>);

impl Unswitched {
    pub(super) fn set(&self, is_unswitched: bool) {
        self.0.store(is_unswitched, Ordering::Relaxed);
    }

    fn take(&self) -> bool {
        self.0.swap(false, Ordering::Relaxed)
    }
}

pub(super) struct ActivityWatch<'a> {
    pub(super) job: &'a Job,
    pub(super) source: &'a PulsarSource,
    pub(super) client: &'a PulsarRemote,
    pub(super) unswitched: Unswitched,
}

impl ActivityWatch<'_> {
    /// Cancel-safe.
    pub(super) async fn follow(&self, cursor: &PulsarCursor) -> Infallible {
        let (mut alarm, mut checked, mut polls) = (None, None, 0);
        loop {
            sleep(self.source.survey_interval()).await;
            if self.unswitched.take()
                && alarm.is_none()
                && Notes::of(cursor).await.after_switch == Activity::default()
            {
                continue;
            }
            polls = (polls + 1) % POLLS_PER_CHECK;
            let sent = Some(cursor.progress().last_published);
            if sent == checked && polls > 0 && alarm.is_none() {
                continue;
            }
            checked = sent;
            let warning = self.check(cursor).await;
            match (warning, &alarm) {
                (Some(warning), None) => {
                    self.job.log_advice(&warning);
                    alarm = Some(Alarm::raise("georepl_source_used_after_switch"));
                }
                (None, _) => alarm = None,
                (Some(_), Some(_)) => {}
            }
        }
    }

    /// An operator stops the replication right after GO, and `status` needs to know of that.
    pub(super) async fn stop(&self, cursor: &PulsarCursor) {
        if self.job.replication.is_stop_requested() {
            let _ = timeout(LAST_CHECK_TIMEOUT, self.check(cursor)).await;
        }
    }

    /// After a failure, the last finding stays. A replication of entries alone does not need the remote's admin API.
    pub(super) async fn check(&self, cursor: &PulsarCursor) -> Option<Finding> {
        if self.client.has_admin()
            && let Err(error) = Box::pin(self.update(cursor)).await
        {
            tracing::debug!(topic = self.job.topic(), "cannot look for a switch: {error}");
        }
        let advice = SwitchAdvice::new(self.job.link(), &RunOptions::of(&cursor.progress()));
        let found = advice.on_activity(Notes::of(cursor).await.after_switch);
        self.job.replication.update_pulsar(|state| state.activity = found.clone().map(Box::new));
        found
    }

    async fn update(&self, cursor: &PulsarCursor) -> Result<(), Error> {
        let (topic, remote) = self.job.link();
        let records =
            Records::new(self.source, topic, self.client, &self.job.remote_topic(), remote);
        let sent = cursor.progress().last_published.map(|it| it.position);
        let activity = records.activity(sent, Notes::of(cursor).await.after_switch).await?;
        Ok(Notes::update(cursor, |notes| notes.after_switch = activity).await?)
    }
}
