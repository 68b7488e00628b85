//! Ledger operations that first check whom the ledger belongs to.
//!
//! A ledger ID in topic or cursor metadata proves nothing: the metadata may come from another cluster or from a backup.
//! Every ledger names its topic and cursor in its custom metadata, as in Pulsar. Topics and cursors read, fence and
//! delete listed ledgers only through this module.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::{StreamExt as _, stream};
use georepl_storage::{
    AppendSink, CreateError, DigestType, FormatError, LedgerClient, LedgerId, LedgerMetadata,
    LedgerOptions, LedgerReader, LedgerWriter, OpenError, Password, QuorumSizes, RecordError,
    recover,
};

use crate::names::{FOR_CURSOR, FOR_TOPIC, decoded, name_of};

/// Concurrent deletions. More would delay other users of the metadata store.
const AT_ONCE: usize = 16;

/// The data ledgers of one topic, or the ledgers of one of its cursors.
#[derive(Clone, Copy)]
pub(crate) struct OwnedLedgers<'a> {
    pub(crate) client: &'a LedgerClient,
    pub(crate) password: &'a Password,
    /// The topic's managed ledger name.
    pub(crate) path: &'a str,
    pub(crate) cursor: Option<&'a str>,
}

/// Checks that a ledger was created for this topic and cursor. The error names the actual owner.
pub(crate) fn check_owner(
    metadata: &LedgerMetadata,
    path: &str,
    cursor: Option<&str>,
) -> Result<(), String> {
    let text = |key| metadata.custom().get(key).map(|value| String::from_utf8_lossy(value));
    let (topic, found) = (text(FOR_TOPIC), text(FOR_CURSOR));
    let found = found.as_deref();
    // Pulsar stores the cursor's name URL-encoded.
    let same_cursor = found == cursor || found.map(decoded).as_deref() == cursor;
    if topic.as_deref() == Some(path) && same_cursor {
        return Ok(());
    }
    let describe = |path: &str, cursor: Option<&str>| match cursor {
        Some(cursor) => format!("cursor {cursor} of topic {}", name_of(path)),
        None => format!("topic {}", name_of(path)),
    };
    let owner = topic.map_or_else(|| "another application".into(), |path| describe(&path, found));
    Err(format!(
        "it belongs to {owner}, not to {}; check that the address names this region's BookKeeper cluster",
        describe(path, cursor)
    ))
}

impl OwnedLedgers<'_> {
    fn check(self, metadata: &LedgerMetadata) -> Result<(), String> {
        check_owner(metadata, self.path, self.cursor)
    }

    pub(crate) async fn create(
        self,
        sizes: QuorumSizes,
        sink: Arc<dyn AppendSink>,
    ) -> Result<LedgerWriter, CreateError> {
        let custom =
            [("application", "pulsar"), ("component", "managed-ledger"), (FOR_TOPIC, self.path)];
        let custom = custom.into_iter().chain(self.cursor.map(|cursor| (FOR_CURSOR, cursor)));
        let custom = custom.map(|(key, value)| (key.to_owned(), value.into())).collect();
        let (password, digest) = (self.password.clone(), DigestType::default());
        self.client.create(LedgerOptions { sizes, password, digest, custom }, sink).await
    }

    /// Opens a ledger without fencing it.
    pub(crate) async fn open(self, ledger: LedgerId) -> Result<LedgerReader, OpenError> {
        let reader = self.client.open(ledger, self.password).await?;
        let foreign =
            |reason| RecordError::Format { ledger, error: FormatError::Malformed(reason) };
        self.check(&reader.metadata()).map_err(foreign)?;
        Ok(reader)
    }

    /// Stands in for [`recover`](Self::recover) while the ledger's writer is alive.
    pub(crate) async fn observe(self, ledger: LedgerId) -> Result<LedgerReader, recover::Error> {
        let opened = self.open(ledger).await;
        opened
            .map_err(|error| recover::Error::Metadata { ledger, reason: error.to_string().into() })
    }

    /// As [`observe`](Self::observe), with every entry that the writer has acknowledged.
    pub(crate) async fn catch_up(self, ledger: LedgerId) -> Result<LedgerReader, recover::Error> {
        let reader = self.observe(ledger).await?;
        let reason = match reader.catch_up().await {
            Ok(true) => return Ok(reader),
            Ok(false) => "its writer has not confirmed the last entries".into(),
            Err(error) => error.to_string().into(),
        };
        Err(recover::Error::Metadata { ledger, reason })
    }

    /// Fences, closes and opens a ledger.
    pub(crate) async fn recover(self, ledger: LedgerId) -> Result<LedgerReader, recover::Error> {
        let unusable = |reason: String| recover::Error::Unusable { ledger, reason: reason.into() };
        let metadata = self.client.metadata(ledger).await.map_err(|error| match error {
            RecordError::NoSuchLedger { .. } => recover::Error::NoSuchLedger { ledger },
            RecordError::Format { error, .. } => unusable(error.to_string()),
            RecordError::Metadata(error) => {
                recover::Error::Metadata { ledger, reason: error.to_string().into() }
            }
        })?;
        self.check(&metadata).map_err(unusable)?;
        self.client.recover(ledger, self.password).await
    }

    /// Deletes ledgers. Returns those that need no further attempt, because they are gone or have another owner.
    /// `stop` ends the wait for the leases of writers in other processes.
    pub(crate) async fn delete(
        self,
        ledgers: Vec<LedgerId>,
        stop: impl Future<Output = ()>,
    ) -> BTreeSet<LedgerId> {
        let (mut done, mut leased) = (BTreeSet::new(), Vec::new());
        let all = stream::iter(ledgers).map(|ledger| self.delete_one(ledger, false));
        let mut all = all.buffer_unordered(AT_ONCE);
        while let Some(outcome) = all.next().await {
            match outcome {
                Deletion::Done(ledger) => drop(done.insert(ledger)),
                Deletion::Leased(ledger) => leased.push(self.delete_one(ledger, true)),
                Deletion::Failed => {}
            }
        }
        tokio::select! {
            biased;
            () = stop => {}
            outcomes = futures::future::join_all(leased) => for outcome in outcomes {
                if let Deletion::Done(ledger) = outcome {
                    done.insert(ledger);
                }
            },
        }
        done
    }

    async fn delete_one(self, ledger: LedgerId, may_wait: bool) -> Deletion {
        let mut outcome = Deletion::Done(ledger);
        let allow = |metadata: Option<&LedgerMetadata>| {
            let metadata = metadata.ok_or_else(|| "its metadata cannot be decoded".to_owned());
            match metadata.and_then(|metadata| self.check(metadata).map(|()| metadata)) {
                Ok(metadata) if may_wait || !self.client.deletion_waits(metadata) => return true,
                Ok(_) => outcome = Deletion::Leased(ledger),
                Err(reason) => tracing::warn!(%ledger, "ledger is not deleted: {reason}"),
            }
            false
        };
        if let Err(error) = self.client.delete_if(ledger, allow).await {
            tracing::warn!(%ledger, "ledger deletion will be retried: {error}");
            return Deletion::Failed;
        }
        outcome
    }
}

enum Deletion {
    Done(LedgerId),
    Leased(LedgerId),
    Failed,
}
