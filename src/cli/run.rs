//! The `run` command.

use std::io::Write;

use super::args::RunArgs;
use super::interrupt::Interrupt;
use crate::control::Failure;
use crate::daemon::{self, SettingsFile};

pub(super) async fn run(args: &RunArgs) -> Result<(), Failure> {
    let file = SettingsFile { path: &args.config, shard: args.shard()? };
    if args.check {
        let summary = daemon::check(file)?;
        // The exit code is the result.
        let _ = writeln!(std::io::stdout(), "{summary}");
        return Ok(());
    }
    let mut interrupt = Interrupt::listen()
        .map_err(|error| Failure::failed(format!("cannot install signal handlers: {error}")))?;
    Box::pin(daemon::run(file, args.watch, interrupt.wait())).await
}
