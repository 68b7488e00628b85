//! Carries subscription positions to a Pulsar remote, so that consumers can fail over.

mod ranges;
mod round_trip;
mod runs;

#[doc(hidden)]
pub mod machine;

mod place_text;

mod arrival;
mod limits;
mod origin;
pub(super) mod workload;

mod advance;
pub(super) mod copy_reader;
pub(super) mod custody;
mod usage;

pub(super) mod replacement;
pub(super) mod report;

mod clients;
mod topic;

mod batch_index;
mod delivery;
pub(super) mod records;
pub(super) mod standby;
pub(super) mod trace;

mod guest;

pub(super) mod batches;
pub(super) mod compaction;
mod subscriptions;

pub(super) mod activity;
mod audit;
mod foreign;
mod indexes;
mod late_topic;
pub(super) mod moves;
pub(super) mod succession;

mod scans;
pub(super) mod undo;

mod last_sync;
mod remote_view;

pub(super) mod sync;

#[doc(hidden)]
pub use self::arrival::Usage;
#[doc(hidden)]
pub use self::clients::Clients;
#[doc(hidden)]
pub use self::compaction::{Compaction, ViewDifference};
#[doc(hidden)]
pub use self::foreign::FirstSync;
#[doc(hidden)]
pub use self::moves::Departure;
pub use self::report::Failover;
#[doc(hidden)]
pub use self::report::{Settled, Settlement};
#[doc(hidden)]
pub use self::round_trip::RoundTrip;

// Public for the other crates and the tests, but not in the reference.
#[doc(hidden)]
pub use self::origin::TopicStart;
#[doc(hidden)]
pub use self::report::Synced;
#[doc(hidden)]
pub use self::subscriptions::{Positions, Subscriptions};
#[doc(hidden)]
pub use self::sync::{RemoteState, SubscriptionSync};
