//! Finishes a migration between Pulsar clusters, and decides whether the applications can move.

mod attendance;
mod catch_up;
mod comparison;
mod facts;
mod implied;
mod partition;
mod report;
mod run;
mod survey;
mod unselected;
mod verdict;
mod waiting;

use std::collections::{BTreeMap, BTreeSet};

use futures::FutureExt;
use futures::future::BoxFuture;
use georepl_replicator::pulsar::__private::{Lockout, lockouts, require_termination};
use georepl_replicator::pulsar::Grade;
use georepl_replicator::pulsar::policies::{PolicyFinding, PolicyOutcome};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use wildmatch::WildMatch;

use self::facts::Pass;
use self::implied::{Flags, implied};
use self::partition::Partition;
pub use self::report::{
    Blocker, BlockerReason, Cutover, CutoverOptions, CutoverProgress, PartitionEvidence,
    SubscriptionEvidence,
};
use self::run::Run;
use super::Admin;
use crate::error::{Error, ErrorKind};
use crate::manager::Remote;
use crate::manager::pulsar::PolicySync;

/// Each comparison has its own window of entries in memory.
const CONCURRENT_COMPARISONS: usize = 4;
const NOT_CARRIED: [&str; 4] = [
    "message IDs",
    "producers' sequence IDs",
    "redelivery counts",
    "non-persistent topics, functions and connectors",
];

/// What a cut-over has found so far.
#[derive(Default)]
struct Found<'a> {
    partitions: Vec<Partition>,
    /// Those that concern no single partition.
    blockers: Vec<Blocker>,
    warnings: Vec<String>,
    /// A failure has ended the run before its last step.
    is_unfinished: bool,
    /// A real run would copy the pending policies.
    is_rehearsal: bool,
    /// With the partitions whose policies are carried.
    policies: Option<(PolicySync<'a>, Vec<String>)>,
}

impl Found<'_> {
    fn partition(&self, topic: &str) -> &Partition {
        let index = self.partitions.binary_search_by(|it| it.facts.topic.as_str().cmp(topic));
        &self.partitions[index.expect("it was examined")]
    }

    fn policies(&self) -> Vec<PolicyFinding> {
        self.policies.iter().flat_map(|it| it.0.findings()).collect()
    }

    /// Accepting a reason excuses the topics that have it, and never an empty or unfinished run.
    fn blockers(&self, accepted: &[BlockerReason]) -> Vec<Blocker> {
        use PolicyOutcome::{Failed, Held, Pending, Unsupported};
        let missing = self.policies().into_iter().filter(|it| {
            [Held, Unsupported, Failed].contains(&it.outcome)
                || (it.outcome == Pending && !self.is_rehearsal)
        });
        let missing = missing.map(|it| {
            let detail = format!("{}: {}", it.setting.escape_debug(), it.detail);
            Blocker::new(BlockerReason::Policies, Some(&it.resource), detail)
        });
        let found =
            self.blockers.iter().chain(self.partitions.iter().flat_map(|it| &it.verdict.blockers));
        let judge = |it: Blocker| Blocker {
            accepted: !(self.partitions.is_empty() || self.is_unfinished)
                && accepted.contains(&it.reason),
            ..it
        };
        found.cloned().chain(missing).map(judge).collect()
    }

    fn is_go(&self, accepted: &[BlockerReason]) -> bool {
        self.blockers(accepted).iter().all(|it| it.accepted)
    }

    /// The policies' findings cover the grants that are copied.
    async fn compare_grants(&mut self, run: &Run<'_>) -> Result<(), Error> {
        let mut topics = Vec::new();
        for Partition { facts, verdict } in &self.partitions {
            if !verdict.is_excluded {
                topics.push([facts.topic.clone(), facts.remote_topic.clone()]);
            }
        }
        for Lockout { namespace, is_certain, detail } in
            lockouts(run.source, run.client, &topics, |it| run.flags_of(it).permissions)
                .boxed()
                .await?
        {
            match is_certain {
                true => self.blockers.push(Blocker::new(
                    BlockerReason::Policies,
                    Some(&namespace),
                    detail,
                )),
                false => self.warnings.push(format!("{namespace}: {detail}")),
            }
        }
        Ok(())
    }

    /// Applies the waiting policies, unless something blocks.
    async fn release(&self, options: &CutoverOptions) {
        if let Some((sync, partitions)) = &self.policies
            && !options.dry_run
            && !options.consumers_only
            && self.is_go(&options.accept)
        {
            options.progress.send_modify(|it| it.step = "applying the waiting policies");
            sync.release(partitions).await;
        }
    }
}

impl Admin {
    /// Copies the rest of these topics, or of [all](Self::matching) if none is given, from a Pulsar
    /// source to a Pulsar remote. It carries the remote's [subscriptions](Remote::subscriptions), or
    /// all of them, with their individual acknowledgements, and compares both sides. If the remote or
    /// an earlier replication has [policies](Remote::policies), GO also applies those that have waited.
    ///
    /// Another process may be replicating the topics. If the future is dropped, call it again.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidInput`] unless both sides are Pulsar clusters with an admin API and
    /// different names. Any other failure is a [`Blocker`].
    pub fn cutover<'a>(
        &'a self,
        remote: &'a Remote,
        topics: &'a [String],
        options: &'a CutoverOptions,
    ) -> BoxFuture<'a, Result<Cutover, Error>> {
        async move {
            let client = remote.pulsar().filter(|it| it.has_admin());
            let (source, client) = self.source().pulsar().zip(client).ok_or_else(|| {
                Error::invalid(
                    "cutover needs two Pulsar clusters, each with admin=URL in its address",
                )
            })?;
            self.manager.check_remote_name(remote.name())?;
            if options.consumers_only && options.terminate {
                return Err(Error::invalid(
                    "the source cannot be terminated while its producers stay",
                ));
            }
            let dry_run = options.dry_run || options.rehearse;
            let options =
                &CutoverOptions { dry_run, wait: options.wait && !dry_run, ..options.clone() };
            options.progress.send_modify(|it| it.ready = false);
            let has_selection = !remote.subscriptions.is_empty();
            let remote = &match has_selection {
                true => remote.clone(),
                false => remote.clone().subscriptions(vec!["*".into()]),
            };
            let comparisons = Semaphore::new(CONCURRENT_COMPARISONS);
            let run = Run {
                admin: self,
                source,
                client,
                remote,
                options,
                comparisons,
                has_selection,
                flags: Mutex::default(),
                progress: Mutex::default(),
                replications: Mutex::default(),

                attendance: Mutex::default(),
                has_other_map: false.into(),
            };
            let mut found = Found::default();
            let result = if options.rehearse {
                self.examine(&run, topics, Pass::Live, &mut found).await.map(drop)
            } else if options.wait {
                self.switch_when_stopped(&run, topics, &mut found).boxed().await
            } else {
                self.switch(&run, topics, &mut found).await
            };
            run.stop_replications().await;
            if let Err(error) = result {
                let reason = match error.kind() {
                    ErrorKind::NotFound => BlockerReason::NoMatch,
                    _ => BlockerReason::Unchecked,
                };
                found.blockers.push(Blocker::new(reason, None, error));
                found.is_unfinished = true;
            }
            let flags = run.flags.into_inner();
            let flags = || flags.values();
            let omitted = match (flags().any(|it| it.policies), flags().all(|it| it.policies)) {
                (false, _) => Some("policies, properties and permissions"),
                (_, false) => Some("the policies, properties and permissions of some topics"),
                _ if flags().all(|it| it.permissions) => None,
                _ if flags().any(|it| it.permissions) => Some("the permissions of some topics"),
                _ => Some("permissions"),
            };
            let is_clear = found.is_go(&options.accept);
            let attendance = run.attendance.into_inner();
            let stopped = attendance.last_seen().filter(|_| attendance.awaited().is_empty());
            Ok(Cutover {
                go: is_clear && !options.rehearse,
                ready: if options.rehearse {
                    Some(is_clear)
                } else {
                    options.wait.then(|| options.progress.borrow().ready)
                },
                downtime_seconds: stopped.map(|time| time.elapsed().as_secs_f64()),
                consumers_only: options.consumers_only,
                dry_run: options.dry_run,
                from: source.name().to_string(),
                to: remote.name().to_owned(),
                accepted: options.accept.clone(),
                blockers: found.blockers(&options.accept),
                policies: found.policies(),
                warnings: found.warnings,
                partitions: found.partitions.into_iter().map(|it| it.verdict.evidence).collect(),
                not_carried: NOT_CARRIED.into_iter().chain(omitted).map(String::from).collect(),
            })
        }
        .boxed()
    }

    async fn switch<'a>(
        &'a self,
        run: &Run<'_>,
        topics: &[String],
        found: &mut Found<'a>,
    ) -> Result<(), Error> {
        let names = self.examine(run, topics, Pass::Last, found).boxed().await?;
        self.confirm(run, (topics, &names), found, false).await?;
        found.release(run.options).await;
        let moves = |found: &Found<'_>| !run.options.dry_run && found.is_go(&run.options.accept);
        // A termination cannot be undone, so it comes after everything that can fail.
        if run.options.terminate && moves(found) {
            self.confirm(run, (topics, &names), found, true).await?;
        }
        if moves(found) {
            let record =
                |topic: String| run.record_go(found.partition(&topic).facts.clone()).boxed();
            found.partitions = self
                .step("recording GO", run.options)
                .for_topics(&Vec::from_iter(names), record)
                .await?;
        }
        Ok(())
    }

    /// Lists the partitions, and learns the options of their earlier runs.
    async fn select(&self, run: &Run<'_>, topics: &[String]) -> Result<BTreeSet<String>, Error> {
        run.options.progress.send_modify(|it| it.step = "listing the topics");
        let names = self.selected(topics).await?;
        if run.flags.lock().keys().eq(&names) {
            return Ok(names);
        }
        let unreachable = |it| Error::other(format!("remote cluster: {it}"));
        run.client.log_in().await.map_err(unreachable)?;
        if run.options.terminate {
            require_termination(run.source).await?;
        }
        let all = Vec::from_iter(names.iter().cloned());
        let earlier = self
            .step("reading the anchors", run.options)
            .for_topics(&all, |it| run.earlier(it).boxed())
            .await?;
        let given = Flags { policies: run.remote.policies, permissions: run.remote.permissions };
        *run.flags.lock() = implied(&BTreeMap::from_iter(all.into_iter().zip(earlier)), given);
        Ok(names)
    }

    /// Examines all partitions and the policies once. It replaces what was `found`, and returns the partitions' names.
    async fn examine<'a>(
        &'a self,
        run: &Run<'_>,
        topics: &[String],
        pass: Pass,
        found: &mut Found<'a>,
    ) -> Result<BTreeSet<String>, Error> {
        *found = Found { is_rehearsal: run.options.rehearse, ..Found::default() };
        let names = self.select(run, topics).await?;
        let all = Vec::from_iter(names.iter().cloned());
        let admin = self.step("copying and comparing", run.options);
        found.partitions = admin.for_topics(&all, |it| run.examine(it, pass).boxed()).await?;

        let is_unmatched = |glob: &&String| {
            let pattern = WildMatch::new(glob);
            let mut names = found.partitions.iter().flat_map(|it| {
                it.facts.source.state.subscriptions().chain(it.facts.departures.keys())
            });
            *glob != "*" && !names.any(|name| pattern.matches(name))
        };
        if let Some(glob) = run.remote.subscriptions.iter().find(is_unmatched) {
            let detail = format!("--subscription {glob:?} matches no examined subscription");
            found.blockers.push(Blocker::new(BlockerReason::NoMatch, None, detail));
        }
        if topics.is_empty() {
            found.warnings = unselected::deleted(run, &names).await;
        }
        let defaults = run.client.check_defaults(run.source).await;
        if defaults.grade != Grade::Ok {
            found.warnings.push(defaults.detail);
        }
        self.carry_policies(run, topics, found).await;
        found.compare_grants(run).await?;
        if !run.options.consumers_only {
            let left_behind = unselected::left_behind(run, &names, &found.policies()).await?;
            found.warnings.extend(left_behind);
        }
        Ok(names)
    }

    /// Checks that the source has not changed since `names` were listed and examined.
    async fn confirm(
        &self,
        run: &Run<'_>,
        (topics, names): (&[String], &BTreeSet<String>),
        found: &mut Found<'_>,
        terminates: bool,
    ) -> Result<(), Error> {
        let all = Vec::from_iter(names.iter().cloned());
        let confirm =
            |topic: String| run.confirm(found.partition(&topic).clone(), terminates).boxed();
        let step = if terminates { "terminating the source" } else { "checking the source again" };
        found.partitions = self.step(step, run.options).for_topics(&all, confirm).await?;
        if let Some(new) = self.selected(topics).await?.difference(names).next() {
            let blocker = Blocker::new(
                BlockerReason::SourceMoved,
                None,
                format!("{new} was created during the run"),
            );
            found.blockers.retain(|it| *it != blocker);
            found.blockers.push(blocker);
        }
        Ok(())
    }

    /// Copies the policies that need not wait, and holds back those that would do harm.
    async fn carry_policies<'a>(&'a self, run: &Run<'_>, topics: &[String], found: &mut Found<'a>) {
        let flags = |it: &Partition| run.flags_of(&it.verdict.evidence.topic);
        // With another mapping, the remote would get namespaces that nobody wants.
        let included = || found.partitions.iter().filter(|it| !it.verdict.is_excluded);
        let remote = run.remote.clone().permissions(included().all(|it| flags(it).permissions));
        let (mut sync, mut names) =
            (PolicySync::new(self.source(), remote, !run.options.dry_run), Vec::new());
        for partition in included().filter(|it| flags(it).policies) {
            names.push(partition.verdict.evidence.topic.clone());
            if partition.facts.has_equal_settings {
                sync.skip_partition(&partition.facts.topic);
            }
            if flags(partition).permissions {
                sync.permit(&partition.verdict.evidence.topic);
            }
        }
        if names.is_empty() {
            return;
        }
        let named = (names.len() == included().count()).then_some(topics);
        if let Err(error) = self
            .step("comparing policies", run.options)
            .examine_policies(&sync, &names, named)
            .await
        {
            found.blockers.push(Blocker::new(BlockerReason::Policies, None, error));
        }
        if !run.options.consumers_only {
            sync.hold(&names).await;
        }
        found.policies = Some((sync, names));
    }

    /// Starts a step, and returns an admin that reports the step's progress.
    fn step(&self, step: &'static str, options: &CutoverOptions) -> Self {
        let progress = options.progress.clone();
        progress.send_modify(|it| (it.step, it.done) = (step, 0));
        self.clone()
            .on_progress(move |done, of| progress.send_modify(|it| (it.done, it.of) = (done, of)))
    }

    async fn selected(&self, topics: &[String]) -> Result<BTreeSet<String>, Error> {
        match self.selection(topics).await? {
            names if names.is_empty() => {
                Err(Error::new(ErrorKind::NotFound, "the source has no topic"))
            }
            names => Ok(names.into_iter().collect()),
        }
    }
}
