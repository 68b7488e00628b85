//! Deleting a topic, with its cursors.

use std::sync::Arc;

use georepl_storage::{Advice, LedgerClient, MetadataStore};

use super::{ManagedCursor, OpenCursorError};
use crate::managed_ledger::{ChangeError, ManagedLedger, ManagedLedgerConfig, OpenError, Purpose};

/// The error of deleting a topic. The topic is closed and may be partly deleted. Delete it again,
/// with or without opening it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DeleteError {
    /// The topic could not be taken over.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// A cursor could not be removed.
    #[error(transparent)]
    Cursor(#[from] OpenCursorError),
    /// The ledgers or the topic's metadata could not be deleted.
    #[error(transparent)]
    Topic(#[from] ChangeError),
}

impl DeleteError {
    /// Whether to retry, reopen or give up.
    pub const fn advice(&self) -> Advice {
        match self {
            Self::Open(error) => error.advice(),
            Self::Cursor(error) => error.advice(),
            Self::Topic(error) => error.advice(),
        }
    }
}

impl ManagedLedger {
    /// Deletes a topic that this process has not opened, with its cursors, and fences its owner. It
    /// recovers and reads nothing, so it works for a topic that fails to open.
    ///
    /// If the future is dropped, the topic may be partly deleted. The ledgers go first, so what
    /// remains is an empty topic that can be opened.
    ///
    /// # Errors
    /// [`DeleteError`].
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub async fn delete_unopened(
        name: &str,
        client: LedgerClient,
        store: Arc<dyn MetadataStore>,
        config: ManagedLedgerConfig,
    ) -> Result<(), DeleteError> {
        let topic = Self::take_over(name, client, store, config, Purpose::Deletion).await?;
        topic.delete().await
    }

    /// Deletes the topic's cursors, then its ledgers, then its metadata. After a crash, the rest
    /// can be opened and deleted again. A topic that another process has taken over is not deleted.
    ///
    /// If the future is dropped, the topic may be partly deleted.
    ///
    /// # Errors
    /// [`DeleteError`].
    pub async fn delete(&self) -> Result<(), DeleteError> {
        for name in self.cursors() {
            ManagedCursor::remove(self, &name).await?;
        }
        Ok(self.delete_without_cursors().await?)
    }
}
