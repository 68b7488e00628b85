//! A read of consecutive entries: which replicas each of them waits for. Pure.
//!
//! Each entry is asked for at the replicas of its write set, in that order: the next one when a replica has failed,
//! and also when none has answered for a while. The first good copy counts, whichever replica it comes from. Replicas
//! that were overtaken may still answer until the last one that was asked is overdue.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::LedgerEntry;
use super::error::ReadError;
use crate::entry::Digester;
use crate::id::{BookieId, EntryId, LedgerId};
use crate::metadata::LedgerMetadata;
use crate::quorum::{Slot, SlotSet};
use crate::replica::{Answers, ReplicaError, verified};
use crate::time::Time;
use crate::transport::{BookieError, Evidence, Request, RequestBody, RequestId, Response};

/// How long replicas are waited for.
#[derive(Clone, Copy, Debug)]
pub(super) struct Patience {
    /// After this, counted from when the last replica was asked, the next one is asked as well.
    pub(super) speculative_delay: Duration,
    /// After this, counted likewise, all that have not answered have failed.
    pub(super) request_timeout: Duration,
}

impl Patience {
    fn shortest(self) -> Duration {
        self.speculative_delay.min(self.request_timeout)
    }
}

/// A read of consecutive entries.
pub(super) struct Range {
    ledger: LedgerId,
    digester: Digester,
    first: EntryId,
    metadata: Arc<LedgerMetadata>,
    patience: Patience,
    /// How many entries in a row are asked for at the same replicas first.
    run: u64,
    pass: Pass,
    reads: Vec<Read>,
    /// How many reads wait for a response.
    waiting: usize,
    /// The reads to send to their next replica.
    unsent: Vec<usize>,
    /// No read needs anything before this, unless it is answered.
    due: Option<Time>,
    /// The ledger's payload bytes up to and including the entry that was found last.
    pub(super) length: u64,
}

/// Which time the write sets are gone over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pass {
    First = 0,
    /// With a newer record.
    Second = 1,
}

/// The read of one entry.
struct Read {
    state: ReadState,
    /// Replicas of the write set that have been asked, in this pass over it.
    asked: usize,
    /// All that failed, in both passes.
    answers: Vec<(BookieId, ReplicaError)>,
}

enum ReadState {
    Unsent,
    Waiting {
        /// The replicas that may still answer, by their place in the write set.
        outstanding: SlotSet,
        /// When the last replica was asked.
        since: Time,
    },
    Found(Bytes),
    Failed,
}

impl Range {
    pub(super) fn new(
        ledger: LedgerId,
        digester: Digester,
        (first, last): (EntryId, EntryId),
        metadata: Arc<LedgerMetadata>,
        patience: Patience,
    ) -> Self {
        let count = (last.get() - first.get() + 1) as usize;
        let reads = (0..count)
            .map(|_| Read { state: ReadState::Unsent, asked: 0, answers: Vec::new() })
            .collect();
        let (pass, unsent) = (Pass::First, (0..count).collect());
        Self {
            ledger,
            digester,
            first,
            metadata,
            patience,
            run: 1,
            pass,
            reads,
            waiting: 0,
            unsent,
            due: None,
            length: 0,
        }
    }

    /// Asks for so many entries in a row at one bookie after the other, where each of them has copies of all. A long
    /// read has longer runs: a bookie reads what lies together faster than every third entry.
    pub(super) fn in_runs_of(mut self, entries: u32) -> Self {
        self.run = u64::from(entries.max(1)).max(self.reads.len() as u64 / RUNS_OF_A_LONG_READ);
        self
    }

    /// The next replica of every read that needs one: one batch per bookie, in the order of their ids.
    pub(super) fn requests(&mut self, now: Time) -> BTreeMap<BookieId, Vec<Request>> {
        let mut batches = BTreeMap::<BookieId, Vec<Request>>::new();
        let metadata = self.metadata.clone();
        let replicas = metadata.sizes().write();
        let unsent = std::mem::take(&mut self.unsent);
        // Runs begin at each bookie of the ensemble in turn.
        let even = unsent.len() / metadata.sizes().ensemble();
        let share = unsent.len().min(even.saturating_add(self.run as usize));
        // The batch that took the last request: within a run it is not looked up by its name again.
        let mut last: Option<(&BookieId, &mut Vec<Request>)> = None;
        for &index in &unsent {
            let replica = self.reads[index].asked;
            // Two replicas may have failed since with one left to ask.
            if replica == replicas {
                continue;
            }
            let bookie = replica_of(&metadata, self.entry(index), replica, self.run);
            let id = self.request_id(index, replica);
            let body = RequestBody::Read { entry: self.entry(index), fence: None };
            let read = &mut self.reads[index];
            let mut outstanding = match read.state {
                ReadState::Waiting { outstanding, .. } => outstanding,
                ReadState::Unsent => {
                    self.waiting += 1;
                    SlotSet::default()
                }
                // Found by a replica that had been overtaken, between the decision to ask on and now.
                ReadState::Found(_) | ReadState::Failed => continue,
            };
            outstanding.insert(Slot::new(replica));
            read.asked += 1;
            read.state = ReadState::Waiting { outstanding, since: now };
            let batch = match last {
                Some((to, batch)) if std::ptr::eq(to, bookie) => batch,
                _ => batches.entry(bookie.clone()).or_insert_with(|| Vec::with_capacity(share)),
            };
            batch.push(Request { id, ledger: self.ledger, body });
            last = Some((bookie, batch));
        }
        if !batches.is_empty() {
            self.due_by(now + self.patience.shortest());
        }
        batches
    }

    pub(super) fn on_response(&mut self, response: &mut Response) {
        let (index, replica) = Self::place(response.id);
        let Some(Read { state: ReadState::Waiting { outstanding, .. }, .. }) =
            self.reads.get(index)
        else {
            return;
        };
        // What is no longer waited for was given up, answered before or asked for in the first pass.
        let waited_for = self.request_id(index, replica) == response.id
            && outstanding.contains(Slot::new(replica));
        if !waited_for {
            return;
        }
        match verified(self.ledger, self.entry(index), &self.digester, &mut response.result) {
            // A good copy is one whoever it comes from.
            Ok(found) => {
                self.waiting -= 1;
                self.length = found.length();
                self.reads[index].state = ReadState::Found(found.take_payload());
            }
            Err(_) if *self.replica(index, replica) != response.bookie => {}
            Err(error) => {
                // A bookie that was set up anew knows nothing of what it had before.
                let recorded = self.metadata.instance_of(&response.bookie);
                let other_life = recorded.is_some()
                    && response.instance.is_some_and(|instance| Some(instance) != recorded);
                let error = if is_denial(&error) && other_life {
                    ReplicaError::OtherInstance
                } else {
                    error
                };
                self.fail(index, replica, error);
            }
        }
    }

    /// Asks the next replica where none has answered for a while, and gives up what is overdue.
    /// A replica is not overdue while it completes other reads.
    pub(super) fn on_time(
        &mut self,
        now: Time,
        since_last_read: impl Fn(&BookieId) -> Option<Duration>,
    ) {
        let replicas = self.metadata.sizes().write();
        self.due = None;
        for index in 0..self.reads.len() {
            let read = &self.reads[index];
            let ReadState::Waiting { outstanding, since } = read.state else {
                continue;
            };
            if read.asked < replicas && since + self.patience.speculative_delay <= now {
                self.unsent.push(index);
            } else if since + self.patience.request_timeout <= now {
                for slot in outstanding.iter() {
                    let silent = since_last_read(self.replica(index, slot.index()));
                    match silent.filter(|silent| *silent < self.patience.request_timeout) {
                        Some(silent) => self.due_by(now + (self.patience.request_timeout - silent)),
                        None => self.fail(index, slot.index(), BookieError::Timeout.into()),
                    }
                }
            } else {
                let is_last = read.asked == replicas;
                let due = since
                    + if is_last {
                        self.patience.request_timeout
                    } else {
                        self.patience.shortest()
                    };
                self.due_by(due);
            }
        }
    }

    fn due_by(&mut self, due: Time) {
        self.due = Some(self.due.map_or(due, |earlier| earlier.min(due)));
    }

    /// A replica that is waited for has failed.
    fn fail(&mut self, index: usize, replica: usize, error: ReplicaError) {
        let bookie = self.replica(index, replica).clone();
        let replicas = self.metadata.sizes().write();
        let read = &mut self.reads[index];
        read.answers.push((bookie, error));
        let ReadState::Waiting { outstanding, since } = read.state else {
            return;
        };
        let outstanding = outstanding.iter().filter(|slot| slot.index() != replica).collect();
        read.state = ReadState::Waiting { outstanding, since };
        if read.asked < replicas {
            self.unsent.push(index);
        } else if outstanding.is_empty() {
            self.waiting -= 1;
            read.state = ReadState::Failed;
        }
    }

    /// When something may have to be done although nothing was answered; none when nothing is waited for.
    pub(super) fn wake_at(&self) -> Option<Time> {
        self.due.filter(|_| self.waiting > 0)
    }

    pub(super) fn has_failed(&self) -> bool {
        self.reads.iter().any(|read| matches!(read.state, ReadState::Failed))
    }

    /// Lets failed reads go over their write set again where the new record names other bookies. Called once.
    pub(super) fn retry_moved(&mut self, metadata: Arc<LedgerMetadata>) {
        self.pass = Pass::Second;
        let stale = std::mem::replace(&mut self.metadata, metadata);
        for index in 0..self.reads.len() {
            let entry = self.entry(index);
            let moved = stale.ensemble_of(entry) != self.metadata.ensemble_of(entry);
            let read = &mut self.reads[index];
            if moved && matches!(read.state, ReadState::Failed) {
                (read.state, read.asked) = (ReadState::Unsent, 0);
                self.unsent.push(index);
            }
        }
    }

    /// The entries up to the first that cannot be read, and why that is.
    pub(super) fn into_entries(self) -> (Vec<LedgerEntry>, Result<(), ReadError>) {
        let (ledger, first) = (self.ledger, self.first);
        let mut entries = Vec::with_capacity(self.reads.len());
        for (read, id) in self.reads.into_iter().zip(first.get()..) {
            let ReadState::Found(payload) = read.state else {
                let (entry, answers) = (EntryId(id), Answers(read.answers));
                // One doubtful answer is enough: the entry may exist there.
                let error = if answers.0.iter().all(|(_, error)| is_denial(error)) {
                    ReadError::NoSuchEntry { ledger, entry, answers }
                } else {
                    ReadError::Unreadable { ledger, entry, answers }
                };
                return (entries, Err(error));
            };
            entries.push(LedgerEntry { id: EntryId(id), payload });
        }
        (entries, Ok(()))
    }

    const fn entry(&self, index: usize) -> EntryId {
        EntryId(self.first.get() + index as u64)
    }

    /// The bookie of a read that stands at this place of its write set.
    fn replica(&self, index: usize, replica: usize) -> &BookieId {
        replica_of(&self.metadata, self.entry(index), replica, self.run)
    }

    /// Names the read, the pass and the replica, so that late answers are told apart.
    const fn request_id(&self, index: usize, replica: usize) -> RequestId {
        RequestId(
            (index as u64) << PLACE_BITS | (self.pass as u64) << REPLICA_BITS | replica as u64,
        )
    }

    const fn place(id: RequestId) -> (usize, usize) {
        ((id.0 >> PLACE_BITS) as usize, (id.0 & ((1 << REPLICA_BITS) - 1)) as usize)
    }
}

/// The bookie that stands at this place of the entry's write set, or of that of its run if all bookies are in either.
fn replica_of(metadata: &LedgerMetadata, entry: EntryId, replica: usize, run: u64) -> &BookieId {
    let sizes = metadata.sizes();
    let first = if sizes.ensemble() == sizes.write() { EntryId(entry.get() / run) } else { entry };
    let slot = sizes.write_set(first).nth(replica);
    let slot = slot.expect("no more replicas are asked than the write quorum has");
    &metadata.ensemble_of(entry)[slot.index()]
}

/// Enough that each bookie of a usual ensemble has its share.
const RUNS_OF_A_LONG_READ: u64 = 12;
/// Bits of a request id that hold a place in a write set, below 64.
const REPLICA_BITS: u32 = 6;
/// Bits of a request id that hold place and pass.
const PLACE_BITS: u32 = REPLICA_BITS + 1;

pub(super) fn is_denial(error: &ReplicaError) -> bool {
    matches!(error, ReplicaError::Bookie(error) if error.evidence() == Evidence::Absent)
}
