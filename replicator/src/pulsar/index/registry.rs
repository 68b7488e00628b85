//! Lets a replication share a value with its sessions at the remote, which the replicator opens.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use crate::pulsar::client::cluster::Cluster;
use crate::session::Source;

type Registry<T> = Mutex<HashMap<Source, Weak<T>>>;

/// It replaces the topic's earlier value of this type, and lasts as long as the caller keeps it.
pub(crate) fn register<T: Send + Sync + 'static>(remote: &Cluster, source: Source, value: &Arc<T>) {
    remote.config.cache::<Registry<T>>().lock().insert(source, Arc::downgrade(value));
}

pub(crate) fn registered<T: Send + Sync + 'static>(
    remote: &Cluster,
    source: &Source,
) -> Option<Arc<T>> {
    remote.config.cache::<Registry<T>>().lock().get(source)?.upgrade()
}
