//! Reports what a topic has received from a cluster. It writes nothing.

use georepl_cursor::{ManagedCursor, ManagedLedger, Offset};

use super::keeping::{Checkpoint, KEEPER};
use super::opening::replay;
use super::{EmbeddedTopic, OpenTopicError, State};
use crate::failback::received::Received;

/// For an open topic.
///
/// # Errors
/// An append has failed, and the log cannot be read.
pub async fn received_by(topic: &EmbeddedTopic, cluster: &str) -> Result<Received, OpenTopicError> {
    let is_empty = is_empty(topic.ledger()).await;
    {
        let state = topic.0.state.lock();
        // After a failed append, only the log has all confirmed entries.
        if state.failed.is_none() {
            return Ok(Received { is_empty, ..state.received(cluster) });
        }
    }
    received_by_view(topic.ledger(), cluster).await
}

/// For a topic that may be a read-only view.
///
/// # Errors
/// The checkpoint or the entries after it cannot be read.
pub async fn received_by_view(
    topic: &ManagedLedger,
    cluster: &str,
) -> Result<Received, OpenTopicError> {
    let received = match topic.cursors().iter().any(|name| name == KEEPER) {
        true => Box::pin(read(topic, cluster)).await?,
        false => Received::absent(),
    };
    let has_expired = topic.expired(&topic.retention()).ledgers > 0;
    Ok(Received { is_empty: is_empty(topic).await, has_expired, ..received })
}

async fn read(topic: &ManagedLedger, cluster: &str) -> Result<Received, OpenTopicError> {
    let cursor = ManagedCursor::inspect(topic, KEEPER).await?;
    let (from, checkpoint) = (cursor.mark_delete_offset(), Checkpoint::of(&cursor)?);
    let end = topic.end();
    // Usually the last entry is the watermark. Only a restore needs the ones before it.
    if end.since(from) > 1 && checkpoint.history.restoring_from().is_none() {
        let before = checkpoint.sources.get(cluster).and_then(|known| known.watermark);
        let last = replay(topic, Offset::new(end.get() - 1), end, checkpoint).await?;
        let received = last.received(cluster);
        if received.watermark > before.map(Into::into) {
            return Ok(received);
        }
    }
    Ok(replay(topic, from, end, Checkpoint::of(&cursor)?).await?.received(cluster))
}

async fn is_empty(topic: &ManagedLedger) -> bool {
    topic.end().get() == 0 && topic.trimmed_entries().await == 0
}

impl State {
    fn received(&self, cluster: &str) -> Received {
        let target = self.sources.get(cluster).map(|inbound| &inbound.target);
        let watermark = target.and_then(|target| target.watermark());
        Received {
            incarnation: target.map_or(0, |target| target.incarnation().0),
            revision: target.map_or(0, |target| target.revision().0),
            watermark: watermark.map(Into::into),
            checksum: watermark.map(|it| it.checksum),
            history: Some(self.history.shown_to(cluster)),
            ..Received::default()
        }
    }
}
