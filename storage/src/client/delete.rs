//! Deletes a ledger once its writer can no longer acknowledge entries.

use super::{ATTEMPTS_MAX, LedgerClient};
use crate::id::LedgerId;
use crate::lease::DeletionStep;
use crate::marks;
use crate::metadata::{
    Expected, LedgerMetadata, MetadataError, Version, decode, encode, ledger_key,
};
use crate::read::READ_AGAIN_AFTER;

/// The version sent for metadata that a read did not find. The read may be stale, so only the deletion's result counts.
const UNSEEN: Version = Version(0);

impl LedgerClient {
    /// Deletes a ledger's metadata and its under-replication marker, in any state. The bookies drop the entries later.
    /// Deleting a ledger that does not exist succeeds. If the future is dropped, call it again.
    ///
    /// The ledger's writer acknowledges nothing after this returns. If the writer is in another process and did not
    /// close the ledger, the call waits for its writer lease to expire: 10 s by default.
    ///
    /// # Errors
    /// [`MetadataError`]. The outcome is then unknown, and the call may be repeated.
    pub async fn delete(&self, ledger: LedgerId) -> Result<(), MetadataError> {
        self.delete_if(ledger, |_| true).await.map(drop)
    }

    /// Like [`delete`](Self::delete), but only if `allow` accepts the metadata, which is `None` if it cannot be decoded.
    /// Returns whether the ledger is gone.
    ///
    /// # Errors
    /// As [`delete`](Self::delete).
    #[doc(hidden)]
    pub async fn delete_if(
        &self,
        ledger: LedgerId,
        mut allow: impl FnMut(Option<&LedgerMetadata>) -> bool + Send,
    ) -> Result<bool, MetadataError> {
        let (core, key) = (&*self.core, ledger_key(ledger));
        let mut attempts = 1..=ATTEMPTS_MAX;
        let mut lease_expired = false;
        loop {
            let found = core.metadata(&key, core.store.get(&key)).await?;
            let version = found.as_ref().map_or(UNSEEN, |found| found.version);
            let mut step = DeletionStep::Delete;
            if let Some(found) = &found {
                let metadata = decode(&found.value).ok();
                if !allow(metadata.as_ref()) {
                    return Ok(false);
                }
                core.leases.revoke(ledger);
                if let Some(metadata) = metadata.filter(|_| !lease_expired) {
                    step = DeletionStep::next(&metadata, core.leases.holder());
                }
            }
            let error = match step {
                DeletionStep::StopRenewals(fenced) => {
                    let put = core.store.put(&key, encode(&fenced), Expected::Version(version));
                    let Err(error) = core.metadata(&key, put).await else { continue };
                    error
                }
                DeletionStep::Wait(delay) => {
                    tracing::info!(%ledger, ?delay, "deletion waits for the writer's lease");
                    tokio::time::sleep(delay).await;
                    lease_expired = true;
                    continue;
                }
                DeletionStep::Delete => {
                    let delete = core.store.delete(&key, version);
                    let Err(error) = core.metadata(&key, delete).await else { break };
                    error
                }
            };
            match error {
                MetadataError::NotFound { .. } => break,
                MetadataError::NotAuthorized { .. } => return Err(error),
                _ if attempts.next().is_none() => return Err(error),
                // The store lags.
                MetadataError::VersionConflict { .. } if found.is_none() => {
                    tokio::time::sleep(READ_AGAIN_AFTER).await;
                }
                MetadataError::VersionConflict { .. } | MetadataError::Unavailable { .. } => {}
            }
        }
        // Second, so that an existing ledger never loses its marker.
        marks::remove(core, ledger).await.map(|()| true)
    }

    /// Whether deleting this ledger has to wait for the lease of a writer in another process.
    #[must_use]
    #[doc(hidden)]
    pub fn deletion_waits(&self, metadata: &LedgerMetadata) -> bool {
        DeletionStep::next(metadata, self.core.leases.holder()) != DeletionStep::Delete
    }
}
