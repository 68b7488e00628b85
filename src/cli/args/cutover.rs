//! The arguments of `cutover`.

use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{ArgGroup, Args};
use georepl::admin::BlockerReason;

use super::common::{MapArg, Output, location, topic};
use super::reading::BookieArgs;
use super::settings::{ExceptArg, PolicyArgs, glob};
use crate::config::{Location, Pulsar};

pub(super) const EXAMPLES: &str = "\
Examples:
  georepl cutover --from \"$WEST\" --to \"$EAST\" --match 'shop/*' --rehearse
  georepl cutover --from \"$WEST\" --to \"$EAST\" --match 'shop/*' --wait --confirm
  georepl cutover --from \"$WEST\" --to \"$EAST\" --match 'shop/*' --wait --stop ./stop-applications --timeout 30m
  georepl cutover --from \"$WEST\" --to \"$EAST\" --match 'shop/*' --wait --confirm --consumers-only --subscription billing
  georepl cutover --from \"$WEST\" --to \"$EAST\" --match 'shop/*' --terminate --yes --json
  georepl cutover --from \"$WEST\" --to \"$EAST\" --match 'shop/*' --undo";

#[derive(Args)]
#[command(group = ArgGroup::new("selection").required(true))]
pub(crate) struct CutoverArgs {
    /// Source, such as 'pulsar://west:6650?admin=http://west:8080#west'
    #[arg(long, value_name = "ADDRESS", value_parser = location())]
    pub(crate) from: Location,
    /// Remote, such as 'pulsar://east:6650?admin=http://east:8080#east'
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) to: Pulsar,
    /// Topics to switch
    #[arg(value_name = "TOPIC", value_parser = topic, group = "selection")]
    pub(crate) topics: Vec<String>,
    /// Switch the topics that match a glob with * and ?, such as 'shop/eu/*'. May be repeated
    #[arg(long = "match", value_name = "GLOB", value_parser = glob, group = "selection")]
    pub(crate) patterns: Vec<String>,
    #[command(flatten)]
    pub(crate) except: ExceptArg,
    /// Prepare while the applications run, print "ready: stop the applications", and switch once none is connected.
    /// An outage disconnects them too, so add --confirm or --stop
    #[arg(long, conflicts_with = "dry_run")]
    pub(crate) wait: bool,
    /// Switch only after you have stopped the applications and pressed Enter
    #[arg(long, requires = "wait", conflicts_with_all = ["rehearse", "dry_run"])]
    pub(crate) confirm: bool,
    /// Run this shell command at "ready" to stop the applications, and switch only after it has exited with 0
    #[arg(long, value_name = "COMMAND", value_parser = shell_command, requires = "wait")]
    #[arg(conflicts_with_all = ["confirm", "rehearse", "dry_run"])]
    pub(crate) stop: Option<String>,
    /// Answer NO-GO if the applications have not stopped this long after the start, such as 30m [default: never]
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration, requires = "wait")]
    pub(crate) timeout: Option<Duration>,
    /// Change nothing, and answer READY or NOT READY while the applications run
    #[arg(long, conflicts_with_all = ["wait", "timeout", "dry_run", "terminate"])]
    pub(crate) rehearse: bool,
    /// Move only the selected subscriptions. The producers, the other consumers and replicate --follow keep running
    #[arg(long, conflicts_with = "terminate")]
    pub(crate) consumers_only: bool,
    /// Carry only the subscriptions that match a glob. May be repeated [default: all]
    #[arg(long = "subscription", value_name = "GLOB")]
    pub(crate) subscriptions: Vec<String>,
    /// Also send messages that arrived from other clusters [default: as the last replicate]
    #[arg(long)]
    pub(crate) forward: bool,
    #[command(flatten)]
    pub(crate) policies: PolicyArgs,
    /// Compare all retained history, also where no subscription needs it
    #[arg(long)]
    pub(crate) full: bool,
    /// Do not let this reason prevent GO. The report records it. May be repeated
    #[arg(long, value_name = "REASON", value_parser = reason())]
    pub(crate) accept: Vec<BlockerReason>,
    /// Change nothing, and show what a switch now would lose and repeat
    #[arg(long, conflicts_with = "terminate")]
    pub(crate) dry_run: bool,
    /// Terminate the source's topics if nothing else blocks, so that no message can arrive later
    #[arg(long)]
    pub(crate) terminate: bool,
    /// Confirm --terminate, which cannot be undone
    #[arg(long, requires = "terminate")]
    pub(crate) yes: bool,
    /// Call a GO or a failover off, because the applications stay at the source. The sync resumes, and the released
    /// policies wait again. It refuses if the remote has been used
    #[arg(long, conflicts_with_all = ["wait", "confirm", "stop", "timeout", "rehearse", "terminate", "yes", "full"])]
    pub(crate) undo: bool,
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

/// An unset variable would give a command that stops nothing, and exits with 0.
pub(super) fn shell_command(text: &str) -> Result<String, &'static str> {
    match text.trim() {
        "" => Err("it is empty; give the command that stops the applications"),
        _ => Ok(text.into()),
    }
}

pub(super) fn reason() -> impl TypedValueParser<Value = BlockerReason> {
    PossibleValuesParser::new(BlockerReason::ALL.iter().map(|it| it.name()))
        .try_map(|name| serde_json::from_value(name.into()))
}
