//! Checks what the remote's policies would do to the copies of a Pulsar source.

use std::sync::Arc;

use super::judge::{self, DEFAULTS, Outcome, checked, failed, grade, ok, unknown, unseen, warning};
use crate::partition::root;
use crate::pulsar::client::admin::{AdminError, EffectivePolicies, Policy, Quotas, namespace_path};
use crate::pulsar::client::consumer::Subscribe;
use crate::pulsar::client::error::one_line;
use crate::pulsar::client::finding::Checked;
use crate::pulsar::failover::Subscriptions;
use crate::pulsar::read::subscription::Subscriber;
use crate::pulsar::wire::{MessageId, ServerError};
use crate::pulsar::{PulsarError, PulsarRemote, PulsarSource};

/// What a copy adds to its original's metadata, with cluster names of a usual length.
const COPY_METADATA_BYTES: usize = 1024;

impl PulsarRemote {
    /// Fails if this topic is the source's own. Two clusters may have the same name, so it asks
    /// the source for an Exclusive subscription that it holds here.
    #[doc(hidden)]
    pub async fn refuse_source(
        &self,
        topic: &str,
        source: &PulsarSource,
    ) -> Result<(), PulsarError> {
        let is_same = async {
            if self.partitions(root(topic)).await?.is_none() {
                return Ok(false);
            }
            let (here, there) = (self.broker(topic).await?, source.connection(topic).await?);
            if here.route() == there.route() {
                return Ok(true);
            }
            let mut subscriber = Subscriber::new(&self.cluster, &here, topic).await?;
            let seat = subscriber.subscribe(&Arc::default(), MessageId::LATEST).await?;
            let start = Some(MessageId::LATEST);
            let second = Subscribe { start, ..Subscribe::durable(topic, &subscriber.name) };
            let is_busy = match second.send(&there, Arc::default()).await {
                Ok(second) => second.leave().await.map(|()| false),
                Err(error) if error.is(ServerError::ConsumerBusy) => Ok(!error.is_consumer_limit()),
                Err(error) => Err(error),
            };
            seat.leave().await.and(is_busy)
        };
        match Box::pin(is_same).await {
            Ok(true) => Err(PulsarError::Unfit(format!(
                "the source and the remote are the same cluster, so {topic} would be copied into \
                 itself; run georepl remote remove with this source address, and correct the hosts"
            ))),
            Err(error) if error.is_transient() => Err(error),
            // A role or a policy may allow no reader.
            Ok(false) | Err(_) => Ok(()),
        }
    }

    /// Checks whether the remote deletes a topic, with its copies, while georepl has no producer there.
    #[doc(hidden)]
    pub async fn check_inactivity(&self, topic: &str) -> Checked {
        let outcome = grade(self.policies(topic).inactivity().await, judge::remote_inactivity);
        checked(Some(topic), "inactive-topics", outcome)
    }

    /// Checks whether the remote keeps the copies that no subscription needs.
    #[doc(hidden)]
    pub async fn check_retention(&self, topic: &str) -> Checked {
        let outcome = grade(self.policies(topic).retention().await, judge::remote_retention);
        checked(Some(topic), "retention", outcome)
    }

    /// Checks whether a seek by time finds a copy, which is older than its ledger. `None` if the brokers
    /// have no such setting.
    #[doc(hidden)]
    pub async fn check_seek_by_time(&self) -> Option<Checked> {
        const SKEW: &str = "managedLedgerCursorResetLedgerCloseTimestampMaxClockSkewMillis";
        let settings = match self.cluster.admin().required().ok()?.broker_settings().await {
            Ok(settings) => settings,
            Err(error) => return Some(checked(None, "seek-by-time", unknown(error))),
        };
        let risk = format!(
            "a seek by time at the remote can stop too early among the copies, and repeat them; if \
             applications seek, set {SKEW}=-1 there"
        );
        let outcome = match settings.number(SKEW) {
            None if settings.is_hidden() => unseen("whether a seek by time finds the copies", risk),
            None => return None,
            Some(..0) => ok("a seek by time searches all ledgers"),
            Some(_) => warning(risk),
        };
        Some(checked(None, "seek-by-time", outcome))
    }

    /// Checks whether the remote expires copies, which keep their publish time.
    #[doc(hidden)]
    pub async fn check_ttl(&self, topic: &str) -> Checked {
        let outcome = grade(self.policies(topic).ttl_seconds().await, judge::remote_ttl);
        checked(Some(topic), "ttl", outcome)
    }

    /// Warns if the source accepts larger messages than the remote's brokers, or than a topic's own
    /// limit there. `topics` has its names at the source and at the remote.
    #[doc(hidden)]
    pub async fn check_message_size(
        &self,
        source: &PulsarSource,
        topics: Option<(&str, &str)>,
    ) -> Option<Checked> {
        let entrances = tokio::try_join!(source.entrance(), self.entrance()).ok()?;
        let (mut ours, mut theirs) = (entrances.0.message_bytes_max, entrances.1.message_bytes_max);
        if let Some((here, there)) = topics {
            theirs = message_bytes_max(self.policies(there)).await.filter(|it| *it < theirs)?;
            ours = message_bytes_max(source.admin().policies(here)).await.unwrap_or(ours);
        }
        // A topic's limit includes the metadata, of which a copy has more.
        let needed = ours + topics.map_or(0, |_| COPY_METADATA_BYTES);
        let detail = format!(
            "maxMessageSize is {ours} bytes at the source and {theirs} at the remote, so a large \
             message or chunk can block its topic; raise it to {needed} at the remote"
        );
        (theirs < needed).then(|| checked(topics.map(|it| it.1), "message-size", warning(detail)))
    }

    /// Warns if the remote rejects messages with a long delivery delay.
    #[doc(hidden)]
    pub async fn check_delivery_delay(&self, topic: &str) -> Option<Checked> {
        let limit_ms = self.policies(topic).delivery_delay_max_ms().await.ok()?.if_set()?;
        let detail = format!(
            "the remote rejects a message that is delayed by more than {limit_ms} ms, which blocks \
             the topic; set maxDeliveryDelayInMillis there only after the migration"
        );
        Some(checked(Some(topic), "delivery-delay", warning(detail)))
    }

    /// Checks whether the remote limits the backlog that the copies make.
    #[doc(hidden)]
    pub async fn check_quota(&self, topic: &str) -> Checked {
        let stats = self.cluster.admin().stats(topic).await.ok();
        let outcome =
            grade(self.policies(topic).quotas().await, |it| judge::quotas(it, stats.as_ref()));
        checked(Some(topic), "backlog-quota", outcome)
    }

    /// Checks whether the remote takes the source's subscriptions, beside georepl's reader.
    #[doc(hidden)]
    pub async fn check_subscriptions(&self, topic: &str, source: (&PulsarSource, &str)) -> Checked {
        let outcome = match Subscriptions::of(source.0, source.1).require_granted(self, topic).await
        {
            Ok(count) => {
                self.judge_subscriptions(topic, count as u64).await.unwrap_or_else(unknown)
            }
            Err(error) => warning(format!("--subscriptions would fail: {error}")),
        };
        checked(Some(topic), "subscriptions", outcome)
    }

    async fn judge_subscriptions(&self, topic: &str, count: u64) -> Result<Outcome, AdminError> {
        let policies = self.policies(topic);
        let own = policies.subscriptions_max().await?.allowed()?.if_set();
        let namespace =
            self.cluster.admin().find(&namespace_path(topic)).await?.unwrap_or_default();
        if let Some(limit @ 1..) = own.or_else(|| namespace["max_subscriptions_per_topic"].as_u64())
            && limit <= count
        {
            return Ok(warning(format!(
                "--subscriptions would fail, because maxSubscriptionsPerTopic is {limit} at the \
                 remote; raise it to {}, which includes georepl's reader",
                count + 1
            )));
        }
        Ok(match policies.subscription_expiry_minutes().await?.allowed()? {
            Policy::Set(minutes) => warning(format!(
                "the remote deletes a subscription after {minutes} min without a consumer; set \
                 subscriptionExpirationTime there only after the migration"
            )),
            _ => ok("no policy of the namespace or the topic refuses the source's subscriptions"),
        })
    }

    /// Compares the rules by which the two clusters accept a new schema.
    #[doc(hidden)]
    pub async fn check_compatibility(&self, topic: &str, source: (&PulsarSource, &str)) -> Checked {
        let here = schema_strategy(source.0.admin().policies(source.1));
        let there = schema_strategy(self.policies(topic));
        let outcome = match tokio::try_join!(here, there) {
            Ok((here, Some(there)))
                if here.as_ref() == Some(&there) || there == "ALWAYS_COMPATIBLE" =>
            {
                ok(format!("the remote's compatibility strategy is {there}"))
            }
            Ok((Some(here), Some(there))) => warning(format!(
                "the compatibility strategy is {here} at the source and {there} at the remote, which \
                 may reject a version; give both the same"
            )),
            Ok(_) => unseen(
                DEFAULTS,
                "a role cannot see its brokers' compatibility strategy, so the remote may reject a \
                 version; give both namespaces the same",
            ),
            Err(error) => unknown(error),
        };
        checked(Some(topic), "schema", outcome)
    }

    fn policies<'a>(&'a self, topic: &'a str) -> EffectivePolicies<'a> {
        self.cluster.admin().policies(topic)
    }
}

/// Checks the remote's TTL and quota, unless they are hidden defaults. [`PulsarRemote::check_defaults`] warns
/// of those once for all topics.
pub async fn check_limits(remote: &PulsarRemote, topic: &str) -> Vec<Checked> {
    let (policies, mut findings) = (remote.policies(topic), Vec::new());
    if !matches!(policies.ttl_seconds().await, Ok(Policy::HiddenDefault)) {
        findings.push(remote.check_ttl(topic).await);
    }
    // A topic's stats have the default limits.
    let quotas =
        policies.quotas().await.and_then(Policy::allowed).map(|it| it.if_set().unwrap_or_default());
    if !matches!(quotas, Ok(Quotas { by_size: None, by_age: None }))
        || remote.cluster.admin().stats(topic).await.is_ok()
    {
        findings.push(remote.check_quota(topic).await);
    }
    findings
}

/// Finds a mistyped `#NAME` before the remote has a topic, on which a producer could verify it.
pub async fn check_listed_name(remote: &PulsarRemote) -> Option<Checked> {
    let cluster = &remote.cluster;
    let name = cluster.config.cluster.as_deref()?;
    if cluster.own_name.get().is_some() || cluster.options.trust_name {
        return None;
    }
    let outcome = match cluster.admin().required().ok()?.names("clusters").await {
        Ok(names) if names.iter().any(|it| it == name) => return None,
        Ok(names) => {
            let known = one_line(&names.join(", "));
            let detail = format!(
                "the remote knows no cluster {name}, only {known}; end its address with #NAME for its own name"
            );
            failed(detail)
        }
        Err(error) if error.is_denial() => unseen(
            "the remote's cluster name",
            format!("the first copy verifies the name: {error}"),
        ),
        Err(error) => unknown(error),
    };
    Some(checked(None, "name", outcome))
}

/// Checks the retention that the remote has once it has got the source's.
pub async fn check_copied_retention(source: &PulsarSource, topic: &str) -> Checked {
    let retention = source.admin().policies(topic).retention().await;
    let mut finding = checked(Some(topic), "retention", grade(retention, judge::remote_retention));
    finding.detail.insert_str(0, "with the source's policy, ");
    finding
}

/// Whether the remote's policy is readable, and lets any subscription keep an inactive topic.
pub async fn keeps_subscribed(remote: &PulsarRemote, topic: &str) -> bool {
    let policy = remote.policies(topic).inactivity().await.and_then(Policy::allowed);
    policy.is_ok_and(|it| it.if_set().is_none_or(|it| !it.when_caught_up))
}

async fn schema_strategy(policies: EffectivePolicies<'_>) -> Result<Option<String>, AdminError> {
    Ok(policies.schema_strategy().await?.allowed()?.if_set())
}

async fn message_bytes_max(policies: EffectivePolicies<'_>) -> Option<usize> {
    policies.message_bytes_max().await.ok()?.if_set()?.try_into().ok()
}
