//! Pulsar's policies: where each is stored, how it is written, and whether it can harm the copies.

use hyper::Method;
use serde_json::{Map, Value, json};
use sha2::{Digest, Sha256};

use super::{Resource, Settings};
use crate::pulsar::client::admin::escaped;

pub(super) const PROPERTY: &str = "property";
pub(super) const PERMISSION: &str = "permission";
pub(super) const SUBSCRIPTION_ROLES: &str = "subscriptionRoles";
pub(super) const TENANT_ADMIN: &str = "tenantAdmin";
pub(super) const SUBSCRIPTION_PROPERTIES: &str = "subscriptionProperties";
/// Its argument is the first part of the names that the role could not read.
pub(super) const UNREADABLE: &str = "unreadable";
/// The setting of a partition that accepts no more messages.
pub const TERMINATED: &str = "terminated";
/// The setting of a partition that keeps each key's latest value.
pub const COMPACTED: &str = "compacted";
/// Says that a partition has been compacted. Nothing is written for it.
pub const HISTORY: &str = "compactedLedger";
/// The setting that decides which schema may follow another.
pub const SCHEMA_STRATEGY: &str = "schemaCompatibilityStrategy";
pub(super) const RETENTION: &str = "retention";
/// The brokers' default, for a namespace without a retention. Null if the role cannot see it, and
/// empty if no topic uses it.
pub(super) const DEFAULT_RETENTION: &str = "defaultRetention";
pub(super) const AUTO_UPDATE: &str = "isAllowAutoUpdateSchema";
const LOCAL: &str = "local";
const UNKNOWN: &str = "unknown";
const QUOTA: &str = "backlogQuota";
/// The only flag that is true by default. Pulsar 5 has it.
const WITH_REPLICATOR: &str = "is_allow_auto_update_schema_with_replicator";

/// Its name, which is its path below a namespace. Then its field in a namespace's policies, its
/// field in a topic's, and its path below a topic. Last, which values wait for the cut-over.
type Row = (&'static str, &'static str, &'static str, &'static str, fn(&Value) -> bool);

/// Retention comes first, because a broker requires it to exceed the backlog quota.
#[rustfmt::skip]
const POLICIES: &[Row] = &[
    ("retention", "retention_policies", "retentionPolicies", "retention", never),
    ("persistence", "persistence", "persistence", "persistence", never),
    ("deduplication", "deduplicationEnabled", "deduplicationEnabled", "deduplicationEnabled", never),
    ("deduplicationSnapshotInterval", "deduplicationSnapshotIntervalSeconds", "deduplicationSnapshotIntervalSeconds", "deduplicationSnapshotInterval", never),
    ("compactionThreshold", "compaction_threshold", "compactionThreshold", "compactionThreshold", never),
    ("autoTopicCreation", "autoTopicCreationOverride", "", "", never),
    ("autoSubscriptionCreation", "autoSubscriptionCreationOverride", "autoSubscriptionCreationOverride", "autoSubscriptionCreation", never),
    ("maxProducersPerTopic", "max_producers_per_topic", "maxProducerPerTopic", "maxProducers", never),
    ("maxConsumersPerTopic", "max_consumers_per_topic", "maxConsumerPerTopic", "maxConsumers", never),
    ("maxConsumersPerSubscription", "max_consumers_per_subscription", "maxConsumersPerSubscription", "maxConsumersPerSubscription", never),
    ("maxSubscriptionsPerTopic", "max_subscriptions_per_topic", "maxSubscriptionsPerTopic", "maxSubscriptionsPerTopic", never),
    ("maxUnackedMessagesPerConsumer", "max_unacked_messages_per_consumer", "maxUnackedMessagesOnConsumer", "maxUnackedMessagesOnConsumer", never),
    ("maxUnackedMessagesPerSubscription", "max_unacked_messages_per_subscription", "maxUnackedMessagesOnSubscription", "maxUnackedMessagesOnSubscription", never),
    ("replicatorDispatchRate", "replicatorDispatchRate", "replicatorDispatchRate", "replicatorDispatchRate", never),
    ("subscriptionTypesEnabled", "subscription_types_enabled", "subscriptionTypesEnabled", "subscriptionTypesEnabled", never),
    ("allowedTopicPropertyKeysForMetrics", "allowed_topic_property_keys_for_metrics", "", "", never),
    ("dispatcherPauseOnAckStatePersistent", "dispatcherPauseOnAckStatePersistentEnabled", "dispatcherPauseOnAckStatePersistentEnabled", "dispatcherPauseOnAckStatePersistent", never),
    ("schemaCompatibilityStrategy", "schema_compatibility_strategy", "schemaCompatibilityStrategy", "schemaCompatibilityStrategy", |it| it == "ALWAYS_INCOMPATIBLE"),
    ("schemaAutoUpdateCompatibilityStrategy", "schema_auto_update_compatibility_strategy", "", "", |it| it == "AutoUpdateDisabled"),
    (AUTO_UPDATE, "is_allow_auto_update_schema", "", "", |it| it == false),
    ("schemaValidationEnforced", "schema_validation_enforced", "schemaValidationEnforced", "schemaValidationEnforced", |it| it == true),
    ("delayedDelivery", "delayed_delivery_policies", "delayedDelivery", "delayedDelivery", |it| is_positive(&it["maxDeliveryDelayInMillis"])),
    ("messageTTL", "message_ttl_in_seconds", "messageTTLInSeconds", "messageTTL", is_positive),
    ("subscriptionExpirationTime", "subscription_expiration_time_minutes", "subscriptionExpirationTimeInMinutes", "subscriptionExpirationTime", is_positive),
    ("inactiveTopicPolicies", "inactive_topic_policies", "inactiveTopicPolicies", "inactiveTopicPolicies", |it| it["deleteWhileInactive"] == true),
    (QUOTA, "backlog_quota_map", "backLogQuotaMap", "backlogQuotaMap", |it| is_positive(&it["limitSize"]) || is_positive(&it["limitTime"])),
    ("publishRate", "publishMaxMessageRate", "publishRate", "publishRate", always),
    ("dispatchRate", "topicDispatchRate", "dispatchRate", "dispatchRate", always),
    ("subscriptionDispatchRate", "subscriptionDispatchRate", "subscriptionDispatchRate", "subscriptionDispatchRate", always),
    ("subscribeRate", "clusterSubscribeRate", "subscribeRate", "subscribeRate", always),
    ("resourcegroup", "resource_group_name", "", "", always),
    ("encryptionRequired", "encryption_required", "", "", always),
    ("maxTopicsPerNamespace", "max_topics_per_namespace", "", "", is_positive),
    ("maxMessageSize", "", "maxMessageSize", "maxMessageSize", is_positive),
    ("subscriptionAuthMode", "subscription_auth_mode", "", "", always),
    ("entryFilters", "entryFilters", "entryFilters", "entryFilters", always),
];

/// The fields that describe a cluster's topology, or that are read separately.
const IGNORED: [&str; 14] = [
    "replication_clusters",
    "allowed_clusters",
    "bundles",
    "antiAffinityGroup",
    "deleted",
    "migrated",
    "latency_stats_sample_rate",
    "clusterDispatchRate",
    "auth_policies",
    "properties",
    "replicationClusters",
    "isGlobal",
    "globalPolicies",
    "subscriptionPolicies",
];

/// How a setting is treated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Policy,
    Property,
    Permission,
    /// It is never undone.
    OneWay,
    ClusterSpecific,
    Unsupported,
}

/// A setting's name is one word, or a word and an argument with a slash between them.
pub(super) fn split(name: &str) -> (&str, &str) {
    name.split_once('/').unwrap_or((name, ""))
}

pub(super) fn kind(name: &str) -> Kind {
    match split(name) {
        (PROPERTY | SUBSCRIPTION_PROPERTIES, _) => Kind::Property,
        (PERMISSION | SUBSCRIPTION_ROLES | TENANT_ADMIN, _) | (UNREADABLE, TENANT_ADMIN) => {
            Kind::Permission
        }
        (TERMINATED | COMPACTED, _) => Kind::OneWay,
        (LOCAL, _) => Kind::ClusterSpecific,
        _ if rank(name) < POLICIES.len() => Kind::Policy,
        _ => Kind::Unsupported,
    }
}

/// The order of the writes.
pub(super) fn rank(name: &str) -> usize {
    POLICIES.iter().position(|row| row.0 == split(name).0).unwrap_or(POLICIES.len())
}

/// Whether the value could delete, refuse or throttle the copies, or keep georepl from reading them.
pub(super) fn waits(name: &str, value: &Value) -> bool {
    POLICIES.get(rank(name)).is_some_and(|row| row.4(value))
}

/// The field and the path of each policy that a topic can have.
pub(super) fn topic_policies() -> impl Iterator<Item = (&'static str, &'static str)> {
    POLICIES.iter().map(|row| (row.2, row.3)).filter(|it| !it.0.is_empty())
}

/// The path of a policy below a topic.
pub(super) fn path_below_topic(name: &str) -> Option<&'static str> {
    POLICIES.get(rank(name)).map(|row| row.3)
}

/// A namespace stores these policies by cluster name.
pub(super) fn is_per_cluster(name: &str) -> bool {
    kind(name) == Kind::Policy && name.ends_with("Rate")
}

/// What a namespace shows for a policy that is not set, if that is not null. These have no `DELETE`.
fn unset_value(name: &str) -> Option<Value> {
    Some(match name {
        "encryptionRequired" | "schemaValidationEnforced" => false.into(),
        "subscriptionAuthMode" => "None".into(),
        "schemaCompatibilityStrategy" => "UNDEFINED".into(),
        "schemaAutoUpdateCompatibilityStrategy" | "deduplicationSnapshotInterval" => Value::Null,
        _ => return None,
    })
}

/// From the response of `GET namespaces/TENANT/NAMESPACE`, without its properties and grants.
pub(super) fn of_namespace(document: &Value) -> Settings {
    let mut settings = flatten(document, |row| row.1);
    settings.retain(|name, value| unset_value(name).as_ref() != Some(value));
    settings
}

/// From a `TopicPolicies` record.
pub(super) fn of_topic(record: &Value) -> Settings {
    let mut record = record.as_object().cloned().unwrap_or_default();
    let [active, tick, max] = ["Enabled", "TickTimeMillis", "MaxDelayInMillis"]
        .map(|it| record.remove(&format!("delayedDelivery{it}")).unwrap_or_default());
    if !active.is_null() {
        let delivery = json!({"active": active, "tickTime": tick, "maxDeliveryDelayInMillis": max});
        record.insert("delayedDelivery".into(), delivery);
    }
    let record = Value::from(record);
    let mut settings = flatten(&record, |row| row.2);
    for (subscription, policies) in entries(&record["subscriptionPolicies"]) {
        for (field, value) in entries(policies).filter(|it| !it.1.is_null()) {
            match field.as_str() {
                "dispatchRate" => settings.insert(format!("{field}/{subscription}"), value.clone()),
                _ => settings
                    .insert(format!("{UNKNOWN}/{field}/{subscription}"), digest(value).into()),
            };
        }
    }
    settings
}

fn flatten(document: &Value, field_of: fn(&Row) -> &str) -> Settings {
    let mut settings = Settings::new();
    for (field, value) in entries(document).filter(|it| !IGNORED.contains(&&**it.0)) {
        match POLICIES.iter().find(|row| field_of(row) == field).map(|row| row.0) {
            _ if is_empty(value) || value == "UNDEFINED" => {}
            Some("dispatcherPauseOnAckStatePersistent") if value == false => {}
            // Pulsar 2 stored -1 for a limit that is not set. Later brokers refuse to write it.
            Some(_) if value.as_i64().is_some_and(i64::is_negative) => {}
            Some(QUOTA) => settings.extend(
                entries(value).map(|(kind, it)| (format!("{QUOTA}/{kind}"), quota(kind, it))),
            ),
            Some(name) => drop(settings.insert(name.into(), without_nulls(value))),
            None if value == (field == WITH_REPLICATOR) || value == -1 => {}
            // The value may hold the credentials of a storage service.
            None => {
                let is_local = field.starts_with("offload") || field == "shadowTopics";
                let head = if is_local { LOCAL } else { UNKNOWN };
                settings.insert(format!("{head}/{field}"), digest(value).into());
            }
        }
    }
    settings
}

/// Replaces the values that only old brokers accept by what they meant there.
pub(super) fn for_current_brokers(mut settings: Settings) -> Settings {
    if let Some(Value::Object(retention)) = settings.get_mut(RETENTION) {
        // A broker deletes a ledger that exceeds either limit, and any negative limit is none.
        let keeps_nothing = retention.values().any(|limit| limit == 0);
        for limit in retention.values_mut() {
            if let Some(number) = limit.as_i64() {
                *limit = if keeps_nothing { 0 } else { number.max(-1) }.into();
            }
        }
    }
    settings
}

/// The quotas that a broker has by default. `configured` is null if the role may not read them.
pub(super) fn default_quotas(configured: &Value) -> Settings {
    let unlimited = json!({"limit": -1, "policy": "producer_request_hold"});
    let default = |kind: &str| {
        (format!("{QUOTA}/{kind}"), quota(kind, configured.get(kind).unwrap_or(&unlimited)))
    };
    ["destination_storage", "message_age"].map(default).into()
}

/// A broker ignores the limit of the other kind, and shows different values for it.
fn quota(kind: &str, stored: &Value) -> Value {
    let limit = if kind == "message_age" { "limitTime" } else { "limitSize" };
    let value = if stored[limit].is_null() { &stored["limit"] } else { &stored[limit] };
    json!({ limit: value, "policy": stored["policy"] })
}

/// The requests that change a setting from `old` to `new`, with paths below the resource.
pub(super) fn requests(
    resource: &Resource,
    name: &str,
    (old, new): (Option<&Value>, Option<&Value>),
) -> Vec<(Method, String, Value)> {
    let (head, raw) = split(name);
    let (argument, is_namespace) = (escaped(raw), matches!(resource, Resource::Namespace(_)));
    let row = POLICIES.get(rank(name));
    let path = row.map_or(head, |row| if is_namespace { row.0 } else { row.3 }).to_owned();
    let reset = unset_value(head).filter(|_| is_namespace || head == "schemaValidationEnforced");
    let value = new.or(reset.as_ref());
    let (method, body) =
        value.map_or((Method::DELETE, Value::Null), |it| (Method::POST, it.clone()));
    vec![match (head, value) {
        (PROPERTY, Some(_)) => (Method::PUT, "properties".into(), json!({ raw: body })),
        (PROPERTY, None) if is_namespace => (method, format!("property/{argument}"), body),
        (PROPERTY, None) => (method, format!("properties?key={argument}"), body),
        (PERMISSION, _) => (method, format!("permissions/{argument}"), body),
        (SUBSCRIPTION_ROLES, Some(_)) => {
            (method, format!("permissions/subscription/{argument}"), body)
        }
        (SUBSCRIPTION_ROLES, None) => {
            let roles =
                old.and_then(Value::as_array).into_iter().flatten().filter_map(Value::as_str);
            let revoke = |role| format!("permissions/{argument}/{}", escaped(role));
            return roles.map(|role| (Method::DELETE, revoke(role), Value::Null)).collect();
        }
        (SUBSCRIPTION_PROPERTIES, _) => {
            let properties = value.map_or_else(|| json!({}), Value::clone);
            // The admin API decodes this name twice.
            (Method::PUT, format!("subscription/{}/properties", escaped(&argument)), properties)
        }
        (TERMINATED, _) => (method, "terminate".into(), Value::Null),
        (QUOTA, _) => (method, format!("{QUOTA}?backlogQuotaType={argument}"), body),
        ("dispatchRate", _) if !raw.is_empty() => (method, format!("{argument}/{path}"), body),
        ("resourcegroup", Some(group)) => {
            (method, format!("{path}/{}", escaped(group.as_str().unwrap_or_default())), Value::Null)
        }
        ("messageTTL" | "subscriptionExpirationTime", Some(value)) if !is_namespace => {
            (method, format!("{path}?{path}={}", escaped(&value.to_string())), Value::Null)
        }
        ("dispatcherPauseOnAckStatePersistent", _) => (method, path, Value::Null),
        ("compactionThreshold", Some(_)) if is_namespace => (Method::PUT, path, body),
        (_, Some(_)) if head.ends_with("CompatibilityStrategy") => (Method::PUT, path, body),
        _ => (method, path, body),
    }]
}

/// Equal for values that differ only in the order of a set, or in the fields that a release has added.
pub(super) fn digest(value: &Value) -> String {
    fn canonical(value: &Value) -> String {
        let is_default = |it: &Value| it.is_null() || it == false || it.as_f64() == Some(0.0);
        let mut parts = match value {
            Value::Array(items) => Vec::from_iter(items.iter().map(canonical)),
            Value::Object(fields) => {
                let set = fields.iter().filter(|it| !is_default(it.1));
                set.map(|(name, it)| format!("{name:?}:{}", canonical(it))).collect()
            }
            scalar => return scalar.to_string(),
        };
        parts.sort();
        format!("[{}]", parts.join(","))
    }
    Sha256::digest(canonical(value))[..6].iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The fields of an object. Any other value has none.
pub(super) fn entries(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

pub(super) fn is_empty(value: &Value) -> bool {
    value.is_null()
        || value == ""
        || value.as_array().is_some_and(Vec::is_empty)
        || value.as_object().is_some_and(Map::is_empty)
}

fn without_nulls(value: &Value) -> Value {
    let mut value = value.clone();
    value.as_object_mut().into_iter().for_each(|fields| fields.retain(|_, it| !it.is_null()));
    value
}

fn is_positive(value: &Value) -> bool {
    value.as_i64() > Some(0)
}

const fn never(_: &Value) -> bool {
    false
}

const fn always(_: &Value) -> bool {
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_and_offload_fields_are_named_without_their_values() {
        let document = json!({
            "offload_threshold": -1, "offload_policies": {"secret": "hunter2"}, "bundles": {"numBundles": 4},
            WITH_REPLICATOR: true, "future_limit": 7, "future_flag": false, "encryption_required": false, "message_ttl_in_seconds": 0,
        });
        let settings = of_namespace(&document);
        let kinds = Vec::from_iter(settings.keys().map(|name| (name.as_str(), kind(name))));
        assert_eq!(
            kinds,
            [
                ("local/offload_policies", Kind::ClusterSpecific),
                ("messageTTL", Kind::Policy),
                ("unknown/future_limit", Kind::Unsupported),
            ]
        );
        assert!(!json!(settings).to_string().contains("hunter2"));
    }

    #[test]
    fn retention_of_an_old_broker_keeps_its_meaning() {
        let with = |[time, size]: [i64; 2]| {
            Settings::from([(
                RETENTION.into(),
                json!({"retentionTimeInMinutes": time, "retentionSizeInMB": size}),
            )])
        };
        for (old, new) in
            [([60, 0], [0, 0]), ([0, -1], [0, 0]), ([-5, 9], [-1, 9]), ([60, -1], [60, -1])]
        {
            assert_eq!(for_current_brokers(with(old)), with(new));
        }
    }

    #[test]
    fn digest_is_stable_and_ignores_order_and_added_fields() {
        assert_eq!(digest(&json!(60)), "39fa9ec190ee");
        let (old, new) = (json!({"a": ["x", "y"]}), json!({"b": 0, "a": ["y", "x"], "c": null}));
        assert_eq!(digest(&old), digest(&new));
        assert_ne!(digest(&old), digest(&json!({"a": ["x", "y"], "b": 1})));
        assert_ne!(digest(&json!(0)), digest(&json!(false)));
    }
}
