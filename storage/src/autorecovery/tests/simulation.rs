//! The shipped daemon against a writer, a recovery, a deletion, a decommission, a second daemon and faults.
//!
//! The oracle checks each change. Once the faults stop, every ledger has to become whole, no marker
//! or lock may remain, and the daemons have to fall idle.

use fastrand::Rng;

use super::cluster::Daemon;
use super::*;

/// What strikes at one metadata request of a repair.
#[derive(Clone, Copy, Debug)]
enum Event {
    Store(Trouble),
    Crash,
    DeleteLedger,
    RecoverLedger,
    KillTarget,
    WipeTarget,
}

/// Who repairs the ledger.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Actor {
    Daemon,
    Decommission,
}

const REMOVE: Decommission = Decommission { dry_run: false, drain: false, delete_cookie: true };

#[tokio::test(start_paused = true)]
async fn every_fault_at_every_step_of_a_repair_ends_whole_and_unlocked() {
    strike_every_step(Actor::Daemon).await;
}

#[tokio::test(start_paused = true)]
async fn every_fault_at_every_step_of_a_decommission_leaves_it_resumable() {
    strike_every_step(Actor::Decommission).await;
}

/// Repeats one repair with each event at each of its metadata requests, for a ledger that records
/// bookie instances and for a Java client's.
async fn strike_every_step(actor: Actor) {
    let troubles = [Trouble::Fail, Trouble::LoseResponse, Trouble::Expire].map(Event::Store);
    let others = [
        Event::Crash,
        Event::DeleteLedger,
        Event::RecoverLedger,
        Event::KillTarget,
        Event::WipeTarget,
    ];
    for event in troubles.into_iter().chain(others) {
        for instances in [true, false] {
            let mut step = 0;
            while Box::pin(strike(actor, instances, event, step)).await {
                step += 1;
            }
            assert!(step > 20, "{event:?} struck at only {step} steps");
        }
    }
}

/// Returns whether the repair had that many steps.
async fn strike(actor: Actor, instances: bool, event: Event, step: usize) -> bool {
    let cluster = Cluster::new(4);
    let ensembles = vec![(0, vec![1, 2, 3]), (8, vec![3, 2, 1])];
    let ledger =
        cluster.ledger(&Spec { ensembles, closed: false, instances, ..Spec::on(&[1, 2, 3]) });
    cluster.kill(3);
    sleep(MINUTE).await;
    let options = Options {
        open_ledger_grace: Duration::from_secs(2),
        check_interval: None,
        ..Options::default()
    };
    let daemon = match actor {
        Actor::Daemon => cluster.daemon_with(options.clone()),
        Actor::Decommission => cluster.spawn(options.clone(), |recovery, stopped| async move {
            // A fault may fail it. The second run below must then succeed.
            let _ = recovery.decommission(&b(3), REMOVE, |_| {}).await;
            let _ = stopped.await;
        }),
    };
    let struck = Arc::new(Notify::new());
    let (mut steps, strike) = (0.., struck.clone());
    daemon.session.script(move |_, key| {
        if !key.ends_with(&ledger.name()) || steps.next() != Some(step) {
            return None;
        }
        strike.notify_one();
        Some(if let Event::Store(trouble) = event {
            trouble
        } else {
            Trouble::Delay(Duration::from_secs(1))
        })
    });
    let has_struck = tokio::time::timeout(MINUTE, struck.notified()).await.is_ok();
    match event {
        Event::Store(_) | Event::Crash => {}
        Event::DeleteLedger => cluster.client().delete(ledger).await.unwrap(),
        Event::RecoverLedger => {
            drop(cluster.client().recover(ledger, &"secret".into()).await.unwrap())
        }
        Event::KillTarget => {
            cluster.kill(4);
            cluster.start(5);
            cluster.start(6);
        }
        Event::WipeTarget => cluster.wipe(4),
    }
    match (actor, event) {
        (_, Event::Crash) => daemon.crash().await,
        (Actor::Decommission, _) => daemon.stop().await,
        (Actor::Daemon, _) => {
            converge(&cluster, &[ledger], vec![daemon]).await;
            return has_struck;
        }
    }
    if actor == Actor::Decommission {
        if cluster.get("cookies/b3").is_some() {
            let (recovery, _) = cluster.session(options.clone());
            let report = recovery.decommission(&b(3), REMOVE, |_| {}).await.unwrap();
            assert_eq!((codes(&report), report.cookie_deleted), (vec![], true));
        }
        let members = cluster.try_metadata(ledger).map(|_| cluster.ensembles(ledger).concat());
        assert!(!members.unwrap_or_default().contains(&3), "the cookie was deleted too early");
    }
    converge(&cluster, &[ledger], vec![cluster.daemon_with(options)]).await;
    has_struck
}

#[test]
fn random_faults_end_with_every_ledger_whole() {
    for_each_seed(10, simulate);
}

#[test]
#[ignore = "thorough: .ci/run"]
fn thorough_random_faults_end_with_every_ledger_whole() {
    for_each_seed(60, simulate);
}

/// `GEOREPL_SEEDS` sets the number of runs, and `GEOREPL_SEED` the first seed.
pub(super) fn for_each_seed(runs: u64, simulate: impl AsyncFn(u64)) {
    let number = |name| std::env::var(name).ok().and_then(|value| value.parse::<u64>().ok());
    let first = number("GEOREPL_SEED").unwrap_or(1);
    for seed in first..first + number("GEOREPL_SEEDS").unwrap_or(runs) {
        fastrand::seed(seed);
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_time().start_paused(true).build().unwrap();
        let run = std::panic::AssertUnwindSafe(|| runtime.block_on(Box::pin(simulate(seed))));
        assert!(std::panic::catch_unwind(run).is_ok(), "repeat it with GEOREPL_SEED={seed}");
    }
}

async fn simulate(seed: u64) {
    let mut rng = Rng::with_seed(seed);
    let cluster = Cluster::new(6);
    let mut ledgers: Vec<_> = (0..5).map(|_| cluster.ledger(&random_spec(&mut rng))).collect();
    let (writer, acknowledged) = cluster.writer(rng.usize(3..=4)).await;
    ledgers.push(writer.id());
    let mut daemons =
        vec![troubled_daemon(&cluster, &mut rng, true), troubled_daemon(&cluster, &mut rng, true)];
    // Only this bookie loses data, so every acknowledged entry keeps a replica.
    let victim = rng.usize(1..=6);
    let mut decommissions = Vec::new();
    for _ in 0..40 {
        let (bookie, ledger) = (rng.usize(1..=6), ledgers[rng.usize(..ledgers.len())]);
        let client = cluster.client();
        match rng.u8(..20) {
            0 | 1 => cluster.kill(victim),
            2 => cluster.wipe(victim),
            3 => cluster.kill(bookie),
            4..=6 => cluster.start(bookie),
            7 => {
                let overloaded = Fault::Answer(BookieError::TooManyRequests);
                let faults = [
                    Fault::LoseRequests,
                    Fault::LoseResponses,
                    Fault::DuplicateResponses,
                    overloaded,
                ];
                cluster.transport.inject(&b(bookie), faults[rng.usize(..faults.len())]);
            }
            8 | 9 => (1..=6).for_each(|bookie| cluster.transport.heal(&b(bookie))),
            10 => {
                daemons.swap_remove(rng.usize(..2)).crash().await;
                daemons.push(troubled_daemon(&cluster, &mut rng, true));
            }
            11 if rng.bool() => {
                drop(tokio::spawn(async move { client.recover(ledger, &"secret".into()).await }))
            }
            12 if ledger != writer.id() && rng.bool() => client.delete(ledger).await.unwrap(),
            13 => {
                let (recovery, session) = cluster.session(Options::default());
                decommissions.push(tokio::spawn(async move {
                    // A running bookie is refused.
                    let _ = recovery.decommission(&b(bookie), REMOVE, |_| {}).await;
                    session.expire();
                }));
            }
            _ => drop(writer.append(vec!["entry".into(); rng.usize(1..10)])),
        }
        let longest = if rng.bool() { 200 } else { 6000 };
        sleep(Duration::from_millis(rng.u64(1..longest))).await;
    }
    for bookie in 1..=6 {
        cluster.transport.heal(&b(bookie));
        if bookie != victim {
            cluster.start(bookie);
        }
    }
    daemons.iter().for_each(|daemon| daemon.session.script(|_, _| None));
    let ended = tokio::time::timeout(60 * MINUTE, futures::future::try_join_all(decommissions));
    ended.await.expect("a decommission always ends").expect("the oracle accepts every change");
    // The writer may have been fenced.
    let _ = writer.close().await;
    for ledger in ledgers.iter().filter(|ledger| cluster.try_metadata(**ledger).is_some()) {
        cluster.client().recover(*ledger, &"secret".into()).await.unwrap();
    }
    // A recovery guarantees only the ack quorum to entries that a crashed writer left.
    sleep(Duration::from_secs(10)).await;
    cluster.recovery().trigger_check().await.unwrap();
    converge(&cluster, &ledgers, daemons).await;
    let LedgerState::Closed(end) = cluster.metadata(writer.id()).state() else {
        panic!("it is closed")
    };
    assert!(EntryId::following(end.last_entry).get() >= acknowledged.count());
}

fn random_spec(rng: &mut Rng) -> Spec {
    let size = rng.usize(2..=4);
    let ensemble = |key| {
        let mut bookies: Vec<_> = (1..=6).collect();
        rng.shuffle(&mut bookies);
        (key, bookies[..size].to_vec())
    };
    let mut ensembles = [0, 7, 20].map(ensemble).to_vec();
    ensembles.truncate(rng.usize(1..=3));
    let (write_quorum, closed) = (rng.usize(2..=size), rng.bool());
    Spec { ensembles, write_quorum, closed, instances: rng.bool(), ..Spec::on(&[]) }
}

pub(super) fn troubled_daemon(cluster: &Cluster, rng: &mut Rng, check_every_entry: bool) -> Daemon {
    let open_ledger_grace = Duration::from_secs(5);
    let daemon =
        cluster.daemon_with(Options { open_ledger_grace, check_every_entry, ..Options::default() });
    let mut rng = rng.fork();
    daemon.session.script(move |_, _| {
        Some(match rng.u8(..200) {
            0..=2 => Trouble::Fail,
            3..=5 => Trouble::LoseResponse,
            6 => Trouble::Expire,
            7 => Trouble::Delay(Duration::from_secs(3)),
            _ => Trouble::Delay(Duration::from_millis(rng.u64(..40))),
        })
    });
    daemon
}

async fn converge(cluster: &Cluster, ledgers: &[LedgerId], daemons: Vec<Daemon>) {
    let is_done =
        |ledger: &LedgerId| cluster.try_metadata(*ledger).is_none() || cluster.is_whole(*ledger);
    let mut quiet = false;
    for _ in 0..60 {
        let before: Vec<_> = daemons.iter().map(|daemon| daemon.session.requests()).collect();
        sleep(Duration::from_secs(10)).await;
        // A poll makes 10 requests.
        quiet = daemons
            .iter()
            .zip(before)
            .all(|(daemon, before)| daemon.session.requests() - before <= 120);
        if quiet && cluster.leftovers().is_empty() && ledgers.iter().all(is_done) {
            break;
        }
    }
    let listed = cluster.recovery().list(|_| {}).await.unwrap();
    let leftovers = cluster.leftovers();
    for daemon in daemons {
        daemon.stop().await;
    }
    assert_eq!((listed, leftovers), (vec![], vec![]));
    assert!(ledgers.iter().all(is_done), "a replica is missing");
    assert!(quiet, "a daemon is still busy");
}
