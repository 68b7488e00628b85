//! The task behind a replication. It runs one replicator after another.
//!
//! Between two replicators it holds no cursor and no session. It then waits for a retry delay, for
//! the next publish, for an operator, or for another process to release the topic.
//!
//! It moves only entries. A transfer carries everything else.

mod evidence;
mod logs;
mod predecessor;
mod region;
mod unchanged;

use std::time::Duration;

use futures::future::OptionFuture;
use georepl_cursor::Offset;
use tokio::time::{Instant, sleep, timeout};

use self::logs::LogAttempt;
use self::region::{Previous, RegionAttempt, TopicWatch};
use super::attempt::{Next, RESTART, recheck, wait_to_retry, with_jitter};
use super::job::Job;
use super::pulsar;
use super::replication::{Finish, Replication, STOP_TIMEOUT};
use super::slots::Slot;
use crate::region::{Contact, Hold};

/// The idle timeout of a replicator that was started only for its handshake.
const RECHECK_IDLE_TIMEOUT: Duration = Duration::from_millis(500);

pub(super) struct Supervisor {
    job: Job,
    /// Keeps a region's topic from being trimmed until the remote has its cursor.
    hold: Option<Hold>,
    watch: TopicWatch,
    /// Since when failed storage has kept the topic from opening, at a Pulsar source or its remote.
    unloadable_since: parking_lot::Mutex<Option<Instant>>,
}

/// Finishes the replication when its task ends, also by a panic or a runtime shutdown.
struct FinishOnDrop {
    replication: Replication,
    slot: Option<Slot>,
    finish: Option<Finish>,
}

impl Drop for FinishOnDrop {
    fn drop(&mut self) {
        let failure = || "the replication task panicked or was cancelled".to_owned();
        let failure = self.finish.is_none().then(failure);
        // A caller that has seen the end can start the replication again at once.
        if let Some(slot) = self.slot.take() {
            let has_failed = failure.is_some() || self.replication.progress().failed.is_some();
            slot.free(&self.replication, has_failed);
        }
        self.replication.finish(self.finish.unwrap_or(Finish::StoppedOrFailed), failure);
    }
}

impl Supervisor {
    pub(super) fn spawn(job: Job, hold: Option<Hold>, slot: Slot) {
        let replication = job.replication.clone();
        let guard = FinishOnDrop { replication, slot: Some(slot), finish: None };
        pulsar::select(&job);
        let mut supervisor = Box::new(Self {
            watch: TopicWatch::new(&job),
            job,
            hold,
            unloadable_since: None.into(),
        });
        tokio::spawn(async move {
            let mut guard = guard;
            let finish = supervisor.run_watched().await;
            pulsar::forget(&supervisor.job);
            // An operation on the cursor relies on the slot.
            let _turn = timeout(STOP_TIMEOUT, supervisor.job.replication.turn()).await;
            guard.finish = Some(finish);
            drop((supervisor, guard));
        });
    }

    /// Runs beside the watch of the remote. A command asks about its other topics before it exits.
    async fn run_watched(&mut self) -> Finish {
        let (watch, replication) = (self.job.watch.clone(), self.job.replication.clone());
        let (follows, interval) = (!self.job.options.until_drained, recheck::unit(&self.job));
        let follow =
            watch.as_ref().filter(|_| follows).map(|it| it.follow(replication.clone(), interval));
        let finish = tokio::select! {
            biased;
            Some(never) = OptionFuture::from(follow) => match never {},
            finish = self.run() => finish,
        };
        tokio::select! {
            biased;
            () = replication.stop_requested() => {}
            _ = OptionFuture::from(watch.as_ref().map(|it| Box::pin(it.ask_all_if_suspect()))) => {}
        }
        finish
    }

    async fn run(&mut self) -> Finish {
        let mut previous = Previous::NotStarted;
        let mut failures = 0;
        let mut rechecks = 0;
        loop {
            let start = Instant::now();
            // Boxed, so that a waiting supervisor is small.
            let next = match Box::pin(self.attempt(previous)).await {
                Next::Finish(finish) => return finish,
                Next::Missing | Next::Retry | Next::OwnedElsewhere(_)
                    if self.job.options.until_drained =>
                {
                    return Finish::StoppedOrFailed;
                }
                next => next,
            };
            self.watch.allow_trimming();
            failures = if start.elapsed() < RESTART.longest { next.failures(failures) } else { 0 };
            previous = match next {
                Next::Idle(..) | Next::Paused(_) | Next::Reload => Previous::Parked,
                Next::Restore => Previous::RemoteIsEmpty,
                _ => Previous::NotStarted,
            };
            if matches!(next, Next::Missing) {
                self.job.options = self.job.options.for_new_topic();
            }
            self.job.idle_timeout = self.job.options.idle_timeout;

            let is_idle = matches!(next, Next::Idle(..));
            let watches_remote = is_idle || matches!(next, Next::Retry);
            tokio::select! {
                biased;
                () = self.job.replication.stop_requested() => return Finish::StoppedOrFailed,
                () = self.job.replication.reload_requested() => {}
                () = self.watch.handshake_outdated(&self.job), if watches_remote => {}
                () = self.wait(&next, failures) => rechecks = 0,
                () = recheck::due(&self.job, rechecks), if is_idle => {
                    rechecks += 1;
                    self.job.idle_timeout = self.job.idle_timeout.min(RECHECK_IDLE_TIMEOUT);
                }
            }
            if is_idle {
                self.job.replication.wake();
            }
        }
    }

    async fn attempt(&self, previous: Previous) -> Next {
        let job = &self.job;
        if let Err(collision) = job.remote.names.check(job.topic()) {
            job.fail(collision);
            pulsar::deselect(job).await;
            return Next::Retry;
        }
        if let Some(source) = job.source.logs() {
            return Box::pin(LogAttempt { job, source }.run()).await;
        }
        let Some(region) = job.source.region() else {
            return pulsar::attempt(job, &self.unloadable_since).await;
        };
        let is_unchanged = tokio::select! {
            biased;
            is_unchanged = Box::pin(unchanged::is_unchanged(job, region)) => is_unchanged,
            () = job.replication.stop_requested() => false,
        };
        if is_unchanged {
            Box::pin(evidence::record_address(job, region, Contact::Agreed)).await;
            job.replication.found_unchanged();
            return Next::Finish(Finish::Drained);
        }
        Box::pin(RegionAttempt { job, region, watch: &self.watch, previous }.run()).await
    }

    async fn wait(&self, next: &Next, failures: u32) {
        let job = &self.job;
        *job.attempt_start.lock() = Instant::now();
        match next {
            Next::Finish(_) | Next::Reload | Next::Restore => {}
            Next::Idle(topic, acknowledged) => tokio::select! {
                () = topic.wait_while_quiet(*acknowledged) => {}
                never = pulsar::follow_idle(job, topic) => match never {},
            },
            // No topic grows that far, so this waits until the topic is closed.
            Next::Paused(topic) => topic.wait_while_quiet(Offset::new(u64::MAX)).await,
            Next::OwnedElsewhere(region) => Box::pin(region.wait_for_release(job.topic())).await,
            Next::Missing => match &self.hold {
                Some(hold) => drop(timeout(RESTART.first, hold.topic_opened()).await),
                None => sleep(RESTART.first).await,
            },
            Next::Standby(delay) => sleep(with_jitter(*delay)).await,
            Next::Retry | Next::Reconnect => wait_to_retry(job, failures).await,
        }
    }
}
