//! Reads who is using a partition, in both clusters.

use georepl_replicator::pulsar::__private::{Doubt, PartitionSync, Reading, Readings};
use georepl_replicator::pulsar::failover::{Positions, Subscriptions};
use georepl_replicator::pulsar::policies::{Policies, Resource, TERMINATED};
use georepl_replicator::pulsar::source::AnchorState;
use tokio::time::Instant;

use super::super::facts::{Facts, RemoteSurvey, RemoteTopic, SourceState, Survey};
use super::super::mode::{Scope, selects};
use super::super::own_acks::OwnAcks;
use super::run::Run;
use crate::error::Error;
use crate::source::pulsar::Notes;

impl Run<'_> {
    pub(super) async fn survey_now(
        &self,
        topic: &str,
        baseline: Option<&SourceState>,
    ) -> Result<Survey, Error> {
        let (mut subscriptions, reading) = (self.subscriptions(topic), Reading::default());
        Ok(Box::pin(self.survey(topic, &mut subscriptions, &reading, baseline)).await?.0)
    }

    pub(super) fn subscriptions(&self, topic: &str) -> Subscriptions {
        Subscriptions::beside(self.source, topic, self.remote.name())
    }

    /// The positions are `None` for a partition that no client has used.
    pub(super) async fn survey(
        &self,
        topic: &str,
        subscriptions: &mut Subscriptions,
        reading: &Reading,
        baseline: Option<&SourceState>,
    ) -> Result<(Survey, Option<Positions>), Error> {
        let (mut survey, mut found) = (Survey::default(), None);
        if let Some(clients) = reading.clients(subscriptions).await? {
            let positions = found.insert(reading.positions(subscriptions).await?);
            for name in positions.mark_deletes.keys() {
                if positions.backlog(name) > 0 && subscriptions.has_pending_acks(name).await? {
                    survey.pending_acks.push(name.clone());
                }
            }
            survey = Survey {
                clients,
                state: self.state(positions, baseline),
                usage: positions.usage(),
                load: positions.load(),
                ..survey
            };
        }
        self.attendance.lock().on_survey(topic, Instant::now(), &mut survey, self.request);
        Ok((survey, found))
    }

    pub(super) fn state(
        &self,
        positions: &Positions,
        baseline: Option<&SourceState>,
    ) -> SourceState {
        match self.request.scope {
            Scope::Consumers => SourceState::of_consumers(
                positions,
                |name| selects(&self.remote.carry.subscriptions, name),
                baseline,
            ),
            Scope::All => SourceState::of(positions),
        }
    }

    pub(super) async fn survey_remote(
        &self,
        facts: &Facts,
        sync: &mut PartitionSync,
        own_acks: &mut OwnAcks,
        readings: &mut Readings,
        source: Option<&Positions>,
        anchor: Option<&AnchorState>,
    ) -> Result<RemoteSurvey, Error> {
        let clients = sync.clients(&readings.remote).await?;
        clients.consumers.iter().for_each(|(name, _)| own_acks.on_application(name));
        let Some(mut state) = sync.remote_state(source, readings).await? else {
            return Ok(RemoteSurvey {
                clients,
                topic: RemoteTopic::Missing,
                ..RemoteSurvey::default()
            });
        };
        let topic =
            if state.is_terminated { self.termination(facts).await? } else { RemoteTopic::Open };
        for (name, synced) in
            anchor.map(|it| Notes::parse(&it.notes).subscriptions).unwrap_or_default()
        {
            if let Some(departure) = Doubt::unrecorded(&synced)
                && !own_acks.explain_consumer_of(&name)
            {
                state.departures.entry(name).or_insert(departure);
            }
        }
        state.departures.retain(|name, departure| self.request.leaves_alone(name, *departure));
        Ok(RemoteSurvey {
            clients,
            topic,
            start: Some(state.start),
            is_empty: readings.remote.entries(self.client, &facts.remote_topic).await? == 0,
            sent_back: sync.sent_back(),
            departures: state.departures,
        })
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
