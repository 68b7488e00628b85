//! Reads a Pulsar topic for a comparison with its source.

use async_trait::async_trait;
use futures::{StreamExt, stream};
use georepl_cursor::Position;
use georepl_storage::{EntryId, LedgerId};

use super::{PulsarError, PulsarRemote, Reader};
use crate::session::Source;
use crate::verify::{self, Copied, CopyReader, Item, Scan, Stored, VerifyError};

impl PulsarRemote {
    /// Scans a topic up to its current end. The broker may create the topic.
    ///
    /// # Errors
    /// [`PulsarError`].
    pub async fn scan(&self, topic: &str) -> Result<Scan<Stored>, PulsarError> {
        Ok(self.reader(topic).await?.into_scan())
    }
}

impl Reader {
    pub(super) fn into_scan(self) -> Scan<Stored> {
        let batches = stream::try_unfold(self, |mut reader| async {
            let entries = reader.read().await?.into_iter().map(|(id, entry)| {
                let [ledger, number] = [id.ledger_id, id.entry_id].map(i64::cast_unsigned);
                Item::Entry((Position::new(LedgerId(ledger), EntryId(number)), entry))
            });
            let entries: Vec<_> = entries.collect();
            Ok((!entries.is_empty()).then_some((entries, reader)))
        });
        batches.boxed()
    }
}

#[async_trait]
impl CopyReader for PulsarRemote {
    async fn copies(&self, source: &Source) -> Result<Scan<Copied>, VerifyError> {
        if !self.look_up(&source.topic).await? {
            return Ok(stream::empty().boxed());
        }
        // A broker does not tell its readers whether it has trimmed the topic.
        let entries =
            stream::iter([Ok(vec![Item::Trimmed])]).chain(self.scan(&source.topic).await?);
        Ok(verify::copies(entries.boxed(), source.cluster.clone()))
    }
}

impl From<PulsarError> for VerifyError {
    fn from(error: PulsarError) -> Self {
        match error {
            PulsarError::Link { .. } => Self::Unreachable(format!("Pulsar at {error}")),
            _ => Self::failed(error),
        }
    }
}
