//! The handle to write a ledger.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::OnceCell;

use super::LedgerClient;
use crate::id::{EntryId, LedgerId};
use crate::metadata::{LedgerEnd, LedgerMetadata};
use crate::read::LedgerReader;
use crate::shortfall::Shortfall;
use crate::write::{self, CloseError, WriterStats, Writing};

/// The only writer of a ledger. Dropping it stops the ledger's task and leaves the ledger open.
pub struct LedgerWriter {
    pub(super) client: LedgerClient,
    pub(super) ledger: LedgerId,
    pub(super) writing: Writing,
    /// Set when a close has tried to repair the shortfalls: whether it succeeded.
    pub(super) repaired: OnceCell<bool>,
}

impl LedgerWriter {
    /// The ledger's ID.
    #[must_use]
    pub const fn id(&self) -> LedgerId {
        self.ledger
    }

    /// Appends one entry per payload, with consecutive IDs, and returns the first ID. The sink
    /// reports when they are acknowledged. An empty batch returns the next entry's ID.
    ///
    /// It never blocks. Entries are queued in memory and sent as fast as the bookies confirm them,
    /// so the caller must limit its unconfirmed bytes. The iterator runs under the ledger's lock
    /// and must not use the ledger.
    ///
    /// # Errors
    /// [`write::Error`] if the ledger accepts no more entries. None of the batch was appended.
    pub fn append(
        &self,
        payloads: impl IntoIterator<Item = Bytes>,
    ) -> Result<EntryId, write::Error> {
        self.writing.append(payloads)
    }

    /// Starts with the send limit that `previous` has reached, instead of growing it again from 1 MiB. Call it at a
    /// rollover, before the first append.
    pub fn inherit_send_limit(&self, previous: &Self) {
        self.writing.inherit_send_limit(&previous.writing);
    }

    /// The last add confirmed (LAC): every entry up to it is acknowledged. After the writer has
    /// stopped, it also covers entries that its [`reader`](Self::reader) has found to be in the
    /// ledger.
    #[must_use]
    pub fn last_add_confirmed(&self) -> Option<EntryId> {
        self.writing.lac().get()
    }

    /// The newest record of the ledger that the writer knows.
    #[must_use]
    #[doc(hidden)]
    pub fn metadata(&self) -> Arc<LedgerMetadata> {
        self.writing.report().record.0
    }

    /// What the writer has been through.
    #[must_use]
    #[doc(hidden)]
    pub fn stats(&self) -> WriterStats {
        self.writing.report().stats
    }

    /// Where acknowledged entries may lack a copy, because a bookie was lost before it had answered: what a repair of
    /// the ledger must check in full. At most one range per bookie. The ledger is marked for them in the metadata store
    /// before its ensemble changes again and before it is closed, and [checks](crate::LedgerClient::check) read that.
    #[must_use]
    #[doc(hidden)]
    pub fn shortfalls(&self) -> Vec<Shortfall> {
        self.writing.report().shortfalls
    }

    /// Whether some entries lack replicas that [`close`](Self::close) has not restored.
    #[must_use]
    pub fn is_under_replicated(&self) -> bool {
        self.repaired.get().map_or_else(|| !self.shortfalls().is_empty(), |repaired| !repaired)
    }

    /// A reader that can always read up to this writer's LAC. After the writer has ended, it works
    /// like one from [`open`](crate::LedgerClient::open), and sees the entries that a recovery has
    /// found.
    #[must_use]
    pub fn reader(&self) -> LedgerReader {
        LedgerReader::of_writer(
            self.client.core.clone(),
            self.ledger,
            self.writing.report().record,
            self.writing.lac().clone(),
        )
    }

    /// Closes the ledger. It refuses new appends, waits for pending ones, and writes the end to the
    /// metadata. After a failed append it closes the ledger at the last confirmed entry, unless the
    /// ledger is fenced.
    ///
    /// When it returns, every entry has its write quorum of replicas, or the ledger is marked for
    /// [AutoRecovery](crate::autorecovery). The repair takes at most the [repair
    /// timeout](LedgerClient::with_repair_timeout).
    ///
    /// Repeated and concurrent calls all get the same end. If the future is dropped, appends stay
    /// refused; call it again to learn whether the ledger is closed.
    ///
    /// # Errors
    /// [`CloseError`].
    pub async fn close(&self) -> Result<LedgerEnd, CloseError> {
        let end = self.close_without_repair().await?;
        let repair = || Box::pin(self.client.restore_after_close(self.ledger, self.shortfalls()));
        self.repaired.get_or_init(repair).await;
        Ok(end)
    }

    /// Like [`close`](Self::close), but only marks missing replicas. For a rollover, during which appends wait.
    ///
    /// # Errors
    /// [`CloseError`].
    pub async fn close_without_repair(&self) -> Result<LedgerEnd, CloseError> {
        self.writing.close(self.ledger).await
    }
}

impl fmt::Debug for LedgerWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LedgerWriter")
            .field("ledger", &self.ledger)
            .field("last_add_confirmed", &self.last_add_confirmed())
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
#[path = "writer_tests.rs"]
mod tests;
