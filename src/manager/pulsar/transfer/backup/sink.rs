//! Stores a partition's subscription positions in a backup.

use std::collections::BTreeMap;

use async_trait::async_trait;
use futures::{StreamExt, TryStreamExt};
use georepl_cursor::Place;
use georepl_replicator::pulsar::failover::{Positions, Synced};
use georepl_replicator::pulsar::{PulsarCursor, PulsarSource, partition_of};
use georepl_replicator::source::LogSource;

use crate::error::{Error, ErrorKind, StoreFailure};
use crate::manager::job::Job;
use crate::manager::pulsar::backup::overlap::{SAMPLE, Upcoming};
use crate::manager::pulsar::backup::{SubscriptionPositions, SubscriptionStore};
use crate::manager::pulsar::transfer::parts::follower::{Results, Round, Sink};
use crate::source::pulsar::{Anchor, ORIGIN, UNREAD, pair_of};
use crate::source::select;

/// The ranges of one partition. Its record then stays below ZooKeeper's limit of 1 MB.
const RANGES_MAX: usize = 20_000;

pub(super) struct PositionSink<'a> {
    job: &'a Job,
    store: &'a dyn SubscriptionStore,
    /// The partition count of the source's topic.
    partitions: Option<u32>,
    /// The place after the topic's last entry at the start.
    awaited: Option<Place>,
    /// What the backup has yet to accept this run for.
    upcoming: Option<Vec<Upcoming>>,
}

impl<'a> PositionSink<'a> {
    pub(super) async fn open(
        job: &'a Job,
        source: &PulsarSource,
        store: &'a dyn SubscriptionStore,
        cursor: &PulsarCursor,
    ) -> Result<Self, Error> {
        let anchor = Anchor::of(cursor).await;
        let is_known = anchor.has_sent() && !anchor.notes.has_restored();
        let upcoming =
            match is_known || !anchor.has_backlog || store.is_unused(&job.remote_topic()).await? {
                true => Vec::new(),
                false => Box::pin(sample(job, source, &anchor)).await?,
            };
        let partitions = match partition_of(job.topic()) {
            Some((root, _)) => source.partitions(root).await?,
            None => None,
        };
        Ok(Self { job, store, partitions, awaited: None, upcoming: Some(upcoming) })
    }

    fn record(
        &self,
        round: Round,
        cursor: &PulsarCursor,
        positions: &Positions,
    ) -> SubscriptionPositions {
        let progress = cursor.progress();
        // Only a handshake shows that the backup has what the anchor has passed.
        let is_unproven = round == Round::First || progress.loss.is_some();
        SubscriptionPositions {
            source_topic: Some(self.job.topic().into()),
            acked: individual_acks(positions),
            replicated: Some(pair_of(cursor.place())),
            awaited: self.awaited.filter(|end| is_unproven || *end > cursor.place()).map(pair_of),
            partitions: self.partitions,
            unselected: positions.unselected.clone(),
            lacks: cursor.gap().map(|gap| gap.to_string()),
            unsent: positions.skipped.as_ref().map(|range| pair_of(range.end)),
            incarnation: Some(progress.incarnation),
            is_compacted: positions.is_compacted,
            upcoming: self.upcoming.clone(),
            ..SubscriptionPositions::new(
                self.job.source.name(),
                positions.start,
                results_of(positions),
            )
        }
    }
}

#[async_trait]
impl Sink for PositionSink<'_> {
    async fn pass_on(
        &mut self,
        round: Round,
        cursor: &PulsarCursor,
        positions: &Positions,
        results: &mut Results,
    ) -> Result<(), Error> {
        if round == Round::First {
            self.awaited = positions.retained_end();
        }
        let record = self.record(round, cursor, positions);
        let Err(error) = self.store.store_subscriptions(&self.job.remote_topic(), record).await
        else {
            *results = results_of(positions);
            self.upcoming = None;
            return Ok(());
        };
        if let Some(refusal) = StoreFailure::refusal(&error) {
            return Err(refusal);
        }
        if positions.mark_deletes.is_empty() {
            return Err(error);
        }
        results.remove(UNREAD);
        for name in positions.mark_deletes.keys() {
            let result = results.entry(name.clone()).or_default();
            if StoreFailure::of(&error) == Some(StoreFailure::Trimmed) {
                result.missing = positions.backlog_in(name, &(ORIGIN..positions.replicated));
            }
            result.problem = Some(error.to_string());
            result.is_transient = error.kind() == ErrorKind::Unreachable;
        }
        Ok(())
    }
}

/// It leaves out the subscriptions whose ranges do not fit, and a restore reports those.
fn individual_acks(positions: &Positions) -> BTreeMap<String, Vec<[(u64, u64); 2]>> {
    let mut stored = BTreeMap::new();
    let mut room = RANGES_MAX;
    for name in positions.mark_deletes.keys() {
        let ranges = positions.individual_acks(name);
        if ranges.len() <= room {
            room -= ranges.len();
            let pairs = ranges.iter().map(|range| [pair_of(range.start), pair_of(range.end)]);
            stored.insert(name.clone(), pairs.collect());
        }
    }
    stored
}

fn results_of(positions: &Positions) -> Results {
    let mut results = Results::new();
    for (name, mark_delete) in &positions.mark_deletes {
        let mut result = Synced::through(*mark_delete);
        if let Some(skipped) = &positions.skipped
            && let missing @ 1.. = positions.backlog_in(name, skipped)
        {
            result.missing = missing;
            result.problem = Some(format!(
                "the backup lacks up to {missing} entries of its backlog, because of a late start \
                 or a skip; consume them at the source, or make a new backup"
            ));
        }
        results.insert(name.clone(), result);
    }
    results
}

/// Reads the messages that a backup compares with its entries before it accepts the run.
async fn sample(job: &Job, source: &PulsarSource, anchor: &Anchor) -> Result<Vec<Upcoming>, Error> {
    let place = anchor.place;
    let only_restored = anchor.notes.has_restored();
    let forwards = job.options.forward;
    let backlog = source.scan_backlog(job.topic(), place).await?;
    let sent = select(backlog, move |position, facts| {
        let is_sent = facts.marker().is_none() && (forwards || facts.replicated_from().is_none());
        let is_sampled =
            Place::before(position) >= place && (facts.is_restored() || !only_restored);
        (is_sent && is_sampled).then(|| Upcoming::new(position, facts))
    });
    sent.take(SAMPLE).map_ok(|(_, message)| message).try_collect().await
}
