//! The `demo` command.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::builder::{OsStringValueParser, TypedValueParser};
use clap::{Args, ValueEnum};

use crate::config::{Cluster, Location, Pulsar, Remote, directory};

pub(super) const EXAMPLES: &str = "\
Examples:
  georepl demo                               earthquake data with all faults
  georepl demo --messages 1000000 --seed 7   more messages, faults at other points
  georepl demo --input app.log --no-faults   messages from a file
  seq 1000 | georepl demo --input -          messages from standard input
  georepl demo --topics 4                    four topics in parallel
  georepl demo --data /tmp/demo              keep both regions on disk
  georepl demo --west zk://127.0.0.1:2181/ledgers --east embedded
                                             from Apache BookKeeper to this process
  georepl demo --east pulsar://127.0.0.1     from this process to Apache Pulsar
  georepl demo --http 127.0.0.1:7680         watch it on the status page
  georepl demo --plant swapped               make the audit fail
  georepl demo --json > report.json          machine-readable report

Exits with 0 if no message is missing, repeated, out of order or unacknowledged. Exits with 1 if the
audit fails, the input is unusable or the demo is interrupted, and with 2 for invalid arguments.";

#[derive(Args, Clone, Debug)]
pub(crate) struct DemoArgs {
    /// File with one message per line, or `-` for standard input [default: 1,707 real earthquakes]
    #[arg(long, value_name = "FILE")]
    pub(crate) input: Option<PathBuf>,
    /// Total number of messages; the input is repeated or cut to that
    #[arg(long, value_name = "N", default_value_t = MESSAGES_DEFAULT,
          value_parser = clap::value_parser!(u64).range(1..=MESSAGES_MAX))]
    pub(crate) messages: u64,
    /// Number of topics, each with its own replicator and faults
    #[arg(long, value_name = "N", default_value_t = 1,
          value_parser = clap::value_parser!(u64).range(1..=TOPICS_MAX))]
    pub(crate) topics: u64,
    /// Inject no faults
    #[arg(long)]
    pub(crate) no_faults: bool,
    /// Store embedded regions in DIR/west and DIR/east instead of in memory. The killed bookie is
    /// then only disconnected, and keeps its data
    #[arg(long, value_name = "DIR", value_parser = OsStringValueParser::new().try_map(directory))]
    pub(crate) data: Option<PathBuf>,
    /// Source region: embedded, or a BookKeeper cluster such as zk://host:2181/ledgers. No bookie
    /// faults are injected into a cluster
    #[arg(long, value_name = "ADDRESS", default_value = "embedded", value_parser = side)]
    pub(crate) west: Side,
    /// Remote: embedded, a BookKeeper cluster, or a Pulsar cluster, where each run creates new topics
    #[arg(long, value_name = "ADDRESS", default_value = "embedded", value_parser = far_side)]
    pub(crate) east: FarSide,
    /// Random seed for the timing of the faults
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub(crate) seed: u64,
    /// Corrupt east's data before the audit, to make the audit fail
    #[arg(long, value_name = "DAMAGE")]
    pub(crate) plant: Option<Damage>,
    /// Serve the status page and metrics on this loopback address, and slow the demo down to about
    /// a minute
    #[arg(long, value_name = "ADDR", value_parser = loopback)]
    pub(crate) http: Option<SocketAddr>,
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

fn loopback(text: &str) -> Result<SocketAddr, &'static str> {
    let address = text.replacen("localhost:", "127.0.0.1:", 1).parse::<SocketAddr>().ok();
    address.filter(|address| georepl::storage::net::is_loopback_ip(address.ip())).ok_or(
        "expected a loopback address such as 127.0.0.1:7680; the demo has no token for other clients",
    )
}

fn far_side(text: &str) -> Result<FarSide, String> {
    match Remote::read(text.into()).map_err(|malformed| malformed.to_string())? {
        Remote::Pulsar(address) => Ok(FarSide::Pulsar(address)),
        Remote::Region(_) => side(text).map(FarSide::Region),
        Remote::Peer(_) => Err("the demo cannot use a peer; see georepl replicate --help".into()),
    }
}

fn side(text: &str) -> Result<Side, String> {
    match Location::read(text.into()) {
        Ok(Location::Cluster(cluster)) => Ok(Side::Cluster(cluster)),
        Ok(Location::Directory(_)) if text == "embedded" => Ok(Side::Embedded),
        Ok(_) => Err("expected embedded, or a cluster address such as \
             zk://127.0.0.1:2181/ledgers; --data stores embedded regions in a directory"
            .into()),
        Err(malformed) => Err(malformed.to_string()),
    }
}

/// What is done to one topic in every bookie of east.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Damage {
    /// Remove an entry
    Lost,
    /// Overwrite an entry with the previous one
    Doubled,
    /// Swap two adjacent entries
    Swapped,
}

/// An unoptimised build is about ten times slower.
const MESSAGES_DEFAULT: u64 = if cfg!(debug_assertions) { 20_000 } else { 200_000 };
/// Every message is kept in memory twice.
const MESSAGES_MAX: u64 = 100_000_000;
/// Each topic has tasks of its own.
const TOPICS_MAX: u64 = 64;
