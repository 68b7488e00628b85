//! What one pass over all partitions has found, and whether that is enough for GO. It does no I/O.

use std::collections::BTreeMap;

use georepl_replicator::pulsar::policies::{PolicyFinding, PolicyOutcome};
use wildmatch::WildMatch;

use super::facts::Facts;
use super::mode::{Mode, Phase, Request};
use super::report::{Blocker, BlockerReason as Reason};
use super::step::Check;
use super::verdict::{decide, unreached};
use crate::admin::policies::merge_shared;
use crate::error::{Error, ErrorKind};

#[derive(Clone, Default)]
pub(super) struct Found {
    /// Sorted by name.
    pub(super) partitions: Vec<Facts>,
    pub(super) policies: Check<Vec<PolicyFinding>>,
    /// Its findings are among the blockers and the warnings.
    pub(super) grants: Check<()>,
    /// A topic that only a later listing has.
    pub(super) new_topic: Check<Option<String>>,
    /// Its results are among the policies.
    pub(super) release: Check<()>,
    /// Those that follow from no partition's facts.
    pub(super) blockers: Vec<Blocker>,
    pub(super) warnings: Vec<String>,
    /// By its warning, what the role cannot see.
    pub(super) unseen: BTreeMap<String, String>,
    /// It has ended the run before its last step.
    pub(super) failure: Option<Error>,
}

impl Found {
    /// Whether every check up to the end of a phase is made, and each blocker is accepted.
    pub(super) fn is_clear(&self, request: Request<'_>, phase: Phase) -> bool {
        self.blockers(request, phase).iter().all(|it| it.accepted)
    }

    /// Accepting a reason excuses the topics that have it, and never an empty or unfinished run.
    pub(super) fn blockers(&self, request: Request<'_>, phase: Phase) -> Vec<Blocker> {
        let mut all = self.blockers.clone();
        all.extend(self.unmatched_glob(request));
        if let Check::Done(Some(topic)) = &self.new_topic {
            let detail = format!("{topic} was created during the run");
            all.push(Blocker::new(Reason::SourceMoved, None, detail));
        }
        all.extend(self.failure.as_ref().map(|error| match error.kind() {
            ErrorKind::NotFound => Blocker::new(Reason::NoMatch, None, error),
            _ => Blocker::new(Reason::Unchecked, None, error),
        }));
        all.extend(self.partitions.iter().flat_map(|facts| decide(facts, request).blockers));
        all.extend(self.missing_policies(request.mode));
        for blocker in &mut all {
            blocker.accepted = self.failure.is_none() && request.accepts(blocker.reason);
        }
        // Any other blocker explains why the run has not gone on.
        if all.iter().all(|it| it.accepted) {
            all.extend(self.unreached(phase));
            all.extend(self.partitions.iter().filter_map(|it| unreached(it, request, phase)));
        }
        all
    }

    /// Whether a blocker is due to an application that has not stopped.
    pub(super) fn is_in_use(&self, request: Request<'_>) -> bool {
        matches!(self.new_topic, Check::Done(Some(_)))
            || self.partitions.iter().any(|facts| decide(facts, request).is_in_use)
    }

    fn unreached(&self, phase: Phase) -> Option<Blocker> {
        let checks = [
            (Phase::Preparing, self.partitions.is_empty(), "examined any partition"),
            (Phase::Preparing, !self.policies.is_reached(), "compared the policies"),
            (Phase::Preparing, !self.grants.is_reached(), "compared the grants"),
            (Phase::Confirming, !self.new_topic.is_reached(), "listed the topics again"),
            (Phase::Releasing, !self.release.is_reached(), "applied the waiting policies"),
        ];
        let (.., check) =
            checks.into_iter().find(|&(due, is_missing, _)| is_missing && due <= phase)?;
        Some(Blocker::new(Reason::Unchecked, None, format!("cutover has not {check}")))
    }

    fn unmatched_glob(&self, request: Request<'_>) -> Option<Blocker> {
        let is_unmatched = |glob: &&String| {
            let pattern = WildMatch::new(glob);
            let mut names = self.partitions.iter().flat_map(Facts::subscriptions);
            *glob != "*" && !self.partitions.is_empty() && !names.any(|name| pattern.matches(name))
        };
        let glob = request.selection.iter().find(is_unmatched)?;
        let detail = format!("--subscription {glob:?} matches no examined subscription");
        Some(Blocker::new(Reason::NoMatch, None, detail))
    }

    fn missing_policies(&self, mode: Mode) -> impl Iterator<Item = Blocker> {
        use PolicyOutcome::{Failed, Held, Pending, Unsupported};
        // A real run would copy the pending policies.
        let is_missing = move |it: &&PolicyFinding| {
            matches!(it.outcome, Held | Unsupported | Failed)
                || (it.outcome == Pending && mode != Mode::Rehearse)
        };
        let missing = self.policies.done().into_iter().flatten().filter(is_missing);
        merge_shared(missing).into_iter().map(|finding| {
            let detail = format!("{}: {}", finding.setting.escape_debug(), finding.detail);
            Blocker::new(Reason::Policies, Some(&finding.resource), detail)
        })
    }
}
