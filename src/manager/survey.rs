//! Reports from stored state what no running replication reports: the cursors that no rule uses, and
//! the senders of topics that are not open.
//!
//! A topic is surveyed after it was reconciled or one of its slots became free, and periodically while
//! it has such a cursor.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use georepl_cursor::ManagedLedger;
use georepl_replicator::metrics::{Metrics, ReplicationMetrics};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::assess::{Subject, assess};
use super::losses::{Cause, Losses};
use super::progress::Snapshot;
use super::slots::Slots;
use crate::error::{Error, ErrorKind};
use crate::source::region::{arrivals, lookup};
use crate::source::{Arrival, CursorRecord, Depth, ReplicationRecord, TopicRecord, TopicSource};

/// The log target of the lines that record a loss. A service never summarizes those.
const LOSSES: &str = concat!(module_path!(), "::losses");

/// Lets a replication that is being restarted take its slot again.
const DEBOUNCE: Duration = Duration::from_millis(500);
const INTERVAL: Duration = Duration::from_secs(5);
const SWEEP_INTERVAL: Duration = Duration::from_secs(30);
const SWEEP_SPACING: Duration = Duration::from_millis(500);
const CONCURRENT_TOPICS: usize = 8;

pub(super) struct Survey {
    source: Arc<dyn TopicSource>,
    slots: Slots,
    metrics: Metrics,
    losses: Arc<Losses>,
    due: Mutex<BTreeSet<Arc<str>>>,
    changed: Notify,
    /// By topic and remote.
    unattended: Mutex<BTreeMap<Arc<str>, BTreeMap<String, Unattended>>>,
    arrivals: Mutex<BTreeMap<Arc<str>, Vec<Arrival>>>,
    /// The anchors without a replication whose gap is logged and counted.
    gaps: Mutex<BTreeSet<(Arc<str>, String)>>,
    /// The topics without remotes that do not open, with the cause.
    pub(super) unopened: Mutex<BTreeMap<Arc<str>, String>>,
}

struct Unattended {
    record: ReplicationRecord,
    metrics: ReplicationMetrics,
    /// Keeps a read-only view open for the metrics.
    ledger: Option<ManagedLedger>,
}

impl Survey {
    pub(super) fn new(
        source: Arc<dyn TopicSource>,
        slots: Slots,
        metrics: Metrics,
        losses: Arc<Losses>,
    ) -> Self {
        let (due, changed, unattended, arrivals, gaps, unopened) = Default::default();
        Self { source, slots, metrics, losses, due, changed, unattended, arrivals, gaps, unopened }
    }

    pub(super) fn request(&self, topic: &Arc<str>) {
        self.due.lock().insert(topic.clone());
        self.changed.notify_one();
    }

    /// Starts a replication, which takes over the report of its cursor.
    pub(super) fn attend<T>(
        &self,
        (topic, remote): (&str, &str),
        start: impl FnOnce() -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut unattended = self.unattended.lock();
        start().inspect(|_| drop(unattended.get_mut(topic).map(|remotes| remotes.remove(remote))))
    }

    /// `accepts` says whether a topic is this process's to report.
    pub(super) async fn run(&self, accepts: impl Fn(&str) -> bool) {
        tokio::join!(self.sweep(), self.visit_due(accepts));
    }

    /// Other processes create anchors in a Pulsar source without this one's knowledge.
    async fn sweep(&self) {
        while self.source.is_pulsar() {
            let topics = self.slots.replications().into_iter().map(|it| it.topic().into());
            self.sweep_once(BTreeSet::from_iter(topics).into_iter()).await;
        }
    }

    pub(super) async fn sweep_once(&self, topics: impl Iterator<Item = Arc<str>>) {
        for topic in topics {
            self.request(&topic);
            sleep(SWEEP_SPACING).await;
        }
        sleep(SWEEP_INTERVAL).await;
    }

    async fn visit_due(&self, accepts: impl Fn(&str) -> bool) {
        let mut repeat_at = None;
        loop {
            let wait = repeat_at.map_or(Duration::MAX, |at| at - Instant::now());
            if wait.is_zero() || timeout(wait, self.changed.notified()).await.is_err() {
                self.due.lock().extend(self.watched());
                repeat_at = None;
            }
            sleep(DEBOUNCE).await;
            let (topics, started) = (std::mem::take(&mut *self.due.lock()), Instant::now());
            let visit = |topic: Arc<str>| self.visit(accepts(&topic), topic);
            let visits = stream::iter(topics).map(visit).buffer_unordered(CONCURRENT_TOPICS);
            let was_reachable = visits.fold(true, async |all, this| all && this).await;
            // The surveys get at most a tenth of the time. Waiting for a timeout is no load.
            let load = if was_reachable { started.elapsed() } else { Duration::ZERO };
            let next = Instant::now() + INTERVAL.max(load * 9);
            repeat_at = repeat_at.or(Some(next)).filter(|_| !self.watched().is_empty());
        }
    }

    fn watched(&self) -> Vec<Arc<str>> {
        let unopened = Vec::from_iter(self.unopened.lock().keys().cloned());
        self.unattended.lock().keys().cloned().chain(unopened).collect()
    }

    /// Returns whether the source was reachable.
    async fn visit(&self, is_ours: bool, topic: Arc<str>) -> bool {
        let is_unattended = |remote: &String| self.slots.replication(&topic, remote).is_none();
        let outline =
            if is_ours { self.source.outline(&topic).await } else { Some(<_>::default()) };
        let inspected = match &outline {
            Some((remotes, has_senders)) if !has_senders && !remotes.iter().any(is_unattended) => {
                Ok(TopicRecord::default())
            }
            Some((_, true)) => self.source.inspect(&topic, Depth::Everything).await,
            _ => self.source.inspect(&topic, Depth::Replications).await,
        };
        let is_outage = inspected.as_ref().is_err_and(|it| it.kind() == ErrorKind::Unreachable);
        let mut unopened = None;
        let record = match inspected {
            Ok(record) => record,
            Err(error) if error.kind() == ErrorKind::NotFound => TopicRecord::default(),
            Err(_) if self.is_owned_elsewhere(&topic).await => TopicRecord::default(),
            Err(error) => {
                let known =
                    self.unattended.lock().get(&topic).map(|it| it.keys().cloned().collect());
                let remotes: Vec<_> = outline.map(|it| it.0).or(known).unwrap_or_default();
                let is_reported =
                    !remotes.is_empty() || !self.slots.replications_of(&topic).is_empty();
                unopened = (!is_reported).then(|| error.to_string());
                let cursor = CursorRecord { error: Some(error), ..CursorRecord::default() };
                let known = self.unattended.lock();
                let failed = |remote: String| {
                    let before = known.get(&topic).and_then(|it| it.get(&remote));
                    let was_healthy =
                        before.is_some_and(|it| !it.snapshot(&topic, &remote, None).needs_operator);
                    (
                        remote,
                        ReplicationRecord { cursor: cursor.clone(), was_healthy, ..<_>::default() },
                    )
                };
                let replications = remotes.into_iter().map(failed).collect();
                TopicRecord { replications, ..TopicRecord::default() }
            }
        };
        let earlier = match &unopened {
            Some(cause) => self.unopened.lock().insert(topic.clone(), cause.clone()),
            None => self.unopened.lock().remove(&topic),
        };
        if let (Some(cause), None) = (unopened, earlier) {
            tracing::warn!(topic = &*topic, cause, "the topic does not open");
        }
        if is_ours && self.source.is_pulsar() {
            self.count_dropped(&topic, &record).await;
        }
        let standbys = self.update(topic.clone(), record);
        let metrics = |(remote, it): (&String, &Unattended)| (remote.clone(), it.metrics.clone());
        let listed =
            self.unattended.lock().get(&topic).map(|it| Vec::from_iter(it.iter().map(metrics)));
        for (remote, metrics) in listed.into_iter().flatten().chain(standbys) {
            metrics.measure_age(self.source.oldest_ms((&topic, &remote))).await;
        }
        !is_outage
    }

    /// Counts what was skipped or deleted of the backlogs that no replication reports. In a region, the
    /// operation itself does that.
    async fn count_dropped(&self, topic: &Arc<str>, record: &TopicRecord) {
        for (remote, it) in self.unattended.lock().get(topic).into_iter().flatten() {
            if !record.replications.contains_key(remote) {
                let (topic, entries) = (&**topic, it.record.undelivered());
                if entries > 0 {
                    tracing::warn!(
                        target: LOSSES,
                        topic,
                        remote,
                        entries,
                        "the anchor is gone; its last known backlog counts as dropped, although \
                         another process may have replicated it just before"
                    );
                }
                self.losses.record((topic, remote), Cause::Removal, entries);
            }
        }
        for (remote, it) in &record.replications {
            let is_free = it.owner.is_none() && self.slots.replication(topic, remote).is_none();
            let key = (topic.clone(), remote.clone());
            let has_seen_gap = self.gaps.lock().contains(&key);
            if let Some(gap) = it.gap.as_ref().filter(|_| is_free && !has_seen_gap) {
                tracing::warn!(target: LOSSES, topic = &**topic, remote, "{}", gap.finding.detail);
                super::pulsar::count_gap(gap.blocks);
                self.gaps.lock().insert(key);
            } else if it.gap.is_none() && it.cursor.error.is_none() {
                self.gaps.lock().remove(&key);
            }
            // The next survey repeats a failed attempt.
            if it.has_unreported
                && is_free
                && let Ok(skipped) =
                    self.source.take_unreported((topic, remote), has_seen_gap).await
            {
                self.losses.record((topic, remote), Cause::Skip, skipped);
            }
        }
    }

    /// This process removes the cursor, and counts its backlog.
    pub(super) fn forget_backlog(&self, (topic, remote): (&str, &str)) {
        if let Some(it) = self.unattended.lock().get_mut(topic).and_then(|it| it.get_mut(remote)) {
            (it.record.cursor.backlog, it.record.lost_entries) = (None, 0);
        }
    }

    async fn is_owned_elsewhere(&self, topic: &str) -> bool {
        let Some(region) = self.source.region() else { return false };
        region.replicating_owner(topic).await.is_some()
    }

    /// Returns the standbys that report their owner's backlog, by remote.
    fn update(
        &self,
        topic: Arc<str>,
        TopicRecord { replications, arrivals, ledger, .. }: TopicRecord,
    ) -> Vec<(String, ReplicationMetrics)> {
        let mut standbys = Vec::new();
        match arrivals.is_empty() {
            true => self.arrivals.lock().remove(&topic),
            false => self.arrivals.lock().insert(topic.clone(), arrivals),
        };
        let (mut all, mut remotes) = (self.unattended.lock(), BTreeMap::new());
        for (remote, record) in replications {
            if let Some(replication) = self.slots.replication(&topic, &remote) {
                if replication.set_stored(record) {
                    let metrics = self.metrics.replication(self.source.name(), &remote, &topic);
                    standbys.push((remote, metrics));
                }
                continue;
            }
            // Another process reports an anchor that it is connected to.
            if record.owner.is_some() {
                continue;
            }
            let metrics = self.metrics.replication(self.source.name(), &remote, &topic);
            if let Some(ledger) = ledger.as_ref().filter(|_| !record.lacks_position) {
                let reached = record.reached.unwrap_or_else(|| ledger.start());
                metrics.watch_cursor_from(ledger, &lookup::cursor_name(&remote), reached);
            }
            metrics.set_stored(record.cursor.backlog, record.quarantine.len());
            let unattended = Unattended { record, metrics, ledger: ledger.clone() };
            let Snapshot { state, reason, .. } = unattended.snapshot(&topic, &remote, None);
            unattended.metrics.set_state(state, reason);
            remotes.insert(remote, unattended);
        }
        // A cursor that is gone must not stay blocked in the gauges.
        for (remote, gone) in all.remove(&topic).unwrap_or_default() {
            if !remotes.contains_key(&remote) {
                gone.metrics.set_state(super::State::Stopped, "not-running");
            }
        }
        if !remotes.is_empty() {
            all.insert(topic, remotes);
        }
        standbys
    }

    pub(super) fn snapshots(&self, address: Option<&str>) -> Vec<Snapshot> {
        let all = self.unattended.lock();
        let of_topic = |(topic, remotes): (&Arc<str>, &BTreeMap<String, Unattended>)| {
            Vec::from_iter(remotes.iter().map(|(remote, it)| it.snapshot(topic, remote, address)))
        };
        all.iter().flat_map(of_topic).collect()
    }

    pub(super) fn arrivals(&self) -> BTreeMap<Arc<str>, Vec<Arrival>> {
        let mut known = self.arrivals.lock();
        for topic in self.source.region().iter().flat_map(|region| region.open_handles()) {
            let (name, senders) = (topic.ledger().name(), topic.arrivals());
            if !senders.is_empty() {
                known.insert(
                    georepl_cursor::full_name(name).unwrap_or_default().into(),
                    arrivals(senders),
                );
            }
        }
        known.clone()
    }

    /// The rules are no longer in force.
    pub(super) fn clear(&self) {
        self.unattended.lock().clear();
        self.unopened.lock().clear();
    }
}

impl Unattended {
    fn snapshot(&self, topic: &Arc<str>, remote: &str, address: Option<&str>) -> Snapshot {
        let (mut record, backlog) = (self.record.clone(), self.metrics.last_backlog());
        // An open topic may have grown since the survey.
        if self.ledger.is_some() {
            record.cursor.backlog = record.cursor.backlog.map(|it| it.max(backlog.entries));
        }
        let subject = Subject { topic, remote, address, has_rules: true };
        let snapshot =
            Snapshot::of((topic.clone(), remote.into()), assess(subject, &record, None), backlog);
        Snapshot { quarantine: record.quarantine.len(), ..snapshot }
    }
}
