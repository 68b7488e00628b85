//! After GO, both clusters deliver the same messages. The brokers have Pulsar's defaults.

use georepl_tests::daemon::{Daemon, HTTP, until};
use serde_json::json;

use super::Route;
use crate::real::{Clusters, DEFAULTS, TRANSACTIONAL};

impl Route<'_> {
    fn copy_all(&self) {
        self.replicate(&format!("--match {}/* --policies --subscriptions", self.namespace), 0);
    }

    /// A command from east to west.
    pub(super) fn back(&self, command: &str) -> String {
        format!("{command} --from {} --to {} --match {}/*", self.east, self.west, self.namespace)
    }

    #[track_caller]
    fn both_deliver(&self, topic: &str, subscription: &str, expected: &[u64]) {
        for cluster in ["west", "east"] {
            assert_eq!(self.deliveries(cluster, topic, subscription), expected, "{cluster}");
        }
    }

    /// Three keys with three values each, which `view` has read from the compacted ledger.
    fn table_with_view(&self) -> String {
        let topic = self.topic("table");
        self.admin(format!("subscribe {topic} view"));
        self.put(&topic, 0, 9);
        self.admin(format!("compact {topic}"));
        self.consume(&topic, "view --count 3 --compacted");
        topic
    }

    fn put(&self, topic: &str, from: u64, count: u64) {
        self.clusters.java(format!("produce west {topic} --from {from} --count {count} --key k%"));
    }
}

#[test]
fn partly_acknowledged_batches_are_carried_past_markers_delays_and_limits() {
    let route = Route::new(&TRANSACTIONAL);
    let topic = route.topic("t");
    route.admin(format!("subscribe {topic} app"));
    let java = |line: &str| TRANSACTIONAL.java(line.replace("TOPIC", &topic));
    java("produce west TOPIC --from 9000 --delay 3600000");
    java("produce west TOPIC --count 140 --batch 70");
    route.consume(&topic, "app --count 140 --leave 7,69,70");
    for line in ["begin west TOPIC --from 500", "abort west TOPIC", "produce west TOPIC --from 140"]
    {
        java(line);
    }
    route.set("west", &route.space(), "POST maxUnackedMessagesPerConsumer 1");
    route.copy_all();
    assert_eq!(route.blocked(" --dry-run"), ["would-repeat"]);
    for options in ["", "", " --dry-run"] {
        assert!(route.cutover(options, 0).to_string().contains("when it unloads a topic"));
    }
    route.copy_all();
    route.both_deliver(&topic, "app", &[9000, 7, 69, 70, 140]);
}

#[test]
fn batch_of_which_the_remote_has_consumed_the_other_part_is_no_go() {
    let route = Route::new(&DEFAULTS);
    let topic = route.topic("t");
    route.admin(format!("subscribe {topic} app"));
    DEFAULTS.java(format!("produce west {topic} --count 4 --batch 4"));
    route.consume(&topic, "app --count 4 --leave 0,1");
    route.copy_all();
    DEFAULTS.java(format!("consume east {topic} app --count 2"));
    assert_eq!(route.blocked(""), ["would-lose"]);
}

#[test]
fn restore_has_the_individual_acknowledgements_and_says_what_may_repeat() {
    let route = Route::new(&DEFAULTS);
    let topic = route.topic("t");
    route.admin(format!("subscribe {topic} app"));
    DEFAULTS.java(format!("produce west {topic} --count 9 --batch 3"));
    route.consume(&topic, "app --count 9 --leave 1");
    route.back_up(&route.west, "backup", 0);
    let said = route
        .shell
        .run(&format!("replicate --from backup --to {} --all --restore", route.east), 0)
        .concat();
    assert!(said.contains("app may repeat up to 2 messages"), "{said}");
    assert_eq!(route.deliveries("east", &topic, "app"), [0, 1, 2]);
}

#[test]
fn remote_is_compacted_as_far_as_the_source() {
    let route = Route::west_only(&DEFAULTS);
    let topic = route.table_with_view();
    route.put(&topic, 9, 4);
    route.copy_all();
    route.cutover("", 0);
    route.both_deliver(&topic, "view --compacted", &[6, 7, 8, 9, 10, 11, 12]);
}

#[test]
fn later_compaction_is_evened_out_only_where_the_source_compacts_by_itself() {
    let route = Route::west_only(&DEFAULTS);
    let topic = route.table_with_view();
    route.put(&topic, 9, 1);
    route.copy_all();
    route.admin(format!("compact {topic}"));
    route.put(&topic, 10, 1);
    assert_eq!(route.blocked(""), ["would-repeat"]);
    route.set("west", &route.space(), "PUT compactionThreshold 1000000");
    route.cutover("", 0);
    route.both_deliver(&topic, "view --compacted", &[8, 9, 10]);
}

#[test]
fn trimmed_history_reaches_only_consumers_with_read_compacted() {
    let route = Route::west_only(&DEFAULTS);
    let topic = route.topic("table");
    route.put(&topic, 0, 9);
    route.admin(format!("compact {topic}"));
    route.trim(&topic);
    for name in ["app", "view"] {
        route.admin(format!("subscribe {topic} {name}"));
    }
    route.put(&topic, 9, 1);
    route.copy_all();
    route.back_up(&route.west, "backup", 0);
    route.cutover("", 0);
    route.both_deliver(&topic, "app", &[9]);
    route.both_deliver(&topic, "view --compacted", &[6, 7, 8, 9]);

    DEFAULTS.java(format!("admin east delete {topic}"));
    let said = route
        .shell
        .run(&format!("replicate --from backup --to {} --all --restore", route.east), 0)
        .concat();
    assert!(said.contains("app may repeat up to 4 messages"), "{said}");
}

#[test]
fn history_outlasts_a_kill_and_a_trim_right_after_its_copies_are_acknowledged() {
    let mut route = Route::west_only(&DEFAULTS);
    let (link, topic) = (route.east_admin_link(), route.topic("table"));
    route.put(&topic, 0, 9);
    route.admin(format!("compact {topic}"));
    route.trim(&topic);
    route.admin(format!("subscribe {topic} view"));
    route.put(&topic, 9, 1);

    link.intercept(super::fail_after_expiry());
    let follow = format!("{topic} --policies --subscriptions --follow");
    let following = route.shell.spawn(&route.line("replicate", &follow));
    let internals = format!("admin east internals {topic}");
    DEFAULTS.java_until(&internals, |it| {
        it["cursors"]["view"]["markDeletePosition"].as_str().is_some_and(|it| !it.ends_with(":-1"))
    });
    drop(following);
    DEFAULTS.java_until(&internals, |it| {
        route.post("east", &format!("persistent/{}/table/trim", route.namespace), "");
        it["numberOfEntries"] == 0
    });
    link.intercept(|_| None);

    route.cutover("", 0);
    route.both_deliver(&topic, "view --compacted", &[6, 7, 8, 9]);
}

#[test]
fn position_inside_a_batch_of_the_trimmed_history_is_carried_or_named() {
    let route = Route::west_only(&DEFAULTS);
    let topic = route.topic("table");
    for messages in
        ["--count 3 --key a%", "--from 3 --count 5 --key k%", "--from 8 --count 1 --key k1"]
    {
        DEFAULTS.java(format!("produce west {topic} {messages} --batch 9"));
    }
    route.admin(format!("compact {topic}"));
    route.trim(&topic);
    for (name, count) in [("first", 1), ("middle", 4), ("last", 5)] {
        route.admin(format!("subscribe {topic} {name}"));
        route.consume(&topic, &format!("{name} --count {count} --compacted --cumulative"));
    }
    route.copy_all();
    assert_eq!(route.blocked(""), ["unchecked"]);
    route.admin(format!("unsubscribe {topic} first"));
    route.cutover("", 0);
    route.both_deliver(&topic, "middle --compacted", &[6, 8]);
    route.both_deliver(&topic, "last --compacted", &[8]);
}

#[test]
fn first_compaction_after_the_copy_keeps_every_key_at_the_remote() {
    let route = Route::west_only(&DEFAULTS);
    let topic = route.topic("table");
    route.put(&topic, 0, 9);
    route.copy_all();
    route.admin(format!("compact {topic}"));
    // Version 0.1.2 has created the cursor like this.
    DEFAULTS.java(format!("admin east subscribe {topic} __compaction"));
    assert!(route.cutover("", 1).to_string().contains("their keys would vanish"));
    DEFAULTS.java(format!("admin east unsubscribe {topic} __compaction"));
    route.cutover("", 0);
    DEFAULTS.java(format!("admin east compact {topic}"));
    route.trim_in("east", &topic);
    assert_eq!(
        DEFAULTS.java(format!("table east {topic}")),
        DEFAULTS.java(format!("table west {topic}"))
    );

    // Both clusters have only the compacted ledger for a new subscription.
    route.trim(&topic);
    route.put(&topic, 9, 1);
    route.copy_all();
    route.admin(format!("subscribe {topic} view"));
    route.cutover("", 0);
    route.both_deliver(&topic, "view --compacted", &[6, 7, 8, 9]);
}

#[test]
#[ignore = "slow: .ci/full servers"]
fn cut_over_waits_for_a_throttled_history_and_reads_all_of_it() {
    let route = Route::west_only(&DEFAULTS);
    let topic = route.topic("table");
    for key in ["a", "b", "c"] {
        DEFAULTS.java(format!("produce west {topic} --count 3 --key {key}% --batch 3"));
    }
    route.admin(format!("compact {topic}"));
    route.trim(&topic);
    route.admin(format!("subscribe {topic} app"));
    let rate = json!({ "dispatchThrottlingRateInMsg": 1, "dispatchThrottlingRateInByte": -1, "ratePeriodInSecond": 1 });
    route.set("west", &route.space(), &format!("POST subscriptionDispatchRate {rate}"));
    let follow = format!("{topic} --policies --subscriptions --follow");
    let _following = route.shell.spawn(&route.line("replicate", &follow));
    route.until_reason(&topic, "owned-elsewhere");
    route.cutover("", 0);
}

#[test]
#[ignore = "slow: .ci/full servers"]
fn dispatch_rate_only_slows_the_cut_over() {
    let mut route = Route::new(&DEFAULTS);
    let topic = route.topic("t");
    route.admin(format!("subscribe {topic} app"));
    DEFAULTS.java(format!("produce west {topic} --count 5050 --batch 50"));
    route.copy_all();
    let rate = json!({ "dispatchThrottlingRateInMsg": 700, "dispatchThrottlingRateInByte": -1, "ratePeriodInSecond": 1 });
    route.set("west", &route.space(), &format!("POST subscriptionDispatchRate {rate}"));
    let address = |name| DEFAULTS.servers.variable(name);
    route.west =
        format!("{}?admin={}&timeout=4#west", address("WEST_BROKER"), address("WEST_ADMIN"));
    route.cutover("", 0);
}

#[test]
fn way_back_waits_until_the_old_anchor_cannot_fill_a_quota() {
    let route = Route::new(&DEFAULTS);
    let topic = route.with_backlog("t");
    route.cutover("", 0);
    route.admin(format!("quota {} 100000", route.namespace));
    let said = route.failure(&route.back("replicate"));
    assert!(said.contains("delete it there with georepl remote remove"), "{said}");
    assert!(route.show("east", &topic, "stats")["subscriptions"]["georepl.west"].is_null());
    route.shell.run(&format!("remote remove east {topic} --region {} --yes", route.west), 0);
    route.shell.run(&route.back("replicate"), 0);
}

#[test]
fn second_migration_continues_after_the_first_ones_copies() {
    let route = Route::new(&DEFAULTS);
    let topic = route.with_holes();
    let clean_up = |region, remote| {
        route.shell.run(&format!("remote remove {remote} {topic} --region {region} --yes"), 0)
    };
    route.cutover("", 0);
    clean_up(&route.west, "east");
    DEFAULTS.java(format!("produce east {topic} --from 6"));
    route.shell.run(&route.back("cutover"), 0);
    clean_up(&route.east, "west");
    route.consume(&topic, "app --count 2");
    route.produce(&topic, 7..8);
    route.copy_all();
    route.cutover("", 0);
    route.both_deliver(&topic, "app", &[5, 6, 7]);

    // An anchor that has sent more since then is missed, once the source has trimmed what that has sent.
    route.copy_all();
    clean_up(&route.west, "east");
    route.admin(format!("clear {topic} app"));
    route.trim(&topic);
    assert!(route.failure(&route.line("replicate", &topic)).contains("--gap"));
}

#[test]
#[ignore = "slow: .ci/full servers"]
fn keyless_messages_that_only_the_source_keeps_are_no_go() {
    let clusters = Clusters::up("--heap 320 --west-conf topicCompactionRetainNullKey=true");
    let route = Route::new(&clusters);
    let topic = route.with_backlog("table");
    route.put(&topic, 100, 3);
    route.admin(format!("compact {topic}"));
    assert!(route.cutover("", 1).to_string().contains("messages without a key"));
}

#[test]
fn unload_of_a_topic_that_was_trimmed_before_its_anchor_is_no_gap() {
    let route = Route::west_only(&DEFAULTS);
    let topic = route.topic("t");
    route.produce(&topic, 0..3);
    route.trim(&topic);
    route.copy_all();
    route.admin(format!("unload {topic}"));
    route.cutover("", 0);
}

#[test]
fn table_with_another_value_at_the_remote_is_no_go() {
    let route = Route::new(&DEFAULTS);
    let topic = route.topic("table");
    DEFAULTS.java(format!("produce west {topic} --count 9 --key k% --batch 9 --compression zstd"));
    DEFAULTS.java(format!("produce west {topic} --null --key k1"));
    route.admin(format!("compact {topic}"));
    route.cutover("", 0);
    DEFAULTS.java(format!("produce east {topic} --from 100 --key k0"));
    assert_eq!(route.blocked(""), ["differs"]);
}

#[test]
fn move_back_repeats_nothing_that_the_new_cluster_has_consumed_and_trimmed() {
    let route = Route::west_only(&DEFAULTS);
    let topic = route.with_holes();
    route.copy_all();
    route.cutover("", 0);
    route.shell.run(&format!("remote remove east {topic} --region {} --yes", route.west), 0);
    DEFAULTS.java(format!("consume east {topic} app --count 3"));
    route.trim_in("east", &topic);
    DEFAULTS.java(format!("admin east subscribe {topic} new"));
    DEFAULTS.java(format!("produce east {topic} --from 6 --count 2"));
    route.shell.run(&route.back("replicate --policies --subscriptions"), 0);
    route.shell.run(&route.back("cutover"), 0);
    route.both_deliver(&topic, "app", &[6, 7]);
    route.both_deliver(&topic, "new", &[6, 7]);
}

#[test]
fn move_back_keeps_the_backlog_that_the_new_cluster_has_lost() {
    let route = Route::new(&DEFAULTS);
    let topic = route.with_holes();
    route.cutover("", 0);
    for command in ["delete TOPIC", "subscribe TOPIC app"] {
        DEFAULTS.java(format!("admin east {}", command.replace("TOPIC", &topic)));
    }
    route.shell.run(&route.back("replicate --subscriptions"), 0);
    let said = route.failure(&route.back("cutover"));
    assert!(said.contains("3 earlier entries"), "{said}");
    assert_eq!(route.deliveries("west", &topic, "app"), [1, 4, 5]);
}

#[test]
fn consumer_that_is_ahead_in_two_way_replication_is_no_problem() {
    let route = Route::new(&DEFAULTS);
    let topic = route.with_backlog("t");
    route.copy_all();
    route.consume(&topic, "app --count 2");
    let _following = route.shell.spawn(&route.back("replicate --subscriptions --follow"));
    let status = format!("status --region {} {topic}", route.east);
    until("the sync", || {
        let report = route.shell.report(&status);
        (report["topics"][0]["cursors"][0]["subscriptions"][0]["would_skip"] == 2).then_some(())
    });
    route.shell.run(&status, 0);
}

#[test]
fn anchor_does_not_fill_a_quota_that_blocks_the_sources_producers() {
    let mut route = Route::new(&DEFAULTS);
    let topic = route.topic("t");
    route.admin(format!("retain {}", route.namespace));
    DEFAULTS.java(format!("produce west {topic} --count 20 --size 1000"));
    route.admin(format!("quota {} 10000", route.namespace));
    for command in ["check", "replicate", "cutover"] {
        let said = route.failure(&route.line(command, &topic));
        assert!(said.contains("accept-quota=true"), "{said}");
    }
    assert_eq!(route.admin(format!("stats {topic}"))["subscriptions"], json!({}));

    route.replicate(&format!("{topic} --start latest"), 0);
    let seek = format!("seek {topic} --to earliest --yes");
    let said = route.failure(&format!("{seek} --region {} --remote east", route.west));
    assert!(said.contains("accept-quota=true"), "{said}");
    route.west = route.west.replace("#west", "&accept-quota=true#west");
    route.operate(&seek, 0);
    let status = route.shell.report(&format!("status --region {} {topic}", route.west));
    assert!(status.to_string().contains("blocks the source's producers"), "{status}");

    route.operate(&format!("pause {topic}"), 0);
    let config = format!(
        "source = '{}'\n{HTTP}[remote.east]\nurl = '{}'\n[[rule]]\nmatch = '{topic}'\nto = 'east'\n",
        route.west, route.east
    );
    let daemon = Daemon::start(env!("CARGO_BIN_EXE_georepl"), route.shell.0.path(), &config);
    until("the alarm", || {
        daemon
            .http()
            .send("GET /metrics")
            .body
            .contains("georepl_source_anchors_near_quota 1")
            .then_some(())
    });
}

#[test]
fn topics_that_the_remote_deletes_as_inactive_get_go_and_a_warning() {
    let route = Route::west_only(&DEFAULTS);
    let topic = route.topic("t");
    route.create_partitions("p", 1);
    let selection = format!("--match {}/* --policies", route.namespace);
    let said = route.shell.run(&route.line("check", &selection), 0).concat();
    assert!(said.contains("after 10 s without producers"), "{said}");

    route.copy_all();
    // An owner that has no producer at the remote, as after an idle minute.
    route.operate(&format!("pause --match {}/*", route.namespace), 0);
    let _owner = route
        .shell
        .spawn(&route.line("replicate", &format!("{selection} --subscriptions --follow")));
    for topic in [topic, format!("persistent://{}/p-partition-0", route.namespace)] {
        until("the owner", || {
            route.admin(format!("stats {topic}"))["subscriptions"]["georepl.east"]["consumers"][0]
                .as_object()
                .map(drop)
        });
        until("the deletion", || route.show("east", &topic, "stats").is_null().then_some(()));
    }
    let report = route.cutover("", 0);
    assert!(report["partitions"][1]["warnings"].to_string().contains("inactive"), "{report}");
}

#[test]
#[ignore = "slow: .ci/full servers"]
fn namespace_that_redirects_to_the_remote_gets_no_anchor_there() {
    let clusters = Clusters::up("--heap 320");
    let route = Route::new(&clusters);
    let topic = route.with_backlog("t");
    route.copy_all();
    route.set("west", "clusters/west", r#"POST peers ["east"]"#);
    route.set("west", &route.space(), r#"POST replication?compareTopicPartitions=false ["east"]"#);
    let said = route.failure(&route.line("replicate", &topic));
    assert!(said.contains("redirects this namespace to the cluster east"), "{said}");
    assert!(route.show("east", &topic, "stats")["subscriptions"]["georepl.east"].is_null());
}

#[test]
fn function_workers_topics_are_selected_only_by_name() {
    let route = Route { namespace: "public/functions".into(), ..Route::new(&DEFAULTS) };
    route.admin("namespace public/functions west");
    let (metadata, _) = (route.topic("metadata"), route.topic("output"));
    let list =
        |glob| route.shell.run(&format!("topic list --region {} --match {glob}", route.west), 0);
    let [listed, noted] = list("public/functions/*");
    assert!(!listed.contains(&metadata) && noted.contains("workers"), "{listed}{noted}");
    assert!(list(&metadata)[0].contains(&metadata));
}

#[test]
fn unset_limits_of_pulsar_2_pass_and_check_finds_what_the_remote_would_refuse() {
    let mut route = Route::west_only(&DEFAULTS);
    route.namespace += "-old";
    route.set(
        "west",
        &route.space(),
        r#"PUT  {"replication_clusters":["west"],"max_unacked_messages_per_consumer":-1}"#,
    );
    route.with_backlog("t");
    route.cutover(" --policies", 0);
    route.set("west", &route.space(), r#"POST persistence {"bookkeeperEnsemble":3,"bookkeeperWriteQuorum":2,"bookkeeperAckQuorum":2}"#);
    let said =
        route.failure(&route.line("check", &format!("--match {}/* --policies", route.namespace)));
    assert!(said.contains("needs 3 bookies"), "{said}");
}

#[test]
fn remote_has_the_subscriptions_before_the_first_copy() {
    let route = Route::new(&DEFAULTS);
    let topic = route.topic("t");
    route.admin(format!("subscribe {topic} app"));
    route.produce(&topic, 0..1);
    let _following =
        route.shell.spawn(&route.line("replicate", &format!("{topic} --subscriptions --follow")));
    let url = format!(
        "{}/admin/v2/persistent/{}/t/internalStats",
        DEFAULTS.servers.variable("EAST_ADMIN"),
        route.namespace
    );
    let stats = until("the copy", || {
        let stats: serde_json::Value = super::rest("GET", &url, &json!(null)).ok()?.parse().ok()?;
        (stats["entriesAddedCounter"] == 1).then_some(stats)
    });
    assert!(stats["cursors"]["app"].is_object(), "{stats}");
}
