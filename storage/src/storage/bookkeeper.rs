//! Storage on a cluster of Apache BookKeeper.

use std::sync::Arc;

use super::{Kind, Storage};
use crate::metadata::{ConnectError, MetadataServiceUri, ZooKeeperConfig, ZooKeeperMetadata};
use crate::registry::ZooKeeperRegistry;
use crate::wire::{TcpBookies, TcpConfig};

/// How to reach a cluster of Apache BookKeeper.
#[derive(Clone, Debug)]
pub struct BookKeeperConfig {
    /// Its metadata.
    pub metadata: ZooKeeperConfig,
    /// How its bookies are spoken to.
    pub bookies: TcpConfig,
}

impl BookKeeperConfig {
    /// The cluster whose metadata is there, with the defaults of an unchanged one.
    #[must_use]
    pub fn new(uri: MetadataServiceUri) -> Self {
        Self { metadata: ZooKeeperConfig::new(uri), bookies: TcpConfig::default() }
    }
}

impl Storage {
    /// The bookies of a cluster that is there. Bookies are found by what they register, and connected to when they are
    /// needed. It all lives on the runtime in which this is called, until the last clone and client are dropped.
    /// Cancel-safe.
    ///
    /// ```no_run
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// use georepl_storage::{BookKeeperConfig, ClientConfig, LedgerId, Password, Storage};
    ///
    /// let uri = "zk://zk1:2181,zk2:2181,zk3:2181/ledgers".parse()?;
    /// let storage = Storage::bookkeeper(BookKeeperConfig::new(uri)).await?;
    /// let client = storage.client(ClientConfig::default());
    /// let ledger = client.open(LedgerId(42), &Password::default()).await?;
    /// println!("up to entry {:?}", ledger.last_add_confirmed());
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`ConnectError`] if its metadata cannot be used.
    pub async fn bookkeeper(config: BookKeeperConfig) -> Result<Self, ConnectError> {
        let store = ZooKeeperMetadata::connect(config.metadata).await?;
        let registry = Arc::new(ZooKeeperRegistry::follow(&store).await);
        let kind = Kind::BookKeeper { read_run_entries: config.bookies.limits.batch_entries_max };
        let transport = Arc::new(TcpBookies::new(registry.clone(), config.bookies));
        Ok(Self { transport, store: Arc::new(store), registry, kind })
    }
}
