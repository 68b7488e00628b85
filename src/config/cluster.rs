//! The address of a BookKeeper cluster.

use std::fmt;

use georepl::Error;
use georepl::cursor::ManagedLedgerConfig;
use georepl::storage::{ConnectError, MetadataServiceUri, Storage};

use super::access::Access;
use super::address::{Address, Malformed, normalized, write_suffix};

/// The largest entry that a region stores. A topic's append budget holds four of them.
pub(super) const ENTRY_BYTES_MAX: usize = 16 << 20;
/// Room in a bookie's frame for the request header, the entry header and the digest.
const FRAME_OVERHEAD_BYTES: usize = 256;

/// A BookKeeper cluster, its connection options and, optionally, the name of its region.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Cluster {
    pub(super) uri: MetadataServiceUri,
    pub(super) access: Box<Access>,
    name: Option<String>,
}

impl Cluster {
    /// Parses an address whose scheme is `zk`.
    pub(super) fn read(text: &str) -> Result<Self, Malformed> {
        let Address { url, options, name } = Address::split(text);
        let access = Access::read(options).map_err(Malformed)?;
        let uri = normalized(url).parse().map_err(|error| Malformed(format!("{error}")))?;
        Ok(Self { uri, access: Box::new(access), name })
    }

    pub(super) fn absolute(self) -> Self {
        Self { access: Box::new(self.access.absolute()), ..self }
    }

    /// The region's name, if the address has one.
    pub(crate) fn name(&self) -> Option<&str> {
        self.name.as_deref()
    }

    /// Topic settings whose entry size limit follows `bookie-frame-size`.
    pub(crate) fn ledger_config(&self) -> ManagedLedgerConfig {
        let default = ManagedLedgerConfig::default();
        let fitting = self.access.frame_bytes_max.map_or(0, |bytes| bytes - FRAME_OVERHEAD_BYTES);
        let entry_bytes_max = fitting.clamp(default.entry_bytes_max, ENTRY_BYTES_MAX);
        ManagedLedgerConfig { entry_bytes_max, ..default }
    }

    pub(crate) async fn connect(&self) -> Result<Storage, Error> {
        self.access.connector(self.uri.clone())?.connect().await.map_err(Error::other)
    }

    /// For the bookies of a Pulsar cluster, where nothing may be created.
    pub(super) async fn connect_existing(&self) -> Result<Storage, Error> {
        let connected = self.access.connector(self.uri.clone())?.connect().await;
        connected.map_err(|error| match error {
            ConnectError::NoCluster { uri } => Error::other(format!(
                "there is no BookKeeper cluster at {uri}; use the path in the bookies' metadataServiceUri, \
                 which is usually /ledgers"
            )),
            error => Error::other(error),
        })
    }

    /// Fails if a new ledger's password would reach ZooKeeper in clear text across a network.
    pub(crate) fn check_password_transport(&self) -> Result<(), Error> {
        let connector = self.access.connector(self.uri.clone())?;
        connector.check_password_transport().map_err(Error::invalid)
    }

    /// Reads the secrets of the address, without connecting.
    pub(crate) fn check_secrets(&self) -> Result<(), Error> {
        self.access.connector(self.uri.clone()).map(drop)
    }
}

impl fmt::Display for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.uri.fmt(f)?;
        write_suffix(f, self.access.options(), self.name())
    }
}
