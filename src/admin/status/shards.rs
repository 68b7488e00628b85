//! Finds the partitions of a sharded Pulsar source that no process owns.

use std::collections::{BTreeMap, BTreeSet};

use super::TopicStatus;
use crate::finding::counted;
use crate::manager::shard::{Assignment, Shard};

/// Marks them, and returns a warning for each shard. `own` has this process's anchor names.
pub(super) fn mark_unowned(
    topics: &mut [TopicStatus],
    own: impl Iterator<Item = (String, Assignment)>,
    anchor_prefix: &str,
) -> Vec<String> {
    let mut running = BTreeMap::from_iter(own.map(|(anchor, it)| (anchor, vec![it])));
    let owned = topics.iter().flat_map(|it| &it.cursors).filter(|it| it.owner.is_some());
    let notes = owned.filter_map(|it| Some((&it.cursor, it.shard_note.as_ref()?)));
    let mut unreadable = BTreeSet::new();
    for (anchor, note) in BTreeSet::from_iter(notes) {
        match Assignment::from_note(note) {
            Some(assignment) => running.entry(anchor.clone()).or_default().push(assignment),
            None => drop(unreadable.insert(format!(
                "cannot check the shards of {anchor}, because a running one stores its selection in \
                 an unknown form; run status with that process's version of georepl"
            ))),
        }
    }
    let mut faults = BTreeMap::<(String, Shard), Vec<String>>::new();
    for topic in topics {
        let mut unowned = BTreeMap::new();
        for (anchor, processes) in &running {
            let name = &topic.topic;
            let Some(selecting) = processes.iter().find(|it| it.selects(name)) else { continue };
            let is_unowned = match topic.cursors.iter().find(|it| it.cursor == *anchor) {
                Some(cursor) => cursor.owner.is_none(),
                // A running shard that selects it creates the anchor after its next listing.
                None => !processes.iter().any(|it| it.shard.contains(name) && it.selects(name)),
            };
            unowned.extend(is_unowned.then(|| (anchor, (selecting.shard.of(name), true))));
        }
        for cursor in topic.cursors.iter().filter(|it| it.owner.is_none()) {
            if let Some(shard) = cursor.shard.as_ref().and_then(|it| it.parse().ok()) {
                let has_backlog = cursor.backlog != Some(0);
                unowned.entry(&cursor.cursor).or_insert((shard, has_backlog));
            }
        }
        for (anchor, (shard, is_fault)) in unowned {
            let remote = anchor.strip_prefix(anchor_prefix).unwrap_or(anchor);
            topic.unowned.push(remote.into());
            if is_fault {
                faults.entry((remote.into(), shard)).or_default().push(topic.topic.clone());
            }
        }
    }
    let describe = |((remote, shard), topics): ((String, Shard), Vec<String>)| {
        let (count, first) = (counted(topics.len(), "partition"), &topics[0]);
        format!(
            "no process replicates {count} of shard {shard} to {remote}, such as {first}; start \
             that shard, or check its selection"
        )
    };
    faults.into_iter().map(describe).chain(unreadable).collect()
}

#[cfg(test)]
mod tests {
    use super::super::CursorStatus;
    use super::*;

    #[test]
    fn selection_that_cannot_be_read_is_a_warning() {
        let warnings = |note: &str| {
            let (owner, shard_note) = (Some("host:1".into()), Some(note.into()));
            let cursors = vec![CursorStatus { owner, shard_note, ..CursorStatus::default() }];
            mark_unowned(&mut [TopicStatus { cursors, ..<_>::default() }], std::iter::empty(), "")
        };
        assert!(warnings(r#"1/2 [["*"]]"#).is_empty());
        assert!(warnings("1/2 {}")[0].contains("cannot check the shards"));
    }
}
