//! Migrates a namespace as the guide does, with settings, messages and events that a seed picks.
//!
//! The official client is the only judge. If the commands exit with 0, each subscription receives in
//! east whatever it would receive in west. If nothing harmful was picked, they exit with 0.
//!
//! A direct migration ends with `cutover`. After GO, both clusters deliver the same messages in the same
//! order, also after an unload, and a table view has the same values. Three seeds in ten leave the last copy
//! to the switch. Two others then use east for a while, and move back.
//!
//! Three seeds in ten use `cutover --wait` under traffic, with further events after "ready". Most of those
//! confirm the stop, after restarts of an application and outages of its proxy. With `GEOREPL_WAIT`, all seeds do.
//!
//! Five seeds in ten switch with `migrate` instead of `cutover`. If west has a retention, readers then get
//! its history in east, and `trimmed` blocks only if they would not.
//!
//! Two seeds in ten go through a backup directory and a restore, and some of those through a copy of it.
//!
//! Half of the seeds publish longer runs, and read closed ledgers from the bookies.
//!
//! A seed also moves a second tenant, with its policies, to where [other teams](neighbours) have their data.
//!
//! `GEOREPL_SEED` is the first seed, and `GEOREPL_SEEDS` their number.

mod neighbours;

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};

use fastrand::Rng;
use georepl_tests::daemon::until;
use serde_json::{Value, json};

use super::live::Waiting;
use super::rest;
use crate::real::{Clusters, DELETES_INACTIVE};
use crate::shell::Shell;

const COMMON: &str = "--transactions --heap 512 --conf forceDeleteNamespaceAllowed=true";
/// The brokers' settings. A seed uses the one with its remainder, and shares those clusters.
const BROKERS: [&str; 2] = [
    "",
    " --proxy west,east --conf managedLedgerMaxEntriesPerLedger=5 --conf managedLedgerMinLedgerRolloverTimeMinutes=0 \
     --conf retentionCheckIntervalInSeconds=1 --conf backlogQuotaCheckIntervalInSeconds=1 \
     --conf preciseTimeBasedBacklogQuotaCheck=true --east-conf allowAutoTopicCreationType=partitioned \
     --east-conf defaultNumPartitions=5",
];
const PRODUCTION: &str = " --production --heap 768 --conf managedLedgerMaxEntriesPerLedger=60 \
    --conf managedLedgerMinLedgerRolloverTimeMinutes=0 --conf retentionCheckIntervalInSeconds=1";
/// The rig ends a site's Java client after two hours, and a seed can take minutes on two cores.
const SEEDS_PER_SITE: usize = 20;
const KINDS: [&str; 8] = [
    "--batch 1000",
    "--batch 3",
    "--batch 4 --compression zstd --key k%",
    "--batch 2 --by-key --key k% --properties a=b",
    "--compression lz4 --event-time 5",
    "--size 3000 --chunk 1000",
    "--encrypt",
    "--delay 1",
];
const SUBSCRIPTIONS: [&str; 3] = ["app", "x-georepl.y", "pulsar.dedup-audit"];
const COPY_BACKUP: &str = "replicate --from backup --to offsite --all --forward";
const WEST: usize = 0;
const EAST: usize = 1;
const NAMES: [&str; 2] = ["west", "east"];

struct Site {
    clusters: Clusters,
    admins: [String; 2],
    addresses: [String; 2],
    is_production: bool,
}

#[derive(Clone)]
struct Topic {
    name: String,
    partitions: u32,
    subscriptions: Vec<&'static str>,
    /// The producers' schemas, in the order of their first use.
    schemas: &'static [&'static str],
}

struct Run<'a> {
    site: &'a Site,
    rng: Rng,
    shell: Shell,
    namespace: String,
    /// What west is replicated to: `east`, or `backup`.
    remote: &'static str,
    has_bookies: bool,
    topics: Vec<Topic>,
    /// A compacted topic. Its subscription `view` uses `readCompacted`, and `app` does not.
    table: Option<String>,
    /// Where the applications run.
    home: usize,
    next_number: u64,
    east_retains: bool,
    options: &'static str,
    open_transaction: Option<String>,
    /// What may rightly make a command fail.
    harm: Vec<&'static str>,
    story: Vec<String>,
    waits: bool,
    /// It switches with `migrate`.
    migrates: bool,
    /// Further options of `migrate`, as its remedies ask for them.
    accepted: String,
}

impl Site {
    fn up(brokers: &str) -> Self {
        let clusters = Clusters::up(&format!("{COMMON} {DELETES_INACTIVE}{brokers}"));
        let variable = |side: usize, name| {
            clusters.servers.variable(&format!("{}_{name}", NAMES[side].to_uppercase()))
        };
        let is_production = brokers == PRODUCTION;
        let admin = if is_production { "PROXY_ADMIN" } else { "ADMIN" };
        let entrance =
            if is_production || brokers.contains("--proxy") { "PROXY" } else { "BROKER" };
        let addresses = [WEST, EAST].map(|side| {
            let (broker, admin) = (variable(side, entrance), variable(side, admin));
            format!("{broker}?admin={admin}&timeout=60#{}", NAMES[side])
        });
        let admins = [WEST, EAST].map(|side| variable(side, "ADMIN"));
        Self { clusters, admins, addresses, is_production }
    }
}

impl Topic {
    fn partitions(&self) -> Vec<String> {
        match self.partitions {
            0 => vec![self.name.clone()],
            count => (0..count).map(|index| format!("{}-partition-{index}", self.name)).collect(),
        }
    }
}

fn path(topic: &str) -> String {
    topic.replacen("://", "/", 1)
}

impl Run<'_> {
    fn one_in(&mut self, count: u32) -> bool {
        self.rng.u32(..count) == 0
    }

    fn java(&mut self, line: String) -> Value {
        self.story.push(line.clone());
        self.site.clusters.java(line)
    }

    /// Returns whether the admin API has accepted the request.
    fn try_admin(&mut self, side: usize, request: &str, body: &Value) -> bool {
        let (method, path) = request.split_once(' ').unwrap();
        let below = if path.starts_with("topics/") { "" } else { "admin/v2/" };
        let answer = rest(method, &format!("{}/{below}{path}", self.site.admins[side]), body);
        self.story.push(format!(
            "{} {request} {body}: {:.200}",
            NAMES[side],
            answer.as_ref().err().map_or("ok", |it| it)
        ));
        answer.is_ok()
    }

    fn admin(&mut self, side: usize, request: &str, body: &Value) {
        assert!(self.try_admin(side, request, body));
    }

    fn policy(&mut self, side: usize, name: &str, value: &Value) {
        self.admin(side, &format!("POST namespaces/{}/{name}", self.namespace), value);
    }

    fn line(&self, command: &str) -> String {
        let (Site { addresses: [west, east], .. }, namespace) = (self.site, &self.namespace);
        if self.home == EAST {
            return format!("{command} --from {east} --to {west} --match {namespace}/*");
        }
        let to = match self.remote {
            "east" => east,
            _ if command.starts_with("replicate") => "backup --forward",
            _ if command == "check" => east,
            backup => backup,
        };
        let line = format!("{command} --from {west} --to {to} --match {namespace}/*");
        let zookeeper = self.site.clusters.servers.variable("WEST_ZOOKEEPER");
        match self.has_bookies && command != "check" {
            true => format!("{line} --from-bookies zk://{zookeeper}/ledgers"),
            false => line,
        }
    }

    fn georepl(&mut self, command: &str) -> bool {
        self.succeeds(&self.line(command))
    }

    /// Returns whether east has been restored. A copy of the backup can date from the rehearsal.
    fn restore(&mut self) -> bool {
        let from = if self.rng.bool() { "backup" } else { "offsite" };
        if from == "offsite" && !self.succeeds(COPY_BACKUP) {
            return false;
        }
        let line =
            format!("replicate --from {from} --to {} --all --restore", self.site.addresses[EAST]);
        (0..self.rng.u32(1..3)).all(|_| self.succeeds(&line))
    }

    fn succeeds(&mut self, command: &str) -> bool {
        let output = self.shell.command(command).output().unwrap();
        let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        self.story.push(format!("georepl {command}: {}\n{said}", output.status));
        assert!(matches!(output.status.code(), Some(0 | 1)), "it hung or crashed");
        output.status.success()
    }

    fn configure(&mut self) {
        for side in [WEST, EAST] {
            let clusters = json!({ "replication_clusters": [NAMES[side]] });
            self.admin(side, &format!("PUT namespaces/{}", self.namespace), &clusters);
            if self.rng.bool() {
                let forever = json!({ "retentionTimeInMinutes": -1, "retentionSizeInMB": -1 });
                self.policy(side, "retention", &forever);
                self.east_retains = side == EAST;
            }
            for (name, value) in [
                ("deduplication", json!(true)),
                ("autoTopicCreation", json!({ "allowAutoTopicCreation": false })),
                ("autoSubscriptionCreation", json!({ "allowAutoSubscriptionCreation": false })),
                ("subscriptionTypesEnabled", json!(["Exclusive", "Shared"])),
                ("messageTTL", json!(86_400)),
            ] {
                if self.one_in(5) {
                    self.policy(side, name, &value);
                }
            }
        }
    }

    fn create_topic(&mut self, index: u32) {
        let name = format!("persistent://{}/t{index}", self.namespace);
        let partitions = self.rng.choice([0, 0, 1, 3]).unwrap();
        match partitions {
            0 => self.admin(WEST, &format!("PUT {}", path(&name)), &Value::Null),
            _ => self.admin(WEST, &format!("PUT {}/partitions", path(&name)), &partitions.into()),
        }
        let subscriptions = SUBSCRIPTIONS[..self.rng.choice([0, 1, 1, 2, 3]).unwrap()].to_vec();
        for subscription in &subscriptions {
            self.java(format!("admin west subscribe {name} {subscription}"));
        }
        let histories: [&[&str]; 5] = [&[], &[], &["string"], &["avro"], &["json", "json2"]];
        let schemas = self.rng.choice(histories).unwrap();
        if schemas.is_empty() && partitions == 0 && self.one_in(2) {
            self.remove_a_field(&name);
        }
        self.topics.push(Topic { name, partitions, subscriptions, schemas });
    }

    /// Three versions, of which the first and the last are incompatible. The second has no message.
    fn remove_a_field(&mut self, topic: &str) {
        let old = [
            json!({ "name": "old", "type": "int" }),
            json!({ "name": "old", "type": "int", "default": 0 }),
        ];
        for version in 0..3 {
            let fields = Vec::from_iter(
                [&json!({ "name": "id", "type": "string" })]
                    .into_iter()
                    .chain(old.get(version))
                    .cloned(),
            );
            let record = json!({ "type": "record", "name": "R", "fields": fields }).to_string();
            let schema = json!({ "type": "JSON", "properties": {}, "schema": record });
            self.admin(
                WEST,
                &format!("POST {}/schema", topic.replace("persistent:/", "schemas")),
                &schema,
            );
            if version != 1 && !self.one_in(4) {
                let payload =
                    json!({ "id": format!("m-{}-", self.numbers(1)), "old": 2 }).to_string();
                let body = json!({ "schemaVersion": version, "producerName": format!("p{version}"), "messages": [{ "payload": payload }] });
                self.admin(WEST, &format!("POST topics/{}", path(topic)), &body);
            }
        }
    }

    /// A compacted batch whose last message is superseded. West may have trimmed the original.
    fn create_table(&mut self) {
        let (topic, from) = (format!("persistent://{}/table", self.namespace), 3 * self.numbers(0));
        let codec = self.rng.choice(["none", "lz4", "zlib", "zstd", "snappy"]).unwrap();
        self.java(format!("admin west topic {topic}"));
        // The compactor cannot create it where automatic subscriptions are forbidden.
        self.java(format!("admin west subscribe {topic} __compaction"));
        self.java(format!(
            "produce west {topic} --from {from} --count 5 --batch 5 --key k% --compression {codec}"
        ));
        self.java(format!("produce west {topic} --null --key k1"));
        assert_eq!(self.java(format!("admin west compact {topic}")), "SUCCESS");
        self.java(format!("admin west unsubscribe {topic} keep"));
        if self.rng.bool() {
            self.roll_over(WEST, &topic);
        }
        for subscription in ["app", "view"] {
            self.java(format!("admin west subscribe {topic} {subscription}"));
        }
        self.table = Some(topic);
        if self.rng.bool() {
            self.update_table();
        }
    }

    fn update_table(&mut self) {
        let Some(topic) = self.table.clone() else { return };
        for _ in 0..self.rng.u32(1..3) {
            self.produce(&topic, 2, "--key k% --batch 2");
            if self.rng.bool() {
                self.java(format!("admin {} compact {topic}", NAMES[self.home]));
            }
        }
    }

    /// Closes a ledger, and lets the broker trim. The topic may not exist.
    fn roll_over(&mut self, side: usize, partition: &str) {
        for request in ["PUT TOPIC/unload", "GET TOPIC/stats", "POST TOPIC/trim"] {
            self.try_admin(side, &request.replace("TOPIC", &path(partition)), &Value::Null);
        }
    }

    /// Waits until east has deleted the topics that are inactive now.
    fn idle(&mut self) {
        let witness = format!("persistent/{}/witness", self.namespace);
        self.admin(EAST, &format!("PUT {witness}"), &Value::Null);
        let url = format!("{}/admin/v2/{witness}/stats", self.site.admins[EAST]);
        until("an inactive topic's deletion", || rest("GET", &url, &Value::Null).err());
    }

    /// Moves the first ledgers of each partition from the bookies to files.
    fn offload(&mut self) {
        for partition in Vec::from_iter(self.topics.iter().flat_map(Topic::partitions)) {
            self.roll_over(WEST, &partition);
            let internals = self.java(format!("admin west internals {partition}"));
            let Some(second) = internals["ledgers"].get(1) else { continue };
            let end = json!({ "ledgerId": second["ledgerId"], "entryId": 0, "partitionIndex": -1 });
            self.admin(WEST, &format!("PUT {}/offload", path(&partition)), &end);
            let url = format!("{}/admin/v2/{}/offload", self.site.admins[WEST], path(&partition));
            let state = until("the offload", || {
                rest("GET", &url, &Value::Null).ok().filter(|it| !it.contains("RUNNING"))
            });
            assert!(state.contains("SUCCESS"), "{state}");
        }
    }

    fn numbers(&mut self, count: u64) -> u64 {
        self.next_number += count;
        self.next_number - count
    }

    /// Any topic's index, and one of its partitions.
    fn pick(&mut self) -> (usize, String) {
        let index = self.rng.usize(..self.topics.len());
        (index, self.rng.choice(self.topics[index].partitions()).unwrap())
    }

    fn produce(&mut self, partition: &str, count: u64, kind: &str) {
        let home = NAMES[self.home];
        let from = self.numbers(count);
        self.java(format!("produce {home} {partition} --from {from} --count {count} {kind}"));
    }

    /// `phase` selects the schema.
    fn use_topics(&mut self, phase: usize) {
        let home = NAMES[self.home];
        for _ in 0..self.rng.u32(..5) {
            let ((index, partition), count) = (self.pick(), self.rng.u64(1..14));
            let Topic { subscriptions, schemas, .. } = &self.topics[index];
            let (subscriptions, schema) =
                (subscriptions.clone(), schemas.get(phase).or_else(|| schemas.last()));
            match (self.rng.u32(..6), schema) {
                (0, _) => {
                    let from = self.numbers(count);
                    self.java(format!("begin {home} {partition} --from {from} --count {count}"));
                    let end = if self.rng.bool() { "commit" } else { "abort" };
                    self.java(format!("{end} {home} {partition}"));
                    continue;
                }
                (_, Some(schema)) => {
                    self.produce(&partition, count, &format!("--schema {schema} --batch 5"))
                }
                (_, None) => {
                    let kind = self.rng.choice(KINDS).unwrap();
                    self.produce(&partition, count, kind);
                    if self.has_bookies {
                        self.produce(&partition, 80, "--size 1000");
                        self.java(format!("admin {home} unload {partition}"));
                    }
                }
            }
            for subscription in subscriptions {
                let left = Vec::from_iter(
                    (0..self.next_number)
                        .filter(|_| self.rng.u32(..4) == 0)
                        .chain([0])
                        .map(|it| it.to_string()),
                )
                .join(",");
                let count = self.rng.u64(..=count);
                let nack = if self.rng.bool() { " --nack" } else { "" };
                self.java(format!(
                    "consume {home} {partition} {subscription} --count {count} --leave {left}{nack}"
                ));
            }
        }
    }

    fn rehearse(&mut self) {
        if self.rng.bool() {
            let is_copied = self.georepl(&format!("replicate --subscriptions{}", self.options));
            return assert!(is_copied || !self.harm.is_empty(), "the rehearsal failed");
        }
        let line = self.line(&format!("replicate --subscriptions --follow{}", self.options));
        let following = self.shell.spawn(&line);
        self.story.push("georepl follows".into());
        self.await_anchors(1);
        self.use_topics(0);
        drop(following);
        self.story.push("georepl is killed".into());
        self.await_anchors(0);
        if !self.east_retains && self.remote == "east" {
            self.harm.push("read-back may not find the last copies");
        }
    }

    fn await_anchors(&self, consumers: usize) {
        for partition in self.topics.iter().flat_map(Topic::partitions).chain(self.table.clone()) {
            until("the anchor", || {
                let stats = self.site.clusters.java(format!("admin west stats {partition}"));
                let anchor = format!("georepl.{}", self.remote);
                let connected = stats["subscriptions"][anchor]["consumers"].as_array();
                (connected.map_or(0, Vec::len) == consumers).then_some(())
            });
        }
    }

    /// Something that operators do, and that loses nothing.
    fn routine(&mut self) {
        let ((index, partition), side) = (self.pick(), self.rng.usize(..2));
        let name = self.topics[index].name.clone();
        match self.rng.u32(..24) {
            0 if !self.site.is_production => {
                // A broker stores its cursors when it shuts down, but the rig does not wait for that.
                self.admin(
                    side,
                    &format!("PUT namespaces/{}/unload", self.namespace),
                    &Value::Null,
                );
                self.story.push(format!("restart {}", NAMES[side]));
                for command in ["stop", "start"] {
                    self.site.clusters.servers.run(&[command, NAMES[side]]);
                }
            }
            1..=3 if self.topics[index].partitions > 0 => {
                self.topics[index].partitions += 1;
                self.java(format!("admin west grow {name} {}", self.topics[index].partitions));
            }
            4..=6
                if self.try_admin(
                    EAST,
                    &format!("GET {}/stats", path(&partition)),
                    &Value::Null,
                ) =>
            {
                let line = format!("begin east {partition} --from {}", self.numbers(1));
                let answer = self.site.clusters.java.lock().ask(&[&line]);
                self.story.push(line);
                // East may have deleted the inactive topic since.
                let error = answer["error"].as_str();
                assert!(error.is_none_or(|it| it.contains("TopicDoesNotExist")), "{answer}");
                self.java(format!("abort east {partition}"));
            }
            7..=9 if self.east_retains && !self.topics[index].subscriptions.contains(&"late") => {
                self.topics[index].subscriptions.push("late");
                self.java(format!("admin west subscribe {name} late"));
            }
            10 => self.idle(),
            11..=14 => self.update_table(),
            _ => self.roll_over(side, &partition),
        }
    }

    /// Something after which east may lack messages. It may also have no effect.
    fn accident(&mut self) {
        let (index, partition) = self.pick();
        let (at, topic) = (path(&partition), path(&self.topics[index].name));
        let whole = if self.topics[index].partitions > 0 { "/partitions" } else { "" };
        let (harm, side, request) = match self.rng.u32(..12) {
            0 | 1 => ("east's topic is deleted", EAST, format!("DELETE {topic}{whole}?force=true")),
            2 => (
                "west's consumer starts again",
                WEST,
                format!("POST {at}/subscription/app/resetcursor/1"),
            ),
            3 => {
                ("east's backlog is cleared", EAST, format!("POST {at}/subscription/app/skip_all"))
            }
            4 => (
                "the anchor is evicted",
                WEST,
                format!("POST {at}/subscription/georepl.{}/skip_all", self.remote),
            ),
            5 => (
                "the anchor is deleted",
                WEST,
                format!("DELETE {at}/subscription/georepl.{}", self.remote),
            ),
            6 => ("east's topic is truncated", EAST, format!("DELETE {at}/truncate")),
            7 => ("east's subscription is deleted", EAST, format!("DELETE {at}/subscription/app")),
            8 => {
                self.topics[index].schemas = &["string"];
                let schema = topic.replacen("persistent", "schemas", 1);
                ("west's schema is replaced", WEST, format!("DELETE {schema}/schema"))
            }
            9 => {
                self.harm.push("a message stays local");
                return self.produce(&partition, 1, "--replicate-to none");
            }
            10 => {
                self.harm.push("a subscription comes late");
                self.topics[index].subscriptions.push("later");
                self.try_admin(
                    WEST,
                    &format!("PUT {topic}/subscription/later"),
                    &json!({ "ledgerId": -1, "entryId": -1 }),
                );
                return;
            }
            _ => {
                self.options = " --start latest";
                return self.harm.push("the copy starts at the end");
            }
        };
        self.harm.push(harm);
        self.try_admin(side, &request, &Value::Null);
    }

    fn events(&mut self) {
        (0..self.rng.u32(..3)).for_each(|_| self.routine());
        if self.one_in(4) {
            self.accident();
            self.routine();
        }
    }

    fn prepare(&mut self) {
        self.configure();
        (0..self.rng.u32(1..4)).for_each(|index| self.create_topic(index));
        if self.one_in(3) {
            self.create_table();
        }
        self.use_topics(0);
        if self.site.is_production {
            self.offload();
        }
        if self.one_in(3) {
            self.events();
        }
        let is_fit = self.georepl("check");
        assert!(is_fit || !self.harm.is_empty(), "check failed");
        if !self.one_in(4) {
            self.rehearse();
            if self.remote != "east" && self.rng.bool() {
                self.succeeds(COPY_BACKUP);
            }
            self.events();
        }
        self.use_topics(1);
        self.events();
        if self.one_in(20) {
            let ((_, partition), from) = (self.pick(), self.numbers(1));
            self.java(format!("begin west {partition} --from {from}"));
            self.produce(&partition, 2, "--size 20");
            self.harm.push("a transaction is open");
            self.open_transaction = Some(partition);
        }
    }

    /// Returns whether the copy has exited with 0.
    fn copy(&mut self) -> bool {
        // Each command has to find the fault by itself.
        let is_copied = self.georepl(&format!("replicate --subscriptions{}", self.options));
        let is_equal = self.georepl("verify");
        // The restore is judged by its own exit status, also after a failed backup.
        let is_restored = self.remote != "east" && self.restore();
        self.commit();
        let is_done = if self.remote == "east" { is_copied } else { is_restored };
        let is_whole = is_copied && is_equal && is_done;
        assert!(is_whole || !self.harm.is_empty(), "a harmless migration failed");
        is_done
    }

    fn commit(&mut self) {
        if let Some(partition) = self.open_transaction.take() {
            self.java(format!("commit west {partition}"));
        }
    }

    /// Returns whether the answer is GO.
    fn cut_over(&mut self) -> bool {
        let mut is_go =
            if std::mem::take(&mut self.waits) { self.wait_under_traffic() } else { self.switch() };
        if self.migrates && self.has_said("--shared-namespace") {
            assert!(self.has_published_in_east(), "east has only copies");
            self.accepted += &format!(" --shared-namespace {}", self.namespace);
            is_go = self.switch();
        }
        if self.migrates && self.has_said("(trimmed)") {
            is_go = self.restore_history();
        }
        if let Some(table) = self.table.clone().filter(|_| self.has_said("topics compact")) {
            self.java(format!("admin {} compact {table}", NAMES[self.home]));
            is_go = self.switch();
        }
        self.commit();
        assert!(is_go || !self.harm.is_empty(), "a harmless cut-over is NO-GO");
        is_go
    }

    fn switch(&mut self) -> bool {
        match self.migrates {
            true => self.georepl(&format!("migrate --stop true --timeout 100s{}", self.accepted)),
            false => self.georepl("cutover"),
        }
    }

    fn has_published_in_east(&self) -> bool {
        self.story
            .iter()
            .any(|line| line.starts_with("begin east") || line.starts_with("backlog east"))
    }

    /// Follows the remedy for `trimmed`. Returns whether the answer is GO then.
    fn restore_history(&mut self) -> bool {
        let is_missing = self.has_missing_history();
        assert!(is_missing || !self.harm.is_empty(), "readers would miss nothing");
        let (here, there) = (&self.site.addresses[self.home], &self.site.addresses[1 - self.home]);
        let (remote, namespace) = (NAMES[1 - self.home], &self.namespace);
        if !self.succeeds(&format!(
            "resend --region {here} --remote {remote} --to {there} --match {namespace}/* --yes"
        )) {
            self.accepted += " --accept trimmed";
        }
        self.switch()
    }

    /// Whether the source has a retention, and a reader gets a message there that it would not get at the remote.
    fn has_missing_history(&mut self) -> bool {
        let url = format!(
            "{}/admin/v2/namespaces/{}/retention",
            self.site.admins[self.home], self.namespace
        );
        let partitions = Vec::from_iter(
            self.topics.iter().flat_map(Topic::partitions).chain(self.table.clone()),
        );
        rest("GET", &url, &Value::Null).unwrap().contains("-1")
            && partitions.iter().any(|partition| {
                let [here, there] = [self.home, 1 - self.home].map(|side| {
                    let read = self
                        .site
                        .clusters
                        .java
                        .lock()
                        .ask(&[&format!("numbers {} {partition}", NAMES[side])]);
                    self.story.push(format!("a reader of {partition} in {}: {read}", NAMES[side]));
                    read.as_array().cloned().unwrap_or_default()
                });
                here.iter().any(|number| !there.contains(number))
            })
    }

    fn wait_under_traffic(&mut self) -> bool {
        self.commit();
        let busy = format!("persistent://{}/busy", self.namespace);
        self.admin(WEST, &format!("PUT {}", path(&busy)), &Value::Null);
        self.java(format!("admin west subscribe {busy} app"));
        // With two brokers, only Pulsar's proxy reaches the topic wherever the load manager puts it.
        let entrance = if self.site.is_production { "west-proxy" } else { "west" };
        let proxy = self.java(format!("proxy open {entrance}"));
        let url = proxy["broker"].as_str().unwrap();
        self.java(format!("load {url} {busy} --rate 10 --batch-ms 250"));
        let confirms = !self.one_in(4) || all_wait() || self.migrates;
        let line = self.line(match (self.migrates, confirms) {
            (true, _) => "migrate",
            (false, true) => "cutover --wait --confirm",
            (false, false) => "cutover --wait",
        });
        let waiting = Waiting::start(self.shell.command(&line));
        self.story.push(format!("ready: {}, confirms: {confirms}", waiting.is_ready()));
        if confirms {
            self.disturb(&proxy, &busy);
        }
        self.java(format!("consume west {busy} app --count 3 --leave 1"));
        self.use_topics(1);
        let side = self.rng.usize(..2);
        self.roll_over(side, &busy);
        self.events();
        self.java(format!("finish {url} {busy}"));
        self.topics.push(Topic {
            name: busy,
            partitions: 0,
            subscriptions: vec!["app"],
            schemas: &[],
        });
        let (is_go, said) = waiting.confirm().answer();
        self.story.push(format!("georepl {line}: {said}"));
        is_go
    }

    /// Leaves west without any client for a while. The consumer has to be able to subscribe each time.
    fn disturb(&mut self, proxy: &Value, topic: &str) {
        let (id, url) = (&proxy["id"], proxy["broker"].as_str().unwrap());
        let listen =
            format!("listen {url} {topic} app{}", if self.rng.bool() { " --shared" } else { "" });
        let mut outages = [true, false, self.rng.bool()];
        self.rng.shuffle(&mut outages);
        for is_outage in outages {
            self.java(listen.clone());
            if is_outage {
                self.java(format!("proxy {id} refuse"));
                self.await_application(topic, 0);
                // A rehearsal takes as long as a last pass would.
                let is_ready = self.georepl("cutover --rehearse");
                assert!(is_ready || !self.harm.is_empty(), "a harmless rehearsal is NOT READY");
                self.java(format!("proxy {id} mend"));
                self.await_application(topic, 1);
            }
            self.java(format!("leave {url} {topic} app"));
            let next = self.java(format!("finish {url} {topic}"));
            self.await_application(topic, 0);
            self.java(format!("load {url} {topic} --from {next} --rate 10 --batch-ms 250"));
        }
    }

    /// Until it has so many producers, and as many consumers.
    fn await_application(&self, topic: &str, count: usize) {
        self.site.clusters.java_until(format!("admin west stats {topic}"), |stats| {
            let clients = [&stats["publishers"], &stats["subscriptions"]["app"]["consumers"]];
            clients.iter().all(|it| it.as_array().is_some_and(|it| it.len() == count))
        });
    }

    fn has_said(&self, words: &str) -> bool {
        self.story.iter().rfind(|line| line.starts_with("georepl ")).unwrap().contains(words)
    }

    /// Uses east for a while after GO, and migrates back.
    fn move_back(&mut self) -> bool {
        if self.rng.bool() {
            let (west, namespace) = (&self.site.addresses[WEST], &self.namespace);
            assert!(self.succeeds(&format!(
                "remote remove east --region {west} --match {namespace}/* --yes"
            )));
        }
        self.home = EAST;
        if self.rng.bool() || self.topics.iter().any(|topic| topic.subscriptions.is_empty()) {
            assert!(self.georepl("replicate --subscriptions"));
        }
        let mut is_unloaded = false;
        for (partition, subscription) in self.subscriptions() {
            if self.rng.bool() {
                is_unloaded = true;
                self.java(format!("admin east clear {partition} {subscription}"));
                self.roll_over(EAST, &partition);
            }
        }
        self.use_topics(1);
        self.update_table();
        // An unload has made east forget the acknowledged part of a batch, which west would skip.
        if !self.georepl("replicate --subscriptions") {
            assert!(is_unloaded && self.has_said("unload the topic there"));
            for (partition, _) in self.subscriptions() {
                self.roll_over(WEST, &partition);
            }
            assert!(self.georepl("replicate --subscriptions"));
        }
        self.cut_over()
    }

    fn subscriptions(&self) -> Vec<(String, &'static str)> {
        let mut all = Vec::new();
        for topic in &self.topics {
            for partition in topic.partitions() {
                all.extend(topic.subscriptions.iter().map(|name| (partition.clone(), *name)));
            }
        }
        all
    }

    /// In west and in east.
    fn deliveries(&mut self, partition: &str, subscription: &str) -> [Vec<u64>; 2] {
        NAMES.map(|side| {
            serde_json::from_value(self.java(format!("backlog {side} {partition} {subscription}")))
                .unwrap()
        })
    }

    /// East may have deleted a topic without subscriptions by now. After GO, only with a warning.
    fn judge_topics(&mut self, may_vanish: bool) {
        let allowed = json!({ "allowAutoSubscriptionCreation": true });
        for side in [WEST, EAST] {
            self.policy(side, "autoSubscriptionCreation", &allowed);
        }
        for Topic { name, partitions, subscriptions, .. } in self.topics.clone() {
            let [counts, [west, east]] = ["partitions-of", "schemas-of"].map(|what| {
                NAMES.map(|side| {
                    self.site.clusters.java.lock().ask(&[&format!("admin {side} {what} {name}")])
                })
            });
            let stats = format!("GET {}/stats", path(&name));
            if may_vanish
                && partitions == 0
                && subscriptions.is_empty()
                && !self.try_admin(EAST, &stats, &Value::Null)
            {
                continue;
            }
            assert_eq!(counts, [partitions; 2], "the partition count");
            assert!(east.as_array().unwrap().ends_with(west.as_array().unwrap()), "{west} {east}");
        }
    }

    fn judge_table(&mut self) {
        let Some(topic) = self.table.clone() else { return };
        let [west, east] = NAMES.map(|side| self.java(format!("table {side} {topic}")));
        assert_eq!(west, east, "the table views");
    }

    /// East may repeat messages, and must miss none.
    fn judge_copy(&mut self) {
        self.judge_topics(true);
        for (partition, subscription) in self.subscriptions() {
            let [west, east] = self.deliveries(&partition, subscription);
            assert!(
                west.iter().all(|it| east.contains(it)),
                "west delivers {west:?}, and east {east:?}"
            );
        }
        self.judge_table();
    }

    fn judge_go(&mut self) {
        let has_partial_batches = self.has_said("partly acknowledged batches");
        self.judge_topics(self.has_said("as inactive"));
        if self.migrates
            && !self.accepted.contains("trimmed")
            && !self.harm.contains(&"a message stays local")
        {
            assert!(!self.has_missing_history(), "a reader misses a message after GO");
        }
        let mut all = self.subscriptions();
        if let Some(table) = &self.table {
            all.extend(["app", "view --compacted"].map(|name| (table.clone(), name)));
        }
        let mut unloaded = vec![1 - self.home];
        // At an unload, any broker forgets the acknowledgements of a part of a batch.
        if has_partial_batches {
            self.require_same_deliveries(&all);
            unloaded.push(self.home);
        }
        for side in unloaded {
            for partition in BTreeSet::from_iter(all.iter().map(|(partition, _)| partition)) {
                self.java(format!("admin {} unload {partition}", NAMES[side]));
            }
        }
        self.require_same_deliveries(&all);
        self.judge_table();
        // The keys must outlive the backlogs.
        if let Some(table) = self.table.clone() {
            let side = 1 - self.home;
            for subscription in ["app", "view"] {
                self.java(format!("admin {} clear {table} {subscription}", NAMES[side]));
            }
            self.roll_over(side, &table);
            self.judge_table();
        }
    }

    fn require_same_deliveries(&mut self, subscriptions: &[(String, &str)]) {
        for (partition, subscription) in subscriptions {
            let [west, east] = self.deliveries(partition, subscription);
            assert_eq!(west, east, "{subscription} of {partition}");
        }
    }
}

fn all_wait() -> bool {
    std::env::var_os("GEOREPL_WAIT").is_some()
}

/// Returns whether the migration has succeeded, or `None` if the test has failed.
fn play(site: &Site, seed: u64) -> Option<bool> {
    let mut run = Run {
        site,
        rng: Rng::with_seed(seed),
        shell: Shell::new(),
        namespace: format!("public/seed{seed}"),
        remote: if matches!(seed % 10, 0 | 9) && !all_wait() { "backup" } else { "east" },
        has_bookies: seed % 4 >= 2,
        topics: Vec::new(),
        table: None,
        home: WEST,
        next_number: 1,
        east_retains: false,
        options: "",
        open_transaction: None,
        harm: Vec::new(),
        story: Vec::new(),
        waits: matches!(seed % 10, 1 | 3 | 8) || all_wait(),
        migrates: matches!(seed % 10, 1..=4 | 7),
        accepted: String::new(),
    };
    let played = catch_unwind(AssertUnwindSafe(|| {
        run.prepare();
        let is_copied = !matches!(seed % 10, 3 | 4 | 8) && run.copy();
        // The judge publishes on both sides, which would leave messages that only west has.
        let moves_back = matches!(seed % 10, 1 | 6) && run.harm.is_empty();
        if is_copied && !moves_back {
            run.judge_copy();
        }
        if run.remote != "east" {
            return is_copied;
        }
        let is_go = run.cut_over() && (!moves_back || run.move_back());
        if is_go {
            run.judge_go();
        }
        is_go
    }));
    if played.is_err() {
        eprintln!(
            "seed {seed} has failed, with the harm {:?}:\n{}",
            run.harm,
            run.story.join("\n")
        );
    }
    for side in [WEST, EAST] {
        run.try_admin(
            side,
            &format!("DELETE namespaces/{}?force=true", run.namespace),
            &Value::Null,
        );
    }
    played.ok()
}

fn play_seeds(default: u64) {
    let count = std::env::var("GEOREPL_SEEDS").map_or(default, |count| count.parse().unwrap());
    // Six seeds have each kind of sharing and each ending.
    let with_neighbours = if count > 10 { count } else { 6 };
    let first = georepl_tests::seed();
    let of_brokers = |remainder: usize| {
        let seeds = (0..count).map(|it| first.wrapping_add(it));
        let seeds = Vec::from_iter(seeds.filter(|seed| (seed % 2) as usize == remainder));
        let mut results = Vec::new();
        for seeds in seeds.chunks(SEEDS_PER_SITE) {
            let site = Site::up(BROKERS[remainder]);
            for &seed in seeds {
                let is_unharmed =
                    seed.wrapping_sub(first) >= with_neighbours || neighbours::play(&site, seed);
                results.push((seed, play(&site, seed).filter(|_| is_unharmed)));
            }
        }
        results
    };
    let results = std::thread::scope(|scope| {
        [0, 1].map(|it| scope.spawn(move || of_brokers(it))).map(|it| it.join().unwrap()).concat()
    });
    let with = |result| Vec::from_iter(results.iter().filter(|it| it.1 == result).map(|it| it.0));
    eprintln!(
        "{} migrations were complete, and {} refused",
        with(Some(true)).len(),
        with(Some(false)).len()
    );
    assert_eq!(with(None), [0; 0], "these seeds have failed");
}

#[test]
fn exit_status_0_means_that_no_consumer_misses_a_message() {
    play_seeds(10);
}

#[test]
#[ignore = "slow: .ci/full migrations"]
fn exit_status_0_means_that_no_consumer_misses_a_message_in_200_migrations() {
    play_seeds(200);
}

#[test]
#[ignore = "slow: .ci/full servers"]
fn go_is_exact_with_two_brokers_a_proxy_and_striped_and_offloaded_ledgers() {
    let site = Site::up(PRODUCTION);
    let results = [2, 3, 6, 7].map(|seed| play(&site, seed));
    assert!(results.iter().all(Option::is_some) && results.contains(&Some(true)), "{results:?}");
    let files = format!("{}/offloaded", site.clusters.servers.variable("RIG_DIR"));
    assert!(std::fs::read_dir(files).unwrap().count() > 0, "no ledger was offloaded");
}

#[test]
#[ignore = "slow: .ci/full servers"]
fn other_teams_observe_no_change_when_a_tenant_moves() {
    let (site, first) = (Site::up(BROKERS[0]), georepl_tests::seed());
    let count = std::env::var("GEOREPL_SEEDS").map_or(15, |count| count.parse().unwrap());
    let seeds = (0..count).map(|index| first.wrapping_add(index));
    let failed = Vec::from_iter(seeds.filter(|seed| !neighbours::play(&site, *seed)));
    assert_eq!(failed, [0; 0], "these seeds have failed");
}
