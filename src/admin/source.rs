//! The operations on a Pulsar source. Its state is in the cluster, so they work from any process.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use georepl_cursor::{Place, Position, StartAt};
use georepl_replicator::Change;
use georepl_replicator::pulsar::failover::{Failover, Subscriptions};
use georepl_replicator::pulsar::source::{AnchorState, CursorOptions, Ledgers, TopicState};
use georepl_replicator::pulsar::{PulsarCursor, PulsarSource};
use georepl_replicator::source::LogSource;
use georepl_storage::EntryId;

use super::Admin;
use super::cursors::{CursorMove, Move, guard};
use super::mode::Mode;
use super::status::{CursorStatus, Status, TopicStatus};
use super::why::ReplicationStatus;
use crate::error::{Error, ErrorKind};
use crate::manager::{Snapshot, State, lookup, pause, source, stops, subscriptions};

/// The recorded reasons of a running replicator that only an operator can resolve.
const OPERATOR_REASONS: [&str; 6] = [
    "remote-behind",
    "remote-ahead",
    "cursor-behind",
    "remote-not-writable",
    "unreadable",
    "stopped",
];

impl Admin {
    /// The topics, with each partitioned topic of a Pulsar source replaced by its partitions.
    ///
    /// # Errors
    /// The source is unreachable.
    pub async fn partitions_of(&self, topics: &[String]) -> Result<Vec<String>, Error> {
        let Some(source) = self.manager.pulsar_source().filter(|_| !topics.is_empty()) else {
            return Ok(topics.to_vec());
        };
        source.log_in().await?;
        let expand = async |topic: String| match source.partitions(&topic).await {
            Ok(Some(count @ 1..)) => {
                (0..count).map(|it| format!("{topic}-partition-{it}")).collect()
            }
            // The operation itself reports what is wrong with the topic.
            _ => vec![topic],
        };
        Ok(self.for_topics(topics, expand).await?.concat())
    }

    pub(super) async fn source_status(
        &self,
        source: &PulsarSource,
        topics: &[String],
    ) -> Result<Status, Error> {
        let inspect = async |topic: String| {
            let (state, mut failovers) = match inspect_with_failovers(source, &topic).await {
                Ok(inspected) => inspected,
                Err(error) => {
                    let (state, reason) = ("Unopened".to_owned(), Some(error.to_string()));
                    return TopicStatus { topic, state, reason, ..TopicStatus::default() };
                }
            };
            let cursors = state.anchors.iter().map(|(remote, anchor)| {
                let status = self.explain_anchor(&topic, remote, anchor);
                let is_stopped = status.reason == "not-running"
                    && status.stopped.is_none()
                    && anchor.is_recorded;
                let paused = source::paused_for(&anchor.notes).is_some();
                CursorStatus {
                    cursor: source.anchor_name(remote),
                    mark_delete: mark_delete(&state.ledgers, anchor.place),
                    backlog: status.backlog,
                    reason: (status.stuck && (!is_stopped || anchor.gap.is_some()))
                        .then_some(status.why),
                    replicating: anchor.owner.is_some() && !paused && status.reason != "gap",
                    paused,
                    owner: anchor.owner.clone(),
                    subscriptions: failovers.remove(remote).unwrap_or_default(),
                    ..CursorStatus::default()
                }
            });
            let (cursors, TopicState { entries, bytes, .. }) = (cursors.collect(), state);
            TopicStatus {
                topic,
                state: "LedgerOpened".into(),
                reason: None,
                entries,
                bytes,
                cursors,
            }
        };
        let topics = self.for_topics(&self.partitions_of(topics).await?, inspect).await?;
        let is_healthy = |topic: &TopicStatus| {
            topic.reason.is_none()
                && topic.cursors.iter().all(|cursor| {
                    cursor.reason.is_none()
                        && cursor.subscriptions.iter().all(|it| it.problem.is_none())
                })
        };
        Ok(Status {
            region: source.name().to_string(),
            pulsar: true,
            process: None,
            healthy: topics.iter().all(is_healthy),
            bookies: Vec::new(),
            under_replicated_ledgers: Vec::new(),
            topics,
            warnings: Vec::new(),
        })
    }

    pub(super) async fn source_why(
        &self,
        source: &PulsarSource,
        topics: &[String],
    ) -> Result<Vec<ReplicationStatus>, Error> {
        let explain = async |topic: String| match source.inspect(&topic).await {
            Ok(TopicState { anchors, .. }) => {
                anchors.iter().map(|(remote, it)| self.explain_anchor(&topic, remote, it)).collect()
            }
            Err(error) => {
                vec![ReplicationStatus { topic, ..ReplicationStatus::not_opened(error.into()) }]
            }
        };
        Ok(self.for_topics(&self.partitions_of(topics).await?, explain).await?.concat())
    }

    fn explain_anchor(&self, topic: &str, remote: &str, anchor: &AnchorState) -> ReplicationStatus {
        let AnchorState { backlog, owner, gap, notes, .. } = anchor;
        let local =
            self.manager.replication(topic, remote).map(|it| (it.snapshot(), it.progress().why));
        let local = local.filter(|(snapshot, _)| snapshot.state != State::OwnedElsewhere);
        let (stall, address) = (source::stall(notes), &self.address);
        let gap_text =
            gap.map(|it| format!("{} --region {address}", source::describe_gap(it, topic, remote)));
        let (mut stopped, mut stopped_reason) = (None, None);
        let (reason, since, stuck, why) = match (local, owner, stall) {
            _ if gap.is_some_and(|gap| gap.blocks()) => ("gap", Duration::ZERO, true, None),
            _ if let Some(since) = source::paused_for(notes) => {
                let why = format!("{} --region {address} {topic}", pause::describe(remote));
                ("paused", since, false, Some(why))
            }
            (Some((Snapshot { reason, since, needs_operator, .. }, why)), ..) => {
                (reason, since, needs_operator, Some(why))
            }
            (None, Some(owner), Some((since, name, why))) => {
                let why = format!("the process at {owner} reports: {why}");
                (name, since, OPERATOR_REASONS.contains(&name), Some(why))
            }
            (None, Some(owner), None) => {
                let why = format!("the process at {owner} is replicating, and reports no stall");
                ("owned-elsewhere", Duration::ZERO, false, Some(why))
            }
            (None, None, stall) => {
                let last = stall.map_or_else(String::new, |(ago, name, why)| {
                    (stopped, stopped_reason) = (Some(why.to_owned()), Some(name.to_owned()));
                    format!(
                        "; the last one stalled with reason {name} {} ago: {why}",
                        stops::approximate(ago)
                    )
                });
                let why = format!(
                    "no replicator is running{last}; run georepl replicate --from {address} --to \
                     <address of {remote}> {topic}"
                );
                let since = stall.map_or(Duration::ZERO, |(ago, ..)| ago);
                let why = if anchor.is_recorded {
                    why
                } else {
                    format!("no position is stored, and {why}")
                };
                (
                    "not-running",
                    since,
                    *backlog > 0 || stall.is_some() || !anchor.is_recorded,
                    Some(why),
                )
            }
        };
        let why: Vec<_> = why.into_iter().chain(gap_text).collect();
        let entries = if *backlog == 1 { "entry" } else { "entries" };
        ReplicationStatus {
            topic: topic.to_owned(),
            remote: Some(remote.to_owned()),
            backlog: Some(*backlog),
            reason: reason.to_owned(),
            since_seconds: since.as_secs_f64(),
            why: format!("{backlog} {entries} behind: {}", why.join("; ")),
            stuck: stuck || gap.is_some(),
            stopped,
            stopped_reason,
            ..ReplicationStatus::default()
        }
    }

    pub(super) async fn move_anchor(
        &self,
        source: &Arc<PulsarSource>,
        (topic, remote): (&str, &str),
        how: Move,
        mode: Mode,
    ) -> Result<CursorMove, Error> {
        let (ledgers, anchor) = anchor_of(source, topic, remote).await?;
        let (from, end) = (anchor.place, ledgers.end());
        let in_history = from < ledgers.start() && anchor.gap.is_none();
        let to = match how {
            Move::Skip(2..) if in_history => {
                return Err(Error::invalid("in the compacted history, skip one entry at a time"));
            }
            Move::Skip(entries) => ledgers.advance(from, entries),
            Move::Clear | Move::Seek(StartAt::Latest) => end,
            Move::Seek(StartAt::Earliest) => ledgers.start(),
            Move::Seek(StartAt::Position(at)) if ledgers.has(Place::before(at)) => {
                Place::before(at)
            }
            Move::Seek(StartAt::Position(at)) => {
                return Err(Error::invalid(format!("topic {topic} has no entry {at}")));
            }
        };
        let (backlog, is_seek) = (ledgers.count(to, end), matches!(how, Move::Seek(_)));
        let keeps_history = matches!(how, Move::Skip(0) | Move::Seek(StartAt::Earliest));
        let report = CursorMove {
            topic: topic.to_owned(),
            remote: remote.to_owned(),
            done: mode.applies(),
            skipped: ledgers.count(from, to).max(u64::from(in_history && !keeps_history)),
            sent_again: ledgers.count(to, from),
            // Only the owner knows what it has in flight.
            may_repeat: if is_seek && anchor.owner.is_some() {
                backlog.min(anchor.backlog)
            } else {
                0
            },
            unrecoverable: anchor.gap.map(|gap| gap.to_string()),
            backlog,
            ..CursorMove::default()
        };
        guard(&report, mode)?;
        if !mode.applies() || (!is_seek && report.skipped == 0 && anchor.gap.is_none()) {
            return Ok(report);
        }
        let cursor = evict(source, topic, remote).await?;
        // The move ends at the planned place, whatever was replicated or published since.
        let moved = match how {
            Move::Seek(wanted) => {
                let to =
                    if wanted == StartAt::Earliest { wanted } else { StartAt::Position(at(to)) };
                let seek = Change::seek(to, &cursor.progress());
                cursor.seek(to, &|progress| seek.apply(progress)).await
            }
            Move::Skip(entries) if in_history => cursor.skip(entries).await,
            Move::Clear if in_history => cursor.skip(u64::MAX).await,
            Move::Skip(_) | Move::Clear => cursor.skip(ledgers.count(cursor.place(), to)).await,
        };
        moved.map_err(Error::other)?;
        source::record_stall(&cursor, None).await;
        cursor.close().await?;
        let CursorMove { skipped, sent_again, .. } = report;
        tracing::warn!(topic, remote, skipped, sent_again, "an operator moved the cursor");
        Ok(CursorMove {
            unrecoverable: anchor.gap.map(|gap| format!("accepted the {gap}")),
            ..report
        })
    }
}

/// A topic's state, and what a failover to each remote would cost its subscriptions.
async fn inspect_with_failovers(
    source: &PulsarSource,
    topic: &str,
) -> Result<(TopicState, BTreeMap<String, Vec<Failover>>), Error> {
    let (state, mut failovers) = (source.inspect(topic).await?, BTreeMap::new());
    for (remote, anchor) in &state.anchors {
        let synced = subscriptions::synced(&anchor.notes);
        if !synced.is_empty() {
            let failover = Subscriptions::of(source, topic).failover(&synced, anchor.place).await?;
            failovers.insert(remote.clone(), failover);
        }
    }
    Ok((state, failovers))
}

/// Returns whether the state has changed.
pub(super) async fn set_paused(
    source: &Arc<PulsarSource>,
    topic: &str,
    remote: &str,
    paused: bool,
) -> Result<bool, Error> {
    let (_, anchor) = anchor_of(source, topic, remote).await?;
    if source::paused_for(&anchor.notes).is_some() == paused {
        return Ok(false);
    }
    let cursor = evict(source, topic, remote).await?;
    cursor.set_note(source::PAUSED, paused.then(source::pause_note)).await?;
    cursor.close().await?;
    Ok(true)
}

/// The entry that starts at a place.
fn at(place: Place) -> Position {
    Position::new(place.ledger, EntryId(place.entries))
}

/// The last acknowledged entry, as far as the ledgers still show it.
pub(super) fn mark_delete(ledgers: &Ledgers, place: Place) -> Option<Position> {
    place.entry_before().or_else(|| ledgers.end_before(place)?.entry_before())
}

async fn anchor_of(
    source: &PulsarSource,
    topic: &str,
    remote: &str,
) -> Result<(Ledgers, AnchorState), Error> {
    if let Some(count @ 1..) = source.partitions(topic).await? {
        let message =
            format!("{topic} has {count} partitions; name one, such as {topic}-partition-0");
        return Err(Error::new(ErrorKind::InvalidInput, message));
    }
    let TopicState { ledgers, mut anchors, .. } = source.inspect(topic).await?;
    Ok((ledgers, anchors.remove(remote).ok_or_else(|| lookup::never_replicated(topic, remote))?))
}

/// The disconnected owner reopens the anchor after a delay, and then finds the change.
async fn evict(
    source: &Arc<PulsarSource>,
    topic: &str,
    remote: &str,
) -> Result<Arc<PulsarCursor>, Error> {
    let mut options = CursorOptions::default();
    options.evict = true;
    Ok(source.open(topic, remote, &options).await?)
}
