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

/// The one writer of a ledger. Dropping it stops the ledger's task and leaves the ledger open.
pub struct LedgerWriter {
    pub(super) client: LedgerClient,
    pub(super) ledger: LedgerId,
    pub(super) writing: Writing,
    /// Set when a close has tried to repair the shortfalls: whether it succeeded.
    pub(super) repaired: OnceCell<bool>,
}

impl LedgerWriter {
    /// The ledger's id.
    #[must_use]
    pub const fn id(&self) -> LedgerId {
        self.ledger
    }

    /// Appends payloads, one entry each, and returns the id of the first; the others follow it. The sink is told when
    /// they are acknowledged. An empty batch returns the id that the next entry will get.
    ///
    /// Never blocks and never waits: what is appended is queued in memory and sent as fast as the bookies confirm it,
    /// so the caller bounds the bytes it has unconfirmed. The iterator runs under the
    /// ledger's lock and must not use the ledger.
    ///
    /// # Errors
    /// [`write::Error`] if the ledger takes no more entries; none of the batch was appended.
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

    /// Everything up to this entry is acknowledged. Once the ledger takes no more entries: or is known to be part of it,
    /// because a [`reader`](Self::reader) of this writer has learnt what others found.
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

    /// Whether there are [shortfalls](Self::shortfalls) that [`close`](Self::close) has not repaired.
    #[must_use]
    pub fn is_under_replicated(&self) -> bool {
        self.repaired.get().map_or_else(|| !self.shortfalls().is_empty(), |repaired| !repaired)
    }

    /// A reader whose bound is this writer's LAC at every moment. It may outlive the writer: once that has ended, it
    /// goes on like one that [opened](crate::LedgerClient::open) the ledger, and finds what a recovery found.
    #[must_use]
    pub fn reader(&self) -> LedgerReader {
        LedgerReader::of_writer(
            self.client.core.clone(),
            self.ledger,
            self.writing.report().record,
            self.writing.lac().clone(),
        )
    }

    /// Closes the ledger: refuses further appends, waits until those before are decided, and writes the end into the
    /// record. After a failed append too the ledger is closed at its last confirmed entry, unless it is fenced.
    ///
    /// When it returns, every entry has its write quorum of replicas, or the ledger is marked for
    /// [AutoRecovery](crate::autorecovery). The repair takes at most the [repair timeout](LedgerClient::with_repair_timeout).
    ///
    /// May be called again and by several at once; all learn the same end. If the future is dropped, appends stay
    /// refused, and whether the ledger is closed is unknown until it is called again.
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
