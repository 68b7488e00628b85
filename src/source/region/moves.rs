//! Moves the replication cursor of a region's topic.

use georepl_cursor::{ManagedCursor, ManagedLedger, Offset, Progress, StartAt};
use georepl_replicator::__private::{count_filtered, is_resend_announced, note_seek};
use georepl_replicator::{Change, KEEPER, Replicator};

use super::search::{position_at, resolve_position};
use super::{lookup, loss, stops};
use crate::error::Error;
use crate::region::Region;
use crate::source::mode::Mode;
use crate::source::moves::{CursorMove, Move, guard};

pub(super) async fn run(
    region: &Region,
    ledger: &ManagedLedger,
    remote: &str,
    (how, mode): (Move, Mode),
    replicator: Option<&Replicator>,
) -> Result<CursorMove, Error> {
    // A remote that was never reached has only a stop record.
    if matches!(how, Move::Clear)
        && !lookup::has_cursor(ledger, remote)
        && stops::last(&ledger.properties().await, remote).is_some()
    {
        mode.guard(format!(
            "{} would no longer be reported as waiting for {remote}",
            ledger.name()
        ))?;
        if mode.applies() {
            stops::record(ledger, remote, None).await;
        }
        return Ok(CursorMove::default());
    }
    let cursor = lookup::cursor_for(ledger, remote, mode).await?;
    let (in_flight, end) = (replicator.map_or(0, |it| it.accounting().open), ledger.end());
    let mut report = plan(&cursor, how, in_flight).await?;
    let filtered = filtered_among(region, &cursor, remote, report.skipped).await;
    // A skip and a clear are requests for a number of entries, whichever those are.
    let uncounted = if matches!(how, Move::Seek(_)) { filtered } else { 0 };
    report.skipped -= uncounted;
    guard(&report, mode)?;
    if !mode.applies() {
        return Ok(report);
    }
    // The guard has seen that nothing is skipped. That must also hold for entries published since.
    let how = match (mode, how) {
        (Mode::Guarded, Move::Skip(_) | Move::Clear) => Move::Skip(0),
        (Mode::Guarded, Move::Seek(StartAt::Latest)) => Move::Seek(position_at(ledger, end)),
        _ => how,
    };
    // A resend repeats only what earlier incarnations have sent.
    if let Move::Seek(to) = how
        && !is_resend_announced(&cursor.progress())
    {
        record_start(&cursor, to).await?;
    }
    let resent = resent(&cursor);
    let skipped = match replicator {
        Some(replicator) => move_online(replicator, how).await?,
        None => move_offline(&cursor, remote, how).await?,
    };
    let skipped = report.skipped.max(skipped);
    let dropped = report.dropped + (skipped + uncounted).saturating_sub(resent.max(filtered));
    Ok(CursorMove { skipped, dropped, backlog: cursor.backlog(), ..report })
}

/// How many of the next `entries` of the backlog the replication would not send, such as the remote's own.
async fn filtered_among(
    region: &Region,
    cursor: &ManagedCursor,
    remote: &str,
    entries: u64,
) -> u64 {
    let (topic, next) = (cursor.ledger(), cursor.mark_delete_offset());
    // A topic that has never received an entry needs no scan.
    if entries == 0 || !topic.cursors().iter().any(|name| name == KEEPER) {
        return 0;
    }
    match lookup::cursor_state(region, cursor, remote).await {
        Ok(state) => Box::pin(count_filtered(topic, next..next.plus(entries), &state)).await,
        Err(_) => 0,
    }
}

/// Call it before a new incarnation sends from `to`, so that a resend can repeat that.
pub(super) async fn record_start(cursor: &ManagedCursor, to: StartAt) -> Result<(), Error> {
    let ledger = cursor.ledger();
    let previous = offset_of(ledger, to)?.get().checked_sub(1).map(Offset::new);
    let previous = previous.and_then(|offset| ledger.position_of(offset));
    Ok(cursor.store_progress(|progress| note_seek(progress, previous)).await?)
}

pub(crate) fn offset_of(ledger: &ManagedLedger, at: StartAt) -> Result<Offset, Error> {
    match at {
        StartAt::Earliest => Ok(ledger.start()),
        StartAt::Latest => Ok(ledger.end()),
        StartAt::Position(at) => resolve_position(ledger, at),
    }
}

/// The entries at the start of the backlog that the remote has already, after a seek back.
pub(super) fn resent(cursor: &ManagedCursor) -> u64 {
    let Progress { loss: None, last_published: Some(last), others, .. } = cursor.progress() else {
        return 0;
    };
    let confirmed = cursor
        .ledger()
        .offset_of(last.position)
        .filter(|_| !others.contains_key(super::LATE_START));
    confirmed.map_or(0, |offset| offset.plus(1).since(cursor.mark_delete_offset()))
}

/// Predicts a move while `in_flight` entries after the mark-delete position await their receipts.
async fn plan(cursor: &ManagedCursor, how: Move, in_flight: u64) -> Result<CursorMove, Error> {
    let (ledger, mark_delete) = (cursor.ledger(), cursor.mark_delete_offset());
    let (end, backlog, none) = (ledger.end(), cursor.backlog(), CursorMove::default());
    let to = match how {
        Move::Skip(entries) => {
            let skipped = entries.min(backlog);
            return Ok(CursorMove { skipped, backlog: backlog - skipped, ..none });
        }
        Move::Clear => return Ok(CursorMove { skipped: backlog, ..none }),
        Move::Seek(to) => offset_of(ledger, to)?,
    };
    let (unrecoverable, gone) = loss::unrecoverable(ledger, &cursor.progress()).await.unzip();
    let given_up = lost_before(cursor, to.min(mark_delete));
    Ok(CursorMove {
        // An upper bound: it includes individually acknowledged entries.
        skipped: to.since(mark_delete).min(backlog),
        sent_again: mark_delete.since(to),
        // A seek starts a new incarnation, in which the remote does not deduplicate them.
        may_repeat: mark_delete.plus(in_flight).min(end).since(to.max(mark_delete)),
        given_up,
        unrecoverable,
        dropped: given_up + gone.unwrap_or(0),
        backlog: end.since(to),
        ..none
    })
}

/// An upper bound on the entries before `to` that the remote confirmed and then lost.
pub(super) fn lost_before(cursor: &ManagedCursor, to: Offset) -> u64 {
    let progress = cursor.progress();
    let Some((kept, last)) = loss::last_kept(&progress).zip(progress.last_published) else {
        return 0;
    };
    let ledger = cursor.ledger();
    let after = |at| ledger.offset_of(at).map(|offset| offset.plus(1));
    let intact = kept.and_then(after).unwrap_or_else(|| ledger.start());
    after(last.position).map_or(to, |confirmed| confirmed.min(to)).since(intact)
}

/// Returns the number of entries that a skip or clear has skipped.
async fn move_online(replicator: &Replicator, how: Move) -> Result<u64, Error> {
    match how {
        Move::Skip(0) => Ok(0),
        Move::Skip(entries) => replicator.skip(entries).await,
        Move::Clear => replicator.clear().await,
        Move::Seek(to) => replicator.seek(to).await.map(|_| 0),
    }
    .map_err(Error::other)
}

async fn move_offline(cursor: &ManagedCursor, remote: &str, how: Move) -> Result<u64, Error> {
    let skipped = match how {
        Move::Skip(entries) => cursor.skip(entries).await,
        Move::Clear => cursor.clear_backlog().await,
        Move::Seek(to) => {
            // The remote must not take resent positions for duplicates.
            let seek = Change::seek(to, &cursor.progress());
            cursor.reset(to, |progress| seek.apply(progress)).await.map(|_| 0)
        }
    }
    .map_err(Error::other)?;
    // Only a seek resolves a disagreement between the cursor and the remote.
    let progress = cursor.progress();
    if matches!(how, Move::Seek(_)) || progress.newest_incarnation <= progress.incarnation {
        stops::record(cursor.ledger(), remote, None).await;
    }
    Ok(skipped)
}

#[cfg(test)]
mod tests {
    use georepl_replicator::EmbeddedTopics;

    use super::*;

    #[tokio::test]
    async fn seek_counts_the_entries_in_flight_after_its_position() {
        let region = Region::builder().in_memory();
        let topic = region.topic("persistent://public/default/orders").await.unwrap();
        let ledger = topic.ledger();
        let mut positions = Vec::new();
        for entry in ["one", "two", "three"] {
            positions.push(ledger.append(entry.into()).await.unwrap());
        }
        let cursor = lookup::open_cursor(ledger, "east", StartAt::Earliest).await.unwrap();
        cursor.mark_delete(positions[0]).await.unwrap();
        let third = StartAt::Position(positions[2]);
        for (to, in_flight, may_repeat) in [
            (StartAt::Earliest, 0, 0),
            (StartAt::Earliest, 2, 2),
            (StartAt::Earliest, 9, 2),
            (third, 1, 0),
            (third, 2, 1),
            (StartAt::Latest, 2, 0),
        ] {
            let report = plan(&cursor, Move::Seek(to), in_flight).await.unwrap();
            assert_eq!(report.may_repeat, may_repeat, "{to:?} with {in_flight}");
            let guarded = report.skipped + report.sent_again + may_repeat > 0;
            assert_eq!(guard(&report, Mode::Guarded).is_err(), guarded, "{to:?}");
        }
    }
}
