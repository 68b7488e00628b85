//! The remotes that a manager can ask.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use futures::future::join_all;
use georepl_replicator::RemoteProducer;
use parking_lot::Mutex;

use super::watch::RemoteWatch;
use crate::manager::names::NameMap;
use crate::manager::remote::Remote;

#[derive(Default)]
pub(crate) struct Watches {
    /// The replications own them.
    watches: Mutex<Vec<Weak<RemoteWatch>>>,
    /// By name. A strong reference would keep a remote region open.
    last_used: Mutex<BTreeMap<Arc<str>, Used>>,
}

type Used = (Weak<dyn RemoteProducer>, NameMap);

impl Watches {
    /// See [`last_used`](Self::last_used).
    pub(in crate::manager) fn note_used(&self, remote: &Remote) {
        let used = (Arc::downgrade(&remote.producer), remote.names.clone());
        self.last_used.lock().insert(remote.name.clone(), used);
    }

    /// The watch for a new replication. `None` if the remote keeps no watermarks.
    pub(in crate::manager) fn get_or_create(
        &self,
        remote: &Remote,
        create: impl FnOnce() -> RemoteWatch,
    ) -> Option<Arc<RemoteWatch>> {
        if !remote.producer.keeps_watermark() {
            return None;
        }
        let mut watches = self.watches.lock();
        watches.retain(|watch| watch.strong_count() > 0);
        let found = watches.iter().filter_map(Weak::upgrade).find(|it| it.remote.is_same(remote));
        found.or_else(|| {
            let watch = Arc::new(create());
            watches.push(Arc::downgrade(&watch));
            Some(watch)
        })
    }

    /// The remote of a running replication.
    pub(crate) fn in_use(&self, name: &str) -> Option<Remote> {
        self.named(name).last().map(|watch| watch.remote.clone())
    }

    /// As [`in_use`](Self::in_use), or else that of the last replication, while its caller keeps it.
    pub(crate) fn last_used(&self, name: &str) -> Option<Remote> {
        self.in_use(name).or_else(|| {
            let (producer, names) = self.last_used.lock().get(name).cloned()?;
            Some(Remote::new(name, producer.upgrade()?).map(names))
        })
    }

    /// See [`RemoteWatch::suspect`].
    pub(crate) fn suspect(&self, remote: &str) {
        self.named(remote).for_each(|watch| watch.suspect());
    }

    /// The remotes that have not been asked about all topics since one has shown a loss.
    pub(crate) fn suspects(&self) -> Vec<String> {
        let suspects = self.all().into_iter().filter(|watch| watch.is_suspect());
        suspects.map(|watch| watch.remote.name().to_owned()).collect()
    }

    /// See [`RemoteWatch::refresh`].
    pub(crate) async fn refresh(&self) {
        join_all(self.all().iter().map(|watch| watch.refresh())).await;
    }

    fn named(&self, name: &str) -> impl Iterator<Item = Arc<RemoteWatch>> {
        self.all().into_iter().filter(move |watch| watch.remote.name() == name)
    }

    fn all(&self) -> Vec<Arc<RemoteWatch>> {
        self.watches.lock().iter().filter_map(Weak::upgrade).collect()
    }
}
