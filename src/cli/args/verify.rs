//! The arguments of `verify`.

use clap::Args;
use clap::builder::{OsStringValueParser, TypedValueParser};

use super::common::{MapArg, Output, location, topic};
use super::reading::BookieArgs;
use super::settings::MatchArg;
use crate::config::{Location, Remote};

pub(super) const EXAMPLES: &str = "\
Examples:
  georepl verify --from data/west --to data/east orders
  georepl verify --from data/west --to georepl://127.0.0.1:7650 --ignore-backlog
  georepl verify --from data/west --to pulsar://east.example:6650#east orders --json";

#[derive(Args)]
pub(crate) struct VerifyArgs {
    /// Source: a directory, a BookKeeper cluster such as zk://host:2181/ledgers, or Pulsar at
    /// 'pulsar://host:6650?admin=http://host:8080#west'
    #[arg(long, value_name = "REGION", value_parser = location())]
    pub(crate) from: Location,
    /// Remote, as for georepl replicate
    #[arg(long, value_name = "REMOTE", value_parser = OsStringValueParser::new().try_map(Remote::read))]
    pub(crate) to: Remote,
    /// Topics to compare [default: all]
    #[arg(value_name = "TOPIC", value_parser = topic)]
    pub(crate) topics: Vec<String>,
    #[command(flatten)]
    pub(crate) matching: MatchArg,
    /// Do not fail because of entries that are not replicated yet. For topics with live publishers
    #[arg(long)]
    pub(crate) ignore_backlog: bool,
    #[command(flatten)]
    pub(crate) bookies: Box<BookieArgs>,
    #[command(flatten)]
    pub(crate) map: MapArg,
    /// Show each partition and each finding, instead of the totals and the worst
    #[arg(long)]
    pub(crate) verbose: bool,
    #[command(flatten)]
    pub(crate) output: Output,
}
