//! Creates the compactor's cursor, which retains each entry until it is compacted.
//!
//! The admin API creates a subscription at the topic's end and then resets it. A broker never moves the
//! compactor's cursor back, so it would trim the earlier entries, and their keys would vanish.

use std::sync::Arc;

use hyper::{Method, StatusCode};
use serde_json::json;

use super::admin::{COMPACTION_CURSOR, found, topic_resource};
use super::cluster::Cluster;
use super::consumer::Subscribe;
use super::error::PulsarError;
use super::ledgers::ORIGIN;
use crate::pulsar::wire::ServerError;

impl Cluster {
    /// Fails unless the topic's next compaction includes every entry that it has.
    pub(crate) async fn keep_for_compaction(&self, topic: &str) -> Result<(), PulsarError> {
        let admin = self.limited_admin();
        let stats = match found(admin.internal_stats(topic).await)? {
            Some(stats) if stats.cursors.contains_key(COMPACTION_CURSOR) => stats,
            Some(stats) if stats.entries() > 0 => return self.subscribe_compactor(topic).await,
            _ => {
                self.create_compactor_at_end(topic).await?;
                admin.internal_stats(topic).await?
            }
        };
        let never_run = stats.cursors.get(COMPACTION_CURSOR).filter(|_| stats.horizon == ORIGIN);
        match never_run.map(|cursor| stats.ledgers.count(ORIGIN, cursor.acked.mark_delete)) {
            None | Some(0) => Ok(()),
            Some(entries) => Err(PulsarError::Unfit(format!(
                "the remote's compactor would leave out {entries} entries, and their keys would vanish; \
                 delete its subscription {COMPACTION_CURSOR}, and run this again"
            ))),
        }
    }

    async fn subscribe_compactor(&self, topic: &str) -> Result<(), PulsarError> {
        let broker = self.broker(&self.service, topic).await?;
        match Subscribe::durable(topic, COMPACTION_CURSOR).send(&broker, Arc::default()).await {
            Ok(seat) => seat.leave().await,
            // Another process, or the compactor itself, has just created it.
            Err(error) if error.is(ServerError::ConsumerBusy) => Ok(()),
            Err(error) if error.is_transient() && !error.is(ServerError::SubscriptionNotFound) => {
                Err(error)
            }
            Err(error) => Err(PulsarError::Unfit(format!(
                "cannot create the remote's subscription {COMPACTION_CURSOR}: {error}; set a \
                 compactionThreshold there, and unload the topic"
            ))),
        }
    }

    /// Unlike a consumer, this works under every subscription policy.
    async fn create_compactor_at_end(&self, topic: &str) -> Result<(), PulsarError> {
        let path = topic_resource(topic, &format!("subscription/{COMPACTION_CURSOR}"))?;
        let earliest = json!({ "ledgerId": -1, "entryId": -1 });
        match self.limited_admin().call(Method::PUT, &path, &earliest).await {
            Err(error) if !error.has_status(StatusCode::CONFLICT) => Err(error.into()),
            _ => Ok(()),
        }
    }
}
