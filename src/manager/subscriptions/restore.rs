//! Gives a restored Pulsar topic the subscriptions in its backup.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;

use georepl_cursor::{ManagedCursor, Offset, Place, Position};
use georepl_replicator::filter::Scope;
use georepl_replicator::message::Frame;
use georepl_replicator::pulsar::failover::machine::Acked;
use georepl_replicator::pulsar::failover::{Positions, SubscriptionSync, Synced};
use georepl_replicator::pulsar::{PulsarRemote, partition_of};
use georepl_storage::{Advice, LedgerId};

use super::backup::{Records, SubscriptionPositions, origin};
use super::destination::Destination;
use super::runs::Run;
use super::{overlap, retention};
use crate::error::{Error, ErrorKind};
use crate::region::Region;

const READ_BYTES: u64 = 1 << 20;

pub(crate) struct Restore {
    sync: SubscriptionSync,
    stored: Vec<SubscriptionPositions>,
    /// What each subscription has consumed of the backup's entries before `translated`. That is not
    /// only a prefix if they are from several clusters, or from a topic that was deleted with a backlog.
    consumed: BTreeMap<String, Consumed>,
    translated: Option<Offset>,
    /// One of those entries names no position in a cluster that was backed up.
    has_unplaced: bool,
    chunks: FirstChunks,
}

/// Which subscriptions have consumed the first chunk of each unfinished message, by its UUID.
#[derive(Default)]
struct FirstChunks(HashMap<String, Vec<bool>>);

impl FirstChunks {
    /// Which subscriptions have consumed an entry, given those whose position is past it. A consumer
    /// acknowledges all chunks of a message together, and gets none whose first chunk is missing.
    fn consumers(&mut self, entry: bytes::Bytes, passed: Vec<bool>) -> Vec<bool> {
        let chunk = Frame::parse(entry).ok().filter(|it| it.facts().is_ok_and(|it| it.is_chunk()));
        let Some(chunk) = chunk.and_then(|it| it.metadata().ok()) else { return passed };
        let (uuid, index) = (chunk.uuid.unwrap_or_default(), chunk.chunk_id.unwrap_or(0));
        let first = match index {
            0 => Some(self.0.entry(uuid).insert_entry(passed.clone()).get().clone()),
            _ if index.checked_add(1) == chunk.num_chunks_from_msg => self.0.remove(&uuid),
            _ => self.0.get(&uuid).cloned(),
        };
        first.unwrap_or_else(|| vec![true; passed.len()])
    }
}

/// One subscription's acknowledgements, by the backup's positions.
#[derive(Clone)]
struct Consumed {
    mark_delete: Place,
    ranges: Vec<Range<Place>>,
    backlog: u64,
}

impl Consumed {
    fn add(&mut self, entry: Position, is_consumed: bool) {
        let (before, after) = (Place::before(entry), Place::after(entry));
        match self.ranges.last_mut() {
            _ if !is_consumed => self.backlog += 1,
            _ if self.backlog == 0 => self.mark_delete = after,
            Some(last) if last.end == before => last.end = after,
            _ => self.ranges.push(before..after),
        }
    }
}

impl Restore {
    /// `None` unless the remote is Pulsar and the backup has subscriptions.
    pub(crate) async fn of(
        region: &Region,
        topic: &str,
        destination: Option<&Destination>,
        remote_topic: &str,
    ) -> Result<Option<Self>, Error> {
        let Some(Destination::Pulsar(remote)) = destination else { return Ok(None) };
        let stored = SubscriptionPositions::load(region, topic).await?;
        if let (Some((root, index)), Some((there, _))) =
            (partition_of(topic), partition_of(remote_topic))
            && !stored.is_empty()
            && partition_count(&stored) <= index + 1
            && region.inspect(&format!("{root}-partition-{}", index + 1)).await?.is_none()
            && let Some(count) = remote.partitions(there).await?.filter(|count| *count > index + 1)
        {
            return Err(Error::advised(
                Advice::GiveUp,
                format!(
                    "the backup has {} partitions and the remote's topic {count}, so a key would map to \
                 another partition; delete the topic there, and restore again",
                    index + 1
                ),
            ));
        }
        let sync = SubscriptionSync::new(remote, remote_topic, region.name());
        Ok(stored.iter().any(SubscriptionPositions::has_subscriptions).then_some(Self {
            sync,
            stored,
            consumed: BTreeMap::new(),
            translated: None,
            has_unplaced: false,
            chunks: FirstChunks::default(),
        }))
    }

    /// Fails if the remote's topic is the one that was backed up, or if a consumer would get messages
    /// before its subscription is moved past them.
    pub(crate) async fn check_unused(
        (region, topic): (&Region, &str),
        remote: &PulsarRemote,
        remote_topic: &str,
    ) -> Result<(), Error> {
        let stored = SubscriptionPositions::load(region, topic).await?;
        if stored.is_empty() || !remote.has_admin() {
            return Ok(());
        }
        let (created_ms, consumed) = remote.usage(remote_topic).await?;
        let is_stored = |name: &&String| {
            stored.iter().flat_map(SubscriptionPositions::names).any(|it| it == *name)
        };
        let cause = match consumed.iter().find(is_stored) {
            _ if stored.iter().any(|it| it.topic.was_created_at(created_ms)) => {
                "the remote still has the topic that was backed up, and a restore would repeat its \
                 messages; restore only the lost topics, by name, or delete this one there first"
                    .into()
            }
            Some(name) => format!(
                "the subscription {name} has a consumer at the remote, which would get consumed \
                 messages again; stop it until the restore has ended"
            ),
            None => return Ok(()),
        };
        Err(Error::advised(Advice::GiveUp, cause))
    }

    /// Fails if the source has replaced the topic by one with fewer partitions, or with or without any.
    pub(crate) async fn check_shape(region: &Region, topic: &str) -> Result<(), Error> {
        let root = partition_of(topic).map_or(topic, |(root, _)| root);
        let load = async |topic: String| {
            Ok::<_, Error>(SubscriptionPositions::load(region, &topic).await?.pop())
        };
        let exists = async |topic: &str| Ok::<_, Error>(region.inspect(topic).await?.is_some());
        let first_name = format!("{root}-partition-0");
        let Some(first) = load(first_name.clone()).await? else { return Ok(()) };
        let beyond = format!("{root}-partition-{}", first.partitions.unwrap_or(u32::MAX));
        let is_deleted = |it: SubscriptionPositions| {
            first.topic.is_later_than(&it.topic) && it.partitions > first.partitions
        };
        let left = if load(root.to_owned()).await?.is_some()
            && exists(root).await?
            && exists(&first_name).await?
        {
            let mut entries = [0; 2];
            for (count, topic) in entries.iter_mut().zip([root, &first_name]) {
                *count = region.inspect(topic).await?.map_or(0, |it| it.end().since(it.start()));
            }
            let [plain, first] = entries;
            format!(
                "{root} both without partitions ({plain} entries) and with them ({first} in the first)"
            )
        } else if load(beyond.clone()).await?.is_some_and(is_deleted) && exists(&beyond).await? {
            format!("the partitions from {beyond} on")
        } else {
            return Ok(());
        };
        Err(Error::advised(
            Advice::GiveUp,
            format!(
                "the source has replaced the topic, and the backup still has {left}; in a copy of the \
             backup, remove what you do not need with georepl topic delete, and restore that"
            ),
        ))
    }

    /// Fails if the restore has skipped messages that the backup had when the command started, up to `known`.
    /// The remote's topic was created at `created_ms`, or that is 0.
    pub(crate) async fn check_whole(
        (region, topic): (&Region, &str),
        (cursor, known): (&ManagedCursor, Offset),
        (remote, created_ms): (&str, u64),
    ) -> Result<(), Error> {
        let (backup, scope) = (cursor.ledger(), Scope::of(&cursor.progress(), false));
        // In any other region, `replicate_to` may rightly keep a message from this remote.
        let records = Records::load(region, topic).await?;
        let clusters = Vec::from_iter(records.origins());
        let Records { positions: mut stored, mut runs, .. } = records;
        let is_of_pulsar = !stored.is_empty();
        for it in &mut stored {
            // A backup that is still running takes the restored topic for a gap.
            it.lacks.take_if(|_| it.failed_in.is_some_and(|it| it.was_created_at(created_ms)));
        }
        let entries = backup.end().since(backup.start()) + backup.trimmed_entries().await;
        let (mut at, mut restricted, mut newer) = (backup.start(), 0, 0);
        while at < cursor.mark_delete_offset() {
            for entry in backup
                .read(at, cursor.mark_delete_offset(), READ_BYTES)
                .await
                .map_err(Error::other)?
            {
                at = entry.offset.plus(1);
                let Ok(frame) = Frame::parse(entry.payload) else { continue };
                let Some(facts) = frame.facts().ok().filter(|it| it.marker().is_none()) else {
                    continue;
                };
                for it in &mut stored {
                    let after = it.topic.origin(&facts, &it.cluster).map(Place::after);
                    it.awaited
                        .take_if(|end| Some(*end) <= after.map(|it| (it.ledger.get(), it.entries)));
                }
                runs.iter_mut().for_each(|it| it.on_entry(&facts));
                if scope.restore_before.is_some_and(|end| entry.position < end) {
                    let is_sent =
                        scope.relay(&facts, entry.position, region.name(), remote).is_some();
                    restricted += u64::from(is_of_pulsar && !is_sent);
                } else {
                    newer += u64::from(facts.replicated_from().is_some() && entry.offset < known);
                }
            }
        }
        let failures = stored.iter().map(|it| (&it.cluster, it.lacks.as_deref()));
        let mut failures =
            failures.chain(runs.iter().map(|it| (&it.cluster, it.failure(created_ms))));
        let failure = failures.find_map(|(cluster, cause)| Some((cluster, cause?)));
        let is_unfinished =
            stored.iter().any(|it| it.awaited.is_some()) || runs.iter().any(Run::is_unfinished);
        Err(Error::other(match (newer, restricted) {
            (0, 0) if let Some(it) = stored.iter().find(|it| it.lacks.is_some() && it.failed_in.is_some()) => {
                format!(
                    "the remote has the whole topic that was backed up, but the last backup failed in {}, which \
                     had replaced that topic; the backup has no messages of the newer one", it.cluster
                )
            }
            (0, 0) if let Some((cluster, lacks)) = failure => {
                format!("the remote has what the backup has, but the last backup failed in {cluster}: {lacks}")
            }
            (0, 0) if let Some(all) = stored.iter().find_map(|it| it.entries.filter(|it| *it > entries)) => {
                format!(
                    "this copy of a backup has {entries} of its {all} entries, because a run was interrupted \
                     or lacked --forward; the remote has those"
                )
            }
            (0, 0) if is_unfinished => {
                "the last backup failed or was interrupted before it had all messages; the remote has those that \
                 the backup has".into()
            }
            (0, 0) if !clusters.is_empty() && overlap::has_repeats(backup, clusters.clone()).await? => {
                "the remote has all messages, but some of them twice, because the backup got them from two \
                 clusters, or again after a restore or a seek".into()
            }
            (0, 0) => return check_neighbours((region, topic), partition_count(&stored)).await,
            (0, _) => format!(
                "{restricted} entries were not restored, because their replicate_to does not name {remote}"
            ),
            _ => format!(
                "{newer} entries are newer than the restore that {remote} has, and were not sent; delete \
                 the topic there, and restore again"
            ),
        }))
    }

    /// Call it before the first message is sent, because Pulsar deletes messages that no subscription needs.
    pub(crate) async fn create(&self) -> Result<(), Error> {
        let names = Vec::from_iter(self.names().map(String::as_str));
        self.sync
            .create_all(&names)
            .await
            .map_err(|error| failed(&names.join(" or "), &error, error.is_transient()))
    }

    /// Acknowledges the consumed messages among those that the remote has.
    pub(crate) async fn catch_up(&mut self, cursor: &ManagedCursor) -> Result<(), Error> {
        self.translate(cursor).await?;
        let acked = |it: &Consumed| Acked::new(it.mark_delete, it.ranges.clone());
        let acked = self.consumed.iter().map(|(name, it)| (name.clone(), acked(it))).collect();
        let mut synced = BTreeMap::new();
        self.sync.examine_everything();
        self.sync.carry_individual_acks();
        self.sync.advance(&Positions::of(acked), &mut synced).await;
        let failure =
            |(name, it): (String, Synced)| Some(failed(&name, it.problem?, it.is_transient));
        synced.into_iter().find_map(failure).map_or(Ok(()), Err)
    }

    /// Moves the subscriptions once the remote has the backup's messages. Returns whether they may
    /// deliver consumed ones, whose positions the backup lacks.
    pub(crate) async fn advance(mut self, cursor: &ManagedCursor) -> Result<bool, Error> {
        self.catch_up(cursor).await?;
        for (name, &Consumed { mark_delete, backlog, .. }) in &self.consumed {
            let deliverable = self.sync.deliverable(name, mark_delete);
            if deliverable < backlog {
                return Err(Error::other(format!(
                    "the subscription {name} would deliver {deliverable} of the {backlog} entries of its \
                     backlog in the backup, because a consumer, a TTL or a backlog quota has removed the \
                     others; unless that is intended, delete the topic at the remote and restore again"
                )));
            }
        }
        let mut synced =
            BTreeMap::from_iter(self.names().map(|it| (it.clone(), Synced::default())));
        self.sync.find_partial_acks(&mut synced).await?;
        if let Some((name, _)) = synced.iter().find(|(_, it)| it.ahead.is_some()) {
            return Err(Error::other(format!(
                "a consumer at the remote has acknowledged a part of a batch in the backlog of the \
                 subscription {name}; unless that is intended, delete the topic there and restore again"
            )));
        }
        let mut stored = self.stored.iter().flat_map(|it| &it.subscriptions);
        if let Some((name, Synced { missing, .. })) = stored.find(|(_, it)| it.missing > 0) {
            return Err(Error::other(format!(
                "the backup lacks up to {missing} entries of the backlog of the subscription {name}, \
                 because of a late start or a skip; it has the others"
            )));
        }
        retention::check(cursor.ledger(), &self.stored).await.map(|()| self.has_unplaced)
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &String> {
        self.stored.iter().flat_map(SubscriptionPositions::names)
    }

    /// Extends `consumed` to the entries that the cursor has passed.
    async fn translate(&mut self, cursor: &ManagedCursor) -> Result<(), Error> {
        let (backup, restored) =
            (cursor.ledger(), Scope::of(&cursor.progress(), false).restore_before);
        if self.translated.is_none() {
            let mark_delete = Place { ledger: LedgerId(0), entries: 0 };
            let none = Consumed { mark_delete, ranges: Vec::new(), backlog: 0 };
            self.consumed = self.names().map(|name| (name.clone(), none.clone())).collect();
        }
        let (mut at, end) =
            (self.translated.unwrap_or_else(|| backup.start()), cursor.mark_delete_offset());
        while at < end {
            for entry in backup.read(at, end, READ_BYTES).await.map_err(Error::other)? {
                // The backup may still be following its source.
                if restored.is_some_and(|end| entry.position >= end) {
                    return Ok(());
                }
                let origin = origin(&self.stored, entry.payload.clone());
                self.has_unplaced |= origin.is_none();
                let has_passed = |name: &String| {
                    origin.is_some_and(|(stored, position)| match stored.subscriptions.get(name) {
                        Some(it) => it.through > Some(Place::before(position)),
                        // A deleted topic's messages were never for a later subscription.
                        None => self.stored.iter().all(|it| it.topic != stored.topic),
                    })
                };
                let passed = self.consumed.keys().map(has_passed).collect();
                let consumers = self.chunks.consumers(entry.payload, passed);
                for (consumed, is_consumed) in self.consumed.values_mut().zip(consumers) {
                    consumed.add(entry.position, is_consumed);
                }
                at = entry.offset.plus(1);
                self.translated = Some(at);
            }
        }
        Ok(())
    }
}

/// The partition count that the source had, or 0.
pub(crate) fn partition_count(stored: &[SubscriptionPositions]) -> u32 {
    stored.iter().filter_map(|it| it.partitions).max().unwrap_or(0)
}

/// Fails if the backup lacks the partition before or after this one.
async fn check_neighbours((region, topic): (&Region, &str), count: u32) -> Result<(), Error> {
    let Some((root, index)) = partition_of(topic) else { return Ok(()) };
    for other in index.checked_sub(1).into_iter().chain([index + 1]).filter(|it| *it < count) {
        let name = format!("{root}-partition-{other}");
        if SubscriptionPositions::load(region, &name).await?.is_empty() {
            return Err(Error::other(format!(
                "this partition is restored, but the backup lacks {name}, which stays empty"
            )));
        }
    }
    Ok(())
}

fn failed(subscription: &str, cause: impl std::fmt::Display, is_transient: bool) -> Error {
    let remedy = if is_transient { "" } else { "check ?admin=URL in the address, and " };
    Error::new(
        ErrorKind::of_failure(is_transient),
        format!("cannot restore the subscription {subscription}: {cause}; {remedy}restore again"),
    )
}
