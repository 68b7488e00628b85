//! Carries subscription positions to a Pulsar remote, so that consumers can fail over.

mod acked;
mod runs;

#[doc(hidden)]
pub mod machine;

mod report;
mod restored;

mod origin;

mod clients;
mod topic;

mod subscriptions;

mod audit;
mod foreign;

mod sync;

#[doc(hidden)]
pub use self::clients::Clients;
#[doc(hidden)]
pub use self::foreign::FirstSync;
pub use self::origin::TopicStart;
pub use self::report::{Failover, Synced};
pub use self::subscriptions::{Positions, Subscriptions};
pub use self::sync::SubscriptionSync;
