//! The directory of a region: who holds it, and what it says of itself.
//!
//! | file | what it is |
//! |---|---|
//! | `region.json` | the manifest: format, name, bookies, and a digest of them; written first, and restored from the metadata if it is lost |
//! | `lock` | locked as long as any file of the region is open; the lock dies with the process |
//! | `metadata.redb`, `metadata-mirror.redb`, `bookie-ID.redb`, `bookie-ID.entries` | what the region holds |
//! | `links.owner` | which directory may open the files behind symbolic links |
//! | `socket` | where the process that holds it may serve others |

mod links;
mod manifest;

use std::fs::{self, File, TryLockError};
use std::io::{self, Read, Seek, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};

use georepl_storage::{DirectoryDisk, Disk, FileId, METADATA_FILES, Presence, open_private};
use redb::{DatabaseError, StorageBackend};

use self::manifest::{MANIFEST, MANIFEST_UNFINISHED, write_manifest};
pub(super) use self::manifest::{Manifest, is_name, read_manifest};
use super::error::OpenRegionError;

/// What to do if a region does not exist.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Absent {
    /// Create an empty one.
    #[default]
    Create,
    /// Fail.
    Refuse,
}

const LOCK: &str = "lock";
const SOCKET: &str = "socket";

/// A directory that this process holds.
#[derive(Debug)]
pub(super) struct Directory {
    pub(super) manifest: Manifest,
    path: PathBuf,
    /// Unlocked when it is closed.
    lock: File,
}

/// What a directory of a new region is to say, and what one that exists has to say if it matters.
#[derive(Clone, Debug)]
pub(super) struct Wanted {
    pub(super) name: Option<String>,
    pub(super) bookies: usize,
    pub(super) absent: Absent,
}

impl Directory {
    /// Takes hold of a directory, and begins a region in it if there is none. Blocks.
    pub(super) fn open(path: &Path, wanted: &Wanted) -> Result<Self, OpenRegionError> {
        // Looked up again while it is held, wherever the process goes meanwhile.
        let absolute =
            std::path::absolute(path).map_err(|error| disk(path, "resolve the path", error))?;
        let path = absolute.as_path();
        let fresh = Self::prepare(path, wanted)?;
        let lock = lock(path)?;
        // Looked at again: whoever held the lock may have begun a region.
        let manifest = match (read_manifest(path)?, fresh) {
            (Some(found), _) => found,
            (None, Some(fresh)) => {
                write_manifest(path, &fresh)
                    .map_err(|error| disk(path, "create a region in", error))?;
                fresh
            }
            (None, None) => return Err(OpenRegionError::NotThere { directory: path.to_owned() }),
        };
        if let Some(expected) = &wanted.name
            && *expected != manifest.name
        {
            return Err(OpenRegionError::OtherName {
                directory: path.to_owned(),
                found: manifest.name,
                expected: expected.clone(),
            });
        }
        Ok(Self { manifest, path: path.to_owned(), lock })
    }

    /// Refuses a copy that shares linked files with its original. Blocks.
    pub(super) fn check_links(&self) -> Result<(), OpenRegionError> {
        links::check(&self.path).map_err(|refusal| disk(&self.path, "open", refusal))
    }

    /// Records that the linked files belong to this directory, after [`check_links`](Self::check_links). Blocks.
    pub(super) fn record_links(&self) {
        if let Err(error) = links::record(&self.path) {
            // A region on a full disk must open, so that topics can be deleted. The next opening tries again.
            tracing::warn!(
                "cannot record the owner of the links in {}: {error}",
                self.path.display()
            );
        }
    }

    /// See [`DirectoryDisk::make_private_once`]. Blocks.
    pub(super) fn make_private_once(&self) {
        DirectoryDisk::new(&self.path).make_private_once(&[".", MANIFEST, LOCK, links::RECORD]);
    }

    /// Whether it is where it was: neither renamed nor removed, nor replaced by another one.
    fn is_in_place(&self) -> bool {
        FileId::of(&self.lock).is_ok_and(|held| FileId::at(&lock_in(&self.path)) == Some(held))
    }

    /// Looks whether there is a region, or may be one; what it is to be if it is to be begun.
    fn prepare(path: &Path, wanted: &Wanted) -> Result<Option<Manifest>, OpenRegionError> {
        let directory = || path.to_owned();
        let found = match fs::metadata(path) {
            Ok(found) if found.is_dir() => Some(found),
            Ok(_) => return Err(OpenRegionError::NotADirectory { directory: directory() }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(disk(path, "access", error)),
        };
        if found.is_some() && read_manifest(path)?.is_some() {
            return Ok(None);
        }
        if found.is_some() {
            refuse_remains(path)?;
        }
        if wanted.absent == Absent::Refuse {
            return Err(OpenRegionError::NotThere { directory: directory() });
        }
        refuse_inside_another(path)?;
        let from_path = || path.file_name().map(|name| name.to_string_lossy().into_owned());
        let name = wanted.name.clone().or_else(from_path).unwrap_or_default();
        let manifest = Manifest::new(&name, wanted.bookies)?;
        match found {
            None => {
                DirectoryDisk::new(path).create().map_err(|error| disk(path, "create", error))?
            }
            Some(_) => {
                if let Err(foreign) = refuse_foreign(path) {
                    // A region that is begun just now has its manifest before it has anything else.
                    return read_manifest(path)?.map_or(Err(foreign), |_| Ok(None));
                }
            }
        }
        Ok(Some(manifest))
    }
}

/// A locked directory whose manifest is missing or damaged.
pub(super) struct WithoutManifest {
    path: PathBuf,
    _lock: File,
}

impl WithoutManifest {
    /// Refuses a copy that shares linked files with its original. Blocks.
    pub(super) fn lock(path: &Path) -> Result<Self, OpenRegionError> {
        let lock = lock(path)?;
        links::check(path).map_err(|refusal| disk(path, "open", refusal))?;
        Ok(Self { path: path.to_owned(), _lock: lock })
    }

    /// Blocks.
    pub(super) fn write(self, manifest: &Manifest) -> Result<(), OpenRegionError> {
        // Without a record of the links, a manifest that is newer than the linked files marks a copy.
        let written = links::record(&self.path).and_then(|()| write_manifest(&self.path, manifest));
        written.map_err(|error| disk(&self.path, "repair the manifest in", error))
    }
}

/// The files of a region. Whoever has one open, or could open it again, shares this, and with it the directory is held:
/// a topic that outlives its region still writes.
#[derive(Debug)]
pub(super) struct HeldDisk {
    files: DirectoryDisk,
    held: Directory,
}

/// What of a region on disk is no longer where it was when the region was opened, so that nobody who comes later would
/// find what is written there now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Misplaced {
    /// Its directory, which was renamed, removed or replaced.
    Directory(PathBuf),
    /// Both files of its metadata, without which no ledger is found. The path is that of the first.
    Metadata(PathBuf),
}

impl HeldDisk {
    pub(super) fn new(held: Directory) -> Self {
        Self { files: DirectoryDisk::new(&held.path), held }
    }

    /// Where the region is.
    pub(super) fn directory(&self) -> &Path {
        &self.held.path
    }

    /// See [`DirectoryDisk::bookie_file`].
    pub(super) fn bookie_file(&self) -> Result<Option<PathBuf>, OpenRegionError> {
        self.files.bookie_file().map_err(|error| disk(self.directory(), "list", error))
    }

    /// What is gone that the whole region needs.
    pub(super) fn gone(&self) -> Option<Misplaced> {
        if !self.held.is_in_place() {
            return Some(Misplaced::Directory(self.held.path.clone()));
        }
        // The store writes one lost file again at its next commit.
        let has_metadata = METADATA_FILES.iter().any(|name| self.files.is_in_place(name));
        (!has_metadata).then(|| Misplaced::Metadata(metadata_in(&self.held.path)))
    }
}

impl Disk for HeldDisk {
    fn open(
        &self,
        name: &str,
        presence: Presence,
    ) -> Result<Box<dyn StorageBackend>, DatabaseError> {
        self.files.open(name, presence)
    }

    fn locate(&self, name: &str) -> PathBuf {
        self.files.locate(name)
    }

    fn free_bytes(&self) -> Option<u64> {
        self.files.free_bytes()
    }

    fn free_bytes_for(&self, name: &str) -> Option<u64> {
        self.files.free_bytes_for(name)
    }

    fn discard(&self, name: &str, ranges: &[Range<u64>]) -> io::Result<()> {
        self.files.discard(name, ranges)
    }

    fn set_aside(&self, name: &str) -> io::Result<()> {
        self.files.set_aside(name)
    }

    fn misplaced(&self, name: &str) -> Option<PathBuf> {
        self.files.misplaced(name).or_else(|| {
            self.gone().map(|gone| match gone {
                Misplaced::Directory(path) | Misplaced::Metadata(path) => path,
            })
        })
    }
}

/// Where the region of this directory is served, if it is.
pub(super) fn socket_in(directory: &Path) -> PathBuf {
    directory.join(SOCKET)
}

/// The file that whoever holds the region of this directory has locked. It stays when they let go.
pub(super) fn lock_in(directory: &Path) -> PathBuf {
    directory.join(LOCK)
}

pub(super) fn manifest_in(directory: &Path) -> PathBuf {
    directory.join(MANIFEST)
}

pub(super) fn metadata_in(directory: &Path) -> PathBuf {
    directory.join(METADATA_FILES[0])
}

/// Whether a file of this name holds metadata or entries.
fn is_stored(name: &str) -> bool {
    let is_of_bookie = name.ends_with(".redb") || name.ends_with(".entries");
    (name.starts_with("bookie-") && is_of_bookie) || METADATA_FILES.contains(&name)
}

/// A region whose manifest is gone is no place for a new one.
fn refuse_remains(path: &Path) -> Result<(), OpenRegionError> {
    let entries = fs::read_dir(path).map_err(|error| disk(path, "list", error))?;
    for entry in entries {
        let name = entry.map_err(|error| disk(path, "list", error))?.file_name();
        let found = name.to_string_lossy();
        if is_stored(&found)
            // A region that is begun just now has its manifest before it has anything else.
            && read_manifest(path)?.is_none()
        {
            let (manifest, found) = (manifest_in(path), found.into_owned());
            return Err(OpenRegionError::ManifestGone { manifest, found });
        }
    }
    Ok(())
}

/// What is done to the files of a region, such as moving it or putting it back from a copy, is done to all that lies in
/// its directory.
fn refuse_inside_another(path: &Path) -> Result<(), OpenRegionError> {
    let absolute = std::path::absolute(path).map_err(|error| disk(path, "locate", error))?;
    // Where links lead to, as far as it is there.
    let around = match absolute.canonicalize() {
        Ok(there) => there.parent().map(Path::to_owned),
        Err(_) => absolute.ancestors().skip(1).find_map(|above| above.canonicalize().ok()),
    };
    let mut around = around.iter().flat_map(|around| around.ancestors());
    match around.find(|above| above.join(MANIFEST).is_file()) {
        Some(outer) => {
            let (directory, outer) = (path.to_owned(), outer.to_owned());
            Err(OpenRegionError::InsideAnother { directory, outer })
        }
        None => Ok(()),
    }
}

/// A new region's directory may have only the files of an interrupted creation, and a volume's `lost+found`.
fn refuse_foreign(path: &Path) -> Result<(), OpenRegionError> {
    let entries = fs::read_dir(path).map_err(|error| disk(path, "list", error))?;
    for entry in entries {
        let name = entry.map_err(|error| disk(path, "list", error))?.file_name();
        if ![MANIFEST_UNFINISHED, LOCK, "lost+found"].iter().any(|known| name == *known) {
            let found = name.to_string_lossy().into_owned();
            return Err(OpenRegionError::NotARegion { directory: path.to_owned(), found });
        }
    }
    Ok(())
}

/// Locks the directory for this process, and says so in the lock's file.
fn lock(path: &Path) -> Result<File, OpenRegionError> {
    let cannot = |error| disk(path, "lock", error);
    let mut file = open_private(&lock_in(path)).map_err(|error| match error.kind() {
        io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => {
            OpenRegionError::NotWritable { directory: path.to_owned(), reason: error.to_string() }
        }
        _ => cannot(error),
    })?;
    match file.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            let mut holder = String::new();
            // Only for the message; whoever holds it may just be writing.
            let _ = file.read_to_string(&mut holder);
            let pid = holder.trim().parse().ok();
            return Err(OpenRegionError::InUse { directory: path.to_owned(), pid });
        }
        Err(TryLockError::Error(error)) => return Err(cannot(error)),
    }
    let told = file.set_len(0).and_then(|()| file.rewind());
    // Only for the messages of others: a full disk must not keep anybody from opening the region to make room.
    let _ = told.and_then(|()| writeln!(file, "{}", std::process::id()));
    Ok(file)
}

fn disk(path: &Path, what: &'static str, error: impl ToString) -> OpenRegionError {
    OpenRegionError::Disk { path: path.to_owned(), what, reason: error.to_string() }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    fn wanted() -> Wanted {
        Wanted { name: None, bookies: 4, absent: Absent::Create }
    }

    fn refused(path: &Path, wanted: &Wanted) -> OpenRegionError {
        Directory::open(path, wanted).map(|_| ()).unwrap_err()
    }

    #[test]
    fn new_region_takes_the_name_of_its_directory_and_keeps_it() {
        let temporary = tempfile::tempdir().unwrap();
        let (first, second) = (temporary.path().join("data/west"), temporary.path().join("moved"));
        let made = Directory::open(&first, &wanted()).unwrap();
        assert_eq!((made.manifest.name.as_str(), made.manifest.bookies.len()), ("west", 4));
        drop(made);
        fs::rename(&first, &second).unwrap();
        let other = Wanted { bookies: 7, absent: Absent::Refuse, ..wanted() };
        let moved = Directory::open(&second, &other).unwrap();
        assert_eq!((moved.manifest.name.as_str(), moved.manifest.bookies.len()), ("west", 4));
        drop(moved);
        let named = Wanted { name: Some("east".into()), ..wanted() };
        assert!(refused(&second, &named).to_string().contains("west"));
    }

    #[test]
    fn second_opener_is_refused_with_the_pid_of_the_first_until_that_is_gone() {
        let temporary = tempfile::tempdir().unwrap();
        let path = temporary.path().join("west");
        let held = Directory::open(&path, &wanted()).unwrap();
        let error = refused(&path, &wanted());
        assert!(error.to_string().contains(&std::process::id().to_string()), "{error}");
        assert!(error.to_string().contains(path.to_str().unwrap()), "{error}");
        drop(held);
        Directory::open(&path, &wanted()).unwrap();
    }

    #[test]
    fn of_many_first_openers_one_begins_the_region_and_the_others_find_it_in_use() {
        let temporary = tempfile::tempdir().unwrap();
        for round in 0..ROUNDS {
            let path = temporary.path().join(format!("west-{round}"));
            // In half of the rounds the directory is there.
            if round % 2 == 0 {
                fs::create_dir(&path).unwrap();
            }
            let (start, begun) = (Barrier::new(OPENERS), AtomicBool::new(false));
            // Again and again, so that the beginning is met at each of its steps.
            let open = || {
                start.wait();
                loop {
                    match Directory::open(&path, &wanted()) {
                        Ok(held) => {
                            fs::write(path.join("metadata.redb"), "what is written next").unwrap();
                            begun.store(true, Ordering::SeqCst);
                            return Some(held);
                        }
                        Err(OpenRegionError::InUse { .. }) if begun.load(Ordering::SeqCst) => {
                            return None;
                        }
                        Err(OpenRegionError::InUse { .. }) => {}
                        Err(error) => panic!("{error}"),
                    }
                }
            };
            let held: Vec<_> = std::thread::scope(|scope| {
                let openers: Vec<_> = (0..OPENERS).map(|_| scope.spawn(open)).collect();
                openers.into_iter().filter_map(|opener| opener.join().unwrap()).collect()
            });
            assert_eq!(held.len(), 1);
        }
    }

    const OPENERS: usize = 4;
    const ROUNDS: usize = 60;

    #[test]
    fn beginning_that_was_cut_off_is_begun_again() {
        let temporary = tempfile::tempdir().unwrap();
        let path = temporary.path().join("west");
        fs::create_dir(&path).unwrap();
        fs::write(path.join(MANIFEST_UNFINISHED), "{\"form").unwrap();
        fs::write(path.join(LOCK), "").unwrap();
        let made = Directory::open(&path, &wanted()).unwrap();
        assert_eq!(read_manifest(&path).unwrap().unwrap(), made.manifest);
        assert!(!path.join(MANIFEST_UNFINISHED).exists());
    }

    #[test]
    fn what_is_no_region_is_left_as_it_is() {
        let temporary = tempfile::tempdir().unwrap();
        let path = temporary.path().join("west");
        let none = Wanted { absent: Absent::Refuse, ..wanted() };
        assert!(matches!(refused(&path, &none), OpenRegionError::NotThere { .. }));
        assert!(!path.exists());
        fs::write(&path, "a file").unwrap();
        assert!(matches!(refused(&path, &wanted()), OpenRegionError::NotADirectory { .. }));
        let full = temporary.path().join("full");
        fs::create_dir(&full).unwrap();
        fs::write(full.join("letter.txt"), "dear").unwrap();
        assert!(refused(&full, &wanted()).to_string().contains("letter.txt"));
        assert_eq!(fs::read_dir(&full).unwrap().count(), 1);
        let bad = temporary.path().join("a b");
        assert!(matches!(refused(&bad, &wanted()), OpenRegionError::InvalidName { .. }));
        assert!(!bad.exists());
    }

    #[test]
    fn region_that_has_lost_its_manifest_is_no_place_for_another() {
        let temporary = tempfile::tempdir().unwrap();
        let path = temporary.path().join("west");
        for remains in ["metadata.redb", "bookie-west-bookie-3.redb"] {
            fs::create_dir(&path).unwrap();
            fs::write(path.join(remains), "entries").unwrap();
            for absent in [Absent::Refuse, Absent::Create] {
                let error = refused(&path, &Wanted { absent, ..wanted() });
                assert!(matches!(error, OpenRegionError::ManifestGone { .. }), "{error}");
                let manifest = path.join(MANIFEST).display().to_string();
                assert!(
                    [&manifest[..], remains].iter().all(|named| error.to_string().contains(named))
                );
            }
            assert_eq!(fs::read_dir(&path).unwrap().count(), 1, "nothing was made");
            fs::remove_dir_all(&path).unwrap();
        }
    }

    #[test]
    fn region_is_not_begun_inside_another() {
        let temporary = tempfile::tempdir().unwrap();
        let outer = temporary.path().join("west");
        drop(Directory::open(&outer, &wanted()).unwrap());
        std::os::unix::fs::symlink(&outer, temporary.path().join("link")).unwrap();
        let inner = ["west/east", "west/deep/er/east", "link/east"];
        for path in inner.map(|inner| temporary.path().join(inner)) {
            let error = refused(&path, &wanted());
            assert!(matches!(error, OpenRegionError::InsideAnother { .. }), "{error}");
            assert!(error.to_string().contains(outer.canonicalize().unwrap().to_str().unwrap()));
            assert!(!path.exists());
        }
        fs::create_dir(outer.join("empty")).unwrap();
        let error = refused(&outer.join("empty"), &wanted());
        assert!(matches!(error, OpenRegionError::InsideAnother { .. }), "{error}");
        drop(Directory::open(&temporary.path().join("link"), &wanted()).unwrap());
        drop(Directory::open(&temporary.path().join("east"), &wanted()).unwrap());
    }

    #[test]
    fn other_format_and_damaged_manifest_are_refused_by_name() {
        let temporary = tempfile::tempdir().unwrap();
        let path = temporary.path().join("west");
        drop(Directory::open(&path, &wanted()).unwrap());
        let whole = fs::read(path.join(MANIFEST)).unwrap();
        for format in [1, 3] {
            let text = format!(r#"{{"format": {format}, "shape": "another"}}"#);
            fs::write(path.join(MANIFEST), text).unwrap();
            let error = refused(&path, &wanted());
            assert!(matches!(error, OpenRegionError::OtherFormat { known: 2, .. }), "{error}");
        }
        fs::write(path.join(MANIFEST), r#"{"format": 2, "na"#).unwrap();
        let error = refused(&path, &wanted());
        assert!(error.to_string().contains(MANIFEST), "{error}");
        // Or a bit makes another name of it, or another bookie.
        for at in 0..whole.len() {
            let mut flipped = whole.clone();
            flipped[at] ^= 1;
            fs::write(path.join(MANIFEST), &flipped).unwrap();
            if let Ok(manifest) = read_manifest(&path) {
                assert_eq!(serde_json::to_vec_pretty(&manifest.unwrap()).unwrap(), whole, "{at}");
            }
        }
    }

    #[test]
    fn region_stays_where_it_was_opened_wherever_its_process_goes() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("west");
        let here = std::env::current_dir().unwrap();
        let root: PathBuf = here.components().skip(1).map(|_| "..").collect();
        let held = Directory::open(&root.join(path.strip_prefix("/").unwrap()), &wanted()).unwrap();
        assert!(held.path.is_absolute(), "{}", held.path.display());
        assert!(held.is_in_place());
    }
}
