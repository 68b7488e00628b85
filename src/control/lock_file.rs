//! Elects one owner process, per user and machine, for a region on a cluster.

use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use georepl::Region;
use georepl::storage::FileId;

use super::failure::Failure;
use crate::config::{own_directory, user};

/// A lock that this process holds until the value is dropped.
pub(super) struct LockFile {
    path: PathBuf,
    /// Unlocked when it is closed.
    lock: File,
}

impl LockFile {
    /// Acquires the lock in this directory. `None` if another process holds it.
    pub(super) fn acquire(directory: &Path) -> Result<Option<Self>, Failure> {
        let own = own_directory();
        private(&own)?;
        private(directory)?;
        let path = Region::lock_in(directory);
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
        // The process ID is only informational.
        let _ = lock.set_len(0).and_then(|()| writeln!(lock, "{}", std::process::id()));
        Ok(Some(Self { path, lock }))
    }

    /// Whether the path still names the locked file.
    pub(super) fn is_in_place(&self) -> bool {
        FileId::of(&self.lock).is_ok_and(|taken| FileId::at(&self.path) == Some(taken))
    }
}

/// Creates a directory with mode 0700, or checks that the existing one is private.
fn private(directory: &Path) -> Result<(), Failure> {
    let at = directory.display();
    let cannot = |error: io::Error| Failure::failed(format!("cannot use {at}: {error}"));
    match DirBuilder::new().mode(0o700).create(directory) {
        Ok(()) => return Ok(()),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        Err(error) => return Err(cannot(error)),
    }
    // Do not follow a symlink: another user may have created it.
    let found = fs::symlink_metadata(directory).map_err(cannot)?;
    let is_own = user().is_none_or(|user| user == found.uid());
    match found.is_dir() && is_own && found.mode() & 0o077 == 0 {
        true => Ok(()),
        false => Err(Failure::failed(format!(
            "{at} must be a directory that this user owns, with mode 0700; fix it, or set XDG_RUNTIME_DIR"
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
        let directory = temporary.path().join("region");
        private(&directory).unwrap();
        private(&directory).expect("it is as it was made");
        fs::set_permissions(&directory, fs::Permissions::from_mode(0o750)).unwrap();
        assert!(private(&directory).is_err());
        let link = temporary.path().join("link");
        std::os::unix::fs::symlink(temporary.path(), &link).unwrap();
        assert!(private(&link).is_err());
    }
}
