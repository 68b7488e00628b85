//! Tells a region how far a run has got, so that a restore from there reports an incomplete one.

use std::sync::Arc;

use crate::error::{Error, StoreFailure};
use crate::manager::job::Job;
use crate::manager::pulsar::backup::{Records, RunUpdate, Step, SubscriptionStore};
use crate::manager::pulsar::destination::Destination;

#[derive(Clone, Copy)]
pub(crate) struct RunLog<'a> {
    pub(super) job: &'a Job,
    pub(super) store: &'a dyn SubscriptionStore,
}

impl<'a> RunLog<'a> {
    /// `None` unless the remote is a region.
    pub(crate) fn of(job: &'a Job) -> Option<Self> {
        match job.remote.destination()? {
            Destination::Store(store) => Some(Self { job, store: &**store }),
            Destination::Pulsar(_) => None,
        }
    }

    pub(crate) fn select(&self) {
        let Job { source, remote, options, .. } = self.job;
        let may_be_backup = source.is_pulsar() || options.forward || options.restore;
        if may_be_backup {
            remote.selection().add(&self.job.topic().into(), self.job.remote_topic());
        }
    }

    /// Records the selected topics in the remote. Call it before the first write there.
    pub(super) async fn announce(&self) -> Result<(), Error> {
        let record = |batch: Vec<(Arc<str>, String)>| async move {
            let mut topics = Vec::new();
            for (topic, there) in batch {
                if let Some(region) = self.job.source.region()
                    && Records::load(region, &topic).await?.is_empty()
                {
                    continue;
                }
                topics.push(there);
            }
            let step = match self.job.source.region() {
                // An existing copy of a backup stays whole as of its last run.
                Some(_) => Step::IfMissing(Step::Selected.into()),
                None => Step::Selected,
            };
            self.update(topics, step).await
        };
        Box::pin(self.job.remote.selection().announce(record)).await
    }

    /// Withdraws the announcement. After a failure it stays, and a restore reports it.
    pub(crate) async fn deselect(&self) {
        let topic = self.job.topic();
        if self.job.remote.selection().remove(topic).await
            && let Err(error) = self.record(Step::Deselected).await
        {
            tracing::warn!(topic, "{error}");
        }
    }

    pub(super) async fn record(&self, step: Step) -> Result<(), Error> {
        self.update(vec![self.job.remote_topic()], step).await
    }

    async fn update(&self, topics: Vec<String>, step: Step) -> Result<(), Error> {
        if topics.is_empty() {
            return Ok(());
        }
        let update = RunUpdate { cluster: self.job.source.name().to_string(), topics, step };
        match self.store.update_runs(update).await {
            Ok(()) => Ok(()),
            Err(error) if let Some(refusal) = StoreFailure::refusal(&error) => Err(refusal),
            Err(error) => Err(error.context("cannot record the run in the region")),
        }
    }
}
