//! Resumes appends after a storage outage, without closing the topic or its cursors.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use georepl_storage::{Backoff, LedgerId};

use super::{Inner, Intake, ManagedLedger, OpenError, Progress, Refusal, State, now_ms};

/// An append to a failed topic waits for the next attempt, so the delay stays short.
const RETRY: Backoff =
    Backoff { first: Duration::from_millis(20), longest: Duration::from_secs(1) };

/// What a topic tracks in order to resume.
pub(super) struct Outage {
    /// False once the topic is closed or terminated, or its runtime has stopped.
    pub(super) may_resume: bool,
    /// The topic is being closed, and stops waiting for the leases of earlier writers.
    pub(super) closing: bool,
    /// Empty ledgers that left the chain, until the metadata has marked them for deletion.
    pub(super) empty_ledgers: Vec<LedgerId>,
    /// Has one clone for each append error that its caller has not received yet.
    unseen_errors: Weak<()>,
}

impl Outage {
    pub(super) const fn new(may_resume: bool) -> Self {
        Self { may_resume, closing: false, empty_ledgers: Vec::new(), unseen_errors: Weak::new() }
    }

    /// The topic does not resume while the token exists. Otherwise a pipelining publisher could append after a gap.
    pub(super) fn error_token(&mut self) -> Arc<()> {
        let token = self.unseen_errors.upgrade().unwrap_or_default();
        self.unseen_errors = Arc::downgrade(&token);
        token
    }
}

impl State {
    pub(super) const fn is_resuming(&self) -> bool {
        self.outage.may_resume
            && matches!(self.intake, Intake::Refused(Refusal::WriteFailed { .. }))
    }

    pub(super) fn start_writing(&mut self) {
        if let Some(current) = &mut self.current {
            current.progress = Progress::Writing;
        }
    }
}

impl ManagedLedger {
    /// A number that changes when appends fail, and again when they resume. Within one epoch, an append succeeds only
    /// if all appends queued before it succeeded. A caller that tracks the topic's contents, for example to
    /// deduplicate, reads the topic's end again when the epoch changes.
    pub fn write_epoch(&self) -> u64 {
        self.0.epoch.load(Ordering::Acquire)
    }

    /// Why the topic refuses appends until it is opened again. `None` if it accepts them or will resume by itself.
    pub fn lasting_refusal(&self) -> Option<Refusal> {
        let state = self.0.state.lock();
        match &state.intake {
            Intake::Refused(refusal) if !state.is_resuming() => Some(refusal.clone()),
            Intake::Open | Intake::Refused(_) => None,
        }
    }

    /// Returns the [epoch](Self::write_epoch) in which the topic accepts appends. After a storage failure the topic
    /// retries at least once a second, and this call waits for the next attempt. Cancel-safe.
    ///
    /// # Errors
    /// Why the topic still refuses appends.
    pub async fn resumed(&self) -> Result<u64, Refusal> {
        let attempt = self.0.lifecycle.notified();
        if self.0.state.lock().is_resuming() {
            attempt.await;
        }
        match &self.0.state.lock().intake {
            Intake::Open => Ok(self.write_epoch()),
            Intake::Refused(refusal) => Err(refusal.clone()),
        }
    }

    /// The epoch, if appends have failed and all their outcomes are known. The topic's end is then fixed in that epoch.
    #[doc(hidden)]
    pub fn stalled_epoch(&self) -> Option<u64> {
        let state = self.0.state.lock();
        (state.is_resuming() && state.current.is_none()).then(|| self.write_epoch())
    }

    pub(crate) async fn closing(&self) {
        self.0.closing().await;
    }
}

impl Inner {
    pub(super) async fn closing(&self) {
        loop {
            let changed = self.lifecycle.notified();
            if self.state.lock().outage.closing {
                return;
            }
            changed.await;
        }
    }

    pub(super) fn stale_permit(&self) -> Refusal {
        self.write_failed("an earlier append failed after this one was reserved")
    }

    pub(super) fn start_resuming(self: &Arc<Self>) {
        self.floor_moved.notify_waiters();
        self.runtime.spawn(Retries(Arc::downgrade(self)).run());
    }

    /// Closes the failed ledger and starts a new one.
    async fn try_resume(self: &Arc<Self>) -> Result<(), Refusal> {
        let mut record = self.record.lock().await;
        if !self.state.lock().is_resuming() {
            return Ok(());
        }
        if let Some(writer) = self.writer() {
            let end = self.end_ledger(&writer).await?;
            let mut state = self.state.lock();
            // Appends that failed with an unknown outcome may have been stored.
            let more = state.beyond_confirmed(writer.id(), end);
            let more = more.map_err(|elsewhere| self.closed_elsewhere(elsewhere))?;
            let confirmed_bytes = state.chain.ledgers().next_back().map_or(0, |info| info.bytes);
            state.chain.confirm(more, end.length.saturating_sub(confirmed_bytes));
            state.chain.close_last();
            state.closed_at_ms.insert(writer.id(), now_ms());
            state.current = None;
            self.end.store(state.chain.end().get(), Ordering::Release);
            drop(state);
            self.wake_cursors();
        }
        self.check_capacity(&record)?;
        let next = match self.create_ledger().await {
            Ok(next) => next,
            Err(error) => {
                self.release_last_ledger().await;
                return Err(self.write_failed(error));
            }
        };
        self.list_ledger(&mut record, next).await.map_err(|error| match error {
            OpenError::Metadata(error) => self.refusal_for(&error),
            other => self.write_failed(other),
        })?;
        let mut state = self.state.lock();
        if state.is_resuming() {
            tracing::info!(topic = &*self.topic, "appends have resumed");
            state.start_writing();
            (state.intake, state.failed_in_row) = (Intake::Open, 0);
            self.epoch.fetch_add(1, Ordering::AcqRel);
            drop(state);
            self.start_deleting();
            self.let_go();
        }
        Ok(())
    }

    /// Lets trimming delete an expired last ledger, which may be what fills the disk. An unused ID
    /// takes its place as an empty ledger. The caller has locked the record.
    async fn release_last_ledger(self: &Arc<Self>) {
        let floor = self.backlog_start();
        let is_expired = {
            let state = self.state.lock();
            let expired = state.expired_but(0, floor, &state.retention, now_ms());
            expired == state.chain.ledgers().len()
                && state.chain.ledgers().next_back().is_some_and(|last| last.entries > 0)
        };
        if is_expired && let Ok(ledger) = self.store.allocate_ledger_id().await {
            let mut state = self.state.lock();
            if state.chain.push_closed(ledger, 0, 0).is_ok() {
                state.closed_at_ms.insert(ledger, now_ms());
            }
            drop(state);
            self.let_go();
        }
    }
}

/// The task that retries. If its runtime drops it, the failure becomes permanent, so that no append waits for ever.
struct Retries(Weak<Inner>);

impl Retries {
    async fn run(mut self) {
        for delay in RETRY.delays() {
            tokio::time::sleep(delay).await;
            let Some(topic) = self.0.upgrade() else { break };
            let seen = topic.state.lock().outage.unseen_errors.strong_count() == 0;
            let mut again = !seen && topic.state.lock().is_resuming();
            if seen && let Err(refusal) = topic.try_resume().await {
                let mut state = topic.state.lock();
                again = state.is_resuming() && matches!(refusal, Refusal::WriteFailed { .. });
                if again {
                    state.intake = Intake::Refused(refusal);
                } else {
                    drop(state);
                    topic.fail(refusal);
                }
            }
            topic.lifecycle.notify_waiters();
            if !again {
                break;
            }
        }
        self.0 = Weak::new();
    }
}

impl Drop for Retries {
    fn drop(&mut self) {
        if let Some(topic) = self.0.upgrade() {
            topic.state.lock().outage.may_resume = false;
            topic.stop_waiting();
        }
    }
}
