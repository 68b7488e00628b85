//! The audit: compares ledger metadata with the registered bookies, and publishes markers.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::sync::watch;

use super::AutoRecovery;
use super::check_queue::{Reason, may_lack_tail};
use super::daemon::View;
use super::losses::Scope;
use super::plan::{Ledger, Task};
use super::report::{Blocker, Error, Phase, Progress};
use super::scan::{Findings, log_failures};
use super::store::{Settings, if_authorized};
use crate::backoff::Backoff;
use crate::id::{BookieId, LedgerId};
use crate::metadata::{LedgerState, MetadataError};
use crate::trust::Trust;

pub(super) const RETRY: Backoff =
    Backoff { first: Duration::from_secs(5), longest: Duration::from_secs(3600) };

/// How often the ledgers that a gauge counts are read again, and how much later for each of them.
const REVIEW_INTERVAL: Duration = Duration::from_secs(15);
const REVIEW_PAUSE_PER_LEDGER: Duration = Duration::from_millis(10);

/// What an audit found besides the markers that it published.
#[derive(Default)]
pub(super) struct Audited {
    /// The ledgers that are at risk, or could not be read or marked.
    pub(super) skipped: Findings<()>,
    misplaced: BTreeSet<LedgerId>,
    /// The ledgers with a member that may have been wiped or lack its tail. Only a check can tell.
    pub(super) suspect: BTreeSet<LedgerId>,
}

impl AutoRecovery {
    /// Audits and checks whenever this instance is the auditor and AutoRecovery is enabled.
    pub(super) fn audit_while_elected(&self, mut view: watch::Receiver<View>) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            while view.wait_for(|view| view.elected).await.is_ok() {
                let audit = Box::pin(self.audit_while_enabled(view.clone()));
                tokio::select! {
                    biased;
                    _ = view.wait_for(|view| !view.elected) => {}
                    // Closes are noticed during maintenance too, and checked afterwards.
                    _ = futures::future::join(audit, Box::pin(self.keep_noticing_closes())) => {}
                }
            }
        })
    }

    async fn audit_while_enabled(&self, mut view: watch::Receiver<View>) {
        while view.wait_for(View::is_auditing).await.is_ok() {
            let duties = futures::future::join3(
                Box::pin(self.keep_auditing()),
                Box::pin(self.keep_checking_all(view.clone())),
                Box::pin(self.keep_checking_queued()),
            );
            tokio::select! {
                biased;
                _ = view.wait_for(|view| !view.is_auditing()) => {}
                _ = duties => {}
            }
        }
    }

    /// Follows the bookies and the lost-bookie delay, for the auditor and for the worker.
    pub(super) fn keep_tracking_losses(
        &self,
        mut view: watch::Receiver<View>,
    ) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let (mut registry, losses) = (self.registry(), &self.shared.losses);
            let mut known = Settings::default();
            let mut on_settings = |latest: Settings| {
                if latest.delay_version > known.delay_version {
                    known.delay_version = latest.delay_version;
                    losses.send_modify(|losses| losses.on_delay(self.now(), latest.delay));
                }
                if latest.trigger_version > known.trigger_version {
                    known.trigger_version = latest.trigger_version;
                    losses.send_modify(|losses| losses.on_trigger(self.now()));
                }
            };
            loop {
                // An operator may set the delay and stop a bookie within one poll interval.
                let (settings, cookies) = tokio::select! {
                    biased;
                    never = self.keep_noticing_returns() => match never {},
                    read = self.settings_and_cookies() => read,
                };
                on_settings(settings);
                let registered = registry.borrow_and_update().clone();
                losses.send_modify(|losses| losses.on_bookies(self.now(), &registered, cookies));
                loop {
                    tokio::select! {
                        biased;
                        Ok(()) = registry.changed() => break,
                        Ok(()) = view.changed() => on_settings(view.borrow_and_update().settings),
                        else => return,
                    }
                }
            }
        })
    }

    /// Retries until both are read. A login that may not list the cookies gets none.
    async fn settings_and_cookies(&self) -> (Settings, Vec<BookieId>) {
        loop {
            let cookies = async { if_authorized(self.cookies().await) };
            match futures::try_join!(self.settings(), cookies) {
                Ok((settings, cookies)) => return (settings, cookies.unwrap_or_default()),
                Err(_) => tokio::time::sleep(self.options().poll_interval).await,
            }
        }
    }

    /// Workers remove the markers of a bookie that has returned. If that bookie is gone again before the store has
    /// responded, its loss must still count as a new one.
    async fn keep_noticing_returns(&self) -> Infallible {
        let mut registry = self.registry();
        loop {
            let registered = registry.borrow_and_update().clone();
            self.shared.losses.send_if_modified(|losses| losses.on_present(&registered));
            if registry.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Whether this member of the ledger is absent and still within the lost-bookie delay.
    pub(super) fn is_spared(&self, ledger: Ledger<'_>, bookie: &BookieId) -> bool {
        if ledger.registered(bookie).is_some() {
            return false;
        }
        let (losses, now) = (&self.shared.losses, self.now());
        losses.send_if_modified(|losses| losses.on_named(now, bookie));
        losses.borrow().spares(now, bookie)
    }

    async fn keep_auditing(&self) {
        let losses = &self.shared.losses;
        let mut changes = losses.subscribe();
        // Bookies may have been lost while nobody audited.
        losses.send_modify(|losses| losses.request_audit(self.now()));
        let (mut audited, mut review_at, mut failures) = (Audited::default(), None, 0);
        loop {
            let audit_at = changes.borrow_and_update().audit_at();
            tokio::select! {
                biased;
                () = self.sleep_until(audit_at) => {
                    let mut scope = Scope::default();
                    losses.send_modify(|losses| scope = losses.start_audit(self.now()));
                    let complete = self.audit_into(&scope, &mut audited).await;
                    failures = if complete { 0 } else { failures + 1 };
                    let delay = if complete { self.options().audit_interval } else { RETRY.delay(failures) };
                    losses.send_modify(|losses| {
                        if complete {
                            losses.on_audited(&scope);
                        }
                        losses.request_audit(self.now() + delay.max(RETRY.first));
                    });
                }
                () = self.sleep_until(review_at) => {
                    if let Err(error) = self.review(&mut audited).await {
                        tracing::debug!("the auditor's gauges keep their values: {error}");
                    }
                }
                Ok(()) = changes.changed() => continue,
            }
            let counted = audited.skipped.len() + audited.misplaced.len();
            let pause = REVIEW_PAUSE_PER_LEDGER * counted.try_into().unwrap_or(u32::MAX);
            review_at = Some(self.now() + REVIEW_INTERVAL + pause);
        }
    }

    /// Returns `false` if repeating the audit soon may do more.
    async fn audit_into(&self, scope: &Scope, audited: &mut Audited) -> bool {
        match self.audit(scope, &mut |_| {}).await {
            Ok(found) => *audited = found,
            Err(error) => {
                tracing::warn!("the audit failed and will be retried: {error}");
                return false;
            }
        }
        log_failures("audit", &audited.skipped);
        self.queue_checks(Reason::Suspect, std::mem::take(&mut audited.suspect));
        !audited.skipped.values().any(|found| matches!(found, Err(Blocker::Metadata(_))))
    }

    /// Marks the ledgers that name a lost bookie.
    pub(super) async fn audit(
        &self,
        scope: &Scope,
        progress: &mut (dyn FnMut(Progress) + Send),
    ) -> Result<Audited, Error> {
        if self.registered().is_empty() {
            return Err(Error::NoBookies);
        }
        let audited = &parking_lot::Mutex::new(Audited::default());
        let audit = |id, metadata| async move {
            // The bookies are read after the metadata, so a new bookie does not look lost.
            let ledger = Ledger { id, metadata: &metadata, bookies: &self.bookies_now() };
            let (wiped, is_suspect) = self.wiped_members(ledger, scope).await?;
            if is_suspect || (scope.foreign_changes && may_lack_tail(&metadata)) {
                audited.lock().suspect.insert(id);
            }
            let missing = [self.lost_members(ledger, scope.delays), wiped].concat();
            if is_misplaced(ledger) {
                audited.lock().misplaced.insert(id);
                let task = Task { placement: true, ..Task::default() };
                // A marker that no worker can act on would stay for ever.
                if self.options().repair_placement
                    && missing.is_empty()
                    && ledger.plan(&task, None).blocked.is_none()
                {
                    self.publish(id, &[]).await?;
                }
            }
            self.report(ledger, &missing).await
        };
        let skipped = self.scan(self.all_ledgers().await?, Phase::Audit, progress, audit).await;
        let mut audited = Audited { skipped, ..std::mem::take(&mut *audited.lock()) };
        self.add_recorded_losses(&mut audited.skipped).await?;
        self.drop_outdated_refills().await?;
        self.shared.meters.audits.increment(1);
        self.set_gauges(&audited);
        Ok(audited)
    }

    /// Reads the ledgers that the gauges count again, so that a gauge falls when its cause is gone.
    async fn review(&self, audited: &mut Audited) -> Result<(), MetadataError> {
        let review = |id, metadata| async move {
            let ledger = Ledger { id, metadata: &metadata, bookies: &self.bookies_now() };
            match self.lost_members(ledger, true).as_slice() {
                [bookie, ..] if metadata.sizes().write() == 1 => {
                    Err(Blocker::SingleReplica { bookie: bookie.clone() })
                }
                lost => self.report(ledger, lost).await,
            }
        };
        let ledgers = audited.skipped.keys().copied().collect();
        let mut skipped = self.scan(ledgers, Phase::Audit, &mut |_| {}, review).await;
        self.add_recorded_losses(&mut skipped).await?;
        let review = |id, metadata| {
            let ledger = Ledger { id, metadata: &metadata, bookies: &self.bookies_now() };
            std::future::ready(Ok(is_misplaced(ledger).then_some(())))
        };
        let ledgers = std::mem::take(&mut audited.misplaced);
        let misplaced = self.scan(ledgers, Phase::Audit, &mut |_| {}, review).await;
        (audited.skipped, audited.misplaced) = (skipped, misplaced.into_keys().collect());
        self.set_gauges(audited);
        Ok(())
    }

    pub(super) fn lost_members(&self, ledger: Ledger<'_>, delays: bool) -> Vec<BookieId> {
        let is_lost =
            |bookie: &&_| ledger.is_lost(bookie) && !(delays && self.is_spared(ledger, bookie));
        let lost: Vec<_> = ledger.members().into_iter().filter(is_lost).cloned().collect();
        if ledger.metadata.sizes().write() > 1 || lost.is_empty() {
            return lost;
        }
        // Lost bookies that store no entry of the ledger put nothing at risk.
        ledger.lost_single_replica().into_iter().cloned().collect()
    }

    /// The members without a recorded instance whose wipe this daemon has seen, and whether
    /// another one may have been wiped.
    async fn wiped_members(
        &self,
        ledger: Ledger<'_>,
        scope: &Scope,
    ) -> Result<(Vec<BookieId>, bool), MetadataError> {
        let is_new = |bookie: &&_| {
            scope.new.contains_key(bookie) && ledger.metadata.instance_of(bookie).is_none()
        };
        let mut new: Vec<_> = ledger.members().into_iter().filter(is_new).cloned().collect();
        if new.is_empty() {
            return Ok((new, false));
        }
        let trust = Trust::load(self.core(), ledger.id, ledger.metadata).await?;
        if trust.created.is_none() {
            new.retain(|bookie| scope.wiped.contains(bookie));
            return Ok((new, false));
        }
        new.retain(|bookie| trust.is_newer(ledger.metadata, bookie, Some(scope.new[bookie])));
        // A single replica is recorded as lost only after a check has missed it.
        let is_certain =
            |bookie: &BookieId| scope.wiped.contains(bookie) && ledger.metadata.sizes().write() > 1;
        let (wiped, suspect): (Vec<_>, Vec<_>) = new.into_iter().partition(is_certain);
        Ok((wiped, !suspect.is_empty()))
    }

    async fn add_recorded_losses(&self, skipped: &mut Findings<()>) -> Result<(), MetadataError> {
        for ledger in self.recorded_losses().await? {
            if let Ok(None) = self.latest_metadata(ledger).await {
                self.clear_loss(ledger).await?;
            } else if let Some(found) = self.recorded_loss(ledger).await.transpose() {
                let blocker =
                    found.map_or_else(Blocker::from, |bookie| Blocker::SingleReplica { bookie });
                skipped.insert(ledger, Err(blocker));
            }
        }
        Ok(())
    }

    pub(super) fn set_gauges(&self, Audited { skipped, misplaced, .. }: &Audited) {
        let is_at_risk =
            |found: &&Result<_, _>| matches!(found, Err(Blocker::SingleReplica { .. }));
        let (meters, at_risk) = (&self.shared.meters, skipped.values().filter(is_at_risk).count());
        meters.misplaced.set(misplaced.len() as f64);
        meters.single_replica_at_risk.set(at_risk as f64);
        meters.unaudited.set((skipped.len() - at_risk) as f64);
    }

    /// Publishes a marker for `missing`, unless no other replica can exist.
    pub(super) async fn report(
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
        self.mark(ledger, missing).await?;
        Ok(None)
    }
}

fn is_misplaced(ledger: Ledger<'_>) -> bool {
    matches!(ledger.metadata.state(), LedgerState::Closed(_)) && !ledger.adheres()
}
