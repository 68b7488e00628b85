//! Passes on what a replicator's handshakes show: a loss to the region's other topics, and a gap to the reports.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use georepl_cursor::{ManagedCursor, Progress};
use georepl_replicator::{EmbeddedTopic, Replicator, State, failback};
use tokio::time::timeout;

use crate::error::Error;
use crate::manager::job::Job;
use crate::manager::stall;
use crate::region::Region;
use crate::source::region::restores::Restores;
use crate::source::region::{checks, loss};

/// While a gap is open, or a write has failed.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const GAP: &str =
    "one side lacks some of the lost region's messages; georepl why shows how to send them";

pub(super) struct Evidence<'a> {
    pub(super) job: &'a Job,
    pub(super) region: &'a Region,
    pub(super) topic: EmbeddedTopic,
    pub(super) cursor: Arc<ManagedCursor>,
    /// The remote's losses that the replicator's handshakes follow.
    pub(super) losses: &'a AtomicU64,
    pub(super) known: Known,
}

/// What a cursor knows of its remote.
#[derive(Clone, Copy)]
pub(super) struct Known {
    has_published: bool,
    has_loss: bool,
    remote_log: Option<u64>,
}

impl Known {
    pub(super) fn of(progress: &Progress) -> Self {
        Self {
            has_published: progress.last_published.is_some(),
            has_loss: progress.loss.is_some(),
            remote_log: failback::remote_log(progress),
        }
    }

    /// A restore that has already refilled the remote is evidence of a loss too.
    fn shows_loss_since(self, earlier: Self) -> bool {
        let was_restored = earlier.has_published && self.remote_log != earlier.remote_log;
        !earlier.has_loss && (self.has_loss || was_restored)
    }
}

impl Evidence<'_> {
    pub(super) async fn follow(&mut self, replicator: &Replicator) -> Infallible {
        let mut state = replicator.watch();
        loop {
            state.mark_unchanged();
            let delay = if self.pass_on(replicator).await { Duration::MAX } else { POLL_INTERVAL };
            let _ = timeout(delay, state.changed()).await;
        }
    }

    /// Returns whether only another handshake can change the result. Cancel-safe.
    pub(super) async fn pass_on(&mut self, replicator: &Replicator) -> bool {
        let Job { remote, options, replication, .. } = self.job;
        let recorded = Box::pin(self.record(replicator)).await;
        if let Err(error) = &recorded {
            tracing::debug!(topic = self.job.topic(), "cannot record the handshake: {error}");
        }
        let state = &self.topic.restore_state();
        let gap = Restores {
            state,
            cursor: &self.cursor,
            local: self.region.name(),
            remote: remote.name(),
        }
        .gap();
        let has_gap = gap.is_some();
        replication.set_loss(loss::unresolved(&self.cursor, remote.name()).await);
        // A single run has done its part. In a mesh, the next one returns the messages.
        if !options.until_drained {
            replication.set_gap(gap);
        } else if has_gap && !options.restore {
            replication.add_notice(GAP);
        }
        recorded.is_ok() && !has_gap
    }

    async fn record(&mut self, replicator: &Replicator) -> Result<(), Error> {
        let (ledger, remote) = (self.topic.ledger(), self.job.remote.name());
        let has_agreed = replicator.state() == State::Started
            || replicator.is_idle()
            || stall::is_complete(&replicator.why());
        let now = Known::of(&self.cursor.progress());
        let is_news = now.shows_loss_since(self.known);
        if is_news {
            let losses = self.region.record_loss(remote, checks::read(ledger, remote).await).await;
            self.losses.store(losses.map_err(Error::other)?, Ordering::Relaxed);
        }
        self.known = now;
        let losses = self.losses.load(Ordering::Relaxed);
        if losses > 0 && (has_agreed || is_news) {
            checks::record(ledger, remote, losses).await?;
        }
        // A mistyped address, or another cluster of this name, must not replace the right one.
        if has_agreed
            && !stall::is_blocked(&replicator.why())
            && let Ok(mut unrecorded) = self.job.remote.unrecorded_address.try_lock()
            && let Some(address) = &*unrecorded
        {
            self.region.record_address(remote, address).await.map_err(Error::other)?;
            *unrecorded = None;
        }
        Ok(())
    }
}
