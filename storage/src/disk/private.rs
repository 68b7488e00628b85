//! Files and directories that only their owner can read, whatever the umask.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::Path;

const ROOT: u32 = 0;

/// Opens a file for reading and writing. A missing one is created with mode 0600.
///
/// A file that root creates belongs to the owner of its directory, so a command under `sudo` does not lock a daemon out.
///
/// # Errors
/// The file system's error.
pub fn open_private(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.read(true).write(true).mode(0o600);
    // `create_new` follows no symbolic link, so root gives away only a file in that directory.
    let file = match options.clone().create_new(true).open(path) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            return options.create(true).truncate(false).open(path);
        }
        created => created?,
    };
    if file.metadata()?.uid() == ROOT
        && let Some(Ok(directory)) = path.parent().map(fs::metadata)
    {
        // Root may lack the capability, as in a container.
        let _ = fchown(&file, Some(directory.uid()), Some(directory.gid()));
    }
    Ok(file)
}

/// Removes the permissions of the group and of others.
pub(super) fn restrict(path: &Path) -> io::Result<()> {
    let mode = fs::metadata(path)?.mode();
    if mode & 0o077 == 0 {
        return Ok(());
    }
    fs::set_permissions(path, Permissions::from_mode(mode & 0o7700))
}
