//! Polls one partition's subscriptions, and passes their positions on.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use georepl_cursor::{Place, Progress};
use georepl_replicator::pulsar::failover::{
    Failover, Positions, SubscriptionSync, Subscriptions, Synced,
};
use georepl_replicator::pulsar::{PulsarCursor, PulsarError, PulsarSource, partition_of};
use georepl_replicator::source::LogSource;
use georepl_storage::Advice;
use tokio::time::sleep;
use wildmatch::WildMatch;

use super::backup::SubscriptionPositions;
use super::destination::Destination;
use super::failure::StoreFailure;
use super::overlap::{SAMPLE, Upcoming};
use super::store::SubscriptionStore;
use crate::error::{Error, ErrorKind};
use crate::manager::NOTICES;
use crate::source::pulsar::{
    FIRST, FIRST_SYNC, ORIGIN, UNREAD, UNSELECTED, UNSYNCED, first_problem, has_restored,
    note_unsynced, store_synced, synced, unsent,
};
use crate::source::{has_sent, select};

/// Gives the first session time to create the remote topic.
const FIRST_DELAY: Duration = Duration::from_secs(1);
/// Every so many polls the remote is checked although the source has not changed.
const POLLS_PER_CHECK: u32 = 12;

pub(crate) struct Follower {
    source: Arc<PulsarSource>,
    subscriptions: Subscriptions,
    patterns: Vec<WildMatch>,
    sink: Sink,
    topic: String,
    /// The partition count of the source's topic, for a backup.
    partitions: Option<u32>,
    /// The place after the topic's last entry at the start, for a backup.
    awaited: Option<Place>,
    /// No handshake has shown yet that the backup has what the anchor has passed.
    is_starting: bool,
    /// What the backup has yet to accept this run for.
    upcoming: Option<Vec<Upcoming>>,
    /// What the latest complete sync passed on.
    passed_on: Option<Positions>,
    /// The anchor's place before the latest sync that has reached the remote.
    compared: Option<Place>,
}

enum Sink {
    Pulsar(Box<SubscriptionSync>),
    /// With the topic's name there.
    Store(Arc<dyn SubscriptionStore>, String),
}

impl Follower {
    /// `remote` is the remote's name, and the topic's name there.
    pub(crate) fn new(
        source: &Arc<PulsarSource>,
        topic: &str,
        patterns: &[String],
        destination: &Destination,
        (remote, remote_topic): (&str, String),
    ) -> Self {
        let sink = match destination {
            Destination::Pulsar(client) => {
                let sync = SubscriptionSync::new(client, &remote_topic, source.name());
                Sink::Pulsar(Box::new(sync.two_way(source, topic, remote)))
            }
            Destination::Store(store) => Sink::Store(store.clone(), remote_topic),
        };
        Self {
            source: source.clone(),
            subscriptions: Subscriptions::of(source, topic),
            patterns: patterns.iter().map(|glob| WildMatch::new(glob)).collect(),
            sink,
            topic: topic.into(),
            partitions: None,
            awaited: None,
            is_starting: false,
            upcoming: None,
            passed_on: None,
            compared: None,
        }
    }

    /// Call it before the first copy, because Pulsar deletes messages that no subscription needs.
    pub(crate) async fn create_subscriptions(
        &mut self,
        cursor: &PulsarCursor,
    ) -> Result<(), Error> {
        self.compared = Some(cursor.place());
        let positions = self.subscriptions.positions().await;
        let positions = self.select(positions, cursor).await?;
        if let (Sink::Store(..), Some((root, _))) = (&self.sink, partition_of(&self.topic)) {
            self.partitions = self.source.partitions(root).await?;
        }
        let names = Vec::from_iter(positions.mark_deletes.keys().map(String::as_str));
        match &self.sink {
            Sink::Pulsar(sync) if !names.is_empty() => {
                sync.create_all(&names).await.map_err(|error| {
                    let error = Error::from(error);
                    Error::new(
                        error.kind(),
                        format!("cannot create the subscriptions at the remote: {error}"),
                    )
                })
            }
            Sink::Pulsar(_) => Ok(()),
            // A restore must find out if this run is interrupted. The last sync reports a problem.
            Sink::Store(..) => {
                self.awaited = positions.retained_end();
                self.is_starting = true;
                let synced = Box::pin(self.sync(Ok(positions), cursor)).await;
                (self.is_starting, self.passed_on) = (false, None);
                match synced {
                    Err(error) if error.kind() == ErrorKind::InvalidInput => Err(error),
                    _ => Ok(()),
                }
            }
        }
    }

    /// Reads the messages that a backup compares with its entries before it accepts the run.
    pub(crate) async fn sample(
        &mut self,
        cursor: &PulsarCursor,
        forwards: bool,
    ) -> Result<(), Error> {
        let Sink::Store(store, there) = &self.sink else { return Ok(()) };
        let only_restored = has_restored(&cursor.notes().await);
        let is_known = has_sent(&cursor.progress()) && !only_restored;
        if is_known || cursor.backlog() == 0 || store.is_unused(there).await? {
            self.upcoming = Some(Vec::new());
            return Ok(());
        }
        let place = cursor.place();
        let backlog = self.source.scan_backlog(&self.topic, place).await?;
        let sent = select(backlog, move |position, facts| {
            let is_sent =
                facts.marker().is_none() && (forwards || facts.replicated_from().is_none());
            let is_sampled =
                Place::before(position) >= place && (facts.is_restored() || !only_restored);
            (is_sent && is_sampled).then(|| Upcoming::new(position, facts))
        });
        self.upcoming = Some(sent.take(SAMPLE).map_ok(|it| it.1).try_collect().await?);
        Ok(())
    }

    /// After each sync, `report` gets its failure and what [`ahead`](Self::ahead) has found. Cancel-safe.
    pub(crate) async fn run(
        &mut self,
        cursor: &PulsarCursor,
        report: impl Fn(Option<Error>, Option<String>),
    ) -> Infallible {
        let (mut logged, mut ahead, mut polls) = (None, None, 0);
        sleep(FIRST_DELAY).await;
        let mut positions = self.subscriptions.positions().await;
        loop {
            let failure = Box::pin(self.sync(positions, cursor)).await.err();
            if let Some(failure) = failure.as_ref().filter(|_| failure != logged) {
                tracing::warn!(target: NOTICES, topic = self.topic, "{failure}");
            }
            if failure.is_none()
                && let Ok(found) = Box::pin(self.ahead(cursor)).await
            {
                if let (Some(warning), None) = (&found, &ahead) {
                    tracing::warn!(target: NOTICES, topic = self.topic, "{warning}");
                }
                ahead = found;
            }
            report(failure.clone(), ahead.clone());
            (logged, polls) = (failure, (polls + 1) % POLLS_PER_CHECK);
            self.passed_on.take_if(|_| polls == 0);
            positions = self.subscriptions.surveyed(cursor).await;
        }
    }

    /// The last sync. It fails unless each subscription's whole backlog is at the remote.
    pub(crate) async fn finish(&mut self, cursor: &PulsarCursor) -> Result<(), Error> {
        match &mut self.sink {
            Sink::Pulsar(sync) => sync.examine_everything(),
            // This records the entries that the replicator has left out.
            Sink::Store(..) => cursor.store(&|_| {}).await.map_err(Error::other)?,
        }
        self.passed_on = None;
        let positions = self.subscriptions.positions().await;
        self.sync(positions, cursor).await?;
        if let Sink::Pulsar(sync) = &self.sink {
            let mut synced = synced(&cursor.notes().await);
            sync.find_partial_acks(&mut synced).await?;
            store_synced(cursor, &synced).await?;
        }
        let ahead = self.ahead(cursor).await?;
        ahead.map_or(Ok(()), |cause| Err(Error::other(cause)))
    }

    /// Whether the remote gives a subscription compacted history that it may have consumed.
    pub(crate) async fn may_repeat_history(&self, cursor: &PulsarCursor) -> Result<bool, Error> {
        let is_unknown =
            synced(&cursor.notes().await).values().any(|it| it.through == Some(ORIGIN));
        Ok(is_unknown && self.source.count_history(&self.topic, ORIGIN..cursor.place()).await? > 0)
    }

    /// Describes a subscription whose consumer would skip entries at the remote.
    async fn ahead(&self, cursor: &PulsarCursor) -> Result<Option<String>, Error> {
        let synced = synced(&cursor.notes().await);
        if synced.values().all(|it| it.ahead.is_none()) {
            return Ok(None);
        }
        let costs = self.subscriptions.failover(&synced, cursor.place()).await?;
        Ok(costs.iter().find(|it| it.would_skip > 0).map(|Failover { subscription, would_skip, .. }| format!(
            "the remote's subscription {subscription} has acknowledged {would_skip} entries that the \
             source's has not, through a consumer, a TTL or a backlog quota; if its consumer is to get them, reset it at the remote to the earliest \
             message, unload the topic there and sync again; if the consumer has moved, do not select the subscription"
        )))
    }

    async fn select(
        &self,
        positions: Result<Positions, PulsarError>,
        cursor: &PulsarCursor,
    ) -> Result<Positions, Error> {
        let mut positions = positions.map_err(Error::from).map_err(|error| {
            let cause = format!("cannot read the source's subscriptions: {error}");
            match error.kind() {
                ErrorKind::Other => Error::advised(Advice::GiveUp, cause),
                kind => Error::new(kind, cause),
            }
        })?;
        let notes = cursor.notes().await;
        let anchor = (cursor.place(), &cursor.progress(), &notes);
        let known = restrict(&mut positions, &self.patterns, anchor);
        let note = (!known.is_empty()).then(|| serde_json::json!(known).to_string());
        cursor.set_note(UNSELECTED, note).await?;
        cursor.set_note(FIRST, Some(serde_json::json!(positions.start).to_string())).await?;
        Ok(positions)
    }

    /// Passes the positions on, and stores the result with the anchor.
    async fn sync(
        &mut self,
        positions: Result<Positions, PulsarError>,
        cursor: &PulsarCursor,
    ) -> Result<(), Error> {
        let place = cursor.place();
        let positions = match self.select(positions, cursor).await {
            Err(error) if error.kind() != ErrorKind::Unreachable => {
                let mut synced = synced(&cursor.notes().await);
                synced.entry(UNREAD.into()).or_default().problem = Some(error.to_string());
                self.passed_on = None;
                store_synced(cursor, &synced).await?;
                return Err(error);
            }
            positions => positions?,
        };
        if self.passed_on.as_ref() == Some(&positions) {
            return Ok(());
        }
        self.passed_on = None;
        let mut synced = synced(&cursor.notes().await);
        match &mut self.sink {
            Sink::Pulsar(sync) => {
                // Pulsar's replicator may have sent the entries of a gap.
                let stored =
                    cursor.notes().await.remove(FIRST_SYNC).filter(|_| cursor.gap().is_none());
                *sync.first_sync() = stored.and_then(|note| serde_json::from_str(&note).ok());
                sync.advance(&positions, &mut synced).await;
                let first = sync.first_sync().map(|it| serde_json::json!(it).to_string());
                cursor.set_note(FIRST_SYNC, first).await?;
            }
            Sink::Store(store, topic) => {
                synced.remove(UNREAD);
                let unsent = positions.skipped.clone();
                let stored = |(name, place): (&String, &_)| {
                    let mut it = Synced::through(*place);
                    it.missing =
                        unsent.as_ref().map_or(0, |range| positions.backlog_in(name, range));
                    it.problem = (it.missing > 0).then(|| format!(
                        "the backup lacks up to {} entries of its backlog, because of a late start or \
                         a skip; consume them at the source, or make a new backup", it.missing
                    ));
                    (name.clone(), it)
                };
                let new = BTreeMap::from_iter(positions.mark_deletes.iter().map(stored));
                let mut stored =
                    SubscriptionPositions::new(self.source.name(), positions.start, new.clone());
                let pair = |it: Place| (it.ledger.get(), it.entries);
                stored.replicated = Some(pair(cursor.place()));
                let is_unproven = self.is_starting || cursor.progress().loss.is_some();
                stored.awaited =
                    self.awaited.filter(|end| is_unproven || *end > cursor.place()).map(pair);
                stored.lacks = cursor.gap().map(|gap| gap.to_string());
                stored.unsent = unsent.map(|range| pair(range.end));
                stored.incarnation = Some(cursor.progress().incarnation);
                (stored.partitions, stored.is_compacted) =
                    (self.partitions, positions.is_compacted);
                stored.source_topic = Some(self.topic.clone());
                stored.unselected.clone_from(&positions.unselected);
                stored.upcoming.clone_from(&self.upcoming);
                match store.store_subscriptions(topic, stored).await {
                    Ok(()) => (synced, self.upcoming) = (new, None),
                    Err(error) if let Some(refusal) = StoreFailure::refusal(&error) => {
                        return Err(refusal);
                    }
                    Err(error) if new.is_empty() => return Err(error),
                    Err(error) => {
                        for name in new.into_keys() {
                            let backlog = positions.backlog_in(&name, &(ORIGIN..place));
                            let it = synced.entry(name).or_default();
                            if StoreFailure::of(&error) == Some(StoreFailure::Trimmed) {
                                it.missing = backlog;
                            }
                            it.problem = Some(error.to_string());
                            it.is_transient = error.kind() == ErrorKind::Unreachable;
                        }
                    }
                }
            }
        }
        store_synced(cursor, &synced).await?;
        if synced.values().any(|it| it.is_transient) {
            // A rule's TTL moves the anchor during an outage too.
            note_unsynced(cursor, self.compared.unwrap_or(place)).await?;
        } else {
            self.compared = Some(place);
            if synced.values().all(|it| it.problem.is_none() || it.missing > 0) {
                cursor.set_note(UNSYNCED, None).await?;
            }
        }
        if let Some(problem) = first_problem(&synced) {
            return Err(problem);
        }
        self.passed_on = Some(positions);
        Ok(())
    }
}

/// Reduces the positions to the selected subscriptions and to what the anchor has passed. Returns the
/// earlier results that the next sync does not replace.
pub(super) fn restrict(
    positions: &mut Positions,
    patterns: &[WildMatch],
    (place, progress, notes): (Place, &Progress, &BTreeMap<String, String>),
) -> BTreeMap<String, Synced> {
    let unselected = notes.get(UNSELECTED).and_then(|note| serde_json::from_str(note).ok());
    let mut known: BTreeMap<String, Synced> = unselected.unwrap_or_default();
    let mut synced = synced(notes);
    synced.retain(|_, it| it.through.is_some());
    known.extend(synced.clone());
    positions.keep_history(&known);
    positions.restrict(|name| patterns.iter().any(|it| it.matches(name)), place);
    positions.skipped = unsent(notes);
    positions.published = progress.last_published.map(|it| it.position);
    let first = notes.get(FIRST).and_then(|note| serde_json::from_str(note).ok());
    positions.start = positions.start.since(first.unwrap_or(positions.start));
    known.retain(|name, _| {
        let awaits_sync = positions.mark_deletes.contains_key(name) && !synced.contains_key(name);
        awaits_sync || positions.unselected.contains(name)
    });
    known
}
