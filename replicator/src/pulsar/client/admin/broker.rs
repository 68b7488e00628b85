//! The brokers' settings. Only a superuser may read them.

use std::sync::Arc;

use hyper::Method;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::Admin;
use super::error::{AdminError, permitted};
use super::policy_values::QUOTAS;
use super::topics::SHARED_TIME;
use super::transport::Transport;
use crate::pulsar::client::recent::{Cached, Recent};

/// It is off by default in Pulsar 4.0, and on in 4.2.
pub(crate) const BATCH_INDEX_ACKS: &str = "acknowledgmentAtBatchIndexLevelEnabled";
const PATH: &str = "brokers/configuration/runtime";

/// It is empty for a role that may not read it.
pub(crate) struct BrokerSettings(pub(crate) Value);

/// By broker.
#[derive(Default)]
struct PayloadProcessors(Recent<String, Result<Option<bool>, AdminError>>);

impl BrokerSettings {
    pub(crate) fn is_hidden(&self) -> bool {
        self.0.is_null()
    }

    pub(crate) fn flag(&self, key: &str) -> Option<bool> {
        self.text(key)?.parse().ok()
    }

    pub(crate) fn text(&self, key: &str) -> Option<&str> {
        self.0[key].as_str()
    }

    pub(crate) fn number(&self, key: &str) -> Option<i64> {
        self.0[key].as_i64().or_else(|| self.text(key)?.parse().ok())
    }

    /// The items, with commas between them.
    pub(crate) fn list(&self, key: &str) -> Option<&str> {
        Some(self.text(key)?.trim_matches(['[', ']']))
    }

    /// A default in the form of its policy.
    fn policy(&self, name: &str) -> Option<Value> {
        Some(match name {
            QUOTAS => self.quotas()?,
            "delayedDelivery" => {
                json!({"maxDeliveryDelayInMillis": self.number("delayedDeliveryMaxDelayInMillis")})
            }
            "isAllowAutoUpdateSchema" => {
                (self.text("isAllowAutoUpdateSchemaEnabled")? == "true").into()
            }
            "inactiveTopicPolicies" => json!({
                "deleteWhileInactive": self.text("brokerDeleteInactiveTopicsEnabled")? == "true",
                "inactiveTopicDeleteMode": self.text("brokerDeleteInactiveTopicsMode"),
                "maxInactiveDurationSeconds": self
                    .number("brokerDeleteInactiveTopicsMaxInactiveDurationSeconds")
                    .or_else(|| self.number("brokerDeleteInactiveTopicsFrequencySeconds")),
            }),
            "entryFilters" => json!({"entryFilterNames": self.list("entryFilterNames")?}),
            "messageTTL" => self.number("ttlDurationDefaultInSeconds")?.into(),
            "retention" => json!({
                "retentionTimeInMinutes": self.number("defaultRetentionTimeInMinutes")?,
                "retentionSizeInMB": self.number("defaultRetentionSizeInMB"),
            }),
            "schemaCompatibilityStrategy" => self.text(name)?.into(),
            "subscriptionExpirationTime" => {
                self.number("subscriptionExpirationTimeMinutes")?.into()
            }
            _ => return None,
        })
    }

    fn quotas(&self) -> Option<Value> {
        let policy = self.text("backlogQuotaDefaultRetentionPolicy")?;
        let bytes = match self.text("backlogQuotaDefaultLimitGB").map(str::parse::<f64>) {
            Some(Ok(gib)) if gib > 0.0 => Some((gib * f64::from(1 << 30)) as i64),
            _ => self.number("backlogQuotaDefaultLimitBytes"),
        };
        let seconds = self.number("backlogQuotaDefaultLimitSecond");
        Some(json!({
            "destination_storage": {"policy": policy, "limitSize": bytes},
            "message_age": {"policy": policy, "limitTime": seconds},
        }))
    }
}

impl Admin<'_> {
    pub(crate) async fn broker_settings(self) -> Result<Arc<BrokerSettings>, AdminError> {
        let read = async {
            // All callers wait for this request, so it must not wait for one caller's limit.
            let response = Admin::of(self.config).get(PATH).await;
            Ok(Arc::new(BrokerSettings(permitted(response)?.unwrap_or_default())))
        };
        self.config.cache::<Cached<Arc<BrokerSettings>>>().get(read).await
    }

    /// Null if the role may not read it, or if georepl does not know its setting.
    pub(crate) async fn default_policy(self, name: &str) -> Result<Value, AdminError> {
        Ok(self.broker_settings().await?.policy(name).unwrap_or_default())
    }

    /// Whether the topic's owner has payload processors. `None` if the role may not ask. Brokers differ
    /// during a rolling restart, so neither another broker's setting nor an old response will do.
    pub(crate) async fn has_payload_processors(
        self,
        topic: &str,
    ) -> Result<Option<bool>, AdminError> {
        let since = Instant::now().checked_sub(SHARED_TIME).unwrap_or_else(Instant::now);
        let stats = self.stats(topic).await?;
        let owner = match stats.owner_address {
            Some(address) => Transport::to_broker(self.config, address),
            None => Transport::to(self.config)?,
        };
        let Some(name) = stats.owner else { return read_payload_processors(&owner).await };
        let read = |_| Box::pin(read_payload_processors(&owner));
        self.config.cache::<PayloadProcessors>().0.get(name, since, read).await
    }
}

async fn read_payload_processors(broker: &Transport<'_>) -> Result<Option<bool>, AdminError> {
    let reply = broker.send(Method::GET, PATH, &Value::Null).await?;
    let settings = BrokerSettings(permitted(reply.ok())?.unwrap_or_default());
    Ok(settings.list("brokerEntryPayloadProcessors").map(|list| !list.is_empty()))
}
