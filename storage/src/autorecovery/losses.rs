//! Decides when the loss of a bookie leads to an audit, and when it may lead to fencing.
//!
//! One absent bookie gets the lost-bookie delay to come back, which allows rolling restarts. A
//! second absent bookie, a new instance, or an operator's trigger starts the audit at once. A
//! bookie that is known only by its cookie may have left long ago, and one whose cookie was deleted may
//! be decommissioned. Either counts as the second one only if a ledger names it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::id::{BookieId, Instance};
use crate::registry::RegisteredBookie;
use crate::time::Time;

/// How an audit treats particular bookies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Scope {
    /// Whether an absent bookie gets the lost-bookie delay.
    pub(super) delays: bool,
    /// The instances that no complete audit has covered. They may lack other clients' ledgers.
    pub(super) new: BTreeMap<BookieId, Instance>,
    /// Those of them that this daemon has seen with another instance.
    pub(super) wiped: BTreeSet<BookieId>,
    /// Whether another client's close or ensemble change calls for a check. A daemon notices those itself.
    pub(super) foreign_changes: bool,
}

/// Every daemon follows the bookies, whether or not it is the auditor. The default spares none.
#[derive(Debug, Default)]
pub(super) struct Losses {
    /// The daemon has yet to read the bookies and the delay.
    starting: bool,
    /// The last instance of every bookie that was seen registered.
    instances: BTreeMap<BookieId, Instance>,
    /// The absent bookies whose delay has ended.
    lost: BTreeSet<BookieId>,
    /// The absent bookies within their delay, and since when they are absent.
    delayed: BTreeMap<BookieId, Time>,
    cookies: BTreeSet<BookieId>,
    /// The absent bookies whose cookie was deleted.
    retired: BTreeSet<BookieId>,
    /// The bookies that were never seen registered or are retired, and that a ledger names.
    named: BTreeSet<BookieId>,
    new: BTreeMap<BookieId, Instance>,
    wiped: BTreeSet<BookieId>,
    delay: Duration,
    /// When an audit is due regardless of the delay.
    next_audit: Option<Time>,
}

impl Losses {
    pub(super) fn starting() -> Self {
        Self { starting: true, ..Self::default() }
    }

    /// `cookies` reveal bookies that this daemon never saw registered.
    pub(super) fn on_bookies(
        &mut self,
        now: Time,
        registered: &[RegisteredBookie],
        cookies: impl IntoIterator<Item = BookieId>,
    ) {
        self.starting = false;
        let before = std::mem::replace(&mut self.cookies, cookies.into_iter().collect());
        self.retired.extend(&before - &self.cookies);
        self.on_present(registered);
        for RegisteredBookie { id, instance, .. } in registered {
            self.retired.remove(id);
            self.delayed.remove(id);
            let old = self.instances.insert(id.clone(), *instance);
            if old != Some(*instance) {
                self.new.insert(id.clone(), *instance);
                self.wiped.extend(old.map(|_| id.clone()));
                self.request_audit(now);
            }
        }
        self.expire(now);
        for id in self.instances.keys().chain(&self.cookies).cloned() {
            if !self.lost.contains(&id) && registered.iter().all(|bookie| bookie.id != id) {
                self.delayed.entry(id).or_insert(now);
            }
        }
        // Their ledgers may have been repaired since, so the audit has to name them again.
        self.named.clear();
        if self.delayed.len() > 1 {
            self.request_audit(now);
        }
        self.count_absent(now);
    }

    /// These bookies are not lost now, so their next absence leads to an audit. Returns whether any was lost.
    pub(super) fn on_present(&mut self, registered: &[RegisteredBookie]) -> bool {
        registered.iter().filter(|bookie| self.lost.remove(&bookie.id)).count() > 0
    }

    /// A ledger names this unregistered bookie. Returns whether that is news.
    pub(super) fn on_named(&mut self, now: Time, bookie: &BookieId) -> bool {
        let is_news = !self.is_member(bookie) && self.named.insert(bookie.clone());
        if is_news {
            if !self.lost.contains(bookie) {
                self.delayed.entry(bookie.clone()).or_insert(now);
            }
            self.count_absent(now);
        }
        is_news
    }

    fn is_member(&self, bookie: &BookieId) -> bool {
        self.instances.contains_key(bookie) && !self.retired.contains(bookie)
    }

    fn count_absent(&mut self, now: Time) {
        let counts = |id: &&BookieId| self.is_member(id) || self.named.contains(id);
        if self.delayed.keys().filter(counts).count() > 1 {
            self.end_delay(now);
        }
    }

    /// The delay was written. As in BookKeeper, writing the same value is the trigger.
    pub(super) fn on_delay(&mut self, now: Time, delay: Duration) {
        if std::mem::replace(&mut self.delay, delay) == delay {
            self.on_trigger(now);
        }
    }

    /// An operator has requested an audit. It covers every instance again.
    pub(super) fn on_trigger(&mut self, now: Time) {
        self.new = self.instances.clone();
        self.end_delay(now);
    }

    fn end_delay(&mut self, now: Time) {
        self.lost.extend(std::mem::take(&mut self.delayed).into_keys());
        self.request_audit(now);
    }

    fn expire(&mut self, now: Time) {
        let expired = self.delayed.iter().filter(|(_, since)| **since + self.delay <= now);
        let expired: Vec<_> = expired.map(|(bookie, _)| bookie.clone()).collect();
        for bookie in expired {
            self.delayed.remove(&bookie);
            self.lost.insert(bookie);
            self.request_audit(now);
        }
    }

    /// Whether an unregistered bookie may still come back before anything is done about it. That
    /// includes a bookie whose absence `on_bookies` has yet to report.
    pub(super) fn spares(&self, now: Time, bookie: &BookieId) -> bool {
        match self.delayed.get(bookie) {
            Some(since) => now < *since + self.delay,
            None => {
                self.starting
                    || (self.instances.contains_key(bookie) && !self.lost.contains(bookie))
            }
        }
    }

    pub(super) fn request_audit(&mut self, at: Time) {
        self.next_audit = Some(self.next_audit.map_or(at, |known| known.min(at)));
    }

    pub(super) fn audit_at(&self) -> Option<Time> {
        let delays = self.delayed.values().map(|since| *since + self.delay);
        delays.chain(self.next_audit).min().filter(|_| !self.starting)
    }

    pub(super) fn start_audit(&mut self, now: Time) -> Scope {
        self.expire(now);
        self.next_audit = None;
        let (new, wiped) = (self.new.clone(), self.wiped.clone());
        Scope { delays: true, new, wiped, foreign_changes: false }
    }

    /// An audit has covered every ledger. A bookie that was wiped again meanwhile stays new.
    pub(super) fn on_audited(&mut self, scope: &Scope) {
        self.new.retain(|bookie, instance| scope.new.get(bookie) != Some(instance));
        self.wiped.retain(|bookie| self.new.contains_key(bookie));
    }
}
