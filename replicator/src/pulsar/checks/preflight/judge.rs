//! Grades the policies of a source and of a remote. It does no I/O.

use crate::pulsar::client::admin::{
    AdminError, DispatchRate, Inactivity, Policy, Quota, Quotas, Retention, TopicStats,
};
use crate::pulsar::client::finding::{Checked, Grade};

pub(super) const DEFAULTS: &str =
    "the brokers' defaults, such as the TTL, the backlog quota and deduplication";

/// The fields of a [`Checked`] that a judge decides.
pub(super) struct Outcome {
    grade: Grade,
    detail: String,
    unseen: Option<&'static str>,
}

pub(super) fn checked(topic: Option<&str>, aspect: &str, outcome: Outcome) -> Checked {
    let Outcome { grade, detail, unseen } = outcome;
    Checked { unseen: unseen.map(Into::into), ..Checked::new(topic, aspect, (grade, detail)) }
}

/// Grades a policy, or warns that it could not be read.
pub(super) fn grade<T>(
    read: Result<Policy<T>, AdminError>,
    judge: impl FnOnce(Policy<T>) -> Outcome,
) -> Outcome {
    read.and_then(Policy::allowed).map_or_else(unknown, judge)
}

pub(super) fn source_filters(policy: Policy<String>) -> Outcome {
    match policy {
        Policy::Set(names) => warning(format!(
            "replication stops at a message that the filters {names} keep from georepl's reader"
        )),
        Policy::Unset => ok("no entry filter"),
        _ => hidden_default("entry filter", "entryFilterNames"),
    }
}

pub(super) fn source_ttl(policy: Policy<u64>) -> Outcome {
    match policy {
        Policy::Set(seconds) => warning(format!(
            "a backlog older than {seconds} s expires; raise the TTL, set a longer retention, or on \
             Pulsar 4 or later add georepl's subscription to the brokers' additionalSystemCursorNames"
        )),
        Policy::Unset => ok("messages do not expire"),
        _ => hidden_default("TTL", "ttlDurationDefaultInSeconds"),
    }
}

pub(super) fn source_expiry(policy: Policy<u64>) -> Outcome {
    match policy {
        Policy::Set(minutes) => warning(format!(
            "Pulsar deletes georepl's subscription after {minutes} min without a process; raise \
             that, or on Pulsar 4 or later add it to the brokers' additionalSystemCursorNames"
        )),
        Policy::Unset => ok("subscriptions do not expire"),
        _ => hidden_default("subscription expiry", "subscriptionExpirationTimeMinutes"),
    }
}

pub(super) fn source_dispatch_rate(policy: Policy<DispatchRate>) -> Outcome {
    match policy {
        Policy::Set(DispatchRate { limit, unit, period_seconds }) => {
            warning(format!("replication is limited to {limit} {unit} per {period_seconds} s"))
        }
        Policy::Unset => ok("no limit for a subscription"),
        _ => hidden_default("dispatch rate", "dispatchThrottlingRatePerSubscriptionInMsg"),
    }
}

/// The stats have the limits of the brokers' defaults, for a role that cannot read those.
pub(super) fn quotas(policy: Policy<Quotas>, stats: Option<&TopicStats>) -> Outcome {
    let Quotas { by_size, by_age } = policy.if_set().unwrap_or_default();
    let (bytes, seconds) = stats.map_or((None, None), |it| (it.quota_bytes, it.quota_seconds));
    let mut limits = Vec::new();
    for (quota, in_stats, unit) in [(by_size, bytes, "bytes"), (by_age, seconds, "s")] {
        let (limit, effect) = match quota {
            Some(Quota { limit, evicts: true }) => (limit, "is evicted"),
            Some(Quota { limit, evicts: false }) => (limit, "blocks the producers"),
            None => (in_stats.filter(|it| *it > 0), "is evicted or blocks the producers"),
        };
        limits.extend(limit.map(|limit| format!("a backlog above {limit} {unit} {effect}")));
    }
    if !limits.is_empty() {
        let limits = limits.join(", and ");
        return warning(format!("{limits}; size the quota for the history and for an outage"));
    }
    match by_size.is_some() || bytes.is_some() {
        true => ok("no quota"),
        false => hidden_default("quota by size", "backlogQuotaDefaultLimitBytes"),
    }
}

pub(super) fn remote_ttl(policy: Policy<u64>) -> Outcome {
    match policy {
        Policy::Set(seconds) => warning(format!(
            "the remote expires the copies of messages that are older than {seconds} s; set its \
             TTL after the migration"
        )),
        Policy::Unset => ok("copies do not expire"),
        _ => hidden_default("TTL", "ttlDurationDefaultInSeconds"),
    }
}

pub(super) fn remote_retention(policy: Policy<Retention>) -> Outcome {
    match policy.if_set() {
        None | Some(Retention { minutes: 0, .. }) => warning(
            "the remote has no retention, so it deletes the copies that no subscription needs; \
             set one for the namespace",
        ),
        Some(Retention { megabytes: size @ 1.., .. }) => warning(format!(
            "the remote retains at most {size} MB of each partition, and deletes older copies \
             that no subscription needs"
        )),
        Some(Retention { minutes: ..0, .. }) => {
            ok("the remote retains messages without a time limit")
        }
        Some(Retention { minutes, .. }) => {
            ok(format!("the remote retains messages for {minutes} min"))
        }
    }
}

pub(super) fn remote_inactivity(policy: Policy<Inactivity>) -> Outcome {
    match policy.if_set() {
        Some(Inactivity { deletes: true, after_seconds, .. }) => warning(format!(
            "the remote deletes the topic after {after_seconds} s without producers, unless a \
             subscription or retention keeps it; create a subscription there, or disable \
             deleteWhileInactive"
        )),
        Some(_) => ok("the remote does not delete inactive topics"),
        None => unseen(
            DEFAULTS,
            "the namespace has no policy, and by default brokers delete an inactive topic that \
             has no subscription and no retention",
        ),
    }
}

fn hidden_default(policy: &str, setting: &str) -> Outcome {
    let detail = format!(
        "the namespace has no {policy}, and the brokers' default is unknown; check {setting}"
    );
    unseen(DEFAULTS, detail)
}

pub(super) fn unknown(error: AdminError) -> Outcome {
    let detail = format!("cannot read the policy: {error}");
    match &error {
        AdminError::Rejected(rejection) if rejection.is_failed_login() => failed(detail),
        _ if error.is_denial() => unseen("some policies", detail),
        _ => warning(detail),
    }
}

pub(super) fn ok(detail: impl Into<String>) -> Outcome {
    Outcome { grade: Grade::Ok, detail: detail.into(), unseen: None }
}

pub(super) fn warning(detail: impl Into<String>) -> Outcome {
    Outcome { grade: Grade::Warning, ..ok(detail) }
}

/// A warning only because the role cannot see `what`.
pub(super) fn unseen(what: &'static str, detail: impl Into<String>) -> Outcome {
    Outcome { unseen: Some(what), ..warning(detail) }
}

pub(super) fn failed(detail: impl Into<String>) -> Outcome {
    Outcome { grade: Grade::Failed, ..ok(detail) }
}
