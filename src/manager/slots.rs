//! Allows one replication, and one change of its cursor at a time, for each topic and remote.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use georepl_replicator::Replicator;
use parking_lot::Mutex;
use tokio::sync::{OwnedMutexGuard, mpsc};

use super::replication::Replication;
use crate::error::{Error, ErrorKind};

/// How long an operation waits for another one, or for a replicator to start or stop.
const TURN_TIMEOUT: Duration = Duration::from_secs(15);

/// The occupied slots of a region.
#[derive(Clone, Default)]
pub(crate) struct Slots(Arc<Mutex<Table>>);

#[derive(Default)]
struct Table {
    /// A slot without a replication is locked by an operation.
    slots: BTreeMap<Key, Option<Replication>>,
    /// The last replication of a slot, if it has failed for good.
    failures: BTreeMap<Key, Replication>,
    /// How many replications have ended on request.
    stops: u64,
    /// Receives the topic of each slot that becomes free.
    freed: Option<mpsc::UnboundedSender<Arc<str>>>,
}

/// Topic and remote.
type Key = (Arc<str>, Arc<str>);

/// Stands for all remotes of a topic. It is not a valid name, and it sorts first.
const ALL_REMOTES: &str = "";

/// The right to change a replication cursor.
pub(crate) enum Access {
    /// No replication exists, and none can start.
    Unused { _slot: Slot },
    /// The supervisor neither starts nor parks a replicator.
    Supervised {
        replication: Replication,
        replicator: Option<Replicator>,
        _turn: OwnedMutexGuard<()>,
    },
}

/// Frees its slot when dropped.
pub(crate) struct Slot {
    slots: Slots,
    key: Key,
}

impl Access {
    /// The replicator that changes must go through. Without one, the cursor is changed directly.
    pub(crate) fn replicator(&self) -> Option<&Replicator> {
        match self {
            Self::Unused { .. } => None,
            Self::Supervised { replicator, .. } => replicator.as_ref(),
        }
    }

    pub(crate) fn replication(&self) -> Option<&Replication> {
        match self {
            Self::Unused { .. } => None,
            Self::Supervised { replication, .. } => Some(replication),
        }
    }

    /// Call it before a direct change. An idle or paused replication then reads its cursor again
    /// when this access ends.
    pub(crate) fn announce_change(&self) {
        self.replication().into_iter().for_each(Replication::reload);
    }
}

impl Slots {
    /// Creates a replication if its slot is free.
    pub(super) fn occupy(
        &self,
        topic: &Arc<str>,
        remote: &Arc<str>,
        create: impl FnOnce() -> Replication,
    ) -> Result<(Replication, Slot), Error> {
        let (mut table, key) = (self.0.lock(), (topic.clone(), remote.clone()));
        table.check_free(&key)?;
        let replication = create();
        table.failures.remove(&key);
        table.slots.insert(key.clone(), Some(replication.clone()));
        Ok((replication, Slot { slots: self.clone(), key }))
    }

    /// Waits for the replication's turn, or locks the slot if there is no replication.
    pub(crate) async fn access(&self, topic: &str, remote: &str) -> Result<Access, Error> {
        loop {
            let Some(replication) = self.replication(topic, remote) else {
                match self.lock(topic, remote) {
                    Ok(slot) => return Ok(Access::Unused { _slot: slot }),
                    // A replication has just started.
                    Err(_) if self.replication(topic, remote).is_some() => continue,
                    Err(_) => return Err(in_progress(topic, remote)),
                }
            };
            let turn = tokio::time::timeout(TURN_TIMEOUT, replication.turn()).await;
            let _turn = turn.map_err(|_| in_progress(topic, remote))?;
            if !replication.has_finished() {
                let replicator = replication.replicator();
                return Ok(Access::Supervised { replication, replicator, _turn });
            }
        }
    }

    /// Locks a slot that has no replication.
    pub(crate) fn lock(&self, topic: &str, remote: &str) -> Result<Slot, Error> {
        let (mut table, key) = (self.0.lock(), key(topic, remote));
        table.check_free(&key)?;
        table.slots.insert(key.clone(), None);
        Ok(Slot { slots: self.clone(), key })
    }

    /// Locks all slots of a topic for its deletion. Returns the replications to stop first.
    pub(crate) fn lock_topic(&self, topic: &str) -> Result<(Slot, Vec<Replication>), Error> {
        let (mut table, key) = (self.0.lock(), key(topic, ALL_REMOTES));
        let users = table.slots.range(key.clone()..).take_while(|(found, _)| found.0 == key.0);
        let users = users.map(|(_, user)| user.clone().filter(Replication::allows_deletion));
        let Some(replications) = users.collect() else {
            let message = format!("{topic} is being replicated; stop the replication first");
            return Err(Error::new(ErrorKind::Busy, message));
        };
        table.slots.insert(key.clone(), None);
        table.failures.retain(|found, _| found.0 != key.0);
        Ok((Slot { slots: self.clone(), key }, replications))
    }

    pub(crate) fn replications_of(&self, topic: &str) -> Vec<Replication> {
        let (table, first) = (self.0.lock(), key(topic, ALL_REMOTES));
        let slots = table.slots.range(first..).take_while(|(found, _)| *found.0 == *topic);
        slots.filter_map(|(_, replication)| replication.clone()).collect()
    }

    pub(super) fn replication(&self, topic: &str, remote: &str) -> Option<Replication> {
        self.0.lock().slots.get(&key(topic, remote))?.clone()
    }

    pub(super) fn replications(&self) -> Vec<Replication> {
        self.0.lock().slots.values().flatten().cloned().collect()
    }

    /// The running replications, and those that have failed and were not stopped since.
    pub(super) fn running_or_failed(&self) -> Vec<Replication> {
        let mut table = self.0.lock();
        table.failures.retain(|_, it| !it.is_stop_requested());
        table.failures.values().chain(table.slots.values().flatten()).cloned().collect()
    }

    pub(super) fn forget_failure(&self, (topic, remote): (&str, &str)) {
        self.0.lock().failures.remove(&key(topic, remote));
    }

    pub(super) fn stops(&self) -> u64 {
        self.0.lock().stops
    }

    /// Replaces the previous receiver.
    pub(super) fn watch_freed(&self) -> mpsc::UnboundedReceiver<Arc<str>> {
        let (sender, receiver) = mpsc::unbounded_channel();
        self.0.lock().freed = Some(sender);
        receiver
    }
}

impl Table {
    fn check_free(&self, wanted: &Key) -> Result<(), Error> {
        let (topic, remote) = wanted;
        match self.slots.get(wanted).or_else(|| self.slots.get(&key(topic, ALL_REMOTES))) {
            Some(Some(_)) => {
                let message = format!(
                    "{topic} is already being replicated to {remote}; first stop that replicate command, or remove the daemon's rule and reload"
                );
                Err(Error::new(ErrorKind::Busy, message))
            }
            Some(None) => Err(in_progress(topic, remote)),
            None => Ok(()),
        }
    }
}

impl Slot {
    /// Frees the slot of a replication that has ended.
    pub(super) fn free(self, replication: &Replication, has_failed: bool) {
        let mut table = self.slots.0.lock();
        if replication.is_stop_requested() {
            table.stops += 1;
        } else if has_failed {
            table.failures.insert(self.key.clone(), replication.clone());
        }
        table.slots.insert(self.key.clone(), None);
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut table = self.slots.0.lock();
        table.slots.remove(&self.key);
        if let Some(freed) = &table.freed {
            // The receiver is gone after a shutdown.
            let _ = freed.send(self.key.0.clone());
        }
    }
}

fn key(topic: &str, remote: &str) -> Key {
    (topic.into(), remote.into())
}

fn in_progress(topic: &str, remote: &str) -> Error {
    let message =
        format!("another operation is in progress on {topic} (remote {remote}); try again");
    Error::new(ErrorKind::Busy, message)
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn lock(slots: &Slots, topic: &str, remote: &str) -> Result<Access, ErrorKind> {
        let access = slots.access(topic, remote).now_or_never().unwrap();
        access.map_err(|error| error.kind())
    }

    #[test]
    fn second_lock_of_a_slot_is_refused_until_the_first_is_dropped() {
        let slots = Slots::default();
        let first = lock(&slots, "a", "east").unwrap();
        assert_eq!(lock(&slots, "a", "east").err(), Some(ErrorKind::Busy));
        let others = [lock(&slots, "a", "north"), lock(&slots, "b", "east")];
        assert!(others.iter().all(Result::is_ok), "other slots are free");
        drop(first);
        assert!(lock(&slots, "a", "east").is_ok());
    }

    #[test]
    fn topic_is_locked_as_a_whole_or_slot_by_slot() {
        let slots = Slots::default();
        let one = lock(&slots, "b", "east").unwrap();
        assert_eq!(slots.lock_topic("b").err().map(|error| error.kind()), Some(ErrorKind::Busy));
        let (before, after) = (slots.lock_topic("a"), slots.lock_topic("c"));
        assert!(before.is_ok() && after.is_ok(), "neighbouring topics are free");
        drop(one);
        let whole = slots.lock_topic("b").unwrap();
        assert_eq!(lock(&slots, "b", "east").err(), Some(ErrorKind::Busy));
        assert!(slots.lock_topic("b").is_err());
        drop(whole);
        assert!(lock(&slots, "b", "east").is_ok());
    }
}
