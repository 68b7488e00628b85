//! Addresses of regions and remotes, and the secrets that they refer to.

mod access;
mod address;
mod location;
mod peer;
mod remote;
mod secret;

pub(crate) use self::location::{Cluster, Location, directory, own_directory, user};
pub(crate) use self::peer::Peer;
pub(crate) use self::remote::{Pulsar, Remote};
pub(crate) use self::secret::{Reference, Secret};
