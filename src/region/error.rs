//! Why a region cannot be opened or closed.

use std::path::PathBuf;
use std::sync::Arc;

use georepl_cursor::CloseError;
use georepl_storage::{
    Advice, BookieId, MetadataError, OpenBookieError, OpenFileError, RenewBookieError,
};

/// A bookie that could not be opened. The region may run without it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("bookie {bookie} did not open: {error}")]
pub struct MissingBookie {
    /// The bookie.
    pub bookie: BookieId,
    /// The cause.
    #[source]
    pub error: OpenBookieError,
}

/// A bookie of a region that was opened and serves no more.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailedBookie {
    /// The bookie.
    pub bookie: BookieId,
    /// Why, for people.
    pub reason: String,
}

/// The error of opening a region in a directory. Nothing changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OpenRegionError {
    /// The region does not exist, and [`Absent::Refuse`](crate::Absent::Refuse) is set.
    #[error("there is no region in {}; run publish or serve to create one", .directory.display())]
    NotThere {
        /// The directory.
        directory: PathBuf,
    },
    /// The path is not a directory.
    #[error("{} is not a directory; specify a region's directory", .directory.display())]
    NotADirectory {
        /// The path.
        directory: PathBuf,
    },
    /// The directory has other files, and no region.
    #[error(
        "{} is not a region and is not empty (it contains {found}); use an empty or new directory",
        .directory.display()
    )]
    NotARegion {
        /// The directory.
        directory: PathBuf,
        /// One of the files in it.
        found: String,
    },
    /// The directory has a region's files, but no manifest.
    #[error(
        "{} is missing, but the region's {found} exists; restore the file from a backup of this region",
        .manifest.display()
    )]
    ManifestGone {
        /// The manifest's path.
        manifest: PathBuf,
        /// One of the files in its directory.
        found: String,
    },
    /// The directory has a region's bookies, but no metadata.
    #[error(
        "{} is missing or empty, and so is its mirror, but {} exists; no ledger can be found without them; move one back, or \
         keep the region's directory and restore all of it from a backup; nothing was created in its place",
        .metadata.display(), .found.display()
    )]
    MetadataGone {
        /// The metadata file's path.
        metadata: PathBuf,
        /// The file of one of the bookies.
        found: PathBuf,
    },
    /// The manifest and the metadata belong to different regions.
    #[error(
        "{} lists the bookies {}, but {} lists {}: one of the two files belongs to another region; restore \
         the right one; nothing was changed",
        .manifest.display(), .named.join(", "), .metadata.display(), .known.join(", ")
    )]
    OtherManifest {
        /// The manifest's path.
        manifest: PathBuf,
        /// The bookies in the manifest.
        named: Vec<String>,
        /// The metadata file's path.
        metadata: PathBuf,
        /// The bookies in the metadata.
        known: Vec<String>,
    },
    /// The directory is inside another region's.
    #[error(
        "{} is inside another region's directory, {}; use a directory outside it",
        .directory.display(), .outer.display()
    )]
    InsideAnother {
        /// The directory.
        directory: PathBuf,
        /// The other region's directory.
        outer: PathBuf,
    },
    /// The region is already open, in another process or in this one.
    #[error(
        "the region in {} is in use by {}; stop that process first",
        .directory.display(),
        .pid.map_or_else(|| "another process".to_owned(), |pid| format!("process {pid}"))
    )]
    InUse {
        /// The directory.
        directory: PathBuf,
        /// The owner's process ID, if it has recorded one.
        pid: Option<u32>,
    },
    /// The region has a format that this version cannot read.
    #[error(
        "the region in {} has format {found}, but this version reads format {known}; use the georepl version that wrote it",
        .directory.display()
    )]
    OtherFormat {
        /// The directory.
        directory: PathBuf,
        /// The region's format.
        found: u64,
        /// The format that this version reads.
        known: u64,
    },
    /// A file of the region is corrupt.
    #[error("{} is damaged: {reason}; restore it from a backup", .file.display())]
    Damaged {
        /// The file.
        file: PathBuf,
        /// The cause.
        reason: String,
    },
    /// The region has another name.
    #[error("the region in {} is {found}, not {expected}", .directory.display())]
    OtherName {
        /// The directory.
        directory: PathBuf,
        /// Its name.
        found: String,
        /// The requested name.
        expected: String,
    },
    /// The name is invalid.
    #[error("invalid region name `{name}`; use letters, digits, '.', '_' and '-'")]
    InvalidName {
        /// The name.
        name: String,
    },
    /// The region's files are not writable. Opening a region always writes, at least to its lock
    /// file.
    #[error(
        "cannot lock {}: {reason}; opening a region needs write access; to inspect this one, copy its \
         directory with cp -rL while no process is using it, and open the copy",
        .directory.display()
    )]
    NotWritable {
        /// The directory.
        directory: PathBuf,
        /// The operating system's error.
        reason: String,
    },
    /// An I/O operation failed.
    #[error("cannot {what} {}: {reason}", .path.display())]
    Disk {
        /// The file or directory.
        path: PathBuf,
        /// The operation.
        what: &'static str,
        /// The operating system's error.
        reason: String,
    },
    /// The metadata file cannot be used.
    #[error(transparent)]
    Metadata(#[from] OpenFileError),
    /// The metadata could not be read to identify its region.
    #[error(transparent)]
    Record(#[from] MetadataError),
    /// Too few bookies could be opened.
    #[error(
        "region {region} has {opened} of the {needed} bookies that a ledger needs: {}",
        .missing.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
    )]
    TooFewBookies {
        /// The region.
        region: Arc<str>,
        /// Bookies that could be opened.
        opened: usize,
        /// The ensemble size.
        needed: usize,
        /// The others.
        missing: Vec<MissingBookie>,
    },
}

impl OpenRegionError {
    /// Whether to retry, reopen or give up.
    pub const fn advice(&self) -> Advice {
        match self {
            Self::InUse { .. } | Self::Disk { .. } | Self::Record(_) => Advice::Retry,
            Self::NotThere { .. }
            | Self::NotADirectory { .. }
            | Self::NotARegion { .. }
            | Self::ManifestGone { .. }
            | Self::MetadataGone { .. }
            | Self::OtherManifest { .. }
            | Self::InsideAnother { .. }
            | Self::OtherFormat { .. }
            | Self::Damaged { .. }
            | Self::OtherName { .. }
            | Self::NotWritable { .. }
            | Self::InvalidName { .. }
            | Self::Metadata(_)
            | Self::TooFewBookies { .. } => Advice::GiveUp,
        }
    }
}

/// Why a bookie of a region was not renewed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RenewRegionBookieError {
    /// The region cannot be opened.
    #[error(transparent)]
    Region(#[from] OpenRegionError),
    /// The region has no such bookie.
    #[error(
        "region {region} has no bookie {bookie}; it has {}",
        .ids.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
    )]
    NotItsOwn {
        /// The region.
        region: Arc<str>,
        /// The bookie.
        bookie: BookieId,
        /// The bookies that it has.
        ids: Vec<BookieId>,
    },
    /// The bookie was not renewed.
    #[error(transparent)]
    Bookie(#[from] RenewBookieError),
}

/// A topic's last ledger could not be closed, so its end is not recorded.
#[derive(Debug, thiserror::Error)]
#[error("cannot close topic {topic} of region {region}: {error}")]
pub struct CloseRegionError {
    pub(super) region: Arc<str>,
    pub(super) topic: String,
    #[source]
    pub(super) error: CloseError,
}

impl CloseRegionError {
    /// Whether to retry, reopen or give up.
    pub const fn advice(&self) -> Advice {
        self.error.advice()
    }
}

/// An error as the text that `EmbeddedTopics` returns.
pub(super) fn message(error: impl ToString) -> Arc<str> {
    error.to_string().into()
}
