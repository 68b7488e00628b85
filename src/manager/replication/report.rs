//! Describes a replication's state.

use georepl_replicator::metrics::ReplicationState;

use super::{Phase, Replication, State};
use crate::manager::progress::{Counters, Progress, Snapshot};
use crate::manager::{pause, stall};

const IDLE: &str = "idle; the replication resumes with the next entry";

impl Replication {
    /// The counters and the state in words.
    pub fn progress(&self) -> Progress {
        self.0.state.borrow().progress(self.topic(), self.remote())
    }

    /// The counters, the state, the backlog and the lag.
    pub fn snapshot(&self) -> Snapshot {
        let state = self.0.state.borrow();
        let backlog = state.metrics.as_ref().map(|it| it.last_backlog()).unwrap_or_default();
        let phase = if state.finish.is_some() { &Phase::Stopped } else { &state.phase };
        let is_well = matches!(phase, Phase::Starting | Phase::Running(..) | Phase::Idle(..));
        let mut snapshot = Snapshot {
            topic: self.0.topic.clone(),
            remote: self.0.remote.clone(),
            state: phase.state(),
            reason: phase.reason(),
            since: state.since.elapsed(),
            needs_operator: (state.finish.is_some() && matches!(state.phase, Phase::Failed(_)))
                || phase.state() == ReplicationState::Blocked,
            detail: (!is_well).then(|| state.why(self.remote())),
            connected: false,
            backlog: state.backlog(),
            backlog_bytes: backlog.bytes,
            lag: backlog.oldest_age,
            quarantine: state.last.quarantine,
            counters: state.counters(),
        };
        if let Phase::Running(replicator, _) = &state.phase {
            let diagnosis = replicator.diagnose();
            snapshot.state = ReplicationState::of(&diagnosis.why);
            snapshot.reason = diagnosis.name();
            snapshot.since = diagnosis.why.since;
            snapshot.needs_operator = stall::needs_operator(&diagnosis.why);
            snapshot.connected = replicator.stats().connected;
            snapshot.quarantine = replicator.quarantine().len();
            use ReplicationState::{Idle, Replicating, Starting};
            let is_well = matches!(snapshot.state, Starting | Replicating | Idle);
            snapshot.detail = (!is_well).then(|| stall::describe(&diagnosis));
        }
        snapshot.needs_operator |= state.last.gap.is_some();
        snapshot.detail = snapshot.detail.or_else(|| state.last.gap.clone());
        snapshot
    }
}

impl State {
    pub(super) fn progress(&self, topic: &str, remote: &str) -> Progress {
        let mut progress = Progress {
            backlog: self.backlog(),
            why: self.why(remote),
            read_back_problem: self.last.read_back_problem.clone(),
            gap: self.last.gap.clone(),
            ..self.counters().progress(topic)
        };
        match &self.phase {
            Phase::Running(replicator, diagnostics) => {
                let problem = diagnostics.as_ref().and_then(|it| it.read_back_problem(topic));
                progress.read_back_problem = problem.or(progress.read_back_problem);
                progress.retrying = stall::is_prolonged(&replicator.why());
            }
            Phase::OwnedElsewhere(cause) | Phase::Failed(cause) => {
                progress.failed = Some(cause.clone());
            }
            Phase::Waiting(wait) => {
                (progress.retrying, progress.waiting) = (true, Some(wait.reason.to_owned()));
                progress.failed =
                    (wait.state == ReplicationState::Blocked).then(|| wait.detail.clone());
            }
            Phase::Starting | Phase::Idle(..) | Phase::Paused(..) | Phase::Stopped => {}
        }
        progress
    }

    fn why(&self, remote: &str) -> String {
        match &self.phase {
            Phase::Running(replicator, _) => stall::describe(&replicator.diagnose()),
            Phase::Idle(..) => IDLE.to_owned(),
            Phase::Paused(..) => pause::describe(remote),
            Phase::OwnedElsewhere(cause) | Phase::Failed(cause) => cause.clone(),
            Phase::Waiting(wait) => wait.detail.clone(),
            Phase::Starting => "opening the topic and its cursor".to_owned(),
            Phase::Stopped => self.last.why.clone(),
        }
    }

    fn backlog(&self) -> u64 {
        match &self.phase {
            Phase::Running(replicator, _) => replicator.why().backlog,
            Phase::Idle(topic, from) | Phase::Paused(topic, from) => topic.end().since(*from),
            Phase::Waiting(wait) => wait.backlog,
            // The owner reports it.
            Phase::OwnedElsewhere(_) => 0,
            Phase::Starting | Phase::Failed(_) | Phase::Stopped => self.last.backlog,
        }
    }

    fn counters(&self) -> Counters {
        match &self.phase {
            Phase::Running(replicator, _) => self.counters.plus(&replicator.accounting()),
            _ => self.counters,
        }
    }
}
