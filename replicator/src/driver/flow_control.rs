//! Connects the machine to the wall clock (TTL), the rate limiters and the memory budget.

use std::future::pending;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures::future::BoxFuture;
use georepl_cursor::{Entry, Position, ReadId, ReadOutcome};

use super::{Replicator, ReplicatorBuilder};
use crate::budget::{Member, MemoryShare};
use crate::machine::{Machine, MemoryDemand, SendPermit};
use crate::message::{Frame, Outline};
use crate::producer::Prepared;
use crate::rate::{Cost, Rate, RateLimiter};
use crate::why::{Diagnosis, Wait};

/// A replicator that cannot send looks for expired entries once per TTL, within these bounds.
const EXPIRY_INTERVAL_MIN: Duration = Duration::from_secs(1);
const EXPIRY_INTERVAL_MAX: Duration = Duration::from_secs(60);

/// The builder's settings for flow control.
#[derive(Clone, Debug, Default)]
pub(super) struct FlowSettings {
    pub(super) ttl: Option<Duration>,
    idle_timeout: Option<Duration>,
    limiters: Vec<RateLimiter>,
    memory: Option<MemoryShare>,
}

impl ReplicatorBuilder {
    /// Acknowledges messages older than `ttl` without sending them, also while the remote is down.
    /// They count as [`expired`](crate::Accounting::expired). Default: zero, which means never.
    ///
    /// The age is measured from the broker timestamp, or else from the publish time. A message
    /// with neither never expires.
    pub fn message_ttl(mut self, ttl: Duration) -> Self {
        self.flow.ttl = Some(ttl).filter(|ttl| !ttl.is_zero());
        self
    }

    /// Closes the session when the topic has had no new entry for `timeout`, and opens a new one
    /// for the next entry. Default: zero, which means never.
    pub fn idle_timeout(mut self, timeout: Duration) -> Self {
        self.flow.idle_timeout = Some(timeout).filter(|timeout| !timeout.is_zero());
        self
    }

    /// Adds a rate limit. All of them apply. Add a topic's own limiter before a shared one, so that
    /// a throttled topic does not take shared tokens early.
    pub fn rate_limiter(mut self, limiter: RateLimiter) -> Self {
        self.flow.limiters.push(limiter);
        self
    }

    /// Counts the window and the reads in flight against `share`. Default: only
    /// [`Limits`](crate::Limits) bounds them.
    pub fn memory(mut self, share: MemoryShare) -> Self {
        self.flow.memory = Some(share);
        self
    }
}

impl Replicator {
    /// What the replicator is doing, or why it is stalled.
    pub fn diagnose(&self) -> Diagnosis {
        let shared = self.shared();
        shared.diagnose(&shared.machine.lock())
    }

    /// Whether the idle timeout has closed the session, and there is no backlog.
    pub fn is_idle(&self) -> bool {
        self.diagnose().wait == Some(Wait::Idle)
    }

    /// Waits until [`Replicator::is_idle`]. Cancel-safe.
    pub async fn idle(&self) {
        loop {
            let changed = self.changed();
            if self.is_idle() {
                return;
            }
            changed.await;
        }
    }
}

impl FlowSettings {
    pub(super) fn configure(&self, mut machine: Machine<Prepared>) -> Machine<Prepared> {
        if let Some(ttl) = self.ttl {
            let interval = ttl.clamp(EXPIRY_INTERVAL_MIN, EXPIRY_INTERVAL_MAX);
            machine = machine.with_expiry_interval(interval);
        }
        if let Some(timeout) = self.idle_timeout {
            machine = machine.with_idle_timeout(timeout);
        }
        if self.memory.is_some() { machine.with_memory_budget() } else { machine }
    }
}

/// The task owns this, so the memory and the place in a limiter's queue are released however the
/// task ends.
pub(super) struct FlowControl {
    ttl: Option<Duration>,
    limiters: Arc<[RateLimiter]>,
    /// The permit that waits for the limiters.
    requested: Option<(SendPermit, BoxFuture<'static, ()>)>,
    /// The permit that the machine gets with the next input.
    acquired: Option<SendPermit>,
    memory: Option<Member>,
    /// What the budget knows. None if that has changed since the last report.
    reported: Option<MemoryDemand>,
}

impl FlowControl {
    pub(super) fn new(settings: FlowSettings) -> Self {
        Self {
            ttl: settings.ttl,
            limiters: settings.limiters.into(),
            requested: None,
            acquired: None,
            memory: settings.memory.map(MemoryShare::join),
            reported: None,
        }
    }

    /// Resolves when a permit or a memory grant is ready, so the machine needs a tick. Cancel-safe.
    pub(super) async fn ready(&mut self) {
        let Self { requested, acquired, memory, .. } = self;
        let permit = async {
            let Some((_, tokens)) = requested else { return pending().await };
            tokens.await;
            *acquired = requested.take().map(|(permit, _)| permit);
        };
        let grant = async {
            let Some(memory) = memory else { return pending().await };
            memory.granted().await;
        };
        tokio::select! {
            biased;
            () = permit => {}
            () = grant => {}
        }
    }

    /// Call it right before the machine gets the completion of a read.
    pub(super) fn before_read(
        &mut self,
        machine: &parking_lot::Mutex<Machine<Prepared>>,
        id: ReadId,
        outcome: &ReadOutcome<Entry>,
    ) {
        let ReadOutcome::Entries(entries) = outcome else { return };
        if let Some(ttl) = self.ttl {
            let expired = expired(entries, ttl, SystemTime::now());
            machine.lock().mark_expired(expired);
        }
        if let Some(memory) = &self.memory {
            let bytes = entries.iter().map(|entry| entry.payload.len() as u64).sum();
            let mut machine = machine.lock();
            let excess = machine.bytes_beyond_grant(id, bytes);
            if excess > 0 && !memory.try_add(excess) {
                machine.deny_memory();
            }
            self.reported = None;
        }
    }

    /// Call it before every input.
    pub(super) fn before_input(&mut self, machine: &mut Machine<Prepared>) {
        let is_limited = self.limiters.iter().any(|limiter| limiter.rate() != Rate::UNLIMITED);
        machine.require_permits(is_limited);
        if let Some(permit) = self.acquired.take() {
            machine.grant_permit(permit);
        }
        self.requested.take_if(|_| !is_limited);
    }

    /// Call it after every input. Returns true if the machine got memory and needs a tick.
    pub(super) fn after_input(&mut self, machine: &mut Machine<Prepared>) -> bool {
        self.requested.take_if(|(permit, _)| machine.session() != Some(permit.session()));
        if self.requested.is_none() {
            self.request_permit(machine);
        }
        let Some(memory) = &self.memory else { return false };
        let demand = machine.memory_demand();
        if self.reported.replace(demand) == Some(demand) && demand.wanted == 0 {
            return false;
        }
        memory.update(demand).map(|bytes| machine.grant_memory(bytes)).is_some()
    }

    /// Queues for one turn: the entries that fit it, and at least one.
    fn request_permit(&mut self, machine: &Machine<Prepared>) {
        let (mut turn, mut cost) = (None, Cost::default());
        let permit = machine.request_permit(|entry, bytes| {
            let is_first = turn.is_none();
            let turns = self.limiters.iter().map(RateLimiter::turn);
            let turn = *turn.get_or_insert_with(|| turns.fold(Cost::UNLIMITED, Cost::min));
            let messages = Outline::of(&entry.head).map_or(1, |outline| outline.messages);
            let total = cost.plus(Cost { messages: messages.into(), bytes });
            let fits = is_first || total.min(turn) == total;
            if fits {
                cost = total;
            }
            fits
        });
        let Some(permit) = permit else { return };
        let limiters = Arc::clone(&self.limiters);
        let tokens = async move {
            for limiter in &*limiters {
                limiter.acquire(cost).await;
            }
        };
        self.requested = Some((permit, Box::pin(tokens)));
    }
}

/// The oldest timestamp that has not expired.
pub(super) fn oldest_kept_ms(ttl: Duration, now: SystemTime) -> u128 {
    now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().saturating_sub(ttl).as_millis()
}

/// The positions of the entries that are older than `ttl`.
fn expired(entries: &[Entry], ttl: Duration, now: SystemTime) -> Vec<Position> {
    let oldest_kept = oldest_kept_ms(ttl, now);
    let is_expired = |entry: &&Entry| {
        Frame::parse(entry.payload.clone()).is_ok_and(|frame| {
            // No remote will check this entry, and a damaged timestamp may be why it looks old.
            frame.timestamp_ms().is_some_and(|time| u128::from(time) < oldest_kept)
                && frame.verify().is_ok()
        })
    };
    entries.iter().filter(is_expired).map(|entry| entry.position).collect()
}
