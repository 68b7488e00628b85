//! One database file: opened and judged, changed in durable commits, and what becomes of it when its disk fails.

use std::collections::BTreeMap;
use std::mem;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use redb::{
    Builder, CompactionMode, Database, Durability, ReadTransaction, ReadableDatabase,
    ReadableTable, TableDefinition, TableError, WriteTransaction,
};

use super::companion::{Companion, CompanionFile};
use super::error::{FileError, OpenFileError, Remedy, refusal};
use super::watched::{AFTER_A_FAILED_SYNC, Watch, WatchedFile, prepare};
use super::{Disk, Presence};

/// What a file says of itself: `format`, `owner`, and what its owner adds.
const META: TableDefinition<'_, &str, &str> = TableDefinition::new("meta");

/// How long a file that could not be opened again is left alone before the next attempt.
const REOPEN_PAUSE: Duration = Duration::from_secs(1);

/// After this, who waits for the lock looks whether a compaction has it.
const LOCK_PATIENCE: Duration = Duration::from_millis(10);

/// What a file should be.
#[derive(Clone, Debug)]
pub(crate) struct FileSpec {
    /// Its name on the disk.
    pub(crate) name: String,
    /// Whose it is, as it is stored in the file.
    pub(crate) owner: String,
    /// The formats that are read, oldest first. A new file gets the last one.
    pub(crate) formats: &'static [&'static str],
    /// Memory for pages, in bytes.
    pub(crate) cache_bytes: usize,
    pub(crate) verify: Verify,
    /// What to do when it is damaged.
    pub(crate) remedy: Remedy,
    /// Makes its tables, in the transaction in which it becomes the owner's.
    pub(crate) create: fn(&WriteTransaction) -> Result<(), redb::Error>,
    /// Opens its tables, to see that they are there.
    pub(crate) check: fn(&ReadTransaction) -> Result<(), redb::Error>,
}

/// When an opening verifies the checksums of all pages, which reads the whole file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verify {
    Always,
    /// Only if redb has to repair the file.
    IfRepaired,
}

/// Whether a turn has changed something that must be durable before it is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Changed {
    Something,
    /// The [`Companion`] has synced the change and replays it after a crash, so the database does not sync.
    Replayable,
    Nothing,
}

/// A database file that is open, or is opened again when it is needed after its disk failed.
///
/// What is opened again must exist, be no other file and have its tables. After a failed *sync* it is not opened again:
/// the system may have dropped the pages it could not write and yet show them to who reads the file, so that later
/// commits would stand on nothing.
#[derive(Debug)]
pub(crate) struct DatabaseFile {
    disk: Arc<dyn Disk>,
    spec: FileSpec,
    watch: Arc<Watch>,
    slot: RwLock<Slot>,
    /// Then it is open, and the slot is locked for long.
    is_compacting: AtomicBool,
    companion: OnceLock<Arc<dyn Companion>>,
}

#[derive(Debug)]
struct Slot {
    access: Access,
    /// Counts openings, so that of two threads that meet the same failure only one closes the file.
    opening: u64,
    /// What the file says of itself.
    meta: Meta,
}

#[derive(Debug)]
enum Access {
    Open(Database),
    /// Closed for this reason; opened again from then on, or never.
    Closed {
        error: FileError,
        retry_at: Option<Instant>,
    },
}

/// The rows of [`META`].
type Meta = BTreeMap<String, String>;

impl DatabaseFile {
    /// Opens the file; one that may be new is made of an empty one. One that was not closed has the last commit that was
    /// made. Blocks.
    pub(crate) fn open(
        disk: Arc<dyn Disk>,
        spec: FileSpec,
        presence: Presence,
    ) -> Result<Self, OpenFileError> {
        let watch = Arc::new(Watch {
            bytes_max: AtomicU64::new(u64::MAX),
            full: AtomicBool::new(false),
            sync_failed: AtomicBool::new(false),
            is_recovering: AtomicBool::new(false),
        });
        let (database, meta) = open_database(&*disk, &spec, &watch, presence)?;
        let slot = RwLock::new(Slot { access: Access::Open(database), opening: 0, meta });
        let (is_compacting, companion) = (AtomicBool::new(false), OnceLock::new());
        Ok(Self { disk, spec, watch, slot, is_compacting, companion })
    }

    /// A closed file on the same disk. It shares this file's size limit, and a failed sync of either ends both.
    pub(crate) fn companion_file(&self, name: String) -> CompanionFile {
        CompanionFile::new(self.disk.clone(), name, self.watch.clone())
    }

    /// Recovers a companion whose file is open. From now on, it is reopened and recovered with the database. Blocks.
    pub(crate) fn attach(&self, companion: Arc<dyn Companion>) -> Result<(), OpenFileError> {
        let companion = self.companion.get_or_init(|| companion);
        let slot = self.slot.write();
        match &slot.access {
            Access::Open(database) => self.recover(&**companion, database),
            Access::Closed { error, .. } => {
                Err(OpenFileError::Disk { file: self.path(), reason: error.to_string() })
            }
        }
    }

    fn recover(&self, companion: &dyn Companion, database: &Database) -> Result<(), OpenFileError> {
        self.watch.is_recovering.store(true, Ordering::Relaxed);
        let recovered =
            guarded(|| commit(database, |transaction| Ok(((), companion.recover(transaction)?))));
        self.watch.is_recovering.store(false, Ordering::Relaxed);
        recovered.map_err(|error| refusal(self.path(), self.spec.remedy, error))
    }

    fn failed(&self, reason: impl ToString) -> FileError {
        FileError::Failed { file: self.path(), reason: reason.to_string() }
    }

    /// Where it is, for people.
    pub(crate) fn path(&self) -> PathBuf {
        self.disk.locate(&self.spec.name)
    }

    /// From now on nothing is written at or beyond this many bytes; what would be fails as on a full disk.
    pub(crate) fn limit(&self, bytes_max: u64) {
        self.watch.bytes_max.store(bytes_max, Ordering::Relaxed);
    }

    /// Why nothing that is changed in the file may be relied on, as far as is known without trying.
    pub(crate) fn fault(&self) -> Option<FileError> {
        // Tasks ask this, and must not wait for a compaction.
        while !self.is_compacting.load(Ordering::Relaxed) {
            match self.slot.try_read_for(LOCK_PATIENCE).as_ref().map(|slot| &slot.access) {
                Some(Access::Closed { error, .. }) => return Some(error.clone()),
                Some(Access::Open(_)) => break,
                None => {}
            }
        }
        self.in_place().err()
    }

    /// Whether the file lies where it was opened. Who answers for something that is in it asks this after it was committed
    /// and before the answer: a file that is removed while it is open takes with it what is in it. It stays open all the
    /// same, so that no other file is taken for it when it is put back.
    pub(crate) fn in_place(&self) -> Result<(), FileError> {
        let companion = || self.disk.misplaced(self.companion.get()?.file().name());
        match self.disk.misplaced(&self.spec.name).or_else(companion) {
            None => Ok(()),
            Some(missing) => Err(FileError::Misplaced { missing }),
        }
    }

    /// What the file says of itself under a name.
    pub(crate) fn meta(&self, name: &str) -> Option<String> {
        self.slot.read().meta.get(name).cloned()
    }

    /// Lets the file say more of itself, durably. From then on a file that does not say so is another one. Blocks.
    pub(crate) fn set_meta<const N: usize>(
        &self,
        rows: [(&str, String); N],
    ) -> Result<(), FileError> {
        self.set_meta_with(rows, |_| Ok(()))
    }

    /// Like [`set_meta`](Self::set_meta), in one commit with another change.
    pub(crate) fn set_meta_with<const N: usize>(
        &self,
        rows: [(&str, String); N],
        change: impl FnOnce(&WriteTransaction) -> Result<(), redb::Error>,
    ) -> Result<(), FileError> {
        self.change(|transaction| {
            change(transaction)?;
            let mut meta = transaction.open_table(META)?;
            for (name, value) in &rows {
                meta.insert(*name, value.as_str())?;
            }
            Ok(((), Changed::Something))
        })?;
        self.slot.write().meta.extend(rows.map(|(name, value)| (name.to_owned(), value)));
        Ok(())
    }

    /// Reads what is committed and durable. Does not wait for a change that is under way. Blocks.
    pub(crate) fn read<R>(
        &self,
        read: impl FnOnce(&ReadTransaction) -> Result<R, redb::Error>,
    ) -> Result<R, FileError> {
        self.with_database(|database| read(&database.begin_read()?))
    }

    /// Like [`read`](Self::read), for a file that has just been opened. An error tells damage from a failed disk.
    pub(crate) fn load<R>(
        &self,
        read: impl FnOnce(&ReadTransaction) -> Result<R, redb::Error>,
    ) -> Result<R, OpenFileError> {
        let loaded = match &self.slot.read().access {
            Access::Open(database) => guarded(|| read(&database.begin_read()?)),
            Access::Closed { .. } => Err(redb::Error::PreviousIo),
        };
        loaded.map_err(|error| refusal(self.path(), self.spec.remedy, error))
    }

    /// Reads every page from the disk again, and verifies its checksum. Blocks.
    pub(crate) fn verify(&self) -> Result<(), OpenFileError> {
        let verified = match &mut self.slot.write().access {
            Access::Open(database) => guarded(|| match database.check_integrity()? {
                true => Ok(()),
                // The repair may have gone back to an earlier commit.
                false => Err(redb::Error::Corrupted("it needed a repair".into())),
            }),
            // Reopening verifies it.
            Access::Closed { .. } => Ok(()),
        };
        verified.map_err(|error| refusal(self.path(), self.spec.remedy, error))
    }

    /// Applies a change as one: it is durable when this returns. After an error nothing of it may be taken for done, nor
    /// for not done. Blocks.
    pub(crate) fn change<R>(
        &self,
        change: impl FnOnce(&WriteTransaction) -> Result<(R, Changed), redb::Error>,
    ) -> Result<R, FileError> {
        self.with_database(|database| commit(database, change))
    }

    /// The free space for this file or for its companion, whichever is less.
    pub(crate) fn free_bytes(&self) -> Option<u64> {
        let companion = self.companion.get().map(|companion| companion.file().name());
        let names = companion.into_iter().chain([self.spec.name.as_str()]);
        names.filter_map(|name| self.disk.free_bytes_for(name)).min()
    }

    /// Moves what the file holds to its beginning and cuts the rest off. Nothing is read meanwhile. Blocks for as long as it
    /// takes to go over all that it holds. One that is damaged stays as it is.
    pub(crate) fn compact(&self) -> Result<(), FileError> {
        let mut slot = self.slot.write();
        let opening = slot.opening;
        let Access::Open(database) = &mut slot.access else { return Ok(()) };
        self.is_compacting.store(true, Ordering::Relaxed);
        let compacted = guarded(|| {
            // A failed integrity check would roll back replayable changes.
            commit(database, |_| Ok(((), Changed::Something)))?;
            // A compaction that is cut short needs a repair, which refuses the whole file for one bit that has flipped.
            database.check_integrity()?;
            Ok(database.compact(CompactionMode::Balanced)?)
        });
        self.is_compacting.store(false, Ordering::Relaxed);
        drop(slot);
        compacted.map_err(|error| self.on_failure(opening, &error))?;
        // Its commits leave out what lets the file be opened after a crash without a repair.
        self.change(|_| Ok(((), Changed::Something)))
    }

    /// Closes the file for good. Blocks.
    pub(crate) fn close(&self) {
        let closed = Access::Closed { error: self.failed("it was closed"), retry_at: None };
        if let Access::Open(database) = mem::replace(&mut self.slot.write().access, closed) {
            close(database);
        }
        if let Some(companion) = self.companion.get() {
            companion.file().close();
        }
    }

    fn with_database<R>(
        &self,
        run: impl FnOnce(&Database) -> Result<R, redb::Error>,
    ) -> Result<R, FileError> {
        let slot = self.opened()?;
        let Access::Open(database) = &slot.access else {
            return Err(self.failed("it was closed after a failure"));
        };
        match guarded(|| run(database)) {
            Ok(result) => Ok(result),
            Err(error) => {
                let opening = slot.opening;
                drop(slot);
                Err(self.on_failure(opening, &error))
            }
        }
    }

    fn opened(&self) -> Result<RwLockReadGuard<'_, Slot>, FileError> {
        let slot = self.slot.read();
        if let Access::Open(_) = slot.access {
            return Ok(slot);
        }
        drop(slot);
        let mut slot = self.slot.write();
        self.reopen(&mut slot)?;
        Ok(RwLockWriteGuard::downgrade(slot))
    }

    /// Opens the file again if it is closed and may be opened by now.
    fn reopen(&self, slot: &mut Slot) -> Result<(), FileError> {
        match &slot.access {
            Access::Open(_) => return Ok(()),
            Access::Closed { error, retry_at } => {
                if retry_at.is_none_or(|retry_at| Instant::now() < retry_at) {
                    return Err(error.clone());
                }
            }
        }
        let opened = match self.watch.sync_failed.load(Ordering::Relaxed) {
            true => Err(self.failed(AFTER_A_FAILED_SYNC)),
            false => self.open_again(&slot.meta),
        };
        match opened {
            Ok(database) => {
                slot.access = Access::Open(database);
                slot.opening += 1;
                Ok(())
            }
            Err(error) => {
                tracing::error!(%error, "cannot reopen the database file");
                let retry_at = Some(Instant::now() + REOPEN_PAUSE);
                slot.access = Access::Closed { error: error.clone(), retry_at };
                Err(error)
            }
        }
    }

    fn open_again(&self, known: &Meta) -> Result<Database, FileError> {
        let opened = open_database(&*self.disk, &self.spec, &self.watch, Presence::MustExist);
        let (database, meta) = opened.map_err(|error| self.failed(error))?;
        if meta != *known {
            return Err(self.failed("the file was replaced; restore the original"));
        }
        if let Some(companion) = self.companion.get()
            && let Err(error) =
                companion.reopen().and_then(|()| self.recover(&**companion, &database))
        {
            companion.file().close();
            close(database);
            return Err(self.failed(error));
        }
        Ok(database)
    }

    /// Closes the file: after a failed operation the database refuses every further one. Tries to open it again.
    fn on_failure(&self, opening: u64, error: &redb::Error) -> FileError {
        let mut slot = self.slot.write();
        if slot.opening == opening && matches!(slot.access, Access::Open(_)) {
            tracing::error!(file = %self.path().display(), %error, "the disk failed");
            let closed =
                Access::Closed { error: self.failed(error), retry_at: Some(Instant::now()) };
            if let Access::Open(failed) = mem::replace(&mut slot.access, closed) {
                close(failed);
            }
        }
        let full = self.watch.full.swap(false, Ordering::Relaxed);
        match self.reopen(&mut slot) {
            Ok(()) if full => FileError::Full { file: self.path() },
            _ if matches!(error, redb::Error::Corrupted(_)) => {
                FileError::Damaged { file: self.path(), reason: error.to_string() }
            }
            Ok(()) => self.failed(error),
            Err(error) => error,
        }
    }
}

impl Drop for DatabaseFile {
    fn drop(&mut self) {
        self.close();
    }
}

fn commit<R>(
    database: &Database,
    change: impl FnOnce(&WriteTransaction) -> Result<(R, Changed), redb::Error>,
) -> Result<R, redb::Error> {
    let mut transaction = database.begin_write()?;
    let (result, changed) = change(&transaction)?;
    match changed {
        Changed::Something => transaction.set_quick_repair(true),
        Changed::Replayable => transaction.set_durability(Durability::None)?,
        Changed::Nothing => return Ok(transaction.abort().map(|()| result)?),
    }
    transaction.commit()?;
    Ok(result)
}

/// Closing writes what makes the next opening quick. If it fails, the next opening is a repair.
fn close(database: Database) {
    let closed = guarded(|| {
        drop(database);
        Ok::<_, redb::Error>(())
    });
    if let Err(error) = closed {
        tracing::error!(%error, "a database file was not closed cleanly and will be repaired");
    }
}

fn open_database(
    disk: &dyn Disk,
    spec: &FileSpec,
    watch: &Arc<Watch>,
    presence: Presence,
) -> Result<(Database, Meta), OpenFileError> {
    let file = disk.locate(&spec.name);
    let failed = |error| refusal(file.clone(), spec.remedy, error);
    let backend = disk.open(&spec.name, presence).map_err(|error| failed(error.into()))?;
    let backend = WatchedFile { backend, watch: watch.clone() };
    let prepared = prepare(&backend, presence);
    prepared.map_err(|error| failed(error.into()))?;
    let database = guarded(|| {
        let mut builder = Builder::new();
        builder.set_cache_size(spec.cache_bytes);
        builder.set_check_integrity_on_open(spec.verify == Verify::Always);
        Ok(builder.create_with_backend(backend)?)
    });
    let database = database.map_err(failed)?;
    let meta = guarded(|| identity(&database, spec, presence)).map_err(failed)?;
    let stored = |name: &str| match meta.get(name) {
        Some(value) => Ok(value.clone()),
        None => Err(failed(redb::Error::Corrupted(format!("its header has no {name}")))),
    };
    let (found, owner) = (stored("format")?, stored("owner")?);
    if !spec.formats.contains(&found.as_str()) {
        return Err(OpenFileError::OtherFormat { file, found });
    }
    if owner != spec.owner {
        let expected = spec.owner.clone();
        return Err(OpenFileError::OtherOwner { file, found: owner, expected });
    }
    guarded(|| (spec.check)(&database.begin_read()?)).map_err(failed)?;
    Ok((database, meta))
}

/// Reads what the file says of itself; a new one is made the owner's, with its tables.
fn identity(database: &Database, spec: &FileSpec, presence: Presence) -> Result<Meta, redb::Error> {
    let transaction = database.begin_read()?;
    match transaction.open_table(META) {
        Ok(meta) => {
            let row =
                |row: Result<(redb::AccessGuard<'_, &str>, redb::AccessGuard<'_, &str>), _>| {
                    let (name, value) = row?;
                    Ok((name.value().to_owned(), value.value().to_owned()))
                };
            return meta.iter()?.map(row).collect();
        }
        Err(TableError::TableDoesNotExist(_)) if presence == Presence::MayBeNew => {}
        Err(error) => return Err(error.into()),
    }
    if transaction.list_tables()?.next().is_some() {
        return Err(redb::Error::Corrupted("it is a database of another program".into()));
    }
    let mut transaction = database.begin_write()?;
    transaction.set_quick_repair(true);
    let format = *spec.formats.last().expect("a file has a format");
    let rows = [("format", format), ("owner", spec.owner.as_str())];
    {
        let mut meta = transaction.open_table(META)?;
        for (name, value) in rows {
            meta.insert(name, value)?;
        }
    }
    (spec.create)(&transaction)?;
    transaction.commit()?;
    Ok(rows.map(|(name, value)| (name.to_owned(), value.to_owned())).into())
}

/// Runs what the database does. A damaged file can make it panic; that is an error of the file, not of this program.
fn guarded<R>(run: impl FnOnce() -> Result<R, redb::Error>) -> Result<R, redb::Error> {
    catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
        let text = text.unwrap_or("the database panicked");
        Err(redb::Error::Corrupted(text.into()))
    })
}
