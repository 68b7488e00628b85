//! Keeps the two files of a local metadata store equal, and replaces a damaged one.
//!
//! 1. A commit succeeds only if every file that exists has it. Either file alone therefore has all acknowledged changes.
//! 2. A file stops counting only after it was durably set aside, and only while the other one has the commit.
//! 3. An opening verifies both files completely, and takes the newer one. The other one is updated or written again.

use std::sync::Arc;

use super::replica::{Replica, Verified};
use super::state::Content;
use crate::disk::{Disk, FileError, METADATA_FILES, OpenFileError, Presence};

pub(super) struct Mirror {
    replicas: [Replica; 2],
    /// Tells the files of this store from those of another.
    store_id: String,
}

impl Mirror {
    /// Opens the store, and repairs one missing, damaged or outdated file. Blocks.
    pub(super) fn open(
        disk: &Arc<dyn Disk>,
        presence: Presence,
    ) -> Result<(Self, Content), OpenFileError> {
        let mut replicas = METADATA_FILES.map(|name| Replica::new(disk.clone(), name));
        let found = in_parallel(&mut replicas, |replica| replica.verify(presence));
        let store_id = store_id_of(&found, &**disk, presence)?;
        let (mut mirror, mut contents) = (Self { replicas, store_id }, Vec::new());
        for (replica, found) in mirror.replicas.iter_mut().zip(found) {
            match found {
                Ok(Some(verified)) => {
                    let adopted = replica.adopt(verified, &mirror.store_id);
                    contents.push(adopted.map_err(|error| OpenFileError::Disk {
                        file: disk.locate(METADATA_FILES[0]),
                        reason: error.to_string(),
                    })?);
                }
                Ok(None) => {}
                Err(damage) => {
                    tracing::warn!(
                        "repairing the metadata from its other file: {}",
                        damage.cause()
                    );
                    replica.remove()?;
                }
            }
        }
        contents.sort_by_key(|content| content.counters.sum());
        let Some(newest) = contents.pop() else {
            let (content, store_id) = (Content::default(), &mirror.store_id);
            let [first, second] =
                in_parallel(&mut mirror.replicas, |replica| replica.create(&content, store_id));
            return first.and(second).map(|()| (mirror, content));
        };
        if let Some(older) = contents.pop().filter(|older| older.counters != newest.counters) {
            let keys = older.keys.keys().chain(newest.keys.keys());
            let differing = keys.filter(|key| older.keys.get(*key) != newest.keys.get(*key));
            // After a failure, the next commit writes these keys too.
            let _ = mirror.commit(&newest, &Vec::from_iter(differing.map(String::as_str)));
        }
        mirror.create_missing(&newest);
        Ok((mirror, newest))
    }

    /// Stores the content, which differs from that of the last successful commit in these keys and in the counters.
    /// After an error, the caller may undo the changes, and the next commit writes these keys again. Blocks.
    pub(super) fn commit(&mut self, content: &Content, changed: &[&str]) -> Result<(), FileError> {
        self.mark_outdated(changed);
        let outcomes = in_parallel(&mut self.replicas, |replica| replica.commit(content));
        self.settle(outcomes).inspect_err(|_| self.mark_outdated(changed))
    }

    fn mark_outdated(&mut self, keys: &[&str]) {
        for replica in &mut self.replicas {
            replica.mark_outdated(keys.iter().copied());
        }
    }

    fn settle(&mut self, outcomes: [Option<Result<(), FileError>>; 2]) -> Result<(), FileError> {
        let is_stored = outcomes.contains(&Some(Ok(())));
        for (replica, outcome) in self.replicas.iter_mut().zip(outcomes) {
            let Some(Err(error)) = outcome else { continue };
            if !(is_stored && replica.is_at_fault(&error) && replica.remove().is_ok()) {
                return Err(error);
            }
            tracing::warn!("repairing the metadata from its other file: {}", error.cause());
        }
        Ok(())
    }

    /// Writes a missing file again, from committed content. Blocks.
    pub(super) fn create_missing(&mut self, content: &Content) {
        for replica in self.replicas.iter_mut().filter(|replica| replica.is_creation_due()) {
            let is_repeated = replica.creation_failure().is_some();
            match replica.create(content, &self.store_id) {
                Err(error) if !is_repeated => tracing::warn!("{}", describe_missing(&error)),
                Ok(()) if is_repeated => tracing::info!("the metadata has both of its files again"),
                _ => {}
            }
        }
    }

    /// Why the store has only one file.
    pub(super) fn warning(&self) -> Option<String> {
        self.replicas.iter().find_map(Replica::creation_failure).map(describe_missing)
    }
}

type Found = Result<Option<Verified>, OpenFileError>;

/// The ID that the intact files agree on, or a new one. Fails if the files cannot make a store.
fn store_id_of(
    found: &[Found; 2],
    disk: &dyn Disk,
    presence: Presence,
) -> Result<String, OpenFileError> {
    let errors = || found.iter().filter_map(|found| found.as_ref().err());
    let is_damage = |error: &&OpenFileError| {
        matches!(error, OpenFileError::Damaged { .. } | OpenFileError::OtherOwner { .. })
    };
    // A file that is locked, forbidden or of a later format may be the newer one.
    if let Some(error) = errors().find(|error| !is_damage(error)) {
        return Err(error.clone());
    }
    let ids = Vec::from_iter(found.iter().flatten().flatten().map(|file| &file.store_id));
    let [file, mirror] = METADATA_FILES.map(|name| disk.locate(name));
    match (&ids[..], errors().next()) {
        ([first, second], _) if first != second => Err(OpenFileError::OtherStore { file, mirror }),
        ([Some(id), ..], _) => Ok(id.clone()),
        ([], Some(damage)) => Err(damage.clone()),
        ([], None) if presence == Presence::MustExist => Err(OpenFileError::Gone { file }),
        _ => Ok(format!("{:032x}", fastrand::u128(..))),
    }
}

fn describe_missing(cause: impl std::fmt::Display) -> String {
    format!(
        "the metadata has only one of its two files, and the other is created as soon as possible: {cause}; \
         free disk space, or if the file is a link, mount its disk or remove the link"
    )
}

/// Overlaps the syncs of both files.
fn in_parallel<R: Send>(
    [first, second]: &mut [Replica; 2],
    work: impl Fn(&mut Replica) -> R + Sync,
) -> [R; 2] {
    std::thread::scope(|scope| {
        let second = scope.spawn(|| work(second));
        [work(first), second.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))]
    })
}
