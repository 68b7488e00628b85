//! What a daemon reports after a loss or a mistake.

use georepl::manager::{NameMap, Rule, Rules, State};
use georepl::replicator::EmbeddedTopic;
use georepl::{ErrorKind, Message};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::*;

const QUIET: &str = "persistent://public/default/quiet";

/// An address at which another region can appear.
struct Address(Mutex<Arc<Region>>);

#[async_trait::async_trait]
impl EmbeddedTopics for Address {
    async fn topic(&self, name: &str) -> Result<EmbeddedTopic, Arc<str>> {
        let region = self.0.lock().clone();
        region.topic(name).await
    }
}

pub(super) async fn daemon(region: &Arc<Region>, remote: Remote) -> Admin {
    let manager = Manager::new(region.clone());
    let rule = Rule::new("*").to(remote.name());
    manager.apply(Rules::new().remote(remote).rule(rule)).await.unwrap();
    Admin::new(manager)
}

pub(super) async fn until_all(admin: &Admin, state: State) {
    until(|| admin.manager().snapshot().iter().all(|it| it.state == state)).await;
}

#[tokio::test(start_paused = true)]
async fn loss_in_one_topic_wakes_the_idle_ones_and_one_command_resends_what_is_missing() {
    let (west, backup) = (region("west"), region("east"));
    publish(&west, "w1").await;
    copy(&west, &backup, Options::new()).await;
    Admin::new(Manager::new(west.clone())).remove_remote("east", &[], Mode::Force).await.unwrap();
    publish(&west, "w2").await;
    west.publish(QUIET, Message::now("q")).await.unwrap();
    let address = Arc::new(Address(region("east").into()));
    let admin =
        daemon(&west, Remote::new("east", Arc::new(EmbeddedRemote::new(address.clone())))).await;
    until_all(&admin, State::Idle).await;

    *address.0.lock() = backup.clone();
    let start = Instant::now();
    publish(&west, "w3").await;
    until_all(&admin, State::Blocked).await;
    assert!(start.elapsed() < Duration::from_secs(5), "it has waited for the periodic handshake");

    let refused = admin.resend("east", &[], Mode::Guarded).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Unconfirmed);
    let resent = admin.resend("east", &[], Mode::Force).await.unwrap();
    assert_eq!((resent.changed.len(), resent.backlog), (2, 2), "{resent:?}");
    until_all(&admin, State::Idle).await;
    assert_eq!(contents(&backup).await, ["w1@west", "w2@west", "w3@west"]);
    assert_eq!(admin.verify(QUIET, "east", &*backup, || ()).await.unwrap().matched, 1);
    assert!(admin.status(&[]).await.unwrap().healthy);
}

#[tokio::test(start_paused = true)]
async fn remote_that_has_more_than_the_restore_is_a_gap_until_it_returns_that_or_an_operator_accepts_it()
 {
    for is_accepted in [false, true] {
        let (west, east, north) = (region("west"), region("east"), region("north"));
        for remote in [&east, &north] {
            publish(&west, remote.name()).await;
            copy(&west, remote, Options::new()).await;
        }
        let west = region("west");
        copy(&east, &west, Options::new().restore()).await;
        let admin = daemon(&west, Remote::region(north.clone())).await;
        until_all(&admin, State::Blocked).await;
        assert_eq!(admin.why(&[]).await.unwrap()[0].reason, "gap");
        if is_accepted {
            admin.skip(ORDERS, "north", 0, Mode::Guarded).await.unwrap_err();
            admin.skip(ORDERS, "north", 0, Mode::Force).await.unwrap();
        } else {
            assert_eq!(copy(&north, &west, Options::new()).await, 1);
        }
        until_all(&admin, State::Idle).await;
        assert!(admin.status(&[]).await.unwrap().healthy);
    }
}

#[tokio::test(start_paused = true)]
async fn mapping_that_has_sent_nothing_leaves_no_trace() {
    let (west, east) = (region("west"), region("east"));
    publish(&west, "w1").await;
    copy(&west, &east, Options::new()).await;
    let names = NameMap::new(["public/default=dr/west".parse().unwrap()]).unwrap();
    let manager = Manager::new(west.clone());
    let mapped = manager.start(
        ORDERS,
        &Remote::region(east.clone()).map(names),
        Options::new().until_drained(),
    );
    assert!(mapped.unwrap().finished().await.failed.unwrap().contains("use the same mapping"));

    assert!(Admin::new(manager).status(&[]).await.unwrap().healthy);
    publish(&west, "w2").await;
    assert_eq!(copy(&west, &east, Options::new()).await, 1);
    assert_eq!(east.topics().await.unwrap(), [ORDERS]);
}

#[tokio::test(start_paused = true)]
async fn remote_names_a_topic_that_the_restored_region_does_not_know() {
    let (west, east, north) = (region("west"), region("east"), region("north"));
    for remote in [&east, &north] {
        west.publish(QUIET, Message::now("q")).await.unwrap();
        let admin = daemon(&west, Remote::region(remote.clone())).await;
        until_all(&admin, State::Idle).await;
        admin.manager().shutdown().await;
    }
    publish(&west, "w1").await;
    copy(&west, &north, Options::new()).await;

    let west = region("west");
    let (restorer, restore) = (Manager::new(east), Options::new().restore().until_drained());
    restorer.start(QUIET, &Remote::region(west.clone()), restore).unwrap().drained().await.unwrap();
    let sender = Manager::new(west.clone());
    sender
        .start(QUIET, &Remote::region(north.clone()), Options::new())
        .unwrap()
        .drained()
        .await
        .unwrap();
    let admin = Admin::new(Manager::new(north.clone()));
    assert!(
        admin.status(&[]).await.unwrap().warnings.concat().contains("orders: west was restored")
    );

    west.topic(ORDERS).await.unwrap();
    assert!(run(&west, &north, Options::new()).await.failed.is_some());
    let report = Admin::new(sender).verify(ORDERS, "north", &*north, || ()).await.unwrap();
    assert!(report.problems.concat().contains("the source lost data"), "{report:?}");

    copy(&north, &west, restore).await;
    copy(&west, &north, Options::new()).await;
    assert!(admin.status(&[]).await.unwrap().healthy);
}

#[tokio::test(start_paused = true)]
async fn spare_of_an_ended_drill_passes_neither_a_restore_nor_a_comparison() {
    let (west, east, spare) = (region("west"), region("east"), region("spare"));
    let admin = Admin::new(Manager::new(east.clone()));
    publish(&west, "w1").await;
    copy(&west, &east, Options::new()).await;
    copy(&east, &spare, Options::new().restore()).await;
    admin.remove_remote("spare", &[], Mode::Force).await.unwrap();
    publish(&west, "w2").await;
    copy(&west, &east, Options::new()).await;

    let refusal = run(&east, &spare, Options::new().restore()).await.failed.unwrap();
    assert!(refusal.contains("delete the topic there first"), "{refusal}");
    assert_eq!(admin.verify(ORDERS, "spare", &*spare, || ()).await.unwrap().backlog, 1);
}

#[tokio::test(start_paused = true)]
async fn resend_names_a_topic_to_which_only_the_lost_remote_has_published() {
    let (west, east) = (region("west"), region("east"));
    publish(&east, "e1").await;
    copy(&east, &west, Options::new()).await;
    west.publish(QUIET, Message::now("q")).await.unwrap();
    let (manager, remotes) = (Manager::new(west), [east, region("east")].map(Remote::region));
    for east in &remotes {
        for topic in [QUIET, ORDERS] {
            let options = Options::new().until_drained();
            manager.start(topic, east, options).unwrap().finished().await;
        }
    }
    let resent = Admin::new(manager).resend("east", &[], Mode::Force).await.unwrap();
    assert_eq!(resent.changed, [QUIET]);
    assert!(resent.failed[ORDERS].contains("--restore"), "{resent:?}");
}
