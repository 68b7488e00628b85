//! Reads who is using a partition, in both clusters.

use georepl_replicator::pulsar::failover::{Positions, SubscriptionSync, Subscriptions};
use georepl_replicator::pulsar::policies::{Policies, Resource, TERMINATED};
use tokio::time::Instant;

use super::facts::{Facts, RemoteTopic, SourceState, Survey};
use super::run::Run;
use super::verdict::{applications, selects};
use crate::error::Error;

impl Run<'_> {
    /// The positions are `None` for a partition that no client has used.
    pub(super) async fn survey(
        &self,
        topic: &str,
        subscriptions: &mut Subscriptions,
        baseline: Option<&SourceState>,
    ) -> Result<(Survey, Option<Positions>), Error> {
        let (mut survey, mut found) = (Survey::default(), None);
        if let Some(clients) = subscriptions.clients().await? {
            let positions = found.insert(subscriptions.positions().await?);
            for name in positions.mark_deletes.keys() {
                if positions.backlog(name) > 0 && subscriptions.has_pending_acks(name).await? {
                    survey.pending_acks.push(name.clone());
                }
            }
            survey = Survey {
                clients,
                state: self.state(positions, baseline),
                usage: positions.usage(),
                ..survey
            };
        }
        if self.options.wait {
            let mut clients = applications(topic, &survey, self.request(topic));
            clients.retain(|it| !self.options.accept.contains(&it.reason));
            let load = found.as_ref().map(Positions::load).unwrap_or_default();
            survey.may_reconnect =
                self.attendance.lock().on_survey(topic, Instant::now(), load, clients);
        }
        Ok((survey, found))
    }

    pub(super) fn state(
        &self,
        positions: &Positions,
        baseline: Option<&SourceState>,
    ) -> SourceState {
        match self.options.consumers_only {
            true => SourceState::of_consumers(
                positions,
                |name| selects(&self.remote.subscriptions, name),
                baseline,
            ),
            false => SourceState::of(positions),
        }
    }

    pub(super) async fn survey_remote(
        &self,
        facts: &mut Facts,
        sync: &mut SubscriptionSync,
        source: Option<&Positions>,
    ) -> Result<(), Error> {
        facts.remote_clients = sync.clients().await?;
        let Some(state) = sync.remote_state(source).await? else { return Ok(()) };
        facts.remote_start = Some(state.start);
        facts.remote =
            if state.is_terminated { self.termination(facts).await? } else { RemoteTopic::Open };
        facts.departures = state.departures;
        let request = self.request(&facts.topic);
        facts.departures.retain(|name, departure| request.leaves_alone(name, *departure));
        Ok(())
    }

    async fn termination(&self, facts: &Facts) -> Result<RemoteTopic, Error> {
        // The settings leave out a termination by an earlier cut-over.
        let partition = Resource::Partition(facts.topic.clone());
        let source = Policies::of_source(self.source);
        Ok(match source.read(&partition, (false, None), Instant::now()).await? {
            Some((settings, _)) if settings.contains_key(TERMINATED) => {
                RemoteTopic::TerminatedLikeSource
            }
            _ => RemoteTopic::Terminated,
        })
    }
}
