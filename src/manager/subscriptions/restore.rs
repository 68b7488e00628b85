//! Gives a restored Pulsar topic the subscriptions in its backup.

use std::collections::BTreeMap;

use georepl_cursor::{ManagedCursor, ManagedLedger, Place, Position};
use georepl_replicator::filter::Scope;
use georepl_replicator::message::Frame;
use georepl_replicator::pulsar::failover::SubscriptionSync;
use georepl_storage::LedgerId;

use super::backup::SubscriptionPositions;
use super::destination::Destination;
use crate::error::Error;
use crate::region::Region;

const READ_BYTES: u64 = 1 << 20;

pub(crate) struct Restore {
    sync: SubscriptionSync,
    stored: Vec<SubscriptionPositions>,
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
        let sync = SubscriptionSync::new(remote, remote_topic, region.name());
        Ok(stored.iter().any(|it| !it.subscriptions.is_empty()).then_some(Self { sync, stored }))
    }

    /// Fails if the restore has skipped messages of the backup.
    pub(crate) async fn check_whole(
        (region, topic): (&Region, &str),
        cursor: &ManagedCursor,
        remote: &str,
    ) -> Result<(), Error> {
        let (backup, scope) = (cursor.ledger(), Scope::of(&cursor.progress(), false));
        // In any other region, `replicate_to` may rightly keep a message from this remote.
        let is_of_pulsar = !SubscriptionPositions::load(region, topic).await?.is_empty();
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
                if scope.restore_before.is_some_and(|end| entry.position < end) {
                    let is_sent =
                        scope.relay(&facts, entry.position, region.name(), remote).is_some();
                    restricted += u64::from(is_of_pulsar && !is_sent);
                } else {
                    newer += u64::from(facts.replicated_from().is_some());
                }
            }
        }
        Err(Error::other(match (newer, restricted) {
            (0, 0) => return Ok(()),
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
        self.sync.create_all(&names).await.map_err(|error| failed(&names.join(" or "), error))
    }

    /// Moves the subscriptions once the remote has the backup's messages.
    pub(crate) async fn advance(mut self, backup: &ManagedLedger) -> Result<(), Error> {
        let (places, mut synced) = (self.translate(backup).await?, BTreeMap::new());
        self.sync.examine_everything();
        self.sync.advance(&places.clone().into(), &mut synced).await;
        for (name, place) in places {
            if let Some(problem) = synced.get(&name).and_then(|it| it.problem.as_ref()) {
                return Err(failed(&name, problem));
            }
            let consumed = place.entry_before().and_then(|last| backup.offset_of(last));
            let backlog =
                backup.end().since(consumed.map_or_else(|| backup.start(), |it| it.plus(1)));
            let deliverable = self.sync.deliverable(&name, place);
            if deliverable < backlog {
                return Err(Error::other(format!(
                    "the subscription {name} would deliver {deliverable} of the {backlog} entries of its \
                     backlog in the backup; unless its consumer is meant to have the others, delete the \
                     topic at the remote and restore again"
                )));
            }
        }
        Ok(())
    }

    fn names(&self) -> impl Iterator<Item = &String> {
        self.stored.iter().flat_map(|it| it.subscriptions.keys())
    }

    /// For each subscription, the place in the backup before its first unconsumed message.
    async fn translate(&self, backup: &ManagedLedger) -> Result<BTreeMap<String, Place>, Error> {
        let start = Place { ledger: LedgerId(0), entries: 0 };
        let mut places: BTreeMap<_, _> = self.names().map(|name| (name.clone(), start)).collect();
        let mut moving: Vec<_> = places.iter_mut().collect();
        let (mut at, end) = (backup.start(), backup.end());
        while at < end && !moving.is_empty() {
            for entry in backup.read(at, end, READ_BYTES).await.map_err(Error::other)? {
                let origin = self.origin(entry.payload);
                moving.retain(|(name, _)| {
                    origin.is_some_and(|(stored, position)| {
                        let consumed = stored.subscriptions.get(*name).and_then(|it| it.through);
                        consumed > Some(Place::before(position))
                    })
                });
                moving.iter_mut().for_each(|(_, place)| **place = Place::after(entry.position));
                at = entry.offset.plus(1);
            }
        }
        Ok(places)
    }

    /// The positions of the cluster that sent an entry, and the entry's position there.
    fn origin(&self, entry: bytes::Bytes) -> Option<(&SubscriptionPositions, Position)> {
        let frame = Frame::parse(entry).ok()?;
        let facts = frame.facts().ok()?;
        let mut topics = self.stored.iter().flat_map(|it| [it].into_iter().chain(&it.earlier));
        topics.find_map(|it| Some((it, it.topic.origin(&facts, &it.cluster)?)))
    }
}

fn failed(subscription: &str, cause: impl std::fmt::Display) -> Error {
    Error::other(format!(
        "cannot restore the subscription {subscription}: {cause}; check ?admin=URL in the address, and restore again"
    ))
}
