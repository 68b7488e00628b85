//! The `serve` command.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::OptionFuture;
use georepl::Absent;

use crate::cli::args::ListenArgs;
use crate::cli::exit::Health;
use crate::cli::interrupt::Interrupt;
use crate::config::Location;
use crate::control::protocol::{OwnerInfo, Purpose};
use crate::control::{ATTACH_TIMEOUT, Attached, Failure, Owner, attach, identify, say};

/// How long to wait for a process that owns the region for one command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Owns a region until interrupted.
pub(super) async fn run(
    location: &Location,
    listen: &ListenArgs,
    mut interrupt: Interrupt,
) -> Result<Health, Failure> {
    let config = listen.config()?;
    let owner = tokio::select! {
        owner = become_owner(location) => owner?,
        () = interrupt.wait() => return Ok(Health::Healthy),
    };
    let listener = OptionFuture::from(config.map(|config| owner.listen_for_peers(config))).await;
    let listener = match listener.transpose() {
        Ok(listener) => listener,
        Err(failure) => return owner.close().await.and(Err(failure)),
    };
    if let Some(listener) = &listener {
        say(format_args!("listening for peers on {}", listener.local_addr()));
    }
    say(format_args!("serving the region in {location}; press Ctrl-C to stop"));
    let misplaced = tokio::select! {
        () = interrupt.wait() => None,
        misplaced = owner.misplaced() => Some(misplaced),
    };
    if let Some(listener) = listener {
        listener.close().await;
    }
    owner.close().await?;
    say("the region is closed");
    misplaced.map_or(Ok(Health::Healthy), Err)
}

async fn become_owner(location: &Location) -> Result<Arc<Owner>, Failure> {
    let (start, mut waiting_for) = (Instant::now(), None);
    loop {
        let stream = match attach(location, Absent::Create, ATTACH_TIMEOUT, Purpose::Serve).await? {
            Attached::Local(owner) => return Ok(owner),
            Attached::Remote(stream) => stream,
        };
        if let Some(OwnerInfo { process, purpose, .. }) = identify(location, stream).await? {
            if purpose == Purpose::Serve {
                let message = format!("{location} is already served by process {process}");
                return Err(Failure::failed(message));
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
