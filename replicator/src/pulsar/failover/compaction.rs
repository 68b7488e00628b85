//! A compacted topic in both clusters.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::ops::ControlFlow;

use georepl_cursor::Place;

use super::machine::Scanned;
use super::origin::TopicStart;
use super::subscriptions::Positions;
use super::topic::Topic;
use crate::message::Facts;
use crate::pulsar::client::admin::Policy;
use crate::pulsar::client::ledgers::ORIGIN;
use crate::pulsar::source::Batch;
use crate::pulsar::{PulsarError, PulsarRemote, PulsarSource};

const NAMED_KEYS_MAX: usize = 10;

/// One partition of a compacted topic, and its copy.
pub struct Compaction {
    source: Topic,
    remote: Topic,
}

/// What `readCompacted` delivers.
struct View {
    /// The hashes of a table view's keys and values. A key takes about 30 bytes.
    table: HashMap<u64, u64>,
    /// The messages without a key that compaction has left in a backlog.
    keyless: u64,
    /// The keys whose last message the other cluster need not have.
    unshared: HashSet<u64>,
    horizon: Place,
}

/// The messages that only one cluster has for a good reason.
#[derive(Clone, Copy, Default)]
pub struct Unshared<'a> {
    /// The source's name.
    pub sender: &'a str,
    /// The source's producers may have published after this place.
    pub source: Option<Place>,
    /// Producers have moved to the remote, and the source lacks their messages after this place.
    pub remote: Option<Place>,
}

/// The comparison of a topic that may still have producers.
#[derive(Clone, Debug, Default)]
pub struct Tables {
    /// In the other keys.
    pub difference: ViewDifference,
    /// The keys that the remote's producers have changed, or may have deleted.
    pub moved_keys: u64,
    /// The first few of the keys that differ.
    pub names: BTreeSet<String>,
}

impl Tables {
    /// Such as `3 keys: "a", "b", "c"`. `None` if no key differs.
    pub fn describe_keys(&self) -> Option<String> {
        let (count, names) = (self.difference.keys, &self.names);
        let list = Vec::from_iter(names.iter().map(|name| format!("{name:?}"))).join(", ");
        Some(match (count, names.len() as u64) {
            (0, _) => return None,
            (1, 1) => format!("the key {list}"),
            (_, 0) => format!("{count} of its keys"),
            (_, named) if named < count => format!("{count} keys, such as {list}"),
            _ => format!("the keys {list}"),
        })
    }
}

/// How the remote's compacted view differs from the source's.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct ViewDifference {
    /// The keys that a table view lacks, has in addition, or has with another value.
    pub keys: u64,
    /// The messages without a key that only one cluster's compaction has left in a backlog.
    pub keyless: u64,
}

impl Compaction {
    /// For a migration without the policies.
    pub const NEEDS_THRESHOLD: &str = "it is compacted, so the remote retains each message until a \
        compaction; add --policies, or set a compactionThreshold there";

    /// Sends no request.
    pub fn new(
        source: &PulsarSource,
        topic: &str,
        remote: &PulsarRemote,
        remote_topic: &str,
    ) -> Self {
        Self {
            source: Topic::at_source(source, topic),
            remote: Topic::at_remote(remote, remote_topic),
        }
    }

    /// Makes the remote retain each key's latest value.
    pub async fn keep_keys(&self) -> Result<(), PulsarError> {
        Box::pin(self.remote.cluster.keep_for_compaction(&self.remote.name)).await
    }

    /// Returns the entries of the remote's compacted ledger.
    pub async fn compact_remote(&self) -> Result<u64, PulsarError> {
        self.keep_keys().await?;
        self.remote.admin().compact(&self.remote.name).await?;
        Ok(self.remote.internal_stats().await?.compacted)
    }

    /// Compacts the source only if its broker may do that at any time, and returns whether it has.
    pub async fn hasten_source(&self) -> Result<bool, PulsarError> {
        let (admin, topic) = (self.source.admin(), &self.source.name);
        let Policy::Set(_) = admin.policies(topic).compaction_threshold().await? else {
            return Ok(false);
        };
        admin.compact(topic).await?;
        Ok(true)
    }

    /// Starts a new ledger at the remote. Pulsar 4.2 moves the subscriptions without a backlog to its start.
    pub async fn roll_over_remote(&self) -> Result<(), PulsarError> {
        self.remote.admin().unload(&self.remote.name).await?;
        self.remote.stats().await?;
        Ok(())
    }

    /// Whether a rollover has moved the remote's compaction cursor to the start of the new ledger.
    pub(crate) async fn has_moved_cursors(&self) -> Result<bool, PulsarError> {
        Ok(self.remote.internal_stats().await?.horizon.entries == 0)
    }

    /// Moves the subscriptions that need the history to the start of a ledger, once they have acknowledged its copies.
    pub(crate) async fn enable_replays(&self, positions: &Positions) -> Result<(), PulsarError> {
        self.roll_over_remote().await?;
        // A rollover does not move a cursor whose ledger the broker has trimmed since that acknowledgement.
        let stats = self.remote.internal_stats().await?;
        for name in positions.replaying() {
            let position = stats.cursors.get(name).map(|it| it.acked.mark_delete);
            if position.is_some_and(|it| it.entries > 0 && it < stats.ledgers.start()) {
                self.remote.reset_to_earliest(name).await?;
            }
        }
        Ok(())
    }
}

impl Unshared<'_> {
    /// Compares the compacted views, without the keys of these messages. `backlog` is a
    /// [`Settlement::oldest_compacted`](super::Settlement::oldest_compacted).
    pub async fn compare(
        self,
        topics: &Compaction,
        backlog: Option<(Place, Place)>,
    ) -> Result<Tables, PulsarError> {
        let follows = |at, place: Option<Place>| place.is_some_and(|it| Place::before(at) >= it);
        let at_source = |entry: Scanned| follows(entry.at, self.source);
        let at_remote = |entry: Scanned| match entry.origin {
            Some(original) => follows(original, self.source),
            None => follows(entry.at, self.remote),
        };
        let hasher = RandomState::new();
        let (here, there) = backlog.unzip();
        let (source, remote) = tokio::try_join!(
            view(&topics.source, here, &hasher, self.sender, at_source),
            view(&topics.remote, there, &hasher, self.sender, at_remote)
        )?;
        // A compaction leaves no trace of a deleted key.
        let hides_deletions = self.remote.is_some_and(|place| remote.horizon > place);
        let mut tables = Tables::default();
        tables.difference.keyless = source.keyless.abs_diff(remote.keyless);
        let mut unnamed = HashSet::new();
        let added = remote.table.keys().filter(|key| !source.table.contains_key(key));
        for key in source.table.keys().chain(added).filter(|key| !source.unshared.contains(key)) {
            let value = remote.table.get(key);
            if value == source.table.get(key) {
                continue;
            }
            if remote.unshared.contains(key) || (hides_deletions && value.is_none()) {
                tables.moved_keys += u64::from(self.remote.is_some());
            } else {
                tables.difference.keys += 1;
                unnamed.extend((unnamed.len() < NAMED_KEYS_MAX).then_some(*key));
            }
        }
        // The views have only hashes, so the names take another read.
        for topic in [&topics.source, &topics.remote] {
            if unnamed.is_empty() {
                break;
            }
            let visit = |_, key: Option<String>, _: &[u8]| {
                tables.names.extend(key.filter(|key| unnamed.remove(&hasher.hash_one(key))));
            };
            read_messages(topic, topic.internal_stats().await?.ledgers.end(), self.sender, visit)
                .await?;
        }
        Ok(tables)
    }
}

impl View {
    fn put(&mut self, key: u64, value: Option<u64>, is_unshared: bool) {
        match value {
            Some(value) => self.table.insert(key, value),
            None => self.table.remove(&key),
        };
        match is_unshared {
            true => self.unshared.insert(key),
            false => self.unshared.remove(&key),
        };
    }
}

async fn view(
    topic: &Topic,
    backlog: Option<Place>,
    hasher: &RandomState,
    sender: &str,
    is_unshared: impl Fn(Scanned) -> bool,
) -> Result<View, PulsarError> {
    let stats = topic.internal_stats().await?;
    let compacted_backlog = backlog.unwrap_or(stats.horizon)..stats.horizon;
    let mut view = View {
        table: HashMap::new(),
        keyless: 0,
        unshared: HashSet::new(),
        horizon: stats.horizon,
    };
    let visit = |entry: Scanned, key: Option<String>, value: &[u8]| match key {
        None => view.keyless += u64::from(compacted_backlog.contains(&Place::before(entry.at))),
        Some(key) => {
            let value = (!value.is_empty()).then(|| hasher.hash_one(value));
            view.put(hasher.hash_one(key), value, is_unshared(entry));
        }
    };
    read_messages(topic, stats.ledgers.end(), sender, visit).await?;
    Ok(view)
}

/// Visits the key and the value of each message that `readCompacted` delivers before `end`.
async fn read_messages(
    topic: &Topic,
    end: Place,
    sender: &str,
    mut visit: impl FnMut(Scanned, Option<String>, &[u8]),
) -> Result<(), PulsarError> {
    let visit_entry = |entry: Scanned, facts: &Facts<'_>| {
        let payload = facts.frame().payload();
        let metadata = facts.frame().metadata().unwrap_or_default();
        match Batch::parse(&metadata, &payload) {
            Some(Batch(messages)) => {
                messages.into_iter().for_each(|message| visit(entry, message.key, &message.value))
            }
            None if metadata.uncompressed_size == Some(0) => {
                visit(entry, metadata.partition_key, &[])
            }
            None => visit(entry, metadata.partition_key, &payload),
        }
        ControlFlow::Continue(())
    };
    Box::pin(topic.read(true, (ORIGIN, end), (sender, TopicStart::default()), visit_entry)).await
}

impl fmt::Debug for Compaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Compaction").field("topic", &self.source.name).finish_non_exhaustive()
    }
}
