//! The destination of replications.

use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use georepl_replicator::{EmbeddedRemote, Limits, RemoteProducer};
use tokio::sync::Semaphore;

use crate::error::Error;
use crate::region::Region;

/// The number of replications to one remote that open their topics concurrently.
const CONCURRENT_STARTS: usize = 32;

/// A named cluster to replicate to. Use the same value, or clones of it, for all topics.
#[derive(Clone)]
pub struct Remote {
    name: Arc<str>,
    pub(super) provisional_name: Option<Arc<str>>,
    pub(super) producer: Arc<dyn RemoteProducer>,
    pub(super) limits: Limits,
    pub(super) diagnostics: Option<Arc<dyn Diagnostics>>,
    pub(super) starts: Arc<Semaphore>,
}

/// What a remote can report about a topic outside a session.
#[async_trait]
pub(super) trait Diagnostics: Send + Sync {
    /// Fails if the topic cannot be replicated until the remote is reconfigured.
    async fn preflight(&self, topic: &str) -> Result<(), Error>;

    /// Why the remote could not be searched for duplicates.
    fn read_back_problem(&self, topic: &str) -> Option<String>;
}

impl Remote {
    /// A remote behind any producer. The name identifies its cursors, so it must not change.
    pub fn new(name: impl Into<Arc<str>>, producer: Arc<dyn RemoteProducer>) -> Self {
        Self {
            name: name.into(),
            provisional_name: None,
            producer,
            limits: Limits::default(),
            diagnostics: None,
            starts: Arc::new(Semaphore::new(CONCURRENT_STARTS)),
        }
    }

    /// Another region in this process.
    pub fn region(region: Arc<Region>) -> Self {
        Self::new(region.name().clone(), Arc::new(EmbeddedRemote::new(region)))
    }

    /// Sets the window sizes and timeouts of the replicators.
    #[must_use]
    pub fn limits(self, limits: Limits) -> Self {
        Self { limits, ..self }
    }

    /// Sets the name that [`record_start_failure`](super::Manager::record_start_failure) was given
    /// before the real name was known. A replication clears that record when it starts.
    #[must_use]
    pub fn provisional_name(self, name: &str) -> Self {
        Self { provisional_name: (name != self.name()).then(|| name.into()), ..self }
    }

    /// The cluster name.
    pub fn name(&self) -> &str {
        &self.name
    }
}

impl fmt::Debug for Remote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Remote").field("name", &self.name).finish_non_exhaustive()
    }
}
