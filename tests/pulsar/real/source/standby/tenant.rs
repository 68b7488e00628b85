//! One seed's applications, operators and daemons.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use fastrand::Rng;
use serde_json::Value;

use super::super::Route;
use super::super::roles::Role;
use super::NAMES;
use crate::real::Clusters;
use crate::shell::Background;
use crate::west::PATIENCE;

/// Stands for Pulsar's tool in the commands that `status` prints.
const PULSAR_ADMIN: &str = r#"pulsar-admin() {
    local topic="$2/admin/v2/${5/:\/\//\/}" curl=(curl -sSf --oauth2-bearer "$SUPERUSER" -H content-type:application/json)
    case $4 in
    unsubscribe) "${curl[@]}" -X DELETE "$topic/subscription/$7" ;;
    reset-cursor) "${curl[@]}" -d '{"ledgerId":-1,"entryId":-1}' "$topic/subscription/$7/resetcursor" ;;
    unload) "${curl[@]}" -X PUT "$topic/unload" ;;
    esac
}"#;
const GRANT: &str = r#"["produce","consume"]"#;

/// A partition and one of its subscriptions.
type Cursor = (String, &'static str);

pub(super) struct Tenant<'a> {
    seed: u64,
    rng: Rng,
    route: Route<'a>,
    story: Vec<String>,
    primary: usize,
    /// By their source.
    daemons: [Option<Background>; 2],
    /// Only a namespace with a retention can replay its messages.
    retains: bool,
    table: String,
    /// The confirmed messages that no consumer has processed.
    unprocessed: BTreeMap<Cursor, BTreeSet<u64>>,
    /// What a lost primary's consumers have processed after its last sync. That cluster does not deliver it again.
    unsynced: BTreeMap<Cursor, BTreeSet<u64>>,
    delayed: BTreeSet<u64>,
    /// The topics that were deleted in the primary alone.
    deleted: BTreeSet<String>,
    next_number: u64,
    /// The roles that may use the primary.
    roles: BTreeSet<String>,
    /// What the primary would deliver, if the standby was ready at the disaster.
    promised: Option<Count>,
}

/// What the official client gets from one cluster.
#[derive(Debug, PartialEq)]
struct Count {
    deliveries: BTreeMap<Cursor, Vec<u64>>,
    subscriptions: BTreeMap<String, Vec<String>>,
    table: Value,
}

pub(super) struct Answer {
    pub(super) is_ready: bool,
    text: String,
}

impl<'a> Tenant<'a> {
    pub(super) fn new(clusters: &'a Clusters, seed: u64) -> Self {
        let (route, mut rng) =
            (Route::with_role(clusters, Role::TenantAdmin), Rng::with_seed(seed));
        let mut tenant = Self {
            seed,
            retains: rng.u32(..3) > 0,
            rng,
            table: format!("persistent://{}/table", route.namespace),
            route,
            story: Vec::new(),
            primary: 0,
            daemons: [None, None],
            unprocessed: BTreeMap::new(),
            unsynced: BTreeMap::new(),
            delayed: BTreeSet::new(),
            deleted: BTreeSet::new(),
            next_number: 0,
            roles: BTreeSet::new(),
            promised: None,
        };
        tenant.create_topics();
        tenant.start_daemon(0);
        tenant
    }

    pub(super) fn note(&mut self, line: String) {
        self.story.push(line);
    }

    /// Returns the seed.
    pub(super) fn report_failure(self) -> u64 {
        let logs = NAMES.map(|name| {
            let log =
                std::fs::read_to_string(self.route.shell.0.path().join(format!("{name}.log")))
                    .unwrap_or_default();
            let mut lines = Vec::from_iter(log.lines().rev().take(12));
            lines.reverse();
            format!("the daemon of {name}:\n{}", lines.join("\n"))
        });
        eprintln!("seed {} has failed:\n{}\n{}", self.seed, self.story.join("\n"), logs.join("\n"));
        self.seed
    }

    pub(super) fn ask(&mut self) -> Answer {
        let (is_ready, text) =
            self.bash(&format!("georepl status --config {}.toml --max-lag 20s", self.home()));
        assert!(!is_ready || text.contains("\nREADY: "), "{text}");
        Answer { is_ready, text }
    }

    /// The applications work and the operators make mistakes, until the moment of the disaster.
    pub(super) fn work_until_disaster(&mut self) {
        self.work();
        self.await_readiness();
        for _ in 0..self.rng.u32(1..3) {
            self.work();
            self.trouble();
        }
        // The count publishes, so it precedes the answer.
        let count = loop {
            let count = self.count(self.primary);
            if self.ask().is_ready
                && count.deliveries.iter().all(|(cursor, got)| self.has_all(cursor, got))
            {
                break count;
            }
            self.await_readiness();
            self.require_unprocessed();
        };
        self.promised = Some(count);
        if self.rng.u32(..4) == 0 {
            self.stop_daemon(self.primary);
            let before = self.unprocessed.clone();
            self.use_subscriptions();
            for (cursor, mut numbers) in before {
                numbers.retain(|number| !self.unprocessed[&cursor].contains(number));
                self.unsynced.entry(cursor).or_default().extend(numbers);
            }
            self.promised = None;
            assert!(!self.ask().is_ready, "a standby without a replication is ready");
        }
    }

    pub(super) fn fail_over(&mut self) {
        let lost = self.primary;
        self.must(&format!("georepl failover --config {}.toml --yes", NAMES[lost]));
        self.primary = 1 - lost;
        self.start_daemon(lost);
        let Some(mut promised) = self.promised.take() else { return };
        let count = self.count(self.primary);
        for (cursor, processed) in &self.unsynced {
            if let Some(numbers) = promised.deliveries.get_mut(cursor) {
                let got = &count.deliveries[cursor];
                numbers.retain(|number| got.contains(number) || !processed.contains(number));
            }
        }
        assert_eq!(count, promised, "the standby was not ready");
        for topic in std::mem::take(&mut self.deleted) {
            let backlog =
                self.route.show(self.home(), &topic, "stats")["subscriptions"]["app"]["msgBacklog"]
                    .take();
            assert_eq!(backlog.as_u64().unwrap_or(0), 0, "{topic} has come back");
        }
        for role in self.roles.clone() {
            self.java(format!("connect {role}@{} {}", self.home(), self.table));
            self.java(format!("detach {role}@{} {}", self.home(), self.table));
        }
    }

    /// Makes the old primary the standby, with the same configuration reversed.
    pub(super) fn protect(&mut self, is_rebuilt: bool) {
        let standby = 1 - self.primary;
        if is_rebuilt {
            let name = NAMES[standby];
            self.set(
                standby,
                &format!("tenants/{}", self.route.tenant()),
                &format!(r#"PUT  {{"allowedClusters":["{name}"],"adminRoles":["mover"]}}"#),
            );
            // The stranded messages are lost.
            for (cursor, delivered) in self.count(self.primary).deliveries {
                self.unprocessed
                    .get_mut(&cursor)
                    .unwrap()
                    .retain(|number| delivered.contains(number));
            }
        } else {
            let command = format!("georepl status --config {}.toml", NAMES[standby]);
            self.until("the stranded messages", |tenant| {
                tenant.bash(&command).0 && tenant.has_sent_all(standby)
            });
        }
        self.start_daemon(self.primary);
    }

    /// A planned return, which is judged like a failover.
    pub(super) fn switch_back(&mut self) {
        self.work();
        self.await_readiness();
        let (old, config) = (self.primary, format!("--config {}.toml", self.home()));
        let before = self.count(old);
        self.must(&format!("georepl cutover {config} --wait --stop true --timeout 150s"));
        self.stop_daemon(old);
        self.must(&format!("georepl remote remove {config} --if-drained"));
        self.primary = 1 - old;
        let after = self.count(self.primary);
        assert_eq!(after.table, before.table);
        for (cursor, delivered) in &after.deliveries {
            assert!(
                delivered.iter().all(|number| before.deliveries[cursor].contains(number)),
                "{after:?} {before:?}"
            );
        }
        self.require_unprocessed();
    }

    /// Uses up ledger IDs in the primary, as years of traffic would. A rebuilt cluster then has lower ones.
    pub(super) fn age_the_primary(&mut self) {
        for index in 0..40 {
            let (home, namespace) = (self.home(), &self.route.namespace);
            let topic = format!("persistent://{namespace}/orders-partition-0");
            self.java(format!("admin {home} subscribe {topic} old{index}"));
            let subscription = format!("{}/subscription/old{index}", topic.replace("://", "/"));
            self.set(self.primary, &subscription, "DELETE  null");
        }
    }

    /// The runbook's drill. Nothing uses the standby, so it must stay ready without a repair.
    pub(super) fn drill(&mut self) {
        let config = format!("--config {}.toml", self.home());
        self.await_readiness();
        let comparisons = [
            format!("georepl cutover {config} --rehearse --full"),
            format!("georepl verify {config}"),
        ];
        comparisons.iter().for_each(|command| self.must(command));
        self.must(&format!("georepl failover {config} --yes"));
        self.must(&format!("georepl cutover {config} --undo"));
        self.stop_daemon(self.primary);
        self.start_daemon(self.primary);
        self.until("a ready standby", |tenant| tenant.ask().is_ready);
        comparisons.iter().for_each(|command| self.must(command));
    }

    fn create_topics(&mut self) {
        let (topic, space) =
            (format!("persistent://{}/orders", self.route.namespace), self.route.space());
        self.set_retention(&space);
        self.grant("app".into());
        let count = self.rng.u32(1..3);
        self.java(format!("admin west partitioned {topic} {count}"));
        for name in ["app", "batch", "retired"] {
            self.java(format!("admin west subscribe {topic} {name}"));
            let cursors = (0..count).map(|index| (format!("{topic}-partition-{index}"), name));
            self.unprocessed.extend(cursors.map(|cursor| (cursor, BTreeSet::new())));
        }
        self.update_table(9);
        self.java(format!("admin west compact {}", self.table));
        for (source, remote) in [(0, 1), (1, 0)] {
            let (addresses, name) = ([&self.route.west, &self.route.east], NAMES[remote]);
            let config = format!(
                "source = '{}'\n[remote.{name}]\nurl = '{}'\nsubscriptions = '*'\npolicies = true\npermissions = true\n\
                 [[rule]]\nmatch = '{}/*'\nto = '{name}'\n",
                addresses[source],
                addresses[remote],
                self.route.tenant()
            );
            std::fs::write(
                self.route.shell.0.path().join(format!("{}.toml", NAMES[source])),
                config,
            )
            .unwrap();
        }
    }

    fn set_retention(&mut self, space: &str) {
        if self.retains {
            let forever = r#"POST retention {"retentionTimeInMinutes":-1,"retentionSizeInMB":-1}"#;
            self.set(self.primary, space, forever);
        }
    }

    /// A team starts a service, in the namespace of the others or in a new one.
    fn add_topic(&mut self) {
        let (home, name) = (self.home(), format!("added{}", self.next_number));
        let mut namespace = self.route.namespace.clone();
        if self.rng.bool() {
            namespace = format!("{}/{name}", self.route.tenant());
            self.java(format!("admin {home} namespace {namespace} {home}"));
            self.set_retention(&format!("namespaces/{namespace}"));
        }
        let topic = format!("persistent://{namespace}/{name}");
        self.java(format!("admin {home} subscribe {topic} app"));
        self.unprocessed.insert((topic.clone(), "app"), BTreeSet::new());
        self.produce(self.primary, &topic, "--size 20");
    }

    fn delete_topic(&mut self, topic: String) {
        let (resource, standby) = (topic.replace("://", "/"), 1 - self.primary);
        // The runbook stops an old primary's daemon for this, as it would any other producer.
        let has_old_daemon = self.daemons[standby].is_some();
        if has_old_daemon {
            self.stop_daemon(standby);
        }
        self.set(self.primary, &resource, "DELETE ?force=true null");
        self.unprocessed.retain(|cursor, _| cursor.0 != topic);
        if has_old_daemon {
            self.start_daemon(standby);
            self.await_readiness();
            assert!(self.route.show(self.home(), &topic, "stats").is_null(), "{topic} is back");
            if !self.route.show(NAMES[standby], &topic, "stats").is_null() {
                self.set(standby, &resource, "DELETE ?force=true null");
            }
        }
        self.deleted.insert(topic);
    }

    fn work(&mut self) {
        self.use_subscriptions();
        if self.rng.bool() {
            self.update_table(1);
        }
    }

    fn use_subscriptions(&mut self) {
        for _ in 0..self.rng.u32(1..4) {
            let (partition, _) = self.pick();
            let kind = self
                .rng
                .choice(["--delay 86400000", "--size 20", "--size 20", "--compression lz4"])
                .unwrap();
            self.produce(self.primary, &partition, kind);
            let cursor = self.pick();
            self.consume(self.primary, &cursor);
        }
    }

    fn trouble(&mut self) {
        let (cursor, standby, space) = (self.pick(), 1 - self.primary, self.route.space());
        let (partition, name) = &cursor;
        let mut topics = self.unprocessed.keys().map(|cursor| &cursor.0);
        let added = topics.find(|topic| topic.contains("/added")).cloned();
        match self.rng.u32(..14) {
            0 => {
                self.stop_daemon(self.primary);
                self.use_subscriptions();
            }
            1 | 2 if self.retains => {
                self.consume(self.primary, &cursor);
                self.await_readiness();
                self.java(format!("admin {} rewind {partition} {name}", self.home()));
                let replayed = self.deliveries(self.primary, &cursor);
                self.unsynced.remove(&cursor);
                self.unprocessed.insert(cursor, replayed.into_iter().collect());
            }
            3 if *name == "retired" => {
                self.java(format!("admin {} unsubscribe {partition} {name}", self.home()));
                self.unprocessed.remove(&cursor);
            }
            4 => {
                let namespace = Vec::from_iter(partition.split('/').skip(2).take(2)).join("/");
                self.await_resource(standby, &format!("namespaces/{namespace}"), "bundles");
                self.produce(standby, partition, "--size 20");
            }
            5 if self.retains => {
                self.await_resource(standby, partition, "stats");
                self.consume(standby, &cursor);
            }
            6 => self.grant(format!("role{}", self.next_number)),
            7 if let Some(role) = self.roles.iter().find(|role| *role != "app").cloned() => {
                self.roles.remove(&role);
                self.set(self.primary, &space, &format!("DELETE permissions/{role} null"));
            }
            8 if !self.unprocessed.contains_key(&(partition.clone(), "late")) => {
                self.java(format!("consume {} {partition} late --count 0", self.home()));
                self.unprocessed.insert((partition.clone(), "late"), BTreeSet::new());
            }
            9 | 10 if let Some(topic) = added => self.delete_topic(topic),
            9..=12 => self.add_topic(),
            _ => {
                let side = self.rng.usize(..2);
                self.await_resource(side, partition, "stats");
                self.java(format!("admin {} unload {partition}", NAMES[side]));
            }
        }
    }

    /// The daemon may not have created a new namespace or topic in the standby yet.
    fn await_resource(&mut self, side: usize, resource: &str, path: &str) {
        if self.route.show(NAMES[side], resource, path).is_null() {
            self.await_readiness();
        }
    }

    /// The operator starts a dead daemon, and runs the printed commands that keep the applications where they are.
    fn await_readiness(&mut self) {
        self.start_daemon(self.primary);
        let mut earlier = String::new();
        self.until("a ready standby", |tenant| {
            let Answer { is_ready, text } = tenant.ask();
            let is_repair = |line: &&str| {
                line.starts_with("pulsar-admin ")
                    || line.starts_with("georepl remote remove")
                    || (line.starts_with("georepl replicate") && !line.contains("--follow"))
            };
            // The sync gets the first chance.
            let repairs =
                text.lines().map(str::trim).filter(is_repair).filter(|line| earlier.contains(line));
            for command in repairs.filter(|_| !is_ready) {
                tenant.bash(&format!("{PULSAR_ADMIN}\n{command}"));
            }
            earlier = text;
            is_ready
        });
    }

    fn until(&mut self, what: &str, mut is_done: impl FnMut(&mut Self) -> bool) {
        let start = Instant::now();
        while !is_done(self) {
            assert!(start.elapsed() < PATIENCE, "timed out waiting for {what}");
            std::thread::sleep(std::time::Duration::from_secs(2));
        }
    }

    fn has_sent_all(&self, source: usize) -> bool {
        let report = self.route.shell.report(&format!("status --config {}.toml", NAMES[source]));
        let cursors = report["topics"].as_array().unwrap().iter().map(|topic| &topic["cursors"][0]);
        cursors.into_iter().all(|cursor| cursor["backlog"] == 0 && cursor["replicating"] == true)
    }

    fn has_all(&self, cursor: &Cursor, delivered: &[u64]) -> bool {
        self.unprocessed[cursor].iter().all(|number| delivered.contains(number))
    }

    fn require_unprocessed(&mut self) {
        for (cursor, delivered) in self.count(self.primary).deliveries {
            assert!(
                self.has_all(&cursor, &delivered),
                "{cursor:?} gets {delivered:?} of {:?}",
                self.unprocessed[&cursor]
            );
        }
    }

    fn count(&mut self, side: usize) -> Count {
        let cursors = Vec::from_iter(self.unprocessed.keys().cloned());
        let subscriptions_of = |(partition, _): &Cursor| {
            let stats = self.route.show(NAMES[side], partition, "stats");
            let all = stats["subscriptions"].as_object().unwrap().iter();
            let own =
                all.filter(|(name, stats)| stats["durable"] == true && !name.contains("georepl."));
            (partition.clone(), own.map(|(name, _)| name.clone()).collect())
        };
        Count {
            subscriptions: cursors.iter().map(subscriptions_of).collect(),
            deliveries: cursors
                .iter()
                .map(|cursor| (cursor.clone(), self.deliveries(side, cursor)))
                .collect(),
            table: self.java(format!("table {} {}", NAMES[side], self.table)),
        }
    }

    /// Sorted, because messages from both clusters can be in either order.
    fn deliveries(&mut self, side: usize, (partition, name): &Cursor) -> Vec<u64> {
        let numbers = self.java(format!("backlog {} {partition} {name}", NAMES[side]));
        let mut numbers: Vec<u64> = serde_json::from_value(numbers).unwrap();
        numbers.sort_unstable();
        numbers
    }

    fn produce(&mut self, side: usize, partition: &str, kind: &str) {
        let is_delayed = kind.contains("--delay");
        let (from, count) = (self.next_number, if is_delayed { 1 } else { self.rng.u64(2..9) });
        self.next_number += count;
        self.java(format!(
            "produce {} {partition} --from {from} --count {count} {kind}",
            NAMES[side]
        ));
        self.delayed.extend(is_delayed.then_some(from));
        for (_, numbers) in self.unprocessed.iter_mut().filter(|(cursor, _)| cursor.0 == partition)
        {
            numbers.extend(from..from + count);
        }
    }

    /// The consumer leaves some messages, or acknowledges them negatively.
    fn consume(&mut self, side: usize, cursor: &Cursor) {
        let mut due = self.deliveries(side, cursor);
        due.retain(|number| !self.delayed.contains(number));
        // The backlog depends on the daemons' timing, which must not change the seed's later choices.
        let mut rng = self.rng.fork();
        let count = rng.usize(..=due.len());
        due.retain(|_| rng.u32(..5) == 0);
        let left = Vec::from_iter(due.iter().chain([&u64::MAX]).map(u64::to_string)).join(",");
        let (nack, (partition, name)) = (if self.rng.bool() { " --nack" } else { "" }, cursor);
        let got = self.java(format!(
            "consume {} {partition} {name} --count {count} --leave {left}{nack}",
            NAMES[side]
        ));
        for number in got
            .as_array()
            .unwrap()
            .iter()
            .filter_map(Value::as_u64)
            .filter(|number| !due.contains(number))
        {
            self.unprocessed.get_mut(cursor).unwrap().remove(&number);
        }
    }

    fn update_table(&mut self, count: u64) {
        self.next_number += count;
        self.java(format!(
            "produce {} {} --from {} --count {count} --key k%",
            self.home(),
            self.table,
            self.next_number - count
        ));
    }

    fn grant(&mut self, role: String) {
        self.set(self.primary, &self.route.space(), &format!("POST permissions/{role} {GRANT}"));
        self.roles.insert(role);
    }

    fn pick(&mut self) -> Cursor {
        self.rng.choice(self.unprocessed.keys()).unwrap().clone()
    }

    fn home(&self) -> &'static str {
        NAMES[self.primary]
    }

    fn start_daemon(&mut self, source: usize) {
        if self.daemons[source].is_none() {
            let name = NAMES[source];
            self.note(format!("the daemon of {name} starts"));
            self.daemons[source] =
                Some(self.route.follow(&format!("georepl run --config {name}.toml 2>>{name}.log")));
        }
    }

    fn stop_daemon(&mut self, source: usize) {
        self.note(format!("the daemon of {} is killed", NAMES[source]));
        self.daemons[source] = None;
    }

    fn set(&mut self, side: usize, resource: &str, request: &str) {
        self.note(format!("{} {resource} {request}", NAMES[side]));
        self.route.set(NAMES[side], resource, request);
    }

    fn java(&mut self, line: String) -> Value {
        let answer = self.route.clusters.java.lock().ask(&[&line]);
        self.note(format!("{line}: {:.200}", answer.to_string()));
        assert!(answer["error"].is_null(), "{line}: {answer}");
        answer
    }

    /// Returns whether the script has succeeded, and its output.
    fn bash(&mut self, script: &str) -> (bool, String) {
        let mut bash = self.route.bash(script);
        let output = bash
            .env("SUPERUSER", &self.route.clusters.superuser_token)
            .env("COLUMNS", "1000")
            .output()
            .unwrap();
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        let findings =
            Vec::from_iter(text.lines().filter(|line| !line.starts_with(['+', '|']))).join("\n");
        let line = format!("{}: {}\n{findings}", script.lines().last().unwrap(), output.status);
        if self.story.last() != Some(&line) {
            self.note(line);
        }
        (output.status.success(), text)
    }

    fn must(&mut self, script: &str) {
        assert!(self.bash(script).0, "{script} has failed");
    }
}
