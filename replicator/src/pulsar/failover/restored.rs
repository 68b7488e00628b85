//! Matches the entries of a topic that was restored in place with the remote's copies of their originals.

use std::collections::HashMap;
use std::ops::{ControlFlow, Range};

use georepl_cursor::{Place, Position};

use super::machine::Scanned;
use super::origin::TopicStart;
use super::subscriptions::Positions;
use super::topic::Topic;
use crate::failback::Id;
use crate::message::Facts;
use crate::pulsar::PulsarError;
use crate::verify::Digest;

/// At about 70 bytes each. The copies of further ones stay unacknowledged.
const ENTRIES_MAX: usize = 1 << 20;

/// The restored entries that a seek has passed because the remote has them.
#[derive(Default)]
pub(super) struct Restored {
    scanned: Option<Range<Place>>,
    /// By the original's position and content. A rebuilt cluster reuses positions.
    entries: HashMap<(Position, [u8; 32]), Position>,
}

impl Restored {
    /// Reads the skipped entries, up to the first that is not restored.
    pub(super) async fn update(
        &mut self,
        source: &Topic,
        positions: &Positions,
    ) -> Result<(), PulsarError> {
        let new = positions.skipped.clone().filter(|_| positions.skipped != self.scanned);
        let Some(Range { start, end }) = new else { return Ok(()) };
        let visit = |entry: Scanned, facts: &Facts<'_>| {
            match Id::of(facts).filter(|_| facts.is_restored() && self.entries.len() < ENTRIES_MAX)
            {
                Some(id) => self.entries.insert((id.position, Digest::of(facts).0), entry.at),
                None => return ControlFlow::Break(()),
            };
            ControlFlow::Continue(())
        };
        if positions.ledgers.count(start, end) > 0 {
            let span = (start.max(positions.ledgers.start()), end);
            Box::pin(source.scan(span, ("", TopicStart::default()), visit)).await?;
        }
        self.scanned = Some(start..end);
        Ok(())
    }

    /// The restored entry that has the same original as this copy.
    pub(super) fn find(&self, copy: &Facts<'_>) -> Option<Position> {
        let id = Id::of(copy).filter(|_| !self.entries.is_empty())?;
        self.entries.get(&(id.position, Digest::of(copy).0)).copied()
    }
}
