//! Finds the topics of which only the remote still has this source's entries.
//!
//! Such a topic was deleted here, or is newer than the backup from which the source was restored. A recreated topic
//! replicates only if its positions are above the remote's watermark. A restored region hands out the IDs of its lost
//! ledgers again, so it has to skip those.

use std::sync::Arc;

use georepl_replicator::__private::{Fallback, Received};

use super::question::{PAGE_TOPICS, in_time, request};
use crate::error::Error;
use crate::finding::counted;
use crate::manager::remote::Remote;
use crate::region::Region;

/// The remote's topics that have entries of `cluster`, except the `known` ones. All names are the remote's. `None` if
/// the remote cannot list its topics.
pub(crate) async fn list(
    cluster: &Arc<str>,
    remote: &Remote,
    known: &[Arc<str>],
) -> Result<Option<Vec<(Arc<str>, Received)>>, Error> {
    let Some(names) = in_time(remote, remote.producer.list_topics(cluster, known)).await? else {
        return Ok(None);
    };
    let mut found = Vec::new();
    for page in names.chunks(PAGE_TOPICS) {
        let listed = request(cluster, remote, page, Fallback::None).await?;
        // A topic that does not open may be anyone's. If it is this source's, its handshake reports the cause.
        let listed = page.iter().zip(listed).filter_map(|(name, received)| {
            Some((name.clone(), received.ok().filter(|received| received.watermark.is_some())?))
        });
        found.extend(listed);
    }
    Ok(Some(found))
}

/// Skips the IDs of the region's ledgers that these watermarks name. Returns whether the region had lost any.
pub(crate) async fn skip_used_ledger_ids(
    region: &Region,
    watermarks: Vec<&Received>,
) -> Result<bool, Error> {
    if watermarks.is_empty() {
        return Ok(false);
    }
    let instance = region.instance().await.map_err(Error::other)?;
    let own = watermarks.iter().filter(|found| !found.is_of_other_region(region.name(), instance));
    match own.filter_map(|found| Some(found.watermark?.position.ledger)).max() {
        Some(used) => region.skip_ledger_ids(used).await,
        None => Ok(false),
    }
}

/// Lets every topic that only the remote has continue when it is created again. That loses and repeats nothing, so it
/// needs no operator.
pub(crate) async fn prepare_for_recreation(region: &Region, remote: &Remote) -> Result<(), Error> {
    if !remote.producer.keeps_watermark() {
        return Ok(());
    }
    let own = region.topics().await?;
    let own = Vec::from_iter(own.iter().map(|topic| remote.topic_name(topic).into()));
    let found = list(region.name(), remote, &own).await?.unwrap_or_default();
    if skip_used_ledger_ids(region, found.iter().map(|(_, received)| received).collect()).await? {
        tracing::warn!(
            remote = remote.name(),
            first_topic = &*found[0].0,
            "the source was restored from a backup, and only the remote has {}; each continues when it is \
             created again",
            counted(found.len(), "topic")
        );
    }
    Ok(())
}
