//! Timeouts that measure silence, so that slow work can finish.

use std::time::Duration;

use georepl_storage::Time;

use super::Session;
use crate::machine::{Life, Machine};
use crate::session::SessionId;

/// How often in a row a timeout has expired. Each expiry doubles the next timeout, up to four times
/// the configured one. Otherwise a step that needs slightly longer would be retried for ever.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(in crate::machine) struct Expiries(u8);

impl Expiries {
    pub(in crate::machine) fn count(&mut self) {
        self.0 = (self.0 + 1).min(2);
    }

    pub(in crate::machine) fn scale(self, timeout: Duration) -> Duration {
        timeout.saturating_mul(1 << self.0)
    }
}

impl<E> Machine<E> {
    /// The remote made progress on the handshake or the entries of `session`. Restarts the open or
    /// receipt timeout, and produces no output.
    pub fn remote_progressed(&mut self, now: Time, session: SessionId) {
        let Life::Running(flow) = &mut self.life else { return };
        match (&mut flow.session, &mut flow.awaited) {
            (Session::Opening { id, until, .. }, _) if *id == session => {
                *until = (now + self.limits.open_timeout).max(*until);
            }
            (Session::Open { id, .. }, Some(awaited)) if *id == session => {
                awaited.until = (now + self.limits.receipt_timeout).max(awaited.until);
            }
            _ => {}
        }
    }
}
