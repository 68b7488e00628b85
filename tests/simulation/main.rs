//! Whole ledger clients on bookies, a network and a metadata store with faults, from one seed each.
//!
//! Every seed is a world: sizes, bookies, a writer, recoverers, readers, and misfortunes for a while. Then nothing
//! fails any more, everything must come to an end, and an oracle that has watched from outside compares. Time is
//! virtual, and one thread runs it all, so that a seed is the same story each time.
//!
//! `GEOREPL_SEEDS=20000` runs as many seeds, `GEOREPL_FIRST_SEED=7` starts elsewhere; a failure prints the command
//! that plays the one seed again with all it did.

#![expect(unreachable_pub, reason = "a test's modules are read here, not exported")]

mod misfortunes;
mod network;
mod oracle;
mod run;
mod store;
mod weather;

use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use oracle::Counts;
use run::{Assumption, Report, Violation, noticing_panics, run};
use weather::Log;

/// Enough for each way to lose an entry.
const CANARY_SEEDS: u64 = 300;

fn setting(name: &str) -> Option<u64> {
    let value = std::env::var(name).ok()?;
    Some(value.parse().unwrap_or_else(|_| panic!("{name} must be a number, not {value:?}")))
}

/// Runs seeds on all cores; the reports, and what was violated.
fn run_all(first: u64, count: u64) -> (Vec<Report>, Vec<Violation>) {
    let next = AtomicU64::new(first);
    let work = || {
        let (mut reports, mut violations) = (Vec::new(), Vec::new());
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= first + count {
                return (reports, violations);
            }
            match run(seed, Assumption::Kept, Log::Digest) {
                Ok(report) => reports.push(report),
                Err(violation) => violations.push(violation),
            }
        }
    };
    let threads = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| {
        let workers: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
        let results =
            workers.into_iter().map(|worker| worker.join().expect("a run does not panic"));
        let (reports, violations): (Vec<_>, Vec<_>) = results.unzip();
        (reports.concat(), violations.concat())
    })
}

#[test]
fn nothing_acknowledged_is_lost_or_invented_whatever_fails() {
    simulate(100);
}

#[test]
#[ignore = "thorough: .ci/run"]
fn thorough_nothing_acknowledged_is_lost_or_invented_whatever_fails() {
    simulate(500);
}

fn simulate(seeds: u64) {
    let first = setting("GEOREPL_FIRST_SEED").unwrap_or(0);
    let count = setting("GEOREPL_SEEDS").unwrap_or(seeds);
    let (reports, violations) = run_all(first, count);
    if !violations.is_empty() {
        let shown: Vec<_> = violations.iter().take(10).map(ToString::to_string).collect();
        panic!("{} of {count} seeds\n{}", violations.len(), shown.join("\n"));
    }
    let sum = |of: fn(&Counts) -> u64| reports.iter().map(|report| of(&report.counts)).sum::<u64>();
    let events: u64 = reports.iter().map(|report| report.trace.1).sum();
    println!(
        "{count} seeds from {first}: {events} events, {} entries appended, {} acknowledged, {} read, {} ensemble changes, {} recoveries, {} closed by their writer, {} lengths too low, {} copies damaged, {} requests refused, {} sessions lost",
        sum(|c| c.appended),
        sum(|c| c.acknowledged),
        sum(|c| c.entries_read),
        sum(|c| c.ensemble_changes),
        sum(|c| c.recoveries),
        sum(|c| c.closed_by_writer),
        sum(|c| c.lengths_too_low),
        sum(|c| c.copies_damaged),
        sum(|c| c.requests_refused),
        sum(|c| c.sessions_lost),
    );
    // A world in which nothing happens proves nothing.
    assert!(sum(|c| c.acknowledged) > count * 5);
    assert!(sum(|c| c.ensemble_changes) > count / 10);
    assert!(sum(|c| c.recoveries) > count);
    assert!(sum(|c| c.closed_by_writer) > count / 20);
    assert!(sum(|c| c.copies_damaged) > count / 10);
    assert!(sum(|c| c.requests_refused) > count);
    assert!(sum(|c| c.sessions_lost) > count);
}

#[test]
fn the_same_seed_is_the_same_story() {
    let mut traces = Vec::new();
    for seed in 0..20 {
        let told = run(seed, Assumption::Kept, Log::Digest);
        assert_eq!(run(seed, Assumption::Kept, Log::Digest), told, "seed {seed}");
        traces.extend(told.map(|report| report.trace));
    }
    traces.sort_unstable();
    traces.dedup();
    assert_eq!(traces.len(), 20, "another seed is another story");
}

/// The canary: if bookies forget what they promised, entries are lost, and each rule about that must notice.
#[test]
fn bookies_that_forget_under_their_identity_are_noticed() {
    let mut missing = vec!["S4", "S5", "S6"];
    for seed in 0..CANARY_SEEDS {
        let Err(violation) = run(seed, Assumption::Broken, Log::Digest) else { continue };
        missing.retain(|rule| !violation.what.starts_with(rule));
        if missing.is_empty() {
            return;
        }
    }
    panic!("{CANARY_SEEDS} worlds of amnesia, and nothing about {missing:?}");
}

#[test]
fn a_panic_in_a_run_is_a_violation_also_in_a_task_that_nobody_waits_for() {
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    let what = noticing_panics(|| {
        runtime.block_on(async {
            drop(tokio::spawn(async { panic!("planted in a task") }));
            tokio::task::yield_now().await;
            Ok(())
        })
    });
    assert!(what.expect_err("it panicked").contains("planted in a task"));
    let what = noticing_panics::<()>(|| panic!("planted in the run"));
    assert!(what.expect_err("it panicked").contains("planted in the run"));
    assert_eq!(noticing_panics(|| Ok(7)), Ok(7), "a panic is of the run that it was in");
}

#[test]
fn a_violation_names_its_seed_and_the_command_that_plays_it_again() {
    let violation = Violation { seed: 7, what: "S4: lost".into() };
    assert_eq!(
        violation.to_string(),
        "seed 7: S4: lost\n  replay: GEOREPL_SEED=7 cargo test -p georepl-tests --test simulation -- --exact one_seed --ignored --nocapture"
    );
}

#[test]
#[ignore = "plays the one seed of GEOREPL_SEED again, with all it did"]
fn one_seed() {
    let seed = setting("GEOREPL_SEED").expect("GEOREPL_SEED names the seed");
    match run(seed, Assumption::Kept, Log::Show) {
        Ok(report) => println!("{report:?}"),
        Err(violation) => panic!("{violation}"),
    }
}
