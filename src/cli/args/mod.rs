//! The command line.

mod ledger;
mod quarantine;
mod region;
mod topic;

use std::path::PathBuf;

use clap::builder::{OsStringValueParser, TypedValueParser};
use clap::{Args, Parser, Subcommand, ValueEnum};

pub(crate) use ledger::{EntryForm, LedgerCommand};
pub(crate) use quarantine::{Lane, QuarantineCommand, Settled};
pub(crate) use region::{
    BookieCommand, CheckArgs, Output, Place, RegionCommand, ReplicateArgs, consent, until,
};
pub(crate) use topic::{OneTopic, TopicCommand};

use crate::config::{Cluster, Location, Pulsar, Remote, directory};

/// Geo-replication for message brokers.
#[derive(Parser)]
#[command(name = "georepl", version, arg_required_else_help = true, after_help = REGIONS)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Subcommand)]
pub(crate) enum Command {
    /// Replicates a topic between two regions in this process while faults are injected, and
    /// audits the outcome.
    #[command(after_help = EXAMPLES)]
    Demo(DemoArgs),
    #[command(flatten)]
    OnRegion(RegionCommand),
}

const REGIONS: &str = "\
A region is a directory. Move it, put it back or copy it only while no process holds it, which
georepl status says: files that are copied meanwhile are of different moments.

Exit status: 0 fine; 1 unhealthy or failed; 2 usage; 3 the process that holds the region does not
answer or has ended, or Pulsar is not reached; 4 refused because something would be lost or repeated
and --yes was not given.";

const EXAMPLES: &str = "\
Examples:
  georepl demo                               200,000 messages, every fault
  georepl demo --messages 1000000 --seed 7   more of them, faults at other points
  georepl demo --input app.log --no-faults   the lines of a file
  seq 1000 | georepl demo --input -          standard input
  georepl demo --topics 4                    four topics at once
  georepl demo --data /tmp/demo              two regions on disk, which stay there
  georepl demo --west zk://127.0.0.1:2181/ledgers --east embedded
                                             from Apache BookKeeper to this process
  georepl demo --east pulsar://127.0.0.1     from this process to Apache Pulsar
  georepl demo --plant swapped               see the audit fail
  georepl demo --json > report.json          the report for programs

Exit status: 0 when nothing is missing, repeated, out of order or unacknowledged; 1 when something
is, when the input cannot be used, or after Ctrl-C, which closes both regions first; 2 for a wrong
command line. RUST_LOG=info shows the log.";

#[derive(Args, Clone, Debug)]
pub(crate) struct DemoArgs {
    /// A file with one message a line, `-` for standard input [default: 1,707 real earthquakes]
    #[arg(long, value_name = "FILE")]
    pub(crate) input: Option<PathBuf>,
    /// Messages to publish over all topics; the input is repeated as often as it takes
    #[arg(long, value_name = "N", default_value_t = 200_000,
          value_parser = clap::value_parser!(u64).range(1..=MESSAGES_MAX))]
    pub(crate) messages: u64,
    /// Topics to spread the messages over, each with a replicator and faults of its own
    #[arg(long, value_name = "N", default_value_t = 1,
          value_parser = clap::value_parser!(u64).range(1..=TOPICS_MAX))]
    pub(crate) topics: u64,
    /// Inject no faults
    #[arg(long)]
    pub(crate) no_faults: bool,
    /// Keep embedded regions in DIR/west and DIR/east instead of in memory. A bookie that is killed is
    /// only cut off then, and keeps what it holds
    #[arg(long, value_name = "DIR", value_parser = OsStringValueParser::new().try_map(directory))]
    pub(crate) data: Option<PathBuf>,
    /// Where the region is that messages are published to: embedded, or the address of a cluster of
    /// Apache BookKeeper. Faults of its bookies are yours then; all others are injected
    #[arg(long, value_name = "PLACE", default_value = "embedded", value_parser = side)]
    pub(crate) west: Side,
    /// Where they are replicated to: likewise, or the address of Apache Pulsar, where each run makes
    /// topics of its own
    #[arg(long, value_name = "PLACE", default_value = "embedded", value_parser = far_side)]
    pub(crate) east: FarSide,
    /// Decides where in the traffic the faults fall
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub(crate) seed: u64,
    /// Damage east's bookies before the audit, to see it fail
    #[arg(long, value_name = "DAMAGE")]
    pub(crate) plant: Option<Damage>,
    /// Print the report as one JSON object
    #[arg(long)]
    pub(crate) json: bool,
}

/// Where a region of the demo is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    /// In this process.
    Embedded,
    Cluster(Cluster),
}

/// Where the demo replicates to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum FarSide {
    Region(Side),
    Pulsar(Pulsar),
}

fn far_side(text: &str) -> Result<FarSide, String> {
    match Remote::read(text.into()).map_err(|malformed| malformed.to_string())? {
        Remote::Pulsar(address) => Ok(FarSide::Pulsar(address)),
        Remote::Region(_) => side(text).map(FarSide::Region),
    }
}

fn side(text: &str) -> Result<Side, String> {
    match Location::read(text.into()) {
        Ok(Location::Cluster(cluster)) => Ok(Side::Cluster(cluster)),
        Ok(Location::Directory(_)) if text == "embedded" => Ok(Side::Embedded),
        Ok(Location::Directory(_)) => Err("write embedded, or the address of a cluster such as \
             zk://127.0.0.1:2181/ledgers; --data keeps embedded regions in a directory"
            .into()),
        Err(malformed) => Err(malformed.to_string()),
    }
}

/// What is done to one topic in every bookie of east.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Damage {
    /// An entry is removed
    Lost,
    /// An entry is stored again in the place of the next
    Doubled,
    /// An entry and the next change places
    Swapped,
}

/// Every message is kept in memory twice.
const MESSAGES_MAX: u64 = 100_000_000;
/// Each topic has tasks of its own.
const TOPICS_MAX: u64 = 64;
