//! What befalls bookies and ZooKeeper.

use std::time::{Duration, Instant};

use fastrand::Rng;
use georepl_tests::proxy::Request;

use super::{BOOKIES, Crew, PATIENCE, Site};

/// A fault, from its beginning to its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// A bookie is killed and started again.
    Killed,
    /// A bookie stands still and goes on.
    Paused,
    /// A bookie is started again so that it takes no entries.
    ReadOnly,
    /// Nothing that a bookie writes arrives on its disk.
    DiskFailed,
    /// One bookie is killed while another one stands still: what has both in its write set has to wait.
    TwoAtOnce,
    /// ZooKeeper stands still for longer than any session lasts.
    ZooKeeperPaused,
    /// ZooKeeper is killed and started again.
    ZooKeeperKilled,
    /// The clients here do not reach ZooKeeper.
    CutOff,
    /// A bookie is killed, and nobody can note who takes its place before ZooKeeper goes on.
    KilledWhileZooKeeperIsPaused,
    /// A change of a record is made, and the connection ends before that is told.
    AnswerLost,
    /// The connection ends before a change of a record arrives.
    ChangeLost,
}

impl Fault {
    pub(super) const ALL: [Self; 11] = [
        Self::Killed,
        Self::Paused,
        Self::ReadOnly,
        Self::DiskFailed,
        Self::TwoAtOnce,
        Self::ZooKeeperPaused,
        Self::ZooKeeperKilled,
        Self::CutOff,
        Self::KilledWhileZooKeeperIsPaused,
        Self::AnswerLost,
        Self::ChangeLost,
    ];

    pub(super) async fn befall(self, site: &Site, crew: &mut Crew, rng: &mut Rng) {
        let bookie = rng.usize(1..=BOOKIES);
        let other = 1 + (bookie + rng.usize(0..BOOKIES - 1)) % BOOKIES;
        let hold = Duration::from_millis(rng.u64(500..=8_000));
        let on = |command: &str| site.run(command, Some(bookie));
        // Three of a ledger's four bookies are left, and two are enough.
        let without_it = format!("{self:?}: without bookie {bookie}");
        match self {
            Self::Killed => {
                on("kill-bookie");
                crew.gets_on(site, Some(bookie), &without_it).await;
                tokio::time::sleep(hold).await;
                on("start-bookie");
            }
            Self::Paused => {
                on("pause-bookie");
                crew.gets_on(site, Some(bookie), &without_it).await;
                tokio::time::sleep(hold).await;
                on("resume-bookie");
            }
            Self::ReadOnly => {
                on("kill-bookie");
                let command = ["start-bookie", &bookie.to_string(), "--readOnly"];
                tokio::task::block_in_place(|| site.rig.run(&command));
                crew.gets_on(site, Some(bookie), &without_it).await;
                tokio::time::sleep(hold).await;
                on("stop-bookie");
                on("start-bookie");
            }
            Self::DiskFailed => {
                on("fail-disk");
                crew.gets_on(site, Some(bookie), &without_it).await;
                tokio::time::sleep(hold).await;
                // It may have ended by itself.
                on("stop-bookie");
                on("start-bookie");
            }
            Self::TwoAtOnce => {
                on("kill-bookie");
                site.run("pause-bookie", Some(other));
                tokio::time::sleep(hold).await;
                site.run("resume-bookie", Some(other));
                on("start-bookie");
            }
            Self::ZooKeeperPaused => {
                site.run("pause-zookeeper", None);
                tokio::time::sleep(LONGEST_SESSION + hold / 2).await;
                site.run("resume-zookeeper", None);
            }
            Self::ZooKeeperKilled => {
                site.run("kill-zookeeper", None);
                tokio::time::sleep(hold).await;
                site.run("start-zookeeper", None);
            }
            Self::CutOff => {
                site.proxy.cut();
                tokio::time::sleep(hold * 2).await;
                site.proxy.mend();
            }
            Self::KilledWhileZooKeeperIsPaused => {
                site.run("pause-zookeeper", None);
                on("kill-bookie");
                tokio::time::sleep(hold).await;
                site.run("resume-zookeeper", None);
                crew.gets_on(site, Some(bookie), &without_it).await;
                on("start-bookie");
            }
            Self::AnswerLost | Self::ChangeLost => {
                match self {
                    Self::AnswerLost => site.proxy.lose_answer_to(Request::SetData),
                    _ => site.proxy.lose(Request::SetData),
                }
                // Whoever takes its place is noted. If no ledger has it, the next one that is closed is.
                on("kill-bookie");
                let begun = Instant::now();
                while !site.proxy.has_lost_it() {
                    assert!(begun.elapsed() < PATIENCE, "{self:?}: no record changes");
                    crew.gets_on(site, Some(bookie), &without_it).await;
                }
                crew.gets_on(site, Some(bookie), &without_it).await;
                on("start-bookie");
            }
        }
    }
}

/// Those of the bookies and the clients last 10 s; the server looks for ends from time to time.
pub(super) const LONGEST_SESSION: Duration = Duration::from_secs(12);
