//! The binary on a disk: `publish`, `replicate` between directories, and reopening after a kill.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use clap::Parser;
use georepl_benches::binary::{
    Binary, Process, TOPIC, Usage, line_payloads, run, synced_copies, write_lines,
};
use georepl_benches::{
    Failed, Figure, Report, Row, Unit, at_least_one, machine_limits, progress, spread,
};

/// Publishes a file to a default region, which has three replicas, and replicates it to a second one.
///
/// Each command is timed from start to exit. RAW is three parallel synced copies of the file with dd.
/// A round needs disk space for 8 times the payload.
#[derive(Debug, Parser)]
#[command(
    after_help = "Example:\n  cargo build --release -p georepl -p georepl-benches\n  target/release/disk --rounds 1"
)]
struct Arguments {
    /// A directory on the disk to measure
    #[arg(long, value_name = "DIR", default_value = ".")]
    directory: PathBuf,
    /// Size of a payload, in bytes
    #[arg(long, default_value_t = 1024)]
    size: usize,
    /// Messages of a round
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1..))]
    entries: u64,
    /// How often each is measured
    #[arg(long, default_value_t = 3, value_parser = at_least_one)]
    rounds: usize,
    #[command(flatten)]
    binary: Binary,
    /// Print the report as JSON
    #[arg(long)]
    json: bool,
}

fn main() -> Result<(), Failed> {
    let Arguments { directory, size, entries, rounds, binary, json } = Arguments::parse();
    let limits = machine_limits(&[&directory])?;
    let directory = tempfile::tempdir_in(directory)?;
    let [input, west, east] = ["input", "west", "east"].map(|name| directory.path().join(name));
    let payloads = line_payloads(size);
    write_lines(&input, &payloads, entries)?;
    let progress = progress(rounds);
    let (mut raw, mut published, mut replicated, mut reopened) = (vec![], vec![], vec![], vec![]);
    for _ in 0..rounds {
        let mut publish = binary.on(&west, &format!("publish {TOPIC}"))?;
        published.push(run(&mut [publish.arg("--input").arg(&input)], entries)?);
        raw.push(synced_copies(&input, 3, entries)?.sample);
        let mut replicate = binary.on(&west, &format!("replicate {TOPIC}"))?;
        replicated.push(run(&mut [replicate.arg("--to").arg(&east)], entries)?);
        binary.verify(&east, &payloads, entries)?;
        reopened.push(reopen_after_kill(&binary, &west, &input)?.sample.wall.as_nanos() as f64);
        [&west, &east].into_iter().try_for_each(fs::remove_dir_all)?;
        progress.inc(1);
    }
    progress.finish_and_clear();
    let (mut rows, mut figures) = (vec![Row::new("RAW".into(), &raw, &[], &[])], Vec::new());
    let payload_bytes = entries as f64 * size as f64;
    for (name, runs) in [("publish", published), ("replicate", replicated)] {
        let samples: Vec<_> = runs.iter().map(|run| run.sample).collect();
        rows.push(Row::new(name.into(), &samples, &raw, &[]));
        let value = spread(runs.iter().map(|run| run.peak_bytes as f64));
        figures.push(Figure { what: format!("{name}, peak memory"), unit: Unit::Bytes, value });
        let value = spread(runs.iter().map(|run| run.written_bytes as f64 / payload_bytes));
        let what = format!("{name}, bytes written per payload byte");
        figures.push(Figure { what, unit: Unit::Ratio, value });
    }
    let what = "ledger list after kill -9".into();
    figures.push(Figure { what, unit: Unit::Nanoseconds, value: spread(reopened) });
    Report { bench: "disk", rounds, limits, rows, figures }.print(json)?;
    Ok(())
}

/// Kills a publisher in mid-stream, and times the next command that opens the region.
fn reopen_after_kill(binary: &Binary, region: &Path, input: &Path) -> Result<Usage, Failed> {
    let mut publish = binary.on(region, &format!("publish {TOPIC}"))?;
    let mut publisher = Process(publish.stdin(Stdio::piped()).spawn()?);
    let mut stdin = publisher.0.stdin.take().ok_or("the input is piped")?;
    // More than its buffers take, so it is appending when the copy returns.
    io::copy(&mut File::open(input)?.take(32 << 20), &mut stdin)?;
    drop(publisher);
    run(&mut [&mut binary.on(region, "ledger list")?], 1)
}
