//! Finds the policies that would stop a replication from a Pulsar source, or lose its backlog.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::PulsarSource;
use super::error::CursorError;
use super::rest::not_shown;
use crate::pulsar::PulsarRemote;
use crate::pulsar::admin::Admin;
use crate::pulsar::check::{Finding, Grade};
use crate::pulsar::subscription::READER;
use crate::pulsar::wire::MessageId;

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
    fn new(topic: Option<&str>, aspect: &str, (grade, detail): Outcome) -> Self {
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
        let readable = async {
            self.inspect(topic).await?;
            let reader = self.reader(topic, MessageId::LATEST).await?;
            let is_shown = self.subscriptions(topic).await?.keys().any(|it| it.contains(READER));
            reader.close().await?;
            Ok::<_, CursorError>(is_shown)
        };
        let readable = Box::pin(readable).await;
        if readable == Ok(false) {
            return vec![checked("source-access", (Grade::Failed, not_shown(READER).to_string()))];
        }
        if let Err(error) = readable {
            let remedy = if matches!(error, CursorError::Refused(_)) {
                "; grant the role consume"
            } else {
                ""
            };
            return vec![checked("source-access", (Grade::Failed, format!("{error}{remedy}")))];
        }
        let mut findings =
            vec![checked("source-access", ok("the role can read the topic and its stats"))];
        let policies: [(_, _, Judge); 4] = [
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
                value => value,
            };
            findings.push(checked(aspect, value.map_or_else(unknown, |value| judge(&value))));
        }
        findings
    }
}

impl PulsarRemote {
    /// Checks whether the remote deletes a topic, with its copies, while georepl has no producer there.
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
}

fn namespace_path(topic: &str) -> String {
    format!("namespaces/{}", topic.split('/').skip(2).take(2).collect::<Vec<_>>().join("/"))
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
