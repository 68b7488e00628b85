//! The part of a manager's rules that is stored with the region.
//!
//! It tells every later process which cursors a topic needs before it may be trimmed.

use georepl_storage::{Expected, MetadataError, MetadataStore, Version};
use serde::{Deserialize, Serialize};

use crate::pattern::Pattern;

const KEY: &str = "rules";
const FORMAT: u32 = 1;
/// A rule that is changed again within this time may have been a mistake, so its predecessors still count.
const CORRECTION_MS: u64 = 86_400_000;

/// Which topics are replicated to which remotes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredRules {
    /// Whether a policy may add remotes to any topic.
    pub(crate) policy: bool,
    pub(crate) rules: Vec<StoredRule>,
}

/// One remote of one rule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredRule {
    #[serde(rename = "match")]
    pub(crate) pattern: String,
    pub(crate) except: Vec<String>,
    pub(crate) to: String,
    /// When a rule that starts at `latest` came into force, in Unix milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) since: Option<u64>,
    /// The rules that it has replaced. They may have covered a topic for longer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) replaced: Vec<Self>,
}

#[derive(Serialize, Deserialize)]
struct Record {
    format: u32,
    #[serde(flatten)]
    rules: StoredRules,
}

impl StoredRule {
    fn exclude(&mut self, topics: &[String]) {
        let matching: Vec<_> = topics.iter().filter(|it| self.matches(it)).cloned().collect();
        self.except.extend(matching);
        self.replaced.iter_mut().for_each(|old| old.exclude(topics));
    }

    fn matches(&self, topic: &str) -> bool {
        let matches = |glob: &String| Pattern::unchecked(glob).matches(topic);
        matches(&self.pattern) && !self.except.iter().any(matches)
    }
}

impl StoredRules {
    pub(super) fn remotes_of(&self, topic: &str) -> impl Iterator<Item = &str> {
        self.rules.iter().filter(move |rule| rule.matches(topic)).map(|rule| &*rule.to)
    }

    /// The [`StoredRule::since`] of the first rule that sends the topic to the remote.
    pub(super) fn since(&self, topic: &str, remote: &str) -> Option<u64> {
        let rule = self.rules.iter().find(|rule| rule.to == remote && rule.matches(topic))?;
        rule.replaced.iter().find(|old| old.matches(topic)).unwrap_or(rule).since
    }

    /// Replaces the rules. An unchanged one stays in force.
    pub(super) fn replace(&mut self, mut new: Self) {
        for rule in new.rules.iter_mut().filter(|rule| rule.since.is_some()) {
            let old = self.rules.iter().filter(|old| old.to == rule.to);
            let is_same = |old: &&StoredRule| {
                (&old.pattern, &old.except) == (&rule.pattern, &rule.except) && old.since.is_some()
            };
            if let Some(same) = old.clone().find(is_same) {
                *rule = same.clone();
                continue;
            }
            let is_recent = |old: &&StoredRule| old.since.map(|it| it + CORRECTION_MS) > rule.since;
            let older = old.clone().filter(is_recent).flat_map(|old| &old.replaced);
            let mut replaced = Vec::new();
            for old in older.chain(old) {
                // A rule with another start has covered the topic's history.
                let since = old.since.or(Some(0));
                let old = StoredRule { since, replaced: Vec::new(), ..old.clone() };
                replaced.extend((!replaced.contains(&old)).then_some(old));
            }
            rule.replaced = replaced;
        }
        *self = new;
    }

    /// Removes a remote from these topics, or from all if none is given.
    pub(super) fn remove_remote(&mut self, remote: &str, topics: &[String]) {
        self.rules.retain(|rule| rule.to != remote || !topics.is_empty());
        for rule in self.rules.iter_mut().filter(|rule| rule.to == remote) {
            rule.exclude(topics);
        }
    }

    /// Rules that cannot be decoded may name any topic, like a policy.
    fn decode(bytes: &[u8]) -> Self {
        match serde_json::from_slice(bytes) {
            Ok(Record { format: FORMAT, rules }) => rules,
            _ => Self { policy: true, rules: Vec::new() },
        }
    }

    fn encode(&self) -> Vec<u8> {
        let record = Record { format: FORMAT, rules: self.clone() };
        serde_json::to_vec(&record).expect("it consists of text and numbers")
    }

    pub(super) async fn read(
        store: &dyn MetadataStore,
    ) -> Result<(Option<Version>, Self), MetadataError> {
        let found = store.get(KEY).await?;
        Ok(found.map_or_else(Default::default, |it| (Some(it.version), Self::decode(&it.value))))
    }

    /// Changes the stored rules. It writes nothing if they stay the same.
    pub(super) async fn update(
        store: &dyn MetadataStore,
        change: impl Fn(&mut Self),
    ) -> Result<(), MetadataError> {
        loop {
            let (version, before) = Self::read(store).await?;
            let mut after = before.clone();
            change(&mut after);
            if after == before {
                return Ok(());
            }
            let expected = version.map_or(Expected::Absent, Expected::Version);
            match store.put(KEY, after.encode().into(), expected).await {
                Err(MetadataError::VersionConflict { .. }) => {}
                written => return written.map(drop),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const FORMAT_1: &str = r#"{"format":1,"policy":false,"rules":[{"match":"shop/*","except":["*/audit"],"to":"east"},{"match":"*","except":[],"to":"north"}]}"#;

    fn remotes(rules: &StoredRules, topic: &str) -> String {
        rules.remotes_of(topic).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn format_1_is_read_and_written() {
        let rules = StoredRules::decode(FORMAT_1.as_bytes());
        assert_eq!(remotes(&rules, "shop/orders"), "east north");
        assert_eq!(remotes(&rules, "shop/audit-partition-2"), "north");
        assert_eq!(rules.encode(), FORMAT_1.as_bytes());
        assert!(StoredRules::decode(FORMAT_1.replace(":1,", ":2,").as_bytes()).policy);
    }

    #[test]
    fn remote_is_removed_from_some_topics_or_from_all() {
        let mut rules = StoredRules::decode(FORMAT_1.as_bytes());
        rules.remove_remote("east", &["shop/orders".to_owned()]);
        assert_eq!(remotes(&rules, "shop/orders"), "north");
        assert_eq!(remotes(&rules, "shop/payments"), "east north");
        rules.remove_remote("north", &[]);
        assert_eq!(remotes(&rules, "shop/payments"), "east");
    }

    #[test]
    fn edited_rule_covers_the_topics_of_the_old_one_since_that_came_into_force() {
        let rules = |pattern: &str, since: u64| {
            let rule =
                format!(r#"{{"match":"{pattern}","except":[],"to":"east","since":{since}}}"#);
            StoredRules::decode(
                format!(r#"{{"format":1,"policy":false,"rules":[{rule}]}}"#).as_bytes(),
            )
        };
        let mut stored = rules("shop/*", 1);
        stored.remove_remote("east", &["shop/old".to_owned()]);
        for since in [2, 3] {
            stored.replace(rules("*", since));
            stored = StoredRules::decode(&stored.encode());
            let since = ["shop/new", "shop/old", "bank/new"].map(|it| stored.since(it, "east"));
            assert_eq!(since, [1, 2, 2].map(Some));
        }
        for (corrected, expected) in [(5, 1), (4 + CORRECTION_MS, 4 + CORRECTION_MS)] {
            let mut stored = stored.clone();
            stored.replace(rules("typo/*", 4));
            stored.replace(rules("shop/*", corrected));
            assert_eq!(stored.since("shop/new", "east"), Some(expected));
        }
        let mut from_earliest = StoredRules::decode(FORMAT_1.as_bytes());
        from_earliest.replace(rules("*", 9));
        assert_eq!(from_earliest.since("shop/new", "east"), Some(0));
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_hold_every_topic(bytes: Vec<u8>) {
            prop_assert!(StoredRules::decode(&bytes).policy);
        }
    }
}
