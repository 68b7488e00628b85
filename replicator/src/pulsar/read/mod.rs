//! Reads a topic through a non-durable subscription.

mod ahead;
pub(super) mod reader;
mod same_cluster;
pub(super) mod subscription;
pub(super) mod tail;
pub(super) mod trims;
