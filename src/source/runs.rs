//! The options of a replication's earlier runs, which a later run must not forget.
//!
//! They are properties of the cursor. Those hold numbers, so text is a part of the name.

use std::collections::BTreeSet;

use georepl_cursor::Progress;
use georepl_replicator::filter::Scope;
use georepl_replicator::source::{LogSource, SourceError};

use super::Carry;
use crate::finding::Renamed;

const PREFIX: &str = "run.";
const TOPIC: &str = "run.topic/";
const RENAME: &str = "run.map/";
const DROPPED: &str = "run.dropped/";
const SUBSCRIPTION: &str = "run.subscription/";
const FORWARDS: &str = "run.forward";
const WAS_RESTORE: &str = "run.restore";
const POLICIES: &str = "run.policies";
const PERMISSIONS: &str = "run.permissions";
const SHARED_NAMESPACE: &str = "run.shared-namespace/";
/// A seek removes it, like every property of a restore.
pub(crate) const RESTORES: &str = "restore.unfinished";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RunOptions {
    /// The topic's name at the remote. `None` if it is unknown.
    pub(crate) topic: Option<String>,
    /// The mapping that has given it that name, as `FROM=TO`. `None` if it has none, or if that is unknown.
    pub(crate) rename: Option<String>,
    /// The options of an earlier run that a later one has left out, each as it is typed.
    pub(crate) dropped: BTreeSet<String>,
    pub(crate) forwards: bool,
    /// Its subscriptions are sorted.
    pub(crate) carry: Carry,
    /// A restore into Pulsar has not moved its subscriptions yet.
    pub(crate) restores: bool,
    /// The last run to a region had `--restore`, and no seek has ended that restore.
    pub(crate) was_restore: bool,
}

/// Whether the remote has confirmed an entry since the start or the last seek.
pub(crate) fn has_sent(progress: &Progress) -> bool {
    progress.last_published.is_some_and(|it| it.incarnation == progress.incarnation)
}

/// The likeliest mapping that gives a topic another name, as `FROM=TO`.
pub(crate) fn rename_between(topic: &str, there: &str) -> Option<String> {
    renamed(topic, there).map(|Renamed { from, to }| format!("{from}={to}"))
}

/// As [`rename_between`], in its parts.
pub(crate) fn renamed(topic: &str, there: &str) -> Option<Renamed> {
    let without_common = |separator| match [topic, there].map(|name| name.rsplit_once(separator)) {
        [Some((from, end)), Some((to, same))] if end == same => Some([from, to]),
        _ => None,
    };
    let [from, to] =
        without_common("/").or_else(|| without_common("-partition-")).unwrap_or([topic, there]);
    (from != to).then(|| Renamed { from: from.into(), to: to.into() })
}

impl RunOptions {
    pub(crate) fn of(progress: &Progress) -> Self {
        let after = |prefix| {
            progress.others.keys().filter_map(move |it| Some(it.strip_prefix(prefix)?.to_owned()))
        };
        Self {
            topic: after(TOPIC).next(),
            rename: after(RENAME).next(),
            dropped: after(DROPPED).collect(),
            forwards: progress.others.contains_key(FORWARDS),
            carry: Carry {
                subscriptions: after(SUBSCRIPTION).collect(),
                policies: progress.others.contains_key(POLICIES),
                permissions: progress.others.contains_key(PERMISSIONS),
                shared_namespaces: after(SHARED_NAMESPACE).collect(),
            },
            restores: progress.others.contains_key(RESTORES),
            was_restore: progress.others.contains_key(WAS_RESTORE)
                && Scope::of(progress, false).restore_before.is_some(),
        }
    }

    /// The remote's topic that has the copies so far, unless that is `remote_topic`.
    pub(crate) fn other_topic(progress: &Progress, remote_topic: &str) -> Option<String> {
        Self::of(progress).topic.filter(|earlier| earlier != remote_topic && has_sent(progress))
    }

    /// Writes only a change. It leaves [`restores`](Self::restores) to the restore.
    pub(crate) async fn store(&self, cursor: &dyn LogSource) -> Result<(), SourceError> {
        let stored = cursor.progress();
        let mut wanted = stored.clone();
        self.write(&mut wanted);
        if wanted.others == stored.others {
            return Ok(());
        }
        cursor.store(&|progress| self.write(progress)).await
    }

    fn write(&self, progress: &mut Progress) {
        progress.others.retain(|name, _| !name.starts_with(PREFIX));
        let mut add = |prefix: &str, text: &str| {
            progress.others.insert(format!("{prefix}{text}"), 1);
        };
        self.topic.iter().for_each(|name| add(TOPIC, name));
        self.rename.iter().for_each(|rename| add(RENAME, rename));
        self.dropped.iter().for_each(|option| add(DROPPED, option));
        self.carry.subscriptions.iter().for_each(|glob| add(SUBSCRIPTION, glob));
        self.carry.shared_namespaces.iter().for_each(|name| add(SHARED_NAMESPACE, name));
        let flags = [
            (self.forwards, FORWARDS),
            (self.was_restore, WAS_RESTORE),
            (self.carry.policies, POLICIES),
            (self.carry.permissions, PERMISSIONS),
        ];
        flags.into_iter().filter(|(is_set, _)| *is_set).for_each(|(_, name)| add(name, ""));
    }

    /// The option `--map`, if it is needed. The topics of a renamed namespace get the same one.
    pub(crate) fn mapping(&self, topic: &str) -> Vec<String> {
        let rename = self.topic.as_deref().and_then(|there| rename_between(topic, there));
        rename.map_or_else(Vec::new, |rename| vec!["--map".into(), rename])
    }

    /// What the runs carry or forward, each option as it is typed.
    pub(crate) fn typed(&self) -> BTreeSet<String> {
        let carried = self.carry.options().into_iter().map(|words| words.join(" "));
        carried.chain(self.forwards.then(|| "--forward".into())).collect()
    }

    /// The options of `replicate` that repeat them.
    pub(crate) fn arguments(&self, topic: &str) -> Vec<String> {
        let mut words = self.mapping(topic);
        words.extend(self.carry.options().concat().into_iter().map(String::from));
        words.extend(self.forwards.then(|| "--forward".into()));
        words.extend((self.restores || self.was_restore).then(|| "--restore".into()));
        words
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every later release must read them.
    #[test]
    fn mapping_consent_and_dropped_options_are_stored_as_names() {
        let stored = r#"{"run.dropped/--permissions":1,"run.map/shop=store":1,"run.policies":1,"run.shared-namespace/store/eu":1}"#;
        let stored = Progress::from_properties(serde_json::from_str(stored).unwrap()).unwrap();
        let options = RunOptions::of(&stored);
        assert_eq!(options.rename.as_deref(), Some("shop=store"));
        assert_eq!(Vec::from_iter(&options.dropped), ["--permissions"]);
        assert_eq!(Vec::from_iter(options.typed()), ["--policies", "--shared-namespace store/eu"]);
        let mut written = Progress::default();
        options.write(&mut written);
        assert_eq!(written.others, stored.others);
    }

    #[test]
    fn stored_options_become_arguments() {
        let stored = r#"{"restore.unfinished":1,"run.forward":1,"run.subscription/a $(b)*":1,"run.topic/persistent://c/d/t-partition-2":1}"#;
        let stored = Progress::from_properties(serde_json::from_str(stored).unwrap()).unwrap();
        let options = RunOptions::of(&stored);
        assert_eq!(
            options.arguments("persistent://a/b/t-partition-2"),
            [
                "--map",
                "persistent://a/b=persistent://c/d",
                "--subscription",
                "a $(b)*",
                "--forward",
                "--restore"
            ]
        );
        assert_eq!(
            options.arguments("persistent://a/b/u-partition-2")[1],
            "persistent://a/b/u=persistent://c/d/t"
        );
        let mut written = Progress::default();
        options.write(&mut written);
        assert_eq!(RunOptions::of(&written), RunOptions { restores: false, ..options });
    }
}
