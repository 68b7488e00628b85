//! Finds the messages that reach a backup by two paths.
//!
//! A backup drops a duplicate by its position at the sender. After a migration or a restore the
//! message has another position, so only its producer, sequence ID and publish time identify it.

use std::collections::HashMap;

use futures::TryStreamExt;
use georepl_cursor::{ManagedLedger, Place, Position};
use georepl_replicator::message::Facts;
use georepl_replicator::verify::{ContentIndex, Digest, Provenance, Route, Search, scan_topic};
use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::source::select;

/// Two sequences with the same order overlap at the start of one, so the first messages suffice.
pub(crate) const SAMPLE: usize = 256;

/// A message that a run is about to back up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Upcoming {
    id: u64,
    position: (u64, u64),
    is_original: bool,
}

impl Upcoming {
    pub(crate) fn new(position: Position, facts: &Facts<'_>) -> Self {
        let is_original = facts.replicated_from().is_none();
        Self { id: id(facts), position: pair(position), is_original }
    }

    /// This entry as `cluster` has sent it. `None` for a copy that came another way.
    fn sent_by(cluster: &str, copy: &Facts<'_>) -> Option<Self> {
        let provenance = Provenance::of(copy, cluster);
        let position = pair(provenance.sent_from()?);
        Some(Self { id: id(copy), position, is_original: provenance.route == Route::Direct })
    }
}

/// Whether the backup has one of the messages that `cluster` is about to send, from another entry.
pub(super) async fn has_any(
    backup: &ManagedLedger,
    cluster: &str,
    upcoming: &[Upcoming],
) -> Result<bool, Error> {
    let mut index = ContentIndex::new(upcoming.len());
    let _ = upcoming.iter().try_for_each(|entry| index.insert(entry.id, *entry));
    let cluster = cluster.to_owned();
    let mut repeats = select(scan_topic(backup.clone()), move |_, copy| {
        let Search::Found(entries) = index.find(&id(copy)) else { return None };
        let Some(sent) = Upcoming::sent_by(&cluster, copy) else { return Some(()) };
        // A producer's retry is a second entry of the same topic.
        let is_retry = sent.is_original && entries.iter().all(|entry| entry.is_original);
        (!entries.contains(&sent) && !is_retry).then_some(())
    });
    Ok(repeats.try_next().await?.is_some())
}

/// Whether the backup of these `clusters` has a message twice: by different paths, or because a seek
/// has sent it again. A repeat within a source's topic does not count.
pub(crate) async fn has_repeats(
    backup: &ManagedLedger,
    clusters: Vec<String>,
) -> Result<bool, Error> {
    let messages = || {
        let (clusters, mut runs) = (clusters.clone(), Runs::default());
        let all = select(scan_topic(backup.clone()), move |_, facts| {
            let path = facts.replicated_from().into_iter().chain(facts.via());
            let sources = clusters.iter().map(|name| Provenance::of(facts, name));
            let nearest = sources.max_by_key(|copy| (copy.is_sent(), copy.is_own));
            let position = nearest.and_then(|copy| copy.position());
            facts.marker().is_none().then(|| (id(facts), Vec::from_iter(path).join(","), position))
        });
        all.map_ok(move |(_, (id, path, position))| (id, runs.next(path, position)))
    };
    if !messages().try_any(|(_, (run, _))| std::future::ready(run > 1)).await? {
        return Ok(false);
    }
    let mut samples = ContentIndex::new(usize::MAX);
    let mut lengths = HashMap::new();
    let mut all = messages();
    while let Some((id, (run, follows_hole))) = all.try_next().await? {
        let length = lengths.entry(run).or_insert(0);
        *length += 1;
        if *length <= SAMPLE || follows_hole {
            let _ = samples.insert(id, run);
        }
    }
    let mut all = messages();
    while let Some((id, (run, _))) = all.try_next().await? {
        if let Search::Found(runs) = samples.find(&id)
            && runs.iter().any(|other| *other != run)
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Numbers the sequences of messages that have one path, and rising positions at the source.
#[derive(Default)]
struct Runs {
    count: u64,
    /// By path, the current sequence and its last position.
    current: HashMap<String, (u64, Option<Position>)>,
}

impl Runs {
    /// Also returns whether the sequence has skipped entries here, so that an overlap can start.
    fn next(&mut self, path: String, position: Option<Position>) -> (u64, bool) {
        let (run, last) = self.current.entry(path).or_default();
        if *run == 0 || (position.is_some() && position <= *last) {
            self.count += 1;
            *run = self.count;
        }
        let follows_hole = last.map(Place::after) != position.map(Place::before);
        *last = position;
        (*run, follows_hole)
    }
}

fn id(facts: &Facts<'_>) -> u64 {
    u64::from_be_bytes(*Digest::of_send(facts).0.first_chunk().expect("a digest has 32 bytes"))
}

const fn pair(position: Position) -> (u64, u64) {
    (position.ledger.get(), position.entry.get())
}
