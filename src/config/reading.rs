//! How a process reads a Pulsar source.

use georepl::Error;
use georepl::manager::{Manager, Rate, Shard};
use georepl::replicator::pulsar::PulsarSource;

use super::address::has_scheme;
use super::cluster::Cluster;

const BOOKIE_BYTES_PER_SECOND: u64 = 256 << 20;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Reading {
    pub(crate) bookies: Option<BookieAddress>,
    pub(crate) bookie_bytes_per_second: Option<u64>,
    pub(crate) shard: Option<Shard>,
}

/// The ZooKeeper address of a Pulsar cluster's bookies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BookieAddress(pub(crate) Cluster);

impl BookieAddress {
    pub(crate) const EXPECTED: &str = "an address such as zk://host:2181/ledgers";

    pub(crate) fn read(text: &str) -> Result<Self, String> {
        match has_scheme(text, "zk") {
            true => Cluster::read(text).map(Self).map_err(|error| error.to_string()),
            false => Err(format!("expected {}", Self::EXPECTED)),
        }
    }
}

impl Reading {
    /// Fails if a secret of the bookies' address cannot be read. It connects on first use.
    pub(super) fn apply_to_source(&self, source: &PulsarSource) -> Result<(), Error> {
        let Some(BookieAddress(cluster)) = self.bookies.clone() else { return Ok(()) };
        cluster.check_secrets()?;
        let rate = self.bookie_bytes_per_second.unwrap_or(BOOKIE_BYTES_PER_SECOND);
        let connect = move || {
            let cluster = cluster.clone();
            async move { cluster.connect_existing().await }
        };
        source.read_from_bookies(connect, Rate::UNLIMITED.bytes(rate));
        Ok(())
    }

    pub(crate) fn apply_to_manager(&self, manager: &Manager) {
        self.shard.into_iter().for_each(|shard| manager.set_shard(shard));
    }
}
