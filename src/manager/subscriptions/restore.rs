//! Gives a restored Pulsar topic the subscriptions in its backup.

use std::collections::BTreeMap;

use georepl_cursor::{ManagedLedger, Place, Position};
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

    /// Call it before the first message is sent, because Pulsar deletes messages that no subscription needs.
    pub(crate) async fn create(&self) -> Result<(), Error> {
        for name in self.names() {
            self.sync.create(name).await.map_err(|error| failed(name, error))?;
        }
        Ok(())
    }

    /// Moves the subscriptions once the remote has the backup's messages.
    pub(crate) async fn advance(mut self, backup: &ManagedLedger) -> Result<(), Error> {
        let (positions, mut synced) = (self.translate(backup).await?.into(), BTreeMap::new());
        self.sync.advance(&positions, &mut synced).await;
        let problem = synced.iter().find_map(|(name, it)| Some(failed(name, it.problem.as_ref()?)));
        problem.map_or(Ok(()), Err)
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
        self.stored.iter().find_map(|it| Some((it, it.topic.origin(&facts, &it.cluster)?)))
    }
}

fn failed(subscription: &str, cause: impl std::fmt::Display) -> Error {
    Error::other(format!(
        "cannot restore the subscription {subscription}: {cause}; check ?admin=URL in the address, and restore again"
    ))
}
