//! Carries a Pulsar source's subscription positions to a Pulsar remote or into a backup, and from a
//! backup to a Pulsar remote.

mod backup;
mod destination;
mod follower;
mod overlap;
mod restore;

pub use self::backup::{SchemaHistory, SubscriptionPositions, SubscriptionStore};
pub(super) use self::destination::Destination;
pub(super) use self::follower::Follower;
pub(super) use self::restore::{Restore, partition_count};
