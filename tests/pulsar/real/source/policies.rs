//! `--policies` and `--permissions`. The admin API of both clusters is the judge.

use std::sync::atomic::{AtomicU32, Ordering};

use georepl_tests::daemon::{Daemon, until};
use georepl_tests::rig::text;
use serde_json::{Value, json};

use super::{Route, rest_with};
use crate::real::{Clusters, SHARED};

const RATE: &str = r#"{"dispatchThrottlingRateInMsg":9000,"dispatchThrottlingRateInByte":-1,"ratePeriodInSecond":1}"#;
const RETENTION: &str = r#"{"retentionTimeInMinutes":600,"retentionSizeInMB":-1}"#;
const SIZE_QUOTA: &str = "backlogQuota?backlogQuotaType=destination_storage";

/// The method, the path and the body of the policies that a namespace and a topic can both have.
fn shared_policies() -> Vec<String> {
    let rates = ["dispatchRate", "subscriptionDispatchRate", "replicatorDispatchRate"];
    let mut all = Vec::from_iter(rates.map(|it| format!("POST {it} {RATE}")));
    all.push(format!("POST retention {RETENTION}"));
    all.push(format!(
        r#"POST {SIZE_QUOTA} {{"limitSize":5000000,"policy":"consumer_backlog_eviction"}}"#
    ));
    all.extend(
        r#"POST backlogQuota?backlogQuotaType=message_age {"limitTime":7200,"policy":"producer_exception"}
        POST persistence {"bookkeeperEnsemble":1,"bookkeeperWriteQuorum":1,"bookkeeperAckQuorum":1,"managedLedgerMaxMarkDeleteRate":0}
        POST deduplicationSnapshotInterval 77
        POST autoSubscriptionCreation {"allowAutoSubscriptionCreation":false}
        POST maxConsumersPerSubscription 7
        POST maxSubscriptionsPerTopic 17
        POST subscriptionTypesEnabled ["Exclusive","Shared"]
        POST dispatcherPauseOnAckStatePersistent null
        PUT schemaCompatibilityStrategy "ALWAYS_INCOMPATIBLE"
        POST schemaValidationEnforced true
        POST delayedDelivery {"tickTime":500,"active":true,"maxDeliveryDelayInMillis":90000}
        POST inactiveTopicPolicies {"inactiveTopicDeleteMode":"delete_when_no_subscriptions","maxInactiveDurationSeconds":9000,"deleteWhileInactive":true}
        POST publishRate {"publishThrottlingRateInMsg":9000,"publishThrottlingRateInByte":-1}
        POST subscribeRate {"subscribeThrottlingRatePerConsumer":900,"ratePeriodInSecond":30}
        PUT properties {"owner":"a b/c","tier":"1"}
        POST permissions/app%40shop ["consume","produce"]"#
            .lines()
            .map(Into::into),
    );
    all
}

const NAMESPACE_POLICIES: &str = r#"POST deduplication true
    PUT compactionThreshold 99999999
    POST autoTopicCreation {"allowAutoTopicCreation":false}
    POST maxProducersPerTopic 5
    POST maxConsumersPerTopic 6
    POST maxUnackedMessagesPerConsumer 800
    POST maxUnackedMessagesPerSubscription 900
    POST allowedTopicPropertyKeysForMetrics ["tier"]
    PUT schemaAutoUpdateCompatibilityStrategy "Backward"
    POST isAllowAutoUpdateSchema false
    POST messageTTL 3600
    POST subscriptionExpirationTime 600
    POST encryptionRequired true
    POST maxTopicsPerNamespace 50
    POST subscriptionAuthMode "Prefix"
    POST permissions/subscription/app ["billing","audit"]"#;

const TOPIC_POLICIES: &str = r#"POST deduplicationEnabled false
    POST compactionThreshold 88888888
    POST maxProducers 4
    POST maxConsumers 8
    POST maxUnackedMessagesOnConsumer 600
    POST maxUnackedMessagesOnSubscription 700
    POST messageTTL?messageTTL=1800 null
    POST subscriptionExpirationTime?subscriptionExpirationTime=300 null
    POST maxMessageSize 50000
    POST a%20b/dispatchRate {"dispatchThrottlingRateInMsg":8000,"dispatchThrottlingRateInByte":-1,"ratePeriodInSecond":2}"#;

impl<'a> Route<'a> {
    /// A namespace whose tenant only west has.
    pub(super) fn west_only(clusters: &'a Clusters) -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let tenant = format!("t{}", NEXT.fetch_add(1, Ordering::Relaxed));
        let route = Route { namespace: format!("{tenant}/eu"), ..Route::new(clusters) };
        route.set(
            "west",
            &format!("tenants/{tenant}"),
            r#"PUT  {"allowedClusters":["west"],"adminRoles":["ops"]}"#,
        );
        route.set("west", &route.space(), r#"PUT  {"replication_clusters":["west"]}"#);
        route
    }

    pub(super) fn space(&self) -> String {
        format!("namespaces/{}", self.namespace)
    }

    pub(super) fn tenant(&self) -> &str {
        self.namespace.split_once('/').unwrap().0
    }

    fn url(&self, cluster: &str, path: &str) -> String {
        let admin = self.clusters.servers.variable(&format!("{}_ADMIN", cluster.to_uppercase()));
        format!("{admin}/admin/v2/{}", path.replace("://", "/").trim_end_matches('/'))
    }

    fn rest(&self, method: &str, url: &str, body: &Value) -> Result<String, String> {
        rest_with(&["--oauth2-bearer", &self.clusters.superuser_token], method, url, body)
    }

    /// Each line has a method, a path below the resource, and a body.
    pub(super) fn set(&self, cluster: &str, resource: &str, lines: &str) {
        for line in lines.lines() {
            let [method, path, body] =
                Vec::from_iter(line.trim_start().splitn(3, ' ')).try_into().unwrap();
            let url = self.url(cluster, &format!("{resource}/{path}"));
            self.rest(method, &url, &body.parse().unwrap())
                .unwrap_or_else(|it| panic!("{line}: {it}"));
        }
    }

    /// Null if it is not set, or does not exist.
    pub(super) fn show(&self, cluster: &str, resource: &str, path: &str) -> Value {
        let body =
            self.rest("GET", &self.url(cluster, &format!("{resource}/{path}")), &Value::Null);
        let mut value: Value = body.unwrap_or_default().parse().unwrap_or_default();
        value
            .as_object_mut()
            .into_iter()
            .for_each(|it| it.retain(|key, _| !key.starts_with("georepl.")));
        value
    }

    /// The namespace's whole record, without what names the cluster.
    fn record(&self, cluster: &str) -> Value {
        let text = self.show(cluster, &self.space(), "").to_string();
        let mut record: Value =
            text.replace(&format!("\"{cluster}\""), "\"local\"").parse().unwrap();
        record["properties"] = self.show(cluster, &self.space(), "properties");
        sorted(record)
    }

    pub(super) fn all(&self, options: &str) -> String {
        format!("--match {}/* {options}", self.tenant())
    }

    pub(super) fn with_backlog(&self, name: &str) -> String {
        let topic = self.topic(name);
        self.admin(format!("subscribe {topic} app"));
        self.produce(&topic, 0..3);
        topic
    }
}

fn sorted(value: Value) -> Value {
    match value {
        Value::Array(mut items) => {
            items.sort_by_key(ToString::to_string);
            items.into()
        }
        Value::Object(fields) => fields.into_iter().map(|(key, it)| (key, sorted(it))).collect(),
        other => other,
    }
}

/// The settings in a report that have this outcome.
fn settings(report: &Value, outcome: &str) -> Vec<String> {
    let all = report["policies"].as_array().into_iter().flatten();
    all.filter(|it| it["outcome"] == outcome).map(|it| text(&it["setting"])).collect()
}

/// Gives a namespace and a partitioned topic every policy, and returns the paths of the topic's.
fn with_every_policy(route: &Route<'_>) -> (String, Vec<String>) {
    let topic = format!("persistent://{}/orders", route.namespace);
    route.set(
        "west",
        &topic,
        "PUT partitions 2\nPUT subscription/a%20b null\nPUT subscription/app null",
    );
    route.produce(&format!("{topic}-partition-1"), 0..3);
    let own = [shared_policies().join("\n"), TOPIC_POLICIES.into()].join("\n");
    route.set("west", &topic, &own);
    route.set("west", &topic, r#"PUT subscription/a%20b/properties {"team":"x"}"#);
    route.set("west", &route.space(), &shared_policies().join("\n"));
    route.set("west", &route.space(), NAMESPACE_POLICIES);
    route.set(
        "west",
        &format!("namespaces/{}/empty", route.tenant()),
        r#"PUT  {"replication_clusters":["west"]}"#,
    );
    let path = |line: &str| match line.split_whitespace().nth(1).unwrap().split('?').next().unwrap()
    {
        "backlogQuota" => "backlogQuotaMap".into(),
        "permissions/app%40shop" => "permissions".into(),
        path => path.to_owned(),
    };
    (topic, own.lines().map(path).chain(["subscription/a%20b/properties".into()]).collect())
}

fn assert_equal(route: &Route<'_>, (topic, paths): &(String, Vec<String>)) {
    assert_eq!(route.record("east"), route.record("west"));
    for path in paths {
        let [west, east] = ["west", "east"].map(|it| sorted(route.show(it, topic, path)));
        assert!(!west.is_null() && east == west, "{path}: {west} {east}");
    }
    let tenant = route.show("east", "tenants", route.tenant());
    assert_eq!(tenant, json!({"adminRoles": ["ops"], "allowedClusters": ["east"]}));
    assert_eq!(route.show("east", "namespaces", route.tenant()).as_array().unwrap().len(), 2);
}

#[test]
fn every_policy_arrives_and_the_harmful_ones_only_with_go() {
    let route = Route::west_only(&SHARED);
    let made = with_every_policy(&route);
    let check = route.line("check", &route.all("--policies"));
    let differences = route.shell.report(&check).to_string();
    assert!(differences.contains("messageTTL (source: 1800, remote: not set)"), "{differences}");
    assert!(route.show("east", "tenants", route.tenant()).is_null());

    let report =
        route.shell.json(&route.line("replicate", &route.all("--policies --subscriptions")), 0);
    assert!(settings(&report, "waiting").contains(&"messageTTL".into()), "{report}");
    for resource in [&route.space(), &made.0] {
        assert_eq!(
            route.show("east", resource, "retention").to_string(),
            sorted(RETENTION.parse().unwrap()).to_string()
        );
        for path in
            ["messageTTL", "subscriptionExpirationTime", "inactiveTopicPolicies", "publishRate"]
        {
            assert!(route.show("east", resource, path).is_null(), "{resource} {path}");
        }
        for path in ["backlogQuotaMap", "permissions"] {
            assert_eq!(route.show("east", resource, path), json!({}), "{resource} {path}");
        }
    }
    assert_eq!(route.show("east", "tenants", route.tenant())["adminRoles"], json!([]));

    route.shell.run(&route.line("cutover", &route.all("--dry-run")), 0);
    assert!(route.show("east", &route.space(), "messageTTL").is_null());
    // This adds east's default quotas to the namespace.
    route.show("east", &made.0, "backlogQuotaMap?applied=true");
    let cutover = route.line("cutover", &route.all("--policies --permissions"));
    assert_eq!(settings(&route.shell.json(&cutover, 0), "waiting"), [""; 0]);
    assert_equal(&route, &made);
    assert_eq!(route.shell.json(&cutover, 0)["policies"], json!([]));
    assert!(route.shell.report(&check).to_string().contains("has the source's policies"));
}

#[test]
#[ignore = "slow: .ci/full servers"]
fn restore_from_a_copy_of_a_backup_refills_an_empty_cluster() {
    let route = Route::west_only(&SHARED);
    let made = with_every_policy(&route);
    let restore = |from| {
        format!(
            "replicate --from {from} --to {} --all --restore --policies --permissions",
            route.east
        )
    };
    let back_up =
        format!("replicate --from {} --to backup {}", route.west, route.all("--subscriptions"));
    route.shell.run(&back_up, 0);
    assert!(route.failure(&restore("backup")).contains("made with --policies"));

    let daemon =
        Daemon::start(env!("CARGO_BIN_EXE_georepl"), route.shell.0.path(), "region = 'backup'\n");
    route.shell.run(&format!("{back_up} --policies"), 0);
    drop(daemon);
    route.shell.run("replicate --from backup --to offsite --all --forward --policies", 0);
    route.shell.run(&restore("offsite"), 0);
    assert_equal(&route, &made);
    let stats = route.show("east", &format!("{}-partition-1", made.0), "stats");
    assert_eq!(stats["subscriptions"]["app"]["msgBacklog"], 3);
}

#[test]
fn daemon_follows_changes_into_a_mapped_namespace_and_leaves_an_operators_value() {
    let route = Route::west_only(&SHARED);
    let (topic, space) = (route.with_backlog("t"), route.space());
    let [there, their_space] = [&topic, &space].map(|it| it.replace("/eu", "/europe"));
    route.set("west", &space, "POST maxProducersPerTopic 5\nPOST maxConsumersPerTopic 6\nPOST permissions/a [\"consume\"]");
    route.set("west", &topic, "POST maxConsumersPerSubscription 7\nPOST maxProducers?isGlobal=true 3\nPUT properties {\"k\":\"v\"}");
    let config = format!(
        "source = '{}'\n[remote.east]\nurl = '{}'\nmap = '{2}/eu={2}/europe'\npolicies = true\npermissions = true\n\
         [[rule]]\nmatch = 'persistent://{2}/*'\nto = 'east'\n",
        route.west,
        route.east,
        route.tenant()
    );
    let _daemon = Daemon::start(env!("CARGO_BIN_EXE_georepl"), route.shell.0.path(), &config);
    route.arrive(&there, 0..3);
    assert_eq!(route.show("east", &there, "maxProducers"), 3);
    assert_eq!(route.show("east", &their_space, "permissions"), json!({"a": ["consume"]}));

    route.set("east", &their_space, "POST maxProducersPerTopic 50");
    route.set(
        "west",
        &space,
        "POST maxProducersPerTopic 9\nPOST maxConsumersPerTopic 16\nDELETE permissions/a null",
    );
    route.set("west", &topic, "DELETE maxConsumersPerSubscription null\nDELETE properties?key=k null\nPOST terminate null");
    until("the termination", || {
        (route.show("east", &there, "internalStats")["state"] == "Terminated").then_some(())
    });
    until("the changes", || (route.show("east", &there, "properties") == json!({})).then_some(()));
    assert!(route.show("east", &there, "maxConsumersPerSubscription").is_null());
    assert_eq!(route.show("east", &their_space, "maxConsumersPerTopic"), 16);
    assert_eq!(route.show("east", &their_space, "maxProducersPerTopic"), 50);
    assert_eq!(route.show("east", &their_space, "permissions"), json!({}));
    route.shell.run(&format!("why --region {} {topic}", route.west), 0);
}

#[test]
fn termination_is_copied_unless_the_cutover_has_made_it() {
    let route = Route::west_only(&SHARED);
    let [ended, live] = ["ended", "live"].map(|it| route.with_backlog(it));
    route.set("west", &ended, "POST terminate null");
    let replicate = route.line("replicate", &route.all("--policies --subscriptions"));
    route.shell.run(&replicate, 0);
    let state = |topic| text(&route.show("east", topic, "internalStats")["state"]);
    assert_eq!(state(&ended), "Terminated");
    route.consume(&ended, "app --count 1");
    route.shell.run(&route.line("cutover", &route.all("--terminate --yes")), 0);
    route.shell.run(&replicate, 0);
    assert_eq!(state(&live), "LedgerOpened");
    assert_eq!(route.backlog_in_east(&ended, "app"), [1, 2]);
}

#[test]
fn policy_that_would_drop_a_backlog_or_hit_unselected_topics_is_held() {
    let route = Route::west_only(&SHARED);
    let ([first, _], space) = (["a", "b"].map(|it| route.with_backlog(it)), route.space());
    route.set("west", &space, "POST messageTTL 3600");
    route.shell.run(&route.line("replicate", &route.all("--policies --subscriptions")), 0);
    let report = route.shell.json(&route.line("cutover", &first), 1);
    assert_eq!(settings(&report, "held"), ["messageTTL"]);
    assert!(
        text(&report["blockers"][0]["detail"]).contains("/b, which is not selected"),
        "{report}"
    );

    // The copies are larger than the originals.
    let size = |cluster| route.show(cluster, &first, "stats")["backlogSize"].as_u64().unwrap();
    let quota = json!({"limitSize": size("west").midpoint(size("east")), "policy": "consumer_backlog_eviction"});
    route.set("west", &space, &format!("POST {SIZE_QUOTA} {quota}"));
    let report = route.shell.json(&route.line("cutover", route.all("").trim_end()), 1);
    assert_eq!(settings(&report, "held"), ["backlogQuota/destination_storage"]);
    assert!(route.show("east", &space, "messageTTL").is_null());
    route.shell.run(&route.line("cutover", &route.all("--accept policies")), 0);
    assert_eq!(route.show("east", &space, "messageTTL"), 3600);
    assert_eq!(route.show("east", &space, "backlogQuotaMap"), json!({}));
}

#[test]
fn restore_holds_a_ttl_that_would_expire_its_backlog() {
    let route = Route::west_only(&SHARED);
    let topic = route.with_backlog("t");
    let published = SHARED.java(format!("read west {topic}"))[0]["publishTime"].as_u64().unwrap();
    let back_up =
        |option| format!("replicate --from {} --to backup {}", route.west, route.all(option));
    route.shell.run(&back_up("--subscriptions"), 0);
    // West may expire the backlog now, so this run leaves the positions out.
    route.set("west", &route.space(), "POST messageTTL 1");
    route.shell.run(&back_up("--policies"), 0);
    until("the TTL", || {
        (std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() > u128::from(published) + 1_000)
            .then_some(())
    });
    let restore = format!("replicate --from backup --to {} --all --restore --policies", route.east);
    let [said, _] = route.shell.run(&restore, 0);
    assert!(said.contains("messageTTL: not applied"), "{said}");
    assert!(route.show("east", &route.space(), "messageTTL").is_null());
}

#[test]
fn refused_policy_fails_the_run_and_shows_in_why_until_an_operator_decides() {
    let route = Route::west_only(&SHARED);
    let (topic, space) = (route.with_backlog("t"), route.space());
    let persistence = |size| {
        let policy = json!({"bookkeeperEnsemble": size, "bookkeeperWriteQuorum": 1, "bookkeeperAckQuorum": 1, "managedLedgerMaxMarkDeleteRate": 0});
        format!("POST persistence {policy}")
    };
    let replicate = route.line("replicate", &route.all("--policies --subscriptions"));
    route.shell.run(&replicate, 0);
    route.set("west", &space, &format!("{}\nPUT offloadThreshold 1000000", persistence(3)));
    assert!(route.failure(&replicate).contains("it needs 3 bookies, and the remote has 1"));
    assert!(route.why(&topic).to_string().contains("persistence"));
    assert_eq!(
        route.shell.json(&route.line("cutover", &topic), 1)["blockers"][0]["reason"],
        "policies"
    );

    route.set("east", &space, &persistence(1));
    let report = route.shell.json(&replicate, 0);
    assert_eq!(settings(&report, "kept"), ["persistence"]);
    assert_eq!(settings(&report, "cluster-specific"), ["local/offload_policies"]);
    assert!(!route.why(&topic).to_string().contains("persistence"));
}

#[test]
fn cutover_prepares_what_is_new_and_copies_grants_only_where_they_were_wanted() {
    let (route, other) = (Route::west_only(&SHARED), Route::west_only(&SHARED));
    for (route, options) in [(&route, "--policies --permissions"), (&other, "--policies")] {
        route.with_backlog("t");
        route.set("west", &route.space(), r#"POST permissions/app ["consume"]"#);
        route.shell.run(&route.line("replicate", &route.all(options)), 0);
    }
    let compacted = route.topic("compacted");
    SHARED.java(format!("produce west {compacted} --count 3 --key k%"));
    route.admin(format!("compact {compacted}"));
    for index in 0..6 {
        let new =
            Route { namespace: format!("{}/new{index}", route.tenant()), ..Route::new(&SHARED) };
        new.set("west", &new.space(), r#"PUT  {"replication_clusters":["west"]}"#);
        new.with_backlog("t");
    }
    route.shell.run(&route.line("cutover", &route.all(other.all("").trim_end())), 0);
    assert_eq!(route.show("east", &route.space(), "permissions"), json!({"app": ["consume"]}));
    assert_eq!(route.show("east", &other.space(), "permissions"), json!({}));
    assert_eq!(
        route.show("east", &compacted, "stats")["subscriptions"]["__compaction"]["msgBacklog"],
        3
    );
}

#[test]
fn go_restarts_the_idle_time_of_subscriptions_and_nothing_is_terminated_for_a_refused_policy() {
    let route = Route::west_only(&SHARED);
    let (topic, group) = (route.with_backlog("t"), format!("resourcegroups/{}", route.tenant()));
    route.set("west", &group, r#"PUT  {"publishRateInMsgs":100000}"#);
    route.set(
        "west",
        &route.space(),
        &format!("POST resourcegroup/{} null\nPOST subscriptionExpirationTime 600", route.tenant()),
    );
    route.shell.run(&route.line("replicate", &route.all("--policies --subscriptions")), 0);
    let cutover = route.line("cutover", &route.all("--terminate --yes"));
    assert_eq!(settings(&route.shell.json(&cutover, 1), "held"), ["resourcegroup"]);
    assert_eq!(route.show("west", &topic, "internalStats")["state"], "LedgerOpened");

    route.set("east", &group, r#"PUT  {"publishRateInMsgs":100000}"#);
    // A loaded subscription has no type until it has had a consumer.
    SHARED.java(format!("admin east unload {topic}"));
    route.shell.run(&cutover, 0);
    assert_eq!(route.show("east", &topic, "stats")["subscriptions"]["app"]["type"], "Shared");
}

#[test]
fn longer_ttl_of_a_topic_does_not_wait_behind_the_remotes_shorter_one() {
    let route = Route::west_only(&SHARED);
    let topic = route.with_backlog("t");
    let replicate = route.line("replicate", &route.all("--policies"));
    route.set("west", &topic, "POST messageTTL?messageTTL=7200 null");
    assert_eq!(settings(&route.shell.json(&replicate, 0), "waiting"), ["messageTTL"]);
    route.set("east", &route.space(), "POST messageTTL 3600");
    route.shell.run(&replicate, 0);
    assert_eq!(route.show("east", &topic, "messageTTL"), 7200);
}

#[test]
fn removed_value_does_not_return_to_its_origin_unless_that_was_emptied() {
    let route = Route::west_only(&SHARED);
    let (topic, space) = (route.with_backlog("t"), route.space());
    route.set("west", &space, "POST maxProducersPerTopic 5\nPOST permissions/a [\"consume\"]");
    route.set("west", &topic, "POST maxConsumers 7");
    let options = route.all("--policies --permissions");
    route.shell.run(&route.line("replicate", &options), 0);
    route.set("west", &space, "DELETE maxProducersPerTopic null\nDELETE permissions/a null");
    route.set("west", &topic, "DELETE maxConsumers null");
    let back = format!("replicate --from {} --to {} {options}", route.east, route.west);
    let expected = ["maxProducersPerTopic", "permission/a", "maxConsumersPerTopic"];
    assert_eq!(settings(&route.shell.json(&back, 0), "kept"), expected);
    assert_eq!(route.show("west", &space, "permissions"), json!({}));

    route.set("west", &topic, "DELETE ?force=true null");
    assert_eq!(settings(&route.shell.json(&back, 0), "copied"), ["maxConsumersPerTopic"]);

    // The second value is the one that came from west.
    for actions in [r#"["produce"]"#, r#"["consume"]"#] {
        route.set("east", &space, &format!("POST permissions/a {actions}"));
        route.shell.run(&back, 0);
        assert_eq!(route.show("west", &space, "permissions")["a"].to_string(), actions);
    }
}

#[test]
fn new_namespace_does_not_return_a_removed_tenant_administrator() {
    let route = Route::west_only(&SHARED);
    let tenant = format!("tenants/{}", route.tenant());
    let admins = |cluster: &str, roles: Value| {
        let record = json!({"allowedClusters": [cluster], "adminRoles": roles});
        route.set(cluster, &tenant, &format!("POST  {record}"));
    };
    route.with_backlog("t");
    admins("west", json!(["ops"]));
    let replicate = route.line("replicate", &route.all("--policies --permissions"));
    route.shell.run(&replicate, 0);
    admins("east", json!([]));
    route.set("west", &format!("{}2", route.space()), r#"PUT  {"replication_clusters":["west"]}"#);
    assert_eq!(settings(&route.shell.json(&replicate, 0), "kept"), ["tenantAdmin/ops"; 2]);
    assert_eq!(route.show("east", &tenant, "")["adminRoles"], json!([]));
}

#[test]
fn cutover_refuses_swapped_addresses_and_keeps_no_mistyped_selection() {
    let route = Route::west_only(&SHARED);
    let topic = route.with_backlog("t");
    route.shell.run(&route.line("replicate", &route.all("--policies --subscriptions")), 0);
    let swapped =
        format!("cutover --from {} --to {} {topic} --terminate --yes", route.east, route.west);
    let report = route.shell.json(&swapped, 1);
    assert!(text(&report["blockers"][0]["detail"]).contains("other direction"), "{report}");
    assert_eq!(route.show("east", &topic, "internalStats")["state"], "LedgerOpened");

    route.produce(&topic, 3..4);
    route
        .shell
        .run(&route.line("cutover", &format!("{topic} --subscription ap --subscription a*p")), 1);
    route.shell.run(&route.line("cutover", &topic), 0);
}

#[test]
#[ignore = "slow: .ci/full servers"]
fn default_retention_of_the_source_becomes_a_policy() {
    let clusters = Clusters::up(
        "--west-conf defaultRetentionTimeInMinutes=77 --west-conf defaultRetentionSizeInMB=-1",
    );
    let route = Route::west_only(&clusters);
    route.set("west", &route.space(), "DELETE retention null");
    route.with_backlog("t");
    route.shell.run(&route.line("replicate", &route.all("--policies --subscriptions")), 0);
    assert!(route.show("west", &route.space(), "retention").is_null());
    assert_eq!(route.show("east", &route.space(), "retention")["retentionTimeInMinutes"], 77);
}

#[test]
fn accepted_missing_topic_holds_no_policy_and_an_unselected_one_is_a_warning() {
    let route = Route::west_only(&SHARED);
    let (topic, other, space) =
        (route.with_backlog("t"), route.with_backlog("later"), route.space());
    route.set("west", &space, "POST messageTTL 86400");
    let selection = format!("{topic} {topic}-gone --policies --accept no-match");
    let report = route.shell.json(&route.line("cutover", &selection), 0);
    assert!(text(&report["warnings"][0]).contains(&other), "{report}");
    assert_eq!(route.show("east", &space, "messageTTL"), 86400);
}

#[test]
fn second_restore_removes_no_retention() {
    let route = Route::west_only(&SHARED);
    let (topic, space) = (route.with_backlog("t"), route.space());
    route.set("west", &space, "POST maxProducersPerTopic 5");
    route.set("west", &topic, &format!("POST retention {RETENTION}"));
    let back_up_and_restore = || {
        let back_up =
            format!("replicate --from {} --to backup {}", route.west, route.all("--policies"));
        route.shell.run(&back_up, 0);
        let restore =
            format!("replicate --from backup --to {} --all --restore --policies", route.east);
        route.shell.json(&restore, 0)
    };
    back_up_and_restore();
    route.set("west", &space, "DELETE maxProducersPerTopic null");
    route.set("west", &topic, "DELETE retention null");
    until("the removal", || route.show("west", &topic, "retention").is_null().then_some(()));
    assert_eq!(settings(&back_up_and_restore(), "kept"), ["retention"]);
    assert!(route.show("east", &space, "maxProducersPerTopic").is_null());
    assert_eq!(route.show("east", &topic, "retention")["retentionTimeInMinutes"], 600);
}

#[test]
fn remote_of_another_name_gets_no_policy() {
    let route = Route::west_only(&SHARED);
    let (_, space) = (route.with_backlog("t"), route.space());
    let check = route.line("check", &route.all("--policies"));
    route.shell.run(&check, 0);
    let said = route.shell.run(&check.replace("#east", "#est"), 1).concat();
    assert!(said.contains("knows no cluster est"), "{said}");
    let replicate = route.line("replicate", &route.all("--policies"));
    route.shell.run(&replicate, 0);
    route.set("west", &space, "POST maxProducersPerTopic 5");
    assert!(route.failure(&replicate.replace("#east", "#north")).contains("not to north"));
    assert!(route.show("east", &space, "maxProducersPerTopic").is_null());
}

#[test]
fn recreated_source_removes_nothing() {
    let route = Route::west_only(&SHARED);
    let (topic, space) = (route.with_backlog("t"), route.space());
    route.set("west", &space, "POST maxProducersPerTopic 5");
    route.set("west", &topic, &format!("POST retention {RETENTION}"));
    let replicate = route.line("replicate", &route.all("--policies"));
    route.shell.run(&replicate, 0);
    route.set("west", &topic, "DELETE ?force=true null");
    route.set("west", &space, "DELETE  null\nPUT  {\"replication_clusters\":[\"west\"]}");
    route.with_backlog("t");
    for _ in 0..2 {
        route.shell.run(&replicate, 1);
        assert_eq!(route.show("east", &space, "maxProducersPerTopic"), 5);
        assert_eq!(route.show("east", &topic, "retention")["retentionTimeInMinutes"], 600);
    }
}

#[test]
fn schemas_that_the_source_accepted_arrive_under_its_stricter_strategy() {
    let route = Route::west_only(&SHARED);
    let ([topic, taken], space) = (["t", "taken"].map(|it| route.topic(it)), route.space());
    route.set("west", &space, r#"PUT schemaCompatibilityStrategy "ALWAYS_COMPATIBLE""#);
    for (topic, schema) in
        [(&topic, "json"), (&topic, "string"), (&taken, "json"), (&taken, "json2")]
    {
        SHARED.java(format!("produce west {topic} --count 1 --schema {schema}"));
    }
    route.set("west", &space, r#"PUT schemaCompatibilityStrategy "FULL_TRANSITIVE""#);
    route.shell.run(&route.line("cutover", &format!("{topic} --policies --full")), 0);
    assert_eq!(route.show("east", &space, "schemaCompatibilityStrategy"), "FULL_TRANSITIVE");
    assert!(route.show("east", &topic, "schemaCompatibilityStrategy").is_null());

    route.set("east", &taken, "PUT  null");
    SHARED.java(format!("produce east {taken} --count 1 --schema string"));
    let said = route.failure(&route.line("replicate", &format!("{taken} --policies")));
    assert!(said.contains("rejected its schema"), "{said}");
}

#[test]
fn retention_below_the_remotes_quota_is_unlimited_until_its_own_quota_arrives() {
    let route = Route::new(&SHARED);
    let topic = route.with_backlog("t");
    let quota = |mb: u64| {
        let quota = json!({"limitSize": mb << 20, "policy": "producer_exception"});
        format!("POST {SIZE_QUOTA} {quota}")
    };
    let retention = |mb: i64| json!({"retentionTimeInMinutes": 600, "retentionSizeInMB": mb});
    route.set("east", &route.space(), &quota(100));
    route.set("west", &topic, &format!("{}\nPOST retention {}", quota(5), retention(50)));
    for _ in 0..2 {
        route
            .shell
            .run(&route.line("replicate", &format!("{topic} --policies --subscriptions")), 0);
        assert_eq!(route.show("east", &topic, "retention"), retention(-1));
    }
    route.shell.run(&route.line("cutover", &format!("{topic} --dry-run")), 0);
    route.shell.run(&route.line("cutover", &topic), 0);
    assert_eq!(route.show("east", &topic, "retention"), retention(50));
}

/// Sends requests to the admin API of a cluster with tokens.
pub(super) fn as_superuser<'a>(
    route: &'a Route<'_>,
) -> impl Fn(&str, &str, &str, &str) -> String + 'a {
    let login = format!("Authorization: Bearer {}", text(&route.clusters.java("token admin")));
    move |cluster, method, path, body| {
        let output = std::process::Command::new("curl")
            .args(["-sS", "--location-trusted", "--fail", "--noproxy", "*", "-X", method])
            .args(["-H", &login, "-H", "content-type: application/json", "-d", body])
            .arg(route.url(cluster, path))
            .output()
            .unwrap();
        assert!(output.status.success(), "{path}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }
}

fn tenant(cluster: &str, role: &str) -> String {
    json!({"allowedClusters": [cluster], "adminRoles": [role]}).to_string()
}

#[test]
#[ignore = "slow: .ci/full servers"]
fn default_retention_that_the_role_cannot_see_is_no_go_until_the_remote_has_a_retention() {
    let clusters = Clusters::up("--token --west-conf topicLevelPoliciesEnabled=false");
    let address = |cluster: &str| {
        let [broker, admin] = ["BROKER", "ADMIN"].map(|it| {
            clusters.servers.variable(&format!("{}_{it}", cluster.to_uppercase())).to_string()
        });
        format!("{broker}?admin={admin}&token=file:token#{cluster}")
    };
    let (west, east) = (address("west"), address("east"));
    let route = Route { namespace: "shop/eu".into(), west, east, ..Route::new(&clusters) };
    let curl = as_superuser(&route);
    for cluster in ["west", "east"] {
        curl(cluster, "PUT", "tenants/shop", &tenant(cluster, "migrator"));
    }
    curl("west", "PUT", "namespaces/shop/eu", r#"{"replication_clusters":["west"]}"#);
    route.with_holes();
    std::fs::write(route.shell.0.path().join("token"), text(&clusters.java("token migrator")))
        .unwrap();
    let cutover = route.line("cutover", "--match shop/* --policies");
    assert_eq!(settings(&route.shell.json(&cutover, 1), "unsupported"), ["retention"]);
    curl("east", "POST", "namespaces/shop/eu/retention", RETENTION);
    route.shell.run(&cutover, 0);
}

#[test]
#[ignore = "slow: .ci/full servers"]
fn tenant_administrator_migrates_through_a_proxy_to_two_brokers_with_tls() {
    let certificates = tempfile::tempdir().unwrap();
    crate::real::access::issue(certificates.path(), "authority");
    let directory = certificates.path().display();
    let clusters = Clusters::up(&format!("--token --tls {directory} --proxy west --second east"));
    let variable = |name| clusters.servers.variable(name);
    let route = Route {
        namespace: "shop/eu".into(),
        west: format!(
            "{}?admin={}&token=file:token&timeout=60#west",
            variable("WEST_PROXY"),
            variable("WEST_ADMIN")
        ),
        east: format!(
            "{}?admin={}&token=file:token&ca=file:{directory}/ca.pem&timeout=60#east",
            variable("EAST_BROKER_TLS"),
            variable("EAST_ADMIN_TLS")
        ),
        ..Route::new(&clusters)
    };
    let curl = as_superuser(&route);
    curl("west", "PUT", "tenants/shop", &tenant("west", "nobody"));
    curl(
        "west",
        "PUT",
        "namespaces/shop/eu",
        r#"{"replication_clusters":["west"],"message_ttl_in_seconds":3600}"#,
    );
    curl("west", "POST", "namespaces/shop/eu/permissions/migrator", r#"["consume"]"#);
    let topic = route.with_holes();
    curl("west", "POST", &format!("{topic}/retention"), RETENTION);
    std::fs::write(route.shell.0.path().join("token"), text(&clusters.java("token migrator")))
        .unwrap();

    let replicate = route.line("replicate", "--match shop/eu/* --policies --subscriptions");
    assert!(route.failure(&replicate).contains("make the role an administrator of the tenant"));
    curl("west", "POST", "tenants/shop", &tenant("west", "migrator"));
    assert!(route.failure(&replicate).contains("create a missing tenant"));
    curl("east", "PUT", "tenants/shop", &tenant("east", "migrator"));
    let _following = route.shell.spawn(&format!("{replicate} --follow"));
    route.arrive(&topic, 0..6);
    clusters.java(format!("admin east move {topic}"));
    route.produce(&topic, 6..8);

    let cutover = route.line("cutover", "--match shop/*");
    route.shell.run(&format!("{cutover} --policies --permissions --terminate --yes"), 0);
    assert_eq!(route.backlog_in_east(&topic, "app"), [1, 4, 5, 6, 7]);
    assert_eq!(curl("east", "GET", "namespaces/shop/eu/messageTTL", ""), "3600");
    assert!(curl("east", "GET", &format!("{topic}/retention"), "").contains("600"));
    assert!(curl("east", "GET", "namespaces/shop/eu/permissions", "").contains("migrator"));
}
