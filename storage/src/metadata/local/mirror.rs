//! Keeps the two files of a local metadata store equal, and replaces a damaged one.
//!
//! 1. A commit succeeds only if every file in use has it. Either file alone therefore has all acknowledged changes.
//! 2. A file that fails is set aside and written again. If its disk allows neither, the store continues without it.
//! 3. An opening verifies both files completely, and takes the newer one. The other one is updated or written again.
//! 4. A running store verifies its files again from time to time, because no read touches them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::replica::{Replica, Verified};
use super::state::Content;
use crate::disk::{Disk, FileError, METADATA_FILES, OpenFileError, Presence, Remedy};

/// The least time between two verifications of a running store.
const SCRUB_INTERVAL_MIN: Duration = Duration::from_secs(60);
/// A verification pauses the store, so it waits this many times as long as the last one took.
const WAIT_PER_SCRUB: u32 = 1_000;
/// The same for the one before the close, which a short command therefore skips.
const WAIT_PER_LAST_SCRUB: u32 = 50;

pub(super) struct Mirror {
    replicas: [Replica; 2],
    /// Tells the files of this store from those of another.
    store_id: String,
    /// When the files were last verified, and how long that took.
    last_scrub: (Instant, Duration),
}

impl Mirror {
    /// Opens the store, and repairs one missing, damaged or outdated file. Blocks.
    pub(super) fn open(
        disk: &Arc<dyn Disk>,
        presence: Presence,
    ) -> Result<(Self, Content), OpenFileError> {
        let mut replicas = METADATA_FILES.map(|name| Replica::new(disk.clone(), name));
        let started = Instant::now();
        let found = in_parallel(&mut replicas, |replica| replica.verify(presence));
        let last_scrub = (Instant::now(), started.elapsed());
        let store_id = store_id_of(&found, &**disk, presence)?;
        let found = without_outdated(found, &**disk)?;
        let (mut mirror, mut contents) = (Self { replicas, store_id, last_scrub }, Vec::new());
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
                Err(error) => _ = replica.drop_file(&error.cause()),
            }
        }
        contents.sort_by_key(|content| content.counters.sum());
        let Some(newest) = contents.pop() else {
            let (content, store_id) = (Content::default(), &mirror.store_id);
            let [first, second] =
                in_parallel(&mut mirror.replicas, |replica| replica.create(&content, store_id));
            return first.and(second).map(|()| (mirror, content));
        };
        if let Some(older) =
            contents.pop().filter(|older| older.counters.sum() != newest.counters.sum())
        {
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
        // On a full disk that both files share, giving one up would only lose the redundancy.
        let mut stored =
            self.replicas.iter().zip(&outcomes).filter(|(_, outcome)| **outcome == Some(Ok(())));
        let can_continue = stored.next().map(|(replica, _)| replica.has_room());
        if outcomes == [None, None] {
            let reason = self.warning().unwrap_or_default();
            return Err(FileError::Failed { file: METADATA_FILES[0].into(), reason });
        }
        for (replica, outcome) in self.replicas.iter_mut().zip(outcomes) {
            match (outcome, can_continue) {
                (None | Some(Ok(())), _) => {}
                (Some(Err(error)), Some(true))
                | (Some(Err(error @ FileError::Misplaced { .. })), Some(_)) => {
                    // The next commit shows whether the other file has outlived the cause.
                    if !replica.drop_file(&error.cause()) {
                        return Err(error);
                    }
                }
                (Some(Err(error)), _) => return Err(error),
            }
        }
        Ok(())
    }

    /// Verifies the files if that is due, and writes a damaged one again from committed content. Blocks.
    pub(super) fn scrub_if_due(&mut self, content: &Content, is_closing: bool) {
        let (at, took) = self.last_scrub;
        let wait = match is_closing {
            true => took * WAIT_PER_LAST_SCRUB,
            false => SCRUB_INTERVAL_MIN.max(took * WAIT_PER_SCRUB),
        };
        if at.elapsed() >= wait {
            self.scrub(content);
        }
    }

    pub(super) fn scrub(&mut self, content: &Content) {
        let started = Instant::now();
        for replica in &mut self.replicas {
            if let Some(damage) = replica.find_damage() {
                replica.drop_file(&damage);
            }
        }
        self.last_scrub = (Instant::now(), started.elapsed());
        self.create_missing(content);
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
    let may_be_newer = |error: &&OpenFileError| {
        matches!(error, OpenFileError::InUse { .. } | OpenFileError::OtherFormat { .. })
    };
    if let Some(error) = errors().find(may_be_newer) {
        return Err(error.clone());
    }
    let ids = Vec::from_iter(found.iter().flatten().flatten().map(|file| &file.store_id));
    let [file, mirror] = METADATA_FILES.map(|name| disk.locate(name));
    match (&ids[..], errors().next()) {
        ([first, second], _) if first != second => Err(OpenFileError::OtherStore { file, mirror }),
        ([Some(id), ..], _) => Ok(id.clone()),
        ([], Some(error)) => Err(error.clone()),
        ([], None) if presence == Presence::MustExist => Err(OpenFileError::Gone { file }),
        _ => Ok(format!("{:032x}", fastrand::u128(..))),
    }
}

/// Takes a file that lacks acknowledged changes for a damaged one, so that it is set aside and not overwritten.
fn without_outdated(mut found: [Found; 2], disk: &dyn Disk) -> Result<[Found; 2], OpenFileError> {
    let [Ok(Some(first)), Ok(Some(second))] = &found else { return Ok(found) };
    let counters = [first, second].map(|file| file.content.counters);
    let is_outdated = |index: &usize| counters[*index].sum() < counters[1 - index].acknowledged;
    let Some(outdated) = (0..2).find(is_outdated) else { return Ok(found) };
    let paths = METADATA_FILES.map(|name| disk.locate(name));
    // The directory may be a restored copy that has kept the link, and whose own bookies need the older file.
    if outdated == 0 && paths[1].is_symlink() {
        let [file, mirror] = paths;
        return Err(OpenFileError::OlderThanLink { file, mirror });
    }
    let (file, reason) = (paths[outdated].clone(), "it is an older copy".into());
    found[outdated] = Err(OpenFileError::Damaged { file, reason, remedy: Remedy::Copy });
    Ok(found)
}

fn describe_missing(cause: impl std::fmt::Display) -> String {
    format!(
        "the metadata has only one of its two files, and the other is created as soon as possible: {cause}; \
         make its disk available and writable, or if the file is a link, remove the link"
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
