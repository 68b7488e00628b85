//! Replaces a bookie that has a damaged file by an empty one, which AutoRecovery then refills.
//!
//! A missing, outdated or foreign file is left to the operator, because the right one may return.

use std::sync::Arc;

use futures::future::BoxFuture;
use tokio::task::spawn_blocking;

use super::{DurableBookies, DurableConfig, OpenBookieError, open};
use crate::disk::{Disk, OpenFileError, Presence, length_of, set_aside};
use crate::id::BookieId;
use crate::metadata::{MetadataError, MetadataStore, decode};

type Failed = Vec<(BookieId, OpenBookieError)>;
type AnyError = Box<dyn std::error::Error + Send + Sync>;

impl DurableBookies {
    /// Replaces the only failed bookie, if its file is damaged and each of its entries has another replica. Its files
    /// are set aside. Returns the bookies that are still not open.
    pub(crate) fn replace_damaged<'a>(
        &'a mut self,
        failed: Failed,
        disk: Arc<dyn Disk>,
        store: &'a dyn MetadataStore,
        config: &'a DurableConfig,
    ) -> BoxFuture<'a, Failed> {
        Box::pin(async move {
            let [(bookie, error)] = &failed[..] else { return failed };
            match renew_if_damaged(&disk, bookie, error, store).await {
                Ok(true) => self.start(disk, vec![bookie.clone()], store, config).await,
                Ok(false) => failed,
                Err(error) => {
                    tracing::warn!(%bookie, "cannot replace the damaged bookie: {error}");
                    failed
                }
            }
        })
    }
}

async fn renew_if_damaged(
    disk: &Arc<dyn Disk>,
    bookie: &BookieId,
    error: &OpenBookieError,
    store: &dyn MetadataStore,
) -> Result<bool, AnyError> {
    let (Some(index), Some(cause)) = (open::file_name(bookie), damage(disk, error).await?) else {
        return Ok(false);
    };
    if may_have_the_only_replica(bookie, store).await? {
        return Ok(false);
    }
    tracing::warn!(%bookie, "replacing the bookie by an empty one, which AutoRecovery refills: {cause}");
    // An empty index is damage too, so the next opening continues after a crash.
    let files = disk.clone();
    spawn_blocking(move || {
        set_aside(&*files, &index)?;
        let empty = files.open(&index, Presence::MayBeNew)?;
        Ok::<_, AnyError>(empty.close()?)
    })
    .await??;
    open::renew(disk.clone(), bookie, store).await?;
    Ok(true)
}

/// Describes the damage, if that is why the bookie does not open.
async fn damage(disk: &Arc<dyn Disk>, error: &OpenBookieError) -> Result<Option<String>, AnyError> {
    match error {
        OpenBookieError::File(error @ OpenFileError::Damaged { .. }) => Ok(Some(error.cause())),
        OpenBookieError::FileGone { file, .. } => {
            let name = file.file_name().unwrap_or_default().to_string_lossy().into_owned();
            let disk = disk.clone();
            let length = spawn_blocking(move || length_of(&*disk, &name)).await??;
            Ok((length == Some(0)).then(|| format!("{} is empty", file.display())))
        }
        _ => Ok(None),
    }
}

/// Whether the bookie is in a ledger whose ack quorum is 1, or whose metadata is invalid.
async fn may_have_the_only_replica(
    bookie: &BookieId,
    store: &dyn MetadataStore,
) -> Result<bool, MetadataError> {
    for name in store.children("ledgers").await? {
        let Some(stored) = store.get(&format!("ledgers/{name}")).await? else { continue };
        let Ok(ledger) = decode(&stored.value) else { return Ok(true) };
        if ledger.sizes().ack() < 2 && ledger.ensembles().values().flatten().any(|id| id == bookie)
        {
            return Ok(true);
        }
    }
    Ok(false)
}
