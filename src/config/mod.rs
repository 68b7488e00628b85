//! Addresses of regions and remotes, secret references, plans, and the configuration file.

mod access;
mod address;
mod cluster;
mod directory;
pub(crate) mod file;
mod globs;
mod location;
mod pattern;
mod peer;
pub(crate) mod plan;
mod pulsar;
mod reading;
mod remote;
mod secret;

pub(crate) use self::address::normalized;
pub(crate) use self::cluster::Cluster;
pub(crate) use self::directory::{directory, is_unused};
pub(crate) use self::globs::{Globs, Planned, Renames};
pub(crate) use self::location::{Location, daemon_directory, own_directory, user};
pub(crate) use self::pattern::full_pattern;
pub(crate) use self::peer::Peer;
pub(crate) use self::pulsar::Pulsar;
pub(crate) use self::reading::{BookieAddress, Reading};
pub(crate) use self::remote::Remote;
pub(crate) use self::secret::{Reference, Secret};
