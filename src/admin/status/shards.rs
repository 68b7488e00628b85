//! Finds the partitions of a sharded Pulsar source that no process owns.

use std::collections::{BTreeMap, BTreeSet};

use super::{CursorStatus, TopicStatus};
use crate::manager::Shard;

/// Marks them, and returns a warning for each shard. It judges only the remotes with a running shard.
pub(super) fn mark_unowned(topics: &mut [TopicStatus], anchor_prefix: &str) -> Vec<String> {
    let mut running = BTreeMap::<String, BTreeSet<Shard>>::new();
    for cursor in topics.iter().flat_map(|it| &it.cursors).filter(|it| it.owner.is_some()) {
        if let Some(shard) = cursor.shard.as_ref().and_then(|it| it.parse().ok()) {
            running.entry(cursor.cursor.clone()).or_default().insert(shard);
        }
    }
    let mut warnings = Vec::new();
    for (anchor, shards) in running {
        let remote = anchor.strip_prefix(anchor_prefix).unwrap_or(&anchor);
        let newest = *shards.last().expect("a shard is running");
        let replicated = topics.iter().filter(|it| cursor(it, &anchor).is_some());
        let namespaces = BTreeSet::from_iter(replicated.map(|it| namespace(&it.topic).to_owned()));
        let mut unowned = BTreeMap::<Shard, Vec<&str>>::new();
        for topic in topics.iter_mut() {
            let shard = newest.of(&topic.topic);
            let is_unowned = match cursor(topic, &anchor) {
                Some(cursor) => cursor.owner.is_none(),
                // A running shard has not selected it. One that never ran has no anchors.
                None => !shards.contains(&shard) && namespaces.contains(namespace(&topic.topic)),
            };
            if is_unowned {
                topic.unowned.push(remote.into());
                unowned.entry(shard).or_default().push(&topic.topic);
            }
        }
        warnings.extend(unowned.into_iter().map(|(shard, topics)| {
            format!(
                "no process replicates {} partitions of shard {shard} to {remote}, such as {}; start that \
                 shard, or check its selection",
                topics.len(),
                topics[0]
            )
        }));
    }
    warnings
}

fn cursor<'a>(topic: &'a TopicStatus, name: &str) -> Option<&'a CursorStatus> {
    topic.cursors.iter().find(|it| it.cursor == name)
}

fn namespace(topic: &str) -> &str {
    topic.rsplit_once('/').map_or(topic, |(namespace, _)| namespace)
}
