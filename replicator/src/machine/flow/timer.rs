//! The timer for times without progress. It closes an idle session, drops a stalled window and
//! starts the search for expired entries. At most one of these applies at a time.

use std::time::Duration;

use georepl_cursor::Offset;
use georepl_storage::Time;

use super::{Asking, Flow, Session};
use crate::machine::{Life, Machine, Output};
use crate::why::{Reason, TransactionEnd};

/// Under a memory budget, a window that cannot send for this long is dropped.
const STALL_MAX: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Timer {
    action: Action,
    delay: Duration,
    /// The start of the window. Progress restarts the timer.
    head: Offset,
    pub(super) at: Time,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Action {
    CloseSession,
    Reread,
    Sweep,
}

impl<E> Flow<E> {
    pub(in crate::machine) fn is_idle(&self) -> bool {
        matches!(self.session, Session::Idle)
    }

    /// What to do, and after how long, if nothing changes.
    fn pending_action(&self) -> Option<(Action, Duration)> {
        let settings = self.settings;
        if self.may_sweep() {
            return Some((Action::Sweep, settings.expiry_interval?));
        }
        self.may_send().filter(|_| self.first_unanswered().is_none())?;
        if self.window.is_empty() {
            let only_waits = self.asking == Asking::Waiting && self.reads.len() == 1;
            return Some((Action::CloseSession, settings.idle_timeout.filter(|_| only_waits)?));
        }
        let for_memory = (settings.has_budget && self.window.len() > 1).then_some(STALL_MAX);
        let delay = match self.reason() {
            // The search for the marker covers this window, and would have to start again.
            Reason::TransactionOpen { end: TransactionEnd::Sought(_), .. } => None,
            Reason::Unreadable { .. } => for_memory,
            _ => for_memory.or(settings.expiry_interval),
        };
        Some((Action::Reread, delay?))
    }
}

impl<E> Machine<E> {
    /// Closes the session once the topic has had no new entry for `timeout`. The next entry opens
    /// a new session. Call it before the start.
    #[must_use]
    pub fn with_idle_timeout(mut self, timeout: Duration) -> Self {
        self.settings.idle_timeout = Some(timeout);
        self
    }

    /// Starts, keeps or cancels the timer after an input.
    pub(in crate::machine) fn set_timer(&mut self, now: Time) {
        let Life::Running(flow) = &mut self.life else { return };
        if !flow.settings.uses_timer() {
            return;
        }
        // A released entry still needs the session.
        let is_allowed = |action| action != Action::CloseSession || !self.progress.releases();
        let pending = flow.pending_action().filter(|(action, _)| is_allowed(*action));
        let head = flow.window.head();
        flow.timer = pending.map(|(action, delay)| match flow.timer {
            Some(timer) if (timer.action, timer.delay, timer.head) == (action, delay, head) => {
                timer
            }
            _ => Timer { action, delay, head, at: now + delay },
        });
    }

    /// Acts on the timer if it is due. Only a tick calls this, so its condition still holds.
    pub(in crate::machine) fn run_timer(&mut self, now: Time) {
        let Life::Running(flow) = &mut self.life else { return };
        let Some(timer) = flow.timer.take_if(|timer| timer.at <= now) else { return };
        match timer.action {
            Action::CloseSession => {
                // The waiting read stays. Its completion is the wake-up.
                self.outputs.extend(flow.open_session().map(Output::Close));
                flow.session = Session::Idle;
            }
            Action::Reread => self.reread(now),
            Action::Sweep => self.begin_sweep(),
        }
    }

    /// The waiting read of an idle replicator has completed. There is no session for its entries,
    /// so they are dropped, and only the rewind brings them back.
    pub(in crate::machine) fn resume(&mut self, now: Time) {
        if let Life::Running(flow) = &mut self.life {
            flow.reopen(now);
            self.reread(now);
        }
    }
}
