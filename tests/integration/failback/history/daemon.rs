//! A daemon's remote is restored from a backup. One `resend` must make it whole.

use georepl::manager::State;

use super::super::reports::{daemon, until_all};
use super::super::standby::{Backup, STANDBY, Standby};
use super::*;

/// What the replications are doing when their remote returns.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Situation {
    Connected,
    Idle,
    BackingOff,
    Paused,
    Stopped,
}

impl World {
    pub(super) async fn restore_standby(&mut self) {
        use Situation::*;
        self.follow_advice().await;
        let situation = self.random.choice([Connected, Idle, BackingOff, Paused, Stopped]).unwrap();
        let (is_current, is_late) = (self.random.u8(..4) > 0, self.random.bool());
        println!(
            "standby: {situation:?}, lists watermarks: {is_current}, late operator: {is_late}"
        );
        let standby = Standby::new(is_current);
        let remote = standby.remote();
        let mut admin = daemon(&self.regions["a"], remote.clone()).await;
        self.feed(&admin).await;
        let backup = if self.random.u8(..4) > 0 { standby.backup() } else { Backup::default() };
        self.feed(&admin).await;
        let mut expected = self.at_standby(&standby).await;

        match situation {
            Connected => {}
            Idle => until_all(&admin, State::Idle).await,
            BackingOff => {
                standby.stop();
                self.publish("a", BUSY).await;
                expected[0].extend(self.published - 2..=self.published);
                let has_waited = |it: &georepl::manager::Replication| {
                    it.why().is_some_and(|why| why.since.as_secs() > 200)
                };
                until(|| admin.manager().replications().iter().any(has_waited)).await;
            }
            Paused => drop(admin.pause_remote(STANDBY, &[]).await.unwrap()),
            Stopped => admin.manager().shutdown().await,
        }
        standby.restore(&backup).await;
        if is_late && situation != Stopped {
            let noticed =
                tokio::time::timeout(Duration::from_secs(5), until_all(&admin, State::Blocked));
            noticed.await.expect("the daemon asks on the new connection");
            self.trim("a").await;
        }

        let resent = admin.resend(STANDBY, &[], Mode::Force).await.unwrap();
        assert_eq!(resent.changed, TOPICS, "{resent:?}");
        match situation {
            Paused => drop(admin.resume_remote(STANDBY, &[]).await.unwrap()),
            Stopped => admin = daemon(&self.regions["a"], remote).await,
            Connected | Idle | BackingOff => {}
        }
        until_all(&admin, State::Idle).await;
        assert_eq!(self.at_standby(&standby).await, expected);
        admin.manager().shutdown().await;
        admin.remove_remote(STANDBY, &[], Mode::Force).await.unwrap();
    }

    /// Afterwards no cursor of the source holds the new messages back.
    async fn feed(&mut self, daemon: &Admin) {
        for topic in [TOPICS, TOPICS].concat() {
            self.publish("a", topic).await;
            for (from, to) in self.topology.links() {
                self.replicate(from, to, topic).await;
            }
        }
        daemon.manager().drained().await.unwrap();
    }

    async fn at_standby(&mut self, standby: &Standby) -> [Vec<u64>; 2] {
        self.regions.insert(STANDBY.into(), standby.region());
        [self.stored(STANDBY, TOPICS[0]).await, self.stored(STANDBY, TOPICS[1]).await]
    }
}
