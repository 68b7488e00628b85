//! Completes a command with what the stored replications say, so that an operator states a plan once.
//!
//! A command that forgot its mapping would create a second namespace at the remote. A move back that forgot
//! to reverse it would answer GO there, while the applications return to their old topics.

use std::collections::{BTreeMap, BTreeSet};

use futures::FutureExt;
use futures::future::BoxFuture;

use super::Admin;
use crate::error::{Error, ErrorKind};
use crate::finding::{counted, root};
use crate::manager::{NameMap, Rename, Retries};
use crate::source::{Carry, RunOptions, rename_between};

/// Reading every cursor of a region would double the time of a run that has nothing to send. A replication
/// still refuses a topic that had another name.
const REGION_TOPICS_PER_NAMESPACE: usize = 8;

/// What the stored replications add to a command.
#[derive(Default)]
pub struct Recalled {
    /// The renames of earlier runs to the remote, for the topics to which no given one applies.
    pub repeated: Vec<Rename>,
    /// Those that lead back to the topics from which the applications have moved.
    pub reversed: Vec<Rename>,
    /// The policies that any topic carries. It has the permissions only if all of those topics do.
    pub carry: Carry,
    /// In a move back, the selected namespaces that have not come from the remote, and that no pattern names.
    pub strangers: Vec<Stranger>,
    /// Why some topics could not be read.
    pub warning: Option<String>,
}

/// A namespace that a move back selects only through a wildcard.
pub struct Stranger {
    pub namespace: String,
    /// The source had it before the applications arrived, so it is probably another team's.
    pub is_older: bool,
}

/// What is stored of one topic.
struct Stored {
    topic: String,
    there: String,
    /// The one that has given it that name, if that is stored.
    rename: Option<Rename>,
    /// `None` if the topic has only come from the remote.
    carry: Option<Carry>,
    /// It has come from the remote without its applications, as a restore beside the real topic does.
    is_only_copied: bool,
    /// Its applications have moved here from the remote.
    has_arrived: bool,
}

/// Reads what the replications of these partitions to a remote have stored.
pub fn recall<'a>(
    admin: &'a Admin,
    remote: &'a str,
    given: &'a NameMap,
    partitions: &'a [String],
) -> BoxFuture<'a, Recalled> {
    async move {
        let read = |partition: String| {
            async move { Retries::run(|| stored(admin, &partition, remote)).await }.boxed()
        };
        let sample = sample(partitions, admin.source().region().is_some());
        let results =
            if sample.is_empty() { Ok(Vec::new()) } else { admin.for_topics(&sample, read).await };
        let (mut found, mut failures) = (Vec::new(), Vec::new());
        for result in results.unwrap_or_default() {
            match result {
                Ok(stored) => found.extend(stored),
                Err(error) if error.kind() == ErrorKind::Unreachable => failures.push(error),
                // The command itself reports such a topic.
                Err(_) => {}
            }
        }
        let strangers = strangers(admin, &sample, &found).await;
        if !found.iter().all(|stored| stored.is_only_copied) {
            found.retain(|stored| !stored.is_only_copied);
        }
        let warning = failures.first().map(|error| {
            format!(
                "cannot read the stored mapping of {}: {error}",
                counted(failures.len(), "topic")
            )
        });
        Recalled { strangers, warning, ..complete(given, &found) }
    }
    .boxed()
}

async fn strangers(admin: &Admin, sample: &[String], found: &[Stored]) -> Vec<Stranger> {
    let Some(moved) = found.iter().find(|stored| stored.has_arrived) else { return Vec::new() };
    let known = BTreeSet::from_iter(found.iter().map(|stored| namespace(&stored.topic)));
    let is_wildcard_only = |topic: &str| {
        let mut patterns =
            admin.patterns.iter().filter(|pattern| pattern.matches(topic)).peekable();
        patterns.peek().is_some()
            && patterns
                .all(|pattern| !pattern.full_glob().starts_with(&format!("{}/", namespace(topic))))
    };
    let candidates = Vec::from_iter(
        sample.iter().filter(|topic| !known.contains(namespace(topic)) && is_wildcard_only(topic)),
    );
    let arrival =
        if candidates.is_empty() { None } else { admin.source().created_ms(&moved.topic).await };
    let mut strangers = BTreeMap::<&str, bool>::new();
    for topic in candidates {
        let is_older = strangers.entry(namespace(topic)).or_default();
        *is_older = *is_older
            || admin
                .source()
                .created_ms(topic)
                .await
                .zip(arrival)
                .is_some_and(|(created, arrival)| created < arrival);
    }
    let stranger = |(name, is_older): (&str, bool)| Stranger {
        namespace: name.trim_start_matches("persistent://").into(),
        is_older,
    };
    strangers.into_iter().map(stranger).collect()
}

/// With the scheme.
fn namespace(topic: &str) -> &str {
    topic.rsplit_once('/').map_or("", |(namespace, _)| namespace)
}

/// One partition of each topic.
fn sample(partitions: &[String], is_region: bool) -> Vec<String> {
    let (mut roots, mut counts) = (BTreeSet::new(), BTreeMap::<_, usize>::new());
    let is_sampled = |partition: &&String| {
        if !roots.insert(root(partition).to_owned()) {
            return false;
        }
        let count = counts.entry(namespace(partition).to_owned()).or_default();
        *count += 1;
        !is_region || *count <= REGION_TOPICS_PER_NAMESPACE
    };
    partitions.iter().filter(is_sampled).cloned().collect()
}

async fn stored(admin: &Admin, partition: &str, remote: &str) -> Result<Option<Stored>, Error> {
    let (source, link) = (admin.source(), (partition, remote));
    let with = |there| Stored {
        topic: partition.into(),
        there,
        rename: None,
        carry: None,
        is_only_copied: false,
        has_arrived: false,
    };
    if let Some(RunOptions { topic: Some(there), rename, carry, .. }) =
        source.run_options(link).await?
    {
        let rename = rename.and_then(|text| text.parse().ok());
        return Ok(Some(Stored { rename, carry: Some(carry), ..with(there) }));
    }
    let original = source.original(link).await?;
    if original.is_none()
        && let Some(there) = source.moved_to(link).await?
    {
        return Ok(Some(Stored { carry: Some(Carry::default()), ..with(there) }));
    }
    Ok(original.map(|original| Stored {
        is_only_copied: !original.has_moved,
        has_arrived: original.has_moved,
        ..with(original.topic)
    }))
}

impl Stored {
    /// The stored rename, or else the likeliest.
    fn rename(&self) -> Option<Rename> {
        self.rename.clone().or_else(|| rename_between(&self.topic, &self.there)?.parse().ok())
    }

    /// For a topic whose rename is unknown, and is not its namespace's.
    fn own_rename(&self) -> Option<Rename> {
        let is_needed = self.rename.is_none() && self.topic != self.there;
        format!("{}={}", root(&self.topic), root(&self.there)).parse().ok().filter(|_| is_needed)
    }
}

/// Earlier runs may have had different mappings. It leaves out a rename that contradicts another topic's
/// name, so that the replications refuse to go on, and the operator decides.
fn complete(given: &NameMap, stored: &[Stored]) -> Recalled {
    let unmapped = || stored.iter().filter(|stored| given.rename_of(&stored.topic).is_none());
    let add = |names: NameMap, rename: Rename| names.with(rename).unwrap_or(names);
    let all = unmapped().filter_map(Stored::rename).fold(given.clone(), add);
    let is_wrong = |names: &NameMap, stored: &Stored| names.apply(&stored.topic) != stored.there;
    let contradicted = unmapped().filter(|stored| is_wrong(&all, stored));
    let contradicted =
        Vec::from_iter(contradicted.filter_map(|stored| all.rename_of(&stored.topic)));
    let agreed = all.renames().iter().filter(|rename| !contradicted.contains(rename));
    let agreed = agreed.cloned().fold(given.clone(), add);
    let own = unmapped().filter(|stored| is_wrong(&agreed, stored)).filter_map(Stored::own_rename);
    let names = own.fold(agreed.clone(), add);

    let mut recalled = Recalled::default();
    for rename in &names.renames()[given.renames().len()..] {
        let is_repeated =
            unmapped().any(|stored| stored.carry.is_some() && rename.applies_to(&stored.topic));
        if is_repeated { &mut recalled.repeated } else { &mut recalled.reversed }
            .push(rename.clone());
    }
    let with_policies =
        || stored.iter().filter_map(|stored| stored.carry.as_ref().filter(|carry| carry.policies));
    recalled.carry = with_policies().fold(Carry::default(), Carry::with_policies_of);
    recalled.carry.permissions &= with_policies().all(|carry| carry.permissions);
    recalled
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rename_is_repeated_unless_a_given_one_applies_or_another_topic_contradicts_it() {
        let stored = [
            ("a/x/t", "b/x/t", Some("a=b")),
            ("a/y/t-partition-0", "c/y/t-partition-0", Some("a/y=c/y")),
            ("given/x/t", "d/x/t", Some("given=d")),
            ("mixed/x/t", "e/x/t", Some("mixed=e")),
            ("mixed/x/u", "mixed/x/u", None),
            // An earlier release has stored no rename.
            ("old/x/t", "f/x/t", None),
            ("old/y/t", "g/y/t", None),
            ("old/y/u", "old/y/u", None),
        ];
        let stored = stored.map(|(topic, there, rename)| Stored {
            topic: format!("persistent://{topic}"),
            there: format!("persistent://{there}"),
            rename: rename.map(|text| text.parse().unwrap()),
            carry: Some(Carry::default()),
            is_only_copied: false,
            has_arrived: false,
        });
        let repeated =
            complete(&NameMap::new(["given=h".parse().unwrap()]).unwrap(), &stored).repeated;
        let repeated = Vec::from_iter(repeated.iter().map(Rename::to_string));
        assert_eq!(repeated, ["a=b", "a/y=c/y", "old/x=f/x", "old/y/t=g/y/t"]);
    }
}
