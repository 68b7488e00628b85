//! Assigns labels to replications, and keeps their gauges current.

use std::collections::HashMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::{StreamExt, stream};
use parking_lot::Mutex;
use tokio::runtime::Handle;

use super::replication::{ReplicationMetrics, Tracker};
use super::series::{BudgetSeries, Names, Series, Totals};
use crate::budget::MemoryBudget;

/// How long a refresh waits for storage.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(2);
const CONCURRENT_READS: usize = 32;
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);

/// The metrics of a set of replications. Clones share them.
///
/// If a recorder is installed, one task refreshes the gauges every 5 s. Without a recorder there is no timer.
#[derive(Clone)]
pub struct Metrics(Arc<Registry>);

struct Registry {
    members: Mutex<Members>,
    budget: Mutex<Option<BudgetSeries>>,
    /// Held during a refresh.
    refreshing: tokio::sync::Mutex<()>,
    has_task: AtomicBool,
    is_recorded: AtomicBool,
}

struct Members {
    topic_limit: usize,
    /// The series that have their own `topic` label. A recorder never forgets one, so this only grows.
    labelled: usize,
    series: HashMap<Names, Arc<Series>>,
    replications: HashMap<Names, Arc<Tracker>>,
}

impl Metrics {
    /// The default number of replications that get their own `topic` label.
    pub const DEFAULT_TOPIC_LIMIT: usize = 1_000;

    /// The `topic` label that the other replications share.
    pub const OTHER_TOPICS: &str = "_other";

    /// Metrics with the default topic limit.
    pub fn new() -> Self {
        Self::with_topic_limit(Self::DEFAULT_TOPIC_LIMIT)
    }

    /// Only the first `topic_limit` replications get their own `topic` label.
    pub fn with_topic_limit(topic_limit: usize) -> Self {
        let (series, replications) = (HashMap::new(), HashMap::new());
        Self(Arc::new(Registry {
            members: Mutex::new(Members { topic_limit, labelled: 0, series, replications }),
            budget: Mutex::new(None),
            refreshing: tokio::sync::Mutex::new(()),
            has_task: AtomicBool::new(false),
            is_recorded: AtomicBool::new(false),
        }))
    }

    /// Changes the topic limit for the replications that are added later.
    pub fn set_topic_limit(&self, topic_limit: usize) {
        self.0.members.lock().topic_limit = topic_limit;
    }

    /// Reports the limit and the use of the replications' memory budget, with the label `local`.
    pub fn watch_budget(&self, local: &str, budget: MemoryBudget) {
        let series = BudgetSeries::new(local, budget);
        series.set();
        *self.0.budget.lock() = Some(series);
    }

    /// The metrics of one replication. Pass them to [`ReplicatorBuilder::metrics`](crate::ReplicatorBuilder::metrics).
    ///
    /// Once all its handles are dropped, the replication is reported as stopped while its
    /// [watched cursor](ReplicationMetrics::watch_cursor) exists. After that its gauges are 0.
    pub fn replication(&self, local: &str, remote: &str, topic: &str) -> ReplicationMetrics {
        let tracker = self.0.members.lock().tracker([local, remote, topic].map(Arc::from));
        if tracker.series.is_recorded() {
            self.0.is_recorded.store(true, Ordering::Relaxed);
            self.refresh_in_background();
        }
        ReplicationMetrics { registry: self.clone(), tracker }
    }

    /// Updates every gauge now, for example before a scrape.
    ///
    /// It reads the oldest entry of each backlog that has moved, for at most 2 s in all. A later refresh reads the rest.
    /// Cancel-safe.
    pub async fn refresh(&self) {
        // Waiting for another refresh counts towards the timeout.
        let deadline = tokio::time::Instant::now() + READ_TIMEOUT;
        let _refreshing = self.0.refreshing.lock().await;
        let (series, mut trackers): (Vec<_>, Vec<_>) = {
            let mut members = self.0.members.lock();
            members.prune();
            let trackers = members.replications.values().cloned();
            (members.series.values().cloned().collect(), trackers.collect())
        };
        // Reads that hang must not hold up the same replications every time.
        fastrand::shuffle(&mut trackers);
        let reads =
            stream::iter(0..trackers.len()).for_each_concurrent(CONCURRENT_READS, |index| {
                let tracker = &trackers[index];
                async move {
                    tokio::task::coop::consume_budget().await;
                    tracker.measure().await;
                }
            });
        if tokio::time::timeout_at(deadline, reads).await.is_err() {
            trackers.iter().for_each(|tracker| tracker.poll());
        }
        let mut totals: HashMap<_, _> =
            series.iter().map(|series| (&series.names, Totals::default())).collect();
        for tracker in &trackers {
            let backlog = tracker.backlog();
            let totals = totals.entry(&tracker.series.names).or_default();
            totals.add(tracker.status(), backlog.bytes, backlog.oldest_age);
            totals.sync_age = totals.sync_age.max(tracker.sync_age());
        }
        series.iter().for_each(|series| series.set(&totals[&series.names]));
        self.0.budget.lock().iter().for_each(BudgetSeries::set);
    }

    /// Starts the refresh task, unless it is running or there is no runtime.
    pub(super) fn refresh_in_background(&self) {
        if let Ok(runtime) = Handle::try_current()
            && !self.0.has_task.swap(true, Ordering::AcqRel)
        {
            runtime.spawn(Refresher(Arc::downgrade(&self.0)).run());
        }
    }
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Debug for Metrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Metrics").finish_non_exhaustive()
    }
}

impl Members {
    fn tracker(&mut self, names: Names) -> Arc<Tracker> {
        if let Some(known) = self.replications.get(&names) {
            return known.clone();
        }
        // Without a recorder, no refresh prunes them.
        if self.replications.len() == self.replications.capacity() {
            self.prune();
            self.replications.reserve(self.replications.len());
        }
        let tracker = Arc::new(Tracker::new(self.series(names.clone())));
        self.replications.insert(names, tracker.clone());
        tracker
    }

    fn series(&mut self, mut names: Names) -> Arc<Series> {
        if !self.series.contains_key(&names) {
            if self.labelled < self.topic_limit {
                self.labelled += 1;
            } else {
                names[2] = Metrics::OTHER_TOPICS.into();
            }
        }
        let series = self.series.entry(names);
        series.or_insert_with_key(|names| Arc::new(Series::new(names.clone()))).clone()
    }

    fn prune(&mut self) {
        self.replications.retain(|_, tracker| Arc::strong_count(tracker) > 1 || tracker.abandon());
    }
}

/// Refreshes once, or periodically if there is a recorder.
struct Refresher(Weak<Registry>);

impl Refresher {
    async fn run(self) {
        while let Some(metrics) = self.0.upgrade().map(Metrics) {
            Box::pin(metrics.refresh()).await;
            if !metrics.0.is_recorded.load(Ordering::Relaxed) {
                return;
            }
            drop(metrics);
            tokio::time::sleep(REFRESH_INTERVAL).await;
        }
    }
}

impl Drop for Refresher {
    fn drop(&mut self) {
        if let Some(registry) = self.0.upgrade() {
            registry.has_task.store(false, Ordering::Release);
        }
    }
}
