//! Moves a tenant with its policies and grants to a cluster that other teams use.
//!
//! A seed renames or merges, forgets flags in later commands, and ends with a cut-over, a failover or a
//! restore. Another team may have a namespace in the same tenant, or topics in the same namespace.
//!
//! The brokers' admin API and the official client judge. After each command, nothing that the other teams
//! can observe has changed, which includes who may read their topics. A namespace that only the plan uses
//! gets its policies without any further option.

use std::panic::{AssertUnwindSafe, catch_unwind};

use fastrand::Rng;
use georepl_tests::daemon::until;
use serde_json::{Value, json};

use super::super::Route;
use super::{EAST, Site, WEST};
use crate::shell::Shell;

const CARRY: &str = "--policies --permissions --subscriptions";
const OWN_TOPICS: [&str; 2] = ["orders", "payments"];

/// When another team starts to use the namespace into which the plan leads.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Sharing {
    Never,
    FromStart,
    AfterCopy,
}

struct Move<'a> {
    route: Route<'a>,
    rng: Rng,
    story: Vec<String>,
    /// The namespace's name in east.
    target: String,
    renames: Vec<String>,
    /// The arguments that select [`OWN_TOPICS`].
    selection: String,
    sharing: Sharing,
    /// The operator lets the policies change the shared namespace.
    has_consent: bool,
    /// Another team has a namespace in the target's tenant.
    has_sibling: bool,
    /// Later commands get the daemon's file, and no other argument.
    has_file: bool,
    /// What the other teams use in east, each with what they saw of it last.
    watched: Vec<(String, Value)>,
    /// Their topics with three messages.
    backlogs: Vec<String>,
    /// Their topic in the target.
    neighbour: Option<String>,
}

fn tenant_of(namespace: &str) -> &str {
    namespace.split_once('/').unwrap().0
}

impl Move<'_> {
    fn source(&self) -> String {
        self.route.namespace.clone()
    }

    fn create_namespace(&self, cluster: &str, namespace: &str, admin: &str) {
        let tenant = format!("tenants/{}", tenant_of(namespace));
        if self.route.show(cluster, &tenant, "").is_null() {
            let record = json!({ "allowedClusters": [cluster], "adminRoles": [admin] });
            self.route.set(cluster, &tenant, &format!("PUT  {record}"));
        }
        if self.route.show(cluster, &format!("namespaces/{namespace}"), "").is_null() {
            let record = json!({ "replication_clusters": [cluster] });
            self.route.set(cluster, &format!("namespaces/{namespace}"), &format!("PUT  {record}"));
        }
    }

    /// With the subscription `app`, and three messages in its first partition, which is returned.
    fn create_topic(&self, cluster: &str, topic: &str, partitions: u32) -> String {
        let request = if partitions == 0 {
            "PUT  null".into()
        } else {
            format!("PUT partitions {partitions}")
        };
        self.route.set(cluster, topic, &request);
        self.route.clusters.java(format!("admin {cluster} subscribe {topic} app"));
        let first = if partitions == 0 { topic.into() } else { format!("{topic}-partition-0") };
        self.route.clusters.java(format!("produce {cluster} {first} --count 3"));
        first
    }

    /// georepl may go on recording its own state in a namespace that was the plan's alone.
    fn observe(&self, resource: &str) -> Value {
        let east = |path| self.route.show("east", resource, path);
        if resource.starts_with("persistent://") {
            // A topic's grants include its namespace's.
            let is_shared = self.has_consent && resource.contains(&format!("//{}/", self.target));
            let grants = if is_shared { Value::Null } else { east("permissions") };
            let url = format!(
                "{}/admin/v2/{}/properties",
                self.route.clusters.servers.variable("EAST_ADMIN"),
                super::path(resource)
            );
            return json!([
                super::rest("GET", &url, &Value::Null).unwrap(),
                east("subscriptions"),
                grants
            ]);
        }
        let mut record = east("");
        if self.sharing == Sharing::AfterCopy && resource == format!("namespaces/{}", self.target) {
            record["properties"] = east("properties");
        }
        record
    }

    fn watch(&mut self, resource: String) {
        self.watched.push((resource.clone(), self.observe(&resource)));
    }

    fn add_team(&mut self, namespace: &str) {
        self.create_namespace("east", namespace, "other-team");
        self.route.set(
            "east",
            &format!("namespaces/{namespace}"),
            r#"POST permissions/clerk ["consume"]"#,
        );
        let topic = self.create_topic("east", &format!("persistent://{namespace}/payroll"), 0);
        self.backlogs.push(topic.clone());
        for resource in
            [format!("tenants/{}", tenant_of(namespace)), format!("namespaces/{namespace}"), topic]
        {
            self.watch(resource);
        }
    }

    /// Gives another team a topic in the target.
    fn share(&mut self) {
        let target = self.target.clone();
        self.create_namespace("east", &target, "other-team");
        self.route.set(
            "east",
            &format!("namespaces/{target}"),
            r#"POST permissions/clerk ["consume"]"#,
        );
        // West has an unselected topic `ledger`, so that name proves nothing.
        let name = self.rng.choice(["ledger", "stock", "orders-archive"]).unwrap();
        let topic = format!("persistent://{target}/{name}");
        match self.rng.u32(..4) {
            0 => {
                self.story.push(format!("another team has the unused topic {topic}"));
                self.route.set("east", &topic, "PUT partitions 2\nPUT subscription/app null");
            }
            1 => {
                let theirs = format!("{}-rival/eu", tenant_of(&self.source()));
                self.create_namespace("west", &theirs, "other-team");
                self.create_topic("west", &format!("persistent://{theirs}/{name}"), 0);
                let line = format!("--match {theirs}/* --map {theirs}={target} --subscriptions");
                self.run(&self.route.line("replicate", &line), 0);
                self.backlogs.push(topic.clone());
            }
            _ => {
                self.story.push(format!("another team has a backlog in {topic}"));
                self.backlogs.push(self.create_topic("east", &topic, 0));
            }
        }
        self.watch(topic.clone());
        if !self.has_consent {
            self.watch(format!("namespaces/{target}"));
            self.watch(format!("tenants/{}", tenant_of(&target)));
        }
        self.neighbour = Some(topic);
    }

    fn prepare(&mut self) {
        let (source, target) = (self.source(), self.target.clone());
        self.create_namespace("west", &source, "shop-team");
        self.route.set(
            "west",
            &self.route.space(),
            "POST messageTTL 86400\nPOST permissions/app [\"consume\"]",
        );
        self.create_topic("west", &format!("persistent://{source}/orders"), 0);
        self.create_topic("west", &format!("persistent://{source}/payments"), 2);
        self.create_topic("west", &format!("persistent://{source}/ledger"), 0);
        self.add_team(&format!("{}-unrelated/eu", tenant_of(&source)));
        if self.has_sibling {
            self.add_team(&format!("{}/finance", tenant_of(&target)));
        }
        if self.rng.u32(..3) == 0 {
            self.story.push("the operator creates a topic in east".into());
            self.create_namespace("east", &target, "other-team");
            self.route.set("east", &format!("persistent://{target}/payments"), "PUT partitions 2");
        }
        if self.sharing == Sharing::FromStart {
            self.share();
        }
        let file = json!({
            "map": self.renames, "shared": Vec::from_iter(self.has_consent.then_some(&target)),
            "match": format!("{source}/*"), "except": format!("{source}/ledger"),
        });
        let Route { west, east, shell, .. } = &self.route;
        let file = format!(
            "source = '{west}'\n[remote.east]\nurl = '{east}'\nsubscriptions = '*'\npolicies = true\npermissions = true\n\
             map = {}\nshared_namespaces = {}\n[[rule]]\nmatch = {}\nexcept = {}\nto = 'east'\n",
            file["map"], file["shared"], file["match"], file["except"]
        );
        std::fs::write(shell.0.path().join("plan.toml"), file).unwrap();
    }

    /// Runs a command, judges it for the other teams, and returns what it has said.
    fn run(&mut self, line: &str, status: i32) -> String {
        let line = Vec::from_iter(line.split_whitespace()).join(" ");
        self.story.push(format!("georepl {line}"));
        let said = self.route.shell.run(&line, status).concat();
        self.story.push(said.clone());
        self.judge_neighbours();
        said
    }

    fn judge_neighbours(&self) {
        for (resource, before) in &self.watched {
            assert_eq!(self.observe(resource), *before, "another team's {resource} has changed");
        }
    }

    fn consent(&self) -> String {
        if self.has_consent { format!("--shared-namespace {}", self.target) } else { String::new() }
    }

    /// The mapping and the consent.
    fn options(&self) -> String {
        let renames = self.renames.iter().map(|rename| format!("--map {rename} "));
        String::from_iter(renames) + &self.consent()
    }

    /// A command after the first copy.
    fn later(&mut self, command: &str) -> String {
        if self.has_file {
            return format!("{command} --config plan.toml");
        }
        let options =
            if self.rng.bool() && command != "verify" { self.options() } else { String::new() };
        self.route.line(command, &format!("{} {options}", self.selection))
    }

    const fn is_blocked(&self) -> bool {
        self.neighbour.is_some() && !self.has_consent
    }

    /// The command has to fail if, and only if, it would change a shared namespace.
    fn run_unless_blocked(&mut self, line: &str) {
        let said = self.run(line, self.is_blocked().into());
        self.require_named(&said);
    }

    fn require_named(&self, said: &str) {
        let named = self
            .neighbour
            .as_ref()
            .is_some_and(|topic| said.contains(&format!("replication: {topic}")));
        assert_eq!(named, self.is_blocked(), "whether the other team's topic is named");
    }

    fn copy(&mut self) {
        let first = format!("{} {}", self.selection, self.options());
        let check = match self.has_file {
            true => "check --config plan.toml".into(),
            false => self.route.line("check", &format!("{first} --policies --permissions")),
        };
        self.run_unless_blocked(&check);
        if self.has_file {
            self.story.push("the daemon runs".into());
            let daemon = self.route.shell.spawn("run --config plan.toml");
            until("the daemon's copies and positions", || {
                let status = self.route.shell.report("status --config plan.toml");
                let is_synced = |topic: &Value| {
                    topic["cursors"][0]["backlog"] == 0
                        && topic["cursors"][0]["subscriptions"][0]["would_lose"] == 0
                };
                let has_answer = status["healthy"] == !self.is_blocked();
                (has_answer && status["topics"].as_array().unwrap().iter().all(is_synced))
                    .then_some(())
            });
            daemon.stop();
            self.judge_neighbours();
        } else {
            let said = self.run(&self.route.line("replicate", &format!("{first} {CARRY}")), 0);
            self.require_named(&said);
        }
        if self.sharing == Sharing::AfterCopy {
            self.share();
        }
        if !self.has_file && self.rng.bool() {
            self.route.set("west", &self.route.space(), r#"POST permissions/late ["consume"]"#);
            let line = format!("{} {CARRY} {}", self.selection, self.consent());
            let said = self.run(&self.route.line("replicate", &line), 0);
            assert_eq!(said.contains("using --map"), !self.renames.is_empty());
        }
        let command = self.rng.choice(["check", "verify"]).unwrap();
        let line = self.later(command);
        if command == "check" { self.run_unless_blocked(&line) } else { drop(self.run(&line, 0)) }
    }

    fn cut_over(&mut self) {
        let (source, target) = (self.source(), self.target.clone());
        let remove = format!("remote remove east --region {} --if-drained", self.route.west);
        if !self.has_file && !self.is_blocked() && self.rng.bool() {
            self.run(&self.route.line("cutover", &format!("{source}/orders --accept policies")), 0);
            self.run(&format!("{remove} {source}/orders"), 0);
            self.story.push("the first stage's application creates its dead-letter topic".into());
            self.create_topic("east", &format!("persistent://{target}/orders-app-DLQ"), 0);
            self.run(&self.route.line("cutover", &format!("{source}/payments")), 0);
            return self.judge_plan(true);
        }
        let line = self.later("cutover");
        self.run_unless_blocked(&line);
        self.judge_plan(true);
        if self.is_blocked() || self.rng.bool() {
            return;
        }
        let line = match self.has_file {
            true => "remote remove --config plan.toml --if-drained".into(),
            false => format!("{remove} {}", self.selection),
        };
        self.run(&line, 0);
        let line = self.later("cutover --undo --dry-run");
        assert!(self.run(&line, 0).contains("would follow"), "the clean-up has lost the mapping");
        self.route.clusters.java(format!("produce east persistent://{target}/orders --from 3"));
        let Route { west, east, .. } = &self.route;
        let back = format!("--from {east} --to {west} {target}/orders {target}/payments");
        self.run(&format!("replicate {back} {CARRY}"), 0);
        self.run(&format!("cutover {back}"), 0);
        let roles = self.route.show("west", &format!("tenants/{}", tenant_of(&source)), "");
        let is_apart = self.has_sibling || self.neighbour.is_some();
        assert!(!(is_apart && roles.to_string().contains("other-team")), "{roles}");
        assert!(self.route.show("west", &self.route.space(), "permissions")["clerk"].is_null());
        assert_eq!(
            self.route.deliveries("west", &format!("persistent://{source}/orders"), "app"),
            [0, 1, 2, 3]
        );
    }

    /// Another team has a topic of a selected one's name, so that is not replicated.
    fn collide(&mut self) {
        let target = self.target.clone();
        self.create_namespace("east", &target, "other-team");
        let topic = self.create_topic("east", &format!("persistent://{target}/orders"), 0);
        self.backlogs.push(topic.clone());
        self.watch(topic);
        self.watch(format!("namespaces/{target}"));
        for command in ["check", "replicate --subscriptions", "cutover"] {
            let options = format!("{} {} --policies --permissions", self.selection, self.options());
            let said = self.run(&self.route.line(command, &options), 1);
            assert!(said.contains("has messages or clients of its own"));
        }
        let restore = self.back_up();
        assert!(self.run(&restore, 1).contains("of its own"));
    }

    fn fail_over(&mut self) {
        // The undo has to cover what the failover covers.
        let has_deleted_topic =
            !self.has_file && self.selection.starts_with("--match") && self.rng.bool();
        if has_deleted_topic {
            let payments = format!("persistent://{}/payments", self.source());
            self.route.set("west", &payments, "DELETE partitions?force=true null");
        }
        // A namespace that was shared from the start has no record of its mapping.
        let may_forget = self.sharing != Sharing::FromStart || self.has_consent;
        let options = if may_forget && self.rng.bool() { String::new() } else { self.options() };
        let line = match self.has_file {
            true => "failover --config plan.toml".into(),
            false => format!(
                "failover --from west --to {} --match {}/* {options}",
                self.route.east,
                tenant_of(&self.source())
            ),
        };
        for _ in 0..2 {
            self.run(&line, 0);
            self.judge_plan(true);
        }
        if self.sharing == Sharing::Never && self.rng.bool() {
            self.sharing = Sharing::AfterCopy;
            self.share();
            let line = self.later("cutover --undo");
            let said = self.run(&line, 0);
            return self.require_named(&said);
        }
        let line = self.later("cutover --undo");
        self.run(&line, 0);
        self.judge_plan(false);
        if !self.is_blocked() {
            self.route.set("west", &self.route.space(), "POST maxProducersPerTopic 9");
            let selection = format!("{}/orders {} {CARRY}", self.source(), self.options());
            self.run(&self.route.line("replicate", &selection), 0);
            assert_eq!(
                self.route.show(
                    "east",
                    &format!("namespaces/{}", self.target),
                    "maxProducersPerTopic"
                ),
                9
            );
        }
    }

    /// Returns the command that restores the backup.
    fn back_up(&mut self) -> String {
        let Route { west, east, .. } = &self.route;
        let backup = format!("replicate --from {west} --to backup {} {CARRY}", self.selection);
        let restore = format!(
            "replicate --from backup --to {east} --all --restore --policies --permissions {}",
            self.options()
        );
        self.run(&backup, 0);
        restore
    }

    fn restore(&mut self) {
        let restore = self.back_up();
        let said = self.run(&restore, 0);
        self.require_named(&said);
        self.judge_plan(true);
    }

    /// The plan's own namespace has what it should have.
    fn judge_plan(&self, is_switched: bool) {
        let namespace = format!("namespaces/{}", self.target);
        for topic in OWN_TOPICS {
            let subscriptions = self.route.show(
                "east",
                &format!("persistent://{}/{topic}", self.target),
                "subscriptions",
            );
            assert!(
                subscriptions.as_array().is_some_and(|names| names.contains(&"app".into())),
                "{topic}"
            );
        }
        if self.target != self.source() {
            assert!(
                self.route.show("east", &self.route.space(), "").is_null(),
                "the mapping was forgotten"
            );
        }
        if self.is_blocked() {
            return;
        }
        assert_eq!(
            self.route.show("east", &namespace, "messageTTL"),
            json!(is_switched.then_some(86_400))
        );
        assert_eq!(self.route.show("east", &namespace, "permissions")["app"], json!(["consume"]));
        let roles = self.route.show("east", &format!("tenants/{}", tenant_of(&self.target)), "")["adminRoles"].take();
        assert_eq!(
            roles.as_array().unwrap().contains(&"shop-team".into()),
            !self.has_sibling,
            "{roles}"
        );
    }

    fn judge_backlogs(&self) {
        for topic in &self.backlogs {
            assert_eq!(self.route.deliveries("east", topic, "app"), [0, 1, 2], "{topic}");
        }
    }

    fn clean_up(&self) {
        let source = tenant_of(&self.route.namespace);
        for (cluster, tenant) in [
            ("west", source),
            ("west", &format!("{source}-rival")),
            ("east", &format!("{source}-unrelated")),
            ("east", tenant_of(&self.target)),
        ] {
            let admin =
                self.route.clusters.servers.variable(&format!("{}_ADMIN", cluster.to_uppercase()));
            let namespaces = self.route.show(cluster, &format!("namespaces/{tenant}"), "");
            for namespace in namespaces.as_array().into_iter().flatten().filter_map(Value::as_str) {
                let _ = super::rest(
                    "DELETE",
                    &format!("{admin}/admin/v2/namespaces/{namespace}?force=true"),
                    &Value::Null,
                );
            }
        }
    }
}

/// Returns whether the test has passed.
pub(super) fn play(site: &Site, seed: u64) -> bool {
    let mut rng = Rng::with_seed(seed);
    let source = format!("shop{seed}/eu");
    let (target, renames) = match rng.u32(..4) {
        0 => (source.clone(), Vec::new()),
        1 => (format!("store{seed}/eu"), vec![format!("shop{seed}=store{seed}")]),
        2 => (format!("shop{seed}/europe"), vec![format!("{source}=shop{seed}/europe")]),
        _ => (format!("store{seed}/europe"), vec![format!("{source}=store{seed}/europe")]),
    };
    let is_restore = seed % 5 == 4;
    let sharing = [Sharing::Never, Sharing::FromStart, Sharing::AfterCopy][(seed % 3) as usize];
    let sharing =
        if is_restore && sharing == Sharing::AfterCopy { Sharing::FromStart } else { sharing };
    let selection = match rng.bool() {
        true => format!("--match shop{seed}/* --except {source}/ledger"),
        false => OWN_TOPICS.map(|topic| format!("{source}/{topic}")).join(" "),
    };
    let [west, east] = [WEST, EAST].map(|side| site.addresses[side].clone());
    let mut run = Move {
        route: Route {
            clusters: &site.clusters,
            shell: Shell::new(),
            namespace: source,
            west,
            east,
        },
        story: Vec::new(),
        target,
        renames,
        selection,
        sharing,
        has_consent: sharing != Sharing::Never && rng.u32(..4) == 0,
        has_sibling: rng.bool(),
        has_file: !is_restore && rng.u32(..3) == 0,
        watched: Vec::new(),
        backlogs: Vec::new(),
        neighbour: None,
        rng,
    };
    let played = catch_unwind(AssertUnwindSafe(|| {
        run.prepare();
        if is_restore {
            run.restore();
        } else if seed.is_multiple_of(12) {
            run.collide();
        } else {
            run.copy();
            if seed % 5 < 2 { run.fail_over() } else { run.cut_over() }
        }
        run.judge_backlogs();
    }));
    if played.is_err() {
        eprintln!(
            "seed {seed} has failed among neighbours, with {sharing:?}:\n{}",
            run.story.join("\n")
        );
    }
    run.clean_up();
    played.is_ok()
}
