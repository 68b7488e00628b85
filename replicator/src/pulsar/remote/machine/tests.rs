//! The machine among every order of events at a broker that behaves as Pulsar 4.2.4 does.

use std::collections::HashSet;

use georepl_storage::{EntryId, LedgerId};

use super::*;

const ENTRIES: u64 = 4;
const FAULTS: u8 = 3;

fn at(number: u64) -> Position {
    Position::new(LedgerId(7), EntryId(number))
}

fn entry(number: u64) -> Entry {
    Entry { position: at(number), checksum: 1, source_checksum: 2, bytes: 100, kind: Kind::Message }
}

fn id(index: usize) -> MessageId {
    MessageId { ledger_id: 3, entry_id: index as i64 }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Setting {
    order: Order,
    deduplicates: bool,
    /// Whether reading back finds anything.
    readable: bool,
    /// Whether sends land after their session's end.
    stragglers: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Answer {
    Receipt(u64, Option<MessageId>),
    Refused(u64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Offer,
    Store,
    Answer,
    Straggle,
    Reopen,
    Refuse,
    Cut,
    /// The broker forgets its marks with the link.
    Unload,
    /// The process ends, and so many acknowledgements were stored.
    Crash(u64),
}

const FAIR: [Step; 5] = [Step::Offer, Step::Store, Step::Answer, Step::Straggle, Step::Reopen];

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct World {
    setting: Setting,
    machine: Machine,
    acknowledged: u64,
    confirmed: BTreeSet<u64>,
    next: u64,
    identity: Identity,
    /// Sequence id, entry and name.
    sends: VecDeque<(u64, u64, Identity)>,
    stragglers: VecDeque<(u64, u64, Identity)>,
    answers: VecDeque<Answer>,
    log: Vec<u64>,
    marks: BTreeMap<Identity, u64>,
    /// None after a crash, which forgets counts.
    out_of_order: Option<u64>,
    faults: u8,
}

impl World {
    fn new(setting: Setting) -> Self {
        Self {
            setting,
            machine: Machine::new(setting.order, FIRST),
            acknowledged: 0,
            confirmed: BTreeSet::new(),
            next: 0,
            identity: Identity::Regular,
            sends: VecDeque::new(),
            stragglers: VecDeque::new(),
            answers: VecDeque::new(),
            log: Vec::new(),
            marks: BTreeMap::new(),
            out_of_order: Some(0),
            faults: FAULTS,
        }
    }

    /// None if the step is not possible.
    fn take(&mut self, step: Step) -> Option<()> {
        self.faults = self.faults.checked_sub(u8::from(!FAIR.contains(&step)))?;
        match step {
            Step::Offer => self.offer()?,
            Step::Store => {
                let (_, number, identity) = self.sends.pop_front()?;
                let stored = self.store(number, identity);
                self.answers.push_back(Answer::Receipt(number, stored));
            }
            Step::Straggle => {
                let (_, number, identity) = self.stragglers.pop_front()?;
                self.store(number, identity);
            }
            // A refusal does not wait for the bookies, as the receipts before it do.
            Step::Refuse => self.answers.push_front(Answer::Refused(self.sends.pop_front()?.0)),
            Step::Answer => match self.answers.pop_front()? {
                Answer::Receipt(number, id) => self.machine.receipt(Subject::Entry(at(number)), id),
                Answer::Refused(sequence) => self.machine.refused(sequence, "no".into()),
            },
            Step::Reopen => {
                let is_drained = self.sends.is_empty() && self.answers.is_empty();
                (self.machine.has_failed() && is_drained).then(|| self.reopen())?;
            }
            Step::Cut => self.reopen(),
            Step::Unload => {
                self.marks.clear();
                self.reopen();
            }
            Step::Crash(stored) => {
                self.machine = Machine::new(self.setting.order, FIRST);
                (self.acknowledged, self.out_of_order) = (stored, None);
                self.reopen();
            }
        }
        self.hear();
        Some(())
    }

    fn offer(&mut self) -> Option<()> {
        let number = Some(self.next).filter(|next| *next < ENTRIES)?;
        match self.machine.offer(number.checked_sub(1).map(at), entry(number)) {
            Verdict::Send(sequence) => {
                self.sends.push_back((sequence, number, self.identity));
                self.next += 1;
            }
            Verdict::Answered => self.next += 1,
            Verdict::Wait => return None,
            Verdict::Become(identity) => self.identity = identity,
            Verdict::ReadBack(Search::Behind { anchor, .. }) if self.setting.readable => {
                let copies = self.log.iter().enumerate().map(|(i, n)| (id(i), (at(*n), 1)));
                let copies = copies.filter(|(id, _)| Some(*id) > anchor).collect();
                let end = self.log.len().checked_sub(1).map_or(MessageId::NONE, id);
                self.machine.read_back(Found { copies, end: Some(end), is_whole: true });
            }
            Verdict::ReadBack(_) => self.machine.read_back(Found::default()),
        }
        Some(())
    }

    fn store(&mut self, number: u64, identity: Identity) -> Option<MessageId> {
        if self.setting.deduplicates {
            if self.marks.get(&identity) >= Some(&number) {
                return None;
            }
            self.marks.insert(identity, number);
        }
        self.log.push(number);
        Some(id(self.log.len() - 1))
    }

    fn reopen(&mut self) {
        let sends = mem::take(&mut self.sends);
        if self.setting.stragglers {
            self.stragglers = sends;
        }
        self.answers.clear();
        self.confirmed.clear();
        let held = self.machine.begin().map_or(0, |held| held.position.entry.get() + 1);
        self.acknowledged = self.acknowledged.max(held);
        (self.next, self.identity) = (self.acknowledged, Identity::Regular);
    }

    fn hear(&mut self) {
        let report = self.machine.take_report();
        self.out_of_order = self.out_of_order.map(|count| count + report.irregular.out_of_order);
        for receipt in report.receipts {
            assert!(!matches!(receipt, Receipt::Gap(_)), "{self:#?}");
            if let Receipt::Published(at) | Receipt::Duplicate(at) = receipt {
                self.confirmed.insert(at.entry.get());
            }
        }
        while self.confirmed.remove(&self.acknowledged) {
            self.acknowledged += 1;
        }
    }

    fn late(&self) -> u64 {
        let is_late = |(index, number): &(usize, &u64)| {
            let before = &self.log[..*index];
            !before.contains(number) && before.iter().any(|other| other > number)
        };
        self.log.iter().enumerate().filter(is_late).count() as u64
    }

    fn check(&self) {
        let mut confirmed = (0..self.acknowledged).chain(self.confirmed.iter().copied());
        assert!(confirmed.all(|number| self.log.contains(&number)), "lost: {self:#?}");
        assert!(self.setting.order != Order::Strict || self.late() == 0, "late: {self:#?}");
        if self.setting.readable && !self.setting.stragglers {
            let distinct: HashSet<_> = self.log.iter().collect();
            assert_eq!(distinct.len(), self.log.len(), "repeated: {self:#?}");
            let counted = self.out_of_order.filter(|_| self.acknowledged == ENTRIES);
            assert!(counted.is_none_or(|count| count == self.late()), "miscounted: {self:#?}");
        }
        let mut calm = self.clone();
        let ends = FAIR.iter().cycle().take(500).any(|step| {
            calm.take(*step);
            calm.acknowledged == ENTRIES
        });
        assert!(ends, "it does not get on by itself: {self:#?}");
    }

    /// Checks every state, and returns them.
    fn explore(self) -> HashSet<Self> {
        let (mut seen, mut open) = (HashSet::new(), VecDeque::from([self]));
        while let Some(world) = open.pop_front() {
            world.check();
            let crashes = (0..=world.acknowledged).map(Step::Crash);
            for step in
                FAIR.into_iter().chain([Step::Refuse, Step::Cut, Step::Unload]).chain(crashes)
            {
                let mut next = world.clone();
                if next.take(step).is_some() && seen.insert(next.clone()) {
                    open.push_back(next);
                }
            }
        }
        seen
    }
}

const USUAL: Setting =
    Setting { order: Order::Pipelined, deduplicates: true, readable: true, stragglers: false };

#[test]
fn in_every_interleaving_each_entry_arrives_once_and_what_is_late_is_counted() {
    for deduplicates in [true, false] {
        let seen = World::new(Setting { deduplicates, ..USUAL }).explore();
        assert!(seen.iter().any(|world| world.out_of_order == Some(2)));
        println!("deduplication {deduplicates}: {} states", seen.len());
    }
}

#[test]
fn nothing_is_lost_where_the_topic_cannot_be_read_or_old_sends_land_late() {
    for order in [Order::Pipelined, Order::Strict] {
        for (readable, stragglers) in [(false, false), (true, true), (false, true)] {
            let setting = Setting { order, readable, stragglers, ..USUAL };
            let seen = World { faults: 2, ..World::new(setting) }.explore();
            assert!(seen.iter().any(|world| world.machine.denied.is_some()), "{setting:?}");
            println!("{setting:?}: {} states", seen.len());
        }
    }
}

#[test]
fn marks_that_an_earlier_source_has_left_swallow_nothing() {
    for order in [Order::Pipelined, Order::Strict] {
        let marks = [(Identity::Regular, 2), (Identity::Repair(1), 99)].into();
        let seen = World { marks, faults: 2, ..World::new(Setting { order, ..USUAL }) }.explore();
        assert!(seen.iter().any(|world| world.identity == Identity::Repair(2)));
    }
}

#[test]
fn entries_that_reuse_the_positions_of_lost_ones_arrive_in_order() {
    for last_lost in 0..ENTRIES {
        let marks = [(Identity::Regular, last_lost)].into();
        let mut world = World { marks, faults: 0, ..World::new(USUAL) };
        let lost = (0..=last_lost).map(|number| (id(number as usize), (at(number), 9)));
        world.machine.read_back(Found { copies: lost.collect(), end: None, is_whole: true });
        let seen = world.explore();
        assert!(seen.iter().all(|world| world.log.is_sorted()), "{last_lost}");
    }
}

/// A machine whose first entry, of 100 bytes, is stored.
fn under_way() -> Machine {
    let mut machine = Machine::new(Order::Pipelined, FIRST);
    machine.read_back(Found::default());
    assert_eq!(machine.offer(None, entry(0)), Verdict::Send(0));
    assert_eq!(machine.offer(Some(at(0)), entry(1)), Verdict::Wait);
    machine.receipt(Subject::Entry(at(0)), Some(id(0)));
    machine.take_report();
    machine
}

#[test]
fn nothing_follows_a_chunk_or_an_entry_of_a_new_size_before_its_answer() {
    for (second, third) in [
        (Entry { bytes: 125, ..entry(1) }, Verdict::Send(2)),
        (Entry { bytes: 126, ..entry(1) }, Verdict::Wait),
        (Entry { kind: Kind::Chunk, ..entry(1) }, Verdict::Wait),
    ] {
        let mut machine = under_way();
        assert_eq!(machine.offer(Some(at(0)), second), Verdict::Send(1));
        assert_eq!(machine.offer(Some(at(1)), entry(2)), third, "{second:?}");
    }
}

#[test]
fn after_a_refusal_no_size_is_trusted_that_was_not_stored() {
    let mut machine = under_way();
    machine.offer(Some(at(0)), Entry { bytes: 110, ..entry(1) });
    machine.refused(1, "too long".into());
    assert_eq!(machine.offer(Some(at(1)), entry(2)), Verdict::Wait);
    // It went to quarantine.
    machine.begin();
    machine.offer(Some(at(0)), entry(2));
    machine.receipt(Subject::Entry(at(2)), Some(id(1)));
    assert_eq!(machine.offer(Some(at(2)), Entry { bytes: 101, ..entry(3) }), Verdict::Send(1));
    assert_eq!(machine.offer(Some(at(3)), entry(4)), Verdict::Wait);
}

#[test]
fn sends_that_are_stored_after_the_read_back_cost_one_reported_repeat() {
    use Step::{Answer, Crash, Cut, Offer, Store, Straggle};
    for end in [Cut, Crash(1)] {
        let mut world = World::new(Setting { deduplicates: false, stragglers: true, ..USUAL });
        let lost = [Offer, Offer, Store, Answer, Offer, Offer, Offer, end];
        let resent = [Offer, Offer, Straggle, Straggle, Straggle, Store, Answer];
        lost.into_iter().chain(resent).for_each(|step| world.take(step).unwrap());
        assert!(world.machine.follow_up().is_some(), "no further entry is needed");
        world.offer().unwrap();
        assert_eq!(world.machine.report.irregular.unresolved_doubts, 1);
        assert_eq!(world.machine.follow_up(), None);
        (2..ENTRIES).for_each(|_| world.take(Offer).unwrap());
        assert_eq!((world.acknowledged, &world.log[..]), (ENTRIES, &[0, 1, 2, 3, 1][..]));
    }
}

#[test]
fn receipt_of_a_marker_confirms_no_message() {
    let mut machine = under_way();
    machine.offer(Some(at(0)), entry(1));
    machine.offer(Some(at(1)), Entry { kind: Kind::Marker, ..entry(2) });
    (0..4).for_each(|sequence| machine.receipt(Subject::Marker { sequence }, Some(id(1))));
    assert_eq!(machine.take_report().receipts, [Receipt::Published(at(2))]);
}

#[test]
fn copy_of_another_entry_or_of_an_earlier_incarnation_proves_nothing() {
    let verdict = |incarnation, copies: &[(u64, u32)]| {
        let mut machine = Machine::new(Order::Pipelined, Incarnation(incarnation));
        let copies = copies.iter().enumerate().map(|(i, (n, sum))| (id(i), (at(*n), *sum)));
        machine.read_back(Found { copies: copies.collect(), end: None, is_whole: true });
        machine.offer(Some(at(0)), entry(1))
    };
    assert_eq!(verdict(1, &[(0, 1), (1, 1)]), Verdict::Answered);
    assert_eq!(verdict(1, &[(0, 1), (1, 9)]), Verdict::Become(Identity::Repair(1)));
    assert_eq!(verdict(2, &[(0, 1), (1, 1), (3, 1), (2, 1)]), Verdict::Answered, "a repair");
    assert_eq!(verdict(2, &[(0, 1), (1, 1), (0, 1)]), Verdict::Send(0));
    assert_eq!(verdict(2, &[(0, 1), (1, 1), (0, 1), (1, 1)]), Verdict::Answered);
}
