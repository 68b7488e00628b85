//! Reports what a region has received from another cluster: the entries, and their watermark.

use async_trait::async_trait;
use futures::{StreamExt, stream};
use georepl_replicator::__private::{Fallback, Received, received_by, received_by_view};
use georepl_replicator::verify::{Copied, CopyReader, Scan, VerifyError, copies, scan_topic};
use georepl_replicator::{EmbeddedTopics, Source};

use super::handle::Region;
use crate::error::{Error, ErrorKind};

impl Region {
    /// It fails if another process owns the topic, because a view may lack confirmed entries.
    pub(super) async fn received(&self, source: &Source) -> Result<Received, Error> {
        let Some(view) = self.inspect(&source.topic).await? else { return Ok(Received::absent()) };
        Ok(match self.open_handle(&source.topic).await {
            Some(open) => received_by(&open, &source.cluster).await?,
            None => received_by_view(&view, &source.cluster).await?,
        })
    }
}

#[async_trait]
impl CopyReader for Region {
    async fn read_watermark(
        &self,
        source: &Source,
        _: Fallback,
    ) -> Option<Result<Received, String>> {
        self.received_from(source.clone()).await
    }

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
