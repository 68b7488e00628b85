//! `Manager` and `Admin` on a broker's logs.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use georepl::admin::Mode;
use georepl::manager::{Options, Rule, Rules, Start, State};
use georepl::replicator::source::{LogCursor, Logs};
use georepl::replicator::verify::Report;
use georepl::replicator::{Poison, Replicator, ReplicatorConfig};
use georepl::{Admin, ErrorKind, Manager, Message, Position, Region, StartAt};
use georepl_tests::log_cluster::POISON;
use tokio::time::sleep;

use super::{Broker, TOPIC, eventually, numbers, replicated};

fn position(index: u64) -> Position {
    format!("0:{index}").parse().unwrap()
}

fn from_second(second: u64) -> Options {
    Options::new().start(Start::Time(UNIX_EPOCH + Duration::from_secs(second)))
}

impl Broker {
    fn admin(&self) -> Admin {
        Admin::new(self.manager.clone())
    }

    async fn verify(&self, remote: &Self) -> Report {
        let reader = remote.manager.log_remote().unwrap();
        self.admin().verify(TOPIC, "east", &*reader, || {}).await.unwrap()
    }

    async fn retain_from(&self) -> u64 {
        // The cursor stores its checkpoint after 100 ms.
        sleep(Duration::from_secs(1)).await;
        self.manager.retain_from(TOPIC).await.unwrap()
    }
}

#[tokio::test(start_paused = true)]
async fn rules_select_topics_for_several_remotes_as_they_come_and_go() {
    let (west, east, north) = (Broker::new("west"), Broker::new("east"), Broker::new("north"));
    let rules = Rules::new().remote(east.as_remote()).remote(north.as_remote());
    let rules =
        rules.rule(Rule::new("*").except("tmp-*").to("east")).rule(Rule::new(TOPIC).to("north"));
    west.manager.apply(rules).await.unwrap();
    for topic in [TOPIC, "clicks", "tmp-1"] {
        west.cluster.publish(topic, [Message::now("0")]);
    }
    assert!(eventually(|| west.manager.replications().len() == 3).await);
    west.drain().await;
    let topics = |broker: &Broker| Vec::from_iter(broker.cluster.state().topics.keys().cloned());
    assert_eq!(
        (topics(&east), topics(&north)),
        (vec!["clicks".into(), TOPIC.into()], vec![TOPIC.into()])
    );
    assert!(west.manager.unmatched().is_empty(), "{:?}", west.manager.unmatched());

    west.replace(None).await;
    assert_eq!(west.manager.replications().len(), 1);
    assert!(west.manager.dropped().iter().all(|dropped| dropped.entries == 0));
    let status = west.admin().status(&[]).await.unwrap();
    assert!(status.healthy && !status.pulsar && !west.manager.has_pulsar_source(), "{status:?}");
}

#[tokio::test(start_paused = true)]
async fn pause_survives_a_restart_and_holds_retention() {
    let (west, east) = replicated(10, Options::new()).await;
    assert_eq!(west.admin().pause(TOPIC, "east").await, Ok(true));
    west.publish(10..25);
    west.manager.shutdown().await;
    let west = Broker::on("west", &west.cluster);
    west.send_to(east.as_remote(), Options::new()).await;
    west.publish(25..30);
    assert_eq!(west.retain_from().await, 10);
    let snapshot = west.manager.snapshot().remove(0);
    assert_eq!(
        (snapshot.state, snapshot.backlog, snapshot.backlog_bytes),
        (State::Paused, 20, 200)
    );
    assert_eq!(east.copies(), numbers(0..10));

    assert_eq!(west.admin().skip(TOPIC, "east", 5, Mode::Force).await.unwrap().backlog, 15);
    assert_eq!(west.admin().resume(TOPIC, "east").await, Ok(true));
    west.drain().await;
    assert_eq!(east.copies(), [numbers(0..10), numbers(15..30)].concat());
    assert_eq!(west.retain_from().await, 30);
    assert_eq!(west.manager.dropped().iter().map(|dropped| dropped.entries).sum::<u64>(), 5);
}

#[tokio::test(start_paused = true)]
async fn seek_is_guarded_and_works_without_a_replication() {
    let (west, east) = (Broker::new("west"), Broker::new("east"));
    west.cluster
        .publish(TOPIC, (0..10).map(|number| Message::new(number.to_string(), 1_000 * number)));
    west.send_to(east.as_remote(), from_second(6)).await;
    west.drain().await;
    assert_eq!(east.copies(), numbers(6..10));

    let admin = west.admin();
    let seek = async |index, mode| {
        admin.seek(TOPIC, "east", StartAt::Position(position(index)), mode).await
    };
    assert_eq!(seek(8, Mode::Guarded).await.unwrap_err().kind(), ErrorKind::Unconfirmed);
    assert_eq!(seek(11, Mode::Force).await.unwrap_err().kind(), ErrorKind::InvalidInput);
    assert_eq!(seek(8, Mode::DryRun).await.unwrap().sent_again, 2);
    west.manager.shutdown().await;
    let time = UNIX_EPOCH + Duration::from_secs(9);
    assert_eq!(admin.seek_to_time(TOPIC, "east", time, Mode::Force).await.unwrap().backlog, 1);
    west.send_to(east.as_remote(), from_second(6)).await;
    west.drain().await;
    assert_eq!(east.copies(), [numbers(6..10), numbers(9..10)].concat());
}

#[tokio::test(start_paused = true)]
async fn quarantined_message_is_retained_until_it_is_released_or_discarded() {
    let (west, east) = replicated(2, Options::new().poison(Poison::Quarantine { after: 1 })).await;
    west.cluster.publish(TOPIC, [Message::now(POISON), Message::now(POISON)]);
    west.publish(2..4);
    west.drain().await;
    let admin = west.admin();
    let quarantined = admin.quarantined(TOPIC, "east").await.unwrap();
    assert_eq!(
        Vec::from_iter(quarantined.iter().map(|entry| entry.position)),
        [position(2), position(3)]
    );
    assert_eq!(west.retain_from().await, 2);

    east.cluster.state().accepts_poison = true;
    admin.release(TOPIC, "east", position(2), Mode::Guarded).await.unwrap();
    assert!(eventually(|| east.copies().len() == 5).await);
    assert_eq!(west.retain_from().await, 3);
    admin.discard(TOPIC, "east", position(3), Mode::Force).await.unwrap();
    assert_eq!(west.retain_from().await, 6);
    assert_eq!(east.copies(), ["0", "1", "2", "3", POISON]);
}

#[tokio::test(start_paused = true)]
async fn loss_at_the_remote_holds_retention_until_it_is_resent() {
    let (west, east) = replicated(10, Options::new()).await;
    let backup = east.cluster.content(TOPIC);
    west.publish(10..30);
    west.drain().await;
    // The session stays open, although the idle timeout has passed.
    sleep(Duration::from_secs(90)).await;
    east.replace(Some(backup)).await;
    west.wait_for("remote-behind").await;
    let admin = west.admin();
    assert!(!admin.status(&[]).await.unwrap().healthy && admin.why(&[]).await.unwrap()[0].stuck);
    assert_eq!(west.retain_from().await, 9);

    assert_eq!(
        admin.resend("east", &[], Mode::Guarded).await.unwrap_err().kind(),
        ErrorKind::Unconfirmed
    );
    let report = admin.resend("east", &[], Mode::Force).await.unwrap();
    assert_eq!((report.backlog, report.lost), (20, 0));
    west.drain().await;
    assert_eq!(east.copies(), numbers(0..30));
    assert_eq!(admin.resend("east", &[], Mode::Guarded).await.unwrap().unchanged, [TOPIC]);
}

#[tokio::test(start_paused = true)]
async fn resend_finds_the_loss_of_a_paused_replication_and_keeps_a_late_start() {
    let (west, east) = (Broker::new("west"), Broker::new("east"));
    west.publish(0..5);
    west.send_to(east.as_remote(), from_second(1)).await;
    west.drain().await;
    west.cluster
        .publish(TOPIC, numbers(5..10).into_iter().map(|number| Message::new(number, 1_000)));
    west.drain().await;
    let admin = west.admin();
    admin.pause(TOPIC, "east").await.unwrap();
    east.replace(None).await;
    assert_eq!(admin.resend("east", &[], Mode::Force).await.unwrap().backlog, 5);
    admin.resume(TOPIC, "east").await.unwrap();
    west.drain().await;
    assert_eq!(east.copies(), numbers(5..10));
}

#[tokio::test(start_paused = true)]
async fn cursor_without_a_rule_holds_its_backlog_until_it_is_removed() {
    let (west, east) = replicated(10, Options::new()).await;
    let admin = west.admin();
    admin.seek(TOPIC, "east", StartAt::Latest, Mode::Guarded).await.unwrap();
    west.publish(10..12);
    west.drain().await;
    west.manager.apply(Rules::new()).await.unwrap();
    west.publish(12..20);
    assert_eq!(west.retain_from().await, 12);
    assert!(eventually(|| west.manager.unattended().iter().any(|left| left.backlog == 8)).await);
    assert!(!admin.status(&[]).await.unwrap().healthy);

    assert_eq!(admin.remove_remote("east", &[], Mode::Force).await.unwrap().backlog, 8);
    assert_eq!(west.retain_from().await, 20);
    assert!(admin.remotes().await.unwrap().remotes.is_empty());
    west.send_to(east.as_remote(), Options::new()).await;
    west.drain().await;
    assert_eq!(east.copies(), numbers(0..20), "a new cursor repeats nothing");
}

#[tokio::test(start_paused = true)]
async fn paused_topic_can_be_deleted_in_both_clusters() {
    let (west, east) = replicated(10, Options::new()).await;
    east.send_to(west.as_remote(), Options::new()).await;
    east.drain().await;
    west.admin().pause(TOPIC, "east").await.unwrap();
    east.admin().pause(TOPIC, "west").await.unwrap();
    for broker in [&west, &east] {
        broker.replace(None).await;
        sleep(Duration::from_secs(60)).await;
    }
    assert!(west.cluster.state().topics.is_empty() && east.cluster.state().topics.is_empty());
}

#[tokio::test(start_paused = true)]
async fn status_is_not_healthy_without_a_session() {
    let (west, east) = replicated(10, Options::new()).await;
    east.cluster.state().leaders.insert(TOPIC.into(), None);
    east.manager.release_topic(TOPIC).await.unwrap();
    west.wait_for("connecting").await;
    let status = west.admin().status(&[]).await.unwrap();
    assert!(!status.healthy && status.warnings[0].contains("has no session"), "{status:?}");
}

#[tokio::test(start_paused = true)]
async fn topic_is_not_trimmed_before_the_manager_has_found_it() {
    let (west, east) = (Broker::new("west"), Broker::new("east"));
    west.send_to(east.as_remote(), Options::new()).await;
    west.publish(0..10);
    assert_eq!(west.manager.retain_from(TOPIC).await, Ok(0));
    assert_eq!(west.manager.retain_from("other").await.unwrap_err().kind(), ErrorKind::NotFound);
}

#[tokio::test(start_paused = true)]
async fn retention_that_passes_the_cursor_needs_an_operator() {
    let (west, east) = replicated(10, Options::new()).await;
    let admin = west.admin();
    admin.pause(TOPIC, "east").await.unwrap();
    west.publish(10..30);
    west.cluster.state().topic(TOPIC).content.start = 15;
    let why = admin.why(&[]).await.unwrap().remove(0);
    assert!(why.stuck && why.why.contains("retain_from"), "{why:?}");
    admin.resume(TOPIC, "east").await.unwrap();
    assert_eq!(admin.seek(TOPIC, "east", StartAt::Earliest, Mode::Force).await.unwrap().skipped, 5);
    west.drain().await;
    assert_eq!(east.copies(), [numbers(0..10), numbers(15..30)].concat());
}

/// The broker has not called `release_topic`.
#[tokio::test(start_paused = true)]
async fn replaced_log_does_not_stay_healthy() {
    let (west, east) = replicated(10, Options::new().start(Start::Earliest)).await;
    west.cluster.replace(TOPIC, None);
    west.publish(100..120);
    west.wait_for("remote-ahead").await;
    west.admin().seek(TOPIC, "east", StartAt::Earliest, Mode::Guarded).await.unwrap();
    west.drain().await;
    assert_eq!(east.copies(), [numbers(0..10), numbers(100..120)].concat());
}

#[tokio::test(start_paused = true)]
async fn rejoin_sends_what_a_restored_log_has_got_since() {
    let (west, east) = replicated(10, Options::new()).await;
    let backup = Some(west.cluster.content(TOPIC));
    west.publish(10..20);
    west.drain().await;
    west.cluster.replace(TOPIC, backup);
    west.publish(100..115);
    west.wait_for("remote-ahead").await;
    let (admin, reader) = (west.admin(), east.manager.log_remote().unwrap());
    assert!(admin.why(&[]).await.unwrap()[0].why.contains("rejoin"));
    let report = admin.rejoin(&east.as_remote(), &*reader, &[], Mode::Force).await.unwrap();
    let found = &report.changed[0];
    assert_eq!(
        (found.continues_after, found.only_at_remote, found.lost),
        (Some(position(9)), 10, 0)
    );
    west.drain().await;
    assert_eq!(east.copies(), [numbers(0..20), numbers(100..115)].concat());
}

#[tokio::test(start_paused = true)]
async fn manager_continues_the_cursor_of_a_single_replicator() {
    let (west, east) = (Broker::new("west"), Broker::new("east"));
    west.publish(0..10);
    let log = west.cluster.node(0).open(TOPIC).await.unwrap();
    let cursor = LogCursor::open(log, "east", StartAt::Earliest).await.unwrap();
    let builder = Replicator::builder(ReplicatorConfig::new("west", "east", TOPIC));
    let replicator =
        builder.build(cursor.clone(), east.manager.log_remote().unwrap()).await.unwrap();
    replicator.start();
    replicator.drained().await.unwrap();
    replicator.shutdown(Duration::from_secs(1)).await;
    cursor.close().await.unwrap();

    west.publish(10..20);
    let options = from_second(1).until_drained();
    let progress = west.manager.start(TOPIC, &east.as_remote(), options).unwrap().finished().await;
    assert_eq!((progress.published, progress.duplicate, progress.failed), (10, 0, None));
    assert_eq!(east.copies(), numbers(0..20));
}

#[tokio::test(start_paused = true)]
async fn operations_on_the_wrong_kind_of_source_name_the_cause() {
    let (west, east) = replicated(1, Options::new()).await;
    let admin = west.admin();
    for error in [
        admin.ledgers().unwrap_err(),
        admin.compare_policies(&east.as_remote(), &[]).await.unwrap_err(),
        admin.trim(TOPIC).await.unwrap_err(),
        admin.internal_stats(TOPIC).await.unwrap_err(),
        admin.delete(TOPIC, Mode::Force).await.unwrap_err(),
        admin.remove_retention(TOPIC, Mode::Force).await.unwrap_err(),
    ] {
        assert_eq!(error.kind(), ErrorKind::InvalidInput);
        assert!(error.to_string().contains("needs a region's ledgers"), "{error}");
    }
    let forward = Rule::new("*").to("east").options(Options::new().forward());
    let refused = west.manager.apply(Rules::new().remote(east.as_remote()).rule(forward)).await;
    assert!(refused.unwrap_err().to_string().contains("cannot forward"));
    let region = Manager::new(Arc::new(Region::builder().in_memory()));
    assert!(region.retain_from(TOPIC).await.unwrap_err().to_string().contains("Manager::for_logs"));
}

#[tokio::test(start_paused = true)]
async fn stored_checkpoints_keep_their_meaning() {
    let (west, east, north) = (Broker::new("west"), Broker::new("east"), Broker::new("north"));
    west.publish(0..3);
    let stored: [(&str, &[u8]); 3] = [
        ("georepl.remotes", include_bytes!("../../fixtures/plain-log/remotes.bin")),
        ("east", include_bytes!("../../fixtures/plain-log/source-paused.bin")),
        ("north", include_bytes!("../../fixtures/plain-log/source-removed.bin")),
    ];
    let stored = stored.map(|(name, checkpoint)| (name.to_owned(), checkpoint.to_vec()));
    west.cluster.state().topic(TOPIC).content.checkpoints.extend(stored);

    west.send_to(north.as_remote(), Options::new()).await;
    west.drain().await;
    assert_eq!(north.copies(), numbers(0..3), "a removed cursor has no position");
    assert_eq!(west.retain_from().await, 2, "east is listed, although no rule names it");

    west.send_to(east.as_remote(), Options::new()).await;
    let is_paused = || west.manager.snapshot().iter().any(|east| east.state == State::Paused);
    assert!(eventually(is_paused).await, "{:#?}", west.manager.snapshot());
    assert_eq!(west.admin().resume(TOPIC, "east").await, Ok(true));
    west.drain().await;
    assert_eq!(east.copies(), numbers(2..3));
}

#[tokio::test(start_paused = true)]
async fn topic_can_be_paused_before_a_scan_has_found_it() {
    let (west, _east) = replicated(1, Options::new()).await;
    west.cluster.publish("clicks", [Message::now("0")]);
    assert_eq!(west.admin().pause("clicks", "east").await, Ok(true));
}

#[tokio::test(start_paused = true)]
async fn marker_at_the_remotes_last_index_does_not_hide_a_recreated_topic() {
    let (west, east) = replicated(10, Options::new()).await;
    west.replace(None).await;
    west.cluster.state().markers = 1;
    west.publish(10..19);
    west.publish(19..29);
    west.wait_for("remote-ahead").await;
    assert_eq!((west.retain_from().await, east.copies()), (0, numbers(0..10)));
}

#[tokio::test(start_paused = true)]
async fn late_start_needs_a_time_and_ignores_the_times_of_copies() {
    let (west, east) = (Broker::new("west"), Broker::new("east"));
    let rule = Rule::new("*").to("east").options(Options::new().start(Start::Latest));
    let refused = west.manager.apply(Rules::new().remote(east.as_remote()).rule(rule)).await;
    assert!(refused.unwrap_err().to_string().contains("use Start::Time"));

    let mut old_copy = Message::new("copy", 1);
    old_copy.origin = Some("north".into());
    west.cluster.publish(TOPIC, [Message::new("old", 1), Message::new("new", 2_000)]);
    west.cluster.publish(TOPIC, vec![old_copy; 1_000]);
    west.send_to(east.as_remote(), from_second(1)).await;
    west.drain().await;
    assert_eq!(east.copies(), ["new"]);
}

#[tokio::test(start_paused = true)]
async fn quarantined_message_is_missing_at_a_remote_with_markers() {
    let (west, east) = (Broker::new("west"), Broker::new("east"));
    east.cluster.state().markers = 1;
    west.cluster.publish(TOPIC, ["0", POISON, "2"].map(Message::now));
    west.send_to(east.as_remote(), Options::new().poison(Poison::Quarantine { after: 1 })).await;
    west.drain().await;
    let reader = east.manager.log_remote().unwrap();
    let report = west.admin().verify(TOPIC, "east", &*reader, || {}).await.unwrap();
    assert_eq!((report.matched, report.missing), (2, 1), "{report:?}");
}

#[tokio::test(start_paused = true)]
async fn start_time_keeps_every_later_message_and_verify_expects_no_earlier_one() {
    let (west, east) = (Broker::new("west"), Broker::new("east"));
    let time_of = |number| if (3..5).contains(&number) || number > 90 { 7_000 } else { 1_000 };
    west.cluster
        .publish(TOPIC, (0..100).map(|number| Message::new(number.to_string(), time_of(number))));
    west.send_to(east.as_remote(), from_second(6)).await;
    west.drain().await;
    assert_eq!(east.copies(), numbers(3..100));
    let report = west.verify(&east).await;
    assert_eq!((report.matched, report.faults()), (97, 0), "{report:?}");
}

#[tokio::test(start_paused = true)]
async fn loss_that_verify_finds_during_a_pause_holds_retention_and_creates_no_topic() {
    let (west, east) = replicated(30, Options::new()).await;
    west.admin().pause(TOPIC, "east").await.unwrap();
    east.replace(None).await;
    assert_eq!(west.retain_from().await, 30);
    assert_eq!(west.verify(&east).await.missing, 30);
    assert_eq!(west.retain_from().await, 0);
    assert!(!west.admin().status(&[]).await.unwrap().healthy);
    assert!(east.cluster.state().topics.is_empty());
}

#[tokio::test(start_paused = true)]
async fn full_disk_releases_the_replicated_backlog_and_survives_a_crash() {
    let (west, east) = replicated(10, Options::new()).await;
    assert_eq!(west.retain_from().await, 10);
    west.cluster.state().is_full = true;
    west.publish(10..60);
    west.drain().await;
    let first = west.retain_from().await;
    assert_eq!(first, 59);
    west.cluster.state().topic(TOPIC).content.start = first;
    west.cluster.kill(0);
    west.cluster.state().is_full = false;

    let west = Broker::on("west", &west.cluster);
    west.publish(60..70);
    west.send_to(east.as_remote(), Options::new()).await;
    west.drain().await;
    assert_eq!(east.copies(), numbers(0..70));
}

#[tokio::test(start_paused = true)]
async fn verify_finds_where_a_restored_source_continues_and_accepts_the_result() {
    let (west, east) = replicated(10, Options::new()).await;
    assert_eq!(west.retain_from().await, 10);
    let backup = west.cluster.content(TOPIC);
    west.publish(10..40);
    west.drain().await;
    east.manager.apply(Rules::new()).await.unwrap();
    assert_eq!(east.retain_from().await, 40);
    east.cluster.state().topic(TOPIC).content.start = 20;
    west.replace(Some(backup)).await;
    west.publish(100..105);
    west.wait_for("remote-ahead").await;
    let report = west.verify(&east).await;
    assert_eq!((report.missing, report.backlog, report.unexpected), (0, 5, 20), "{report:?}");

    west.admin().seek(TOPIC, "east", StartAt::Position(position(10)), Mode::Force).await.unwrap();
    west.publish(105..120);
    west.drain().await;
    let report = west.verify(&east).await;
    assert_eq!((report.matched, report.trimmed_at_source, report.faults()), (20, 20, 0));

    // A seek that goes back too far still shows.
    west.admin().seek(TOPIC, "east", StartAt::Position(position(28)), Mode::Force).await.unwrap();
    west.drain().await;
    assert_eq!(west.verify(&east).await.repeated, 2);
}

#[tokio::test(start_paused = true)]
async fn restored_log_with_a_marker_at_the_remotes_last_index_blocks() {
    let (west, _east) = replicated(10, Options::new()).await;
    assert_eq!(west.retain_from().await, 10);
    let backup = west.cluster.content(TOPIC);
    west.publish(10..13);
    west.drain().await;
    west.replace(Some(backup)).await;
    west.cluster.state().markers = 1;
    west.publish(100..102);
    west.wait_for("remote-ahead").await;
}

#[tokio::test(start_paused = true)]
async fn status_is_unhealthy_while_reads_fail_or_no_rule_is_in_force() {
    let (west, _east) = replicated(10, Options::new()).await;
    west.cluster.state().is_unreadable = true;
    west.publish(10..20);
    sleep(Duration::from_secs(20)).await;
    assert!(!west.admin().status(&[]).await.unwrap().healthy);
    west.cluster.state().is_unreadable = false;
    west.drain().await;
    assert!(west.admin().status(&[]).await.unwrap().healthy);

    west.manager.shutdown().await;
    assert!(!Broker::on("west", &west.cluster).admin().status(&[]).await.unwrap().healthy);
}
