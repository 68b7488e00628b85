//! Counts and logs the entries that a remote will never get.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use serde::Serialize;

use crate::region::{Region, Unreported};
use crate::source::{Link, now_ms};

/// A TTL drops entries continuously, so each remote and cause gets one log line in this time.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// A command on another host can change a region on BookKeeper while its daemons run.
const TAKE_OVER_INTERVAL: Duration = Duration::from_secs(30);
/// A count that no scrape has read in this time has no Prometheus.
const SCRAPE_INTERVAL_MAX_MS: u64 = 600_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Cause {
    Ttl,
    Quarantine,
    Skip,
    Discard,
    Removal,
    Filter,
}

/// The entries that were not sent to one remote for one cause, since the manager was created.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Dropped {
    /// The remote's name.
    pub remote: String,
    /// `ttl`, `quarantine`, `skip`, `discard`, `removal` or `filter`. A quarantined entry can still be released.
    pub cause: &'static str,
    /// Their number.
    pub entries: u64,
    /// The topic of the last one.
    pub topic: String,
    /// When that was dropped, in Unix milliseconds.
    pub time: u64,
}

pub(crate) struct Losses {
    local: Arc<str>,
    tallies: Mutex<BTreeMap<(String, Cause), Tally>>,
    is_scraped: AtomicBool,
}

struct Tally {
    dropped: Dropped,
    /// The entries that are in the log.
    logged: u64,
    /// The entries that were handed over or scraped.
    passed_on: u64,
    /// Whether a task will log the rest.
    is_throttled: bool,
}

impl Cause {
    const ALL: [Self; 6] =
        [Self::Ttl, Self::Quarantine, Self::Skip, Self::Discard, Self::Removal, Self::Filter];

    /// The name, and what has happened to the entries.
    const fn words(self) -> (&'static str, &'static str) {
        match self {
            Self::Ttl => ("ttl", "they expired under the TTL"),
            Self::Quarantine => ("quarantine", "they were put in quarantine"),
            Self::Skip => ("skip", "an operator skipped them"),
            Self::Discard => ("discard", "an operator discarded them from quarantine"),
            Self::Removal => ("removal", "an operator removed their cursor or their topic"),
            Self::Filter => ("filter", "an entry filter of the Pulsar source withheld them"),
        }
    }
}

impl Losses {
    pub(super) fn new(local: Arc<str>) -> Self {
        Self { local, tallies: Mutex::default(), is_scraped: AtomicBool::new(false) }
    }

    /// Creates the remote's counters, because Prometheus sees no increase in a series' first sample.
    pub(super) fn expect(&self, remote: &str) {
        Cause::ALL.into_iter().for_each(|cause| self.count(remote, cause, 0));
    }

    pub(crate) fn record(self: &Arc<Self>, (topic, remote): Link<'_>, cause: Cause, entries: u64) {
        if entries == 0 {
            return;
        }
        self.count(remote, cause, entries);
        let (key, mut tallies) = ((remote.to_owned(), cause), self.tallies.lock());
        let before = tallies.remove(&key);
        let (earlier, logged, passed_on, is_throttled) = before.map_or((0, 0, 0, false), |it| {
            (it.dropped.entries, it.logged, it.passed_on, it.is_throttled)
        });
        let (remote, topic, entries) = (remote.to_owned(), topic.to_owned(), earlier + entries);
        let dropped = Dropped { remote, cause: cause.words().0, entries, topic, time: now_ms() };
        let mut tally = Tally { dropped, logged, passed_on, is_throttled: true };
        if !is_throttled {
            tally.log(cause);
            tokio::spawn(self.clone().keep_logging(key.clone()));
        }
        tallies.insert(key, tally);
    }

    /// Records what commands have handed over. It does not return.
    pub(super) async fn take_over(self: &Arc<Self>, region: Option<&Arc<Region>>) {
        let Some(region) = region else { return std::future::pending().await };
        loop {
            let taken = region.update_dropped(Vec::clear).await;
            for Unreported { remote, cause, entries, topic } in taken.iter().flatten() {
                let cause = Cause::ALL.into_iter().find(|it| it.words().0 == cause);
                self.record((topic, remote), cause.unwrap_or(Cause::Skip), *entries);
            }
            match taken {
                Ok(_) if !region.is_shared() => return std::future::pending().await,
                Ok(_) => {}
                Err(error) => {
                    tracing::warn!("cannot read the dropped entries; will retry: {error}")
                }
            }
            tokio::time::sleep(TAKE_OVER_INTERVAL).await;
        }
    }

    pub(super) fn all(&self) -> Vec<Dropped> {
        self.tallies.lock().values().map(|tally| tally.dropped.clone()).collect()
    }

    pub(super) fn expect_scrapes(&self) {
        self.is_scraped.store(true, Ordering::Relaxed);
    }

    /// Prometheus is reading the counters, so what they have needs no handover.
    pub(super) fn note_scrape(&self) {
        self.pass_on();
    }

    /// A manager with rules has reported its counts, except those that Prometheus may yet want.
    pub(super) fn keep_unscraped(&self) {
        let is_scraped = self.is_scraped.load(Ordering::Relaxed);
        for Tally { dropped, passed_on, .. } in self.tallies.lock().values_mut() {
            if !is_scraped || dropped.time + SCRAPE_INTERVAL_MAX_MS < now_ms() {
                *passed_on = dropped.entries;
            }
        }
    }

    /// Leaves the new counts for the region's daemon.
    pub(super) async fn hand_over(&self, region: Option<&Arc<Region>>) {
        for Dropped { remote, cause, entries, topic, .. } in self.pass_on() {
            let Some(region) = region else { return };
            hand_over(region, (&topic, &remote), cause, entries).await;
        }
    }

    /// The counts since the last call.
    fn pass_on(&self) -> Vec<Dropped> {
        let new = |Tally { dropped, passed_on, .. }: &mut Tally| {
            let entries = dropped.entries - std::mem::replace(passed_on, dropped.entries);
            (entries > 0).then(|| Dropped { entries, ..dropped.clone() })
        };
        self.tallies.lock().values_mut().filter_map(new).collect()
    }

    /// Logs what the throttle has held back.
    pub(super) fn flush(&self) {
        for ((_, cause), tally) in self.tallies.lock().iter_mut() {
            tally.log(*cause);
        }
    }

    async fn keep_logging(self: Arc<Self>, key: (String, Cause)) {
        loop {
            tokio::time::sleep(LOG_INTERVAL).await;
            let mut tallies = self.tallies.lock();
            let tally = tallies.get_mut(&key).expect("a tally is never removed");
            tally.is_throttled = tally.log(key.1);
            if !tally.is_throttled {
                return;
            }
        }
    }

    fn count(&self, remote: &str, cause: Cause, entries: u64) {
        let (local, remote, cause) = (self.local.clone(), remote.to_owned(), cause.words().0);
        metrics::counter!("georepl_replication_dropped_total", "local" => local, "remote" => remote, "cause" => cause)
            .increment(entries);
    }
}

/// Stores a count for the manager that applies the region's rules, if one ever has.
async fn hand_over(region: &Region, (topic, remote): Link<'_>, cause: &str, entries: u64) {
    let add = |all: &mut Vec<Unreported>| {
        let earlier = all.extract_if(.., |it| it.remote == remote && it.cause == cause);
        let entries = entries + earlier.map(|it| it.entries).sum::<u64>();
        let (remote, cause, topic) = (remote.into(), cause.into(), topic.into());
        all.push(Unreported { remote, cause, entries, topic });
    };
    let stored = match region.has_stored_rules().await {
        Ok(true) => region.update_dropped(add).await.map(drop),
        other => other.map(drop),
    };
    if let Err(error) = stored {
        tracing::warn!(topic, remote, "the daemon will not report the dropped entries: {error}");
    }
}

impl Tally {
    /// Returns whether there was anything new.
    fn log(&mut self, cause: Cause) -> bool {
        let Dropped { remote, entries: total, topic, .. } = &self.dropped;
        let entries = total - std::mem::replace(&mut self.logged, *total);
        if entries > 0 {
            let what = cause.words().1;
            tracing::warn!(
                remote,
                entries,
                last_topic = topic,
                "entries were not replicated: {what}"
            );
        }
        entries > 0
    }
}
