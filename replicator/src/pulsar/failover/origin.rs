//! Tells the copies of a source topic from those of a deleted topic with the same name.

use georepl_cursor::{Place, Position};
use serde::{Deserialize, Serialize};

use super::place_text;
use crate::message::Facts;
use crate::verify::{Provenance, Route};

/// When a source topic was created, and where its retained entries start. The default is unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicStart {
    /// In Unix milliseconds. 0 is unknown.
    pub(crate) created_ms: u64,
    #[serde(default, with = "place_text", skip_serializing_if = "Option::is_none")]
    pub(super) retained_from: Option<Place>,
    /// At a remote, the end of the entries that it had before this topic's cluster was rebuilt.
    #[serde(skip)]
    pub(super) lost_end: Option<Place>,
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
        let is_same = [0, self.created_ms].contains(&earlier.created_ms);
        Self {
            retained_from: if is_same { earlier.retained_from } else { self.retained_from },
            ..self
        }
    }

    /// For a remote topic that was created at this time. A newer one has no copies of an earlier topic.
    pub(super) fn at_remote(self, created_ms: u64, lost_end: Option<Place>) -> Self {
        let retained_from = self.retained_from.filter(|_| created_ms < self.created_ms);
        Self { retained_from, lost_end, ..self }
    }

    /// Whether a remote's entry is from before this topic's cluster was rebuilt. That cluster reuses positions, so a copy
    /// there would pass for that of another message.
    pub(super) fn is_from_before_rebuild(&self, entry: Position) -> bool {
        Some(Place::after(entry)) <= self.lost_end
    }

    /// The position in this topic of a message that the cluster `sender` has replicated, or that was
    /// published to it.
    ///
    /// A recreated topic has higher ledger IDs, so its subscriptions would seem to have consumed
    /// the deleted topic's messages. Those get no position.
    pub fn origin(&self, facts: &Facts<'_>, sender: &str) -> Option<Position> {
        let copy = Provenance::of(facts, sender);
        let is_older_than_topic = facts.publish_time() < self.created_ms;
        match copy.route {
            Route::Direct => {
                let position = copy.sent_from()?;
                let is_trimmed = Some(Place::before(position)) < self.retained_from;
                (!(is_trimmed && is_older_than_topic)).then_some(position)
            }
            // Such a message can be older than the topic.
            Route::Forwarded => copy.sent_from(),
            // It may have come through a backup, and a rebuilt cluster reuses positions.
            Route::Relayed if self.created_ms > 0 && !is_older_than_topic => {
                copy.published_as().filter(|id| id.log == 0).map(|id| id.position)
            }
            Route::Relayed | Route::Local | Route::Foreign => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use georepl_storage::{EntryId, LedgerId};

    use super::*;
    use crate::message::{Frame, MessageMetadata, Splicer, compose};

    #[test]
    fn copy_that_seems_older_than_its_topic_belongs_to_it_unless_the_remotes_topic_is_older_too() {
        let metadata = MessageMetadata { publish_time: 10, ..MessageMetadata::default() };
        let original = Frame::parse(compose(&metadata, b"m")).unwrap();
        let position = Position::new(LedgerId(3), EntryId(0));
        let sent = Splicer::new("west").splice(&original.facts().unwrap(), position);
        let copy = Frame::parse([sent.head, sent.payload].concat().into()).unwrap();
        let retained_from = Some(Place { ledger: LedgerId(7), entries: 0 });
        let start = TopicStart { created_ms: 50, retained_from, lost_end: None };
        for (remote_ms, expected) in [(0, None), (49, None), (50, Some(position))] {
            assert_eq!(
                start.at_remote(remote_ms, None).origin(&copy.facts().unwrap(), "west"),
                expected
            );
        }
    }
}
