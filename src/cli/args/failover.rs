//! The arguments of `failover`.

use std::path::PathBuf;

use clap::{Args, ValueHint};

use super::common::{MapArg, Output, topic};
use super::settings::{MatchArg, SharedArg};

pub(super) const EXAMPLES: &str = "\
Examples:
  georepl failover --from west --to \"$EAST\" --match 'shop/*' --dry-run
  georepl failover --from west --to \"$EAST\" --match 'shop/*'
  georepl failover --config georepl.toml --yes --json";

#[derive(Args)]
pub(crate) struct FailoverArgs {
    /// The source's cluster name, or its address. It is not contacted
    #[arg(long = "from", value_name = "NAME")]
    pub(crate) source: Option<String>,
    /// Remote, such as 'pulsar://east:6650?admin=http://east:8080#east', or its name in the configuration
    #[arg(long = "to", value_name = "ADDRESS")]
    pub(crate) remote: Option<String>,
    /// A daemon's configuration file, which supplies the source, the remote and the topics [env: GEOREPL_CONFIG]
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub(crate) config: Option<PathBuf>,
    /// Topics, by their names at the source [default: those of the rules, or each replicated namespace]
    #[arg(value_name = "TOPIC", value_parser = topic)]
    pub(crate) topics: Vec<String>,
    #[command(flatten)]
    pub(crate) matching: MatchArg,
    /// Show what would happen, and change nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Fail over although a replication is connected to the remote
    #[arg(long)]
    pub(crate) yes: bool,
    /// Show each partition
    #[arg(long, short)]
    pub(crate) verbose: bool,
    #[command(flatten)]
    pub(crate) map: MapArg,
    #[command(flatten)]
    pub(crate) shared: SharedArg,
    #[command(flatten)]
    pub(crate) output: Output,
}
