//! Operations on a file that is not open. All of them block.

use redb::StorageBackend;

use super::error::{OpenFileError, Remedy, refusal};
use super::{Disk, Presence};

/// The file's length. None if there is no such file.
pub(crate) fn length_of(disk: &dyn Disk, name: &str) -> Result<Option<u64>, OpenFileError> {
    with_file(disk, name, |file| Ok(file.len()?))
}

/// Durably empties the file, if there is one.
pub(crate) fn truncate(disk: &dyn Disk, name: &str) -> Result<(), OpenFileError> {
    with_file(disk, name, |file| Ok(file.set_len(0).and_then(|()| file.sync_data())?)).map(drop)
}

/// Durably takes the file out of use. See [`Disk::set_aside`].
pub(crate) fn set_aside(disk: &dyn Disk, name: &str) -> Result<(), OpenFileError> {
    if length_of(disk, name)?.is_some_and(|length| length > 0) {
        let failed = |error: std::io::Error| OpenFileError::Disk {
            file: disk.locate(name),
            reason: error.to_string(),
        };
        disk.set_aside(name).map_err(failed)?;
    }
    truncate(disk, name)
}

fn with_file<R>(
    disk: &dyn Disk,
    name: &str,
    work: impl FnOnce(&dyn StorageBackend) -> Result<R, redb::Error>,
) -> Result<Option<R>, OpenFileError> {
    let file = disk.open(name, Presence::MustExist).map_err(redb::Error::from);
    let done = file.and_then(|file| work(&*file));
    match done.map_err(|error| refusal(disk.locate(name), Remedy::Replicas, error)) {
        Err(OpenFileError::Gone { .. }) => Ok(None),
        done => done.map(Some),
    }
}
