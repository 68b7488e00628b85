//! The `replicate` command. It starts replications, reports their progress, and stops them when its
//! client leaves.

mod group;
mod hold;
mod selection;

use std::collections::{BTreeMap, HashSet};
use std::time::{Duration, SystemTime};

use futures::{StreamExt, stream};
use georepl::__private::{
    Finding, Remedy, admit_take_over, counted, follow_selection, group, prepare_for_recreation,
    review_selection, scope, selecting,
};
use georepl::admin::{Admin, PolicyFinding, PolicyOutcome};
use georepl::manager::{Manager, Options, Pattern, Progress, Remote};
use serde_json::json;

use self::group::{Group, not_started};
use self::hold::Hold;
use self::selection::Selection;
use super::failure::{Exit, Failure};
use super::framing::{Inbox, Outbox};
use super::overrides::Limit;
use super::owner::Owner;
use super::protocol::{
    Globs, InitialPosition, ReplicateRequest, ReplicateSettings, Replicated, Reply, Until,
};
use super::recall::Stated;
use super::remote::Target;
use super::request::report;
use super::startup::{CONCURRENT_TOPICS, NotReady, first_success};

const CONNECT_RETRY_DELAY: Duration = Duration::from_secs(1);

pub(super) async fn run(
    owner: &Owner,
    mut request: ReplicateRequest,
    inbox: &mut Inbox,
    outbox: &mut Outbox,
) -> Result<Replicated, Failure> {
    let mut seen = HashSet::new();
    request.topics.retain(|topic| seen.insert(topic.clone()));
    let (manager, selected) =
        (owner.admin.manager(), request.settings.patterns.and(&request.topics));
    let is_by_pattern = !request.settings.patterns.is_empty();
    let (region, start) = (manager.source_region(), SystemTime::now());
    let (mut hold, mut created) = (Hold::new(region.map(|it| &**it), &request), Vec::new());
    let prepare = async {
        if let Some(source) = manager.pulsar_source() {
            source.log_in().await.map_err(georepl::Error::from)?;
        }
        if request.settings.restore || request.settings.forward {
            owner.admin.create_missing_topics().await?;
        }
        let mut selection = select(&owner.admin, &mut request, outbox).await?;
        if let (Some(source), InitialPosition::Replicator, [_, ..]) =
            (manager.pulsar_source(), request.settings.start, &request.settings.subscriptions[..])
        {
            admit_take_over(source, &request.topics).await?;
        }
        // A restore may go to other names than the last one.
        if !request.settings.restore {
            let mut stated = Stated { map: request.settings.map.clone(), carry: None };
            let admin = owner.admin.clone().matching(request.settings.patterns.parse()?);
            Box::pin(stated.complete(&admin, &request.to, &request.topics, outbox)).await?;
            request.settings.map = stated.map;
        }
        let names = request.settings.map.parse()?;
        let ReplicateSettings { patterns, subscriptions, .. } = &request.settings;
        let findings =
            review_selection(manager, &patterns.parse()?, &names, subscriptions, &request.topics)
                .await;
        warn(outbox, findings.into_iter().map(|finding| finding.detail).collect()).await?;
        // A new topic is not trimmed until the selection has handled it, even if it does not match.
        let watch = async {
            while request.until == Until::Stopped && region.is_some() {
                created.extend(Selection::next_of(selection.as_mut()).await.unwrap_or_default());
            }
            std::future::pending().await
        };
        let target = tokio::select! {
            biased;
            target = Box::pin(connect(owner, &request, outbox)) => target?,
            never = watch => never,
        };
        Ok::<_, Failure>((selection, target))
    };
    let prepared = tokio::select! {
        prepared = Box::pin(prepare) => prepared,
        never = Box::pin(hold.renew()) => match never {},
        () = inbox.end() => Err(Failure::interrupted("before anything was replicated")),
        () = owner.closing() => Err(owner.shut_down("run the command again")),
    };
    let (selection, target) = match prepared {
        Ok(prepared) => prepared,
        Err(failure) => {
            let is_killed = failure.is_interruption && !inbox.is_cancelled();
            Box::pin(hold.end(failure.exit == Exit::Ended || is_killed)).await;
            return Err(failure);
        }
    };
    let has_waited = start.elapsed().is_ok_and(|it| it >= CONNECT_RETRY_DELAY);
    if has_waited && region.is_some() && request.settings.start == InitialPosition::Latest {
        request.settings.start = InitialPosition::Time(start);
    }
    let remote = selecting(&target.remote, selected.parse()?, &[]);
    let budget = request.settings.memory_budget.map(Limit::MemoryBudget);
    let rate =
        request.plan().tuning.rate.map(|rate| Limit::RemoteRate(remote.name().to_owned(), rate));
    let overrides = [budget, rate].map(|it| it.map(|it| owner.overrides.begin(manager, it)));
    manager.set_selection(remote.name(), &selected.matching, &selected.except);
    let mut group = Group::new(manager, &remote, &request, selection);
    let start = async {
        // Listing the remote's topics would cost a run of a few named topics too much.
        if request.until == Until::End
            && is_by_pattern
            && let Err(error) = Box::pin(prepare_for_recreation(manager, &remote)).await
        {
            tracing::warn!("cannot look for topics that only the remote has: {error}");
        }
        group.start(&request.topics).await;
    };
    let cancelled = tokio::select! {
        biased;
        () = start => None,
        () = inbox.end() => Some(Failure::interrupted("while starting")),
        () = owner.closing() => Some(owner.shut_down("run the command again")),
    };
    if cancelled.is_none() {
        group.add_created(created);
    }
    hold.started(remote.name());
    let outcome = match cancelled {
        Some(failure) => {
            group.stop().await;
            Err(failure)
        }
        None => tokio::select! {
            outcome = group.follow(owner, inbox, outbox) => outcome,
            never = Box::pin(hold.renew()) => match never {},
            never = follow_selection(manager, &remote), if request.until == Until::Stopped => match never {},
        },
    };
    drop(overrides);
    Box::pin(hold.end(!inbox.is_cancelled())).await;
    let (mut report, is_done) = (group.report(), group.is_done());
    let finish = async {
        outcome?;
        tokio::select! {
            finished = Box::pin(finish_policies(&owner.admin, &remote, &request, is_done)) => finished,
            () = inbox.end(), if is_done => Err(Failure::interrupted("before the policies were complete")),
        }
    };
    let policies = finish.await;
    let closed = target.close().await;
    report.policies = policies.and_then(|it| closed.map(|()| it))?;
    warn(outbox, group.warnings()).await?;
    warn(outbox, commands_for_owners(owner, &request, &report).await).await?;
    match &report.topics[..] {
        [Progress { topic, failed: Some(reason), .. }] => {
            Err(Failure::failed(format!("{topic}: {reason}")))
        }
        _ => Ok(report),
    }
}

/// Only a topic's owner can replicate it. Returns the command for each other owner's topics.
async fn commands_for_owners(
    owner: &Owner,
    request: &ReplicateRequest,
    report: &Replicated,
) -> Vec<String> {
    let Ok(region) = owner.region() else { return Vec::new() };
    let mut by_owner = BTreeMap::<_, Vec<_>>::new();
    for progress in report.topics.iter().filter(|progress| progress.failed.is_some()) {
        if let Some(held) = region.other_owner(&progress.topic).await {
            by_owner.entry((held.host, held.process)).or_default().push(progress.topic.as_str());
        }
    }
    let settings = &request.settings;
    let mut options = Vec::from_iter(settings.restore.then_some("--restore"));
    options.extend(settings.forward.then_some("--forward"));
    options.extend(settings.policies.policies.then_some("--policies"));
    options.extend(settings.policies.permissions.then_some("--permissions"));
    for namespace in &settings.policies.shared_namespaces {
        options.extend(["--shared-namespace", namespace]);
    }
    for rename in &settings.map.0 {
        options.extend(["--map", rename]);
    }
    let to = Some(request.to.address_as(&report.to));
    let remedy = Remedy::Replicate { to, options: options.into_iter().map(Into::into).collect() };
    let mut commands = Vec::new();
    for ((host, process), topics) in by_owner {
        let findings = Vec::from_iter(
            topics.iter().map(|it| Finding::default().topic(*it).remedy(remedy.clone())),
        );
        let steps = group(&findings)[0].steps(&scope(owner.admin.manager()), usize::MAX);
        let (topics, command) = (counted(topics.len(), "topic"), &steps[0].commands[0]);
        commands
            .push(format!("process {process} on {host} owns {topics}; run this there: {command}"));
    }
    commands
}

/// After the last topic, a run copies the namespaces without one, and a restore the waiting policies.
async fn finish_policies(
    admin: &Admin,
    remote: &Remote,
    request: &ReplicateRequest,
    is_done: bool,
) -> Result<Vec<PolicyFinding>, Failure> {
    let ReplicateRequest { to, topics, settings, .. } = request;
    if !settings.policies.policies || !is_done {
        return Ok(remote.policy_findings());
    }
    let admin = admin.clone().matching(settings.patterns.parse()?);
    if !(settings.restore && to.has_admin()) {
        admin.copy_namespaces(remote).await?;
        return Ok(remote.policy_findings());
    }
    let mut findings = remote.policy_findings();
    findings.retain(|it| it.outcome == PolicyOutcome::Copied);
    findings.extend(admin.release_policies(remote, topics).await?);
    Ok(findings)
}

async fn warn(outbox: &mut Outbox, warnings: Vec<String>) -> Result<(), Failure> {
    if !warnings.is_empty() {
        outbox.send(&Reply::Progress(json!({ "warnings": warnings }))).await?;
    }
    Ok(())
}

/// The named topics, or those that match. It fails for a pattern that matches none.
pub(super) async fn named_or_matching(
    admin: &Admin,
    named: Vec<String>,
    patterns: &Globs,
) -> Result<Vec<String>, Failure> {
    if patterns.is_empty() {
        return Ok(named);
    }
    let mut selection = Selection::new(admin.manager(), patterns)?;
    let topics = selection.next().await?;
    // A rule may wait for its first topic.
    let must_match = topics.is_empty() || patterns.planned.is_empty();
    let unmatched =
        selection.unmatched(&topics).next().filter(|_| must_match).map(Pattern::describe_unmatched);
    unmatched.map_or(Ok(topics), |why| Err(Failure::failed(why)))
}

/// Sets the request's topics from its patterns. With `--follow` it waits for the first match.
async fn select(
    admin: &Admin,
    request: &mut ReplicateRequest,
    outbox: &mut Outbox,
) -> Result<Option<Selection>, Failure> {
    let (manager, patterns) = (admin.manager(), &request.settings.patterns);
    if patterns.is_empty() {
        // A partitioned topic of Pulsar can gain partitions.
        let grows = manager.has_pulsar_source() && request.until == Until::Stopped;
        let selection =
            grows.then(|| Selection::new(manager, &patterns.and(&request.topics))).transpose()?;
        request.topics = admin.partitions_of(&request.topics).await?;
        return Ok(selection);
    }
    let mut selection = Selection::new(manager, patterns)?;
    request.topics = selection.next().await?;
    let unmatched = Vec::from_iter(selection.unmatched(&request.topics));
    if request.topics.is_empty() && request.until == Until::End {
        let hint = unmatched.iter().find_map(|it| it.likely_mistake());
        let hint = hint.unwrap_or("see georepl topic list, or wait for one with --follow");
        return Err(Failure::failed(format!(
            "no topic matches {}; {hint}",
            patterns.matching.join(" or ")
        )));
    }
    // Once there is a topic, the review of the selection reports them.
    let doubtful =
        unmatched.into_iter().filter(|it| request.topics.is_empty() && it.to_string() != "*");
    warn(outbox, doubtful.map(Pattern::describe_unmatched).collect()).await?;
    while request.topics.is_empty() {
        request.topics = selection.next().await.unwrap_or_default();
        if request.settings.start == InitialPosition::Latest {
            // These topics did not exist when the command started.
            request.settings.start = InitialPosition::Earliest;
        }
    }
    Ok(Some(selection))
}

/// Finds the remote, with retries under `--follow`. A failure is reported as progress, and recorded
/// for `why`.
async fn connect(
    owner: &Owner,
    request: &ReplicateRequest,
    outbox: &mut Outbox,
) -> Result<Target, Failure> {
    let (manager, to) = (owner.admin.manager(), request.to.label());
    loop {
        let not_ready = match open_any(owner, request).await {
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
        let (from, topics) = (owner.name().to_owned(), retrying.collect());
        outbox
            .send(&Reply::Progress(report(Replicated {
                from,
                to: to.clone(),
                topics,
                policies: Vec::new(),
            })))
            .await?;
        tokio::time::sleep(CONNECT_RETRY_DELAY).await;
    }
}

/// Succeeds as soon as one topic opens. The remote is not touched before that.
async fn open_any(owner: &Owner, request: &ReplicateRequest) -> Result<(), NotReady> {
    let ReplicateRequest { topics, until, settings, .. } = request;
    // Other daemons may own the first matches, and that must not delay the later ones.
    if *until == Until::Stopped && !settings.patterns.is_empty() && owner.region().is_ok() {
        return Ok(());
    }
    let open = async |name: String| match owner.region() {
        // Opening writes, and a single run may have nothing to send.
        Ok(_) if *until == Until::End => Ok(owner.admin.inspect_topic(&name).await.map(drop)?),
        _ => Ok(owner.admin.require_topic(&name).await?),
    };
    let Err(failure) = first_success(topics, open).await else { return Ok(()) };
    if owner.admin.manager().has_pulsar_source() {
        return Err(NotReady::Fatal(failure));
    }
    // The report names the command for each owner.
    if let (Ok(region), [first, _, ..]) = (owner.region(), &topics[..])
        && settings.restore
        && region.other_owner(first).await.is_some()
    {
        return Ok(());
    }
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

impl ReplicateRequest {
    fn options(&self, is_pulsar: bool) -> Options {
        let Self { topics, until, settings, .. } = self;
        let options = match until {
            Until::End => Options::new().until_drained(),
            Until::Stopped if !settings.patterns.is_empty() => Options::new().until_deleted(),
            Until::Stopped if topics.len() == 1 && !is_pulsar => Options::new().stop_when_blocked(),
            // A blocked topic shows in the progress and in `why` while the others continue.
            Until::Stopped => Options::new(),
        };
        self.plan().rules[0].options(options)
    }
}
