//! Resolves the policies that are in force for a topic: its local one, its global one, the
//! namespace's or the brokers' default.

use futures::future::BoxFuture;
use hyper::StatusCode;
use serde_json::Value;
use tokio::time::Instant;

use super::Admin;
use super::error::AdminError;
use super::paths::{namespace_path, topic_resource};
use super::policy_values::{
    DispatchRate, Inactivity, QUOTAS, Quotas, Retention, Throughput, positive,
};
use super::topics::SHARED_TIME;
use crate::partition::root;
use crate::pulsar::client::error::one_line;
use crate::pulsar::client::recent::Recent;

/// The clusters that a namespace's policies name as its replication clusters or allowed clusters.
pub(crate) fn listed_clusters(policies: &Value) -> Vec<&str> {
    let lists = ["replication_clusters", "allowed_clusters"].map(|key| policies[key].as_array());
    lists.into_iter().flatten().flatten().filter_map(Value::as_str).collect()
}

/// What is known of one policy. A failed request is an error, and none of these.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Policy<T> {
    Set(T),
    /// Nothing sets it, or it is turned off.
    Unset,
    /// The brokers' default applies, and georepl cannot see that.
    HiddenDefault,
    /// The role may not read the topic's policies.
    Denied(AdminError),
}

impl<T> Policy<T> {
    /// `None` also if it is unknown.
    pub(crate) fn if_set(self) -> Option<T> {
        match self {
            Self::Set(value) => Some(value),
            _ => None,
        }
    }

    /// Turns a denial into an error.
    pub(crate) fn allowed(self) -> Result<Self, AdminError> {
        match self {
            Self::Denied(error) => Err(error),
            policy => Ok(policy),
        }
    }

    fn parse<U>(self, parse: fn(&T) -> Option<U>) -> Policy<U> {
        match self {
            Self::Set(value) => parse(&value).map_or(Policy::Unset, Policy::Set),
            Self::Unset => Policy::Unset,
            Self::HiddenDefault => Policy::HiddenDefault,
            Self::Denied(error) => Policy::Denied(error),
        }
    }
}

/// By partitioned topic and policy name.
type Responses = Recent<(String, String), Result<Policy<Value>, AdminError>>;

/// The policies of one topic. Each takes its own requests, so each is read on demand.
#[derive(Clone, Copy)]
pub(crate) struct EffectivePolicies<'a> {
    admin: Admin<'a>,
    topic: &'a str,
    /// A recent response for another partition will do.
    is_shared: bool,
}

impl<'a> Admin<'a> {
    pub(crate) fn policies(self, topic: &'a str) -> EffectivePolicies<'a> {
        EffectivePolicies { admin: self, topic: root(topic), is_shared: root(topic) != topic }
    }
}

impl<'a> EffectivePolicies<'a> {
    /// Uses no earlier response.
    pub(crate) fn latest(self) -> Self {
        Self { is_shared: false, ..self }
    }

    pub(crate) async fn ttl_seconds(self) -> Result<Policy<u64>, AdminError> {
        Ok(self.raw("messageTTL").await?.parse(positive))
    }

    pub(crate) async fn quotas(self) -> Result<Policy<Quotas>, AdminError> {
        Ok(self.raw(QUOTAS).await?.parse(Quotas::parse))
    }

    pub(crate) async fn retention(self) -> Result<Policy<Retention>, AdminError> {
        Ok(self.raw("retention").await?.parse(Retention::parse))
    }

    pub(crate) async fn inactivity(self) -> Result<Policy<Inactivity>, AdminError> {
        Ok(self.raw("inactiveTopicPolicies").await?.parse(Inactivity::parse))
    }

    pub(crate) async fn subscription_expiry_minutes(self) -> Result<Policy<u64>, AdminError> {
        Ok(self.raw("subscriptionExpirationTime").await?.parse(positive))
    }

    pub(crate) async fn compaction_threshold(self) -> Result<Policy<u64>, AdminError> {
        Ok(self.raw("compactionThreshold").await?.parse(positive))
    }

    pub(crate) async fn subscriptions_max(self) -> Result<Policy<u64>, AdminError> {
        Ok(self.raw("maxSubscriptionsPerTopic").await?.parse(Value::as_u64))
    }

    pub(crate) async fn message_bytes_max(self) -> Result<Policy<u64>, AdminError> {
        Ok(self.raw("maxMessageSize").await?.parse(positive))
    }

    pub(crate) async fn delivery_delay_max_ms(self) -> Result<Policy<u64>, AdminError> {
        Ok(self.raw("delayedDelivery").await?.parse(|it| positive(&it["maxDeliveryDelayInMillis"])))
    }

    pub(crate) async fn dispatch_rate(self) -> Result<Policy<DispatchRate>, AdminError> {
        Ok(self.raw("subscriptionDispatchRate").await?.parse(DispatchRate::parse))
    }

    /// The dispatch rates of the topic and of its subscriptions, as far as the role sees them.
    pub(crate) async fn throughputs(self) -> Result<Vec<Throughput>, AdminError> {
        let policies =
            [self.raw("dispatchRate").await?, self.raw("subscriptionDispatchRate").await?];
        Ok(policies.into_iter().filter_map(|it| it.parse(Throughput::parse).if_set()).collect())
    }

    pub(crate) async fn entry_filters(self) -> Result<Policy<String>, AdminError> {
        Ok(self.raw("entryFilters").await?.parse(|it| text(&it["entryFilterNames"])))
    }

    pub(crate) async fn schema_strategy(self) -> Result<Policy<String>, AdminError> {
        Ok(self.raw("schemaCompatibilityStrategy").await?.parse(text))
    }

    /// A policy as the admin API takes it.
    pub(crate) fn raw(self, name: &'a str) -> BoxFuture<'a, Result<Policy<Value>, AdminError>> {
        Box::pin(async move {
            if !self.is_shared {
                return self.read(name).await;
            }
            let since = Instant::now().checked_sub(SHARED_TIME).unwrap_or_else(Instant::now);
            let responses = self.admin.config.cache::<Responses>();
            responses.get((self.topic.into(), name.into()), since, |_| self.read(name)).await
        })
    }

    async fn read(self, name: &str) -> Result<Policy<Value>, AdminError> {
        let policy = match self.through_topic(name).await {
            Ok(Value::Null) => Ok(Policy::Unset),
            Ok(value) => Ok(Policy::Set(value)),
            Err(error) if rules_out_policy(&error) => self.through_namespace(name).await,
            Err(error) => Err(error),
        };
        match policy {
            Err(error) if error.is_denial() => Ok(Policy::Denied(error)),
            policy => policy,
        }
    }

    /// With `applied=true`, a broker considers either the local or the global topic policy.
    async fn through_topic(self, name: &str) -> Result<Value, AdminError> {
        let path = topic_resource(self.topic, name)?;
        let local = self.admin.get(&path).await?;
        if name != QUOTAS {
            return match is_unset(&local) {
                true => self.admin.get(&format!("{path}?applied=true&isGlobal=true")).await,
                false => Ok(local),
            };
        }
        // Asking for the applied quotas makes a broker add its defaults to the namespace's policies.
        let defaults = self.admin.default_policy(name).await?;
        let namespace = self.of_namespace(name).await?;
        let global = self.admin.get(&format!("{path}?isGlobal=true")).await?;
        Ok(merge_quotas(&[defaults, namespace, global, local]))
    }

    async fn through_namespace(self, name: &str) -> Result<Policy<Value>, AdminError> {
        let value = match self.of_namespace(name).await? {
            unset if is_unset(&unset) => self.admin.default_policy(name).await?,
            quotas if name == QUOTAS => {
                merge_quotas(&[self.admin.default_policy(name).await?, quotas])
            }
            value => value,
        };
        Ok(if value.is_null() { Policy::HiddenDefault } else { Policy::Set(value) })
    }

    /// A namespace that does not exist yet will have no policy, and neither has one in a release without it.
    async fn of_namespace(self, name: &str) -> Result<Value, AdminError> {
        let path = format!("{}/{name}", namespace_path(self.topic));
        match self.admin.get(&path).await {
            Err(error) if rules_out_policy(&error) => Ok(Value::Null),
            response => response,
        }
    }
}

/// The resource does not exist, the broker is too old for this policy, or topic policies are disabled.
pub(crate) fn rules_out_policy(error: &AdminError) -> bool {
    error.has_status(StatusCode::NOT_FOUND) || error.has_status(StatusCode::METHOD_NOT_ALLOWED)
}

fn is_unset(value: &Value) -> bool {
    value.is_null() || value == "UNDEFINED"
}

/// Takes each kind of quota from the last level that has it.
fn merge_quotas(levels: &[Value]) -> Value {
    levels.iter().filter_map(Value::as_object).flat_map(Clone::clone).collect()
}

fn text(value: &Value) -> Option<String> {
    value.as_str().filter(|text| !matches!(*text, "" | "UNDEFINED")).map(one_line)
}
