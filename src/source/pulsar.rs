//! A Pulsar cluster as a source. Its state is in the cluster, so operations work from any process.
//!
//! | note of an anchor | value |
//! |---|---|
//! | `paused` | when it was paused, in milliseconds since 1970 |
//! | `stalled` | milliseconds since 1970, the reason's name, and the reason, with spaces between |
//! | `skipped` | the entries that operators have skipped, until a replication has reported them |
//! | `operations` | what operators have done, one per line, until a replication has logged it |
//! | `filtered` | empty; the replication has filtered entries, which a later backup or `--forward` lacks |
//! | `resume` | empty; the anchor replaces a lost one, and has to move to the remote's last copy |
//! | `restored` | empty if the anchor replaces a lost one; then the first restored entry, until the remote was searched for it |
//! | `backed-up` | empty; the last run was a backup that has succeeded and ended |
//! | `evicted` | how many entries of the backlog only the connected process still has |
//! | `shard` | the shard of the last process that replicated the topic, such as `2/4`, a space, and its selection as JSON |
//! | `read-path` | with access to the bookies: `bookies`, or `broker: ` and the reason |
//! | `schemas` | why the remote has rejected a schema version |
//! | `policies` | why a policy was not copied |
//! | `seed` | the last entry that the remote has from a restore or through another cluster, and its topic, as JSON |
//! | `sender` | the source's name in the copies |
//! | `unselected` | the last results of the subscriptions that the latest sync has not selected, as JSON |
//! | `unsent` | two places around the entries that a late start or an operator has skipped, as JSON |
//! | `unsynced` | the place from which no sync has compared, after a run without subscriptions or in an outage, as JSON |
//! | `first` | the topic's creation time and its first ledger when subscriptions were first read, as JSON |
//! | `first-sync` | the remote's end and the source's first ledger at the first sync, as JSON |
//! | `subscriptions` | each subscription's [`Synced`], as JSON |

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use futures::{StreamExt, TryStreamExt, stream};
use georepl_cursor::{Loss, Place, Position, Progress, StartAt};
use georepl_replicator::pulsar::failover::{Failover, Subscriptions, Synced};
use georepl_replicator::pulsar::source::{
    self as anchor, AnchorState, CursorError, CursorOptions, Ledgers, STALLED, TopicState,
};
use georepl_replicator::pulsar::{PulsarCursor, PulsarSource};
use georepl_replicator::source::LogSource;
use georepl_replicator::verify::{Scan, Stored};
use georepl_replicator::{Change, Replicator, SchemaSource};
use georepl_storage::{Advice, EntryId, LedgerId};
use wildmatch::WildMatch;

use super::moves::guard;
use super::{
    CursorMove, CursorRecord, Depth, Gap, Link, Mode, Move, Replicated, ReplicationRecord, Stop,
    TopicRecord, TopicSource, age, cut, never_replicated, now_ms,
};
use crate::error::{Error, ErrorKind};
use crate::pattern::Pattern;

const PAUSED: &str = "paused";
const SKIPPED: &str = "skipped";
const OPERATIONS: &str = "operations";
const UNSENT: &str = "unsent";
pub(crate) const UNSYNCED: &str = "unsynced";
pub(crate) const UNSELECTED: &str = "unselected";
pub(crate) const ORIGIN: Place = Place { ledger: LedgerId(0), entries: 0 };
pub(crate) const EVICTED: &str = "evicted";
pub(crate) const SHARD: &str = "shard";
pub(crate) const RESUME: &str = "resume";
pub(crate) const SEED: &str = "seed";
pub(crate) const BACKED_UP: &str = "backed-up";
pub(crate) const FIRST: &str = "first";
pub(crate) const FIRST_SYNC: &str = "first-sync";
pub(crate) const SCHEMAS: &str = "schemas";
pub(crate) const POLICIES: &str = "policies";
/// Stands for the subscriptions that could not be read, until the next sync.
pub(crate) const UNREAD: &str = "*";
const SUBSCRIPTIONS: &str = "subscriptions";
/// The anchor's record must stay small while no replication runs.
const OPERATIONS_MAX: usize = 8;
/// How the line of an operation ends, by whether the gap was certain.
const ACCEPTED_GAP: [(bool, &str); 2] =
    [(false, ", and accepted a possible gap"), (true, ", and accepted a gap")];
const CONCURRENT_LISTINGS: usize = 8;

pub(crate) struct ClusterSource(pub(crate) Arc<PulsarSource>);

#[async_trait]
impl TopicSource for ClusterSource {
    fn name(&self) -> &Arc<str> {
        self.0.name()
    }

    fn pulsar(&self) -> Option<&Arc<PulsarSource>> {
        Some(&self.0)
    }

    fn schemas(&self) -> Arc<dyn SchemaSource> {
        self.0.clone()
    }

    async fn log_in(&self) -> Result<(), Error> {
        Ok(self.0.log_in().await?)
    }

    async fn topics(
        &self,
        patterns: &[Pattern],
        _: &(dyn for<'a> Fn(&'a str) -> bool + Sync),
    ) -> Result<Vec<String>, Error> {
        list(&self.0, patterns).await
    }

    async fn partitions_of(&self, topic: String) -> Vec<String> {
        match self.0.partitions(&topic).await {
            Ok(Some(count @ 1..)) => {
                (0..count).map(|it| format!("{topic}-partition-{it}")).collect()
            }
            // The operation itself reports what is wrong with the topic.
            _ => vec![topic],
        }
    }

    async fn require(&self, topic: &str) -> Result<(), Error> {
        Ok(self.0.inspect(topic).await.map(drop)?)
    }

    async fn require_access(&self, topic: &str) -> Result<(), Error> {
        Ok(Box::pin(self.0.rehearse(topic)).await?)
    }

    async fn inspect(&self, topic: &str, depth: Depth) -> Result<TopicRecord, Error> {
        let TopicState { ledgers, anchors, entries, bytes, .. } = self.0.inspect(topic).await?;
        let replaced = self.0.refuse_scalable(topic).await.err().map(Error::from);
        let mut replications = BTreeMap::new();
        for (remote, anchor) in anchors {
            let evicted = Some(evicted(&anchor)).filter(|it| *it > 0);
            let AnchorState { is_recorded, place, backlog, owner, gap, notes, progress, .. } =
                anchor;
            let (name, synced) = (self.0.anchor_name(&remote), synced(&notes));
            let mark_delete = mark_delete(&ledgers, place);
            let backlog = Some(backlog + evicted.unwrap_or(0));
            let mut record = ReplicationRecord {
                cursor: CursorRecord { name, mark_delete, backlog, error: None },
                lacks_position: !is_recorded,
                has_unreported: notes.contains_key(OPERATIONS) || notes.contains_key(SKIPPED),
                is_backed_up: notes.contains_key(BACKED_UP),
                options: super::RunOptions::of(&progress),
                paused_for: paused_for(&notes),
                stop: stall(&notes),
                shard: notes.get(SHARD).cloned(),
                read_path: notes.get(anchor::READ_PATH).filter(|_| owner.is_some()).cloned(),
                owner,
                loss: super::remote_loss(&progress).or_else(|| evicted.map(describe_evicted)),
                lost_entries: lost_before(&ledgers, &progress, place),
                resent: resent(&ledgers, &progress, place),
                gap: gap.map(|gap| describe_gap(gap, (topic, &remote))),
                sync_problems: first_problem(&synced)
                    .into_iter()
                    .chain(schema_problem(&notes))
                    .chain(policy_problem(&notes))
                    .chain(replaced.clone())
                    .collect(),
                ..ReplicationRecord::default()
            };
            let globs = &record.options.subscriptions;
            if depth == Depth::Everything && !(synced.is_empty() && globs.is_empty()) {
                let unchecked = progress.loss.map_or_else(|| unsynced(&notes), |_| Some(ORIGIN));
                let subscriptions = Subscriptions::of(&self.0, topic);
                let costs = failover(subscriptions, (synced, globs), unchecked, place);
                record.subscriptions = Box::pin(costs).await?;
            }
            replications.insert(remote, record);
        }
        let state = "LedgerOpened".to_owned();
        Ok(TopicRecord { state, entries, bytes, replications, ..TopicRecord::default() })
    }

    async fn oldest_ms(&self, (topic, remote): Link<'_>) -> Option<u64> {
        let (_, anchor) = anchor_of(&self.0, topic, remote).await.ok()?;
        Box::pin(self.0.oldest_ms(topic, &self.0.anchor_name(remote), anchor.place)).await
    }

    async fn take_unreported(
        &self,
        link @ (topic, remote): Link<'_>,
        has_seen_gap: bool,
    ) -> Result<u64, Error> {
        let cursor = self.0.open(topic, remote, &CursorOptions::default()).await?;
        let skipped = take_unreported(&cursor, link, has_seen_gap).await;
        // It has replicated nothing, so a failed close loses no position.
        let _ = cursor.close().await;
        Ok(skipped?)
    }

    async fn position_at(&self, topic: &str, time: SystemTime) -> Result<StartAt, Error> {
        Ok(StartAt::Position(at(self.0.place_at_time(topic, time).await?)))
    }

    async fn move_cursor(
        &self,
        (topic, remote): Link<'_>,
        how: Move,
        mode: Mode,
        _: Option<&Replicator>,
    ) -> Result<CursorMove, Error> {
        let source = &self.0;
        let (ledgers, anchor) = anchor_of(source, topic, remote).await?;
        let (from, end) = (anchor.place, ledgers.end());
        if !matches!(how, Move::Clear | Move::Seek(StartAt::Latest)) {
            refuse_evicted(&anchor)?;
        }
        let in_history = is_in_history(&ledgers, &anchor);
        let history = |range| Box::pin(source.count_history(topic, range));
        let to = match how {
            Move::Skip(2..) if in_history => {
                return Err(Error::invalid("in the compacted history, skip one entry at a time"));
            }
            Move::Skip(0) if let Some(gap) = anchor.gap.filter(|gap| gap.starts_at(from)) => gap.to,
            Move::Skip(entries) => ledgers.advance(from, entries),
            Move::Clear | Move::Seek(StartAt::Latest) => end,
            Move::Seek(StartAt::Earliest) => ORIGIN,
            Move::Seek(StartAt::Position(at)) => {
                // The place after an entry is valid too, also in the compacted history.
                let place = Place::before(at);
                let previous = Place { entries: place.entries.saturating_sub(1), ..place };
                if !ledgers.has(place) && history(previous..Place::after(at)).await? == 0 {
                    return Err(Error::invalid(format!("topic {topic} has no entry {at}")));
                }
                place
            }
        };
        let is_seek = matches!(how, Move::Seek(_));
        let count = async |from, to| history(from..to).await.map(|it| it + ledgers.count(from, to));
        let (forward, backward, backlog) = match how {
            Move::Skip(entries) if in_history => {
                (entries, 0, count(from, end).await?.saturating_sub(entries))
            }
            _ if in_history => {
                (count(from, to).await?, count(to, from).await?, count(to, end).await?)
            }
            _ => (ledgers.count(from, to), count(to, from).await?, count(to, end).await?),
        };
        let report = CursorMove {
            skipped: forward + evicted(&anchor),
            sent_again: backward,
            // Only the owner knows what it has in flight.
            may_repeat: if is_seek && anchor.owner.is_some() {
                backlog.min(anchor.backlog)
            } else {
                0
            },
            given_up: if is_seek {
                lost_before(&ledgers, &anchor.progress, to.min(from))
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
        let resends_all = is_seek && to <= ledgers.start() && history(ORIGIN..to).await? == 0;
        let mut cursor = evict(source, topic, remote).await?;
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
        if let Err(error) = moved {
            // A move disconnects from the anchor after it is stored, and a waiting process may take that.
            cursor = evict(source, topic, remote).await?;
            let is_stored = match is_seek {
                true => cursor.progress().incarnation > anchor.progress.incarnation,
                false => cursor.place() >= to && cursor.gap().is_none(),
            };
            if !is_stored {
                cursor.close().await?;
                return Err(Error::other(error));
            }
        }
        record_stall(&cursor, None).await;
        let dropped = report.skipped.saturating_sub(resent(&ledgers, &anchor.progress, from));
        let skipped = dropped + report.given_up + skipped(&cursor.notes().await);
        cursor.set_note(SKIPPED, (skipped > 0).then(|| skipped.to_string())).await?;
        // Entries that look resent may never have been sent, so they count here.
        let start = if report.given_up > 0 { ledgers.start() } else { from };
        note_move(&cursor, start..to, report.skipped + report.given_up).await?;
        let was_lost = anchor.gap.is_some_and(|gap| gap.kind == anchor::GapKind::AnchorLost);
        if is_seek || was_lost {
            cursor.set_note(RESUME, (!is_seek).then(String::new)).await?;
        }
        // The topic may be restored in place, and the remote has the originals.
        if was_lost || has_restored(&anchor.notes) {
            cursor.set_note(anchor::RESTORED, Some(String::new())).await?;
        }
        // The anchor's state no longer shows which entries it may have sent.
        if is_seek || anchor.gap.is_some() {
            cursor.set_note(FIRST_SYNC, None).await?;
        }
        if resends_all {
            cursor.set_note(anchor::Omissions::NOTE, None).await?;
            cursor.set_note(SEED, None).await?;
        }
        let CursorMove { skipped, sent_again, .. } = report;
        let gap = anchor.gap.map_or("", |gap| ACCEPTED_GAP[usize::from(gap.blocks())].1);
        let what =
            format!("moved the cursor, to skip {skipped} entries and resend {sent_again}{gap}");
        note_operation(&cursor, &what).await?;
        cursor.close().await?;
        Ok(CursorMove {
            unrecoverable: anchor.gap.map(|gap| format!("accepted the {gap}")),
            ..report
        })
    }

    async fn set_paused(
        &self,
        (topic, remote): Link<'_>,
        paused: bool,
        _: bool,
    ) -> Result<bool, Error> {
        let (_, anchor) = anchor_of(&self.0, topic, remote).await?;
        if paused_for(&anchor.notes).is_some() == paused {
            return Ok(false);
        }
        refuse_evicted(&anchor)?;
        let cursor = evict(&self.0, topic, remote).await?;
        cursor.set_note(PAUSED, paused.then(|| now_ms().to_string())).await?;
        let verb = if paused { "paused" } else { "resumed" };
        note_operation(&cursor, &format!("{verb} the replication")).await?;
        cursor.close().await?;
        Ok(true)
    }

    async fn remove(&self, (topic, remote): Link<'_>) -> Result<(), Error> {
        Ok(self.0.remove(topic, remote).await?)
    }

    async fn replicated(&self, (topic, remote): Link<'_>) -> Result<Replicated, Error> {
        self.0.refuse_scalable(topic).await?;
        let TopicState { ledgers, mut anchors, .. } = self.0.inspect(topic).await?;
        let anchor = anchors.remove(remote);
        let place = anchor.as_ref().map_or_else(|| ledgers.start(), |anchor| anchor.place);
        let selected = anchor.as_ref().map(|anchor| synced(&anchor.notes)).unwrap_or_default();
        let mut subscriptions = match selected.is_empty() {
            true => BTreeMap::new().into(),
            false => Subscriptions::of(&self.0, topic).positions().await?,
        };
        subscriptions.restrict(|name| selected.contains_key(name), place);
        subscriptions.skipped = anchor.as_ref().and_then(|anchor| unsent(&anchor.notes));
        let found = Replicated {
            ledgers: ledgers.clone(),
            may_be_deleted: anchor.is_some() && selected.is_empty(),
            subscriptions: Some(subscriptions),
            ..<_>::default()
        };
        let Some(anchor) = anchor else { return Ok(found) };
        let history = is_in_history(&ledgers, &anchor)
            .then(|| "the compacted history is not replicated yet".into());
        let AnchorState { progress, gap, notes, .. } = anchor;
        // Only the sync compares the compacted history, and the entries that were not forwarded.
        let has_filtered = notes.contains_key(anchor::Omissions::NOTE);
        let needs_sync =
            |it: &Synced| has_filtered || it.through.is_some_and(|it| it < ledgers.start());
        let was_reset = |(name, it): &(&String, &Synced)| {
            let now = found.subscriptions.as_ref().and_then(|all| all.mark_deletes.get(*name));
            has_filtered && now.is_some_and(|now| Some(*now) < it.through)
        };
        let reset = Vec::from_iter(selected.iter().filter(was_reset).map(|(name, _)| {
            format!("subscription {name} was reset, and may need filtered entries; replicate again")
        }));
        let lacking = selected.into_iter().filter(|(_, it)| it.missing > 0 && needs_sync(it));
        let lacking =
            lacking.filter_map(|(name, it)| Some(format!("subscription {name}: {}", it.problem?)));
        let gap = gap.map(|gap| describe_gap(gap, (topic, remote)).text);
        let problems = gap.into_iter().chain(history).chain(reset).chain(lacking).collect();
        Ok(Replicated { mark_delete: mark_delete(&ledgers, place), progress, problems, ..found })
    }

    async fn originals(&self, topic: &str) -> Result<(Scan<Stored>, Option<Position>), Error> {
        Ok(self.0.scan(topic).await?)
    }
}

/// Whether a run has replicated everything, and has left nothing for the next one to do or to check.
pub(crate) fn is_settled(anchor: &AnchorState) -> bool {
    let AnchorState { is_recorded, backlog, gap, progress, notes, .. } = anchor;
    let is_result = |key: &String| {
        [FIRST, FIRST_SYNC, SUBSCRIPTIONS, UNSELECTED, SHARD, anchor::READ_PATH, "sender"]
            .contains(&&**key)
    };
    *is_recorded
        && (*backlog, gap, &progress.loss) == (0, &None, &None)
        && progress.incarnation > 0
        && notes.keys().all(is_result)
}

/// Whether the backlog has restored entries for which the remote has not been searched.
pub(crate) fn has_restored(notes: &BTreeMap<String, String>) -> bool {
    notes.get(anchor::RESTORED).is_some_and(|entry| !entry.is_empty())
}

/// The topics and partitions that match any of the patterns, sorted. It lists only the tenants and
/// namespaces that the patterns leave open, because that needs more permissions.
async fn list(source: &PulsarSource, patterns: &[Pattern]) -> Result<Vec<String>, Error> {
    let listings = stream::iter(namespaces(source, patterns).await?)
        .map(|it| async move { existing(source.topics(&it).await) });
    let mut topics: Vec<String> =
        listings.buffer_unordered(CONCURRENT_LISTINGS).try_concat().await?;
    topics.retain(|topic| patterns.iter().any(|pattern| pattern.matches(topic)));
    topics.sort();
    Ok(topics)
}

/// The namespaces whose topics the patterns can match. One that they name may not exist.
pub(crate) async fn namespaces(
    source: &PulsarSource,
    patterns: &[Pattern],
) -> Result<BTreeSet<String>, Error> {
    let (mut tenants, mut namespaces, mut lists_tenants) =
        (BTreeSet::new(), BTreeSet::new(), false);
    for glob in patterns.iter().map(Pattern::full_glob) {
        let literal = glob.split(['*', '?']).next().unwrap_or_default();
        match literal.strip_prefix("persistent://").unwrap_or("").split('/').collect::<Vec<_>>()[..]
        {
            [tenant, namespace, _, ..] => drop(namespaces.insert(format!("{tenant}/{namespace}"))),
            [tenant, _] => drop(tenants.insert(tenant.to_owned())),
            _ => lists_tenants = true,
        }
    }
    if lists_tenants {
        tenants.extend(existing(source.tenants().await)?);
    }
    for tenant in tenants {
        namespaces.extend(existing(source.namespaces(&tenant).await)?);
    }
    Ok(namespaces)
}

/// What no sync has compared counts as lost: the entries from `unchecked` on, and the backlog of a
/// subscription that only matches the `globs`.
async fn failover(
    mut subscriptions: Subscriptions,
    (mut synced, globs): (BTreeMap<String, Synced>, &[String]),
    unchecked: Option<Place>,
    replicated: Place,
) -> Result<Vec<Failover>, Error> {
    // A stored problem says why they cannot be read.
    let positions = match synced.contains_key(UNREAD) {
        true => BTreeMap::new().into(),
        false => subscriptions.positions().await?,
    };
    for name in positions.mark_deletes.keys() {
        let is_new = match synced.get(name) {
            // Each sync has failed.
            Some(it) => it.through.is_none(),
            None => globs.iter().any(|glob| WildMatch::new(glob).matches(name)),
        };
        let from =
            if is_new { Some(ORIGIN) } else { unchecked.filter(|_| synced.contains_key(name)) };
        if let Some(from) = from {
            let it = synced.entry(name.clone()).or_default();
            let [whole, part] =
                [ORIGIN, from].map(|it| positions.backlog_in(name, &(it..replicated)));
            it.missing = whole.min(it.missing + part).max(it.missing);
            // After a seek back, the remote has new copies of consumed entries.
            it.through = it.through.min(Some(from));
        }
    }
    Ok(subscriptions.failover(&synced, replicated).await?)
}

/// A tenant or a namespace may be created later.
fn existing(listed: Result<Vec<String>, CursorError>) -> Result<Vec<String>, Error> {
    match listed {
        Err(CursorError::NotFound(_)) => Ok(Vec::new()),
        listed => Ok(listed?),
    }
}

/// Whether the anchor's backlog starts in the compacted history.
fn is_in_history(ledgers: &Ledgers, anchor: &AnchorState) -> bool {
    anchor.backlog > ledgers.count(anchor.place, ledgers.end()) && anchor.gap.is_none()
}

/// The entry that starts at a place.
fn at(place: Place) -> Position {
    Position::new(place.ledger, EntryId(place.entries))
}

/// The last acknowledged entry, as far as the ledgers still show it.
fn mark_delete(ledgers: &Ledgers, place: Place) -> Option<Position> {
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
    Ok((ledgers, anchors.remove(remote).ok_or_else(|| never_replicated(topic, remote))?))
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

pub(crate) fn describe_gap(gap: anchor::Gap, (topic, remote): Link<'_>) -> Gap {
    let effect = if gap.blocks() { "continue without them" } else { "dismiss this" };
    let text =
        format!("{gap}; to {effect}, run georepl skip {topic} --remote {remote} --gap --yes");
    Gap { text, blocks: gap.blocks() }
}

/// The retained entries before `to` that the remote has lost.
fn lost_before(ledgers: &Ledgers, progress: &Progress, to: Place) -> u64 {
    let left =
        |loss: Loss| loss.left.map_or_else(|| ledgers.start(), |left| Place::after(left.position));
    progress.loss.map_or(0, |loss| ledgers.count(left(loss), to))
}

/// The entries after `place` that the remote has already, after a seek back.
fn resent(ledgers: &Ledgers, progress: &Progress, place: Place) -> u64 {
    let last = progress.last_published.filter(|_| progress.loss.is_none());
    last.map_or(0, |last| ledgers.count(place, Place::after(last.position)))
}

/// For how long the replication has been paused.
pub(crate) fn paused_for(notes: &BTreeMap<String, String>) -> Option<Duration> {
    notes.get(PAUSED).map(|since| age(since))
}

pub(crate) fn synced(notes: &BTreeMap<String, String>) -> BTreeMap<String, Synced> {
    notes.get(SUBSCRIPTIONS).and_then(|note| serde_json::from_str(note).ok()).unwrap_or_default()
}

/// One that needs an operator comes before a transient one.
pub(crate) fn first_problem(synced: &BTreeMap<String, Synced>) -> Option<Error> {
    let problems =
        synced.iter().filter_map(|(name, it)| Some((it.is_transient, name, it.problem.as_ref()?)));
    let (is_transient, name, problem) = problems.min()?;
    Some(Error::new(ErrorKind::of_failure(is_transient), format!("subscription {name}: {problem}")))
}

pub(crate) fn schema_problem(notes: &BTreeMap<String, String>) -> Option<Error> {
    notes.get(SCHEMAS).map(Error::other)
}

pub(crate) fn policy_problem(notes: &BTreeMap<String, String>) -> Option<Error> {
    notes.get(POLICIES).map(Error::other)
}

/// For a replication that no longer syncs subscriptions. Their positions stay for a later one.
pub(crate) async fn forget_problems(cursor: &PulsarCursor) -> Result<(), CursorError> {
    let mut synced = synced(&cursor.notes().await);
    synced.remove(UNREAD);
    synced.values_mut().for_each(|it| (it.problem, it.is_transient) = (None, false));
    store_synced(cursor, &synced).await
}

pub(crate) async fn store_synced(
    cursor: &PulsarCursor,
    synced: &BTreeMap<String, Synced>,
) -> Result<(), CursorError> {
    let note = (!synced.is_empty()).then(|| serde_json::json!(synced).to_string());
    cursor.set_note(SUBSCRIPTIONS, note).await
}

fn unsynced(notes: &BTreeMap<String, String>) -> Option<Place> {
    let (ledger, entries) = serde_json::from_str(notes.get(UNSYNCED)?).ok()?;
    Some(Place { ledger: LedgerId(ledger), entries })
}

/// Records that no sync compares the entries after `from`, as in a run without subscriptions.
pub(crate) async fn note_unsynced(cursor: &PulsarCursor, from: Place) -> Result<(), CursorError> {
    let notes = cursor.notes().await;
    let Place { ledger, entries } = unsynced(&notes).map_or(from, |it| it.min(from));
    let note = serde_json::json!([ledger.get(), entries]).to_string();
    cursor.set_note(UNSYNCED, notes.contains_key(SUBSCRIPTIONS).then_some(note)).await
}

pub(crate) fn unsent(notes: &BTreeMap<String, String>) -> Option<Range<Place>> {
    let places: [(u64, u64); 2] = serde_json::from_str(notes.get(UNSENT)?).ok()?;
    let [start, end] = places.map(|(ledger, entries)| Place { ledger: LedgerId(ledger), entries });
    Some(start..end)
}

/// Records a move, forward past `dropped` entries or back, for the subscriptions that need them.
pub(crate) async fn note_move(
    cursor: &PulsarCursor,
    moved: Range<Place>,
    dropped: u64,
) -> Result<(), CursorError> {
    let notes = cursor.notes().await;
    let unsent = match unsent(&notes) {
        Some(old) if dropped > 0 => Some(old.start.min(moved.start)..moved.end),
        Some(old) => Some(old.start..old.end.min(moved.end)),
        None => Some(moved).filter(|_| dropped > 0),
    };
    let pairs =
        |it: Range<Place>| [it.start, it.end].map(|place| (place.ledger.get(), place.entries));
    let note =
        unsent.filter(|it| !it.is_empty()).map(|it| serde_json::json!(pairs(it)).to_string());
    cursor.set_note(UNSENT, note).await?;
    // The next sync replaces this upper bound.
    let mut synced = synced(&notes);
    synced.values_mut().for_each(|it| it.missing += dropped);
    store_synced(cursor, &synced).await
}

fn skipped(notes: &BTreeMap<String, String>) -> u64 {
    notes.get(SKIPPED).and_then(|note| note.parse().ok()).unwrap_or(0)
}

async fn note_operation(cursor: &PulsarCursor, what: &str) -> Result<(), CursorError> {
    let earlier = cursor.notes().await.remove(OPERATIONS).unwrap_or_default();
    let lines = Vec::from_iter(earlier.lines().chain([what]));
    let latest = &lines[lines.len().saturating_sub(OPERATIONS_MAX)..];
    cursor.set_note(OPERATIONS, Some(latest.join("\n"))).await
}

/// Logs what operators have done, in any process, since the last call, and returns the entries that
/// they have skipped. It counts an accepted gap, unless this process `has_seen_gap`.
pub(crate) async fn take_unreported(
    cursor: &PulsarCursor,
    (topic, remote): Link<'_>,
    has_seen_gap: bool,
) -> Result<u64, CursorError> {
    let notes = cursor.notes().await;
    for what in notes.get(OPERATIONS).into_iter().flat_map(|it| it.lines()) {
        tracing::warn!(topic, remote, "an operator {what}");
        let accepted = ACCEPTED_GAP.into_iter().find(|it| what.ends_with(it.1) && !has_seen_gap);
        if let Some((is_certain, _)) = accepted {
            anchor::gaps_found(is_certain).increment(1);
        }
    }
    cursor.set_note(OPERATIONS, None).await?;
    cursor.set_note(SKIPPED, None).await.map(|()| skipped(&notes))
}

/// The entries of the backlog that only the connected process still has.
fn evicted(anchor: &AnchorState) -> u64 {
    anchor.owner.as_ref().and_then(|_| anchor.notes.get(EVICTED)?.parse().ok()).unwrap_or(0)
}

/// Every change of an anchor disconnects its process.
fn refuse_evicted(anchor: &AnchorState) -> Result<(), Error> {
    match evicted(anchor) {
        0 => Ok(()),
        entries => Err(Error::new(
            ErrorKind::Busy,
            format!(
                "this would lose {entries} entries that the source has deleted and the replicator still \
                 has; wait until the remote has them, or give the backlog up with georepl clear"
            ),
        )),
    }
}

pub(crate) fn describe_evicted(entries: u64) -> String {
    format!(
        "the source has deleted {entries} unreplicated entries under a backlog quota or a TTL, and they \
         are only in memory; let the remote take them before you stop georepl or unload the topic"
    )
}

pub(crate) fn stall(notes: &BTreeMap<String, String>) -> Option<Stop> {
    let (since, rest) = notes.get(STALLED)?.split_once(' ')?;
    let (name, why) = rest.split_once(' ')?;
    Some(Stop { ago: age(since), reason: Some(name.to_owned()), why: why.to_owned() })
}

/// Writes or removes the record of a stall. A failure closes the cursor, which reports it.
pub(crate) async fn record_stall(cursor: &PulsarCursor, stall: Option<(&str, String)>) {
    let note = stall.map(|(reason, why)| anchor::stall_note(reason, cut(&why)));
    let _ = cursor.set_note(STALLED, note).await;
}

impl From<CursorError> for Error {
    fn from(error: CursorError) -> Self {
        let kind = match error {
            CursorError::NotFound(_) => ErrorKind::NotFound,
            CursorError::Standby(_) => ErrorKind::Busy,
            CursorError::Unavailable(_) => ErrorKind::Unreachable,
            _ => return Self::advised(Advice::GiveUp, error),
        };
        Self::new(kind, error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notes_of_release_0_1_2_are_read() {
        let file =
            concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/released/0.1.2/anchor.json");
        let mut record: serde_json::Value = std::fs::read_to_string(file).unwrap().parse().unwrap();
        let notes: BTreeMap<String, String> =
            serde_json::from_value(record["notes"].take()).unwrap();
        let place = |ledger, entries| Place { ledger: LedgerId(ledger), entries };
        assert_eq!(skipped(&notes), 2);
        assert_eq!(unsent(&notes), Some(place(14, 4)..place(14, 6)));
        assert_eq!(unsynced(&notes), Some(place(14, 3)));
        assert_eq!(synced(&notes)["billing"].through, Some(place(2, 2)));
        assert_eq!(stall(&notes).unwrap().reason.unwrap(), "remote-not-writable");
        assert!(paused_for(&notes).is_some());
        assert!(schema_problem(&notes).is_some() && policy_problem(&notes).is_some());
        for key in
            [BACKED_UP, EVICTED, FIRST, FIRST_SYNC, OPERATIONS, RESUME, SEED, SHARD, UNSELECTED]
        {
            assert!(notes.contains_key(key), "{key}");
        }
    }

    #[test]
    fn stored_notes_are_read() {
        let stored = r#"{"skipped":"4","unsent":"[[0,0],[3,5]]","subscriptions":"{\"app\":{\"through\":\"3:1\",\"missing\":2}}"}"#;
        let notes = serde_json::from_str(stored).unwrap();
        assert_eq!((skipped(&notes), synced(&notes)["app"].missing), (4, 2));
        assert_eq!(unsent(&notes).unwrap().end, Place { ledger: LedgerId(3), entries: 5 });
    }
}
