//! The order in which a worker attempts ledgers.
//!
//! New ledgers come before all retries, so blocked ledgers never delay a repairable one by more
//! than one attempt each.

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;

use super::repair::History;
use crate::id::LedgerId;
use crate::time::Time;

/// A ledger that is waiting for an attempt, or is in one.
#[derive(Debug)]
pub(super) struct Ticket {
    pub(super) ledger: LedgerId,
    pub(super) failures: u32,
    pub(super) history: History,
}

pub(super) struct Queue {
    /// By due time and then in a random order, so that workers rarely compete for a lock.
    waiting: BTreeMap<(Time, u64), Ticket>,
    /// The ledgers that are waiting or in an attempt.
    known: BTreeSet<LedgerId>,
    rng: Rng,
}

impl Queue {
    pub(super) const fn new(rng: Rng) -> Self {
        Self { waiting: BTreeMap::new(), known: BTreeSet::new(), rng }
    }

    /// Makes the queue hold `ledgers`. Returns the waiting tickets that this removes.
    pub(super) fn replace(&mut self, ledgers: &BTreeSet<LedgerId>) -> Vec<Ticket> {
        let gone = self.waiting.extract_if(.., |_, ticket| !ledgers.contains(&ticket.ledger));
        let gone: Vec<_> = gone.map(|(_, ticket)| ticket).collect();
        gone.iter().for_each(|ticket| self.finish(ticket));
        for &ledger in ledgers {
            if self.known.insert(ledger) {
                self.retry(Ticket { ledger, failures: 0, history: History::default() }, Time::ZERO);
            }
        }
        gone
    }

    /// Takes a ticket that is due. The caller passes it to `finish` or `retry`.
    pub(super) fn take(&mut self, now: Time) -> Option<Ticket> {
        Some(self.waiting.first_entry().filter(|first| first.key().0 <= now)?.remove())
    }

    pub(super) fn finish(&mut self, ticket: &Ticket) {
        self.known.remove(&ticket.ledger);
    }

    pub(super) fn retry(&mut self, ticket: Ticket, due: Time) {
        self.waiting.insert((due, self.rng.u64(..)), ticket);
    }

    /// Makes every ticket due by `now`, because the cause of its failure may be gone.
    pub(super) fn retry_all(&mut self, now: Time) {
        for ((due, _), mut ticket) in std::mem::take(&mut self.waiting) {
            ticket.history.unreadable = None;
            self.retry(ticket, due.min(now));
        }
    }

    pub(super) fn next_due(&self) -> Option<Time> {
        self.waiting.first_key_value().map(|((due, _), _)| *due)
    }
}
