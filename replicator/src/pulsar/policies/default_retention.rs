//! Carries the retention that a namespace has only by its brokers' default.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::hazards::{exceeds_retention, limit, retention_field};
use super::plan::Claim;
use super::table::{RETENTION, digest};
use super::{Policies, PolicyFinding, PolicyOutcome, Settings};
use crate::partition::root;
use crate::pulsar::PulsarError;
use crate::pulsar::client::admin::{offered, topic_path};

const FIELDS: [&str; 2] = ["retentionTimeInMinutes", "retentionSizeInMB"];

impl Policies {
    /// The brokers' default. Only a superuser sees it.
    pub(super) async fn configured_retention(&self) -> Result<Value, PulsarError> {
        Ok(self.admin().default_policy(RETENTION).await?)
    }

    /// The value of [`DEFAULT_RETENTION`](super::table::DEFAULT_RETENTION).
    pub(super) async fn default_retention(&self, namespace: &str) -> Result<Value, PulsarError> {
        let configured = self.configured_retention().await?;
        if !configured.is_null() {
            return Ok(configured);
        }
        // Other roles than a superuser see it only through a topic that has no retention of its own.
        let partitions = self.partitions(namespace).await?;
        let topics = partitions.iter().map(|it| root(it)).filter(|it| !it.contains("/__"));
        for topic in BTreeSet::from_iter(topics) {
            let path = format!("persistent/{}/{RETENTION}", topic_path(topic)?);
            let get = async |query: &str| -> Result<Value, PulsarError> {
                let response = self.admin().get(&format!("{path}?{query}")).await;
                Ok(offered(response)?.unwrap_or_default())
            };
            if get("").await?.is_null() && get("isGlobal=true").await?.is_null() {
                return get("applied=true").await;
            }
        }
        Ok(json!({}))
    }
}

impl PolicyFinding {
    /// Whether the remote keeps a retention that is, or may be, lower than the source's.
    #[doc(hidden)]
    pub fn trims_history(&self) -> bool {
        let [source, remote] = [&self.source, &self.remote]
            .map(|value| value.as_ref().and_then(limits).unwrap_or([0; 2]));
        self.setting == RETENTION
            && match self.outcome {
                PolicyOutcome::Unsupported => true,
                PolicyOutcome::Kept => {
                    source.iter().zip(remote).any(|(ours, theirs)| theirs < *ours)
                }
                _ => false,
            }
    }
}

/// `None` if the retention keeps nothing. No limit is the highest.
fn limits(retention: &Value) -> Option<[u64; 2]> {
    let limits = FIELDS.map(|field| retention[field].as_i64().unwrap_or(0).cast_unsigned());
    (!limits.contains(&0)).then_some(limits)
}

pub(super) fn retains(retention: &Value) -> bool {
    limits(retention).is_some()
}

/// What decides the retention of the remote's namespace now. A default that the role cannot see is null.
#[derive(Debug)]
pub(super) enum Current {
    Default(Value),
    Copied { policy: Value, default: Value },
    Operators,
}

impl Current {
    pub(super) fn of(policy: Option<&Value>, claim: Option<&Claim>, default: Value) -> Self {
        match policy {
            None => Self::Default(default),
            Some(it) if claim == Some(&Claim::Copied(digest(it))) => {
                Self::Copied { policy: it.clone(), default }
            }
            Some(_) => Self::Operators,
        }
    }
}

/// The retention that a sync takes for the source's, which has only its default.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Inherited {
    Nothing,
    Policy(Value),
    /// A copied policy keeps more than is `enough`, which may stand for the remote's unseen default.
    Larger {
        wanted: Value,
        enough: Value,
    },
    Unseen,
}

/// It lowers no limit of the remote's default.
pub(super) fn inherit(default: &Value, current: &Current, source: &Settings) -> Inherited {
    let Some(ours) = limits(default) else {
        let is_unseen = default.is_null() && matches!(current, Current::Default(_));
        return if is_unseen { Inherited::Unseen } else { Inherited::Nothing };
    };
    let with = |floor: &Value| {
        let theirs = limits(floor).unwrap_or_default();
        [0, 1].map(|index| ours[index].max(theirs[index]))
    };
    let enough = policy(ours, source);
    match current {
        Current::Default(Value::Null) => Inherited::Unseen,
        Current::Operators => Inherited::Policy(enough),
        Current::Copied { policy: copied, default: Value::Null } => {
            match policy(with(copied), source) {
                wanted if wanted == *copied && wanted != enough => {
                    Inherited::Larger { wanted, enough }
                }
                wanted => Inherited::Policy(wanted),
            }
        }
        Current::Default(floor) | Current::Copied { default: floor, .. } => match with(floor) {
            both if Some(both) == limits(floor) => Inherited::Nothing,
            both => Inherited::Policy(policy(both, source)),
        },
    }
}

/// A broker compares a quota with a policy, but not with its default. This leaves room for the quotas.
fn policy([time, size]: [u64; 2], source: &Settings) -> Value {
    let mut retention = json!({FIELDS[0]: time.cast_signed(), FIELDS[1]: size.cast_signed()});
    for (name, quota) in source {
        if exceeds_retention((name, quota), &retention)
            && let Some(((field, unit), limit)) = retention_field(name).zip(limit(name, quota))
        {
            retention[field] = (limit / unit + 1).into();
        }
    }
    retention
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inherited_retention_lowers_no_default_and_leaves_room_for_the_quota() {
        use Inherited::{Larger, Nothing, Policy, Unseen};
        let of = |time: i64, size: i64| json!({FIELDS[0]: time, FIELDS[1]: size});
        let copied = |policy, default| Current::Copied { policy, default };
        let source =
            [("backlogQuota/destination_storage".into(), json!({"limitSize": 8 << 20}))].into();
        for (default, current, expected) in [
            (of(60, -1), Current::Default(of(0, 0)), Policy(of(60, -1))),
            (of(60, -1), Current::Default(of(-1, 20)), Policy(of(-1, -1))),
            (of(60, 5), Current::Default(of(0, 0)), Policy(of(60, 9))),
            (of(60, 5), Current::Default(of(-1, 5)), Nothing),
            (of(0, 0), Current::Default(Value::Null), Nothing),
            (of(60, 5), Current::Default(Value::Null), Unseen),
            (Value::Null, Current::Default(of(0, 0)), Unseen),
            (Value::Null, Current::Operators, Nothing),
            (of(60, 20), Current::Operators, Policy(of(60, 20))),
            (of(60, 20), copied(of(-1, -1), of(0, 0)), Policy(of(60, 20))),
            (of(60, 20), copied(of(-1, -1), of(90, 20)), Nothing),
            (of(60, 5), copied(of(90, 5), Value::Null), Policy(of(90, 9))),
            (of(60, 20), copied(of(60, 20), Value::Null), Policy(of(60, 20))),
            (
                of(60, 20),
                copied(of(-1, -1), Value::Null),
                Larger { wanted: of(-1, -1), enough: of(60, 20) },
            ),
        ] {
            assert_eq!(inherit(&default, &current, &source), expected, "{default} {current:?}");
        }
    }
}
