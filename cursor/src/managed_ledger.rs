//! A topic: a chain of ledgers with one owner, who appends to the last of them.
//!
//! ```text
//!   append ──► queue ──► open ledger ──► confirmed ──► end moves, reply, cursors wake
//!                ▲            │ full
//!                │            ▼
//!                └── close it, and create the next ──► list both by compare-and-set ──► send
//! ```
//!
//! Promises, each kept at one place:
//!
//! 1. A ledger is listed in the topic's record before an entry of it is acknowledged: nothing is
//!    sent to it earlier. An owner that crashes loses at most an empty ledger.
//! 2. The record moves by compare-and-set on the version this owner knows. A conflict means that
//!    somebody else owns the topic: it is fenced, for ever.
//! 3. A ledger gets entries only after the one before it is closed at a known end, so that
//!    acknowledged entries have no gap before them.
//! 4. A failed append fails all appends queued after it. The topic resumes only after their callers have received
//!    the errors, and refuses permits that were reserved before the failure.
//!
//! A ledger that fails, other than by a fence, is no failure of an append yet: it is closed, by a recovery if its writer
//! cannot, and what it ends without goes to the next ledger, in order.

mod append;
mod backlog;
mod capacity;
mod config;
mod error;
mod open;
mod read;
mod register;
mod resume;
mod rollover;
mod trimming;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use georepl_storage::{
    AppendSink, ClosedElsewhere, EntryId, LedgerClient, LedgerEnd, LedgerId, LedgerReader,
    LedgerWriter, QuorumSizes, write,
};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio::task::JoinSet;

pub use append::{AppendBatch, AppendPermit};
pub use backlog::WeakManagedLedger;
pub use config::{LEDGER_BYTES_MIN, ManagedLedgerConfig};
pub use error::{
    AppendError, BacklogFull, ChangeError, CloseError, Lost, OpenError, ReadError, Refusal,
};
pub(crate) use open::Purpose;
pub use open::StoredTopic;
pub use read::Entry;
pub(crate) use register::Registered;
pub use rollover::ROLLOVER_AGE;
pub(crate) use trimming::has_in_record;
pub use trimming::{BacklogQuota, BeyondQuota, Expired, Retention};

use crate::chain::{Chain, LedgerState};
use crate::entry_cache::TopicCache;
use crate::names::{InvalidName, cursor_key};
use crate::owned_ledgers::OwnedLedgers;
use crate::position::{Offset, Place, Position};
use crate::records::{ListedEnd, ListedLedger};
use crate::stats::{LedgerInternalStats, ManagedLedgerInternalStats, timestamp};
use crate::store::Store;
use append::{Queue, Replies, Reply};
use read::Handles;
use register::Registration;
use resume::Outage;
use trimming::Recorded;

/// An open topic: a chain of ledgers with its cursors. Clones share the topic.
///
/// Dropping the last handle without [`close`](Self::close) loses no acknowledged entry. The last
/// ledger stays open, and the next owner recovers it.
///
/// See the [crate documentation](crate) for an example.
#[derive(Clone)]
pub struct ManagedLedger(Arc<Inner>);

struct Inner {
    topic: Arc<str>,
    path: String,
    client: LedgerClient,
    store: Store,
    config: ManagedLedgerConfig,
    /// The store's limit for the topic's metadata.
    metadata_bytes_max: Option<usize>,
    runtime: Handle,
    /// Entries confirmed before this owner opened the topic.
    opened_at: Offset,
    /// The chain's end, for cursors, who ask at every read and every wake-up.
    end: AtomicU64,
    /// See [`ManagedLedger::write_epoch`]. Odd while appends have failed. Changed under the state's lock.
    epoch: AtomicU64,
    /// The stored cursors of a read-only view, by name. `None` for the topic's owner.
    view: Option<BTreeMap<String, Bytes>>,
    has_other_owner: bool,
    /// The topic started to close, or an attempt to resume appends ended.
    lifecycle: Notify,
    /// The end moved, or the topic stopped taking appends.
    activity: Notify,
    budget: Arc<Semaphore>,
    state: Mutex<State>,
    record: tokio::sync::Mutex<Recorded>,
    handles: Handles,
    cache: OnceLock<TopicCache>,
    /// Whether a cursor has been opened that reads the entries. Nothing is cached before that.
    has_readers: AtomicBool,
    measured: backlog::Measured,
    /// By name.
    cursors: Mutex<BTreeMap<String, Registration>>,
    /// What some cursor holds back may have become less.
    floor_moved: Notify,
    /// See [`ManagedLedger::set_trim_guard`].
    trim_guard: OnceLock<trimming::TrimGuard>,
    /// Whether a task deletes ledgers.
    trimming: AtomicBool,
    /// Held while a cursor is opened, so that there is one per name.
    opening: tokio::sync::Mutex<()>,
    /// Held while ledgers are deleted, so that each is deleted once.
    deletion: tokio::sync::Mutex<()>,
    /// Tasks that delete ledgers.
    deletions: Mutex<JoinSet<()>>,
}

struct State {
    chain: Chain,
    /// When each closed ledger of the chain was closed.
    closed_at_ms: BTreeMap<LedgerId, u64>,
    retention: Retention,
    /// Of the next ledger.
    sizes: QuorumSizes,
    outage: Outage,
    queue: Queue,
    intake: Intake,
    door: Door,
    /// Ledgers in a row that failed and had nothing confirmed.
    failed_in_row: u32,
    /// None once the last ledger is closed for good.
    current: Option<Current>,
}

/// Whether appends are taken.
enum Intake {
    Open,
    Refused(Refusal),
}

/// Whether reads are taken.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Door {
    Open,
    Closed,
}

/// The last ledger.
struct Current {
    writer: Arc<LedgerWriter>,
    reader: Arc<LedgerReader>,
    entries_sent: u64,
    bytes_sent: u64,
    created_at_ms: u64,
    created: tokio::time::Instant,
    progress: Progress,
    ending: Ending,
    /// Why it takes no more entries, if it failed.
    failure: Option<write::Error>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    /// Appends go to the ledger.
    Writing,
    /// It is full or has failed: it is being closed and the next one created, while appends queue.
    RollingOver,
    /// The topic takes no more appends. What storage says of the ledger later counts no more.
    Failed,
}

/// Who finds out where the last ledger ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ending {
    /// Its writer, by closing it.
    Writer,
    /// A recovery of the topic's own, because the writer could not tell. To the writer that is somebody else, so what it
    /// says of the end from then on is not asked for.
    Recovery,
}

/// The ledger's reports go through this: it must not keep the topic alive.
struct Confirmations(Weak<Inner>);

impl ManagedLedger {
    /// Takes `bytes` of payload from the topic's budget, and waits while it is used up. A request
    /// above the whole budget is admitted alone. Served in the order of the calls.
    ///
    /// Cancel-safe: dropping the future gives up the place in the order, and nothing else.
    ///
    /// A topic that is at its backlog quota makes it wait too, or refuses.
    /// After a storage failure it waits for the next attempt to [resume](Self::resumed).
    ///
    /// # Errors
    /// [`AppendError::Refused`] when the topic takes no appends, also while waiting;
    /// [`AppendError::BacklogFull`].
    #[doc(hidden)]
    pub async fn reserve(&self, bytes: u64) -> Result<AppendPermit, AppendError> {
        let mut epoch = self.write_epoch();
        if epoch % 2 == 1 {
            epoch = Box::pin(self.resumed()).await?;
        }
        self.0.within_quota().await?;
        // An empty entry is charged too, or their number would have no bound.
        let budget = u64::from(self.0.config.append_bytes_in_flight_max);
        let charged = bytes.clamp(1, budget.max(1)) as u32;
        match self.0.budget.clone().acquire_many_owned(charged).await {
            Ok(_) if self.write_epoch() != epoch => {
                Err(self.refusal().unwrap_or_else(|| self.0.stale_permit()).into())
            }
            Ok(held) => Ok(AppendPermit { bytes, epoch, _held: held }),
            Err(_) => Err(self.refusal().expect("the budget is closed after the intake").into()),
        }
    }

    /// The backlog and the quota, if the quota currently blocks or refuses publishers.
    pub fn backlog_full(&self) -> Option<BacklogFull> {
        self.0.backlog_full()
    }

    /// Appends a batch, one entry per payload, with a permit for its whole size. Returns at once;
    /// batches get their places in the order of the calls.
    #[doc(hidden)]
    pub fn append_batch(&self, permit: AppendPermit, payloads: Vec<Bytes>) -> AppendBatch {
        let (reply, receiver) = oneshot::channel();
        let checked = self.0.check_batch(&permit, &payloads);
        let mut state = self.0.state.lock();
        let first_offset = state.chain.end().plus(state.queue.len() as u64);
        let refused = checked.and_then(|()| match &state.intake {
            Intake::Open if permit.epoch != self.write_epoch() => Err(self.0.stale_permit().into()),
            Intake::Open => Ok(()),
            Intake::Refused(refusal) => Err(refusal.clone().into()),
        });
        match refused {
            Ok(()) if !payloads.is_empty() => {
                state.queue.push(payloads, permit, reply);
                self.0.send_unsent(&mut state);
            }
            other => {
                let unseen = matches!(other, Err(AppendError::Refused(_)))
                    .then(|| state.outage.error_token());
                let _ = reply.send(Reply { outcome: other.map(|()| Vec::new()), _unseen: unseen });
            }
        }
        drop(state);
        AppendBatch { first_offset, topic: self.0.topic.clone(), reply: receiver }
    }

    /// Appends one entry, and waits until it is durable.
    ///
    /// If the future is dropped, the entry may still be stored.
    ///
    /// # Errors
    /// [`AppendError`], which says whether the outcome is known.
    pub async fn append(&self, payload: Bytes) -> Result<Position, AppendError> {
        let permit = self.reserve(payload.len() as u64).await?;
        let positions = self.append_batch(permit, vec![payload]).await?;
        Ok(*positions.first().expect("a batch of one entry has one position"))
    }

    /// The topic's name.
    pub fn name(&self) -> &str {
        &self.0.topic
    }

    /// Whether both handles come from the same call of `open`.
    pub fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// The offset after the last confirmed entry.
    pub fn end(&self) -> Offset {
        self.0.end()
    }

    /// The reason that the topic refuses appends, or `None` if it accepts them.
    pub fn refusal(&self) -> Option<Refusal> {
        match &self.0.state.lock().intake {
            Intake::Open => None,
            Intake::Refused(refusal) => Some(refusal.clone()),
        }
    }

    /// The size of the largest entry that the topic accepts, in bytes.
    pub fn entry_bytes_max(&self) -> usize {
        self.0.config.entry_bytes_max
    }

    /// The position of the last confirmed entry, or `None` if the topic is empty.
    pub fn last_confirmed(&self) -> Option<Position> {
        self.0.state.lock().chain.last_confirmed()
    }

    /// The offset of a confirmed entry, or `None` if there is no such entry.
    pub fn offset_of(&self, position: Position) -> Option<Offset> {
        self.0.state.lock().chain.offset_of(position)
    }

    /// The position of the confirmed entry at an offset, or `None` if there is no such entry.
    pub fn position_of(&self, offset: Offset) -> Option<Position> {
        self.0.state.lock().chain.position_of(offset)
    }

    /// Whether the position is in the trimmed part of the topic. It may never have had an entry.
    pub fn is_trimmed(&self, position: Position) -> bool {
        self.with_chain(|chain| chain.locate(Place::after(position)).is_trimmed())
    }

    /// As [`is_trimmed`](Self::is_trimmed), but false between the last trimmed entry and the first ledger. This topic has
    /// never had an entry there.
    #[doc(hidden)]
    pub fn may_have_trimmed(&self, position: Position) -> bool {
        self.is_trimmed(position)
            && !self.with_chain(|chain| chain.trimmed_entries_precede(position))
    }

    /// Whether trimming may have deleted an entry at or after this position. A reader that had read every deleted entry
    /// has missed none. That is not known if a version up to 0.1.1 did the last trim.
    pub fn may_have_missed(&self, next: Position) -> bool {
        self.is_trimmed(next) && !self.with_chain(|it| it.is_trimmed_up_to(Place::before(next)))
    }

    /// The state of the topic and its cursors, like `pulsar-admin topics stats-internal`.
    pub fn internal_stats(&self) -> ManagedLedgerInternalStats {
        // First the cursors, without the topic's lock: they use it.
        let opened_at = self.0.opened_at;
        let cursors: BTreeMap<_, _> =
            self.0.registered_by_name().map(|(n, c)| (n, c.stats(opened_at))).collect();
        let state = self.0.state.lock();
        let newest = state.chain.ledgers().next_back();
        ManagedLedgerInternalStats {
            entries_added_counter: state.chain.end().since(opened_at),
            number_of_entries: state.chain.end().since(state.chain.start()),
            total_size: state.chain.bytes(),
            current_ledger_entries: newest.map_or(0, |info| info.entries),
            current_ledger_size: newest.map_or(0, |info| info.bytes),
            last_ledger_created_timestamp: state
                .current
                .as_ref()
                .map(|current| current.created_at_ms)
                // The creation time is not stored. The close time is its nearest upper bound.
                .or_else(|| state.closed_at_ms.values().next_back().copied())
                .map(timestamp),
            waiting_cursors_count: cursors.values().filter(|cursor| cursor.waiting_read_op).count(),
            pending_add_entries_count: state.queue.len(),
            last_confirmed_entry: state.place_before(state.chain.end()),
            state: match state.word() {
                "WriteFailed" if self.is_read_only() => "LedgerOpened".into(),
                word => word.into(),
            },
            ledgers: state.chain.ledgers().map(ledger_stats).collect(),
            cursors,
        }
    }

    pub(crate) fn opened_at(&self) -> Offset {
        self.0.opened_at
    }

    pub(crate) fn runtime(&self) -> &Handle {
        &self.0.runtime
    }

    /// Runs what deletes ledgers in a task. It is dropped wherever it is when the topic is closed, so that nothing of a
    /// topic that was closed uses the store: what it leaves must be noted for the next owner.
    pub(crate) fn delete_in_task(&self, deletion: impl Future<Output = ()> + Send + 'static) {
        self.0.delete_in_task(deletion);
    }

    pub(crate) fn store(&self) -> &Store {
        &self.0.store
    }

    pub(crate) fn cursor_ledgers<'a>(&'a self, cursor: &'a str) -> OwnedLedgers<'a> {
        OwnedLedgers { cursor: Some(cursor), ..self.0.ledgers() }
    }

    /// The ensemble size and quorums of the next data or cursor ledger.
    pub fn quorums(&self) -> QuorumSizes {
        self.0.state.lock().sizes
    }

    /// Changes the quorums of ledgers created from now on, until the topic is closed.
    pub fn set_quorums(&self, sizes: QuorumSizes) {
        self.0.state.lock().sizes = sizes;
    }

    /// The offset of the first entry that has not been trimmed.
    pub fn start(&self) -> Offset {
        self.0.state.lock().chain.start()
    }

    /// Runs `f` on the chain of ledgers, under the topic's lock.
    pub(crate) fn with_chain<R>(&self, f: impl FnOnce(&Chain) -> R) -> R {
        f(&self.0.state.lock().chain)
    }

    pub(crate) fn cursor_key(&self, cursor: &str) -> Result<String, InvalidName> {
        let key = cursor_key(&self.0.path, cursor)?;
        self.store().check_key(cursor, &key).map(|()| key)
    }

    /// The place before `offset`, in Pulsar's words: the entry there, or entry -1.
    pub(crate) fn place_before(&self, offset: Offset) -> String {
        self.0.state.lock().place_before(offset)
    }

    /// The place at `offset`, in Pulsar's words: the entry there, or the one that will be next.
    pub(crate) fn place_at(&self, offset: Offset) -> String {
        self.0.state.lock().place_at(offset)
    }
}

impl fmt::Debug for ManagedLedger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (topic, end) = (&self.0.topic, self.end());
        f.debug_struct("ManagedLedger")
            .field("topic", topic)
            .field("end", &end)
            .finish_non_exhaustive()
    }
}

impl Inner {
    fn ledgers(&self) -> OwnedLedgers<'_> {
        let (client, password) = (&self.client, &self.config.password);
        OwnedLedgers { client, password, path: &self.path, cursor: None }
    }

    fn end(&self) -> Offset {
        Offset::new(self.end.load(Ordering::Acquire))
    }

    fn check_batch(&self, permit: &AppendPermit, payloads: &[Bytes]) -> Result<(), AppendError> {
        let bytes_max = self.config.entry_bytes_max;
        if let Some(large) = payloads.iter().find(|payload| payload.len() > bytes_max) {
            return Err(AppendError::EntryTooLarge { bytes: large.len(), bytes_max });
        }
        let (bytes, reserved) = (payloads.iter().map(|p| p.len() as u64).sum(), permit.bytes);
        if bytes > reserved {
            return Err(AppendError::BeyondPermit { bytes, reserved });
        }
        Ok(())
    }

    /// Sends what the open ledger has room for. When it becomes full, the rollover begins.
    fn send_unsent(self: &Arc<Self>, state: &mut State) {
        if let Sent::Full = self.send_to_current(state) {
            // Only a close waits for its end.
            drop(self.start_rollover());
        }
    }

    fn send_to_current(&self, state: &mut State) -> Sent {
        let bytes_max = self.ledger_bytes_max(state);
        let Some(current) = &mut state.current else { return Sent::All };
        if current.progress != Progress::Writing {
            return Sent::All;
        }
        let entries_max = self.ledger_entries_max(current, state.chain.ledgers().len());
        let room = (
            entries_max.saturating_sub(current.entries_sent).max(1),
            bytes_max.saturating_sub(current.bytes_sent).max(1),
        );
        let (payloads, bytes) = state.queue.take_unsent(room.0, room.1);
        let count = payloads.len() as u64;
        if count == 0 {
            return Sent::All;
        }
        match current.writer.append(payloads) {
            Ok(_) => {}
            // Its owner has closed it, which is no failure.
            Err(write::Error::Closed { .. }) => return Sent::All,
            // It says so through its sink as well, but that may have been before it was the current one.
            Err(error) => {
                current.failure = Some(error);
                current.progress = Progress::RollingOver;
                return Sent::Full;
            }
        }
        current.entries_sent += count;
        current.bytes_sent += bytes;
        if current.entries_sent < entries_max && current.bytes_sent < bytes_max {
            return Sent::All;
        }
        current.progress = Progress::RollingOver;
        Sent::Full
    }

    /// Counts entries of the last ledger as confirmed, from `first` on. Cursors are woken after the lock is released.
    fn confirm(
        &self,
        state: &mut State,
        ledger: LedgerId,
        first: EntryId,
        count: u64,
        replies: &mut Replies,
    ) {
        if let Some(cache) = self.cache.get().filter(|_| self.has_readers.load(Ordering::Relaxed)) {
            let payloads = state.queue.oldest_sent(count as usize);
            cache.insert(state.chain.end(), Position::new(ledger, first), payloads);
        }
        let bytes = state.queue.confirm(ledger, first, count as usize, replies);
        state.chain.confirm(count, bytes);
        // Published before anybody is woken: a cursor that begins to wait after this sees the end, one that began
        // before is woken.
        self.end.store(state.chain.end().get(), Ordering::Release);
    }

    /// Refuses appends and fails those in flight. The gravest reason stays, and of those alike the first.
    fn fail(self: &Arc<Self>, refusal: Refusal) {
        match &refusal {
            Refusal::Lost { .. } => tracing::error!(topic = &*self.topic, "{refusal}"),
            _ => tracing::warn!(topic = &*self.topic, "{refusal}"),
        }
        let mut replies = Replies::default();
        let mut state = self.state.lock();
        if let Some(current) = &mut state.current {
            current.progress = Progress::Failed;
        }
        if state.intake.gravity() < refusal.gravity() {
            state.intake = Intake::Refused(refusal.clone());
        }
        let unseen = state.outage.error_token();
        state.queue.fail_all(&refusal, &unseen, &mut replies);
        let is_new = self.epoch.fetch_or(1, Ordering::AcqRel).is_multiple_of(2);
        let resumes = state.is_resuming();
        drop(state);
        match resumes {
            true if is_new => self.start_resuming(),
            true => {}
            false => self.stop_waiting(),
        }
        replies.send();
    }

    fn fenced(&self) -> Refusal {
        Refusal::Fenced { topic: self.topic.clone() }
    }

    /// The refusal of an owner whose ledger somebody else has closed.
    fn closed_elsewhere(&self, elsewhere: ClosedElsewhere) -> Refusal {
        match elsewhere.lost() {
            Some(_) => Refusal::Lost { topic: self.topic.clone(), elsewhere },
            None => self.fenced(),
        }
    }

    fn write_failed(&self, reason: impl fmt::Display) -> Refusal {
        Refusal::WriteFailed { topic: self.topic.clone(), reason: reason.to_string().into() }
    }
}

/// What became of the entries that wait for a ledger.
enum Sent {
    /// There is nothing to do until something happens.
    All,
    /// The ledger is full now.
    Full,
}

impl AppendSink for Confirmations {
    fn confirmed(&self, ledger: LedgerId, through: EntryId) {
        let Some(inner) = self.0.upgrade() else { return };
        let mut replies = Replies::default();
        {
            let mut state = inner.state.lock();
            let Some(info) = state.chain.ledgers().next_back() else { return };
            let failed = |current: &Current| current.progress == Progress::Failed;
            if info.ledger != ledger || state.current.as_ref().is_none_or(failed) {
                return;
            }
            let first = EntryId(info.entries);
            let count = (through.get() + 1).saturating_sub(info.entries);
            inner.confirm(&mut state, ledger, first, count, &mut replies);
        }
        replies.send();
        inner.wake_cursors();
    }

    fn failed(&self, ledger: LedgerId, error: write::Error) {
        let Some(inner) = self.0.upgrade() else { return };
        let mut state = inner.state.lock();
        let Some(current) = state.current.as_mut().filter(|current| current.writer.id() == ledger)
        else {
            return;
        };
        let refusal = match error {
            // Its owner closed it, which is no failure.
            write::Error::Closed { .. } => return,
            write::Error::Fenced { .. } => inner.fenced(),
            write::Error::ClosedElsewhere(elsewhere) => inner.closed_elsewhere(elsewhere),
            // With its runtime; there is nobody to begin another.
            write::Error::Stopped { .. } => inner.write_failed(error),
            other => {
                tracing::warn!(
                    topic = &*inner.topic,
                    "rolling over to a new ledger after a write failure: {other}"
                );
                current.failure = Some(other);
                if current.progress == Progress::Writing {
                    current.progress = Progress::RollingOver;
                    // Only a close waits for its end.
                    drop(inner.start_rollover());
                }
                return;
            }
        };
        drop(state);
        inner.fail(refusal);
    }
}

impl Current {
    fn new(writer: LedgerWriter) -> Self {
        let (reader, writer) = (Arc::new(writer.reader()), Arc::new(writer));
        Self {
            writer,
            reader,
            entries_sent: 0,
            bytes_sent: 0,
            created_at_ms: now_ms(),
            created: tokio::time::Instant::now(),
            progress: Progress::Writing,
            ending: Ending::Writer,
            failure: None,
        }
    }
}

impl State {
    /// The ledgers as the record lists them.
    fn listed(&self) -> Vec<ListedLedger> {
        let listed = self.chain.ledgers().map(|info| {
            let end = self.closed_at_ms.get(&info.ledger).map(|&closed_at_ms| ListedEnd {
                entries: info.entries,
                bytes: info.bytes,
                closed_at_ms,
            });
            ListedLedger { ledger: info.ledger, end }
        });
        listed.collect()
    }

    /// How many entries a ledger of the chain holds beyond those that are confirmed, given where it ends.
    fn beyond_confirmed(&self, ledger: LedgerId, end: LedgerEnd) -> Result<u64, ClosedElsewhere> {
        let info = self.chain.ledgers().rfind(|info| info.ledger == ledger);
        let info = info.expect("the last ledger that was listed is in the chain");
        let more = EntryId::following(end.last_entry).get().checked_sub(info.entries);
        more.ok_or_else(|| {
            let last_entry = EntryId(info.entries).checked_prev();
            let confirmed = LedgerEnd { last_entry, length: info.bytes };
            ClosedElsewhere { ledger, found: end, confirmed }
        })
    }

    fn place_before(&self, offset: Offset) -> String {
        let before =
            offset.get().checked_sub(1).and_then(|at| self.chain.position_of(Offset::new(at)));
        before.map_or_else(
            || format!("{}:-1", self.chain.ledgers().next().map_or(0, |info| info.ledger.get())),
            |position| position.to_string(),
        )
    }

    fn place_at(&self, offset: Offset) -> String {
        let next = || {
            let newest = self.chain.ledgers().next_back();
            newest.map(|info| Position::new(info.ledger, EntryId(info.entries)))
        };
        let place = self.chain.position_of(offset).or_else(next);
        place.map_or_else(String::new, |position| position.to_string())
    }

    fn word(&self) -> &'static str {
        match (&self.intake, &self.current) {
            (Intake::Refused(Refusal::Fenced { .. } | Refusal::Lost { .. }), _) => "Fenced",
            (Intake::Refused(Refusal::WriteFailed { .. }), _) => "WriteFailed",
            (Intake::Refused(Refusal::Closed { .. }), _) => "Closed",
            (Intake::Refused(Refusal::Terminated { .. }), _) => "Terminated",
            (Intake::Open, Some(Current { progress: Progress::RollingOver, .. })) => {
                "ClosingLedger"
            }
            (Intake::Open, _) => "LedgerOpened",
        }
    }
}

fn ledger_stats(info: crate::chain::LedgerInfo) -> LedgerInternalStats {
    let (entries, size) = match info.state {
        LedgerState::Open => (0, 0),
        LedgerState::Closed => (info.entries, info.bytes),
    };
    LedgerInternalStats { ledger_id: info.ledger.get(), entries, size }
}

/// Milliseconds since 1970-01-01 UTC. Never 0, which stands for "open" in the record.
fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    (since.as_millis() as u64).max(1)
}

#[cfg(test)]
mod tests;
