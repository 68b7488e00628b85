//! Carries a Pulsar source's subscription positions to a Pulsar remote or into a backup, and from a
//! backup to a Pulsar remote.

mod backup;
mod destination;
mod failure;
mod follower;
mod handover;
mod overlap;
mod policy_record;
mod restore;
mod retention;
mod runs;
mod selection;
mod store;

pub(crate) use self::backup::Records;
pub use self::backup::SubscriptionPositions;
pub(super) use self::destination::Destination;
pub(super) use self::failure::StoreFailure;
pub(super) use self::follower::Follower;
pub(crate) use self::handover::Handover;
pub use self::policy_record::PolicyRecord;
pub(super) use self::policy_record::resources;
pub(super) use self::restore::{Restore, partition_count};
pub(super) use self::retention::{LACKS_KEYS, may_lack_keys};
pub(crate) use self::runs::Run;
pub use self::runs::RunUpdate;
pub(super) use self::runs::{Backup, Step};
pub(super) use self::selection::Selection;
pub use self::store::{SchemaHistory, SubscriptionStore};
