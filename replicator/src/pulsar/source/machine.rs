//! Decides whether a Pulsar reader has missed entries. It does no I/O.
//!
//! A broker withholds markers and aborted messages, so entry IDs have legitimate holes. Entry
//! filters, lost ledgers, TTL, an administrator and trimming make holes too, and the broker does not
//! say so. The machine holds back each entry after a hole until every entry in the hole is explained.
//! If the hole crosses ledgers, a [`Survey`] must first show that our ledger is still listed.
//!
//! | The next entry | Result |
//! |---|---|
//! | Is a marker or is aborted | Advance by one entry |
//! | Is [excusable](Inspection::Excusable), and nothing has moved the reader | Advance by one entry |
//! | Is anything else | Open a new reader at our place |
//! | Is unreadable, and several readers have passed it | [`GapKind::Unreadable`] |
//! | Is deliverable, and several readers have passed it | [`Step::Undelivered`] |
//!
//! No entry reveals a hole at the end of the topic, so the driver also [probes](Machine::probe) it.
//! A busy broker can take any time to send what it has read. A readable entry there counts as passed
//! only once the broker reports that it has discarded it.
//!
//! If a survey no longer lists our ledger:
//!
//! | Evidence | Result |
//! |---|---|
//! | An entry is known between our place and the first ledger | [`GapKind::Deleted`] |
//! | The anchor lost its ack properties, or messages may have expired | [`GapKind::Possible`] |
//! | Neither | Pulsar trimmed only what we had acknowledged |
//!
//! The driver calls [`Machine::poll`] until it returns `None`. It answers a [`Question`] with
//! information that it requests afterwards, and passes no entry in between.
//!
//! Invariant: every deliverable entry before [`Machine::place`] was delivered, or lies in a
//! reported [`Gap`].

use std::cmp::max_by_key;
use std::collections::VecDeque;
use std::fmt;

use georepl_cursor::{Place, Position};
use serde::{Deserialize, Serialize};

use crate::pulsar::client::ledgers::Ledgers;

/// So many readers in a row are not all moved past the same entry by chance.
const MISSES_MAX: u8 = 4;

/// Entries that Pulsar deleted, or may have deleted, before they were replicated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Gap {
    /// What is known.
    pub kind: GapKind,
    /// Everything before this place was replicated.
    pub from: Place,
    /// Replication continues here.
    pub to: Place,
}

/// What is known about a [`Gap`], in order of severity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum GapKind {
    /// It is unknown whether the deleted ledgers had such entries. Replication continues.
    Possible,
    /// The deleted ledgers had such entries.
    Deleted,
    /// The topic was replicated before, but its anchor is gone.
    AnchorLost,
    /// The source lists the entries, but cannot read them and has skipped them.
    Unreadable,
    /// A backup, or a replication that forwards now, has skipped entries. Replication continues.
    Omitted,
}

impl Gap {
    /// Whether replication waits until an operator accepts the gap.
    pub fn blocks(&self) -> bool {
        !matches!(self.kind, GapKind::Possible | GapKind::Omitted)
    }

    /// Whether accepting the gap at `place` has to skip entries that the source still lists.
    #[doc(hidden)]
    pub fn starts_at(&self, place: Place) -> bool {
        self.kind == GapKind::Unreadable && (self.from..self.to).contains(&place)
    }

    /// One gap that covers both. A gap of listed entries stays exact, because accepting it skips them.
    pub(super) fn join(self, other: Self) -> Self {
        if let Some(exact) = [other, self].into_iter().find(|it| it.kind == GapKind::Unreadable) {
            return exact;
        }
        Self {
            kind: max_by_key(self, other, |it| (it.blocks(), it.kind != GapKind::Omitted, it.kind))
                .kind,
            from: self.from.min(other.from),
            to: self.to.max(other.to),
        }
    }
}

impl fmt::Display for Gap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (from, ledger, entry) = (self.from, self.to.ledger, self.to.entries);
        let causes = "by TTL, backlog eviction or an administrator";
        match self.kind {
            GapKind::Possible => write!(
                f,
                "possible gap: any entries after {from} and before {ledger}:{entry} were deleted at \
                 the source, {causes}, and were not replicated"
            ),
            GapKind::Deleted => write!(
                f,
                "gap: entries after {from} and before {ledger}:{entry} were deleted at the source, \
                 {causes}, before their replication was confirmed"
            ),
            GapKind::AnchorLost => write!(
                f,
                "gap: the topic was replicated before, but it was recreated, georepl's \
                 subscription was deleted, or subscription-prefix has changed; entries before {ledger}:{entry} may be missing at the \
                 remote. If the copies are of another topic, give this one its own name there instead"
            ),
            GapKind::Omitted => write!(
                f,
                "gap: the copy lacks entries after {from} and before {ledger}:{entry} that came from \
                 other clusters, that were older than its TTL, or whose replicate_to does not name it; a \
                 new copy with --forward includes the first kind"
            ),
            GapKind::Unreadable => write!(
                f,
                "gap: the source has lost the entries after {from} and before {ledger}:{entry}, and \
                 its broker skips them (autoSkipNonRecoverableData)"
            ),
        }
    }
}

/// A topic's internal stats, as far as the rules need them.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Survey {
    /// The listed ledgers.
    pub ledgers: Ledgers,
    /// Other entries that the stats name, such as the anchor's mark-delete position. They may be trimmed.
    pub named: Vec<Position>,
    /// Whether the anchor has our ack properties. A skip, an eviction and a reset erase them.
    pub is_stamped: bool,
}

impl Survey {
    /// A survey with these fields.
    pub fn new(ledgers: Ledgers, named: Vec<Position>, is_stamped: bool) -> Self {
        Self { ledgers, named, is_stamped }
    }
}

/// What the driver does next.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Step<E> {
    /// Pass this entry on.
    Deliver(Position, E),
    /// Ask the broker.
    Ask(Question),
    /// Close the reader, and open a new one at [`Machine::place`].
    Reopen,
    /// Store this gap before a later place is stored.
    Report(Gap),
    /// Stop, because the broker keeps this ordinary entry from our readers.
    Undelivered(Position),
}

/// What the admin API says about an entry that the reader has not received.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Inspection {
    /// It is a marker, or is aborted.
    Withheld,
    /// The broker may withhold it, but cannot confirm that. The operator has accepted entry filters,
    /// or an old broker does not report the outcome of the entry's transaction.
    Excusable,
    /// It is an ordinary message.
    Deliverable,
    /// The broker cannot read it, or any later entry up to this one.
    Unreadable(Position),
}

/// What the machine needs to know.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Question {
    /// Answer with [`Machine::surveyed`].
    Survey,
    /// Answer with [`Machine::reader_is_at`].
    MarkDelete,
    /// Whether this entry is a marker or is aborted. Answer with [`Machine::examined`].
    IsWithheld(Position),
    /// Whether messages after our place may have expired. Answer with [`Machine::expiry_known`].
    Expiry,
}

/// The gap rules of one topic. `E` is an entry's content.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Machine<E> {
    place: Place,
    history: Option<History>,
    /// From the latest survey.
    ledgers: Ledgers,
    /// An entry that is known to exist, although no survey may list it any more.
    known: Option<Position>,
    mode: Mode,
    unreported: Option<Gap>,
    /// The last entry that a reader has passed, and how many readers have.
    missed: Option<(Position, u8)>,
    reader: Reader<E>,
}

/// The compacted entries whose ledgers are trimmed. They have holes by design.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct History {
    end: Place,
    /// The place after the last entry that the compacted reader can deliver.
    last: Option<Place>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Mode {
    Reading,
    /// It looks for withheld entries at the end of the topic.
    Probing,
    /// The next entry has not arrived. The reader may have been moved past it.
    Overdue(Position, Inspection),
    Undelivered(Position),
    /// Our ledger is trimmed, and only expiry can have caused a gap.
    InDoubt,
    Blocked,
}

/// What is known about the current reader.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Reader<E> {
    held: VecDeque<(Position, E)>,
    /// No ledger was trimmed between our place and this held entry.
    retained: Option<Position>,
    /// The reader was not moved before it received this held entry.
    unmoved: Option<Position>,
    /// Its read position in the latest periodic survey.
    read: Option<Place>,
    /// The broker has dropped the entries from our place up to this one instead of sending them.
    discarded: Option<Place>,
    /// It had read up to this entry at an earlier survey.
    suspect: Option<Position>,
    is_obsolete: bool,
    last_delivered: Option<Position>,
}

impl<E> Default for Reader<E> {
    fn default() -> Self {
        Self {
            held: VecDeque::new(),
            retained: None,
            unmoved: None,
            read: None,
            discarded: None,
            suspect: None,
            is_obsolete: false,
            last_delivered: None,
        }
    }
}

impl<E> Machine<E> {
    /// A machine at `place`. `next` is an entry after it, if one is known. The entries before
    /// `history_end` come from the compacted ledger.
    pub fn new(place: Place, next: Option<Position>, history_end: Option<Place>) -> Self {
        Self {
            place,
            history: history_end.filter(|end| place < *end).map(|end| History { end, last: None }),
            ledgers: Ledgers::default(),
            known: next,
            mode: Mode::Reading,
            unreported: None,
            missed: None,
            reader: Reader::default(),
        }
    }

    /// Starts again with a new reader, as [`Machine::new`], and keeps the latest survey.
    pub fn restart(&mut self, place: Place, next: Option<Position>, history_end: Option<Place>) {
        let ledgers = std::mem::take(&mut self.ledgers);
        *self = Self { ledgers, ..Self::new(place, next, history_end) };
    }

    /// The place up to which every entry is accounted for.
    pub fn place(&self) -> Place {
        self.place
    }

    /// The ledgers of the latest survey.
    pub fn ledgers(&self) -> &Ledgers {
        &self.ledgers
    }

    /// Whether the reader must read the compacted ledger.
    pub fn reads_history(&self) -> bool {
        self.history.is_some()
    }

    /// What the driver may acknowledge on the reader. The last delivered entry stays
    /// unacknowledged, so that the broker's acks of withheld entries cannot move mark-delete.
    pub fn reader_ack(&self) -> Option<Place> {
        self.reader.last_delivered.filter(|_| self.history.is_none()).map(Place::before)
    }

    /// The reader has received an entry.
    pub fn received(&mut self, position: Position, entry: E) {
        self.reader.held.push_back((position, entry));
    }

    /// The driver has closed the reader by itself.
    pub fn reader_closed(&mut self) {
        self.reader = Reader::default();
    }

    /// A compacted reader delivers nothing after `last` until the topic grows.
    pub fn history_ends_at(&mut self, last: Place) {
        if let Some(history) = &mut self.history {
            history.last = Some(last);
        }
    }

    /// Examines the hole at the end of the topic, which no later entry reveals. Call it after a
    /// survey, while no entries arrive.
    pub fn probe(&mut self) {
        match (self.mode, self.history) {
            (Mode::Reading, None) => self.mode = Mode::Probing,
            (Mode::Reading, Some(_)) => self.reader.is_obsolete = true,
            _ => {}
        }
    }

    /// Takes the reader's read position from a periodic survey, before [`Machine::probe`].
    #[doc(hidden)]
    pub fn reader_has_read(&mut self, read: Place) {
        self.reader.read = Some(read);
    }

    /// The broker reports that it will not send the reader the entries between our place and `end`.
    pub(crate) fn broker_has_discarded(&mut self, end: Place) {
        self.reader.discarded = Some(end);
    }

    /// The entries in the holes before the held entries, which the machine will ask about.
    pub(super) fn holes(&self) -> impl Iterator<Item = Position> {
        let held = self.reader.held.iter().map(|(position, _)| *position);
        let starts = [self.place].into_iter().chain(held.clone().map(Place::after));
        starts.zip(held).flat_map(move |(from, next)| {
            let first = self.entry_at(from, Some(next));
            std::iter::successors(first, move |it| self.entry_at(Place::after(*it), Some(next)))
                .take_while(move |entry| *entry < next)
        })
    }

    /// The first entry after `place`. It need not be listed yet if its ledger has a `later` one.
    fn entry_at(&self, place: Place, later: Option<Position>) -> Option<Position> {
        match later.filter(|later| later.ledger == place.ledger) {
            Some(_) => Place { entries: place.entries + 1, ..place }.entry_before(),
            None => self.ledgers.next(place).filter(|_| self.ledgers.retains(place)),
        }
    }

    /// The next step, until `None`.
    pub fn poll(&mut self) -> Option<Step<E>> {
        if let Some(gap) = self.unreported.take() {
            return Some(Step::Report(gap));
        }
        match self.mode {
            Mode::Blocked => return None,
            Mode::Undelivered(entry) => return Some(Step::Undelivered(entry)),
            Mode::Overdue(..) => return Some(Step::Ask(Question::MarkDelete)),
            Mode::InDoubt => return Some(Step::Ask(Question::Expiry)),
            Mode::Reading | Mode::Probing if self.reader.is_obsolete => return Some(self.reopen()),
            Mode::Reading | Mode::Probing => {}
        }
        let next = self.first_held();
        if next.is_some_and(|next| Place::before(next) == self.place) && self.history.is_none() {
            return self.deliver();
        }
        if let Some(history) = self.history {
            return self.poll_history(history, next);
        }
        if self.ledgers.retains(self.place) {
            self.place = self.ledgers.advance(self.place, 0);
        }
        let next = self.first_held();
        let inspect = self.entry_at(self.place, next).map(Question::IsWithheld);
        let Some(next) = next else {
            let inspect = inspect.filter(|_| self.mode == Mode::Probing);
            self.mode = if inspect.is_some() { Mode::Probing } else { Mode::Reading };
            return inspect.map(Step::Ask);
        };
        let question = if Place::before(next) == self.place {
            return self.deliver();
        } else if next.ledger != self.place.ledger && self.reader.retained < Some(next) {
            Question::Survey
        } else {
            inspect.unwrap_or(Question::Survey)
        };
        Some(Step::Ask(question))
    }

    /// Takes a survey, whether or not the machine has asked for one.
    pub fn surveyed(&mut self, Survey { ledgers, named, is_stamped }: Survey) {
        let base = self.history.map_or(self.place, |history| history.end);
        let listed_before = self.ledgers.next(base);
        self.ledgers = ledgers;
        let start = self.ledgers.start();
        if self.history.is_some() {
            self.known = listed_before.filter(|_| base < start).or(self.known);
            return;
        }
        self.reader.retained = self.reader.held.back().map(|(position, _)| *position);
        if self.ledgers.retains(base) || self.mode == Mode::Blocked {
            return;
        }
        let existing = named.into_iter().chain(self.known).chain(listed_before);
        let mut existing = existing.chain(self.first_held());
        if existing.any(|entry| (base..start).contains(&Place::before(entry))) {
            self.unreported = Some(Gap { kind: GapKind::Deleted, from: base, to: start });
            self.mode = Mode::Blocked;
        } else if is_stamped {
            self.mode = Mode::InDoubt;
        } else {
            self.expiry_known(true);
        }
    }

    /// Answers [`Question::Expiry`].
    pub fn expiry_known(&mut self, is_possible: bool) {
        let gap = Gap { kind: GapKind::Possible, from: self.place, to: self.ledgers.start() };
        self.unreported = is_possible.then_some(gap);
        (self.place, self.mode) = (gap.to, Mode::Reading);
    }

    /// Answers [`Question::MarkDelete`].
    pub fn reader_is_at(&mut self, mark_delete: Place) {
        let Mode::Overdue(entry, found) = self.mode else { return };
        self.mode = Mode::Reading;
        if mark_delete > self.place {
            self.miss(entry, found, 1);
        } else if let Some((last, _)) = self.reader.held.back() {
            self.reader.unmoved = Some(*last);
            self.examined(entry, found);
        } else if self.reader.discarded > Some(self.place) {
            self.miss(entry, found, MISSES_MAX);
        } else if matches!(found, Inspection::Unreadable(_)) && self.reader.read > Some(self.place)
        {
            match self.reader.suspect >= Some(entry) {
                true => self.miss(entry, found, MISSES_MAX),
                false => {
                    self.reader.suspect = self.reader.read.take().and_then(Place::entry_before)
                }
            }
        }
    }

    /// Answers [`Question::IsWithheld`].
    #[doc(hidden)]
    pub fn examined(&mut self, entry: Position, found: Inspection) {
        match found {
            Inspection::Withheld => self.place = Place::after(entry),
            Inspection::Excusable if self.reader.unmoved > Some(entry) => {
                self.place = Place::after(entry);
            }
            _ if found == Inspection::Excusable || self.reader.held.is_empty() => {
                self.mode = Mode::Overdue(entry, found);
            }
            _ => self.miss(entry, found, 1),
        }
    }

    /// The reader has passed the entry without receiving it.
    fn miss(&mut self, entry: Position, found: Inspection, weight: u8) {
        let earlier = self.missed.filter(|(missed, _)| *missed == entry).map_or(0, |it| it.1);
        let misses = MISSES_MAX.min(earlier + weight);
        self.missed = Some((entry, misses));
        self.mode = match found {
            _ if misses < MISSES_MAX => {
                self.reader.is_obsolete = true;
                Mode::Reading
            }
            Inspection::Withheld | Inspection::Excusable => {
                self.place = Place::after(entry);
                Mode::Probing
            }
            Inspection::Deliverable => Mode::Undelivered(entry),
            Inspection::Unreadable(last) => {
                let (from, to) = (self.place, Place::after(last));
                self.unreported = Some(Gap { kind: GapKind::Unreadable, from, to });
                Mode::Blocked
            }
        };
    }

    fn poll_history(&mut self, history: History, next: Option<Position>) -> Option<Step<E>> {
        let is_over = match next {
            Some(next) if Place::before(next) < history.end => return self.deliver(),
            // TTL moves a reader to the retained entries, so a new reader must confirm the end.
            Some(_) => self.reader.last_delivered.is_none(),
            None if history.last.is_some_and(|last| last <= self.place) => true,
            None => return None,
        };
        if is_over {
            (self.place, self.history) = (history.end, None);
        }
        Some(self.reopen())
    }

    /// Drops the entries before our place. A new reader repeats one.
    fn first_held(&mut self) -> Option<Position> {
        loop {
            let (first, _) = self.reader.held.front()?;
            if Place::before(*first) >= self.place {
                return Some(*first);
            }
            self.reader.held.pop_front();
        }
    }

    fn deliver(&mut self) -> Option<Step<E>> {
        let (position, entry) = self.reader.held.pop_front()?;
        (self.place, self.mode) = (Place::after(position), Mode::Reading);
        self.reader.last_delivered = Some(position);
        Some(Step::Deliver(position, entry))
    }

    fn reopen(&mut self) -> Step<E> {
        self.reader_closed();
        Step::Reopen
    }
}
