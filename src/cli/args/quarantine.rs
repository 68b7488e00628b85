//! The `quarantine` commands.

use clap::{Args, Subcommand};
use georepl::cursor::Position;

use super::common::{Confirmation, ReplicationArgs};

#[derive(Subcommand)]
pub(crate) enum QuarantineCommand {
    /// List quarantined entries and their states.
    #[command(after_help = "\
States:
  quarantined  skipped; the remote does not have it
  released     will be sent before any other entry
  sending      waiting for its receipt
  in-doubt     quarantined, but the remote may have it, because a seek interrupted its send

Examples:
  georepl quarantine list --region data/west orders --remote east")]
    List(ReplicationArgs),
    /// Send a quarantined entry again, ahead of the backlog.
    #[command(after_help = "\
Examples:
  georepl quarantine release --region data/west orders 3:17 --remote east")]
    Release(QuarantinedEntry),
    /// Discard a quarantined entry. It is never sent.
    #[command(after_help = "\
Examples:
  georepl quarantine discard --region data/west orders 3:17 --remote east --dry-run
  georepl quarantine discard --region data/west orders 3:17 --remote east --yes")]
    Discard(QuarantinedEntry),
}

#[derive(Args)]
pub(crate) struct QuarantinedEntry {
    #[command(flatten)]
    pub(crate) of: ReplicationArgs,
    /// The entry, as LEDGER:ENTRY such as 3:17
    #[arg(value_name = "POSITION")]
    pub(crate) position: Position,
    #[command(flatten)]
    pub(crate) confirm: Confirmation,
}
