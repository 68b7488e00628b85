//! What `replicate --all` costs for many small topics, and again when it has nothing to send.

use std::path::{Path, PathBuf};

use clap::Parser;
use futures::{StreamExt, TryStreamExt, stream};
use georepl::{Message, Region};
use georepl_benches::binary::{Binary, run};
use georepl_benches::{
    Failed, Figure, Report, Row, Unit, at_least_one, machine_limits, progress, spread,
};

const CONCURRENT_TOPICS: usize = 256;
const MESSAGES: usize = 5;

/// Replicates many topics to a second directory, and then times the same command against status.
///
/// The report's entries are topics, and its peer is status.
#[derive(Debug, Parser)]
#[command(
    after_help = "Example:\n  cargo build --release -p georepl -p georepl-benches\n  target/release/unchanged"
)]
struct Arguments {
    /// A directory on the disk to measure
    #[arg(long, value_name = "DIR", default_value = ".")]
    directory: PathBuf,
    /// Topics, with five short messages each
    #[arg(long, default_value_t = 3_000, value_parser = clap::value_parser!(u64).range(1..))]
    topics: u64,
    /// How often each is measured
    #[arg(long, default_value_t = 5, value_parser = at_least_one)]
    rounds: usize,
    #[command(flatten)]
    binary: Binary,
    /// Print the report as JSON
    #[arg(long)]
    json: bool,
}

fn main() -> Result<(), Failed> {
    let Arguments { directory, topics, rounds, binary, json } = Arguments::parse();
    let limits = machine_limits(&[&directory])?;
    let directory = tempfile::tempdir_in(directory)?;
    let [west, east] = ["west", "east"].map(|name| directory.path().join(name));
    tokio::runtime::Runtime::new()?.block_on(fill(&west, topics))?;
    let mut replicate = binary.on(&west, "replicate --all")?;
    let first = run(&mut [replicate.arg("--to").arg(&east)], topics)?;

    let progress = progress(rounds);
    let (mut status, mut runs) = (Vec::new(), Vec::new());
    for _ in 0..rounds {
        status.push(run(&mut [&mut binary.on(&west, "status")?], topics)?.sample);
        runs.push(run(&mut [&mut replicate], topics)?);
        progress.inc(1);
    }
    progress.finish_and_clear();

    let samples = Vec::from_iter(runs.iter().map(|run| run.sample));
    let rows = vec![
        Row::new("first replicate".into(), &[first.sample], &[], &[]),
        Row::new("status".into(), &status, &[], &[]),
        Row::new("replicate".into(), &samples, &[], &status),
    ];
    let value = spread(runs.iter().map(|run| run.written_bytes as f64));
    let figures = vec![
        Figure::once("first replicate, bytes written", Unit::Bytes, first.written_bytes as f64),
        Figure { what: "replicate, bytes written".into(), unit: Unit::Bytes, value },
    ];
    Report { bench: "unchanged", rounds, limits, rows, figures }.print(json)?;
    Ok(())
}

async fn fill(directory: &Path, topics: u64) -> Result<(), Failed> {
    let region = Region::open(directory).await?;
    let publish = async |number: u64| {
        let topic = format!("persistent://public/default/bench-{number}");
        for _ in 0..MESSAGES {
            region.publish(&topic, Message::now("message")).await?;
        }
        Ok::<_, georepl::Error>(())
    };
    let published = stream::iter(0..topics).map(publish).buffer_unordered(CONCURRENT_TOPICS);
    published.try_collect::<()>().await?;
    Ok(region.close().await?)
}
