//! Why a database file cannot be opened, read or changed.

use std::fmt;
use std::io::ErrorKind;
use std::path::PathBuf;

use rustix::io::Errno;

/// The remedy for a damaged file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Remedy {
    /// Continue without the file, and renew the bookie if its entries have other replicas.
    Replicas,
    /// Restore the file from a backup, because its other replica is unusable too.
    Copy,
}

impl fmt::Display for Remedy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Replicas => {
                "if other bookies have replicas of all its entries (georepl ledger check), move the \
                 bookie's files away and renew it (georepl bookie renew); otherwise keep the region's \
                 directory, and restore all of it from a backup, because one older file is refused"
            }
            Self::Copy => {
                "the metadata has no intact file, and no ledger can be found without one; keep the \
                 region's directory, and restore it from a backup as a whole, because the bookies refuse older metadata"
            }
        })
    }
}

/// The error of opening a database file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum OpenFileError {
    /// Another process has the file open.
    #[error("{} is in use by another process; stop that process first", .file.display())]
    InUse {
        /// The file.
        file: PathBuf,
    },
    /// The file is missing or empty.
    #[error("{} is missing or empty; restore it", .file.display())]
    Gone {
        /// The file.
        file: PathBuf,
    },
    /// The file is corrupt.
    #[error("{} is damaged ({reason}); {remedy}", .file.display())]
    Damaged {
        /// The file.
        file: PathBuf,
        /// The cause.
        reason: String,
        /// The remedy.
        remedy: Remedy,
    },
    /// The file has a format that this version cannot read.
    #[error("{} has format {found}, which this version does not read; use the georepl version that wrote it", .file.display())]
    OtherFormat {
        /// The file.
        file: PathBuf,
        /// The file's format.
        found: String,
    },
    /// The file belongs to another bookie or store.
    #[error("{} belongs to {found}, not to {expected}; it was renamed or copied here", .file.display())]
    OtherOwner {
        /// The file.
        file: PathBuf,
        /// The owner that the file names.
        found: String,
        /// The expected owner.
        expected: String,
    },
    /// A bookie's entry file is intact, but is not the one that its index expects.
    #[error("{} does not match the bookie's index ({reason}); put the right file back; {}", .file.display(), Remedy::Replicas)]
    Mismatched {
        /// The file.
        file: PathBuf,
        /// The difference.
        reason: &'static str,
    },
    /// The two files of the metadata belong to different stores.
    #[error(
        "{} and {} belong to different metadata stores, so one was copied here; move the wrong one away, \
         and it is written again from the other; after restoring a backup that has no mirror, move the mirror away",
        .file.display(), .mirror.display()
    )]
    OtherStore {
        /// The first file.
        file: PathBuf,
        /// The second file.
        mirror: PathBuf,
    },
    /// The metadata's mirror is a symbolic link, and is newer than the file in the directory.
    #[error(
        "{} is older than the file that {} links to; if this directory was restored from a copy that kept its \
         links, remove that link to return to the copy's state; if all bookies are newer too, move the older file away",
        .file.display(), .mirror.display()
    )]
    OlderThanLink {
        /// The older file.
        file: PathBuf,
        /// The link.
        mirror: PathBuf,
    },
    /// An I/O operation failed.
    #[error("{} cannot be opened: {reason}", .file.display())]
    Disk {
        /// The file.
        file: PathBuf,
        /// The operating system's error.
        reason: String,
    },
    /// The file's thread could not be started.
    #[error("cannot start the thread for {}: {reason}", .file.display())]
    NoThread {
        /// The file.
        file: PathBuf,
        /// The system's error.
        reason: String,
    },
}

impl OpenFileError {
    /// The message without a remedy, for damage that is being repaired.
    pub(crate) fn cause(&self) -> String {
        match self {
            Self::Damaged { file, reason, .. } => {
                format!("{} is damaged ({reason})", file.display())
            }
            other => other.to_string(),
        }
    }
}

/// Why a file could not be read or changed. A change may have been made all the same.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FileError {
    /// There is no space left. The file can still be read, and changed if there is space for it.
    #[error("no space left on the disk for {}", .file.display())]
    Full { file: PathBuf },
    /// It, or what it is found by, lies elsewhere or nowhere. Changed all the same, where nobody will look for it.
    #[error("{} was removed or replaced; restore it", .missing.display())]
    Misplaced { missing: PathBuf },
    /// The database has found its content corrupt.
    #[error("{} is damaged ({reason})", .file.display())]
    Damaged { file: PathBuf, reason: String },
    /// Anything else.
    #[error("{} failed: {reason}", .file.display())]
    Failed { file: PathBuf, reason: String },
}

impl FileError {
    /// The message without a remedy, for damage that is being repaired.
    pub(crate) fn cause(&self) -> String {
        match self {
            Self::Misplaced { missing } => format!("{} was removed or replaced", missing.display()),
            other => other.to_string(),
        }
    }
}

/// What an error of the database means for who opens a file.
pub(super) fn refusal(file: PathBuf, remedy: Remedy, error: redb::Error) -> OpenFileError {
    let reason = match error {
        redb::Error::DatabaseAlreadyOpen => return OpenFileError::InUse { file },
        redb::Error::UpgradeRequired(version) => {
            return OpenFileError::OtherFormat { file, found: format!("{version} of redb") };
        }
        // The database's own word for a file that it did not write.
        redb::Error::Io(error) if error.kind() == ErrorKind::InvalidData => {
            "it is not a database".into()
        }
        redb::Error::Io(error) if error.kind() == ErrorKind::UnexpectedEof => {
            "it is truncated".into()
        }
        redb::Error::Io(error) if error.kind() == ErrorKind::NotFound => {
            return OpenFileError::Gone { file };
        }
        // A bad sector, or a checksum of the file system.
        redb::Error::Io(error) if Errno::from_io_error(&error) == Some(Errno::IO) => {
            error.to_string()
        }
        redb::Error::Io(error) => {
            return OpenFileError::Disk { file, reason: error.to_string() };
        }
        error => error.to_string(),
    };
    OpenFileError::Damaged { file, reason, remedy }
}
