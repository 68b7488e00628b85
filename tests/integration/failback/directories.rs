//! Regions in directories, which an operator backs up and restores with `cp`.

use std::collections::BTreeMap;
use std::ops::Index;
use std::path::Path;

use georepl::__private::with_remote;
use georepl::replicator::EmbeddedTopicConfig;
use tempfile::TempDir;

use super::*;

/// A source and its remote.
pub(super) type Link = (&'static str, &'static str);

pub(super) struct Directories {
    root: TempDir,
    open: BTreeMap<&'static str, Arc<Region>>,
    /// How far the regions' clocks are ahead.
    elapsed: Arc<parking_lot::Mutex<Duration>>,
}

pub(super) fn text_of(entry: &georepl::cursor::Entry) -> String {
    String::from_utf8(Frame::parse(entry.payload.clone()).unwrap().payload().into()).unwrap()
}

fn copy_directory(from: &Path, to: &Path) {
    if to.exists() {
        std::fs::remove_dir_all(to).unwrap();
    }
    let copied = std::process::Command::new("cp").arg("-a").args([from, to]).status();
    assert!(copied.unwrap().success());
}

impl Directories {
    pub(super) async fn new(names: &[&'static str]) -> Self {
        let (root, open, elapsed) = (tempfile::tempdir().unwrap(), BTreeMap::new(), Arc::default());
        let mut directories = Self { root, open, elapsed };
        for name in names {
            directories.open(name).await;
        }
        directories
    }

    pub(super) async fn back_up(&mut self, name: &'static str, backup: &str) {
        println!("{name} is backed up as {backup}");
        self.close(name).await;
        let path = self.root.path().join(name);
        copy_directory(&path, &path.with_extension(backup));
        self.open(name).await;
    }

    pub(super) async fn restore(&mut self, name: &'static str, backup: &str) {
        println!("{name} is restored from {backup}");
        self.close(name).await;
        let path = self.root.path().join(name);
        copy_directory(&path.with_extension(backup), &path);
        self.open(name).await;
    }

    /// An empty region of the same name replaces the lost one.
    pub(super) async fn lose(&mut self, name: &'static str) {
        println!("{name} is lost");
        self.close(name).await;
        std::fs::remove_dir_all(self.root.path().join(name)).unwrap();
        self.open(name).await;
    }

    pub(super) async fn close_all(mut self) {
        while let Some(name) = self.open.keys().next().copied() {
            self.close(name).await;
        }
    }

    /// A real restart takes some time, and no real region is lost twice within a second.
    async fn open(&mut self, name: &'static str) {
        *self.elapsed.lock() += Duration::from_secs(10);
        let elapsed = self.elapsed.clone();
        let clock = Arc::new(move || std::time::SystemTime::now() + *elapsed.lock());
        let builder = Region::builder().topics(EmbeddedTopicConfig { clock, ..Default::default() });
        let region = builder.open(self.root.path().join(name)).await.unwrap();
        self.open.insert(name, Arc::new(region));
    }

    async fn close(&mut self, name: &str) {
        let region = self.open.remove(name).unwrap();
        region.close().await.unwrap();
        until(|| Arc::strong_count(&region) == 1).await;
    }

    pub(super) fn remote(&self, name: &str) -> Remote {
        Remote::region(self[name].clone())
    }

    pub(super) fn admin(&self, (from, to): Link) -> Admin {
        with_remote(&Admin::new(Manager::new(self[from].clone())), self.remote(to))
    }

    /// The payloads of a topic, which may not exist.
    pub(super) async fn messages(&self, name: &str, topic: &str) -> Vec<String> {
        match self[name].inspect(topic).await.unwrap() {
            Some(ledger) => entries(&ledger).await.iter().map(text_of).collect(),
            None => Vec::new(),
        }
    }

    /// Replicates a topic's backlog. Returns the failure.
    pub(super) async fn replicate(
        &self,
        (from, to): Link,
        topic: &str,
        options: Options,
    ) -> Option<String> {
        let manager = Manager::new(self[from].clone());
        let replication = manager.start(topic, &self.remote(to), options.until_drained()).unwrap();
        let finished = tokio::time::timeout(TIMEOUT, replication.finished()).await;
        let Progress { published, failed, .. } = finished.unwrap();
        if published > 0 || failed.is_some() {
            println!("{from} sends {published} of {topic} to {to}: {failed:?}");
        }
        failed
    }
}

impl Index<&str> for Directories {
    type Output = Arc<Region>;

    fn index(&self, name: &str) -> &Arc<Region> {
        &self.open[name]
    }
}
