//! Runs the auditor and the worker: continuously, or once.
//!
//! The daemon polls the metadata store, which costs a few reads per interval and cannot lose an
//! event. Its own changes wake it at once.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::sync::watch;

use super::AutoRecovery;
use super::auditor::Audited;
use super::check_queue::Closes;
use super::losses::{Losses, Scope};
use super::plan::Task;
use super::report::{Error, Progress, Report};
use super::scan::Findings;
use super::store::{LAST_CHECK, Settings};
use crate::id::LedgerId;
use crate::metadata::Versioned;

/// The shortest pause between two polls.
const PAUSE_MIN: Duration = Duration::from_millis(20);

/// What the last poll found.
#[derive(Clone, Debug, Default)]
pub(super) struct View {
    pub(super) settings: Settings,
    pub(super) elected: bool,
    pub(super) last_check: Option<Versioned>,
    pub(super) marked: Arc<BTreeSet<LedgerId>>,
}

impl View {
    pub(super) const fn is_auditing(&self) -> bool {
        self.elected && self.settings.enabled
    }
}

impl AutoRecovery {
    /// Runs for auditor and repairs marked ledgers until `stop` completes. It then interrupts its
    /// repairs and releases its locks and its vote. Failures are logged and retried.
    pub async fn run(&self, stop: impl Future<Output = ()>) {
        let (sender, view) = watch::channel(View::default());
        self.shared.losses.send_replace(Losses::starting());
        let tracker = self.keep_tracking_losses(view.clone());
        let auditor = self.audit_while_elected(view.clone());
        let until_stopped = async {
            tokio::select! {
                biased;
                () = stop => {}
                () = self.keep_polling(sender) => {}
                () = self.keep_sweeping_locks() => {}
                () = tracker => {}
                () = auditor => {}
            }
        };
        futures::join!(until_stopped, self.work(view));
        self.shared.losses.send_replace(Losses::default());
        self.set_elected(false);
        if let (Err(error), _) | (_, Err(error)) = futures::join!(self.sweep_locks(), self.resign())
        {
            tracing::warn!(%error, "locks and vote remain until the metadata session ends");
        }
    }

    /// Audits once, without election and lost-bookie delay, and repairs every marked ledger.
    ///
    /// # Errors
    /// [`Error`]. Ledgers that could not be repaired are in the report.
    pub async fn run_once(
        &self,
        mut progress: impl FnMut(Progress) + Send,
    ) -> Result<Report, Error> {
        self.once(false, &mut progress).await
    }

    /// Like [`run_once`](Self::run_once), and also reads replicas to find missing and corrupt ones.
    ///
    /// # Errors
    /// As [`run_once`](Self::run_once).
    pub async fn check_and_run_once(
        &self,
        mut progress: impl FnMut(Progress) + Send,
    ) -> Result<Report, Error> {
        self.once(true, &mut progress).await
    }

    fn once<'a>(
        &'a self,
        check: bool,
        progress: &'a mut (dyn FnMut(Progress) + Send),
    ) -> BoxFuture<'a, Result<Report, Error>> {
        Box::pin(async move {
            self.require_enabled().await?;
            // The check comes first, because it clears the losses that an operator has repaired.
            let mut skipped = Findings::new();
            if check {
                skipped = self.check(self.all_ledgers().await?, progress).await?;
            }
            let new = self.registered().iter().map(|it| (it.id.clone(), it.instance)).collect();
            let scope = Scope { new, foreign_changes: true, ..Scope::default() };
            let mut audited = self.audit(&scope, progress).await?;
            audited.suspect.extend(self.recorded_unverified().await?);
            if !check && !audited.suspect.is_empty() {
                skipped = self.check(audited.suspect, progress).await?;
            }
            skipped.extend(audited.skipped);
            let mut report = Report::default();
            self.settle(&self.marked().await?, &Task::default(), &mut report, progress).await;
            report
                .blocked
                .extend(skipped.into_iter().filter_map(|(id, found)| Some((id, found.err()?))));
            // A full check has read whatever a marker or a record can report.
            if !(check && self.options().check_every_entry) {
                self.require_complete(report.blocked.is_empty()).await?;
            }
            Ok(report)
        })
    }

    fn keep_polling(&self, view: watch::Sender<View>) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let (mut vote, mut failing) = (None, false);
            loop {
                let started = self.now();
                match self.poll(&mut vote).await {
                    Ok(latest) => {
                        if latest.elected != view.borrow().elected {
                            tracing::info!(
                                elected = latest.elected,
                                "the auditor election has changed"
                            );
                        }
                        self.set_elected(latest.elected);
                        self.shared.meters.marked.set(latest.marked.len() as f64);
                        view.send_replace(latest);
                        failing = false;
                    }
                    Err(error) if !std::mem::replace(&mut failing, true) => {
                        tracing::warn!(
                            "AutoRecovery cannot read its state and keeps trying: {error}"
                        );
                    }
                    Err(_) => {}
                }
                // A long list of markers makes polls slow. They get at most a fifth of the time.
                let interval = self.options().poll_interval;
                let pause = (self.now().saturating_since(started) * 4).min(interval).max(PAUSE_MIN);
                tokio::time::sleep(pause).await;
                let changed = self.shared.changed.notified();
                let _ = tokio::time::timeout(interval.saturating_sub(pause), changed).await;
            }
        })
    }

    /// Only the auditor's gauges count ledgers, so that a former auditor raises no stale alert.
    fn set_elected(&self, elected: bool) {
        self.shared.meters.is_auditor.set(u8::from(elected));
        if !elected {
            self.set_gauges(&Audited::default());
            self.shared.meters.unverified.set(0.0);
            *self.shared.closes.lock() = Closes::default();
        }
    }

    async fn poll(&self, vote: &mut Option<String>) -> Result<View, Error> {
        if vote.is_none() {
            self.require_known_layout().await?;
        }
        let elected = self.campaign(vote).await?;
        let settings = self.settings().await?;
        let last_check = if elected { self.get(LAST_CHECK).await? } else { None };
        Ok(View { settings, elected, last_check, marked: Arc::new(self.marked().await?) })
    }
}
