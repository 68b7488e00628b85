//! Carries a Pulsar source's subscription positions to a Pulsar remote or into a backup, and from a
//! backup to a Pulsar remote.

mod backup;
mod destination;
mod follower;
mod overlap;
mod restore;
mod runs;
mod selection;

pub(crate) use self::backup::Records;
pub(super) use self::backup::is_refusal;
pub use self::backup::{SchemaHistory, SubscriptionPositions, SubscriptionStore};
pub(super) use self::destination::Destination;
pub(super) use self::follower::Follower;
pub(super) use self::restore::{Restore, partition_count};
pub(crate) use self::runs::Run;
pub use self::runs::RunUpdate;
pub(super) use self::runs::{Backup, Step};
pub(super) use self::selection::Selection;
