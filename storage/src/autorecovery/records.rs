//! Records of what a check has found and neither a marker nor the ledger's metadata shows.
//!
//! `possible-data-loss/L…` names the bookie of a single replica that is corrupt or was wiped. It
//! stays until a check finds every entry or the ledger is deleted.
//!
//! `unverified/L…` says why a check could not read a replica. It stays until a check can.
//!
//! `refilled/L…` proves the members of an open ledger that were refilled and have no witness entry,
//! and keeps a member doubted across a repair's own change of the metadata.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::AutoRecovery;
use super::plan::{Job, Ledger};
use super::report::Blocker;
use super::store::if_authorized;
use crate::id::{BookieId, LedgerId};
use crate::marks;
use crate::metadata::{LedgerState, MetadataError};
use crate::registry::RegisteredBookie;
use crate::trust::{REFILLED, Trust};

const LOSSES: &str = "possible-data-loss";
const UNVERIFIED: &str = "unverified";

/// Starts the record of a check that had to read every entry. A sample does not clear it.
const FULL_CHECK: &str = "full check: ";

impl AutoRecovery {
    pub(super) async fn record_loss(
        &self,
        ledger: LedgerId,
        bookie: &BookieId,
    ) -> Result<(), MetadataError> {
        self.record(LOSSES, ledger, bookie.as_str()).await
    }

    pub(super) async fn clear_loss(&self, ledger: LedgerId) -> Result<(), MetadataError> {
        if_authorized(self.remove(&key(LOSSES, ledger)).await).map(drop)
    }

    pub(super) async fn recorded_losses(&self) -> Result<BTreeSet<LedgerId>, MetadataError> {
        self.recorded_in(LOSSES).await
    }

    /// The bookie that a ledger's record names.
    pub(super) async fn recorded_loss(
        &self,
        ledger: LedgerId,
    ) -> Result<Option<BookieId>, MetadataError> {
        Ok(self.recorded(LOSSES, ledger).await?.map(Into::into))
    }

    pub(super) async fn record_unverified(
        &self,
        ledger: LedgerId,
        reason: &Blocker,
        is_full: bool,
    ) -> Result<(), MetadataError> {
        let depth = if is_full { FULL_CHECK } else { "" };
        self.record(UNVERIFIED, ledger, &format!("{depth}{reason}")).await
    }

    pub(super) async fn needs_full_check(&self, ledger: LedgerId) -> Result<bool, MetadataError> {
        Ok(self.recorded(UNVERIFIED, ledger).await?.is_some_and(|it| it.starts_with(FULL_CHECK)))
    }

    pub(super) async fn clear_unverified(&self, ledger: LedgerId) -> Result<(), MetadataError> {
        if_authorized(self.remove(&key(UNVERIFIED, ledger)).await).map(drop)
    }

    pub(super) async fn recorded_unverified(&self) -> Result<BTreeSet<LedgerId>, MetadataError> {
        self.recorded_in(UNVERIFIED).await
    }

    pub(super) async fn is_unverified(&self, ledger: LedgerId) -> Result<bool, MetadataError> {
        Ok(self.recorded(UNVERIFIED, ledger).await?.is_some())
    }

    /// Records those of the refilled members that are still doubted, because their slot has no entry.
    pub(super) async fn record_refills(
        &self,
        ledger: Ledger<'_>,
        mut refilled: Vec<&RegisteredBookie>,
    ) -> Result<(), MetadataError> {
        if !refilled.is_empty() {
            let doubted = ledger.doubted(&self.trust(ledger).await?);
            refilled.retain(|bookie| doubted.contains(&bookie.id));
        }
        for RegisteredBookie { id, instance, .. } in refilled {
            if_authorized(self.add_to_refills(ledger.id, format!("{instance} {id}\n")).await)?;
        }
        Ok(())
    }

    /// After a change of an open ledger's metadata, a doubted member would look as if it had just joined.
    pub(super) async fn record_doubts(
        &self,
        ledger: Ledger<'_>,
        trust: &Trust,
        finished: &[Job],
    ) -> Result<(), MetadataError> {
        if trust.changed.is_none() || ledger.commit(finished) == *ledger.metadata {
            return Ok(());
        }
        for id in ledger.doubted(trust) {
            let is_refilled = finished.iter().any(|job| job.open.is_some() && job.target.id == id);
            if let Some(RegisteredBookie { instance, .. }) = ledger.registered(&id)
                && !is_refilled
                && !trust.doubted_before.contains(&(id.clone(), *instance))
            {
                self.add_to_refills(ledger.id, format!("doubted {instance} {id}\n")).await?;
            }
        }
        Ok(())
    }

    async fn add_to_refills(&self, ledger: LedgerId, line: String) -> Result<(), MetadataError> {
        let append = |found: Option<&_>| {
            [found.map_or(&[][..], Bytes::as_ref), line.as_bytes()].concat().into()
        };
        self.update(&key(REFILLED, ledger), append).await.map(drop)
    }

    pub(super) async fn drop_outdated_refills(&self) -> Result<(), MetadataError> {
        for ledger in self.recorded_in(REFILLED).await? {
            let Ok(found) = self.latest_metadata(ledger).await else { continue };
            if found.is_none_or(|(it, _)| matches!(it.state(), LedgerState::Closed(_))) {
                if_authorized(self.remove(&key(REFILLED, ledger)).await)?;
            }
        }
        Ok(())
    }

    /// Fails if this login may not read georepl's markers or records and the report has no other
    /// finding, because it would then claim that all ledgers are healthy.
    pub(super) async fn require_complete(&self, is_empty: bool) -> Result<(), MetadataError> {
        let (writers, losses) = (marks::all(self.core()), self.children(LOSSES));
        match futures::try_join!(writers, losses, self.children(UNVERIFIED)) {
            Err(error) if is_empty => return Err(error),
            Err(error) => tracing::warn!("further ledgers may be under-replicated: {error}"),
            Ok(_) => {}
        }
        Ok(())
    }

    async fn record(
        &self,
        folder: &str,
        ledger: LedgerId,
        text: &str,
    ) -> Result<(), MetadataError> {
        let key = key(folder, ledger);
        if if_authorized(self.update(&key, |_| text.to_owned().into()).await)?.is_none() {
            tracing::warn!(%ledger, "permission denied for {key}, so `autorecovery list` omits the ledger");
        }
        Ok(())
    }

    async fn recorded_in(&self, folder: &str) -> Result<BTreeSet<LedgerId>, MetadataError> {
        let names = if_authorized(self.children(folder).await)?.unwrap_or_default();
        Ok(names.iter().filter_map(|name| LedgerId::of_name(name)).collect())
    }

    async fn recorded(
        &self,
        folder: &str,
        ledger: LedgerId,
    ) -> Result<Option<String>, MetadataError> {
        let found = self.get(&key(folder, ledger)).await?;
        Ok(found.map(|found| String::from_utf8_lossy(&found.value).into_owned()))
    }
}

fn key(folder: &str, ledger: LedgerId) -> String {
    format!("{folder}/{}", ledger.name())
}
