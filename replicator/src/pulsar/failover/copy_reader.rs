//! Gives a comparison the remote's copies of the source's present topic.
//!
//! A cluster that is rebuilt after a failover reuses positions. The copies of its lost topic would pass for wrong ones.

use async_trait::async_trait;
use georepl_cursor::Place;

use super::topic::Topic;
use crate::pulsar::PulsarRemote;
use crate::pulsar::client::ledgers::ORIGIN;
use crate::session::Source;
use crate::verify::{Copied, CopyReader, Digest, Scan, VerifyError};

/// The copies after a place in the remote's topic. A scan of the whole topic leaves out those of a lost one.
pub(crate) async fn comparable_copies(
    remote: &PulsarRemote,
    source: &Source,
    from: Place,
) -> Result<Scan<Copied>, VerifyError> {
    let lost_end = if from == ORIGIN { Box::pin(lost_end(remote, source)).await } else { None };
    remote.copies_from(source, lost_end.unwrap_or(from)).await
}

/// `None` also if the record cannot be read. Reading a topic needs no admin API, and a comparison without the record
/// can only find more differences.
async fn lost_end(remote: &PulsarRemote, source: &Source) -> Option<Place> {
    let record = Topic::at_remote(remote, &source.topic).arrival(&source.cluster).await;
    Some(record.ok()??.lost_end?.place())
}

#[async_trait]
impl CopyReader for PulsarRemote {
    async fn copies(&self, source: &Source) -> Result<Scan<Copied>, VerifyError> {
        comparable_copies(self, source, ORIGIN).await
    }

    async fn unplaced(&self, source: &Source) -> Result<Vec<Digest>, VerifyError> {
        self.read_unplaced(source).await
    }

    async fn differences(&self, topic: &str, partitions: u32) -> Result<Vec<String>, VerifyError> {
        self.compare_metadata(topic, partitions, false).await
    }
}
