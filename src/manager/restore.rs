//! Restores a remote from this region, and resumes replication from a region that was restored.

use georepl_cursor::{Loss, ManagedCursor, ManagedLedger, Position, Progress, StartAt};
use georepl_replicator::filter::Scope;
use georepl_replicator::message::Frame;
use georepl_replicator::{Change, Reason, Replicator};
use georepl_storage::{EntryId, LedgerId};

use super::stall;
use crate::error::Error;

/// The cursor properties that store where it was before the restore.
const PREVIOUS: [&str; 2] = ["restore.previous.ledger", "restore.previous.entry"];

/// Whether a restore has to start from the first entry: the remote has lost everything, or has
/// confirmed nothing and no restore is in progress.
pub(super) fn must_begin(cursor: &ManagedCursor) -> bool {
    let progress = cursor.progress();
    let next = cursor.ledger().position_of(cursor.mark_delete_offset());
    let is_in_progress = next.zip(end(&progress)).is_some_and(|(next, end)| next < end);
    is_empty(&progress) || (progress.last_published.is_none() && !is_in_progress)
}

/// Whether the last handshake found that the remote had lost everything.
pub(super) fn is_empty(progress: &Progress) -> bool {
    progress.loss == Some(Loss { left: None })
}

fn end(progress: &Progress) -> Option<Position> {
    Scope::of(progress, false).restore_before
}

/// Moves the cursor to the first entry and records the end of the restore, in one write.
pub(super) async fn begin(cursor: &ManagedCursor) -> Result<(), Error> {
    let (ledger, acknowledged) = (cursor.ledger(), cursor.mark_delete_offset());
    let (last, next) = (ledger.last_confirmed(), ledger.position_of(acknowledged));
    let reset = cursor.reset(StartAt::Earliest, |progress| {
        Change::seek(StartAt::Earliest, progress).apply(progress);
        Scope::begin_restore(progress, last);
        if let Some(Position { ledger, entry }) = next.or_else(|| end(progress)) {
            let ids = [ledger.get(), entry.get()].map(u64::cast_signed);
            progress.others.extend(PREVIOUS.map(str::to_owned).into_iter().zip(ids));
        }
    });
    reset.await.map(drop).map_err(Error::other)
}

/// Returns when the remote's response shows that the restore must not continue.
pub(super) async fn refusal(
    cursor: &ManagedCursor,
    replicator: &Replicator,
    remote: &str,
) -> String {
    if end(&cursor.progress()).is_none() && stall::handshake(replicator).await.is_ok() {
        return format!(
            "{remote} has confirmed entries of this topic before, and a restore would repeat them; if its topic is empty now, remove this topic's cursor with georepl remote remove and restore again"
        );
    }
    loop {
        let changed = replicator.changed();
        if let Reason::Refused { message, .. } = replicator.why().reason
            && message.contains(Scope::NOT_EMPTY)
        {
            // The remote has stored nothing, so the cursor can return to where it was.
            return match replicator.seek(previous(&cursor.progress())).await {
                Ok(_) => message.to_string(),
                Err(error) => format!("{message}; cannot cancel the restore: {error}"),
            };
        }
        changed.await;
    }
}

fn previous(progress: &Progress) -> StartAt {
    match PREVIOUS.map(|name| progress.others.get(name).map(|id| id.cast_unsigned())) {
        [Some(ledger), Some(entry)] => {
            StartAt::Position(Position::new(LedgerId(ledger), EntryId(entry)))
        }
        _ => StartAt::Earliest,
    }
}

/// Gives an unused cursor a new incarnation if its remote has restored this topic.
///
/// That remote still has the watermark of the lost topic, and would report that the source lost
/// data. It has every restored message, and every local one is new. The incarnation is the time of
/// the restore: higher than earlier ones, and the same for a cursor that is created again.
pub(super) async fn resume_after(cursor: &ManagedCursor, remote: &str) -> Result<(), Error> {
    let progress = cursor.progress();
    if progress.last_published.is_some() || progress.incarnation > 1 {
        return Ok(());
    }
    let Some(time) = restored_at(cursor.ledger(), remote).await else { return Ok(()) };
    let begin = |progress: &mut Progress| (progress.incarnation, progress.revision) = (time, 0);
    cursor.store_progress(begin).await.map_err(Error::other)
}

/// When a restore from `remote` wrote the topic's first message, in Unix milliseconds. `None` if it
/// did not, or if that message was trimmed.
async fn restored_at(ledger: &ManagedLedger, remote: &str) -> Option<u64> {
    let first = ledger.start();
    let entry = ledger.read(first, first.plus(1), u64::MAX).await.ok()?.pop()?;
    let frame = Frame::parse(entry.payload).ok()?;
    let (facts, stamp) = (frame.facts().ok()?, frame.broker_entry_metadata().ok()??);
    let is_first = stamp.index? < u64::from(facts.messages());
    stamp
        .broker_timestamp
        .filter(|_| is_first && facts.is_restored() && facts.sender() == Some(remote))
}
