//! Describes a replication's state.

use std::time::Duration;

use georepl_replicator::metrics::ReplicationState;

use super::{Last, Phase, Replication, State};
use crate::finding::Finding;
use crate::manager::assess::{Activity, Assessment, Reason, Subject, assess, paused};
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
        let mut found = state.assess(self.link());
        // A replicator notices a silent source only when its connection times out.
        if found.state == ReplicationState::Replicating
            && size.entries == 0
            && !size.oldest_age.is_zero()
        {
            found = self.assess_silence(size.oldest_age);
        }
        let snapshot = Snapshot::of(names, found, size);
        Snapshot { connected, quarantine, counters: state.counters(), ..snapshot }
    }

    fn assess_silence(&self, since: Duration) -> Assessment {
        let subject =
            Subject { topic: self.topic(), remote: self.remote(), address: None, has_rules: false };
        let reason = Reason::SourceUnavailable;
        let finding = reason.finding(
            "the source does not respond to the poll of the topic, so its backlog is unknown",
        );
        assess(
            subject,
            &ReplicationRecord::default(),
            Some(&Activity::Waiting { reason, since, finding }),
        )
    }

    pub(crate) fn assessment(&self) -> Assessment {
        self.0.state.borrow().assess(self.link())
    }

    /// `None` once it has stopped.
    pub(crate) fn activity(&self) -> Option<Activity> {
        self.0.state.borrow().activity()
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
        let activity = self.activity();
        let loss = self.last.loss.as_deref().cloned().filter(|_| match &activity {
            Some(Activity::Waiting { reason, .. }) => *reason == Reason::Paused,
            Some(Activity::Running(it)) => it.state() == ReplicationState::Blocked,
            _ => false,
        });
        let Last { gap, pulsar, .. } = &self.last;
        let loss = loss.or_else(|| {
            let evicted =
                pulsar.evicted.as_ref().filter(|_| matches!(self.phase, Phase::Running(..)));
            evicted.map(|it| Finding::with_figures("evicted", &it.description))
        });

        let (gap, sync_problems) = (gap.clone(), pulsar.sync_problems().cloned().collect());
        let record = ReplicationRecord { cursor, stop, loss, gap, sync_problems, ..<_>::default() };
        let subject =
            Subject { topic, remote, address: self.addresses.source.as_deref(), has_rules: false };
        assess(subject, self.last.stalled_owner.as_deref().unwrap_or(&record), activity.as_ref())
    }

    fn activity(&self) -> Option<Activity> {
        let since = self.since.elapsed();
        let (reason, finding) = match &self.phase {
            _ if self.finish.is_some() => return None,
            Phase::Stopped => return None,
            Phase::Running(replicator, _) => {
                match (replicator.diagnose(), &self.last.pulsar.transaction) {
                    (it, Some(cause)) if it.state() == ReplicationState::Replicating => {
                        (Reason::TRANSACTION_OPEN, Finding::with_figures("transaction-open", cause))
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
            Phase::Starting => {
                (Reason::Starting, Reason::Starting.finding("opening the topic and its cursor"))
            }
            Phase::Idle(..) => (Reason::Idle, Reason::Idle.finding(IDLE)),
            Phase::Paused(..) => (Reason::Paused, paused()),
            Phase::Waiting(reason, finding) => (*reason, *finding.clone()),
        };
        Some(Activity::Waiting { reason, since, finding })
    }

    pub(super) fn progress(&self, link @ (topic, remote): Link<'_>) -> Progress {
        let found = self.assess(link);
        let is_running = matches!(self.phase, Phase::Running(..));
        let why = if is_running { found.explanation() } else { found.detail };
        let Assessment { state, backlog, needs_operator, mut finding, .. } = found;
        let own = |finding: &Finding| finding.clone().topic(topic).remote(remote);
        let text = |finding: &Finding| own(finding).text_in(&self.addresses.scope());
        let gap = self.last.gap.as_ref().map(|gap| own(&gap.finding));
        let mut progress = Progress {
            backlog: backlog.unwrap_or(0),
            backlog_unknown: backlog.is_none(),
            needs_operator,
            why,
            read_back_problem: self.last.read_back_problem.clone(),
            gap: gap.as_ref().map(text),
            ..self.counters().progress(topic)
        };
        match &self.phase {
            Phase::Running(replicator, diagnostics) => {
                let problem = diagnostics.as_ref().and_then(|it| it.read_back_problem(topic));
                progress.read_back_problem = problem.or(progress.read_back_problem);
                progress.retrying = stall::is_prolonged(&replicator.why());
            }
            Phase::Failed(error) => {
                progress.why = text(&error.finding());
                progress.failed = Some(progress.why.clone());
                finding = gap.clone().into_iter().fold(own(&error.finding()), Finding::and);
            }
            Phase::Waiting(Reason::OwnedElsewhere, cause) => progress.failed = Some(text(cause)),
            Phase::Waiting(reason, cause) => {
                (progress.retrying, progress.waiting) = (true, Some(reason.name().to_owned()));
                progress.failed = (state == ReplicationState::Blocked).then(|| text(cause));
            }
            Phase::Stopped => progress.why.clone_from(&self.last.why),
            Phase::Starting | Phase::Idle(..) | Phase::Paused(..) => {}
        }
        let is_stalled = progress.retrying || progress.failed.is_some();
        progress.finding = is_stalled.then_some(finding).or(gap).map(Box::new);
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
