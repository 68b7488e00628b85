//! Whether the remote's policies will let it keep the copies that it has confirmed.

use futures::TryStreamExt;
use georepl_cursor::Place;

use crate::message::{Frame, unix_time_ms};
use crate::partition::partition_of;
use crate::pulsar::client::admin::{
    EffectivePolicies, Policy, Quota, Quotas, Reading, Retention, SubscriptionStats, TopicStats,
};
use crate::pulsar::failover::Clients;
use crate::pulsar::{PulsarError, PulsarRemote, PulsarSource};
use crate::verify::{Item, Provenance, VerifyError};

/// What a policy of the remote does to the copies.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Threat {
    /// The broker's next check drops a part of a backlog. The text has the cause and the remedy.
    #[error("{0}")]
    Backlog(String),
    /// No subscription keeps the copies, and no retention is known to.
    #[error("{0}")]
    Unretained(&'static str),
    /// The role may not read the TTL that applies to a backlog.
    #[error("{}", Self::UNKNOWN_TTL)]
    UnknownTtl,
    /// The broker keeps a backlog only for some time.
    #[error("{0}")]
    Expiry(&'static str),
    /// The broker deletes a subscription that has been idle for some time.
    #[error("{}", Self::IDLE_EXPIRY)]
    IdleExpiry,
    /// The broker deletes copies that no subscription needs.
    #[error("{0}")]
    History(&'static str),
}

impl Threat {
    /// The text of [`UnknownTtl`](Self::UnknownTtl).
    pub const UNKNOWN_TTL: &str = "georepl cannot see the remote's TTL; if it has one, old messages of the backlog expire at once";
    /// The text of [`IdleExpiry`](Self::IdleExpiry).
    pub const IDLE_EXPIRY: &str = "the remote has a subscriptionExpirationTime, which deletes a subscription with its backlog unless its consumers start in time; disable that until they have";
}

/// A policy's limit for a backlog.
#[derive(Clone, Copy)]
pub(crate) enum Limit {
    Bytes(u64),
    Seconds(u64),
    /// The stats do not show for how long a subscription has been idle.
    IdleTime,
}

impl Limit {
    /// Whether the broker's next check may act on this backlog.
    pub(crate) fn is_reached_by(self, backlog: &SubscriptionStats, now_ms: u64) -> bool {
        match self {
            Self::Bytes(limit) => backlog.backlog_bytes >= limit,
            Self::Seconds(limit) => {
                backlog.oldest_ms.is_some_and(|it| now_ms.saturating_sub(it) / 1_000 >= limit)
            }
            Self::IdleTime => backlog.consumers.is_empty(),
        }
    }
}

impl PulsarRemote {
    /// Whether a backlog of the topic starts with copies from `sender`.
    #[doc(hidden)]
    pub async fn has_waiting_copies(&self, topic: &str, sender: &str) -> Result<bool, PulsarError> {
        let stats = self.cluster.admin().internal_stats(topic).await?;
        let of_applications = stats
            .cursors
            .iter()
            .filter(|(name, _)| !name.starts_with("__") && !name.starts_with("pulsar."));
        let oldest = of_applications.map(|(_, cursor)| cursor.acked.mark_delete).min();
        let Some(from) = oldest.filter(|it| *it < stats.confirmed) else {
            return Ok(false);
        };
        let unreadable = |error: VerifyError| PulsarError::Unfit(error.to_string());
        let first = self.scan_from(topic, from).await?.try_next().await.map_err(unreadable)?;
        Ok(first.into_iter().flatten().any(|item| {
            let Item::Entry((at, entry)) = item else { return false };
            let is_copy =
                |it: Frame| it.facts().is_ok_and(|it| Provenance::of(&it, sender).is_sent());
            Place::after(at) > from && Frame::parse(entry).is_ok_and(is_copy)
        }))
    }

    /// After how many seconds without a producer the broker deletes the topic with its schema, grants
    /// and subscriptions. A partition without subscriptions loses nothing by that.
    pub(crate) async fn inactive_lifetime_in(
        &self,
        topic: &str,
        reading: &Reading,
    ) -> Result<Option<u64>, PulsarError> {
        let admin = self.cluster.limited_admin().using(reading);
        let policies = admin.policies(topic);
        let policy = policies.inactivity().await?.if_set().filter(|policy| policy.deletes);
        let Some(policy) = policy.filter(|it| it.when_caught_up || partition_of(topic).is_none())
        else {
            return Ok(None);
        };
        let stats = admin.stats(topic).await?;
        let is_subscribed = stats.durable().any(|(_, it)| it.has_backlog || !policy.when_caught_up);
        if is_subscribed {
            return Ok(None);
        }
        let is_retained = !stats.is_empty()
            && policies.retention().await?.if_set().is_some_and(|it| it.minutes != 0);
        Ok((!is_retained).then_some(policy.after_seconds))
    }

    /// Compares a topic, and the backlogs of these subscriptions, with its policies. A broker applies
    /// them only periodically, so the cursors show nothing yet.
    #[doc(hidden)]
    pub async fn threats(
        &self,
        topic: &str,
        subscriptions: &[&str],
    ) -> Result<Vec<Threat>, PulsarError> {
        self.threats_in(topic, subscriptions, &Reading::default()).await
    }

    pub(crate) async fn threats_in(
        &self,
        topic: &str,
        subscriptions: &[&str],
        reading: &Reading,
    ) -> Result<Vec<Threat>, PulsarError> {
        if !self.has_admin() {
            return Ok(vec![Threat::Unretained(
                "without admin=URL in the remote's address, georepl cannot see whether a retention \
                 keeps the copies",
            )]);
        }
        if let Some(cause) = self.hiding(topic).await? {
            return Ok(vec![Threat::Backlog(cause)]);
        }
        let admin = self.cluster.limited_admin();
        let stats = admin.using(&reading.renewing()).backlog_stats(topic).await?;
        if let Some(name) = subscriptions.iter().find(|it| !stats.subscriptions.contains_key(**it))
        {
            return Ok(vec![Threat::Backlog(format!(
                "the remote has deleted the subscription {name}; disable subscriptionExpirationTime \
                 there, and run this again"
            ))]);
        }

        // Each policy costs requests, so it is read only if it can matter.
        let policies = admin.policies(topic);
        let mut threats = Vec::new();
        if !subscriptions.is_empty()
            && let Policy::Set(_) = policies.subscription_expiry_minutes().await?
        {
            threats.push(Threat::IdleExpiry);
        }
        let bytes = stats.storage_bytes;
        if stats.durable().next().is_none() && bytes > 0 {
            threats.extend(
                unretained(bytes, policies.retention().await?.if_set()).map(Threat::Unretained),
            );
        } else if bytes >= 1 << 20
            && let Policy::Set(retention) = policies.retention().await?
            && retention.is_filled_by(bytes)
        {
            threats.push(Threat::History(
                "it has reached the remote's retention size; copies are larger than their \
                 originals, so raise that to keep as much history",
            ));
        }
        let behind =
            Vec::from_iter(subscriptions.iter().filter(|it| stats.subscriptions[**it].has_backlog));
        if !behind.is_empty() {
            let ttl = policies.ttl_seconds().await?;
            let quotas = policies.quotas().await?.if_set().unwrap_or_default();
            for name in behind {
                threats.extend(threats_to_backlog(&stats, name, &ttl, quotas, unix_time_ms()));
            }
        }
        Ok(threats)
    }
}

/// Says which backlog of the source's partition the remote's TTL or quota would drop, and the source's own does not.
pub async fn dropped_backlog(
    (source, here): (&PulsarSource, &str),
    (remote, there): (&PulsarRemote, &str),
) -> Result<Option<String>, PulsarError> {
    let mut stats = source.admin().backlog_stats(here).await?;
    // These default limits are the source's.
    (stats.quota_bytes, stats.quota_seconds) = (None, None);
    let limits = async |policies: EffectivePolicies<'_>| -> Result<_, PulsarError> {
        Ok((policies.ttl_seconds().await?, policies.quotas().await?.if_set().unwrap_or_default()))
    };
    let ours = limits(source.admin().policies(here)).await?;
    let theirs = limits(remote.cluster.admin().policies(there)).await?;
    let dropped = |name: &str, (ttl, quotas): &(Policy<u64>, Quotas)| {
        let threats = threats_to_backlog(&stats, name, ttl, *quotas, unix_time_ms());
        threats.into_iter().find(|threat| matches!(threat, Threat::Backlog(_)))
    };
    let names = Clients::of(&stats, 0).subscriptions;
    let mut kept = names.iter().filter(|name| dropped(name, &ours).is_none());
    Ok(kept.find_map(|name| dropped(name, &theirs)).map(|threat| threat.to_string()))
}

/// For a topic of this size that has no subscription.
fn unretained(bytes: u64, retention: Option<Retention>) -> Option<&'static str> {
    match retention {
        None => Some(
            "the topic has no subscription at the remote, and georepl can see no retention there; \
             without one, the remote deletes the copies",
        ),
        Some(Retention { minutes: 0, .. }) => Some(
            "the remote will delete the copies, because the topic has no subscription and no \
             retention there; set a retention now",
        ),
        Some(retention) if retention.is_filled_by(bytes) => Some(
            "the remote will delete the older copies, because they exceed its retention size; \
             raise that now",
        ),
        Some(_) => None,
    }
}

fn threats_to_backlog(
    stats: &TopicStats,
    name: &str,
    ttl: &Policy<u64>,
    quotas: Quotas,
    now_ms: u64,
) -> Vec<Threat> {
    let backlog = &stats.subscriptions[name];
    let dropped = |policy: String, effect: &str| {
        Threat::Backlog(format!(
            "the backlog of the subscription {name} exceeds the remote's {policy}, so the broker \
             {effect} a part; raise that, and run this again"
        ))
    };
    let mut threats = Vec::new();
    if let Some(limit) = Quota::eviction_limit(quotas.by_size, stats.quota_bytes)
        && Limit::Bytes(limit).is_reached_by(backlog, now_ms)
    {
        let effect = if quotas.by_size.is_some() { "will drop" } else { "may drop" };
        threats.push(dropped(format!("backlog quota of {limit} bytes"), effect));
    }
    // By default a broker measures the age of the ledger, not that of the messages.
    if Quota::eviction_limit(quotas.by_age, stats.quota_seconds).is_some() {
        threats.push(Threat::Expiry(
            "the remote has a backlog quota by age, which may evict the backlog before its \
             consumers start",
        ));
    }
    match *ttl {
        Policy::Set(ttl) if Limit::Seconds(ttl).is_reached_by(backlog, now_ms) => {
            threats.push(dropped(format!("TTL of {ttl} s"), "will drop"));
        }
        Policy::Set(_) => threats.push(Threat::Expiry(
            "the remote has a TTL, which may expire the backlog before its consumers start",
        )),
        Policy::HiddenDefault | Policy::Denied(_) => threats.push(Threat::UnknownTtl),
        Policy::Unset => {}
    }
    threats
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pulsar::client::admin::samples;

    #[test]
    fn only_a_limit_that_is_exceeded_and_may_drop_messages_is_a_failure() {
        let mut stats = samples::stats_with_backlog("app");
        (stats.quota_bytes, stats.quota_seconds) = (Some(400), Some(0));
        let quota = |limit, evicts| Some(Quota { limit: Some(limit), evicts });
        let size = |limit, evicts| Quotas { by_size: quota(limit, evicts), by_age: None };
        let by_age = Quotas { by_age: quota(50, true), ..size(600, true) };
        for (ttl, quotas, expected) in [
            (Policy::Unset, size(400, true), &["Backlog", "400 bytes, so the broker will"][..]),
            (Policy::Unset, Quotas::default(), &["Backlog", "400 bytes, so the broker may"]),
            (Policy::Unset, size(400, false), &["[]"]),
            (Policy::Set(61), size(600, true), &["[Expiry", "has a TTL"]),
            (Policy::Set(60), size(600, true), &["Backlog", "TTL of 60 s"]),
            (Policy::HiddenDefault, size(600, true), &["[UnknownTtl]"]),
            (Policy::Unset, by_age, &["[Expiry", "by age"]),
        ] {
            let found = format!("{:?}", threats_to_backlog(&stats, "app", &ttl, quotas, 61_000));
            assert!(expected.iter().all(|it| found.contains(it)), "{ttl:?} {quotas:?}: {found}");
        }
    }

    #[test]
    fn copies_without_a_subscription_need_a_retention_that_holds_them() {
        let policy = |minutes, megabytes| Some(Retention { minutes, megabytes });
        for (retention, is_kept) in [
            (None, false),
            (policy(0, 0), false),
            (policy(9, 2), false),
            (policy(9, 3), true),
            (policy(-1, -1), true),
        ] {
            assert_eq!(unretained(2 << 20, retention).is_none(), is_kept, "{retention:?}");
        }
    }
}
