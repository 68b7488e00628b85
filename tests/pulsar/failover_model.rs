//! Explores the machine that moves a remote subscription, with a consumer at the source, two-way
//! replication, markers at the remote, reordered copies, lost acknowledgements and restarts.
//! With indexes, receipts get lost, and the source trims its echoes before a sync can read them.

use std::collections::BTreeSet;

use georepl::cursor::{Place, Position};
use georepl::replicator::pulsar::__private::{CopyIndex, EchoIndex, take_copies, take_echoes};
use georepl::replicator::pulsar::failover::machine::{Acked, Ledgers, Machine, Scanned, Side};
use georepl::storage::{EntryId, LedgerId};
use georepl_tests::explore::{World, explore};

/// A message, numbered within its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Message {
    West(u8),
    East(u8),
    /// At the remote, which never delivers it.
    Marker,
}

#[derive(Clone, Copy, Debug)]
enum Action {
    PublishWest,
    PublishEast,
    WriteMarker,
    /// Copies the source's entry with this index.
    Copy(usize),
    /// The same, but the session ends before the receipt.
    CopyInDoubt(usize),
    /// Copies the remote's next local message to the source.
    Echo,
    Consume,
    /// Acknowledges the source's last entry, out of order.
    ConsumeLast,
    /// Reads the source's cursor.
    Poll,
    /// Reads the remote's cursor, scans, and sends acknowledgements.
    Sync,
    ApplyCumulative,
    ApplyIndividual,
    /// The remote's broker restarts with only its mark-delete, or with nothing.
    RollBack {
        keeps_mark_delete: bool,
    },
    Restart,
}

#[derive(Clone, Hash)]
struct Model {
    runs_max: usize,
    limits: [u8; 2],
    markers_left: u8,
    source: Vec<Message>,
    remote: Vec<Message>,
    /// The number of source entries that the consumer has acknowledged.
    consumed: usize,
    /// That number, and the source's length, at the last poll.
    polled: (usize, usize),
    /// The entry that it has acknowledged out of order, now and at the last poll.
    single: [Option<usize>; 2],
    has_singles: bool,
    /// The first entries of both topics, which an earlier cut-over has moved from the remote. The source
    /// trims them once they are consumed.
    handed_over: usize,
    acked: BTreeSet<usize>,
    machine: Option<Machine>,
    indexes: Option<(CopyIndex, EchoIndex)>,
    /// The source trims each entry once it is consumed.
    trims: bool,
    /// No receipt was lost, and no process has restarted.
    has_all_receipts: bool,
    cumulative: Option<usize>,
    individual: Vec<usize>,
    faults: u8,
    marks: u32,
}

const CUMULATIVE: u32 = 1;
const INDIVIDUAL: u32 = 2;
const ECHO_ACKED: u32 = 4;
const LOCAL_KEPT: u32 = 8;

/// Each ledger has two entries, and ledger IDs have holes.
fn position(index: usize) -> Position {
    Position::new(LedgerId(3 + 2 * (index as u64 / 2)), EntryId(index as u64 % 2))
}

fn index(at: Position) -> usize {
    (at.ledger.get() - 3 + at.entry.get()) as usize
}

fn place(entries: usize) -> Place {
    entries
        .checked_sub(1)
        .map_or_else(|| Place::before(position(0)), |last| Place::after(position(last)))
}

fn ledgers_of(log: &[Message]) -> Ledgers {
    Ledgers::new((1..=log.len()).filter(|n| n % 2 == 0 || *n == log.len()).map(place).collect())
}

impl Model {
    fn indexed(self) -> Self {
        Self { indexes: Some(<_>::default()), ..self }
    }

    fn copy(&mut self, at: usize, has_receipt: bool) {
        match &mut self.indexes {
            Some((copies, _)) if has_receipt => {
                copies.record(position(self.remote.len()), Some(position(at)), false);
            }
            Some((copies, _)) => copies.doubt(),
            None => {}
        }
        self.has_all_receipts &= has_receipt;
        self.remote.push(self.source[at]);
    }

    fn echo(&mut self) {
        let Some(message @ Message::East(number)) = self.next_echo() else { unreachable!() };
        if let Some((_, echoes)) = &mut self.indexes {
            let original = self.remote.iter().position(|it| *it == message).unwrap();
            echoes.record(position(self.source.len()), position(original), number.into(), false);
            echoes.advance(place(self.source.len() + 1));
        }
        self.source.push(message);
    }

    fn restart(&mut self) {
        (self.machine, self.faults) = (None, self.faults - 1);
        let Some((copies, echoes)) = &mut self.indexes else { return };
        let (source, remote) = (ledgers_of(&self.source), ledgers_of(&self.remote));
        let checkpoint = std::mem::take(copies).checkpoint(&source, &remote);
        copies.restore(&checkpoint, &source, &remote);
        let checkpoint = std::mem::take(echoes).checkpoint();
        echoes.start(0, place(self.source.len()));
        echoes.restore(&checkpoint);
        self.has_all_receipts = false;
    }

    fn new(runs_max: usize, limits: [u8; 2], faults: u8) -> Self {
        let (source, remote, acked, individual) = Default::default();
        let (consumed, polled, machine, cumulative, marks) = (0, (0, 0), None, None, 0);
        Self {
            runs_max,
            limits,
            markers_left: 0,
            source,
            remote,
            consumed,
            polled,
            single: [None; 2],
            has_singles: false,
            indexes: None,
            trims: false,
            has_all_receipts: true,
            handed_over: 0,
            acked,
            machine,
            cumulative,
            individual,
            faults,
            marks,
        }
    }

    fn published(&self) -> [u8; 2] {
        let west = self.source.iter().filter(|it| matches!(it, Message::West(_))).count();
        let east = self.remote.iter().filter(|it| matches!(it, Message::East(_))).count();
        [west as u8, east as u8]
    }

    fn next_echo(&self) -> Option<Message> {
        self.remote.iter().copied().find(|it| *it != Message::Marker && !self.source.contains(it))
    }

    fn is_consumed(&self, remote_index: usize) -> bool {
        let message = &self.remote[remote_index];
        self.source[..self.consumed].contains(message)
            || self.single[0].is_some_and(|index| self.source[index] == *message)
    }

    fn mark_delete(&self) -> usize {
        (0..).find(|index| !self.acked.contains(index)).unwrap()
    }

    fn sync(&mut self) {
        let range = |index: &usize| Place::before(position(*index))..Place::after(position(*index));
        let ranges = self.acked.range(self.mark_delete()..).map(range).collect();
        let mark_delete = place(self.mark_delete());
        let acked = Acked::new(mark_delete, ranges);
        let ledgers = ledgers_of(&self.remote);
        let machine =
            self.machine.get_or_insert_with(|| Machine::new(acked.clone(), None, self.runs_max));
        let individual = Vec::from_iter(self.single[1].iter().map(range));
        machine.on_individual(individual.clone(), individual);
        machine.on_cursor(acked);
        let handed_over = (0..self.handed_over).map(|index| range(&index)).collect();
        machine.on_handed_over(handed_over, place(self.handed_over));
        let source = &self.source[..self.polled.1];
        for (side, log, other) in
            [(Side::Remote, &*self.remote, &*self.source), (Side::Source, source, &*self.remote)]
        {
            for (index, message) in log.iter().enumerate() {
                let may_trim = self.trims || index < self.handed_over;
                if side == Side::Source && may_trim && index < self.consumed {
                    continue;
                }
                let is_copy = matches!(message, Message::West(_)) == (side == Side::Remote);
                let origin = other.iter().position(|it| it == message).filter(|_| is_copy);
                let (Message::West(number) | Message::East(number)) = *message else { continue };
                let entry = Scanned {
                    at: position(index),
                    origin: origin.map(position),
                    publish_time_ms: number.into(),
                };
                match (&mut self.indexes, side) {
                    (Some((copies, _)), Side::Remote) => {
                        take_copies(machine, copies, &ledgers);
                        if machine.scan_from(side).is_none_or(|from| from > Place::before(entry.at))
                        {
                            continue;
                        }
                        assert!(
                            !(is_copy && self.has_all_receipts) || log.contains(&Message::Marker),
                            "a copy is read back"
                        );
                        copies.record(entry.at, entry.origin, false);
                    }
                    (Some((_, echoes)), Side::Source)
                        if Place::before(entry.at) >= echoes.complete_from() =>
                    {
                        break;
                    }
                    (Some((_, echoes)), Side::Source) => {
                        take_echoes(machine, echoes, Place::before(entry.at), &ledgers)
                    }
                    (None, _) => {}
                }
                machine.on_entry(side, entry, &ledgers);
            }
        }
        if let Some((_, echoes)) = &mut self.indexes {
            take_echoes(machine, echoes, place(self.polled.1), &ledgers);
            echoes.prune(mark_delete);
        }
        let mut from = place(0);
        while let Some(at) = machine.blocker(from, place(self.polled.0), &ledgers)
            && self.remote[index(at)] == Message::Marker
        {
            machine.on_withheld(at);
            from = Place::after(at);
        }
        let acks = machine.decide(place(self.polled.0), &ledgers);
        // A new request replaces one that is still in flight, which is then lost.
        self.cumulative = acks.through.map(index);
        self.individual = acks.each.into_iter().map(index).collect();
    }
}

impl World for Model {
    type Action = Action;

    fn actions(&self) -> Vec<Action> {
        let [west, east] = self.published();
        let missing = (0..self.source.len()).filter(|at| !self.remote.contains(&self.source[*at]));
        let has_faults = self.faults > 0;
        // A trimmed echo is forgotten once the remote has acknowledged its original.
        let may_roll_back = has_faults && !self.trims;
        let others = [
            (Action::PublishWest, west < self.limits[0]),
            (Action::PublishEast, east < self.limits[1]),
            (Action::WriteMarker, self.markers_left > 0),
            (Action::Echo, self.next_echo().is_some()),
            (Action::Consume, self.consumed < self.source.len()),
            (
                Action::ConsumeLast,
                self.has_singles
                    && self.single[0].is_none()
                    && self.consumed + 1 < self.source.len(),
            ),
            (Action::Poll, true),
            (Action::Sync, true),
            (Action::ApplyCumulative, self.cumulative.is_some()),
            (Action::ApplyIndividual, !self.individual.is_empty()),
            (Action::RollBack { keeps_mark_delete: true }, may_roll_back),
            (Action::RollBack { keeps_mark_delete: false }, may_roll_back),
            (Action::Restart, has_faults),
        ];
        let in_doubt = missing.clone().next().filter(|_| has_faults && self.indexes.is_some());
        // A repaired entry is stored after its successor. A paused scan can delay its acknowledgement.
        let copies = missing.take(if self.runs_max > 1 { 2 } else { 1 }).map(Action::Copy);
        others
            .into_iter()
            .filter_map(|(action, is_enabled)| is_enabled.then_some(action))
            .chain(copies)
            .chain(in_doubt.map(Action::CopyInDoubt))
            .collect()
    }

    fn is_free(&self, action: Action) -> bool {
        matches!(
            action,
            Action::Poll | Action::Sync | Action::ApplyCumulative | Action::ApplyIndividual
        )
    }

    fn step(&mut self, action: Action) -> Result<(), String> {
        let [west, east] = self.published();
        self.marks = 0;
        match action {
            Action::PublishWest => self.source.push(Message::West(west)),
            Action::PublishEast => self.remote.push(Message::East(east)),
            Action::WriteMarker => {
                self.remote.push(Message::Marker);
                self.markers_left -= 1;
            }
            Action::Copy(at) => self.copy(at, true),
            Action::CopyInDoubt(at) => {
                self.copy(at, false);
                self.faults -= 1;
            }
            Action::Echo => self.echo(),
            Action::Consume => self.consumed += 1,
            Action::ConsumeLast => self.single[0] = Some(self.source.len() - 1),
            Action::Poll => {
                (self.polled, self.single[1]) =
                    ((self.consumed, self.source.len()), self.single[0]);
            }
            Action::Sync => self.sync(),
            Action::ApplyCumulative => {
                self.acked.extend(0..=self.cumulative.take().unwrap());
                self.marks = CUMULATIVE;
            }
            Action::ApplyIndividual => {
                self.acked.extend(self.individual.drain(..));
                self.marks = INDIVIDUAL;
            }
            Action::RollBack { keeps_mark_delete } => {
                self.acked = (0..if keeps_mark_delete { self.mark_delete() } else { 0 }).collect();
                self.faults -= 1;
            }
            Action::Restart => self.restart(),
        }
        let through = self.machine.as_ref().and_then(Machine::acked_through);
        if through > Some(place(self.consumed)) {
            return Err("the remote counts as ahead".into());
        }
        match self
            .acked
            .iter()
            .find(|at| !self.is_consumed(**at) && self.remote[**at] != Message::Marker)
        {
            Some(index) => Err(format!("a failover would miss {:?}", self.remote[*index])),
            None => Ok(()),
        }
    }

    /// The sync alone removes every repeat, and no marker holds the mark-delete position back.
    fn is_goal(&self) -> bool {
        (0..self.remote.len()).all(|index| self.acked.contains(&index) || !self.is_consumed(index))
            && self.remote.get(self.mark_delete()) != Some(&Message::Marker)
    }

    fn marks(&self) -> u32 {
        let is_local = |index: &usize| matches!(self.remote[*index], Message::East(_));
        let last = self.acked.last().copied().unwrap_or(0);
        let is_kept = (0..last).any(|index| is_local(&index) && !self.acked.contains(&index));
        self.marks
            | if self.acked.iter().any(is_local) { ECHO_ACKED } else { 0 }
            | if is_kept { LOCAL_KEPT } else { 0 }
    }
}

fn check(models: impl IntoIterator<Item = Model>) {
    for model in models {
        let report = explore(&model, 2_000_000).unwrap_or_else(|violation| panic!("{violation}"));
        println!("{:?}: {report}", model.limits);
        assert_eq!(report.seen, CUMULATIVE | INDIVIDUAL | ECHO_ACKED | LOCAL_KEPT);
    }
}

#[test]
fn failover_misses_nothing_and_a_sync_removes_every_repeat() {
    check([Model::new(9, [2, 1], 1), Model::new(1, [2, 1], 1)]);
}

#[test]
fn receipts_replace_the_reads_of_the_copies() {
    check([Model::new(9, [2, 1], 1).indexed(), Model::new(1, [2, 1], 0).indexed()]);
}

#[test]
fn echoes_that_the_source_has_trimmed_are_acknowledged() {
    check([Model { trims: true, ..Model::new(9, [1, 2], 1).indexed() }]);
}

#[test]
fn individual_acknowledgements_are_carried_and_do_not_make_the_remote_ahead() {
    check([Model { has_singles: true, ..Model::new(9, [2, 1], 0) }]);
}

#[test]
#[ignore = "thorough: .ci/run"]
fn thorough_individual_acknowledgements_are_carried_and_do_not_make_the_remote_ahead() {
    check(
        [([2, 1], 1), ([3, 1], 0)]
            .map(|(limits, faults)| Model { has_singles: true, ..Model::new(9, limits, faults) }),
    );
}

#[test]
fn move_back_acknowledges_the_trimmed_messages_and_no_others() {
    let moved = vec![Message::East(0), Message::East(1)];
    // A cut-over does not pause its scans.
    check([Model {
        source: moved.clone(),
        remote: moved,
        handed_over: 2,
        ..Model::new(usize::MAX, [1, 3], 0)
    }]);
}

#[test]
fn markers_at_the_remote_pin_no_subscription() {
    check([Model { markers_left: 1, ..Model::new(9, [2, 1], 0) }]);
}

#[test]
#[ignore = "thorough: .ci/run"]
fn thorough_markers_at_the_remote_pin_no_subscription() {
    check([Model { markers_left: 1, ..Model::new(1, [2, 1], 0) }]);
}

#[test]
#[ignore = "slow: .ci/full models"]
fn failover_misses_nothing_with_four_messages() {
    check([Model::new(9, [3, 1], 1), Model::new(1, [2, 2], 1)]);
}

#[test]
fn echo_from_before_the_remote_was_rebuilt_acknowledges_nothing() {
    let ledgers = Ledgers::new(vec![place(1)]);
    for (publish_time_ms, through) in [(5, None), (9, Some(position(0)))] {
        let mut machine = Machine::new(Acked::new(place(0), Vec::new()), None, 9);
        let local = Scanned { at: position(0), origin: None, publish_time_ms: 9 };
        machine.on_entry(Side::Remote, local, &ledgers);
        machine.on_entry(
            Side::Source,
            Scanned { origin: Some(position(0)), publish_time_ms, ..local },
            &ledgers,
        );
        assert_eq!(machine.decide(place(1), &ledgers).through, through);
    }
}
