//! The state machine for one topic at a Pulsar remote. It tracks what the topic has, and decides
//! what may be sent next.
//!
//! A broker does not check that an entry follows its predecessor. It can refuse one entry and store
//! the next. Its deduplication keeps only the highest sequence ID per producer name:
//!
//! ```text
//!   sent      3          4         the link or the process ends     3
//!   broker    refused    stored                                     "duplicate"    3 is not stored
//!   receipt   ─          ─
//! ```
//!
//! That response looks the same as the one for a stored entry, so the machine never trusts it. The
//! rules are:
//!
//! 1. Only two things confirm an entry: a receipt with its source position and its stored position,
//!    or reading it back from the topic with its position and checksum.
//! 2. An entry that this machine or an earlier one has sent without a receipt has an unknown
//!    outcome. The topic is read back before more is sent. An incomplete read-back can cause only
//!    repeats. If the first resent entry is not stored right after the end that was read, the
//!    broker may still have been writing old sends, so the topic is read back once more.
//! 3. An entry that the remote is known to have is not sent again.
//! 4. An entry is sent under a repair producer name, which has its own highest sequence ID, if the
//!    remote has a later entry or another one at its position, or if the broker called it a
//!    duplicate and it was not found.
//! 5. If an entry is likely to be refused, or must not be overtaken, nothing is sent after it until
//!    it has a response.
//! 6. A session sends nothing after its first failure. Its receipts count until the next session
//!    starts.
//!
//! The driver calls [`Machine::begin`] for each session, passes the entries in order to
//! [`Machine::offer`], and follows each [`Verdict`].

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;
use std::sync::Arc;

use georepl_cursor::Position;

use crate::pulsar::client::config::Order;
use crate::pulsar::wire::MessageId;
use crate::session::{Incarnation, Irregularities, Receipt, Refusal, Watermark};

/// Under which name entries are sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Identity {
    #[default]
    Regular,
    Repair(u32),
}

/// An entry that is to be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Entry {
    pub(super) position: Position,
    /// Of the frame as it is sent and stored.
    pub(super) checksum: u32,
    /// Of the entry at the source.
    pub(super) source_checksum: u32,
    pub(super) bytes: usize,
    pub(super) kind: Kind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Kind {
    Message,
    Batch,
    /// Consumers drop a message whose parts come out of order.
    Chunk,
    /// Its receipt names no position.
    Marker,
}

/// What to do with an entry. After all but the first two it is offered again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// Send it with this sequence id.
    Send(u64),
    /// Nothing: it has its answer.
    Answered,
    /// Wait for answers.
    Wait,
    /// Read the topic back, and tell [`Machine::read_back`].
    ReadBack(Search),
    /// Send under this name from now on.
    Become(Identity),
}

/// Where entries in doubt may be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Search {
    /// Nowhere; only the topic's end is asked for.
    Nowhere,
    /// Behind `anchor`, if that is known, and behind the copy of the entry `confirmed`.
    Behind { anchor: Option<MessageId>, confirmed: Option<Position> },
}

/// What reading back has found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Found {
    /// The position and the checksum of each copy from this source, by where it is stored.
    pub(super) copies: BTreeMap<MessageId, (Position, u32)>,
    /// Where the topic ended.
    pub(super) end: Option<MessageId>,
    /// Whether all was read that was asked for.
    pub(super) is_whole: bool,
}

/// Which send a receipt is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Subject {
    Entry(Position),
    Marker { sequence: u64 },
}

/// What the replicator is to be told.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Report {
    pub(super) irregular: Irregularities,
    pub(super) receipts: Vec<Receipt>,
    pub(super) lost: Option<Arc<str>>,
}

/// The delivery of one incarnation of a source, over all its sessions.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Machine {
    order: Order,
    incarnation: Incarnation,
    /// Everything that was offered up to here is held.
    watermark: Option<Watermark>,
    /// Checksums of what is held beyond it. Those that were read back may be of another history of the source.
    held: BTreeMap<Position, u32>,
    /// They are from a search that was cut short, so that an entry missing among them need not have been refused.
    has_false_holes: bool,
    /// What is in doubt is stored behind this, if at all.
    anchor: Option<MessageId>,
    in_doubt: bool,
    late_writes: LateWrites,
    /// Attempts in a row to read back that have failed.
    searches_failed: u32,
    /// The lowest entry that was called a duplicate, and under which name.
    denied: Option<(Position, Identity)>,
    /// The first repair identity that is not known to be past an entry that is missing.
    repair: u32,
    /// Entries that were sent although a successor seemed to be held.
    late: BTreeSet<Position>,
    /// Those of them that are stored. They are counted when a successor turns out to be one.
    overtaken: u64,
    highest_sent: Option<Position>,
    /// The smallest entry that was refused, until one as large is stored.
    refused_bytes: Option<usize>,
    session: Session,
    report: Report,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Session {
    /// From the first entry that is not held on, by sequence id.
    sends: VecDeque<(Entry, Fate)>,
    first_sequence: u64,
    identity: Identity,
    /// The name for entries that are in their turn.
    usual: Identity,
    /// The largest entry that was stored.
    stored_bytes: usize,
    gate: Gate,
}

/// Whether the broker may store unanswered sends after a read-back, also those of a killed process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum LateWrites {
    None,
    Possible,
    /// The read-back has ended here. The next receipt shows whether anything has followed.
    After(MessageId),
    /// Something has followed.
    Suspected,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Fate {
    Unknown,
    Stored(MessageId),
    HeldBefore,
    Refused,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Gate {
    #[default]
    Open,
    UntilAnswered,
    Shut,
}

impl Machine {
    pub(super) fn new(order: Order, incarnation: Incarnation) -> Self {
        Self {
            order,
            incarnation,
            watermark: None,
            held: BTreeMap::new(),
            has_false_holes: false,
            anchor: None,
            in_doubt: true,
            late_writes: LateWrites::Possible,
            searches_failed: 0,
            denied: None,
            repair: 1,
            late: BTreeSet::new(),
            overtaken: 0,
            highest_sent: None,
            refused_bytes: None,
            session: Session::default(),
            report: Report::default(),
        }
    }

    /// A session begins, and no answer to an earlier one will be told any more. Returns what is held for certain.
    pub(super) fn begin(&mut self) -> Option<Watermark> {
        if self.session.sends.iter().any(|(_, fate)| *fate == Fate::Unknown) {
            self.late_writes = LateWrites::Possible;
        }
        for (entry, fate) in mem::take(&mut self.session).sends {
            match fate {
                Fate::Stored(_) | Fate::HeldBefore => {
                    self.held.insert(entry.position, entry.checksum);
                }
                Fate::Unknown => self.in_doubt = true,
                Fate::Refused => {}
            }
        }
        self.report = Report { irregular: self.report.irregular, ..Report::default() };
        self.watermark
    }

    /// The next entry, which follows the one at `previous`.
    pub(super) fn offer(&mut self, previous: Option<Position>, entry: Entry) -> Verdict {
        if self.session.gate != Gate::Open {
            return Verdict::Wait;
        }
        let last = self.session.sends.back().map(|(last, _)| last.position);
        let accepted = last.or_else(|| self.watermark.map(|held| held.position)).or(previous);
        if previous > accepted || Some(entry.position) <= accepted {
            self.fail_with(Receipt::Gap(entry.position));
            return Verdict::Answered;
        }
        if self.in_doubt {
            return Verdict::ReadBack(self.search(previous));
        }
        if self.take_held(&entry) {
            let is_own = Some(entry.position) <= self.highest_sent;
            let receipt = if is_own { Receipt::Published } else { Receipt::Duplicate };
            self.report.receipts.push(receipt(entry.position));
            self.session.sends.push_back((entry, Fate::HeldBefore));
            self.advance();
            return Verdict::Answered;
        }
        let identity = self.identity_for(entry.position);
        if identity == self.session.identity {
            return Verdict::Send(self.send(entry));
        }
        // Two producers keep no order between them.
        if !self.is_quiet() {
            return Verdict::Wait;
        }
        self.session.identity = identity;
        Verdict::Become(identity)
    }

    pub(super) fn read_back(&mut self, found: Found) {
        let (mut copies, mut has_repeat) = (BTreeMap::new(), false);
        for (id, (position, checksum)) in found.copies {
            // An earlier incarnation's copies are what this one sends again on purpose. Where its beginning is not known, it
            // is where positions last went back other than into a hole.
            let begins_anew =
                copies.contains_key(&position) || copies.keys().next() > Some(&position);
            if begins_anew && self.anchor.is_none() && self.incarnation > FIRST {
                copies.clear();
            }
            if Some(id) > self.anchor {
                has_repeat |= copies.insert(position, checksum).is_some() && self.anchor.is_some();
            }
        }
        self.has_false_holes = !found.is_whole && !copies.is_empty();
        // At a start too: a process that was killed leaves no record of what it had in flight.
        self.report.irregular.unresolved_doubts += u64::from(!found.is_whole || has_repeat);
        self.held.extend(copies);
        self.anchor = found.end.or(self.anchor);
        let end = found.end.filter(|_| found.is_whole && self.late_writes == LateWrites::Possible);
        self.late_writes = end.map_or(LateWrites::None, LateWrites::After);
        (self.in_doubt, self.searches_failed) = (false, 0);
    }

    /// It is tried again in the next session, but not for ever: a topic that cannot be read may still be written.
    /// Returns whether the search is abandoned.
    pub(super) fn read_back_failed(&mut self, why: &str) -> bool {
        self.searches_failed += 1;
        if self.searches_failed >= SEARCHES_MAX {
            self.read_back(Found::default());
        }
        self.lose(format!("read-back of the topic failed: {why}").into());
        !self.in_doubt
    }

    /// A receipt: where the entry is stored, or none if it is called a duplicate. One for nothing that waits is passed over.
    pub(super) fn receipt(&mut self, subject: Subject, stored: Option<MessageId>) {
        let Some(index) = self.session.find(subject) else { return };
        let (entry, fate @ Fate::Unknown) = &mut self.session.sends[index] else { return };
        let Entry { position, bytes, .. } = *entry;
        let Some(id) = stored else {
            if self.denied.is_none_or(|(first, _)| position <= first) {
                self.denied = Some((position, self.session.identity));
            }
            if self.session.gate != Gate::Shut {
                self.lose(format!("the broker reports {position} as a duplicate, which does not prove that it was stored").into());
            }
            return;
        };
        *fate = Fate::Stored(id);
        self.session.stored_bytes = self.session.stored_bytes.max(bytes);
        self.refused_bytes.take_if(|refused| *refused <= bytes);
        self.report.receipts.push(Receipt::Published(position));
        self.advance();
        if let LateWrites::After(end) = mem::replace(&mut self.late_writes, LateWrites::None)
            && id.entry_id != 0
            && id != (MessageId { entry_id: end.entry_id.saturating_add(1), ..end })
        {
            (self.anchor, self.in_doubt, self.late_writes) =
                (Some(end), true, LateWrites::Suspected);
        }
    }

    /// The entry that waits for this receipt.
    pub(super) fn unanswered(&self, subject: Subject) -> Option<Entry> {
        let (entry, fate) = self.session.sends[self.session.find(subject)?];
        (fate == Fate::Unknown).then_some(entry)
    }

    /// The read-back that a receipt calls for. The driver reports that receipt afterwards, because no further entry need follow.
    pub(super) fn follow_up(&self) -> Option<Search> {
        let confirmed = self.watermark.map(|it| it.position);
        (self.late_writes == LateWrites::Suspected && self.is_quiet())
            .then_some(Search::Behind { anchor: self.anchor, confirmed })
    }

    /// The broker has not stored the entry of this sequence id, and says why.
    pub(super) fn refused(&mut self, sequence: u64, message: Arc<str>) {
        let send = self.session.index(sequence).map(|index| &mut self.session.sends[index]);
        let Some((entry, fate @ Fate::Unknown)) = send else { return self.lose(message) };
        *fate = Fate::Refused;
        let Entry { position, bytes, .. } = *entry;
        self.refused_bytes = Some(self.refused_bytes.map_or(bytes, |known| known.min(bytes)));
        self.hold_back(position, message);
    }

    /// An entry is not for the remote as things are.
    pub(super) fn hold_back(&mut self, position: Position, message: Arc<str>) {
        self.fail_with(Receipt::Refused(position, Refusal { message }));
    }

    /// The session is over. The first reason stays.
    pub(super) fn lose(&mut self, message: Arc<str>) {
        if mem::replace(&mut self.session.gate, Gate::Shut) != Gate::Shut {
            self.report.lost = Some(message);
        }
    }

    /// The topic is in another cluster now, whose ids are its own.
    pub(super) fn migrated(&mut self) {
        (self.anchor, self.late_writes) = (None, LateWrites::None);
    }

    pub(super) fn take_report(&mut self) -> Report {
        mem::take(&mut self.report)
    }

    /// The checksum of the copy that the remote is known to hold of this entry.
    pub(super) fn held_checksum(&self, position: Position) -> Option<u32> {
        self.held.get(&position).copied()
    }

    /// Whether everything that was offered in this session is held.
    pub(super) fn is_quiet(&self) -> bool {
        self.session.sends.is_empty()
    }

    /// The sequence ids from the first unconfirmed send to the last send.
    pub(super) fn in_flight(&self) -> std::ops::Range<u64> {
        let first = self.session.first_sequence;
        first..first + self.session.sends.len() as u64
    }

    pub(super) fn has_failed(&self) -> bool {
        self.session.gate == Gate::Shut
    }

    fn search(&mut self, confirmed: Option<Position>) -> Search {
        if self.denied.is_some() && self.watermark.is_none() {
            // Nothing of this machine's is known to be stored, so it may be a copy of the one before it that is meant.
            // The copy of the confirmed entry may be a repair, and lie behind it.
            self.anchor = None;
            return Search::Behind { anchor: None, confirmed: None };
        }
        let begins = self.incarnation > FIRST && confirmed.is_none() && self.highest_sent.is_none();
        if begins {
            self.late_writes = LateWrites::None;
            return Search::Nowhere;
        }
        Search::Behind { anchor: self.anchor, confirmed }
    }

    /// Whether the entry is held. Leaves only the copies for which the broker would call it a duplicate: those of later
    /// entries, and that of another entry at its position, as after a restore of the source.
    fn take_held(&mut self, entry: &Entry) -> bool {
        while let Some(first) = self.held.first_entry().filter(|at| *at.key() < entry.position) {
            first.remove();
        }
        let is_held = self.held.first_key_value() == Some((&entry.position, &entry.checksum));
        if is_held {
            self.held.pop_first();
            self.denied.take_if(|(at, _)| *at <= entry.position);
        }
        is_held
    }

    fn identity_for(&mut self, position: Position) -> Identity {
        let is_late = !self.held.is_empty();
        if let Some((_, under)) = self.denied.take_if(|(at, _)| *at <= position) {
            if let Identity::Repair(past) = under {
                self.repair = past.saturating_add(1);
            }
            self.report.irregular.unresolved_doubts += u64::from(!is_late);
            // Nothing shows how far the regular name's mark is ahead, so the session keeps away from it.
            if !is_late || self.session.usual != Identity::Regular {
                self.session.usual = Identity::Repair(self.repair);
            }
        }
        if is_late { Identity::Repair(self.repair) } else { self.session.usual }
    }

    fn send(&mut self, entry: Entry) -> u64 {
        if self.held.is_empty() {
            self.has_false_holes = false;
        } else if !self.has_false_holes {
            self.late.insert(entry.position);
        }
        // A topic's limit is not told. It lies above what was stored, and is suspected a quarter above that, or right there
        // after a refusal. So the first entry of a session goes alone as well.
        let stored = self.session.stored_bytes;
        let trusted = if self.refused_bytes.is_some() { stored } else { stored + stored / 4 };
        if entry.bytes > trusted || entry.kind == Kind::Chunk || self.order == Order::Strict {
            self.session.gate = Gate::UntilAnswered;
        }
        if self.highest_sent.is_some_and(|highest| highest < entry.position) {
            self.late_writes = LateWrites::None;
        }
        self.highest_sent = self.highest_sent.max(Some(entry.position));
        self.session.sends.push_back((entry, Fate::Unknown));
        self.session.first_sequence + self.session.sends.len() as u64 - 1
    }

    /// Moves the watermark over what is held without a hole.
    fn advance(&mut self) {
        let is_held =
            |(_, fate): &mut (Entry, Fate)| matches!(fate, Fate::Stored(_) | Fate::HeldBefore);
        while let Some((entry, fate)) = self.session.sends.pop_front_if(is_held) {
            let Entry { position, source_checksum: checksum, .. } = entry;
            self.session.first_sequence += 1;
            self.watermark = Some(Watermark { incarnation: self.incarnation, position, checksum });
            if let Fate::Stored(id) = fate {
                self.anchor = Some(id);
            }
            if self.late.remove(&position) {
                self.overtaken += 1;
            } else if fate == Fate::HeldBefore {
                self.report.irregular.out_of_order += mem::take(&mut self.overtaken);
            } else {
                self.overtaken = 0;
            }
        }
        if self.is_quiet() {
            self.session.sends.shrink_to(SENDS_KEPT);
            if self.session.gate == Gate::UntilAnswered {
                self.session.gate = Gate::Open;
            }
        }
    }

    fn fail_with(&mut self, receipt: Receipt) {
        if mem::replace(&mut self.session.gate, Gate::Shut) != Gate::Shut {
            self.report.receipts.push(receipt);
        }
    }
}

impl Session {
    fn index(&self, sequence: u64) -> Option<usize> {
        let index = usize::try_from(sequence.checked_sub(self.first_sequence)?).ok()?;
        (index < self.sends.len()).then_some(index)
    }

    fn find(&self, subject: Subject) -> Option<usize> {
        match subject {
            Subject::Entry(at) if self.sends.front()?.0.position == at => Some(0),
            Subject::Entry(at) => self.sends.binary_search_by_key(&at, |(e, _)| e.position).ok(),
            Subject::Marker { sequence } => {
                self.index(sequence).filter(|index| self.sends[*index].0.kind == Kind::Marker)
            }
        }
    }
}

/// The incarnation before which nothing was sent.
pub(super) const FIRST: Incarnation = Incarnation(1);
const SEARCHES_MAX: u32 = 8;
/// Places that a session keeps while nothing is on its way.
const SENDS_KEPT: usize = 16;

#[cfg(test)]
mod tests;
