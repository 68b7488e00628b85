//! Gives a restored Pulsar topic the subscriptions in its backup.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;

use georepl_cursor::{ManagedCursor, Offset, Place, Position};
use georepl_replicator::filter::Scope;
use georepl_replicator::message::Frame;
use georepl_replicator::pulsar::failover::machine::Acked;
use georepl_replicator::pulsar::failover::{Positions, SubscriptionSync, Synced};

use crate::error::{Error, ErrorKind};
use crate::manager::pulsar::backup::{SubscriptionPositions, origin, retention};
use crate::manager::pulsar::transfer::parts::shortfall::Shortfall;
use crate::source::pulsar::ORIGIN;

pub(super) const READ_BYTES: u64 = 1 << 20;

pub(super) struct Subscriptions {
    sync: SubscriptionSync,
    stored: Vec<SubscriptionPositions>,
    /// What each subscription has consumed of the backup's entries before `translated`. That is not
    /// only a prefix if they are from several clusters, or from a topic that was deleted with a backlog.
    consumed: BTreeMap<String, Consumed>,
    translated: Option<Offset>,
    /// One of those entries names no position in a cluster that was backed up.
    has_unplaced: bool,
    chunks: FirstChunks,
    exceeded_limits: BTreeMap<String, String>,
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
    /// The messages of the backlog that it may have acknowledged as a part of a batch.
    batched: u64,
    /// Those of which the backup does not show at all whether they were acknowledged.
    unrecorded: u64,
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

impl Subscriptions {
    /// `None` unless the backup has subscriptions.
    pub(super) fn new(sync: SubscriptionSync, stored: Vec<SubscriptionPositions>) -> Option<Self> {
        stored.iter().any(SubscriptionPositions::has_subscriptions).then_some(Self {
            sync,
            stored,
            consumed: BTreeMap::new(),
            translated: None,
            has_unplaced: false,
            chunks: FirstChunks::default(),
            exceeded_limits: BTreeMap::new(),
        })
    }

    /// Call it before the first message is sent, because Pulsar deletes messages that no subscription needs.
    pub(super) async fn create(&self) -> Result<(), Error> {
        let names = Vec::from_iter(self.names().map(String::as_str));
        self.sync
            .create_all(&names)
            .await
            .map_err(|error| failed(&names.join(" or "), &error, error.is_transient()))
    }

    /// Acknowledges the consumed messages among those that the remote has.
    pub(super) async fn catch_up(&mut self, cursor: &ManagedCursor) -> Result<(), Error> {
        self.translate(cursor).await?;
        let acked = |it: &Consumed| Acked::new(it.mark_delete, it.ranges.clone());
        let acked = self.consumed.iter().map(|(name, it)| (name.clone(), acked(it))).collect();
        let mut synced = BTreeMap::new();
        self.sync.advance(&Positions::of(acked), &mut synced).await;
        let failure =
            |(name, it): (String, Synced)| Some(failed(&name, it.problem?, it.is_transient));
        synced.into_iter().find_map(failure).map_or(Ok(()), Err)
    }

    /// Moves the subscriptions once the remote has the backup's messages. Returns whether they may
    /// deliver consumed ones, whose positions the backup lacks.
    pub(super) async fn advance(&mut self, cursor: &ManagedCursor) -> Result<bool, Error> {
        self.catch_up(cursor).await?;
        for (name, consumed) in &self.consumed {
            self.require_backlog(name, consumed)?;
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
        self.exceeded_limits = self.sync.exceeded_limits().await?;
        retention::check(cursor.ledger(), &self.stored).await.map(|()| self.has_unplaced)
    }

    /// What each subscription may get again.
    pub(super) fn repeats(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for (name, Consumed { batched, unrecorded, .. }) in &self.consumed {
            let cause = match (batched, unrecorded) {
                (0, 0) => continue,
                _ if self.stored.iter().any(|it| is_before_history(it, name)) => {
                    "the remote delivers the compacted history also without readCompacted"
                }
                (_, 0) => "a backup does not show which part of a batch was acknowledged",
                _ => "the backup has only its mark-delete position",
            };
            let messages = batched + unrecorded;
            warnings.push(format!(
                "the subscription {name} may repeat up to {messages} messages, because {cause}"
            ));
        }
        for (name, limit) in &self.exceeded_limits {
            warnings.push(format!("subscription {name}: {limit}"));
        }
        warnings
    }

    fn require_backlog(&self, name: &str, consumed: &Consumed) -> Result<(), Error> {
        let Consumed { mark_delete, backlog, .. } = *consumed;
        let deliverable = self.sync.deliverable(name, mark_delete);
        let stored = self.stored.iter().filter_map(|cluster| cluster.subscriptions.get(name));
        let missing = stored.map(|subscription| subscription.missing).sum();
        match Shortfall::new(backlog.saturating_sub(deliverable), missing, None) {
            None => Ok(()),
            Some(Shortfall::Acknowledged(_)) => Err(Error::other(format!(
                "the subscription {name} would deliver {deliverable} of the {backlog} entries of its \
                 backlog in the backup, because a consumer, a TTL or a backlog quota has removed the \
                 others; unless that is intended, delete the topic at the remote and restore again"
            ))),
            Some(Shortfall::Missing(entries)) => Err(Error::other(format!(
                "the backup lacks up to {entries} entries of the backlog of the subscription {name}, \
                 because of a late start or a skip; it has the others"
            ))),
            Some(Shortfall::Unchecked(problem)) => Err(failed(name, problem, false)),
        }
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &String> {
        self.stored.iter().flat_map(SubscriptionPositions::names)
    }

    /// Extends `consumed` to the entries that the cursor has passed.
    async fn translate(&mut self, cursor: &ManagedCursor) -> Result<(), Error> {
        let (backup, restored) =
            (cursor.ledger(), Scope::of(&cursor.progress(), false).restore_before);
        if self.translated.is_none() {
            let none = Consumed {
                mark_delete: ORIGIN,
                ranges: Vec::new(),
                backlog: 0,
                batched: 0,
                unrecorded: 0,
            };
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
                    origin.is_some_and(|(stored, position)| {
                        match stored.has_consumed(name, position) {
                            Some(has_consumed) => has_consumed,
                            // A deleted topic's messages were never for a later subscription.
                            None => self.stored.iter().all(|it| it.topic != stored.topic),
                        }
                    })
                };
                let passed = self.consumed.keys().map(has_passed).collect();
                let messages =
                    Frame::parse(entry.payload.clone()).and_then(|it| Ok(it.facts()?.messages()));
                let messages = u64::from(messages.unwrap_or(1));
                let consumers = self.chunks.consumers(entry.payload, passed);
                for ((name, consumed), is_consumed) in self.consumed.iter_mut().zip(consumers) {
                    consumed.add(entry.position, is_consumed);
                    match origin.filter(|_| !is_consumed) {
                        Some((stored, _))
                            if !stored.acked.contains_key(name)
                                || is_before_history(stored, name) =>
                        {
                            consumed.unrecorded += messages
                        }
                        Some(_) => consumed.batched += messages.saturating_sub(1),
                        None => {}
                    }
                }
                at = entry.offset.plus(1);
                self.translated = Some(at);
            }
        }
        Ok(())
    }
}

/// Such a subscription may have consumed the whole history, which Pulsar does not show.
fn is_before_history(stored: &SubscriptionPositions, subscription: &str) -> bool {
    stored.subscriptions.get(subscription).is_some_and(|it| it.through == Some(ORIGIN))
}

fn failed(subscription: &str, cause: impl std::fmt::Display, is_transient: bool) -> Error {
    let remedy = if is_transient { "" } else { "check ?admin=URL in the address, and " };
    Error::new(
        ErrorKind::of_failure(is_transient),
        format!("cannot restore the subscription {subscription}: {cause}; {remedy}restore again"),
    )
}
