//! The sync of the subscriptions that live at the remote.

use std::collections::BTreeMap;

use super::super::clients::Clients;
use super::super::moves::Moves;
use super::super::records::Records;
use super::super::report::Synced;
use super::super::subscriptions::Positions;
use super::SubscriptionSync;
use crate::pulsar::PulsarError;
use crate::pulsar::client::admin::CursorStats;

impl SubscriptionSync {
    pub(super) async fn find_ended(
        &mut self,
        positions: &Positions,
        synced: &BTreeMap<String, Synced>,
        remote_cursors: &BTreeMap<String, CursorStats>,
    ) -> Result<(), PulsarError> {
        let (Some(records), Some(remote)) = (self.records(), &self.latest) else {
            return Ok(());
        };
        let Records { source, remote_name, .. } = &records;
        let moves = Moves::new(source, positions, remote_name, remote.arrival.as_ref());
        self.ended.clear();
        if moves.is_any_at_source() {
            let stats = source.stats().await?;
            self.ended = moves.results(&stats, synced, remote.sent_back.is_some());
            // Pulsar has no conditional write, so this stays out of the way of an undo beside running producers.
            if let Some(record) = moves.with_late_copies(&source.name, &self.ended, &remote.ledgers)
                && !self.purpose.is_read_only
                && Clients::of(&stats, 0).producers.is_empty()
                && self.remote.arrival(&self.sender).await? == remote.arrival
            {
                match self.remote.store_arrival(&self.sender, Some(&record)).await {
                    // The move back then reports that they may repeat.
                    Err(error) if error.is_denial() => tracing::info!(
                        topic = source.name,
                        "cannot record the late copies: {error}"
                    ),
                    stored => stored?,
                }
            }
        }

        for name in self.inherited.read(records, remote.arrival.as_ref()).await? {
            if remote_cursors.contains_key(&name) {
                self.ended
                    .entry(name)
                    .or_insert_with(|| Synced { has_moved: true, ..Synced::default() });
            }
        }
        self.audits.retain(|name, _| !self.ended.contains_key(name));
        Ok(())
    }
}
