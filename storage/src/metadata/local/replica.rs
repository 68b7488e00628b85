//! One of the two files of a local metadata store.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::rows;
use super::state::Content;
use crate::disk::{
    Changed, DatabaseFile, Disk, FileError, FileSpec, OpenFileError, Presence, Remedy, Verify,
    length_of, set_aside, truncate,
};

/// The tables are those of formats 3 and 4. A version that would write to only one file refuses this number.
const FORMAT: &str = "5";
/// The row of the `meta` table with the store's random ID. A new file gets the row in the commit that fills it.
const STORE_ID: &str = "store";
/// Only commits read pages.
const CACHE_BYTES: usize = 2 << 20;
/// The delay before the next attempt to create a missing file.
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// With less free space, a disk counts as full.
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
    /// None while the store runs without this file.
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
        if length_of(&*self.disk, self.name)?.is_none_or(|length| length == 0) {
            return Ok(None);
        }
        let file = self.open(presence)?;
        let store_id = file.meta(STORE_ID);
        if store_id.is_none() && file.meta("format").as_deref() == Some(FORMAT) {
            drop(file);
            return truncate(&*self.disk, self.name).map(|()| None);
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

    pub(super) fn has_room(&self) -> bool {
        self.disk.free_bytes_for(self.name).is_none_or(|free| free >= FREE_BYTES_MIN)
    }

    /// Describes the damage that the open file has suffered, if there is any.
    pub(super) fn find_damage(&self) -> Option<String> {
        match self.file.as_ref().filter(|file| file.in_place().is_ok())?.verify() {
            Err(damage @ OpenFileError::Damaged { .. }) => Some(damage.cause()),
            // The next commit meets any other failure again.
            _ => None,
        }
    }

    /// Stops using the file. Returns whether it was set aside, so that no opening can find it.
    pub(super) fn drop_file(&mut self, cause: &str) -> bool {
        tracing::warn!("writing a metadata file again: {cause}");
        (self.file, self.outdated) = (None, BTreeSet::new());
        set_aside(&*self.disk, self.name).is_ok()
    }

    /// Whether the file is missing, and no attempt to create it has just failed.
    pub(super) fn is_creation_due(&self) -> bool {
        let has_waited = |(at, _): &(Instant, String)| at.elapsed() >= RETRY_DELAY;
        !self.exists() && self.creation_failure.as_ref().is_none_or(has_waited)
    }

    /// Sets aside what is at the path, and writes a new file with the whole content.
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
        set_aside(&*self.disk, self.name)?;
        let fill = |transaction: &_| rows::write(transaction, content, content.keys.keys());
        let created = self.open(Presence::MayBeNew).and_then(|file| {
            match file.set_meta_with([(STORE_ID, store_id.into())], fill) {
                Ok(()) => Ok(file),
                Err(error) => {
                    Err(OpenFileError::Disk { file: file.path(), reason: error.to_string() })
                }
            }
        });
        if created.is_err() {
            // An incomplete file takes space, and the next attempt would set it aside.
            let _ = truncate(&*self.disk, self.name);
        }
        self.file = Some(created?);
        Ok(())
    }

    /// Why there is no file.
    pub(super) fn creation_failure(&self) -> Option<&str> {
        self.creation_failure.as_ref().map(|(_, reason)| reason.as_str())
    }
}
