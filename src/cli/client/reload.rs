//! The `reload` command. It never becomes the region's owner.

use std::io::{self, Write};

use super::connection::{Response, next_response};
use super::show;
use crate::cli::args::ReloadArgs;
use crate::cli::exit::Health;
use crate::cli::interrupt::Interrupt;
use crate::config::{Location, daemon_directory};
use crate::control::client::{self, ClientError};
use crate::control::protocol::{Command, OwnerInfo, Request};
use crate::control::{Exit, Failure, connect};

pub(super) async fn run(
    ReloadArgs { at, config, output }: ReloadArgs,
    mut interrupt: Interrupt,
) -> Result<Health, Failure> {
    let directory = match (&at.region, &config) {
        (Location::Pulsar(_), Some(path)) => daemon_directory(path),
        (Location::Pulsar(_), None) => {
            return Err(Failure::new(
                Exit::Usage,
                "a daemon with a Pulsar source is found by its file; use --config",
            ));
        }
        (region, _) => region.socket_directory(),
    };
    let Some(stream) = connect(&directory).await? else {
        return Err(Failure::new(
            Exit::Unreachable,
            format!(
                "no daemon is listening in {}; start georepl run, or use its user and its XDG_RUNTIME_DIR",
                directory.display()
            ),
        ));
    };
    let config = config.map(std::path::absolute).transpose().map_err(Failure::failed)?;
    let sent =
        client::send(&at.region, Box::new(stream), &Request::new(Command::Reload { config })).await;
    let (mut inbox, _outbox) = sent.map_err(|error| match error {
        ClientError::Failed(failure) => failure,
        lost => Failure::new(Exit::Unreachable, lost),
    })?;
    loop {
        tokio::select! {
            response = next_response(&at.region, &mut inbox) => if let Response::Done(report) = response? {
                return show::print(&report, &output, reloaded);
            },
            () = interrupt.wait() => return Err(Failure::failed("interrupted; the daemon's log has the result")),
        }
    }
}

fn reloaded(
    out: &mut dyn Write,
    OwnerInfo { region, process, .. }: &OwnerInfo,
) -> io::Result<Health> {
    writeln!(out, "process {process} has reloaded the configuration of {region}")?;
    Ok(Health::Healthy)
}
