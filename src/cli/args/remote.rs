//! The `remote` commands, and the arguments of `pause` and `resume`.

use clap::{Args, Subcommand};

use super::common::{Confirmation, Output, RegionArg, topic};
use super::settings::{ListedArg, MatchArg};

#[derive(Subcommand)]
pub(crate) enum RemoteCommand {
    /// List the remotes that topics have a cursor for, with their backlog.
    #[command(after_help = "Examples:\n  georepl remote list --region data/west")]
    List {
        #[command(flatten)]
        at: RegionArg,
        #[command(flatten)]
        matching: ListedArg,
        #[command(flatten)]
        output: Output,
    },
    /// Delete a remote's cursors, so that retention can delete its backlog.
    ///
    /// Stop the replication first. Nothing is deleted at the remote.
    #[command(after_help = "\
Examples:
  georepl remote remove --region data/west eats --dry-run
  georepl remote remove --region data/west eats --yes
  georepl remote remove --region data/west east orders payments --if-drained")]
    Remove {
        #[command(flatten)]
        at: RegionArg,
        /// Name of the remote cluster
        #[arg(value_name = "NAME")]
        remote: String,
        /// Topics to remove it from [default: all]
        #[arg(value_name = "TOPIC", value_parser = topic)]
        topics: Vec<String>,
        #[command(flatten)]
        matching: MatchArg,
        /// Proceed without --yes, but only if the remote has every message
        #[arg(long, conflicts_with = "yes")]
        if_drained: bool,
        #[command(flatten)]
        confirm: Confirmation,
        #[command(flatten)]
        output: Output,
    },
}

#[derive(Args)]
pub(crate) struct PauseArgs {
    #[command(flatten)]
    pub(crate) at: RegionArg,
    /// Topics [default: all that are replicated to the remote now]
    #[arg(value_name = "TOPIC", value_parser = topic)]
    pub(crate) topics: Vec<String>,
    #[command(flatten)]
    pub(crate) matching: MatchArg,
    /// Name of the remote cluster
    #[arg(long, value_name = "NAME")]
    pub(crate) remote: String,
    #[command(flatten)]
    pub(crate) output: Output,
}
