//! Whether the remote's policies will let it keep the copies that it has confirmed.

use futures::TryStreamExt;
use georepl_cursor::Place;
use serde_json::Value;

use super::admin::{Admin, permitted, topic_path};
use super::source::parse_place;
use super::{PulsarError, PulsarRemote};
use crate::message::{Frame, unix_time_ms};
use crate::verify::{Item, VerifyError};

pub(super) const STATS: &str = "stats?subscriptionBacklogSize=true&getEarliestTimeInBacklog=true";

/// What a policy of the remote does to the copies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Doomed {
    /// The broker's next check drops a part of a backlog. The text has the cause and the remedy.
    Backlog(String),
    /// The broker may delete some later, or the policy is unknown.
    Risk(&'static str),
    /// As `Risk`, for a backlog that the broker keeps only for some time.
    Expiry(&'static str),
    /// The broker deletes copies that no subscription needs.
    History(&'static str),
}

impl Doomed {
    /// The risk that stands for a check which the role could not make.
    pub const UNSEEN_TTL: &str = "georepl cannot see the remote's TTL; if it has one, old messages of the backlog expire at once";
    /// The expiry that counts a subscription's idle time.
    pub const IDLE: &str = "the remote has a subscriptionExpirationTime, which deletes a subscription with its backlog unless its consumers start in time; disable that until they have";
}

impl PulsarRemote {
    /// Whether a backlog of the topic starts with copies from `sender`.
    #[doc(hidden)]
    pub async fn has_waiting_copies(&self, topic: &str, sender: &str) -> Result<bool, PulsarError> {
        let (_, stats) = Admin::of(&self.cluster.config)?.internals(topic).await?;
        let cursors = stats["cursors"].as_object().into_iter().flatten();
        let of_applications =
            cursors.filter(|it| !it.0.starts_with("__") && !it.0.starts_with("pulsar."));
        let oldest =
            of_applications.filter_map(|it| parse_place(&it.1["markDeletePosition"])).min();
        let Some(from) = oldest.filter(|it| Some(*it) < parse_place(&stats["lastConfirmedEntry"]))
        else {
            return Ok(false);
        };
        let unreadable = |error: VerifyError| PulsarError::Unfit(error.to_string());
        let first = self.scan_from(topic, from).await?.try_next().await.map_err(unreadable)?;
        Ok(first.into_iter().flatten().any(|item| {
            let Item::Entry((at, entry)) = item else { return false };
            let is_copy = |it: Frame| it.facts().is_ok_and(|it| it.sender() == Some(sender));
            Place::after(at) > from && Frame::parse(entry).is_ok_and(is_copy)
        }))
    }

    /// Compares a topic, and the backlogs of these subscriptions, with its policies. A broker applies
    /// them only periodically, so the cursors show nothing yet.
    #[doc(hidden)]
    pub async fn doomed(
        &self,
        topic: &str,
        subscriptions: &[&str],
    ) -> Result<Vec<Doomed>, PulsarError> {
        let Ok(admin) = Admin::of(&self.cluster.config) else {
            return Ok(vec![Doomed::Risk(
                "without admin=URL in the remote's address, georepl cannot see whether a retention \
                 keeps the copies",
            )]);
        };
        if let Some(cause) = self.hiding(topic).await? {
            return Ok(vec![Doomed::Backlog(cause)]);
        }
        let _turn = self.cluster.openings.acquire().await;
        let stats = admin.get(&format!("persistent/{}/{STATS}", topic_path(topic)?)).await?;
        // Null if the role may not read it, or if only the brokers' hidden default applies.
        let policy =
            async |name| permitted(admin.policy(topic, name).await).map(Option::unwrap_or_default);
        if let Some(name) = subscriptions.iter().find(|it| stats["subscriptions"][it].is_null()) {
            return Ok(vec![Doomed::Backlog(format!(
                "the remote has deleted the subscription {name}; disable subscriptionExpirationTime \
                 there, and run this again"
            ))]);
        }
        let mut all = stats["subscriptions"].as_object().into_iter().flatten();
        if !all.any(|(_, it)| it["isDurable"] == true || it["durable"] == true) {
            let Some(bytes) = positive(&stats["storageSize"]) else { return Ok(Vec::new()) };
            return Ok(Vec::from_iter(
                unretained(bytes, &policy("retention").await?).map(Doomed::Risk),
            ));
        }
        let backlogs = subscriptions.iter().map(|name| (*name, &stats["subscriptions"][name]));
        let backlogs =
            Vec::from_iter(backlogs.filter(|it| positive(&it.1["msgBacklog"]).is_some()));
        let mut found = Vec::new();
        if !subscriptions.is_empty()
            && positive(&policy("subscriptionExpirationTime").await?).is_some()
        {
            found.push(Doomed::Expiry(Doomed::IDLE));
        }
        if let Some(size @ 1..) = stats["storageSize"].as_u64().map(|it| it >> 20)
            && positive(&policy("retention").await?["retentionSizeInMB"])
                .is_some_and(|it| size >= it)
        {
            found.push(Doomed::History(
                "it has reached the remote's retention size; copies are larger than their \
                 originals, so raise that to keep as much history",
            ));
        }
        if backlogs.is_empty() {
            return Ok(found);
        }
        let (ttl, quotas) = (policy("messageTTL").await?, policy("backlogQuotaMap").await?);
        let judge = |backlog| threats(&stats, backlog, (&ttl, &quotas), unix_time_ms());
        found.extend(backlogs.into_iter().flat_map(judge));
        Ok(found)
    }
}

fn positive(value: &Value) -> Option<u64> {
    value.as_u64().filter(|it| *it > 0)
}

/// For a topic of this size that has no subscription.
fn unretained(bytes: u64, retention: &Value) -> Option<&'static str> {
    match retention["retentionTimeInMinutes"].as_i64() {
        None => Some(
            "the topic has no subscription at the remote, and georepl can see no retention there; \
             without one, the remote deletes the copies",
        ),
        Some(0) => Some(
            "the remote will delete the copies, because the topic has no subscription and no \
             retention there; set a retention now",
        ),
        _ if positive(&retention["retentionSizeInMB"])
            .is_some_and(|limit| bytes >> 20 >= limit) =>
        {
            Some(
                "the remote will delete the older copies, because they exceed its retention size; raise that now",
            )
        }
        _ => None,
    }
}

fn threats(
    stats: &Value,
    (name, backlog): (&str, &Value),
    (ttl, quotas): (&Value, &Value),
    now_ms: u64,
) -> Vec<Doomed> {
    // The stats have the limits, but not what happens at them.
    let may_evict_at = |kind: &str, field: &str, in_stats: &str| match &quotas[kind] {
        Value::Null => positive(&stats[in_stats]),
        quota => positive(&quota[field]).filter(|_| quota["policy"] == "consumer_backlog_eviction"),
    };
    let dropped = |policy: String, effect: &str| {
        Doomed::Backlog(format!(
            "the backlog of the subscription {name} exceeds the remote's {policy}, so the broker \
             {effect} a part; raise that, and run this again"
        ))
    };
    let size = may_evict_at("destination_storage", "limitSize", "backlogQuotaLimitSize")
        .filter(|limit| positive(&backlog["backlogSize"]) >= Some(*limit))
        .map(|limit| {
            let effect =
                if quotas["destination_storage"].is_null() { "may drop" } else { "will drop" };
            dropped(format!("backlog quota of {limit} bytes"), effect)
        });
    // By default a broker measures the age of the ledger, not that of the messages.
    let age = may_evict_at("message_age", "limitTime", "backlogQuotaLimitTime").map(|_| {
        Doomed::Expiry("the remote has a backlog quota by age, which may evict the backlog before its consumers start")
    });
    let oldest_ms = positive(&backlog["earliestMsgPublishTimeInBacklog"]);
    let expiry = match positive(ttl) {
        Some(ttl) if oldest_ms.is_some_and(|it| now_ms.saturating_sub(it) / 1_000 >= ttl) => {
            Some(dropped(format!("TTL of {ttl} s"), "will drop"))
        }
        Some(_) => Some(Doomed::Expiry(
            "the remote has a TTL, which may expire the backlog before its consumers start",
        )),
        None if ttl.is_null() => Some(Doomed::Risk(Doomed::UNSEEN_TTL)),
        None => None,
    };
    size.into_iter().chain(age).chain(expiry).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_limit_that_is_exceeded_and_may_drop_messages_is_a_failure() {
        let backlog = json!({"backlogSize": 500, "earliestMsgPublishTimeInBacklog": 1_000});
        let stats = json!({"backlogQuotaLimitSize": 400, "backlogQuotaLimitTime": -1});
        let size =
            |limit, policy| json!({"destination_storage": {"limitSize": limit, "policy": policy}});
        let evicting = "consumer_backlog_eviction";
        let mut by_age = size(-1, evicting);
        by_age["message_age"] = json!({"limitTime": 50, "policy": evicting});
        for (ttl, quotas, expected) in [
            (Some(0), size(400, evicting), &["Backlog", "400 bytes, so the broker will"][..]),
            (Some(0), Value::Null, &["Backlog", "400 bytes, so the broker may"]),
            (Some(0), size(400, "producer_exception"), &["[]"]),
            (Some(61), size(600, evicting), &["[Expiry", "has a TTL"]),
            (Some(60), size(600, evicting), &["Backlog", "TTL of 60 s"]),
            (None, size(600, evicting), &["[Risk", "cannot see"]),
            (Some(0), by_age, &["[Expiry", "by age"]),
        ] {
            let found =
                format!("{:?}", threats(&stats, ("app", &backlog), (&json!(ttl), &quotas), 61_000));
            assert!(expected.iter().all(|it| found.contains(it)), "{ttl:?} {quotas}: {found}");
        }
    }

    #[test]
    fn copies_without_a_subscription_need_a_retention_that_holds_them() {
        let policy =
            |minutes, size| json!({"retentionTimeInMinutes": minutes, "retentionSizeInMB": size});
        for (retention, is_kept) in [
            (Value::Null, false),
            (policy(0, 0), false),
            (policy(9, 2), false),
            (policy(9, 3), true),
            (policy(-1, -1), true),
        ] {
            assert_eq!(unretained(2 << 20, &retention).is_none(), is_kept, "{retention}");
        }
    }
}
