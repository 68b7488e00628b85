//! Entries that wait for the ends of their transactions.

use std::ops::RangeInclusive;

use georepl_cursor::Position;

use super::changes::By;
use super::flow::Releasing;
use super::{Life, Machine};
use crate::change::Change;
use crate::message::Outcome;
use crate::why::TransactionEnd;

impl<E> Machine<E> {
    /// If sending has stopped at an entry whose transaction is not known to have ended: from that one to the last whose
    /// outcome is of use now.
    pub fn undecided(&self) -> Option<RangeInclusive<Position>> {
        let Life::Running(flow) = &self.life else { return None };
        flow.undecided()
    }

    pub(super) fn on_decided(
        &mut self,
        outcomes: Vec<(Position, Outcome)>,
        through: Position,
        others: TransactionEnd,
    ) {
        let Life::Running(flow) = &mut self.life else { return };
        outcomes.iter().for_each(|&(position, outcome)| flow.window.decide(position, outcome));
        let is_sought = matches!(others, TransactionEnd::Sought(_));
        flow.searched = Some((through, others));

        let Releasing::Undecided(position, _) = flow.releasing else { return };
        match outcomes.into_iter().find(|(decided, _)| *decided == position) {
            Some((_, Outcome::Committed)) => {
                if let Releasing::Undecided(_, entry) =
                    std::mem::replace(&mut flow.releasing, Releasing::Nothing)
                {
                    flow.releasing = Releasing::Ready(position, entry);
                }
            }
            Some((_, Outcome::Aborted)) => self.begin_change(Change::Discard(position), By::Policy),
            None if is_sought => {}
            // It would hold up everything else.
            None => self.begin_change(Change::Quarantine(position), By::Policy),
        }
    }
}
