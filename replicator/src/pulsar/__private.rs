//! What only georepl's own crates and tests use. It can change in any release.

use georepl_cursor::{Place, Progress};
use tokio::time::Instant;

pub use super::checks::grants::{Lockout, lockouts, surplus_grants};
pub use super::checks::history::{Histories, History, exceeded_retention, retains_history};
pub use super::checks::preflight::remote::{
    check_copied_retention, check_limits, check_listed_name, keeps_subscribed,
};
pub use super::checks::preflight::schemas::check_schema_definitions;
pub use super::checks::retention::dropped_backlog;
pub use super::checks::topic_loss::known_creation_ms;
pub use super::client::admin::{Reading, Readings};
pub use super::failover::activity::Activity;
pub use super::failover::batches::Applications;
pub use super::failover::compaction::{Tables, Unshared};
use super::failover::copy_reader::comparable_copies;
pub use super::failover::custody::Stage;
use super::failover::machine::{Ledgers, Machine as SyncMachine};
pub use super::failover::moves::Doubt;
pub use super::failover::records::Records;
pub use super::failover::replacement::{Contents, Replacement, delete_topic};
pub use super::failover::report::Misplaced;
pub use super::failover::standby::Standby;
pub use super::failover::succession::failover_from;
pub use super::failover::sync::{
    Comparison, Conditions, Difference, Journal, Mark, PartitionSync, Purpose,
};
pub use super::failover::trace::{MovedFrom, Trace};
pub use super::failover::undo::{Objection, UndoPlan};
pub use super::failover::workload::ReadTimes;
use super::failover::{
    Clients, Compaction, Positions, RoundTrip, Settlement, Subscriptions, Synced, TopicStart,
};
pub use super::index::checkpoint::Checkpoint;
pub use super::index::copies::CopyIndex;
pub use super::index::echoes::{EchoIndex, StoredEchoes};
use super::index::registry::register;
pub use super::policies::origins::{Origins, topics_in, visible_partitions};
pub use super::policies::sharing::{NAMED_MAX, Questions, hold_shared};
pub use super::policies::waiting::Waiting;
use super::policies::{Policies, PolicyFinding, Resource, Rules, Settings};
pub use super::read::tail::Tail;
pub use super::source::error::SOURCE_CLUSTER;
use super::source::{CursorError, Machine, TopicState};
use super::{PulsarCursor, PulsarError, PulsarRemote, PulsarSource, Threat};
use crate::metrics::{Contact, ReplicationMetrics};
use crate::session::Source;
use crate::verify::{Copied, Scan, Stored, VerifyError};

/// Whether a sync has left the confirmation of its acknowledgements to the next one.
pub fn is_unconfirmed(result: &Synced) -> bool {
    result.is_unconfirmed()
}

/// Gives the model check the machine's private input.
pub fn broker_has_discarded<E>(machine: &mut Machine<E>, end: Place) {
    machine.broker_has_discarded(end);
}

/// Lets the model check continue a scan of the remote from the index.
pub fn take_copies(machine: &mut SyncMachine, index: &CopyIndex, remote: &Ledgers) {
    machine.take_copies(index, remote, |_| {});
}

/// The same for a scan of the source.
pub fn take_echoes(machine: &mut SyncMachine, index: &EchoIndex, to: Place, remote: &Ledgers) {
    machine.take_echoes(index, to, remote);
}

/// Fails if the source cannot record that a cut-over has terminated a topic. A replication would then
/// terminate the remote's topic too.
pub async fn require_termination(source: &PulsarSource) -> Result<(), PulsarError> {
    if source.admin().sets_topic_properties().await? {
        return Ok(());
    }
    let cause = "cannot record that a cut-over has terminated a topic; leave out --terminate";
    Err(source.admin().lacks(cause).await.into())
}

/// Ends the read-backs of the remote's topic at the last entry that it had sent to the cursor's topic.
pub fn bound_read_backs(remote: &PulsarRemote, source: Source, cursor: &PulsarCursor) {
    register(&remote.cluster, source, cursor.landmark());
}

/// Where the search for earlier copies starts. `None` if the remote's admin API does not show that.
pub async fn search_start(round_trip: &RoundTrip) -> Option<Place> {
    round_trip.search_start().await.ok()
}

/// As [`PulsarRemote::scan`], of the entries after a place.
pub async fn scan_from(
    remote: &PulsarRemote,
    topic: &str,
    from: Place,
) -> Result<Scan<Stored>, PulsarError> {
    remote.scan_from(topic, from).await
}

/// As [`PulsarRemote::copies_from`], without the copies of a lost topic. It opens no reader if the `tail` has them.
pub async fn copies_from(
    remote: &PulsarRemote,
    source: &Source,
    from: Place,
    tail: &Tail,
) -> Result<Scan<Copied>, VerifyError> {
    match remote.copies_in(tail, source, from) {
        Some(copies) => Ok(copies),
        None => comparable_copies(remote, source, from).await,
    }
}

/// False if a backup has not recorded when its source's topic was created.
pub const fn has_creation_time(topic: &TopicStart) -> bool {
    topic.created_ms > 0
}

/// Call it after the remote's topic was compacted and rolled over.
pub async fn has_moved_cursors(compaction: &Compaction) -> Result<bool, PulsarError> {
    compaction.has_moved_cursors().await
}

/// Makes the remote deliver the compacted history with `readCompacted` wherever the source does.
pub async fn enable_replays(
    compaction: &Compaction,
    positions: &Positions,
) -> Result<(), PulsarError> {
    compaction.enable_replays(positions).await
}

/// Where a copy pauses for the compacted history, if an earlier process may have ended in that pause.
pub fn unpassed_history(positions: &Positions) -> Option<Place> {
    positions.unpassed_history()
}

/// The differences in the partition counts and the schemas that a replication would not remove.
pub async fn lasting_differences(
    remote: &PulsarRemote,
    topic: &str,
    partitions: u32,
) -> Result<Vec<String>, VerifyError> {
    remote.compare_metadata(topic, partitions, true).await
}

/// How long the last pass would read a partition, after this handover beside running applications.
pub async fn read_times(
    source: &PulsarSource,
    topic: &str,
    settlement: &Settlement,
) -> Result<ReadTimes, PulsarError> {
    settlement.workload.times(source, topic).await
}

/// Whether the source has taken over by a failover, and no replication from the remote has run since.
pub const fn awaits_handover(settlement: &Settlement) -> bool {
    settlement.awaits_handover
}

/// Whether the applications have come to the source from the remote.
pub const fn is_return(settlement: &Settlement) -> bool {
    settlement.is_return
}

/// Makes a new remote also get the messages of the cluster that the source has taken over from.
pub fn note_predecessor(progress: &mut Progress, cluster: &str) {
    crate::filter::Scope::note_predecessor(progress, cluster);
}

/// The mean payload of the copies that a cut-over has read. `None` if it has read none.
pub fn entry_bytes(settlement: &Settlement) -> Option<u64> {
    settlement.workload.entry_bytes()
}

/// As [`Policies::namespaces`], but empty if the role may not list them.
pub async fn visible_namespaces(
    policies: &Policies,
    tenant: &str,
) -> Result<Vec<String>, PulsarError> {
    policies.visible_namespaces(tenant).await
}

/// As [`Policies::apply`], but the answers to the `questions` can prevent a change.
pub async fn apply_unless(
    policies: &Policies,
    cluster: &str,
    resource: &Resource,
    source: &Settings,
    rules: &Rules<'_>,
    questions: Questions<'_>,
) -> Result<Vec<PolicyFinding>, PulsarError> {
    policies.apply_unless(cluster, resource, source, rules, questions).await
}

/// Tells a replication's gauges how current their knowledge of a Pulsar source is.
pub struct Ages(pub ReplicationMetrics);

impl Ages {
    /// The source counts as silent from the first call, until a cursor is open.
    pub fn expect_source(&self) {
        self.0.change_freshness(|it| _ = it.source.get_or_insert_with(Contact::new));
    }

    /// Its surveys show that the source responds.
    pub fn follow(&self, cursor: &PulsarCursor) {
        self.0.change_freshness(|it| it.source = Some(cursor.contact()));
    }

    /// The subscriptions count as unsynced from the first call.
    pub fn expect_sync(&self) {
        self.0.change_freshness(|it| _ = it.synced.get_or_insert_with(Instant::now));
    }

    /// The remote has the positions that were read at this time, unless one of the results holds an advance back.
    pub fn on_sync<'a>(&self, read: Instant, mut results: impl Iterator<Item = &'a Synced>) {
        if !results.any(Synced::is_held) {
            self.0.change_freshness(|it| it.synced = Some(read));
        }
    }

    /// This process no longer replicates the topic.
    pub fn forget(&self) {
        self.0.change_freshness(|it| *it = <_>::default());
    }
}

/// The steps that can use a reading.
impl Reading {
    /// As [`PulsarSource::inspect`].
    pub async fn inspect(
        &self,
        source: &PulsarSource,
        topic: &str,
    ) -> Result<TopicState, CursorError> {
        source.inspect_in(topic, self).await
    }

    /// As [`Subscriptions::clients`].
    pub async fn clients(&self, of: &mut Subscriptions) -> Result<Option<Clients>, PulsarError> {
        of.clients_in(self).await
    }

    /// As [`Subscriptions::positions`].
    pub async fn positions(&self, of: &mut Subscriptions) -> Result<Positions, PulsarError> {
        of.positions_in(self).await
    }

    /// As [`PulsarRemote::require_copies`].
    pub async fn require_copies(
        &self,
        remote: &PulsarRemote,
        topic: &str,
        source: &PulsarSource,
        source_topic: &str,
        progress: &Progress,
    ) -> Result<(), PulsarError> {
        remote.require_copies_in(topic, source, source_topic, progress, Some(self)).await
    }

    /// The entries in the ledgers of a remote's topic.
    pub async fn entries(&self, remote: &PulsarRemote, topic: &str) -> Result<u64, PulsarError> {
        Ok(remote.cluster.admin().using(self).internal_stats(topic).await?.entries())
    }

    /// As [`PulsarRemote::threats`]. It always renews the stats.
    pub async fn threats(
        &self,
        remote: &PulsarRemote,
        topic: &str,
        subscriptions: &[&str],
    ) -> Result<Vec<Threat>, PulsarError> {
        remote.threats_in(topic, subscriptions, self).await
    }

    /// After how many seconds without a producer the broker deletes the topic.
    pub async fn inactive_lifetime(
        &self,
        remote: &PulsarRemote,
        topic: &str,
    ) -> Result<Option<u64>, PulsarError> {
        remote.inactive_lifetime_in(topic, self).await
    }

    /// They take a partition's own settings from this reading, so they are only fit for a comparison.
    pub fn policies(&self, policies: Policies) -> Policies {
        policies.using(self)
    }
}

/// Whether the replicator of the topic's broker stores the source position with each copy.
pub async fn names_positions(source: &PulsarSource, topic: &str) -> Result<bool, PulsarError> {
    Ok(source.connection(topic).await?.knows_positions)
}

/// Whether Pulsar's replicator has a cursor for the remote, and georepl has none.
pub async fn awaits_take_over(
    source: &PulsarSource,
    topic: &str,
    remote: &str,
) -> Result<bool, PulsarError> {
    let cursors = source.admin().internal_stats(topic).await?.cursors;
    Ok(cursors.contains_key(&source.replicator_cursor(remote))
        && !cursors.contains_key(&source.anchor_name(remote)))
}
