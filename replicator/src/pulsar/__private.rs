//! What only georepl's own crates and tests use. It can change in any release.

use georepl_cursor::Place;

pub use super::checks::grants::{Lockout, lockouts};
pub use super::checks::preflight::remote::{
    check_copied_retention, check_limits, keeps_subscribed,
};
use super::failover::{Compaction, TopicStart};
use super::source::Machine;
use super::{PulsarError, PulsarSource};

/// Gives the model check the machine's private input.
pub fn broker_has_discarded<E>(machine: &mut Machine<E>, end: Place) {
    machine.broker_has_discarded(end);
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

/// False in the backups that 0.1.3 made of a broker whose stats lack the time.
pub const fn has_creation_time(topic: &TopicStart) -> bool {
    topic.created_ms > 0
}

/// Call it after the remote's topic was compacted and rolled over.
pub async fn has_moved_cursors(compaction: &Compaction) -> Result<bool, PulsarError> {
    compaction.has_moved_cursors().await
}
