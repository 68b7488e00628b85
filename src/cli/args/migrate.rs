//! The arguments of `migrate`.

use std::time::Duration;

use clap::{ArgGroup, Args};
use georepl::admin::BlockerReason;

use super::common::{MapArg, Output, location, topic};
use super::cutover::{reason, shell_command};
use super::reading::BookieArgs;
use super::settings::{ExceptArg, SharedArg, byte_rate, glob};
use crate::config::{Location, Pulsar};

pub(super) const EXAMPLES: &str = "\
Examples:
  georepl migrate --from \"$WEST\" --to \"$EAST\" --match 'shop/*'
  georepl migrate --from \"$WEST\" --to \"$EAST\" --match 'shop/*' --stop ./stop-applications --timeout 2h --json
  georepl migrate --from \"$EAST\" --to \"$WEST\" --match 'shop/*'
  georepl migrate --config georepl.toml

georepl check --help lists the options of a Pulsar address.";

#[derive(Args)]
#[command(group = ArgGroup::new("selection").required(true))]
pub(crate) struct MigrateArgs {
    /// Where the applications run, such as 'pulsar://west:6650?admin=http://west:8080#west'
    #[arg(long, value_name = "ADDRESS", value_parser = location())]
    pub(crate) from: Location,
    /// Where they move, such as 'pulsar://east:6650?admin=http://east:8080#east'
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) to: Pulsar,
    /// Topics to migrate
    #[arg(value_name = "TOPIC", value_parser = topic, group = "selection")]
    pub(crate) topics: Vec<String>,
    /// Migrate the topics that match a glob with * and ?, such as 'shop/*'. May be repeated
    #[arg(long = "match", value_name = "GLOB", value_parser = glob, group = "selection")]
    pub(crate) patterns: Vec<String>,
    #[command(flatten)]
    pub(crate) except: ExceptArg,
    /// Run this shell command at "ready" to stop the applications, and switch only after it has exited with 0
    /// [default: wait for Enter]
    #[arg(long, value_name = "COMMAND", value_parser = shell_command)]
    pub(crate) stop: Option<String>,
    /// Answer NO-GO if the applications have not stopped this long after the start, such as 2h [default: never]
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    pub(crate) timeout: Option<Duration>,
    /// Leave out the grants and the tenant's admin roles, as when the roles have other names at the remote
    #[arg(long)]
    pub(crate) no_permissions: bool,
    #[command(flatten)]
    pub(crate) shared: SharedArg,
    /// Also copy the messages that arrived from other clusters
    #[arg(long)]
    pub(crate) forward: bool,
    /// Do not let this reason prevent GO. The report records it. May be repeated
    #[arg(long, value_name = "REASON", value_parser = reason())]
    pub(crate) accept: Vec<BlockerReason>,
    /// Maximum bytes per second for all topics together, such as 100MiB
    #[arg(long, value_name = "SIZE", value_parser = byte_rate)]
    pub(crate) remote_byte_rate: Option<u64>,
    /// Show each finding by itself
    #[arg(long, short)]
    pub(crate) verbose: bool,
    #[command(flatten)]
    pub(crate) bookies: Box<BookieArgs>,
    #[command(flatten)]
    pub(crate) map: MapArg,
    #[command(flatten)]
    pub(crate) output: Output,
}
