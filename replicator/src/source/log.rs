//! A plain log as a source.

use std::collections::BTreeMap;
use std::ops::Range;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Weak};
use std::time::Duration;
use std::{fmt, io};

use async_trait::async_trait;
use futures::FutureExt;
use georepl_cursor::{
    Acked, Entry, Machine, MarkDeleteRefused, Offset, Output, Position, Progress, ReadFailed,
    ReadId, ReadLimits, ReadRefused, ReadSink, ReadStart, Rewound, StartAt,
};
use georepl_storage::{Backoff, EntryId, LedgerId};
use parking_lot::{Mutex, MutexGuard};
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::interface::{Fetched, LogSource, ProgressUpdate, SourceError};
use crate::checkpoint;
use crate::message::Message;

/// An append-only log whose messages are numbered from 0. A [`LogCursor`] makes it a source.
#[async_trait]
pub trait Log: Send + Sync + 'static {
    /// The index after the last durable message. It never decreases. Send the new value after each append.
    fn end(&self) -> watch::Receiver<u64>;

    /// The index of the first message that retention has not deleted. See [`LogCursor::retain_from`].
    fn start(&self) -> u64 {
        0
    }

    /// The size in bytes of the messages from `index` to the end, for metrics. It may be an estimate, and must not block.
    fn bytes_from(&self, index: u64) -> u64;

    /// Reads the messages at `indexes`, or at least the first. It should stop after about `max_bytes`. The cursor cancels and
    /// retries a read that takes more than 20 s.
    ///
    /// An index must always give the same message, including its publish time and origin.
    ///
    /// # Errors
    /// Errors are retried. Use [`io::ErrorKind::InvalidData`] only for a message that is permanently corrupt: the
    /// replicator then blocks at it, or quarantines it.
    async fn read(&self, indexes: Range<u64>, max_bytes: u64) -> io::Result<Vec<Message>>;

    /// The checkpoint that was last stored under this name.
    async fn load_checkpoint(&self, name: &str) -> io::Result<Option<Vec<u8>>>;

    /// Replaces a checkpoint, atomically and durably. Calls for one name do not overlap.
    async fn store_checkpoint(&self, name: &str, checkpoint: Vec<u8>) -> io::Result<()>;
}

/// One remote's position in a [`Log`]. The message at index `n` has the position `0:n`.
///
/// The cursor stores a checkpoint about 100 ms after an acknowledgement. After a crash, it reads the later messages again,
/// and the replicator skips those that the remote has.
pub struct LogCursor {
    log: Arc<dyn Log>,
    name: Arc<str>,
    end: watch::Receiver<u64>,
    state: Mutex<State>,
    /// Held during a write. True once the final checkpoint is stored.
    writing: tokio::sync::Mutex<bool>,
    /// Ends the task that follows the log.
    dropped: watch::Sender<()>,
    runtime: Handle,
    this: Weak<Self>,
}

struct State {
    machine: Machine<Entry>,
    sinks: Vec<(ReadId, Arc<dyn ReadSink>)>,
    owner: u64,
    /// What the stored checkpoint needs of the log.
    stored_floor: u64,
    is_write_scheduled: bool,
}

#[derive(prost::Message)]
struct Checkpoint {
    #[prost(uint64, tag = "1")]
    owner: u64,
    #[prost(uint64, tag = "2")]
    acknowledged: u64,
    #[prost(btree_map = "string, int64", tag = "3")]
    progress: BTreeMap<String, i64>,
}

const LEDGER: LedgerId = LedgerId(0);
/// Part of every entry's checksum, so it must never change.
const PRODUCER: &str = "georepl-log";
const READ_TIMEOUT: Duration = Duration::from_secs(20);
const WRITE_DELAY: Backoff =
    Backoff { first: Duration::from_millis(100), longest: Duration::from_secs(10) };

impl LogCursor {
    /// Opens the cursor `name`, usually the remote's name. A new cursor begins at `start`.
    ///
    /// Checkpoints have no fencing, so only one cursor per name may be open: [`close`](Self::close) the earlier one first.
    ///
    /// # Errors
    /// The checkpoint could not be loaded, or is damaged.
    pub async fn open(log: Arc<dyn Log>, name: &str, start: StartAt) -> io::Result<Arc<Self>> {
        let named = |error: io::Error| {
            io::Error::new(error.kind(), format!("cannot open cursor {name}: {error}"))
        };
        let stored = log.load_checkpoint(name).await.map_err(named)?;
        let end = log.end();
        let length = *end.borrow();
        let Checkpoint { owner, acknowledged, progress } = match stored {
            Some(stored) => checkpoint::decode(&stored).map_err(named)?,
            None => {
                Checkpoint { acknowledged: index_of(&*log, start, length), ..Default::default() }
            }
        };
        let progress = Progress::from_properties(progress).map_err(checkpoint::invalid);
        // If the log has lost its tail, the next handshake reports that the remote is ahead.
        let (from, to) = (Offset::new(acknowledged.min(length)), Offset::new(length));
        let machine = Machine::restored(from, Acked::default(), progress.map_err(named)?, to);
        let (sinks, stored_floor) = (Vec::new(), floor(&machine));
        let state = State { machine, sinks, owner, stored_floor, is_write_scheduled: false };
        let cursor = Arc::new_cyclic(|this| Self {
            log,
            name: name.into(),
            end,
            state: Mutex::new(state),
            writing: tokio::sync::Mutex::new(false),
            dropped: watch::Sender::new(()),
            runtime: Handle::current(),
            this: this.clone(),
        });
        tokio::spawn(follow(cursor.this.clone(), cursor.end.clone(), cursor.dropped.subscribe()));
        Ok(cursor)
    }

    /// The first index that the log must keep for this cursor: the oldest message that is quarantined or not durably
    /// acknowledged.
    pub fn retain_from(&self) -> u64 {
        let state = self.state.lock();
        state.stored_floor.min(floor(&state.machine))
    }

    /// Ends all reads and stores a final checkpoint. Shut the replicator down first.
    ///
    /// # Errors
    /// The checkpoint could not be stored. Call it again, or let the next cursor read some messages again.
    pub async fn close(&self) -> Result<(), SourceError> {
        self.step(|state| state.machine.close());
        self.persist().await
    }

    /// Runs one step of the machine against the log's current end, and carries out its outputs.
    fn step<R>(&self, step: impl FnOnce(&mut State) -> R) -> R {
        let mut state = self.lock_at_end();
        let result = step(&mut state);
        self.carry_out(state);
        result
    }

    fn lock_at_end(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        let end = Offset::new(*self.end.borrow());
        if end < state.machine.end() && !state.machine.is_closed() {
            tracing::error!(cursor = &*self.name, "the log shrank to {end} messages; closing");
            state.machine.close();
        } else if !state.machine.is_closed() {
            state.machine.appended(end);
        }
        state
    }

    fn carry_out(&self, mut state: MutexGuard<'_, State>) {
        let mut fetches = Vec::new();
        while let Some(output) = state.machine.poll_output() {
            match output {
                Output::Fetch { id, to, bytes } => fetches.push((id, to, bytes)),
                // Under the lock, which keeps the outcomes in order. A sink only enqueues.
                Output::Complete { id, outcome } => {
                    let at = state.sinks.iter().position(|(read, _)| *read == id);
                    let (_, sink) = state.sinks.remove(at.expect("a read completes once"));
                    sink.read_completed(id, outcome);
                }
            }
        }
        drop(state);
        for (id, to, bytes) in fetches {
            let this = self.shared();
            self.runtime.spawn(async move {
                let entries = this.entries(id.from.get()..to.get(), bytes).await;
                this.step(|state| state.machine.fetched(id, entries));
            });
        }
    }

    async fn entries(&self, indexes: Range<u64>, max_bytes: u64) -> Result<Vec<Entry>, ReadFailed> {
        let (first, start) = (indexes.start, self.log.start());
        if first < start {
            let message = format!(
                "the log deleted messages {first} to {} before they were replicated; seek to the earliest message",
                start - 1
            );
            return Err(ReadFailed { message: message.into(), lost: None });
        }
        let messages = self.messages(indexes.clone(), max_bytes).await.map_err(|error| {
            // The replicator retries a failed read with a single entry, which identifies the corrupt one.
            let is_lost = error.kind() == io::ErrorKind::InvalidData && indexes.end == first + 1;
            ReadFailed { message: error.to_string().into(), lost: is_lost.then(|| position(first)) }
        })?;
        let (mut entries, mut bytes) = (Vec::with_capacity(messages.len()), 0);
        for (index, message) in indexes.zip(messages) {
            let payload = message.encode(PRODUCER, index);
            bytes += payload.len() as u64;
            if bytes > max_bytes && !entries.is_empty() {
                break;
            }
            entries.push(Entry { position: position(index), offset: Offset::new(index), payload });
        }
        Ok(entries)
    }

    /// Always completes. The replicator has no timeout for a read that an append has woken.
    async fn messages(&self, indexes: Range<u64>, max_bytes: u64) -> io::Result<Vec<Message>> {
        let read = AssertUnwindSafe(self.log.read(indexes, max_bytes)).catch_unwind();
        let failure = match tokio::time::timeout(READ_TIMEOUT, read).await {
            Ok(Ok(result)) => return result,
            Ok(Err(_)) => "Log::read panicked; see standard error for the message".to_owned(),
            Err(_) => format!("Log::read timed out after {READ_TIMEOUT:?}"),
        };
        Err(io::Error::other(failure))
    }

    /// Applies a change and waits until it is durable.
    async fn change<R>(&self, change: impl FnOnce(&mut State) -> R) -> Result<R, SourceError> {
        let changed = self.step(|state| (!state.machine.is_closed()).then(|| change(state)));
        let closed = || SourceError::closed(format!("cursor {} is closed; reopen it", self.name));
        let result = changed.ok_or_else(closed)?;
        self.persist().await.map(|()| result)
    }

    /// Writes in a task. If the caller could cancel a write, it might land after a later one.
    async fn persist(&self) -> Result<(), SourceError> {
        let this = self.shared();
        let written = self.runtime.spawn(async move { this.write().await }).await;
        written.unwrap_or_else(|error| Err(io::Error::other(error))).map_err(|error| {
            SourceError::unavailable(format!("cannot persist cursor {}: {error}", self.name))
        })
    }

    async fn write(&self) -> io::Result<()> {
        let mut is_finished = self.writing.lock().await;
        if *is_finished {
            return Ok(());
        }
        let (record, floor, is_closed) = {
            let mut state = self.state.lock();
            let (owner, machine) = (state.owner, &mut state.machine);
            let acknowledged = machine.mark_delete_offset().get();
            machine.progress_mut().forget_discarded(|at| at < position(acknowledged));
            let progress = machine.progress().to_properties();
            (Checkpoint { owner, acknowledged, progress }, floor(machine), machine.is_closed())
        };
        self.log.store_checkpoint(&self.name, checkpoint::encode(&record)).await?;
        self.state.lock().stored_floor = floor;
        *is_finished = is_closed;
        Ok(())
    }

    fn shared(&self) -> Arc<Self> {
        self.this.upgrade().expect("a cursor is only created in an Arc")
    }
}

/// Wakes the waiting read when the log grows.
async fn follow(
    cursor: Weak<LogCursor>,
    mut end: watch::Receiver<u64>,
    mut dropped: watch::Receiver<()>,
) {
    loop {
        tokio::select! {
            Ok(()) = end.changed() => {}
            _ = dropped.changed() => return,
        }
        let Some(cursor) = cursor.upgrade() else { return };
        cursor.step(|_| {});
    }
}

/// Persists the acknowledgements after a delay, and retries until that succeeds.
async fn write_later(cursor: Weak<LogCursor>) {
    for attempt in 1..=u32::MAX {
        tokio::time::sleep(WRITE_DELAY.delay(attempt)).await;
        let Some(cursor) = cursor.upgrade() else { return };
        cursor.state.lock().is_write_scheduled = false;
        let Err(error) = cursor.persist().await else { return };
        tracing::warn!("{error}");
        let mut state = cursor.state.lock();
        if state.machine.is_closed() || std::mem::replace(&mut state.is_write_scheduled, true) {
            return;
        }
    }
}

#[async_trait]
impl LogSource for LogCursor {
    fn keeps_paths(&self) -> bool {
        false
    }

    fn is_overtaken(&self) -> bool {
        self.acknowledged().get() < self.log.start()
    }

    async fn acquire(&self) -> Result<u64, SourceError> {
        let acquire = |state: &mut State| {
            state.owner += 1;
            state.owner
        };
        self.change(acquire).await
    }

    async fn reacquire(&self, owner: u64) -> Result<Option<u64>, SourceError> {
        // The number stays, so a retry after a failed write still finds its owner.
        self.change(|state| (state.owner == owner).then_some(owner)).await
    }

    fn read(&self, limits: ReadLimits, sink: Arc<dyn ReadSink>) -> Result<ReadStart, ReadRefused> {
        self.step(|state| {
            let start = state.machine.read_or_wait(limits)?;
            let (ReadStart::Dispatched(id) | ReadStart::Waiting(id)) = start;
            state.sinks.push((id, sink));
            Ok(start)
        })
    }

    fn cancel_read(&self) -> bool {
        self.step(|state| state.machine.cancel_pending_read())
    }

    fn rewind(&self) -> Rewound {
        self.step(|state| state.machine.rewind())
    }

    fn pass_lost(&self, failed: ReadId) -> bool {
        self.step(|state| state.machine.pass_over(failed))
    }

    fn acknowledge(
        &self,
        through: Offset,
        published: Option<Position>,
    ) -> Result<(), MarkDeleteRefused> {
        let was_scheduled = self.step(|state| {
            let acknowledged = state.machine.mark_delete(through, published);
            acknowledged.map(|()| std::mem::replace(&mut state.is_write_scheduled, true))
        })?;
        if !was_scheduled {
            self.runtime.spawn(write_later(self.this.clone()));
        }
        Ok(())
    }

    fn acknowledged(&self) -> Offset {
        self.state.lock().machine.mark_delete_offset()
    }

    fn is_acknowledged(&self, at: Position) -> bool {
        at < position(self.acknowledged().get())
    }

    fn progress(&self) -> Progress {
        self.state.lock().machine.progress().clone()
    }

    async fn store(&self, update: ProgressUpdate<'_>) -> Result<(), SourceError> {
        self.change(|state| update(state.machine.progress_mut())).await
    }

    async fn seek(&self, to: StartAt, update: ProgressUpdate<'_>) -> Result<(), SourceError> {
        let to = Offset::new(index_of(&*self.log, to, u64::MAX));
        let seek = |State { machine, .. }: &mut State| {
            update(machine.progress_mut());
            machine.reset(to.min(machine.end()))
        };
        self.change(seek).await?.map(drop).map_err(SourceError::closed)
    }

    async fn skip(&self, entries: u64) -> Result<(), SourceError> {
        let skip = |State { machine, .. }: &mut State| {
            machine.mark_delete(machine.place_after(entries), None)
        };
        self.change(skip).await?.map_err(SourceError::closed)
    }

    async fn fetch(&self, at: Position) -> Result<Fetched, SourceError> {
        let index = at.entry.get();
        if at.ledger != LEDGER || index >= *self.end.borrow() {
            return Ok(Fetched::Absent);
        }
        if index < self.log.start() {
            return Ok(Fetched::Trimmed);
        }
        match self.entries(index..index + 1, u64::MAX).await.map(|mut entries| entries.pop()) {
            Ok(Some(entry)) => Ok(Fetched::Entry(entry.payload)),
            Ok(None) => Err(SourceError::unavailable(format!("reading {at} returned no message"))),
            Err(ReadFailed { message, lost: Some(_) }) => Ok(Fetched::Lost(message)),
            Err(ReadFailed { message, lost: None }) => Err(SourceError::Unavailable(message)),
        }
    }

    async fn last_position(&self) -> Result<Option<Position>, SourceError> {
        Ok(self.end.borrow().checked_sub(1).map(position))
    }

    fn backlog(&self) -> u64 {
        let acknowledged = self.acknowledged().get();
        self.end.borrow().saturating_sub(acknowledged)
    }

    fn backlog_bytes(&self) -> u64 {
        let first = self.acknowledged().get().max(self.log.start());
        let is_behind = first < *self.end.borrow();
        if is_behind { self.log.bytes_from(first) } else { 0 }
    }

    async fn timestamp_ms(&self, offset: Offset) -> Option<u64> {
        let index = Some(offset.get()).filter(|index| *index >= self.log.start())?;
        let messages = self.messages(index..index + 1, u64::MAX).await.ok()?;
        Some(messages.first()?.publish_time_ms).filter(|time| *time > 0)
    }
}

impl fmt::Debug for LogCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LogCursor").field("name", &self.name).finish_non_exhaustive()
    }
}

const fn position(index: u64) -> Position {
    Position::new(LEDGER, EntryId(index))
}

fn index_of(log: &dyn Log, at: StartAt, end: u64) -> u64 {
    match at {
        StartAt::Earliest => log.start().min(end),
        StartAt::Position(at) if at.ledger == LEDGER => at.entry.get().max(log.start()).min(end),
        StartAt::Position(_) | StartAt::Latest => end,
    }
}

fn floor(machine: &Machine<Entry>) -> u64 {
    let quarantined = machine.progress().kept.keys().next().map(|at| at.entry.get());
    machine.mark_delete_offset().get().min(quarantined.unwrap_or(u64::MAX))
}
