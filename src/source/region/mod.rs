//! A region as a source.

pub(crate) mod lookup;
pub(crate) mod loss;
pub(crate) mod moves;
pub(crate) mod pause;
pub(crate) mod restores;
pub(crate) mod search;
pub(crate) mod stops;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::SystemTime;

use async_trait::async_trait;
use georepl_cursor::{ManagedCursor, ManagedLedger, Position, StartAt, StoredTopic};
use georepl_replicator::verify::{Scan, Stored, scan_topic};
use georepl_replicator::{EmbeddedTopic, KEEPER, Replicator, SchemaSource, failback};

use self::restores::Restores;
use super::{
    Arrival, CursorMove, CursorRecord, Depth, Link, Mode, Move, Replicated, ReplicationRecord,
    TopicRecord, TopicSource, never_replicated,
};
use crate::error::Error;
use crate::pattern::Pattern;
use crate::region::Region;

/// A cursor property: the replication did not start at the first entry, so the remote lacks earlier ones.
pub(crate) const LATE_START: &str = "late-start";

pub(crate) struct RegionSource(pub(crate) Arc<Region>);

impl RegionSource {
    /// `None` if the replication has no gap.
    async fn accept_gap(
        &self,
        (topic, remote): Link<'_>,
        mode: Mode,
    ) -> Result<Option<CursorMove>, Error> {
        let view = lookup::topic_for(&self.0, topic, Mode::DryRun).await?;
        let record = replication(&self.0, &view, remote).await;
        if record.gap.is_none() {
            return Ok(None);
        }
        let cost = format!("only {remote} has some messages of {}", self.name());
        mode.guard(cost.clone())?;
        if mode.applies() {
            let ledger = lookup::topic_for(&self.0, topic, mode).await?;
            restores::accept_gap(&*lookup::cursor_for(&ledger, remote, mode).await?).await?;
        }
        let backlog = record.cursor.backlog.unwrap_or(0);
        Ok(Some(CursorMove { unrecoverable: Some(cost), backlog, ..CursorMove::default() }))
    }
}

#[async_trait]
impl TopicSource for RegionSource {
    fn name(&self) -> &Arc<str> {
        self.0.name()
    }

    fn region(&self) -> Option<&Arc<Region>> {
        Some(&self.0)
    }

    fn schemas(&self) -> Arc<dyn SchemaSource> {
        Arc::new(self.0.schema_store())
    }

    async fn topics(
        &self,
        _: &[Pattern],
        known: &(dyn for<'a> Fn(&'a str) -> bool + Sync),
    ) -> Result<Vec<String>, Error> {
        let listed = self.0.topics_assuming(known).await;
        listed.map_err(|error| Error::other(format!("cannot list the topics: {error}")))
    }

    async fn require(&self, topic: &str) -> Result<(), Error> {
        lookup::open_topic(&self.0, topic).await.map(drop)
    }

    async fn inspect(&self, topic: &str, depth: Depth) -> Result<TopicRecord, Error> {
        let ledger = lookup::topic_for(&self.0, topic, Mode::DryRun).await?;
        describe(&self.0, ledger, depth).await
    }

    async fn partitions_of(&self, topic: String) -> Vec<String> {
        let exists = async |topic: &str| {
            let stored = StoredTopic::read(topic, self.0.client().clone(), self.0.store()).await;
            stored.map(|it| it.is_some()).ok()
        };
        let prefix = format!("{topic}-partition-");
        // A later request reports a failure.
        if exists(&format!("{prefix}0")).await != Some(true) || exists(&topic).await != Some(false)
        {
            return vec![topic];
        }
        let Ok(mut all) = self.0.topics().await else { return vec![topic] };
        all.retain(|it| georepl_replicator::partition_of(it).is_some_and(|it| it.0 == topic));
        if all.is_empty() { vec![topic] } else { all }
    }

    async fn outline(&self, topic: &str) -> Option<(Vec<String>, bool)> {
        let stored = StoredTopic::read(topic, self.0.client().clone(), self.0.store()).await;
        let Some(stored) = stored.ok()? else { return Some((Vec::new(), false)) };
        let (cursors, properties) = stored.names();
        let remotes = remotes(cursors, properties).into_iter().map(str::to_owned).collect();
        Some((remotes, stored.names().0.any(|name| name == KEEPER)))
    }

    async fn position_at(&self, topic: &str, time: SystemTime) -> Result<StartAt, Error> {
        let ledger = lookup::topic_for(&self.0, topic, Mode::DryRun).await?;
        Ok(search::position_at(&ledger, search::search(&ledger, time).await?))
    }

    async fn move_cursor(
        &self,
        (topic, remote): Link<'_>,
        how: Move,
        mode: Mode,
        replicator: Option<&Replicator>,
    ) -> Result<CursorMove, Error> {
        if matches!(how, Move::Skip(0))
            && let Some(report) = self.accept_gap((topic, remote), mode).await?
        {
            return Ok(report);
        }
        // Opening a topic may trim it, and a refused move must change nothing.
        if mode == Mode::Guarded && self.0.open_handle(topic).await.is_none() {
            let view = lookup::topic_for(&self.0, topic, Mode::DryRun).await?;
            super::moves::guard(
                &moves::run(&self.0, &view, remote, (how, Mode::DryRun), replicator).await?,
                mode,
            )?;
        }
        let ledger = lookup::topic_for(&self.0, topic, mode).await?;
        moves::run(&self.0, &ledger, remote, (how, mode), replicator).await
    }

    async fn record_release(
        &self,
        (topic, remote): Link<'_>,
        position: Position,
    ) -> Result<(), Error> {
        let ledger = lookup::topic_for(&self.0, topic, Mode::Force).await?;
        let cursor = lookup::cursor_for(&ledger, remote, Mode::Force).await?;
        moves::record_start(&cursor, StartAt::Position(position)).await
    }

    async fn set_paused(
        &self,
        (topic, remote): Link<'_>,
        paused: bool,
        is_running: bool,
    ) -> Result<bool, Error> {
        let ledger = lookup::topic_for(&self.0, topic, Mode::Force).await?;
        let (cursors, properties) = (ledger.cursors(), ledger.properties().await);
        if !is_running
            && !remotes(cursors.iter(), properties.keys()).contains(remote)
            && !self.0.holding_remotes(topic).await.map_err(Error::other)?.contains(remote)
        {
            return Err(never_replicated(topic, remote));
        }
        // Only a cursor keeps the backlog after a hold ends. A running replication creates its own.
        if paused && !is_running && !lookup::has_cursor(&ledger, remote) {
            let start = match self.0.held_since((topic, remote)).await.map_err(Error::other)? {
                Some(time) => search::position_at(&ledger, search::search(&ledger, time).await?),
                None => StartAt::Earliest,
            };
            let cursor = lookup::open_cursor(&ledger, remote, start).await?;
            cursor.close().await.map_err(Error::other)?;
        }
        pause::record(&ledger, remote, paused).await
    }

    async fn remove(&self, (topic, remote): Link<'_>) -> Result<(), Error> {
        let ledger = lookup::topic_for(&self.0, topic, Mode::Force).await?;
        // The cursor goes last, so that a repeated call still finds the topic.
        pause::record(&ledger, remote, false).await?;
        stops::record(&ledger, remote, None).await;

        ManagedCursor::remove(&ledger, &lookup::cursor_name(remote)).await.map_err(Error::other)
    }

    async fn replicated(&self, (topic, remote): Link<'_>) -> Result<Replicated, Error> {
        let ledger = self.0.observe(topic).await?;
        let log_id = EmbeddedTopic::stored_log_id(&ledger).await.map_err(Error::other)?;
        let state = &restores::state(&self.0, &ledger).await?;
        let mut problems = Vec::from_iter(restores::describe_unfinished(state));
        if !lookup::has_cursor(&ledger, remote) {
            return Ok(Replicated { log_id, problems, ..Replicated::default() });
        }
        let cursor = &*lookup::cursor_for(&ledger, remote, Mode::DryRun).await?;
        let progress = cursor.progress();
        let restores = Restores { state, cursor, local: self.name(), remote };
        problems.extend(restores.gap().map(|gap| gap.finding.detail));
        // The copies of entries that the source has lost would pass for those of trimmed ones.
        let conflict = loss::conflict(cursor, remote).await;
        problems.extend(conflict.map(|found| match found.remedies.is_empty() {
            true => found.detail,
            false => format!("{}; see georepl rejoin --dry-run", found.detail),
        }));
        problems.extend(
            loss::unrecoverable(cursor.ledger(), &cursor.progress()).await.map(|(text, _)| text),
        );
        if super::RunOptions::of(&progress).was_restore {
            problems.extend(restores.left_out(ledger.end(), false).await?);
        }
        #[cfg_attr(not(feature = "pulsar"), expect(clippy::needless_update))]
        Ok(Replicated {
            log_id,
            progress,
            mark_delete: cursor.mark_delete_position(),
            next: ledger.position_of(cursor.mark_delete_offset()),
            problems,
            ..Replicated::default()
        })
    }

    async fn originals(&self, topic: &str) -> Result<(Scan<Stored>, Option<Position>), Error> {
        let ledger = self.0.readable_topic(topic).await?;
        let last = ledger.last_confirmed();
        Ok((scan_topic(ledger), last))
    }
}

pub(crate) async fn describe(
    region: &Region,
    ledger: ManagedLedger,
    depth: Depth,
) -> Result<TopicRecord, Error> {
    let (cursors, properties) = (ledger.cursors(), ledger.properties().await);
    let mut record = TopicRecord::default();
    for remote in remotes(cursors.iter(), properties.keys()) {
        let (paused_for, stop) =
            (pause::paused_for(&properties, remote), stops::last(&properties, remote));
        let stored =
            ReplicationRecord { paused_for, stop, ..replication(region, &ledger, remote).await };
        record.replications.insert(remote.to_owned(), stored);
    }
    if depth == Depth::Everything {
        for name in cursors.into_iter().filter(|name| lookup::remote_of(name).is_none()) {
            record.cursors.push(cursor(&ledger, name).await.0);
        }
        let stats = ledger.internal_stats();
        (record.state, record.entries, record.bytes) =
            (stats.state, stats.number_of_entries, stats.total_size);
        let refusal = ledger.refusal().filter(|_| !ledger.is_read_only() || ledger.is_terminated());
        record.refusal = refusal.map(|refusal| refusal.to_string());
        record.warning = ledger.metadata_warning().await.map(|it| it.to_string());
        let senders = match region.open_handle(ledger.name()).await {
            Some(open) => Ok(open.arrivals()),
            None => EmbeddedTopic::stored_arrivals(&ledger).await,
        };
        match senders {
            Ok(senders) => record.arrivals = arrivals(senders),
            Err(error) => record.warning = Some(error.to_string()),
        }
        if !record.arrivals.is_empty() {
            let state = restores::state(region, &ledger).await?;
            record.warning = record.warning.or_else(|| restores::describe_unfinished(&state));
            record.senders = state.senders();
        }
    }
    Ok(TopicRecord { ledger: Some(ledger), ..record })
}

/// A remote that was never reached has a stop record but no cursor.
fn remotes<'a>(
    cursors: impl Iterator<Item = &'a String>,
    properties: impl Iterator<Item = &'a String>,
) -> BTreeSet<&'a str> {
    let stopped = properties.filter_map(|name| stops::remote_of(name));
    cursors.filter_map(|name| lookup::remote_of(name)).chain(stopped).collect()
}

/// What the remote's cursor has stored.
pub(crate) async fn replication(
    region: &Region,
    ledger: &ManagedLedger,
    remote: &str,
) -> ReplicationRecord {
    let (name, none) = (lookup::cursor_name(remote), ReplicationRecord::default());
    if !lookup::has_cursor(ledger, remote) {
        let backlog = Some(ledger.end().since(ledger.start()));
        let cursor = CursorRecord { name, backlog, ..CursorRecord::default() };

        return ReplicationRecord { cursor, lacks_position: true, ..none };
    }
    let (cursor, open) = cursor(ledger, name).await;
    let Some(open) = open else { return ReplicationRecord { cursor, ..none } };
    match Box::pin(stored_with(region, &open, remote)).await {
        Ok(record) => ReplicationRecord { cursor, ..record },
        Err(error) => {
            ReplicationRecord { cursor: CursorRecord { error: Some(error), ..cursor }, ..none }
        }
    }
}

async fn stored_with(
    region: &Region,
    cursor: &ManagedCursor,
    remote: &str,
) -> Result<ReplicationRecord, Error> {
    let (mut gap, mut is_spare) = (None, false);
    let mut options = super::RunOptions::of(&cursor.progress());
    // Reading the state of a topic that is not open needs its last entries.
    if failback::is_restored(&cursor.progress()) || options.was_restore {
        let state = &restores::state(region, cursor.ledger()).await?;
        gap = Restores { state, cursor, local: region.name(), remote }.gap();
        is_spare = options.was_restore && state.is_spare(&cursor.progress(), remote);
    }
    // Only forwarding brings a spare up to date.
    options.forwards |= is_spare && !restores::is_in_progress(cursor);
    Ok(ReplicationRecord {
        reached: Some(cursor.mark_delete_offset()),
        loss: loss::unresolved(region, cursor, remote).await,
        lost_entries: moves::lost_before(cursor, cursor.mark_delete_offset())
            + loss::unrecoverable(cursor.ledger(), &cursor.progress())
                .await
                .map_or(0, |(_, entries)| entries),
        resent: moves::resent(cursor),
        notes: loss::notes(region, cursor, remote).await,
        gap,
        remote_address: region.address_of(remote).await,
        is_restoring: restores::is_in_progress(cursor),

        options,
        is_spare,
        quarantine: cursor.progress().kept,
        ..ReplicationRecord::default()
    })
}

async fn cursor(
    ledger: &ManagedLedger,
    name: String,
) -> (CursorRecord, Option<Arc<ManagedCursor>>) {
    match lookup::inspect_cursor(ledger, &name).await {
        Ok(open) => {
            let (mark_delete, backlog) = (open.mark_delete_position(), Some(open.backlog()));
            (CursorRecord { name, mark_delete, backlog, error: None }, Some(open))
        }
        Err(error) => (CursorRecord { name, error: Some(error), ..CursorRecord::default() }, None),
    }
}

pub(crate) fn arrivals(senders: Vec<(Arc<str>, Option<u64>)>) -> Vec<Arrival> {
    let arrival =
        |(peer, last_arrival): (Arc<str>, _)| Arrival { peer: peer.to_string(), last_arrival };
    senders.into_iter().map(arrival).collect()
}
