//! Reading closed ledgers from the bookies, and dividing a source into shards.

use futures::TryStreamExt;
use georepl::manager::Shard;
use georepl::replicator::Source;
use georepl::replicator::message::Frame;
use georepl::replicator::pulsar::{PulsarConfig, PulsarRemote, PulsarSource};
use georepl::replicator::verify::{CopyReader, Item, Scan, Stored};
use georepl_tests::daemon::{Daemon, HTTP, until};
use serde_json::Value;

use super::policies::as_superuser;
use super::{Route, rest};
use crate::real::kinds::{KINDS, unhex};
use crate::real::{Clusters, SHARED, TRANSACTIONAL};

impl Route<'_> {
    fn bookies(&self, cluster: &str) -> String {
        format!("zk://{}/ledgers", self.clusters.servers.variable(&format!("{cluster}_ZOOKEEPER")))
    }

    /// Publishes messages of 1 KiB, and closes their ledger.
    fn fill(&self, cluster: &str, topic: &str, numbers: std::ops::Range<u64>) {
        let (from, count) = (numbers.start, numbers.end - numbers.start);
        self.clusters
            .java(format!("produce {cluster} {topic} --from {from} --count {count} --size 1024"));
        self.clusters.java(format!("admin {cluster} unload {topic}"));
    }

    /// The messages that west's broker has delivered since it loaded the topic.
    fn delivered(&self, topic: &str) -> u64 {
        let admin = self.clusters.servers.variable("WEST_ADMIN");
        let url = format!("{admin}/admin/v2/{}/stats", topic.replacen("://", "/", 1));
        let stats: Value = rest("GET", &url, &Value::Null).unwrap().parse().unwrap();
        stats["msgOutCounter"].as_u64().unwrap()
    }
}

#[test]
fn closed_ledgers_bypass_the_broker_and_arrive_byte_for_byte() {
    let route = Route::new(&SHARED);
    let topic = route.topic("t");
    route.admin(format!("retain {}", route.namespace));
    route.fill("west", &topic, 0..1_000);
    KINDS.iter().for_each(|it| drop(SHARED.java(format!("produce west {topic} --count 3 {it}"))));
    route.fill("west", &topic, 1_000..2_000);
    route.produce(&topic, 2_000..2_010);
    let open = route.admin(format!("internals {topic}"))["ledgers"].clone();

    let arguments = format!("{topic} --from-bookies {}", route.bookies("WEST"));
    let [_, said] = route.shell.run(&route.line("replicate", &arguments), 0);
    assert_eq!(said, "");
    let verified = route.shell.json(&route.line("verify", &arguments), 0);
    assert!((1..1_000).contains(&route.delivered(&topic)), "{}", route.delivered(&topic));

    let payloads = |cluster: &str| {
        let stored = SHARED.java(format!("stored {cluster} {topic}"));
        let entries = stored.as_array().unwrap().iter().map(unhex);
        Vec::from_iter(entries.map(|entry| Frame::parse(entry).unwrap().payload()))
    };
    assert!(payloads("east") == payloads("west"));
    assert_eq!(verified["topics"][0]["matched"], payloads("west").len());
    assert_eq!(route.shell.json(&route.line("verify", &topic), 0), verified);
    // A fence would have made the broker start another ledger.
    route.produce(&topic, 2_010..2_011);
    let count = |ledgers: &Value| ledgers.as_array().unwrap().len();
    assert_eq!(count(&route.admin(format!("internals {topic}"))["ledgers"]), count(&open));
}

#[test]
fn aborted_messages_in_closed_ledgers_are_not_copied() {
    let route = Route::new(&TRANSACTIONAL);
    let topic = route.topic("t");
    route.admin(format!("retain {}", route.namespace));
    for (first, end) in [(0, "abort"), (1_000, "commit")] {
        TRANSACTIONAL.java(format!("produce west {topic} --from {first} --count 500 --size 1024"));
        TRANSACTIONAL.java(format!("begin west {topic} --from {} --count 100", first + 500));
        TRANSACTIONAL.java(format!("{end} west {topic}"));
        route.fill("west", &topic, first + 600..first + 1_000);
    }
    let arguments = format!("{topic} --from-bookies {}", route.bookies("WEST"));
    route.shell.run(&route.line("replicate", &arguments), 0);
    assert!(route.delivered(&topic) < 1_500, "{}", route.delivered(&topic));
    route.arrive(&topic, (0..500).chain(600..2_000));
    route.shell.run(&route.line("verify", &arguments), 0);
}

#[test]
fn bookies_of_another_cluster_are_not_used_and_status_says_why() {
    let route = Route::new(&SHARED);
    let topic = route.topic("t");
    route.admin(format!("retain {}", route.namespace));
    route.fill("west", &topic, 0..500);
    let arguments = format!("{topic} --follow --from-bookies {}", route.bookies("EAST"));
    let mut following = route.shell.spawn(&route.line("replicate", &arguments));
    following.says("check that the ZooKeeper address is this cluster's");
    route.arrive(&topic, 0..500);
    until("the read path", || {
        let status = route.shell.report(&format!("status --region {} {topic}", route.west));
        let path = status["topics"][0]["cursors"][0]["read_path"].as_str()?;
        (path.starts_with("broker: ledger ") && path.contains("on these bookies")).then_some(())
    });
}

#[test]
#[ignore = "slow: .ci/full servers"]
fn bookies_are_not_used_unless_payload_processors_are_ruled_out() {
    let clusters = Clusters::up("--token --west-conf brokerEntryPayloadProcessors=Unchanged");
    let route = Route::new(&clusters);
    for role in ["admin", "reader"] {
        let token = clusters.java(format!("token {role}"));
        std::fs::write(route.shell.0.path().join(role), token.as_str().unwrap()).unwrap();
    }
    let curl = as_superuser(&route);
    let grant = format!("namespaces/{}/permissions/reader", route.namespace);
    curl("west", "POST", &grant, r#"["consume"]"#);
    route.admin(format!("retain {}", route.namespace));
    let east = route.east.replace('#', "&token=file:admin#");
    let cases = [
        ("admin&payload-processors=none", Some("broker has brokerEntryPayloadProcessors")),
        ("reader", Some("add payload-processors=none")),
        ("reader&payload-processors=none", None),
    ];
    for (index, (login, warning)) in cases.into_iter().enumerate() {
        let topic = route.topic(&format!("t{index}"));
        route.fill("west", &topic, 0..1_000);
        let west = route.west.replace('#', &format!("&token=file:{login}#"));
        let bookies = route.bookies("WEST");
        let line = format!("replicate --from {west} --from-bookies {bookies} --to {east} {topic}");
        let [_, said] = route.shell.run(&line, 0);
        let expected = warning.unwrap_or("instead of the bookies");
        assert_eq!(said.contains(expected), warning.is_some(), "{said}");
        route.arrive(&topic, 0..1_000);
        let stats = curl("west", "GET", &format!("{}/stats", topic.replacen("://", "/", 1)), "");
        let delivered = stats.parse::<Value>().unwrap()["msgOutCounter"].as_u64().unwrap();
        assert_eq!(delivered >= 1_000, warning.is_some(), "{login}: {delivered}");
    }
}

#[test]
#[ignore = "slow: .ci/full servers"]
fn payload_processor_of_the_owner_is_noticed_during_a_rolling_restart() {
    let clusters = Clusters::up("--second west");
    let route = Route::new(&clusters);
    let topic = route.topic("t");
    route.admin(format!("retain {}", route.namespace));
    route.fill("west", &topic, 0..500);
    let arguments = format!("{topic} --follow --from-bookies {}", route.bookies("WEST"));
    let mut following = route.shell.spawn(&route.line("replicate", &arguments));
    route.arrive(&topic, 0..500);

    let pause = |verb| format!("{verb} --region {} --remote east {topic}", route.west);
    route.shell.run(&pause("pause"), 0);
    route.fill("west", &topic, 500..2_000);
    clusters.servers.run(&["stop", "west2"]);
    clusters.servers.run(&["start", "west2", "brokerEntryPayloadProcessors=Unchanged"]);
    if route.admin(format!("owner {topic}")) != clusters.servers.variable("WEST2_BROKER") {
        route.admin(format!("move {topic}"));
    }
    route.shell.run(&pause("resume"), 0);
    following.says("broker has brokerEntryPayloadProcessors");
    route.arrive(&topic, 0..2_000);
}

#[test]
fn wrong_bookie_address_is_explained() {
    let route = Route::new(&SHARED);
    let topic = route.topic("t");
    route.admin(format!("retain {}", route.namespace));
    route.fill("west", &topic, 0..500);
    let line =
        |address: &str| route.line("replicate", &format!("{topic} --from-bookies {address}"));
    let [_, said] = route.shell.run(&line("bookie.example:3181"), 2);
    assert!(said.contains("expected an address such as zk://"), "{said}");
    let [_, said] = route.shell.run(&line(&format!("{}-typo", route.bookies("WEST"))), 0);
    assert!(said.contains("use the path in the bookies' metadataServiceUri"), "{said}");
    route.arrive(&topic, 0..500);
}

#[test]
fn shards_divide_the_partitions_and_status_names_a_missing_one() {
    let route = Route::new(&SHARED);
    let Route { west, east, namespace, shell, .. } = &route;
    let root = format!("persistent://{namespace}/t");
    route.admin(format!("retain {namespace}"));
    route.admin(format!("partitioned {root} 4"));
    let partitions = Vec::from_iter((0..4).map(|index| format!("{root}-partition-{index}")));
    partitions.iter().for_each(|it| route.fill("west", it, 0..200));
    let config = format!(
        "source = '{west}'\nfrom_bookies = '{}'\n{HTTP}[remote.east]\nurl = '{east}'\n\
         [[rule]]\nmatch = '{namespace}/*'\nto = 'east'\n",
        route.bookies("WEST")
    );
    std::fs::write(shell.0.path().join("georepl.toml"), config).unwrap();
    let first = ["--shards", "2", "--ordinal", "georepl-0"];
    let daemon = Daemon::start_with(env!("CARGO_BIN_EXE_georepl"), shell.0.path(), &first);
    // The shard of the command line outlasts a reload.
    daemon.http().send("POST /v1/reload").json();
    let until_unowned = |count: usize| {
        until("the owners", || {
            let status = shell.report(&format!("status --region {west} {root}"));
            let topics = status["topics"].as_array()?;
            let owned = topics.iter().filter(|it| it["cursors"][0]["owner"].is_string()).count();
            let unowned = topics.iter().filter(|it| it["unowned"][0] == "east").count();
            ((owned, unowned) == (4 - count, count)).then(|| status.clone())
        })
    };
    let status = until_unowned(2);
    assert_eq!(status["healthy"], false);
    assert!(status["warnings"][0].as_str().unwrap().contains("2 partitions of shard 2/2"));

    let second = shell.spawn(&route.line("replicate", &format!("{root} --shard 2/2 --follow")));
    partitions.iter().for_each(|it| route.arrive(it, 0..200));
    assert_eq!(until_unowned(0)["healthy"], true);
    let metrics = daemon.http().send("GET /metrics").body;
    let read =
        metrics.lines().find_map(|it| it.strip_prefix("georepl_source_bookie_entries_total "));
    assert!((200..400).contains(&read.unwrap().parse::<u64>().unwrap()), "{read:?}");

    drop(second);
    until_unowned(2);
    assert_eq!(daemon.http().send("GET /v1/status").json()["healthy"], false);
}

#[test]
fn status_judges_the_shards_by_their_selection() {
    let route = Route::new(&SHARED);
    let Route { west, namespace, shell, .. } = &route;
    let named = |shard: &str, prefix: &str| {
        let shard: Shard = shard.parse().unwrap();
        let mut names = (0..).map(|it| format!("persistent://{namespace}/{prefix}{it}"));
        let topic = names.find(|it| shard.contains(it)).unwrap();
        route.fill("west", &topic, 0..10);
        topic
    };
    let (own, other, unselected) = (named("1/2", "a"), named("2/2", "a"), named("2/2", "b"));
    let shard = |it| route.line("replicate", &format!("--match {namespace}/a* --shard {it}"));
    let first = shell.spawn(&format!("{} --follow", shard("1/2")));
    route.arrive(&own, 0..10);
    let unowned = |topics: &str| {
        let status = shell.report(&format!("status --region {west} {topics}"));
        let topics = status["topics"].as_array().unwrap().iter();
        let names = topics.filter(|it| it["unowned"][0] == "east").map(|it| it["topic"].clone());
        (Vec::from_iter(names), status["healthy"] == true)
    };
    assert_eq!(
        unowned(&format!("{own} {other} {unselected}")),
        (vec![other.clone().into()], false)
    );

    // No shard is running, so only a backlog is a fault.
    drop(first);
    shell.run(&shard("2/2"), 0);
    assert_eq!(unowned(&other), (vec![other.clone().into()], true));
    route.produce(&other, 10..20);
    assert_eq!(unowned(&other), (vec![other.clone().into()], false));

    let backup = format!("replicate --from {west} --to backup {own} --shard 1/2");
    assert!(shell.run(&backup, 2)[1].contains("a backup cannot be sharded"));
    let config = format!("source = '{west}'\nshard = '1/2'\n[remote.backup]\nurl = 'backup'\n");
    std::fs::write(shell.0.path().join("backup.toml"), config).unwrap();
    let [_, said] = shell.run("run --config backup.toml --check", 2);
    assert!(said.contains("a backup cannot be sharded"), "{said}");
}

#[test]
fn status_follows_a_reload_that_changes_the_selection_of_one_shard() {
    let route = Route::new(&SHARED);
    let Route { west, east, namespace, shell, .. } = &route;
    for name in ["a", "b"] {
        route.admin(format!("partitioned persistent://{namespace}/{name} 2"));
    }
    let config = |shard: &str, glob: &str| {
        format!(
            "source = '{west}'\nshard = '{shard}/2'\n{HTTP}[remote.east]\nurl = '{east}'\n\
             [[rule]]\nmatch = '{namespace}/{glob}'\nto = 'east'\n"
        )
    };
    let start = |shard| {
        Daemon::start(
            env!("CARGO_BIN_EXE_georepl"),
            &shell.0.path().join(shard),
            &config(shard, "a"),
        )
    };
    let (first, _second) = (start("1"), start("2"));
    let until_status = |owned: usize, is_healthy: bool| {
        until("the status", || {
            let status = shell.report(&format!("status --region {west} --match {namespace}/*"));
            let topics = status["topics"].as_array()?.iter();
            let count = topics.filter(|it| it["cursors"][0]["owner"].is_string()).count();
            (count == owned && status["healthy"] == is_healthy).then(|| status.clone())
        })
    };
    until_status(2, true);
    first.reload(&config("1", "*"));
    let warning = &until_status(3, false)["warnings"][0];
    assert!(warning.as_str().unwrap().contains("1 partition of shard 2/2"), "{warning}");

    // Only the anchor that was open during the reload can tell of the wider selection.
    let second: Shard = "2/2".parse().unwrap();
    let partition = |name, is_second| {
        let mut all = (0..2).map(|it| format!("persistent://{namespace}/{name}-partition-{it}"));
        all.find(|it| second.contains(it) == is_second).unwrap()
    };
    let status =
        format!("status --region {west} {} {}", partition("a", false), partition("b", true));
    until("the new selection", || (shell.report(&status)["healthy"] == false).then_some(()));
}

#[test]
fn trim_that_overtakes_a_scan_is_marked_in_it() {
    let route = Route::new(&SHARED);
    let topic = route.topic("t");
    route.admin(format!("retain {}", route.namespace));
    (0..3).for_each(|ledger| route.fill("west", &topic, ledger * 3_000..(ledger + 1) * 3_000));
    route.produce(&topic, 9_000..9_010);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let [broker, admin] = ["WEST_BROKER", "WEST_ADMIN"].map(|it| SHARED.servers.variable(it));
    let (admin_url, cluster) = (Some(admin.clone()), Some("west".into()));
    let config = PulsarConfig { admin_url, cluster, ..PulsarConfig::new(broker) };
    let _entered = runtime.enter();
    let remote = PulsarRemote::new(config.clone()).unwrap();
    let source = PulsarSource::new(config, <_>::default()).unwrap();
    let scan = || runtime.block_on(source.scan(&topic)).unwrap().0;
    let count = |scan: Scan<Stored>| {
        let items = runtime.block_on(scan.try_concat()).unwrap();
        let trims = items.iter().filter(|it| matches!(it, Item::Trimmed)).count();
        (items.len() - trims, trims)
    };
    assert_eq!(count(scan()), (9_010, 0));

    let mut overtaken = scan();
    runtime.block_on(overtaken.try_next()).unwrap();
    let east = Source { cluster: "east".into(), topic: topic.as_str().into() };
    let mut copies = runtime.block_on(remote.copies(&east)).unwrap();
    // The first batch only says that the topic's start may be trimmed.
    (0..2).for_each(|_| drop(runtime.block_on(copies.try_next()).unwrap()));
    let retention = format!("{admin}/admin/v2/namespaces/{}/retention", route.namespace);
    rest("DELETE", &retention, &Value::Null).unwrap();
    until("the trim", || {
        route.admin(format!("trim {topic}"));
        let ledgers = route.admin(format!("internals {topic}"))["ledgers"].clone();
        (ledgers.as_array()?.len() == 1).then_some(())
    });
    let (entries, trims) = count(overtaken);
    assert!(entries < 6_000 && trims == 1, "{entries} entries and {trims} trims");
    let copies = runtime.block_on(copies.try_concat()).unwrap();
    assert_eq!(copies.iter().filter(|it| matches!(it, Item::Trimmed)).count(), 1);
}
