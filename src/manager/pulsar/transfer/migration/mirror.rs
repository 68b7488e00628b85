//! Gives the remote's topic the shape of a compacted source, so that it delivers the same messages with
//! and without `readCompacted`.
//!
//! A broker always compacts up to a topic's end. The copy therefore pauses where the source's compaction
//! has ended. It also pauses after the compacted history, which a subscription gets with
//! `readCompacted` only if it stands at the start of a ledger.

use std::time::Duration;

use georepl_cursor::Place;
use georepl_replicator::pulsar::__private::{enable_replays, has_moved_cursors, unpassed_history};
use georepl_replicator::pulsar::failover::{Compaction, Positions};
use georepl_replicator::pulsar::{PulsarCursor, PulsarSource};
use tokio::time::sleep;

use crate::error::Error;
use crate::manager::Retries;
use crate::manager::job::Job;
use crate::manager::pulsar::transfer::parts::follower::{Follower, Round};
use crate::source::pulsar::{Anchor, Notes, ORIGIN};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(super) struct Mirror<'a> {
    job: &'a Job,
    source: &'a PulsarSource,
    compaction: Compaction,
    /// The pauses that are still to come, in this order.
    history_end: Option<Place>,
    horizon: Option<Place>,
}

impl<'a> Mirror<'a> {
    pub(super) fn new(job: &'a Job, source: &'a PulsarSource, compaction: Compaction) -> Self {
        Self { job, source, compaction, history_end: None, horizon: None }
    }

    /// Call it before the replicator starts.
    pub(super) async fn plan(
        &mut self,
        positions: &Positions,
        cursor: &PulsarCursor,
    ) -> Result<(), Error> {
        if positions.has_compactor
            && !self.job.remote.carry.policies
            && !Anchor::of(cursor).await.has_sent()
        {
            let notice = match self.compaction.keep_keys().await {
                Ok(()) => Compaction::NEEDS_THRESHOLD,
                Err(error) if error.is_transient() => return Err(error.into()),
                Err(_) => "it is compacted; compact it at the remote too, or its keys vanish there",
            };
            self.job.replication.add_notice(notice);
        }
        self.history_end = match Notes::of(cursor).await.will_compact {
            true => unpassed_history(positions),
            false => positions.history_ahead(),
        };
        self.horizon = positions.horizon_ahead();
        Ok(())
    }

    /// A cut-over in another process waits for the last pause to end.
    pub(super) async fn announce_pause(&self, cursor: &PulsarCursor) -> Result<(), Error> {
        let pause = self.next_pause();
        cursor.hold_at(pause);
        Ok(Notes::update(cursor, |notes| notes.will_compact = pause.is_some()).await?)
    }

    pub(super) fn next_pause(&self) -> Option<Place> {
        self.history_end.or(self.horizon)
    }

    /// Waits until the remote has the entries before the next pause. Cancel-safe.
    pub(super) async fn paused(&self, cursor: &PulsarCursor) {
        let Some(pause) = self.next_pause() else { return std::future::pending().await };
        while cursor.place() < pause {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Ends the pause, also after a failure. `cutover` compares the result. Cancel-safe.
    pub(super) async fn resume(&mut self, follower: &mut Follower<'_>, cursor: &PulsarCursor) {
        let mut retries = Retries::default();
        while let Err(error) = Box::pin(self.compact(follower, cursor)).await {
            if let Err(error) = retries.wait_or_fail(error).await {
                self.job.log_notice(
                    &error.context("cannot compact the remote's topic like the source's"),
                );
                break;
            }
        }
        if self.history_end.take().is_none() {
            self.horizon = None;
        }
        // A failure closes the cursor, and the replication starts again.
        let _ = self.announce_pause(cursor).await;
    }

    async fn compact(
        &self,
        follower: &mut Follower<'_>,
        cursor: &PulsarCursor,
    ) -> Result<(), Error> {
        let anchor = Anchor::of(cursor).await;
        // The remote's topic ends at the pause only if it has got these entries.
        if !anchor.has_sent() || anchor.notes.has_filtered || anchor.notes.unsent.is_some() {
            return Ok(());
        }
        let compacted = self.compaction.compact_remote().await?;
        let Some(end) = self.history_end else { return Ok(()) };
        if compacted < self.source.count_history(self.job.topic(), ORIGIN..end).await? {
            return Err(Error::other("the remote lacks a part of the compacted history"));
        }
        // Nothing is acknowledged before the history has its own ledger.
        self.compaction.roll_over_remote().await?;
        // Pulsar 4.0 leaves a cursor at the end of the old ledger, so the history has to stay a backlog.
        if !has_moved_cursors(&self.compaction).await? {
            return Ok(());
        }
        let positions = follower.positions(cursor).await?;
        Notes::update(cursor, |notes| {
            for (name, mark_delete) in positions.mark_deletes {
                if mark_delete == ORIGIN {
                    notes.subscriptions.entry(name).or_default().through = Some(end);
                }
            }
        })
        .await?;
        let positions = follower.positions(cursor).await?;
        follower.pass_on(Round::Periodic, &positions, cursor).await?;
        Ok(enable_replays(&self.compaction, &positions).await?)
    }
}
