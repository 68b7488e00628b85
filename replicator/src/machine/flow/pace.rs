//! Rate limits: the replicator's own in entries, and permits from shared limiters.

use std::num::NonZeroU32;

use georepl_cursor::Position;
use georepl_storage::Time;

use super::Flow;
use crate::limits::Limits;
use crate::machine::{Life, Machine};
use crate::rate::Bucket;
use crate::session::SessionId;

/// A throttled replicator reads this many permits ahead, which is about a second.
const PERMITS_READ_AHEAD: u32 = 16;

/// Enforces [`Limits::entries_per_second`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Pace {
    bucket: Bucket,
    resumes_at: Option<Time>,
}

impl Pace {
    /// Whether an entry may be sent now. If so, it is charged.
    pub(super) fn admit(&mut self, now: Time, per_second: Option<NonZeroU32>) -> bool {
        let Some(per_second) = per_second else { return true };
        self.resumes_at = self.bucket.empty_until(now);
        if self.resumes_at.is_none() {
            self.bucket.charge(now, 1, per_second.get().into());
        }
        self.resumes_at.is_none()
    }

    pub(super) fn expire(&mut self, now: Time) {
        self.resumes_at.take_if(|at| *at <= now);
    }

    /// When to retry the entry that was not admitted.
    pub(super) fn resumes_at(&self) -> Option<Time> {
        self.resumes_at
    }
}

/// Permission to send the next entries in one session. See [`Machine::request_permit`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct SendPermit {
    session: SessionId,
    through: Position,
    entries: u32,
}

impl SendPermit {
    /// The session in which it is valid.
    pub fn session(&self) -> SessionId {
        self.session
    }
}

impl<E> Flow<E> {
    pub(super) fn is_permitted(&self, position: Position) -> bool {
        !self.settings.needs_permits || self.permit.is_some_and(|it| position <= it.through)
    }

    /// Whether the next entry is ready and has no permit.
    pub(super) fn awaits_permit(&self) -> bool {
        self.settings.needs_permits
            && self.may_send().is_some()
            && self.send_limit.admits(&self.window)
            && self.window.first_ready().is_some_and(|next| !self.is_permitted(next))
    }

    /// How many unsent entries are worth holding under the rate limits.
    pub(super) fn read_ahead(&self, limits: &Limits) -> u32 {
        let permitted = self.permit.map_or(1, |permit| permit.entries);
        let shared =
            self.settings.needs_permits.then(|| permitted.saturating_mul(PERMITS_READ_AHEAD));
        let own = limits.entries_per_second.map(NonZeroU32::get);
        own.into_iter().chain(shared).min().unwrap_or(u32::MAX)
    }
}

/// Rate limits that the driver enforces. Pass an [`Input`](crate::Input) after a change.
impl<E> Machine<E> {
    /// Sets whether entries are sent only with a permit. Entries released from quarantine need none.
    pub fn require_permits(&mut self, required: bool) {
        self.settings.needs_permits = required;
        if let Life::Running(flow) = &mut self.life {
            flow.settings.needs_permits = required;
        }
    }

    /// The permit that sending waits for, if any. `include` gets each ready entry and its stored
    /// size, in order, and ends the permit by returning false.
    pub fn request_permit(&self, mut include: impl FnMut(&E, u64) -> bool) -> Option<SendPermit> {
        let Life::Running(flow) = &self.life else { return None };
        let session = flow.open_session().filter(|_| flow.awaits_permit())?;
        let included = flow.window.ready().take_while(|(_, bytes, entry)| include(entry, *bytes));
        let ((through, ..), entries) = included.zip(1..).last()?;
        Some(SendPermit { session, through, entries })
    }

    /// Allows the entries of `permit` to be sent, unless its session has ended.
    pub fn grant_permit(&mut self, permit: SendPermit) {
        if let Life::Running(flow) = &mut self.life
            && flow.open_session() == Some(permit.session)
        {
            flow.permit = Some(permit);
        }
    }
}
