//! `run --watch`: notices that the configuration file or one of its secrets has changed.
//!
//! It compares contents. Kubernetes swaps a link above the files, which changes neither their names
//! nor the inodes that inotify would watch.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use sha2::{Digest, Sha256};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

#[cfg(target_os = "linux")]
use super::writer::Writer;
use crate::config::file::Config;

const INTERVAL: Duration = Duration::from_secs(1);

/// The digest of each file, or `None` if it cannot be read.
type Digests = BTreeMap<PathBuf, Option<[u8; 32]>>;

pub(super) struct Watch {
    path: PathBuf,
    /// What the last reload has read, or something older.
    loaded: Digests,
    /// The last reading.
    seen: Digests,
    /// Of the configuration file. A node may have no inotify instance left, and Kubernetes needs none.
    #[cfg(target_os = "linux")]
    writer: Option<Writer>,
}

impl Watch {
    /// Call it before the file is loaded, so that no change falls between the two.
    pub(super) fn new(path: &Path) -> Self {
        let loaded = read(path);
        Self {
            path: path.to_owned(),
            seen: loaded.clone(),
            loaded,
            #[cfg(target_os = "linux")]
            writer: Writer::of(path).ok(),
        }
    }

    /// Waits for a change, and returns the changed files. It is cancel-safe.
    pub(super) async fn changed(&mut self) -> Vec<PathBuf> {
        loop {
            sleep(INTERVAL).await;
            let path = self.path.clone();
            let Ok(digests) = spawn_blocking(move || read(&path)).await else { continue };
            if let Some(files) = self.observe(digests) {
                return files;
            }
        }
    }

    /// A half-written file can be valid. So a change counts once its writer has closed the file and two readings agree.
    fn observe(&mut self, digests: Digests) -> Option<Vec<PathBuf>> {
        #[cfg(target_os = "linux")]
        if self.writer.as_mut().is_some_and(Writer::is_writing) {
            self.seen.clear();
            return None;
        }
        let is_stable = std::mem::replace(&mut self.seen, digests) == self.seen;
        if !is_stable || self.seen == self.loaded {
            return None;
        }
        let old = std::mem::replace(&mut self.loaded, self.seen.clone());
        let changed = self.seen.iter().filter(|(path, digest)| old.get(*path) != Some(digest));
        Some(changed.map(|(path, _)| path.clone()).collect())
    }
}

/// The secrets are those of the file as it is now, so one that arrives after a failed reload is a change.
fn read(path: &Path) -> Digests {
    let digest = |bytes: &[u8]| Sha256::digest(bytes).into();
    let bytes = fs::read(path).ok();
    let config = bytes.as_deref().and_then(|bytes| Config::parse(path, bytes).ok());
    let mut digests = Digests::from([(path.to_owned(), bytes.as_deref().map(digest))]);
    for secret in config.iter().flat_map(Config::replaceable_secrets) {
        let bytes = fs::read(&secret).ok();
        digests.insert(secret, bytes.as_deref().map(digest));
    }
    digests
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_counts_once_when_two_readings_agree() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("g.toml");
        fs::write(&path, "old").unwrap();
        let mut watch = Watch::new(&path);
        let changes = ["old", "", "ne", "new", "new", "new", "", "new", "new"].map(|text| {
            fs::write(&path, text).unwrap();
            usize::from(watch.observe(read(&path)).is_some())
        });
        assert_eq!(changes, [0, 0, 0, 0, 1, 0, 0, 0, 0]);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn file_is_not_loaded_while_its_writer_stalls() {
        use std::io::Write;

        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("g.toml");
        fs::write(&path, "old").unwrap();
        let mut watch = Watch::new(&path);
        let mut changes = || (0..5).filter_map(|_| watch.observe(read(&path))).count();
        for is_created_again in [false, true] {
            if is_created_again {
                fs::remove_file(&path).unwrap();
            }
            let mut file = fs::File::create(&path).unwrap();
            write!(file, "half").unwrap();
            fs::write(directory.path().join("other"), "closed").unwrap();
            assert_eq!(changes(), 0);
            write!(file, " and {is_created_again}").unwrap();
            drop(file);
            // A child that another test has just forked may hold the descriptor for a moment.
            georepl_tests::daemon::until("the change", || (changes() == 1).then_some(()));
        }
    }

    #[test]
    fn secrets_are_watched_unless_only_a_restart_reads_them() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("g.toml");
        let text = "source = 'pulsar://w?token=file:a&admin=http://w#west'\n\
             from_bookies = 'zk://z/ledgers?sasl=file:not-this'\n\
             [remote.east]\nurl = 'pulsar+ssl://e?ca=file:b&token=env:T'\n\
             [remote.north]\nurl = 'georepl+tls://n?ca=file:b&cert=file:c&key=file:d'\n\
             [remote.south]\nurl = 'zk://z/ledgers?sasl=file:nor-this'\n\
             [listener]\nlisten = '127.0.0.1:1'\nca = 'file:e'\ncert = 'file:f'\nkey = 'file:g'\n\
             [http]\nlisten = '127.0.0.1:2'\ncert = 'file:h'\nkey = 'file:i'\ntoken = 'file:j'\n\
             message_token = 'file:k'\nmonitor_token = 'file:l'\n";
        fs::write(&path, text).unwrap();
        let secrets = read(&path).into_keys().filter(|it| *it != path);
        assert_eq!(String::from_iter(secrets.map(|it| it.display().to_string())), "abcdefghijkl");
    }
}
