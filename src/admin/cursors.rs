//! Moves a replication cursor: seek, skip and clear.

use std::time::SystemTime;

use georepl_cursor::StartAt;
use georepl_replicator::Reason;

use super::Admin;
use crate::error::Error;
use crate::manager::Cause;
use crate::manager::slots::Access;
use crate::manager::stall::is_conflict;
use crate::source::{CursorMove, Link, Mode, Move};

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
        // The seek removes the loss, perhaps before the supervisor has seen it.
        let why = self.manager.replication(topic, remote).and_then(|it| it.why());
        if mode.applies() && why.is_some_and(|it| matches!(it.reason, Reason::RemoteBehind { .. }))
        {
            self.manager.watches().suspect(remote);
        }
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
        let to = self.source().position_at(topic, time).await?;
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
        // Taken first, so that the cursor is not one that a replication is closing.
        let access = self.manager.slots().access(topic, remote).await?;
        self.move_with(&access, (topic, remote), how, mode).await
    }

    pub(super) async fn move_with(
        &self,
        access: &Access,
        (topic, remote): Link<'_>,
        how: Move,
        mode: Mode,
    ) -> Result<CursorMove, Error> {
        // A seek that resolves a conflict also changes what the cursor counts as confirmed.
        let has_conflict = access.replicator().is_some_and(|running| is_conflict(&running.why()));
        if mode.applies() && (access.replicator().is_none() || has_conflict) {
            self.announce_change(access);
        }
        let moved = self.source().move_cursor((topic, remote), how, mode, access.replicator());
        let (report, done) = (moved.await?, mode.applies());
        if done {
            let CursorMove { skipped, sent_again, given_up, .. } = report;
            let gone = report.unrecoverable.as_deref();
            tracing::warn!(
                topic,
                remote,
                skipped,
                sent_again,
                given_up,
                gone,
                "an operator moved the cursor"
            );
            // It is 0 for a Pulsar source, where the anchor's owner counts the skipped entries.
            self.manager.report_dropped((topic, remote), Cause::Skip, report.dropped).await;
        }
        Ok(CursorMove { topic: topic.to_owned(), remote: remote.to_owned(), done, ..report })
    }
}
