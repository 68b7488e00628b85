//! What a cut-over has found on both sides of one partition.

use std::collections::BTreeMap;

use georepl_cursor::Place;
use georepl_replicator::pulsar::__private::{Doubt, History, Tables};
use georepl_replicator::pulsar::Threat;
use georepl_replicator::pulsar::failover::{Clients, Departure, Positions, Settlement, Usage};
use georepl_replicator::verify::Report;

use super::mode::Phase;
use super::step::{Check, Step};
use crate::error::{Error, ErrorKind};
use crate::finding::Finding;
use crate::manager::pulsar::Handover;
use crate::source::pulsar::ORIGIN;

/// The checks are in the order of their [steps](Step).
#[derive(Clone, Default)]
pub(super) struct Facts {
    pub(super) topic: String,
    pub(super) remote_topic: String,
    pub(super) pass: Pass,
    pub(super) carries_policies: bool,

    pub(super) source: Check<Survey>,
    /// The subscription globs of the earlier runs.
    pub(super) earlier_selection: Check<Vec<String>>,
    pub(super) remote: Check<RemoteSurvey>,
    pub(super) replication: Check<Replication>,
    pub(super) handover: Check<Handover>,
    pub(super) correction: Check<()>,
    pub(super) comparison: Check<Comparison>,
    pub(super) table: Check<Tables>,
    pub(super) risks: Check<Risks>,
    /// The partition's own properties and grants need no sync.
    pub(super) has_equal_settings: Check<bool>,
    pub(super) recheck: Check<Survey>,
    pub(super) before_termination: Check<Survey>,
    pub(super) termination: Check<()>,
    pub(super) after_termination: Check<Survey>,
    pub(super) record: Check<Result<(), Error>>,

    /// The source's state in the first attempt, so that a retry hides no change.
    pub(super) baseline: Option<SourceState>,
    pub(super) exclusion: Option<Exclusion>,
    /// The error that has ended the examination.
    pub(super) failure: Option<Error>,
    /// The error that has ended the later steps.
    pub(super) late_failure: Option<Error>,
    /// How often the handover was repeated.
    pub(super) corrections: u32,
    /// An earlier examination in this pass has found a loss.
    pub(super) is_second_opinion: bool,
    /// The examination has started after this run terminated the source.
    pub(super) follows_termination: bool,
}

/// The remote before anything is moved.
#[derive(Clone, Default)]
pub(super) struct RemoteSurvey {
    pub(super) clients: Clients,
    pub(super) topic: RemoteTopic,
    /// It has trimmed the entries before this place.
    pub(super) start: Option<Place>,
    pub(super) is_empty: bool,
    /// The source has got its messages up to this place.
    pub(super) sent_back: Option<Place>,
    /// The subscriptions that an earlier GO has moved, and that this run leaves alone.
    pub(super) departures: BTreeMap<String, Departure>,
}

#[derive(Clone, Default)]
pub(super) struct Comparison {
    /// `None` if no subscription needs an entry.
    pub(super) entries: Option<Report>,
    /// In the partition counts, the schemas and the like.
    pub(super) differences: Vec<String>,
}

/// What the remote's policies have done to the history, and what they may do later.
#[derive(Clone, Default)]
pub(super) struct Risks {
    pub(super) threats: Vec<Threat>,
    pub(super) history: History,
    /// After so many seconds without a producer, the remote deletes the topic.
    pub(super) inactive_lifetime: Option<u64>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Pass {
    /// The applications may be running. Only what their stop will not cure is a blocker.
    Live,
    #[default]
    Last,
}

/// One reading of the source. The default is a partition that no client has used.
#[derive(Clone, Default)]
pub(super) struct Survey {
    pub(super) clients: Clients,
    /// The subscriptions of which an open transaction has acknowledged entries.
    pub(super) pending_acks: Vec<String>,
    pub(super) state: SourceState,
    pub(super) usage: BTreeMap<String, Usage>,
    /// An unload has just disconnected its applications.
    pub(super) may_reconnect: bool,
    /// It has recently got messages while no producer was connected.
    pub(super) is_growing: bool,
    pub(super) load: Load,
}

/// The open ledger's ID, and the entries since the broker loaded the topic.
pub(super) type Load = (u64, u64);

/// What an application can change at the source.
#[derive(Clone, Default)]
pub(super) struct SourceState {
    pub(super) end: Option<Place>,
    /// Its compacted history has to be copied, also without an `end`.
    pub(super) is_compacted: bool,
    /// By subscription. `None` for a partition that no client has used.
    pub(super) backlogs: Option<BTreeMap<String, i64>>,
}

/// Why the remote gets nothing of a partition.
#[derive(Clone)]
pub(super) enum Exclusion {
    /// With the source's refusal.
    Unsupported(String),
    /// Earlier runs have sent it to this other topic.
    MappedTo(String),
    /// It was never replicated, and other topics were replicated under another mapping.
    NewUnderOtherMap,
    /// Only the remote has an anchor for it.
    Reversed,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum RemoteTopic {
    #[default]
    Missing,
    Open,
    Terminated,
    TerminatedLikeSource,
}

/// The replication, after it has had the time to catch up.
#[derive(Clone, Default)]
pub(super) struct Replication {
    pub(super) anchor: Option<Anchor>,
    pub(super) failure: Option<Finding>,
    /// Why the remote no longer has the copies that it has confirmed.
    pub(super) lost_copies: Option<String>,
}

#[derive(Clone)]
pub(super) struct Anchor {
    pub(super) place: Place,
    pub(super) backlog: u64,
    pub(super) gap: Option<Finding>,
    /// It has left out entries that came from other clusters.
    pub(super) has_filtered: bool,
    /// The third clusters that have replicated into the source.
    pub(super) senders: Vec<String>,
    /// A replication that outlasts the cut-over is connected, and reports no obstacle.
    pub(super) is_running: bool,
}

impl Facts {
    pub(super) fn new(topic: &str, remote_topic: String, phase: Phase) -> Self {
        let pass = if phase < Phase::LastPass { Pass::Live } else { Pass::Last };
        Self { topic: topic.into(), remote_topic, pass, ..Self::default() }
    }

    /// Discards every check except a termination.
    pub(super) fn start_over(&mut self) {
        let old = std::mem::take(self);
        *self = Self {
            topic: old.topic,
            remote_topic: old.remote_topic,
            pass: old.pass,
            termination: old.termination,
            baseline: old.baseline.filter(|_| old.pass == Pass::Last),
            is_second_opinion: old.is_second_opinion,
            follows_termination: old.follows_termination,
            ..Self::default()
        };
    }

    pub(super) fn on_admission(&mut self, earlier_selection: Vec<String>) {
        self.earlier_selection = Check::Done(earlier_selection);
        if self.baseline.is_none() {
            self.baseline = Some(self.survey().state.clone());
        }
    }

    /// Returns whether the baseline had other backlogs.
    pub(super) fn adopt_backlogs(&mut self, now: SourceState) -> bool {
        let Some(baseline) = self.baseline.as_mut().filter(|it| it.backlogs != now.backlogs) else {
            return false;
        };
        baseline.backlogs = now.backlogs;
        true
    }

    pub(super) const fn has_reached(&self, step: Step) -> bool {
        match step {
            Step::Survey => self.source.is_reached(),
            Step::Admit => self.earlier_selection.is_reached(),
            Step::SurveyRemote => self.remote.is_reached(),
            Step::Replicate => self.replication.is_reached(),
            Step::HandOver => self.handover.is_reached(),
            Step::Correct => self.correction.is_reached(),
            Step::Compare => self.comparison.is_reached(),
            Step::CompareTable => self.table.is_reached(),
            Step::FindRisks => self.risks.is_reached(),
            Step::CompareSettings => self.has_equal_settings.is_reached(),
            Step::Recheck => self.recheck.is_reached(),
            Step::CheckBeforeTermination => self.before_termination.is_reached(),
            Step::Terminate => self.termination.is_reached(),
            Step::CheckAfterTermination => self.after_termination.is_reached(),
            Step::Record => self.record.is_reached(),
        }
    }

    pub(super) fn skip(&mut self, step: Step, reason: &'static str) {
        match step {
            Step::Survey => self.source = Check::NotNeeded(reason),
            Step::Admit => self.earlier_selection = Check::NotNeeded(reason),
            Step::SurveyRemote => self.remote = Check::NotNeeded(reason),
            Step::Replicate => self.replication = Check::NotNeeded(reason),
            Step::HandOver => self.handover = Check::NotNeeded(reason),
            Step::Correct => self.correction = Check::NotNeeded(reason),
            Step::Compare => self.comparison = Check::NotNeeded(reason),
            Step::CompareTable => self.table = Check::NotNeeded(reason),
            Step::FindRisks => self.risks = Check::NotNeeded(reason),
            Step::CompareSettings => self.has_equal_settings = Check::NotNeeded(reason),
            Step::Recheck => self.recheck = Check::NotNeeded(reason),
            Step::CheckBeforeTermination => self.before_termination = Check::NotNeeded(reason),
            Step::Terminate => self.termination = Check::NotNeeded(reason),
            Step::CheckAfterTermination => self.after_termination = Check::NotNeeded(reason),
            Step::Record => self.record = Check::NotNeeded(reason),
        }
    }

    /// For the steps after [`Step::Survey`].
    pub(super) const fn survey(&self) -> &Survey {
        self.source.done().expect("the survey is the first step")
    }

    /// For the steps after [`Step::SurveyRemote`].
    pub(super) const fn remote_survey(&self) -> &RemoteSurvey {
        self.remote.done().expect("the remote is surveyed before it is used")
    }

    /// The later readings of the source.
    pub(super) fn rechecks(&self) -> impl Iterator<Item = &Survey> {
        let all = [&self.recheck, &self.before_termination, &self.after_termination];
        all.into_iter().filter_map(Check::done)
    }

    pub(super) fn anchor(&self) -> Option<&Anchor> {
        self.replication.done()?.anchor.as_ref()
    }

    pub(super) fn settlement(&self) -> Option<&Settlement> {
        Some(&self.handover.done()?.settlement)
    }

    /// Those at the source, and those that have moved earlier.
    pub(super) fn subscriptions(&self) -> impl Iterator<Item = &String> {
        let moved = self.remote.done().into_iter().flat_map(|it| it.departures.keys());
        self.source.done().into_iter().flat_map(|it| it.state.subscriptions()).chain(moved)
    }

    /// Whether the remote gets nothing of the partition.
    pub(super) fn is_excluded(&self) -> bool {
        let is_missing = self.failure.as_ref().is_some_and(|it| it.kind() == ErrorKind::NotFound);
        self.exclusion.is_some() || (is_missing && self.baseline.is_none())
    }

    pub(super) fn has_failed_over(&self) -> bool {
        let mut departures = self.remote.done().into_iter().flat_map(|it| it.departures.values());
        departures.any(|it| Doubt::of(*it) == Some(Doubt::FailedOver))
    }

    pub(super) fn is_compacted(&self) -> bool {
        self.handover.done().is_some_and(|it| it.is_compacted)
    }

    pub(super) fn is_live(&self) -> bool {
        self.pass == Pass::Live
    }

    /// Whether the replication has passed every entry that the source had when it was surveyed.
    pub(super) fn is_copied(&self) -> bool {
        self.anchor().is_some_and(|it| self.survey().state.is_replicated(it.place, it.backlog))
    }
}

impl Survey {
    /// Whether anything is known that adds entries.
    pub(super) const fn has_producer(&self) -> bool {
        let Clients { producers, inbound, transactions, .. } = &self.clients;
        !producers.is_empty() || !inbound.is_empty() || *transactions > 0
    }
}

impl SourceState {
    pub(super) fn of(positions: &Positions) -> Self {
        let backlogs = positions
            .mark_deletes
            .keys()
            .map(|it| (it.clone(), positions.backlog(it).cast_signed()));
        // The end of a compacted history moves with each trim.
        let end = positions.retained_end().filter(|it| it.entries > 0);
        Self { end, is_compacted: positions.is_compacted, backlogs: Some(backlogs.collect()) }
    }

    /// Without the other subscriptions, and without what was published after the `baseline`.
    pub(super) fn of_consumers(
        positions: &Positions,
        is_selected: impl Fn(&str) -> bool,
        baseline: Option<&Self>,
    ) -> Self {
        let end = baseline.map_or_else(|| Self::of(positions).end, |it| it.end);
        let names = positions.mark_deletes.keys().filter(|name| is_selected(name));
        let backlogs =
            names.map(|name| (name.clone(), positions.backlog_as_of(name, end.unwrap_or(ORIGIN))));
        Self { end, is_compacted: positions.is_compacted, backlogs: Some(backlogs.collect()) }
    }

    pub(super) fn subscriptions(&self) -> impl Iterator<Item = &String> {
        self.backlogs.iter().flat_map(BTreeMap::keys)
    }

    pub(super) const fn is_used(&self) -> bool {
        self.backlogs.is_some()
    }

    /// Whether an anchor with this place and backlog has passed the end.
    pub(super) fn is_replicated(&self, place: Place, backlog: u64) -> bool {
        backlog == 0 || self.end.map_or(!self.is_compacted, |end| place >= end)
    }

    /// Trimming and a new ledger are no change.
    pub(super) fn change_since(&self, earlier: &Self) -> Option<&'static str> {
        if self.end > earlier.end {
            return Some("it has got messages during the run");
        }
        (earlier.backlogs.is_some() && self.backlogs != earlier.backlogs)
            .then_some("its subscriptions have changed during the run")
    }
}
