//! Whether the remote's policies will let it keep the copies that it has confirmed.

use serde_json::Value;

use super::admin::{Admin, permitted, topic_path};
use super::{PulsarError, PulsarRemote};
use crate::message::unix_time_ms;

const STATS: &str = "stats?subscriptionBacklogSize=true&getEarliestTimeInBacklog=true";

/// What the broker's next checks will delete.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Doomed {
    /// A part of a subscription's backlog. The text has the cause and the remedy.
    Backlog(String),
    /// Everything, because the topic has no subscription and no retention.
    Unretained,
}

impl PulsarRemote {
    /// Compares a topic, and the backlogs of these subscriptions, with its policies. A broker applies
    /// them only periodically, so the cursors show nothing yet.
    #[doc(hidden)]
    pub async fn doomed(
        &self,
        topic: &str,
        subscriptions: &[&str],
    ) -> Result<Option<Doomed>, PulsarError> {
        let Ok(admin) = Admin::of(&self.cluster.config) else { return Ok(None) };
        let _turn = self.cluster.openings.acquire().await;
        let stats = admin.get(&format!("persistent/{}/{STATS}", topic_path(topic)?)).await?;
        let policy = async |name| permitted(admin.policy(topic, name).await);
        let mut all = stats["subscriptions"].as_object().into_iter().flatten();
        if !all.any(|(_, it)| it["isDurable"] == true || it["durable"] == true) {
            let is_unretained = stats["storageSize"].as_u64() > Some(0)
                && policy("retention").await?.is_some_and(|it| it["retentionTimeInMinutes"] == 0);
            return Ok(is_unretained.then_some(Doomed::Unretained));
        }
        let backlogs = subscriptions.iter().map(|name| (name, &stats["subscriptions"][name]));
        let backlogs = Vec::from_iter(backlogs.filter(|it| it.1["msgBacklog"].as_u64() > Some(0)));
        if backlogs.is_empty() {
            return Ok(None);
        }
        let ttl = policy("messageTTL").await?.unwrap_or_default();
        let quotas = policy("backlogQuotaMap").await?.unwrap_or_default();
        Ok(backlogs.into_iter().find_map(|(name, backlog)| {
            let policy = exceeded((&stats, backlog), (&ttl, &quotas), unix_time_ms())?;
            Some(Doomed::Backlog(format!(
                "the backlog of the subscription {name} exceeds the remote's {policy}, so the broker \
                 will drop a part; raise that, and run this again"
            )))
        }))
    }
}

/// The policy that drops a part of a backlog. A policy that the role may not read is null.
fn exceeded(
    (stats, backlog): (&Value, &Value),
    (ttl, quotas): (&Value, &Value),
    now_ms: u64,
) -> Option<String> {
    let positive = |value: &Value| value.as_u64().filter(|it| *it > 0);
    // The stats have the limits, but not what happens at them.
    let evicts_at = |kind: &str, field: &str, in_stats: &str| match &quotas[kind] {
        Value::Null => positive(&stats[in_stats]),
        quota => positive(&quota[field]).filter(|_| quota["policy"] == "consumer_backlog_eviction"),
    };
    let oldest_ms = positive(&backlog["earliestMsgPublishTimeInBacklog"]);
    let age = oldest_ms.map(|oldest| now_ms.saturating_sub(oldest) / 1_000);
    let size_limit = evicts_at("destination_storage", "limitSize", "backlogQuotaLimitSize");
    [
        ("backlog quota", size_limit, positive(&backlog["backlogSize"]), "bytes"),
        ("backlog quota", evicts_at("message_age", "limitTime", "backlogQuotaLimitTime"), age, "s"),
        ("TTL", positive(ttl), age, "s"),
    ]
    .into_iter()
    .find_map(|(policy, limit, has, unit)| {
        let limit = limit.filter(|limit| has >= Some(*limit))?;
        Some(format!("{policy} of {limit} {unit}"))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_limit_that_is_exceeded_and_may_drop_messages_counts() {
        let backlog = json!({"backlogSize": 500, "earliestMsgPublishTimeInBacklog": 1_000});
        let stats = json!({"backlogQuotaLimitSize": 400, "backlogQuotaLimitTime": -1});
        let size =
            |limit, policy| json!({"destination_storage": {"limitSize": limit, "policy": policy}});
        let evicting = "consumer_backlog_eviction";
        let mut by_age = size(-1, evicting);
        by_age["message_age"] = json!({"limitTime": 50, "policy": evicting});
        for (ttl, quotas, expected) in [
            (0, size(400, evicting), Some("backlog quota of 400 bytes")),
            (0, Value::Null, Some("backlog quota of 400 bytes")),
            (0, size(400, "producer_exception"), None),
            (61, size(600, evicting), None),
            (60, size(600, evicting), Some("TTL of 60 s")),
            (0, by_age, Some("backlog quota of 50 s")),
        ] {
            let found = exceeded((&stats, &backlog), (&json!(ttl), &quotas), 61_000);
            assert_eq!(found.as_deref(), expected, "{ttl} {quotas}");
        }
    }
}
