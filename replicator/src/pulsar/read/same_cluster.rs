//! Checks that a remote's admin API belongs to the same cluster as its brokers.

use std::sync::Arc;

use super::subscription::Subscriber;
use crate::pulsar::client::admin::{found, permitted};
use crate::pulsar::client::cluster::Cluster;
use crate::pulsar::client::error::PulsarError;
use crate::pulsar::wire::{MessageId, ServerError};

const OTHER_CLUSTER: &str = "the remote's admin API does not show georepl's reader; check that \
    admin=URL belongs to the same cluster as the brokers";

enum Unverified {
    OtherCluster,
    Failed(PulsarError),
}

impl Cluster {
    /// Fails only if the admin API is known to belong to another cluster. Entries need no admin API.
    pub(crate) async fn verify_admin(&self, topic: &str) -> Result<(), PulsarError> {
        match self.verify_once(topic).await {
            Err(Unverified::OtherCluster) => Err(PulsarError::Unfit(OTHER_CLUSTER.into())),
            _ => Ok(()),
        }
    }

    /// Also fails if that cannot be checked, because a sync would move the other cluster's
    /// subscriptions. A topic that does not exist yet leaves it open.
    pub(crate) async fn require_admin(&self, topic: &str) -> Result<(), PulsarError> {
        match self.verify_once(topic).await {
            Err(Unverified::OtherCluster) => Err(PulsarError::Unfit(OTHER_CLUSTER.into())),
            Err(Unverified::Failed(error)) if !error.is(ServerError::TopicNotFound) => Err(error),
            _ => Ok(()),
        }
    }

    async fn verify_once(&self, topic: &str) -> Result<(), Unverified> {
        let verify = async || match self.admin_misses_reader(topic).await {
            Ok(false) => Ok(()),
            Ok(true) => Err(Unverified::OtherCluster),
            Err(error) => Err(Unverified::Failed(error)),
        };
        self.admin_verified.get_or_try_init(verify).await.copied()
    }

    /// False also if the role may not find out.
    async fn admin_misses_reader(&self, topic: &str) -> Result<bool, PulsarError> {
        if !self.admin().is_configured() {
            return Ok(false);
        }
        let broker = self.owner(&self.entrance(&self.service).await?, topic).await?;
        let mut subscriber = Subscriber::new(self, &broker, topic).await?;
        let seat = match subscriber.subscribe(&Arc::default(), MessageId::LATEST).await {
            Err(error) if error.is(ServerError::AuthorizationError) => return Ok(false),
            seat => seat?,
        };
        let response = self.admin().stats(topic).await;
        // The reader has existed all the time if the broker still knows it.
        seat.positions().await?;
        seat.leave().await?;
        let Some(stats) = permitted(found(response))? else { return Ok(false) };
        Ok(stats.is_none_or(|stats| !stats.subscriptions.contains_key(&subscriber.name)))
    }
}
