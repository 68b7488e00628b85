//! Keeps a standby through several failovers and returns, with applications and operators that a seed picks.
//!
//! At a random moment the test asks `status` whether the standby is ready. An operator follows the printed commands
//! until it is. The primary is then killed, and the official client counts what each subscription gets after the
//! failover. A "ready" that this count contradicts fails the test, and so does a pair that never becomes ready.
//!
//! Each seed is one tenant with its own daemons. Up to ten share the clusters' disasters, which the first of them picks.
//! `GEOREPL_SEED` is the first seed, and `GEOREPL_SEEDS` their number.

mod tenant;

use std::panic::{AssertUnwindSafe, catch_unwind};

use fastrand::Rng;

use self::tenant::Tenant;
use super::roles::with_tokens;
use crate::real::Clusters;

const NAMES: [&str; 2] = ["west", "east"];
const SEEDS_PER_HISTORY: usize = 10;

struct History<'a> {
    clusters: &'a Clusters,
    rng: Rng,
    /// Those that have not failed.
    tenants: Vec<Tenant<'a>>,
    failed: Vec<u64>,
    /// The index of the cluster that has the applications.
    primary: usize,
}

impl<'a> History<'a> {
    /// The tenants act at the same time, because they mostly wait for their daemons.
    fn each(&mut self, act: impl Fn(&mut Tenant<'a>) + Sync) {
        let has_passed = std::thread::scope(|scope| {
            let act = &act;
            let threads = Vec::from_iter(self.tenants.iter_mut().map(|tenant| {
                scope.spawn(move || catch_unwind(AssertUnwindSafe(|| act(tenant))).is_ok())
            }));
            Vec::from_iter(threads.into_iter().map(|thread| thread.join().unwrap()))
        });
        for (tenant, has_passed) in std::mem::take(&mut self.tenants).into_iter().zip(has_passed) {
            match has_passed {
                true => self.tenants.push(tenant),
                false => self.failed.push(tenant.report_failure()),
            }
        }
    }

    fn run(&mut self, command: &str, cluster: usize) {
        self.clusters.servers.run(&[command, NAMES[cluster]]);
        self.each(|tenant| tenant.note(format!("{command} {}", NAMES[cluster])));
    }

    fn lose_the_standby(&mut self) {
        self.run("kill", 1 - self.primary);
        self.each(|tenant| assert!(!tenant.ask().is_ready, "a dead standby is ready"));
        self.run("start", 1 - self.primary);
    }

    /// The old primary returns, and becomes the standby.
    fn disaster(&mut self, is_rebuilt: bool) {
        self.each(Tenant::work_until_disaster);
        let lost = self.primary;
        self.run("kill", lost);
        self.primary = 1 - lost;
        self.each(Tenant::fail_over);
        if is_rebuilt {
            for data in ["bookie", "zookeeper"] {
                let path = self.clusters.servers.path(&format!("cluster/{}/{data}", NAMES[lost]));
                std::fs::remove_dir_all(path).unwrap();
            }
        }
        self.run("start", lost);
        self.each(|tenant| tenant.protect(is_rebuilt));
    }

    fn play(&mut self, disasters: u32) {
        for _ in 0..disasters {
            if disasters > 2 && self.rng.u32(..4) == 0 {
                self.lose_the_standby();
            }
            let is_rebuilt = self.rng.bool();
            self.disaster(is_rebuilt);
            if self.rng.bool() {
                self.primary = 1 - self.primary;
                self.each(Tenant::switch_back);
            }
        }
    }
}

fn play_seeds(version: &str, default_count: u64, disasters: u32) {
    let count =
        std::env::var("GEOREPL_SEEDS").map_or(default_count, |count| count.parse().unwrap());
    let seeds = Vec::from_iter((0..count).map(|index| georepl_tests::seed().wrapping_add(index)));
    let mut failed = Vec::new();
    for seeds in seeds.chunks(SEEDS_PER_HISTORY) {
        let clusters = &with_tokens(version, version, "--heap 512");
        let tenants = seeds.iter().map(|seed| Tenant::new(clusters, *seed)).collect();
        let mut history = History {
            clusters,
            rng: Rng::with_seed(!seeds[0]),
            tenants,
            failed: Vec::new(),
            primary: 0,
        };
        history.play(disasters);
        failed.append(&mut history.failed);
    }
    assert_eq!(failed, [0; 0], "these seeds have failed");
}

#[test]
fn ready_standby_delivers_what_the_primary_would() {
    play_seeds("4.2.4", 2, 2);
}

#[test]
#[ignore = "slow: .ci/full servers"]
fn standby_of_a_rebuilt_primary_passes_comparisons_and_a_drill() {
    let (clusters, seed) = (&with_tokens("4.2.4", "4.2.4", "--heap 512"), georepl_tests::seed());
    let tenants = vec![Tenant::new(clusters, seed)];
    let mut history =
        History { clusters, rng: Rng::with_seed(seed), tenants, failed: Vec::new(), primary: 0 };
    history.each(Tenant::age_the_primary);
    history.disaster(true);
    history.primary = 0;
    history.each(Tenant::switch_back);
    history.each(Tenant::drill);
    history.disaster(false);
    assert_eq!(history.failed, [0; 0], "these seeds have failed");
}

#[test]
#[ignore = "slow: .ci/full standbys"]
fn ready_standby_delivers_what_the_primary_would_in_50_histories_on_4_0() {
    play_seeds("4.0.7", 50, 3);
}

#[test]
#[ignore = "slow: .ci/full standbys"]
fn ready_standby_delivers_what_the_primary_would_in_50_histories_on_4_2() {
    play_seeds("4.2.4", 50, 3);
}
