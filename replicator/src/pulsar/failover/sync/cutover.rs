//! What only a cut-over asks of a sync.

use std::collections::BTreeMap;

use georepl_cursor::Place;

use super::super::arrival::Usage;
use super::super::last_sync::{LastSync, RemoteView};
use super::super::moves::{Departure, Moves};
use super::super::report::{Settlement, Synced};
use super::super::scans::Census;
use super::super::subscriptions::Positions;
use super::SubscriptionSync;
use crate::pulsar::PulsarError;
use crate::pulsar::client::admin::{found, readings};
use crate::pulsar::client::ledgers::ORIGIN;

/// The remote's topic before a handover.
#[derive(Debug)]
#[non_exhaustive]
pub struct RemoteState {
    /// No producer can move there.
    pub is_terminated: bool,
    /// The start of its first ledger.
    pub start: Place,
    /// By subscription.
    pub departures: BTreeMap<String, Departure>,
}

#[doc(hidden)]
impl SubscriptionSync {
    /// `None` if the remote lacks the topic. Call it before reading the positions for [`settle`](Self::settle).
    pub async fn remote_state(
        &mut self,
        source: Option<&Positions>,
    ) -> Result<Option<RemoteState>, PulsarError> {
        self.latest = None;
        let Some((view, stats)) = found(RemoteView::read(&self.remote, &self.sender).await)? else {
            return Ok(None);
        };
        let view = self.latest.insert(view);
        // The source's positions must include what the remote has sent back by now.
        if view.sent_back.is_some() {
            readings::forget();
        }
        let mut departures = BTreeMap::new();
        if let (Some((topic, remote_name)), Some(positions)) = (&self.echoes, source) {
            departures =
                Moves::new(topic, positions, remote_name, view.arrival.as_ref()).departures();

            for name in Box::pin(self.inherited.read(
                topic,
                &self.remote,
                &self.sender,
                remote_name,
                view.arrival.as_ref(),
            ))
            .await?
            {
                let was_consumed = positions.flows.get(&name) > Some(&0);
                departures.entry(name).or_insert(Departure {
                    is_early: true,
                    is_cleared: was_consumed,
                    was_consumed,
                });
            }
            departures.retain(|name, _| stats.cursors.contains_key(name));
        }
        Ok(Some(RemoteState {
            is_terminated: stats.is_terminated,
            start: stats.ledgers.start(),
            departures,
        }))
    }

    /// The sync of a cut-over. A further call reads only the new entries.
    ///
    /// It also carries individual and batch acknowledgements, unless the migration `is_live`. It leaves the batches of the
    /// subscriptions that are `in_use` alone, because reading them would disturb a consumer.
    pub async fn settle(
        &mut self,
        positions: &Positions,
        synced: &mut BTreeMap<String, Synced>,
        in_use: &[String],
        is_live: bool,
    ) -> Result<Settlement, PulsarError> {
        let sent_back = self.latest.as_ref().and_then(|remote| remote.sent_back);
        let is_first = self.found.census.is_none();
        self.examine_everything();
        self.carries_individual = !is_live;
        self.copied_end = None;
        self.audits.clear();
        self.found.census.get_or_insert_with(|| Census::new((ORIGIN, ORIGIN)));
        self.advance(positions, synced).await;
        if synced.values().any(|result| result.is_transient) {
            return Ok(Settlement::default());
        }
        // An inspection locks a consumer out, so it is not repeated for one that comes and goes.
        if is_live && is_first && !self.is_read_only {
            self.inspections = Box::pin(self.last_sync().inspect(positions, synced, in_use)).await;
        }
        Box::pin(
            LastSync { sent_back, is_live, ..self.last_sync() }.settle(positions, synced, in_use),
        )
        .await
    }

    /// Records GO in the remote's topic. That ends every replication's sync of the settled subscriptions.
    pub async fn record_go(
        &self,
        settlement: &Settlement,
        usage: &BTreeMap<String, Usage>,
        is_early: bool,
    ) -> Result<(), PulsarError> {
        let Some(record) = &settlement.record else { return Ok(()) };
        record.store(&self.remote, &self.sender, usage, is_early).await
    }
}
