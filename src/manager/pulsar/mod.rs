//! Pulsar's part of the manager: a cluster as a source or a remote, and a region as its backup.
//!
//! `without_pulsar.rs` lists what the rest of the manager calls.

mod alarm;
mod anchor_watch;
mod attempt;
mod backup;
mod destination;
mod policies;
mod remote;
mod retry_topics;
mod selection;
pub(crate) mod take_over;
mod target;
mod transfer;

use std::sync::Arc;

use georepl_replicator::pulsar::PulsarSource;

pub(super) use self::attempt::{attempt, guard};
pub use self::backup::{
    PolicyRecord, RunUpdate, SchemaHistory, SubscriptionPositions, SubscriptionStore,
};
pub(crate) use self::backup::{Records, Run};
pub(crate) use self::policies::{Occupants, Ownership, PolicySync, any_topic};
pub use self::retry_topics::split_applications;
pub(crate) use self::selection::{copy_namespaces, unmatched_subscriptions};
pub(crate) use self::target::partition_counts;
pub use self::target::{PulsarTarget, check_with_refusals};
pub(crate) use self::transfer::{Handover, HandoverPlan, Pair, Shortfall, restrict};
pub(super) use self::transfer::{deselect, follow_idle, forget, from_region, select};
use super::Manager;
use super::shard::{Assignment, Shard, Sharding};

impl Manager {
    /// A manager that replicates the topics of a Pulsar cluster. It stores nothing locally. A
    /// second manager with the same rules stands by, and takes over the topics that this one releases.
    pub fn for_pulsar(source: Arc<PulsarSource>) -> Self {
        Self::with(Arc::new(crate::source::pulsar::ClusterSource(source)))
    }

    /// The source, if it is a Pulsar cluster.
    pub fn pulsar_source(&self) -> Option<&Arc<PulsarSource>> {
        self.source().pulsar()
    }

    /// Restricts the rules to a shard of a Pulsar source, and records that with its anchors. Call it once.
    #[doc(hidden)]
    pub fn set_shard(&self, shard: Shard) {
        let sharding = || Sharding { shard, selections: <_>::default() };
        let shard = self.0.context.sharding.get_or_init(sharding).shard;
        self.set_topic_filter(move |topic| shard.contains(topic));
    }

    /// For a shard without rules: the names or globs of what all shards send to the remote, and their exceptions.
    #[doc(hidden)]
    pub fn set_selection(&self, remote: &str, globs: &[String], except: &[String]) {
        let rules =
            globs.iter().map(|glob| (remote, [std::slice::from_ref(glob), except].concat()));
        self.0.context.sharding.get().inspect(|it| it.select(rules));
    }

    /// This process's own, by remote.
    pub(crate) fn assignments(&self) -> Vec<(String, Assignment)> {
        self.0.context.sharding.get().map(Sharding::assignments).unwrap_or_default()
    }
}

pub(super) fn count_gap(blocks: bool) {
    georepl_replicator::pulsar::source::gaps_found(blocks).increment(1);
}
