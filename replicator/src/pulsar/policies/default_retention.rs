//! Carries the retention that a namespace has only by its brokers' default.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::hazards::{exceeds_retention, limit, retention_field};
use super::table::RETENTION;
use super::{Policies, Settings};
use crate::partition::root;
use crate::pulsar::PulsarError;
use crate::pulsar::admin::{Admin, topic_path};

const FIELDS: [&str; 2] = ["retentionTimeInMinutes", "retentionSizeInMB"];

impl Policies {
    /// The value of [`DEFAULT_RETENTION`](super::table::DEFAULT_RETENTION).
    pub(super) async fn default_retention(&self, namespace: &str) -> Result<Value, PulsarError> {
        let configured = Admin::of(&self.0.config)?.default_policy(RETENTION).await?;
        if !configured.is_null() {
            return Ok(configured);
        }
        // Other roles than a superuser see it only through a topic that has no retention of its own.
        let partitions = self.partitions(namespace).await?;
        let topics = partitions.iter().map(|it| root(it)).filter(|it| !it.contains("/__"));
        for topic in BTreeSet::from_iter(topics) {
            let path = format!("persistent/{}/{RETENTION}", topic_path(topic)?);
            let get = async |query| match self.get(&format!("{path}?{query}")).await {
                Err(error) if error.is_transient() => Err(error),
                found => Ok(found.unwrap_or_default()),
            };
            if get("").await?.is_null() && get("isGlobal=true").await?.is_null() {
                return get("applied=true").await;
            }
        }
        Ok(json!({}))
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

/// The retention that keeps all that either does. `None` if the remote's is enough.
pub(super) fn merged(default: &Value, remote: &Value, source: &Settings) -> Option<Value> {
    let (ours, theirs) = (limits(default)?, limits(remote).unwrap_or_default());
    let both = [0, 1].map(|index| ours[index].max(theirs[index]));
    let mut retention = json!({FIELDS[0]: both[0].cast_signed(), FIELDS[1]: both[1].cast_signed()});
    // A broker compares a quota with a policy, but not with its default.
    for (name, quota) in source {
        if exceeds_retention((name, quota), &retention) {
            let (field, unit) = retention_field(name)?;
            retention[field] = (limit(name, quota)? / unit + 1).into();
        }
    }
    (both != theirs).then_some(retention)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inherited_retention_lowers_no_limit_and_leaves_room_for_the_quota() {
        let retention = |(time, size): (i64, i64)| json!({FIELDS[0]: time, FIELDS[1]: size});
        let source =
            [("backlogQuota/destination_storage".into(), json!({"limitSize": 8 << 20}))].into();
        for (default, remote, expected) in [
            ((60, -1), (0, 0), Some((60, -1))),
            ((60, -1), (-1, 20), Some((-1, -1))),
            ((60, 5), (0, 0), Some((60, 9))),
            ((60, 5), (-1, 5), None),
            ((0, 0), (0, 0), None),
        ] {
            assert_eq!(
                merged(&retention(default), &retention(remote), &source),
                expected.map(retention)
            );
        }
    }
}
