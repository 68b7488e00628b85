//! The state machine that recovers one ledger. It has no clock or I/O.
//!
//! ```text
//!   Marking ──────► Fencing ───────────► Scanning ────────────────► Measuring ────► Closing ──► closed
//!   metadata is     fencing LAC reads,   fencing reads, decided in  the length, if  metadata is
//!   in recovery     until coverage       order; write-backs to AQ   nothing was     closed
//!      │                │                unpublished ensembles      found              │
//!      │                └── too few ──┐      └── unknown, AQ lost ──┐                  │
//!      └── closed already: adopted    └──────► failed, the ledger stays in recovery    └── closed by another: adopted
//! ```
//!
//! Invariants:
//!
//! 1. Every deciding read goes to the bookies in the frozen metadata, as it was when the ledger
//!    entered recovery.
//! 2. Entries are decided in order, each once. Nothing after the first absent entry is written
//!    back.
//! 3. An entry is absent only if WQ - AQ + 1 distinct bookies have responded so after they were
//!    fenced. An unknown outcome or a corrupt replica never makes it absent.
//! 4. A write-back has the bytes that were found. Write-backs are confirmed in order, at AQ
//!    replicas in the ensembles that the closed metadata will name. No other client sees those
//!    ensembles before the close. A lost entry has no bytes to write back, and is confirmed without
//!    a write.
//! 5. The ledger is closed once, from the recovery state, after the last confirmed entry. The first
//!    close is final.
//! 6. At most one metadata request is in flight.
//!
//! Any number of recoveries may run at once. One that stops part-way leaves nothing for the next to
//! clean up.
//!
//! The driver must respond to each `Record` once, send each `Submit`, and pass in every response,
//! however late. It calls `handle` with `Wake` at `wake_at`, and stops at `Closed` or `Failed`.

mod scanning;

use std::collections::{BTreeMap, VecDeque};
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use super::existence::{EntryRead, Existence, Whom};
use super::fencing::Fencing;
use super::request::{Outbox, Question, Turn, question_and_slot};
use super::write_back::WriteBack;
use super::{ClosedBy, Error, Progress, Recovered};
use crate::config::RecoveryStart;
use crate::entry::{DigestType, Digester, MasterKey, Password};
use crate::id::{BookieId, EntryId, Instance, LedgerId};
use crate::metadata::{
    LedgerEnd, LedgerMetadata, LedgerState, LengthIs, RecordAnswer, RecordRequest, Version,
};
use crate::placement::Placement;
use crate::quorum::{Coverage, LacQuorum, Slot, SlotSet};
use crate::registry::RegisteredBookie;
use crate::time::Time;
use crate::transport::{BookieError, HELD_BACK_FOR, Request, Response};
use crate::trust::Trust;

/// How often the store may be asked again, after no answer or a conflict, before the caller is.
const RECORD_ATTEMPTS_MAX: u8 = 16;

/// How long the second attempt after a failure waits. Each further one waits twice as long, up to the other.
const PAUSE_FIRST: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// How long after the store had no record it is asked again: long enough for one that lags a little.
const PAUSE_ABSENT: Duration = Duration::from_millis(250);

/// How often the last confirmed entry, or one shortly before it, is looked for, each time by the newest record, before
/// its length is given up.
const LENGTH_ATTEMPTS_MAX: u8 = 3;

/// What a recovery is made of.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Config {
    /// The ledger.
    pub ledger: LedgerId,
    /// Its password.
    pub password: Password,
    /// What digests its entries have, if its record does not say.
    pub unrecorded_digest: DigestType,
    /// How long a bookie may take to answer one request before it has failed for it.
    pub request_timeout: Duration,
    /// Where it begins to look for entries.
    pub start: RecoveryStart,
    /// How many entries may be looked for or written back at once, at least 1; fewer are while it is not known that
    /// they are small. More: a long tail is recovered faster. Fewer: less memory, and fewer reads behind the end for
    /// nothing.
    pub entries_in_flight_max: usize,
}

/// All that can happen to a recovery.
#[derive(Debug)]
pub enum Input<'a> {
    /// The answer to the last [`Output::Record`].
    Record(RecordAnswer),
    /// Responses of bookies: late, repeated and foreign ones too. The buffer is emptied and keeps its capacity.
    Responses(&'a mut Vec<Response>),
    /// The registered bookies now, those first that should first replace a failed one.
    Registry(Arc<[RegisteredBookie]>),
    /// `wake_at` has come.
    Wake,
}

/// All that a recovery can ask for.
#[derive(Debug, PartialEq, Eq)]
pub enum Output {
    /// Ask the store this about the ledger's record.
    Record(RecordRequest),
    /// Send these requests.
    Submit {
        /// To this bookie.
        bookie: BookieId,
        /// In this order.
        requests: Vec<Request>,
    },
    /// The ledger is closed, and the recovery has ended.
    Closed(Recovered),
    /// The recovery has ended without.
    Failed(Error),
}

/// The recovery of one ledger: one input, then outputs until there is none, then the next input. It begins with
/// outputs.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Machine {
    config: Config,
    key: MasterKey,
    /// As the record says, once it is known.
    digester: Digester,
    registry: Arc<[RegisteredBookie]>,
    /// Bookies whose responses count although their instance has changed.
    intact: Vec<BookieId>,
    trust: Trust,
    placement: Placement,
    phase: Phase,
    progress: Progress,
    attempts_left: u8,
    absence: Absence,
    question: Option<RecordRequest>,
    /// When to read the record again; none while that is not put off.
    read_at: Option<Time>,
    /// What overloaded bookies have refused, and when they are asked again. It stays as overdue as it was.
    held_back: Option<(Time, Vec<(Question, Slot)>)>,
    outbox: Outbox,
    last_word: Option<Result<Recovered, Error>>,
}

/// Whether the store has said that there is no record, since it last had one. It may answer with what was there earlier,
/// also with nothing, and whoever believes it gives up what the ledger holds: it has to say so twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Absence {
    NotSaid,
    SaidOnce,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Phase {
    /// With the record that is being written, if the record is not only being read.
    Marking(Option<Arc<LedgerMetadata>>),
    Fencing(Frozen, Fencing),
    Scanning(Scanning),
    Measuring(Measuring),
    Closing(Closing),
    Ended,
}

/// The record in recovery, by which bookies are asked until the end is known.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Frozen {
    record: Arc<LedgerMetadata>,
    version: Version,
}

/// Finding the end and writing back what is found on the way.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Scanning {
    frozen: Frozen,
    fencing: Fencing,
    /// The entries that are looked for, from the first undecided one on, without gaps.
    reads: VecDeque<EntryRead>,
    /// The entry to look for next; none once the end is known.
    next: Option<EntryId>,
    /// The members that were asked alone for an entry, and gave no good copy soon.
    lacking: SlotSet,
    writing: WriteBack,
}

/// What the closing record will say.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Ending {
    last_entry: Option<EntryId>,
    ensembles: BTreeMap<EntryId, Vec<BookieId>>,
    joined: BTreeMap<BookieId, Instance>,
}

/// Looking for the length at the last confirmed entry, by the newest record: it may have been moved.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Measuring {
    ending: Ending,
    entry: EntryId,
    attempts_left: u8,
    /// The record and the reads by it; none while the record is asked for.
    reading: Option<(Frozen, EntryRead)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Closing {
    ending: Ending,
    length: u64,
    length_is: LengthIs,
    /// The record that is being written; none while the record is asked for.
    written: Option<Arc<LedgerMetadata>>,
}

impl Machine {
    /// A recovery that first asks for the record. `registry` as in [`Input::Registry`].
    ///
    /// # Panics
    /// If no entry may be in flight.
    #[must_use]
    pub fn new(config: Config, registry: Arc<[RegisteredBookie]>) -> Self {
        assert!(config.entries_in_flight_max > 0, "a recovery looks for one entry at least");
        Self {
            key: MasterKey::of(&config.password),
            digester: Digester::default(),
            config,
            registry,
            intact: Vec::new(),
            trust: Trust::default(),
            placement: Placement::default(),
            phase: Phase::Marking(None),
            progress: Progress::default(),
            attempts_left: RECORD_ATTEMPTS_MAX,
            absence: Absence::NotSaid,
            question: Some(RecordRequest::Read),
            read_at: None,
            held_back: None,
            outbox: Outbox::new(),
            last_word: None,
        }
    }

    /// Assumes that these bookies have all their data, even if their instance has changed. If one of
    /// them was wiped, the recovery can close the ledger before an acknowledged entry.
    #[must_use]
    pub fn assume_intact(self, bookies: Vec<BookieId>) -> Self {
        Self { intact: bookies, ..self }
    }

    /// Chooses replacement bookies by these racks.
    #[must_use]
    pub fn with_placement(self, placement: Placement) -> Self {
        Self { placement, ..self }
    }

    /// Whether the next record decides which bookies are fenced. The driver then calls [`set_trust`](Self::set_trust)
    /// for that record before it passes the record on.
    #[cfg(feature = "io")]
    pub(super) const fn needs_trust(&self) -> bool {
        matches!(self.phase, Phase::Marking(_))
    }

    #[cfg(feature = "io")]
    pub(super) fn set_trust(&mut self, trust: Trust) {
        self.trust = trust;
    }

    /// Takes one input. Drain [`poll_output`](Self::poll_output) before the next one.
    pub fn handle(&mut self, now: Time, input: Input<'_>) {
        match input {
            Input::Record(answer) => self.on_record(now, answer),
            Input::Responses(responses) => {
                for response in responses.drain(..) {
                    self.on_response(now, response);
                }
            }
            Input::Registry(registry) => {
                self.registry = registry;
                self.with_turn(now, |phase, turn| {
                    if let Phase::Scanning(Scanning { frozen, writing, .. }) = phase {
                        writing.repair(turn, &frozen.record);
                    }
                    Ok(())
                });
            }
            Input::Wake => self.on_wake(now),
        }
        self.advance(now);
    }

    /// The next thing to do, none when everything has been said.
    pub fn poll_output(&mut self) -> Option<Output> {
        if let Some((bookie, requests)) = self.outbox.pop_first() {
            return Some(Output::Submit { bookie, requests });
        }
        if let Some(question) = self.question.take() {
            return Some(Output::Record(question));
        }
        self.last_word.take().map(|outcome| match outcome {
            Ok(recovered) => Output::Closed(recovered),
            Err(error) => Output::Failed(error),
        })
    }

    /// When to call `handle` with [`Input::Wake`]; none while neither a bookie nor the next attempt is waited for.
    #[must_use]
    pub fn wake_at(&self) -> Option<Time> {
        let of_bookies = match &self.phase {
            Phase::Fencing(_, fencing) => Some(fencing.wake_at()),
            Phase::Scanning(scanning) => {
                let reads = scanning.reads.iter().filter_map(EntryRead::wake_at).min();
                reads.into_iter().chain(scanning.writing.wake_at()).min()
            }
            Phase::Measuring(Measuring { reading: Some((_, read)), .. }) => read.wake_at(),
            Phase::Marking(_) | Phase::Measuring(_) | Phase::Closing(_) | Phase::Ended => None,
        };
        of_bookies
            .into_iter()
            .chain(self.read_at)
            .chain(self.held_back.as_ref().map(|(at, _)| *at))
            .min()
    }

    /// How far it has come.
    #[must_use]
    pub const fn progress(&self) -> Progress {
        self.progress
    }

    /// Shifts all times so that `now` becomes zero: situations that differ by the time of day alone become equal.
    pub fn renumber(&mut self, now: Time) {
        self.read_at = self.read_at.map(|at| Time::ZERO + at.saturating_since(now));
        self.held_back.iter_mut().for_each(|(at, _)| *at = Time::ZERO + at.saturating_since(now));
        match &mut self.phase {
            Phase::Fencing(_, fencing) => fencing.renumber(now),
            Phase::Scanning(Scanning { fencing, reads, writing, .. }) => {
                fencing.renumber(now);
                reads.iter_mut().for_each(|read| read.renumber(now));
                writing.renumber(now);
            }
            Phase::Measuring(Measuring { reading: Some((_, read)), .. }) => read.renumber(now),
            Phase::Marking(_) | Phase::Measuring(_) | Phase::Closing(_) | Phase::Ended => {}
        }
    }

    fn on_record(&mut self, now: Time, answer: RecordAnswer) {
        let ledger = self.config.ledger;
        match answer {
            RecordAnswer::Found(record, version) => {
                self.absence = Absence::NotSaid;
                self.on_found(now, Frozen { record, version });
            }
            RecordAnswer::Written(version) => self.on_written(now, version),
            RecordAnswer::Missing => match self.absence {
                Absence::NotSaid => {
                    self.absence = Absence::SaidOnce;
                    self.ask_again(
                        now,
                        PAUSE_ABSENT,
                        "the metadata exists in some reads and not in others".into(),
                    );
                }
                Absence::SaidOnce => self.fail(Error::NoSuchLedger { ledger }),
            },
            RecordAnswer::Unusable(reason) => self.fail(Error::Unusable { ledger, reason }),
            RecordAnswer::Conflict => {
                self.ask_again(now, Duration::ZERO, "other clients keep changing it".into());
            }
            // A write may have been carried out or not; the next decision starts from what is there.
            RecordAnswer::Unknown(reason) => self.ask_again(now, Duration::ZERO, reason),
        }
    }

    /// Reads the record again: the first time at once, because it was only news that was missed, and then after pauses,
    /// because the store or those who compete for the record need time. Never before `pause_min`.
    fn ask_again(&mut self, now: Time, pause_min: Duration, reason: Arc<str>) {
        if let Phase::Ended = self.phase {
            return;
        }
        match self.attempts_left.checked_sub(1) {
            Some(left) => {
                self.attempts_left = left;
                let pause = match RECORD_ATTEMPTS_MAX - left {
                    1 => Duration::ZERO,
                    attempt => PAUSE_FIRST * 2u32.saturating_pow(u32::from(attempt) - 2),
                };
                match pause.min(PAUSE_MAX).max(pause_min) {
                    Duration::ZERO => self.question = Some(RecordRequest::Read),
                    pause => self.read_at = Some(now + pause),
                }
            }
            None => self.fail(Error::Metadata { ledger: self.config.ledger, reason }),
        }
    }

    fn on_found(&mut self, now: Time, found: Frozen) {
        let ledger = self.config.ledger;
        if let Phase::Marking(_) = self.phase {
            let Config { password, unrecorded_digest, .. } = &self.config;
            if !found.record.admits(password) {
                return self.fail(Error::WrongPassword { ledger });
            }
            self.digester = found.record.digester(*unrecorded_digest, password);
        }
        if let LedgerState::Closed(_) = found.record.state() {
            return self.close(found, ClosedBy::Another);
        }
        let is_open = found.record.state() == LedgerState::Open;
        match &self.phase {
            Phase::Marking(_) if is_open => {
                let marked = found.record.in_recovery().expect("an open ledger can be recovered");
                let record = Arc::new(marked.with_witnesses(&self.trust.proven));
                self.phase = Phase::Marking(Some(record.clone()));
                self.question = Some(RecordRequest::Write { record, expected: found.version });
            }
            Phase::Marking(_) => self.begin_fencing(now, found),
            Phase::Measuring(_) | Phase::Closing(_) if is_open => {
                let reason = "it is open again".into();
                self.fail(Error::Tampered { ledger, reason });
            }
            Phase::Measuring(_) => self.with_turn(now, |phase, turn| {
                if let Phase::Measuring(Measuring { entry, reading, .. }) = phase {
                    let question = Question::Length(*entry);
                    let mut read = EntryRead::new(&found.record, question, *entry, None);
                    read.ask(turn, &found.record, Whom::All);
                    *reading = Some((found, read));
                }
                Ok(())
            }),
            Phase::Closing(_) => self.write_end(found),
            // Nothing was asked.
            Phase::Fencing(..) | Phase::Scanning(_) | Phase::Ended => {}
        }
    }

    fn on_written(&mut self, now: Time, version: Version) {
        match &mut self.phase {
            Phase::Marking(written) => {
                if let Some(record) = written.take() {
                    self.begin_fencing(now, Frozen { record, version });
                }
            }
            Phase::Closing(Closing { written, length_is, .. }) => {
                let length = *length_is;
                if let Some(record) = written.take() {
                    self.close(Frozen { record, version }, ClosedBy::ThisRecovery { length });
                }
            }
            Phase::Fencing(..) | Phase::Scanning(_) | Phase::Measuring(_) | Phase::Ended => {}
        }
    }

    fn begin_fencing(&mut self, now: Time, frozen: Frozen) {
        self.with_turn(now, |phase, turn| {
            let fencing = Fencing::send(turn, &frozen.record);
            *phase = Phase::Fencing(frozen, fencing);
            Ok(())
        });
    }

    fn on_response(&mut self, now: Time, response: Response) {
        let (question, slot) = question_and_slot(response.id);
        if response.result == Err(BookieError::TooManyRequests) && self.phase != Phase::Ended {
            let (_, held) = self.held_back.get_or_insert_with(|| (now + HELD_BACK_FOR, Vec::new()));
            return held.push((question, slot));
        }
        self.with_turn(now, |phase, turn| match phase {
            Phase::Fencing(frozen, fencing) => match question {
                Question::Fence => fencing.on_response(turn, &frozen.record, slot, response),
                _ => Ok(()),
            },
            Phase::Scanning(scanning) => {
                scanning.on_response(turn, (question, slot), response);
                Ok(())
            }
            Phase::Measuring(Measuring { reading: Some((found, read)), .. }) => {
                if question == Question::Length(read.entry()) {
                    read.on_response(turn, &found.record, slot, response);
                }
                Ok(())
            }
            Phase::Marking(_) | Phase::Measuring(_) | Phase::Closing(_) | Phase::Ended => Ok(()),
        });
    }

    fn on_wake(&mut self, now: Time) {
        if self.read_at.take_if(|at| *at <= now).is_some() {
            self.question = Some(RecordRequest::Read);
        }
        self.with_turn(now, |phase, turn| {
            match phase {
                Phase::Fencing(frozen, fencing) => fencing.on_time(&frozen.record, now),
                Phase::Scanning(Scanning { frozen, reads, writing, .. }) => {
                    reads.iter_mut().for_each(|read| read.on_time(now));
                    writing.on_time(turn, &frozen.record);
                }
                Phase::Measuring(Measuring { reading: Some((_, read)), .. }) => read.on_time(now),
                Phase::Marking(_) | Phase::Measuring(_) | Phase::Closing(_) | Phase::Ended => {}
            }
            Ok(())
        });
        if let Some((_, held)) = self.held_back.take_if(|(at, _)| *at <= now) {
            held.into_iter().for_each(|(question, slot)| self.repeat(now, question, slot));
        }
    }

    /// Sends a request again, if its answer is still waited for.
    fn repeat(&mut self, now: Time, question: Question, slot: Slot) {
        self.with_turn(now, |phase, turn| {
            match (phase, question) {
                (Phase::Fencing(frozen, fencing), Question::Fence) => {
                    fencing.repeat(turn, &frozen.record, slot)
                }
                (Phase::Scanning(scanning), _) => scanning.repeat(turn, question, slot),
                (
                    Phase::Measuring(Measuring { reading: Some((found, read)), .. }),
                    Question::Length(_),
                ) => {
                    read.repeat(turn, &found.record, slot);
                }
                _ => {}
            }
            Ok(())
        });
    }

    /// Goes from phase to phase as far as what is known allows.
    fn advance(&mut self, now: Time) {
        let ledger = self.config.ledger;
        if let Phase::Fencing(Frozen { record, .. }, fencing) = &self.phase {
            match fencing.coverage(record) {
                Coverage::Reached(proof) => self.begin_scanning(proof),
                Coverage::Possible => {}
                Coverage::Impossible => {
                    let answers = fencing.failures(record);
                    self.fail(Error::Fencing { ledger, answers });
                }
            }
        }
        let entries_max = self.config.entries_in_flight_max;
        self.with_turn(now, |phase, turn| match phase {
            Phase::Scanning(scanning) => scanning.advance(turn, entries_max),
            _ => Ok(()),
        });
        if let Phase::Scanning(scanning) = &self.phase {
            self.progress = scanning.progress();
            if scanning.has_ended() {
                self.end_scanning(now);
            }
        }
        if let Phase::Measuring(_) = self.phase {
            self.measure();
        }
    }

    fn begin_scanning(&mut self, proof: LacQuorum) {
        let phase = mem::replace(&mut self.phase, Phase::Ended);
        let Phase::Fencing(frozen, fencing) = phase else {
            unreachable!("only fencing is covered");
        };
        let lac = match self.config.start {
            RecoveryStart::LastAddConfirmed => fencing.last_add_confirmed(proof, &frozen.record),
            RecoveryStart::LastKey => frozen.record.lac_floor(),
        };
        let writing = WriteBack::new(&frozen.record, lac);
        let (reads, next) = (VecDeque::new(), Some(EntryId::following(lac)));
        let lacking = SlotSet::default();
        self.phase = Phase::Scanning(Scanning { frozen, fencing, reads, next, lacking, writing });
    }

    /// The end is known and everything before it is written back.
    fn end_scanning(&mut self, now: Time) {
        self.with_turn(now, |phase, turn| {
            if let Phase::Scanning(Scanning { frozen, fencing, .. }) = phase {
                fencing.fence_the_others(turn, &frozen.record);
            }
            Ok(())
        });
        let phase = mem::replace(&mut self.phase, Phase::Ended);
        let Phase::Scanning(Scanning { frozen, writing, .. }) = phase else {
            unreachable!("only a scan ends so");
        };
        let (last_entry, written, behind) =
            (writing.confirmed(), writing.written(), writing.behind());
        let (ensembles, joined) = writing.into_ensembles();
        let ending = Ending { last_entry, ensembles, joined };
        match (written, behind) {
            (Some(end), _) => self.begin_closing(ending, end, frozen),
            (None, None) => self.begin_closing(ending, LedgerEnd::default(), frozen),
            (None, Some(entry)) => {
                let attempts_left = LENGTH_ATTEMPTS_MAX - 1;
                self.question = Some(RecordRequest::Read);
                self.phase =
                    Phase::Measuring(Measuring { ending, entry, attempts_left, reading: None });
            }
        }
    }

    /// Takes the length from the header of the last entry, never from a later one: that may not be part of the ledger. If
    /// that is lost, the one before it shows how long the ledger is at least.
    fn measure(&mut self) {
        let phase = mem::replace(&mut self.phase, Phase::Ended);
        let Phase::Measuring(mut measuring) = phase else {
            unreachable!("only what is measured is");
        };
        let existence =
            measuring.reading.as_ref().map(|(found, read)| read.existence(&found.record));
        match (existence, measuring.reading.take()) {
            (Some(Existence::Found(entry)), Some((found, _))) => {
                let end = LedgerEnd { last_entry: Some(entry.entry()), length: entry.length() };
                self.begin_closing(measuring.ending, end, found);
            }
            (Some(Existence::Lost), Some((found, _))) => {
                let earlier = measuring.entry.checked_prev();
                self.measure_again(measuring, earlier, found);
            }
            (Some(Existence::Absent | Existence::Doubtful(_)), Some((found, _))) => {
                let same = Some(measuring.entry);
                self.measure_again(measuring, same, found);
            }
            (_, reading) => self.phase = Phase::Measuring(Measuring { reading, ..measuring }),
        }
    }

    /// Looks for this entry, by the newest record, if it may be tried once more.
    fn measure_again(&mut self, measuring: Measuring, entry: Option<EntryId>, found: Frozen) {
        let Measuring { ending, attempts_left, .. } = measuring;
        match (entry, attempts_left.checked_sub(1)) {
            (Some(entry), Some(attempts_left)) => {
                self.question = Some(RecordRequest::Read);
                self.phase =
                    Phase::Measuring(Measuring { ending, entry, attempts_left, reading: None });
            }
            _ => self.begin_closing(ending, LedgerEnd::default(), found),
        }
    }

    /// Closes the ledger with the length at the last entry that could be measured.
    fn begin_closing(&mut self, ending: Ending, measured: LedgerEnd, found: Frozen) {
        let length = measured.length;
        let length_is = match measured.last_entry == ending.last_entry {
            true => LengthIs::Exact,
            false => LengthIs::LowerBound,
        };
        self.phase = Phase::Closing(Closing { ending, length, length_is, written: None });
        self.write_end(found);
    }

    /// Merges the end into the record that was found: others may have moved fragments before the last.
    fn write_end(&mut self, found: Frozen) {
        let Phase::Closing(Closing { ending, length, length_is, written }) = &mut self.phase else {
            unreachable!("only a closing record is written");
        };
        let end = LedgerEnd { last_entry: ending.last_entry, length: *length };
        match found.record.recovered(end, &ending.ensembles) {
            Ok(closed) => {
                let joined = ending.joined.clone().into_iter();
                let joined = joined.filter(|(bookie, _)| !found.record.has_unrecorded(bookie));
                let closed = closed.with_instances(joined);
                let record = Arc::new(closed.with_length_is(*length_is));
                *written = Some(record.clone());
                self.question = Some(RecordRequest::Write { record, expected: found.version });
            }
            Err(refused) => {
                let reason = refused.to_string().into();
                self.fail(Error::Tampered { ledger: self.config.ledger, reason });
            }
        }
    }

    fn close(&mut self, Frozen { record, version }: Frozen, closed_by: ClosedBy) {
        self.end(Ok(Recovered { record, version, closed_by }));
    }

    fn fail(&mut self, error: Error) {
        self.end(Err(error));
    }

    /// The first outcome stays.
    fn end(&mut self, outcome: Result<Recovered, Error>) {
        if !matches!(self.phase, Phase::Ended) {
            self.phase = Phase::Ended;
            (self.question, self.read_at, self.held_back) = (None, None, None);
            self.last_word = Some(outcome);
        }
    }

    /// Runs a step of the present phase with all that steps need.
    fn with_turn(
        &mut self,
        now: Time,
        step: impl FnOnce(&mut Phase, &mut Turn<'_>) -> Result<(), Error>,
    ) {
        let mut turn = Turn {
            now,
            ledger: self.config.ledger,
            key: self.key,
            digester: self.digester,
            request_timeout: self.config.request_timeout,
            registry: &self.registry,
            intact: &self.intact,
            trust: &self.trust,
            placement: &self.placement,
            outbox: &mut self.outbox,
        };
        if let Err(error) = step(&mut self.phase, &mut turn) {
            self.fail(error);
        }
    }
}

#[cfg(test)]
mod tests;
