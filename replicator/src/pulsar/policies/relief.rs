//! Finds the policies that keep more than what applies at the remote now. They do not wait for the cut-over.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::hazards::limit;
use super::table::split;
use super::{Policies, Resource};
use crate::partition::root;
use crate::pulsar::PulsarError;
use crate::pulsar::client::admin::{Inactivity, QUOTAS, found, offered, topic_resource};

const INACTIVITY: &str = "inactiveTopicPolicies";
const EVICTION: &str = "consumer_backlog_eviction";

impl Policies {
    /// Whether the value protects the copies from a stricter one that applies to the resource now.
    pub(super) async fn is_relief(
        &self,
        resource: &Resource,
        setting: &str,
        value: &Value,
        own: Option<&Value>,
    ) -> Result<bool, PulsarError> {
        if setting != INACTIVITY && limit(setting, value).is_none() {
            return Ok(false);
        }
        if own.is_some() || setting == "maxTopicsPerNamespace" {
            return Ok(own.is_some_and(|own| keeps_more(setting, value, own)));
        }
        Ok(keeps_more(setting, value, &self.inherited(resource, setting).await?))
    }

    /// What applies to a resource without its own value. It is null if the role cannot see that.
    async fn inherited(&self, resource: &Resource, setting: &str) -> Result<Value, PulsarError> {
        let (admin, (head, kind)) = (self.admin(), split(setting));
        let name = if kind.is_empty() { head } else { QUOTAS };
        let part = |value: Value| if kind.is_empty() { value } else { value[kind].clone() };
        let applied = async |topic: &str| -> Result<Value, PulsarError> {
            Ok(part(admin.policies(topic).raw(name).await?.allowed()?.if_set().unwrap_or_default()))
        };
        let visible = match resource {
            Resource::Namespace(_) => part(admin.default_policy(name).await?),
            _ => applied(resource.name()).await?,
        };
        if !visible.is_null() {
            return Ok(visible);
        }
        // Other roles than a superuser see the brokers' default only through a topic that uses it.
        let mut seen = BTreeSet::new();
        for partition in &self.partitions(&resource.namespace()?).await? {
            if !seen.insert(root(partition)) || partition.contains("/__") {
                continue;
            }
            let own = offered(admin.get(&topic_resource(root(partition), name)?).await)?;
            if !part(own.unwrap_or_default()).is_null() {
                continue;
            }
            if kind.is_empty() {
                return applied(partition).await;
            }
            if let Some(stats) = found(admin.stats(partition).await)? {
                // The stats have only the limits, and eviction is the worst that can happen at them.
                return Ok(
                    json!({"limitSize": stats.quota_bytes, "limitTime": stats.quota_seconds, "policy": EVICTION}),
                );
            }
        }
        Ok(Value::Null)
    }
}

fn keeps_more(setting: &str, wanted: &Value, current: &Value) -> bool {
    if setting == INACTIVITY {
        let rank = |policy| {
            let it = Inactivity::parse(policy)?;
            Some((!it.deletes, it.after_seconds, !it.when_caught_up))
        };
        return rank(current).is_some_and(|current| Some(current) < rank(wanted));
    }
    let evicts = |quota: &Value| quota["policy"] == EVICTION;
    let Some((new, old)) = limit(setting, wanted).zip(limit(setting, current)) else {
        return false;
    };
    match (evicts(wanted), evicts(current)) {
        (true, false) => false,
        (false, true) => new >= old,
        _ => new > old,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_looser_value_than_a_known_one_keeps_more() {
        let inactive = |deletes, seconds, mode| json!({"deleteWhileInactive": deletes, "maxInactiveDurationSeconds": seconds, "inactiveTopicDeleteMode": mode});
        let (unused, caught_up) =
            ("delete_when_no_subscriptions", "delete_when_subscriptions_caught_up");
        let quota = |limit, policy| json!({"limitSize": limit, "policy": policy});
        let (size, hold) = ("backlogQuota/destination_storage", "producer_request_hold");
        for (setting, wanted, current, expected) in [
            (INACTIVITY, inactive(true, 900, unused), inactive(true, 60, unused), true),
            (INACTIVITY, inactive(true, 60, unused), inactive(true, 60, caught_up), true),
            (INACTIVITY, inactive(true, 30, unused), inactive(true, 60, unused), false),
            (INACTIVITY, inactive(true, 900, unused), inactive(false, 60, unused), false),
            (INACTIVITY, inactive(true, 900, unused), Value::Null, false),
            (size, quota(10, hold), quota(10, EVICTION), true),
            (size, quota(50, EVICTION), quota(10, hold), false),
            (size, quota(50, hold), quota(-1, hold), false),
            ("messageTTL", json!(61), json!(60), true),
            ("messageTTL", json!(61), json!(0), false),
        ] {
            assert_eq!(keeps_more(setting, &wanted, &current), expected, "{wanted} {current}");
        }
    }
}
