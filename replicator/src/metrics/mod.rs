//! Replication metrics, recorded through the `metrics` crate. `docs/reference/metrics.md` lists them.
//!
//! A [`Replicator`](crate::Replicator) records them without any setup. A program with many replicators shares one
//! [`Metrics`] among them, which bounds the number of series and also covers replications that have no replicator.

mod age;
mod contact;
mod registry;
mod replication;
mod series;
mod state;

#[cfg(feature = "pulsar")]
pub(crate) use contact::Contact;
pub use registry::Metrics;
pub(crate) use replication::Observed;
pub use replication::{Backlog, ReplicationMetrics};
pub use state::ReplicationState;
pub(crate) use state::Status;
