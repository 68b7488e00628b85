//! Passes on what a replicator's handshakes show: a loss to the remote's watch, and a gap to the reports.

use std::convert::Infallible;
use std::sync::Arc;

use std::time::Duration;

use georepl_cursor::{ManagedCursor, Progress};
use georepl_replicator::__private::has_conflict;
use georepl_replicator::{EmbeddedTopic, Reason, Replicator, State, failback};
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::manager::job::Job;
use crate::manager::stall;
use crate::region::{Contact, Region};
use crate::source::region::loss;
use crate::source::region::restores::Restores;

/// While a gap is open.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const GAP: &str =
    "one side lacks some of the lost region's messages; georepl why shows how to send them";

pub(super) struct Evidence<'a> {
    pub(super) job: &'a Job,
    pub(super) region: &'a Region,
    pub(super) topic: EmbeddedTopic,
    pub(super) cursor: Arc<ManagedCursor>,

    pub(super) known: Known,
}

/// What a cursor knows of its remote.
#[derive(Clone, Copy)]
pub(super) struct Known {
    has_published: bool,
    /// On either side.
    has_loss: bool,
    remote_log: Option<u64>,
}

impl Known {
    pub(super) fn of(progress: &Progress) -> Self {
        Self {
            has_published: progress.last_published.is_some(),
            has_loss: progress.loss.is_some() || has_conflict(progress),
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
    /// A replicator that blocks in a later handshake keeps its state, so the monitor reports each new `stall`.
    pub(super) async fn follow(&mut self, replicator: &Replicator, stall: &Notify) -> Infallible {
        let mut state = replicator.watch();
        loop {
            state.mark_unchanged();
            let delay = if self.pass_on(replicator).await { Duration::MAX } else { POLL_INTERVAL };
            tokio::select! {
                _ = timeout(delay, state.changed()) => {}
                () = stall.notified() => {}
            }
        }
    }

    /// Returns whether only another handshake can change the result. Cancel-safe.
    pub(super) async fn pass_on(&mut self, replicator: &Replicator) -> bool {
        let Job { remote, options, replication, .. } = self.job;
        Box::pin(self.record(replicator)).await;
        let state = &self.topic.restore_state();
        let gap = Restores {
            state,
            cursor: &self.cursor,
            local: self.region.name(),
            remote: remote.name(),
        }
        .gap();
        let has_gap = gap.is_some();
        replication.set_loss(loss::summary(self.region, &self.cursor, remote.name()).await);
        // A single run has done its part. In a mesh, the next one returns the messages.
        if !options.until_drained {
            replication.set_gap(gap);
        } else if has_gap && !options.restore {
            replication.add_notice(GAP);
        }
        !has_gap
    }

    async fn record(&mut self, replicator: &Replicator) {
        let has_agreed = replicator.state() == State::Started
            || replicator.is_idle()
            || stall::is_complete(&replicator.why());
        let now = Known::of(&self.cursor.progress());
        if let Some(watch) = &self.job.watch
            && now.shows_loss_since(self.known)
        {
            watch.suspect();
        }
        self.known = now;
        let why = replicator.why();
        if matches!(why.reason, Reason::RemoteBehind { .. }) {
            record_address(self.job, self.region, Contact::Loss).await;
        } else if has_agreed && !stall::is_blocked(&why) {
            record_address(self.job, self.region, Contact::Agreed).await;
        }
    }
}

/// After a failure, the next handshake tries again.
pub(super) async fn record_address(job: &Job, region: &Region, contact: Contact) {
    let Ok(mut unrecorded) = job.remote.unrecorded_address.try_lock() else { return };
    let Some(address) = &*unrecorded else { return };
    match region.record_address(job.remote.name(), address, contact).await {
        Ok(()) if contact == Contact::Agreed => *unrecorded = None,
        Ok(()) => {}
        Err(error) => tracing::debug!("cannot record the remote's address: {error}"),
    }
}
