//! One attempt to replicate a broker's own log.
//!
//! The replicator is never parked. Its open session is how the remote reports a deleted or restored topic at once.

use std::convert::Infallible;
use std::time::Duration;

use georepl_cursor::StartAt;
use georepl_replicator::__private::{Fallback, TopicLog};
use georepl_replicator::Replicator;
use georepl_replicator::source::LogSource;
use tokio::time::{sleep, timeout};

use crate::error::{Error, ErrorKind};
use crate::manager::assess::{Reason, mapped_elsewhere, paused};
use crate::manager::attempt::options::compare_options;
use crate::manager::attempt::{
    Next, Outcome, STOPPED, drain, in_turn, missing, recheck, run_replicator,
};
use crate::manager::job::Job;
use crate::manager::replication::{Finish, Phase};
use crate::manager::watermarks::{Checked, ask};
use crate::manager::{Start, monitor, pulsar};
use crate::source::logs::{Attended, LogsSource, pause, unresolved};
use crate::source::{RunOptions, TopicSource};

/// How often the log is compared with the one that the broker has now.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// A paused replication updates its backlog at most so often.
const BACKLOG_INTERVAL: Duration = Duration::from_millis(200);

pub(super) struct LogAttempt<'a> {
    pub(super) job: &'a Job,
    pub(super) source: &'a LogsSource,
}

struct Started<'a> {
    log: TopicLog,
    cursor: Attended<'a>,
    /// `None` while the replication is paused.
    replicator: Option<Replicator>,
}

impl<'a> LogAttempt<'a> {
    pub(super) async fn run(self) -> Next {
        let started = tokio::select! {
            started = Box::pin(in_turn(self.job, self.start())) => started,
            () = self.job.replication.stop_requested() => return STOPPED,
        };
        match started {
            Ok(Started { log, cursor, replicator: Some(replicator) }) => {
                self.replicate(&log, cursor, replicator).await
            }
            Ok(Started { log, cursor, replicator: None }) => self.stay_paused(&log, cursor).await,
            Err(error) if error.kind() == ErrorKind::NotFound => missing(self.job, error),
            Err(error) => {
                self.job.fail(error);
                Next::Retry
            }
        }
    }

    async fn start(&self) -> Result<Started<'a>, Error> {
        let Job { remote, options, replication, .. } = self.job;
        // With the turn, `Manager::release_topic` cannot miss a log that is being opened.
        let _turn = replication.turn().await;
        let log = self.source.open(self.job.topic()).await?;
        let confirmed = self.confirmed_deletions(&log).await?;
        let cursor = self.source.attend(&log, self.job.link(), self.first_start()).await?;
        if confirmed > 0 {
            cursor.skip(confirmed).await?;
        }
        let progress = cursor.progress();
        replication.set_anchor(None, cursor.backlog());
        replication.set_quarantine(progress.kept.len());
        replication.set_loss(unresolved(&cursor));
        if pause::paused_for(&progress).is_some() {
            if options.until_drained {
                return Err(Error::found(paused()));
            }
            replication.started(Phase::Waiting(Reason::Paused, Box::new(paused())));
            return Ok(Started { log, cursor, replicator: None });
        }

        let remote_topic = self.job.remote_topic();
        if let Some(earlier) = RunOptions::other_topic(&progress, &remote_topic) {
            return Err(Error::found(mapped_elsewhere(&earlier, &remote_topic)));
        }
        if let Some(diagnostics) = remote.diagnostics.as_ref().filter(|_| options.until_drained) {
            diagnostics.preflight(self.job.topic()).await?;
        }
        compare_options(self.job, &**cursor).await?;
        let producer = pulsar::guard(self.job, cursor.clone(), remote.producer.clone());
        let replicator = run_replicator(self.job, cursor.clone(), None, producer).await?;
        Ok(Started { log, cursor, replicator: Some(replicator) })
    }

    /// How many messages after the stored cursor retention has deleted, if the remote has all of them. A crash on a full
    /// disk leaves such a cursor.
    async fn confirmed_deletions(&self, log: &TopicLog) -> Result<u64, Error> {
        let (remote, start) = (&self.job.remote, log.indexes()?.start);
        let stored = log.inspect_cursor(remote.name()).await?;
        let deleted =
            stored.map_or(0, |cursor| start.saturating_sub(TopicLog::next_index(&cursor)));
        if deleted == 0 {
            return Ok(0);
        }
        let topics = [self.job.topic().to_owned()];
        let has_all = |Checked { cursor, received, .. }: &Checked| {
            received.watermark.is_some_and(|last| {
                last.incarnation == cursor.progress.incarnation
                    && last.position.entry.get() + 1 >= start
            })
        };
        match ask(self.source, remote, &topics, Fallback::Handshakes).await.remove(0) {
            Ok(checked) => Ok(if checked.as_ref().is_some_and(has_all) { deleted } else { 0 }),
            // The remote keeps no watermarks, so the replicator blocks at the deleted messages.
            Err(error) if error.kind() == ErrorKind::InvalidInput => Ok(0),
            Err(error) => Err(error),
        }
    }

    async fn first_start(&self) -> Result<StartAt, Error> {
        match self.job.options.start {
            Start::Time(time) => self.source.position_at(self.job.topic(), time).await,
            // `Options::check_for` has refused the other starts.
            _ => Ok(StartAt::Earliest),
        }
    }

    /// Runs one replicator, and closes its cursor.
    async fn replicate(
        &self,
        log: &TopicLog,
        cursor: Attended<'_>,
        replicator: Replicator,
    ) -> Next {
        let Job { options, replication, .. } = self.job;
        // The cursor stores every cause that outlasts a replicator.
        let monitor = monitor::run(
            |_| async { replication.set_loss(unresolved(&cursor)) },
            (&replicator, replication),
            options.stop_when_blocked,
            false,
        );
        let outcome = tokio::select! {
            biased;
            outcome = drain(&replicator), if options.until_drained => outcome,
            () = replication.stop_requested() => Outcome::at_stop(&replicator),
            why = monitor => Outcome::of(&why),
            outcome = self.replaced(log) => outcome,
            () = recheck::loss_outdated(self.job, &replicator) => Outcome::Outdated,
            never = recheck::while_quiet(self.job, &replicator) => match never {},
        };
        // After the shutdown, the reason is only "stopped".
        let mut why = replicator.diagnose();
        replicator.shutdown(replication.stop_timeout()).await;
        let closed = cursor.close().await;
        why.why.backlog = cursor.backlog();
        drop(cursor);
        let (phase, next) = match (&outcome, closed) {
            (Outcome::Blocked(cause), _) => (Phase::Failed(Error::refusal(cause)), STOPPED),
            (Outcome::Crashed(cause), _) => (Phase::Failed(Error::other(cause)), Next::Retry),
            // The log may be gone already. The remote's watermark makes up for a missing checkpoint.
            (Outcome::Parked { .. } | Outcome::Outdated | Outcome::RemoteIsEmpty, _) => {
                (Phase::Starting, Next::Reload)
            }
            (Outcome::Drained | Outcome::Stopped, Err(error)) => {
                (Phase::Failed(error.into()), STOPPED)
            }
            (Outcome::Drained, Ok(())) => (Phase::Stopped, Next::Finish(Finish::Drained)),
            (Outcome::Stopped, Ok(())) => (Phase::Stopped, STOPPED),
        };
        if let Phase::Failed(cause) = &phase {
            self.job.warn(cause);
        }
        replication.detach(&why, phase);
        next
    }

    /// Keeps the cursor for the operations and the metrics.
    async fn stay_paused(&self, log: &TopicLog, cursor: Attended<'_>) -> Next {
        let (_outcome, next) = tokio::select! {
            biased;
            () = self.job.replication.stop_requested() => (None, STOPPED),
            outcome = self.replaced(log) => (Some(outcome), Next::Reload),
            never = self.follow_backlog(log, &cursor) => match never {},
        };
        drop(cursor);
        next
    }

    async fn follow_backlog(&self, log: &TopicLog, cursor: &Attended<'_>) -> Infallible {
        let (replication, mut end) = (&self.job.replication, log.watch_end().ok());
        loop {
            replication.set_anchor(None, cursor.backlog());
            let _ = timeout(CHECK_INTERVAL, replication.metrics().measure_stored(&***cursor)).await;
            sleep(BACKLOG_INTERVAL).await;
            if let Some(end) = &mut end
                && end.changed().await.is_ok()
            {
                continue;
            }
            std::future::pending::<()>().await;
        }
    }

    /// Waits until the log has to be opened again, and no operation is using its cursor.
    async fn replaced(&self, log: &TopicLog) -> Outcome {
        tokio::select! {
            () = self.job.replication.reload_requested() => {}
            () = self.outdated(log) => {}
        }
        Outcome::Parked { _turn: self.job.replication.turn().await }
    }

    /// Notices a topic that was deleted, restored or moved without `Manager::release_topic`. The old log would look idle
    /// for ever, while the new one grows.
    async fn outdated(&self, log: &TopicLog) {
        let end_of = |log: &TopicLog| log.indexes().ok().map(|indexes| indexes.end);
        let mut differed_at = None;
        loop {
            sleep(CHECK_INTERVAL).await;
            let Ok(current) = self.source.open(self.job.topic()).await else { return };
            // Two handles of a growing log may differ for a moment.
            let own = end_of(log).filter(|own| end_of(&current) != Some(*own));
            if own.is_some() && own == differed_at {
                return;
            }
            differed_at = own;
        }
    }
}
