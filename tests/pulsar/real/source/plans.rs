//! What a plan selects, remembers and owns. `seeded/neighbours.rs` has the shared remotes.

use georepl_tests::daemon::{Daemon, until};
use serde_json::{Value, json};

use super::Route;
use crate::real::SHARED;

impl Route<'_> {
    fn said(&self, command: &str, arguments: &str, status: i32) -> String {
        self.shell.run(&self.line(command, arguments), status).concat()
    }
}

#[test]
fn check_and_go_name_the_retry_topics_of_the_selected_subscriptions() {
    let route = Route::new(&SHARED);
    let orders = route.with_backlog("orders");
    let own = ["orders-app-RETRY", "orders-app-DLQ", "app-RETRY"];
    let others = ["orders-archive-app-DLQ", "orders-gone-DLQ"];
    own.iter().chain(&others).for_each(|name| drop(route.topic(name)));
    for command in ["check", "cutover"] {
        let said = route.said(command, &orders, 0);
        let named =
            own.iter().chain(&others).filter(|name| said.contains(&format!("/{name}, a retry")));
        assert_eq!(Vec::from_iter(named.copied()), own, "{said}");
    }

    let all = format!("--match {}/*", route.namespace);
    assert!(!route.said("check", &all, 0).contains("a retry"));
    let said = route.said("check", &format!("{all} --map {orders}={orders}2"), 1);
    assert!(said.contains(&format!("looks for {orders}2-app-DLQ")), "{said}");
}

#[test]
fn restart_and_go_name_a_dropped_option_until_a_run_has_it_again() {
    let route = Route::west_only(&SHARED);
    route.with_backlog("orders");
    route.said("replicate", &route.all("--policies --permissions --subscriptions"), 0);
    let line = route.line("replicate", &route.all("--policies --subscriptions --follow"));
    let mut restarted = route.shell.spawn(&line);
    restarted.says("the last run had --permissions, which this one leaves out");
    let names_it =
        || route.said("cutover", &route.all("--rehearse"), 0).contains("had --permissions");
    until("the stored option", || names_it().then_some(()));
    restarted.stop();
    let go = route.said("cutover", route.all("").trim_end(), 0);
    assert!(go.contains("had --permissions") && go.contains("using --policies\n"), "{go}");

    route.said("replicate", &route.all("--policies --permissions --subscriptions"), 0);
    assert!(!names_it());
}

#[test]
fn daemon_copies_an_empty_namespace_and_status_fails_for_a_mistyped_subscription() {
    let route = Route::west_only(&SHARED);
    let (tenant, empty) = (route.tenant(), format!("namespaces/{}/empty", route.tenant()));
    route.set(
        "west",
        &empty,
        "PUT  {\"replication_clusters\":[\"west\"]}\nPOST maxProducersPerTopic 7",
    );
    route.with_backlog("orders");
    let config = format!(
        "source = '{}'\n[remote.east]\nurl = '{}'\npolicies = true\nsubscriptions = ['app', 'biling']\n\
         map = '{tenant}/us=a/b'\n[[rule]]\nmatch = '{tenant}/*'\nto = 'east'\n",
        route.west, route.east
    );
    let daemon = Daemon::start(env!("CARGO_BIN_EXE_georepl"), route.shell.0.path(), &config);
    until("the empty namespace", || {
        (route.show("east", &empty, "maxProducersPerTopic") == 7).then_some(())
    });
    for warning in ["biling", "/us=a/b matches no selected topic"] {
        until(warning, || daemon.log().concat().contains(warning).then_some(()));
    }
    let status = route.shell.json("status --config georepl.toml", 1);
    assert!(status["warnings"].to_string().contains("biling"), "{status}");
}

#[test]
fn status_and_why_fail_for_a_selected_topic_that_the_daemon_has_not_taken_up() {
    let route = Route::new(&SHARED);
    let [orders, refused, anchored] =
        ["orders", "refused", "anchored"].map(|name| route.with_backlog(name));
    let absent = format!("{}/absent", route.namespace);
    let config = format!(
        "source = '{}'\n[remote.east]\nurl = '{}'\ncreate_topics = true\n\
         map = ['{orders}={refused}', '{absent}={anchored}']\n\
         [[rule]]\nmatch = '{}/*'\nto = 'east'\n",
        route.west, route.east, route.namespace
    );
    std::fs::write(route.shell.0.path().join("georepl.toml"), &config).unwrap();
    let said = |command: &str, topic: &str, status| {
        route
            .shell
            .run(format!("{command} --config georepl.toml {topic}").trim_end(), status)
            .concat()
    };
    for command in ["status", "why"] {
        assert!(said(command, &orders, 1).contains("its replication has not started"));
    }
    // One refused topic has an anchor from a run without the mapping.
    route.said("replicate", &format!("{anchored} --create-topics"), 0);
    let _daemon = Daemon::start(env!("CARGO_BIN_EXE_georepl"), route.shell.0.path(), &config);
    until("the copies", || {
        (route.show("east", &refused, "stats")["msgInCounter"].as_u64() > Some(0)).then_some(())
    });
    // The daemon starts a new topic within seconds, which is no fault.
    route.with_backlog("new");
    for command in ["status", "why"] {
        for selection in ["", &refused, &anchored] {
            let said = said(command, selection, 1);
            assert!(
                said.contains("change the mapping") && !said.contains("has not started"),
                "{said}"
            );
        }
        said(command, &orders, 0);
    }
}

/// The records lose their originals, as if 0.1.4 had written them.
#[test]
fn standby_of_an_earlier_release_keeps_its_namespace_until_another_team_publishes_there() {
    let route = Route::west_only(&SHARED);
    let topics = [route.with_backlog("orders"), route.with_backlog("deleted"), route.topic("idle")];
    route.set("west", &route.space(), "POST messageTTL 86400");
    let options = route.all("--policies --subscriptions");
    route.said("replicate", &options, 0);
    let record = json!({"claims": {}, "waiting": {"messageTTL": 86_400}}).to_string();
    route.set(
        "east",
        &route.space(),
        &format!("PUT properties {}", json!({"georepl.policies.west": record})),
    );
    for topic in &topics {
        route.set("east", topic, "DELETE properties?key=georepl.policies.west null");
    }
    for topic in &topics[1..] {
        route.set("west", &format!("{topic}?force=true&"), "DELETE  null");
    }
    let failover = format!("failover --from west --to {} {}", route.east, route.all("--dry-run"));
    let outcome = || route.shell.json(&failover, 0)["policies"][0]["outcome"].take();
    assert_eq!(outcome(), "waiting");
    route.set("west", &route.space(), "POST maxProducersPerTopic 7");
    route.said("replicate", &options, 0);
    assert_eq!(route.show("east", &route.space(), "maxProducersPerTopic"), 7);

    let theirs = SHARED.topic(&route.namespace, "payroll");
    SHARED.java(format!("produce east {theirs}"));
    assert_eq!(outcome(), "held");
    route.set("west", &route.space(), "POST maxProducersPerTopic 8");
    let report = route.shell.json(&route.line("replicate", &options), 0);
    assert_eq!(report["policies"][0]["shared_with"], json!([theirs]), "{report}");
    assert_eq!(route.show("east", &route.space(), "maxProducersPerTopic"), Value::from(7));
}

#[test]
fn run_without_the_option_withdraws_the_consent_for_a_shared_namespace() {
    let route = Route::new(&SHARED);
    let orders = route.with_backlog("orders");
    SHARED.topic(&route.namespace, "payroll");
    route.set("west", &route.space(), "POST messageTTL 86400");
    let options = format!("{orders} --policies --subscriptions");
    route.said("replicate", &format!("{options} --shared-namespace {}", route.namespace), 0);
    route.said("replicate", &options, 0);
    assert!(route.said("cutover", &orders, 1).contains("payroll"));
    route.said("cutover", &format!("{orders} --accept policies"), 0);
    assert_eq!(route.show("east", &route.space(), "messageTTL"), Value::Null);
}

#[test]
fn check_reports_no_admin_role_that_the_tenant_of_a_planned_namespace_has() {
    let route = Route::west_only(&SHARED);
    route.with_backlog("orders");
    route.set(
        "east",
        &format!("tenants/{}", route.tenant()),
        r#"PUT  {"allowedClusters":["east"],"adminRoles":["ops"]}"#,
    );
    let said = route.said("check", &route.all("--policies --permissions --verbose"), 0);
    assert!(said.contains("namespace: not copied yet") && !said.contains("tenantAdmin"), "{said}");
}

#[test]
fn move_back_owns_the_topics_that_the_new_cluster_has_deleted_or_replaced() {
    let route = Route::west_only(&SHARED);
    let [_, deleted, replaced] =
        ["orders", "deleted", "replaced"].map(|name| route.with_backlog(name));
    let options = route.all("--policies --subscriptions");
    route.said("replicate", &options, 0);
    route.said("cutover", &options.replace(" --subscriptions", ""), 0);
    route.shell.run(
        &format!("remote remove east --region {} {}", route.west, route.all("--if-drained")),
        0,
    );
    for topic in [&deleted, &replaced] {
        route.set("east", &format!("{topic}?force=true&"), "DELETE  null");
    }
    SHARED.java(format!("admin east topic {replaced}"));
    route.set("east", &route.space(), "POST maxProducersPerTopic 7");
    route.shell.run(&format!("replicate --from {} --to {} {options}", route.east, route.west), 0);
    assert_eq!(route.show("west", &route.space(), "maxProducersPerTopic"), 7);
}

#[test]
fn empty_topic_with_a_consumer_of_its_own_is_another_teams() {
    let route = Route::new(&SHARED);
    let orders = route.with_backlog("orders");
    SHARED.topic(&route.namespace, "orders");
    let is_theirs = || route.said("check", &orders, 0).contains("would merge");
    assert!(!is_theirs());
    SHARED.java(format!("listen east {orders} theirs"));
    until("the consumer", || is_theirs().then_some(()));
    assert!(route.said("replicate", &format!("{orders} --policies"), 1).contains("of its own"));
    SHARED.java(format!("leave east {orders} theirs"));
}

#[test]
fn move_back_refuses_an_older_namespace_of_the_tenant_and_names_a_newer_one() {
    let route = Route::west_only(&SHARED);
    let tenant = route.tenant();
    route.set("east", &format!("tenants/{tenant}"), r#"PUT  {"allowedClusters":["east"]}"#);
    let create = |name: &str| {
        SHARED.java(format!("admin east namespace {tenant}/{name} east"));
        SHARED.topic(&format!("{tenant}/{name}"), "t")
    };
    create("finance");
    route.with_backlog("orders");
    route.said("replicate", &route.all("--policies --subscriptions"), 0);
    route.said("cutover", &route.all("--policies"), 0);
    route.shell.run(
        &format!("remote remove east --region {} {}", route.west, route.all("--if-drained")),
        0,
    );
    create("new");

    let back =
        format!("replicate --from {} --to {} {}", route.east, route.west, route.all("--policies"));
    assert!(
        route.shell.run(&back, 1)[1].contains(&format!("{tenant}/finance has not come from west"))
    );
    let [_, notes] = route.shell.run(&format!("{back} --except {tenant}/finance/*"), 0);
    assert!(notes.contains(&format!("warning: the namespace {tenant}/new")), "{notes}");
    assert!(route.show("west", &format!("namespaces/{tenant}/finance"), "").is_null());
}
