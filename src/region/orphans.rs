//! Deletes ledgers that a crashed process created but never added to a topic or cursor.
//!
//! A ledger that is being created right now looks the same, so only ledgers from before this
//! opening are considered.

use std::collections::BTreeSet;
use std::sync::Weak;
use std::time::Duration;

use georepl_cursor::{Claim, claim};
use georepl_storage::{
    ClientConfig, CollectError, EmbeddedStore, LedgerClient, LedgerId, MetadataStore,
    decode_metadata, ledger_key,
};

/// A short command exits before this, and does not pay for a scan of all ledgers.
const DELAY: Duration = Duration::from_secs(5);

/// Drops what earlier processes deleted, then deletes their orphans.
pub(super) async fn clean_up(store: Weak<EmbeddedStore>, config: ClientConfig) {
    store.upgrade().inspect(|store| store.request_collection());
    tokio::time::sleep(DELAY).await;
    let Some(store) = store.upgrade() else { return };
    let stored = store.stored_ledgers().await;
    let client = LedgerClient::new(store.transport(), store.clone(), store.registry(), config);
    match delete(&store, &stored, &client).await {
        Ok(0) => {}
        Ok(ledgers) => tracing::info!(ledgers, "deleted orphan ledgers"),
        Err(error) => tracing::warn!("cannot delete orphan ledgers: {error}"),
    }
}

/// Returns the number of deleted ledgers. `stored` lists the ledgers that the bookies have entries of.
pub(super) async fn delete(
    store: &EmbeddedStore,
    stored: &BTreeSet<LedgerId>,
    client: &LedgerClient,
) -> Result<usize, CollectError> {
    let mut deleted = 0;
    for ledger in store.earlier_ledgers().await? {
        let Some(found) = store.get(&ledger_key(ledger)).await? else { continue };
        let Ok(metadata) = decode_metadata(&found.value) else { continue };
        match claim(store, ledger, &metadata).await? {
            Claim::Kept => {}
            Claim::AbandonedEmpty if stored.contains(&ledger) => {
                tracing::warn!(%ledger, "keeping a ledger that has entries, although no topic lists it");
            }
            Claim::Abandoned | Claim::AbandonedEmpty => {
                client.delete(ledger).await?;
                deleted += 1;
            }
        }
    }
    Ok(deleted)
}
