//! The check: reads replicas, and marks the ledgers that lack some.
//!
//! All ledgers are checked periodically. The [`CheckQueue`](super::check_queue::CheckQueue) holds
//! those that cannot wait for that. A ledger whose replicas could not be read is recorded as
//! unverified and checked again.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use tokio::sync::watch;
use tokio::time::sleep;

use super::AutoRecovery;
use super::auditor::RETRY;
use super::check_queue::Reason;
use super::daemon::View;
use super::plan::Ledger;
use super::report::{Blocker, Phase, Progress};
use super::scan::{Findings, READS_IN_FLIGHT, log_failures};
use super::store::{if_authorized, last_check};
use crate::backoff::Backoff;
use crate::id::{BookieId, EntryId, LedgerId};
use crate::marks;
use crate::metadata::{LedgerMetadata, LedgerState, MetadataError, ledger_key};
use crate::shortfall::Shortfall;
use crate::transport::BookieError;

/// Queued ledgers are checked in batches, at 100 ledgers per second at most.
const BATCH_LEDGERS: usize = 64;
const PAUSE_PER_CHECK: Duration = Duration::from_millis(10);

/// The metadata of open and new ledgers is read at 500 ledgers per second at most.
const PAUSE_PER_READ: Duration = Duration::from_millis(2);

/// How many unverified ledgers are recorded in the store. A silent bookie can affect millions.
const UNVERIFIED_RECORDS_MAX: usize = 1000;

impl AutoRecovery {
    /// The time of the last check is stored, so a restart neither repeats nor postpones a check. It
    /// is stored only after every replica has been read.
    pub(super) async fn keep_checking_all(&self, mut view: watch::Receiver<View>) {
        let Some(interval) = self.options().check_interval else { return };
        let mut seen = None;
        let earliest = self.now() + self.options().check_delay;
        let (mut due, mut failures) = (earliest, 0);
        // The ledgers that the last check has yet to verify, until its time is stored.
        let mut remaining: Option<BTreeSet<LedgerId>> = None;
        loop {
            if let Some(ledgers) = &mut remaining {
                let is_verified = |id: &_| !self.shared.checks.lock().unverified.contains(id);
                while ledgers.first().is_some_and(is_verified) {
                    ledgers.pop_first();
                }
                if ledgers.is_empty() && self.set_last_check(SystemTime::now()).await.is_ok() {
                    remaining = None;
                }
            }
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
            // Every poll changes the view.
            tokio::select! {
                biased;
                Ok(()) = view.changed() => continue,
                () = self.sleep_until(Some(due)) => {}
            }
            let checked = async { self.check(self.all_ledgers().await?, &mut |_| {}).await };
            let delay = match checked.await {
                Ok(findings) => {
                    log_failures("check", &findings);
                    (failures, remaining) = (0, Some(findings.into_keys().collect()));
                    interval
                }
                Err(error) => {
                    tracing::warn!("the check failed and will be retried: {error}");
                    failures += 1;
                    // A check is expensive, so its retries are far apart.
                    (RETRY.delay(failures) * 24).min(interval)
                }
            };
            due = self.now() + delay.max(RETRY.first);
        }
    }

    pub(super) fn queue_checks(&self, reason: Reason, ledgers: BTreeSet<LedgerId>) {
        self.shared.checks.lock().push(reason, ledgers);
        self.shared.checks_changed.notify_one();
    }

    pub(super) async fn keep_checking_queued(&self) {
        let (checks, mut registry) = (&self.shared.checks, self.registry());
        let longest = self.options().retry_delay_max.max(RETRY.first);
        let (backoff, mut failures) = (Backoff { first: RETRY.first, longest }, 0);
        let (mut retry_at, mut bookies_changed) = (self.now(), true);
        loop {
            if retry_at <= self.now() {
                // A bookie that has restarted may have its data back.
                if bookies_changed && let Ok(losses) = self.recorded_losses().await {
                    checks.lock().push(Reason::Suspect, losses);
                    bookies_changed = false;
                }
                let recorded = self.recorded_unverified().await.unwrap_or_default();
                checks.lock().unverified.extend(recorded);
                checks.lock().retry_unverified();
                failures += 1;
                retry_at = self.now() + backoff.delay(failures);
            }
            let was_verified = checks.lock().unverified.is_empty();
            let batch = checks.lock().take(BATCH_LEDGERS);
            if !batch.is_empty() {
                let pause = PAUSE_PER_CHECK * batch.len() as u32;
                match self.check(batch, &mut |_| {}).await {
                    Ok(findings) => log_failures("check", &findings),
                    Err(error) => tracing::warn!("a check failed and will be retried: {error}"),
                }
                sleep(pause).await;
            } else {
                let unverified = checks.lock().unverified.len();
                self.shared.meters.unverified.set(unverified as f64);
                tokio::select! {
                    biased;
                    Ok(()) = registry.changed() => {
                        (retry_at, failures, bookies_changed) = (self.now(), 0, true);
                    }
                    () = self.shared.checks_changed.notified() => {}
                    () = self.sleep_until(Some(retry_at)) => {}
                }
            }
            if was_verified && !checks.lock().unverified.is_empty() {
                (retry_at, failures) = (retry_at.min(self.now() + backoff.first), 0);
            }
        }
    }

    /// Queues the ledgers of other clients when they close or change their ensemble.
    pub(super) async fn keep_noticing_closes(&self) {
        let options = self.options();
        let Some(interval) = options.check_interval.and(options.close_poll_interval) else {
            return;
        };
        let closes = &self.shared.closes;
        let notice = |id, metadata| {
            if let Some(reason) = closes.lock().on_metadata(id, &metadata) {
                self.shared.checks.lock().on_noticed(self.now(), id, reason);
                self.shared.checks_changed.notify_one();
            }
            std::future::ready(Ok(None::<()>))
        };
        loop {
            let started = self.now();
            // The next round repeats whatever fails here.
            let listed = self.all_ledgers().await;
            let listing = self.now().saturating_since(started);
            let ledgers = listed.map(|all| closes.lock().on_listed(&all)).unwrap_or_default();
            for some in ledgers.chunks(READS_IN_FLIGHT) {
                self.scan(some.iter().copied().collect(), Phase::Audit, &mut |_| {}, notice).await;
                sleep(PAUSE_PER_READ * some.len() as u32).await;
            }
            // Listing a large cluster gets at most a tenth of the time.
            sleep(interval.max(listing * 9).max(options.poll_interval)).await;
        }
    }

    /// Marks the ledgers with a missing or corrupt replica on a registered bookie. Returns the
    /// ledgers that it could not verify or mark.
    pub(super) async fn check(
        &self,
        ledgers: BTreeSet<LedgerId>,
        progress: &mut (dyn FnMut(Progress) + Send),
    ) -> Result<Findings<()>, MetadataError> {
        let (losses, recorded) =
            (&self.recorded_losses().await?, &self.recorded_unverified().await?);
        let changed = &self.shared.checks.lock().changed(&ledgers);
        let check = |id, metadata| async move {
            let is_full = self.options().check_every_entry
                || (recorded.contains(&id) && self.needs_full_check(id).await?);
            let has_loss = losses.contains(&id);
            let failed = match changed.contains_key(&id) {
                true => self.failed_members(id, &metadata).await?,
                false => BTreeSet::new(),
            };
            let every_entry = |member: &BookieId| has_loss || is_full || failed.contains(member);
            Box::pin(self.check_ledger(id, &metadata, has_loss, every_entry)).await
        };
        let findings = self.scan(ledgers.clone(), Phase::Check, progress, check).await;
        let mut room = UNVERIFIED_RECORDS_MAX.saturating_sub(recorded.len());
        for ledger in ledgers {
            // A single replica and undecodable metadata are listed anyway.
            let found = findings.get(&ledger).and_then(|found| found.as_ref().err());
            let unknown = found.filter(|blocker| {
                !matches!(blocker, Blocker::SingleReplica { .. } | Blocker::UnreadableMetadata(_))
            });
            let Some(blocker) = unknown else {
                if !recorded.contains(&ledger) || self.clear_unverified(ledger).await.is_ok() {
                    self.shared.checks.lock().on_verified(ledger, changed.get(&ledger));
                }
                continue;
            };
            self.shared.checks.lock().unverified.insert(ledger);
            let is_full = self.options().check_every_entry || changed.contains_key(&ledger);
            if room > 0 && !recorded.contains(&ledger) {
                // The retry records the ledger if this fails.
                let is_recorded = self.record_unverified(ledger, blocker, is_full).await.is_ok();
                room = if is_recorded { room - 1 } else { 0 };
            } else if is_full
                && recorded.contains(&ledger)
                && !self.needs_full_check(ledger).await?
            {
                self.record_unverified(ledger, blocker, true).await?;
            }
        }
        let unverified = self.shared.checks.lock().unverified.len();
        self.shared.meters.unverified.set(unverified as f64);
        self.shared.checks_changed.notify_one();
        Ok(findings)
    }

    /// The members that the writer replaced, or that have not been writable since the ledger was created. A
    /// Java writer with `delayEnsembleChange` keeps writing to a failed member, which then has a gap.
    async fn failed_members(
        &self,
        id: LedgerId,
        metadata: &LedgerMetadata,
    ) -> Result<BTreeSet<BookieId>, MetadataError> {
        let (created, mut failed) = (self.creation_order(&ledger_key(id)).await?, BTreeSet::new());
        for member in BTreeSet::from_iter(metadata.ensembles().values().flatten()) {
            // A bookie creates this znode whenever it starts or becomes writable again.
            let registered = self.creation_order(&format!("available/{member}")).await?;
            let was_replaced = !metadata.last_ensemble().1.contains(member);
            if was_replaced || created.is_some_and(|it| registered.is_none_or(|since| since > it)) {
                failed.insert(member.clone());
            }
        }
        Ok(failed)
    }

    async fn check_ledger(
        &self,
        id: LedgerId,
        metadata: &LedgerMetadata,
        has_loss: bool,
        every_entry: impl Fn(&BookieId) -> bool,
    ) -> Result<Option<()>, Blocker> {
        let ledger = Ledger { id, metadata, bookies: &self.bookies_now() };
        let trust = self.trust(ledger).await?;
        let examined = self.examine(ledger, &trust, ledger.members(), &every_entry).await;
        self.shared.meters.ledgers_checked.increment(1);
        // A lost member gets a marker, which makes a worker verify it when it returns.
        let absent = ledger.members().into_iter().find(|bookie| self.is_spared(ledger, bookie));
        let unverified = examined.unverified.or_else(|| {
            let (bookie, error) = (absent?.clone(), BookieError::Unreachable.into());
            Some(Blocker::Unverified { bookie, error })
        });
        if examined.damaged.is_empty() && unverified.is_none() {
            if has_loss && !examined.is_blank && ledger.lost_single_replica().is_none() {
                self.clear_loss(id).await?;
            }
            return Ok(None);
        }
        // The replicas of a ledger that was deleted meanwhile are rightly gone.
        if self.latest_metadata(id).await?.is_none() {
            return Ok(None);
        }
        // A Java worker reads only the ends of each fragment, and then deletes BookKeeper's marker.
        if let (LedgerState::Closed(end), 2..) = (metadata.state(), metadata.sizes().write()) {
            let hidden = examined.damaged.iter().filter(|member| every_entry(member));
            let whole = |bookie: &BookieId| {
                Some(Shortfall {
                    bookie: bookie.clone(),
                    first: EntryId::FIRST,
                    last: end.last_entry?,
                })
            };
            let shortfalls: Vec<_> = hidden.filter_map(whole).collect();
            if !shortfalls.is_empty() {
                if_authorized(marks::add(self.core(), id, &shortfalls).await)?;
            }
        }
        self.report(ledger, &examined.damaged).await?;
        unverified.map_or(Ok(None), Err)
    }
}
