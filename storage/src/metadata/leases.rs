//! The leases of the ledger writers that share one metadata store handle.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use crate::id::LedgerId;

/// The [leases](crate::lease) that a deleter can revoke without waiting. Clones share the same leases.
#[derive(Clone, Debug)]
pub struct WriterLeases {
    duration: Option<Duration>,
    holder: u64,
    revoked: Arc<Mutex<BTreeMap<LedgerId, Arc<AtomicBool>>>>,
}

impl WriterLeases {
    /// How long a lease lasts by default. A writer stops acknowledging after this long without the metadata store.
    pub const DURATION: Duration = Duration::from_secs(8);

    /// For a store that only this process can use. Its leases need no renewal and no clock.
    #[must_use]
    pub fn exclusive() -> Self {
        Self { duration: None, holder: 0, revoked: Arc::default() }
    }

    /// For a store through which other processes can delete ledgers.
    #[must_use]
    pub fn shared(duration: Duration) -> Self {
        Self { duration: Some(duration), holder: fastrand::u64(1..), revoked: Arc::default() }
    }

    pub(crate) const fn duration(&self) -> Option<Duration> {
        self.duration
    }

    pub(crate) const fn holder(&self) -> u64 {
        self.holder
    }

    /// Registers a writer. Call it before the ledger exists, so that no deletion can miss the writer.
    pub(crate) fn grant(&self, ledger: LedgerId) -> Grant {
        let revoked = self.revoked.lock().entry(ledger).or_default().clone();
        Grant { leases: self.clone(), ledger, revoked }
    }

    /// Whether the ledger has a running writer in this process.
    pub(crate) fn has_writer(&self, ledger: LedgerId) -> bool {
        self.revoked.lock().contains_key(&ledger)
    }

    pub(crate) fn revoke(&self, ledger: LedgerId) {
        if let Some(revoked) = self.revoked.lock().get(&ledger) {
            revoked.store(true, Ordering::SeqCst);
        }
    }
}

/// One writer's registration.
pub(crate) struct Grant {
    leases: WriterLeases,
    ledger: LedgerId,
    revoked: Arc<AtomicBool>,
}

impl Grant {
    pub(crate) const fn ledger(&self) -> LedgerId {
        self.ledger
    }

    pub(crate) fn is_revoked(&self) -> bool {
        self.revoked.load(Ordering::SeqCst)
    }
}

impl Drop for Grant {
    fn drop(&mut self) {
        let mut all = self.leases.revoked.lock();
        // A store that hands out an ID twice leaves two grants with one flag.
        if Arc::strong_count(&self.revoked) == 2 {
            all.remove(&self.ledger);
        }
    }
}
