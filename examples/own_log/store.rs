//! The broker's storage: one directory with a `commitlog` for each topic. It knows nothing of georepl.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use commitlog::message::{Message as Record, MessageBuf, MessageSet};
use commitlog::{AppendError, CommitLog, LogOptions, ReadLimit};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::recovery::{recover, segment_path, segments};

/// The default of `commitlog`.
pub(crate) const APPEND_BYTES_MAX: usize = 1_000_000;
const SEGMENT_BYTES: usize = 4 << 20;
/// A directory with this prefix is a deleted topic. No topic has such a name.
const DELETED: &str = ".deleted-";

pub(crate) struct Store {
    directory: PathBuf,
    /// `None` while the topic is being deleted.
    topics: Mutex<BTreeMap<String, Option<Arc<Topic>>>>,
}

pub(crate) struct Topic {
    directory: PathBuf,
    log: Mutex<CommitLog>,
    start: AtomicU64,
    end: watch::Sender<u64>,
    record_bytes: AtomicU64,
}

impl Store {
    pub(crate) fn open(directory: &Path) -> io::Result<Self> {
        fs::create_dir_all(directory)?;
        let store = Self { directory: directory.into(), topics: Mutex::default() };
        for entry in fs::read_dir(directory)? {
            match entry?.file_name().to_string_lossy() {
                name if name.starts_with(DELETED) => fs::remove_dir_all(directory.join(&*name))?,
                name => drop(store.get_or_create(&name)?),
            }
        }
        Ok(store)
    }

    pub(crate) fn names(&self) -> Vec<String> {
        let topics = self.topics.lock();
        topics.iter().filter(|(_, topic)| topic.is_some()).map(|(name, _)| name.clone()).collect()
    }

    pub(crate) fn get(&self, name: &str) -> io::Result<Arc<Topic>> {
        let missing =
            || io::Error::new(io::ErrorKind::NotFound, format!("there is no topic {name}"));
        self.topics.lock().get(name).cloned().flatten().ok_or_else(missing)
    }

    pub(crate) fn get_or_create(&self, name: &str) -> io::Result<Arc<Topic>> {
        let mut topics = self.topics.lock();
        if let Some(topic) = topics.get(name) {
            return topic
                .clone()
                .ok_or_else(|| io::Error::other(format!("{name} is being deleted")));
        }
        let topic = Arc::new(Topic::open(self.directory.join(file_name(name)?))?);
        File::open(&self.directory)?.sync_all()?;
        topics.insert(name.to_owned(), Some(topic.clone()));
        Ok(topic)
    }

    /// The topic is neither listed nor opened until [`delete_hidden`](Self::delete_hidden).
    pub(crate) fn hide(&self, name: &str) {
        self.topics.lock().insert(name.to_owned(), None);
    }

    pub(crate) fn delete_hidden(&self, name: &str) -> io::Result<()> {
        // The rename deletes the messages and the side files in one step.
        let deleted = self.directory.join(format!("{DELETED}{name}"));
        let renamed = fs::rename(self.directory.join(file_name(name)?), &deleted);
        self.topics.lock().remove(name);
        renamed.and_then(|()| fs::remove_dir_all(deleted))
    }
}

impl Topic {
    fn open(directory: PathBuf) -> io::Result<Self> {
        fs::create_dir_all(&directory)?;
        recover(&directory)?;
        let log = open_log(&directory)?;
        File::open(&directory)?.sync_all()?;
        Ok(Self {
            start: segments(&directory)?[0].into(),
            end: watch::Sender::new(log.next_offset()),
            record_bytes: AtomicU64::new(1_000),
            log: Mutex::new(log),
            directory,
        })
    }

    pub(crate) fn watch_end(&self) -> watch::Receiver<u64> {
        self.end.subscribe()
    }

    pub(crate) fn first_offset(&self) -> u64 {
        self.start.load(Ordering::Acquire)
    }

    pub(crate) fn estimate_bytes_from(&self, offset: u64) -> u64 {
        self.end.borrow().saturating_sub(offset) * self.record_bytes.load(Ordering::Relaxed)
    }

    /// Returns the last offset, when the records are durable.
    pub(crate) fn append_records(&self, mut records: MessageBuf) -> io::Result<u64> {
        let mut log = self.log.lock();
        let appended = match log.append(&mut records) {
            Err(AppendError::MessageSizeExceeded) => {
                let cause = format!("an append may have at most {APPEND_BYTES_MAX} bytes");
                return Err(io::Error::new(io::ErrorKind::InvalidData, cause));
            }
            appended => appended.map_err(io::Error::other),
        };
        if let Err(error) = appended.and_then(|offsets| self.sync(offsets.first())) {
            // Only the recovery can tell which of the records were stored.
            eprintln!("cannot write {}: {error}", self.directory.display());
            std::process::exit(1);
        }
        self.record_bytes.store((records.bytes().len() / records.len()) as u64, Ordering::Relaxed);
        self.end.send_replace(log.next_offset());
        Ok(log.next_offset() - 1)
    }

    /// `CommitLog::flush` does not sync. The recovery rebuilds the newest indexes, so only a new segment needs more than one sync.
    fn sync(&self, first_appended: u64) -> io::Result<()> {
        let bases = segments(&self.directory)?;
        if let [.., previous, newest] = bases[..]
            && newest == first_appended
        {
            File::open(segment_path(&self.directory, previous, "index"))?.sync_all()?;
            File::open(&self.directory)?.sync_all()?;
        }
        File::open(segment_path(&self.directory, bases[bases.len() - 1], "log"))?.sync_data()
    }

    /// Reads at least the first of the records at `offsets`.
    pub(crate) fn read_records<T>(
        &self,
        offsets: Range<u64>,
        max_bytes: u64,
        decode: impl Fn(&Record<'_>) -> io::Result<T>,
    ) -> io::Result<Vec<T>> {
        let expected =
            (offsets.end - offsets.start + 1) * self.record_bytes.load(Ordering::Relaxed);
        let read = |bytes: usize| self.log.lock().read(offsets.start, ReadLimit::max_bytes(bytes));
        // `commitlog` fails a read whose limit is below its first record.
        let records = read(max_bytes.min(expected).clamp(1, SEGMENT_BYTES as u64) as usize)
            .or_else(|_| read(APPEND_BYTES_MAX + 1))
            .map_err(io::Error::other)?;
        let wanted =
            records.iter().zip(offsets).take_while(|(record, offset)| record.offset() == *offset);
        wanted.map(|(record, _)| decode(&record)).collect()
    }

    /// Deletes the segments that end at or before `before`.
    pub(crate) fn trim(&self, before: u64) -> io::Result<()> {
        let mut log = self.log.lock();
        let bases = segments(&self.directory)?;
        let first_kept = bases.iter().rposition(|base| *base <= before).unwrap_or(0);
        if first_kept > 0 {
            self.start.store(bases[first_kept], Ordering::Release);
            for base in &bases[..first_kept] {
                fs::remove_file(segment_path(&self.directory, *base, "log"))?;
                fs::remove_file(segment_path(&self.directory, *base, "index"))?;
            }
            *log = open_log(&self.directory)?;
        }
        Ok(())
    }

    pub(crate) fn read_side_file(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        match fs::read(self.directory.join(format!("{}.side", file_name(name)?))) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            read => read.map(Some),
        }
    }

    pub(crate) fn replace_side_file(&self, name: &str, content: &[u8]) -> io::Result<()> {
        let new = self.directory.join(format!("{}.new", file_name(name)?));
        let mut file = File::create(&new)?;
        file.write_all(content)?;
        file.sync_data()?;
        fs::rename(new, self.directory.join(format!("{name}.side")))?;
        File::open(&self.directory)?.sync_all()
    }
}

fn open_log(directory: &Path) -> io::Result<CommitLog> {
    let mut options = LogOptions::new(directory);
    options.segment_max_bytes(SEGMENT_BYTES);
    CommitLog::new(options)
}

/// A name from a client or a peer must not lead out of its directory.
fn file_name(name: &str) -> io::Result<&str> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.:".contains(c);
    match name.starts_with(|c: char| c.is_ascii_alphanumeric()) && name.chars().all(is_allowed) {
        true => Ok(name),
        false => Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            format!("invalid name {name:?}; use letters, digits and `-_.:`"),
        )),
    }
}
