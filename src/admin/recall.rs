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
    /// The given mapping, with the stored renames of the topics to which it does not apply.
    pub names: NameMap,
    /// The renames of earlier runs to the remote.
    pub repeated: Vec<Rename>,
    /// Those that lead back to the topics from which the applications have moved.
    pub reversed: Vec<Rename>,
    /// The policies that any topic carries. It has the permissions only if all of those topics do.
    pub carry: Carry,
    /// Why some topics could not be read.
    pub warning: Option<String>,
}

/// What is stored of one topic.
struct Stored {
    topic: String,
    there: String,
    rename: Option<Rename>,
    /// `None` if the topic has only come from the remote.
    carry: Option<Carry>,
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
        let warning = failures.first().map(|error| {
            format!(
                "cannot read the stored mapping of {}: {error}",
                counted(failures.len(), "topic")
            )
        });
        Recalled { warning, ..complete(given, &found) }
    }
    .boxed()
}

/// One partition of each topic.
fn sample(partitions: &[String], is_region: bool) -> Vec<String> {
    let (mut roots, mut counts) = (BTreeSet::new(), BTreeMap::<_, usize>::new());
    let is_sampled = |partition: &&String| {
        if !roots.insert(root(partition).to_owned()) {
            return false;
        }
        let namespace = partition.rsplit_once('/').map_or("", |(namespace, _)| namespace);
        let count = counts.entry(namespace.to_owned()).or_default();
        *count += 1;
        !is_region || *count <= REGION_TOPICS_PER_NAMESPACE
    };
    partitions.iter().filter(is_sampled).cloned().collect()
}

async fn stored(admin: &Admin, partition: &str, remote: &str) -> Result<Option<Stored>, Error> {
    let options = admin.source().run_options((partition, remote)).await?;
    let (there, rename, carry) = match options {
        Some(RunOptions { topic: Some(there), rename, carry, .. }) => (there, rename, Some(carry)),
        _ if let Some(there) = admin.source().original((partition, remote)).await? => {
            (there, None, None)
        }
        _ => return Ok(None),
    };
    let rename =
        rename.or_else(|| rename_between(partition, &there)).and_then(|text| text.parse().ok());
    Ok(Some(Stored { topic: partition.into(), there, rename, carry }))
}

fn complete(given: &NameMap, stored: &[Stored]) -> Recalled {
    let mut recalled = Recalled { names: given.clone(), ..Recalled::default() };
    let unmapped = || stored.iter().filter(|stored| given.rename_of(&stored.topic).is_none());
    // A topic gets a rename of its own if that of its namespace or tenant does not fit it.
    let own =
        |stored: &Stored| format!("{}={}", root(&stored.topic), root(&stored.there)).parse().ok();
    let wide = unmapped().map(|stored| (stored, stored.rename.clone()));
    for (stored, rename) in wide.chain(unmapped().map(|stored| (stored, own(stored)))) {
        if let Some(rename) = rename.filter(|_| recalled.names.apply(&stored.topic) != stored.there)
            && let Some(names) = recalled.names.with(rename.clone())
        {
            recalled.names = names;
            if stored.carry.is_some() { &mut recalled.repeated } else { &mut recalled.reversed }
                .push(rename);
        }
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
    fn each_topic_keeps_its_stored_name_unless_a_given_mapping_applies_to_it() {
        let name = |path: &str| format!("persistent://{path}");
        let stored = [
            ("a/x/t", "b/x/t", Some("a=b")),
            ("a/x/u-partition-0", "a/x/u-partition-0", None),
            ("a/y/t", "c/y/t", Some("a/y=c/y")),
            ("d/x/t", "e/x/t", Some("d=e")),
        ];
        let stored = stored.map(|(topic, there, rename)| Stored {
            topic: name(topic),
            there: name(there),
            rename: rename.map(|text| text.parse().unwrap()),
            carry: Some(Carry::default()),
        });
        let names = complete(&NameMap::new(["d=f".parse().unwrap()]).unwrap(), &stored).names;
        for (topic, there) in [
            ("a/new/t", "b/new/t"),
            ("a/x/u-partition-3", "a/x/u-partition-3"),
            ("a/y/new", "c/y/new"),
            ("d/x/t", "f/x/t"),
        ] {
            assert_eq!(names.apply(&name(topic)), name(there));
        }
    }
}
