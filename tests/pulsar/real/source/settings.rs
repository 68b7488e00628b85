//! Broker settings and cluster versions that need a refusal, or a path of their own.

use std::fs;
use std::process::Command;

use georepl_tests::daemon::until;
use serde_json::{Value, json};

use super::{Route, rest};
use crate::real::{Clusters, SHARED};

const SHORT_LEDGERS: &str =
    "--conf managedLedgerMaxEntriesPerLedger=5 --conf managedLedgerMinLedgerRolloverTimeMinutes=0";

impl Route<'_> {
    /// Everything that a failed `replicate` has said.
    pub(super) fn refusal(&self, arguments: &str) -> String {
        self.shell.run(&self.line("replicate", arguments), 1).concat()
    }

    pub(super) fn back_up(&self, from: &str, directory: &str, status: i32) -> String {
        let selection = format!("--match {}/* --subscriptions --forward", self.namespace);
        self.shell
            .run(&format!("replicate --from {from} --to {directory} {selection}"), status)
            .concat()
    }
}

#[test]
fn consumer_limit_is_refused_by_name_and_a_dead_admin_host_is_skipped() {
    let mut route = Route::new(&SHARED);
    route.west = route.west.replace("admin=http://", "admin=http://127.0.0.1:1,");
    let topic = route.topic("t");
    route.produce(&topic, 0..2);
    route.admin(format!("max-consumers {} 1", route.namespace));
    until("the policy", || {
        let findings = route.shell.report(&format!("check --from {} {topic}", route.west));
        findings[0]["detail"].as_str()?.contains("maxConsumersPerTopic").then_some(())
    });
    assert!(route.refusal(&topic).contains("two consumers"));
}

#[test]
fn start_time_finds_the_messages_that_compaction_has_superseded() {
    let route = Route::new(&SHARED);
    let topic = route.topic("t");
    route.admin(format!("subscribe {topic} app"));
    let produce =
        |from| SHARED.java(format!("produce west {topic} --from {from} --count 3 --key a"));
    produce(0);
    produce(3);
    route.admin(format!("compact {topic}"));
    let published = SHARED.java(format!("read west {topic}"))[3]["publishTime"].as_u64().unwrap();
    let start = std::time::UNIX_EPOCH + std::time::Duration::from_millis(published);
    route.replicate(&format!("{topic} --start {}", humantime::format_rfc3339_millis(start)), 0);
    route.arrive(&topic, 3..6);
}

#[test]
fn messages_of_a_deleted_schema_arrive_without_one_also_through_a_backup() {
    let route = Route::new(&SHARED);
    let topic = route.topic("t");
    route.admin(format!("subscribe {topic} app"));
    SHARED.java(format!("produce west {topic} --count 2 --schema avro"));
    let admin = SHARED.servers.variable("WEST_ADMIN");
    rest("DELETE", &format!("{admin}/admin/v2/schemas/{}/t/schema", route.namespace), &Value::Null)
        .unwrap();
    SHARED.java(format!("produce west {topic} --from 2 --schema string"));
    route.back_up(&route.west, "backup", 0);
    let restore = format!("replicate --from backup --to {} --all --restore", route.east);
    route.shell.run(&format!("{restore} --map {0}/t={0}/restored", route.namespace), 0);
    route.replicate(&topic, 0);
    for topic in [topic.clone(), topic.replace("/t", "/restored")] {
        let read = SHARED.java(format!("read east {topic}"));
        assert_eq!(read[0]["value"], read[0]["payload"], "it is not decoded as a string");
        assert!(read[2]["value"].as_str().unwrap().starts_with("m-2-"), "{read}");
    }
}

#[test]
fn backup_of_a_restored_cluster_is_whole_and_one_that_omits_a_message_fails() {
    let route = Route::new(&SHARED);
    let topic = route.topic("t");
    route.admin(format!("subscribe {topic} app"));
    route.produce(&topic, 0..3);
    route.back_up(&route.west, "old/backup", 0);
    let restore = format!("replicate --from old/backup --to {} --all --restore", route.east);
    route.shell.run(&restore, 0);
    route.back_up(&route.east, "new/backup", 0);
    let [held, _] = route.shell.run(&format!("consume --region new/backup {topic}"), 0);
    assert_eq!(held.lines().count(), 3);

    route.produce(&topic, 3..4);
    SHARED.java(format!("produce west {topic} --from 4 --replicate-to none"));
    for _ in 0..2 {
        assert!(route.back_up(&route.west, "old/backup", 1).contains("the copy lacks entries"));
    }
    assert!(route.shell.run(&restore, 1).concat().contains("1 entries are newer than the restore"));
}

#[test]
fn messages_return_to_a_new_topic_of_the_cluster_that_they_came_from() {
    let route = Route::new(&SHARED);
    let topic = route.topic("t");
    route.admin(format!("subscribe {topic} app"));
    route.produce(&topic, 0..3);
    route.replicate(&format!("{topic} --subscriptions"), 0);
    route.admin(format!("delete {topic}"));
    let back =
        format!("replicate --from {} --to {} {topic} --subscriptions", route.east, route.west);
    route.shell.run(&format!("{back} --forward"), 0);
    assert_eq!(SHARED.java(format!("backlog west {topic} app")), json!([0, 1, 2]));
}

#[test]
fn verify_compares_partition_counts_and_schemas() {
    let route = Route::new(&SHARED);
    let root = format!("persistent://{}/t", route.namespace);
    route.admin(format!("partitioned {root} 1"));
    let verify = |status| route.shell.run(&route.line("verify", &root), status).concat();
    let plain = route.shell.run(&route.line("verify", &route.topic("plain")), 1).concat();
    assert!([plain, verify(1)].iter().all(|it| it.contains("does not have the topic")));
    route.replicate(&root, 0);
    assert!(verify(0).contains("no entries were compared"));
    SHARED.java(format!("admin east grow {root} 2"));
    SHARED.java(format!("produce west {root} --count 0 --schema string"));
    let said = verify(1);
    assert!(
        said.contains("1 partitions at the source and 2") && said.contains("versions [0]"),
        "{said}"
    );
}

#[test]
fn verify_fails_after_either_side_has_deleted_a_schema_that_copies_use() {
    for (side, expected) in [("WEST", "the source has deleted"), ("EAST", "deleted at the remote")]
    {
        let route = Route::new(&SHARED);
        let topic = route.topic("t");
        route.admin(format!("subscribe {topic} app"));
        let produce = |schema| SHARED.java(format!("produce west {topic} --schema {schema}"));
        produce("json");
        produce("json2");
        route.replicate(&topic, 0);
        let admin = SHARED.servers.variable(&format!("{side}_ADMIN"));
        let schema = format!("{admin}/admin/v2/schemas/{}/t/schema", route.namespace);
        rest("DELETE", &schema, &Value::Null).unwrap();
        route.admin(format!("unload {topic}"));
        produce("json");
        route.replicate(&topic, 0);
        let said = route.shell.run(&route.line("verify", &topic), 1).concat();
        assert!(said.contains(expected), "{said}");
    }
}

#[test]
fn remote_policies_that_refuse_or_blind_the_subscription_sync_are_named() {
    let route = Route::new(&SHARED);
    let (topic, namespace) = (route.topic("t"), &route.namespace);
    route.admin(format!("subscribe {topic} app"));
    route.post("east", &format!("namespaces/{namespace}/maxSubscriptionsPerTopic"), "1");
    assert!(route.shell.run(&route.line("check", &topic), 0).concat().contains("raise it to 2"));
    route.post("east", &format!("namespaces/{namespace}/maxSubscriptionsPerTopic"), "0");
    route.post(
        "east",
        &format!("namespaces/{namespace}/subscriptionTypesEnabled"),
        r#"["Shared"]"#,
    );
    route.produce(&topic, 0..3);
    route.replicate(&format!("{topic} --subscriptions"), 0);
    route.shell.run(&route.line("verify", &topic), 0);
    SHARED.java(format!("produce west {topic} --from 3 --delay 3600000"));
    route.produce(&topic, 4..5);
    let said = route.refusal(&format!("{topic} --subscriptions"));
    assert!(said.contains("subscription app: the topic allows only shared"), "{said}");
    let said = route.shell.run(&route.line("verify", &topic), 1).concat();
    assert!(said.contains("enable Exclusive") && !said.contains("missing"), "{said}");

    // A delayed message at the end is named within the default timeout too.
    SHARED.java(format!("produce west {topic} --from 5 --delay 3600000"));
    route.replicate(&topic, 0);
    let verify = route.line("verify", &topic).replace("&timeout=60#east", "#east");
    until("the policy's name", || {
        let output = route.shell.command(&verify).output().unwrap();
        String::from_utf8_lossy(&output.stderr).contains("enable Exclusive").then_some(())
    });
}

#[test]
fn backup_keeps_the_positions_of_unselected_subscriptions_and_of_a_deleted_topic() {
    let route = Route::new(&SHARED);
    let Route { west, east, shell, .. } = &route;
    let fill = |numbers, consumed: u64| {
        let topic = route.topic("t");
        route.admin(format!("subscribe {topic} app"));
        route.produce(&topic, numbers);
        SHARED.java(format!("consume west {topic} app --count {consumed}"));
        topic
    };
    let topic = fill(0..3, 2);
    route.back_up(west, "backup", 0);
    route.admin(format!("delete {topic}"));
    fill(3..6, 1);
    route.back_up(west, "backup", 1);
    shell.run(&format!("skip --region {west} {topic} --remote backup --gap --yes"), 0);
    route.back_up(west, "backup", 0);
    shell.run(&format!("replicate --from {west} --to backup {topic} --subscription typo"), 0);
    shell.run(&format!("replicate --from backup --to {east} --all --restore"), 0);
    assert_eq!(SHARED.java(format!("backlog east {topic} app")), json!([2, 4, 5]));
}

#[test]
fn backup_that_loses_a_backlog_to_its_ttl_or_its_retention_fails() {
    let route = Route::new(&SHARED);
    let (Route { west, east, shell, .. }, topic) = (&route, route.topic("t"));
    route.admin(format!("subscribe {topic} app"));
    for numbers in [0..3, 3..6] {
        route.produce(&topic, numbers);
        route.back_up(west, "backup", 0);
    }
    shell.run(&format!("topic retention --region backup {topic} --time 0s --yes"), 0);
    assert!(route.back_up(west, "backup", 1).contains("the backup's retention has deleted"));
    assert_eq!(route.failover(&topic)[0], Some(6));
    assert!(route.back_up(west, "recent --ttl 1ms", 1).contains("older than its TTL"));
    shell.run("replicate --from backup --to offsite --all --forward", 0);
    for from in ["backup", "offsite"] {
        let map = format!("--map {topic}={topic}-{from}");
        let said =
            route.failure(&format!("replicate --from {from} --to {east} --all --restore {map}"));
        assert!(said.contains("the backup's retention has deleted"), "{said}");
    }
    route.consume(&topic, "app --count 6");
    route.back_up(west, "backup", 0);
}

#[test]
fn retention_on_the_backup_of_a_compacted_topic_is_warned_of() {
    let route = Route::new(&SHARED);
    let (Route { west, east, shell, .. }, topic) = (&route, route.topic("t"));
    SHARED.java(format!("produce west {topic} --count 4 --key k%"));
    route.admin(format!("compact {topic}"));
    route.back_up(west, "backup", 0);
    route.produce(&topic, 4..5);
    assert!(!route.back_up(west, "backup", 0).contains("latest value"));
    shell.run(&format!("topic retention --region backup {topic} --time 0s --yes"), 0);
    route.produce(&topic, 5..6);
    route.back_up(west, "backup", 0);
    assert!(route.back_up(west, "backup", 0).contains("latest value"));
    let restore = format!("replicate --from backup --to {east} --all --restore");
    assert!(shell.run(&restore, 0).concat().contains("latest value"));
}

#[test]
fn topic_that_is_deleted_in_a_backup_leaves_no_schema_to_its_successor() {
    let route = Route::new(&SHARED);
    let (Route { west, shell, .. }, topic) = (&route, route.topic("t"));
    SHARED.java(format!("produce west {topic} --schema json"));
    route.back_up(west, "backup", 0);
    let url = format!(
        "{}/admin/v2/{}",
        SHARED.servers.variable("WEST_ADMIN"),
        topic.replacen("://", "/", 1)
    );
    super::rest("DELETE", &format!("{url}?force=true"), &json!(null)).unwrap();
    shell.run(&format!("topic delete --region backup {topic} --yes"), 0);
    route.produce(&route.topic("t"), 0..2);
    route.back_up(west, "backup", 0);
    route.restore_backup();
    assert_eq!(SHARED.java(format!("admin east schemas-of {topic}")), json!([]));
}

#[test]
fn subscription_before_the_first_ledger_keeps_the_compacted_history() {
    let route = Route::new(&SHARED);
    let topic = route.topic("t");
    SHARED.java(format!("produce west {topic} --count 4 --key k%"));
    route.admin(format!("compact {topic}"));
    route.trim(&topic);
    route.admin(format!("subscribe {topic} view"));
    SHARED.java(format!("admin east subscribe {topic} retains"));
    route.produce(&topic, 4..5);
    // A sync runs while the history is being copied.
    let copy = route.line("replicate", &format!("{topic} --subscriptions --rate 1"));
    route.shell.run(&copy, 0);
    assert_eq!(route.deliveries("east", &topic, "view --compacted"), [1, 2, 3, 4]);
    // The copy does not pause again for a later one.
    route.admin(format!("subscribe {topic} app"));
    assert!(route.shell.run(&copy, 0)[1].contains("has consumed the compacted history"));
    assert_eq!(SHARED.java(format!("backlog east {topic} app")), json!([1, 2, 3, 4]));
    SHARED.java(format!("consume east {topic} app --count 2"));
    assert!(route.refusal(&format!("{topic} --subscriptions")).contains("has acknowledged"));
}

#[test]
fn consumed_history_stays_known_while_its_subscription_is_not_selected() {
    let route = Route::new(&SHARED);
    let topic = route.topic("t");
    route.admin(format!("subscribe {topic} app"));
    SHARED.java(format!("produce west {topic} --count 4 --key k%"));
    route.consume(&topic, "app --count 4");
    route.replicate(&format!("{topic} --subscriptions"), 0);
    route.admin(format!("compact {topic}"));
    route.trim(&topic);
    route.replicate(&format!("{topic} --subscription other"), 0);
    let copy = route.line("replicate", &format!("{topic} --subscriptions"));
    assert_eq!(route.shell.run(&copy, 0)[1], "");
}

#[test]
fn reused_schema_version_is_looked_up_again_for_a_backup_and_for_pulsar() {
    let route = Route::new(&SHARED);
    let Route { west, east, shell, namespace, .. } = &route;
    let topic = route.topic("t");
    let strategy = format!("namespaces/{namespace}/schemaCompatibilityStrategy");
    let url = format!("{}/admin/v2/{strategy}", SHARED.servers.variable("EAST_ADMIN"));
    rest("PUT", &url, &json!("ALWAYS_COMPATIBLE")).unwrap();
    SHARED.java(format!("produce west {topic} --schema avro"));
    let following = [east, "backup"]
        .map(|to| shell.spawn(&format!("replicate --from {west} --to {to} {topic} --follow")));
    let caught_up = || {
        until("both remotes", || {
            let all = shell.report(&format!("why --region {west} {topic}"));
            (all[0]["backlog"] == 0 && all[1]["backlog"] == 0).then_some(())
        });
    };
    caught_up();
    let admin = SHARED.servers.variable("WEST_ADMIN");
    let schema = format!("{admin}/admin/v2/schemas/{namespace}/t/schema?force=true");
    rest("DELETE", &schema, &Value::Null).unwrap();
    SHARED.java(format!("produce west {topic} --from 1 --schema string"));
    caught_up();
    drop(following);
    let map = format!("--map {namespace}/t={namespace}/restored");
    shell.run(&format!("replicate --from backup --to {east} --all --restore {map}"), 0);
    for topic in [topic.clone(), topic.replace("/t", "/restored")] {
        let read = SHARED.java(format!("read east {topic}"));
        assert!(read[1]["value"].as_str().unwrap().starts_with("m-1-"), "{read}");
    }
}

#[test]
fn admin_api_of_another_cluster_is_refused_and_verify_needs_a_local_backlog() {
    let mut route = Route::new(&SHARED);
    let topic = route.topic("t");
    route.admin(format!("subscribe {topic} app"));
    route.produce(&topic, 0..2);
    SHARED.java(format!("admin east topic {topic}"));
    let [west, east] = ["WEST_ADMIN", "EAST_ADMIN"].map(|it| SHARED.servers.variable(it));
    route.east = route.east.replace(&east, &west);
    assert!(route.shell.run(&route.line("check", &topic), 1).concat().contains("same cluster"));
    assert!(route.refusal(&format!("{topic} --subscriptions")).contains("same cluster"));
    let missing = format!("{topic}2");
    route.admin(format!("partitioned {missing} 1"));
    for command in ["check", "replicate"] {
        assert!(route.failure(&route.line(command, &missing)).contains("same cluster"));
    }
    route.east = route.east.replace(&west, &east);
    route.replicate(&format!("{topic} --subscriptions"), 0);

    SHARED.java(format!("produce west {topic} --from 2 --replicate-to none"));
    route.refusal(&format!("{topic} --subscriptions"));
    assert_eq!(route.shell.json(&route.line("verify", &topic), 1)["topics"][0]["missing"], 1);
    let copy = format!("replicate --from {} --to copy {topic}", route.west);
    assert!(route.shell.run(&copy, 0)[1].contains("no complete backup"));
}

#[test]
fn forwarding_that_is_added_late_reports_what_was_skipped() {
    let route = Route::new(&SHARED);
    let topic = route.topic("t");
    // No option would have sent this one.
    SHARED.java(format!("produce west {topic} --replicate-to none"));
    route.replicate(&topic, 0);
    route.replicate(&format!("{topic} --forward"), 0);

    let topic = route.topic("u");
    route.shell.run(&format!("publish --region north {topic} --input lines"), 0);
    route.shell.run(&format!("replicate --from north --to {} {topic}", route.west), 0);
    route.replicate(&topic, 0);
    assert!(route.refusal(&format!("{topic} --forward")).contains("the copy lacks"));
}

#[test]
fn restore_refuses_a_backup_with_the_partitions_of_a_deleted_topic() {
    let route = Route::new(&SHARED);
    let Route { west, east, shell, namespace, .. } = &route;
    let (root, admin) =
        (format!("persistent://{namespace}/t"), SHARED.servers.variable("WEST_ADMIN"));
    route.admin(format!("partitioned {root} 2"));
    route.back_up(west, "backup", 0);
    let partitions = format!("{admin}/admin/v2/persistent/{namespace}/t/partitions?force=true");
    rest("DELETE", &partitions, &Value::Null).unwrap();
    route.admin(format!("partitioned {root} 1"));
    route.back_up(west, "backup", 0);
    let restore = format!("replicate --from backup --to {east} --all --restore");
    assert!(shell.run(&restore, 1).concat().contains("t-partition-1 on"));
    shell.run(&format!("topic delete --region backup {root}-partition-1 --yes"), 0);
    shell.run(&restore, 0);
    assert_eq!(SHARED.java(format!("admin east partitions-of {root}")), 1);
}

#[test]
fn second_restore_into_a_topic_with_only_other_messages_is_refused() {
    let route = Route::new(&SHARED);
    let topic = route.topic("t");
    route.produce(&topic, 0..3);
    route.back_up(&route.west, "backup", 0);
    let restore = format!("replicate --from backup --to {} --all --restore", route.east);
    route.shell.run(&restore, 0);
    SHARED.java(format!("admin east delete {topic}"));
    SHARED.java(format!("produce east {topic} --from 9"));
    assert!(route.shell.run(&restore, 1).concat().contains("none of the earlier restore"));
    assert_eq!(SHARED.numbers("east", &topic), [9]);
}

#[test]
fn backup_stores_an_omission_before_the_position_after_it() {
    let route = Route::new(&SHARED);
    let topic = route.topic("t");
    SHARED.java(format!("produce west {topic} --replicate-to none"));
    let line = format!("replicate --from {} --to backup {topic} --subscriptions", route.west);
    let following = route.shell.spawn(&format!("{line} --follow"));
    SHARED.java_until(format!("admin west internals {topic}"), |it| {
        it["cursors"]["georepl.backup"]["markDeletePosition"] == it["lastConfirmedEntry"]
    });
    drop(following);
    until("the gap", || {
        route.shell.run(&line, 1).concat().contains("the copy lacks").then_some(())
    });
}

#[test]
#[ignore = "slow: .ci/full servers"]
fn lost_ledger_and_evicted_backlog_are_gaps() {
    let clusters = Clusters::up(&format!(
        "{SHORT_LEDGERS} --conf autoSkipNonRecoverableData=true --conf preciseTimeBasedBacklogQuotaCheck=true \
         --conf backlogQuotaCheckIntervalInSeconds=1"
    ));
    let route = Route::new(&clusters);
    let topic = route.topic("lost");
    route.admin(format!("subscribe {topic} app"));
    (0..3).for_each(|ledger| route.produce(&topic, 5 * ledger..5 * ledger + 5));
    let second = &route.admin(format!("internals {topic}"))["ledgers"][1]["ledgerId"];
    let metadata = format!("zk://{}/ledgers", clusters.servers.variable("WEST_ZOOKEEPER"));
    route.shell.run(&format!("ledger delete --metadata {metadata} {second} --yes"), 0);
    route.admin(format!("unload {topic}"));
    assert!(route.refusal(&topic).contains("the source has lost the entries"));
    assert_eq!(route.operate(&format!("skip {topic} --gap --yes"), 0)["passed_over"], 5);
    route.replicate(&topic, 0);
    route.arrive(&topic, (0..5).chain(10..15));

    let route = Route::new(&clusters);
    let topic = route.topic("evicted");
    route.produce(&topic, 0..2);
    route.replicate(&topic, 0);
    let quota = r#"{"limitSize":-1,"limitTime":2,"policy":"consumer_backlog_eviction"}"#;
    route.post(
        "west",
        &format!("namespaces/{}/backlogQuota?backlogQuotaType=message_age", route.namespace),
        quota,
    );
    route.produce(&topic, 2..12);
    clusters.java_until(format!("admin west stats {topic}"), |it| {
        it["subscriptions"]["georepl.east"]["msgBacklog"] == 0
    });
    route.trim(&topic);
    route.produce(&topic, 12..13);
    assert!(route.refusal(&topic).contains("gap"));
}

#[test]
#[ignore = "slow: .ci/full servers"]
fn message_that_an_entry_filter_withholds_blocks_until_filters_are_accepted() {
    let directory = tempfile::tempdir().unwrap();
    let at = |name: &str| directory.path().join(name);
    // The class is in the rig's jar, which the broker has.
    fs::create_dir_all(at("nar/META-INF/services")).unwrap();
    fs::create_dir(at("filters")).unwrap();
    let definition = "name: addressed\ndescription: test\nentryFilterClass: Addressed\n";
    fs::write(at("nar/META-INF/services/entry_filter.yml"), definition).unwrap();
    let mut jar = Command::new("jar");
    assert!(
        jar.arg("-cf")
            .arg(at("filters/addressed.nar"))
            .arg("-C")
            .arg(at("nar"))
            .arg(".")
            .status()
            .unwrap()
            .success()
    );
    let clusters = Clusters::up(&format!(
        "--west-conf entryFilterNames=addressed --west-conf entryFiltersDirectory={} --west-conf narExtractionDirectory={}",
        at("filters").display(),
        at("unpacked").display()
    ));
    let mut route = Route::new(&clusters);
    let topics = ["middle", "end"].map(|name| route.topic(name));
    for topic in &topics {
        route.produce(topic, 0..2);
        clusters.java(format!("produce west {topic} --from 2 --count 2 --properties for=app"));
    }
    route.produce(&topics[0], 4..5);
    assert_eq!(route.refusal(&topics.join(" ")).matches(": not replicated").count(), 2);
    route.shell.run(&route.line("verify", &topics[1]), 1);
    let table = route.topic("table");
    clusters.java(format!("produce west {table} --key a --properties for=__compaction"));
    clusters.java(format!("produce west {table} --from 1 --key b"));
    route.admin(format!("compact {table}"));
    route.trim(&table);
    assert!(route.refusal(&table).contains("keeps compacted messages"));
    route.west = route.west.replace('#', "&accept-filtered=true#");
    route.replicate(&topics.join(" "), 0);
    route.arrive(&topics[0], [0, 1, 4]);
    route.arrive(&topics[1], 0..2);
    route.shell.run(&route.line("verify", &topics.join(" ")), 0);
}

#[test]
#[ignore = "slow: .ci/full servers"]
fn blue_green_migration_of_the_source_is_named() {
    let clusters = Clusters::up("--west-conf clusterMigrationCheckDurationSeconds=1");
    let route = Route::new(&clusters);
    let topic = route.topic("t");
    route.produce(&topic, 0..2);
    let mut following = route.shell.spawn(&route.line("replicate", &format!("{topic} --follow")));
    route.arrive(&topic, 0..2);
    let [broker, admin] = ["EAST_BROKER", "EAST_ADMIN"].map(|it| clusters.servers.variable(it));
    let green = json!({ "brokerServiceUrl": broker, "serviceUrl": admin }).to_string();
    route.post("west", "clusters/west/migrate?migrated=true", &green);
    assert!(following.says("blue-green").contains(&broker));
    drop(following);
    let said = route.refusal(&topic);
    assert!(said.contains("blue-green"), "{said}");
}

#[test]
#[ignore = "needs Pulsar 5: .ci/full servers"]
fn pulsar_5_names_its_scalable_topics_and_takes_a_replicators_schemas() {
    let clusters = Clusters::up("--west-version 5.0.1");
    let route = Route::new(&clusters);
    let (Route { namespace, west, east, .. }, topic) = (&route, route.topic("t"));
    route.post("west", &format!("namespaces/{namespace}/isAllowAutoUpdateSchema"), "false");
    clusters.java(format!("produce east {topic} --count 2 --schema avro"));
    for command in ["check", "replicate"] {
        route.shell.run(&format!("{command} --from {east} --to {west} {topic}"), 0);
    }
    assert_eq!(route.admin(format!("schemas-of {topic}")).as_array().unwrap().len(), 1);

    let admin = clusters.servers.variable("WEST_ADMIN");
    rest("PUT", &format!("{admin}/admin/v2/scalable/{namespace}/s"), &Value::Null).unwrap();
    let said = route.refusal(&format!("--match {namespace}/*"));
    assert!(said.contains(&format!("topic://{namespace}/s is a scalable topic")), "{said}");
    assert!(route.refusal(&format!("persistent://{namespace}/s")).contains("is a scalable topic"));

    let hidden = format!("persistent://{namespace}/s");
    clusters.java(format!("produce east {hidden}"));
    for command in ["check", "replicate"] {
        let said = route.failure(&format!("{command} --from {east} --to {west} {hidden}"));
        assert!(said.contains("the remote has the scalable topic"), "{said}");
    }

    let migrated = route.topic("migrated");
    route.produce(&migrated, 0..2);
    let mut following =
        route.shell.spawn(&route.line("replicate", &format!("{migrated} --follow")));
    route.arrive(&migrated, 0..2);
    route.post("west", &format!("scalable/{namespace}/migrated/migrate?force=true"), "");
    following.says("is a scalable topic");
    following.stop();
    for line in [format!("why --region {west} {migrated}"), route.line("verify", &migrated)] {
        assert!(route.failure(&line).contains("is a scalable topic"));
    }
    route.shell.run(&format!("remote remove --region {west} east {migrated} --yes"), 0);
}

#[test]
fn interrupted_run_fails_although_it_has_no_backlog() {
    let mut route = Route::new(&SHARED);
    let topic = route.topic("t");
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let admin = format!("http://{}", silent.local_addr().unwrap());
    route.east = route.east.replace(&SHARED.servers.variable("EAST_ADMIN"), &admin);
    let mut running = route.shell.spawn(&route.line("replicate", &topic));
    let _request = silent.accept().unwrap();
    running.signal("INT");
    running.says("interrupted before");
}

#[test]
fn backup_and_restore_fail_if_a_subscription_would_lack_its_backlog() {
    let route = Route::new(&SHARED);
    let topic = route.topic("t");
    // An application may use this name, too.
    route.admin(format!("subscribe {topic} georepl.audit"));
    route.produce(&topic, 0..4);
    assert!(route.back_up(&route.west, "late --start latest", 1).contains("lacks up to 4 entries"));
    route.produce(&topic, 4..5);
    route.back_up(&route.west, "late", 1);
    for to in ["earliest", "latest"] {
        let seek = format!("seek --region {} --remote late {topic} --to {to} --yes", route.west);
        route.shell.run(&seek, 0);
    }
    assert!(route.back_up(&route.west, "late", 1).contains("the backup lacks"));
    route.back_up(&route.west, "backup", 0);
    let restore = format!("replicate --from backup --to {} --all --restore", route.east);
    route.shell.run(&restore, 0);
    SHARED.java(format!("consume east {topic} georepl.audit --count 3"));
    assert!(route.shell.run(&restore, 1).concat().contains("deliver 2 of the 5 entries"));
}

#[test]
fn restore_keeps_consumed_messages_out_of_the_backlog_quota() {
    let route = Route::new(&SHARED);
    let (Route { east, namespace, shell, .. }, topic) = (&route, route.topic("t"));
    route.admin(format!("subscribe {topic} app"));
    SHARED.java(format!("produce west {topic} --count 40 --size 5000"));
    SHARED.java(format!("consume west {topic} app --count 38"));
    route.back_up(&route.west, "backup", 0);
    let quota = r#"{"limitSize":50000,"limitTime":-1,"policy":"producer_exception"}"#;
    route.post("east", &format!("namespaces/{namespace}/backlogQuota"), quota);
    shell.run(&format!("replicate --from backup --to {east} --all --restore --rate 10"), 0);
    assert_eq!(SHARED.java(format!("backlog east {topic} app")), json!([38, 39]));
}

#[test]
fn verify_names_a_dispatch_rate_that_outlasts_its_timeout() {
    let route = Route::new(&SHARED);
    let topic = route.topic("t");
    route.produce(&topic, 0..3);
    let rate = r#"{"dispatchThrottlingRateInMsg":1,"dispatchThrottlingRateInByte":-1,"ratePeriodInSecond":3600}"#;
    route.post("east", &format!("namespaces/{}/dispatchRate", route.namespace), rate);
    route.replicate(&topic, 0);
    let verify = route.line("verify", &topic).replace("timeout=60#east", "timeout=2#east");
    until("the policy's name", || {
        let output = route.shell.command(&verify).output().unwrap();
        assert!(!output.status.success());
        String::from_utf8_lossy(&output.stderr).contains("dispatchRate").then_some(())
    });
}

#[test]
#[ignore = "slow: .ci/full servers"]
fn lazy_cursor_recovery_hides_no_anchor_and_no_subscription() {
    let clusters = Clusters::up("--conf lazyCursorRecovery=true");
    let route = Route::new(&clusters);
    let topic = route.topic("t");
    let migrate = format!("{topic} --subscriptions");
    route.admin(format!("subscribe {topic} app"));
    route.produce(&topic, 0..4);
    route.replicate(&migrate, 0);
    clusters.java(format!("admin east unload {topic}"));
    clusters.java(format!("consume west {topic} app --count 2"));
    route.replicate(&migrate, 0);
    assert_eq!(clusters.java(format!("backlog east {topic} app")), json!([2, 3]));

    route.produce(&topic, 4..5);
    until("a load that hides the subscriptions", || {
        route.admin(format!("unload {topic}"));
        let stats = route.admin(format!("stats {topic}"));
        stats["subscriptions"].as_object()?.is_empty().then_some(())
    });
    clusters.java_until(format!("admin west internals {topic}"), |it| {
        it["cursors"].as_object().is_some_and(|it| it.len() == 2)
    });
    assert_eq!(route.why(&topic)["backlog"], 1);
    let checked = route.shell.run(&route.line("check", &topic), 0).concat();
    for said in [checked, route.refusal(&migrate), route.why(&topic).to_string()] {
        assert!(said.contains("lazyCursorRecovery"), "{said}");
    }
    route.back_up(&route.west, "backup", 1);
    let restore = format!("replicate --from backup --to {} --all --restore", route.east);
    let said = route.failure(&format!("{restore} --map {0}/t={0}/restored", route.namespace));
    assert!(said.contains("the last backup failed"), "{said}");
}

#[test]
fn migration_and_restore_report_what_the_remote_is_about_to_delete() {
    let route = Route::new(&SHARED);
    let Route { east, namespace, shell, .. } = &route;
    let [migrated, restored, unretained] =
        ["migrated", "restored", "unretained"].map(|it| route.topic(it));
    for topic in [&migrated, &restored] {
        route.admin(format!("subscribe {topic} app"));
        route.produce(topic, 0..3);
    }
    route.produce(&unretained, 0..3);
    route.back_up(&route.west, "backup", 0);
    let restore = |topic| format!("replicate --from backup --to {east} {topic} --restore");
    let admin = SHARED.servers.variable("EAST_ADMIN");
    rest("DELETE", &format!("{admin}/admin/v2/namespaces/{namespace}/retention"), &Value::Null)
        .unwrap();
    assert!(shell.run(&restore(&unretained), 0).concat().contains("set a retention now"));

    // The broker expires messages only every few minutes.
    route.post("east", &format!("namespaces/{namespace}/messageTTL"), "1");
    for line in
        [route.line("replicate", &format!("{migrated} --subscriptions")), restore(&restored)]
    {
        let said = until("the backlog to be older", || {
            let output = shell.command(&line).output().unwrap();
            (!output.status.success()).then(|| String::from_utf8_lossy(&output.stderr).into_owned())
        });
        assert!(said.contains("TTL"), "{said}");
    }
    for (region, topic) in [(&*route.west, &migrated), ("backup", &restored)] {
        assert!(shell.run(&format!("why --region {region} {topic}"), 1).concat().contains("TTL"));
    }
}

#[test]
fn topic_whose_name_the_admin_api_reserves_is_created_by_its_producer() {
    let route = Route::new(&SHARED);
    let topic = format!("persistent://{}/by-partition-key", route.namespace);
    route.admin(format!("retain {}", route.namespace));
    route.produce(&topic, 0..2);
    route.replicate(&topic, 0);
    assert_eq!(SHARED.numbers("east", &topic), [0, 1]);
}

#[test]
fn topic_is_not_copied_into_itself() {
    let mut route = Route::new(&SHARED);
    let topic = SHARED.topic(&route.namespace, "t");
    SHARED.java(format!("produce east {topic} --count 3"));
    route.west = route.east.replace("#east", "#west");
    for command in ["check", "replicate"] {
        let said = route.shell.run(&route.line(command, &topic), 1).concat();
        assert!(said.contains("copied into itself"), "{said}");
    }
    assert_eq!(SHARED.numbers("east", &topic), [0, 1, 2]);
}
