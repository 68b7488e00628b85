//! Runs and supervises replications.
//!
//! A *replication* copies one topic to one remote. It is a task that opens the topic, runs a
//! [`Replicator`](crate::replicator::Replicator), and replaces the replicator when it fails.
//! [`Manager::apply`] runs the replications that a set of [`Rules`] requires, and
//! [`Manager::start`] starts a single one.

#![cfg_attr(
    not(feature = "pulsar"),
    allow(dead_code, unreachable_pub, reason = "only `pulsar` uses some items")
)]

pub(crate) mod assess;
mod attempt;
mod context;
mod discovery;
mod job;
mod log_limit;
mod logs;
mod losses;
mod monitor;
mod names;
mod options;
mod other_shards;
mod progress;
#[cfg_attr(not(feature = "pulsar"), path = "without_pulsar.rs")]
pub(crate) mod pulsar;
mod reconciler;
mod remote;
mod replication;
mod restore;
mod retries;
mod rules;
mod selected;
pub(crate) mod selection;
pub(crate) mod shard;
pub(crate) mod slots;
pub(crate) mod stall;
mod start;
mod supervisor;
mod survey;
mod transfer;
pub(crate) mod watermarks;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

#[doc(no_inline)]
pub use georepl_replicator::Rate;
use georepl_replicator::metrics::Metrics;
#[doc(no_inline)]
pub use georepl_replicator::metrics::ReplicationState as State;
use georepl_replicator::{MemoryUsage, SchemaSource};
use parking_lot::Mutex;

use self::context::Context;
pub(crate) use self::losses::Cause;
pub use self::losses::Dropped;
use self::losses::Losses;
pub use self::names::{NameMap, Rename};
pub use self::options::Options;
pub use self::progress::{Counters, Progress, Snapshot};
#[cfg(feature = "pulsar")]
pub use self::pulsar::{PolicyRecord, PulsarTarget, RunUpdate, SchemaHistory};
pub use self::reconciler::Applied;
use self::reconciler::Reconciler;
pub use self::remote::Remote;
pub use self::replication::Replication;
use self::replication::STOP_TIMEOUT;
pub(crate) use self::retries::Retries;
pub use self::rules::{Policy, Route, Rule, Rules};
use self::slots::Slots;
pub use self::start::Start;
use crate::error::Error;
use crate::finding::Standby;
pub use crate::pattern::Pattern;

// Public for the other crates and the tests, but not in the reference.
#[doc(hidden)]
pub use self::discovery::TopicWatch;
#[cfg(feature = "pulsar")]
#[doc(hidden)]
pub use self::{pulsar::SubscriptionPositions, pulsar::SubscriptionStore, shard::Shard};
use crate::region::Region;
use crate::source::region::{RegionSource, lookup, stops};
use crate::source::{Arrival, Link, TopicSource};

const SCAN_INTERVAL: Duration = Duration::from_secs(5);
const LISTINGS_MAX: u32 = 10;
const SCAN_INTERVAL_MIN: Duration = Duration::from_millis(10);
/// The log target of the warnings that no progress report shows. `replicate --follow` prints them.
const NOTICES: &str = "georepl::manager::notices";

/// Supervises the replications of one region, Pulsar cluster or [broker's logs](Self::for_logs). Create
/// one manager for each, and clone it.
///
/// A replication runs until it is stopped, whether or not its caller keeps the [`Replication`]
/// handle. Dropping the last clone of the manager stops all replications without waiting for them.
#[derive(Clone)]
pub struct Manager(Arc<Inner>);

struct Inner {
    context: Arc<Context>,
    scan_interval: Arc<Mutex<Duration>>,
    /// It runs from the first `apply` until the shutdown.
    reconciler: Mutex<Option<Reconciler>>,
}

impl Manager {
    /// A manager without replications.
    pub fn new(region: Arc<Region>) -> Self {
        Self::with(Arc::new(RegionSource(region)))
    }

    /// Whether the source is a Pulsar cluster.
    pub fn has_pulsar_source(&self) -> bool {
        self.source().is_pulsar()
    }

    fn with(source: Arc<dyn TopicSource>) -> Self {
        Self(Arc::new(Inner {
            context: Arc::new(Context::new(source)),
            scan_interval: Arc::new(Mutex::new(SCAN_INTERVAL)),
            reconciler: Mutex::default(),
        }))
    }

    /// The source, if it is a region.
    pub fn source_region(&self) -> Option<&Arc<Region>> {
        self.source().region()
    }

    /// The source cluster's name.
    pub fn name(&self) -> &Arc<str> {
        self.source().name()
    }

    /// The schemas of the source's topics.
    pub fn schemas(&self) -> Arc<dyn SchemaSource> {
        self.source().schemas()
    }

    /// Replaces the remotes and rules. From then on the manager replicates every topic that they
    /// match, including topics that are created later.
    ///
    /// A replication restarts only if its options or its remote have changed, and a changed rate
    /// needs no restart. To keep a remote, pass a clone of the earlier [`Remote`]. A replication
    /// that no rule requires any more stops and keeps its cursor.
    ///
    /// A topic is not trimmed until it has the cursors that the rules require. The region stores the
    /// rules for that purpose, so this also holds after a restart and in other processes. With a
    /// [`Policy`], only a process that runs a manager trims.
    ///
    /// It returns when the existing topics have their replications. It does not wait for a topic to
    /// open or for a remote. If the future is dropped, the rules take effect all the same.
    ///
    /// # Errors
    /// [`InvalidInput`](crate::ErrorKind::InvalidInput) as for [`Rules::validate`]; the earlier
    /// rules then stay in force. It also fails if the manager is shut down meanwhile.
    pub async fn apply(&self, rules: Rules) -> Result<Applied, Error> {
        self.check(&rules)?;
        let spawn = || Reconciler::spawn(self.0.context.clone(), self.watch_topics());
        let applied = self.0.reconciler.lock().get_or_insert_with(spawn).request(Some(rules));
        applied.await.map_err(|_| Error::other("the manager has shut down"))
    }

    /// Validates rules without applying them.
    ///
    /// # Errors
    /// As for [`Rules::validate`]. [`Busy`](crate::ErrorKind::Busy) if they would stop a replication
    /// that has the only copy of entries of a Pulsar source.
    pub fn check(&self, rules: &Rules) -> Result<(), Error> {
        rules.validate(self.name())?;
        rules.options().try_for_each(|options| options.check_for(self.source()))?;
        rules.remotes.iter().try_for_each(|remote| remote.check_for(self.source()))?;
        self.refuse_losing_evicted(rules)
    }

    /// A replicator that stops loses the entries that a Pulsar source has deleted.
    fn refuse_losing_evicted(&self, rules: &Rules) -> Result<(), Error> {
        if rules.policy.is_some() || self.0.reconciler.lock().is_none() {
            return Ok(());
        }
        for replication in self.replications() {
            let Some(evicted) = replication.evicted() else { continue };
            let (topic, (remote, running)) = (replication.topic(), &evicted.settings);
            let keeps = |(to, options): &(Remote, Options)| {
                to.is_same(remote) && !options.needs_restart(running)
            };
            if !rules.targets(self.name(), topic, &[])?.iter().any(keeps) {
                let cause = format!(
                    "the change would stop the replication of {topic} to {}, which has the only copy of \
                     entries that the source has deleted; wait until the remote has them, or give the \
                     backlog up with georepl clear",
                    remote.name()
                );
                return Err(Error::new(crate::ErrorKind::Busy, cause));
            }
        }
        Ok(())
    }

    /// Applies the current rules again. Call it when the [`Policy`] has changed. It returns after
    /// the replications that are no longer required have finished.
    pub async fn refresh(&self) -> Applied {
        let applied = self.0.reconciler.lock().as_ref().map(|it| it.request(None));
        let Some(applied) = applied else { return Applied::default() };
        applied.await.unwrap_or_default()
    }

    /// Waits until every replication has sent what its topic has now, including the topics that were
    /// just created. It waits through outages, pauses and restarts, so put a timeout around it.
    /// Cancel-safe.
    ///
    /// # Errors
    /// [`NotFound`](crate::ErrorKind::NotFound) if no topic is being replicated, and
    /// [`Busy`](crate::ErrorKind::Busy) if replications are stopped faster than it can list them.
    /// Otherwise the first of [`Applied::errors`], or as for [`Replication::drained`]. A replication
    /// that has failed for good counts until it is started again, or [stopped](Replication::stop).
    pub async fn drained(&self) -> Result<(), Error> {
        let replications = self.settled().await?;
        if replications.is_empty() {
            let why = [vec!["no topic is being replicated".to_owned()], self.unmatched()].concat();
            return Err(Error::new(crate::ErrorKind::NotFound, why.join("; ")));
        }
        let drained = |mut it: Replication| async move {
            while let Err(error) = it.drained().await {
                let (topic, remote) = (it.topic(), it.remote());
                // The rules may have replaced a replication that was stopped.
                let now = if it.was_stopped() { self.settled().await? } else { Vec::new() };
                let next = now.into_iter().find(|it| (it.topic(), it.remote()) == (topic, remote));
                let named = || Error::new(error.kind(), format!("{topic} to {remote}: {error}"));
                it = next.ok_or_else(named)?;
            }
            Ok(())
        };
        futures::future::try_join_all(replications.into_iter().map(drained)).await.map(drop)
    }

    /// The running and the failed replications, at a moment at which the rules lack none.
    async fn settled(&self) -> Result<Vec<Replication>, Error> {
        for _ in 0..LISTINGS_MAX {
            let stops = self.slots().stops();
            if let Some((topic, error)) = self.refresh().await.errors.into_iter().next() {
                return Err(Error::new(error.kind(), format!("{topic}: {error}")));
            }
            let replications = self.slots().running_or_failed();
            if self.slots().stops() == stops {
                return Ok(replications);
            }
        }
        Err(Error::new(crate::ErrorKind::Busy, "replications keep being stopped; try again"))
    }

    /// Restricts the rules to the topics that the filter accepts, so that several processes can
    /// divide a region on BookKeeper. The replications of other topics stop, but the region keeps
    /// those topics open. The filter must not block.
    ///
    /// If it panics for a topic, that topic's replications stay as they are. [`rule_errors`](Self::rule_errors)
    /// lists it, and the manager retries.
    pub fn set_topic_filter(&self, accepts: impl Fn(&str) -> bool + Send + Sync + 'static) {
        *self.0.context.filter.lock() = Some(Arc::new(accepts));
        if let Some(reconciler) = &*self.0.reconciler.lock() {
            drop(reconciler.request(None));
        }
    }

    /// Whether the topic is in this process's shard, or there are no shards.
    #[doc(hidden)]
    pub fn is_in_shard(&self, topic: &str) -> bool {
        self.0.context.sharding.get().is_none_or(|it| it.shard.contains(topic))
    }

    /// Sets how often a region on BookKeeper, a Pulsar source or a broker's logs are listed, to find new
    /// topics. The default is 5 s. It takes effect after the next listing.
    pub fn set_scan_interval(&self, interval: Duration) {
        *self.0.scan_interval.lock() = interval.max(SCAN_INTERVAL_MIN);
    }

    /// Follows the region's topics, for a caller that starts replications itself.
    #[doc(hidden)]
    pub fn watch_topics(&self) -> TopicWatch {
        TopicWatch::new(self.0.context.clone(), self.0.scan_interval.clone())
    }

    /// Sets the bytes that all replications together may hold in memory. The default is 256 MiB.
    /// Each remote gets an equal share.
    pub fn set_memory_budget(&self, bytes: u64) {
        self.0.context.budget.resize(bytes);
    }

    /// The memory budget and its use.
    pub fn memory_usage(&self) -> MemoryUsage {
        self.0.context.budget.usage()
    }

    /// Changes the rate limit that all topics to a remote share, until the next
    /// [`apply`](Self::apply). It has no effect on a remote without rules or replications.
    pub fn set_remote_rate(&self, remote: &str, rate: Rate) {
        self.0.context.quota(remote).limiter.set(rate);
    }

    /// The rate limit that all topics to a remote share.
    pub fn remote_rate(&self, remote: &str) -> Rate {
        self.0.context.quota(remote).limiter.rate()
    }

    /// The metrics of the replications.
    pub fn metrics(&self) -> &Metrics {
        &self.0.context.metrics
    }

    /// Starts replicating a topic, given by its full name, on the current tokio runtime.
    ///
    /// The replication resumes at the remote's cursor, or at [`Options::start`] if there is none
    /// yet. The topic need not exist yet.
    ///
    /// # Errors
    /// - [`Busy`](crate::ErrorKind::Busy) if the topic is already replicated to this remote, or an
    ///   [`Admin`](crate::admin::Admin) operation is changing it.
    /// - [`InvalidInput`](crate::ErrorKind::InvalidInput) if a name or a limit is invalid, or the
    ///   remote has the region's own name.
    pub fn start(
        &self,
        topic: &str,
        remote: &Remote,
        options: Options,
    ) -> Result<Replication, Error> {
        remote.names.check(topic)?;
        if remote.carry.policies {
            remote.selected.add(topic);
        }
        let quota = self.0.context.quota(remote.name());
        let replication = self.0.context.start(topic.into(), remote, options)?;
        remote.rate.into_iter().for_each(|rate| quota.limiter.set(rate));
        Ok(replication)
    }

    /// The replication of a topic to a remote, unless there is none or it has finished.
    pub fn replication(&self, topic: &str, remote: &str) -> Option<Replication> {
        self.slots().replication(topic, remote)
    }

    /// The replications that have not finished, sorted by topic and remote.
    pub fn replications(&self) -> Vec<Replication> {
        self.slots().replications()
    }

    /// The state of all [`replications`](Self::replications). It does no I/O.
    pub fn snapshot(&self) -> Vec<Snapshot> {
        self.replications().iter().map(Replication::snapshot).collect()
    }

    /// The state of the stored cursors that no replication uses, for example after their rule was
    /// removed. They are found while rules are in force, within a few seconds. It does no I/O.
    pub fn unattended(&self) -> Vec<Snapshot> {
        self.0.context.survey.snapshots(self.address().as_deref())
    }

    /// The entries that were not sent, by remote and cause.
    pub fn dropped(&self) -> Vec<Dropped> {
        self.losses().all()
    }

    /// By topic, the clusters that replicate to it. Topics that are not open are found while rules are
    /// in force. It does no I/O.
    pub fn arrivals(&self) -> BTreeMap<Arc<str>, Vec<Arrival>> {
        self.0.context.survey.arrivals()
    }

    /// The topics that do not open and that no replication reports, with the cause. It does no I/O.
    #[doc(hidden)]
    pub fn unopened(&self) -> BTreeMap<Arc<str>, String> {
        self.0.context.survey.unopened.lock().clone()
    }

    /// The topics to which the rules cannot be applied, and `*` while the topics cannot be listed.
    /// A topic filter or a policy that fails or panics appears here, and not in
    /// [`snapshot`](Self::snapshot), so monitor both. It does no I/O.
    pub fn rule_errors(&self) -> BTreeMap<Arc<str>, Error> {
        self.0.context.rule_errors.lock().clone()
    }

    /// A warning about the partitions of other shards that no process replicates. It does no I/O.
    pub(crate) fn unowned(&self) -> Option<String> {
        self.0.context.unowned.lock().clone()
    }

    /// The topics with an accepted gap, or a subscription that is ahead at the remote, and the
    /// explanation. It does no I/O.
    #[doc(hidden)]
    pub fn topic_warnings(&self) -> Vec<(String, String)> {
        let of =
            |it: Replication| it.warnings().into_iter().map(move |why| (it.topic().into(), why));
        self.replications().into_iter().flat_map(of).collect()
    }

    pub(crate) fn standbys(&self) -> Vec<Standby> {
        let mut by_remote = BTreeMap::<_, Vec<_>>::new();
        for replication in self.replications() {
            if let Some(verdict) = replication.verdict() {
                by_remote.entry(replication.remote().to_owned()).or_default().push(verdict);
            }
        }
        by_remote.into_iter().map(|(remote, verdicts)| Standby::of(&remote, verdicts)).collect()
    }

    /// A warning for each rule, exception, mapping or subscription glob that has no effect, and one if
    /// another process has applied other rules to the region.
    pub fn unmatched(&self) -> Vec<String> {
        let others = self.has_other_rules().then(|| crate::region::OTHER_RULES.to_owned());
        let context = &self.0.context;
        let mut warnings = Vec::from_iter(context.unmatched.lock().keys().cloned());
        warnings.extend(context.unmatched_subscriptions.lock().values().flatten().cloned());
        warnings.extend(others);
        warnings
    }

    /// Drops the rules, stops all replications and waits for them. Entries in flight get 10 s.
    /// Call it before [`Region::close`].
    pub async fn shutdown(&self) {
        self.shutdown_within(STOP_TIMEOUT).await;
    }

    /// As [`shutdown`](Self::shutdown), with another timeout for the entries in flight.
    pub async fn shutdown_within(&self, timeout: Duration) {
        let stop_all = || {
            let replications = self.replications();
            replications.iter().for_each(|replication| replication.stop_within(timeout));
            replications
        };
        // First, because the reconciler's end stops its replications with the default timeout.
        stop_all();
        let reconciler = self.0.reconciler.lock().take();
        let had_rules = reconciler.is_some();
        if let Some(Reconciler { task, .. }) = reconciler {
            task.abort();
            let _ = task.await;
        }
        for replication in stop_all() {
            replication.finished().await;
        }
        if let Some(logs) = self.source().logs() {
            logs.forget_routes();
            logs.receiver.close().await;
        }
        self.0.context.survey.clear();
        self.0.context.rule_errors.lock().clear();
        self.losses().flush();
        if had_rules {
            self.losses().keep_unscraped();
        }
        self.losses().hand_over(self.source_region()).await;
    }

    /// Checks that a remote does not have the region's own name.
    ///
    /// # Errors
    /// [`InvalidInput`](crate::ErrorKind::InvalidInput) if it has.
    pub fn check_remote_name(&self, remote: &str) -> Result<(), Error> {
        Remote::check_name(self.name(), remote)
    }

    /// Records why a replication could not be started, so that [`Admin::why`] reports it. Use it
    /// when you fail to set up the [`Remote`]. Does nothing if the topic does not open, or the source is no region.
    ///
    /// [`Admin::why`]: crate::admin::Admin::why
    pub async fn record_start_failure(&self, topic: &str, remote: &str, reason: &str) {
        if let Some(region) = self.source_region()
            && let Ok(opened) = lookup::open_topic(region, topic).await
        {
            stops::record_retry(opened.ledger(), remote, reason).await;
            if self.has_rules() {
                self.0.context.survey.request(&topic.into());
            }
        }
    }

    /// The full names of the source's topics, sorted. With rules, those of a Pulsar source are
    /// limited to the rules' patterns and to the topics with a cursor that no rule uses.
    pub(crate) async fn topics(&self) -> Result<Vec<String>, Error> {
        let patterns = self.0.context.patterns.lock().clone();
        let mut topics = self.source().topics(&patterns, &|_| false).await?;
        if self.has_pulsar_source() {
            topics.extend(self.unattended().iter().map(|it| it.topic.to_string()));
            topics.sort();
            topics.dedup();
        }
        Ok(topics)
    }

    pub(crate) fn source(&self) -> &dyn TopicSource {
        &*self.0.context.source
    }

    pub(crate) fn address(&self) -> Option<Arc<str>> {
        self.0.context.address.lock().clone()
    }

    pub(crate) fn set_address(&self, address: String) {
        *self.0.context.address.lock() = Some(address.into());
    }

    fn losses(&self) -> &Arc<Losses> {
        &self.0.context.losses
    }

    /// Without rules, this process is a command, and leaves the count for the region's daemon too.
    pub(crate) async fn report_dropped(&self, link: Link<'_>, cause: Cause, entries: u64) {
        self.losses().record(link, cause, entries);
        self.hand_over_dropped().await;
    }

    /// Call it before a cursor is removed whose backlog the caller counts.
    pub(crate) fn expect_removal(&self, link: Link<'_>) {
        self.0.context.survey.forget_backlog(link);
        self.slots().forget_failure(link);
    }

    pub(crate) fn watches(&self) -> &watermarks::Watches {
        &self.0.context.watches
    }

    pub(crate) fn slots(&self) -> &Slots {
        &self.0.context.slots
    }

    pub(crate) fn has_other_rules(&self) -> bool {
        self.source_region().is_some_and(|it| it.is_shared() && it.holds().has_other_rules())
    }

    /// Leaves the counts of [`dropped`](Self::dropped) for the region's daemon now, instead of at the shutdown.
    #[doc(hidden)]
    pub async fn hand_over_dropped(&self) {
        if !self.has_rules() {
            self.losses().hand_over(self.source_region()).await;
        }
    }

    /// From now on, a shutdown leaves the recent counts that were not scraped to the next manager.
    #[doc(hidden)]
    pub fn expect_scrapes(&self) {
        self.losses().expect_scrapes();
    }

    /// Call it before each scrape.
    #[doc(hidden)]
    pub fn note_scrape(&self) {
        self.losses().note_scrape();
    }

    /// Whether rules are in force. Topics that other processes own are expected then.
    pub(crate) fn has_rules(&self) -> bool {
        self.0.reconciler.lock().is_some()
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.context.slots.replications().iter().for_each(Replication::stop);
    }
}

impl fmt::Debug for Manager {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Manager").field("region", self.name()).finish_non_exhaustive()
    }
}
