//! The `replicate` command. It starts replications, reports their progress, and stops them when its
//! client leaves.

use std::collections::HashSet;
use std::time::Duration;

use futures::{StreamExt, stream};
use georepl::Error;
use georepl::manager::{Manager, Options, Progress, Remote, Replication};
use georepl::replicator::Poison;

use super::failure::{Exit, Failure};
use super::framing::{Inbox, Outbox};
use super::owner::Owner;
use super::protocol::{ReplicateRequest, Replicated, Reply, Until};
use super::remote::{Target, likely_name};
use super::request::{PROGRESS_INTERVAL, report};
use super::startup::{CONCURRENT_TOPICS, NotReady, first_success};

const CONNECT_RETRY_DELAY: Duration = Duration::from_secs(1);
const NOT_STARTED: &str = "interrupted before anything was replicated; run the command again";

pub(super) async fn run(
    owner: &Owner,
    mut request: ReplicateRequest,
    inbox: &mut Inbox,
    outbox: &mut Outbox,
) -> Result<Replicated, Failure> {
    let mut seen = HashSet::new();
    request.topics.retain(|topic| seen.insert(topic.clone()));
    let target = tokio::select! {
        target = Box::pin(connect(owner, &request, outbox)) => target?,
        () = inbox.end() => return Err(Failure::failed(NOT_STARTED)),
        () = owner.closing() => return Err(owner.shut_down("run the command again")),
    };
    let mut group = Group::start(owner.admin.manager(), &target.remote, &request);
    let outcome = group.follow(owner, inbox, outbox).await;
    let closed = target.close().await;
    outcome.and(closed)?;
    let report = group.report();
    match &report.topics[..] {
        [Progress { topic, failed: Some(reason), .. }] => {
            Err(Failure::failed(format!("{topic}: {reason}")))
        }
        _ => Ok(report),
    }
}

/// Finds the remote, with retries under `--follow`. A failure is reported as progress, and recorded
/// for `why`.
async fn connect(
    owner: &Owner,
    request: &ReplicateRequest,
    outbox: &mut Outbox,
) -> Result<Target, Failure> {
    let (manager, to) = (owner.admin.manager(), likely_name(&request.to));
    loop {
        let not_ready = match open_any(owner, &request.topics).await {
            Ok(()) => match Target::connect(owner, request).await {
                Ok(target) => return Ok(target),
                Err(not_ready) => {
                    record(manager, &request.topics, &to, &not_ready).await;
                    not_ready
                }
            },
            Err(not_ready) => not_ready,
        };
        let why = match not_ready {
            NotReady::Retry(failure) if request.until == Until::Stopped => failure.message,
            NotReady::Retry(failure) | NotReady::Fatal(failure) => return Err(failure),
        };
        let retrying = request.topics.iter().map(|topic| {
            let mut progress = not_started(topic, &why);
            progress.retrying = true;
            progress
        });
        let (from, topics) = (owner.region().name().to_string(), retrying.collect());
        outbox.send(&Reply::Progress(report(Replicated { from, to: to.clone(), topics }))).await?;
        tokio::time::sleep(CONNECT_RETRY_DELAY).await;
    }
}

/// Succeeds as soon as one topic opens. The remote is not touched before that.
async fn open_any(owner: &Owner, topics: &[String]) -> Result<(), NotReady> {
    let open = async |name: String| Ok(owner.admin.open_topic(&name).await?);
    let Err(failure) = first_success(topics, open).await else { return Ok(()) };
    match owner.admin.topics().await {
        Ok(existing) if !topics.iter().any(|topic| existing.contains(topic)) => {
            Err(NotReady::Fatal(failure))
        }
        _ => Err(failure.into()),
    }
}

async fn record(manager: &Manager, topics: &[String], remote: &str, not_ready: &NotReady) {
    let (NotReady::Retry(failure) | NotReady::Fatal(failure)) = not_ready;
    let record = |topic: String| async move {
        manager.record_start_failure(&topic, remote, &failure.message).await;
    };
    if failure.exit != Exit::Usage {
        stream::iter(topics.to_vec()).for_each_concurrent(CONCURRENT_TOPICS, record).await;
    }
}

fn not_started(topic: &str, why: &str) -> Progress {
    let mut progress = Progress::default();
    (progress.topic, progress.why) = (topic.to_owned(), why.to_owned());
    progress
}

/// The replications of one command. Dropping it stops them.
struct Group<'a> {
    manager: &'a Manager,
    remote: &'a Remote,
    options: Options,
    until: Until,
    /// An error means that the manager refused the topic, usually because it is busy.
    topics: Vec<(&'a str, Result<Replication, Error>)>,
}

impl<'a> Group<'a> {
    fn start(manager: &'a Manager, remote: &'a Remote, request: &'a ReplicateRequest) -> Self {
        let ReplicateRequest { topics, until, quarantine_after, rate, .. } = request;
        let options = match until {
            Until::End => Options::new().until_drained(),
            Until::Stopped if topics.len() == 1 => Options::new().stop_when_blocked(),
            // A blocked topic shows in the progress and in `why` while the others continue.
            Until::Stopped => Options::new(),
        };
        let poison = quarantine_after.map_or(Poison::Block, |after| Poison::Quarantine { after });
        let options = rate.map_or(options, |rate| options.rate(rate)).poison(poison);
        let topics = topics.iter().map(|topic| (&**topic, manager.start(topic, remote, options)));
        Self { manager, remote, options, until: *until, topics: topics.collect() }
    }

    /// Reports progress until all replications have finished, the client leaves, or the owner
    /// shuts down.
    async fn follow(
        &mut self,
        owner: &Owner,
        inbox: &mut Inbox,
        outbox: &mut Outbox,
    ) -> Result<(), Failure> {
        if let (None, Some((_, Err(refused)))) = (self.started().next(), self.topics.first()) {
            return Err(refused.clone().into());
        }
        let outcome = loop {
            let retries =
                self.until == Until::Stopped && self.started().count() < self.topics.len();
            tokio::select! {
                () = self.finished(), if !retries => return Ok(()),
                () = inbox.end() => break Ok(()),
                () = owner.closing() => break Err(owner.shut_down("run the command again")),
                () = tokio::time::sleep(PROGRESS_INTERVAL) => {}
            }
            for (topic, refused) in self.topics.iter_mut().filter(|it| retries && it.1.is_err()) {
                *refused = self.manager.start(topic, self.remote, self.options);
            }
            if let Err(error) = outbox.send(&Reply::Progress(report(self.report()))).await {
                break Err(error.into());
            }
        };
        self.started().for_each(Replication::stop);
        self.finished().await;
        if outcome.is_err() {
            // The client adds these counts to those of the next owner.
            let _ = outbox.send(&Reply::Progress(report(self.report()))).await;
        }
        outcome
    }

    fn started(&self) -> impl Iterator<Item = &Replication> {
        self.topics.iter().flat_map(|(_, started)| started)
    }

    async fn finished(&self) {
        for (_, started) in &self.topics {
            if let Ok(replication) = started {
                replication.finished().await;
            }
        }
    }

    fn report(&self) -> Replicated {
        let topics = self.topics.iter().map(|(topic, started)| match started {
            Ok(replication) => replication.progress(),
            Err(refused) => {
                let mut progress = not_started(topic, &refused.to_string());
                progress.failed = Some(refused.to_string());
                progress
            }
        });
        let (from, to) = (self.manager.region().name().to_string(), self.remote.name().to_owned());
        Replicated { from, to, topics: topics.collect() }
    }
}

impl Drop for Group<'_> {
    fn drop(&mut self) {
        self.started().for_each(Replication::stop);
    }
}
