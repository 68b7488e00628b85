//! Writer leases, which keep a ledger fenced after it is deleted.
//!
//! A bookie forgets a fence when it garbage-collects the ledger, and then accepts adds from the old writer again.
//! Three rules prevent an acknowledgement of such an add:
//!
//! 1. A writer counts a bookie's ack only while it holds a lease. It renews the lease by reading the ledger's
//!    metadata and finding the ledger open.
//! 2. A deleter in the writer's process revokes the lease directly. Any other deleter first takes the ledger out of
//!    the open state, and then waits until the lease has expired.
//! 3. A writer that closes its ledger releases the lease, so ordinary deletions do not wait.
//!
//! This file holds the decisions. It does no I/O and reads no clock.

use std::time::Duration;

use crate::metadata::{LeaseTerms, LedgerMetadata, LedgerState};
use crate::time::Time;

/// The writer's view of its lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Lease {
    duration: Duration,
    /// When the writer sent the last request that found the ledger open. `None` once the lease is lost.
    since: Option<Time>,
}

/// What a writer may do with the acks that it has received so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LeaseState {
    /// Count them.
    Valid,
    /// Count them, and start a renewal.
    Expiring,
    /// Hold them until a renewal completes.
    Expired,
    /// Treat them as fencing errors.
    Lost,
}

impl Lease {
    /// The lease on a ledger whose creation was requested at `requested`.
    #[must_use]
    pub const fn new(duration: Duration, requested: Time) -> Self {
        Self { duration, since: Some(requested) }
    }

    /// The state at `now`. Read the clock after receiving the acks.
    #[must_use]
    pub fn state(&self, now: Time) -> LeaseState {
        match self.since.map(|since| now.saturating_since(since)) {
            None => LeaseState::Lost,
            Some(age) if age >= self.duration => LeaseState::Expired,
            Some(age) if age >= self.duration / 2 => LeaseState::Expiring,
            Some(_) => LeaseState::Valid,
        }
    }

    /// Applies the result of a linearizable metadata read that was sent at `requested`.
    pub fn renew(&mut self, requested: Time, found: Option<&LedgerMetadata>) {
        // Only the writer's own close removes the terms, and acks may still arrive during that close.
        let held = found
            .is_some_and(|found| found.state() == LedgerState::Open || found.lease().is_none());
        self.since = self.since.filter(|_| held).map(|since| since.max(requested));
    }
}

/// What a deleter does before it removes a ledger's metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum DeletionStep {
    /// Store this metadata by compare-and-set, then decide again.
    StopRenewals(LedgerMetadata),
    /// Wait this long, then delete.
    Wait(Duration),
    /// Delete now.
    Delete,
}

impl DeletionStep {
    /// The next step for a deleter that can revoke the leases of `holder` directly.
    #[must_use]
    pub fn next(metadata: &LedgerMetadata, holder: u64) -> Self {
        let foreign = metadata.lease().filter(|terms| terms.holder != holder);
        let Some(LeaseTerms { duration, .. }) = foreign else { return Self::Delete };
        match metadata.state() {
            LedgerState::Open => {
                Self::StopRenewals(metadata.in_recovery().expect("the ledger is open"))
            }
            // The margin covers a writer whose clock runs up to 20 % slower than the deleter's.
            LedgerState::InRecovery | LedgerState::Closed(_) => Self::Wait(duration + duration / 4),
        }
    }
}
