//! Compares one partition by content.

use std::sync::Arc;

use async_trait::async_trait;
use georepl_cursor::Place;
use georepl_replicator::Source;
use georepl_replicator::pulsar::PulsarRemote;
use georepl_replicator::verify::{Copied, CopyReader, Report, Scan, VerifyError};

use crate::admin::Admin;
use crate::error::Error;
use crate::manager::Remote;

/// The remote's topic from a place on.
struct Rest(Arc<PulsarRemote>, Place);

#[async_trait]
impl CopyReader for Rest {
    async fn copies(&self, source: &Source) -> Result<Scan<Copied>, VerifyError> {
        self.0.copies_from(source, self.1).await
    }

    async fn differences(&self, topic: &str, partitions: u32) -> Result<Vec<String>, VerifyError> {
        self.0.differences(topic, partitions).await
    }
}

/// Compares the entries after `starts`, at the source and at the remote, or else all. Any doubt about
/// that part leads to a whole comparison, because copies of a restore or a seek may be elsewhere.
pub(super) async fn compare(
    (admin, remote, client): (&Admin, &Remote, &Arc<PulsarRemote>),
    topic: &str,
    starts: Option<(Place, Place)>,
    mut on_entry: impl FnMut() + Send,
) -> Result<Report, Error> {
    if let Some((here, there)) = starts {
        let rest = remote.names.copies(Arc::new(Rest(client.clone(), there)));
        let report =
            admin.compare((topic, remote.name()), (&*rest, &[]), Some(here), &mut on_entry).await?;
        if report.faults() + report.trimmed_at_remote + report.backlog == 0 {
            return Ok(report);
        }
    }
    admin.verify(topic, remote.name(), &*remote.names.copies(client.clone()), on_entry).await
}
