//! Restores a remote from this region, and resumes replication from a region that was restored.

use std::time::SystemTime;

use georepl_cursor::{Loss, ManagedCursor, ManagedLedger, Progress, StartAt};
use georepl_replicator::filter::Scope;
use georepl_replicator::message::Frame;
use georepl_replicator::{Change, Reason, Replicator};

use super::stall;
use crate::error::Error;

/// Whether a restore has to start from the first entry: the remote has never confirmed an entry,
/// or has lost them all.
pub(super) fn must_begin(progress: &Progress) -> bool {
    is_empty(progress) || (progress.last_published.is_none() && !has_begun(progress))
}

/// Whether the last handshake found that the remote had lost everything.
pub(super) fn is_empty(progress: &Progress) -> bool {
    progress.loss == Some(Loss { left: None })
}

fn has_begun(progress: &Progress) -> bool {
    Scope::of(progress, false).restore_before.is_some()
}

/// Moves the cursor to the first entry and records the end of the restore, in one write.
pub(super) async fn begin(cursor: &ManagedCursor) -> Result<(), Error> {
    let last = cursor.ledger().last_confirmed();
    let reset = cursor.reset(StartAt::Earliest, |progress| {
        Change::seek(StartAt::Earliest, progress).apply(progress);
        Scope::begin_restore(progress, last);
    });
    reset.await.map(drop).map_err(Error::other)
}

/// Gives an unused cursor of a restored topic an incarnation that no remote has seen.
///
/// The remote still has the watermark of the lost topic, and would report that the source lost data.
/// A restore starts on an empty topic, so every local entry is new and can be sent.
pub(super) async fn resume_after(cursor: &ManagedCursor) -> Result<(), Error> {
    let progress = cursor.progress();
    if progress.last_published.is_some() || progress.incarnation > 1 {
        return Ok(());
    }
    let Some(incarnation) = incarnation_if_restored(cursor.ledger()).await else { return Ok(()) };
    let begin = |progress: &mut Progress| {
        (progress.incarnation, progress.revision) =
            (incarnation.max(progress.newest_incarnation + 1), 0);
    };
    cursor.store_progress(begin).await.map_err(Error::other)
}

/// The current Unix time in milliseconds, if a restore wrote the topic's first entry. Seeks and earlier
/// restores have led to lower incarnations than that.
async fn incarnation_if_restored(ledger: &ManagedLedger) -> Option<u64> {
    let first = ledger.start();
    let entry = ledger.read(first, first.plus(1), u64::MAX).await.ok()?.pop()?;
    let is_restored = Frame::parse(entry.payload).ok()?.facts().ok()?.is_restored();
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).ok()?;
    is_restored.then_some(now.as_millis() as u64)
}

/// Returns when the remote's response shows that the restore must not continue.
pub(super) async fn refusal(
    cursor: &ManagedCursor,
    replicator: &Replicator,
    remote: &str,
) -> String {
    if !has_begun(&cursor.progress()) && stall::handshake(replicator).await.is_ok() {
        return format!(
            "{remote} has confirmed entries of this topic before, and a restore would repeat them; if its topic is empty now, run georepl remote remove {remote} and restore again"
        );
    }
    loop {
        let changed = replicator.changed();
        if let Reason::Refused { message, .. } = replicator.why().reason
            && message.contains(Scope::NOT_EMPTY)
        {
            // The remote has stored nothing, so normal replication can continue.
            return match cursor.store_progress(Scope::cancel_restore).await {
                Ok(()) => message.to_string(),
                Err(error) => format!("{message}; cannot cancel the restore: {error}"),
            };
        }
        changed.await;
    }
}
