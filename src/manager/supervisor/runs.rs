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
    Destination, Records, RunUpdate, Step, SubscriptionPositions, SubscriptionStore,
};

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
        let Some(store) = self.store() else { return Ok(()) };
        let record = |batch: Vec<(Arc<str>, String)>| async move {
            let mut topics = Vec::new();
            for (topic, there) in batch {
                // An existing copy of a backup stays whole as of its last run.
                if let Some(region) = self.source.region()
                    && (Records::load(region, &topic).await?.is_empty()
                        || !store.is_unused(&there).await?)
                {
                    continue;
                }
                topics.push(there);
            }
            self.update(topics, Step::Selected).await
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
        Box::pin(store.update_runs(update)).await.map_err(|error| {
            Error::new(error.kind(), format!("cannot record the run in the region: {error}"))
        })
    }

    /// Records the end that a run without subscriptions has yet to reach, and returns it.
    pub(super) async fn note_start(&self, cursor: &PulsarCursor) -> Result<Option<Place>, Error> {
        if self.store().is_none() || !self.remote.subscriptions.is_empty() {
            return Ok(None);
        }
        let last = match cursor.backlog() {
            0 => Ok(None),
            _ => cursor.last_position().await,
        };
        let end = last.map_err(|it| Error::new(ErrorKind::Unreachable, it))?.map(Place::after);
        self.note_run(Step::Reading(end.map(|it| (it.ledger.get(), it.entries)))).await?;
        Ok(end)
    }

    /// Records that the run has reached the `awaited` end, if it has.
    pub(super) async fn note_progress(
        &self,
        awaited: &mut Option<Place>,
        cursor: &PulsarCursor,
    ) -> Result<(), Error> {
        if awaited.is_some_and(|end| cursor.backlog() == 0 || cursor.place() >= end) {
            self.note_run(Step::Reading(None)).await?;
            *awaited = None;
        }
        Ok(())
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
            if remote.subscriptions.is_empty() {
                let gap = cursor.and_then(PulsarCursor::gap);
                let is_replaced = gap.is_some_and(|it| it.kind == GapKind::AnchorLost);
                if is_replaced && is_empty {
                    return Ok(());
                }
                let failed_in = failed_in.filter(|_| is_replaced);
                return self.note_run(Step::Failed(cause.into(), failed_in)).await;
            }
            let mut positions = SubscriptionPositions::unread(&cluster, &cause);
            (positions.failed_in, positions.is_empty) = (failed_in, is_empty);
            store.store_indirect(&there, positions).await?;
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
