//! Reads a Pulsar topic for a comparison with its source.

use async_trait::async_trait;
use futures::{StreamExt, stream};
use georepl_cursor::Position;
use georepl_storage::{EntryId, LedgerId};

use super::wire::ServerError;
use super::{PulsarError, PulsarRemote, Reader};
use crate::partition::{partition_of, root};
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
        let index = partition_of(&source.topic).map(|(_, index)| index);
        let count = self.partitions(root(&source.topic)).await?;
        if !count.is_some_and(|count| index.map_or(count == 0, |index| index < count)) {
            // It fails if the namespace is missing.
            self.cluster.owner(&self.entrance().await?, &source.topic).await?;
            return Ok(stream::empty().boxed());
        }
        let scan = match self.scan(&source.topic).await {
            // A partition is created on first use.
            Err(error) if error.is(ServerError::TopicNotFound) => {
                return Ok(stream::empty().boxed());
            }
            scan => scan?,
        };
        // A broker does not tell its readers whether it has trimmed the topic.
        let entries = stream::iter([Ok(vec![Item::Trimmed])]).chain(scan);
        Ok(verify::copies(entries.boxed(), source.cluster.clone()))
    }

    async fn differences(&self, topic: &str, partitions: u32) -> Result<Vec<String>, VerifyError> {
        let mut found = Vec::new();
        match self.partitions(root(topic)).await? {
            None if partitions > 0 => found.push("the remote does not have the topic".to_owned()),
            Some(there) if there != partitions => found.push(format!(
                "the topic has {partitions} partitions at the source and {there} at the remote, so a \
                 key maps to another partition"
            )),
            _ => {}
        }
        let missing = self.missing_schemas(topic).await?;
        if !missing.is_empty() {
            found.push(format!("the remote lacks the source's schema versions {missing:?}"));
        } else if let Some(version) = self.outdated_schema(topic).await? {
            found.push(format!(
                "the remote's latest schema is the source's older version {version}, because it had the \
                 newer one first; delete the topic and its schema there, and copy it again"
            ));
        }
        Ok(found)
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
