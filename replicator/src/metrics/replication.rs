//! The metrics of one replication, with or without a replicator.

use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;

use georepl_cursor::{Entry, ManagedLedger, Offset, WeakManagedLedger};
use georepl_storage::{Clock, Time};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::age::{Ages, Now};
use super::contact::Contact;
use super::registry::{Metrics, READ_TIMEOUT};
use super::series::Series;
use super::state::{ReplicationState, Status};
use crate::machine::Accounting;
use crate::message::unix_time_ms;
use crate::source::{self, LogSource};

/// The entries that a remote has not confirmed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Backlog {
    /// Their number.
    pub entries: u64,
    /// Their stored size.
    pub bytes: u64,
    /// The time since the oldest was written. Zero without a backlog. While a Pulsar source does not respond, it is at
    /// least the time since its last response.
    pub oldest_age: Duration,
}

/// The metrics of one topic's replication to one remote, across its replicators. See [`Metrics::replication`].
#[derive(Clone)]
pub struct ReplicationMetrics {
    pub(super) registry: Metrics,
    pub(super) tracker: Arc<Tracker>,
}

/// A replicator, as its metrics see it.
pub(crate) trait Observed: Send + Sync {
    fn source(&self) -> Arc<dyn LogSource>;
    fn status(&self) -> Status;
}

pub(super) struct Tracker {
    pub(super) series: Arc<Series>,
    clock: Clock,
    state: Mutex<State>,
}

struct State {
    replicator: Option<Weak<dyn Observed>>,
    /// Supplies the backlog while there is no replicator.
    cursor: Option<(WeakManagedLedger, Box<str>)>,
    /// The cursor has reached this offset, although its topic may know only an earlier one.
    reached: Offset,
    /// Its state and reason apply while there is no replicator.
    status: Status,
    trouble: Option<(ReplicationState, Option<&'static str>)>,
    entries: u64,
    bytes: u64,
    ages: Ages,
    /// The entry whose timestamp was last read from storage.
    measured: Option<Offset>,
    freshness: Freshness,
}

/// How current the knowledge of a Pulsar source is.
#[derive(Default)]
pub(crate) struct Freshness {
    pub(crate) source: Option<Contact>,
    /// When the remote last had the positions of its subscriptions.
    pub(crate) synced: Option<Instant>,
}

/// Where the backlog is now.
enum Log {
    Source(Arc<dyn LogSource>),
    Topic(ManagedLedger, Offset),
    /// The cursor was removed, or another process reports it.
    Gone,
    /// The topic is not open. The last backlog stays and ages.
    Unknown,
}

const STOPPED: Status = Status {
    state: ReplicationState::Stopped,
    reason: "stopped",
    connected: false,
    window_bytes: 0,
    quarantined: 0,
};

impl ReplicationMetrics {
    /// Takes the backlog from this cursor's persisted position whenever no replicator runs. The cursor need not be open,
    /// and the topic is not kept open. Call it again after reopening the topic.
    pub fn watch_cursor(&self, topic: &ManagedLedger, cursor: &str) {
        self.watch_cursor_from(topic, cursor, Offset::ZERO);
    }

    /// The same for a cursor that has `reached` an offset. After a crash only its own ledger has that.
    #[doc(hidden)]
    pub fn watch_cursor_from(&self, topic: &ManagedLedger, cursor: &str, reached: Offset) {
        let mut state = self.tracker.state.lock();
        (state.cursor, state.reached) = (Some((topic.downgrade(), cursor.into())), reached);
        state.change_source();
    }

    /// Reports that no replicator runs, and why. It applies until the next replicator is built with these metrics.
    pub fn set_state(&self, state: ReplicationState, reason: &'static str) {
        let quarantined = self.tracker.status().quarantined;
        let mut known = self.tracker.state.lock();
        known.status = Status { state, reason, quarantined, ..STOPPED };
        if known.replicator.take().is_some() {
            known.change_source();
        }
    }

    /// Reports what the source has stored while no replicator runs. A watched cursor overrides the backlog.
    #[doc(hidden)]
    pub fn set_stored(&self, backlog: Option<u64>, quarantined: usize) {
        let Tracker { series, clock, state } = &*self.tracker;
        let mut state = state.lock();
        state.status.quarantined = quarantined as u64;
        if let Some(entries) = backlog.filter(|_| state.cursor.is_none()) {
            // The oldest entry is another one.
            if entries < state.entries {
                (state.ages, state.measured) = Default::default();
            }
            state.ages.renumber();
            state.advance(series, clock.now(), Offset::ZERO, entries);
        }
    }

    /// After [`set_stored`](Self::set_stored): takes the backlog's size and age from its source.
    #[doc(hidden)]
    pub async fn measure_stored(&self, source: &dyn LogSource) {
        self.tracker.state.lock().bytes = source.backlog_bytes();
        self.measure_age(source.timestamp_ms(source.acknowledged())).await;
    }

    /// After [`set_stored`](Self::set_stored): awaits the oldest entry's timestamp, unless that is known.
    #[doc(hidden)]
    pub async fn measure_age(&self, oldest_ms: impl Future<Output = Option<u64>>) {
        let is_due = {
            let state = self.tracker.state.lock();
            state.entries > 0 && state.measured.is_none()
        };
        if is_due && let Some(timestamp_ms) = oldest_ms.await {
            let mut state = self.tracker.state.lock();
            state.ages.measured(self.tracker.now(), Offset::ZERO, timestamp_ms);
            state.measured = Some(Offset::ZERO);
        }
    }

    /// Reports this state, and the reason if given, for a cause that a running replicator does not know, unless that is blocked.
    #[doc(hidden)]
    pub fn set_trouble(&self, state: Option<(ReplicationState, Option<&'static str>)>) {
        self.tracker.state.lock().trouble = state;
    }

    /// The backlog, without waiting for storage. The size of a moving backlog is an estimate. If the oldest entry was not
    /// read yet, its age is a lower bound, and it is read in the background for later calls.
    pub fn last_backlog(&self) -> Backlog {
        let Tracker { clock, state, .. } = &*self.tracker;
        // A moving backlog would need a read at every call.
        if self.tracker.update().is_some() && !state.lock().ages.is_moving(clock.now()) {
            self.registry.refresh_in_background();
        }
        self.tracker.backlog()
    }

    /// The backlog. Reads its oldest entry if necessary, and waits at most 2 s for that. Cancel-safe.
    pub async fn backlog(&self) -> Backlog {
        // After a timeout, the last known values apply.
        let _ = tokio::time::timeout(READ_TIMEOUT, self.tracker.measure()).await;
        self.tracker.backlog()
    }

    #[cfg(feature = "pulsar")]
    pub(crate) fn change_freshness(&self, change: impl FnOnce(&mut Freshness)) {
        change(&mut self.tracker.state.lock().freshness);
    }

    pub(crate) fn attach(&self, replicator: Weak<dyn Observed>) {
        let mut state = self.tracker.state.lock();
        (state.replicator, state.status) = (Some(replicator), STOPPED);
        state.change_source();
    }

    pub(crate) fn record_read(&self, from: Offset, entries: &[Entry]) {
        let now = self.tracker.now();
        self.tracker.state.lock().ages.read(now, from, entries);
    }

    pub(crate) fn record_send_latency(&self, latency: Duration) {
        self.tracker.series.send_latency.record(latency);
    }

    pub(crate) fn record_turn(
        &self,
        before: &Accounting,
        after: &Accounting,
        acknowledged: Offset,
        backlog: u64,
    ) {
        let Tracker { series, clock, state } = &*self.tracker;
        series.count(before, after);
        let mut state = state.lock();
        // Its last turn may follow `set_state`.
        let is_attached = state.replicator.is_some();
        let lag = is_attached
            .then(|| state.advance(series, clock.now(), acknowledged, backlog))
            .flatten();
        if let Some(lag) = lag.filter(|_| after.published > before.published) {
            series.lag.record(lag);
        }
    }
}

impl fmt::Debug for ReplicationMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ReplicationMetrics").field(&self.tracker.series.names).finish()
    }
}

// No method calls the replicator or the source under the lock: the replicator's task takes it too.
impl Tracker {
    pub(super) fn new(series: Arc<Series>) -> Self {
        let state = State {
            replicator: None,
            cursor: None,
            reached: Offset::ZERO,
            status: Status { state: ReplicationState::Starting, reason: "starting", ..STOPPED },
            trouble: None,
            entries: 0,
            bytes: 0,
            ages: Ages::default(),
            measured: None,
            freshness: Freshness::default(),
        };
        Self { series, clock: Clock::new(), state: Mutex::new(state) }
    }

    pub(super) fn status(&self) -> Status {
        let (replicator, status, trouble) = {
            let state = self.state.lock();
            (state.replicator.clone(), state.status, state.trouble)
        };
        let status = replicator.and_then(|it| it.upgrade()).map_or(status, |it| it.status());
        let trouble = trouble.filter(|_| status.state != ReplicationState::Blocked);
        let (state, reason) = trouble.unwrap_or((status.state, None));
        Status { state, reason: reason.unwrap_or(status.reason), ..status }
    }

    pub(super) fn backlog(&self) -> Backlog {
        let state = self.state.lock();
        let silence = state.freshness.source.as_ref().map_or(Duration::ZERO, Contact::silence);
        let oldest_age = state.ages.oldest(self.clock.now()).max(silence);
        Backlog { entries: state.entries, bytes: state.bytes, oldest_age }
    }

    pub(super) fn sync_age(&self) -> Option<Duration> {
        self.state.lock().freshness.synced.map(|it| it.elapsed())
    }

    /// Marks a replication whose handles were all dropped as stopped, unless it has failed. Returns whether its cursor still exists.
    pub(super) fn abandon(&self) -> bool {
        {
            let mut state = self.state.lock();
            if state.status.state != ReplicationState::Blocked {
                state.status = Status { quarantined: state.status.quarantined, ..STOPPED };
            }
        }
        matches!(self.log(), Log::Topic(..))
    }

    /// Updates the backlog, and reads its oldest entry unless that is known.
    pub(super) async fn measure(&self) {
        let Some((log, oldest)) = self.update() else { return };
        let timestamp_ms = match &log {
            Log::Source(source) => source.timestamp_ms(oldest).await,
            Log::Topic(topic, _) => source::timestamp_ms(topic, oldest).await,
            Log::Gone | Log::Unknown => None,
        };
        if let Some(timestamp_ms) = timestamp_ms {
            let mut state = self.state.lock();
            state.ages.measured(self.now(), oldest, timestamp_ms);
            state.measured = Some(oldest);
        }
        self.update();
    }

    /// Updates the backlog without I/O.
    pub(super) fn poll(&self) {
        self.update();
    }

    /// Returns the oldest entry if it still has to be read.
    fn update(&self) -> Option<(Log, Offset)> {
        let log = self.log();
        let (oldest, entries, bytes) = match &log {
            Log::Source(source) => {
                (source.acknowledged(), source.backlog(), source.backlog_bytes())
            }
            Log::Topic(topic, from) => (*from, topic.end().since(*from), topic.bytes_from(*from)),
            Log::Gone => (Offset::ZERO, 0, 0),
            Log::Unknown => return None,
        };
        let mut state = self.state.lock();
        state.advance(&self.series, self.clock.now(), oldest, entries);
        state.bytes = bytes;
        (entries > 0 && state.measured != Some(oldest)).then_some((log, oldest))
    }

    fn log(&self) -> Log {
        let (replicator, cursor, reached) = {
            let state = self.state.lock();
            if state.status.state == ReplicationState::OwnedElsewhere {
                return Log::Gone;
            }
            (state.replicator.as_ref().and_then(Weak::upgrade), state.cursor.clone(), state.reached)
        };
        if let Some(replicator) = replicator {
            return Log::Source(replicator.source());
        }
        let Some((topic, cursor)) = cursor else { return Log::Unknown };
        let Some(topic) = topic.upgrade() else { return Log::Unknown };
        topic
            .stored_mark_delete(&cursor)
            .map_or(Log::Gone, |from| Log::Topic(topic, from.max(reached)))
    }

    fn now(&self) -> Now {
        Now { time: self.clock.now(), wall_ms: unix_time_ms() }
    }
}

impl Drop for Tracker {
    fn drop(&mut self) {
        self.series.change_backlog(self.state.get_mut().entries, 0);
    }
}

impl State {
    fn advance(
        &mut self,
        series: &Series,
        now: Time,
        oldest: Offset,
        entries: u64,
    ) -> Option<Duration> {
        series.change_backlog(std::mem::replace(&mut self.entries, entries), entries);
        self.ages.advance(now, oldest, entries)
    }

    fn change_source(&mut self) {
        self.ages.change_source();
        self.measured = None;
    }
}
