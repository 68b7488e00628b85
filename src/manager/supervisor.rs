//! Replicating topics to another region, each on its own: what fails for one keeps no other from its end.

use std::collections::HashSet;
use std::convert::Infallible;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use georepl::cursor::ManagedCursor;
use georepl::replicator::{
    EmbeddedTopic, Ended, Poison, Reason, Replicator, ReplicatorConfig, State, StopReason, Why,
};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};

use super::framing::{Broken, Inbox, Outbox};
use super::gone::told;
use super::lanes::{Claim, Claimed};
use super::links::{in_words, needs_operator, of_each, open_cursor};
use super::owner::Host;
use super::protocol::{Lane, Replicated, Replication, Reply, Until};
use super::remote::{Target, likely_name};
use super::request::{HowFar, PROGRESS};
use super::startup::{CONCURRENT_TOPICS, NotReady, first_success};
use super::stops;
use crate::control::failure::{Exit, Failure};

/// Runs the replicators of topics until everything is replicated, or until told to stop.
pub(super) async fn run(
    host: &Arc<Host>,
    mut asked: Replication,
    inbox: &mut Inbox,
    outbox: &mut Outbox,
) -> Result<Replicated, Failure> {
    let mut seen = HashSet::new();
    asked.topics.retain(|topic| seen.insert(topic.clone()));
    let target = tokio::select! {
        target = Box::pin(reach(host, &asked, outbox)) => target?,
        () = inbox.end() => return Err(Failure::failed(NOT_BEGUN)),
        () = host.closing() => return Err(host.ending("run the command again")),
    };
    let likely = likely_name(&asked.to);
    let Replication { topics, until, quarantine_after, rate, .. } = asked;
    let poison = quarantine_after.map_or(Poison::Block, |after| Poison::Quarantine { after });
    let alone = topics.len() == 1;
    let stopped_by_why = match until {
        Until::End => StoppedByWhy::Yes,
        // With others that follow, one that waits for an operator says so in the progress, and in `why`.
        Until::Told if alone => StoppedByWhy::Yes,
        Until::Told => StoppedByWhy::No,
    };
    let starts = Semaphore::new(CONCURRENT_TOPICS);
    let route =
        Route { host, target: &target, until, stopped_by_why, poison, rate, starts, likely };
    let outcome = route.replicate(topics, inbox, outbox).await;
    let closed = target.close().await;
    let lanes = outcome?;
    closed?;
    if alone && let Some(Lane { topic, failed: Some(reason), .. }) = lanes.first() {
        return Err(Failure::failed(format!("{topic}: {reason}")));
    }
    Ok(route.report(lanes))
}

/// Succeeds as soon as one topic opens. The remote is not touched before that.
async fn open_any(host: &Host, topics: &[String]) -> Result<(), NotReady> {
    let open = async |name: String| host.topic(&name).await;
    let Err(failure) = first_success(topics, open).await else { return Ok(()) };
    match host.region.topics().await {
        Ok(here) if !topics.iter().any(|topic| here.contains(topic)) => {
            Err(NotReady::Fatal(failure))
        }
        _ => Err(failure.into()),
    }
}

/// Finds the remote, with retries under `--follow`. A failure is reported as progress, and recorded for `why`.
async fn reach(host: &Host, asked: &Replication, outbox: &mut Outbox) -> Result<Target, Failure> {
    let likely = likely_name(&asked.to);
    loop {
        let not_ready = match open_any(host, &asked.topics).await {
            Ok(()) => match Target::reach(host, asked).await {
                Ok(target) => return Ok(target),
                Err(not_ready) => {
                    record(host, &asked.topics, &likely, &not_ready).await;
                    not_ready
                }
            },
            Err(not_ready) => not_ready,
        };
        let why = match not_ready {
            NotReady::Retry(failure) if asked.until == Until::Told => failure.message,
            NotReady::Retry(failure) | NotReady::Fatal(failure) => return Err(failure),
        };
        let lane = |topic: &String| Lane {
            topic: topic.clone(),
            why: why.clone(),
            retrying: true,
            ..Lane::default()
        };
        let (from, topics) =
            (host.region.name().to_string(), asked.topics.iter().map(lane).collect());
        let told = progress(Replicated { from, to: likely.clone(), topics }, outbox).await;
        told.map_err(|error| Failure::new(Exit::Unreachable, error))?;
        tokio::time::sleep(AGAIN).await;
    }
}

async fn record(host: &Host, topics: &[String], remote: &str, not_ready: &NotReady) {
    let (NotReady::Retry(failure) | NotReady::Fatal(failure)) = not_ready;
    let note = async |name: String| {
        if let Ok(topic) = host.topic(&name).await {
            stops::note_retry(topic.ledger(), remote, &failure.message).await;
        }
    };
    if failure.exit != Exit::Usage {
        of_each(topics.to_vec(), &HowFar::default(), note).await;
    }
}

async fn progress(report: Replicated, outbox: &mut Outbox) -> Result<(), Broken> {
    let report = serde_json::to_value(report).expect("a report of text and numbers");
    outbox.word(&Reply::Progress(report)).await
}

const NOT_BEGUN: &str = "interrupted before anything was replicated; run the command again";

/// What the topics of a command have in common.
struct Route<'a> {
    host: &'a Arc<Host>,
    target: &'a Target,
    until: Until,
    stopped_by_why: StoppedByWhy,
    poison: Poison,
    rate: Option<NonZeroU32>,
    starts: Semaphore,
    /// The name under which a failure to reach the remote was recorded.
    likely: String,
}

/// Whether a topic that waits for an operator has come to its end.
#[derive(Clone, Copy, PartialEq, Eq)]
enum StoppedByWhy {
    Yes,
    No,
}

impl Route<'_> {
    async fn replicate(
        &self,
        topics: Vec<String>,
        inbox: &mut Inbox,
        outbox: &mut Outbox,
    ) -> Result<Vec<Lane>, Failure> {
        let claims: Vec<_> = topics.iter().map(|topic| self.claim(topic)).collect();
        if let Some(Err(refused)) = claims.first()
            && claims.iter().all(Result::is_err)
        {
            return Err(refused.clone());
        }
        let carried: Vec<_> = topics.into_iter().map(Carried::new).collect();
        let signal = watch::Sender::new(Signal::Look);
        let lanes = carried.iter().zip(claims);
        let lanes = lanes.map(|(one, claim)| one.run(self, claim, signal.subscribe()));
        let lanes = join_all(lanes);
        let mut lanes = std::pin::pin!(lanes);
        let told = tokio::select! {
            lanes = &mut lanes => return Ok(lanes),
            told = self.tell(&carried, signal.subscribe(), inbox, outbox) => told,
            never = beat(&signal) => match never {},
        };
        signal.send_replace(Signal::Stop);
        let lanes = lanes.await;
        match told {
            Ok(()) => Ok(lanes),
            Err(failure) => {
                // Whoever goes on elsewhere adds to it.
                let _ = self.tell_lanes(lanes, outbox).await;
                Err(failure)
            }
        }
    }

    fn claim(&self, topic: &str) -> Result<Claim, Failure> {
        match self.host.lanes.claim(topic, &self.target.name)? {
            Claimed::Free(claim) => Ok(claim),
            Claimed::Running(_) => {
                let message =
                    format!("{topic} is being replicated to {} already", self.target.name);
                Err(Failure::new(Exit::Refused, message))
            }
        }
    }

    /// Tells how far the topics have come until they are to stop.
    async fn tell(
        &self,
        carried: &[Carried],
        mut signal: watch::Receiver<Signal>,
        inbox: &mut Inbox,
        outbox: &mut Outbox,
    ) -> Result<(), Failure> {
        loop {
            tokio::select! {
                () = inbox.end() => return Ok(()),
                () = self.host.closing() => return Err(self.host.ending("run the command again")),
                look = signal.changed() => look.expect("it is sent as long as this is told"),
            }
            let told = self.tell_lanes(carried.iter().map(Carried::lane).collect(), outbox).await;
            told.map_err(|error| Failure::new(Exit::Unreachable, error))?;
        }
    }

    async fn tell_lanes(&self, lanes: Vec<Lane>, outbox: &mut Outbox) -> Result<(), Broken> {
        progress(self.report(lanes), outbox).await
    }

    fn report(&self, mut topics: Vec<Lane>) -> Replicated {
        for lane in &mut topics {
            lane.repeats_possible = lane.unresolved_doubts > 0;
            lane.read_back_problem = self.target.read_back_problem(&lane.topic);
        }
        let (from, to) = (self.host.region.name().to_string(), self.target.name.clone());
        Replicated { from, to, topics }
    }
}

/// What the topics of a command are told.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Signal {
    /// To look how far they are, and whether they get on by themselves.
    Look,
    Stop,
}

/// The one timer of a command, for all its topics.
async fn beat(signal: &watch::Sender<Signal>) -> Infallible {
    loop {
        tokio::time::sleep(PROGRESS).await;
        signal.send_replace(Signal::Look);
    }
}

async fn told_to_stop(signal: &mut watch::Receiver<Signal>) {
    let told = signal.wait_for(|signal| *signal == Signal::Stop).await;
    told.expect("it is sent as long as topics run");
}

/// One topic on its way, by one replicator after the other.
struct Carried(Mutex<Figures>);

struct Figures {
    /// Of replicators that have ended.
    past: Lane,
    running: Option<Replicator>,
}

/// A replicator, and what it works on.
struct Started {
    topic: EmbeddedTopic,
    cursor: Arc<ManagedCursor>,
    replicator: Replicator,
}

/// How a topic's replicator came to its end.
enum Outcome {
    /// As it was to.
    Done,
    /// It does not get on without somebody who decides.
    Failed(String),
    /// It could not be started, or lost its cursor. Another one may do it.
    Ended(String),
}

impl Carried {
    fn new(topic: String) -> Self {
        let past = Lane { topic, ..Lane::default() };
        Self(Mutex::new(Figures { past, running: None }))
    }

    /// How far it has come.
    fn lane(&self) -> Lane {
        let figures = self.0.lock();
        let mut lane = figures.past.clone();
        if let Some(replicator) = &figures.running {
            let (accounting, why) = (replicator.accounting(), replicator.why());
            lane.published += accounting.published;
            lane.duplicate += accounting.duplicate;
            lane.filtered += accounting.filtered();
            lane.out_of_order += accounting.out_of_order;
            lane.unresolved_doubts += accounting.unresolved_doubts;
            lane.sent_again += accounting.sent_again;
            lane.rewinds += accounting.rewinds;
            lane.backlog = why.backlog;
            lane.why = in_words(&why);
            lane.retrying = waits_long(&why);
        }
        lane
    }

    /// Replicates the topic until it is done, has failed, or is to stop.
    async fn run(
        &self,
        route: &Route<'_>,
        mut claim: Result<Claim, Failure>,
        mut signal: watch::Receiver<Signal>,
    ) -> Lane {
        loop {
            claim = claim.or_else(|_| route.claim(&self.lane().topic));
            let outcome = match &claim {
                Ok(claim) => self.carry(route, claim, &mut signal).await,
                Err(refused) => Outcome::Ended(refused.message.clone()),
            };
            let failed = match outcome {
                Outcome::Done => None,
                Outcome::Failed(reason) => Some(reason),
                Outcome::Ended(reason)
                    if route.until == Until::End || *signal.borrow() == Signal::Stop =>
                {
                    Some(reason)
                }
                Outcome::Ended(reason) => {
                    self.fail(reason);
                    tokio::select! {
                        () = tokio::time::sleep(AGAIN) => continue,
                        () = told_to_stop(&mut signal) => return self.lane(),
                    }
                }
            };
            failed.into_iter().for_each(|reason| self.fail(reason));
            return self.lane();
        }
    }

    /// Runs one replicator, closes its cursor behind it, and notes why it stopped: then the lane is free for the next.
    async fn carry(
        &self,
        route: &Route<'_>,
        claim: &Claim,
        signal: &mut watch::Receiver<Signal>,
    ) -> Outcome {
        let started = tokio::select! {
            started = Box::pin(self.start(route, claim)) => started,
            // A topic that is being opened is the region's, and is opened without this.
            () = told_to_stop(signal) => return Outcome::Ended(BEING_OPENED.to_owned()),
        };
        let Started { topic, cursor, replicator } = match started {
            Ok(started) => started,
            Err(failure) => return Outcome::Ended(failure.message),
        };
        let outcome = tokio::select! {
            outcome = end(&replicator, route.until) => outcome,
            outcome = look(route, &topic, &replicator, signal.clone()) => outcome,
            () = told_to_stop(signal) => match replicator.why() {
                why if is_stuck(&why) => Outcome::Failed(why.to_string()),
                _ => Outcome::Done,
            },
        };
        // Later it is only that it was told to stop.
        let why = replicator.why();
        replicator.shutdown(SHUTDOWN).await;
        let closed = cursor.close().await;
        let mut past = self.lane();
        let why = Why { backlog: past.backlog, ..why };
        past.why = in_words(&why);
        let (outcome, said) = match (outcome, closed) {
            (Outcome::Done, Err(error)) => (Outcome::Failed(error.to_string()), error.to_string()),
            (Outcome::Failed(reason), _) => {
                (Outcome::Failed(told(reason, &cursor)), why.reason.to_string())
            }
            (outcome, _) => (outcome, why.reason.to_string()),
        };
        let is_done =
            matches!(outcome, Outcome::Done) && past.backlog == 0 && !cursor.progress().releases();
        *self.0.lock() = Figures { past, running: None };
        stops::note(topic.ledger(), &route.target.name, (!is_done).then_some(&said)).await;
        outcome
    }

    async fn start(&self, route: &Route<'_>, claim: &Claim) -> Result<Started, Failure> {
        let name = self.lane().topic;
        let _turn = route.starts.acquire().await;
        let topic = route.host.topic(&name).await?;
        if route.likely != route.target.name {
            stops::note(topic.ledger(), &route.likely, None).await;
        }
        if route.until == Until::End
            && let Err(failure) = route.target.preflight(&name).await
        {
            stops::note(topic.ledger(), &route.target.name, Some(&failure.message)).await;
            return Err(failure);
        }
        let cursor = open_cursor(topic.ledger(), &route.target.name).await?;
        let from = route.host.region.name().clone();
        let mut config = ReplicatorConfig::new(from, route.target.name.as_str(), name);
        config.poison = route.poison;
        config.limits = route.target.limits();
        config.limits.entries_per_second = route.rate;
        let replicator = Replicator::new(config, cursor.clone(), route.target.remote()).await;
        let replicator = replicator.map_err(Failure::failed)?;
        replicator.start();
        claim.run(replicator.clone());
        let mut figures = self.0.lock();
        figures.running = Some(replicator.clone());
        figures.past.failed = None;
        Ok(Started { topic, cursor, replicator })
    }

    fn fail(&self, reason: String) {
        let Figures { past, .. } = &mut *self.0.lock();
        tracing::warn!(topic = past.topic, "is not replicated: {reason}");
        past.why.clone_from(&reason);
        past.failed = Some(reason);
    }
}

/// Waits until everything is there.
async fn end(replicator: &Replicator, until: Until) -> Outcome {
    match until {
        Until::End => {}
        Until::Told => std::future::pending().await,
    }
    match replicator.drained().await {
        Ok(()) => answered(replicator).await,
        Err(Ended { reason }) => Outcome::Ended(reason.to_string()),
    }
}

/// Waits for the remote's first answer. What either side has lost shows in it, without a backlog too.
async fn answered(replicator: &Replicator) -> Outcome {
    let mut state = replicator.watch();
    loop {
        let started = *state.borrow_and_update() == State::Started;
        let why = replicator.why();
        if is_stuck(&why) {
            return Outcome::Failed(why.to_string());
        }
        if started || why.reason == Reason::Stopped(StopReason::Drained) {
            return Outcome::Done;
        }
        state.changed().await.expect("it is not dropped before its replicator");
    }
}

/// Looks, whenever it is told to, whether it gets on by itself.
async fn look(
    route: &Route<'_>,
    topic: &EmbeddedTopic,
    replicator: &Replicator,
    mut signal: watch::Receiver<Signal>,
) -> Outcome {
    // It goes on to run, and may be killed before it can say why it stopped.
    let mut noted: Option<Reason> = None;
    let remote = &route.target.name;
    loop {
        signal.changed().await.expect("it is sent as long as topics run");
        let why = replicator.why();
        match &why.reason {
            // Somebody has decided: a seek ends what it was stopped for, and leaves it at rest.
            Reason::Stopped(reason) if reason.may_restart() => replicator.start(),
            Reason::Stopped(
                StopReason::CursorClosed | StopReason::LaterOwner(_) | StopReason::Failed(_),
            ) => return Outcome::Ended(why.to_string()),
            reason if is_stuck(&why) => match route.stopped_by_why {
                StoppedByWhy::Yes => return Outcome::Failed(why.to_string()),
                StoppedByWhy::No if noted.as_ref() != Some(reason) => {
                    stops::note(topic.ledger(), remote, Some(&reason.to_string())).await;
                    noted = Some(reason.clone());
                }
                StoppedByWhy::No => {}
            },
            // What it says changes with each attempt.
            reason
                if waits_long(&why) && noted.as_ref().map(Reason::name) != Some(reason.name()) =>
            {
                stops::note(topic.ledger(), remote, Some(&reason.to_string())).await;
                noted = Some(reason.clone());
            }
            Reason::AwaitingReceipts { .. }
            | Reason::RateLimited
            | Reason::Reading
            | Reason::WaitingForEntries
                if noted.is_some() =>
            {
                stops::note(topic.ledger(), remote, None).await;
                noted = None;
            }
            _ => {}
        }
    }
}

/// Whether somebody has to act on a replicator that was started.
fn is_stuck(why: &Why) -> bool {
    let starts = matches!(&why.reason, Reason::Stopped(reason) if reason.may_restart());
    needs_operator(why) && !starts
}

/// Whether it tries again and again without success, or waits for what may never come.
fn waits_long(why: &Why) -> bool {
    let tries = match &why.reason {
        Reason::Connecting { failures, .. } => *failures > 0,
        // Its time begins anew with each attempt.
        Reason::Refused { times, .. } => return *times >= NOTED_REFUSALS,
        Reason::RemoteNotWritable { .. }
        | Reason::ReadFailed { .. }
        | Reason::TransactionOpen { .. } => true,
        Reason::Storing { failed } => failed.is_some(),
        _ => false,
    };
    tries && why.since >= NOTED_AFTER
}

const BEING_OPENED: &str = "interrupted while it was being opened; run the command again";
/// What was sent is answered by then, or settled by the next start.
const SHUTDOWN: Duration = Duration::from_secs(10);
/// What lasts so long is noted. Less: a link that is lost for a moment costs writes.
const NOTED_AFTER: Duration = Duration::from_secs(5);
/// They take some three seconds.
const NOTED_REFUSALS: u32 = 5;
/// Before the next replicator of a topic whose last one ended.
const AGAIN: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests;
