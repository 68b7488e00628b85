//! Bookies, metadata and registry, which belong together.

#[cfg(feature = "zookeeper")]
mod bookkeeper;
mod embedded;

use std::fmt;
use std::sync::Arc;

#[cfg(feature = "zookeeper")]
pub use self::bookkeeper::{BookKeeperConfig, BookKeeperConnector};
pub use self::embedded::{CollectError, EmbeddedError, EmbeddedStore};
use crate::client::LedgerClient;
use crate::config::ClientConfig;
use crate::metadata::MetadataStore;
use crate::registry::BookieRegistry;
use crate::transport::BookieTransport;

/// The bookies and the metadata store that hold ledgers, in a directory or on Apache BookKeeper.
/// Clones share files, connections and the session.
#[derive(Clone)]
pub struct Storage {
    transport: Arc<dyn BookieTransport>,
    store: Arc<dyn MetadataStore>,
    registry: Arc<dyn BookieRegistry>,
    kind: Kind,
}

#[derive(Clone, Copy)]
enum Kind {
    Embedded,
    #[cfg(feature = "zookeeper")]
    BookKeeper {
        read_run_entries: u32,
    },
}

impl Storage {
    /// Creates a ledger client. On BookKeeper it overrides two settings of `config`. Recoveries
    /// start at the last ensemble, because Java clients may recover the same ledgers. A run of
    /// reads from one bookie is as long as a batch read.
    #[must_use]
    pub fn client(&self, config: ClientConfig) -> LedgerClient {
        self.client_through(self.transport.clone(), config)
    }

    /// The same, by another way to the bookies: one that is around [`transport`](Self::transport).
    #[must_use]
    #[doc(hidden)]
    pub fn client_through(
        &self,
        transport: Arc<dyn BookieTransport>,
        config: ClientConfig,
    ) -> LedgerClient {
        let config = match self.kind {
            Kind::Embedded => config,
            #[cfg(feature = "zookeeper")]
            Kind::BookKeeper { read_run_entries } => {
                let recovery_start = crate::config::RecoveryStart::LastKey;
                ClientConfig { recovery_start, read_run_entries, ..config }
            }
        };
        LedgerClient::new(transport, self.store.clone(), self.registry.clone(), config)
    }

    /// The way to the bookies.
    #[must_use]
    #[doc(hidden)]
    pub fn transport(&self) -> &Arc<dyn BookieTransport> {
        &self.transport
    }

    /// The metadata store, which also holds topics and cursors.
    #[must_use]
    pub fn store(&self) -> &Arc<dyn MetadataStore> {
        &self.store
    }

    /// The bookies.
    #[must_use]
    #[doc(hidden)]
    pub fn registry(&self) -> &Arc<dyn BookieRegistry> {
        &self.registry
    }
}

impl fmt::Debug for Storage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Storage").finish_non_exhaustive()
    }
}
