//! The lock on a ledger under repair.
//!
//! The lock keeps other workers away, and stops a BookKeeper bookie from garbage-collecting new
//! replicas that the metadata does not name yet. It is released by version, so a worker whose
//! session expired cannot release its successor's lock.

use std::time::Duration;

use bytes::Bytes;

use super::AutoRecovery;
use super::report::Blocker;
use crate::id::LedgerId;
use crate::metadata::underreplication::{self as format, LOCKS, lock_key};
use crate::metadata::{MetadataError, Version};

/// How often the locks are swept even though no request failed: a caller may have dropped a future.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);

/// Whether a lock's owner is a georepl worker. Java writes its host name.
pub(super) fn is_identity(owner: &str) -> bool {
    owner
        .rsplit_once('-')
        .is_some_and(|(_, id)| id.len() == 16 && u64::from_str_radix(id, 16).is_ok())
}

/// Keeps the other tasks of this instance away from a ledger's lock.
struct Claim<'a> {
    recovery: &'a AutoRecovery,
    ledger: LedgerId,
    /// Whether the store may hold a lock of this instance.
    may_be_locked: bool,
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.recovery.shared.claimed.lock().remove(&self.ledger);
        if self.may_be_locked {
            self.recovery.shared.lock_in_doubt.notify_one();
        }
    }
}

pub(super) struct Lock<'a> {
    claim: Claim<'a>,
    version: Version,
}

impl Lock<'_> {
    /// Fails if the lock has ended with its session.
    pub(super) async fn verify(&self) -> Result<(), Blocker> {
        let found = self.claim.recovery.get_latest(&lock_key(self.claim.ledger)).await?;
        found.filter(|found| found.version == self.version).map(drop).ok_or(Blocker::Interrupted)
    }

    /// If this fails, the sweep releases the lock, or the next attempt adopts it.
    pub(super) async fn release(mut self) {
        let (recovery, ledger) = (self.claim.recovery, self.claim.ledger);
        match recovery.delete(&lock_key(ledger), self.version).await {
            Err(error) if error.leaves_doubt() => {
                tracing::warn!(%ledger, %error, "cannot release the repair lock yet");
                self.claim.may_be_locked = recovery.release_own(ledger).await.is_err();
            }
            _ => self.claim.may_be_locked = false,
        }
    }
}

impl AutoRecovery {
    pub(super) async fn lock(&self, ledger: LedgerId) -> Result<Lock<'_>, Blocker> {
        let mut claim = self.claim(ledger).ok_or(Blocker::Locked)?;
        let (key, core, owner) = (lock_key(ledger), self.core(), self.owner());
        claim.may_be_locked = true;
        let created = core.metadata(&key, core.store.create_ephemeral(&key, owner.clone())).await;
        let error = match created {
            Ok(version) => return Ok(Lock { claim, version }),
            Err(error) => error,
        };
        // The lock may stem from this request or from an earlier one whose response was lost.
        match self.get_latest(&key).await? {
            Some(found) if found.value == owner => Ok(Lock { claim, version: found.version }),
            _ if error.leaves_doubt() => Err(error.into()),
            _ => {
                claim.may_be_locked = false;
                Err(Blocker::Locked)
            }
        }
    }

    /// The value of this instance's locks and votes.
    pub(super) fn owner(&self) -> Bytes {
        format::encode_owner(&self.shared.identity)
    }

    /// Releases the locks that dropped futures or failed requests of this instance have left behind.
    ///
    /// # Errors
    /// [`MetadataError`]. The locks then remain until the metadata session ends.
    pub async fn sweep_locks(&self) -> Result<(), MetadataError> {
        let mut result = Ok(());
        for name in self.children(LOCKS).await? {
            if let Some(claim) = format::ledger_of(&name).and_then(|ledger| self.claim(ledger)) {
                result = result.and(self.release_own(claim.ledger).await);
            }
        }
        result
    }

    pub(super) async fn keep_sweeping_locks(&self) {
        loop {
            let in_doubt = self.shared.lock_in_doubt.notified();
            let _ = tokio::time::timeout(SWEEP_INTERVAL, in_doubt).await;
            tokio::time::sleep(self.options().poll_interval).await;
            if self.sweep_locks().await.is_err() {
                self.shared.lock_in_doubt.notify_one();
            }
        }
    }

    pub(super) async fn release_own(&self, ledger: LedgerId) -> Result<(), MetadataError> {
        let key = lock_key(ledger);
        match self.get_latest(&key).await? {
            Some(found) if found.value == self.owner() => self.delete(&key, found.version).await,
            _ => Ok(()),
        }
    }

    fn claim(&self, ledger: LedgerId) -> Option<Claim<'_>> {
        let is_new = self.shared.claimed.lock().insert(ledger);
        is_new.then(|| Claim { recovery: self, ledger, may_be_locked: false })
    }
}
