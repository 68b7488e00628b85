//! What a tenant administrator cannot see or set, on releases whose stats have fewer fields.

use std::path::Path;
use std::sync::LazyLock;

use georepl::Region;
use georepl::storage::Expected;
use georepl_tests::rig::text;
use serde_json::Value;

use super::Route;
use crate::real::{Clusters, DELETES_INACTIVE};

pub(super) static LTS: LazyLock<Clusters> = LazyLock::new(|| with_tokens("4.0.7", "4.0.7", ""));

/// Only west has batch-index acknowledgements, and only east has a default quota.
static UNEVEN: LazyLock<Clusters> = LazyLock::new(|| {
    let settings = "--west-conf acknowledgmentAtBatchIndexLevelEnabled=true \
        --east-conf backlogQuotaDefaultLimitGB=1 \
        --east-conf backlogQuotaDefaultRetentionPolicy=consumer_backlog_eviction";
    with_tokens("4.0.7", "4.0.7", settings)
});

/// georepl's role in both clusters.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Role {
    TenantAdmin,
    Superuser,
}

pub(super) fn with_tokens(west: &str, east: &str, options: &str) -> Clusters {
    Clusters::up(&format!(
        "--token --west-version {west} --east-version {east} {DELETES_INACTIVE} {options}"
    ))
}

impl<'a> Route<'a> {
    /// A namespace that only west has. The addresses have the default timeout.
    pub(super) fn with_role(clusters: &'a Clusters, role: Role) -> Self {
        let mut route = Self::west_only(clusters);
        let mut token = clusters.superuser_token.clone();
        if role == Role::TenantAdmin {
            for (cluster, method) in [("west", "POST"), ("east", "PUT")] {
                let request = format!(
                    r#"{method}  {{"allowedClusters":["{cluster}"],"adminRoles":["mover"]}}"#
                );
                route.set(cluster, &format!("tenants/{}", route.tenant()), &request);
            }
            token = text(&clusters.java("token mover"));
        }
        std::fs::write(route.shell.0.path().join("token"), token).unwrap();
        for address in [&mut route.west, &mut route.east] {
            *address = address.replace("timeout=60", "token=file:token");
        }
        route
    }

    /// Runs a command on the whole tenant, and looks for a phrase in its output.
    #[track_caller]
    fn expect(&self, command: &str, status: i32, phrase: &str) {
        let said = self.shell.run(self.line(command, &self.all("")).trim_end(), status).concat();
        assert!(said.contains(phrase), "{command}: {said}");
    }

    fn copy_tenant(&self) {
        self.shell.run(&self.line("replicate", &self.all("--policies --subscriptions")), 0);
    }
}

#[test]
fn check_grades_the_retention_that_the_remote_will_get() {
    let route = Route::with_role(&LTS, Role::TenantAdmin);
    route.with_backlog("t");
    route.copy_tenant();
    for (limit, phrase) in [(0, "has no retention"), (-1, "retains messages")] {
        let policy = format!(r#"{{"retentionTimeInMinutes":{limit},"retentionSizeInMB":{limit}}}"#);
        route.set("west", &route.space(), &format!("POST retention {policy}"));
        route.expect("check --policies --verbose", 0, &format!("the remote {phrase}"));
    }
}

#[test]
fn role_that_the_remote_lacks_is_named_until_it_has_a_grant() {
    let route = Route::with_role(&LTS, Role::TenantAdmin);
    let topic = route.with_backlog("t");
    route.set("west", &topic, r#"POST permissions/billing ["consume"]"#);
    route.expect("check --policies", 0, "lacks the grants of billing");
    route.copy_tenant();
    route.expect("cutover --rehearse", 1, "lacks the grants of billing");
    route.expect("cutover --policies --permissions", 0, "\nGO");
    assert_eq!(LTS.java(format!("consume billing@east {topic} app --count 3"))[2], 2);
}

#[test]
fn grant_of_a_mapped_namespace_names_the_topics_that_it_opens() {
    let route = Route::with_role(&LTS, Role::TenantAdmin);
    route.with_backlog("t");
    route.set("west", &route.space(), r#"POST permissions/billing ["consume"]"#);
    let shared = format!("{}/shared", route.tenant());
    route.set("east", &format!("namespaces/{shared}"), r#"PUT  {"replication_clusters":["east"]}"#);
    let options = format!("--policies --permissions --map {}={shared}", route.namespace);
    for command in ["check", "replicate"] {
        route.expect(&format!("{command} {options}"), 0, &format!("for all topics of {shared}"));
    }
}

#[test]
fn policy_that_needs_a_superuser_fails_until_one_has_set_it() {
    let route = Route::with_role(&LTS, Role::TenantAdmin);
    route.with_backlog("t");
    let policy = r#"POST delayedDelivery {"active":true,"tickTime":500}"#;
    route.set("west", &route.space(), policy);
    route.expect("check --policies", 1, "have a superuser set it");
    route.expect("replicate --policies --subscriptions", 1, "have a superuser set it");
    route.set("east", &route.space(), policy);
    route.expect("cutover", 0, "\nGO");
}

#[test]
fn topic_is_known_by_its_creation_time_although_its_stats_lack_that() {
    let route = Route::with_role(&LTS, Role::TenantAdmin);
    let (topic, west) = (route.with_backlog("t"), &route.west);
    route.shell.run(&format!("replicate --from {west} --to backup {topic} --subscriptions"), 0);
    route.copy_tenant();
    LTS.java(format!("admin east delete {topic}"));
    LTS.java(format!("admin east topic {topic}"));
    route.expect("replicate --subscriptions", 1, "was deleted or truncated at the remote");

    route.consume(&topic, "app --count 3");
    route.trim(&topic);
    let assert_refused = || {
        let said = route.failure(&format!("replicate --from backup --to {west} --all --restore"));
        assert!(said.contains("still has the topic that was backed up"), "{said}");
    };
    assert_refused();
    forget_creation_time(&route.shell.0.path().join("backup"));
    assert_refused();
}

#[test]
fn compacted_history_stays_a_backlog_where_the_remote_would_not_replay_it() {
    let route = Route::with_role(&LTS, Role::TenantAdmin);
    let topic = route.topic("table");
    LTS.java(format!("produce west {topic} --count 9 --key k%"));
    route.admin(format!("compact {topic}"));
    route.trim(&topic);
    route.admin(format!("subscribe {topic} view"));
    route.copy_tenant();
    route.expect("cutover --rehearse", 1, "3 entries of the compacted history");
    route.expect("cutover --accept would-repeat", 0, "\nGO");
    LTS.java(format!("admin east unload {topic}"));
    assert_eq!(route.deliveries("east", &topic, "view --compacted"), [6, 7, 8]);
}

/// Makes a backup of one topic look as if 0.1.3 had written it.
#[tokio::main]
async fn forget_creation_time(backup: &Path) {
    let region = Region::open(backup).await.unwrap();
    let store = region.store();
    let key = format!("subscriptions/{}/west", store.children("subscriptions").await.unwrap()[0]);
    let stored = store.get(&key).await.unwrap().unwrap();
    let mut record: Value = serde_json::from_slice(&stored.value).unwrap();
    record["topic"]["created_ms"] = 0.into();
    store.put(&key, record.to_string().into(), Expected::Version(stored.version)).await.unwrap();
}

#[test]
#[ignore = "slow: .ci/full releases"]
fn policies_that_keep_more_than_the_hidden_defaults_do_not_wait() {
    let route = Route::with_role(&UNEVEN, Role::TenantAdmin);
    route.with_backlog("t");
    route.set("west", &route.space(), r#"POST backlogQuota {"limitSize":5000000000,"policy":"producer_request_hold"}
        POST inactiveTopicPolicies {"inactiveTopicDeleteMode":"delete_when_no_subscriptions","maxInactiveDurationSeconds":9000,"deleteWhileInactive":true}"#);
    route.copy_tenant();
    let in_east = |policy| route.show("east", &route.space(), policy);
    assert_eq!(in_east("backlogQuotaMap")["destination_storage"]["limitSize"], 5_000_000_000_u64);
    assert_eq!(in_east("inactiveTopicPolicies")["maxInactiveDurationSeconds"], 9_000);
}

#[test]
#[ignore = "slow: .ci/full releases"]
fn retention_below_the_hidden_default_quota_does_not_turn_ready_into_no_go() {
    let route = Route::with_role(&UNEVEN, Role::TenantAdmin);
    route.set(
        "west",
        &route.with_backlog("t"),
        r#"POST retention {"retentionTimeInMinutes":100,"retentionSizeInMB":500}
        POST backlogQuota {"limitSize":200000000,"policy":"producer_exception"}"#,
    );
    route.copy_tenant();
    route.expect("cutover --wait", 0, "the remote keeps more");
}

#[test]
#[ignore = "slow: .ci/full releases"]
fn remote_without_batch_index_acknowledgements_is_not_ready_for_a_consumer_inside_a_batch() {
    for role in [Role::TenantAdmin, Role::Superuser] {
        let route = Route::with_role(&UNEVEN, role);
        let topic = route.with_backlog("t");
        UNEVEN.java(format!("produce west {topic} --from 3 --count 4 --batch 4"));
        route.copy_tenant();
        route.expect("cutover --rehearse", 0, "\nREADY");
        route.consume(&topic, "app --count 5");
        route.expect("cutover --rehearse", 1, "the remote would deliver the acknowledged part");
        route.expect("cutover", 1, "1 batches with their acknowledged messages");
        route.consume(&topic, "app --count 2");
        route.expect("cutover --wait", 0, "\nGO");
    }
}

#[test]
#[ignore = "slow: .ci/full releases"]
fn what_pulsar_2_10_cannot_show_is_refused_by_name() {
    let clusters = with_tokens("2.10.5", "4.0.7", "--transactions --conf systemTopicEnabled=true");
    let route = Route::with_role(&clusters, Role::TenantAdmin);
    route.admin(format!("retain {}", route.namespace));
    route.with_backlog("plain");
    let absent = format!("persistent://{}/plain-DLQ", route.namespace);
    route.set("west", &absent, r#"POST permissions/billing ["produce"]"#);
    route.expect("check --policies --permissions", 0, &format!("grants of billing on {absent}"));
    route.copy_tenant();
    route.expect("cutover --terminate --yes", 1, "Pulsar 2.10.5 cannot record");
    route.expect("cutover", 0, "\nGO");

    let table = route.with_backlog("table");
    clusters.java(format!("produce west {table} --key a"));
    route.admin(format!("compact {table}"));
    route.expect("check", 1, "Pulsar 2.10.5 does not report whether an entry filter");
    clusters.java(format!("begin west {}", route.topic("transactional")));
    route.expect("replicate", 1, "Pulsar 2.10.5 does not report open transactions");
}
