//! From Pulsar to a remote that keeps a watermark and takes only entries, such as a peer.

use async_trait::async_trait;
use georepl_replicator::Source;
use georepl_replicator::pulsar::source::Omissions;
use georepl_replicator::pulsar::{PulsarCursor, PulsarSource};

use crate::error::Error;
use crate::manager::job::Job;
use crate::manager::pulsar::transfer::parts::anchored::{Following, Metadata, PulsarTransfer};
use crate::manager::pulsar::transfer::parts::merges::refuse_merge;
use crate::source::pulsar::{Anchor, Notes};

#[derive(Clone, Copy)]
pub(crate) struct Export<'a> {
    pub(crate) job: &'a Job,
    pub(crate) source: &'a PulsarSource,
}

impl<'a> Export<'a> {
    /// The handshake creates the remote's topic.
    pub(super) async fn has_watermark(self) -> Result<bool, Error> {
        let sender = Source { cluster: self.source.name().clone(), topic: self.job.topic().into() };
        self.job.remote.has_watermark(sender).await
    }

    pub(super) async fn begin(
        self,
        cursor: &PulsarCursor,
        omissions: Omissions,
    ) -> Result<Metadata<'a>, Error> {
        // The watermark shows where the copies end.
        Notes::update(cursor, |notes| notes.must_resume = false).await?;
        Metadata::begin(self.job, self.source, cursor, omissions).await
    }
}

#[async_trait]
impl PulsarTransfer for Export<'_> {
    async fn check(&self, _: &PulsarCursor, anchor: &Anchor) -> Result<bool, Error> {
        let there = self.job.remote_topic();
        let has_copies = anchor.is_new && self.has_watermark().await?;
        let may_merge = match self.job.remote.destination() {
            _ if anchor.has_sent() => false,
            _ if there != self.job.topic() => true,
            Some(region) if !anchor.is_new => !region.is_unused(&there, 0).await?,
            _ => false,
        };
        if has_copies || may_merge {
            refuse_merge(self.source, self.job.link(), &there, None, anchor.is_new).await?;
        }
        Ok(has_copies)
    }

    async fn prepare<'a>(
        &'a self,
        cursor: &PulsarCursor,
    ) -> Result<Box<dyn Following + 'a>, Error> {
        Ok(Box::new(self.begin(cursor, Omissions::Noted).await?))
    }
}
