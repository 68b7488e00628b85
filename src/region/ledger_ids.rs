//! Keeps a region that was restored from a backup from reusing the IDs of its lost ledgers.

use futures::{StreamExt, TryStreamExt, stream};
use georepl_storage::LedgerId;

use super::handle::Region;
use crate::error::Error;

/// The metadata store hands out one ID per request, so a remote must not be able to ask for any number.
const SKIPPED_MAX: u64 = 1_000_000;
const CONCURRENT_REQUESTS: usize = 256;

impl Region {
    /// Gives all later ledgers an ID above `used`. Returns whether the next one would have been lower.
    pub(crate) async fn skip_ledger_ids(&self, used: LedgerId) -> Result<bool, Error> {
        let allocate =
            || async { self.in_time(self.store.allocate_ledger_id()).await.map_err(Error::other) };
        let Some(missing) = used.get().checked_sub(allocate().await?.get()) else {
            return Ok(false);
        };
        if missing > SKIPPED_MAX {
            return Err(Error::other(format!(
                "the remote knows ledger {used}, and this region can skip at most {SKIPPED_MAX} ledger IDs"
            )));
        }
        let requests = stream::iter(0..missing).map(|_| allocate());
        requests.buffer_unordered(CONCURRENT_REQUESTS).try_for_each(|_| async { Ok(()) }).await?;
        Ok(true)
    }
}
