//! Watches the source before "ready", and estimates the downtime.

use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use georepl_replicator::pulsar::__private::{ReadTimes, read_times};
use tokio::time::{Instant, sleep};

use super::super::estimate::estimate;
use super::super::facts::{Facts, Survey};
use super::super::found::Found;
use super::super::growth::QUIET_MIN;
use super::run::Run;
use crate::admin::CONCURRENT_TOPICS;
use crate::error::Error;

impl Run<'_> {
    pub(super) async fn observe(&self, found: &Found) -> Result<(), Error> {
        let admin = self.show_step("watching the source");
        // A short preparation can fall between two messages of a producer that does not stay connected.
        let may_grow_unseen = |it: &Survey| it.state.end.is_some() && !it.has_producer();
        let mut surveys = found.partitions.iter().filter_map(|it| it.source.done());
        if self.request.awaits_producers() && surveys.any(may_grow_unseen) {
            let watched = self.attendance.lock().first_survey.unwrap_or(self.start).elapsed();
            sleep(QUIET_MIN.saturating_sub(watched).min(self.time_left() / 2)).await;
        }
        let names = Vec::from_iter(found.partitions.iter().map(|it| it.topic.clone()));
        let survey = |topic: String| async move { self.survey_now(&topic, None).await }.boxed();
        let start = Instant::now();
        let has_responded = admin.for_topics(&names, survey).await?.iter().all(Result::is_ok);
        let time = start.elapsed();
        let reads = Vec::from_iter(found.partitions.iter().map(|it| self.read_times(it).boxed()));
        let reads = stream::iter(reads).buffer_unordered(CONCURRENT_TOPICS).try_collect::<Vec<_>>();
        // A failure leaves the downtime unknown. The last pass reports one that lasts.
        let estimate =
            reads.await.ok().filter(|_| has_responded).map(|reads| estimate(time, &reads));
        self.options.progress.send_modify(|it| it.estimate = estimate);
        Ok(())
    }

    async fn read_times(&self, facts: &Facts) -> Result<ReadTimes, Error> {
        let Some(settlement) = facts.settlement() else { return Ok(ReadTimes::default()) };
        Ok(read_times(self.source, &facts.topic, settlement).await?)
    }
}
