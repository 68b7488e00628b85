//! The cursor's state machine. It tracks the read position, the acknowledgements and the reads in
//! flight.
//!
//! ```text
//!            acknowledged       delivered        dispatched        not read
//!   0 ──────────────────┬────────────────┬──────────────────┬──────────────┬
//!                  mark-delete     read position         reserved         end
//!                       └── entries here may be acknowledged individually ──┘
//!
//!   read ──► Dispatched ── fetched ──► delivered in order (exactly one completion each)
//!     └────► Waiting ── appended ──► Dispatched
//!                └── cancel, rewind, close, terminate ──► completed without entries
//! ```
//!
//! The machine has no clock, lock or I/O. Each method is one step, after which the driver calls
//! [`Machine::poll_output`] until it returns `None`. The driver handles the outputs in order. It
//! starts each [`Output::Fetch`] and responds with exactly one [`Machine::fetched`]. It passes each
//! [`Output::Complete`] to the reader.
//!
//! Assertions check these invariants:
//!
//! 1. mark-delete ≤ read position ≤ reserved ≤ end.
//! 2. Dispatched reads are disjoint and in order, and the last one ends at `reserved`. Only
//!    acknowledged entries lie between two of them.
//! 3. At most one read waits, and only when there is nothing to read.
//! 4. Every started read completes exactly once.
//! 5. A dispatched read's ID is never reused, because superseding a read raises the generation. A
//!    late fetch of an older generation therefore moves nothing. Otherwise a read that a rewind has
//!    overtaken would move the read position past unpublished entries. That is the acknowledgement
//!    hole of Apache Pulsar's pull request 20931.

use std::collections::VecDeque;
use std::sync::Arc;

use georepl_storage::Advice;

use crate::acked::Acked;
use crate::position::{Offset, Position};
use crate::progress::Progress;

/// A counter that rises whenever reads in flight are superseded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Generation(u64);

impl Generation {
    /// The generation with this number.
    pub const fn new(number: u64) -> Self {
        Self(number)
    }
}

/// Identifies a read by its generation and its first entry. The dispatched reads of one generation
/// are disjoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReadId {
    /// The generation in which the read started.
    pub generation: Generation,
    /// The offset of its first entry.
    pub from: Offset,
}

/// The size limits of one read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ReadLimits {
    /// The maximum number of entries, at least 1.
    pub entries: u32,
    /// The maximum payload size in bytes. A single larger entry is still returned.
    pub bytes: u64,
}

/// The state of a read that the cursor has accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ReadStart {
    /// The read is in flight. It can be superseded but not cancelled.
    Dispatched(ReadId),
    /// The read waits for the next entry.
    Waiting(ReadId),
}

/// The reason that a cursor refused a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum ReadRefused {
    /// Every entry was read, and this read does not wait.
    #[error("there is nothing to read yet")]
    NothingToRead,
    /// A cursor has at most one waiting read.
    #[error("another read is already waiting; cancel it first")]
    AlreadyWaiting,
    /// The cursor already has [`READS_IN_FLIGHT_MAX`] reads in flight.
    #[error("{READS_IN_FLIGHT_MAX} reads are already in flight; wait for one to complete")]
    TooManyInFlight,
    /// The topic was terminated and everything was read.
    #[error("the topic is terminated and has no more entries")]
    Terminated {
        /// The number of entries in the topic.
        end: Offset,
    },
    /// The cursor is closed.
    #[error("the cursor is closed")]
    Closed,
}

impl ReadRefused {
    /// Whether to retry, reopen or give up.
    pub const fn advice(&self) -> Advice {
        match self {
            Self::NothingToRead | Self::AlreadyWaiting | Self::TooManyInFlight => Advice::Retry,
            Self::Terminated { .. } => Advice::GiveUp,
            Self::Closed => Advice::Reopen,
        }
    }
}

/// A storage failure during a read. The read position has not moved.
#[derive(Clone, Debug, PartialEq, Eq, Hash, thiserror::Error)]
#[error("{message}")]
pub struct ReadFailed {
    /// The error message.
    pub message: Arc<str>,
    /// The entry at the read position, if it has no valid replica. [`Machine::pass_over`] skips it.
    /// `None` if a retry may succeed.
    pub lost: Option<Position>,
}

/// The outcome of a read.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ReadOutcome<E> {
    /// The entries in order, except those that were acknowledged meanwhile. Storage may return
    /// fewer than requested. If it returned none, retry after a delay.
    Entries(Vec<E>),
    /// [`Machine::cancel_pending_read`] cancelled the read while it waited.
    Cancelled,
    /// A rewind or an earlier read's failure superseded the read. It is not repeated at the new
    /// position.
    Superseded,
    /// The topic was terminated while the read waited. The read's ID has the topic's end.
    Terminated,
    /// The cursor was closed.
    Closed,
    /// Storage failed. The read position has not moved.
    Failed(ReadFailed),
}

/// The state of a cursor after a rewind or a seek.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Rewound {
    /// The generation of later reads.
    pub generation: Generation,
    /// The offset of the next entry to read. After a rewind it is the first unacknowledged one.
    pub read_position: Offset,
}

/// The reason that a cursor refused an acknowledgement. Nothing changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum MarkDeleteRefused {
    /// The mark-delete position cannot move backwards.
    #[error(
        "cannot move the mark-delete position back to offset {asked}: {acknowledged} entries are already acknowledged"
    )]
    Backwards {
        /// The offset of the first unacknowledged entry.
        acknowledged: Offset,
        /// The requested offset.
        asked: Offset,
    },
    /// There is no such entry yet.
    #[error(
        "cannot move the mark-delete position to offset {asked}: the topic has only {end} entries"
    )]
    BeyondEnd {
        /// The number of entries in the topic.
        end: Offset,
        /// The requested offset.
        asked: Offset,
    },
    /// The cursor is closed.
    #[error("the cursor is closed")]
    Closed,
}

impl MarkDeleteRefused {
    /// Whether to retry, reopen or give up.
    pub const fn advice(&self) -> Advice {
        match self {
            Self::Backwards { .. } | Self::BeyondEnd { .. } => Advice::GiveUp,
            Self::Closed => Advice::Reopen,
        }
    }
}

/// An action for the machine's driver.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Output<E> {
    /// Read the entries `id.from..to` from storage, and call [`Machine::fetched`] exactly once.
    Fetch {
        /// The ID to pass to `fetched`.
        id: ReadId,
        /// The offset after the last requested entry.
        to: Offset,
        /// Stop after this many bytes, but return at least one entry.
        bytes: u64,
    },
    /// Pass a read's outcome to the reader.
    Complete {
        /// The read.
        id: ReadId,
        /// Its outcome.
        outcome: ReadOutcome<E>,
    },
}

/// The limit for a cursor's reads in flight.
pub const READS_IN_FLIGHT_MAX: usize = 16;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Fetched<E> {
    Pending,
    Entries(Vec<E>),
    Failed(ReadFailed),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Dispatched<E> {
    from: Offset,
    to: Offset,
    fetched: Fetched<E>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Life {
    Open,
    Terminated,
    Closed,
}

/// The state machine of one cursor, without I/O. `E` is the type of an entry in storage.
///
/// Use it to build a cursor on other storage. After each call, handle every
/// [`poll_output`](Self::poll_output) in order.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Machine<E> {
    life: Life,
    generation: Generation,
    mark_delete: Offset,
    /// Single entries behind mark-delete that are acknowledged; never the one at mark-delete.
    acked: Acked,
    progress: Progress,
    reserved: Offset,
    end: Offset,
    dispatched: VecDeque<Dispatched<E>>,
    waiting: Option<ReadLimits>,
    outputs: VecDeque<Output<E>>,
}

impl<E> Machine<E> {
    /// A cursor that has acknowledged everything before `mark_delete`, on a topic of `end` entries.
    ///
    /// # Panics
    /// If `mark_delete` is beyond `end`.
    pub fn new(mark_delete: Offset, end: Offset) -> Self {
        Self::restored(mark_delete, Acked::default(), Progress::default(), end)
    }

    /// As [`new`](Self::new), with stored individual acknowledgements and replicator state.
    ///
    /// # Panics
    /// If `mark_delete` is beyond `end`.
    pub fn restored(mark_delete: Offset, acked: Acked, progress: Progress, end: Offset) -> Self {
        assert!(mark_delete <= end, "a cursor starts within its topic");
        let mut machine = Self {
            life: Life::Open,
            generation: Generation(0),
            mark_delete,
            acked,
            progress,
            reserved: mark_delete,
            end,
            dispatched: VecDeque::new(),
            waiting: None,
            outputs: VecDeque::new(),
        };
        machine.acknowledge_up_to(mark_delete);
        machine.reserved = machine.mark_delete;
        machine
    }

    /// Starts a read at the read position, or refuses when there is nothing to read.
    pub fn read(&mut self, limits: ReadLimits) -> Result<ReadStart, ReadRefused> {
        self.may_read()?;
        self.reserved = self.acked.end_of_run(self.reserved);
        if self.reserved == self.end {
            return Err(match self.life {
                Life::Terminated => ReadRefused::Terminated { end: self.end },
                Life::Open | Life::Closed => ReadRefused::NothingToRead,
            });
        }
        Ok(ReadStart::Dispatched(self.dispatch(limits)))
    }

    /// Starts a read at the read position, or waits there for the next entry.
    pub fn read_or_wait(&mut self, limits: ReadLimits) -> Result<ReadStart, ReadRefused> {
        match self.read(limits) {
            Err(ReadRefused::NothingToRead) => {
                self.waiting = Some(limits);
                Ok(ReadStart::Waiting(self.next_id()))
            }
            other => other,
        }
    }

    /// Cancels the read that waits for an entry, which completes with [`ReadOutcome::Cancelled`].
    /// Returns false if no read waits. A read in flight cannot be cancelled.
    pub fn cancel_pending_read(&mut self) -> bool {
        self.end_waiting(ReadOutcome::Cancelled)
    }

    /// Moves the read position back to the first unacknowledged entry. Reads that are waiting or in
    /// flight complete with [`ReadOutcome::Superseded`].
    pub fn rewind(&mut self) -> Rewound {
        self.take_back(self.mark_delete);
        Rewound { generation: self.generation, read_position: self.reserved }
    }

    /// Acknowledges every entry before `to`, and records the last published position among them.
    /// `None` keeps the recorded position. Repeating an acknowledgement is no error.
    pub fn mark_delete(
        &mut self,
        to: Offset,
        last_published: Option<Position>,
    ) -> Result<(), MarkDeleteRefused> {
        if self.life == Life::Closed {
            return Err(MarkDeleteRefused::Closed);
        }
        if to < self.mark_delete {
            let acknowledged = self.mark_delete;
            return Err(MarkDeleteRefused::Backwards { acknowledged, asked: to });
        }
        if to > self.end {
            return Err(MarkDeleteRefused::BeyondEnd { end: self.end, asked: to });
        }
        last_published.into_iter().for_each(|at| self.progress.note_published(at));
        self.acknowledge_up_to(to);
        self.check_invariants();
        Ok(())
    }

    /// Acknowledges one entry. The mark-delete position advances if that closes the first hole.
    /// Repeating an acknowledgement is no error.
    pub fn delete(&mut self, at: Offset) -> Result<(), MarkDeleteRefused> {
        if self.life == Life::Closed {
            return Err(MarkDeleteRefused::Closed);
        }
        if at >= self.end {
            return Err(MarkDeleteRefused::BeyondEnd { end: self.end, asked: at.plus(1) });
        }
        if at == self.mark_delete {
            self.acknowledge_up_to(at.plus(1));
        } else if at > self.mark_delete {
            self.acked.insert(at);
        }
        self.check_invariants();
        Ok(())
    }

    /// Moves the read position to `to`, but not before the first unacknowledged entry. Reads that
    /// are waiting or in flight complete with [`ReadOutcome::Superseded`].
    ///
    /// # Panics
    /// If `to` is beyond the end.
    pub fn seek(&mut self, to: Offset) -> Rewound {
        assert!(to <= self.end, "a cursor stays within its topic");
        self.take_back(to.max(self.mark_delete));
        Rewound { generation: self.generation, read_position: self.reserved }
    }

    /// Moves the read position past the entry at which the read `failed` has just failed. If the
    /// cursor has been moved or read since, it returns false and does nothing.
    pub fn pass_over(&mut self, failed: ReadId) -> bool {
        let next = Generation(failed.generation.0 + 1);
        let is_there = self.generation == next && self.reserved == failed.from;
        let is_there = is_there && self.dispatched.is_empty() && self.waiting.is_none();
        if is_there {
            self.reserved = failed.from.plus(1);
        }
        self.check_invariants();
        is_there
    }

    /// Makes exactly the entries before `to` acknowledged, and reads from there. Reads complete as
    /// for [`seek`](Self::seek).
    ///
    /// # Panics
    /// If `to` is beyond the end.
    pub fn reset(&mut self, to: Offset) -> Result<Rewound, MarkDeleteRefused> {
        assert!(to <= self.end, "a cursor stays within its topic");
        if self.life == Life::Closed {
            return Err(MarkDeleteRefused::Closed);
        }
        self.acked.clear();
        self.mark_delete = to;
        Ok(self.seek(to))
    }

    /// The offset after the first `entries` unacknowledged entries, or the end.
    pub fn place_after(&self, entries: u64) -> Offset {
        let (mut at, mut left) = (self.mark_delete, entries);
        for run in self.acked.ranges() {
            let before = run.start.since(at);
            if left <= before {
                break;
            }
            left -= before;
            at = run.end;
        }
        at.plus(left.min(self.end.since(at)))
    }

    /// Reports that the topic now has `end` entries. A waiting read is dispatched.
    ///
    /// # Panics
    /// If the topic would shrink.
    pub fn appended(&mut self, end: Offset) {
        assert!(end >= self.end, "a topic never shrinks while it is open");
        self.end = end;
        if self.reserved < end
            && let Some(limits) = self.waiting.take()
        {
            self.dispatch(limits);
        }
        self.check_invariants();
    }

    /// Lowers the end to `end`, for a source that had overestimated it. Reads in flight keep their range.
    #[doc(hidden)]
    pub fn lower_end(&mut self, end: Offset) {
        self.end = end.clamp(self.reserved, self.end);
        self.check_invariants();
    }

    /// Reports that the topic is terminated. Its entries can still be read, and a waiting read
    /// completes.
    pub fn terminate(&mut self) {
        if self.life == Life::Open {
            self.life = Life::Terminated;
            self.end_waiting(ReadOutcome::Terminated);
        }
    }

    /// Whether the cursor is closed.
    pub fn is_closed(&self) -> bool {
        self.life == Life::Closed
    }

    /// Completes every read, and refuses later calls.
    pub fn close(&mut self) {
        if self.life == Life::Closed {
            return;
        }
        self.life = Life::Closed;
        self.end_waiting(ReadOutcome::Closed);
        while let Some(read) = self.dispatched.pop_front() {
            self.complete(read.from, ReadOutcome::Closed);
        }
        self.generation.0 += 1;
        self.reserved = self.mark_delete;
    }

    /// Passes the result of an [`Output::Fetch`]. The result of a superseded read is dropped,
    /// because that read has already completed.
    ///
    /// # Panics
    /// If storage returns more entries than requested.
    pub fn fetched(&mut self, id: ReadId, answer: Result<Vec<E>, ReadFailed>) {
        if id.generation != self.generation {
            return;
        }
        let Some(read) = self.dispatched.iter_mut().find(|read| read.from == id.from) else {
            return;
        };
        read.fetched = match answer {
            Ok(entries) => {
                let asked = read.to.since(read.from);
                assert!(entries.len() as u64 <= asked, "storage answers what was asked");
                Fetched::Entries(entries)
            }
            Err(failed) => Fetched::Failed(failed),
        };
        self.deliver();
        self.check_invariants();
    }

    /// The next action. Call it until it returns `None`.
    pub fn poll_output(&mut self) -> Option<Output<E>> {
        self.outputs.pop_front()
    }

    /// The number of unacknowledged entries. It takes constant time.
    pub fn backlog(&self) -> u64 {
        self.end.since(self.mark_delete) - self.acked.len()
    }

    /// The single entries behind mark-delete that are acknowledged.
    #[doc(hidden)]
    pub fn acked(&self) -> &Acked {
        &self.acked
    }

    /// The replicator state that is stored with the cursor.
    pub fn progress(&self) -> &Progress {
        &self.progress
    }

    /// Gives access to change the replicator state.
    pub fn progress_mut(&mut self) -> &mut Progress {
        &mut self.progress
    }

    /// The offset of the first unacknowledged entry.
    pub fn mark_delete_offset(&self) -> Offset {
        self.mark_delete
    }

    /// The offset of the next entry to deliver.
    pub fn read_position(&self) -> Offset {
        self.dispatched.front().map_or(self.reserved, |read| read.from)
    }

    /// The number of entries in the topic.
    pub fn end(&self) -> Offset {
        self.end
    }

    /// The current generation.
    pub fn generation(&self) -> Generation {
        self.generation
    }

    /// The read that waits for an entry.
    pub fn waiting_read(&self) -> Option<ReadId> {
        self.waiting.map(|_| self.next_id())
    }

    /// The number of reads in flight.
    pub fn reads_in_flight(&self) -> usize {
        self.dispatched.len()
    }

    /// Gives the current generation another number, so that an exploration recognises
    /// situations that differ in nothing else.
    ///
    /// # Panics
    /// When outputs, which carry the old number, were not drained.
    #[doc(hidden)]
    pub fn renumber(&mut self, generation: Generation) {
        assert!(self.outputs.is_empty(), "outputs name the old generation");
        self.generation = generation;
    }

    fn may_read(&self) -> Result<(), ReadRefused> {
        if self.life == Life::Closed {
            return Err(ReadRefused::Closed);
        }
        if self.waiting.is_some() {
            return Err(ReadRefused::AlreadyWaiting);
        }
        if self.dispatched.len() == READS_IN_FLIGHT_MAX {
            return Err(ReadRefused::TooManyInFlight);
        }
        Ok(())
    }

    fn next_id(&self) -> ReadId {
        ReadId { generation: self.generation, from: self.reserved }
    }

    fn dispatch(&mut self, limits: ReadLimits) -> ReadId {
        let id = self.next_id();
        // Up to the next entry that is acknowledged.
        let end = self.acked.first_from(id.from).unwrap_or(self.end);
        let entries = u64::from(limits.entries.max(1)).min(end.since(id.from));
        let to = id.from.plus(entries);
        self.dispatched.push_back(Dispatched { from: id.from, to, fetched: Fetched::Pending });
        self.reserved = to;
        self.outputs.push_back(Output::Fetch { id, to, bytes: limits.bytes });
        id
    }

    /// Delivers what is complete at the front. A read that ended early leaves a gap in front of
    /// the reads behind it, so those are taken back and the next read starts at the gap.
    fn deliver(&mut self) {
        while let Some(front) = self.dispatched.front()
            && !matches!(front.fetched, Fetched::Pending)
        {
            let read = self.dispatched.pop_front().expect("the front was just seen");
            let (outcome, delivered) = match read.fetched {
                Fetched::Entries(entries) => {
                    let delivered = read.from.plus(entries.len() as u64);
                    (ReadOutcome::Entries(self.unacknowledged(read.from, entries)), delivered)
                }
                Fetched::Failed(failed) => (ReadOutcome::Failed(failed), read.from),
                Fetched::Pending => unreachable!("only complete reads are delivered"),
            };
            self.complete(read.from, outcome);
            if delivered < read.to {
                self.take_back(delivered);
            }
        }
    }

    /// Without those that were acknowledged while storage read them.
    fn unacknowledged(&self, from: Offset, entries: Vec<E>) -> Vec<E> {
        if self.acked.is_empty() {
            return entries;
        }
        let at = (from.get()..).map(Offset::new);
        let left = at.zip(entries).filter(|(at, _)| !self.acked.contains(*at));
        left.map(|(_, entry)| entry).collect()
    }

    /// Moves mark-delete to `to`, and over what is acknowledged right behind it.
    fn acknowledge_up_to(&mut self, to: Offset) {
        let to = self.acked.end_of_run(to);
        self.acked.remove_before(to);
        self.mark_delete = to;
        if to > self.read_position() {
            self.take_back(to);
        }
    }

    /// Takes back every read from `at` on, and goes on from there under a new generation.
    fn take_back(&mut self, at: Offset) {
        self.end_waiting(ReadOutcome::Superseded);
        while let Some(read) = self.dispatched.pop_front() {
            self.complete(read.from, ReadOutcome::Superseded);
        }
        self.generation.0 += 1;
        self.reserved = at;
    }

    fn end_waiting(&mut self, outcome: ReadOutcome<E>) -> bool {
        let waited = self.waiting.take().is_some();
        if waited {
            self.complete(self.reserved, outcome);
        }
        waited
    }

    fn complete(&mut self, from: Offset, outcome: ReadOutcome<E>) {
        let id = ReadId { generation: self.generation, from };
        self.outputs.push_back(Output::Complete { id, outcome });
    }

    fn check_invariants(&self) {
        debug_assert!(self.mark_delete <= self.read_position(), "1: mark-delete <= read position");
        debug_assert!(self.reserved <= self.end, "1: reserved <= end");
        debug_assert!(self.waiting.is_none() || self.reserved == self.end, "3: waits at the end");
        debug_assert!(
            self.dispatched
                .iter()
                .zip(self.dispatched.iter().skip(1))
                .all(|(a, b)| a.to <= b.from && self.acked.end_of_run(a.to) >= b.from),
            "2: between two dispatched reads everything is acknowledged"
        );
        debug_assert!(
            self.dispatched.back().is_none_or(|last| last.to <= self.reserved),
            "2: dispatched reads end at reserved"
        );
        debug_assert!(!self.acked.contains(self.mark_delete), "mark-delete moves over its holes");
    }
}

#[cfg(test)]
mod tests;
