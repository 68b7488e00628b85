//! Finds the messages that reach a backup by two paths.
//!
//! A backup drops a duplicate by its position at the sender. After a migration or a restore the
//! message has another position, so only its producer, sequence ID and publish time identify it.

use std::collections::HashMap;

use futures::TryStreamExt;
use georepl_cursor::{ManagedLedger, Place, Position};
use georepl_replicator::message::Facts;
use georepl_replicator::verify::{Digest, scan_topic};
use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::source::select;

/// Two sequences with the same order overlap at the start of one, so the first messages suffice.
pub(super) const SAMPLE: usize = 256;

/// A message that a run is about to back up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Upcoming {
    id: u64,
    position: (u64, u64),
    is_original: bool,
}

impl Upcoming {
    pub(super) fn new(position: Position, facts: &Facts<'_>) -> Self {
        let is_original = facts.replicated_from().is_none();
        Self { id: id(facts), position: pair(position), is_original }
    }

    /// This entry as `cluster` has sent it. `None` for a copy that came another way.
    fn sent_by(cluster: &str, copy: &Facts<'_>) -> Option<Self> {
        let position = pair(copy.source_position().filter(|_| copy.sender() == Some(cluster))?);
        Some(Self { id: id(copy), position, is_original: copy.via().next().is_none() })
    }
}

/// Whether the backup has one of the messages that `cluster` is about to send, from another entry.
pub(super) async fn has_any(
    backup: &ManagedLedger,
    cluster: &str,
    upcoming: &[Upcoming],
) -> Result<bool, Error> {
    let mut by_id = HashMap::<_, Vec<_>>::new();
    upcoming.iter().for_each(|it| by_id.entry(it.id).or_default().push(*it));
    let cluster = cluster.to_owned();
    let mut repeats = select(scan_topic(backup.clone()), move |_, copy| {
        // A producer's retry is a second entry of the same topic.
        let is_same = |entries: &[Upcoming]| {
            let are_originals = entries.iter().all(|it| it.is_original);
            Upcoming::sent_by(&cluster, copy)
                .is_some_and(|it| entries.contains(&it) || (it.is_original && are_originals))
        };
        by_id.get(&id(copy)).filter(|entries| !is_same(entries)).map(drop)
    });
    Ok(repeats.try_next().await?.is_some())
}

/// Whether the backup of these `clusters` has a message twice: by different paths, or because a seek
/// has sent it again. A repeat within a source's topic does not count.
pub(super) async fn has_repeats(
    backup: &ManagedLedger,
    clusters: Vec<String>,
) -> Result<bool, Error> {
    let messages = || {
        let (clusters, mut runs) = (clusters.clone(), Runs::default());
        let is_source = move |name: Option<&str>| clusters.iter().any(|it| Some(&**it) == name);
        let all = select(scan_topic(backup.clone()), move |_, facts| {
            let path = facts.replicated_from().into_iter().chain(facts.via());
            let position = match is_source(facts.sender()) {
                true => facts.source_position(),
                false => facts.origin_position().filter(|_| is_source(facts.replicated_from())),
            };
            facts.marker().is_none().then(|| (id(facts), Vec::from_iter(path).join(","), position))
        });
        all.map_ok(move |(_, (id, path, position))| (id, runs.next(path, position)))
    };
    if !messages().try_any(|(_, (run, _))| std::future::ready(run > 1)).await? {
        return Ok(false);
    }
    let (mut all, mut counts, mut first) = (messages(), HashMap::new(), HashMap::new());
    while let Some((id, (run, follows_hole))) = all.try_next().await? {
        let count = counts.entry(run).or_insert(0);
        *count += 1;
        if (*count <= SAMPLE || follows_hole) && *first.entry(id).or_insert(run) != run {
            return Ok(true);
        }
    }
    let is_repeat =
        |(id, (run, _))| std::future::ready(first.get(&id).is_some_and(|it| *it != run));
    messages().try_any(is_repeat).await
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
