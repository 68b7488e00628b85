//! The handle of a cursor: the machine behind one short lock, and its reads in storage.
//!
//! A cursor has no task. A call takes the lock, feeds the machine, and after releasing the lock
//! starts the reads and delivers the completions that follow from it. Completions are delivered
//! one at a time and in order, by whichever call comes first; a sink may call the cursor.

mod deleting;
mod inspect;
mod keeping;
mod moving;
mod reading;

use std::any::Any;
use std::collections::VecDeque;
use std::fmt;
use std::pin::{Pin, pin};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};

use futures::future::BoxFuture;
use georepl_storage::{Advice, MetadataError};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

pub use deleting::DeleteError;
pub use keeping::ACKED_RANGES_MAX;
pub use moving::MarkDeleteError;
pub use reading::ReadEntriesError;

use crate::acked::Acked;
use crate::chain::Located;
use crate::machine::{
    Machine, Output, ReadFailed, ReadId, ReadLimits, ReadOutcome, ReadRefused, ReadStart, Rewound,
};
use crate::managed_ledger::{ChangeError, Entry, ManagedLedger, Registered};
use crate::names::InvalidName;
use crate::position::{Offset, Position, StartAt};
use crate::progress::{InvalidProperty, Progress};
use crate::snapshots::{Found, LoadError, PersistError, Snapshots};
use crate::stats::CursorInternalStats;
use keeping::{Keeper, Stored};

/// A durable subscription to a topic. It has a read position, a mark-delete position and
/// individually acknowledged entries.
///
/// Acknowledgements are persisted in the background. They are durable once
/// [`persist`](Self::persist) or another method that says so has returned. After a crash, entries
/// whose acknowledgement was not yet durable are delivered again.
///
/// See the [crate documentation](crate) for an example.
pub struct ManagedCursor {
    ledger: ManagedLedger,
    name: Arc<str>,
    key: String,
    /// What had to be passed over to open it.
    notes: Vec<String>,
    state: Mutex<State>,
    /// None for a reader. Held while something is written.
    snapshots: Option<tokio::sync::Mutex<Snapshots>>,
    stored: watch::Sender<Stored>,
    /// Somebody waits for the next write.
    demanded: Notify,
    this: Weak<Self>,
}

/// Receives the outcomes of a cursor's reads.
///
/// The cursor calls it exactly once for each accepted read, in the order of completion. The call
/// runs on the thread that completes the read, without the cursor's lock. It should only enqueue,
/// because other completions wait for it. It must not panic.
pub trait ReadSink: Send + Sync {
    /// Reports the outcome of the read `id`.
    fn read_completed(&self, id: ReadId, outcome: ReadOutcome<Entry>);
}

/// The error of opening or removing a cursor.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OpenCursorError {
    /// The name is invalid.
    #[error(transparent)]
    Name(#[from] InvalidName),
    /// The cursor's stored state could not be read or decoded.
    #[error("cursor {cursor}: {error}")]
    Load {
        /// The cursor.
        cursor: Arc<str>,
        /// The cause.
        #[source]
        error: LoadError,
    },
    /// The topic is closed, or has another owner.
    #[error(transparent)]
    Topic(#[from] ChangeError),
    /// The state could not be persisted. A conflict means that another process has opened the
    /// cursor.
    #[error(transparent)]
    Persist(#[from] PersistError),
    /// The topic is closed.
    #[error("the topic of cursor {cursor} is closed; reopen the topic")]
    LedgerClosed {
        /// The cursor.
        cursor: Arc<str>,
    },
    /// The cursor's metadata could not be deleted.
    #[error(transparent)]
    Metadata(#[from] MetadataError),
}

impl OpenCursorError {
    /// Whether to retry, reopen or give up.
    pub const fn advice(&self) -> Advice {
        match self {
            Self::Name(_) => Advice::GiveUp,
            Self::Load { error, .. } => error.advice(),
            Self::LedgerClosed { .. } => Advice::Reopen,
            Self::Topic(error) => error.advice(),
            // Opening decides afresh from what is stored.
            Self::Metadata(_) | Self::Persist(_) => Advice::Retry,
        }
    }
}

struct State {
    machine: Machine<Entry>,
    /// Of the reads that were taken and have not ended: at most
    /// [`READS_IN_FLIGHT_MAX`](crate::READS_IN_FLIGHT_MAX) and the one that waits.
    sinks: Vec<(ReadId, Arc<dyn ReadSink>)>,
    completions: VecDeque<(ReadId, Arc<dyn ReadSink>, ReadOutcome<Entry>)>,
    delivery: Delivery,
    /// What was changed and is to be stored, counted.
    changes: u64,
    keeper: Keeper,
    /// The version with which the cursor was taken last; 0 while it was not.
    owner: u64,
}

/// A cursor that is about to be made.
struct Opened {
    machine: Machine<Entry>,
    notes: Vec<String>,
}

/// Whether a call is delivering completions. It delivers those that come meanwhile too.
enum Delivery {
    Idle,
    Running,
}

/// A read that storage is to do.
struct Fetch {
    id: ReadId,
    to: Offset,
    bytes: u64,
}

#[derive(Clone, Copy)]
enum Patience {
    Answer,
    Wait,
}

impl ManagedCursor {
    /// Opens or creates the cursor `name` of a topic, and becomes its owner. If the cursor is
    /// already open, this returns the same object. If it is being closed, this waits for the close.
    ///
    /// If the future is dropped, the cursor may have been created.
    ///
    /// # Errors
    /// [`OpenCursorError`].
    pub async fn open(
        ledger: &ManagedLedger,
        name: &str,
        start: StartAt,
    ) -> Result<Arc<Self>, OpenCursorError> {
        Self::open_boxed(ledger, name, start).await
    }

    fn open_boxed<'a>(
        ledger: &'a ManagedLedger,
        name: &'a str,
        start: StartAt,
    ) -> BoxFuture<'a, Result<Arc<Self>, OpenCursorError>> {
        Box::pin(async move {
            let key = ledger.cursor_key(name)?;
            let _opening = ledger.opening().await;
            if let Some(known) = ledger.registered(name) {
                let any: Arc<dyn Any + Send + Sync> = known;
                let known: Arc<Self> = any.downcast().expect("only cursors are registered");
                if !known.state.lock().machine.is_closed() {
                    return Ok(known);
                }
                // What it does not manage to store is delivered again.
                known.closed().await;
            }
            let cursor = Arc::<str>::from(name);
            // This check comes first, because another process may own the topic by now.
            ledger.still_owned().await?;
            ledger.decide_deletion().await?;
            let load = |error| OpenCursorError::Load { cursor: cursor.clone(), error };
            let (snapshots, found) =
                Snapshots::load(ledger, cursor.clone(), key.clone()).await.map_err(load)?;
            let opened = match found {
                None => Opened::at(ledger, start),
                Some(found) => Opened::restored(ledger, found).map_err(|error| {
                    OpenCursorError::Load { cursor: cursor.clone(), error: error.into() }
                })?,
            };
            for note in &opened.notes {
                tracing::warn!(topic = ledger.name(), cursor = name, "{note}");
            }
            let opened = Self::made(ledger, cursor.clone(), key, opened, Some(snapshots));
            // Only now, so that the position that is stored is the one that is used.
            opened.fold().await?;
            if !ledger.register(name, opened.registered(), Some(opened.floor())) {
                return Err(OpenCursorError::LedgerClosed { cursor });
            }
            ledger.set_stored_mark_delete(name, &opened.registered(), opened.mark_delete_offset());
            opened.see_termination();
            Ok(opened)
        })
    }

    /// Creates a non-durable cursor, like a Pulsar reader. It stores nothing, retains nothing, and
    /// ends with its last handle. Trimmed entries count as acknowledged.
    ///
    /// # Errors
    /// [`OpenCursorError::LedgerClosed`].
    pub fn reader(ledger: &ManagedLedger, start: StartAt) -> Result<Arc<Self>, OpenCursorError> {
        let name: Arc<str> = format!("reader-{:016x}", fastrand::u64(..)).into();
        let opened = Opened::at(ledger, start);
        let reader = Self::made(ledger, name.clone(), String::new(), opened, None);
        if !ledger.register(&name, reader.registered(), None) {
            return Err(OpenCursorError::LedgerClosed { cursor: name });
        }
        reader.see_termination();
        // What was deleted before it was registered.
        Registered::trimmed(reader.clone(), ledger.start());
        Ok(reader)
    }

    /// Closes the cursor `name` and deletes its stored state. Removing a cursor that does not exist
    /// succeeds.
    ///
    /// If the future is dropped, call it again.
    ///
    /// # Errors
    /// [`OpenCursorError`]. Call it again.
    pub async fn remove(ledger: &ManagedLedger, name: &str) -> Result<(), OpenCursorError> {
        let (key, cursor) = (ledger.cursor_key(name)?, Arc::<str>::from(name));
        let _opening = ledger.opening().await;
        if let Some(open) = ledger.registered(name) {
            open.closed().await;
        }
        ledger.still_owned().await?;
        // Whatever its state is, and whether or not that can be read.
        Snapshots::found(ledger, cursor, key).await?.delete().await?;
        ledger.forget(name);
        Ok(())
    }

    fn made(
        ledger: &ManagedLedger,
        name: Arc<str>,
        key: String,
        Opened { machine, notes }: Opened,
        snapshots: Option<Snapshots>,
    ) -> Arc<Self> {
        let stored = watch::Sender::new(Stored::nothing_changed(machine.mark_delete_offset()));
        Arc::new_cyclic(|this| Self {
            ledger: ledger.clone(),
            name,
            key,
            notes,
            state: Mutex::new(State {
                machine,
                sinks: Vec::new(),
                completions: VecDeque::new(),
                delivery: Delivery::Idle,
                changes: 0,
                keeper: Keeper::Idle,
                owner: 0,
            }),
            snapshots: snapshots.map(tokio::sync::Mutex::new),
            stored,
            demanded: Notify::new(),
            this: this.clone(),
        })
    }

    async fn fold(&self) -> Result<(), PersistError> {
        let Some(snapshots) = &self.snapshots else { return Ok(()) };
        snapshots.lock().await.fold(self.capture().state).await
    }

    /// What ended before it was registered.
    fn see_termination(self: &Arc<Self>) {
        if self.ledger.is_terminated() {
            Registered::terminated(self.clone());
        }
    }

    fn registered(&self) -> Weak<dyn Registered> {
        self.this.clone()
    }

    /// Starts a read at the read position, or waits there for the next entry. `sink` gets the
    /// outcome, possibly before this call returns.
    ///
    /// # Errors
    /// [`ReadRefused`]. The sink is then not called.
    pub fn submit_read(
        &self,
        limits: ReadLimits,
        sink: Arc<dyn ReadSink>,
    ) -> Result<ReadStart, ReadRefused> {
        self.submit(limits, sink, Patience::Wait)
    }

    /// Cancels the read that waits for an entry, which completes with [`ReadOutcome::Cancelled`].
    /// Returns false if no read waits. A read in flight cannot be cancelled.
    pub fn cancel_pending_read(&self) -> bool {
        self.step(|state| state.machine.cancel_pending_read())
    }

    /// Moves the read position back to the first unacknowledged entry. Reads that are waiting or in
    /// flight complete with [`ReadOutcome::Superseded`].
    pub fn rewind(&self) -> Rewound {
        self.step(|state| state.machine.rewind())
    }

    /// Moves the read position past the [lost](ReadFailed::lost) entry at which the read `failed`
    /// has just failed. It acknowledges nothing. If the cursor has been moved or read since, it
    /// returns false and does nothing; a later read then meets that entry.
    pub fn pass_over(&self, failed: ReadId) -> bool {
        self.step(|state| state.machine.pass_over(failed))
    }

    /// The number of unacknowledged entries.
    pub fn backlog(&self) -> u64 {
        let state = self.state.lock();
        let machine = &state.machine;
        self.ledger.end().since(machine.mark_delete_offset()) - machine.acked().len()
    }

    /// The offset of the next entry to deliver.
    pub fn read_position(&self) -> Offset {
        self.state.lock().machine.read_position()
    }

    /// The offset of the first unacknowledged entry.
    pub fn mark_delete_offset(&self) -> Offset {
        self.state.lock().machine.mark_delete_offset()
    }

    /// The mark-delete position: every entry up to it is acknowledged. `None` if that holds for no
    /// entry of the topic.
    pub fn mark_delete_position(&self) -> Option<Position> {
        let last = self.mark_delete_offset().get().checked_sub(1)?;
        self.ledger.position_of(Offset::new(last))
    }

    /// The replicator state that is stored with the cursor.
    pub fn progress(&self) -> Progress {
        self.state.lock().machine.progress().clone()
    }

    /// Messages about what opening the cursor had to skip, such as damaged snapshots or entries
    /// that the topic has lost. It is usually empty.
    pub fn recovery_notes(&self) -> &[String] {
        &self.notes
    }

    /// The cursor's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The cursor's topic.
    pub fn ledger(&self) -> &ManagedLedger {
        &self.ledger
    }

    fn submit(
        &self,
        limits: ReadLimits,
        sink: Arc<dyn ReadSink>,
        patience: Patience,
    ) -> Result<ReadStart, ReadRefused> {
        let mut fetches = Vec::new();
        let start = {
            let mut state = self.state.lock();
            // Asked for under the lock: an append that moves the end after this finds the read
            // waiting when it gets the lock.
            state.machine.appended(self.ledger.end());
            let start = match patience {
                Patience::Answer => state.machine.read(limits),
                Patience::Wait => state.machine.read_or_wait(limits),
            };
            if let Ok(ReadStart::Dispatched(id) | ReadStart::Waiting(id)) = start {
                state.sinks.push((id, sink));
            }
            state.drain(&mut fetches);
            start
        };
        for fetch in fetches {
            self.start_now(fetch);
        }
        self.deliver();
        start
    }

    /// One step of the machine and what follows from it.
    fn step<R>(&self, step: impl FnOnce(&mut State) -> R) -> R {
        let mut fetches = Vec::new();
        let (result, completed) = {
            let mut state = self.state.lock();
            let result = step(&mut state);
            state.drain(&mut fetches);
            (result, !state.completions.is_empty())
        };
        self.start(fetches);
        if completed {
            self.deliver();
        }
        result
    }

    /// Lets storage read, one task per read.
    fn start(&self, fetches: Vec<Fetch>) {
        for fetch in fetches {
            let Some(asking) = self.ask(&fetch) else { return };
            self.ledger.runtime().spawn(async move {
                let answer = asking.cursor.fetch(&fetch).await;
                asking.answer(answer);
            });
        }
    }

    /// Lets storage read; when it has the entries at hand, without a task.
    fn start_now(&self, fetch: Fetch) {
        let Some(asking) = self.ask(&fetch) else { return };
        let mut reading = Box::pin(async move {
            let answer = asking.cursor.fetch(&fetch).await;
            (asking, answer)
        });
        let first_poll = {
            let _runtime = self.ledger.runtime().enter();
            pin!(&mut reading).poll(&mut Context::from_waker(Waker::noop()))
        };
        match first_poll {
            Poll::Ready((asking, answer)) => asking.answer(answer),
            Poll::Pending => {
                self.ledger.runtime().spawn(async move {
                    let (asking, answer) = reading.await;
                    asking.answer(answer);
                });
            }
        }
    }

    fn ask(&self, fetch: &Fetch) -> Option<Asking> {
        Some(Asking { cursor: self.this.upgrade()?, id: Some(fetch.id) })
    }

    async fn fetch(&self, fetch: &Fetch) -> Result<Vec<Entry>, ReadFailed> {
        let read = self.ledger.read_cached(fetch.id.from, fetch.to, fetch.bytes).await;
        read.map_err(|error| {
            let lost = error.lost().map(|lost| lost.at);
            ReadFailed { message: error.to_string().into(), lost }
        })
    }

    fn answer(&self, id: ReadId, answer: Result<Vec<Entry>, ReadFailed>) {
        self.step(|state| state.machine.fetched(id, answer));
    }

    /// Delivers completions in order. A call from within a sink leaves them to the call that is
    /// delivering, and so does another thread.
    fn deliver(&self) {
        let mut state = self.state.lock();
        if let Delivery::Running = state.delivery {
            return;
        }
        while let Some((id, sink, outcome)) = state.completions.pop_front() {
            state.delivery = Delivery::Running;
            drop(state);
            sink.read_completed(id, outcome);
            // Before the lock is taken: this may be the sink's end, and what it drops may call
            // the cursor.
            drop(sink);
            state = self.state.lock();
        }
        state.delivery = Delivery::Idle;
    }
}

/// A read that storage was asked for. When the runtime ends, its task is dropped: whoever waits for the read hears of it,
/// or a reader that has the cursor, and that the cursor has, would stay for ever.
struct Asking {
    cursor: Arc<ManagedCursor>,
    /// None once it is answered.
    id: Option<ReadId>,
}

impl Asking {
    fn answer(mut self, answer: Result<Vec<Entry>, ReadFailed>) {
        let id = self.id.take().expect("it is answered once");
        self.cursor.answer(id, answer);
    }
}

impl Drop for Asking {
    fn drop(&mut self) {
        if let Some(id) = self.id.take() {
            let message = "the topic's runtime shut down during a storage read".into();
            self.cursor.answer(id, Err(ReadFailed { message, lost: None }));
        }
    }
}

impl Opened {
    fn at(ledger: &ManagedLedger, start: StartAt) -> Self {
        let (at, end) = ledger.with_chain(|chain| (moving::offset_of(chain, start), chain.end()));
        Self { machine: Machine::new(at, end), notes: Vec::new() }
    }

    fn restored(ledger: &ManagedLedger, found: Found) -> Result<Self, InvalidProperty> {
        let Found { state, mut notes } = found;
        let progress = Progress::from_properties(state.properties)?;
        let machine = ledger.with_chain(|chain| {
            let at = state.mark_delete;
            let at = at.map_or_else(|| Located::At(chain.start()), |at| chain.locate(at));
            if let (Located::Beyond(_), Some(place)) = (at, state.mark_delete) {
                notes.push(format!(
                    "the acknowledged position {place} is not in the topic, so the topic lost entries; the \
                     cursor continues after the last existing entry"
                ));
            }
            let mut acked = Acked::default();
            for (from, to) in state.acked {
                let (from, to) = (chain.locate(from).offset(), chain.locate(to).offset());
                acked.insert_range(from.max(at.offset())..to.max(at.offset()));
            }
            Machine::restored(at.offset(), acked, progress, chain.end())
        });
        Ok(Self { machine, notes })
    }
}

impl State {
    /// Takes the machine's outputs: reads to start, and completions to deliver.
    fn drain(&mut self, fetches: &mut Vec<Fetch>) {
        while let Some(output) = self.machine.poll_output() {
            match output {
                Output::Fetch { id, to, bytes } => fetches.push(Fetch { id, to, bytes }),
                Output::Complete { id, outcome } => {
                    let at = self.sinks.iter().position(|(taken, _)| *taken == id);
                    let at = at.expect("a read completes once, and was taken before");
                    let (_, sink) = self.sinks.remove(at);
                    self.completions.push_back((id, sink, outcome));
                }
            }
        }
    }
}

impl Registered for ManagedCursor {
    fn appended(self: Arc<Self>) {
        // Completes nothing, so there is nothing to deliver; and the append does not wait for
        // storage to read.
        let mut fetches = Vec::new();
        {
            let mut state = self.state.lock();
            state.machine.appended(self.ledger.end());
            state.drain(&mut fetches);
        }
        self.start(fetches);
    }

    fn closed(self: Arc<Self>) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        self.end();
        Box::pin(async move {
            // Why it was not stored is in the log, and what it lacks is delivered again.
            let _ = self.close().await;
        })
    }

    fn terminated(self: Arc<Self>) {
        self.step(|state| {
            state.machine.appended(self.ledger.end());
            state.machine.terminate();
        });
    }

    fn trimmed(self: Arc<Self>, start: Offset) {
        self.step(|state| {
            state.machine.appended(self.ledger.end());
            if state.machine.mark_delete_offset() < start {
                // Refused only by one that is closed, which reads no more.
                let _ = state.machine.mark_delete(start, None);
            }
        });
    }

    fn stats(&self, opened_at: Offset) -> CursorInternalStats {
        let state = self.state.lock();
        let (machine, ledger) = (&state.machine, &self.ledger);
        let (acknowledged, read) = (machine.mark_delete_offset(), machine.read_position());
        CursorInternalStats {
            mark_delete_position: ledger.place_before(acknowledged),
            read_position: ledger.place_at(read),
            waiting_read_op: machine.waiting_read().is_some(),
            pending_read_ops: machine.reads_in_flight(),
            messages_consumed_counter: (acknowledged.get() + machine.acked().len()) as i64
                - opened_at.get() as i64,
            individually_deleted_messages: self.individually_deleted(machine),
            total_non_contiguous_deleted_messages_range: machine.acked().ranges().count() as u64,
            number_of_entries_since_first_not_acked_message: read.since(acknowledged) + 1,
            state: "Open".into(),
        }
    }
}

impl ManagedCursor {
    /// The first of the ranges of single acknowledged entries, in Pulsar's words: from behind the one
    /// to the other.
    fn individually_deleted(&self, machine: &Machine<Entry>) -> String {
        let ranges = self.ledger.with_chain(|chain| {
            let shown = machine.acked().ranges().take(SHOWN_RANGES_MAX);
            let place = |at| chain.place_of(at).map_or_else(String::new, |place| place.to_string());
            shown.map(|r| format!("({}..{}]", place(r.start), place(r.end))).collect::<Vec<_>>()
        });
        format!("[{}]", ranges.join(","))
    }
}

/// Ranges of single acknowledged entries in the stats of a cursor.
const SHOWN_RANGES_MAX: usize = 100;

impl fmt::Debug for ManagedCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, read_position) = (&self.name, self.read_position());
        f.debug_struct("ManagedCursor")
            .field("name", name)
            .field("topic", &self.ledger.name())
            .field("read_position", &read_position)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
