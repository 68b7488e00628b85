//! When a remote is asked for its watermarks, and what follows from its answer.

use futures::future::join_all;
use georepl::Message;
use georepl::cursor::{ManagedLedgerConfig, Retention};
use georepl::manager::{Pattern, Rule, Rules, State};
use georepl::peer::{self, Access, ListenerConfig, PeerConfig, PeerRemote};
use georepl::replicator::__private::{Fallback, read_watermarks};

use super::reports::{daemon, until_all};
use super::standby::{Backup, STANDBY, Standby};
use super::*;

const QUIET: &str = "persistent://public/default/quiet";

async fn with_two_topics() -> Arc<Region> {
    let west = region("west");
    publish(&west, "w1").await;
    west.publish(QUIET, Message::now("q")).await.unwrap();
    west
}

/// Returns the failure.
async fn run_once(admin: &Admin, topic: &str, remote: &Remote) -> Option<String> {
    let started = admin.manager().start(topic, remote, Options::new().until_drained());
    started.unwrap().finished().await.failed
}

async fn stuck(admin: &Admin) -> Vec<String> {
    admin.why(&[]).await.unwrap().into_iter().filter(|it| it.stuck).map(|it| it.topic).collect()
}

#[tokio::test(start_paused = true)]
async fn idle_daemon_opens_no_session_and_still_notices_a_deleted_topic() {
    let standby = Standby::new(true);
    let admin = daemon(&with_two_topics().await, standby.remote()).await;
    for requests in 1..30 {
        until(|| standby.counts().1 >= requests).await;
    }
    assert_eq!(standby.counts().0, 2);
    Admin::new(Manager::new(standby.region())).delete(QUIET, Mode::Force).await.unwrap();
    until(|| admin.manager().snapshot().iter().any(|it| it.needs_operator)).await;
    assert_eq!(stuck(&admin).await, [QUIET]);
}

#[tokio::test(start_paused = true)]
async fn why_shows_a_loss_at_once_and_its_end_too() {
    for lists_watermarks in [true, false] {
        let standby = Standby::new(lists_watermarks);
        let admin = daemon(&with_two_topics().await, standby.remote()).await;
        until_all(&admin, State::Idle).await;
        admin.pause(QUIET, STANDBY).await.unwrap();
        let whole = standby.backup();
        standby.restore(&Backup::default()).await;
        assert_eq!(stuck(&admin).await, [ORDERS, QUIET]);
        standby.restore(&whole).await;
        until(|| admin.manager().snapshot().iter().all(|it| !it.needs_operator)).await;
        assert!(admin.status(&[]).await.unwrap().healthy);
    }
}

#[tokio::test(start_paused = true)]
async fn seek_of_the_only_topic_that_has_run_hides_no_other_loss() {
    for lists_watermarks in [true, false] {
        let (west, standby) = (with_two_topics().await, Standby::new(lists_watermarks));
        let command = || Admin::new(Manager::new(west.clone()));
        for topic in [ORDERS, QUIET] {
            assert_eq!(run_once(&command(), topic, &standby.remote()).await, None);
        }
        standby.restore(&Backup::default()).await;
        assert!(run_once(&command(), ORDERS, &standby.remote()).await.is_some());
        command().seek(ORDERS, STANDBY, StartAt::Latest, Mode::Force).await.unwrap();
        assert_eq!(stuck(&command()).await, [QUIET]);
    }
}

#[tokio::test(start_paused = true)]
async fn resend_names_the_topics_that_it_cannot_ask_about() {
    let (west, standby) = (with_two_topics().await, Standby::new(true));
    let admin = daemon(&west, standby.remote()).await;
    until_all(&admin, State::Idle).await;
    assert_eq!(admin.resend(STANDBY, &[], Mode::Force).await.unwrap().unchanged, [ORDERS, QUIET]);
    standby.stop();
    for admin in [admin, Admin::new(Manager::new(west))] {
        let failed = admin.resend(STANDBY, &[], Mode::Force).await.unwrap().failed;
        assert_eq!(Vec::from_iter(failed.keys()), [ORDERS, QUIET]);
        assert!(failed[QUIET].contains("cannot ask standby"), "{failed:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn resend_includes_what_a_lost_seek_had_sent_before_the_watermark() {
    let (west, standby) = (region("west"), Standby::new(true));
    let (admin, remote) = (Admin::new(Manager::new(west.clone())), standby.remote());
    publish(&west, "w1").await;
    let late = Options::new().until_drained().start(Start::Latest);
    admin.manager().start(ORDERS, &remote, late).unwrap().finished().await;
    publish(&west, "w2").await;
    run_once(&admin, ORDERS, &remote).await;
    let backup = standby.backup();
    admin.seek(ORDERS, STANDBY, StartAt::Earliest, Mode::Force).await.unwrap();
    run_once(&admin, ORDERS, &remote).await;
    for _ in 0..2 {
        standby.restore(&backup).await;
        assert_eq!(admin.resend(STANDBY, &[], Mode::Force).await.unwrap().backlog, 2);
        assert_eq!(run_once(&admin, ORDERS, &remote).await, None);
        assert_eq!(contents(&standby.region()).await, ["w2@west", "w1@west", "w2@west"]);
    }
}

#[tokio::test(start_paused = true)]
async fn starting_daemon_asks_before_it_trims() {
    for is_paused in [false, true] {
        let ledgers = ManagedLedgerConfig { ledger_entries_max: 1, ..Default::default() };
        let west = Arc::new(Region::builder().name("west").ledgers(ledgers).in_memory());
        let (admin, standby) = (Admin::new(Manager::new(west.clone())), Standby::new(true));
        let mut backups = Vec::new();
        for payload in ["w1", "w2", "w3"] {
            publish(&west, payload).await;
            run_once(&admin, ORDERS, &standby.remote()).await;
            backups.push(standby.backup());
        }
        if is_paused {
            admin.pause(ORDERS, STANDBY).await.unwrap();
        }
        standby.restore(&backups[1]).await;
        let all = Pattern::new("*").unwrap();
        let while_stopped = west.hold_trimming(vec![all.clone()]);
        west.set_default_retention(vec![(all, Retention::NONE)]).await;
        let rules = Rules::new().remote(standby.remote()).rule(Rule::new("*").to(STANDBY));
        admin.manager().apply(rules).await.unwrap();
        drop(while_stopped);
        let topic = west.topic(ORDERS).await.unwrap();
        until(|| topic.ledger().start().get() > 0).await;
        assert_eq!(contents(&west).await, ["w2", "w3"]);
    }
}

#[tokio::test(start_paused = true)]
async fn unchanged_topics_share_their_requests_and_open_no_session() {
    let (west, standby) = (region("west"), Standby::new(true));
    let (admin, remote) = (Admin::new(Manager::new(west.clone())), standby.remote());
    let topics = Vec::from_iter((0..50).map(|number| format!("{ORDERS}-{number}")));
    for changed in [&topics[..], &topics[..1]] {
        for topic in changed {
            west.publish(topic, Message::now("m")).await.unwrap();
        }
        let failures = join_all(topics.iter().map(|topic| run_once(&admin, topic, &remote))).await;
        assert!(failures.iter().all(Option::is_none), "{failures:?}");
    }
    assert_eq!(standby.counts(), (51, 2));
}

#[tokio::test]
async fn listener_reports_the_allowed_topics_of_many_pages_and_creates_none() {
    let (west, east) = (with_two_topics().await, region("east"));
    copy(&west, &east, Options::new()).await;
    let mut config = ListenerConfig::new("127.0.0.1:0".parse().unwrap());
    config.allow_plaintext = true;
    config.access = Some(Access::default().allow("*", ["orders*"]));
    let listener = peer::listen(east.clone(), config).await.unwrap();
    let client =
        PeerRemote::new(PeerConfig::new(format!("georepl://{}", listener.local_addr()))).unwrap();
    let mut topics = Vec::from_iter((0..700).map(|number| format!("{ORDERS}-{number}").into()));
    topics.extend([QUIET.into(), ORDERS.into()]);

    let last = west.topic(ORDERS).await.unwrap().ledger().last_confirmed();
    for (cluster, expected) in [("west", last), ("north", None)] {
        let listed = read_watermarks(&client, (&cluster.into(), &topics), Fallback::None).await;
        let listed = listed.unwrap().unwrap();
        let [absent @ .., Err(refusal), Ok(orders)] = &listed[..] else { panic!("{listed:?}") };
        assert!(absent.iter().all(|it| it.as_ref().is_ok_and(|it| it.is_empty)));
        assert!(refusal.contains("allow list"), "{refusal}");
        assert_eq!(orders.watermark.map(|it| it.position), expected);
    }
    assert_eq!(east.topics().await.unwrap(), [ORDERS]);
}

#[tokio::test(start_paused = true)]
async fn verify_finds_the_loss_of_entries_that_the_source_has_trimmed() {
    for lists_watermarks in [true, false] {
        let ledgers = ManagedLedgerConfig { ledger_entries_max: 1, ..Default::default() };
        let west = Arc::new(Region::builder().name("west").ledgers(ledgers).in_memory());
        let (admin, standby) =
            (Admin::new(Manager::new(west.clone())), Standby::new(lists_watermarks));
        let mut backups = Vec::new();
        for payload in ["w1", "w2"] {
            publish(&west, payload).await;
            assert_eq!(run_once(&admin, ORDERS, &standby.remote()).await, None);
            backups.push(standby.backup());
        }
        publish(&west, "backlog").await;
        west.set_retention(&west.topic(ORDERS).await.unwrap(), Retention::NONE).await.unwrap();
        assert_eq!(contents(&west).await, ["backlog"]);
        standby.restore(&backups[0]).await;
        let report = admin.verify(ORDERS, STANDBY, &standby, || ()).await.unwrap();
        assert!(report.problems.iter().any(|it| it.contains("has lost")), "{report:?}");
    }
}
