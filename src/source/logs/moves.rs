//! Moves the cursor of a broker's log. In a compacted log, the counts include the indexes without a message.

use std::ops::Range;

use georepl_cursor::{Progress, StartAt};
use georepl_replicator::__private::{TopicLog, is_resend_announced, note_seek};
use georepl_replicator::source::{LogCursor, LogSource};
use georepl_replicator::{Change, Replicator};

use super::loss::Lost;
use crate::error::Error;
use crate::source::Mode;
use crate::source::moves::{CursorMove, Move, guard};

pub(super) struct Mover<'a> {
    /// From the log's start to its end.
    pub(super) indexes: Range<u64>,
    pub(super) cursor: &'a LogCursor,
    pub(super) replicator: Option<&'a Replicator>,
}

impl Mover<'_> {
    pub(super) async fn run(self, how: Move, mode: Mode) -> Result<CursorMove, Error> {
        match how {
            Move::Seek(to) => self.seek(self.index_of(to)?, mode).await,
            Move::Skip(entries) => self.skip(entries, mode).await,
            Move::Clear => self.skip(u64::MAX, mode).await,
        }
    }

    async fn skip(&self, entries: u64, mode: Mode) -> Result<CursorMove, Error> {
        let backlog = self.cursor.backlog();
        // Messages that are published from now on are not skipped.
        let mut skipped = entries.min(backlog);
        guard(&CursorMove { skipped, ..CursorMove::default() }, mode)?;
        match self.replicator {
            _ if !mode.applies() || skipped == 0 => {}
            Some(replicator) => skipped = replicator.skip(skipped).await?,
            None => self.cursor.skip(skipped).await?,
        }
        let backlog = if mode.applies() { self.cursor.backlog() } else { backlog - skipped };
        Ok(CursorMove { skipped, dropped: skipped, backlog, ..CursorMove::default() })
    }

    async fn seek(&self, index: u64, mode: Mode) -> Result<CursorMove, Error> {
        let report = self.predict_seek(index);
        guard(&report, mode)?;
        if !mode.applies() {
            return Ok(report);
        }
        // A resend repeats only what earlier incarnations have sent.
        if !is_resend_announced(&self.cursor.progress()) {
            record_start(self.cursor, index).await?;
        }
        let to = StartAt::Position(TopicLog::position(index));
        match self.replicator {
            Some(replicator) => drop(replicator.seek(to).await?),
            None => {
                let seek = Change::seek(to, &self.cursor.progress());
                self.cursor.seek(to, &|progress| seek.apply(progress)).await?;
            }
        }
        Ok(CursorMove { backlog: self.cursor.backlog(), ..report })
    }

    fn predict_seek(&self, index: u64) -> CursorMove {
        let (next, Range { start, end }) = (TopicLog::next_index(self.cursor), &self.indexes);
        let in_flight = self.replicator.map_or(0, |replicator| replicator.accounting().open);
        let lost = Lost::of(&self.cursor.progress(), *start);
        let given_up = lost.as_ref().map_or(0, |lost| lost.before(index.min(next)));
        let skipped = index.saturating_sub(next);
        CursorMove {
            skipped,
            sent_again: next.saturating_sub(index),
            // A seek starts a new incarnation, in which the remote does not deduplicate them.
            may_repeat: (next + in_flight).min(*end).saturating_sub(index.max(next)),
            given_up,
            unrecoverable: lost.and_then(|lost| lost.describe_deleted()),
            dropped: skipped + given_up,
            backlog: end - index,
            ..CursorMove::default()
        }
    }

    fn index_of(&self, at: StartAt) -> Result<u64, Error> {
        let Range { start, end } = self.indexes;
        let (first, last) = (TopicLog::position(start), TopicLog::position(end));
        match at {
            StartAt::Earliest => Ok(start),
            StartAt::Latest => Ok(end),
            StartAt::Position(at) if (first..=last).contains(&at) => Ok(at.entry.get()),
            StartAt::Position(at) => Err(Error::invalid(format!(
                "the log has no position {at}; use one from {first} to {last}"
            ))),
        }
    }
}

/// Call it before a new incarnation sends from `index`, so that a resend can repeat that.
pub(super) async fn record_start(cursor: &LogCursor, index: u64) -> Result<(), Error> {
    let previous = index.checked_sub(1).map(TopicLog::position);
    Ok(cursor.store(&|progress: &mut Progress| note_seek(progress, previous)).await?)
}
