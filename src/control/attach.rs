//! Connects to a region's owner process, or makes this process the owner.

use std::fs::{File, TryLockError};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use georepl::__private::quote;
use georepl::{ClusterError, MissingBookie, OpenRegionError, Region, RegionBuilder};
use georepl_storage::{OpenBookieError, OpenFileError};
use tokio::net::UnixStream;

use super::client::ask;
use super::failure::{Exit, Failure, say};
use super::lock_file::LockFile;
use super::owner::{DRAIN_TIMEOUT, Handler, Owner, RETRY_DELAY};
use super::protocol::{Command, OwnerInfo, Purpose};
use super::socket;
use crate::config::{Cluster, Location};

/// How long to wait for an owner that has locked the region but is not listening.
pub(crate) const ATTACH_TIMEOUT: Duration = Duration::from_secs(3);
/// The same wait after an owner has announced its shutdown.
pub(crate) const HANDOVER_TIMEOUT: Duration = DRAIN_TIMEOUT.saturating_add(ATTACH_TIMEOUT);

/// Access to a region.
pub(crate) enum Attached {
    /// Another process owns it.
    Remote(UnixStream),
    /// This process owns it.
    Local(Arc<Owner>),
}

enum OpenFailure {
    /// Another process has the lock.
    Locked(String),
    Other(Failure),
}

impl From<Failure> for OpenFailure {
    fn from(failure: Failure) -> Self {
        Self::Other(failure)
    }
}

pub(super) async fn connect_or_open(
    location: &Location,
    builder: RegionBuilder,
    timeout: Duration,
    purpose: Purpose,
    handler: Handler,
) -> Result<Attached, Failure> {
    if let Location::Pulsar(address) = location {
        return Ok(Attached::Local(Owner::of_pulsar(address, purpose, handler)?));
    }
    let start = Instant::now();
    loop {
        // Another user's socket may be left from a killed process. Only the lock can tell.
        let denied = match socket::connect(&location.socket_directory()).await {
            Ok(Some(stream)) => return Ok(Attached::Remote(stream)),
            connected => connected.err(),
        };
        if purpose == Purpose::Command && start.elapsed() < timeout && is_awaited(location) {
            tokio::time::sleep(RETRY_DELAY).await;
            continue;
        }
        match open(location, builder.clone(), purpose).await {
            Ok((region, lock_file)) => {
                region.missing().iter().for_each(say);
                let owner = Owner::listen(region, location, lock_file, purpose, handler)?;
                return Ok(Attached::Local(owner));
            }
            // The owner may be starting or exiting.
            Err(OpenFailure::Locked(_)) if start.elapsed() < timeout => {
                tokio::time::sleep(RETRY_DELAY).await
            }
            Err(failure) if let Some(denied) = denied => {
                let why = match failure {
                    OpenFailure::Locked(why) => why.to_string(),
                    OpenFailure::Other(failure) => failure.message,
                };
                return Err(Failure { message: format!("{denied}; {why}"), ..denied });
            }
            Err(OpenFailure::Locked(why)) => {
                let message = format!("{why}; it is not listening on the region's socket");
                return Err(Failure::new(Exit::Unreachable, message));
            }
            Err(OpenFailure::Other(failure)) => return Err(failure),
        }
    }
}

/// Makes commands leave the region to this daemon, until the lock on its directory is dropped.
pub(super) fn take_precedence(location: &Location) -> Option<File> {
    File::open(location.socket_directory()).ok().filter(|it| it.try_lock().is_ok())
}

fn is_awaited(location: &Location) -> bool {
    let directory = location.socket_directory();
    // Opening a pipe would block.
    directory.is_dir()
        && File::open(directory)
            .is_ok_and(|it| matches!(it.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

/// Asks the owner who it is. `None` if it is exiting.
pub(crate) async fn identify(
    location: &Location,
    stream: UnixStream,
) -> Result<Option<OwnerInfo>, Failure> {
    ask(location, stream, Command::Owner).await
}

async fn open(
    location: &Location,
    builder: RegionBuilder,
    purpose: Purpose,
) -> Result<(Region, Option<LockFile>), OpenFailure> {
    match location {
        Location::Directory(path) => Ok((open_directory(path, builder, purpose).await?, None)),
        Location::Pulsar(_) => unreachable!("a Pulsar source has no region to open"),
        Location::Cluster(cluster) => {
            let locked = || format!("another process uses {location}; stop that one first");
            let lock_file = LockFile::acquire(&location.socket_directory())?;
            let lock_file = lock_file.ok_or_else(|| OpenFailure::Locked(locked()))?;
            Ok((open_cluster(cluster, builder).await?, Some(lock_file)))
        }
    }
}

async fn open_directory(
    directory: &Path,
    builder: RegionBuilder,
    purpose: Purpose,
) -> Result<Region, OpenFailure> {
    let builder = match purpose {
        Purpose::Serve => builder,
        Purpose::Command => builder.defer_cleanup(),
    };
    let builder = builder.ledgers(Location::directory_ledger_config());
    builder.open(directory).await.map_err(|error| match error {
        OpenRegionError::InUse { .. } => OpenFailure::Locked(error.to_string()),
        OpenRegionError::TooFewBookies { opened, needed, ref missing, .. } => {
            let steps = recovery_steps(directory, needed - opened, missing);
            Failure::failed(format!("{error}; {steps}")).into()
        }
        error => Failure::failed(error).into(),
    })
}

async fn open_cluster(cluster: &Cluster, builder: RegionBuilder) -> Result<Region, Failure> {
    let storage = cluster.connect().await?;
    let builder = builder.ledgers(cluster.ledger_config());
    let builder = match cluster.name() {
        Some(name) => builder.name(name),
        None => builder,
    };
    builder.on(&storage).await.map_err(|error| match error {
        ClusterError::NoName => Failure::new(
            Exit::Usage,
            format!("{cluster} has no region yet; to create one, give it a name: {cluster}#NAME"),
        ),
        error => Failure::failed(format!("{cluster}: {error}")),
    })
}

/// What to do about a region that has too few bookies to open.
fn recovery_steps(directory: &Path, lacking: usize, missing: &[MissingBookie]) -> String {
    let at = quote(&directory.to_string_lossy());
    let lost = missing.iter().filter(|missing| !has_intact_files(&missing.error));
    let names: Vec<_> = lost.map(|missing| missing.bookie.to_string()).collect();
    if names.len() < lacking {
        return "free space if the disk is full, or remove the other cause, and try again".into();
    }
    let bookies = if lacking == 1 { "bookie" } else { "bookies" };
    format!(
        "restore the files that were only moved; if they are lost, \
         renew {lacking} {bookies} out of {}: georepl bookie renew --region {at} BOOKIE",
        names.join(", ")
    )
}

/// Whether the cause is outside the bookie's files, such as a full disk. A renewal would discard its entries for nothing.
const fn has_intact_files(error: &OpenBookieError) -> bool {
    matches!(
        error,
        OpenBookieError::Failed(_)
            | OpenBookieError::Metadata(_)
            | OpenBookieError::NoThreads { .. }
            | OpenBookieError::File(OpenFileError::NoThread { .. })
    )
}
