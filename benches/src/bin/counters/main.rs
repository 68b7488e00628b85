//! Exact counts of what an entry costs, against the ones that are kept in the tree.
//!
//! Each workload runs in a process of its own, on one thread and with a fixed input, for some entries and for twice as
//! many. The difference is the cost of the entries alone: what begins and ends a process is in both. Load on the
//! machine does not change these counts, so they can stand in a gate where times cannot.

mod probe;
mod work;

use std::alloc::System;
use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::path::PathBuf;
use std::process::{Command, ExitCode};

use clap::{Parser, Subcommand};
use comfy_table::presets::ASCII_BORDERS_ONLY_CONDENSED;
use comfy_table::{CellAlignment, Table};
use serde::{Deserialize, Serialize};
use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};

use probe::{Counts, probe};
use work::Work;

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

type Failed = Box<dyn Error + Send + Sync>;

/// Counts what an entry of 1 KiB costs, and compares it with the baselines.
///
/// Instructions and polls of tasks are counted by valgrind's callgrind, copied bytes by its dhat. A count that is more
/// than 2 % above its baseline is a regression. One that is as far below it, has no baseline, or is no longer counted asks
/// for new baselines. The exit status says so of each of them.
#[derive(Debug, Parser)]
#[command(after_help = "Example:\n  cargo run --profile dist -p georepl-benches --bin counters")]
struct Arguments {
    /// Make what was counted the baselines
    #[arg(long)]
    update: bool,
    /// Where the baselines are
    #[arg(long, value_name = "FILE",
        default_value = concat!(env!("CARGO_MANIFEST_DIR"), "/baselines.json"))]
    baselines: PathBuf,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(subcommand)]
    inner: Option<Inner>,
}

#[derive(Debug, Subcommand)]
enum Inner {
    /// Do a piece of work, and tell what it allocated
    #[command(hide = true)]
    Work { work: Work, entries: u64 },
}

/// Counts by the names of what is counted.
type Named = BTreeMap<String, f64>;

/// What is kept in the tree.
#[derive(Serialize, Deserialize)]
struct Baselines {
    tools: Tools,
    /// By the names of the works.
    counts: BTreeMap<String, Named>,
}

/// Counts by others than these may differ without anybody's fault.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Tools {
    rustc: String,
    valgrind: String,
}

/// One count beside its baseline.
#[derive(Serialize)]
struct Compared {
    work: String,
    count: String,
    baseline: Option<f64>,
    now: Option<f64>,
    verdict: Verdict,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Verdict {
    AsBefore,
    Regressed,
    /// The baseline is to be updated, or a later regression up to it would not be seen.
    Improved,
    /// It has no baseline.
    New,
    /// It has a baseline and is not counted.
    Gone,
}

fn main() -> Result<ExitCode, Failed> {
    let arguments = Arguments::parse();
    if let Some(Inner::Work { work, entries }) = arguments.inner {
        let done = work::run(work, entries, ALLOCATOR)?;
        println!("{}", serde_json::to_string(&done)?);
        return Ok(ExitCode::SUCCESS);
    }
    let now = Baselines { tools: Tools::of_this_machine()?, counts: count()? };
    if arguments.update {
        std::fs::write(&arguments.baselines, serde_json::to_string_pretty(&now)? + "\n")?;
    }
    let kept = std::fs::read_to_string(&arguments.baselines);
    let kept = kept
        .map_err(|error| format!("{}: {error}; --update writes it", arguments.baselines.display()));
    let kept: Baselines = serde_json::from_str(&kept?)?;
    if kept.tools != now.tools {
        eprintln!("the baselines are by {:?}, which is not {:?}", kept.tools, now.tools);
    }
    let compared = compare(&kept.counts, &now.counts);
    match arguments.json {
        true => println!("{}", serde_json::to_string_pretty(&compared)?),
        false => println!("{}", table(&compared)),
    }
    Ok(judge(&compared))
}

impl Tools {
    /// The compiler is the one that is installed, which `cargo run` has just built this with.
    fn of_this_machine() -> Result<Self, Failed> {
        let version = |program: &str| -> Result<String, Failed> {
            let output = Command::new(program).arg("--version").output();
            let output = output.map_err(|error| format!("{program} cannot be run: {error}"))?;
            Ok(String::from_utf8(output.stdout)?.trim().to_owned())
        };
        Ok(Self { rustc: version("rustc")?, valgrind: version("valgrind")? })
    }
}

/// What each work costs per entry.
fn count() -> Result<BTreeMap<String, Named>, Failed> {
    let mut counted = BTreeMap::new();
    let [append, publish, backlog, live, logs] =
        probe([Work::Append, Work::Publish, Work::Backlog, Work::Live, Work::Logs])?;
    // Of a backlog only its replication: it had to be published first.
    for (name, costs) in [("append", append), ("publish", publish), ("live", live), ("logs", logs)]
        .into_iter()
        .chain([("backlog", backlog - publish)])
    {
        counted.insert(name.to_owned(), named(costs));
    }
    let rewinds = probe::rewinds_per_burst()?;
    counted.insert("failures".into(), Named::from([("rewinds per burst".into(), rewinds)]));
    Ok(counted)
}

fn named(costs: Counts) -> Named {
    let Counts { instructions, allocations, copied_bytes, polls } = costs;
    let named = [
        ("instructions", instructions),
        ("allocations", allocations),
        ("copied bytes", copied_bytes),
        ("polls", polls),
    ];
    named.map(|(name, count)| (name.to_owned(), round(count))).into()
}

/// To what is worth keeping.
fn round(count: f64) -> f64 {
    (count * 10_000.0).round() / 10_000.0
}

fn compare(
    baselines: &BTreeMap<String, Named>,
    counted: &BTreeMap<String, Named>,
) -> Vec<Compared> {
    let names = |of: &BTreeMap<String, Named>| -> Vec<_> {
        let names =
            of.iter().flat_map(|(work, counts)| counts.keys().map(move |count| (work, count)));
        names.map(|(work, count)| (work.clone(), count.clone())).collect()
    };
    let all: BTreeSet<_> = names(baselines).into_iter().chain(names(counted)).collect();
    all.into_iter()
        .map(|(work, count)| {
            let of = |counts: &BTreeMap<String, Named>| counts.get(&work)?.get(&count).copied();
            let (baseline, now) = (of(baselines), of(counted));
            Compared { verdict: verdict(baseline, now), work, count, baseline, now }
        })
        .collect()
}

fn verdict(baseline: Option<f64>, now: Option<f64>) -> Verdict {
    let (Some(baseline), Some(now)) = (baseline, now) else {
        return if now.is_some() { Verdict::New } else { Verdict::Gone };
    };
    let slack = (baseline * TOLERANCE).max(SLACK);
    match now - baseline {
        more if more > slack => Verdict::Regressed,
        more if more < -slack => Verdict::Improved,
        _ => Verdict::AsBefore,
    }
}

/// Says on standard error what is to be done.
fn judge(compared: &[Compared]) -> ExitCode {
    let mut code = ExitCode::SUCCESS;
    for Compared { work, count, baseline, now, verdict } in compared {
        let advice = match verdict {
            Verdict::AsBefore => continue,
            Verdict::Regressed => "it has become worse",
            Verdict::Improved | Verdict::New | Verdict::Gone => "update the baselines (--update)",
        };
        let (before, now) = (shown(*baseline), shown(*now));
        eprintln!("{work}: {count} per entry was {before} and is {now}: {advice}");
        code = ExitCode::FAILURE;
    }
    code
}

fn shown(count: Option<f64>) -> String {
    count.map_or_else(|| "not counted".to_owned(), |count| count.to_string())
}

fn table(compared: &[Compared]) -> Table {
    let mut table = Table::new();
    table.load_style(ASCII_BORDERS_ONLY_CONDENSED);
    table.set_header(["per entry of 1 KiB", "count", "baseline", "now", "change"]);
    for Compared { work, count, baseline, now, .. } in compared {
        let change = baseline.filter(|baseline| *baseline > 0.0).zip(*now);
        let change = change.map_or_else(String::new, |(baseline, now)| {
            format!("{:+.1} %", (now / baseline - 1.0) * 100.0)
        });
        table.add_row([work, count, &shown(*baseline), &shown(*now), &change]);
    }
    table.column_iter_mut().skip(2).for_each(|column| {
        column.set_cell_alignment(CellAlignment::Right);
    });
    table
}

/// The counts of two runs of one binary differ by less, so a higher one is the program's.
const TOLERANCE: f64 = 0.02;
/// Of what is counted rarely: five in the 10,000 entries.
const SLACK: f64 = 0.0005;

#[cfg(test)]
mod tests {
    use super::*;

    fn verdicts(baselines: &[(&str, f64)], counted: &[(&str, f64)]) -> Vec<(String, Verdict)> {
        let named = |counts: &[(&str, f64)]| -> BTreeMap<String, Named> {
            let counts = counts.iter().map(|(name, count)| ((*name).to_owned(), *count)).collect();
            BTreeMap::from([("work".to_owned(), counts)])
        };
        let compared = compare(&named(baselines), &named(counted));
        let fails = judge(&compared) == ExitCode::FAILURE;
        let is_different = compared.iter().any(|one| one.verdict != Verdict::AsBefore);
        assert_eq!(fails, is_different, "whatever has changed fails");
        compared.into_iter().map(|one| (one.count, one.verdict)).collect()
    }

    #[test]
    fn two_percent_more_or_less_is_a_change_and_what_is_rare_has_some_slack() {
        for (baseline, now, expected) in [
            (1_000.0, 1_020.0, Verdict::AsBefore),
            (1_000.0, 1_020.1, Verdict::Regressed),
            (1_000.0, 980.0, Verdict::AsBefore),
            (1_000.0, 979.9, Verdict::Improved),
            (0.003, 0.0034, Verdict::AsBefore),
            (0.003, 0.0036, Verdict::Regressed),
            (0.003, 0.0024, Verdict::Improved),
            (0.0, 0.1, Verdict::Regressed),
        ] {
            let found = verdicts(&[("polls", baseline)], &[("polls", now)]);
            assert_eq!(found, [("polls".to_owned(), expected)], "{baseline} to {now}");
        }
    }

    #[test]
    fn a_count_that_comes_or_goes_is_a_change() {
        let found = verdicts(&[("old", 1.0), ("same", 1.0)], &[("new", 1.0), ("same", 1.0)]);
        let expected = [("new", Verdict::New), ("old", Verdict::Gone), ("same", Verdict::AsBefore)];
        assert_eq!(found, expected.map(|(name, verdict)| (name.to_owned(), verdict)));
    }
}
