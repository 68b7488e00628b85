//! What a replication from a region carries beside the entries.

use async_trait::async_trait;
use georepl_cursor::ManagedCursor;
use georepl_replicator::Replicator;

use crate::error::Error;

/// A transfer from a region. The supervisor calls the methods in this order.
#[async_trait]
pub(crate) trait RegionTransfer: Send + Sync {
    /// Whether it has work without a backlog.
    async fn carries_records(&self) -> Result<bool, Error> {
        Ok(false)
    }

    /// Creates what the remote lacks. The topic may have no cursor yet.
    async fn prepare_remote(&self) -> Result<(), Error> {
        Ok(())
    }

    /// Whether a remote without a watermark has lost an earlier restore.
    async fn has_lost_restore(&mut self) -> Result<bool, Error> {
        Ok(false)
    }

    /// Runs before the first entry is sent.
    async fn prepare(&mut self, _cursor: &ManagedCursor) -> Result<(), Error> {
        Ok(())
    }

    /// Runs beside the replicator. It returns only if that has to stop.
    async fn follow(&self, _cursor: &ManagedCursor, _replicator: &Replicator) -> Error {
        std::future::pending().await
    }

    /// Runs once the backlog is drained, in a run that ends then.
    async fn finish(&self, _cursor: &ManagedCursor) -> Result<(), Error> {
        Ok(())
    }
}

/// Only entries.
pub(super) struct Plain;

impl RegionTransfer for Plain {}
