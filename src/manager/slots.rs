//! Allows one replication or one offline change at a time for each topic and remote.

use std::collections::BTreeMap;
use std::sync::Arc;

use georepl_replicator::Replicator;
use parking_lot::Mutex;

use super::replication::Replication;
use crate::error::{Error, ErrorKind};

/// The occupied slots of a region. A slot without a replication is locked by an operation.
#[derive(Clone, Default)]
pub(crate) struct Slots(Arc<Mutex<BTreeMap<Key, Option<Replication>>>>);

/// Topic and remote.
type Key = (String, String);

/// Stands for all remotes of a topic. It is not a valid name, and it sorts first.
const ALL_REMOTES: &str = "";

/// How an operation may change a replication cursor.
pub(crate) enum Access {
    /// Directly, while it holds the slot.
    Offline { _slot: Slot },
    /// Through the running replicator.
    Online(Replicator),
}

/// Frees its slot when dropped.
pub(crate) struct Slot {
    slots: Slots,
    key: Key,
}

impl Slots {
    /// Occupies a slot for a new replication.
    pub(super) fn occupy(&self, replication: &Replication) -> Result<Slot, Error> {
        self.insert(replication.topic(), replication.remote(), Some(replication.clone()))
    }

    /// Returns the running replicator, or else locks the slot.
    pub(crate) fn access(&self, topic: &str, remote: &str) -> Result<Access, Error> {
        if let Some(replicator) = self.replicator(topic, remote) {
            return Ok(Access::Online(replicator));
        }
        let slot = self.insert(topic, remote, None).map_err(|_| in_progress(topic, remote))?;
        Ok(Access::Offline { _slot: slot })
    }

    /// Locks all slots of a topic.
    pub(crate) fn lock_topic(&self, topic: &str) -> Result<Slot, Error> {
        let (mut slots, key) = (self.0.lock(), key(topic, ALL_REMOTES));
        if slots.range(key.clone()..).next().is_some_and(|((found, _), _)| found == topic) {
            let message = format!("{topic} is being replicated; stop the replication first");
            return Err(Error::new(ErrorKind::Busy, message));
        }
        slots.insert(key.clone(), None);
        Ok(Slot { slots: self.clone(), key })
    }

    pub(crate) fn replicator(&self, topic: &str, remote: &str) -> Option<Replicator> {
        self.replication(topic, remote)?.replicator()
    }

    pub(super) fn replication(&self, topic: &str, remote: &str) -> Option<Replication> {
        self.0.lock().get(&key(topic, remote))?.clone()
    }

    pub(super) fn replications(&self) -> Vec<Replication> {
        self.0.lock().values().flatten().cloned().collect()
    }

    fn insert(&self, topic: &str, remote: &str, user: Option<Replication>) -> Result<Slot, Error> {
        let (mut slots, whole_topic) = (self.0.lock(), key(topic, ALL_REMOTES));
        let key = key(topic, remote);
        match slots.get(&key).or_else(|| slots.get(&whole_topic)) {
            Some(Some(_)) => {
                let message = format!("{topic} is already being replicated to {remote}");
                Err(Error::new(ErrorKind::Busy, message))
            }
            Some(None) => Err(in_progress(topic, remote)),
            None => {
                slots.insert(key.clone(), user);
                Ok(Slot { slots: self.clone(), key })
            }
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.slots.0.lock().remove(&self.key);
    }
}

fn key(topic: &str, remote: &str) -> Key {
    (topic.to_owned(), remote.to_owned())
}

fn in_progress(topic: &str, remote: &str) -> Error {
    let message =
        format!("another operation is in progress on {topic} (remote {remote}); try again");
    Error::new(ErrorKind::Busy, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lock(slots: &Slots, topic: &str, remote: &str) -> Result<Access, ErrorKind> {
        slots.access(topic, remote).map_err(|error| error.kind())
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
