//! Assigns the topics of one broker to connections.
//!
//! A broker enforces a topic's publish rate by pausing the producer's whole connection. Topics therefore share a connection
//! only when there are many, and leave it when it is slow. Otherwise a topic keeps its connection, so that the broker sees the
//! close of one producer before the creation of the next.

use std::collections::HashMap;
use std::num::NonZeroU16;

pub(crate) struct Pool {
    capacity: usize,
    slots: Vec<Slot>,
    assigned: HashMap<String, usize>,
}

/// Ordered by preference for a new topic.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Slot {
    is_slow: bool,
    topics: usize,
}

impl Pool {
    pub(crate) fn new(capacity: NonZeroU16) -> Self {
        Self { capacity: capacity.get().into(), slots: Vec::new(), assigned: HashMap::new() }
    }

    /// The number of the topic's connection.
    pub(crate) fn slot(&mut self, topic: &str) -> usize {
        if let Some(slot) = self.assigned.get(topic) {
            return *slot;
        }
        let healthy = self.slots.iter().filter(|slot| !slot.is_slow).count();
        if healthy < self.capacity.div_ceil(4) && self.slots.len() < self.capacity {
            self.slots.push(Slot::default());
        }
        let best = (0..self.slots.len()).min_by_key(|slot| self.slots[*slot]);
        let best = best.expect("the capacity is at least 1");
        self.slots[best].topics += 1;
        self.assigned.insert(topic.into(), best);
        best
    }

    /// Records that the topic's connection is slow. Returns whether the topic was assigned a new one.
    pub(crate) fn isolate(&mut self, topic: &str) -> bool {
        let slot = self.slot(topic);
        self.slots[slot].is_slow = true;
        let moves = self.slots[slot].topics > 1 && self.slots.len() < self.capacity;
        if moves {
            self.slots[slot].topics -= 1;
            self.assigned.insert(topic.into(), self.slots.len());
            self.slots.push(Slot { is_slow: true, topics: 1 });
        }
        moves
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topics_leave_and_avoid_slow_connections_within_the_capacity() {
        let mut pool = Pool::new(NonZeroU16::new(5).unwrap());
        assert_eq!(["a", "b", "c", "d", "a"].map(|topic| pool.slot(topic)), [0, 1, 0, 1, 0]);
        assert_eq!(["a", "a", "c"].map(|topic| pool.isolate(topic)), [true, false, false]);
        assert_eq!(["a", "c", "e", "f"].map(|topic| pool.slot(topic)), [2, 0, 3, 3]);
        assert_eq!(["b", "e"].map(|topic| pool.isolate(topic)), [true, false]);
        assert_eq!(pool.slot("g"), 0);
    }
}
