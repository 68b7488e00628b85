//! Holding a region on a cluster for the other processes of this user and machine: they find who does by its socket, as
//! they do in a region's directory.

use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use georepl::Region;
use georepl::storage::FileId;

use crate::config::{own_directory, user};
use crate::control::failure::Failure;

/// A seat that this process has, until it is dropped.
pub(super) struct Seat {
    path: PathBuf,
    /// Unlocked when it is closed.
    lock: File,
}

impl Seat {
    /// Takes the seat in this directory; none if another process has it.
    pub(super) fn take(seat: &Path) -> Result<Option<Self>, Failure> {
        let own = own_directory();
        private(&own)?;
        private(seat)?;
        let path = Region::lock_in(seat);
        let cannot =
            |error: io::Error| Failure::failed(format!("cannot lock {}: {error}", path.display()));
        let mut options = OpenOptions::new();
        let options = options.read(true).write(true).create(true).truncate(false);
        let mut lock = options.open(&path).map_err(cannot)?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Ok(None),
            Err(TryLockError::Error(error)) => return Err(cannot(error)),
        }
        let told = lock.set_len(0).and_then(|()| writeln!(lock, "{}", std::process::id()));
        // It is for people who look.
        let _ = told;
        Ok(Some(Self { path, lock }))
    }

    /// Whether another process would find it taken.
    pub(super) fn is_in_place(&self) -> bool {
        FileId::of(&self.lock).is_ok_and(|taken| FileId::at(&self.path) == Some(taken))
    }
}

/// Makes a directory that nobody else can enter. One that is there is used if nobody else can enter it either.
fn private(directory: &Path) -> Result<(), Failure> {
    let at = directory.display();
    let cannot = |error: io::Error| Failure::failed(format!("cannot use {at}: {error}"));
    match DirBuilder::new().mode(0o700).create(directory) {
        Ok(()) => return Ok(()),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        Err(error) => return Err(cannot(error)),
    }
    // Not where a link leads to, which somebody else may have put there.
    let found = fs::symlink_metadata(directory).map_err(cannot)?;
    let is_own = user().is_none_or(|user| user == found.uid());
    match found.is_dir() && is_own && found.mode() & 0o077 == 0 {
        true => Ok(()),
        false => Err(Failure::failed(format!(
            "{at} is not a directory that only its user can enter; make it one, or set XDG_RUNTIME_DIR"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn directory_that_others_can_enter_is_refused() {
        let temporary = tempfile::tempdir().unwrap();
        let directory = temporary.path().join("seat");
        private(&directory).unwrap();
        private(&directory).expect("it is as it was made");
        fs::set_permissions(&directory, fs::Permissions::from_mode(0o750)).unwrap();
        assert!(private(&directory).is_err());
        let link = temporary.path().join("link");
        std::os::unix::fs::symlink(temporary.path(), &link).unwrap();
        assert!(private(&link).is_err());
    }
}
