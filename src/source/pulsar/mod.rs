//! A Pulsar cluster as a source. Its state is in the cluster, so operations work from any process.

mod advice;
mod anchor;
mod drained;
mod notes;
pub(crate) mod readiness;
mod switch;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Once};
use std::time::SystemTime;

use async_trait::async_trait;
use futures::{StreamExt, TryStreamExt, stream};
use georepl_cursor::{Loss, Place, Position, Progress, StartAt};
use georepl_replicator::pulsar::__private::Reading;
use georepl_replicator::pulsar::__private::{Origins, Trace};
use georepl_replicator::pulsar::failover::{Failover, Subscriptions, Synced};
use georepl_replicator::pulsar::policies::{Policies, Resource};
use georepl_replicator::pulsar::source::{
    AnchorState, CursorError, CursorOptions, GapKind, Ledgers, TopicState, gaps_found,
};
use georepl_replicator::pulsar::{PulsarCursor, PulsarSource};
use georepl_replicator::source::LogSource;
use georepl_replicator::verify::{Scan, Stored};
use georepl_replicator::{Change, Replicator, SchemaSource};
use georepl_storage::{Advice, EntryId, LedgerId};
use wildmatch::WildMatch;

pub(crate) use self::advice::SwitchAdvice;
pub(crate) use self::anchor::{Anchor, OPEN_GAP, Obstacle, describe_gap};
pub(crate) use self::notes::{
    Notes, RestoreWatch, UNREAD, clear_stall, pair_of, place_of, record_stall,
};
pub(crate) use self::switch::{forget_switch, note_go};
use super::moves::guard;
use super::{
    CursorMove, CursorRecord, Depth, Link, Mode, Move, Replicated, ReplicationRecord, TopicRecord,
    TopicSource, never_replicated,
};
use crate::error::{Error, ErrorKind};
use crate::finding::{Finding, Remedy};
use crate::pattern::Pattern;

pub(crate) const ORIGIN: Place = Place { ledger: LedgerId(0), entries: 0 };
/// How the line of an operation ends, by whether the gap was certain.
const ACCEPTED_GAP: [(bool, &str); 2] =
    [(false, ", and accepted a possible gap"), (true, ", and accepted a gap")];
const CONCURRENT_LISTINGS: usize = 8;
/// Every command prints the warnings of this log target.
pub(crate) const NOTICES: &str = "georepl::source::notices";
/// Their copies would corrupt the state of the remote's workers, and fence their leader.
const WORKER_TOPICS: [&str; 3] = [
    "persistent://public/functions/assignments",
    "persistent://public/functions/coordinate",
    "persistent://public/functions/metadata",
];
const WORKER_TOPICS_NOTE: &str = "wildcards leave out the function workers' own topics in \
    public/functions; deploy the functions at the remote instead";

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
        let behind = anchors.values().filter(|anchor| anchor.backlog > 0);
        let warning = match behind.map(|anchor| anchor.place).min() {
            Some(oldest) if depth == Depth::Everything => {
                Box::pin(self.0.quota_warning(topic, oldest)).await?
            }
            _ => None,
        };
        let mut replications = BTreeMap::new();
        for (remote, anchor) in anchors {
            let activity = match depth == Depth::Everything {
                true => Some(Box::pin(switch::activity(&self.0, topic, &remote, &anchor)).await?),
                false => None,
            };
            let evicted = Some(evicted(&anchor)).filter(|it| *it > 0);
            let AnchorState { is_recorded, place, backlog, owner, gap, notes, progress, .. } =
                anchor;
            let name = self.0.anchor_name(&remote);
            let refusal = self.0.check_sender(&notes, &progress).err().map(Error::from);
            let notes = Notes::parse(&notes);
            let mark_delete = mark_delete(&ledgers, place);
            let backlog = Some(backlog + evicted.unwrap_or(0));
            // A backup to a wrong directory is `remote-behind`, and the right one would get everything twice.
            let has_lost_all = progress.loss.is_some_and(|it| it.left.is_none())
                && notes.is_stalled_by("remote-not-writable");
            let refill = has_lost_all.then(|| Remedy::Seek { to: "earliest".into() });
            let options = super::RunOptions::of(&progress);
            let advice = SwitchAdvice::new((topic, &remote), &options);
            let mut record = ReplicationRecord {
                warnings: Vec::from_iter(
                    activity.and_then(|activity| advice.on_activity(activity)),
                ),
                cursor: CursorRecord { name, mark_delete, backlog, error: None },
                lacks_position: !is_recorded,
                has_unreported: !notes.operations.is_empty() || notes.skipped > 0,
                is_backed_up: notes.is_backed_up,
                options,
                paused_for: notes.paused_for(),
                stop: notes.stall(),
                refusal: refusal.as_ref().map(Error::finding),
                shard: notes.shard.clone(),
                read_path: notes.read_path.clone().filter(|_| owner.is_some()),
                owner,
                loss: super::remote_loss(&progress).map(|it| it.remedy(refill)).or_else(|| {
                    evicted.map(|it| Finding::with_figures("evicted", describe_evicted(it)))
                }),
                lost_entries: lost_before(&ledgers, &progress, place),
                resent: resent(&ledgers, &progress, place),
                gap: gap.map(describe_gap),
                sync_problems: notes
                    .subscription_problem()
                    .into_iter()
                    .chain(notes.schema_problem.map(Error::other))
                    .chain(notes.policy_problem.map(Error::other))
                    .chain(replaced.clone())
                    .collect(),
                ..ReplicationRecord::default()
            };

            let globs = &record.options.carry.subscriptions;
            if depth == Depth::Everything && !(notes.subscriptions.is_empty() && globs.is_empty()) {
                let unchecked = progress.loss.map_or(notes.unsynced, |_| Some(ORIGIN));
                let mut misplaced = advice.on_results(&notes.subscriptions);
                let subscriptions = Subscriptions::of(&self.0, topic);
                let costs = failover(subscriptions, (notes.subscriptions, globs), unchecked, place);
                record.subscriptions = Box::pin(costs).await?;
                // The source may have deleted a subscription since its last sync.
                misplaced.retain(|finding| {
                    let name = finding.subject.subscription.as_ref();
                    record.subscriptions.iter().any(|cost| Some(&cost.subscription) == name)
                });
                record.warnings.extend(misplaced);
            }
            replications.insert(remote, record);
        }
        let state = "LedgerOpened".to_owned();
        Ok(TopicRecord { state, entries, bytes, replications, warning, ..TopicRecord::default() })
    }

    async fn original(&self, (topic, remote): Link<'_>) -> Result<Option<super::Original>, Error> {
        let root = crate::finding::root(topic);
        let origins =
            Origins::read(&Policies::of_source(&self.0), &Resource::Topic(root.into())).await?;
        let marked =
            origins.originals(remote).first().map(|name| format!("{name}{}", &topic[root.len()..]));
        let moved = Trace::at_source(&self.0, topic).moved_from(remote).await?;
        let has_moved = moved.is_some();
        // Without a mark, the record of a move may name the original.
        Ok(marked.or_else(|| Some(moved?.topic)).map(|topic| super::Original { topic, has_moved }))
    }

    async fn moved_to(&self, (topic, remote): Link<'_>) -> Result<Option<String>, Error> {
        let root = crate::finding::root(topic);
        let origins =
            Origins::read(&Policies::of_source(&self.0), &Resource::Topic(root.into())).await?;
        Ok(origins.moved_to(remote).map(|name| format!("{name}{}", &topic[root.len()..])))
    }

    async fn created_ms(&self, topic: &str) -> Option<u64> {
        Trace::at_source(&self.0, topic).created_ms().await.ok()?.filter(|time| *time > 0)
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
        if to < from {
            Box::pin(source.admit_seek(topic, to)).await?;
        }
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
        clear_stall(&cursor).await;
        let CursorMove { skipped, sent_again, given_up, .. } = report;
        let was_lost = anchor.gap.is_some_and(|gap| gap.kind == GapKind::AnchorLost);
        Notes::update(&cursor, |notes| {
            let dropped = skipped.saturating_sub(resent(&ledgers, &anchor.progress, from));
            notes.skipped += dropped + given_up;
            // Entries that look resent may never have been sent, so they count here.
            let start = if given_up > 0 { ledgers.start() } else { from };
            notes.add_move(start..to, skipped + given_up);
            if is_seek || was_lost {
                notes.must_resume = !is_seek;
            }
            // The topic may be restored in place, and the remote has the originals.
            if was_lost || notes.has_restored() {
                notes.restore = RestoreWatch::Watching;
            }
            // The anchor's state no longer shows which entries it may have sent.
            if is_seek || anchor.gap.is_some() {
                notes.first_sync = None;
            }
            if resends_all {
                notes.has_filtered = false;
                notes.seed = None;
            }
            let gap = anchor.gap.map_or("", |gap| ACCEPTED_GAP[usize::from(gap.blocks())].1);
            notes.add_operation(format!(
                "moved the cursor, to skip {skipped} entries and resend {sent_again}{gap}"
            ));
        })
        .await?;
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
        if Notes::parse(&anchor.notes).paused_for().is_some() == paused {
            return Ok(false);
        }
        refuse_evicted(&anchor)?;
        let cursor = evict(&self.0, topic, remote).await?;
        let verb = if paused { "paused" } else { "resumed" };
        Notes::update(&cursor, |notes| {
            notes.set_paused(paused);
            notes.add_operation(format!("{verb} the replication"));
        })
        .await?;
        cursor.close().await?;
        Ok(true)
    }

    async fn find_undelivered(&self, topic: &str, remote: &str) -> Result<Option<String>, Error> {
        drained::find_undelivered(&self.0, topic, remote).await
    }

    async fn remove(&self, (topic, remote): Link<'_>) -> Result<(), Error> {
        Ok(self.0.remove(topic, remote).await?)
    }

    async fn replicated(&self, (topic, remote): Link<'_>) -> Result<Replicated, Error> {
        replicated(&self.0, topic, remote, &Reading::default()).await
    }

    async fn originals(&self, topic: &str) -> Result<(Scan<Stored>, Option<Position>), Error> {
        Ok(self.0.scan(topic).await?)
    }
}

/// What `verify` needs to know of an anchor.
pub(crate) async fn replicated(
    source: &PulsarSource,
    topic: &str,
    remote: &str,
    reading: &Reading,
) -> Result<Replicated, Error> {
    source.refuse_scalable(topic).await?;
    let TopicState { ledgers, mut anchors, .. } = reading.inspect(source, topic).await?;
    let anchor = anchors.remove(remote);
    let place = anchor.as_ref().map_or_else(|| ledgers.start(), |anchor| anchor.place);
    let notes = anchor.as_ref().map(|anchor| Notes::parse(&anchor.notes)).unwrap_or_default();
    let selected = notes.subscriptions;
    let mut subscriptions = match selected.is_empty() {
        true => BTreeMap::new().into(),
        false => reading.positions(&mut Subscriptions::of(source, topic)).await?,
    };
    subscriptions.restrict(|name| selected.contains_key(name), place);
    subscriptions.skipped = notes.unsent;
    let found = Replicated {
        ledgers: ledgers.clone(),
        may_be_deleted: anchor.is_some() && selected.is_empty(),
        subscriptions: Some(subscriptions),
        ..<_>::default()
    };
    let Some(anchor) = anchor else { return Ok(found) };
    let history = is_in_history(&ledgers, &anchor)
        .then(|| "the compacted history is not replicated yet".into());
    let AnchorState { progress, gap, .. } = anchor;
    // Only the sync compares the compacted history, and the entries that were not forwarded.
    let has_filtered = notes.has_filtered;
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
    let gap = gap.map(|_| OPEN_GAP.to_owned());
    let problems = gap.into_iter().chain(history).chain(reset).chain(lacking).collect();
    Ok(Replicated { mark_delete: mark_delete(&ledgers, place), progress, problems, ..found })
}

/// The topics and partitions that match any of the patterns, sorted. It lists only the tenants and
/// namespaces that the patterns leave open, because that needs more permissions.
async fn list(source: &PulsarSource, patterns: &[Pattern]) -> Result<Vec<String>, Error> {
    let listings = stream::iter(namespaces(source, patterns).await?)
        .map(|it| async move { existing(source.topics(&it).await) });
    let mut topics: Vec<String> =
        listings.buffer_unordered(CONCURRENT_LISTINGS).try_concat().await?;
    topics.retain(|topic| patterns.iter().any(|pattern| pattern.matches(topic)));
    let is_named = |topic: &String| patterns.iter().any(|pattern| pattern.full_glob() == *topic);
    let of_workers =
        topics.extract_if(.., |it| WORKER_TOPICS.contains(&it.as_str()) && !is_named(it));
    if of_workers.count() > 0 {
        static NOTED: Once = Once::new();
        NOTED.call_once(|| tracing::warn!(target: NOTICES, "{WORKER_TOPICS_NOTE}"));
    }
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

/// Logs what operators have done, in any process, since the last call, and returns the entries that
/// they have skipped. It counts an accepted gap, unless this process `has_seen_gap`.
pub(crate) async fn take_unreported(
    cursor: &PulsarCursor,
    (topic, remote): Link<'_>,
    has_seen_gap: bool,
) -> Result<u64, CursorError> {
    let Notes { operations, skipped, .. } = Notes::of(cursor).await;
    for what in operations {
        tracing::warn!(topic, remote, "an operator {what}");
        let accepted = ACCEPTED_GAP.into_iter().find(|it| what.ends_with(it.1) && !has_seen_gap);
        if let Some((is_certain, _)) = accepted {
            gaps_found(is_certain).increment(1);
        }
    }
    Notes::update(cursor, |notes| {
        notes.operations.clear();
        notes.skipped = 0;
    })
    .await?;
    Ok(skipped)
}

/// The entries of the backlog that only the connected process still has.
fn evicted(anchor: &AnchorState) -> u64 {
    if anchor.owner.is_some() { Notes::parse(&anchor.notes).evicted } else { 0 }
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
