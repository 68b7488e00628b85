//! Decides whether a Pulsar reader has missed entries. It does no I/O.
//!
//! A broker withholds markers and aborted messages, so entry IDs have legitimate holes. TTL, an
//! administrator and trimming also move a reader, and the broker does not say so. The machine holds
//! back each entry after a hole until the hole is explained:
//!
//! | Hole | Evidence | Result |
//! |---|---|---|
//! | Crosses ledgers | A [`Survey`] still lists our ledger | Nothing was trimmed; see the next rows |
//! | Any | The reader's mark-delete is not past our place | The broker withheld the entries |
//! | Any | The next entry is a marker or is aborted | Advance by one entry |
//! | Any | The next entry is neither | Open a new reader at our place |
//!
//! No entry reveals a hole at the end of the topic, so the driver also [probes](Machine::probe) it.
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

use std::collections::VecDeque;
use std::fmt;

use georepl_cursor::{Place, Position};
use serde::{Deserialize, Serialize};

use super::ledgers::Ledgers;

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
}

impl Gap {
    /// Whether replication waits until an operator accepts the gap.
    pub fn blocks(&self) -> bool {
        self.kind != GapKind::Possible
    }

    /// One gap that covers both.
    pub(super) fn join(self, other: Self) -> Self {
        Self {
            kind: self.kind.max(other.kind),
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
                "gap: the topic was replicated before, but it was recreated or georepl's \
                 subscription was deleted; entries before {ledger}:{entry} may be missing at the remote"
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
}

/// What the machine needs to know.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Question {
    /// Answer with [`Machine::surveyed`].
    Survey,
    /// Answer with [`Machine::reader_is_at`].
    MarkDelete,
    /// Whether this entry is a marker or is aborted. Answer with [`Machine::inspected`].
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
    /// The next entry is deliverable, but has not arrived. The reader may have been moved past it.
    Overdue,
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
    /// Its mark-delete position is past our place, so the next hole needs inspection.
    is_moved: bool,
    is_obsolete: bool,
    last_delivered: Option<Position>,
}

impl<E> Default for Reader<E> {
    fn default() -> Self {
        Self {
            held: VecDeque::new(),
            retained: None,
            unmoved: None,
            is_moved: false,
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

    /// The next step, until `None`.
    pub fn poll(&mut self) -> Option<Step<E>> {
        if let Some(gap) = self.unreported.take() {
            return Some(Step::Report(gap));
        }
        match self.mode {
            Mode::Blocked => return None,
            Mode::Overdue => return Some(Step::Ask(Question::MarkDelete)),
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
        let is_listed = self.ledgers.retains(self.place);
        if is_listed {
            self.place = self.ledgers.advance(self.place, 0);
        }
        let inspect = self.ledgers.next(self.place).filter(|_| is_listed).map(Question::IsWithheld);
        let Some(next) = self.first_held() else {
            let inspect = inspect.filter(|_| self.mode == Mode::Probing);
            self.mode = if inspect.is_some() { Mode::Probing } else { Mode::Reading };
            return inspect.map(Step::Ask);
        };
        let Reader { retained, unmoved, is_moved, .. } = self.reader;
        let question = if Place::before(next) == self.place {
            return self.deliver();
        } else if next.ledger != self.place.ledger && retained < Some(next) {
            Question::Survey
        } else if unmoved >= Some(next) {
            return self.deliver();
        } else if is_moved {
            inspect.unwrap_or(Question::Survey)
        } else {
            Question::MarkDelete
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
        if self.mode == Mode::Overdue {
            (self.mode, self.reader.is_obsolete) = (Mode::Reading, mark_delete > self.place);
        } else if mark_delete <= self.place {
            self.reader.unmoved = self.reader.held.back().map(|(position, _)| *position);
        } else {
            self.reader.is_moved = true;
        }
    }

    /// Answers [`Question::IsWithheld`]. An entry that cannot be read is not withheld.
    pub fn inspected(&mut self, entry: Position, is_withheld: bool) {
        if is_withheld {
            self.place = Place::after(entry);
        } else if self.reader.held.is_empty() {
            self.mode = Mode::Overdue;
        } else {
            (self.mode, self.reader.is_obsolete) = (Mode::Reading, true);
        }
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
        (self.reader.last_delivered, self.reader.is_moved) = (Some(position), false);
        Some(Step::Deliver(position, entry))
    }

    fn reopen(&mut self) -> Step<E> {
        self.reader_closed();
        Step::Reopen
    }
}
