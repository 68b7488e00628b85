//! Runs `migrate` and the other commands of the guides between Pulsar's releases, with tokens and live traffic. Java applications with
//! their own role count the messages. `docs/verification.md` has the table of these cases.

use std::collections::BTreeMap;

use georepl_tests::daemon::until;
use serde_json::Value;

use super::Route;
use super::guide::blocks;
use super::live::Waiting;
use super::roles::{LTS, Role, with_tokens};
use crate::real::Clusters;

/// It moves with the producer.
const BILLING: &str = "billing";
/// It can move first.
const AUDIT: &str = "audit";

/// A namespace with one partitioned topic, and its applications.
struct Migration<'a> {
    route: Route<'a>,
    topic: String,
    /// The messages of the producers that have stopped.
    published: u64,
    /// By subscription, the messages of the consumers that have stopped.
    consumed: BTreeMap<&'static str, Vec<u64>>,
}

fn numbers(list: Value) -> Vec<u64> {
    serde_json::from_value(list).unwrap()
}

/// The applications.
impl Migration<'_> {
    fn java(&self, command: &str, cluster: &str, arguments: &str) -> Value {
        self.route.clusters.java(format!("{command} app@{cluster} {} {arguments}", self.topic))
    }

    fn start_producer(&self, cluster: &str) {
        self.java("load", cluster, &format!("--from {} --rate 50 --batch-ms 100", self.published));
    }

    fn stop_producer(&mut self, cluster: &str) {
        self.published = self.java("finish", cluster, "").as_u64().unwrap();
    }

    fn start_consumer(&self, cluster: &str, name: &str) {
        self.java(
            "listen",
            cluster,
            &format!("{name}{}", if name == BILLING { " --shared" } else { "" }),
        );
    }

    fn stop_consumer(&mut self, cluster: &str, name: &'static str) {
        let received = numbers(self.java("leave", cluster, name));
        self.consumed.entry(name).or_default().extend(received);
    }

    fn await_traffic(&self, cluster: &str) {
        let count = || {
            self.route
                .clusters
                .java(format!("admin {cluster} received {}", self.topic))
                .as_u64()
                .unwrap()
        };
        let before = count();
        until("more messages", || (count() > before + 30).then_some(()));
    }

    /// Lets a running consumer drain its backlog. Over all clusters, it must have had each message once.
    fn assert_exact(&mut self, cluster: &str, name: &'static str) {
        until("an empty backlog", || {
            let stats =
                self.route.show(cluster, &self.topic, "partitioned-stats?getPreciseBacklog=true");
            (stats["subscriptions"][name]["msgBacklog"] == 0).then_some(())
        });
        self.stop_consumer(cluster, name);
        let mut consumed = self.consumed[name].clone();
        consumed.sort_unstable();
        assert_eq!(consumed, Vec::from_iter(0..self.published), "{name} in {cluster}");
    }
}

/// The operator.
impl<'a> Migration<'a> {
    fn new(clusters: &'a Clusters, role: Role) -> Self {
        let route = Route::with_role(clusters, role);
        route.set(
            "west",
            &route.space(),
            r#"POST permissions/app ["produce","consume"]
            POST backlogQuota {"limitSize":1000000000,"policy":"producer_exception"}
            POST messageTTL 86400"#,
        );
        let topic = format!("persistent://{}/orders", route.namespace);
        route.admin(format!("partitioned {topic} 2"));
        let migration = Self { route, topic, published: 0, consumed: BTreeMap::new() };
        migration.start_consumer("west", BILLING);
        migration.start_consumer("west", AUDIT);
        migration.start_producer("west");
        let locked = r#"POST autoSubscriptionCreation {"allowAutoSubscriptionCreation":false}"#;
        migration.route.set("west", &migration.route.space(), locked);
        migration
    }

    fn partitions(&self) -> [String; 2] {
        [0, 1].map(|index| format!("{}-partition-{index}", self.topic))
    }

    /// Waits until the sync has stored this field with the anchor of each partition.
    fn await_note(&self, source: &str, field: &str) {
        let anchor = if source == "west" { "georepl.east" } else { "georepl.west" };
        for partition in self.partitions() {
            until(field, || {
                self.route.show(source, &partition, "stats")["subscriptions"][anchor]
                    .to_string()
                    .find(field)
            });
        }
    }

    /// Runs a command of the guide until it is ready.
    fn start(&self, command: &str) -> Waiting {
        let waiting = Waiting::start(self.route.bash(&format!("exec {command}")));
        assert!(waiting.is_ready(), "{}", waiting.answer().1);
        waiting
    }

    fn copy(&self) -> Waiting {
        let migrating = self.start(blocks::<1>("Migrate")[0]);
        self.await_note("west", "through");
        self.route.until_synced();
        migrating
    }

    fn rehearse(&self) {
        assert!(self.route.run(blocks::<1>("Rehearse")[0]).ends_with("\nREADY\n"));
    }

    fn move_audit_first(&mut self) {
        let waiting =
            self.route.wait(&self.route.all("--confirm --consumers-only --subscription audit"));
        self.stop_consumer("west", AUDIT);
        waiting.confirm().go();
        // This clean-up must not reach the backlog in east.
        self.await_traffic("west");
        self.route.admin(format!("clear {} {AUDIT}", self.topic));
        self.await_note("west", "has_moved");
        self.route.admin(format!("unsubscribe {} {AUDIT}", self.topic));
        self.start_consumer("east", AUDIT);
    }

    /// The consumers stop first, so that they leave a backlog.
    fn switch(&mut self, waiting: Waiting, from: &str, consumers: &[&'static str]) {
        consumers.iter().for_each(|name| self.stop_consumer(from, name));
        self.await_traffic(from);
        self.stop_producer(from);
        waiting.confirm().go();
    }

    fn clean_up(&self, command: &str, [source, remote]: [&str; 2]) {
        self.route.run(command);
        let stats = self.route.show(source, &self.topic, "partitioned-stats");
        assert!(
            !stats["subscriptions"].as_object().unwrap().contains_key(&format!("georepl.{remote}"))
        );
    }

    fn back_up(&self) {
        let command = blocks::<2>("Back up")[0].lines().last().unwrap();
        self.route.run(&command.replace("shop/eu", &self.route.namespace));
    }

    /// Restores the backup beside the migrated namespace. The applications have stopped.
    fn restore(&mut self) {
        let command = blocks::<1>("Restore")[0].lines().last().unwrap();
        let (original, restored) =
            (&self.route.namespace, format!("{}/restored", self.route.tenant()));
        self.route.run(&format!("{command} --map {original}={restored}"));
        let migrated = (self.topic.clone(), self.consumed.clone());
        self.topic = self.topic.replace(original, &restored);
        self.start_consumer("east", BILLING);
        self.assert_exact("east", BILLING);
        (self.topic, self.consumed) = migrated;
    }

    /// Every step up to the clean-up. It leaves the consumers running in east.
    fn move_to_east(&mut self, migrating: Waiting) {
        self.back_up();
        self.rehearse();
        self.move_audit_first();
        self.switch(migrating, "west", &[BILLING]);
        assert_eq!(self.route.show("east", &self.route.space(), "messageTTL"), 86_400);
        self.back_up();
        self.restore();
        self.start_consumer("east", BILLING);
        self.clean_up(blocks::<1>("Clean up")[0], ["west", "east"]);
    }

    /// For a west that cannot be a remote.
    fn stay_in_east(&mut self) {
        let Route { west, east, .. } = &self.route;
        let refusal =
            self.route.failure(&format!("check --from {east} --to {west} {}", self.topic));
        assert!(refusal.contains("4.0.4 or later"), "{refusal}");
        self.start_producer("east");
        self.await_traffic("east");
        self.stop_producer("east");
        self.assert_exact("east", BILLING);
        self.assert_exact("east", AUDIT);
    }

    fn move_back(&mut self) {
        // Only GO's record then shows that east has consumed west's old backlog.
        self.assert_exact("east", BILLING);
        self.assert_exact("east", AUDIT);
        self.partitions().iter().for_each(|it| self.route.trim_in("east", it));
        self.start_consumer("east", BILLING);
        self.start_consumer("east", AUDIT);

        let [migrate, clean_up] = blocks("Move back");
        self.start_producer("east");
        let migrating = self.start(migrate);
        self.await_note("east", "through");
        self.switch(migrating, "east", &[BILLING, AUDIT]);
        self.clean_up(clean_up, ["east", "west"]);
        for name in [BILLING, AUDIT] {
            self.start_consumer("west", name);
            self.assert_exact("west", name);
        }
    }
}

fn migrated(clusters: &Clusters, role: Role) -> Migration<'_> {
    let mut migration = Migration::new(clusters, role);
    migration.move_to_east(migration.copy());
    migration
}

#[test]
#[ignore = "slow: .ci/full releases"]
fn from_4_0_to_4_0_and_back() {
    migrated(&LTS, Role::TenantAdmin).move_back();
}

#[test]
fn from_3_0_to_4_0_in_one_stage() {
    let clusters = with_tokens("3.0.7", "4.0.7", "");
    let mut migration = Migration::new(&clusters, Role::TenantAdmin);
    let half_retention = r#"POST retention {"retentionTimeInMinutes":1440,"retentionSizeInMB":0}"#;
    migration.route.set("west", &migration.topic, half_retention);
    migration.switch(migration.copy(), "west", &[BILLING, AUDIT]);
    for name in [BILLING, AUDIT] {
        migration.start_consumer("east", name);
        migration.assert_exact("east", name);
    }

    // West lacks the tenant into which the next topic is mapped.
    let route = &migration.route;
    let mut tenant = route.show("east", &format!("tenants/{}", route.tenant()), "");
    tenant["allowedClusters"] = ["east"].into();
    route.set("east", "tenants/store", &format!("PUT  {tenant}"));
    route.set("east", "namespaces/store/europe", r#"PUT  {"replication_clusters":["east"]}"#);
    let topic = format!("persistent://{}/mapped", route.namespace);
    route.admin(format!("partitioned {topic} 2"));
    route.replicate(&format!("{topic} --map {}=store/europe", route.namespace), 0);
}

#[test]
#[ignore = "slow: .ci/full releases"]
fn from_2_10_to_4_0() {
    let clusters = with_tokens("2.10.5", "4.0.7", "");
    let mut migration = Migration::new(&clusters, Role::TenantAdmin);
    // It ships without topic policies, through which this role would see the default retention.
    let route = &migration.route;
    let [report, _] = route.shell.run(&route.line("check", &route.all("--policies")), 1);
    assert!(report.contains("set a retention"), "{report}");
    route.admin(format!("retain {}", route.namespace));
    migration.move_to_east(migration.copy());
    migration.stay_in_east();
}

#[test]
#[ignore = "slow: .ci/full releases"]
fn from_2_11_to_4_2() {
    let clusters = with_tokens("2.11.0", "4.2.4", "");
    let mut migration = Migration::new(&clusters, Role::TenantAdmin);
    let (route, topic) = (&migration.route, &migration.topic);
    route.set("west", topic, "POST maxProducers 7");
    let migrating = migration.copy();
    assert_eq!(route.show("east", topic, "maxProducers"), 7);
    route.set("west", topic, "DELETE maxProducers null");
    until("the removal", || route.show("east", topic, "maxProducers").is_null().then_some(()));
    migration.move_to_east(migrating);
    migration.stay_in_east();
}

#[test]
#[ignore = "slow: .ci/full releases"]
fn from_3_0_to_4_0() {
    migrated(&with_tokens("3.0.7", "4.0.7", ""), Role::TenantAdmin).stay_in_east();
}

#[test]
#[ignore = "slow: .ci/full releases"]
fn from_4_2_to_5_0_and_back() {
    migrated(&with_tokens("4.2.4", "5.0.1", ""), Role::Superuser).move_back();
}
