//! The only client of Pulsar's admin API. It parses stats, policies and broker settings into types.
//!
//! The copying of policies reads raw JSON, because it must pass on what it does not know.

mod broker;
mod capabilities;
mod clock;
mod error;
mod internal_stats;
mod paths;
mod policies;
mod policy_values;
mod reading;
#[cfg(test)]
pub(crate) mod samples;
mod scalable;
mod stats;
#[cfg(test)]
mod tests;
mod topics;
mod transactions;
mod transport;

use futures::future::BoxFuture;
use hyper::Method;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::Semaphore;

pub(crate) use self::broker::{BATCH_INDEX_ACKS, BrokerSettings};
pub(crate) use self::error::{AdminError, found, offered, permitted};
pub(crate) use self::internal_stats::{
    COMPACTION_CURSOR, ClosedLedger, CursorStats, InternalStats,
};
pub(crate) use self::paths::{escaped, namespace_path, topic_path, topic_resource};
pub(crate) use self::policies::{EffectivePolicies, Policy, listed_clusters, rules_out_policy};
pub(crate) use self::policy_values::{
    DispatchRate, Inactivity, QUOTAS, Quota, Quotas, Retention, Throughput,
};
pub use self::reading::{Reading, Readings};
pub(crate) use self::stats::{Client, Creation, Filtered, SubscriptionStats, TopicStats};
pub(crate) use self::transport::Reply;
use self::transport::Transport;
use super::settings::Settings;

/// The admin API of a cluster. Without its URL, every request fails.
#[derive(Clone, Copy)]
pub(crate) struct Admin<'a> {
    config: &'a Settings,
    /// Each request holds one permit.
    limit: Option<&'a Semaphore>,
    /// Ends the message of a request that the role may not make.
    remedy: Option<&'static str>,
    reading: Option<&'a Reading>,
}

impl<'a> Admin<'a> {
    pub(crate) fn of(config: &'a Settings) -> Self {
        Self { config, limit: None, remedy: None, reading: None }
    }

    /// The cluster's time in Unix milliseconds, as its last responses have shown it.
    pub(crate) fn now_ms(self) -> u64 {
        self.config.cache::<clock::Clock>().now_ms()
    }

    pub(crate) fn limited_by(self, limit: &'a Semaphore) -> Self {
        Self { limit: Some(limit), ..self }
    }

    /// Takes a topic's stats, internal stats, creation time and properties from a reading.
    pub(crate) fn using(self, reading: impl Into<Option<&'a Reading>>) -> Self {
        Self { reading: reading.into(), ..self }
    }

    pub(crate) fn if_denied(self, remedy: Option<&'static str>) -> Self {
        Self { remedy, ..self }
    }

    pub(crate) fn is_configured(self) -> bool {
        self.config.admin_url.is_some()
    }

    /// Fails now if it is not configured.
    pub(crate) fn required(self) -> Result<Self, AdminError> {
        Transport::to(self.config)?;
        Ok(self)
    }

    /// Whether requests have failed, and none has had a response.
    pub(crate) fn has_only_failed(self) -> bool {
        transport::has_only_failed(self.config)
    }

    /// What is at `path`, below `/admin/v2/`. It is null where nothing is set.
    pub(crate) async fn get(self, path: &str) -> Result<Value, AdminError> {
        self.call(Method::GET, path, &Value::Null).await
    }

    /// As [`get`](Self::get), and `None` if the resource does not exist.
    pub(crate) async fn find(self, path: &str) -> Result<Option<Value>, AdminError> {
        found(self.get(path).await)
    }

    /// As [`get`](Self::get), for a response that must have these fields.
    pub(crate) async fn read<T: DeserializeOwned>(self, path: &str) -> Result<T, AdminError> {
        self.request(Method::GET, path, &Value::Null).await?.parse()
    }

    pub(crate) async fn names(self, path: &str) -> Result<Vec<String>, AdminError> {
        let listed = self.get(path).await?;
        serde_json::from_value(listed).map_err(|_| AdminError::unexpected("list", path))
    }

    /// Returns the body of a successful response.
    pub(crate) async fn call(
        self,
        method: Method,
        path: &str,
        body: &Value,
    ) -> Result<Value, AdminError> {
        self.request(method, path, body).await?.ok()
    }

    /// Returns the last response, whatever its status. A null `body` is not sent.
    pub(crate) fn request(
        self,
        method: Method,
        path: &'a str,
        body: &'a Value,
    ) -> BoxFuture<'a, Result<Reply, AdminError>> {
        Box::pin(async move {
            let _permit = match self.limit {
                Some(limit) => limit.acquire().await.ok(),
                None => None,
            };
            let mut reply = Transport::to(self.config)?.send(method, path, body).await?;
            reply.remedy = self.remedy;
            Ok(reply)
        })
    }
}
