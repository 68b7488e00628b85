//! Tells a region how far a run has got, so that a restore from there reports an incomplete one.

use std::sync::Arc;

use georepl_cursor::Place;
use georepl_replicator::Source;
use georepl_replicator::pulsar::PulsarCursor;
use georepl_replicator::pulsar::failover::Subscriptions;
use georepl_replicator::pulsar::source::GapKind;
use georepl_replicator::source::LogSource;

use super::Supervisor;
use crate::error::{Error, ErrorKind};
use crate::manager::subscriptions::{
    Destination, Records, RunUpdate, Step, StoreFailure, SubscriptionPositions, SubscriptionStore,
};

/// What a region knows of a run without subscriptions.
#[derive(PartialEq, Eq)]
pub(super) struct Reading {
    awaited: Option<Place>,
    lacks: Option<String>,
}

impl Reading {
    fn step(&self, topic: &str) -> Step {
        let awaited = self.awaited.map(|it| (it.ledger.get(), it.entries));
        Step::Reading { source_topic: topic.into(), awaited, lacks: self.lacks.clone() }
    }
}

fn lacks(cursor: &PulsarCursor) -> Option<String> {
    let loss = || crate::source::remote_loss(&cursor.progress());
    cursor.gap().map(|it| it.to_string()).or_else(loss)
}

impl Supervisor {
    fn store(&self) -> Option<&dyn SubscriptionStore> {
        match &self.remote.destination {
            Some(Destination::Store(store)) => Some(&**store),
            _ => None,
        }
    }

    /// Call it before the task starts, so that the first topic of a run announces all of them.
    pub(super) fn select(&self) {
        let may_be_backup =
            self.source.region().is_none() || self.options.forward || self.options.restore;
        if may_be_backup && self.store().is_some() {
            let topic = self.replication.topic();
            self.remote.selection.add(&topic.into(), self.remote.topic_name(topic));
        }
    }

    /// Records the selected topics in the remote. Call it before the first write there.
    pub(super) async fn announce(&self) -> Result<(), Error> {
        let record = |batch: Vec<(Arc<str>, String)>| async move {
            let mut topics = Vec::new();
            for (topic, there) in batch {
                if let Some(region) = self.source.region()
                    && Records::load(region, &topic).await?.is_empty()
                {
                    continue;
                }
                topics.push(there);
            }
            let step = match self.source.region() {
                // An existing copy of a backup stays whole as of its last run.
                Some(_) => Step::IfMissing(Step::Selected.into()),
                None => Step::Selected,
            };
            self.update(topics, step).await
        };
        Box::pin(self.remote.selection.announce(record)).await
    }

    /// Withdraws the announcement. After a failure it stays, and a restore reports it.
    pub(super) async fn deselect(&self) {
        let topic = self.replication.topic();
        if self.remote.selection.remove(topic).await
            && let Err(error) = self.note_run(Step::Deselected).await
        {
            tracing::warn!(topic, "{error}");
        }
    }

    pub(super) async fn note_run(&self, step: Step) -> Result<(), Error> {
        self.update(vec![self.remote.topic_name(self.replication.topic())], step).await
    }

    async fn update(&self, topics: Vec<String>, step: Step) -> Result<(), Error> {
        let Some(store) = self.store().filter(|_| !topics.is_empty()) else { return Ok(()) };
        let update = RunUpdate { cluster: self.source.name().to_string(), topics, step };
        match Box::pin(store.update_runs(update)).await {
            Err(error) if StoreFailure::of(&error) == Some(StoreFailure::NoRunRecords) => {
                self.replication.add_notice(RunUpdate::UNSUPPORTED);
                Ok(())
            }
            Err(error) if let Some(refusal) = StoreFailure::refusal(&error) => Err(refusal),
            updated => updated.map_err(|error| {
                Error::new(error.kind(), format!("cannot record the run in the region: {error}"))
            }),
        }
    }

    /// Records the end that a run without subscriptions has yet to reach. `None` for any other run.
    pub(super) async fn note_start(&self, cursor: &PulsarCursor) -> Result<Option<Reading>, Error> {
        if self.store().is_none() || !self.remote.subscriptions.is_empty() {
            return Ok(None);
        }
        let last = cursor.last_position().await;
        let awaited = last.map_err(|it| Error::new(ErrorKind::Unreachable, it))?.map(Place::after);
        let reading = Reading { awaited, lacks: lacks(cursor) };
        self.note_run(reading.step(self.replication.topic())).await.map(|()| Some(reading))
    }

    /// Records what has changed since `noted`.
    pub(super) async fn note_progress(
        &self,
        noted: &mut Option<Reading>,
        cursor: &PulsarCursor,
    ) -> Result<(), Error> {
        let Some(noted) = noted else { return Ok(()) };
        // Only a handshake shows that the region has what the anchor has passed. The last entries
        // may be markers, which it does not get.
        let is_reached = |end: &Place| {
            self.replication.snapshot().connected
                && (cursor.backlog() == 0 || cursor.place() >= *end)
        };
        let now =
            Reading { awaited: noted.awaited.filter(|it| !is_reached(it)), lacks: lacks(cursor) };
        if now != *noted {
            self.note_run(now.step(self.replication.topic())).await?;
            *noted = now;
        }
        Ok(())
    }

    /// Another process has the anchor. It may be writing to this backup, or to another of its name.
    pub(super) async fn note_standby(&self, cause: String) {
        let step = Step::IfMissing(Step::Failed(cause, None).into());
        match self.note_run(step).await {
            Ok(()) => self.deselect().await,
            Err(error) => self.warn(&error),
        }
    }

    /// Records a failure. With the topic's `cursor`, the record names the topic's creation time.
    pub(super) async fn note_failure(&self, cause: &str, cursor: Option<&PulsarCursor>) {
        let Self { remote, source, replication, .. } = self;
        let Some(store) = self.store() else { return };
        let (topic, cluster) = (replication.topic(), source.name().clone());
        let there = remote.topic_name(topic);
        let note = async {
            let read = match source.pulsar().filter(|_| cursor.is_some()) {
                Some(source) => Box::pin(Subscriptions::of(source, topic).positions()).await.ok(),
                None => None,
            };
            let failed_in = read.as_ref().map(|it| it.start);
            let is_empty = read.is_some_and(|it| it.retained_end().is_none());
            let gap = cursor.and_then(PulsarCursor::gap);
            let is_replaced = gap.is_some_and(|it| it.kind == GapKind::AnchorLost);
            if !remote.subscriptions.is_empty() {
                let mut positions = SubscriptionPositions::unread(&cluster, &cause);
                (positions.failed_in, positions.is_empty) = (failed_in, is_empty);
                store.store_indirect(&there, positions).await?;
            } else if !(is_replaced && is_empty) {
                self.note_run(Step::Failed(cause.into(), failed_in.filter(|_| is_replaced)))
                    .await?;
            }
            if store.is_unused(&there).await? {
                // The handshake creates the topic.
                remote.has_watermark(Source { cluster, topic: topic.into() }).await?;
            }
            Ok::<_, Error>(())
        };
        match Box::pin(note).await {
            Ok(()) => self.deselect().await,
            Err(error) => tracing::warn!(topic, "cannot record the failure in the backup: {error}"),
        }
    }
}
