//! Compares a topic with its copy at a remote.

use futures::FutureExt;
use futures::future::BoxFuture;
use georepl_cursor::{ManagedLedger, Offset, Position};
use georepl_replicator::Source;
use georepl_replicator::verify::{CopyReader, Report, VerifyError, compare, originals, scan_topic};

use super::Admin;
use crate::error::{Error, ErrorKind};
use crate::manager::lookup;

impl Admin {
    /// Compares a topic, by content, with what the cluster `remote` has received of it. It changes
    /// nothing, uses constant memory, and may run during replication. `on_entry` is called for each
    /// entry that both sides have.
    ///
    /// # Errors
    /// [`ErrorKind::NotFound`], [`ErrorKind::Unreachable`], or either topic cannot be read.
    pub fn verify<'a>(
        &'a self,
        topic: &'a str,
        remote: &'a str,
        reader: &'a dyn CopyReader,
        mut on_entry: impl FnMut() + Send + 'a,
    ) -> BoxFuture<'a, Result<Report, Error>> {
        async move {
            self.manager().check_remote_name(remote)?;
            // In this order, the remote's scan includes every acknowledged entry, and the source's
            // scan includes the original of every copy.
            let source = Source { cluster: self.region().name().clone(), topic: topic.into() };
            #[cfg(feature = "pulsar")]
            if let Some(cluster) = self.manager.pulsar_source() {
                let state = cluster.inspect(topic).await?;
                let anchor = state.anchors.get(remote);
                let mark_delete =
                    anchor.and_then(|it| super::source::mark_delete(&state.ledgers, it.place));
                let copies = reader.copies(&source).await?;
                let (entries, end) = cluster.scan(topic).await?;
                let originals = originals(entries, remote.into(), mark_delete);
                return Ok(compare(originals, end, copies, |_, _| on_entry()).await?);
            }
            let mark_delete = mark_delete(&self.inspect_topic(topic).await?, remote).await?;
            let copies = reader.copies(&source).await?;
            let ledger = self.inspect_topic(topic).await?;
            let last = ledger.end().get().checked_sub(1).map(Offset::new);
            let originals = originals(scan_topic(ledger.clone()), remote.into(), mark_delete);
            let end = last.and_then(|last| ledger.position_of(last));
            Ok(compare(originals, end, copies, |_, _| on_entry()).await?)
        }
        .boxed()
    }
}

async fn mark_delete(ledger: &ManagedLedger, remote: &str) -> Result<Option<Position>, Error> {
    if !ledger.cursors().contains(&lookup::cursor_name(remote)) {
        return Ok(None);
    }
    Ok(lookup::inspect_cursor(ledger, remote).await?.mark_delete_position())
}

impl From<VerifyError> for Error {
    fn from(error: VerifyError) -> Self {
        match error {
            VerifyError::Unreachable(_) => Self::new(ErrorKind::Unreachable, error),
            _ => Self::other(error),
        }
    }
}
