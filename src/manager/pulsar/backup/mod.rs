//! What a region stores beside the messages if it is a backup of Pulsar.

mod completeness;
mod failure;
pub(super) mod overlap;
mod policy_record;
mod positions;
pub(super) mod retention;
mod runs;
mod selection;
mod store;

pub(super) use self::completeness::LastRun;
pub use self::policy_record::PolicyRecord;
pub(super) use self::policy_record::resources;
pub(crate) use self::positions::Records;
pub use self::positions::SubscriptionPositions;
pub(super) use self::positions::{origin, partition_count};
pub(crate) use self::runs::Run;
pub use self::runs::RunUpdate;
pub(super) use self::runs::{BackupId, Step};
pub(super) use self::selection::Selection;
pub use self::store::{SchemaHistory, SubscriptionStore};
