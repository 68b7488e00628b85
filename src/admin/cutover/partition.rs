//! Chooses the next step for one partition. It does no I/O.

use georepl_replicator::pulsar::__private::{Applications, Unshared};

use super::facts::{Facts, Pass, RemoteTopic};
use super::mode::{Mode, Phase, Request, Scope, Stop};
use super::report::BlockerReason::{Differs, ProducerConnected, Trimmed, WouldLose};
use super::step::{Check, Step};
use super::verdict::decide;
use crate::error::Error;

/// How often a handover is repeated after the cut-over itself has changed a topic.
const CORRECTIONS_MAX: u32 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    Perform(Step),
    /// The examination starts again. The driver forgets what it has read of the partition.
    StartOver,
}

enum Need {
    Perform,
    Skip(&'static str),
    /// The step stays unreached, so GO needs an accepted blocker that explains that.
    Blocked,
}

/// `None` once the phase has nothing more to do. It marks the checks that are not needed.
pub(super) fn next_step(facts: &mut Facts, request: Request<'_>, phase: Phase) -> Option<Next> {
    for step in Step::through(phase) {
        if facts.has_reached(step) {
            continue;
        }
        match need(step, facts, request, phase) {
            Need::Perform => return Some(Next::Perform(step)),
            Need::Skip(reason) => facts.skip(step, reason),
            Need::Blocked => {}
        }
    }
    if phase <= Phase::LastPass && is_loss_provisional(facts, request) {
        facts.start_over();
        facts.is_second_opinion = true;
        return Some(Next::StartOver);
    }
    // No further message can follow a termination, so one more examination is final.
    if has_changed_before_termination(facts) && !facts.follows_termination {
        facts.start_over();
        facts.baseline = None;
        facts.follows_termination = true;
        return Some(Next::StartOver);
    }
    None
}

/// Discards the readings that must be fresh when a failed step is tried again.
pub(super) fn on_retry(facts: &mut Facts, step: Step) {
    match step {
        _ if step.is_examination() => facts.start_over(),
        Step::Terminate => facts.before_termination = Check::NotReached,
        _ => {}
    }
}

pub(super) fn on_failure(facts: &mut Facts, step: Step, error: Error) {
    match step {
        _ if step.is_examination() => facts.failure = Some(error),
        // It is only a warning, because the source may be terminated.
        Step::Record => facts.record = Check::Done(Err(error)),
        _ => facts.late_failure = Some(error),
    }
}

/// Repeats the handover if the cut-over has compacted a topic, or has made the broker drop markers.
pub(super) fn on_correction(facts: &mut Facts, has_changed: bool) {
    if has_changed {
        facts.handover = Check::NotReached;
        facts.corrections += 1;
    } else {
        facts.correction = Check::Done(());
    }
}

/// Whether a backlog needs both sides compacted up to their ends, and that is possible now.
pub(super) fn compacts(facts: &Facts, request: Request<'_>) -> bool {
    let mut settled = facts.settlement().into_iter().flat_map(|it| it.subscriptions.values());
    settled.any(|it| it.is_compacted_unevenly)
        && request.mode.writes()
        && facts.pass == Pass::Last
        && is_at_rest(facts, request)
}

/// It decides whether a handover may lock an application out.
pub(super) const fn applications(pass: Pass, mode: Mode) -> Applications {
    match (pass, mode) {
        (Pass::Live, _) => Applications::Running,
        (Pass::Last, Mode::Switch { stop: Stop::Earlier | Stop::Declared, .. }) => {
            Applications::Stopped
        }
        (Pass::Last, _) => Applications::Absent,
    }
}

/// Only a replication back explains a key that the remote has changed by itself.
pub(super) fn unshared<'a>(facts: &Facts, request: Request<'a>) -> Unshared<'a> {
    let may_grow = facts.is_live() || request.scope == Scope::Consumers;
    Unshared {
        sender: request.source,
        source: facts.anchor().map(|it| it.place).filter(|_| may_grow),
        remote: facts.remote_survey().sent_back,
    }
}

fn need(step: Step, facts: &Facts, request: Request<'_>, phase: Phase) -> Need {
    if !is_possible(step, facts, request) {
        return Need::Blocked;
    }
    let has_received = facts.settlement().is_some_and(|it| it.has_received);
    Need::Skip(match step {
        // Only a replication creates an unused partition.
        Step::HandOver if facts.anchor().is_none() && !facts.survey().state.is_used() => {
            "no client has used the partition"
        }
        Step::HandOver
            if facts.anchor().is_none() && facts.is_live() && !has_copies(facts, request) =>
        {
            "the remote has no copies yet"
        }
        Step::Correct if facts.corrections == CORRECTIONS_MAX => "the last handover is final",
        Step::Correct if !has_received && !compacts(facts, request) => {
            "the handover has not changed the source"
        }
        _ if step.needs_copies() && facts.is_live() && !has_copies(facts, request) => {
            "the remote has no copies yet"
        }
        Step::CompareTable if !facts.is_compacted() => "it is not compacted",
        Step::CompareTable if !is_at_rest(facts, request) => "its keys still change",
        Step::CompareSettings
            if !(facts.carries_policies && request.mode.waits() && phase >= Phase::Ready) =>
        {
            "no earlier pass has copied them"
        }
        _ if step.phase() == Phase::Terminating && !request.mode.terminates() => {
            "the source stays open"
        }
        Step::Record if facts.handover.done().is_none() => "no subscription has moved",
        _ => return Need::Perform,
    })
}

fn is_possible(step: Step, facts: &Facts, request: Request<'_>) -> bool {
    // An accepted failure of the examination does not excuse a change at the source.
    let has_ended = match step.is_examination() {
        true => facts.failure.is_some() || facts.exclusion.is_some(),
        false => facts.late_failure.is_some() || facts.baseline.is_none(),
    };
    let verdict = || decide(facts, request);
    let follows = |earlier| facts.has_reached(earlier);
    match step {
        _ if has_ended => false,
        Step::Survey | Step::Recheck | Step::CheckBeforeTermination => true,
        // The run returns to waiting.
        Step::Admit => !(request.mode.waits() && verdict().is_in_use),
        Step::SurveyRemote => follows(Step::Admit),
        Step::Replicate => {
            follows(Step::SurveyRemote) && !(request.mode.writes() && verdict().must_not_move)
        }
        Step::HandOver | Step::Correct => follows(Step::Replicate),
        Step::Compare | Step::CompareTable | Step::FindRisks | Step::CompareSettings => {
            follows(Step::Replicate) && (facts.is_live() || has_copies(facts, request))
        }
        // A transaction that is open at the termination can never end.
        Step::Terminate => verdict().blockers.iter().all(|it| request.accepts(it.reason)),
        Step::CheckAfterTermination | Step::Record => follows(Step::Terminate),
    }
}

fn has_copies(facts: &Facts, request: Request<'_>) -> bool {
    // Only a replication creates a missing topic.
    let has_topic = facts.remote_survey().topic != RemoteTopic::Missing || request.mode.writes();
    let may_be_behind =
        request.mode == Mode::Rehearse || (facts.is_live() && facts.anchor().is_some());
    has_topic && (facts.is_copied() || may_be_behind)
}

/// Whether the remote has everything, and no producer blocks the switch.
fn is_at_rest(facts: &Facts, request: Request<'_>) -> bool {
    let has_no_producer = facts.survey().clients.producers.is_empty();
    facts.is_copied() && (has_no_producer || request.accepts(ProducerConnected))
}

/// Traffic between two readings can look like a loss, so such a finding has to appear again from scratch.
fn is_loss_provisional(facts: &Facts, request: Request<'_>) -> bool {
    if facts.is_second_opinion || !(facts.is_live() || request.mode.waits()) {
        return false;
    }
    let verdict = decide(facts, request);
    let mut reasons = verdict.blockers.iter().map(|it| it.reason);
    !verdict.is_in_use
        && reasons.any(|it| matches!(it, WouldLose | Differs | Trimmed) && !request.accepts(it))
}

fn has_changed_before_termination(facts: &Facts) -> bool {
    let states = facts.after_termination.done().zip(facts.baseline.as_ref());
    states.is_some_and(|(survey, baseline)| survey.state.change_since(baseline).is_some())
}
