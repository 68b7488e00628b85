//! The part of a manager's rules that is stored with the region.
//!
//! It tells every later process which cursors a topic needs before it may be trimmed.

use std::collections::BTreeSet;
use std::time::{SystemTime, UNIX_EPOCH};

use georepl_storage::{Expected, MetadataError, MetadataStore, Version};
use serde::{Deserialize, Serialize};

use crate::pattern::Pattern;

const KEY: &str = "rules";
const FORMAT: u32 = 1;
/// A change of the rules may be a mistake, so the replaced ones still count for this time.
const CORRECTION_MS: u64 = 86_400_000;
/// Beyond so many replaced rules no further ones are kept, which bounds the record's size.
const REPLACED_MAX: usize = 2_000;

pub(crate) fn now_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(now.as_millis()).unwrap_or(u64::MAX)
}

/// Which topics are replicated to which remotes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredRules {
    /// Whether a policy may add remotes to any topic.
    pub(crate) policy: bool,
    pub(crate) rules: Vec<StoredRule>,
    /// They may have held a backlog for a topic that still has no cursor.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    replaced: Vec<Replaced>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    awaited: Vec<Awaited>,
}

/// The topics of a running `replicate --follow`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Awaited {
    #[serde(rename = "match")]
    pub(super) patterns: Vec<String>,
    /// The topics from which an operator has removed the remote.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    except: Vec<String>,
    /// The remote's address.
    pub(super) to: String,
    /// Its name, once the command knows it. A topic with its cursor is no longer held.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) name: Option<String>,
    /// In Unix milliseconds. The command renews it.
    until: u64,
}

/// A command's patterns, its remote's address, and that remote's name if it is known.
pub(super) type Wait<'a> = (&'a [String], &'a str, Option<&'a str>);

/// Rules that were in force until a time in Unix milliseconds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Replaced {
    until: u64,
    rules: Vec<StoredRule>,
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
    /// The last millisecond before the start of a rule that starts at a time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) after: Option<u64>,
}

#[derive(Serialize, Deserialize)]
struct Record {
    format: u32,
    #[serde(flatten)]
    rules: StoredRules,
}

impl StoredRule {
    fn matches(&self, topic: &str) -> bool {
        let matches = |glob: &String| Pattern::unchecked(glob).matches(topic);
        matches(&self.pattern) && !is_excepted(&self.except, topic)
    }
}

/// Marks an exception that is one topic's name, and not a pattern.
const EXACT: char = '=';

fn is_excepted(except: &[String], topic: &str) -> bool {
    except.iter().any(|it| match it.strip_prefix(EXACT) {
        Some(name) => name == topic,
        None => Pattern::unchecked(it).matches(topic),
    })
}

/// The time after which the first matching rule sends a topic's entries.
fn sends_after(rules: &[StoredRule], topic: &str, remote: &str) -> Option<u64> {
    let rule = rules.iter().find(|rule| rule.to == remote && rule.matches(topic))?;
    Some(rule.since.or(rule.after).unwrap_or(0))
}

impl StoredRules {
    pub(crate) const fn new(policy: bool, rules: Vec<StoredRule>) -> Self {
        Self { policy, rules, replaced: Vec::new(), awaited: Vec::new() }
    }

    /// Whether a manager has stored anything.
    pub(super) const fn has_rules(&self) -> bool {
        self.policy || !self.rules.is_empty() || !self.replaced.is_empty()
    }

    /// The commands that want the topic.
    pub(super) fn awaited_for(&self, topic: &str, now_ms: u64) -> impl Iterator<Item = &Awaited> {
        let matches = |glob: &String| Pattern::unchecked(glob).matches(topic);
        let current = self.awaited.iter().filter(move |it| it.until > now_ms);
        current.filter(move |it| it.patterns.iter().any(matches) && !is_excepted(&it.except, topic))
    }

    /// Records a command's wait, or ends it if `until` has passed.
    pub(super) fn set_awaited(
        &mut self,
        (patterns, to, name): Wait<'_>,
        except: &[String],
        until: u64,
        now_ms: u64,
    ) {
        self.awaited.retain(|it| it.patterns != patterns || it.to != to);
        let (patterns, to, name) = (patterns.to_vec(), to.into(), name.map(Into::into));
        self.awaited.push(Awaited { patterns, except: except.to_vec(), to, name, until });
        self.awaited.retain(|it| it.until > now_ms);
    }

    pub(super) fn remotes_of(&self, topic: &str) -> impl Iterator<Item = &str> {
        self.rules.iter().filter(move |rule| rule.matches(topic)).map(|rule| &*rule.to)
    }

    /// The time after which the topic's entries are due at the remote, by these rules or by those
    /// that they have replaced. `None` if no rule in force sends the topic there.
    pub(super) fn since(&self, topic: &str, remote: &str) -> Option<u64> {
        let earlier = self.replaced.iter().filter_map(|it| sends_after(&it.rules, topic, remote));
        earlier.chain([sends_after(&self.rules, topic, remote)?]).min()
    }

    /// Whether both send the same topics to the same remotes.
    pub(super) fn has_routes_of(&self, other: &Self) -> bool {
        fn routes(it: &StoredRules) -> BTreeSet<(&str, &[String], &str)> {
            it.rules.iter().map(|rule| (&*rule.pattern, &*rule.except, &*rule.to)).collect()
        }
        routes(self) == routes(other)
    }

    /// Replaces the rules. An unchanged one stays in force.
    pub(super) fn replace(&mut self, mut new: Self, now_ms: u64) {
        for rule in new.rules.iter_mut().filter(|rule| rule.since.is_some()) {
            let mut old = self.rules.iter().filter(|old| old.since.is_some());
            let same = old.find(|old| **old == StoredRule { since: old.since, ..rule.clone() });
            rule.since = same.unwrap_or(rule).since;
        }
        self.policy = new.policy;
        if new.rules == self.rules {
            return;
        }
        let rules = std::mem::replace(&mut self.rules, new.rules);
        self.replaced.retain(|it| it.until + CORRECTION_MS > now_ms && it.rules != rules);
        let kept: usize = self.replaced.iter().map(|it| it.rules.len()).sum();
        if !self.rules.starts_with(&rules) && kept < REPLACED_MAX {
            self.replaced.push(Replaced { until: now_ms, rules });
        }
    }

    /// Removes a remote from these topics, or from all if none is given.
    pub(super) fn remove_remote(&mut self, remote: &str, topics: &[String]) {
        let exact = |topic: &String| format!("{EXACT}{topic}");
        for it in self
            .awaited
            .iter_mut()
            .filter(|it| it.to == remote || it.name.as_deref() == Some(remote))
        {
            it.patterns.retain(|_| !topics.is_empty());
            it.except.extend(topics.iter().map(exact));
        }
        self.awaited.retain(|it| !it.patterns.is_empty());
        for rules in self.replaced.iter_mut().map(|it| &mut it.rules).chain([&mut self.rules]) {
            rules.retain(|rule| rule.to != remote || !topics.is_empty());
            for rule in rules.iter_mut().filter(|rule| rule.to == remote) {
                let matching =
                    Vec::from_iter(topics.iter().filter(|it| rule.matches(it)).map(exact));
                rule.except.extend(matching);
            }
        }
    }

    /// Rules that cannot be decoded may name any topic, like a policy.
    fn decode(bytes: &[u8]) -> Self {
        match serde_json::from_slice(bytes) {
            Ok(Record { format: FORMAT, rules }) => rules,
            _ => Self::new(true, Vec::new()),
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
    fn stored_wait_holds_its_topics_until_it_expires_or_ends() {
        let stored = r#"{"format":1,"policy":false,"rules":[],"awaited":[{"match":["a*"],"to":"georepl://h:1","until":9}]}"#;
        let mut rules = StoredRules::decode(stored.as_bytes());
        let found = [("ab", 8), ("ab", 9), ("b", 8)]
            .map(|(topic, now)| rules.awaited_for(topic, now).count() == 1);
        assert_eq!((found, rules.encode()), ([true, false, false], stored.into()));
        rules.set_awaited((&["a*".into()], "georepl://h:1", None), &[], 5, 5);
        assert_eq!(rules, StoredRules::default());

        let named = stored.replace(r#""until""#, r#""name":"east","until""#);
        let mut rules = StoredRules::decode(named.as_bytes());
        assert_eq!(
            (rules.awaited[0].name.as_deref(), rules.encode()),
            (Some("east"), named.into())
        );
        rules.set_awaited((&["b*".into(), "c".into()], "east", Some("east")), &[], 9, 5);
        rules.remove_remote("east", &["b".into()]);
        assert_eq!(["ab", "b", "c"].map(|it| rules.awaited_for(it, 8).count()), [1, 0, 1]);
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
    fn topic_stays_covered_for_a_day_whatever_replaces_its_rule() {
        let latest = |pattern: &str, since: u64| {
            let (pattern, to, since) = (pattern.into(), "east".into(), Some(since));
            let rule = StoredRule { pattern, except: Vec::new(), to, since, after: None };
            StoredRules::new(false, vec![rule])
        };
        let mut stored = latest("shop/*", 1);
        stored.remove_remote("east", &["shop/old".to_owned()]);
        for now in [2, 3] {
            stored.replace(latest("*", now), now);
            let since = ["shop/new", "shop/old", "bank/new"].map(|it| stored.since(it, "east"));
            assert_eq!(since, [1, 2, 2].map(Some));
        }
        let encoded = r#"{"format":1,"policy":false,"rules":[{"match":"*","except":[],"to":"east","since":2}],"replaced":[{"until":2,"rules":[{"match":"shop/*","except":["=shop/old"],"to":"east","since":1}]}]}"#;
        assert_eq!(stored.encode(), encoded.as_bytes());
        let mut other = latest("bank/*", 4);
        other.rules[0].since = None;
        for mistake in [latest("typo/*", 4), StoredRules::default(), other] {
            for (corrected, expected) in [(5, 1), (4 + CORRECTION_MS, 4 + CORRECTION_MS)] {
                let mut stored = StoredRules::decode(encoded.as_bytes());
                stored.replace(mistake.clone(), 4);
                assert_eq!(stored.since("shop/new", "east"), None);
                stored.replace(latest("shop/*", corrected), corrected);
                assert_eq!(stored.since("shop/new", "east"), Some(expected));
            }
        }
        let from_time = r#"{"format":1,"policy":false,"rules":[{"match":"*","except":[],"to":"east","after":7}]}"#;
        assert_eq!(StoredRules::decode(from_time.as_bytes()).since("any", "east"), Some(7));
        let mut from_earliest = StoredRules::decode(FORMAT_1.as_bytes());
        from_earliest.replace(latest("*", 9), 9);
        assert_eq!(from_earliest.since("shop/new", "east"), Some(0));
        from_earliest.remove_remote("east", &[]);
        from_earliest.replace(latest("*", 10), 10);
        assert_eq!(from_earliest.since("shop/new", "east"), Some(10));
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_hold_every_topic(bytes: Vec<u8>) {
            prop_assert!(StoredRules::decode(&bytes).policy);
        }
    }
}
