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
                && self.has_whole(name)
        };
        topics.iter().map(|it| if is_whole(root(it)) { root(it) } else { it }).collect()
    }

    /// The namespaces of these topics, if they have no other.
    pub(super) fn whole_namespaces(
        &self,
        topics: &BTreeSet<&str>,
        remote: Option<&str>,
    ) -> Option<Self> {
        let mut namespaces = Self::of_namespaces(topics);
        namespaces.topics = self.topics.clone();
        let prefixes =
            Vec::from_iter(namespaces.matching.iter().map(|it| it.trim_end_matches('*')));
        namespaces.topics.retain(|topic, _| prefixes.iter().any(|it| topic.starts_with(it)));
        // Only a glob for the whole namespace matches such a name.
        let is_known =
            prefixes.iter().all(|it| self.has_whole(&format!("{it}\u{1}any topic\u{1}")));
        (is_known && namespaces.is_only(topics, remote)).then_some(namespaces)
    }

    pub(super) fn of_namespaces(topics: &BTreeSet<&str>) -> Self {
        let namespaces =
            BTreeSet::from_iter(topics.iter().map(|it| {
                it.rsplit_once('/').map_or("", |(_, name)| &it[..it.len() - name.len()])
            }));
        Self { matching: namespaces.iter().map(|it| format!("{it}*")).collect(), ..Self::default() }
    }

    /// Whether it selects the topic with all its partitions.
    fn has_whole(&self, topic: &str) -> bool {
        let matches = self.matching.iter().any(|glob| WildMatch::new(glob).matches(topic));
        let is_named = self.named.iter().any(|it| it == topic);
        self.except.is_empty() && (matches || is_named || self.arguments().is_empty())
    }
}
