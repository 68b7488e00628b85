//! Replicates between two regions while the connection and the bookies fail, and then audits
//! the stored entries.

mod audit;
mod east;
mod faults;
mod input;
mod ledgers;
mod live;
mod pipeline;
mod plant;
mod progress;
mod report;
mod run;
mod wire;

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use futures::future::OptionFuture;
use georepl::__private::quote;
use georepl::cursor::{ManagedLedgerConfig, Position};
use georepl::replicator::EmbeddedTopicConfig;
use georepl::replicator::verify::VerifyError;
use georepl::storage::{ClientConfig, EntryId, MetadataError, autorecovery};
use georepl::{Absent, CloseRegionError, ClusterError, OpenRegionError, Region, RegionBuilder};
use serde::Serialize;

use self::audit::Audit;
use self::east::East;
use self::faults::Scope;
use self::input::{Input, InputError};
use self::ledgers::Ledgers;
use self::pipeline::{Pipeline, PipelineError};
use self::progress::Progress;
use self::report::{Report, TopicReport};
use self::run::{FaultPlan, Outcome};
use crate::cli::args::{Damage, DemoArgs, FarSide, Side};
use crate::cli::interrupt::Interrupt;
use crate::config::Cluster;
use crate::control::Failure;

/// The audit's result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Verdict {
    /// Nothing is missing, repeated, out of order, unacknowledged or under-replicated.
    Passed,
    /// Something is.
    Failed,
}

/// Why there is no report.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(transparent)]
    Input(#[from] InputError),
    #[error(
        "{messages} messages per topic are too few to inject every fault; \
         use --messages {} or more for each topic, or --no-faults",
        faults::MESSAGES_MIN
    )]
    TooFewMessages { messages: u64 },
    #[error("--plant needs east in memory; do not combine it with --data or --east")]
    PlantElsewhere,
    #[error("{topic} already exists in region {region}; {then}")]
    Used { topic: String, region: Arc<str>, then: String },
    #[error(transparent)]
    Open(#[from] OpenRegionError),
    #[error(transparent)]
    Connect(#[from] Failure),
    #[error("{cluster}: {error}")]
    Cluster { cluster: Cluster, error: ClusterError },
    #[error("the source and the remote are both named {0}; cluster names must differ")]
    SameName(Arc<str>),
    #[error("cannot list the topics of region {region}: {error}")]
    Topics { region: Arc<str>, error: MetadataError },
    #[error("--plant needs two messages in the first topic; use --messages {needed} or more")]
    TooFewToPlant { needed: u64 },
    #[error(transparent)]
    Pipeline(#[from] PipelineError),
    #[error(transparent)]
    Close(#[from] CloseRegionError),
    #[error(transparent)]
    Repair(#[from] autorecovery::Error),
    #[error("the audit failed: {0}")]
    Audit(#[from] VerifyError),
    #[error(transparent)]
    Ledgers(#[from] ledgers::Error),
    #[error("cannot install signal handlers: {0}")]
    Signals(io::Error),
    #[error(
        "interrupted: {published} messages were published and {acknowledged} of them acknowledged; \
         both regions are closed, and nothing was audited{}",
        .kept.as_deref().map_or_else(String::new, look_at)
    )]
    Interrupted { published: u64, acknowledged: u64, kept: Option<PathBuf> },
    #[error("cannot write the report: {0}")]
    Output(io::Error),
}

/// Where the topics come from and where they go.
#[derive(Clone)]
pub(crate) struct Regions {
    pub(crate) west: Arc<Region>,
    pub(crate) east: East,
}

impl Regions {
    #[cfg(test)]
    fn in_memory(ledgers: &ManagedLedgerConfig) -> Self {
        let region = |name| Arc::new(settings(ledgers.clone()).name(name).in_memory());
        Self { west: region("west"), east: East::Region(region("east")) }
    }

    /// Both where they are to be. They must have none of the demo's topics yet.
    async fn open(
        args: &DemoArgs,
        topics: &[String],
        ledgers: ManagedLedgerConfig,
    ) -> Result<Self, Error> {
        let open = async |name: &str, side: &Side| {
            let settings = settings(ledgers.clone());
            match (side, &args.data) {
                (Side::Cluster(cluster), _) => on_cluster(topics, cluster, name, settings).await,
                (Side::Embedded, Some(data)) => {
                    let directory = data.join(name);
                    let region = settings.name(name).open(&directory).await?;
                    let then = |_: &str| format!("use a directory other than {}", data.display());
                    unused(topics, region, then).await
                }
                (Side::Embedded, None) => Ok(settings.name(name).in_memory()),
            }
        };
        let west = open("west", &args.west).await?;
        let east = match &args.east {
            FarSide::Region(side) => East::Region(Arc::new(open("east", side).await?)),
            FarSide::Pulsar(address) => East::pulsar(address, &topics[0]).await?,
        };
        if west.name() == east.name() {
            return Err(Error::SameName(west.name().clone()));
        }
        Ok(Self { west: Arc::new(west), east })
    }

    /// The regions whose bookies the demo can read, which excludes Pulsar.
    pub(crate) fn both(&self) -> Vec<&Region> {
        [&*self.west].into_iter().chain(self.east.region()).collect()
    }
}

/// The region on a cluster, which keeps the name that it has, or is given one.
async fn on_cluster(
    topics: &[String],
    cluster: &Cluster,
    name: &str,
    settings: RegionBuilder,
) -> Result<Region, Error> {
    let storage = cluster.connect().await.map_err(Failure::from)?;
    // Its bookies are not in this process, and may take their time.
    let settings = settings.client(ClientConfig::default());
    let opened = match cluster.name() {
        Some(name) => settings.name(name).on(&storage).await,
        None => match settings.clone().absent(Absent::Refuse).on(&storage).await {
            Err(ClusterError::NotThere) => settings.name(name).on(&storage).await,
            opened => opened,
        },
    };
    let region = opened.map_err(|error| Error::Cluster { cluster: cluster.clone(), error })?;
    let then = |topic: &str| {
        format!(
            "delete it with georepl topic delete --region {} {topic} --yes",
            quote(&cluster.to_string())
        )
    };
    unused(topics, region, then).await
}

/// The region, unless it has a topic of the demo.
async fn unused(
    wanted: &[String],
    region: Region,
    then: impl FnOnce(&str) -> String,
) -> Result<Region, Error> {
    let named = || region.name().clone();
    let topics = region.topics().await;
    let topics = topics.map_err(|error| Error::Topics { region: named(), error })?;
    match wanted.iter().find(|topic| topics.contains(topic)).cloned() {
        Some(topic) => Err(Error::Used { then: then(&topic), topic, region: named() }),
        None => Ok(region),
    }
}

impl Error {
    /// 2 when the command line is at fault.
    pub(crate) fn exit_code(&self) -> u8 {
        match self {
            Self::TooFewMessages { .. } | Self::TooFewToPlant { .. } | Self::PlantElsewhere => 2,
            Self::Connect(failure) => crate::cli::exit::code(failure.exit),
            _ => 1,
        }
    }
}

/// Runs the demo and prints its report.
pub(crate) async fn run(args: &DemoArgs) -> Result<Verdict, Error> {
    let report = replicate(args, &Progress::new(args.messages)).await?;
    let mut out = io::stdout().lock();
    let written = if args.json { report.write_json(&mut out) } else { report.write_text(&mut out) };
    match written.and_then(|()| out.flush()) {
        Ok(()) => Ok(report.verdict),
        // A closed pipe does not change the verdict.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(report.verdict),
        Err(error) => Err(Error::Output(error)),
    }
}

async fn replicate(args: &DemoArgs, progress: &Progress) -> Result<Report, Error> {
    let share = args.messages / args.topics;
    let plan = match args.no_faults {
        true => FaultPlan::None,
        false if share < faults::MESSAGES_MIN => {
            return Err(Error::TooFewMessages { messages: share });
        }
        false => FaultPlan::Seeded { seed: args.seed },
    };
    if args.plant.is_some() && share < PLANT_MESSAGES_MIN {
        return Err(Error::TooFewToPlant { needed: PLANT_MESSAGES_MIN * args.topics });
    }
    let east_in_memory = args.data.is_none() && args.east == FarSide::Region(Side::Embedded);
    if args.plant.is_some() && !east_in_memory {
        return Err(Error::PlantElsewhere);
    }
    let input = Input::open(args.input.as_deref())?;
    // Until here a signal ends it at once: reading the input cannot be cut short.
    let mut interrupt = Interrupt::listen().map_err(Error::Signals)?;
    let mut server = OptionFuture::from(args.http.map(live::bind)).await.transpose()?;
    let names = topics(args);
    let regions = Regions::open(args, &names, ManagedLedgerConfig::default()).await?;
    let mut pipelines = Vec::new();
    for (n, name) in (0..).zip(names) {
        let messages = share + u64::from(n < args.messages % args.topics);
        pipelines.push(Pipeline::open(regions.clone(), name, messages, progress.clone()).await?);
    }
    if let Some(server) = &mut server {
        live::show(server, &mut pipelines);
    }
    let outcomes = tokio::select! {
        outcomes = run_all(args, &pipelines, &input, plan) => outcomes,
        never = progress.follow(|| totals(&pipelines)) => match never {},
        () = interrupt.wait() => return Err(stop_early(args, &regions, &pipelines, progress).await),
    };
    progress.show(totals(&pipelines));
    progress.finish();
    let outcomes = outcomes?;
    close_and_repair(&regions, progress).await?;
    if let (Some(damage), Some(east)) = (args.plant, regions.east.region()) {
        progress.line(&plant_in(east, damage).await?);
    }
    progress.line(match regions.east {
        East::Region(_) => "both regions are closed; auditing every entry on their bookies",
        East::Pulsar { .. } => "west is closed; auditing every entry on its bookies and in Pulsar",
    });
    let [published, _, acknowledged] = totals(&pipelines);
    let mut topics = Vec::new();
    for (pipeline, outcome) in pipelines.into_iter().zip(outcomes) {
        tokio::select! {
            report = examine(pipeline, outcome) => topics.push(report?),
            () = interrupt.wait() => {
                return Err(Error::Interrupted { published, acknowledged, kept: args.data.clone() });
            }
        }
    }
    Ok(Report::new(topics))
}

/// Closes both regions, and restores the replicas that the faults have cost.
async fn close_and_repair(regions: &Regions, progress: &Progress) -> Result<(), Error> {
    for region in regions.both() {
        region.close().await?;
        // A cluster's bookies had no faults, and its other ledgers are not the demo's.
        if region.memory().is_none() && region.socket().is_none() {
            continue;
        }
        let repairs = region.auto_recovery().run_once(|_| {}).await?;
        let (name, ledgers) = (region.name(), repairs.repaired.len());
        if ledgers > 0 {
            progress.line(&format!(
                "AutoRecovery restored the replicas of {ledgers} ledgers in {name}"
            ));
        }
        for (ledger, blocker) in repairs.blocked {
            progress
                .line(&format!("AutoRecovery cannot repair ledger {ledger} in {name}: {blocker}"));
        }
    }
    Ok(())
}

/// Entries published, replicated and acknowledged, over all topics.
fn totals(pipelines: &[Pipeline]) -> [u64; 3] {
    let add = |sum: [u64; 3], counts: [u64; 3]| [0, 1, 2].map(|at| sum[at] + counts[at]);
    pipelines.iter().map(Pipeline::progress).fold([0; 3], add)
}

/// All pipelines at once; the first error ends them all.
async fn run_all(
    args: &DemoArgs,
    pipelines: &[Pipeline],
    input: &Input,
    plan: FaultPlan,
) -> Result<Vec<Outcome>, PipelineError> {
    // West's bookies are lost once and not once a topic, or there would soon be none to write to.
    let first = match args.west {
        Side::Embedded => Scope::Region,
        Side::Cluster(_) => Scope::Topic,
    };
    let scopes = std::iter::once(first).chain(std::iter::repeat(Scope::Topic));
    let runs =
        pipelines.iter().zip(scopes).map(|(pipeline, scope)| pipeline.run(input, plan, scope));
    futures::future::try_join_all(runs).await
}

/// Waits for the entries in flight, and closes both regions.
async fn stop_early(
    args: &DemoArgs,
    regions: &Regions,
    pipelines: &[Pipeline],
    progress: &Progress,
) -> Error {
    futures::future::join_all(pipelines.iter().map(Pipeline::stop)).await;
    progress.finish();
    for region in regions.both() {
        if let Err(error) = region.close().await {
            return error.into();
        }
    }
    // Counted after the close, because an append may have been in flight.
    let [published, _, acknowledged] = totals(pipelines);
    Error::Interrupted { published, acknowledged, kept: args.data.clone() }
}

/// How to see what was done, in regions that stay.
fn look_at(data: &Path) -> String {
    let (west, east) = (data.join("west"), data.join("east"));
    format!(
        "; see georepl why --region {west} and georepl status --region {east}; georepl replicate --from {west} \
         --to {east} --all sends the rest",
        west = quote(&west.to_string_lossy()),
        east = quote(&east.to_string_lossy())
    )
}

async fn examine(pipeline: Pipeline, outcome: Outcome) -> Result<TopicReport, Error> {
    let Regions { west, east } = &pipeline.regions;
    // The only value that the audit takes from the run. It separates the acknowledged entries.
    let mark_delete = pipeline.cursor.mark_delete_position();
    let audit = Audit::run(west, east, &pipeline.topic, pipeline.messages, mark_delete).await?;
    let ledgers = Ledgers::examine(&pipeline.regions, &pipeline.topic).await?;
    Ok(TopicReport::new(pipeline.topic, outcome, audit, ledgers))
}

/// Damages the first topic somewhere in its first ledger.
async fn plant_in(east: &Region, damage: Damage) -> Result<String, ledgers::Error> {
    let topic = topic(0);
    let ledgers = ledgers::listed(east, &topic).await?;
    let first = ledgers.first().expect("a topic with messages has a ledger");
    let entries = first.end.map_or(0, |end| end.entries);
    let at = Position::new(first.ledger, EntryId(entries / 2 - 1));
    let memory = east.memory().expect("damage on disk was refused");
    let done = plant::plant(&memory.bookies, at, damage);
    Ok(format!("planted in {topic}: {done} of east"))
}

/// An entry and one after it.
const PLANT_MESSAGES_MIN: u64 = 2;

/// In Pulsar they have the time in their names: nothing here deletes those of an earlier run.
fn topics(args: &DemoArgs) -> Vec<String> {
    let run = match args.east {
        FarSide::Region(_) => String::new(),
        FarSide::Pulsar(_) => format!("-{}", UNIX_EPOCH.elapsed().unwrap_or_default().as_millis()),
    };
    (0..args.topics).map(|n| topic(n) + &run).collect()
}

fn topic(n: u64) -> String {
    match n {
        0 => "persistent://public/default/earthquakes".to_owned(),
        n => format!("persistent://public/default/earthquakes-{}", n + 1),
    }
}

fn settings(ledgers: ManagedLedgerConfig) -> RegionBuilder {
    // Room for the metadata of a message of the largest size, within a bookie's frame of 5 MiB.
    let ledgers = ManagedLedgerConfig { entry_bytes_max: (5 << 20) - (16 << 10), ..ledgers };
    let topics =
        EmbeddedTopicConfig { frame_bytes_max: (5 << 20) - (24 << 10), ..Default::default() };
    // Shorter than the defaults, so that one need not wait for seconds until a hung bookie is
    // noticed. Bookies in this process answer soon, so nothing that works is taken for hung.
    let client = ClientConfig {
        request_timeout: Duration::from_millis(500),
        speculative_read_delay: Duration::from_millis(100),
        ..ClientConfig::default()
    };
    Region::builder().bookies(BOOKIES).client(client).ledgers(ledgers).topics(topics)
}

/// An ensemble of three, and a spare. The bookie that hung replaces the one that is killed later.
/// The killed one returns with a new instance ID, so it cannot rejoin its old ledgers.
const BOOKIES: usize = 4;

#[cfg(test)]
mod tests;
