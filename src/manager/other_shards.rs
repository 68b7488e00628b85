//! Finds the partitions of other shards that no process replicates. A shard that is gone reports nothing itself.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::sleep;

use super::context::Context;
use crate::error::ErrorKind;
use crate::finding::counted;
use crate::source::Depth;

/// A shard that restarts, or has yet to list a new topic, takes less.
const INTERVAL: Duration = Duration::from_secs(15);
const SPACING: Duration = Duration::from_millis(100);

/// It reports those that two rounds in a row have found. It does not return.
pub(super) async fn watch(context: &Context) {
    let mut suspects = BTreeSet::new();
    while context.source.is_pulsar() {
        sleep(INTERVAL).await;
        let Some(sharding) = context.sharding.get() else { continue };
        let patterns = context.patterns.lock().clone();
        // The reconciler reports a listing that fails.
        let Ok(topics) = context.source.topics(&patterns, &|_| false).await else { continue };
        let (assignments, mut found) = (sharding.assignments(), BTreeSet::new());
        for topic in topics.iter().filter(|it| !sharding.shard.contains(it)) {
            for (remote, _) in assignments.iter().filter(|(_, it)| it.selects(topic)) {
                if !is_replicated(context, topic, remote).await {
                    found.insert((topic.clone(), remote.clone()));
                }
                sleep(SPACING).await;
            }
        }
        let unowned = Vec::from_iter(found.intersection(&suspects));
        metrics::gauge!("georepl_source_unowned_partitions").set(unowned.len() as f64);
        let warning = unowned.first().map(|(topic, remote)| format!(
            "no process is known to replicate {}, such as {topic} to {remote}; start the shard {}, or check its rules",
            counted(unowned.len(), "partition"),
            sharding.shard.of(topic)
        ));
        let earlier = std::mem::replace(&mut *context.unowned.lock(), warning.clone());
        if let Some(warning) = warning.filter(|it| earlier.as_ref() != Some(it)) {
            tracing::warn!("{warning}");
        }
        suspects = found;
    }
    std::future::pending().await
}

async fn is_replicated(context: &Context, topic: &str, remote: &str) -> bool {
    match context.source.inspect(topic, Depth::Replications).await {
        Ok(record) => record.replications.get(remote).is_some_and(|it| it.owner.is_some()),
        Err(error) => error.kind() == ErrorKind::NotFound,
    }
}
