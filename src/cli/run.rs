//! The `run` command.

use std::io::Write;

use super::args::RunArgs;
use super::interrupt::Interrupt;
use crate::control::Failure;
use crate::daemon;

pub(super) async fn run(RunArgs { config, check }: &RunArgs) -> Result<(), Failure> {
    if *check {
        let summary = daemon::check(config)?;
        // The exit code is the result.
        let _ = writeln!(std::io::stdout(), "{summary}");
        return Ok(());
    }
    let mut interrupt = Interrupt::listen()
        .map_err(|error| Failure::failed(format!("cannot install signal handlers: {error}")))?;
    Box::pin(daemon::run(config, interrupt.wait())).await
}
