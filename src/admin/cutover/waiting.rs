//! A cut-over that starts while the applications run. Live passes keep up with them, so that the last pass has
//! little to read.

use std::time::Duration;

use futures::FutureExt;
use georepl_replicator::pulsar::failover::Subscriptions;
use tokio::time::{Instant, sleep, timeout};

use super::Found;
use super::facts::Pass;
use super::report::{Blocker, BlockerReason};
use super::run::Run;
use crate::admin::Admin;
use crate::error::Error;
use crate::finding::group;

/// A pass of this length leaves little for the next one.
const SHORT_PASS: Duration = Duration::from_secs(5);
const PASS_DELAY_MIN: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How often the last pass runs although no application shows, as when a TTL changes the source.
const LAST_PASSES_MAX: u32 = 3;
const SHOWN_CLIENTS: usize = 10;

impl Admin {
    pub(super) async fn switch_when_stopped<'a>(
        &'a self,
        run: &Run<'_>,
        topics: &[String],
        found: &mut Found<'a>,
    ) -> Result<(), Error> {
        let start = Instant::now();
        let time_left =
            || run.options.timeout.unwrap_or(Duration::MAX).saturating_sub(start.elapsed());
        let prepared = timeout(time_left(), self.prepare(run, topics, found)).await;
        prepared.map_err(|_| Error::other("the timeout has ended the preparation"))??;
        if !found.is_go(&run.options.accept) {
            return Ok(());
        }
        run.options.progress.send_modify(|it| it.ready = true);

        let mut last_passes = 0;
        while last_passes < LAST_PASSES_MAX {
            tokio::select! {
                biased;
                stopped = self.await_stop(run) => stopped?,
                blocked = self.keep_up(run, topics) => {
                    *found = blocked;
                    return Ok(());
                }
                () = sleep(time_left()) => {
                    found.blockers.extend(run.attendance.lock().clients().cloned());
                    return Err(Error::other("the applications have not stopped before the timeout"));
                }
            }
            self.switch(run, topics, found).await?;
            let has_new_topic =
                found.blockers.iter().any(|it| it.reason == BlockerReason::SourceMoved);
            let is_in_use = has_new_topic || found.partitions.iter().any(|it| it.verdict.is_in_use);
            if !is_in_use || found.is_go(&run.options.accept) {
                break;
            }
            last_passes += u32::from(run.attendance.lock().awaited().is_empty());
        }
        Ok(())
    }

    /// Repeats the pass while that shortens it.
    async fn prepare<'a>(
        &'a self,
        run: &Run<'_>,
        topics: &[String],
        found: &mut Found<'a>,
    ) -> Result<(), Error> {
        let mut previous = Duration::MAX;
        loop {
            let start = Instant::now();
            self.examine(run, topics, Pass::Live, found).boxed().await?;
            let time = start.elapsed();
            if time < SHORT_PASS || time > previous / 2 || !found.is_go(&run.options.accept) {
                return Ok(());
            }
            previous = time;
        }
    }

    /// Returns a pass that has found a lasting blocker. It outlasts an outage, and takes about half of the time.
    async fn keep_up(&self, run: &Run<'_>, topics: &[String]) -> Found<'_> {
        use BlockerReason::{Differs, Gap, UnsupportedTopic, WouldLose};
        let mut delay = PASS_DELAY_MIN;
        loop {
            sleep(delay).await;
            let (mut found, start) = (Found::default(), Instant::now());
            let examined = self.examine(run, topics, Pass::Live, &mut found).boxed().await;
            let is_lasting = |it: &Blocker| {
                !it.accepted && matches!(it.reason, Differs | Gap | UnsupportedTopic | WouldLose)
            };
            if examined.is_ok() && found.blockers(&run.options.accept).iter().any(is_lasting) {
                return found;
            }
            let blocker = found.blockers(&run.options.accept).into_iter().find(|it| !it.accepted);
            run.show_problem(
                examined.err().map(|error| error.to_string()).or_else(|| Some(blocker?.detail)),
            );
            // The length of a pass during an outage says nothing about its cost.
            delay = start.elapsed().clamp(PASS_DELAY_MIN, delay * 4);
        }
    }

    /// It polls one partition that is in use, and the others only once that is free.
    async fn await_stop(&self, run: &Run<'_>) -> Result<(), Error> {
        let survey = |topic: String| {
            async move {
                let mut subscriptions =
                    Subscriptions::beside(run.source, &topic, run.remote.name());
                // A partition that does not respond stays awaited.
                let _ = run.survey(&topic, &mut subscriptions, None).await;
            }
            .boxed()
        };
        let quiet = self.clone().on_progress(|_, _| {});
        loop {
            show_clients(run);
            let Some(probe) = run.attendance.lock().awaited().pop() else { return Ok(()) };
            sleep(POLL_INTERVAL).await;
            survey(probe.clone()).await;
            let awaited = run.attendance.lock().awaited();
            if !awaited.is_empty() && !awaited.contains(&probe) {
                quiet.for_topics(&awaited, survey).await?;
            }
        }
    }
}

fn show_clients(run: &Run<'_>) {
    let attendance = run.attendance.lock();
    let clients = Vec::from_iter(attendance.clients().map(Blocker::finding));
    let connected = group(&clients).iter().flat_map(|it| it.lines(SHOWN_CLIENTS)).collect();
    run.options.progress.send_modify(|progress| {
        progress.connections = attendance.clients().count();
        progress.connected = connected;
    });
}
