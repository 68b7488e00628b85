//! The address of a remote: a region, a peer or a Pulsar cluster.

use std::ffi::OsString;

use serde::{Deserialize, Serialize};

use super::address::{Malformed, has_scheme};
use super::location::Location;
use super::peer::Peer;
use super::pulsar::Pulsar;
use super::secret::Reference;

/// The destination of a replication.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum Remote {
    Pulsar(Pulsar),
    Peer(Peer),
    Region(Location),
}

impl Remote {
    pub(crate) fn read(text: OsString) -> Result<Self, Malformed> {
        match text.to_str() {
            Some(text) if has_scheme(text, "pulsar") => text.parse().map(Self::Pulsar),
            Some(text) if has_scheme(text, "georepl") => text.parse().map(Self::Peer),
            _ => Location::read(text).map(Self::Region),
        }
    }

    /// The name that the address states.
    pub(crate) fn name(&self) -> Option<&str> {
        match self {
            Self::Pulsar(to) => to.name(),
            Self::Peer(to) => to.name(),
            Self::Region(Location::Cluster(cluster)) => cluster.name(),
            Self::Region(_) => None,
        }
    }

    /// A new region takes the name of its directory.
    pub(crate) fn likely_name(&self) -> Option<&str> {
        match self {
            Self::Region(Location::Directory(directory)) => directory.file_name()?.to_str(),
            _ => self.name(),
        }
    }

    /// The likely name, or else the address.
    pub(crate) fn label(&self) -> String {
        match (self.likely_name(), self) {
            (Some(name), _) => name.to_owned(),
            (None, Self::Pulsar(to)) => to.url().to_owned(),
            (None, Self::Peer(to)) => to.url().to_owned(),
            (None, Self::Region(location)) => location.to_string(),
        }
    }

    /// What `--to` takes for the cluster of this name, in any working directory.
    pub(crate) fn address_as(&self, name: &str) -> String {
        match self.clone().absolute() {
            Self::Pulsar(to) => to.with_name(name).to_string(),
            Self::Peer(to) => to.with_name(name).to_string(),
            Self::Region(location) => location.to_string(),
        }
    }

    /// The options of the address that refer to certificates.
    pub(crate) fn certificates(&self) -> Vec<(&'static str, &Reference, Option<&Reference>)> {
        match self {
            Self::Pulsar(to) => to.secrets.certificates(),
            Self::Peer(to) => to.secrets.certificates(),
            Self::Region(Location::Cluster(cluster)) => cluster.access.secrets.certificates(),
            Self::Region(_) => Vec::new(),
        }
    }

    /// The secrets that each connection reads again. The clients of a region keep theirs.
    pub(crate) fn rotating_secrets(&self) -> Vec<Reference> {
        match self {
            Self::Pulsar(to) => to.secrets.references(),
            Self::Peer(to) => to.secrets.references(),
            Self::Region(_) => Vec::new(),
        }
    }

    pub(crate) fn has_admin(&self) -> bool {
        matches!(self, Self::Pulsar(to) if to.has_admin())
    }

    /// Checks that this remote can take subscription positions from the source.
    pub(crate) fn check_subscriptions(&self, source: &Location) -> Result<(), &'static str> {
        match self {
            _ if !matches!(source, Location::Pulsar(_)) => Err(
                "subscriptions need a Pulsar source; --restore restores those in a backup by itself",
            ),
            Self::Pulsar(to) if !to.has_admin() => {
                Err("subscriptions need ?admin=http://host:8080 in the remote's address")
            }
            Self::Peer(_) => {
                Err("a peer takes no subscriptions; use Pulsar or a directory as the remote")
            }
            Self::Pulsar(_) | Self::Region(_) => Ok(()),
        }
    }

    /// Checks that this remote can take one shard of the source.
    pub(crate) fn check_shard(&self, source: &Location) -> Result<(), &'static str> {
        match (self, source) {
            (Self::Region(_), Location::Pulsar(from)) if from.reading.shard.is_some() => Err(
                "a backup cannot be sharded, because a restore could not tell that it is whole; remove the \
                 shard, and make one backup per namespace if one process is too slow",
            ),
            _ => Ok(()),
        }
    }

    /// Checks that this remote can take policies. `has_any` if the source is Pulsar, or passes a backup on.
    pub(crate) fn check_policies(&self, has_any: bool) -> Result<(), &'static str> {
        match self {
            _ if !has_any => Err("policies need a Pulsar source, or --restore from its backup"),
            Self::Pulsar(to) if !to.has_admin() || to.name().is_none() => Err(
                "policies need the remote's admin API and its cluster name, as in pulsar://host:6650?admin=http://host:8080#east",
            ),
            Self::Peer(_) => {
                Err("a peer takes no policies; use Pulsar or a directory as the remote")
            }
            Self::Pulsar(_) | Self::Region(_) => Ok(()),
        }
    }

    /// Makes file paths absolute, for a process with another working directory.
    pub(crate) fn absolute(self) -> Self {
        match self {
            Self::Pulsar(pulsar) => Self::Pulsar(pulsar.absolute()),
            Self::Peer(peer) => Self::Peer(peer.absolute()),
            Self::Region(location) => Self::Region(location.absolute()),
        }
    }
}
