//! Watches the source before "ready".

use futures::FutureExt;
use tokio::time::sleep;

use super::super::facts::Survey;
use super::super::found::Found;
use super::super::growth::QUIET_MIN;
use super::run::Run;
use crate::error::Error;

impl Run<'_> {
    pub(super) async fn observe(&self, found: &Found) -> Result<(), Error> {
        let admin = self.show_step("watching the source");
        // A short preparation can fall between two messages of a producer that does not stay connected.
        let may_grow_unseen = |it: &Survey| it.state.end.is_some() && !it.has_producer();
        let mut surveys = found.partitions.iter().filter_map(|it| it.source.done());
        if self.request.awaits_producers() && surveys.any(may_grow_unseen) {
            sleep(QUIET_MIN.saturating_sub(self.start.elapsed()).min(self.time_left() / 2)).await;
        }
        let names = Vec::from_iter(found.partitions.iter().map(|it| it.topic.clone()));
        let survey = |topic: String| async move { self.survey_now(&topic, None).await }.boxed();
        // The last pass reports a partition that does not respond.
        admin.for_topics(&names, survey).await.map(drop)
    }
}
