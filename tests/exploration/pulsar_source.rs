//! The gap rules of a Pulsar source, against a broker that withholds markers, rolls ledgers over,
//! trims, expires and skips at any moment. It also filters messages, and skips those that it has lost.
//!
//! The bookies can take over in a closed ledger, and the broker again at any moment.
//!
//! The rules: no message is passed without being replicated or reported; nothing is reported unless
//! Pulsar has moved the anchor or lost the entry; a certain gap has an entry in it; a message that is only
//! slow is never called undelivered; and everything is replicated in the end.

use std::collections::{BTreeSet, VecDeque};

use georepl::cursor::{Place, Position};
use georepl::replicator::pulsar::__private::broker_has_discarded;
use georepl::replicator::pulsar::source::{
    Gap, GapKind, Inspection, Ledgers, Machine, Question, Step, Survey,
};
use georepl::storage::{EntryId, LedgerId};
use georepl_tests::explore::{World, explore};

#[derive(Clone, Hash)]
struct Model {
    /// A ledger's index is its ID.
    ledgers: Vec<Vec<Kind>>,
    /// What can be appended beside ordinary messages.
    special: Kind,
    trimmed: usize,
    anchor: Place,
    /// The place in the anchor's ack properties.
    stamp: Option<Place>,
    has_expired: bool,
    was_moved: bool,
    reader: Reader,
    /// Where the bookies read, while they replace the broker's reader.
    bookies: Option<Place>,
    /// The markers that they have found.
    markers: BTreeSet<Position>,

    machine: Machine<()>,
    /// The question in flight, and the broker's answer once it has handled it.
    request: Option<(Question, Option<Answer>)>,
    unacknowledged: VecDeque<Position>,
    stored: Place,
    blocking: Option<Gap>,

    /// Replicated, or inside a reported gap.
    accounted: BTreeSet<Position>,
    left: Budget,
    seen: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Kind {
    Message,
    Marker,
    /// An entry filter rejects it until the operator changes the filter.
    Filtered,
    /// The operator has accepted that an entry filter rejects it.
    Excused,
    /// `autoSkipNonRecoverableData` moves every reader past it.
    Lost,
}

#[derive(Clone, Hash)]
struct Reader {
    mark_delete: Place,
    read: Place,
    in_flight: VecDeque<Position>,
}

#[derive(Clone, Copy, Hash)]
struct Budget {
    appends: u8,
    rollovers: u8,
    moves: u8,
    restarts: u8,
    handovers: u8,
}

#[derive(Clone, Hash)]
enum Answer {
    /// With the reader's read position and the end of what the broker has discarded, if the survey is periodic.
    Survey(Ledgers, Vec<Position>, bool, Option<[Place; 2]>),
    Entry(Inspection),
    MarkDelete(Place),
    Flag(bool),
}

#[derive(Clone, Copy, Debug)]
enum Action {
    Append(Kind),
    Rollover,
    /// Some broker versions leave a reader's mark-delete in the trimmed ledger.
    Trim {
        moves_mark_delete: bool,
    },
    Expire(u64),
    Skip(u64),
    Dispatch,
    Receive,
    ToBookies,
    ReadBookies,
    ToBroker,
    Poll,
    Handle,
    Respond,
    Replicate,
    Acknowledge,
    Rewind,
    Crash,
    AcceptGap,
}

const POSSIBLE: u32 = 1;
const CERTAIN: u32 = 2;
const REOPENED: u32 = 4;
const INSPECTED: u32 = 8;
const HARMLESS_TRIM: u32 = 16;
const UNDELIVERED: u32 = 32;
const UNREADABLE: u32 = 64;
const FROM_BOOKIES: u32 = 128;

fn place(ledger: usize, entries: usize) -> Place {
    Place { ledger: LedgerId(ledger as u64), entries: entries as u64 }
}

impl Reader {
    /// The start is inclusive.
    fn at(start: Place) -> Self {
        let before = start.entry_before().map_or(start, Place::before);
        Self { mark_delete: before, read: before, in_flight: VecDeque::new() }
    }
}

impl Model {
    fn new(special: Kind, left: Budget) -> Self {
        let start = place(0, 0);
        Self {
            ledgers: vec![Vec::new()],
            special,
            trimmed: 0,
            anchor: start,
            stamp: Some(start),
            has_expired: false,
            was_moved: false,
            reader: Reader::at(start),
            bookies: None,
            markers: BTreeSet::new(),
            machine: Machine::new(start, None, None),
            request: None,
            unacknowledged: VecDeque::new(),
            stored: start,
            blocking: None,
            accounted: BTreeSet::new(),
            left,
            seen: 0,
        }
    }

    fn listed(&self) -> Ledgers {
        let ends = self.ledgers.iter().enumerate().map(|(id, entries)| place(id, entries.len()));
        Ledgers::new(ends.skip(self.trimmed).collect())
    }

    /// Every entry that was ever written.
    fn entries(&self) -> impl Iterator<Item = Position> {
        self.ledgers.iter().zip(0..).flat_map(|(entries, id)| {
            (0..entries.len() as u64).map(move |entry| Position::new(LedgerId(id), EntryId(entry)))
        })
    }

    fn kind(&self, at: Position) -> Kind {
        self.ledgers[at.ledger.get() as usize][at.entry.get() as usize]
    }

    /// Everything before it is acknowledged.
    fn place(&self) -> Place {
        self.unacknowledged.front().copied().map_or_else(|| self.machine.place(), Place::before)
    }

    /// A broker acknowledges the entries that a filter rejects. It is the origin if the next one is none of them.
    fn discarded_end(&self) -> Place {
        let read = self
            .entries()
            .filter(|at| (self.machine.place()..self.reader.read).contains(&Place::before(*at)));
        let rejected =
            read.take_while(|at| matches!(self.kind(*at), Kind::Filtered | Kind::Excused));
        rejected.last().map_or_else(|| place(0, 0), Place::after)
    }

    fn answer(&self, question: Question) -> Answer {
        match question {
            Question::Survey => {
                let named = self.entries().last().into_iter().chain(self.anchor.entry_before());
                let is_periodic = self.special != Kind::Marker && self.bookies.is_none();
                let read = is_periodic.then(|| [self.reader.read, self.discarded_end()]);
                Answer::Survey(self.listed(), named.collect(), self.stamp.is_some(), read)
            }
            Question::MarkDelete if self.bookies.is_some() => Answer::MarkDelete(place(0, 0)),
            Question::MarkDelete => Answer::MarkDelete(self.reader.mark_delete),
            Question::IsWithheld(at) => Answer::Entry(match self.kind(at) {
                _ if self.markers.contains(&at) => Inspection::Withheld,
                _ if !self.listed().retains(Place::before(at)) => Inspection::Unreadable(at),
                Kind::Lost => Inspection::Unreadable(at),
                Kind::Marker => Inspection::Withheld,
                _ if self.special == Kind::Excused => Inspection::Excusable,
                _ => Inspection::Deliverable,
            }),
            Question::Expiry => Answer::Flag(self.has_expired),
            other => panic!("the model does not know {other:?}"),
        }
    }

    fn restart(&mut self, at: Place, machine: Machine<()>) {
        (self.machine, self.reader, self.request) = (machine, Reader::at(at), None);
        self.unacknowledged.clear();
        self.bookies = None;
    }

    /// The entry after `place`, if it is in a closed ledger. The bookies may still have a trimmed one.
    fn next_closed(&self, place: Place) -> Option<Position> {
        let next = self.entries().find(|at| Place::before(*at) >= place)?;
        (next.ledger.get() + 1 < self.ledgers.len() as u64).then_some(next)
    }

    fn report(&mut self, gap: Gap) -> Result<(), String> {
        let inside = |at: &Position| (gap.from..gap.to).contains(&Place::before(*at));
        let entries: Vec<_> = self.entries().filter(inside).collect();
        let is_lost = gap.kind == GapKind::Unreadable
            && entries.iter().all(|at| self.kind(*at) == Kind::Lost);
        self.seen |= if is_lost { UNREADABLE } else { 0 };
        if !(self.was_moved || is_lost) || (gap.blocks() && entries.is_empty()) {
            return Err(format!("a false alarm: {gap}"));
        }
        self.accounted.extend(entries);
        self.seen |= if gap.blocks() { CERTAIN } else { POSSIBLE };
        self.blocking = Some(gap).filter(Gap::blocks);
        Ok(())
    }

    fn run_machine(&mut self) -> Result<(), String> {
        while self.request.is_none()
            && let Some(step) = self.machine.poll()
        {
            match step {
                Step::Deliver(at, ()) if self.unacknowledged.back() >= Some(&at) => {
                    return Err(format!("{at} was delivered twice"));
                }
                Step::Deliver(position, ()) => self.unacknowledged.push_back(position),
                Step::Ask(question) => self.request = Some((question, None)),
                Step::Report(gap) => self.report(gap)?,
                Step::Undelivered(at) if self.kind(at) == Kind::Filtered => {
                    self.ledgers[at.ledger.get() as usize][at.entry.get() as usize] = Kind::Message;
                    let from = self.place();
                    self.restart(from, Machine::new(from, None, None));
                    (self.request, self.seen) =
                        (Some((Question::Survey, None)), self.seen | UNDELIVERED);
                }
                Step::Undelivered(at) => return Err(format!("a false alarm: {at} is undelivered")),
                _ => {
                    (self.reader, self.bookies) = (Reader::at(self.machine.place()), None);
                    self.seen |= REOPENED;
                }
            }
        }
        Ok(())
    }

    /// The place after the last entry that the current reader has delivered.
    fn after_delivered(&self) -> Option<Place> {
        self.machine.reader_ack().map(|it| Place { entries: it.entries + 1, ..it })
    }

    fn move_anchor(&mut self, entries: u64) -> Place {
        let (listed, mut to) = (self.listed(), self.anchor);
        for _ in 0..entries {
            to = listed.next(to).map_or(to, Place::after);
        }
        (self.anchor, self.was_moved) = (to, true);
        self.left.moves -= 1;
        to
    }
}

impl World for Model {
    type Action = Action;

    fn actions(&self) -> Vec<Action> {
        use Action::*;
        let (listed, left) = (self.listed(), self.left);
        let backlog = listed.count(self.anchor, listed.end());
        let is_free = self.request.is_none();
        let reads = is_free && self.blocking.is_none();
        let can_trim = self.trimmed + 1 < self.ledgers.len()
            && listed.count(self.anchor, place(self.trimmed + 1, 0)) == 0;
        let (is_on_broker, after_delivered) = (self.bookies.is_none(), self.after_delivered());
        let stored = self.bookies.and_then(|place| self.next_closed(place));
        let moves = (1..=backlog).flat_map(|entries| [Expire(entries), Skip(entries)]);
        [
            (Append(Kind::Message), left.appends > 0),
            (Append(self.special), left.appends > 0),
            (Rollover, left.rollovers > 0),
            (Trim { moves_mark_delete: false }, can_trim),
            (Trim { moves_mark_delete: true }, can_trim),
            (
                Dispatch,
                is_on_broker
                    && self.reader.in_flight.len() < 2
                    && listed.next(self.reader.read).is_some(),
            ),
            (
                ToBookies,
                reads
                    && is_on_broker
                    && left.handovers > 0
                    && after_delivered.and_then(|it| self.next_closed(it)).is_some(),
            ),
            (ReadBookies, reads && stored.is_some_and(|at| self.kind(at) != Kind::Lost)),
            (ToBroker, reads && !is_on_broker),
            (Receive, reads && !self.reader.in_flight.is_empty()),
            (Poll, reads),
            (Handle, matches!(self.request, Some((_, None)))),
            (Respond, matches!(self.request, Some((_, Some(_))))),
            (Replicate, !self.unacknowledged.is_empty()),
            (Acknowledge, reads),
            (Rewind, reads && left.restarts > 0 && !self.unacknowledged.is_empty()),
            (Crash, left.restarts > 0 && self.blocking.is_none()),
            (AcceptGap, self.blocking.is_some() && self.unacknowledged.is_empty()),
        ]
        .into_iter()
        .chain(moves.map(|action| (action, left.moves > 0)))
        .filter_map(|(action, is_enabled)| is_enabled.then_some(action))
        .collect()
    }

    fn is_free(&self, action: Action) -> bool {
        use Action::*;
        // The periodic poll must end a stall, and is no progress otherwise.
        let is_stalled = || {
            let is_empty = self.unacknowledged.is_empty() && self.reader.in_flight.is_empty();
            let has_read_all =
                self.bookies.is_none() && self.listed().next(self.reader.read).is_none();
            is_empty && has_read_all && !self.is_goal()
        };
        matches!(action, Dispatch | Receive | ToBroker | Handle | Respond | Replicate | AcceptGap)
            || (matches!(action, Poll) && is_stalled())
    }

    fn step(&mut self, action: Action) -> Result<(), String> {
        self.seen = 0;
        match action {
            Action::Append(kind) => {
                self.ledgers.last_mut().expect("the action is enabled").push(kind);
                self.left.appends -= 1;
            }
            Action::Rollover => {
                self.ledgers.push(Vec::new());
                self.left.rollovers -= 1;
            }
            Action::Trim { moves_mark_delete } => {
                self.trimmed += 1;
                let start = place(self.trimmed, 0);
                self.anchor = self.anchor.max(start);
                if moves_mark_delete {
                    self.reader.mark_delete = self.reader.mark_delete.max(start);
                }
            }
            Action::Expire(entries) => {
                let to = self.move_anchor(entries);
                self.reader.mark_delete = self.reader.mark_delete.max(to);
                (self.reader.read, self.has_expired) = (self.reader.read.max(to), true);
            }
            Action::Skip(entries) => {
                self.move_anchor(entries);
                self.stamp = None;
            }
            Action::Dispatch => {
                let next = self.listed().next(self.reader.read).expect("the action is enabled");
                self.reader.read = Place::after(next);
                if self.kind(next) == Kind::Message {
                    self.reader.in_flight.push_back(next);
                } else if self.listed().next(self.reader.mark_delete) == Some(next) {
                    self.reader.mark_delete = self.reader.read;
                }
            }
            Action::Receive => {
                self.reader.in_flight.drain(..).for_each(|at| self.machine.received(at, ()));
            }
            Action::ToBookies => {
                self.bookies = self.after_delivered();
                self.reader.in_flight.clear();
                self.machine.reader_closed();
                self.left.handovers -= 1;
            }
            Action::ReadBookies => {
                let next = self
                    .bookies
                    .and_then(|it| self.next_closed(it))
                    .expect("the action is enabled");
                (self.bookies, self.seen) = (Some(Place::after(next)), FROM_BOOKIES);
                match self.kind(next) {
                    Kind::Marker => drop(self.markers.insert(next)),
                    _ => self.machine.received(next, ()),
                }
            }
            Action::ToBroker => {
                self.machine.reader_closed();
                (self.reader, self.bookies) = (Reader::at(self.machine.place()), None);
            }
            Action::Poll => self.request = Some((Question::Survey, None)),
            Action::Handle => {
                let (question, _) = self.request.take().expect("the action is enabled");
                self.request = Some((question, Some(self.answer(question))));
            }
            Action::Respond => match self.request.take().expect("the action is enabled") {
                (_, Some(Answer::Survey(ledgers, named, is_stamped, read))) => {
                    self.machine.surveyed(Survey::new(ledgers, named, is_stamped));
                    if let Some([read, discarded]) = read {
                        self.machine.reader_has_read(read);
                        broker_has_discarded(&mut self.machine, discarded);
                    }
                    self.machine.probe();
                }
                (_, Some(Answer::MarkDelete(at))) => self.machine.reader_is_at(at),
                (Question::IsWithheld(at), Some(Answer::Entry(found))) => {
                    self.machine.examined(at, found);
                    self.seen |= INSPECTED;
                }
                (_, answer) => {
                    let has_expired = matches!(answer, Some(Answer::Flag(true)));
                    self.machine.expiry_known(has_expired);
                    self.seen |= if has_expired { 0 } else { HARMLESS_TRIM };
                }
            },
            Action::Replicate => self.accounted.extend(self.unacknowledged.pop_front()),
            Action::Acknowledge => {
                if self.place() >= self.anchor {
                    (self.anchor, self.stamp) = (self.place(), Some(self.place()));
                }
                self.reader.mark_delete =
                    self.machine.reader_ack().into_iter().fold(self.reader.mark_delete, Place::max);
            }
            Action::Rewind => {
                let (at, mut machine) = (self.place(), self.machine.clone());
                machine.restart(at, self.unacknowledged.front().copied(), None);
                self.restart(at, machine);
                self.left.restarts -= 1;
            }
            Action::Crash => {
                let at = self.stamp.into_iter().fold(self.stored, Place::max);
                self.restart(at, Machine::new(at, None, None));
                self.request = Some((Question::Survey, None));
                self.left.restarts -= 1;
            }
            Action::AcceptGap => {
                let at = self.blocking.take().expect("the action is enabled").to;
                self.restart(at, Machine::new(at, None, None));
                (self.stored, self.request) = (at, Some((Question::Survey, None)));
            }
        }
        self.run_machine()?;
        let is_lost = |at: &Position| {
            Place::before(*at) < self.place()
                && !matches!(self.kind(*at), Kind::Marker | Kind::Excused)
                && !self.accounted.contains(at)
        };
        self.entries().find(is_lost).map_or(Ok(()), |at| Err(format!("{at} was skipped silently")))
    }

    fn is_goal(&self) -> bool {
        self.entries().all(|at| Place::before(at) < self.place())
    }

    fn marks(&self) -> u32 {
        self.seen
    }
}

fn check(special: Kind, budget: Budget, also_seen: u32) {
    let report =
        explore(&Model::new(special, budget), 50_000_000).unwrap_or_else(|it| panic!("{it}"));
    println!("{report}");
    assert_eq!(report.seen, POSSIBLE | CERTAIN | REOPENED | INSPECTED | HARMLESS_TRIM | also_seen);
}

#[test]
fn pulsar_source_skips_no_message_silently() {
    check(
        Kind::Marker,
        Budget { appends: 2, rollovers: 1, moves: 1, restarts: 0, handovers: 0 },
        0,
    );
}

#[test]
#[ignore = "thorough: .ci/run"]
fn thorough_pulsar_source_skips_no_message_silently() {
    check(
        Kind::Marker,
        Budget { appends: 2, rollovers: 1, moves: 1, restarts: 1, handovers: 0 },
        0,
    );
}

#[test]
fn pulsar_source_takes_no_filtered_or_lost_message_for_a_marker() {
    for (kind, seen) in
        [(Kind::Filtered, UNDELIVERED), (Kind::Excused, 0), (Kind::Lost, UNREADABLE)]
    {
        check(kind, Budget { appends: 2, rollovers: 1, moves: 1, restarts: 0, handovers: 0 }, seen);
    }
}

#[test]
fn handovers_between_the_broker_and_the_bookies_skip_and_repeat_nothing() {
    let budget = Budget { appends: 3, rollovers: 1, moves: 0, restarts: 0, handovers: 1 };
    let report =
        explore(&Model::new(Kind::Marker, budget), 50_000_000).unwrap_or_else(|it| panic!("{it}"));
    assert_ne!(report.seen & FROM_BOOKIES, 0);
}

#[test]
#[ignore = "thorough: .ci/run"]
fn thorough_handovers_between_the_broker_and_the_bookies_skip_and_repeat_nothing() {
    let budget = Budget { appends: 2, rollovers: 1, moves: 1, restarts: 0, handovers: 1 };
    check(Kind::Marker, budget, FROM_BOOKIES);
}

#[test]
#[ignore = "large: .ci/full models"]
fn pulsar_source_skips_no_message_silently_in_three_ledgers() {
    check(
        Kind::Marker,
        Budget { appends: 2, rollovers: 2, moves: 1, restarts: 1, handovers: 0 },
        0,
    );
}
