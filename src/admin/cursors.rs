//! Moves a replication cursor: seek, skip and clear.

use std::time::SystemTime;

use georepl_cursor::{ManagedCursor, ManagedLedger, Offset, Position, Progress, StartAt};
use georepl_replicator::{Change, Replicator};
use georepl_storage::EntryId;
use serde::{Deserialize, Serialize};

use super::Admin;
use super::mode::Mode;
use crate::error::Error;
use crate::manager::start::{Start, position_at};
use crate::manager::stops::{self, Stop};
use crate::manager::{lookup, loss};

/// The effect of a cursor move, actual or predicted.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct CursorMove {
    /// The topic's full name.
    pub topic: String,
    /// The remote's name.
    pub remote: String,
    /// False for a dry run.
    pub done: bool,
    /// Entries that will not be replicated.
    #[serde(rename = "passed_over")]
    pub skipped: u64,
    /// Acknowledged entries that will be sent again.
    pub sent_again: u64,
    /// An upper bound on the entries in flight that may arrive twice.
    pub may_repeat: u64,
    /// An upper bound on the entries that the remote has lost and that will not be resent.
    pub given_up: u64,
    /// Describes entries that the remote has lost and the source has deleted.
    #[serde(rename = "gone")]
    pub unrecoverable: Option<String>,
    /// The backlog after the move.
    pub backlog: u64,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Move {
    Seek(StartAt),
    Skip(u64),
    Clear,
}

impl Admin {
    /// Makes replication continue at another position. It also resolves a reported data loss.
    ///
    /// # Errors
    /// [`Unconfirmed`](crate::ErrorKind::Unconfirmed) if entries would be skipped or resent,
    /// [`NotFound`](crate::ErrorKind::NotFound) if the topic or the cursor does not exist,
    /// [`InvalidInput`](crate::ErrorKind::InvalidInput) if the topic has no such position, and
    /// [`Busy`](crate::ErrorKind::Busy) while another operation changes the cursor.
    pub async fn seek(
        &self,
        topic: &str,
        remote: &str,
        to: StartAt,
        mode: Mode,
    ) -> Result<CursorMove, Error> {
        self.move_cursor(topic, remote, Move::Seek(to), mode).await
    }

    /// Seeks to the first entry that was published at or after `time`.
    ///
    /// It is a binary search on the time at which this region stored each entry, or on the
    /// producer's publish time for an entry without that. Where the clock was set back, the result
    /// is one of the entries at which the timestamps cross `time`.
    ///
    /// # Errors
    /// As for [`seek`](Self::seek).
    pub async fn seek_to_time(
        &self,
        topic: &str,
        remote: &str,
        time: SystemTime,
        mode: Mode,
    ) -> Result<CursorMove, Error> {
        #[cfg(feature = "pulsar")]
        if let Some(source) = self.manager.pulsar_source() {
            let place = source.place_at_time(topic, time).await?;
            let to = StartAt::Position(Position::new(place.ledger, EntryId(place.entries)));
            return self.seek(topic, remote, to, mode).await;
        }
        let to = Start::Time(time).resolve(&self.topic_for(topic, mode).await?).await?;
        self.seek(topic, remote, to, mode).await
    }

    /// Skips the next entries of the backlog. With a Pulsar source it also accepts a gap, even if
    /// `entries` is 0.
    ///
    /// # Errors
    /// As for [`seek`](Self::seek).
    pub async fn skip(
        &self,
        topic: &str,
        remote: &str,
        entries: u64,
        mode: Mode,
    ) -> Result<CursorMove, Error> {
        self.move_cursor(topic, remote, Move::Skip(entries), mode).await
    }

    /// Skips the whole backlog. For a remote that was never reached, it removes the failure record.
    ///
    /// # Errors
    /// As for [`seek`](Self::seek).
    pub async fn clear_backlog(
        &self,
        topic: &str,
        remote: &str,
        mode: Mode,
    ) -> Result<CursorMove, Error> {
        self.move_cursor(topic, remote, Move::Clear, mode).await
    }

    async fn move_cursor(
        &self,
        topic: &str,
        remote: &str,
        how: Move,
        mode: Mode,
    ) -> Result<CursorMove, Error> {
        #[cfg(feature = "pulsar")]
        if let Some(source) = self.manager.pulsar_source() {
            return Box::pin(self.move_anchor(source, (topic, remote), how, mode)).await;
        }
        // Taken first, so that the cursor is not one that a replication is closing.
        let access = self.manager.slots().access(topic, remote).await?;
        let named = |report| CursorMove {
            topic: topic.to_owned(),
            remote: remote.to_owned(),
            done: mode.applies(),
            ..report
        };
        let cursor = match self.cursor_for(topic, remote, mode).await {
            Err(error) if matches!(how, Move::Clear) => {
                let forgotten = self.forget_unreached(topic, remote, mode).await?;
                return forgotten.then(|| named(CursorMove::default())).ok_or(error);
            }
            cursor => cursor?,
        };
        let in_flight = access.replicator().map_or(0, |it| it.accounting().open);
        let end = cursor.ledger().end();
        let mut report = named(plan(&cursor, how, in_flight)?);
        guard(&report, mode)?;
        if !mode.applies() {
            return Ok(report);
        }
        // The guard has seen that nothing is skipped. That must also hold for entries published since.
        let how = match (mode, how) {
            (Mode::Guarded, Move::Skip(_) | Move::Clear) => Move::Skip(0),
            (Mode::Guarded, Move::Seek(StartAt::Latest)) => {
                Move::Seek(position_at(cursor.ledger(), end))
            }
            _ => how,
        };
        let skipped = match access.replicator() {
            Some(replicator) => move_online(replicator, how).await?,
            None => {
                access.announce_change();
                move_offline(&cursor, remote, how).await?
            }
        };
        report.skipped = report.skipped.max(skipped);
        let CursorMove { skipped, sent_again, given_up, .. } = report;
        tracing::warn!(
            topic,
            remote,
            skipped,
            sent_again,
            given_up,
            "an operator moved the cursor"
        );
        Ok(CursorMove { backlog: cursor.backlog(), ..report })
    }

    /// Removes the stop record of a remote that has no cursor. Returns whether there is one.
    async fn forget_unreached(&self, topic: &str, remote: &str, mode: Mode) -> Result<bool, Error> {
        let ledger = &self.topic_for(topic, mode).await?;
        if lookup::has_cursor(ledger, remote) || Stop::last(ledger, remote).await.is_none() {
            return Ok(false);
        }
        mode.guard(format!("{topic} would no longer be reported as waiting for {remote}"))?;
        if mode.applies() {
            stops::record(ledger, remote, None).await;
        }
        Ok(true)
    }
}

/// The offset of an entry. The position just after a ledger's last entry means the next entry.
///
/// # Errors
/// [`InvalidInput`](crate::ErrorKind::InvalidInput) if the topic has no such entry.
pub fn resolve_position(topic: &ManagedLedger, at: Position) -> Result<Offset, Error> {
    let after = |entry| Some(topic.offset_of(Position::new(at.ledger, EntryId(entry)))?.plus(1));
    let previous = at.entry.get().checked_sub(1);
    topic.offset_of(at).or_else(|| previous.and_then(after)).ok_or_else(|| {
        let first = topic.position_of(topic.start()).filter(|_| topic.is_trimmed(at));
        let deleted = first
            .map_or_else(String::new, |first| format!(" any more; its first entry is {first}"));
        Error::invalid(format!("topic {} has no entry {at}{deleted}", topic.name()))
    })
}

/// Predicts a move while `in_flight` entries after the mark-delete position await their receipts.
fn plan(cursor: &ManagedCursor, how: Move, in_flight: u64) -> Result<CursorMove, Error> {
    let (ledger, mark_delete) = (cursor.ledger(), cursor.mark_delete_offset());
    let (end, backlog, none) = (ledger.end(), cursor.backlog(), CursorMove::default());
    let to = match how {
        Move::Skip(entries) => {
            let skipped = entries.min(backlog);
            return Ok(CursorMove { skipped, backlog: backlog - skipped, ..none });
        }
        Move::Clear => return Ok(CursorMove { skipped: backlog, ..none }),
        Move::Seek(StartAt::Earliest) => ledger.start(),
        Move::Seek(StartAt::Latest) => end,
        Move::Seek(StartAt::Position(at)) => resolve_position(ledger, at)?,
    };
    Ok(CursorMove {
        // An upper bound: it includes individually acknowledged entries.
        skipped: to.since(mark_delete).min(backlog),
        sent_again: mark_delete.since(to),
        // A seek starts a new incarnation, in which the remote does not deduplicate them.
        may_repeat: mark_delete.plus(in_flight).min(end).since(to.max(mark_delete)),
        given_up: lost_before(cursor, to.min(mark_delete)),
        unrecoverable: loss::unrecoverable(cursor),
        backlog: end.since(to),
        ..none
    })
}

/// An upper bound on the entries before `to` that the remote confirmed and then lost.
fn lost_before(cursor: &ManagedCursor, to: Offset) -> u64 {
    let Progress { loss: Some(loss), last_published: Some(last), .. } = cursor.progress() else {
        return 0;
    };
    let ledger = cursor.ledger();
    let after = |at| ledger.offset_of(at).map(|offset| offset.plus(1));
    // Positions of different incarnations are not comparable.
    let left = loss.left.filter(|left| left.incarnation == last.incarnation);
    let intact = left.and_then(|left| after(left.position)).unwrap_or_else(|| ledger.start());
    after(last.position).map_or(to, |confirmed| confirmed.min(to)).since(intact)
}

pub(super) fn guard(report: &CursorMove, mode: Mode) -> Result<(), Error> {
    let counts = [
        (report.skipped, "would not be replicated"),
        (report.sent_again, "would be sent again"),
        (report.may_repeat, "in flight may arrive twice"),
        (report.given_up, "that the remote has lost would not be sent again"),
    ];
    let counts = counts.into_iter().filter(|(entries, _)| *entries > 0);
    let costs = counts.map(|(entries, what)| format!("{entries} entries {what}"));
    let costs: Vec<_> = costs.chain(report.unrecoverable.clone()).collect();
    if costs.is_empty() { Ok(()) } else { mode.guard(costs.join("; ")) }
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
    use crate::region::Region;

    #[tokio::test]
    async fn seek_counts_the_entries_in_flight_after_its_position() {
        let region = Region::builder().in_memory();
        let topic = region.topic("persistent://public/default/orders").await.unwrap();
        let ledger = topic.ledger();
        let mut positions = Vec::new();
        for entry in ["one", "two", "three"] {
            positions.push(ledger.append(entry.into()).await.unwrap());
        }
        let cursor = lookup::open_cursor(ledger, "east").await.unwrap();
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
            let report = plan(&cursor, Move::Seek(to), in_flight).unwrap();
            assert_eq!(report.may_repeat, may_repeat, "{to:?} with {in_flight}");
            let guarded = report.skipped + report.sent_again + may_repeat > 0;
            assert_eq!(guard(&report, Mode::Guarded).is_err(), guarded, "{to:?}");
        }
    }
}
