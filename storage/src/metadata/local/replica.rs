//! One of the two files of a local metadata store.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::rows;
use super::state::Content;
use crate::disk::{
    Changed, DatabaseFile, Disk, FileError, FileSpec, OpenFileError, Presence, Remedy, Verify,
    set_aside, truncate,
};

/// The tables are those of formats 3 and 4. A version that would write to only one file refuses this number.
const FORMAT: &str = "5";
/// The row of the `meta` table with the store's random ID. A new file gets the row in the commit that fills it.
const STORE_ID: &str = "store";
/// Only commits read pages.
const CACHE_BYTES: usize = 2 << 20;
/// The delay before the next attempt to create a missing file.
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// With less free space, any failure of a file is taken for a full disk, where a new file would not help.
const FREE_BYTES_MIN: u64 = 1 << 20;

/// A file that has passed all checks.
pub(super) struct Verified {
    file: DatabaseFile,
    /// None before format 5.
    pub(super) store_id: Option<String>,
    pub(super) content: Content,
}

pub(super) struct Replica {
    disk: Arc<dyn Disk>,
    name: &'static str,
    /// None only while the disk has no valid file of this name, so no later opening can find an outdated one.
    file: Option<DatabaseFile>,
    /// The keys in which the file may differ from the store's content.
    outdated: BTreeSet<String>,
    /// When the last attempt to create the file failed, and why.
    creation_failure: Option<(Instant, String)>,
}

impl Replica {
    pub(super) fn new(disk: Arc<dyn Disk>, name: &'static str) -> Self {
        Self { disk, name, file: None, outdated: BTreeSet::new(), creation_failure: None }
    }

    /// Reads the whole file. None if it is missing or empty, or if its creation was interrupted.
    pub(super) fn verify(&self, presence: Presence) -> Result<Option<Verified>, OpenFileError> {
        let file = match self.open(presence) {
            Err(OpenFileError::Gone { .. }) => return Ok(None),
            opened => opened?,
        };
        let store_id = file.meta(STORE_ID);
        if store_id.is_none() && file.meta("format").as_deref() == Some(FORMAT) {
            return Ok(None);
        }
        let content = file.load(rows::read)?;
        Ok(Some(Verified { file, store_id, content }))
    }

    fn open(&self, presence: Presence) -> Result<DatabaseFile, OpenFileError> {
        let spec = FileSpec {
            name: self.name.into(),
            owner: "metadata".into(),
            formats: &["3", "4", FORMAT],
            cache_bytes: CACHE_BYTES,
            verify: Verify::Always,
            remedy: Remedy::Copy,
            create: |transaction| rows::write(transaction, &Content::default(), []),
            check: |_| Ok(()),
        };
        DatabaseFile::open(self.disk.clone(), spec, presence)
    }

    /// Starts to use a verified file, and migrates it to the current format. Returns the file's content.
    pub(super) fn adopt(&mut self, found: Verified, store_id: &str) -> Result<Content, FileError> {
        if found.store_id.is_none() {
            found.file.set_meta([("format", FORMAT.into()), (STORE_ID, store_id.into())])?;
        }
        self.file = Some(found.file);
        Ok(found.content)
    }

    pub(super) const fn exists(&self) -> bool {
        self.file.is_some()
    }

    pub(super) fn mark_outdated<'k>(&mut self, keys: impl IntoIterator<Item = &'k str>) {
        if self.exists() {
            self.outdated.extend(keys.into_iter().map(str::to_owned));
        }
    }

    /// Makes the file equal to the content, durably. None if there is no file.
    pub(super) fn commit(&mut self, content: &Content) -> Option<Result<(), FileError>> {
        let file = self.file.as_ref()?;
        let committed = file.change(|transaction| {
            Ok((rows::write(transaction, content, &self.outdated)?, Changed::Something))
        });
        Some(committed.inspect(|()| self.outdated.clear()).and_then(|()| file.in_place()))
    }

    /// Whether a failed commit is the fault of the file, and not of a full disk.
    pub(super) fn is_at_fault(&self, error: &FileError) -> bool {
        let is_full =
            || self.disk.free_bytes_for(self.name).is_some_and(|free| free < FREE_BYTES_MIN);
        match error {
            FileError::Full { .. } => false,
            FileError::Misplaced { .. } => true,
            FileError::Failed { .. } => !is_full(),
        }
    }

    /// Sets the file aside. After an error, the replica still exists and fails every commit.
    pub(super) fn remove(&mut self) -> Result<(), OpenFileError> {
        self.file.iter().for_each(DatabaseFile::close);
        set_aside(&*self.disk, self.name)?;
        (self.file, self.outdated) = (None, BTreeSet::new());
        Ok(())
    }

    /// Whether the file is missing, and no attempt to create it has just failed.
    pub(super) fn is_creation_due(&self) -> bool {
        let has_waited = |(at, _): &(Instant, String)| at.elapsed() >= RETRY_DELAY;
        !self.exists() && self.creation_failure.as_ref().is_none_or(has_waited)
    }

    /// Writes a new file with the whole content.
    pub(super) fn create(
        &mut self,
        content: &Content,
        store_id: &str,
    ) -> Result<(), OpenFileError> {
        let created = self.try_create(content, store_id);
        self.creation_failure =
            created.as_ref().err().map(|error| (Instant::now(), error.to_string()));
        created
    }

    fn try_create(&mut self, content: &Content, store_id: &str) -> Result<(), OpenFileError> {
        let file = self.open(Presence::MayBeNew).inspect_err(|_| {
            // What a full disk has left of the file would fail the next attempt.
            let _ = truncate(&*self.disk, self.name);
        })?;
        let fill = |transaction: &_| rows::write(transaction, content, content.keys.keys());
        let filled = file.set_meta_with([(STORE_ID, store_id.into())], fill);
        let file = self.file.insert(file);
        let Err(error) = filled else { return Ok(()) };
        // The commit may have succeeded, so the replica exists until its file is empty.
        let path = file.path();
        file.close();
        truncate(&*self.disk, self.name)?;
        self.file = None;
        Err(OpenFileError::Disk { file: path, reason: error.to_string() })
    }

    /// Why there is no file.
    pub(super) fn creation_failure(&self) -> Option<&str> {
        self.creation_failure.as_ref().map(|(_, reason)| reason.as_str())
    }
}
