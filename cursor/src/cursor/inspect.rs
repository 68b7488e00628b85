//! Reads a cursor without becoming its owner.

use std::any::Any;
use std::sync::Arc;

use super::{ManagedCursor, OpenCursorError, Opened};
use crate::managed_ledger::{ManagedLedger, Registered};
use crate::snapshots::Snapshots;
use crate::stats::CursorInternalStats;

impl ManagedCursor {
    /// Returns an existing cursor for reading its state: the live cursor if it is open, and otherwise a detached copy
    /// that persists nothing. The only write is the recovery of a cursor ledger that was left open. Cancel-safe.
    ///
    /// # Errors
    /// [`OpenCursorError`], also if the cursor does not exist.
    pub async fn inspect(ledger: &ManagedLedger, name: &str) -> Result<Arc<Self>, OpenCursorError> {
        let (key, cursor) = (ledger.cursor_key(name)?, Arc::<str>::from(name));
        let _opening = ledger.opening().await;
        if let Some(open) = ledger.registered(name) {
            let open: Arc<dyn Any + Send + Sync> = open;
            return Ok(open.downcast().expect("only cursors are registered"));
        }
        if !ledger.is_read_only() {
            // A later owner's cursor ledger must not be fenced.
            ledger.still_owned().await?;
        }
        let load = |error| OpenCursorError::Load { cursor: cursor.clone(), error };
        let found = Snapshots::inspect(ledger, cursor.clone(), key.clone()).await.map_err(load)?;
        let opened = Opened::restored(ledger, found).map_err(|error| load(error.into()))?;
        Ok(Self::made(ledger, cursor, key, opened, None))
    }

    /// The cursor's part of [`ManagedLedger::internal_stats`].
    pub fn internal_stats(&self) -> CursorInternalStats {
        self.stats(self.ledger.opened_at())
    }
}
