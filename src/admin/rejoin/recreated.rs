//! Finds the topics that a restored source has created again.
//!
//! Such a topic has no conflict if its ledger IDs are above the remote's watermark. Only the remote's first copies
//! show that the source has lost entries.

use std::sync::Arc;

use futures::TryStreamExt;
use georepl_replicator::verify::{CopyReader, Item};
use georepl_replicator::{EmbeddedTopic, Source};

use super::Rejoin;
use crate::admin::Admin;
use crate::error::Error;

impl Admin {
    /// Each of the `topics` comes with its name at the remote.
    pub(super) async fn find_recreated(
        &self,
        report: &mut Rejoin,
        topics: &[(&str, &Arc<str>)],
        reader: &dyn CopyReader,
    ) {
        let counts =
            topics.iter().map(|(topic, name)| self.count_earlier_copies(topic, name, reader));
        let counts = self.run_all(counts.collect()).await;
        for ((topic, _), count) in topics.iter().zip(counts) {
            match count {
                Ok(0) => {}
                Ok(count) => drop(report.recreated.insert(topic.to_string(), count)),
                Err(error) => {
                    report.unchanged.retain(|unchanged| unchanged != topic);
                    report.failed.insert(topic.to_string(), error.to_string());
                }
            }
        }
    }

    /// The remote's first copies, as far as they precede a topic that has never been trimmed.
    async fn count_earlier_copies(
        &self,
        topic: &str,
        remote_topic: &Arc<str>,
        reader: &dyn CopyReader,
    ) -> Result<u64, Error> {
        let Some(region) = self.source().region() else { return Ok(0) };
        let ledger = region.observe(topic).await?;
        // A refilled topic has its earlier entries at new positions.
        if ledger.trimmed_entries().await > 0 || EmbeddedTopic::stored_log_id(&ledger).await? != 0 {
            return Ok(0);
        }
        let source = Source { cluster: region.name().clone(), topic: remote_topic.clone() };
        let (mut copies, mut count) = (reader.copies(&source).await?, 0);
        while let Some(batch) = copies.try_next().await? {
            for item in batch {
                match item {
                    Item::Entry(copy) if ledger.is_trimmed(copy.source) => count += 1,
                    Item::Entry(_) => return Ok(count),
                    Item::Unreadable { first, reason, .. } => {
                        return Err(Error::other(format!(
                            "cannot tell whether the topic was created again, because the remote cannot read its \
                             entry {first}: {reason}"
                        )));
                    }
                    _ => {}
                }
            }
        }
        Ok(count)
    }
}
