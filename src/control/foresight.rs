//! Tells which warnings of a check would become blockers of the cut-over, so that `migrate` can refuse before it writes.
//!
//! A failed request foresees nothing, because the cut-over makes each of these comparisons again.

use georepl::__private::root;
use georepl::admin::BlockerReason;
use georepl::replicator::pulsar::__private::{dropped_backlog, exceeded_retention};
use georepl::replicator::pulsar::source::Checked;
use georepl::replicator::pulsar::{Grade, PulsarRemote, PulsarSource};

use super::protocol::CheckRow;

/// One partition in both clusters.
pub(super) struct Foresight<'a> {
    pub(super) source: (&'a PulsarSource, &'a str),
    pub(super) remote: (&'a PulsarRemote, &'a str),
    /// `replicate` gives the remote's partition the source's retention.
    pub(super) gets_retention: bool,
}

impl Foresight<'_> {
    /// The blocker behind a finding about the partition.
    pub(super) async fn blocker(&self, finding: &Checked) -> Option<CheckRow> {
        let (reason, detail) = match (&*finding.aspect, finding.grade) {
            ("retention", Grade::Warning) => return self.history_size().await,
            ("retention", Grade::Ok) if self.gets_retention => return self.history_size().await,
            ("ttl" | "backlog-quota", Grade::Warning) => {
                (BlockerReason::WouldLose, dropped_backlog(self.source, self.remote).await.ok()??)
            }
            ("partitions", Grade::Warning) if self.has_more_partitions().await? => {
                let remedy = "delete the remote's topic, or choose another name with --map";
                (BlockerReason::Differs, format!("{}; {remedy}", finding.detail))
            }
            _ => return None,
        };
        let checked = Checked::new(Some(self.source.1), &finding.aspect, (Grade::Warning, detail));
        Some(CheckRow { checked, finding: None, blocker: Some(reason) })
    }

    /// Fails if the remote will have a size limit that is too small for the history.
    pub(super) async fn history_size(&self) -> Option<CheckRow> {
        let ((source, topic), there) = (self.source, (!self.gets_retention).then_some(self.remote));
        let detail = exceeded_retention(source, topic, there).await.ok()??;
        let checked = Checked::new(Some(topic), "history", (Grade::Failed, detail));
        Some(CheckRow { checked, finding: None, blocker: Some(BlockerReason::Trimmed) })
    }

    /// Fails if an earlier run has copied the partition into a namespace that the remote lacks now.
    pub(super) async fn deleted_copies(&self, remote_name: &str) -> Option<CheckRow> {
        let ((source, here), (remote, there)) = (self.source, self.remote);
        let anchor = source.inspect(here).await.ok()?.anchors.remove(remote_name)?;
        let loss = remote.require_copies(there, self.source, &anchor.progress).await.err()?;
        let checked = Checked::new(Some(here), "repeats", (Grade::Failed, loss.to_string()));
        Some(CheckRow { checked, finding: None, blocker: None })
    }

    /// `replicate` adds partitions, but Pulsar removes none.
    async fn has_more_partitions(&self) -> Option<bool> {
        let ((source, here), (remote, there)) = (self.source, self.remote);
        Some(
            remote.partitions(root(there)).await.ok()??
                > source.partitions(root(here)).await.ok()??,
        )
    }
}
