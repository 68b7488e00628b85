//! Connects a replicator to its stats and metrics.

use std::sync::Arc;

use super::{Replicator, Shared, Task};
use crate::machine::Machine;
use crate::metrics::{Backlog, Observed, Status};
use crate::producer::Prepared;
use crate::source::LogSource;
use crate::stats::ReplicatorStats;
use crate::why::{Diagnosis, Reason, Wake};
use crate::window::Window;

impl Replicator {
    /// Counters, rates and the backlog, under the names of Pulsar's `topics stats`.
    pub fn stats(&self) -> ReplicatorStats {
        let shared = self.shared();
        let (accounting, connected) = {
            let machine = shared.machine.lock();
            (machine.accounting(), machine.connected())
        };
        let backlog = shared.metrics.last_backlog();
        shared.rates.lock().stats(shared.clock.now(), &accounting, backlog, connected)
    }

    /// The size and age of the backlog, also while the replicator is stopped or stalled. It may read the oldest
    /// unacknowledged entry, and waits at most 2 s for that. Cancel-safe.
    pub async fn backlog(&self) -> Backlog {
        self.shared().metrics.backlog().await
    }
}

impl Task {
    /// Updates the metrics at the end of a turn, and wakes the callers that wait for one.
    pub(super) fn report(&mut self) {
        let Shared { machine, metrics, source, clock, turned, .. } = &*self.shared;
        let (accounting, confirmed) = {
            let machine = machine.lock();
            let is_in_flight = |last| machine.window().is_some_and(|it| it.is_unanswered(last));
            (machine.accounting(), self.link.timed.take_if(|(last, _)| !is_in_flight(*last)))
        };
        if let Some((_, sent)) = confirmed {
            metrics.record_send_latency(clock.now().saturating_since(sent));
        }
        metrics.record_turn(&self.reported, &accounting, source.acknowledged(), source.backlog());
        self.reported = accounting;
        turned.notify_waiters();
    }
}

impl Shared {
    /// Entries are acknowledged under the machine's lock, so the backlog belongs to the reason.
    pub(super) fn diagnose(&self, machine: &Machine<Prepared>) -> Diagnosis {
        let mut diagnosis = machine.diagnose(self.clock.now(), self.source.backlog());
        if matches!(diagnosis.why.reason, Reason::ReadFailed { .. }) && self.source.is_overtaken() {
            diagnosis.why.wake = Wake::Operator;
        }
        diagnosis.lacks_bookies = self.region.as_ref().is_some_and(|it| it.lacks_bookies)
            && match &diagnosis.why.reason {
                Reason::Connecting { last: Some(_), .. } => *self.is_watermark_unreadable.lock(),
                reason => matches!(reason, Reason::ReadFailed { .. }),
            };
        diagnosis
    }
}

impl Observed for Shared {
    fn source(&self) -> Arc<dyn LogSource> {
        self.source.clone()
    }

    fn status(&self) -> Status {
        let machine = self.machine.lock();
        let diagnosis = self.diagnose(&machine);
        Status {
            state: diagnosis.state(),
            reason: diagnosis.name(),
            connected: machine.connected(),
            window_bytes: machine.window().map_or(0, Window::bytes),
            quarantined: machine.progress().kept.len() as u64,
        }
    }
}
