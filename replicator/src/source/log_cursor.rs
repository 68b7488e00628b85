//! A plain log as a source.
//!
//! The cursor's machine counts offsets, and [`Holes`] maps them to the log's indexes. A hole moves
//! the start of every later read, so reads run one after the other once the log has shown one.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use std::{fmt, io};

use async_trait::async_trait;
use futures::future::BoxFuture;
use georepl_cursor::{
    Acked, Entry, Machine, MarkDeleteRefused, Offset, Output, Position, Progress, ReadFailed,
    ReadId, ReadLimits, ReadRefused, ReadSink, ReadStart, Rewound, StartAt,
};
use georepl_storage::{Backoff, EntryId, LedgerId};
use parking_lot::{Mutex, MutexGuard};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tracing::Instrument;

use super::holes::Holes;
use super::interface::{Fetched, LogSource, ProgressUpdate, SourceError};
use super::log::{self, Found, Log, encode};
use super::tail::Tail;
use crate::{callback, checkpoint, failback};

/// One remote's position in a [`Log`]. The message at index `n` has the position `0:n`.
///
/// The cursor stores a checkpoint about 100 ms after an acknowledgement. After a crash, it reads the later messages again,
/// and the replicator skips those that the remote has.
///
/// In a log with holes, the backlog and a skip count the missing indexes that the cursor has not reached yet.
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
    /// Set if compaction follows [`retain_from`](Self::retain_from), as a manager requires of a broker.
    bounds_compaction: AtomicBool,
    this: Weak<Self>,
}

struct State {
    machine: Machine<Entry>,
    sinks: Vec<(ReadId, Arc<dyn ReadSink>)>,
    owner: u64,
    /// What the stored checkpoint needs of the log.
    stored_floor: u64,
    /// The log has refused the last checkpoint.
    has_failed_write: bool,
    is_write_scheduled: bool,
    log_end: u64,
    holes: Holes,
    /// Indexes per message in the last read. `None` until the log has shown a hole.
    stride: Option<u64>,
    /// The reads that have not started, and the one that they wait for.
    queued: VecDeque<Fetch>,
    running: Option<ReadId>,
    tail: Tail,
}

struct Fetch {
    id: ReadId,
    count: u64,
    max_bytes: u64,
}

#[derive(prost::Message)]
struct Checkpoint {
    #[prost(uint64, tag = "1")]
    owner: u64,
    #[prost(uint64, tag = "2")]
    acknowledged: u64,
    #[prost(btree_map = "string, int64", tag = "3")]
    progress: BTreeMap<String, i64>,
    #[prost(message, optional, tag = "4")]
    tail: Option<Tail>,
    /// A log cannot delete a checkpoint. A new cursor takes only the owner and the progress of a removed one.
    #[prost(bool, tag = "5")]
    is_removed: bool,
}

const LEDGER: LedgerId = LedgerId(0);
const NEEDS_SEEK: &str = "the log has lost its tail, and with it the cursor's position; seek to the next message that the remote should receive";
const WRITE_DELAY: Backoff =
    Backoff { first: Duration::from_millis(100), longest: Duration::from_secs(10) };

impl LogCursor {
    /// Opens the cursor `name`, usually the remote's name. A new cursor begins at `start`.
    ///
    /// Checkpoints have no fencing, so only one cursor per name may be open: [`close`](Self::close) the earlier one first.
    ///
    /// If the log has lost or replaced acknowledged messages, as in a crash without `fsync`, the cursor goes back to the
    /// last message that it has replicated. If the lost messages were replicated, the replicator blocks as
    /// [`RemoteAhead`](crate::Reason::RemoteAhead). If the cursor cannot confirm that going back skips and repeats
    /// nothing, reads fail. Either way, call [`Replicator::seek`](crate::Replicator::seek) with the next message that the
    /// remote should receive.
    ///
    /// # Errors
    /// The checkpoint is damaged or could not be read or stored, or the log could not be read.
    pub async fn open(log: Arc<dyn Log>, name: &str, start: StartAt) -> io::Result<Arc<Self>> {
        Self::open_boxed(log, name, start).await
    }

    fn open_boxed(
        log: Arc<dyn Log>,
        name: &str,
        start: StartAt,
    ) -> BoxFuture<'_, io::Result<Arc<Self>>> {
        Box::pin(async move {
            let named = |error: io::Error| {
                io::Error::new(error.kind(), format!("cannot open cursor {name}: {error}"))
            };
            let stored = Checkpoint::load(&*log, name).await.map_err(named)?;
            let cursor = Self::restore(log, name, stored, start).await.map_err(named)?;
            // The log may grow back, and then shows the loss no more.
            if cursor.needs_handshake() {
                cursor.persist().await.map_err(|error| named(io::Error::other(error)))?;
            }
            tokio::spawn(follow(
                cursor.this.clone(),
                cursor.end.clone(),
                cursor.dropped.subscribe(),
            ));
            Ok(cursor)
        })
    }

    /// A cursor that writes nothing and does not follow the log. `None` if none is stored.
    pub(super) async fn inspect(log: Arc<dyn Log>, name: &str) -> io::Result<Option<Arc<Self>>> {
        match Checkpoint::load(&*log, name).await?.filter(|stored| !stored.is_removed) {
            None => Ok(None),
            stored => Self::restore(log, name, stored, StartAt::Earliest).await.map(Some),
        }
    }

    async fn restore(
        log: Arc<dyn Log>,
        name: &str,
        stored: Option<Checkpoint>,
        start: StartAt,
    ) -> io::Result<Arc<Self>> {
        let (end, state) = State::load(&*log, name, stored, start).await?;
        Ok(Arc::new_cyclic(|this| Self {
            log,
            name: name.into(),
            end,
            state: Mutex::new(state),
            writing: tokio::sync::Mutex::new(false),
            dropped: watch::Sender::new(()),
            runtime: Handle::current(),
            bounds_compaction: AtomicBool::new(false),
            this: this.clone(),
        }))
    }

    /// Declares that the log compacts no message that this cursor has not acknowledged.
    pub(super) fn bound_compaction(self: Arc<Self>) -> Arc<Self> {
        self.bounds_compaction.store(true, Ordering::Relaxed);
        self
    }

    fn bounds_compaction(&self) -> bool {
        self.bounds_compaction.load(Ordering::Relaxed)
    }

    /// The checkpoint that removes this cursor. The remote knows its numbers, so the next cursor has to continue them.
    pub(super) fn tombstone(&self) -> Vec<u8> {
        let state = self.state.lock();
        let Progress { incarnation, revision, sessions_after, .. } = *state.machine.progress();
        let progress = Progress { incarnation, revision, sessions_after, ..Progress::default() };
        checkpoint::encode(&Checkpoint {
            owner: state.owner,
            progress: progress.to_properties(),
            is_removed: true,
            ..Checkpoint::default()
        })
    }

    /// The first index that the log must keep for this cursor: the oldest message that is quarantined, lost at the remote
    /// or not durably acknowledged. After a lost tail it is the log's start, until replication continues.
    pub fn retain_from(&self) -> u64 {
        let state = self.state.lock();
        state.stored_floor.min(state.floor())
    }

    /// The first index that the cursor needs by what the remote has confirmed. `None` unless the last write has failed.
    pub(super) fn unstored_floor(&self) -> Option<u64> {
        let state = self.state.lock();
        let published = state.machine.progress().published().filter(|_| state.has_failed_write)?;
        Some(state.floor().min(published.entry.get()))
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

    /// The channel's read lock ends here. Holding it while waiting for `state` could deadlock with an append.
    fn log_end(&self) -> u64 {
        *self.end.borrow()
    }

    fn lock_at_end(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        let end = self.log_end();
        if end < state.log_end && !state.machine.is_closed() {
            tracing::error!(cursor = &*self.name, "the log shrank to {end} messages; closing");
            state.machine.close();
        } else if !state.machine.is_closed() {
            state.log_end = end;
            state.update_end();
        }
        state
    }

    fn carry_out(&self, mut state: MutexGuard<'_, State>) {
        while let Some(output) = state.machine.poll_output() {
            match output {
                Output::Fetch { id, to, bytes } => {
                    let count = to.since(id.from);
                    state.queued.push_back(Fetch { id, count, max_bytes: bytes });
                }
                // Under the lock, which keeps the outcomes in order. A sink only enqueues.
                Output::Complete { id, outcome } => {
                    let at = state.sinks.iter().position(|(read, _)| *read == id);
                    let (_, sink) = state.sinks.remove(at.expect("a read completes once"));
                    sink.read_completed(id, outcome);
                }
            }
        }
        let fetches = Vec::from_iter(std::iter::from_fn(|| state.next_fetch()));
        let end = state.log_end;
        drop(state);
        for (fetch, first, width) in fetches {
            let this = self.shared();
            self.runtime.spawn(async move {
                let found = this.search(first, end, width, fetch.max_bytes).await;
                let (from, entries) = (found.from, fetch.entries(found));
                this.step(|state| state.fetched(fetch.id, from, entries));
            });
        }
    }

    async fn search(&self, first: u64, end: u64, width: u64, max_bytes: u64) -> Found {
        let error = match log::start(&*self.log) {
            _ if self.state.lock().tail.needs_seek() => io::Error::other(NEEDS_SEEK),
            Ok(start) if first >= start => {
                return log::search(&*self.log, first..end, width, max_bytes).await;
            }
            Ok(start) => io::Error::other(format!(
                "the log deleted messages {first} to {} before they were replicated; seek to the earliest message",
                start - 1
            )),
            Err(error) => error,
        };
        Found { from: first, messages: Err(error), is_lost: false }
    }

    pub(super) fn acknowledged_index(&self) -> u64 {
        self.state.lock().acknowledged_index()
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
        let (mut record, last, floor, is_closed) = {
            let mut state = self.state.lock();
            let acknowledged = state.acknowledged_index();
            if state
                .machine
                .progress()
                .discarded
                .first()
                .is_some_and(|at| *at < position(acknowledged))
            {
                state.set_floor();
            }
            state.machine.progress_mut().forget_discarded(|at| at < position(acknowledged));
            let State { owner, tail, machine, holes, .. } = &*state;
            let last = machine.mark_delete_offset().get().checked_sub(1);
            let record = Checkpoint {
                owner: *owner,
                acknowledged,
                progress: machine.progress().to_properties(),
                tail: Some(*tail),
                is_removed: false,
            };
            (
                record,
                last.map(|it| holes.index(Offset::new(it))),
                state.floor(),
                machine.is_closed(),
            )
        };
        if let Some(tail) = &mut record.tail {
            tail.update(&*self.log, last).await;
            self.state.lock().tail.take_fingerprints(tail);
        }
        let store = || self.log.store_checkpoint(&self.name, checkpoint::encode(&record));
        let stored = callback::run("Log::store_checkpoint", store).await?;
        self.state.lock().has_failed_write = stored.is_err();
        stored?;
        self.state.lock().stored_floor = floor;
        *is_finished = is_closed;
        Ok(())
    }

    fn shared(&self) -> Arc<Self> {
        self.this.upgrade().expect("a cursor is only created in an Arc")
    }
}

impl Checkpoint {
    async fn load(log: &dyn Log, name: &str) -> io::Result<Option<Self>> {
        let stored = callback::run("Log::load_checkpoint", || log.load_checkpoint(name)).await??;
        stored.as_deref().map(checkpoint::decode).transpose()
    }
}

impl State {
    async fn load(
        log: &dyn Log,
        name: &str,
        stored: Option<Checkpoint>,
        start: StartAt,
    ) -> io::Result<(watch::Receiver<u64>, Self)> {
        let end = callback::call("Log::end", || log.end())?;
        let log_end = *end.borrow();
        let Checkpoint { owner, acknowledged, progress, tail, .. } = match stored {
            Some(stored) if !stored.is_removed => stored,
            removed => Checkpoint {
                acknowledged: index_of(log, start, log_end)?,
                ..removed.unwrap_or_default()
            },
        };
        let progress = Progress::from_properties(progress).map_err(checkpoint::invalid)?;
        let mut tail = tail.unwrap_or_else(|| Tail::at(acknowledged));
        let resume = tail.resume(log, &progress, acknowledged, log_end);
        let acknowledged = resume.instrument(tracing::warn_span!("cursor", name)).await?;
        let (from, to) = (Offset::new(acknowledged), Offset::new(log_end));
        let mut state = Self {
            machine: Machine::restored(from, Acked::default(), progress, to),
            sinks: Vec::new(),
            owner,
            stored_floor: 0,
            has_failed_write: false,
            is_write_scheduled: false,
            log_end,
            holes: Holes::default(),
            stride: None,
            queued: VecDeque::new(),
            running: None,
            tail,
        };
        state.stored_floor = state.floor();
        Ok((end, state))
    }

    fn acknowledged_index(&self) -> u64 {
        self.holes.index(self.machine.mark_delete_offset())
    }

    fn floor(&self) -> u64 {
        let progress = self.machine.progress();
        let quarantined = progress.kept.keys().next().map(|at| at.entry.get());
        // A resend first compares the remote's last message with the log.
        let last_kept = || failback::last_kept(progress).ok().flatten();
        let lost = progress.loss.map(|_| last_kept().map_or(0, |kept| kept.entry.get()));
        quarantined
            .into_iter()
            .chain(lost)
            .chain(self.tail.retained())
            .fold(self.acknowledged_index(), u64::min)
    }

    fn set_floor(&mut self) {
        self.tail.set_floor(self.acknowledged_index());
    }

    fn update_end(&mut self) {
        match self.holes.end(self.log_end) {
            end if end < self.machine.end() => self.machine.lower_end(end),
            end => self.machine.appended(end),
        }
    }

    /// A read that can start, with its first index and the number of indexes to ask for.
    fn next_fetch(&mut self) -> Option<(Fetch, u64, u64)> {
        let generation = self.machine.generation();
        self.queued.retain(|it| it.id.generation == generation);
        if self.stride.is_some() && self.running.is_some_and(|it| it.generation == generation) {
            return None;
        }
        let fetch = self.queued.pop_front()?;
        self.running = Some(fetch.id);
        let stride = self.stride.filter(|_| fetch.count > 1).unwrap_or(1);
        let (first, width) = (self.holes.index(fetch.id.from), fetch.count.saturating_mul(stride));
        Some((fetch, first, width))
    }

    /// Completes a read that has found no message before the index `from`.
    fn fetched(&mut self, id: ReadId, from: u64, entries: Result<Vec<Entry>, ReadFailed>) {
        if id.generation != self.machine.generation() {
            return;
        }
        self.running = None;
        let indexes = Vec::from_iter(entries.iter().flatten().map(|it| it.position.entry.get()));
        let (first, last) = (*indexes.first().unwrap_or(&from), *indexes.last().unwrap_or(&from));
        let count = indexes.len().max(1) as u64;
        let is_first_hole = self.stride.is_none() && last + 1 - self.holes.index(id.from) > count;
        // Other reads have assumed that there is no hole.
        let misleads_others = is_first_hole && self.machine.reads_in_flight() > 1;
        if self.stride.is_some() || (is_first_hole && !misleads_others) {
            self.holes.assign(id.from, [first].into_iter().chain(indexes.into_iter().skip(1)));
        }
        if self.stride.is_some() || is_first_hole {
            self.stride = Some((last + 1 - first).div_ceil(count));
        }
        // The reader then reads again.
        if misleads_others || entries.as_ref().is_ok_and(Vec::is_empty) {
            self.machine.seek(self.machine.read_position());
        } else {
            self.machine.fetched(id, entries);
        }
    }
}

impl Fetch {
    fn entries(&self, found: Found) -> Result<Vec<Entry>, ReadFailed> {
        let lost = found.is_lost.then(|| position(found.from));
        let messages =
            found.messages.map_err(|it| ReadFailed { message: it.to_string().into(), lost })?;
        let (mut entries, mut bytes) = (Vec::with_capacity(messages.len()), 0);
        for (number, (index, payload)) in (0..self.count).zip(log::encode_all(&messages)) {
            bytes += payload.len() as u64;
            if bytes > self.max_bytes && !entries.is_empty() {
                break;
            }
            let offset = self.id.from.plus(number);
            entries.push(Entry { position: position(index), offset, payload });
        }
        Ok(entries)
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
        let needs_seek = self.state.lock().tail.needs_seek();
        needs_seek || log::start(&*self.log).is_ok_and(|start| self.acknowledged_index() < start)
    }

    fn needs_handshake(&self) -> bool {
        self.state.lock().tail.retained().is_some()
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
            state.machine.mark_delete(through, published)?;
            state.tail.resolve();
            state.holes.forget_before(through.get().saturating_sub(1));
            Ok(std::mem::replace(&mut state.is_write_scheduled, true))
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
        at < position(self.acknowledged_index())
    }

    fn progress(&self) -> Progress {
        self.state.lock().machine.progress().clone()
    }

    async fn store(&self, update: ProgressUpdate<'_>) -> Result<(), SourceError> {
        let store = |state: &mut State| {
            let progress = state.machine.progress_mut();
            let before = (progress.incarnation, progress.revision);
            update(progress);
            // The published position no longer says which earlier messages the remote must not get again.
            if before != (progress.incarnation, progress.revision) {
                state.set_floor();
            }
        };
        self.change(store).await
    }

    async fn seek(&self, to: StartAt, update: ProgressUpdate<'_>) -> Result<(), SourceError> {
        // New messages take the lost indexes, so the incarnation and the quarantine must change too.
        if self.needs_handshake() && changes_nothing(update) {
            return Err(SourceError::closed("the log has lost its tail; use Replicator::seek"));
        }
        let index = index_of(&*self.log, to, u64::MAX).map_err(SourceError::unavailable)?;
        let seek = |state: &mut State| {
            update(state.machine.progress_mut());
            let to = state.holes.seek(state.machine.mark_delete_offset(), index.min(state.log_end));
            state.update_end();
            let reset = state.machine.reset(to);
            state.set_floor();
            state.tail.resolve();
            reset
        };
        self.change(seek).await?.map(drop).map_err(SourceError::closed)
    }

    async fn skip(&self, entries: u64) -> Result<(), SourceError> {
        let skip = |state: &mut State| {
            let to = state.machine.place_after(entries).min(state.holes.end(state.log_end));
            state.machine.mark_delete(to, None).inspect(|()| state.set_floor())
        };
        self.change(skip).await?.map_err(SourceError::closed)
    }

    async fn fetch(&self, at: Position) -> Result<Fetched, SourceError> {
        // A new message may have the index of a released one.
        if self.step(|it| it.tail.needs_seek() && it.machine.progress().kept.contains_key(&at)) {
            return Err(SourceError::unavailable(NEEDS_SEEK));
        }
        let index = at.entry.get();
        if at.ledger != LEDGER || index >= self.log_end() {
            return Ok(Fetched::Absent);
        }
        if index < log::start(&*self.log).map_err(SourceError::unavailable)? {
            return Ok(Fetched::Trimmed);
        }
        let Found { messages, is_lost, .. } =
            log::search(&*self.log, index..index + 1, 1, u64::MAX).await;
        match messages.map(|mut messages| messages.pop()) {
            Ok(Some((_, message))) => Ok(Fetched::Entry(encode(index, &message))),
            // After a loss, compaction may have removed a message that had replaced the remote's last one.
            Ok(None) if self.needs_handshake() => Ok(Fetched::Absent),
            // A restored or recreated log may have no message where the earlier log had one.
            Ok(None) if self.bounds_compaction() && !self.is_acknowledged(at) => {
                Ok(Fetched::Absent)
            }
            Ok(None) => Ok(Fetched::Trimmed),
            Err(error) if is_lost => Ok(Fetched::Lost(error.to_string().into())),
            Err(error) => Err(SourceError::unavailable(error)),
        }
    }

    async fn last_position(&self) -> Result<Option<Position>, SourceError> {
        Ok(self.log_end().checked_sub(1).map(position))
    }

    fn backlog(&self) -> u64 {
        let (end, state) = (self.log_end(), self.state.lock());
        state.holes.end(end).get().saturating_sub(state.machine.mark_delete_offset().get())
    }

    fn backlog_bytes(&self) -> u64 {
        let first = self.acknowledged_index().max(log::start(&*self.log).unwrap_or(0));
        if first >= self.log_end() {
            return 0;
        }
        // The metric is an estimate, and must not say that the backlog is empty.
        callback::call("Log::bytes_from", || self.log.bytes_from(first))
            .unwrap_or_else(|_| self.backlog())
    }

    async fn timestamp_ms(&self, offset: Offset) -> Option<u64> {
        let (first, end) = (self.state.lock().holes.index(offset), self.log_end());
        let messages = self.search(first, end, 1, 1).await.messages.ok()?;
        Some(messages.first()?.1.publish_time_ms).filter(|time| *time > 0)
    }
}

impl fmt::Debug for LogCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LogCursor").field("name", &self.name).finish_non_exhaustive()
    }
}

pub(super) const fn position(index: u64) -> Position {
    Position::new(LEDGER, EntryId(index))
}

/// A replicator's update always sets the incarnation, or what it knows of the remote's log.
fn changes_nothing(update: ProgressUpdate<'_>) -> bool {
    let unused = Progress { incarnation: u64::MAX / 2, ..Progress::default() };
    let mut updated = unused.clone();
    update(&mut updated);
    updated == unused
}

fn index_of(log: &dyn Log, at: StartAt, end: u64) -> io::Result<u64> {
    Ok(match at {
        StartAt::Earliest => log::start(log)?.min(end),
        StartAt::Position(at) if at.ledger == LEDGER => {
            at.entry.get().max(log::start(log)?).min(end)
        }
        StartAt::Position(_) | StartAt::Latest => end,
    })
}
