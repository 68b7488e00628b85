//! One round of the sync: the order of its steps, and what it concludes from each. It does no I/O.
//!
//! ```text
//! ReadRemote → FindMoved → Scan → JudgeAdvances → StoreTargets → Acknowledge → Audit
//!     ▲                      └──────── after the first poll ───────► │
//!     └──────────── Pause, until the cursors show the acknowledgements ┘
//! ```
//!
//! If the source's subscription has moved back, `FollowResets` comes after the first scan, and the round starts again.
//!
//! While the source keeps advancing, a replication's round ends without that pause. The next round's first poll confirms its
//! expiries, and that round stores the result with its own targets. This saves two of seven requests.
//!
//! The order prevents losses. For example, the source's positions are read before the round begins, and the remote's record
//! after that. A round that misses a failover therefore carries no clean-up that has followed it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use georepl_cursor::{Place, Position};
use tokio::time::Instant;

use super::super::advance::{Remote, Source, Use};
use super::super::custody::{Custody, Subject};
use super::super::machine::{Acked, Acks, Machine};
use super::super::remote_view::RemoteView;
use super::super::report::Synced;
use super::super::runs::entries_in;
use super::super::subscriptions::Positions;
use super::super::topic::Expiry;
use super::super::usage::{Counters, Obstacle, Sample, Since, since};
use super::confirmation::{Action, Confirmation, SEARCH_TIME_MAX};
use super::purpose::Purpose;
use super::state::{Invalidation, State};
use crate::pulsar::PulsarError;
use crate::pulsar::client::ledgers::ORIGIN;
use crate::pulsar::wire::ServerError;

/// What the driver does next. Each names the method that takes its result. After a failure, it calls [`Round::on_failure`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// [`Round::on_done`]
    Pause(Duration),
    /// Reads the remote's cursors and its record. [`Round::on_remote`]
    ReadRemote,
    /// Finds the subscriptions that live at the remote. [`Round::on_moved`]
    FindMoved,
    /// Gives the machines the new entries of both topics. [`Round::on_done`]
    Scan,
    /// Reads the counters of the remote's subscription. [`Round::on_remote_usage`]
    JudgeRemote(String),
    /// Reads those of the source's subscription. [`Round::on_source_usage`]
    JudgeSource(String),
    /// Moves the remote's subscription back, to a copy of an entry that the source's has consumed. [`Round::on_done`]
    Reset(String),
    /// Stores the unfinished results with the anchor. [`Round::on_done`]
    StoreTargets,
    /// Asks whether the remote never delivers this entry. [`Round::on_examined`]
    Examine(Position),
    /// Creates the subscription at the remote. [`Round::on_done`]
    Create(String),
    /// [`Round::on_acknowledged`]
    Acknowledge {
        name: String,
        acks: Acks,
        /// An expiry has ended early, so a consumer's acknowledgement is tried first.
        as_consumer: bool,
    },
    /// Reports the backlog that the remote lacks. [`Round::on_done`]
    Audit,
}

/// What a round works on.
pub(super) struct Facts<'a> {
    pub(super) state: &'a mut State,
    /// The source's, as they were read before the round.
    pub(super) positions: &'a Positions,
    /// The previous round's results, until this round replaces them.
    pub(super) results: &'a mut BTreeMap<String, Synced>,
}

/// What the remote's topic shows at one poll.
pub(super) struct RemoteTopic {
    pub(super) view: RemoteView,
    /// How far it is compacted.
    pub(super) horizon: Place,
    /// A receipt has named a position that an earlier copy had.
    pub(super) has_reused_position: bool,
}

/// What the stats of the remote's subscription show.
#[derive(Clone, Copy, Default)]
pub(super) struct RemoteUsage {
    pub(super) sample: Sample,
    pub(super) has_application: bool,
    pub(super) has_expired: bool,
}

#[cfg_attr(test, derive(Clone, Debug))]
pub(super) struct Round {
    purpose: Purpose,
    /// Whether it leaves moved subscriptions alone, and holds a doubtful advance back. A restore has no source to
    /// ask, and a cut-over decides that by itself.
    is_guarded: bool,
    stage: Stage,
    /// The subscriptions without a result.
    pending: BTreeMap<String, Pending>,
    /// The results of the subscriptions that live at the remote.
    moved: BTreeMap<String, Synced>,
    is_first_poll: bool,
    /// Whether the round still has to look for a reset at the source.
    may_reset: bool,
    /// The subscriptions that the round has moved back at the remote.
    reset: Vec<String>,
    /// Whether the round may leave its confirmation to the next one.
    may_defer: bool,
}

#[derive(Clone, Debug)]
enum Stage {
    Pause,
    ReadRemote,
    FindMoved,
    Scan,
    /// The first of these subscriptions is next. Its reset follows once the remote's is known to be unused.
    FollowResets {
        names: Vec<String>,
        is_unused: bool,
    },
    /// The first of these subscriptions is next. The remote's side is known if that has been used.
    Judge(Vec<String>, Option<(Remote, Use)>),
    StoreTargets,
    /// The first of these subscriptions is next.
    Acknowledge(Vec<String>),
    Audit,
    Done,
}

#[derive(Clone, Debug)]
struct Pending {
    consumed: Place,
    confirmation: Confirmation,
    /// The entries before this place have been examined in this poll.
    examined: Place,
    /// The remote's local message that holds the mark-delete position back.
    blocker: Option<Position>,
    /// The broker has accepted an expiry in this poll.
    awaits_expiry: bool,
}

impl Round {
    /// `has_source` is false in a restore.
    pub(super) fn new(purpose: Purpose, has_source: bool, facts: &mut Facts<'_>) -> Self {
        let targets = &facts.positions.mark_deletes;
        facts.state.machines.retain(|name, _| targets.contains_key(name));
        facts.results.retain(|name, _| targets.contains_key(name));
        let mut pending = BTreeMap::new();
        for (name, &consumed) in targets {
            let result = facts.results.entry(name.clone()).or_default();
            if purpose.is_cutover {
                result.resume(Sample::default());
            }
            let confirmation = Confirmation::default();
            pending.insert(
                name.clone(),
                Pending {
                    consumed,
                    confirmation,
                    examined: ORIGIN,
                    blocker: None,
                    awaits_expiry: false,
                },
            );
        }
        Self {
            purpose,
            is_guarded: has_source && !purpose.is_cutover,
            stage: if pending.is_empty() { Stage::Done } else { Stage::ReadRemote },
            pending,
            moved: BTreeMap::new(),
            is_first_poll: true,
            may_reset: purpose.follows_resets && has_source,
            reset: Vec::new(),
            may_defer: std::mem::take(&mut facts.state.has_advanced) && purpose.defers_confirmation,
        }
    }

    /// `None` once each subscription has its result. Call it once per step.
    pub(super) fn next_step(&mut self, facts: &mut Facts<'_>, now: Instant) -> Option<Step> {
        loop {
            match &self.stage {
                Stage::Pause => {
                    let polls =
                        self.pending.values().map(|pending| pending.confirmation.polls).max();
                    return Some(Step::Pause(self.purpose.timing.polls.delay(polls.unwrap_or(1))));
                }
                Stage::ReadRemote => return Some(Step::ReadRemote),
                Stage::FindMoved => return Some(Step::FindMoved),
                Stage::Scan => return Some(Step::Scan),
                Stage::FollowResets { names, is_unused } => match (names.first(), is_unused) {
                    (Some(name), false) => return Some(Step::JudgeRemote(name.clone())),
                    (Some(name), true) => return Some(Step::Reset(name.clone())),
                    (None, _) => self.stage = Stage::ReadRemote,
                },
                Stage::Judge(names, remote) => match (names.first(), remote) {
                    (Some(name), None) => return Some(Step::JudgeRemote(name.clone())),
                    (Some(name), Some(_)) => return Some(Step::JudgeSource(name.clone())),
                    (None, _) => self.announce_advances(facts),
                },
                Stage::StoreTargets => return Some(Step::StoreTargets),
                Stage::Acknowledge(names) => match names.first().cloned() {
                    Some(name) => {
                        if let Some(step) = self.move_on(name, facts, now) {
                            return Some(step);
                        }
                    }
                    None if self.pending.is_empty() => self.stage = Stage::Audit,
                    None if self.defers(facts) => self.pending.clear(),
                    None => (self.stage, self.may_defer) = (Stage::Pause, false),
                },
                Stage::Audit => return Some(Step::Audit),
                Stage::Done => return None,
            }
        }
    }

    /// For the steps that have no result of their own.
    pub(super) fn on_done(&mut self, facts: &mut Facts<'_>) {
        match &mut self.stage {
            Stage::Pause => self.stage = Stage::ReadRemote,
            Stage::Scan => {
                facts.state.choose_carried(facts.positions, self.purpose.carries_individual);
                let names = if std::mem::take(&mut self.may_reset) {
                    moved_back(facts)
                } else {
                    Vec::new()
                };
                if !names.is_empty() {
                    (self.stage, self.may_defer) =
                        (Stage::FollowResets { names, is_unused: false }, false);
                } else if std::mem::take(&mut self.is_first_poll) && self.is_guarded {
                    self.may_defer &= confirm_earlier_targets(facts);
                    self.stage = Stage::Judge(advanced(facts), None);
                } else {
                    self.begin_acknowledging();
                }
            }
            Stage::FollowResets { names, is_unused } => {
                let name = names.remove(0);
                *is_unused = false;
                result_of(facts.results, &name).watch.on_reset();
                facts.state.source_cursors.remove(&name);
                self.reset.push(name);
            }
            Stage::StoreTargets => self.begin_acknowledging(),
            Stage::Acknowledge(_) => self.turn_to_next(),
            _ => self.stage = Stage::Done,
        }
    }

    /// A failed acknowledgement or reset ends one subscription's round, and any other failure ends all.
    pub(super) fn on_failure(&mut self, error: &PulsarError, facts: &mut Facts<'_>) {
        let only = match &mut self.stage {
            Stage::Acknowledge(names) => Some(names[0].clone()),
            Stage::FollowResets { names, is_unused } => {
                std::mem::take(is_unused).then(|| names.remove(0))
            }
            _ => None,
        };
        if let Some(name) = only {
            return self.conclude(&name, Err(error), facts);
        }
        for name in Vec::from_iter(self.pending.keys().cloned()) {
            self.conclude(&name, Err(error), facts);
        }
        self.stage = Stage::Done;
    }

    /// Returns the subscriptions whose cursors have moved back, other than by this round's reset.
    pub(super) fn on_remote(&mut self, remote: RemoteTopic, facts: &mut Facts<'_>) -> Vec<String> {
        let (RemoteTopic { view, horizon, has_reused_position }, state) =
            (remote, &mut *facts.state);
        let has_lost_end = state
            .latest
            .as_ref()
            .is_some_and(|earlier| view.ledgers.has_lost_end_of(&earlier.ledgers));
        if has_lost_end || has_reused_position {
            state.invalidate(Invalidation::LostEntries);
        }
        let horizons = (facts.positions.horizon, horizon);
        if self.purpose.is_cutover
            && state.found.census.as_ref().is_none_or(|census| census.horizons != horizons)
        {
            state.invalidate(Invalidation::Compacted(horizons));
        }
        state.latest = Some(view);
        if self.is_guarded {
            self.stage = Stage::FindMoved;
            return Vec::new();
        }
        self.on_moved(BTreeMap::new(), facts)
    }

    /// Takes what is reported for the subscriptions that live at the remote. Returns as [`on_remote`](Self::on_remote).
    pub(super) fn on_moved(
        &mut self,
        moved: BTreeMap<String, Synced>,
        facts: &mut Facts<'_>,
    ) -> Vec<String> {
        let Facts { state, positions, results } = facts;
        state.audits.retain(|name, _| !moved.contains_key(name));
        let earliest = Acked::new(remote_view(state).ledgers.start(), Vec::new());
        let mut moved_back = Vec::new();
        for name in positions.mark_deletes.keys() {
            if state.machines.contains_key(name) && !self.pending.contains_key(name) {
                continue;
            }
            let cursor =
                remote_view(state).cursors.get(name).filter(|_| !moved.contains_key(name)).cloned();
            match cursor.or_else(|| self.purpose.assumes_missing.then(|| earliest.clone())) {
                Some(cursor) => {
                    let (synced, runs_max) = (results[name].through, self.purpose.runs_max());
                    moved_back.extend(
                        state
                            .on_cursor(name, cursor, positions, synced, runs_max)
                            .then(|| name.clone()),
                    );
                }
                None => drop(state.machines.remove(name)),
            }
        }
        (self.moved, self.stage) = (moved, Stage::Scan);
        moved_back.retain(|name| !self.reset.contains(name));
        moved_back
    }

    /// `back` is the custody as the other direction sees it, and `now_ms` the source's time.
    pub(super) fn on_remote_usage(
        &mut self,
        usage: RemoteUsage,
        back: &Custody,
        now_ms: u64,
        facts: &mut Facts<'_>,
    ) {
        match &mut self.stage {
            Stage::Judge(names, used) => {
                let remote = describe_remote(&names[0], usage, back, facts);
                let watch = &mut result_of(facts.results, &names[0]).watch;
                *used = watch.on_remote(remote, now_ms).map(|remote_use| (remote, remote_use));
                if used.is_none() {
                    names.remove(0);
                }
            }
            Stage::FollowResets { names, is_unused } => {
                let name = &names[0];
                // A sync in the other direction would follow this reset with one of its own.
                let is_one_way = remote_view(facts.state).sent_back.is_none()
                    || back.moved(Subject::Subscription(name)).is_some();
                let remote = describe_remote(name, usage, back, facts);
                *is_unused = is_one_way && facts.results[name].watch.finds_unused(remote);
                if !*is_unused {
                    names.remove(0);
                }
            }
            _ => {}
        }
    }

    pub(super) fn on_source_usage(&mut self, counters: Counters, facts: &mut Facts<'_>) {
        let Stage::Judge(names, used) = &mut self.stage else { return };
        let Some((remote, remote_use)) = used.take() else { return };
        let (name, Facts { state, positions, results }) = (names.remove(0), facts);
        let result = result_of(results, &name);
        let source = Source {
            synced: result.through.unwrap_or(ORIGIN),
            mark_delete: positions.acked[&name].mark_delete,
            counters,
            unsent: positions.ledgers.next(positions.replicated).map(Place::before),
            is_two_way: state.latest.as_ref().is_some_and(|view| view.sent_back.is_some()),
        };
        result.watch.on_source(source, remote, remote_use, |range| {
            count_open(&state.machines[&name], &range)
        });
    }

    /// An entry `is_withheld` if it is a marker or aborted.
    pub(super) fn on_examined(
        &mut self,
        entry: Position,
        is_withheld: bool,
        facts: &mut Facts<'_>,
    ) {
        let Some((name, pending)) = self.current() else { return };
        match facts.state.machines.get_mut(&name).filter(|_| is_withheld) {
            Some(machine) => {
                machine.on_withheld(entry);
                pending.examined = Place::after(entry);
            }
            None => pending.blocker = Some(entry),
        }
    }

    /// Only the next poll shows the result. `expiry` is the broker's response, if one was sent.
    pub(super) fn on_acknowledged(&mut self, expiry: Option<Expiry>, now: Instant) {
        if let Some(((_, pending), expiry)) = self.current().zip(expiry) {
            pending.awaits_expiry = pending.confirmation.on_expiry(expiry, now);
        }
        self.turn_to_next();
    }

    /// If this round ends early, the next one must not take its acknowledgements for the work of a consumer.
    fn announce_advances(&mut self, facts: &mut Facts<'_>) {
        let (mut has_advance, mut has_individual) = (false, false);
        for (name, Synced { through, watch, .. }) in facts.results.iter_mut() {
            if !self.moved.contains_key(name) {
                let consumed = facts.positions.mark_deletes[name];
                let end = facts.state.machines.get(name).and_then(Machine::carried_end);
                has_advance |= watch.announce(*through, consumed);
                has_individual |= watch.announce_individual(consumed, end);
            }
        }
        facts.state.has_advanced = has_advance;
        match has_advance || has_individual {
            true => self.stage = Stage::StoreTargets,
            false => self.begin_acknowledging(),
        }
    }

    /// Whether the next round can confirm the pending subscriptions. Only their positions may lag until then.
    fn defers(&self, facts: &Facts<'_>) -> bool {
        let only_advances = |(name, pending): (&String, &Pending)| {
            let earlier = &facts.results[name];
            let Synced { through, ahead, unmatched, .. } =
                facts.state.result(name, pending.consumed, earlier);
            (through, ahead, unmatched) == (earlier.watch.unconfirmed(), None, earlier.unmatched)
                && (earlier.ahead, &earlier.problem) == (None, &None)
        };
        self.may_defer
            && self.pending.values().all(|pending| pending.awaits_expiry)
            && self.pending.iter().all(only_advances)
    }

    fn begin_acknowledging(&mut self) {
        self.pending.values_mut().for_each(|pending| pending.examined = ORIGIN);
        self.stage = Stage::Acknowledge(self.pending.keys().cloned().collect());
    }

    /// The step that one subscription needs in this poll. `None` if it is the next one's turn.
    fn move_on(&mut self, name: String, facts: &mut Facts<'_>, now: Instant) -> Option<Step> {
        let pending = self.pending.get_mut(&name)?;
        let is_left_alone =
            self.moved.contains_key(&name) || facts.results[&name].watch.hold.is_some();
        let State { machines, latest: Some(RemoteView { ledgers, .. }), .. } = &mut *facts.state
        else {
            unreachable!("the round has read the remote")
        };
        let (acks, position) = match machines.get_mut(&name) {
            None if self.purpose.is_read_only && !is_left_alone => {
                let missing = PulsarError::Unfit("the remote does not have it yet".into());
                self.conclude(&name, Err(&missing), facts);
                return None;
            }
            _ if self.purpose.is_read_only || is_left_alone => (None, None),
            None => (Some(Acks::default()), None),
            Some(machine) => {
                if pending.consumed > ORIGIN
                    && let Some(entry) =
                        machine.blocker(pending.examined, pending.consumed, ledgers)
                    && pending.blocker != Some(entry)
                {
                    return Some(Step::Examine(entry));
                }
                let acks = machine.decide(pending.consumed, ledgers);
                (
                    Some(acks).filter(|acks| *acks != Acks::default()),
                    Some(machine.acked().mark_delete),
                )
            }
        };
        let Some(acks) = acks else {
            self.conclude(&name, Ok(()), facts);
            return None;
        };
        let error = match pending.confirmation.on_poll(&acks, position, self.purpose.timing, now) {
            Action::Wait => {
                self.turn_to_next();
                return None;
            }
            Action::Send | Action::SendAsConsumer if position.is_none() => {
                return Some(Step::Create(name));
            }
            action @ (Action::Send | Action::SendAsConsumer) => {
                if self.purpose.is_cutover {
                    facts.state.acknowledged.insert(name.clone());
                }
                let as_consumer = matches!(action, Action::SendAsConsumer);
                return Some(Step::Acknowledge { name, acks, as_consumer });
            }
            Action::GiveUp => {
                PulsarError::Unfit("the remote's cursor does not show the acknowledgements".into())
            }
            Action::ReportSlowSearch => PulsarError::Server {
                code: ServerError::ServiceNotReady,
                message: format!(
                    "the remote has not finished an expiry of consumed messages in {} s; check its \
                     bookies' read latency, or unload the topic there",
                    SEARCH_TIME_MAX.as_secs()
                ),
            },
        };
        self.conclude(&name, Err(&error), facts);
        None
    }

    /// Gives a subscription its result. After a failure, it keeps the position of the previous one.
    fn conclude(&mut self, name: &str, outcome: Result<(), &PulsarError>, facts: &mut Facts<'_>) {
        let Some(Pending { consumed, .. }) = self.pending.remove(name) else { return };
        self.turn_to_next();
        let result = result_of(facts.results, name);
        match (self.moved.get(name), outcome) {
            (Some(moved), _) => *result = moved.clone(),
            (None, Ok(())) => {
                let consumed =
                    facts.state.shared_history(name, facts.positions).unwrap_or(consumed);
                *result = facts.state.result(name, consumed, result);
            }
            (None, Err(error)) => {
                result.is_transient = error.is_transient();
                result.problem = Some(match error.is(ServerError::ConsumerBusy) {
                    true => "a consumer is using it at the remote".into(),
                    false => error.to_string(),
                });
            }
        }
    }

    fn current(&mut self) -> Option<(String, &mut Pending)> {
        let Stage::Acknowledge(names) = &self.stage else { return None };
        let name = names.first()?;
        Some((name.clone(), self.pending.get_mut(name)?))
    }

    fn turn_to_next(&mut self) {
        if let Stage::Acknowledge(names) = &mut self.stage {
            names.remove(0);
        }
    }
}

/// `back` is the custody as the other direction sees it.
fn describe_remote(name: &str, usage: RemoteUsage, back: &Custody, facts: &Facts<'_>) -> Remote {
    let (machine, result) = (&facts.state.machines[name], &facts.results[name]);
    // What its consumers did there before they moved to the source does not count.
    let left = back.moved(Subject::Subscription(name));
    let since_left = left.map(|left| since(left.at_source(), usage.sample, false));
    let counts_clients =
        matches!(since_left, None | Some(Since::Received | Since::Hidden(Obstacle::Clock)));
    let through = result
        .through
        .filter(|_| !result.has_moved)
        .max(left.and_then(|left| Some(left.remote?.end.place())));
    let mark_delete = machine.acked().mark_delete;
    Remote {
        has_application: usage.has_application,
        sample: if counts_clients { usage.sample } else { Sample::default() },
        is_past_sync: result.watch.is_past_sync(through, machine.acked_through()),
        has_expired: usage.has_expired,
        mark_delete,
        is_at_start: remote_view(facts.state).ledgers.count(ORIGIN, mark_delete) == 0,
    }
}

/// The subscriptions that were reset at the source since the last round.
fn moved_back(Facts { state, positions, results }: &mut Facts<'_>) -> Vec<String> {
    // The position of a moved subscription is from before its move.
    let has_moved_back = |(name, result): &(&String, &Synced)| {
        !result.has_moved && state.has_moved_back(name, positions, result)
    };
    let names = Vec::from_iter(results.iter().filter(has_moved_back).map(|(name, _)| name.clone()));
    state.audits.retain(|name, _| !names.contains(name));
    // The next round finds these again, unless this one resets them.
    state.source_cursors.retain(|name, _| names.contains(name));
    for (name, acked) in &positions.acked {
        state.source_cursors.entry(name.clone()).or_insert_with(|| acked.clone());
    }
    names
}

/// Takes the targets of an earlier round as synced, if the remote's cursors show them. Returns whether all do.
fn confirm_earlier_targets(facts: &mut Facts<'_>) -> bool {
    let State { machines, hidden, latest: Some(RemoteView { ledgers, .. }), .. } =
        &mut *facts.state
    else {
        unreachable!("the round has read the remote")
    };
    let mut has_all = true;
    for (name, result) in facts.results.iter_mut() {
        let Some(target) = result.watch.unconfirmed() else { continue };
        if hidden.is_none()
            && target <= facts.positions.mark_deletes[name]
            && let Some(machine) = machines.get(name)
            && machine.has_reached(target, ledgers)
        {
            (result.through, result.carried) = (Some(target), machine.count_carried(target));
            result.watch.on_synced();
        } else {
            has_all = false;
        }
    }
    has_all
}

/// The subscriptions whose advance has to be judged. It ends the holds of those that the sync no longer moves.
fn advanced(facts: &mut Facts<'_>) -> Vec<String> {
    let mut names = Vec::new();
    for (name, result) in facts.results.iter_mut() {
        match facts.positions.acked.get(name).filter(|_| facts.state.machines.contains_key(name)) {
            None => result.watch.hold = None,
            Some(acked)
                if Some(acked.mark_delete) <= result.through && result.watch.hold.is_none() => {}
            Some(_) => names.push(name.clone()),
        }
    }
    names
}

fn result_of<'a>(results: &'a mut BTreeMap<String, Synced>, name: &str) -> &'a mut Synced {
    results.get_mut(name).expect("each subscription of a round has a result")
}

fn remote_view(state: &State) -> &RemoteView {
    state.latest.as_ref().expect("the round has read the remote")
}

fn count_open(machine: &Machine, range: &Range<Place>) -> u64 {
    let runs = machine.open_runs(range.start).into_iter().map(|(_, run)| run);
    entries_in(
        runs.filter(|run| run.start < range.end).map(|run| run.start..run.end.min(range.end)),
    )
}

#[cfg(test)]
mod model;
