//! Storage on a cluster of Apache BookKeeper.

use std::fmt;
use std::sync::Arc;

use futures::future::BoxFuture;

use super::{Kind, Storage};
use crate::metadata::{
    ConnectError, DigestAuth, MetadataServiceUri, Security, ZooKeeperConfig, ZooKeeperMetadata,
};
use crate::placement::Placement;
use crate::registry::ZooKeeperRegistry;
use crate::wire::{FRAME_BYTES_MAX, TcpBookies, TcpConfig, TlsError, TlsIdentity};

/// The connection settings for a BookKeeper cluster.
#[derive(Clone, Debug)]
pub struct BookKeeperConfig {
    /// The settings for ZooKeeper.
    pub metadata: ZooKeeperConfig,
    /// The settings for connections to bookies.
    pub bookies: TcpConfig,
}

impl BookKeeperConfig {
    /// The settings for a cluster with BookKeeper's defaults.
    #[must_use]
    pub fn new(uri: MetadataServiceUri) -> Self {
        Self { metadata: ZooKeeperConfig::new(uri), bookies: TcpConfig::default() }
    }
}

impl Storage {
    /// Connects to an existing BookKeeper cluster. It finds the bookies by their registrations, and
    /// connects to each when it is needed. Its tasks run on the current runtime until the last
    /// clone and client are dropped. Cancel-safe.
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
    /// [`ConnectError`] if the cluster's metadata cannot be used.
    pub async fn bookkeeper(config: BookKeeperConfig) -> Result<Self, ConnectError> {
        BookKeeperConnector::new(config).connect().await
    }
}

/// Connects to a cluster that needs SASL, TLS to ZooKeeper or a different frame size.
#[derive(Clone)]
#[must_use]
pub struct BookKeeperConnector {
    config: BookKeeperConfig,
    security: Security,
    frame_bytes_max: usize,
    placement: Option<Placement>,
}

impl BookKeeperConnector {
    /// Starts with the settings that [`Storage::bookkeeper`] uses.
    pub fn new(config: BookKeeperConfig) -> Self {
        Self {
            config,
            security: Security::default(),
            frame_bytes_max: FRAME_BYTES_MAX,
            placement: None,
        }
    }

    /// Adds a ZooKeeper login in the `digest` scheme. A session can have several.
    pub fn digest_auth(mut self, login: DigestAuth) -> Self {
        self.security.digests.push(login);
        self
    }

    /// Logs in to ZooKeeper with SASL DIGEST-MD5, like a Java client with `DigestLoginModule`.
    pub fn sasl_digest(mut self, login: DigestAuth) -> Self {
        self.security.sasl = Some(login);
        self
    }

    /// Uses TLS to ZooKeeper. Installs aws-lc as the default rustls provider if the process has none,
    /// so install your own provider first.
    ///
    /// # Errors
    /// [`TlsError`] if a certificate or key is unusable, or the feature `zookeeper-tls` is off.
    pub fn zookeeper_tls(
        self,
        roots_pem: &[u8],
        identity: Option<TlsIdentity<'_>>,
    ) -> Result<Self, TlsError> {
        Ok(Self { security: self.security.with_tls(roots_pem, identity)?, ..self })
    }

    /// Sets the frame size limit, which must match the bookies' `nettyMaxFrameSizeBytes`. The
    /// default is 5 MiB.
    pub const fn frame_bytes_max(mut self, bytes: usize) -> Self {
        self.frame_bytes_max = bytes;
        self
    }

    /// Sets the racks of the bookies. The default is Pulsar's rack metadata in ZooKeeper.
    pub fn placement(mut self, placement: Placement) -> Self {
        self.placement = Some(placement);
        self
    }

    /// Checks the settings without connecting.
    ///
    /// # Errors
    /// [`ConnectError::Plaintext`] for a `digest` login that would cross a network in clear text.
    pub fn validate(&self) -> Result<(), ConnectError> {
        self.security.check(&self.config.metadata)
    }

    /// Checks that a ledger's password can be stored. BookKeeper's ledger metadata contains the password itself.
    ///
    /// # Errors
    /// [`ConnectError::Plaintext`] if the metadata would cross a network in clear text.
    #[doc(hidden)]
    pub fn check_password_transport(&self) -> Result<(), ConnectError> {
        self.security.check_transport(&self.config.metadata)
    }

    /// Connects like [`Storage::bookkeeper`]. Cancel-safe.
    ///
    /// # Errors
    /// [`ConnectError`] if the cluster's metadata cannot be used.
    pub async fn connect(self) -> Result<Storage, ConnectError> {
        self.connect_boxed().await
    }

    fn connect_boxed(self) -> BoxFuture<'static, Result<Storage, ConnectError>> {
        Box::pin(async move {
            let Self { config, security, frame_bytes_max, placement } = self;
            let store = ZooKeeperMetadata::connect_with(config.metadata, security).await?;
            let registry =
                Arc::new(ZooKeeperRegistry::follow(&store).await.with_placement(placement));
            let kind =
                Kind::BookKeeper { read_run_entries: config.bookies.limits.batch_entries_max };
            let bookies = TcpBookies::new(registry.clone(), config.bookies).detecting_batch_reads();
            let transport = Arc::new(bookies.with_frame_bytes_max(frame_bytes_max));
            Ok(Storage { transport, store: Arc::new(store), registry, kind })
        })
    }
}

impl fmt::Debug for BookKeeperConnector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BookKeeperConnector").field("config", &self.config).finish_non_exhaustive()
    }
}
