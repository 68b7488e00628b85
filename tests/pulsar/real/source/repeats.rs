//! Restores and migrations into a topic that has the messages already.

use georepl_tests::daemon::until;

use super::Route;
use crate::real::SHARED;

impl Route<'_> {
    /// A topic whose subscription `app` has consumed 2 of 5 messages, and its backup.
    pub(super) fn backed_up(&self, name: &str) -> String {
        let topic = self.topic(name);
        self.admin(format!("subscribe {topic} app"));
        self.produce(&topic, 0..5);
        self.consume(&topic, "app --count 2");
        let from = &self.west;
        self.shell.run(&format!("replicate --from {from} --to backup {topic} --subscriptions"), 0);
        topic
    }

    pub(super) fn restore_backup(&self) {
        self.shell.run(&format!("replicate --from backup --to {} --all --restore", self.east), 0);
    }

    /// Runs the first command with this name that the text suggests.
    pub(super) fn run_advice(&self, text: &str, command: &str) {
        let (_, advice) = text
            .split_once(&format!("georepl {command} "))
            .unwrap_or_else(|| panic!("no {command} in {text}"));
        let words = advice.lines().next().and_then(shlex::split).expect("it ends the line");
        self.shell.run(&format!("{command} {}", words.join(" ")), 0);
    }

    /// The failure of a command on one topic.
    pub(super) fn failure(&self, line: &str) -> String {
        self.shell.run(line, 1).concat()
    }
}

#[test]
fn restore_is_refused_where_the_originals_or_a_migration_are() {
    let route = Route::new(&SHARED);
    let topic = route.backed_up("live");
    route.shell.run(&route.line("replicate", &format!("{topic} --subscriptions")), 0);
    for to in [&route.west, &route.east] {
        let refusal = route.failure(&format!("replicate --from backup --to {to} --all --restore"));
        assert!(refusal.contains("a restore would repeat them"), "{refusal}");
    }
    assert_eq!(route.backlog_in_east(&topic, "app"), [2, 3, 4]);
    assert_eq!(SHARED.numbers("west", &topic), [0, 1, 2, 3, 4]);
}

#[test]
fn backup_needs_the_restore_flag_and_a_migration_continues_after_it() {
    let route = Route::new(&SHARED);
    let topic = route.backed_up("seeded");
    let send = format!("replicate --from backup --to {} --all", route.east);
    route.shell.spawn(&format!("{send} --create-topics --follow")).says("add --restore");
    assert!(route.failure(&format!("{send} --create-topics")).contains("add --restore"));
    route.shell.run(&format!("{send} --restore"), 0);
    route.produce(&topic, 5..7);
    let migrate = route.line("replicate", &format!("{topic} --subscriptions"));
    assert!(route.failure(&route.line("check", &topic)).contains("from a restore"));
    let refusal = route.failure(&migrate);
    route.run_advice(&refusal, "seek");
    route.consume(&topic, "app --count 2");
    route.shell.run(&migrate, 0);
    assert_eq!(route.backlog_in_east(&topic, "app"), [4, 5, 6]);
}

#[test]
fn restore_fails_if_the_backup_lacks_a_part_of_a_backlog() {
    let route = Route::new(&SHARED);
    let topic = route.topic("late");
    route.admin(format!("subscribe {topic} app"));
    route.produce(&topic, 0..3);
    let back_up = format!("replicate --from {} --to backup {topic} --subscriptions", route.west);
    route.shell.run(&format!("{back_up} --start latest"), 1);
    route.produce(&topic, 3..4);
    route.shell.run(&back_up, 1);
    let refusal =
        route.failure(&format!("replicate --from backup --to {} --all --restore", route.east));
    assert!(refusal.contains("the backup lacks up to 3 entries"), "{refusal}");
    assert_eq!(route.backlog_in_east(&topic, "app"), [3]);
}

#[test]
fn restore_is_refused_for_the_trimmed_original() {
    let route = Route::new(&SHARED);
    let topic = route.backed_up("__transaction_audit");
    route.consume(&topic, "app --count 3");
    route.trim(&topic);
    let restore = |to| format!("replicate --from backup --to {to} --all --restore");
    assert!(
        route.failure(&restore(&route.west)).contains("still has the topic that was backed up")
    );
    let listed =
        route.shell.json(&route.line("verify", &format!("--match {}/*", route.namespace)), 1);
    assert_eq!(listed["topics"][0]["topic"], topic);
}

#[test]
fn restore_of_an_interrupted_backup_fails_and_keeps_the_partition_count() {
    let route = Route::new(&SHARED);
    let root = format!("persistent://{}/t", route.namespace);
    let [first, second] = [0, 1].map(|index| format!("{root}-partition-{index}"));
    route.admin(format!("partitioned {root} 3"));
    route.admin(format!("subscribe {root} app"));
    route.produce(&first, 0..300);
    let back_up = format!("replicate --from {} --to backup --subscriptions", route.west);
    route.shell.run(&format!("{back_up} {second}"), 0);
    let mut slow = route.shell.spawn(&format!("{back_up} {first} --rate 1"));
    let consume = format!("consume --region backup {first}");
    slow.until(|| !route.shell.command(&consume).output().unwrap().stdout.is_empty());
    drop(slow);
    let said =
        route.failure(&format!("replicate --from backup --to {} --all --restore", route.east));
    assert!(
        said.contains("was interrupted") && said.contains(&format!("lacks {root}-partition-2")),
        "{said}"
    );
    assert_eq!(SHARED.java(format!("admin east partitions-of {root}")), 3);
}

#[test]
fn forwarding_can_begin_after_the_remotes_own_messages_were_filtered() {
    let route = Route::new(&SHARED);
    let topic = route.topic("both");
    route.admin(format!("subscribe {topic} app"));
    SHARED.java(format!("admin east topic {topic}"));
    SHARED.java(format!("produce east {topic} --count 3"));
    route.shell.run(&format!("replicate --from {} --to {} {topic}", route.east, route.west), 0);
    route.replicate(&topic, 0);
    route.replicate(&format!("{topic} --forward"), 0);
    assert_eq!(SHARED.numbers("east", &topic), [0, 1, 2]);
}

#[test]
fn forwarded_backup_keeps_its_subscriptions_or_is_refused() {
    let route = Route::new(&SHARED);
    let (topic, east) = (route.backed_up("t"), &route.east);
    let refusal = route
        .failure(&format!("replicate --from backup --to {east} --all --forward --create-topics"));
    assert!(refusal.contains("use --restore instead"), "{refusal}");
    route.shell.run("replicate --from backup --to offsite --all --forward", 0);
    route.shell.run(&format!("replicate --from offsite --to {east} --all --restore"), 0);
    assert_eq!(route.backlog_in_east(&topic, "app"), [2, 3, 4]);
}

#[test]
fn restore_fails_after_each_kind_of_failed_backup() {
    let route = Route::new(&SHARED);
    let Route { west, east, namespace, .. } = &route;
    let (quiet, omitted, refused) =
        (route.backed_up("quiet"), route.topic("omitted"), route.topic("refused"));
    SHARED.java(format!("produce west {omitted} --replicate-to none"));
    // The listing and the stats work, and only the anchor is refused.
    route.admin(format!("subscribe {refused} app"));
    route.post("west", &format!("persistent/{namespace}/refused/maxSubscriptionsPerTopic"), "1");
    until("the limit", || (route.why(&refused)["stuck"] == true).then_some(()));
    std::fs::create_dir(route.shell.0.path().join("new")).unwrap();
    route.failure(&format!(
        "replicate --from {west} --to new/backup --match {namespace}/* --subscriptions"
    ));
    let report =
        route.shell.json(&format!("replicate --from new/backup --to {east} --all --restore"), 1);
    for (topic, cause) in [
        (quiet, "before it had all messages"),
        (omitted, "the copy lacks"),
        (refused, "could not read the topic"),
    ] {
        let found = report["topics"].as_array().unwrap().iter().find(|it| it["topic"] == topic);
        assert!(
            found.is_some_and(|it| it["failed"].to_string().contains(cause)),
            "{topic}: {report}"
        );
    }
}

#[test]
fn new_anchor_continues_after_the_last_copy_and_keeps_the_name_of_its_source() {
    let route = Route::new(&SHARED);
    let topic = route.topic("t");
    route.admin(format!("retain {}", route.namespace));
    route.produce(&topic, 0..40);
    route.replicate(&topic, 0);
    route.shell.run(&format!("remote remove --region {} east {topic} --yes", route.west), 0);
    route.produce(&topic, 40..42);
    let report = route.replicate(&topic, 0);
    assert_eq!([&report["published"], &report["duplicate"]], [2, 1]);
    assert_eq!(SHARED.numbers("east", &topic), Vec::from_iter(0..42));

    let renamed = route.line("replicate", &topic).replace("#west", "&trust-name=true#wset");
    assert!(route.failure(&renamed).contains("name their source west, not wset"));
    route.produce(&topic, 42..43);
    let why = format!("why --region {} {topic} --json", route.west.replace("#west", "#wset"));
    let said = route.shell.run(&why, 1).concat();
    assert!(said.contains("name their source west, not wset"), "{said}");
}

#[test]
fn topic_that_was_deleted_after_a_run_without_the_admin_api_is_noticed() {
    let route = Route::new(&SHARED);
    let topic = route.topic("t");
    route.produce(&topic, 0..2);
    let plain = route.east.split_once('?').unwrap().0;
    route
        .shell
        .run(&format!("replicate --from {} --to {plain}?timeout=60#east {topic}", route.west), 0);
    SHARED.java(format!("admin east delete {topic}"));
    assert!(route.failure(&route.line("replicate", &topic)).contains("was deleted or truncated"));
}

#[test]
fn truncated_topic_and_copies_under_another_name_are_noticed() {
    let route = Route::new(&SHARED);
    let [truncated, renamed] = ["truncated", "renamed"].map(|name| route.topic(name));
    route.admin(format!("retain {}", route.namespace));
    [&truncated, &renamed].into_iter().for_each(|topic| route.produce(topic, 0..2));
    let (admin, namespace) = (SHARED.servers.variable("EAST_ADMIN"), &route.namespace);
    let limited = r#"{"retentionTimeInMinutes":-1,"retentionSizeInMB":100}"#;
    route.post("east", &format!("namespaces/{namespace}/retention"), limited);
    route.replicate(&truncated, 0);
    let unchecked = route.line("replicate", &truncated).replace(&admin, "http://127.0.0.1:1");
    assert!(route.failure(&unchecked).contains("cannot check for a deleted remote topic"));
    let url = format!("{admin}/admin/v2/persistent/{namespace}/truncated/truncate");
    // Truncation spares the open ledger.
    SHARED.java(format!("admin east unload {truncated}"));
    until("the truncation", || {
        super::rest("DELETE", &url, &serde_json::Value::Null).unwrap();
        (SHARED.java(format!("admin east stats {truncated}"))["storageSize"] == 0).then_some(())
    });
    assert!(route.failure(&route.line("replicate", &truncated)).contains("or truncated"));

    route
        .shell
        .run(&route.line("replicate", &renamed).replace("#west", "&trust-name=true#wset"), 0);
    let are_refused = || {
        for command in ["check", "replicate"] {
            assert!(route.failure(&route.line(command, &renamed)).contains("their source wset"));
        }
    };
    are_refused();
    route.shell.run(&format!("remote remove --region {} east {renamed} --yes", route.west), 0);
    are_refused();
}

#[test]
fn restore_fails_for_a_copy_with_holes_and_until_a_failed_backup_has_succeeded() {
    let route = Route::new(&SHARED);
    let (topic, Route { west, east, shell, .. }) = (route.backed_up("t"), &route);
    let restore = |from| {
        format!("replicate --from {from} --to {east} --all --restore --map {topic}={topic}-{from}")
    };
    assert!(
        route.failure("replicate --from backup --to offsite --all").contains("only with --forward")
    );
    shell.run(&format!("skip --region backup {topic} --remote offsite 3 --yes"), 0);
    shell.run("replicate --from backup --to offsite --all --forward", 0);
    assert!(route.failure(&restore("offsite")).contains("has 2 of its 5 entries"));

    let back_up = format!("replicate --from {west} --to backup {topic} --subscriptions");
    route.failure(&back_up.replace("#west", "#wset"));
    shell.run(&format!("pause --region {west} --remote backup {topic}"), 0);
    route.failure(&back_up);
    assert!(route.failure(&restore("backup")).contains("the last backup failed"));
    shell.run(&format!("resume --region {west} --remote backup {topic}"), 0);
    shell.run(&back_up, 0);
    shell.run(&restore("backup"), 0);
}

#[test]
fn entries_of_other_clusters_are_left_out_with_a_warning_and_never_after_forwarding() {
    let route = Route::new(&SHARED);
    let [plain, forwarded] = ["plain", "forwarded"].map(|name| route.topic(name));
    route.replicate(&format!("{forwarded} --forward"), 0);
    route.produce(&forwarded, 0..1);
    route.replicate(&forwarded, 0);
    for topic in [&plain, &forwarded] {
        route.shell.run(&format!("publish --region north {topic} --input lines"), 0);
        route.shell.run(&format!("replicate --from north --to {} {topic}", route.west), 0);
    }
    assert!(route.shell.run(&route.line("replicate", &plain), 0).concat().contains("--forward"));
    route.admin(format!("subscribe {plain} app"));
    route.failure(&route.line("replicate", &format!("{plain} --subscriptions")));
    assert!(route.failure(&route.line("verify", &plain)).contains("subscription app"));
    assert!(route.failure(&route.line("replicate", &forwarded)).contains("add --forward"));
    assert!(route.failure(&route.line("verify", &forwarded)).contains("not replicated yet"));
    assert_ne!(route.replicate(&format!("{forwarded} --forward"), 0)["published"], 0);
}

#[test]
fn restore_warns_of_a_backup_without_subscriptions_and_a_subscribe_rate_refuses_no_command() {
    let route = Route::new(&SHARED);
    let Route { west, east, shell, namespace, .. } = &route;
    let rate = r#"{"subscribeThrottlingRatePerConsumer":2,"ratePeriodInSecond":600}"#;
    route.post("west", &format!("namespaces/{namespace}/subscribeRate"), rate);
    let topic = route.topic("t");
    for number in 0..4 {
        route.produce(&topic, number..number + 1);
        shell.run(&format!("replicate --from {west} --to backup {topic}"), 0);
    }
    let said =
        shell.run(&format!("replicate --from backup --to {east} --all --restore"), 0).concat();
    assert!(said.contains("no subscriptions were restored"), "{said}");
}

#[test]
fn restore_fails_if_the_remotes_latest_schema_is_an_older_version() {
    let route = Route::new(&SHARED);
    let topic = route.topic("t");
    for schema in ["json", "json2"] {
        SHARED.java(format!("produce west {topic} --schema {schema}"));
    }
    route.back_up(&route.west, "backup", 0);
    SHARED.java(format!("produce east {topic} --count 0 --schema json2"));
    let restore = format!("replicate --from backup --to {} --all --restore", route.east);
    assert!(route.failure(&restore).contains("the source's older version 0"));
}

#[test]
fn check_and_replicate_warn_if_the_remote_has_the_newer_schema_first() {
    let route = Route::new(&SHARED);
    let topic = route.topic("t");
    for schema in ["json", "json2"] {
        SHARED.java(format!("produce west {topic} --schema {schema}"));
    }
    SHARED.java(format!("produce east {topic} --count 0 --schema json2"));
    for (command, warning) in [("check", "lacks the first one"), ("replicate", "latest schema")] {
        assert!(route.shell.run(&route.line(command, &topic), 0).concat().contains(warning));
    }
}

#[test]
#[ignore = "slow: .ci/full servers"]
fn restored_remote_is_noticed_by_an_old_anchor_and_its_deletion_after_the_advised_seek() {
    let route = Route::new(&SHARED);
    let topic = route.topic("t");
    route.admin(format!("retain {}", route.namespace));
    route.replicate(&topic, 0);
    route.produce(&topic, 0..3);
    route.back_up(&route.west, "backup", 0);
    route.shell.run(&format!("replicate --from backup --to {} --all --restore", route.east), 0);
    let said =
        ["check", "replicate"].map(|it| route.shell.run(&route.line(it, &topic), 1).concat());
    assert!(said.iter().all(|it| it.contains("from a restore")), "{said:?}");
    route.operate(&format!("seek {topic} --to latest --yes"), 0);
    route.replicate(&topic, 0);
    SHARED.java(format!("admin east delete {topic}"));
    let said =
        ["check", "replicate"].map(|it| route.shell.run(&route.line(it, &topic), 1).concat());
    assert!(said.iter().all(|it| it.contains("was deleted or truncated")), "{said:?}");
}

#[test]
fn check_fails_for_what_a_rehearsal_has_left() {
    let route = Route::new(&SHARED);
    let (topic, namespace) = (route.topic("t"), &route.namespace);
    let check = |more: &str, cause: &str| {
        let said = route.shell.run(&route.line("check", &format!("{topic}{more}")), 1).concat();
        assert!(said.contains(cause), "{said}");
    };
    route.produce(&topic, 0..2);
    route.replicate(&topic, 0);
    route.shell.run(&route.line("check", &topic), 0);
    check(&format!(" --map {namespace}={}", SHARED.namespace("east")), "use the same mapping");
    route.operate(&format!("pause {topic}"), 0);
    check("", "paused");
    route.shell.run(&format!("remote remove east {topic} --region {} --yes", route.west), 0);
    route.trim(&topic);
    check("", "no anchor");
    SHARED.java(format!("admin east delete {topic}"));
    SHARED.topic(namespace, "other");
    route.post("east", &format!("namespaces/{namespace}/maxTopicsPerNamespace"), "1");
    check("", "maxTopicsPerNamespace is 1");
    route.post("east", &format!("namespaces/{namespace}/maxTopicsPerNamespace"), "2");
    check(&format!(" {}", route.topic("second")), "room for 2 more");
}

#[test]
fn migration_finds_each_kind_of_restored_message_and_sends_none_again() {
    let route = Route::new(&SHARED);
    let Route { west, shell, namespace, .. } = &route;
    let [table, forwarded, rehearsed] =
        ["table", "forwarded", "rehearsed"].map(|it| route.topic(it));
    route.replicate(&forwarded, 0);
    shell.run(&format!("publish --region north {forwarded} --input lines"), 0);
    shell.run(&format!("replicate --from north --to {west} {forwarded}"), 0);
    route.produce(&rehearsed, 0..2);
    route.replicate(&rehearsed, 0);
    route.produce(&rehearsed, 2..4);
    shell.run(&format!("replicate --from {west} --to backup {rehearsed} --start latest"), 0);
    route.produce(&rehearsed, 4..6);
    SHARED.java(format!("produce west {table} --count 9 --key k% --batch 4"));
    shell.run(&format!("replicate --from {west} --to backup --match {namespace}/* --forward"), 0);
    route.restore_backup();
    // The last restored entry does not survive, and the one before it loses messages.
    SHARED.java(format!("produce west {table} --from 11 --count 1 --key k%"));
    route.admin(format!("compact {table}"));
    shell.run(&format!("remote remove backup {table} --region {west} --yes"), 0);
    route.trim(&table);

    for topic in [&table, &forwarded] {
        let migrate = route.line("replicate", &format!("{topic} --forward"));
        route.run_advice(&route.failure(&migrate), "seek");
        assert_eq!(shell.json(&migrate, 0)["topics"][0]["published"], u64::from(*topic == table));
    }
    for command in ["check", "replicate"] {
        let refusal = route.failure(&route.line(command, &rehearsed));
        assert!(refusal.contains("lacks earlier ones") && !refusal.contains("--yes"), "{refusal}");
    }
    assert_eq!(SHARED.numbers("east", &rehearsed), [0, 1, 4, 5]);
}

#[test]
fn restored_topic_that_is_deleted_right_after_the_advised_seek_is_sent_again() {
    let route = Route::new(&SHARED);
    let topic = route.backed_up("t");
    route.admin(format!("retain {}", route.namespace));
    route.restore_backup();
    route.run_advice(&route.failure(&route.line("replicate", &topic)), "seek");
    SHARED.java(format!("admin east delete {topic}"));
    for command in ["check", "replicate"] {
        assert!(route.failure(&route.line(command, &topic)).contains("was deleted or truncated"));
    }
    route.operate(&format!("seek {topic} --to earliest --yes"), 0);
    route.replicate(&topic, 0);
    assert_eq!(SHARED.numbers("east", &topic), [0, 1, 2, 3, 4]);
}

#[test]
fn run_with_the_address_of_another_cluster_leaves_no_loss() {
    let route = Route::new(&SHARED);
    let topic = route.topic("t");
    route.produce(&topic, 0..2);
    route.replicate(&topic, 0);
    route.produce(&topic, 2..3);
    let wrong = route.west.replace("#west", "#east");
    let said = route.failure(&format!("replicate --from {} --to {wrong} {topic}", route.west));
    assert!(said.contains("if the remote's address is right"), "{said}");
    assert_eq!(route.replicate(&topic, 0)["published"], 1);
    assert_eq!(route.why(&topic)["stuck"], false);

    SHARED.java(format!("admin east delete {topic}"));
    let unnamed = route.line("check", &topic).replace("#east", "");
    assert!(route.shell.run(&unnamed, 0).concat().contains("add #NAME"));
    SHARED.java(format!("admin east topic {topic}"));
    assert!(route.failure(&unnamed).contains("was deleted or truncated"));
}

#[test]
fn copy_of_a_backup_needs_forward_and_keeps_its_positions_if_it_is_ahead() {
    let route = Route::new(&SHARED);
    let (Route { shell, east, .. }, topic) = (&route, route.backed_up("t"));
    let refusal = format!("replicate --from backup --to offsite {topic} --follow");
    let following = shell.spawn(&refusal);
    until("the refusal", || {
        shell.report("why --region backup").to_string().find("only with --forward")
    });
    drop(following);
    let path = |name| shell.0.path().join(name);
    let copied =
        std::process::Command::new("cp").arg("-a").args(["backup", "old"].map(path)).status();
    assert!(copied.unwrap().success());
    route.produce(&topic, 5..7);
    route.admin(format!("subscribe {topic} late"));
    route.back_up(&route.west, "backup", 0);
    shell.run("replicate --from backup --to offsite --all --forward", 0);
    shell.run("replicate --from old --to offsite --all --forward", 1);
    shell.run(&format!("replicate --from offsite --to {east} --all --restore"), 0);
    assert!(SHARED.java(format!("admin east internals {topic}"))["cursors"]["late"].is_object());
}

#[test]
fn copy_of_a_backup_takes_no_backup_and_verify_finds_the_topic_that_it_lacks() {
    let route = Route::new(&SHARED);
    let (Route { shell, west, east, .. }, copied) = (&route, route.backed_up("copied"));
    route.backed_up("forgotten");
    for (to, option) in [("offsite", "--forward"), (east, "--restore")] {
        shell.run(&format!("replicate --from backup --to {to} {copied} {option}"), 0);
        let found = shell.json(&format!("verify --from backup --to {to}"), 1);
        assert_eq!([&found["topics"][0]["matched"], &found["topics"][1]["backlog"]], [5, 5]);
    }
    let direct = format!("replicate --from {west} --to offsite {copied} --subscriptions");
    assert!(route.failure(&direct).contains("would get its messages twice"));
    assert_eq!(
        shell.report(&format!("verify --from backup --to offsite {copied}"))["topics"][0]["matched"],
        5
    );
}

#[test]
fn second_topic_with_the_same_name_at_the_remote_is_refused_and_an_idle_map_is_reported() {
    let [first, second] = [(); 2].map(|()| Route::new(&SHARED));
    let [one, other] = [&first, &second].map(|route| route.topic("t"));
    first.produce(&one, 0..2);
    second.produce(&other, 2..4);
    let merge = format!("--map {}={}", second.namespace, first.namespace);
    for to in [&first.east, "backup"] {
        let line = |arguments| format!("replicate --from {} --to {to} {arguments}", first.west);
        assert!(first.shell.run(&line(format!("{one} --map a/b=c/d")), 0)[1].contains("a/b=c/d"));
        assert!(first.failure(&line(format!("{other} {merge}"))).contains("a second topic"));
    }
    assert!(first.failure(&first.line("check", &format!("{one} {merge}"))).contains("would both"));
}

#[test]
fn two_topics_get_no_common_name_while_they_are_empty_or_in_a_restore() {
    let [first, second] = [(); 2].map(|()| Route::new(&SHARED));
    let (Route { shell, west, east, .. }, both) = (&first, [&first, &second]);
    let [one, other] = both.map(|route| route.topic("t"));
    let merge = format!("{other} --map {}={}", second.namespace, first.namespace);
    for to in [east, "quiet"] {
        shell.run(&format!("replicate --from {west} --to {to} {one}"), 0);
        let refusal = first.failure(&format!("replicate --from {west} --to {to} {merge}"));
        assert!(refusal.contains("a second topic"), "{refusal}");
    }
    let [kept, merged] = both.map(|route| {
        route.admin(format!("partitioned persistent://{}/p 2", route.namespace));
        format!("{}/p-partition-1", route.namespace)
    });
    shell.run(&first.line("replicate", &kept), 0);
    let merged = format!("{merged} --map {}={}", second.namespace, first.namespace);
    assert!(first.failure(&first.line("replicate", &merged)).contains("a second topic"));

    first.produce(&one, 0..2);
    second.produce(&other, 2..4);
    shell.run(&format!("replicate --from {west} --to backup {one} {other} --subscriptions"), 0);
    let restore = |topic| format!("replicate --from backup --to {east} --restore {topic}");
    shell.run(&restore(&one), 0);
    assert!(first.failure(&restore(&merge)).contains("a restore of another topic"));
}

#[test]
fn backup_gets_the_messages_that_are_restored_from_it_into_another_topic() {
    let route = Route::new(&SHARED);
    let (Route { shell, west, .. }, topic) = (&route, route.backed_up("t"));
    let beside = route.topic("beside");
    route.back_up(west, "backup", 0);
    shell.run(
        &format!("replicate --from backup --to {west} --restore {topic} --map {topic}={beside}"),
        0,
    );
    route.back_up(west, "backup", 0);
    let compared = shell.report(&format!("verify --from {west} --to backup {beside}"));
    assert_eq!(compared["topics"][0]["matched"], 5);
}

#[test]
fn backup_refuses_the_messages_that_it_has_from_another_cluster() {
    let route = Route::new(&SHARED);
    let (Route { shell, west, east, .. }, topic) = (&route, route.topic("t"));
    route.admin(format!("subscribe {topic} app"));
    let migrate = || shell.run(&route.line("replicate", &format!("{topic} --subscriptions")), 0);
    migrate();
    route.produce(&topic, 0..5);
    route.back_up(west, "backup", 0);
    migrate();
    assert!(route.back_up(east, "backup", 1).contains("would get its messages twice"));
    assert_eq!(shell.run(&format!("consume --region backup {topic}"), 0)[0].lines().count(), 5);
    SHARED.java(format!("admin east delete {topic}"));
    route.restore_backup();
}

#[test]
fn restore_fails_if_the_backup_has_got_messages_from_two_clusters() {
    let route = Route::new(&SHARED);
    let (Route { shell, west, east, .. }, topic) = (&route, route.topic("t"));
    route.admin(format!("subscribe {topic} app"));
    let migrate = || shell.run(&route.line("replicate", &format!("{topic} --subscriptions")), 0);
    migrate();
    SHARED.java(format!("produce east {topic} --count 1"));
    route.back_up(east, "backup", 0);
    route.produce(&topic, 1..4);
    route.back_up(west, "backup", 0);
    migrate();
    route.back_up(east, "backup", 0);
    SHARED.java(format!("admin east delete {topic}"));
    let failure = route.failure(&format!("replicate --from backup --to {east} --all --restore"));
    assert!(failure.contains("some of them twice"), "{failure}");
}

#[test]
#[ignore = "slow: .ci/full servers"]
fn restore_in_place_is_noticed_while_following_and_after_another_message() {
    let route = Route::new(&SHARED);
    let (Route { shell, west, .. }, topic) = (&route, route.backed_up("t"));
    let migrate = route.line("replicate", &format!("{topic} --forward"));
    shell.run(&migrate, 0);
    route.back_up(west, "old", 0);
    route.admin(format!("delete {topic}"));
    route.produce(&route.topic("t"), 5..6);
    shell.run(&migrate, 1);
    route.back_up(west, "backup", 1);
    for remote in ["east", "backup"] {
        shell.run(&format!("skip {topic} --region {west} --remote {remote} --gap --yes"), 0);
    }
    route.back_up(west, "backup", 0);
    let _following = shell.spawn(&format!("{migrate} --follow"));
    route.arrive(&topic, 0..6);
    shell.run(&format!("replicate --from old --to {west} --all --restore"), 0);
    let why = format!("why --region {west} {topic}");
    until("the refusal", || shell.run(&why, 1)[0].find("would get them again"));
    assert_eq!(SHARED.numbers("east", &topic), [0, 1, 2, 3, 4, 5]);
    assert!(route.back_up(west, "backup", 1).contains("would get its messages twice"));
}

#[test]
fn subscription_of_a_replaced_topic_gets_none_of_the_old_messages_in_a_restore() {
    let route = Route::new(&SHARED);
    let (Route { shell, west, .. }, topic) = (&route, route.backed_up("t"));
    route.admin(format!("delete {topic}"));
    route.admin(format!("subscribe {} later", route.topic("t")));
    route.produce(&topic, 5..7);
    route.back_up(west, "backup", 1);
    shell.run(&format!("skip {topic} --region {west} --remote backup --gap --yes"), 0);
    route.back_up(west, "backup", 0);
    route.restore_backup();
    assert_eq!(route.backlog_in_east(&topic, "later"), [5, 6]);
}

#[test]
fn namespace_of_another_cluster_fails_its_own_topics_and_no_mapped_one() {
    let [route, foreign] = [(); 2].map(|()| Route::new(&SHARED));
    let (topic, other) = (route.topic("t"), &foreign.namespace);
    route.produce(&topic, 0..2);
    route.admin(format!("partitioned persistent://{other}/p 1"));
    route.post("west", &format!("namespaces/{other}/replication"), r#"["east"]"#);
    route
        .shell
        .run(&route.line("replicate", &format!("{topic} --map {}={other}", route.namespace)), 0);
    let refusal = route.failure(&route.line("replicate", &format!("--match {other}/*")));
    assert!(refusal.contains("only other clusters serve"), "{refusal}");
}

#[test]
fn copy_without_subscriptions_is_verified_and_its_interruption_fails_a_restore() {
    let route = Route::new(&SHARED);
    let (Route { shell, west, east, .. }, topic) = (&route, route.topic("t"));
    route.produce(&topic, 0..300);
    let copy = format!("replicate --from {west} --to copy {topic}");
    let mut slow = shell.spawn(&format!("{copy} --rate 1"));
    let consume = format!("consume --region copy {topic}");
    slow.until(|| !shell.command(&consume).output().unwrap().stdout.is_empty());
    drop(slow);
    assert!(route.failure(&format!("verify --from copy --to {east}")).contains("failed"));
    shell.run(&format!("verify --from copy --to {west}"), 0);
    let restore = format!("replicate --from copy --to {east} --all --restore");
    assert!(route.failure(&restore).contains("was interrupted"));
    SHARED.java(format!("admin east delete {topic}"));
    shell.run(&copy, 0);
    shell.run(&restore, 0);

    route.back_up(west, "copy", 0);
    route.produce(&topic, 300..600);
    let mut slow = shell.spawn(&format!("{copy} --rate 1"));
    slow.until(|| {
        shell.command(&consume).output().unwrap().stdout.split(|it| *it == b'\n').count() > 301
    });
    drop(slow);
    SHARED.java(format!("admin east delete {topic}"));
    assert!(route.failure(&restore).contains("was interrupted"));
}

#[test]
fn earlier_run_on_an_empty_topic_does_not_filter_the_restored_messages_of_the_old_name() {
    let route = Route::new(&SHARED);
    let (Route { shell, west, east, .. }, topic) = (&route, route.backed_up("t"));
    route.admin(format!("delete {topic}"));
    SHARED.java(format!("admin east topic {topic}"));
    let back = format!("replicate --from {east} --to {west} {topic} --forward");
    shell.run(&back, 0);
    route.restore_backup();
    assert_eq!(shell.report(&back)["topics"][0]["published"], 5);
}

#[test]
fn refused_removal_gives_nothing_up() {
    let route = Route::new(&SHARED);
    let (Route { shell, west, .. }, topic) = (&route, route.topic("t"));
    shell.run(&route.line("replicate", &topic), 0);
    shell.run(&format!("pause {topic} --region {west} --remote east"), 0);
    route.produce(&topic, 0..3);
    let _following = shell.spawn(&route.line("replicate", &format!("{topic} --follow")));
    until("the owner", || {
        let stats = route.admin(format!("stats {topic}"));
        stats["subscriptions"]["georepl.east"]["consumers"].get(0).map(drop)
    });
    let failure = route.failure(&format!("remote remove east {topic} --region {west} --yes"));
    assert!(
        failure.contains("stop it") && failure.contains("0 entries in the backlog"),
        "{failure}"
    );
}

#[test]
fn global_topic_policies_count_unless_the_topic_has_its_own() {
    let route = Route::new(&SHARED);
    let (topic, path) = (route.topic("t"), format!("persistent/{}/t", route.namespace));
    route.admin(format!("subscribe {topic} app"));
    route.produce(&topic, 0..2);
    let replicate = route.line("replicate", &format!("{topic} --subscriptions"));
    route.shell.run(&replicate, 0);
    for (query, has_ttl) in [("3600&isGlobal=true", true), ("0", false)] {
        for side in ["west", "east"] {
            route.post(side, &format!("{path}/messageTTL?messageTTL={query}"), "");
        }
        until("the policies", || {
            let findings = route.shell.report(&route.line("check", &topic));
            let warned = findings.as_array()?.iter().filter(|it| it["grade"] == "warning");
            let ttls = warned.filter(|it| it["aspect"].to_string().contains("ttl"));
            (ttls.count() == 2 * usize::from(has_ttl)).then_some(())
        });
        assert_eq!(route.shell.run(&replicate, 0).concat().contains("has a TTL"), has_ttl);
    }
}

#[test]
fn following_copy_of_a_backup_gets_positions_that_change_without_a_message() {
    let route = Route::new(&SHARED);
    let Route { shell, east, namespace, .. } = &route;
    let topic = route.backed_up("t");
    let _owner = shell.spawn("serve --region offsite");
    let _following = shell.spawn("replicate --from backup --to offsite --all --forward --follow");
    until("the copy", || {
        (shell.report("why --region backup")[0]["reason"] == "waiting-for-entries").then_some(())
    });
    route.admin(format!("subscribe {topic} late"));
    route.back_up(&route.west, "backup", 0);
    let attempt = std::cell::Cell::new(0);
    until("a restore with the new subscription", || {
        let there =
            format!("persistent://{namespace}/restored{}", attempt.replace(attempt.get() + 1));
        let restore = format!("--from offsite --to {east} --all --restore --map {topic}={there}");
        shell.run(&format!("replicate {restore}"), 0);
        shell.run("remote remove --region offsite east --yes", 0);
        SHARED.java(format!("admin east internals {there}"))["cursors"].get("late").map(drop)
    });
}
