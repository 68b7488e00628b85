//! Records which other clusters have replicated into a source's topic. The stats of Pulsar 4.0 omit a one-way replicator,
//! and no release shows one that is disconnected for the moment.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use georepl_cursor::Position;

use crate::message::Frame;
use crate::pulsar::client::error::one_line;

/// The anchor's note, with one cluster per line.
#[doc(hidden)]
pub const SENDERS: &str = "senders";
/// The anchor's record must stay small.
const SENDERS_MAX: usize = 8;

/// The cluster that has sent each copy among the entries, or `None` for a restored one.
pub(super) fn of(entries: &[(Position, Bytes)]) -> BTreeSet<Option<String>> {
    let mut senders = BTreeSet::<Option<String>>::new();
    for frame in entries.iter().filter_map(|(_, entry)| Frame::parse(entry.clone()).ok()) {
        let Ok(facts) = frame.facts() else { continue };
        let Some(sender) = facts.sender() else { continue };
        let sender = (!facts.is_restored()).then_some(sender);
        if senders.iter().all(|known| known.as_deref() != sender) {
            senders.insert(sender.map(Into::into));
        }
    }
    senders
}

/// Adds the clusters other than `remote` to the note. Returns whether that has changed it.
pub(super) fn note(
    notes: &mut BTreeMap<String, String>,
    senders: BTreeSet<Option<String>>,
    remote: &str,
) -> bool {
    let mut known = Vec::from_iter(
        notes.get(SENDERS).into_iter().flat_map(|note| note.lines().map(String::from)),
    );
    let before = known.len();
    for sender in senders.into_iter().flatten().map(|sender| one_line(&sender)) {
        if sender != remote
            && !sender.is_empty()
            && !known.contains(&sender)
            && known.len() < SENDERS_MAX
        {
            known.push(sender);
        }
    }
    if known.len() > before {
        notes.insert(SENDERS.into(), known.join("\n"));
    }
    known.len() > before
}
