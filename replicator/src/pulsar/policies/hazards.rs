//! What a policy would do at the remote, before it is written.

use serde_json::Value;

use super::table::{default_quotas, path_below_topic, split};
use super::{Policies, Resource};
use crate::message::unix_time_ms;
use crate::pulsar::PulsarError;
use crate::pulsar::checks::retention::Limit;
use crate::pulsar::client::admin::{
    COMPACTION_CURSOR, QUOTAS, TopicStats, escaped, found, offered, permitted, rules_out_policy,
};

/// The setting that deletes idle subscriptions.
pub const EXPIRY: &str = "subscriptionExpirationTime";
pub(super) const NO_TOPIC_POLICIES: &str =
    "the remote does not support it; check topicLevelPoliciesEnabled and its version";
pub(super) const NEEDS_SUPERUSER: &str =
    "the role may not set it; have a superuser set it at the remote";

/// How a backlog at the remote relates to a limit that comes from the source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Exposure {
    /// The source has the same limit for these subscriptions, whose consumers are about to move.
    Live(Vec<String>),
    /// Its consumers are about to start, but the messages have aged in a backup or under other limits.
    Aged,
    /// It is no part of the migration.
    Foreign,
}

impl Policies {
    /// Whether [`endangered`](Self::endangered) can find anything for a setting.
    pub fn limits_backlog(setting: &str) -> bool {
        matches!(split(setting).0, "messageTTL" | "backlogQuota" | EXPIRY)
    }

    /// The harm that the setting would do to the partition, with the remedy. `has_history` unless
    /// the source is known never to have compacted it.
    ///
    /// # Errors
    /// [`PulsarError`].
    pub async fn endangered(
        &self,
        partition: &str,
        setting: (&str, &Value),
        (exposure, has_history): (&Exposure, bool),
    ) -> Result<Option<String>, PulsarError> {
        if setting.0 == EXPIRY && *exposure != Exposure::Foreign {
            return Ok(None);
        }
        let Some(stats) = found(self.admin().backlog_stats(partition).await)? else {
            return Ok(None);
        };
        let harm = harm(&stats, setting, (exposure, has_history), unix_time_ms());
        Ok(harm.map(|it| format!("in {partition} at the remote, {it}")))
    }

    /// Why the remote would refuse a policy, as far as that shows without writing it.
    pub(super) async fn obstacle(
        &self,
        resource: &Resource,
        (setting, value): (&str, &Value),
    ) -> Result<Option<String>, PulsarError> {
        let admin = self.admin();
        let why = match (resource, setting) {
            (Resource::Namespace(_), _) if !admin.may_set(setting).await? => NEEDS_SUPERUSER,
            (_, "resourcegroup") => {
                let path =
                    format!("resourcegroups/{}", escaped(value.as_str().unwrap_or_default()));
                match permitted(admin.find(&path).await)? {
                    Some(Some(_)) => return Ok(None),
                    Some(None) => "the remote lacks the resource group; create it there",
                    None => {
                        "the role cannot see whether the remote has the resource group; set it there yourself"
                    }
                }
            }
            (_, "maxMessageSize") if value.as_u64() > Some(self.message_bytes_max().await?) => {
                "it exceeds the maxMessageSize of the remote's brokers; set a smaller one there"
            }
            (Resource::Topic(topic), _) if let Some(path) = path_below_topic(setting) => {
                match permitted(admin.get(&format!("{}/{path}", resource.path()?)).await) {
                    Err(error) if rules_out_policy(&error) => {}
                    response => return Ok(response.map(|_| None)?),
                }
                // A comparison also covers the topics that a run would create.
                return Ok(admin.partitions(topic).await?.map(|_| NO_TOPIC_POLICIES.into()));
            }
            _ => return Ok(None),
        };
        Ok(Some(why.into()))
    }

    async fn message_bytes_max(&self) -> Result<u64, PulsarError> {
        Ok(self.cluster.entrance(&self.cluster.service).await?.message_bytes_max as u64)
    }

    /// Why the remote cannot take a value, as far as that shows without writing it.
    pub(super) async fn refusal(
        &self,
        resource: &Resource,
        setting: &str,
        value: &Value,
    ) -> Result<Option<String>, PulsarError> {
        let cause = match setting {
            "persistence" => return self.bookie_shortage(resource, value).await,
            "retention" if self.is_below_default_quota(value).await? => {
                "it is below the default backlog quota of the remote's brokers; lower \
                 backlogQuotaDefaultLimitGB there, or set a larger retention"
            }
            _ => return self.obstacle(resource, (setting, value)).await,
        };
        Ok(Some(cause.into()))
    }

    /// Whether the brokers' default quota rules the retention out, whatever quota the resource gets.
    async fn is_below_default_quota(&self, retention: &Value) -> Result<bool, PulsarError> {
        let quotas = default_quotas(&self.admin().default_policy(QUOTAS).await?);
        Ok(quotas.iter().any(|(name, quota)| exceeds_retention((name, quota), retention)))
    }

    /// A broker accepts any ensemble size, and then fails to load the topics.
    pub(super) async fn bookie_shortage(
        &self,
        resource: &Resource,
        policy: &Value,
    ) -> Result<Option<String>, PulsarError> {
        let listed = offered(self.admin().get("bookies/all").await)?.unwrap_or_default();
        let needed = policy["bookkeeperEnsemble"].as_u64().unwrap_or(0);
        let cause = match (listed["bookies"].as_array().map_or(0, |it| it.len() as u64), resource) {
            // A new namespace's first write shows a shortage, and harms no other topic.
            (0, Resource::Namespace(name)) if needed > 1
                && self.admin().find(&resource.path()?).await?.is_some()
                && !self.partitions(name).await?.is_empty() => {
                "the role may not count the remote's, whose topics would fail without them; set it there yourself".into()
            }
            (count @ 1.., _) if count < needed => {
                format!("the remote has {count}; add bookies, or set another persistence there")
            }
            _ => return Ok(None),
        };
        Ok(Some(format!("it needs {needed} bookies, and {cause}")))
    }
}

fn harm(
    stats: &TopicStats,
    (setting, value): (&str, &Value),
    (exposure, has_history): (&Exposure, bool),
    now_ms: u64,
) -> Option<String> {
    let (limit, (head, kind)) = (limit(setting, value)?, split(setting));
    let behind = stats.durable().filter(|(_, it)| it.has_backlog);
    let (uncompacted, behind): (Vec<_>, Vec<_>) = behind.partition(|it| it.0 == COMPACTION_CURSOR);
    // The topic's size includes the brokers' own cursors.
    let is_full = kind == "destination_storage" && stats.backlog_bytes >= limit;
    let evicts = value["policy"] == "consumer_backlog_eviction";
    if !uncompacted.is_empty() && (is_full || (has_history && (evicts || kind == "message_age"))) {
        return Some(
            "the copies that await compaction count as a backlog; compact the topic there".into(),
        );
    }
    let limit = match (head, kind) {
        (_, "destination_storage") => Limit::Bytes(limit),
        (EXPIRY, _) => Limit::IdleTime,
        _ => Limit::Seconds(limit),
    };
    // Copies are as old as their originals, but larger.
    let is_as_at_source = |name| match exposure {
        Exposure::Live(shared) => shared.contains(name) && !matches!(limit, Limit::Bytes(_)),
        _ => false,
    };
    match behind.iter().find(|(name, it)| !is_as_at_source(name) && limit.is_reached_by(it, now_ms))
    {
        Some((name, _)) => Some(format!(
            "the backlog of {name} exceeds it; set it there once that is consumed, or set a higher limit"
        )),
        None => is_full.then(|| {
            "the entries since the last deduplication snapshot exceed it; wait for the next one"
                .into()
        }),
    }
}

/// The field of a retention that has to exceed this quota, and its unit in that of the quota.
pub(super) fn retention_field(setting: &str) -> Option<(&'static str, u64)> {
    match split(setting) {
        ("backlogQuota", "destination_storage") => Some(("retentionSizeInMB", 1 << 20)),
        ("backlogQuota", "message_age") => Some(("retentionTimeInMinutes", 60)),
        _ => None,
    }
}

/// Whether a broker refuses this quota beside this retention.
pub(super) fn exceeds_retention((setting, value): (&str, &Value), retention: &Value) -> bool {
    let Some((field, unit)) = retention_field(setting) else { return false };
    let kept = retention[field].as_u64().filter(|it| *it > 0);
    kept.is_some_and(|it| limit(setting, value) >= Some(it.saturating_mul(unit)))
}

/// `None` unless the value is a limit that a higher one loosens.
pub(super) fn limit(setting: &str, value: &Value) -> Option<u64> {
    let limit = match split(setting) {
        ("backlogQuota", "message_age") => &value["limitTime"],
        ("backlogQuota", _) => &value["limitSize"],
        ("delayedDelivery", _) => &value["maxDeliveryDelayInMillis"],
        ("messageTTL" | EXPIRY | "maxTopicsPerNamespace", _) => value,
        _ => return None,
    };
    limit.as_u64().filter(|it| *it > 0)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::pulsar::client::admin::samples;

    #[test]
    fn only_a_limit_that_treats_the_copies_worse_than_the_originals_does_harm() {
        let (size, age) = ("backlogQuota/destination_storage", "backlogQuota/message_age");
        let quota =
            |limit| json!({"limitSize": limit, "limitTime": limit, "policy": "producer_exception"});
        let live = Exposure::Live(vec!["app".into()]);
        // The subscription has 500 bytes that are 60 s old, and the topic 900.
        for (subscription, setting, value, exposure, expected) in [
            ("app", size, quota(500), &live, "backlog of app"),
            ("app", size, quota(900), &live, "deduplication"),
            ("app", size, quota(901), &live, "none"),
            ("app", age, quota(60), &live, "none"),
            ("stale", age, quota(60), &live, "backlog of stale"),
            ("app", "messageTTL", json!(60), &Exposure::Aged, "backlog of app"),
            ("app", "messageTTL", json!(61), &Exposure::Aged, "none"),
            ("app", EXPIRY, json!(999), &Exposure::Foreign, "backlog of app"),
            (COMPACTION_CURSOR, age, quota(999), &live, "compact the topic"),
            (COMPACTION_CURSOR, "messageTTL", json!(1), &Exposure::Aged, "none"),
        ] {
            let stats = samples::stats_with_backlog(subscription);
            let found = harm(&stats, (setting, &value), (exposure, true), 61_000)
                .unwrap_or_else(|| "none".into());
            assert!(found.contains(expected), "{subscription} {setting} {value}: {found}");
        }
    }
}
