//! Model-checks the shipped machine, `next_step`, the verdict and the attendance with two partitions.
//!
//! The model stands in for the driver: it answers each step with facts. It runs every combination of a few
//! disturbances, at every point where they make a difference. The invariants read only the model's own state.

use std::sync::LazyLock;
use std::time::Duration;

use georepl_cursor::Place;
use georepl_storage::LedgerId;
use tokio::time::Instant;

use super::super::facts::{
    Anchor, Comparison, Facts, RemoteSurvey, RemoteTopic, Replication, SourceState, Survey,
};
use super::super::mode::{Mode, Stop};
use super::super::partition::{Next, next_step, on_correction, on_failure, on_retry};
use super::super::step::Check::Done;
use super::super::step::Step;
use super::*;

const POLL: Duration = Duration::from_secs(1);
/// A client reconnects so long after an unload.
const BACKOFF: Duration = Duration::from_millis(1500);
const OUTAGE: Duration = Duration::from_secs(3);
const POLLS_MAX: u32 = 200;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Disturbance {
    /// An application connects, and stays until the operator stops it.
    Return,
    /// A client publishes one message, and leaves.
    Publish,
    /// A client acknowledges one message, and leaves.
    Acknowledge,
    Unload,
    CreateTopic,
    /// The applications lose their proxy, and keep running.
    Outage,
    /// The remote has lost an entry.
    Loss,
    Retry,
    Failure,
    /// The process ends, and the operator runs it again.
    Interruption,
    Timeout,
    Withdrawal,
}

use Disturbance::*;

/// Enumerates the runs depth-first, by replaying the earlier choices.
struct Choices {
    /// The index that was taken, and the last index. 0 is no disturbance.
    path: Vec<(usize, usize)>,
    next: usize,
    limit: usize,
    taken: Vec<Disturbance>,
}

#[derive(Clone, Debug, Default)]
struct Topic {
    is_running: bool,
    away_until: Duration,
    /// The run has seen its application since that has started.
    is_seen: bool,
    end: u64,
    acked: u64,
    unloads: u64,
    added: u64,
    is_terminated: bool,
    copied: u64,
    carried: u64,
    has_loss: bool,
    is_recorded: bool,
}

struct Model<'a> {
    request: Request<'a>,
    choices: &'a mut Choices,
    start: Instant,
    clock: Duration,
    topics: Vec<Topic>,
    attendance: Attendance,
    polls: u32,
    is_declared: bool,
    /// Whether the applications could have moved at the end of the last pass.
    was_safe: bool,
    is_released: bool,
}

impl Choices {
    fn choose(&mut self, options: &[Disturbance]) -> Option<Disturbance> {
        if self.taken.len() == self.limit {
            return None;
        }
        if self.next == self.path.len() {
            self.path.push((0, options.len()));
        }
        self.next += 1;
        let choice = options[self.path[self.next - 1].0.checked_sub(1)?];
        self.taken.push(choice);
        Some(choice)
    }

    fn advance(&mut self) -> bool {
        (self.next, self.taken) = (0, Vec::new());
        while self.path.pop_if(|(index, last)| index == last).is_some() {}
        self.path.last_mut().map(|(index, _)| *index += 1).is_some()
    }
}

impl Topic {
    fn publish(&mut self) {
        if !self.is_terminated {
            self.end += 1;
            self.added += 1;
        }
    }

    fn is_connected(&self, clock: Duration) -> bool {
        self.is_running && clock >= self.away_until
    }
}

fn place(entries: u64) -> Place {
    Place { ledger: LedgerId(1), entries }
}

impl Model<'_> {
    #[track_caller]
    fn require(&self, holds: bool, invariant: &str) {
        let (Request { mode, scope, .. }, Choices { taken, path, .. }) =
            (self.request, &*self.choices);
        assert!(holds, "{invariant}: {mode:?}, {scope:?}, {taken:?}\n{:?}\n{path:?}", self.topics);
    }

    /// Returns whether the answer is positive.
    fn run(&mut self) -> bool {
        let mut machine = Machine::new(self.request);
        while let Some(phase) = machine.phase() {
            if phase == Phase::Ready {
                self.wait(&mut machine);
                continue;
            }
            match self.choices.choose(&[Interruption, Failure, CreateTopic]) {
                Some(Interruption) => {
                    self.require(
                        !self.request.mode.writes() || !is_positive(&machine),
                        "an unfinished run is NO-GO",
                    );
                    (self.attendance, self.is_declared, self.was_safe) = Default::default();
                    self.topics.iter_mut().for_each(|it| it.is_seen = false);
                    return self.run();
                }
                Some(Failure) => machine.found.failure = Some(Error::other("no response")),
                Some(_) => self.create_topic(),
                None => {}
            }
            if machine.found.failure.is_none() {
                self.perform_phase(phase, &mut machine.found);
            }
            machine.on_done(Duration::ZERO, &self.attendance);
        }
        let is_positive = is_positive(&machine);
        if is_positive && self.request.mode != Mode::Rehearse {
            self.judge_go(&machine);
        }
        is_positive
    }

    fn judge_go(&self, machine: &Machine<'_>) {
        let Request { mode, scope, .. } = self.request;
        self.require(self.was_safe, "GO rests on readings taken after the last application left");
        self.require(
            !mode.waits() || self.is_declared || machine.is_stop_inferred(),
            "GO says that it has inferred the stop",
        );
        self.require(
            self.is_released == (mode.writes() && scope == Scope::All),
            "GO applies the policies",
        );
        for topic in &self.topics[..machine.found.partitions.len()] {
            self.require(
                topic.is_recorded == mode.writes() || self.choices.taken.contains(&Failure),
                "GO is recorded",
            );
            self.require(topic.is_terminated == mode.terminates(), "GO terminates on request");
            self.require(
                !topic.is_terminated || topic.copied == topic.end,
                "no message slips in before a termination",
            );
        }
    }

    fn is_safe(&self) -> bool {
        let is_outage_excused = self.choices.taken.contains(&Outage) && !self.is_declared;
        self.topics.iter().all(|it| {
            // Only a run that waits can know of an application that is about to reconnect.
            let is_known =
                it.is_running && it.is_seen && self.request.mode.waits() && !is_outage_excused;
            let is_copied = it.copied == it.end || self.request.scope == Scope::Consumers;
            is_copied
                && it.carried == it.acked
                && !(it.has_loss || is_known || it.is_connected(self.clock))
        })
    }

    fn create_topic(&mut self) {
        self.topics.push(Topic { end: 1, ..Topic::default() });
    }

    fn perform_phase(&mut self, phase: Phase, found: &mut Found) {
        match phase {
            Phase::Preparing | Phase::Ready | Phase::LastPass => {
                let facts = |index: usize| Facts::new(&index.to_string(), String::new(), phase);
                let partitions = (0..self.topics.len()).map(facts).collect();
                *found = Found {
                    partitions,
                    policies: Done(Vec::new()),
                    grants: Done(()),
                    ..Found::default()
                };
            }
            Phase::Observing => {
                return (0..found.partitions.len()).for_each(|it| drop(self.survey(it)));
            }
            Phase::Releasing => {
                self.require_may_write();
                (found.release, self.is_released) = (Done(()), true);
                return;
            }
            Phase::Confirming | Phase::Terminating => {
                found.new_topic =
                    Done((self.topics.len() > found.partitions.len()).then(String::new));
            }
            Phase::Recording => {}
        }
        for (index, facts) in found.partitions.iter_mut().enumerate() {
            while let Some(next) = next_step(facts, self.request, phase) {
                if let Next::Perform(step) = next {
                    self.attempt(index, step, facts);
                }
            }
        }
        if phase == Phase::LastPass {
            self.require(
                self.is_declared || !self.request.mode.awaits_declaration(),
                "the last pass follows the declaration",
            );
            if self.choices.choose(&[CreateTopic]).is_some() {
                self.create_topic();
            }
            self.was_safe = self.is_safe();
        }
    }

    fn require_may_write(&self) {
        self.require(self.request.mode.writes(), "a rehearsal and a dry run write nothing");
        self.require(
            self.was_safe,
            "the policies, a termination and the record follow every check",
        );
    }

    fn attempt(&mut self, index: usize, step: Step, facts: &mut Facts) {
        let options: &[Disturbance] = match step {
            Step::Compare if facts.is_live() => &[Loss, Failure],
            _ if facts.is_live() => &[],
            Step::Survey => &[Return, Publish, Unload, Failure],
            Step::Compare => &[Return, Publish, Acknowledge, Loss, Retry, Failure],
            Step::Recheck => &[Retry, Failure],
            Step::CheckBeforeTermination => &[Return, Failure],
            Step::Terminate => &[Publish, Retry, Failure],
            Step::CheckAfterTermination | Step::Record => &[Failure],
            _ => &[],
        };
        match self.choices.choose(options) {
            Some(Retry) => on_retry(facts, step),
            Some(Failure) => on_failure(facts, step, Error::other("no response")),
            Some(disturbance) => self.disturb(index, disturbance),
            None => self.perform(index, step, facts),
        }
    }

    fn disturb(&mut self, index: usize, disturbance: Disturbance) {
        let topic = &mut self.topics[index];
        match disturbance {
            Return => (topic.is_running, topic.away_until) = (true, Duration::ZERO),
            Publish => topic.publish(),
            Acknowledge => topic.acked = topic.end.min(topic.acked + 1),
            Loss => topic.has_loss = true,
            Unload => {
                (topic.unloads, topic.added) = (topic.unloads + 1, 0);
                topic.away_until = topic.away_until.max(self.clock + BACKOFF);
            }
            _ => unreachable!("it concerns no single topic"),
        }
    }

    fn perform(&mut self, index: usize, step: Step, facts: &mut Facts) {
        let (writes, topic) = (self.request.mode.writes(), &mut self.topics[index]);
        match step {
            Step::Survey => facts.source = Done(self.survey(index)),
            Step::Admit => facts.on_admission(Vec::new()),
            Step::SurveyRemote => {
                facts.remote = Done(RemoteSurvey { topic: RemoteTopic::Open, ..Default::default() })
            }
            Step::Replicate => {
                topic.copied = if writes { topic.end } else { topic.copied };
                let backlog = topic.end - topic.copied;
                let anchor = Anchor {
                    place: place(topic.copied),
                    backlog,
                    gap: None,
                    has_filtered: false,
                    senders: Vec::new(),
                    is_running: true,
                };
                facts.replication =
                    Done(Replication { anchor: Some(anchor), ..Default::default() });
            }
            Step::HandOver => {
                topic.carried = topic.acked;
                facts.handover = Done(Default::default());
            }
            Step::Correct => on_correction(facts, false),
            Step::Compare => {
                let differences = Vec::from_iter(topic.has_loss.then(String::new));
                facts.comparison = Done(Comparison { entries: None, differences });
            }
            Step::CompareTable => facts.table = Done(Default::default()),
            Step::FindRisks => facts.risks = Done(Default::default()),
            Step::CompareSettings => facts.has_equal_settings = Done(true),
            Step::Recheck => facts.recheck = Done(self.survey(index)),
            Step::CheckBeforeTermination => facts.before_termination = Done(self.survey(index)),
            Step::Terminate => {
                (topic.is_terminated, facts.termination) = (true, Done(()));
                self.require_may_write();
                self.require(
                    !self.topics[index].is_connected(self.clock),
                    "a topic in use is not terminated",
                );
            }
            Step::CheckAfterTermination => facts.after_termination = Done(self.survey(index)),
            Step::Record => {
                (topic.is_recorded, facts.record) = (true, Done(Ok(())));
                self.require_may_write();
            }
        }
    }

    fn survey(&mut self, index: usize) -> Survey {
        let (topic, mut survey) = (&mut self.topics[index], Survey::default());
        if topic.is_connected(self.clock) {
            topic.is_seen = true;
            survey.clients.producers.push("producer".into());
            survey.clients.consumers.push(("app".into(), "consumer".into()));
        }
        // As in `SourceState::of_consumers`, their state leaves out new messages.
        let end = if self.request.scope == Scope::All { topic.end } else { 1 };
        let backlogs = [("app".into(), end.cast_signed() - topic.acked.cast_signed())];
        survey.state = SourceState {
            is_compacted: false,
            end: Some(place(end)),
            backlogs: Some(backlogs.into()),
        };
        survey.load = (topic.unloads, topic.added);
        self.attendance.on_survey(
            &index.to_string(),
            self.start + self.clock,
            &mut survey,
            self.request,
        );
        survey
    }

    /// The operator stops the applications after a while, unless they are away.
    fn wait(&mut self, machine: &mut Machine<'_>) {
        self.polls += 1;
        self.require(self.polls < POLLS_MAX, "the wait ends");
        let options = match self.polls {
            1 => &[Outage, Unload, Loss, Timeout, Withdrawal][..],
            _ => &[],
        };
        while let Some(disturbance) = self.choices.choose(options) {
            match disturbance {
                Timeout => return machine.on_event(Event::TimedOut, &self.attendance),
                Withdrawal => return machine.on_event(Event::Withdrawn, &self.attendance),
                Outage => self.topics.iter_mut().for_each(|it| it.away_until = self.clock + OUTAGE),
                _ => (0..self.topics.len()).for_each(|index| self.disturb(index, disturbance)),
            }
        }
        if self.polls == 1 {
            let mut found = Found::default();
            self.perform_phase(Phase::Ready, &mut found);
            machine.on_event(Event::Examined(found.into()), &self.attendance);
        } else if self.topics.iter().all(|it| self.clock >= it.away_until) {
            for topic in self.topics.iter_mut().filter(|it| it.is_running) {
                topic.publish();
                (topic.is_running, topic.is_seen) = (false, false);
            }
            if self.request.mode.awaits_declaration() {
                self.is_declared = true;
                machine.on_event(Event::Declared, &self.attendance);
            }
        }
        self.clock += POLL;
        for topic in self.attendance.awaited() {
            self.survey(topic.parse().unwrap());
        }
        machine.on_event(Event::Polled, &self.attendance);
    }
}

fn is_positive(machine: &Machine<'_>) -> bool {
    machine.blockers().iter().all(|it| it.accepted)
}

fn request(mode: Mode, scope: Scope) -> Request<'static> {
    static ALL: LazyLock<[String; 1]> = LazyLock::new(|| ["*".into()]);
    Request {
        mode,
        scope,
        source: "west",
        remote: "east",
        selection: &*ALL,
        is_selection_explicit: false,
        accepted: &[],
        is_full: false,
        needs_history: false,
    }
}

fn explore(mode: Mode, scope: Scope, limit: usize) {
    let request = request(mode, scope);
    let is_running = mode.first_phase() == Phase::Preparing;
    let mut choices = Choices { path: Vec::new(), next: 0, limit, taken: Vec::new() };
    let mut answers = [0; 2];
    loop {
        let mut model = Model {
            request,
            choices: &mut choices,
            start: Instant::now(),
            clock: Duration::ZERO,
            topics: vec![Topic { is_running, end: 3, added: 3, copied: 3, ..Topic::default() }; 2],
            attendance: Attendance::default(),
            polls: 0,
            is_declared: false,
            was_safe: false,
            is_released: false,
        };
        let is_positive = model.run();
        let is_harmless = |it: &Disturbance| match it {
            Retry | Interruption | Unload | Outage => true,
            Return | Publish | Acknowledge | CreateTopic => {
                is_running && limit < LAST_PASSES_MAX as usize
            }
            Loss | Failure | Timeout | Withdrawal => false,
        };
        model.require(
            is_positive || !model.choices.taken.iter().all(is_harmless),
            "a healthy run ends in GO",
        );
        answers[usize::from(is_positive)] += 1;
        if !choices.advance() {
            break;
        }
    }
    println!("{mode:?}, {scope:?}: {answers:?} negative and positive answers");
    assert!(!answers.contains(&0));
}

fn explore_all(limit: usize) {
    explore(Mode::Rehearse, Scope::All, limit);
    explore(Mode::DryRun, Scope::All, limit);
    for stop in [Stop::Earlier, Stop::Inferred, Stop::Declared] {
        for (scope, terminate) in
            [(Scope::All, false), (Scope::All, true), (Scope::Consumers, false)]
        {
            explore(Mode::Switch { stop, terminate }, scope, limit);
        }
    }
}

#[test]
fn every_mode_is_safe_under_two_disturbances() {
    explore_all(2);
}

#[test]
#[ignore = "slow: .ci/full models"]
fn every_mode_is_safe_under_three_disturbances() {
    explore_all(3);
}

#[test]
fn only_a_new_connection_disproves_the_declaration() {
    let request = request(Mode::Switch { stop: Stop::Declared, terminate: false }, Scope::All);
    let mut machine = Machine { phase: Some(Phase::Ready), ..Machine::new(request) };
    let mut attendance = Attendance::default();
    for (producer, event) in
        [("old", Event::Declared), ("old", Event::Polled), ("new", Event::Polled)]
    {
        let mut survey = Survey::default();
        survey.clients.producers.push(producer.into());
        attendance.on_survey("t", Instant::now(), &mut survey, request);
        machine.on_event(event, &attendance);
        assert_eq!(machine.is_stop_inferred(), producer == "new");
    }
}
