//! What topics cost that nobody uses: how long they take to open, what they keep in memory, and what they do.
//!
//! One process begins a region with topics that hold one message each and closes it. Another one opens the region, then
//! every topic, and looks at itself (`/proc/self`, so on Linux) while nothing happens.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::Parser;
use cpu_time::ProcessTime;
use futures::{StreamExt, TryStreamExt, stream};
use georepl::Region;
use georepl::replicator::EmbeddedTopics;
use georepl::replicator::message::{MessageMetadata, compose};
use georepl_benches::{Failed, Figure, Report, Switches, Unit, machine_limits, resident_bytes};

/// Topics that are opened at once: enough to fill every commit.
const AT_ONCE: usize = 64;

/// Opens a region of topics that nobody uses, and watches them do nothing.
///
/// The processor time of a process and its memory are what Linux says of it.
#[derive(Debug, Parser)]
#[command(
    after_help = "Example:\n  cargo run --release -p georepl-benches --bin topics -- --topics 1000"
)]
struct Arguments {
    /// How many topics
    #[arg(long, value_name = "N", default_value_t = 10_000)]
    topics: usize,
    /// How long to watch them do nothing
    #[arg(long, value_name = "SECONDS", default_value_t = 10)]
    idle: u64,
    /// Where the region is begun; one that is there is measured as it is [default: a directory that is deleted]
    #[arg(long, value_name = "DIR")]
    directory: Option<PathBuf>,
    /// Print the report as JSON
    #[arg(long)]
    json: bool,
    /// Begin the region and end
    #[arg(long, hide = true)]
    begin: bool,
}

#[tokio::main]
async fn main() -> Result<(), Failed> {
    let arguments = Arguments::parse();
    let temporary = tempfile::tempdir()?;
    let directory = arguments.directory.clone().unwrap_or_else(|| temporary.path().join("region"));
    if arguments.begin {
        return begin(&directory, arguments.topics).await;
    }
    let mut figures = Vec::new();
    let begun = Instant::now();
    if !directory.exists() {
        let topics = arguments.topics.to_string();
        let status = Command::new(std::env::current_exe()?)
            .args(["--begin", "--topics", &topics, "--directory"])
            .arg(&directory)
            .status()?;
        if !status.success() {
            return Err("the region could not be begun".into());
        }
        figures.push(elapsed("begun, with a message in each topic, in", begun));
    }
    let limits = machine_limits(&[&directory])?;
    figures.append(&mut measure(&directory, arguments.idle).await?);
    let rows = Vec::new();
    Report { bench: "topics", rounds: 1, limits, rows, figures }.print(arguments.json)?;
    Ok(())
}

fn name(n: usize) -> String {
    format!("persistent://public/default/topic-{n:06}")
}

async fn begin(directory: &Path, topics: usize) -> Result<(), Failed> {
    let region = Region::open(directory).await?;
    let begun = stream::iter(0..topics).map(async |n| {
        let topic = region.topic(&name(n)).await.map_err(|error| error.to_string())?;
        let message = compose(&MessageMetadata::default(), b"the only one");
        topic.publish(message).await.map(drop).map_err(|error| error.to_string())
    });
    begun.buffer_unordered(AT_ONCE).try_collect::<()>().await?;
    region.close().await?;
    Ok(())
}

async fn measure(directory: &Path, idle_seconds: u64) -> Result<Vec<Figure>, Failed> {
    let mut figures = Vec::new();
    let disk_bytes = fs::read_dir(directory)?
        .map(|file| file?.metadata().map(|metadata| metadata.len()))
        .sum::<Result<u64, _>>()?;
    figures.push(Figure::once("files", Unit::Bytes, disk_bytes as f64));
    let begun = Instant::now();
    let region = Region::open(directory).await?;
    figures.push(elapsed("region opened in", begun));
    let names = region.topics().await?;
    figures.push(Figure::once("topics", Unit::Number, names.len() as f64));
    let before = resident_bytes()?;

    let begun = Instant::now();
    let opening = stream::iter(&names).map(|name| region.topic(name));
    let opened = opening.buffer_unordered(AT_ONCE).try_collect::<Vec<_>>();
    let opened = opened.await.map_err(|error: Arc<str>| error.to_string())?;
    figures.push(elapsed("all topics opened in", begun));
    // What an opening leaves to do has been done.
    tokio::time::sleep(SETTLE).await;
    let with_topics = resident_bytes()?;
    let of_one = with_topics.saturating_sub(before) as f64 / opened.len().max(1) as f64;
    for (what, bytes) in [
        ("memory before the topics were opened", before as f64),
        ("memory with all of them open", with_topics as f64),
        ("memory of an idle topic", of_one),
    ] {
        figures.push(Figure::once(what, Unit::Bytes, bytes));
    }

    let (cpu, switches) = (ProcessTime::now(), Switches::now()?);
    tokio::time::sleep(Duration::from_secs(idle_seconds)).await;
    let (cpu, switches) = (cpu.elapsed().as_nanos() as f64, switches.since()? as f64);
    let what = format!("processor time of all threads in {idle_seconds} s without work");
    figures.push(Figure::once(what, Unit::Nanoseconds, cpu));
    let what = format!("times a thread went to sleep in these {idle_seconds} s");
    figures.push(Figure::once(what, Unit::Number, switches));

    drop(opened);
    let begun = Instant::now();
    region.close().await?;
    figures.push(elapsed("region closed in", begun));
    Ok(figures)
}

fn elapsed(what: &str, begun: Instant) -> Figure {
    Figure::once(what, Unit::Nanoseconds, begun.elapsed().as_nanos() as f64)
}

/// How long an opening may have something left to do.
const SETTLE: Duration = Duration::from_secs(5);
