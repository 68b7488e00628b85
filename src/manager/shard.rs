//! Divides the topics of a Pulsar source among several processes.

use std::collections::BTreeMap;
use std::fmt;
use std::num::NonZeroU32;
use std::str::FromStr;

use tokio::sync::watch;

use crate::error::Error;
use crate::pattern::Pattern;

/// Each anchor stores the selection. A longer one is replaced by the anchor's namespace.
const SELECTION_BYTES_MAX: usize = 2048;

/// The rules for one remote. Each is a glob, and then its exceptions.
type Globs = Vec<Vec<String>>;

/// One of several disjoint parts of a Pulsar source's topics, written as `2/4`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[doc(hidden)]
pub struct Shard {
    count: NonZeroU32,
    /// From 1.
    number: u32,
}

impl Shard {
    /// Whether a topic or a partition, by its full name, belongs to this shard.
    pub fn contains(self, topic: &str) -> bool {
        self.of(topic) == self
    }

    /// The topic's shard among as many shards. Processes of different versions must agree on it.
    pub(crate) fn of(self, topic: &str) -> Self {
        // Partitions take turns, so that each topic's load is spread evenly.
        let (root, index) = georepl_replicator::partition_of(topic).unwrap_or((topic, 0));
        // The high bits of the product depend on the whole checksum.
        let hash = u64::from(crc32c::crc32c(root.as_bytes()).wrapping_mul(0x9e37_79b1));
        let count = u64::from(self.count.get());
        Self { number: 1 + ((((hash * count) >> 32) + u64::from(index)) % count) as u32, ..self }
    }
}

/// A process's shard, and what all shards select together.
#[derive(Clone)]
pub(super) struct Sharding {
    pub(super) shard: Shard,
    /// By remote.
    pub(super) selections: watch::Sender<BTreeMap<String, Globs>>,
}

/// A [`Sharding`] for one remote, as `status` sees it.
pub(crate) struct Assignment {
    pub(crate) shard: Shard,
    rules: Vec<Vec<Pattern>>,
}

impl Sharding {
    pub(super) fn select<'a>(&self, rules: impl Iterator<Item = (&'a str, Vec<String>)>) {
        let mut selections = BTreeMap::<_, Globs>::new();
        rules.for_each(|(remote, globs)| selections.entry(remote.into()).or_default().push(globs));
        self.selections.send_replace(selections);
    }

    /// By remote.
    pub(super) fn assignments(&self) -> Vec<(String, Assignment)> {
        self.selections
            .borrow()
            .iter()
            .map(|(remote, it)| (remote.clone(), Assignment::new(self.shard, it)))
            .collect()
    }

    /// Returns once the [`note`](Self::note) is not `stored`, as after a reload.
    pub(super) async fn note_other_than(
        &self,
        stored: Option<&String>,
        topic: &str,
        remote: &str,
    ) -> String {
        let mut changes = self.selections.subscribe();
        loop {
            let note = self.note(topic, remote);
            if stored != Some(&note) {
                return note;
            }
            changes.changed().await.expect("self has a sender");
        }
    }

    /// The anchor's note `shard`.
    pub(super) fn note(&self, topic: &str, remote: &str) -> String {
        let selections = self.selections.borrow();
        let bytes = |it: &&Globs| it.iter().flatten().map(String::len).sum::<usize>();
        let namespace = topic.rsplit_once('/').map_or(topic, |(namespace, _)| namespace);
        let selection = match selections.get(remote).filter(|it| bytes(it) <= SELECTION_BYTES_MAX) {
            Some(globs) => serde_json::json!(globs),
            None => serde_json::json!([[format!("{namespace}/*")]]),
        };
        format!("{} {selection}", self.shard)
    }
}

impl Assignment {
    pub(super) fn new(shard: Shard, globs: &Globs) -> Self {
        let patterns = |rule: &Vec<String>| rule.iter().map(|it| Pattern::unchecked(it)).collect();
        Self { shard, rules: globs.iter().map(patterns).collect() }
    }

    pub(crate) fn from_note(note: &str) -> Option<Self> {
        let (shard, globs) = note.split_once(' ')?;
        Some(Self::new(shard.parse().ok()?, &serde_json::from_str(globs).ok()?))
    }

    /// Whether any of the shards should replicate the topic.
    pub(crate) fn selects(&self, topic: &str) -> bool {
        self.rules.iter().filter_map(|rule| rule.split_first()).any(|(pattern, except)| {
            pattern.matches(topic) && !except.iter().any(|it| it.matches(topic))
        })
    }
}

impl FromStr for Shard {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let parse = |(number, count): (&str, &str)| {
            Some(Self { number: number.trim().parse().ok()?, count: count.trim().parse().ok()? })
        };
        let shard = text.split_once('/').and_then(parse);
        shard
            .filter(|it| (1..=it.count.get()).contains(&it.number))
            .ok_or_else(|| Error::invalid("expected a shard from 1/N to N/N, such as 2/4"))
    }
}

impl fmt::Display for Shard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.number, self.count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn assignment_is_stable_and_even() {
        let first: Shard = "1/4".parse().unwrap();
        let number = |name: String| first.of(&format!("persistent://shop/eu/{name}")).number;
        let topics = Vec::from_iter((0..4_000).map(|it| number(format!("t{it}"))));
        assert_eq!(topics[..12], [1, 4, 1, 3, 4, 4, 2, 4, 1, 3, 1, 4]);
        let sizes = [1, 2, 3, 4].map(|shard| topics.iter().filter(|it| **it == shard).count());
        assert!(sizes.iter().all(|size| (900..1_100).contains(size)), "{sizes:?}");
        let partitions = (0..4).map(|it| number(format!("t0-partition-{it}")));
        assert_eq!(Vec::from_iter(partitions), [1, 2, 3, 4]);
    }

    #[test]
    fn shards_count_from_one() {
        assert_eq!("4 / 4".parse::<Shard>().unwrap().to_string(), "4/4");
        for bad in ["0/4", "5/4", "1/0", "2", "", "a/b", "-1/4", "1/2/3"] {
            assert!(bad.parse::<Shard>().is_err(), "{bad}");
        }
    }
}
