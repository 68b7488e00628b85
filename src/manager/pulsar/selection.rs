//! Pulsar's part of a [selection](crate::manager::selection).

use georepl_replicator::pulsar::failover::Subscriptions;
use tokio::time::Instant;
use wildmatch::WildMatch;

use super::policies::PolicySync;
use crate::error::Error;
use crate::manager::remote::Remote;
use crate::pattern::Pattern;
use crate::source::TopicSource;

/// Copies the namespaces that the patterns select as a whole, also those without a topic.
pub(crate) async fn copy_namespaces(
    source: &dyn TopicSource,
    remote: &Remote,
    patterns: &[Pattern],
) -> Result<(), Error> {
    Box::pin(PolicySync::shared(source, remote, Instant::now()).examine_namespaces(patterns)).await
}

/// The globs that match no subscription of these topics. The replication reports a topic that cannot be read.
pub(crate) async fn unmatched_subscriptions(
    source: &dyn TopicSource,
    globs: &[String],
    topics: &[String],
) -> Vec<String> {
    let Some(source) = source.pulsar() else { return Vec::new() };
    let mut globs = Vec::from_iter(globs.iter().filter(|glob| *glob != "*").cloned());
    for topic in topics {
        if globs.is_empty() {
            break;
        }
        if let Ok(Some(clients)) = Box::pin(Subscriptions::of(source, topic).clients()).await {
            globs.retain(|glob| {
                !clients.subscriptions.iter().any(|name| WildMatch::new(glob).matches(name))
            });
        }
    }
    globs
}
