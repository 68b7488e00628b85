//! Several daemons on one region.

use std::collections::BTreeSet;

use georepl_tests::daemon::{Daemon, HTTP, LISTENER, topic_path, until};
use georepl_tests::rig::Rig;
use serde_json::{Value, json};

use super::{Process, User, lines};

const BINARY: &str = env!("CARGO_BIN_EXE_georepl");
/// One of two daemons gets none of them once in 500,000 runs.
const TOPICS: usize = 20;

/// The topics that a daemon replicates.
fn share(daemon: &Daemon) -> BTreeSet<String> {
    let name = |row: &Value| row["topic"].as_str()?.rsplit('/').next().map(str::to_owned);
    daemon.replications().iter().filter(|row| row["state"] == "ok").filter_map(name).collect()
}

fn wait_for_division(daemons: [&Daemon; 2]) -> [BTreeSet<String>; 2] {
    until("the topics to be divided", || {
        let [a, b] = daemons.map(share);
        let is_divided = !a.is_empty() && !b.is_empty() && a.is_disjoint(&b);
        (is_divided && a.len() + b.len() == TOPICS).then_some([a, b])
    })
}

#[test]
fn daemons_divide_the_topics_and_take_over_from_a_killed_one() {
    // A daemon reports every cursor of its region, so no other test may use this cluster.
    let rig = Rig::up(&["--bookies", "3", "--no-autorecovery"]);
    let (address, home) = (format!("{}#real", rig.uri()), tempfile::tempdir().unwrap());
    let start = |name: &str, config: &str| Daemon::start(BINARY, &home.path().join(name), config);
    let east_config = format!("region = 'east'\n{HTTP}{LISTENER}");
    let east = start("east", &east_config);
    let rules = |name: &str, hosts: String| {
        format!(
            "[remote.{name}]\nurl = 'georepl://{hosts}'\nmax_retry_delay = '1s'\n\
             [[rule]]\nmatch = 'divided-*'\nto = '{name}'\n"
        )
    };
    let to_east = rules("east", east.listener().to_string());
    let config = format!("region = '{address}'\n{HTTP}{LISTENER}{to_east}");
    let topics: Vec<_> = (0..TOPICS).map(|n| format!("divided-{n}")).collect();

    let mut first = start("first", &config);
    topics.iter().for_each(|topic| first.publish(topic, &lines(0, 10)));
    until("the first daemon to take all topics", || (share(&first).len() == TOPICS).then_some(()));
    let mut second = start("second", &config);
    let shares = wait_for_division([&first, &second]);
    for (daemon, share) in [&first, &second].into_iter().zip(&shares) {
        share.iter().for_each(|topic| daemon.publish(topic, &lines(10, 20)));
    }

    second.reload(&format!("{config}[[rule]]\nmatch = 'other-*'\nto = 'east'\n"));
    let has_warning =
        || first.http().send("GET /v1/overview").body.contains("has applied other rules");
    until("the warning", || has_warning().then_some(()));
    second.reload(&config);
    until("the same rules", || (!has_warning()).then_some(()));

    let short = format!("{config}[[retention.rule]]\nmatch = '*/default/brief'\ntime = '1s'\n");
    second.reload(&short);
    let differs = |it: &Daemon| it.http().send("GET /v1/overview").body.contains("[retention]");
    until("the warnings", || (differs(&first) && differs(&second)).then_some(()));
    second.publish("brief", &lines(0, 3));
    first.reload(&short);
    until("the trim", || second.read("brief", 0).is_empty().then_some(()));
    assert!(!differs(&second));
    second.http().send(&format!("DELETE {}?force=true", topic_path("brief"))).json();

    // A process that is no daemon replicates nothing.
    let user = User::new();
    let mut owner = Process::start(&mut user.georepl(&["serve", "--region", &address]));
    owner.says("serving the region");
    user.publish(&address, "divided-foreign", &lines(0, 1));
    let is_stuck = |row: &Value| row["state"] == "stuck" && row["reason"] == "not-opened";
    until("the stuck topic", || {
        [&first, &second].into_iter().flat_map(Daemon::replications).find(is_stuck)
    });
    user.answer(&["topic", "delete", "--region", &address, "divided-foreign", "--yes"]);
    drop(owner);
    wait_for_division([&first, &second]);

    // A client that asks the wrong daemon is told the right one.
    let request = format!("POST {}/messages", topic_path(shares[1].first().unwrap()));
    let refused = first.http().send_body(&request, json!({ "payload": "refused" }));
    assert!(refused.error(409, "owned-elsewhere").contains(&format!("process {} ", second.id())));
    assert!(refused.body.contains(&format!(r#""owner":"http://{}""#, second.http().address)));

    // Any process reads and pauses the topics of both daemons.
    let verify = ["verify", "--from", &address, "--to", &format!("georepl://{}", east.listener())];
    topics.iter().for_each(|topic| assert_eq!(east.read(topic, 20), lines(0, 20)));
    let paused = user.report(&["pause", "--region", &address, "--remote", "east"]);
    assert_eq!(paused["changed"].as_array().unwrap().len(), TOPICS);
    let why = first.http().send("GET /v1/why").json();
    assert_eq!(
        why.as_array().unwrap().iter().filter(|it| it["reason"] == "paused").count(),
        TOPICS
    );
    // One resend covers the paused topics of both daemons.
    for topic in &topics {
        east.http().send(&format!("DELETE {}?force=true", topic_path(topic))).json();
    }
    let resent = user.report(&["resend", "--region", &address, "--remote", "east", "--yes"]);
    assert_eq!(resent["changed"].as_array().unwrap().len(), TOPICS, "{resent}");
    user.answer(&["resume", "--region", &address, "--remote", "east"]);
    until("the comparison", || user.run(&verify).status.success().then_some(()));
    assert_eq!(first.read(shares[1].first().unwrap(), 20), lines(0, 20));
    user.answer(&["status", "--region", &address]);
    let restore = user.run(&[
        "replicate",
        "--from",
        &address,
        "--to",
        &user.directory("spare"),
        "--all",
        "--restore",
    ]);
    assert_eq!(
        String::from_utf8_lossy(&restore.stderr)
            .matches("run this there: georepl replicate")
            .count(),
        2,
        "{restore:?}"
    );

    // A peer finds each topic's owner among the hosts in its address.
    topics.iter().for_each(|topic| assert_eq!(east.read(topic, 20), lines(0, 20)));
    east.reload(
        &(east_config + &rules("real", format!("{},{}", first.listener(), second.listener()))),
    );
    topics.iter().for_each(|topic| east.publish(topic, &lines(20, 30)));
    for (daemon, share) in [&first, &second].into_iter().zip(&shares) {
        share.iter().for_each(|topic| assert_eq!(daemon.read(topic, 30), lines(0, 30)));
    }

    // The first daemon dies with a backlog, which no client touches afterwards.
    east.reload(&format!("region = 'east'\n{HTTP}{LISTENER}"));
    east.signal("STOP");
    for (daemon, share) in [&first, &second].into_iter().zip(&shares) {
        share.iter().for_each(|topic| daemon.publish(topic, &lines(30, 1_000)));
    }
    first.stop("KILL");
    east.signal("CONT");
    topics.iter().for_each(|topic| assert_eq!(east.read(topic, 1_000), lines(0, 1_000)));
    until("the takeover", || (share(&second).len() == TOPICS).then_some(()));

    // A daemon that exits hands its topics over too.
    let mut third = start("third", &config);
    wait_for_division([&second, &third]);
    assert!(second.stop("TERM").success());
    until("the handover", || (share(&third).len() == TOPICS).then_some(()));
    topics.iter().for_each(|topic| third.publish(topic, &lines(1_000, 1_001)));
    topics.iter().for_each(|topic| assert_eq!(east.read(topic, 1_001), lines(0, 1_001)));
    assert!(third.stop("TERM").success());
}

#[test]
fn follower_gets_the_expired_topics_that_another_daemon_owned() {
    let rig = Rig::up(&["--bookies", "3", "--no-autorecovery"]);
    let (address, home) = (format!("{}#real", rig.uri()), tempfile::tempdir().unwrap());
    let start = |name: &str, config: &str| Daemon::start(BINARY, &home.path().join(name), config);
    let east = start("east", &format!("region = 'east'\n{HTTP}{LISTENER}"));
    let config = format!("region = '{address}'\n{HTTP}");
    let mut other = start("other", &config);
    other.publish("held-first", &lines(0, 5));

    // The only match belongs to the other daemon.
    let (user, to) = (User::new(), format!("georepl://{}", east.listener()));
    let mut owner = Process::start(&mut user.georepl(&["serve", "--region", &address]));
    owner.says("serving the region");
    let follow = ["replicate", "--from", &address, "--to", &to, "--match", "held-*", "--follow"];
    let mut follower = Process::start(&mut user.georepl(&follow));
    follower.says("held-first");
    user.publish(&address, "held-later", &lines(0, 5));
    assert_eq!(east.read("held-later", 5), lines(0, 5));

    other.publish("free", &lines(0, 5));
    other.reload(&format!("{config}[retention]\ntime = '1s'\n"));
    until("the trim", || other.read("free", 0).is_empty().then_some(()));
    assert!(other.stop("TERM").success());
    assert_eq!(east.read("held-first", 5), lines(0, 5));
}

#[test]
fn lost_bookie_is_reported_until_its_ledgers_are_repaired() {
    let rig = Rig::up(&["--bookies", "4", "--no-autorecovery"]);
    let (user, cluster) = (User::new(), rig.uri().to_string());
    let address = format!("{cluster}#real");
    let daemon = Daemon::start(
        BINARY,
        &user.home.path().join("daemon"),
        &format!("region = '{address}'\n{HTTP}"),
    );
    daemon.publish("quiet", &lines(0, 5));
    let ledgers =
        || user.report(&["stats-internal", "--region", &address, "quiet"])["ledgers"].clone();
    let ledger = ledgers()[0]["ledgerId"].to_string();
    let shown = user.answer(&["ledger", "show", "--metadata", &cluster, &ledger]);
    let member = rig.bookies().iter().position(|bookie| shown.contains(bookie)).unwrap();
    rig.run(&["stop-bookie", &(member + 1).to_string()]);

    let shows = |count| {
        daemon
            .http()
            .send("GET /metrics")
            .body
            .contains(&format!("georepl_bookies{{state=\"missing\"}} {count}"))
    };
    until("the gauge", || shows(1).then_some(()));
    assert!(daemon.http().send("GET /v1/overview").body.contains("nothing will repair them"));
    assert_eq!(user.run(&["status", "--region", &address]).status.code(), Some(1));

    until("the rollover", || ledgers().get(1).map(drop));
    user.answer(&["autorecovery", "run", "--once", "--metadata", &cluster]);
    until("the repair", || shows(0).then_some(()));
    user.answer(&["status", "--region", &address]);
}
