//! Decides which directory may open files that are behind symbolic links.
//!
//! `cp -r`, `rsync -a` and `tar` keep links, so a copy of a region shares its moved bookies with the original. An
//! opening changes a bookie, and the other directory could then not use it again. A region with links therefore
//! records where it is. A copy carries that record, and finds the original through it.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use georepl_storage::open_private;

/// The header, a line with the directory's device and inode, and its path.
pub(super) const RECORD: &str = "links.owner";
const MAGIC: &str = "georepl-links ";
const HEADER: &str = "georepl-links 1\n";

/// Why a directory may not use its links.
#[derive(Debug, thiserror::Error)]
pub(in crate::region) enum Refusal {
    #[error(
        "it is a copy of {}, and both link to {}; opening it would take that file from the original; \
         {REMEDY}; to give up the original instead, empty {}",
        .original.display(), .file.display(), .record.display()
    )]
    Copy { original: PathBuf, file: PathBuf, record: PathBuf },
    #[error(
        "it was copied or moved here after {} was last used, and the original may still link to that \
         file; {REMEDY}; if there is no original any more, make {} an empty file",
        .file.display(), .record.display()
    )]
    MaybeCopy { file: PathBuf, record: PathBuf },
    #[error(
        "cannot tell whether {} still links to the same files: {error}; if it does not, empty {}",
        .original.display(), .record.display()
    )]
    Unchecked { original: PathBuf, error: io::Error, record: PathBuf },
    #[error(
        "{} has an unknown format; use the georepl version that wrote it, or empty it if no other \
         directory links to the same files",
        .0.display()
    )]
    Format(PathBuf),
    #[error("cannot read its symbolic links: {0}")]
    Disk(#[from] io::Error),
}

const REMEDY: &str = "copy the stopped original again, following links (cp -aL)";

/// Checks that no other directory owns the files that this one links to.
pub(super) fn check(directory: &Path) -> Result<(), Refusal> {
    let (own, record) = (links(directory)?, directory.join(RECORD));
    if own.is_empty() {
        return Ok(());
    }
    let content = match fs::read(&record) {
        Ok(content) if content.trim_ascii().is_empty() => return Ok(()),
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        content => content?,
    };
    if content.starts_with(MAGIC.as_bytes()) && !content.starts_with(HEADER.as_bytes()) {
        return Err(Refusal::Format(record));
    }
    // The record is missing or damaged.
    let Some((recorded_id, path)) = decode(&content) else {
        let file = own.into_iter().find(|file| is_newer_than_last_use(directory, file));
        return file.map_or(Ok(()), |file| Err(Refusal::MaybeCopy { file, record }));
    };
    let own_id = id(directory)?;
    // It was renamed, or it is a restored backup in the place of the original.
    if own_id == recorded_id || id(path).is_ok_and(|id| id == own_id) {
        return Ok(());
    }
    // The original may have been renamed since it was last opened.
    let parents = [path.parent(), directory.parent()].into_iter().flatten();
    let siblings = parents.flat_map(fs::read_dir).flatten().flatten().map(|entry| entry.path());
    let renamed = siblings.filter(|sibling| id(sibling).is_ok_and(|id| id == recorded_id));
    for original in [path.to_owned()].into_iter().chain(renamed) {
        let theirs = match links(&original) {
            Ok(theirs) => theirs,
            Err(error) if is_absent(&error) => continue,
            Err(error) => return Err(Refusal::Unchecked { original, error, record }),
        };
        if let Some(file) = own.intersection(&theirs).next() {
            return Err(Refusal::Copy { original, file: file.clone(), record });
        }
    }
    Ok(())
}

/// Records the directory as the owner of the files that it links to, if there are any. Call [`check`] first.
pub(super) fn record(directory: &Path) -> io::Result<()> {
    let (record, path) = (directory.join(RECORD), directory.canonicalize()?);
    let start = format!("{HEADER}{}\n", id(directory)?);
    let content = [start.as_bytes(), path.as_os_str().as_bytes()].concat();
    if links(directory)?.is_empty() || fs::read(&record).is_ok_and(|found| found == content) {
        return Ok(());
    }
    let unfinished = record.with_added_extension("new");
    let mut file = open_private(&unfinished)?;
    file.set_len(0)?;
    file.write_all(&content).and_then(|()| file.sync_all())?;
    fs::rename(unfinished, record)?;
    File::open(directory)?.sync_all()
}

fn decode(content: &[u8]) -> Option<(&str, &Path)> {
    let rest = content.strip_prefix(HEADER.as_bytes())?;
    let (id, path) = rest.split_at(rest.iter().position(|byte| *byte == b'\n')?);
    Some((str::from_utf8(id).ok()?, Path::new(OsStr::from_bytes(&path[1..]))))
}

/// The device and the inode, which a rename keeps.
fn id(directory: &Path) -> io::Result<String> {
    fs::metadata(directory).map(|found| format!("{} {}", found.dev(), found.ino()))
}

/// The files outside the directory that its stored files link to. They may be missing.
fn links(directory: &Path) -> io::Result<BTreeSet<PathBuf>> {
    let (directory, mut links) = (directory.canonicalize()?, BTreeSet::new());
    for entry in fs::read_dir(&directory)? {
        let entry = entry?;
        let (name, path) = (entry.file_name(), entry.path());
        if super::is_stored(&name.to_string_lossy()) && entry.file_type()?.is_symlink() {
            let dangling = |_| fs::read_link(&path).map(|target| directory.join(target));
            let target = path.canonicalize().or_else(dangling)?;
            if !target.starts_with(&directory) {
                links.insert(target);
            }
        }
    }
    Ok(links)
}

/// Recognises a copy of a region whose links have no record, because an operator made them or the record is lost. Every
/// opening writes to the bookies, so only a copy has a manifest that was created after the last write.
fn is_newer_than_last_use(directory: &Path, file: &Path) -> bool {
    let compare = || {
        let (manifest, file) = (fs::metadata(super::manifest_in(directory))?, fs::metadata(file)?);
        // A file that was itself copied has been modified before it was created.
        io::Result::Ok(
            file.created()? <= file.modified()? && file.modified()? < manifest.created()?,
        )
    };
    compare().unwrap_or(false)
}

fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}
