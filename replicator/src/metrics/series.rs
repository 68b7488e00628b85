//! The metrics under one set of labels.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use ::metrics::{Counter, Gauge, Histogram, IntoF64, Label, counter, gauge, histogram};
use parking_lot::Mutex;

use super::state::Status;
use crate::budget::MemoryBudget;
use crate::machine::Accounting;

/// The local cluster, the remote and the topic.
pub(super) type Names = [Arc<str>; 3];

type Count = fn(&Accounting) -> u64;

const COUNTERS: [(&str, Count); 14] = [
    ("georepl_replication_published_total", |it| it.published + it.released),
    ("georepl_replication_published_bytes_total", |it| it.published_bytes),
    ("georepl_replication_duplicate_total", |it| it.duplicate),
    ("georepl_replication_filtered_total", Accounting::filtered),
    ("georepl_replication_expired_total", |it| it.expired),
    ("georepl_replication_quarantined_total", |it| it.quarantined),
    ("georepl_replication_discarded_total", |it| it.discarded),
    ("georepl_replication_skipped_total", |it| it.skipped),
    ("georepl_replication_sent_again_total", |it| it.sent_again),
    ("georepl_replication_out_of_order_total", |it| it.out_of_order),
    ("georepl_replication_unresolved_doubts_total", |it| it.unresolved_doubts),
    ("georepl_replication_rewinds_total", |it| it.rewinds),
    ("georepl_replication_connect_attempts_total", |it| it.sessions),
    ("georepl_replication_reconnects_total", |it| it.links_lost + it.refusals + it.gaps),
];

/// The metrics of one replication, or of all those to one remote that are over the topic limit.
pub(super) struct Series {
    pub(super) names: Names,
    counters: [Counter; COUNTERS.len()],
    pub(super) send_latency: Histogram,
    pub(super) lag: Histogram,
    /// The sum over the replications. Each turn of a replicator updates it; the other gauges wait for a refresh.
    backlog_sum: AtomicU64,
    backlog: Gauge,
    backlog_bytes: Gauge,
    oldest_age: Gauge,
    connected: Gauge,
    in_flight_bytes: Gauge,
    quarantine: Gauge,
    /// Only a replication that syncs subscriptions has it.
    sync_age: OnceLock<Gauge>,
    /// A gauge for each state and wait reason that has occurred.
    occurred: Mutex<Vec<(Class, Gauge)>>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Class {
    State(&'static str),
    Reason(&'static str),
}

/// The gauge values of one series.
#[derive(Default)]
pub(super) struct Totals {
    backlog_bytes: u64,
    oldest_age: Duration,
    connected: u64,
    in_flight_bytes: u64,
    quarantine: u64,
    pub(super) sync_age: Option<Duration>,
    replications: BTreeMap<Class, u64>,
}

impl Totals {
    pub(super) fn add(&mut self, status: Status, backlog_bytes: u64, oldest_age: Duration) {
        self.backlog_bytes += backlog_bytes;
        self.oldest_age = self.oldest_age.max(oldest_age);
        self.connected += u64::from(status.connected);
        self.in_flight_bytes += status.window_bytes;
        self.quarantine += status.quarantined;
        for class in [Class::State(status.state.name()), Class::Reason(status.reason)] {
            *self.replications.entry(class).or_default() += 1;
        }
    }
}

impl Series {
    pub(super) fn new(names: Names) -> Self {
        let labels = labels(&names);
        let gauge = |name: &'static str| gauge!(name, labels.iter());
        let per_remote = |name: &'static str| histogram!(name, labels[..2].iter());
        Self {
            counters: COUNTERS.map(|(name, _)| counter!(name, labels.iter())),
            send_latency: per_remote("georepl_replication_send_latency_seconds"),
            lag: per_remote("georepl_replication_lag_seconds"),
            backlog_sum: AtomicU64::new(0),
            backlog: gauge("georepl_replication_backlog"),
            backlog_bytes: gauge("georepl_replication_backlog_bytes"),
            oldest_age: gauge("georepl_replication_oldest_age_seconds"),
            connected: gauge("georepl_replication_connected"),
            in_flight_bytes: gauge("georepl_replication_in_flight_bytes"),
            quarantine: gauge("georepl_replication_quarantine_entries"),
            sync_age: OnceLock::new(),
            occurred: Mutex::default(),
            names,
        }
    }

    /// Whether a recorder was installed. A gauge converts its argument only if it has one.
    pub(super) fn is_recorded(&self) -> bool {
        struct Zero<'a>(&'a mut bool);
        impl IntoF64 for Zero<'_> {
            fn into_f64(self) -> f64 {
                *self.0 = true;
                0.0
            }
        }
        let mut converted = false;
        self.connected.increment(Zero(&mut converted));
        converted
    }

    /// Adds what one replicator did between two turns, so the counters continue when it is replaced.
    pub(super) fn count(&self, before: &Accounting, after: &Accounting) {
        for (counter, (_, count)) in self.counters.iter().zip(COUNTERS) {
            let added = count(after) - count(before);
            if added > 0 {
                counter.increment(added);
            }
        }
    }

    pub(super) fn change_backlog(&self, from: u64, to: u64) {
        if from != to {
            let change = to.wrapping_sub(from);
            let before = self.backlog_sum.fetch_add(change, Ordering::Relaxed);
            self.backlog.set(before.wrapping_add(change) as f64);
        }
    }

    pub(super) fn set(&self, totals: &Totals) {
        self.backlog.set(self.backlog_sum.load(Ordering::Relaxed) as f64);
        self.backlog_bytes.set(totals.backlog_bytes as f64);
        self.oldest_age.set(totals.oldest_age);
        self.connected.set(totals.connected as f64);
        self.in_flight_bytes.set(totals.in_flight_bytes as f64);
        self.quarantine.set(totals.quarantine as f64);
        if totals.sync_age.is_some() || self.sync_age.get().is_some() {
            let register = || {
                gauge!(
                    "georepl_replication_subscription_sync_age_seconds",
                    labels(&self.names).iter()
                )
            };
            self.sync_age.get_or_init(register).set(totals.sync_age.unwrap_or_default());
        }
        let mut occurred = self.occurred.lock();
        for class in totals.replications.keys() {
            if !occurred.iter().any(|(known, _)| known == class) {
                occurred.push((*class, self.gauge_of(*class)));
            }
        }
        for (class, gauge) in occurred.iter() {
            gauge.set(totals.replications.get(class).copied().unwrap_or(0) as f64);
        }
    }

    fn gauge_of(&self, class: Class) -> Gauge {
        let (name, label) = match class {
            Class::State(state) => ("georepl_replication_state", Label::new("state", state)),
            Class::Reason(it) => ("georepl_replication_wait_reason", Label::new("reason", it)),
        };
        gauge!(name, labels(&self.names).into_iter().chain([label]).collect::<Vec<_>>())
    }
}

/// A recorder keeps a series for ever, so it must not keep claiming that a replication is connected or behind.
impl Drop for Series {
    fn drop(&mut self) {
        self.set(&Totals::default());
    }
}

/// The gauges of one memory budget.
pub(super) struct BudgetSeries {
    budget: MemoryBudget,
    used: Gauge,
    limit: Gauge,
}

impl BudgetSeries {
    pub(super) fn new(local: &str, budget: MemoryBudget) -> Self {
        let gauge = |name: &'static str| gauge!(name, "local" => local.to_owned());
        let used = gauge("georepl_memory_budget_used_bytes");
        Self { budget, used, limit: gauge("georepl_memory_budget_limit_bytes") }
    }

    pub(super) fn set(&self) {
        let usage = self.budget.usage();
        self.used.set(usage.used as f64);
        self.limit.set(usage.limit as f64);
    }
}

impl Drop for BudgetSeries {
    fn drop(&mut self) {
        self.used.set(0.0);
    }
}

fn labels([local, remote, topic]: &Names) -> [Label; 3] {
    [("local", local), ("remote", remote), ("topic", topic)]
        .map(|(name, value)| Label::new(name, Arc::clone(value)))
}
