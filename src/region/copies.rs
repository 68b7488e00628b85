//! Lists the entries that a region has received from another cluster.

use async_trait::async_trait;
use futures::{StreamExt, stream};
use georepl_replicator::Source;
use georepl_replicator::verify::{Copied, CopyReader, Scan, VerifyError, copies, scan_topic};

use super::handle::Region;
use crate::error::ErrorKind;

#[async_trait]
impl CopyReader for Region {
    async fn copies(&self, source: &Source) -> Result<Scan<Copied>, VerifyError> {
        let topic = match self.readable_topic(&source.topic).await {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(stream::empty().boxed()),
            topic => topic.map_err(VerifyError::failed)?,
        };
        let state = (copies(scan_topic(topic), source.cluster.clone()), self.client_reads.clone());
        let limited = stream::unfold(state, |(mut scan, reads)| async move {
            let turn = reads.acquire().await;
            let batch = scan.next().await?;
            drop(turn);
            Some((batch, (scan, reads)))
        });
        Ok(limited.fuse().boxed())
    }
}
