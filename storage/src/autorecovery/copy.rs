//! The state machine that runs one [`Job`] over a window of entries.
//!
//! ```text
//! in place:    Verify ── missing or corrupt ──► Read ── valid ──► Write
//! replacement:                                  Read ── valid ──► Write
//!                                               └── next replica
//! ```
//!
//! Entries are copied byte for byte, after their digest was verified. A job succeeds only if the
//! target, in its planned instance, has returned or acknowledged every entry of its slot.
//!
//! An entry above the LAC of an open ledger may not exist. As in a recovery, only NoSuchEntry from
//! WQ - AQ + 1 members that kept their data proves that it was not acknowledged.

use std::collections::BTreeSet;
use std::time::Duration;

use rustc_hash::FxHashMap;

use super::plan::Job;
use super::report::Blocker;
use crate::config::ClientConfig;
use crate::entry::{Digester, Entry, MasterKey};
use crate::id::{BookieId, EntryId, Instance, LedgerId};
use crate::metadata::{LedgerMetadata, LedgerState};
use crate::quorum::{QuorumSizes, Slot, SlotSet};
use crate::replica::{Answers, ReplicaError, verified};
use crate::time::Time;
use crate::transport::{
    AddKind, BookieError, HELD_BACK_FOR, Request, RequestBody, RequestId, Response, ResponseBody,
};

/// The window holds this many bytes, judged by the largest entry so far.
const WINDOW_BYTES: usize = 2 << 20;
const WINDOW_ENTRIES_MAX: usize = 512;
/// The window until an entry has been read, if the metadata gives no average size.
const WINDOW_ENTRIES_FIRST: usize = 8;

/// Whether a job writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    Repair,
    /// Stop at the first replica that is missing or corrupt.
    Check,
}

/// What a job did.
#[derive(Debug, Default)]
pub(super) struct Outcome {
    pub(super) failure: Option<Blocker>,
    /// The slots that turned out to lack a valid replica.
    pub(super) damaged: SlotSet,
    /// An entry above the LAC was found on no bookie.
    pub(super) passed_end: bool,
    pub(super) entries_written: u64,
    pub(super) bytes_written: u64,
}

impl Outcome {
    /// Adds a later part of the same job. The first failure stays.
    pub(super) fn merge(&mut self, later: Self) {
        self.failure = self.failure.take().or(later.failure);
        later.damaged.iter().for_each(|slot| self.damaged.insert(slot));
        self.passed_end |= later.passed_end;
        self.entries_written += later.entries_written;
        self.bytes_written += later.bytes_written;
    }
}

pub(super) struct Copier<'a> {
    ledger: LedgerId,
    job: &'a Job,
    purpose: Purpose,
    sizes: QuorumSizes,
    digester: Digester,
    key: MasterKey,
    timeout: Duration,
    /// The entries that have not been started.
    rest: std::ops::Range<u64>,
    entry_bytes: Option<usize>,
    in_flight: FxHashMap<RequestId, Pending>,
    requests_sent: u64,
    /// The members by slot, and then the target.
    peers: Vec<Peer>,
    /// Requests that an overloaded bookie refused, and when they are sent again.
    held: Vec<RequestId>,
    held_until: Option<Time>,
    bytes_read: u64,
    stopped: bool,
    outcome: Outcome,
}

#[derive(Default)]
struct Peer {
    outbox: Vec<Request>,
    waiting: usize,
    /// The requests time out unless one of them completes by then.
    deadline: Time,
    /// Why the bookie gets no more requests in this job.
    down: Option<BookieError>,
}

struct Pending {
    entry: EntryId,
    step: Step,
}

enum Step {
    Verify,
    /// From this slot, after those failed.
    Read(Slot, Vec<(Slot, ReplicaError)>),
    Write(Entry),
}

impl<'a> Copier<'a> {
    pub(super) fn new(
        ledger: LedgerId,
        metadata: &LedgerMetadata,
        job: &'a Job,
        purpose: Purpose,
        config: &ClientConfig,
    ) -> Self {
        let average = match metadata.state() {
            LedgerState::Closed(end) => end.last_entry.map(|last| end.length / (last.get() + 1)),
            LedgerState::Open | LedgerState::InRecovery => None,
        };
        Self {
            ledger,
            job,
            purpose,
            sizes: metadata.sizes(),
            digester: metadata.digester(config.unrecorded_digest, metadata.password()),
            key: MasterKey::of(metadata.password()),
            timeout: config.request_timeout,
            rest: job.range.map_or(0..0, |(first, last)| first.get()..last.get() + 1),
            entry_bytes: average.and_then(|bytes| bytes.try_into().ok()).filter(|bytes| *bytes > 0),
            in_flight: FxHashMap::default(),
            requests_sent: 0,
            peers: (0..=job.members.len()).map(|_| Peer::default()).collect(),
            held: Vec::new(),
            held_until: None,
            bytes_read: 0,
            stopped: false,
            outcome: Outcome::default(),
        }
    }

    fn window(&self) -> usize {
        let fitting = self.entry_bytes.map(|bytes| WINDOW_BYTES / bytes);
        fitting.unwrap_or(WINDOW_ENTRIES_FIRST).clamp(1, WINDOW_ENTRIES_MAX)
    }

    /// Whether [`start_entries`](Self::start_entries) is due. Waiting for half the window keeps
    /// batches large.
    pub(super) fn has_room(&self) -> bool {
        !self.rest.is_empty() && self.in_flight.len() <= self.window() / 2
    }

    pub(super) fn start_entries(&mut self, now: Time) {
        // Entries that fail at once use no room, so the count is bounded separately.
        for _ in self.in_flight.len()..self.window() {
            let (sizes, slot) = (self.sizes, self.job.slot);
            let mut entries = self.rest.by_ref().map(EntryId);
            let Some(entry) = entries.find(|entry| sizes.stores(slot, *entry)) else { break };
            if self.job.is_in_place() {
                self.send(now, Pending { entry, step: Step::Verify });
            } else {
                self.read(now, entry, Vec::new());
            }
        }
    }

    /// The requests to send. The driver empties the batches.
    pub(super) fn batches(&mut self) -> impl Iterator<Item = (&BookieId, &mut Vec<Request>)> {
        let bookies = self.job.members.iter().chain([&self.job.target.id]);
        let batches = self.peers.iter_mut().map(|peer| &mut peer.outbox);
        bookies.zip(batches).filter(|(_, batch)| !batch.is_empty())
    }

    pub(super) fn on_response(&mut self, now: Time, mut response: Response) {
        if matches!(response.result, Err(BookieError::TooManyRequests)) {
            self.held.push(response.id);
            self.held_until.get_or_insert(now + HELD_BACK_FOR);
            return;
        }
        let Some(Pending { entry, step }) = self.in_flight.remove(&response.id) else { return };
        let index = self.peer_of(&step);
        let peer = &mut self.peers[index];
        peer.waiting -= 1;
        peer.deadline = now + self.timeout;
        if let Err(error @ (BookieError::Unreachable | BookieError::Timeout)) = response.result {
            peer.down = Some(error);
        }
        let from_target = !matches!(step, Step::Read(..));
        if from_target && response.instance.is_some_and(|found| found != self.job.target.instance) {
            return self.stop(Some(Blocker::Interrupted));
        }
        if let Step::Write(copy) = &step {
            let error = match response.result {
                Ok(ResponseBody::Added) => {
                    self.outcome.entries_written += 1;
                    self.outcome.bytes_written += copy.size_bytes() as u64;
                    return;
                }
                Ok(_) => ReplicaError::Unexpected,
                Err(error) => error.into(),
            };
            return self.on_failure(now, Pending { entry, step }, error);
        }
        match verified(self.ledger, entry, &self.digester, &mut response.result) {
            Ok(copy) => {
                self.bytes_read += copy.size_bytes() as u64;
                self.entry_bytes = self.entry_bytes.max(Some(copy.size_bytes()));
                if !from_target && self.purpose == Purpose::Check {
                    self.outcome.damaged.insert(self.job.slot);
                    self.stop(None);
                } else if !from_target {
                    self.send(now, Pending { entry, step: Step::Write(copy.clone()) });
                }
            }
            Err(error) if error.is_denial() && !self.is_trusted(&step, response.instance) => {
                self.on_failure(now, Pending { entry, step }, ReplicaError::OtherInstance);
            }
            Err(error) => self.on_failure(now, Pending { entry, step }, error),
        }
    }

    /// `idle` tells how long ago a bookie last completed a request of any ledger. A slow bookie does
    /// not time out while it makes progress.
    pub(super) fn on_time(&mut self, now: Time, idle: impl Fn(&BookieId) -> Option<Duration>) {
        for index in 0..self.peers.len() {
            if self.peers[index].waiting == 0 || now < self.peers[index].deadline {
                continue;
            }
            let bookie = self.job.members.get(index).unwrap_or(&self.job.target.id);
            if let Some(idle) = idle(bookie).filter(|idle| *idle < self.timeout) {
                self.peers[index].deadline = now + (self.timeout - idle);
                continue;
            }
            self.peers[index] = Peer { down: Some(BookieError::Timeout), ..Peer::default() };
            let late = self.in_flight.iter().filter(|(_, late)| self.peer_of(&late.step) == index);
            for id in late.map(|(id, _)| *id).collect::<Vec<_>>() {
                if let Some(pending) = self.in_flight.remove(&id) {
                    self.on_failure(now, pending, BookieError::Timeout.into());
                }
            }
        }
        if self.held_until.take_if(|until| *until <= now).is_some() {
            for id in std::mem::take(&mut self.held) {
                let Some(pending) = self.in_flight.get(&id) else { continue };
                let (index, request) = (self.peer_of(&pending.step), self.request(id, pending));
                self.peers[index].outbox.push(request);
            }
        }
    }

    pub(super) fn wake_at(&self) -> Option<Time> {
        let waiting = self.peers.iter().filter(|peer| peer.waiting > 0);
        waiting.map(|peer| peer.deadline).chain(self.held_until).min()
    }

    /// The bytes read since the last call, for the rate limit.
    pub(super) fn take_bytes_read(&mut self) -> u64 {
        std::mem::take(&mut self.bytes_read)
    }

    pub(super) fn is_finished(&self) -> bool {
        self.rest.is_empty() && self.in_flight.is_empty()
    }

    pub(super) fn into_outcome(self) -> Outcome {
        self.outcome
    }

    fn on_failure(&mut self, now: Time, Pending { entry, step }: Pending, error: ReplicaError) {
        let bookie = || self.job.target.id.clone();
        let is_confirmed = self.is_confirmed(entry);
        match step {
            Step::Write(_) => self.stop(Some(Blocker::WriteFailed { bookie: bookie(), error })),
            Step::Verify if !lacks_replica(error) => {
                self.stop(Some(Blocker::Unverified { bookie: bookie(), error }));
            }
            // The entry may be on its way, so a check has nothing to report.
            Step::Verify
                if !is_confirmed && error.is_denial() && self.purpose == Purpose::Check =>
            {
                self.rest = 0..0;
            }
            Step::Verify if !is_confirmed => self.read(now, entry, vec![(self.job.slot, error)]),
            Step::Verify => {
                self.outcome.damaged.insert(self.job.slot);
                match self.purpose {
                    Purpose::Repair => self.read(now, entry, vec![(self.job.slot, error)]),
                    Purpose::Check => self.stop(None),
                }
            }
            Step::Read(source, mut failures) => {
                if lacks_replica(error) && is_confirmed {
                    self.outcome.damaged.insert(source);
                }
                failures.push((source, error));
                self.read(now, entry, failures);
            }
        }
    }

    /// Reads from the next replica. A job stays with one source, which suits its read-ahead cache.
    fn read(&mut self, now: Time, entry: EntryId, failures: Vec<(Slot, ReplicaError)>) {
        let untried = |slot: &Slot| failures.iter().all(|(tried, _)| tried != slot);
        let rank = |slot: &Slot| {
            let turn = (self.ledger.get() + slot.index() as u64) % self.sizes.ensemble() as u64;
            (!self.job.live.contains(*slot), turn)
        };
        if let Some(source) = self.sizes.write_set(entry).filter(untried).min_by_key(rank) {
            return self.send(now, Pending { entry, step: Step::Read(source, failures) });
        }
        let named = |(slot, error): (Slot, _)| (self.job.members[slot.index()].clone(), error);
        let answers = Answers(failures.into_iter().map(named).collect());
        if !self.is_confirmed(entry) {
            return self.on_not_found(&answers);
        }
        let failure = Blocker::UnreadableEntry { entry, answers };
        // A partial replacement is useless, but every entry that is restored in place helps.
        if self.job.is_in_place() {
            self.outcome.failure.get_or_insert(failure);
        } else {
            self.stop(Some(failure));
        }
    }

    /// No member of the write set has returned an entry above the LAC.
    fn on_not_found(&mut self, answers: &Answers) {
        self.outcome.passed_end = true;
        let denials = answers.0.iter().filter(|(_, error)| error.is_denial());
        if BTreeSet::from_iter(denials.map(|(bookie, _)| bookie)).len() >= self.sizes.absence() {
            return;
        }
        if answers.0.iter().all(|(_, error)| error.is_definite()) {
            self.outcome.damaged.insert(self.job.slot);
        }
        self.outcome.failure.get_or_insert_with(|| Blocker::unknown_end(self.ledger, answers));
    }

    fn is_confirmed(&self, entry: EntryId) -> bool {
        self.job.open.as_ref().is_none_or(|open| Some(entry) <= open.confirmed)
    }

    /// Whether the bookie that a step has asked would still have the entry, had it acknowledged it.
    fn is_trusted(&self, step: &Step, responding: Option<Instance>) -> bool {
        let slot = if let Step::Read(source, _) = step { *source } else { self.job.slot };
        self.job.open.as_ref().is_none_or(|open| {
            let trusted = open.trusted[slot.index()];
            trusted.is_some() && (responding.is_none() || responding == trusted)
        })
    }

    fn send(&mut self, now: Time, pending: Pending) {
        if self.stopped {
            return;
        }
        let index = self.peer_of(&pending.step);
        if let Some(error) = self.peers[index].down {
            return self.on_failure(now, pending, error.into());
        }
        let id = RequestId(self.requests_sent);
        self.requests_sent += 1;
        let request = self.request(id, &pending);
        let peer = &mut self.peers[index];
        if peer.waiting == 0 {
            peer.deadline = now + self.timeout;
        }
        peer.waiting += 1;
        peer.outbox.push(request);
        self.in_flight.insert(id, pending);
    }

    fn request(&self, id: RequestId, pending: &Pending) -> Request {
        let body = match &pending.step {
            Step::Verify | Step::Read(..) => {
                RequestBody::Read { entry: pending.entry, fence: None }
            }
            // A fenced ledger accepts only recovery adds.
            Step::Write(copy) => {
                RequestBody::Add { entry: copy.clone(), key: self.key, kind: AddKind::Recovery }
            }
        };
        Request { id, ledger: self.ledger, body }
    }

    fn peer_of(&self, step: &Step) -> usize {
        match step {
            Step::Read(source, _) => source.index(),
            Step::Verify | Step::Write(_) => self.job.members.len(),
        }
    }

    fn stop(&mut self, failure: Option<Blocker>) {
        self.outcome.failure = failure;
        self.stopped = true;
        self.rest = 0..0;
        self.in_flight.clear();
    }
}

/// Whether the bookie looked and has no valid replica. BookKeeper reports corruption as an I/O error.
const fn lacks_replica(error: ReplicaError) -> bool {
    error.is_definite()
        || matches!(error, ReplicaError::Bookie(BookieError::Io | BookieError::UnknownLedgerState))
}
