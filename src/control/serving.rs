//! Makes a long-running process the owner of a region.

use std::sync::Arc;
use std::time::{Duration, Instant};

use georepl::RegionBuilder;

use super::attach::{
    ATTACH_TIMEOUT, Attached, HANDOVER_TIMEOUT, connect_or_open, identify, take_precedence,
};
use super::client::ask;
use super::dispatch::serve;
use super::failure::{Failure, say};
use super::owner::Owner;
use super::protocol::{Command, OwnerInfo, Purpose};
use super::socket;
use crate::config::Location;

/// How long to wait for a process that owns the region for one command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Opens or creates the region. A command that owns it either hands it over or is waited for.
pub(crate) async fn become_owner(
    location: &Location,
    builder: RegionBuilder,
) -> Result<Arc<Owner>, Failure> {
    let (start, mut waiting_for, mut timeout) = (Instant::now(), None, ATTACH_TIMEOUT);
    let mut precedence = None;
    loop {
        let attach = connect_or_open(location, builder.clone(), timeout, Purpose::Serve, serve);
        let stream = match Box::pin(attach).await? {
            Attached::Local(owner) => return Ok(owner),
            Attached::Remote(stream) => stream,
        };
        if let Some(OwnerInfo { process, purpose, .. }) = identify(location, stream).await? {
            if purpose == Purpose::Serve {
                let message = format!("{location} is already served by process {process}");
                return Err(Failure::failed(message));
            }
            if precedence.is_none() {
                precedence = take_precedence(location);
            }
            if request_handover(location).await {
                timeout = HANDOVER_TIMEOUT;
            }
            if start.elapsed() > COMMAND_TIMEOUT {
                return Err(Failure::failed(format!(
                    "process {process} is still running a command on {location} after {} s; wait \
                     for it to exit, or interrupt it",
                    COMMAND_TIMEOUT.as_secs()
                )));
            }
            if waiting_for.replace(process) != Some(process) {
                say(format_args!(
                    "waiting for process {process}, which is running a command on {location}"
                ));
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Whether the owner will release the region.
async fn request_handover(location: &Location) -> bool {
    let Ok(Some(stream)) = socket::connect(&location.socket_directory()).await else {
        return false;
    };
    matches!(ask(location, stream, Command::HandOver).await, Ok(Some(true)))
}
