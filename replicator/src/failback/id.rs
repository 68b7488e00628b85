//! The identity of a message, which is the same in every cluster.

use georepl_cursor::Position;
use georepl_storage::{EntryId, LedgerId};

use crate::message::{Facts, Frame, OriginTag};

/// Log IDs and the parts of positions are at most this. They are stored as signed numbers.
pub(super) const NUMBER_MAX: u64 = 1 << 62;

/// Where a message is in the cluster that it was published to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Id {
    /// 0 until the origin's topic is restored, and then the time of its restore in microseconds.
    pub(crate) log: u64,
    pub(crate) position: Position,
    /// CRC32C of the origin's entry. A copy that Pulsar stored has none.
    pub(crate) checksum: Option<u32>,
}

/// Whether the message index of a topic's first entry shows that earlier entries were trimmed.
pub(crate) fn has_predecessors(first: &Frame) -> bool {
    let last_index = first.broker_entry_metadata().ok().flatten().and_then(|stamp| stamp.index);
    last_index.zip(first.facts().ok()).is_some_and(|(last, facts)| last >= facts.messages().into())
}

/// As [`has_predecessors`], also if they were trimmed in the topic that this one was restored from.
pub(crate) fn follows_trimmed(first: &Frame) -> bool {
    has_predecessors(first) || first.facts().is_ok_and(|facts| facts.origin_tag().follows_trimmed)
}

impl Id {
    /// Of a stored copy. `None` if it was relayed by a version that did not record it.
    pub(crate) fn of(facts: &Facts<'_>) -> Option<Self> {
        Self::with_source(facts, || {
            let stamp = facts.frame().broker_entry_metadata().ok().flatten();
            let checksum = stamp.and_then(|stamp| stamp.origin).map(|origin| origin.checksum);
            Some((facts.source_position()?, checksum))
        })
    }

    /// `source` returns the entry's position and checksum at its sender.
    pub(super) fn with_source(
        facts: &Facts<'_>,
        source: impl FnOnce() -> Option<(Position, Option<u32>)>,
    ) -> Option<Self> {
        let (origin, tag) = (facts.replicated_from()?, facts.origin_tag());
        let (position, checksum) = match tag.ledger.zip(tag.entry) {
            _ if tag.is_unknown => return None,
            Some((ledger, entry)) => {
                (Position::new(LedgerId(ledger), EntryId(entry)), tag.checksum)
            }
            None if facts.via().all(|name| name == origin) => source()?,
            None => return None,
        };
        Self { log: tag.log, position, checksum }.checked()
    }

    pub(super) fn checked(self) -> Option<Self> {
        let numbers = [self.log, self.position.ledger.get(), self.position.entry.get()];
        numbers.iter().all(|number| *number <= NUMBER_MAX).then_some(self)
    }

    pub(super) fn to_tag(self) -> OriginTag {
        let Self { log, position: Position { ledger, entry }, checksum } = self;
        let (ledger, entry) = (Some(ledger.get()), Some(entry.get()));
        OriginTag { log, ledger, entry, checksum, ..OriginTag::default() }
    }
}
