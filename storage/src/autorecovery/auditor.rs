//! Finds under-replicated ledgers and publishes their markers.
//!
//! An *audit* compares ledger metadata with the registered bookies. A *check* also reads replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use futures::{StreamExt, stream};
use tokio::sync::watch;

use super::AutoRecovery;
use super::copy::Purpose;
use super::daemon::View;
use super::losses::{Losses, Scope};
use super::plan::{Job, Ledger, Task};
use super::report::{Blocker, Error, Phase, Progress};
use super::store::{Settings, last_check};
use crate::backoff::Backoff;
use crate::id::{BookieId, EntryId, LedgerId};
use crate::metadata::{LedgerMetadata, LedgerState, MetadataError};
use crate::read::RecordError;

/// How many ledgers' metadata is read at once.
pub(super) const READS_IN_FLIGHT: usize = 128;

/// Listing millions of ledgers takes many requests, each with its own timeout.
const LIST_TIMEOUT: Duration = Duration::from_secs(10 * 60);

const RETRY: Backoff =
    Backoff { first: Duration::from_secs(5), longest: Duration::from_secs(3600) };

/// The ledgers for which a scan had a result or a failure.
pub(super) type Findings<T> = BTreeMap<LedgerId, Result<T, Blocker>>;

impl AutoRecovery {
    /// Audits and checks whenever this instance is the auditor and AutoRecovery is enabled.
    pub(super) async fn audit_while_elected(&self, mut view: watch::Receiver<View>) {
        let mut losses = Losses::new(Duration::ZERO);
        losses.on_bookies(self.now(), &self.registered(), []);
        while view.wait_for(View::is_auditing).await.is_ok() {
            let duties = futures::future::join(
                self.keep_auditing(view.clone(), &mut losses),
                self.keep_checking(view.clone()),
            );
            tokio::select! {
                biased;
                _ = view.wait_for(|view| !view.is_auditing()) => {}
                _ = Box::pin(duties) => {}
            }
        }
    }

    async fn keep_auditing(&self, mut view: watch::Receiver<View>, losses: &mut Losses) {
        let mut registry = self.registry();
        registry.mark_changed();
        let Settings { delay, mut delay_version, .. } = view.borrow().settings;
        losses.resume(delay);
        let mut on_settings = |losses: &mut Losses, latest: Settings| {
            if latest.delay_version > delay_version {
                delay_version = latest.delay_version;
                losses.on_delay(self.now(), latest.delay);
            }
        };
        let mut failures = 0;
        loop {
            tokio::select! {
                biased;
                Ok(()) = registry.changed() => {
                    // An operator may set the delay and stop a bookie within one poll interval.
                    if let Ok(latest) = self.settings().await {
                        on_settings(losses, latest);
                    }
                    // Without cookies, the periodic audit still finds a bookie that was never seen.
                    let cookies = self.cookies().await.unwrap_or_default();
                    losses.on_bookies(self.now(), &registry.borrow_and_update(), cookies);
                }
                Ok(()) = view.changed() => on_settings(losses, view.borrow_and_update().settings),
                () = self.sleep_until(Some(losses.audit_at())) => {
                    let scope = losses.start_audit(self.now());
                    let complete = is_complete("audit", self.audit(&scope, &mut |_| {}).await);
                    failures = if complete { 0 } else { failures + 1 };
                    let delay = if complete { self.options().audit_interval } else { RETRY.delay(failures) };
                    losses.finish_audit(complete, self.now() + delay.max(RETRY.first));
                }
            }
        }
    }

    /// The time of the last check is stored, so a restart neither repeats nor postpones a check.
    async fn keep_checking(&self, mut view: watch::Receiver<View>) {
        let Some(interval) = self.options().check_interval else { return };
        let mut seen = None;
        let earliest = self.now() + self.options().check_delay;
        let (mut due, mut failures) = (earliest, 0);
        loop {
            let stored = view.borrow_and_update().last_check.clone();
            if stored != seen {
                // A stored value without a time is an operator's trigger.
                let age = stored
                    .as_ref()
                    .and_then(last_check)
                    .map(|time| time.elapsed().unwrap_or_default());
                due = age.map_or_else(
                    || self.now(),
                    |age| earliest.max(self.now() + interval.saturating_sub(age)),
                );
                seen = stored;
            }
            tokio::select! {
                biased;
                Ok(()) = view.changed() => continue,
                () = self.sleep_until(Some(due)) => {}
            }
            let complete = is_complete("check", self.check(&mut |_| {}).await)
                && self.set_last_check(SystemTime::now()).await.is_ok();
            failures = if complete { 0 } else { failures + 1 };
            // A check is expensive, so its retries are far apart.
            let retry = (RETRY.delay(failures) * 24).min(interval);
            due = self.now() + if complete { interval } else { retry }.max(RETRY.first);
        }
    }

    /// Marks the ledgers that name a lost bookie. Returns the ledgers that it could not mark.
    pub(super) async fn audit(
        &self,
        scope: &Scope,
        progress: &mut (impl FnMut(Progress) + Send),
    ) -> Result<Findings<()>, Error> {
        if self.registered().is_empty() {
            return Err(Error::NoBookies);
        }
        let misplaced = &AtomicU64::new(0);
        let audit = |id, metadata| async move {
            // The bookies are read after the metadata, so a new bookie does not look lost.
            let ledger = Ledger { id, metadata: &metadata, bookies: &self.bookies_now() };
            let is_lost = |bookie: &&BookieId| {
                (ledger.is_lost(bookie) && !scope.spared.contains(bookie))
                    || (scope.wiped.contains(bookie) && metadata.instance_of(bookie).is_none())
            };
            let lost: Vec<_> = ledger.members().into_iter().filter(is_lost).cloned().collect();
            if metadata.sizes().write() == 1 && lost.iter().all(|bookie| ledger.is_lost(bookie)) {
                // Lost bookies that store no entry of the ledger put nothing at risk.
                let at_risk = ledger.lost_single_replica().filter(|_| !lost.is_empty());
                return self.report(ledger, at_risk.cloned().as_slice()).await;
            }
            if matches!(metadata.state(), LedgerState::Closed(_)) && !ledger.adheres() {
                misplaced.fetch_add(1, Ordering::Relaxed);
                let task = Task { placement: true, ..Task::default() };
                // A marker that no worker can act on would stay for ever.
                if self.options().repair_placement
                    && lost.is_empty()
                    && ledger.plan(&task, None).blocked.is_none()
                {
                    self.publish(id, &[]).await?;
                }
            }
            self.report(ledger, &lost).await
        };
        let mut findings = self.scan(Phase::Audit, progress, audit).await?;
        for ledger in self.recorded_losses().await? {
            if let Ok(None) = self.latest_metadata(ledger).await {
                self.clear_loss(ledger).await?;
            } else if let Some(bookie) = self.recorded_loss(ledger).await? {
                findings.insert(ledger, Err(Blocker::SingleReplica { bookie }));
            }
        }
        let is_at_risk =
            |found: &&Result<_, _>| matches!(found, Err(Blocker::SingleReplica { .. }));
        let at_risk = findings.values().filter(is_at_risk).count();
        let meters = &self.shared.meters;
        meters.audits.increment(1);
        meters.misplaced.set(misplaced.load(Ordering::Relaxed) as f64);
        meters.single_replica_at_risk.set(at_risk as f64);
        meters.unaudited.set((findings.len() - at_risk) as f64);
        Ok(findings)
    }

    /// Marks the ledgers with a missing or corrupt replica on a registered bookie. Returns the
    /// ledgers that it could not verify or mark.
    pub(super) async fn check(
        &self,
        progress: &mut (impl FnMut(Progress) + Send),
    ) -> Result<Findings<()>, Error> {
        let losses = &self.recorded_losses().await?;
        let check = |id, metadata| async move {
            self.check_ledger(id, &metadata, losses.contains(&id)).await
        };
        Ok(self.scan(Phase::Check, progress, check).await?)
    }

    async fn check_ledger(
        &self,
        id: LedgerId,
        metadata: &LedgerMetadata,
        has_loss: bool,
    ) -> Result<Option<()>, Blocker> {
        let ledger = Ledger { id, metadata, bookies: &self.bookies_now() };
        let every_entry = has_loss || self.options().check_every_entry;
        let mut task = Task::default();
        ledger.members().into_iter().for_each(|bookie| task.suspect_all_of(bookie));
        let mut stored_lac = None;
        if ledger.needs_lac(&task) {
            // Without a LAC, the fragments before the last one are still checked.
            let reader = self.client.open(id, metadata.password()).await;
            stored_lac = reader.ok().and_then(|reader| reader.stored_lac());
        }
        let (mut damaged, mut unverified) = (BTreeSet::new(), None);
        for job in ledger.plan(&task, stored_lac).jobs.iter().filter(|job| job.is_in_place()) {
            for part in sample(metadata, job, every_entry) {
                let outcome = self.transfer(id, metadata, &part, Purpose::Check).await;
                damaged.extend(outcome.damaged.iter().map(|_| job.member().clone()));
                unverified = unverified.or(outcome.failure);
            }
        }
        self.shared.meters.ledgers_checked.increment(1);
        // The replicas of a ledger that was deleted meanwhile are rightly gone.
        if !damaged.is_empty() && self.latest_metadata(id).await?.is_some() {
            self.report(ledger, &Vec::from_iter(damaged.clone())).await?;
        }
        // A wiped bookie reports no LAC, so a check of its open ledger reads nothing.
        let is_verified = damaged.is_empty()
            && unverified.is_none()
            && ledger.lost_single_replica().is_none()
            && (stored_lac.is_some() || !ledger.needs_lac(&task));
        if has_loss && is_verified {
            self.clear_loss(id).await?;
        }
        unverified.map_or(Ok(None), Err)
    }

    /// Publishes a marker for `missing`, unless no other replica can exist.
    async fn report(
        &self,
        ledger: Ledger<'_>,
        missing: &[BookieId],
    ) -> Result<Option<()>, Blocker> {
        let Some(bookie) = missing.first() else { return Ok(None) };
        if ledger.metadata.sizes().write() == 1 {
            self.shared.meters.single_replica_skipped.increment(1);
            if let Some(damaged) = missing.iter().find(|bookie| !ledger.is_lost(bookie)) {
                self.record_loss(ledger.id, damaged).await?;
            }
            return Err(Blocker::SingleReplica { bookie: bookie.clone() });
        }
        self.publish(ledger.id, missing).await?;
        Ok(None)
    }

    /// Calls `visit` with the metadata of every ledger. A ledger that fails does not stop the scan.
    pub(super) async fn scan<T, F: Future<Output = Result<Option<T>, Blocker>>>(
        &self,
        phase: Phase,
        progress: &mut (impl FnMut(Progress) + Send),
        visit: impl Fn(LedgerId, LedgerMetadata) -> F,
    ) -> Result<Findings<T>, MetadataError> {
        let listed =
            tokio::time::timeout(LIST_TIMEOUT, self.core().store.children("ledgers")).await;
        let reason = format!("no response within {LIST_TIMEOUT:?}");
        let names =
            listed.map_err(|_| MetadataError::Unavailable { key: "ledgers".into(), reason })??;
        let ledgers: Vec<_> =
            names.into_iter().filter_map(|name| LedgerId::of_name(&name)).collect();
        let mut state = Progress { phase, done: 0, total: ledgers.len() as u64 };
        let visit = &visit;
        let read = |ledger| async move {
            let result = match self.core().record(ledger).await {
                Ok((metadata, _)) => visit(ledger, metadata).await,
                Err(RecordError::NoSuchLedger { .. }) => Ok(None),
                Err(RecordError::Format { error, .. }) => {
                    Err(Blocker::UnreadableMetadata(error.to_string()))
                }
                Err(RecordError::Metadata(error)) => Err(error.into()),
            };
            (ledger, result)
        };
        let at_once = match phase {
            Phase::Audit => READS_IN_FLIGHT,
            Phase::Check | Phase::Repair => self.options().concurrency.get(),
        };
        let mut results = stream::iter(ledgers).map(read).buffer_unordered(at_once);
        let mut findings = Findings::new();
        progress(state);
        while let Some((ledger, result)) = results.next().await {
            findings.extend(result.transpose().map(|found| (ledger, found)));
            state.done += 1;
            progress(state);
            tokio::task::coop::consume_budget().await;
        }
        Ok(findings)
    }
}

/// The parts of a job that a check reads.
fn sample(metadata: &LedgerMetadata, job: &Job, every_entry: bool) -> Vec<Job> {
    let Some((first, last)) = job.range.filter(|_| !every_entry) else {
        return vec![job.clone()];
    };
    let entries = (first.get()..=last.get()).map(EntryId);
    let mut stored = entries.filter(|entry| metadata.sizes().stores(job.slot, *entry));
    let ends = [stored.next(), stored.next_back()];
    ends.into_iter().flatten().map(|entry| job.narrowed(entry)).collect()
}

/// Logs what a scan could not do. Returns `false` if repeating it soon may do more.
fn is_complete(scan: &str, result: Result<Findings<()>, Error>) -> bool {
    let findings = match result {
        Ok(findings) => findings,
        Err(error) => {
            tracing::warn!("the {scan} failed and will be retried: {error}");
            return false;
        }
    };
    let mut complete = true;
    for (ledger, blocker) in findings.into_iter().filter_map(|(id, found)| Some((id, found.err()?)))
    {
        tracing::warn!(%ledger, "the {scan} skipped a ledger: {blocker}");
        complete &= !matches!(blocker, Blocker::Metadata(_));
    }
    complete
}
