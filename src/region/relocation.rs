//! Moves a bookie's files to another disk, and leaves symbolic links in the region's directory.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, fchown, symlink};
use std::path::{Path, PathBuf};

use georepl_storage::{BookieId, DirectoryDisk, METADATA_FILES};

use super::builder::lock_directory;
use super::directory::{Absent, Wanted};
use super::error::OpenRegionError;
use super::handle::Region;

const COPY_BYTES: usize = 64 << 10;

/// Why a bookie was not moved. The region still finds both of its files, and the move can be repeated.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MoveBookieError {
    /// The region cannot be locked.
    #[error(transparent)]
    Region(#[from] OpenRegionError),
    /// The region has no such bookie.
    #[error("the region has no bookie {bookie}; it has {}", .bookies.join(", "))]
    UnknownBookie {
        /// The requested bookie.
        bookie: BookieId,
        /// The region's bookies.
        bookies: Vec<String>,
    },
    /// The destination has another file of the same name.
    #[error("{} already exists; choose another directory, or remove the file if an interrupted move left it and no region links to it", .0.display())]
    Exists(PathBuf),
    /// The file system failed.
    #[error("cannot move {} to {}: {error}", .file.display(), .to.display())]
    Disk {
        /// The file in the region's directory.
        file: PathBuf,
        /// The destination directory.
        to: PathBuf,
        /// The file system's error.
        error: io::Error,
    },
}

/// The result of [`Region::move_bookie`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MovedBookie {
    /// The moved files.
    pub files: Vec<PathBuf>,
    /// Its previous files outside the region's directory. They are kept, because a copy of the region may link to them.
    /// The list is empty if this region is the copy, because the original needs those files.
    pub left: Vec<PathBuf>,
}

impl Region {
    /// Moves a bookie's files to the directory `to`, which is created if needed. No process
    /// may have the region open. Blocks while it copies.
    ///
    /// The metadata's mirror moves along if it is beside the bookie. The first bookie that leaves the region's disk
    /// therefore takes a replica of the metadata with it.
    ///
    /// A file that is missing gets a link too, so that a renewed bookie is created at the destination.
    ///
    /// # Errors
    /// [`MoveBookieError`].
    #[doc(hidden)]
    pub fn move_bookie(
        directory: &Path,
        bookie: &BookieId,
        to: &Path,
    ) -> Result<MovedBookie, MoveBookieError> {
        let wanted = Wanted { name: None, bookies: 0, absent: Absent::Refuse };
        let held = lock_directory(directory, &wanted)?;
        let bookies = &held.manifest.bookies;
        if !bookies.iter().any(|id| id == bookie.as_str()) {
            let (bookie, bookies) = (bookie.clone(), bookies.clone());
            return Err(MoveBookieError::UnknownBookie { bookie, bookies });
        }
        // A copy of a region may take its own copies of the files that it shares with the original.
        let (mut moved, is_original) = (MovedBookie::default(), held.check_links().is_ok());
        if is_original {
            // The copies keep their permissions, and a link to the mirror ends this step.
            held.make_private_once();
        }
        let mut names =
            Vec::from(["redb", "entries"].map(|kind| format!("bookie-{bookie}.{kind}")));
        if takes_the_mirror(directory, &names[0], to) {
            // The mirror moves first, because it is no longer beside the bookie once the index has moved.
            names.insert(0, METADATA_FILES[1].into());
        }
        for name in names {
            let file =
                move_file(directory, &name, to, &mut moved.left).map_err(|error| {
                    match error.kind() {
                        io::ErrorKind::AlreadyExists if to.is_dir() => {
                            MoveBookieError::Exists(to.join(&name))
                        }
                        _ => MoveBookieError::Disk {
                            file: directory.join(&name),
                            to: to.into(),
                            error,
                        },
                    }
                })?;
            moved.files.push(file);
            if is_original {
                held.record_links();
            }
        }
        if !is_original {
            moved.left.clear();
        }
        Ok(moved)
    }
}

/// Whether the metadata's mirror is in the region's directory, or in that of the bookie's index. A region that has no
/// mirror, such as one from 0.1.5, creates it at the destination when it next opens.
fn takes_the_mirror(region: &Path, index: &str, to: &Path) -> bool {
    if region.join(METADATA_FILES[1]).symlink_metadata().is_err() {
        return !to.join(METADATA_FILES[1]).exists();
    }
    let directory_of = |name| Some(region.join(name).canonicalize().ok()?.parent()?.to_owned());
    let mirror = directory_of(METADATA_FILES[1]);
    mirror.is_some() && [region.canonicalize().ok(), directory_of(index)].contains(&mirror)
}

/// One rename switches the region from the old file to a synced copy. An old file elsewhere is added to `left`.
fn move_file(region: &Path, name: &str, to: &Path, left: &mut Vec<PathBuf>) -> io::Result<PathBuf> {
    if !to.exists() {
        DirectoryDisk::new(to).create()?;
        // Only root can change the owner, and only root has to.
        let owner = fs::metadata(region)?;
        let _ = fchown(File::open(to)?, Some(owner.uid()), Some(owner.gid()));
    } else if !to.is_dir() {
        return Err(io::ErrorKind::NotADirectory.into());
    }
    let (region, to) = (region.canonicalize()?, to.canonicalize()?);
    let (path, target) = (region.join(name), to.join(name));
    let source = unless_missing(path.canonicalize())?;
    if source.as_ref() == Some(&target) {
        return Ok(target);
    }
    if let (None, false, Ok(link)) = (&source, target.exists(), fs::read_link(&path)) {
        return Err(io::Error::other(format!(
            "it links to {}, which is missing; mount that disk, or remove the link if the file is lost",
            link.display()
        )));
    }
    let replacement = region.join(format!("moving-{name}"));
    unless_missing(fs::remove_file(&replacement))?;
    match &source {
        Some(source) if to == region => copy(source, &replacement)?,
        None if to == region => return unless_missing(fs::remove_file(&path)).map(|_| target),
        Some(source) => copy(source, &target).and_then(|()| symlink(&target, &replacement))?,
        None => symlink(&target, &replacement)?,
    }
    File::open(&to)?.sync_all()?;
    fs::rename(&replacement, &path)?;
    File::open(&region)?.sync_all()?;
    left.extend(source.filter(|source| *source != path));
    Ok(target)
}

/// Copies to a new file, with the same owner, permissions and holes, and syncs it. An incomplete copy is removed.
fn copy(source: &Path, target: &Path) -> io::Result<()> {
    let from = File::open(source)?;
    // Another region's process has it open if this directory is a copy that kept the links.
    from.try_lock()?;
    let metadata = from.metadata()?;
    let to = OpenOptions::new().write(true).create_new(true).mode(0o600).open(target)?;
    let fill = || {
        // Only root can change the owner, and only root has to.
        let _ = fchown(&to, Some(metadata.uid()), Some(metadata.gid()));
        to.set_permissions(metadata.permissions())?;
        to.set_len(metadata.len())?;
        let (mut buffer, zeros) = (vec![0; COPY_BYTES], vec![0; COPY_BYTES]);
        for offset in (0..metadata.len()).step_by(COPY_BYTES) {
            let block = &mut buffer[..(metadata.len() - offset).min(COPY_BYTES as u64) as usize];
            from.read_exact_at(block, offset)?;
            if *block != zeros[..block.len()] {
                to.write_all_at(block, offset)?;
            }
        }
        to.sync_all()
    };
    fill().inspect_err(|_| drop(fs::remove_file(target)))
}

fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
