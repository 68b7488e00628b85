//! Produces the events of [`Phase::Ready`]. Live passes keep up with the applications, so that the last pass has
//! little to read.

use std::time::Duration;

use futures::{FutureExt, StreamExt, stream};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::super::found::Found;
use super::super::machine::{Event, Machine};
use super::super::mode::Phase;
use super::super::verdict::decide;
use super::run::Run;
use crate::admin::CONCURRENT_TOPICS;
use crate::finding::{Finding, group};

const PASS_DELAY_MIN: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const SHOWN_CLIENTS: usize = 10;
const SHOWN_WARNINGS: usize = 20;

impl Run<'_> {
    /// Returns once the machine has left the phase.
    pub(super) async fn wait(&self, machine: &mut Machine<'_>) {
        let warnings = self.describe_warnings(&machine.found);
        self.options
            .progress
            .send_modify(|progress| (progress.ready, progress.warnings) = (true, warnings));
        let mut events = stream::select_all([
            stream::repeat(()).then(|()| self.poll()).boxed(),
            stream::unfold(PASS_DELAY_MIN, |delay| self.keep_up(delay).map(Some)).boxed(),
            stream::iter(self.options.stopped.clone()).then(declaration).boxed(),
            sleep(self.time_left()).map(|()| Event::TimedOut).into_stream().boxed(),
        ]);
        while machine.phase() == Some(Phase::Ready)
            && let Some(event) = events.next().await
        {
            machine.on_event(event, &self.attendance.lock());
        }
    }

    /// Also returns the next delay. The passes take about half of the time.
    async fn keep_up(&self, delay: Duration) -> (Event, Duration) {
        sleep(delay).await;
        let (mut found, start) = (Found::default(), Instant::now());
        found.failure = self.examine(Phase::Ready, &mut found).boxed().await.err();
        let blocker =
            found.blockers(self.request, Phase::Ready).into_iter().find(|it| !it.accepted);
        self.show_problem(blocker.map(|it| it.detail));
        // The length of a pass during an outage says nothing about its cost.
        (Event::Examined(found.into()), start.elapsed().clamp(PASS_DELAY_MIN, delay * 4))
    }

    /// It surveys one partition that is in use, and the others only once that is free.
    async fn poll(&self) -> Event {
        // A partition that does not respond stays awaited.
        let survey = |topic: String| async move { drop(self.survey_now(&topic, None).await) };
        sleep(POLL_INTERVAL).await;
        let probe = self.attendance.lock().awaited().pop();
        if let Some(probe) = probe {
            survey(probe.clone()).await;
            let awaited = self.attendance.lock().awaited();
            if !awaited.contains(&probe) {
                stream::iter(awaited).for_each_concurrent(CONCURRENT_TOPICS, survey).await;
            }
        } else {
            // They may return before the stop is declared, while a pass still waits for the end of their outage.
            let used = self.attendance.lock().used();
            if let Some(topic) = fastrand::choice(used) {
                survey(topic).await;
            }
        }
        self.show_clients();
        Event::Polled
    }

    /// What the role cannot see is left to the report.
    fn describe_warnings(&self, found: &Found) -> Vec<String> {
        let mut findings = Vec::new();
        for facts in &found.partitions {
            let warnings = decide(facts, self.request).evidence.warnings.into_iter();
            findings
                .extend(warnings.map(|text| Finding::new("warning", text).topic(&*facts.topic)));
        }
        let general = found.warnings.iter().filter(|text| !found.unseen.contains_key(*text));
        findings.extend(general.map(|text| Finding::new("warning", text)));
        group(&findings).iter().flat_map(|group| group.lines(SHOWN_WARNINGS)).collect()
    }

    fn show_clients(&self) {
        let clients = Vec::from_iter(self.attendance.lock().clients().map(|it| it.finding()));
        let connected = group(&clients).iter().flat_map(|it| it.lines(SHOWN_CLIENTS)).collect();
        self.options.progress.send_modify(|progress| {
            progress.connections = clients.len();
            progress.connected = connected;
        });
    }
}

async fn declaration(mut stopped: watch::Receiver<bool>) -> Event {
    match stopped.wait_for(|is_stopped| *is_stopped).await {
        Ok(_) => Event::Declared,
        Err(_) => Event::Withdrawn,
    }
}
