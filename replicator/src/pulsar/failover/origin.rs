//! Tells the copies of a source topic from those of a deleted topic with the same name.

use georepl_cursor::{Place, Position};
use serde::{Deserialize, Serialize};

use super::report::place_text;
use crate::failback::Id;
use crate::message::Facts;

/// When a source topic was created, and where its retained entries start. The default is unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicStart {
    /// In Unix milliseconds. Older brokers do not report it.
    pub(super) created_ms: u64,
    #[serde(default, with = "place_text", skip_serializing_if = "Option::is_none")]
    pub(super) retained_from: Option<Place>,
}

impl TopicStart {
    /// Whether this topic has replaced the other one.
    #[doc(hidden)]
    pub fn is_later_than(&self, other: &Self) -> bool {
        (1..self.created_ms).contains(&other.created_ms)
    }

    /// Whether it is known to have been created at this time, in Unix milliseconds.
    #[doc(hidden)]
    pub fn was_created_at(&self, unix_ms: u64) -> bool {
        unix_ms != 0 && self.created_ms == unix_ms
    }

    /// With the entries that the topic had at an earlier time. Their publish times then do not matter.
    #[doc(hidden)]
    #[must_use]
    pub fn since(self, earlier: Self) -> Self {
        if earlier.created_ms == self.created_ms { earlier } else { self }
    }

    /// The position in this topic of a message that the cluster `sender` has replicated, or that was
    /// published to it.
    ///
    /// A recreated topic has higher ledger IDs, so its subscriptions would seem to have consumed
    /// the deleted topic's messages. Those get no position.
    pub fn origin(&self, facts: &Facts<'_>, sender: &str) -> Option<Position> {
        if facts.sender() != Some(sender) {
            // It may have come through a backup, and a rebuilt cluster reuses positions.
            let is_own = facts.replicated_from() == Some(sender)
                && (1..=facts.publish_time()).contains(&self.created_ms);
            return Id::of(facts).filter(|id| is_own && id.log == 0).map(|id| id.position);
        }
        let position = facts.source_position()?;
        // A forwarded message can be older than the topic.
        let is_of_deleted_topic = Some(Place::before(position)) < self.retained_from
            && facts.via().next().is_none()
            && facts.publish_time() < self.created_ms;
        (!is_of_deleted_topic).then_some(position)
    }
}
