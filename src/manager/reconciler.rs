//! The task that keeps the replications in line with the rules.
//!
//! A topic is reconciled when it is created or deleted, when the rules change, when one of its
//! slots becomes free, and after a failure. Topics are reconciled concurrently, so a slow one
//! delays no other.

mod topic;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, OptionFuture};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use georepl_storage::Backoff;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};

use self::topic::{Plan, Topic};
use super::context::Context;
use super::discovery::{TopicWatch, survey_unmatched};
use super::names::NameMap;
use super::other_shards;
use super::remote::{Quota, Remote};
use super::rules::Rules;
use super::selection::{self, Unmatched};
use crate::error::Error;
use crate::finding::Finding;
use crate::pattern::Pattern;
use crate::region;

const RETRY: Backoff = Backoff { first: Duration::from_secs(1), longest: Duration::from_secs(30) };
const STORE_RETRY_DELAY: Duration = Duration::from_secs(5);
const CONCURRENT_LOOKUPS: usize = 64;

/// What a change of the rules did, counted in replications.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Applied {
    /// Replications that were started.
    pub started: usize,
    /// Replications that were stopped. Their cursors remain.
    pub stopped: usize,
    /// Replications that were restarted with another remote or other options.
    pub restarted: usize,
    /// Replications that kept running.
    pub unchanged: usize,
    /// Topics whose policy lookup failed or that are busy, and `*` if the topics could not be
    /// listed or the rules could not be stored. The manager retries them.
    pub errors: Vec<(String, Error)>,
}

/// The handle of the task.
pub(super) struct Reconciler {
    context: Arc<Context>,
    requests: mpsc::UnboundedSender<Request>,
    pub(super) task: JoinHandle<()>,
}

struct Request {
    /// `None` keeps the rules.
    rules: Option<Rules>,
    round: region::Round,
    reply: oneshot::Sender<Applied>,
}

struct Task {
    plan: Arc<Plan>,
    /// A remote keeps its rate limit and its memory share while it has no replication.
    quotas: Vec<Arc<Quota>>,
    watch: TopicWatch,
    /// Whether a listing has succeeded. Topics that appear later are new.
    listed: bool,
    topics: BTreeMap<Arc<str>, Entry>,
    in_flight: FuturesUnordered<BoxFuture<'static, (Topic, Applied)>>,
    timers: BTreeSet<(Instant, Arc<str>)>,
    round: Option<Round>,
    /// Stores the rules with the region.
    storing: Option<BoxFuture<'static, Result<(), Arc<str>>>>,
    /// One for each remote of the rules.
    selections: FuturesUnordered<BoxFuture<'static, Infallible>>,
}

enum Entry {
    Resting(Topic),
    /// The topic is in `in_flight`. It is reconciled once more if something has changed meanwhile.
    InFlight {
        outdated: bool,
    },
}

/// The work that the callers of `apply` and `refresh` are waiting for.
#[derive(Default)]
struct Round {
    replies: Vec<oneshot::Sender<Applied>>,
    listed: bool,
    has_new_rules: bool,
    /// Whether the first attempt to store the rules is still in flight.
    is_storing: bool,
    pending: BTreeSet<Arc<str>>,
    applied: Applied,
}

impl Reconciler {
    pub(super) fn spawn(context: Arc<Context>, watch: TopicWatch) -> Self {
        let (requests, received) = mpsc::unbounded_channel();
        let freed = context.slots.watch_freed();
        let lookups = Arc::new(Semaphore::new(CONCURRENT_LOOKUPS));
        let (surveyed, round) = (context.clone(), region::Round::default());
        let task = Task {
            plan: Arc::new(Plan { context: context.clone(), rules: Rules::new(), lookups, round }),
            quotas: Vec::new(),
            watch,
            listed: false,
            topics: BTreeMap::new(),
            in_flight: FuturesUnordered::new(),
            timers: BTreeSet::new(),
            round: None,
            storing: None,
            selections: FuturesUnordered::new(),
        };
        let run = async move {
            tokio::select! {
                () = task.run(received, freed) => {}
                () = Box::pin(surveyed.survey.run(|topic| surveyed.accepts(topic) == Ok(true))) => {}
                () = Box::pin(survey_unmatched(&surveyed)) => {}
                () = Box::pin(other_shards::watch(&surveyed)) => {}
                () = Box::pin(surveyed.losses.take_over(surveyed.source.region())) => {}
            }
        };
        Self { context, requests, task: tokio::spawn(run) }
    }

    /// Reconciles all topics, whether or not the caller waits. The receiver fails after a shutdown.
    pub(super) fn request(&self, rules: Option<Rules>) -> oneshot::Receiver<Applied> {
        let (reply, applied) = oneshot::channel();
        let begin = |region: &Arc<region::Region>| {
            region.holds().begin_round(rules.as_ref().map(Rules::to_stored))
        };
        let round = self.context.source.region().map(begin).unwrap_or_default();
        let _ = self.requests.send(Request { rules, round, reply });
        applied
    }
}

impl Task {
    async fn run(
        mut self,
        mut requests: mpsc::UnboundedReceiver<Request>,
        mut freed: mpsc::UnboundedReceiver<Arc<str>>,
    ) {
        loop {
            let due = self.timers.first().map(|(due, _)| *due);
            tokio::select! {
                // A request goes first, so that no listing is reconciled with replaced rules.
                biased;
                request = requests.recv() => match request {
                    Some(request) => self.start_round(request),
                    None => return,
                },
                Some((topic, applied)) = self.in_flight.next() => self.reconciled(topic, applied),
                Some(stored) = OptionFuture::from(self.storing.as_mut()) => self.stored(stored),
                Some(never) = self.selections.next() => match never {},
                changed = self.watch.changed() => self.topics_changed(changed),
                Some(name) = freed.recv() => {
                    self.plan.context.survey.request(&name);
                    self.retry_in(RETRY.first, name);
                }
                () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => self.retry(),
            }
            let is_done = |it: &mut Round| it.listed && !it.is_storing && it.pending.is_empty();
            if let Some(round) = self.round.take_if(is_done) {
                if round.has_new_rules && self.listed {
                    self.note_unmatched();
                }
                for reply in round.replies {
                    let _ = reply.send(round.applied.clone());
                }
            }
        }
    }

    fn start_round(&mut self, Request { rules, round, reply }: Request) {
        let (context, lookups) = (self.plan.context.clone(), self.plan.lookups.clone());
        let is_storing = rules.is_some() || self.round.as_ref().is_some_and(|it| it.is_storing);
        let has_new_rules =
            rules.is_some() || self.round.as_ref().is_some_and(|it| it.has_new_rules);
        if let Some(rules) = &rules {
            let quotas = rules.remotes.iter().map(|remote| {
                let quota = context.quota(remote.name());
                quota.limiter.set(remote.rate.unwrap_or_default());
                quota
            });
            self.quotas = quotas.collect();
            for remote in &rules.remotes {
                remote.selected.set_patterns(rules.patterns_to(remote.name()));
            }
            context.unmatched_subscriptions.lock().clear();
            let follow =
                |remote: &Remote| follow_selection(context.clone(), remote.clone()).boxed();
            self.selections = rules.remotes.iter().map(follow).collect();
            *context.patterns.lock() = rules.patterns();
            context.sharding.get().inspect(|it| it.select(rules.globs()));
            // The topics that a wider listing adds are not new.
            self.listed &= !self.watch.restrict(rules.patterns());
            self.store_rules(Duration::ZERO);
        }
        let rules = rules.unwrap_or_else(|| self.plan.rules.clone());
        self.plan = Arc::new(Plan { context, rules, lookups, round });
        let names: BTreeSet<_> = self.topics.keys().cloned().collect();
        names.iter().for_each(|name| self.reconcile(name));
        let mut replies = self.round.take().map(|round| round.replies).unwrap_or_default();
        replies.push(reply);
        self.round =
            Some(Round { replies, has_new_rules, is_storing, pending: names, ..Round::default() });
        self.watch.rescan();
    }

    fn note_unmatched(&self) {
        let Plan { context, rules, .. } = &*self.plan;
        let topics = Vec::from_iter(self.topics.keys().map(Arc::as_ref));
        let mut warnings = BTreeMap::new();
        for remote in &rules.remotes {
            let patterns = rules.patterns_to(remote.name());
            // A policy can select topics that no rule does.
            let is_ruled = rules.policy.is_none() && !patterns.is_empty();
            let names = if is_ruled { remote.names.clone() } else { NameMap::default() };
            for Unmatched { finding, resolved_by } in
                selection::unmatched(&patterns, &names, &topics)
            {
                warnings.insert(finding.detail, resolved_by);
            }
        }
        warnings.keys().for_each(|warning| tracing::warn!("{warning}"));
        *context.unmatched.lock() = warnings;
    }

    fn store_rules(&mut self, delay: Duration) {
        let region = self.plan.context.source.region().cloned();
        let store = async move {
            let Some(region) = region else { return Ok(()) };
            if !delay.is_zero() {
                tokio::time::sleep(delay).await;
            }
            region.store_rules().await
        };
        self.storing = Some(store.boxed());
    }

    fn stored(&mut self, stored: Result<(), Arc<str>>) {
        let error = stored.err().map(|it| Error::other(format!("cannot store the rules: {it}")));
        if let Some(round) = self.round.as_mut().filter(|round| round.is_storing) {
            round.is_storing = false;
            round.applied.errors.extend(error.clone().map(|error| ("*".to_owned(), error)));
        }
        self.storing = None;
        if let Some(error) = error {
            tracing::warn!("{error}; will retry");
            self.store_rules(STORE_RETRY_DELAY);
        }
    }

    fn topics_changed(&mut self, changed: Result<Vec<Arc<str>>, Error>) {
        if let Some(round) = self.round.as_mut().filter(|round| !round.listed) {
            round.listed = true;
            match &changed {
                Ok(names) => round.pending.extend(names.iter().cloned()),
                Err(error) => round.applied.errors.push(("*".to_owned(), error.clone())),
            }
        }
        self.plan.context.set_rule_error("*", changed.as_ref().err().cloned());
        let names = match changed {
            Ok(names) => names,
            Err(error) => return tracing::warn!("{error}; will retry"),
        };
        let is_resolved = |pattern: &Pattern| names.iter().any(|name| pattern.matches(name));
        self.plan
            .context
            .unmatched
            .lock()
            .retain(|_, resolved_by| !resolved_by.as_ref().is_some_and(is_resolved));
        for name in names {
            let topic = || Entry::Resting(Topic::new(name.clone(), self.listed));
            self.topics.entry(name.clone()).or_insert_with(topic);
            self.reconcile(&name);
        }
        // A round does this itself when it ends.
        if !std::mem::replace(&mut self.listed, true) && self.round.is_none() {
            self.note_unmatched();
        }
    }

    fn reconcile(&mut self, name: &str) {
        let Some(entry) = self.topics.get_mut(name) else { return };
        match std::mem::replace(entry, Entry::InFlight { outdated: false }) {
            Entry::InFlight { .. } => *entry = Entry::InFlight { outdated: true },
            Entry::Resting(topic) => {
                let exists = self.watch.contains(name);
                self.in_flight.push(topic.reconcile(self.plan.clone(), exists).boxed());
            }
        }
    }

    fn reconciled(&mut self, topic: Topic, applied: Applied) {
        let (name, failures) = (topic.name.clone(), topic.failures);
        self.plan.context.survey.request(&name);
        let before = self.topics.insert(name.clone(), Entry::Resting(topic));
        if matches!(before, Some(Entry::InFlight { outdated: true })) {
            // The next pass counts what still runs, but not what this one has stopped.
            if let Some(round) = self.round.as_mut().filter(|it| it.pending.contains(&name)) {
                round.applied.stopped += applied.stopped;
            }
            return self.reconcile(&name);
        }
        if let Some(round) = &mut self.round
            && round.pending.remove(&name)
        {
            round.applied.add(applied);
        }
        if !self.watch.contains(&name) {
            self.topics.remove(&name);
        } else if failures > 0 {
            self.retry_in(RETRY.delay(failures), name);
        }
    }

    /// A topic has at most one timer that counts, so that retries do not multiply.
    fn retry_in(&mut self, delay: Duration, name: Arc<str>) {
        let due = Instant::now() + delay;
        match self.topics.get_mut(&name) {
            None => return,
            Some(Entry::Resting(topic)) => topic.retry_at = Some(due),
            Some(Entry::InFlight { .. }) => {}
        }
        self.timers.insert((due, name));
    }

    fn retry(&mut self) {
        let Some((due, name)) = self.timers.pop_first() else { return };
        match self.topics.get(&name) {
            Some(Entry::Resting(topic)) if topic.needs_retry(due) => self.reconcile(&name),
            // One of its replications may finish before it rests again.
            Some(Entry::InFlight { .. }) => self.retry_in(RETRY.first, name),
            Some(Entry::Resting(_)) | None => {}
        }
    }
}

async fn follow_selection(context: Arc<Context>, remote: Remote) -> Infallible {
    let report = |findings: Vec<Finding>| {
        let warnings = Vec::from_iter(findings.into_iter().map(|finding| finding.detail));
        let earlier =
            context.unmatched_subscriptions.lock().insert(remote.name().into(), warnings.clone());
        if earlier.is_none() {
            warnings.iter().for_each(|warning| tracing::warn!(remote = remote.name(), "{warning}"));
        }
    };
    selection::follow(&*context.source, &remote, Some(&report)).await
}

impl Applied {
    fn add(&mut self, other: Self) {
        self.started += other.started;
        self.stopped += other.stopped;
        self.restarted += other.restarted;
        self.unchanged += other.unchanged;
        self.errors.extend(other.errors);
    }
}
