//! Compares a topic with its copy at a remote.

use futures::FutureExt;
use futures::future::BoxFuture;
use georepl_replicator::Source;
use georepl_replicator::verify::{CopyReader, Passes, Report, VerifyError};

use super::Admin;
use crate::error::{Error, ErrorKind};
use crate::source::Replicated;

impl Admin {
    /// Compares a topic, by content, with what the cluster `remote` has received of it. That
    /// includes restored and forwarded entries. It changes nothing,
    /// uses constant memory, and may run during replication. `on_entry` is called for each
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
            let source = Source { cluster: self.manager.name().clone(), topic: topic.into() };
            // In this order, the remote's scan includes every acknowledged entry, and the source's
            // scan includes the original of every copy.
            let Replicated { log_id, progress, mark_delete } =
                self.source().replicated((topic, remote)).await?;
            let mut passes = Passes::new(
                (source.cluster.clone(), remote.into()),
                log_id,
                &progress,
                mark_delete,
            );
            while let Some(series) = passes.pending() {
                let copies = reader.copies(&source).await?;
                passes
                    .compare(series, self.source().originals(topic).await?, copies, |_, _| {
                        on_entry()
                    })
                    .await?;
            }
            Ok(passes.finish())
        }
        .boxed()
    }
}

impl From<VerifyError> for Error {
    fn from(error: VerifyError) -> Self {
        match error {
            VerifyError::Unreachable(_) => Self::new(ErrorKind::Unreachable, error),
            _ => Self::other(error),
        }
    }
}
