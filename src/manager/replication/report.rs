//! Describes a replication's state.

use georepl_replicator::metrics::ReplicationState;

use super::{Last, Phase, Replication, State};
use crate::manager::assess::{Activity, Assessment, Reason, Subject, assess, describe_pause};
use crate::manager::progress::{Counters, Progress, Snapshot};
use crate::manager::stall;
use crate::source::{CursorRecord, Link, ReplicationRecord, Stop};

const IDLE: &str = "idle; the replication resumes with the next entry";

impl Replication {
    /// The summary that [`finished`](Self::finished) returns, as of now. Prefer
    /// [`snapshot`](Self::snapshot) for monitoring.
    pub fn progress(&self) -> Progress {
        self.0.state.borrow().progress(self.link())
    }

    /// The counters, the state, the backlog and the lag.
    pub fn snapshot(&self) -> Snapshot {
        let state = self.0.state.borrow();
        let size = state.metrics.as_ref().map(|it| it.last_backlog()).unwrap_or_default();
        let (connected, quarantine) = match &state.phase {
            Phase::Running(replicator, _) => {
                (replicator.stats().connected, replicator.quarantine().len())
            }
            _ => (false, state.last.quarantine),
        };
        let names = (self.0.topic.clone(), self.0.remote.clone());
        let snapshot = Snapshot::of(names, state.assess(self.link()), size);
        Snapshot { connected, quarantine, counters: state.counters(), ..snapshot }
    }

    pub(crate) fn assessment(&self) -> Assessment {
        self.0.state.borrow().assess(self.link())
    }

    /// `None` once it has stopped.
    pub(crate) fn activity(&self) -> Option<Activity> {
        self.0.state.borrow().activity(self.link())
    }
}

impl State {
    /// The assessment from what the supervisor knows, without I/O.
    pub(super) fn assess(&self, (topic, remote): Link<'_>) -> Assessment {
        let stop = match &self.phase {
            Phase::Failed(error) => {
                Some(Stop { ago: self.since.elapsed(), reason: None, why: error.to_string() })
            }
            _ => None,
        };
        let cursor = CursorRecord { backlog: self.backlog(), ..CursorRecord::default() };
        let loss = self.last.loss.clone().filter(|_| {
            matches!(self.phase, Phase::Paused(..) | Phase::Waiting(Reason::Paused, _))
        });
        let Last { gap, pulsar, .. } = &self.last;
        let loss = loss.or_else(|| {
            let evicted =
                pulsar.evicted.as_ref().filter(|_| matches!(self.phase, Phase::Running(..)));
            evicted.map(|it| it.description.clone())
        });

        let (gap, sync_problems) = (gap.clone(), pulsar.sync_problems().cloned().collect());
        let record = ReplicationRecord { cursor, stop, loss, gap, sync_problems, ..<_>::default() };
        let subject = Subject { topic, remote, address: None, has_rules: false };
        assess(
            subject,
            self.last.stalled_owner.as_deref().unwrap_or(&record),
            self.activity((topic, remote)).as_ref(),
        )
    }

    fn activity(&self, link: Link<'_>) -> Option<Activity> {
        let since = self.since.elapsed();
        let (reason, detail) = match &self.phase {
            _ if self.finish.is_some() => return None,
            Phase::Stopped => return None,
            Phase::Running(replicator, _) => {
                match (replicator.diagnose(), &self.last.pulsar.transaction) {
                    (it, Some(cause)) if it.state() == ReplicationState::Replicating => {
                        (Reason::recorded("transaction-open"), cause.clone())
                    }
                    (it, _) => return Some(Activity::Running(it)),
                }
            }
            Phase::Failed(error) => {
                return Some(Activity::Failing {
                    error: error.clone(),
                    since,
                    attempts: self.failures,
                });
            }
            Phase::Starting => (Reason::Starting, "opening the topic and its cursor".to_owned()),
            Phase::Idle(..) => (Reason::Idle, IDLE.to_owned()),
            Phase::Paused(..) => (Reason::Paused, describe_pause(link)),
            Phase::Waiting(reason, detail) => (*reason, detail.clone()),
        };
        Some(Activity::Waiting { reason, since, detail })
    }

    pub(super) fn progress(&self, link @ (topic, _): Link<'_>) -> Progress {
        let Assessment { state, backlog, detail, .. } = self.assess(link);
        let mut progress = Progress {
            backlog: backlog.unwrap_or(0),
            backlog_unknown: backlog.is_none(),
            why: detail,
            read_back_problem: self.last.read_back_problem.clone(),
            gap: self.last.gap.as_ref().map(|gap| gap.text.clone()),
            ..self.counters().progress(topic)
        };
        match &self.phase {
            Phase::Running(replicator, diagnostics) => {
                let problem = diagnostics.as_ref().and_then(|it| it.read_back_problem(topic));
                progress.read_back_problem = problem.or(progress.read_back_problem);
                progress.retrying = stall::is_prolonged(&replicator.why());
            }
            Phase::Failed(error) => {
                (progress.why, progress.failed) = (error.to_string(), Some(error.to_string()));
            }
            Phase::Waiting(Reason::OwnedElsewhere, cause) => progress.failed = Some(cause.clone()),
            Phase::Waiting(reason, cause) => {
                (progress.retrying, progress.waiting) = (true, Some(reason.name().to_owned()));
                progress.failed = (state == ReplicationState::Blocked).then(|| cause.clone());
            }
            Phase::Stopped => progress.why.clone_from(&self.last.why),
            Phase::Starting | Phase::Idle(..) | Phase::Paused(..) => {}
        }
        progress
    }

    /// `None` if the topic has not opened.
    pub(super) fn backlog(&self) -> Option<u64> {
        match &self.phase {
            Phase::Running(replicator, _) => Some(replicator.why().backlog),
            Phase::Idle(topic, from) | Phase::Paused(topic, from) => Some(topic.end().since(*from)),
            // The owner reports it.
            Phase::Waiting(Reason::OwnedElsewhere | Reason::Standby, _) => Some(0),
            Phase::Starting | Phase::Waiting(..) | Phase::Failed(_) | Phase::Stopped => {
                self.last.backlog
            }
        }
    }

    pub(super) fn counters(&self) -> Counters {
        match &self.phase {
            Phase::Running(replicator, _) => self.counters.plus(&replicator.accounting()),
            _ => self.counters,
        }
    }
}
