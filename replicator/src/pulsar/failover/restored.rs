//! Matches the entries of a topic that was restored with the remote's copies of their originals.

use std::collections::HashMap;
use std::ops::ControlFlow;

use georepl_cursor::Position;

use super::machine::Scanned;
use super::origin::TopicStart;
use super::topic::Topic;
use crate::message::Facts;
use crate::pulsar::PulsarError;
use crate::pulsar::client::ledgers::Ledgers;
use crate::verify::{Digest, OTHERS_MAX, RESTORED_MAX};

/// The restored entries at the start of a topic, by content. Of equal ones it has the last.
/// [`Synced::unmatched`](super::Synced::unmatched) counts the copies of those that it lacks.
pub(super) struct Restored(HashMap<[u8; 32], Position>);

impl Restored {
    pub(super) async fn read(source: &Topic, ledgers: &Ledgers) -> Result<Self, PulsarError> {
        let (mut entries, mut others) = (HashMap::new(), 0);
        let visit = |entry: Scanned, facts: &Facts<'_>| {
            match facts.is_restored() {
                true => drop(entries.insert(Digest::of(facts).0, entry.at)),
                false => others += 1,
            }
            match entries.len() < RESTORED_MAX && others < OTHERS_MAX {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(()),
            }
        };
        let span = (ledgers.start(), ledgers.end());
        match Box::pin(source.scan(span, ("", TopicStart::default()), visit)).await {
            // The anchor and its reader may be all that the topic allows.
            Err(error) if !error.is_consumer_limit() => Err(error),
            _ => Ok(Self(entries)),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The restored entry that is the same message as this entry of the remote.
    pub(super) fn find(&self, copy: &Facts<'_>) -> Option<Position> {
        (!self.is_empty()).then(|| self.0.get(&Digest::of(copy).0).copied()).flatten()
    }
}
