//! The memory and the fairness of a manager with many topics.

use std::alloc::System;
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use bytes::Bytes;
use clap::{Parser, ValueEnum};
use futures::{StreamExt, TryStreamExt, stream};
use georepl::cursor::Offset;
use georepl::manager::{Options, Remote, Rule, Rules, State};
use georepl::replicator::{
    EmbeddedTopic, EmbeddedTopics, OpenError, OpenedSession, Opening, Outgoing, Prepared,
    RemoteProducer, RemoteSession, SessionEvents,
};
use georepl::{Manager, Region};
use georepl_benches::{
    Copies, Failed, Figure, Report, Storage, Unit, at_least_one, composed, lane_name,
    machine_limits, payloads, percentile, publish, region, resident_bytes, spread, verify,
};
use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};
use tokio::time::sleep;

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// Measures one manager that replicates between regions in memory.
///
/// Memory is the growth of this process since all topics were created and filled, so it includes the
/// remotes' side. The bytes of the messages that the remotes store are subtracted.
#[derive(Debug, Parser)]
#[command(after_help = "\
Examples:
  cargo run --release -p georepl-benches --bin manager -- dead
  cargo run --release -p georepl-benches --bin manager -- idle --topics 1000")]
struct Arguments {
    scenario: Scenario,
    /// Topics, for `idle` and `dead`
    #[arg(long, value_name = "N", default_value_t = 10_000, value_parser = at_least_one)]
    topics: usize,
    /// Entries per topic, for `dead`
    #[arg(long, value_name = "N", default_value_t = 8)]
    entries: u64,
    /// Payload bytes, for `dead` and `quiet`
    #[arg(long, value_name = "BYTES", default_value_t = 4_096, value_parser = at_least_one)]
    size: usize,
    /// The backlog in MiB, for `quiet`
    #[arg(long, value_name = "MIB", default_value_t = 1_024)]
    backlog: u64,
    /// The memory budget in MiB
    #[arg(long, value_name = "MIB", default_value_t = 256)]
    budget: u64,
    /// The idle timeout in milliseconds
    #[arg(long, value_name = "MS", default_value_t = 200)]
    idle_timeout: u64,
    /// Pairs of runs, for `dead`
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = at_least_one)]
    rounds: usize,
    /// Print the report as JSON
    #[arg(long)]
    json: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Scenario {
    /// The memory of idle replications to three remotes
    Idle,
    /// Memory and throughput when one of three remotes accepts sessions and confirms nothing
    Dead,
    /// The lag of a topic with 200 messages per second, while another topic's backlog is drained
    Quiet,
}

const REMOTES: [&str; 3] = ["east", "north", "south"];
const IDLE_BYTES_TARGET: f64 = 12_000.0;
const POLL: Duration = Duration::from_millis(100);
/// A remote closes its own cursor one second after the last session.
const SETTLE: Duration = Duration::from_secs(3);

#[tokio::main]
async fn main() -> Result<(), Failed> {
    let arguments = Arguments::parse();
    let (rounds, figures) = match arguments.scenario {
        Scenario::Idle => (1, idle(&arguments).await?),
        Scenario::Dead => (arguments.rounds, dead(&arguments).await?),
        Scenario::Quiet => (1, quiet(&arguments).await?),
    };
    // Last, because it frees large buffers that the replications would reuse unnoticed.
    let limits = machine_limits(&[])?;
    Ok(Report { bench: "manager", rounds, limits, rows: Vec::new(), figures }
        .print(arguments.json)?)
}

async fn idle(arguments: &Arguments) -> Result<Vec<Figure>, Failed> {
    let run = run(arguments, &[b"the only one"[..].into()], 1, false).await?;
    let each = |bytes: f64| bytes / (arguments.topics * REMOTES.len()) as f64;
    Ok(vec![
        Figure::once("allocated per idle replication", Unit::Bytes, each(run.settled.allocated)),
        Figure::once("of that, freed by the shutdown", Unit::Bytes, each(run.freed_by_shutdown)),
        Figure::once("resident per idle replication", Unit::Bytes, each(run.settled.resident)),
        Figure::once("target", Unit::Bytes, IDLE_BYTES_TARGET),
        Figure::once("one snapshot of all", Unit::Nanoseconds, run.snapshot.as_nanos() as f64),
    ])
}

async fn dead(arguments: &Arguments) -> Result<Vec<Figure>, Failed> {
    let (payloads, mut pairs) = (payloads(arguments.size), Vec::new());
    for round in 0..arguments.rounds {
        let dead_first = round % 2 == 0;
        let first = run(arguments, &payloads, arguments.entries, dead_first).await?;
        let second = run(arguments, &payloads, arguments.entries, !dead_first).await?;
        pairs.push(if dead_first { (first, second) } else { (second, first) });
    }
    let replications = (arguments.topics * REMOTES.len()) as f64;
    let target = (arguments.budget << 20) as f64 + IDLE_BYTES_TARGET * replications;
    let entries = 2.0 * arguments.topics as f64 * arguments.entries as f64;
    let over_rounds = |what: &str, unit, value: &dyn Fn(f64, f64) -> f64| {
        let values = pairs.iter().map(|(dead, healthy)| value(dead.seconds, healthy.seconds));
        Figure { what: what.to_owned(), unit, value: spread(values) }
    };
    // Later runs reuse the memory that the first one has freed.
    let first = &pairs[0].0;
    Ok(vec![
        Figure::once("budget plus 12 KB per replication", Unit::Bytes, target),
        Figure::once("resident, live remotes idle", Unit::Bytes, first.settled.resident),
        Figure::once("allocated, live remotes idle", Unit::Bytes, first.settled.allocated),
        Figure::once("peak use of the budget", Unit::Bytes, first.budget_used as f64),
        over_rounds("entries/s to two remotes, none dead", Unit::Number, &|_, it| entries / it),
        over_rounds("entries/s to two remotes, third dead", Unit::Number, &|it, _| entries / it),
        over_rounds("share of the rate kept", Unit::Share, &|dead, healthy| healthy / dead),
    ])
}

struct Run {
    /// Until the first two remotes had everything.
    seconds: f64,
    settled: Memory,
    /// The manager's own part of `settled.allocated`. The regions hold the rest.
    freed_by_shutdown: f64,
    budget_used: u64,
    snapshot: Duration,
}

fn region_of(manager: &Manager) -> &Arc<Region> {
    manager.source_region().expect("the source is a region")
}

async fn run(
    arguments: &Arguments,
    payloads: &[Bytes],
    entries: u64,
    last_is_dead: bool,
) -> Result<Run, Failed> {
    let (manager, options) = manager(arguments).await?;
    let (mut regions, mut rules) = (Vec::new(), Rules::new());
    for name in REMOTES {
        let remote = if last_is_dead && name == REMOTES[2] {
            Remote::new(name, Arc::new(Silent))
        } else {
            let region = region(name, &Storage::Memory, Copies::Three).await?;
            regions.push(region.clone());
            Remote::region(region)
        };
        rules = rules.remote(remote).rule(Rule::new("*").to(name).options(options));
    }
    let frames = composed(payloads);
    let fill = stream::iter(0..arguments.topics).map(async |number| {
        for region in &regions {
            open(region, number).await?;
        }
        Ok::<_, Failed>(
            publish(&open(region_of(&manager), number).await?, &frames, 0..entries).await?,
        )
    });
    fill.buffer_unordered(64).try_collect::<()>().await?;

    let (before, start, mut budget_used) = (Memory::now()?, Instant::now(), 0);
    manager.apply(rules).await?;
    for replication in manager.replications().iter().filter(|it| it.remote() != REMOTES[2]) {
        replication.drained().await?;
        budget_used = manager.memory_usage().used.max(budget_used);
    }
    let seconds = start.elapsed().as_secs_f64();
    for replication in manager.replications() {
        let is_dead = last_is_dead && replication.remote() == REMOTES[2];
        while !is_dead
            && (replication.why().is_some() || replication.snapshot().state != State::Idle)
        {
            sleep(POLL).await;
        }
    }
    sleep(SETTLE).await;
    let after = Memory::now()?;
    let start = Instant::now();
    let snapshots = manager.snapshot();
    let snapshot = start.elapsed();
    let stored = snapshots.iter().map(|it| it.counters.published_bytes).sum::<u64>() as f64;
    let settled = Memory {
        allocated: after.allocated - before.allocated - stored,
        resident: after.resident - before.resident - stored,
    };
    drop(snapshots);
    manager.shutdown_within(Duration::ZERO).await;
    let freed_by_shutdown = after.allocated - Memory::now()?.allocated;
    for region in regions {
        for number in 0..arguments.topics {
            verify(&open(&region, number).await?, payloads, entries).await?;
        }
        region.close().await?;
    }
    region_of(&manager).close().await?;
    Ok(Run { seconds, settled, freed_by_shutdown, budget_used, snapshot })
}

async fn quiet(arguments: &Arguments) -> Result<Vec<Figure>, Failed> {
    let (manager, options) = manager(arguments).await?;
    let east = region("east", &Storage::Memory, Copies::Three).await?;
    let (remote, options) = (Remote::region(east.clone()), options.idle_timeout(None));
    let (payloads, entries) =
        (payloads(arguments.size), (arguments.backlog << 20) / arguments.size as u64);
    let (west, frames) = (region_of(&manager), composed(&payloads));
    publish(&open(west, 0).await?, &frames, 0..entries).await?;
    let (source, target) = (open(west, 1).await?, open(&east, 1).await?);
    manager.start(&lane_name(1), &remote, options)?.drained().await?;

    let start = Instant::now();
    let bulk = manager.start(&lane_name(0), &remote, options.until_drained())?;
    let (mut ticks, mut probes) = (tokio::time::interval(Duration::from_millis(5)), Vec::new());
    while probes.is_empty() || !bulk.has_finished() {
        // The lag counts from when the message was due, so a stalled publisher hides nothing.
        let (due, offset) = (ticks.tick().await, Offset::new(probes.len() as u64));
        let target = target.ledger().clone();
        probes.push(tokio::spawn(async move {
            target.wait_while_quiet(offset).await;
            due.elapsed()
        }));
        source.publish(frames[0].clone()).await?;
    }
    let seconds = start.elapsed().as_secs_f64();
    let mut lags = futures::future::try_join_all(probes).await?;
    manager.shutdown().await;
    verify(&open(&east, 0).await?, &payloads, entries).await?;
    let bulk_rate = (arguments.backlog << 20) as f64 / seconds;
    let mut figures = vec![
        Figure::once("backlog drained at", Unit::BytesPerSecond, bulk_rate),
        Figure::once("messages of the quiet topic", Unit::Number, lags.len() as f64),
    ];
    for (what, part) in [("lag p50", 0.5), ("lag p99", 0.99), ("lag maximum", 1.0)] {
        let lag = percentile(&mut lags, part).as_nanos() as f64;
        figures.push(Figure::once(what, Unit::Nanoseconds, lag));
    }
    Ok(figures)
}

async fn manager(arguments: &Arguments) -> Result<(Manager, Options), Failed> {
    let manager = Manager::new(region("west", &Storage::Memory, Copies::Three).await?);
    manager.set_memory_budget(arguments.budget << 20);
    Ok((manager, Options::new().idle_timeout(Some(Duration::from_millis(arguments.idle_timeout)))))
}

async fn open(region: &Region, number: usize) -> Result<EmbeddedTopic, Failed> {
    Ok(region.topic(&lane_name(number)).await.map_err(|error| error.to_string())?)
}

struct Memory {
    allocated: f64,
    resident: f64,
}

impl Memory {
    fn now() -> Result<Self, Failed> {
        let stats = ALLOCATOR.stats();
        let allocated = stats.bytes_allocated as f64 - stats.bytes_deallocated as f64;
        Ok(Self { allocated, resident: resident_bytes()? as f64 })
    }
}

/// A remote that accepts sessions and confirms nothing, so that its replicators hold their windows.
struct Silent;

#[async_trait]
impl RemoteProducer for Silent {
    async fn open(&self, _: Opening, _: SessionEvents) -> Result<OpenedSession, OpenError> {
        Ok(OpenedSession { watermark: None, session: Box::new(Self) })
    }
}

impl RemoteSession for Silent {
    fn submit(&mut self, _: Vec<Outgoing<Prepared>>) {}
}
