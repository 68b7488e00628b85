//! The sender's decision after a handshake: continue, adapt the cursor to a new log, or block.

use georepl_cursor::{Kept, Loss, Position, Progress, Published};

use super::history::{History, Request};
use super::id::{Id, follows_trimmed};
use super::record::{Cause, Record};
use crate::filter::Scope;
use crate::message::{Facts, Frame};
use crate::session::Watermark;

/// What both sides know in one handshake.
pub(crate) struct Handshake<'a> {
    pub(crate) local: &'a str,
    pub(crate) remote: &'a str,
    /// `None` unless the source is a region's topic.
    pub(crate) own: Option<&'a History>,
    /// `None` if the remote keeps no history.
    pub(crate) theirs: Option<&'a History>,
    pub(crate) request: &'a Request,
    /// The last acknowledged entry, if the source is a region's topic.
    pub(crate) acknowledged: Option<Position>,
    pub(crate) watermark: Option<Watermark>,
    pub(crate) progress: &'a Progress,
}

/// What the source's log shows. It is needed only if the handshake [is due](Handshake::is_due).
#[derive(Clone, Copy, Debug)]
pub(crate) struct Evidence {
    pub(crate) at_mark: AtMark,
    /// A [required](Handshake::required) message that the topic does not reach back to.
    pub(crate) unreached: Option<Option<Position>>,
    /// Whether it does not reach back to a message that is [required](Handshake::required_to_return) to return others.
    pub(crate) cannot_return: bool,
    /// The entry at which a [recount](Handshake::recount) has failed.
    pub(crate) uncounted: Option<Position>,
}

/// What the source has at the [restored mark](Handshake::restored_mark), or without one at its start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AtMark {
    Same,
    Trimmed,
    Different,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    Resync(Resync),
    /// With the remote's last position that matters, if there is one.
    Block(Cause, Option<Position>),
}

/// A change of the cursor that adapts it to new logs. The incarnation stays, because the remote
/// holds nothing of it if the cursor is rewound.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Resync {
    /// Whether the cursor returns to the first entry.
    pub(crate) rewinds: bool,
    own_log: u64,
    remote_log: Option<u64>,
    skips: bool,
    passed: Option<Position>,
    /// Whether the remote has lost what it had confirmed, and has `mark` instead.
    is_refilled: bool,
    mark: Option<Position>,
    /// The cursor moves past this watermark instead, and nothing else changes.
    pub(crate) continues_after: Option<Published>,
}

/// A change of the cursor, because the remote has less of this cluster's lost logs than it had.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Recheck {
    /// The replicator blocks until a seek. `skipped` becomes the last published entry if the
    /// watermark `left` would otherwise agree with the cursor.
    Lost { skipped: Option<Published>, left: Option<Published> },
    /// From now on the cursor skips only what the remote has left.
    Accepted,
    /// The remote has the messages again, and perhaps more that this cursor has not sent.
    Returned { has_more: bool },
}

impl Recheck {
    pub(crate) fn apply(self, progress: &mut Progress, theirs: &History, local: &str) {
        Record::note_lost(progress, matches!(self, Self::Lost { .. }));
        match self {
            Self::Lost { skipped: Some(last), left } => {
                (progress.last_published, progress.loss) = (Some(last), Some(Loss { left }));
            }
            Self::Accepted => Record::note_left(progress, theirs, local),
            Self::Returned { has_more: true } => Record::note_had(progress, theirs, local),
            Self::Lost { .. } | Self::Returned { .. } => {}
        }
    }
}

impl Handshake<'_> {
    fn own_log(&self) -> u64 {
        self.own.map_or(0, |own| own.log)
    }

    fn is_own_log_new(&self, record: &Record) -> bool {
        self.own_log() != 0 && self.own_log() != record.own_log
    }

    fn is_remote_log_new(&self, record: &Record) -> bool {
        self.theirs.is_some_and(|theirs| {
            (theirs.log != 0 || theirs.unidentified.contains(self.local))
                && record.remote_log != Some(theirs.log)
        })
    }

    /// Whether the cursor has to be [adapted](Self::decide) before anything is sent.
    pub(crate) fn is_due(&self) -> bool {
        let record = Record::of(self.progress);
        let has_new_log = self.is_own_log_new(&record) || self.is_remote_log_new(&record);
        record.restore.begins || (self.request.restoring.is_none() && has_new_log)
    }

    /// The last entry of this log that the remote has from its restore.
    pub(crate) fn restored_mark(&self) -> Option<Id> {
        self.theirs?.restored.last(self.local, self.own_log())
    }

    /// Compares the remote with what it had of this cluster's lost logs. The cursor skips those
    /// messages, so the watermark does not reveal their loss. Call it unless the handshake is due.
    pub(crate) fn recheck(&self) -> Option<Recheck> {
        let (noticed, incarnation) = (Record::of(self.progress).lost, self.progress.incarnation);
        let (has, mut had) = (&self.theirs?.marks, Record::had(self.progress));
        // The remote has lowered these marks for a rejoin, and still has the copies.
        for (origin, lost) in self.theirs?.lost.iter() {
            had.lower(origin, lost.log, lost.last_kept);
        }
        if has.includes(&had) {
            // An older backup of the remote can have more than the remote that it replaces.
            let is_untouched = self.watermark.is_none_or(|it| it.incarnation.0 < self.own_log());
            let has_more =
                self.own_log() != 0 && is_untouched && has.only(self.local) != had.only(self.local);
            return (has_more || noticed.is_some()).then_some(Recheck::Returned { has_more });
        }
        let is_accepted = noticed.is_some_and(|at| at < incarnation);
        let Some(position) = self.acknowledged.filter(|_| !is_accepted) else {
            return Some(Recheck::Accepted);
        };
        let left = self.watermark.map(Published::from);
        // An empty remote may only lack its disk, and is not behind once that is back.
        let skipped = Published { incarnation: left.map_or(0, |_| incarnation), position };
        let skipped = (self.progress.last_published <= left).then_some(skipped);
        noticed.is_none().then_some(Recheck::Lost { skipped, left })
    }

    /// The watermark of a remote that has got a backup since a resend has chosen its position.
    pub(crate) fn overtakes_resend(&self) -> Option<Watermark> {
        let earlier = self.own_log().max(1)..self.progress.incarnation;
        self.watermark.filter(|it| {
            Record::resends(self.progress)
                && earlier.contains(&it.incarnation.0)
                && Some(Published::from(*it)) > self.progress.last_published
                && Some(it.position) > self.acknowledged
        })
    }

    /// The watermark that the remote's restore has rebuilt, until this source has sent it an entry.
    pub(crate) fn rebuilt_watermark(&self) -> Option<Published> {
        let mark = self.restored_mark().filter(|_| self.watermark.is_none())?;
        Some(rebuilt(mark.position))
    }

    /// Each lost log of which the remote may lack trimmed messages, with the remote's last message of
    /// it. This topic must have a copy of that message or of an earlier one. `first` is its first entry.
    pub(crate) fn required(
        &self,
        first: Option<&Frame>,
        is_trimmed: impl Fn(Position) -> bool,
    ) -> Vec<(u64, Option<Position>)> {
        let is_whole = |first: &Frame| {
            first.facts().is_ok_and(|facts| facts.is_restored()) && !follows_trimmed(first)
        };
        let sides = self.own.zip(self.theirs).filter(|_| !first.is_some_and(is_whole));
        let Some((own, theirs)) = sides else { return Vec::new() };
        // Returned messages follow the restored ones without a hole, until one is trimmed.
        let ends =
            if own.first_returned.is_some_and(is_trimmed) { &own.marks } else { &own.restored };
        let lacking = ends.of(self.local).filter(|end| end.log != own.log).filter_map(|end| {
            let last = theirs.marks.last(self.local, end.log).map(|last| last.position);
            let joined_later =
                last.is_none() && theirs.marks.of(self.local).any(|it| it.log > end.log);
            (last < Some(end.position) && !joined_later).then_some((end.log, last))
        });
        lacking.collect()
    }

    /// As [`required`](Self::required), for the remote's lost logs of which this topic has more. It must
    /// reach back to the remote's last message, or it would return later ones over a hole.
    pub(crate) fn required_to_return(&self, first: Option<&Frame>) -> Vec<(u64, Option<Position>)> {
        let sides = self.own.zip(self.theirs).filter(|_| first.is_none_or(follows_trimmed));
        let Some((own, theirs)) = sides else { return Vec::new() };
        let lacking =
            own.marks.of(self.remote).filter(|end| end.log < theirs.log).filter_map(|end| {
                let last = theirs.marks.last(self.remote, end.log).map(|last| last.position);
                (last < Some(end.position)).then_some((end.log, last))
            });
        lacking.collect()
    }

    /// The entries up to here were never meant to be sent: the cursor started after them, or has
    /// passed them without sending any.
    fn passed(&self, record: &Record) -> Option<Position> {
        let unsent = self.acknowledged.filter(|_| self.progress.last_published.is_none());
        unsent.max(record.passed).max(record.start)
    }

    /// Whether an entry of this topic is a copy of a message that its origin has lost.
    pub(crate) fn is_lost_at_origin(&self, facts: &Facts<'_>) -> bool {
        self.own.is_some_and(|own| own.lost.include(facts))
    }

    /// If this source would skip entries because of the remote's restore: a function to call with
    /// each entry of the log, in order. It returns false when it finds a hole in the restore.
    pub(crate) fn recount(&self) -> Option<impl FnMut(&Facts<'_>, Position) -> bool + Send> {
        let record = Record::of(self.progress);
        let is_refilled = self.is_remote_log_new(&record) && self.watermark.is_none();
        let theirs = self.theirs.filter(|_| {
            is_refilled
                && !record.restore.begins
                && record.blocked.is_none_or(|it| it.1 == self.progress.incarnation)
        })?;
        let (mut recount, passed) = (theirs.tallies.recount(), self.passed(&record));
        Some(move |facts: &Facts<'_>, at: Position| {
            let is_sent = facts.is_meant_for(self.remote) && facts.marker().is_none();
            let (origin, id) = match facts.replicated_from() {
                Some(_) if self.is_lost_at_origin(facts) => return true,
                // An aborted message was never sent.
                None if is_sent && !facts.is_in_transaction() && Some(at) > passed => {
                    (self.local, Some((self.own_log(), at)))
                }
                Some(origin)
                    if (origin == self.remote && facts.marker().is_none())
                        || (is_sent && (origin == self.local || record.forwards)) =>
                {
                    (origin, Id::of(facts).map(|id| (id.log, id.position)))
                }
                _ => return true,
            };
            // Trimming at the restorer does not excuse an entry that the lost remote never had.
            let is_owed = facts.replicated_from().is_none() && Some(at) > self.acknowledged;
            id.is_none_or(|(log, position)| {
                theirs.restorer.as_deref() == Some(origin)
                    || !theirs.restored.covers(origin, facts.audience(), log, position)
                    || recount
                        .matches(origin, log, position)
                        .unwrap_or(theirs.follows_trimmed && !is_owed)
            })
        })
    }

    pub(crate) fn decide(&self, evidence: Evidence) -> Decision {
        let record = Record::of(self.progress);
        let unchanged = Resync {
            rewinds: false,
            own_log: record.own_log,
            remote_log: record.remote_log,
            skips: record.skips,
            passed: record.passed,
            is_refilled: false,
            mark: None,
            continues_after: None,
        };
        let (own_log, remote_log) = (self.own_log(), self.theirs.map(|theirs| theirs.log));
        let adapted = Resync { own_log, remote_log: remote_log.or(record.remote_log), ..unchanged };
        if record.restore.begins {
            let has_begun =
                self.theirs.is_some_and(|it| it.restorer.as_deref() == Some(self.local));
            return Decision::Resync(if has_begun { adapted } else { unchanged });
        }
        let is_remote_new = self.is_remote_log_new(&record);
        let is_refilled = is_remote_new && self.watermark.is_none();
        let knew_lost_log = self.watermark.is_some()
            || self.theirs.is_some_and(|it| it.knew_before(self.local, own_log))
            || self.theirs.is_some_and(|it| it.marks.of(self.local).any(|id| id.log != own_log));
        let replaces_log = self.is_own_log_new(&record)
            && knew_lost_log
            && self.watermark.is_none_or(|it| it.incarnation.0 < own_log);
        let is_accepted = record.blocked.is_some_and(|(_, at)| at < self.progress.incarnation);
        let obstacle = (is_refilled.then(|| self.obstacle_to_refill(&record, evidence)).flatten())
            .or_else(|| {
                replaces_log.then(|| self.obstacle_to_replace(&record, evidence)).flatten()
            });
        if let Some((cause, position)) = obstacle.filter(|_| !is_accepted) {
            return Decision::Block(cause, position);
        }
        let matches = evidence.at_mark != AtMark::Different;
        let rewinds = (is_refilled || replaces_log) && self.own.is_some() && !is_accepted;
        Decision::Resync(Resync {
            rewinds,
            skips: if is_remote_new { matches } else { record.skips },
            passed: match rewinds {
                true => self.passed(&record).filter(|_| !replaces_log),
                false => record.passed,
            },
            is_refilled,
            mark: self.restored_mark().filter(|_| matches).map(|id| id.position),
            ..adapted
        })
    }

    /// Why this source cannot complete a remote that was restored.
    fn obstacle_to_refill(
        &self,
        record: &Record,
        evidence: Evidence,
    ) -> Option<(Cause, Option<Position>)> {
        let (theirs, mark) = (self.theirs?, self.restored_mark().map(|id| id.position));
        let confirmed = self.progress.last_published.map(|last| last.position);
        let would_repeat = |origin: &str| {
            origin == self.local || (theirs.log != 0 && (origin == self.remote || record.forwards))
        };
        let cause = match evidence.at_mark {
            _ if theirs.unidentified.iter().any(|origin| would_repeat(origin)) => {
                Cause::Unidentified
            }
            _ if self.own.is_some_and(|own| theirs.conflicts_with(own, self.remote)) => {
                Cause::TwoLogs
            }
            AtMark::Different => Cause::OtherLog,
            _ if self.own.is_none() && confirmed.is_some() => Cause::CannotRewind,
            AtMark::Trimmed if confirmed > mark => Cause::TrimmedHere,
            // The cursor is younger than the mark, so it has not kept the entries after it.
            AtMark::Trimmed
                if confirmed.is_none()
                    && (self.passed(record) < mark || (mark.is_none() && record.is_late)) =>
            {
                Cause::TrimmedHere
            }
            _ if evidence.cannot_return || evidence.unreached.is_some() => Cause::TrimmedHere,
            _ if evidence.uncounted.is_some() => Cause::HoleInRestore,
            AtMark::Trimmed | AtMark::Same => return None,
        };
        Some((cause, mark))
    }

    /// Why this restored topic cannot continue the remote's copy of the lost log.
    fn obstacle_to_replace(
        &self,
        record: &Record,
        evidence: Evidence,
    ) -> Option<(Cause, Option<Position>)> {
        let own = self.own?;
        let is_relevant = |origin: &str| origin == self.local || record.forwards;
        let is_identified = |side: &History| !side.unidentified.iter().any(|it| is_relevant(it));
        // Nothing that the restorer has sent goes back to it.
        if own.restorer.as_deref() != Some(self.remote)
            && !(is_identified(own) && self.theirs.is_some_and(is_identified))
        {
            return Some((Cause::Unidentified, self.watermark.map(|it| it.position)));
        }
        if self.theirs.is_some_and(|theirs| own.conflicts_with(theirs, self.local)) {
            return Some((Cause::TwoLogs, None));
        }
        evidence.unreached.map(|position| (Cause::HoleInLostLog, position))
    }
}

/// No replicator has incarnation 0, so every entry that is sent later ranks above this.
const fn rebuilt(position: Position) -> Published {
    Published { incarnation: 0, position }
}

impl Resync {
    pub(crate) fn after(watermark: Watermark) -> Self {
        Self { rewinds: true, continues_after: Some(watermark.into()), ..Self::default() }
    }

    /// Turns the log into a backlog again, if a remote was restored and then terminated before this
    /// cursor learnt what it has.
    pub(crate) fn for_terminated(progress: &Progress, refusal: &str) -> Option<Self> {
        let (record, remote_log) = (Record::of(progress), Some(History::log_in_refusal(refusal)?));
        (!record.restore.begins && record.remote_log != remote_log).then_some(Self {
            rewinds: true,
            own_log: record.own_log,
            remote_log,
            skips: false,
            passed: None,
            is_refilled: false,
            mark: None,
            continues_after: None,
        })
    }

    pub(crate) fn apply(&self, progress: &mut Progress) {
        let Self {
            rewinds,
            own_log,
            remote_log,
            skips,
            passed,
            is_refilled,
            mark,
            continues_after,
        } = *self;
        if continues_after.is_some() {
            progress.last_published = continues_after;
            return;
        }
        if rewinds {
            Scope::end_restore(progress);
        }
        Record { own_log, remote_log, skips, passed, ..Record::default() }.store_in(progress);
        if is_refilled {
            (progress.last_published, progress.loss) = (mark.map(rebuilt), None);
            for (position, kept) in &mut progress.kept {
                match kept {
                    // The restorer may have had the entry. An operator decides.
                    _ if Some(*position) <= mark => *kept = Kept::InDoubt,
                    Kept::Sending => *kept = Kept::Released,
                    Kept::Quarantined | Kept::Released | Kept::InDoubt => {}
                }
            }
        }
    }
}
