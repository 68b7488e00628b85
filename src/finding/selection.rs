//! Finds short arguments that select exactly a group's topics.

use std::collections::{BTreeMap, BTreeSet};

use wildmatch::WildMatch;

use super::root;

/// The topics of a report, and the arguments that have selected them.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    pub named: Vec<String>,
    /// Globs for full names.
    pub matching: Vec<String>,
    pub except: Vec<String>,
    /// Every selected topic or partition, with its remotes if they are known.
    pub topics: BTreeMap<String, Option<Vec<String>>>,
}

impl Selection {
    /// They are empty if all topics are selected.
    pub(super) fn arguments(&self) -> Vec<String> {
        let matching = self.matching.iter().flat_map(|glob| ["--match", glob]);
        let except = self.except.iter().flat_map(|glob| ["--except", glob]);
        self.named.iter().cloned().chain(matching.chain(except).map(Into::into)).collect()
    }

    /// Whether [`arguments`](Self::arguments) select no other topic. A command for a `remote` skips the
    /// topics that do not have it, unless they are named.
    pub(super) fn is_only(&self, topics: &BTreeSet<&str>, remote: Option<&str>) -> bool {
        let remote = remote.filter(|_| self.named.is_empty());
        self.topics.iter().all(|(topic, remotes)| {
            let known = remotes.as_ref().zip(remote);
            topics.contains(&**topic)
                || known.is_some_and(|(all, remote)| all.iter().all(|it| it != remote))
        })
    }

    /// The topics, with a partitioned one in place of all its partitions.
    pub(super) fn shorten<'a>(&self, topics: &BTreeSet<&'a str>) -> BTreeSet<&'a str> {
        let others = self.topics.keys().filter(|it| !topics.contains(it.as_str()));
        let incomplete = BTreeSet::from_iter(others.map(|it| root(it)));
        // A region takes a name for a partitioned topic only if partition 0 exists, and no topic of that name.
        let is_whole = |name: &str| {
            topics.contains(&*format!("{name}-partition-0"))
                && !topics.contains(name)
                && !incomplete.contains(name)
                && self.has_all_partitions(name)
        };
        topics.iter().map(|it| if is_whole(root(it)) { root(it) } else { it }).collect()
    }

    fn has_all_partitions(&self, topic: &str) -> bool {
        let matches = self.matching.iter().any(|glob| WildMatch::new(glob).matches(topic));
        let is_named = self.named.iter().any(|it| it == topic);
        self.except.is_empty() && (matches || is_named || self.arguments().is_empty())
    }
}
