//! Finds the policies that would stop a replication from a Pulsar source, or lose its backlog.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use hyper::Method;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::PulsarSource;
use super::error::{CursorError, NEEDS_EXCLUSIVE};
use super::rest::not_shown;
use crate::partition::root;
use crate::pulsar::OTHER_ADMIN;
use crate::pulsar::admin::{Admin, Reply, permitted};
use crate::pulsar::check::{ATTEMPTS_MAX, Finding, Grade, RETRY_DELAY};
use crate::pulsar::cluster::Cluster;
use crate::pulsar::consumer::Subscribe;
use crate::pulsar::error::one_line;
use crate::pulsar::failover::Subscriptions;
use crate::pulsar::subscription::{READER, Subscriber};
use crate::pulsar::wire::{MessageId, ServerError};
use crate::pulsar::{PARTITION, PulsarError, PulsarRemote, RESERVED_NAME, Reader};

/// What a copy adds to its original's metadata, with cluster names of a usual length.
const COPY_METADATA_BYTES: usize = 1024;

/// The result of one check. It serializes like a [`Finding`], and has more aspects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Checked {
    /// `None` if it is about a cluster.
    pub topic: Option<String>,
    /// What was checked, such as `source-ttl`.
    pub aspect: String,
    /// The result.
    pub grade: Grade,
    /// The explanation, with the remedy.
    pub detail: String,
}

type Outcome = (Grade, String);
type Judge = fn(&Value) -> Outcome;

impl Checked {
    #[doc(hidden)]
    pub fn new(topic: Option<&str>, aspect: &str, (grade, detail): Outcome) -> Self {
        Self { topic: topic.map(Into::into), aspect: aspect.into(), grade, detail }
    }
}

impl From<Finding> for Checked {
    fn from(Finding { topic, aspect, grade, detail }: Finding) -> Self {
        let aspect = serde_json::json!(aspect).as_str().unwrap_or_default().to_owned();
        Self { topic, aspect, grade, detail }
    }
}

impl PulsarSource {
    /// Checks the permissions and the policies of a topic or a partition. It creates nothing.
    pub async fn check(&self, topic: &str) -> Vec<Checked> {
        let checked = |aspect, outcome| Checked::new(Some(topic), aspect, outcome);
        if let Err(error) = Box::pin(self.rehearse(topic)).await {
            let is_denied = matches!(&error, CursorError::Refused(why) if !why.contains("; "));
            let remedy = if is_denied { "; grant the role consume" } else { "" };
            return vec![checked("source-access", (Grade::Failed, format!("{error}{remedy}")))];
        }
        let mut findings =
            vec![checked("source-access", ok("the role can read the topic and its stats"))];
        if let Err(error) = Subscriptions::of(self, topic).names().await {
            let detail = format!("--subscriptions would fail: {error}");
            findings.push(checked("source-subscriptions", warning(detail)));
        }
        let policies: [(_, _, Judge); 5] = [
            ("source-entry-filters", "entryFilters", filters),
            ("source-ttl", "messageTTL", ttl),
            ("source-backlog-quota", "backlogQuotaMap", quota),
            ("source-subscription-expiry", "subscriptionExpirationTime", expiry),
            ("source-dispatch-rate", "subscriptionDispatchRate", dispatch_rate),
        ];
        for (aspect, policy, judge) in policies {
            let value = match self.policy(topic, policy).await {
                // Older brokers have this policy only for namespaces.
                Err(CursorError::NotFound(_) | CursorError::Refused(_))
                    if aspect.ends_with("expiry") =>
                {
                    self.get(&format!("{}/{policy}", namespace_path(topic))).await
                }
                // Topic policies may be disabled. An unset policy then hides the brokers' default.
                Err(refused @ CursorError::Refused(_)) => {
                    let own = self.get(&format!("{}/{policy}", namespace_path(topic))).await;
                    own.ok().filter(|it| judge(it).0 != Grade::Ok).ok_or(refused)
                }
                value => value,
            };
            findings.push(checked(aspect, value.map_or_else(unknown, |value| judge(&value))));
        }
        findings
    }

    /// Checks the source's name, where the role may read it.
    #[doc(hidden)]
    pub async fn check_name(&self, remote: Option<&str>) -> Vec<Checked> {
        let failed =
            self.verify_name(remote).await.err().map(|error| (Grade::Failed, error.to_string()));
        failed.map(|outcome| Checked::new(None, "source-name", outcome)).into_iter().collect()
    }

    /// Connects as many consumers as a replication does, and of the same type.
    #[doc(hidden)]
    pub async fn rehearse(&self, topic: &str) -> Result<(), CursorError> {
        // A broker also fences the topic for a moment after it has refused a daemon's attempt.
        for _ in 1..ATTEMPTS_MAX {
            match Box::pin(self.rehearse_once(topic)).await {
                Err(CursorError::Unavailable(_)) => tokio::time::sleep(RETRY_DELAY).await,
                result => return result,
            }
        }
        Box::pin(self.rehearse_once(topic)).await
    }

    async fn rehearse_once(&self, topic: &str) -> Result<(), CursorError> {
        self.refuse_scalable(topic).await?;
        let is_running = self.inspect(topic).await?.anchors.values().any(|it| it.owner.is_some());
        let connection = self.connection(topic).await?;
        let mut subscriber =
            Subscriber::new(&self.cluster, &connection, topic).await?.like_anchor(&self.cluster);
        let mut readers = Vec::new();
        for _ in 0..if is_running { 1 } else { 2 } {
            match Reader::open(&mut subscriber, MessageId::LATEST).await {
                Ok(reader) => readers.push(reader),
                // An unused partition, or a replication has the consumers that it needs.
                Err(error)
                    if error.is(ServerError::TopicNotFound)
                        || (is_running && error.is_consumer_limit()) =>
                {
                    return Ok(());
                }
                Err(error) => return Err(error.into()),
            }
        }
        let is_shown = self.subscriptions(topic).await?.contains_key(&subscriber.name);
        for reader in readers {
            if !is_shown {
                reader.require_open().await?;
            }
            reader.close().await?;
        }
        match (is_shown, subscriber.is_exclusive()) {
            (false, _) => Err(not_shown(READER)),
            (_, false) => Err(CursorError::Refused(NEEDS_EXCLUSIVE.into())),
            _ => Ok(()),
        }
    }
}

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
        let policy =
            async { Admin::of(&self.cluster.config)?.policy(topic, "inactiveTopicPolicies").await };
        let outcome = policy.await.map_or_else(unknown, |policy| match policy["deleteWhileInactive"] {
            Value::Bool(true) => warning(format!(
                "the remote deletes the topic after {} s without producers, unless a subscription or \
                 retention keeps it; create a subscription there, or disable deleteWhileInactive",
                policy["maxInactiveDurationSeconds"]
            )),
                Value::Bool(false) => ok("the remote does not delete inactive topics"),
                _ => warning(
                    "the namespace has no policy, and by default brokers delete an inactive topic that \
                     has no subscription and no retention".into(),
                ),
        });
        Checked::new(Some(topic), "inactive-topics", outcome)
    }

    /// Checks whether the remote keeps the copies that no subscription needs.
    #[doc(hidden)]
    pub async fn check_retention(&self, topic: &str) -> Checked {
        let policy = async { Admin::of(&self.cluster.config)?.policy(topic, "retention").await };
        let outcome = policy.await.map_or_else(unknown, |policy| {
            match policy["retentionTimeInMinutes"].as_i64().unwrap_or(0) {
                0 => warning(
                    "the remote has no retention, so it deletes the copies that no subscription needs; \
                     set one for the namespace".into(),
                ),
                _ if let Some(size @ 1..) = policy["retentionSizeInMB"].as_i64() => warning(format!(
                    "the remote retains at most {size} MB of each partition, and deletes older copies \
                     that no subscription needs"
                )),
                ..0 => ok("the remote retains messages without a time limit"),
                minutes => ok(&format!("the remote retains messages for {minutes} min")),
            }
        });
        Checked::new(Some(topic), "retention", outcome)
    }

    /// Checks whether a seek by time finds a copy, which is older than its ledger. `None` if the role may
    /// not read the brokers' settings, or if they have no such setting.
    #[doc(hidden)]
    pub async fn check_seek_by_time(&self) -> Option<Checked> {
        const SKEW: &str = "managedLedgerCursorResetLedgerCloseTimestampMaxClockSkewMillis";
        let admin = Admin::of(&self.cluster.config).ok()?;
        let settings = match permitted(admin.get("brokers/configuration/runtime").await) {
            Ok(settings) => settings?,
            Err(error) => return Some(Checked::new(None, "seek-by-time", unknown(error))),
        };
        let skew = settings[SKEW].as_i64().or_else(|| settings[SKEW].as_str()?.parse().ok())?;
        let outcome = match skew {
            ..0 => ok("a seek by time searches all ledgers"),
            _ => warning(format!(
                "a seek by time at the remote can stop too early among the copies, and repeat them; if \
                 applications seek, set {SKEW}=-1 there"
            )),
        };
        Some(Checked::new(None, "seek-by-time", outcome))
    }

    /// Checks whether the remote expires copies, which keep their publish time.
    #[doc(hidden)]
    pub async fn check_ttl(&self, topic: &str) -> Checked {
        let policy = async { Admin::of(&self.cluster.config)?.policy(topic, "messageTTL").await };
        let outcome = policy.await.map_or_else(unknown, |seconds| match seconds.as_u64() {
            Some(seconds @ 1..) => warning(format!(
                "the remote expires the copies of messages that are older than {seconds} s; set its \
                 TTL after the migration"
            )),
            Some(0) => ok("copies do not expire"),
            None => warning(
                "the namespace has no TTL, and the brokers' default is unknown; check \
                 ttlDurationDefaultInSeconds"
                    .into(),
            ),
        });
        Checked::new(Some(topic), "ttl", outcome)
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
            let own = async |cluster: &Cluster, topic| {
                let limit = Admin::of(&cluster.config).ok()?.policy(topic, "maxMessageSize").await;
                usize::try_from(limit.ok()?.as_u64()?).ok().filter(|it| *it > 0)
            };
            theirs = own(&self.cluster, there).await.filter(|it| *it < theirs)?;
            ours = own(&source.cluster, here).await.unwrap_or(ours);
        }
        // A topic's limit includes the metadata, of which a copy has more.
        let needed = ours + topics.map_or(0, |_| COPY_METADATA_BYTES);
        let detail = format!(
            "maxMessageSize is {ours} bytes at the source and {theirs} at the remote, so a large \
             message or chunk can block its topic; raise it to {needed} at the remote"
        );
        (theirs < needed)
            .then(|| Checked::new(topics.map(|it| it.1), "message-size", warning(detail)))
    }

    /// Warns if the remote rejects messages with a long delivery delay.
    #[doc(hidden)]
    pub async fn check_delivery_delay(&self, topic: &str) -> Option<Checked> {
        let policy = Admin::of(&self.cluster.config).ok()?.policy(topic, "delayedDelivery").await;
        let limit_ms = policy.ok()?["maxDeliveryDelayInMillis"].as_u64().filter(|it| *it > 0)?;
        let detail = format!(
            "the remote rejects a message that is delayed by more than {limit_ms} ms, which blocks \
             the topic; set maxDeliveryDelayInMillis there only after the migration"
        );
        Some(Checked::new(Some(topic), "delivery-delay", warning(detail)))
    }

    /// Checks whether the remote limits the backlog that the copies make.
    #[doc(hidden)]
    pub async fn check_quota(&self, topic: &str) -> Checked {
        let policy =
            async { Admin::of(&self.cluster.config)?.policy(topic, "backlogQuotaMap").await };
        let outcome = policy.await.map_or_else(unknown, |quotas| match quota(&quotas) {
            (Grade::Ok, _) if quotas["destination_storage"].is_null() => warning(
                "the namespace has no quota by size, and the brokers' default is unknown; check \
                 backlogQuotaDefaultLimitBytes"
                    .into(),
            ),
            outcome => outcome,
        });
        Checked::new(Some(topic), "backlog-quota", outcome)
    }

    /// Checks whether the remote takes the source's subscriptions, beside georepl's reader.
    #[doc(hidden)]
    pub async fn check_subscriptions(&self, topic: &str, source: (&PulsarSource, &str)) -> Checked {
        let found = async {
            let (admin, namespace) = (Admin::of(&self.cluster.config)?, namespace_path(topic));
            let count = match Subscriptions::of(source.0, source.1)
                .require_granted(self, topic)
                .await
            {
                Ok(count) => count,
                Err(error) => return Ok(warning(format!("--subscriptions would fail: {error}"))),
            };
            let own = admin.policy(topic, "maxSubscriptionsPerTopic").await?;
            let policies = admin.get(&namespace).await?;
            let limit = own.as_u64().or_else(|| policies["max_subscriptions_per_topic"].as_u64());
            let expiry = admin.policy(topic, "subscriptionExpirationTime").await?.as_u64();
            Ok::<_, PulsarError>(match limit {
                Some(limit @ 1..) if limit <= count as u64 => warning(format!(
                    "--subscriptions would fail, because maxSubscriptionsPerTopic is {limit} at the \
                     remote; raise it to {}, which includes georepl's reader",
                    count + 1
                )),
                _ if let Some(minutes @ 1..) = expiry => warning(format!(
                    "the remote deletes a subscription after {minutes} min without a consumer; set \
                     subscriptionExpirationTime there only after the migration"
                )),
                _ => {
                    ok("no policy of the namespace or the topic refuses the source's subscriptions")
                }
            })
        };
        Checked::new(Some(topic), "subscriptions", found.await.unwrap_or_else(unknown))
    }

    /// Fails if the namespace requires encryption, because a broker then refuses every replicator.
    #[doc(hidden)]
    pub async fn check_encryption(&self, topic: &str) -> Option<Checked> {
        let path = format!("{}/encryptionRequired", namespace_path(topic));
        let is_required = Admin::of(&self.cluster.config).ok()?.get(&path).await.ok()? == true;
        let detail = "the remote's namespace has encryptionRequired, which refuses replicators; set it only after the migration";
        is_required.then(|| Checked::new(Some(topic), "produce", (Grade::Failed, detail.into())))
    }

    /// Checks whether the role may create the topic with so many partitions, or raise its count.
    #[doc(hidden)]
    pub async fn check_creation(
        &self,
        topic: &str,
        partitions: u32,
        planned: &BTreeMap<&str, u32>,
    ) -> Checked {
        // Pulsar asks for a tenant administrator for both.
        let path = format!("{}/autoTopicCreation", namespace_path(topic));
        let reply = async {
            Admin::of(&self.cluster.config)?.request(Method::GET, &path, String::new()).await
        };
        let outcome = match reply.await {
            _ if partitions > 0 && root(topic).contains(PARTITION) => {
                (Grade::Failed, RESERVED_NAME.into())
            }
            _ if self.is_known_only_to_admin(root(topic)).await => {
                (Grade::Failed, OTHER_ADMIN.into())
            }
            Ok(reply) if reply.is_denied() && partitions == 0 => warning(
                "the role may not create the topic, so the broker must create it automatically"
                    .into(),
            ),
            Ok(reply) if reply.is_denied() => (
                Grade::Failed,
                format!(
                    "the role may not create topics; create it with {partitions} partitions, or make the role an administrator of the tenant"
                ),
            ),
            reply => match reply.and_then(Reply::ok) {
                Ok(_) => self.judge_room(topic, planned).await.unwrap_or_else(unknown),
                Err(error) => (Grade::Failed, format!("cannot create the topic: {error}")),
            },
        };
        Checked::new(Some(topic), "partitions", outcome)
    }

    async fn is_known_only_to_admin(&self, topic: &str) -> bool {
        let Ok(admin) = Admin::of(&self.cluster.config) else { return false };
        // In this order, a topic that is being created is no difference.
        matches!(admin.partitions(topic).await, Ok(Some(1..)))
            && self.partitions(topic).await == Ok(None)
    }

    /// `planned` has the partition count of each topic that is created or grown.
    async fn judge_room(
        &self,
        topic: &str,
        planned: &BTreeMap<&str, u32>,
    ) -> Result<Outcome, PulsarError> {
        let (admin, namespace) = (Admin::of(&self.cluster.config)?, namespace_path(topic));
        let limit = admin.get(&format!("{namespace}/maxTopicsPerNamespace")).await?;
        let Some(limit @ 1..) = limit.as_u64() else {
            return Ok(ok("georepl creates the missing topic or partitions"));
        };
        let listed = admin.get(&format!("{namespace}/topics")).await?;
        let listed = listed.as_array().into_iter().flatten().filter_map(Value::as_str);
        let others = listed
            .filter(|it| !planned.contains_key(root(it)) && !it.contains("/__"))
            .count() as u64;
        let here = planned.iter().filter(|it| namespace_path(it.0) == namespace);
        let needed: u64 = here.map(|it| u64::from(*it.1).max(1)).sum();
        let grade = if others + needed > limit { Grade::Failed } else { Grade::Warning };
        Ok((
            grade,
            format!(
                "the remote's namespace has {others} topics, and maxTopicsPerNamespace is {limit}; it \
             needs room for {needed} more, one for each partition that is copied"
            ),
        ))
    }

    /// Compares the rules by which the two clusters accept a new schema.
    #[doc(hidden)]
    pub async fn check_compatibility(&self, topic: &str, source: (&PulsarSource, &str)) -> Checked {
        let strategy = async |cluster: &Cluster, topic| {
            let policy =
                Admin::of(&cluster.config)?.policy(topic, "schemaCompatibilityStrategy").await?;
            // The brokers' default.
            Ok::<_, PulsarError>(
                policy.as_str().filter(|it| *it != "UNDEFINED").unwrap_or("FULL").to_owned(),
            )
        };
        let both =
            tokio::try_join!(strategy(&source.0.cluster, source.1), strategy(&self.cluster, topic));
        let outcome = both.map_or_else(unknown, |(here, there)| match here == there || there == "ALWAYS_COMPATIBLE" {
            true => ok(&format!("the remote's compatibility strategy is {there}")),
            false => warning(format!(
                "the compatibility strategy is {here} at the source and {there} at the remote, which may \
                 reject a version; give both the same"
            )),
        });
        Checked::new(Some(topic), "schema", outcome)
    }
}

pub(super) fn namespace_path(topic: &str) -> String {
    format!("namespaces/{}", topic.split('/').skip(2).take(2).collect::<Vec<_>>().join("/"))
}

fn filters(policy: &Value) -> Outcome {
    match policy["entryFilterNames"].as_str().filter(|names| !names.is_empty()) {
        Some(names) => warning(format!(
            "replication stops at a message that the filters {} keep from georepl's reader",
            one_line(names)
        )),
        None => ok("no entry filter"),
    }
}

fn ttl(seconds: &Value) -> Outcome {
    match seconds.as_u64().map(Duration::from_secs).filter(|ttl| !ttl.is_zero()) {
        Some(ttl) => warning(format!(
            "a backlog older than {} s expires; raise the TTL, set a longer retention, or add \
             georepl's subscription to the brokers' additionalSystemCursorNames",
            ttl.as_secs()
        )),
        None => ok("messages do not expire"),
    }
}

fn quota(quotas: &Value) -> Outcome {
    let limits = [("destination_storage", "limitSize", "bytes"), ("message_age", "limitTime", "s")];
    let limits = limits.into_iter().filter_map(|(kind, field, unit)| {
        let limit = quotas[kind][field].as_u64().filter(|limit| *limit > 0)?;
        let effect = match quotas[kind]["policy"].as_str() {
            Some("consumer_backlog_eviction") => "is evicted",
            _ => "blocks the producers",
        };
        Some(format!("a backlog above {limit} {unit} {effect}"))
    });
    match limits.collect::<Vec<_>>().join(", and ") {
        limits if limits.is_empty() => ok("no quota"),
        limits => warning(format!("{limits}; size the quota for the history and for an outage")),
    }
}

fn expiry(minutes: &Value) -> Outcome {
    match minutes.as_u64() {
        Some(minutes @ 1..) => warning(format!(
            "Pulsar deletes georepl's subscription after {minutes} min without a process; raise \
             that, or add it to the brokers' additionalSystemCursorNames"
        )),
        _ => ok("subscriptions do not expire"),
    }
}

fn dispatch_rate(rate: &Value) -> Outcome {
    let limits =
        [("dispatchThrottlingRateInMsg", "messages"), ("dispatchThrottlingRateInByte", "bytes")];
    let limit = limits.into_iter().find_map(|(field, unit)| {
        rate[field].as_u64().filter(|limit| *limit > 0).map(|limit| format!("{limit} {unit}"))
    });
    let period = &rate["ratePeriodInSecond"];
    limit.map_or_else(
        || ok("no limit for a subscription"),
        |limit| warning(format!("replication is limited to {limit} per {period} s")),
    )
}

fn unknown(error: impl std::fmt::Display) -> Outcome {
    warning(format!("cannot read the policy: {error}"))
}

fn ok(detail: &str) -> Outcome {
    (Grade::Ok, detail.to_owned())
}

fn warning(detail: String) -> Outcome {
    (Grade::Warning, detail)
}
