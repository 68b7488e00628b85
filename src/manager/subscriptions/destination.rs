//! Where a remote takes subscription positions.

use std::sync::Arc;

use georepl_replicator::pulsar::PulsarRemote;

use super::backup::SubscriptionStore;

#[derive(Clone)]
pub(crate) enum Destination {
    /// The subscriptions of a cluster.
    Pulsar(Arc<PulsarRemote>),
    /// A backup.
    Store(Arc<dyn SubscriptionStore>),
}
