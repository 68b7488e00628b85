//! The task behind a replication. It runs one replicator after another.

use std::sync::Arc;
use std::time::Duration;

use georepl_cursor::{ManagedCursor, ManagedLedger};
use georepl_replicator::{Reason, Replicator, ReplicatorConfig, Why};
use tokio::time::sleep;

use super::options::Options;
use super::remote::Remote;
use super::replication::{Finish, Replication};
use super::slots::Slot;
use super::{lookup, loss, stall, stops};
use crate::error::Error;
use crate::region::Region;

/// How long a stop waits for receipts. The next start resolves what is still in flight then.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);
const RESTART_DELAY: Duration = Duration::from_secs(1);
/// A busy replicator changes with every batch. Changes within this time cause one check.
const DEBOUNCE: Duration = Duration::from_millis(200);

pub(super) struct Supervisor {
    pub(super) region: Arc<Region>,
    pub(super) remote: Remote,
    pub(super) config: ReplicatorConfig,
    pub(super) options: Options,
    pub(super) replication: Replication,
}

/// Why one replicator ended.
enum Outcome {
    Drained,
    Stopped,
    /// An operator has to act.
    Blocked(String),
    /// It did not start or lost its cursor. A new replicator may succeed.
    Crashed(String),
}

/// Finishes the replication when its task ends, also by a panic or a runtime shutdown.
struct FinishOnDrop {
    replication: Replication,
    slot: Option<Slot>,
    finish: Option<Finish>,
}

impl Drop for FinishOnDrop {
    fn drop(&mut self) {
        // A caller that has seen the end can start the replication again at once.
        drop(self.slot.take());
        if self.finish.is_none() {
            self.replication.fail("the replication task panicked or was cancelled".to_owned());
        }
        self.replication.finish(self.finish.unwrap_or(Finish::StoppedOrFailed));
    }
}

impl Supervisor {
    pub(super) fn spawn(self, slot: Slot) {
        let replication = self.replication.clone();
        let guard = FinishOnDrop { replication, slot: Some(slot), finish: None };
        tokio::spawn(async move {
            let mut guard = guard;
            guard.finish = Some(self.run().await);
        });
    }

    async fn run(self) -> Finish {
        loop {
            match self.run_replicator().await {
                Outcome::Drained => return Finish::Drained,
                Outcome::Stopped => return Finish::StoppedOrFailed,
                Outcome::Crashed(reason) if !self.options.until_drained => {
                    self.replication.fail(reason);
                }
                Outcome::Blocked(reason) | Outcome::Crashed(reason) => {
                    self.replication.fail(reason);
                    return Finish::StoppedOrFailed;
                }
            }
            tokio::select! {
                () = sleep(RESTART_DELAY) => {}
                () = self.replication.stop_requested() => return Finish::StoppedOrFailed,
            }
        }
    }

    /// Runs one replicator, closes its cursor, and records why it stopped.
    async fn run_replicator(&self) -> Outcome {
        let started = tokio::select! {
            started = Box::pin(self.start()) => started,
            // The region completes the opening by itself.
            () = self.replication.stop_requested() => {
                Err(Error::other("stopped while the topic was being opened; start it again"))
            }
        };
        let (cursor, replicator) = match started {
            Ok(started) => started,
            Err(error) => return Outcome::Crashed(error.to_string()),
        };
        let outcome = tokio::select! {
            biased;
            outcome = drain(&replicator), if self.options.until_drained => outcome,
            () = self.replication.stop_requested() => match replicator.why() {
                why if stall::is_blocked(&why) => Outcome::Blocked(why.to_string()),
                _ => Outcome::Stopped,
            },
            outcome = self.monitor(cursor.ledger(), &replicator) => outcome,
        };
        // After the shutdown, the reason is only "stopped".
        let why = replicator.why();
        replicator.shutdown(SHUTDOWN_TIMEOUT).await;
        let closed = cursor.close().await;
        let why = Why { backlog: cursor.backlog(), ..why };
        self.replication.detach(&why);
        let reason = why.reason.to_string();
        let (outcome, reason) = match (outcome, closed) {
            (Outcome::Drained | Outcome::Stopped, Err(error)) => {
                (Outcome::Blocked(error.to_string()), Some(error.to_string()))
            }
            (outcome @ (Outcome::Drained | Outcome::Stopped), Ok(())) => {
                let unfinished = why.backlog > 0 || cursor.progress().releases();
                (outcome, unfinished.then_some(reason))
            }
            (Outcome::Blocked(message), _) => {
                (Outcome::Blocked(loss::with_unrecoverable(message, &cursor)), Some(reason))
            }
            (outcome @ Outcome::Crashed(_), _) => (outcome, Some(reason)),
        };
        stops::record(cursor.ledger(), self.remote.name(), reason.as_deref()).await;
        outcome
    }

    async fn start(&self) -> Result<(Arc<ManagedCursor>, Replicator), Error> {
        let Self { region, remote, config, options, replication } = self;
        let _permit = remote.starts.acquire().await;
        let topic = lookup::open_topic(region, &config.topic).await?;
        if let Some(name) = &remote.provisional_name {
            stops::record(topic.ledger(), name, None).await;
        }
        if options.until_drained
            && let Some(diagnostics) = &remote.diagnostics
            && let Err(error) = diagnostics.preflight(&config.topic).await
        {
            stops::record(topic.ledger(), remote.name(), Some(&error.to_string())).await;
            return Err(error);
        }
        let cursor = lookup::open_cursor(topic.ledger(), remote.name()).await?;
        let replicator = Replicator::new(config.clone(), cursor.clone(), remote.producer.clone());
        let replicator = replicator.await.map_err(Error::other)?;
        replicator.start();
        replication.attach(replicator.clone(), remote.diagnostics.clone());
        Ok((cursor, replicator))
    }

    /// Reacts to the replicator's changes until it must be replaced or stopped. Records stalls as
    /// they happen, because the process may be killed. An idle replicator needs no timer.
    async fn monitor(&self, ledger: &ManagedLedger, replicator: &Replicator) -> Outcome {
        let mut recorded: Option<Reason> = None;
        loop {
            let changed = replicator.changed();
            let why = replicator.why();
            let record = match &why.reason {
                // A seek clears the cause of a stop and leaves the replicator stopped.
                _ if stall::can_start(&why) => {
                    replicator.start();
                    recorded.clone()
                }
                _ if stall::has_crashed(&why) => return Outcome::Crashed(why.to_string()),
                reason if stall::is_blocked(&why) => match self.options.stop_when_blocked {
                    true => return Outcome::Blocked(why.to_string()),
                    false => Some(reason.clone()),
                },
                // The details change with each attempt, so only a new kind of reason is recorded.
                reason if stall::is_prolonged(&why) => {
                    let same_kind = recorded.clone().filter(|old| old.name() == reason.name());
                    same_kind.or_else(|| Some(reason.clone()))
                }
                Reason::AwaitingReceipts { .. }
                | Reason::RateLimited
                | Reason::Reading
                | Reason::WaitingForEntries => None,
                _ => recorded.clone(),
            };
            if record != recorded {
                let text = record.as_ref().map(Reason::to_string);
                stops::record(ledger, self.remote.name(), text.as_deref()).await;
                recorded = record;
            }
            sleep(DEBOUNCE).await;
            match stall::until_prolonged(&why).filter(|left| !left.is_zero()) {
                Some(left) => drop(tokio::time::timeout(left, changed).await),
                None => changed.await,
            }
        }
    }
}

async fn drain(replicator: &Replicator) -> Outcome {
    if let Err(ended) = replicator.drained().await {
        return Outcome::Crashed(ended.reason.to_string());
    }
    stall::handshake(replicator).await.map_or_else(Outcome::Blocked, |()| Outcome::Drained)
}
