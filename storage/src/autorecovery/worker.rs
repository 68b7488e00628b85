//! Runs attempts on several ledgers at once: for ever in the daemon, or until a given set is settled.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use fastrand::Rng;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use tokio::sync::watch;

use super::AutoRecovery;
use super::daemon::View;
use super::plan::Task;
use super::queue::{Queue, Ticket};
use super::report::{Blocker, Phase, Progress, Repaired, Report};
use super::store::Attempt;
use crate::backoff::Backoff;
use crate::id::LedgerId;
use crate::time::Time;

const RETRY_DELAY_FIRST: Duration = Duration::from_secs(1);

/// How often a single run or a decommission attempts a ledger, not counting other workers' locks.
const ATTEMPTS_MAX: u32 = 4;

impl AutoRecovery {
    /// Repairs marked ledgers until the view's sender is dropped, and then releases its locks.
    pub(super) fn work(&self, mut view: watch::Receiver<View>) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let mut registry = self.registry();
            let mut queue = Queue::new(Rng::new());
            let (mut running, mut forgetting) = (FuturesUnordered::new(), FuturesUnordered::new());
            let mut settings = view.borrow().settings;
            // Counts the events that can unblock a ledger, so that one during an attempt is not lost.
            let mut events = 0_u64;
            loop {
                let has_room =
                    |running| settings.enabled && running < self.options().concurrency.get();
                while has_room(running.len())
                    && let Some(ticket) = queue.take(self.now())
                {
                    let (view, events) = (view.clone(), events);
                    running.push(async move { (self.attempt_marked(ticket, view).await, events) });
                }
                let due = queue.next_due().filter(|_| has_room(running.len()));
                tokio::select! {
                    biased;
                    changed = view.changed() => {
                        if changed.is_err() {
                            break;
                        }
                        let View { settings: latest, marked, .. } = view.borrow_and_update().clone();
                        let gone = queue.replace(&marked).into_iter().filter(|gone| gone.failures > 0);
                        forgetting.extend(gone.map(|gone| self.forget_attempt(gone.ledger)));
                        if std::mem::replace(&mut settings, latest) != latest {
                            events += 1;
                            queue.retry_all(self.now());
                        }
                    }
                    Ok(()) = registry.changed() => {
                        events += 1;
                        queue.retry_all(self.now());
                    }
                    Some(((ticket, retry), events_before)) = running.next() => match retry {
                        Some(_) if events > events_before => queue.retry(ticket, self.now()),
                        Some(due) => queue.retry(ticket, due),
                        None => queue.finish(&ticket),
                    },
                    Some(()) = forgetting.next() => {}
                    () = self.sleep_until(due) => {}
                }
            }
            while running.next().await.is_some() {}
        })
    }

    /// Returns when to try again, if at all.
    async fn attempt_marked(
        &self,
        mut ticket: Ticket,
        mut view: watch::Receiver<View>,
    ) -> (Ticket, Option<Time>) {
        let ledger = ticket.ledger;
        let stop = async move { drop(view.wait_for(|view| !view.settings.enabled).await) };
        let blocker = match self.attempt(ledger, Task::default(), &mut ticket.history, stop).await {
            Ok(_) | Err(Blocker::SingleReplica { .. }) => {
                if ticket.failures > 0 {
                    self.forget_attempt(ledger).await;
                }
                return (ticket, None);
            }
            Err(blocker) => blocker,
        };
        ticket.failures += 1;
        let due = self.retry_time(&ticket, &blocker);
        let delay = due.saturating_since(self.now());
        match blocker {
            Blocker::Locked | Blocker::Interrupted => return (ticket, Some(due)),
            Blocker::GracePeriod { .. } | Blocker::StillOpen => {
                tracing::debug!(%ledger, "{blocker}")
            }
            _ => tracing::warn!(%ledger, retry_in = ?delay, "cannot repair the ledger: {blocker}"),
        }
        let next = SystemTime::now() + delay;
        let attempt = Attempt { next, code: blocker.code().into(), reason: blocker.to_string() };
        self.record_attempt(ledger, &attempt).await;
        (ticket, Some(due))
    }

    fn retry_time(&self, ticket: &Ticket, blocker: &Blocker) -> Time {
        match (blocker, &ticket.history.grace) {
            (Blocker::GracePeriod { .. }, Some((_, ends))) => *ends,
            _ => {
                let longest = self.options().retry_delay_max.max(RETRY_DELAY_FIRST);
                self.now() + Backoff { first: RETRY_DELAY_FIRST, longest }.delay(ticket.failures)
            }
        }
    }

    /// Attempts `ledgers` until each is repaired or blocked, and adds the results to `report`.
    pub(super) async fn settle(
        &self,
        ledgers: &BTreeSet<LedgerId>,
        task: &Task,
        report: &mut Report,
        progress: &mut (dyn FnMut(Progress) + Send),
    ) {
        let mut queue = Queue::new(Rng::new());
        queue.replace(ledgers);
        let mut running = FuturesUnordered::new();
        let mut state = Progress { phase: Phase::Repair, done: 0, total: ledgers.len() as u64 };
        let mut progressed = self.now();
        progress(state);
        while state.done < state.total {
            let has_room = |running| running < self.options().concurrency.get();
            while has_room(running.len())
                && let Some(mut ticket) = queue.take(self.now())
            {
                running.push(async move {
                    let (task, stop) = (task.clone(), std::future::pending());
                    (self.attempt(ticket.ledger, task, &mut ticket.history, stop).await, ticket)
                });
            }
            let due = queue.next_due().filter(|_| has_room(running.len()));
            let (result, mut ticket) = tokio::select! {
                biased;
                Some(finished) = running.next() => finished,
                () = self.sleep_until(due) => continue,
            };
            let now = self.now();
            match result {
                Err(Blocker::Locked) if now < progressed + self.options().lock_timeout => {
                    queue.retry(ticket, now + self.options().poll_interval);
                    continue;
                }
                Err(blocker)
                    if ticket.failures + 1 < ATTEMPTS_MAX
                        && (blocker.is_transient()
                            || matches!(blocker, Blocker::GracePeriod { .. })) =>
                {
                    ticket.failures += 1;
                    let due = self.retry_time(&ticket, &blocker);
                    queue.retry(ticket, due);
                    continue;
                }
                Err(blocker) => drop(report.blocked.insert(ticket.ledger, blocker)),
                Ok(repaired) => {
                    progressed = now;
                    report.blocked.remove(&ticket.ledger);
                    let copied_earlier =
                        repaired == Repaired::Healthy && ticket.history.bytes_copied > 0;
                    if repaired == Repaired::Restored || copied_earlier {
                        report.repaired.push(ticket.ledger);
                    }
                }
            }
            report.bytes_copied += ticket.history.bytes_copied;
            state.done += 1;
            progress(state);
        }
        report.repaired.sort_unstable();
        report.repaired.dedup();
        if let Err(error) = self.sweep_locks().await {
            tracing::warn!(%error, "cannot look for leftover repair locks");
        }
    }
}
