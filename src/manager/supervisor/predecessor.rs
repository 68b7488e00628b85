//! A new cursor whose remote still knows an earlier one, of this topic or of a deleted one.

use georepl_cursor::{ManagedCursor, Progress};
use georepl_replicator::{Reason, Replicator, StopReason, failback};

use crate::manager::stall;

/// Returns only if the first handshake fails for one of these causes. `log` is the topic's log ID.
pub(super) async fn predecessor_found(cursor: &ManagedCursor, replicator: &Replicator, log: u64) {
    let is_found = stall::handshake(replicator).await.is_err()
        && (is_recreated(cursor, replicator).await
            || incarnation_of_removed(cursor, log, &replicator.why().reason).is_some());
    if !is_found {
        std::future::pending().await
    }
}

/// Whether the remote objects only because of a seek or a quarantine in a deleted topic of the same
/// name. A new incarnation then repeats and skips nothing.
pub(super) async fn is_recreated(cursor: &ManagedCursor, replicator: &Replicator) -> bool {
    let watermark = match replicator.why().reason {
        Reason::CursorBehind { watermark, .. } => watermark,
        Reason::Stopped(StopReason::LaterIncarnation { watermark, .. }) => {
            watermark.map(|it| it.position)
        }
        _ => None,
    };
    let (topic, progress) = (cursor.ledger(), cursor.progress());
    watermark.is_some_and(|it| topic.is_trimmed(it))
        && progress.last_published.is_none()
        && progress.noted() == 0
        && topic.trimmed_entries().await == 0
}

/// Takes over a removed cursor's incarnation, so that the remote drops what it has. Returns whether it has.
pub(super) async fn continue_removed(cursor: &ManagedCursor, log: u64, reason: &Reason) -> bool {
    let Some(incarnation) = incarnation_of_removed(cursor, log, reason) else { return false };
    cursor
        .store_progress(|progress: &mut Progress| progress.incarnation = incarnation)
        .await
        .is_ok()
}

fn incarnation_of_removed(cursor: &ManagedCursor, log: u64, reason: &Reason) -> Option<u64> {
    let Reason::Stopped(StopReason::LaterIncarnation { newest, watermark }) = reason else {
        return None;
    };
    failback::continues_removed(&cursor.progress(), log, newest.0, *watermark).then_some(newest.0)
}
