//! The replicas that a region's ledgers lack.

use std::collections::{BTreeMap, BTreeSet};

use georepl_storage::autorecovery::Status;
use georepl_storage::{BookieId, LedgerId};

use crate::finding::counted;

/// The result of a scan.
#[derive(Clone, Debug, Default)]
#[doc(hidden)]
#[non_exhaustive]
pub struct ReplicaHealth {
    /// The unregistered or wiped bookies, each with the ledgers that name it.
    pub(crate) lost: BTreeMap<BookieId, Vec<LedgerId>>,
    /// What is missing and who repairs it, or why that is unknown.
    pub warning: Option<String>,
}

impl ReplicaHealth {
    /// The ledgers that lack a replica.
    pub fn ledgers(&self) -> BTreeSet<LedgerId> {
        self.lost.values().flatten().copied().collect()
    }

    pub(super) fn describe(&self, recovery: &Status) -> String {
        let bookies = Vec::from_iter(self.lost.keys().map(BookieId::to_string)).join(", ");
        let remedy = match &recovery.auditor {
            _ if !recovery.enabled => {
                "nothing will repair them until you run georepl autorecovery enable"
            }
            None => {
                "nothing will repair them, because no AutoRecovery runs; bring the data back, or run \
                 georepl autorecovery run --once"
            }
            Some(_) => "AutoRecovery is running; see georepl autorecovery list",
        };
        format!(
            "some replicas of {} are on lost or wiped bookies ({bookies}); {remedy}",
            counted(self.ledgers().len(), "ledger")
        )
    }
}
