//! Decides for each entry whether a restore, a failback or forwarding changes how it is sent.

use std::sync::Arc;

use georepl_cursor::{Position, Progress};

use super::history::History;
use super::id::Id;
use super::lost::LostByOrigin;
use super::marks::Marks;
use super::record::Record;
use crate::filter::{Scope, Verdict, decide};
use crate::message::{Facts, OriginTag, Relay, Spliced, Splicer};

/// The entries that one session sends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Selection {
    scope: Scope,
    record: Record,
    /// The source's log ID.
    log: u64,
    /// As of the session's handshake. `None` if the remote keeps no history.
    theirs: Option<Arc<History>>,
    /// What the remote had of the source's lost logs before this cursor sent any of it. Its current
    /// marks would also cover an out-of-order entry that is still to be sent.
    had: Marks,
    /// The copies in the source whose originals their origin has lost.
    lost: LostByOrigin,
    /// Every entry has [`Route::Normal`].
    is_plain: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    /// [`decide`](crate::filter::decide) applies.
    Normal,
    /// The remote has it, or must not get it.
    Skip,
    /// It is sent with its origin kept. `None` is a message of a lost log.
    Relay(Option<Relay>),
}

impl Selection {
    pub(crate) fn new(progress: &Progress, log: u64, theirs: Option<Arc<History>>) -> Self {
        let record = Record::of(progress);
        let scope = Scope::of(progress, record.forwards);
        let is_restored = theirs.as_ref().is_some_and(|theirs| theirs.log != 0 || log != 0);
        let is_plain = scope == Scope::default() && record.passed.is_none() && !is_restored;
        let (had, lost) = (Record::had(progress), LostByOrigin::default());
        Self { scope, record, log, theirs, had, lost, is_plain }
    }

    /// For a region's topic, which may have copies that their origin has lost.
    #[must_use]
    pub(crate) fn with_lost(self, lost: LostByOrigin) -> Self {
        Self { lost, ..self }
    }

    /// For an entry that an operator has released. It arrives out of order, so no mark covers it.
    pub(crate) fn for_release(&self) -> Self {
        let forget = |theirs: &Arc<History>| {
            let mut theirs = History::clone(theirs);
            (theirs.marks, theirs.restored) = (Marks::default(), Marks::default());
            Arc::new(theirs)
        };
        let record = Record { passed: None, ..self.record };
        let theirs = self.theirs.as_ref().map(forget);
        Self { theirs, record, had: Marks::default(), lost: self.lost.clone(), ..*self }
    }

    #[inline(always)]
    pub(crate) fn route(
        &self,
        facts: &Facts<'_>,
        position: Position,
        local: &str,
        remote: &str,
    ) -> Route {
        if self.is_plain { Route::Normal } else { self.examine(facts, position, local, remote) }
    }

    fn examine(&self, facts: &Facts<'_>, position: Position, local: &str, remote: &str) -> Route {
        let relay = self.scope.relay(facts, position, local, remote);
        if relay == Some(Relay::Restore) {
            return Route::Relay(relay);
        }
        let unless = |is_skipped, route| if is_skipped { Route::Skip } else { route };
        let was_passed = Some(position) <= self.record.passed;
        let ordinary = relay.map_or(Route::Normal, |relay| Route::Relay(Some(relay)));
        let Some(theirs) = self.theirs.as_deref() else { return unless(was_passed, ordinary) };
        let restored = self.record.skips.then_some(&theirs.restored);
        let Some(origin) = facts.replicated_from() else {
            let covers = |marks: &Marks| marks.covers(local, facts.audience(), self.log, position);
            return unless(was_passed || restored.is_some_and(covers), Route::Normal);
        };
        let (is_own, is_theirs) = (origin == local && self.log != 0, origin == remote);
        if facts.marker().is_some() || !(is_own || is_theirs || relay.is_some()) {
            return Route::Normal;
        }
        // No origin watermark shows whether the remote has a message that its origin has lost.
        if facts.origin_tag().is_lost || (is_theirs && self.lost.include(facts)) {
            return Route::Skip;
        }
        let Some(id) = self.id_of(facts, local) else { return unless(was_passed, ordinary) };
        let covers = |marks: &Marks| marks.covers(origin, facts.audience(), id.log, id.position);
        if is_own {
            // The remote may have been restored since it sent this copy.
            let is_from_remote = facts.sender() == Some(remote)
                && facts.origin_tag().sender_log == theirs.log
                && !self.record.had_only;
            let has_copy = is_from_remote || covers(&self.had) || covers(&theirs.restored);
            unless(has_copy || !facts.is_meant_for(remote), Route::Relay(None))
        } else if is_theirs {
            let is_lost = id.log < theirs.log && !theirs.unidentified.contains(origin);
            unless(!is_lost || covers(&theirs.marks), Route::Relay(None))
        } else {
            // The origin may reuse its positions later, and this cluster cannot verify them.
            let is_older = facts.publish_time() <= theirs.log / 1_000;
            let has_copy = (self.log != 0 && facts.is_restored() && covers(&theirs.marks))
                || (is_older && restored.is_some_and(covers));
            unless(was_passed || has_copy, ordinary)
        }
    }

    /// The message for an entry with [`Route::Relay`].
    pub(crate) fn relay(
        &self,
        splicer: &Splicer,
        facts: &Facts<'_>,
        (position, relay): (Position, Option<Relay>),
        (local, remote): (&str, &str),
    ) -> Spliced {
        let is_lost = relay == Some(Relay::Restore) && self.lost.include(facts);
        let id = match facts.replicated_from() {
            None => OriginTag { log: self.log, ..OriginTag::default() },
            Some(_) if is_lost || facts.origin_tag().is_lost => {
                OriginTag { is_lost: true, ..OriginTag::UNKNOWN }
            }
            Some(_) => self.id_of(facts, local).map_or(OriginTag::UNKNOWN, Id::to_tag),
        };
        let tag = OriginTag {
            is_returned: relay.is_none() && facts.replicated_from() == Some(remote),
            follows_trimmed: relay == Some(Relay::Restore) && self.record.restore.follows_trimmed,
            sender_log: self.log,
            ..id
        };
        splicer.relay_tagged(facts, position, relay, &tag)
    }

    /// The ID by which a copy is relayed. A source that was restored without getting a new log ID
    /// cannot tell its lost messages from its new ones.
    pub(crate) fn id_of(&self, facts: &Facts<'_>, local: &str) -> Option<Id> {
        Id::of(facts).filter(|id| id.log != self.log || facts.replicated_from() != Some(local))
    }

    /// Whether this cursor may send an entry, as far as its properties show.
    pub(crate) fn may_send(
        &self,
        facts: &Facts<'_>,
        position: Position,
        local: &str,
        remote: &str,
    ) -> bool {
        let is_of_lost_log = match facts.replicated_from() {
            Some(origin) if origin == local => self.log != 0,
            Some(origin) if origin == remote => {
                Id::of(facts).is_some_and(|id| Some(id.log) < self.record.remote_log)
            }
            _ => false,
        };
        is_of_lost_log
            || decide(facts, remote) == Verdict::Send
            || self.scope.relay(facts, position, local, remote).is_some()
    }

    /// Whether this cursor has to send an entry. A message of a transaction may have been aborted.
    pub(crate) fn must_send(
        &self,
        facts: &Facts<'_>,
        position: Position,
        local: &str,
        remote: &str,
    ) -> bool {
        !facts.is_in_transaction()
            && (decide(facts, remote) == Verdict::Send
                || self.requires(facts, position, local, remote))
    }

    /// Whether this cursor must have sent another cluster's entry, as far as its properties show.
    pub(crate) fn requires(
        &self,
        facts: &Facts<'_>,
        position: Position,
        local: &str,
        remote: &str,
    ) -> bool {
        let restored_ms = self.record.remote_log.filter(|_| self.record.skips).map(|it| it / 1_000);
        let may_be_skipped = (self.log != 0 && facts.is_restored())
            || Some(facts.publish_time()) <= restored_ms
            || Some(position) <= self.record.passed;
        match self.scope.relay(facts, position, local, remote) {
            Some(Relay::Restore) => true,
            relay => relay.is_some() && !may_be_skipped,
        }
    }
}
