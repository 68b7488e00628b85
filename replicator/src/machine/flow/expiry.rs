//! Message TTL. The driver has the wall clock and names the expired entries of each read.
//!
//! Without a session the replicator normally reads nothing. A *sweep* is the exception: it rewinds
//! the cursor, acknowledges the expired entries at its start, and ends at the first other entry. It
//! sends nothing and leaves the pending rewind in place, so the next session starts as always.

use std::time::Duration;

use georepl_cursor::{Position, ReadId, ReadOutcome};

use super::{Asking, Flow, Session};
use crate::machine::{Life, Machine, Output};
use crate::window::Delivered;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Sweep {
    Rewinding,
    Reading,
}

impl<E> Flow<E> {
    pub(in crate::machine) fn is_sweeping(&self) -> bool {
        self.sweep.is_some()
    }

    /// A blocked replicator keeps its backlog for the operator.
    pub(super) fn may_sweep(&self) -> bool {
        matches!(self.session, Session::Closed { .. } | Session::Opening { .. })
            && self.sweep.is_none()
    }

    pub(in crate::machine) fn end_sweep(&mut self) {
        if self.sweep.take().is_some() {
            self.read_due = None;
        }
    }
}

impl<E> Machine<E> {
    /// Reads the start of the backlog every `interval` while nothing can be sent, so that entries
    /// also expire then. Call it before the start.
    #[must_use]
    pub fn with_expiry_interval(mut self, interval: Duration) -> Self {
        self.settings.expiry_interval = Some(interval);
        self
    }

    /// Names the expired entries of the next [`Input::ReadCompleted`](crate::Input::ReadCompleted),
    /// in ascending order. They are acknowledged without being sent.
    pub fn mark_expired(&mut self, positions: Vec<Position>) {
        self.next_read.expired = positions;
    }

    /// Whether it is reading without a session, to acknowledge expired entries.
    pub fn is_sweeping(&self) -> bool {
        matches!(&self.life, Life::Running(flow) if flow.is_sweeping())
    }

    pub(super) fn begin_sweep(&mut self) {
        if let Life::Running(flow) = &mut self.life {
            flow.sweep = Some(Sweep::Rewinding);
            self.outputs.push_back(Output::Rewind);
        }
    }

    /// A sweep ends unless the cursor has dispatched its read.
    pub(in crate::machine) fn on_sweep_read_answered(&mut self) {
        let Life::Running(flow) = &mut self.life else { return };
        if flow.sweep == Some(Sweep::Reading) && flow.reads_in_storage() == 0 {
            flow.end_sweep();
            if flow.asking == Asking::Waiting {
                self.outputs.push_back(Output::CancelRead);
            }
        }
    }

    pub(in crate::machine) fn on_sweep_read_completed(
        &mut self,
        id: ReadId,
        outcome: ReadOutcome<Delivered<E>>,
        expired: &[Position],
    ) {
        let Life::Running(flow) = &mut self.life else { return };
        let mut entries = match outcome {
            ReadOutcome::Entries(entries) if id.from == flow.window.tail() => entries,
            _ => return flow.end_sweep(),
        };
        let is_expired =
            |(entry, position): &(&Delivered<E>, &Position)| entry.position == **position;
        let prefix = entries.iter().zip(expired).take_while(is_expired).count();
        if prefix == 0 || prefix < entries.len() {
            flow.end_sweep();
        }
        entries.truncate(prefix);
        self.accounting.read += prefix as u64;
        flow.delivered(entries, expired, &self.progress);
    }
}
