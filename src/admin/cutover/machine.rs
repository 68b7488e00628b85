//! Chooses the phase of a cut-over. It does no I/O.
//!
//! ```text
//! Preparing → Observing → Ready → LastPass → Confirming → Releasing → Terminating → Recording
//!                           ↑                     │                        │
//!                           └─────────────────────┴── still in use ────────┘
//! ```
//!
//! Any other blocker ends the run. A run that does not wait starts at `LastPass`.

use std::collections::BTreeSet;
use std::time::Duration;

use super::attendance::Attendance;
use super::found::Found;
use super::mode::{Phase, Request, Scope};
use super::report::{Blocker, BlockerReason};
use super::step::Check;
use crate::error::Error;

/// A pass of this length leaves little for the next one.
const SHORT_PASS: Duration = Duration::from_secs(5);
/// How often the last pass runs although no application shows, as when a TTL changes the source.
const LAST_PASSES_MAX: u32 = 3;

#[derive(Clone)]
pub(super) struct Machine<'a> {
    request: Request<'a>,
    /// `None` once the answer is final.
    phase: Option<Phase>,
    /// The driver adds the results of each phase.
    pub(super) found: Found,
    previous_pass: Duration,
    /// The last passes that have found a change, but no application.
    futile_passes: u32,
    awaits_declaration: bool,
    /// The connections that were still closing when the stop was declared.
    closing: BTreeSet<String>,
    /// An application has connected since, which disproves a declaration.
    has_returned: bool,
}

/// What can happen in [`Phase::Ready`].
pub(super) enum Event {
    /// The attendance is up to date.
    Polled,
    /// Another pass has kept up with the applications.
    Examined(Box<Found>),
    /// The operator says that the applications have stopped.
    Declared,
    /// The operator will not say so.
    Withdrawn,
    TimedOut,
}

impl<'a> Machine<'a> {
    pub(super) fn new(request: Request<'a>) -> Self {
        Self {
            request,
            phase: Some(request.mode.first_phase()),
            found: Found::default(),
            previous_pass: Duration::MAX,
            futile_passes: 0,
            awaits_declaration: request.mode.awaits_declaration(),
            closing: BTreeSet::new(),
            has_returned: false,
        }
    }

    pub(super) const fn phase(&self) -> Option<Phase> {
        self.phase
    }

    pub(super) fn is_stop_inferred(&self) -> bool {
        self.request.mode.waits() && (!self.request.mode.awaits_declaration() || self.has_returned)
    }

    /// The answer is positive if all are accepted. A run that has not finished has one that is not.
    pub(super) fn blockers(&self) -> Vec<Blocker> {
        self.found.blockers(self.request, self.request.mode.last_phase())
    }

    /// The driver has done the work of a phase other than `Ready`, in so much time.
    pub(super) fn on_done(&mut self, time: Duration, attendance: &Attendance) {
        let Some(phase) = self.phase else { return };
        self.phase = match phase {
            Phase::Ready => return,
            _ if self.found.failure.is_some() => None,
            // Only the second look tells whether a blocker is due to an application.
            Phase::LastPass => Some(Phase::Confirming),
            _ if !self.found.is_clear(self.request, phase) => self.after_blocker(attendance),
            _ if phase == self.request.mode.last_phase() => None,
            Phase::Preparing => Some(self.after_preparation(time)),
            Phase::Observing => Some(Phase::Ready),
            Phase::Confirming => Some(self.after_confirmation()),
            Phase::Releasing if self.request.mode.terminates() => Some(Phase::Terminating),
            Phase::Releasing | Phase::Terminating => Some(Phase::Recording),
            Phase::Recording => None,
        };
    }

    pub(super) fn on_event(&mut self, event: Event, attendance: &Attendance) {
        if self.phase != Some(Phase::Ready) {
            return;
        }
        match event {
            Event::Polled if !self.awaits_declaration && attendance.awaited().is_empty() => {
                self.phase = Some(Phase::LastPass)
            }
            Event::Examined(found) if self.has_lasting_blocker(&found) => {
                self.found = *found;
                self.phase = None;
            }
            Event::Polled if !self.awaits_declaration => {
                self.has_returned |=
                    attendance.clients().any(|it| !self.closing.contains(&it.detail));
            }
            Event::Polled | Event::Examined(_) => {}
            Event::Declared => {
                self.awaits_declaration = false;
                self.closing = attendance.clients().map(|it| it.detail).collect();
            }
            Event::Withdrawn => self.fail("the stop of the applications was not confirmed"),
            Event::TimedOut => {
                self.found.blockers.extend(attendance.clients());
                self.fail(match self.awaits_declaration {
                    true => "the stop of the applications was not confirmed before the timeout",
                    false => "the applications have not stopped before the timeout",
                });
            }
        }
    }

    /// Repeats the pass while that shortens it.
    fn after_preparation(&mut self, time: Duration) -> Phase {
        let previous = std::mem::replace(&mut self.previous_pass, time);
        let is_final = !self.request.mode.waits() || time < SHORT_PASS || time > previous / 2;
        if is_final { Phase::Observing } else { Phase::Preparing }
    }

    fn after_confirmation(&mut self) -> Phase {
        if self.request.scope == Scope::All {
            return Phase::Releasing;
        }
        self.found.release = Check::NotNeeded("the remote still gets copies");
        Phase::Recording
    }

    fn after_blocker(&mut self, attendance: &Attendance) -> Option<Phase> {
        if !self.request.mode.waits() || !self.found.is_in_use(self.request) {
            return None;
        }
        if attendance.awaited().is_empty() {
            self.futile_passes += 1;
        } else {
            self.has_returned = true;
        }
        (self.futile_passes < LAST_PASSES_MAX).then_some(Phase::Ready)
    }

    /// The wait outlasts every other blocker, such as that of an outage.
    fn has_lasting_blocker(&self, found: &Found) -> bool {
        use BlockerReason::{Differs, Gap, Trimmed, UnsupportedTopic, WouldLose};
        let is_lasting = |it: &Blocker| {
            !it.accepted
                && matches!(it.reason, Differs | Gap | Trimmed | UnsupportedTopic | WouldLose)
        };
        found.failure.is_none() && found.blockers(self.request, Phase::Ready).iter().any(is_lasting)
    }

    fn fail(&mut self, cause: &str) {
        self.found.failure = Some(Error::other(cause));
        self.phase = None;
    }
}

#[cfg(test)]
mod tests;
