//! Watches a running replicator, and records its stalls.

use std::time::Duration;

use georepl_replicator::{Diagnosis, Reason, Replicator, StopReason};
use tokio::time::sleep;

use super::assess::can_start;
use super::replication::Replication;
use super::stall;

/// A busy replicator changes with every batch. Changes within this time cause one check.
const DEBOUNCE: Duration = Duration::from_millis(200);
const BACKLOG_INTERVAL: Duration = Duration::from_secs(5);

/// Returns when the replicator has crashed, or when it is blocked and `until_blocked` is set.
/// Records stalls as they happen, because the process may be killed. It needs no timer while the
/// replicator waits for entries. If an earlier replicator `may_have_record`, the first progress removes it.
pub(super) async fn run<F: Future<Output = ()>>(
    write: impl Fn(Option<Reason>) -> F,
    (replicator, replication): (&Replicator, &Replication),
    until_blocked: bool,
    mut may_have_record: bool,
) -> Diagnosis {
    let mut recorded: Option<Reason> = None;
    loop {
        let changed = replicator.changed();
        let diagnosis = replicator.diagnose();
        let why = diagnosis.why.clone();
        replication.report_losses();
        let mut is_outdated = false;
        let record = match &why.reason {
            // A seek clears the cause of a stop and leaves the replicator stopped.
            _ if can_start(&why) => {
                replicator.start();
                recorded.clone()
            }
            _ if stall::has_crashed(&why) => return diagnosis,
            _ if stall::is_blocked(&why) && until_blocked => return diagnosis,
            reason if stall::is_blocked(&why) => Some(reason.clone()),
            // The details change with each attempt, except for a refusal of the remote.
            reason if stall::is_prolonged(&why) => {
                let same_kind = recorded.clone().filter(|old| {
                    old.name() == reason.name() && !matches!(old, Reason::RemoteNotWritable { .. })
                });
                same_kind.or_else(|| Some(reason.clone()))
            }
            Reason::AwaitingReceipts { .. }
            | Reason::RateLimited
            | Reason::Reading
            | Reason::WaitingForEntries => {
                is_outdated = std::mem::take(&mut may_have_record);
                None
            }
            _ => recorded.clone(),
        };
        if record != recorded || is_outdated {
            write(record.clone()).await;
            recorded = record;
        }
        sleep(DEBOUNCE).await;
        // A stopped replicator does not notice the entry that blocks it.
        let poll = matches!(why.reason, Reason::Stopped(StopReason::RemoteTerminated(_)))
            .then_some(BACKLOG_INTERVAL)
            .filter(|_| why.backlog == 0);
        match stall::until_prolonged(&why).filter(|left| !left.is_zero()).or(poll) {
            Some(left) => drop(tokio::time::timeout(left, changed).await),
            None => changed.await,
        }
    }
}
