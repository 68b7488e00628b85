//! Binds and connects to a region's Unix socket.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

use georepl::Region;
use tokio::net::{UnixListener, UnixStream};

use super::failure::{Exit, Failure};

/// Connects to the region's owner. `None` if no process is listening.
pub(crate) async fn connect(directory: &Path) -> Result<Option<UnixStream>, Failure> {
    let socket = path_in(directory)?;
    let connected = match short(&socket) {
        Ok(address) => UnixStream::connect(address.path(&socket)).await,
        Err(error) => Err(error),
    };
    match connected {
        Ok(stream) => Ok(Some(stream)),
        Err(error)
            if matches!(
                error.kind(),
                io::ErrorKind::NotFound
                    | io::ErrorKind::ConnectionRefused
                    // The owner exited before it read anything.
                    | io::ErrorKind::ConnectionReset
                    | io::ErrorKind::NotADirectory
            ) =>
        {
            Ok(None)
        }
        Err(error) => {
            let message = format!("cannot connect to {}: {error}", socket.display());
            Err(Failure::new(Exit::Unreachable, message))
        }
    }
}

/// The path of the socket in a directory. Fails if it is too long for this system.
pub(super) fn path_in(directory: &Path) -> Result<PathBuf, Failure> {
    let socket = Region::socket_in(directory);
    if is_long(&staging(&socket)) && !cfg!(target_os = "linux") {
        return Err(Failure::failed(format!(
            "the path of the socket {} is longer than the {PATH_BYTES_MAX} bytes that the system allows; \
             use a relative path from a closer directory, or move the region",
            socket.display()
        )));
    }
    Ok(socket)
}

/// Binds the socket, and replaces what a crashed owner left behind.
pub(super) fn bind(socket: &Path) -> io::Result<UnixListener> {
    let staging = staging(socket);
    let private = staging.parent().expect("the path has a parent");
    // Left by an owner that crashed here. If the removal fails, so does the next step.
    let _ = fs::remove_dir_all(private);
    // A new socket's mode follows the umask. The private directory blocks clients until it is 0600.
    DirBuilder::new().mode(0o700).create(private)?;
    let listener = UnixListener::bind(short(&staging)?.path(&staging))?;
    fs::set_permissions(&staging, Permissions::from_mode(0o600))?;
    fs::rename(&staging, socket)?;
    fs::remove_dir(private)?;
    Ok(listener)
}

/// The address of a socket, however long its path is.
enum Address {
    Itself,
    /// Through the open directory, in `/proc/self/fd`.
    Within {
        _directory: File,
        path: PathBuf,
    },
}

impl Address {
    fn path<'a>(&'a self, socket: &'a Path) -> &'a Path {
        match self {
            Self::Itself => socket,
            Self::Within { path, .. } => path,
        }
    }
}

fn short(socket: &Path) -> io::Result<Address> {
    if !is_long(socket) {
        return Ok(Address::Itself);
    }
    let directory = File::open(socket.parent().expect("the path has a parent"))?;
    let name = socket.file_name().expect("it has a name");
    let path = Path::new("/proc/self/fd").join(directory.as_raw_fd().to_string()).join(name);
    Ok(Address::Within { _directory: directory, path })
}

fn is_long(socket: &Path) -> bool {
    socket.as_os_str().len() > PATH_BYTES_MAX
}

/// Where the socket is bound at first.
fn staging(socket: &Path) -> PathBuf {
    socket.with_extension("new").join("s")
}

/// The longest socket path that all systems accept, without the final NUL.
const PATH_BYTES_MAX: usize = 103;

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn socket_is_only_for_its_user_and_replaces_leftovers() {
        let temporary = tempfile::tempdir().unwrap();
        let socket = path_in(temporary.path()).unwrap();
        let left = staging(&socket);
        fs::create_dir(left.parent().unwrap()).unwrap();
        drop(UnixListener::bind(left).unwrap());
        drop(bind(&socket).unwrap());
        let _listener = bind(&socket).unwrap();
        assert_eq!(fs::metadata(&socket).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(temporary.path()).unwrap().count(), 1, "the socket alone");
        assert!(connect(temporary.path()).await.unwrap().is_some());
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn path_of_any_length_leads_to_the_socket() {
        let temporary = tempfile::tempdir().unwrap();
        for bytes in [PATH_BYTES_MAX - 12, PATH_BYTES_MAX - 5, 200, 1_000] {
            let mut directory = temporary.path().to_owned();
            while directory.as_os_str().len() < bytes {
                let left = bytes - directory.as_os_str().len() - 1;
                directory.push("x".repeat(left.clamp(1, 100)));
            }
            fs::create_dir_all(&directory).unwrap();
            assert!(connect(&directory).await.unwrap().is_none());
            let _listener = bind(&path_in(&directory).unwrap()).unwrap();
            assert!(connect(&directory).await.unwrap().is_some(), "{bytes}");
        }
    }
}
