//! What became of the transactions that entries of the window belong to.
//!
//! A message is stored when it is published, and whether it counts is stored later, by a marker in the same topic. It leaves
//! without its transaction's id, so the remote's consumers would see it whatever that marker says. The marker may lie any
//! number of entries further on: it is searched for beyond the window, and nothing is kept of what lies between.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use georepl_cursor::Position;

use crate::message::{Facts, Outcome, TransactionId};

/// One pass over a topic, for the messages of a stretch. Its memory is bounded by that stretch.
#[derive(Debug)]
pub(crate) struct Search {
    /// The end of the stretch.
    pub(crate) last: Position,
    seen: Position,
    /// Messages that were seen and have no outcome, and the first from the start.
    waiting: BTreeSet<Position>,
    open: BTreeMap<TransactionId, Vec<Position>>,
}

impl Search {
    /// It is to see every entry from the start of the stretch on.
    pub(crate) fn new(stretch: RangeInclusive<Position>) -> Self {
        let (first, last) = stretch.into_inner();
        Self { last, seen: first, waiting: [first].into(), open: BTreeMap::new() }
    }

    /// Whether it has yet to tell of this message. After a rewind one is asked for that it has told of already.
    pub(crate) fn covers(&self, message: Position) -> bool {
        self.waiting.contains(&message) || self.seen < message && message <= self.last
    }

    /// Takes the next entry, and adds the messages that it decides to `outcomes`.
    pub(crate) fn see(
        &mut self,
        position: Position,
        facts: &Facts<'_>,
        outcomes: &mut Vec<(Position, Outcome)>,
    ) {
        self.seen = position;
        // The ids of another cluster are its own.
        let own = facts.transaction().filter(|_| facts.replicated_from().is_none());
        let Some(transaction) = own else { return };
        if let Some(outcome) = facts.outcome() {
            for message in self.open.remove(&transaction).unwrap_or_default() {
                self.waiting.remove(&message);
                outcomes.push((message, outcome));
            }
        } else if position <= self.last {
            self.waiting.insert(position);
            self.open.entry(transaction).or_default().push(position);
        }
    }
}
