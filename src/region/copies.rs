//! Lists the entries that a region has received from another cluster.

use async_trait::async_trait;
use futures::{StreamExt, stream};
use georepl_replicator::Source;
use georepl_replicator::verify::{Copied, CopyReader, Scan, VerifyError, copies, scan_topic};

use super::handle::Region;

#[async_trait]
impl CopyReader for Region {
    async fn copies(&self, source: &Source) -> Result<Scan<Copied>, VerifyError> {
        Ok(match self.inspect_topic(&source.topic).await.map_err(VerifyError::failed)? {
            Some(topic) => copies(scan_topic(topic), source.cluster.clone()),
            None => stream::empty().boxed(),
        })
    }
}
