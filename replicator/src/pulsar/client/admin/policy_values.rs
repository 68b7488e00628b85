//! The values of the policies that georepl judges.

use serde_json::Value;

pub(crate) const QUOTAS: &str = "backlogQuotaMap";

/// A negative limit is none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Retention {
    pub(crate) minutes: i64,
    pub(crate) megabytes: i64,
}

/// A kind of quota is `None` if the brokers' default applies, and the role may not read that.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Quotas {
    /// In bytes.
    pub(crate) by_size: Option<Quota>,
    /// In seconds.
    pub(crate) by_age: Option<Quota>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Quota {
    pub(crate) limit: Option<u64>,
    /// Otherwise it blocks the producers.
    pub(crate) evicts: bool,
}

/// When a broker deletes a topic without producers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Inactivity {
    pub(crate) deletes: bool,
    pub(crate) after_seconds: u64,
    /// Subscriptions without a backlog do not keep the topic.
    pub(crate) when_caught_up: bool,
}

pub(crate) struct DispatchRate {
    pub(crate) limit: u64,
    pub(crate) unit: &'static str,
    pub(crate) period_seconds: u64,
}

/// The limits of a dispatch rate, per second.
#[derive(Clone, Copy)]
pub(crate) struct Throughput {
    pub(crate) messages: Option<f64>,
    pub(crate) bytes: Option<f64>,
}

impl Throughput {
    pub(super) fn parse(policy: &Value) -> Option<Self> {
        let seconds = positive(&policy["ratePeriodInSecond"])? as f64;
        let rate = |field| Some(positive(&policy[field])? as f64 / seconds);
        Some(Self {
            messages: rate("dispatchThrottlingRateInMsg"),
            bytes: rate("dispatchThrottlingRateInByte"),
        })
    }
}

impl Retention {
    pub(super) fn parse(policy: &Value) -> Option<Self> {
        let minutes = policy["retentionTimeInMinutes"].as_i64()?;
        Some(Self { minutes, megabytes: policy["retentionSizeInMB"].as_i64()? })
    }

    pub(crate) fn is_filled_by(self, bytes: u64) -> bool {
        self.megabytes > 0 && bytes >> 20 >= self.megabytes.cast_unsigned()
    }
}

impl Quotas {
    pub(super) fn parse(policy: &Value) -> Option<Self> {
        Some(Self {
            by_size: Quota::parse(&policy["destination_storage"], "limitSize"),
            by_age: Quota::parse(&policy["message_age"], "limitTime"),
        })
    }
}

impl Quota {
    fn parse(quota: &Value, limit_field: &str) -> Option<Self> {
        let evicts = quota["policy"] == "consumer_backlog_eviction";
        quota.is_object().then(|| Self { limit: positive(&quota[limit_field]), evicts })
    }

    /// The limit at which a broker may block the producers, as an unknown quota does by default.
    pub(crate) fn blocking_limit(quota: Option<Self>, in_stats: Option<u64>) -> Option<u64> {
        match quota {
            Some(Self { limit, evicts }) => limit.filter(|_| !evicts),
            None => in_stats.filter(|limit| *limit > 0),
        }
    }

    /// The limit at which a broker may evict. An unknown quota may do so at the limit in the stats.
    pub(crate) fn eviction_limit(quota: Option<Self>, in_stats: Option<u64>) -> Option<u64> {
        match quota {
            Some(Self { limit, evicts: true }) => limit,
            Some(_) => None,
            None => in_stats.filter(|limit| *limit > 0),
        }
    }
}

impl Inactivity {
    pub(crate) fn parse(policy: &Value) -> Option<Self> {
        Some(Self {
            deletes: policy["deleteWhileInactive"].as_bool()?,
            after_seconds: policy["maxInactiveDurationSeconds"].as_i64()?.max(0).cast_unsigned(),
            when_caught_up: policy["inactiveTopicDeleteMode"]
                == "delete_when_subscriptions_caught_up",
        })
    }
}

impl DispatchRate {
    pub(super) fn parse(policy: &Value) -> Option<Self> {
        let (limit, unit) = match positive(&policy["dispatchThrottlingRateInMsg"]) {
            Some(limit) => (limit, "messages"),
            None => (positive(&policy["dispatchThrottlingRateInByte"])?, "bytes"),
        };
        Some(Self { limit, unit, period_seconds: policy["ratePeriodInSecond"].as_u64()? })
    }
}

/// `None` for 0 and -1, which turn a limit off.
pub(super) fn positive(value: &Value) -> Option<u64> {
    value.as_u64().filter(|number| *number > 0)
}
