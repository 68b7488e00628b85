//! What a policy would do at the remote, before it is written.

use hyper::{Method, StatusCode};
use serde_json::Value;

use super::read::durable;
use super::table::split;
use super::{Policies, Resource};
use crate::message::unix_time_ms;
use crate::pulsar::PulsarError;
use crate::pulsar::admin::{Admin, QUOTAS, permitted, topic_path};
use crate::pulsar::keeping::STATS;

/// The setting that deletes idle subscriptions.
pub const EXPIRY: &str = "subscriptionExpirationTime";
pub(super) const NO_TOPIC_POLICIES: &str =
    "the remote does not support it; check topicLevelPoliciesEnabled and its version";

/// How a backlog at the remote relates to a limit that comes from the source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exposure {
    /// The source has the same limit, and its consumers are about to move.
    Live,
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

    /// A subscription whose backlog would exceed the setting as soon as the partition had it.
    ///
    /// # Errors
    /// [`PulsarError`].
    pub async fn endangered(
        &self,
        partition: &str,
        (setting, value): (&str, &Value),
        exposure: Exposure,
    ) -> Result<Option<String>, PulsarError> {
        let limit = limit(setting, value).unwrap_or(u64::MAX);
        let is_over: fn(&Value, u64) -> bool = match (split(setting), exposure) {
            ((EXPIRY, _), Exposure::Foreign) => |it, _| it["consumers"][0].is_null(),
            ((_, "destination_storage"), _) => {
                |it, limit| it["backlogSize"].as_u64() >= Some(limit)
            }
            ((EXPIRY, _), _) | (_, Exposure::Live) => return Ok(None),
            _ => |it, limit| {
                let oldest_ms = it["earliestMsgPublishTimeInBacklog"].as_u64().filter(|it| *it > 0);
                oldest_ms.is_some_and(|it| unix_time_ms().saturating_sub(it) / 1_000 >= limit)
            },
        };
        let stats = self
            .find(&format!("persistent/{}/{STATS}", topic_path(partition)?))
            .await?
            .unwrap_or_default();
        let mut behind = durable(&stats).filter(|it| it.1["msgBacklog"].as_u64() > Some(0));
        Ok(behind.find(|it| is_over(it.1, limit)).map(|it| it.0.clone()))
    }

    /// Whether the value protects the copies from a stricter one that applies to the resource now.
    pub(super) async fn is_relief(
        &self,
        resource: &Resource,
        (setting, value): (&str, &Value),
    ) -> Result<bool, PulsarError> {
        let Some(wanted) = limit(setting, value) else { return Ok(false) };
        let (admin, (head, kind)) = (Admin::of(&self.0.config)?, split(setting));
        let name = if kind.is_empty() { head } else { QUOTAS };
        let mut current = match resource {
            Resource::Namespace(_) => admin.default_policy(name).await?,
            _ => admin.policy(resource.name(), name).await?,
        };
        // Other roles than a superuser see the brokers' default only through a topic.
        if let (Resource::Namespace(namespace), Value::Null, "") = (resource, &current, kind)
            && let Some(topic) = self.partitions(namespace).await?.first()
        {
            current = admin.policy(topic, name).await?;
        }
        let current = if kind.is_empty() { &current } else { &current[kind] };
        let evicts = |quota: &Value| quota["policy"] == "consumer_backlog_eviction";
        Ok(limit(setting, current).is_some_and(|it| it < wanted)
            && (evicts(current) || !evicts(value)))
    }

    /// Why the remote would refuse a waiting policy, as far as that shows without writing it.
    pub(super) async fn obstacle(
        &self,
        resource: &Resource,
        (setting, value): (&str, &Value),
    ) -> Result<Option<String>, PulsarError> {
        let (path, refusal, why) = match (resource, value.as_str()) {
            (Resource::Topic(_), _) => (
                format!("{}/retention", resource.path()?),
                StatusCode::METHOD_NOT_ALLOWED,
                NO_TOPIC_POLICIES,
            ),
            (_, Some(group)) if setting == "resourcegroup" => (
                format!("resourcegroups/{}", crate::pulsar::admin::escaped(group)),
                StatusCode::NOT_FOUND,
                "the remote lacks the resource group; create it there",
            ),
            _ => return Ok(None),
        };
        let status = self.request(Method::GET, &path, &Value::Null).await?.status;
        Ok((status == refusal).then(|| why.into()))
    }

    /// A broker accepts any ensemble size, and then fails to load the topics.
    pub(super) async fn require_bookies(
        &self,
        resource: &Resource,
        policy: &Value,
    ) -> Result<(), PulsarError> {
        let listed =
            permitted(self.get("bookies/all").await).unwrap_or_default().unwrap_or_default();
        let needed = policy["bookkeeperEnsemble"].as_u64().unwrap_or(0);
        let cause = match (listed["bookies"].as_array().map_or(0, |it| it.len() as u64), resource) {
            // A new namespace's first write shows a shortage, and harms no other topic.
            (0, Resource::Namespace(name)) if needed > 1 && !self.partitions(name).await?.is_empty() => {
                "the role may not count the remote's, whose topics would fail without them; set it there yourself".into()
            }
            (count @ 1.., _) if count < needed => {
                format!("the remote has {count}; add bookies, or set another persistence there")
            }
            _ => return Ok(()),
        };
        Err(PulsarError::Unfit(format!("it needs {needed} bookies, and {cause}")))
    }
}

/// `None` unless the value limits a backlog.
fn limit(setting: &str, value: &Value) -> Option<u64> {
    let limit = match split(setting) {
        ("backlogQuota", "message_age") => &value["limitTime"],
        ("backlogQuota", _) => &value["limitSize"],
        ("messageTTL" | EXPIRY, _) => value,
        _ => return None,
    };
    limit.as_u64().filter(|it| *it > 0)
}
