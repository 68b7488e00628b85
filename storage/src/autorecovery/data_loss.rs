//! Records of ledgers with write quorum 1 whose only replica is corrupt or was wiped.
//!
//! Such a ledger gets no marker, and its metadata does not show the damage. The key
//! `possible-data-loss/L…` names the bookie until a check finds every entry or the ledger is deleted.

use std::collections::BTreeSet;

use super::AutoRecovery;
use super::store::if_authorized;
use crate::id::{BookieId, LedgerId};
use crate::metadata::MetadataError;

const RECORDS: &str = "possible-data-loss";

impl AutoRecovery {
    pub(super) async fn record_loss(
        &self,
        ledger: LedgerId,
        bookie: &BookieId,
    ) -> Result<(), MetadataError> {
        if_authorized(self.update(&key(ledger), |_| bookie.to_string().into()).await).map(drop)
    }

    pub(super) async fn clear_loss(&self, ledger: LedgerId) -> Result<(), MetadataError> {
        if_authorized(self.remove(&key(ledger)).await).map(drop)
    }

    /// The ledgers that have a record.
    pub(super) async fn recorded_losses(&self) -> Result<BTreeSet<LedgerId>, MetadataError> {
        let names = if_authorized(self.children(RECORDS).await)?.unwrap_or_default();
        Ok(names.iter().filter_map(|name| LedgerId::of_name(name)).collect())
    }

    /// The bookie that a ledger's record names.
    pub(super) async fn recorded_loss(
        &self,
        ledger: LedgerId,
    ) -> Result<Option<BookieId>, MetadataError> {
        let found = if_authorized(self.get(&key(ledger)).await)?.flatten();
        Ok(found.map(|found| String::from_utf8_lossy(&found.value).into_owned().into()))
    }
}

fn key(ledger: LedgerId) -> String {
    format!("{RECORDS}/{}", ledger.name())
}
