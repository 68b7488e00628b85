//! The `serve` command.

use futures::future::OptionFuture;
use georepl::Region;

use crate::cli::args::ListenArgs;
use crate::cli::exit::Health;
use crate::cli::interrupt::Interrupt;
use crate::config::Location;
use crate::control::{Failure, become_owner, say};

/// Owns a region until interrupted.
pub(super) async fn run(
    location: &Location,
    listen: &ListenArgs,
    mut interrupt: Interrupt,
) -> Result<Health, Failure> {
    let config = listen.config()?;
    let owner = tokio::select! {
        owner = become_owner(location, Region::builder()) => owner?,
        () = interrupt.wait() => return Ok(Health::Healthy),
    };
    let region = owner.region()?;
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
        never = Box::pin(region.enforce_retention(|_| true)) => match never {},
    };
    if let Some(listener) = listener {
        listener.close().await;
    }
    owner.close().await?;
    say("the region is closed");
    misplaced.map_or(Ok(Health::Healthy), Err)
}
