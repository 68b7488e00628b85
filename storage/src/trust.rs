//! Whether a member's NoSuchEntry proves anything, in a ledger that records no instance for it.
//!
//! Other clients do not record bookie instances. Such a member is *newer* if its cookie was created
//! after the ledger: it was wiped, or it joined the cluster later. A newer member is trusted only if
//! it holds its *witness entry*, the first entry of its slot in the last fragment.
//!
//! A bookie that was wiped can get that entry in two ways, and both are accounted for. A repair
//! writes it after all others. A recovery writes it back, so it proves nothing once the ledger is in
//! recovery. The compare-and-set that starts a recovery therefore records the proofs for later ones.
//!
//! A cookie that is newer than the metadata's last change belongs to a member that has not joined since.
//! It may have lost only its newest entries, so its witness entry proves nothing. A repair records the
//! instance that it has refilled, for such a member and for one whose slot has no entry. It records the
//! doubt before it changes the metadata itself.

use std::collections::{BTreeMap, BTreeSet};

use crate::id::{BookieId, Instance};
use crate::metadata::LedgerMetadata;

/// The folder of those records. Each has lines of `INSTANCE BOOKIE` or `doubted INSTANCE BOOKIE`.
#[cfg(feature = "io")]
pub(crate) const REFILLED: &str = "refilled";

/// What is known about the members of one ledger. The default doubts none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Trust {
    /// The newest instance that existed when the ledger was created, if the store knows it.
    pub(crate) created: Option<Instance>,
    /// The same for the last change of an open ledger's metadata.
    pub(crate) changed: Option<Instance>,
    /// The instances that were doubted when a repair changed the metadata.
    pub(crate) doubted_before: BTreeSet<(BookieId, Instance)>,
    /// Without `created`: the members that the auditor has reported, which includes the wipes it saw.
    pub(crate) reported: BTreeSet<BookieId>,
    /// The members that returned their witness entry or were refilled, and that instance.
    pub(crate) proven: BTreeMap<BookieId, Option<Instance>>,
    /// Whether a response without an instance is doubted even if the ledger records one. It comes from
    /// the address of an unregistered bookie, where another bookie may listen now.
    pub(crate) requires_instance: bool,
}

impl Trust {
    /// Whether the bookie may have been wiped since it joined, without the metadata showing it.
    pub(crate) fn is_newer(
        &self,
        metadata: &LedgerMetadata,
        bookie: &BookieId,
        instance: Option<Instance>,
    ) -> bool {
        let is_newer = match self.created {
            Some(created) => instance.is_none_or(|instance| instance > created),
            None => self.reported.contains(bookie),
        };
        is_newer && metadata.instance_of(bookie).is_none()
    }

    /// Whether the bookie may have lost entries of the last fragment that it acknowledged.
    pub(crate) fn doubts(
        &self,
        metadata: &LedgerMetadata,
        bookie: &BookieId,
        instance: Option<Instance>,
    ) -> bool {
        if self.requires_instance && instance.is_none() && metadata.instance_of(bookie).is_some() {
            return true;
        }
        let proven = self.proven.get(bookie);
        self.is_newer(metadata, bookie, instance)
            && !proven.is_some_and(|proven| proven.is_none() || *proven == instance)
    }
}
