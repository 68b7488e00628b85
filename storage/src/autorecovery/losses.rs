//! Decides when the loss of a bookie leads to an audit.
//!
//! One absent bookie gets the lost-bookie delay to come back, which allows rolling restarts. A
//! second absent bookie, a wiped one, or an operator's trigger starts the audit at once.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::id::{BookieId, Instance};
use crate::registry::RegisteredBookie;
use crate::time::Time;

/// How an audit treats particular bookies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Scope {
    /// Absent, but still within the delay.
    pub(super) spared: BTreeSet<BookieId>,
    /// Registered with a new instance. Ledgers of other clients do not record instances.
    pub(super) wiped: BTreeSet<BookieId>,
}

#[derive(Debug)]
pub(super) struct Losses {
    /// The last instance of every bookie that was seen registered.
    instances: BTreeMap<BookieId, Instance>,
    /// The absent bookies that an audit has covered.
    lost: BTreeSet<BookieId>,
    /// The absent bookies within their delay, and since when they are absent.
    delayed: BTreeMap<BookieId, Time>,
    wiped: BTreeSet<BookieId>,
    delay: Duration,
    /// When an audit is due regardless of the delay.
    next_audit: Time,
}

impl Losses {
    /// The first audit is due at once, because bookies may have been lost earlier.
    pub(super) const fn new(delay: Duration) -> Self {
        Self {
            instances: BTreeMap::new(),
            lost: BTreeSet::new(),
            delayed: BTreeMap::new(),
            wiped: BTreeSet::new(),
            delay,
            next_audit: Time::ZERO,
        }
    }

    /// Starts over after a pause in auditing, but still notices a bookie that was wiped meanwhile.
    pub(super) fn resume(&mut self, delay: Duration) {
        let (instances, wiped) =
            (std::mem::take(&mut self.instances), std::mem::take(&mut self.wiped));
        *self = Self { instances, wiped, ..Self::new(delay) };
    }

    /// `cookies` reveal bookies that this auditor never saw registered.
    pub(super) fn on_bookies(
        &mut self,
        now: Time,
        registered: &[RegisteredBookie],
        cookies: impl IntoIterator<Item = BookieId>,
    ) {
        for RegisteredBookie { id, instance, .. } in registered {
            self.lost.remove(id);
            self.delayed.remove(id);
            if self.instances.insert(id.clone(), *instance).is_some_and(|old| old != *instance) {
                self.wiped.insert(id.clone());
                self.next_audit = now;
            }
        }
        for id in self.instances.keys().cloned().chain(cookies) {
            if !self.lost.contains(&id) && registered.iter().all(|bookie| bookie.id != id) {
                self.delayed.entry(id).or_insert(now);
            }
        }
        if self.delayed.len() > 1 {
            self.end_delay(now);
        }
    }

    /// The delay was written. As in BookKeeper, writing the same value is the trigger.
    pub(super) fn on_delay(&mut self, now: Time, delay: Duration) {
        if std::mem::replace(&mut self.delay, delay) == delay {
            self.end_delay(now);
        }
    }

    fn end_delay(&mut self, now: Time) {
        self.lost.extend(std::mem::take(&mut self.delayed).into_keys());
        self.next_audit = self.next_audit.min(now);
    }

    pub(super) fn audit_at(&self) -> Time {
        self.delayed.values().map(|since| *since + self.delay).fold(self.next_audit, Time::min)
    }

    pub(super) fn start_audit(&mut self, now: Time) -> Scope {
        if self.delayed.values().any(|since| *since + self.delay <= now) {
            self.end_delay(now);
        }
        Scope { spared: self.delayed.keys().cloned().collect(), wiped: self.wiped.clone() }
    }

    pub(super) fn finish_audit(&mut self, complete: bool, next: Time) {
        if complete {
            self.wiped.clear();
        }
        self.next_audit = next;
    }
}
