//! Visits the metadata of many ledgers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::{StreamExt, stream};

use super::AutoRecovery;
use super::report::{Blocker, Phase, Progress};
use crate::id::LedgerId;
use crate::metadata::{LedgerMetadata, MetadataError};
use crate::read::RecordError;

/// How many ledgers' metadata is read at once.
pub(super) const READS_IN_FLIGHT: usize = 128;

/// Listing millions of ledgers takes many requests, each with its own timeout.
const LIST_TIMEOUT: Duration = Duration::from_secs(10 * 60);

/// The ledgers for which a scan had a result or a failure.
pub(super) type Findings<T> = BTreeMap<LedgerId, Result<T, Blocker>>;

impl AutoRecovery {
    pub(super) async fn all_ledgers(&self) -> Result<BTreeSet<LedgerId>, MetadataError> {
        let listed =
            tokio::time::timeout(LIST_TIMEOUT, self.core().store.children("ledgers")).await;
        let reason = format!("no response within {LIST_TIMEOUT:?}");
        let names =
            listed.map_err(|_| MetadataError::Unavailable { key: "ledgers".into(), reason })??;
        Ok(names.into_iter().filter_map(|name| LedgerId::of_name(&name)).collect())
    }

    /// Calls `visit` with the metadata of each ledger that exists. A ledger that fails does not
    /// stop the scan.
    pub(super) async fn scan<T, F: Future<Output = Result<Option<T>, Blocker>>>(
        &self,
        ledgers: BTreeSet<LedgerId>,
        phase: Phase,
        progress: &mut (dyn FnMut(Progress) + Send),
        visit: impl Fn(LedgerId, LedgerMetadata) -> F,
    ) -> Findings<T> {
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
        findings
    }
}

/// Logs the ledgers that a scan could not handle.
pub(super) fn log_failures<T>(scan: &str, findings: &Findings<T>) {
    for (ledger, found) in findings {
        if let Err(blocker) = found {
            tracing::warn!(%ledger, "the {scan} skipped a ledger: {blocker}");
        }
    }
}
