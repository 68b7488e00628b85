//! Reports what happens to an anchor while this process owns it.

use std::convert::Infallible;
use std::time::Duration;

use georepl_replicator::pulsar::{PulsarCursor, PulsarSource};
use georepl_replicator::source::LogSource;
use tokio::time::{sleep, timeout};

use super::alarm::Alarm;
use crate::manager::Cause;
use crate::manager::job::Job;
use crate::manager::replication::Evicted;
use crate::source::pulsar::{
    NOTICES, Notes, clear_stall, describe_evicted, describe_gap, record_stall,
};

pub(super) const BACKLOG_INTERVAL: Duration = Duration::from_secs(5);
const SURVEYS_PER_QUOTA_CHECK: u32 = 2;
const TRANSACTION_OPEN: &str = "transaction-open";

/// A note that it cannot store closes the cursor, which reports that.
#[derive(Clone, Copy)]
pub(super) struct AnchorWatch<'a> {
    pub(super) job: &'a Job,
    pub(super) cursor: &'a PulsarCursor,
}

impl AnchorWatch<'_> {
    /// Gives the replication the anchor's backlog, gap and losses.
    pub(super) fn report(self) {
        let cursor = self.cursor;
        let gap = cursor.gap().map(describe_gap);
        self.job.replication.set_anchor(gap, cursor.backlog());
        let evicted = Some(cursor.evicted()).filter(|it| *it > 0);
        let evicted = evicted.map(|entries| Evicted {
            description: describe_evicted(entries),
            settings: (self.job.remote.clone(), self.job.options),
        });
        self.job.replication.update_pulsar(|it| it.evicted = evicted.map(Box::new));
        self.job.replication.report_dropped(Cause::Filter, cursor.take_withheld());
    }

    pub(super) async fn losses(self) -> Infallible {
        let Self { job, cursor } = self;
        let mut gap = None;
        let mut evicted = 0;
        loop {
            tokio::select! {
                found = cursor.gap_other_than(gap) => gap = found,
                () = cursor.evicted_other_than(evicted) => {
                    if evicted == 0 {
                        job.warn(&describe_evicted(cursor.evicted()));
                    }
                    evicted = cursor.evicted();
                    let _ = Notes::update(cursor, |notes| notes.evicted = evicted).await;
                }
                () = cursor.has_withheld() => {}
            }
            self.report();
        }
    }

    /// Warns before the anchor's backlog reaches a quota that blocks the source's producers.
    pub(super) async fn quota(self, source: &PulsarSource) -> Infallible {
        let Self { job, cursor } = self;
        let (topic, remote) = job.link();
        let mut alarm = None;
        loop {
            let end = cursor.acknowledged().plus(cursor.backlog());
            sleep(source.survey_interval() * SURVEYS_PER_QUOTA_CHECK).await;
            let keeps_up = cursor.acknowledged() >= end && alarm.is_none();
            if keeps_up {
                continue;
            }
            match Box::pin(source.quota_warning(topic, cursor.place())).await {
                Ok(Some(warning)) if alarm.is_none() => {
                    tracing::warn!(target: NOTICES, topic, remote, "{warning}");
                    alarm = Some(Alarm::raise("georepl_source_anchors_near_quota"));
                }
                Ok(None) => alarm = None,
                // The cursor reports a source that does not respond.
                Ok(Some(_)) | Err(_) => {}
            }
        }
    }

    /// Stores the selection again after a reload, because `status` judges the other shards by it.
    pub(super) async fn shard(self) -> Infallible {
        let (topic, remote) = self.job.link();
        while let Some(sharding) = &self.job.sharding {
            let stored = Notes::of(self.cursor).await.shard;
            let shard = sharding.note_other_than(stored.as_ref(), topic, remote).await;
            if Box::pin(Notes::update(self.cursor, |notes| notes.shard = Some(shard)))
                .await
                .is_err()
            {
                break;
            }
        }
        std::future::pending().await
    }

    /// Reports an open transaction that holds entries back. It returns only if the backlog has to be drained.
    pub(super) async fn transactions(self) -> String {
        let Self { job, cursor } = self;
        let mut hidden = None;
        loop {
            // The replicator's own stalls replace the record.
            let wait = hidden.map_or(Duration::MAX, |_| BACKLOG_INTERVAL);
            let changed = timeout(wait, cursor.hidden_other_than(hidden)).await;
            let is_new = changed.is_ok();
            hidden = changed.unwrap_or(hidden);
            let stall = Notes::of(cursor).await.stall().and_then(|stall| stall.reason);
            let is_recorded = stall.as_deref() == Some(TRANSACTION_OPEN);
            let Some(entry) = hidden else {
                job.replication.update_pulsar(|it| it.transaction = None);
                if is_recorded {
                    clear_stall(cursor).await;
                }
                continue;
            };
            let cause = format!(
                "an open transaction at the source holds back the {} entries from {entry} on; they \
                 can be replicated once it is committed, is aborted or has timed out",
                cursor.backlog()
            );
            if job.options.until_drained {
                record_stall(cursor, TRANSACTION_OPEN, &cause).await;
                return cause;
            }
            job.replication.update_pulsar(|it| it.transaction = Some(cause.clone()));
            if stall.is_none() || (is_new && is_recorded) {
                record_stall(cursor, TRANSACTION_OPEN, &cause).await;
            }
            if is_new {
                job.log_notice(&cause);
            }
        }
    }
}
