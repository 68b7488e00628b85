//! The replicator's driver: one task that owns the state machine, the session and the clock.
//!
//! Every event goes into one mailbox. Each iteration takes the waiting events, passes them to the
//! machine, and executes its outputs. An idle replicator is one parked task without a timer.

mod builder;
mod commands;
mod failback;
mod flow_control;
mod link;
mod look_ahead;
mod report;

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use georepl_cursor::{
    Entry, MarkDeleteRefused, Offset, Position, ReadFailed, ReadId, ReadLimits, ReadOutcome,
    ReadRefused, ReadSink, ReadStart, Rewound,
};
use georepl_storage::{Advice, Clock, Mailbox, Time};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot, watch};

use crate::change::{Change, Command, CommandRefused};
use crate::config::ReplicatorConfig;
use crate::failback::{History, Resync, Route, Selection};
use crate::filter::{PassReason, Verdict, decide};
use crate::machine::{Accounting, Held, Input, Machine, State, Stop};
use crate::message::{Frame, FrameError, Splicer};
use crate::metrics::ReplicationMetrics;
use crate::port::{CursorPort, run};
use crate::producer::{EventSink, Prepared, RemoteProducer, RemoteSession, Routing, SessionEvent};
use crate::session::SessionId;
use crate::source::{Fetched, LogSource, SourceError};
use crate::stats::Rates;
use crate::why::{Reason, StopReason, Why};
use crate::window::{Content, Delivered};
pub use builder::{BuildError, ReplicatorBuilder};
use failback::RegionTopic;
use flow_control::FlowControl;
use link::Link;
use look_ahead::LookAhead;

const NEW_LOG: &str = "a restore has begun to refill this topic";

/// The replicator stopped permanently before the topic was drained.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the replicator has stopped permanently: {reason}")]
pub struct Ended {
    /// The cause.
    pub reason: StopReason,
}

impl Ended {
    /// Whether a new replicator can continue. It may need a reopened cursor.
    pub const fn advice(&self) -> Advice {
        match self.reason {
            StopReason::LaterIncarnation { .. } | StopReason::RemoteTerminated(_) => Advice::GiveUp,
            _ => Advice::Reopen,
        }
    }
}

/// The work that remains after a shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leftover {
    /// The number of unacknowledged entries. The next start continues with them.
    pub backlog: u64,
}

/// Replicates one topic to one remote, in its own task. Create it with [`builder`](Self::builder).
///
/// Clones are handles to the same replicator. Dropping the last one ends the task, and the next
/// start resolves the entries that were sent but not acknowledged.
#[derive(Clone)]
pub struct Replicator {
    handle: Arc<Handle>,
}

struct Handle {
    shared: Arc<Shared>,
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.shared.events.close();
    }
}

struct Shared {
    routing: Arc<Routing>,
    region: Option<RegionTopic>,
    config: ReplicatorConfig,
    source: Arc<dyn LogSource>,
    /// The version with which this replicator has taken the cursor.
    taken: Mutex<u64>,
    clock: Clock,
    machine: Mutex<Machine<Prepared>>,
    rates: Mutex<Rates>,
    metrics: ReplicationMetrics,
    /// Bounded by the window, the reads in flight and one opening; commands are the caller's.
    events: Mailbox<Event>,
    state: watch::Sender<State>,
    /// A turn has ended, so that what was acknowledged in it can be seen.
    turned: Notify,
    /// The last handshake has failed, because the source's entry at the remote's watermark is unreadable.
    is_watermark_unreadable: Mutex<bool>,
}

enum Event {
    Input(Input<Prepared>),
    Read {
        id: ReadId,
        outcome: ReadOutcome<Entry>,
    },
    Opened {
        id: SessionId,
        held: Held,
        theirs: Option<Arc<History>>,
        session: Box<dyn RemoteSession>,
    },
    Resync {
        id: SessionId,
        resync: Resync,
    },
    RemoteProgress(SessionId),
    Panicked(crate::callback::Panicked),
    Stored(Result<(), SourceError>),
    Fetched(Position, Result<Fetched, SourceError>),
    Command {
        command: Command,
        reply: oneshot::Sender<Result<u64, CommandRefused>>,
    },
    Shutdown {
        until: Time,
        stopped: oneshot::Sender<()>,
    },
}

impl Replicator {
    /// Starts replicating. It has no effect if the replicator is running or has [stopped
    /// permanently](StopReason::may_restart).
    pub fn start(&self) {
        self.input(Input::Start);
    }

    /// Stops at once, without waiting for receipts. It can be started again.
    pub fn stop(&self) {
        self.input(Input::Stop(Stop::Now));
    }

    /// The lifecycle state.
    pub fn state(&self) -> State {
        *self.shared().state.borrow()
    }

    /// A receiver for changes of the [`state`](Self::state).
    pub fn watch(&self) -> watch::Receiver<State> {
        self.shared().state.subscribe()
    }

    /// The [`why`](crate::Diagnosis::why) field of [`diagnose`](Self::diagnose). Prefer that
    /// method, which has every reason.
    pub fn why(&self) -> Why {
        self.diagnose().why
    }

    /// Resolves once the replicator has handled an event after this call, so that
    /// [`diagnose`](Self::diagnose) may give another result. Call it before `diagnose` to miss no
    /// change. An idle replicator handles no events. Cancel-safe.
    pub fn changed(&self) -> impl Future<Output = ()> + '_ {
        self.shared().turned.notified()
    }

    /// The counters of what happened to each entry that was read.
    pub fn accounting(&self) -> Accounting {
        self.shared().machine.lock().accounting()
    }

    /// Waits until the remote durably has every entry that the topic has now, and no released entry
    /// is unsent. It does not wait for later entries. Without a backlog it trusts the cursor, so it does
    /// not know of a loss at the remote until a handshake has found it.
    ///
    /// It also waits while the replicator is stopped or blocked, so put a timeout around it and
    /// call [`diagnose`](Self::diagnose) when that expires. A blocked replicator does not notice
    /// acknowledgements that other code makes on its cursor; use [`skip`](Self::skip) instead.
    /// Cancel-safe.
    ///
    /// # Errors
    /// [`Ended`] if the replicator stops permanently first.
    pub async fn drained(&self) -> Result<(), Ended> {
        self.acknowledged_and(|| {
            let shared = self.shared();
            let needs_handshake = shared.source.needs_handshake();
            let machine = shared.machine.lock();
            let has_lost_data = machine.progress().loss.is_some()
                || matches!(
                    machine.why(shared.clock.now(), 0).reason,
                    Reason::RemoteAhead { .. }
                        | Reason::RemoteBehind { .. }
                        | Reason::CursorBehind { .. }
                );
            !has_lost_data && (!needs_handshake || machine.state() == State::Started)
        })
        .await
    }

    /// As [`drained`](Self::drained), for a caller that checks the handshake itself.
    #[doc(hidden)]
    pub async fn acknowledged(&self) -> Result<(), Ended> {
        self.acknowledged_and(|| true).await
    }

    async fn acknowledged_and(&self, is_verified: impl Fn() -> bool) -> Result<(), Ended> {
        let shared = self.shared();
        let last = shared.last_position().await?;
        loop {
            // Made before the cursor is asked: a turn that ends in between is not missed.
            let turned = shared.turned.notified();
            let (releases, ended) = {
                let machine = shared.machine.lock();
                (machine.progress().releases(), machine.ended().cloned())
            };
            if last.is_none_or(|last| shared.source.is_acknowledged(last))
                && !releases
                && is_verified()
            {
                return Ok(());
            }
            if let Some(reason) = ended {
                return Err(Ended { reason });
            }
            turned.await;
        }
    }

    /// Stops reading and sending, waits at most `deadline` for outstanding receipts, and stops.
    /// Earlier requests are handled first, so it also undoes a start that is still queued. If the
    /// future is dropped, the replicator still stops.
    pub async fn shutdown(&self, deadline: Duration) -> Leftover {
        let shared = self.shared();
        let (reply, stopped) = oneshot::channel();
        let until = shared.clock.now() + deadline;
        shared.events.push(Event::Shutdown { until, stopped: reply });
        // An error says that the task has ended, and then it is stopped too.
        let _ = stopped.await;
        Leftover { backlog: shared.source.backlog() }
    }

    fn input(&self, input: Input<Prepared>) {
        self.shared().events.push(Event::Input(input));
    }

    fn shared(&self) -> &Arc<Shared> {
        &self.handle.shared
    }
}

impl fmt::Debug for Replicator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replicator")
            .field("topic", &self.shared().config.topic)
            .field("remote", &self.shared().config.remote_cluster)
            .field("state", &self.state())
            .finish_non_exhaustive()
    }
}

impl ReadSink for Shared {
    fn read_completed(&self, id: ReadId, outcome: ReadOutcome<Entry>) {
        self.events.push(Event::Read { id, outcome });
    }
}

impl EventSink for Shared {
    fn session_event(&self, session: SessionId, event: SessionEvent) {
        self.events.push(Event::Input(match event {
            SessionEvent::Receipts(receipts) => Input::Receipts { session, receipts },
            SessionEvent::NotWritable(message) => Input::NotWritable { session, message },
            SessionEvent::Irregular(counts) => Input::Irregular(counts),
            SessionEvent::Lost(message) => Input::Lost { session, message },
        }));
    }

    fn session_progress(&self, session: SessionId) {
        self.events.push(Event::RemoteProgress(session));
    }
}

/// An entry whose bytes nobody has any more.
fn unreadable(position: Position, message: Arc<str>) -> Delivered<Prepared> {
    Delivered { position, bytes: 0, content: Content::Unreadable(message) }
}

struct Task {
    /// Dropped first, so that its memory is returned before anyone learns that the task has ended.
    flow: FlowControl,
    /// Part of the task from its making on, since a task may be dropped before its first turn.
    _obituary: Obituary,
    shared: Arc<Shared>,
    link: Link,
    splicer: Splicer,
    /// Follows the cursor and the remote, with each handshake.
    selection: Selection,
    /// Shutdowns that wait for it to be stopped.
    shutdowns: Vec<oneshot::Sender<()>>,
    /// Of commands, in order.
    replies: VecDeque<oneshot::Sender<Result<u64, CommandRefused>>>,
    /// What was acknowledged before the change that is being stored.
    changed_from: Offset,
    /// See [`LogSource::reads_uncommitted`].
    reads_uncommitted: bool,
    /// What the metrics have counted.
    reported: Accounting,
}

/// Whatever ends the task, also a panic in the remote's code or the end of the runtime: nobody is
/// left waiting for it, and it does not look as if it still ran.
struct Obituary(Arc<Shared>);

impl Drop for Obituary {
    fn drop(&mut self) {
        let Self(shared) = self;
        let message = if std::thread::panicking() {
            "its task panicked; see standard error for the message"
        } else {
            "its runtime shut down"
        };
        shared.machine.lock().fail(message.into());
        shared.events.close();
        let mut unread = Vec::new();
        shared.events.take_into(&mut unread);
        shared.publish(State::Stopped);
        shared.turned.notify_waiters();
    }
}

impl Task {
    fn new(shared: Arc<Shared>, remote: Arc<dyn RemoteProducer>, flow: FlowControl) -> Self {
        let selection = Selection::new(&shared.source.progress(), shared.log_id(), None);
        let splicer = Splicer::new(&shared.config.local_cluster).in_log(shared.log_id());
        let link = Link::new(Arc::clone(&shared), remote);
        let obituary = Obituary(Arc::clone(&shared));
        Self {
            flow,
            _obituary: obituary,
            reads_uncommitted: shared.source.reads_uncommitted(),
            reported: Accounting::default(),
            shared,
            link,
            splicer,
            selection,
            shutdowns: Vec::new(),
            replies: VecDeque::new(),
            changed_from: Offset::ZERO,
        }
    }

    async fn run(mut self) {
        let (mut events, mut ahead) = (Vec::new(), None);
        loop {
            let wake = self.shared.wake();
            let undecided = self.shared.machine.lock().undecided();
            ahead = undecided.map(|stretch| LookAhead::over(stretch, ahead, &*self.shared.source));
            // All waits are cancel-safe: what was not taken stays in the mailbox.
            tokio::select! {
                biased;
                taken = self.shared.events.recv_into(&mut events) => if taken.is_err() { break },
                // Other replicators queue behind this one's turn in a limiter, so no timer may starve it.
                () = self.flow.ready() => events.push(Event::Input(Input::Tick)),
                () = sleep(self.shared.clock, wake), if wake.is_some() => {
                    events.push(Event::Input(Input::Tick));
                }
                // The others cannot starve it: while it is waited for nothing is sent, and the window fills.
                found = LookAhead::next(ahead.as_deref_mut(), &self.shared.config.limits) => {
                    events.push(Event::Input(found));
                }
            }
            for event in events.drain(..) {
                self.take(event);
            }
            self.report();
            // While entries are at hand and the remote answers at once, nothing above ever waits.
            tokio::task::coop::consume_budget().await;
        }
        self.take(Event::Input(Input::Stop(Stop::Now)));
        self.report();
    }

    fn take(&mut self, event: Event) {
        let mut resync = None;
        let input = match event {
            Event::Input(input) => input,
            Event::Read { .. } if self.shared.has_new_log() => Input::Failed(NEW_LOG.into()),
            Event::Read { id, outcome } => {
                self.flow.before_read(&self.shared.machine, id, &outcome);
                Input::ReadCompleted { id, outcome: self.prepare(id, outcome) }
            }
            Event::Opened { id, held, theirs, session } => {
                if !self.link.opened(id, session) {
                    return;
                }
                self.selection = self.shared.selection(theirs);
                Input::Opened { session: id, held }
            }
            Event::Resync { id, resync: planned } => {
                resync = self.shared.machine.lock().resync(id, planned).then_some(planned);
                Input::Tick
            }
            Event::RemoteProgress(session) => {
                let now = self.shared.clock.now();
                return self.shared.machine.lock().remote_progressed(now, session);
            }
            // The task ends, and with it every command that waits.
            Event::Panicked(panicked) => {
                self.shared.machine.lock().fail(panicked.to_string().into());
                return self.shared.events.close();
            }
            Event::Stored(stored) => self.stored(stored),
            Event::Fetched(position, fetched) => Input::Fetched(self.fetched(position, fetched)),
            Event::Command { command, reply } => {
                self.replies.push_back(reply);
                Input::Command(command)
            }
            Event::Shutdown { until, stopped } => {
                self.shutdowns.push(stopped);
                Input::Stop(Stop::Settle(until))
            }
        };
        let (replies, changed_from) = (&mut self.replies, &mut self.changed_from);
        let mut cursor = Reader { shared: &self.shared, replies, changed_from, resync };
        let state = {
            let mut machine = self.shared.machine.lock();
            self.flow.before_input(&mut machine);
            let (now, mut next) = (self.shared.clock.now(), Some(input));
            while let Some(input) = next {
                run(&mut machine, now, input, &mut cursor, &mut self.link);
                next = self.flow.after_input(&mut machine).then_some(Input::Tick);
            }
            machine.state()
        };
        self.link.flush();
        self.shared.publish(state);
        if state == State::Stopped {
            // A receiver that is gone no longer wants to know.
            for stopped in self.shutdowns.drain(..) {
                let _ = stopped.send(());
            }
        }
    }

    fn prepare(&self, id: ReadId, outcome: ReadOutcome<Entry>) -> ReadOutcome<Delivered<Prepared>> {
        match outcome {
            ReadOutcome::Entries(entries) => {
                self.shared.metrics.record_read(id.from, &entries);
                let deliver =
                    |entry: Entry| self.deliver(&self.selection, entry.position, entry.payload);
                ReadOutcome::Entries(entries.into_iter().map(deliver).collect())
            }
            ReadOutcome::Cancelled => ReadOutcome::Cancelled,
            ReadOutcome::Superseded => ReadOutcome::Superseded,
            ReadOutcome::Terminated => ReadOutcome::Terminated,
            ReadOutcome::Closed => ReadOutcome::Closed,
            // What time does not mend is an entry like one that is not understood, with others behind it.
            ReadOutcome::Failed(ReadFailed { lost: Some(position), message })
                if self.shared.source.pass_lost(id) =>
            {
                ReadOutcome::Entries(vec![unreadable(position, message)])
            }
            ReadOutcome::Failed(failed) => ReadOutcome::Failed(failed),
        }
    }

    /// What cannot be understood is neither published nor passed over; it is named.
    #[inline(always)]
    fn deliver(
        &self,
        selection: &Selection,
        position: Position,
        payload: bytes::Bytes,
    ) -> Delivered<Prepared> {
        let bytes = payload.len() as u64;
        let content = self
            .content(selection, position, payload)
            .unwrap_or_else(|error| Content::Unreadable(error.to_string().into()));
        Delivered { position, bytes, content }
    }

    #[inline(always)]
    fn content(
        &self,
        selection: &Selection,
        position: Position,
        stored: bytes::Bytes,
    ) -> Result<Content<Prepared>, FrameError> {
        let frame = Frame::parse(stored)?;
        let facts = frame.facts()?;
        let ReplicatorConfig { local_cluster, remote_cluster, .. } = &self.shared.config;
        let routing = &self.shared.routing;
        let route = selection.route(&facts, position, local_cluster, remote_cluster);
        let verdict = match route {
            Route::Normal => decide(&facts, &routing.remote),
            Route::Skip => Verdict::Pass(PassReason::AlreadyReplicated),
            Route::Relay(_) => Verdict::Send,
        };
        Ok(match verdict {
            Verdict::Pass(reason)
                if reason != PassReason::NotForThisRemote || routing.may_skip() =>
            {
                // No remote will check this entry, and damaged metadata may be why it is skipped.
                frame.verify()?;
                Content::Pass(reason)
            }
            Verdict::Send | Verdict::Pass(_) => {
                let entry = Prepared::new(match route {
                    Route::Relay(relay) => selection.relay(
                        &self.splicer,
                        &facts,
                        (position, relay),
                        (local_cluster, remote_cluster),
                    ),
                    Route::Normal | Route::Skip => self.splicer.splice(&facts, position),
                });
                if facts.is_in_transaction() && self.reads_uncommitted {
                    Content::Undecided(entry)
                } else {
                    Content::Send(entry)
                }
            }
        })
    }
}

impl Shared {
    /// Retries while the source is unavailable.
    async fn last_position(&self) -> Result<Option<Position>, Ended> {
        let mut failures = 0_u32;
        loop {
            match self.source.last_position().await {
                Ok(last) => return Ok(last),
                Err(SourceError::Unavailable(_)) => failures = failures.saturating_add(1),
                Err(SourceError::Closed(_)) => {
                    return Err(Ended { reason: StopReason::CursorClosed });
                }
            }
            tokio::time::sleep(self.config.limits.read_backoff.delay(failures)).await;
        }
    }

    /// When the machine is to be woken, and what that must not go beyond.
    fn wake(&self) -> Option<(Time, Option<Time>)> {
        let machine = self.machine.lock();
        machine.wake_at().map(|wake| (wake, machine.deadline()))
    }

    fn publish(&self, state: State) {
        self.state.send_if_modified(|known| {
            let changed = *known != state;
            if changed {
                let ReplicatorConfig { topic, remote_cluster, .. } = &self.config;
                tracing::info!(%topic, remote = %remote_cluster, ?state, "replicator");
            }
            *known = state;
            changed
        });
    }
}

/// Up to a tenth longer than asked, so that many replicators do not all come back at once; but
/// never beyond a deadline that somebody was promised.
async fn sleep(clock: Clock, wake: Option<(Time, Option<Time>)>) {
    if let Some((wake, deadline)) = wake {
        let wait = wake.saturating_since(clock.now());
        let late = wake + wait.mul_f64(fastrand::f64() / 10.0);
        clock.sleep_until(deadline.map_or(late, |deadline| late.min(deadline))).await;
    }
}

struct Reader<'a> {
    shared: &'a Arc<Shared>,
    replies: &'a mut VecDeque<oneshot::Sender<Result<u64, CommandRefused>>>,
    changed_from: &'a mut Offset,
    /// It takes the place of the next change.
    resync: Option<Resync>,
}

impl CursorPort for Reader<'_> {
    fn read_or_wait(&mut self, limits: ReadLimits) -> Result<ReadStart, ReadRefused> {
        let sink: Arc<dyn ReadSink> = self.shared.clone();
        self.shared.source.read(limits, sink)
    }

    fn cancel_pending_read(&mut self) -> bool {
        self.shared.source.cancel_read()
    }

    fn rewind(&mut self) -> Rewound {
        self.shared.source.rewind()
    }

    fn account(&mut self, it: &Accounting) {
        self.shared.source.filtered(
            it.filtered_already_replicated + it.filtered_not_for_this_remote + it.expired,
        );
    }

    fn acknowledge(
        &mut self,
        through: Offset,
        last_published: Option<Position>,
    ) -> Result<(), MarkDeleteRefused> {
        self.shared.source.acknowledge(through, last_published)
    }

    fn change(&mut self, change: Change) {
        *self.changed_from = self.shared.source.acknowledged();
        match self.resync.take() {
            Some(resync) => failback::store(self.shared, resync),
            None => commands::change(self.shared, change),
        }
    }

    fn persist(&mut self) {
        commands::persist(self.shared);
    }

    fn fetch(&mut self, position: Position) {
        commands::fetch(self.shared, position);
    }

    fn answered(&mut self, answer: Result<u64, CommandRefused>) {
        let reply = self.replies.pop_front().expect("each command is answered once");
        // Whoever asked may be gone.
        let _ = reply.send(answer);
    }
}

#[cfg(test)]
mod tests;
